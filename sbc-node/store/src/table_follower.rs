//! Follows changes in the replicated tables: users' contacts go to the shard that owns the user,
//! bans to the guard. After a gap (a snapshot, or a reader that was too slow) everything is read
//! again.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use sbc_cluster::{
    AorKey, Binding, BindingChange, BindingKey, Event, Handle, NodeId, Table, Tables,
};
use sbc_contract::Input;
use sbc_contract::ids::HintKey;
use sbc_contract::net::ConnId;
use sbc_contract::registrar::{AorState, BindingRecord, ReplicatedBinding};
use sbc_edge::shard::delivery::Delivery;
use sbc_edge::transport::remote_flow;

use crate::bans::ClusterBans;
use crate::binding::{self, Names, aor_key};
use crate::holders::{self, AddressHolders, Holder};
use crate::row_clock::RowClock;

/// The number of inputs that may wait for full shard queues while everything is read again.
const BACKLOG_MAX: usize = 4_096;

/// Counters for metrics.
#[derive(Debug, Default)]
pub struct FollowerStats {
    /// Addresses of record given to shards.
    pub users: AtomicU64,
    /// Rows that could not be decoded.
    pub unreadable: AtomicU64,
}

/// Follows the tables for one node.
pub struct TableFollower {
    pub handle: Handle,
    pub bans: ClusterBans,
    pub delivery: Arc<Delivery>,
    pub names: Arc<Names>,
    pub hints: HintKey,
    pub stats: Arc<FollowerStats>,
}

/// The live nodes and the locations of the addresses. They decide how contacts of other nodes are
/// reached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct LiveNodes {
    nodes: BTreeSet<NodeId>,
    locations: AddressHolders,
}

/// The users that are given to the shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UserScope {
    All,
    /// Users with a contact that another run or node wrote.
    OfOthers,
}

impl LiveNodes {
    fn of(tables: &Tables, own: NodeId) -> LiveNodes {
        let nodes = tables.nodes().filter(|(_, n)| n.state.is_live()).map(|(id, _)| id).collect();
        LiveNodes { nodes, locations: holders::locations(tables, own) }
    }

    /// The holder of the floating address at which a phone registered; `None` if that address does
    /// not float. A listener on all addresses serves the first floating one.
    fn holder(&self, local: IpAddr) -> Option<Holder> {
        let first = || self.locations.values().next();
        let at = if local.is_unspecified() { first() } else { self.locations.get(&local) };
        at.copied()
    }
}

impl TableFollower {
    /// Runs until the cluster node stops.
    pub async fn run(self) {
        let mut changes = self.handle.changes();
        let mut events = self.handle.subscribe();
        let own = self.handle.id();
        let mut live = self.handle.read(|tables| LiveNodes::of(tables, own));
        let mut has_had_lease = self.handle.lease_valid();
        self.bans.reload();
        self.after_gap(&live).await;
        loop {
            tokio::select! {
                // A fixed order lets a simulation repeat itself. Many contacts must not delay the
                // news of a dead node.
                biased;
                event = events.next() => match event {
                    Some(
                        Event::TableChanged(Table::Nodes | Table::Addresses) | Event::Reloaded,
                    ) => {
                        let now = self.handle.read(|tables| LiveNodes::of(tables, own));
                        if now != live {
                            live = now;
                            self.everything(&live, UserScope::OfOthers).await;
                        }
                    }
                    // Only now does the node know for how long it was down, and so the time that is left.
                    Some(Event::QuorumRegained) if !has_had_lease => {
                        has_had_lease = true;
                        self.bans.reload();
                        self.everything(&live, UserScope::OfOthers).await;
                    }
                    Some(_) => {}
                    None => return,
                },
                change = changes.next() => match change {
                    Some(Event::BanChanged { key, added }) => self.bans.applied(&key, added),
                    Some(Event::BindingChanged { key, change, last }) => {
                        self.binding(key, change, last.as_ref(), &live);
                    }
                    Some(Event::Reloaded) => {
                        self.bans.reload();
                        self.after_gap(&live).await;
                    }
                    Some(Event::Stopped { .. }) | None => return,
                    Some(_) => {}
                },
            }
        }
    }

    /// Gives the user's shard all contacts of the user after one has changed.
    fn binding(
        &self,
        key: BindingKey,
        change: BindingChange,
        last: Option<&Binding>,
        live: &LiveNodes,
    ) {
        let rows: Vec<(BindingKey, Binding)> = self.handle.read(|tables| {
            let row = |(contact, row): (u64, &Binding)| {
                (BindingKey { aor: key.aor, contact }, row.clone())
            };
            tables.bindings(key.aor).map(row).collect()
        });
        if change == BindingChange::Put && rows.iter().all(|(_, row)| self.is_ours(row)) {
            // The shard wrote this change itself.
            return;
        }
        let aor =
            rows.first().map(|(_, row)| row).or(last).and_then(|row| binding::aor_of(row.value()));
        // The rows are newer than the event. If this node has written the contact again, only the shard knows
        // whether it has registered again.
        let is_at_other = rows.iter().any(|(at, row)| *at == key && !self.is_ours(row));
        let deleted = match change {
            BindingChange::Deleted if is_at_other => Vec::new(),
            BindingChange::Deleted => vec![key.contact],
            BindingChange::Put | BindingChange::Expired | BindingChange::Void => Vec::new(),
        };
        if let Some(aor) = aor {
            self.give(key.aor, aor, rows.iter().map(|(_, row)| row), deleted, live);
        }
    }

    /// Brings the shards up to date after changes may have been missed, deletions among them.
    async fn after_gap(&self, live: &LiveNodes) {
        self.everything(live, UserScope::All).await;
        for shard in 0..self.delivery.shards() {
            let mut from = Some(0);
            while let Some(cursor) = from {
                let Some((next, users)) = self.delivery.users(shard, cursor).await else { break };
                from = next;
                for aor in users {
                    let key = aor_key(&aor);
                    if self.handle.read(|tables| tables.bindings(key).next().is_none()) {
                        let state = AorState { aor, bindings: Vec::new(), deleted: Vec::new() };
                        self.delivery.deliver(shard, Input::Bindings(Box::new(state)));
                    }
                }
            }
        }
    }

    /// Gives the shards their users.
    async fn everything(&self, live: &LiveNodes, which: UserScope) {
        let rows = self.handle.read(Tables::freeze_bindings);
        let mut group: Vec<&Binding> = Vec::new();
        let mut of: Option<AorKey> = None;
        let mut given = 0u32;
        for (key, row) in rows.iter() {
            if let Some(aor) = of.filter(|aor| *aor != key.aor) {
                self.give_group(aor, &group, live, which);
                group.clear();
                given += 1;
                if given.is_multiple_of(256) {
                    tokio::task::yield_now().await;
                    while self.delivery.waiting() > BACKLOG_MAX {
                        tokio::time::sleep(Duration::from_millis(5)).await;
                        self.delivery.flush();
                    }
                }
            }
            of = Some(key.aor);
            group.push(row);
        }
        if let Some(aor) = of {
            self.give_group(aor, &group, live, which);
        }
    }

    fn give_group(&self, key: AorKey, rows: &[&Binding], live: &LiveNodes, which: UserScope) {
        if which == UserScope::OfOthers && rows.iter().all(|row| self.is_ours(row)) {
            return;
        }
        if let Some(aor) = rows.first().and_then(|row| binding::aor_of(row.value())) {
            self.give(key, aor, rows.iter().copied(), Vec::new(), live);
        }
    }

    fn give<'a>(
        &self,
        key: AorKey,
        aor: String,
        rows: impl Iterator<Item = &'a Binding>,
        deleted: Vec<u64>,
        live: &LiveNodes,
    ) {
        let now = self.handle.clock().now();
        let clock_ms = now.cluster_ms().unwrap_or_else(|| self.handle.read(Tables::clock_ms));
        let clock = RowClock { offset_ms: now.offset_ms };
        let mut bindings = Vec::new();
        for row in rows {
            let left_ms = row.expires_ms.saturating_sub(clock_ms);
            let good_until_ms = now.unix_ms.saturating_add(left_ms);
            match binding::decode(row.value(), row.flow, good_until_ms, &self.names, clock) {
                Ok((_, mut record)) => {
                    let ours = self.is_ours(row);
                    if !ours {
                        record.conn = self.remote_conn(row, &record, live);
                    }
                    let (owner, _) = row.writer();
                    // A node that has started again keeps the contacts of its earlier runs.
                    let keeper = if live.nodes.contains(&owner) {
                        owner == self.handle.id()
                    } else {
                        self.is_successor(key, record.local.ip(), live)
                    };
                    bindings.push(ReplicatedBinding { record, ours, keeper });
                }
                Err(error) => {
                    self.stats.unreadable.fetch_add(1, Ordering::Relaxed);
                    tracing::debug!(?key, %error, "a binding cannot be used here");
                }
            }
        }
        self.stats.users.fetch_add(1, Ordering::Relaxed);
        let shard = self.delivery.shard_of(self.hints.hash(aor.to_ascii_lowercase().as_bytes()).0);
        let state = AorState { aor: aor.into(), bindings, deleted };
        self.delivery.deliver(shard, Input::Bindings(Box::new(state)));
    }

    /// The flow of another node by which a contact is reached; `None` if this node reaches it by
    /// itself, or if no node does. Datagrams from a floating address need no such flow: the edge
    /// finds the holder of the address when it sends them.
    fn remote_conn(
        &self,
        row: &Binding,
        record: &BindingRecord,
        live: &LiveNodes,
    ) -> Option<ConnId> {
        let (owner, _) = row.writer();
        let there = owner != self.handle.id() && live.nodes.contains(&owner);
        let bound = record.conn.is_some() || record.natted;
        let floats = record.conn.is_none() && live.holder(record.local.ip()).is_some();
        (there && bound && !floats).then(|| remote_flow::remote(owner, record.conn))
    }

    /// Whether this run of this node wrote the row.
    fn is_ours(&self, row: &Binding) -> bool {
        row.writer() == (self.handle.id(), self.handle.boot())
    }

    /// Whether this node inherits a contact of a node that is gone. The successor is the holder of the
    /// address at which the contact registered, or else a live node chosen by the hash of the
    /// user's name.
    fn is_successor(&self, key: AorKey, local: IpAddr, live: &LiveNodes) -> bool {
        if let Some(holder) = live.holder(local) {
            return holder == Holder::Here;
        }
        let at = u128::from_be_bytes(key.0) % u128::try_from(live.nodes.len().max(1)).unwrap_or(1);
        let successor = live.nodes.iter().nth(usize::try_from(at).unwrap_or(0));
        successor == Some(&self.handle.id())
    }
}
