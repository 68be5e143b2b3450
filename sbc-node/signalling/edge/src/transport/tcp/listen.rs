//! The listening sockets of a shard, and the checks of new connections.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use media_sockets::{Interest, Poller};
use sbc_contract::net::{Flow, InterfaceId, Transport};
use socket2::Socket;

use super::super::conn::{Beginning, Conn, Serves, accepting};
use super::super::sockopt;
use super::{Opener, SWEEP_EVERY, Tcp};
use crate::telemetry::shard_stats::ShardStats;

/// Connections accepted per listener and wake-up.
const ACCEPT_BATCH: usize = 64;

pub(super) struct Listener {
    socket: Socket,
    interface: InterfaceId,
    transport: Transport,
    local: SocketAddr,
    /// Its token in the poller, once it is watched.
    token: Option<u64>,
    /// Whether accepting has failed, so that the listener is not polled until the next sweep.
    resting: bool,
}

impl Tcp {
    /// Adds a listening socket; returns its bound address and the listener's number.
    ///
    /// # Errors
    /// If the socket has no address.
    pub fn add_listener(
        &mut self,
        interface: InterfaceId,
        transport: Transport,
        socket: Socket,
    ) -> io::Result<(SocketAddr, usize)> {
        let local = socket.local_addr()?.as_socket();
        let local = local.ok_or(io::ErrorKind::AddrNotAvailable)?;
        let new = Listener { socket, interface, transport, local, token: None, resting: false };
        let new = Some(new);
        match self.listeners.iter().position(Option::is_none) {
            Some(free) => {
                self.listeners[free] = new;
                Ok((local, free))
            }
            None => {
                self.listeners.push(new);
                Ok((local, self.listeners.len() - 1))
            }
        }
    }

    /// Moves a listener to another interface. Its connections stay with the old one.
    pub fn set_listener_interface(&mut self, listener: usize, interface: InterfaceId) {
        if let Some(listener) = self.listeners.get_mut(listener).and_then(Option::as_mut) {
            listener.interface = interface;
        }
    }

    /// The protocols served on a listener's port: its own, and that of another listener on the same
    /// address that is equally secure. The kernel distributes new connections among both listeners,
    /// so each must serve both protocols.
    fn serves(&self, of: &Listener) -> Serves {
        let own = Serves::default().with(of.transport);
        let same = |l: &&Listener| {
            l.local == of.local
                && (l.transport == Transport::Sctp) == (of.transport == Transport::Sctp)
                && Serves::default().with(l.transport).is_secure() == own.is_secure()
        };
        self.listeners.iter().flatten().filter(same).fold(own, |all, l| all.with(l.transport))
    }

    /// Starts to watch a listener under `token`.
    pub fn watch(&mut self, listener: usize, poller: &Poller, token: u64) -> io::Result<()> {
        let Some(l) = self.listeners.get_mut(listener).and_then(Option::as_mut) else {
            return Ok(());
        };
        l.token = Some(token);
        poller.add(&l.socket, token, Interest::READ)
    }

    /// Stops watching a listener until the next sweep. While the process is out of descriptors, the
    /// waiting connection would otherwise wake the shard again and again.
    fn rest(&mut self, listener: usize, now: Instant, poller: &Poller) {
        let Some(l) = self.listeners.get_mut(listener).and_then(Option::as_mut) else { return };
        l.resting = l.token.is_some() && poller.remove(l.socket.as_fd()).is_ok();
        self.sweep_at.get_or_insert(now + SWEEP_EVERY);
    }

    pub(super) fn watch_again(&mut self, poller: &Poller) {
        for l in self.listeners.iter_mut().flatten().filter(|l| l.resting) {
            let Some(token) = l.token else { continue };
            match poller.add(&l.socket, token, Interest::READ) {
                Ok(()) => l.resting = false,
                Err(error) => tracing::error!(local = %l.local, %error, "cannot watch a listener"),
            }
        }
    }

    /// Whether a listener waits to be watched again.
    pub(super) fn has_resting(&self) -> bool {
        self.listeners.iter().flatten().any(|l| l.resting)
    }

    /// Closes a listener; its connections stay open.
    pub fn unlisten(&mut self, listener: usize) {
        if let Some(slot) = self.listeners.get_mut(listener) {
            *slot = None;
        }
    }

    /// Accepts the waiting connections of a listener, except those that `accepts` rejects.
    pub fn accept(
        &mut self,
        listener: usize,
        now: Instant,
        poller: &Poller,
        stats: &ShardStats,
        accepts: &dyn Fn(&Flow) -> bool,
    ) {
        for _ in 0..ACCEPT_BATCH {
            let Some(l) = self.listeners.get(listener).and_then(Option::as_ref) else { return };
            let (interface, local, serves) = (l.interface, l.local, self.serves(l));
            let (socket, remote) = match l.socket.accept() {
                Ok((socket, remote)) => (socket, remote.as_socket()),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return,
                Err(e) if e.kind() == io::ErrorKind::ConnectionAborted => continue,
                Err(error) => {
                    tracing::warn!(%local, %error, "cannot accept a connection");
                    return self.rest(listener, now, poller);
                }
            };
            let Some(remote) = remote else { continue };
            let policy = self.settings.policies.of(interface);
            let proxied = policy.as_ref().is_some_and(|d| d.is_proxy(remote.ip()));
            let transport = serves.sip.or(serves.web).unwrap_or(Transport::Tcp);
            let flow = self.flow(interface, transport, local, remote);
            // Behind a proxy, the client is only known later; it is checked with the first message.
            let is_full = self.conns.len() >= self.settings.connections_max;
            let accepted = !is_full && (proxied || accepts(&flow));
            if !accepted || !self.count(remote.ip()) {
                // Log only the limits: the guard counts its own refusals.
                if (is_full || accepted) && self.may_log(remote, "connections") {
                    let limit =
                        if is_full { "max-connections" } else { "max-connections-per-source" };
                    tracing::warn!(%remote, "connection refused: `transport.{limit}` is reached");
                }
                // Close with a reset, so that no state remains for a peer over its limit.
                let _ = socket.set_linger(Some(Duration::ZERO));
                stats.refused.add(1);
                continue;
            }
            if let Err(error) = sockopt::accepted(&socket, transport, &self.settings) {
                tracing::warn!(%local, %error, "cannot set up a connection");
                self.uncount(remote.ip());
                continue;
            }
            let Ok(tls) = accepting(serves, policy.as_deref(), stats) else {
                self.uncount(remote.ip());
                continue;
            };
            // For a proxied connection the client is counted, once it is known.
            let in_handshake = tls.is_some() && !proxied;
            if in_handshake && !self.count_handshake(remote.ip()) {
                let _ = socket.set_linger(Some(Duration::ZERO));
                stats.handshakes_refused.add(1);
                self.uncount(remote.ip());
                continue;
            }
            let beginning = Beginning {
                serves,
                tls,
                proxied,
                rules: policy.map_or_else(Arc::default, |d| d.web.clone()),
                limits: self.settings.limits,
            };
            stats.accepted.add(1);
            let mut conn = Conn::new(socket, flow, true, now, beginning);
            conn.in_handshake = in_handshake;
            let shared = serves.sip.is_some() && serves.web.is_some();
            let id = self.insert(conn, now, poller, stats);
            if id.is_none() {
                self.uncount(remote.ip());
                if in_handshake {
                    self.settings.handshakes.leave(remote.ip());
                }
            }
            if let (Some(id), false) = (id, shared) {
                self.by_remote.insert(id, &flow, Opener::Peer);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use media_sockets::Events;

    use super::*;
    use crate::transport::Settings;

    #[test]
    fn a_listener_that_cannot_accept_rests_until_the_next_sweep() {
        let (mut tcp, stats) = (Tcp::new(0, Settings::default(), 0), ShardStats::default());
        let poller = Poller::new().expect("epoll");
        let socket = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        socket.set_nonblocking(true).expect("set");
        let socket = Socket::from(socket);
        let again = socket.try_clone().expect("a second descriptor");
        let (_, number) = tcp.add_listener(InterfaceId(0), Transport::Tcp, socket).expect("added");
        tcp.watch(number, &poller, 7).expect("watched");
        // From now on it is always ready, and accepting always fails.
        again.shutdown(std::net::Shutdown::Both).expect("shut down");
        let ready = |poller: &Poller| {
            let mut events = Events::new(8);
            poller.wait(&mut events, Some(Duration::ZERO)).expect("a look");
            events.len()
        };
        let now = Instant::now();
        assert_eq!(ready(&poller), 1);
        tcp.accept(number, now, &poller, &stats, &|_| true);
        assert_eq!(ready(&poller), 0);
        // The first attempt to poll the listener again fails too, while there are no connections.
        let watched = tcp.listeners[number].as_ref().expect("there").socket.as_fd();
        poller.add(watched, 8, Interest { read: false, write: false }).expect("taken");
        let sweep_at = tcp.deadline().expect("a sweep");
        tcp.sweep(sweep_at, &poller, &stats);
        let watched = tcp.listeners[number].as_ref().expect("there").socket.as_fd();
        poller.remove(watched).expect("free again");
        let sweep_at = tcp.deadline().expect("another sweep");
        tcp.sweep(sweep_at, &poller, &stats);
        assert_eq!(ready(&poller), 1);
        assert_eq!(tcp.deadline(), None);
    }
}
