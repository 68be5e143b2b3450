//! The items of the cluster as rows of JSON. A node without a cluster keeps them in memory.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use sbc_cluster::{Command, Handle, NodeId, NodeState, RowWrite};
use sbc_files::time::now_in_clock;
use serde::Serialize;
use serde::de::DeserializeOwned;

const WRITE_WITHIN: Duration = Duration::from_secs(5);

pub(crate) enum Rows {
    Cluster(Handle),
    /// Each value with the time at which it expires.
    Alone(Mutex<BTreeMap<String, (Bytes, u64)>>),
}

pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).unwrap_or_default().into()
}

impl Rows {
    pub(crate) fn new(cluster: Option<Handle>) -> Rows {
        cluster.map_or_else(|| Rows::Alone(Mutex::default()), Rows::Cluster)
    }

    fn cluster(&self) -> Option<&Handle> {
        let Rows::Cluster(cluster) = self else { return None };
        Some(cluster)
    }

    /// The id of this node.
    pub(crate) fn node(&self) -> u64 {
        self.cluster().map_or(0, |cluster| cluster.id().0)
    }

    /// Whether this node can be sure that no other one has taken over from it.
    pub(crate) fn has_lease(&self) -> bool {
        self.cluster().is_none_or(Handle::lease_valid)
    }

    /// Whether `node` is another node, and has not been declared down.
    pub(crate) fn is_other_live_node(&self, node: u64) -> bool {
        let state = |cluster: &Handle| cluster.read(|all| Some(all.node(NodeId(node))?.state));
        node != self.node() && self.cluster().and_then(state).is_some_and(|s| s != NodeState::Down)
    }

    /// No bytes stand for no row.
    pub(crate) fn bytes(&self, name: &str) -> Bytes {
        let found = match self {
            Rows::Cluster(cluster) => {
                cluster.read(|all| Some(Bytes::copy_from_slice(&all.item(name.as_bytes())?.value)))
            }
            Rows::Alone(rows) => {
                rows.lock().get(name).filter(|row| row.1 > steady_ms()).map(|row| row.0.clone())
            }
        };
        found.unwrap_or_default()
    }

    pub(crate) fn get<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        serde_json::from_slice(&self.bytes(name)).ok()
    }

    /// Shows `look` the rows whose names begin with `folder`, in their order, until it returns `false`.
    /// It must not use the rows itself.
    pub(crate) fn scan(&self, folder: &str, mut look: impl FnMut(&str, &[u8]) -> bool) {
        match self {
            Rows::Cluster(cluster) => cluster.read(|all| {
                let mut items = all.items(folder.as_bytes());
                items.all(|(name, item)| look(str::from_utf8(name).unwrap_or(""), &item.value));
            }),
            Rows::Alone(rows) => {
                let now_ms = steady_ms();
                let rows = rows.lock();
                let rest =
                    rows.range(folder.to_owned()..).take_while(|row| row.0.starts_with(folder));
                rest.filter(|(_, row)| row.1 > now_ms).all(|(name, row)| look(name, &row.0));
            }
        }
    }

    pub(crate) fn count(&self, folder: &str) -> usize {
        let mut count = 0;
        self.scan(folder, |_, _| {
            count += 1;
            true
        });
        count
    }

    /// Frees the memory of expired rows. A cluster does that itself.
    pub(crate) fn sweep(&self) {
        if let Rows::Alone(rows) = self {
            let now_ms = steady_ms();
            rows.lock().retain(|_, row| row.1 > now_ms);
        }
    }

    /// Writes a row that expires. Like all writes, it returns whether it is known to be applied.
    pub(crate) async fn put(&self, name: &str, value: &impl Serialize, ttl: Duration) -> bool {
        let value = encode(value);
        match self {
            Rows::Cluster(cluster) => {
                commit(cluster, Command::put_item(name.as_bytes(), Some(ttl), value)).await
            }
            Rows::Alone(rows) => {
                let until_ms = steady_ms() + ttl.as_secs() * 1_000;
                rows.lock().insert(name.to_owned(), (value, until_ms));
                true
            }
        }
    }

    /// Replaces or deletes a row, if it still has the value `old`.
    pub(crate) async fn swap(&self, name: &str, old: &[u8], new: Option<Bytes>) -> bool {
        match self {
            Rows::Cluster(cluster) => {
                let write = RowWrite::new(name.to_owned().into(), new).in_place_of(old);
                commit(cluster, Command::write_rows(None, vec![write])).await
            }
            Rows::Alone(rows) => {
                let mut rows = rows.lock();
                if rows.get(name).map_or(&[][..], |row| &row.0) != old {
                    return false;
                }
                match new {
                    Some(new) => rows.insert(name.to_owned(), (new, u64::MAX)),
                    None => rows.remove(name),
                };
                true
            }
        }
    }

    pub(crate) async fn delete(&self, name: &str) -> bool {
        self.swap(name, &self.bytes(name), None).await
    }
}

/// The clock by which the rows of a node without a cluster expire. It never steps.
fn steady_ms() -> u64 {
    now_in_clock(Some(0))
}

async fn commit(cluster: &Handle, command: Command) -> bool {
    let result = cluster.propose_within(command, WRITE_WITHIN).await;
    result.is_ok_and(|committed| committed.outcome.is_applied())
}
