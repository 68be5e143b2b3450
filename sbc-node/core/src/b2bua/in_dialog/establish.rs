//! The step from the set-up to a call that is up: the dialog is committed, and the caller gets its 2xx.

use crate::b2bua::answered::is_answer_in;
use crate::b2bua::call::{
    Answered, Awaited, Call, CallKey, CallTimer, Established, Facts, Leg, OkWait, Phase, Setup,
};
use crate::b2bua::env::Cx;
use crate::b2bua::restore::{answer_record, leg_record};
use crate::b2bua::stray::hang_up_stray;
use crate::contract::{Record, StoreId, Written};
use crate::media::Side;
use crate::sip::Message;
use crate::transaction::OkRetransmit;

impl Call {
    /// Holds the 2xx back until the dialog is replicated, if that is configured.
    pub(crate) fn commit(&mut self, cx: &mut Cx<'_>, b: Leg, answered: Answered) {
        let now_ms = cx.unix_ms();
        self.facts.answered_ms = Some(now_ms);
        let Some(wait) = cx.env.config.calls.commit_wait else {
            self.facts.replicated = false;
            self.relay_ok(cx, b, answered);
            return self.report_answered(cx);
        };
        let leg = leg_record(cx, &b);
        let mut record = self.record(cx, leg);
        if let Phase::Setup(setup) = &self.phase {
            let body = self.a.sdp.local().map(|sdp| &sdp[..]).unwrap_or_default();
            record.answer =
                answer_record(&answered.ok, body, &setup.flow, setup.offered, setup.seq);
        }
        if self.facts.written == Written::Never {
            self.facts.written = Written::Unsure;
        }
        let store = cx.store(self.key, Record::Call(Box::new(record)), Some(wait));
        if let Phase::Setup(setup) = &mut self.phase {
            setup.hold(b, answered, Awaited::Commit(store));
        }
    }

    /// The dialog is committed, or the wait for it ran out.
    pub(crate) fn stored(&mut self, cx: &mut Cx<'_>, store: StoreId, replicated: bool) {
        if replicated {
            self.facts.written = Written::Committed;
        }
        let Phase::Setup(setup) = &mut self.phase else {
            // After the answer, the only write that is awaited is the first one of a transferred
            // call.
            self.facts.replicated |= replicated && self.facts.billing.transfer_of.is_some();
            return;
        };
        let Some(held) = setup.release(Awaited::Commit(store)) else { return };
        self.facts.replicated = replicated;
        if !replicated {
            cx.env.stats.unreplicated += 1;
        }
        self.relay_ok(cx, held.b, held.answered);
    }

    /// Sends the 2xx to the caller and drops the state of the set-up.
    pub(crate) fn relay_ok(&mut self, cx: &mut Cx<'_>, b: Leg, answered: Answered) {
        let Answered { status, ok, client_seq, settled, offer_in_ok } = answered;
        let Some(setup) = self.has_answered(cx, b, status) else {
            return cx.bug("the caller gets a second final response");
        };
        cx.respond(self.recipient(Side::A), &setup.flow, setup.server, status, ok.clone());
        let schedule = OkRetransmit::new(cx.now, &cx.env.txn.config().timers);
        let timer = cx.arm(schedule.deadline(), self.key, CallTimer::Ok);
        let wait = OkWait {
            side: Side::A,
            server: setup.server,
            flow: setup.flow,
            status,
            server_seq: setup.seq,
            client_seq: Some(client_seq),
            ok,
            schedule,
            timer,
            offer_in_ok,
            in_dialog: false,
        };
        if let Some(up) = self.up_mut() {
            up.ok_wait = Some(Box::new(wait));
        }
        self.follow(cx, Side::A, 0);
        if !settled {
            self.follow(cx, Side::B, 0);
        }
        self.arm_session(cx, Side::A);
        self.arm_session(cx, Side::B);
    }

    /// Ends the set-up. Returns its state.
    fn has_answered(&mut self, cx: &mut Cx<'_>, b: Leg, status: u16) -> Option<Box<Setup>> {
        let up = Phase::Up(Box::new(Established::new(b)));
        let Phase::Setup(setup) = std::mem::replace(&mut self.phase, up) else { return None };
        self.facts.status = status;
        self.facts.reason = crate::sip::reason_phrase(status).into();
        self.media.stale = true;
        cx.env.stats.answered += 1;
        cx.env.stats.calls_up += 1;
        cx.script_answered(self);
        if let Phase::Up(up) = &mut self.phase {
            up.limit_duration(cx, self.key, &self.a, &mut self.facts);
        }
        Some(setup)
    }

    /// Accepts the 2xx of a transfer target, which is connected now.
    pub(super) fn accept_target(&mut self, cx: &mut Cx<'_>) {
        let held = self.setup_mut().and_then(|setup| setup.release(Awaited::Transferee));
        let Some(held) = held else { return };
        self.has_answered(cx, held.b, held.answered.status);
        self.send_ack(cx, Side::B, held.answered.client_seq, None);
        self.media.settle();
        self.media.free_spares(cx);
        self.arm_session(cx, Side::B);
    }

    /// A retransmitted 2xx of leg B: its ACK was lost, or A has not sent one yet.
    pub(crate) fn ok_again(&mut self, cx: &mut Cx<'_>, side: Side, message: &Message) {
        let Some(leg) = self.leg(side) else { return hang_up_stray(cx, message, None) };
        if !is_answer_in(&leg.dialog, message) {
            return hang_up_stray(cx, message, None);
        }
        let seq = message.cseq().map_or(0, |c| c.number);
        // Before A's first ACK there is nothing to repeat.
        let Some((acked, with_body)) = leg.acked else { return };
        if seq > acked {
            return;
        }
        // Only the ACK of the latest INVITE can still have its body.
        let sdp = if with_body && acked == seq { leg.sdp.local().cloned() } else { None };
        self.send_ack(cx, side, seq, sdp);
    }
}

impl Established {
    /// Starts the timer of the call duration limit: the least of the node's and both trunks'.
    fn limit_duration(&mut self, cx: &mut Cx<'_>, key: CallKey, a: &Leg, facts: &mut Facts) {
        let limits = [
            cx.env.config.calls.max_duration,
            a.trunk.config.max_duration,
            self.b.trunk.config.max_duration,
        ];
        let Some(limit) = limits.into_iter().flatten().min() else { return };
        let ms = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
        facts.ends_by_ms = Some(cx.unix_ms().saturating_add(ms));
        self.timers.duration = Some(cx.arm(cx.now + limit, key, CallTimer::Duration));
    }
}
