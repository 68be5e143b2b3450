//! The plan of a run: the kind of cluster, and its faults.

use std::fmt;
use std::time::Duration;

use crate::changes::Action;
use crate::clock::{Dice, ms};
use crate::network::GROUPS;

/// The time by which a new cluster holds its addresses.
pub(crate) const READY: Duration = ms(900);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// The process is killed, and unsynced writes of the log are lost. The cure starts it again.
    Kill,
    /// All nodes are killed.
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
}

use Fault::*;

const PLANNED: [Fault; 7] = [Terminate, Drain, Drain, Move, Move, Lead, Snapshot];
const UNPLANNED: [Fault; 12] =
    [Kill, Kill, Kill, Kill, Stall, Stall, Cut, Cut, Deaf, Mute, Bridge, Blackout];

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
    /// The relay receives nothing on the ports of a call that is taken over.
    BlockedPorts,
    LosesCdrs,
    DoublesCdrs,
}

pub(crate) struct Plan {
    pub(crate) bug: Option<Bug>,
    pub(crate) nodes: usize,
    pub(crate) shards: usize,
    pub(crate) early_dialogs: bool,
    /// Whether a guardian outlives a process that is killed alone.
    pub(crate) has_guardians: bool,
    /// The share of SIP messages that the network loses.
    pub(crate) loss_percent: u64,
    pub(crate) calls: usize,
    pub(crate) episodes: Vec<Episode>,
    /// The changes of the configuration, with their times.
    pub(crate) actions: Vec<(Duration, Action)>,
}

impl Plan {
    pub(crate) fn draw(dice: &mut Dice) -> Plan {
        let is_planned = dice.percent(25);
        let mut episodes = Vec::new();
        let mut begins = READY + dice.ms(700..1_700);
        for _ in 0..dice.pick(&[1, 2, 2, 3, 4]) {
            let faults = if is_planned || dice.percent(25) { &PLANNED[..] } else { &UNPLANNED };
            // A fault may end before the lease does, about then, or long after the takeover.
            let lasts = dice.pick(&[(10, 900), (900, 1_600), (1_600, 4_500), (1_600, 4_500)]);
            let ends = begins + dice.ms(lasts.0..lasts.1);
            let victim = if dice.percent(75) { Victim::Holder } else { Victim::Leader };
            let (fault, group) = (dice.pick(faults), dice.pick(&GROUPS));
            episodes.push(Episode { fault, victim, group, begins, ends });
            begins += dice.ms(50..2_200);
        }
        Plan {
            bug: None,
            nodes: dice.pick(&[3, 3, 3, 3, 4, 5]),
            shards: dice.pick(&[1, 2]),
            early_dialogs: dice.percent(40),
            has_guardians: false,
            loss_percent: dice.pick(&[0, 0, 3]),
            calls: 16,
            episodes,
            actions: Vec::new(),
        }
    }

    /// Whether nothing fails: only an operator moves calls, and the network loses nothing.
    pub(crate) fn is_gentle(&self) -> bool {
        self.loss_percent == 0
            && self.episodes.iter().all(|episode| PLANNED.contains(&episode.fault))
    }

    pub(crate) fn has_stall(&self) -> bool {
        self.episodes.iter().any(|episode| episode.fault == Stall)
    }

    pub(crate) fn last_fault(&self) -> Duration {
        self.episodes.iter().map(|episode| episode.begins).max().unwrap_or(READY)
    }

    pub(crate) fn last_cure(&self) -> Duration {
        self.episodes.iter().map(|episode| episode.ends).max().unwrap_or(READY)
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Plan { nodes, shards, early_dialogs, loss_percent, .. } = self;
        write!(f, "{nodes} nodes, shards = {shards}, early-dialogs = {early_dialogs}, ")?;
        write!(f, "{loss_percent} % of SIP lost")
    }
}
