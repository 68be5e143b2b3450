//! The signalling sockets of a phone. None of them blocks, and a connection is opened when a message
//! needs one.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection};
use sbc_tests::net::{inside, socket_in};
use socket2::{Domain, Socket, Type};

use crate::message::Message;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    Udp,
    Tcp,
    Tls,
}

impl Protocol {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Protocol::Udp => "udp",
            Protocol::Tcp => "tcp",
            Protocol::Tls => "tls",
        }
    }

    /// The port of nodes and phones alike.
    pub(crate) fn port(self) -> u16 {
        if self == Protocol::Tls { 5061 } else { 5060 }
    }
}

pub(crate) struct Transport {
    pub(crate) protocol: Protocol,
    pub(crate) local: SocketAddr,
    ns: String,
    socket: UdpSocket,
    listener: TcpListener,
    connections: Vec<Connection>,
    /// The number of connections that have ended. Messages on them may be lost.
    pub(crate) closed: u64,
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

impl Transport {
    /// `dir` has the certificates.
    pub(crate) fn new(ns: &str, host: &str, protocol: Protocol, dir: &Path) -> Transport {
        let local = SocketAddr::new(host.parse().expect("an address"), protocol.port());
        let socket = socket_in(ns, &local.to_string());
        socket.set_nonblocking(true).expect("non-blocking");
        let listener = inside(ns, move || TcpListener::bind(local)).expect("a listener");
        listener.set_nonblocking(true).expect("non-blocking");
        let (client, server) = tls_configs(dir).expect("the settings of TLS");
        let (client, server) = (Arc::new(client), Arc::new(server));
        let ns = ns.to_owned();
        Transport {
            protocol,
            local,
            ns,
            socket,
            listener,
            connections: Vec::new(),
            closed: 0,
            client,
            server,
        }
    }

    pub(crate) fn send(&mut self, text: &str, to: IpAddr) {
        let to = SocketAddr::new(to, self.protocol.port());
        if self.protocol == Protocol::Udp {
            // No node may have the address at the moment.
            drop(self.socket.send_to(text.as_bytes(), to));
            return;
        }
        if self.connections.iter().all(|connection| connection.peer != to.ip()) {
            let connection = self.connect(to);
            self.connections.push(connection);
        }
        // Older connections may lead to a node that no longer has the address.
        let newest = self.connections.iter_mut().rfind(|connection| connection.peer == to.ip());
        newest.expect("a connection").unsent.extend(text.as_bytes());
    }

    fn connect(&self, to: SocketAddr) -> Connection {
        let socket =
            inside(&self.ns, || Socket::new(Domain::IPV4, Type::STREAM, None)).expect("a socket");
        socket.bind(&SocketAddr::new(self.local.ip(), 0).into()).expect("the phone's address");
        socket.set_nonblocking(true).expect("non-blocking");
        // The first read or write shows the result.
        drop(socket.connect(&to.into()));
        let tls = (self.protocol == Protocol::Tls).then(|| {
            ClientConnection::new(Arc::clone(&self.client), to.ip().into()).expect("TLS").into()
        });
        Connection::new(socket.into(), to.ip(), tls)
    }

    /// Sends what waits, and returns the messages that have come, each with its source.
    pub(crate) fn poll(&mut self) -> Vec<(Message, IpAddr)> {
        let mut messages = Vec::new();
        let mut datagram = [0; 4_096];
        while let Ok((length, from)) = self.socket.recv_from(&mut datagram) {
            messages
                .extend(Message::take(&mut datagram[..length].to_vec()).map(|m| (m, from.ip())));
        }
        while let Ok((stream, from)) = self.listener.accept() {
            stream.set_nonblocking(true).expect("non-blocking");
            let tls = (self.protocol == Protocol::Tls)
                .then(|| ServerConnection::new(Arc::clone(&self.server)).expect("TLS").into());
            self.connections.push(Connection::new(stream, from.ip(), tls));
        }
        self.connections.retain_mut(|connection| {
            let is_open = connection.exchange().is_ok();
            while let Some(message) = Message::take(&mut connection.received) {
                messages.push((message, connection.peer));
            }
            self.closed += u64::from(!is_open);
            is_open
        });
        messages
    }
}

fn tls_configs(dir: &Path) -> Result<(ClientConfig, ServerConfig), Box<dyn std::error::Error>> {
    let provider = sbc_tests::authority::provider();
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(dir.join("ca.pem"))?)?;
    let client = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let chain = vec![CertificateDer::from_pem_file(dir.join("tls.pem"))?];
    let server = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, PrivateKeyDer::from_pem_file(dir.join("tls.key"))?)?;
    Ok((client, server))
}

struct Connection {
    stream: TcpStream,
    peer: IpAddr,
    tls: Option<rustls::Connection>,
    unsent: Vec<u8>,
    received: Vec<u8>,
}

impl Connection {
    fn new(stream: TcpStream, peer: IpAddr, tls: Option<rustls::Connection>) -> Connection {
        Connection { stream, peer, tls, unsent: Vec::new(), received: Vec::new() }
    }

    /// Writes and reads as far as the socket allows. An error means that the connection has ended.
    fn exchange(&mut self) -> io::Result<()> {
        let Some(tls) = &mut self.tls else {
            if !self.unsent.is_empty() {
                let written = unless_blocked(self.stream.write(&self.unsent))?;
                self.unsent.drain(..written.unwrap_or(0));
            }
            return still_open(self.stream.read_to_end(&mut self.received));
        };
        tls.writer().write_all(&std::mem::take(&mut self.unsent))?;
        while tls.wants_write() && unless_blocked(tls.write_tls(&mut self.stream))?.is_some() {}
        unless_blocked(tls.read_tls(&mut self.stream))?;
        tls.process_new_packets().map_err(io::Error::other)?;
        still_open(tls.reader().read_to_end(&mut self.received))
    }
}

fn unless_blocked<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
        Err(error) => Err(error),
    }
}

/// Judges the result of `read_to_end`, which succeeds only at the end of the stream.
fn still_open(read: io::Result<usize>) -> io::Result<()> {
    match unless_blocked(read)? {
        Some(_) => Err(ErrorKind::UnexpectedEof.into()),
        None => Ok(()),
    }
}
