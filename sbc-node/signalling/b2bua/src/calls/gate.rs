//! The gate in front of the calls at floating addresses: a call runs only while this node is sure to own it.
//!
//! ```text
//!            the lease lapses, or the group leaves              the group is held again
//! running ───────────────────────────────────────────▶ paused ──────────────────────────▶ running
//!                                                         └── another node has the call ──▶ dropped
//! ```
//!
//! A paused call gets no event: its messages and inputs wait in the backlog of `env/gate.rs`, and its timers and
//! those of its transactions do not fire. So it sends, writes and bills nothing, and no operation has to ask who
//! owns the call. `CallTable::with` asserts this. When the call runs again, the backlog comes before the timers.
//!
//! Calls at a node's own addresses never pause, because no other node receives their messages.

use std::time::Duration;

use super::CallTable;
use super::call::Call;
use super::hand_over::end_without_address;
use crate::call::{Awaited, CallKey, Facts};
use crate::call_id::CallId;
use crate::contract::{Command, ComponentCommand, Input, MediaReport, StoreId, Written};
use crate::env::{Cx, Deferred, DeferredMessage, GroupState, Location};
use crate::in_dialog::commit;
use crate::net::Flow;
use crate::sip::{Message, Method};
use crate::takeover::hand_over::{
    SENDER_WAITS, group_of, is_non_idempotent, leaves_to_next_holder,
};
use crate::transaction::ClientId;
use crate::view::{CallView, CallViews};

/// Keeps a message in the backlog, or drops it, if it cannot be handled now. Returns true if it did.
pub fn holds_back(cx: &mut Cx<'_>, flow: &Flow, message: &Message) -> bool {
    let is_here = cx.group_state(flow) == GroupState::Here;
    if is_here && !cx.env.node.gate.has_paused() {
        return false;
    }
    if !must_wait(cx, flow, message) {
        return !is_here && leaves_to_next_holder(cx, flow, message);
    }
    // Drop a UDP retransmission of an INFO or MESSAGE that we have already answered: the next node would forward it
    // as a new request. Over TCP, a peer resends a request only if the response was lost, so that copy is kept.
    let is_outdated = is_non_idempotent(message)
        && !flow.transport.is_reliable()
        && cx.env.txn.is_answered(message);
    if !is_outdated {
        defer_message(cx, flow, message);
    }
    true
}

pub(super) fn defer_message(cx: &mut Cx<'_>, flow: &Flow, message: &Message) {
    cx.env.node.gate.defer(Deferred::Message(Box::new(DeferredMessage {
        flow: *flow,
        message: message.clone(),
        received_at: cx.now,
        is_passed_on: cx.env.node.is_sent_here,
        is_connected: flow.transport.is_reliable() && flow.conn.is_some(),
    })));
}

fn must_wait(cx: &Cx<'_>, flow: &Flow, message: &Message) -> bool {
    let gate = &cx.env.node.gate;
    let tag = local_tag(message);
    let purpose = match message.is_request() {
        true => cx.env.txn.owner_of_request(message),
        false => cx.env.txn.purpose(message),
    };
    if tag.and_then(|tag| cx.env.dialogs.key_of(tag)).is_some_and(|call| gate.is_paused(call))
        || purpose.is_some_and(|purpose| gate.is_owner_paused(purpose, &cx.env.dialogs))
    {
        return true;
    }
    if gate.is_stopping && tag.is_some_and(|tag| cx.env.dialogs.key_of(tag).is_some()) {
        return false;
    }
    // The message may be for a call that has just left, or that is about to come.
    let is_in_call = tag.is_some() || message.method() == Some(&Method::Cancel);
    // The caller may repeat the INVITE of a call that the process before this one has written.
    let may_be_repeated = message.method() == Some(&Method::Invite)
        && flow.transport.is_reliable()
        && cx.env.node.groups.location(cx.group_of_flow(flow)) == Location::Inherited;
    (is_in_call || may_be_repeated) && is_in_transit(cx, flow)
}

/// Our tag in a received message; `None` for a request outside a dialog.
fn local_tag(message: &Message) -> Option<&str> {
    if message.is_request() { message.to_tag() } else { Some(message.from_tag()) }
}

fn is_in_transit(cx: &Cx<'_>, flow: &Flow) -> bool {
    cx.group_state(flow) == GroupState::Absent
        && cx.env.node.groups.is_in_transit(cx.group_of_flow(flow))
}

impl DeferredMessage {
    fn is_for_known_dialog(&self, cx: &Cx<'_>) -> bool {
        local_tag(&self.message).is_some_and(|tag| cx.env.dialogs.knows(tag))
    }

    /// Whether the sender has given up. It would send no ACK for a 2xx then.
    fn is_overdue(&self, cx: &Cx<'_>) -> bool {
        // The sender of a BYE has hung up, with or without our response.
        if self.message.method() == Some(&Method::Bye) && self.is_for_known_dialog(cx) {
            return false;
        }
        let begins_transaction = !matches!(
            self.message.method(),
            None | Some(Method::Ack | Method::Bye | Method::Cancel)
        );
        // Over a connection that still stands, a peer repeats nothing and waits on (RFC 3261 §17.1.2.2).
        let expires_early = begins_transaction && !self.is_connected;
        let wait = if expires_early { SENDER_WAITS } else { cx.env.txn.config().timers.f };
        cx.now >= self.received_at + wait
    }

    /// `None` if the message waits on, or is dropped.
    fn into_input(self: Box<Self>, cx: &mut Cx<'_>) -> Option<Input> {
        if self.is_overdue(cx) {
            return None;
        }
        if must_wait(cx, &self.flow, &self.message) {
            cx.env.node.gate.defer(Deferred::Message(self));
            return None;
        }
        cx.env.node.gate.replayed_message_received_at = Some(self.received_at);
        let (flow, data) = (self.flow, self.message.as_written().clone());
        let has_left = cx.group_state(&flow) == GroupState::Absent;
        Some(match self.is_passed_on {
            true if self.is_for_known_dialog(cx) => Input::Here { flow, data },
            false if !has_left => Input::Message { flow, data },
            // The connection has ended with the move, or is one of another node, which cannot be passed on to a
            // third one. The response needs a new connection (RFC 3261 §18.2.2).
            true | false => Input::Message { flow: Flow { conn: None, ..flow }, data },
        })
    }
}

impl CallTable {
    /// Returns an input, unless it is for a paused call. SIP messages pass [`holds_back`] instead.
    pub fn admit(&self, cx: &mut Cx<'_>, input: Input) -> Option<Input> {
        if !self.call_of_input(cx, &input).is_some_and(|call| cx.env.node.gate.is_paused(call)) {
            return Some(input);
        }
        match input {
            // The relay repeats these.
            Input::MediaTimeout { .. }
            | Input::MediaReport { report: MediaReport::Quality(_), .. } => {}
            Input::Stored { id, replicated: false } => {
                cx.env.node.gate.defer(Deferred::FailedWrite(id))
            }
            input => cx.env.node.gate.defer(Deferred::Input(input)),
        }
        None
    }

    /// The one call that an input is for. The handlers of the other inputs ask the gate for each call that they find.
    fn call_of_input(&self, cx: &Cx<'_>, input: &Input) -> Option<CallKey> {
        match input {
            Input::Resolved { id, .. }
            | Input::Located { id, .. }
            | Input::UserFound { id, .. }
            | Input::CapacityAnswered { id }
            | Input::Answered { id, .. } => cx.env.waiters.asker(*id),
            Input::MediaTimeout { session }
            | Input::MediaLatched { session }
            | Input::MediaSecured { session, .. }
            | Input::MediaInsecure { session, .. }
            | Input::MediaReport { session, .. }
            | Input::Recorded { session, .. }
            | Input::RecordingLost { session, .. } => self.key_of(CallId(session.0)),
            Input::Stored { id, .. } => cx.env.waiters.writer(*id),
            Input::Command(Command::Hangup(id)) => self.key_of(*id),
            Input::Component(command) => match **command {
                ComponentCommand::Queue(id, _) | ComponentCommand::NoCredit(id) => self.key_of(id),
                _ => None,
            },
            _ => None,
        }
    }

    /// Takes an event of the backlog. Returns the input that the shard has to handle for it.
    pub fn replay(&mut self, cx: &mut Cx<'_>, event: Deferred) -> Option<Input> {
        cx.env.node.gate.replayed_message_received_at = None;
        match event {
            Deferred::Input(input) => return Some(input),
            Deferred::Message(message) => return message.into_input(cx),
            Deferred::ConnClosed(flow, requests) => self.lose_connection(cx, &flow, requests),
            Deferred::FailedWrite(id) => self.write_after_pause(cx, id),
            Deferred::FailedRequest(purpose, error) => self.client_failed(cx, purpose, error),
            Deferred::Transfer(step) => self.transfer(cx, step),
            Deferred::PhoneMoved(key, party, moved) => self.follow_phone(cx, key, party, &moved),
        }
        Some(Input::Tick)
    }

    /// A connection has ended. Calls outlive their connections.
    pub fn conn_closed(&mut self, cx: &mut Cx<'_>, flow: &Flow) {
        let requests = cx.env.txn.requests_on(flow);
        self.lose_connection(cx, flow, requests);
    }

    fn lose_connection(&mut self, cx: &mut Cx<'_>, flow: &Flow, requests: Vec<ClientId>) {
        // The last responses of the connection may wait in the backlog, so its transactions must not fail yet.
        if is_in_transit(cx, flow) {
            return cx.env.node.gate.defer(Deferred::ConnClosed(*flow, requests));
        }
        if let Some(conn) = flow.conn {
            let mut calls = cx.env.dialogs.calls_by(conn);
            let all = calls.len();
            calls.retain(|call| !cx.env.node.gate.is_paused(*call));
            if calls.len() < all {
                cx.env.node.gate.defer(Deferred::ConnClosed(*flow, Vec::new()));
            }
            for key in calls {
                self.with(cx, key, |call, cx| call.lose_connection(cx, conn));
            }
        }
        cx.env.txn.lose_connection(cx.now, flow, &requests);
    }

    /// A write has failed while its call was paused. The node may be able to write again, so a response or a
    /// change that has waited for the commit waits for a new one.
    fn write_after_pause(&mut self, cx: &mut Cx<'_>, id: StoreId) {
        let Some(key) = cx.env.waiters.writer(id) else { return };
        if cx.env.node.gate.is_paused(key) {
            return cx.env.node.gate.defer(Deferred::FailedWrite(id));
        }
        let is_repeated = self.with(cx, key, |call, cx| {
            call.commit_answer_again(cx, id) || commit::hold_again(&mut call.bridge(), cx, id)
        });
        if is_repeated == Some(true) {
            cx.env.waiters.write_ended(id);
        } else {
            self.stored(cx, id, false);
            self.with(cx, key, |call, _| call.replica.outdate());
        }
    }

    /// Pauses the calls of the address groups that this node has held until now, and for which `is_lost` is true.
    pub(super) fn pause(&self, cx: &mut Cx<'_>, is_lost: impl Fn(u32) -> bool) {
        for call in self.iter() {
            let group = group_of(call);
            // An unanswered call that came to this node's own address and was never replicated keeps running. No
            // other node can take it over, and its caller needs a final response even during an outage.
            let is_local = call.a.group == 0
                && call.setup().is_some()
                && call.facts.written() == Written::Never;
            let was_held = cx.env.node.groups.state(group) != GroupState::Absent;
            if group != 0 && was_held && is_lost(group) && !is_local {
                cx.env.node.gate.pause(call.key);
            }
        }
    }

    /// Resumes the paused calls whose owner is no longer in doubt. Must be called after each change of an address
    /// group, and when the majority is back.
    pub(super) fn resume_decided(&mut self, cx: &mut Cx<'_>) {
        self.resume(cx, |call, cx| match cx.env.node.groups.location(group_of(call)) {
            Location::Here => true,
            Location::Leaving | Location::InTransit | Location::Inherited => false,
            Location::Elsewhere => !may_be_taken_over(call.facts, cx),
        });
    }

    /// Resumes the calls that a stopping node must end itself. Returns whether there were any.
    pub(super) fn resume_to_stop(&mut self, cx: &mut Cx<'_>) -> bool {
        let is_due = |call: CallView<'_>, cx: &Cx<'_>| !may_be_taken_over(call.facts, cx);
        cx.env.node.gate.is_stopping = true;
        self.note_open_outage(cx, is_due);
        self.resume(cx, is_due)
    }

    /// Returns whether any call was resumed.
    fn resume(&mut self, cx: &mut Cx<'_>, is_due: impl Fn(CallView<'_>, &Cx<'_>) -> bool) -> bool {
        cx.env.node.gate.open();
        let keys = self.keys_where(|call| cx.env.node.gate.is_paused(call.key) && is_due(call, cx));
        // The two calls of a transfer act on each other, so all are resumed first.
        keys.iter().for_each(|key| _ = cx.env.node.gate.resume(*key));
        for key in &keys {
            self.with(cx, *key, |call, cx| {
                if call.view().setup().is_none() {
                    call.bridge().resend_over_connections(cx);
                }
            });
        }
        !keys.is_empty()
    }

    /// Like `keys_where`, without the paused calls.
    pub(super) fn running_where(
        &self,
        cx: &Cx<'_>,
        is_wanted: impl Fn(CallView<'_>) -> bool,
    ) -> Vec<CallKey> {
        self.keys_where(|call| !cx.env.node.gate.is_paused(call.key) && is_wanted(call))
    }
}

/// Whether another node may have a call without this one's knowing.
pub(super) fn may_be_taken_over(facts: &Facts, cx: &Cx<'_>) -> bool {
    cx.env.node.lacks_majority() && facts.written() == Written::Committed
}

impl Call {
    /// Writes the call again if its 2xx waits for the write `failed`. Returns true if it did wait for that.
    fn commit_answer_again(&mut self, cx: &mut Cx<'_>, failed: StoreId) -> bool {
        let setup = self.view().setup();
        if setup.and_then(|setup| setup.committing()?.store()) != Some(failed) {
            return false;
        }
        // The callee gives up after 64·T1 without an ACK (RFC 3261 §13.3.1.4).
        let waited_ms = cx.unix_ms().saturating_sub(self.facts.answered_ms().unwrap_or(0));
        if Duration::from_millis(waited_ms) >= cx.env.txn.config().timers.t1 * 64 {
            end_without_address(self, cx);
        } else if let Some(held) =
            self.phase.setup_mut().and_then(|it| it.release(Awaited::Commit(failed)))
        {
            self.commit(cx, held.b, held.answered);
        }
        true
    }
}
