//! Offer and answer on one leg (RFC 3264): what is agreed, what is open, and what the leg remembers
//! of earlier SDPs.

use std::net::{IpAddr, Ipv4Addr};

use bytes::Bytes;

use super::line_order::{reordered, swapped_position};
use crate::contract::{KnownFormat, ReplicatedLeg, SdpHistory};
use crate::media::{MAX_STREAMS, StreamKind};
use crate::routing::TrunkConfig;
use crate::sdp::{BandwidthBasis, Codec, Direction, Media, Sdp};

/// The jump of the version in our `o=` at a takeover: beyond any version that the other node may
/// have sent without writing it.
const VERSION_STEP: u64 = 100;
/// A leg remembers this many formats, and ignores further ones.
const FORMATS_MAX: usize = 64;
/// The length of a remembered format's encoding and parameters together.
const FORMAT_BYTES_MAX: usize = 256;

/// The negotiation of a leg.
///
/// Our SDP is first written by [`Negotiation::draft`], which changes nothing. Its version is spent
/// when `send_offer`, `send_answer` or `send_again` says that it leaves.
#[derive(Clone, Debug, Default)]
pub(crate) struct Negotiation {
    state: State,
    /// The session id and the highest version that we have used in `o=`.
    session: u64,
    version: u64,
    /// The last SDP that the peer got, even if it refused it.
    sent: Option<Bytes>,
    history: SdpHistory,
    /// The address family of the peer's SDP, or else of our offer.
    ipv6: Option<bool>,
    /// Counts the changes of `state`.
    revision: u32,
    /// This is the copy of a transferee's leg in the call to the target: no SDP reaches the peer.
    is_stand_in: bool,
    /// The peer takes no re-INVITE, so an agreed session changes only by its own offers.
    is_fixed: bool,
    /// The offer for our next re-INVITE. Any change of `state` outdates it.
    trial: Option<Box<Bytes>>,
}

#[derive(Clone, Debug, Default)]
enum State {
    #[default]
    Idle,
    /// The first offer has no answer yet.
    Offered(OpenOffer),
    Stable(Agreed),
    /// The agreed session stays in force until the offer is answered (RFC 3264 §8).
    Reoffered(Agreed, Box<Reoffer>),
    /// The SBC has changed its own SDP. The change is in force, and the peer has yet to accept it.
    Revised(Agreed, Revision),
}

#[derive(Clone, Debug)]
struct Agreed {
    ours: Bytes,
    theirs: Bytes,
}

#[derive(Clone, Debug)]
enum OpenOffer {
    Ours(Bytes),
    Theirs(Bytes),
}

#[derive(Clone, Debug)]
struct Reoffer {
    offer: OpenOffer,
    /// A revision that the peer had not accepted before this offer. A refusal brings it back.
    revision: Option<Revision>,
}

/// The reason why the SBC changes its SDP on a leg without an offer from the other leg.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Revision {
    /// The peer must accept it: ports, keys, hold, the recording indication.
    Own,
    /// The relay can do without it, so a refusal restores this SDP.
    Proposal(Bytes),
    /// It passes on what only the endpoints can change: SRTP keys, or an SDP that is not anchored.
    Passed,
}

impl Negotiation {
    /// A leg without SDP. `session` is the session id of our `o=` line.
    pub(crate) fn new(session: u64) -> Negotiation {
        Negotiation { session, ..Negotiation::default() }
    }

    /// The negotiation of a leg that another node had.
    pub(crate) fn restored(record: &ReplicatedLeg) -> Negotiation {
        // Records of earlier releases have no history. Nearly all calls have been two-way.
        let assumed = SdpHistory { was_two_way: true, ..SdpHistory::default() };
        let mut restored = Negotiation {
            version: record.sdp_version.saturating_add(VERSION_STEP),
            history: record.sdp_history.clone().unwrap_or(assumed),
            ..Negotiation::new(record.sdp_session)
        };
        restored.complete(record.sdp_remote.as_ref(), record.sdp_local.as_ref());
        if std::mem::take(&mut restored.history.has_other_sent) {
            restored.doubt_sent();
        }
        restored
    }

    /// The same negotiation with the peer of a trunk.
    pub(crate) fn with_peer_of(self, trunk: &TrunkConfig) -> Negotiation {
        Negotiation { is_fixed: !trunk.takes_reinvites, ..self }
    }

    /// Whether the peer takes no re-INVITE: see `offer_answer/fixed.rs`.
    pub(crate) fn is_fixed(&self) -> bool {
        self.is_fixed
    }

    /// Whether no change of our SDP could reach the peer.
    fn is_final(&self) -> bool {
        self.is_fixed && !self.is_stand_in && self.is_agreed()
    }

    /// The history for the leg's record.
    pub(crate) fn history_record(&self) -> SdpHistory {
        let has_other_sent = self.sent.is_some() && self.sent.as_ref() != self.in_force().0;
        SdpHistory { has_other_sent, ..self.history.clone() }
    }

    /// Lets the version of a restored leg jump by a further `step`.
    pub(crate) fn skip_versions(&mut self, step: u32) {
        self.version = self.version.saturating_add(step.into());
    }

    /// The peer may have got an SDP from another node that no record has. So our next one needs a new
    /// version, even if it is the one in force (RFC 3264 §8).
    pub(crate) fn doubt_sent(&mut self) {
        self.sent = Some(Bytes::new());
    }

    /// Adds the SDPs that the record of an unanswered call has only in its messages.
    pub(crate) fn complete(&mut self, received: Option<&Bytes>, sent: Option<&Bytes>) {
        let ours = self.local().or(sent).cloned();
        let theirs = self.remote().or(received).cloned();
        self.sent.clone_from(&ours);
        self.set(match (ours, theirs) {
            (None, None) => State::Idle,
            (Some(ours), None) => State::Offered(OpenOffer::Ours(ours)),
            (None, Some(theirs)) => State::Offered(OpenOffer::Theirs(theirs)),
            (Some(ours), Some(theirs)) => State::Stable(Agreed { ours, theirs }),
        });
        self.read_family();
    }

    /// The copy of a transferee's negotiation for the call to the target.
    pub(crate) fn stand_in(&self) -> Negotiation {
        let mut copy = Negotiation { is_stand_in: true, ..self.clone() };
        copy.history.is_held_untold = false;
        // The leg may still refuse an open offer, so the target gets the session in force.
        if copy.is_agreed() {
            copy.roll_back();
        }
        copy.remember();
        copy
    }

    /// Continues with the session that the stand-in has agreed on. The peer does not know it yet.
    pub(crate) fn succeed(&mut self, mut stand_in: Negotiation) {
        self.remember();
        self.revision = stand_in.revision;
        self.history.is_held_untold = false;
        if self.is_final() {
            self.revision = self.revision.wrapping_add(1);
            return;
        }
        self.history.was_two_way = false;
        if let Some(agreed) = stand_in.take_agreed() {
            self.set(State::Revised(agreed, Revision::Own));
        }
    }

    pub(crate) fn is_stand_in(&self) -> bool {
        self.is_stand_in
    }

    pub(crate) fn session(&self) -> u64 {
        self.session
    }

    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    pub(crate) fn history(&self) -> &SdpHistory {
        &self.history
    }

    /// From now on, the peer has these two `m=` lines in the opposite order: see `line_order.rs`.
    pub(crate) fn swap_lines(&mut self, positions: [u8; 2]) {
        self.history.swapped_lines = Some(positions);
    }

    /// Gives the peer's line at position `from` the position `to` in the call. Returns the swaps that lead to the
    /// new order, for everything else that the call keeps by position.
    pub(crate) fn move_line(&mut self, from: u8, to: u8) -> Vec<[u8; 2]> {
        let former = self.history.swapped_lines;
        let on_wire = former.map_or(from, |positions| swapped_position(from, positions));
        self.history.swapped_lines = (on_wire != to).then_some([on_wire, to]);
        let swaps: Vec<[u8; 2]> = former.into_iter().chain(self.history.swapped_lines).collect();
        let mut texts = vec![self.sent.as_mut(), self.trial.as_deref_mut()];
        let (agreed, revision) = match &mut self.state {
            State::Stable(agreed) => (Some(agreed), None),
            State::Revised(agreed, revision) => (Some(agreed), Some(revision)),
            // A leg changes its call only while no offer is open.
            State::Idle | State::Offered(_) | State::Reoffered(..) => (None, None),
        };
        if let Some(Agreed { ours, theirs }) = agreed {
            texts.extend([Some(ours), Some(theirs)]);
        }
        if let Some(Revision::Proposal(former)) = revision {
            texts.push(Some(former));
        }
        for text in texts.into_iter().flatten() {
            *text = reordered(text, &swaps);
        }
        for known in &mut self.history.formats {
            known.stream =
                swaps.iter().fold(known.stream, |at, positions| swapped_position(at, *positions));
        }
        swaps
    }

    /// A number that changes with the SDPs of the leg.
    pub(crate) fn revision(&self) -> u32 {
        self.revision
    }

    pub(crate) fn ipv6(&self) -> Option<bool> {
        self.ipv6
    }

    pub(crate) fn set_ipv6(&mut self, ipv6: Option<bool>) {
        self.ipv6 = ipv6.or(self.ipv6);
    }

    /// Our last SDP, which may be an open offer.
    pub(crate) fn local(&self) -> Option<&Bytes> {
        match self.open_offer() {
            Some(OpenOffer::Ours(offer)) => Some(offer),
            Some(OpenOffer::Theirs(_)) | None => self.agreed().map(|agreed| &agreed.ours),
        }
    }

    /// The peer's last SDP, which may be an open offer.
    pub(crate) fn remote(&self) -> Option<&Bytes> {
        match self.open_offer() {
            Some(OpenOffer::Theirs(offer)) => Some(offer),
            Some(OpenOffer::Ours(_)) | None => self.agreed().map(|agreed| &agreed.theirs),
        }
    }

    /// Our SDP and the peer's. An open offer counts only if it is the first one.
    pub(crate) fn in_force(&self) -> (Option<&Bytes>, Option<&Bytes>) {
        match self.agreed() {
            Some(agreed) => (Some(&agreed.ours), Some(&agreed.theirs)),
            None => (self.local(), self.remote()),
        }
    }

    /// Whether an offer has had its answer.
    pub(crate) fn is_agreed(&self) -> bool {
        self.agreed().is_some()
    }

    /// The reason of a change by the SBC that the peer has not accepted yet.
    pub(crate) fn revised(&self) -> Option<&Revision> {
        match &self.state {
            State::Revised(_, revision) => Some(revision),
            State::Idle | State::Offered(_) | State::Stable(_) | State::Reoffered(..) => None,
        }
    }

    /// Whether our last SDP is the last one that the peer got.
    pub(crate) fn is_sent(&self) -> bool {
        self.local() == self.sent.as_ref()
    }

    /// Writes an SDP whose `o=` line has our [`Negotiation::version`]. The version rises by one if
    /// the SDP differs from the last one that the peer got (RFC 3264 §8).
    pub(crate) fn draft(&self, sdp: &mut Sdp<'_>, address: IpAddr) -> Bytes {
        self.keep_tagged_stream(sdp);
        let text = sdp.to_bytes();
        if self.sent.as_ref().is_none_or(|sent| *sent == text) {
            return text;
        }
        sdp.set_origin("-", self.session, self.version + 1, address);
        sdp.to_bytes()
    }

    /// Gives our next SDP a placeholder if it declines the stream that the peer has tagged in its BUNDLE
    /// group, and removes a placeholder that is no longer needed.
    fn keep_tagged_stream(&self, sdp: &mut Sdp<'_>) -> Option<()> {
        sdp.remove_placeholders();
        if sdp.media().iter().all(|media| media.port() != 0) || sdp.group().is_empty() {
            return None;
        }
        let theirs = Sdp::parse(self.remote()?).ok()?;
        let tagged = theirs.tagged_stream()?;
        // Only a new offer of the peer brings back a stream that has had port 0.
        let is_answer = matches!(self.open_offer(), Some(OpenOffer::Theirs(_)));
        if !is_answer && !Sdp::parse(self.local()?).ok()?.media().get(tagged)?.has_transport() {
            return None;
        }
        sdp.add_placeholder(tagged, &theirs)
    }

    /// A copy that has received `offer`, to draft an answer before this negotiation changes.
    pub(crate) fn answering(&self, offer: &[u8]) -> Negotiation {
        let mut copy = self.clone();
        copy.open(OpenOffer::Theirs(Bytes::copy_from_slice(offer)));
        copy
    }

    /// Whether the SBC has written the `o=` line of an SDP, as it does where it anchors the media.
    pub(crate) fn is_own(&self, sdp: &Sdp<'_>) -> bool {
        sdp.origin().is_some_and(|origin| origin.session_id.parse() == Ok(self.session))
    }

    /// Makes the `b=` lines of an edited copy of `former` cover the codecs that it has got.
    pub(crate) fn cover_codecs(&self, sdp: &mut Sdp<'_>, former: Option<&Bytes>) {
        if sdp.has_bandwidth()
            && let Some(Ok(former)) = former.map(|text| Sdp::parse(text))
        {
            let source = Some(&former);
            let is_ipv6 = self.ipv6 == Some(true);
            sdp.state_bandwidth(BandwidthBasis {
                source,
                of_reader: None,
                is_demanded: false,
                is_ipv6,
            });
        }
    }

    /// Like [`Negotiation::draft`], for an SDP that we have written before. The `o=` line of an SDP
    /// that is not anchored stays that of its writer.
    pub(crate) fn redraft(&self, sdp: &mut Sdp<'_>) -> Bytes {
        if self.is_own(sdp) {
            self.cover_codecs(sdp, self.local());
            self.keep_tagged_stream(sdp);
        }
        let text = sdp.to_bytes();
        if !self.is_own(sdp) {
            return text;
        }
        let origin = sdp.origin();
        match origin.and_then(|origin| origin.address.parse().ok()) {
            Some(address) if self.sent.as_ref() != Some(&text) => {
                sdp.set_origin("-", self.session, self.version, address);
                self.draft(sdp, address)
            }
            Some(_) | None => text,
        }
    }

    /// Puts our SDP of the settled session `before` in place of a revision that differs from it only in
    /// `o=`. After a takeover, the version that the peer knows is not our highest one.
    pub(crate) fn keep_version_of(&mut self, before: &Negotiation) {
        let State::Stable(Agreed { ours, .. }) = &before.state else { return };
        let is_same = |revised: &Bytes| {
            let (known, mut sdp) = (Sdp::parse(ours).ok()?, Sdp::parse(revised).ok()?);
            if !before.is_own(&known) {
                return None;
            }
            let origin = known.origin()?;
            let (version, address) = (origin.version.parse().ok()?, origin.address.parse().ok()?);
            sdp.set_origin("-", self.session, version, address);
            Some(sdp.to_bytes() == *ours)
        };
        if before.is_sent() && self.local().and_then(is_same) == Some(true) {
            self.revise(ours.clone(), Revision::Own);
        }
    }

    /// Writes an SDP for a recorder, whose versions begin at 1. It leaves now, and is in force only
    /// after [`Negotiation::send_answer`].
    pub(crate) fn write(&mut self, sdp: &mut Sdp<'_>, address: IpAddr) -> Bytes {
        self.version = self.version.max(1);
        sdp.set_origin("-", self.session, self.version, address);
        let text = self.draft(sdp, address);
        self.note_sent(&text);
        text
    }

    pub(crate) fn send_offer(&mut self, offer: Bytes) {
        self.note_sent(&offer);
        self.open(OpenOffer::Ours(offer));
    }

    /// If our own offer is open, the SDP answers it. The other leg takes it as an offer only because
    /// it has made none.
    pub(crate) fn receive_offer(&mut self, offer: Bytes) {
        match self.open_offer() {
            Some(OpenOffer::Ours(_)) => self.receive_answer(offer),
            Some(OpenOffer::Theirs(_)) | None => self.open(OpenOffer::Theirs(offer)),
        }
    }

    /// A further answer replaces the former one: each fork of an INVITE has its own.
    pub(crate) fn send_answer(&mut self, ours: Bytes) {
        self.note_sent(&ours);
        self.set(match self.remote().cloned() {
            Some(theirs) => State::Stable(Agreed { ours, theirs }),
            None => State::Offered(OpenOffer::Ours(ours)),
        });
    }

    pub(crate) fn receive_answer(&mut self, theirs: Bytes) {
        self.set(match (self.local().cloned(), self.revised().cloned()) {
            (None, _) => State::Offered(OpenOffer::Theirs(theirs)),
            // The answer is to an offer from before the revision.
            (Some(ours), Some(revision)) if !self.is_sent() => {
                State::Revised(Agreed { ours, theirs }, revision)
            }
            (Some(ours), _) => State::Stable(Agreed { ours, theirs }),
        });
    }

    /// Answers an offer that the other leg will not answer any more: with our SDP in force, or else by
    /// declining every stream. `None` if the peer has made no offer.
    pub(crate) fn answer_unchanged(&mut self) -> Option<Bytes> {
        let Some(OpenOffer::Theirs(offer)) = self.open_offer() else { return None };
        let offer = Sdp::parse(offer).ok()?;
        let answer = if let Some(agreed) = self.agreed() {
            let mut ours = Sdp::parse(&agreed.ours).ok()?;
            ours.fit(&offer);
            self.redraft(&mut ours)
        } else {
            let mut declined = offer;
            let address = Ipv4Addr::UNSPECIFIED.into();
            declined.media_mut().iter_mut().for_each(Media::reject);
            declined.remove_session_attributes();
            declined.set_origin("-", self.session, self.version, address);
            declined.set_connection(address);
            self.draft(&mut declined, address)
        };
        self.send_answer(answer.clone());
        Some(answer)
    }

    /// Answers an offer with our SDP in force, and leaves the session as it is. The caller has to offer
    /// that session to the peer again.
    pub(crate) fn answer_aside(&mut self, offer: &[u8]) -> Option<Bytes> {
        let mut ours = Sdp::parse(&self.agreed()?.ours).ok()?;
        fit_answer(&mut ours, &Sdp::parse(offer).ok()?);
        let answer = self.answering(offer).redraft(&mut ours);
        self.note_sent(&answer);
        Some(answer)
    }

    /// Offers our SDP in force again. `ours` is its redraft.
    pub(crate) fn send_again(&mut self, ours: Bytes) {
        self.note_sent(&ours);
        if self.local() != Some(&ours) {
            self.replace_ours(ours, self.revised().cloned().unwrap_or(Revision::Own));
        }
    }

    /// Changes our SDP in force. The caller has to offer it to the peer. A fixed session stays as it is.
    pub(crate) fn revise(&mut self, ours: Bytes, revision: Revision) {
        if !self.is_final() {
            self.replace_ours(ours, revision);
        }
    }

    fn replace_ours(&mut self, ours: Bytes, revision: Revision) {
        self.remember();
        let state = match self.take_agreed() {
            Some(agreed) => State::Revised(Agreed { ours, ..agreed }, revision),
            None => State::Offered(OpenOffer::Ours(ours)),
        };
        self.set(state);
    }

    /// Like [`Negotiation::revise`], for a change that the peer may refuse.
    pub(crate) fn propose(&mut self, ours: Bytes) {
        let revision = match &self.state {
            // The peer has refused this very offer.
            State::Stable(_) if self.sent.as_ref() == Some(&ours) => return,
            State::Stable(agreed) => Revision::Proposal(agreed.ours.clone()),
            State::Revised(_, revision) => revision.clone(),
            State::Idle | State::Offered(_) | State::Reoffered(..) => Revision::Own,
        };
        self.revise(ours, revision);
    }

    /// Plans an offer that, unlike a revision, changes nothing until the peer accepts it.
    pub(crate) fn plan_trial(&mut self, offer: Bytes) {
        self.trial = (!self.is_final()).then(|| Box::new(offer));
    }

    pub(crate) fn has_trial(&self) -> bool {
        self.trial.is_some()
    }

    /// Opens the planned offer, which leaves now.
    pub(crate) fn send_trial(&mut self) -> Option<Bytes> {
        let planned = self.trial.take()?;
        let offer = self.redraft(&mut Sdp::parse(&planned).ok()?);
        self.remember();
        self.send_offer(offer.clone());
        Some(offer)
    }

    /// Whether our last SDP is an offer without an answer.
    pub(crate) fn awaits_answer(&self) -> bool {
        matches!(self.open_offer(), Some(OpenOffer::Ours(_)))
    }

    /// The peer has refused our own offer. Returns whether that was a proposal or a trial, which is
    /// dropped.
    pub(crate) fn withdraw(&mut self) -> bool {
        if self.awaits_answer() && self.is_agreed() {
            self.roll_back();
            return true;
        }
        let State::Revised(agreed, Revision::Proposal(former)) = &self.state else { return false };
        let agreed = Agreed { ours: former.clone(), theirs: agreed.theirs.clone() };
        self.remember();
        self.set(State::Stable(agreed));
        true
    }

    /// The open offer is refused, so the session stays as it was (RFC 3261 §14.1).
    pub(crate) fn roll_back(&mut self) {
        if self.open_offer().is_none() {
            return;
        }
        self.remember();
        let state = match std::mem::take(&mut self.state) {
            State::Reoffered(agreed, reoffer) => match reoffer.revision {
                Some(revision) => State::Revised(agreed, revision),
                None => State::Stable(agreed),
            },
            State::Offered(_) => State::Idle,
            closed @ (State::Idle | State::Stable(_) | State::Revised(..)) => closed,
        };
        self.set(state);
        self.read_family();
    }

    /// Goes back to an earlier state of this leg, because no SDP since then has reached the peer.
    pub(crate) fn return_to(&mut self, before: Negotiation) {
        *self = Negotiation { revision: self.revision.wrapping_add(1), ..before };
    }

    /// The early dialog with this session has ended, and the leg goes on in another one.
    pub(crate) fn leave_early_dialog(&mut self) {
        self.set(State::Idle);
    }

    /// Frees the SDPs of a leg that has ended.
    pub(crate) fn end(&mut self) {
        self.sent = None;
        self.set(State::Idle);
    }

    /// The peer is offered two-way audio with a new partner, so a stream that is one-way is on hold.
    pub(crate) fn note_two_way(&mut self) {
        self.history.was_two_way = true;
        self.history.is_held_untold = false;
    }

    /// Begins or ends an application's hold of a fixed session.
    pub(crate) fn hold_untold(&mut self, on: bool) {
        self.remember();
        self.history.is_held_untold = on;
        self.revision = self.revision.wrapping_add(1);
    }

    /// Adds the current SDPs to the history. Call it before they are replaced: a call that never
    /// changes its session has no use for one.
    pub(crate) fn remember(&mut self) {
        let (ours, theirs) = self.in_force();
        let [ours, theirs] = [ours.cloned(), theirs.cloned()];
        let ours = ours.as_ref().and_then(|text| Sdp::parse(text).ok());
        let mut theirs = theirs.as_ref().and_then(|text| Sdp::parse(text).ok());
        // The peer's SDP was remembered before the revision. After a transfer, it is the stand-in's.
        if self.revised().is_some() {
            theirs = None;
        }
        if let (Some(ours), Some(theirs)) = (&ours, &theirs) {
            self.history.encryption = self.history.encryption.after(ours, theirs);
            let mut streams = ours.streams().zip(theirs.streams());
            self.history.was_two_way |= streams.any(|(ours, theirs)| {
                let is_two_way = [ours.direction, theirs.direction] == [Direction::SendRecv; 2];
                ours.active && theirs.active && ours.kind == StreamKind::Audio && is_two_way
            });
        }
        let offer = self.open_offer().cloned();
        let offer = match &offer {
            Some(OpenOffer::Ours(text)) => (Sdp::parse(text).ok(), false),
            Some(OpenOffer::Theirs(text)) => (Sdp::parse(text).ok(), true),
            None => (None, false),
        };
        for (sdp, is_peers) in [(ours, false), (theirs, true), offer] {
            if let Some(sdp) = sdp {
                self.remember_formats(&sdp, is_peers);
            }
        }
    }

    fn remember_formats(&mut self, sdp: &Sdp<'_>, is_peers: bool) {
        let formats = &mut self.history.formats;
        for (stream, media) in (0..).zip(sdp.media()).take(MAX_STREAMS) {
            if media.port() == 0 || media.kind() != StreamKind::Audio {
                continue;
            }
            for codec in media.codecs().iter().filter(|codec| !codec.name.is_empty()) {
                let format = media.format(codec);
                if format.encoding.len() + format.parameters.len() > FORMAT_BYTES_MAX {
                    continue;
                }
                let at = formats.iter().position(|known| {
                    let is_same_writer = known.stream == stream && known.is_peers == is_peers;
                    is_same_writer && known.format.payload == codec.payload
                });
                let has_room = formats.len() < FORMATS_MAX;
                match at.and_then(|at| formats.get_mut(at)) {
                    Some(known) => known.format = format,
                    None if has_room => formats.push(KnownFormat { stream, is_peers, format }),
                    None => {}
                }
            }
        }
    }

    fn agreed(&self) -> Option<&Agreed> {
        match &self.state {
            State::Idle | State::Offered(_) => None,
            State::Stable(agreed) | State::Reoffered(agreed, _) | State::Revised(agreed, _) => {
                Some(agreed)
            }
        }
    }

    fn take_agreed(&mut self) -> Option<Agreed> {
        match std::mem::take(&mut self.state) {
            State::Idle | State::Offered(_) => None,
            State::Stable(agreed) | State::Reoffered(agreed, _) | State::Revised(agreed, _) => {
                Some(agreed)
            }
        }
    }

    fn open_offer(&self) -> Option<&OpenOffer> {
        match &self.state {
            State::Offered(offer) => Some(offer),
            State::Reoffered(_, reoffer) => Some(&reoffer.offer),
            State::Idle | State::Stable(_) | State::Revised(..) => None,
        }
    }

    fn open(&mut self, offer: OpenOffer) {
        let revision = self.revised().cloned();
        let state = match self.take_agreed() {
            Some(agreed) => State::Reoffered(agreed, Box::new(Reoffer { offer, revision })),
            None => State::Offered(offer),
        };
        self.set(state);
    }

    fn set(&mut self, state: State) {
        self.state = state;
        self.trial = None;
        self.revision = self.revision.wrapping_add(1);
    }

    fn note_sent(&mut self, text: &Bytes) {
        if self.is_stand_in || self.sent.as_ref() == Some(text) {
            return;
        }
        self.version += u64::from(self.sent.is_some());
        self.sent = Some(text.clone());
    }

    fn read_family(&mut self) {
        self.set_ipv6(self.remote().and_then(|text| Sdp::parse(text).ok()?.is_ipv6()));
    }
}

/// Turns an earlier SDP into an answer: it gets the streams of the offer, and keeps only offered formats
/// (RFC 3264 §6.1), unless a stream has none of them.
pub(crate) fn fit_answer(ours: &mut Sdp<'_>, offer: &Sdp<'_>) {
    ours.fit(offer);
    for (media, offered) in ours.media_mut().iter_mut().zip(offer.media()) {
        let codecs = offered.codecs();
        let is_offered = |codec: &Codec<'_>| codecs.iter().any(|other| other.is_same(codec));
        let extra = media.codecs().into_iter().filter(|codec| !is_offered(codec));
        let extra: Vec<u8> = extra.map(|codec| codec.payload).collect();
        if media.media_codecs().iter().any(is_offered) {
            extra.into_iter().for_each(|payload| media.remove_format(payload));
        }
    }
}
