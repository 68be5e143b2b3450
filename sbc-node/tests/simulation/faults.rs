//! Carries out the faults of the plan and their cures, and knows when the cluster must serve.

use std::collections::BTreeMap;
use std::time::Duration;

use sbc_cluster::{Command, NodeState};

use crate::clock::{ms, now};
use crate::network::{self, OUTSIDE};
use crate::node::Process;
use crate::plan::{Episode, Fault, Victim};
use crate::report::Mark;
use crate::story::tell;
use crate::world::{Event, GRACE, World};

/// The timeout of an operator's command.
const COMMAND_WITHIN: Duration = ms(2_000);

/// The faults that are going on.
#[derive(Default)]
pub(crate) struct Ailments {
    /// Each fault, its victim, and the node after the victim, by episode.
    active: BTreeMap<usize, (Fault, usize, usize)>,
    /// The time of the last fault, cure, start or exit.
    changed: Duration,
}

impl Ailments {
    pub(crate) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.active.values().any(|&(fault, victim, next)| match fault {
            Fault::Cut => victim == from || victim == to,
            Fault::Deaf => victim == to,
            Fault::Mute => victim == from,
            Fault::Bridge => (victim, next) == (from, to) || (next, victim) == (from, to),
            _ => false,
        })
    }

    fn has(&self, node: usize, faults: &[Fault]) -> bool {
        let strikes = |fault, victim| victim == node || fault == Fault::Blackout;
        self.active
            .values()
            .any(|&(fault, victim, _)| faults.contains(&fault) && strikes(fault, victim))
    }
}

impl World {
    /// Whether a majority has been sound for long enough, so that every call must have audio.
    pub(crate) fn must_serve(&self) -> bool {
        now() >= self.ailments.changed + GRACE && self.has_majority()
    }

    fn has_majority(&self) -> bool {
        let cuts = [Fault::Cut, Fault::Deaf, Fault::Mute, Fault::Bridge];
        let is_sound =
            |node: &usize| self.running(*node).is_some() && !self.ailments.has(*node, &cuts);
        2 * (0..self.nodes.len()).filter(is_sound).count() > self.nodes.len()
    }

    pub(crate) fn running(&self, node: usize) -> Option<&Process> {
        self.nodes[node].process().filter(|process| !process.is_stalled)
    }

    pub(crate) fn strike(&mut self, index: usize) {
        let Episode { fault, victim, group, .. } = self.plan.episodes[index];
        let leader =
            (0..self.nodes.len()).find(|n| self.running(*n).is_some_and(Process::is_leader));
        let found = match victim {
            Victim::Holder => self.holder_of(network::floating(OUTSIDE, group)),
            Victim::Leader => leader,
        };
        let node = found.unwrap_or_else(|| self.dice.index(self.nodes.len()));
        let next = (node + 1) % self.nodes.len();
        let leaves = [Fault::Drain, Fault::Terminate];
        // An operator takes one node out of service at a time.
        if leaves.contains(&fault) && (0..self.nodes.len()).any(|n| self.ailments.has(n, &leaves)) {
            return;
        }
        tell(None, format!("=== {fault:?} n{} (group {group})", node + 1));
        self.ailments.active.insert(index, (fault, node, next));
        self.ailments.changed = now();
        match fault {
            Fault::Kill if self.plan.has_guardians => {
                self.report_death(node);
                self.kill(node);
            }
            Fault::Kill => self.kill(node),
            Fault::Blackout => (0..self.nodes.len()).for_each(|node| self.kill(node)),
            Fault::Stall => self.set_stalled(node),
            Fault::Cut | Fault::Deaf | Fault::Mute | Fault::Bridge => {}
            Fault::Terminate => self.operate(node, Process::terminate),
            Fault::Drain => self.submit(node, Command::drain(self.nodes[node].id, false)),
            Fault::Move => self.submit(next, Command::move_addresses(group, self.nodes[next].id)),
            Fault::Lead => {
                let heir = self.nodes[if leader == Some(node) { next } else { node }].id;
                self.operate(leader.unwrap_or(node), |process| {
                    process.handle().transfer_leader(heir)
                });
            }
            Fault::Snapshot => self.operate(node, |process| process.handle().take_snapshot()),
        }
        if !self.has_majority() {
            self.report.mark(Mark::NoMajority);
        }
    }

    pub(crate) fn cure(&mut self, index: usize) {
        let Some((fault, node, _)) = self.ailments.active.remove(&index) else { return };
        if matches!(fault, Fault::Move | Fault::Lead | Fault::Snapshot) {
            return;
        }
        tell(None, format!("=== end of {fault:?} n{}", node + 1));
        self.ailments.changed = now();
        self.set_stalled(node);
        self.look_after_nodes();
    }

    /// Acts as the supervisor and the operator: starts the nodes that should run, and undoes the
    /// drains that are over.
    pub(crate) fn look_after_nodes(&mut self) {
        for node in 0..self.nodes.len() {
            if self.running(node).is_some_and(Process::may_exit) {
                tell(None, format!("=== n{} exits", node + 1));
                self.nodes[node].exit();
                self.ailments.changed = now();
            }
            let stays_down =
                self.ailments.has(node, &[Fault::Kill, Fault::Blackout, Fault::Terminate]);
            if self.nodes[node].process().is_none() && !stays_down {
                self.ailments.changed = now();
                self.start(node);
            }
            let is_drained = |process: &Process| {
                matches!(process.state(), NodeState::Draining | NodeState::Drained)
                    && !process.is_terminating()
            };
            if self.running(node).is_some_and(is_drained)
                && !self.ailments.has(node, &[Fault::Drain])
            {
                self.operate(node, Process::undo_drain);
            }
        }
    }

    /// Acts as the guardian of a process that is being killed. Some of its notices are late.
    fn report_death(&mut self, from: usize) {
        for to in (0..self.nodes.len()).filter(|to| *to != from) {
            let Some(packet) = self.nodes[from].process().and_then(Process::death_notice) else {
                return;
            };
            self.nodes[from].kernel.clear();
            let longest = self.dice.pick(&[20, 20, 20, 3_000]);
            let at = now() + self.dice.ms(1..longest);
            if !self.ailments.is_cut(from, to) {
                self.schedule(at, Event::Packet { from, to, packet });
            }
        }
    }

    fn kill(&mut self, node: usize) {
        let dice = &mut self.dice;
        self.nodes[node].crash(|unsynced| dice.next() % (unsynced + 1));
    }

    fn set_stalled(&mut self, node: usize) {
        let is_stalled = self.ailments.has(node, &[Fault::Stall]);
        if let Some(process) = self.nodes[node].process_mut() {
            process.is_stalled = is_stalled;
        }
        self.turn(node);
    }

    fn submit(&mut self, node: usize, command: Command) {
        self.operate(node, |process| process.handle().submit(command, COMMAND_WITHIN, drop));
    }

    pub(crate) fn operate(&mut self, node: usize, operation: impl FnOnce(&mut Process)) {
        if let Some(process) = self.nodes[node].process_mut() {
            operation(process);
            self.turn(node);
        }
    }
}
