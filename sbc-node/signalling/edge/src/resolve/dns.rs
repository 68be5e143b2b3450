//! The lookups of RFC 3263 §4 with hickory, on the tokio runtime.
//!
//! This file decides which lookups a query takes; `plan.rs` orders their results.

use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hickory_resolver::TokioResolver;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use sbc_contract::ResolveError;
use sbc_contract::net::Transport;
use tokio::sync::{Semaphore, mpsc};

use super::front::default_transport;
use super::plan::{Candidate, Plan};
use super::servers::{Client, Servers};
use super::unresolved::Unresolved;
use super::{DnsAnswer, Key, Request};

/// Maximum number of lookups at once, for all shards together.
const CONCURRENT_MAX: usize = 512;
/// Maximum number of SRV records considered per name.
const SRV_MAX: usize = 32;
/// Maximum number of NAPTR records considered per name.
const NAPTR_MAX: usize = 16;
/// Longest time that a missing name is remembered.
const NEGATIVE_TTL: Duration = Duration::from_secs(30);
/// Longest time that a timeout is remembered, so that not every call waits for a dead server.
const TIMEOUT_TTL: Duration = Duration::from_secs(3);
/// Longest time that a result is cached if it is incomplete, because one of its lookups failed.
const PARTIAL_TTL: Duration = Duration::from_secs(30);
/// Longest time for all the queries about one name. The records found until then are used.
const LOOKUP_MAX: Duration = Duration::from_secs(20);

/// The settings of the resolver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Name servers (address and port); empty means those of the system.
    pub servers: Vec<SocketAddr>,
    /// The system's name servers and search list.
    pub system: PathBuf,
    /// Longest time for one query to one server.
    pub timeout: Duration,
    /// Queries to one server before the next.
    pub attempts: usize,
}

impl Default for Settings {
    fn default() -> Self {
        let system = PathBuf::from("/etc/resolv.conf");
        Settings { servers: Vec::new(), system, timeout: Duration::from_secs(2), attempts: 2 }
    }
}

/// Makes a client of the name servers.
///
/// # Errors
/// If the client cannot be made.
pub fn client(settings: &Settings) -> Result<Client, NetError> {
    Client::new(settings)
}

/// Answers requests until the sender is gone. `deliver` brings an answer to its shard.
pub async fn serve<D, F>(
    client: Arc<Client>,
    unresolved: Unresolved,
    mut requests: mpsc::Receiver<Request>,
    deliver: D,
) where
    D: Fn(usize, DnsAnswer) -> F + Clone + Send + 'static,
    F: Future<Output = ()> + Send,
{
    let permits = Arc::new(Semaphore::new(CONCURRENT_MAX));
    while let Some(Request { shard, key }) = requests.recv().await {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        let (client, deliver) = (Arc::clone(&client), deliver.clone());
        let unresolved = unresolved.clone();
        tokio::spawn(async move {
            let answer = lookup(&client, key).await;
            drop(permit);
            unresolved.note(&answer);
            deliver(shard, answer).await;
        });
    }
}

/// Answers one query of RFC 3263, with all the lookups that it takes.
pub async fn lookup(client: &Client, key: Key) -> DnsAnswer {
    lookup_within(client, key, LOOKUP_MAX).await
}

async fn lookup_within(client: &Client, key: Key, within: Duration) -> DnsAnswer {
    let servers = client.servers();
    let mut search = Search {
        servers: &servers,
        key: &key,
        until: Instant::now() + within,
        ttl: Duration::MAX,
        timed_out: false,
    };
    let candidates = search.run().await;
    let (result, ttl) = if candidates.is_empty() {
        let error = if search.timed_out { ResolveError::Timeout } else { ResolveError::NotFound };
        let most = if search.timed_out { TIMEOUT_TTL } else { NEGATIVE_TTL };
        (Err(error), search.ttl.min(most))
    } else {
        (Ok(Plan { candidates }), search.ttl)
    };
    DnsAnswer { key, result, ttl }
}

struct Search<'a> {
    servers: &'a Servers,
    key: &'a Key,
    until: Instant,
    /// The shortest TTL of all records that were used.
    ttl: Duration,
    timed_out: bool,
}

/// A service of a domain: its rank, its transport, and the name of its SRV records.
struct Service {
    rank: u16,
    transport: Transport,
    name: Name,
}

impl Search<'_> {
    /// Looks up the host, or its completion by the search list. A completed name is chosen only if
    /// it has an address record, which keeps the number of queries low.
    async fn run(&mut self) -> Vec<Candidate> {
        let Some(host) = absolute(&self.key.host) else { return Vec::new() };
        let (first, completed) = self.servers.completed(&self.key.host);
        if first && let Some(name) = self.existing(&completed).await {
            return self.domain(&name).await;
        }
        let found = self.domain(&host).await;
        if found.is_empty()
            && !first
            && !self.timed_out
            && let Some(name) = self.existing(&completed).await
        {
            return self.domain(&name).await;
        }
        found
    }

    /// The first of `names` that has an address. A name that exists nowhere is passed over; any
    /// other failure counts as a timeout, because the name may exist all the same.
    async fn existing(&mut self, names: &[Name]) -> Option<Name> {
        for name in names {
            let found = self.ask(|client| {
                let name = name.clone();
                async move { client.lookup_ip(name).await }
            });
            match found.await {
                Ok(_) => return Some(name.clone()),
                Err(NetError::Dns(DnsError::NoRecordsFound(_))) => {}
                Err(error) => {
                    self.note_error(&error);
                    self.ttl = self.ttl.min(PARTIAL_TTL);
                    // After an error response, such as REFUSED, the next search domain may still
                    // resolve.
                    if !matches!(error, NetError::Dns(_)) {
                        return None;
                    }
                }
            }
        }
        None
    }

    async fn domain(&mut self, host: &Name) -> Vec<Candidate> {
        let (key, usable) = (self.key, self.key.usable);
        // §4.2: an explicit port means addresses only.
        if let Some(port) = key.port {
            let transport = key.transport.unwrap_or(default_transport(key.sips, usable));
            return self.hosts(host, transport, port).await;
        }
        let services = match key.transport {
            Some(transport) => self.srv_names(host, &[transport]),
            None => {
                let named = self.naptr(host).await;
                if named.is_empty() { self.srv_names(host, &preferred(key.sips)) } else { named }
            }
        };
        let mut candidates = Vec::new();
        for service in services {
            candidates.extend(self.srv(&service).await);
        }
        if candidates.is_empty() {
            let transport = key.transport.unwrap_or(default_transport(key.sips, usable));
            return self.hosts(host, transport, transport.default_port()).await;
        }
        candidates
    }

    /// §4.1: services that we support, in the order that the domain wants.
    async fn naptr(&mut self, host: &Name) -> Vec<Service> {
        let mut found = Vec::new();
        for data in self.records(host, RecordType::NAPTR).await {
            let RData::NAPTR(naptr) = data else { continue };
            let Some(transport) = naptr_transport(&naptr.services, self.key.sips) else { continue };
            let terminal = naptr.flags.eq_ignore_ascii_case(b"s") && naptr.regexp.is_empty();
            if terminal && self.key.usable.has_transport(transport) {
                found.push((naptr.order, naptr.preference, transport, naptr.replacement));
            }
        }
        found.sort_by_key(|(order, preference, ..)| (*order, *preference));
        found.truncate(NAPTR_MAX);
        // RFC 2915 says "once a match is found the client MUST NOT consider records with a
        // different Order", but that is about rewrite rules. RFC 3263 §4.1 falls back through all
        // services that we support.
        (0..)
            .zip(found)
            .map(|(rank, (_, _, transport, name))| Service { rank, transport, name })
            .collect()
    }

    /// The well-known SRV names of the host for `transports`, as far as they are usable.
    fn srv_names(&self, host: &Name, transports: &[Transport]) -> Vec<Service> {
        let usable = transports.iter().filter(|t| self.key.usable.has_transport(**t));
        (0..)
            .zip(usable)
            .filter_map(|(rank, &transport)| {
                let prefix = match transport {
                    Transport::Udp | Transport::FrontUdp => "_sip._udp",
                    Transport::Tcp | Transport::FrontTcp => "_sip._tcp",
                    Transport::Tls | Transport::FrontTls => "_sips._tcp",
                    Transport::Ws | Transport::FrontWs => "_sip._ws",
                    Transport::Wss | Transport::FrontWss => "_sips._ws",
                    Transport::Sctp | Transport::FrontSctp => "_sip._sctp",
                };
                let name = absolute(&format!("{prefix}.{host}"))?;
                Some(Service { rank, transport, name })
            })
            .collect()
    }

    async fn srv(&mut self, service: &Service) -> Vec<Candidate> {
        let mut candidates = Vec::new();
        let records = self.records(&service.name, RecordType::SRV).await;
        for data in records.into_iter().take(SRV_MAX) {
            let RData::SRV(srv) = data else { continue };
            // A target of "." says that the service is decidedly not available.
            if srv.target.is_root() {
                continue;
            }
            let before = std::mem::take(&mut self.timed_out);
            let addresses = self.addresses(&srv.target, service.transport).await;
            if self.timed_out {
                // The lookup of this SRV target may succeed soon, so cache the result only briefly.
                self.ttl = self.ttl.min(PARTIAL_TTL);
            }
            self.timed_out |= before;
            if !addresses.is_empty() {
                candidates.push(Candidate {
                    rank: service.rank,
                    priority: srv.priority,
                    weight: srv.weight,
                    transport: service.transport,
                    port: srv.port,
                    addresses,
                });
            }
        }
        candidates
    }

    async fn hosts(&mut self, host: &Name, transport: Transport, port: u16) -> Vec<Candidate> {
        let addresses = self.addresses(host, transport).await;
        if addresses.is_empty() {
            return Vec::new();
        }
        vec![Candidate { rank: 0, priority: 0, weight: 0, transport, port, addresses }]
    }

    /// The addresses (A and AAAA) of the families that the transport can use.
    async fn addresses(&mut self, name: &Name, transport: Transport) -> Vec<IpAddr> {
        let usable = self.key.usable;
        let found = self.ask(|client| {
            let name = name.clone();
            async move { client.lookup_ip(name).await }
        });
        match found.await {
            Ok(found) => {
                self.note_ttl(found.valid_until());
                let fits = |ip: &IpAddr| usable.has(transport, ip.is_ipv4());
                found.iter().filter(fits).collect()
            }
            Err(error) => {
                self.note_error(&error);
                Vec::new()
            }
        }
    }

    async fn records(&mut self, name: &Name, kind: RecordType) -> Vec<RData> {
        let found = self.ask(|client| {
            let name = name.clone();
            async move { client.lookup(name, kind).await }
        });
        match found.await {
            Ok(found) => {
                self.note_ttl(found.valid_until());
                let answers = found.answers().iter().filter(|r| r.record_type() == kind);
                answers.map(|record| record.data.clone()).collect()
            }
            Err(error) => {
                self.note_error(&error);
                Vec::new()
            }
        }
    }

    /// Queries the name servers, unless the time for this lookup has run out.
    async fn ask<T, F>(&self, question: impl Fn(TokioResolver) -> F) -> Result<T, NetError>
    where
        F: Future<Output = Result<T, NetError>>,
    {
        if Instant::now() >= self.until {
            return Err(NetError::Timeout);
        }
        let answer = tokio::time::timeout_at(self.until.into(), self.servers.ask(question));
        answer.await.unwrap_or(Err(NetError::Timeout))
    }

    fn note_ttl(&mut self, until: Instant) {
        self.ttl = self.ttl.min(until.saturating_duration_since(Instant::now()));
    }

    fn note_error(&mut self, error: &NetError) {
        match error {
            NetError::Dns(DnsError::NoRecordsFound(none)) => {
                let ttl = none.negative_ttl.map(|s| Duration::from_secs(s.into()));
                self.ttl = self.ttl.min(ttl.unwrap_or(NEGATIVE_TTL));
            }
            other => {
                tracing::debug!(host = %self.key.host, error = %other, "lookup failed");
                self.timed_out = true;
            }
        }
    }
}

/// §4.1: our order of transports for a domain without NAPTR records.
fn preferred(sips: bool) -> Vec<Transport> {
    if sips {
        vec![Transport::Tls]
    } else {
        vec![Transport::Udp, Transport::Tcp, Transport::Tls, Transport::Sctp]
    }
}

/// The transport of a NAPTR service field (RFC 3263 §4.1, RFC 7118 §8).
fn naptr_transport(service: &[u8], sips: bool) -> Option<Transport> {
    let service = service.to_ascii_uppercase();
    let transport = match service.as_slice() {
        b"SIP+D2U" => Transport::Udp,
        b"SIP+D2T" => Transport::Tcp,
        b"SIPS+D2T" => Transport::Tls,
        b"SIP+D2S" => Transport::Sctp,
        b"SIP+D2W" => Transport::Ws,
        b"SIPS+D2W" => Transport::Wss,
        _ => return None,
    };
    // §4.1: a SIPS URI must not leave by a service without TLS.
    let secure = transport.is_secure();
    (!sips || secure).then_some(transport)
}

/// A name that is looked up as it is, without search domains.
fn absolute(host: &str) -> Option<Name> {
    let mut name = Name::from_ascii(host).ok()?;
    name.set_fqdn(true);
    Some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn without_any_name_server_there_is_a_client_and_names_fail() {
        let timeout = Duration::from_millis(50);
        let system = PathBuf::from("/nonexistent/resolv.conf");
        let settings = Settings { servers: Vec::new(), system, timeout, attempts: 1 };
        let client = client(&settings).expect("a client");
        let usable = super::super::Usable::default().with(Transport::Udp, true);
        let host = Arc::from("nobody.invalid");
        let key = Key { host, port: Some(5060), transport: None, sips: false, usable };
        let answer = lookup(&client, key).await;
        let named = matches!(answer.result, Err(ResolveError::Timeout | ResolveError::NotFound));
        assert!(named, "{:?}", answer.result);
    }

    #[tokio::test]
    async fn a_lookup_sends_no_query_after_its_deadline() {
        let server = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        server.set_nonblocking(true).unwrap();
        let servers = vec![server.local_addr().unwrap()];
        let client = client(&Settings { servers, ..Settings::default() }).unwrap();
        let usable = super::super::Usable::default().with(Transport::Udp, true);
        let host = Arc::from("sip.example");
        let key = Key { host, port: None, transport: None, sips: false, usable };
        let answer = lookup_within(&client, key, Duration::ZERO).await;
        assert_eq!(answer.result, Err(ResolveError::Timeout));
        assert!(server.recv(&mut [0; 512]).is_err(), "no question was sent");
    }
}
