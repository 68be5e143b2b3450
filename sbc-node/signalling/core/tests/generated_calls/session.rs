//! Offer and answer of a model peer (RFC 3264), with its checks of the SBC's offers and answers.

use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;

use data_encoding::BASE64;
use sbc_core::media::Fingerprint;
use sha2::{Digest, Sha512};

use crate::fault::{Checked, ensure, fail};
use crate::script::{Change, Feature, Party};
use crate::sdp::{Codec, Crypto, Format, Key, Kind, Qos, Sdp, Stream};
use crate::{bundle, chat};

/// The certificate of every peer with DTLS.
pub(crate) const CERTIFICATE: &[u8] = b"a peer's certificate";

/// SDES suites, with the length of their key and salt.
const SUITES: [(&str, usize); 3] =
    [("AES_CM_128_HMAC_SHA1_80", 30), ("AES_CM_128_HMAC_SHA1_32", 30), ("AEAD_AES_256_GCM", 44)];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scheme {
    Plain,
    Sdes,
    Dtls,
}

impl Scheme {
    pub(crate) fn preferred_by(party: &Party) -> Scheme {
        if party.has(Feature::Sdes) {
            Scheme::Sdes
        } else if party.has(Feature::Dtls) {
            Scheme::Dtls
        } else {
            Scheme::Plain
        }
    }

    fn of(stream: &Stream) -> Scheme {
        if stream.protocol.contains("TLS") {
            Scheme::Dtls
        } else if stream.cryptos.is_empty() {
            Scheme::Plain
        } else {
            Scheme::Sdes
        }
    }

    /// The scheme with its usual protocol.
    fn named(self) -> (Scheme, String) {
        let protocol = match self {
            Scheme::Plain => "RTP/AVP",
            Scheme::Sdes => "RTP/SAVP",
            Scheme::Dtls => "UDP/TLS/RTP/SAVPF",
        };
        (self, protocol.to_owned())
    }
}

/// One stream in the peer's SDP and in the SBC's, as they are in force.
#[derive(Clone, Copy)]
pub(crate) struct Agreed<'a> {
    pub(crate) own: &'a Stream,
    pub(crate) sbc: &'a Stream,
    /// The SBC's address for the stream's BUNDLE group; `None` outside a group.
    pub(crate) transport: Option<SocketAddr>,
}

impl Agreed<'_> {
    pub(crate) fn sends(self) -> bool {
        self.own.sends && self.sbc.receives
    }

    pub(crate) fn receives(self) -> bool {
        self.own.receives && self.sbc.sends
    }

    pub(crate) fn scheme(self) -> Scheme {
        match Scheme::of(self.own) {
            Scheme::Sdes => Scheme::of(self.sbc),
            scheme => scheme,
        }
    }

    /// The formats that the peer may send: those of both SDPs, under the SBC's numbers (§5.1).
    pub(crate) fn sent_formats(self) -> Vec<Format> {
        self.sbc.formats.iter().copied().filter(|format| self.own.has(format.codec)).collect()
    }

    /// The codecs of both SDPs, without telephone-event.
    pub(crate) fn codecs(self) -> Vec<Codec> {
        self.sbc.codecs().into_iter().filter(|codec| self.own.has(*codec)).collect()
    }

    /// Whether the SBC may send this format: one of both SDPs, under the peer's number (§6.1, §7).
    pub(crate) fn takes(self, format: Format) -> bool {
        self.own.formats.contains(&format) && self.sbc.has(format.codec)
    }

    /// The `a=crypto` lines in use: the peer's and the SBC's.
    pub(crate) fn cryptos(self) -> Option<(Crypto, Crypto)> {
        self.own.cryptos.iter().find_map(|own| {
            let sbc = self.sbc.cryptos.iter().find(|sbc| sbc.tag == own.tag)?;
            Some((own.clone(), sbc.clone()))
        })
    }

    /// Whether the peer begins the DTLS handshake (RFC 5763 §5).
    pub(crate) fn is_dtls_client(self) -> bool {
        self.own.setup.as_deref() == Some("active") || self.sbc.setup.as_deref() == Some("passive")
    }
}

/// The wishes of a peer's user. They change with an accepted offer of the peer.
#[derive(Clone, Copy, Default)]
struct Wishes {
    holds: bool,
    faxes: bool,
    moves: u16,
}

impl Wishes {
    fn sends(self, party: &Party) -> bool {
        let is_inactive = self.holds && party.has(Feature::HoldsInactive);
        !is_inactive && !party.has(Feature::OnlyListens)
    }
}

/// The media session of one dialog.
#[derive(Clone)]
pub(crate) struct Session {
    party: Rc<Party>,
    is_recorder: bool,
    /// The first media address; its port is unique to the session.
    base: SocketAddr,
    wishes: Wishes,
    /// The peer's SDP in force, and the SBC's.
    in_force: Option<(Sdp, Sdp)>,
    /// The peer's offer that has no answer yet.
    open: Option<(Sdp, Wishes)>,
    last_sent: Option<Sdp>,
    /// The encryption of the audio and its protocol, once the trunk or an answer has set them.
    scheme: Option<(Scheme, String)>,
    /// That of the last video, which the SBC may have offered with encryption beside plain audio.
    video_scheme: Option<(Scheme, String)>,
    key_number: u32,
    /// Whether the last chat has had TLS.
    has_chat_tls: Option<bool>,
    /// The codec of a planned [`Change::OtherCodec`]. Each try of that request offers the same.
    pub(crate) planned_codec: Option<Codec>,
    /// The answer that is being made is the second one to its offer.
    is_second_answer: bool,
    /// The payload types of each stream so far, in the SDP of either side.
    numbers: Vec<(usize, Format)>,
    /// The codecs that the peer has named in its offers and answers.
    pub(crate) shown: Vec<Codec>,
    /// `numbers` and `shown` before this step. Only they are certain to be replicated.
    settled: (Vec<(usize, Format)>, Vec<Codec>),
    /// Those of `numbers` that only a dead node may have known.
    unreplicated: Vec<(usize, Format)>,
    /// The number of times that the peer has answered an offer of the formats in force with other ones.
    pub(crate) turns: usize,
    /// The status for the next SDP, if the session has preconditions.
    pub(crate) qos: Option<Qos>,
    /// The peer's offers are inactive until [`Session::activate`].
    pub(crate) awaits_bearer: bool,
}

impl Session {
    pub(crate) fn new(party: Rc<Party>, is_recorder: bool, base: SocketAddr) -> Session {
        let preferred = Scheme::preferred_by(&party);
        let is_set = party.has(Feature::TrunkSecurity) || is_recorder;
        Session {
            party,
            is_recorder,
            base,
            wishes: Wishes::default(),
            in_force: None,
            open: None,
            last_sent: None,
            scheme: is_set.then(|| preferred.named()),
            video_scheme: None,
            key_number: 0,
            has_chat_tls: None,
            planned_codec: None,
            is_second_answer: false,
            numbers: Vec::new(),
            settled: Default::default(),
            unreplicated: Vec::new(),
            shown: Vec::new(),
            turns: 0,
            qos: None,
            awaits_bearer: false,
        }
    }

    /// The streams that both sides have accepted.
    pub(crate) fn streams(&self) -> impl Iterator<Item = Agreed<'_>> {
        let lines = self.in_force.iter().flat_map(|(own, sbc)| {
            own.streams.iter().zip(&sbc.streams).enumerate().map(|(index, pair)| Agreed {
                own: pair.0,
                sbc: pair.1,
                transport: bundle::transport(own, sbc, index),
            })
        });
        lines.filter(|s| s.own.is_active() && s.sbc.is_active())
    }

    pub(crate) fn stream(&self, kind: Kind) -> Option<Agreed<'_>> {
        self.streams().find(|stream| stream.own.kind == kind)
    }

    /// The `m=` line of the audio or fax in use.
    pub(crate) fn main_line(&self) -> Option<usize> {
        let (own, sbc) = self.in_force.as_ref()?;
        let mut lines = own.streams.iter().zip(&sbc.streams);
        lines.position(|(own, sbc)| own.is_active() && sbc.is_active() && own.kind.is_main())
    }

    /// Whether an offer has a codec that is in use.
    pub(crate) fn has_codec_in(&self, text: &str) -> Checked<bool> {
        let used = self.stream(Kind::Audio).map(Agreed::codecs).unwrap_or_default();
        let offer = Sdp::read(text)?;
        Ok(offer.streams.iter().any(|stream| used.iter().any(|codec| stream.has(*codec))))
    }

    /// The status of the preconditions in the SBC's SDP in force.
    pub(crate) fn qos_of_sbc(&self) -> Option<Qos> {
        self.streams().find_map(|stream| stream.sbc.qos)
    }

    /// The peer has its bearer. That holds for all its early dialogs, and so for the offer of its INVITE.
    pub(crate) fn activate(&mut self) {
        if !std::mem::take(&mut self.awaits_bearer) {
            return;
        }
        let sends = self.wants_to_send();
        let own = self
            .in_force
            .iter_mut()
            .map(|(own, _)| own)
            .chain(self.open.iter_mut().map(|(own, _)| own));
        for stream in own.flat_map(|sdp| &mut sdp.streams).filter(|it| it.kind.is_rtp()) {
            (stream.sends, stream.receives) = (sends, true);
        }
    }

    pub(crate) fn has_open_offer(&self) -> bool {
        self.open.is_some()
    }

    pub(crate) fn is_agreed(&self) -> bool {
        self.in_force.is_some()
    }

    pub(crate) fn is_in_force(&self, text: &str) -> Checked<bool> {
        let sdp = Sdp::read(text)?;
        Ok(self.in_force.as_ref().is_some_and(|(_, sbc)| *sbc == sdp))
    }

    pub(crate) fn holds(&self) -> bool {
        self.wishes.holds
    }

    pub(crate) fn wants_to_send(&self) -> bool {
        self.wishes.sends(&self.party)
    }

    /// The codec that [`Change::OtherCodec`] offers.
    pub(crate) fn other_codec(&self) -> Option<Codec> {
        let used = self.stream(Kind::Audio)?.codecs();
        let mut codecs = self.party.codecs.iter().copied();
        codecs.clone().find(|codec| !used.contains(codec)).or(codecs.find(|c| *c != used[0]))
    }

    /// Makes an offer. [`Change::AllCodecs`] makes the first one, and one that the SBC asks for.
    pub(crate) fn offer(&mut self, change: Change) -> String {
        let mut wishes = self.wishes;
        wishes.holds ^= change == Change::Hold;
        wishes.faxes ^= change == Change::Fax;
        wishes.moves += u16::from(change == Change::Move);
        let streams = match (change, &self.in_force) {
            (Change::Refresh | Change::NewVersion, Some((own, _))) => own.streams.clone(),
            (_, _) => {
                let mut streams = self.offered_streams(change, wishes);
                if self.bundles() {
                    bundle::offer(&mut streams, self.in_force.as_ref());
                }
                streams
            }
        };
        let sdp = self.next_sdp(streams, change == Change::NewVersion);
        let text = sdp.write(self.base.ip());
        self.open = Some((sdp, wishes));
        text
    }

    /// A browser keeps its ports; other peers with DTLS know no BUNDLE.
    fn bundles(&self) -> bool {
        !self.party.has(Feature::NewPorts) && !self.is_recorder
    }

    fn offered_streams(&mut self, change: Change, wishes: Wishes) -> Vec<Stream> {
        self.key_number += u32::from(self.party.has(Feature::NewKeys));
        let keeps = self.party.has(Feature::KeepsCodecs) && change != Change::AllCodecs;
        let codecs = match (self.planned_codec.or(self.other_codec()), self.stream(Kind::Audio)) {
            (Some(codec), _) if change == Change::OtherCodec => vec![codec],
            (_, Some(audio)) if keeps => audio.codecs(),
            (_, _) => self.party.codecs.clone(),
        };
        // §8: every former `m=` line stays.
        let former = self.in_force.iter().flat_map(|(own, _)| &own.streams);
        let mut streams: Vec<Stream> = former.map(|stream| self.declined(stream)).collect();
        let codecs = [codecs.clone(), self.events(&codecs)].concat();
        let scheme =
            self.scheme.clone().unwrap_or_else(|| Scheme::preferred_by(&self.party).named());
        let scheme = if change == Change::Unencrypted { Scheme::Plain.named() } else { scheme };
        let has_video = self.party.has_video() && !wishes.faxes;
        if streams.is_empty() && self.party.has(Feature::OffersTwice) {
            let second = if scheme.0 == Scheme::Sdes { Scheme::Plain.named() } else { scheme };
            let lines = [Scheme::Sdes.named(), second].into_iter().enumerate();
            return lines
                .map(|(at, scheme)| self.offered_stream(at, Kind::Audio, &codecs, &scheme, wishes))
                .collect();
        }
        if streams.is_empty() && self.party.has(Feature::VideoFirst) {
            streams.push(self.offered_stream(0, Kind::Video, &[Codec::Vp8], &scheme, wishes));
        }
        let main = self.main_line().unwrap_or(streams.len());
        let video = streams.iter().position(|stream| stream.kind == Kind::Video);
        let video = video.unwrap_or(streams.len().max(main + 1));
        let mut put = |index: usize, stream: Stream| match streams.get_mut(index) {
            Some(place) => *place = stream,
            None => streams.push(stream),
        };
        if wishes.faxes {
            put(main, Stream::new(Kind::Image, self.address(main, wishes), "udptl"));
        } else {
            put(main, self.offered_stream(main, Kind::Audio, &codecs, &scheme, wishes));
        }
        if has_video {
            let keeps = scheme.0 == Scheme::Plain && change != Change::Unencrypted;
            let scheme = self.video_scheme.clone().filter(|_| keeps).unwrap_or(scheme);
            put(video, self.offered_stream(video, Kind::Video, &[Codec::Vp8], &scheme, wishes));
        }
        if self.party.has(Feature::Chats) && !wishes.faxes {
            let index = streams.iter().position(|stream| stream.kind == Kind::Message);
            let index = index.unwrap_or(streams.len());
            let is_tls =
                self.has_chat_tls.unwrap_or(Scheme::preferred_by(&self.party) != Scheme::Plain);
            let stream = chat::stream(self.address(index, wishes), is_tls);
            streams.splice(index..streams.len().min(index + 1), [stream]);
        }
        streams
    }

    fn offered_stream(
        &self,
        index: usize,
        kind: Kind,
        codecs: &[Codec],
        (scheme, protocol): &(Scheme, String),
        wishes: Wishes,
    ) -> Stream {
        let mut stream = Stream::new(kind, self.address(index, wishes), protocol);
        stream.receives = !wishes.holds && !self.awaits_bearer;
        stream.sends = wishes.sends(&self.party) && !self.awaits_bearer;
        for codec in codecs {
            let known = self.numbers.iter().find(|(at, f)| *at == index && f.codec == *codec);
            let own = || self.own_format(index, *codec, &stream.formats);
            stream.formats.push(known.map_or_else(own, |(_, format)| *format));
        }
        match (scheme, self.stream(kind).and_then(Agreed::cryptos)) {
            (Scheme::Plain, _) => {}
            (Scheme::Sdes, Some((own, _))) => {
                stream.cryptos.push(self.crypto(index, own.tag, &own.key.suite));
            }
            (Scheme::Sdes, None) => {
                let suites = (1..).zip(&SUITES[..2]);
                stream
                    .cryptos
                    .extend(suites.map(|(tag, (suite, _))| self.crypto(index, tag, suite)));
            }
            (Scheme::Dtls, _) => set_dtls(&mut stream, "actpass"),
        }
        stream
    }

    fn events(&self, codecs: &[Codec]) -> Vec<Codec> {
        let rates = [(Codec::Opus, Codec::WideEvents), (Codec::AmrWb, Codec::AmrWbEvents)];
        let wide = rates.into_iter().filter(|(codec, _)| codecs.contains(codec));
        let wide: Vec<Codec> = wide.map(|(_, events)| events).collect();
        if self.party.has(Feature::NoEvents) {
            Vec::new()
        } else if self.party.has(Feature::WideEvents) {
            [wide, vec![Codec::Events]].concat()
        } else if self.party.has(Feature::OnlyWideEvents) && !wide.is_empty() {
            wide
        } else {
            vec![Codec::Events]
        }
    }

    /// The peer's usual payload type for a codec, or the next that has no other meaning (§8.3.2).
    fn own_format(&self, index: usize, codec: Codec, taken: &[Format]) -> Format {
        let usual = match (codec, self.party.has(Feature::OtherNumbers)) {
            (Codec::Opus, false) | (Codec::Events, true) => 111,
            (Codec::Opus, true) | (Codec::Events, false) => 101,
            (_, false) => 110,
            (_, true) => 96,
        };
        let known = self.numbers.iter().filter(|(at, _)| *at == index).map(|(_, format)| format);
        let known: Vec<&Format> = known.chain(taken).collect();
        let is_free = |number: &u8| known.iter().all(|f| f.number != *number || f.codec == codec);
        let number = codec.static_number().or_else(|| (usual..128).find(is_free));
        Format { number: number.expect("a free payload type"), codec }
    }

    fn address(&self, index: usize, wishes: Wishes) -> SocketAddr {
        let index = u16::try_from(index).expect("a few streams");
        SocketAddr::new(self.base.ip(), self.base.port() + 10 * (wishes.moves % 10) + 2 * index)
    }

    fn declined(&self, stream: &Stream) -> Stream {
        Stream::new(stream.kind, SocketAddr::new(self.base.ip(), 0), &stream.protocol)
    }

    fn crypto(&self, index: usize, tag: u32, suite: &str) -> Crypto {
        let (_, len) = SUITES.iter().find(|(name, _)| *name == suite).expect("a known suite");
        let bytes = Sha512::digest(format!("{} {index} {suite} {}", self.base, self.key_number));
        Crypto { tag, key: Key { suite: suite.to_owned(), text: BASE64.encode(&bytes[..*len]) } }
    }

    /// §8: the version rises by one with each change.
    fn next_sdp(&mut self, mut streams: Vec<Stream>, is_new: bool) -> Sdp {
        let reserved = streams.iter_mut().filter(|s| s.is_active() && s.kind != Kind::Message);
        reserved.for_each(|stream| stream.qos = self.qos);
        let version = match &self.last_sent {
            Some(last) => last.version + u64::from(is_new || last.streams != streams),
            None => 1,
        };
        let ip: IpAddr = self.base.ip();
        let origin = (format!("peer {}", self.base.port()), format!("IN IP4 {ip}"));
        self.last_sent.insert(Sdp { origin, version, streams }).clone()
    }

    /// The SBC has refused the open offer, so the former SDP stays in force.
    pub(crate) fn withdraw(&mut self) {
        self.open = None;
    }

    /// Takes the SBC's answer to the open offer.
    pub(crate) fn take_answer(&mut self, text: &str) -> Checked {
        let Some((offer, wishes)) = self.open.take() else { fail!("an answer has no offer") };
        let answer = Sdp::read(text)?;
        ensure!(
            answer.streams.len() == offer.streams.len(),
            "an answer has other m= lines than its offer"
        );
        let is_unchanged = self.is_in_force(text)?;
        for (offered, answered) in offer.streams.iter().zip(&answer.streams) {
            check_answer(offered, answered, is_unchanged)?;
        }
        self.wishes = wishes;
        self.agree(offer, answer)
    }

    /// Answers an offer of the SBC. `Err` has the answer that declines every stream.
    pub(crate) fn answer(&mut self, text: &str) -> Checked<Result<String, String>> {
        let offer = Sdp::read(text)?;
        let before = self.in_force.as_ref().map_or(0, |(own, _)| own.streams.len());
        ensure!(offer.streams.len() >= before, "an offer has fewer m= lines than the session");
        ensure!(offer.streams.iter().any(Stream::is_active), "an offer has no stream");
        self.check_numbers(&offer)?;
        self.renew_numbers(&offer);
        if let Some(qos) = &mut self.qos {
            qos.remote |= offer.streams.iter().filter_map(|s| s.qos).all(|theirs| theirs.local);
        }
        let key_number = self.key_number;
        self.key_number += u32::from(self.party.has(Feature::NewKeys));
        let wishes = self.wishes;
        self.wishes.moves += u16::from(self.is_agreed() && self.party.has(Feature::NewPorts));
        let mut streams = Vec::new();
        for (index, offered) in offer.streams.iter().enumerate() {
            let answered = self.answered_stream(index, offered)?;
            streams.push(answered.unwrap_or_else(|| self.declined(offered)));
        }
        if !self.is_recorder {
            self.keep_one_audio(&mut streams);
        }
        if !streams.iter().any(|stream| stream.is_active() && stream.kind.is_main()) {
            self.key_number = key_number;
            self.wishes = wishes;
            let streams = offer.streams.iter().map(|stream| self.declined(stream)).collect();
            return Ok(Err(self.clone().next_sdp(streams, false).write(self.base.ip())));
        }
        let answer = self.next_sdp(streams, false);
        let text = answer.write(self.base.ip());
        if let Some((own, sbc)) = &self.in_force {
            self.turns +=
                usize::from(has_same_formats(sbc, &offer) && !has_same_formats(own, &answer));
        }
        self.agree(answer, offer)?;
        Ok(Ok(text))
    }

    /// Answers an offer again, as if the former answer had not been.
    pub(crate) fn answer_otherwise(&mut self, text: &str) -> Checked<Option<String>> {
        self.shown.clear();
        self.wishes.moves += 1;
        self.is_second_answer = true;
        let answer = self.answer(text);
        self.is_second_answer = false;
        Ok(answer?.ok())
    }

    /// A phone takes one of several audio streams: that in use, or else one with its encryption.
    fn keep_one_audio(&self, streams: &mut [Stream]) {
        let is_audio = |stream: &Stream| stream.is_active() && stream.kind == Kind::Audio;
        let preferred = Scheme::preferred_by(&self.party);
        let lines = streams.iter().enumerate().filter(|(_, stream)| is_audio(stream));
        let best = lines
            .min_by_key(|(at, s)| (Some(*at) != self.main_line(), Scheme::of(s) != preferred))
            .map(|(at, _)| at);
        for (at, stream) in streams.iter_mut().enumerate() {
            if is_audio(stream) && Some(at) != best {
                *stream = self.declined(stream);
            }
        }
    }

    fn answered_stream(&self, index: usize, offered: &Stream) -> Checked<Option<Stream>> {
        if !offered.is_active() {
            return Ok(None);
        }
        let address = self.address(index, self.wishes);
        if offered.kind == Kind::Message {
            let own = chat::stream(address, chat::has_tls(offered));
            let own = Stream { sends: offered.receives, receives: offered.sends, ..own };
            return Ok(self.party.has(Feature::Chats).then_some(own));
        }
        let mut stream = Stream::new(offered.kind, address, &offered.protocol);
        // §6.1
        stream.sends = offered.receives && self.wants_to_send() && !self.is_recorder;
        stream.receives = offered.sends && !self.wishes.holds;
        let scheme = self.scheme.as_ref().map(|(scheme, _)| *scheme);
        if offered.kind == Kind::Image {
            let has_gateway = self.party.has(Feature::TrunkFaxGateway);
            ensure!(!has_gateway, "T.38 is offered to a trunk with fax = g711");
            let can_fax = self.party.has(Feature::T38) && scheme == Some(Scheme::Plain);
            return Ok(can_fax.then_some(stream));
        }
        stream.formats = self.answered_formats(index, offered);
        if stream.formats.is_empty() {
            return Ok(None);
        }
        let wanted = scheme.unwrap_or(Scheme::preferred_by(&self.party));
        match Scheme::of(offered) {
            Scheme::Plain => {
                ensure!(!offered.protocol.contains("SAVP"), "an offer of SRTP has no key");
            }
            // RFC 8643: the keys of an offer with RTP/AVP are optional.
            Scheme::Sdes if wanted != Scheme::Sdes && !offered.protocol.contains("SAVP") => {}
            Scheme::Sdes => {
                let is_known = |c: &&Crypto| SUITES.iter().any(|(name, _)| *name == c.key.suite);
                let mut known = offered.cryptos.iter().filter(is_known);
                let last = self.party.has(Feature::LastSuite);
                let chosen = if last { known.next_back() } else { known.next() };
                let Some(chosen) = chosen else { return Ok(None) };
                stream.cryptos.push(self.crypto(index, chosen.tag, &chosen.key.suite));
            }
            Scheme::Dtls => {
                ensure!(offered.fingerprint.is_some(), "an offer of DTLS has no fingerprint");
                let is_client = match (offered.setup.as_deref(), self.stream(offered.kind)) {
                    (Some("actpass"), Some(before)) => before.is_dtls_client(),
                    (Some("actpass"), None) => !self.party.has(Feature::LastSuite),
                    (setup, _) => setup == Some("passive"),
                };
                set_dtls(&mut stream, if is_client { "active" } else { "passive" });
                if self.bundles() {
                    (stream.mid, stream.rank) = (offered.mid.clone(), offered.rank);
                }
            }
        }
        Ok(Some(stream))
    }

    fn answered_formats(&self, index: usize, offered: &Stream) -> Vec<Format> {
        let mut codecs = match offered.kind {
            Kind::Video if self.party.has_video() => vec![Codec::Vp8],
            Kind::Video | Kind::Image | Kind::Message => Vec::new(),
            Kind::Audio => self.party.codecs.clone(),
        };
        codecs.retain(|codec| offered.has(*codec));
        if !self.party.has(Feature::OwnOrder) {
            codecs.sort_by_key(|codec| offered.formats.iter().position(|f| f.codec == *codec));
        }
        if self.is_second_answer {
            codecs.reverse();
        }
        if self.party.has(Feature::OneCodec) || self.is_second_answer {
            codecs.truncate(1);
        }
        if codecs.is_empty() {
            return Vec::new();
        }
        let mut formats = Vec::new();
        for codec in [codecs.clone(), self.events(&codecs)].concat() {
            let Some(format) = offered.formats.iter().find(|f| f.codec == codec) else { continue };
            // §6.1: the payload type of the offer is a SHOULD.
            if self.party.has(Feature::OwnNumbers) {
                let taken = [offered.formats.as_slice(), &formats].concat();
                formats.push(self.own_format(index, codec, &taken));
            } else {
                formats.push(*format);
            }
        }
        formats
    }

    pub(crate) fn begin_step(&mut self) {
        self.settled = (self.numbers.clone(), self.shown.clone());
    }

    /// The node has died within a step. The next one cannot know the formats that were new in it.
    pub(crate) fn lose_node(&mut self) {
        let (numbers, shown) = &self.settled;
        self.unreplicated.extend(self.numbers.iter().filter(|number| !numbers.contains(number)));
        self.shown.retain(|codec| shown.contains(codec));
    }

    /// §8.3.2: a payload type keeps its codec in all offers and answers of a stream.
    fn check_numbers(&self, sdp: &Sdp) -> Checked {
        for (index, known) in self.numbers.iter().filter(|n| !self.unreplicated.contains(n)) {
            let mut formats = sdp.streams.get(*index).into_iter().flat_map(|s| &s.formats);
            if let Some(new) = formats.find(|f| f.number == known.number && f.codec != known.codec)
            {
                fail!("a payload type changes its codec", "{known:?} becomes {new:?}");
            }
        }
        Ok(())
    }

    /// The payload types that the next node uses have the meaning that it gives them.
    fn renew_numbers(&mut self, sbc: &Sdp) {
        let is_used = |(index, known): &mut (usize, Format)| {
            sbc.streams
                .get(*index)
                .is_some_and(|s| s.formats.iter().any(|f| f.number == known.number))
        };
        for renewed in self.unreplicated.extract_if(.., is_used) {
            self.numbers.retain(|number| *number != renewed);
        }
    }

    fn agree(&mut self, own: Sdp, sbc: Sdp) -> Checked {
        bundle::check(&own, &sbc, self.in_force.as_ref())?;
        self.renew_numbers(&sbc);
        for (index, (own, sbc)) in own.streams.iter().zip(&sbc.streams).enumerate() {
            // §8.1: a later stream in the place of an ended one is a new stream.
            if !own.is_active() || !sbc.is_active() || own.kind == Kind::Image {
                self.numbers.retain(|(at, _)| *at != index);
                continue;
            }
            for format in &own.formats {
                if !self.numbers.contains(&(index, *format)) {
                    self.numbers.push((index, *format));
                }
                if format.codec.is_voice() && !self.shown.contains(&format.codec) {
                    self.shown.push(format.codec);
                }
            }
            for format in &sbc.formats {
                if !self.numbers.contains(&(index, *format)) {
                    self.numbers.push((index, *format));
                }
            }
            if own.kind == Kind::Video {
                self.video_scheme =
                    Some((Agreed { own, sbc, transport: None }.scheme(), own.protocol.clone()));
            }
            if own.kind == Kind::Message {
                let had_tls = self.has_chat_tls.replace(chat::has_tls(own)) == Some(true);
                ensure!(!had_tls || chat::has_tls(own), "a chat loses its TLS");
            }
            if own.kind == Kind::Audio {
                let scheme = Agreed { own, sbc, transport: None }.scheme();
                let before = self.scheme.replace((scheme, own.protocol.clone()));
                let before = before.map_or(scheme, |(before, _)| before);
                ensure!(before == scheme, "a leg's encryption changes", "{before:?} to {scheme:?}");
            }
        }
        self.check_numbers(&sbc)?;
        self.in_force = Some((own, sbc));
        self.wishes.faxes = self.stream(Kind::Image).is_some();
        Ok(())
    }
}

fn has_same_formats(one: &Sdp, other: &Sdp) -> bool {
    one.streams
        .iter()
        .map(|stream| &stream.formats)
        .eq(other.streams.iter().map(|stream| &stream.formats))
}

fn set_dtls(stream: &mut Stream, setup: &str) {
    stream.fingerprint = Some(Fingerprint::of(CERTIFICATE).to_string());
    stream.setup = Some(setup.to_owned());
}

/// The rules for one stream of an answer: RFC 3264 §6, RFC 4568 §5.1.2, RFC 5763 §5.
fn check_answer(offered: &Stream, answered: &Stream, is_unchanged: bool) -> Checked {
    ensure!(answered.kind == offered.kind, "an answer has other m= lines than its offer");
    if !answered.is_active() {
        return Ok(());
    }
    ensure!(offered.is_active(), "an answer accepts a stream with port 0");
    ensure!(answered.protocol == offered.protocol, "an answer changes the protocol");
    let has_codec = answered.codecs().into_iter().any(|codec| offered.has(codec));
    ensure!(has_codec || !answered.kind.is_rtp(), "an answer has no codec of its offer");
    // §6.1 allows further formats, but many phones take them for agreed. Only a refresh needs them,
    // whose answer repeats the SDP in force (RFC 4028 §7.4).
    let foreign = answered.formats.iter().find(|format| !offered.has(format.codec));
    ensure!(
        foreign.is_none() || is_unchanged,
        "an answer has a format that was not offered",
        "{foreign:?}"
    );
    ensure!(
        (offered.receives || !answered.sends) && (offered.sends || !answered.receives),
        "the direction of an answer does not fit its offer"
    );
    let is_offered = |crypto: &Crypto| {
        offered.cryptos.iter().any(|own| own.tag == crypto.tag && own.key.suite == crypto.key.suite)
    };
    let fits = match answered.cryptos.as_slice() {
        [] => offered.cryptos.is_empty() || !offered.protocol.contains("SAVP"),
        [crypto] => is_offered(crypto),
        [..] => false,
    };
    ensure!(fits, "the a=crypto of an answer does not fit its offer");
    if let Some(setup) = offered.setup.as_deref() {
        let has_role = matches!(answered.setup.as_deref(), Some(role @ ("active" | "passive")) if role != setup);
        ensure!(has_role && answered.fingerprint.is_some(), "an answer has no DTLS role");
    }
    Ok(())
}
