//! Requests inside a call that wait for their final response.

use std::time::{Duration, Instant};

use bytes::Bytes;
use smallvec::SmallVec;

use super::leg::slot;
use crate::contract::{EndCause, StoreId};
use crate::invite_dialog::{OpenOffer, SentRequest};
use crate::media::Side;
use crate::net::{ConnId, Flow};
use crate::sip::{Message, Method};
use crate::transaction::ServerId;

/// A transaction that crosses from one leg to the other, or our own on one leg.
#[derive(Debug)]
pub(crate) struct Exchange {
    pub(crate) number: u16,
    /// The side that our request went to.
    pub(crate) to: Side,
    /// The fork whose dialog it belongs to, during set-up.
    pub(crate) fork: u8,
    /// The peer's request that it serves; `None` for our own requests.
    pub(crate) pending: Option<PendingRequest>,
    pub(crate) kind: ExchangeKind,
    pub(crate) request: SentRequest,
    /// The peer's connection by which the request was sent, if the leg had one.
    pub(crate) conn: Option<ConnId>,
    /// The call was paused after the request was sent over a reliable transport. The node may have closed that
    /// connection when it lost its address, so a transport error causes one more attempt instead of a 503.
    pub(crate) was_paused: bool,
}

impl Exchange {
    /// Whether a peer's request with this transaction waits for the exchange.
    pub(crate) fn serves(&self, server: ServerId) -> bool {
        self.pending.as_ref().is_some_and(|pending| pending.server == server)
    }
}

/// A re-INVITE or UPDATE whose next step waits for a commit: see `in_dialog/commit.rs`.
#[derive(Debug)]
pub(crate) struct HeldChange {
    pub(crate) from: Side,
    pub(crate) pending: PendingRequest,
    pub(crate) step: HeldStep,
    /// `None` only while its record is made.
    pub(crate) store: Option<StoreId>,
}

/// The message that waits for a commit.
#[derive(Debug)]
pub(crate) enum HeldStep {
    /// The request for the other side.
    Offer { method: Method, offer: Option<Bytes> },
    /// The 2xx for the sender.
    Answer { status: u16, data: Bytes },
}

/// The 200 to a BYE, which waits for a commit: see `calls/bye.rs`.
#[derive(Debug)]
pub(crate) struct ByeAnswer {
    pub(crate) to: Side,
    pub(crate) pending: PendingRequest,
    pub(crate) wait: Duration,
    /// `None` until the call is written.
    pub(crate) store: Option<StoreId>,
}

/// The outcome of an exchange after which the call cannot go on.
pub(crate) struct SessionFailure {
    pub(crate) cause: EndCause,
    /// The Reason header of our BYEs.
    pub(crate) reason: String,
}

/// A 2xx with an offer, to an INVITE of the node before us, whose ACK has to wait.
#[derive(Debug)]
pub(crate) struct HeldAck {
    pub(crate) side: Side,
    pub(crate) ok: Message,
    pub(crate) wait: AckWait,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AckWait {
    /// Another offer is open. The call has not taken this one yet.
    Offer,
    /// The call has taken the offer, and writes its result.
    Write(StoreId),
    Over,
}

/// The write by which the next node knows that a peer may have changed its SDP in an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RefreshWrite {
    /// The write has yet to begin.
    Due,
    Awaited(StoreId),
    /// Nothing holds the re-INVITE back.
    Over,
}

/// The exchanges of a call.
#[derive(Debug, Default)]
pub(crate) struct Exchanges {
    open: SmallVec<Box<Exchange>, 1>,
    next: u16,
    /// A call has one open offer at most.
    pub(crate) held: Option<Box<HeldChange>>,
    pub(crate) bye_answer: Option<Box<ByeAnswer>>,
    pub(crate) held_ack: Option<Box<HeldAck>>,
    /// For each leg, its last re-INVITE or UPDATE that was in a record and has its final response. If that
    /// gets lost, the next node must not leave the request unanswered, or take it for a new one.
    pub(crate) answered: [Option<Box<PendingRequest>>; 2],
    /// For each leg, the write that a refresh by re-INVITE waits for.
    pub(crate) before_refresh: [Option<RefreshWrite>; 2],
}

impl Exchanges {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Exchange> {
        self.open.iter().map(|exchange| &**exchange)
    }

    pub(crate) fn len(&self) -> usize {
        self.open.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Whether a peer's request with this transaction waits for the other side or for a commit.
    pub(crate) fn serves(&self, server: ServerId) -> bool {
        self.iter().any(|exchange| exchange.serves(server))
            || self.held.as_ref().is_some_and(|held| held.pending.server == server)
            || self.bye_answer.as_ref().is_some_and(|answer| answer.pending.server == server)
    }

    pub(crate) fn note_answered(&mut self, side: Side, pending: PendingRequest) {
        if matches!(pending.request.method(), Some(Method::Invite | Method::Update)) {
            self.answered[slot(side)] = Some(Box::new(pending));
        }
    }

    /// The number for a new exchange.
    pub(crate) fn next_number(&mut self) -> u16 {
        self.next = self.next.wrapping_add(1);
        self.next
    }

    pub(crate) fn push(&mut self, exchange: Box<Exchange>) {
        self.open.push(exchange);
    }

    pub(crate) fn take(&mut self, number: u16) -> Option<Box<Exchange>> {
        let at = self.open.iter().position(|exchange| exchange.number == number)?;
        Some(self.open.swap_remove(at))
    }

    pub(crate) fn take_all(&mut self) -> SmallVec<Box<Exchange>, 1> {
        std::mem::take(&mut self.open)
    }

    /// The time at which a re-INVITE has to be cancelled.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.iter().filter_map(|exchange| exchange.request.deadline()).min()
    }

    /// The number of a re-INVITE whose deadline has passed.
    pub(crate) fn overdue(&self, now: Instant) -> Option<u16> {
        let is_overdue = |e: &&Exchange| e.request.deadline().is_some_and(|at| at <= now);
        self.iter().find(is_overdue).map(|exchange| exchange.number)
    }

    /// The sender of a request that holds an offer or INVITE open on the leg of `side`. Our own one
    /// on the other leg counts only if `crosses` is set.
    pub(crate) fn open_offer(&self, side: Side, crosses: bool) -> Option<OpenOffer> {
        if let Some(held) = &self.held {
            return Some(if held.from == side { OpenOffer::Theirs } else { OpenOffer::Ours });
        }
        if let Some(held) = self.held_ack.as_ref().filter(|held| held.wait != AckWait::Offer) {
            return Some(if held.side == side { OpenOffer::Theirs } else { OpenOffer::Ours });
        }
        let open = self.iter().find(|exchange| {
            let reaches = exchange.to == side || crosses;
            match exchange.kind {
                ExchangeKind::Session { .. } => exchange.pending.is_some() || reaches,
                // Our own UPDATE carries no SDP.
                ExchangeKind::Refresh => exchange.request.is_invite() && reaches,
                ExchangeKind::Prack { offered } => offered,
                ExchangeKind::Plain | ExchangeKind::Bye | ExchangeKind::KeyFrame => false,
            }
        })?;
        let is_theirs = open.pending.is_some() && open.to != side;
        Some(if is_theirs { OpenOffer::Theirs } else { OpenOffer::Ours })
    }
}

/// A request inside a dialog, or outside any, whose sender waits for our response.
#[derive(Debug)]
pub struct PendingRequest {
    pub(crate) server: ServerId,
    pub(crate) request: Message,
    pub(crate) flow: Flow,
}

impl PendingRequest {
    pub(crate) fn is_invite(&self) -> bool {
        self.request.method() == Some(&Method::Invite)
    }

    /// The status to relay for a final response of the other side. RFC 4320 §4.2 forbids 408 for
    /// anything but INVITE.
    pub(crate) fn relayed_status(&self, status: u16) -> u16 {
        match status {
            408 if !self.is_invite() => 504,
            status => status,
        }
    }

    /// A copy, to answer the request after the original was handed on.
    pub(crate) fn again(&self) -> PendingRequest {
        PendingRequest { server: self.server, request: self.request.clone(), flow: self.flow }
    }
}

/// The purpose of an exchange, besides relaying a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExchangeKind {
    /// No special purpose: headers and body are relayed.
    Plain,
    /// Our own BYE.
    Bye,
    /// Our own INFO that asks for a key frame.
    KeyFrame,
    /// Carries an offer (or asks for one, `offered == false`, re-INVITE only).
    Session { offered: bool },
    /// Our own refresh of the session timer, or the re-INVITE after taking the call over.
    Refresh,
    /// PRACK to a fork. It is our own when leg A does not support 100rel.
    Prack { offered: bool },
}

/// A request to send inside a call.
pub(crate) struct Request<'m> {
    pub(crate) to: Side,
    /// The fork whose dialog it belongs to, during set-up.
    pub(crate) fork: u8,
    pub(crate) method: Method,
    pub(crate) kind: ExchangeKind,
    /// The request of the other side that this one relays. Its headers cross.
    pub(crate) pending: Option<PendingRequest>,
    /// Another message of the other side whose headers cross.
    pub(crate) crossing: Option<&'m Message>,
}

impl Request<'_> {
    /// A request that the SBC originates, not on behalf of a peer.
    pub(crate) fn own(to: Side, method: Method, kind: ExchangeKind) -> Self {
        Request { to, fork: 0, method, kind, pending: None, crossing: None }
    }
}
