//! Carries out the faults of the plan and their cures, and knows when the cluster must serve.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sbc_cluster::simulated::{LogConnection, Packet};
use sbc_cluster::{Command, NodeId, NodeState};

use crate::clock::{ms, now};
use crate::node::Duty;
use crate::plan::{Episode, Fault, Victim};
use crate::process::Process;
use crate::report::{Kind, Mark};
use crate::sockets;
use crate::story::tell;
use crate::world::{Event, GRACE, World};

/// The timeout of an operator's command.
const COMMAND_WITHIN: Duration = ms(2_000);
/// An outage of this length leaves a transaction too little of its 32 s.
const LONG_OUTAGE: Duration = ms(20_000);
/// The time within which a leader behind a small MTU has given up first the leadership and then its addresses.
const STEPS_ASIDE_WITHIN: Duration = ms(11_000);
/// The largest message of the log that passes a small MTU. A run has too few calls to fill a real packet
/// with a batch, so this limit loses the first record of a single call.
const SMALL_MTU: usize = 400;
/// The time after the repair of an MTU within which the stuck connections are replaced.
const RECONNECTS_WITHIN: Duration = ms(3_000);
/// The time within which a member looks again for one whose address has changed.
const SEARCHES_WITHIN: Duration = ms(1_000);

/// The faults that are going on.
#[derive(Default)]
pub(crate) struct Ailments {
    /// Each fault, its victim, and the node after the victim, by episode.
    active: BTreeMap<usize, (Fault, usize, usize)>,
    /// The time of the last fault, cure, start or exit.
    pub(crate) changed: Duration,
    /// The last time at which a majority had been sound for long enough to serve.
    majority_seen: Duration,
    /// The last time at which no majority was sound.
    majority_missed: Option<Duration>,
    /// The times of the probes at which the cluster had to serve.
    served: Vec<Duration>,
    pub(crate) had_long_outage: bool,
    /// The machines that the operator has ever drained or stopped.
    drained: BTreeSet<usize>,
    log_connections: BTreeMap<(usize, usize), LogConnection>,
    /// The time until which a small MTU or a changed address may keep the cluster from committing.
    stalls_until: Duration,
    /// Whether the small MTU has cost a packet yet. The stall begins only then.
    has_lost_packet: bool,
    /// The machine that the others have left as the only voter, also while it is down.
    sole_voter: Option<usize>,
}

impl Ailments {
    pub(crate) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.active.values().any(|&(fault, victim, next)| match fault {
            Fault::Cut => victim == from || victim == to,
            Fault::PortsBlocked => true,
            Fault::Deaf => victim == to,
            Fault::Mute => victim == from,
            Fault::Bridge => (victim, next) == (from, to) || (next, victim) == (from, to),
            _ => false,
        })
    }

    /// Whether a small MTU costs this packet.
    pub(crate) fn loses(&mut self, from: usize, to: usize, packet: &Packet) -> bool {
        let Some(bytes) = packet.size_on_log_connection() else { return false };
        let has_small_mtu = self.has(from, &[Fault::SmallMtu]) || self.has(to, &[Fault::SmallMtu]);
        let connection = self.log_connections.entry((from, to)).or_default();
        let is_lost = connection.loses(now(), bytes, has_small_mtu.then_some(SMALL_MTU));
        if is_lost && !std::mem::replace(&mut self.has_lost_packet, true) {
            self.stalls_until = now() + STEPS_ASIDE_WITHIN;
        }
        is_lost
    }

    /// Whether no packet passes between a machine and the phones.
    pub(crate) fn is_offline(&self, node: usize) -> bool {
        self.has(node, &[Fault::Unplug, Fault::SwitchOff, Fault::PortsBlocked])
    }

    /// The last time up to `time` at which the cluster had to serve, and so has written to its log.
    pub(crate) fn last_served(&self, time: Duration) -> Duration {
        self.served.iter().copied().rfind(|at| *at <= time).unwrap_or_default()
    }

    fn of(&self, node: usize) -> impl Iterator<Item = Fault> {
        let all = self.active.values();
        let is_general = |fault: Fault| {
            fault.strikes_all() || fault.is_at_switch() || fault == Fault::MissedAnnouncements
        };
        all.filter(move |(fault, victim, _)| *victim == node || is_general(*fault)).map(|it| it.0)
    }

    pub(crate) fn has(&self, node: usize, faults: &[Fault]) -> bool {
        self.of(node).any(|fault| faults.contains(&fault))
    }
}

impl World {
    /// Whether a majority has been sound for long enough, so that every call must have audio.
    pub(crate) fn must_serve(&self) -> bool {
        now() >= self.ailments.changed.max(self.ailments.stalls_until) + GRACE
            && self.has_majority()
    }

    /// Whether a majority is sound, and has a node that can carry the calls.
    fn has_majority(&self) -> bool {
        let cuts = [Fault::Cut, Fault::Deaf, Fault::Mute, Fault::Full, Fault::PortsBlocked];
        let is_sound = |node: &usize| {
            self.running(*node).is_some_and(Process::can_vote)
                && !self.ailments.has(*node, &cuts)
                && !self.ailments.has(*node, &[Fault::SmallMtu, Fault::Diverged])
                && !self.is_behind_broken_link(*node)
                && !self.has_lost_its_row(*node)
        };
        let serves = |node: usize| !self.nodes[node].is_witness && !self.is_out_of_service(node);
        let sound = || self.members().filter(is_sound);
        let is_majority = match self.plan.witnesses.contains(&true) {
            true => self.are_majority_of_voters(&sound().collect::<Vec<_>>()),
            false => 2 * sound().count() > self.members().count(),
        };
        is_majority && sound().any(serves) && !self.awaits_announcement()
    }

    /// In a cluster with a witness, a member that stops may give up its vote and that of an absent one.
    fn are_majority_of_voters(&self, sound: &[usize]) -> bool {
        let ids: BTreeSet<NodeId> = sound.iter().filter_map(|node| self.nodes[*node].id).collect();
        let mut views =
            sound.iter().filter_map(|node| Some(self.running(*node)?.member().voters()));
        (2 * sound.len() > self.members().count() || self.has_sole_voter())
            && views.all(|voters| 2 * voters.intersection(&ids).count() > voters.len())
    }

    fn has_sole_voter(&self) -> bool {
        let mut processes = self.members().filter_map(|node| self.running(node));
        processes.any(|process| process.member().voters().len() == 1)
    }

    fn note_sole_voter(&mut self) {
        for node in 0..self.nodes.len() {
            let Some(process) = self.nodes[node].process() else { continue };
            if process.member().voters().into_iter().eq(self.nodes[node].id) {
                self.ailments.sole_voter = Some(node);
            } else if self.ailments.sole_voter == Some(node) {
                self.ailments.sole_voter = None;
            }
        }
    }

    /// A broken link between two members costs the majority one of them, but never the leader.
    fn is_behind_broken_link(&self, node: usize) -> bool {
        self.ailments.active.values().any(|&(fault, victim, next)| {
            let leads = self.running(victim).is_some_and(Process::is_leader);
            fault == Fault::Bridge && node == if leads { next } else { victim }
        })
    }

    /// The machines that are members, or are to become ones.
    pub(crate) fn members(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|node| self.nodes[*node].duty == Duty::Member)
    }

    fn is_out_of_service(&self, node: usize) -> bool {
        // A drained node still counts, because it must serve as the last resort.
        self.ailments.has(node, &[Fault::Terminate])
            || self.ailments.is_offline(node)
            || self.membership.is_leaving(node)
            || self.nodes[node].process().is_some_and(Process::is_terminating)
    }

    /// Follows the time without a majority. No SBC can answer the requests of a long one in time.
    pub(crate) fn watch_outage(&mut self) {
        self.note_sole_voter();
        if self.must_serve() {
            self.ailments.served.push(now());
            if self.has_sole_voter() {
                self.report.mark(Mark::SoleVoter);
            }
        }
        if self.has_majority() {
            if self.ailments.majority_missed.is_none_or(|missed| now() >= missed + GRACE) {
                self.ailments.majority_seen = now();
            }
            return;
        }
        self.ailments.majority_missed = Some(now());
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
            Victim::Witness => self.members().find(|node| self.nodes[*node].is_witness),
            Victim::Machine(node) => Some(node),
        };
        let members: Vec<usize> = self.members().collect();
        let node = found.unwrap_or_else(|| self.dice.pick(&members));
        let next = members.iter().copied().find(|other| *other > node).unwrap_or(members[0]);
        let leaves = [Fault::Drain, Fault::Terminate];
        // An operator takes one node out of service at a time.
        let is_one_out = members.iter().any(|other| self.ailments.has(*other, &leaves));
        if leaves.contains(&fault) && (is_one_out || self.membership.is_rotating()) {
            return;
        }
        // The only voter is a majority by itself. The plan spares the disks and clocks of a majority too.
        self.note_sole_voter();
        let needs_others = [Fault::Damage, Fault::Wipe, Fault::Remove, Fault::WrongYear];
        let steps_while_down = fault == Fault::Step && self.nodes[node].process().is_none();
        if (needs_others.contains(&fault) || steps_while_down)
            && self.ailments.sole_voter == Some(node)
        {
            return;
        }
        tell(None, format!("=== {fault:?} n{} (group {group})", node + 1));
        self.ailments.active.insert(index, (fault, node, next));
        if leaves.contains(&fault) {
            self.ailments.drained.insert(node);
        }
        self.ailments.changed = now();
        match fault {
            Fault::Kill => self.kill(node),
            Fault::Blackout => (0..self.nodes.len()).for_each(|node| self.cut_power(node)),
            Fault::LongBlackout => self.begin_outage(),
            Fault::Stall | Fault::Full => self.apply_ailments(node),
            Fault::Cut | Fault::Deaf | Fault::Mute | Fault::Bridge | Fault::PortsBlocked => {}
            Fault::Unplug | Fault::SwitchOff => self.apply_carriers(),
            Fault::SmallMtu => self.ailments.has_lost_packet = false,
            Fault::Fork => self.fork_log(node),
            Fault::Diverged => {}
            Fault::MissedAnnouncements => {}
            Fault::Readdress => self.readdress(node),
            Fault::Swap => self.swap_addresses(node, next),
            Fault::Renumber => self.renumber(),
            Fault::Terminate => self.operate(node, Process::terminate),
            Fault::Drain => self.operate(node, |process| {
                submit(process, Command::drain(process.handle().id(), false));
            }),
            Fault::Move => self.operate(next, |process| {
                submit(process, Command::move_addresses(group, process.handle().id()));
            }),
            Fault::Lead => {
                if let Some(successor) =
                    self.nodes[if leader == Some(node) { next } else { node }].id
                {
                    self.operate(leader.unwrap_or(node), |it| {
                        it.handle().transfer_leader(successor)
                    });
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
            Fault::Join => self.nodes[self.plan.founders].duty = Duty::Member,
            Fault::Absence => self.begin_rotation(index, node),
            Fault::Remove => {
                self.cut_power(node);
                self.membership.doom(node, self.nodes[node].id);
            }
            Fault::WrongYear => {
                self.cut_power(node);
                self.nodes[node].year_error_ms = self.plan.year_error_ms;
            }
            Fault::SetYear => self.set_year(),
            Fault::Step => self.step_clock(node),
            Fault::StepAll => {
                self.nodes.iter_mut().for_each(|node| node.time_error_ms += self.plan.step_ms);
            }
        }
        if !self.has_majority() {
            self.report.mark(Mark::NoMajority);
        }
    }

    /// The other branch may be shorter or longer than the majority's, and may reuse its next term.
    fn fork_log(&mut self, node: usize) {
        let clock_ms = self.running(node).map_or(0, |it| it.handle().read(|it| it.clock_ms()));
        self.cut_power(node);
        let (terms, entries) = (self.dice.pick(&[1, 1, 2, 9]), self.dice.pick(&[2, 20, 300]));
        self.nodes[node].volume_mut().fork(terms, entries, clock_ms);
    }

    /// Checks that a diverged node has never had a lease, and that all members know of the fork.
    fn replace_diverged(&mut self, node: usize) {
        if self.running(node).is_none_or(|process| process.handle().has_had_lease()) {
            self.report.violation(Kind::ForkUnnoticed, None, "a diverged node has had a lease");
        }
        let sees_fork = |node| self.running(node).is_some_and(|it| it.member().sees_fork());
        if self.members().all(sees_fork) {
            self.report.mark(Mark::ForkNoticed);
        } else {
            self.report.violation(Kind::ForkUnnoticed, None, "a member knows of no fork");
        }
        self.kill(node);
        self.nodes[node].lose_data();
    }

    /// The length of an outage is known only if most clocks are right. So a run with an outage steps the
    /// clock that is already wrong, if it has one.
    fn step_clock(&mut self, victim: usize) {
        let is_wrong = |node: &usize| self.nodes[*node].time_error_ms.abs() > 1_000;
        let wrong = self.members().find(is_wrong).filter(|_| self.plan.outage.is_some());
        self.nodes[wrong.unwrap_or(victim)].time_error_ms += self.plan.step_ms;
    }

    fn set_year(&mut self) {
        for node in &mut self.nodes {
            if std::mem::take(&mut node.year_error_ms) != 0 {
                self.report.mark(Mark::YearCorrected);
            }
        }
    }

    pub(crate) fn cure(&mut self, index: usize) {
        let Some((fault, node, _)) = self.ailments.active.remove(&index) else { return };
        if fault.is_instant() {
            return;
        }
        tell(None, format!("=== end of {fault:?} n{}", node + 1));
        self.ailments.changed = now();
        if fault == Fault::LongBlackout {
            self.end_outage();
        }
        if fault == Fault::SmallMtu {
            if self.ailments.has_lost_packet && now() > self.ailments.stalls_until + GRACE {
                self.report.mark(Mark::ServesDespiteSmallMtu);
            }
            self.ailments.stalls_until = now() + RECONNECTS_WITHIN;
        }
        if [Fault::Readdress, Fault::Swap, Fault::Renumber].contains(&fault) {
            self.ailments.stalls_until = now() + SEARCHES_WITHIN;
        }
        if fault == Fault::Diverged {
            self.replace_diverged(node);
        }
        self.apply_carriers();
        self.apply_ailments(node);
        self.look_after_nodes();
    }

    /// Acts as the supervisor and the operator: starts the nodes that should run, and undoes the
    /// operator's own drains when they are over. The cluster must end all other drains by itself.
    pub(crate) fn look_after_nodes(&mut self) {
        for node in 0..self.nodes.len() {
            let running = self.nodes[node].process_mut().filter(|it| !it.is_stalled);
            if running.is_some_and(|it| it.follow_termination() || it.has_failed_to_start()) {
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
                    && !process.is_drained_automatically()
            };
            if self.running(node).is_some_and(Process::is_drained_automatically) {
                self.report.mark(Mark::AutomaticDrain);
            }
            if self.running(node).is_some_and(is_drained)
                && self.ailments.drained.contains(&node)
                && !self.ailments.has(node, &[Fault::Drain])
                && !self.membership.is_leaving(node)
            {
                self.operate(node, Process::undo_drain);
            }
        }
    }

    fn stays_down(&self, node: usize) -> bool {
        self.nodes[node].duty != Duty::Member || self.ailments.of(node).any(Fault::keeps_down)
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
    pub(crate) fn cut_power(&mut self, node: usize) {
        self.crash(node);
        sockets::with(|sockets| sockets.take_sent());
        self.nodes[node].kernel.clear();
    }

    fn crash(&mut self, node: usize) {
        let dice = &mut self.dice;
        self.nodes[node].crash(|unsynced| dice.next() % (unsynced + 1));
    }

    fn apply_carriers(&self) {
        for (index, node) in self.nodes.iter().enumerate() {
            node.kernel.set_carrier(!self.ailments.has(index, &[Fault::Unplug, Fault::SwitchOff]));
        }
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

pub(crate) fn submit(process: &Process, command: Command) {
    process.handle().submit(command, COMMAND_WITHIN, drop);
}
