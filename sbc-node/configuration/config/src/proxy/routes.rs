//! Checks the groups and routes of a node with a proxy.

use hashbrown::{HashMap, HashSet};
use sbc_contract::net::{InterfaceId, Mode};
use sbc_contract::routing::{
    GroupConfig, RouteConfig, RouteTarget, RoutingConfig, Strategy, TrunkConfig,
};
use sbc_contract::sip::Method;
use toml::Spanned;
use toml::de::DeTable;

use super::entries;
use super::keys::{self, NO_DIALOGS};
use crate::convert::Context;
use crate::directory::Directory;
use crate::{raw, route};

pub(super) const NO_PROXY: &str = "proxy is for routes between interfaces with mode = \"proxy\"";

/// `trunks` are the names of the proxy's trunks.
pub(super) fn check_groups(cx: &mut Context<'_>, file: &raw::File, trunks: &HashSet<&str>) {
    for group in file.group.iter().map(Spanned::get_ref) {
        let name = group.name.get_ref();
        let is_of_proxy = |trunk: &&Spanned<String>| trunks.contains(trunk.get_ref().as_str());
        let Some(first) = group.trunks.iter().find(is_of_proxy) else { continue };
        if let Some(other) = group.trunks.iter().find(|trunk| !is_of_proxy(trunk)) {
            let message = format!(
                "group \"{name}\" joins a proxy and a B2BUA: only \"{first}\", not \"{other}\", is on an \
                 interface with mode = \"proxy\""
            );
            cx.dependent(other.span(), message);
        }
        let counting = [
            ("max-calls", group.max_calls.is_some()),
            ("order = \"least-calls\"", group.order == Some(Strategy::LeastCalls)),
        ];
        for (key, _) in counting.into_iter().filter(|(_, is_set)| *is_set) {
            cx.problem(
                group.name.span(),
                format!("group \"{name}\" cannot have {key}: {NO_DIALOGS}"),
            );
        }
    }
}

pub(super) fn check(
    cx: &mut Context<'_>,
    file: &raw::File,
    document: &DeTable<'_>,
    routing: &RoutingConfig,
) {
    let directory = Directory::new(routing);
    let modes: HashMap<InterfaceId, Mode> =
        routing.trunks.iter().map(|trunk| (trunk.interface, trunk.mode)).collect();
    let modes_of = |interfaces: HashSet<InterfaceId>| -> HashSet<Mode> {
        interfaces.iter().filter_map(|id| modes.get(id)).copied().collect()
    };
    let groups = routing.groups.iter().map(|group| (&*group.name, group)).collect();
    let open: Vec<&TrunkConfig> = routing
        .trunks
        .iter()
        .filter(|trunk| trunk.mode == Mode::Proxy && trunk.is_open())
        .collect();
    let written = file.route.iter().zip(entries(document, "route"));
    for (route, (raw, entry)) in routing.routes.iter().zip(written) {
        let mut modes = modes_of(directory.sources(route));
        let matches = &route.matches;
        let needs_user =
            matches.for_users || !matches.users.is_empty() || !matches.tenants.is_empty();
        if needs_user && modes.contains(&Mode::B2bua) {
            modes.remove(&Mode::Proxy);
        }
        // Rows of numbers change without this check, so the routing table keeps the modes apart for them.
        if matches!(route.target, RouteTarget::To(_) | RouteTarget::Table(_)) {
            modes.extend(modes_of(directory.targets(route)));
            if modes.len() > 1 {
                cx.dependent(raw.span(), joins(route));
                continue;
            }
        }
        let relays = route.proxy.relay.is_some();
        if relays && let Some(fault) = fault_of_relay(route, &open, &modes) {
            cx.dependent(raw.span(), fault);
            continue;
        }
        let forwards =
            relays || !matches!(route.target, RouteTarget::Reject(_) | RouteTarget::OwnUri);
        let is_of_proxy = modes.contains(&Mode::Proxy);
        if is_of_proxy
            && forwards
            && let Some(fault) = opens_relay(route, &open)
        {
            cx.dependent(raw.span(), fault);
        }
        let raw = raw.get_ref();
        // Without either mode, its class has no trunk yet.
        let is_of_b2bua = modes.contains(&Mode::B2bua);
        if is_of_proxy && (forwards || !is_of_b2bua) {
            keys::check_route(cx, &route.name, entry);
        } else if is_of_b2bua && !is_of_proxy {
            check_of_b2bua(cx, raw);
        }
        let Some(options) = &raw.proxy else { continue };
        if let Some(fault) = fault_of_options(route, &groups) {
            cx.dependent(options.span(), fault);
        }
    }
}

/// A proxy checks no password, so only a route that names an open trunk may forward its requests.
fn opens_relay(route: &RouteConfig, open: &[&TrunkConfig]) -> Option<String> {
    let matches = &route.matches;
    if !matches.trunks.is_empty() {
        return None;
    }
    let trunk =
        open.iter().find(|it| matches.realms.is_empty() || matches.realms.contains(&it.realm))?;
    Some(format!(
        "route \"{}\" would relay for anybody, because it also takes trunk \"{}\" and a proxy checks no \
         password: name its trunks in source",
        route.name, trunk.name
    ))
}

/// The senders of a relay reach any host, so the route must name them, and none may stand for anybody.
fn fault_of_relay(
    route: &RouteConfig,
    open: &[&TrunkConfig],
    source_modes: &HashSet<Mode>,
) -> Option<String> {
    let name = &route.name;
    let sources = &route.matches.trunks;
    if sources.is_empty() {
        return Some(format!("route \"{name}\" relays to any host, so it needs source"));
    }
    if source_modes.contains(&Mode::B2bua) {
        return Some(joins(route));
    }
    let is_source = |trunk: &TrunkConfig| {
        sources.iter().any(|it| *it == trunk.name || trunk.class.as_deref() == Some(&**it))
    };
    let trunk = open.iter().find(|trunk| is_source(trunk))?;
    Some(format!(
        "route \"{name}\" would relay for anybody, because trunk \"{}\" takes any address",
        trunk.name
    ))
}

fn joins(route: &RouteConfig) -> String {
    let is_for_all = route.matches.trunks.is_empty() && route.matches.realms.is_empty();
    let remedy =
        if is_for_all { ". Without source or realm it takes the requests of both" } else { "" };
    format!(
        "route \"{}\" joins a proxy and a B2BUA: the interfaces of its sources and targets need the same \
         mode{remedy}",
        route.name
    )
}

fn check_of_b2bua(cx: &mut Context<'_>, raw: &raw::Route) {
    if let Some(options) = &raw.proxy {
        cx.dependent(options.span(), NO_PROXY);
    }
    for name in &raw.methods {
        if let Some(fault) = route::fault_of_method(&route::method(name), Mode::B2bua) {
            cx.dependent(name.span(), fault);
        }
    }
}

fn fault_of_options(route: &RouteConfig, groups: &HashMap<&str, &GroupConfig>) -> Option<String> {
    let options = route.proxy;
    let has_pings = options.nat_ping_s > 0;
    let for_register = [
        ("path", options.path),
        ("rewrite-contact", options.rewrite_contact),
        ("nat-ping", has_pings),
    ];
    if let Some((key, _)) = for_register.into_iter().find(|(_, is_set)| *is_set)
        && !(route.matches.takes(&Method::Register) && route.matches.events.is_empty())
    {
        return Some(format!("{key} is for REGISTER, which this route does not take"));
    }
    if options.path && options.rewrite_contact {
        return Some("leave out path or rewrite-contact: each leads to the phone".to_owned());
    }
    if options.relay.is_some() && options.parallel {
        return Some("a relay has one target, so it cannot be parallel".to_owned());
    }
    if options.stateless && has_pings {
        return Some("nat-ping needs a stateful route".to_owned());
    }
    if matches!(route.target, RouteTarget::Reject(_)) {
        return Some("a route with reject forwards nothing".to_owned());
    }
    if !options.stateless {
        return None;
    }
    if options.parallel {
        return Some("a stateless proxy cannot fork: leave out stateless or parallel".to_owned());
    }
    // RFC 3261 §16.11
    let why = unstable_choice(&route.target, groups)?;
    Some(format!(
        "a stateless route must find the same target for a retransmission and a CANCEL, but {why}"
    ))
}

/// The reason why two equal requests may get different targets.
fn unstable_choice(target: &RouteTarget, groups: &HashMap<&str, &GroupConfig>) -> Option<String> {
    let of_group = |name: &str| {
        let strategy = groups.get(name)?.strategy;
        (!strategy.is_hashing()).then(|| {
            format!(
                "group \"{name}\" has no hashing order: set order to \"call-id\", \"user\", \"domain\" \
                 or \"caller\""
            )
        })
    };
    match target {
        RouteTarget::To(name) => of_group(name),
        RouteTarget::Table(table) if table.joins_targets() => {
            Some("its prefix file has lists of targets, which have no hashing order".to_owned())
        }
        RouteTarget::Table(table) => table.names().iter().find_map(|name| of_group(name)),
        RouteTarget::Numbers => {
            Some("a number may name a group without a hashing order".to_owned())
        }
        RouteTarget::Reject(_) | RouteTarget::OwnUri => None,
    }
}
