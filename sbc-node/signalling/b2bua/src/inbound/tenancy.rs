//! The tenants of the parties of a call. The gate between tenants is `registrar/tenants.rs`.

use super::originator::Originator;
use crate::call::Leg;
use crate::contract::{Billing, ReplicatedCall};
use crate::env::Cx;
use crate::media::Side;
pub(crate) use crate::message::identity::are_apart;
use crate::message::wire;
use crate::registrar::is_public_number;
use crate::routing::{Numbers, Plan, TrunkConfig};
use crate::rules::Draft;
use crate::sip::{Message, NameAddr, UriRef};
use crate::user_id::UserId;
use crate::view::CallView;

/// Sets the numbers for the target `at` of a plan, if `callee` is of another tenant. In
/// that tenant, the sender's extension belongs to somebody else.
pub(crate) fn present_caller(
    cx: &Cx<'_>,
    plan: &mut Plan,
    at: usize,
    (source, sender): (&TrunkConfig, Option<&UserId>),
    callee: &UserId,
) {
    let Some(hop) = plan.targets.get_mut(at) else { return };
    // The tenant of the plan is that of the user who forwards or transfers the call.
    let stays = plan.tenant.as_deref().map(|tenant| tenant.eq_ignore_ascii_case(callee.domain()));
    let bot_tenant = source.bot_tenant.as_deref();
    let is_foreign = are_apart(cx, sender, Some(callee))
        || bot_tenant.is_some_and(|tenant| !tenant.eq_ignore_ascii_case(callee.domain()));
    if is_foreign || stays == Some(false) {
        hop.set_apart();
    }
    if !is_foreign {
        return;
    }
    // Tenants that a route opens to each other know each other's extensions.
    let is_open = stays == Some(true);
    if is_open || hop.numbers.caller_id.is_some() || is_public_number(&hop.numbers.from) {
        hop.show_caller_id();
    } else {
        hop.hide_caller();
    }
}

/// The From of a request to a target with these numbers. Many phones have their extension in the
/// display name, which another tenant must not see.
pub(crate) fn without_extension<'a>(from: NameAddr<'a>, numbers: &Numbers) -> NameAddr<'a> {
    if !numbers.is_apart {
        return from;
    }
    let own = from.uri().ok().and_then(|uri| uri.user());
    let is_shown = own.is_some_and(|own| own != numbers.from && from.display_raw.contains(own));
    if is_shown { NameAddr::new("", from.uri_str, "") } else { from }
}

/// Replaces our own address in the Request-URI, which many phones put there, by the domain of the
/// caller's tenant, and an alias by its domain.
pub(crate) fn name_tenant(cx: &Cx<'_>, by: &Originator, message: &mut Message) {
    let (Some(registrar), Some(tenant)) = (&cx.users.registrar, by.tenant(cx)) else { return };
    let policy = registrar.policy();
    let Some((user, rest)) = message.request_uri_str().split_once('@') else { return };
    let Ok(uri) = message.request_uri() else { return };
    if !policy.serves(tenant) || !uri.is_sip() || policy.serves(uri.host()) {
        return;
    }
    let named = policy.domain_aliases.domain(uri.host());
    let tenant = if policy.serves(named) { named } else { tenant };
    let params = rest.find([';', '?']).and_then(|at| rest.get(at..)).unwrap_or("");
    let mut draft = Draft::renaming(message);
    if draft.set_request_uri(&format!("{user}@{tenant}{params}")).is_ok()
        && let Some(changed) = draft.changed()
    {
        *message = changed;
    }
}

/// Adds the facts that keep a call's parties from the logins of tenants. `callee` is the user of leg B.
pub(crate) fn note_secrets(
    cx: &Cx<'_>,
    billing: &mut Billing,
    call: CallView<'_>,
    callee: Option<&UserId>,
) {
    let first = billing.called_user.as_deref().filter(|it| Some(*it) != callee.map(UserId::aor));
    billing.has_left_tenant = are_apart(cx, first.map(UserId::new).as_ref(), callee);
    billing.is_withheld = call.is_private(Side::A);
}

/// The user of a leg that was restored from a record. Records of earlier releases lack the user: it
/// is then derived from the dialog and from the record's billing users.
pub(crate) fn user_in_record(
    cx: &Cx<'_>,
    record: &ReplicatedCall,
    side: Side,
    leg: &Leg,
) -> Option<UserId> {
    if leg.user.is_some() || !leg.trunk.config.users {
        return leg.user.clone();
    }
    let registrar = cx.users.registrar.as_ref()?;
    let billing = &record.billing;
    let uri = UriRef::parse(wire::uri_of(&leg.dialog.remote)).ok()?;
    let named = uri.user_decoded();
    // A calling phone has put its own name into From, unless it is anonymous.
    if side == Side::A && billing.transfer_of.is_none() {
        return match registrar.policy().serves(uri.host()) {
            true => Some(UserId::new(registrar.aor(&named, uri.host()))),
            false => billing.user.as_deref().map(UserId::new),
        };
    }
    // The earlier release wrote the first domain into the To of every phone that it called.
    let billed = billing.user.as_deref().or(billing.called_user.as_deref()).map(UserId::new);
    let billed = if registrar.policy().tenants { billed } else { None };
    let domain = billed.as_ref().map_or(uri.host(), UserId::domain);
    let name =
        if side == Side::B && !billing.number.is_empty() { &*billing.number } else { &*named };
    Some(UserId::new(registrar.aor(name, domain)))
}
