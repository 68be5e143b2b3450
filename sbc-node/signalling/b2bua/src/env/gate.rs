//! The paused calls of a shard, and the events that wait for them. `calls/gate.rs` has the rules.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use hashbrown::HashSet;

use super::{Env, Purpose, Timer};
use crate::call::{CallKey, CallTimer, PhoneParty, Step};
use crate::call_id::CallId;
use crate::contract::{AdoptMode, Input, ReplicatedCall, StoreId};
use crate::env::dialog_table::DialogTable;
use crate::net::{Flow, SendError};
use crate::registrar::PhoneMove;
use crate::sip::Message;
use crate::transaction::ClientId;

/// The most SIP messages that wait in one shard. Further ones are dropped, like datagrams.
const MESSAGES_MAX: usize = 16_384;
/// The most events of all kinds. It leaves room for the answer to everything that a shard's calls have asked for.
const EVENTS_MAX: usize = 262_144;

/// An event that has reached the gate while its call was paused, or its address in transit.
#[derive(Debug)]
pub enum Deferred {
    Input(Input),
    Message(Box<DeferredMessage>),
    /// The end of a connection, with our requests that were open on it. The registrar has had it already.
    ConnClosed(Flow, Vec<ClientId>),
    FailedWrite(StoreId),
    FailedRequest(Purpose, Option<SendError>),
    Transfer(Step),
    PhoneMoved(CallKey, PhoneParty, Box<PhoneMove>),
}

#[derive(Debug)]
pub struct DeferredMessage {
    pub(crate) flow: Flow,
    pub(crate) message: Message,
    pub(crate) received_at: Instant,
    /// Another node has received it.
    pub(crate) is_passed_on: bool,
    /// It came by a connection that has not ended.
    pub(crate) is_connected: bool,
}

#[derive(Debug, Default)]
pub struct Gate {
    paused: HashSet<CallKey>,
    /// Oldest first.
    backlog: VecDeque<Deferred>,
    messages: usize,
    /// The calls of other nodes that have come before their addresses. The dialogs table bounds them.
    pub(crate) adoptions: BTreeMap<CallId, (Box<ReplicatedCall>, AdoptMode)>,
    /// A replay of the backlog was requested.
    is_opening: bool,
    /// From that request until the end of the replay, no timeout of a call fires, because the ACK or response that
    /// it waits for may be in the backlog.
    pub(crate) holds_deadlines: bool,
    /// The node hangs up its calls to stop, so their messages cannot wait for an address any more.
    pub(crate) is_stopping: bool,
    /// The time of arrival of the SIP message that is being replayed.
    pub(crate) replayed_message_received_at: Option<Instant>,
}

impl Gate {
    #[inline]
    pub fn has_paused(&self) -> bool {
        !self.paused.is_empty()
    }

    #[inline]
    pub(crate) fn is_paused(&self, call: CallKey) -> bool {
        self.has_paused() && self.paused.contains(&call)
    }

    /// Whether a transaction belongs to a paused call.
    pub(crate) fn is_owner_paused(&self, purpose: Purpose, dialogs: &DialogTable) -> bool {
        let call = match purpose {
            Purpose::Invite { call, .. }
            | Purpose::Signing(call, _)
            | Purpose::Exchange { call, .. } => Some(call),
            Purpose::Recorder(id) => dialogs.call_of_recorder(id),
            Purpose::Relay { .. }
            | Purpose::Subscription { .. }
            | Purpose::Probe(_)
            | Purpose::Registration(_)
            | Purpose::ForwardedRegister(_)
            | Purpose::Ping(_)
            | Purpose::Notify { .. }
            | Purpose::UnsolicitedMwi(_)
            | Purpose::StoredMessage(_)
            | Purpose::Stray => None,
        };
        call.is_some_and(|call| self.is_paused(call))
    }

    pub(crate) fn pause(&mut self, call: CallKey) {
        self.paused.insert(call);
    }

    /// Returns whether the call was paused. Its events and timers wait until [`Gate::open`].
    pub(crate) fn resume(&mut self, call: CallKey) -> bool {
        self.paused.remove(&call)
    }

    pub(crate) fn defer(&mut self, event: Deferred) {
        let is_message = matches!(event, Deferred::Message(_));
        if self.backlog.len() < EVENTS_MAX && !(is_message && self.messages >= MESSAGES_MAX) {
            self.messages += usize::from(is_message);
            self.backlog.push_back(event);
        }
    }

    /// Requests a replay of the backlog, and then of the due timers, at the end of the current input.
    pub(crate) fn open(&mut self) {
        self.is_opening = true;
        self.holds_deadlines = true;
    }

    /// The events to offer again, oldest first; `None` unless the gate was opened.
    #[inline]
    pub fn take_backlog(&mut self) -> Option<VecDeque<Deferred>> {
        std::mem::take(&mut self.is_opening).then(|| self.empty_backlog())
    }

    #[cold]
    fn empty_backlog(&mut self) -> VecDeque<Deferred> {
        let mut backlog = std::mem::take(&mut self.backlog);
        self.messages = 0;
        let mut closed = HashSet::new();
        for event in backlog.iter_mut().rev() {
            if let Deferred::ConnClosed(flow, _) = event {
                closed.insert(flow.conn);
            } else if let Deferred::Message(deferred) = event {
                deferred.is_connected &= !closed.contains(&deferred.flow.conn);
            }
        }
        // A message may be for one of these calls.
        for (record, mode) in std::mem::take(&mut self.adoptions).into_values().rev() {
            backlog.push_front(Deferred::Input(Input::Adopt { record, mode }));
        }
        backlog
    }

    /// Whether the backlog has the success of a write.
    pub(crate) fn has_commit(&self, write: StoreId) -> bool {
        self.backlog.iter().any(|event| {
            matches!(event, Deferred::Input(Input::Stored { id, replicated: true }) if *id == write)
        })
    }

    /// Whether a SIP message waits, which this node may yet have to pass on.
    pub(crate) fn has_messages(&self) -> bool {
        self.messages > 0
    }

    pub fn is_idle(&self) -> bool {
        self.paused.is_empty() && self.messages == 0 && self.adoptions.is_empty()
    }
}

impl Env {
    /// Fires the due timers of all transactions that belong to no paused call.
    #[inline]
    pub fn run_transaction_timers(&mut self, now: Instant) {
        let Env { txn, node, dialogs, .. } = self;
        txn.handle_tick_unless(now, |purpose| node.gate.is_owner_paused(purpose, dialogs));
    }

    /// The next due timer that belongs to no paused call.
    #[inline]
    pub fn next_timer(&mut self, now: Instant) -> Option<Timer> {
        let gate = &self.node.gate;
        let is_held = |it: Timer| {
            it.what != CallTimer::Subscription && (gate.holds_deadlines || gate.is_paused(it.call))
        };
        self.timers.pop_unless(now, is_held).map(|(_, timer)| timer)
    }

    /// Ends a replay, and lets the timers fire that were due while their calls were paused.
    pub fn release_timers(&mut self) {
        self.node.gate.holds_deadlines = false;
        self.node.gate.replayed_message_received_at = None;
        self.timers.release_held();
        self.txn.release_timers();
    }
}
