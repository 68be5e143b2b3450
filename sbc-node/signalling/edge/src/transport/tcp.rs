//! The connections of one shard (TCP, TLS, WS, WSS): reuse, limits and timeouts. Listeners are in
//! `tcp/listen.rs`, and the end of connections at floating addresses in `tcp/floating.rs`.
//!
//! A connection belongs to the shard that accepted or opened it, which its id names. Messages
//! are queued and leave with one `writev` at the end of a wake-up. The layers between a socket
//! and SIP are in `conn.rs`.

mod floating;
mod index;
mod listen;

use std::collections::VecDeque;
use std::io::{self, Read};
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hashbrown::HashMap;
use media_sockets::{Interest, Poller};
use sbc_contract::net::{ConnId, Flow, Interface, InterfaceId, Target, TlsFault, Transport};
use sbc_contract::{SendError, SendToken};

pub use floating::AddressLoss;
use index::{ConnIndex, Opener};
use listen::Listener;

use super::conn::{Beginning, Conn, ConnEvent, Fault, PONG, Serves, alias, used_at_close};
use super::identity::Identities;
use super::shared::Domains;
use super::tls::ClientRefusal;
use super::unfinished::IncompleteMessages;
use super::{Settings, send_error, sockopt, tls_failure};
use crate::telemetry::shard_stats::ShardStats;

/// Bytes read from one connection per wake-up, so that one peer cannot starve the others.
const READ_BUDGET: usize = 256 * 1024;
/// The interval at which connections are checked for timeouts.
const SWEEP_EVERY: Duration = Duration::from_millis(250);
/// The interval at which a connection that a registration of this node needs gets a ping (RFC 5626
/// §4.4.1), if nothing else is sent by it.
const PING_EVERY: Duration = Duration::from_secs(30);
/// The time that a peer that answers pings may take for one.
const PONG_TIME: Duration = Duration::from_secs(10);
/// The bits of a connection id below the shard's index.
const SEQUENCE_BITS: u32 = 48;

/// The shard that owns a connection.
pub fn owner(conn: ConnId) -> usize {
    usize::try_from(conn.0 >> SEQUENCE_BITS).unwrap_or(usize::MAX)
}

/// An event for the shard.
#[derive(Debug)]
pub enum TcpEvent {
    Message {
        flow: Flow,
        data: Bytes,
    },
    SendFailed {
        token: SendToken,
        error: SendError,
    },
    /// `users` has a bit for each shard that has used the connection.
    Closed {
        flow: Flow,
        users: u64,
    },
}

/// Every TCP socket of one shard.
pub struct Tcp {
    shard: u64,
    settings: Settings,
    listeners: Vec<Option<Listener>>,
    conns: HashMap<ConnId, Conn>,
    by_remote: ConnIndex,
    next: u64,
    waiting: IncompleteMessages,
    dirty: Vec<ConnId>,
    sweep_at: Option<Instant>,
    buffer: Box<[u8]>,
    events: VecDeque<TcpEvent>,
    got: Vec<ConnEvent>,
}

/// The target of a new connection.
#[derive(Clone, Copy, Debug)]
pub struct Opening<'a> {
    pub interface: InterfaceId,
    pub local: SocketAddr,
    pub target: Target,
    /// The domain that resolved to the target, if there is one.
    pub domain: Option<&'a str>,
}

impl Tcp {
    /// The ids of connections begin at a number from `seed`. The proxy's tokens carry them to other nodes and
    /// later processes, where they must name no connection.
    pub fn new(shard: usize, settings: Settings, seed: u64) -> Tcp {
        Tcp {
            shard: u64::try_from(shard).unwrap_or(0),
            settings,
            listeners: Vec::new(),
            conns: HashMap::new(),
            by_remote: ConnIndex::default(),
            // `remote_flow` keeps 42 bits, so half of that range is left for counting.
            next: (seed >> 23) + 1,
            waiting: IncompleteMessages::default(),
            dirty: Vec::new(),
            sweep_at: None,
            buffer: vec![0; 64 * 1024].into_boxed_slice(),
            events: VecDeque::new(),
            got: Vec::new(),
        }
    }

    pub fn next_event(&mut self) -> Option<TcpEvent> {
        self.events.pop_front()
    }

    /// The time at which [`sweep`](Self::sweep) is due.
    pub fn deadline(&self) -> Option<Instant> {
        self.sweep_at
    }

    /// Whether nothing is waiting to be written.
    pub fn idle(&self) -> bool {
        self.conns.values().all(Conn::is_idle)
    }

    /// The existing connection on which to send to a target: one that all shards share, or else one
    /// of this shard. It is never at an address that another node holds.
    pub fn find(
        &self,
        interface: &Interface,
        target: &Target,
        domain: Option<&str>,
    ) -> Option<Flow> {
        let shared = self.settings.shared.find(interface.id, target, domain);
        if let Some(flow) = shared.filter(|flow| interface.is_here(flow.local.ip())) {
            return Some(flow);
        }
        let id = self.by_remote.find(interface, target)?;
        self.conns.get(&id).map(|conn| conn.flow)
    }

    /// Keeps the connection to a server open, and lets all shards send by it: a registration of
    /// this node was made by it, so the server sends calls by it and may accept them only there.
    pub fn keep(
        &mut self,
        interface: &Interface,
        target: Target,
        domain: Option<&str>,
        until: Instant,
    ) {
        let id = self.find(interface, &target, domain).and_then(|flow| flow.conn);
        // If the peer has opened the connection to another shard, the peer keeps it open.
        let Some(conn) = id.and_then(|id| self.conns.get_mut(&id)) else { return };
        conn.needed_until = Some(until);
        if !std::mem::replace(&mut conn.shared, true) {
            // Not every server answers pings, but TCP acknowledges them, so a timeout finds a dead
            // peer.
            if let Err(error) = conn.socket.set_tcp_user_timeout(Some(PING_EVERY)) {
                tracing::debug!(%error, "no timeout for a connection");
            }
            let domains = Domains::Opened(domain.map(Into::into));
            self.settings.shared.insert(target.addr, conn.flow, domains);
        }
    }

    /// Opens a connection; messages wait until it is established.
    ///
    /// # Errors
    /// If the table is full, the system refuses at once, or the interface has no TLS.
    pub fn open(
        &mut self,
        to: Opening<'_>,
        now: Instant,
        poller: &Poller,
        stats: &ShardStats,
    ) -> Result<ConnId, SendError> {
        if self.conns.len() >= self.settings.connections_max {
            stats.refused.add(1);
            return Err(SendError::Full);
        }
        let remote = to.target.addr;
        let tls = match to.target.transport {
            Transport::Tcp | Transport::Sctp => None,
            Transport::Tls => {
                const NO_TLS: SendError = SendError::Tls(TlsFault::NotConfigured);
                let policy = self.settings.policies.of(to.interface).ok_or(NO_TLS)?;
                let profile = policy.tls.as_ref().ok_or(NO_TLS)?;
                let name = profile.server_name(to.domain, remote.ip());
                let config = profile.client(to.domain, remote.ip());
                let client = rustls::ClientConnection::new(config, name);
                Some(client.map_err(|_| SendError::Unreachable)?.into())
            }
            // WebSocket clients connect to us and do not listen (RFC 7118 §5).
            _ => return Err(SendError::Unreachable),
        };
        let socket = if to.target.transport == Transport::Sctp {
            super::sctp::connect(to.interface, to.local, remote, &self.settings)
        } else {
            sockopt::tcp_connect(to.local, remote, &self.settings)
        };
        let socket = socket.map_err(|e| {
            stats.connect_failures.add(1);
            send_error(e.raw_os_error().unwrap_or(0))
        })?;
        let transport = to.target.transport;
        let flow = self.flow(to.interface, transport, to.local, remote);
        let beginning = Beginning {
            serves: Serves::default().with(transport),
            tls,
            proxied: false,
            rules: Arc::default(),
            limits: self.settings.limits,
        };
        let mut conn = Conn::new(socket, flow, false, now, beginning);
        (conn.connecting, conn.want_write) = (Some(now), true);
        let id = self.insert(conn, now, poller, stats).ok_or(SendError::Full)?;
        self.by_remote.insert(id, &flow, Opener::Node(to.target.domain));
        Ok(id)
    }

    fn flow(
        &mut self,
        interface: InterfaceId,
        transport: Transport,
        local: SocketAddr,
        remote: SocketAddr,
    ) -> Flow {
        let conn = ConnId(self.shard << SEQUENCE_BITS | self.next);
        self.next += 1;
        Flow { interface, transport, local, remote, conn: Some(conn) }
    }

    fn insert(
        &mut self,
        conn: Conn,
        now: Instant,
        poller: &Poller,
        stats: &ShardStats,
    ) -> Option<ConnId> {
        let id = conn.flow.conn?;
        let interest = Interest { read: true, write: conn.want_write };
        if let Err(error) = poller.add(&conn.socket, conn_token(id), interest) {
            tracing::error!(%error, "cannot watch a connection");
            return None;
        }
        if let Some(at) = conn.incomplete_since {
            self.waiting.began(at, id);
        }
        self.conns.insert(id, conn);
        stats.connections.set(u64::try_from(self.conns.len()).unwrap_or(u64::MAX));
        self.sweep_at.get_or_insert(now + SWEEP_EVERY);
        Some(id)
    }

    /// Queues one message, which leaves with the next [`flush`](Self::flush). `user` is the shard
    /// that sends it.
    ///
    /// # Errors
    /// If the connection is gone or its queue is full.
    pub fn send(
        &mut self,
        id: ConnId,
        data: Bytes,
        token: Option<SendToken>,
        user: usize,
    ) -> Result<(), SendError> {
        let conn = self.conns.get_mut(&id).ok_or(SendError::Closed)?;
        if conn.queued_bytes + data.len() > self.settings.write_queue_bytes_max {
            return Err(SendError::Full);
        }
        conn.push(data, token)?;
        conn.is_answered = true;
        conn.users |= user_bit(user);
        if !conn.dirty {
            conn.dirty = true;
            self.dirty.push(id);
        }
        Ok(())
    }

    /// Records that shard `user` got a message of the connection, which may have closed since.
    pub fn used_by(&mut self, id: ConnId, user: usize) {
        match self.conns.get_mut(&id) {
            Some(conn) => conn.users |= user_bit(user),
            None => used_at_close(&mut self.events, id, user_bit(user)),
        }
    }

    /// Keeps a connection until then even if it is silent. The kernel's probes still end it if the
    /// peer is gone.
    pub fn keep_open(&mut self, id: ConnId, until: Instant) {
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.kept_until = conn.kept_until.max(Some(until));
        }
    }

    /// Writes the messages queued since the last flush.
    pub fn flush(&mut self, now: Instant, poller: &Poller, stats: &ShardStats) {
        for id in std::mem::take(&mut self.dirty) {
            self.write(id, now, poller, stats);
        }
    }

    /// Handles a connection that has become ready.
    pub fn ready(
        &mut self,
        id: ConnId,
        (read, write, error): (bool, bool, bool),
        now: Instant,
        poller: &Poller,
        stats: &ShardStats,
    ) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        let mut write = write;
        if conn.connecting.is_some() && (write || error) {
            match conn.socket.take_error() {
                Ok(None) if !error => {
                    conn.connecting = None;
                    // The handshake timeout starts now.
                    conn.incomplete_since = conn.is_beginning().then_some(now);
                    if conn.incomplete_since.is_some() {
                        self.waiting.began(now, id);
                    }
                }
                failed => {
                    let errno = failed.ok().flatten().and_then(|e| e.raw_os_error());
                    stats.connect_failures.add(1);
                    self.close(id, send_error(errno.unwrap_or(libc::ECONNREFUSED)), stats);
                    return;
                }
            }
            write = true;
        }
        if write {
            self.write(id, now, poller, stats);
        }
        if read || error {
            self.read(id, now, stats);
        }
    }

    fn write(&mut self, id: ConnId, now: Instant, poller: &Poller, stats: &ShardStats) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        conn.dirty = false;
        if conn.connecting.is_some() {
            return;
        }
        match conn.drain(now, stats) {
            Ok(()) => {
                let want = conn.wants_write();
                if want != conn.want_write {
                    let interest = Interest { read: true, write: want };
                    conn.want_write = want;
                    if let Err(error) = poller.modify(&conn.socket, conn_token(id), interest) {
                        tracing::error!(%error, "cannot watch a connection");
                    }
                }
            }
            Err(_) => self.close(id, SendError::Closed, stats),
        }
    }

    fn read(&mut self, id: ConnId, now: Instant, stats: &ShardStats) {
        let mut budget = READ_BUDGET;
        while budget > 0 {
            let Some(conn) = self.conns.get_mut(&id) else { return };
            let count = match conn.socket.read(&mut self.buffer) {
                Ok(0) => return self.end(id, &Fault::Closed, stats),
                Ok(count) => count,
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
                Err(_) => return self.end(id, &Fault::Closed, stats),
            };
            budget = budget.saturating_sub(count);
            (conn.last_used, conn.last_received, conn.pinged) = (now, now, false);
            let data = self.buffer.get(..count).unwrap_or_default();
            let mut got = std::mem::take(&mut self.got);
            let result = conn.receive(data, &mut |g| got.push(g));
            let mut pings = 0;
            for got in got.drain(..) {
                match got {
                    ConnEvent::Ping => pings += 1,
                    other => {
                        if !self.take(id, other, stats) {
                            break;
                        }
                    }
                }
            }
            self.got = got;
            if let Err(fault) = result {
                return self.end(id, &fault, stats);
            }
            let Some(conn) = self.conns.get_mut(&id) else { return };
            let partial = conn.partial();
            let began = partial && conn.incomplete_since.is_none();
            conn.incomplete_since =
                if partial { conn.incomplete_since.or(Some(now)) } else { None };
            let (before, held) = (conn.held, conn.unfinished());
            conn.held = held;
            self.settings.unfinished.change(before, held);
            // Many pings at once get one answer, so that nothing a peer sends is amplified.
            if pings > 0 {
                stats.keepalives.add(pings);
                if conn.queued_bytes < self.settings.write_queue_bytes_max {
                    // A WebSocket that is closing needs no answer.
                    let _ = conn.push(PONG, None);
                }
            }
            if conn.wants_write() && !conn.dirty {
                conn.dirty = true;
                self.dirty.push(id);
            }
            if began {
                self.waiting.began(now, id);
            }
            if self.settings.unfinished.bytes() > self.settings.unfinished_bytes_max {
                self.evict_unfinished(id, stats);
            }
        }
    }

    /// Frees memory when unfinished messages hold too many bytes: closes the connection whose
    /// message has been incomplete the longest, or else the one that has just received more.
    fn evict_unfinished(&mut self, newest: ConnId, stats: &ShardStats) {
        while self.settings.unfinished.bytes() > self.settings.unfinished_bytes_max {
            let conns = &self.conns;
            let slowest = self.waiting.slowest(|id| conns.get(&id)?.incomplete_since);
            let held = conns.get(&newest).map_or(0, |c| c.held);
            let Some(id) = slowest.or((held > 0).then_some(newest)) else { return };
            stats.unfinished_evicted.add(1);
            if let Some(conn) = self.conns.get(&id) {
                tracing::debug!(remote = %conn.flow.remote, "too many unfinished messages");
                // Close with a reset, so that no state remains.
                let _ = conn.socket.set_linger(Some(Duration::ZERO));
            }
            self.close(id, SendError::Closed, stats);
        }
    }

    /// Handles an event of a connection; false if the connection was closed for it.
    fn take(&mut self, id: ConnId, got: ConnEvent, stats: &ShardStats) -> bool {
        let Some(conn) = self.conns.get_mut(&id) else { return false };
        match got {
            ConnEvent::Ping => {}
            ConnEvent::Message(data) => {
                stats.stream_in.add(1);
                conn.incomplete_since = None;
                if !std::mem::replace(&mut conn.sent_message, true) {
                    conn.listed = floating::list(conn, &self.settings);
                }
                if let Some(identities) = conn.identities.as_ref().filter(|_| !conn.alias_seen) {
                    conn.alias_seen = true;
                    let flow = conn.flow;
                    let alias = conn
                        .accepted
                        .then(|| alias(&data, &flow, identities, &self.settings.limits));
                    if let Some(address) = alias.flatten() {
                        conn.shared = true;
                        let domains = Domains::Certified(identities.clone());
                        self.settings.shared.insert(address, flow, domains);
                    }
                }
                let flow = self.conns.get(&id).map(|c| c.flow);
                self.events.extend(flow.map(|flow| TcpEvent::Message { flow, data }));
            }
            ConnEvent::Source(source, balancer) => {
                // From now on the client is counted instead of the balancer.
                let flow = conn.flow;
                self.by_remote.remove(id, &Flow { remote: balancer, ..flow });
                self.uncount(balancer.ip());
                if !self.count(source.ip()) {
                    // The client was not counted, so closing its connection must not change the
                    // count.
                    if let Some(conn) = self.conns.get_mut(&id) {
                        conn.accepted = false;
                    }
                    stats.refused.add(1);
                    self.close(id, SendError::Closed, stats);
                    return false;
                }
                if self.conns.get(&id).is_some_and(Conn::is_tls) {
                    let fits = self.count_handshake(source.ip());
                    if let Some(conn) = self.conns.get_mut(&id) {
                        conn.in_handshake = fits;
                    }
                    if !fits {
                        stats.handshakes_refused.add(1);
                        self.close(id, SendError::Closed, stats);
                        return false;
                    }
                }
                // An undecided connection is indexed at `ConnEvent::Protocol`, with the right
                // transport.
                if self.conns.get(&id).is_some_and(|conn| !conn.is_undecided()) {
                    self.by_remote.insert(id, &Flow { remote: source, ..flow }, Opener::Peer);
                }
            }
            ConnEvent::Secured => {
                stats.tls_handshakes.add(1);
                if std::mem::take(&mut conn.in_handshake) {
                    self.settings.handshakes.leave(conn.flow.remote.ip());
                }
                let none = Identities::default();
                let policy = self.settings.policies.of(conn.flow.interface);
                let profile = policy.as_ref().and_then(|d| d.tls.as_ref());
                let identities = conn.identities.as_deref().unwrap_or(&none);
                if !conn.accepted {
                    self.settings.certificates.note(&conn.flow, identities);
                }
                let remote = conn.flow.remote;
                let admission = match profile {
                    _ if !conn.accepted => Ok(()),
                    Some(profile) => profile.admit(remote.ip(), identities, conn.peer_chain()),
                    None => Err(ClientRefusal::NoTls),
                };
                if let Err(refusal) = admission {
                    if self.may_log(remote, "certificate") {
                        tracing::warn!(%remote, "refused: {refusal}");
                    }
                    stats.tls_identity_refused.add(1);
                    self.close(id, SendError::Closed, stats);
                    return false;
                }
            }
            ConnEvent::Protocol(transport) => {
                self.by_remote.insert(id, &Flow { transport, ..conn.flow }, Opener::Peer);
            }
        }
        true
    }

    /// Ends a connection because of a fault, after informing the peer.
    fn end(&mut self, id: ConnId, fault: &Fault, stats: &ShardStats) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        let remote = conn.flow.remote;
        match fault {
            Fault::Closed => {}
            Fault::Proxy(_) => stats.proxy_errors.add(1),
            Fault::Tls(_) => stats.tls_failures.add(1),
            Fault::Web(super::ws::WsError::Closed) => {}
            Fault::Web(_) => stats.web_errors.add(1),
            Fault::Framing(_) => stats.framing_errors.add(1),
        }
        let (accepted, in_handshake) = (conn.accepted, conn.is_tls() && conn.is_beginning());
        let failure = match fault {
            Fault::Tls(error) => Some(tls_failure::explain(error, accepted)),
            Fault::Closed if in_handshake && !accepted => {
                Some((TlsFault::Closed, "it closed the connection during the handshake".to_owned()))
            }
            _ => None,
        };
        if let Some((fault, why)) = &failure {
            self.log_tls_failure(remote, accepted, *fault, why);
        } else if !matches!(fault, Fault::Closed) {
            tracing::debug!(%remote, reason = %fault, "connection ended");
        }
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.farewell(Some(fault), stats);
        }
        let error = match failure {
            Some((fault, _)) if !accepted => SendError::Tls(fault),
            _ => SendError::Closed,
        };
        self.close(id, error, stats);
    }

    /// Whether a refused connection is logged. Anybody can open one, so few lines a minute are
    /// written.
    fn may_log(&self, remote: SocketAddr, what: impl std::hash::Hash) -> bool {
        let reporting = self.settings.refusals.reporting(Instant::now(), remote.ip(), what);
        matches!(reporting, sbc_contract::guard::Reporting::First { .. })
    }

    fn log_tls_failure(&self, remote: SocketAddr, accepted: bool, fault: TlsFault, why: &str) {
        if !self.may_log(remote, fault) {
            return;
        }
        match accepted {
            true => tracing::info!(%remote, "TLS failed with a client: {why}"),
            false => tracing::warn!(%remote, "TLS failed with a peer: {why}"),
        }
    }

    /// Closes connections that have timed out.
    pub fn sweep(&mut self, now: Instant, poller: &Poller, stats: &ShardStats) {
        if self.sweep_at.is_none_or(|at| at > now) {
            return;
        }
        self.watch_again(poller);
        let settings = &self.settings;
        let mut overdue = Vec::new();
        let mut ping = Vec::new();
        for (id, conn) in &self.conns {
            let since = |at: Instant| now.saturating_duration_since(at);
            let half = |limit: Duration| conn.incomplete_since.is_some_and(|at| since(at) >= limit);
            let over = |limit: Option<Duration>, at| limit.is_some_and(|l| since(at) >= l);
            if let Some(at) = conn.connecting {
                if since(at) >= settings.connect_timeout {
                    stats.connect_failures.add(1);
                    overdue.push((*id, SendError::Timeout));
                }
            } else if conn.is_beginning() {
                if half(settings.handshake_timeout) {
                    stats.handshake_timeouts.add(1);
                    overdue.push((*id, SendError::Timeout));
                }
            } else if half(settings.half_message_timeout) {
                stats.half_messages.add(1);
                overdue.push((*id, SendError::Closed));
            } else if !conn.sent_message
                && conn.accepted
                && over(settings.first_message_timeout, conn.opened)
            {
                stats.silent_closed.add(1);
                overdue.push((*id, SendError::Closed));
            } else if since(conn.last_used) >= settings.idle_timeout
                && conn.kept_until.is_none_or(|until| until <= now)
                && conn.needed_until.is_none_or(|until| until <= now)
            {
                stats.idle_closed.add(1);
                overdue.push((*id, SendError::Closed));
            } else if over(settings.lifetime, conn.opened) && conn.is_idle() {
                stats.lifetime_closed.add(1);
                overdue.push((*id, SendError::Closed));
            } else if conn.is_web() && over(settings.websocket_ping, conn.last_received) {
                // The peer has another half interval to answer.
                let late = settings.websocket_ping.map(|every| every + every / 2);
                if !conn.pinged {
                    ping.push(*id);
                } else if over(late, conn.last_received) {
                    stats.web_dead.add(1);
                    overdue.push((*id, SendError::Closed));
                }
            } else if conn.needed_until.is_some_and(|until| now < until) {
                let every = PING_EVERY.min(settings.idle_timeout / 2);
                if conn.pinged && conn.pongs && since(conn.pinged_at) >= PONG_TIME {
                    overdue.push((*id, SendError::Closed));
                } else if since(conn.last_used.max(conn.pinged_at)) >= every {
                    ping.push(*id);
                }
            }
        }
        for id in ping {
            if let Some(conn) = self.conns.get_mut(&id) {
                conn.ping(now);
                conn.dirty = true;
                self.dirty.push(id);
            }
        }
        for (id, error) in overdue {
            if let Some(conn) = self.conns.get_mut(&id) {
                conn.farewell(None, stats);
            }
            self.close(id, error, stats);
        }
        let conns = &self.conns;
        self.waiting.tidy(conns.len(), |id| conns.get(&id)?.incomplete_since);
        let again = !self.conns.is_empty() || self.has_resting();
        self.sweep_at = again.then_some(now + SWEEP_EVERY);
    }

    /// Closes a connection whose peer is no longer accepted.
    pub fn refuse(&mut self, id: ConnId, stats: &ShardStats) {
        if let Some(conn) = self.conns.get(&id) {
            // Close with a reset, so that no state remains.
            let _ = conn.socket.set_linger(Some(Duration::ZERO));
            stats.refused.add(1);
            self.close(id, SendError::Closed, stats);
        }
    }

    /// Closes every connection, because the shard stops.
    pub fn close_all(&mut self, stats: &ShardStats) {
        for id in self.conns.keys().copied().collect::<Vec<_>>() {
            if let Some(conn) = self.conns.get_mut(&id) {
                conn.farewell(None, stats);
            }
            self.close(id, SendError::Closed, stats);
        }
    }

    fn close(&mut self, id: ConnId, error: SendError, stats: &ShardStats) {
        if let Some(conn) = self.remove(id, error, stats) {
            // The descriptor closes with the socket; an error only means that the peer is gone.
            let _ = conn.socket.shutdown(Shutdown::Both);
        }
    }

    /// Takes a connection out of the tables, and reports its end.
    fn remove(&mut self, id: ConnId, error: SendError, stats: &ShardStats) -> Option<Conn> {
        let mut conn = self.conns.remove(&id)?;
        let (flow, users) = (conn.flow, conn.users);
        self.by_remote.remove(id, &flow);
        if conn.shared {
            self.settings.shared.remove(id);
        }
        if let Some(ends) = conn.listed {
            self.settings.open.remove(ends);
        }
        self.settings.unfinished.change(conn.held, 0);
        if conn.in_handshake {
            self.settings.handshakes.leave(flow.remote.ip());
        }
        if conn.accepted {
            self.uncount(flow.remote.ip());
        }
        let lost = conn.unsent().map(|token| TcpEvent::SendFailed { token, error });
        self.events.extend(lost);
        self.events.push_back(TcpEvent::Closed { flow, users });
        stats.connections.set(u64::try_from(self.conns.len()).unwrap_or(u64::MAX));
        Some(conn)
    }

    fn count(&self, source: IpAddr) -> bool {
        self.settings.sources.enter(source, self.settings.connections_per_source_max)
    }

    /// Counts a TLS handshake of `source`; false if the source has reached its limit.
    fn count_handshake(&self, source: IpAddr) -> bool {
        self.settings.handshakes.enter(source, self.settings.handshakes_per_source_max)
    }

    fn uncount(&self, source: IpAddr) {
        self.settings.sources.leave(source);
    }
}

fn user_bit(shard: usize) -> u64 {
    1_u64 << (shard & 63)
}

/// Marks a poller token as a connection; the rest is its id.
pub const CONN_TOKEN: u64 = 1 << 63;

/// The poller's token of a connection.
pub fn conn_token(id: ConnId) -> u64 {
    CONN_TOKEN | id.0
}

/// The connection of a poller's token.
pub fn token_conn(token: u64) -> ConnId {
    ConnId(token & !CONN_TOKEN)
}
