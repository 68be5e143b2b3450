//! Copies of an endpoint's audio, for files and recorders, and what became of a file.

use std::ops::Range;
use std::sync::Arc;

use smallvec::SmallVec;

/// The indexes of streams that carry copies to recorders, behind those of `m=` lines. Such a stream
/// has only side B, the recorder, and is left out of a session's counters.
pub const COPY_STREAMS: Range<usize> = 8..16;

/// The destinations for copies of one endpoint's packets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tap {
    /// Both sides of a stream name the same file: A is its left channel, B its right one. The file
    /// is finished when neither side names it any longer, or the session is closed.
    pub file: Option<RecordingFile>,
    /// Streams of the same session, from [`COPY_STREAMS`]. Packets keep their payload and SSRC.
    pub copies: SmallVec<[u8; 2]>,
}

/// A WAV file that is being written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordingFile {
    /// The path below the directory of recordings, with `.wav`.
    pub name: Arc<str>,
    /// The file gets silence.
    pub paused: bool,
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
}
