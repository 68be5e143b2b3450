//! The name servers, as resolv.conf(5) describes them: they are queried in order, the next one only
//! if the one before does not answer. Each has its own client, because a client with several
//! servers queries all at once and prefers the fastest, which may know another network's names.
//!
//! `/etc/resolv.conf` is read again when it has changed.

use std::future::Future;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use arc_swap::ArcSwap;
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{LookupIpStrategy, NameServerConfig, ResolverConfig, ResolverOpts};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::rr::{Name, Record, RecordType};
use hickory_resolver::system_conf::parse_resolv_conf;

use super::dns::Settings;

/// The name server if none is configured, as in resolv.conf(5).
const THIS_MACHINE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 53);
/// The time for which a silent server is queried after the others.
const SILENT_FOR: Duration = Duration::from_secs(30);

/// A client of the name servers. It has its own cache below those of the shards, which honours TTLs
/// too.
pub struct Client {
    settings: Settings,
    servers: ArcSwap<Servers>,
}

/// Attributes of a file that show whether it has changed.
type Version = Option<(SystemTime, u64, u64)>;

/// The servers and the search list in force.
pub struct Servers {
    version: Version,
    all: Vec<Server>,
    attempts: usize,
    begun: Instant,
    search: Vec<Name>,
    /// A name with fewer dots is completed by the search list first.
    dots: usize,
}

struct Server {
    client: TokioResolver,
    /// The time until which it is queried last, in milliseconds since `begun`.
    silent_until_ms: AtomicU64,
}

impl Client {
    /// If neither the settings nor the system name a server, as in a minimal container, this logs a
    /// warning and asks this machine: names then fail, addresses work.
    ///
    /// # Errors
    /// If a client cannot be made.
    pub fn new(settings: &Settings) -> Result<Client, NetError> {
        let version = version(&settings.system);
        let (config, options) = system(&settings.system).unwrap_or_else(|error| {
            if settings.servers.is_empty() {
                tracing::warn!(
                    reason = %error,
                    "no name server is known, neither by [dns] servers nor by /etc/resolv.conf: \
                     names cannot be resolved unless one runs on this machine"
                );
            }
            let here = vec![server(THIS_MACHINE)];
            (ResolverConfig::from_parts(None, Vec::new(), here), ResolverOpts::default())
        });
        let servers = Servers::new(settings, version, &config, &options)?;
        Ok(Client { settings: settings.clone(), servers: ArcSwap::from_pointee(servers) })
    }

    /// The servers in force. A changed file that cannot be used yet is tried again at the next
    /// lookup.
    pub fn servers(&self) -> Arc<Servers> {
        let version = version(&self.settings.system);
        if version.is_some()
            && version != self.servers.load().version
            && let Ok((config, options)) = system(&self.settings.system)
            && let Ok(servers) = Servers::new(&self.settings, version, &config, &options)
        {
            tracing::info!(file = %self.settings.system.display(), "name servers read again");
            self.servers.store(Arc::new(servers));
        }
        self.servers.load_full()
    }

    /// The answer section for one query; empty if there is no such name or record.
    ///
    /// # Errors
    /// The failure of the last server.
    pub async fn records(&self, name: Name, kind: RecordType) -> Result<Vec<Record>, NetError> {
        let servers = self.servers();
        let answer = servers.ask(|client| {
            let name = name.clone();
            async move { client.lookup(name, kind).await }
        });
        match answer.await {
            Ok(lookup) => Ok(lookup.answers().to_vec()),
            Err(NetError::Dns(DnsError::NoRecordsFound(_))) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }
}

fn version(file: &Path) -> Version {
    use std::os::unix::fs::MetadataExt as _;
    let data = std::fs::metadata(file).ok()?;
    Some((data.modified().ok()?, data.len(), data.ino()))
}

fn system(file: &Path) -> Result<(ResolverConfig, ResolverOpts), NetError> {
    parse_resolv_conf(std::fs::read(file)?)
}

fn server(address: SocketAddr) -> NameServerConfig {
    let mut server = NameServerConfig::udp_and_tcp(address.ip());
    for connection in &mut server.connections {
        connection.port = address.port();
    }
    server
}

impl Servers {
    fn new(
        settings: &Settings,
        version: Version,
        config: &ResolverConfig,
        options: &ResolverOpts,
    ) -> Result<Servers, NetError> {
        let configured: Vec<_> = settings.servers.iter().map(|address| server(*address)).collect();
        let servers = if configured.is_empty() { config.name_servers() } else { &configured };
        let mut all = Vec::new();
        for server in servers {
            let config = ResolverConfig::from_parts(None, Vec::new(), vec![server.clone()]);
            let provider = TokioRuntimeProvider::default();
            let mut builder = TokioResolver::builder_with_config(config, provider);
            let own = builder.options_mut();
            own.edns0 = options.edns0;
            own.timeout = settings.timeout;
            // No retries inside hickory: `ask` repeats the queries.
            own.attempts = 0;
            own.ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
            own.try_tcp_on_error = true;
            own.cache_size = 8_192;
            all.push(Server { client: builder.build()?, silent_until_ms: AtomicU64::new(0) });
        }
        let search = if config.search().is_empty() {
            config.domain().into_iter().collect()
        } else {
            config.search().iter().collect::<Vec<_>>()
        };
        Ok(Servers {
            version,
            all,
            attempts: settings.attempts,
            begun: Instant::now(),
            search: search.into_iter().cloned().collect(),
            dots: options.ndots,
        })
    }

    /// The host completed with each domain of the search list. The flag says whether these names
    /// are tried before the host itself.
    pub(super) fn completed(&self, host: &str) -> (bool, Vec<Name>) {
        let Ok(name) = Name::from_ascii(host) else { return (false, Vec::new()) };
        let complete = |domain: &Name| {
            let mut full = name.clone().append_domain(domain).ok()?;
            full.set_fqdn(true);
            Some(full)
        };
        let names = self.search.iter().filter_map(complete).collect();
        (host.matches('.').count() < self.dots, names)
    }

    /// Asks the servers in order until one answers; that there is no such record is an answer. A
    /// server that was silent while another one answered is queried last for a while.
    ///
    /// # Errors
    /// The answer that there is no record, or the failure of the last server.
    pub async fn ask<T, F>(&self, question: impl Fn(TokioResolver) -> F) -> Result<T, NetError>
    where
        F: Future<Output = Result<T, NetError>>,
    {
        let mut last = NetError::NoConnections;
        for _ in 0..self.attempts.max(1) {
            let mut silent: Vec<&Server> = Vec::new();
            for server in self.order() {
                match question(server.client.clone()).await {
                    // An error response, such as SERVFAIL or REFUSED: try the next server.
                    Err(error @ NetError::Dns(DnsError::ResponseCode(_))) => last = error,
                    answer @ (Ok(_) | Err(NetError::Dns(_))) => {
                        let until_ms = self.now_ms() + millis(SILENT_FOR);
                        for server in silent {
                            server.silent_until_ms.store(until_ms, Ordering::Relaxed);
                        }
                        return answer;
                    }
                    Err(error) => {
                        silent.push(server);
                        last = error;
                    }
                }
            }
            if silent.is_empty() {
                break;
            }
        }
        Err(last)
    }

    fn order(&self) -> Vec<&Server> {
        let now_ms = self.now_ms();
        let mut order: Vec<&Server> = self.all.iter().collect();
        order.sort_by_key(|server| server.silent_until_ms.load(Ordering::Relaxed) > now_ms);
        order
    }

    fn now_ms(&self) -> u64 {
        millis(self.begun.elapsed())
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_changed_resolv_conf_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let system = dir.path().join("resolv.conf");
        let client = Client::new(&Settings { system: system.clone(), ..Settings::default() });
        let client = client.unwrap();
        let search = || {
            let (first, names) = client.servers().completed("core.voice");
            (first, names.iter().map(ToString::to_string).collect::<Vec<_>>())
        };
        assert_eq!(search(), (false, Vec::new()), "no file yet");
        std::fs::write(&system, "nameserver 127.0.0.1\nsearch a.example b.example\n").unwrap();
        let both = ["core.voice.a.example.", "core.voice.b.example."];
        assert_eq!(search(), (false, both.map(str::to_owned).to_vec()));
        std::fs::write(&system, "").unwrap();
        assert_eq!(search().1.len(), 2, "a file that is being written");
        let cluster = "nameserver 127.0.0.1\nnameserver 127.0.0.2\n\
                       search svc.cluster.local\noptions ndots:5\n";
        std::fs::write(&system, cluster).unwrap();
        assert_eq!(search(), (true, vec!["core.voice.svc.cluster.local.".to_owned()]));
        assert_eq!(client.servers().all.len(), 2);
    }
}
