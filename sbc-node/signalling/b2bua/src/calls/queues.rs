//! The orders of the dispatcher for calls that wait in a queue or a park slot. Each is a prompt, a
//! hang-up, or a transfer by the queue (`in_dialog/transfer.rs`).

use super::CallTable;
use super::call::Call;
use crate::call::{CallKey, Member, TargetKind, TransferTarget};
use crate::call_id::CallId;
use crate::contract::{EndCause, EndedBy, Obstacle};
use crate::env::{Cx, OfferProgress, queue_plan};
use crate::media::{Play, PlayMode, Side};
use crate::queues::{Address, CallReport, Miss, QueueOrder, QueueOutcome, QueueVisit};
use crate::served::queues::report;
use crate::setup::announce::announcement;
use crate::setup::answered::ELSEWHERE;
use crate::takeover::hand_over::group_of;
use crate::user_id::UserId;
use crate::view::{CallView, CallViews};

const NO_AGENT: &str = "SIP;cause=480;text=\"No agent\"";

impl CallTable {
    pub(super) fn queue_order(&mut self, cx: &mut Cx<'_>, id: CallId, order: &QueueOrder) {
        if let QueueOrder::CallBack(order) = order {
            return self.call_back(cx, id, order);
        }
        if *order == QueueOrder::CallOff {
            return self.call_off(cx, id);
        }
        let key = self.key_of(id).filter(|_| cx.users.queues.calls.contains_key(&id));
        match key {
            Some(key) if *order == QueueOrder::Withdraw => self.withdraw_offer(cx, key),
            Some(key) if *order == QueueOrder::GiveWay => _ = self.with(cx, key, Call::give_way),
            Some(key) => _ = self.with(cx, key, |call, cx| call.take_order(cx, order)),
            // The dispatcher may have missed the last report.
            None => report(cx, id, CallReport::Moved),
        }
    }

    /// Begins the transfer of a parked call to the user that has dialled its slot. Returns the call that
    /// the picker is to answer.
    pub(super) fn unpark(
        &mut self,
        cx: &mut Cx<'_>,
        key: CallKey,
        picker: &UserId,
    ) -> Option<CallKey> {
        // The call may be ringing back.
        self.withdraw_offer(cx, key);
        let agent = Some(picker.into());
        self.with(cx, key, |call, cx| {
            call.leave_for(cx, picker.aor(), TargetKind::Picker, (agent, QueueOutcome::Retrieved))
        })?
        .ok()?;
        self.target_of(key)
    }

    /// Ends the call that a queue or a slot is making for the caller of call `key`, who is about to leave in
    /// another way. The party has missed nothing.
    pub(super) fn withdraw_offer(&mut self, cx: &mut Cx<'_>, key: CallKey) {
        let is_by_room = |call: CallView<'_>| {
            call.waiting_room().is_some()
                && call.phase.transfer().is_some_and(|it| it.by == Side::B)
        };
        let Some(offer) = self.target_of(key).filter(|_| self.get(key).is_some_and(is_by_room))
        else {
            return;
        };
        if let Some(known) = cx.users.queues.calls.get_mut(&key.id)
            && let Some(serial) = known.serial.take()
        {
            known.failed = Some((serial, Miss::NotCalled));
        }
        // RFC 3326: the phones do not list a missed call.
        self.with(cx, offer, |call, cx| {
            call.end(cx, EndedBy::Caller, Some(Side::A), Some(ELSEWHERE))
        });
    }

    pub(super) fn target_of(&self, key: CallKey) -> Option<CallKey> {
        let TransferTarget::Called(call) = self.get(key)?.phase.transfer()?.target else {
            return None;
        };
        Some(call)
    }
}

impl Call {
    fn take_order(&mut self, cx: &mut Cx<'_>, order: &QueueOrder) {
        let Some(queue) = self.queue() else { return };
        match order {
            QueueOrder::Announce(sound) => {
                let (began_ms, mode) = (cx.unix_ms(), PlayMode::Replace);
                self.play(cx, Play { sound: sound.clone(), began_ms, repeat: false, mode });
            }
            QueueOrder::HangUp(outcome) => {
                self.facts.queue_result(None, *outcome);
                self.dismiss(cx, &queue, *outcome);
            }
            QueueOrder::Withdraw
            | QueueOrder::GiveWay
            | QueueOrder::CallBack(_)
            | QueueOrder::CallOff => {}
            QueueOrder::Call { serial, to, ring, outcome } => {
                let agent = ring.map(|_| to.clone());
                let offer = QueueVisit {
                    agent: agent.clone(),
                    ..QueueVisit::new(queue, QueueOutcome::Offer)
                };
                let member = ring.map(|ring| Member { ring, is_together: false });
                let target = member
                    .map_or(TargetKind::Dialled, |it| TargetKind::Member(it, Box::new(offer)));
                let begun = self.leave_for(cx, to, target, (agent, *outcome));
                let progress = ring.map(|ring| OfferProgress::new(cx, to, ring));
                let known = cx.users.queues.calls.entry(self.key().id).or_default();
                known.offer = progress;
                match begun {
                    Ok(()) => known.serial = Some(*serial),
                    Err(Obstacle::Target) => known.failed = Some((*serial, Miss::Declined)),
                    Err(_) => known.failed = Some((*serial, Miss::NotCalled)),
                }
            }
        }
    }

    fn give_way(&mut self, cx: &mut Cx<'_>) {
        if self.queue().is_some() {
            self.facts.queue_result(None, QueueOutcome::Transferred);
        }
        self.end(cx, EndedBy::Sbc(EndCause::Transferred), None, None);
    }

    /// Lets the caller hear the queue's last word, or else the announcement for a refusal, and hangs up.
    fn dismiss(&mut self, cx: &mut Cx<'_>, queue: &str, outcome: QueueOutcome) {
        let known = cx.users.queues.calls.entry(self.key().id).or_default();
        let is_repeated = std::mem::replace(&mut known.is_dismissed, true);
        let own_status = if outcome == QueueOutcome::Full { 486 } else { 480 };
        let refusal = known.refusal;
        // Without its queue the caller would never be hung up after the sound.
        let queue = queue_plan(cx).and_then(|plan| plan.queue(queue)).filter(|_| !is_repeated);
        let sound = queue.and_then(|queue| {
            if outcome == QueueOutcome::Callback {
                return queue.callback.as_ref().map(|callback| callback.accepted.clone());
            }
            let status = refusal.filter(|_| queue.fallback.is_some()).unwrap_or(own_status);
            let route = &self.facts.billing().route;
            queue.goodbye.clone().or_else(|| announcement(cx, &self.a.trunk, route, status))
        });
        let Some(sound) = sound else { return self.end_wait(cx) };
        let (began_ms, mode) = (cx.unix_ms(), PlayMode::Replace);
        self.play(cx, Play { sound, began_ms, repeat: false, mode });
    }

    pub(super) fn end_wait(&mut self, cx: &mut Cx<'_>) {
        let visit = self.facts.billing().queue.as_ref();
        if visit.is_some_and(|visit| visit.outcome == QueueOutcome::Callback) {
            return self.end(cx, EndedBy::Sbc(EndCause::Callback), None, None);
        }
        self.end(cx, EndedBy::Sbc(EndCause::NoAgent), None, Some(NO_AGENT));
    }

    /// The queue or park slot in which the caller waits.
    fn queue(&self) -> Option<Address> {
        self.view().waiting_room()?.user.as_ref().map(Into::into)
    }

    /// Begins a transfer out of the queue. The CDR gets the agent and the outcome if that succeeds.
    fn leave_for(
        &mut self,
        cx: &mut Cx<'_>,
        to: &str,
        target: TargetKind,
        (agent, outcome): (Option<Address>, QueueOutcome),
    ) -> Result<(), Obstacle> {
        self.queue().ok_or(Obstacle::NotUp)?;
        self.may_be_controlled(cx)?;
        // The call to the party could not follow the caller to its next node.
        if cx.env.node.groups.is_moving(group_of(self.view())) || self.view().is_changing() {
            return Err(Obstacle::Busy);
        }
        self.bridge().connect_waiting(cx, to, target)?;
        self.facts.queue_result(agent, outcome);
        Ok(())
    }

    /// A transfer has failed with this status. If it was one out of a queue, the caller waits on.
    pub(super) fn party_missed(&mut self, cx: &mut Cx<'_>, status: u16) {
        if self.queue().is_none() {
            return;
        }
        self.facts.queue_result(None, QueueOutcome::Other);
        if let Some(known) = cx.users.queues.calls.get_mut(&self.key().id)
            && let Some(serial) = known.serial.take()
        {
            // The move of the caller's address has ended the call, and not the party.
            if cx.env.node.groups.is_moving(group_of(self.view())) {
                known.failed = Some((serial, Miss::NotCalled));
                return;
            }
            known.refusal = Some(status);
            known.failed = Some((serial, known.miss(cx.now, status)));
        }
    }

    /// Lets the caller hear a sound in place of the waiting room.
    pub(super) fn play(&mut self, cx: &mut Cx<'_>, play: Play) {
        self.media.services_expected();
        self.media.playback_began(Side::A, play);
        let queue = self.queue().and_then(|name| queue_plan(cx)?.queue(&name));
        if queue.is_some_and(|queue| queue.leave.is_some() || queue.callback.is_some()) {
            self.media.listening_began(Side::A);
        }
        self.process_media(cx);
    }
}
