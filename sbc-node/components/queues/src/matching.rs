//! Pairs the callers of the whole cluster with its free agents. Every node comes to the same pairs.

use std::collections::{BTreeMap, VecDeque};

use sbc_queue_types::{Absence, Address, AgentOrder, CallRef, Queue, QueuePlan};

use crate::caller::ms;
use crate::eligibility::{Eligibility, Prospect};
use crate::rows::{AgentRow, WITHOUT_ROW};
use crate::table::{QueuePosition, Table};

pub(crate) type FreeAgents<'a> = BTreeMap<&'a Address, &'a AgentRow>;

/// The configured agents whose rows let them get a caller now or after a rest, with copies of these rows.
/// Each turn reads all of them, and so neither visits a busy agent nor looks a row up.
pub(crate) type Available = BTreeMap<Address, AgentRow>;

/// All that a node knows of the agents.
#[derive(Clone, Copy)]
pub(crate) struct Staff<'a> {
    pub(crate) plan: &'a QueuePlan,
    pub(crate) table: &'a Table,
    pub(crate) absent: &'a BTreeMap<Address, Absence>,
}

impl<'a> Staff<'a> {
    pub(crate) fn row(self, agent: &str) -> &'a AgentRow {
        self.table.agent(agent).unwrap_or(&*WITHOUT_ROW)
    }

    /// Whether an agent takes the callers of a queue, now or after its call.
    fn is_present(self, agent: &str, queue: &str) -> bool {
        let row = self.row(agent);
        row.is_in(queue) && row.pause.is_none() && !self.absent.contains_key(agent)
    }

    /// The index of the first present agent of a queue.
    pub(crate) fn first_present(self, name: &str) -> Option<usize> {
        self.plan.queue(name)?.agents.iter().position(|agent| self.is_present(agent, name))
    }

    /// The agents that are free now, and the time at which the next one will be.
    pub(crate) fn free(
        self,
        now_ms: u64,
        available: &'a Available,
        is_busy_here: impl Fn(&Address) -> bool,
    ) -> (FreeAgents<'a>, Option<u64>) {
        let mut free = FreeAgents::new();
        let mut next_ms: Option<u64> = None;
        for (agent, row) in available {
            let Some(from_ms) = row.free_from_ms() else { continue };
            if from_ms > now_ms {
                next_ms = Some(next_ms.map_or(from_ms, |next_ms| next_ms.min(from_ms)));
            } else if !is_busy_here(agent) && !self.absent.contains_key(agent) {
                free.insert(agent, row);
            }
        }
        (free, next_ms)
    }
}

/// A free agent, as one of its queues sees it.
struct Candidate<'a> {
    agent: &'a Address,
    row: &'a AgentRow,
    tier: usize,
    /// The time that a caller must have waited for it.
    after_ms: u64,
}

/// The free agents of a queue, the best first.
struct Candidates<'a> {
    agents: VecDeque<Candidate<'a>>,
    /// No agent takes a caller that has waited less.
    after_ms: u64,
}

impl<'a> Candidates<'a> {
    fn of(staff: Staff<'a>, name: &str, queue: &'a Queue, free: &FreeAgents<'a>) -> Self {
        let tier_of = |index: usize| queue.tiers.partition_point(|tier| tier.first <= index);
        let first_staffed = match queue.tiers.is_empty() {
            true => 0,
            false => staff.first_present(name).map_or(usize::MAX, tier_of),
        };
        let mut agents = Vec::new();
        for (index, agent) in queue.agents.iter().enumerate() {
            let Some(&row) = free.get(agent).filter(|row| row.is_in(name)) else { continue };
            let tier = tier_of(index);
            // Nobody waits for tiers in which no agent is present.
            let waits = if tier > first_staffed { queue.tiers.get(tier - 1) } else { None };
            agents.push(Candidate {
                agent,
                row,
                tier,
                after_ms: waits.map_or(0, |it| ms(it.after)),
            });
        }
        // An agent that was unreachable comes after all others.
        agents.sort_by_key(|it| match queue.order {
            AgentOrder::LongestIdle => (it.row.pause.is_some(), it.tier, it.row.idle_since_ms),
            AgentOrder::Listed => (it.row.pause.is_some(), it.tier, 0),
        });
        Candidates { agents: agents.into(), after_ms: 0 }
    }

    /// The best agent for a caller, and the prospect of a call to it.
    fn best(
        &mut self,
        now_ms: u64,
        position: QueuePosition,
        eligibility: &Eligibility,
        free: &FreeAgents<'a>,
    ) -> Option<(Prospect, &'a Address)> {
        while self.agents.front().is_some_and(|it| !free.contains_key(it.agent)) {
            self.agents.pop_front();
        }
        let waited_ms = now_ms.saturating_sub(position.since_ms);
        if waited_ms < self.after_ms {
            return None;
        }
        let mut best: Option<(Prospect, &Address)> = None;
        let mut after_ms = u64::MAX;
        for it in self.agents.iter().filter(|it| free.contains_key(it.agent)) {
            after_ms = after_ms.min(it.after_ms);
            if waited_ms < it.after_ms {
                continue;
            }
            let prospect =
                eligibility.prospect(now_ms, it.agent, it.row.resumed_ms, it.row.last_call_ms());
            let Some(prospect) = prospect else { continue };
            if prospect == Prospect::Untried && it.row.pause.is_none() {
                return Some((prospect, it.agent));
            }
            if best.is_none_or(|(known, _)| prospect < known && it.row.pause.is_none()) {
                best = Some((prospect, it.agent));
            }
        }
        self.after_ms = after_ms;
        best
    }
}

/// Gives the first caller of all queues the best agent that may take it, then the second, and so on.
/// `eligibility_of` is `None` for a caller that needs no agent.
pub(crate) fn pairs<'a, 's>(
    now_ms: u64,
    staff: Staff<'a>,
    mut free: FreeAgents<'a>,
    eligibility_of: impl Fn(CallRef) -> Option<&'s Eligibility>,
) -> Vec<(CallRef, Address)> {
    let mut pairs = Vec::new();
    if free.is_empty() {
        return pairs;
    }
    let mut candidates = BTreeMap::new();
    let mut turns = BTreeMap::new();
    for name in staff.table.busy_queues() {
        let Some(queue) = staff.plan.queue(name) else { continue };
        candidates.insert(name, Candidates::of(staff, name, queue, &free));
        let mut line = staff.table.line(name);
        if let Some(first) = line.next() {
            turns.insert(first, (name, line));
        }
    }
    let mut doubtful = Vec::new();
    while let Some((position, (name, mut line))) = turns.pop_first() {
        let Some(agents) = candidates.get_mut(name).filter(|it| !it.agents.is_empty()) else {
            continue;
        };
        if let Some(next) = line.next() {
            turns.insert(next, (name, line));
        }
        let Some(eligibility) = eligibility_of(position.call).filter(|it| it.is_ready(now_ms))
        else {
            continue;
        };
        match agents.best(now_ms, position, eligibility, &free) {
            Some((Prospect::Untried | Prospect::Tried(_), agent)) => {
                free.remove(agent);
                pairs.push((position.call, agent.clone()));
            }
            Some((Prospect::Doubtful(_), _)) => doubtful.push((position, name, eligibility)),
            None => {}
        }
    }
    for (position, name, eligibility) in doubtful {
        let best =
            candidates.get_mut(name).and_then(|it| it.best(now_ms, position, eligibility, &free));
        if let Some((_, agent)) = best {
            free.remove(agent);
            pairs.push((position.call, agent.clone()));
        }
    }
    pairs
}
