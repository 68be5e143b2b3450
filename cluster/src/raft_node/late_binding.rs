//! Writes of bindings that reach the leader after their node was declared down.
//!
//! A node drops such writes when its lease ends, but a stalled connection may still deliver one. By then
//! the phone may have registered at another node. All members must apply an entry alike, and before format 8
//! the tables fence only the bindings of connections. So the leader turns the write into one of those.

use bytes::Bytes;
use prost::Message as _;
use sbc_proto::cluster::v1 as pb;
use sbc_proto::cluster::v1::command::Op;

use crate::state::Tables;
use crate::types::NodeId;

/// The fields of a [`pb::Proposal`] that name its writer. Reading them copies no command.
#[derive(prost::Message)]
struct Proposer {
    #[prost(uint64, tag = "2")]
    node: u64,
    #[prost(uint64, tag = "6")]
    epoch: u64,
}

/// The proposal to append in place of `data`, if that is a late write of a binding. It keeps its position in
/// the session, and is rejected as fenced.
pub(super) fn fenced(tables: &Tables, data: &[u8]) -> Option<Bytes> {
    let Proposer { node, epoch } = Proposer::decode(data).ok()?;
    if tables.node(NodeId(node))?.epoch <= epoch {
        return None;
    }
    let mut proposal = pb::Proposal::decode(data).ok()?;
    let (Op::PutBinding(pb::PutBinding { aor, .. })
    | Op::DeleteBinding(pb::DeleteBinding { aor, .. })) = proposal.command?.op?
    else {
        return None;
    };
    let op = Op::PutBinding(pb::PutBinding { aor, flow: true, ..pb::PutBinding::default() });
    proposal.command = Some(pb::Command { op: Some(op) });
    Some(proposal.encode_to_vec().into())
}
