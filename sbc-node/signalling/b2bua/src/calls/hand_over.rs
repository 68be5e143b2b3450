//! Calls follow their address group to another node, or end. `takeover/hand_over.rs` decides which.

use std::time::Duration;

use super::CallTable;
use super::call::Call;
use crate::call::{CallKey, Exchange, ExchangeKind, Leg, Phase};
use crate::call_id::CallId;
use crate::contract::{
    EndCause, EndedBy, GroupChange, HandOverRound, Input, Record, ReplicatedCall, Written,
};
use crate::dialogs::hang_up_stray;
use crate::env::{Cx, Deferred, GroupState, Location};
use crate::media::Side;
use crate::restore::leg_record;
use crate::sip::Message;
use crate::takeover::hand_over::{
    Step, group_of, has_media_address, legs, media_group, next_step, pass_on_postponed,
    waiting_invites,
};
use crate::view::{CallView, CallViews};

/// The Reason with which a call ends that cannot follow its address.
const ADDRESS_MOVED: &str = "SIP;cause=503;text=\"Address moved\"";
/// Failures wait this long when their address is back, so that its calls are usually adopted first. Another
/// node may have answered one of them, while this one refused a copy of the same INVITE.
const FAILURES_AFTER: Duration = Duration::from_millis(50);

impl CallTable {
    /// Writes and pauses, or ends, the unanswered calls of groups that leave. Returns the number of calls that
    /// need another round.
    pub fn hand_over(&mut self, cx: &mut Cx<'_>, groups: &[u32], round: HandOverRound) -> usize {
        for group in groups {
            // A group whose addresses have not come back since a lapse has nothing to hand over.
            if !cx.env.node.groups.is_in_transit(*group) {
                cx.env.node.groups.set(*group, Location::Leaving);
            }
        }
        // The follow-up writes the CSeq of a takeover's re-INVITE that is still open.
        let is_moving = |leg: &Leg| leg.moved && groups.contains(&leg.group);
        for key in self.running_where(cx, |call| legs(call).any(is_moving)) {
            self.with(cx, key, |_, _| ());
        }
        let keys = self.running_where(cx, |call| next_step(cx, call, round) != Step::Stay);
        let waiting = keys.into_iter().filter(|key| !self.hand_over_call(cx, *key, round)).count();
        if round != HandOverRound::Patient {
            groups.iter().for_each(|group| self.begin_transit(cx, *group));
            return 0;
        }
        waiting + waiting_invites(cx)
    }

    fn begin_transit(&self, cx: &mut Cx<'_>, group: u32) {
        self.pause(cx, |lost| lost == group);
        cx.env.node.groups.begin_transit(group);
    }

    /// Returns false if the call needs another round.
    fn hand_over_call(&mut self, cx: &mut Cx<'_>, key: CallKey, round: HandOverRound) -> bool {
        // Each cancelled attempt and confirmed request is gone afterwards, so the loop ends.
        while let Some(call) = self.get(key) {
            match next_step(cx, call, round) {
                Step::Stay => break,
                Step::Wait => return false,
                Step::AnswerLocally(number) => {
                    self.with(cx, key, |call, cx| call.bridge().answer_locally(cx, number))
                }
                Step::Pause => {
                    if self.with(cx, key, write_ringing) == Some(true) {
                        cx.env.node.gate.pause(key);
                    }
                    break;
                }
                Step::Cancel(number) => {
                    self.with_dialer(cx, key, |dialer, cx| dialer.cancel_attempt(cx, number, 480))
                }
                Step::Refuse => self.with(cx, key, Call::announced),
                Step::End => {
                    self.with(cx, key, end_without_address);
                    break;
                }
            };
        }
        true
    }

    /// Follows an address group to its new location.
    pub(crate) fn group_changed(&mut self, cx: &mut Cx<'_>, group: u32, change: &GroupChange) {
        match change {
            GroupChange::Held => {
                // The failures that were sent while the group was away are lost, and a peer that has a 100 does
                // not repeat its request. Their timers may take 4 s more, and the group may move on by then.
                if cx.env.node.groups.is_in_transit(group) {
                    cx.env.txn.repeat_failures(cx.now, FAILURES_AFTER);
                }
                cx.env.node.groups.set(group, Location::Here);
            }
            GroupChange::Lost => return self.begin_transit(cx, group),
            GroupChange::Moved { calls } => {
                cx.env.node.groups.set(group, Location::Elsewhere);
                self.settle_group(cx, group, calls, false);
            }
            // The group stays in transit until `Held`.
            GroupChange::Returned { calls } => return self.settle_group(cx, group, calls, true),
        }
        self.resume_decided(cx);
        pass_on_postponed(cx, group);
    }

    /// Another node has a group, or has had it if it `is_back`. Settles the calls about which `Command::Forget` may
    /// say nothing, because their last write is in doubt. `recorded` are those that the tables have.
    fn settle_group(&mut self, cx: &mut Cx<'_>, group: u32, recorded: &[CallId], is_back: bool) {
        // The records decide about a transfer. At a return, no other node has had a call that is still here.
        let is_in_doubt = |call: CallView<'_>| {
            let Some(transfer) = call.phase.unconfirmed_transfer() else { return false };
            let is_committed = |write| transfer.is_committed || cx.env.node.gate.has_commit(write);
            group_of(call) == group
                && transfer.commit.is_some_and(|write| !(is_back && is_committed(write)))
        };
        for key in self.keys_where(is_in_doubt) {
            self.forget_call(cx, key.id);
        }
        let keys = self.keys_where(|call| {
            call.facts.written() != Written::Committed
                && group_of(call) == group
                && legs(call).any(|leg| media_group(cx, leg) == group)
        });
        for key in keys {
            if recorded.binary_search(&key.id).is_err() {
                self.end_left_behind(cx, key, is_back);
            } else if !is_back {
                self.forget_call(cx, key.id);
            }
        }
    }

    /// Ends a call whose media has gone to a node that has no record of it. If its group `is_back`, the caller gets
    /// the refusal after [`FAILURES_AFTER`].
    fn end_left_behind(&mut self, cx: &mut Cx<'_>, key: CallKey, is_back: bool) {
        if is_back && let Some(setup) = self.get(key).and_then(CallView::setup) {
            cx.env.txn.mute_failure(setup.server);
        }
        cx.env.node.gate.resume(key);
        self.with(cx, key, end_without_record);
    }

    /// Drops a call that another node carries on.
    pub(crate) fn forget_call(&mut self, cx: &mut Cx<'_>, id: CallId) {
        cx.env.node.gate.adoptions.remove(&id);
        let mut was_ended = false;
        if let Some(key) = self.key_of(id) {
            let end = self.get(key).and_then(|call| call.facts.end_of_record());
            was_ended = end.is_some_and(is_overruled);
            let was_paused = cx.env.node.gate.resume(key);
            self.with(cx, key, Call::leave);
            self.by_id.remove(&id);
            // A call that had ended stays for its last transactions.
            if was_paused && self.get(key).is_some() {
                cx.env.node.gate.pause(key);
            }
        }
        let before = self.ended.len();
        self.ended.retain(|(ended, by)| *ended != id || !is_overruled(*by));
        if was_ended || self.ended.len() < before {
            cx.store_at_once(Record::EndOverruled(id));
        }
    }

    /// Drops a call that another process has ended, and sends the BYEs that its peers may lack.
    pub(super) fn end_elsewhere(&mut self, cx: &mut Cx<'_>, id: CallId) {
        let mut waiting = cx.env.node.gate.adoptions.remove(&id).map(|(record, _)| record);
        if let Some(key) = self.key_of(id) {
            if !cx.env.node.gate.is_paused(key) {
                self.with(cx, key, Call::repeat_byes);
            } else if let Some(call) = self.slots.get_mut(key.index as usize) {
                let b = call.phase.up().map(|up| leg_record(cx, &up.b));
                waiting = b.map(|b| call.bridge().replicator().record(cx, b));
            }
        }
        self.forget_call(cx, id);
        if let Some(record) = waiting {
            cx.env.node.gate.defer(Deferred::Input(Input::RepeatByes(record)));
        }
    }

    /// Ends an uncommitted call that has taken a leg of `record` by a transfer. That happens when a node
    /// completes a transfer after a stall, and then gets the original call back.
    pub(super) fn undo_transfer(&mut self, cx: &mut Cx<'_>, record: &ReplicatedCall) {
        for (side, leg) in [(Side::A, &record.a), (Side::B, &record.b)] {
            let holder = cx.env.dialogs.find(&leg.dialog.local_tag).map(|dialog| dialog.call);
            let is_undone = |key: &CallKey| {
                self.get(*key).is_some_and(|call| {
                    call.facts.written() != Written::Committed
                        && call.facts.billing().transfer_of == Some(record.id)
                })
            };
            if let Some(key) = holder.filter(is_undone)
                && !record.has_handed_over(side)
            {
                self.end_left_behind(cx, key, false);
            }
        }
    }

    /// A response to the caller could not be sent. If the call has lost the caller's connection in a
    /// takeover and the caller accepts no new one, no answer will reach it either.
    pub fn caller_unreachable(&mut self, cx: &mut Cx<'_>, key: CallKey) {
        let Some(setup) = self.get(key).and_then(CallView::setup) else { return };
        let has_lost_connection = setup.flow.transport.is_reliable() && setup.flow.conn.is_none();
        // This node cannot connect from an address in transit, but its next holder may reach the caller.
        if has_lost_connection && !cx.env.node.gate.is_paused(key) {
            self.with(cx, key, end_without_address);
        }
    }
}

impl Call {
    /// Sends a BYE to both peers of a call that is up, and waits for no response.
    pub(super) fn repeat_byes(&mut self, cx: &mut Cx<'_>) {
        if self.phase.up().is_none() {
            return;
        }
        for side in Side::BOTH {
            if let Some(mut agent) = self.agent(side) {
                agent.repeat_bye(cx);
            }
        }
    }

    /// Gives up a call that another node carries on, without BYE and CDR.
    pub(super) fn leave(&mut self, cx: &mut Cx<'_>) {
        self.recordings.leave(cx);
        match &mut self.phase {
            Phase::Setup(_) => return self.leave_early(cx),
            Phase::Ending(ending) => {
                // The other node reports the outcome of a transfer. If that has failed, the call goes
                // on, and may come back here.
                if ending.transfer.take().is_some()
                    || self.facts.end_of_record().is_some_and(is_overruled)
                {
                    self.facts.end_handed_over();
                }
                return;
            }
            Phase::Up(up) => up.b.dialog.forget_ok(),
        }
        self.a.dialog.forget_ok();
        // The other node has this request in its record, or gets its retransmission.
        if let Some(held) = self.exchanges.held.take() {
            cx.env.txn.forget(held.pending.server);
        }
        for exchange in self.exchanges.take_all() {
            // A retransmission would follow the other node's higher CSeq (RFC 3261 §12.2.2).
            cx.env.txn.leave(exchange.request.client());
            let Some(pending) = &exchange.pending else { continue };
            if cx.group_state(&pending.flow) == GroupState::Absent {
                cx.env.txn.forget(pending.server);
                continue;
            }
            // No other node gets a request to this node's own address. After 491 an offer is sent again.
            let is_offer = matches!(exchange.kind, ExchangeKind::Session { .. });
            self.bridge().answer(
                cx,
                exchange.to.other(),
                pending,
                if is_offer { 491 } else { 487 },
                &[],
            );
        }
        self.phase.end_established(cx);
        if let Some(transfer) = self.phase.transfer_mut() {
            transfer.is_silent = true;
        }
        self.release(cx);
        self.forget(cx);
    }

    /// Gives up an unanswered call that another node carries on, without a message to anybody.
    pub(super) fn leave_early(&mut self, cx: &mut Cx<'_>) {
        let Some(mut setup) = self.phase.end_setup(cx) else {
            return cx.bug("an answered call is given up as an unanswered one");
        };
        if let Some(mut pending) = setup.take_announced() {
            cx.disarm(&mut pending.timer);
        }
        for mut attempt in setup.take_trying().into_iter().flat_map(|trying| trying.attempts) {
            attempt.forget(cx);
            if let Some(client) = attempt.client {
                cx.env.txn.leave(client);
            }
        }
        for exchange in self.exchanges.take_all() {
            cx.env.txn.leave(exchange.request.client());
            if let Some(pending) = &exchange.pending {
                cx.env.txn.forget(pending.server);
            }
        }
        cx.env.txn.forget(setup.server);
        self.release(cx);
    }
}

/// Whether an end here stops counting when another node has the call. That node goes by the record, which
/// may lack the end, and the call may come back.
fn is_overruled(by: EndedBy) -> bool {
    matches!(by, EndedBy::Sbc(_))
}

/// Handles the 2xx of an attempt if the call would have no audio, and then returns true.
pub(super) fn refuses_answer(call: &mut Call, cx: &mut Cx<'_>, attempt: u16, ok: &Message) -> bool {
    let Phase::Setup(setup) = &call.phase else { return false };
    let b = setup.attempt(attempt).and_then(|attempt| attempt.leg.as_deref());
    if b.into_iter().chain([&call.a]).all(|leg| has_media_address(cx, leg)) {
        return false;
    }
    hang_up_stray(cx, ok, None);
    end_without_address(call, cx);
    true
}

pub(super) fn end_without_address(call: &mut Call, cx: &mut Cx<'_>) {
    call.end(cx, EndedBy::Sbc(EndCause::AddressMoved), None, Some(ADDRESS_MOVED));
}

/// Ends a call whose address has moved without it. If a transfer has begun it, the other node
/// continues the transferee's former call, and bills this time for that one.
fn end_without_record(call: &mut Call, cx: &mut Cx<'_>) {
    if call.phase.up().is_none() || call.facts.billing().transfer_of.is_none() {
        return end_without_address(call, cx);
    }
    // The transferee's dialog belongs to the former call again, so our re-INVITE is not repeated in it.
    let is_own_to_a = |open: &&Exchange| open.to == Side::A && open.pending.is_none();
    let numbers: Vec<u16> =
        call.exchanges.iter().filter(is_own_to_a).map(|open| open.number).collect();
    for exchange in numbers.into_iter().filter_map(|number| call.exchanges.take(number)) {
        cx.env.txn.leave(exchange.request.client());
    }
    call.facts.responded(503, "");
    call.end(cx, EndedBy::Sbc(EndCause::AddressMoved), Some(Side::A), Some(ADDRESS_MOVED));
}

/// Writes a ringing call for the next holder of its address. Returns false if the call has ended instead.
fn write_ringing(call: &mut Call, cx: &mut Cx<'_>) -> bool {
    let Some(record) = call.bridge().replicator().early_record(cx) else {
        end_without_address(call, cx);
        return false;
    };
    call.facts.write_begun();
    cx.store(call.key(), Record::Call(record), None);
    true
}
