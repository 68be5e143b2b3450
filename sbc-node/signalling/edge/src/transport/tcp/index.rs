//! Finds the connection on which to send to a remote address.
//!
//! A connection belongs to its local address. Floating addresses leave a node one group at a time,
//! so a request does not use a connection that was opened from another address than its own.

use std::net::{IpAddr, SocketAddr};

use hashbrown::HashMap;
use sbc_contract::net::{ConnId, DomainId, Flow, Interface, InterfaceId, Target, Transport};

/// The end that opened a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Opener {
    Peer,
    /// This node opened it for a domain; the default id means no domain.
    Node(DomainId),
}

struct Entry {
    conn: ConnId,
    local: IpAddr,
    opener: Opener,
}

/// The usable connections of one shard by remote address, oldest first.
#[derive(Default)]
pub(super) struct ConnIndex(HashMap<(InterfaceId, Transport, SocketAddr), Vec<Entry>>);

impl ConnIndex {
    pub(super) fn insert(&mut self, conn: ConnId, flow: &Flow, opener: Opener) {
        let entries = self.0.entry((flow.interface, flow.transport, flow.remote));
        let entries = entries.or_insert_with(|| Vec::with_capacity(1));
        entries.retain(|entry| entry.conn != conn);
        entries.push(Entry { conn, local: flow.local.ip(), opener });
    }

    pub(super) fn remove(&mut self, conn: ConnId, flow: &Flow) {
        let key = (flow.interface, flow.transport, flow.remote);
        let Some(entries) = self.0.get_mut(&key) else { return };
        entries.retain(|entry| entry.conn != conn);
        if entries.is_empty() {
            self.0.remove(&key);
        }
    }

    /// The newest connection to `target` at the address that the interface sends from. Without one,
    /// a connection that the peer opened to another address of this node: it may accept none itself.
    pub(super) fn find(&self, interface: &Interface, target: &Target) -> Option<ConnId> {
        let entries = self.0.get(&(interface.id, target.transport, target.addr))?;
        // A TLS connection carries requests only for the domain that it was opened for (RFC 5922 §7).
        let fits = |entry: &&Entry| {
            target.domain == DomainId::default() || entry.opener == Opener::Node(target.domain)
        };
        let mut usable = entries.iter().rev().filter(fits).filter(|e| interface.is_here(e.local));
        let local = interface.listener_for(target).map(|listener| listener.local.ip());
        let own = usable.clone().find(|entry| local.is_none_or(|local| local == entry.local));
        own.or_else(|| usable.find(|entry| entry.opener == Opener::Peer)).map(|entry| entry.conn)
    }
}

#[cfg(test)]
mod tests {

    use sbc_contract::net::Listener;

    use sbc_contract::fixtures;

    use super::*;

    fn local(group: u8) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, group], 5060))
    }

    /// An interface with an address in each of the groups 1 and 2.
    fn interface() -> Interface {
        let listener = |group: u8| Listener {
            group: group.into(),
            ..fixtures::listener(Transport::Tcp, local(group))
        };
        Interface { media: false, ..fixtures::interface(0, "core", vec![listener(1), listener(2)]) }
    }

    fn flow(group: u8) -> Flow {
        Flow {
            interface: InterfaceId(0),
            transport: Transport::Tcp,
            local: local(group),
            remote: SocketAddr::from(([198, 51, 100, 1], 5060)),
            conn: None,
        }
    }

    const OURS: Opener = Opener::Node(DomainId(0));

    #[test]
    fn each_address_group_has_its_own_connection_to_a_trunk() {
        let (mut index, interface) = (ConnIndex::default(), interface());
        let find =
            |index: &ConnIndex, group| index.find(&interface, &Target::of_flow(&flow(group)));
        index.insert(ConnId(2), &flow(2), OURS);
        assert_eq!([find(&index, 1), find(&index, 2)], [None, Some(ConnId(2))]);
        index.insert(ConnId(1), &flow(1), OURS);
        index.remove(ConnId(2), &flow(2));
        assert_eq!([find(&index, 1), find(&index, 2)], [Some(ConnId(1)), None]);
        index.remove(ConnId(1), &flow(1));
        assert!(index.0.is_empty());
    }

    #[test]
    fn a_connection_of_the_peer_serves_every_group_until_its_address_leaves() {
        let (mut index, interface) = (ConnIndex::default(), interface());
        index.insert(ConnId(2), &flow(2), Opener::Peer);
        for (elsewhere, found) in [(vec![], Some(ConnId(2))), (vec![2], None)] {
            interface.elsewhere.set(elsewhere);
            for group in [1, 2] {
                assert_eq!(index.find(&interface, &Target::of_flow(&flow(group))), found);
            }
        }
    }

    #[test]
    fn a_wildcard_listener_keeps_its_connection_while_another_node_has_its_group() {
        let (mut index, mut interface) = (ConnIndex::default(), interface());
        let flow = Flow { local: SocketAddr::from(([0; 4], 5060)), ..flow(1) };
        interface.listeners.truncate(1);
        interface.listeners[0].local = flow.local;
        interface.elsewhere.set(vec![1]);
        index.insert(ConnId(1), &flow, OURS);
        assert_eq!(index.find(&interface, &Target::of_flow(&flow)), Some(ConnId(1)));
    }

    #[test]
    fn rfc5922_7_a_domain_is_reached_only_by_its_own_connection() {
        let (mut index, interface) = (ConnIndex::default(), interface());
        index.insert(ConnId(1), &flow(1), Opener::Node(DomainId(7)));
        index.insert(ConnId(2), &flow(1), Opener::Peer);
        let target = |domain| Target { domain: DomainId(domain), ..Target::of_flow(&flow(1)) };
        let found = [7, 8, 0].map(|domain| index.find(&interface, &target(domain)));
        assert_eq!(found, [Some(ConnId(1)), None, Some(ConnId(2))]);
    }
}
