//! The holders of the floating addresses. The shards look them up for each datagram.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use sbc_cluster::{Event, Handle, NodeId, Table, Tables};
use sbc_contract::elsewhere::Elsewhere;

/// The location of a floating address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    Here,
    Other(NodeId),
    /// The address is moving, or no node can hold it.
    Nobody,
}

/// The holder of each floating address.
pub type AddressHolders = BTreeMap<IpAddr, Holder>;

/// This node's view of the floating addresses.
#[derive(Default)]
pub struct Holders {
    locations: ArcSwap<AddressHolders>,
    /// The groups of other nodes, for the core.
    elsewhere: Mutex<Arc<Elsewhere>>,
}

impl Holders {
    /// The holder of an address; `None` if the address does not float.
    pub fn of(&self, ip: IpAddr) -> Option<Holder> {
        self.locations.load().get(&ip).copied()
    }

    /// Sets where the core looks for the groups of other nodes.
    pub fn publish_to(&self, elsewhere: &Arc<Elsewhere>, handle: &Handle) {
        *self.elsewhere.lock() = Arc::clone(elsewhere);
        self.look(handle);
    }

    /// Follows the table of addresses until the cluster node stops.
    pub async fn follow(self: Arc<Self>, handle: Handle) {
        let mut events = handle.subscribe();
        self.look(&handle);
        while let Some(event) = events.next().await {
            if matches!(
                event,
                Event::TableChanged(Table::Addresses | Table::Nodes) | Event::Reloaded
            ) {
                self.look(&handle);
            }
        }
    }

    fn look(&self, handle: &Handle) {
        let id = handle.id();
        let (locations, groups) =
            handle.read(|tables| (locations(tables, id), groups_of_others(tables, id)));
        self.locations.store(Arc::new(locations));
        let elsewhere = self.elsewhere.lock();
        elsewhere.set(groups.into_iter().collect());
        elsewhere.set_members(handle.read(|tables| {
            tables.nodes().filter_map(|(_, node)| member_ip(&node.address)).collect()
        }));
    }
}

/// The IP address in the cluster address of a member; `None` if the member has joined by a name.
fn member_ip(address: &str) -> Option<IpAddr> {
    address.parse().ok().map(|socket: SocketAddr| socket.ip().to_canonical())
}

/// The holder of each floating address, as node `id` sees it.
pub fn locations(tables: &Tables, id: NodeId) -> AddressHolders {
    let location = |holder: Option<NodeId>| match holder {
        Some(holder) if holder == id => Holder::Here,
        Some(holder) => Holder::Other(holder),
        None => Holder::Nobody,
    };
    let rows = tables.addresses();
    rows.filter_map(|(address, row)| Some((address.parse().ok()?, location(row.holder)))).collect()
}

fn groups_of_others(tables: &Tables, id: NodeId) -> BTreeSet<u32> {
    let others = tables.addresses().filter(|(_, row)| row.holder.is_some_and(|h| h != id));
    others.map(|(_, row)| row.group).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_known_by_the_canonical_form_of_its_ip_address() {
        for (address, ip) in [
            ("10.0.0.7:7000", "10.0.0.7"),
            ("[::ffff:10.0.0.7]:7000", "10.0.0.7"),
            ("[2001:db8::7]:7000", "2001:db8::7"),
        ] {
            assert_eq!(member_ip(address), Some(ip.parse().unwrap()));
        }
    }
}
