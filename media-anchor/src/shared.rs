//! State that all handles of the anchor share.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use hashbrown::{HashMap, HashSet};
use media_sockets::InternalNetwork;
use parking_lot::{Mutex, MutexGuard};

use crate::address::Addresses;
use crate::ids::SessionId;
use crate::links::Links;
use crate::relay::{Mailbox, thread_of};
use crate::services::Services;
use crate::session_ports::SessionPorts;

/// State shared by all handles.
pub(crate) struct Shared {
    pub(crate) addresses: Arc<Addresses>,
    pub(crate) services: Arc<Services>,
    pub(crate) links: Links,
    pub(crate) dormants: Dormants,
    pub(crate) sessions: AtomicUsize,
    pub(crate) max_sessions: usize,
    pub(crate) quarantine: Duration,
    /// By how much the quarantine may be shortened before a call is refused.
    pub(crate) early: Duration,
    pub(crate) relays: Vec<Arc<Mailbox>>,
    pub(crate) internal: Arc<InternalNetwork>,
}

impl Shared {
    /// The index of a session's relay thread.
    pub(crate) fn thread(&self, id: SessionId) -> usize {
        thread_of(id, self.relays.len())
    }

    /// The mailbox of a session's relay thread.
    pub(crate) fn relay(&self, id: SessionId) -> Option<&Mailbox> {
        self.relays.get(self.thread(id)).map(Arc::as_ref)
    }
}

/// The sessions that are open for encrypted calls of other nodes (`dormant.rs`).
#[derive(Default)]
pub(crate) struct Dormants(Mutex<Owners>);

/// A call has one session in the relay: a dormant one, or that of a shard.
#[derive(Default)]
pub(crate) struct Owners {
    pub(crate) dormant: HashMap<SessionId, SessionPorts>,
    pub(crate) of_shards: HashSet<SessionId>,
}

impl Dormants {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Owners> {
        self.0.lock()
    }

    /// Gives an id to a shard, with the dormant session if there is one.
    pub(crate) fn claim(&self, id: SessionId) -> Option<SessionPorts> {
        let mut owners = self.lock();
        owners.of_shards.insert(id);
        owners.dormant.remove(&id)
    }

    /// Ends a claim. A shard that could not use the dormant session passes it back.
    pub(crate) fn give_back(&self, id: SessionId, dormant: Option<SessionPorts>) {
        let mut owners = self.lock();
        owners.of_shards.remove(&id);
        owners.dormant.extend(dormant.map(|ports| (id, ports)));
    }
}
