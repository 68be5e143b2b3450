//! State that all handles of the anchor share.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use hashbrown::HashMap;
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
pub(crate) struct Dormants(Mutex<HashMap<SessionId, SessionPorts>>);

impl Dormants {
    pub(crate) fn lock(&self) -> MutexGuard<'_, HashMap<SessionId, SessionPorts>> {
        self.0.lock()
    }

    /// Removes a dormant session, for the shard that takes its call over.
    pub(crate) fn take(&self, id: SessionId) -> Option<SessionPorts> {
        self.lock().remove(&id)
    }

    pub(crate) fn put_back(&self, id: SessionId, ports: SessionPorts) {
        self.lock().insert(id, ports);
    }
}
