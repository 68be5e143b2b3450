//! The state of a flow between userspace and the kernel.
//!
//! ```text
//!              Install                 Installed
//!  Userspace ──────────▶ Requested ────────────────▶ Kernel
//!   ▲  ▲ │                 │ no longer wanted          │ │
//!   │  │ │ Refused         ├───────────────────────────┘ │ Evicted
//!   │  │ └◀────────────────┤ Remove                      │
//!   │  │        Removed    ▼                             │
//!   │  └──────────────── Leaving                         │
//!   └─ retry_after ── Refused ◀──────────────────────────┘
//! ```

use std::sync::Arc;
use std::time::Instant;

use crate::cells::StreamCell;
use crate::offload::{Flow, FlowChange, FlowCounters, FlowId, FlowOutcome, Path, UserspaceReason};

/// The state of one direction of one component.
#[derive(Debug, Default)]
pub(super) struct FlowState {
    stage: Stage,
    /// Counters of earlier installations.
    before: FlowCounters,
    /// Counters of the current installation.
    since: FlowCounters,
    taken_digits: u64,
    /// The counters of the former stream, if the flow was leaving the kernel when its stream was
    /// replaced.
    owner: Option<Arc<StreamCell>>,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Userspace,
    Refused {
        reason: UserspaceReason,
        until: Instant,
    },
    Requested(Box<Flow>),
    Kernel(Box<Flow>),
    Leaving,
}

impl FlowState {
    /// Whether the kernel has the flow or may still have it.
    pub(super) fn is_in_kernel(&self) -> bool {
        match self.stage {
            Stage::Userspace | Stage::Refused { .. } => false,
            Stage::Requested(_) | Stage::Kernel(_) | Stage::Leaving => true,
        }
    }

    /// Whether the kernel has confirmed the flow.
    pub(super) fn is_installed(&self) -> bool {
        matches!(self.stage, Stage::Kernel(_))
    }

    /// The stream was replaced by one with new counters. Packets that the kernel still relays count
    /// for the old one.
    pub(super) fn hand_over(self, old: &Arc<StreamCell>) -> FlowState {
        if self.is_in_kernel() {
            FlowState { owner: self.owner.or_else(|| Some(old.clone())), ..self }
        } else {
            FlowState::default()
        }
    }

    /// All packets and bytes that the kernel relayed.
    pub(super) fn total(&self) -> FlowCounters {
        FlowCounters {
            packets: self.before.packets + self.since.packets,
            bytes: self.before.bytes + self.since.bytes,
            lost: self.before.lost + self.since.lost,
            digits: self.before.digits + self.since.digits,
            jitter_us: match self.since.packets {
                0 => self.before.jitter_us,
                _ => self.since.jitter_us,
            },
            last: self.since.last.or(self.before.last),
        }
    }

    /// The DTMF digits that were counted since the last call.
    pub(super) fn take_new_digits(&mut self) -> u64 {
        let total = self.total().digits;
        total.saturating_sub(std::mem::replace(&mut self.taken_digits, total))
    }

    fn finish(&mut self, last: FlowCounters) {
        self.since = last;
        self.before = self.total();
        self.since = FlowCounters::default();
    }

    /// Moves the flow towards the wanted state. Returns the change to request and the path to show.
    pub(super) fn steer(
        &mut self,
        now: Instant,
        id: FlowId,
        wanted: Result<Flow, UserspaceReason>,
        install: bool,
    ) -> (Option<FlowChange>, Path) {
        let pending = Path::Userspace(UserspaceReason::Pending);
        match (&self.stage, wanted) {
            (Stage::Userspace, Err(reason)) => (None, Path::Userspace(reason)),
            (Stage::Refused { reason, until }, Ok(_)) if now < *until => {
                (None, Path::Userspace(*reason))
            }
            (Stage::Userspace | Stage::Refused { .. }, Ok(_)) if !install => (None, pending),
            (Stage::Userspace | Stage::Refused { .. }, Ok(flow)) => {
                self.stage = Stage::Requested(Box::new(flow));
                (Some(FlowChange::Install(flow)), pending)
            }
            (Stage::Refused { .. }, Err(reason)) => {
                self.stage = Stage::Userspace;
                (None, Path::Userspace(reason))
            }
            (Stage::Requested(current), Ok(flow)) if **current == flow => (None, pending),
            (Stage::Kernel(current), Ok(flow)) if **current == flow => (None, Path::Kernel),
            (Stage::Requested(_) | Stage::Kernel(_), wanted) => {
                self.stage = Stage::Leaving;
                (
                    Some(FlowChange::Remove(id)),
                    Path::Userspace(wanted.err().unwrap_or(UserspaceReason::Pending)),
                )
            }
            (Stage::Leaving, wanted) => {
                (None, Path::Userspace(wanted.err().unwrap_or(UserspaceReason::Pending)))
            }
        }
    }

    /// Handles the outcome of a change. Returns the new path of the flow if anything has changed.
    pub(super) fn outcome(&mut self, outcome: &FlowOutcome, retry_at: Instant) -> Option<Path> {
        let stage = std::mem::take(&mut self.stage);
        let (stage, path) = match (stage, outcome) {
            (Stage::Requested(flow), FlowOutcome::Installed(_)) => {
                (Stage::Kernel(flow), Some(Path::Kernel))
            }
            (Stage::Requested(_), FlowOutcome::Refused(_, reason)) => {
                let stage = Stage::Refused { reason: *reason, until: retry_at };
                (stage, Some(Path::Userspace(*reason)))
            }
            (Stage::Requested(_) | Stage::Kernel(_), FlowOutcome::Evicted(_, reason, last)) => {
                self.finish(*last);
                let stage = Stage::Refused { reason: *reason, until: retry_at };
                (stage, Some(Path::Userspace(*reason)))
            }
            (Stage::Leaving, FlowOutcome::Removed(_, last)) => {
                self.finish(*last);
                (Stage::Userspace, Some(Path::Userspace(UserspaceReason::Pending)))
            }
            (Stage::Leaving, FlowOutcome::Evicted(_, _, last)) => {
                self.finish(*last);
                (Stage::Leaving, None)
            }
            // Outcomes overtaken by a later change, and outcomes that contradict the state.
            (stage @ Stage::Leaving, FlowOutcome::Installed(_) | FlowOutcome::Refused(..))
            | (
                stage @ (Stage::Userspace | Stage::Refused { .. }),
                FlowOutcome::Installed(_)
                | FlowOutcome::Refused(..)
                | FlowOutcome::Removed(..)
                | FlowOutcome::Evicted(..),
            )
            | (
                stage @ Stage::Kernel(_),
                FlowOutcome::Installed(_) | FlowOutcome::Refused(..) | FlowOutcome::Removed(..),
            )
            | (stage @ Stage::Requested(_), FlowOutcome::Removed(..)) => (stage, None),
        };
        self.stage = stage;
        path
    }

    /// The cell that counts what the kernel still relays of a replaced stream.
    pub(super) fn owner(&self) -> Option<&Arc<StreamCell>> {
        self.owner.as_ref()
    }

    /// Sets the counters of the current installation. False if nothing was relayed since the last ones.
    pub(super) fn count(&mut self, counters: FlowCounters) -> bool {
        let counts = self.is_installed() && counters.packets > self.since.packets;
        if counts {
            self.since = counters;
        }
        counts
    }

    /// Marks the flow as leaving. True if the kernel must remove it.
    pub(super) fn withdraw(&mut self) -> bool {
        let installed = matches!(self.stage, Stage::Requested(_) | Stage::Kernel(_));
        if installed {
            self.stage = Stage::Leaving;
        }
        installed
    }

    /// The outcome for a flow of a kernel relay that has ended.
    pub(super) fn lost(&self, id: FlowId) -> Option<FlowOutcome> {
        match self.stage {
            Stage::Userspace | Stage::Refused { .. } => None,
            Stage::Requested(_) | Stage::Kernel(_) => {
                Some(FlowOutcome::Evicted(id, UserspaceReason::Off, self.since))
            }
            Stage::Leaving => Some(FlowOutcome::Removed(id, self.since)),
        }
    }
}
