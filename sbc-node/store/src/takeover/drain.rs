//! Follows the drains of this node. An operator or the stop of the process begins one, and so does the
//! leader while this node reports an impairment.
//!
//! ```text
//!           first lease          draining         calls handed over          confirmed
//! Inherited ───────────▶ Serving ────────▶ Leaving ─────────────────▶ Released ─────────▶ Drained
//!                           ▲                                                    no node took │
//!                           └────── up again ─────── (any)               Stranded ◀─ the calls ┘
//! ```

use sbc_cluster::{Command, NodeState};

use super::contract::{Host, Purpose};
use super::kept_drain::KeptDrain;
use super::step::{Facts, Step};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The node's state in the tables is still that of its previous run.
    Inherited,
    Serving,
    /// The calls stay until another node can take them. When all nodes stop at once none can, and
    /// this node keeps its addresses: without them it could not even send a BYE.
    Leaving {
        drain: u64,
    },
    /// The addresses go, and this node confirms the drain until the tables show it as done.
    Released {
        drain: u64,
    },
    Drained,
    /// The other nodes began to drain during the hand-over. This node has its calls and their
    /// addresses back until the calls end, and takes no new ones.
    Stranded,
}

/// The use that this node may make of the addresses that the tables give it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Holding {
    /// None: it has no lease, or the hand-over of its previous run may still be committed.
    Barred,
    Serving,
    /// They stay while the shards hand their calls over.
    HandingOver,
    HandedOver,
}

/// The drain of this node.
pub(super) struct Drain {
    stage: Stage,
    kept: KeptDrain,
}

impl Drain {
    pub(super) fn new() -> Drain {
        Drain { stage: Stage::Inherited, kept: KeptDrain::default() }
    }

    /// Follows this node's row.
    pub(super) fn follow(&mut self, step: &mut Step<'_, impl Host>) {
        let drain = step.facts.drains;
        let before = self.stage;
        self.stage = match (before, step.facts.state) {
            (Stage::Inherited, _) if !step.facts.has_lease() => Stage::Inherited,
            (Stage::Inherited, Some(NodeState::Draining | NodeState::Drained)) => {
                // A restarted node serves again.
                if step.propose(Purpose::Drain, Command::drain(step.id, true)) {
                    tracing::info!("ending the drain before the restart");
                }
                Stage::Inherited
            }
            (Stage::Inherited, Some(NodeState::Up)) if step.facts.is_last_resort => {
                // The restart ends a suspended drain too.
                step.propose(Purpose::Drain, Command::unmark_drain(step.id));
                Stage::Inherited
            }
            (_, None | Some(NodeState::Joining | NodeState::Down)) => before,
            (
                Stage::Leaving { drain: known } | Stage::Released { drain: known },
                Some(NodeState::Draining),
            ) if known == drain => before,
            (_, Some(NodeState::Draining)) => {
                tracing::warn!("draining: calls and addresses go to the other nodes");
                if !step.facts.others_serve && step.owns_calls() {
                    tracing::warn!(
                        "no other node can take the calls: they stay here until one can, or until they end"
                    );
                }
                Stage::Leaving { drain }
            }
            // The leader looks after the calls that an automatic drain has left here.
            (_, Some(NodeState::Drained)) if step.facts.is_drain_automatic => Stage::Drained,
            (_, Some(NodeState::Drained)) => take_back(step, before),
            (
                Stage::Leaving { .. } | Stage::Released { .. } | Stage::Drained | Stage::Stranded,
                Some(NodeState::Up),
            ) if step.facts.is_last_resort => {
                tracing::warn!(
                    "the other nodes have failed: this drained node serves until one is back"
                );
                Stage::Serving
            }
            (Stage::Stranded, Some(NodeState::Up)) => {
                repeat(step);
                Stage::Stranded
            }
            (Stage::Inherited | Stage::Serving, Some(NodeState::Up)) => Stage::Serving,
            (
                Stage::Leaving { .. } | Stage::Released { .. } | Stage::Drained,
                Some(NodeState::Up),
            ) => {
                tracing::info!("no longer draining");
                Stage::Serving
            }
        };
        // The drain of an earlier run is not kept.
        if before != Stage::Inherited {
            self.kept.follow(step, matches!(before, Stage::Released { .. }));
        }
    }

    /// A drain that the tables show after this was requested of this run of the node.
    pub(super) fn note_applied(&mut self) {
        if self.stage == Stage::Inherited {
            self.stage = Stage::Serving;
        }
    }

    /// An operator has ended the drain.
    pub(super) fn undo(&mut self) {
        self.kept.undo();
        if self.stage == Stage::Stranded {
            self.stage = Stage::Serving;
        }
    }

    pub(super) fn holding(&self, step: &Step<'_, impl Host>) -> Holding {
        if !step.facts.has_lease() {
            return Holding::Barred;
        }
        match self.stage {
            Stage::Inherited => Holding::Barred,
            Stage::Leaving { .. } if step.facts.awaits_cloud => Holding::Serving,
            Stage::Leaving { .. } if step.facts.others_serve || !step.owns_calls() => {
                Holding::HandingOver
            }
            Stage::Released { .. } => Holding::HandedOver,
            Stage::Serving | Stage::Leaving { .. } | Stage::Drained | Stage::Stranded => {
                Holding::Serving
            }
        }
    }

    /// The shards have handed over the calls of all groups.
    pub(super) fn release(&mut self) {
        if let Stage::Leaving { drain } = self.stage {
            self.stage = Stage::Released { drain };
        }
    }

    pub(super) fn is_released(&self) -> bool {
        matches!(self.stage, Stage::Released { .. })
    }

    /// Lets the other nodes take over. No address may be on a device any more.
    pub(super) fn confirm(&self, step: &mut Step<'_, impl Host>) {
        if let Stage::Released { drain } = self.stage
            && step.facts.state == Some(NodeState::Draining)
        {
            step.propose(Purpose::HandOver, Command::hand_over(step.id, drain));
        }
    }

    pub(super) fn refuses_calls(&self, facts: &Facts) -> bool {
        match self.stage {
            Stage::Inherited | Stage::Serving => false,
            // Until the cloud has moved the addresses, their calls can reach no other node.
            Stage::Leaving { .. } => !facts.awaits_cloud,
            Stage::Released { .. } | Stage::Drained | Stage::Stranded => true,
        }
    }

    pub(super) fn is_stranded(&self) -> bool {
        self.stage == Stage::Stranded
    }
}

/// Whether another node holds the addresses of a call that this one owns. A node that comes up takes the
/// free addresses, but not the calls that a drain has left here.
fn owns_calls_at_other_node(step: &Step<'_, impl Host>) -> bool {
    step.facts.others_serve && step.host.read(|tables| tables.owns_calls_elsewhere(step.id))
}

/// Drains again if another node has got the addresses of this node's calls. Only a hand-over moves the
/// calls of a living node.
fn repeat(step: &mut Step<'_, impl Host>) {
    if owns_calls_at_other_node(step) {
        step.propose(Purpose::Drain, Command::drain(step.id, false));
    }
}

/// Undoes a finished drain that has left calls without a node.
fn take_back(step: &mut Step<'_, impl Host>, before: Stage) -> Stage {
    let is_left = (!step.facts.others_serve && step.owns_calls()) || owns_calls_at_other_node(step);
    if is_left && step.propose(Purpose::Drain, Command::drain(step.id, true)) {
        tracing::warn!("no other node took the calls that were handed over: they stay here");
        return Stage::Stranded;
    }
    if before == Stage::Stranded { Stage::Stranded } else { Stage::Drained }
}
