//! Users by RADIUS: a server checks the credentials (RFC 5090), and may make the nonces. It keeps
//! the HA1 values, and nothing is cached here.
//!
//! ```text
//! query ─▶ server 1 ─ silent: same packet again ─▶ server 2 ─ … ─▶ Unavailable after `wait`
//! ```
//!
//! Servers delay an Access-Reject, FreeRADIUS by 1 s, and do not answer repeated packets meanwhile.
//! A server that answers others is therefore not silent, however long a reject takes.
//!
//! Each query has its own UDP socket, connected to the server: the kernel drops packets from
//! other addresses, ports differ, and no two queries share an identifier. The number of queries
//! at once is bounded.

pub mod packet;

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use packet::{Form, PACKET_MAX, RadiusReply, Request};
use sbc_base::secret::Secret;
use sbc_contract::registrar::{AskUser, DirectoryReply, User};
use tokio::net::UdpSocket;
use tokio::sync::Semaphore;
use tokio::time::timeout_at;

/// `[registrar.radius]`; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RadiusConfig {
    /// In the order in which they are tried.
    pub servers: Vec<(SocketAddr, Secret)>,
    pub form: Form,
    /// The server makes the challenges for phones.
    pub challenges: bool,
    /// Packets to one server; `timeout` is the wait after each.
    pub attempts: u32,
    pub timeout: Duration,
    /// Longest time for the answer, over all servers.
    pub wait: Duration,
    /// The time for which a silent server is tried only after the others.
    pub dead_time: Duration,
    /// Maximum number of queries at once.
    pub requests_max: usize,
}

/// Counts of packets.
#[derive(Debug, Default)]
pub struct RadiusStats {
    pub sent: AtomicU64,
    /// Datagrams that were not valid answers: forged, cut short, or without Message-Authenticator.
    pub dropped: AtomicU64,
    /// Times that a server was given up for the next one.
    pub silent: AtomicU64,
}

/// The state of a server, in milliseconds since `begun`.
#[derive(Debug, Default)]
struct Health {
    /// The time until which it is tried last.
    dead_until_ms: AtomicU64,
    /// The time of its last answer.
    answered_ms: AtomicU64,
}

/// A client of the servers.
pub struct Radius {
    config: RadiusConfig,
    health: Vec<Health>,
    begun: Instant,
    permits: Semaphore,
    pub stats: Arc<RadiusStats>,
}

impl Radius {
    pub fn new(config: &RadiusConfig) -> Radius {
        Radius {
            config: config.clone(),
            health: config.servers.iter().map(|_| Health::default()).collect(),
            begun: Instant::now(),
            permits: Semaphore::new(config.requests_max),
            stats: Arc::default(),
        }
    }

    /// Asks the servers whether the credentials are right, for `wait` at most.
    ///
    /// # Errors
    /// No server has answered.
    pub async fn judge(&self, ask: &AskUser) -> anyhow::Result<DirectoryReply> {
        let until = Instant::now() + self.config.wait;
        let _permit = timeout_at(until.into(), self.permits.acquire()).await??;
        let mut last = None;
        for (at, health) in self.order() {
            let Some((address, secret)) = self.config.servers.get(at) else { continue };
            let asked_ms = self.now_ms();
            // The deadline may pass at this server. It must still be marked as silent for the next
            // request.
            match timeout_at(until.into(), self.ask(*address, secret, ask)).await {
                Ok(Ok(Some(answer))) => {
                    health.answered_ms.store(self.now_ms(), Ordering::Relaxed);
                    health.dead_until_ms.store(0, Ordering::Relaxed);
                    return self.found(answer, ask);
                }
                Ok(Ok(None)) | Err(_) => last = Some(anyhow::anyhow!("no answer from {address}")),
                Ok(Err(error)) => last = Some(anyhow::anyhow!("{address}: {error}")),
            }
            self.stats.silent.fetch_add(1, Ordering::Relaxed);
            if health.answered_ms.load(Ordering::Relaxed) <= asked_ms {
                let until_ms = self.now_ms() + millis(self.config.dead_time);
                health.dead_until_ms.store(until_ms, Ordering::Relaxed);
            }
            if Instant::now() >= until {
                break;
            }
        }
        Err(last.unwrap_or_else(|| anyhow::anyhow!("no servers")))
    }

    /// The order to try the servers in: those that were silent lately come last.
    fn order(&self) -> Vec<(usize, &Health)> {
        let now_ms = self.now_ms();
        let mut order: Vec<(usize, &Health)> = self.health.iter().enumerate().collect();
        order.sort_by_key(|(_, health)| health.dead_until_ms.load(Ordering::Relaxed) > now_ms);
        order
    }

    fn now_ms(&self) -> u64 {
        millis(self.begun.elapsed())
    }

    /// Asks one server, with the same packet each time (RFC 5080 §2.2.1). `None` when it is silent.
    async fn ask(
        &self,
        address: SocketAddr,
        secret: &Secret,
        ask: &AskUser,
    ) -> std::io::Result<Option<RadiusReply>> {
        let secret = secret.expose().as_bytes();
        let form = &self.config.form;
        let (identifier, authenticator) = (rand::random(), rand::random());
        let Some(request) = Request::new(ask, form, secret, identifier, authenticator) else {
            return Ok(Some(RadiusReply::Reject));
        };
        let any: SocketAddr = match address {
            SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
            SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
        };
        let socket = UdpSocket::bind(any).await?;
        socket.connect(address).await?;
        for _ in 0..self.config.attempts {
            socket.send(&request.bytes).await?;
            self.stats.sent.fetch_add(1, Ordering::Relaxed);
            let answer = self.receive(&socket, &request, secret);
            if let Ok(answer) = tokio::time::timeout(self.config.timeout, answer).await {
                return answer.map(Some);
            }
        }
        Ok(None)
    }

    /// Converts an answer. If the server names no addresses, the user has its name at every domain.
    fn found(&self, answer: RadiusReply, ask: &AskUser) -> anyhow::Result<DirectoryReply> {
        match answer {
            RadiusReply::Accept(named) => {
                let aors = named.iter().filter_map(|address| plain(address)).collect();
                Ok(DirectoryReply::Right(Arc::new(User { aors, ..User::default() })))
            }
            RadiusReply::Reject => Ok(DirectoryReply::Wrong),
            RadiusReply::Challenge(_) if !self.config.challenges => {
                anyhow::bail!("the RADIUS server makes its own nonces: set nonces = \"server\"")
            }
            RadiusReply::Challenge(challenge) if *challenge.realm != *ask.realm => {
                let (theirs, ours) = (&challenge.realm, &ask.realm);
                anyhow::bail!("the RADIUS server has the realm {theirs:?}, the registrar {ours:?}")
            }
            RadiusReply::Challenge(challenge) => Ok(DirectoryReply::Challenge(challenge.values())),
        }
    }

    /// Waits for the first datagram that is a valid answer.
    async fn receive(
        &self,
        socket: &UdpSocket,
        request: &Request,
        secret: &[u8],
    ) -> std::io::Result<RadiusReply> {
        let mut datagram = [0; PACKET_MAX];
        loop {
            let length = socket.recv(&mut datagram).await?;
            let datagram = datagram.get(..length).unwrap_or_default();
            match request.answer(datagram, secret, self.config.form.proved_answers) {
                Ok(answer) => return Ok(answer),
                Err(fault) => {
                    self.stats.dropped.fetch_add(1, Ordering::Relaxed);
                    tracing::debug!(%fault, "a datagram of a RADIUS server is dropped");
                }
            }
        }
    }
}

/// `user@host` of an address of record.
fn plain(address: &str) -> Option<Box<str>> {
    let (user, host) = address.strip_prefix("sip:").unwrap_or(address).split_once('@')?;
    let whole = !user.is_empty() && !host.is_empty();
    whole.then(|| format!("{user}@{}", host.to_ascii_lowercase()).into())
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two servers of which the first takes the whole time.
    async fn after_a_query(answered_ms: u64) -> Vec<usize> {
        let silent = || std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let sockets = [silent(), silent()];
        let server = |s: &std::net::UdpSocket| (s.local_addr().unwrap(), Secret::new("s3cret"));
        let radius = Radius::new(&RadiusConfig {
            servers: sockets.iter().map(server).collect(),
            form: Form {
                dialect: packet::Dialect::Sterman,
                nas_identifier: "sbc".to_owned(),
                service_type: 15,
                proved_answers: true,
            },
            challenges: false,
            attempts: 2,
            timeout: Duration::from_secs(2),
            wait: Duration::from_millis(20),
            dead_time: Duration::from_secs(30),
            requests_max: 1,
        });
        radius.health[0].answered_ms.store(answered_ms, Ordering::Relaxed);
        assert!(radius.judge(&packet::fuzz::ask()).await.is_err());
        radius.order().into_iter().map(|(at, _)| at).collect()
    }

    #[tokio::test]
    async fn the_next_query_goes_to_another_server_even_if_the_time_ended_with_the_first() {
        assert_eq!(after_a_query(0).await, [1, 0]);
    }

    #[tokio::test]
    async fn a_server_that_answers_others_is_not_silent() {
        assert_eq!(after_a_query(u64::MAX).await, [0, 1]);
    }
}
