//! Whether a call was answered, missed or failed.

use sbc_cdr_words::read::{AttemptCause, DeliveryStatus, EndCause, EndedBy, QueueOutcome};

use crate::record::{Attempt, CallRecord};

/// The outcome of a call. ASR counts the answered calls; NER also the missed ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disposition {
    Answered,
    /// The called party was busy, declined or did not answer, or the caller gave up.
    Missed,
    Failed,
    /// The caller got its targets in a 302. Neither ASR nor NER counts the call.
    Redirected,
}

impl Disposition {
    pub const ALL: [Disposition; 4] =
        [Disposition::Answered, Disposition::Missed, Disposition::Failed, Disposition::Redirected];

    /// The `outcome` in the admin API and in the history.
    pub fn as_str(self) -> &'static str {
        match self {
            Disposition::Answered => "answered",
            Disposition::Missed => "missed",
            Disposition::Failed => "failed",
            Disposition::Redirected => "redirected",
        }
    }

    pub fn named(word: &str) -> Option<Disposition> {
        Disposition::ALL.into_iter().find(|outcome| outcome.as_str() == word)
    }

    fn of_refusal(status: u16) -> Disposition {
        match status {
            480 | 486 | 487 | 600 | 603 | 607 | 608 => Disposition::Missed,
            _ => Disposition::Failed,
        }
    }
}

impl CallRecord {
    pub fn disposition(&self) -> Disposition {
        if let Some(text) = &self.sms {
            let has_passed = matches!(
                text.fate,
                DeliveryStatus::Submitted | DeliveryStatus::Delivered | DeliveryStatus::Received
            );
            return if has_passed { Disposition::Answered } else { Disposition::Failed };
        }
        if self.is_answered() {
            return Disposition::Answered;
        }
        // The SBC refuses these calls itself, but nothing has failed.
        if self
            .attempts
            .last()
            .is_some_and(|last| !self.counts(last) || self.has_met_closed_queue(last))
        {
            return Disposition::Missed;
        }
        if self.cause == Some(EndCause::Refused) {
            return Disposition::Failed;
        }
        if self.ended_by == Some(EndedBy::Caller) {
            return Disposition::Missed;
        }
        let last = self.attempts.iter().rfind(|attempt| !attempt.was_cancelled());
        if let Some(attempt) = last.filter(|attempt| attempt.failure.is_some()) {
            return attempt.unanswered_disposition();
        }
        match &self.cause {
            // The SBC has ended the call while it rang.
            Some(EndCause::SetupTimeout) if self.ringing.is_some() => Disposition::Missed,
            Some(EndCause::FeatureCode) => Disposition::Missed,
            Some(EndCause::Redirected) => Disposition::Redirected,
            Some(_) => Disposition::Failed,
            None => Disposition::of_refusal(self.status),
        }
    }

    /// Whether a queue or a park slot has made this call, to an agent or to the parker.
    pub fn is_offer(&self) -> bool {
        self.queue.as_ref().is_some_and(|queue| queue.outcome == QueueOutcome::Offer)
    }

    /// A ring group leaves the same attempt.
    pub(crate) fn has_met_closed_queue(&self, attempt: &Attempt) -> bool {
        let outcome = self.queue.as_ref().map(|queue| &queue.outcome);
        matches!(outcome, Some(QueueOutcome::Closed | QueueOutcome::Unattended))
            && attempt.status == 480
            && attempt.cause == Some(AttemptCause::Forwarded)
    }

    /// Whether an attempt shows something about its trunk, and not about a queue or an absent agent.
    pub fn counts(&self, attempt: &Attempt) -> bool {
        if attempt.has_met_full_queue() {
            return false;
        }
        if !self.is_offer() || attempt.failure.is_none() {
            return true;
        }
        self.called_user.is_none() && !attempt.has_missed_callee()
    }
}

impl Attempt {
    /// A full trunk has the same cause, with another status.
    pub fn has_met_full_queue(&self) -> bool {
        self.status == 486 && self.cause == Some(AttemptCause::Full)
    }

    /// Whether the callee is of another tenant, or a slot. A phone that is not registered has the same
    /// cause, with another status.
    pub(crate) fn is_out_of_reach(&self) -> bool {
        self.status == 404 && self.cause == Some(AttemptCause::Offline)
    }

    /// Whether the target has answered `603 Network Blocked` (ATIS-1000099). `said` begins with that phrase.
    pub(crate) fn is_network_block(&self) -> bool {
        let phrase = self.said.as_deref().and_then(|said| said.split(';').next());
        self.status == 603 && phrase.is_some_and(|it| it.eq_ignore_ascii_case("Network Blocked"))
    }

    fn has_missed_callee(&self) -> bool {
        match &self.cause {
            None => matches!(self.status, 404 | 408 | 410 | 480 | 486 | 487 | 600..),
            Some(AttemptCause::Offline) => true,
            Some(_) => self.unanswered_disposition() == Disposition::Missed,
        }
    }

    /// Whether another target answered, or the caller gave up.
    pub fn was_cancelled(&self) -> bool {
        self.cause == Some(AttemptCause::Cancelled)
    }

    /// The outcome of an attempt that did not become the call.
    pub fn unanswered_disposition(&self) -> Disposition {
        match &self.cause {
            Some(
                AttemptCause::NoAnswer
                | AttemptCause::Cancelled
                | AttemptCause::DoNotDisturb
                | AttemptCause::LineBusy
                | AttemptCause::Forwarded,
            ) => Disposition::Missed,
            Some(_) => Disposition::Failed,
            None => Disposition::of_refusal(self.status),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::record::tests::read;

    #[test]
    fn a_call_is_missed_if_a_person_decided_and_failed_if_the_network_did() {
        let attempt =
            |cause| json!({ "attempts": [{ "status": 480, "cause": cause, "failure": "" }] });
        for (record, outcome) in [
            (json!({ "status": 486 }), Disposition::Missed),
            (json!({ "status": 603 }), Disposition::Missed),
            (json!({ "status": 487, "ended_by": "caller" }), Disposition::Missed),
            (attempt("no-answer"), Disposition::Missed),
            (attempt("offline"), Disposition::Failed),
            (json!({ "status": 486, "cause": "refused" }), Disposition::Failed),
            (json!({ "status": 302, "cause": "redirected" }), Disposition::Redirected),
            (json!({ "status": 404 }), Disposition::Failed),
            (json!({ "status": 503 }), Disposition::Failed),
        ] {
            assert_eq!(read(&record).disposition(), outcome, "{record}");
        }
    }
}
