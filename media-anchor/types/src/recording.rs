//! Copies of an endpoint's audio, for files and recorders, and what became of a file.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;

use crate::processing::AudioFormat;
use crate::protection::EventFormat;

/// The indexes of streams that carry copies to recorders, behind those of `m=` lines. Such a stream
/// has only side B, the recorder, and is left out of a session's counters.
pub const COPY_STREAMS: Range<usize> = 8..16;

/// The destinations for copies of one endpoint's packets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tap {
    /// Both sides of a stream name the same file: A is its left channel, B its right one. The file
    /// is finished when neither side names it any longer, or the session is closed.
    pub file: Option<RecordingFile>,
    pub copies: Vec<RecorderCopy>,
}

/// The copy of one endpoint's audio for one recorder. It has only the formats that the recorder
/// accepted (RFC 3264 §7); a packet that fits none of them is not sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecorderCopy {
    /// A stream of the same session, from [`COPY_STREAMS`].
    pub stream: u8,
    /// The endpoint's formats of audio and comfort noise that the recorder accepted. Their payload
    /// is copied, so the SBC needs no codec for them.
    pub accepted: SmallVec<PayloadMapping, 4>,
    /// The recorder's format for all other audio that the SBC can decode.
    pub transcode_to: Option<AudioFormat>,
    /// The format in which the recorder takes telephone events (RFC 4733), if it has one.
    pub events: Option<EventFormat>,
}

/// One format under the payload types of an endpoint and of a recorder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PayloadMapping {
    pub from: u8,
    pub to: u8,
}

/// A WAV file that is being written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordingFile {
    /// The path below the directory of recordings, with `.wav`.
    pub name: Arc<str>,
    /// The file gets silence.
    pub paused: bool,
}

impl RecordingFile {
    /// Signalling names the next file after this time. A file then has 1.4 GB: RIFF ends at 4 GiB,
    /// and programs that read its lengths as signed numbers at 2 GiB.
    pub const DURATION_MAX: Duration = Duration::from_secs(24 * 3_600);
}

/// A finished file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedFile {
    pub name: Arc<str>,
    /// Unix times of its first and last sample.
    pub from_ms: u64,
    pub to_ms: u64,
    /// The first gaps; their number is bounded.
    pub gaps: Vec<Gap>,
    /// The SHA-256 of the file, or why there is no complete file.
    pub digest: Result<[u8; 32], RecordingFault>,
}

/// Silence in a file where audio belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// Counted from the beginning of the file.
    pub at_ms: u64,
    pub duration_ms: u64,
    /// `None` for a pause.
    pub fault: Option<RecordingFault>,
}

/// The reason why audio did not reach its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum RecordingFault {
    #[error("the disk is full")]
    DiskFull,
    #[error("the disk or the writer is too slow")]
    TooSlow,
    #[error("the file cannot be written")]
    Unwritable,
    #[error("the SBC cannot decode the call's codec")]
    Codec,
    /// Never reported by the relay: the node that goes on with a call adds this gap.
    #[error("another node took the call over")]
    Takeover,
}

impl From<&io::Error> for RecordingFault {
    fn from(error: &io::Error) -> RecordingFault {
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => RecordingFault::DiskFull,
            _ => RecordingFault::Unwritable,
        }
    }
}
