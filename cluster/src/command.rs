//! Commands by which the SBC writes to the replicated tables. `state/` applies them.

use std::time::Duration;

use bytes::Bytes;
use sbc_proto::cluster::v1 as pb;
use sbc_proto::cluster::v1::command::Op;

use crate::types::{AorKey, DialogKey, NodeId};

/// One write. Applying it twice has the same effect as once.
#[derive(Clone, Debug, PartialEq)]
pub struct Command(pub(crate) pb::Command);

pub(crate) fn ms(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)
}

fn key(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

impl Command {
    pub(crate) fn new(op: Op) -> Self {
        Command(pb::Command { op: Some(op) })
    }

    /// Writes a dialog that this node owns. `group` is the address group that the call is anchored
    /// on, 0 for none: the dialog moves with its addresses.
    /// [`Tables::find_dialog`](crate::Tables::find_dialog) finds it by `lookups`, at most 8 hashes.
    /// Rejected as `Fenced` if another node owns the dialog.
    pub fn put_dialog(id: DialogKey, group: u32, lookups: &[u64], value: Bytes) -> Self {
        Command::new(Op::PutDialog(pb::PutDialog {
            id: key(&id.0),
            group,
            lookups: lookups.to_vec(),
            value,
        }))
    }

    /// Ends a dialog. Only one delete of a dialog in the whole cluster returns
    /// `Done { changed: true }`.
    pub fn delete_dialog(id: DialogKey) -> Self {
        Command::new(Op::DeleteDialog(pb::DeleteDialog { id: key(&id.0) }))
    }

    /// Writes one contact of an AOR, which expires after `ttl`. `flow` says that the contact can be
    /// reached only by a connection of this process. It is then also deleted when this node is
    /// declared down or starts again.
    pub fn put_binding(aor: AorKey, contact: u64, ttl: Duration, flow: bool, value: Bytes) -> Self {
        let aor = key(&aor.0);
        Command::new(Op::PutBinding(pb::PutBinding { aor, contact, ttl_ms: ms(ttl), value, flow }))
    }

    fn delete(aor: AorKey, contact: u64, all: bool, own: bool) -> Self {
        let aor = key(&aor.0);
        Command::new(Op::DeleteBinding(pb::DeleteBinding { aor, contact, all, own }))
    }

    pub fn delete_binding(aor: AorKey, contact: u64) -> Self {
        Command::delete(aor, contact, false, false)
    }

    /// Deletes a contact if this run of this node was the last to write it. A later registration at
    /// another node stays.
    pub fn delete_own_binding(aor: AorKey, contact: u64) -> Self {
        Command::delete(aor, contact, false, true)
    }

    /// Deletes every contact of an AOR.
    #[cfg(test)]
    pub(crate) fn delete_bindings(aor: AorKey) -> Self {
        Command::delete(aor, 0, true, false)
    }

    /// Bans a source. The caller chooses its name, at most 256 bytes.
    pub fn put_ban(source: &[u8], ttl: Duration, value: Bytes) -> Self {
        Command::new(Op::PutBan(pb::PutBan { key: key(source), ttl_ms: ms(ttl), value }))
    }

    pub fn delete_ban(source: &[u8]) -> Self {
        Command::new(Op::DeleteBan(pb::DeleteBan { key: key(source) }))
    }

    /// Sets this node's own call counts by trunk, at most 1,024 per command. Counts are absolute,
    /// and 0 removes the entry. They are dropped when the node goes down, as the nodes that adopt
    /// its calls count them again.
    pub fn set_counts(counts: &[(u64, u32)]) -> Self {
        let counts = counts.iter().map(|&(trunk, calls)| pb::Count { trunk, calls }).collect();
        Command::new(Op::SetCounts(pb::SetCounts { counts }))
    }

    /// Sets this node's share of the limit `max` on `trunk` to `want`. The share is smaller if the
    /// other nodes leave less, but never below `least`, the calls that the node already carries.
    /// Read the result with [`Tables::count_of`](crate::Tables::count_of). A node that goes down
    /// keeps its share for ten seconds, while the nodes that adopt its calls add them to their own.
    pub fn reserve(trunk: u64, max: u32, want: u32, least: u32) -> Self {
        Command::new(Op::Reserve(pb::Reserve { trunk, max, want, least }))
    }

    /// Writes a setting. Keys below `cluster/` are reserved for this crate.
    pub fn put_setting(key: &str, value: Bytes) -> Self {
        let key = key.to_owned();
        Command::new(Op::PutSetting(pb::PutSetting { key, value }))
    }

    pub fn delete_setting(key: &str) -> Self {
        let key = key.to_owned();
        Command::new(Op::DeleteSetting(pb::DeleteSetting { key }))
    }

    /// Writes an item: a small record that belongs to no node, at most 64 KiB under a name of at most
    /// 128 bytes. Without `ttl` it stays until it is deleted. Rejected as `Unknown` while a member
    /// reads only formats before [`ITEMS`](crate::ITEMS).
    pub fn put_item(name: &[u8], ttl: Option<Duration>, value: Bytes) -> Self {
        let ttl_ms = ttl.map_or(0, |ttl| ms(ttl).max(1));
        Command::new(Op::PutItem(pb::PutItem { key: key(name), ttl_ms, value }))
    }

    pub fn delete_item(name: &[u8]) -> Self {
        Command::new(Op::DeleteItem(pb::DeleteItem { key: key(name) }))
    }

    /// Declares a floating address, whose text is opaque to this crate. Addresses of one `group`
    /// (not 0) move together.
    pub fn put_address(address: &str, group: u32, prefer: Option<NodeId>) -> Self {
        Command::new(Op::PutAddress(pb::PutAddress {
            address: address.to_owned(),
            group,
            prefer: prefer.map_or(0, |node| node.0),
        }))
    }

    /// Deletes a floating address, as soon as its holder has released it.
    pub fn delete_address(address: &str) -> Self {
        let address = address.to_owned();
        Command::new(Op::DeleteAddress(pb::DeleteAddress { address }))
    }

    /// Asks the holder of an address group to release it to `to`.
    pub fn move_addresses(group: u32, to: NodeId) -> Self {
        Command::new(Op::MoveAddresses(pb::MoveAddresses { group, to: to.0 }))
    }

    /// Confirms that `node` has dropped the addresses of a group that it was asked to release.
    /// `asked` is the latest [`Address::asked`](crate::Address::asked) among them, read when none
    /// of those addresses was on a device any more.
    pub fn release_addresses(group: u32, node: NodeId, asked: u64) -> Self {
        Command::new(Op::ReleaseAddresses(pb::ReleaseAddresses { group, node: node.0, asked }))
    }

    /// Confirms that a draining node has written its calls and dropped its floating addresses. The
    /// other nodes take over now. `drain` is the node's [`drains`](crate::Node::drains).
    pub fn hand_over(node: NodeId, drain: u64) -> Self {
        Command::new(Op::HandOver(pb::HandOver { id: node.0, drain }))
    }

    /// Asks a node to move its calls away. `undo` cancels the drain.
    pub fn drain(node: NodeId, undo: bool) -> Self {
        Command::new(Op::Drain(pb::Drain { id: node.0, undo }))
    }

    /// Removes a node that is down, drained, or has never been up. A living node must be drained
    /// first.
    pub fn remove_node(node: NodeId) -> Self {
        Command::new(Op::RemoveNode(pb::RemoveNode { id: node.0 }))
    }
}
