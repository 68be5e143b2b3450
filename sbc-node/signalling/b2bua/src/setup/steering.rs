//! Lets a service steer a call in the name of its caller or of a called user.
//!
//! ```text
//! step ─ Ring ─▶ contacts (`redirect.rs`) ─ all have failed, or the time is over ─▶ next step
//!      └ Redirect, Reject, GiveUp ─▶ the steering around this one, or the caller
//! ```
//!
//! Each target passes the gate as a forwarding of the callee, or as a call that the caller has dialled. A target may
//! be a user whose calls are steered too, so the steerings of a call form a stack. `steered_round.rs` calls the
//! targets, and `steered_redirect.rs` decides whether a caller gets a 3xx.

use super::clearance::is_for_emergency;
use super::failure::{keep_best, mapped};
use super::forward::{own_trunk, settings_of};
use super::redirect::contacts_of;
use crate::call::{
    ActiveSteering, CalledUser, Facts, Failure, FinalRefusal, Owner, Rest, RoundResult, Search,
    SteeredRound, SteeredSide, SteeringFrame, SteeringStart, SteeringStep, SteeringTarget,
};
use crate::contract::{AttemptCause, Refused};
use crate::env::{Candidate, Cx};
use crate::grounds::Grounds;
use crate::message::identity::ANONYMOUS;
use crate::parts::Dialer;
use crate::presence::uri_of;
use crate::registrar::LocatedContact;
use crate::routing::{NETWORK_BLOCKED, Plan, RejectCause};
use crate::service::{self, CallToSteer};
use crate::sip::{HeaderName, Lines};
use crate::user_id::UserId;

/// The steerings that may lie inside each other. A further user's phones just ring.
const DEPTH_MAX: usize = 5;

/// The effect of steering on the phones of a called user.
pub(super) enum PhoneSteering {
    /// The user's settings decide.
    None,
    /// They ring as targets of the user's own steering.
    Ring,
    /// Their attempt is over.
    Ended,
}

fn steers_calls(cx: &Cx<'_>) -> bool {
    service::find(cx, |it| it.steers_calls(&cx.env.config).then_some(())).is_some()
}

fn ask_services(cx: &Cx<'_>, call: CallToSteer<'_>) -> Option<SteeringStart> {
    service::find(cx, |it| it.steer(cx, call)).map(|(_, start)| start)
}

impl Candidate {
    /// The steering of a call that a user has dialled. An emergency call has none.
    pub(super) fn find_steering(&self, cx: &Cx<'_>) -> Option<SteeringStart> {
        let invite = &self.request.message;
        if !self.sender.trunk.config.users || self.emergency || !steers_calls(cx) {
            return None;
        }
        let by = self.originator();
        let joins_call = self.pickup.is_some() || invite.has(HeaderName::Replaces);
        if joins_call || is_for_emergency(cx, &by, invite) {
            return None;
        }
        let call = CallToSteer {
            id: self.id,
            side: SteeredSide::Caller,
            user: by.user()?,
            invite,
            from: invite.header(HeaderName::From)?,
            to: self.named.header(HeaderName::To)?,
            phones: &[],
        };
        ask_services(cx, call)
    }
}

impl Search {
    /// Sets the search aside for a steering. Its first step is taken when no target is left, which is at once.
    /// `own_plan` leads to the phones of a callee.
    pub(super) fn push_steering(
        &mut self,
        facts: &Facts,
        (side, owner): (SteeredSide, Owner),
        (steering, step): SteeringStart,
        (own_plan, phones): (Plan, Vec<SteeringTarget>),
    ) {
        let Some(user) = owner.user.clone() else { return };
        self.redirections.drop_reroutes();
        self.steerings.frames.push(SteeringFrame {
            active: ActiveSteering {
                steering,
                first_step: Some(step),
                side,
                user,
                phones,
                learned: Vec::new(),
                reason: "unconditional",
                round: SteeredRound::default(),
                dialled: None,
            },
            owner,
            origin: Rest {
                invite: self.invite.clone(),
                plan: own_plan,
                next_hop: 0,
                diverted: self.redirections.diverted.clone(),
                forwarder: self.redirections.forwarder.clone(),
                rerouted_to: self.redirections.rerouted_to.clone(),
                billing: facts.billing().clone(),
            },
            best: None,
            outer_left: std::mem::take(&mut self.redirections.left),
            outer_failure: self.failure.take().filter(|failure| !failure.followed),
        });
    }

    /// The position in the stack of the steering of a called user.
    pub(super) fn steering_of(&self, cx: &Cx<'_>, callee: &UserId) -> Option<usize> {
        self.steerings.frames.iter().position(|SteeringFrame { active, .. }| {
            let users = cx.env.config.registrar.as_ref().map(|config| &config.users);
            active.side == SteeredSide::Callee
                && users.is_some_and(|users| users.main_address(callee.aor()) == active.user.aor())
        })
    }
}

impl Dialer<'_> {
    /// Lets a service steer the call to the user whose contacts an attempt has `found`.
    pub(super) fn steer_callee(
        &mut self,
        cx: &mut Cx<'_>,
        number: u16,
        found: &mut Vec<LocatedContact>,
    ) -> PhoneSteering {
        let setup = &*self.setup;
        if setup.search.steerings.frames.is_empty() && !steers_calls(cx) {
            return PhoneSteering::None;
        }
        // An attempt without an entry waits for a sleeping phone.
        let users = setup.trying().map_or(&[][..], |trying| &trying.users);
        let Some(called) = users.iter().find(|called| called.attempt == number).cloned() else {
            return PhoneSteering::None;
        };
        if let Some(index) = setup.search.steering_of(cx, &called.user) {
            return self.return_to_callee(cx, number, index, found);
        }
        let is_own_call = setup.is_click_to_dial() && !self.account.facts.billing().is_offer();
        if is_own_call || setup.is_emergency() || setup.replaced.is_some() {
            return PhoneSteering::None;
        }
        self.begin_steering(cx, &called, found).unwrap_or(PhoneSteering::None)
    }

    /// The call has come back to the user of the steering at `index`.
    fn return_to_callee(
        &mut self,
        cx: &mut Cx<'_>,
        number: u16,
        index: usize,
        found: &mut Vec<LocatedContact>,
    ) -> PhoneSteering {
        let failure = match self.setup.search.steerings.frames.get(index..) {
            Some([innermost]) => {
                let active = &innermost.active;
                if !settings_of(cx, active.user.aor()).is_some_and(|it| it.do_not_disturb) {
                    active.round.select_phones(found);
                    return PhoneSteering::Ring;
                }
                Failure::own(486, AttemptCause::DoNotDisturb)
            }
            // The steering of another user has sent it back: that is a loop.
            Some(_) | None => Failure::own(480, AttemptCause::Forwarded),
        };
        self.end_attempt(cx, number, failure);
        PhoneSteering::Ended
    }

    fn begin_steering(
        &mut self,
        cx: &mut Cx<'_>,
        called: &CalledUser,
        found: &[LocatedContact],
    ) -> Option<PhoneSteering> {
        let search = &self.setup.search;
        let trying = self.setup.trying()?;
        let hop = search.plan.targets.get(trying.attempt(called.attempt)?.hop)?;
        // The service learns no more about the caller than the user's phones would.
        let numbers = &hop.numbers;
        let from = if numbers.withheld || numbers.anonymous {
            ANONYMOUS.to_owned()
        } else if numbers.is_apart {
            format!("<{}>", uri_of(&format!("{}@{}", numbers.from, called.user.domain())))
        } else {
            search.invite.header(HeaderName::From)?.to_owned()
        };
        let phones: Vec<SteeringTarget> =
            found.iter().map(|it| SteeringTarget { uri: it.uri.clone(), q: it.q }).collect();
        let call = CallToSteer {
            id: self.account.key.id,
            side: SteeredSide::Callee,
            user: &called.user,
            invite: &search.invite,
            from: &from,
            to: search.invite.header(HeaderName::To)?,
            phones: &phones,
        };
        let start = ask_services(cx, call)?;
        // A user that rings together with others may refuse the call for itself, but not take it away from them.
        let is_alone = trying.attempts.len() == 1
            && trying.users.len() == 1
            && search.redirections.member_ring.is_none();
        if !is_alone || search.steerings.frames.len() >= DEPTH_MAX {
            let (_, SteeringStep::Reject { .. }) = start else { return None };
            self.end_attempt(cx, called.attempt, Failure::own(486, AttemptCause::DoNotDisturb));
            return Some(PhoneSteering::Ended);
        }
        let mut own_plan = search.plan.clone();
        own_plan.targets = std::iter::once(hop.clone()).collect();
        own_plan.targets.iter_mut().for_each(|hop| hop.together = false);
        own_plan.fallback = None;
        let trunk = own_trunk(cx, &called.trunk, found).unwrap_or_else(|| called.trunk.clone());
        let owner = Owner::new(cx.env.config.registrar.as_ref(), trunk, Some(called.user.clone()));
        self.cancel_round(cx);
        let party = (SteeredSide::Callee, owner);
        self.setup.search.push_steering(self.account.facts, party, start, (own_plan, phones));
        self.end_round(cx, false);
        Some(PhoneSteering::Ended)
    }

    fn cancel_round(&mut self, cx: &mut Cx<'_>) {
        if let Some(mut trying) = self.setup.take_trying() {
            trying.cancel(cx, self.account.facts, |_, _| Lines::default());
        }
    }

    /// Ends the outermost round whose time is over, with all steerings inside it. Returns `false` if there is none.
    pub(super) fn end_overdue_round(&mut self, cx: &mut Cx<'_>) -> bool {
        let mut rounds = self.setup.search.steerings.frames.iter().map(|frame| &frame.active.round);
        let Some(index) = rounds.position(|round| round.until.is_some_and(|at| at <= cx.now))
        else {
            return false;
        };
        self.cancel_round(cx);
        self.account.facts.cancelled_for_timeout();
        let search = &mut self.setup.search;
        while search.steerings.frames.len() > index + 1 {
            search.release_round(cx, &mut self.account);
            search.steerings.frames.pop();
        }
        search.failure = Some(Failure::own(408, AttemptCause::NoAnswer));
        self.end_round(cx, true);
        true
    }

    /// No target of the innermost steering is left: takes its next step.
    pub(super) fn end_round(&mut self, cx: &mut Cx<'_>, has_timed_out: bool) {
        let search = &mut self.setup.search;
        search.release_round(cx, &mut self.account);
        let Some(frame) = search.steerings.frames.last_mut() else {
            return cx.bug("a round ends without a steering");
        };
        let step = frame.active.first_step.take().unwrap_or_else(|| {
            let result = frame.take_failure(search.failure.take());
            let result = if has_timed_out { RoundResult::TimedOut } else { result };
            frame.active.steering.next_step(cx.unix_ms(), result)
        });
        match step {
            SteeringStep::Ring { targets, timeout, follows_redirects } => {
                self.begin_round(cx, targets, timeout, follows_redirects);
            }
            SteeringStep::Redirect { targets, is_permanent } => {
                self.redirect_steered(cx, targets, is_permanent);
            }
            SteeringStep::Reject { status, reason } => {
                self.end_steering(cx, Some((status, reason)))
            }
            SteeringStep::GiveUp => self.end_steering(cx, None),
        }
    }

    /// Ends the innermost steering. For the search around it, its user is a target that has failed.
    pub(super) fn end_steering(&mut self, cx: &mut Cx<'_>, rejection: Option<(u16, Box<str>)>) {
        let search = &mut self.setup.search;
        let Some(frame) = search.steerings.frames.pop() else { return };
        let failure = match &rejection {
            // A user may not make the caller authenticate, or take the SBC for overloaded.
            Some((status, _)) => Failure::new(mapped(*status), None, None),
            None => frame.best.unwrap_or_else(|| Failure::own(480, AttemptCause::Offline)),
        };
        let status = failure.status;
        let is_unreached = rejection.is_none() && failure.message.is_none();
        search.redirections.left = if status < 600 { frame.outer_left } else { Vec::new() };
        search.failure = if rejection.is_none() { frame.outer_failure } else { None };
        keep_best(&mut search.failure, failure);
        if is_unreached || search.redirections.lead_on() {
            return self.try_redirection(cx);
        }
        let Some((_, reason)) = rejection.filter(|_| search.steerings.frames.is_empty()) else {
            return self.give_up(cx);
        };
        let about =
            Grounds::of_note(format!("the script of user {} rejects it", frame.active.user));
        self.account.facts.redirection_refused(Some(Refused { cause: RejectCause::Script, about }));
        // Only a network may say that it has blocked a call (ATIS-1000099).
        let reason = if reason.eq_ignore_ascii_case(NETWORK_BLOCKED) { "".into() } else { reason };
        self.setup.refuse(FinalRefusal::own(status, reason.into_string().into()));
    }
}

impl SteeringFrame {
    /// Notes the best failure of a round, and describes it for the service.
    fn take_failure(&mut self, failure: Option<Failure>) -> RoundResult {
        let mut failure = failure.unwrap_or_else(|| Failure::own(480, AttemptCause::Offline));
        // The barring and the limits of a callee are not the caller's business.
        if self.active.side == SteeredSide::Callee
            && matches!(failure.cause, Some(AttemptCause::Full(_)))
        {
            failure.status = 480;
        }
        // The status of the failure may have been changed for the caller.
        let response = failure.message.as_ref();
        let status = response.and_then(|response| response.status()).unwrap_or(failure.status);
        let result = match (response, status) {
            (Some(response), 300..=399) => {
                let contacts = contacts_of(response).into_iter();
                let contacts = contacts.map(|(q, uri)| SteeringTarget { uri: uri.into(), q: q.0 });
                let contacts: Vec<SteeringTarget> = contacts.collect();
                self.active.learned.extend(contacts.iter().map(|contact| contact.uri.clone()));
                RoundResult::Redirected(contacts)
            }
            (_, _) => RoundResult::Failed(status),
        };
        self.active.reason = match status {
            300..=399 => "deflection",
            408 => "no-answer",
            486 | 600 | 603 => "user-busy",
            _ => "unavailable",
        };
        // Among equally good failures, the caller gets the latest.
        if let Some(earlier) = self.best.replace(failure) {
            keep_best(&mut self.best, earlier);
        }
        result
    }
}
