//! Finds the members, agents and fallbacks that their group, queue or slot cannot call.
//!
//! Only a certain lack counts. A route may lead there if it depends on the caller, the time, the table of
//! numbers or an application. A script may choose targets itself, so a configuration with one gets no warning.

use std::collections::BTreeMap;
use std::sync::Arc;

use sbc_contract::RegistrarConfig;
use sbc_contract::routing::{
    Field, RouteConfig, RouteMatch, RouteTarget, RoutingConfig, TrunkConfig, translate_number,
};
use sbc_queue_types::{Address, QueuePlan};

/// For each queue that has such agents, those to which no route leads.
pub(crate) type UnroutedAgents = BTreeMap<Address, Vec<(Address, RouteFault)>>;

/// The reason why no route leads to a party.
#[derive(Clone, Debug)]
pub struct RouteFault {
    pub(super) why: String,
    /// The party is a user whose calls go to a trunk. Its phone may be behind that.
    pub leads_elsewhere: bool,
}

pub(super) struct Reach<'a> {
    routing: &'a RoutingConfig,
    registrar: &'a RegistrarConfig,
    /// The trunk by whose routes groups, queues and slots call.
    phones: &'a TrunkConfig,
}

impl<'a> Reach<'a> {
    pub(super) fn new(routing: &'a RoutingConfig, registrar: &'a RegistrarConfig) -> Option<Self> {
        let first = registrar.trunks.first()?;
        let phones = routing.trunks.iter().find(|trunk| trunk.name == *first)?;
        Some(Reach { routing, registrar, phones })
    }

    /// The reason why the group, queue or slot `by` cannot call a party; `None` if it may.
    pub(super) fn obstacle(&self, by: &str, party: &str) -> Option<RouteFault> {
        let (name, _) = party.rsplit_once('@')?;
        let is_user = self.registrar.users.knows(party);
        let mut number = name.to_owned();
        translate_number(&self.phones.translate_in, Field::RequestUri, &mut number);
        // The cluster or a directory may have users that the files lack.
        let may_be_user = is_user || !self.registrar.knows_all_users();
        let may_match = |route: &&RouteConfig| {
            self.may_match(&route.matches, by, &number) && (may_be_user || !route.matches.for_users)
        };
        for route in self.routing.routes.iter().filter(may_match) {
            let fault = match &route.target {
                _ if route.control.is_some() => return None,
                RouteTarget::OwnUri => continue,
                RouteTarget::Reject(_) => "refuses its calls".to_owned(),
                RouteTarget::To(to) if is_user && !self.may_ring_phones(&route.target) => {
                    format!("sends its calls to \"{to}\", and not to its phones")
                }
                RouteTarget::To(_) | RouteTarget::Table(_) | RouteTarget::Numbers => return None,
            };
            if is_certain(&route.matches) {
                let why = format!("the route \"{}\" {fault}", route.name);
                let leads_elsewhere = matches!(route.target, RouteTarget::To(_));
                return Some(RouteFault { why, leads_elsewhere });
            }
        }
        let why = format!("none takes that number from the trunk \"{}\"", self.phones.name);
        Some(RouteFault { why, leads_elsewhere: false })
    }

    pub(super) fn unrouted_agents(&self, plan: &QueuePlan) -> UnroutedAgents {
        let mut all = UnroutedAgents::new();
        for (name, queue) in plan.queues() {
            for agent in &queue.agents {
                let Some(fault) = self.obstacle(name, agent) else { continue };
                all.entry(name.clone()).or_default().push((agent.clone(), fault));
            }
        }
        all
    }

    /// Whether the conditions that a configuration decides hold for a call of `by`.
    fn may_match(&self, matches: &RouteMatch, by: &str, number: &str) -> bool {
        let (name, domain) = by.rsplit_once('@').unwrap_or((by, ""));
        let has = |list: &[Box<str>], own: &str| {
            list.is_empty() || list.iter().any(|listed| listed.eq_ignore_ascii_case(own))
        };
        let is_source = |source: &Arc<str>| {
            *source == self.phones.name || self.phones.class.as_ref() == Some(source)
        };
        matches.takes_calls()
            && (matches.trunks.is_empty() || matches.trunks.iter().any(is_source))
            && (matches.realms.is_empty() || matches.realms.contains(&self.phones.realm))
            && (has(&matches.users, by) || has(&matches.users, name))
            && has(&matches.tenants, domain)
            && has(&matches.domains, domain)
            && matches.ruri.as_ref().is_none_or(|ruri| ruri.holds(number))
    }

    fn may_ring_phones(&self, target: &RouteTarget) -> bool {
        match target {
            RouteTarget::To(name) => {
                let group = self.routing.groups.iter().find(|group| group.name == *name);
                let members = group.into_iter().flat_map(|it| &it.members).map(|it| &it.trunk);
                members.chain([name]).any(|trunk| self.registrar.trunks.contains(trunk))
            }
            RouteTarget::Table(_) | RouteTarget::Numbers => true,
            RouteTarget::Reject(_) | RouteTarget::OwnUri => false,
        }
    }
}

/// Whether a route that may match does so for every caller, at all times.
fn is_certain(matches: &RouteMatch) -> bool {
    let RouteMatch { from, to, from_domains, schedule, for_users, .. } = matches;
    from.is_none() && to.is_none() && from_domains.is_empty() && schedule.is_none() && !for_users
}
