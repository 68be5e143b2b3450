//! One connection: its socket, the layers between the socket and SIP (PROXY header, TLS, WebSocket
//! or plain framing), and its write queue.
//!
//! ```text
//! socket ─ PROXY header ─ TLS records ─ SIP framing | WebSocket frames ─ messages
//! ```
//!
//! Listeners, timeouts and the limits across connections are in `tcp.rs`.

use std::collections::VecDeque;
use std::io::{self, IoSlice, Read, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use rustls::Connection as Tls;
use rustls::pki_types::CertificateDer;
use sbc_contract::net::{ConnId, Flow, Transport};
use sbc_contract::sip::{self, Frame, Framer, Limits, Message, StreamError};
use sbc_contract::{SendError, SendToken};
use socket2::Socket;

use super::connection_policy::ConnectionPolicy;
use super::identity::Identities;
use super::open_connections::ConnectionEnds;
use super::proxy;
use super::tcp::TcpEvent;
use super::ws::{Rules, Ws, WsFrame};
use crate::telemetry::shard_stats::ShardStats;

/// The keepalive of a client (RFC 5626 §3.5.1), and its answer.
const PING: Bytes = Bytes::from_static(b"\r\n\r\n");
pub(super) const PONG: Bytes = Bytes::from_static(b"\r\n");
/// Buffers per `writev`.
const WRITE_SLICES: usize = 64;

/// The transports served on a port: one for SIP in a stream, one for SIP over WebSocket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Serves {
    pub(super) sip: Option<Transport>,
    pub(super) web: Option<Transport>,
}

impl Serves {
    pub(super) fn with(self, transport: Transport) -> Serves {
        match transport {
            Transport::Ws | Transport::Wss => Serves { web: Some(transport), ..self },
            _ => Serves { sip: Some(transport), ..self },
        }
    }

    pub(super) fn is_secure(self) -> bool {
        self.sip == Some(Transport::Tls) || self.web == Some(Transport::Wss)
    }
}

/// An event from a connection.
pub(super) enum ConnEvent {
    Message(Bytes),
    Ping,
    /// The client's address and that of the load balancer that reported it.
    Source(SocketAddr, SocketAddr),
    /// The TLS handshake is complete.
    Secured,
    /// The protocol on a shared port has been detected.
    Protocol(Transport),
}

/// The reason why a connection must end.
#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    #[error("closed")]
    Closed,
    #[error(transparent)]
    Proxy(#[from] proxy::NoHeader),
    #[error("TLS: {0}")]
    Tls(rustls::Error),
    #[error(transparent)]
    Web(#[from] super::ws::WsError),
    #[error(transparent)]
    Framing(#[from] StreamError),
}

/// The protocol that carries the messages.
enum Content {
    /// SIP or HTTP: the first bytes, kept until they show which.
    Sniff(Vec<u8>),
    Sip(Box<Framer>),
    Web(Box<Ws>),
}

/// The initial state of a connection.
pub(super) struct Beginning {
    pub(super) serves: Serves,
    pub(super) tls: Option<Tls>,
    /// Whether a PROXY header comes first.
    pub(super) proxied: bool,
    pub(super) rules: Arc<Rules>,
    pub(super) limits: Limits,
}

pub(super) struct Conn {
    pub(super) socket: Socket,
    pub(super) flow: Flow,
    /// The time since which the connection is being opened; `None` once it is established.
    pub(super) connecting: Option<Instant>,
    pub(super) opened: Instant,
    pub(super) accepted: bool,
    pub(super) last_used: Instant,
    /// The time until which silence does not end the connection, because a phone is registered on
    /// it.
    pub(super) kept_until: Option<Instant>,
    /// The time at which the peer last sent anything.
    pub(super) last_received: Instant,
    /// The time since which a message or a handshake has been incomplete.
    pub(super) incomplete_since: Option<Instant>,
    /// This connection's part of the node's total of unfinished bytes.
    pub(super) held: usize,
    /// Whether the peer has sent a complete message.
    pub(super) sent_message: bool,
    /// Whether this node has ever queued a message for the peer.
    pub(super) is_answered: bool,
    /// Whether the source's count of TLS handshakes includes this connection.
    pub(super) in_handshake: bool,
    /// Whether a ping is unanswered.
    pub(super) pinged: bool,
    /// The time until which a registration of this node needs the connection; pings keep it open.
    pub(super) needed_until: Option<Instant>,
    /// The time at which the last ping was sent.
    pub(super) pinged_at: Instant,
    /// Whether the peer answers pings. Many servers do not.
    pub(super) pongs: bool,
    /// Whether other shards know the connection.
    pub(super) shared: bool,
    /// Its entry among the connections at floating addresses.
    pub(super) listed: Option<ConnectionEnds>,
    pub(super) want_write: bool,
    pub(super) dirty: bool,
    pub(super) users: u64,
    /// The identities in the peer's certificate, once it has shown a valid one.
    pub(super) identities: Option<Box<Identities>>,
    /// Whether a request was checked for `alias` (RFC 5923).
    pub(super) alias_seen: bool,
    proxy: Option<Vec<u8>>,
    tls: Option<Box<Tls>>,
    /// Bytes received in the current TLS handshake.
    handshake_bytes: usize,
    content: Content,
    serves: Serves,
    rules: Arc<Rules>,
    limits: Limits,
    queue: VecDeque<(Bytes, Option<SendToken>)>,
    /// Bytes of the first queued buffer that have been written.
    written: usize,
    pub(super) queued_bytes: usize,
}

impl Conn {
    pub(super) fn new(
        socket: Socket,
        flow: Flow,
        accepted: bool,
        now: Instant,
        b: Beginning,
    ) -> Conn {
        let content = match (b.serves.sip, b.serves.web) {
            (Some(_), None) | (None, None) => Content::Sip(Box::new(Framer::new(b.limits))),
            (None, Some(_)) => Content::Web(Box::new(Ws::new(b.rules.clone(), &b.limits))),
            (Some(_), Some(_)) => Content::Sniff(Vec::new()),
        };
        let mut conn = Conn {
            socket,
            flow,
            connecting: None,
            opened: now,
            accepted,
            last_used: now,
            kept_until: None,
            last_received: now,
            incomplete_since: None,
            held: 0,
            sent_message: false,
            is_answered: false,
            in_handshake: false,
            pinged: false,
            needed_until: None,
            pinged_at: now,
            pongs: false,
            shared: false,
            listed: None,
            want_write: false,
            dirty: false,
            users: 0,
            identities: None,
            alias_seen: false,
            proxy: b.proxied.then(Vec::new),
            tls: b.tls.map(Box::new),
            handshake_bytes: 0,
            content,
            serves: b.serves,
            rules: b.rules,
            limits: b.limits,
            queue: VecDeque::new(),
            written: 0,
            queued_bytes: 0,
        };
        conn.incomplete_since = conn.is_beginning().then_some(now);
        conn
    }

    /// Whether the connection is still in a phase before its first message, such as a handshake.
    pub(super) fn is_beginning(&self) -> bool {
        let web = match &self.content {
            Content::Sniff(seen) => !seen.is_empty() || self.tls.is_some() || self.proxy.is_some(),
            Content::Sip(_) => false,
            Content::Web(ws) => !ws.is_open(),
        };
        web || self.proxy.is_some() || self.tls.as_ref().is_some_and(|t| t.is_handshaking())
    }

    /// Whether a message or a handshake is incomplete.
    pub(super) fn partial(&self) -> bool {
        self.is_beginning()
            || match &self.content {
                Content::Sniff(_) => false,
                Content::Sip(framer) => framer.pending() > 0,
                Content::Web(ws) => ws.partial(),
            }
    }

    /// The number of bytes held for incomplete messages and handshakes.
    pub(super) fn unfinished(&self) -> usize {
        let head = self.proxy.as_ref().map_or(0, Vec::len) + self.handshake_bytes;
        head + match &self.content {
            Content::Sniff(seen) => seen.len(),
            Content::Sip(framer) => framer.pending(),
            Content::Web(ws) => ws.unfinished(),
        }
    }

    pub(super) fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// The certificates that the peer has presented, its own first.
    pub(super) fn peer_chain(&self) -> &[CertificateDer<'static>] {
        self.tls.as_ref().and_then(|tls| tls.peer_certificates()).unwrap_or_default()
    }

    /// Whether the first bytes have still to show which protocol a shared port speaks.
    pub(super) fn is_undecided(&self) -> bool {
        matches!(self.content, Content::Sniff(_))
    }

    pub(super) fn is_web(&self) -> bool {
        matches!(self.content, Content::Web(_))
    }

    /// Handles received bytes.
    pub(super) fn receive(
        &mut self,
        data: &[u8],
        each: &mut dyn FnMut(ConnEvent),
    ) -> Result<(), Fault> {
        let Some(head) = &mut self.proxy else { return self.behind_proxy(data, each) };
        head.extend_from_slice(data);
        let Some(proxied) = proxy::read(head)? else { return Ok(()) };
        let rest = head.split_off(proxied.length);
        self.proxy = None;
        if let Some(source) = proxied.source {
            let balancer = std::mem::replace(&mut self.flow.remote, source);
            each(ConnEvent::Source(source, balancer));
        }
        self.behind_proxy(&rest, each)
    }

    fn behind_proxy(
        &mut self,
        mut data: &[u8],
        each: &mut dyn FnMut(ConnEvent),
    ) -> Result<(), Fault> {
        let Some(tls) = &mut self.tls else {
            return self.plain(data, each);
        };
        let mut plain = Vec::new();
        let mut closed = false;
        while !data.is_empty() && !closed {
            let in_handshake = tls.is_handshaking();
            let before = data.len();
            if tls.read_tls(&mut data).is_err() {
                return Err(Fault::Closed);
            }
            self.handshake_bytes += if in_handshake { before - data.len() } else { 0 };
            let state = tls.process_new_packets().map_err(Fault::Tls)?;
            if in_handshake && !tls.is_handshaking() {
                let certificate = tls.peer_certificates().and_then(|all| all.first());
                self.identities = certificate.map(|c| Box::new(Identities::of(c)));
                self.handshake_bytes = 0;
                each(ConnEvent::Secured);
            }
            if state.plaintext_bytes_to_read() > 0 {
                let from = plain.len();
                plain.resize(from + state.plaintext_bytes_to_read(), 0);
                let free = plain.get_mut(from..).unwrap_or_default();
                tls.reader().read_exact(free).map_err(|_| Fault::Closed)?;
            }
            closed = state.peer_has_closed();
        }
        if !plain.is_empty() {
            self.plain(&plain, each)?;
        }
        if closed { Err(Fault::Closed) } else { Ok(()) }
    }

    fn plain(&mut self, data: &[u8], each: &mut dyn FnMut(ConnEvent)) -> Result<(), Fault> {
        if let Content::Sniff(seen) = &mut self.content {
            seen.extend_from_slice(data);
            const GET: &[u8] = b"GET ";
            if seen.len() < GET.len() && GET.starts_with(seen) {
                return Ok(());
            }
            let (web, seen) = (seen.starts_with(GET), std::mem::take(seen));
            let transport = if web { self.serves.web } else { self.serves.sip };
            self.content = match web {
                true => Content::Web(Box::new(Ws::new(self.rules.clone(), &self.limits))),
                false => Content::Sip(Box::new(Framer::new(self.limits))),
            };
            if let Some(transport) = transport {
                self.flow.transport = transport;
                each(ConnEvent::Protocol(transport));
            }
            return self.messages(&seen, each);
        }
        self.messages(data, each)
    }

    fn messages(&mut self, data: &[u8], each: &mut dyn FnMut(ConnEvent)) -> Result<(), Fault> {
        match &mut self.content {
            Content::Sniff(_) => Ok(()),
            Content::Sip(framer) => {
                framer.push(data);
                loop {
                    match framer.poll()? {
                        Some(Frame::Message(message)) => each(ConnEvent::Message(message)),
                        Some(Frame::Ping) => each(ConnEvent::Ping),
                        Some(Frame::Pong) => self.pongs = true,
                        None => return Ok(()),
                    }
                }
            }
            Content::Web(ws) => {
                let result = ws.receive(data, &mut |frame| match frame {
                    WsFrame::Message(message) => each(ConnEvent::Message(message)),
                    WsFrame::Ping => each(ConnEvent::Ping),
                    WsFrame::Alive => {}
                });
                let output = ws.take_output();
                self.enqueue(output, None);
                Ok(result?)
            }
        }
    }

    /// Queues one message.
    pub(super) fn push(&mut self, data: Bytes, token: Option<SendToken>) -> Result<(), SendError> {
        let data = match &mut self.content {
            Content::Web(ws) => {
                ws.send(&data).map_err(|_| SendError::Closed)?;
                ws.take_output()
            }
            Content::Sniff(_) | Content::Sip(_) => data,
        };
        self.enqueue(data, token);
        Ok(())
    }

    /// Sends a ping to check that the peer is alive, and to keep the connection open.
    pub(super) fn ping(&mut self, now: Instant) {
        let ping = match &mut self.content {
            Content::Web(ws) => {
                ws.ping();
                ws.take_output()
            }
            Content::Sip(_) => PING,
            Content::Sniff(_) => return,
        };
        (self.pinged, self.pinged_at) = (true, now);
        self.enqueue(ping, None);
    }

    fn enqueue(&mut self, data: Bytes, token: Option<SendToken>) {
        if !data.is_empty() {
            self.queued_bytes += data.len();
            self.queue.push_back((data, token));
        }
    }

    /// Whether nothing is waiting to be written.
    pub(super) fn is_idle(&self) -> bool {
        self.queue.is_empty() && !self.tls.as_ref().is_some_and(|t| t.wants_write())
    }

    /// The address of this end. The flow of a wildcard listener does not name it.
    pub(super) fn local_ip(&self) -> std::net::IpAddr {
        let listener = self.flow.local.ip();
        if !listener.is_unspecified() {
            return listener;
        }
        let bound = self.socket.local_addr().ok().and_then(|address| address.as_socket());
        bound.map_or(listener, |address| address.ip())
    }

    /// Whether there is anything to write once the socket accepts it.
    pub(super) fn wants_write(&self) -> bool {
        match &self.tls {
            None => !self.queue.is_empty(),
            Some(tls) => tls.wants_write() || (!self.queue.is_empty() && !tls.is_handshaking()),
        }
    }

    /// Empties the queue; returns the tokens of the unsent messages.
    pub(super) fn unsent(&mut self) -> impl Iterator<Item = SendToken> + '_ {
        self.queue.drain(..).filter_map(|(_, token)| token)
    }

    /// Writes until nothing is left or the socket is full.
    pub(super) fn drain(&mut self, now: Instant, stats: &ShardStats) -> io::Result<()> {
        if self.tls.is_some() {
            return self.drain_tls(now, stats);
        }
        while !self.queue.is_empty() {
            let mut slices = [IoSlice::new(&[]); WRITE_SLICES];
            let mut filled = 0;
            let mut skip = self.written;
            for (slot, (data, _)) in slices.iter_mut().zip(&self.queue) {
                *slot = IoSlice::new(data.get(skip..).unwrap_or_default());
                skip = 0;
                filled += 1;
            }
            // RFC 4168 §5: each write is one SCTP message, which must hold one SIP message.
            if self.flow.transport == Transport::Sctp {
                filled = filled.min(1);
            }
            match self.socket.write_vectored(slices.get(..filled).unwrap_or_default()) {
                Ok(count) => self.advance(count, stats),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
            self.last_used = now;
        }
        Ok(())
    }

    fn drain_tls(&mut self, now: Instant, stats: &ShardStats) -> io::Result<()> {
        loop {
            let Some(tls) = &mut self.tls else { return Ok(()) };
            while tls.wants_write() {
                match tls.write_tls(&mut self.socket) {
                    Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                    Ok(_) => {}
                    Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                    Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                    Err(e) => return Err(e),
                }
            }
            let (false, Some((data, _))) = (tls.is_handshaking(), self.queue.front()) else {
                return Ok(());
            };
            let count = tls.writer().write(data.get(self.written..).unwrap_or_default())?;
            self.advance(count, stats);
            self.last_used = now;
        }
    }

    fn advance(&mut self, mut count: usize, stats: &ShardStats) {
        self.queued_bytes = self.queued_bytes.saturating_sub(count);
        while let Some((data, _)) = self.queue.front() {
            let left = data.len().saturating_sub(self.written);
            if count < left {
                self.written += count;
                return;
            }
            count -= left;
            self.written = 0;
            self.queue.pop_front();
            stats.stream_out.add(1);
        }
    }

    /// Sends the last bytes on this connection, without waiting: an alert, a refusal, a close frame
    /// or the end of TLS.
    pub(super) fn farewell(&mut self, fault: Option<&Fault>, stats: &ShardStats) {
        if self.connecting.is_some() {
            return;
        }
        if let Some(Fault::Framing(error)) = fault
            && let Some(answer) = self.refusal(*error)
        {
            self.enqueue(answer, None);
        }
        let now = self.last_used;
        // The connection closes whether or not this arrives.
        if !matches!(fault, Some(Fault::Closed)) && self.drain(now, stats).is_err() {
            return;
        }
        if let Some(tls) = &mut self.tls {
            tls.send_close_notify();
            let _ = tls.write_tls(&mut self.socket);
        }
    }

    /// The answer before a connection is closed for bad framing: 400 or 513, if the received bytes
    /// have enough of a Via for an answer.
    fn refusal(&mut self, error: StreamError) -> Option<Bytes> {
        let Content::Sip(framer) = &mut self.content else { return None };
        let request = sip::salvage(framer.rest(), &self.limits).filter(Message::is_request)?;
        let (status, reason) = match error {
            // RFC 3261 §21.5.7, however much of the message has arrived.
            StreamError::HeadTooLarge | StreamError::BodyTooLarge => (513, ""),
            StreamError::NoContentLength | StreamError::BadContentLength | StreamError::NotSip => {
                (400, "Bad Content-Length or framing")
            }
        };
        let answer =
            sip::response(&request, status, reason, Some("framing"), Some(self.flow.remote));
        Some(answer.finish())
    }
}

/// The server side of TLS for a new connection; `None` on a port without TLS.
pub(super) fn accepting(
    serves: Serves,
    policy: Option<&ConnectionPolicy>,
    stats: &ShardStats,
) -> Result<Option<Tls>, ()> {
    if !serves.is_secure() {
        return Ok(None);
    }
    let profile = policy.and_then(|d| d.tls.as_ref());
    let server = profile.and_then(|p| rustls::ServerConnection::new(p.server.clone()).ok());
    match server {
        Some(server) => Ok(Some(server.into())),
        None => {
            stats.tls_failures.add(1);
            Err(())
        }
    }
}

/// The address for requests to the peer on this connection (RFC 5923 §5): the sent-by of its Via,
/// if the peer's certificate is valid for that host.
pub(super) fn alias(
    data: &Bytes,
    flow: &Flow,
    identities: &Identities,
    limits: &Limits,
) -> Option<SocketAddr> {
    let request = sip::salvage(data.clone(), limits).filter(Message::is_request)?;
    let via = request.via().ok()?;
    let port = via.port.unwrap_or(flow.transport.default_port());
    (via.params.has("alias") && identities.host(via.host))
        .then_some(SocketAddr::new(flow.remote.ip(), port))
}

/// Adds a shard's bit to `users` in the `Closed` event of a connection, if that event is still
/// queued.
pub(super) fn used_at_close(events: &mut VecDeque<TcpEvent>, id: ConnId, bit: u64) {
    let closed = events.iter_mut().find_map(|event| match event {
        TcpEvent::Closed { flow, users } if flow.conn == Some(id) => Some(users),
        _ => None,
    });
    if let Some(users) = closed {
        *users |= bit;
    }
}
