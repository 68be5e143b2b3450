//! The plan of a run: the kind of cluster, and its faults.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use crate::changes::{self, Action};
use crate::clock::{Dice, ms};
use crate::network::{self, GROUPS, OUTSIDE};

/// The time by which a new cluster holds its addresses.
pub(crate) const READY: Duration = ms(900);
/// The longest fault of a run without long ones.
const SHORT_MAX: Duration = ms(4_500);
/// The seeds from this one on have more calls and more faults, on three founders. They find a rare fault sooner.
const ROUGH_SEEDS: u64 = 1_000_000_000;
/// The seeds from this one on have a call queue, and few other calls.
pub(crate) const QUEUE_SEEDS: u64 = 2_000_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// The process is killed, and unsynced writes of the log are lost. The cure starts it again.
    Kill,
    /// All machines lose their power.
    Blackout,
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
    /// The last machine, which was not a member so far, joins.
    Join,
    /// The node's wall clock steps.
    Step,
    /// All wall clocks step.
    StepAll,
}

use Fault::*;

const PLANNED: [Fault; 10] =
    [Terminate, Drain, Drain, Move, Move, Lead, Snapshot, Join, Step, StepAll];
const UNPLANNED: [Fault; 16] = [
    Kill, Kill, Kill, Kill, Stall, Stall, Stall, Cut, Cut, Deaf, Mute, Bridge, Blackout, Full,
    Damage, Wipe,
];
const WALL_ERRORS_MS: [i64; 4] = [7_200_000, -7_200_000, 300_000, -300_000];

impl Fault {
    /// Whether it needs no cure.
    pub(crate) fn is_instant(self) -> bool {
        matches!(self, Move | Lead | Snapshot | Join | Step | StepAll)
    }

    /// Whether the node forgets the cluster's clock, which it has followed.
    fn restarts(self) -> bool {
        matches!(self, Kill | Blackout | Terminate | Full | Damage | Wipe)
    }

    /// Whether the product's promises cover a run with this fault after the `earlier` ones.
    fn fits(self, earlier: &[Episode]) -> bool {
        let all = || earlier.iter().map(|episode| episode.fault).chain([self]);
        let count = |kinds: &[Fault]| all().filter(|fault| kinds.contains(fault)).count();
        // Two lost disks may be a lost majority, and an operator changes one member at a time.
        let has_one_new_member = count(&[Damage, Wipe, Join]) <= 1;
        // If a majority has restarted, only wall clocks tell how long it was down, and one of them must be right.
        let has_restarted = all().filter(|fault| fault.restarts()).count() + count(&[Blackout]) > 1;
        let has_a_clock = count(&[Step, StepAll]) <= 1 && !(has_restarted && count(&[StepAll]) > 0);
        has_one_new_member && has_a_clock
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
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Episode {
    pub(crate) fault: Fault,
    pub(crate) victim: Victim,
    pub(crate) group: u32,
    pub(crate) begins: Duration,
    pub(crate) ends: Duration,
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
}

pub(crate) struct Plan {
    pub(crate) bug: Option<Bug>,
    pub(crate) nodes: usize,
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
    pub(crate) registrants: usize,
    /// The agents of the call queue; 0 for no queue.
    pub(crate) agents: usize,
    /// The error of each machine's wall clock at the start, and the size of a step.
    pub(crate) wall_errors_ms: Vec<i64>,
    pub(crate) step_ms: i64,
    pub(crate) episodes: Vec<Episode>,
    /// The changes of the configuration, with their times.
    pub(crate) actions: Vec<(Duration, Action)>,
}

fn draw_episodes(dice: &mut Dice, first_after: Duration, counts: &[usize]) -> Vec<Episode> {
    let is_planned = dice.percent(25);
    let is_long = dice.percent(12);
    let mut episodes = Vec::new();
    let mut begins = first_after + dice.ms(700..1_700);
    let count = dice.pick(counts);
    while episodes.len() < count {
        let faults = if is_planned || dice.percent(25) { &PLANNED[..] } else { &UNPLANNED };
        let fault = dice.pick(faults);
        if !fault.fits(&episodes) {
            continue;
        }
        // A fault may end before the lease does, about then, or long after the takeover.
        let lasts = match is_long && !fault.is_instant() && dice.percent(60) {
            true => dice.pick(&[(4_500, 20_000), (20_000, 60_000)]),
            false => dice.pick(&[(10, 900), (900, 1_600), (1_600, 4_500), (1_600, 4_500)]),
        };
        let ends = begins + dice.ms(lasts.0..lasts.1);
        let victim = if dice.percent(75) { Victim::Holder } else { Victim::Leader };
        episodes.push(Episode { fault, victim, group: dice.pick(&GROUPS), begins, ends });
        begins += dice.ms(50..2_200);
    }
    episodes
}

impl Plan {
    pub(crate) fn draw(seed: u64, dice: &mut Dice) -> Plan {
        let (calls, counts, founders): (_, &[_], &[_]) = match seed {
            ..ROUGH_SEEDS => (16, &[1, 2, 2, 3, 4], &[3, 3, 3, 3, 4, 5]),
            ROUGH_SEEDS..QUEUE_SEEDS => (48, &[3, 4, 4], &[3]),
            QUEUE_SEEDS.. => (2, &[1, 2, 2, 3, 4], &[3, 3, 3, 4]),
        };
        let failover = match dice.index(100) {
            0..12 => Failover::Fence,
            12..24 => Failover::Reinvite,
            _ => Failover::Address,
        };
        let floats = failover != Failover::Reinvite;
        // Without floating addresses the users are busy only before the faults, and need time for that.
        let first_after = if floats { READY } else { READY + dice.ms(0..5_000) };
        let episodes = draw_episodes(dice, first_after, counts);
        let has_join = episodes.iter().any(|episode| episode.fault == Join);
        let nodes = dice.pick(founders) + usize::from(has_join);
        let mut wall_errors_ms: Vec<i64> =
            (0..nodes).map(|_| dice.pick(&[0, 0, 3, -40, 250])).collect();
        if dice.percent(30) {
            wall_errors_ms[dice.index(nodes)] = dice.pick(&WALL_ERRORS_MS);
        }
        let agents = if seed >= QUEUE_SEEDS { dice.pick(&[1, 1, 2, 3]) } else { 0 };
        let has_changes = agents == 0 && dice.percent(12);
        let mut plan = Plan {
            bug: None,
            nodes,
            shards: dice.pick(&[1, 2]),
            failover,
            early_dialogs: floats && dice.percent(40),
            has_guardians: dice.percent(40),
            loss_percent: if floats { dice.pick(&[0, 0, 3]) } else { 0 },
            calls,
            has_connections: floats && dice.percent(20),
            // The documents of the changes have no registrar.
            registrants: if floats && !has_changes && dice.percent(40) { 4 } else { 0 },
            agents,
            wall_errors_ms,
            step_ms: dice.pick(&WALL_ERRORS_MS),
            episodes,
            actions: Vec::new(),
        };
        if has_changes {
            plan.actions = changes::draw(&plan, dice);
            if dice.percent(25) && !has_join {
                changes::begin_with_new_leader(&mut plan);
            }
        }
        plan
    }

    pub(crate) fn floats(&self) -> bool {
        self.failover != Failover::Reinvite
    }

    /// The number of machines that found the cluster.
    pub(crate) fn founders(&self) -> usize {
        self.nodes - self.episodes.iter().filter(|episode| episode.fault == Join).count()
    }

    /// The address that the callers of a group dial.
    pub(crate) fn entry(&self, group: u32) -> IpAddr {
        match self.floats() {
            true => network::floating(OUTSIDE, group),
            false => network::fixed(OUTSIDE, group as usize - 1),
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
        let Plan { nodes, shards, failover, early_dialogs, loss_percent, wall_errors_ms, .. } =
            self;
        write!(
            f,
            "{nodes} nodes, shards = {shards}, {failover:?}, early-dialogs = {early_dialogs}, "
        )?;
        write!(f, "guardians = {}, {loss_percent} % of SIP lost, ", self.has_guardians)?;
        write!(f, "TCP = {}, wall clocks {wall_errors_ms:?} ms off", self.has_connections)
    }
}
