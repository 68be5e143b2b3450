//! Makes connections to PostgreSQL, by the rules of libpq for several hosts.
//!
//! The driver would open a socket itself, and nothing could then bound what it reads.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use deadpool::managed::{Manager, Metrics, RecycleError, RecycleResult};
use sbc_stream::{Meter, Metered, Stream};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpStream, UnixStream, lookup_host};
use tokio::task::JoinSet;
use tokio_postgres::config::{Host, LoadBalanceHosts, SslMode, TargetSessionAttrs};
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::{Client, Config, SimpleQueryMessage};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::config::DatabaseConfig;
use crate::limits::{ANSWER_BYTES_MAX, PROBE_AFTER};

const PORT: u16 = 5432;
/// The driver asks about each type that it does not know, and about the types in that one. A type
/// that contains itself would overflow the stack.
const OWN_REQUESTS_MAX: u32 = 128;
/// The driver keeps all parameters that a server reports, so a connection is replaced after this.
const LIFE_BYTES: u64 = 64 << 20;

pub(super) struct Session {
    pub(super) client: Client,
    pub(super) meter: Meter,
    server: Server,
    /// The task that owns the socket. It ends when this is dropped.
    _io: JoinSet<Result<(), tokio_postgres::Error>>,
}

#[derive(Clone)]
enum Server {
    Tcp { address: SocketAddr, name: String },
    Socket(PathBuf),
}

pub(super) struct Connector {
    address: Config,
    tls: MakeRustlsConnect,
    wait: Duration,
}

impl Connector {
    pub(super) fn new(config: &DatabaseConfig) -> anyhow::Result<Connector> {
        let address = super::address::parse(config.address.expose()).map_err(anyhow::Error::msg);
        let mut address = address.context("the address of the database")?;
        address.application_name("sbc");
        let mut authorities = Vec::new();
        if address.get_ssl_mode() == SslMode::Require {
            authorities = config.authorities()?;
        } else {
            address.ssl_mode(SslMode::Disable);
        }
        let tls = MakeRustlsConnect::new(sbc_files::tls::anonymous_client(authorities)?);
        Ok(Connector { address, tls, wait: config.wait })
    }

    /// Cancels the query of a session.
    pub(super) async fn cancel(&self, session: &Session) -> anyhow::Result<()> {
        let stream = Meter::new(ANSWER_BYTES_MAX).wrap(self.open(&session.server).await?);
        let tls = self.tls_for(&session.server)?;
        Ok(session.client.cancel_token().cancel_query_raw(stream, tls).await?)
    }

    /// The servers of the host at this position of the address. With `hostaddr`, `host` is only the name
    /// in the certificate.
    async fn resolve(&self, at: usize) -> anyhow::Result<Vec<Server>> {
        let ports = self.address.get_ports();
        let port = ports.get(at).or(ports.first()).copied().unwrap_or(PORT);
        let tcp = |address, name: &str| Server::Tcp { address, name: name.to_owned() };
        Ok(match (self.address.get_hosts().get(at), self.address.get_hostaddrs().get(at)) {
            (Some(Host::Tcp(name)), Some(ip)) => vec![tcp((*ip, port).into(), name)],
            (_, Some(ip)) => vec![tcp((*ip, port).into(), &ip.to_string())],
            (Some(Host::Tcp(name)), None) => {
                lookup_host((&**name, port)).await?.map(|address| tcp(address, name)).collect()
            }
            (Some(Host::Unix(folder)), None) => {
                vec![Server::Socket(folder.join(format!(".s.PGSQL.{port}")))]
            }
            (None, None) => Vec::new(),
        })
    }

    fn in_order<T>(&self, mut all: Vec<T>) -> Vec<T> {
        if self.address.get_load_balance_hosts() == LoadBalanceHosts::Random {
            all.sort_by_cached_key(|_| RandomState::new().hash_one(0));
        }
        all
    }

    async fn open(&self, server: &Server) -> io::Result<Stream> {
        let address = match server {
            Server::Tcp { address, .. } => address,
            Server::Socket(path) => return Ok(Box::new(UnixStream::connect(path).await?)),
        };
        let stream = tokio::time::timeout(self.wait, TcpStream::connect(address)).await;
        let stream = stream.map_err(io::Error::from)??;
        stream.set_nodelay(true)?;
        let socket = SockRef::from(&stream);
        if let Some(time) = self.address.get_tcp_user_timeout() {
            socket.set_tcp_user_timeout(Some(*time))?;
        }
        if self.address.get_keepalives() {
            let idle = self.address.get_keepalives_idle().min(PROBE_AFTER);
            let mut probes = TcpKeepalive::new().with_time(idle);
            if let Some(interval) = self.address.get_keepalives_interval() {
                probes = probes.with_interval(interval);
            }
            if let Some(retries) = self.address.get_keepalives_retries() {
                probes = probes.with_retries(retries);
            }
            socket.set_tcp_keepalive(&probes)?;
        }
        Ok(Box::new(stream))
    }

    fn tls_for(&self, server: &Server) -> anyhow::Result<TlsConnect> {
        let name = match server {
            Server::Tcp { name, .. } => name.as_str(),
            Server::Socket(_) => "",
        };
        Ok(MakeTlsConnect::<Metered>::make_tls_connect(&mut self.tls.clone(), name)?)
    }

    async fn log_in(&self, server: Server) -> anyhow::Result<Session> {
        let meter = Meter::new(ANSWER_BYTES_MAX);
        meter.limit_own_requests(OWN_REQUESTS_MAX);
        let stream = meter.wrap(self.open(&server).await.context("error connecting to server")?);
        let (client, io) = self.address.connect_raw(stream, self.tls_for(&server)?).await?;
        let session = Session { client, meter, server, _io: JoinSet::from_iter([io]) };
        let (unwanted, refusal) = match self.address.get_target_session_attrs() {
            TargetSessionAttrs::ReadWrite => ("on", "database does not allow writes"),
            TargetSessionAttrs::ReadOnly => ("off", "database is not read only"),
            _ => return Ok(session),
        };
        for message in session.client.simple_query("SHOW transaction_read_only").await? {
            if let SimpleQueryMessage::Row(row) = message {
                ensure!(row.try_get(0)? != Some(unwanted), refusal);
            }
        }
        Ok(session)
    }
}

type TlsConnect = <MakeRustlsConnect as MakeTlsConnect<Metered>>::TlsConnect;

impl Manager for Connector {
    type Type = Session;
    type Error = anyhow::Error;

    /// Connects to the first server that takes the login.
    async fn create(&self) -> anyhow::Result<Session> {
        let hosts = self.address.get_hosts().len().max(self.address.get_hostaddrs().len());
        let mut failure = anyhow!("the address has no host");
        for at in self.in_order((0..hosts).collect()) {
            let servers = self.resolve(at).await.unwrap_or_else(|error| {
                failure = error.context("error connecting to server");
                Vec::new()
            });
            for server in self.in_order(servers) {
                match self.log_in(server).await {
                    Ok(session) => return Ok(session),
                    Err(error) => failure = error,
                }
            }
        }
        Err(failure)
    }

    async fn recycle(&self, session: &mut Session, _: &Metrics) -> RecycleResult<anyhow::Error> {
        if session.client.is_closed() || session.meter.total_bytes() > LIFE_BYTES {
            return Err(RecycleError::message("the connection has ended"));
        }
        Ok(())
    }
}
