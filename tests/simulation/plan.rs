//! The plan of a run: the kind of cluster, and its faults.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use sbc_contract::net::InterfaceId;

use crate::changes::{self, Action};
use crate::clock::{Dice, ms};
use crate::network::{self, GROUPS, OUTSIDE};
use crate::queue::Cast;
use crate::transactions::TIMEOUT;

/// The time by which a new cluster holds its addresses.
pub(crate) const READY: Duration = ms(900);
/// The longest fault of a run without long ones.
const SHORT_MAX: Duration = ms(4_500);
/// The seeds from this one on have more calls and more faults, on three founders. They find a rare fault sooner.
const ROUGH_SEEDS: u64 = 1_000_000_000;
/// The seeds from this one on have call queues, and few other calls.
pub(crate) const QUEUE_SEEDS: u64 = 2_000_000_000;
/// The seeds from this one on have only the queues, one or two short faults, and an early end.
pub(crate) const CENTRE_SEEDS: u64 = 2_500_000_000;
/// The longest fault of those seeds. The calls of a node that fails have moved by then.
const BRIEF_MAX: Duration = ms(2_000);
/// The seeds from this one on have prepaid calls, and no queue.
pub(crate) const PREPAID_SEEDS: u64 = 3_000_000_000;
/// The seeds from this one on have floating addresses, a shared line, and no other calls.
pub(crate) const LINE_SEEDS: u64 = 3_500_000_000;
/// The seeds from this one on have floating addresses, messages to XMPP, and no calls.
pub(crate) const XMPP_SEEDS: u64 = 3_750_000_000;
/// The seeds from this one on have floating addresses, and devices that lose their carrier.
pub(crate) const CARRIER_SEEDS: u64 = 4_000_000_000;
/// The seeds from this one on have floating addresses, and a small MTU or a forked log as their only fault.
pub(crate) const LOG_SEEDS: u64 = 5_000_000_000;
/// The seeds from this one on have floating addresses, and peers with long ARP caches. They begin with
/// changed addresses of members, missed announcements, or a stop while the witness is down.
pub(crate) const ADDRESS_SEEDS: u64 = 6_000_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// The process is killed, and unsynced writes of the log are lost. The cure starts it again.
    Kill,
    /// All machines lose their power.
    Blackout,
    /// The same for hours, as [`Outage`] says. No fault follows it.
    LongBlackout,
    /// SIGSTOP, and SIGCONT as the cure.
    Stall,
    /// The node is cut off from the other nodes, but not from the phones.
    Cut,
    /// The node receives nothing from the other nodes.
    Deaf,
    /// The other nodes receive nothing from it.
    Mute,
    /// Only the link to the next node fails.
    Bridge,
    /// The devices towards the phones lose their carrier. The node still reaches the other nodes.
    Unplug,
    /// The same on all machines, because their switch is off.
    SwitchOff,
    /// No port of any machine forwards, neither to the phones nor to the other nodes. This outlasts a
    /// [`SwitchOff`] if one switch serves all links, and its spanning tree is slow.
    PortsBlocked,
    /// The node's links to the other nodes lose large packets.
    SmallMtu,
    /// The machine is switched off with a later state, which the others have lost by a restore from
    /// backups. The cure starts it.
    Fork,
    /// The machine runs after a [`Fork`]. As the cure, the operator lets it join as a new node.
    Diverged,
    /// The peers receive no gratuitous ARP.
    MissedAnnouncements,
    /// The machine loses its power, and returns with a new address on the cluster's network.
    Readdress,
    /// The machine and the next one lose their power, and swap their addresses. The next one boots at once.
    Swap,
    /// All machines lose their power, and return with new addresses.
    Renumber,
    /// SIGTERM. The cure starts the node again.
    Terminate,
    Drain,
    /// The group moves to the next node.
    Move,
    /// The leader makes the node the leader.
    Lead,
    /// The node shortens its log, so that others may need its snapshot.
    Snapshot,
    /// The disk of the log takes no writes.
    Full,
    /// The process ends, and its data directory is of no use. The cure lets it join as a new node.
    Damage,
    /// The machine loses its power and its whole disk, with the CDRs. The cure lets it join too.
    Wipe,
    /// A spare machine joins.
    Join,
    /// The machine is switched off until spare ones have replaced other members, as [`Rotation`] says.
    Absence,
    /// The machine is switched off, and the operator removes it. The cure starts it with its former data.
    Remove,
    /// The machine loses its power, and boots in a wrong year.
    WrongYear,
    /// The wall clocks that are in a wrong year are set.
    SetYear,
    /// The node's wall clock steps.
    Step,
    /// All wall clocks step.
    StepAll,
}

use Fault::*;

const PLANNED: [Fault; 10] =
    [Terminate, Drain, Drain, Move, Move, Lead, Snapshot, Join, Step, StepAll];
const UNPLANNED: [Fault; 19] = [
    Kill, Kill, Kill, Kill, Stall, Stall, Stall, Cut, Cut, Deaf, Mute, Bridge, Blackout, Full,
    Damage, Wipe, Remove, WrongYear, WrongYear,
];
const WALL_ERRORS_MS: [i64; 4] = [7_200_000, -7_200_000, 300_000, -300_000];
const YEAR_MS: i64 = 365 * 86_400_000;
/// From a clock without a battery to one beyond the end of the cluster's CA.
const YEAR_ERRORS_MS: [i64; 4] = [-55 * YEAR_MS, -YEAR_MS, YEAR_MS, 30 * YEAR_MS];
/// The usual time for the replacement of one member.
const REPLACEMENT_MS: u64 = 3_000;

impl Fault {
    /// Whether it needs no cure.
    pub(crate) fn is_instant(self) -> bool {
        matches!(self, Move | Lead | Snapshot | Join | Step | StepAll | SetYear)
    }

    /// Whether a process that has ended is not started before the cure. It forgets the cluster's clock.
    pub(crate) fn keeps_down(self) -> bool {
        self.strikes_all()
            || matches!(
                self,
                Kill | Terminate
                    | Full
                    | Damage
                    | Wipe
                    | Absence
                    | Remove
                    | WrongYear
                    | Readdress
                    | Swap
                    | Fork
            )
    }

    pub(crate) fn strikes_all(self) -> bool {
        matches!(self, Blackout | LongBlackout | Renumber)
    }

    pub(crate) fn is_at_switch(self) -> bool {
        matches!(self, SwitchOff | PortsBlocked)
    }

    /// Whether the product's promises cover a run with this fault after the `earlier` ones.
    fn fits(self, earlier: &[Episode]) -> bool {
        let all = || earlier.iter().map(|episode| episode.fault).chain([self]);
        let count = |kinds: &[Fault]| all().filter(|fault| kinds.contains(fault)).count();
        // Two lost disks may be a lost majority, and an operator changes one member at a time.
        let has_one_change = count(&[Damage, Wipe, Join, Absence, Remove]) <= 1;
        // If a majority has restarted, only wall clocks tell how long it was down, and one of them must be right.
        let has_restarted = all().filter(|fault| fault.keeps_down()).count() > 1
            || all().any(|fault| fault.strikes_all() || fault == Swap);
        let steps = count(&[Step, StepAll, WrongYear]);
        has_one_change && steps <= 1 && !(has_restarted && count(&[StepAll]) > 0)
    }
}

/// The way in which calls go to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failover {
    Address,
    /// Floating addresses with a hand-over delay of 300 ms.
    Fence,
    Reinvite,
}

/// The node that a fault strikes, found when the fault begins.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Victim {
    Holder,
    Leader,
    Witness,
    Machine(usize),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Episode {
    pub(crate) fault: Fault,
    pub(crate) victim: Victim,
    pub(crate) group: u32,
    pub(crate) begins: Duration,
    pub(crate) ends: Duration,
}

/// The details of [`Fault::LongBlackout`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outage {
    /// The time that it lasts beyond its episode.
    pub(crate) skipped: Duration,
    /// The share of the calls whose phones lose their power too.
    pub(crate) vanish_percent: u64,
    /// Whether all machines boot in a wrong year, so that nobody can tell how long it was.
    pub(crate) loses_year: bool,
}

/// The details of [`Fault::Absence`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Rotation {
    /// The founders that leave, each after the next spare machine has joined in its role.
    pub(crate) leavers: Vec<usize>,
}

/// A bug that a stand-in has on purpose, to show that the checks find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// The kernel keeps an address for a minute.
    LongLifetime,
    /// The fence never closes.
    OpenFence,
    /// The relay receives nothing on the ports of a call that is taken over.
    BlockedPorts,
    LosesCdrs,
    DoublesCdrs,
    /// The dispatchers of the call queue do not share their rows.
    QueueOfEachNode,
    /// The switchboards of the shared line do not share their rows.
    LineOfEachNode,
    /// The second tier of a queue gets no caller.
    IdleTier,
    /// An address is announced only when it is taken.
    AnnouncesOnce,
}

pub(crate) struct Plan {
    pub(crate) bug: Option<Bug>,
    /// Whether each machine is a witness. The founders come first, and then the spare ones.
    pub(crate) witnesses: Vec<bool>,
    pub(crate) founders: usize,
    /// The time that a packet takes to or from a witness, beyond that of other links.
    pub(crate) witness_latency: Duration,
    pub(crate) shards: usize,
    pub(crate) failover: Failover,
    pub(crate) early_dialogs: bool,
    /// Whether a guardian outlives a process that is killed alone.
    pub(crate) has_guardians: bool,
    /// The share of SIP messages that the network loses.
    pub(crate) loss_percent: u64,
    pub(crate) calls: usize,
    /// Whether half of the callers use TCP.
    pub(crate) has_connections: bool,
    /// Whether the peers send to the last machine that has announced an address, and never ask again.
    pub(crate) has_long_arp_caches: bool,
    pub(crate) registrants: usize,
    /// The agents of the queues that answer calls; 0 for no queue.
    pub(crate) agents: usize,
    pub(crate) cast: Cast,
    pub(crate) is_brief: bool,
    /// The run lasts until all callers are served and all timers have run out, and then checks what is left.
    pub(crate) runs_out: bool,
    pub(crate) is_prepaid: bool,
    pub(crate) has_shared_line: bool,
    pub(crate) has_xmpp: bool,
    /// The error of each machine's wall clock at the start, and the size of a step.
    pub(crate) wall_errors_ms: Vec<i64>,
    pub(crate) step_ms: i64,
    pub(crate) year_error_ms: i64,
    pub(crate) certificate_age_days: i64,
    pub(crate) outage: Option<Outage>,
    pub(crate) rotation: Rotation,
    pub(crate) episodes: Vec<Episode>,
    /// The changes of the configuration, with their times.
    pub(crate) actions: Vec<(Duration, Action)>,
}

/// Draws the faults of a plan, one after another.
struct Script<'a> {
    dice: &'a mut Dice,
    has_witness: bool,
    episodes: Vec<Episode>,
    /// The beginning of the next fault.
    next: Duration,
}

impl Script<'_> {
    fn add(&mut self, fault: Fault, victim: Victim, lasts: Duration) {
        let (begins, group) = (self.next, self.dice.pick(&GROUPS));
        self.episodes.push(Episode { fault, victim, group, begins, ends: begins + lasts });
        self.next += self.dice.ms(50..2_200);
    }

    /// The other faults strike at any time of it, also at the member's return.
    fn add_absence(&mut self, founders: usize) -> Rotation {
        let absent = self.dice.index(founders);
        let mut leavers: Vec<usize> = (0..founders).filter(|other| *other != absent).collect();
        leavers.rotate_left(self.dice.index(founders - 1));
        leavers.truncate(self.dice.pick(&[1, founders, founders]));
        let lasts_ms = REPLACEMENT_MS * leavers.len() as u64;
        self.add(Absence, Victim::Machine(absent), ms(lasts_ms));
        self.next += self.dice.ms(0..lasts_ms);
        Rotation { leavers }
    }

    fn add_faults(&mut self, count: usize) {
        let is_planned = self.dice.percent(25);
        let is_long = self.dice.percent(12);
        while self.episodes.len() < count {
            let dice = &mut *self.dice;
            let faults = if is_planned || dice.percent(25) { &PLANNED[..] } else { &UNPLANNED };
            let fault = dice.pick(faults);
            if !fault.fits(&self.episodes) {
                continue;
            }
            // A fault may end before the lease does, about then, or long after the takeover.
            let lasts = match is_long && !fault.is_instant() && dice.percent(60) {
                true => dice.pick(&[(4_500, 20_000), (20_000, 60_000)]),
                false => dice.pick(&[(10, 900), (900, 1_600), (1_600, 4_500), (1_600, 4_500)]),
            };
            let lasts = dice.ms(lasts.0..lasts.1);
            let victim = match dice.index(100) {
                0..25 => Victim::Leader,
                25..45 if self.has_witness => Victim::Witness,
                _ => Victim::Holder,
            };
            self.add(fault, victim, lasts);
        }
    }

    /// Cuts off the holders of two groups at once, for longer than a lease. The groups have nowhere to go, so a
    /// request that was waiting for a commit is answered by the same node afterwards.
    fn add_loss_of_majority(&mut self) {
        let (begins, lasts) = (self.next, self.dice.ms(1_600..4_500));
        for &group in &GROUPS[..2] {
            let (fault, victim) = (Cut, Victim::Holder);
            self.episodes.push(Episode { fault, victim, group, begins, ends: begins + lasts });
        }
        self.next += lasts;
    }

    /// Adds a pulled cable, two of them, or the reboot of a switch.
    fn add_loss_of_carrier(&mut self) {
        let (begins, lasts) = (self.next, self.dice.ms(100..5_000));
        match self.dice.index(4) {
            0 => self.add(Unplug, Victim::Holder, lasts),
            1 => {
                self.add(Unplug, Victim::Holder, lasts);
                let lasts = self.dice.ms(100..5_000);
                self.add(Unplug, Victim::Leader, lasts);
            }
            2 => self.add(SwitchOff, Victim::Leader, lasts),
            _ => {
                self.add(SwitchOff, Victim::Leader, lasts);
                self.next = begins;
                let forwards_after = self.dice.ms(0..5_000);
                self.add(PortsBlocked, Victim::Leader, lasts + forwards_after);
            }
        }
    }

    /// Adds the first fault of the seeds from [`ADDRESS_SEEDS`] on.
    fn add_fault_of_addresses(&mut self) {
        let (begins, lasts) = (self.next, self.dice.ms(100..5_000));
        let victim = self.dice.pick(&[Victim::Holder, Victim::Leader]);
        if self.has_witness && self.dice.percent(50) {
            let stop_lasts = self.dice.ms(4_000..6_000);
            self.add(Kill, Victim::Witness, ms(4_000) + lasts);
            self.add(Terminate, victim, stop_lasts);
            return;
        }
        let fault = self.dice.pick(&[Readdress, Swap, Renumber, MissedAnnouncements]);
        if fault == MissedAnnouncements {
            // It outlasts the quick repetitions of an announcement.
            self.add(fault, victim, ms(6_000));
            self.next = begins + ms(10);
            let takeover = self.dice.pick(&[Kill, Move, Terminate]);
            self.add(takeover, Victim::Holder, lasts);
        } else {
            self.add(fault, victim, lasts);
        }
    }

    /// Adds a small MTU, which may end before the cluster reacts, or a fork of the log.
    fn add_fault_of_log(&mut self, founders: usize) {
        let machine = Victim::Machine(self.dice.index(founders));
        if self.dice.percent(50) {
            let victim = self.dice.pick(&[Victim::Leader, Victim::Holder, machine]);
            let is_long = self.dice.percent(60);
            let lasts = self.dice.ms(if is_long { 15_000..17_000 } else { 1_000..11_000 });
            return self.add(SmallMtu, victim, lasts);
        }
        let (begins, off_for) = (self.next, self.dice.ms(2_500..4_000));
        self.add(Fork, machine, off_for);
        self.next = begins + off_for;
        let runs_for = self.dice.ms(3_000..6_000);
        self.add(Diverged, machine, runs_for);
    }

    /// Its episode outlasts every transaction of the phones.
    fn add_outage(&mut self) -> Outage {
        self.add(LongBlackout, Victim::Leader, TIMEOUT + ms(3_000));
        let hours = |hours: u64| ms(hours * 3_600_000);
        let usual = Outage { skipped: hours(3), vanish_percent: 100, loses_year: false };
        self.dice.pick(&[
            Outage { vanish_percent: 0, ..usual },
            Outage { vanish_percent: 50, ..usual },
            Outage { vanish_percent: 50, skipped: hours(30), ..usual },
            usual,
            // All certificates expire.
            Outage { skipped: hours(100 * 24), ..usual },
            Outage { loses_year: true, ..usual },
        ])
    }

    /// In half of the runs with a wrong year, the clocks are set some time after the last such boot.
    fn add_correction(&mut self, outage: Option<Outage>) {
        let loses_year = outage.is_some_and(|outage| outage.loses_year);
        let is_boot =
            |it: &&Episode| it.fault == WrongYear || (loses_year && it.fault == LongBlackout);
        let Some(boot) = self.episodes.iter().filter(is_boot).map(|it| it.ends).max() else {
            return;
        };
        if self.dice.percent(50) {
            self.next = boot + self.dice.ms(800..6_000);
            self.add(SetYear, Victim::Leader, Duration::ZERO);
        }
    }
}

impl Plan {
    pub(crate) fn draw(seed: u64, dice: &mut Dice) -> Plan {
        let (calls, counts, sizes): (_, &[_], &[_]) = match seed {
            LOG_SEEDS..ADDRESS_SEEDS => (8, &[0], &[3, 3, 3, 4, 5]),
            CARRIER_SEEDS..LOG_SEEDS | ADDRESS_SEEDS.. => (8, &[0, 0, 1, 2], &[3, 3, 3, 4]),
            ..ROUGH_SEEDS | PREPAID_SEEDS..LINE_SEEDS => {
                (16, &[1, 2, 2, 3, 4], &[3, 3, 3, 3, 4, 5])
            }
            ROUGH_SEEDS..QUEUE_SEEDS => (48, &[3, 4, 4], &[3]),
            QUEUE_SEEDS..CENTRE_SEEDS => (2, &[1, 2, 2, 3, 4], &[3, 3, 3, 4]),
            CENTRE_SEEDS..PREPAID_SEEDS => (0, &[1, 1, 2], &[3]),
            LINE_SEEDS..CARRIER_SEEDS => (0, &[2, 3, 4], &[3, 3, 3, 4]),
        };
        let is_brief = (CENTRE_SEEDS..PREPAID_SEEDS).contains(&seed);
        let has_own_fault = seed >= CARRIER_SEEDS;
        let has_shared_line = (LINE_SEEDS..XMPP_SEEDS).contains(&seed);
        let has_xmpp = (XMPP_SEEDS..CARRIER_SEEDS).contains(&seed);
        let has_own_load = has_shared_line || has_xmpp;
        let failover = match dice.index(100) {
            0..12 => Failover::Fence,
            12..24 if !has_own_fault && !has_own_load => Failover::Reinvite,
            _ => Failover::Address,
        };
        let floats = failover != Failover::Reinvite;
        let is_prepaid = (PREPAID_SEEDS..LINE_SEEDS).contains(&seed);
        let has_queues = (QUEUE_SEEDS..PREPAID_SEEDS).contains(&seed);
        let agents = if has_queues { dice.pick(&[1, 1, 2, 3]) } else { 0 };
        let founders = dice.pick(sizes);
        let has_witness = founders % 2 == 1 && dice.percent(35);
        // Without floating addresses the users are busy only before the faults, and need time for that.
        let first_after = if floats || is_brief { READY } else { READY + dice.ms(0..5_000) };
        let (next, count) = (first_after + dice.ms(700..1_700), dice.pick(counts));
        let mut script = Script { dice, has_witness, episodes: Vec::new(), next };
        // Callers know only the addresses of the founders, unless those float.
        let rotates = floats && !is_brief && !has_own_fault && script.dice.percent(10);
        let rotation = if rotates { script.add_absence(founders) } else { Rotation::default() };
        let wants_outage =
            agents == 0 && !has_own_fault && !has_own_load && script.dice.percent(10);
        if seed >= ADDRESS_SEEDS {
            script.add_fault_of_addresses();
        } else if seed >= LOG_SEEDS {
            script.add_fault_of_log(founders);
        } else if has_own_fault {
            script.add_loss_of_carrier();
        } else if has_shared_line && !rotates && script.dice.percent(60) {
            script.add_loss_of_majority();
        }
        let others = if has_own_fault { script.episodes.len() } else { 0 };
        script.add_faults(others + count - usize::from(wants_outage));
        let outage =
            (wants_outage && LongBlackout.fits(&script.episodes)).then(|| script.add_outage());
        if is_brief {
            script.episodes.iter_mut().for_each(|it| it.ends = it.ends.min(it.begins + BRIEF_MAX));
        } else {
            script.add_correction(outage);
        }
        let episodes = script.episodes;

        let mut witnesses: Vec<bool> =
            (1..=founders).map(|n| has_witness && n == founders).collect();
        witnesses.extend(rotation.leavers.iter().map(|it| witnesses[*it]).collect::<Vec<_>>());
        witnesses.extend(episodes.iter().filter(|episode| episode.fault == Join).map(|_| false));
        let mut wall_errors_ms: Vec<i64> =
            witnesses.iter().map(|_| dice.pick(&[0, 0, 3, -40, 250])).collect();
        if dice.percent(30) {
            wall_errors_ms[dice.index(witnesses.len())] = dice.pick(&WALL_ERRORS_MS);
        }
        let has_changes = agents == 0 && !is_prepaid && !has_own_load && dice.percent(12);
        // The documents of the changes have no registrar, and no binding can expire at its time if all
        // clocks are wrong.
        let may_register =
            floats && !has_changes && !has_own_load && !outage.is_some_and(|it| it.loses_year);
        let mut plan = Plan {
            bug: None,
            witnesses,
            founders,
            witness_latency: dice.pick(&[ms(0), ms(25)]),
            shards: dice.pick(&[1, 2]),
            failover,
            early_dialogs: floats && dice.percent(40),
            has_guardians: dice.percent(40),
            loss_percent: if floats { dice.pick(&[0, 0, 3]) } else { 0 },
            calls,
            // The simulated TCP cannot lose the segments of a machine without a link.
            has_connections: floats && !has_own_fault && dice.percent(20),
            has_long_arp_caches: seed >= ADDRESS_SEEDS,
            registrants: if may_register && dice.percent(40) { 4 } else { 0 },
            agents,
            cast: Cast::default(),
            is_brief,
            runs_out: !is_brief || dice.percent(4),
            is_prepaid,
            has_shared_line,
            has_xmpp,
            wall_errors_ms,
            step_ms: dice.pick(&WALL_ERRORS_MS),
            year_error_ms: dice.pick(&YEAR_ERRORS_MS),
            certificate_age_days: dice.pick(&[0, 50, 89]),
            outage,
            rotation,
            episodes,
            actions: Vec::new(),
        };
        if is_brief {
            plan.has_connections = false;
            plan.registrants = if floats { agents + 1 } else { 0 };
        }
        plan.cast = Cast::draw(&plan, Dice(dice.0 ^ 2));
        if has_changes {
            plan.actions = changes::draw(&plan, dice);
            let may_replace_fault = outage.is_none() && !(LOG_SEEDS..ADDRESS_SEEDS).contains(&seed);
            if dice.percent(25) && plan.machines() == founders && may_replace_fault {
                changes::begin_with_new_leader(&mut plan);
            }
        }
        plan
    }

    pub(crate) fn floats(&self) -> bool {
        self.failover != Failover::Reinvite
    }

    pub(crate) fn machines(&self) -> usize {
        self.witnesses.len()
    }

    /// The address that the callers of a group dial.
    pub(crate) fn entry(&self, group: u32) -> IpAddr {
        self.entry_at(OUTSIDE, group)
    }

    pub(crate) fn entry_at(&self, interface: InterfaceId, group: u32) -> IpAddr {
        let nodes = self.witnesses[..self.founders].iter().filter(|is_witness| !**is_witness);
        match self.floats() {
            true => network::floating(interface, group),
            false => network::fixed(interface, (group as usize - 1) % nodes.count()),
        }
    }

    /// Whether nothing fails: only an operator moves calls, and the network loses nothing.
    pub(crate) fn is_gentle(&self) -> bool {
        self.floats()
            && self.loss_percent == 0
            && self.episodes.iter().all(|episode| PLANNED.contains(&episode.fault))
    }

    pub(crate) fn first_fault(&self) -> Duration {
        self.episodes.first().map_or(READY, |episode| episode.begins)
    }

    pub(crate) fn last_fault(&self) -> Duration {
        self.episodes.iter().map(|episode| episode.begins).max().unwrap_or(READY)
    }

    /// The time from which the network loses nothing. A long outage leaves a request only its last
    /// retransmission, and no SBC can make up for the loss of that.
    pub(crate) fn losses_end(&self) -> Duration {
        let is_long = self.episodes.iter().any(|episode| episode.ends - episode.begins > SHORT_MAX);
        if is_long { self.last_fault() + SHORT_MAX } else { Duration::MAX }
    }

    pub(crate) fn last_cure(&self) -> Duration {
        self.episodes.iter().map(|episode| episode.ends).max().unwrap_or(READY)
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Plan {
            founders, shards, failover, early_dialogs, loss_percent, wall_errors_ms, ..
        } = self;
        write!(f, "{founders} founders, ")?;
        for machine in (0..self.machines()).filter(|machine| self.witnesses[*machine]) {
            write!(f, "n{} is a witness at {:?}, ", machine + 1, self.witness_latency)?;
        }
        write!(f, "shards = {shards}, {failover:?}, early-dialogs = {early_dialogs}, ")?;
        write!(f, "guardians = {}, {loss_percent} % of SIP lost, ", self.has_guardians)?;
        write!(f, "TCP = {}, wall clocks {wall_errors_ms:?} ms off", self.has_connections)?;
        if self.agents > 0 {
            write!(f, "\n{:?}", self.cast)?;
        }
        Ok(())
    }
}
