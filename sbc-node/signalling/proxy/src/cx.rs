//! All that the proxy's operations share, and the responses that the proxy makes itself.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use super::answered_calls::AnsweredCalls;
use super::directory::Directory;
use super::moved::MovedParties;
use super::pings::Pings;
use super::recent::Recent;
use crate::contract::{Event, Output, Proxied, ProxyStats, ResolveId, SendToken, WallClock};
use crate::grounds::Grounds;
use crate::net::Flow;
use crate::redact;
use crate::routing::{Reject, RejectCause, Routing, Trunk};
use crate::rules::{self, RuleDirection};
use crate::sip::{self, Builder, HeaderName, Message, Method};
use crate::timer::TimerWheel;
use crate::transaction::{PROXY_TOKEN, TransactionLayer};

/// Marks a resolution or a request for capacity as the proxy's.
const QUERY: u64 = 1 << 60;
const FORK_BITS: u32 = 8;
/// Begins the To tag of the proxy's own responses.
const TAG_PREFIX: &str = "pxy";

/// Names a fork of a response context in transactions, timers and queries to the edge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ticket(u64);

impl Ticket {
    pub(super) fn new(context: u64, fork: usize) -> Ticket {
        debug_assert!(fork < 1 << FORK_BITS);
        Ticket(context << FORK_BITS | fork as u64)
    }

    pub(super) fn context(self) -> u64 {
        self.0 >> FORK_BITS
    }

    pub(super) fn fork(self) -> usize {
        usize::from(self.0.to_le_bytes()[0])
    }

    pub(super) fn query(self) -> ResolveId {
        ResolveId(QUERY | self.0)
    }

    /// `None` for the query of another part, each of which has a higher bit or none.
    pub(super) fn of_query(id: ResolveId) -> Option<Ticket> {
        (id.0 / QUERY == 1).then_some(Ticket(id.0 % QUERY))
    }

    pub(super) fn send_token(self) -> SendToken {
        SendToken(PROXY_TOKEN | self.0)
    }

    pub(super) fn of_send_token(token: SendToken) -> Ticket {
        Ticket(token.0 & !PROXY_TOKEN)
    }
}

/// The proxy's own failure response to a request that it does not forward.
#[derive(Debug)]
pub struct Refusal {
    pub status: u16,
    /// The reason phrase; empty for the usual one.
    pub(crate) reason: &'static str,
    pub(crate) header: Option<(HeaderName, String)>,
    /// No response is sent.
    pub is_silent: bool,
    /// The cause, if routing or a limit has refused it.
    pub cause: Option<RejectCause>,
    pub about: Box<Grounds>,
    /// Otherwise the cause as a phrase for operators.
    pub why: &'static str,
}

impl Refusal {
    pub(super) fn new(status: u16, why: &'static str) -> Box<Refusal> {
        Box::new(Refusal {
            status,
            reason: "",
            header: None,
            is_silent: false,
            cause: None,
            about: Box::default(),
            why,
        })
    }

    pub(super) fn with(
        status: u16,
        why: &'static str,
        name: HeaderName,
        value: String,
    ) -> Box<Refusal> {
        Box::new(Refusal { header: Some((name, value)), ..*Refusal::new(status, why) })
    }

    pub(super) fn of(reject: Reject) -> Box<Refusal> {
        Box::new(Refusal {
            status: reject.status,
            reason: reject.reason,
            header: reject.retry_after_s.map(|wait| (HeaderName::RetryAfter, wait.to_string())),
            is_silent: reject.silent,
            cause: Some(reject.cause),
            about: reject.about,
            why: "",
        })
    }
}

/// A request that the proxy has refused, for the shard to report.
#[derive(Debug)]
pub struct RefusalReport {
    pub flow: Flow,
    pub request: Message,
    pub refusal: Box<Refusal>,
    pub response: Option<Bytes>,
}

/// The results of the operations, apart from the messages of the transaction layer.
#[derive(Default)]
pub(super) struct Outbox {
    pub(super) outputs: VecDeque<Output>,
    pub(super) refusals: VecDeque<RefusalReport>,
    pub(super) stats: ProxyStats,
}

/// The part of its shard that the proxy needs while it handles an input.
pub struct ShardView<'a> {
    pub now: Instant,
    pub clock: WallClock,
    pub routing: &'a mut Routing,
    pub is_draining: bool,
}

pub(super) struct Cx<'a> {
    pub now: Instant,
    pub(super) clock: WallClock,
    pub(super) routing: &'a mut Routing,
    pub(super) is_draining: bool,
    pub(super) directory: &'a Directory,
    pub(super) txn: &'a mut TransactionLayer<Ticket>,
    pub(super) timers: &'a mut TimerWheel<Ticket>,
    pub(super) outbox: &'a mut Outbox,
    pub(super) recent: &'a mut Recent,
    pub(super) moved: &'a mut MovedParties,
    pub(super) answered: &'a mut AnsweredCalls,
    pub(super) pings: &'a mut Pings,
}

impl Cx<'_> {
    /// Begins a response of the proxy itself. A repeated request gets the same To tag (RFC 3261 §8.2.7).
    pub(super) fn own_response(
        &self,
        flow: &Flow,
        request: &Message,
        status: u16,
        reason: &str,
    ) -> Builder {
        let tag = format!("{TAG_PREFIX}{:016x}", self.directory.signer.tag(request));
        let mut out = sip::response(request, status, reason, Some(&tag), Some(flow.remote));
        let product = &self.directory.config.product;
        if !product.is_empty() {
            out.header(HeaderName::Server, &**product);
        }
        out
    }

    /// A message after the header rules of the trunk that has sent it; `None` if they change nothing.
    pub(super) fn apply_inbound_rules(&self, flow: &Flow, message: &Message) -> Option<Message> {
        if self.directory.config.rules.is_empty() {
            return None;
        }
        let trunk = self.routing.identify(flow).map(|trunk| &**trunk);
        let changed = rules::apply(self.directory.rules(trunk, RuleDirection::In), message)?;
        Some(changed.message)
    }

    /// Whether an ACK belongs to a response of the proxy itself.
    pub(super) fn acknowledges_own_response(&self, ack: &Message) -> bool {
        let number = ack.to_tag().and_then(|tag| tag.strip_prefix(TAG_PREFIX));
        number.is_some_and(|hex| u64::from_str_radix(hex, 16) == Ok(self.directory.signer.tag(ack)))
    }

    /// Sends a response without a transaction. An ACK gets none.
    pub(super) fn answer_statelessly(&mut self, flow: &Flow, request: &Message, response: Bytes) {
        if request.method() != Some(&Method::Ack) {
            self.txn.answer_apart(flow, request, response);
        }
    }

    /// The refusal of a request for which a table has no room.
    pub(super) fn overload(&mut self) -> Box<Refusal> {
        self.outbox.stats.overloaded += 1;
        let wait = self.txn.config().retry_after_secs.to_string();
        let why = "the proxy has as many transactions as it may";
        Refusal::with(503, why, HeaderName::RetryAfter, wait)
    }

    /// Reports the final response to a request, if that is an INVITE outside a dialog.
    pub(super) fn report_outcome(
        &mut self,
        request: &Message,
        source: &Trunk,
        route: Option<Arc<str>>,
        target: Option<Arc<str>>,
        status: u16,
    ) {
        if request.method() != Some(&Method::Invite) || request.to_tag().is_some() {
            return;
        }
        let outcome = Proxied {
            call_id: request.header(HeaderName::CallId).unwrap_or("").into(),
            from: redact::uri(request.from().map_or("", |from| from.uri_str)).into(),
            to: redact::uri(request.to().map_or("", |to| to.uri_str)).into(),
            source: source.name().clone(),
            route,
            target,
            status,
        };
        self.outbox.outputs.push_back(Output::Event(Event::Proxied(Box::new(outcome))));
    }
}
