//! The messages of Twilio's Media Streams, and the two that we add: `transfer` and `keys`.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use serde::Deserialize;
use serde_json::{Value, json};

/// The names and values that a bot gets with `start`, or adds to a transfer.
pub(crate) type Parameters = BTreeMap<String, String>;

/// The part that a bot has in a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It talks with the caller.
    Party,
    /// It gets the audio of the caller and of the callee.
    Listener,
}

impl Role {
    pub(crate) fn tracks(self) -> &'static [&'static str] {
        match self {
            Role::Party => &TRACKS[..1],
            Role::Listener => &TRACKS,
        }
    }
}

const TRACKS: [&str; 2] = ["inbound", "outbound"];

/// A message of a bot.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// µ-law at 8 kHz.
    Audio(Vec<u8>),
    Mark(String),
    Clear,
    Transfer {
        to: String,
        headers: Parameters,
    },
    Keys(String),
}

#[derive(Deserialize)]
struct Envelope {
    event: String,
    media: Option<Media>,
    mark: Option<Mark>,
    to: Option<String>,
    #[serde(default)]
    headers: Parameters,
    keys: Option<String>,
}

#[derive(Deserialize)]
struct Media {
    payload: String,
}

#[derive(Deserialize)]
struct Mark {
    name: String,
}

/// Reads a message. The error is the cause in words, and quotes nothing.
pub(crate) fn read(text: &str) -> Result<Order, &'static str> {
    let envelope: Envelope = serde_json::from_str(text).map_err(|error| match error.is_data() {
        true => "a field is missing or has the wrong type",
        false => "it is not JSON",
    })?;
    match envelope.event.as_str() {
        "media" => {
            let payload = envelope.media.ok_or("media has no media.payload")?.payload;
            let audio = BASE64.decode(payload.as_bytes()).map_err(|_| "the audio is not base64")?;
            Ok(Order::Audio(audio))
        }
        "mark" => Ok(Order::Mark(envelope.mark.ok_or("mark has no mark.name")?.name)),
        "clear" => Ok(Order::Clear),
        "transfer" => {
            let to = envelope.to.ok_or("transfer has no to")?;
            Ok(Order::Transfer { to, headers: envelope.headers })
        }
        "keys" => Ok(Order::Keys(envelope.keys.ok_or("keys has no keys")?)),
        _ => Err("its event is unknown"),
    }
}

pub(crate) const CONNECTED: &str = r#"{"event":"connected","protocol":"Call","version":"1.0.0"}"#;

/// The names of a call in the messages to its bot.
pub(crate) struct Names<'a> {
    pub(crate) trunk: &'a str,
    pub(crate) call: &'a str,
}

/// Writes our messages of one connection.
#[derive(Debug)]
pub(crate) struct Writer {
    sid: String,
    sequence: u64,
    role: Role,
    /// The frames so far, of each track.
    chunks: [u64; 2],
}

impl Writer {
    pub(crate) fn new(id: u128, role: Role) -> Writer {
        Writer { sid: format!("MZ{id:032x}"), sequence: 0, role, chunks: [0; 2] }
    }

    pub(crate) fn start(&mut self, names: &Names<'_>, parameters: &Parameters) -> String {
        let start = json!({
            "streamSid": self.sid,
            "accountSid": names.trunk,
            "callSid": names.call,
            "tracks": self.role.tracks(),
            "customParameters": parameters,
            "mediaFormat": { "encoding": "audio/x-mulaw", "sampleRate": 8_000, "channels": 1 },
        });
        self.message("start", &start)
    }

    /// A frame of 20 ms. `track` is an index into [`Role::tracks`].
    pub(crate) fn media(&mut self, track: usize, frame: &[u8]) -> String {
        let timestamp_ms = self.chunks[track] * 20;
        self.chunks[track] += 1;
        let media = format!(
            r#"{{"track":"{}","chunk":"{}","timestamp":"{timestamp_ms}","payload":"{}"}}"#,
            TRACKS[track],
            self.chunks[track],
            BASE64.encode(frame)
        );
        self.envelope("media", &media)
    }

    pub(crate) fn dtmf(&mut self, digit: char) -> String {
        self.message("dtmf", &json!({ "track": "inbound_track", "digit": digit }))
    }

    pub(crate) fn mark(&mut self, name: &str) -> String {
        self.message("mark", &json!({ "name": name }))
    }

    pub(crate) fn transfer_failed(&mut self, status: u16) -> String {
        self.message("transfer", &json!({ "status": status }))
    }

    pub(crate) fn stop(&mut self, names: &Names<'_>) -> String {
        self.message("stop", &json!({ "accountSid": names.trunk, "callSid": names.call }))
    }

    fn message(&mut self, event: &str, content: &Value) -> String {
        self.envelope(event, &content.to_string())
    }

    fn envelope(&mut self, event: &str, content: &str) -> String {
        self.sequence += 1;
        let Writer { sid, sequence, .. } = self;
        format!(
            r#"{{"event":"{event}","sequenceNumber":"{sequence}","streamSid":"{sid}","{event}":{content}}}"#
        )
    }
}
