//! The parts of a call that count in the figures of its trunks. The history applies the same rules to
//! stored CDRs, in `sbc-record`.

use sbc_queue_types::QueueOutcome;

use super::{AttemptCause, Billing, Cdr, CdrAttempt, CdrLeg};
use crate::routing::TrunkConfig;

impl Billing {
    /// Whether a queue or a park slot has made this call, to an agent or to the parker.
    pub fn is_offer(&self) -> bool {
        self.queue.as_ref().is_some_and(|visit| visit.outcome == QueueOutcome::Offer)
    }

    /// The queue and the agent of such a call.
    pub(crate) fn offer(&self) -> Option<Box<crate::queues::QueueVisit>> {
        self.queue.as_ref().filter(|_| self.is_offer()).cloned()
    }
}

impl Cdr {
    /// The called side, unless that is a queue or a slot.
    pub fn leg_to_trunk(&self) -> Option<&CdrLeg> {
        self.b.as_ref().filter(|leg| *leg.trunk != *TrunkConfig::WAITING_ROOM)
    }

    /// Whether an attempt shows something about its trunk, and not about a queue or an absent agent.
    pub fn counts(&self, attempt: &CdrAttempt) -> bool {
        if *attempt.trunk == *TrunkConfig::WAITING_ROOM || attempt.has_met_full_queue() {
            return false;
        }
        let outcome = self.billing.queue.as_ref().map(|visit| visit.outcome);
        let is_closed = matches!(outcome, Some(QueueOutcome::Closed | QueueOutcome::Unattended));
        if is_closed && attempt.cause == Some(AttemptCause::Forwarded) {
            return false;
        }
        if !self.billing.is_offer() || attempt.failure().is_none() {
            return true;
        }
        self.billing.called_user.is_none() && !attempt.has_missed_callee()
    }
}

impl CdrAttempt {
    /// A full trunk has the same cause, with another status.
    pub fn has_met_full_queue(&self) -> bool {
        self.status == 486 && matches!(self.cause, Some(AttemptCause::Full(None)))
    }

    pub(crate) fn has_missed_callee(&self) -> bool {
        match &self.cause {
            None => matches!(self.status, 404 | 408 | 410 | 480 | 486 | 487 | 600..),
            Some(cause) => matches!(
                cause,
                AttemptCause::NoAnswer
                    | AttemptCause::Cancelled
                    | AttemptCause::Offline
                    | AttemptCause::DoNotDisturb
                    | AttemptCause::LineBusy
                    | AttemptCause::Forwarded
            ),
        }
    }
}
