//! The messages of the WebSockets of Vonage's Voice API, and those that we add.

use media_dsp::DtmfEvent;
use sbc_bot_types::Parameters;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{BotCommand, Data, Messages, Mistake, Names};

#[derive(Deserialize)]
struct Action {
    action: String,
    #[serde(default)]
    payload: Value,
    keys: Option<String>,
}

pub(super) struct Vonage {
    pub(super) rate_hz: u32,
}

impl Messages for Vonage {
    fn read(&self, data: Data) -> Result<BotCommand, Mistake> {
        let text = match data {
            Data::Binary(audio) if audio.len().is_multiple_of(2) => {
                return Ok(BotCommand::Audio(audio));
            }
            // All later samples would be noise.
            Data::Binary(_) => return Err("its audio ends within a sample of 16 bits"),
            Data::Text(text) => text,
        };
        let action: Action = super::json(&text)?;
        match action.action.as_str() {
            "notify" => Ok(BotCommand::Mark(action.payload.to_string())),
            "clear" => Ok(BotCommand::Clear),
            "transfer" => Ok(BotCommand::Transfer(super::json(&text))),
            event @ ("invite" | "mode" | "dismiss") => super::third_party(event, &text),
            "cancel" => Ok(BotCommand::Cancel),
            "accept" => Ok(BotCommand::Accept),
            "keys" => Ok(BotCommand::Keys(action.keys.ok_or("keys has no keys")?)),
            _ => Err("its action is unknown"),
        }
    }

    fn connected(&mut self) -> Option<String> {
        None
    }

    fn start(&mut self, names: &Names<'_>, parameters: &Parameters, attempt: usize) -> String {
        // The parameters stand beside our keys, and must not replace one.
        let mut message = json!(parameters);
        message["event"] = "websocket:connected".into();
        message["content-type"] = format!("audio/l16;rate={}", self.rate_hz).into();
        message["accountSid"] = names.account.into();
        message["callSid"] = names.call.as_str().into();
        if attempt > 0 {
            message["reconnect_attempt"] = attempt.into();
        }
        message.to_string()
    }

    fn media(&mut self, _: usize, frame: Vec<u8>) -> Data {
        Data::Binary(frame)
    }

    fn dtmf(&mut self, event: DtmfEvent) -> Option<String> {
        let DtmfEvent::Up(digit) = event else { return None };
        let (key, duration_ms) = (digit.key(), digit.duration_ms);
        Some(
            json!({ "event": "websocket:dtmf", "digit": key, "duration": duration_ms }).to_string(),
        )
    }

    fn mark(&mut self, payload: &str) -> String {
        format!(r#"{{"event":"websocket:notify","payload":{payload}}}"#)
    }

    fn cleared(&mut self) -> Option<String> {
        Some(r#"{"event":"websocket:cleared"}"#.to_owned())
    }

    fn notice(&mut self, event: &str, mut content: Value) -> String {
        content["event"] = format!("websocket:{event}").into();
        content.to_string()
    }

    fn stop(&mut self, _: &Names<'_>) -> Option<String> {
        None
    }
}
