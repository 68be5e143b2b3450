//! A session of this node, with the part of its state that no other node needs.

use std::time::{Duration, Instant};

use sbc_base::backoff::Backoff;
use sbc_contract::WallClock;
use sbc_contract::call_id::CallId;

use crate::calls::{Calls, step_ms};
use crate::contract::Ticket;
use crate::route::Route;
use crate::session::Session;

/// The pause after a request has failed on every route.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(16));
/// The longest time that a pending end holds the reports back, since a peer can prolong a transfer. It exceeds the
/// longest `accept-time`.
const END_PENDING_MAX: Duration = Duration::from_secs(65);

pub(super) struct Entry {
    pub(super) session: Session,
    pub(super) exchange: Exchange,
    /// Set until the party that has asked for the session has its reply. The session has no row before that.
    pub(super) query: Option<CreditQuery>,
    /// The routes that have failed since the last answer or pause.
    pub(super) tried: Vec<Route>,
    pauses: u32,
    pub(super) paused_until: Option<Instant>,
    /// The end of the wait for credit that is due. The call then ends with its grant.
    pub(super) waits_until: Option<Instant>,
    /// A takeover or a lost lease may have delayed the next renewal.
    pub(super) is_behind: bool,
    /// It was read from a row, and not begun by this node.
    pub(super) is_claimed: bool,
    /// Its row has named this node as the owner.
    pub(super) has_row: bool,
    /// The time at which this node stops trying the last report.
    pub(super) gives_up_at: Option<Instant>,
    /// Set while the end of the call is pending: the time at which the reports go on anyway.
    pub(super) end_pending_until: Option<Instant>,
    /// The clock of the session's times.
    clock: WallClock,
}

/// The state of the session's open request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Exchange {
    None,
    /// It waits until the row has it.
    Opened(Route),
    Sent {
        route: Route,
        slow_at: Instant,
    },
}

#[derive(Clone, Copy, Debug)]
pub(super) struct CreditQuery {
    pub(super) asker: Asker,
    pub(super) asked_at: Instant,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Asker {
    Core(Ticket),
    Gateway(u64),
}

impl Entry {
    pub(super) fn new(session: Session, clock: WallClock) -> Entry {
        Entry {
            session,
            exchange: Exchange::None,
            query: None,
            tried: Vec::new(),
            pauses: 0,
            paused_until: None,
            waits_until: None,
            is_behind: false,
            is_claimed: false,
            has_row: false,
            gives_up_at: None,
            end_pending_until: None,
            clock,
        }
    }

    /// Every route has failed.
    pub(super) fn pause(&mut self, now: Instant) {
        self.tried.clear();
        self.paused_until = Some(now + RETRY.nth(self.pauses));
        self.pauses = self.pauses.saturating_add(1);
    }

    /// A server has answered.
    pub(super) fn end_failures(&mut self) {
        self.tried.clear();
        self.pauses = 0;
        self.waits_until = None;
    }

    /// The node cannot renew the credit now, so the wait for it begins again later.
    pub(super) fn fall_behind(&mut self) {
        self.is_behind = true;
        self.waits_until = None;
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
        if let Some(report) = calls.get(CallId(session.call)).map(|call| call.report(now)) {
            session.follow_answer(&report);
        }
        let Some(call) = calls.of(session) else { return };
        let report = call.report(now);
        session.call = call.id.0;
        session.unheard_since_ms = report.unheard_since_ms;
        let until = self.end_pending_until.unwrap_or(now.at + END_PENDING_MAX);
        self.end_pending_until = report.is_end_pending.then_some(until);
        session.is_end_pending = report.is_end_pending && now.at < until;
        // An end that breaks the silence counts only once it is sure.
        if report.end.is_none() || report.silent_since_ms.is_some() {
            session.note_silence(report.silent_since_ms, now.unix_ms);
        }
    }
}
