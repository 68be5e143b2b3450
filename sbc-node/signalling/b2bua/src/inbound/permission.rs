//! The gate that every call and message passes, whatever its [`Initiation`]: the rules of its [`Owner`].
//!
//! ```text
//! route:  lock and removal ─ barring of the party whose call it is ─ routes of the owner, in its tenant
//! admit:  limits of trunk, node, user and number ─ fraud profiles
//! ```
//!
//! No other file of the core asks the routes or these limits. `tests/tidy/layers.rs` checks that, and names
//! the three that address a trunk directly. Credit is asked for where each INVITE leaves (`setup/services.rs`).

use std::sync::Arc;
use std::time::Duration;

use super::originator::Originator;
use crate::call::{Client, FraudEntry, Initiation, Leg, Outsider, Owner};
use crate::consult::{Decision, RedirectTo};
use crate::contract::{Billing, QueueOutcome};
use crate::env::{Cx, Refuse};
use crate::grounds::{Barred, Grounds, LimitReached};
use crate::media::Side;
use crate::message::ims;
use crate::registrar::KnownUsers;
use crate::routing::{
    Caller, Claims, CountedIn, Field, FromNames, Permit, Plan, Reject, RejectCause, RouteQuery,
    Trunk,
};
use crate::sip::Method;
use crate::user_id::UserId;

impl Originator {
    /// Routes a request of this party, or follows the decision of the script or an application.
    pub(crate) fn route(
        &self,
        cx: &mut Cx<'_>,
        initiation: Initiation,
        query: &RouteQuery<'_>,
        decision: &Decision,
    ) -> Result<Plan, Refuse> {
        if let Some(seen) = &mut cx.env.initiations {
            seen.push(initiation);
        }
        let config = cx.env.config.registrar.as_ref();
        let known_users = config.map(|own| KnownUsers { policy: &own.policy, users: &own.users });
        let scope = self.owner().outsider.as_ref().and_then(|outsider| outsider.tenant.as_deref());
        let query = &RouteQuery { known_users, scope, ..*query };
        if let Err(refuse) = self.check_owner(cx, initiation, query, decision)
            && !cx.env.routing.table().is_emergency_call(self.trunk(), query)
        {
            return Err(refuse);
        }
        let routing = &mut cx.env.routing;
        let mut plan = match decision {
            Decision::None | Decision::Redirect(RedirectTo::Routed, _) => {
                routing.route(cx.now, self.trunk(), query)?
            }
            Decision::Route(to) | Decision::Redirect(RedirectTo::Chosen(to), _) => {
                routing.route_via(cx.now, self.trunk(), query, to)?
            }
            Decision::Redirect(RedirectTo::OwnUri, _) => {
                match Plan::by_script(self.trunk(), query) {
                    Some(mut plan) => {
                        plan.emergency |= routing.table().is_emergency(query.ruri_user);
                        plan
                    }
                    None => routing.route(cx.now, self.trunk(), query)?,
                }
            }
            Decision::Reject { status, reason } => {
                let cause = Some(RejectCause::Script);
                return Err(Refuse { cause, ..Refuse::new(*status, reason) });
            }
        };
        // A trunk keeps its own routes when it transfers a call, but finds users as the call's tenant does.
        if plan.tenant.is_none() {
            plan.tenant = self.scope(cx).map(Into::into);
        }
        if self.trunk().config.users && !ims::mark_targets(&mut plan, self.ims_caller()) {
            return Err(Refuse::new(403, "Register First"));
        }
        Ok(plan)
    }

    /// Whether a lock or a removal stops an act that asks no route.
    pub(crate) fn is_shut_out(&self, cx: &mut Cx<'_>, initiation: Initiation) -> bool {
        if let Some(seen) = &mut cx.env.initiations {
            seen.push(initiation);
        }
        self.check_lock(cx, initiation, &Method::Invite).is_err()
    }

    fn check_owner(
        &self,
        cx: &Cx<'_>,
        initiation: Initiation,
        query: &RouteQuery<'_>,
        decision: &Decision,
    ) -> Result<(), Refuse> {
        self.check_lock(cx, initiation, query.method.unwrap_or(&Method::Invite))?;
        // No route bars a target that the script or an application has chosen.
        if let Some(outsider) = &self.owner().outsider
            && decision.follows_routes()
        {
            check_barring(cx, outsider, query)?;
        }
        Ok(())
    }

    /// Refuses the act of a user that is locked or removed. A password proves nothing here: the request may
    /// be part of an older call, come from an application, or have a method that is not challenged.
    fn check_lock(
        &self,
        cx: &Cx<'_>,
        initiation: Initiation,
        method: &Method,
    ) -> Result<(), Refuse> {
        let (trunk, user) = match self.owner().client() {
            Some(client) => (&client.trunk, client.is_present.then_some(&client.user)),
            None => (self.trunk(), self.user()),
        };
        let (Some(config), Some(user)) = (&cx.env.config.registrar, user) else { return Ok(()) };
        if !initiation.needs_login() || !trunk.config.users || config.may_act(user, method) {
            return Ok(());
        }
        let mut about = Grounds::of_note(format!("user {user} is locked or removed"));
        about.barred = Some(Barred::Locked);
        Err(Refuse { cause: Some(RejectCause::Blocked), about, ..Refuse::new(403, "") })
    }
}

/// Refuses a transfer by somebody else that the routes bar for the party whose call it is. A bot obeys all
/// that is barred for its client. The peer of a trunk pays itself, and obeys the routes that name the tenant.
fn check_barring(cx: &Cx<'_>, outsider: &Outsider, query: &RouteQuery<'_>) -> Result<(), Reject> {
    let tenant = outsider.tenant.as_deref();
    let barring = |trunk: &Trunk, user: &UserId| {
        // The phones' routes know the own tenant by its domain, and a REFER has our address.
        let is_served = query.known_users.is_some_and(|known| known.policy.serves(query.ruri_host));
        let ruri_host = if is_served { query.ruri_host } else { user.domain() };
        let (user, from_names) = (Some(user), FromNames::Other);
        let query = RouteQuery { user, from_names, tenant, ruri_host, foreign: &[], ..*query };
        // The number counts as if the user had dialled it, and as it is if that is international.
        let dialled = RouteQuery { foreign: &[Field::RequestUri], ..query };
        let forms = [Some(dialled), query.ruri_user.starts_with('+').then_some(query)];
        forms.iter().flatten().find_map(|form| cx.env.routing.table().barring(trunk, form))
    };
    let found = match (outsider.client.as_deref(), tenant.zip(first_trunk(cx))) {
        (Some(Client { trunk, user, .. }), _) => barring(trunk, user),
        (None, Some((tenant, phones))) => barring(phones, &UserId::new(format!("@{tenant}")))
            .filter(|reject| reject.about.barred.is_some()),
        (None, None) => None,
    };
    found.map_or(Ok(()), Err)
}

/// The first trunk of the phones. It has the rules for a user that no phone stands for.
pub(crate) fn first_trunk<'a>(cx: &'a Cx<'_>) -> Option<&'a Arc<Trunk>> {
    let names = &cx.env.config.registrar.as_ref()?.trunks;
    names.first().and_then(|name| cx.env.routing.table().trunk_by_name(name))
}

/// The trunk of the user that has forwarded or transferred a call.
pub(crate) fn trunk_of_payer<'a>(cx: &'a Cx<'_>, billing: &Billing) -> Option<&'a Arc<Trunk>> {
    let own = billing.user_trunk.as_deref();
    own.and_then(|name| cx.env.routing.table().trunk_by_name(name)).or_else(|| first_trunk(cx))
}

/// A call to `number` as the limits see it, if `user` pays for it.
pub(crate) fn caller<'a>(cx: &Cx<'_>, user: Option<&'a str>, number: &'a str) -> Caller<'a> {
    let is_service = user.is_some_and(|user| cx.is_service_address(user));
    Caller { user, number, is_service, ..Caller::default() }
}

/// The same for a call that `owner` sends on. Without one, the call counts for its caller already.
pub(crate) fn forwarder<'a>(cx: &Cx<'_>, owner: Option<&'a Owner>, plan: &'a Plan) -> Caller<'a> {
    let user = owner.and_then(Owner::payer).map(UserId::aor);
    let is_successor = owner.and_then(Owner::client).is_some();
    Caller { is_successor, ..caller(cx, user, plan.called()) }
}

/// Counts a call in its limits, and in the fraud profiles as one of `account`.
pub(crate) fn admit(
    cx: &Cx<'_>,
    caller: &Caller<'_>,
    account: &str,
    plan: &Plan,
    claims: &mut Claims,
) -> Result<(Permit, Option<FraudEntry>), Refuse> {
    let permit = cx.env.routing.admit_call(cx.now, caller, plan.emergency, claims)?;
    Ok((permit, check_fraud(cx, account, plan)?))
}

/// Counts a text for an SMSC in the rates of its owner and its number.
pub(crate) fn limit_text(cx: &Cx<'_>, owner: &Owner, plan: &Plan) -> Result<(), Refuse> {
    if plan.emergency {
        return Ok(());
    }
    let user = owner.payer().map(UserId::aor);
    let caller = Caller { trunk: Some(&*owner.trunk), ..caller(cx, user, plan.called()) };
    Ok(cx.env.routing.table().admit_text(cx.now, &caller)?)
}

/// Counts a call that was admitted before, here or on another node. No limit refuses it.
pub(crate) fn count(cx: &Cx<'_>, user: Option<&str>, number: &str) -> Option<Permit> {
    count_caller(cx, &caller(cx, user, number))
}

fn count_caller(cx: &Cx<'_>, caller: &Caller<'_>) -> Option<Permit> {
    cx.env.routing.admit_call(cx.now, caller, true, &mut Claims::default()).ok()
}

/// Like [`count`], for the user that pays for a call with leg `b`. A parked call counts for the domain of the user
/// that has parked it, but not for that user.
pub(crate) fn count_payer(cx: &Cx<'_>, billing: &Billing, b: &Leg, number: &str) -> Option<Permit> {
    let number = b.outbound().map_or(number, |outbound| &outbound.number);
    let mut payer = caller(cx, billing.user.as_deref(), number);
    if billing.transfer_of.is_some()
        && b.trunk.config.is_waiting_room()
        && b.user.as_ref().is_some_and(|room| cx.is_park_slot(room.aor()))
    {
        payer.counted_in = CountedIn::Domain;
    }
    count_caller(cx, &payer)
}

/// Counts a leg A in the limits by prefix, if the SBC has called it before a transfer.
pub(crate) fn count_transferee(cx: &Cx<'_>, a: &Leg) -> Option<Permit> {
    count(cx, None, &a.outbound()?.number)
}

/// Like [`count`], for the user that has answered the ring-back of a call that it had parked. The call counts
/// for the domain already, as one of the slot.
pub(crate) fn count_parker(cx: &Cx<'_>, billing: &Billing) -> Option<Permit> {
    let entry = billing.queue.as_ref().filter(|entry| entry.outcome == QueueOutcome::Offer)?;
    if billing.is_picked_up || !cx.is_park_slot(&entry.queue) {
        return None;
    }
    let parker = caller(cx, Some(entry.agent.as_deref()?), "");
    count_caller(cx, &Caller { counted_in: CountedIn::User, ..parker })
}

/// Like [`count`], for the user that has picked a call up or has taken its ring-back, on leg `b`.
pub(crate) fn count_picker(cx: &Cx<'_>, billing: &Billing, b: &Leg) -> Option<Permit> {
    if !billing.is_picked_up {
        return count_parker(cx, billing);
    }
    count(cx, Some(b.user.as_ref()?.aor()), "")
}

/// Reports a call to the fraud profiles, and refuses it if they block it. `account` is a user or a trunk.
pub(crate) fn check_fraud(
    cx: &Cx<'_>,
    account: &str,
    plan: &Plan,
) -> Result<Option<FraudEntry>, Refuse> {
    let Some(guard) = cx.env.config.guard.as_ref().filter(|guard| guard.watches_calls()) else {
        return Ok(None);
    };
    let number = plan.called();
    let found = guard.call_started(cx.now, cx.unix_ms(), account, number);
    if let Some(found) = found.filter(|found| found.block && !plan.emergency) {
        guard.call_ended(cx.now, account, number, Duration::ZERO);
        let owner = format!("fraud profile {}", found.profile);
        let limit = |value| LimitReached::new(found.kind.as_str(), value, owner.clone());
        let about = Grounds::of_limit(owner.clone(), found.critical.map(limit));
        return Err(Refuse { cause: Some(RejectCause::Fraud), about, ..Refuse::new(403, "") });
    }
    Ok(Some(FraudEntry {
        user: account.into(),
        number: number.into(),
        talked: Duration::ZERO,
        side: Side::B,
    }))
}
