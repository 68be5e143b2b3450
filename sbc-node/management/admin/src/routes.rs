//! `Routes`: lists the routes, and explains how a call would be routed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use hashbrown::HashMap;
use sbc_contract::RegistrarConfig;
use sbc_contract::net::{Interface, Mode};
use sbc_contract::registrar::{KnownUsers, Users, is_public_number};
use sbc_contract::routing::{
    Field, GroupConfig, Hop, Peer, PrefixTarget, RouteConfig, RouteMatch, RouteQuery, RouteTarget,
    Schedule, UserMatch,
};
use sbc_contract::sip::Method;
use sbc_contract::user_id::UserId;
use sbc_files::names::Filter;
use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::routes_server::Routes;
use sbc_record::peers::PeerNames;
use sbc_runtime::Context;
use tonic::Status;

use crate::callee;
use crate::service::service;

/// Maximum number of routes of a list, and of values of each condition in it.
const ROWS_MAX: usize = 1_000;
const VALUES_MAX: usize = 20;
const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

service! {
    Routes {
        fn list(pb::ListRoutesRequest) -> pb::ListRoutesReply = view() => Denied;
        fn explain(pb::ExplainRouteRequest) -> pb::ExplainRouteReply = view() => Denied;
    }
}

async fn list(
    context: Arc<Context>,
    request: pb::ListRoutesRequest,
) -> Result<pb::ListRoutesReply, Status> {
    let limit = match usize::try_from(request.limit) {
        Ok(0) | Err(_) => ROWS_MAX,
        Ok(limit) => limit.min(ROWS_MAX),
    };
    let filter = Filter::new(&request.filter);
    let running = context.running.load_full();
    let routing = &running.config.routing;
    let groups = routing.groups.iter().map(|group| (&*group.name, group)).collect();
    let mut reply = pb::ListRoutesReply::default();
    for (place, route) in (1..).zip(&routing.routes) {
        let route = pb::RouteInfo { place, ..describe(route, &groups, &filter) };
        let values = route.conditions.iter().flat_map(|condition| &condition.values);
        let names = [&route.name, &route.target, &route.control].into_iter().chain(&route.members);
        if !names.chain(values).any(|text| filter.fits(text)) {
            continue;
        }
        if reply.total >= u64::from(request.offset) && reply.routes.len() < limit {
            reply.routes.push(route);
        }
        reply.total += 1;
    }
    Ok(reply)
}

fn describe(
    route: &RouteConfig,
    groups: &HashMap<&str, &GroupConfig>,
    filter: &Filter,
) -> pb::RouteInfo {
    let mut info = pb::RouteInfo {
        name: route.name.to_string(),
        strip: u32::try_from(route.strip).unwrap_or(u32::MAX),
        prepend: route.prefix.to_string(),
        control: route.control.as_deref().unwrap_or_default().to_owned(),
        redirects: route.redirect.is_some(),
        ..Default::default()
    };
    for (key, mut values) in conditions(&route.matches) {
        let total = u64::try_from(values.len()).unwrap_or(u64::MAX);
        values.sort_by_cached_key(|value| !filter.fits(value));
        values.truncate(VALUES_MAX);
        info.conditions.push(pb::RouteCondition { key, values, total });
    }
    match &route.target {
        RouteTarget::Reject(status) => info.reject = u32::from(*status),
        RouteTarget::OwnUri => {}
        // No trunk or group can have this name.
        RouteTarget::Numbers => "(numbers)".clone_into(&mut info.target),
        RouteTarget::To(name) => {
            info.target = name.to_string();
            let members = groups.get(&**name).into_iter().flat_map(|group| &group.members);
            info.members = members.map(|member| member.trunk.to_string()).collect();
        }
        RouteTarget::Table(table) => {
            info.prefixes = u64::try_from(table.len()).unwrap_or(u64::MAX);
            let rejects = table.entries().iter().any(|entry| entry.target == PrefixTarget::Reject);
            let names = table.names().iter().map(|name| &**name);
            let targets = names.chain(rejects.then_some("reject"));
            info.members = texts(targets.collect::<BTreeSet<_>>());
        }
    }
    info
}

/// The conditions that are set, by their keys in the configuration.
fn conditions(matches: &RouteMatch) -> Vec<(String, Vec<String>)> {
    let RouteMatch {
        trunks,
        realms,
        ruri,
        from,
        to,
        methods,
        events,
        domains,
        from_domains,
        users,
        tenants,
        for_users,
        schedule,
    } = matches;
    let lists = [
        ("source", texts(trunks)),
        ("realm", texts(realms)),
        ("methods", texts(methods)),
        ("events", texts(events)),
        ("domain", texts(domains)),
        ("from-domain", texts(from_domains)),
        ("user", texts(users)),
        ("tenant", texts(tenants)),
        ("for-users", for_users.then(|| "true".to_owned()).into_iter().collect()),
        ("hours", schedule.iter().filter_map(hours).collect()),
        ("days", schedule.iter().flat_map(days).collect()),
    ];
    let mut all = Vec::from(lists.map(|(key, values)| (key.to_owned(), values)));
    for (key, user) in [("ruri", ruri), ("from", from), ("to", to)] {
        match user {
            Some(UserMatch::Prefix(prefixes)) => all.push((key.to_owned(), texts(prefixes))),
            Some(UserMatch::Regex(regex)) => all.push((format!("{key}-regex"), texts([regex]))),
            None => {}
        }
    }
    all.retain(|(_, values)| !values.is_empty());
    all
}

fn texts(values: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
    values.into_iter().map(|value| value.to_string()).collect()
}

fn hours(schedule: &Schedule) -> Option<String> {
    let [from, until] = [schedule.from, schedule.until];
    let is_all_day = from == 0 && until % (24 * 60) == 0;
    (!is_all_day)
        .then(|| format!("{:02}:{:02}-{:02}:{:02}", from / 60, from % 60, until / 60, until % 60))
}

fn days(schedule: &Schedule) -> Vec<String> {
    if schedule.days == Schedule::ALL_DAYS {
        return Vec::new();
    }
    let chosen = DAYS.iter().enumerate().filter(|(bit, _)| schedule.days & (1 << bit) != 0);
    texts(chosen.map(|(_, day)| day))
}

fn target(names: &PeerNames, hop: Hop, mut notes: Vec<String>) -> pb::RouteTarget {
    let peer = hop.trunk.config.peers.get(hop.peer).map(|Peer { host, port, .. }| match port {
        Some(port) => format!("{host}:{port}"),
        None => host.to_string(),
    });
    let gateway = names.gateway(hop.trunk.name());
    notes.extend(gateway.map(|it| format!("that is the {} at {}", it.kind.as_str(), it.address())));
    let peer = gateway.map(|gateway| gateway.address().to_owned()).or(peer);
    pb::RouteTarget {
        trunk: hop.trunk.name().to_string(),
        called: hop.numbers.ruri,
        caller: hop.numbers.from,
        peer: peer.unwrap_or_default(),
        notes,
    }
}

/// A sentence about a trunk whose `from-user` replaces the caller in From.
fn describe_from_user(hop: &Hop) -> Option<String> {
    let config = &hop.trunk.config;
    let user = config.own_user(config.dialect.from_user.as_ref()?, &hop.numbers.from);
    (user != hop.numbers.from).then(|| format!("from-user puts {user} in From instead"))
}

/// The party whose call `route explain` follows.
#[derive(Default)]
struct Sender {
    user: Option<UserId>,
    /// That of the user, or of the call that a trunk transfers.
    tenant: Option<String>,
    /// A sentence about a tenant that the request does not name.
    remark: Option<String>,
}

impl Sender {
    fn of(
        registrar: &RegistrarConfig,
        is_phone: bool,
        request: &pb::ExplainRouteRequest,
    ) -> Result<Sender, Status> {
        let RegistrarConfig { policy, users, .. } = registrar;
        let pb::ExplainRouteRequest { called, caller, tenant, .. } = request;
        let tenant = Some(tenant.to_ascii_lowercase()).filter(|tenant| !tenant.is_empty());
        if let Some(tenant) = tenant.as_ref().filter(|it| !policy.tenants || !policy.serves(it)) {
            return Err(Status::invalid_argument(format!("{tenant:?} is not a tenant here")));
        }
        if is_phone && !caller.is_empty() {
            let name = match tenant.as_ref().filter(|_| !caller.contains('@')) {
                Some(tenant) => Ok(format!("{caller}@{tenant}")),
                None => policy.qualify(users, caller),
            };
            let user = UserId::new(name.map_err(|e| Status::invalid_argument(e.to_string()))?);
            let own = policy.tenant_of(Some(&user)).map(str::to_owned);
            if tenant.is_some() && tenant != own {
                return Err(Status::invalid_argument(format!("{caller:?} is not of that tenant")));
            }
            return Ok(Sender { user: Some(user), tenant: own, remark: None });
        }
        // Only a tenant reaches an extension, so the routes of nobody's call would deny that it exists.
        let is_open = tenant.is_none() && policy.tenants && !is_public_number(called);
        let has_it = |domain: &&str| match called.split_once('@') {
            Some((_, host)) => is_phone && host.eq_ignore_ascii_case(domain),
            None => users.knows(&format!("{called}@{domain}")),
        };
        let mut holders = policy.domains.iter().map(|domain| &**domain).filter(has_it);
        // A route's `tenant` matches the domain of the user, so a phone's call needs one.
        let somebody = |tenant: &str| UserId::new(format!("anonymous@{tenant}"));
        let Some(first) = holders.next().filter(|_| is_open) else {
            let user = tenant.as_deref().filter(|_| is_phone).map(somebody);
            return Ok(Sender { user, tenant, remark: None });
        };
        if !is_phone {
            let remark = format!(
                "{called} is an extension of {first}: name the tenant to follow a transfer of its call"
            );
            return Ok(Sender { remark: Some(remark), ..Sender::default() });
        }
        let remark = format!("no caller or tenant is named, so this is a call within {first}");
        Ok(Sender {
            user: Some(somebody(first)),
            tenant: Some(first.to_owned()),
            remark: Some(remark),
        })
    }
}

/// The `caller-id` of a configured user, who is named by login, address of record or alias.
fn caller_id_of<'a>(users: &'a Users, name: &str) -> Option<&'a str> {
    let user = users.get(name).or_else(|| users.owner(users.resolve(name)))?;
    user.caller_id.as_deref()
}

/// Whether a host is an advertised address, an advertised name or an alias of an interface.
fn has_name(interface: &Interface, host: &str) -> bool {
    let advertised = interface.listeners.iter().map(|listener| &listener.advertise_host);
    let mut names = advertised.chain(interface.aliases.iter().map(|(alias, _)| alias));
    names.any(|name| name.to_string().eq_ignore_ascii_case(host))
}

async fn explain(
    context: Arc<Context>,
    request: pb::ExplainRouteRequest,
) -> Result<pb::ExplainRouteReply, Status> {
    let running = context.running.load_full();
    let table = &running.core.routing;
    let trunk = table.trunk_by_name(&request.trunk);
    let trunk = trunk.ok_or_else(|| Status::not_found(format!("no trunk {:?}", request.trunk)))?;
    let method = (!request.method.is_empty()).then(|| Method::new(&request.method));
    // A front needs the users to find their cells.
    let is_proxied = trunk.config.mode == Mode::Proxy && running.config.routing.fleet.is_none();
    let registrar = running.config.registrar.as_ref().filter(|_| !is_proxied);
    let (caller, caller_host) = request.caller.split_once('@').unwrap_or((&request.caller, ""));
    let (called, host) = request.called.split_once('@').unwrap_or((&request.called, ""));
    let bot_tenant = trunk.config.bot_tenant.as_deref();
    let Sender { user, tenant, remark } = match registrar {
        Some(_) if bot_tenant.is_some() => {
            Sender { tenant: bot_tenant.map(str::to_owned), ..Sender::default() }
        }
        Some(registrar) => Sender::of(registrar, trunk.config.users, &request)?,
        None => Sender::default(),
    };
    let own_tenant = tenant.as_deref().filter(|_| trunk.config.users).or(bot_tenant);
    let is_served = registrar.is_some_and(|registrar| registrar.policy.serves(host));
    // Routing presents the caller ID and translates it, as it does for a call. A proxy keeps From.
    let caller_id = match (registrar, &user) {
        (Some(registrar), Some(user)) if trunk.config.mode == Mode::B2bua => {
            caller_id_of(&registrar.users, user.aor())
        }
        _ => None,
    };
    let query = RouteQuery {
        known_users: registrar.map(|own| KnownUsers { policy: &own.policy, users: &own.users }),
        method: method.as_ref(),
        event: Some(&*request.event).filter(|event| !event.is_empty()),
        call_id: &request.call_id,
        // A REGISTER names its user only in To (RFC 3261 §10.2).
        ruri_user: if method == Some(Method::Register) { "" } else { called },
        from_user: user.as_ref().map_or(caller, UserId::name),
        from_host: caller_host,
        caller_id,
        ruri_host: own_tenant.filter(|_| !is_served).unwrap_or(host),
        user: user.as_ref(),
        tenant: own_tenant,
        scope: tenant.as_deref(),
        leaves_tenant: is_served && own_tenant.is_some_and(|own| !own.eq_ignore_ascii_case(host)),
        is_local: running.config.interfaces.iter().any(|interface| has_name(interface, host)),
        to_user: called,
        foreign: Field::ALL,
        unix_s: if request.at_s == 0 { unix_ms() / 1_000 } else { request.at_s },
        ..RouteQuery::default()
    };
    let explanation = table.explain(Instant::now(), trunk, &query);
    let redirection = explanation.is_redirected.then(|| (302, "Moved Temporarily".to_owned()));
    let (status, reason) = explanation.refusal.or(redirection).unwrap_or_default();
    let with_notes = |mut hop: Hop| {
        if is_proxied {
            // Only the Request-URI is translated.
            caller.clone_into(&mut hop.numbers.from);
        }
        // Routing leaves a withheld number in From. The B2BUA makes From anonymous later, when it writes the
        // INVITE for an untrusted trunk, so the explanation has to do the same.
        if hop.numbers.withheld && !hop.trunk.config.trusted {
            "anonymous".clone_into(&mut hop.numbers.from);
        }
        let registrar = running.core.registrar.as_ref().filter(|_| hop.trunk.config.users);
        let notes = registrar.map(|own| callee::notes(own, table, &query, &hop.numbers.ruri));
        let mut notes = notes.unwrap_or_default();
        if trunk.config.mode == Mode::B2bua {
            notes.extend(describe_from_user(&hop));
        }
        target(&running.config.peer_names, hop, notes)
    };
    Ok(pb::ExplainRouteReply {
        steps: remark.into_iter().chain(explanation.steps).collect(),
        route: explanation.route.as_deref().unwrap_or_default().to_owned(),
        targets: explanation.targets.into_iter().map(with_notes).collect(),
        status: status.into(),
        reason,
    })
}

#[cfg(test)]
mod tests {
    use sbc_contract::registrar::User;

    use super::*;

    #[test]
    fn a_caller_id_is_found_by_login_address_and_alias() {
        let mut users = Users::default();
        let caller_id = Some("+4930555000".into());
        let aors = vec!["101@a.example".into()];
        assert!(users.insert("101", User { aors, caller_id, ..User::default() }));
        assert!(users.alias("desk@a.example", "101@a.example"));
        for name in ["101", "101@a.example", "desk@a.example"] {
            assert_eq!(caller_id_of(&users, name), Some("+4930555000"), "{name}");
        }
        assert_eq!(caller_id_of(&users, "102"), None);
    }

    #[test]
    fn a_route_names_its_conditions_by_their_keys_with_the_values_that_fit_first() {
        let prefixes = (100..200).map(|prefix| format!("+49{prefix}").into()).collect();
        let route = RouteConfig {
            name: "nights".into(),
            matches: RouteMatch {
                ruri: Some(UserMatch::Prefix(prefixes)),
                schedule: Some(Schedule { days: 0b110_0000, from: 22 * 60, until: 6 * 60 + 30 }),
                ..RouteMatch::default()
            },
            target: RouteTarget::Reject(403),
            strip: 0,
            prefix: "".into(),
            control: None,
            redirect: None,
            proxy: Default::default(),
        };
        let info = describe(&route, &HashMap::new(), &Filter::new("49177"));
        let first =
            |own: &pb::RouteCondition| format!("{} {} {}", own.key, own.values[0], own.total);
        let conditions: Vec<String> = info.conditions.iter().map(first).collect();
        assert_eq!(conditions, ["hours 22:00-06:30 1", "days sat 2", "ruri +49177 100"]);
        assert_eq!((info.conditions[2].values.len(), info.reject), (VALUES_MAX, 403));
    }
}
