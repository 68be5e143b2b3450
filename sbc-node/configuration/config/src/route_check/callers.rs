//! Chooses the callers of witness calls: trunks, and the users, tenants and numbers that routes name.
//!
//! Thousands of trunks may be alike, so a few stand for all that no route tells apart.

use std::fmt;
use std::net::IpAddr;

use hashbrown::{HashMap, HashSet};
use sbc_base::cidr::is_private;
use sbc_contract::fleet::FRONT_TRUNK;
use sbc_contract::routing::{RouteDecision, RouteMatch, Table, Trunk, TrunkConfig, TrunkId};

use super::shapes::Shape;
use crate::Config;

/// The number of trunks that stand for all with the same class, interface and `translate-in`.
const ALIKE_MAX: usize = 4;
/// The most carriers that must each reach a DID.
pub(super) const CARRIERS_MAX: usize = 4;
/// The most users, tenants, caller numbers or domains that are tried for one condition of a route.
const VALUES_MAX: usize = 100;

/// The sender of a witness call. Each part that is `None` has a value that no route names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Identity<'a> {
    /// The name of a registered user.
    pub(super) user: Option<&'a str>,
    /// The domain of a phone, or the host in the From of a trunk.
    pub(super) domain: Option<&'a str>,
    pub(super) from: Option<String>,
    /// The host of the Request-URI.
    pub(super) host: Option<&'a str>,
}

#[derive(Clone)]
pub(super) struct Caller<'a> {
    pub(super) trunk: &'a Trunk,
    pub(super) identity: Identity<'a>,
}

impl<'a> Caller<'a> {
    /// A caller that no route names.
    pub(super) fn of_trunk(trunk: &'a Trunk) -> Caller<'a> {
        Caller { trunk, identity: Identity::default() }
    }
}

impl fmt::Display for Caller<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "trunk \"{}\"", self.trunk.name())?;
        match (self.identity.user, self.identity.domain, &self.identity.from) {
            (Some(user), Some(domain), _) => write!(f, " (user {user}@{domain})"),
            (Some(user), None, _) => write!(f, " (user {user})"),
            (None, _, Some(from)) => write!(f, " (caller {from})"),
            (None, Some(domain), None) => write!(f, " ({domain})"),
            (None, None, None) => Ok(()),
        }
    }
}

struct Source<'a> {
    trunk: &'a Trunk,
    /// The index of the first route that names the trunk.
    first_route: usize,
    is_representative: bool,
}

/// The trunks that can send calls.
pub(super) struct Callers<'a> {
    sources: Vec<Source<'a>>,
    /// The indexes of the sources with a name or class.
    by_name: HashMap<&'a str, Vec<usize>>,
    external: HashSet<TrunkId>,
    /// Each tenant with the index of the first route that names it, in that order. A tenant that no route
    /// names comes first, and stands for all such tenants.
    tenants: Vec<(usize, &'a str)>,
    domains: HashSet<&'a str>,
}

impl<'a> Callers<'a> {
    pub(super) fn new(config: &'a Config, table: &'a Table) -> Callers<'a> {
        let mut first_routes: HashMap<&str, usize> = HashMap::new();
        for (index, route) in config.routing.routes.iter().enumerate() {
            for name in &route.matches.trunks {
                first_routes.entry(name).or_insert(index);
            }
        }
        let mut sources = Vec::new();
        let mut by_name: HashMap<&str, Vec<usize>> = HashMap::new();
        let mut alike: HashMap<_, usize> = HashMap::new();
        let external = table.trunks().filter(|trunk| is_external(config, &trunk.config));
        let external: HashSet<TrunkId> = external.map(|trunk| trunk.id).collect();
        let trunks = config.routing.trunks.iter().filter(|trunk| sends_calls(trunk));
        for trunk in trunks.filter_map(|trunk| table.trunk_by_name(&trunk.name)) {
            let own = &trunk.config;
            let rules = own.translate_in.iter().map(|rule| (rule.pattern.as_str(), &rule.replace));
            let kind = (own.users, &own.bot_tenant, external.contains(&trunk.id));
            let count = alike.entry((&own.class, own.interface, kind, Vec::from_iter(rules)));
            let count = count.or_default();
            *count += 1;
            for name in own.class.iter().chain([&own.name]) {
                by_name.entry(name).or_default().push(sources.len());
            }
            let first_route = first_routes.get(&*own.name).copied().unwrap_or(usize::MAX);
            sources.push(Source { trunk, first_route, is_representative: *count <= ALIKE_MAX });
        }
        let domains = config.registrar.iter().flat_map(|registrar| &registrar.policy.domains);
        let domains = domains.map(|domain| &**domain).collect();
        Callers { sources, by_name, external, tenants: tenants(config), domains }
    }

    /// Whether the trunk leads out of the operator's own network, as far as its configuration shows.
    pub(super) fn is_external(&self, trunk: &Trunk) -> bool {
        self.external.contains(&trunk.id)
    }

    /// Whether a route sends a call out of the operator's own network.
    pub(super) fn is_outbound(&self, decision: &RouteDecision<'_>) -> bool {
        let RouteDecision::Forwarded { trunks, .. } = decision else { return false };
        trunks.iter().any(|trunk| self.is_external(trunk))
    }

    pub(super) fn has_external(&self) -> bool {
        !self.external.is_empty()
    }

    /// One caller without an identity for each of the trunks that stand for all.
    pub(super) fn representatives(&self) -> impl Iterator<Item = Caller<'a>> {
        let sources = self.sources.iter().filter(|source| source.is_representative);
        sources.map(|source| Caller::of_trunk(source.trunk))
    }

    /// Callers that meet the conditions of the route at `index`, and that the routes up to there may tell apart.
    pub(super) fn of_route(
        &self,
        index: usize,
        matches: &'a RouteMatch,
    ) -> impl Iterator<Item = Caller<'a>> {
        let named = matches.trunks.iter().filter_map(|name| self.by_name.get(&**name)).flatten();
        let named = named.map(|at| &self.sources[*at]);
        let all = if matches.trunks.is_empty() { &self.sources[..] } else { &[] };
        let sources = named.chain(all).filter(move |source| {
            (source.is_representative || source.first_route <= index)
                && (matches.realms.is_empty()
                    || matches.realms.contains(&source.trunk.config.realm))
        });
        let from = matches.from.iter().flat_map(Shape::all_of).take(VALUES_MAX);
        let from = or_unnamed(from.map(|shape| shape.number(0)));
        let hosts = or_unnamed(matches.domains.iter().take(VALUES_MAX).map(|host| &**host));
        sources.flat_map(move |&Source { trunk, .. }| {
            let mut callers = Vec::new();
            for (user, domain) in self.senders(index, matches, &trunk.config) {
                // The longer list is tried in full, and the shorter one repeats.
                for at in 0..from.len().max(hosts.len()) {
                    let from = from[at % from.len()].clone();
                    let identity = Identity { user, domain, from, host: hosts[at % hosts.len()] };
                    callers.push(Caller { trunk, identity });
                }
            }
            callers
        })
    }

    /// The users and domains with which a trunk meets the conditions of a route.
    fn senders(
        &self,
        index: usize,
        matches: &'a RouteMatch,
        trunk: &TrunkConfig,
    ) -> Vec<(Option<&'a str>, Option<&'a str>)> {
        let RouteMatch { users, tenants, from_domains, .. } = matches;
        let domains = if tenants.is_empty() { from_domains } else { tenants };
        let domains = domains.iter().take(VALUES_MAX).map(|domain| &**domain);
        if !trunk.users {
            let is_tenant = |own: &str| tenants.iter().any(|it| it.eq_ignore_ascii_case(own));
            let has_tenant =
                tenants.is_empty() || trunk.bot_tenant.as_deref().is_some_and(is_tenant);
            if !users.is_empty() || !has_tenant {
                return Vec::new();
            }
            let hosts = or_unnamed(from_domains.iter().take(VALUES_MAX).map(|host| &**host));
            return hosts.into_iter().map(|host| (None, host)).collect();
        }
        if !users.is_empty() {
            let domain = domains.clone().next();
            let split = |user: &'a str| match user.rsplit_once('@') {
                Some((name, domain)) => (Some(name), Some(domain)),
                None => (Some(user), domain),
            };
            return users.iter().take(VALUES_MAX).map(|user| split(user)).collect();
        }
        if domains.len() > 0 {
            let served = domains.filter_map(|it| self.domains.get(&*it.to_ascii_lowercase()));
            return served.map(|domain| (None, Some(*domain))).collect();
        }
        let tenants = self.tenants.iter().take_while(|(first, _)| *first <= index);
        or_unnamed(tenants.map(|(_, tenant)| *tenant)).into_iter().map(|it| (None, it)).collect()
    }
}

/// The values, or a single `None` if there are none.
fn or_unnamed<T>(values: impl Iterator<Item = T>) -> Vec<Option<T>> {
    let values: Vec<Option<T>> = values.map(Some).collect();
    if values.is_empty() { vec![None] } else { values }
}

fn sends_calls(trunk: &TrunkConfig) -> bool {
    let is_recognised = !trunk.outbound_only
        || trunk.users
        || trunk.is_bot()
        || trunk.dialect.contact_host.is_some();
    is_recognised && trunk.enabled && *trunk.name != *FRONT_TRUNK
}

/// No key says which trunk is a carrier. An account, a rate deck or a public address suggests it.
fn is_external(config: &Config, trunk: &TrunkConfig) -> bool {
    if !trunk.leads_to_network() {
        return false;
    }
    if !trunk.register.is_empty() || trunk.deck.is_some() {
        return true;
    }
    let is_public = |ip: IpAddr| !is_private(ip) && !ip.is_loopback() && !ip.is_unspecified();
    if let Some(ip) = trunk.peers.iter().find_map(|peer| peer.ip()) {
        return is_public(ip);
    }
    // The address of a host name is unknown here, so our own address towards the peer decides.
    let interfaces = config.interfaces.iter().filter(|it| it.id == trunk.interface);
    let mut listeners = interfaces.flat_map(|interface| &interface.listeners);
    listeners.any(|it| it.advertise_host.to_string().parse().ok().is_none_or(is_public))
}

fn tenants(config: &Config) -> Vec<(usize, &str)> {
    let Some(registrar) = config.registrar.as_ref().filter(|it| it.policy.tenants) else {
        return Vec::new();
    };
    let mut unnamed: HashSet<&str> = registrar.policy.domains.iter().map(|it| &**it).collect();
    let mut tenants = Vec::new();
    for (index, route) in config.routing.routes.iter().enumerate() {
        for name in route.matches.tenants.iter().chain(&route.matches.from_domains) {
            tenants.extend(unnamed.take(&*name.to_ascii_lowercase()).map(|tenant| (index, tenant)));
        }
    }
    unnamed.into_iter().min().map(|tenant| (0, tenant)).into_iter().chain(tenants).collect()
}
