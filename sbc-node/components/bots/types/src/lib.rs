//! The data that the gateway to voice bots shares with the configuration, the core and the API. A build
//! without the gateway has these types too.

mod script;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use media_types::AudioCodec;
use sbc_base::secret::Secret;
use serde::Deserialize;

pub use self::script::{
    BadHostPattern, CallsError, CallsReply, CallsRequest, Form, HostPattern, HttpMethod, Phrase,
    ScriptSettings,
};

/// The names and values that a bot gets with a call, or adds to one as headers.
pub type Parameters = BTreeMap<String, String>;

/// The messages that a bot speaks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BotProtocol {
    /// Twilio's Media Streams: µ-law at 8 kHz in JSON.
    #[default]
    Twilio,
    /// Vonage's WebSockets: linear samples at 16 kHz in binary frames.
    Vonage,
}

impl BotProtocol {
    /// The codec between the relay and the gateway.
    pub fn codec(self) -> AudioCodec {
        match self {
            BotProtocol::Twilio => AudioCodec::Pcmu,
            BotProtocol::Vonage => AudioCodec::G722,
        }
    }
}

/// The keys of a trunk's `bot`.
#[derive(Clone, PartialEq, Eq)]
pub struct BotSettings {
    pub trunk: Arc<str>,
    /// The address that stands for the bot in its trunk. No socket has it.
    pub peer: SocketAddr,
    pub url: String,
    pub protocol: BotProtocol,
    pub ca: Option<PathBuf>,
    pub secret: Option<Secret>,
    pub token: Option<Secret>,
    pub timeout: Duration,
    pub on_loss: Option<Arc<str>>,
}

/// The URL may hold credentials.
impl std::fmt::Debug for BotSettings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BotSettings").field("trunk", &self.trunk).finish_non_exhaustive()
    }
}

/// A call that a bot makes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutgoingCall {
    /// The bot's trunk, whose routes and limits apply.
    pub trunk: String,
    pub to: String,
    pub caller: String,
    pub headers: Parameters,
}

/// The reason why an [`OutgoingCall`] has not begun.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotCalled {
    #[error("no trunk of this name has a bot")]
    NoBot,
    #[error("to and caller are numbers of 1 to 64 characters")]
    Number,
    #[error("the headers are X-* and User-to-User, each of one line, and 1 KiB with the numbers")]
    Headers,
    /// The node or the bot cannot take it now.
    #[error("{0}")]
    Unavailable(String),
    /// The call has a CDR with this id.
    #[error("call {call} is refused with {status} {reason}")]
    Refused { call: String, status: u16, reason: String },
}

/// The party that has answered an outgoing call, as its audio suggests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnsweredBy {
    Human,
    /// The greeting of a machine goes on.
    MachineStart,
    MachineEndBeep,
    MachineEndSilence,
    /// The greeting has not ended in time.
    MachineEndOther,
    Fax,
    /// Nobody has spoken.
    Unknown,
}

impl AnsweredBy {
    /// Twilio's word for it.
    pub fn as_str(self) -> &'static str {
        match self {
            AnsweredBy::Human => "human",
            AnsweredBy::MachineStart => "machine_start",
            AnsweredBy::MachineEndBeep => "machine_end_beep",
            AnsweredBy::MachineEndSilence => "machine_end_silence",
            AnsweredBy::MachineEndOther => "machine_end_other",
            AnsweredBy::Fax => "fax",
            AnsweredBy::Unknown => "unknown",
        }
    }
}

/// The course of a call with a bot on this node, for the CDR.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BotReport {
    /// The time that the first WebSocket took to open.
    pub connect_ms: Option<u32>,
    /// From the start of the conversation to the bot's first audio.
    pub first_audio_ms: Option<u32>,
    pub reconnections: u32,
    /// The audio that was dropped in both directions.
    pub dropped_ms: u32,
    /// The code of the last end of a WebSocket that the call has not asked for (RFC 6455 §7.4.1).
    pub close_code: Option<u16>,
    /// The fault that has ended the script of the call, or else the first one that it has skipped.
    pub script_fault: Option<Phrase>,
    /// The last verdict about the callee of an outgoing call.
    pub answered_by: Option<AnsweredBy>,
    /// The gateway has given the bot up.
    pub is_lost: bool,
    /// The fault of the bot's first bad message. It quotes nothing.
    pub mistake: Option<&'static str>,
}
