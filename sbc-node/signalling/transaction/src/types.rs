//! Types exchanged between the transaction layer and the transaction user (TU).

use std::time::Duration;

use bytes::Bytes;

use crate::ids::Branch;
use crate::net::{Destination, Flow, SendError};
use crate::sip::{Message, Method};

/// The id of a client transaction. Invalid once the transaction has ended, and never used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ClientId {
    pub(super) index: u32,
    pub(super) generation: u32,
}

/// The id of a server transaction. Invalid once the transaction has ended, and never used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ServerId {
    pub(super) index: u32,
    pub(super) generation: u32,
}

impl ServerId {
    /// A placeholder that matches no transaction, for requests that the SBC itself originates.
    pub const NONE: ServerId = ServerId { index: u32::MAX, generation: u32::MAX };
}

/// A request to send in a client transaction. Not for ACK and CANCEL: see
/// [`transmit`](super::TransactionLayer::transmit) and [`cancel`](super::TransactionLayer::cancel).
#[derive(Clone, Debug)]
pub struct ClientRequest<O> {
    /// The receiver of the outcome. The layer only passes it on, in its events.
    pub owner: O,
    /// The branch written into the topmost Via of `data`.
    pub branch: Branch,
    /// The method in the request line of `data`.
    pub method: Method,
    pub dest: Destination,
    /// The whole message.
    pub data: Bytes,
    /// Overrides timer B or F, for a faster failover.
    pub timeout: Option<Duration>,
    /// The policy if `data` is too large for UDP.
    pub large: Large,
}

/// The transport for a request above [`UDP_LIMIT`](super::UDP_LIMIT) whose target is UDP (RFC 3261
/// §18.1.1).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Large {
    /// By UDP nevertheless, in IP fragments.
    #[default]
    Udp,
    /// By TCP to the same address, and again by UDP if the connection fails or no response comes
    /// soon. `sent_by` is our TCP listener for the Via, as `host:port`.
    Tcp { sent_by: Box<str> },
}

/// The table of client transactions is full: fail the request with 503.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too many client transactions")]
pub struct TableFull;

/// The reason why a response was not accepted. The transaction is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RespondError {
    #[error("the transaction has ended")]
    Gone,
    #[error("a final response was sent before")]
    Late,
    /// RFC 4320 §4: a provisional other than 100, or 408, to a non-INVITE request.
    #[error("RFC 4320 forbids this response to a non-INVITE request")]
    Forbidden,
}

/// A report of the layer to the TU.
#[derive(Clone, Debug)]
pub enum Event<O> {
    /// A new request. The TU answers it with [`respond`](super::TransactionLayer::respond): a
    /// non-INVITE within 64*T1, an INVITE at any time (the layer sends the 100).
    ///
    /// `merged`: the same request arrived before by another path; answer 482 (RFC 3261 §8.2.2.2).
    Request { id: ServerId, flow: Flow, message: Message, merged: bool },
    /// The ACK of a 2xx, or one that matches no transaction. Never answered.
    Ack { flow: Flow, message: Message },
    /// A CANCEL for an INVITE without a final response, reported once. The layer answers the
    /// CANCEL; the TU answers the INVITE, with 487 unless it has a better response. The INVITE may
    /// have got an owner since: ask [`TransactionLayer::owner`](super::TransactionLayer::owner).
    Cancelled { id: ServerId, flow: Flow, message: Message },
    /// A response in a client transaction: every provisional one and the first final one; for an
    /// INVITE every 2xx (RFC 6026 §8.4). The layer has already ACKed a non-2xx.
    Response { id: ClientId, owner: O, message: Message },
    /// A 2xx to one of our INVITEs whose transaction has ended: ACK and BYE it. Only some per
    /// second are reported ([`Config::stray_ok_per_sec`](super::Config)), the others are counted.
    StrayOk { flow: Flow, message: Message },
    /// No final response in time (timers B, F, or §9.1 after CANCEL). No other event follows.
    ClientTimeout { id: ClientId, owner: O },
    /// The request or its ACK could not be sent. No other event follows.
    ClientTransportError { id: ClientId, owner: O, error: SendError },
    /// An INVITE's final response got no ACK (timer H), or a non-INVITE got no response in time.
    /// The transaction has ended.
    ServerTimeout { id: ServerId, owner: Option<O> },
    /// A response could not be sent. The transaction goes on (RFC 6026 §8.8).
    ServerTransportError { id: ServerId, owner: Option<O>, error: SendError },
}

/// Counters since the start, and sizes now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    pub clients: usize,
    pub servers: usize,
    /// Requests refused with 503 because the server table is full.
    pub refused_full: u64,
    /// Requests of the TU refused because the client table is full.
    pub refused_clients: u64,
    /// Repeated requests, which were absorbed or got the stored response.
    pub request_retransmissions: u64,
    /// Requests and ACKs that we retransmitted.
    pub sent_retransmissions: u64,
    /// Responses that match no transaction.
    pub stray_responses: u64,
    /// Messages without a usable Via or CSeq.
    pub unusable: u64,
}

/// The server transaction of a request that another node received.
#[derive(Clone, Debug)]
pub struct AdoptedServer {
    /// The flow of the request. If its connection ended with the old node, `conn` is `None` and the
    /// response uses a new one (RFC 3261 §18.2.2).
    pub flow: Flow,
    pub request: Message,
    /// The last provisional response; empty if none was sent.
    pub provisional: Bytes,
}

/// Whether the transport of a destination is reliable.
pub(super) fn is_reliable(dest: &Destination) -> bool {
    match dest {
        Destination::Flow(flow) => flow.transport.is_reliable(),
        Destination::Target { target, .. } => target.transport.is_reliable(),
    }
}
