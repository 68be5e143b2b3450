//! Transfers out of the waiting room, the peer inside the shard that answers for queues and park slots.
//!
//! The queue or slot is side B of the caller's call, and acts as the transferor (`in_dialog/transfer.rs`).

use super::CallTable;
use super::call::Call;
use crate::call::{CallKey, TargetKind, TransferTarget};
use crate::contract::{Obstacle, QueueOutcome};
use crate::env::Cx;
use crate::media::Side;
use crate::service;
use crate::takeover::hand_over::group_of;
use crate::user_id::UserId;
use crate::view::CallViews;

impl CallTable {
    /// Begins the transfer of a parked call to the user that has dialled its slot. Returns the call that
    /// the picker is to answer.
    pub(super) fn unpark(
        &mut self,
        cx: &mut Cx<'_>,
        key: CallKey,
        picker: &UserId,
    ) -> Option<CallKey> {
        // The slot may be ringing the parker back.
        self.withdraw_offer(cx, key);
        self.with(cx, key, |call, cx| {
            call.transfer_waiting(cx, picker.aor(), TargetKind::Picker).ok()?;
            call.facts.queue_result(Some(picker.into()), QueueOutcome::Retrieved);
            Some(())
        })??;
        self.target_of(key)
    }

    /// Ends the call that a queue or a slot is making for the caller of call `key`, who is about to leave in
    /// another way. The called party has missed nothing.
    pub(super) fn withdraw_offer(&mut self, cx: &mut Cx<'_>, key: CallKey) {
        let Some(call) = self.get(key) else { return };
        // A transfer that the caller itself has asked for goes on.
        let is_by_room = call.waiting_room().is_some()
            && call.phase.transfer().is_some_and(|transfer| transfer.by == Side::B);
        if is_by_room && let Some(offer) = self.target_of(key) {
            service::each_of_calls(cx, |service, _| service.transfer_withdrawn(key));
            self.withdraw_own_call(cx, offer);
        }
    }

    /// The call to the target of the transfer that call `key` is making.
    pub(super) fn target_of(&self, key: CallKey) -> Option<CallKey> {
        let TransferTarget::Called(call) = self.get(key)?.phase.transfer()?.target else {
            return None;
        };
        Some(call)
    }
}

impl Call {
    /// Calls the party `to` for the caller that waits. When it answers, it takes the waiting room's place.
    pub(super) fn transfer_waiting(
        &mut self,
        cx: &mut Cx<'_>,
        to: &str,
        target: TargetKind,
    ) -> Result<(), Obstacle> {
        if self.view().waiting_room().is_none_or(|room| room.user.is_none()) {
            return Err(Obstacle::NotUp);
        }
        self.may_be_controlled(cx)?;
        // The call to the party could not follow the caller to its next node.
        if cx.env.node.groups.is_moving(group_of(self.view())) || self.view().is_changing() {
            return Err(Obstacle::Busy);
        }
        self.bridge().connect_waiting(cx, to, target)
    }
}
