//! A session of this node, with the part of its state that no other node needs.

use std::time::Instant;

use sbc_core::call_id::CallId;
use sbc_core::contract::WallClock;

use crate::calls::{Calls, step_ms};
use crate::contract::Ticket;
use crate::session::Session;

pub(super) struct Entry {
    pub(super) session: Session,
    pub(super) exchange: Exchange,
    /// Its row has named this node as the owner.
    pub(super) has_row: bool,
    /// The time at which this node stops trying the last report.
    pub(super) gives_up_at: Option<Instant>,
    /// The clock of the session's times.
    clock: WallClock,
}

/// The state of the session's open request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exchange {
    /// There is none, or no server has got it.
    None,
    /// The first request is under way, and the core waits for its result.
    Initial(Ticket),
    /// It is due, and a server may have got it before, perhaps from another node.
    Unsure,
    Sent {
        has_failed: bool,
    },
    /// It has had no answer.
    Failed {
        again_at: Instant,
    },
}

impl Exchange {
    /// Whether the last request that has ended has had no answer.
    pub(super) fn is_failing(self) -> bool {
        matches!(self, Exchange::Failed { .. } | Exchange::Sent { has_failed: true })
    }
}

impl Entry {
    pub(super) fn new(session: Session, exchange: Exchange, clock: WallClock) -> Entry {
        Entry { session, exchange, has_row: false, gives_up_at: None, clock }
    }

    /// Must be called before the session gets a time.
    pub(super) fn follow_clock(&mut self, now: WallClock) {
        if let Some(step_ms) = step_ms(self.clock, now) {
            self.session.shift(step_ms);
            self.clock = now;
        }
    }

    /// Takes the answer, the transfers and the silence of the call from its latest report.
    pub(super) fn follow_call(&mut self, calls: &Calls, now: WallClock) {
        let session = &mut self.session;
        if session.ended_ms().is_some() {
            return;
        }
        if session.answered.is_none() {
            let call = calls.get(CallId(session.call));
            let answered = call.and_then(|call| call.report(now).answered);
            session.answered = answered.map(|(at_ms, [_, b])| (at_ms, b.to_string()));
        }
        let Some(call) = calls.of(session) else { return };
        let report = call.report(now);
        session.call = call.id.0;
        session.note_silence(report.silent_since_ms, report.end.map_or(now.unix_ms, |it| it.at_ms));
    }
}
