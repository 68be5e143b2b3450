//! The meaning of the messages between the gateway and a bot. Each protocol has a file for their form.

mod twilio;
mod vonage;

use std::time::Duration;

use media_dsp::DtmfEvent;
use sbc_bot_types::{BotProtocol, BotSettings, Parameters, Tracks};
use sbc_supervision_types::{SupervisionAction, SupervisionMode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

const TRACKS: [&str; 2] = ["inbound", "outbound"];

/// The content of a message of a WebSocket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Data {
    Text(String),
    Binary(Vec<u8>),
}

/// The part that a bot has in a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It talks with the other side.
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

/// A message of a bot.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BotCommand {
    /// Whole samples, in the protocol's format.
    Audio(Vec<u8>),
    /// The text that [`Messages::mark`] returns to the bot.
    Mark(String),
    Clear,
    /// A bot that has asked for a transfer waits for its outcome, so a bad one gets a reply too.
    Transfer(Result<Transfer, Mistake>),
    /// Gives a transfer up.
    Cancel,
    /// The person of a consultation call takes the caller.
    Accept,
    Keys(String),
    ThirdParty(SupervisionAction),
}

#[derive(Debug, Default, Deserialize, PartialEq, Eq)]
pub(crate) struct Transfer {
    pub(crate) to: String,
    #[serde(default)]
    pub(crate) headers: Parameters,
    /// The time in which the target must answer.
    #[serde(default, deserialize_with = "seconds")]
    pub(crate) timeout: Option<Duration>,
    /// The parameters for the consultation call of a warm transfer.
    #[serde(rename = "briefing")]
    pub(crate) consultation: Option<Parameters>,
    /// The gateway stays between the caller and the target. Only `<Dial>` asks for that.
    #[serde(skip)]
    pub(crate) is_bridge: bool,
}

fn seconds<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    Ok(Option::<u64>::deserialize(from)?.map(Duration::from_secs))
}

/// The fault of a message, in words that quote nothing.
pub(crate) type Mistake = &'static str;

/// The names of a call in the messages to its bot.
pub(crate) struct Names<'a> {
    pub(crate) account: &'a str,
    pub(crate) call: String,
}

impl<'a> Names<'a> {
    pub(crate) fn new(settings: &'a BotSettings, call: &str) -> Names<'a> {
        Names { account: settings.account_sid(), call: settings.call_sid(call) }
    }
}

/// Reads and writes the messages of one connection. A protocol that lacks a message returns `None`.
pub(crate) trait Messages: Send {
    fn read(&self, data: Data) -> Result<BotCommand, Mistake>;

    /// The message before [`Messages::start`].
    fn connected(&mut self) -> Option<String>;

    /// `attempt` counts the attempts to resume the call since the last loss, and is 0 in a new call.
    fn start(&mut self, names: &Names<'_>, parameters: &Parameters, attempt: usize) -> String;

    /// A frame of 20 ms. `track` is an index into [`Role::tracks`].
    fn media(&mut self, track: usize, frame: Vec<u8>) -> Data;

    fn dtmf(&mut self, event: DtmfEvent) -> Option<String>;

    fn mark(&mut self, mark: &str) -> String;

    fn cleared(&mut self) -> Option<String>;

    /// An event that we add to the protocol. `content` is an object.
    fn notice(&mut self, event: &str, content: Value) -> String;

    fn stop(&mut self, names: &Names<'_>) -> Option<String>;
}

/// Twilio's name for the connection with this id.
pub(crate) fn stream_sid(id: u128) -> String {
    format!("MZ{id:032x}")
}

/// `id` is unique to the connection.
pub(crate) fn messages(settings: &BotSettings, id: u128, tracks: Tracks) -> Box<dyn Messages> {
    match settings.protocol {
        BotProtocol::Twilio => Box::new(twilio::Twilio::new(id, tracks)),
        BotProtocol::Vonage => Box::new(vonage::Vonage { rate_hz: settings.sample_rate_hz }),
    }
}

/// The events `invite`, `mode` and `dismiss`.
fn third_party(event: &str, text: &str) -> Result<BotCommand, Mistake> {
    #[derive(serde::Deserialize)]
    struct Request {
        to: Option<String>,
        mode: Option<String>,
    }
    let Request { to, mode } = json(text)?;
    let mode = mode.map(|it| SupervisionMode::named(&it).ok_or("mode is listen, whisper or join"));
    let action = match (event, mode.transpose()?) {
        ("invite", mode) => SupervisionAction::Invite {
            to: to.ok_or("the event invite lacks the field to")?.into(),
            mode: mode.unwrap_or(SupervisionMode::Listen),
        },
        ("mode", mode) => {
            SupervisionAction::SetMode(mode.ok_or("the event mode lacks the field mode")?)
        }
        (_, _) => SupervisionAction::Dismiss,
    };
    Ok(BotCommand::ThirdParty(action))
}

fn json<T: DeserializeOwned>(text: &str) -> Result<T, Mistake> {
    serde_json::from_str(text).map_err(|error| match error.is_data() {
        true => "a field is missing or has the wrong type",
        false => "it is not JSON",
    })
}
