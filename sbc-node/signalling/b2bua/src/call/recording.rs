//! The recording of a call: its policy, its file, and its dialogs with recorders. The folder `recording`
//! has the operations.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use smallvec::SmallVec;

use super::exchange::RefreshWrite;
use super::leg::{Leg, slot};
use super::media::StreamSide;
use crate::call_id::CallId;
use crate::contract::{
    AdoptMode, Participant, RecordingAction, RecordingFailure, RecordingPart, RecordingState,
    ReplicatedStreamSide, ResolveId,
};
use crate::ids::ShardHint;
use crate::invite_dialog::SentRequest;
use crate::media::Side;
use crate::net::Target;
use crate::routing::{Claims, Hop, Permit, RecordPolicy, TrunkId};
use crate::siprec::Track;
use crate::timer::TimerKey;

/// The demands to record a call, and its recording if it has one. Most calls have neither.
#[derive(Debug, Default)]
pub(crate) struct CallRecording {
    /// The demands that hold whichever target answers: of routes, and of the call before a transfer.
    pub(crate) demanded: Option<Box<RecordPolicy>>,
    pub(crate) current: Option<Box<Recording>>,
}

impl CallRecording {
    /// The recording, unless only the parts of its early media are left.
    pub(crate) fn live(&self) -> Option<&Recording> {
        self.current.as_deref().filter(|recording| recording.stage != RecordingStage::Dropped)
    }

    pub(crate) fn state(&self) -> RecordingState {
        self.live().map_or(RecordingState::Off, |recording| recording.state)
    }

    /// The parts of the recording, for the CDR.
    pub(crate) fn parts(&self) -> Vec<RecordingPart> {
        self.current.as_ref().map_or_else(Vec::new, |recording| recording.parts.clone())
    }
}

/// The recording of a call, or the plan for one. Pairs are indexed by track: a recorder gets what each side
/// sends as a stream of its own.
#[derive(Debug)]
pub struct Recording {
    /// The call with which the recording began, and the Unix time at which the recording started.
    /// Transfers change neither.
    pub(crate) id: CallId,
    pub(crate) began_ms: u64,
    /// The Unix time at which the callee answered; 0 before.
    pub(crate) answered_ms: u64,
    pub(crate) policy: RecordPolicy,
    pub(crate) stage: RecordingStage,
    pub(crate) state: RecordingState,
    /// Each side's last request by `a=recordpref`; indexed by side.
    pub(crate) preferences: [Option<RecordingAction>; 2],
    /// The index of the stream that is recorded, or why there is none.
    pub(crate) audio: Result<usize, RecordingFailure>,
    /// Side B is the first track. A person keeps its track when a transfer changes its side.
    pub(crate) is_swapped: bool,
    pub(crate) tracks: [Track; 2],
    pub(crate) participants: [Option<Participant>; 2],
    /// The Call-IDs of the two legs.
    pub(crate) call_ids: [Arc<str>; 2],
    /// The person who left last.
    pub(crate) former: Option<Participant>,
    pub(crate) file: FileState,
    /// The number of files begun.
    pub(crate) files: u32,
    pub(crate) recorders: Vec<Recorder>,
    pub(crate) parts: Vec<RecordingPart>,
    pub(crate) last_failure: Option<RecordingFailure>,
    /// One timer for the file and all recorders.
    pub(crate) timer: Option<(Instant, TimerKey)>,
    /// The recording has a change that is not replicated yet.
    pub(crate) is_changed: bool,
}

impl Recording {
    /// The plan for a call that is not answered yet.
    pub(crate) fn new(id: CallId, policy: RecordPolicy) -> Recording {
        Recording {
            id,
            began_ms: 0,
            answered_ms: 0,
            policy,
            stage: RecordingStage::Planned,
            state: RecordingState::Off,
            preferences: [None; 2],
            audio: Err(RecordingFailure::NoAudio),
            is_swapped: false,
            tracks: Default::default(),
            participants: Default::default(),
            call_ids: Default::default(),
            former: None,
            file: FileState::Idle,
            files: 0,
            recorders: Vec::new(),
            parts: Vec::new(),
            last_failure: None,
            timer: None,
            is_changed: false,
        }
    }

    /// The track that carries the audio sent by a side.
    pub(crate) fn track_of(&self, side: Side) -> usize {
        slot(if self.is_swapped { side.other() } else { side })
    }
}

/// The progress of a recording's call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordingStage {
    /// No callee has answered. Early media goes to the file, and recorders are not called yet.
    Early,
    /// Early media was recorded, but the callee that has answered is not.
    Dropped,
    /// The target of a transfer has answered, and has nobody to talk to yet.
    Planned,
    /// The two sides have just been connected, and the policy has yet to be applied.
    Answered,
    Connected,
}

/// The file of a recording.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FileState {
    Idle,
    Writing {
        name: Arc<str>,
        stream: usize,
        /// The time at which the next file takes over.
        until: Instant,
        /// The relay has reported that audio does not reach the file.
        is_lost: bool,
    },
    /// The relay could not begin a file.
    Failed {
        retry_at: Instant,
    },
}

/// One configured recorder in a call. Its trunks and their peers are tried in turn.
#[derive(Debug)]
pub(crate) struct Recorder {
    pub(crate) name: Arc<str>,
    /// The index that selects the recorder's two copy streams in the relay.
    pub(crate) copy_slot: u8,
    /// The peers that have failed in this round.
    pub(crate) tried: SmallVec<(TrunkId, usize), 2>,
    /// Further addresses of the peer that was tried last, the best last.
    pub(crate) addresses: Vec<(Hop, Target)>,
    /// One of the failures of this round may be temporary, so another round follows.
    pub(crate) may_recover: bool,
    /// Capacity in the limits of the trunk that is tried next.
    pub(crate) claims: Claims,
    pub(crate) state: RecorderState,
}

#[derive(Debug)]
pub(crate) enum RecorderState {
    /// The next peer is to be tried.
    Idle,
    Resolving {
        id: ResolveId,
        hop: Box<Hop>,
    },
    /// The next peer is tried when this request for capacity is answered.
    Waiting(ResolveId),
    Session(Box<RecorderSession>),
    /// All peers have failed.
    Failed {
        retry_at: Option<Instant>,
    },
}

/// Identifies a dialog with a recorder within a shard. Our tag ends with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RecorderId(u64);

impl RecorderId {
    /// `None` if we cannot have made this tag.
    pub(crate) fn of_tag(tag: &str) -> Option<RecorderId> {
        let end = tag.get(tag.len().checked_sub(16)?..)?;
        u64::from_str_radix(end, 16).ok().map(RecorderId)
    }
}

/// A dialog with a recorder: the recording session of RFC 7866.
#[derive(Debug)]
pub(crate) struct RecorderSession {
    pub(crate) id: RecorderId,
    pub(crate) leg: Leg,
    /// Counts the dialog in the limits of its trunk.
    pub(crate) _permit: Option<Permit>,
    pub(crate) streams: [StreamSide; 2],
    /// The ports that the dialog had on another node or in another call, until they are bound here.
    pub(crate) carried: Option<Box<([ReplicatedStreamSide; 2], AdoptMode)>>,
    /// The time at which the recorder accepted the dialog.
    pub(crate) confirmed_at: Option<Instant>,
    /// The tracks of the session in force; `None` if they were not negotiated on this node.
    pub(crate) agreed: Option<[Track; 2]>,
    /// Digests of the snapshots that the recorder has accepted and refused last.
    pub(crate) known: Option<u64>,
    pub(crate) refused: Option<u64>,
    /// The write that our next re-INVITE waits for. Until the recorder accepts one, the record says that
    /// the next node has to send one too.
    pub(crate) before_invite: Option<RefreshWrite>,
    /// Our one request without a final response.
    pub(crate) request: Option<RecorderRequest>,
    /// Our offer in the 2xx to a recorder's re-INVITE without one, until the ACK.
    pub(crate) offer_in_ok: Option<Bytes>,
    pub(crate) keepalive_at: Instant,
}

/// A request to a recorder.
#[derive(Debug)]
pub(crate) struct RecorderRequest {
    pub(crate) sent: SentRequest,
    /// `None` for OPTIONS.
    pub(crate) offer: Option<RecorderOffer>,
}

/// All that is left of a dialog with a recorder until the final response to our BYE, or to our
/// cancelled INVITE.
#[derive(Debug)]
pub(crate) struct RecorderBye {
    pub(crate) leg: Leg,
    pub(crate) hint: ShardHint,
    pub(crate) sent: SentRequest,
    /// `sent` has no final response yet.
    pub(crate) is_open: bool,
    /// Nor has a re-INVITE from before the BYE.
    pub(crate) has_reinvite: bool,
}

/// The offer in an INVITE to a recorder.
#[derive(Debug)]
pub(crate) struct RecorderOffer {
    pub(crate) sdp: Bytes,
    pub(crate) tracks: [Track; 2],
    pub(crate) digest: u64,
    /// A transfer has made its ports or SRTP keys useless since it was sent.
    pub(crate) is_outdated: bool,
}
