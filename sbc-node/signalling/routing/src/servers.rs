//! The state of the servers that a node sends requests to. All shards share it.
//!
//! A *server* is one address with its transport, as a name or a literal peer resolves to. Only
//! servers in trouble have an entry, so that looking at a healthy node costs one atomic load.
//!
//! ```text
//!           no answer, or no connection             time is over: one call tries
//! Open ──────────────────────────────────▶ Silent ───────────────────────────────▶ Open
//!   │                                        └── any response ─▶ Open
//!   └── 503 with Retry-After ──▶ Closed ── its time is over ──▶ Open
//! ```
//!
//! Requests go to open servers first, and then to silent ones. Their [`Precedence`] decides whether closed ones
//! are tried after those.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use sbc_base::backoff::Backoff;

use crate::net::{Destination, InterfaceId, Target, Transport};
use crate::sip::Message;

/// Maximum number of servers in trouble that are remembered. Further ones count as open.
const SERVERS_MAX: usize = 4_096;
/// The time for which a server is tried last after it first fails to answer. Each further failure
/// doubles it.
const SILENT_FOR: Backoff = Backoff::new(Duration::from_secs(30), Duration::from_secs(600));
/// The time for which one call may try a silent server again, before another call may.
const RETRY_TIME: Duration = Duration::from_secs(10);
/// The time for which large requests go straight by UDP to an address that accepts no connections.
const NO_STREAM_FOR: Duration = Duration::from_secs(600);

/// One server, as seen from an interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Server {
    pub interface: InterfaceId,
    pub transport: Transport,
    pub addr: SocketAddr,
}

impl Server {
    pub fn new(interface: InterfaceId, target: &Target) -> Server {
        Server { interface, transport: target.transport, addr: target.addr }
    }

    /// The far end of a message.
    pub fn at(dest: &Destination) -> Server {
        match dest {
            Destination::Flow(flow) => {
                Server { interface: flow.interface, transport: flow.transport, addr: flow.remote }
            }
            Destination::Target { interface, target } => Server::new(*interface, target),
        }
    }
}

/// Whether calls go to a server; the best comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Availability {
    Open,
    /// It did not answer lately.
    Silent,
    /// It asked for no requests (503 with Retry-After, RFC 3261 §21.5.4).
    Closed,
    /// No server of its peer answers probes.
    Down,
}

/// The kind of a request, as far as it decides which servers in trouble the request may still try.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precedence {
    OrdinaryCall,
    /// Any other request than an INVITE. A pause applies only to calls.
    OtherRequest,
    /// It tries every server, because the SBC's knowledge of a server may be out of date.
    Emergency,
}

impl Precedence {
    pub fn of(is_call: bool, is_emergency: bool) -> Precedence {
        match (is_call, is_emergency) {
            (_, true) => Precedence::Emergency,
            (true, false) => Precedence::OrdinaryCall,
            (false, false) => Precedence::OtherRequest,
        }
    }

    /// Whether the request may be sent to a server in this state, once all better ones have failed.
    pub fn may_try(self, availability: Availability) -> bool {
        match availability {
            Availability::Open | Availability::Silent => true,
            Availability::Closed => self != Precedence::OrdinaryCall,
            Availability::Down => self == Precedence::Emergency,
        }
    }
}

#[derive(Debug, Default)]
struct Trouble {
    silence: Option<Silence>,
    closed_until: Option<Instant>,
    no_stream_until: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Silence {
    until: Instant,
    /// The number of times in a row that the server was silent.
    times: u32,
    /// A call is trying the server again.
    retried: bool,
}

impl Trouble {
    fn is_over(&self, now: Instant) -> bool {
        let all = [self.silence.map(|s| s.until), self.closed_until, self.no_stream_until];
        all.into_iter().flatten().all(|until| until <= now)
    }

    fn availability(&self, now: Instant) -> Availability {
        if self.closed_until.is_some_and(|until| now < until) {
            Availability::Closed
        } else if self.silence.is_some_and(|silence| now < silence.until) {
            Availability::Silent
        } else {
            Availability::Open
        }
    }
}

/// The servers in trouble.
#[derive(Debug, Default)]
pub struct Servers {
    all: RwLock<HashMap<Server, Trouble>>,
    /// The number of entries, read without the lock.
    count: AtomicUsize,
}

impl Servers {
    /// Whether no server is in trouble.
    pub fn are_well(&self) -> bool {
        self.count.load(Ordering::Relaxed) == 0
    }

    pub fn availability(&self, now: Instant, server: &Server) -> Availability {
        if self.are_well() {
            return Availability::Open;
        }
        self.read().get(server).map_or(Availability::Open, |trouble| trouble.availability(now))
    }

    /// Orders the servers that a name resolved to for one request: first `registered`, the server
    /// that we are registered with, then the other open ones, then the silent ones. Closed ones come
    /// last, or are left out for an ordinary call. This request may become the trial of whether a silent server is back.
    pub fn arrange(
        &self,
        now: Instant,
        interface: InterfaceId,
        registered: Option<Server>,
        precedence: Precedence,
        targets: &mut Vec<Target>,
    ) {
        if let Some(server) = registered {
            targets.sort_by_key(|target| Server::new(interface, target) != server);
        }
        if self.are_well() {
            return;
        }
        let availability =
            |target: &Target| self.availability(now, &Server::new(interface, target));
        targets.retain(|target| precedence.may_try(availability(target)));
        targets.sort_by_key(availability);
        let Some(first) = targets.first() else { return };
        if let Some(trouble) = self.write().get_mut(&Server::new(interface, first))
            && let Some(silence) = trouble.silence.as_mut().filter(|s| s.until <= now)
        {
            silence.until = now + RETRY_TIME;
            silence.retried = true;
        }
    }

    /// A request got no response from a server, or could not be sent to it.
    pub fn note_silence(&self, now: Instant, server: Server) {
        if self.availability(now, &server) == Availability::Open {
            let Server { transport, addr, .. } = server;
            tracing::info!(%transport, %addr, "a server does not answer: calls go to others first");
        }
        self.change(now, server, |trouble| {
            let times = match trouble.silence {
                // Calls that began together fail together, which counts as one failure.
                Some(silence) if now < silence.until && !silence.retried => return,
                Some(silence) => silence.times.saturating_add(1),
                None => 1,
            };
            let time = SILENT_FOR.nth(times - 1);
            trouble.silence = Some(Silence { until: now + time, times, retried: false });
        });
    }

    /// Notes that probes found a server dead. It is tried last until `until`, the end of the next
    /// probe.
    pub fn note_dead(&self, now: Instant, server: Server, until: Instant) {
        self.change(now, server, |trouble| {
            let before = trouble.silence.filter(|silence| silence.until > until);
            let silence = Silence { until, times: 1, retried: false };
            trouble.silence = before.or(Some(silence));
        });
    }

    /// A server has answered.
    pub fn note_response(&self, now: Instant, server: &Server) {
        if self.are_well() || !self.read().contains_key(server) {
            return;
        }
        let mut all = self.write();
        if let Some(trouble) = all.get_mut(server) {
            trouble.silence = None;
            trouble.no_stream_until = None;
            if trouble.is_over(now) {
                all.remove(server);
            }
        }
        self.count.store(all.len(), Ordering::Relaxed);
    }

    /// Closes a server if its response asks for a pause (RFC 3261 §21.5.4).
    pub fn note_failure(&self, now: Instant, server: Server, response: &Message) {
        if response.status() == Some(503)
            && let Some(wait) = response.retry_after()
        {
            self.close(now, server, now + wait);
        }
    }

    /// A server asks for no requests before `until`.
    pub fn close(&self, now: Instant, server: Server, until: Instant) {
        if self.availability(now, &server) != Availability::Closed {
            let Server { transport, addr, .. } = server;
            let seconds = until.saturating_duration_since(now).as_secs();
            tracing::info!(%transport, %addr, seconds, "a server asks for a pause: it gets no ordinary calls");
        }
        self.change(now, server, |trouble| trouble.closed_until = Some(until));
    }

    /// Whether to try a connection to a server for a request that could also go by UDP.
    pub fn may_connect(&self, now: Instant, server: &Server) -> bool {
        self.are_well()
            || self
                .read()
                .get(server)
                .and_then(|trouble| trouble.no_stream_until)
                .is_none_or(|until| until <= now)
    }

    /// Notes that a server accepts no connections, so that not every large request has to wait for
    /// one.
    pub fn note_no_stream(&self, now: Instant, server: Server) {
        let until = Some(now + NO_STREAM_FOR);
        self.change(now, server, |trouble| trouble.no_stream_until = until);
    }

    fn change(&self, now: Instant, server: Server, change: impl FnOnce(&mut Trouble)) {
        let mut all = self.write();
        if all.len() >= SERVERS_MAX && !all.contains_key(&server) {
            all.retain(|_, trouble| !trouble.is_over(now));
        }
        if all.len() < SERVERS_MAX || all.contains_key(&server) {
            change(all.entry(server).or_default());
        }
        self.count.store(all.len(), Ordering::Relaxed);
    }

    fn read(&self) -> RwLockReadGuard<'_, HashMap<Server, Trouble>> {
        self.all.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, HashMap<Server, Trouble>> {
        self.all.write()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ON: InterfaceId = InterfaceId(0);

    fn target(last: u8) -> Target {
        Target::new(Transport::Udp, ([192, 0, 2, last], 5060).into())
    }

    fn server(last: u8) -> Server {
        Server::new(ON, &target(last))
    }

    /// The last bytes of the addresses that a request tries.
    fn tried(servers: &Servers, now: Instant, registered: Option<u8>) -> Vec<u8> {
        let mut targets = vec![target(1), target(2), target(3)];
        servers.arrange(now, ON, registered.map(server), Precedence::OrdinaryCall, &mut targets);
        let last = |target: &Target| match target.addr.ip() {
            std::net::IpAddr::V4(ip) => ip.octets()[3],
            std::net::IpAddr::V6(_) => 0,
        };
        targets.iter().map(last).collect()
    }

    #[test]
    fn silent_servers_come_last_and_closed_ones_not_at_all() {
        let servers = Servers::default();
        let now = Instant::now();
        assert_eq!(tried(&servers, now, Some(2)), [2, 1, 3]);
        servers.note_silence(now, server(1));
        servers.close(now, server(2), now + Duration::from_secs(6));
        assert_eq!(tried(&servers, now, Some(2)), [3, 1]);
        assert_eq!(tried(&servers, now + Duration::from_secs(6), Some(1)), [2, 3, 1]);
    }

    #[test]
    fn rfc3261_21_5_4_a_closed_server_is_the_last_resort_of_all_but_ordinary_calls() {
        let servers = Servers::default();
        let now = Instant::now();
        servers.close(now, server(1), now + Duration::from_secs(6));
        servers.note_silence(now, server(2));
        for precedence in [Precedence::OtherRequest, Precedence::Emergency] {
            let mut targets = vec![target(1), target(2), target(3)];
            servers.arrange(now, ON, None, precedence, &mut targets);
            assert_eq!(targets, [target(3), target(2), target(1)]);
        }
    }

    #[test]
    fn one_request_finds_out_whether_a_silent_server_is_back() {
        let servers = Servers::default();
        let mut now = Instant::now();
        servers.note_silence(now, server(1));
        servers.note_silence(now, server(1));
        now += SILENT_FOR.first;
        assert_eq!(tried(&servers, now, None), [1, 2, 3]);
        assert_eq!(tried(&servers, now, None), [2, 3, 1], "the others do not wait for it");
        servers.note_silence(now, server(1));
        now += SILENT_FOR.first;
        assert_eq!(tried(&servers, now, None), [2, 3, 1], "the time doubles");
        servers.note_response(now, &server(1));
        assert_eq!(tried(&servers, now, None), [1, 2, 3]);
        assert!(servers.are_well());
    }

    #[test]
    fn the_table_is_bounded_and_forgets_what_is_over_first() {
        let servers = Servers::default();
        let now = Instant::now();
        let at = |n: usize| {
            let port = u16::try_from(n % 60_000).unwrap() + 1;
            Server { addr: ([192, 0, 2, 1], port).into(), ..server(1) }
        };
        (0..SERVERS_MAX).for_each(|n| servers.note_silence(now, at(n)));
        servers.note_silence(now, at(SERVERS_MAX));
        assert_eq!(servers.availability(now, &at(SERVERS_MAX)), Availability::Open);
        let later = now + SILENT_FOR.first;
        servers.note_silence(later, at(SERVERS_MAX));
        assert_eq!(servers.availability(later, &at(SERVERS_MAX)), Availability::Silent);
        assert_eq!(servers.read().len(), 1);
    }
}
