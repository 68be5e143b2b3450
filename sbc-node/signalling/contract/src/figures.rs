//! The parts of a call that count in the figures of its trunks. The history applies the same rules to
//! stored CDRs, in `sbc-record`.

use sbc_cdr_words::{NO_MEDIA_AFTER_MS, ONE_WAY_AFTER_MS, QueueOutcome};

use super::{AttemptCause, Billing, Cdr, CdrAttempt, CdrLeg};
use crate::media::Mos;
use crate::routing::TrunkConfig;

/// The age that the kernel relay's counters may have at the end of a call. Only the stored CDR waits for the last ones.
const KERNEL_LAG_MS: u64 = 5_000;

/// The audio that one side of a call has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LegAudio {
    /// It was relayed, and had this mean MOS.
    Heard(Mos),
    /// None was relayed, although the call lasted long enough and the SDPs let the side send.
    Missing,
}

impl Billing {
    /// Whether a queue or a park slot has made this call, to an agent or to the parker.
    pub fn is_offer(&self) -> bool {
        self.queue.as_ref().is_some_and(|entry| entry.outcome == QueueOutcome::Offer)
    }

    /// The queue and the agent of such a call.
    pub fn offer(&self) -> Option<Box<crate::QueueEntry>> {
        if self.is_offer() { self.queue.clone() } else { None }
    }
}

impl Cdr {
    /// The called side, unless that is a queue or a slot.
    pub fn leg_to_trunk(&self) -> Option<&CdrLeg> {
        self.b.as_ref().filter(|leg| *leg.trunk != *TrunkConfig::WAITING_ROOM)
    }

    /// The calling side, unless this is the call to a third party.
    pub fn leg_from_trunk(&self) -> Option<&CdrLeg> {
        (*self.a.trunk != *TrunkConfig::WAITING_ROOM).then_some(&self.a)
    }

    /// The legs of an answered call whose audio can be judged.
    pub fn audio(&self) -> impl Iterator<Item = (&CdrLeg, LegAudio)> {
        let [a_is_missing, b_is_missing] = self.missing_audio();
        let a_quality = self.media.iter().find_map(|stream| stream.a.quality);
        let b_quality = self.media.iter().find_map(|stream| stream.b.quality);
        let sides = [
            (self.leg_from_trunk(), a_is_missing, a_quality),
            (self.leg_to_trunk(), b_is_missing, b_quality),
        ];
        sides.into_iter().filter_map(|(leg, is_missing, quality)| {
            let audio = if is_missing { LegAudio::Missing } else { LegAudio::Heard(quality?.mean) };
            Some((leg?, audio))
        })
    }

    /// Whether the audio of the caller, and of the called side, is [missing](LegAudio::Missing).
    fn missing_audio(&self) -> [bool; 2] {
        // Only audio has a MOS, and video may come before it in the SDP.
        let scored = self.media.iter().find(|it| it.a.quality.or(it.b.quality).is_some());
        // A caller that waits in a queue has nobody to talk to.
        let (Some(stream), Some(_)) = (scored.or(self.media.first()), self.leg_to_trunk()) else {
            return [false; 2];
        };
        // A third party that listens may have muted its phone.
        if self.leg_from_trunk().is_none() {
            return [false; 2];
        }
        let sides = [&stream.a, &stream.b];
        let is_silent = sides.iter().all(|side| side.packets == 0);
        // The counters of the time before a takeover may have been lost with their node.
        if is_silent && !self.billing.takeovers.is_empty() {
            return [false; 2];
        }
        let expected_after_ms = if is_silent { NO_MEDIA_AFTER_MS } else { ONE_WAY_AFTER_MS };
        sides.map(|side| {
            // A side with a known address enters the kernel before its first packet.
            let lag_ms = if side.backend == "kernel" { KERNEL_LAG_MS } else { 0 };
            let is_expected = self.duration_ms() >= expected_after_ms + lag_ms;
            is_expected && side.packets == 0 && !side.is_receive_only
        })
    }

    /// Whether an attempt shows something about its trunk, and not about a queue or an absent agent.
    pub fn counts(&self, attempt: &CdrAttempt) -> bool {
        if *attempt.trunk == *TrunkConfig::WAITING_ROOM || attempt.has_met_full_queue() {
            return false;
        }
        let outcome = self.billing.queue.as_ref().map(|entry| entry.outcome);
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

    pub fn has_missed_callee(&self) -> bool {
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
