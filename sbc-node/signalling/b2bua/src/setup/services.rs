//! Lets the services of a call hold its INVITEs back until a query has its reply.

use super::users::callee;
use crate::call::{Failure, FinalRefusal, Leg};
use crate::consult::Reply;
use crate::contract::EndedBy;
use crate::env::{Cx, PendingPhones, ServiceId, Waiter};
use crate::parts::Dialer;
use crate::service::{self, OutgoingInvite, ServedLeg};
use crate::sip::Lines;
use crate::user_id::UserId;

impl Dialer<'_> {
    /// Holds the INVITE on the new leg `b` back if a service has a query first. Returns whether it does.
    pub(crate) fn holds_for_service(&mut self, cx: &mut Cx<'_>, number: u16, b: &Leg) -> bool {
        let invite = OutgoingInvite {
            call: self.account.key,
            caller: ServedLeg(self.account.a),
            callee: ServedLeg(b),
            setup: self.setup,
            facts: self.account.facts,
        };
        let asked = service::find_of_calls(cx, None, |it, cx| it.before_invite(cx, invite));
        let Some((by, query)) = asked else { return false };
        // The leg is dropped. Its address goes back to the attempt, which makes a new leg after the reply.
        if let Some(attempt) = self.setup.attempt_mut(number) {
            attempt.addresses.push(b.hop.target);
        }
        self.setup.awaits_service = true;
        let unanswered = query.unanswered();
        if cx.ask(query, Waiter::HeldInvite(by, self.account.key)).is_err() {
            self.release_invites(cx, by, &unanswered);
        }
        true
    }

    /// Takes the reply for which the INVITEs have waited: they leave, or the call is rejected.
    pub(crate) fn release_invites(&mut self, cx: &mut Cx<'_>, by: ServiceId, reply: &Reply) {
        self.setup.awaits_service = false;
        let call = self.account.key;
        let verdict = service::with(cx, by, |service, _| service.invite_reply(call, reply));
        let Some(Err((status, cause))) = verdict else { return };
        // Another target may have answered meanwhile.
        let Some(mut trying) = self.setup.take_trying() else { return };
        trying.cancel(cx, self.account.facts, |_, _| Lines::default());
        let refusal = FinalRefusal::own(status, "".into());
        self.setup.refuse(FinalRefusal { by: EndedBy::Sbc(cause), ..refusal });
    }

    /// Calls the contacts of a user, unless a service has a query first.
    pub(super) fn ring_after_services(&mut self, cx: &mut Cx<'_>, phones: PendingPhones) {
        let call = self.account.key;
        let user = self.newly_called_user(cx, &phones);
        let asked = user.and_then(|user| {
            service::find_of_calls(cx, None, |service, cx| service.before_ringing(cx, call, &user))
        });
        let Some((by, query)) = asked else { return self.admit_phones(cx, phones) };
        if let Some(attempt) = self.setup.attempt_mut(phones.attempt) {
            attempt.has_asked_service = true;
        }
        let unanswered = query.unanswered();
        let waiter = Waiter::HeldPhones(by, Box::new(phones));
        if let Err(Waiter::HeldPhones(_, phones)) = cx.ask(query, waiter) {
            self.release_phones(cx, by, *phones, &unanswered);
        }
    }

    /// The user of these phones, if a service may delay or fail the call to it.
    fn newly_called_user(&self, cx: &Cx<'_>, phones: &PendingPhones) -> Option<UserId> {
        let setup = &*self.setup;
        // A phone takes a call with Replaces in place of one that it has already (RFC 3891 §3).
        if setup.is_emergency() || setup.replaced.is_some() {
            return None;
        }
        // An attempt with a stand-in is for a phone that has woken or moved, whose user rings already.
        let attempt = setup.attempt(phones.attempt)?;
        if phones.contacts.is_empty() || attempt.stand_in.is_some() {
            return None;
        }
        let plan = &setup.search.plan;
        callee(cx, setup.invite(), plan, plan.targets.get(attempt.hop)?)
    }

    /// Takes the reply for which the phones have waited: they ring, or their attempt fails.
    pub(crate) fn release_phones(
        &mut self,
        cx: &mut Cx<'_>,
        by: ServiceId,
        phones: PendingPhones,
        reply: &Reply,
    ) {
        match service::with(cx, by, |service, _| service.ringing_reply(reply)) {
            Some(Ok(())) | None => self.admit_phones(cx, phones),
            Some(Err((status, cause))) => {
                self.end_attempt(cx, phones.attempt, Failure::own(status, cause));
            }
        }
    }
}
