//! Pairs the callers of the whole cluster with its free agents. Every node comes to the same pairs.

use std::collections::BTreeMap;

use sbc_queue_types::{Address, AgentOrder, CallRef, QueuePlan};

use crate::rows::AgentRow;
use crate::table::Table;

/// The rank of each free agent by longest idle. An agent that was unreachable comes after all others.
pub(crate) type FreeAgents<'a> = BTreeMap<&'a Address, (bool, u64)>;

/// The agents that are free now, and the time at which the next one will be.
pub(crate) fn free_agents<'a>(
    now_ms: u64,
    plan: &'a QueuePlan,
    table: &Table,
    is_busy_here: impl Fn(&Address) -> bool,
) -> (FreeAgents<'a>, Option<u64>) {
    let without_row = AgentRow::default();
    let mut free = FreeAgents::new();
    let mut next_ms: Option<u64> = None;
    // Agents and rows are both sorted by name. Looking each row up would take most of the dispatcher's time.
    let mut rows = table.agents().peekable();
    for agent in plan.agents() {
        let mut row = &without_row;
        while let Some((name, next)) = rows.next_if(|(name, _)| *name <= agent) {
            if name == agent {
                row = next;
                break;
            }
        }
        match row.free_from_ms() {
            Some(from_ms) if from_ms > now_ms => {
                next_ms = Some(next_ms.map_or(from_ms, |next_ms| next_ms.min(from_ms)));
            }
            Some(_) if !is_busy_here(agent) => {
                free.insert(agent, (row.pause.is_some(), row.idle_since_ms));
            }
            Some(_) | None => {}
        }
    }
    (free, next_ms)
}

/// Gives the first caller of all queues the best agent of its queue, then the second, and so on.
pub(crate) fn pairs(
    plan: &QueuePlan,
    table: &Table,
    mut free: FreeAgents<'_>,
    needs_agent: impl Fn(CallRef) -> bool,
) -> Vec<(CallRef, Address)> {
    let mut pairs = Vec::new();
    if free.is_empty() {
        return pairs;
    }
    let mut turns = BTreeMap::new();
    for name in table.busy_queues() {
        let Some(queue) = plan.queue(name) else { continue };
        let mut agents: Vec<_> =
            queue.agents.iter().filter_map(|agent| Some((agent, *free.get(agent)?))).collect();
        match queue.order {
            AgentOrder::LongestIdle => agents.sort_by_key(|(_, rank)| *rank),
            AgentOrder::Listed => agents.sort_by_key(|(_, (was_unreachable, _))| *was_unreachable),
        }
        let mut callers = table.line(name).filter(|place| needs_agent(place.call));
        if let Some(first) = callers.next() {
            turns.insert(first, (callers, agents.into_iter()));
        }
    }
    while let Some((place, (mut callers, mut agents))) = turns.pop_first() {
        let Some((agent, _)) = agents.find(|(agent, _)| free.remove(*agent).is_some()) else {
            continue;
        };
        pairs.push((place.call, agent.clone()));
        if let Some(next) = callers.next() {
            turns.insert(next, (callers, agents));
        }
    }
    pairs
}
