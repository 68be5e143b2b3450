//! The addresses that the peers of trunks resolved to. One shard resolves them, all shards read them
//! without a lock.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use hashbrown::HashMap;

use crate::net::{InterfaceId, Target};
use crate::servers::{Availability, Server, Servers};

use super::trunk::{Trunk, TrunkId};

/// An address on an interface.
type InterfaceAddr = (InterfaceId, IpAddr);

/// Maximum number of addresses per name of a peer; further ones are ignored.
const PER_PEER_MAX: usize = 64;
/// The time for which requests are still accepted from an address that has left the DNS answer.
/// Many names resolve to other servers each time.
const KEPT_FOR: Duration = Duration::from_secs(600);

/// The trunk of an address, and until when the address belongs to it.
#[derive(Clone, Debug)]
struct Owner {
    trunk: TrunkId,
    /// The name of the peer that resolved to it.
    name: Arc<str>,
    until: Instant,
}

#[derive(Clone, Debug, Default)]
struct Tables {
    /// The addresses that requests may come from. Only peers with a domain name have entries.
    sources: HashMap<InterfaceAddr, Owner>,
    /// The servers that requests to each peer go to.
    servers: HashMap<(TrunkId, usize), Arc<[Server]>>,
}

#[derive(Debug, Default)]
pub(super) struct PeerAddresses(ArcSwap<Tables>);

impl PeerAddresses {
    /// The trunk with a peer whose name resolved to this address.
    pub(super) fn source(&self, interface: InterfaceId, addr: IpAddr) -> Option<TrunkId> {
        let tables = self.0.load();
        if tables.sources.is_empty() {
            return None;
        }
        tables.sources.get(&(interface, addr.to_canonical())).map(|owner| owner.trunk)
    }

    /// Stores the targets that a peer resolved to. An address that belongs to another trunk stays
    /// with that trunk.
    pub(super) fn set(&self, now: Instant, trunk: &Trunk, peer: usize, targets: &[Target]) {
        let interface = trunk.config.interface;
        let Some(name) = trunk.config.peers.get(peer).map(|peer| peer.host.clone()) else { return };
        let servers: Arc<[Server]> = targets.iter().map(|t| Server::new(interface, t)).collect();
        let mut found: Vec<IpAddr> = Vec::new();
        for target in targets.iter().filter(|_| trunk.learns(peer)) {
            let addr = target.addr.ip().to_canonical();
            if found.len() < PER_PEER_MAX && !found.contains(&addr) {
                found.push(addr);
            }
        }
        self.0.rcu(|tables| {
            let mut tables = Tables::clone(tables);
            tables.servers.insert((trunk.id, peer), servers.clone());
            tables.sources.retain(|_, owner| owner.until > now);
            let owner = Owner { trunk: trunk.id, name: name.clone(), until: now + KEPT_FOR };
            let is_own = |other: &&Owner| other.trunk == trunk.id && other.name == name;
            let mut of_peer = tables.sources.values().filter(is_own).count();
            for addr in &found {
                match tables.sources.get_mut(&(interface, *addr)) {
                    Some(known) if known.trunk == trunk.id => *known = owner.clone(),
                    Some(_) => {}
                    None if of_peer < PER_PEER_MAX => {
                        tables.sources.insert((interface, *addr), owner.clone());
                        of_peer += 1;
                    }
                    None => {}
                }
            }
            tables
        });
    }

    /// Forgets the addresses of peers that a new configuration has removed.
    pub(super) fn reload<'a>(&self, trunk: impl Fn(TrunkId) -> Option<&'a Trunk>) {
        self.0.rcu(|tables| {
            let mut tables = Tables::clone(tables);
            tables.sources.retain(|(interface, _), owner| {
                trunk(owner.trunk).is_some_and(|trunk| {
                    let named = trunk.config.peers.iter().position(|p| p.host == owner.name);
                    let learns = named.is_some_and(|peer| trunk.learns(peer));
                    learns && trunk.config.interface == *interface
                })
            });
            tables.servers.retain(|(id, peer), _| {
                trunk(*id).is_some_and(|trunk| *peer < trunk.config.peers.len())
            });
            tables
        });
    }

    /// Whether a peer resolved to a server, among others.
    pub(super) fn has(&self, peer: (TrunkId, usize), server: &Server) -> bool {
        self.0.load().servers.get(&peer).is_some_and(|all| all.contains(server))
    }

    /// The availability of a peer's best server. A peer that has not been resolved yet counts as open.
    pub(super) fn availability(
        &self,
        now: Instant,
        servers: &Servers,
        (trunk, peer): (TrunkId, usize),
    ) -> Availability {
        if servers.are_well() {
            return Availability::Open;
        }
        let tables = self.0.load();
        let known = tables.servers.get(&(trunk, peer)).into_iter().flat_map(|all| all.iter());
        known.map(|server| servers.availability(now, server)).min().unwrap_or(Availability::Open)
    }
}
