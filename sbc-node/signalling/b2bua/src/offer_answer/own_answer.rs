//! Answers that the SBC gives without the other leg: to a caller that hears an announcement or
//! ringback tone before any target answers, and to an offer that changes nothing for the other leg.

use bytes::Bytes;

use super::answer::write;
use super::encryption::{self, LegSdp};
use super::media::Media;
use super::passing::{Refusal, Rewrite, Securities, apply_codecs, not_acceptable};
use super::streams::{remote_of, side_spec};
use super::{bundle, downgrade, fax, formats, msrp, preconditions, stated_bandwidth, transcode};
use crate::call::{FormerSecurity, Leg, StreamState};
use crate::env::Cx;
use crate::media::{Local, MAX_STREAMS, Protection, Side, StreamKind};
use crate::routing::{Hold, TrunkConfig};
use crate::sdp::{Codec, Direction, Sdp, Security, Stream, StreamAnchor};

impl Media {
    /// Answers the first audio stream of the caller's offer and declines the others. Offers that were
    /// sent on to targets stay open. `target` is the trunk that is being called.
    pub(crate) fn answer_alone(
        &mut self,
        cx: &mut Cx<'_>,
        a: &mut Leg,
        offer: &Bytes,
        target: Option<&TrunkConfig>,
    ) -> Result<Bytes, Refusal> {
        let mut answer = OwnAnswer::without_formats(offer, a, |stream, media| {
            stream.direction.receives() && !media.audio_codecs().is_empty()
        })?;
        answer.choose_formats(a, target);
        self.put_in_force(cx, Side::A, a, answer)
    }

    /// Answers the audio of a peer that has no other party yet, whatever its codecs and direction.
    pub(crate) fn answer_any_audio(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        leg: &mut Leg,
        offer: &Bytes,
        target: Option<&TrunkConfig>,
    ) -> Result<Bytes, Refusal> {
        let mut answer = OwnAnswer::without_formats(offer, leg, |_, _| true)?;
        answer.choose_formats(leg, target);
        self.put_in_force(cx, side, leg, answer)
    }

    /// Gives an answer its addresses and its protection, and the relay the leg's side of the stream.
    pub(super) fn put_in_force(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        leg: &mut Leg,
        OwnAnswer { offer, asked, mut sdp, index }: OwnAnswer<'_>,
    ) -> Result<Bytes, Refusal> {
        let (Some(stream), Some(offered)) = (asked.stream(index), asked.security(index)) else {
            return Err(not_acceptable(""));
        };
        leg.sdp.set_ipv6(asked.is_ipv6());
        // SRTP keys that were passed through from a target must not be reused as our own.
        let former = LegSdp::new(&leg.sdp).local(index);
        // A transferee keeps its key, which is ours already.
        let former = match former {
            Some(former) if !leg.sdp.is_stand_in() => {
                Some(Security { keys: Default::default(), ..former })
            }
            former => former,
        };
        let before = FormerSecurity::default();
        let ours = encryption::answered_by_us(cx, &offered, former.as_ref(), leg, before)?;
        let protection = encryption::protection(&ours, Some(&offered));

        self.open_session(cx)?;
        if let Some(state) = self.stream(index, StreamKind::Audio) {
            state.kind = StreamKind::Audio;
        }
        let Local { rtp, rtcp } = self.bind(cx, index, StreamKind::Audio, side, side_spec(leg))?;
        let remote = remote_of(&stream, leg, protection.ice.is_some());
        cx.anchor.check(self.id, &remote)?;
        let mux = ours.rtcp_mux;

        let mut rewrite = Rewrite { transport: self.group_ports(side, leg), ..Rewrite::default() };
        rewrite.anchors.resize(index, StreamAnchor::Off);
        rewrite.anchors.push(StreamAnchor::Relay { rtp, rtcp });
        rewrite.securities.resize(index, None);
        rewrite.securities.push(Some(Box::new(ours)));
        if leg.peer.record_aware
            && let Some(state) = self.indication
        {
            sdp.set_attribute("record", state.as_str());
        }
        preconditions::complete(&mut sdp, leg, &asked);
        stated_bandwidth::state(&mut sdp, None, leg, Some(offer));
        let body = write(&mut sdp, &rewrite, Hold::Pass, &leg.sdp.answering(offer));
        leg.sdp.receive_offer(offer.clone());
        leg.sdp.send_answer(body.clone());

        self.place_transport(cx, side, leg);
        let bundle = bundle::terms(&LegSdp::new(&leg.sdp), index);
        // Protection is set before the address, so that no packet passes unprotected.
        self.protect(cx, index, side, Protection { bundle, ..protection })?;
        self.set_remote(cx, index, side, remote, false)?;
        self.settle_mux(cx, index, side, mux)?;
        self.prove_hosts(cx, side, leg);
        Ok(body)
    }
}

/// An answer that accepts one audio stream. It lacks our addresses.
pub(super) struct OwnAnswer<'s> {
    offer: &'s Bytes,
    /// The offer with the codecs that its trunk allows.
    pub(super) asked: Sdp<'s>,
    pub(super) sdp: Sdp<'s>,
    /// The position of the accepted stream.
    pub(super) index: usize,
}

impl<'s> OwnAnswer<'s> {
    /// Accepts the first audio stream that `is_usable`, an inactive one last. The caller chooses its formats.
    pub(super) fn without_formats(
        offer: &'s Bytes,
        leg: &Leg,
        is_usable: impl Fn(&Stream<'_>, &crate::sdp::Media<'_>) -> bool,
    ) -> Result<Self, Refusal> {
        // A peer may offer its audio twice, with and without SRTP.
        Self::choose(offer, leg, is_usable, |asked, index| {
            asked.security(index).is_some_and(|s| encryption::check_offered(leg, &s).is_ok())
        })
    }

    /// Accepts the audio stream at a position that was chosen before.
    pub(super) fn at(offer: &'s Bytes, leg: &Leg, position: u8) -> Result<Self, Refusal> {
        Self::choose(offer, leg, |_, _| true, |_, index| index == usize::from(position))
    }

    /// Gives the accepted stream one codec, and telephone events.
    fn choose_formats(&mut self, leg: &Leg, target: Option<&TrunkConfig>) {
        let asked = &self.asked;
        let index = self.index;
        let config = &leg.trunk.config;
        let Some(media) = self.sdp.media_mut().get_mut(index) else { return };
        let Some(offered) = asked.media().get(index) else { return };
        let fits = |codec: &Codec<'_>| asked.has_room_for(index, codec);
        // The relay can play ringback only in a codec that it knows.
        if !transcode::answer_with_own(media, offered, &config.codecs, target, fits)
            && let Some(first) = offered.media_codecs().first()
        {
            media.remove_formats();
            media.add_as(first.payload, &offered.format(first));
        }
        transcode::answer_events(media, offered, config.audio.dtmf);
    }

    fn choose(
        offer: &'s Bytes,
        leg: &Leg,
        is_usable: impl Fn(&Stream<'_>, &crate::sdp::Media<'_>) -> bool,
        is_allowed: impl Fn(&Sdp<'_>, usize) -> bool,
    ) -> Result<Self, Refusal> {
        let mut asked = Sdp::parse(offer).map_err(|_| not_acceptable(""))?;
        asked.spread_transport();
        apply_codecs(&mut asked, &leg.trunk.config.codecs);
        let streams = asked.streams().zip(asked.media()).take(MAX_STREAMS).enumerate();
        let usable = streams.filter(|(index, (stream, media))| {
            formats::is_audio(media) && is_usable(stream, media) && is_allowed(&asked, *index)
        });
        let best = usable.min_by_key(|(_, (stream, _))| stream.direction == Direction::Inactive);
        let (index, _) = best.ok_or(not_acceptable(""))?;
        let mut sdp = asked.clone();
        sdp.remove_session_attributes();
        // RFC 3264 §6: the answer has every `m=` line of the offer. All are declined, and the chosen line then
        // gets a port and a direction again.
        for (at, (media, stream)) in sdp.media_mut().iter_mut().zip(asked.streams()).enumerate() {
            let port = media.port();
            media.reject();
            if at == index {
                media.set_port(port);
                media.set_direction(stream.direction.reversed());
            }
        }
        Ok(OwnAnswer { offer, asked, sdp, index })
    }
}

impl Media {
    /// Answers an offer inside a dialog with our SDP in force, narrowed to what the offer allows.
    pub(super) fn answer_again(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        (a, b): (&mut Leg, &mut Leg),
        offer: &Bytes,
    ) -> Result<Bytes, Refusal> {
        let (leg, other) = match side {
            Side::A => (&mut *a, &*b),
            Side::B => (&mut *b, &*a),
        };
        let said = leg.sdp.local().cloned().ok_or(not_acceptable(""))?;
        let asked = Sdp::parse(offer).map_err(|_| not_acceptable(""))?;
        downgrade::check(leg, &asked)?;
        let mut sdp = Sdp::parse(&said).map_err(|_| not_acceptable(""))?;
        let mut securities = Securities::new();
        let mut remotes = Vec::new();
        if self.open {
            let legs = [LegSdp::new(&leg.sdp), LegSdp::new(&other.sdp)];
            narrow_to(&mut sdp, &asked, &legs);
            sdp.prune_groups();
            msrp::as_answer(&mut sdp, &asked);
            securities = encryption::as_answer(cx, &mut sdp, leg, &legs)?;
            for (index, stream) in asked.streams().enumerate() {
                if stream.active && self.streams.get(index).is_some_and(StreamState::is_running) {
                    let mut remote = remote_of(&stream, leg, legs[0].has_checks(index));
                    remote.rtcp_mux &= sdp.stream(index).is_some_and(|ours| ours.rtcp_mux);
                    cx.anchor.check(self.id, &remote)?;
                    remotes.push((index, remote));
                }
            }
        }
        let rewrite = self.rewrite_in_place(side, leg, securities);
        let answering = leg.sdp.answering(offer);
        let draft = |sdp: &mut Sdp<'_>| {
            if rewrite.securities.iter().any(Option::is_some) {
                write(sdp, &rewrite, Hold::Pass, &answering)
            } else {
                answering.redraft(sdp)
            }
        };
        let mut answer = draft(&mut sdp.clone());
        // A refresh gets the SDP unchanged if that can be (RFC 4028 §7.4). A new version keeps to the
        // offer, because many phones take every format of an answer for agreed.
        if self.open && answer != said {
            remove_unoffered(&mut sdp, &asked);
            answer = draft(&mut sdp);
        }
        let is_changed = answer != said || leg.sdp.remote() != Some(offer);
        if is_changed {
            leg.sdp.remember();
            leg.sdp.receive_offer(Bytes::copy_from_slice(offer));
        }
        leg.sdp.send_answer(answer.clone());
        if is_changed {
            self.protect_again(cx, a, Some(b));
        }
        // The peer may have a new NAT binding.
        for (index, remote) in remotes {
            self.set_remote(cx, index, side, remote, true)?;
        }
        Ok(answer)
    }
}

/// Removes the formats that `asked` lacks from each stream that has a codec in common with it.
fn remove_unoffered(sdp: &mut Sdp<'_>, asked: &Sdp<'_>) {
    for (media, offered) in sdp.media_mut().iter_mut().zip(asked.media()) {
        let offered = offered.codecs();
        let ours = media.clone();
        let (shared, foreign): (Vec<_>, Vec<_>) =
            ours.codecs().into_iter().partition(|c| offered.iter().any(|o| o.is_same(c)));
        if shared.iter().any(|codec| !codec.is_auxiliary()) {
            foreign.iter().for_each(|codec| media.remove_format(codec.payload));
        }
    }
}

/// Our last SDP may have been an offer, which allows more than an answer to `asked` may
/// (RFC 3264 §6.1).
fn narrow_to(sdp: &mut Sdp<'_>, asked: &Sdp<'_>, [leg, other]: &[LegSdp<'_>; 2]) {
    let streams = asked.streams().zip(asked.media());
    for (index, (media, (theirs, offered))) in sdp.media_mut().iter_mut().zip(streams).enumerate() {
        if media.port() == 0 {
            continue;
        }
        let Some(ours) = leg.our_direction(index) else { continue };
        if !theirs.active && !offered.is_bundle_only() {
            media.reject();
            continue;
        }
        let sends = ours.sends() && theirs.direction.receives();
        let direction = Direction::new(sends, ours.receives() && theirs.direction.sends());
        if direction != ours {
            media.set_direction(direction);
        }
        // The fax gateway stays with its codec, whatever else the new offer has.
        if let (Some(audio), Some(t38)) = (leg.stream(index), other.stream(index))
            && fax::gateway(t38, audio).is_some()
            && let Some(codec) = formats::arriving(audio).first()
        {
            formats::retain(media, &[*codec]);
        }
    }
}
