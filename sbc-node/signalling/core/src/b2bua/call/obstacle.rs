//! The reasons why an application cannot change a call.

use crate::contract::RecordingFailure;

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
}
