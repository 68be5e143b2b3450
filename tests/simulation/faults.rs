//! Carries out the faults of the plan and their cures, and knows when the cluster must serve.

use std::collections::BTreeMap;
use std::time::Duration;

use sbc_cluster::simulated::Volume;
use sbc_cluster::{Command, NodeState};
use tokio::sync::oneshot;

use crate::clock::{ms, now};
use crate::plan::{Episode, Fault, Victim};
use crate::process::Process;
use crate::report::Mark;
use crate::sockets;
use crate::story::tell;
use crate::world::{Event, GRACE, World};

/// The timeout of an operator's command.
const COMMAND_WITHIN: Duration = ms(2_000);
/// An outage of this length leaves a transaction too little of its 32 s.
const LONG_OUTAGE: Duration = ms(20_000);
/// The time after which a node that joins asks again.
const JOIN_AGAIN: Duration = ms(1_200);

/// The faults that are going on.
#[derive(Default)]
pub(crate) struct Ailments {
    /// Each fault, its victim, and the node after the victim, by episode.
    active: BTreeMap<usize, (Fault, usize, usize)>,
    /// The time of the last fault, cure, start or exit.
    changed: Duration,
    /// The last time at which a majority was sound.
    majority_seen: Duration,
    pub(crate) had_long_outage: bool,
    /// Whether the machine that is not a founder has been told to join.
    is_latecomer_due: bool,
    /// The answer to the request of the node that joins, and the time of that request.
    admission: Option<(oneshot::Receiver<Volume>, Duration)>,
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
        let cuts = [Fault::Cut, Fault::Deaf, Fault::Mute, Fault::Bridge, Fault::Full];
        let is_sound = |node: &usize| {
            self.running(*node).is_some_and(Process::can_vote) && !self.ailments.has(*node, &cuts)
        };
        2 * (0..self.nodes.len()).filter(is_sound).count() > self.nodes.len()
    }

    /// Follows the time without a majority. No SBC can answer the requests of a long one in time.
    pub(crate) fn watch_outage(&mut self) {
        if self.has_majority() {
            self.ailments.majority_seen = now();
            return;
        }
        self.ailments.changed = now();
        if now() > self.ailments.majority_seen + LONG_OUTAGE {
            self.ailments.had_long_outage = true;
            self.calls.iter_mut().for_each(|call| call.note_long_outage());
        }
    }

    pub(crate) fn running(&self, node: usize) -> Option<&Process> {
        self.nodes[node].process().filter(|process| !process.is_stalled)
    }

    pub(crate) fn strike(&mut self, index: usize) {
        let Episode { fault, victim, group, .. } = self.plan.episodes[index];
        let leader =
            (0..self.nodes.len()).find(|n| self.running(*n).is_some_and(Process::is_leader));
        let found = match victim {
            Victim::Holder => self.holder_of(self.plan.entry(group)),
            Victim::Leader => leader,
        };
        let node = found.unwrap_or_else(|| self.dice.index(self.plan.founders()));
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
            Fault::Kill => self.kill(node),
            Fault::Blackout => (0..self.nodes.len()).for_each(|node| self.cut_power(node)),
            Fault::Stall | Fault::Full => self.apply_ailments(node),
            Fault::Cut | Fault::Deaf | Fault::Mute | Fault::Bridge => {}
            Fault::Terminate => self.operate(node, Process::terminate),
            Fault::Drain => self.operate(node, |process| {
                submit(process, Command::drain(process.handle().id(), false));
            }),
            Fault::Move => self.operate(next, |process| {
                submit(process, Command::move_addresses(group, process.handle().id()));
            }),
            Fault::Lead => {
                if let Some(heir) = self.nodes[if leader == Some(node) { next } else { node }].id {
                    self.operate(leader.unwrap_or(node), |it| it.handle().transfer_leader(heir));
                }
            }
            Fault::Snapshot => self.operate(node, |process| process.handle().take_snapshot()),
            Fault::Damage => {
                self.kill(node);
                self.nodes[node].lose_data();
            }
            Fault::Wipe => {
                self.cut_power(node);
                self.nodes[node].lose_disk();
            }
            Fault::Join => self.ailments.is_latecomer_due = true,
            Fault::Step => self.nodes[node].wall_error_ms += self.plan.step_ms,
            Fault::StepAll => {
                self.nodes.iter_mut().for_each(|node| node.wall_error_ms += self.plan.step_ms);
            }
        }
        if !self.has_majority() {
            self.report.mark(Mark::NoMajority);
        }
    }

    pub(crate) fn cure(&mut self, index: usize) {
        let Some((fault, node, _)) = self.ailments.active.remove(&index) else { return };
        if fault.is_instant() {
            return;
        }
        tell(None, format!("=== end of {fault:?} n{}", node + 1));
        self.ailments.changed = now();
        self.apply_ailments(node);
        self.look_after_nodes();
    }

    /// Acts as the supervisor and the operator: starts the nodes that should run, and undoes the
    /// drains that are over.
    pub(crate) fn look_after_nodes(&mut self) {
        for node in 0..self.nodes.len() {
            if self.running(node).is_some_and(Process::may_exit) {
                tell(None, format!("=== n{} exits", node + 1));
                self.nodes[node].exit();
                self.send_frames(node);
                self.ailments.changed = now();
            }
            if self.nodes[node].process().is_none() && !self.stays_down(node) {
                self.join(node);
                if self.nodes[node].id.is_some() {
                    self.ailments.changed = now();
                    self.start(node);
                }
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

    fn stays_down(&self, node: usize) -> bool {
        use Fault::{Blackout, Damage, Full, Kill, Terminate, Wipe};
        let is_early = node >= self.plan.founders() && !self.ailments.is_latecomer_due;
        is_early || self.ailments.has(node, &[Kill, Blackout, Terminate, Full, Damage, Wipe])
    }

    /// Lets a node without data ask any member for its admission.
    fn join(&mut self, node: usize) {
        if self.nodes[node].id.is_some() {
            return;
        }
        if let Some((answer, asked_at)) = &mut self.ailments.admission {
            match answer.try_recv() {
                Ok(volume) => {
                    tell(None, format!("=== n{} joins as node {}", node + 1, volume.id()));
                    self.report.mark(Mark::Join);
                    return self.nodes[node].admit(volume);
                }
                Err(_) if now() < *asked_at + JOIN_AGAIN => return,
                Err(_) => {}
            }
        }
        let (sender, answer) = oneshot::channel();
        self.ailments.admission = Some((answer, now()));
        let name = self.nodes[node].name().to_owned();
        let member = self.dice.index(self.nodes.len());
        if self.ailments.is_cut(node, member) || self.ailments.is_cut(member, node) {
            return;
        }
        self.operate(member, |process| {
            let handle = process.handle().clone();
            process.spawn(async move {
                if let Some(volume) = Volume::of_joining(&handle, &name, [1; 32]).await {
                    drop(sender.send(volume));
                }
            });
        });
    }

    /// Ends a process. Its guardian removes the addresses a little later, and some of its notices are late.
    fn kill(&mut self, from: usize) {
        let guarded = self.nodes[from].process().filter(|_| self.plan.has_guardians);
        let is_guarded = guarded.is_some();
        let notices: Vec<_> =
            (0..self.nodes.len()).filter_map(|to| Some((to, guarded?.death_notice()?))).collect();
        self.crash(from);
        self.send_frames(from);
        if !is_guarded {
            return;
        }
        let cleared_at = now() + self.dice.ms(1..10);
        self.schedule(cleared_at, Event::Guardian(from));
        for (to, packet) in notices.into_iter().filter(|(to, _)| *to != from) {
            let longest = self.dice.pick(&[20, 20, 20, 3_000]);
            let at = cleared_at + self.dice.ms(0..longest);
            if let (Some(sender), Some(to)) =
                (self.nodes[from].id, self.nodes[to].id.filter(|_| !self.ailments.is_cut(from, to)))
            {
                self.schedule(at, Event::Packet { from: sender, to, packet });
            }
        }
    }

    /// The peers of its connections learn nothing.
    fn cut_power(&mut self, node: usize) {
        self.crash(node);
        sockets::with(|sockets| sockets.take_sent());
        self.nodes[node].kernel.clear();
    }

    fn crash(&mut self, node: usize) {
        let dice = &mut self.dice;
        self.nodes[node].crash(|unsynced| dice.next() % (unsynced + 1));
    }

    /// Stalls or wakes a process, and fills or frees its disk.
    fn apply_ailments(&mut self, node: usize) {
        let is_stalled = self.ailments.has(node, &[Fault::Stall]);
        let is_full = self.ailments.has(node, &[Fault::Full]);
        let wakes_shards_first = self.dice.percent(50);
        self.operate(node, |process| {
            process.wakes_shards_first = process.is_stalled && wakes_shards_first;
            process.is_stalled = is_stalled;
            process.set_room(!is_full);
        });
    }

    pub(crate) fn operate(&mut self, node: usize, operation: impl FnOnce(&mut Process)) {
        if let Some(process) = self.nodes[node].process_mut() {
            operation(process);
            self.turn(node);
        }
    }
}

fn submit(process: &Process, command: Command) {
    process.handle().submit(command, COMMAND_WITHIN, drop);
}
