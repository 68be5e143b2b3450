//! Gives each source address to one trunk, however many tables name it.
//!
//! A peer's host belongs to the first trunk that leads there. Further trunks to it get their port,
//! or no source at all. The rows of `address` that remain become trunks without peers. A source has
//! the roles of all rows that cover it, because the narrowest source decides about a request.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use hashbrown::HashMap;
use sbc_core::cidr::Cidr;
use sbc_core::net::Transport;
use sbc_core::routing::Source;

use crate::plan::{Plan, Trunk};

pub(super) type Roles = BTreeSet<String>;

/// The requests that count as those of a trunk with a peer.
#[derive(Clone, Copy)]
pub(super) enum Inbound {
    Nothing,
    Host,
    Port(SocketAddr),
}

/// A trunk without peers.
pub(super) struct Caller {
    pub(super) name: String,
    pub(super) sources: Vec<String>,
    pub(super) roles: Roles,
}

pub(super) struct Settled {
    /// One for each trunk of the plan.
    pub(super) trunks: Vec<(Inbound, Roles)>,
    pub(super) callers: Vec<Caller>,
}

/// The roles of all sources.
#[derive(Default)]
struct Claims {
    by_net: HashMap<Cidr, Vec<(Source, Roles)>>,
    lengths: BTreeSet<u8>,
}

impl Claims {
    /// Adds roles to a source; `true` if the source is new.
    fn add(&mut self, source: Source, roles: &Roles) -> bool {
        self.lengths.insert(source.net.prefix_len());
        let claims = self.by_net.entry(source.net).or_default();
        if let Some((_, known)) = claims.iter_mut().find(|(own, _)| *own == source) {
            known.extend(roles.iter().cloned());
            return false;
        }
        claims.push((source, roles.clone()));
        true
    }

    fn roles(&self, source: &Source) -> Roles {
        let lengths = self.lengths.range(..=source.net.prefix_len());
        let nets = lengths.map(|length| Cidr::new(source.net.addr(), *length));
        let covers = |wide: &Source| {
            wide.port.is_none_or(|port| source.port == Some(port))
                && wide.transport.is_none_or(|transport| source.transport == Some(transport))
        };
        let claims = nets.filter_map(|net| self.by_net.get(&net)).flatten();
        claims.filter(|(wide, _)| covers(wide)).flat_map(|(_, roles)| roles.clone()).collect()
    }
}

pub(super) fn settle(plan: &mut Plan) -> Settled {
    let mut claims = Claims::default();
    let inbound = settle_peers(plan, &mut claims);
    let addresses = std::mem::take(&mut plan.addresses);
    let mut remaining = Vec::new();
    for address in &addresses {
        if claims.add(address.source, &Roles::from([address.role.clone()])) {
            remaining.push(address);
        }
    }
    let mut by_name: BTreeMap<&str, Roles> = BTreeMap::new();
    for trunk in plan.trunks.iter().filter(|trunk| trunk.peer.ip().is_none()) {
        by_name.entry(&trunk.peer.host).or_default().extend(trunk.roles.iter().cloned());
    }
    let roles = |trunk: &Trunk, inbound| match (inbound, source(trunk, inbound)) {
        (_, Some(source)) => claims.roles(&source),
        (Inbound::Host, None) => by_name[trunk.peer.host.as_str()].clone(),
        // A trunk that registers still gets the calls to its Contact.
        (_, None) if trunk.keys.get("register").is_some() => trunk.roles.clone(),
        (_, None) => Roles::new(),
    };
    let trunks = plan.trunks.iter().zip(inbound).map(|(t, own)| (own, roles(t, own))).collect();
    let mut alike: BTreeMap<(&str, &str, Roles), Vec<String>> = BTreeMap::new();
    for address in remaining {
        let key = (address.role.as_str(), address.tag.as_str(), claims.roles(&address.source));
        alike.entry(key).or_default().push(text(&address.source));
    }
    let callers = alike.into_iter().map(|((role, tag, roles), sources)| Caller {
        name: plan.trunk_name(&format!("{role}-{tag}")),
        sources,
        roles,
    });
    Settled { trunks, callers: callers.collect() }
}

/// Decides which requests each trunk of the plan gets, and enters its roles.
fn settle_peers(plan: &Plan, claims: &mut Claims) -> Vec<Inbound> {
    let mut listed = Claims::default();
    for address in &plan.addresses {
        listed.add(address.source, &Roles::from([address.role.clone()]));
    }
    let is_disabled =
        |trunk: &Trunk| trunk.keys.get("enabled").and_then(|value| value.as_bool()) == Some(false);
    // A disabled trunk refuses incoming calls, and a limit would count them.
    let mut order: Vec<(usize, &Trunk)> = plan.trunks.iter().enumerate().collect();
    order.sort_by_key(|(_, trunk)| (is_disabled(trunk), !trunk.keys.is_empty()));
    let mut inbound = vec![Inbound::Nothing; plan.trunks.len()];
    // The port of the trunk that has each host.
    let mut hosts: HashMap<&str, u16> = HashMap::new();
    for (index, trunk) in order.into_iter().filter(|(_, trunk)| !trunk.roles.is_empty()) {
        let host = source(trunk, Inbound::Host);
        let is_listed = host.is_some_and(|host| !listed.roles(&host).is_empty());
        if is_disabled(trunk) && (is_listed || hosts.contains_key(trunk.peer.host.as_str())) {
            continue;
        }
        let is_tls = trunk.peer.transport == Some(Transport::Tls);
        let port = trunk.peer.port.unwrap_or(if is_tls { 5061 } else { 5060 });
        let wish = match (hosts.get(trunk.peer.host.as_str()), trunk.peer.ip()) {
            (Some(first), Some(ip)) if *first != port => Inbound::Port(SocketAddr::new(ip, port)),
            (_, _) => Inbound::Host,
        };
        let is_new = match source(trunk, wish) {
            Some(source) => claims.add(source, &trunk.roles),
            None => !hosts.contains_key(trunk.peer.host.as_str()),
        };
        hosts.entry(&trunk.peer.host).or_insert(port);
        if is_new {
            inbound[index] = wish;
        }
    }
    inbound
}

/// The source of a trunk whose peer is an address.
fn source(trunk: &Trunk, inbound: Inbound) -> Option<Source> {
    let port = match inbound {
        Inbound::Nothing => return None,
        Inbound::Host => None,
        Inbound::Port(address) => Some(address.port()),
    };
    Some(Source { net: Cidr::host(trunk.peer.ip()?), transport: None, port })
}

/// A source as `sources` of a trunk takes it.
fn text(source: &Source) -> String {
    let scheme = source.transport.map_or(String::new(), |t| format!("{}://", t.as_str()));
    match source.port {
        Some(port) => format!("{scheme}{}", SocketAddr::new(source.net.addr(), port)),
        None => format!("{scheme}{}", source.net),
    }
}
