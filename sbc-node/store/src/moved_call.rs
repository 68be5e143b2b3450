//! Finds the owner of a message whose transaction has moved with its call.
//!
//! The Via branch of a response identifies the node that sent the request. After a move that node
//! no longer has the call, and the new owner may not have adopted it yet. Either node would treat a
//! 2xx as stray and hang up.

use bytes::Bytes;
use sbc_cluster::{Dialog, DialogKey, Handle, NodeId, Tables};
use sbc_contract::sip::{self, Limits, Message};
use sbc_contract::{AdoptMode, ReplicatedCall};
use sbc_edge::cluster::keys::{call_of, lookup};
use sbc_edge::shard::delivery::Delivery;

use crate::call_rows::read_to_adopt;

/// The owner of a call.
pub(crate) enum CallOwner {
    /// This node. It has to adopt the call, unless its shard has it already.
    Here(Box<ReplicatedCall>, AdoptMode),
    Other(NodeId),
}

/// The owner of the call that [expects](ReplicatedCall::expects) a message.
pub(crate) fn owner(handle: &Handle, delivery: &Delivery, data: &Bytes) -> Option<CallOwner> {
    let message = sip::parse(data.clone(), &Limits::default()).ok()?;
    let row = handle.read(|tables| {
        let (key, row) = row_of(tables, &message)?;
        // This node may still count as down after its restart, and is about to get its calls back.
        let is_live = row.owner == handle.id()
            || tables.node(row.owner).is_some_and(|node| node.state.is_live());
        (is_live && !delivery.has_ended(call_of(key))).then(|| row.clone())
    })?;
    let record = read_to_adopt(handle, row.value()).ok()?;
    // A ringing call can move only with its address.
    if !record.expects(&message) || (row.group == 0 && record.early.is_some()) {
        return None;
    }
    if row.owner != handle.id() {
        return Some(CallOwner::Other(row.owner));
    }
    let mode = if row.group == 0 { AdoptMode::Reinvite } else { AdoptMode::Address };
    Some(CallOwner::Here(Box::new(record), mode))
}

/// Whether a 2xx would complete a call on a node that holds no floating address, so that the call had
/// no audio. Older releases leave their ringing calls behind when they move their addresses.
pub(crate) fn is_left_behind(handle: &Handle, node: NodeId, data: &Bytes) -> bool {
    if handle.read(|tables| tables.addresses().any(|(_, row)| row.holder == Some(node))) {
        return false;
    }
    let Ok(message) = sip::parse(data.clone(), &Limits::default()) else { return false };
    message.status().is_some_and(|status| (200..300).contains(&status))
        && message.cseq().is_ok_and(|cseq| cseq.method == "INVITE")
        && handle.read(|tables| row_of(tables, &message).is_none())
}

/// The row of a message's call: by our tag, or else by Call-ID, because a row has no room for the tags
/// of a call that rings at many devices.
fn row_of<'a>(tables: &'a Tables, message: &Message) -> Option<(DialogKey, &'a Dialog)> {
    let tag = if message.is_request() { message.to_tag() } else { Some(message.from_tag()) };
    let by_tag = tag.and_then(|tag| tables.find_dialog(lookup(tag)));
    by_tag.or_else(|| tables.find_dialog(lookup(message.call_id().ok()?)))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::strategy::{Strategy as _, ValueTree as _};
    use proptest::test_runner::TestRunner;
    use sbc_cluster::{Cluster, Config};

    use super::super::call_rows::put;
    use super::super::replicated_call::tests::{attempt, call, early};
    use super::*;

    #[tokio::test]
    async fn the_answer_of_every_device_finds_its_ringing_call() {
        let dir = tempfile::tempdir().expect("a directory");
        let handle = Cluster::start(Config::new(dir.path(), "n1")).expect("starts");
        let generated = (call(), early(), attempt()).new_tree(&mut TestRunner::deterministic());
        let (mut call, mut early, attempt) = generated.expect("a call").current();
        let device = |number| {
            let mut attempt = attempt.clone();
            attempt.leg.dialog.call_id = format!("call{number}").into();
            attempt.leg.dialog.local_tag = format!("tag{number}").into();
            attempt
        };
        early.attempts = (0..7).map(device).collect();
        call.a.group = 1;
        call.sides = Default::default();
        call.b = early.attempts[0].leg.clone();
        call.early = Some(Box::new(early));
        let mut events = handle.subscribe();
        while !handle.lease_valid() {
            // The first lease comes with an event, unless it came before the subscription.
            let _ = tokio::time::timeout(Duration::from_millis(50), events.next()).await;
        }
        handle
            .propose_within(put(&handle, &call).0, Duration::from_secs(60))
            .await
            .expect("written");

        let is_found = |call_id, tag| {
            let ok = format!(
                "SIP/2.0 200 OK\r\nVia: SIP/2.0/UDP 192.0.2.1;branch=z9hG4bK1\r\n\
                 From: <sip:a@example.com>;tag=tag{tag}\r\nTo: <sip:b@example.com>;tag=b\r\n\
                 Call-ID: call{call_id}\r\nCSeq: 1 INVITE\r\nContent-Length: 0\r\n\r\n"
            );
            owner(&handle, &Delivery::new(Vec::new()), &ok.into()).is_some()
        };
        for number in 0..7 {
            assert!(is_found(number, number), "device {number}");
        }
        assert!(!is_found(0, 9), "another call with the same Call-ID");
        handle.stop();
    }
}
