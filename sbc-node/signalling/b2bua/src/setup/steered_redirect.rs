//! The redirection that a steering (`steering.rs`) asks for: a 3xx for the caller, or calls by the SBC.
//!
//! The SBC does not see the call that follows a 3xx, so the callee's limits, fraud profile and credit cannot apply
//! to it. The caller therefore gets only targets that cost nothing, unless the operator lets redirections pass.

use std::collections::VecDeque;

use super::clearance::trunk_of;
use crate::call::{
    FinalRefusal, RoundResult, SteeredSide, Steering, SteeringFrame, SteeringStep, SteeringTarget,
};
use crate::env::Cx;
use crate::inbound::tenancy::are_apart;
use crate::parts::Dialer;
use crate::routing::{Redirects, RejectCause};
use crate::sip::UriRef;

impl Dialer<'_> {
    pub(super) fn redirect_steered(
        &mut self,
        cx: &mut Cx<'_>,
        targets: Vec<SteeringTarget>,
        is_permanent: bool,
    ) {
        let may_pass = self.may_redirect(cx, &targets);
        let steerings = &mut self.setup.search.steerings;
        if may_pass {
            steerings.frames.clear();
            steerings.contacts = targets;
            let status = if is_permanent { 301 } else { 302 };
            return self.setup.refuse(FinalRefusal::own(status, "".into()));
        }
        let Some(frame) = steerings.frames.last_mut() else { return };
        // A 3xx of a target has been dealt with.
        frame.best.take_if(|failure| failure.status < 400);
        let mut contacts = ContactsInTurn(targets.into());
        frame.active.first_step = Some(contacts.next_round());
        frame.active.steering = Box::new(contacts);
        self.end_round(cx, false);
    }

    fn may_redirect(&self, cx: &mut Cx<'_>, targets: &[SteeringTarget]) -> bool {
        let [frame] = &self.setup.search.steerings.frames[..] else { return false };
        // A caller dials the targets itself, under its own rules.
        if frame.active.side == SteeredSide::Caller {
            let by = self.setup.originator_of(cx, self.account.a, frame);
            let is_withheld = |uri| frame.is_hidden(cx, uri) || frame.is_emergency(cx, &by, uri);
            return !targets.iter().any(|it| is_withheld(&it.uri));
        }
        // A 3xx would end the search of the party that has forwarded or transferred the call.
        let caller = self.account.a;
        let is_direct = frame.origin.forwarder.is_none()
            && !self.setup.is_transfer()
            && !caller.trunk.config.is_bot();
        let is_confined = frame.owner.trunk.config.is_prepaid
            || are_apart(cx, caller.user.as_ref(), Some(&frame.active.user));
        is_direct && !is_confined && targets.iter().all(|it| self.may_show(cx, frame, &it.uri))
    }

    /// Whether the caller may get this target of a callee.
    fn may_show(&self, cx: &mut Cx<'_>, frame: &SteeringFrame, text: &str) -> bool {
        let Ok(uri) = UriRef::parse(text) else { return false };
        let trunk = &frame.owner.trunk;
        let by = self.setup.originator_of(cx, self.account.a, frame);
        if frame.is_hidden(cx, text)
            || frame.is_own_address(cx, text)
            || frame.is_emergency(cx, &by, text)
        {
            return false;
        }
        let is_name = !uri.user_decoded().contains(|c: char| c.is_ascii_digit());
        match frame.route(cx, &by, text) {
            Err(refuse) => is_name && refuse.cause != Some(RejectCause::Blocked),
            Ok(plan) => {
                // Only a user can dial an extension.
                let is_extension = self.account.a.user.is_some()
                    && plan.targets.iter().all(|hop| hop.trunk.config.users);
                is_name || is_extension || trunk.config.redirects == Redirects::Pass
            }
        }
    }
}

impl SteeringFrame {
    /// Topology hiding: the addresses of phones and of the peers of trunks stay inside.
    fn is_hidden(&self, cx: &Cx<'_>, text: &str) -> bool {
        let is_inside =
            |uri: UriRef<'_>| uri.ip().is_some() || trunk_of(cx, &self.owner.trunk, uri).is_some();
        let is_learned = self.active.learned.iter().any(|learned| **learned == *text);
        (is_learned && UriRef::parse(text).is_ok_and(is_inside)) || self.phone_at(text).is_some()
    }
}

/// Follows a redirection as a caller would: contacts of equal `q` ring together (RFC 3261 §8.1.3.4).
#[derive(Debug)]
struct ContactsInTurn(VecDeque<SteeringTarget>);

impl ContactsInTurn {
    fn next_round(&mut self) -> SteeringStep {
        let Some(q) = self.0.front().map(|best| best.q) else { return SteeringStep::GiveUp };
        let equal = self.0.iter().take_while(|target| target.q == q).count();
        let targets = self.0.drain(..equal).collect();
        SteeringStep::Ring { targets, timeout: None, follows_redirects: true }
    }
}

impl Steering for ContactsInTurn {
    fn next_step(&mut self, _: u64, result: RoundResult) -> SteeringStep {
        match result {
            RoundResult::Failed(600..) => SteeringStep::GiveUp,
            RoundResult::TimedOut | RoundResult::Redirected(_) | RoundResult::Failed(_) => {
                self.next_round()
            }
        }
    }
}
