//! Requests inside a call that wait for their final response.

use bytes::Bytes;

use crate::media::Side;
use crate::net::Flow;
use crate::sip::{MAX_FORWARDS, Message, Method};
use crate::transaction::{ClientId, ServerId};

/// A transaction that crosses from one leg to the other, or our own on one leg.
#[derive(Debug)]
pub(crate) struct Exchange {
    pub(crate) number: u16,
    pub(crate) method: Method,
    /// The side that our request went to.
    pub(crate) to: Side,
    /// The fork whose dialog it belongs to, during set-up.
    pub(crate) fork: u8,
    /// The peer's request that it serves; `None` for our own requests.
    pub(crate) pending: Option<PendingRequest>,
    pub(crate) client: Option<ClientId>,
    /// CSeq of our request.
    pub(crate) client_seq: u32,
    pub(crate) kind: ExchangeKind,
    /// The number of challenges answered.
    pub(crate) challenges: u8,
    /// The request as sent, kept where the peer may challenge it.
    pub(crate) sent: Option<Bytes>,
}

/// A request inside a dialog, or outside any, whose sender waits for our response.
#[derive(Debug)]
pub(crate) struct PendingRequest {
    pub(crate) server: ServerId,
    pub(crate) request: Message,
    pub(crate) flow: Flow,
}

impl PendingRequest {
    /// The status to relay for a final response of the other side. RFC 4320 §4.2 forbids 408 for
    /// anything but INVITE.
    pub(crate) fn relayed_status(&self, status: u16) -> u16 {
        match status {
            408 if self.request.method() != Some(&Method::Invite) => 504,
            status => status,
        }
    }

    /// A copy, to answer the request after the original was handed on.
    pub(crate) fn again(&self) -> PendingRequest {
        PendingRequest { server: self.server, request: self.request.clone(), flow: self.flow }
    }
}

/// The purpose of an exchange, besides relaying a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ExchangeKind {
    /// No special purpose: headers and body are relayed.
    Plain,
    /// Our own BYE.
    Bye,
    /// Carries an offer (or asks for one, `offered == false`, re-INVITE only).
    Session { offered: bool },
    /// Our own refresh of the session timer, or the re-INVITE after taking the call over.
    Refresh,
    /// PRACK to a fork. It is our own when leg A does not support 100rel.
    Prack { offered: bool },
}

/// The sender of the pending offer, from the point of view of one side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OpenOffer {
    /// That side itself.
    Theirs,
    /// The SBC, on its own or on behalf of the other side.
    Ours,
}

impl OpenOffer {
    /// Translates the sender of an offer into the point of view of `side`.
    pub(crate) fn of(maker: Side, side: Side) -> Self {
        if maker == side { OpenOffer::Theirs } else { OpenOffer::Ours }
    }
}

/// A request to send inside a call.
pub(crate) struct Request {
    pub(crate) to: Side,
    /// The fork whose dialog it belongs to, during set-up.
    pub(crate) fork: u8,
    pub(crate) method: Method,
    pub(crate) kind: ExchangeKind,
    pub(crate) pending: Option<PendingRequest>,
    pub(crate) max_forwards: u8,
}

impl Request {
    /// A request that the SBC originates, not on behalf of a peer.
    pub(crate) fn own(to: Side, method: Method, kind: ExchangeKind) -> Self {
        Request { to, fork: 0, method, kind, pending: None, max_forwards: MAX_FORWARDS }
    }
}
