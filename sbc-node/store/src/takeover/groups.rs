//! Keeps the shards in step with the address groups: gives [`GroupMoves`] the facts, and turns its
//! commands into outputs.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_cluster::NodeId;
use sbc_contract::call_id::CallId;
use sbc_contract::{Command, GroupChange};
use sbc_edge::cluster::keys::call_of;
use sbc_edge::transport::tcp::AddressLoss;

use super::addresses::{Addresses, Goal};
use super::conflicts::Conflicts;
use super::contract::{Host, Output, Settings};
use super::drain::Holding;
use super::group_moves::{GroupCommand, GroupMoves, NodeReachability, Tenure};
use super::step::Step;

/// The shortest time between two steps of a hand-over.
const MOVE_STEP: Duration = Duration::from_millis(5);
/// The longest time for which a node with a lease pauses the calls of a group that no node can put on a device.
/// Then they run again, so that their timeouts end them.
const VACANT_MAX: Duration = Duration::from_secs(30);

/// The address groups of this node's configuration.
pub(super) struct Groups {
    /// The addresses of each group.
    groups: BTreeMap<u32, Vec<IpAddr>>,
    moves: GroupMoves,
    /// The groups that are vacant although this node has its lease, each with the time since then.
    vacant_since: BTreeMap<u32, Instant>,
    /// The number of the latest step of a hand-over.
    number: u64,
    /// The shards' answer to that step, which waits until `next_at`.
    answer: Option<usize>,
    next_at: Instant,
}

impl Groups {
    pub(super) fn new(settings: &Settings, now: Instant) -> Groups {
        let mut groups: BTreeMap<u32, Vec<IpAddr>> = BTreeMap::new();
        for floating in &settings.addresses {
            groups.entry(floating.group).or_default().push(floating.address);
        }
        let moves = GroupMoves::new(settings.handover);
        Groups {
            groups,
            moves,
            vacant_since: BTreeMap::new(),
            number: 0,
            answer: None,
            next_at: now,
        }
    }

    /// Takes the shards' answer. One that comes after its step was given up is dropped.
    pub(super) fn note_answer(&mut self, number: u64, waiting: usize) {
        if number == self.number {
            self.answer = Some(waiting);
        }
    }

    pub(super) fn step(
        &mut self,
        step: &mut Step<'_, impl Host>,
        holding: Holding,
        devices: &Addresses,
        conflicts: &Conflicts,
    ) {
        let is_missing = |ip: &IpAddr| {
            let row = step.facts.addresses.get(ip);
            let is_ready = devices.is_ready(step, *ip) && conflicts.goal(*ip) == Goal::On;
            row.is_some_and(|row| row.is_held_by(step.id)) && !is_ready
        };
        let tenure = |(group, addresses): (&u32, &Vec<IpAddr>)| {
            // Paused calls send at once when their group is back, and an ACK that is lost then is not repeated.
            let is_returning = self.moves.is_in_transit(*group) && addresses.iter().any(is_missing);
            match tenure(step, holding, addresses) {
                Tenure::Held if is_returning => (*group, Tenure::Vacant),
                tenure => (*group, tenure),
            }
        };
        let mut tenures = self.groups.iter().map(tenure).collect();
        self.limit_vacancies(step, &mut tenures);
        let reachability = match (step.status.is_link_lost, step.facts.has_cloud) {
            (true, _) => NodeReachability::LinkLost,
            (false, true) => NodeReachability::MovedByCloud,
            (false, false) => NodeReachability::Reachable,
        };
        let answer = if step.now >= self.next_at { self.answer.take() } else { None };
        self.moves.note_epoch(step.facts.epoch);
        self.moves.handle(step.now, &tenures, answer, reachability);
        while let Some(command) = self.moves.poll() {
            self.carry_out(step, command);
        }
    }

    fn limit_vacancies(&mut self, step: &Step<'_, impl Host>, tenures: &mut BTreeMap<u32, Tenure>) {
        for (group, tenure) in tenures {
            if *tenure != Tenure::Vacant || !step.facts.has_lease() {
                self.vacant_since.remove(group);
            } else if step.now >= *self.vacant_since.entry(*group).or_insert(step.now) + VACANT_MAX
            {
                *tenure = Tenure::Elsewhere;
            }
        }
    }

    fn carry_out(&mut self, step: &mut Step<'_, impl Host>, command: GroupCommand) {
        match command {
            GroupCommand::Held(group) => {
                step.broadcast(Command::Group { group, change: GroupChange::Held })
            }
            GroupCommand::Lost(group) => {
                step.broadcast(Command::Group { group, change: GroupChange::Lost })
            }
            GroupCommand::Returned(group) => {
                // The calls that come back are adopted like those of another node. The reset comes
                // first: a waiting message has its call adopted at once, and that may open a connection.
                step.push(self.disconnect(None, &[group], AddressLoss::Certain));
                let change = GroupChange::Returned { calls: calls_of(step, group, None) };
                step.broadcast(Command::Group { group, change });
            }
            GroupCommand::Moved(group) => {
                let change = GroupChange::Moved { calls: calls_of(step, group, Some(step.id)) };
                step.broadcast(Command::Group { group, change });
                // Close connections that were opened at the last moment, or whose address left
                // without a move.
                step.push(self.disconnect(None, &[group], AddressLoss::Certain));
            }
            GroupCommand::Overdue(group) => {
                step.push(self.disconnect(None, &[group], AddressLoss::Suspected));
            }
            GroupCommand::HandOver(groups, round) => {
                let number = self.begin_step(step.now);
                step.push(Output::HandOver { step: number, groups, round });
            }
            GroupCommand::Disconnect(groups) => {
                let number = Some(self.begin_step(step.now));
                step.push(self.disconnect(number, &groups, AddressLoss::Planned));
            }
        }
    }

    fn begin_step(&mut self, now: Instant) -> u64 {
        self.number += 1;
        self.answer = None;
        self.next_at = now + MOVE_STEP;
        self.number
    }

    /// The time of the next look at a hand-over that is under way.
    pub(super) fn deadline(&self, now: Instant) -> Option<Instant> {
        let next = if self.next_at > now { self.next_at } else { now + MOVE_STEP };
        self.moves.is_busy().then_some(next)
    }

    /// Whether a hand-over is in its last steps.
    pub(super) fn is_closing(&self) -> bool {
        self.moves.is_closing()
    }

    /// Whether no call needs this address on this node any more.
    pub(super) fn may_release(&self, ip: IpAddr) -> bool {
        let mut groups = self.groups.iter().filter(|(_, addresses)| addresses.contains(&ip));
        groups.all(|(group, _)| self.moves.may_release(*group))
    }

    pub(super) fn may_release_all(&self) -> bool {
        self.groups.keys().all(|group| self.moves.may_release(*group))
    }

    fn disconnect(&self, step: Option<u64>, groups: &[u32], loss: AddressLoss) -> Output {
        let addresses = groups.iter().filter_map(|group| self.groups.get(group)).flatten();
        Output::Disconnect { step, addresses: addresses.copied().collect(), loss }
    }
}

/// This node's right to the group with these addresses.
fn tenure(step: &Step<'_, impl Host>, holding: Holding, addresses: &[IpAddr]) -> Tenure {
    let rows = || addresses.iter().filter_map(|ip| step.facts.addresses.get(ip));
    if !rows().any(|row| row.holder == Some(step.id)) {
        let is_held = rows().any(|row| row.holder.is_some());
        return if is_held { Tenure::Elsewhere } else { Tenure::Vacant };
    }
    match holding {
        Holding::Barred => Tenure::Vacant,
        Holding::HandingOver | Holding::HandedOver => Tenure::Asked,
        Holding::Serving if rows().any(|row| row.is_asked_of(step.id).is_some()) => Tenure::Asked,
        Holding::Serving => Tenure::Held,
    }
}

/// The calls of a group, sorted, without those of the node `except`.
fn calls_of(step: &Step<'_, impl Host>, group: u32, except: Option<NodeId>) -> Arc<[CallId]> {
    let mut calls: Vec<CallId> = step.host.read(|tables| {
        let rows =
            tables.dialogs().filter(|(_, row)| row.group == group && Some(row.owner) != except);
        rows.map(|(key, _)| call_of(*key)).collect()
    });
    calls.sort_unstable();
    calls.into()
}
