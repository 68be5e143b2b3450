//! This node's copy of all documents, and the path of a write to the task in `follower.rs`.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use sbc_cluster::Handle;
use sbc_contract::registrar::Users;
use sbc_runtime::driver::Inbox;
use sbc_store::lasting_rows::LastingRows;
use sbc_store::users::{self as stored, DOCUMENT_PREFIXES, Owner};
use sbc_table::item_kinds::{XCAP_DOCUMENTS, XCAP_OWNERS};
use sbc_table::{Kind, Row, RowUpdates, Table, Write};
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::time::timeout;

/// The requests that work on documents at a time. All of one user take the same lane.
const LANES: usize = 4;
const LANE_WITHIN: Duration = Duration::from_secs(10);
/// The bytes of all documents, which every node holds in memory. A backup must have room for them.
const BYTES_MAX: usize = 64 << 20;

pub(crate) const RULES_PREFIX: &str = DOCUMENT_PREFIXES[0];
pub(crate) const LISTS_PREFIX: &str = DOCUMENT_PREFIXES[1];
pub(crate) const SERVICES_PREFIX: &str = DOCUMENT_PREFIXES[2];

/// A document. Its key is the prefix of its kind and an address of its user.
pub(crate) struct Text(pub(crate) String);

impl Row for Text {
    const KIND: &'static Kind = &XCAP_DOCUMENTS;

    fn encode(&self) -> Bytes {
        self.0.clone().into()
    }

    fn decode(value: &[u8]) -> Option<Text> {
        String::from_utf8(value.to_vec()).ok().map(Text)
    }
}

/// The user whose documents an address has, on a node without a cluster.
pub(crate) struct OwnerRow(pub(crate) Owner);

impl Row for OwnerRow {
    const KIND: &'static Kind = &XCAP_OWNERS;

    /// The first byte keeps the row of an unknown owner from being empty.
    fn encode(&self) -> Bytes {
        [&[1][..], &stored::owner_out(self.0)].concat().into()
    }

    fn decode(value: &[u8]) -> Option<OwnerRow> {
        stored::owner_in(value.get(1..)?).map(OwnerRow)
    }
}

#[derive(Default)]
pub(crate) struct Rows {
    pub(crate) documents: Table<Text>,
    pub(crate) owners: Table<OwnerRow>,
    pub(crate) bytes: usize,
    /// All documents have been read once.
    pub(crate) are_known: bool,
}

impl Rows {
    /// Returns the addresses whose documents have changed.
    pub(crate) fn take(&mut self, updates: &RowUpdates) -> Vec<String> {
        self.owners.take(updates);
        let mut aors = Vec::new();
        for (key, former) in self.documents.take(updates) {
            self.bytes = self.bytes.saturating_sub(former.map_or(0, |Text(text)| text.len()));
            self.bytes += self.documents.value(&key).map_or(0, Bytes::len);
            aors.extend(aor_of(&key));
        }
        // The sum is counted again only when that costs no more than the update.
        if updates.are_all || self.documents.is_empty() {
            let sizes = self.documents.rows().map(|(_, Text(text))| text.len());
            debug_assert_eq!(
                self.bytes,
                sizes.sum::<usize>(),
                "the size of the documents is wrong"
            );
        }
        aors
    }

    /// The addresses that have a document.
    pub(crate) fn aors(&self) -> impl Iterator<Item = String> {
        self.documents.keys_from("").filter_map(aor_of)
    }

    pub(crate) fn value(&self, key_prefix: &str, aor: &str) -> Option<Bytes> {
        self.documents.value(&[key_prefix, aor].concat()).cloned()
    }

    pub(crate) fn has_documents(&self, aor: &str) -> bool {
        DOCUMENT_PREFIXES.iter().any(|key_prefix| self.value(key_prefix, aor).is_some())
    }

    /// The address under which a user has its documents. Its main address may have been another before.
    pub(crate) fn address_of(&self, users: &Users, main: &str) -> String {
        let mut all = users.owner(main).into_iter().flat_map(|user| &user.aors);
        all.find(|aor| self.has_documents(aor)).map_or(main, |aor| aor).to_owned()
    }

    /// Whether a document may grow from one size to another.
    pub(crate) fn has_room(&self, key: &str, old_bytes: usize, new_bytes: usize) -> bool {
        new_bytes <= old_bytes
            || (self.documents.has_room_for(key) && self.bytes + new_bytes - old_bytes <= BYTES_MAX)
    }
}

fn aor_of(key: &str) -> Option<String> {
    DOCUMENT_PREFIXES.iter().find_map(|key_prefix| key.strip_prefix(key_prefix)).map(str::to_owned)
}

/// The right to work on the documents of a user. A write keeps it until its end, even if its client has left.
pub(crate) type Lane = Arc<OwnedMutexGuard<()>>;

pub(crate) struct OpenWrite {
    /// Gets whether the write is known to be applied.
    pub(crate) end: oneshot::Sender<bool>,
    _lane: Lane,
}

pub(crate) struct Store {
    pub(crate) cluster: Option<Handle>,
    pub(crate) lasting: Arc<LastingRows>,
    pub(crate) rows: Mutex<Rows>,
    /// The lanes bound it.
    pub(crate) writes: Inbox<(Write, OpenWrite)>,
    lanes: [Arc<tokio::sync::Mutex<()>>; LANES],
    hasher: RandomState,
}

impl Store {
    pub(crate) fn new(cluster: Option<Handle>, lasting: Arc<LastingRows>) -> Store {
        Store {
            cluster,
            lasting,
            rows: Mutex::default(),
            writes: Inbox::new(LANES),
            lanes: Default::default(),
            hasher: RandomState::new(),
        }
    }

    /// Whether the feed has the present rows.
    pub(crate) fn is_current(&self) -> bool {
        self.cluster.as_ref().is_none_or(Handle::lease_valid) && self.lasting.fault().is_none()
    }

    /// `None` if the node is too busy.
    pub(crate) async fn lane(&self, aor: &str) -> Option<Lane> {
        let hash = usize::try_from(self.hasher.hash_one(aor) >> 32).unwrap_or(0);
        let lane = Arc::clone(self.lanes.get(hash % LANES)?);
        timeout(LANE_WITHIN, lane.lock_owned()).await.ok().map(Arc::new)
    }

    /// Whether the copy has the present documents of an address, and they are those of its present user.
    pub(crate) fn can_serve(&self, aor: &str) -> bool {
        let rows = self.rows.lock();
        let was_missing = rows.owners.get(aor).is_some_and(|it| it.0.absent_since_ms.is_some());
        rows.are_known && !was_missing && self.is_current()
    }

    /// Reads a document. In a cluster it comes from the tables, because the copy lags by a turn. In that
    /// time a new owner of the address could read a document that was deleted with the former owner.
    pub(crate) fn document(&self, key_prefix: &str, aor: &str) -> Option<Bytes> {
        let Some(cluster) = &self.cluster else { return self.rows.lock().value(key_prefix, aor) };
        let name = XCAP_DOCUMENTS.name(&[key_prefix, aor].concat());
        let value = cluster.read(|tables| Some(Arc::clone(&tables.item(name.as_bytes())?.value)));
        value.map(Bytes::from_owner)
    }

    /// Returns whether the write is known to be applied. The copy has its effect by then.
    pub(crate) async fn write(&self, lane: &Lane, write: Write) -> bool {
        let (end, ended) = oneshot::channel();
        self.writes.push((write, OpenWrite { end, _lane: Arc::clone(lane) }));
        ended.await.unwrap_or(false)
    }
}

/// The writes that delete all documents of an address.
pub(crate) fn deletions(aor: &str) -> [Write; 3] {
    DOCUMENT_PREFIXES.map(|key_prefix| Write::delete::<Text>(&[key_prefix, aor].concat()))
}

#[cfg(test)]
mod tests {
    use sbc_cluster::{Cluster, Command, Config};
    use sbc_kit::eventually;

    use super::*;

    #[test]
    fn a_request_sees_each_applied_write_before_the_copy_has_it() {
        const BOB: &str = "bob@example.com";
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let _entered = runtime.enter();
        let dir = tempfile::tempdir().unwrap();
        let cluster = Cluster::start(Config::new(dir.path(), "n1")).unwrap();
        let apply = |command: Command| {
            eventually("the write", || {
                let written = cluster.propose_within(command.clone(), LANE_WITHIN);
                runtime.block_on(written).ok().filter(|it| it.outcome.is_applied())
            })
        };
        let lasting = LastingRows::new(Some(cluster.clone()), &[&XCAP_DOCUMENTS], None);
        let mut feed = lasting.feed("documents").unwrap();
        let store = Store::new(Some(cluster.clone()), Arc::new(lasting));
        let name = XCAP_DOCUMENTS.name(&[LISTS_PREFIX, BOB].concat());

        apply(Command::put_item(name.as_bytes(), None, "lists".into()));
        assert_eq!(store.document(LISTS_PREFIX, BOB), Some("lists".into()));
        assert_eq!(store.rows.lock().take(&feed.updates()), [BOB]);
        apply(Command::delete_item(name.as_bytes()));
        assert_eq!(store.document(LISTS_PREFIX, BOB), None);
        cluster.stop();
    }
}
