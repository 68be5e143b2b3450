//! Health of peers. A peer goes up or down after a number of consecutive probe results. The state
//! of the single servers behind its name is in `servers.rs`.
//!
//! ```text
//!              down_after failures                 up_after successes
//!   Unknown ───────────────────────▶ Down ─────────────────────────────▶ Up
//!      │                              ▲                                   │
//!      └── first success ──▶ Up       └───────── down_after failures ─────┘
//! ```
//!
//! `shard/probe.rs` sends the probes and reports the results.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::net::SendError;
use crate::sip::reason_phrase;

/// The policy for probing a peer with OPTIONS (RFC 3261 §11).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbePolicy {
    pub interval: Duration,
    /// No answer within this counts as a failure.
    pub timeout: Duration,
    /// Consecutive successes that bring a peer up again.
    pub up_after: u32,
    /// Consecutive failures that take a peer down.
    pub down_after: u32,
}

impl Default for ProbePolicy {
    fn default() -> ProbePolicy {
        ProbePolicy {
            interval: Duration::from_secs(10),
            timeout: Duration::from_secs(2),
            up_after: 2,
            down_after: 3,
        }
    }
}

/// Whether calls can be sent to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PeerHealth {
    /// Not probed, or too few results yet; calls are sent.
    Unknown,
    Up,
    Down,
}

/// The reason why a request to a peer failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerProblem {
    /// No answer in time.
    Silent,
    Unsent(SendError),
    /// A status that means that the peer takes no calls.
    Answer(u16),
    /// Its name has no address that this node can send to.
    NoAddress,
}

impl fmt::Display for PeerProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PeerProblem::Silent => f.write_str("it does not answer"),
            PeerProblem::Unsent(error) => f.write_str(error.words()),
            PeerProblem::Answer(status) => {
                write!(f, "it answers {status} {}", reason_phrase(*status))
            }
            PeerProblem::NoAddress => f.write_str("it has no address that this node can send to"),
        }
    }
}

/// A change that raises or clears an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HealthChange {
    WentUp,
    WentDown,
}

/// The health of one peer, shared by all shards. Reading it is one atomic load. Only probe results
/// take the lock.
#[derive(Debug)]
pub struct Health {
    state: AtomicU8,
    /// The number of times that the peer was down and came up.
    recoveries: AtomicU32,
    /// Probes without an answer.
    missed: AtomicU32,
    /// Only another node can reach the peer at present, so this one does not probe it.
    is_suspended: AtomicBool,
    /// Consecutive results that contradict the current state.
    streak: Mutex<u32>,
    /// Whether there is a `problem`. It can be read without the lock.
    is_troubled: AtomicBool,
    /// The reason why the last request failed.
    problem: Mutex<Option<PeerProblem>>,
}

const UNKNOWN: u8 = 0;
const UP: u8 = 1;
const DOWN: u8 = 2;

impl Default for Health {
    fn default() -> Health {
        Health {
            state: AtomicU8::new(UNKNOWN),
            recoveries: AtomicU32::new(0),
            missed: AtomicU32::new(0),
            is_suspended: AtomicBool::new(false),
            streak: Mutex::new(0),
            is_troubled: AtomicBool::new(false),
            problem: Mutex::new(None),
        }
    }
}

impl Health {
    pub fn state(&self) -> PeerHealth {
        match self.state.load(Ordering::Relaxed) {
            UP => PeerHealth::Up,
            DOWN => PeerHealth::Down,
            _ => PeerHealth::Unknown,
        }
    }

    /// The number of times that the peer was down and came up. A change shows a recovery that was
    /// too short to be seen in [`state`](Self::state).
    pub fn recoveries(&self) -> u32 {
        self.recoveries.load(Ordering::Relaxed)
    }

    /// The number of probes without an answer. A change is the first sign that the peer may have
    /// restarted.
    pub fn missed(&self) -> u32 {
        self.missed.load(Ordering::Relaxed)
    }

    /// Whether calls may be sent to the peer.
    pub fn is_usable(&self) -> bool {
        self.state() != PeerHealth::Down
    }

    /// Forgets the state until the next probe, because this node cannot send any.
    pub fn suspend(&self) {
        self.is_suspended.store(true, Ordering::Relaxed);
        self.state.store(UNKNOWN, Ordering::Relaxed);
        *self.streak.lock() = 0;
        self.note_problem(None);
    }

    pub fn is_suspended(&self) -> bool {
        self.is_suspended.load(Ordering::Relaxed)
    }

    /// Takes the result of one probe; returns the change if the peer went up or down.
    pub fn probed(&self, policy: &ProbePolicy, ok: bool) -> Option<HealthChange> {
        self.is_suspended.store(false, Ordering::Relaxed);
        self.missed.fetch_add(u32::from(!ok), Ordering::Relaxed);
        let mut streak = self.streak.lock();
        let (next, need, change) = match (self.state(), ok) {
            (PeerHealth::Up, true) | (PeerHealth::Down, false) => {
                *streak = 0;
                return None;
            }
            (PeerHealth::Unknown, true) => (UP, 1, HealthChange::WentUp),
            (PeerHealth::Down, true) => (UP, policy.up_after, HealthChange::WentUp),
            (PeerHealth::Unknown | PeerHealth::Up, false) => {
                (DOWN, policy.down_after, HealthChange::WentDown)
            }
        };
        *streak += 1;
        if *streak < need {
            return None;
        }
        *streak = 0;
        if self.state() == PeerHealth::Down {
            self.recoveries.fetch_add(1, Ordering::Relaxed);
        }
        self.state.store(next, Ordering::Relaxed);
        Some(change)
    }

    /// The reason why the last request to the peer failed; `None` if it was answered.
    pub fn problem(&self) -> Option<PeerProblem> {
        *self.problem.lock()
    }

    /// Notes why a request to the peer failed, or that it was answered.
    pub fn note_problem(&self, problem: Option<PeerProblem>) {
        if problem.is_none() && !self.is_troubled.load(Ordering::Relaxed) {
            return;
        }
        self.is_troubled.store(problem.is_some(), Ordering::Relaxed);
        *self.problem.lock() = problem;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thresholds_count_results_in_a_row() {
        let p = ProbePolicy { up_after: 2, down_after: 3, ..ProbePolicy::default() };
        let h = Health::default();
        assert_eq!(h.state(), PeerHealth::Unknown);
        assert_eq!(h.probed(&p, true), Some(HealthChange::WentUp));
        assert_eq!(h.probed(&p, false), None);
        assert_eq!(h.probed(&p, false), None);
        assert_eq!(h.probed(&p, true), None);
        assert_eq!(h.probed(&p, false), None);
        assert_eq!(h.probed(&p, false), None);
        assert_eq!(h.state(), PeerHealth::Up);
        assert_eq!(h.probed(&p, false), Some(HealthChange::WentDown));
        assert_eq!(h.probed(&p, true), None);
        assert_eq!(h.probed(&p, false), None);
        assert_eq!(h.probed(&p, true), None);
        assert_eq!(h.recoveries(), 0, "its first answer is not a recovery");
        assert_eq!(h.probed(&p, true), Some(HealthChange::WentUp));
        assert_eq!((h.state(), h.recoveries()), (PeerHealth::Up, 1));
    }

    #[test]
    fn a_peer_never_seen_goes_down_by_the_threshold() {
        let p = ProbePolicy::default();
        let h = Health::default();
        assert_eq!(h.probed(&p, false), None);
        assert_eq!(h.probed(&p, false), None);
        assert_eq!(h.probed(&p, false), Some(HealthChange::WentDown));
        assert!(!h.is_usable());
    }
}
