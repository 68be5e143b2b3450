//! Items of the cluster: small records about phones that outlive the node that wrote them.
//!
//! The owner of a kind of item lists it in `item_kinds.rs`, writes by [`ClusterItems::put`] or, with a type for
//! its rows, by [`ClusterItems::put_row`], and may follow what all nodes write.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use sbc_cluster::{
    ChangeCursor, Command, Handle, Item, ItemKey, ProposeError, Rejection, Tables, VERSIONS,
};
use sbc_table::{Row, Terms, Write, item_kinds};

use crate::feed::command;

/// The timeout of a write that nobody waits for.
const BACKGROUND: Duration = Duration::from_secs(5);
/// The shortest time between two looks for changes.
const TICK: Duration = Duration::from_millis(20);
/// Changes that are reported before the lock of the tables is released.
const PER_TICK: usize = 1_000;

/// A change of the items with one prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ItemChange {
    Put {
        name: ItemKey,
        value: Arc<[u8]>,
    },
    /// Deleted or expired.
    Removed {
        name: ItemKey,
    },
    /// All items there are; they replace those known before.
    All(Vec<(ItemKey, Arc<[u8]>)>),
}

/// The reason why an item is not known to be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ItemError {
    /// A member of the cluster still runs a release without items.
    #[error("not all nodes of the cluster are updated yet")]
    NotYet,
    #[error("the cluster refused the write: {0}")]
    Refused(Rejection),
    #[error("the cluster has {0} of these already")]
    Full(usize),
    #[error("the write is not confirmed, and may still take effect: {0}")]
    Unanswered(ProposeError),
}

/// Counters for metrics.
#[derive(Debug, Default)]
pub struct ItemStats {
    pub written: AtomicU64,
    pub failed: AtomicU64,
}

/// Called on the task that follows the table, so it must return at once.
type Sink = Arc<dyn Fn(ItemChange) + Send + Sync>;

/// Reads, writes and follows items. Cheap to clone; only [`ClusterItems::write`] waits.
#[derive(Clone)]
pub struct ClusterItems {
    handle: Handle,
    shared: Arc<Shared>,
    /// Whether [`ClusterItems::write`] goes on retrying after its timeout.
    retries: bool,
}

#[derive(Default)]
struct Shared {
    sinks: Mutex<Vec<(&'static [u8], Sink)>>,
    stats: ItemStats,
}

/// Drops the sinks with the task that calls them. A sink may hold the items, and would keep them and
/// itself for ever.
struct SinkOwner<'a>(&'a ClusterItems);

impl Drop for SinkOwner<'_> {
    fn drop(&mut self) {
        self.0.sinks().clear();
    }
}

impl ClusterItems {
    pub fn new(handle: Handle) -> ClusterItems {
        ClusterItems { handle, shared: Arc::default(), retries: true }
    }

    /// The same items for an operator's commands: see [`Handle::propose_or_withdraw`].
    pub fn without_retries(&self) -> ClusterItems {
        ClusterItems { retries: false, ..self.clone() }
    }

    /// Writes an item in the background; without `ttl` it stays until it is deleted.
    pub fn put(&self, name: &[u8], ttl: Option<Duration>, value: Bytes) {
        self.put_or_else(name, ttl, value, || {});
    }

    /// Like [`ClusterItems::put`], and calls `failed` unless the write is known to have been applied.
    pub fn put_or_else(
        &self,
        name: &[u8],
        ttl: Option<Duration>,
        value: Bytes,
        failed: impl FnOnce() + Send + 'static,
    ) {
        self.submit(Command::put_item(name, ttl, value), failed);
    }

    pub fn delete(&self, name: &[u8]) {
        self.submit(Command::delete_item(name), || {});
    }

    /// Deletes a row in the background, unless another has replaced `row` by then. Does
    /// nothing while a member reads only formats before [`VERSIONS`].
    pub fn delete_if<R: Row>(&self, key: &str, row: &R) {
        if self.handle.read(Tables::format) < VERSIONS {
            return;
        }
        let write = Write { terms: Terms::InPlaceOf(row.encode()), ..Write::delete::<R>(key) };
        // A lost race is not counted as a failed write.
        self.handle.submit(command(write), BACKGROUND, |_| {});
    }

    fn submit(&self, command: Command, failed: impl FnOnce() + Send + 'static) {
        let shared = Arc::clone(&self.shared);
        self.handle.submit(command, BACKGROUND, move |result| {
            let applied = result.is_ok_and(|committed| committed.outcome.is_applied());
            shared.stats.count(applied);
            if !applied {
                failed();
            }
        });
    }

    /// Writes or deletes an item and waits for the result.
    ///
    /// # Errors
    /// The item was not written, or the result is unknown: [`ItemError::Unanswered`].
    pub async fn write(&self, command: Command) -> Result<(), ItemError> {
        let answer = if self.retries {
            self.handle.propose_within(command, BACKGROUND).await
        } else {
            self.handle.propose_or_withdraw(command, BACKGROUND).await
        };
        let result = match answer {
            Ok(committed) => match committed.outcome {
                sbc_cluster::CommandResult::Rejected(Rejection::Unknown) => Err(ItemError::NotYet),
                sbc_cluster::CommandResult::Rejected(why) => Err(ItemError::Refused(why)),
                sbc_cluster::CommandResult::Done { .. } | sbc_cluster::CommandResult::Node(_) => {
                    Ok(())
                }
            },
            Err(error) => Err(ItemError::Unanswered(error)),
        };
        self.shared.stats.count(result.is_ok());
        result
    }

    /// Writes a row and waits for the result; without `ttl` it stays until it is deleted.
    ///
    /// # Errors
    /// Those of [`ClusterItems::write`], and [`ItemError::Full`] for a new row beyond the bound of its kind.
    pub async fn put_row<R: Row>(
        &self,
        key: &str,
        row: &R,
        ttl: Option<Duration>,
    ) -> Result<(), ItemError> {
        let write = Write::put(key, row, ttl);
        let is_new = self.get(write.name.as_bytes()).is_none();
        if is_new && self.list(R::KIND.prefix.as_bytes()).len() >= R::KIND.rows_max {
            return Err(ItemError::Full(R::KIND.rows_max));
        }
        self.write(command(write)).await
    }

    /// # Errors
    /// Those of [`ClusterItems::write`].
    pub async fn delete_row<R: Row>(&self, key: &str) -> Result<(), ItemError> {
        self.write(command(Write::delete::<R>(key))).await
    }

    pub fn row<R: Row>(&self, key: &str) -> Option<R> {
        R::decode(&self.get(R::KIND.name(key).as_bytes())?)
    }

    /// All rows of a kind, with their keys.
    pub fn rows<R: Row>(&self) -> Vec<(String, R)> {
        let read = |(name, value): (ItemKey, Arc<[u8]>)| {
            Some((R::KIND.key(&name.0)?.to_owned(), R::decode(&value)?))
        };
        self.list(R::KIND.prefix.as_bytes()).into_iter().filter_map(read).collect()
    }

    /// The value of an item.
    pub fn get(&self, name: &[u8]) -> Option<Arc<[u8]>> {
        self.handle.read(|tables| tables.item(name).map(|item| Arc::clone(&item.value)))
    }

    /// Items whose names begin with `prefix`. Cheap only for a prefix with two `/`.
    pub fn list(&self, prefix: &[u8]) -> Vec<(ItemKey, Arc<[u8]>)> {
        if ItemKey::family(prefix).is_some() {
            return self.handle.read(|tables| listed(tables.items(prefix)));
        }
        // A scan of a million numbers must not hold up the log.
        let frozen = self.handle.read(Tables::freeze_items);
        listed(frozen.items(prefix))
    }

    /// Calls `sink` with all items below `prefix`, then with every change of one, whichever node
    /// wrote it.
    pub fn on_change(
        &self,
        prefix: &'static [u8],
        sink: impl Fn(ItemChange) + Send + Sync + 'static,
    ) {
        let sink: Sink = Arc::new(sink);
        // Register the sink first, so that a concurrent change is reported twice rather than never.
        self.sinks().push((prefix, Arc::clone(&sink)));
        sink(ItemChange::All(self.list(prefix)));
    }

    fn sinks(&self) -> parking_lot::MutexGuard<'_, Vec<(&'static [u8], Sink)>> {
        self.shared.sinks.lock()
    }

    pub fn stats(&self) -> &ItemStats {
        &self.shared.stats
    }

    /// Reports changes for as long as the runtime lives.
    pub async fn follow(self) {
        let _sinks = SinkOwner(&self);
        let mut cursor = ChangeCursor::default();
        let mut writes = self.handle.writes();
        loop {
            let sinks = self.sinks().clone();
            let has_more = !sinks.is_empty() && self.report(&mut cursor, &sinks);
            tokio::time::sleep(TICK).await;
            if !has_more {
                writes.next().await;
            }
        }
    }

    /// Whether it is decided if a backup holds an item. It holds none that expires.
    fn has_kind(&self, name: &ItemKey) -> bool {
        let stays = |tables: &Tables| tables.item(&name.0).is_some_and(|item| item.expires_ms == 0);
        item_kinds::index_of(&name.0).is_some() || !self.handle.read(stays)
    }

    /// Returns whether changes may be left.
    fn report(&self, cursor: &mut ChangeCursor, sinks: &[(&'static [u8], Sink)]) -> bool {
        let Some(names) = self.handle.read(|tables| tables.items_since(cursor, PER_TICK)) else {
            for (prefix, sink) in sinks {
                sink(ItemChange::All(self.list(prefix)));
            }
            return false;
        };
        let has_more = names.len() == PER_TICK;
        for name in names {
            debug_assert!(self.has_kind(&name), "{name:?} has no row in item_kinds.rs");
            let followers = sinks.iter().filter(|(prefix, _)| name.0.starts_with(prefix));
            for (_, sink) in followers {
                sink(match self.get(&name.0) {
                    Some(value) => ItemChange::Put { name: name.clone(), value },
                    None => ItemChange::Removed { name: name.clone() },
                });
            }
        }
        has_more
    }
}

impl ItemStats {
    fn count(&self, applied: bool) {
        let counter = if applied { &self.written } else { &self.failed };
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

fn listed<'a>(items: impl Iterator<Item = (&'a [u8], &'a Item)>) -> Vec<(ItemKey, Arc<[u8]>)> {
    items.map(|(name, item)| (ItemKey(name.into()), Arc::clone(&item.value))).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use sbc_cluster::{Cluster, Config};
    use sbc_table::Kind;

    use super::*;

    #[derive(Debug, PartialEq)]
    struct Byte(u8);

    impl Row for Byte {
        const KIND: &'static Kind = &Kind { rows_max: 1, ..item_kinds::USERS };

        fn encode(&self) -> Bytes {
            vec![self.0].into()
        }

        fn decode(value: &[u8]) -> Option<Byte> {
            value.first().copied().map(Byte)
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn followers_of_a_prefix_see_all_items_then_each_change() {
        let dir = tempfile::tempdir().expect("directory");
        let handle = Cluster::start(Config::new(dir.path(), "n1")).expect("starts");
        let items = ClusterItems::new(handle.clone());
        let user = Command::put_item(b"user/all/alice", None, Bytes::from_static(b"1"));
        while items.write(user.clone()).await == Err(ItemError::NotYet) {
            // The node has not announced yet which format it reads.
            tokio::task::yield_now().await;
        }
        let (sender, changes) = channel();
        items.on_change(b"user/", move |change| drop(sender.send(change)));
        let next = || changes.recv_timeout(Duration::from_secs(60)).expect("a change");
        let name = |name: &[u8]| ItemKey(name.into());
        let value = |value: &[u8]| Arc::<[u8]>::from(value);
        let all = ItemChange::All(vec![(name(b"user/all/alice"), value(b"1"))]);
        assert_eq!(next(), all, "from the registration");
        let task = tokio::spawn(items.clone().follow());
        assert_eq!(next(), all, "from the first look of the follower");
        items.put(b"sub/other", None, Bytes::new());
        items.put(b"user/all/bob", None, Bytes::from_static(b"2"));
        let put = ItemChange::Put { name: name(b"user/all/bob"), value: value(b"2") };
        assert_eq!(next(), put, "another prefix is not reported");
        items.delete(b"user/all/alice");
        assert_eq!(next(), ItemChange::Removed { name: name(b"user/all/alice") });
        assert_eq!(items.get(b"user/all/alice"), None);
        assert_eq!(items.list(b"user/").len(), 1);
        items.delete_if("bob", &Byte(b'1'));
        items.write(user).await.expect("written");
        assert_eq!(next(), ItemChange::Put { name: name(b"user/all/alice"), value: value(b"1") });
        assert_eq!(items.get(b"user/all/bob"), Some(value(b"2")), "it has another value");
        items.delete_if("bob", &Byte(b'2'));
        assert_eq!(next(), ItemChange::Removed { name: name(b"user/all/bob") });
        assert_eq!(items.put_row("bob", &Byte(3), None).await, Err(ItemError::Full(1)));
        items.put_row("alice", &Byte(3), None).await.expect("a known row needs no room");
        assert_eq!(items.rows(), [("alice".to_owned(), Byte(3))]);
        task.abort();
        handle.stop();
    }
}
