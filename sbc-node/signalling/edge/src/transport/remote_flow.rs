//! Connection ids that stand for flows of other nodes. The core answers on such a flow like on any
//! other, and the message goes to the node that has it.

use sbc_cluster::NodeId;
use sbc_contract::net::ConnId;

const NODE_BITS: u32 = 12;
const NODE_AT: u32 = 48;
/// Shard and number of a connection of this node, packed into 48 bits.
const SHARD_AT: u32 = 42;
const NUMBER: u64 = (1 << SHARD_AT) - 1;
/// Stands for a datagram, which has no connection.
const DATAGRAM: u64 = (1 << NODE_AT) - 1;

/// The lowest bits of a node's id. They identify a node, because few nodes are live at a time.
pub fn node_number(node: NodeId) -> u16 {
    u16::try_from(node.0 & ((1 << NODE_BITS) - 1)).unwrap_or(0)
}

/// The connection id that this node uses for a flow of another node.
pub fn remote(node: NodeId, conn: Option<ConnId>) -> ConnId {
    let inner = conn.map_or(DATAGRAM, |conn| (conn.0 >> NODE_AT) << SHARD_AT | conn.0 & NUMBER);
    ConnId(ConnId::REMOTE | u64::from(node_number(node)) << NODE_AT | inner & DATAGRAM)
}

/// For a flow of another node: that node's number and its own id of the connection.
pub fn split(conn: ConnId) -> Option<(u16, Option<ConnId>)> {
    if !conn.is_remote() {
        return None;
    }
    let node = u16::try_from(conn.0 >> NODE_AT & ((1 << NODE_BITS) - 1)).ok()?;
    let inner = conn.0 & DATAGRAM;
    let own = ConnId((inner >> SHARD_AT) << NODE_AT | inner & NUMBER);
    Some((node, (inner != DATAGRAM).then_some(own)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flow_of_another_node_names_node_and_connection() {
        for own in [Some(ConnId(0)), Some(ConnId(63 << 48 | 77)), Some(ConnId(5 << 48)), None] {
            let there = remote(NodeId(4_096 + 7), own);
            assert_eq!(split(there), Some((7, own)));
        }
        assert_eq!(split(ConnId(63 << 48 | 77)), None, "our own");
    }
}
