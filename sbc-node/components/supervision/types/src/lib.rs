//! The terms of a third party in a call, which the configuration, the core, the APIs and the gateway to bots share.

use std::collections::BTreeMap;
use std::time::Duration;

/// The parties that hear the third party. A right to a mode includes the lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SupervisionMode {
    /// Nobody.
    Listen,
    /// One side.
    Whisper,
    /// Both sides.
    Join,
}

impl SupervisionMode {
    pub const ALL: [SupervisionMode; 3] =
        [SupervisionMode::Listen, SupervisionMode::Whisper, SupervisionMode::Join];

    pub fn as_str(self) -> &'static str {
        match self {
            SupervisionMode::Listen => "listen",
            SupervisionMode::Whisper => "whisper",
            SupervisionMode::Join => "join",
        }
    }

    pub fn named(word: &str) -> Option<SupervisionMode> {
        SupervisionMode::ALL.into_iter().find(|mode| mode.as_str() == word)
    }
}

/// A request about the third party of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SupervisionAction {
    /// Calls a user or a number.
    Invite {
        to: Box<str>,
        mode: SupervisionMode,
    },
    SetMode(SupervisionMode),
    /// Hangs up on the third party.
    Dismiss,
}

/// A step in the life of a third party, as the CDR and the audit log name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SupervisionStep {
    Invited,
    /// The third party is connected in this mode from now on.
    Connected(SupervisionMode),
    Left,
    Refused,
}

impl SupervisionStep {
    pub fn as_str(self) -> &'static str {
        match self {
            SupervisionStep::Invited => "invited",
            SupervisionStep::Connected(mode) => mode.as_str(),
            SupervisionStep::Left => "left",
            SupervisionStep::Refused => "refused",
        }
    }

    pub fn named(word: &str) -> Option<SupervisionStep> {
        let plain = [SupervisionStep::Invited, SupervisionStep::Left, SupervisionStep::Refused];
        let mut all = plain.into_iter().chain(SupervisionMode::ALL.map(SupervisionStep::Connected));
        all.find(|step| step.as_str() == word)
    }
}

/// The reason why a request about a third party is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SupervisionRefusal {
    #[error("third parties are not enabled: the configuration has no [supervision]")]
    Disabled,
    #[error("the requester has no right to this call or this mode")]
    NoRight,
    #[error("the third party belongs to another tenant than the call")]
    OtherTenant,
    #[error("an emergency call takes no third party")]
    Emergency,
    #[error("the call has a third party already")]
    Occupied,
    #[error("the call has no third party")]
    NoThirdParty,
    #[error("one side of the call is a queue, a park slot or a mixer")]
    NoConversation,
    #[error("name the side that hears the whisper, or pays for the outside number")]
    NoSide,
    #[error("the node has no capacity for a further call and its mixing")]
    Full,
}

/// `[supervision]`: who may add a third party to a call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SupervisionPolicy {
    /// The two sides hear a tone in every mode, and not only when the third party joins.
    pub always_plays_tone: bool,
    /// The prefix that a supervisor dials before a user's name.
    pub code: Option<Box<str>>,
    /// The time for which the third party rings.
    pub ring: Duration,
    /// The trunks of the bots that may invite a third party to their calls.
    pub bots: Vec<Box<str>>,
    /// The domains whose own accounts and tokens may do so.
    pub tenants: Vec<Box<str>>,
    /// By their main addresses of record.
    pub supervisors: BTreeMap<Box<str>, SupervisorRights>,
}

/// The rights of a user that supervises others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SupervisorRights {
    /// The addresses of users and queues in the supervisor's own domain.
    pub supervises: Vec<Box<str>>,
    pub highest_mode: SupervisionMode,
}
