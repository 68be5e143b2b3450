//! The messages of Twilio's Media Streams, and those that we add.

use std::fmt::{Display, Write as _};

use data_encoding::BASE64;
use media_dsp::DtmfEvent;
use sbc_bot_types::{Parameters, Tracks};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{BotCommand, Data, Messages, Mistake, Names, TRACKS};

/// Room for a message with a frame of audio.
const MEDIA_BYTES: usize = 448;

#[derive(Deserialize)]
struct Envelope {
    event: String,
    media: Option<Media>,
    mark: Option<Mark>,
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

pub(super) struct Twilio {
    sid: String,
    sequence: u64,
    tracks: Tracks,
    /// The frames so far, of each track.
    chunks: [u64; 2],
}

impl Twilio {
    pub(super) fn new(id: u128, tracks: Tracks) -> Twilio {
        Twilio { sid: super::stream_sid(id), sequence: 0, tracks, chunks: [0; 2] }
    }

    fn message(&mut self, event: &str, content: impl Display) -> String {
        self.sequence += 1;
        let Twilio { sid, sequence, .. } = self;
        let mut text = String::with_capacity(MEDIA_BYTES);
        // Writing to a `String` cannot fail.
        _ = write!(
            text,
            r#"{{"event":"{event}","sequenceNumber":"{sequence}","streamSid":"{sid}","{event}":{content}}}"#
        );
        text
    }
}

impl Messages for Twilio {
    fn read(&self, data: Data) -> Result<BotCommand, Mistake> {
        let Data::Text(text) = data else { return Err("it is a binary frame") };
        let envelope: Envelope = super::json(&text)?;
        match envelope.event.as_str() {
            "media" => {
                let payload = envelope.media.ok_or("media has no media.payload")?.payload;
                let audio = BASE64.decode(payload.as_bytes());
                Ok(BotCommand::Audio(audio.map_err(|_| "the audio is not base64")?))
            }
            "mark" => Ok(BotCommand::Mark(envelope.mark.ok_or("mark has no mark.name")?.name)),
            "clear" => Ok(BotCommand::Clear),
            "transfer" => Ok(BotCommand::Transfer(super::json(&text))),
            event @ ("invite" | "mode" | "dismiss") => super::third_party(event, &text),
            "cancel" => Ok(BotCommand::Cancel),
            "accept" => Ok(BotCommand::Accept),
            "keys" => Ok(BotCommand::Keys(envelope.keys.ok_or("keys has no keys")?)),
            _ => Err("its event is unknown"),
        }
    }

    fn connected(&mut self) -> Option<String> {
        Some(r#"{"event":"connected","protocol":"Call","version":"1.0.0"}"#.to_owned())
    }

    fn start(&mut self, names: &Names<'_>, parameters: &Parameters, _: usize) -> String {
        let start = json!({
            "streamSid": self.sid,
            "accountSid": names.account,
            "callSid": names.call,
            "tracks": TRACKS[self.tracks.indexes()],
            "customParameters": parameters,
            "mediaFormat": { "encoding": "audio/x-mulaw", "sampleRate": 8_000, "channels": 1 },
        });
        self.message("start", start)
    }

    fn media(&mut self, track: usize, frame: Vec<u8>) -> Data {
        let timestamp_ms = self.chunks[track] * 20;
        self.chunks[track] += 1;
        let (name, chunk) = (TRACKS[track], self.chunks[track]);
        let payload = BASE64.encode(&frame);
        let media = format_args!(
            r#"{{"track":"{name}","chunk":"{chunk}","timestamp":"{timestamp_ms}","payload":"{payload}"}}"#
        );
        Data::Text(self.message("media", media))
    }

    fn dtmf(&mut self, event: DtmfEvent) -> Option<String> {
        let DtmfEvent::Down(digit) = event else { return None };
        Some(self.message("dtmf", json!({ "track": "inbound_track", "digit": digit.key() })))
    }

    fn mark(&mut self, name: &str) -> String {
        self.message("mark", json!({ "name": name }))
    }

    fn cleared(&mut self) -> Option<String> {
        None
    }

    fn notice(&mut self, event: &str, content: Value) -> String {
        self.message(event, content)
    }

    fn stop(&mut self, names: &Names<'_>) -> Option<String> {
        Some(self.message("stop", json!({ "accountSid": names.account, "callSid": names.call })))
    }
}
