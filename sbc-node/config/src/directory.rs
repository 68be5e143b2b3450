//! Trunks and groups by name, so that no check searches their lists once for each route.

use std::sync::Arc;

use hashbrown::{HashMap, HashSet};
use sbc_core::net::InterfaceId;
use sbc_core::routing::{PrefixTarget, RouteConfig, RouteTarget, RoutingConfig, TrunkConfig};

type Interfaces = HashSet<InterfaceId>;

pub(super) struct Directory<'a> {
    trunks: HashMap<&'a str, &'a TrunkConfig>,
    /// The interfaces of each group's trunks.
    groups: HashMap<&'a str, Interfaces>,
    /// The realm of each interface that has a trunk.
    realms: HashMap<InterfaceId, &'a Arc<str>>,
}

impl<'a> Directory<'a> {
    pub(super) fn new(routing: &'a RoutingConfig) -> Directory<'a> {
        let trunks: HashMap<&str, &TrunkConfig> =
            routing.trunks.iter().map(|trunk| (&*trunk.name, trunk)).collect();
        let groups = routing.groups.iter().map(|group| {
            let members = group.members.iter().filter_map(|member| trunks.get(&*member.trunk));
            (&*group.name, members.map(|trunk| trunk.interface).collect::<Interfaces>())
        });
        let groups = groups.collect();
        let realms = routing.trunks.iter().map(|trunk| (trunk.interface, &trunk.realm)).collect();
        Directory { trunks, groups, realms }
    }

    pub(super) fn trunk(&self, name: &str) -> Option<&'a TrunkConfig> {
        self.trunks.get(name).copied()
    }

    /// The interfaces at which the requests of a route arrive.
    pub(super) fn sources(&self, route: &RouteConfig) -> Interfaces {
        let matches = &route.matches;
        let fits = |realm: &Arc<str>| matches.realms.is_empty() || matches.realms.contains(realm);
        if matches.trunks.is_empty() {
            let fitting = self.realms.iter().filter(|(_, realm)| fits(realm));
            return fitting.map(|(interface, _)| *interface).collect();
        }
        let trunks = matches.trunks.iter().filter_map(|name| self.trunk(name));
        trunks.filter(|trunk| fits(&trunk.realm)).map(|trunk| trunk.interface).collect()
    }

    /// The interfaces by which they leave.
    pub(super) fn targets(&self, route: &RouteConfig) -> Interfaces {
        let mut interfaces = Interfaces::new();
        let mut add = |name: &str| match self.groups.get(name) {
            Some(of_group) => interfaces.extend(of_group.iter().copied()),
            None => interfaces.extend(self.trunk(name).map(|trunk| trunk.interface)),
        };
        match &route.target {
            RouteTarget::To(name) => add(name),
            RouteTarget::Reject(_) => {}
            RouteTarget::Table(table) => {
                for entry in table.entries() {
                    match &entry.target {
                        PrefixTarget::To(name) => add(name),
                        PrefixTarget::Reject => {}
                    }
                }
            }
        }
        interfaces
    }
}
