//! The claim of a connection that only one node of the cluster may have, by compare-and-set on a row.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_base::backoff::Backoff;
use serde::{Deserialize, Serialize};

use crate::item_kinds::Kind;
use crate::table::{RowUpdates, Terms, Write};

const CLAIM_AGAIN_AFTER: Duration = Duration::from_millis(100);
const RECONNECT: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// The membership of this node in its cluster, at the time of a turn.
#[derive(Clone, Debug)]
pub struct NodeMembership {
    /// The lease ends before the cluster declares a node down, so two nodes never use a connection at once.
    pub has_lease: bool,
    /// The members that have not been declared down.
    pub live_nodes: Vec<u64>,
}

/// The row of a claim.
#[derive(Debug, Serialize, Deserialize)]
struct Holder {
    node: u64,
    /// The server has accepted the connection.
    is_bound: bool,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Standby,
    Paused { until: Instant },
    Claiming,
    Held { since: Instant },
    Releasing,
}

/// One node's side of a claim. Its machine carries out the writes that the methods return, and gives their
/// ends to [`Claim::written`]. A holder that cannot connect releases the claim, so the nodes try in turn.
#[derive(Debug)]
pub struct Claim {
    kind: &'static Kind,
    key: String,
    node: u64,
    /// The rows of all claims of the kind, by their keys.
    rows: BTreeMap<String, Bytes>,
    phase: Phase,
    /// The pause after the next release.
    pause: Duration,
}

impl Claim {
    /// `node` is the id of this node in its cluster.
    pub fn new(kind: &'static Kind, key: &str, node: u64) -> Claim {
        let (phase, pause) = (Phase::Standby, RECONNECT.first);
        Claim { kind, key: key.to_owned(), node, rows: BTreeMap::new(), phase, pause }
    }

    pub fn name(&self) -> String {
        self.kind.name(&self.key)
    }

    pub fn take(&mut self, updates: &RowUpdates) {
        if updates.are_all {
            self.rows.clear();
        }
        for (name, value) in &updates.changes {
            let Some(key) = self.kind.key(name.as_bytes()) else { continue };
            match value {
                Some(value) => self.rows.insert(key.to_owned(), value.clone()),
                None => self.rows.remove(key),
            };
        }
    }

    /// Whether the row names this node.
    pub fn is_own(&self) -> bool {
        self.holder(&self.key).is_some_and(|holder| holder.node == self.node)
    }

    /// Whether this node neither has the claim, nor writes its row.
    pub fn is_free(&self) -> bool {
        matches!(self.phase, Phase::Standby | Phase::Paused { .. })
    }

    /// The live node that is bound by the claim with this key, which may be another one of the kind.
    pub fn bound_node(&self, key: &str, live_nodes: &[u64]) -> Option<u64> {
        let holder = self.holder(key).filter(|holder| holder.is_bound)?;
        (holder.node == self.node || live_nodes.contains(&holder.node)).then_some(holder.node)
    }

    pub fn is_bound_elsewhere(&self, live_nodes: &[u64]) -> bool {
        self.bound_node(&self.key, live_nodes).is_some_and(|node| node != self.node)
    }

    /// The end of the pause.
    pub fn deadline(&self) -> Option<Instant> {
        match self.phase {
            Phase::Paused { until } => Some(until),
            Phase::Standby | Phase::Claiming | Phase::Held { .. } | Phase::Releasing => None,
        }
    }

    /// Call this in each turn without a connection. It claims the row, unless another live node has it.
    pub fn pursue(
        &mut self,
        now: Instant,
        membership: &NodeMembership,
        is_wanted: bool,
    ) -> Option<Write> {
        if self.deadline().is_some_and(|until| until <= now) {
            self.phase = Phase::Standby;
        }
        if !matches!(self.phase, Phase::Standby) || !membership.has_lease {
            return None;
        }
        if !is_wanted {
            // A release has failed, or the node has restarted. The row would keep all others out.
            return if self.is_own() { self.release(now, true) } else { None };
        }
        let other = self.holder(&self.key).filter(|holder| holder.node != self.node);
        if other.is_some_and(|other| membership.live_nodes.contains(&other.node)) {
            return None;
        }
        self.phase = Phase::Claiming;
        Some(self.swap(Some(Holder { node: self.node, is_bound: false })))
    }

    /// Takes the end of a write. Returns whether it has won the claim.
    pub fn written(&mut self, now: Instant, is_applied: bool) -> bool {
        match self.phase {
            Phase::Claiming if is_applied => {
                self.phase = Phase::Held { since: now };
                return true;
            }
            Phase::Claiming => self.phase = Phase::Paused { until: now + CLAIM_AGAIN_AFTER },
            Phase::Releasing => self.rest(now),
            // `is_bound` only informs other nodes.
            Phase::Held { .. } => {}
            Phase::Standby | Phase::Paused { .. } => {
                debug_assert!(false, "a write of the holder's row has outlasted its claim");
            }
        }
        false
    }

    /// Tells the other nodes that the server has accepted the connection.
    pub fn mark_bound(&self) -> Option<Write> {
        self.is_own().then(|| self.swap(Some(Holder { node: self.node, is_bound: true })))
    }

    /// Notes the loss of a connection. After one that has lasted, the pauses begin again with the shortest.
    pub fn note_loss(&mut self, now: Instant) {
        if matches!(self.phase, Phase::Held { since } if now - since > RECONNECT.max) {
            self.pause = RECONNECT.first;
        }
    }

    /// Cuts the pauses short, because new settings may work.
    pub fn hurry(&mut self) {
        self.pause = CLAIM_AGAIN_AFTER;
        if self.deadline().is_some() {
            self.phase = Phase::Standby;
        }
    }

    /// Gives the claim up, once no write of it is open. Without `may_write` the row stays.
    pub fn release(&mut self, now: Instant, may_write: bool) -> Option<Write> {
        if !self.is_own() || !may_write {
            self.rest(now);
            return None;
        }
        self.phase = Phase::Releasing;
        Some(self.swap(None))
    }

    fn rest(&mut self, now: Instant) {
        self.phase = Phase::Paused { until: now + self.pause };
        self.pause = RECONNECT.after(self.pause).max(RECONNECT.first);
    }

    fn holder(&self, key: &str) -> Option<Holder> {
        serde_json::from_slice(self.rows.get(key)?).ok()
    }

    fn swap(&self, holder: Option<Holder>) -> Write {
        let value = holder.map(|holder| serde_json::to_vec(&holder).unwrap_or_default().into());
        let terms = Terms::InPlaceOf(self.rows.get(&self.key).cloned().unwrap_or_default());
        Write { name: self.name(), value, terms }
    }
}
