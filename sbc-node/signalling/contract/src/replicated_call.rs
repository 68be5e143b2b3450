//! A call in the replicated state: plain data, enough for another node to carry on both legs.
//!
//! There is no behaviour and no encoding here: the edge turns records into the cluster's format.
//! Interfaces and trunks are named, because their indexes differ between nodes.
//!
//! A new field goes here first. It is filled in `b2bua/src/restore/` (`record`, `leg_record`), which
//! also reads it at a takeover. `store/src/replicated_call.rs` encodes it, as a new field of
//! `proto/proto/record.proto`: nodes of the former release leave it out.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;

use super::cdr::{Billing, EndCause};
use super::recording::{Gap, Participant, RecordingFault, RecordingPart, RecordingState};
use super::sdp_history::SdpHistory;
use crate::call_id::CallId;
use crate::dialog::Dialog;
use crate::media::{Play, Remote, Side, SourceCheckpoint, SrtpKeys, StreamKind, Tally};
use crate::net::Transport;
use crate::routing::RecordPolicy;
use crate::sip::{Message, Method};
use crate::user_id::UserId;

/// A call as it is replicated. [`ReplicatedCall::early`] is set while it has no final response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicatedCall {
    pub id: CallId,
    /// The shard hash that Call-IDs, tags and branches of this call carry.
    pub shard_hash: u32,
    pub a: ReplicatedLeg,
    pub b: ReplicatedLeg,
    /// Set while the call has no final response. Leg B is then the dialog of the first attempt, and
    /// the fields about the answer have no meaning.
    pub early: Option<Box<ReplicatedSetup>>,
    /// One entry per `m=` line, in order; empty for a call without media.
    pub streams: Vec<ReplicatedStream>,
    /// Unix time of the INVITE and of the 2xx, milliseconds.
    pub started_ms: u64,
    pub answered_ms: u64,
    /// The time at which the duration limit ends the call, Unix milliseconds.
    pub ends_by_ms: Option<u64>,
    /// Request-URI of the INVITE as the caller sent it, for the CDR.
    pub dialled: String,
    pub billing: Billing,
    pub services: ReplicatedServices,
    /// `None` if nothing is or may be recorded, and while the call has no final response.
    pub recording: Option<Box<ReplicatedRecording>>,
    /// The data for retransmitting the 2xx to the caller; only in the first record of an answered
    /// call.
    pub answer: Option<ReplicatedAnswer>,
    /// Of sides A and B; empty while the call has no final response.
    pub sides: [ReplicatedSide; 2],
    /// Counts the writes of this call; a higher one replaces a lower one.
    pub revision: u32,
    /// Unix time of this write, milliseconds; `None` in records of earlier releases.
    pub written_ms: Option<u64>,
    /// The last time at which a node served the call. The node that adopts the record sets it, and it is not stored.
    pub served_ms: Option<u64>,
    /// The [offset](super::WallClock::offset_ms) of the clock that these times are from.
    pub clock_offset_ms: Option<i64>,
}

impl ReplicatedCall {
    /// The address group that the call follows to another node: that of leg A, or of leg B if the
    /// address of leg A does not float.
    pub fn group(&self) -> u32 {
        if self.a.group == 0 { self.b.group } else { self.a.group }
    }

    /// Whether a message of this call belongs to the node that owns the record, whichever node
    /// began its transaction. The owner has the transactions of an unanswered call, answers the
    /// requests in its dialogs, and acknowledges the final response to any INVITE in them (RFC 3261
    /// §13.2.2.4). It also has to recognise a late copy of the INVITE.
    pub fn expects(&self, message: &Message) -> bool {
        if let Some(early) = &self.early {
            let mut tags = early.attempts.iter().map(|attempt| &*attempt.leg.dialog.local_tag);
            return message.is_request() || tags.any(|tag| tag == message.from_tag());
        }
        if message.method() == Some(&Method::Invite) && message.to_tag().is_none() {
            return *self.a.dialog.remote_tag == *message.from_tag();
        }
        if message.is_request() {
            let is_called = |leg: &&ReplicatedLeg| Some(&*leg.dialog.local_tag) == message.to_tag();
            return [&self.a, &self.b].iter().any(is_called);
        }
        let is_final = message.status() >= Some(200);
        let is_of_invite = message.cseq().is_ok_and(|cseq| cseq.method == "INVITE");
        let sent = |leg: &&ReplicatedLeg| *leg.dialog.local_tag == *message.from_tag();
        is_final && is_of_invite && [&self.a, &self.b].iter().any(sent)
    }

    /// Whether a request, a transfer or the end is under way in a call that was answered before.
    pub fn is_changing(&self) -> bool {
        let is_changing = |side: &ReplicatedSide| {
            side.requests.iter().any(|request| !request.is_answered)
                || side.transfer.is_some()
                || side.has_hung_up
        };
        self.end().is_some() || self.sides.iter().any(is_changing)
    }

    /// Whether the record was made at the moment of the callee's answer.
    pub fn is_made_at_answer(&self) -> bool {
        self.written_ms == Some(self.answered_ms)
    }

    /// The end of the call, and the side whose record has it. Only its last record has one.
    pub fn end(&self) -> Option<(Side, ReplicatedEnd)> {
        Side::BOTH.into_iter().zip(&self.sides).find_map(|(side, of)| Some((side, of.end?)))
    }

    /// Whether the leg of a side belongs to another call now.
    pub fn has_handed_over(&self, side: Side) -> bool {
        self.end().is_some_and(|(gone, end)| gone == side && end.is_handed_over())
    }
}

/// The identity of a side of an answered call, and its transactions that are under way.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicatedSide {
    /// Its identity headers, one value per line.
    pub asserted: Option<Box<str>>,
    /// The From of its last request, if that differs from the dialog's.
    pub from: Option<Box<str>>,
    /// Its name for the other side, if that has changed.
    pub shown: Option<Box<str>>,
    pub is_private: bool,
    pub requests: Vec<ReplicatedRequest>,
    /// The CSeq of our INVITE without SDP, whose 2xx with the offer may still come. After a challenge it
    /// may have a higher one.
    pub offerless_seq: Option<u32>,
    /// The CSeq of one that has had its ACK with the answer. That ACK may be lost.
    pub answered_offerless_seq: Option<u32>,
    pub transfer: Option<ReplicatedTransfer>,
    /// Its REFERs that were passed on: their CSeq on this leg, and on the other.
    pub refers: Vec<(u32, u32)>,
    /// Its BYE is answered, and the other side has none yet.
    pub has_hung_up: bool,
    /// A transfer has brought its leg into this call, and it has yet to accept the session.
    pub is_joining: bool,
    /// The call is over for this side. The other one may still lack its BYE.
    pub end: Option<ReplicatedEnd>,
}

/// The end of a call, in its last record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicatedEnd {
    /// Unix milliseconds.
    pub at_ms: u64,
    /// `None` if the side has hung up. After a transfer, its leg belongs to another call. With any other
    /// cause, both sides may lack their BYE.
    pub cause: Option<EndCause>,
}

impl ReplicatedEnd {
    /// Whether a hang-up by the SBC with this cause is written to the record.
    pub fn has_hang_up_for(cause: EndCause) -> bool {
        !matches!(
            cause,
            // The state of the call is in doubt, or another node decides whether it goes on.
            EndCause::InternalError | EndCause::Shutdown | EndCause::AddressMoved
            // One leg must get no BYE: it has gone to another call, or has no peer.
            | EndCause::Transferred | EndCause::FeatureCode
        )
    }

    /// The end of a call whose transferee has moved to another call.
    pub fn of_transfer(at_ms: u64) -> ReplicatedEnd {
        ReplicatedEnd { at_ms, cause: Some(EndCause::Transferred) }
    }

    pub fn is_handed_over(self) -> bool {
        self.cause == Some(EndCause::Transferred)
    }
}

/// A re-INVITE, UPDATE or REFER whose sender may lack its final response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicatedRequest {
    /// The start line and the headers that a response repeats. An SDP might have SRTP keys.
    pub head: Bytes,
    /// Its transport, our address and the sender's.
    pub transport: Transport,
    pub local: SocketAddr,
    pub remote: SocketAddr,
    /// Our 2xx up to the SDP, which is the leg's `sdp_local`; `None` while the request has no answer.
    pub ok: Option<Bytes>,
    /// Its final response was sent: the 2xx in `ok`, or else a failure.
    pub is_answered: bool,
}

/// A transfer that the SBC carries out for a side. The call to its target has no record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicatedTransfer {
    /// The CSeq of the REFER.
    pub seq: u32,
    /// The side gets no NOTIFY.
    pub is_silent: bool,
}

/// The media services of a call, as far as they do not follow from its SDP.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicatedServices {
    /// The relay transcodes if the legs have different codecs. Only nodes of bdf9ecc read this; later
    /// ones derive it from the SDP.
    pub converts: bool,
    /// Of sides A and B.
    pub sides: [ReplicatedSideServices; 2],
}

/// The services for one side of a call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicatedSideServices {
    pub play: Option<Play>,
    /// An application gets each DTMF digit.
    pub listens: bool,
    /// An application waits for DTMF digits. The digits themselves are not replicated.
    pub gathers: bool,
}

/// The 2xx to the caller's INVITE.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicatedAnswer {
    /// Its bytes up to the SDP, which is the leg's `sdp_local`.
    pub head: Bytes,
    /// The source address of the INVITE, which came by UDP.
    pub source: SocketAddr,
    /// Its CSeq.
    pub seq: u32,
}

/// The part of a record that only an unanswered call has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicatedSetup {
    /// The caller's INVITE as it came, its transport, our address and the caller's.
    pub invite: Bytes,
    /// Its start line and headers after rules, translation and the script; empty in records of older
    /// nodes.
    pub changed: Bytes,
    pub transport: Transport,
    pub local: SocketAddr,
    pub remote: SocketAddr,
    /// The last provisional response that the caller got; empty if none.
    pub provisional: Bytes,
    /// The last RSeq sent to the caller, and whether `provisional` waits for its PRACK.
    pub rseq: u32,
    pub unacknowledged: bool,
    /// The first 18x relayed to the caller, Unix milliseconds.
    pub ringing_ms: Option<u64>,
    /// Targets that failed before this one.
    pub failed: Vec<ReplicatedFailure>,
    /// The attempts at the current target: one, or one for each of several contacts of a user.
    pub attempts: Vec<ReplicatedAttempt>,
    /// Set while the targets are members of a ring group, which is then the user of the billing.
    pub group: Option<GroupProgress>,
    /// The number of contacts that ring groups have added to the call; 0 in records of older nodes.
    pub members: u32,
}

/// The progress of a call through its ring group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupProgress {
    /// The ring time of a member.
    pub ring_ms: u64,
    /// Its end for the members that ring now, in Unix time; `None` until one has responded.
    pub rings_until_ms: Option<u64>,
    /// The URIs of the members that are left, in order, and that of the fallback.
    pub members: Vec<String>,
    pub fallback: Option<String>,
}

/// One contact or peer being tried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicatedAttempt {
    /// The dialog as our INVITE began it.
    pub leg: ReplicatedLeg,
    /// Our INVITE as it was sent: its branch, CSeq and offer.
    pub request: Bytes,
    /// A provisional response came.
    pub proceeding: bool,
    /// The number of challenges answered.
    pub challenges: u8,
    /// The session interval that the peer insists on, seconds.
    pub min_se: Option<u32>,
    /// The early dialogs, oldest first.
    pub forks: Vec<ReplicatedFork>,
}

/// A target that was tried and failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicatedFailure {
    pub trunk: String,
    pub peer: Option<SocketAddr>,
    pub status: u16,
    /// The user or number that was tried, once the call has come to a ring group.
    pub member: Option<String>,
}

/// One early dialog of leg B, and the tag by which the caller knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicatedFork {
    /// Unique among the call's current forks.
    pub number: u8,
    pub a_tag: String,
    pub leg: ReplicatedLeg,
    /// The last RSeq received from this fork (RFC 3262).
    pub rseq: Option<u32>,
    /// An RSeq sent to the caller, and the fork's corresponding RSeq.
    pub reliable: Option<(u32, u32)>,
    /// The caller got an SDP from this fork.
    pub described: bool,
    /// An UPDATE or PRACK has changed the session since. `false` if a fork that has ended has had the media after it.
    pub changed: bool,
    /// The SBC has answered the last such offer in the place of the caller.
    pub is_caller_unaware: bool,
    /// The SBC has answered all such offers in the place of the callee.
    pub is_callee_unaware: bool,
}

/// The facts that a leg keeps from the calls that it was part of before a transfer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LegHistory {
    /// The age of its dialog when the present call was answered. This counts against `max-duration`.
    pub connected_ms: u64,
    /// Set if its party has joined the conversation as the agent of a queue.
    pub assignment: Option<AgentAssignment>,
    /// Set if the SBC has called its party on a trunk.
    pub outbound: Option<OutboundLeg>,
}

/// The terms of a call to a trunk. They hold for as long as that leg is up, whoever is connected with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutboundLeg {
    /// The called number, by which the leg counts in the limits by prefix.
    pub number: Box<str>,
    /// The `max-duration` of the trunk of the user that pays for the leg.
    pub payer_limit_ms: Option<u64>,
    pub is_emergency: bool,
}

/// An agent, and the queue whose caller it serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentAssignment {
    pub queue: Arc<str>,
    pub agent: Arc<str>,
}

/// One leg: a confirmed dialog (RFC 3261 §12) and the path to its peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicatedLeg {
    pub trunk: String,
    /// The registered user at the far end; `None` for the peer of a trunk, and in records of earlier
    /// releases.
    pub user: Option<UserId>,
    pub interface: String,
    /// The address group of its media; 0 if the call's addresses do not float, and in records of
    /// earlier releases.
    pub group: u32,
    /// Our address on this leg; `None` in records of earlier releases.
    pub our_address: Option<SocketAddr>,
    /// Our Contact as the peer knows it; `-` if the peer needs a re-INVITE in any case; empty in
    /// records of earlier releases.
    pub contact: String,
    pub dialog: Dialog,
    pub transport: Transport,
    /// The address to which requests of this leg last went; `None` if its next hop was never
    /// resolved.
    pub next_hop: Option<SocketAddr>,
    /// Requests used a connection that the peer had opened from `next_hop`.
    pub connection: bool,
    /// The methods and option tags that the peer announced, as bit sets. The two highest bits of
    /// `supported` say that a screening rule has withheld or replaced its number.
    pub allow: u32,
    pub supported: u32,
    pub session_timer: Option<ReplicatedSessionTimer>,
    /// The largest Min-SE of the peer, seconds. It holds for the whole dialog (RFC 4028 §7.4).
    pub min_se: Option<u32>,
    /// Session id and version of our `o=` on this leg (RFC 4566 §5.2).
    pub sdp_session: u64,
    pub sdp_version: u64,
    /// The last SDP that we sent and received on this leg.
    pub sdp_local: Option<Bytes>,
    pub sdp_remote: Option<Bytes>,
    /// `None` in records of earlier releases.
    pub sdp_history: Option<SdpHistory>,
    /// CSeq of our INVITE from a fixed address whose 2xx may lack its ACK.
    pub moving_seq: Option<u32>,
    /// `None` before the leg's first transfer, and in records of earlier releases.
    pub history: Option<Box<LegHistory>>,
    /// The peer was admitted for an emergency call by its IP address alone.
    pub is_unproven: bool,
}

/// A negotiated session timer (RFC 4028).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicatedSessionTimer {
    pub expires_s: u32,
    /// True when we refresh, false when the peer does.
    pub we_refresh: bool,
}

/// One `m=` line of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicatedStream {
    pub kind: StreamKind,
    pub a: ReplicatedStreamSide,
    pub b: ReplicatedStreamSide,
    /// The relay was given only addresses, so a node that stands by need not read the SDPs.
    pub is_plain: bool,
}

/// One side of a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicatedStreamSide {
    /// The ports in our SDP to the peer, if the side is bound.
    pub local: Option<crate::media::Local>,
    /// The media interface of that side, by name, and whether it uses IPv6.
    pub interface: String,
    pub ipv6: bool,
    pub remote: Option<Remote>,
    pub latched: Option<SocketAddr>,
    /// The RTP source that the peer hears, once the SBC has written to it.
    pub source: Option<SourceCheckpoint>,
    /// The SRTP keys of the last DTLS handshake with the endpoint.
    pub agreed: Option<Box<SrtpKeys>>,
    /// The counters and the MOS of the media from the endpoint so far.
    pub tally: Option<Box<Tally>>,
}

/// The recording of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicatedRecording {
    /// The call with which the recording began, and the Unix time at which the recording started.
    pub id: CallId,
    pub began_ms: u64,
    pub policy: RecordPolicy,
    pub state: RecordingState,
    /// Recorders get side B as their first stream.
    pub is_swapped: bool,
    /// The senders of the two streams, then the person who left last.
    pub participants: Vec<Participant>,
    /// The number of files begun.
    pub files: u32,
    pub parts: Vec<RecordingPart>,
    pub recorders: Vec<ReplicatedRecorder>,
}

impl ReplicatedRecording {
    /// Gives the open parts a last gap: no node served the call between these Unix times.
    pub fn note_outage(&mut self, from_ms: u64, to_ms: u64) {
        for part in self.parts.iter_mut().filter(|part| part.is_open()) {
            let from_ms = from_ms.max(part.from_ms);
            part.gaps.push(Gap {
                at_ms: from_ms - part.from_ms,
                duration_ms: to_ms.saturating_sub(from_ms),
                fault: Some(RecordingFault::Takeover),
            });
        }
    }
}

/// A dialog that a recorder has accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicatedRecorder {
    pub name: String,
    /// Without SRTP keys: the next node agrees on new ones. Its only SDP is that of a recorder
    /// that takes plain RTP.
    pub leg: ReplicatedLeg,
    pub streams: [ReplicatedStreamSide; 2],
    /// The digest of the streams and the metadata that the recorder has accepted.
    pub known: u64,
}
