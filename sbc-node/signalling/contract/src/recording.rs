//! Recordings of calls, as CDRs, events and the replicated state show them.

use std::sync::Arc;

pub use media_types::{Gap, RecordedFile, RecordingFault};
pub use sbc_cdr_words::RecordingFailure;

use crate::call_id::CallId;

/// Whether a call is being recorded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RecordingState {
    #[default]
    Off,
    On,
    /// Since this Unix time, files get silence and recorders get nothing.
    Paused {
        since_ms: u64,
    },
}

impl RecordingState {
    /// The state as `a=record` names it (RFC 7866 §7.1.2).
    pub fn as_str(self) -> &'static str {
        match self {
            RecordingState::Off => "off",
            RecordingState::On => "on",
            RecordingState::Paused { .. } => "paused",
        }
    }
}

/// A request of an application or of a side of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordingAction {
    Start,
    Pause,
    Resume,
    Stop,
}

/// The destination of a part of a recording.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordingTarget {
    /// The path below the directory of recordings.
    File(Arc<str>),
    /// A recorder, the trunk that was used for it, and the Call-ID of that dialog. The last two are empty
    /// if no INVITE was sent.
    Recorder { name: Arc<str>, trunk: Arc<str>, call_id: Arc<str> },
    /// Nothing could be recorded.
    Nowhere,
}

impl RecordingTarget {
    pub fn file(&self) -> Option<&str> {
        let RecordingTarget::File(path) = self else { return None };
        Some(path)
    }

    /// The name, the trunk and the Call-ID of a recorder.
    pub fn recorder(&self) -> Option<[&str; 3]> {
        let RecordingTarget::Recorder { name, trunk, call_id } = self else { return None };
        Some([name, trunk, call_id])
    }
}

/// The part of a call that one node recorded to one file or recorder, or failed to. Times are Unix
/// milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordingPart {
    pub target: RecordingTarget,
    pub node: Arc<str>,
    pub from_ms: u64,
    /// `None` while the part goes on, and if another node took the call over.
    pub to_ms: Option<u64>,
    pub gaps: Vec<Gap>,
    /// The SHA-256 of a finished file.
    pub digest: Option<[u8; 32]>,
    pub failure: Option<RecordingFailure>,
    /// The status with which a recorder refused.
    pub status: Option<u16>,
}

impl RecordingPart {
    /// Whether audio still goes into this part.
    pub fn is_open(&self) -> bool {
        self.to_ms.is_none() && self.failure.is_none()
    }

    /// Whether this is a file that the relay has yet to finish.
    pub fn awaits_file(&self) -> bool {
        let is_file = matches!(self.target, RecordingTarget::File(_));
        is_file && self.digest.is_none() && self.failure.is_none()
    }

    /// The reason why the part ended early, or else why audio is missing in it.
    pub fn last_failure(&self) -> Option<RecordingFailure> {
        let fault = self.gaps.iter().rev().find_map(|gap| gap.fault);
        self.failure.or(fault.map(RecordingFailure::from))
    }

    /// Enters what the relay reports about a finished file. Returns `false` if this part is not that file.
    pub fn finish(&mut self, file: &RecordedFile) -> bool {
        if !matches!(&self.target, RecordingTarget::File(name) if *name == file.name) {
            return false;
        }
        self.from_ms = file.from_ms;
        self.to_ms = Some(file.to_ms);
        self.gaps.clone_from(&file.gaps);
        self.digest = file.digest.ok();
        self.failure = file.digest.err().map(RecordingFailure::from);
        true
    }
}

/// A participant of a recording, as the metadata shows it to recorders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Participant {
    /// The participant's serial number within the recording.
    pub number: u32,
    pub uri: Box<str>,
    /// The display name; may be empty.
    pub name: Box<str>,
    /// Only trusted recorders get URI and name (RFC 3325).
    pub is_private: bool,
    /// Unix times at which the person joined and left.
    pub from_ms: u64,
    pub to_ms: Option<u64>,
}

/// A change of the recording of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordingEvent {
    /// `by` is `policy`, `caller`, `callee`, or the name that an application gave.
    Changed { call: CallId, action: RecordingAction, by: Box<str> },
    /// A part could not begin, or has broken off.
    Failed { call: CallId, target: RecordingTarget, failure: RecordingFailure, status: Option<u16> },
}

/// Counters of one shard's recordings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordingStats {
    /// Parts that began: files, and dialogs that a recorder accepted.
    pub files: u64,
    pub sessions: u64,
    /// In the order of [`RecordingFailure::ALL`].
    pub failures: [u64; RecordingFailure::ALL.len()],
    /// Re-INVITEs that a recorder refused.
    pub changes_refused: u64,
    /// Calls that were refused, and calls that were ended, because their recording is required.
    pub calls_refused: u64,
    pub calls_ended: u64,
}
