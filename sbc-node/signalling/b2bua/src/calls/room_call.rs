//! Begins a call from the waiting room, and completes its set-up. `setup/room_call.rs` describes such a call.

use super::CallTable;
use super::call::Call;
use crate::call::{CallKey, CallTimer, Stage};
use crate::contract::{Obstacle, SupervisionRefusal};
use crate::env::{Cx, new_call_id};
use crate::inbound::emergency::may_begin_call;
use crate::service::RoomCall;
use crate::setup::room_call::PreparedRoomCall;
use crate::takeover::hand_over::group_of;
use crate::view::CallViews;

impl CallTable {
    pub(super) fn call_from_room(
        &mut self,
        cx: &mut Cx<'_>,
        beside: CallKey,
        order: RoomCall,
    ) -> Result<(), Obstacle> {
        let full = Obstacle::ThirdParty(SupervisionRefusal::Full);
        if !may_begin_call(cx, self.len(), false) {
            return Err(full);
        }
        let delay = order.delay;
        let prepared = self.with(cx, beside, |call, cx| {
            let group = group_of(call.view());
            let (referrer, _) = call.bridge().referrer(cx, order.side).ok_or(Obstacle::NotUp)?;
            PreparedRoomCall::new(cx, order, call.view(), referrer, group).ok_or(Obstacle::Target)
        });
        let prepared = prepared.ok_or(Obstacle::Unknown)??;
        let id = new_call_id(cx);
        let key = self.insert(cx, id, |cx, key| Call::opened(prepared.open(cx, key), cx, key));
        let key = key.ok_or(full)?;
        // The service learns of the call before its routing, which may already end it.
        self.with(cx, key, |_, _| {});
        self.with_dialer(cx, key, |dialer, cx| {
            if delay.is_zero() {
                dialer.try_next(cx);
            } else {
                dialer.setup.stage = Stage::Paused(cx.arm(cx.now + delay, key, CallTimer::Pause));
            }
        });
        Ok(())
    }
}
