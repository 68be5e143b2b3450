//! Connects the tables of a machine without I/O (`sbc-table`) to the cluster's log, or to memory on a node alone.

use std::mem::take;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use sbc_cluster::{ChangeCursor, Command, Handle, NodeId, NodeState, RowWrite, Signals, Tables};
use sbc_contract::call_id::CallId;
use sbc_edge::cluster::keys::dialog_key;
use sbc_table::{Kind, Memory, NodeMembership, RowUpdates, Terms, Write};
use tokio::sync::Notify;

use crate::local_rows::{LocalRows, Mailbox};

/// A write that the cluster has not confirmed in this time ends as not applied.
pub const WRITE_WITHIN: Duration = Duration::from_secs(5);

/// In each turn, give the machine [`Feed::updates`] and pass its writes to [`Feed::write`]. Then wait for
/// [`Feed::changed`], after a short pause: every entry of the log ends that wait.
pub struct Feed {
    kinds: &'static [&'static Kind],
    source: Source,
    ends: Arc<Ends>,
}

enum Source {
    Cluster { handle: Handle, cursor: ChangeCursor, entries: Signals },
    Alone { memory: Memory, began: Instant },
    Local { rows: LocalRows, mailbox: Arc<Mailbox> },
}

/// The writes that have ended since the last updates.
#[derive(Default)]
struct Ends {
    written: Mutex<Vec<(String, bool)>>,
    wake: Notify,
}

impl Feed {
    /// The prefix of each kind must have two `/`, which makes it cheap to read.
    pub fn new(cluster: Option<Handle>, kinds: &'static [&'static Kind]) -> Feed {
        let source = match cluster {
            Some(handle) => Source::Cluster {
                entries: handle.writes(),
                handle,
                cursor: ChangeCursor::default(),
            },
            None => Source::Alone { memory: Memory::default(), began: Instant::now() },
        };
        let mut feed = Feed { kinds, source, ends: Arc::default() };
        feed.rewind();
        feed
    }

    /// A feed of a node alone whose rows outlast it. All rows come with later updates, and may be of any kind.
    pub fn local(rows: LocalRows) -> Feed {
        let source = Source::Local { rows, mailbox: Arc::default() };
        let mut feed = Feed { kinds: &[], source, ends: Arc::default() };
        feed.rewind();
        feed
    }

    /// All rows at first, and then all that has happened since the last call.
    pub fn updates(&mut self) -> RowUpdates {
        match &mut self.source {
            Source::Alone { memory, began } => memory.updates(elapsed_ms(*began)),
            Source::Local { mailbox, .. } => take(&mut *mailbox.updates.lock()),
            Source::Cluster { handle, cursor, .. } => {
                // The rows are read after the ends of writes, so that they have what those have written.
                let written = take(&mut *self.ends.written.lock());
                RowUpdates { written, ..read(handle, cursor, self.kinds) }
            }
        }
    }

    /// Lets the next updates have all rows.
    pub fn rewind(&mut self) {
        match &mut self.source {
            Source::Alone { memory, .. } => memory.rewind(),
            Source::Local { rows, mailbox } => rows.send(mailbox, None),
            Source::Cluster { cursor, .. } => *cursor = ChangeCursor::default(),
        }
    }

    /// Begins a write. A later update reports its end.
    pub fn write(&mut self, write: Write) {
        match &mut self.source {
            Source::Alone { memory, began } => {
                memory.write(elapsed_ms(*began), write);
                self.ends.wake.notify_one();
            }
            Source::Local { rows, mailbox } => rows.send(mailbox, Some(write)),
            Source::Cluster { handle, .. } => {
                let name = write.name.clone();
                let ends = Arc::clone(&self.ends);
                handle.submit(command(write), WRITE_WITHIN, move |result| {
                    let is_applied = result.is_ok_and(|committed| committed.outcome.is_applied());
                    ends.written.lock().push((name, is_applied));
                    ends.wake.notify_one();
                });
            }
        }
    }

    /// Waits until there may be updates. It is safe to cancel.
    pub async fn changed(&mut self) {
        let entries = match &mut self.source {
            Source::Cluster { entries, .. } => entries,
            Source::Alone { .. } => return self.ends.wake.notified().await,
            Source::Local { mailbox, .. } => return mailbox.wake.notified().await,
        };
        tokio::select! {
            biased;
            () = self.ends.wake.notified() => {}
            () = entries.next() => {}
        }
    }

    pub fn cluster(&self) -> Option<&Handle> {
        match &self.source {
            Source::Cluster { handle, .. } => Some(handle),
            Source::Alone { .. } | Source::Local { .. } => None,
        }
    }

    /// The id of this node.
    pub fn node(&self) -> u64 {
        self.cluster().map_or(0, |cluster| cluster.id().0)
    }

    /// Whether this node can be sure that no other one has taken over from it.
    pub fn has_lease(&self) -> bool {
        self.cluster().is_none_or(Handle::lease_valid)
    }

    /// The members that have not been declared down; none on a node alone.
    pub fn live_nodes(&self) -> Vec<u64> {
        let live = |tables: &Tables| {
            let nodes = tables.nodes().filter(|(_, node)| node.state != NodeState::Down);
            nodes.map(|(NodeId(id), _)| id).collect()
        };
        self.cluster().map(|cluster| cluster.read(live)).unwrap_or_default()
    }

    pub fn membership(&self) -> NodeMembership {
        NodeMembership { live_nodes: self.live_nodes(), has_lease: self.has_lease() }
    }

    /// Whether this member gives its work to the others.
    pub fn is_draining(&self) -> bool {
        let state =
            |cluster: &Handle| cluster.read(|tables| Some(tables.node(cluster.id())?.state));
        matches!(self.cluster().and_then(state), Some(NodeState::Draining | NodeState::Drained))
    }

    /// Whether any node has this call, or will take it over.
    pub fn has_call(&self, call: CallId) -> bool {
        let is_known = |tables: &Tables| tables.dialog(&dialog_key(call)).is_some();
        self.cluster().is_some_and(|cluster| cluster.read(is_known))
    }
}

pub(crate) fn command(Write { name, value, terms }: Write) -> Command {
    match (terms, value) {
        (Terms::InPlaceOf(expected), value) => {
            let row = RowWrite::new(name.into(), value).in_place_of(&expected);
            Command::write_rows(None, vec![row])
        }
        (Terms::Always { lifetime }, Some(value)) => {
            Command::put_item(name.as_bytes(), lifetime, value)
        }
        (Terms::Always { .. }, None) => Command::delete_item(name.as_bytes()),
    }
}

/// The rows as they are at one entry of the log.
fn read(handle: &Handle, cursor: &mut ChangeCursor, kinds: &[&Kind]) -> RowUpdates {
    let change = |name: &[u8], value: Option<&Arc<[u8]>>| {
        (String::from_utf8_lossy(name).into_owned(), value.cloned().map(Bytes::from_owner))
    };
    let since_cursor = handle.read(|tables| {
        let names = tables.items_since(cursor, usize::MAX).ok_or_else(|| tables.freeze_items())?;
        let ours = names.iter().filter(|name| kinds.iter().any(|kind| kind.key(&name.0).is_some()));
        Ok(ours.map(|name| change(&name.0, tables.item(&name.0).map(|it| &it.value))).collect())
    });
    let are_all = since_cursor.is_err();
    // A scan of all rows must not hold up the log.
    let changes = since_cursor.unwrap_or_else(|frozen: sbc_cluster::ItemRows| {
        let items = kinds.iter().flat_map(|kind| frozen.items(kind.prefix.as_bytes()));
        items.map(|(name, item)| change(name, Some(&item.value))).collect()
    });
    RowUpdates { changes, are_all, written: Vec::new() }
}

fn elapsed_ms(began: Instant) -> u64 {
    u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use sbc_table::item_kinds::QUEUE_AGENTS;

    use super::*;
    use crate::lone_member::LoneMember;

    /// Writes, and returns all updates up to the end of the write.
    async fn write(
        feed: &mut Feed,
        name: &str,
        value: Option<&'static str>,
        terms: Terms,
    ) -> RowUpdates {
        feed.write(Write { name: name.to_owned(), value: value.map(Bytes::from), terms });
        let mut all = RowUpdates::default();
        while all.written.is_empty() {
            feed.changed().await;
            let updates = feed.updates();
            all.changes.extend(updates.changes);
            all.written = updates.written;
        }
        all
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_log_and_the_memory_give_the_same_updates() {
        let member = LoneMember::start().await;
        for cluster in [Some(member.handle.clone()), None] {
            let feed = &mut Feed::new(cluster, &[&QUEUE_AGENTS]);
            assert_eq!(feed.updates(), RowUpdates { are_all: true, ..RowUpdates::default() });
            let name = "queue/agent/a";
            let change = |value: Option<&'static str>| (name.to_owned(), value.map(Bytes::from));
            for (value, terms, is_applied) in [
                (Some("1"), Terms::InPlaceOf("".into()), true),
                (Some("2"), Terms::InPlaceOf("".into()), false),
                (None, Terms::InPlaceOf("1".into()), true),
                (Some("3"), Terms::Always { lifetime: Some(Duration::from_secs(3_600)) }, true),
            ] {
                let changes = Vec::from_iter(is_applied.then(|| change(value)));
                let written = vec![(name.to_owned(), is_applied)];
                let wanted = RowUpdates { changes, are_all: false, written };
                assert_eq!(write(feed, name, value, terms).await, wanted);
            }
            feed.rewind();
            let all =
                RowUpdates { changes: vec![change(Some("3"))], are_all: true, written: Vec::new() };
            assert_eq!(feed.updates(), all);
        }
    }
}
