//! The data that the gateway to voice bots shares with the configuration, the core and the API. A build
//! without the gateway has these types too.

mod script;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use media_types::AudioCodec;
use sbc_base::secret::Secret;
use serde::{Deserialize, Serialize};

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
    /// Vonage's WebSockets: linear samples in binary frames.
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

/// The sides of a call that a bot hears.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Tracks {
    Inbound,
    Outbound,
    #[default]
    Both,
}

impl Tracks {
    /// The caller's track has the index 0, and the callee's 1.
    pub fn indexes(self) -> Range<usize> {
        match self {
            Tracks::Inbound => 0..1,
            Tracks::Outbound => 1..2,
            Tracks::Both => 0..2,
        }
    }
}

/// Makes `CA` and 32 digits of the 16 digits of a call's id.
const SID_PREFIX: &str = "CA0000000000000000";

/// The id of a call in CDRs and in the API, from either form of its `callSid`.
pub fn call_id_of(sid: &str) -> &str {
    sid.strip_prefix(SID_PREFIX).filter(|id| id.len() == 16).unwrap_or(sid)
}

/// The keys of a trunk's `bot`.
#[derive(Clone, PartialEq, Eq)]
pub struct BotSettings {
    pub trunk: Arc<str>,
    /// The address that stands for the bot in its trunk. No socket has it.
    pub peer: SocketAddr,
    /// It may have placeholders, as the values of `parameters` and `headers` may. It is empty if the bot
    /// has a webhook.
    pub url: String,
    pub protocol: BotProtocol,
    /// The rate of linear samples.
    pub sample_rate_hz: u32,
    /// The tracks of a listener.
    pub tracks: Tracks,
    /// With it, the ids of a call have Twilio's form.
    pub account: Option<Arc<str>>,
    /// The caller IDs that its own calls may present; `None` allows any. Digits with `*` are a block.
    pub numbers: Option<Vec<Box<str>>>,
    /// For the `start` of each call.
    pub parameters: Parameters,
    /// The trunk's `headers.set`, which only calls to the bot have in their INVITE.
    pub sip_headers: Parameters,
    /// For the opening handshake.
    pub headers: Parameters,
    /// Whether a lost connection is opened again. After a takeover it always is.
    pub reconnects: bool,
    pub ca: Option<PathBuf>,
    pub secret: Option<Secret>,
    pub token: Option<Secret>,
    pub timeout: Duration,
    pub on_loss: Option<Arc<str>>,
    /// The name of the sound that a caller hears in a warm transfer.
    pub music: Option<Arc<str>>,
    pub detects_machines: bool,
    pub script: ScriptSettings,
}

impl BotSettings {
    /// A bot with the default of each key.
    pub fn new(trunk: Arc<str>, peer: SocketAddr, url: String) -> BotSettings {
        BotSettings {
            trunk,
            peer,
            url,
            protocol: BotProtocol::default(),
            sample_rate_hz: 16_000,
            tracks: Tracks::default(),
            account: None,
            numbers: None,
            parameters: Parameters::new(),
            sip_headers: Parameters::new(),
            headers: Parameters::new(),
            reconnects: false,
            ca: None,
            secret: None,
            token: None,
            timeout: Duration::from_secs(3),
            on_loss: None,
            music: None,
            detects_machines: false,
            script: ScriptSettings::default(),
        }
    }

    /// Checks the caller ID of a call that the bot makes. The comparison is literal, because the text goes
    /// into From as it is.
    ///
    /// # Errors
    /// The number is not one of the bot's.
    pub fn check_caller(&self, caller: &str) -> Result<(), NotCalled> {
        let is_own = |own: &str| match own.strip_suffix('*') {
            Some(block) => caller
                .strip_prefix(block)
                .is_some_and(|rest| rest.bytes().all(|byte| byte.is_ascii_digit())),
            None => own == caller,
        };
        match &self.numbers {
            Some(numbers) if !numbers.iter().any(|own| is_own(own)) => {
                Err(NotCalled::ForeignCaller)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// The user and the password that open the Calls resource for this bot.
    pub fn credentials(&self) -> Option<(&str, &Secret)> {
        self.account.as_deref().zip(self.secret.as_ref())
    }

    /// Whether its calls have a script, and a row in the cluster.
    pub fn has_script(&self) -> bool {
        let ScriptSettings { webhook, status_callback, .. } = &self.script;
        webhook.is_some() || status_callback.is_some() || self.credentials().is_some()
    }

    pub fn account_sid(&self) -> &str {
        self.account.as_deref().unwrap_or(&self.trunk)
    }

    /// The name that the bot has for the call with this id.
    pub fn call_sid(&self, id: &str) -> String {
        if self.account.is_some() { format!("{SID_PREFIX}{id}") } else { id.to_owned() }
    }
}

/// The URL may hold credentials.
impl std::fmt::Debug for BotSettings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BotSettings").field("trunk", &self.trunk).finish_non_exhaustive()
    }
}

/// A call that a bot makes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OutgoingCall {
    /// The bot's trunk, whose routes and limits apply.
    pub trunk: String,
    pub to: String,
    pub caller: String,
    /// For the INVITE and for the bot.
    pub headers: Parameters,
    /// For the bot alone.
    pub parameters: Parameters,
}

/// The reason why an [`OutgoingCall`] has not begun.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotCalled {
    #[error("no trunk of this name has a bot")]
    NoBot,
    #[error(
        "callee and caller are numbers of 1 to 64 characters; the callee may be a URI of up to 256"
    )]
    Number,
    #[error(
        "the headers are X-* and User-to-User, each of one line, and 1 KiB with numbers and parameters"
    )]
    Headers,
    #[error("the caller is not one of the bot's numbers")]
    ForeignCaller,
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
