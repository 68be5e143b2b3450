//! Finds the owner of a message whose transaction has moved with its call.
//!
//! The branch of a response names the node that sent the request. After a move that node has no call
//! for it, and the next one may not have adopted the call yet. Either would hang up on a 2xx.

use bytes::Bytes;
use sbc_cluster::{Handle, NodeId};
use sbc_core::contract::{AdoptMode, Input};
use sbc_core::sip::{self, Limits};

use super::cluster::{call_of, lookup};
use super::delivery::Delivery;
use super::replicated_call;

/// The owner of a call at floating addresses.
pub(super) enum CallOwner {
    /// This node. The input adopts the call, unless its shard has it already.
    Here(Box<Input>),
    Other(NodeId),
}

/// The owner of the call that [expects](sbc_core::contract::ReplicatedCall::expects) a message.
pub(super) fn owner(handle: &Handle, delivery: &Delivery, data: &Bytes) -> Option<CallOwner> {
    let message = sip::parse(data.clone(), &Limits::default()).ok()?;
    let name = match (message.is_request(), message.to_tag()) {
        (false, _) => message.from_tag(),
        (true, Some(tag)) => tag,
        (true, None) => message.call_id().ok()?,
    };
    let row = handle.read(|tables| {
        let (key, row) = tables.find_dialog(lookup(name))?;
        let is_live = tables.node(row.owner).is_some_and(|node| node.state.is_live());
        (row.group != 0 && is_live && !delivery.has_ended(call_of(key))).then(|| row.clone())
    })?;
    let record = replicated_call::read(handle, row.value()).ok()?;
    if !record.expects(&message) {
        return None;
    }
    if row.owner != handle.id() {
        return Some(CallOwner::Other(row.owner));
    }
    let adopt = Input::Adopt { record: Box::new(record), mode: AdoptMode::Address };
    Some(CallOwner::Here(Box::new(adopt)))
}

/// Whether a 2xx would complete a call on a node that holds no floating address, so that the call had
/// no audio. Older releases leave their ringing calls behind when they move their addresses.
pub(super) fn is_left_behind(handle: &Handle, node: NodeId, data: &Bytes) -> bool {
    if handle.read(|tables| tables.addresses().any(|(_, row)| row.holder == Some(node))) {
        return false;
    }
    let Ok(message) = sip::parse(data.clone(), &Limits::default()) else { return false };
    message.status().is_some_and(|status| (200..300).contains(&status))
        && message.cseq().is_ok_and(|cseq| cseq.method == "INVITE")
        && handle.read(|tables| tables.find_dialog(lookup(message.from_tag())).is_none())
}
