//! Follows each packet that a peer may send through the relay's settings, and checks that its
//! receiver can decrypt and decode it.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use media_crypto::{MasterKey, Role};
use sbc_core::contract::Input;
use sbc_core::media::fake::StreamSide;
use sbc_core::media::{Fingerprint, Keys, Side, SrtpKeys, StreamKind, Suite};

use crate::dialog::{Dialog, State};
use crate::fault::{Checked, ensure, fail};
use crate::relay::{self, Dtmf, Port};
use crate::script::{BOT, Feature, Party, RECORDER, name};
use crate::sdp::{Format, Key, Kind};
use crate::session::{Agreed, CERTIFICATE, Scheme};
use crate::world::World;

/// A party, and the index of one of its dialogs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Leg {
    pub(crate) party: usize,
    pub(crate) dialog: usize,
}

impl World {
    pub(crate) fn dialog(&self, leg: Leg) -> &Dialog {
        &self.peers[leg.party].dialogs[leg.dialog]
    }

    pub(crate) fn is_bot(&self, leg: Leg) -> bool {
        leg.party == BOT && self.gateway.is_some()
    }

    pub(crate) fn stream(&self, leg: Leg, kind: Kind) -> Option<Agreed<'_>> {
        match &self.gateway {
            Some(gateway) if leg.party == BOT => gateway.stream(kind),
            Some(_) | None => self.dialog(leg).session.stream(kind),
        }
    }

    /// The relay's port for a stream. With direct media, that is the one between the same two peers.
    fn relay_port(&self, stream: Agreed<'_>) -> Option<(StreamSide, &sbc_core::media::fake::Port)> {
        if let Some(address) = stream.transport {
            let ((id, transport, side), _) = self.relay.find(address)?;
            return self.relay.sessions.get(&id)?.iter().find_map(|((index, of), port)| {
                let terms = port.protection.bundle.as_ref().filter(|_| *of == side)?;
                let is_it = Some(&*terms.mid) == stream.sbc.mid.as_deref()
                    && usize::from(terms.transport) == transport;
                is_it.then_some(((id, *index, side), port))
            });
        }
        self.relay.find(stream.sbc.address).or_else(|| {
            let peer_at = |place| self.relay.port(place)?.remote?.rtp;
            let sessions = self.relay.sessions.iter();
            let mut places = sessions.flat_map(|(id, all)| all.keys().map(|at| (*id, at.0, at.1)));
            let place = places.find(|&(id, index, side)| {
                peer_at((id, index, side)) == Some(stream.own.address)
                    && peer_at((id, index, side.other())) == Some(stream.sbc.address)
            })?;
            Some((place, self.relay.port(place)?))
        })
    }

    pub(crate) fn holds(&self, leg: Leg) -> bool {
        !self.is_bot(leg) && self.dialog(leg).session.holds()
    }

    pub(crate) fn wants_to_send(&self, leg: Leg) -> bool {
        self.is_bot(leg) || self.dialog(leg).session.wants_to_send()
    }

    pub(crate) fn legs(&self, party: usize, state: State) -> Vec<Leg> {
        self.peers[party]
            .dialogs_in(state)
            .into_iter()
            .map(|dialog| Leg { party, dialog })
            .collect()
    }
}

/// A peer's DTLS association.
struct Association {
    leg: Leg,
    /// The parameters whose change lets the peer begin a new one (RFC 8842 §3.1, §4).
    parameters: String,
    keys: SrtpKeys,
}

/// The state of the peers' media that outlasts a step.
#[derive(Default)]
pub(crate) struct Media {
    associations: Vec<Association>,
    /// The peers' keys that have been in use in an answered call, each with its receiver.
    receivers: Vec<(Key, Leg)>,
    handshakes: u8,
}

/// One stream of a peer, with the relay's side of it.
pub(crate) struct End<'a> {
    leg: Leg,
    pub(crate) party: &'a Party,
    pub(crate) stream: Agreed<'a>,
    pub(crate) place: StreamSide,
    pub(crate) port: Port<'a>,
    /// The keys with which the peer sends and receives.
    keys: Option<(Key, Key)>,
}

impl Media {
    /// Completes the DTLS handshake of a leg, if both ends are ready for one.
    pub(crate) fn shake_hands(&mut self, world: &mut World, leg: Leg) -> Checked {
        let audio = world.stream(leg, Kind::Audio);
        let Some(audio) = audio.filter(|audio| audio.scheme() == Scheme::Dtls) else {
            return Ok(());
        };
        let address = audio.transport.unwrap_or(audio.sbc.address);
        let Some((place, port)) = world.relay.find(address) else { return Ok(()) };
        let port = Port(port, port);
        let Keys::Dtls { role, theirs, .. } = &port.protection.keys else {
            fail!("the relay does not expect DTLS");
        };
        ensure!((*role == Role::Server) == audio.is_dtls_client(), "both ends have one DTLS role");
        ensure!(theirs.contains(&Fingerprint::of(CERTIFICATE)), "the relay lacks a fingerprint");
        let parameters = format!("{role:?} {address} {}", audio.sbc.association);
        let before = self.associations.iter().rfind(|association| association.leg == leg);
        let goes_on = before.is_some_and(|before| {
            before.parameters == parameters || port.keys().is_ok_and(|k| k == Some(&before.keys))
        });
        if goes_on {
            return Ok(());
        }
        self.handshakes += 1;
        let [ours, theirs] = [self.handshakes, !self.handshakes]
            .map(|byte| MasterKey::generate(Suite::ALL[0], |bytes| bytes.fill(byte)));
        let keys = SrtpKeys { ours, theirs, mki_len: 0, has_plain_rtcp: false };
        self.associations.push(Association { leg, parameters, keys: keys.clone() });
        world.relay.port_mut(place).expect("a port").handshake = Some(keys.clone());
        let (session, stream, side) = place;
        world.note(format_args!("DTLS handshake with {}", name(leg.party)));
        world.input(Input::MediaSecured { session, stream, side, keys: Box::new(keys) })
    }

    pub(crate) fn end<'a>(
        &self,
        world: &'a World,
        leg: Leg,
        stream: Agreed<'a>,
    ) -> Checked<End<'a>> {
        let who = name(leg.party);
        let Some((place, port)) = world.relay_port(stream) else {
            fail!(
                "the SBC's SDP names a port that the relay lacks",
                "{who}: {}",
                stream.sbc.address
            );
        };
        let transport = stream.transport.and_then(|address| world.relay.find(address));
        let port = Port(port, transport.map_or(port, |(_, transport)| transport));
        let address: Option<SocketAddr> = port.remote.and_then(|remote| remote.rtp);
        ensure!(
            address == Some(stream.own.address),
            "the relay has a wrong address",
            "{who}: {address:?}"
        );
        let keys = match stream.scheme() {
            Scheme::Plain => None,
            Scheme::Sdes => stream.cryptos().map(|(own, sbc)| (own.key, sbc.key)),
            Scheme::Dtls => {
                let association = self.associations.iter().rfind(|known| known.leg == leg);
                association
                    .map(|known| (relay::key(&known.keys.theirs), relay::key(&known.keys.ours)))
            }
        };
        Ok(End { leg, party: &world.peers[leg.party].party, stream, place, port, keys })
    }

    /// The stream of a leg that carries its audio or fax.
    pub(crate) fn main_end<'a>(&self, world: &'a World, leg: Leg) -> Checked<End<'a>> {
        match (world.stream(leg, Kind::Audio), world.stream(leg, Kind::Image)) {
            (Some(stream), None) | (None, Some(stream)) => self.end(world, leg, stream),
            (_, _) => fail!("a leg has neither audio nor fax, or both", "{}", name(leg.party)),
        }
    }

    /// Checks the media of an answered call in both directions.
    pub(crate) fn check_call(
        &mut self,
        world: &World,
        legs: [Leg; 2],
        is_recorded: bool,
    ) -> Checked {
        for [sender, receiver] in [legs, [legs[1], legs[0]]] {
            let (from, to) = (self.main_end(world, sender)?, self.main_end(world, receiver)?);
            from.check_joined(&to)?;
            check_sources(world, receiver)?;
            let is_direct = world.relay.find(to.stream.sbc.address).is_none();
            crate::media_end::check_reports(&to, &from, is_direct)?;
            if from.stream.own.kind == Kind::Image || to.stream.own.kind == Kind::Image {
                from.check_fax(&to)?;
                continue;
            }
            to.check_prompt()?;
            let is_held = world.holds(sender) && to.stream.receives();
            let has_music = to.party.has(Feature::TrunkHoldMusic)
                && !to.party.has(Feature::OnlyListens)
                && !from.party.has(Feature::OnlyListens);
            let plays = to.port.processing.play.is_some();
            ensure!(plays || !is_held || !has_music, "a peer on hold hears no music");
            let is_wanted = world.wants_to_send(sender) && !world.holds(receiver);
            let arrives = from.reaches(&to);
            ensure!(arrives || !is_wanted, "audio does not get across", "{}", from.way(&to));
            if arrives {
                from.check_audio(&to)?;
                self.check_rollover(&from, receiver)?;
                from.dtmf(&to)?;
            }
            self.check_copies(world, &from, is_recorded && arrives)?;
        }
        self.check_video(world, legs)
    }

    /// Whether the peers send to each other. The relay must then have nothing to do for them, so that the
    /// other checks hold without it.
    pub(crate) fn check_direct(&self, world: &World, legs: [Leg; 2]) -> Checked<bool> {
        let ends = [self.main_end(world, legs[0])?, self.main_end(world, legs[1])?];
        let direct = ends.each_ref().map(|end| world.relay.find(end.stream.sbc.address).is_none());
        ensure!(direct[0] == direct[1], "only one peer sends to the relay");
        for end in ends.iter().filter(|_| direct[0]) {
            ensure!(end.party.has(Feature::TrunkDirectMedia), "media leaves its zone");
            let needs_relay = |service| !matches!(service, "T.38" | "end-to-end SRTP");
            let service = end.services().find(|service| needs_relay(*service));
            ensure!(service.is_none(), "direct media misses a service", "{service:?}");
        }
        Ok(direct[0])
    }

    /// The relay must join the two video streams, if both legs have one.
    fn check_video(&self, world: &World, legs: [Leg; 2]) -> Checked {
        let [Some(a), Some(b)] = legs.map(|leg| world.stream(leg, Kind::Video)) else {
            return Ok(());
        };
        self.end(world, legs[0], a)?.check_joined(&self.end(world, legs[1], b)?)
    }

    /// RFC 3711 §3.3.1: a new receiver of a running stream does not know its rollover counter.
    fn check_rollover(&mut self, from: &End<'_>, receiver: Leg) -> Checked {
        let Some((key, _)) = &from.keys else { return Ok(()) };
        match self.receivers.iter().find(|(known, _)| known == key) {
            Some((_, first)) => {
                let is_readable = *first == receiver || from.port.keys()?.is_some();
                ensure!(is_readable, "a peer gets SRTP with an unknown rollover counter");
            }
            None => self.receivers.push((key.clone(), receiver)),
        }
        Ok(())
    }

    fn check_copies(&self, world: &World, from: &End<'_>, is_needed: bool) -> Checked {
        let who = name(from.leg.party);
        let mut is_heard = false;
        for copy in from.port.processing.tap.copies.iter().filter(|_| from.is_heard()) {
            let place = (from.place.0, usize::from(copy.stream), Side::B);
            let remote = world.relay.port(place).and_then(|port| port.remote);
            let Some(address) = remote.filter(|remote| remote.receives).and_then(|r| r.rtp) else {
                continue;
            };
            let mut streams = world.legs(RECORDER, State::Confirmed).into_iter().flat_map(|leg| {
                world.dialog(leg).session.streams().map(move |stream| (leg, stream))
            });
            let Some((leg, stream)) = streams.find(|(_, stream)| stream.own.address == address)
            else {
                fail!("a copy goes to no recorder", "{who} to {address}");
            };
            let to = self.end(world, leg, stream)?;
            ensure!(to.place == place, "a copy comes from a port that the recorder does not know");
            ensure!(stream.receives(), "a copy goes to an inactive stream", "{who}");
            from.check_keys(&to)?;
            for sent in from.stream.sent_formats() {
                match from.port.copied(copy, sent)? {
                    Some(format) => to.check_format(format, "a recorder cannot decode a copy")?,
                    None if sent.codec.is_events() => {}
                    None => fail!("a codec does not reach the recorder", "{who}: {sent:?}"),
                }
            }
            is_heard = true;
        }
        ensure!(is_heard || !is_needed, "a voice is not recorded", "{who}");
        Ok(())
    }

    /// While a phone rings, the caller must hear its early media, or else the ringback tone.
    pub(crate) fn check_ringing(
        &mut self,
        world: &mut World,
        caller: usize,
        callee: Leg,
    ) -> Checked {
        let early = world.legs(caller, State::Early);
        let has_early_media = world.peers[callee.party].party.has(Feature::EarlyMedia);
        if !has_early_media && !world.peers[caller].party.has(Feature::TrunkRingback) {
            return Ok(());
        }
        // The caller listens to its last early dialog that has an answer.
        let Some(leg) = early.into_iter().rfind(|leg| world.dialog(*leg).session.is_agreed())
        else {
            fail!("a caller hears neither early media nor ringback");
        };
        self.shake_hands(world, leg)?;
        if has_early_media {
            self.shake_hands(world, callee)?;
        }
        let to = self.main_end(world, leg)?;
        to.check_prompt()?;
        if !has_early_media {
            ensure!(to.port.processing.play.is_some(), "a caller hears no ringback");
            return Ok(());
        }
        let from = self.main_end(world, callee)?;
        from.check_joined(&to)?;
        crate::early_media::check_gate(&to, &from)?;
        let is_muted = crate::early_media::is_muted(to.party, from.party);
        crate::chat::check(world, [leg, callee], is_muted)?;
        if from.party.has(Feature::OnlyListens) {
            return Ok(());
        }
        ensure!(from.reaches(&to), "early media does not get across");
        from.check_audio(&to)
    }
}

/// A peer gets its audio from the port in the SBC's SDP, and from no other one.
pub(crate) fn check_sources(world: &World, leg: Leg) -> Checked {
    let Some(audio) = world.stream(leg, Kind::Audio) else { return Ok(()) };
    let own = world.relay_port(audio).and_then(|(_, port)| port.local);
    // In the middle of a transfer, direct media still names the transferor.
    if own.is_none() && world.peers[leg.party].party.has(Feature::TrunkDirectMedia) {
        return Ok(());
    }
    for port in world.relay.sessions.values().flat_map(BTreeMap::values) {
        let sends_there =
            port.remote.is_some_and(|r| r.receives && r.rtp == Some(audio.own.address));
        let is_other = port.local.is_some() && port.local != own;
        ensure!(
            !(sends_there && is_other),
            "a peer gets audio from two ports",
            "{}",
            name(leg.party)
        );
    }
    Ok(())
}

impl End<'_> {
    fn way(&self, to: &End<'_>) -> String {
        format!("{} to {}", name(self.leg.party), name(to.leg.party))
    }

    fn check_joined(&self, to: &End<'_>) -> Checked {
        let (session, index, side) = self.place;
        ensure!(to.place == (session, index, side.other()), "the relay does not join the legs");
        Ok(())
    }

    /// Whether the peer sends, and the relay takes its packets.
    fn is_heard(&self) -> bool {
        self.stream.sends() && self.port.remote.is_some_and(|remote| remote.sends)
    }

    fn is_sent_to(&self) -> bool {
        self.port.remote.is_some_and(|remote| remote.receives)
    }

    pub(crate) fn reaches(&self, to: &End<'_>) -> bool {
        self.is_heard() && to.is_sent_to()
    }

    fn check_keys(&self, to: &End<'_>) -> Checked {
        let sealed = self.port.open(self.keys.clone().map(|(sends, _)| sends))?;
        ensure!(sealed.is_none() || !self.port.is_read(), "the relay reads encrypted audio");
        to.check_key(to.port.seal(sealed)?)
    }

    fn check_key(&self, sealed: Option<Key>) -> Checked {
        let expected = self.keys.as_ref().map(|(_, receives)| receives);
        ensure!(sealed.as_ref() == expected, "a peer cannot decrypt", "{}", name(self.leg.party));
        Ok(())
    }

    fn check_format(&self, format: Format, rule: &'static str) -> Checked {
        ensure!(self.stream.takes(format), rule, "{} gets {format:?}", name(self.leg.party));
        Ok(())
    }

    fn check_audio(&self, to: &End<'_>) -> Checked {
        // RFC 3264 §6.1
        ensure!(
            to.stream.receives(),
            "audio goes against the agreed direction",
            "{}",
            self.way(to)
        );
        self.check_keys(to)?;
        for sent in self.stream.sent_formats().into_iter().filter(|sent| !sent.codec.is_events()) {
            to.check_format(self.port.audio(sent)?, "a peer cannot decode the audio")?;
        }
        Ok(())
    }

    /// Ringback and music on hold.
    fn check_prompt(&self) -> Checked {
        if self.port.processing.play.is_none() || !self.is_sent_to() {
            return Ok(());
        }
        let Some(format) = self.port.own_format() else { fail!("a prompt has no codec") };
        self.check_key(self.port.seal(None)?)?;
        self.check_format(format, "a peer cannot decode a prompt")
    }

    fn check_fax(&self, to: &End<'_>) -> Checked {
        ensure!(self.reaches(to), "a fax does not get across", "{}", self.way(to));
        self.check_keys(to)?;
        let is_t38 = |end: &End<'_>| end.stream.own.kind == Kind::Image;
        let has_gateway = self.port.processing.t38.is_some();
        ensure!(
            has_gateway == (is_t38(self) && !is_t38(to)),
            "the fax gateway is missing or misplaced"
        );
        let kind = if is_t38(self) && is_t38(to) { StreamKind::Image } else { StreamKind::Audio };
        ensure!(self.port.kind == Some(kind), "the relay has the wrong kind of stream");
        if is_t38(self) {
            return Ok(());
        }
        let format = self.port.own_format().filter(|format| format.codec.is_g711());
        let Some(format) = format else { fail!("the fax gateway has no G.711") };
        for sent in self.stream.sent_formats().into_iter().filter(|sent| !sent.codec.is_events()) {
            let is_understood = sent.codec.is_g711() && self.port.knows(sent)?;
            ensure!(is_understood, "the fax gateway cannot decode an agreed codec", "{sent:?}");
        }
        self.check_format(format, "a peer cannot decode the fax gateway")
    }

    fn has_dtmf_setting(&self) -> bool {
        self.party.has_any(&[Feature::TrunkRfc4733, Feature::TrunkInfo, Feature::TrunkInband])
    }

    /// The forms in which the peer may send a digit. It takes one in any of them.
    pub(crate) fn dtmf_forms(&self) -> Vec<Dtmf> {
        let (events, audio): (Vec<Format>, Vec<Format>) =
            self.stream.sent_formats().into_iter().partition(|format| format.codec.is_events());
        if self.party.has(Feature::TrunkInfo) {
            return vec![Dtmf::Info];
        }
        if !events.is_empty() && !self.party.has(Feature::TrunkInband) {
            return events.into_iter().map(Dtmf::Events).collect();
        }
        let form = |f: Format| if f.codec.carries_tones() { Dtmf::Tones(f) } else { Dtmf::Info };
        audio.into_iter().map(form).collect()
    }

    /// Follows a digit in each form of this peer. Returns the first, and the form in which that
    /// leaves the relay.
    pub(crate) fn dtmf(&self, to: &End<'_>) -> Checked<Option<(Dtmf, Dtmf)>> {
        let mut forms = self.dtmf_forms();
        // A peer with both kinds of codecs has no one form that the SBC could expect.
        if forms.contains(&Dtmf::Info) && forms.iter().any(|form| *form != Dtmf::Info) {
            return Ok(None);
        }
        forms.dedup();
        let mut first = None;
        for sent in forms {
            let Some(leaves) = self.port.dtmf(to.port, sent)? else {
                fail!("DTMF is lost", "{}: {sent:?}", self.way(to));
            };
            if sent != Dtmf::Info {
                self.check_dtmf(to, sent, leaves)?;
            }
            first.get_or_insert((sent, leaves));
        }
        Ok(first)
    }

    pub(crate) fn check_dtmf(&self, to: &End<'_>, sent: Dtmf, arrives: Dtmf) -> Checked {
        let is_like = |a: Dtmf, b: Dtmf| std::mem::discriminant(&a) == std::mem::discriminant(&b);
        // Between trunks without a setting, DTMF may cross as it comes.
        let may_pass = !self.has_dtmf_setting() && !to.has_dtmf_setting() && is_like(sent, arrives);
        let is_its_form = to.dtmf_forms().into_iter().any(|form| is_like(form, arrives));
        let is_usable = match arrives {
            Dtmf::Events(format) => to.stream.takes(format),
            Dtmf::Tones(format) => to.stream.takes(format) && format.codec.carries_tones(),
            Dtmf::Info => true,
        };
        ensure!(
            is_usable && (is_its_form || may_pass),
            "a peer cannot decode DTMF",
            "{}: {sent:?} arrives as {arrives:?}",
            self.way(to)
        );
        Ok(())
    }

    /// The formats in the peer's SDP and in the SBC's.
    pub(crate) fn listed(&self) -> [Vec<Format>; 2] {
        [self.stream.own, self.stream.sbc].map(|stream| stream.formats.clone())
    }

    /// The state of the stream without its addresses and keys, to compare two runs.
    pub(crate) fn summary(&self) -> String {
        let own = self.stream.own;
        let taken: Vec<&Format> = own.formats.iter().filter(|f| self.stream.takes(**f)).collect();
        let processing = &self.port.processing;
        let ends_srtp = self.port.protection.keys != Keys::None;
        format!(
            "{}: {:?} {:?} from {:?}, sends {}, receives {}, {:?}, ends SRTP {ends_srtp}, {:?}, {:?}, {} copies, plays {}",
            name(self.leg.party),
            own.kind,
            taken,
            self.stream.sent_formats(),
            self.stream.sends(),
            self.stream.receives(),
            self.stream.scheme(),
            processing.convert,
            processing.dtmf_form,
            processing.tap.copies.len(),
            processing.play.is_some(),
        )
    }

    /// The services of the relay that this end uses.
    pub(crate) fn services(&self) -> impl Iterator<Item = &'static str> {
        let processing = &self.port.processing;
        let uses = [
            !processing.convert.is_empty(),
            processing.t38.is_some(),
            self.port.kind == Some(StreamKind::Image),
            !processing.tap.copies.is_empty(),
            processing.play.is_some(),
            matches!(self.port.protection.keys, Keys::Sdes(_)),
            matches!(self.port.protection.keys, Keys::Dtls { .. }),
            self.keys.is_some() && self.port.protection.keys == Keys::None,
        ];
        SERVICES.into_iter().zip(uses).filter(|(_, is_used)| *is_used).map(|(service, _)| service)
    }
}

/// The states of the relay that the calls must reach.
pub(crate) const SERVICES: [&str; 8] = [
    "transcoding",
    "fax gateway",
    "T.38",
    "recording",
    "music on hold",
    "SDES",
    "DTLS",
    "end-to-end SRTP",
];
