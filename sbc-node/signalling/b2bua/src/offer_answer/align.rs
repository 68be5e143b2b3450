//! Changes that come in an answer which does not cross: the answer to our own re-INVITE.
//!
//! | the answer has | the SBC |
//! |---|---|
//! | another address, or new keys where the SBC encrypts | tells the relay |
//! | other payload types, or other codecs where a trunk has `transcode` | tells the relay |
//! | other codecs | offers each leg the codecs that both have, or else the new ones to the other leg |
//! | another direction, or a stream with port 0 | offers that to the other leg |
//! | a new key or payload type, where SRTP passes end to end | offers it to the other leg |
//! | other telephone events, where SRTP passes end to end | offers each leg those that both have |
//!
//! The answers to these offers come here again. That ends, because codecs and directions only get
//! fewer, and because the SBC takes over SRTP between peers that make a new key for every answer.

use bytes::Bytes;
use media_types::EventFormat;

use super::dtmf::Stream;
use super::encryption::{self, LegSdp};
use super::formats::has;
use super::media::Media;
use super::passing::{NO_COMMON_CODEC, Refusal, not_acceptable};
use super::streams::remote_of;
use super::transcode::may_transcode;
use super::{downgrade, formats, hold_music, payload_types};
use crate::call::{Leg, Review, Revision, StreamState};
use crate::env::Cx;
use crate::media::{Side, StreamKind};
use crate::routing::Hold;
use crate::sdp::{self, Codec, Direction, Sdp};

/// The leg whose peer has answered, and the other one.
pub(super) struct Answering<'l> {
    pub(super) side: Side,
    pub(super) leg: &'l mut Leg,
    pub(super) other: &'l mut Leg,
}

/// The session before an answer.
pub(super) struct Former {
    /// The answerer's SDP.
    theirs: Option<Bytes>,
    /// Our offer passed on a key or an SDP from the other leg.
    was_passed: bool,
    /// Whether the SRTP keys of each stream passed end to end.
    end_to_end: Vec<bool>,
}

impl Former {
    pub(super) fn of(media: &Media, legs: &Answering<'_>) -> Former {
        let sdps = [LegSdp::new(&legs.leg.sdp), LegSdp::new(&legs.other.sdp)];
        let is_end_to_end = |index| encryption::is_end_to_end(&sdps[0], &sdps[1], index);
        Former {
            theirs: legs.leg.sdp.remote().cloned(),
            was_passed: legs.leg.sdp.revised() == Some(&Revision::Passed),
            end_to_end: (0..media.streams.len()).map(is_end_to_end).collect(),
        }
    }

    /// The same session, as our offer that takes it off hold has shown it to the other leg.
    pub(super) fn resumed(self) -> Former {
        let resume = |text: &Bytes| {
            let mut sdp = Sdp::parse(text).ok()?;
            sdp.resume();
            Some(sdp.to_bytes())
        };
        Former { theirs: self.theirs.as_ref().and_then(resume), ..self }
    }
}

impl Media {
    /// Takes the answer to an offer that only the SBC has made. An answer that is refused changes
    /// nothing.
    pub(super) fn take_own_answer(
        &mut self,
        cx: &mut Cx<'_>,
        legs: &mut Answering<'_>,
        answer: &[u8],
    ) -> Result<(), Refusal> {
        let sdp = Sdp::parse(answer).map_err(|_| not_acceptable(""))?;
        // RFC 3261 §13.2.2.4: this is how a caller refuses the offer in a 2xx. The review ends the call.
        if !legs.leg.sdp.is_agreed() && !sdp.has_active_stream() {
            return Err(NO_COMMON_CODEC);
        }
        // Some peers repeat their last SDP instead of refusing an offer.
        let is_refusal = self.open && formats::lacks_offered_codec(&sdp, legs.leg.sdp.local());
        if is_refusal {
            legs.leg.sdp.withdraw();
        }
        // The peer repeats its last SDP, so its addresses and keys have not changed.
        if legs.leg.sdp.remote().is_some_and(|known| known == answer) {
            legs.leg.sdp.receive_answer(Bytes::copy_from_slice(answer));
            // The former node may have taken this answer and told only this leg. The relay cannot convert
            // what it cannot decrypt.
            let former = Former::of(self, legs);
            if !is_refusal && former.end_to_end.contains(&true) {
                self.align(cx, legs, &former);
            }
            return Ok(());
        }
        downgrade::check(legs.leg, &sdp)?;
        let former = Former::of(self, legs);
        if self.open {
            encryption::check_own_answer(legs.leg, &sdp)?;
        }
        legs.leg.sdp.remember();
        legs.leg.sdp.receive_answer(Bytes::copy_from_slice(answer));
        // Without the relay, the other peer itself must learn of the change.
        if !self.open {
            pass_unanchored(legs, &former, &sdp);
            return Ok(());
        }
        self.align(cx, legs, &former);
        // Without `transcode`, `align` has already planned an offer for a leg with extra codecs, so the review
        // need not make another.
        let has_asked = !may_transcode(legs.leg, legs.other);
        let review = Review { has_asked_a: has_asked, has_asked_b: has_asked, ..Review::default() };
        self.review.get_or_insert(review);
        let sdps = LegSdp::new(&legs.leg.sdp);
        for (index, stream) in sdp.streams().enumerate() {
            if stream.active && self.streams.get(index).is_some_and(StreamState::is_running) {
                let remote = remote_of(&stream, legs.leg, sdps.has_checks(index));
                self.set_remote(cx, index, legs.side, remote, true)?;
            }
        }
        Ok(())
    }

    /// Revises our SDPs where the legs disagree after an answer, and gives the relay its settings.
    pub(super) fn align(&mut self, cx: &mut Cx<'_>, legs: &mut Answering<'_>, former: &Former) {
        legs.other.sdp.remember();
        self.revise_both(cx, legs, former);
        // Protection is set before the addresses, so that no packet passes unprotected.
        match legs.side {
            Side::A => self.protect_again(cx, legs.leg, Some(legs.other)),
            Side::B => self.protect_again(cx, legs.other, Some(legs.leg)),
        }
    }

    /// Compares the answer with the other leg, stream by stream, and rewrites our SDP on both legs by the table
    /// at the top of this file. "Near" is the leg that has answered, and "far" the other leg. `answered` and
    /// `other` are each a pair: the stream in our SDP, and in the peer's SDP.
    fn revise_both(&mut self, cx: &mut Cx<'_>, legs: &mut Answering<'_>, former: &Former) {
        let negotiations = [legs.leg.sdp.clone(), legs.other.sdp.clone()];
        let [near, far] = negotiations.each_ref().map(LegSdp::new);
        let (Some(mut to_near), Some(mut to_far)) = (near.ours().cloned(), far.ours().cloned())
        else {
            return;
        };
        let was = former.theirs.as_ref().and_then(|text| Sdp::parse(text).ok());
        let can_transcode = self.is_transcoded() || cx.anchor.can_transcode();
        let transcodes = may_transcode(legs.leg, legs.other) && can_transcode;
        // We have changed our SDP on the near leg again since the offer that this answer belongs to.
        let is_outdated = legs.leg.sdp.revised().is_some() && !legs.leg.sdp.is_sent();
        // Changes of codecs and directions are only proposed.
        let mut revision = None;
        let mut ended = Vec::new();
        let ours = to_near.media_mut().iter_mut().zip(to_far.media_mut());
        for (index, (to_near, to_far)) in ours.enumerate() {
            let (Some(answered), Some(other)) = (near.stream(index), far.stream(index)) else {
                continue;
            };
            // The fax gateway stands between streams of different kinds.
            let is_running = self.streams.get(index).is_some_and(StreamState::is_running);
            if !is_running || answered.1.kind() != other.0.kind() {
                continue;
            }
            // RFC 3264 §6: port 0 declines the stream, so it ends on the other leg too.
            if answered.1.port() == 0 {
                to_far.reject();
                ended.push(index);
                revision.get_or_insert(Revision::Own);
                continue;
            }
            // RFC 4568 §7.1.4: an answer may have a new key.
            let is_end_to_end = former.end_to_end.get(index) == Some(&true);
            let renumbered = renumbered(answered.1, other.0);
            if is_end_to_end && (has_new_key(answered.1, other.0) || !renumbered.is_empty()) {
                // A peer that answers each passed key with a new one would cause endless re-INVITEs. So the
                // second time, the SBC terminates SRTP with its own keys.
                if former.was_passed {
                    encryption::take_over_keys(cx, &near, index, to_near);
                    encryption::take_over_keys(cx, &far, index, to_far);
                    revision = Some(Revision::Own);
                } else {
                    pass_keys(answered.1, to_far);
                    to_far.renumber(&renumbered);
                    revision = Some(Revision::Passed);
                }
            }
            if let Some(direction) = new_direction(&near, index, was.as_ref()) {
                let direction = direction_for(legs.other, to_far, direction);
                if far.our_direction(index) != Some(direction) {
                    to_far.set_direction(direction);
                }
            }
            let is_convertible = !is_end_to_end && formats::is_convertible(answered, other);
            // `review.rs` takes back the codecs that were guessed, after the ACK has arrived.
            let has_guessed = self.review.is_some_and(|review| review.has_guessed);
            let is_reviewed = has_guessed && is_convertible && formats::is_shared(answered, other);
            // If the answer to an outdated offer turned the other leg to its codecs, both legs would
            // swap them again and again.
            let waits = is_outdated && is_convertible && !formats::is_shared(answered, other);
            if !(waits || is_reviewed || (transcodes && is_convertible)) {
                let before = was.as_ref().and_then(|was| was.media().get(index));
                let change = CodecChange { index, before, answered, other, is_convertible };
                change.revise(legs.other, to_near, to_far);
            }
            if is_end_to_end {
                remove_unshared_events(to_near, answered, other);
                remove_unshared_events(to_far, other, answered);
            }
        }
        let near = (&mut legs.leg.sdp, to_near, near.ours());
        let far = (&mut legs.other.sdp, to_far, far.ours());
        for (leg, mut new, old) in [near, far] {
            if Some(&new) == old {
                continue;
            }
            let text = leg.redraft(&mut new);
            match revision.clone() {
                Some(revision) => leg.revise(text, revision),
                None => leg.propose(text),
            }
        }
        for index in ended {
            // The stream may have had the transport of a BUNDLE group.
            self.place_transport(cx, legs.side, legs.leg);
            self.place_transport(cx, legs.side.other(), legs.other);
            self.drop_stream(cx, index);
        }
    }
}

/// Offers the other leg an answer that is not anchored, if its streams have changed.
fn pass_unanchored(legs: &mut Answering<'_>, former: &Former, answer: &Sdp<'_>) {
    let Some(Ok(old)) = former.theirs.as_deref().map(Sdp::parse) else { return };
    let is_same = answer.streams().eq(old.streams()) && answer.media() == old.media();
    // Two peers that change every answer would be sent re-INVITEs without end.
    if !is_same && !former.was_passed {
        legs.other.sdp.revise(answer.to_bytes(), Revision::Passed);
    }
}

fn pass_keys(answer: &sdp::Media<'_>, ours: &mut sdp::Media<'_>) {
    ours.remove_attribute("crypto");
    answer.attributes("crypto").for_each(|key| ours.push_attribute("crypto", key));
}

/// Whether an answer has a key that our SDP on the other leg lacks, under whatever tag.
fn has_new_key(answer: &sdp::Media<'_>, passed: &sdp::Media<'_>) -> bool {
    fn untagged(line: &str) -> Option<&str> {
        Some(line.trim().split_once(' ')?.1)
    }
    let mut keys = answer.attributes("crypto").map(untagged);
    keys.any(|key| passed.attributes("crypto").all(|known| untagged(known) != key))
}

/// The payload types of our SDP on the other leg whose formats an answer has under other ones, each
/// with the new one. The relay cannot rewrite those of packets that it cannot decrypt.
fn renumbered(answer: &sdp::Media<'_>, passed: &sdp::Media<'_>) -> Vec<(u8, u8)> {
    let answered = answer.codecs();
    let change = |codec: &Codec<'_>| {
        let mut numbers = answered.iter().filter(|new| new.is_same(codec)).map(|new| new.payload);
        let is_kept = numbers.clone().any(|number| number == codec.payload);
        let new = numbers.find(|number| !passed.has_format(*number))?;
        (!is_kept).then_some((codec.payload, new))
    };
    passed.codecs().iter().filter_map(change).collect()
}

/// Removes from `ours` the telephone events that its leg has agreed on in `own`, and the other leg has
/// not. The relay cannot translate those of packets that it cannot decrypt.
fn remove_unshared_events(ours: &mut sdp::Media<'_>, own: Stream<'_, '_>, other: Stream<'_, '_>) {
    let has_rate = |media: &sdp::Media<'_>, clock_hz: u32| {
        media.events().iter().any(|event| event.clock_hz == clock_hz)
    };
    for EventFormat { payload_type, clock_hz } in ours.events() {
        if has_rate(own.1, clock_hz)
            && !(has_rate(other.0, clock_hz) && has_rate(other.1, clock_hz))
        {
            ours.remove_format(payload_type);
        }
    }
}

/// The direction of an answered stream, if the peer has changed it and our offer left it the choice.
fn new_direction(leg: &LegSdp<'_>, index: usize, before: Option<&Sdp<'_>>) -> Option<Direction> {
    let was = before.and_then(|before| before.stream(index)).map(|stream| stream.direction);
    let direction = leg.their_direction(index)?;
    (leg.our_direction(index) == Some(Direction::SendRecv) && was != Some(direction))
        .then_some(direction)
}

/// A direction as the trunk of `leg` wants it.
fn direction_for(leg: &Leg, media: &sdp::Media<'_>, direction: Direction) -> Direction {
    match direction {
        Direction::SendRecv => direction,
        Direction::Inactive => hold_music::held(leg, media),
        Direction::SendOnly | Direction::RecvOnly => match leg.trunk.config.hold {
            Hold::Inactive => Direction::Inactive,
            Hold::Pass => direction,
        },
    }
}

fn is_same_set(one: &[Codec<'_>], other: &[Codec<'_>]) -> bool {
    one.iter().all(|codec| has(other, codec)) && other.iter().all(|codec| has(one, codec))
}

/// The codecs of one stream after an answer.
struct CodecChange<'m, 's> {
    index: usize,
    /// The stream in the answerer's former SDP.
    before: Option<&'m sdp::Media<'s>>,
    answered: Stream<'m, 's>,
    other: Stream<'m, 's>,
    is_convertible: bool,
}

impl CodecChange<'_, '_> {
    /// Changes our streams for the answerer and for the leg `other`, so that they need no transcoding.
    fn revise(&self, other: &Leg, to_near: &mut sdp::Media<'_>, to_far: &mut sdp::Media<'_>) {
        let near = formats::arriving(self.answered);
        let far = formats::arriving(self.other);
        if near.iter().any(|codec| has(&far, codec)) {
            // RFC 3264 §10.2: a further offer leaves only the codecs that both legs have.
            if !near.iter().all(|codec| has(&far, codec)) {
                formats::retain(to_near, &far);
            }
            if !far.iter().all(|codec| has(&near, codec)) {
                formats::retain(to_far, &near);
            }
            return;
        }
        // A peer that stays with its codecs has declined those of the other leg.
        let had = self.before.map(|before| formats::arriving((self.answered.0, before)));
        if had.is_none_or(|had| !is_same_set(&had, &near)) {
            let leg = (other, self.index, self.other);
            offer_codecs_of(self.answered, leg, self.is_convertible, to_far);
        }
    }
}

/// Changes `ours`, stream `index` of our SDP on `leg`, to the codecs that the other leg has agreed on in
/// `source`. With `keeps`, those of `in_force` follow them, so that the peer need not refuse.
pub(super) fn offer_codecs_of(
    source: Stream<'_, '_>,
    (leg, index, in_force): (&Leg, usize, Stream<'_, '_>),
    keeps: bool,
    ours: &mut sdp::Media<'_>,
) {
    let (_, answer) = source;
    let arriving = formats::arriving(source);
    let is_audio = ours.kind() == StreamKind::Audio;
    let mut offer = ours.clone();
    offer.remove_formats();
    for codec in answer.codecs() {
        // The auxiliary formats of video belong to its codecs, those of audio to the leg.
        if has(&arriving, &codec) || (codec.is_auxiliary() && !is_audio) {
            payload_types::add(&leg.sdp, index, &mut offer, &answer.format(&codec));
        }
    }
    if offer.media_codecs().is_empty() {
        return;
    }
    let kept = formats::arriving(in_force);
    for codec in in_force.0.codecs() {
        if (keeps && has(&kept, &codec)) || (codec.is_auxiliary() && is_audio) {
            payload_types::add(&leg.sdp, index, &mut offer, &in_force.0.format(&codec));
        }
    }
    *ours = offer;
}
