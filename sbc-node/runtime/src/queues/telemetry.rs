//! The events and metrics of queues.

use std::collections::BTreeMap;

use sbc_base::metrics::{Sample, Source, number, samples};
use sbc_contract::call_id::CallId;
use sbc_contract::{Cdr, QueueEntry, QueueOutcome};
use sbc_edge::telemetry::events::EventHub;
use sbc_queue_types::Address;
use sbc_queues::{AgentState, Dispatcher, QueueEvent};

use super::Queues;

/// The callers that have left each queue on this node, and the milliseconds that they have waited.
pub(super) type Totals = BTreeMap<(Address, QueueOutcome), (u64, u64)>;

pub(super) fn publish(events: &EventHub, event: QueueEvent) {
    match event {
        QueueEvent::Joined { queue, call, caller } => events.publish("queue.joined", || {
            let details = vec![("call", CallId(call.0).to_string()), ("caller", caller.into())];
            (queue.to_string(), details)
        }),
        QueueEvent::Agent { agent, state } => events.publish("queue.agent", || {
            (agent.to_string(), vec![("state", state.as_str().to_owned())])
        }),
        QueueEvent::Callback { queue, call, caller, end } => {
            events.publish("queue.callback", || {
                let call = ("call", CallId(call.0).to_string());
                let details =
                    vec![call, ("caller", caller.into()), ("outcome", end.as_str().into())];
                (queue.to_string(), details)
            });
        }
    }
}

impl Queues {
    /// Counts and reports a call that has ended, if it has come to a queue or a park slot.
    pub(super) fn ended(&self, cdr: &Cdr) {
        let Some((entry, wait_ms)) = cdr.queue() else { return };
        for (queue, outcome) in &entry.turned_away {
            self.left(cdr, QueueEntry::new(queue.clone(), *outcome), 0);
        }
        if !matches!(entry.outcome, QueueOutcome::Offer | QueueOutcome::CalledBack) {
            self.left(cdr, entry, wait_ms);
        }
    }

    fn left(&self, cdr: &Cdr, entry: QueueEntry, wait_ms: u64) {
        self.events.publish("queue.left", || {
            let mut details = vec![
                ("call", cdr.call.to_string()),
                ("outcome", entry.outcome.as_str().to_owned()),
                ("wait-ms", wait_ms.to_string()),
            ];
            details.extend(entry.agent.as_ref().map(|agent| ("agent", agent.to_string())));
            (entry.queue.to_string(), details)
        });
        // The wait goes on in another call, and counts with that one.
        if entry.outcome == QueueOutcome::Transferred {
            return;
        }
        if self.plan.load().queue(&entry.queue).is_some_and(|queue| !queue.is_slot) {
            let mut totals = self.totals.lock();
            let (callers, waited_ms) = totals.entry((entry.queue, entry.outcome)).or_default();
            *callers += 1;
            *waited_ms += wait_ms;
        }
    }
}

impl Source for Queues {
    fn samples(&self, out: &mut Vec<Sample>) {
        self.read(|dispatcher| of_cluster(dispatcher, self.now_ms(), out));
        for ((queue, outcome), (callers, waited_ms)) in self.totals.lock().iter() {
            let outcome = outcome.as_str();
            samples! { out;
                /// Callers that have left a queue on this node, by the `outcome` of their CDR.
                counter "sbc_queue_calls" {queue, outcome} = *callers;
                /// Total waiting time of callers who have left a queue on this node.
                counter "sbc_queue_wait_seconds" {queue, outcome} = number(*waited_ms) / 1_000.0;
            }
        }
    }
}

fn of_cluster(dispatcher: &Dispatcher, now_ms: u64, out: &mut Vec<Sample>) {
    let mut parked: Option<usize> = None;
    for status in dispatcher.queues(now_ms) {
        let callers: Vec<_> = status.holding().collect();
        let callbacks = status.callers.len() - callers.len();
        let queue = status.name.clone();
        let Some(settings) = dispatcher.plan().queue(&queue) else { continue };
        if settings.is_slot {
            *parked.get_or_insert(0) += callers.len();
            continue;
        }
        let longest_ms = callers.iter().map(|caller| caller.wait_ms).max().unwrap_or(0);
        samples! { out;
            /// Callers waiting in a queue, cluster-wide.
            gauge "sbc_queue_callers" {queue} = callers.len();
            /// Longest current wait in a queue.
            gauge "sbc_queue_longest_wait_seconds" {queue} = number(longest_ms) / 1_000.0;
            /// Callers that have hung up and wait for their callback, in the whole cluster.
            gauge "sbc_queue_callbacks" {queue} = callbacks;
        }
        let agents = settings.agents.iter();
        let states: Vec<AgentState> =
            agents.map(|it| dispatcher.agent(now_ms, it).state_in(&queue)).collect();
        for state in AgentState::ALL {
            let agents = states.iter().filter(|own| **own == state).count();
            samples! { out;
                /// The agents of a queue in the whole cluster, by their [state](queues.md#states).
                gauge "sbc_queue_agents" {queue, state: state.as_str()} = agents;
            }
        }
    }
    if let Some(parked) = parked {
        samples! { out;
            /// Parked calls in the whole cluster.
            gauge "sbc_parked_calls" = parked;
        }
    }
}
