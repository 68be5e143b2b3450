//! Proxy mode: the options of a route, and the checks of all that a proxy cannot do.
//!
//! Files, versions of a cluster, provisioned entries and the console's forms all pass this conversion.
//! The faults are problems, not mistakes, so that no node starts or reloads with one.

mod keys;
mod routes;

use std::ops::RangeInclusive;

use hashbrown::HashSet;
use sbc_contract::net::Mode;
use sbc_contract::routing::{ProxyOptions, RoutingConfig};
use serde::Deserialize;
use toml::Spanned;
use toml::de::DeTable;

use super::convert::Context;
use super::interface::InterfaceParts;
use super::raw;
use super::value::Span;

/// `[route.proxy]`
///
/// See [proxy.md](proxy.md).
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct RawOptions {
    /// Forwards without transaction state, so failover depends on OPTIONS pings. A target group
    /// needs a [hashing order](trunks.md#hashing-orders). Default: `false`.
    stateless: bool,
    /// Adds Record-Route. With `false`, in-dialog requests bypass the proxy. Default: `true`.
    record_route: Option<bool>,
    /// Forks to all targets in parallel; the first answer wins. Default: `false`.
    parallel: bool,
    /// Adds Path to REGISTER, so that the registrar can reach phones behind NAT. Default: `false`.
    path: bool,
    /// The Contacts of a REGISTER are [replaced](proxy.md#registrars-without-path) by URIs of the proxy, for a
    /// registrar that does not support Path. Default: `false`.
    rewrite_contact: bool,
    /// Interval of [OPTIONS pings](proxy.md#nat-pings) to phones registered over UDP, `"5s"`
    /// to `"1h"`. Default: none.
    nat_ping: Option<Spanned<Span>>,
    /// Name of a proxy interface. The route then needs no target: it forwards the request through
    /// that interface to the host in its [Request-URI](proxy.md#relay-by-request-uri). Default:
    /// none.
    relay: Option<Spanned<String>>,
}

const NAT_PING_S: RangeInclusive<u16> = 5..=3_600;

/// The options of a route. [`resolve_relays`] adds the interface of a relay.
pub(super) fn options(cx: &mut Context<'_>, route: &raw::Route) -> ProxyOptions {
    let default = ProxyOptions::default();
    let Some(raw) = route.proxy.as_ref().map(Spanned::get_ref) else { return default };
    let RawOptions { stateless, record_route, parallel, path, rewrite_contact, .. } = *raw;
    let record_route = record_route.unwrap_or(default.record_route);
    let nat_ping_s = raw.nat_ping.as_ref().map_or(0, |interval| nat_ping_s(cx, interval));
    ProxyOptions {
        stateless,
        record_route,
        parallel,
        path,
        rewrite_contact,
        nat_ping_s,
        relay: None,
    }
}

fn nat_ping_s(cx: &mut Context<'_>, interval: &Spanned<Span>) -> u16 {
    let seconds = u16::try_from(interval.get_ref().0.as_secs()).unwrap_or(u16::MAX);
    if !NAT_PING_S.contains(&seconds) {
        cx.problem(interval.span(), "nat-ping must be between \"5s\" and \"1h\"");
    }
    seconds
}

/// The name of the interface by which a route relays.
pub(super) fn relay(route: &raw::Route) -> Option<&Spanned<String>> {
    route.proxy.as_ref()?.get_ref().relay.as_ref()
}

/// Gives each relaying route the id of its interface.
pub(super) fn resolve_relays(
    cx: &mut Context<'_>,
    file: &raw::File,
    interfaces: &[InterfaceParts],
    routing: &mut RoutingConfig,
) {
    for (route, raw) in routing.routes.iter_mut().zip(&file.route) {
        let Some(name) = relay(raw.get_ref()) else { continue };
        let mut all = interfaces.iter().map(|parts| &parts.interface);
        match all.find(|it| *it.name == **name.get_ref() && it.mode == Mode::Proxy) {
            Some(interface) => route.proxy.relay = Some(interface.id),
            None => {
                let message =
                    format!("there is no interface \"{}\" with mode = \"proxy\"", name.get_ref());
                cx.dependent(name.span(), message);
            }
        }
    }
}

impl raw::File {
    /// Whether trunks and routes may belong to a proxy. Those of a fleet's front are the ones of its cells.
    pub(super) fn has_proxy_routes(&self) -> bool {
        self.interface.iter().any(|interface| interface.get_ref().mode == Mode::Proxy)
            && !super::fleet::is_front(self)
    }
}

/// `document` has the keys of `file` as they are written.
pub(super) fn check(
    cx: &mut Context<'_>,
    file: &raw::File,
    document: &DeTable<'_>,
    routing: &RoutingConfig,
) {
    if let (Some(key), Some(_)) = (&file.node.proxy_key_file, &file.cluster) {
        cx.problem(key.span(), "the nodes of a cluster share the key of the proxy by themselves");
    }
    keys::check_proxy_keys_of_interfaces(cx, file);
    if !file.has_proxy_routes() {
        for options in file.route.iter().filter_map(|route| route.get_ref().proxy.as_ref()) {
            cx.dependent(options.span(), routes::NO_PROXY);
        }
        return;
    }
    let trunks = routing.trunks.iter().filter(|trunk| trunk.mode == Mode::Proxy);
    let trunks: HashSet<&str> = trunks.map(|trunk| &*trunk.name).collect();
    keys::check_interfaces(cx, file);
    keys::check_trunks(cx, file, document, &trunks);
    keys::check_sections(cx, file, document, &trunks);
    routes::check_groups(cx, file, &trunks);
    routes::check(cx, file, document, routing);
}

/// The entries of a section such as `[[trunk]]`, in the order of the raw form.
fn entries<'d, 'a>(
    document: &'d DeTable<'a>,
    section: &str,
) -> impl Iterator<Item = &'d DeTable<'a>> + use<'d, 'a> {
    let items = document.get(section).map(super::schema::form::items).unwrap_or_default();
    items.iter().map(Spanned::get_ref).filter_map(|item| item.as_table())
}
