//! Server transactions of the layer: matching requests, absorbing retransmissions, responses, ACK
//! and CANCEL (RFC 3261 §17.2, §9.2), and the second response path when a connection has closed
//! (§18.2.2).

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_sip::lines::{line_starts, position};

use super::invite_server::{self as ist, InviteServer};
use super::matching::Fingerprint;
use super::non_invite_server::{self as nist, NonInviteServer};
use super::reply_route::reply_route;
use super::send_token::{Side, same_generation, seal_token};
use super::timers::{Due, Timers};
use super::types::{AdoptedServer, is_reliable};
use super::{Event, Quota, RespondError, ServerId, TransactionLayer};
use crate::net::{Destination, Flow, SendError};
use crate::sip::{self, HeaderName, Message, Method};

/// The key by which the server transaction of a request is found.
#[derive(Clone, Copy, Debug)]
pub struct RequestKey(pub(super) Key);

#[derive(Clone, Copy, Debug)]
pub(super) enum Key {
    /// For a response, or a request without usable headers.
    None,
    /// Not computed, because no transaction of this method exists.
    Unmade,
    Made(Fingerprint),
}

#[derive(Clone, Copy, Debug)]
enum Machine {
    Invite(InviteServer),
    NonInvite(NonInviteServer),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServerTimer {
    Invite(ist::Timer),
    NonInvite(nist::Timer),
}

impl ServerTimer {
    /// The slot in [`Timers`]: 0 for timers that send something, 1 for those that end a state.
    /// Timers that share a slot never run together.
    pub(super) fn slot(self) -> usize {
        match self {
            ServerTimer::Invite(ist::Timer::Trying | ist::Timer::G)
            | ServerTimer::NonInvite(nist::Timer::Trying100) => 0,
            ServerTimer::Invite(ist::Timer::H | ist::Timer::I | ist::Timer::L)
            | ServerTimer::NonInvite(nist::Timer::Expire | nist::Timer::J) => 1,
        }
    }
}

#[derive(Debug)]
pub(super) struct Server<O> {
    pub(super) owner: Option<O>,
    key: Fingerprint,
    /// Set on the first of several merged requests.
    original: Option<Fingerprint>,
    machine: Machine,
    dest: Destination,
    /// The destination of responses if sending to `dest` fails.
    fallback: Option<Box<Destination>>,
    source: SocketAddr,
    /// Kept for the 100, until the first response.
    request: Option<Message>,
    /// The last response, if it may have to be sent again.
    pub(super) response: Bytes,
    /// The To tag of an INVITE's final response, for a CANCEL that arrives too late.
    tag: Option<Box<str>>,
    pub(super) timers: Timers<ServerTimer>,
    cancelled: bool,
    /// Its sender may repeat the request by another connection, because the first one has ended or may end.
    expects_copies: bool,
    is_register: bool,
    /// Its next or last response is a failure that is only stored, until timer G sends it.
    pub(super) is_muted: bool,
}

impl<O> Server<O> {
    pub(super) fn awaits_final(&self) -> bool {
        match self.machine {
            Machine::Invite(state) => state.awaits_final(),
            Machine::NonInvite(state) => state.awaits_final(),
        }
    }

    /// Whether it repeats the failure of an INVITE until the ACK comes.
    pub(super) fn repeats_failure(&self) -> bool {
        matches!(self.machine, Machine::Invite(InviteServer::Completed { .. }))
            && !is_reliable(&self.dest)
    }

    /// Whether its final response is kept, because the peer may lack it.
    pub(super) fn keeps_final(&self) -> bool {
        matches!(
            self.machine,
            Machine::Invite(InviteServer::Completed { .. })
                | Machine::NonInvite(NonInviteServer::Completed)
        )
    }

    pub(super) fn last_response(&self) -> Bytes {
        self.response.clone()
    }

    /// The To tag of the final response, or else of the last provisional one.
    fn known_tag(&self) -> Option<Box<str>> {
        self.tag.clone().or_else(|| to_tag(&self.response).map(Into::into))
    }

    fn ended(&self) -> bool {
        match self.machine {
            Machine::Invite(state) => state == InviteServer::Terminated,
            Machine::NonInvite(state) => state == NonInviteServer::Terminated,
        }
    }
}

/// A CANCEL that the TU was given and that has no response yet.
#[derive(Debug)]
pub(super) struct OpenCancel {
    pub(super) id: ServerId,
    pub(super) flow: Flow,
    pub(super) message: Message,
}

/// Whether a second copy of a request would change its call once more.
fn must_act_once(request: &Message) -> bool {
    matches!(request.method(), Some(Method::Invite | Method::Update | Method::Refer))
        && request.to_tag().is_some()
}

/// The To tag of a response written by [`sip::response`], which puts the tag last.
fn to_tag(response: &[u8]) -> Option<&str> {
    let line = line_starts(response).find_map(|at| response.get(at..)?.strip_prefix(b"To: "))?;
    let line = line.get(..position(line, b'\r')?)?;
    let tag =
        memchr::memrchr_iter(b';', line).find_map(|at| line.get(at..)?.strip_prefix(b";tag="));
    std::str::from_utf8(tag?).ok()
}

/// The cause of a state machine's step.
#[derive(Clone, Copy)]
enum Cause {
    Repeat,
    Ack,
    Respond(u16),
    Timer(ServerTimer),
    SendFailed,
}

/// Data for the actions of a step.
#[derive(Default)]
struct Context {
    response: Bytes,
    ack: Option<(Flow, Message)>,
    error: Option<SendError>,
}

/// The actions of both machines.
enum Do {
    SendTrying,
    SendResponse,
    SendAndForget,
    ResendResponse,
    DeliverAck,
    InformTimeout,
    InformTransportError,
    Start(ServerTimer, Duration),
    Stop(ServerTimer),
    ReleaseResponse,
}

impl From<ist::Action> for Do {
    fn from(action: ist::Action) -> Self {
        match action {
            ist::Action::SendTrying => Do::SendTrying,
            ist::Action::SendResponse => Do::SendResponse,
            ist::Action::SendAndForget => Do::SendAndForget,
            ist::Action::ResendResponse => Do::ResendResponse,
            ist::Action::DeliverAck => Do::DeliverAck,
            ist::Action::InformTimeout => Do::InformTimeout,
            ist::Action::InformTransportError => Do::InformTransportError,
            ist::Action::Start(timer, after) => Do::Start(ServerTimer::Invite(timer), after),
            ist::Action::Stop(timer) => Do::Stop(ServerTimer::Invite(timer)),
            ist::Action::ReleaseResponse => Do::ReleaseResponse,
        }
    }
}

impl From<nist::Action> for Do {
    fn from(action: nist::Action) -> Self {
        match action {
            nist::Action::SendTrying => Do::SendTrying,
            nist::Action::SendResponse => Do::SendResponse,
            nist::Action::ResendResponse => Do::ResendResponse,
            nist::Action::InformTimeout => Do::InformTimeout,
            nist::Action::InformTransportError => Do::InformTransportError,
            nist::Action::Start(timer, after) => Do::Start(ServerTimer::NonInvite(timer), after),
            nist::Action::Stop(timer) => Do::Stop(ServerTimer::NonInvite(timer)),
        }
    }
}

impl<O: Copy> TransactionLayer<O> {
    /// Sends a response. `data` is the whole message with this `status`, its Via written by
    /// [`sip::response`] with the flow's remote address as source.
    ///
    /// A 2xx to an INVITE may be sent again: the TU repeats it until the ACK arrives
    /// (`OkRetransmit`).
    ///
    /// # Errors
    ///
    /// Nothing was sent: see [`RespondError`].
    pub fn respond(
        &mut self,
        now: Instant,
        id: ServerId,
        status: u16,
        data: Bytes,
    ) -> Result<(), RespondError> {
        let index = self.servers.check(id.index, id.generation).ok_or(RespondError::Gone)?;
        let (_, server) = self.servers.get(index).ok_or(RespondError::Gone)?;
        match server.machine {
            Machine::Invite(state) => {
                let again = state == InviteServer::Accepted && status / 100 == 2;
                if !state.awaits_final() && !again {
                    return Err(RespondError::Late);
                }
            }
            Machine::NonInvite(state) if !state.awaits_final() => return Err(RespondError::Late),
            Machine::NonInvite(_) if matches!(status, 101..200 | 408) => {
                return Err(RespondError::Forbidden);
            }
            Machine::NonInvite(_) => {}
        }
        if status >= 200 {
            self.note_final(index, id, status, &data);
        }
        let mut context = Context { response: data, ..Context::default() };
        self.step_server(now, index, Cause::Respond(status), &mut context);
        Ok(())
    }

    /// Updates what else depends on a final response: tag, merged requests, open CANCEL.
    fn note_final(&mut self, index: u32, id: ServerId, status: u16, data: &Bytes) {
        let Some((_, server)) = self.servers.get(index) else { return };
        if matches!(server.machine, Machine::Invite(_)) && server.tag.is_none() {
            server.tag = to_tag(data).map(Into::into);
        }
        // After a failure a proxy may try the same target again.
        if status >= 300
            && let Some(fingerprint) = server.original.take()
        {
            self.originals.remove(&fingerprint);
        }
        if self.open_cancel.as_ref().is_some_and(|cancel| cancel.id == id) {
            self.answer_cancel(to_tag(data));
        }
    }

    /// Sends the responses of a transaction by another flow of the same transport, because its client has
    /// moved. The last provisional response is repeated.
    pub fn move_server(&mut self, id: ServerId, flow: Flow) {
        let Some(index) = self.servers.check(id.index, id.generation) else { return };
        let Some((generation, server)) = self.servers.get(index) else { return };
        let dest = Destination::Flow(flow);
        server.dest = dest;
        server.fallback = None;
        server.source = flow.remote;
        if server.awaits_final() && !server.response.is_empty() {
            let response = server.response.clone();
            self.send(dest, response, seal_token(Side::Server, index, generation));
        }
    }

    /// Ends a transaction without a response, to hide from the sender that we exist. A repeated
    /// request counts as new.
    pub fn forget(&mut self, id: ServerId) {
        if let Some(index) = self.servers.check(id.index, id.generation) {
            self.remove_server(index);
        }
    }

    /// [`TransactionLayer::forget`] for the transaction of a request, if it has one.
    pub fn forget_request(&mut self, request: &Message) {
        let key = self.matcher.server(request).ok();
        if let Some(&index) = key.and_then(|key| self.by_fingerprint.get(&key)) {
            self.remove_server(index);
        }
    }

    /// Sends one response and ends the transaction (RFC 3261 §8.2.7). A repeated request counts as
    /// new, and an ACK matches nothing.
    pub fn answer_once(&mut self, id: ServerId, data: Bytes) {
        if let Some(index) = self.servers.check(id.index, id.generation)
            && let Some((_, server)) = self.servers.get(index)
        {
            let dest = server.dest;
            self.transmit(dest, data);
            self.remove_server(index);
        }
    }

    /// Sends no 100 for an INVITE until [`TransactionLayer::resume_trying`], so that its sender goes
    /// on retransmitting it (RFC 3261 §17.1.1.2).
    pub fn suspend_trying(&mut self, id: ServerId) {
        if let Some(index) = self.unanswered_invite(id)
            && let Some((_, server)) = self.servers.get(index)
        {
            server.timers.stop(ServerTimer::Invite(ist::Timer::Trying).slot());
            server.timers.settle(&mut self.wheel, Due::Server(index));
        }
    }

    /// Starts the wait before the 100 again.
    pub fn resume_trying(&mut self, now: Instant, id: ServerId) {
        if let Some(index) = self.unanswered_invite(id) {
            let (_, actions) = InviteServer::start(&self.config.timers);
            self.perform_server(now, index, &actions, &mut Context::default());
        }
    }

    /// The index of an INVITE's transaction that has sent no response.
    fn unanswered_invite(&self, id: ServerId) -> Option<u32> {
        let index = self.servers.check(id.index, id.generation)?;
        let machine = self.servers.peek(index)?.machine;
        matches!(machine, Machine::Invite(InviteServer::Proceeding { answered: false }))
            .then_some(index)
    }

    /// Sets the owner of a transaction, which its later events name.
    pub fn set_owner(&mut self, id: ServerId, owner: O) {
        if let Some(index) = self.servers.check(id.index, id.generation)
            && let Some((_, server)) = self.servers.get(index)
        {
            server.owner = Some(owner);
        }
    }

    /// The owner of a transaction, if it has one yet.
    pub fn owner(&mut self, id: ServerId) -> Option<O> {
        let index = self.servers.check(id.index, id.generation)?;
        self.servers.get(index)?.1.owner
    }

    /// Whether a final response may still be sent.
    pub fn awaits_final(&mut self, id: ServerId) -> bool {
        self.servers
            .check(id.index, id.generation)
            .and_then(|index| self.servers.get(index))
            .is_some_and(|(_, server)| server.awaits_final())
    }

    /// Whether a request belongs to an existing transaction; checks for new requests do not apply
    /// to it.
    pub fn is_retransmission(&self, request: &Message) -> bool {
        self.knows(self.key(request))
    }

    /// Sends another node's response to an INVITE, unless that INVITE has a transaction here.
    pub fn send_unless_served(&mut self, now: Instant, flow: Flow, response: &Message) {
        if let Ok(invite) = self.matcher.server(response) {
            if self.by_fingerprint.contains_key(&invite) {
                return;
            }
            self.relayed_refusals.note(invite, response.as_bytes(), now + self.config.timers.b);
        }
        self.transmit(Destination::Flow(flow), response.as_bytes().clone());
    }

    /// The key of a message, for callers that look its transaction up several times.
    pub fn key(&self, message: &Message) -> RequestKey {
        RequestKey(match message.method() {
            None => Key::None,
            // Most REGISTERs are answered without a transaction, by `answer_apart`.
            Some(Method::Register) if self.registers == 0 => Key::Unmade,
            Some(_) => self.matcher.server(message).map_or(Key::None, Key::Made),
        })
    }

    /// The fingerprint behind a key, computed now if it was not before.
    pub(super) fn fingerprint(&self, key: RequestKey, message: &Message) -> Option<Fingerprint> {
        match key.0 {
            Key::None => None,
            Key::Unmade => self.matcher.server(message).ok(),
            Key::Made(fingerprint) => Some(fingerprint),
        }
    }

    /// [`TransactionLayer::is_retransmission`] by key.
    pub fn knows(&self, key: RequestKey) -> bool {
        matches!(key.0, Key::Made(fingerprint) if self.by_fingerprint.contains_key(&fingerprint))
    }

    pub(super) fn receive_request(
        &mut self,
        now: Instant,
        flow: Flow,
        message: Message,
        key: Fingerprint,
        quota: Quota,
    ) {
        if let Some(&index) = self.by_fingerprint.get(&key) {
            self.stats.request_retransmissions += 1;
            return self.step_server(now, index, Cause::Repeat, &mut Context::default());
        }
        if let Some(refusal) = self.relayed_refusals.find(now, key) {
            self.stats.request_retransmissions += 1;
            return self.answer_apart(&flow, &message, refusal);
        }
        if !self.servers.has_room(quota) {
            self.stats.refused_full += 1;
            return self.refuse_full(&flow, &message);
        }
        if let Some((id, merged)) = self.open_server(now, &flow, &message, key) {
            self.emit(Event::Request { id, flow, message, merged });
        }
    }

    /// Starts a transaction for a request that did not pass through
    /// [`handle_message`](Self::handle_message), because most requests of its kind are answered by
    /// [`TransactionLayer::answer_apart`]. `None` if the table is full.
    pub fn begin(
        &mut self,
        now: Instant,
        flow: &Flow,
        request: &Message,
        key: RequestKey,
        quota: Quota,
    ) -> Option<ServerId> {
        if !self.servers.has_room(quota) {
            return None;
        }
        let key = self.fingerprint(key, request)?;
        self.open_server(now, flow, request, key).map(|(id, _)| id)
    }

    /// Answers a request that has no transaction and stores nothing.
    pub fn answer_apart(&mut self, flow: &Flow, request: &Message, data: Bytes) {
        match request.via() {
            Ok(via) => self.transmit(self.reply_route(flow, &via).dest, data),
            Err(_) => self.transmit(Destination::Flow(*flow), data),
        }
    }

    /// Starts a transaction. The `bool` says whether it is a merged request (RFC 3261 §8.2.2.2).
    fn open_server(
        &mut self,
        now: Instant,
        flow: &Flow,
        message: &Message,
        key: Fingerprint,
    ) -> Option<(ServerId, bool)> {
        let route = self.reply_route(flow, &message.via().ok()?);
        let original = if self.is_proxy() { None } else { self.matcher.merged(message) };
        let merged = original.is_some_and(|fingerprint| self.originals.contains(&fingerprint));
        let original = if merged { None } else { original };
        let timers = &self.config.timers;
        let server = |machine| Server {
            owner: None,
            key,
            original,
            machine,
            dest: route.dest,
            fallback: route.fallback.map(Box::new),
            source: flow.remote,
            request: Some(message.clone()),
            response: Bytes::new(),
            tag: None,
            timers: Timers::none(),
            cancelled: false,
            expects_copies: must_act_once(message),
            is_register: message.method() == Some(&Method::Register),
            is_muted: false,
        };
        let id = if message.method() == Some(&Method::Invite) {
            let (state, actions) = InviteServer::start(timers);
            self.enter_server(now, server(Machine::Invite(state)), &actions)
        } else {
            let (state, actions) = NonInviteServer::start(timers, flow.transport.is_reliable());
            self.enter_server(now, server(Machine::NonInvite(state)), &actions)
        };
        Some((id, merged))
    }

    /// Inserts the transaction of a request that another node received. If the sender has no
    /// provisional response yet, it soon gets a 100.
    pub(super) fn insert_adopted_server(
        &mut self,
        now: Instant,
        AdoptedServer { flow, request, provisional }: AdoptedServer,
    ) -> Option<ServerId> {
        let key = self.matcher.server(&request).ok()?;
        let route = reply_route(&flow, &request.via().ok()?);
        let lost = flow.transport.is_reliable() && flow.conn.is_none();
        let dest = if lost { route.fallback.unwrap_or(route.dest) } else { route.dest };
        let original = self.matcher.merged(&request);
        let original = original.filter(|fingerprint| !self.originals.contains(fingerprint));
        let (fresh, actions) = InviteServer::start(&self.config.timers);
        let answered = !provisional.is_empty();
        let (state, actions) = match (answered, lost) {
            // Resending the provisional response opens the new connection, and shows before the
            // call is answered whether the caller accepts it.
            (true, true) => {
                (InviteServer::Proceeding { answered }, &[ist::Action::ResendResponse][..])
            }
            (true, false) => (InviteServer::Proceeding { answered }, &[][..]),
            (false, _) => (fresh, &actions[..]),
        };
        let is_invite = request.method() == Some(&Method::Invite);
        let server = Server {
            owner: None,
            key,
            original,
            machine: Machine::Invite(state),
            dest,
            fallback: if lost { None } else { route.fallback.map(Box::new) },
            source: flow.remote,
            request: (!answered).then_some(request),
            response: provisional,
            tag: None,
            timers: Timers::none(),
            cancelled: false,
            expects_copies: lost,
            is_register: false,
            is_muted: false,
        };
        if is_invite {
            return Some(self.enter_server(now, server, actions));
        }
        let (state, actions) = NonInviteServer::start(&self.config.timers, is_reliable(&dest));
        let server = Server { machine: Machine::NonInvite(state), ..server };
        Some(self.enter_server(now, server, &actions))
    }

    /// Inserts a server transaction into the tables and performs its first actions.
    fn enter_server<A: Copy + Into<Do>>(
        &mut self,
        now: Instant,
        server: Server<O>,
        actions: &[A],
    ) -> ServerId {
        let key = server.key;
        let original = server.original;
        self.registers += usize::from(server.is_register);
        let (index, generation) = self.servers.insert(server);
        self.by_fingerprint.insert(key, index);
        if let Some(fingerprint) = original {
            self.originals.insert(fingerprint);
        }
        self.perform_server(now, index, actions, &mut Context::default());
        ServerId { index, generation }
    }

    pub(super) fn receive_ack(
        &mut self,
        now: Instant,
        flow: Flow,
        message: Message,
        key: Fingerprint,
    ) {
        match self.by_fingerprint.get(&key).copied() {
            Some(index) => {
                let mut context = Context { ack: Some((flow, message)), ..Context::default() };
                self.step_server(now, index, Cause::Ack, &mut context);
            }
            None => self.emit(Event::Ack { flow, message }),
        }
    }

    /// RFC 3261 §9.2. A CANCEL needs no transaction: the response to a repeated one follows from
    /// the INVITE's transaction, like the first.
    pub(super) fn receive_cancel(&mut self, flow: Flow, message: Message, key: Fingerprint) {
        let Some(&index) = self.by_fingerprint.get(&key) else {
            return self.answer(&flow, &message, 481, None);
        };
        let Some((generation, server)) = self.servers.get(index) else { return };
        if server.awaits_final() && !server.cancelled {
            server.cancelled = true;
            let id = ServerId { index, generation };
            return self.emit(Event::Cancelled { id, flow, message });
        }
        // Otherwise this may repeat a CANCEL of the same batch, which is about to be answered.
        let id = ServerId { index, generation };
        let repeats =
            |e: &Event<O>| matches!(e, Event::Cancelled { id: first, .. } if *first == id);
        if !self.events.iter().any(repeats) {
            let tag = server.known_tag();
            self.answer(&flow, &message, 200, tag.as_deref());
        }
    }

    /// Answers the CANCEL that the TU was given last, unless that is already done. `tag` is the To
    /// tag of the INVITE's final response.
    pub(super) fn answer_cancel(&mut self, tag: Option<&str>) {
        let Some(OpenCancel { id, flow, message }) = self.open_cancel.take() else { return };
        let known = match tag {
            Some(_) => None,
            None => {
                let index = self.servers.check(id.index, id.generation);
                index.and_then(|index| self.servers.get(index)).and_then(|(_, s)| s.known_tag())
            }
        };
        self.answer(&flow, &message, 200, tag.or(known.as_deref()));
    }

    pub(super) fn server_timer(&mut self, now: Instant, index: u32) {
        let Some((_, server)) = self.servers.get(index) else { return };
        let Some(timer) = server.timers.fire() else { return };
        if timer == ServerTimer::Invite(ist::Timer::G) {
            self.stats.sent_retransmissions += 1;
        }
        self.step_server(now, index, Cause::Timer(timer), &mut Context::default());
    }

    pub(super) fn server_send_failed(
        &mut self,
        now: Instant,
        index: u32,
        generation: u32,
        error: SendError,
    ) {
        let Some((own, server)) = self.servers.get(index) else { return };
        if !same_generation(generation, own) {
            return;
        }
        // RFC 3261 §18.2.2: if the request's connection is gone, the response uses a new one.
        if let Some(dest) = server.fallback.take() {
            server.expects_copies |= is_reliable(&server.dest);
            server.dest = *dest;
            let dest = server.dest;
            let response = server.response.clone();
            if !response.is_empty() {
                return self.send(dest, response, seal_token(Side::Server, index, own));
            }
        }
        let mut context = Context { error: Some(error), ..Context::default() };
        self.step_server(now, index, Cause::SendFailed, &mut context);
    }

    fn step_server(&mut self, now: Instant, index: u32, cause: Cause, context: &mut Context) {
        let timers = &self.config.timers;
        let Some((_, server)) = self.servers.get(index) else { return };
        let reliable = is_reliable(&server.dest);
        // Timers I and J absorb retransmissions, so they also run over a connection if copies are expected.
        let is_sent_once = reliable && !server.expects_copies;
        match server.machine {
            Machine::Invite(state) => {
                let Some(input) = invite_input(cause) else { return };
                let reliable = if input == ist::Input::Ack { is_sent_once } else { reliable };
                let (state, actions) = state.step(input, timers, reliable);
                server.machine = Machine::Invite(state);
                self.perform_server(now, index, &actions, context);
            }
            Machine::NonInvite(state) => {
                let Some(input) = non_invite_input(cause) else { return };
                let (state, actions) = state.step(input, timers, is_sent_once);
                server.machine = Machine::NonInvite(state);
                self.perform_server(now, index, &actions, context);
            }
        }
    }

    fn perform_server<A: Copy + Into<Do>>(
        &mut self,
        now: Instant,
        index: u32,
        actions: &[A],
        context: &mut Context,
    ) {
        for action in actions {
            self.perform_server_step(now, index, (*action).into(), context);
        }
        let Some((_, server)) = self.servers.get(index) else { return };
        if server.ended() {
            self.remove_server(index);
        } else {
            server.timers.settle(&mut self.wheel, Due::Server(index));
        }
    }

    /// Performs one action of a state machine. Inlined, so that the compiler knows which actions each one has.
    #[inline(always)]
    fn perform_server_step(&mut self, now: Instant, index: u32, step: Do, context: &mut Context) {
        let Some((generation, server)) = self.servers.get(index) else { return };
        let id = ServerId { index, generation };
        let owner = server.owner;
        let token = seal_token(Side::Server, index, generation);
        match step {
            Do::SendTrying => {
                let Some(request) = server.request.take() else { return };
                let source = Some(server.source);
                server.response = sip::response(&request, 100, "", None, source).finish();
                let dest = server.dest;
                let response = server.response.clone();
                self.send(dest, response, token);
            }
            Do::SendResponse => {
                server.request = None;
                server.response = std::mem::take(&mut context.response);
                server.is_muted &= server.repeats_failure();
                if !server.is_muted {
                    let dest = server.dest;
                    let response = server.response.clone();
                    self.send(dest, response, token);
                }
            }
            Do::SendAndForget => {
                server.request = None;
                let dest = server.dest;
                let response = std::mem::take(&mut context.response);
                self.send(dest, response, token);
            }
            Do::ResendResponse => {
                server.is_muted = false;
                let dest = server.dest;
                let response = server.response.clone();
                self.send(dest, response, token);
            }
            Do::DeliverAck => {
                if let Some((flow, message)) = context.ack.take() {
                    self.emit(Event::Ack { flow, message });
                }
            }
            Do::InformTimeout => self.emit(Event::ServerTimeout { id, owner }),
            Do::InformTransportError => {
                if let Some(error) = context.error {
                    self.emit(Event::ServerTransportError { id, owner, error });
                }
            }
            Do::Start(timer, after) => {
                server.timers.start(&mut self.wheel, now, (timer.slot(), timer), after);
            }
            Do::Stop(timer) => server.timers.stop(timer.slot()),
            Do::ReleaseResponse => server.response = Bytes::new(),
        }
    }

    fn remove_server(&mut self, index: u32) {
        let Some(mut server) = self.servers.remove(index) else { return };
        self.by_fingerprint.remove(&server.key);
        self.registers -= usize::from(server.is_register);
        if let Some(fingerprint) = server.original {
            self.originals.remove(&fingerprint);
        }
        server.timers.clear(&mut self.wheel);
    }

    /// The server table is full: 503 without a transaction.
    fn refuse_full(&mut self, flow: &Flow, request: &Message) {
        let hint = self.ids.hints().of_message(request.as_bytes());
        let tag = self.ids.tag(hint);
        let mut out = sip::response(request, 503, "", Some(&tag), Some(flow.remote));
        out.header(HeaderName::RetryAfter, self.config.retry_after_secs);
        self.answer_apart(flow, request, out.finish());
    }

    /// Answers a request without a transaction; without a `tag` it gets a new one.
    fn answer(&mut self, flow: &Flow, request: &Message, status: u16, tag: Option<&str>) {
        let hint = self.ids.hints().of_message(request.as_bytes());
        let minted = self.ids.tag(hint);
        let tag = tag.unwrap_or(&minted);
        let data = sip::response(request, status, "", Some(tag), Some(flow.remote)).finish();
        self.answer_apart(flow, request, data);
    }
}

fn invite_input(cause: Cause) -> Option<ist::Input> {
    Some(match cause {
        Cause::Repeat => ist::Input::Invite,
        Cause::Ack => ist::Input::Ack,
        Cause::Respond(..200) => ist::Input::Provisional,
        Cause::Respond(200..300) => ist::Input::Success,
        Cause::Respond(300..) => ist::Input::Failure,
        Cause::Timer(ServerTimer::Invite(timer)) => ist::Input::Timer(timer),
        Cause::Timer(ServerTimer::NonInvite(_)) => return None,
        Cause::SendFailed => ist::Input::TransportError,
    })
}

fn non_invite_input(cause: Cause) -> Option<nist::Input> {
    Some(match cause {
        Cause::Repeat => nist::Input::Request,
        Cause::Ack => return None,
        Cause::Respond(..200) => nist::Input::Trying,
        Cause::Respond(200..) => nist::Input::Final,
        Cause::Timer(ServerTimer::NonInvite(timer)) => nist::Input::Timer(timer),
        Cause::Timer(ServerTimer::Invite(_)) => return None,
        Cause::SendFailed => nist::Input::TransportError,
    })
}
