//! Our BYE, and the step of a call that is up to its ending phase.

use crate::call::{Ending, ExchangeKind, Phase, Request, Step, Taker, Transfer, TransferTarget};
use crate::env::Cx;
use crate::media::Side;
use crate::message::reason::EndHeaders;
use crate::parts::Bridge;
use crate::sip::{HeaderName, Method};

impl Transfer {
    /// Gives up the call to the target, because the call with the transfer ends.
    pub(crate) fn abandon(&mut self, cx: &mut Cx<'_>) {
        let call = match self.target {
            TransferTarget::Called(call) => Taker::Target(call),
            TransferTarget::Answered(call) => call,
            TransferTarget::None
            | TransferTarget::Claimed
            | TransferTarget::Connecting
            | TransferTarget::Unconfirmed => return,
        };
        self.target = TransferTarget::None;
        cx.env.transfers.push_back(Step::Abandoned { call });
    }
}

impl Phase {
    /// Changes a call that is up to the ending phase, and gives up the target of its transfer.
    pub(crate) fn end_established(&mut self, cx: &mut Cx<'_>) {
        let (Phase::Up(mut up), Phase::Ending(ending)) =
            (std::mem::replace(self, Phase::Ending(Box::default())), self)
        else {
            return cx.bug("a call that is not up ended as one that is");
        };
        cx.disarm(&mut up.duration);
        cx.disarm(&mut up.transfer_timer);
        // The transfer has not failed if a peer hangs up, or if another node carries the call on.
        if let Some(joining) = up.joining {
            let status = joining.failure.unwrap_or(200);
            cx.env.transfers.extend(joining.by.map(|by| Step::Joined { by, status }));
        }
        if let Some(transfer) = &mut up.transfer {
            transfer.abandon(cx);
        }
        **ending = Ending { b: Some(up.b), transfer: up.transfer, request: None };
        cx.env.stats.calls_up = cx.env.stats.calls_up.saturating_sub(1);
    }
}

impl Bridge<'_> {
    /// Sends a BYE, or keeps it until its peer can be reached again and has confirmed the dialog.
    pub(crate) fn send_bye(&mut self, cx: &mut Cx<'_>, side: Side, headers: EndHeaders<'_>) {
        if let Some(leg) = self.leg_mut(side).filter(|leg| !leg.is_reachable()) {
            return leg.recovery.hold_bye(cx.now);
        }
        // RFC 3261 §15: a caller that has lost our 2xx would refuse the BYE, and then take the next 2xx.
        if let Some(leg) = self.leg_mut(side).filter(|leg| leg.dialog.awaits_first_ack()) {
            leg.recovery.holds_bye = true;
            return;
        }
        let bye = Request::own(side, Method::Bye, ExchangeKind::Bye);
        self.start_exchange(cx, Request { crossing: headers.request, ..bye }, |out| {
            if let (None, Some(reason)) = (headers.request, headers.reason) {
                out.header(HeaderName::Reason, reason);
            }
            None
        });
    }

    /// Sends the BYE that has waited for a side, if there is one.
    pub(crate) fn send_held_bye(&mut self, cx: &mut Cx<'_>, side: Side) {
        if !self.leg_mut(side).is_some_and(|leg| std::mem::take(&mut leg.recovery.holds_bye)) {
            return;
        }
        let Phase::Ending(ending) = &*self.phase else { return };
        let request = ending.request.clone();
        let reason = self.facts.end_reason().map(str::to_owned);
        self.send_bye(
            cx,
            side,
            EndHeaders { reason: reason.as_deref(), request: request.as_ref() },
        );
    }
}
