//! Connections by which all shards send, whichever shard has the socket: those that carry a
//! registration of this node, and those that a peer has offered for requests (RFC 5923).

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use hashbrown::HashMap;
use parking_lot::RwLock;
use sbc_contract::net::{ConnId, Flow, InterfaceId, Target, Transport};

use super::identity::Identities;

/// The server at the far end, by the address to which we send requests for it.
type Key = (InterfaceId, Transport, SocketAddr);

/// The domains that may be reached by a connection (RFC 5922 §7).
pub(super) enum Domains {
    /// The domain for which the connection was opened; `None` if it was opened for an IP address.
    Opened(Option<Box<str>>),
    /// The domains in the peer's certificate.
    Certified(Box<Identities>),
}

impl Domains {
    fn fit(&self, target: &Target, domain: Option<&str>) -> bool {
        match (self, domain) {
            (Domains::Opened(own), domain) => own.as_deref() == domain,
            (Domains::Certified(identities), Some(domain)) => identities.domain(domain),
            (Domains::Certified(identities), None) => identities.address(target.addr.ip()),
        }
    }
}

#[derive(Default)]
struct Table {
    all: RwLock<HashMap<Key, (Flow, Domains)>>,
    /// The number of entries, read without the lock.
    count: AtomicUsize,
}

/// The shared connections of a node, at most one for each server.
#[derive(Clone, Default)]
pub struct SharedConnections(Arc<Table>);

impl std::fmt::Debug for SharedConnections {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} shared connections", self.0.count.load(Ordering::Relaxed))
    }
}

impl SharedConnections {
    /// The connection by which requests for a domain go to a server.
    pub fn find(
        &self,
        interface: InterfaceId,
        target: &Target,
        domain: Option<&str>,
    ) -> Option<Flow> {
        if self.0.count.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let all = self.0.all.read();
        let (flow, domains) = all.get(&(interface, target.transport, target.addr))?;
        domains.fit(target, domain).then_some(*flow)
    }

    /// Shares a connection. The newest one to a server is used.
    pub(super) fn insert(&self, addr: SocketAddr, flow: Flow, domains: Domains) {
        let mut all = self.0.all.write();
        all.insert((flow.interface, flow.transport, addr), (flow, domains));
        self.0.count.store(all.len(), Ordering::Relaxed);
    }

    /// Removes a closed connection.
    pub(super) fn remove(&self, conn: ConnId) {
        let mut all = self.0.all.write();
        all.retain(|_, (flow, _)| flow.conn != Some(conn));
        self.0.count.store(all.len(), Ordering::Relaxed);
    }
}
