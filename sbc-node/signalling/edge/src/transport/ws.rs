//! The server side of SIP over WebSocket (RFC 7118): handshake, frames and pings, without a socket.
//! The protocol comes from tungstenite, which works on a stream in memory here.

use std::collections::VecDeque;
use std::io::{self, Cursor, Read, Write};
use std::sync::Arc;

use bytes::Bytes;
use sbc_contract::sip::Limits;
use tungstenite::handshake::MidHandshake;
use tungstenite::handshake::server::{Callback, ErrorResponse, Request, Response, ServerHandshake};
use tungstenite::http::{HeaderValue, StatusCode};
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::OpCode;
use tungstenite::protocol::{Message, WebSocket, WebSocketConfig};
use tungstenite::{Error, HandshakeError};

/// The subprotocol of SIP (RFC 7118 §4).
const SUBPROTOCOL: &str = "sip";
const PROTOCOL_HEADER: &str = "Sec-WebSocket-Protocol";
/// Extra space in the write buffer for control frames.
const SLACK_BYTES: usize = 64 * 1024;

/// An event from a WebSocket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WsFrame {
    /// A complete SIP message (RFC 7118 §5).
    Message(Bytes),
    /// CRLF CRLF in a frame of its own (RFC 5626 §3.5.1), which needs an answer.
    Ping,
    /// Any other sign of life, which needs no answer.
    Alive,
}

/// The reason why a WebSocket ends.
#[derive(Debug, thiserror::Error)]
pub enum WsError {
    #[error("the handshake was refused: {0}")]
    Refused(&'static str),
    #[error("bad handshake: {0}")]
    Handshake(Error),
    #[error("closed by the peer")]
    Closed,
    #[error(transparent)]
    Protocol(Error),
}

/// The policy for new WebSockets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// Allowed origins of web pages; empty allows any. A client without an Origin header is not
    /// a browser and is allowed.
    pub origins: Vec<Box<str>>,
}

/// The received and the outgoing bytes.
#[derive(Debug, Default)]
struct Memory {
    input: VecDeque<u8>,
    output: Vec<u8>,
}

impl Read for Memory {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.input.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.input.read(buffer)
    }
}

impl Write for Memory {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.output.extend_from_slice(data);
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Checks the request of a handshake.
struct Check(Arc<Rules>);

impl Callback for Check {
    fn on_request(
        self,
        request: &Request,
        mut answer: Response,
    ) -> Result<Response, ErrorResponse> {
        let refuse = |status, text: &str| {
            let mut refusal = ErrorResponse::new(Some(text.to_owned()));
            *refusal.status_mut() = status;
            refusal
        };
        let offered = request.headers().get_all(PROTOCOL_HEADER);
        let sip = offered
            .iter()
            .filter_map(|v| v.to_str().ok())
            .any(|v| v.split(',').any(|token| token.trim().eq_ignore_ascii_case(SUBPROTOCOL)));
        if !sip {
            return Err(refuse(StatusCode::BAD_REQUEST, "Sec-WebSocket-Protocol: sip is wanted\n"));
        }
        let origin = request.headers().get("Origin").map(|o| o.to_str().unwrap_or(""));
        let is_allowed = |origin: &str| {
            let all = &self.0.origins;
            all.is_empty() || all.iter().any(|o| o.eq_ignore_ascii_case(origin))
        };
        if origin.is_some_and(|o| !is_allowed(o)) {
            return Err(refuse(StatusCode::FORBIDDEN, "this origin is not allowed\n"));
        }
        answer.headers_mut().insert(PROTOCOL_HEADER, HeaderValue::from_static(SUBPROTOCOL));
        Ok(answer)
    }
}

enum State {
    Handshake(Box<MidHandshake<ServerHandshake<Memory, Check>>>),
    Open(Box<WebSocket<Memory>>),
    /// The connection has ended; holds the bytes that are still to be sent.
    Over(Vec<u8>),
}

/// Counts the bytes of the incomplete message in what has arrived, which the library does not
/// report. A control frame between two fragments changes nothing.
#[derive(Debug, Default)]
struct Unfinished {
    /// The header of the frame that arrives now, as long as it is incomplete.
    head: Vec<u8>,
    header: FrameHeader,
    /// Payload bytes of the frame that are still missing.
    left: u64,
    /// Bytes of the frame that have arrived.
    frame: usize,
    /// Bytes of the fragments before it.
    fragments: usize,
}

impl Unfinished {
    fn bytes(&self) -> usize {
        self.fragments + self.frame
    }

    fn add(&mut self, mut data: &[u8]) {
        while let Some((first, rest)) = data.split_first() {
            if self.left > 0 {
                let count = usize::try_from(self.left).unwrap_or(usize::MAX).min(data.len());
                self.left -= u64::try_from(count).unwrap_or(0);
                self.frame += count;
                data = data.get(count..).unwrap_or_default();
            } else {
                self.head.push(*first);
                self.frame += 1;
                data = rest;
                match FrameHeader::parse(&mut Cursor::new(&self.head)) {
                    Ok(Some((header, length))) => (self.header, self.left) = (header, length),
                    Ok(None) => continue,
                    // The library ends the connection for this frame.
                    Err(_) => return,
                }
                self.head.clear();
            }
            if self.left == 0 {
                self.end_frame();
            }
        }
    }

    fn end_frame(&mut self) {
        let bytes = std::mem::take(&mut self.frame);
        if matches!(self.header.opcode, OpCode::Data(_)) {
            self.fragments = if self.header.is_final { 0 } else { self.fragments + bytes };
        }
    }
}

/// One WebSocket.
pub struct Ws {
    state: State,
    /// Bytes received of the handshake.
    handshake_bytes: usize,
    unfinished: Unfinished,
}

impl Ws {
    pub fn new(rules: Arc<Rules>, limits: &Limits) -> Ws {
        let message = limits.head_bytes_max + limits.body_bytes_max;
        let config = WebSocketConfig::default()
            .read_buffer_size(4 * 1024)
            .write_buffer_size(0)
            .max_write_buffer_size(message + SLACK_BYTES)
            .max_message_size(Some(message))
            .max_frame_size(Some(message));
        let handshake = ServerHandshake::start(Memory::default(), Check(rules), Some(config));
        let state = State::Handshake(Box::new(handshake));
        Ws { state, handshake_bytes: 0, unfinished: Unfinished::default() }
    }

    /// Whether the handshake is complete.
    pub fn is_open(&self) -> bool {
        matches!(self.state, State::Open(_))
    }

    /// Whether a message or the handshake is incomplete.
    pub fn partial(&self) -> bool {
        self.unfinished() > 0 || matches!(self.state, State::Handshake(_))
    }

    /// The number of bytes of the incomplete handshake or message.
    pub fn unfinished(&self) -> usize {
        self.handshake_bytes + self.unfinished.bytes()
    }

    /// Handles received bytes and gives the frames to `each`.
    ///
    /// # Errors
    /// The connection must end; [`take_output`](Self::take_output) has the last bytes for the peer.
    pub fn receive(&mut self, data: &[u8], each: &mut dyn FnMut(WsFrame)) -> Result<(), WsError> {
        match &mut self.state {
            State::Handshake(handshake) => {
                handshake.get_mut().get_mut().input.extend(data);
                self.handshake_bytes += data.len();
                self.continue_handshake()?;
            }
            State::Open(open) => {
                open.get_mut().input.extend(data);
                self.unfinished.add(data);
            }
            State::Over(_) => return Err(WsError::Closed),
        }
        let State::Open(open) = &mut self.state else { return Ok(()) };
        loop {
            let message = match open.read() {
                Ok(message) => message,
                Err(Error::Io(e)) if e.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(self.over(error)),
            };
            let data = match message {
                Message::Text(text) => Bytes::from(text),
                Message::Binary(data) => data,
                // The library queues the answer to a ping and sends it with the next read.
                Message::Ping(_) | Message::Pong(_) => {
                    each(WsFrame::Alive);
                    continue;
                }
                Message::Close(_) | Message::Frame(_) => continue,
            };
            let blank = data.iter().all(|b| matches!(b, b'\r' | b'\n'));
            each(match blank {
                true if data.len() >= 4 => WsFrame::Ping,
                true => WsFrame::Alive,
                false => WsFrame::Message(data),
            });
        }
    }

    fn continue_handshake(&mut self) -> Result<(), WsError> {
        let State::Handshake(_) = &self.state else { return Ok(()) };
        let State::Handshake(handshake) =
            std::mem::replace(&mut self.state, State::Over(Vec::new()))
        else {
            return Ok(());
        };
        match handshake.handshake() {
            Ok(open) => {
                self.handshake_bytes = 0;
                self.unfinished.add(&open.get_ref().input.iter().copied().collect::<Vec<u8>>());
                self.state = State::Open(Box::new(open));
                Ok(())
            }
            Err(HandshakeError::Interrupted(handshake)) => {
                self.state = State::Handshake(Box::new(handshake));
                Ok(())
            }
            Err(HandshakeError::Failure(Error::Http(answer))) => {
                self.state = State::Over(refusal(answer.status(), answer.body().as_deref()));
                Err(WsError::Refused("origin or subprotocol"))
            }
            Err(HandshakeError::Failure(error)) => {
                self.state = State::Over(refusal(StatusCode::BAD_REQUEST, None));
                Err(WsError::Handshake(error))
            }
        }
    }

    fn over(&mut self, error: Error) -> WsError {
        match error {
            Error::ConnectionClosed | Error::AlreadyClosed => WsError::Closed,
            error => {
                if let State::Open(open) = &mut self.state {
                    // Send a close frame to a peer that broke the protocol (RFC 6455 §7.1.7), if it
                    // still listens.
                    let _ = open.close(None);
                    let _ = open.flush();
                }
                WsError::Protocol(error)
            }
        }
    }

    /// Sends one SIP message as a frame: as text if it is UTF-8, otherwise as binary.
    pub fn send(&mut self, data: &Bytes) -> Result<(), WsError> {
        let State::Open(open) = &mut self.state else { return Err(WsError::Closed) };
        let message = match std::str::from_utf8(data) {
            Ok(text) => Message::text(text),
            Err(_) => Message::binary(data.clone()),
        };
        open.send(message).map_err(WsError::Protocol)
    }

    /// Sends a ping to check that the peer is alive (RFC 6455 §5.5.2).
    pub fn ping(&mut self) {
        if let State::Open(open) = &mut self.state {
            // If this fails, the missing answer will close the connection.
            let _ = open.send(Message::Ping(Bytes::new()));
        }
    }

    /// Takes the bytes that must be sent to the peer.
    pub fn take_output(&mut self) -> Bytes {
        Bytes::from(match &mut self.state {
            State::Handshake(handshake) => {
                std::mem::take(&mut handshake.get_mut().get_mut().output)
            }
            State::Open(open) => std::mem::take(&mut open.get_mut().output),
            State::Over(rest) => std::mem::take(rest),
        })
    }
}

/// The HTTP response to a refused handshake.
fn refusal(status: StatusCode, body: Option<&[u8]>) -> Vec<u8> {
    let body = body.unwrap_or_default();
    let mut answer = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {}\r\n\
         Connection: close\r\n\r\n",
        body.len()
    )
    .into_bytes();
    answer.extend_from_slice(body);
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(protocol: &str, extra: &str) -> String {
        format!(
            "GET / HTTP/1.1\r\nHost: sbc\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
             Sec-WebSocket-Protocol: {protocol}\r\n{extra}\r\n"
        )
    }

    fn ws(origins: &[&str]) -> Ws {
        let origins = origins.iter().map(|o| (*o).into()).collect();
        Ws::new(Arc::new(Rules { origins }), &Limits::default())
    }

    fn take(ws: &mut Ws, data: &[u8]) -> (Vec<WsFrame>, Result<(), String>) {
        let mut frames = Vec::new();
        let result = ws.receive(data, &mut |f| frames.push(f));
        (frames, result.map_err(|e| e.to_string()))
    }

    /// A client's frame, masked with zeros.
    fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
        let length = u8::try_from(payload.len()).unwrap();
        assert!(length < 126);
        [&[first, 0x80 | length, 0, 0, 0, 0], payload].concat()
    }

    fn open() -> Ws {
        let mut ws = ws(&[]);
        assert_eq!(take(&mut ws, hello("sip", "").as_bytes()), (Vec::new(), Ok(())));
        let answer = String::from_utf8(ws.take_output().to_vec()).unwrap();
        assert!(answer.starts_with("HTTP/1.1 101 Switching Protocols\r\n"), "{answer}");
        // RFC 6455 §1.3: the answer to the sample nonce.
        assert!(answer.contains("s3pPLMBiTxaQ9kYGzzhZRbK+xOo="), "{answer}");
        assert!(answer.to_ascii_lowercase().contains("sec-websocket-protocol: sip\r\n"));
        ws
    }

    #[test]
    fn rfc7118_a_handshake_in_pieces_opens() {
        let mut ws = ws(&[]);
        for byte in hello("xmpp, SIP", "Origin: https://any.example\r\n").as_bytes().chunks(40) {
            assert_eq!(take(&mut ws, byte), (Vec::new(), Ok(())));
        }
        assert!(ws.is_open() && !ws.partial());
    }

    #[test]
    fn rfc7118_a_handshake_without_the_subprotocol_or_from_another_origin_is_refused() {
        for (ws, hello, status) in [
            (ws(&[]), hello("xmpp", ""), "400"),
            (
                ws(&["https://phone.example"]),
                hello("sip", "Origin: https://evil.example\r\n"),
                "403",
            ),
            (ws(&[]), "GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_owned(), "400"),
            (ws(&[]), "GET nonsense\r\n\r\n".to_owned(), "400"),
        ] {
            let mut ws = ws;
            assert!(take(&mut ws, hello.as_bytes()).1.is_err());
            let answer = String::from_utf8(ws.take_output().to_vec()).unwrap();
            assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{answer}");
        }
        let mut listed = ws(&["https://phone.example"]);
        let hello = hello("sip", "Origin: https://phone.example\r\n");
        assert_eq!(take(&mut listed, hello.as_bytes()).1, Ok(()));
        assert!(listed.is_open());
    }

    #[test]
    fn frames_become_messages_and_pings_are_answered() {
        let mut ws = open();
        let two = [frame(0x81, b"OPTIONS one"), frame(0x82, &[0xff, 1])].concat();
        let (frames, result) = take(&mut ws, &two);
        assert_eq!(result, Ok(()));
        let message = |data: &'static [u8]| WsFrame::Message(Bytes::from_static(data));
        assert_eq!(frames, [message(b"OPTIONS one"), message(&[0xff, 1])]);
        // A message in two frames.
        let (first, rest) = (frame(0x01, b"OPT"), frame(0x80, b"IONS"));
        assert_eq!(take(&mut ws, &first).0, []);
        assert!(ws.partial());
        assert_eq!(take(&mut ws, &rest).0, [message(b"OPTIONS")]);
        assert!(!ws.partial());
        assert_eq!(take(&mut ws, &frame(0x89, b"x")).0, [WsFrame::Alive]);
        assert_eq!(&ws.take_output()[..], [0x8a, 1, b'x']);
        assert_eq!(take(&mut ws, &frame(0x81, b"\r\n\r\n")).0, [WsFrame::Ping]);
        ws.send(&Bytes::from_static(b"SIP/2.0 200 OK")).unwrap();
        assert_eq!(&ws.take_output()[..2], [0x81, 14]);
        ws.ping();
        assert_eq!(&ws.take_output()[..], [0x89, 0]);
    }

    #[test]
    fn rfc6455_5_4_a_ping_between_two_fragments_does_not_end_the_message() {
        let mut ws = open();
        let first = frame(0x01, &[b'x'; 100]);
        assert_eq!(take(&mut ws, &first).0, []);
        assert_eq!(take(&mut ws, &frame(0x89, b"")).0, [WsFrame::Alive]);
        assert_eq!((ws.partial(), ws.unfinished()), (true, first.len()));
        // The last fragment, and the first bytes of the next message in the same read.
        let next = frame(0x81, &[b'y'; 125]);
        let (begin, rest) = next.split_at(3);
        assert_eq!(take(&mut ws, &[&frame(0x80, b"x"), begin].concat()).0.len(), 1);
        assert_eq!((ws.partial(), ws.unfinished()), (true, 3));
        for byte in rest {
            assert!(ws.partial());
            take(&mut ws, &[*byte]).1.expect("a good frame");
        }
        assert_eq!((ws.partial(), ws.unfinished()), (false, 0));
        // Longer lengths have longer headers.
        for length in [126_u16, 2_000] {
            let long = [&[0x81, 0xfe][..], &length.to_be_bytes(), &[0; 4]].concat();
            take(&mut ws, &long).1.expect("a good header");
            assert_eq!(ws.unfinished(), 8);
            let frames = take(&mut ws, &vec![b'z'; usize::from(length)]).0;
            assert_eq!((frames.len(), ws.unfinished()), (1, 0));
        }
    }

    #[test]
    fn rfc6455_broken_frames_end_the_connection_with_a_close() {
        for bad in [
            // No mask, reserved bits, an unknown opcode, too long, invalid text.
            vec![0x81, 1, b'x'],
            frame(0xf1, b"x"),
            frame(0x83, b"x"),
            [&[0x81, 0xff][..], &[0x7f; 8], &[0; 4]].concat(),
            frame(0x81, &[0xff, 0xfe]),
        ] {
            let mut ws = open();
            assert!(take(&mut ws, &bad).1.is_err(), "{bad:?}");
        }
        let mut ws = open();
        let (frames, result) = take(&mut ws, &frame(0x88, &[]));
        assert_eq!((frames.len(), result), (0, Err("closed by the peer".to_owned())));
        assert_eq!(&ws.take_output()[..], [0x88, 0]);
    }
}
