//! Snapshots of calls, as `sbcctl calls` shows them.

use std::net::IpAddr;
use std::sync::Arc;

use crate::QueueEntry;
use crate::call_id::CallId;
use crate::charging_vector::ChargingVector;
use crate::media::{Encryption, MediaId, StreamStats, Transcoding};
use crate::user_id::UserId;
use crate::{CdrLeg, RecordingState};

/// The state of a call, as it is shown to operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CallState {
    /// No provisional response except 100 has come.
    Calling,
    /// 18x was relayed.
    Ringing,
    /// Answered by B, held back until it is replicated.
    Committing,
    Up,
    Ending,
}

/// One leg of a [`CallSummary`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LegSummary {
    /// As the CDR will have it if the call ends now.
    pub leg: CdrLeg,
    /// Name of the codec or format in use in each live stream; before the answer, the first of
    /// our offer.
    pub codecs: Vec<String>,
    /// The user, queue or park slot that is the peer of this leg.
    pub user: Option<UserId>,
}

/// A call as it is now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallSummary {
    pub id: CallId,
    pub state: CallState,
    pub from: String,
    /// The display name in From; empty if there is none.
    pub from_name: String,
    /// The caller has asked for privacy (RFC 3323).
    pub is_withheld: bool,
    pub is_callee_withheld: bool,
    pub to: String,
    pub dialled: String,
    /// Address of record of the registered user who called.
    pub user: Option<String>,
    /// Address of record of the first registered user that was called.
    pub called_user: Option<String>,
    /// Address of the node that answered the call, if this one has taken it over.
    pub nas: Option<IpAddr>,
    /// The name of that node.
    pub first_node: Option<Arc<str>>,
    /// It was taken over after its answer.
    pub has_moved: bool,
    pub vector: Option<Arc<ChargingVector>>,
    /// Unix milliseconds.
    pub started_ms: u64,
    pub answered_ms: Option<u64>,
    /// The call has shown no life since an outage.
    pub is_silent: bool,
    pub a: LegSummary,
    /// `None` until a target is tried.
    pub b: Option<LegSummary>,
    /// Names the session whose counters the anchor has; `None` without media.
    pub media: Option<MediaId>,
    pub is_held: bool,
    pub replicated: bool,
    pub recording: RecordingState,
    /// The encryption of each stream on both legs; empty until the call is answered.
    pub encryptions: Vec<[Encryption; 2]>,
    /// The transcoding of the audio from each side of each stream.
    pub transcodings: Vec<[Option<Transcoding>; 2]>,
    /// The queue or slot in which the caller waits, or that has made this call to an agent.
    pub queue: Option<QueueEntry>,
    /// Set if this is the call to a third party.
    pub third_party: Option<crate::ThirdParty>,
    /// A third party was asked for, and may be in the call.
    pub may_be_watched: bool,
}

impl CallSummary {
    /// Adds the encryption and transcoding of the streams to their counters.
    pub fn describe_streams(&self, streams: &mut [StreamStats]) {
        note_encryptions(&self.encryptions, streams);
        note_transcodings(self.transcodings.iter().copied(), streams);
    }
}

/// Adds the encryption of each stream to the counters of the same streams.
pub fn note_encryptions(encryptions: &[[Encryption; 2]], streams: &mut [StreamStats]) {
    for ([a, b], stats) in encryptions.iter().zip(streams) {
        stats.a.encryption = Some(*a);
        stats.b.encryption = Some(*b);
    }
}

/// Adds the transcoding of each stream to the counters of the same streams.
pub fn note_transcodings(
    transcodings: impl Iterator<Item = [Option<Transcoding>; 2]>,
    streams: &mut [StreamStats],
) {
    for ([a, b], stats) in transcodings.zip(streams) {
        stats.a.converted = a;
        stats.b.converted = b;
    }
}
