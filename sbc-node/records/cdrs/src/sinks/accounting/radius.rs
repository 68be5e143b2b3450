//! Sends packets to accounting servers, with as many in flight as the servers take without delay.
//!
//! A server that handles its packets one by one answers more slowly as its queue grows, and
//! retransmissions would only add to its work. So the window of packets in flight grows while the
//! response time stays near its minimum, and shrinks when answers are slow or missing.
//!
//! Each packet has its own UDP socket, as in `users/radius`: no two share an identifier (RFC 2865
//! §3), of which a source port has 256.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio::net::UdpSocket;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use super::AccountingConfig;
use super::packet::{Report, Request};

/// Maximum number of packets in flight.
pub(super) const PACKETS_MAX: usize = 256;
/// The initial number of packets in flight.
const PACKETS_FIRST: usize = 4;
/// Response times that differ by less than this count as equal.
const NOISE: Duration = Duration::from_millis(20);
const DATAGRAM_BYTES_MAX: usize = 4_096;

/// The reason why no server has confirmed a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unconfirmed {
    /// No server answers.
    Silent,
    /// The servers confirm other packets, but not this one.
    Ignored,
}

pub(super) struct Exchange {
    config: AccountingConfig,
    /// The server that answered last.
    current: AtomicUsize,
    window: Window,
    confirmed: AtomicU64,
    /// The number of times that all servers were silent.
    silences: AtomicU64,
}

impl Exchange {
    pub(super) fn new(config: &AccountingConfig) -> Exchange {
        Exchange {
            config: config.clone(),
            current: AtomicUsize::new(0),
            window: Window::default(),
            confirmed: AtomicU64::new(0),
            silences: AtomicU64::new(0),
        }
    }

    /// The number of packets that servers have confirmed.
    pub(super) fn confirmed(&self) -> u64 {
        self.confirmed.load(Ordering::Relaxed)
    }

    /// Sends a packet until a server has confirmed it.
    pub(super) async fn send(&self, report: &Report) -> Result<(), Unconfirmed> {
        let silences = self.silences.load(Ordering::Relaxed);
        let Ok(permit) = self.window.permits.acquire().await else {
            return Err(Unconfirmed::Silent);
        };
        if self.silences.load(Ordering::Relaxed) != silences {
            // While this packet waited, another one found all servers silent.
            return Err(Unconfirmed::Silent);
        }
        let confirmed = self.confirmed();
        let first = self.current.load(Ordering::Relaxed);
        let count = self.config.servers.len();
        for at in (0..count).map(|turn| (first + turn) % count.max(1)) {
            let Some(server) = self.config.servers.get(at) else { continue };
            match self.ask(*server, report).await {
                Ok(Some(took)) => {
                    self.current.store(at, Ordering::Relaxed);
                    self.confirmed.fetch_add(1, Ordering::Relaxed);
                    self.window.answered(permit, took, self.config.timeout / 2);
                    return Ok(());
                }
                Ok(None) => {}
                Err(error) => tracing::debug!(%server, %error, "accounting"),
            }
        }
        self.window.shrink(permit);
        if self.confirmed() != confirmed {
            return Err(Unconfirmed::Ignored);
        }
        self.silences.fetch_add(1, Ordering::Relaxed);
        Err(Unconfirmed::Silent)
    }

    /// Sends the same packet until the server has confirmed it. Returns the time since it was first
    /// sent; `None` if the server is silent.
    async fn ask(&self, server: SocketAddr, report: &Report) -> std::io::Result<Option<Duration>> {
        let any: SocketAddr = match server {
            SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
            SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
        };
        let socket = UdpSocket::bind(any).await?;
        socket.connect(server).await?;
        let secret = self.config.secret.expose().as_bytes();
        let request = Request::new(report, &self.config.nas_identifier, secret, rand::random());
        let begun = Instant::now();
        for _ in 0..self.config.attempts {
            socket.send(&request.bytes).await?;
            let answered = async {
                let mut datagram = [0; DATAGRAM_BYTES_MAX];
                loop {
                    let length = socket.recv(&mut datagram).await?;
                    let answer = datagram.get(..length).unwrap_or_default();
                    if request.is_confirmed_by(answer, secret) {
                        return Ok::<_, std::io::Error>(());
                    }
                }
            };
            if let Ok(answered) = timeout(self.config.timeout, answered).await {
                return answered.map(|()| Some(begun.elapsed()));
            }
        }
        Ok(None)
    }
}

/// The number of packets that may be in flight.
struct Window {
    permits: Semaphore,
    size: AtomicUsize,
    /// The response time when nothing else delays answers, in microseconds. It follows a server
    /// that becomes slower.
    quickest_us: AtomicU64,
}

impl Default for Window {
    fn default() -> Self {
        Window {
            permits: Semaphore::new(PACKETS_FIRST),
            size: AtomicUsize::new(PACKETS_FIRST),
            quickest_us: AtomicU64::new(u64::MAX),
        }
    }
}

impl Window {
    /// Adjusts the window after a response time of `took`. It shrinks above `slow`.
    fn answered(&self, permit: SemaphorePermit<'_>, took: Duration, slow: Duration) {
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let known_us = self.quickest_us.load(Ordering::Relaxed);
        let quickest_us = took_us.min(known_us.saturating_add(known_us / 256));
        self.quickest_us.store(quickest_us, Ordering::Relaxed);
        if took > slow {
            self.shrink(permit);
        } else if took <= Duration::from_micros(quickest_us) * 3 / 2 + NOISE {
            let grown = |size: usize| (size < PACKETS_MAX).then_some(size + 1);
            if self.size.try_update(Ordering::Relaxed, Ordering::Relaxed, grown).is_ok() {
                self.permits.add_permits(1);
            }
        }
    }

    fn shrink(&self, permit: SemaphorePermit<'_>) {
        let less = |size: usize| (size > 1).then(|| size - 1);
        if self.size.try_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok() {
            permit.forget();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of packets at a time after many answers of a server.
    async fn size(answer_ms: impl Fn(usize) -> u64) -> usize {
        let window = Window::default();
        for _ in 0..2_000 {
            let permit = window.permits.acquire().await.unwrap();
            let took = Duration::from_millis(answer_ms(window.size.load(Ordering::Relaxed)));
            window.answered(permit, took, Duration::from_secs(1));
        }
        assert_eq!(window.permits.available_permits(), window.size.load(Ordering::Relaxed));
        window.size.load(Ordering::Relaxed)
    }

    #[tokio::test]
    async fn a_server_gets_as_many_packets_at_a_time_as_it_takes_without_delay() {
        assert_eq!(size(|_| 20).await, PACKETS_MAX, "far away, but quick");
        assert_eq!(size(|_| 400).await, PACKETS_MAX, "each packet takes long");
        let one_by_one = size(|size| 400 * u64::try_from(size).unwrap()).await;
        assert!(one_by_one <= 3, "{one_by_one} packets wait for each other");
    }
}
