//! Numbers and blocked callers: rows that all nodes share, and by which their cores route.
//!
//! `bucket.rs` has their stored form, and `plan.rs` turns changes into writes. Each write names the
//! content that it replaces, so the later of two racing nodes reads again and loses nothing.

pub mod bucket;
pub mod plan;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bucket::{Bucket, RowTable, Snapshot};
use bytes::Bytes;
use parking_lot::Mutex;
use plan::Plan;
use sbc_base::metrics::{Sample, Source, samples};
use sbc_cluster::{Handle, RowWrite};
use sbc_contract::routing::{Assignment, Number, NumberPattern, Rows};
use tokio::sync::Notify;

use crate::items::ClusterItems;

const TABLES: [RowTable; 2] = [RowTable::Numbers, RowTable::BlockedCallers];
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Reads the rows of the cluster, and keeps the tables of this node's core equal to them.
pub struct ClusterRows {
    handle: Handle,
    core: Rows,
    /// The rows that the core has, in the order of [`TABLES`].
    loaded: Mutex<[Snapshot; 2]>,
    /// The core has had all rows since the node's first lease.
    has_caught_up: AtomicBool,
    /// Held by the one import that a node runs at a time.
    pub importing: tokio::sync::Mutex<()>,
}

impl ClusterRows {
    /// Fills `core` with the rows that this node has now. Blocks.
    pub fn load(handle: Handle, core: Rows) -> Arc<ClusterRows> {
        let rows = ClusterRows {
            handle,
            core,
            loaded: Mutex::default(),
            has_caught_up: AtomicBool::new(false),
            importing: tokio::sync::Mutex::default(),
        };
        rows.update_core();
        Arc::new(rows)
    }

    /// Gives the core each change, for as long as the runtime lives.
    pub async fn follow(self: Arc<Self>, items: ClusterItems) {
        let changed = Arc::new(Notify::new());
        for table in TABLES {
            let changed = Arc::clone(&changed);
            items.on_change(table.prefix(), move |_| changed.notify_one());
        }
        // The first lease of a run shows that the node has applied all that happened while it was away.
        while !self.handle.lease_valid() {
            if tokio::time::timeout(LOOK_EVERY, changed.notified()).await.is_ok() {
                self.catch_up().await;
            }
        }
        loop {
            self.catch_up().await;
            self.has_caught_up.store(true, Ordering::Relaxed);
            changed.notified().await;
        }
    }

    /// Whether the node has just started, and its core may still lack rows of the cluster.
    pub fn is_loading(&self) -> bool {
        !self.has_caught_up.load(Ordering::Relaxed) && has_rows(&self.handle)
    }

    /// Returns when the core has all rows that this node had applied at the call.
    pub async fn catch_up(self: &Arc<Self>) {
        let rows = Arc::clone(self);
        if let Err(error) = tokio::task::spawn_blocking(move || rows.update_core()).await {
            tracing::error!(%error, "numbers and blocked callers were not loaded");
        }
    }

    fn update_core(&self) {
        let mut loaded = self.loaded.lock();
        for (table, loaded) in TABLES.into_iter().zip(loaded.iter_mut()) {
            let present = self.snapshot(table);
            let mut unusable = 0_usize;
            present.changes_since(loaded, |key, value| {
                unusable += usize::from(self.put(table, key, value).is_none());
            });
            if unusable > 0 {
                tracing::error!(unusable, kind = table.noun(), "rows of the cluster are left out");
            }
            *loaded = present;
        }
    }

    /// Sets or removes one row of the core; `None` if it is unreadable or finds no room.
    fn put(&self, table: RowTable, key: &str, value: Option<&str>) -> Option<()> {
        let Rows { numbers, blocked } = &self.core;
        match (table, value) {
            (RowTable::Numbers, Some(value)) => {
                let (to, fallback) = bucket::fields(value);
                let assignment = Assignment { to: to.into(), fallback: fallback.parse().ok() };
                numbers.set(key.parse().ok()?, assignment).ok()?;
            }
            (RowTable::Numbers, None) => {
                numbers.remove(key.parse::<NumberPattern>().ok()?);
            }
            (RowTable::BlockedCallers, Some(_)) => blocked.insert(key.parse().ok()?).ok()?,
            (RowTable::BlockedCallers, None) => {
                blocked.remove(key.parse::<Number>().ok()?);
            }
        }
        Some(())
    }

    /// One table as this node has applied it.
    pub fn snapshot(&self, table: RowTable) -> Snapshot {
        self.handle.read(|tables| Snapshot::of(tables, table))
    }

    pub fn bucket(&self, table: RowTable, index: usize) -> Bucket {
        let name = table.item(index);
        self.handle.read(|tables| tables.item(&name).map(|item| Arc::clone(&item.value)))
    }
}

/// Whether this node's tables have a number or a blocked caller.
pub fn has_rows(handle: &Handle) -> bool {
    handle.read(|tables| TABLES.iter().any(|table| tables.items(table.prefix()).next().is_some()))
}

/// The writes of a plan as the log takes them.
pub fn writes(plan: &Plan) -> Vec<RowWrite> {
    let writes = plan.writes.iter().map(|write| {
        let value = write.new.as_deref().map(Bytes::copy_from_slice);
        let row = RowWrite::new(write.table.item(write.index).into(), value);
        row.in_place_of(write.old.as_deref().unwrap_or_default())
    });
    writes.collect()
}

impl Source for ClusterRows {
    fn samples(&self, out: &mut Vec<Sample>) {
        samples! { out;
            /// Provisioned DIDs and DID ranges.
            gauge "sbc_numbers" = self.core.numbers.len();
            /// Entries in the list of blocked callers.
            gauge "sbc_blocked_callers" = self.core.blocked.len();
        }
    }
}
