//! The SIP proxy of one shard (RFC 3261 §16), without sockets and clocks.
//!
//! It replicates nothing: all that a later message needs travels in signed tokens, so any node with the key
//! continues any dialog. Only moved parties, open CDRs and NAT pings are known to this node alone.
//! `docs/reference/proxy.md` has its rules.
//!
//! The proxy has a transaction layer of its own, and shares routing and the guard with the B2BUA. `shard/proxied.rs` of
//! `sbc-core` gives it the messages of its interfaces, whose Call-ID alone chooses the shard. A branch is a keyed hash of
//! the request and its target. The tokens in Via, Record-Route and Path carry the flows, so their layouts are a stable
//! format. Only `next_hop.rs` makes the destination of a request, which keeps the proxy from being an open relay.
//!
//! ```text
//! proxy.message(view, flow, message, None)  // or another input
//! while let Some(output) = proxy.poll() { … }
//! while let Some(report) = proxy.poll_refusal() { … }
//! proxy.deadline()                        // when to call proxy.tick(view)
//! ```
//!
//! | file | |
//! |---|---|
//! | `context.rs`, `fork.rs`, `failure.rs` | a request's targets, its timers, CANCEL and the best response |
//! | `forward.rs` | the copy of a request, with Via, Record-Route and Path |
//! | `response.rs` | responses without a transaction |
//! | `inherited.rs` | calls with several branches that another node has begun |
//! | `request.rs`, `route_set.rs` | the checks of a request, its Route and its route |
//! | `next_hop.rs` | the only source of the addresses that requests go to |
//! | `contacts.rs`, `pings.rs` | phones of a registrar without Path, and NAT pings |
//! | `refuse.rs` | the refusal of a request |
//! | `records.rs`, `answered_calls.rs` | CDRs |
//! | `front.rs` | the requests of a fleet's cells |
//! | `cx.rs`, `directory.rs`, `recent.rs`, `moved.rs` | the state that all requests share |
//! | `token.rs` | branches and tokens |

mod answered_calls;
mod contacts;
mod context;
mod cx;
mod directory;
mod failure;
mod fork;
mod forward;
mod front;
mod inherited;
mod moved;
mod next_hop;
mod passwords;
mod pings;
mod recent;
mod records;
mod refuse;
mod request;
mod response;
mod route_set;
mod token;

use sbc_contract as contract;
use sbc_contract::call_id;
use sbc_routing::{
    affinity, fleet, grounds, guard, net, registrar, routing, rules, servers, timer,
};
use sbc_sip::{digest, redact, sip};
use sbc_transaction as transaction;
use sbc_transaction::ids;

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use hashbrown::HashMap;

use answered_calls::AnsweredCalls;
use context::Context;
use cx::{Cx, Outbox, Ticket};
use directory::Directory;
use failure::Failure;
use inherited::{InheritedCalls, OwnRequest};
use moved::MovedParties;
use pings::Pings;
use recent::Recent;
use token::concerns;

pub use cx::{RefusalReport, ShardView};
pub use front::Onward;
pub use request::is_new;

use crate::call_id::CallId;
use crate::contract::{Command, Config, Input, Output, ProxyStats};
use crate::ids::{Branch, Ids};
use crate::net::Flow;
use crate::servers::Server;
use crate::sip::{HeaderName, Message, Method};
use crate::timer::TimerWheel;
use crate::transaction::{Event, PROXY_TOKEN, TransactionLayer};

pub struct Proxy {
    directory: Directory,
    txn: TransactionLayer<Ticket>,
    timers: TimerWheel<Ticket>,
    outbox: Outbox,
    recent: Recent,
    moved: MovedParties,
    answered: AnsweredCalls,
    pings: Pings,
    contexts: Contexts,
}

/// The requests that wait for something. They have the same bound as the server transactions.
#[derive(Default)]
struct Contexts {
    open: HashMap<u64, Box<Context>>,
    /// The ids of the open contexts that have a [`Context::cancel_fingerprint`].
    by_cancel_fingerprint: HashMap<u64, u64>,
    inherited: InheritedCalls,
    last_id: u64,
}

impl Proxy {
    pub fn new(config: Arc<Config>, ids: Ids, now: Instant) -> Proxy {
        let mut txn = TransactionLayer::for_proxy(config.transactions, ids, now);
        txn.share_servers(config.routing.servers().clone());
        Proxy {
            directory: Directory::new(config),
            txn,
            timers: TimerWheel::new(now),
            outbox: Outbox::default(),
            recent: Recent::new(now),
            moved: MovedParties::default(),
            answered: AnsweredCalls::default(),
            pings: Pings::default(),
            contexts: Contexts::default(),
        }
    }

    pub fn configure(&mut self, config: Arc<Config>) {
        self.txn.set_config(config.transactions);
        self.txn.share_servers(config.routing.servers().clone());
        self.directory = Directory::new(config);
    }

    /// Whether a flow is at an interface of the proxy.
    pub fn serves(&self, flow: &Flow) -> bool {
        self.directory.interface(flow.interface).is_some()
    }

    pub fn is_retransmission(&self, request: &Message) -> bool {
        self.txn.knows(self.txn.key_if_stateful(request))
    }

    /// Whether a response may answer a probe of this node, which is not the proxy's.
    pub fn answers_probe(response: &Message) -> bool {
        concerns(response, "OPTIONS")
            && response.via().is_ok_and(|via| !via.params.has(token::VIA_PARAM))
    }

    /// The ladder of a message: the same for one Call-ID on every node.
    pub fn ladder(&self, message: &Message) -> CallId {
        CallId(self.directory.signer.ladder(message))
    }

    /// Handles a message that has passed [`validate_for_proxy`](crate::sip::validate_for_proxy) and the guard.
    pub fn message(
        &mut self,
        view: ShardView<'_>,
        flow: Flow,
        message: Message,
        onward: Option<Onward>,
    ) {
        let (mut cx, contexts) = self.split(view);
        if message.is_request() {
            contexts.request(&mut cx, flow, message, onward);
        } else {
            contexts.response(&mut cx, flow, message);
        }
        contexts.settle(&mut cx);
    }

    /// Answers a request that the shard refuses, and returns the response.
    pub fn answer(
        &mut self,
        view: ShardView<'_>,
        flow: &Flow,
        request: &Message,
        (status, reason): (u16, &str),
        headers: &[(HeaderName, String)],
    ) -> Bytes {
        let (mut cx, _) = self.split(view);
        let mut out = cx.own_response(flow, request, status, reason);
        for (name, value) in headers {
            out.header(*name, value);
        }
        let response = out.finish();
        cx.answer_statelessly(flow, request, response.clone());
        response
    }

    /// Looks at an input other than a message. Returns true if it is for the proxy alone.
    pub fn input(&mut self, view: ShardView<'_>, input: &Input) -> bool {
        let (mut cx, contexts) = self.split(view);
        let cx = &mut cx;
        match input {
            Input::SendFailed { token, error } if token.0 & PROXY_TOKEN != 0 => {
                if !cx.txn.handle_send_failed(cx.now, *token, *error) {
                    let ticket = Ticket::of_send_token(*token);
                    contexts.with(ticket, |context| context.unsent(cx, ticket.fork()));
                }
            }
            Input::Resolved { id, result } => {
                let Some(ticket) = Ticket::of_query(*id) else { return false };
                let targets = result.as_deref().unwrap_or_default();
                contexts.with(ticket, |context| context.resolved(cx, ticket.fork(), targets));
            }
            Input::CapacityAnswered { id } => {
                let Some(ticket) = Ticket::of_query(*id) else { return false };
                contexts.with(ticket, |context| context.capacity_answered(cx, ticket.fork()));
            }
            Input::ConnClosed { flow } => {
                cx.txn.handle_conn_closed(cx.now, flow);
                contexts.settle(cx);
                return false;
            }
            Input::Command(Command::HangupAll) => {
                records::write_all(cx);
                return false;
            }
            _ => return false,
        }
        contexts.settle(cx);
        true
    }

    /// Runs the timers that are due.
    pub fn tick(&mut self, view: ShardView<'_>) {
        let (mut cx, contexts) = self.split(view);
        cx.txn.handle_tick(cx.now);
        contexts.settle(&mut cx);
        while let Some((_, ticket)) = cx.timers.pop(cx.now) {
            contexts.with(ticket, |context| context.timer(&mut cx, ticket.fork()));
            contexts.inherited.timer(&mut cx, ticket);
        }
        records::expire(&mut cx);
        cx.pings.send_due(cx.now, cx.directory, cx.txn);
        contexts.settle(&mut cx);
    }

    pub fn poll(&mut self) -> Option<Output> {
        match self.txn.poll_output() {
            Some(transmit) => Some(Output::Transmit(transmit)),
            None => self.outbox.outputs.pop_front(),
        }
    }

    pub fn poll_refusal(&mut self) -> Option<RefusalReport> {
        self.outbox.refusals.pop_front()
    }

    pub fn deadline(&self) -> Option<Instant> {
        let own = [self.timers.deadline(), self.answered.deadline(), self.pings.deadline()];
        self.txn.deadline().into_iter().chain(own.into_iter().flatten()).min()
    }

    pub fn stats(&self) -> ProxyStats {
        let layer = self.txn.stats();
        ProxyStats {
            open_requests: (self.contexts.open.len() + self.contexts.inherited.len()) as u64,
            transactions: (layer.clients + layer.servers) as u64,
            ..self.outbox.stats
        }
    }

    pub fn is_idle(&self) -> bool {
        self.contexts.open.is_empty() && self.txn.is_idle() && self.timers.is_empty()
    }

    fn split<'a>(&'a mut self, view: ShardView<'a>) -> (Cx<'a>, &'a mut Contexts) {
        let ShardView { now, clock, routing, is_draining } = view;
        let Proxy { directory, txn, timers, outbox, recent, moved, answered, pings, contexts } =
            self;
        (
            Cx {
                now,
                clock,
                routing,
                is_draining,
                directory,
                txn,
                timers,
                outbox,
                recent,
                moved,
                answered,
                pings,
            },
            contexts,
        )
    }
}

impl Contexts {
    /// Passes a request to its transaction if it has one, and forwards it otherwise.
    fn request(&mut self, cx: &mut Cx<'_>, flow: Flow, message: Message, onward: Option<Onward>) {
        let key = cx.txn.key_if_stateful(&message);
        if cx.txn.knows(key) {
            return cx.txn.handle_keyed(cx.now, flow, message, key);
        }
        // Some phones behind NAT change the Via in their CANCEL, so it is also matched by a fingerprint.
        if message.method() == Some(&Method::Cancel)
            && let Some(&id) = self
                .by_cancel_fingerprint
                .get(&cx.directory.signer.cancel_fingerprint(&message, &flow))
        {
            let response = cx.own_response(&flow, &message, 200, "").finish();
            cx.answer_statelessly(&flow, &message, response);
            return self.with(Ticket::new(id, 0), |context| context.cancel(cx, Some(&message)));
        }
        self.forward(cx, flow, &message, onward);
    }

    /// Forwards a request that belongs to no transaction, or refuses it.
    fn forward(&mut self, cx: &mut Cx<'_>, flow: Flow, message: &Message, onward: Option<Onward>) {
        let is_ack = message.method() == Some(&Method::Ack);
        if is_ack && cx.acknowledges_own_response(message) {
            return;
        }
        let changed = cx.apply_inbound_rules(&flow, message);
        let message = changed.as_ref().unwrap_or(message);
        let (request, targets) = match request::examine(cx, flow, message, onward, None) {
            Ok(Some(accepted)) => accepted,
            Ok(None) => return,
            Err(refusal) => return cx.refuse(&flow, message, refusal),
        };
        let has_room = request.quota().has_room(self.open.len(), cx.txn.config().max_servers);
        if !has_room && !is_ack {
            let refusal = cx.overload();
            return cx.refuse(&flow, message, refusal);
        }
        self.last_id += 1;
        self.begin(cx, Context::new(self.last_id, cx.now, request, targets), has_room);
    }

    /// Sends the ACK or CANCEL of an inherited call, if it has the route of its INVITE.
    fn send_own(&mut self, cx: &mut Cx<'_>, own: OwnRequest) {
        let examined = request::examine(cx, own.flow, &own.message, None, Some(own.branches));
        let Ok(Some((request, targets))) = examined else { return };
        if request.loop_fingerprint != own.loop_fingerprint || request.breadth.is_none() {
            return;
        }
        let has_room = self.open.len() < cx.txn.config().max_servers;
        self.last_id += 1;
        self.begin(cx, Context::new(self.last_id, cx.now, request, targets), has_room);
    }

    /// Begins the context with the last id, and keeps it if it has to wait.
    fn begin(&mut self, cx: &mut Cx<'_>, mut context: Context, has_room: bool) {
        context.begin(cx);
        if context.is_over() {
            return;
        }
        if has_room {
            if let Some(fingerprint) = context.cancel_fingerprint() {
                self.by_cancel_fingerprint.insert(fingerprint, self.last_id);
            }
            self.open.insert(self.last_id, Box::new(context));
        } else {
            context.close(cx, None);
        }
    }

    /// Runs an operation on a context, and removes it if it is over then. It may have ended before.
    fn with(&mut self, ticket: Ticket, operation: impl FnOnce(&mut Context)) {
        let Some(context) = self.open.get_mut(&ticket.context()) else { return };
        operation(context);
        if context.is_over() {
            if let Some(fingerprint) = context.cancel_fingerprint() {
                self.by_cancel_fingerprint.remove(&fingerprint);
            }
            self.open.remove(&ticket.context());
        }
    }

    /// Handles the events of the transaction layer.
    fn settle(&mut self, cx: &mut Cx<'_>) {
        while let Some(event) = cx.txn.poll_event() {
            match event {
                Event::Response { id, owner, message } => {
                    if self.open.contains_key(&owner.context()) {
                        self.with(owner, |context| context.response(cx, owner.fork(), id, message));
                    } else if is_answer(&message)
                        && let Some(token) = cx.directory.signer.open_top_via(&message)
                    {
                        response::pass(cx, &message, &token);
                    }
                }
                Event::ClientTimeout { id, owner } => {
                    self.with(owner, |it| it.lost(cx, owner.fork(), id, Failure::Timeout));
                }
                Event::ClientTransportError { id, owner, error } => {
                    self.with(owner, |it| it.lost(cx, owner.fork(), id, Failure::Unsent(error)));
                }
                Event::Cancelled { id, message, .. } => {
                    if let Some(owner) = cx.txn.owner(id) {
                        self.with(owner, |context| context.cancel(cx, Some(&message)));
                        self.inherited.cancel(cx, owner, message);
                    }
                }
                // An RFC 2543 peer gives the ACK of a 2xx the Via of its INVITE (RFC 6026 §7.1).
                Event::Ack { flow, message } => self.forward(cx, flow, &message, None),
                Event::ServerTimeout { owner: Some(owner), .. } => {
                    self.with(owner, |context| context.close(cx, None));
                }
                Event::ServerTransportError { owner: Some(owner), .. } => {
                    self.with(owner, |context| context.sender_unreachable(cx));
                }
                // The layer gets no new request, and a stray response has the wrong method.
                Event::Request { .. }
                | Event::StrayOk { .. }
                | Event::ServerTimeout { owner: None, .. }
                | Event::ServerTransportError { owner: None, .. } => {}
            }
        }
        while let Some(own) = self.inherited.poll_request() {
            self.send_own(cx, own);
        }
    }

    /// Passes a response to its client transaction, to a call inherited from another node, or statelessly
    /// upstream.
    fn response(&mut self, cx: &mut Cx<'_>, flow: Flow, response: Message) {
        if pings::is_pong(&response) {
            return cx.pings.answered(&response);
        }
        let response = cx.apply_inbound_rules(&flow, &response).unwrap_or(response);
        let is_cancel = concerns(&response, "CANCEL");
        let branch = Branch::parse(response.branch().as_bytes());
        let branch = branch.filter(|branch| cx.txn.has_client(*branch, is_cancel));
        let dest = branch.and_then(|branch| cx.txn.destination_of(branch));
        if dest.is_some_and(|dest| Server::at(&dest).addr.ip() == flow.remote.ip()) {
            return cx.txn.handle_message(cx.now, flow, response);
        }
        // No transaction expects a response from this host. It needs our signed Via, and must come from the
        // target's host or trunk.
        let token = cx.directory.signer.open_top_via(&response);
        let Some(token) = token.filter(|it| response::is_from_responder(cx, &flow, it)) else {
            cx.outbox.stats.forged_responses += 1;
            return;
        };
        if branch.is_some() {
            cx.txn.handle_message(cx.now, flow, response);
        } else if !self.inherited.response(cx, &response, &token, &mut self.last_id) {
            response::pass(cx, &response, &token);
        }
    }
}

/// Whether it is a 2xx to an INVITE, the only response that may follow a final one (RFC 3261 §16.7, step 5).
fn is_answer(response: &Message) -> bool {
    response.status().is_some_and(|status| status / 100 == 2) && concerns(response, "INVITE")
}
