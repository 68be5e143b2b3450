//! The addresses that the peers of trunks resolved to. One shard resolves them, all shards read them
//! without a lock.

use std::hash::{BuildHasher, Hash};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use hashbrown::{DefaultHashBuilder, HashMap};
use parking_lot::Mutex;

use super::trunk::{Trunk, TrunkId};
use crate::net::{InterfaceId, Target};
use crate::servers::{Availability, Server, Servers};

/// An address on an interface.
type InterfaceAddr = (InterfaceId, IpAddr);

/// Maximum number of addresses per name of a peer; further ones are ignored.
const PER_PEER_MAX: usize = 64;
/// The time for which requests are still accepted from an address that has left the DNS answer.
/// Many names resolve to other servers each time.
const KEPT_FOR: Duration = Duration::from_secs(600);
/// The shortest time between two searches for such addresses.
const SWEEP_EVERY: Duration = Duration::from_secs(1);
const STRIPES: u8 = 128;

/// The trunk of an address, and until when the address belongs to it.
#[derive(Clone, Debug)]
struct Owner {
    trunk: TrunkId,
    /// The name of the peer that resolved to it.
    name: Arc<str>,
    until: Instant,
}

/// The results for one peer.
#[derive(Clone, Debug, PartialEq)]
struct Resolved {
    /// The servers that requests to it go to.
    servers: Arc<[Server]>,
    /// The addresses that it has in the table of sources.
    sources: Arc<[IpAddr]>,
}

/// A map whose readers take no lock. A change copies one stripe, so that it stays cheap with many
/// thousands of peers.
#[derive(Debug)]
struct CopyOnWrite<K, V> {
    stripes: Box<[ArcSwap<HashMap<K, V>>]>,
    hasher: DefaultHashBuilder,
}

impl<K, V> Default for CopyOnWrite<K, V> {
    fn default() -> Self {
        let stripes = (0..STRIPES).map(|_| ArcSwap::default()).collect();
        CopyOnWrite { stripes, hasher: DefaultHashBuilder::default() }
    }
}

impl<K: Copy + Eq + Hash, V: Clone> CopyOnWrite<K, V> {
    fn stripe(&self, key: K) -> &ArcSwap<HashMap<K, V>> {
        &self.stripes[usize::try_from(self.hasher.hash_one(key) % u64::from(STRIPES)).unwrap_or(0)]
    }

    fn read<T>(&self, key: K, look: impl FnOnce(&V) -> T) -> Option<T> {
        self.stripe(key).load().get(&key).map(look)
    }

    fn insert(&self, key: K, value: &V) {
        self.stripe(key).rcu(|map| {
            let mut map = HashMap::clone(map);
            map.insert(key, value.clone());
            map
        });
    }

    fn retain(&self, keep: impl Fn(&K, &V) -> bool) {
        for stripe in &self.stripes {
            if stripe.load().iter().all(|(key, value)| keep(key, value)) {
                continue;
            }
            stripe.rcu(|map| {
                let mut map = HashMap::clone(map);
                map.retain(|key, value| keep(key, value));
                map
            });
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct PeerAddresses {
    /// The addresses that requests may come from. Only peers with a domain name have entries.
    sources: CopyOnWrite<InterfaceAddr, Owner>,
    peers: CopyOnWrite<(TrunkId, usize), Resolved>,
    /// The time of the last sweep. Its lock also lets one shard at a time claim addresses.
    swept: Mutex<Option<Instant>>,
}

impl PeerAddresses {
    /// The trunk with a peer whose name resolved to this address.
    pub(super) fn source(&self, interface: InterfaceId, addr: IpAddr) -> Option<TrunkId> {
        self.sources.read((interface, addr.to_canonical()), |owner| owner.trunk)
    }

    /// Stores the targets that a peer resolved to. An address that belongs to another trunk stays
    /// with that trunk, except on the link of a fleet, where a new pod may get that of another cell's former one.
    pub(super) fn set(
        &self,
        now: Instant,
        trunk: &Trunk,
        peer: usize,
        targets: &[Target],
        is_link: bool,
    ) {
        let interface = trunk.config.interface;
        let Some(name) = trunk.config.peers.get(peer).map(|peer| peer.host.clone()) else { return };
        let mut swept = self.swept.lock();
        if swept.is_none_or(|at| now >= at + SWEEP_EVERY) {
            *swept = Some(now);
            self.sources.retain(|_, owner| owner.until > now);
        }
        let before = self.peers.read((trunk.id, peer), Resolved::clone);
        let mut sources = before.as_ref().map_or_else(Vec::new, |known| known.sources.to_vec());
        sources.retain(|addr| self.source(interface, *addr) == Some(trunk.id));
        let owner = Owner { trunk: trunk.id, name, until: now + KEPT_FOR };
        for target in targets.iter().filter(|_| trunk.learns(peer)) {
            let addr = target.addr.ip().to_canonical();
            if !sources.contains(&addr) {
                let is_free = self.source(interface, addr).is_none_or(|id| id == trunk.id);
                if !(is_free || is_link) || sources.len() >= PER_PEER_MAX {
                    continue;
                }
                sources.push(addr);
            }
            self.sources.insert((interface, addr), &owner);
        }
        let servers = targets.iter().map(|target| Server::new(interface, target)).collect();
        let resolved = Resolved { servers, sources: sources.into() };
        if before.as_ref() != Some(&resolved) {
            self.peers.insert((trunk.id, peer), &resolved);
        }
    }

    /// Forgets the addresses of peers that a new configuration has removed.
    pub(super) fn reload<'a>(&self, trunk: impl Fn(TrunkId) -> Option<&'a Trunk>) {
        self.sources.retain(|(interface, _), owner| {
            trunk(owner.trunk).is_some_and(|trunk| {
                let named = trunk.config.peers.iter().position(|p| p.host == owner.name);
                let learns = named.is_some_and(|peer| trunk.learns(peer));
                learns && trunk.config.interface == *interface
            })
        });
        self.peers.retain(|(id, peer), _| {
            trunk(*id).is_some_and(|trunk| *peer < trunk.config.peers.len())
        });
    }

    /// Whether a peer resolved to a server, among others.
    pub(super) fn has(&self, peer: (TrunkId, usize), server: &Server) -> bool {
        self.peers.read(peer, |known| known.servers.contains(server)).unwrap_or(false)
    }

    /// The servers that a peer resolved to.
    pub(super) fn servers(&self, peer: (TrunkId, usize)) -> Option<Arc<[Server]>> {
        self.peers.read(peer, |known| known.servers.clone())
    }

    /// The availability of a peer's best server. A peer that has not been resolved yet counts as open.
    pub(super) fn availability(
        &self,
        now: Instant,
        servers: &Servers,
        peer: (TrunkId, usize),
    ) -> Availability {
        if servers.are_well() {
            return Availability::Open;
        }
        let best = |known: &Resolved| {
            known.servers.iter().map(|server| servers.availability(now, server)).min()
        };
        self.peers.read(peer, best).flatten().unwrap_or(Availability::Open)
    }
}
