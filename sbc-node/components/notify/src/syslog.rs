//! Sends messages to a syslog server: by UDP (RFC 5426), TCP (RFC 6587) or TLS (RFC 5425).
//!
//! Syslog has no acknowledgements, and a write succeeds even if the server has gone. So each batch
//! waits for the evidence that its transport has: an ICMP error, or TCP's acknowledgement.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use sbc_config::notify::{SyslogConfig, SyslogTransport};
use sbc_files::tls;
use sbc_stream::{Stream, Tls};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UdpSocket, lookup_host};
use tokio::time::{sleep, timeout};

use crate::format::syslog::{Originator, frame, line};
use crate::message::Message;

/// RFC 5426 §3.2: every receiver should take this size.
const DATAGRAM_BYTES_MAX: usize = 2_048;
/// RFC 5425 §4.3.1 recommends 8,192, but rsyslog's default limit is 8,096.
const FRAME_BYTES_MAX: usize = 8_000;
/// The wait for an ICMP error after a batch of datagrams. It also paces the batches.
const ICMP_WITHIN: Duration = Duration::from_millis(100);
/// The time, beyond that of connecting, in which a server that refuses a client closes.
const REFUSAL_WITHIN: Duration = Duration::from_millis(200);
const ACKNOWLEDGEMENT_POLL: Duration = Duration::from_millis(10);
const CLOSE_WITHIN: Duration = Duration::from_millis(200);

/// Sends a batch, and describes the evidence of its arrival. For TCP and TLS, it opens `connection`
/// if necessary, even for an empty batch. An error or a cancellation leaves no connection behind.
pub(crate) async fn send(
    config: &SyslogConfig,
    connection: &mut Option<Connection>,
    node: &str,
    messages: &[Arc<Message>],
) -> anyhow::Result<&'static str> {
    let originator = Originator { facility: config.facility, node, process: std::process::id() };
    let lines = |bytes_max| messages.iter().map(move |it| line(originator, it, bytes_max));
    if config.transport == SyslogTransport::Udp {
        let datagrams: Vec<String> = lines(DATAGRAM_BYTES_MAX).collect();
        send_datagrams(config, &datagrams).await?;
        return Ok("sent; UDP confirms nothing");
    }
    let frames: String = lines(FRAME_BYTES_MAX).map(|line| frame(&line)).collect();
    let mut open = match connection.take() {
        Some(open) => open,
        None => Connection::open(config).await?,
    };
    if !frames.is_empty() {
        open.write(frames.as_bytes()).await?;
    }
    *connection = Some(open);
    Ok("acknowledged by TCP")
}

/// Resolves the name for each batch, and tries its addresses until one does not refuse.
async fn send_datagrams(config: &SyslogConfig, datagrams: &[String]) -> io::Result<()> {
    let mut result = Err(io::Error::other("the name has no address"));
    let addresses: Vec<SocketAddr> = lookup_host((&*config.host, config.port)).await?.collect();
    for address in addresses {
        result = send_datagrams_to(address, datagrams).await;
        if result.is_ok() {
            break;
        }
    }
    result
}

async fn send_datagrams_to(address: SocketAddr, datagrams: &[String]) -> io::Result<()> {
    let socket = match address {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?,
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await?,
    };
    // Only a connected socket learns of ICMP errors.
    socket.connect(address).await?;
    for datagram in datagrams {
        socket.send(datagram.as_bytes()).await?;
    }
    sleep(ICMP_WITHIN).await;
    socket.take_error()?.map_or(Ok(()), Err)
}

/// A connection by TCP or TLS.
pub(crate) struct Connection {
    stream: Stream,
    /// A second descriptor of the socket, which TLS hides.
    socket: OwnedFd,
    /// The wait for a refusal of the first message; `None` once that has been written.
    refusal_within: Option<Duration>,
}

impl Connection {
    async fn open(config: &SyslogConfig) -> anyhow::Result<Connection> {
        let began = Instant::now();
        let tcp = sbc_stream::tcp(&config.host, config.port).await?;
        let socket = tcp.as_fd().try_clone_to_owned()?;
        let mut stream: Stream = Box::new(tcp);
        if let SyslogTransport::Tls { ca, identity } = &config.transport {
            let mut client = Tls::new(tls::authorities(ca.as_deref())?)?;
            if let Some((certificate, key)) = identity {
                client = client.showing(tls::certificates(certificate)?, tls::key(key)?)?;
            }
            stream = client.secure(stream, &config.host).await?;
        }
        // In TLS 1.3, the client's handshake ends before the server has judged its certificate.
        let refusal_within = began.elapsed() + REFUSAL_WITHIN;
        let mut connection = Connection { stream, socket, refusal_within: Some(refusal_within) };
        connection.stays_open(refusal_within).await?;
        Ok(connection)
    }

    /// Returns when the server's kernel has acknowledged all bytes.
    async fn write(&mut self, frames: &[u8]) -> anyhow::Result<()> {
        self.stream.write_all(frames).await?;
        self.stream.flush().await?;
        // A server that expects TLS closes a plain connection only after its first bytes.
        let first_wait = self.refusal_within.take().unwrap_or(ACKNOWLEDGEMENT_POLL);
        self.stays_open(first_wait).await?;
        while self.unacknowledged_bytes()? > 0 {
            self.stays_open(ACKNOWLEDGEMENT_POLL).await?;
        }
        Ok(())
    }

    fn unacknowledged_bytes(&self) -> io::Result<libc::c_int> {
        let mut bytes: libc::c_int = 0;
        // SAFETY: the descriptor is open, and for a socket this request (SIOCOUTQ) writes one `int`.
        let result =
            unsafe { libc::ioctl(self.socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
        if result < 0 { Err(io::Error::last_os_error()) } else { Ok(bytes) }
    }

    async fn stays_open(&mut self, time: Duration) -> anyhow::Result<()> {
        timeout(time, self.closed()).await.map_or(Ok(()), Err)
    }

    /// Waits until the server has closed the connection, and returns the reason. Cancel safe.
    pub(crate) async fn closed(&mut self) -> anyhow::Error {
        // A server sends no messages, so anything that arrives is discarded.
        let mut ignored = [0; 512];
        loop {
            match self.stream.read(&mut ignored).await {
                Ok(1..) => {}
                Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return error.into(),
                Ok(0) | Err(_) => return anyhow!("the server has closed the connection"),
            }
        }
    }

    /// RFC 5425 §4.4: the sender sends `close_notify`, and need not wait for the server's.
    pub(crate) async fn close(mut self) {
        // The connection ends either way.
        let _ = timeout(CLOSE_WITHIN, self.stream.shutdown()).await;
    }
}

#[cfg(test)]
mod tests {
    use sbc_config::notify::SyslogFacility;
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;
    use crate::message::samples::refusal;

    fn config(address: SocketAddr, transport: SyslogTransport) -> SyslogConfig {
        let (host, port) = (address.ip().to_string(), address.port());
        SyslogConfig { host, port, transport, facility: SyslogFacility::Daemon }
    }

    #[tokio::test]
    async fn a_server_that_closes_after_the_first_bytes_has_not_taken_them() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = config(listener.local_addr().unwrap(), SyslogTransport::Tcp);
        let mut connection = Connection::open(&config).await.unwrap();
        connection.refusal_within = Some(Duration::from_secs(600));
        let serving = async { listener.accept().await.unwrap().0.read_u8().await.unwrap() };
        let (written, first) = tokio::join!(connection.write(b"1 a"), serving);
        assert_eq!(first, b'1');
        assert!(written.is_err());
    }

    #[tokio::test]
    async fn bytes_that_only_our_own_buffer_has_taken_are_not_delivered() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(2_048).unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let config = config(socket.local_addr().unwrap(), SyslogTransport::Tcp);
        let _unread = socket.listen(1).unwrap();
        let mut connection = Connection::open(&config).await.unwrap();
        connection.refusal_within = None;
        let writing = connection.write(&[b'a'; 12_000]);
        assert!(timeout(5 * ACKNOWLEDGEMENT_POLL, writing).await.is_err());
        assert!(connection.unacknowledged_bytes().unwrap() > 0);
    }

    #[tokio::test]
    async fn each_datagram_has_one_message_rfc_5426_section_3_1() {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let config = config(server.local_addr().unwrap(), SyslogTransport::Udp);
        send(&config, &mut None, "n1", &[refusal("a"), refusal("b")].map(Arc::new)).await.unwrap();
        for subject in ["a", "b"] {
            let mut datagram = [0; 2_048];
            let length = server.recv(&mut datagram).await.unwrap();
            let text = str::from_utf8(&datagram[..length]).unwrap();
            assert!(text.starts_with("<30>1 "), "{text}");
            assert!(text.ends_with(&format!("subject=\"{subject}\" status=\"403\"")), "{text}");
        }
    }
}
