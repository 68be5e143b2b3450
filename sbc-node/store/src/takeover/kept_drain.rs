//! Keeps an operator's drain in force over a time in which the cluster declares this node down.
//!
//! A node's row has a single state, so `NodeDown` overwrites a drain, and the node returns as up. A
//! restart is meant to end the drain, and only the process knows that it has not restarted. So it
//! remembers the drain, and proposes it again.

use sbc_cluster::{Admission, Command, NodeState};

use super::contract::{Host, Purpose};
use super::step::Step;

#[derive(Default)]
pub(super) struct KeptDrain {
    /// The node's epoch at the last step; `None` before the first.
    epoch: Option<u64>,
    /// Whether the row showed an operator's drain, perhaps a suspended one, before the node was down.
    is_ordered: bool,
    /// Whether the node was declared down, and its row does not fit the operator's command yet.
    was_down: bool,
}

impl KeptDrain {
    /// `may_hand_over` says that this node has proposed a hand-over, which also raises the epoch.
    pub(super) fn follow(&mut self, step: &mut Step<'_, impl Host>, may_hand_over: bool) {
        let facts = step.facts;
        // A node that was cut off may apply its `NodeDown` and its `NodeUp` between two steps.
        let before = self.epoch.replace(facts.epoch).unwrap_or(facts.epoch);
        self.was_down |= facts.epoch > before + u64::from(may_hand_over);
        let is_drained = match facts.state {
            Some(NodeState::Up) => false,
            Some(NodeState::Draining | NodeState::Drained) => true,
            Some(NodeState::Down) => {
                self.was_down = true;
                return;
            }
            Some(NodeState::Joining) | None => return,
        };
        let shows_drain = facts.is_last_resort || (is_drained && !facts.is_drain_automatic);
        let is_wanted = self.is_ordered || step.host.admission() == Admission::Closed;
        if !self.was_down || shows_drain || !is_wanted {
            self.was_down = false;
            self.is_ordered = shows_drain;
        } else if is_drained {
            // The leader has drained the node first, and would end that drain with the impairment.
            step.propose(Purpose::Drain, Command::unmark_drain(step.id));
        } else if step.propose(Purpose::Drain, Command::drain(step.id, false)) {
            tracing::info!("this node is back in the cluster: the operator's drain continues");
        }
    }

    /// An operator has ended the drain.
    pub(super) fn undo(&mut self) {
        self.is_ordered = false;
    }
}
