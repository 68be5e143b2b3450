//! Finds the user or list that a SUBSCRIBE, PUBLISH, MESSAGE or MWI NOTIFY is addressed to.
//!
//! A request that is not recognised here follows its route. If that led to a user's phones, the request
//! would bypass the user's presence rules. So every form of address that reaches the phones must be
//! recognised, including a number that only translation or the script turns into the user's.

use crate::env::{Cx, Incoming, Sender};
use crate::inbound::originator::Originator;
use crate::message::wire;
use crate::presence::Package;
use crate::registrar::dialled_name;
use crate::routing::Plan;
use crate::service;
use crate::setup::users;
use crate::sip::{Message, Method};

/// The address of record that a request is for; `None` if the SBC does not serve it. `route_to_phones`
/// is the routed request with its plan, if all targets are phones.
pub(super) fn addressee(
    cx: &Cx<'_>,
    incoming: &Incoming<'_>,
    sender: &Sender,
    route_to_phones: Option<(&Message, &Plan)>,
) -> Option<Box<str>> {
    let request = incoming.message;
    let named = named_by_uri(cx, incoming, sender);
    let routed = route_to_phones.and_then(|(request, plan)| named_by_route(cx, request, plan));
    let wants_mwi = request.method() == Some(&Method::Subscribe)
        && Package::of(request) == Some(Package::Summary);
    let users = &cx.env.config.registrar.as_ref()?.users;
    let (aor, is_speed_dial) = match (named, routed) {
        (Some((aor, false)), Some(routed)) if !is_known(cx, request, &aor) => (routed, false),
        (Some(named), _) => named,
        (None, routed) => (routed?, false),
    };
    // A phone may subscribe to the number of its voicemail key. It gets the mailbox of its own user.
    if wants_mwi && sender.trunk.config.users && !users.knows(&aor) {
        let dialling = sender.aor(request)?;
        let own = users.resolve(&dialling);
        let is_served = cx.users.registrar.as_ref()?.policy().serves(domain_of(own));
        return (is_served && is_user(cx, own)).then(|| own.into());
    }
    (is_speed_dial || is_known(cx, request, &aor)).then(|| aor.into())
}

/// The address that the Request-URI names, and whether it is the target of a speed dial.
pub(super) fn named_by_uri(
    cx: &Cx<'_>,
    incoming: &Incoming<'_>,
    sender: &Sender,
) -> Option<(String, bool)> {
    let registrar = cx.users.registrar.as_ref()?;
    let policy = registrar.policy();
    let request = incoming.message;
    let uri = request.request_uri().ok()?;
    // A core registrar serves its own users.
    if policy.upstream_of(uri.host()).is_some() {
        return None;
    }
    let by = Originator::of_sender(sender, request, None);
    let tenant = by.tenant(cx);
    let listener = cx.listener(&wire::hop_of_flow(&incoming.flow));
    let is_advertised = listener.is_some_and(|l| l.advertise_host.to_string() == uri.host());
    if !is_advertised && !registrar.is_local(tenant, &uri) {
        return None;
    }
    let name = dialled_name(&uri);
    let dialling = sender.aor(request);
    let speed_dial = policy.speed_dials.number(dialling.as_deref().unwrap_or_default(), &name);
    // `across-domains` opens other tenants to watchers that name their domain.
    let is_open = request.method() == Some(&Method::Subscribe)
        && cx.users.presence.as_ref()?.policy().across_domains
        && policy.is_own_host(uri.host());
    let tenant = if is_open { None } else { tenant };
    let (aor, _) = registrar.in_tenant(tenant, speed_dial.unwrap_or(&name), &uri).ok()?;
    Some((aor, speed_dial.is_some()))
}

/// The user whose phones would get the request, by the same lookup that relaying uses.
fn named_by_route(cx: &Cx<'_>, request: &Message, plan: &Plan) -> Option<String> {
    let aor = users::lookup_of(cx, request, plan, plan.targets.first()?).ok()?.aor;
    let policy = cx.users.registrar.as_ref()?.policy();
    policy.upstream_of(domain_of(&aor)).is_none().then_some(aor)
}

/// Whether an address is a user, a resource list, or the key of an agent that the request watches.
fn is_known(cx: &Cx<'_>, request: &Message, aor: &str) -> bool {
    let is_list = cx.users.presence.as_ref().is_some_and(|it| it.members_of(aor).is_some());
    let watches = request.method() == Some(&Method::Subscribe);
    is_user(cx, aor)
        || is_list
        || (watches && service::find(cx, |it| it.is_blf_on(cx, aor)).is_some())
}

fn is_user(cx: &Cx<'_>, aor: &str) -> bool {
    let (Some(registrar), Some(config)) = (&cx.users.registrar, &cx.env.config.registrar) else {
        return false;
    };
    // Without a list of users, everybody who registers is one.
    config.users.is_empty() || registrar.remote().is_some() || config.users.knows(aor)
}

fn domain_of(aor: &str) -> &str {
    aor.rsplit('@').next().unwrap_or_default()
}
