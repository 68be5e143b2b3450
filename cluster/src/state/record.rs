//! The rows of the replicated tables in memory, and their conversion to and from protobuf.

use std::sync::Arc;

use sbc_proto::cluster::v1 as pb;

use super::OLDEST_FORMAT;
use super::cow::ChunkKey;
use super::digest::{Hasher, spread};
use super::packed::Packed;
use crate::types::{AorKey, DialogKey, NodeId};

/// A call that another node could carry on. Clones share the stored bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dialog {
    /// The node that carries the call. Only the log changes it.
    pub owner: NodeId,
    /// The address group that the call is anchored on; 0 if it may move to any node.
    pub group: u32,
    /// Log index, number of lookups, the lookups, the fingerprint without the owner, the value.
    rest: Packed,
}

/// One contact of an address of record. Clones share the stored bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Binding {
    /// Expiry on the cluster's clock ([`Tables::clock_ms`](super::Tables::clock_ms)).
    pub expires_ms: u64,
    /// Reachable only by a connection of the node that wrote it. Deleted when that process is gone.
    pub flow: bool,
    /// Log index, writing node, its boot number, the value.
    rest: Packed,
}

/// A banned source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ban {
    pub expires_ms: u64,
    pub value: Arc<[u8]>,
}

/// A small record that belongs to no node, such as a subscription or a stored message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// Expiry on the cluster's clock; 0 for an item that stays until it is deleted.
    pub expires_ms: u64,
    pub value: Arc<[u8]>,
}

/// A node's share of a limit, or its count of calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Count {
    pub(crate) calls: u32,
    /// Set when the node is gone: the share stays reserved until this time, while other nodes adopt
    /// its calls and count them. 0 while the node is alive.
    pub(crate) until_ms: u64,
}

/// The state of a member, as the log knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NodeState {
    /// Admitted, but not in contact yet.
    Joining,
    /// Holds its lease.
    Up,
    /// Alive, takes no new calls, and is moving its calls away.
    Draining,
    /// Alive without any calls: safe to stop.
    Drained,
    /// Lost its lease.
    Down,
}

/// A member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The configured name (host name, StatefulSet ordinal).
    pub name: String,
    /// Address of its peer channel, `host:port`.
    pub address: String,
    pub state: NodeState,
    /// Incremented each time the node loses its addresses and calls. Writes of an older epoch are
    /// refused.
    pub epoch: u64,
    /// Whether it becomes a voter once it has caught up.
    pub voter: bool,
    /// A witness votes and stores the log, and has no calls or addresses.
    pub witness: bool,
    pub software: String,
    /// The highest format version of commands and snapshots that it reads.
    pub format: u32,
    /// Number of drains that it began. A hand-over names the drain that it belongs to.
    pub drains: u64,
}

/// A floating address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Address {
    pub group: u32,
    pub holder: Option<NodeId>,
    pub next: Next,
    pub prefer: Option<NodeId>,
    /// The log index at which the holder was last asked to release the address. A release names the
    /// request that it answers.
    pub asked: u64,
}

/// The planned change of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    Stay,
    /// The holder is asked to release it to another node.
    Move(NodeId),
    /// The holder is asked to release it, and it is then deleted.
    Delete,
}

/// Permission to join, for one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Token {
    pub(crate) expires_ms: u64,
    pub(crate) used_by: Option<NodeId>,
    /// SHA-256 of the key of the node that used it.
    pub(crate) joiner: Option<[u8; 32]>,
}

/// Key of a binding. All contacts of an AOR are adjacent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BindingKey {
    pub aor: AorKey,
    pub contact: u64,
}

/// Name of a banned source, chosen by the caller.
pub type BanKey = Arc<[u8]>;

/// Name of an item, chosen by the caller: parts with a `/` between them. Items whose names agree up to
/// the second `/` are adjacent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ItemKey(pub Arc<[u8]>);

fn halves(key: &[u8; 16]) -> (u64, u64) {
    let n = u128::from_be_bytes(*key);
    #[expect(clippy::cast_possible_truncation, reason = "the lower half is meant")]
    let low = n as u64;
    (u64::try_from(n >> 64).unwrap_or(0), low)
}

impl ChunkKey for DialogKey {
    fn hash(&self) -> u64 {
        let (a, b) = halves(&self.0);
        spread(a, b)
    }
}

impl ChunkKey for BindingKey {
    fn hash(&self) -> u64 {
        let (a, b) = halves(&self.aor.0);
        spread(a, b)
    }
}

impl ChunkKey for BanKey {
    fn hash(&self) -> u64 {
        let digest = Hasher::new(0).bytes(self).finish();
        u64::try_from(digest >> 64).unwrap_or(0)
    }
}

impl ItemKey {
    /// The part of a name or prefix that all adjacent items share; `None` if there is no second `/`.
    pub fn family(name: &[u8]) -> Option<&[u8]> {
        let second = name.iter().enumerate().filter(|(_, byte)| **byte == b'/').nth(1)?.0;
        name.get(..=second)
    }
}

impl ChunkKey for ItemKey {
    fn hash(&self) -> u64 {
        let family = ItemKey::family(&self.0).unwrap_or(&self.0);
        let digest = Hasher::new(0).bytes(family).finish();
        u64::try_from(digest >> 64).unwrap_or(0)
    }
}

impl DialogKey {
    /// The part of the dialog's fingerprint that depends on the owner.
    pub(super) fn owned_by(&self, owner: NodeId) -> u128 {
        Hasher::new(4).bytes(&self.0).u64(owner.0).finish()
    }

    /// The node's rank for this dialog. If the owner is gone, the node with the highest rank takes
    /// the dialog.
    pub fn rank(&self, node: NodeId) -> u64 {
        spread(self.hash(), node.0)
    }
}

impl Dialog {
    pub(super) fn new(
        key: &DialogKey,
        owner: NodeId,
        index: u64,
        group: u32,
        lookups: &[u64],
        value: &[u8],
    ) -> Dialog {
        let hasher = Hasher::new(1).bytes(&key.0).u64(index).u64(u64::from(group));
        let hasher = lookups.iter().fold(hasher, |hasher, lookup| hasher.u64(*lookup));
        let fingerprint = hasher.bytes(value).finish().to_le_bytes();
        let rest = Packed::new(&[index, lookups.len() as u64], lookups, &[&fingerprint, value]);
        Dialog { owner, group, rest }
    }

    fn parts(&self) -> (u64, &[[u8; 8]], &[u8], u128) {
        let ([index, lookups], rest) = self.rest.numbers();
        let bytes = usize::try_from(lookups).unwrap_or(0) * size_of::<u64>();
        let (lookups, rest) = rest.split_at_checked(bytes).unwrap_or((&[], rest));
        let (fingerprint, value) = rest.split_first_chunk().unwrap_or((&[0; 16], rest));
        (index, lookups.as_chunks().0, value, u128::from_le_bytes(*fingerprint))
    }

    /// The log index of the last write.
    pub fn index(&self) -> u64 {
        self.parts().0
    }

    /// Hashes by which an in-dialog request finds the dialog.
    pub fn lookups(&self) -> impl Iterator<Item = u64> {
        self.parts().1.iter().map(|lookup| u64::from_le_bytes(*lookup))
    }

    /// The caller's record. This crate does not interpret it.
    pub fn value(&self) -> &[u8] {
        self.parts().2
    }

    /// The sum of one part for the row and one for the owner, so that thousands of calls can change
    /// their owner without being hashed.
    pub(crate) fn fingerprint(&self, key: &DialogKey) -> u128 {
        self.parts().3.wrapping_add(key.owned_by(self.owner))
    }
}

impl Binding {
    pub(super) fn new(
        (owner, boot): (NodeId, u64),
        index: u64,
        expires_ms: u64,
        flow: bool,
        value: &[u8],
    ) -> Binding {
        Binding { expires_ms, flow, rest: Packed::new(&[index, owner.0, boot], &[], &[value]) }
    }

    /// The log index of the last write.
    pub fn index(&self) -> u64 {
        self.rest.numbers::<1>().0[0]
    }

    /// The node that wrote it last, and the number of that run of its process.
    pub fn writer(&self) -> (NodeId, u64) {
        let ([_, owner, boot], _) = self.rest.numbers();
        (NodeId(owner), boot)
    }

    /// The caller's record. This crate does not interpret it.
    pub fn value(&self) -> &[u8] {
        self.rest.numbers::<3>().1
    }

    pub(crate) fn fingerprint(&self, key: &BindingKey) -> u128 {
        let ([index, owner, boot], value) = self.rest.numbers();
        Hasher::new(2)
            .bytes(&key.aor.0)
            .u64(key.contact)
            .u64(self.expires_ms)
            .u64(index)
            .u64(owner)
            .u64(boot)
            .u64(u64::from(self.flow))
            .bytes(value)
            .finish()
    }
}

impl Ban {
    pub(crate) fn fingerprint(&self, key: &[u8]) -> u128 {
        Hasher::new(3).bytes(key).u64(self.expires_ms).bytes(&self.value).finish()
    }
}

impl Item {
    pub(super) fn is_over(&self, now_ms: u64) -> bool {
        self.expires_ms != 0 && self.expires_ms <= now_ms
    }

    pub(crate) fn fingerprint(&self, key: &ItemKey) -> u128 {
        Hasher::new(5).bytes(&key.0).u64(self.expires_ms).bytes(&self.value).finish()
    }
}

impl NodeState {
    /// The name shown to operators.
    pub fn as_str(self) -> &'static str {
        match self {
            NodeState::Joining => "joining",
            NodeState::Up => "up",
            NodeState::Draining => "draining",
            NodeState::Drained => "drained",
            NodeState::Down => "down",
        }
    }

    /// Whether the node counts as alive.
    pub fn is_live(self) -> bool {
        match self {
            NodeState::Up | NodeState::Draining | NodeState::Drained => true,
            NodeState::Joining | NodeState::Down => false,
        }
    }

    pub(crate) fn to_pb(self) -> pb::NodeState {
        match self {
            NodeState::Joining => pb::NodeState::Joining,
            NodeState::Up => pb::NodeState::Up,
            NodeState::Draining => pb::NodeState::Draining,
            NodeState::Drained => pb::NodeState::Drained,
            NodeState::Down => pb::NodeState::Down,
        }
    }

    pub(crate) fn from_pb(state: pb::NodeState) -> Option<Self> {
        match state {
            pb::NodeState::Unspecified => None,
            pb::NodeState::Joining => Some(NodeState::Joining),
            pb::NodeState::Up => Some(NodeState::Up),
            pb::NodeState::Draining => Some(NodeState::Draining),
            pb::NodeState::Drained => Some(NodeState::Drained),
            pb::NodeState::Down => Some(NodeState::Down),
        }
    }
}

impl Node {
    /// Whether the member takes new calls and those of other nodes.
    pub fn is_eligible(&self) -> bool {
        self.state == NodeState::Up && !self.witness
    }

    /// Whether the node was given an id but has not been up yet. It may still ask for that id
    /// again, with an empty log, so it has no vote yet.
    pub(crate) fn is_expected(&self) -> bool {
        self.state == NodeState::Joining
    }

    /// A founding member: up, and a voter.
    pub(crate) fn founder(name: String, address: String, format: u32) -> Node {
        Node {
            name,
            address,
            state: NodeState::Up,
            epoch: 1,
            voter: true,
            witness: false,
            software: String::new(),
            format,
            drains: 0,
        }
    }

    pub(crate) fn to_pb(&self, id: NodeId) -> pb::NodeRecord {
        pb::NodeRecord {
            id: id.0,
            name: self.name.clone(),
            address: self.address.clone(),
            state: self.state.to_pb().into(),
            epoch: self.epoch,
            voter: self.voter,
            witness: self.witness,
            software: self.software.clone(),
            format: self.format,
            drains: self.drains,
        }
    }

    pub(crate) fn from_pb(record: pb::NodeRecord) -> Option<(NodeId, Self)> {
        let state = NodeState::from_pb(record.state())?;
        let node = Node {
            state,
            name: record.name,
            address: record.address,
            epoch: record.epoch,
            voter: record.voter,
            witness: record.witness,
            software: record.software,
            format: record.format.max(OLDEST_FORMAT),
            drains: record.drains,
        };
        (record.id != 0).then_some((NodeId(record.id), node))
    }
}

/// On the wire "delete" is a node id that no node can have.
const NEXT_DELETE: u64 = u64::MAX;

impl Address {
    /// Whether `node` holds the address and is not asked to release it.
    pub fn is_held_by(&self, node: NodeId) -> bool {
        self.holder == Some(node) && self.next == Next::Stay
    }

    /// The log index at which `node`, which holds the address, was asked to release it.
    pub fn is_asked_of(&self, node: NodeId) -> Option<u64> {
        (self.holder == Some(node) && self.next != Next::Stay).then_some(self.asked)
    }

    pub(crate) fn to_pb(self, address: &str) -> pb::AddressRecord {
        pb::AddressRecord {
            address: address.to_owned(),
            group: self.group,
            holder: self.holder.map_or(0, |node| node.0),
            next: match self.next {
                Next::Stay => 0,
                Next::Move(node) => node.0,
                Next::Delete => NEXT_DELETE,
            },
            prefer: self.prefer.map_or(0, |node| node.0),
            asked: self.asked,
        }
    }

    pub(crate) fn from_pb(record: pb::AddressRecord) -> (String, Self) {
        let address = Address {
            group: record.group,
            holder: node_id(record.holder),
            next: match record.next {
                0 => Next::Stay,
                NEXT_DELETE => Next::Delete,
                id => Next::Move(NodeId(id)),
            },
            prefer: node_id(record.prefer),
            asked: record.asked,
        };
        (record.address, address)
    }
}

/// Converts an id from the wire, where 0 means "no node".
pub(crate) fn node_id(id: u64) -> Option<NodeId> {
    (id != 0).then_some(NodeId(id))
}
