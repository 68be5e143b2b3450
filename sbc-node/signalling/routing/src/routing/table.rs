//! The compiled routing table: built once per configuration, shared by all shards.
//!
//! [`Table::build`] checks everything that concerns several items (names, reachability, sources)
//! and reports all errors together. Single values are checked when the configuration is parsed.
//! `table/select.rs` finds the route of a call, `table/hops.rs` its hops, and `table/limits.rs`
//! admits it.

mod cells;
mod front_sources;
mod fronted_names;
mod handover;
mod hops;
mod identity;
mod index;
mod limits;
mod lists;
mod select;

use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use cells::FrontIndex;
use handover::Handovers;
use hashbrown::{HashMap, HashSet};
use index::RouteIndex;
use sbc_base::cidr::Cidr;
pub use select::RouteDecision;
use serde::Deserialize;

use super::addresses::PeerAddresses;
use super::admission::{CallLimits, Gate};
use super::callers::{CallerLimit, Callers};
use super::group::{GroupConfig, Member, Strategy};
use super::list::TargetList;
use super::number::Emergency;
use super::prefix::{PrefixTable, PrefixTarget};
use super::removed::RemovedTrunks;
use super::route::{RouteConfig, RouteTarget};
use super::rows::Rows;
use super::screening::{ScreenRule, Screening};
use super::share::{LimitKey, Sharing};
use super::source::Sources;
use super::trunk::{Peer, Trunk, TrunkConfig, TrunkId, TrunkState};
use super::{Reject, RejectCause};
use crate::fleet::Fleet;
use crate::net::{self, Flow, InterfaceId};
use crate::servers::Servers;
use crate::zone::Zone;

/// Maximum number of hops in a plan, which bounds how long a caller waits.
const MAX_HOPS: usize = 16;
/// The route name in the CDRs of calls whose targets the script or an application has chosen.
const CHOSEN: &str = "(chosen)";

/// The answer to requests from unknown sources.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UnknownSource {
    /// 403 Forbidden.
    #[default]
    Reject,
    /// No answer at all.
    Silent,
}

/// Limits of the node, and the emergency numbers that are exempt from all limits.
#[derive(Clone, Debug, Default)]
pub struct AdmissionConfig {
    pub node: CallLimits,
    /// Numbers that no limit refuses. They match in any spelling, before or after inbound
    /// translation.
    pub emergency: Vec<Box<str>>,
    /// Limits by caller and by called number.
    pub callers: Vec<CallerLimit>,
}

/// The configuration of routing.
#[derive(Clone, Debug, Default)]
pub struct RoutingConfig {
    pub trunks: Vec<TrunkConfig>,
    /// The names of the classes of trunks, also of those that have no trunk yet.
    pub classes: Vec<Arc<str>>,
    pub groups: Vec<GroupConfig>,
    /// Groups that need no route to them: a program adds a group before a route can name it.
    pub spare_groups: HashSet<Arc<str>>,
    /// In order: the first one that matches decides.
    pub routes: Vec<RouteConfig>,
    pub admission: AdmissionConfig,
    /// In order.
    pub screening: Vec<ScreenRule>,
    pub unknown_source: UnknownSource,
    /// The time zone for the hours of routes.
    pub zone: Zone,
    /// The numbers and blocked callers; `None` for those of the previous table.
    pub rows: Option<Rows>,
    /// Set on the nodes of a fleet.
    pub fleet: Option<Arc<Fleet>>,
}

/// The item that an error is about, by its index in the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Item {
    Trunk(usize),
    Group(usize),
    Route(usize),
}

/// One error that concerns the configuration as a whole.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{kind}")]
pub struct BuildError {
    pub item: Item,
    pub kind: BuildErrorKind,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BuildErrorKind {
    #[error("the name \"{0}\" is taken; trunks and groups share one space of names")]
    DuplicateName(Arc<str>),
    #[error("there is no trunk \"{0}\"")]
    UnknownTrunk(Arc<str>),
    #[error("there is no interface of realm \"{0}\" with a trunk")]
    UnknownRealm(Arc<str>),
    #[error("there is no group or trunk \"{0}\"")]
    UnknownTarget(Arc<str>),
    #[error("the prefix table names \"{0}\", which is not a group or trunk")]
    UnknownTableTarget(Arc<str>),
    #[error("group \"{0}\" has limits, which a table with lists cannot keep: limit its trunks")]
    LimitedInList(Arc<str>),
    #[error("the group has no trunks")]
    EmptyGroup,
    #[error("trunk \"{0}\" is in the group twice")]
    DuplicateMember(Arc<str>),
    #[error("all weights are 0")]
    NoWeight,
    #[error("trunk \"{0}\" has no rates, so the group cannot order by price")]
    NoRates(Arc<str>),
    #[error("no route leads to group \"{0}\"")]
    Unreachable(Arc<str>),
    #[error("trunk \"{0}\" has no peers, so that nothing can be sent to it")]
    NoPeers(Arc<str>),
    #[error("source {net} belongs to trunk \"{other}\" on the same interface already")]
    SourceTaken { net: Cidr, other: Arc<str> },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct GroupId(usize);

#[derive(Debug)]
struct Group {
    name: Arc<str>,
    strategy: Strategy,
    members: Vec<(u32, TrunkId)>,
    max_trunks: Option<NonZeroUsize>,
    /// The rows that the group of one call was made from. They give the order of its members.
    lists: Vec<TargetList>,
    limits: CallLimits,
    gate: Arc<Gate>,
    /// Counts the calls, for [`Strategy::RoundRobin`].
    turn: AtomicUsize,
}

impl Group {
    /// A trunk that is called directly.
    fn of_trunk(trunk: &Trunk) -> Group {
        Group {
            name: trunk.config.name.clone(),
            strategy: Strategy::Ordered,
            members: vec![(1, trunk.id)],
            max_trunks: None,
            lists: Vec::new(),
            limits: CallLimits::default(),
            gate: Arc::default(),
            turn: AtomicUsize::new(0),
        }
    }

    fn has(&self, trunk: &Trunk) -> bool {
        self.members.iter().any(|(_, member)| *member == trunk.id)
    }
}

/// A group of the table, or one that is made for a call: to a trunk that no route names, or to lists.
enum Named<'a> {
    Group(&'a Group),
    Made(Box<Group>),
}

impl std::ops::Deref for Named<'_> {
    type Target = Group;

    fn deref(&self) -> &Group {
        match self {
            Named::Group(group) => group,
            Named::Made(group) => group,
        }
    }
}

#[derive(Debug)]
struct Route {
    config: RouteConfig,
    target: Target,
}

#[derive(Debug)]
enum Target {
    Group(GroupId),
    /// One target per entry of the prefix table; `None` refuses the call.
    Table(Vec<Option<GroupId>>),
    /// A prefix table with lists or terms.
    Rows(Arc<PrefixTable>),
    Numbers,
    Reject(u16),
    OwnUri,
}

/// The compiled routing table.
#[derive(Debug)]
pub struct Table {
    /// Trunks by id; the ids of removed trunks stay empty.
    trunks: Vec<Option<Arc<Trunk>>>,
    trunk_names: HashMap<Arc<str>, TrunkId>,
    pub removed: RemovedTrunks,
    groups: Vec<Group>,
    /// Also has the trunks that routes call directly.
    group_names: HashMap<Arc<str>, GroupId>,
    /// The groups that have limits.
    limited: Vec<GroupId>,
    routes: Vec<Route>,
    index: RouteIndex,
    /// The positions of the routes that answer with 302.
    redirecting: Vec<usize>,
    /// The R-URI hosts that routes name, in lower case.
    domains: HashSet<String>,
    /// Kept across reloads.
    rows: Rows,
    sources: Sources,
    /// The trunks that are also recognised by the Contact that we register there.
    by_contact: Vec<TrunkId>,
    /// The trunks without sources, by their `contact-host` in lower case.
    by_contact_host: HashMap<String, Vec<TrunkId>>,
    /// The addresses that the peers resolved to; kept across reloads.
    addresses: Arc<PeerAddresses>,
    /// The state of the servers that requests go to; kept across reloads.
    servers: Arc<Servers>,
    /// Kept across reloads.
    pub forwardings: Arc<super::forwardings::Forwardings>,
    /// Limits of the node.
    limits: CallLimits,
    emergency: Emergency,
    node: Arc<Gate>,
    callers: Callers,
    screening: Screening,
    /// Kept across reloads.
    sharing: Arc<Sharing>,
    unknown_source: UnknownSource,
    zone: Zone,
    /// Time zero of the rate limits; kept across reloads.
    epoch: Instant,
    pub fleet: Option<Arc<Fleet>>,
    /// Set on the front of a fleet.
    front: Option<FrontIndex>,
    /// Used in the cell of a fleet.
    front_sources: front_sources::FrontSources,
    fronted_names: Arc<fronted_names::FrontedNames>,
    handovers: Handovers,
}

impl Table {
    /// Compiles a configuration. Counters, health and ids are taken over from `previous` by name.
    /// `previous` does not change before [`Table::succeed`].
    pub fn build(
        mut config: RoutingConfig,
        previous: Option<&Table>,
        now: Instant,
    ) -> Result<Table, Vec<BuildError>> {
        let handovers = previous.map(|p| Handovers::apply(&mut config, p, now)).unwrap_or_default();
        let mut table = Table {
            trunks: previous.map_or_else(Vec::new, |p| p.trunks.iter().map(|_| None).collect()),
            trunk_names: HashMap::new(),
            removed: RemovedTrunks::default(),
            groups: Vec::new(),
            group_names: HashMap::new(),
            limited: Vec::new(),
            routes: Vec::new(),
            index: RouteIndex::default(),
            redirecting: Vec::new(),
            domains: HashSet::new(),
            rows: config.rows.or_else(|| previous.map(|p| p.rows.clone())).unwrap_or_default(),
            sources: Sources::default(),
            by_contact: Vec::new(),
            by_contact_host: HashMap::new(),
            addresses: previous.map_or_else(Arc::default, |p| p.addresses.clone()),
            servers: previous.map_or_else(Arc::default, |p| p.servers.clone()),
            forwardings: previous.map_or_else(Arc::default, |p| p.forwardings.clone()),
            limits: config.admission.node,
            emergency: Emergency::new(&config.admission.emergency),
            node: previous.map_or_else(Arc::default, |p| p.node.clone()),
            callers: Callers::default(),
            screening: Screening::new(config.screening, previous.map(|p| &p.screening)),
            sharing: previous.map_or_else(Arc::default, |p| p.sharing.clone()),
            unknown_source: config.unknown_source,
            zone: config.zone,
            epoch: previous.map_or(now, |p| p.epoch),
            fleet: config.fleet,
            front: None,
            front_sources: Default::default(),
            fronted_names: previous.map_or_else(Arc::default, |p| p.fronted_names.clone()),
            handovers,
        };
        let callers = previous.map(|p| &p.callers);
        table.callers = Callers::new(config.admission.callers, callers, &table.sharing);
        let mut errors = Errors(Vec::new());
        for (index, trunk) in config.trunks.into_iter().enumerate() {
            table.add_trunk(index, trunk, previous, &mut errors);
        }
        if let Some(previous) = previous {
            let is_configured = |name: &str| table.trunk_names.contains_key(name);
            table.removed =
                previous.removed.next(previous.trunks.iter().flatten(), is_configured, now);
        }
        table.front = FrontIndex::of(&table, previous, now);
        table.note_fronted_names();
        let old_groups = previous.iter().flat_map(|previous| &previous.groups);
        // The gate of a trunk that was called directly cannot be shared.
        let old_groups = old_groups.filter(|group| group.gate.key().is_some());
        let gates: HashMap<&str, &Arc<Gate>> =
            old_groups.map(|group| (&*group.name, &group.gate)).collect();
        let configured = config.groups.len();
        for (index, group) in config.groups.into_iter().enumerate() {
            let gate = match gates.get(&*group.name) {
                Some(gate) => Arc::clone(gate),
                None => Gate::shared(LimitKey::Group(group.name.clone()), &table.sharing),
            };
            table.add_group(index, group, gate, &mut errors);
        }
        let mut reached = HashSet::new();
        let realms: HashSet<Arc<str>> = table.trunks().map(|t| t.config.realm.clone()).collect();
        let classes: HashSet<Arc<str>> = config.classes.into_iter().collect();
        for (index, route) in config.routes.into_iter().enumerate() {
            table.add_route(index, route, &realms, &classes, &mut reached, &mut errors);
        }
        let matches: Vec<_> = table.routes.iter().map(|route| &route.config.matches).collect();
        table.index = RouteIndex::new(&matches);
        // A number may name any group.
        let has_numbers = table.routes.iter().any(|route| matches!(route.target, Target::Numbers));
        for (index, group) in table.groups.iter().enumerate().take(configured) {
            let is_spare = has_numbers || config.spare_groups.contains(&group.name);
            if !is_spare && !reached.contains(&GroupId(index)) {
                let kind = BuildErrorKind::Unreachable(group.name.clone());
                errors.push(Item::Group(index), kind);
            }
        }
        if !errors.0.is_empty() {
            return Err(errors.0);
        }
        Ok(table)
    }

    /// Switches the trunks whose `enabled` differs from that of `previous`; the others keep an
    /// operator's change at run time. Both tables share this state, so call it only when this table
    /// comes into force.
    pub fn succeed(&self, previous: &Table) {
        for trunk in self.trunks() {
            let old = previous.trunk_by_name(trunk.name());
            if old.is_some_and(|old| old.config.enabled != trunk.config.enabled) {
                trunk.state.enabled.store(trunk.config.enabled, Ordering::Relaxed);
            }
        }
    }

    fn add_trunk(
        &mut self,
        index: usize,
        mut config: TrunkConfig,
        previous: Option<&Table>,
        errors: &mut Errors,
    ) {
        // Its phones may be behind NAT.
        config.symmetric |= config.is_open_proxy();
        let item = Item::Trunk(index);
        if self.trunk_names.contains_key(&config.name) {
            return errors.push(item, BuildErrorKind::DuplicateName(config.name));
        }
        let old = previous.and_then(|p| p.trunk_of_leg(&config.name));
        let id = match old {
            Some(old) => old.id,
            None => {
                self.trunks.push(None);
                TrunkId(u32::try_from(self.trunks.len() - 1).unwrap_or(u32::MAX))
            }
        };
        self.trunk_names.insert(config.name.clone(), id);
        if config.register.iter().any(|r| r.match_contact) {
            self.by_contact.push(id);
        }
        if let Some(host) = config.dialect.contact_host.as_ref().filter(|_| config.outbound_only) {
            self.by_contact_host.entry(host.to_ascii_lowercase()).or_default().push(id);
        }
        for source in config.effective_sources() {
            if let Err(other) = self.sources.add(config.interface, source, id) {
                // Two accounts with one carrier: calls for the second one are recognised by its
                // Contact.
                if config.sources.is_empty() && config.register.iter().any(|r| r.match_contact) {
                    continue;
                }
                let other = self.trunk(other).map_or_else(|| "".into(), |t| t.name().clone());
                errors.push(item, BuildErrorKind::SourceTaken { net: source.net, other });
            }
        }
        let state = old.map_or_else(
            || {
                let gate = Gate::shared(LimitKey::Trunk(config.name.clone()), &self.sharing);
                Arc::new(TrunkState::new(config.enabled, gate))
            },
            |old| old.state.clone(),
        );
        // Only a probe brings a peer up again, so the results of probes end with the probing.
        let stops_probing =
            config.probe.is_none() && old.is_some_and(|old| old.config.probe.is_some());
        let with_health = if stops_probing { None } else { old };
        let health = config
            .peers
            .iter()
            .map(|peer| with_health.and_then(|o| o.health_of(peer)).unwrap_or_default())
            .collect();
        let registrations = config
            .register
            .iter()
            .map(|r| old.and_then(|o| o.registration(&r.aor)).cloned().unwrap_or_default())
            .collect();
        if let Some(slot) = self.trunks.get_mut(id.0 as usize) {
            let literals = config.peers.iter().map(Peer::ip).collect();
            let is_open = config.is_open();
            let trunk = Trunk { id, config, state, is_open, literals, health, registrations };
            *slot = Some(Arc::new(trunk));
        }
    }

    fn add_group(
        &mut self,
        index: usize,
        config: GroupConfig,
        gate: Arc<Gate>,
        errors: &mut Errors,
    ) {
        let item = Item::Group(index);
        let id = GroupId(self.groups.len());
        let name_taken = self.trunk_names.contains_key(&config.name)
            || self.group_names.insert(config.name.clone(), id).is_some();
        if name_taken {
            errors.push(item, BuildErrorKind::DuplicateName(config.name.clone()));
        }
        if config.members.is_empty() {
            errors.push(item, BuildErrorKind::EmptyGroup);
        }
        let weighted = matches!(config.strategy, Strategy::Weighted | Strategy::Quality);
        if weighted && !config.members.is_empty() && config.members.iter().all(|m| m.weight == 0) {
            errors.push(item, BuildErrorKind::NoWeight);
        }
        let mut members: Vec<(u32, TrunkId)> = Vec::with_capacity(config.members.len());
        let mut seen = HashSet::new();
        for Member { trunk: name, weight } in config.members {
            match self.trunk_by_name(&name) {
                None => errors.push(item, BuildErrorKind::UnknownTrunk(name)),
                Some(trunk) if trunk.config.peers.is_empty() => {
                    errors.push(item, BuildErrorKind::NoPeers(name));
                }
                Some(trunk)
                    if config.strategy == Strategy::Price && trunk.config.deck.is_none() =>
                {
                    errors.push(item, BuildErrorKind::NoRates(name));
                }
                Some(trunk) if !seen.insert(trunk.id) => {
                    errors.push(item, BuildErrorKind::DuplicateMember(name));
                }
                Some(trunk) => members.push((weight, trunk.id)),
            }
        }
        if config.limits != CallLimits::default() {
            self.limited.push(id);
        }
        self.groups.push(Group {
            name: config.name,
            strategy: config.strategy,
            members,
            max_trunks: config.max_trunks,
            lists: Vec::new(),
            limits: config.limits,
            gate,
            turn: AtomicUsize::new(0),
        });
    }

    fn add_route(
        &mut self,
        index: usize,
        mut config: RouteConfig,
        realms: &HashSet<Arc<str>>,
        classes: &HashSet<Arc<str>>,
        reached: &mut HashSet<GroupId>,
        errors: &mut Errors,
    ) {
        let item = Item::Route(index);
        for name in &config.matches.trunks {
            if !self.trunk_names.contains_key(name) && !classes.contains(name) {
                errors.push(item, BuildErrorKind::UnknownTrunk(name.clone()));
            }
        }
        for realm in &config.matches.realms {
            if !realms.contains(realm) {
                errors.push(item, BuildErrorKind::UnknownRealm(realm.clone()));
            }
        }
        let target = match &config.target {
            RouteTarget::Reject(status) => Target::Reject(*status),
            RouteTarget::Numbers => Target::Numbers,
            RouteTarget::OwnUri => Target::OwnUri,
            RouteTarget::To(name) => match self.target(name) {
                Ok(id) => Target::Group(id),
                Err(kind) => return errors.push(item, kind),
            },
            RouteTarget::Table(table) => {
                for name in table.names() {
                    match self.listed_target(table, name) {
                        Ok(id) => reached.extend([id]),
                        Err(BuildErrorKind::UnknownTarget(name)) => {
                            errors.push(item, BuildErrorKind::UnknownTableTarget(name));
                        }
                        Err(kind) => errors.push(item, kind),
                    }
                }
                self.table_target(table)
            }
        };
        match &target {
            Target::Group(id) => {
                reached.insert(*id);
            }
            Target::Table(_)
            | Target::Rows(_)
            | Target::Numbers
            | Target::Reject(_)
            | Target::OwnUri => {}
        }
        // A request finds its source there by bisection.
        config.matches.trunks.sort();
        self.domains.extend(config.matches.domains.iter().map(|host| host.to_ascii_lowercase()));
        if config.redirect.is_some() {
            self.redirecting.push(self.routes.len());
        }
        self.routes.push(Route { config, target });
    }

    fn table_target(&self, table: &Arc<PrefixTable>) -> Target {
        if !table.is_plain() {
            return Target::Rows(table.clone());
        }
        let ids = table.entries().iter().map(|entry| match &entry.target {
            PrefixTarget::To(name) => self.group_names.get(name).copied(),
            PrefixTarget::List(_) | PrefixTarget::Reject => None,
        });
        Target::Table(ids.collect())
    }

    /// The group with this name. A trunk that is named directly becomes a group with one member.
    fn target(&mut self, name: &Arc<str>) -> Result<GroupId, BuildErrorKind> {
        if let Some(id) = self.group_names.get(name) {
            return Ok(*id);
        }
        let trunk =
            self.trunk_by_name(name).ok_or_else(|| BuildErrorKind::UnknownTarget(name.clone()))?;
        if trunk.config.peers.is_empty() {
            return Err(BuildErrorKind::NoPeers(name.clone()));
        }
        let id = GroupId(self.groups.len());
        let group = Group::of_trunk(trunk);
        self.groups.push(group);
        self.group_names.insert(name.clone(), id);
        Ok(id)
    }

    /// The trunks of the configuration, in no particular order. The waiting room is not one of them.
    pub fn trunks(&self) -> impl Iterator<Item = &Arc<Trunk>> {
        self.trunks.iter().flatten().filter(|trunk| !trunk.config.is_waiting_room())
    }

    /// The trunks that are also recognised by the Contact that we register there.
    pub fn trunks_by_contact(&self) -> impl Iterator<Item = &Arc<Trunk>> {
        self.by_contact.iter().filter_map(|id| self.trunk(*id))
    }

    /// The trunk of the customer that a request of `source` is for. It has the same peers, and the host of
    /// the Request-URI as its `contact-host`.
    pub fn trunk_by_contact_host(&self, source: &Trunk, ruri: &str) -> Option<&Arc<Trunk>> {
        if self.by_contact_host.is_empty() {
            return None;
        }
        let host = crate::sip::UriRef::parse(ruri).ok()?.host().to_ascii_lowercase();
        let other = &source.config;
        let mut named = self.by_contact_host.get(&host)?.iter().filter_map(|id| self.trunk(*id));
        named.find(|it| it.config.interface == other.interface && it.config.peers == other.peers)
    }

    pub fn trunk(&self, id: TrunkId) -> Option<&Arc<Trunk>> {
        self.trunks.get(id.0 as usize)?.as_ref()
    }

    /// One of [`Table::trunks`]. So nobody can switch the waiting room, or send a call there.
    pub fn trunk_by_name(&self, name: &str) -> Option<&Arc<Trunk>> {
        self.trunk_of_leg(name).filter(|trunk| !trunk.config.is_waiting_room())
    }

    /// A trunk of the configuration, or the waiting room.
    pub fn trunk_of_leg(&self, name: &str) -> Option<&Arc<Trunk>> {
        self.trunk(*self.trunk_names.get(name)?)
    }

    /// The trunk of a call that began earlier. New calls never use a removed trunk.
    pub fn trunk_of_call(&self, name: &str) -> Option<&Arc<Trunk>> {
        self.trunk_of_leg(name).or_else(|| self.removed.get(name))
    }

    /// Whether a name is that of a group, or of a trunk that can be called.
    pub fn is_target(&self, name: &str) -> bool {
        self.group_named(name).is_some()
    }

    /// Whether a target is this trunk, or a group with it.
    pub fn leads_to(&self, target: &str, trunk: &str) -> bool {
        let id = self.trunk_names.get(trunk);
        self.group_named(target)
            .is_some_and(|it| it.members.iter().any(|member| Some(&member.1) == id))
    }

    /// Whether two trunks are members of one group.
    pub fn are_grouped(&self, one: &Trunk, other: &Trunk) -> bool {
        self.groups.iter().any(|group| group.has(one) && group.has(other))
    }

    /// Whether a target is a trunk of the phones, or a group with one.
    pub fn leads_to_phones(&self, target: &str) -> bool {
        let mut phones = self.trunks().filter(|trunk| trunk.config.users);
        phones.any(|trunk| **trunk.name() == *target || self.leads_to(target, trunk.name()))
    }

    /// The group with this name, or a trunk with peers as a group.
    fn group_named(&self, name: &str) -> Option<Named<'_>> {
        if let Some(id) = self.group_names.get(name) {
            return self.groups.get(id.0).map(Named::Group);
        }
        let trunk = self.trunk_by_name(name).filter(|trunk| !trunk.config.peers.is_empty())?;
        Some(Named::Made(Box::new(Group::of_trunk(trunk))))
    }

    /// Whether `route` is the way out of an office: the phones of `source` call each other by other routes,
    /// and this one takes whatever is left. Behind a PBX, no route leads from phones to phones.
    pub fn is_default_route_of_office(&self, source: &Trunk, route: &str) -> bool {
        let mut configs = self.routes.iter().map(|route| &route.config);
        let is_default = configs.clone().any(|config| {
            let on = &config.matches;
            let names_target =
                on.ruri.is_some() || on.to.is_some() || on.for_users || !on.domains.is_empty();
            *config.name == *route && !names_target && on.methods.is_empty() && on.events.is_empty()
        });
        is_default
            && configs.any(|config| {
                let on = &config.matches;
                let is_for_all = on.trunks.is_empty() && on.realms.is_empty();
                (is_for_all || on.trunks.contains(source.name()))
                    && on.takes_calls()
                    && matches!(&config.target, RouteTarget::To(to) if self.leads_to_phones(to))
            })
    }

    /// The numbers and the blocked callers.
    pub fn rows(&self) -> &Rows {
        &self.rows
    }

    /// Calls of the node in progress or in set-up.
    pub fn calls(&self) -> u32 {
        self.node.calls()
    }

    /// See [`Routing::identify`](super::Routing::identify).
    pub(super) fn identify(&self, flow: &Flow) -> Option<TrunkId> {
        match self.configured_source(flow) {
            None => self.stranger_in_fleet(flow),
            known => known,
        }
    }

    /// The trunk that has the source of a flow among its sources, or among the addresses of its peers.
    fn configured_source(&self, flow: &Flow) -> Option<TrunkId> {
        let ip = flow.remote.ip();
        let port = flow.remote.port();
        let configured = self.sources.find(flow.interface, flow.transport, ip, port);
        match configured {
            // The proxy's trunk for all addresses must not hide a peer that has a name.
            Some(id) if !self.trunk(id).is_some_and(|trunk| trunk.config.is_open_proxy()) => {
                Some(id)
            }
            Some(_) | None => self.resolved_source(flow.interface, ip).or(configured),
        }
    }

    /// The trunk with a peer whose name resolved to this address.
    pub(super) fn resolved_source(&self, interface: InterfaceId, addr: IpAddr) -> Option<TrunkId> {
        self.addresses.source(interface, addr)
    }

    /// See [`Routing::learn`](super::Routing::learn).
    pub(super) fn learn(&self, now: Instant, trunk: &Trunk, peer: usize, targets: &[net::Target]) {
        self.addresses.set(now, trunk, peer, targets, self.is_link(trunk.config.interface));
    }

    /// Forgets the resolved addresses of removed peers. Called once this table is in force.
    pub(super) fn forget_peers_that_are_gone(&self) {
        self.addresses.reload(|id| self.trunk(id).map(Arc::as_ref));
    }

    /// The state of the servers that requests go to, shared by all shards.
    pub fn servers(&self) -> &Arc<Servers> {
        &self.servers
    }

    pub(super) fn unknown_source(&self) -> Reject {
        Reject {
            silent: self.unknown_source == UnknownSource::Silent,
            ..Reject::new(403, "Forbidden", RejectCause::UnknownSource)
        }
    }

    /// Whether a route is for calls to this host.
    pub fn has_domain(&self, host: &str) -> bool {
        self.domains.contains(&host.to_ascii_lowercase())
    }

    /// Whether a number, in any spelling, or a service URN is an emergency call that no limit
    /// refuses.
    pub fn is_emergency(&self, user: &str) -> bool {
        self.emergency.is(user)
    }

    /// The time zone of routes and opening hours.
    pub fn zone(&self) -> &Zone {
        &self.zone
    }

    /// A time as rate limits use it: nanoseconds since the table's epoch.
    pub fn ns(&self, now: Instant) -> u64 {
        u64::try_from(now.saturating_duration_since(self.epoch).as_nanos()).unwrap_or(u64::MAX)
    }
}

impl Reject {
    fn new(status: u16, reason: &'static str, cause: RejectCause) -> Reject {
        let about = Box::default();
        Reject { status, reason, retry_after_s: None, silent: false, cause, about }
    }
}

struct Errors(Vec<BuildError>);

impl Errors {
    fn push(&mut self, item: Item, kind: BuildErrorKind) {
        self.0.push(BuildError { item, kind });
    }
}
