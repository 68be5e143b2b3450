//! Brings the addresses table in line with the members' configurations.
//!
//! A node publishes its list, and declares the addresses that the table lacks. It passes a group on
//! if another member has more of its addresses, and deletes an address that no living member has in
//! that group. An address never changes its group while a call of the group is up: the calls would
//! go to another node than their address at the next takeover.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use sbc_cluster::{Address, AddressList, Command, Next, NodeId, NodeState, Tables};
use sbc_edge::cluster::config::FloatingConfig;

use super::contract::{AddressProblem, Host, Purpose, Settings};
use super::step::Step;

/// The pause between two reviews while no event reports a change.
const REVIEW_EVERY: Duration = Duration::from_secs(1);
/// The pause after a command that was not applied.
const REVIEW_AGAIN: Duration = Duration::from_millis(200);

/// This node's floating addresses, compared with those of the cluster.
pub(super) struct Declarations {
    list: AddressList,
    /// The name of the node that each address prefers.
    preferences: BTreeMap<String, Option<String>>,
    /// The addresses whose preference is still to be declared. That happens once for each set of
    /// members, so that nodes with different preferences do not overwrite each other without end.
    undeclared: BTreeSet<String>,
    members: Vec<NodeId>,
    review_at: Instant,
    /// The groups that this node holds, and passes on to a better holder.
    passing: BTreeSet<u32>,
    problems: Vec<AddressProblem>,
}

/// The lists of the living members; `None` for a member that has published none.
type LivingLists<'a> = Vec<(&'a str, Option<AddressList>)>;

impl Declarations {
    pub(super) fn new(settings: &Settings, now: Instant) -> Declarations {
        let preferences =
            settings.addresses.iter().map(|a| (a.address.to_string(), a.prefer.clone()));
        Declarations {
            list: list_of(&settings.addresses),
            preferences: preferences.collect(),
            undeclared: BTreeSet::new(),
            members: Vec::new(),
            review_at: now,
            passing: BTreeSet::new(),
            problems: Vec::new(),
        }
    }

    /// The tables may have changed.
    pub(super) fn hurry(&mut self, now: Instant) {
        self.review_at = now;
    }

    pub(super) fn note_answer(&mut self, now: Instant, is_applied: bool) {
        self.review_at = if is_applied { now } else { now + REVIEW_AGAIN };
    }

    pub(super) fn step(&mut self, step: &mut Step<'_, impl Host>) {
        let is_live = step.facts.state.is_some_and(NodeState::is_live);
        if step.now < self.review_at || !step.facts.has_lease() || !is_live {
            return;
        }
        self.review_at = step.now + REVIEW_EVERY;
        if let Some(command) = step.host.read(|tables| self.review(step.id, tables)) {
            step.propose(Purpose::Declaration, command);
        }
    }

    /// Returns the most urgent command that the tables need.
    fn review(&mut self, id: NodeId, tables: &Tables) -> Option<Command> {
        // A cluster without floating addresses writes nothing about them, nor does a witness.
        let has_no_addresses = self.list.is_empty() && tables.addresses().next().is_none();
        if has_no_addresses || tables.is_witness(id) {
            self.passing.clear();
            self.problems.clear();
            return None;
        }
        // All further steps rely on the published list, here and on the other members.
        if tables.address_list(id).as_ref() != Some(&self.list) {
            return Some(Command::put_address_list(id, &self.list));
        }
        let living = tables.nodes().filter(|(_, node)| node.state.is_live());
        let lists: LivingLists<'_> =
            living.map(|(id, node)| (node.name.as_str(), tables.address_list(id))).collect();
        self.problems = self.lacking(tables, &lists).chain(conflicts(tables, &self.list)).collect();
        self.pass_on(id, tables)
            .or_else(|| delete_unlisted(tables, &lists))
            .or_else(|| self.declare(tables))
            .or_else(|| tables.stale_address_list().map(Command::delete_address_list))
    }

    fn lacking(
        &self,
        tables: &Tables,
        lists: &LivingLists<'_>,
    ) -> impl Iterator<Item = AddressProblem> {
        let unknown = tables.addresses().filter(|(address, _)| !self.list.contains_key(*address));
        unknown.filter_map(|(address, _)| {
            let has_it = |list: &AddressList| list.contains_key(address);
            let (member, _) = lists.iter().find(|(_, list)| list.as_ref().is_some_and(has_it))?;
            Some(AddressProblem::Lacking { address: address.into(), member: (*member).into() })
        })
    }

    fn pass_on(&mut self, id: NodeId, tables: &Tables) -> Option<Command> {
        let held = tables.addresses().filter(|(_, row)| row.holder == Some(id));
        let groups: BTreeSet<u32> = held.map(|(_, row)| row.group).collect();
        let moves: BTreeMap<u32, NodeId> = groups
            .into_iter()
            .filter_map(|group| Some((group, tables.better_holder(group, id)?)))
            .collect();
        for (group, to) in moves.iter().filter(|(group, _)| !self.passing.contains(group)) {
            tracing::warn!(group, to = to.0, "this node lacks addresses of a group: passing it on");
        }
        self.passing = moves.keys().copied().collect();
        let stays = |group| tables.addresses().any(|(_, r)| r.group == group && r.is_held_by(id));
        let (group, to) = moves.into_iter().find(|(group, _)| stays(*group))?;
        Some(Command::move_addresses(group, to))
    }

    fn declare(&mut self, tables: &Tables) -> Option<Command> {
        let members: Vec<NodeId> = tables.nodes().map(|(id, _)| id).collect();
        if members != self.members {
            // A node that an address prefers may have joined, or rejoined under its name.
            self.members = members;
            self.undeclared = self.list.keys().cloned().collect();
        }
        for (address, group) in &self.list {
            let name = self.preferences.get(address).and_then(Option::as_ref);
            let prefer =
                tables.nodes().find(|(_, node)| Some(&node.name) == name).map(|(id, _)| id);
            let is_due = match tables.address(address) {
                None => true,
                Some(row) if row.group != *group || row.next == Next::Delete => continue,
                Some(row) => row.prefer != prefer && self.undeclared.contains(address),
            };
            if is_due {
                return Some(Command::put_address(address, *group, prefer));
            }
            self.undeclared.remove(address);
        }
        None
    }

    pub(super) fn passing(&self) -> &BTreeSet<u32> {
        &self.passing
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = AddressProblem> {
        self.problems.iter().cloned()
    }
}

/// Deletes an address that no living member has in its group. A member without a list may have any.
fn delete_unlisted(tables: &Tables, lists: &LivingLists<'_>) -> Option<Command> {
    let lists: Vec<&AddressList> =
        lists.iter().map(|(_, list)| list.as_ref()).collect::<Option<_>>()?;
    let is_obsolete = |(address, row): &(&str, &Address)| {
        let groups: Vec<u32> =
            lists.iter().filter_map(|list| list.get(*address).copied()).collect();
        if row.next == Next::Delete || groups.contains(&row.group) {
            return false;
        }
        groups.is_empty() || !tables.dialogs().any(|(_, call)| call.group == row.group)
    };
    let (address, _) = tables.addresses().find(is_obsolete)?;
    Some(Command::delete_address(address))
}

fn list_of(addresses: &[FloatingConfig]) -> AddressList {
    addresses.iter().map(|floating| (floating.address.to_string(), floating.group)).collect()
}

fn conflicts(tables: &Tables, list: &AddressList) -> impl Iterator<Item = AddressProblem> {
    list.iter().filter_map(|(address, configured)| {
        let row = tables.address(address)?;
        (row.group != *configured && row.next != Next::Delete).then(|| AddressProblem::Regrouped {
            address: address.clone(),
            configured: *configured,
            declared: row.group,
        })
    })
}

/// The first of these addresses that the cluster has in another group.
pub fn regrouped(tables: &Tables, addresses: &[FloatingConfig]) -> Option<AddressProblem> {
    conflicts(tables, &list_of(addresses)).next()
}
