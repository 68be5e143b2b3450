//! Builds the routing query for a request.

use crate::b2bua::emergency::is_emergency;
use crate::b2bua::env::{Cx, Refuse, Sender};
use crate::consult::Decision;
use crate::routing::{Field, Phones, Plan, RouteQuery, Trunk};
use crate::sip::{HeaderName, Message, NameAddr, Scheme, UriRef};

/// Routes a request as its sender wrote it, or to the targets that the script has chosen. The number that we assert for a user is translated with the
/// others.
pub(crate) fn route_received(
    cx: &mut Cx<'_>,
    message: &Message,
    sender: &Sender,
    decision: &Decision,
) -> Result<Plan, Refuse> {
    let asserted = sender.asserted(message);
    let query = query(cx, message, &sender.trunk)?.asserting(asserted.as_deref());
    let query = by_user(cx, sender, query);
    let query = RouteQuery { foreign: Field::ALL, ..query };
    Ok(match decision {
        Decision::Route(to) => cx.env.routing.route_via(cx.now, &sender.trunk, &query, to)?,
        Decision::None | Decision::Reject { .. } => {
            cx.env.routing.route(cx.now, &sender.trunk, &query)?
        }
    })
}

/// Adds what is known of the user that sends a request.
pub(crate) fn by_user<'m>(
    cx: &Cx<'_>,
    sender: &'m Sender,
    query: RouteQuery<'m>,
) -> RouteQuery<'m> {
    let user = sender.user.as_deref();
    let leaves = user.map(|user| leaves_tenant(cx, user, query.ruri_host));
    let leaves_tenant = leaves.unwrap_or(query.leaves_tenant);
    RouteQuery { caller_id: sender.caller_id.as_deref(), leaves_tenant, ..query }
}

/// Whether the user `own` of a tenant calls the domain of another one.
pub(crate) fn leaves_tenant(cx: &Cx<'_>, own: &str, host: &str) -> bool {
    let domain = own.rsplit('@').next().unwrap_or_default();
    cx.env.registrar.as_ref().is_some_and(|r| r.policy().leaves_tenant(domain, host))
}

/// The routing query for a request.
pub(crate) fn query<'m>(
    cx: &Cx<'_>,
    message: &'m Message,
    trunk: &Trunk,
) -> Result<RouteQuery<'m>, Refuse> {
    let bad = |_| Refuse::new(400, "Bad Request: malformed URI");
    let ruri = message.request_uri().map_err(bad)?;
    let from = message.from().map_err(|_| Refuse::new(400, ""))?.uri().map_err(bad)?;
    let to = message.to().map_err(|_| Refuse::new(400, ""))?.uri().map_err(bad)?;
    if ruri.scheme() == Scheme::Other && ruri.service().is_none() {
        return Err(Refuse::new(416, ""));
    }
    let config = &trunk.config;
    let pai = match config.trusted || config.headers.accepts(HeaderName::PAssertedIdentity) {
        true => message.first::<NameAddr<'_>>(HeaderName::PAssertedIdentity).ok().flatten(),
        false => None,
    };
    let pai = pai.and_then(|p| p.uri().ok());
    let called = |uri: UriRef<'m>| uri.service().or(uri.user()).unwrap_or("");
    // A request to our Contact at a core registrar is for a user of that domain.
    let ruri_host = ruri.params().get("rd").unwrap_or(ruri.host());
    let event = message.header(HeaderName::Event);
    Ok(RouteQuery {
        method: message.method(),
        event: event.map(|event| event.split(';').next().unwrap_or(event).trim()),
        ruri_user: called(ruri),
        ruri_host,
        from_user: from.user().unwrap_or(""),
        from_host: from.host(),
        to_user: called(to),
        to_host: to.host(),
        pai_user: pai.and_then(|p| p.user()),
        // In the number, or as a parameter of the whole URI.
        routing_number: ruri.number_params().get("rn").or_else(|| ruri.params().get("rn")),
        phones: Phones {
            ruri: ruri.is_phone(),
            from: from.is_phone(),
            to: to.is_phone(),
            pai: pai.is_some_and(|p| p.is_phone()),
        },
        foreign: &[],
        emergency: is_emergency(message),
        unix_s: cx.unix_ms() / 1_000,
        caller_id: None,
        leaves_tenant: config.users && leaves_tenant(cx, from.host(), ruri_host),
    })
}
