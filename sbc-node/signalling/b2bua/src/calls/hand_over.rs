//! Calls follow their address group to another node, or end. `takeover/hand_over.rs` decides which.

use std::time::Duration;

use super::CallTable;
use super::call::Call;
use crate::call::{self, Awaited, CallKey, Committing, Exchange, ExchangeKind, Leg, Phase};
use crate::call_id::CallId;
use crate::contract::{
    EndCause, EndedBy, GroupChange, HandOverRound, Record, ReplicatedCall, StoreId, Written,
};
use crate::dialogs::{UserAgent, hang_up_stray};
use crate::env::{Cx, GroupState};
use crate::media::Side;
use crate::sip::Message;
use crate::takeover::hand_over::{
    Step, confirming_write, end_transit, group_of, has_media_address, is_in_transit, legs,
    media_group, next_step, receive_again, waiting_invites, withheld,
};
use crate::view::{CallView, CallViews};

/// The Reason with which a call ends that cannot follow its address.
const ADDRESS_MOVED: &str = "SIP;cause=503;text=\"Address moved\"";
/// Failures wait this long when their address is back, so that its calls are usually adopted first. Another
/// node may have answered one of them, while this one refused a copy of the same INVITE.
const FAILURES_AFTER: Duration = Duration::from_millis(50);

impl CallTable {
    /// Suspends or ends the unanswered calls of groups that leave. Returns the number of calls that
    /// need another round.
    pub fn hand_over(&mut self, cx: &mut Cx<'_>, groups: &[u32], round: HandOverRound) -> usize {
        for group in groups {
            cx.env.node.groups.set(*group, GroupState::Leaving);
        }
        // The follow-up writes the CSeq of a takeover's re-INVITE that is still open.
        let is_moving = |leg: &Leg| leg.moved && groups.contains(&leg.group);
        for key in self.keys_where(|call| legs(call).any(is_moving)) {
            self.with(cx, key, |_, _| ());
        }
        let keys = self.keys_where(|call| next_step(cx, call, round) != Step::Stay);
        let waiting = keys.into_iter().filter(|key| !self.hand_over_call(cx, *key, round)).count();
        if round == HandOverRound::Last {
            for group in groups {
                cx.env.node.groups.begin_transit(*group);
            }
            return 0;
        }
        waiting + waiting_invites(cx)
    }

    /// Returns false if the call needs another round.
    fn hand_over_call(&mut self, cx: &mut Cx<'_>, key: CallKey, round: HandOverRound) -> bool {
        // Each cancelled attempt is gone afterwards, so the loop ends.
        while let Some(call) = self.get(key) {
            match next_step(cx, call, round) {
                Step::Stay => break,
                Step::Wait => return false,
                Step::Suspend => self.with(cx, key, suspend),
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
                if cx.env.node.groups.is_in_transit(group) {
                    self.repeat_final_responses(cx, group);
                    let is_waiting = |call: CallView<'_>| {
                        group_of(call) == group
                            && call.setup().is_none()
                            && !call.exchanges.is_empty()
                    };
                    for key in self.keys_where(is_waiting) {
                        self.with(cx, key, |call, cx| call.bridge().resend_over_connections(cx));
                    }
                }
                let owed = cx.env.node.groups.take_owed_byes(group);
                end_transit(cx, group, GroupState::Here);
                for (mut leg, hint) in owed {
                    UserAgent::without_call(&mut leg, hint).repeat_bye(cx);
                }
                self.resume(cx, group, &[]);
                for key in self.keys_where(|call| withheld(cx, call).is_some()) {
                    self.with(cx, key, commit_withheld);
                }
                for (by, store) in self.unconfirmed_transfers(group) {
                    if cx.env.waiters.writer(store).is_none() {
                        self.with(cx, by, |_, cx| {
                            cx.env.transfers.push_back(call::Step::Confirmed { by });
                        });
                    }
                }
            }
            GroupChange::Lost => cx.env.node.groups.begin_transit(group),
            GroupChange::Moved { calls } | GroupChange::Returned { calls } => {
                end_transit(cx, group, GroupState::Absent);
                self.resume(cx, group, calls);
                let is_back = matches!(change, GroupChange::Returned { .. });
                self.end_left_behind(cx, group, calls, is_back);
                for (by, _) in self.unconfirmed_transfers(group) {
                    // A call that is still here at a return has been at no other node, or `Command::Forget`
                    // would have dropped it. So this node must release the transferor of a committed transfer.
                    let transfer = self.get(by).and_then(|call| call.phase.transfer());
                    if !(is_back && transfer.is_some_and(|transfer| transfer.is_committed)) {
                        self.with(cx, by, Call::leave);
                    }
                }
            }
        }
    }

    /// Repeats the final responses to INVITEs that have no ACK.
    ///
    /// Those that were sent while the group was away are lost, and a peer that has a 100 does not
    /// repeat its request. The timer may take 4 s more. If the group moves on in that time, the peer
    /// never gets its response.
    fn repeat_final_responses(&mut self, cx: &mut Cx<'_>, group: u32) {
        cx.env.txn.repeat_failures(cx.now, FAILURES_AFTER);
        let is_waiting = |leg: &Leg| leg.group == group && leg.dialog.awaits_ack();
        for key in self.keys_where(|call| legs(call).any(is_waiting)) {
            self.with(cx, key, |call, cx| {
                for side in Side::BOTH {
                    if let Some(leg) = call.leg_mut(side) {
                        leg.dialog.repeat_ok_now(cx.now);
                    }
                }
            });
        }
    }

    /// The calls of a group whose transferor waits for a write, each with that write.
    fn unconfirmed_transfers(&self, group: u32) -> Vec<(CallKey, StoreId)> {
        let of_group = self.iter().filter(|call| group_of(*call) == group);
        of_group.filter_map(|call| Some((call.key, confirming_write(call)?))).collect()
    }

    /// Restores the suspended calls of a group that are not among those that have `moved`, and handles
    /// the messages that have waited.
    pub(crate) fn resume(&mut self, cx: &mut Cx<'_>, group: u32, moved: &[CallId]) {
        let suspended = cx.env.node.groups.take_suspended(group);
        for (id, record) in suspended.records {
            if let Some(early) = &record.early
                && moved.binary_search(&id).is_err()
            {
                self.adopt_early(cx, &record, early, Written::Unsure);
            }
        }
        for (flow, data) in suspended.parked {
            receive_again(cx, flow, data);
        }
    }

    /// Ends the calls of a group whose media has gone to a node that has no record of them. If the group
    /// `is_back`, their callers get the refusal after [`FAILURES_AFTER`].
    fn end_left_behind(&mut self, cx: &mut Cx<'_>, group: u32, moved: &[CallId], is_back: bool) {
        if !cx.env.config.calls.anchor_media {
            return;
        }
        // A committed call has moved with its record, and `Command::Forget` says so.
        let keys = self.keys_where(|call| {
            call.facts.written() != Written::Committed
                && group_of(call) == group
                && legs(call).any(|leg| media_group(cx, leg) == group)
        });
        for key in keys {
            if moved.binary_search(&key.id).is_ok() {
                self.forget_call(cx, key.id);
                continue;
            }
            if is_back && let Some(setup) = self.get(key).and_then(CallView::setup) {
                cx.env.txn.mute_failure(setup.server);
            }
            self.with(cx, key, end_without_record);
        }
        if is_back {
            cx.env.txn.repeat_failures(cx.now, FAILURES_AFTER);
        }
    }

    /// Drops a call that another node carries on.
    pub(crate) fn forget_call(&mut self, cx: &mut Cx<'_>, id: CallId) {
        cx.env.node.groups.forget(id);
        let mut was_ended = false;
        if let Some(key) = self.key_of(id) {
            let end = self.get(key).and_then(|call| call.facts.end_of_record());
            was_ended = end.is_some_and(is_overruled);
            self.with(cx, key, Call::leave);
            self.by_id.remove(&id);
        }
        let before = self.ended.len();
        self.ended.retain(|(ended, by)| *ended != id || !is_overruled(*by));
        if was_ended || self.ended.len() < before {
            cx.store_at_once(Record::EndOverruled(id));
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
                self.with(cx, key, end_without_record);
            }
        }
    }

    /// Handles a failed write of a call after the node has lost its lease, and with it its floating
    /// addresses. A 2xx that has waited for this write is withheld, because the next holder of the
    /// addresses may not know the call. The call does not end either: that node may have its
    /// record, or the lease may come back. The confirmation of a transfer is withheld likewise.
    pub fn stored_without_lease(&mut self, cx: &mut Cx<'_>, id: StoreId) {
        let call = cx.env.waiters.writer(id).and_then(|key| self.get(key));
        let would_be_silent = |call: CallView<'_>| match call.phase {
            Phase::Setup(setup) => {
                setup.committing().and_then(Committing::store) == Some(id)
                    && legs(call).any(|leg| media_group(cx, leg) != 0)
            }
            Phase::Up(_) => false,
            Phase::Ending(_) => confirming_write(call) == Some(id) && group_of(call) != 0,
        };
        if call.is_some_and(would_be_silent) {
            cx.env.waiters.write_ended(id);
        } else {
            self.stored(cx, id, false);
        }
    }

    /// A response to the caller could not be sent. If the call has lost the caller's connection in a
    /// takeover and the caller accepts no new one, no answer will reach it either.
    pub fn caller_unreachable(&mut self, cx: &mut Cx<'_>, key: CallKey) {
        let Some(setup) = self.get(key).and_then(CallView::setup) else { return };
        if !setup.flow.transport.is_reliable() || setup.flow.conn.is_some() {
            return;
        }
        self.with(cx, key, |call, cx| {
            // In transit this node cannot connect, but the next holder of the address may reach the caller.
            if !suspends_in_transit(call, cx) {
                end_without_address(call, cx);
            }
        });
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

    /// Gives up a call that another node carries on, without BYE and CDR. Requests that wait for an
    /// answer are refused, so that no transaction is left.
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
            // A node of an earlier release would not answer. After 491 an offer is sent again.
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

/// Whether an end here stops counting when another node has the call. A node that wakes up from a stall
/// runs the timers of calls that have moved on, and these calls may come back.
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
    // A committed call is restored by the node that gets its address, which may be this one. The
    // callee retransmits its 2xx until then (RFC 3261 §13.3.1.4).
    let is_moving = cx.env.node.groups.state(group_of(call.view())) == GroupState::Absent;
    if !(is_moving && call.facts.written() == Written::Committed) {
        hang_up_stray(cx, ok, None);
        end_without_address(call, cx);
    }
    true
}

/// Retries the write of a call whose 2xx is withheld, unless its media address is still away.
pub(super) fn commit_withheld(call: &mut Call, cx: &mut Cx<'_>) {
    let Some(store) = withheld(cx, call.view()) else { return };
    if !legs(call.view()).all(|leg| has_media_address(cx, leg)) {
        return;
    }
    // The callee gives up after 64·T1 without an ACK (RFC 3261 §13.3.1.4).
    let waited_ms = cx.unix_ms().saturating_sub(call.facts.answered_ms().unwrap_or(0));
    if Duration::from_millis(waited_ms) >= cx.env.txn.config().timers.t1 * 64 {
        return end_without_address(call, cx);
    }
    if let Some(committing) =
        call.phase.setup_mut().and_then(|setup| setup.release(Awaited::Commit(store)))
    {
        call.commit(cx, committing.b, committing.answered);
    }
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

/// Suspends a ringing call that another node may have by now, instead of giving up a leg. That node
/// gets the callee's responses, and may give the call back after its answer. Returns true if it did.
pub(super) fn suspends_in_transit(call: &mut Call, cx: &mut Cx<'_>) -> bool {
    if call.replica.revision() == 0 || !is_in_transit(cx, call.view()) {
        return false;
    }
    let Some(record) = call.bridge().replicator().early_record(cx) else { return false };
    cx.env.node.groups.suspend(*record);
    call.leave(cx);
    true
}

/// Writes a ringing call for the last time, and keeps only its record.
fn suspend(call: &mut Call, cx: &mut Cx<'_>) {
    let Some(record) = call.bridge().replicator().early_record(cx) else {
        return end_without_address(call, cx);
    };
    cx.store(call.key(), Record::Call(record.clone()), None);
    cx.env.node.groups.suspend(*record);
    call.leave(cx);
}
