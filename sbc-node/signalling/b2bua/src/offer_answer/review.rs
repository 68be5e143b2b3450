//! The review of a session whose offers and answers are over. The SBC makes a further offer on one leg:
//!
//! | if | the offer has |
//! |---|---|
//! | the legs share a codec, and this one has agreed on others too | the shared ones (RFC 3264 §10.2) |
//! | the legs share none, and one was offered codecs on a guess | those of the other leg |
//! | the caller has got two different answers in one dialog | the second one, which it may have ignored |
//! | the caller has kept the first of two answers (`first_answer.rs`) | the second one |
//!
//! Each leg is asked once, and may refuse. A call that is left without usable audio ends.

use std::time::Duration;

use bytes::Bytes;

use super::align::offer_codecs_of;
use super::encryption::{self, LegSdp};
use super::formats::{self, is_audio};
use super::in_dialog::{Negotiator, keep_declined};
use super::passing::{NO_COMMON_CODEC, Refusal, apply_policy};
use crate::call::Leg;
use crate::env::Cx;
use crate::sdp::Direction;

/// The wait before a re-INVITE that the audio does not depend on. It must not overtake the ACK, and many
/// peers send one of their own right after the ACK.
const NARROWING_WAIT: Duration = Duration::from_millis(250);

impl Negotiator<'_> {
    /// Takes the next step of a review that is due. No offer may be open.
    ///
    /// # Errors
    /// The sides cannot hear each other, and no offer is left to try.
    pub(crate) fn review_session(&mut self, cx: &Cx<'_>) -> Result<(), Refusal> {
        let (Some(mut review), Some(b)) = (self.media.review, self.b.as_deref_mut()) else {
            return Ok(());
        };
        let a = &mut *self.a;
        if std::mem::take(&mut review.has_kept_answer) {
            self.media.review = Some(review);
            if a.moved || a.sdp.has_trial() {
                a.dialog.refresh_at(cx.now);
            }
        }
        // A trial that is still open has met glare or silence. A first offer needs its answer.
        for leg in [&mut *a, &mut *b] {
            if leg.sdp.awaits_answer() && !leg.sdp.withdraw() {
                self.media.review = None;
                return Err(NO_COMMON_CODEC);
            }
        }
        if [&*a, &*b].iter().any(|leg| leg.sdp.has_trial() || leg.sdp.revised().is_some()) {
            return Ok(());
        }
        // An offer must not give the payload types in force another meaning.
        a.sdp.remember();
        b.sdp.remember();
        let is_shared = has_audio(a, b, false);
        let wait = if is_shared { NARROWING_WAIT } else { Duration::ZERO };
        // Plan at most one offer in each step. When none is left, the review ends.
        if !review.has_asked_b
            && let Some(offer) = better_offer(b, a, review.has_guessed)
        {
            review.has_asked_b = true;
            b.sdp.plan_trial(offer);
            b.dialog.refresh_at(cx.now + wait);
        } else if review.has_replaced_answer
            && let Some(offer) = a.sdp.local().cloned()
        {
            review.has_replaced_answer = false;
            a.sdp.plan_trial(offer);
            a.dialog.refresh_at(cx.now);
        } else if !review.has_asked_a
            && let Some(offer) = better_offer(a, b, review.has_guessed)
        {
            review.has_asked_a = true;
            a.sdp.plan_trial(offer);
            a.dialog.refresh_at(cx.now + wait);
        } else {
            self.media.review = None;
            return if has_audio(a, b, true) { Ok(()) } else { Err(NO_COMMON_CODEC) };
        }
        self.media.review = Some(review);
        Ok(())
    }
}

/// Our SDP on `leg` with codecs that need no transcoding; `None` if it has those already. With `seeks`,
/// the peer is also asked for codecs that it has not agreed on.
fn better_offer(leg: &Leg, other: &Leg, seeks: bool) -> Option<Bytes> {
    let [near, far] = [leg, other].map(|leg| LegSdp::new(&leg.sdp));
    let mut offer = near.ours()?.clone();
    for (index, media) in offer.media_mut().iter_mut().enumerate() {
        let Some((own, others)) = near.stream(index).zip(far.stream(index)) else { continue };
        if ![own.0, own.1, others.0, others.1].into_iter().all(is_audio) {
            continue;
        }
        let agreed = formats::arriving(own);
        let wanted = formats::arriving(others);
        let shared = agreed.iter().filter(|codec| formats::has(&wanted, codec)).count();
        if shared == 0 && seeks {
            let mut changed = media.clone();
            offer_codecs_of(others, (leg, index, own), false, &mut changed);
            if apply_policy(&mut changed, &leg.trunk.config.codecs) {
                *media = changed;
            }
        } else if shared > 0 && shared < agreed.len() {
            formats::retain(media, &wanted);
        }
    }
    if Some(&offer) == near.ours() {
        return None;
    }
    keep_declined(&mut offer, near.theirs()?);
    Some(leg.sdp.redraft(&mut offer))
}

/// Whether a stream between two legs has a codec, or needs none. With `may_transcode`, each leg may have
/// its own.
fn has_audio(a: &Leg, b: &Leg, may_transcode: bool) -> bool {
    let [a, b] = [a, b].map(|leg| LegSdp::new(&leg.sdp));
    let count = a.ours().map_or(0, |sdp| sdp.media().len());
    let streams = (0..count).filter_map(|index| Some((index, a.stream(index)?, b.stream(index)?)));
    let mut running = streams
        .filter(|(_, near, far)| [near.0, near.1, far.0, far.1].iter().all(|m| m.port() != 0))
        .peekable();
    running.peek().is_none()
        || running.any(|(index, near, far)| {
            let is_off = |leg: &LegSdp<'_>| leg.their_direction(index) == Some(Direction::Inactive);
            if !is_audio(near.0) || !is_audio(far.0) || is_off(&a) || is_off(&b) {
                return true;
            }
            let is_readable = !encryption::is_end_to_end(&a, &b, index);
            formats::is_shared(near, far)
                || (may_transcode && is_readable && formats::is_convertible(near, far))
        })
}
