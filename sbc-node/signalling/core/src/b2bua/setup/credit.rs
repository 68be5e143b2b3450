//! The credit of prepaid calls. The caller pays for the number that it has dialled, and a party that
//! forwards or transfers the call for its target. No INVITE leaves before both have credit.
//!
//! The core only asks. A component of the node renews the credit, and ends the call when it runs out.

use std::sync::Arc;

use crate::b2bua::call::{FinalRefusal, Leg};
use crate::b2bua::env::{Cx, Waiter};
use crate::b2bua::parts::Dialer;
use crate::consult::{Question, Subject};
use crate::contract::{EndCause, EndedBy};
use crate::sip::Lines;

impl Dialer<'_> {
    /// Holds the INVITE on the new leg `b` back if a party has yet to get credit for it.
    pub(crate) fn holds_for_credit(&mut self, cx: &mut Cx<'_>, number: u16, b: &Leg) -> bool {
        let Some((subject, is_of_caller)) = self.next_payer() else { return false };
        if let Some(attempt) = self.setup.attempt_mut(number) {
            attempt.addresses.push(b.hop.target);
        }
        self.setup.credit.get_or_insert_default().is_waiting = true;
        let waiter = Waiter::Credit { call: self.account.key, is_of_caller };
        if cx.ask(Question::Credit(subject), waiter).is_err() {
            self.credit_answered(cx, Err(503), is_of_caller);
        }
        true
    }

    /// The call of a prepaid party that has not been asked about, and whether that party hears a refusal.
    fn next_payer(&mut self) -> Option<(Subject, bool)> {
        let setup = &mut *self.setup;
        let a = self.account.a;
        let forwarder = setup.search.redirections.forwarder.as_ref();
        // A transferee has not dialled this call.
        let caller_pays = a.trunk.config.is_prepaid && setup.referred.is_none();
        let paying = forwarder.filter(|by| by.trunk.config.is_prepaid);
        if !(caller_pays || paying.is_some()) || setup.is_emergency() || setup.is_click_to_dial() {
            return None;
        }
        let subject = |trunk: &Arc<str>, user: Option<Arc<str>>, invite| Subject {
            user,
            ..Subject::of(self.account.key.id, trunk.clone(), setup.flow.remote.ip(), invite)
        };
        let credit = setup.credit.get_or_insert_default();
        if caller_pays && !std::mem::replace(&mut credit.has_asked_for_caller, true) {
            let invite = if forwarder.is_some() { &setup.named } else { &setup.search.invite };
            return Some((subject(a.trunk.name(), a.user.as_ref().map(Arc::from), invite), true));
        }
        let by = paying?;
        let mut subject =
            subject(by.trunk.name(), by.user.as_ref().map(Arc::from), &setup.search.invite);
        // The number in From belongs to the caller, whose account must not be charged.
        subject.caller = "".into();
        subject.asserted = None;
        let payer = subject.user.clone().unwrap_or_else(|| subject.trunk.clone());
        let forwarding = Some((payer, subject.called.clone()));
        let is_new = std::mem::replace(&mut credit.forwarding, forwarding.clone()) != forwarding;
        is_new.then_some((subject, setup.referred.is_some()))
    }

    /// Takes the answer about the credit: the held INVITEs leave, or the call is refused.
    pub(crate) fn credit_answered(
        &mut self,
        cx: &mut Cx<'_>,
        result: Result<(), u16>,
        is_of_caller: bool,
    ) {
        self.setup.credit.get_or_insert_default().is_waiting = false;
        let Err(status) = result else { return };
        // Another target may have answered meanwhile.
        let Some(mut trying) = self.setup.take_trying() else { return };
        trying.cancel(cx, self.account.facts, |_, _| Lines::default());
        // The caller must not learn about the account of the party that it has called.
        let refusal = FinalRefusal::own(if is_of_caller { status } else { 480 }, "".into());
        self.setup.refuse(FinalRefusal { by: EndedBy::Sbc(EndCause::NoCredit), ..refusal });
    }
}
