//! Callbacks. A *ticket* keeps the position of a caller that has hung up, and is paired like any caller.
//!
//! Its number follows from the queue and the caller's number, so a caller has one ticket in a queue. The
//! node in its row holds it as a caller without a call. If that node dies, another one adopts the ticket by
//! a write that fails if the row has changed.
//!
//! A node that makes no calls marks its tickets as *stranded*, and one that does adopts them. Until then they
//! are callers that are not ready, so they hold no agent for long, and they expire.

use sbc_queue_types::{
    Address, CallRef, CallReport, CallbackResult, Miss, QueueCommand, QueueOutcome, WaitingCaller,
};

use super::Dispatcher;
use super::calls::LocalCall;
use crate::caller::{Caller, ms};
use crate::contract::{CallbackEnd, Output, QueueEvent};
use crate::eligibility::Eligibility;
use crate::rows::{Callback, CallerRow, RowKey};

/// The time after which a ticket expires even during an attempt, whose report is lost then.
const OVERTIME_MS: u64 = 900_000;

/// FNV-1a. All releases must come to the same number.
pub(super) fn ticket_of(queue: &str, caller: &str) -> CallRef {
    let bytes = queue.bytes().chain([0]).chain(caller.bytes());
    let mix = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    CallRef(bytes.fold(0xcbf2_9ce4_8422_2325, mix))
}

impl Dispatcher {
    /// The row of the callback that a number has in a queue.
    pub(super) fn ticket(&self, queue: &str, caller: &str) -> Option<&CallerRow> {
        let row = self.table.caller(ticket_of(queue, caller))?;
        (row.callback.is_some() && *row.queue == *queue && *row.caller == *caller).then_some(row)
    }

    /// Gives a caller's position to a ticket. The caller is told only once that is in the log.
    pub(super) fn book(&mut self, now_ms: u64, call: CallRef, to: Address) {
        let Some(caller) = self.caller_mut(call) else { return };
        let Some(position) = caller.row(None) else { return };
        caller.book(now_ms);
        let ticket = ticket_of(&position.queue, &position.caller);
        let is_taken = self.table.caller(ticket).is_some() || self.calls.contains_key(&ticket);
        if is_taken || !self.table.has_room_for_ticket() {
            return;
        }
        let callback = Callback {
            to,
            asked_in: call,
            asked_ms: now_ms,
            attempts: 0,
            due_ms: 0,
            is_stranded: false,
        };
        self.hold(
            now_ms,
            ticket,
            CallerRow {
                callback: Some(callback),
                eligibility: Eligibility::default(),
                succeeds: None,
                ..position
            },
        );
    }

    /// Hangs up a caller whose ticket is in the log, or lets it wait on if that takes too long.
    pub(super) fn follow_booking(&mut self, now_ms: u64, call: CallRef) {
        let Some(caller) = self.caller(call) else { return };
        let WaitingCaller { queue, caller: number, takeovers, .. } = caller.waiting();
        let until_ms = caller.books_until_ms();
        // The former node of the call may have booked the ticket.
        let may_have_booked = *takeovers > 0 && caller.needs_agent() && caller.callback().is_none();
        if until_ms.is_none() && !may_have_booked {
            return;
        }
        let ticket = ticket_of(queue, number);
        let booked = self.ticket(queue, number).and_then(|row| row.callback.as_ref());
        let is_booked = booked.is_some_and(|it| until_ms.is_some() || it.asked_in == call)
            && !self.ended.contains_key(&ticket);
        let Some(caller) = self.caller_mut(call) else { return };
        if is_booked {
            let command = caller.hang_up(now_ms, QueueOutcome::Callback);
            self.out.push_back(Output::Command(call, command));
            self.dirty.insert(RowKey::Caller(call));
        } else if until_ms.is_some_and(|until_ms| until_ms <= now_ms) {
            caller.fail_to_book();
            if self.caller(ticket).and_then(Caller::callback).is_some_and(|it| it.asked_in == call)
            {
                self.take_reports(now_ms, vec![(ticket, CallReport::Over)]);
            }
        }
    }

    /// Makes a ticket a caller of this node.
    fn hold(&mut self, now_ms: u64, ticket: CallRef, row: CallerRow) {
        let waiting = WaitingCaller {
            queue: row.queue.clone(),
            since_ms: row.since_ms,
            caller: row.caller.clone(),
            dialled: Box::default(),
            succeeds: None,
            parker: None,
            // It has its position already.
            takeovers: 1,
            caller_request: None,
            is_free: false,
            failed: None,
        };
        let caller = Caller::new(now_ms, waiting, CallerRow { node: self.node, ..row });
        self.ended.remove(&ticket);
        self.put_call(ticket, LocalCall::of(caller));
        self.mark_rows_of(ticket);
        self.review_ticket(now_ms, ticket);
    }

    pub(super) fn set_makes_calls(&mut self, now_ms: u64, makes_calls: bool) {
        if std::mem::replace(&mut self.makes_calls, makes_calls) != makes_calls {
            for ticket in Vec::from_iter(self.table.tickets()) {
                self.review_ticket(now_ms, ticket);
            }
        }
    }

    /// Strands or adopts a ticket. One of this node is ready once the log says that no other may adopt it.
    fn review_ticket(&mut self, now_ms: u64, ticket: CallRef) {
        let makes_calls = self.makes_calls;
        let row = self.table.caller(ticket);
        let is_own = row.is_some_and(|row| row.node == self.node);
        let is_open = row.and_then(|row| row.callback.as_ref()).is_some_and(|it| it.is_stranded);
        let is_claimed = self.table.claim_of(ticket).is_some();
        let Some(held) = self.caller_mut(ticket) else {
            if is_open && makes_calls {
                self.adopt(now_ms, ticket);
            }
            return;
        };
        // The next node would call a second agent, or let the claimed one rest.
        let is_stranded = !makes_calls && held.agent().is_none() && !is_claimed;
        if held.review_ticket(now_ms, makes_calls && is_own && !is_open, is_stranded) {
            self.dirty.insert(RowKey::Caller(ticket));
        }
    }

    /// Takes a ticket that no node holds. Returns `false` if the number is not that of a ticket.
    pub(super) fn adopt(&mut self, now_ms: u64, ticket: CallRef) -> bool {
        let Some(row) = self.table.caller(ticket).filter(|row| row.callback.is_some()) else {
            return false;
        };
        if !self.ended.contains_key(&ticket) {
            self.hold(now_ms, ticket, row.clone());
        }
        true
    }

    /// The row of a caller or of a ticket has changed.
    pub(super) fn follow_ticket_row(&mut self, now_ms: u64, call: CallRef) {
        let Some(row) = self.table.caller(call) else {
            if self.caller(call).is_some_and(|caller| caller.callback().is_some()) {
                self.take_reports(now_ms, vec![(call, CallReport::Over)]);
            }
            return;
        };
        let Some(asked_in) = row.callback.as_ref().map(|callback| callback.asked_in) else {
            return self.yield_to(now_ms, call, ticket_of(&row.queue, &row.caller));
        };
        if row.node != self.node {
            // The ticket is another node's to change, or is a new one of the same caller.
            self.take_call(call);
            self.ended.remove(&call);
        } else {
            // Its caller may have come back while no node held the ticket.
            let line = self.table.line(&row.queue).chain(self.table.aside(&row.queue));
            let peers = line.filter(|it| it.since_ms == row.since_ms && it.call != call);
            let is_back =
                |peer: &CallRef| self.table.caller(*peer).is_some_and(|it| it.caller == row.caller);
            for successor in Vec::from_iter(peers.map(|position| position.call).filter(is_back)) {
                self.yield_to(now_ms, successor, call);
            }
        }
        self.review_ticket(now_ms, call);
        self.follow_booking(now_ms, asked_in);
    }

    /// Ends a ticket whose caller waits in the queue again, in the ticket's position.
    fn yield_to(&mut self, now_ms: u64, call: CallRef, ticket: CallRef) {
        let Some(held) = self.caller(ticket) else { return };
        let is_successor =
            self.table.caller(call).is_some_and(|row| row.since_ms == held.waiting().since_ms);
        if is_successor && held.callback().is_some_and(|callback| callback.asked_in != call) {
            if held.agent().is_some() {
                self.out.push_back(Output::Command(ticket, QueueCommand::CallOff));
            }
            self.end_ticket(now_ms, ticket, CallbackEnd::Returned);
        }
    }

    /// Takes the end of an attempt.
    pub(super) fn called_back(
        &mut self,
        now_ms: u64,
        ticket: CallRef,
        serial: u32,
        result: CallbackResult,
    ) {
        let Some(caller) = self.caller(ticket).filter(|caller| caller.rings_for(serial)) else {
            // Another node has adopted the ticket meanwhile.
            if result == CallbackResult::Connected {
                self.end_ticket(now_ms, ticket, CallbackEnd::Connected);
            }
            return;
        };
        let miss = match result {
            CallbackResult::Connected => {
                return self.end_ticket(now_ms, ticket, CallbackEnd::Connected);
            }
            CallbackResult::AgentMissed(miss) => miss,
            CallbackResult::Unanswered | CallbackResult::NotHere => Miss::NotCalled,
        };
        let waiting = WaitingCaller { failed: Some((serial, miss)), ..caller.waiting().clone() };
        let key = self.plan.queue(&waiting.queue).and_then(|queue| queue.callback.as_ref());
        let pause_ms = key.map_or(0, |key| ms(key.retry_after));
        self.take_reports(now_ms, vec![(ticket, state_of(waiting))]);
        if result == CallbackResult::NotHere {
            return self.set_makes_calls(now_ms, false);
        }
        let Some(row) = self.caller_mut(ticket).map(Caller::ticket_mut) else { return };
        if let (CallbackResult::Unanswered, Some(callback)) = (result, &mut row.callback) {
            callback.attempts = callback.attempts.saturating_add(1);
            callback.due_ms = now_ms.saturating_add(pause_ms);
            row.is_aside = true;
            self.tend_ticket(now_ms, ticket);
        }
    }

    /// Gives a ticket up, or puts it back into the line after its pause.
    pub(super) fn tend_ticket(&mut self, now_ms: u64, ticket: CallRef) {
        let Some(caller) = self.caller(ticket) else { return };
        let Some(callback) = caller.callback() else { return };
        let key = self.plan.queue(caller.queue()).and_then(|queue| queue.callback.as_ref());
        let overtime_ms = if caller.agent().is_some() { OVERTIME_MS } else { 0 };
        let wait_ms = key.map_or(0, |key| ms(key.wait_max)).saturating_add(overtime_ms);
        if key.is_some_and(|key| callback.attempts >= key.attempts) {
            return self.end_ticket(now_ms, ticket, CallbackEnd::Unanswered);
        }
        if now_ms >= callback.asked_ms.saturating_add(wait_ms) {
            return self.end_ticket(now_ms, ticket, CallbackEnd::Expired);
        }
        if now_ms >= callback.due_ms
            && let Some(row) = self.caller_mut(ticket).map(Caller::ticket_mut)
            && std::mem::take(&mut row.is_aside)
        {
            self.dirty.insert(RowKey::Caller(ticket));
        }
        self.review_ticket(now_ms, ticket);
    }

    fn end_ticket(&mut self, now_ms: u64, ticket: CallRef, end: CallbackEnd) {
        if let Some(CallerRow { queue, caller, callback: Some(callback), .. }) =
            self.table.caller(ticket).cloned()
        {
            let event = QueueEvent::Callback { queue, call: callback.asked_in, caller, end };
            self.out.push_back(Output::Event(event));
        }
        self.take_reports(now_ms, vec![(ticket, CallReport::Over)]);
    }
}

fn state_of(waiting: WaitingCaller) -> CallReport {
    CallReport::State(waiting.into())
}
