//! Passes the packets between the driver and a server, and checks those of the server.
//!
//! The driver reserves memory for any number of columns that a server announces, which ends the
//! process. It takes no stream but a socket of its own, so it connects to this relay, which also does TLS.

use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU8, Ordering};

use anyhow::{Context as _, ensure};
use futures_util::FutureExt as _;
use mysql_async::{Conn, OptsBuilder};
use sbc_stream::{Meter, Stream, Tls};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{
    AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader, BufWriter,
};
use tokio::net::{TcpListener, UnixListener, UnixStream};

use super::address::Server;
use super::error::{explained, plain};
use crate::limits::{ANSWER_BYTES_MAX, PROBE_AFTER};

/// `CLIENT_SSL`, in the second byte of the capabilities.
const TLS_FLAG: u8 = 0x08;
/// The request for TLS is the beginning of the login.
const TLS_REQUEST_BYTES: usize = 32;

/// The path to one server.
#[derive(Clone)]
pub(super) struct Route {
    pub(super) server: Server,
    pub(super) tls: Option<Tls>,
    pub(super) options: OptsBuilder,
}

impl Route {
    /// Logs in. The relay ends with the connection.
    pub(super) async fn connect(&self) -> anyhow::Result<(Conn, Meter)> {
        let (server, meter) = (self.open().await?, Meter::new(ANSWER_BYTES_MAX));
        let (listener, options) = self.listen().await?;
        let relay = async {
            let mut driver = listener.accept().await?;
            let (route, meter) = (self.clone(), meter.clone());
            tokio::spawn(async move {
                // The cause must be known when the driver sees the end.
                if let Err(error) = route.relay(&mut driver, server, &meter).await {
                    meter.fail(error);
                }
            });
            anyhow::Ok(())
        };
        let login = async {
            // The driver panics at MariaDB's plugins `ed25519` and `parsec`.
            let login = AssertUnwindSafe(Conn::new(options)).catch_unwind().await.ok();
            let login =
                login.context("the user needs mysql_native_password or caching_sha2_password")?;
            login.map_err(|error| explained(plain(error), &meter))
        };
        let (connection, ()) = tokio::try_join!(login, relay)?;
        Ok((connection, meter))
    }

    async fn open(&self) -> io::Result<Stream> {
        match &self.server {
            Server::Socket(path) => Ok(Box::new(UnixStream::connect(path).await?)),
            Server::Tcp { host, port } => {
                let stream = sbc_stream::tcp(host, *port).await?;
                let probes = TcpKeepalive::new().with_time(PROBE_AFTER);
                SockRef::from(&stream).set_tcp_keepalive(&probes)?;
                Ok(Box::new(stream))
            }
        }
    }

    /// With `caching_sha2_password`, the driver encrypts the password only on TCP. A server wants that
    /// only on TCP without TLS.
    async fn listen(&self) -> io::Result<(Listener, OptsBuilder)> {
        let options = self.options.clone();
        if self.tls.is_none() && matches!(self.server, Server::Tcp { .. }) {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
            let port = listener.local_addr()?.port();
            let options = options.ip_or_hostname(Ipv4Addr::LOCALHOST.to_string()).tcp_port(port);
            return Ok((Listener::Tcp(listener), options));
        }
        let name = format!("\0sbc-mysql-{:016x}", RandomState::new().hash_one(0));
        Ok((Listener::Socket(UnixListener::bind(&name)?), options.socket(Some(name))))
    }

    async fn relay(
        &self,
        driver: &mut Stream,
        mut server: Stream,
        meter: &Meter,
    ) -> anyhow::Result<()> {
        let greeting = Packet::read(&mut server).await?;
        greeting.write(driver).await?;
        let Ok(mut login) = Packet::read(driver).await else { return Ok(()) };
        // The request for TLS takes a number, so the server counts one ahead until the login is over.
        let lead = AtomicU8::new(u8::from(self.tls.is_some()));
        if let (Some(tls), Server::Tcp { host, .. }) = (&self.tls, &self.server) {
            ensure!(greeting.offers_tls(), "the server has no TLS");
            let request = login.payload.get_mut(..TLS_REQUEST_BYTES).context("a short login")?;
            request[1] |= TLS_FLAG;
            Packet { number: login.number, payload: request.to_vec() }.write(&mut server).await?;
            server = tls.secure(server, host).await?;
        }
        let (from_driver, to_driver) = tokio::io::split(driver);
        let (from_server, to_server) = tokio::io::split(meter.wrap(server));
        tokio::select! {
            ended = pass_requests(login, from_driver, to_server, &lead) => Ok(ended?),
            ended = pass_answers(from_server, to_driver, &lead) => ended,
        }
    }
}

async fn pass_requests(
    mut packet: Packet,
    driver: impl AsyncRead + Unpin,
    mut server: impl AsyncWrite + Unpin,
    lead: &AtomicU8,
) -> io::Result<()> {
    let mut driver = BufReader::new(driver);
    loop {
        // The numbers begin again with each command.
        if packet.number == 0 {
            lead.store(0, Ordering::Relaxed);
        }
        packet.number = packet.number.wrapping_add(lead.load(Ordering::Relaxed));
        packet.write(&mut server).await?;
        server.flush().await?;
        // A driver that hangs up knows the cause itself.
        let Ok(next) = Packet::read(&mut driver).await else { return Ok(()) };
        packet = next;
    }
}

async fn pass_answers(
    server: impl AsyncRead + Unpin,
    driver: impl AsyncWrite + Unpin,
    lead: &AtomicU8,
) -> anyhow::Result<()> {
    let (mut server, mut driver) = (BufReader::new(server), BufWriter::new(driver));
    // The answer to the login may name another plugin, which begins like a long number.
    let mut packet = Packet::read(&mut server).await?;
    loop {
        packet.number = packet.number.wrapping_sub(lead.load(Ordering::Relaxed));
        packet.write(&mut driver).await?;
        if server.buffer().is_empty() {
            driver.flush().await?;
        }
        packet = Packet::read(&mut server).await?;
        ensure!(!packet.is_absurd(), "the server announces an absurd number of columns");
    }
}

enum Listener {
    Tcp(TcpListener),
    Socket(UnixListener),
}

impl Listener {
    async fn accept(self) -> anyhow::Result<Stream> {
        match self {
            Listener::Tcp(listener) => {
                let (stream, _) = listener.accept().await?;
                stream.set_nodelay(true)?;
                Ok(Box::new(stream))
            }
            Listener::Socket(listener) => {
                // A server may trust the user at its unix socket without a password.
                let (stream, _) = listener.accept().await?;
                let is_own = stream.peer_cred()?.pid() == Some(std::process::id().cast_signed());
                ensure!(is_own, "another process has connected to the relay");
                Ok(Box::new(stream))
            }
        }
    }
}

/// On the wire: the length in three bytes, the number, and the payload.
struct Packet {
    number: u8,
    payload: Vec<u8>,
}

impl Packet {
    async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Packet> {
        let closed = || io::Error::other("the connection is closed");
        let head = match stream.read_u32_le().await {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Err(closed()),
            head => head?,
        };
        let (length, mut payload) = (head & 0xff_ffff, Vec::new());
        if stream.take(length.into()).read_to_end(&mut payload).await? < length as usize {
            return Err(closed());
        }
        Ok(Packet { number: head.to_le_bytes()[3], payload })
    }

    async fn write(&self, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let length = self.payload.len().to_le_bytes();
        stream.write_all(&[&length[..3], &[self.number], &self.payload].concat()).await
    }

    /// In a greeting, the capabilities follow the version, an id and a part of the nonce.
    fn offers_tls(&self) -> bool {
        let mut after_version = self.payload.iter().skip_while(|byte| **byte != 0);
        after_version.nth(15).is_some_and(|flags| flags & TLS_FLAG != 0)
    }

    /// Whether it begins with a number beyond 65,535 that is not the length of a value in it.
    fn is_absurd(&self) -> bool {
        let number = match self.payload[..] {
            [0xfd, a, b, c, ..] => u32::from_le_bytes([a, b, c, 0]).into(),
            [0xfe, a, b, c, d, e, f, g, h, ..] => u64::from_le_bytes([a, b, c, d, e, f, g, h]),
            _ => 0,
        };
        number > self.payload.len() as u64
    }
}
