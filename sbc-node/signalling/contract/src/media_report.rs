//! The relay's reports about the audio of a call, and the events that observers get from them.

use std::fmt;
use std::sync::Arc;

use crate::call_id::CallId;
use crate::media::{AudioCodec, Digit, Interval, Side};

/// A report of the relay about one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MediaReport {
    /// The endpoint of a side has sent a DTMF digit.
    Digit { side: Side, digit: Digit },
    /// The other side needs a key frame, and this side takes no such request by RTCP.
    KeyFrameNeeded { side: Side },
    /// The playback to a side that began at this time has ended.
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
    pub what: AudioEventKind,
}

/// The subject of an [`AudioEvent`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AudioEventKind {
    /// The side has sent a DTMF digit while an application listens.
    Digit(Digit),
    /// The prompt that an application asked for has ended.
    Played(Arc<str>),
    Gathered {
        keys: DtmfDigits,
        end: GatherEnd,
    },
    BadPayload(Option<AudioCodec>),
}

/// DTMF digits in the order in which they were sent. `Debug` shows only their number.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct DtmfDigits(pub String);

impl fmt::Debug for DtmfDigits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} digits", self.0.len())
    }
}

/// The reason why the collection of DTMF digits has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GatherEnd {
    /// The wanted number of digits has come.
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
