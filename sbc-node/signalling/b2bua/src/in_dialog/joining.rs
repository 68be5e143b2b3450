//! The re-INVITEs that connect the peers of a transfer, and decide its outcome.
//!
//! | the peer | the SBC |
//! |---|---|
//! | accepts | reports success, unless the two peers cannot hear each other |
//! | refuses, and was not on hold | keeps its former session, and transcodes |
//! | refuses, and needs another direction, port or key | offers these once more, with its former codecs |
//! | refuses again, or has not accepted in time | reports the failure, and ends the call |

use std::mem::replace;
use std::time::Duration;

use crate::call::{CallKey, CallTimer, Established, JoinOffer, Joining, Step, slot};
use crate::env::Cx;
use crate::media::Side;
use crate::offer_answer::formats::is_same_session;
use crate::offer_answer::transfer::{is_audible, offer_former_codecs};
use crate::parts::Bridge;
use crate::sip::Message;

/// The longest wait of a transfer for a leg or for its peers. It outlasts an INVITE transaction.
const WAIT: Duration = Duration::from_secs(40);

impl Established {
    pub(crate) fn limit_transfer(&mut self, cx: &mut Cx<'_>, key: CallKey) {
        cx.disarm(&mut self.transfer_timer);
        self.transfer_timer = Some(cx.arm(cx.now + WAIT, key, CallTimer::Transfer));
    }
}

impl Bridge<'_> {
    /// Sends the re-INVITEs of a call that the transfer in call `by` has made.
    pub(crate) fn begin_joining(&mut self, cx: &mut Cx<'_>, by: CallKey, offers: [JoinOffer; 2]) {
        let Some(up) = self.phase.up_mut() else { return };
        up.joining = Some(Box::new(Joining { by: Some(by), offers, failure: None }));
        up.limit_transfer(cx, self.key);
        for side in Side::BOTH {
            if self.leg(side).is_some_and(|leg| leg.moved) {
                self.parties(0).introduce(cx, side.other());
                self.refresh(cx, side, 0);
            }
        }
    }

    /// Whether an offer repeats the session from before a transfer, while our offer waits for its next try.
    /// The new partner must not get that session's codec, or the hold of the transferor.
    pub(super) fn refreshes_former(&self, side: Side, offer: &[u8]) -> bool {
        let joining = self.phase.up().and_then(|up| up.joining.as_ref());
        let Some(JoinOffer::First(former)) = joining.map(|joining| &joining.offers[slot(side)])
        else {
            return false;
        };
        self.leg(side).is_some_and(|leg| leg.sdp.revised().is_some())
            && is_same_session(&former.theirs, offer)
    }

    /// Takes the final response to our own re-INVITE. Returns `true` if it refuses the session of a
    /// transfer, and needs nothing more.
    pub(super) fn refuses_joining(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        response: &Message,
    ) -> bool {
        let Some(joining) = self.phase.up_mut().and_then(|up| up.joining.as_mut()) else {
            return false;
        };
        let status = response.status().unwrap_or(500);
        // RFC 3261 §14: the peer asks for the same offer later.
        if status == 491 || (status == 500 && response.retry_after().is_some()) {
            return false;
        }
        let former = match replace(&mut joining.offers[slot(side)], JoinOffer::Accepted) {
            _ if status < 300 => return false,
            JoinOffer::Accepted => return false,
            JoinOffer::First(former) if !matches!(status, 408 | 481) => former,
            JoinOffer::First(_) | JoinOffer::Last => {
                joining.failure = Some(status);
                return true;
            }
        };
        if self.negotiator(0).keep_former_session(cx, side, &former) {
            self.parties(0).identity_announced(side);
            // The refused re-INVITE may have taken the place of a session refresh.
            if let Some(leg) = self.leg_mut(side).filter(|leg| leg.dialog.needs_refresh(cx.now)) {
                leg.dialog.refresh_failed(cx.now);
            }
            return true;
        }
        if let Some(leg) = self.leg_mut(side) {
            offer_former_codecs(&mut leg.sdp, &former);
            leg.dialog.refresh_at(cx.now);
        }
        if let Some(joining) = self.phase.up_mut().and_then(|up| up.joining.as_mut()) {
            joining.offers[slot(side)] = JoinOffer::Last;
        }
        true
    }

    /// Reports the outcome of the transfer that has made this call, once it is known.
    pub(super) fn follow_joining(&mut self, cx: &mut Cx<'_>) {
        let Some(up) = self.phase.up_mut() else { return };
        let is_settled = !self.a.moved && !up.b.moved && !self.media.is_renegotiating();
        let Some(joining) = up.joining.take_if(|joining| is_settled || joining.failure.is_some())
        else {
            return;
        };
        cx.disarm(&mut up.transfer_timer);
        let status = match joining.failure {
            Some(status) => status,
            None if !self.media.is_open() || is_audible(&self.a.sdp, &up.b.sdp) => 200,
            None => 488,
        };
        cx.env.transfers.extend(joining.by.map(|by| Step::Joined { by, status }));
        if status != 200 {
            cx.env.transfers.push_back(Step::Silent { call: self.key });
        }
    }
}
