//! The step from the set-up to a call that is up: the dialog is committed, and the caller gets its 2xx.

use std::time::Duration;

use super::call::Call;
use super::outbound::duration_limit;
use crate::call::{Answered, Awaited, CallKey, CallTimer, Established, Facts, Leg, Phase, Setup};
use crate::contract::{Record, ReplicatedLeg, StoreId, Written};
use crate::env::Cx;
use crate::in_dialog::commit::FLOATING_WAIT;
use crate::invite_dialog::{AcceptedInvite, InviteResponse, ResponsePath};
use crate::media::Side;
use crate::restore::{answer_record, leg_record, unseen_ok};

impl Call {
    /// Holds the 2xx back until the dialog is replicated, if that is configured.
    pub(super) fn commit(&mut self, cx: &mut Cx<'_>, b: Box<Leg>, answered: Answered) {
        self.facts.answered(cx.unix_ms());
        self.note_caller_behind_account(&b);
        let Some(wait) = cx.env.config.calls.commit_wait else {
            self.facts.answer_released(false);
            self.relay_ok(cx, b, answered);
            return cx.report_answered(self.view());
        };
        // Another node would go on from the record of the ringing call, and take the caller's BYE for a CANCEL. So
        // a node that is cut off must lose the call before it gives up waiting.
        let is_replicated = self.facts.written() == Written::Committed;
        let floats = is_replicated && self.a.group != 0 && b.group != 0;
        let wait = if floats { wait.max(FLOATING_WAIT) } else { wait };
        // This may be the only record of the call, so it has the duration limit already.
        let limit = duration_limit(cx, &self.facts, [&self.a, &b]);
        self.facts.duration_limited(limit.map(|limit| later_by(cx.unix_ms(), limit)));
        let leg = ReplicatedLeg {
            moving_seq: unseen_ok(cx, &b, answered.owed_ack()),
            ..leg_record(cx, &b)
        };
        let mut record = self.bridge().replicator().record(cx, leg);
        if let Phase::Setup(setup) = &self.phase {
            let body = self.a.sdp.local().map(|sdp| &sdp[..]).unwrap_or_default();
            record.answer =
                answer_record(&answered.ok, body, &setup.flow, setup.offered, setup.seq);
        }
        self.facts.write_begun();
        let store = cx.store(self.key(), Record::Call(record), Some(wait));
        if let Phase::Setup(setup) = &mut self.phase {
            setup.hold(b, answered, Awaited::Commit(store));
        }
    }

    /// The dialog is committed, or the wait for it ran out.
    pub(super) fn stored(&mut self, cx: &mut Cx<'_>, store: StoreId, replicated: bool) {
        if replicated {
            self.facts.write_committed();
        }
        let Phase::Setup(setup) = &mut self.phase else {
            // A transferred call, or one from the waiting room, is answered before its first write.
            let is_from_room = self.a.trunk.config.is_waiting_room();
            if replicated && (self.facts.billing().transfer_of.is_some() || is_from_room) {
                self.facts.answer_released(true);
            }
            return;
        };
        let Some(held) = setup.release(Awaited::Commit(store)) else { return };
        self.facts.answer_released(replicated);
        self.relay_ok(cx, held.b, held.answered);
        if !replicated {
            cx.env.stats.unreplicated += 1;
            cx.report_unprotected(self.view());
        }
    }

    /// Sends the 2xx to the caller and drops the state of the set-up.
    pub(super) fn relay_ok(&mut self, cx: &mut Cx<'_>, mut b: Box<Leg>, answered: Answered) {
        if let Some(owed) = answered.owed_ack() {
            b.dialog.owe_ack(owed);
        }
        let Answered { status, ok, settled, picker, .. } = answered;
        let Some(setup) = self.has_answered(cx, b, status) else {
            return cx.bug("the caller gets a second final response");
        };
        if let Some(mut a) = self.agent(Side::A) {
            let invite =
                AcceptedInvite { seq: setup.seq, is_initial: true, is_offerless: !setup.offered };
            let path = ResponsePath::Transaction(setup.server);
            a.accept(cx, invite, InviteResponse { status, data: ok, path });
            a.follow(cx);
        }
        let Some(mut b) = self.agent(Side::B) else { return };
        if let Some(picker) = picker {
            b.accept_picker(cx, *picker);
        } else if !settled {
            b.follow(cx);
        }
    }

    /// Ends the set-up. Returns its state.
    fn has_answered(&mut self, cx: &mut Cx<'_>, b: Box<Leg>, status: u16) -> Option<Box<Setup>> {
        let to = b.trunk.name().clone();
        let up = Phase::Up(Box::new(Established::new(b)));
        let Phase::Setup(setup) = std::mem::replace(&mut self.phase, up) else { return None };
        self.facts.responded(status, "");
        cx.env.stats.answered += 1;
        cx.env.stats.calls_up += 1;
        cx.report_connected(self.view(), to);
        cx.script_answered(self.view());
        let key = self.key();
        if let Phase::Up(up) = &mut self.phase {
            up.limit_duration(cx, key, &self.a, &mut self.facts);
        }
        Some(setup)
    }

    /// Accepts the 2xx of a transfer target, which is connected now.
    pub(super) fn accept_target(&mut self, cx: &mut Cx<'_>) {
        self.acknowledge_target(cx);
        let held = self.phase.setup_mut().and_then(|setup| setup.release(Awaited::Transferee));
        let Some(held) = held else { return };
        self.note_caller_behind_account(&held.b);
        self.has_answered(cx, held.b, held.answered.status);
        if let (Some(picker), Some(mut b)) = (held.answered.picker, self.agent(Side::B)) {
            b.accept_picker(cx, *picker);
        }
        self.media.settle();
        self.media.free_spares(cx);
    }

    /// Sends the ACK for the 2xx of a transfer target, unless it has one.
    pub(super) fn acknowledge_target(&mut self, cx: &mut Cx<'_>) {
        let Some(held) = self.phase.setup_mut().and_then(|setup| setup.committing_mut()) else {
            return;
        };
        let Some(owed) = held.answered.owed_ack() else { return };
        held.answered.client_seq = 0;
        if let Some(mut b) = self.agent(Side::B) {
            let answer = if owed.needs_answer { b.leg.sdp.local().cloned() } else { None };
            b.acknowledge(cx, owed.seq, answer);
        }
    }
}

impl Established {
    /// Starts the timer of the call duration limit, or corrects it after a leg has changed.
    pub(super) fn limit_duration(
        &mut self,
        cx: &mut Cx<'_>,
        key: CallKey,
        a: &Leg,
        facts: &mut Facts,
    ) {
        cx.disarm(&mut self.duration);
        let Some(limit) = duration_limit(cx, facts, [a, &self.b]) else {
            return facts.duration_limited(None);
        };
        let now_ms = cx.unix_ms();
        // A new leg may bring a limit that the call has already passed. The time until now is billed.
        let ends_by_ms = later_by(facts.answered_ms().unwrap_or(now_ms), limit).max(now_ms);
        facts.duration_limited(Some(ends_by_ms));
        let left = Duration::from_millis(ends_by_ms.saturating_sub(now_ms));
        self.duration = Some(cx.arm(cx.now + left, key, CallTimer::Duration));
    }
}

fn later_by(unix_ms: u64, time: Duration) -> u64 {
    unix_ms.saturating_add(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}
