//! Snapshots of calls, as `sbcctl calls` shows them.

use std::net::IpAddr;
use std::sync::Arc;

use super::call::{Leg, Phase, Trying};
use super::offer_answer::answer::codecs_of;
use super::offer_answer::encryption::note_encryptions;
use super::offer_answer::formats;
use super::offer_answer::streams::note_transcodings;
use super::view::CallView;
use crate::call_id::CallId;
use crate::charging_vector::ChargingVector;
use crate::contract::{CdrLeg, RecordingState};
use crate::media::{Encryption, MediaId, StreamStats, Transcoding};
use crate::queues::{QueueOutcome, QueueVisit};
use crate::redact;
use crate::user_id::UserId;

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
    pub queue: Option<QueueVisit>,
}

impl CallSummary {
    pub(crate) fn of(call: CallView<'_>) -> Self {
        let (state, trying) = match call.phase {
            Phase::Setup(setup) => {
                let state = match (setup.committing(), call.facts.ringing_ms()) {
                    (Some(_), _) => CallState::Committing,
                    (None, Some(_)) => CallState::Ringing,
                    (None, None) => CallState::Calling,
                };
                (state, setup.trying().and_then(Trying::leg))
            }
            Phase::Up(_) => (CallState::Up, None),
            Phase::Ending(_) => (CallState::Ending, None),
        };
        let answered = call.media.codecs(call.a.sdp.local());
        CallSummary {
            id: call.key.id,
            state,
            from: redact::uri(call.a.parties().0).into_owned(),
            from_name: call.a.caller_name(),
            is_withheld: call.is_private(crate::media::Side::A),
            is_callee_withheld: call.is_private(crate::media::Side::B),
            to: redact::uri(call.a.parties().1).into_owned(),
            dialled: redact::uri(call.facts.dialled()).into_owned(),
            user: call.facts.billing().user.as_deref().map(str::to_owned),
            called_user: call.facts.billing().called_user.as_deref().map(str::to_owned),
            nas: call.facts.billing().nas,
            first_node: call.facts.billing().first_node.clone(),
            has_moved: call
                .facts
                .answered_ms()
                .is_some_and(|at| call.facts.billing().has_moved_since(at)),
            vector: call.facts.billing().vector.clone(),
            started_ms: call.facts.started_ms(),
            answered_ms: call.facts.answered_ms(),
            is_silent: call.facts.billing().silent_since_ms.is_some(),
            a: leg(call.a, &answered),
            b: call.phase.b().or(trying).map(|b| leg(b, &answered)),
            media: call.media.is_open().then_some(call.media.id()),
            is_held: call.media.is_held(),
            replicated: call.facts.is_replicated(),
            recording: call.recordings.state(),
            encryptions: call.encryptions(),
            transcodings: call.media.transcodings().collect(),
            queue: queue(call),
        }
    }

    /// Adds the encryption and transcoding of the streams to their counters.
    pub fn describe_streams(&self, streams: &mut [StreamStats]) {
        note_encryptions(&self.encryptions, streams);
        note_transcodings(self.transcodings.iter().copied(), streams);
    }
}

fn queue(call: CallView<'_>) -> Option<QueueVisit> {
    let visit = call.facts.billing().queue.as_deref();
    let Some(room) = call.waiting_room() else {
        return visit.filter(|_| call.is_offer()).cloned();
    };
    // The visit still names an agent that has not answered.
    let is_calling = call.phase.transfer().is_some();
    let agent = visit.filter(|_| is_calling).and_then(|visit| visit.agent.clone());
    Some(QueueVisit { agent, ..QueueVisit::new(room.user.as_ref()?.into(), QueueOutcome::Other) })
}

fn leg(leg: &Leg, answered: &[String]) -> LegSummary {
    let mut codecs = formats::in_use(&leg.sdp, answered);
    if codecs.is_empty() {
        codecs = codecs_of(leg.sdp.local());
    }
    LegSummary { leg: CdrLeg::of(leg), codecs, user: leg.user.clone() }
}
