//! A phone that connects over TCP, TLS, WebSocket or secure WebSocket, with each
//! message controlled by the test.

use std::io::{Read, Write};
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use sbc_kit::again;
use sbc_kit::certificates::{Authority, for_names};
use sbc_kit::message::{read_message, response};
use sbc_tests::net::stream_in;
use tempfile::TempDir;
use tungstenite::client::IntoClientRequest;
use tungstenite::{Message, WebSocket};

use crate::shared::{LONG, Shared};

/// The transport of a phone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Over {
    Tcp,
    Tls,
    Ws,
    Wss,
}

impl Over {
    fn port(self) -> u16 {
        match self {
            Over::Tcp | Over::Ws => 5060,
            Over::Tls | Over::Wss => 5061,
        }
    }

    fn via(self) -> &'static str {
        match self {
            Over::Tcp => "TCP 192.168.1.5:5060",
            Over::Tls => "TLS 192.168.1.5:5061",
            // RFC 7118 §5: a browser knows no address of its own.
            Over::Ws => "WS df7jal23ls0d.invalid",
            Over::Wss => "WSS df7jal23ls0d.invalid",
        }
    }

    /// The phone's Contact, which requests to it must name.
    pub(crate) fn contact(self) -> &'static str {
        match self {
            Over::Tcp => "sip:alice@192.168.1.5:5060;transport=tcp",
            Over::Tls => "sip:alice@192.168.1.5:5061;transport=tls",
            Over::Ws | Over::Wss => "sip:alice@df7jal23ls0d.invalid;transport=ws",
        }
    }
}

/// Writes a certificate for all three nodes and its key; returns the certificate to trust.
pub(crate) fn certify(dir: &TempDir) -> CertificateDer<'static> {
    let authority = Authority::default();
    authority.issue(&for_names(&["10.1.0.11", "10.1.0.12", "10.1.0.13"])).write(dir.path(), "sbc");
    authority.issuer.der().clone()
}

trait Stream: Read + Write + Send {}
impl<T: Read + Write + Send> Stream for T {}

enum Line {
    Stream { stream: Box<dyn Stream>, read: Vec<u8> },
    Web(Box<WebSocket<Box<dyn Stream>>>),
}

/// A phone and its connection.
pub(crate) struct Phone {
    line: Line,
    over: Over,
    /// A request of a call that has overtaken the response to a REGISTER.
    early: Option<String>,
}

impl Phone {
    /// Registers a phone over TCP at the node with this address.
    pub(crate) fn register(shared: &Shared, node: &str) -> Phone {
        Phone::register_over(shared, node, Over::Tcp, 1)
    }

    /// Registers a browser in a namespace over WebSocket.
    pub(crate) fn register_by_web(ns: &str, node: &str) -> Phone {
        let line = connect(ns, None, node, Over::Ws);
        Phone { line, over: Over::Ws, early: None }.registered(1)
    }

    /// Registers a phone over another transport, with the given CSeq.
    pub(crate) fn register_over(shared: &Shared, node: &str, over: Over, cseq: u32) -> Phone {
        Phone::open(shared, node, over).registered(cseq)
    }

    fn registered(self, cseq: u32) -> Phone {
        let over = self.over;
        let mut phone = self;
        let (via, contact) = (over.via(), over.contact());
        phone.send(&format!(
            "REGISTER sip:example.com SIP/2.0\r\n\
             Via: SIP/2.0/{via};branch=z9hG4bKreg{cseq};rport\r\n\
             From: <sip:alice@example.com>;tag=r1\r\nTo: <sip:alice@example.com>\r\n\
             Call-ID: reg-1\r\nCSeq: {cseq} REGISTER\r\nMax-Forwards: 70\r\n\
             Contact: <{contact}>;expires=600\r\n\
             Content-Length: 0\r\n\r\n"
        ));
        let mut answer = phone.next();
        // The node with the call may learn of the new contact before this one has its commit.
        // It may repeat the ACK of the first INVITE before its request.
        if answer.starts_with("ACK ") {
            answer = phone.next();
        }
        if !answer.starts_with("SIP/2.0 ") {
            let request = std::mem::replace(&mut answer, phone.next());
            phone.early = Some(request);
        }
        assert!(answer.starts_with("SIP/2.0 200 "), "{answer}");
        phone
    }

    /// Connects a phone without sending anything.
    pub(crate) fn open(shared: &Shared, node: &str, over: Over) -> Phone {
        let ns = shared.net.ns("out");
        Phone { line: connect(&ns, shared.authority.as_ref(), node, over), over, early: None }
    }

    pub(crate) fn send(&mut self, text: &str) {
        match &mut self.line {
            Line::Stream { stream, .. } => stream.write_all(text.as_bytes()).expect("send"),
            Line::Web(socket) => socket.send(Message::text(text)).expect("send"),
        }
    }

    /// Reads the next complete message.
    pub(crate) fn next(&mut self) -> String {
        if let Some(request) = self.early.take() {
            return request;
        }
        let (stream, read) = match &mut self.line {
            Line::Stream { stream, read } => (stream, read),
            Line::Web(socket) => loop {
                let read = again(|| match socket.read() {
                    Err(tungstenite::Error::Io(error)) => Err(error),
                    other => other.map_err(std::io::Error::other),
                });
                match read.expect("a message in time") {
                    Message::Text(text) => return text.as_str().to_owned(),
                    Message::Binary(bytes) => return String::from_utf8_lossy(&bytes).into_owned(),
                    Message::Ping(_) | Message::Pong(_) => {}
                    other => panic!("{other:?}"),
                }
            },
        };
        read_message(stream, read).expect("a message in time")
    }

    pub(crate) fn answer(&mut self, request: &str, body: &str) {
        self.send(&response(request, "200 OK", "phone").contact(self.over.contact()).sdp(body));
    }
}

fn connect(ns: &str, authority: Option<&CertificateDer<'static>>, node: &str, over: Over) -> Line {
    let tcp = stream_in(ns, &format!("{node}:{}", over.port()));
    tcp.set_read_timeout(Some(LONG)).expect("timeout");
    let stream: Box<dyn Stream> = match over {
        Over::Tcp | Over::Ws => Box::new(tcp),
        Over::Tls | Over::Wss => {
            let mut roots = rustls::RootCertStore::empty();
            let authority = authority.expect("a bed with certificates");
            roots.add(authority.clone()).expect("an authority");
            let provider = sbc_tests::authority::provider();
            let config = ClientConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .expect("TLS")
                .with_root_certificates(roots)
                .with_no_client_auth();
            let name = ServerName::try_from(node.to_owned()).expect("a name");
            let tls = ClientConnection::new(Arc::new(config), name).expect("TLS");
            Box::new(StreamOwned::new(tls, tcp))
        }
    };
    match over {
        Over::Tcp | Over::Tls => Line::Stream { stream, read: Vec::new() },
        Over::Ws | Over::Wss => {
            let url = format!("ws://{node}:{}/", over.port());
            let mut request = url.into_client_request().expect("a request");
            let sip = "sip".parse().expect("a value");
            request.headers_mut().insert("Sec-WebSocket-Protocol", sip);
            let socket = tungstenite::client(request, stream);
            let (socket, _) = socket.unwrap_or_else(|e| panic!("WebSocket with {node}: {e}"));
            Line::Web(Box::new(socket))
        }
    }
}
