//! The inputs and outputs of a [`Session`](super::Session).

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use media_dsp::Sound;
use sbc_bot_types::{BotReport, BotSettings, NotCalled};
use sbc_sip::sip::Message;

use super::consultation::{ConsultationRequest, Note};
use super::playout::Budget;
use crate::bot::{ConnectError, Handshake};
use crate::protocol::Data;
use crate::script::cookies::Cookies;
use crate::script::fault::Fault;
use crate::script::row::{CallRow, Request, Update};
use crate::script::verb::{Clip, Verb};
use crate::stats::Stats;

/// The status and the reason phrase with which an INVITE is refused.
pub type Refusal = (u16, &'static str);

/// The surroundings of a session.
pub struct Setup {
    pub(crate) settings: BotSettings,
    /// The id of the call in which the dialog has begun.
    pub(crate) call: String,
    /// Our RTP port for each track.
    pub(crate) ports: Vec<SocketAddr>,
    /// A random number for tags and ids.
    pub(crate) seed: u64,
    pub(crate) stats: Arc<Stats>,
    pub(crate) budget: Budget,
    /// The sound that [`BotSettings::music`] names.
    pub(crate) music: Option<Sound>,
    /// For a call with a script: its row if it has one already, and the time of day.
    pub(crate) script: Option<(Option<CallRow>, u64)>,
}

impl Setup {
    /// For a session with counters and a budget of its own.
    pub fn new(settings: BotSettings, call: String, ports: Vec<SocketAddr>, seed: u64) -> Setup {
        let (stats, budget) = Default::default();
        Setup { settings, call, ports, seed, stats, budget, music: None, script: None }
    }
}

pub enum Input<'a> {
    Sip(Box<Message>),
    /// A packet of the track with this index.
    Rtp(usize, &'a [u8]),
    Link(LinkEvent),
    Note(Box<Note>),
    Script(Box<ScriptEvent>),
    /// The id of the core's call that has the dialog. A transfer makes a new call.
    InCall(String),
    /// The deadline has come.
    Tick,
    /// The shards no longer have the call, and have sent no BYE.
    Left,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkEvent {
    Opened,
    /// The bot's server has taken the connection of a probe.
    Reached,
    Failed(ConnectError),
    Data(Data),
    /// A frame was dropped, because the bot does not read.
    Unsent,
    /// A pong, or a ping of the bot.
    Pong,
    /// The bot has closed the WebSocket normally.
    HungUp,
    Lost(Loss),
}

/// The reason why an open WebSocket is of no use any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Loss {
    #[error("the connection broke")]
    Broken,
    #[error("the bot closed it with code {0}")]
    Closed(u16),
    #[error("the bot answers no ping")]
    Silent,
    #[error("the bot does not read")]
    Deaf,
    #[error("the bot sent a message above 1 MiB")]
    TooLarge,
    #[error("the bot breaks the rules of WebSocket")]
    Garbled,
}

impl Loss {
    /// RFC 6455 §7.4.1.
    pub(super) fn close_code(self) -> u16 {
        match self {
            Loss::Closed(code) => code,
            Loss::Broken | Loss::Silent | Loss::Deaf => 1_006,
            Loss::TooLarge => 1_009,
            Loss::Garbled => 1_002,
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Output {
    Sip(Bytes),
    /// From now on the track with this index has this port of the relay, and takes packets only from it.
    Relay(usize, SocketAddr),
    /// A packet for the port of the first track.
    Rtp(Vec<u8>),
    Link(LinkCommand),
    Script(Box<ScriptCommand>),
    /// For the CDR of the call in which the core has this tag.
    Report(String, BotReport),
    /// A request for the call in which the core has this tag.
    ThirdParty(String, sbc_supervision_types::SupervisionAction),
    /// Begins the second session of a warm transfer.
    Consultation(Box<ConsultationRequest>),
    /// For the other session of that transfer.
    Note(Box<Note>),
    /// An outgoing call has its first response, or has failed before.
    Begun(Result<(), NotCalled>),
}

#[derive(Debug, PartialEq, Eq)]
pub enum LinkCommand {
    Connect(Handshake),
    /// Finds out whether the handshake is likely to succeed, and leaves no WebSocket open.
    Probe(Handshake),
    /// A message that may be dropped.
    Audio(Data),
    Text(String),
    Ping,
    /// Also ends an attempt to connect. No event follows.
    Close(CloseCode),
}

#[derive(Debug, PartialEq, Eq)]
pub enum ScriptCommand {
    /// Asks for a document. It replaces a former `Fetch` or `Load`, as `Load` does.
    Fetch(Request),
    Load(Clip),
    /// No event follows for the last `Fetch` or `Load`.
    Abandon,
    /// Sends a callback, after all earlier ones.
    Notify(Request),
    Save(Box<CallRow>),
    /// The row is no longer this node's.
    Leave,
    /// For the stream of `<Start>` with this number.
    Link(u32, LinkCommand),
}

pub enum ScriptEvent {
    Fetched(Result<Vec<Verb>, Fault>, Cookies),
    /// With µ-law.
    Loaded(Result<Vec<u8>, Fault>),
    /// It may come more than once.
    Update(Box<Update>),
    Link(u32, LinkEvent),
}

/// RFC 6455 §7.4.1, and the registry of IANA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseCode {
    Normal = 1_000,
    Error = 1_011,
    TooLarge = 1_009,
    /// Another node goes on with the call.
    Restart = 1_012,
}
