//! A bot that echoes the caller, and sends what a test tells it to. At the path `/closed` it answers 403.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use data_encoding::BASE64;
use media_dsp::{Decoder, Rate};
use media_types::AudioCodec;
use parking_lot::Mutex;
use sbc_tests::net::inside;
use sbc_tests::wait_for;
use serde_json::Value;
use tungstenite::handshake::server::{Request, Response};
use tungstenite::protocol::CloseFrame;
use tungstenite::{Error, Message, WebSocket, http};

use crate::codecs::LONG;
use crate::codecs::ear::{FrameContent, has_tone, hear};

const POLL: Duration = Duration::from_millis(10);

/// Listens until it is dropped.
pub(crate) struct Server(Arc<Shared>);

#[derive(Default)]
struct Shared {
    connections: Mutex<Vec<Arc<Connection>>>,
    is_stopped: AtomicBool,
}

#[derive(Default)]
pub(crate) struct Connection {
    /// All messages but the audio.
    events: Mutex<Vec<Value>>,
    /// The frames of each track, judged by their tone.
    audio: Mutex<BTreeMap<String, Vec<FrameContent>>>,
    unsent: Mutex<Vec<Message>>,
    close_code: Mutex<Option<u16>>,
}

impl Server {
    pub(crate) fn start(ns: &str, address: &'static str) -> Server {
        let listener = inside(ns, move || TcpListener::bind(address).expect("a port"));
        listener.set_nonblocking(true).expect("a listener");
        let server = Server(Arc::default());
        let shared = Arc::clone(&server.0);
        std::thread::spawn(move || {
            while !shared.is_stopped.load(Ordering::Relaxed) {
                let Ok((stream, _)) = listener.accept() else {
                    std::thread::sleep(POLL);
                    continue;
                };
                let shared = Arc::clone(&shared);
                std::thread::spawn(move || shared.serve(stream));
            }
        });
        server
    }

    /// The oldest connection that no test has taken.
    pub(crate) fn next(&self) -> Arc<Connection> {
        wait_for("a WebSocket", LONG, || {
            let mut connections = self.0.connections.lock();
            (!connections.is_empty()).then(|| connections.remove(0))
        })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Ordering::Relaxed);
    }
}

impl Shared {
    fn serve(&self, stream: TcpStream) {
        if self.is_stopped.load(Ordering::Relaxed) {
            return;
        }
        let admit = |request: &Request, response: Response| match request.uri().path() {
            "/closed" => Err(http::Response::builder().status(403).body(None).expect("a response")),
            _ => Ok(response),
        };
        let Ok(mut socket) = tungstenite::accept_hdr(stream, admit) else { return };
        socket.get_ref().set_read_timeout(Some(POLL)).expect("a timeout");
        let connection = Arc::<Connection>::default();
        self.connections.lock().push(Arc::clone(&connection));
        while connection.turn(&mut socket).is_some() {
            if self.is_stopped.load(Ordering::Relaxed) {
                return;
            }
        }
    }
}

impl Connection {
    /// `None` at the end of the connection.
    fn turn(&self, socket: &mut WebSocket<TcpStream>) -> Option<()> {
        for message in std::mem::take(&mut *self.unsent.lock()) {
            socket.send(message).ok()?;
        }
        match socket.read() {
            Ok(Message::Text(text)) => {
                let event: Value = serde_json::from_str(&text).expect("JSON");
                if event["event"] != "media" {
                    self.events.lock().push(event);
                } else if socket.can_write() {
                    self.note_audio(&event["media"]);
                    socket.send(Message::Text(text)).ok()?;
                }
            }
            Ok(Message::Close(frame)) => *self.close_code.lock() = frame.map(|it| it.code.into()),
            Ok(_) => {}
            Err(Error::Io(error)) if error.kind() == ErrorKind::WouldBlock => {}
            Err(_) => return None,
        }
        Some(())
    }

    fn note_audio(&self, media: &Value) {
        let text = |key: &str| media[key].as_str().expect("a text");
        let frame = BASE64.decode(text("payload").as_bytes()).expect("base64");
        let mut samples = Vec::new();
        Decoder::new(AudioCodec::Pcmu, Rate::Narrow).decode(&frame, &mut samples).expect("µ-law");
        self.audio.lock().entry(text("track").to_owned()).or_default().push(hear(&samples));
    }

    pub(super) fn wait_hears(&self, track: &str, hz: u32) {
        wait_for(track, LONG, || has_tone(self.audio.lock().get(track)?, hz).then_some(()));
    }

    pub(super) fn send(&self, message: &Value) {
        self.unsent.lock().push(Message::text(message.to_string()));
    }

    pub(crate) fn hang_up(&self) {
        self.unsent
            .lock()
            .push(Message::Close(Some(CloseFrame { code: 1_000.into(), reason: "".into() })));
    }

    /// The contents of the events of this name so far.
    pub(super) fn events(&self, name: &str) -> Vec<Value> {
        let events = self.events.lock();
        events
            .iter()
            .filter(|event| event["event"] == name)
            .map(|event| event[name].clone())
            .collect()
    }

    pub(super) fn first(&self, name: &str) -> Value {
        wait_for(name, LONG, || self.events(name).into_iter().next())
    }

    pub(super) fn close_code(&self) -> u16 {
        wait_for("the close frame", LONG, || *self.close_code.lock())
    }
}
