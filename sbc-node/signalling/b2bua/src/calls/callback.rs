//! An attempt of a callback: the call to the agent, and after its answer the call to the caller.
//!
//! The agent comes first, so the caller never answers into silence, and the carrier is on leg B of the
//! call that lasts. The limits, fraud profiles, credit and CDR of the queue thus cover the whole talk.

use std::time::Duration;

use super::CallTable;
use super::call::Call;
use crate::call::{Member, TargetKind};
use crate::call_id::CallId;
use crate::contract::{EndedBy, Obstacle};
use crate::env::{Cx, OfferProgress, new_call_id, queue_plan};
use crate::media::{Play, PlayMode, Side};
use crate::queues::{CallReport, CallbackOrder, CallbackResult, QueueOutcome, QueueVisit};
use crate::served::queues::report;
use crate::setup::answered::ELSEWHERE;
use crate::setup::callback::AgentCall;
use crate::user_id::UserId;
use crate::view::CallViews;

/// The caller's phone rings no longer, since an agent waits meanwhile.
const RING_MAX: Duration = Duration::from_secs(40);

impl CallTable {
    /// Calls the agent. `ticket` is the number under which the end is reported.
    pub(super) fn call_back(&mut self, cx: &mut Cx<'_>, ticket: CallId, order: &CallbackOrder) {
        let key = AgentCall::new(cx, order).and_then(|first| {
            let id = new_call_id(cx);
            self.insert(cx, id, |cx, key| Call::opened(first.open(cx, key, order), cx, key))
        });
        let Some(key) = key else {
            let result = CallReport::CalledBack(order.serial, CallbackResult::NotHere);
            return report(cx, ticket, result);
        };
        let progress = OfferProgress::new(cx, &order.agent, order.ring);
        let known = cx.users.queues.calls.entry(key.id).or_default();
        known.offer = Some(progress);
        known.callback = Some(Box::new((ticket, order.clone())));
        self.with_dialer(cx, key, |dialer, cx| dialer.try_next(cx));
    }

    /// Ends the attempt for a ticket. The agent has missed nothing.
    pub(super) fn call_off(&mut self, cx: &mut Cx<'_>, ticket: CallId) {
        let mut calls = cx.users.queues.calls.iter();
        let found = calls.find(|(_, it)| it.callback.as_ref().is_some_and(|it| it.0 == ticket));
        let Some(key) = found.and_then(|(id, _)| self.key_of(*id)) else { return };
        self.with(cx, key, |call, cx| {
            call.end(cx, EndedBy::Caller, Some(Side::A), Some(ELSEWHERE))
        });
    }
}

impl Call {
    /// The agent has answered: calls the caller.
    pub(super) fn call_caller(
        &mut self,
        cx: &mut Cx<'_>,
        order: &CallbackOrder,
    ) -> Result<(), Obstacle> {
        let queue = queue_plan(cx).and_then(|plan| plan.queue(&order.queue));
        let music = queue.ok_or(Obstacle::Target)?.music.clone();
        let agent = Some(order.agent.clone());
        let visit =
            QueueVisit { agent, ..QueueVisit::new(order.queue.clone(), QueueOutcome::CalledBack) };
        let ring = cx.env.config.calls.ring_timeout.min(RING_MAX);
        let target = TargetKind::Member(Member { ring, is_together: false }, Box::new(visit));
        self.bridge().connect_callback(cx, UserId::new(&*order.queue), &order.to, target)?;
        // The call to the caller takes the place of this one in the queue's limits.
        self.give_up_permits();
        if self.view().trunk(Side::B).is_some_and(|trunk| trunk.config.audio.ringback.is_none()) {
            let (began_ms, mode) = (cx.unix_ms(), PlayMode::Replace);
            self.media.playback_began(Side::B, Play { sound: music, began_ms, repeat: true, mode });
        }
        Ok(())
    }
}
