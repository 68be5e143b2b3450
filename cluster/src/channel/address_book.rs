//! The addresses at which a member calls its peers, and those at which it looks for a missing one.
//!
//! Every source can be out of date: the nodes table, a peer's own `advertise`, discovery, and other
//! members. So a peer that is connected keeps its address. A wrong address costs only a failed
//! handshake, because the called node must show the certificate of the expected one.
//!
//! The book has no I/O, so simulated members use it too. `search.rs` makes the connections.

use std::collections::{BTreeMap, BTreeSet};

use crate::state::Tables;
use crate::types::NodeId;

struct Entry {
    address: String,
    /// The latest other address that was offered or in use.
    spare: Option<String>,
}

pub(crate) struct AddressBook {
    id: NodeId,
    own_address: String,
    /// The addresses in the nodes table, including this node's own row.
    rows: BTreeMap<NodeId, String>,
    peers: BTreeMap<NodeId, Entry>,
}

impl AddressBook {
    pub(crate) fn new(id: NodeId, own_address: String) -> AddressBook {
        AddressBook { id, own_address, rows: BTreeMap::new(), peers: BTreeMap::new() }
    }

    /// Returns the rows whose address has changed since the last call, which the caller must offer.
    /// An unchanged row may be older than the address in use.
    pub(crate) fn changed_rows(&mut self, tables: &Tables) -> Vec<(NodeId, String)> {
        let rows = tables.members().map(|(id, row)| (id, row.address.clone())).collect();
        let before = std::mem::replace(&mut self.rows, rows);
        let changed = self.rows.iter().filter(|(id, address)| before.get(id) != Some(address));
        changed.map(|(id, address)| (*id, address.clone())).collect()
    }

    /// Notes an address for a peer. Returns true if the peer is to be called there from now on.
    pub(crate) fn offer(&mut self, node: NodeId, address: &str, is_connected: bool) -> bool {
        if node == self.id || address.is_empty() {
            return false;
        }
        let Some(entry) = self.peers.get_mut(&node) else {
            self.peers.insert(node, Entry { address: address.to_owned(), spare: None });
            return true;
        };
        if entry.address == address {
            return false;
        }
        if is_connected {
            entry.spare = Some(address.to_owned());
            return false;
        }
        entry.spare = Some(std::mem::replace(&mut entry.address, address.to_owned()));
        true
    }

    pub(crate) fn retain(&mut self, mut is_kept: impl FnMut(NodeId) -> bool) {
        self.peers.retain(|id, _| is_kept(*id));
    }

    /// The peers, each with the address in use.
    pub(crate) fn peers(&self) -> impl Iterator<Item = (NodeId, &str)> {
        self.peers.iter().map(|(id, entry)| (*id, entry.address.as_str()))
    }

    /// The addresses of the connected peers, which other members may ask for.
    pub(crate) fn working(&self, connected: &BTreeSet<NodeId>) -> Vec<String> {
        let peers = self.peers().filter(|(id, _)| connected.contains(id));
        peers.map(|(_, address)| address.to_owned()).collect()
    }

    /// The addresses at which to look for each peer that is not connected. `hints` come from the seeds
    /// and from other members. A peer may also have the former address of any member, as after a swap.
    pub(crate) fn attempts(
        &self,
        connected: &BTreeSet<NodeId>,
        hints: Vec<String>,
    ) -> Vec<(NodeId, String)> {
        let missing = || self.peers.iter().filter(|(id, _)| !connected.contains(id));
        let mut candidates: BTreeSet<String> = hints.into_iter().collect();
        candidates.extend(self.rows.values().cloned());
        for (_, entry) in missing() {
            candidates.insert(entry.address.clone());
            candidates.extend(entry.spare.clone());
        }
        candidates.remove(&self.own_address);
        for address in self.working(connected) {
            candidates.remove(&address);
        }
        let mut attempts = Vec::new();
        for (id, entry) in missing() {
            // The peer's own connections keep trying the address in use.
            let others = candidates.iter().filter(|address| **address != entry.address);
            attempts.extend(others.map(|address| (*id, address.clone())));
        }
        attempts
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{FORMAT_VERSION, Node};

    /// The book of node 1, which runs at `own_address`. The rows have the addresses a, b and c.
    fn book(own_address: &str) -> AddressBook {
        let row = |(id, at): (u64, &str)| {
            (NodeId(id), Node::founder(format!("n{id}"), at.to_owned(), FORMAT_VERSION))
        };
        let tables = Tables::genesis(b"test", &[(1, "a"), (2, "b"), (3, "c")].map(row));
        let mut book = AddressBook::new(NodeId(1), own_address.to_owned());
        for (id, address) in book.changed_rows(&tables) {
            book.offer(id, &address, false);
        }
        assert_eq!(book.changed_rows(&tables), []);
        book
    }

    fn attempts(book: &AddressBook, connected: &[u64], hints: &[&str]) -> Vec<String> {
        let connected = connected.iter().copied().map(NodeId).collect();
        let attempts = book.attempts(&connected, hints.iter().map(ToString::to_string).collect());
        attempts.iter().map(|(id, address)| format!("{id}@{address}")).collect()
    }

    #[test]
    fn a_peer_that_is_only_down_causes_no_further_connections() {
        assert_eq!(attempts(&book("a"), &[3], &["a", "b", "c"]), [""; 0]);
    }

    #[test]
    fn a_missing_peer_is_sought_at_the_hints_and_at_the_former_address_of_this_node() {
        assert_eq!(attempts(&book("b"), &[3], &["x"]), ["2@a", "2@x"]);
        assert_eq!(attempts(&book("a"), &[], &[]), ["2@c", "3@b"]);
    }

    #[test]
    fn an_offer_does_not_displace_an_address_that_works_but_is_tried_later() {
        let mut book = book("a");
        assert!(!book.offer(NodeId(2), "x", true));
        assert_eq!(book.peers().next(), Some((NodeId(2), "b")));
        assert_eq!(attempts(&book, &[2, 3], &["y"]), [""; 0]);
        assert_eq!(attempts(&book, &[3], &[]), ["2@x"]);
    }
}
