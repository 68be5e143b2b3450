//! Changes of a replicated call wait for their commit, so that a takeover does not undo them.
//!
//! ```text
//! re-INVITE ─▶ commit ─▶ passed on ─▶ its 2xx ─▶ commit ─▶ our 2xx      (UPDATE alike)
//! the target of a transfer answers ─▶ commit ─▶ ACK, re-INVITE ─▶ commit ─▶ NOTIFY, BYE
//! our refresh is due ─▶ commit ─▶ re-INVITE                              (not for an UPDATE)
//! a recorder lacks a change ─▶ commit ─▶ re-INVITE
//! ```
//!
//! The sender gets no 100 before the first commit. So the next node either has the request in its
//! record, or gets its retransmission. `restore/side.rs` has that node's part.
//!
//! If a commit fails, the change goes on unprotected, as the first 2xx does. The exception is a change
//! that has not begun, in a call at floating addresses: this node is probably cut off and about to
//! lose the call, so it refuses the change.
//!
//! If the node loses the addresses first, the call pauses (`calls/gate.rs`). The change then stays in the record
//! for the next node, or goes on when the addresses are back.

use std::time::Duration;

use bytes::Bytes;

use crate::call::{
    AckWait, DialogRef, HeldChange, HeldStep, PendingRequest, RefreshWrite, Step, TransferTarget,
    slot,
};
use crate::contract::{StoreId, Written};
use crate::env::Cx;
use crate::media::Side;
use crate::parts::Bridge;
use crate::replica;
use crate::sip::Method;
use crate::view::CallView;

/// The time that a request waits for a commit while we send no response to it. It is longer than the lease,
/// so a node that is cut off from the cluster loses its addresses before the wait ends. It is shorter than
/// 5 s, after which a proxy may give up on a request that has no response.
pub(crate) const LEASE_WAIT: Duration = Duration::from_secs(4);
/// The wait for a commit before a change is confirmed at floating addresses. It also outlasts the lease of
/// a node whose links lose large packets, which is up to 7 s.
pub(crate) const FLOATING_WAIT: Duration = Duration::from_secs(8);

/// Whether the changes of a call wait for a commit.
pub(crate) fn is_needed(call: &Bridge<'_>, cx: &Cx<'_>) -> bool {
    cx.env.config.calls.commit_wait.is_some()
        && call.replica.revision() > 0
        && call.phase.up().is_some()
}

/// Whether another node gets the call, with its addresses, if this one is cut off.
fn floats(call: &Bridge<'_>) -> bool {
    is_committed(call) && has_floating_address(call)
}

/// Whether the cluster has a record of a leg of the call. Until the first record of a transferred call is
/// committed, the next node would continue the transferee's leg from the record of the former call.
pub(crate) fn is_committed(call: &Bridge<'_>) -> bool {
    call.facts.written() == Written::Committed || call.replica.has_committed_leg
}

pub(crate) fn has_floating_address(call: &Bridge<'_>) -> bool {
    replica::groups(call.view()).any(|group| group != 0)
}

/// The wait for a commit that leaves no peer waiting if this node loses its addresses meanwhile.
pub(crate) fn patient_wait(call: &Bridge<'_>, cx: &Cx<'_>) -> Option<Duration> {
    let usual = cx.env.config.calls.commit_wait?;
    Some(if has_floating_address(call) { usual.max(FLOATING_WAIT) } else { usual })
}

/// Replicates the call and starts waiting for the commit. This node may lose its addresses during the wait,
/// so do not use this function to delay a response that only this node can send.
pub(super) fn write(call: &mut Bridge<'_>, cx: &mut Cx<'_>) -> Option<StoreId> {
    write_waiting(call, cx, FLOATING_WAIT)
}

/// Writes the call, and waits at least `floating_wait` for the commit if another node could get the call.
fn write_waiting(
    call: &mut Bridge<'_>,
    cx: &mut Cx<'_>,
    floating_wait: Duration,
) -> Option<StoreId> {
    let usual = cx.env.config.calls.commit_wait?;
    let wait = if floats(call) { usual.max(floating_wait) } else { usual };
    call.replicator().write(cx, Some(wait))
}

/// Holds a re-INVITE or UPDATE before it crosses.
pub(super) fn hold_offer(
    call: &mut Bridge<'_>,
    cx: &mut Cx<'_>,
    from: Side,
    pending: PendingRequest,
    (method, offer): (Method, Option<Bytes>),
) {
    hold_request(call, cx, from, pending, HeldStep::Offer { method, offer });
}

/// Holds our 2xx to a re-INVITE or UPDATE that changes the session without crossing. No record has that
/// request yet.
pub(super) fn hold_own_answer(
    call: &mut Bridge<'_>,
    cx: &mut Cx<'_>,
    from: Side,
    pending: PendingRequest,
    data: Bytes,
) {
    hold_request(call, cx, from, pending, HeldStep::Answer { status: 200, data });
}

fn hold_request(
    call: &mut Bridge<'_>,
    cx: &mut Cx<'_>,
    from: Side,
    pending: PendingRequest,
    step: HeldStep,
) {
    cx.env.txn.suspend_trying(pending.server);
    // A request over a connection is not retransmitted, so only this node can answer it.
    let is_retransmitted = !pending.flow.transport.is_reliable();
    hold(call, cx, HeldChange { from, pending, step, store: None }, is_retransmitted);
}

/// Holds the 2xx to a re-INVITE or UPDATE that the other side has accepted.
pub(super) fn hold_answer(
    call: &mut Bridge<'_>,
    cx: &mut Cx<'_>,
    from: Side,
    pending: PendingRequest,
    (status, data): (u16, Bytes),
) {
    let step = HeldStep::Answer { status, data };
    hold(call, cx, HeldChange { from, pending, step, store: None }, true);
}

fn hold(call: &mut Bridge<'_>, cx: &mut Cx<'_>, change: HeldChange, may_outlast_lease: bool) {
    let floating_wait = match change.step {
        _ if !may_outlast_lease => Duration::ZERO,
        // A failed commit refuses the offer, so a shorter wait confirms nothing too early.
        HeldStep::Offer { .. } => LEASE_WAIT,
        HeldStep::Answer { .. } => FLOATING_WAIT,
    };
    call.exchanges.held = Some(Box::new(change));
    let store = write_waiting(call, cx, floating_wait);
    if let Some(held) = &mut call.exchanges.held {
        held.store = store;
    }
}

/// Holds the hand-over of a transfer. The transferor's BYE cannot be taken back, so the node first
/// makes sure that it can write.
pub(super) fn hold_hand_over(call: &mut Bridge<'_>, cx: &mut Cx<'_>) {
    let store = write(call, cx);
    if let Some(transfer) = call.phase.transfer_mut() {
        transfer.commit = store;
    }
}

/// Holds our refresh or trial by re-INVITE, because its answer may change the session. Returns `false` once it may
/// leave.
pub(super) fn hold_refresh(call: &mut Bridge<'_>, cx: &mut Cx<'_>, side: Side) -> bool {
    let at = slot(side);
    if call.exchanges.before_refresh[at].is_none() {
        // The record must say that the refresh is due, so this is set before the write.
        call.exchanges.before_refresh[at] = Some(RefreshWrite::Due);
        call.exchanges.before_refresh[at] =
            write_before_invite(call, cx).map(RefreshWrite::Awaited);
    }
    matches!(call.exchanges.before_refresh[at], Some(RefreshWrite::Awaited(_)))
}

/// Begins the write that our own re-INVITE waits for; `None` if it need not wait. Without a majority, the
/// wait would only delay audio.
pub(crate) fn write_before_invite(call: &mut Bridge<'_>, cx: &mut Cx<'_>) -> Option<StoreId> {
    if is_needed(call, cx) && !cx.env.node.lacks_majority() { write(call, cx) } else { None }
}

/// Releases an ACK or a refresh that has waited for this write, even if the write has failed.
fn release_own(call: &mut Bridge<'_>, cx: &Cx<'_>, store: StoreId) {
    if let Some(held) = &mut call.exchanges.held_ack
        && held.wait == AckWait::Write(store)
    {
        held.wait = AckWait::Over;
    }
    for side in Side::BOTH {
        let write = &mut call.exchanges.before_refresh[slot(side)];
        if *write == Some(RefreshWrite::Awaited(store)) {
            *write = Some(RefreshWrite::Over);
            if let Some(leg) = call.leg_mut(side) {
                leg.dialog.refresh_at(cx.now);
            }
        }
    }
}

/// Commits a change again if it waits for the write `failed`. Returns true if it did.
pub(crate) fn hold_again(call: &mut Bridge<'_>, cx: &mut Cx<'_>, failed: StoreId) -> bool {
    if let Some(held) = call.exchanges.held.take_if(|held| held.store == Some(failed)) {
        hold(call, cx, *held, true);
    } else if hand_over_write(call.view()) == Some(failed) {
        hold_hand_over(call, cx);
    } else {
        return false;
    }
    true
}

/// The write that the hand-over of a transfer waits for.
fn hand_over_write(call: CallView<'_>) -> Option<StoreId> {
    let transfer = call.phase.up()?.transfer.as_ref()?;
    if matches!(transfer.target, TransferTarget::Answered(_)) { transfer.commit } else { None }
}

/// Takes the result of a write, and goes on with the change that has waited for it.
pub(crate) fn continue_change(
    call: &mut Bridge<'_>,
    cx: &mut Cx<'_>,
    store: StoreId,
    replicated: bool,
) {
    release_own(call, cx, store);
    let is_refused = !replicated && floats(call);
    if let Some(held) = call.exchanges.held.take_if(|held| held.store == Some(store)) {
        call.replica.is_unconfirmed = !replicated;
        let HeldChange { from, pending, step, .. } = *held;
        match step {
            // RFC 3261 §14.1: the sender tries again within 4 s.
            HeldStep::Offer { .. } if is_refused => call.answer(cx, from, &pending, 491, &[]),
            HeldStep::Offer { method, offer } => {
                cx.env.txn.resume_trying(cx.now, pending.server);
                let dialog = DialogRef { call: call.key, side: from, fork: 0 };
                call.pass_offer(cx, dialog, method, pending, offer);
            }
            HeldStep::Answer { status, data } => {
                cx.env.stats.unreplicated += u64::from(!replicated);
                if let Some(mut agent) = call.agent(from, 0) {
                    agent.respond(cx, &pending, status, data);
                }
                call.exchanges.note_answered(from, pending);
            }
        }
    } else if let Some(transfer) = call.phase.transfer_mut()
        && transfer.commit == Some(store)
        && let TransferTarget::Answered(target) = transfer.target
    {
        if is_refused {
            transfer.abandon(cx);
            cx.env.transfers.push_back(Step::Failed { by: call.key, status: 503 });
        } else {
            cx.env.stats.unreplicated += u64::from(!replicated);
            transfer.target = TransferTarget::Connecting;
            cx.env.transfers.push_back(Step::HandOver { by: call.key, call: target });
        }
    } else {
        // The cluster retries a write for a while, but not for as long as it may lack a majority.
        call.replica.is_unconfirmed |= !replicated && cx.env.node.lacks_majority();
    }
}
