//! One shard: receives every input of the edge and passes it to the part of the core that handles
//! it: transactions, calls, requests outside dialogs, registrar or probes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use rand::Rng;

use super::configure::{configure, start_script};
use super::link::Link;
use super::own_requests::OwnCx;
use super::received::Received;
use super::register_replies::{self, Commit};
use super::stateless_register::{self, StatelessRegister};
use super::stun_pings::StunPings;
use super::{Prober, Registrant, outside_ladder, proxied, waiting_room};
use crate::b2bua::{
    CallTable, CallViews, ClientResult, Cx, Deferred, Env, InboundRequest, NodeState, Purpose,
    Recordings, Referral, Settings, SubKey, Users, served, service,
};
use crate::consult::Reply;
use crate::contract::{
    Command, Config, Destination, Direction, Event, Input, Output, Stats, WallClock,
};
use crate::ids::{Ids, ShardHint};
use crate::media::Anchor;
use crate::net::Flow;
use crate::proxy::Proxy;
use crate::routing::{PeerProblem, Routing};
use crate::sip::{self, Limits, Message, Method};
use crate::stun;
use crate::timer::TimerWheel;
use crate::transaction::{self, TransactionLayer};

/// The sans-IO machine of one shard.
pub struct Core {
    pub(super) env: Env,
    pub(super) users: Users,
    pub(super) calls: CallTable,
    /// Present only if an interface is a proxy.
    pub(super) proxy: Option<Box<Proxy>>,
    pub(super) link: Link,
    /// Present only on the shard that probes the trunks.
    pub(super) prober: Option<Prober>,
    /// Registers with trunks; present on the same shard as `prober`.
    pub(super) registrant: Option<Registrant>,
    /// STUN keepalives to the registrar's phones.
    stun: StunPings,
    /// Buffers for messages that arrive together, kept to reuse their memory.
    received: Vec<(Flow, Received)>,
    registers: Vec<StatelessRegister>,
    drained: bool,
    /// The time of the last input.
    pub(super) now: Instant,
}

impl Core {
    /// A shard without calls. `seed` feeds all identifiers and random choices: use entropy in
    /// production and a constant in tests.
    pub fn new(config: Arc<Config>, seed: [u8; 32], clock: WallClock) -> Self {
        let now = clock.at;
        let mut ids = Ids::new(seed, config.hint_key).of_node(config.node.unwrap_or(0));
        let routes = ids.rng().next_u64();
        let mut txn = TransactionLayer::new(config.transactions, ids, now);
        txn.share_servers(config.routing.servers().clone());
        let users = Users {
            registrar: super::users::build(&config, &clock, now),
            presence: super::users::build_presence(&config, 0, &clock, now),
            ..Users::default()
        };
        let mut env = Env {
            routing: Routing::new(config.routing.clone(), routes),
            node: NodeState::new(config.moved_dialogs.clone()),
            config: Settings::new(config),
            clock,
            txn,
            timers: TimerWheel::new(now),
            out: VecDeque::new(),
            dialogs: Default::default(),
            peers: Default::default(),
            waiters: Default::default(),
            transfers: Default::default(),
            script: None,
            tracer: Default::default(),
            watches: Default::default(),
            captures: None,
            services: None,
            #[cfg(feature = "full")]
            compress_body: Some(sbc_compression::compress),
            #[cfg(not(feature = "full"))]
            compress_body: None,
            stats: Stats::default(),
            bugs: Default::default(),
            initiations: cfg!(test).then(Vec::new),
        };
        service::install(&mut env, crate::services::all());
        let mut proxy = None;
        proxied::configure(&mut proxy, &mut env, now);
        Core {
            env,
            proxy,
            link: Link::default(),
            users,
            calls: CallTable::default(),
            prober: None,
            registrant: None,
            stun: StunPings::new(now),
            received: Vec::new(),
            registers: Vec::new(),
            drained: false,
            now,
        }
    }

    /// Makes this the shard that probes the trunks of its node and registers with them. Each node
    /// has one, `shard` is its index.
    pub fn probe_trunks(&mut self, now: Instant, shard: u32) {
        let mut prober = Prober::new(now, ShardHint(shard));
        prober.configure(&mut OwnCx::new(&mut self.env, now));
        self.prober = Some(prober);
        let standalone = self.env.config.node.is_none();
        let mut registrant = Registrant::new(now, ShardHint(shard), standalone);
        registrant.configure(&mut OwnCx::new(&mut self.env, now));
        self.registrant = Some(registrant);
    }

    /// Traces a share of the calls: emits [`Event::Trace`] for each message of calls whose id
    /// is below this number. 0 traces none, the largest number all.
    pub fn sample(&mut self, below: u64) {
        self.env.tracer.sample_below = below;
    }

    /// Lets operators and their standing orders capture the media of calls.
    pub fn set_captures(&mut self, registry: Arc<dyn crate::contract::CaptureRegistry>) {
        self.env.captures = Some(registry);
    }

    /// Sets this shard's index and the number of shards. The default is a single shard.
    pub fn set_shard_index(&mut self, shard: u32, shards: u32) {
        self.env.node.placed(shard, shards);
        let Env { config, clock, .. } = &self.env;
        self.users.presence = super::users::build_presence(config, shard, clock, self.now);
    }

    /// Starts the operator's script, if there is one.
    pub fn start_script(&mut self, now: Instant) {
        let source = self.env.config.script.clone();
        start_script(&mut self.env, now, source.as_ref());
    }

    /// Handles one input. Drain [`Core::poll`] afterwards.
    pub fn handle(&mut self, now: Instant, mut input: Input, anchor: &mut dyn Anchor) {
        if self.proxy.is_some() && self.proxy_input(now, &input, anchor) {
            return;
        }
        let mut cx = Cx { now, env: &mut self.env, users: &mut self.users, anchor };
        if cx.env.node.gate.has_paused() {
            let Some(admitted) = self.calls.admit(&mut cx, input) else { return };
            input = admitted;
        }
        match input {
            Input::Tick => {}
            Input::Message { flow, data } => {
                return self.handle_messages(now, std::iter::once((flow, data)), anchor);
            }
            Input::Here { flow, data } => {
                self.env.node.is_sent_here = true;
                self.handle_messages(now, std::iter::once((flow, data)), anchor);
                self.env.node.is_sent_here = false;
                return;
            }
            Input::Refusal { flow, response } => {
                cx.env.txn.send_unless_served(now, flow, &response);
            }
            Input::SendFailed { token, error } => {
                cx.env.txn.handle_send_failed(now, token, error);
            }
            Input::ConnClosed { flow } => {
                if let Some(conn) = flow.conn {
                    cx.env.peers.closed(&flow);
                    super::users::conn_closed(&mut cx, conn);
                }
                self.calls.conn_closed(&mut cx, &flow);
                if let Some(registrant) = &mut self.registrant {
                    registrant.conn_closed(&mut OwnCx::new(cx.env, now), &flow);
                }
            }
            Input::Resolved { id, result } => {
                let probe = self.prober.as_mut().is_some_and(|prober| {
                    prober.resolved(&mut OwnCx::new(cx.env, now), id, &result)
                });
                let known = probe
                    || self.registrant.as_mut().is_some_and(|registrant| {
                        registrant.resolved(&mut OwnCx::new(cx.env, now), id, &result)
                    });
                let known = known || crate::b2bua::cache::resolved(&mut cx, id, &result);
                if !known {
                    self.calls.resolved(&mut cx, id, result);
                }
            }
            Input::MediaTimeout { session } => self.calls.media_timeout(&mut cx, session),
            Input::MediaReport { session, report } => {
                self.calls.media_report(&mut cx, session, report);
            }
            Input::MediaLatched { session } => self.calls.media_latched(&mut cx, session),
            Input::MediaSecured { session, stream, side, keys } => {
                self.calls.media_secured(&mut cx, session, (stream, side), keys);
            }
            Input::MediaInsecure { session, reason } => {
                self.calls.media_insecure(&mut cx, session, reason);
            }
            Input::Recorded { session, file } => self.calls.recorded(&mut cx, session, &file),
            Input::RecordingLost { session, fault } => {
                self.calls.recording_lost(&mut cx, session, fault);
            }
            Input::Stored { id, replicated } => {
                let commit = if replicated { Commit::Done } else { Commit::Late };
                if !register_replies::committed(&mut cx, id, commit) {
                    self.calls.stored(&mut cx, id, replicated);
                }
            }
            Input::StoredWithoutLease(id) => {
                register_replies::committed(&mut cx, id, Commit::NoLease);
            }
            Input::Adopt { record, mode } => self.calls.adopt(&mut cx, record, mode),
            Input::RepeatByes(record) => self.calls.repeat_byes(&mut cx, record),
            Input::Lost(cdr) => cx.event(Event::Cdr(cdr)),
            Input::AdoptSubscription(record) => {
                self.calls.relays.subscriptions.adopt(&mut cx, &record);
            }
            Input::SubscriptionUnstored(tag) => self.calls.relays.subscriptions.unstored(&tag),
            Input::Bindings(state) => super::users::adopt(&mut cx, &state),
            Input::BindingsUnstored(aor) => super::users::unstored(&mut cx, &aor),
            Input::RewriteBindings { aor, gone } => super::users::rewrite(&mut cx, &aor, gone),
            Input::Locate { from, id, ask } => super::users::answer_locate(&mut cx, from, id, &ask),
            Input::Located { id, found } => self.calls.located(&mut cx, id, found),
            Input::PhonesMoved(moves) => self.calls.phones_moved(&mut cx, &moves),
            Input::Serve { from, id, ask } => served::serve(&mut cx, (from, id), ask),
            Input::Served { id, answer } => served::answered(&mut cx, id, &answer),
            Input::PresenceUpdate { aor, update } => served::apply_update(&mut cx, &aor, *update),
            Input::Deregistered { aor, device, identities } => {
                crate::b2bua::cache::deregistered(&mut cx, &aor, device, &identities);
            }
            Input::FindDialog { from, id, name } => {
                crate::b2bua::dialog_lookup::answer_find_dialog(
                    &mut cx,
                    &self.calls,
                    from,
                    id,
                    name,
                );
            }
            Input::DialogFound { id, found, .. } => {
                let waited =
                    crate::b2bua::dialog_lookup::found(&mut cx, id, found.map(|found| *found));
                resume(&mut cx, &mut self.calls, waited);
            }
            Input::Component(command) => self.calls.component_command(&mut cx, *command),
            Input::Pickup(message) => self.calls.pickup_message(&mut cx, *message),
            Input::Join(message) => self.calls.join_message(&mut cx, message),
            Input::Withdraw(caller) => self.calls.withdraw(&mut cx, caller),
            Input::FindPeer { from, interface, host } => {
                crate::b2bua::answer_find_peer(&mut cx, from, (interface, host));
            }
            Input::PeerFound { flow } => self.calls.peer_found(&mut cx, &flow),
            Input::Duties(duties) => {
                if let Some(registrant) = &mut self.registrant {
                    registrant.take_duties(&mut OwnCx::new(cx.env, now), duties);
                }
            }
            Input::Command(command) => {
                if let (Command::Drain(on), Some(registrant)) = (&command, &mut self.registrant) {
                    registrant.drain(&mut OwnCx::new(cx.env, now), *on);
                }
                self.calls.command(&mut cx, &command);
            }
            Input::UserFound { id, found } => {
                if let Some(call) = crate::b2bua::user_lookup::caller_id_found(&mut cx, id, &found)
                {
                    self.calls.with_dialer(&mut cx, call, |dialer, cx| dialer.try_redirection(cx));
                } else if let Some(waited) = crate::b2bua::user_lookup::found(&mut cx, id, &found) {
                    resume(&mut cx, &mut self.calls, vec![waited]);
                    if let Some(registrar) = &mut cx.users.registrar {
                        registrar.forget_verdict();
                    }
                }
            }
            Input::Answered { id, reply: Reply::Pushed(passed_on) } => {
                served::pushed(&mut cx, id, passed_on);
            }
            Input::Answered { id, reply } => self.calls.answered_from_outside(&mut cx, id, reply),
            Input::CapacityAnswered { id } => {
                self.calls.capacity_answered(&mut cx, id);
            }
            Input::Configure(config) => {
                let before = cx.env.config.registrar.clone();
                configure(&mut cx, config);
                self.calls.take_steps(&mut cx);
                proxied::configure(&mut self.proxy, cx.env, now);
                if let Some(before) = before {
                    super::removed_users::revoke(&mut cx, &mut self.calls, &before);
                }
                if let Some(prober) = &mut self.prober {
                    prober.configure(&mut OwnCx::new(cx.env, now));
                }
                if let Some(registrant) = &mut self.registrant {
                    registrant.configure(&mut OwnCx::new(cx.env, now));
                }
            }
        }
        self.settle(now, anchor);
        self.env.node.is_sent_here = false;
        if let Some(backlog) = self.env.node.gate.take_backlog() {
            self.replay(now, backlog, anchor);
        }
    }

    /// Offers the events again that have waited at the gate of the calls, and then fires the timers that have.
    fn replay(&mut self, now: Instant, backlog: VecDeque<Deferred>, anchor: &mut dyn Anchor) {
        for event in backlog {
            let mut cx = Cx { now, env: &mut self.env, users: &mut self.users, anchor };
            if let Some(input) = self.calls.replay(&mut cx, event) {
                self.handle(now, input, anchor);
            }
        }
        self.env.release_timers();
        self.settle(now, anchor);
    }

    /// Handles messages that arrived together, in order. The result is the same as with
    /// [`Core::handle`] for each, but all messages pass one step (reading, transactions, calls)
    /// before any takes the next. The code of one step fits into the processor's first-level cache,
    /// that of all steps does not.
    pub fn handle_messages(
        &mut self,
        now: Instant,
        messages: impl Iterator<Item = (Flow, Bytes)>,
        anchor: &mut dyn Anchor,
    ) {
        let mut received = std::mem::take(&mut self.received);
        if self.proxy.is_some() {
            self.proxy_messages(now, messages, &mut received, anchor);
        } else if self.env.routing.table().fleet.is_some() {
            let Core { link, env, .. } = self;
            received.extend(messages.filter_map(|(flow, data)| link.read(env, now, flow, data)));
        } else {
            let limits = &self.env.config.limits;
            received.extend(messages.map(|(flow, data)| (flow, Received::read(data, limits))));
        }
        let mut cx = Cx { now, env: &mut self.env, users: &mut self.users, anchor };
        for (flow, message) in received.drain(..) {
            if cx.env.tracer.is_on()
                && let Received::Valid(message) | Received::Invalid(message, _) = &message
            {
                tap(cx.env, now, Direction::Received, Destination::Flow(flow), message);
            }
            message.dispatch(&mut cx, &mut self.stun, &mut self.registers, flow);
        }
        stateless_register::answer(&mut cx, &mut self.registers);
        self.received = received;
        self.settle(now, anchor);
    }

    /// The next output, if any.
    pub fn poll(&mut self) -> Option<Output> {
        if self.env.routing.table().fleet.is_some() {
            self.poll_sealed()
        } else {
            self.poll_plain()
        }
    }

    /// [`Core::poll`] for a rehearsal, which also plays the rest of a fleet: no message is sealed, and those for
    /// peers behind the front keep their destinations.
    pub fn poll_plain(&mut self) -> Option<Output> {
        // Checked one by one, because an `Output` is large and would otherwise be moved several
        // times.
        while self.env.txn.has_output() {
            let sent = self.env.txn.poll_output()?;
            if self.env.tracer.is_on()
                && let Ok(message) = sip::parse(sent.data.clone(), &Limits::NONE)
            {
                tap(&mut self.env, self.now, Direction::Sent, sent.dest, &message);
            }
            let Some(flow) = waiting_room::flow_of(&sent) else {
                return Some(Output::Transmit(sent));
            };
            if let Some(response) = waiting_room::respond(flow, sent.data) {
                let shard = self.env.node.shard();
                return Some(Output::Shard { shard, input: Box::new(response) });
            }
        }
        // The history expects the messages of a call before its CDR.
        if self.env.tracer.is_on()
            && let Some(trace) = self.env.poll_tracer(self.now)
        {
            return Some(trace);
        }
        if !self.env.out.is_empty() {
            return self.env.out.pop_front();
        }
        let probe = self.prober.as_mut().and_then(Prober::poll);
        probe.or_else(|| self.registrant.as_mut().and_then(Registrant::poll))
    }

    /// The time at which to call `handle(now, Input::Tick)`; may be a little early.
    pub fn deadline(&self) -> Option<Instant> {
        let probes = self.prober.as_ref().and_then(Prober::deadline);
        let users = self.users.registrar.as_ref().and_then(|r| r.deadline());
        let trunks = self.registrant.as_ref().and_then(Registrant::deadline);
        let calls = self.env.timers.deadline();
        let txn = self.env.txn.deadline();
        let waiters = self.env.waiters.deadline();
        let cache = self.users.cache.deadline();
        let stun = self.stun.deadline();
        let script = self.env.script.as_ref().and_then(|script| script.deadline());
        let presence = self.users.presence.as_ref().and_then(|p| p.deadline());
        let push = self.users.push.deadline();
        let all = [calls, txn, probes, trunks, users, waiters, cache, stun, script, presence, push];
        all.into_iter().flatten().chain(self.proxy.as_deref().and_then(Proxy::deadline)).min()
    }

    /// Sets the time of day for the next calls of a replay. Nothing that the core keeps changes.
    pub fn set_clock(&mut self, clock: WallClock) {
        self.env.clock = clock;
    }

    /// The hint of a raw SIP message or STUN response, which identifies its shard.
    pub fn hint(&self, message: &[u8]) -> ShardHint {
        if stun::is_stun(message) {
            return stun::hint(message);
        }
        let aliases = self.users.registrar.as_ref().map(|r| &*r.policy().domain_aliases);
        self.env.txn.ids_ref().hints().of_message_with(message, aliases)
    }

    /// Whether nothing is left: no call, no transaction, no timer, no output.
    pub fn is_idle(&self) -> bool {
        self.calls.is_empty()
            && self.calls.relays.len() == 0
            && self.calls.relays.subscriptions.len() == 0
            && self.env.txn.is_idle()
            && self.env.timers.is_empty()
            && self.env.dialogs.is_empty()
            && self.env.watches.is_empty()
            && self.env.node.gate.is_idle()
            && self.env.waiters.is_idle()
            && self.env.out.is_empty()
            && self.users.is_idle()
            && service::are_idle(&self.env)
            && self.stun.is_empty()
            && self.proxy.as_deref().is_none_or(Proxy::is_idle)
    }

    /// Lets a call find a broken invariant, as in production.
    #[cfg(test)]
    pub(crate) fn break_call(
        &mut self,
        now: Instant,
        anchor: &mut dyn Anchor,
        call: crate::call_id::CallId,
    ) {
        let mut cx = Cx { now, env: &mut self.env, users: &mut self.users, anchor };
        if let Some(key) = self.calls.key_of(call) {
            self.calls.break_call(&mut cx, key);
        }
        self.settle(now, anchor);
    }

    /// Runs timers and events until nothing is due.
    pub(super) fn settle(&mut self, now: Instant, anchor: &mut dyn Anchor) {
        self.now = now;
        let mut cx = Cx { now, env: &mut self.env, users: &mut self.users, anchor };
        cx.env.run_transaction_timers(now);
        while let Some(timer) = cx.env.next_timer(now) {
            self.calls.timer(&mut cx, timer);
        }
        while let Some(waited) = crate::b2bua::dialog_lookup::overdue(&mut cx) {
            resume(&mut cx, &mut self.calls, waited);
        }
        if let Some(prober) = &mut self.prober {
            prober.handle_tick(&mut OwnCx::new(cx.env, now));
        }
        if let Some(registrant) = &mut self.registrant {
            registrant.handle_tick(&mut OwnCx::new(cx.env, now));
        }
        super::users::tick(&mut cx);
        if let Some(script) = cx.env.script.as_mut()
            && script.deadline().is_some_and(|at| at <= now)
        {
            script.tick(now);
        }
        self.stun.handle_tick(&mut cx);
        while let Some(event) = cx.env.txn.poll_event() {
            super::users::ping_event(&mut cx, &event);
            let prober = self.prober.as_mut();
            let registrant = self.registrant.as_mut();
            let known = own_event(prober, registrant, &mut OwnCx::new(cx.env, now), &event);
            let known = known || served::event(&mut cx, &event);
            if !known && !crate::b2bua::cache::event(&mut cx, &event) {
                dispatch(&mut cx, &mut self.calls, event);
            }
        }
        self.calls.resume_pickups(&mut cx);
        super::users::flush(&mut cx, &mut self.stun);
        served::flush(&mut cx);
        cx.env.follow_ended_dialogs(now);
        let empty = self.calls.is_empty();
        if cx.env.node.is_draining && empty && !self.drained {
            cx.event(Event::Drained);
        }
        self.drained = cx.env.node.is_draining && empty;
    }
}

/// Reports a message that enters or leaves the shard, in the ladder of its call or in one of its own.
fn tap(
    env: &mut Env,
    now: Instant,
    direction: Direction,
    destination: Destination,
    message: &Message,
) {
    // A ladder is readable only with the plain body, and its SRTP keys can be hidden only there.
    #[cfg(feature = "full")]
    let plain = sbc_compression::inflate(message, &env.config.limits).ok().flatten();
    #[cfg(feature = "full")]
    let message = plain.as_ref().unwrap_or(message);
    env.tap(now, direction, destination, message);
    if env.tracer.watches_all {
        outside_ladder::report(env, now, direction, destination, message);
    }
}

/// Passes the outcome of a probe or of a registration with a trunk to the part that sent it; `false` for
/// all other events.
fn own_event(
    prober: Option<&mut Prober>,
    registrant: Option<&mut Registrant>,
    cx: &mut OwnCx<'_>,
    event: &transaction::Event<Purpose>,
) -> bool {
    let Some((purpose, outcome)) = ClientResult::of(event) else { return false };
    match (purpose, prober, registrant) {
        (Purpose::Probe(probe), Some(prober), _) => match outcome {
            ClientResult::Response(message) => {
                prober.response(cx, probe, message.status().unwrap_or(500));
            }
            ClientResult::Silent => prober.failed(cx, probe, PeerProblem::Silent),
            ClientResult::Unsent(error) => prober.failed(cx, probe, PeerProblem::Unsent(error)),
        },
        (Purpose::Registration(name), _, Some(registrant)) => match outcome {
            ClientResult::Response(message) => registrant.response(cx, name, message),
            ClientResult::Silent => {
                registrant.failed(cx, name, 408, "the registrar does not answer");
            }
            ClientResult::Unsent(error) => registrant.failed(cx, name, 503, error.words()),
        },
        (_, _, _) => return false,
    }
    true
}

/// Passes an event of the transaction layer to the call or other part it belongs to.
fn dispatch(cx: &mut Cx<'_>, calls: &mut CallTable, event: transaction::Event<Purpose>) {
    use transaction::Event as E;
    match event {
        E::Request { id: server, flow, message, merged } => {
            let here = cx.env.node.is_sent_here;
            request(cx, calls, InboundRequest { server, flow, message, merged, here });
        }
        E::Ack { flow, message } => calls.ack(cx, &flow, &message),
        E::Cancelled { id, message, .. } => {
            // If the INVITE came in the same batch, it may have got its final response or its owner
            // after this event was queued.
            if !cx.env.txn.awaits_final(id) {
                return;
            }
            let owner = cx.env.txn.owner(id);
            if let Some(Purpose::Invite { call, .. }) = owner {
                calls.cancelled(cx, call, id, &message);
            } else if owner.is_none() {
                let behind = crate::b2bua::cancel_waiting(cx, id);
                resume(cx, calls, behind);
            }
        }
        E::Response { owner, message, .. } => match owner {
            Purpose::Invite { call, attempt } => {
                calls.invite_response(cx, call, attempt, &message);
            }
            Purpose::Exchange { call, number } => {
                calls.exchange_response(cx, call, number, &message);
            }
            Purpose::Signing(call, id) => calls.signing_response(cx, call, id, &message),
            Purpose::Recorder(id) => calls.recorder_response(cx, id, &message),
            Purpose::Relay { index, number } => {
                calls.relays.response(cx, index, number, &message);
            }
            Purpose::Subscription { index, number, exchange } => {
                calls.relays.subscriptions.response(
                    cx,
                    SubKey { index, number },
                    exchange,
                    &message,
                );
            }
            Purpose::Probe(_)
            | Purpose::Registration(_)
            | Purpose::ForwardedRegister(_)
            | Purpose::Ping(_)
            | Purpose::Notify { .. }
            | Purpose::UnsolicitedMwi(_)
            | Purpose::StoredMessage(_)
            | Purpose::Stray => {}
        },
        E::StrayOk { flow, message } => calls.stray_ok(cx, Some(&flow), &message),
        E::ClientTimeout { owner, .. } => calls.client_failed(cx, owner, None),
        E::ClientTransportError { owner, error, .. } => {
            calls.client_failed(cx, owner, Some(error));
        }
        E::ServerTransportError { owner: Some(Purpose::Invite { call, .. }), .. } => {
            calls.caller_unreachable(cx, call);
        }
        // No action: a final response without ACK, or one that could not be sent, does not concern
        // the call. It has moved on, or its peer will notice.
        E::ServerTimeout { .. } | E::ServerTransportError { .. } => {}
    }
}

fn request(cx: &mut Cx<'_>, calls: &mut CallTable, request: InboundRequest) {
    crate::b2bua::peer_connected(cx, &request.flow);
    if crate::b2bua::refuse_insecure(cx, &request.incoming()) {
        return;
    }
    let Some(request) = crate::b2bua::dialog_lookup::wait(cx, calls, request) else { return };
    if request.message.to_tag().is_some() {
        let Some(request) = served::key_in_dialog(cx, request) else { return };
        return calls.request(cx, request.server, request.flow, request.message);
    }
    let Some(request) = crate::b2bua::user_lookup::wait(cx, request) else { return };
    let incoming = request.incoming();
    match incoming.message.method() {
        Some(Method::Register) if super::users::registers(cx, &incoming.flow) => {
            super::users::register(cx, &incoming);
        }
        Some(Method::Invite) => calls.invite(cx, request),
        method => {
            let refers = method == Some(&Method::Refer);
            let referral =
                refers.then(|| Referral::of(calls, cx, incoming.server, incoming.message));
            calls.relays.request(cx, &incoming, referral);
        }
    }
}

/// Resumes requests that have waited for a lookup, in their order of arrival.
fn resume(cx: &mut Cx<'_>, calls: &mut CallTable, waited: Vec<InboundRequest>) {
    for waited in waited {
        let before = std::mem::replace(&mut cx.env.node.is_sent_here, waited.here);
        request(cx, calls, waited);
        cx.env.node.is_sent_here = before;
    }
}
