//! RFC 3263: from the host of a URI to an ordered list of targets.
//!
//! `plan.rs` orders the DNS records (pure), `front.rs` is the cache of each shard (sans-IO),
//! `dns.rs` makes the lookups on the tokio runtime, `servers.rs` asks the name servers, and
//! `unresolved.rs` remembers names without an answer. A shard never waits: it gets a literal
//! address or a cached name at once, and anything else as a command.

pub mod dns;
pub mod front;
pub mod plan;
pub mod servers;
pub mod unresolved;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use plan::Plan;
use sbc_base::supervisor::supervised;
use sbc_contract::ResolveError;
use sbc_contract::net::{Interface, Transport};
use tokio::sync::mpsc;
use unresolved::Unresolved;

/// Requests that may wait for the resolver.
const REQUESTS_MAX: usize = 8_192;

/// Transports and address families that an interface can leave by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Usable(u32);

impl Usable {
    /// The transports and families of the listeners of `interface`.
    pub fn of(interface: &Interface) -> Usable {
        interface.listeners.iter().fold(Usable(0), |usable, listener| match listener.transport {
            transport if transport.is_fronted() => {
                usable.with(transport, true).with(transport, false)
            }
            transport => usable.with(transport, listener.local.is_ipv4()),
        })
    }

    #[must_use]
    pub fn with(self, transport: Transport, ipv4: bool) -> Usable {
        Usable(self.0 | Self::bit(transport, ipv4))
    }

    pub fn has(self, transport: Transport, ipv4: bool) -> bool {
        self.0 & Self::bit(transport, ipv4) != 0
    }

    pub fn has_transport(self, transport: Transport) -> bool {
        self.has(transport, true) || self.has(transport, false)
    }

    fn bit(transport: Transport, ipv4: bool) -> u32 {
        1 << (transport as u32 * 2 + u32::from(ipv4))
    }
}

/// A query to the DNS. Equal queries share one answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Key {
    /// Lower case.
    pub host: Arc<str>,
    pub port: Option<u16>,
    pub transport: Option<Transport>,
    pub sips: bool,
    pub usable: Usable,
}

/// The answer of the DNS, and how long it is valid.
#[derive(Clone, Debug)]
pub struct DnsAnswer {
    pub key: Key,
    pub result: Result<Plan, ResolveError>,
    pub ttl: Duration,
}

/// A lookup that a shard started.
#[derive(Clone, Debug)]
pub struct Request {
    pub shard: usize,
    pub key: Key,
}

/// The client of the name servers.
///
/// # Errors
/// If it cannot be made.
pub fn client(settings: &dns::Settings) -> anyhow::Result<Arc<servers::Client>> {
    Ok(Arc::new(dns::client(settings).context("name servers")?))
}

/// Starts the resolver on the current runtime. Returns the channel for its requests, and the names
/// that do not resolve. `deliver` brings an answer to the shard that asked.
pub fn start<D, F>(client: Arc<servers::Client>, deliver: D) -> (mpsc::Sender<Request>, Unresolved)
where
    D: Fn(usize, DnsAnswer) -> F + Clone + Send + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    let (sender, requests) = mpsc::channel(REQUESTS_MAX);
    let unresolved = Unresolved::default();
    tokio::spawn(supervised("DNS", dns::serve(client, unresolved.clone(), requests, deliver)));
    (sender, unresolved)
}
