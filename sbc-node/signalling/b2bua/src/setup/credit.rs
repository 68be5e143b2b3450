//! The credit of prepaid calls. The caller pays for the number that it has dialled, and a party that
//! forwards or transfers the call for its target. No INVITE leaves before both have credit.
//!
//! The core only asks. A component of the node renews the credit, and ends the call when it runs out.

use std::sync::Arc;

use crate::accounts::{Accounts, claimed_numbers};
use crate::call::{CallerId, Diverted, FinalRefusal, Leg, Redirections, Search};
use crate::consult::{CallDescription, Charge, Payer, Question};
use crate::contract::{EndCause, EndedBy};
use crate::env::{Cx, Waiter};
use crate::parts::Dialer;
use crate::rules::{Draft, Name, Part};
use crate::sip::{Lines, Message};
use crate::user_id::UserId;

impl Dialer<'_> {
    /// Holds the INVITE on the new leg `b` back if a party has yet to get credit for it.
    pub(crate) fn holds_for_credit(&mut self, cx: &mut Cx<'_>, number: u16, b: &Leg) -> bool {
        let Some((mut question, is_of_caller)) = self.next_credit_question(cx) else {
            return false;
        };
        // The description changes with the target, and credit that was granted stays valid.
        if let Question::Credit(charge) = &mut question {
            charge.description = Some(Box::new(CallDescription {
                call_id: Box::from(&*self.account.a.dialog.call_id),
                outgoing_trunk: b.trunk.name().clone(),
                vector: self.account.facts.billing().vector.clone(),
            }));
        }
        if let Some(attempt) = self.setup.attempt_mut(number) {
            attempt.addresses.push(b.hop.target);
        }
        self.setup.credit.get_or_insert_default().is_waiting = true;
        cx.env.watches.add_charged(self.account.key);
        let waiter = Waiter::Credit { call: self.account.key, is_of_caller };
        if cx.ask(question, waiter).is_err() {
            self.credit_answered(cx, Err(503), is_of_caller);
        }
        true
    }

    /// The question that is due before the next INVITE, and whether the caller hears its refusal.
    fn next_credit_question(&mut self, cx: &Cx<'_>) -> Option<(Question, bool)> {
        let setup = &mut *self.setup;
        let a = self.account.a;
        // The transferor pays, as the call's forwarder.
        let is_transfer = setup.referred.is_some() || setup.is_briefing;
        let caller_pays = a.trunk.config.is_prepaid && !is_transfer;
        let paying = setup.search.paying_forwarder();
        let is_concerned = caller_pays || paying.is_some() || setup.credit.is_some();
        if !is_concerned || setup.is_emergency() {
            return None;
        }
        // A user's own phones cost nothing, but the agent of a callback may be an outside number.
        if setup.is_click_to_dial() && !self.account.facts.billing().is_offer() {
            return None;
        }
        let registrar = cx.env.config.registrar.as_ref().zip(cx.users.registrar.as_ref());
        let accounts = Accounts { table: cx.env.routing.table(), registrar };
        let charge = |trunk: &Arc<str>, payer, is_forwarder, called| Charge {
            id: self.account.key.id,
            trunk: trunk.clone(),
            payer,
            is_forwarder,
            called,
            description: None,
        };
        let Search { redirections, invite, .. } = &setup.search;
        let is_forwarded =
            redirections.forwarder.is_some() || redirections.has_fallen_back || paying.is_some();
        let target = redirections.rerouted_to.clone().unwrap_or_else(|| number_of(invite));
        let credit = setup.credit.get_or_insert_default();
        if caller_pays && (credit.dialled.is_none() || !is_forwarded) {
            let payer =
                paying_caller(accounts, a, redirections.caller.as_ref(), (&setup.named, invite));
            let dialled = if is_forwarded { number_of(&setup.named) } else { target.clone() };
            let due = charge(a.trunk.name(), payer, false, dialled);
            if credit.dialled.replace(due.called.clone()).as_ref() != Some(&due.called) {
                return Some((Question::Credit(due), true));
            }
        }
        // The numbers in the INVITE belong to the caller, whose account must not be charged.
        let due = paying.map(|(name, user)| {
            let phones = accounts.table.trunk_of_call(name).zip(user);
            let payer =
                phones.map(|(trunk, user)| accounts.of_user(&trunk.config, user, None, &[]));
            charge(name, payer.unwrap_or_default(), true, target)
        });
        let diverted = &redirections.diverted[..];
        let is_void = |(paid, up_to): &(Charge, Vec<Diverted>)| {
            !diverted.starts_with(up_to) || (diverted == up_to && due.as_ref() != Some(paid))
        };
        if let Some(void) = credit.forwarders.iter().position(is_void) {
            return Some((Question::CreditUnused(credit.forwarders.remove(void).0), false));
        }
        let due = due.filter(|due| credit.forwarders.iter().all(|(paid, _)| paid != due))?;
        // A party has credit only for its last target.
        let is_same = |paid: &Charge| paid.trunk == due.trunk && paid.payer.user == due.payer.user;
        credit.forwarders.retain(|(paid, _)| !is_same(paid));
        credit.forwarders.push((due.clone(), diverted.to_vec()));
        Some((Question::Credit(due), is_transfer))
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

fn number_of(invite: &Message) -> Box<str> {
    Box::from(&*Name::RequestUri.part(Part::User, &Draft::of(invite)))
}

/// The payer for the caller on leg `a`. `named` is its INVITE before `translate-in`.
fn paying_caller(
    accounts: Accounts<'_>,
    a: &Leg,
    known: Option<&CallerId>,
    (named, invite): (&Message, &Message),
) -> Payer {
    let trunk = &a.trunk.config;
    let Some(user) = &a.user else { return accounts.of_trunk(trunk, invite) };
    // A core registrar has yet to challenge a phone that is not registered there.
    if !trunk.trusted && known.is_some_and(|caller| caller.asserted.is_none()) {
        return Payer::default();
    }
    let caller_id = known.and_then(|caller| caller.number.as_deref());
    accounts.of_user(trunk, user, caller_id, &claimed_numbers(named))
}

impl Search {
    /// The prepaid trunk that has sent the call to its current target, and the user there.
    fn paying_forwarder(&self) -> Option<(&Arc<str>, Option<&UserId>)> {
        let Redirections { forwarder, diverted, member_ring, .. } = &self.redirections;
        // A group or a queue pays only for members in other networks.
        if member_ring.is_some() && self.plan.targets.iter().all(|hop| hop.trunk.config.users) {
            return None;
        }
        // As with a phone, a later redirection by a server does not change the payer.
        let latest = diverted.iter().rev().take(if forwarder.is_some() { 1 } else { usize::MAX });
        let of_trunk = latest.filter_map(|it| it.prepaid_trunk.as_ref()).next();
        of_trunk.map(|name| (name, None)).or_else(|| forwarder.as_ref()?.prepaid_account())
    }
}
