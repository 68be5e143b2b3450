//! Failures of targets: their causes, the choice of the best one, and the status for the caller.

use crate::call::Failure;
use crate::contract::{AttemptCause, EndCause, EndedBy};
use crate::message::gate;
use crate::net::SendError;
use crate::offer_answer::passing::Refusal;
use crate::routing::{NETWORK_BLOCKED, PeerProblem, Redirects, TrunkConfig};
use crate::sip::{HeaderName, Message, StartLine, reason_phrase};

/// The longest explanation of a refusal that a CDR keeps.
const EXPLANATION_MAX: usize = 200;

/// A peer's explanation of its refusal: the phrase, unless it is the usual one of the status,
/// Reason (RFC 3326) and the texts of Warning (RFC 3261 §20.43).
pub(super) fn explanation(message: &Message) -> Option<Box<str>> {
    let StartLine::Response { status, reason, .. } = message.start_line() else { return None };
    let mut parts: Vec<&str> = Vec::new();
    if !reason.trim().eq_ignore_ascii_case(reason_phrase(status)) {
        parts.push(reason.trim());
    }
    parts.extend(message.lines(HeaderName::Reason));
    parts.extend(message.lines(HeaderName::Warning));
    parts.retain(|part| !part.is_empty());
    let text = parts.join("; ");
    let end = text.floor_char_boundary(EXPLANATION_MAX);
    let text = text.get(..end).unwrap_or(&text);
    (!text.is_empty()).then(|| text.into())
}

impl Failure {
    pub(super) fn answered(status: u16, message: &Message) -> Failure {
        let failure = Failure::new(status, Some(message.clone()), None);
        // This fixed phrase reveals nothing about the target's network, and the caller needs it to
        // recognise the block (ATIS-1000099).
        let is_block = matches!(
            message.start_line(),
            StartLine::Response { reason, .. } if reason.trim().eq_ignore_ascii_case(NETWORK_BLOCKED)
        );
        if status == 603 && is_block {
            Failure { reason: NETWORK_BLOCKED, ..failure }
        } else {
            failure
        }
    }

    /// Whether a network has blocked the call with 603+. No other trunk may be tried for that number.
    pub(super) fn is_network_block(&self) -> bool {
        self.reason == NETWORK_BLOCKED
    }

    /// The table of transactions is full.
    pub(super) fn overload() -> Failure {
        Failure { retry: true, ..Failure::own(503, AttemptCause::Full(None)) }
    }

    /// Whether the target's next address may do better (RFC 3263 §4.3): this one was unreachable,
    /// said 503 or did not answer.
    pub(super) fn is_of_address(&self) -> bool {
        match &self.cause {
            None => self.status == 503,
            Some(AttemptCause::Unreachable | AttemptCause::Tls(_) | AttemptCause::Silent) => true,
            Some(_) => false,
        }
    }

    /// The status for the caller. A 503 would mean that nothing can be reached through us (RFC 3261
    /// §16.7).
    pub(super) fn relayed_status(&self, to: &TrunkConfig) -> u16 {
        match (&self.cause, &self.trunk) {
            _ if self.passed => self.status,
            // The block of a member has counted as 486, so that the other members ring on.
            _ if self.is_network_block() => 603,
            (Some(AttemptCause::Unreachable | AttemptCause::Closed | AttemptCause::Tls(_)), _) => {
                500
            }
            (Some(_), _) => self.status,
            (None, Some(trunk)) => relayed_status(self.status, &trunk.config, to),
            (None, None) => mapped(self.status),
        }
    }

    /// The party that ended a call whose best result is this failure.
    pub(super) fn ended_by(&self) -> EndedBy {
        EndedBy::Sbc(match &self.cause {
            None if self.message.is_some() => return EndedBy::Callee,
            Some(AttemptCause::Silent | AttemptCause::NoProgress | AttemptCause::NoAnswer) => {
                EndCause::SetupTimeout
            }
            Some(
                AttemptCause::Unresolved(_) | AttemptCause::Unreachable | AttemptCause::Tls(_),
            ) => EndCause::Unreachable,
            Some(AttemptCause::Codec(_) | AttemptCause::Media) => EndCause::Media,
            Some(AttemptCause::NotRecorded(_)) => EndCause::NotRecorded,
            Some(
                AttemptCause::Full(_)
                | AttemptCause::Closed
                | AttemptCause::Insecure
                | AttemptCause::Offline
                | AttemptCause::DoNotDisturb
                | AttemptCause::LineBusy
                | AttemptCause::Forwarded
                | AttemptCause::Password(_)
                | AttemptCause::Cancelled,
            )
            | None => EndCause::Refused,
        })
    }
}

impl From<Refusal> for Failure {
    /// The caller's offer cannot be carried to this target.
    fn from(refusal: Refusal) -> Failure {
        let Refusal { status, reason, retry, .. } = refusal;
        let cause = match status {
            488 if reason.is_empty() => AttemptCause::Codec("the offer is not usable".into()),
            488 => AttemptCause::Codec(format!("the offer is not usable: {reason}").into()),
            _ => AttemptCause::Media,
        };
        Failure { reason, retry, ..Failure::own(status, cause) }
    }
}

/// The problem of a peer that made an attempt fail; `None` if the peer is not at fault.
pub(super) fn problem_of(cause: &AttemptCause) -> Option<PeerProblem> {
    match cause {
        AttemptCause::Unreachable => Some(PeerProblem::Unsent(SendError::Unreachable)),
        AttemptCause::Tls(fault) => Some(PeerProblem::Unsent(SendError::Tls(*fault))),
        AttemptCause::Silent => Some(PeerProblem::Silent),
        AttemptCause::Unresolved(_)
        | AttemptCause::Password(_)
        | AttemptCause::NoProgress
        | AttemptCause::NoAnswer
        | AttemptCause::Cancelled
        | AttemptCause::Closed
        | AttemptCause::Full(_)
        | AttemptCause::Insecure
        | AttemptCause::Codec(_)
        | AttemptCause::Media
        | AttemptCause::DoNotDisturb
        | AttemptCause::LineBusy
        | AttemptCause::Forwarded
        | AttemptCause::NotRecorded(_)
        | AttemptCause::Offline => None,
    }
}

/// The header of a target's response that is kept from the caller: when the target can be tried
/// again says nothing about us. `Via` stands for none, as it never crosses.
pub(crate) fn held_back(message: &Message) -> HeaderName {
    match message.status() {
        Some(500..=599) => HeaderName::RetryAfter,
        _ => HeaderName::Via,
    }
}

/// Keeps the failure that is more useful to the caller (RFC 3261 §16.7, item 6).
pub(super) fn keep_best(best: &mut Option<Failure>, new: Failure) {
    let rank = |f: &Failure| match (f.status, &f.message) {
        _ if f.passed => 0,
        (600..=699, _) => 0,
        // The offer was at fault, not the path to the target.
        (488, None) => 5,
        (_, None) => 9,
        (503, Some(_)) => 7,
        (401 | 407 | 415 | 420 | 484, Some(_)) => 1,
        (400..=499, Some(_)) => 2,
        (300..=399, Some(_)) => 3,
        (_, Some(_)) => 4,
    };
    match best {
        Some(old) if rank(old) <= rank(&new) && !new.is_network_block() => {}
        _ => *best = Some(new),
    }
}

/// The status that the caller gets for a target's failure: [`mapped`], except for challenges and
/// redirections that are meant for the caller.
pub(crate) fn relayed_status(status: u16, from: &TrunkConfig, to: &TrunkConfig) -> u16 {
    match status {
        401 | 407 if gate::challenges_pass(from, to) => status,
        // The phone is to repeat its call as an emergency call (3GPP TS 24.229 §5.1.6.8.1).
        380 if to.users && from.ims().is_some() => status,
        300..=399 if from.redirects == Redirects::Pass => status,
        other => mapped(other),
    }
}

/// Changes statuses that would make the caller act on our relation with the target.
pub(crate) fn mapped(status: u16) -> u16 {
    match status {
        // No contact of the redirection may be called.
        300..=399 => 480,
        // We could not authenticate; the caller cannot either.
        401 | 407 => 403,
        // Session timers and extensions are negotiated on each leg.
        420..=422 => 500,
        // Each side has its own loops and hop counts, but the caller should know.
        482 | 483 => status,
        // Our 503 would say that this SBC is unavailable (RFC 3261 §16.7).
        503 => 500,
        other => other,
    }
}
