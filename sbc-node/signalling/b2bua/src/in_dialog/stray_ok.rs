//! The ACK for a 2xx whose transaction is over, or was that of the node before us.
//!
//! Such a 2xx has an offer if that node has sent its INVITE without one. The ACK then has our answer, and
//! may have to wait: for the end of another offer, and for a commit.

use super::commit;
use crate::call::{AckWait, HeldAck};
use crate::env::Cx;
use crate::media::Side;
use crate::parts::Bridge;
use crate::sdp;
use crate::sip::Message;

impl Bridge<'_> {
    pub(crate) fn stray_ok(&mut self, cx: &mut Cx<'_>, side: Side, ok: Message) {
        let seq = ok.cseq().map_or(0, |cseq| cseq.number);
        let has_offer = self.leg(side).is_some_and(|leg| leg.dialog.is_inherited_offer(seq));
        if !has_offer || self.phase.up().is_none() {
            return self.acknowledge_stray(cx, side, &ok);
        }
        match self.exchanges.held_ack.as_ref().map(|held| (held.side, held.wait)) {
            // RFC 3264 §4: one offer at a time. Most peers refuse ours at once.
            None if self.view().open_offer(side, false).is_some() => {
                self.hold_ack(side, ok, AckWait::Offer)
            }
            None => self.take_inherited_offer(cx, side, ok),
            // The peer repeats its 2xx and has not refused our offer, so it may wait for the ACK first.
            Some((held_side, AckWait::Offer)) if held_side == side => {
                self.exchanges.held_ack = None;
                self.take_inherited_offer(cx, side, ok);
            }
            // The peer repeats its 2xx until it has the ACK.
            Some(_) => {}
        }
    }

    /// Sends the ACK that need not wait any more. Runs after every event.
    pub(crate) fn follow_held_ack(&mut self, cx: &mut Cx<'_>) {
        let Some(held) = &self.exchanges.held_ack else { return };
        let is_due = match held.wait {
            _ if self.phase.up().is_none() => true,
            AckWait::Offer => self.view().open_offer(held.side, false).is_none(),
            AckWait::Write(_) => false,
            AckWait::Over => true,
        };
        let Some(held) = self.exchanges.held_ack.take_if(|_| is_due) else { return };
        match held.wait {
            AckWait::Offer => self.take_inherited_offer(cx, held.side, held.ok),
            AckWait::Write(_) | AckWait::Over => self.acknowledge_stray(cx, held.side, &held.ok),
        }
    }

    fn take_inherited_offer(&mut self, cx: &mut Cx<'_>, side: Side, ok: Message) {
        let lines = |call: &Self| Some(sdp::formats(call.leg(side)?.sdp.local()?).len());
        let before = lines(self);
        self.negotiator(0).absorb_inherited_offer(cx, side, &ok);
        // RFC 3264 §8: the offers of a further node need the `m=` lines that this one adds.
        if lines(self) > before
            && commit::is_needed(self, cx)
            && let Some(store) = commit::write(self, cx)
        {
            return self.hold_ack(side, ok, AckWait::Write(store));
        }
        self.acknowledge_stray(cx, side, &ok);
    }

    fn hold_ack(&mut self, side: Side, ok: Message, wait: AckWait) {
        self.exchanges.held_ack = Some(Box::new(HeldAck { side, ok, wait }));
    }

    fn acknowledge_stray(&mut self, cx: &mut Cx<'_>, side: Side, ok: &Message) {
        if let Some(mut agent) = self.agent(side, 0) {
            agent.acknowledge_again(cx, ok);
        }
    }
}
