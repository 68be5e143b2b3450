//! The TCP connections of all shards at floating addresses. The cluster keeps a copy, so that the next
//! holder of an address can end them.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;

/// The addresses of a connection's socket. A `Flow` may differ: it names our listener, and the client
/// behind a load balancer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionEnds {
    pub local: SocketAddr,
    pub remote: SocketAddr,
}

/// A 256th of the connections at one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionBucket {
    pub address: IpAddr,
    pub number: u8,
}

impl ConnectionEnds {
    /// The hash may change between releases: no node looks for a connection in another node's buckets.
    fn bucket(&self) -> ConnectionBucket {
        let [number, ..] = BuildHasherDefault::<DefaultHasher>::new().hash_one(self).to_le_bytes();
        ConnectionBucket { address: self.local.ip(), number }
    }
}

#[derive(Debug, Default)]
struct Buckets {
    /// Oldest first. The shards' limits of connections bound them.
    all: BTreeMap<ConnectionBucket, Vec<ConnectionEnds>>,
    changed: BTreeSet<ConnectionBucket>,
}

/// The connections that have brought a message. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct OpenConnections(Arc<Mutex<Buckets>>);

impl OpenConnections {
    pub(super) fn insert(&self, ends: ConnectionEnds) {
        self.change(ends.bucket(), |all| all.push(ends));
    }

    pub(super) fn remove(&self, ends: ConnectionEnds) {
        // Another shard may have the next connection between these ports already.
        self.change(ends.bucket(), |all| {
            if let Some(at) = all.iter().position(|open| *open == ends) {
                all.remove(at);
            }
        });
    }

    fn change(&self, bucket: ConnectionBucket, change: impl FnOnce(&mut Vec<ConnectionEnds>)) {
        let mut buckets = self.0.lock();
        change(buckets.all.entry(bucket).or_default());
        buckets.changed.insert(bucket);
    }

    /// The buckets that have changed since the last call.
    pub fn take_changed(&self) -> BTreeSet<ConnectionBucket> {
        std::mem::take(&mut self.0.lock().changed)
    }

    /// Up to `count` connections of a bucket.
    pub fn oldest(&self, bucket: ConnectionBucket, count: usize) -> Vec<ConnectionEnds> {
        self.0.lock().all.get(&bucket).into_iter().flatten().take(count).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_stays_listed_when_its_predecessor_is_removed_late() {
        let [local, remote] = [1, 2].map(|host| SocketAddr::from(([192, 0, 2, host], 5060)));
        let (open, ends) = (OpenConnections::default(), ConnectionEnds { local, remote });
        open.insert(ends);
        open.insert(ends);
        for left in [vec![ends], vec![]] {
            open.remove(ends);
            assert_eq!(open.take_changed(), [ends.bucket()].into());
            assert_eq!(open.oldest(ends.bucket(), 9), left);
        }
        assert!(open.take_changed().is_empty());
    }
}
