//! The queries for credit. The caller pays for the number that it has dialled, and a party that forwards or
//! transfers the call pays for its target. No INVITE leaves before both have credit.

use std::sync::Arc;

use sbc_b2bua::service::{Diverted, OutgoingInvite, ServiceContext, claimed_numbers};
use sbc_contract::consult::{CallDescription, Charge, Payer, ServiceQuery};
use sbc_contract::rules::{Draft, Name, Part};
use sbc_contract::sip::Message;
use sbc_contract::user_id::UserId;

/// The credit that a call has asked for.
#[derive(Debug, Default)]
pub(crate) struct Credit {
    /// The number for which the caller has credit.
    dialled: Option<Box<str>>,
    /// The parties that have credit for forwarding the call, each with the diversions up to its own.
    forwarders: Vec<(Charge, Vec<Diverted>)>,
    /// The last query is about the account of the caller, or of the party that has asked for this transfer.
    /// That party may learn why the credit is refused.
    pub(crate) is_caller_told: bool,
}

impl Credit {
    /// The next query that is due before an INVITE may leave. The B2BUA asks again after each reply.
    pub(crate) fn next_query(
        &mut self,
        cx: &dyn ServiceContext,
        invite: OutgoingInvite<'_>,
    ) -> Option<ServiceQuery> {
        let mut query = match self.charge_of_caller(cx, invite) {
            Some(charge) => ServiceQuery::Credit(charge),
            None => self.query_of_forwarder(cx, invite)?,
        };
        // The description is added last, so that comparisons ignore it: it changes with the target, and credit
        // that was granted stays valid.
        if let ServiceQuery::Credit(charge) = &mut query {
            charge.description = Some(Box::new(CallDescription {
                call_id: Box::from(&*invite.caller.dialog().call_id),
                outgoing_trunk: invite.callee.trunk().name.clone(),
                vector: invite.billing().vector.clone(),
            }));
        }
        Some(query)
    }

    /// The charge for which the caller has no credit yet.
    fn charge_of_caller(
        &mut self,
        cx: &dyn ServiceContext,
        invite: OutgoingInvite<'_>,
    ) -> Option<Charge> {
        if !caller_pays(invite) {
            return None;
        }
        // The target of a forwarded call is not the caller's choice, so the caller pays for what it has dialled.
        let is_forwarded =
            invite.has_forwarder() || invite.is_fallback() || paying_forwarder(invite).is_some();
        let called = match invite.steered_by_caller() {
            _ if !is_forwarded => target_of(invite),
            Some(steered) => number_of(steered),
            None if self.dialled.is_some() => return None,
            None => number_of(invite.dialled()),
        };
        if self.dialled.as_ref() == Some(&called) {
            return None;
        }
        self.dialled = Some(called.clone());
        self.is_caller_told = true;
        Some(Charge {
            id: invite.call.id(),
            trunk: invite.caller.trunk().name.clone(),
            payer: paying_caller(cx, invite),
            is_forwarder: false,
            called,
            description: None,
        })
    }

    /// Gives back the credit of a forwarding that no longer applies, or else asks for that of the current one.
    fn query_of_forwarder(
        &mut self,
        cx: &dyn ServiceContext,
        invite: OutgoingInvite<'_>,
    ) -> Option<ServiceQuery> {
        let due = charge_of_forwarder(cx, invite);
        let diversions = invite.diversions();
        // Credit is void if the call has left that chain of diversions, or its forwarder now has another target.
        let void = self.forwarders.iter().position(|(paid, up_to)| {
            !diversions.starts_with(up_to) || (diversions == up_to && due.as_ref() != Some(paid))
        });
        if let Some(void) = void {
            self.is_caller_told = false;
            return Some(ServiceQuery::CreditUnused(self.forwarders.remove(void).0));
        }
        let due = due?;
        if self.forwarders.iter().any(|(paid, _)| *paid == due) {
            return None;
        }
        // A party has credit only for its last target.
        self.forwarders
            .retain(|(paid, _)| paid.trunk != due.trunk || paid.payer.user != due.payer.user);
        self.forwarders.push((due.clone(), diversions.to_vec()));
        self.is_caller_told = invite.is_for_transfer();
        Some(ServiceQuery::Credit(due))
    }
}

/// Whether the caller or a forwarder has a prepaid account.
pub(crate) fn has_payer(invite: OutgoingInvite<'_>) -> bool {
    caller_pays(invite) || paying_forwarder(invite).is_some()
}

/// Whether an INVITE needs no credit, whoever would pay.
pub(crate) fn is_free(invite: OutgoingInvite<'_>) -> bool {
    // A click-to-dial first rings the user's own phones. But the agent of a callback, or a third party, may be an
    // outside number.
    let billing = invite.billing();
    let may_be_outside =
        billing.is_offer() || (billing.third_party().is_some() && !invite.callee.trunk().users);
    let rings_own_phones = invite.is_dialled_by_sbc() && !may_be_outside;
    invite.is_emergency() || rings_own_phones
}

/// In a transfer, the transferor pays in place of the caller, as the call's forwarder.
fn caller_pays(invite: OutgoingInvite<'_>) -> bool {
    invite.caller.trunk().is_prepaid && !invite.is_for_transfer()
}

/// The account of the caller.
fn paying_caller(cx: &dyn ServiceContext, invite: OutgoingInvite<'_>) -> Payer {
    let trunk = invite.caller.trunk();
    let Some(user) = invite.caller.user() else {
        return cx.accounts().of_trunk(trunk, invite.routed());
    };
    // Nobody has verified this phone's name, so its trunk pays.
    if !trunk.trusted && invite.is_caller_unasserted() {
        return Payer::default();
    }
    cx.accounts().of_user(trunk, user, invite.caller_id(), &claimed_numbers(invite.dialled()))
}

/// The charge of the prepaid party that has sent the call to its current target.
fn charge_of_forwarder(cx: &dyn ServiceContext, invite: OutgoingInvite<'_>) -> Option<Charge> {
    let (trunk, user) = paying_forwarder(invite)?;
    let accounts = cx.accounts();
    // No number of the INVITE is passed: they belong to the caller, whose account must not be charged.
    let payer = match (accounts.table.trunk_of_call(trunk), user) {
        (Some(phones), Some(user)) => accounts.of_user(&phones.config, user, None, &[]),
        (_, _) => Payer::default(),
    };
    Some(Charge {
        id: invite.call.id(),
        trunk: trunk.clone(),
        payer,
        is_forwarder: true,
        called: target_of(invite),
        description: None,
    })
}

/// The name of the prepaid trunk that has sent the call to its current target, and the user there.
fn paying_forwarder(invite: OutgoingInvite<'_>) -> Option<(&Arc<str>, Option<&UserId>)> {
    // A group or a queue pays only for members in other networks.
    if invite.rings_phones_of_member() {
        return None;
    }
    // A prepaid trunk pays for its redirection, also if a server redirects the call further. After a forwarding by
    // a user, only the last diversion can be such a redirection.
    let count = if invite.has_forwarder() { 1 } else { usize::MAX };
    let mut latest = invite.diversions().iter().rev().take(count);
    if let Some(trunk) = latest.find_map(|diversion| diversion.prepaid_trunk.as_ref()) {
        return Some((trunk, None));
    }
    invite.prepaid_forwarder()
}

/// The number that the call goes to now.
fn target_of(invite: OutgoingInvite<'_>) -> Box<str> {
    invite.rerouted_to().map_or_else(|| number_of(invite.routed()), Box::from)
}

fn number_of(invite: &Message) -> Box<str> {
    Box::from(&*Name::RequestUri.part(Part::User, &Draft::of(invite)))
}
