//! The messages of Twilio's Media Streams, and the two that we add: `transfer` and `keys`.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use serde::Deserialize;
use serde_json::{Value, json};

/// The names and values that a bot gets with `start`, or adds to a transfer.
pub(crate) type Parameters = BTreeMap<String, String>;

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
    chunks: u64,
    samples: usize,
}

impl Writer {
    pub(crate) fn new(id: u128) -> Writer {
        Writer { sid: format!("MZ{id:032x}"), sequence: 0, chunks: 0, samples: 0 }
    }

    pub(crate) fn start(&mut self, names: &Names<'_>, parameters: &Parameters) -> String {
        let start = json!({
            "streamSid": self.sid,
            "accountSid": names.trunk,
            "callSid": names.call,
            "tracks": ["inbound"],
            "customParameters": parameters,
            "mediaFormat": { "encoding": "audio/x-mulaw", "sampleRate": 8_000, "channels": 1 },
        });
        self.message("start", &start)
    }

    pub(crate) fn media(&mut self, audio: &[u8]) -> String {
        let timestamp_ms = self.samples / 8;
        self.samples += audio.len();
        self.chunks += 1;
        let media = format!(
            r#"{{"track":"inbound","chunk":"{}","timestamp":"{timestamp_ms}","payload":"{}"}}"#,
            self.chunks,
            BASE64.encode(audio)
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
