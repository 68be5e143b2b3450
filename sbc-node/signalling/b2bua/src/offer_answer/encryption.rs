//! Encryption of media: what we offer and answer on each leg, and what the relay does with the
//! packets.
//!
//! Each leg has its own protection, and the SBC translates. Our SRTP keys and ICE credentials are
//! in the last SDP that we sent on the leg, and nowhere else: a later SDP repeats them, and a node
//! that takes the call over finds them in its record.

use std::borrow::Cow;
use std::cell::OnceCell;

use bytes::Bytes;
use media_crypto::ice::Credentials;
use media_crypto::sdes::Crypto;
use media_crypto::{MasterKey, Role, Suite};
use media_types::{Feedback, Keys, Protection, SrtpKeys};
use rand::Rng;
use smallvec::SmallVec;

use super::demand::{answers_with_key, demanded, to_offer};
use super::passing::{Refusal, Securities};
use super::{dtmf, ice};
use crate::call::{FormerSecurity, Leg, Negotiation};
use crate::env::Cx;
use crate::media::{MAX_STREAMS, StreamKind};
use crate::routing::MediaSecurity;
use crate::sdp::{Direction, Group, Media, Scheme, Sdp, Security, Setup};

/// The SRTP suites that we offer by SDES, the preferred one first. Some peers support only the
/// first suite, and take the first `a=crypto` line without looking further.
const OFFERED: [Suite; 2] = [Suite::AesCm128HmacSha1_80, Suite::AeadAes256Gcm];

fn refuse(reason: &'static str) -> Refusal {
    Refusal { status: 488, reason, retry: false }
}

/// A leg's last SDPs.
pub(crate) struct LegSdp<'s> {
    local: Option<Sdp<'s>>,
    remote: Option<Sdp<'s>>,
    group: OnceCell<Group>,
}

impl<'s> LegSdp<'s> {
    pub(crate) fn new(leg: &'s Negotiation) -> LegSdp<'s> {
        LegSdp::of((leg.local(), leg.remote()))
    }

    pub(crate) fn of((local, remote): (Option<&'s Bytes>, Option<&'s Bytes>)) -> LegSdp<'s> {
        let parse = |text: Option<&'s Bytes>| Sdp::parse(text?).ok();
        LegSdp { local: parse(local), remote: parse(remote), group: OnceCell::new() }
    }

    pub(crate) fn ours(&self) -> Option<&Sdp<'s>> {
        self.local.as_ref()
    }

    pub(crate) fn theirs(&self) -> Option<&Sdp<'s>> {
        self.remote.as_ref()
    }

    /// The active streams that both SDPs have in their BUNDLE group, in the peer's order.
    pub(super) fn group(&self) -> &Group {
        self.group.get_or_init(|| {
            let (Some(ours), Some(theirs)) = (self.ours(), self.theirs()) else {
                return Group::new();
            };
            let ours = ours.group();
            let mut group = theirs.group();
            group.retain(|index| ours.contains(index));
            group
        })
    }

    /// Whether our last SDP has a placeholder for stream `index`, and the peer has not ended that stream.
    pub(super) fn has_placeholder(&self, index: usize) -> bool {
        self.stream(index)
            .is_some_and(|(ours, theirs)| ours.is_placeholder() && theirs.has_transport())
    }

    /// The protection that the peer knows from the placeholder of stream `index`: the group's, with its own MID.
    fn of_placeholder(&self, index: usize) -> Option<Security> {
        if !self.has_placeholder(index) {
            return None;
        }
        let (ours, _) = self.stream(index)?;
        let shared = self.local(*self.ours()?.group().first()?)?;
        Some(Security { mid: ours.mid().map(Box::from), ..shared })
    }

    /// The direction of stream `index` in the peer's last SDP.
    pub(crate) fn their_direction(&self, index: usize) -> Option<Direction> {
        Some(self.remote.as_ref()?.stream(index)?.direction)
    }

    /// Whether our last SDP has more than plain RTP in stream `index`.
    fn is_secured(&self, index: usize) -> bool {
        self.ours().and_then(|sdp| sdp.media().get(index)).is_some_and(Media::may_be_secured)
    }

    /// Stream `index` in our last SDP.
    pub(crate) fn local(&self, index: usize) -> Option<Security> {
        self.local.as_ref()?.security(index)
    }

    /// The `m=` section of stream `index` in both SDPs.
    pub(crate) fn stream(&self, index: usize) -> Option<dtmf::Stream<'_, 's>> {
        let ours = self.local.as_ref()?;
        let theirs = self.remote.as_ref()?;
        Some((ours.media().get(index)?, theirs.media().get(index)?))
    }

    /// The direction of stream `index` in our last SDP.
    pub(crate) fn our_direction(&self, index: usize) -> Option<Direction> {
        Some(self.local.as_ref()?.stream(index)?.direction)
    }

    /// Whether connectivity checks find the address of the peer's stream `index`.
    pub(crate) fn has_checks(&self, index: usize) -> bool {
        let both = self.local(index).zip(self.remote(index));
        both.is_some_and(|(ours, theirs)| ice::finds_address(&ours, &theirs))
    }

    /// Stream `index` in the peer's last SDP.
    pub(super) fn remote(&self, index: usize) -> Option<Security> {
        self.remote.as_ref()?.security(index)
    }
}

impl FormerSecurity {
    /// `sdp_before` is the offerer's leg before the offer.
    pub(crate) fn new(sdp_before: &LegSdp<'_>, offered: &Security, index: usize) -> FormerSecurity {
        let Some((ours, theirs)) = sdp_before.local(index).zip(sdp_before.remote(index)) else {
            return FormerSecurity::default();
        };
        let changed = |a: &Credentials, b: &Credentials| a.ufrag != b.ufrag;
        FormerSecurity {
            role: (ours.scheme == Scheme::Dtls).then(|| role(&ours, Some(&theirs))),
            restart: theirs
                .ice
                .as_ref()
                .zip(offered.ice.as_ref())
                .is_some_and(|(a, b)| changed(a, b)),
        }
    }
}

/// Whether an offer needs nothing from this file: plain RTP between legs without a setting, on
/// which the SBC does not encrypt.
pub(crate) fn is_plain(sdp: &Sdp<'_>, writer: &Leg, reader: &Leg) -> bool {
    let free = demanded(writer).is_none()
        && to_offer(reader).is_none()
        && !reader.sdp.history().encryption.has_srtp();
    free && !sdp.media().iter().any(|media| media.may_be_secured()) && !terminates(writer, reader)
}

/// Whether the SBC itself encrypts a stream on one of two legs.
fn terminates(one: &Leg, other: &Leg) -> bool {
    if one.sdp.local().is_none() && other.sdp.local().is_none() {
        return false;
    }
    let [a, b] = [one, other].map(|leg| LegSdp::new(&leg.sdp));
    let is_secured = |index: &usize| a.is_secured(*index) || b.is_secured(*index);
    (0..MAX_STREAMS).filter(is_secured).any(|index| !is_unchanged(&a, &b, index))
}

/// Whether one of two legs has encrypted media, or must have.
pub(super) fn has_encryption(writer: &Leg, reader: &Leg) -> bool {
    let is_encrypted = |leg: &Leg| {
        let sdps = LegSdp::new(&leg.sdp);
        let mut streams = (0..MAX_STREAMS).filter_map(|index| sdps.stream(index));
        streams.any(|(ours, theirs)| {
            [ours, theirs].iter().all(|m| m.port() != 0 && m.may_be_secured())
        })
    };
    let is_demanded = must_encrypt(demanded(writer)) || must_encrypt(to_offer(reader));
    is_demanded || is_encrypted(writer) || is_encrypted(reader)
}

fn must_encrypt(setting: Option<MediaSecurity>) -> bool {
    matches!(setting, Some(MediaSecurity::Sdes | MediaSecurity::Dtls))
}

/// The path of an offer from one leg to the other.
pub(crate) struct OfferPath<'w, 's> {
    /// The protection that the writer must use.
    pub(crate) demanded: Option<MediaSecurity>,
    /// SRTP keys do not pass unless a trunk demands it.
    pub(crate) terminates: bool,
    pub(crate) reader: &'w Leg,
    pub(crate) writer_sdp: &'w LegSdp<'s>,
    pub(crate) reader_sdp: &'w LegSdp<'s>,
}

impl OfferPath<'_, '_> {
    /// Whether the SRTP keys of the writer's last SDP are those that the reader has from us, or
    /// there are none on either leg.
    fn passed(&self, index: usize, ours: &Security) -> bool {
        self.writer_sdp.remote(index).is_some_and(|theirs| passes(ours, &theirs))
    }

    /// Whether the SBC terminates SRTP although neither trunk has a setting.
    fn terminates_srtp(&self) -> bool {
        self.terminates && self.demanded.is_none() && to_offer(self.reader).is_none()
    }

    /// Whether the SBC itself currently encrypts a stream towards the reader.
    fn encrypts(&self) -> bool {
        let streams = self.reader_sdp.local.as_ref().map_or(0, |sdp| sdp.media().len());
        let is_live = |index: &usize| {
            self.reader_sdp.stream(*index).is_none_or(|(_, theirs)| theirs.port() != 0)
        };
        let mut ours = (0..streams)
            .filter(is_live)
            .filter_map(|index| Some((index, self.reader_sdp.local(index)?)));
        ours.any(|(index, ours)| ours.scheme != Scheme::Plain && !self.passed(index, &ours))
    }
}

/// Checks an offered stream against what its writer must use, and decides how it is offered to the
/// reader. `None`: as it is.
pub(crate) fn offer(
    cx: &mut Cx<'_>,
    (index, kind): (usize, StreamKind),
    offered: &Security,
    offer_path: &OfferPath<'_, '_>,
    ice: &mut Option<Credentials>,
) -> Result<Option<Box<Security>>, Refusal> {
    let scheme = accepted(offer_path.demanded, offered)?;
    let former =
        offer_path.reader_sdp.local(index).or_else(|| offer_path.reader_sdp.of_placeholder(index));
    let passed = former.as_ref().is_some_and(|ours| offer_path.passed(index, ours));
    let had = offer_path.reader.sdp.history().encryption.of(kind);
    let follows_writer =
        matches!(to_offer(offer_path.reader), None | Some(MediaSecurity::EndToEnd));
    // A stream without keys gets none on a trunk that allows no SRTP.
    let had_keys = former.as_ref().is_some_and(|ours| !ours.keys.is_empty());
    let takes_keys = had_keys || to_offer(offer_path.reader) != Some(MediaSecurity::Plain);
    // `None` lets the writer's protection, with its keys, pass to the reader. `Some` is what the SBC itself
    // offers instead.
    let wanted = match &former {
        // A session keeps its protection.
        Some(_) if passed && scheme != Scheme::Dtls && (takes_keys || offered.keys.is_empty()) => {
            None
        }
        Some(former) => Some(in_force(former)),
        // A stream that comes back has the encryption that it had, unless the keys pass from end to end.
        None if had != Scheme::Plain && follows_writer => {
            match (had, wanted(offer_path, scheme)?) {
                (Scheme::Sdes, None) if scheme == Scheme::Sdes => None,
                (Scheme::Dtls, _) => Some(MediaSecurity::Dtls),
                (Scheme::Sdes | Scheme::Plain, _) => Some(MediaSecurity::Sdes),
            }
        }
        // RFC 8643: SRTP keys in an offer of plain RTP would encrypt the stream end to end.
        None if scheme == Scheme::Plain
            && !offered.keys.is_empty()
            && offer_path.terminates_srtp() =>
        {
            Some(MediaSecurity::Optional)
        }
        None => wanted(offer_path, scheme)?,
    };
    let Some(wanted) = wanted else { return Ok(None) };
    // The SBC terminates the writer's encryption, so it needs a key or fingerprint that it can use.
    match scheme {
        Scheme::Sdes if offered.keys.is_empty() => return Err(refuse("No Usable SRTP Key")),
        Scheme::Dtls if offered.fingerprints.is_empty() => {
            return Err(refuse("No Usable Fingerprint"));
        }
        Scheme::Plain | Scheme::Sdes | Scheme::Dtls => {}
    }
    // Keys that have passed end to end belong to the writer, and must not be reused as ours.
    let former = if passed { None } else { former };
    let ours = offered_by_us(cx, wanted, former.as_ref(), (offer_path.reader, index), ice)?;
    Ok(Some(Box::new(ours)))
}

/// Checks a stream that is not RTP: fax, BFCP and others. We can encrypt only RTP, so neither an encrypted
/// trunk nor a leg with encrypted audio gets such a stream, unless its endpoints encrypt it.
pub(crate) fn offer_other(
    media: &Media<'_>,
    offer_path: &OfferPath<'_, '_>,
) -> Result<(), Refusal> {
    if media.is_raw_dtls() {
        return Ok(());
    }
    if must_encrypt(offer_path.demanded)
        || must_encrypt(to_offer(offer_path.reader))
        || offer_path.encrypts()
    {
        return Err(refuse("Stream Cannot Be Encrypted"));
    }
    Ok(())
}

/// The setting that corresponds to the protection in our last SDP.
fn in_force(former: &Security) -> MediaSecurity {
    match former.scheme {
        Scheme::Plain if former.keys.is_empty() => MediaSecurity::Plain,
        Scheme::Plain => MediaSecurity::Optional,
        Scheme::Sdes => MediaSecurity::Sdes,
        Scheme::Dtls => MediaSecurity::Dtls,
    }
}

/// Checks an offered stream against what the trunk of its writer demands.
pub(crate) fn check_offered(writer: &Leg, offered: &Security) -> Result<(), Refusal> {
    accepted(demanded(writer), offered).map(|_| ())
}

/// The scheme of an offer, if the trunk's setting accepts it.
fn accepted(from: Option<MediaSecurity>, offered: &Security) -> Result<Scheme, Refusal> {
    let optional = offered.scheme == Scheme::Plain && !offered.keys.is_empty();
    match (from, offered.scheme) {
        (Some(MediaSecurity::Sdes | MediaSecurity::Optional), Scheme::Plain) if optional => {
            Ok(Scheme::Sdes)
        }
        (Some(MediaSecurity::Plain), Scheme::Sdes | Scheme::Dtls) => {
            Err(refuse("Encrypted Media Not Allowed"))
        }
        (Some(MediaSecurity::Sdes), Scheme::Plain | Scheme::Dtls) => {
            Err(refuse("SRTP With SDES Required"))
        }
        (Some(MediaSecurity::Dtls), Scheme::Plain | Scheme::Sdes) => {
            Err(refuse("SRTP With DTLS Required"))
        }
        (_, scheme) => Ok(scheme),
    }
}

/// The protection that the SBC offers the reader for a new stream with the writer's `scheme`; `None` if the
/// writer's protection passes unchanged.
fn wanted(
    offer_path: &OfferPath<'_, '_>,
    scheme: Scheme,
) -> Result<Option<MediaSecurity>, Refusal> {
    // The writer's trunk has a setting that makes the SBC terminate SRTP on that leg.
    let ends = !matches!(offer_path.demanded, None | Some(MediaSecurity::EndToEnd));
    match (to_offer(offer_path.reader), scheme) {
        (Some(MediaSecurity::EndToEnd), Scheme::Dtls) => {
            Err(refuse("DTLS Does Not Pass End To End"))
        }
        (None | Some(MediaSecurity::EndToEnd), Scheme::Plain) => Ok(None),
        (Some(MediaSecurity::EndToEnd), Scheme::Sdes) => Ok(None),
        (None, Scheme::Sdes) if offer_path.terminates_srtp() => Ok(Some(MediaSecurity::Sdes)),
        (None, Scheme::Sdes) if !ends => Ok(None),
        (None, Scheme::Sdes | Scheme::Dtls) => Ok(Some(MediaSecurity::Plain)),
        (Some(to), _) => Ok(Some(to)),
    }
}

/// The protection that we offer on a leg. SRTP keys and ICE credentials of the former SDP stay.
pub(crate) fn offered_by_us(
    cx: &mut Cx<'_>,
    wanted: MediaSecurity,
    former: Option<&Security>,
    (reader, index): (&Leg, usize),
    shared_ice: &mut Option<Credentials>,
) -> Result<Security, Refusal> {
    let protocol =
        |usual: &'static str| former.map_or(Cow::Borrowed(usual), |former| former.protocol.clone());
    let keys = |cx: &mut Cx<'_>| match former.filter(|former| !former.keys.is_empty()) {
        Some(former) => former.keys.clone(),
        None => (1..).zip(OFFERED).map(|(tag, suite)| new_key(cx, tag, suite)).collect(),
    };
    let mut credentials = |cx: &mut Cx<'_>| match former {
        // The peer may have been transferred, so a session without ICE is offered it again.
        Some(former) => former.ice.clone().unwrap_or_else(|| ice::new_credentials(cx)),
        None => shared_ice.get_or_insert_with(|| ice::new_credentials(cx)).clone(),
    };
    let rtcp_mux = former.is_none_or(|former| former.rtcp_mux);
    let lite = ice::is_lite(cx, reader, former);
    let security = match wanted {
        MediaSecurity::Plain | MediaSecurity::EndToEnd => {
            Security { protocol: protocol("RTP/AVP"), ..Security::default() }
        }
        MediaSecurity::Sdes => {
            let ice = reader.trunk.config.ice.then(|| credentials(cx));
            Security {
                protocol: protocol("RTP/SAVP"),
                scheme: Scheme::Sdes,
                keys: keys(cx),
                lite: lite && ice.is_some(),
                rtcp_mux: ice.is_some() && rtcp_mux,
                rtcp_fallback: true,
                ice,
                ..Security::default()
            }
        }
        MediaSecurity::Optional => {
            Security { protocol: protocol("RTP/AVP"), keys: keys(cx), ..Security::default() }
        }
        MediaSecurity::Dtls => {
            let fingerprint = cx.anchor.fingerprint().ok_or(refuse("DTLS Not Supported"))?;
            let mid = former.map_or_else(|| Some(index.to_string().into()), |f| f.mid.clone());
            Security {
                protocol: protocol("UDP/TLS/RTP/SAVPF"),
                scheme: Scheme::Dtls,
                fingerprints: SmallVec::from([fingerprint]),
                setup: Some(Setup::ActPass),
                ice: Some(credentials(cx)),
                lite,
                rtcp_mux,
                rtcp_fallback: true,
                mid,
                ..Security::default()
            }
        }
    };
    Ok(Security { feedback: Feedback::ALL, ..security })
}

/// Checks an answered stream against what we offered, and answers the reader's own offer. `None`:
/// the stream passes with the protection that it has.
pub(crate) fn answer(
    cx: &mut Cx<'_>,
    index: usize,
    answered: &Security,
    (writer, reader): (&Leg, &Leg),
    (writer_sdp, reader_sdp): (&LegSdp<'_>, &LegSdp<'_>),
    before: FormerSecurity,
) -> Result<Option<Box<Security>>, Refusal> {
    let sent = writer_sdp.local(index);
    let offered = sent.as_ref().is_some_and(|s| s.scheme != Scheme::Plain || !s.keys.is_empty());
    if writer_sdp.local.is_some() && !offered && answered.scheme != Scheme::Plain {
        return Err(refuse("Answer With Encryption That Was Not Offered"));
    }
    let (Some(sent), Some(asked)) = (sent, reader_sdp.remote(index)) else {
        return Ok(None);
    };
    // SRTP keys that were not offered do not cross.
    if passes(&sent, &asked) && (offered || answered.keys.is_empty()) {
        return Ok(None);
    }
    check_answer(writer, &sent, answered)?;
    let former = reader_sdp.local(index);
    Ok(Some(Box::new(answered_by_us(cx, &asked, former.as_ref(), reader, before)?)))
}

/// Checks that an answer accepts the encryption of our offer `sent`.
fn check_answer(writer: &Leg, sent: &Security, answered: &Security) -> Result<(), Refusal> {
    match sent.scheme {
        Scheme::Plain => Ok(()),
        Scheme::Sdes if agreed_keys(sent, answered).is_some() => Ok(()),
        Scheme::Dtls if !answered.fingerprints.is_empty() => Ok(()),
        // Not every phone on WebSocket is a browser.
        Scheme::Dtls
            if is_plain_answer(answered) && writer.trunk.config.media_security.is_none() =>
        {
            Ok(())
        }
        Scheme::Sdes | Scheme::Dtls => Err(refuse("Answer Without SRTP Key")),
    }
}

/// Checks the answer to our own offer on a leg, so that it cannot switch encryption off.
pub(super) fn check_own_answer(leg: &Leg, answer: &Sdp<'_>) -> Result<(), Refusal> {
    let sdps = LegSdp::new(&leg.sdp);
    for index in 0..answer.media().len() {
        // Keys of a suite that we do not know pass unchecked.
        let sent = sdps.local(index).filter(|s| s.scheme != Scheme::Sdes || !s.keys.is_empty());
        if let (Some(sent), Some(answered)) = (sent, answer.security(index)) {
            check_answer(leg, &sent, &answered)?;
        }
    }
    Ok(())
}

/// Replaces the keys in `ours`, stream `index` of our SDP on a leg, by a new one from the SBC.
pub(super) fn take_over_keys(
    cx: &mut Cx<'_>,
    leg: &LegSdp<'_>,
    index: usize,
    ours: &mut Media<'_>,
) {
    let both = leg.local(index).zip(leg.remote(index));
    let Some(keys) = both.and_then(|(ours, theirs)| agreed_keys(&ours, &theirs)) else { return };
    ours.remove_attribute("crypto");
    ours.push_attribute("crypto", &new_key(cx, 1, keys.ours.suite()).expose());
}

/// Our answer to a peer's offer of one stream.
pub(crate) fn answered_by_us(
    cx: &mut Cx<'_>,
    asked: &Security,
    former: Option<&Security>,
    leg: &Leg,
    before: FormerSecurity,
) -> Result<Security, Refusal> {
    let ice = if ice::is_answered(cx, leg, asked, former) {
        // An ICE restart needs new credentials on both sides (RFC 8445 §9).
        let known = if before.restart { None } else { former.and_then(|it| it.ice.clone()) };
        Some(known.unwrap_or_else(|| ice::new_credentials(cx)))
    } else {
        None
    };
    let base = Security {
        protocol: asked.protocol.clone(),
        scheme: asked.scheme,
        lite: ice.is_some() && ice::is_lite(cx, leg, former),
        ice,
        feedback: asked.feedback,
        ..Security::default()
    };
    if asked.scheme == Scheme::Dtls {
        let fingerprint = cx.anchor.fingerprint().ok_or(refuse("DTLS Not Supported"))?;
        let role = match asked.setup {
            Some(Setup::As(theirs)) => other(theirs),
            // A lite agent has a public address, and sends nothing by itself.
            Some(Setup::ActPass) if asked.lite && leg.trunk.config.full_ice => {
                before.role.unwrap_or(Role::Client)
            }
            // The peer can reach us from behind any NAT, so it starts the DTLS handshake.
            Some(Setup::ActPass) | None => before.role.unwrap_or(Role::Server),
        };
        return Ok(Security {
            fingerprints: SmallVec::from([fingerprint]),
            setup: Some(Setup::As(role)),
            rtcp_mux: asked.rtcp_mux,
            mid: asked.mid.clone(),
            bundle_rank: asked.bundle_rank,
            mid_extension: asked.mid_extension,
            ..base
        });
    }
    if !answers_with_key(leg, asked) {
        return Ok(base);
    }
    // Accept the first key that also encrypts RTCP, or else the first key. RFC 4568 §5.1.2: our answer repeats
    // its tag and suite.
    let theirs = asked
        .keys
        .iter()
        .min_by_key(|key| key.has_plain_rtcp)
        .ok_or(refuse("No Usable SRTP Key"))?;
    let suite = theirs.key.suite();
    let known = former.and_then(|f| f.keys.iter().find(|ours| ours.key.suite() == suite));
    let key = match known {
        Some(ours) => Crypto { tag: theirs.tag, ..ours.clone() },
        None => new_key(cx, theirs.tag, suite),
    };
    let key = Crypto { has_plain_rtcp: theirs.has_plain_rtcp, ..key };
    let rtcp_mux = base.ice.is_some() && asked.rtcp_mux;
    Ok(Security { keys: SmallVec::from([key]), rtcp_mux, ..base })
}

/// Turns `sdp`, our last SDP on the first of `legs`, into an answer to the peer's last SDP. Ours may
/// have been an offer, with several SRTP keys and an open DTLS role. Returns the protections that have
/// to be written again.
pub(super) fn as_answer(
    cx: &mut Cx<'_>,
    sdp: &mut Sdp<'_>,
    leg: &Leg,
    [sdps, other]: &[LegSdp<'_>; 2],
) -> Result<Securities, Refusal> {
    let mut securities = Securities::new();
    let mut is_changed = false;
    for (index, media) in sdp.media_mut().iter_mut().enumerate() {
        let is_active = media.port() != 0;
        let both = if is_active { sdps.local(index).zip(sdps.remote(index)) } else { None };
        let Some((ours, theirs)) = both else {
            securities.push(None);
            continue;
        };
        if is_unchanged(sdps, other, index) {
            keep_agreed_key(media, &ours, &theirs);
            securities.push(None);
            continue;
        }
        let role = (ours.scheme == Scheme::Dtls).then(|| role(&ours, Some(&theirs)));
        let before = FormerSecurity { role, restart: false };
        let answer = answered_by_us(cx, &theirs, Some(&ours), leg, before)?;
        is_changed |= (&answer.protocol, &answer.keys, answer.setup, &answer.ice, answer.rtcp_mux)
            != (&ours.protocol, &ours.keys, ours.setup, &ours.ice, ours.rtcp_mux);
        securities.push(Some(Box::new(answer)));
    }
    Ok(if is_changed { securities } else { Securities::new() })
}

/// Leaves one of the keys that pass end to end: an answer has only one (RFC 4568 §5.1.2).
pub(super) fn keep_agreed_key(media: &mut Media<'_>, ours: &Security, theirs: &Security) {
    let Some(agreed) = agreed_keys(ours, theirs) else { return };
    let is_agreed = |line: &&str| Crypto::parse(line).is_ok_and(|c| c.key == agreed.ours);
    let line = media.attributes("crypto").find(is_agreed).map(str::to_owned);
    if let Some(line) = line
        && media.attributes("crypto").count() > 1
    {
        media.remove_attribute("crypto");
        media.push_attribute("crypto", &line);
    }
}

/// Makes `known`, the last SDP of the other side, an answer to `offer` in the streams whose keys have passed
/// into `crossed`. The relay cannot adapt those. `other` is that side's leg before the offer. `None` if the
/// offer lacks the suite that the other side uses.
pub(super) fn fit_end_to_end(
    known: &[u8],
    [offer, crossed]: [&[u8]; 2],
    other: &Negotiation,
) -> Option<Bytes> {
    let offer = Sdp::parse(offer).ok()?;
    let crossed = Sdp::parse(crossed).ok()?;
    let known = Sdp::parse(known).ok()?;
    let before = LegSdp::new(other);
    let mut answer = known.clone();
    for (index, (media, offered)) in answer.media_mut().iter_mut().zip(offer.media()).enumerate() {
        let (Some(asked), Some(sent), Some(mut theirs)) =
            (offer.security(index), crossed.security(index), known.security(index))
        else {
            continue;
        };
        // RFC 8643: the keys in an offer of plain RTP need no answer.
        let stays_plain = asked.scheme == Scheme::Plain && theirs.keys.is_empty();
        if asked.keys.is_empty() || !passes(&sent, &asked) || stays_plain {
            continue;
        }
        if let Some(in_use) = before.local(index).and_then(|ours| agreed_keys(&ours, &theirs)) {
            theirs.keys.retain(|crypto| crypto.key == in_use.theirs);
        }
        leave_answering_key(media, &asked, &theirs)?;
        for event in media.events() {
            if offered.events().iter().all(|it| it.clock_hz != event.clock_hz) {
                media.remove_format(event.payload_type);
            }
        }
    }
    Some(answer.to_bytes())
}

/// Leaves `media` with the one key of `theirs` that answers `asked`, under the offer's tag (RFC 4568 §5.1.2).
fn leave_answering_key(media: &mut Media<'_>, asked: &Security, theirs: &Security) -> Option<()> {
    let agreed = agreed_keys(asked, theirs)?;
    let tag = asked.keys.iter().find(|crypto| crypto.key == agreed.ours)?.tag;
    let is_agreed = |line: &&str| Crypto::parse(line).is_ok_and(|c| c.key == agreed.theirs);
    let (_, untagged) = media.attributes("crypto").find(is_agreed)?.trim().split_once(' ')?;
    let line = format!("{tag} {untagged}");
    if !media.attributes("crypto").eq([line.as_str()]) {
        media.remove_attribute("crypto");
        media.push_attribute("crypto", &line);
    }
    Some(())
}

/// Whether the SRTP keys of one side's SDP are those that we sent to the other side, or there are
/// none on either.
fn passes(sent: &Security, asked: &Security) -> bool {
    let shared = sent.keys.iter().any(|a| asked.keys.iter().any(|b| a.key == b.key));
    let none = sent.keys.is_empty() && asked.keys.is_empty();
    sent.scheme == asked.scheme && sent.scheme != Scheme::Dtls && (shared || none)
}

fn other(role: Role) -> Role {
    match role {
        Role::Client => Role::Server,
        Role::Server => Role::Client,
    }
}

/// Our DTLS role, derived from both SDPs of a leg.
fn role(ours: &Security, theirs: Option<&Security>) -> Role {
    match (ours.setup, theirs.and_then(|theirs| theirs.setup)) {
        (Some(Setup::As(role)), _) => role,
        (_, Some(Setup::As(theirs))) => other(theirs),
        (_, _) => Role::Server,
    }
}

/// The SRTP keys that an offer and its answer agree on. An answer repeats the tag of the line that
/// it accepts (RFC 4568 §5.1.2), but Teams, Webex and others renumber their lines. Then the suite
/// decides. If several lines have it, the one without an MKI is meant for us, because we offer
/// none.
pub(super) fn agreed_keys(ours: &Security, theirs: &Security) -> Option<SrtpKeys> {
    let mut pairs = SmallVec::<(&Crypto, &Crypto), 4>::new();
    for their in &theirs.keys {
        let same_suite = ours.keys.iter().filter(|our| our.key.suite() == their.key.suite());
        pairs.extend(same_suite.map(|our| (our, their)));
    }
    let (our, their) =
        pairs.into_iter().min_by_key(|(our, their)| (our.tag != their.tag, their.mki_len != 0))?;
    let ours = our.key.clone();
    let theirs = their.key.clone();
    Some(SrtpKeys {
        ours,
        theirs,
        mki_len: their.mki_len,
        has_plain_rtcp: our.has_plain_rtcp && their.has_plain_rtcp,
    })
}

fn is_plain_answer(theirs: &Security) -> bool {
    theirs.scheme == Scheme::Plain && theirs.keys.is_empty()
}

/// The relay's protection of a stream on one leg, by our SDP and the peer's. `theirs` is `None`
/// before the answer.
pub(crate) fn protection(ours: &Security, theirs: Option<&Security>) -> Protection {
    if ours.scheme == Scheme::Dtls && theirs.is_some_and(is_plain_answer) {
        return Protection::default();
    }
    let keys = match ours.scheme {
        Scheme::Dtls => Keys::Dtls {
            role: role(ours, theirs),
            theirs: theirs.iter().flat_map(|theirs| theirs.fingerprints.iter().cloned()).collect(),
            agreed: None,
        },
        Scheme::Plain | Scheme::Sdes => {
            let agreed = theirs.and_then(|theirs| agreed_keys(ours, theirs));
            agreed.map_or(Keys::None, Keys::Sdes)
        }
    };
    let feedback = theirs.map_or(Feedback::NONE, |theirs| theirs.feedback);
    Protection { ice: ice::of_relay(ours, theirs), keys, feedback, ..Protection::default() }
}

/// Whether stream `index` passes with the protection that its endpoints have given it.
fn is_unchanged(a: &LegSdp<'_>, b: &LegSdp<'_>, index: usize) -> bool {
    let through = |from: &LegSdp<'_>, to: &LegSdp<'_>| {
        from.remote(index).zip(to.local(index)).is_some_and(|(asked, sent)| passes(&sent, &asked))
    };
    // An answer may pass an SRTP key that its offer did not have.
    through(a, b) && through(b, a)
}

/// Whether stream `index` is encrypted with the SRTP keys of its endpoints, so that the relay
/// cannot read it.
pub(crate) fn is_end_to_end(a: &LegSdp<'_>, b: &LegSdp<'_>, index: usize) -> bool {
    a.is_secured(index) && b.is_secured(index) && is_unchanged(a, b, index)
}

/// The relay's protection of stream `index`, for both legs.
pub(crate) fn protections(a: &LegSdp<'_>, b: &LegSdp<'_>, index: usize) -> [Protection; 2] {
    if is_unchanged(a, b, index) {
        return Default::default();
    }
    [a, b].map(|leg| protection(&leg.local(index).unwrap_or_default(), leg.remote(index).as_ref()))
}

fn new_key(cx: &mut Cx<'_>, tag: u32, suite: Suite) -> Crypto {
    let key = MasterKey::generate(suite, |bytes| cx.ids().rng().fill_bytes(bytes));
    Crypto { tag, key, mki_len: 0, has_plain_rtcp: false }
}
