//! Trunks and groups by name, so that no check searches their lists once for each route.

use std::sync::Arc;

use hashbrown::{HashMap, HashSet};
use sbc_contract::net::InterfaceId;
use sbc_contract::routing::{RouteConfig, RouteTarget, RoutingConfig, TrunkConfig};

type Interfaces = HashSet<InterfaceId>;

pub(super) struct Directory<'a> {
    trunks: HashMap<&'a str, &'a TrunkConfig>,
    /// The interfaces of each group's trunks.
    groups: HashMap<&'a str, Interfaces>,
    /// The interfaces of each class's trunks.
    classes: HashMap<&'a str, Interfaces>,
    /// The interfaces of the trunks that numbers are expected to name: those with a class and peers.
    /// Others may serve only recorders or presence, and need no media ports.
    callable: Interfaces,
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
        let mut classes: HashMap<&str, Interfaces> = HashMap::new();
        for trunk in &routing.trunks {
            if let Some(class) = &trunk.class {
                classes.entry(&**class).or_default().insert(trunk.interface);
            }
        }
        let with_peers = routing.trunks.iter().filter(|t| t.class.is_some() && !t.peers.is_empty());
        let callable = with_peers.map(|trunk| trunk.interface).collect();
        Directory { trunks, groups, classes, callable, realms }
    }

    pub(super) fn trunk(&self, name: &str) -> Option<&'a TrunkConfig> {
        self.trunks.get(name).copied()
    }

    /// The class of a trunk.
    pub(super) fn class_of(&self, trunk: &str) -> Option<&'a str> {
        self.trunk(trunk)?.class.as_deref()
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
        let classes = matches.trunks.iter().filter_map(|name| self.classes.get(&**name));
        let interfaces = trunks.map(|trunk| trunk.interface).chain(classes.flatten().copied());
        interfaces.filter(|id| self.realms.get(id).is_some_and(|realm| fits(realm))).collect()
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
            RouteTarget::Numbers => return self.callable.clone(),
            RouteTarget::Reject(_) | RouteTarget::OwnUri => {}
            RouteTarget::Table(table) => table.names().iter().for_each(|name| add(name)),
        }
        interfaces
    }
}
