//! The ACK of a 2xx is relayed end to end: the 2xx is retransmitted until the ACK comes, then the
//! other leg is ACKed (RFC 3261 §13.3.1.4, §13.2.2.4).

use bytes::Bytes;

use crate::b2bua::call::{Call, CallTimer, OkWait, Phase};
use crate::b2bua::env::{Cx, TIMER_LEFT};
use crate::b2bua::{body, wire};
use crate::contract::{EndCause, EndedBy};
use crate::media::Side;
use crate::sip::{MAX_FORWARDS, Message, Method};
use crate::transaction::OkDue;

impl Call {
    /// An ACK from `side`, in its dialog.
    pub(crate) fn ack(&mut self, cx: &mut Cx<'_>, side: Side, message: &Message) {
        let seq = message.cseq().map_or(0, |c| c.number);
        if side == Side::A {
            self.end_repeat(cx, seq);
        }
        let is_due = |wait: &mut Box<OkWait>| wait.side == side && wait.server_seq == seq;
        let Some(wait) = self.phase.ok_wait_mut().and_then(|wait| wait.take_if(is_due)) else {
            // A retransmitted ACK, or one for a 2xx that we gave up on.
            return;
        };
        cx.env.timers.cancel(wait.timer);
        let Some(client_seq) = wait.client_seq else { return };
        let answer = match (wait.offer_in_ok, body::sdp(message)) {
            (true, Some(sdp)) => self.late_answer(cx, side, &sdp),
            (true, None) => Err(()),
            (false, _) => Ok(None),
        };
        self.media.settle();
        self.media.free_spares(cx);
        let other = side.other();
        match answer {
            Ok(sdp) => {
                self.send_ack(cx, other, client_seq, sdp);
                if wait.offer_in_ok || wait.in_dialog {
                    self.store_change(cx);
                }
                self.announce_identities(cx);
            }
            Err(()) => {
                // Without the answer that is due in the ACK, the session ends (RFC 3261 §13.2.1).
                self.send_ack(cx, other, client_seq, None);
                self.end(cx, EndedBy::Sbc(EndCause::Media), None, Some("SIP;cause=488"));
            }
        }
    }

    /// ACKs the 2xx to our INVITE `seq` on a leg.
    pub(crate) fn send_ack(&mut self, cx: &mut Cx<'_>, side: Side, seq: u32, sdp: Option<Bytes>) {
        let hint = self.hint;
        let Some(leg) = self.leg_mut(side) else { return };
        // The ACK of an older INVITE may be repeated too.
        if leg.acked.is_none_or(|(acked, _)| acked <= seq) {
            leg.acked = Some((seq, sdp.is_some()));
        }
        let dest = wire::destination(&leg.hop);
        let begun =
            wire::begin_request(cx, hint, &leg.dialog, &leg.hop, &Method::Ack, seq, MAX_FORWARDS);
        let Some((out, _)) = begun else { return };
        let data = match sdp {
            Some(sdp) => out.finish_with("application/sdp", &sdp),
            None => out.finish(),
        };
        cx.transmit(self.recipient(side), dest, data);
    }

    /// Stops waiting for an ACK.
    pub(crate) fn drop_ok_wait(&mut self, cx: &mut Cx<'_>) {
        if let Some(wait) = self.phase.ok_wait_mut().and_then(Option::take) {
            cx.env.timers.cancel(wait.timer);
        }
    }

    /// The 2xx is due for retransmission, or its ACK has not come in time.
    pub(crate) fn ok_timer(&mut self, cx: &mut Cx<'_>) {
        let timers = cx.env.txn.config().timers;
        let key = self.key;
        let Some(ok_wait) = self.phase.ok_wait_mut() else { return cx.bug(TIMER_LEFT) };
        let Some(wait) = ok_wait else { return cx.bug(TIMER_LEFT) };
        let due = wait.schedule.due(cx.now, &timers);
        let side = wait.side;
        if due == OkDue::GiveUp {
            if matches!(self.phase, Phase::Ending(_)) || self.has_left(side) {
                self.drop_ok_wait(cx);
                return;
            }
            cx.env.stats.no_ack += 1;
            let reason = "SIP;cause=408;text=\"ACK not received\"";
            return self.end(cx, EndedBy::Sbc(EndCause::NoAck), None, Some(reason));
        }
        wait.timer = cx.arm(wait.schedule.deadline(), key, CallTimer::Ok);
        if due == OkDue::Send {
            let flow = wait.flow;
            let server = wait.server;
            let status = wait.status;
            let ok = wait.ok.clone();
            cx.respond(self.recipient(side), &flow, server, status, ok);
        }
    }
}
