//! Groups and routes, and the check that the routing table builds from them.

use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use hashbrown::HashMap;
use sbc_base::cidr::Networks;
use sbc_contract::net::Mode;
use sbc_contract::routing::{
    BuildErrorKind, GroupConfig, Item, Member, PrefixTable, RedirectExtra, RedirectWith,
    RouteConfig, RouteMatch, RouteTarget, RoutingConfig, Schedule, Strategy, Table, TrunkConfig,
    UserMatch,
};
use sbc_contract::sip::{Method, is_token, unescaped};
use toml::Spanned;

use super::convert::Context;
use super::value::Pattern;
use super::{Document, prefixes, raw, schedule};

/// The methods of requests that are routed.
pub(super) const ROUTED: [Method; 7] = [
    Method::Invite,
    Method::Message,
    Method::Subscribe,
    Method::Publish,
    Method::Notify,
    Method::Refer,
    Method::Options,
];
/// The methods of requests with an Event header.
pub(super) const WITH_EVENT: [Method; 3] = [Method::Subscribe, Method::Publish, Method::Notify];

/// The prefix files that were read, by path and `bare-numbers`. Routes that name one file share it.
type Tables<'f> = HashMap<(&'f Path, bool), (Arc<PrefixTable>, bool)>;

/// Groups and routes of the file; the rest of the routing configuration stays at its default.
pub(super) fn convert(cx: &mut Context<'_>, file: &raw::File) -> RoutingConfig {
    let groups = file.group.iter().map(|g| group(cx, g.get_ref())).collect();
    let mut tables = Tables::new();
    let routes = file.route.iter().enumerate();
    // `proxy/routes.rs` finds the routes of such a node that belong to its B2BUA.
    let mode = if file.has_proxy_routes() { Mode::Proxy } else { Mode::B2bua };
    let routes = routes.map(|(index, r)| route(cx, index, r, mode, &mut tables)).collect();
    let provisioned = file.group.iter().filter(|g| cx.document(&g.span()) == Document::Provisioned);
    let spare_groups = provisioned.map(|g| g.get_ref().name.get_ref().as_str().into()).collect();
    RoutingConfig { groups, spare_groups, routes, ..RoutingConfig::default() }
}

/// Reports what only the whole table shows: unknown names, unreachable groups, shared sources.
pub(super) fn check(cx: &mut Context<'_>, file: &raw::File, routing: &RoutingConfig) {
    let Err(errors) = Table::build(routing.clone(), None, Instant::now()) else {
        check_provisioned_tls(cx, file);
        return check_provisioned_sources(cx, file, &routing.trunks);
    };
    for error in errors {
        if let Item::Trunk(index) = error.item
            && let Some((span, message)) = super::internal::name_clash(file, index)
        {
            cx.dependent(span, message);
            continue;
        }
        let span = match error.item {
            Item::Trunk(i) => file.trunk.get(i).map(|t| match error.kind {
                BuildErrorKind::DuplicateName(_) => t.get_ref().name.span(),
                _ => sources_span(t),
            }),
            Item::Group(i) => file.group.get(i).map(|g| group_span(g, &error.kind)),
            Item::Route(i) => file.route.get(i).map(|r| route_span(r, &error.kind)),
        };
        cx.dependent(span.unwrap_or(0..0), error.to_string());
    }
}

/// Refuses provisioned trunks that share an address with a trunk of the operator. The narrower source
/// wins, so a portal could otherwise take a carrier's calls by naming its address with a port.
fn check_provisioned_sources(cx: &mut Context<'_>, file: &raw::File, trunks: &[TrunkConfig]) {
    let all = file.trunk.iter().zip(trunks);
    let (provisioned, own): (Vec<_>, Vec<_>) =
        all.partition(|(raw, _)| cx.document(&raw.span()) == Document::Provisioned);
    let mut owners = HashMap::new();
    let mut nets: HashMap<_, Vec<_>> = HashMap::new();
    for (_, trunk) in own {
        // A trunk for all addresses is meant to get only what no other has.
        for source in trunk.effective_sources().into_iter().filter(|s| s.net.prefix_len() > 0) {
            owners.entry((trunk.interface, source.net)).or_insert((source, &trunk.name));
            nets.entry(trunk.interface).or_default().push(source.net);
        }
    }
    let taken: HashMap<_, _> = nets.into_iter().map(|(id, all)| (id, Networks::new(all))).collect();
    for (raw, trunk) in provisioned {
        let Some(taken) = taken.get(&trunk.interface) else { continue };
        for source in trunk.effective_sources() {
            // The table takes the very same source only from a second account, and leaves it with the
            // first.
            if owners.get(&(trunk.interface, source.net)).is_some_and(|(own, _)| *own == source) {
                continue;
            }
            let shared = taken.overlapping(&source.net);
            if let Some((_, owner)) = shared.and_then(|net| owners.get(&(trunk.interface, net))) {
                let message = format!(
                    "{} overlaps the sources of trunk \"{owner}\" of the operator's shared configuration",
                    source.net
                );
                cx.dependent(sources_span(raw), message);
            }
        }
    }
}

/// Refuses provisioned trunks whose rules for TLS would apply to a peer of the operator. A server has
/// the first rule that names it, whichever trunk calls it.
fn check_provisioned_tls(cx: &mut Context<'_>, file: &raw::File) {
    let rules = |trunk: &raw::Trunk| {
        [!trunk.tls_names.is_empty(), trunk.tls_wildcards || trunk.tls_certificate.is_some()]
    };
    let (provisioned, own): (Vec<_>, Vec<_>) =
        file.trunk.iter().partition(|raw| cx.document(&raw.span()) == Document::Provisioned);
    let mut owners = HashMap::new();
    for trunk in own.into_iter().map(Spanned::get_ref) {
        for peer in &trunk.peers {
            let server = (trunk.interface_name(), canonical_host(&peer.get_ref().host));
            owners.entry(server).or_insert(trunk);
        }
    }
    for trunk in provisioned.into_iter().map(Spanned::get_ref) {
        for peer in &trunk.peers {
            let server = (trunk.interface_name(), canonical_host(&peer.get_ref().host));
            let Some(owner) = owners.get(&server) else { continue };
            if rules(trunk).into_iter().zip(rules(owner)).any(|(has, first)| has && !first) {
                let message = format!(
                    "its TLS settings would also apply to trunk \"{}\" of the operator's shared configuration",
                    owner.name.get_ref()
                );
                cx.dependent(peer.span(), message);
            }
        }
    }
}

/// The same text for all spellings of an address or a name.
fn canonical_host(host: &str) -> String {
    match host.parse::<IpAddr>() {
        Ok(ip) => ip.to_canonical().to_string(),
        Err(_) => host.trim_end_matches('.').to_ascii_lowercase(),
    }
}

fn sources_span(trunk: &Spanned<raw::Trunk>) -> std::ops::Range<usize> {
    let raw = trunk.get_ref();
    let first = raw.sources.first().map(Spanned::span);
    first.or_else(|| raw.peers.first().map(Spanned::span)).unwrap_or_else(|| trunk.span())
}

fn group_span(group: &Spanned<raw::Group>, kind: &BuildErrorKind) -> std::ops::Range<usize> {
    let raw = group.get_ref();
    let member = match kind {
        BuildErrorKind::UnknownTrunk(name)
        | BuildErrorKind::NoPeers(name)
        | BuildErrorKind::DuplicateMember(name) => {
            raw.trunks.iter().rfind(|t| t.get_ref().as_str() == &**name)
        }
        _ => None,
    };
    member.map_or_else(|| raw.name.span(), Spanned::span)
}

fn route_span(route: &Spanned<raw::Route>, kind: &BuildErrorKind) -> std::ops::Range<usize> {
    let raw = route.get_ref();
    let named = |list: &[Spanned<String>], name: &str| {
        list.iter().find(|n| n.get_ref() == name).map(Spanned::span)
    };
    let span = match kind {
        BuildErrorKind::UnknownTrunk(name) => named(&raw.source, name),
        BuildErrorKind::UnknownRealm(name) => named(&raw.realm, name),
        BuildErrorKind::UnknownTableTarget(_) => raw.prefixes.as_ref().map(Spanned::span),
        _ => raw.target.as_ref().map(Spanned::span).or(raw.prefixes.as_ref().map(Spanned::span)),
    };
    span.unwrap_or_else(|| route.span())
}

fn group(cx: &mut Context<'_>, raw: &raw::Group) -> GroupConfig {
    cx.name(&raw.name);
    let weights = raw.weights.as_ref().map(|w| w.get_ref().as_slice());
    if let Some(given) = &raw.weights
        && given.get_ref().len() != raw.trunks.len()
    {
        cx.dependent(given.span(), "weights and trunks differ in number");
    }
    if let Some(max) = raw.max_trunks.as_ref().filter(|max| *max.get_ref() == 0) {
        cx.problem(max.span(), "max-trunks is at least 1");
    }
    let weight = |index: usize| weights.and_then(|w| w.get(index)).copied().unwrap_or(1);
    let members = raw.trunks.iter().enumerate();
    GroupConfig {
        name: raw.name.get_ref().as_str().into(),
        strategy: match raw.order {
            None if weights.is_some() => Strategy::Weighted,
            None => Strategy::Ordered,
            Some(order) => order,
        },
        members: members
            .map(|(index, t)| Member { trunk: t.get_ref().as_str().into(), weight: weight(index) })
            .collect(),
        max_trunks: raw.max_trunks.as_ref().and_then(|max| NonZeroUsize::new(*max.get_ref())),
        limits: cx.limits(raw.max_calls, raw.max_cps.as_ref()),
    }
}

/// The name of a route, or one after its place in the file.
pub(super) fn name(index: usize, raw: &raw::Route) -> Arc<str> {
    match &raw.name {
        Some(name) => name.get_ref().as_str().into(),
        None => format!("route-{}", index + 1).into(),
    }
}

fn route<'f>(
    cx: &mut Context<'_>,
    index: usize,
    raw: &'f Spanned<raw::Route>,
    mode: Mode,
    tables: &mut Tables<'f>,
) -> RouteConfig {
    let span = raw.span();
    let raw = raw.get_ref();
    if let Some(name) = &raw.name {
        cx.name(name);
    }
    let names =
        |list: &[Spanned<String>]| list.iter().map(|n| Arc::from(n.get_ref().as_str())).collect();
    let matches = RouteMatch {
        trunks: names(&raw.source),
        realms: names(&raw.realm),
        ruri: user(cx, "ruri", &raw.ruri, raw.ruri_regex.as_ref()),
        from: user(cx, "from", &raw.from, raw.from_regex.as_ref()),
        to: user(cx, "to", &raw.to, raw.to_regex.as_ref()),
        methods: methods(cx, raw, mode),
        events: raw.events.iter().map(|e| e.get_ref().as_str().into()).collect(),
        domains: raw.domain.clone(),
        from_domains: raw.from_domain.clone(),
        users: raw.user.iter().map(|user| user.get_ref().as_str().into()).collect(),
        for_users: raw.for_users,
        tenants: raw.tenant.iter().map(|domain| domain.get_ref().as_str().into()).collect(),
        schedule: hours_and_days(cx, raw),
    };
    RouteConfig {
        name: name(index, raw),
        matches,
        target: target(cx, raw, span, tables),
        strip: raw.strip,
        prefix: raw.prepend.clone(),
        control: raw.control.as_ref().map(|name| name.get_ref().as_str().into()),
        redirect: redirect(cx, raw),
        proxy: super::proxy::options(cx, raw),
    }
}

fn redirect(cx: &mut Context<'_>, raw: &raw::Route) -> Option<RedirectWith> {
    if !raw.redirect {
        if let Some(extra) = raw.redirect_with.first() {
            cx.dependent(extra.span(), "redirect-with needs redirect = true");
        }
        return None;
    }
    if let Some(reject) = &raw.reject {
        cx.dependent(reject.span(), "a route cannot both reject and redirect");
    }
    let others = raw.methods.iter().filter(|name| !name.get_ref().eq_ignore_ascii_case("INVITE"));
    for other in others.chain(&raw.events) {
        cx.dependent(other.span(), "a route with redirect takes only calls");
    }
    let extras: Vec<RedirectExtra> =
        raw.redirect_with.iter().map(|extra| *extra.get_ref()).collect();
    Some(RedirectWith::of(&extras))
}

pub(super) fn method(name: &Spanned<String>) -> Method {
    Method::new(&name.get_ref().to_ascii_uppercase())
}

/// The reason why no request with this method is routed.
pub(super) fn fault_of_method(method: &Method, mode: Mode) -> Option<String> {
    match (mode, method) {
        _ if ROUTED.contains(method) => None,
        (Mode::Proxy, Method::Register) => None,
        (Mode::Proxy, Method::Other(name)) if is_token(name) => None,
        (Mode::Proxy, _) => {
            Some(format!("no route takes {method}: it is not a method that begins something"))
        }
        (Mode::B2bua, _) => {
            let known: Vec<&str> = ROUTED.iter().map(Method::as_str).collect();
            Some(format!("{} is not one of {}", method, known.join(", ")))
        }
    }
}

/// The methods of a route: those of requests that are routed.
fn methods(cx: &mut Context<'_>, raw: &raw::Route, mode: Mode) -> Vec<Method> {
    if raw.redirect {
        return vec![Method::Invite];
    }
    let mut methods = Vec::new();
    for name in &raw.methods {
        let method = method(name);
        if let Some(fault) = fault_of_method(&method, mode) {
            cx.problem(name.span(), fault);
            continue;
        }
        if matches!(method, Method::Other(_)) {
            cx.warning(name.span(), format!("{method} is not a method that the SBC knows"));
        }
        methods.push(method);
    }
    if let Some(event) = raw.events.first()
        && !methods.is_empty()
        && !methods.iter().any(|m| WITH_EVENT.contains(m))
    {
        let message =
            "only SUBSCRIBE, PUBLISH and NOTIFY have an event, so the route takes nothing";
        cx.dependent(event.span(), message);
    }
    methods
}

fn hours_and_days(cx: &mut Context<'_>, raw: &raw::Route) -> Option<Schedule> {
    if raw.hours.is_none() && raw.days.is_empty() {
        return None;
    }
    Some(schedule::of(cx, &raw.days, raw.hours.as_ref()))
}

fn user(
    cx: &mut Context<'_>,
    key: &str,
    prefixes: &[Box<str>],
    regex: Option<&Spanned<Pattern>>,
) -> Option<UserMatch> {
    match (prefixes.is_empty(), regex) {
        (true, None) => None,
        (true, Some(regex)) => Some(UserMatch::Regex(regex.get_ref().of_users())),
        (false, None) => {
            let plain = prefixes.iter().map(|prefix| unescaped(prefix).into());
            Some(UserMatch::Prefix(plain.collect()))
        }
        (false, Some(regex)) => {
            cx.problem(regex.span(), format!("{key} and {key}-regex cannot both be given"));
            None
        }
    }
}

fn target<'f>(
    cx: &mut Context<'_>,
    raw: &'f raw::Route,
    span: std::ops::Range<usize>,
    tables: &mut Tables<'f>,
) -> RouteTarget {
    let given = [raw.target.is_some(), raw.prefixes.is_some(), raw.numbers, raw.reject.is_some()];
    if let Some(relay) = super::proxy::relay(raw) {
        if given.contains(&true) {
            cx.problem(
                relay.span(),
                "a route with relay has no target, prefixes, numbers or reject",
            );
        }
        return RouteTarget::OwnUri;
    }
    if raw.redirect && !given.contains(&true) {
        return RouteTarget::OwnUri;
    }
    if given.iter().filter(|g| **g).count() != 1 {
        cx.dependent(span, "a route needs exactly one of target, prefixes, numbers and reject");
    }
    if let Some(target) = &raw.target {
        return RouteTarget::To(target.get_ref().as_str().into());
    }
    if let Some(path) = &raw.prefixes {
        return RouteTarget::Table(prefix_table(cx, raw, path, tables));
    }
    if raw.numbers {
        return RouteTarget::Numbers;
    }
    let status = raw.reject.as_ref().map_or(403, |r| *r.get_ref());
    if let Some(reject) = &raw.reject
        && !(400..=699).contains(&status)
    {
        cx.problem(reject.span(), format!("{status} is not a failure status"));
    }
    RouteTarget::Reject(status)
}

fn prefix_table<'f>(
    cx: &mut Context<'_>,
    raw: &raw::Route,
    path: &'f Spanned<PathBuf>,
    tables: &mut Tables<'f>,
) -> Arc<PrefixTable> {
    let key = (path.get_ref().as_path(), raw.bare_numbers);
    let (table, all_bare) = tables.entry(key).or_insert_with(|| {
        let read = read_prefixes(cx, path, raw.bare_numbers).unwrap_or_default();
        (Arc::new(read.table), read.all_bare)
    });
    if *all_bare {
        let message = format!(
            "{}: no number begins with +. Numbers that come with it do not match: did a spreadsheet \
             remove it?",
            path.get_ref().display()
        );
        match cx.makes_plus(&raw.source) {
            true => cx.mistake(path.span(), message),
            false => cx.warning(path.span(), message),
        }
    }
    table.clone()
}

fn read_prefixes(
    cx: &mut Context<'_>,
    path: &Spanned<PathBuf>,
    bare_numbers: bool,
) -> Option<prefixes::Prefixes> {
    let text = cx.list(path)?;
    let shown = path.get_ref().display();
    let read = prefixes::read(&text, bare_numbers).inspect_err(|f| cx.faults(path, f)).ok()?;
    if read.table.is_empty() {
        cx.problem(path.span(), format!("{shown} holds no prefix"));
    }
    for line in read.doubts.lines() {
        cx.mistake(path.span(), format!("{shown}: {line}"));
    }
    Some(read)
}
