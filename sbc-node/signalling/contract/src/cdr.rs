//! Call detail records: what is written about a call attempt when it is over.
//!
//! This is only the content. `sbc-record` declares the fields that are written of it.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use sbc_bot_types::BotReport;
pub use sbc_cdr_words::{AttemptCause, EndCause, EndedBy, MISSING_AUDIO_MOS, QueueOutcome};

use super::recording::{RecordingFailure, RecordingPart};
use super::text_message::CdrText;
use crate::QueueEntry;
use crate::call_id::CallId;
use crate::charging_vector::ChargingVector;
use crate::grounds::{Grounds, Unusable};
use crate::media::{Side, StreamStats};
use crate::net::Transport;
use crate::passport::Signature;
use crate::routing::{NETWORK_BLOCKED, RejectCause, TrunkConfig};
use crate::script::Vars;

impl Cdr {
    /// A record that begins and ends at `at_ms`, without parties, targets, a response or media.
    pub fn new(call: CallId, at_ms: u64, ended_by: EndedBy) -> Cdr {
        Cdr {
            call,
            started_ms: at_ms,
            ringing_ms: None,
            answered_ms: None,
            ended_ms: at_ms,
            dialled: String::new(),
            from: String::new(),
            to: String::new(),
            from_name: String::new(),
            a: CdrLeg::default(),
            b: None,
            attempts: Vec::new(),
            status: 0,
            reason: String::new(),
            ended_by,
            end_reason: None,
            codecs: Vec::new(),
            media: Vec::new(),
            recordings: Vec::new(),
            replicated: false,
            written: Written::Never,
            billing: Billing::default(),
            refused: None,
            bot: None,
        }
    }

    /// The outcome of the call in its queue or park slot, and the time that it has waited there.
    pub fn queue(&self) -> Option<(QueueEntry, u64)> {
        let mut entry = QueueEntry::clone(self.billing.queue.as_ref()?);
        let is_transferred = self.ended_by == EndedBy::Sbc(EndCause::Transferred);
        let is_final = match entry.outcome {
            QueueOutcome::Closed
            | QueueOutcome::Full
            | QueueOutcome::Timeout
            | QueueOutcome::Unattended
            | QueueOutcome::Left
            | QueueOutcome::Callback
            | QueueOutcome::CalledBack
            | QueueOutcome::Offer => true,
            QueueOutcome::Answered
            | QueueOutcome::Retrieved
            | QueueOutcome::Returned
            | QueueOutcome::Transferred => is_transferred,
            QueueOutcome::Abandoned | QueueOutcome::Other => false,
        };
        if !is_final {
            let has_given_up = self.ended_by == EndedBy::Caller;
            entry.outcome =
                if has_given_up { QueueOutcome::Abandoned } else { QueueOutcome::Other };
            entry.agent = None;
        }
        let has_waited = self.b.as_ref().is_some_and(|b| *b.trunk == *TrunkConfig::WAITING_ROOM);
        let waited_ms = if has_waited && let Some(answered_ms) = self.answered_ms {
            self.ended_ms.saturating_sub(entry.since_ms(answered_ms))
        } else {
            0
        };
        Some((entry, waited_ms))
    }

    /// A sentence for operators about who or what ended the call.
    pub fn hangup(&self) -> String {
        if let Some(text) = &self.billing.sms {
            return text.delivery_status.words().to_owned();
        }
        let words = self.end_words();
        if self.billing.silent_since_ms.is_none() {
            return words;
        }
        format!("the call was silent after an outage, and is billed until that began ({words})")
    }

    fn end_words(&self) -> String {
        let answered = self.answered_ms.is_some();
        match (self.ended_by, answered) {
            (EndedBy::Caller, true) => "the caller hung up".to_owned(),
            (EndedBy::Caller, false) => "the caller gave up before an answer".to_owned(),
            (EndedBy::Callee, true) => "the called side hung up".to_owned(),
            (EndedBy::Callee, false) => match (self.status, self.last_cause()) {
                (403, Some(AttemptCause::Password(why))) => why.to_string(),
                (486 | 600, _) => "the called side is busy".to_owned(),
                (603, _) if self.reason == NETWORK_BLOCKED => {
                    "a network blocked the call".to_owned()
                }
                (603, _) => "the called side declined".to_owned(),
                (404 | 410 | 484 | 604, _) => "the called side does not know the number".to_owned(),
                (480, _) => "the called side is not available".to_owned(),
                (408, _) => "the called side did not answer in time".to_owned(),
                // The caller gets a target's 503 as 500 (RFC 3261 §16.7).
                (500, None) if self.attempts.last().is_some_and(|last| last.status == 503) => {
                    "the called side refused with 503 Service Unavailable".to_owned()
                }
                (status, _) => format!("the called side refused with {status} {}", self.reason),
            },
            (EndedBy::Sbc(EndCause::Refused), _) => match (&self.refused, self.a.peer) {
                (Some(Refused { cause: RejectCause::UnknownSource, .. }), Some(peer)) => {
                    format!("refused here: no trunk has the source {}", peer.ip())
                }
                (Some(Refused { cause, about }), _) if about.is_empty() => {
                    format!("refused here: {}", cause.words())
                }
                (Some(Refused { cause, about }), _) => {
                    format!("refused here: {} ({about})", cause.words())
                }
                (None, _) => format!("refused here with {} {}", self.status, self.reason),
            },
            (EndedBy::Sbc(cause @ (EndCause::Unreachable | EndCause::Media)), false) => {
                match (cause, self.attempts.last().and_then(CdrAttempt::failure)) {
                    (EndCause::Media, Some(why)) => why,
                    (_, Some(why)) => format!("{}: {why}", cause.words()),
                    (_, None) => cause.words().to_owned(),
                }
            }
            (EndedBy::Sbc(cause @ (EndCause::NotRecorded | EndCause::RecordingLost)), _) => {
                match self.recording_failure() {
                    Some(failure) => format!("{}: {failure}", cause.words()),
                    None => cause.words().to_owned(),
                }
            }
            (EndedBy::Sbc(EndCause::Redirected), _) => {
                let trunks =
                    self.billing.contacts.iter().filter_map(|contact| contact.trunk.as_deref());
                let mut trunks: Vec<&str> = trunks.collect();
                trunks.dedup();
                if trunks.is_empty() {
                    return "redirected to its own URI".to_owned();
                }
                format!("redirected to {}", trunks.join(", then "))
            }
            (EndedBy::Sbc(cause), _) => cause.words().to_owned(),
        }
    }

    /// The last reason why the call was not recorded.
    fn recording_failure(&self) -> Option<RecordingFailure> {
        match self.last_cause() {
            Some(AttemptCause::NotRecorded(failure)) => Some(*failure),
            Some(_) | None => self.recordings.iter().rev().find_map(RecordingPart::last_failure),
        }
    }

    fn last_cause(&self) -> Option<&AttemptCause> {
        self.attempts.last()?.cause.as_ref()
    }

    /// The trunk by which the call left, or was last tried.
    pub fn last_trunk(&self) -> Option<&str> {
        match &self.b {
            Some(b) => Some(&b.trunk),
            None => Some(&self.attempts.last()?.trunk),
        }
    }

    /// The facts behind a refusal, if there is more to say than its cause.
    pub fn grounds(&self) -> Option<&Grounds> {
        Some(&*self.refused.as_ref()?.about).filter(|about| !about.is_empty())
    }

    /// From the answer to the end.
    pub fn duration_ms(&self) -> u64 {
        self.answered_ms.map_or(0, |at| self.ended_ms.saturating_sub(at))
    }

    /// Seconds to bill.
    pub fn billable_s(&self) -> u64 {
        billable_s(self.duration_ms())
    }
}

/// Seconds to bill for a time from the answer to the end: each one begun counts.
pub fn billable_s(duration_ms: u64) -> u64 {
    duration_ms.div_ceil(1_000)
}

/// The reason why a call was refused before any target was tried, or on its way to a further one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    pub cause: RejectCause,
    /// The trunks, route or limit concerned; may be empty.
    pub about: Box<Grounds>,
}

/// One leg as a CDR shows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CdrLeg {
    pub trunk: Arc<str>,
    pub call_id: String,
    pub local_tag: String,
    pub remote_tag: String,
    pub peer: Option<SocketAddr>,
    /// The media address in the peer's SDP, and the one in ours.
    pub media: Option<IpAddr>,
    pub our_media: Option<IpAddr>,
    /// The number of times that the peer has repeated its last 2xx after our ACK.
    pub repeated_answers: u8,
}

impl CdrAttempt {
    /// The reason why the target did not take the call, as a phrase for operators; `None` if it
    /// did.
    pub fn failure(&self) -> Option<String> {
        let answer = || format!("answered {} {}", self.status, self.phrase());
        match &self.cause {
            Some(cause) => Some(cause.words()),
            None => (self.status >= 300).then(answer),
        }
    }

    /// The usual phrase of the status, or that of a 603+ (ATIS-1000099), with which `said` begins.
    fn phrase(&self) -> &'static str {
        let own = self.said.as_deref().and_then(|said| said.split(';').next());
        if self.status == 603 && own.is_some_and(|it| it.eq_ignore_ascii_case(NETWORK_BLOCKED)) {
            return NETWORK_BLOCKED;
        }
        crate::sip::reason_phrase(self.status)
    }
}

/// One target that was tried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CdrAttempt {
    pub trunk: Arc<str>,
    pub peer: Option<SocketAddr>,
    /// The target's final status; 408 for a timeout, 503 for a transport error.
    pub status: u16,
    /// `None` if the status is the target's own.
    pub cause: Option<AttemptCause>,
    /// The target's explanation of its refusal: its own phrase, Reason and Warning.
    pub said: Option<Box<str>>,
    /// The user or number that was tried, once the call has come to a ring group.
    pub member: Option<Box<str>>,
}

/// A side of the call that is a voice bot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CdrBot {
    pub side: Side,
    pub report: BotReport,
}

impl CdrBot {
    /// Whether the gateway has hung up in the place of a bot that it has lost.
    pub fn is_lost_at(&self, end: EndedBy) -> bool {
        self.report.is_lost && end == EndedBy::side(self.side)
    }
}

/// A target in our 302.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CdrContact {
    /// `None` for the request's own URI.
    pub trunk: Option<Arc<str>>,
    /// The URI without its headers.
    pub uri: String,
}

/// The facts about the caller's number: its signatures, and the screening rule that has fitted it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CdrIdentity {
    /// The URI that a trusted trunk has asserted for the caller, if From names somebody else or nobody.
    pub asserted: Option<Box<str>>,
    /// `None` if the SBC does not verify the calls of the trunk.
    pub verstat: Option<Box<str>>,
    pub received: Option<Signature>,
    /// That of the last INVITE or 302 that had one.
    pub sent: Option<Signature>,
    pub rule: Option<Box<str>>,
    /// The word for the action of `rule`.
    pub action: Option<Box<str>>,
}

/// The maximum number of takeovers that a CDR lists.
pub const TAKEOVERS_MAX: usize = 16;

/// The billing data of a call besides times and addresses. It moves with the call to other nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Billing {
    /// The transport and the address that the caller's INVITE came from.
    pub source: Option<(Transport, SocketAddr)>,
    /// The route that was chosen; empty if there was none.
    pub route: Arc<str>,
    /// The trunks of that route that could not take the call. Like the attempts, they do not move with it.
    pub skipped_trunks: Box<[(Arc<str>, Unusable)]>,
    /// User part of the Request-URI as the last target received it, after all translations.
    pub number: Box<str>,
    /// Address of record of the registered user who called, or whose phone forwarded the call to the
    /// last target.
    pub user: Option<Box<str>>,
    /// The trunk of `user`, if that has forwarded or transferred the call. `None` in records of earlier
    /// releases.
    pub user_trunk: Option<Arc<str>>,
    /// Address of record of the first registered user that was called.
    pub called_user: Option<Box<str>>,
    /// The user of leg B has picked the call up, so its limits count the call too.
    pub is_picked_up: bool,
    /// The caller has asked for privacy (RFC 3323).
    pub is_withheld: bool,
    /// The user of leg B is of another tenant than `called_user`.
    pub has_left_tenant: bool,
    /// The call that this one continues after a transfer.
    pub transfer_of: Option<CallId>,
    /// Fields that the script has written.
    pub fields: Vars,
    /// Address of the node that answered the call, if this one has taken it over.
    pub nas: Option<IpAddr>,
    /// The name of that node.
    pub first_node: Option<Arc<str>>,
    /// The times at which other nodes took the call over, in Unix milliseconds; the first
    /// [`TAKEOVERS_MAX`].
    pub takeovers: Vec<u64>,
    /// The last time at which the call was known to be up, while it has been silent since an outage. If
    /// it stays so, this is its end.
    pub silent_since_ms: Option<u64>,
    /// The targets that the caller was redirected to, best first. Such a call never moves.
    pub contacts: Box<[CdrContact]>,
    /// The last queue or park slot that the call has come to, or that has made it.
    pub queue: Option<Box<QueueEntry>>,
    /// Set in the record of a text, which the gateway to SMS writes.
    pub sms: Option<Box<CdrText>>,
    /// `None` unless a trunk of the call has sent or got a P-Charging-Vector.
    pub vector: Option<Arc<ChargingVector>>,
    /// `None` unless the call was verified, signed or screened, or has an asserted caller.
    pub identity: Option<Box<CdrIdentity>>,
    /// The call's media is captured.
    pub capture: Option<media_types::CaptureContent>,
    /// `None` unless a third party was asked for, or this is the call to one.
    pub supervision: Option<Box<crate::Supervision>>,
}

impl Billing {
    /// Whether another node has taken the call over after this time.
    pub fn has_moved_since(&self, at_ms: u64) -> bool {
        self.takeovers.last().is_some_and(|last_ms| *last_ms > at_ms)
    }
}

/// Whether a call is in the replicated state. This decides which node reports its end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Written {
    /// Nothing was written. Only this node knows the call.
    #[default]
    Never,
    /// A write was started and not confirmed.
    Unsure,
    /// A record was committed. Another node may have carried the call on.
    Committed,
}

/// One call attempt, from INVITE to its end. Times are Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cdr {
    pub call: CallId,
    pub started_ms: u64,
    /// The time at which the first 18x was relayed to the caller.
    pub ringing_ms: Option<u64>,
    pub answered_ms: Option<u64>,
    pub ended_ms: u64,
    /// Request-URI, From and To as the caller sent them.
    pub dialled: String,
    pub from: String,
    pub to: String,
    /// The display name in From, without quotes; empty if there is none.
    pub from_name: String,
    pub a: CdrLeg,
    /// `None` when no target was ever tried.
    pub b: Option<CdrLeg>,
    pub attempts: Vec<CdrAttempt>,
    /// Final status given to the caller; 200 when answered.
    pub status: u16,
    /// Reason phrase of that status.
    pub reason: String,
    pub ended_by: EndedBy,
    /// `Reason` header value of the BYE or CANCEL that ended the call, if it had one.
    pub end_reason: Option<String>,
    /// Codec names of the last answer, per `m=` line.
    pub codecs: Vec<String>,
    pub media: Vec<StreamStats>,
    /// The parts of the call's recording, including those that failed.
    pub recordings: Vec<RecordingPart>,
    /// Whether the dialog was committed to the replicated state before its 2xx left.
    pub replicated: bool,
    pub written: Written,
    pub billing: Billing,
    /// The reason why the call was refused before any target was tried.
    pub refused: Option<Refused>,
    pub bot: Option<Box<CdrBot>>,
}
