//! Client transactions of the layer: sending requests, matching responses (RFC 3261 §17.1.3), ACK
//! for failures, CANCEL (§9.1) and the fallback from TCP to UDP (§18.1.1).

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::invite_client::{self as ict, InviteClient};
use super::large::{UDP_LIMIT, is_sent_by, switch};
use super::non_invite_client::{self as nict, NonInviteClient};
use super::send_token::{Side, same_generation, seal_token};
use super::timers::{Due, Timers};
use super::types::is_reliable;
use super::{ClientId, ClientRequest, Event, Large, TableFull, TimerConfig, TransactionLayer};
use crate::ids::Branch;
use crate::net::{Destination, Flow, SendError, Transport};
use crate::servers::Server;
use crate::sip::{self, Lines, Message, Method};

/// Set in a token's index when the request went by TCP because of its size. No table index reaches
/// this bit.
const FOR_SIZE: u32 = 1 << 31;

#[derive(Clone, Copy, Debug)]
enum Machine {
    Invite(InviteClient),
    NonInvite(NonInviteClient),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientTimer {
    Invite(ict::Timer),
    NonInvite(nict::Timer),
    /// Fallback to UDP: a request that went by TCP because of its size has no response yet.
    ByUdp,
}

impl ClientTimer {
    /// The slot in [`Timers`]: 0 for timers that repeat, 1 for those that end a state. Timers that
    /// share a slot never run together.
    fn slot(self) -> usize {
        match self {
            ClientTimer::Invite(ict::Timer::A)
            | ClientTimer::NonInvite(nict::Timer::E)
            | ClientTimer::ByUdp => 0,
            ClientTimer::Invite(
                ict::Timer::B | ict::Timer::D | ict::Timer::M | ict::Timer::Cancelled,
            )
            | ClientTimer::NonInvite(nict::Timer::F | nict::Timer::K) => 1,
        }
    }
}

/// The state of the TU's request to cancel an INVITE.
#[derive(Debug)]
enum Cancel {
    No,
    /// To be sent after the first provisional response, with these headers.
    Wanted(Lines),
    Sent,
}

/// The state of the connection by which a request has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Connection {
    Open,
    /// It may have ended unnoticed. A keepalive was sent, and no response has come since.
    Probed,
    Ended,
}

#[derive(Debug)]
pub(super) struct Client<O> {
    pub(super) owner: O,
    branch: Branch,
    method: Method,
    machine: Machine,
    dest: Destination,
    /// The request; in state Completed the ACK.
    bytes: Bytes,
    timers: Timers<ClientTimer>,
    cancel: Cancel,
    connection: Connection,
    /// The number of further send errors that count as lost datagrams.
    tolerated_errors: u8,
    /// The UDP form of a request that went by TCP only because of its size.
    udp: Option<Box<ByUdp>>,
}

/// A request as the TU gave it, before it was switched to TCP.
#[derive(Debug)]
pub(super) struct ByUdp {
    dest: Destination,
    bytes: Bytes,
    timeout: Option<Duration>,
    /// Whether a peer that receives both the TCP and the UDP copy takes the second for a
    /// retransmission.
    same: bool,
}

impl<O> Client<O> {
    /// Whether the TU gets no events: a CANCEL is the layer's own.
    fn is_silent(&self) -> bool {
        self.method == Method::Cancel
    }

    /// The request, until its final response arrives.
    pub(super) fn request(&self) -> Option<Bytes> {
        use InviteClient as I;
        use NonInviteClient as N;
        let waits = matches!(
            self.machine,
            Machine::Invite(I::Calling { .. } | I::Proceeding)
                | Machine::NonInvite(N::Trying { .. } | N::Proceeding)
        );
        waits.then(|| self.bytes.clone())
    }

    fn ended(&self) -> bool {
        match self.machine {
            Machine::Invite(state) => state == InviteClient::Terminated,
            Machine::NonInvite(state) => state == NonInviteClient::Terminated,
        }
    }

    /// Whether no response has arrived yet.
    fn is_unanswered(&self) -> bool {
        matches!(
            self.machine,
            Machine::Invite(InviteClient::Calling { .. })
                | Machine::NonInvite(NonInviteClient::Trying { .. })
        )
    }
}

/// The far end, if the destination is a stream transport.
fn stream_end(dest: &Destination) -> Option<SocketAddr> {
    match *dest {
        Destination::Flow(flow) => flow.transport.is_reliable().then_some(flow.remote),
        Destination::Target { target, .. } => target.transport.is_reliable().then_some(target.addr),
    }
}

/// The server at `dest` with the transport TCP, which large requests use.
fn by_tcp(dest: &Destination) -> Server {
    Server { transport: Transport::Tcp, ..Server::at(dest) }
}

/// Whether a request for `dest` was sent on the connection `flow`.
fn went_by(dest: &Destination, flow: &Flow) -> bool {
    match dest {
        Destination::Flow(own) => own.conn == flow.conn,
        Destination::Target { interface, target } => {
            *interface == flow.interface
                && target.transport == flow.transport
                && target.addr == flow.remote
                && target.local.is_none_or(|local| local.ip() == flow.local.ip())
        }
    }
}

/// The cause of a state machine's step.
enum Cause {
    Response(Message),
    Timer(ClientTimer),
    SendFailed(SendError),
    /// The only connection on which a response can arrive has closed.
    Disconnected,
    CancelSent,
}

/// The actions of both machines.
enum Do {
    SendRequest,
    SendAck,
    ResendAck,
    Deliver,
    InformTimeout,
    InformTransportError,
    Start(ClientTimer, Duration),
    Stop(ClientTimer),
    ReleaseRequest,
}

impl From<ict::Action> for Do {
    fn from(action: ict::Action) -> Self {
        match action {
            ict::Action::SendRequest => Do::SendRequest,
            ict::Action::SendAck => Do::SendAck,
            ict::Action::ResendAck => Do::ResendAck,
            ict::Action::Deliver => Do::Deliver,
            ict::Action::InformTimeout => Do::InformTimeout,
            ict::Action::InformTransportError => Do::InformTransportError,
            ict::Action::Start(timer, after) => Do::Start(ClientTimer::Invite(timer), after),
            ict::Action::Stop(timer) => Do::Stop(ClientTimer::Invite(timer)),
            ict::Action::ReleaseRequest => Do::ReleaseRequest,
        }
    }
}

impl From<nict::Action> for Do {
    fn from(action: nict::Action) -> Self {
        match action {
            nict::Action::SendRequest => Do::SendRequest,
            nict::Action::Deliver => Do::Deliver,
            nict::Action::InformTimeout => Do::InformTimeout,
            nict::Action::InformTransportError => Do::InformTransportError,
            nict::Action::Start(timer, after) => Do::Start(ClientTimer::NonInvite(timer), after),
            nict::Action::Stop(timer) => Do::Stop(ClientTimer::NonInvite(timer)),
            nict::Action::ReleaseRequest => Do::ReleaseRequest,
        }
    }
}

impl<O: Copy> TransactionLayer<O> {
    /// Sends a request in a new client transaction; its outcome is reported in events with the
    /// returned id.
    ///
    /// # Errors
    ///
    /// [`TableFull`]: nothing was sent.
    pub fn send_request(
        &mut self,
        now: Instant,
        request: ClientRequest<O>,
    ) -> Result<ClientId, TableFull> {
        if self.clients.is_full() {
            self.stats.refused_clients += 1;
            return Err(TableFull);
        }
        let ClientRequest { owner, branch, method, mut dest, mut data, timeout, large } = request;
        debug_assert!(method != Method::Ack && (method != Method::Cancel || self.is_proxy()));
        let mut udp = None;
        // RFC 3261 §18.1.1: a large request goes by TCP. Its UDP form is kept in case that fails.
        if let Large::Tcp { sent_by } = &large
            && data.len() > UDP_LIMIT
            && let Some((to, switched)) = switch(&dest, &data, sent_by)
            && self.known.may_connect(now, &by_tcp(&to))
        {
            let same = is_sent_by(&data, sent_by);
            udp = Some(Box::new(ByUdp { dest, bytes: data, timeout, same }));
            dest = to;
            data = switched;
        }
        let (index, generation) = self.insert_client(owner, branch, method, dest, data, udp);
        self.start_client(now, index, timeout);
        Ok(ClientId { index, generation })
    }

    /// Cancels an INVITE that has no final response. The CANCEL is sent after the first provisional
    /// response (RFC 3261 §9.1), with the headers `why`, such as Reason (RFC 3326). The INVITE's
    /// final response or [`Event::ClientTimeout`] still follows. Does nothing for other
    /// transactions.
    pub fn cancel(&mut self, now: Instant, id: ClientId, why: Lines) {
        let Some(index) = self.clients.check(id.index, id.generation) else { return };
        let Some((_, client)) = self.clients.get(index) else { return };
        let (Machine::Invite(state), Cancel::No) = (client.machine, &client.cancel) else { return };
        client.cancel = Cancel::Wanted(why);
        if state == InviteClient::Proceeding {
            self.send_cancel(now, index);
        }
    }

    /// Cancels an INVITE that has had no response, against RFC 3261 §9.1, and stops repeating it.
    pub fn withdraw(&mut self, now: Instant, id: ClientId) {
        self.cancel(now, id, Lines::default());
        let Some(index) = self.clients.check(id.index, id.generation) else { return };
        if let Some((_, client)) = self.clients.get(index)
            && matches!(client.cancel, Cancel::Wanted(_))
        {
            client.timers.stop(ClientTimer::Invite(ict::Timer::A).slot());
            self.send_cancel(now, index);
            // A late provisional response stops timer B, and only a CANCEL after it starts the next timer.
            if let Some((_, client)) = self.clients.get(index) {
                client.cancel = Cancel::Wanted(Lines::default());
            }
        }
    }

    /// Treats the next `count` send errors of a request over UDP as lost datagrams, so that its
    /// retransmissions go on. A BYE whose connection ends is sent again by a new one.
    pub fn tolerate_send_errors(&mut self, id: ClientId, count: u8) {
        if let Some(index) = self.clients.check(id.index, id.generation)
            && let Some((_, client)) = self.clients.get(index)
        {
            client.tolerated_errors = count;
        }
    }

    /// Sends a new non-INVITE request over UDP once more, and begins its retransmissions after a quarter of T1.
    pub fn hurry_request(&mut self, now: Instant, id: ClientId) {
        let interval = self.config.timers.t1 / 4;
        if let Some(index) = self.clients.check(id.index, id.generation)
            && let Some((_, client)) = self.clients.get(index)
            && !is_reliable(&client.dest)
            && let Machine::NonInvite(state @ NonInviteClient::Trying { .. }) = &mut client.machine
        {
            *state = NonInviteClient::Trying { interval };
            self.stats.sent_retransmissions += 1;
            let actions =
                [nict::Action::SendRequest, nict::Action::Start(nict::Timer::E, interval)];
            self.perform_client(now, index, &actions, None, None);
        }
    }

    /// Sends a keepalive by the connection of a request. If the peer has lost that connection, it resets it,
    /// and the request fails even after a provisional response. Returns `false`, and sends nothing, if the
    /// request has no open connection.
    pub fn probe_connection(&mut self, id: ClientId) -> bool {
        let index = self.clients.check(id.index, id.generation);
        let Some((_, client)) = index.and_then(|index| self.clients.get(index)) else {
            return false;
        };
        if client.connection == Connection::Ended || !is_reliable(&client.dest) {
            return false;
        }
        client.connection = Connection::Probed;
        let dest = client.dest;
        self.ping(dest);
        true
    }

    /// The owner of the client transaction that our request or its response belongs to.
    pub fn purpose(&self, message: &Message) -> Option<O> {
        let branch = Branch::parse(message.branch().as_bytes())?;
        let index = *self.by_branch.get(&(branch, false))?;
        self.clients.peek(index).map(|client| client.owner)
    }

    /// Whether a client transaction still exists.
    #[cfg(test)]
    pub(crate) fn is_client_alive(&self, id: ClientId) -> bool {
        self.clients.check(id.index, id.generation).is_some()
    }

    /// Whether the INVITE with this branch has had its 2xx, and only waits for repetitions of it.
    pub fn is_accepted(&self, branch: Branch) -> bool {
        let client = self.by_branch.get(&(branch, false)).and_then(|at| self.clients.peek(*at));
        client.is_some_and(|it| matches!(it.machine, Machine::Invite(InviteClient::Accepted)))
    }

    /// The destination of the request with this branch, or of its CANCEL.
    pub fn destination_of(&self, branch: Branch) -> Option<Destination> {
        let at =
            [false, true].into_iter().find_map(|cancel| self.by_branch.get(&(branch, cancel)))?;
        Some(self.clients.peek(*at)?.dest)
    }

    /// Matches a response to its client transaction by branch and CSeq method (RFC 3261 §17.1.3). Of the
    /// responses that match none, only a 2xx to one of our INVITEs is reported.
    pub(super) fn receive_response(&mut self, now: Instant, flow: Flow, message: Message) {
        self.known.note_response(now, &Server::at(&Destination::Flow(flow)));
        let (Ok(_), Ok(cseq)) = (message.via(), message.cseq()) else {
            self.stats.unusable += 1;
            return;
        };
        let branch = Branch::parse(message.branch().as_bytes());
        let method = cseq.method;
        let found = branch.and_then(|b| self.by_branch.get(&(b, method == "CANCEL")).copied());
        let matched = found.filter(|&index| {
            self.clients.get(index).is_some_and(|(_, client)| client.method.as_str() == method)
        });
        // RFC 3261 §8.1.3.3: a response with more than one Via is not for a user agent.
        let misrouted = !self.is_proxy() && message.has_further_via();
        match matched {
            Some(index) if !misrouted => {
                // A server with several addresses may answer from another one.
                if let Some((_, client)) = self.clients.get(index) {
                    self.known.note_response(now, &Server::at(&client.dest));
                    if client.connection == Connection::Probed {
                        client.connection = Connection::Open;
                    }
                }
                self.step_client(now, index, Cause::Response(message));
            }
            _ => {
                self.stats.stray_responses += 1;
                let ok = message.status().is_some_and(|s| s / 100 == 2);
                let ours = method == "INVITE" && branch.is_some() && !misrouted;
                if ok && ours && self.admit_stray_ok(now) {
                    self.emit(Event::StrayOk { flow, message });
                }
            }
        }
    }

    pub(super) fn client_timer(&mut self, now: Instant, index: u32, due_at: Instant) {
        let Some((_, client)) = self.clients.get(index) else { return };
        match client.timers.fire() {
            Some(ClientTimer::ByUdp) => {
                let invite = client.method == Method::Invite;
                let server = by_tcp(&client.dest);
                match self.go_by_udp(now, index) {
                    // A peer answers every INVITE at once, at least with 100 (RFC 3261 §17.2.1), so
                    // this address probably accepts no connections.
                    true if invite => self.known.note_no_stream(now, server),
                    true => {}
                    false => self.settle_client(index),
                }
            }
            Some(timer) => {
                // If this timer is very late, the process has stalled or the owner was paused, and the BYE has missed its
                // retransmissions. Timer F starts again, because nothing else would end the peer's call.
                let TimerConfig { t2, f, .. } = self.config.timers;
                let is_repeat = timer == ClientTimer::NonInvite(nict::Timer::E);
                if is_repeat && client.method == Method::Bye && now > due_at + t2 {
                    let end = ClientTimer::NonInvite(nict::Timer::F);
                    client.timers.start(&mut self.wheel, now, (end.slot(), end), f);
                }
                self.step_client(now, index, Cause::Timer(timer));
            }
            None => {}
        }
    }

    /// Handles a send error: ignores it while errors are tolerated, sends a BYE again by a new connection, or
    /// falls back from TCP to UDP. Otherwise the state machine gets a transport error.
    pub(super) fn client_send_failed(
        &mut self,
        now: Instant,
        index: u32,
        generation: u32,
        error: SendError,
    ) {
        let for_size = index & FOR_SIZE != 0;
        let index = index & !FOR_SIZE;
        let Some((own, client)) = self.clients.get(index) else { return };
        if !same_generation(generation, own) {
            return;
        }
        // The error concerns the TCP copy of a large request that has already fallen back to UDP.
        let went_on = for_size && client.udp.is_none();
        if client.tolerated_errors > 0 && !went_on && !is_reliable(&client.dest) {
            client.tolerated_errors -= 1;
            return;
        }
        // A second copy of any other request might be carried out twice.
        let may_reconnect = client.method == Method::Bye
            && error == SendError::Closed
            && is_reliable(&client.dest)
            && !for_size
            && client.udp.is_none()
            && matches!(client.dest, Destination::Target { .. });
        if client.tolerated_errors > 0 && may_reconnect {
            client.tolerated_errors -= 1;
            return self.perform_client(now, index, &[nict::Action::SendRequest], None, None);
        }
        let server = by_tcp(&client.dest);
        if self.go_by_udp(now, index) || went_on {
            return self.known.note_no_stream(now, server);
        }
        self.step_client(now, index, Cause::SendFailed(error));
    }

    /// Sends a request by UDP that went by TCP because of its size and has no response; `false` for
    /// all others. The peer may receive both copies; see [`ByUdp::same`].
    fn go_by_udp(&mut self, now: Instant, index: u32) -> bool {
        let Some((_, client)) = self.clients.get(index) else { return false };
        if !client.is_unanswered() {
            return false;
        }
        let Some(udp) = client.udp.take() else { return false };
        let before = std::mem::replace(&mut client.dest, udp.dest);
        client.bytes = udp.bytes;
        if let Some(addr) = stream_end(&before) {
            self.by_stream.remove(&(addr, index));
        }
        self.start_client(now, index, udp.timeout);
        true
    }

    fn settle_client(&mut self, index: u32) {
        if let Some((_, client)) = self.clients.get(index) {
            client.timers.settle(&mut self.wheel, Due::Client(index));
        }
    }

    /// Handles a closed connection. Requests sent on it fail at once if they have no response yet.
    /// The others go on, because the peer opens a new connection for its response (RFC 3261
    /// §18.2.2). Only a WebSocket client cannot do that (RFC 7118 §5), so its requests fail too.
    /// A request also fails if its connection ends after a probe: its final response may be lost already.
    pub fn handle_conn_closed(&mut self, now: Instant, flow: &Flow) {
        let requests = self.requests_on(flow);
        self.lose_connection(now, flow, &requests);
    }

    /// The open requests that have left by a connection.
    pub fn requests_on(&mut self, flow: &Flow) -> Vec<ClientId> {
        let to_peer = self.by_stream.range((flow.remote, 0)..=(flow.remote, u32::MAX));
        let on_flow = |&(_, index): &(_, u32)| {
            let (generation, client) = self.clients.get(index)?;
            went_by(&client.dest, flow).then_some(ClientId { index, generation })
        };
        to_peer.filter_map(on_flow).collect()
    }

    /// Like [`handle_conn_closed`](Self::handle_conn_closed), for the requests that were on a connection when it
    /// closed. Later ones to the same peer have a new connection.
    pub fn lose_connection(&mut self, now: Instant, flow: &Flow, requests: &[ClientId]) {
        let is_last_transport = matches!(flow.transport, Transport::Ws | Transport::Wss);
        for id in requests {
            let Some(index) = self.clients.check(id.index, id.generation) else { continue };
            let Some((generation, client)) = self.clients.get(index) else { continue };
            if client.is_unanswered() {
                self.client_send_failed(now, index, generation, SendError::Closed);
            } else if is_last_transport || client.connection == Connection::Probed {
                self.step_client(now, index, Cause::Disconnected);
            } else {
                client.connection = Connection::Ended;
            }
        }
    }

    fn insert_client(
        &mut self,
        owner: O,
        branch: Branch,
        method: Method,
        dest: Destination,
        bytes: Bytes,
        udp: Option<Box<ByUdp>>,
    ) -> (u32, u32) {
        let key = (branch, method == Method::Cancel);
        let machine = if method == Method::Invite {
            Machine::Invite(InviteClient::Terminated)
        } else {
            Machine::NonInvite(NonInviteClient::Terminated)
        };
        let client = Client {
            owner,
            branch,
            method,
            machine,
            dest,
            bytes,
            timers: Timers::none(),
            cancel: Cancel::No,
            connection: Connection::Open,
            tolerated_errors: 0,
            udp,
        };
        let (index, generation) = self.clients.insert(client);
        self.by_branch.insert(key, index);
        if let Some(addr) = stream_end(&dest) {
            self.by_stream.insert((addr, index));
        }
        (index, generation)
    }

    /// Inserts an INVITE whose first provisional response arrived at another node.
    pub(super) fn insert_proceeding(
        &mut self,
        owner: O,
        branch: Branch,
        method: Method,
        dest: Destination,
        bytes: Bytes,
    ) -> (u32, u32) {
        let (index, generation) = self.insert_client(owner, branch, method, dest, bytes, None);
        if let Some((_, client)) = self.clients.get(index)
            && matches!(client.machine, Machine::Invite(_))
        {
            client.machine = Machine::Invite(InviteClient::Proceeding);
        }
        (index, generation)
    }

    /// Enters the first state of the figure, also when the request is sent again by UDP.
    fn start_client(&mut self, now: Instant, index: u32, timeout: Option<Duration>) {
        let own = timeout.map(|t| TimerConfig { b: t, f: t, ..self.config.timers });
        let timers = own.as_ref().unwrap_or(&self.config.timers);
        let t1 = timers.t1;
        let Some((_, client)) = self.clients.get(index) else { return };
        let reliable = is_reliable(&client.dest);
        // A peer answers an INVITE at once, but may take its time for other requests. If their UDP
        // copy does not look like a retransmission, the peer would carry them out twice, so they
        // fall back to UDP only if the connection fails.
        let invite = client.method == Method::Invite;
        if client.udp.as_ref().is_some_and(|udp| udp.same || invite) {
            client.timers.start(&mut self.wheel, now, (0, ClientTimer::ByUdp), t1);
        }
        match client.machine {
            Machine::Invite(_) => {
                let (state, actions) = InviteClient::start(timers, reliable);
                client.machine = Machine::Invite(state);
                self.perform_client(now, index, &actions, None, None);
            }
            Machine::NonInvite(_) => {
                let (state, actions) = NonInviteClient::start(timers, reliable);
                client.machine = Machine::NonInvite(state);
                self.perform_client(now, index, &actions, None, None);
            }
        }
    }

    /// Runs one transition of the transaction's state machine, and performs its actions.
    fn step_client(&mut self, now: Instant, index: u32, cause: Cause) {
        let timers = &self.config.timers;
        let Some((_, client)) = self.clients.get(index) else { return };
        let reliable = is_reliable(&client.dest);
        match client.machine {
            Machine::Invite(state) => {
                let Some(input) = invite_input(&cause) else { return };
                let (state, actions) = state.step(input, timers, reliable);
                client.machine = Machine::Invite(state);
                let (message, error) = self.consider(cause, actions.is_empty());
                self.perform_client(now, index, &actions, message, error);
            }
            Machine::NonInvite(state) => {
                let Some(input) = non_invite_input(&cause) else { return };
                let (state, actions) = state.step(input, timers, reliable);
                client.machine = Machine::NonInvite(state);
                let (message, error) = self.consider(cause, actions.is_empty());
                self.perform_client(now, index, &actions, message, error);
            }
        }
    }

    /// Extracts from the cause what the actions need, and counts retransmissions.
    fn consider(&mut self, cause: Cause, idle: bool) -> (Option<Message>, Option<SendError>) {
        match cause {
            Cause::Response(message) => (Some(message), None),
            Cause::SendFailed(error) => (None, Some(error)),
            Cause::Disconnected => (None, Some(SendError::Closed)),
            Cause::Timer(timer) => {
                let resent = timer.slot() == 0 && !idle;
                self.stats.sent_retransmissions += u64::from(resent);
                (None, None)
            }
            Cause::CancelSent => (None, None),
        }
    }

    fn perform_client<A: Copy + Into<Do>>(
        &mut self,
        now: Instant,
        index: u32,
        actions: &[A],
        mut message: Option<Message>,
        error: Option<SendError>,
    ) {
        for action in actions {
            self.perform_client_step(now, index, (*action).into(), &mut message, error);
        }
        let Some((_, client)) = self.clients.get(index) else { return };
        if client.ended() {
            return self.remove_client(index);
        }
        client.timers.settle(&mut self.wheel, Due::Client(index));
        // RFC 3261 §9.1: a CANCEL that has waited for a provisional response may now be sent.
        if matches!(client.cancel, Cancel::Wanted(_))
            && matches!(client.machine, Machine::Invite(InviteClient::Proceeding))
        {
            self.send_cancel(now, index);
        }
    }

    /// Performs one action of a state machine. Inlined, so that the compiler knows which actions each one has.
    #[inline(always)]
    fn perform_client_step(
        &mut self,
        now: Instant,
        index: u32,
        step: Do,
        message: &mut Option<Message>,
        error: Option<SendError>,
    ) {
        let Some((generation, client)) = self.clients.get(index) else { return };
        let id = ClientId { index, generation };
        let owner = client.owner;
        let silent = client.is_silent();
        match step {
            Do::SendRequest => {
                let dest = client.dest;
                let bytes = client.bytes.clone();
                let index = if client.udp.is_some() { index | FOR_SIZE } else { index };
                self.send(dest, bytes, seal_token(Side::Client, index, generation));
            }
            Do::SendAck => {
                let Some(response) = message else { return };
                let Ok(invite) = sip::parse(client.bytes.clone(), &sip::Limits::NONE) else {
                    return;
                };
                client.bytes = sip::ack_for_failure(&invite, response);
                let dest = client.dest;
                let bytes = client.bytes.clone();
                self.send(dest, bytes, seal_token(Side::Client, index, generation));
            }
            Do::ResendAck => {
                let dest = client.dest;
                let bytes = client.bytes.clone();
                self.stats.sent_retransmissions += 1;
                self.send(dest, bytes, seal_token(Side::Client, index, generation));
            }
            Do::Deliver => {
                // Always the last action for a response.
                if let Some(message) = message.take()
                    && !silent
                {
                    self.emit(Event::Response { id, owner, message });
                }
            }
            Do::InformTimeout => {
                if !silent {
                    self.emit(Event::ClientTimeout { id, owner });
                }
            }
            Do::InformTransportError => {
                if !silent && let Some(error) = error {
                    self.emit(Event::ClientTransportError { id, owner, error });
                }
            }
            Do::Start(timer, after) => {
                client.timers.start(&mut self.wheel, now, (timer.slot(), timer), after);
            }
            Do::Stop(timer) => client.timers.stop(timer.slot()),
            // It may be needed for another connection: see `client_send_failed`.
            Do::ReleaseRequest if client.method == Method::Bye && is_reliable(&client.dest) => {}
            Do::ReleaseRequest => {
                client.bytes = Bytes::new();
            }
        }
    }

    /// Sends the CANCEL of an INVITE in state Proceeding, in its own transaction.
    fn send_cancel(&mut self, now: Instant, index: u32) {
        let Some((_, client)) = self.clients.get(index) else { return };
        let Cancel::Wanted(why) = std::mem::replace(&mut client.cancel, Cancel::Sent) else {
            return;
        };
        let owner = client.owner;
        let branch = client.branch;
        let dest = client.dest;
        let Ok(invite) = sip::parse(client.bytes.clone(), &sip::Limits::NONE) else { return };
        let data = sip::cancel(&invite, &why);
        // Without a free transaction the CANCEL is still sent, but only once.
        if self.clients.is_full() || self.by_branch.contains_key(&(branch, true)) {
            self.transmit(dest, data);
        } else {
            let (cancel, _) = self.insert_client(owner, branch, Method::Cancel, dest, data, None);
            self.start_client(now, cancel, None);
        }
        self.step_client(now, index, Cause::CancelSent);
    }

    pub(super) fn remove_client(&mut self, index: u32) {
        let Some(mut client) = self.clients.remove(index) else { return };
        self.by_branch.remove(&(client.branch, client.method == Method::Cancel));
        if let Some(addr) = stream_end(&client.dest) {
            self.by_stream.remove(&(addr, index));
        }
        client.timers.clear(&mut self.wheel);
    }
}

fn invite_input(cause: &Cause) -> Option<ict::Input> {
    Some(match cause {
        Cause::Response(message) => match message.status()? {
            ..200 => ict::Input::Provisional,
            200..300 => ict::Input::Success,
            300.. => ict::Input::Failure,
        },
        Cause::Timer(ClientTimer::Invite(timer)) => ict::Input::Timer(*timer),
        Cause::Timer(ClientTimer::NonInvite(_) | ClientTimer::ByUdp) => return None,
        Cause::SendFailed(_) => ict::Input::TransportError,
        Cause::Disconnected => ict::Input::Disconnected,
        Cause::CancelSent => ict::Input::CancelSent,
    })
}

fn non_invite_input(cause: &Cause) -> Option<nict::Input> {
    Some(match cause {
        Cause::Response(message) => match message.status()? {
            ..200 => nict::Input::Provisional,
            200.. => nict::Input::Final,
        },
        Cause::Timer(ClientTimer::NonInvite(timer)) => nict::Input::Timer(*timer),
        Cause::Timer(ClientTimer::Invite(_) | ClientTimer::ByUdp) | Cause::CancelSent => {
            return None;
        }
        Cause::SendFailed(_) | Cause::Disconnected => nict::Input::TransportError,
    })
}
