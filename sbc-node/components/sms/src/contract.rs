//! The inputs and outputs of a gateway.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use sbc_config::interconnect::SmscConfig;
use sbc_contract::net::INTERNAL;
use sbc_contract::sip::{Builder, HeaderName, MAX_FORWARDS, Method, push_escaped};
use sbc_contract::{Cdr, RETURN_PATH_HEADER};
pub use sbc_runtime::ports::Origin;
use sbc_runtime::text_credit::{TextCharge, TextDebit};
pub use sbc_table::NodeMembership;
use sbc_table::{RowUpdates, Write};

use crate::short_message::Incoming;

/// A connection to the SMSC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Line {
    /// That of the transceiver or the transmitter.
    Main,
    Receiver,
}

#[derive(Debug)]
pub enum Input {
    Rows(RowUpdates),
    /// A request or a response of the core.
    Sip(Origin, Bytes),
    /// These three belong to the last [`Output::Connect`] of a line. None comes after [`Output::Close`].
    Connected(Line),
    Received(Line, Bytes),
    /// A connection has failed or ended, for this reason.
    Closed(String),
    /// The answer to the [`Output::Debit`] with this name. The error is a SIP status.
    Debited(String, Result<Option<TextDebit>, u16>),
    /// Ends the bind in good order, and binds again by these settings.
    Configure(Box<SmscConfig>),
    /// Ends the bind in good order and for good, so that other nodes need not wait until this one is declared
    /// down.
    Stop,
}

#[derive(Debug)]
pub enum Output {
    Write(Write),
    /// It may be lost, like a datagram.
    Response(Origin, Bytes),
    /// It may be lost too.
    Request(Request),
    Connect(Line),
    Send(Line, Bytes),
    /// Ends all connections after the bytes that were sent.
    Close,
    /// It must be answered.
    Debit(String, TextCharge),
    /// The price of so many parts.
    Refund(TextDebit, u32),
    /// After a takeover it may come again, with the same id.
    Record(Box<Cdr>),
}

/// A MESSAGE for the routes of the trunk, or a receipt for its sender.
#[derive(Debug)]
pub struct Request {
    pub(crate) peer: SocketAddr,
    /// The tag of From, by which the response is recognised.
    pub(crate) tag: String,
    pub(crate) message: Incoming,
}

impl Request {
    /// The core chooses the Call-ID, because that decides on the shard.
    pub fn encode(&self, call_id: &str) -> Bytes {
        let Request { peer, tag, message } = self;
        let uri = |user: &str, host: IpAddr| {
            let mut uri = "sip:".to_owned();
            push_escaped(&mut uri, if user.is_empty() { "anonymous" } else { user });
            format!("{uri}@{host}")
        };
        let to = uri(&message.to, INTERNAL.ip());
        let mut out = Builder::request(&Method::Message, &*to);
        out.header(HeaderName::Via, &*format!("SIP/2.0/UDP {peer};branch=z9hG4bK{tag}"))
            .header(HeaderName::MaxForwards, MAX_FORWARDS)
            .header(HeaderName::From, &*format!("<{}>;tag={tag}", uri(&message.from, peer.ip())))
            .header(HeaderName::To, &*format!("<{to}>"))
            .header(HeaderName::CallId, call_id)
            .header(HeaderName::CSeq, "1 MESSAGE");
        if let Some(path) = &message.return_path {
            out.other(RETURN_PATH_HEADER, path.as_str());
        }
        out.finish_with(&message.content_type, message.body.as_bytes())
    }
}

/// The number of messages with each delivery status on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeliveryCounts {
    pub submitted: u64,
    pub delivered: u64,
    pub failed: u64,
    pub received: u64,
    pub dropped: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub counts: DeliveryCounts,
    /// The messages of the whole cluster that wait for the SMSC.
    pub waiting_out: usize,
    /// Those that wait for their user, with receipts.
    pub waiting_in: usize,
    pub is_bound: bool,
    /// The reason why this node has lost the bind or has not got it.
    pub fault: Option<String>,
}
