//! What the relay reports about the audio of a call, and what observers learn of it.

use std::fmt;
use std::sync::Arc;

use crate::call_id::CallId;
use crate::media::{AudioCodec, Digit, Interval, Side};

/// A report of the relay about one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MediaReport {
    /// The endpoint of a side has pressed a key.
    Digit { side: Side, digit: Digit },
    /// The sound for a side that began at this time is over.
    Played { side: Side, began_ms: u64 },
    /// The audio from sides A and B in the last 10 s.
    Quality([Option<Interval>; 2]),
    /// Many packets in a row from a side could not be decoded.
    BadPayload { side: Side, codec: Option<AudioCodec> },
}

/// Something that happened in the audio of one side of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AudioEvent {
    pub call: CallId,
    pub side: Side,
    pub what: AudioNews,
}

/// What an [`AudioEvent`] is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AudioNews {
    /// The side has pressed a key while an application listens.
    Digit(Digit),
    /// The sound that an application asked for is over.
    Played(Arc<str>),
    Gathered {
        keys: PressedKeys,
        end: GatherEnd,
    },
    BadPayload(Option<AudioCodec>),
}

/// Keys of a keypad in the order in which they were pressed. `Debug` shows only their number.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct PressedKeys(pub String);

impl fmt::Debug for PressedKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} keys", self.0.len())
    }
}

/// Why no further keys are collected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GatherEnd {
    /// The wanted number of keys was pressed.
    Complete,
    EndKey,
    Timeout,
    /// The application stopped it, or began another one.
    Stopped,
    /// The call ended or moved to another node.
    Interrupted,
}

impl GatherEnd {
    /// A stable word for events.
    pub fn as_str(self) -> &'static str {
        match self {
            GatherEnd::Complete => "complete",
            GatherEnd::EndKey => "end-key",
            GatherEnd::Timeout => "timeout",
            GatherEnd::Stopped => "stopped",
            GatherEnd::Interrupted => "interrupted",
        }
    }
}
