//! The inputs and outputs of a gateway.

use std::net::SocketAddr;

use bytes::Bytes;
use sbc_contract::WallClock;
use sbc_contract::net::INTERNAL;
use sbc_contract::sip::{Builder, HeaderName, MAX_FORWARDS, Method};
use sbc_runtime::ports::Origin;
use sbc_stream::ConnectionEvent;
use sbc_table::{NodeMembership, RowUpdates, Write};

use crate::rows::RemoteDialog;

/// The facts of one turn, which all gateways of a node share.
pub(crate) struct Turn<'a> {
    pub(crate) now: WallClock,
    pub(crate) membership: &'a NodeMembership,
    /// The core refuses new requests, so another node must have the connection.
    pub(crate) is_draining: bool,
    pub(crate) updates: &'a RowUpdates,
}

#[derive(Debug)]
pub(crate) enum Input {
    /// A request or a response of the core.
    Sip(Origin, Bytes),
    /// It belongs to the last [`Output::Connect`]. None comes after [`Output::Close`].
    Connection(ConnectionEvent),
    /// Gives the connection up for good, so that other nodes need not wait until this one is declared down.
    Stop,
}

#[derive(Debug)]
pub(crate) enum Output {
    Write(Write),
    Response(Origin, Bytes),
    Request(Box<Request>),
    Connect,
    Send(Bytes),
    /// Ends the connection after the bytes that were sent.
    Close,
}

/// A request for the core. Its response is recognised by `tag` and `seq`.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) method: Method,
    /// The URIs of From and To.
    pub(crate) from: String,
    pub(crate) to: String,
    pub(crate) tag: String,
    pub(crate) seq: u32,
    pub(crate) dialog: Option<RemoteDialog>,
    pub(crate) headers: Vec<(HeaderName, String)>,
    /// With its type.
    pub(crate) body: Option<(&'static str, String)>,
}

impl Request {
    /// The core chooses the Call-ID of a new request, because that decides on the shard.
    pub(crate) fn encode(&self, peer: SocketAddr, new_call_id: &str) -> Bytes {
        let Request { method, from, to, tag, seq, .. } = self;
        let (uri, to, call_id) = match &self.dialog {
            Some(RemoteDialog { call_id, tag }) => {
                (format!("sip:{INTERNAL}"), format!("<{to}>;tag={tag}"), call_id.as_str())
            }
            None => (to.clone(), format!("<{to}>"), new_call_id),
        };
        let mut out = Builder::request(method, uri);
        out.header(HeaderName::Via, format!("SIP/2.0/UDP {peer};branch=z9hG4bK{tag}.{seq}"))
            .header(HeaderName::MaxForwards, MAX_FORWARDS)
            .header(HeaderName::From, format!("<{from}>;tag={tag}"))
            .header(HeaderName::To, to)
            .header(HeaderName::CallId, call_id)
            .header(HeaderName::CSeq, format!("{seq} {}", method.as_str()));
        if *method != Method::Message {
            out.header(HeaderName::Contact, format!("<sip:{peer}>"));
        }
        for (name, value) in &self.headers {
            out.header(*name, value);
        }
        match &self.body {
            Some((content_type, body)) => out.finish_with(content_type, body.as_bytes()),
            None => out.finish(),
        }
    }
}

/// The messages of one direction that have ended on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Results {
    pub(crate) passed: u64,
    pub(crate) failed: u64,
}

impl Results {
    pub(crate) fn count(&mut self, status: u16) {
        if status < 300 { self.passed += 1 } else { self.failed += 1 }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) to_xmpp: Results,
    pub(crate) to_sip: Results,
    /// The stanzas that the gateway has refused itself.
    pub(crate) refused: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Status {
    pub(crate) counts: Counts,
    /// The subscriptions of the whole cluster: those of phones, and those of contacts.
    pub(crate) watchers: usize,
    pub(crate) subscribers: usize,
    pub(crate) is_connected: bool,
    /// The reason why this node has lost the connection or has not got it.
    pub(crate) fault: Option<String>,
}
