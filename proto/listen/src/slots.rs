//! Bounds the connections of a server, and the time for which each may keep it waiting.
//!
//! When all slots are taken, a new connection displaces the one that has kept the server waiting
//! longest. So silent connections lock nobody out, and an answer that is under way is never cut.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

/// No connection is displaced sooner, so that a burst of honest clients only waits. It is also the
/// pause while no slot or no file descriptor is free.
const GRACE: Duration = Duration::from_millis(100);

/// The limits of one server.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The name of the server in the log.
    pub server: &'static str,
    pub connections_max: usize,
    /// The time that a client has for its handshake, and then for each whole request.
    pub wait_max: Duration,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// It is the client's turn.
    Waiting {
        since: Instant,
        limit: Duration,
    },
    Serving,
    Displaced,
}

/// The connections of one server.
#[derive(Debug)]
pub struct Slots {
    limits: Limits,
    taken: Vec<Weak<watch::Sender<Phase>>>,
}

impl Slots {
    pub fn new(limits: Limits) -> Slots {
        Slots { limits, taken: Vec::new() }
    }

    /// The next connection. While all slots serve requests, further ones wait in the kernel's queue.
    pub async fn accept(&mut self, listener: &TcpListener) -> (TcpStream, SocketAddr, Slot) {
        loop {
            match listener.accept().await {
                Ok((stream, remote)) => {
                    // If this fails, answers are only slower.
                    let _ = stream.set_nodelay(true);
                    return (stream, remote, self.take().await);
                }
                Err(error) => self.pause_after(&error).await,
            }
        }
    }

    /// As [`Slots::accept`], for a unix socket.
    pub async fn accept_local(&mut self, listener: &UnixListener) -> (UnixStream, Slot) {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => return (stream, self.take().await),
                Err(error) => self.pause_after(&error).await,
            }
        }
    }

    /// The process is probably out of file descriptors, and other connections may end meanwhile.
    async fn pause_after(&self, error: &io::Error) {
        tracing::warn!(%error, server = self.limits.server, "cannot accept a connection");
        sleep(GRACE).await;
    }

    pub(crate) async fn take(&mut self) -> Slot {
        let Limits { server, connections_max, wait_max } = self.limits;
        let began = Instant::now();
        let mut warned = false;
        while !self.make_room() {
            if !warned && began.elapsed() > wait_max {
                tracing::warn!(
                    server,
                    connections_max,
                    "all connections are in use: new ones wait"
                );
                warned = true;
            }
            sleep(GRACE).await;
        }
        let waiting = Phase::Waiting { since: Instant::now(), limit: wait_max };
        let phase = Arc::new(watch::Sender::new(waiting));
        self.taken.push(Arc::downgrade(&phase));
        Slot { phase, wait_max }
    }

    /// Whether a slot is free now.
    fn make_room(&mut self) -> bool {
        self.taken.retain(|phase| phase.strong_count() > 0);
        if self.taken.len() < self.limits.connections_max {
            return true;
        }
        let waiting = self.taken.iter().enumerate().filter_map(|(index, phase)| {
            let phase = phase.upgrade()?;
            let Phase::Waiting { since, .. } = *phase.borrow() else { return None };
            Some((since, index, phase))
        });
        let Some((since, index, phase)) = waiting.min_by_key(|(since, ..)| *since) else {
            return false;
        };
        // The connection's own task may have gone on meanwhile.
        let displaced = phase.send_if_modified(|phase| {
            let is_due = matches!(phase, Phase::Waiting { .. }) && since.elapsed() >= GRACE;
            if is_due {
                *phase = Phase::Displaced;
            }
            is_due
        });
        if displaced {
            self.taken.swap_remove(index);
        }
        displaced
    }
}

/// The slot of one connection. It is free again when its last clone is dropped.
#[derive(Clone, Debug)]
pub struct Slot {
    phase: Arc<watch::Sender<Phase>>,
    wait_max: Duration,
}

impl Slot {
    /// Runs a handshake, after which the client's time begins again.
    ///
    /// # Errors
    /// The handshake fails, takes too long, or is displaced.
    pub async fn handshake<T>(
        &self,
        handshake: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let stream = tokio::select! {
            biased;
            stream = handshake => stream?,
            error = self.clone().lost() => return Err(error),
        };
        self.wait();
        Ok(stream)
    }

    /// Begins the client's time for a request.
    pub(crate) fn wait(&self) {
        self.wait_for(self.wait_max);
    }

    pub(crate) fn wait_for(&self, limit: Duration) {
        self.enter(Phase::Waiting { since: Instant::now(), limit });
    }

    /// Ends the client's time: the connection may stay for as long as the server wants.
    pub fn serve(&self) {
        self.enter(Phase::Serving);
    }

    pub(crate) fn is_waiting(&self) -> bool {
        matches!(*self.phase.borrow(), Phase::Waiting { .. })
    }

    fn enter(&self, next: Phase) {
        self.phase.send_modify(|phase| match phase {
            Phase::Waiting { .. } | Phase::Serving => *phase = next,
            Phase::Displaced => {}
        });
    }

    /// Ends when the connection must be closed.
    pub(crate) async fn lost(self) -> io::Error {
        let mut phases = self.phase.subscribe();
        loop {
            let phase = *phases.borrow_and_update();
            let reason = match phase {
                Phase::Waiting { since, limit } => {
                    if timeout_at(since + limit, phases.changed()).await.is_ok() {
                        continue;
                    }
                    "the client is silent or too slow"
                }
                Phase::Serving => {
                    // The sender is in `self`, so this cannot fail.
                    let _ = phases.changed().await;
                    continue;
                }
                Phase::Displaced => "a newer connection needs the place",
            };
            return io::Error::new(io::ErrorKind::TimedOut, reason);
        }
    }
}
