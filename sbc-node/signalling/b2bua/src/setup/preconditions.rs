//! Preconditions (RFC 3312) of a caller whose target has none. The target must not ring before they are
//! met, so the SBC answers the offer in an early dialog of its own and holds its INVITE back.
//!
//! ```text
//! caller                      SBC                       target
//!   INVITE, Require     ─▶           INVITE, Require ─▶
//!                                 ◀─ 420
//!                       ◀─ 183, tag 1, a=conf
//!   PRACK, UPDATE       ─▶           INVITE ─▶
//!                       ◀─ 180 and 200, tag 2
//! ```
//!
//! The target gets a dialog of its own, because it may answer with other codecs or streams.

use std::time::Duration;

use crate::call::{Attempt, CallTimer, FinalRefusal, Leg, PeerPreconditions, Stage};
use crate::contract::{EndCause, EndedBy};
use crate::env::Cx;
use crate::media::Side;
use crate::message::{body, wire};
use crate::parts::{Dialer, Responder};
use crate::routing::{PreconditionMode, TrunkConfig};
use crate::sdp::{Preconditions, Sdp};
use crate::sip::{HeaderName, Lines, Message};

/// The time that a caller has for its reservation. A mobile network needs a second or less.
const RESERVATION_MAX: Duration = Duration::from_secs(20);

/// The preconditions of a new leg to a trunk.
pub(super) fn of_target(
    trunk: &TrunkConfig,
    attempt: &Attempt,
    is_member: bool,
) -> PeerPreconditions {
    attempt.preconditions.unwrap_or(match trunk.preconditions {
        // RFC 3312 §11: they need reliable responses. The caller gets no early SDP of a group's member.
        _ if !trunk.rel100 || is_member => PeerPreconditions::Lacking,
        PreconditionMode::Pass => PeerPreconditions::Unknown,
        PreconditionMode::Never => PeerPreconditions::Lacking,
        PreconditionMode::Always => PeerPreconditions::Expected,
    })
}

fn preconditions_in(sdp: &[u8]) -> Vec<Preconditions> {
    Sdp::parse(sdp).map(|sdp| sdp.preconditions().collect()).unwrap_or_default()
}

impl Dialer<'_> {
    /// Calls a target again that has refused the caller's preconditions, or has demanded some (RFC 3261
    /// §8.1.3.5). Returns `false` for other failures.
    pub(crate) fn adapt_preconditions(
        &mut self,
        cx: &mut Cx<'_>,
        number: u16,
        refusal: &Message,
    ) -> bool {
        let names = |header| refusal.lists(header, wire::PRECONDITION);
        let learnt = match refusal.status() {
            Some(420) if names(HeaderName::Unsupported) => PeerPreconditions::Lacking,
            Some(421) if names(HeaderName::Require) => PeerPreconditions::Expected,
            Some(_) | None => return false,
        };
        let Some(trying) = self.setup.stage.trying_mut() else { return false };
        let Some(attempt) = trying.attempt_mut(number) else { return false };
        // The INVITE is retried with adapted preconditions only once.
        if attempt.preconditions.is_some() {
            return false;
        }
        let Some(leg) = attempt.leg.as_ref() else { return false };
        attempt.addresses.push(leg.hop.target);
        attempt.forget(cx);
        let again = Attempt { preconditions: Some(learnt), ..attempt.again() };
        trying.take_attempt(number);
        self.setup.search.add_attempt(trying, again);
        true
    }
}

impl Attempt {
    /// A new attempt at the same contact or peer, with the addresses that are left.
    pub(super) fn again(&mut self) -> Attempt {
        Attempt {
            hop: self.hop,
            addresses: std::mem::take(&mut self.addresses),
            contact: self.contact.take(),
            media_security: self.media_security,
            preconditions: self.preconditions,
            stand_in: self.stand_in.take(),
            ring_until: self.ring_until,
            signing: std::mem::take(&mut self.signing),
            ..Attempt::default()
        }
    }
}

impl Responder<'_> {
    /// Holds the INVITE on the new leg `b` back if its peer would ring before the caller is ready.
    pub(crate) fn holds_for_caller(&mut self, cx: &mut Cx<'_>, number: u16, b: &Leg) -> bool {
        // The caller's one dialog cannot carry the preconditions of a target.
        let are_ours =
            b.peer.preconditions == PeerPreconditions::Lacking || self.setup.has_one_dialog;
        if !are_ours || !self.is_caller_reserving() {
            return false;
        }
        let Some(attempt) = self.setup.attempt_mut(number) else { return false };
        attempt.addresses.push(b.hop.target);
        attempt.awaits_caller = true;
        cx.disarm(&mut attempt.timer);
        attempt.timer =
            Some(cx.arm(cx.now + RESERVATION_MAX, self.key, CallTimer::Attempt(number)));
        true
    }

    fn is_caller_reserving(&self) -> bool {
        let invite = self.setup.invite();
        if self.a.peer.preconditions == PeerPreconditions::Met || !wire::has_preconditions(invite) {
            return false;
        }
        let offer = self.a.sdp.remote().cloned().or_else(|| body::sdp(invite));
        let all = offer.as_deref().map(preconditions_in).unwrap_or_default();
        all.iter().any(|stream| !stream.is_writer_ready() || stream.has_unknown())
    }

    /// Lets the held INVITEs go once the caller is ready, or gives it a dialog in which it can report
    /// that. Returns whether they may go now.
    pub(crate) fn follow_reservation(&mut self, cx: &mut Cx<'_>) -> bool {
        if !self.setup.attempts().any(|attempt| attempt.awaits_caller) {
            return false;
        }
        if !self.is_caller_reserving() || self.has_reserved_audio() {
            self.a.peer.preconditions = PeerPreconditions::Met;
            let attempts = self.setup.trying_mut().into_iter().flat_map(|t| &mut t.attempts);
            for attempt in attempts.filter(|attempt| attempt.awaits_caller) {
                attempt.awaits_caller = false;
                cx.disarm(&mut attempt.timer);
            }
            return true;
        }
        let has_own = self.setup.own_dialog.is_some() && self.a.peer.preconditions.are_expected();
        let has_dialog = has_own || self.setup.forks().any(|fork| fork.offer_answer.described);
        if !has_dialog && self.open_reservation(cx).is_none() {
            self.refuse_preconditions(cx);
        }
        false
    }

    /// Whether the caller is ready in all streams that the SBC has accepted.
    fn has_reserved_audio(&self) -> bool {
        let (Some(ours), Some(theirs)) = self.a.sdp.in_force() else { return false };
        let (Ok(ours), Ok(theirs)) = (Sdp::parse(ours), Sdp::parse(theirs)) else { return false };
        let accepted = theirs.media().iter().zip(ours.media()).filter(|(_, ours)| ours.port() != 0);
        accepted.filter_map(|(theirs, _)| theirs.preconditions()).all(|s| s.is_writer_ready())
    }

    /// Sends a reliable 183 with our own answer. `None` if the SBC cannot fulfil the preconditions.
    fn open_reservation(&mut self, cx: &mut Cx<'_>) -> Option<()> {
        let offer = body::sdp(self.setup.invite())?;
        // RFC 3312 §9
        let has_unknown = preconditions_in(&offer).iter().any(Preconditions::has_unknown);
        if has_unknown || !self.a.peer.rel100 || !cx.env.config.calls.anchor_media {
            return None;
        }
        self.a.peer.preconditions = PeerPreconditions::Expected;
        let target = self.setup.current_trunk();
        let answer = self.media.answer_any_audio(cx, Side::A, self.a, &offer, target).ok()?;
        self.open_own_dialog(cx, &answer);
        Some(())
    }

    /// Ends all attempts with 580 (RFC 3312 §8).
    fn refuse_preconditions(&mut self, cx: &mut Cx<'_>) {
        if let Some(mut trying) = self.setup.take_trying() {
            trying.cancel(cx, self.facts, |_, _| Lines::default());
        }
        let refusal = FinalRefusal::own(580, "".into());
        let by = EndedBy::Sbc(EndCause::Media);
        self.setup.stage = Stage::Refused(Box::new(FinalRefusal { by, ..refusal }));
    }
}
