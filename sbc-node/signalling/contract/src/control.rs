//! The commands with which an application starts and changes calls, and the reasons why they fail.

use std::sync::Arc;
use std::time::Duration;

use crate::media::Side;
use crate::registrar::AmbiguousUser;
use crate::{
    CaptureContent, CaptureRefusal, DtmfDigits, RecordingAction, RecordingFailure,
    SupervisionRefusal, SupervisionRequest,
};

/// The maximum number of DTMF digits that are collected or sent at once.
pub const DIGITS_MAX: usize = 32;

/// A change to a call that is up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Control {
    /// Stops the media between the sides.
    Hold,
    /// Lets the sides talk again.
    Resume,
    /// Calls another party for the side that stays, by the routes of its trunk. Once that party answers,
    /// it takes the place of the other side. Until then both sides go on talking.
    Connect {
        stays: Side,
        /// A number, a user, or a `sip:`, `sips:` or `tel:` URI.
        to: Box<str>,
    },
    /// Transfers the other side as a REFER of the phone on side `by` would: by the routes, barrings and
    /// limits of its user.
    Refer { by: Side, to: Box<str> },
    /// Plays a prompt to a side, or handles its DTMF.
    Prompt(Side, Prompt),
    /// Starts, pauses, resumes or stops the recording. `by` names who asks, for the event.
    Record { action: RecordingAction, by: Box<str> },
    /// Begins the capture of the media, or ends it for `None`. The call need not be answered yet.
    Capture(Option<CaptureContent>),
    /// Invites a third party, changes its mode, or dismisses it. A service carries this out.
    ThirdParty(Box<SupervisionRequest>),
}

/// An application's command for the audio of one side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Prompt {
    /// The side hears an audio file instead of the other side.
    Play { sound: Arc<str>, repeat: bool },
    /// Collects DTMF digits, which the other side does not get. The first digit ends the prompt.
    Gather { sound: Option<Arc<str>>, count: usize, end_key: Option<char>, timeout: Duration },
    /// Reports each DTMF digit, which the other side gets too.
    Listen,
    /// Sends DTMF to the side.
    Send(DtmfDigits),
    /// Ends the prompt, the collection and the reports.
    Stop,
}

/// The reason why a call cannot be changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("there is no such call")]
    Unknown,
    #[error("the call is not up")]
    NotUp,
    #[error("the call is being changed at this moment")]
    Busy,
    #[error("no majority of the cluster confirms this node, so another one may have the call")]
    NoMajority,
    #[error("the media of the call does not pass the SBC")]
    Unanchored,
    #[error("that side is a queue or a park slot: only its caller can be connected")]
    Waiting,
    #[error("the target is neither a number nor a SIP URI")]
    Target,
    #[error(
        "the call has no audio that the SBC can read: it has another codec, or is encrypted from end to end"
    )]
    Unreadable,
    #[error("DTMF must be 1 to 32 digits of 0-9, *, # and A-D")]
    Keys,
    #[error("the call cannot be recorded: {0}")]
    Unrecordable(RecordingFailure),
    #[error("the call is not being recorded")]
    NotRecorded,
    #[error("the call must be recorded: its recording can be paused, but not stopped")]
    RecordingRequired,
    #[error("the call cannot be captured: {0}")]
    Uncapturable(#[from] CaptureRefusal),
    #[error("the call is not being captured")]
    NotCaptured,
    #[error(transparent)]
    ThirdParty(#[from] SupervisionRefusal),
}

/// A call to start for a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dial {
    /// The user whose phones ring first: a name, a number or an address of record.
    pub user: Box<str>,
    /// The party that is called then: a number or a user.
    pub to: Box<str>,
}

/// The reason why a call was not started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotDialled {
    #[error("nobody registers here: there is no [registrar]")]
    NoRegistrar,
    #[error("there is no such user")]
    UnknownUser,
    #[error("the user is locked")]
    Locked,
    #[error(transparent)]
    Ambiguous(#[from] AmbiguousUser),
    #[error("the party to call is neither a number nor a user")]
    Target,
    #[error("the node takes no more calls at the moment")]
    Full,
}
