//! The calls of a shard, and the operations that need a whole call: they change its phase, its
//! facts or its limits.
//!
//! `Call` is private to this folder. Other code gets a `CallView`, or the borrowers of `parts.rs`.

mod acceptance;
mod adopt;
mod bye;
mod call;
mod capture;

mod control;
mod dialling;
mod dispatch;
mod end;
mod establish;
mod first_media;
mod follow_up;
mod gate;
mod hand_over;
mod join;
mod outbound;
mod pickup;

mod queue_entry;
mod reports;
mod roaming;
mod room_call;
mod service_context;
mod services;
mod silence;
mod transfer;
mod waiting_room;

use std::collections::VecDeque;

use hashbrown::{DefaultHashBuilder, HashMap};
use slab::Slab;

use self::call::Call;
pub use self::gate::holds_back;
use super::call::{CallKey, Recording};
use super::env::{Cx, Relays};
use super::parts::Dialer;
use super::recording::{Recordings, Scope};
use super::takeover::repeated::AnsweredInvites;
use super::view::{CallView, CallViews};
use crate::call_id::CallId;
use crate::contract::{ClockStep, EndedBy};

/// Calls of one shard.
#[derive(Default)]
pub struct CallTable {
    slots: Slab<Box<Call>>,
    by_id: HashMap<CallId, u32>,
    /// The calls that ended last, oldest first. Until the end of a call is written, its record is
    /// still in the replicated state, and the call must not be restored from it.
    ended: VecDeque<(CallId, EndedBy)>,
    answered_elsewhere: AnsweredInvites,
    /// Requests outside dialogs that are being forwarded.
    pub relays: Relays,
    /// Makes the digests by which features find the changes of a call.
    hasher: DefaultHashBuilder,
}

impl CallTable {
    pub fn find(&self, id: CallId) -> Option<CallView<'_>> {
        self.get(self.key_of(id)?)
    }

    /// Corrects the times of all calls after a step of the clock.
    pub fn step_clock(&mut self, step: ClockStep) {
        for (_, call) in &mut self.slots {
            call.facts.clock_stepped(step);
            if let Some(recording) = &mut call.recordings.current {
                step.apply(&mut recording.answered_ms);
                step.apply_to_recording(&mut recording.state, &mut recording.parts);
            }
        }
    }

    fn keys_where(&self, is_wanted: impl Fn(CallView<'_>) -> bool) -> Vec<CallKey> {
        self.iter().filter(|call| is_wanted(*call)).map(|call| call.key).collect()
    }

    /// Runs `act` on a call, and removes the call if that was its end. `None` if there is no such call.
    #[cfg_attr(debug_assertions, track_caller)]
    fn with<R>(
        &mut self,
        cx: &mut Cx<'_>,
        key: CallKey,
        act: impl FnOnce(&mut Call, &mut Cx<'_>) -> R,
    ) -> Option<R> {
        let call = self.slots.get_mut(key.index as usize).filter(|c| c.key().id == key.id)?;
        debug_assert!(
            !cx.env.node.gate.is_paused(key),
            "an event has passed the gate of a paused call"
        );
        cx.env.bugs.event_begins();
        let result = act(call, cx);
        self.after_event(cx, key);
        Some(result)
    }

    /// Runs `act` on a call that has no final response yet. `None` if there is no such call.
    pub fn with_dialer<R>(
        &mut self,
        cx: &mut Cx<'_>,
        key: CallKey,
        act: impl FnOnce(&mut Dialer<'_>, &mut Cx<'_>) -> R,
    ) -> Option<R> {
        self.with(cx, key, |call, cx| Some(act(&mut call.dialer()?, cx)))?
    }

    /// For tests: lets a call find a broken invariant.
    pub fn break_call(&mut self, cx: &mut Cx<'_>, key: CallKey) {
        self.with(cx, key, |_, cx| cx.record_bug("a test", std::panic::Location::caller()));
    }

    /// Whether a call has ended here recently.
    fn has_ended(&self, id: CallId) -> bool {
        self.ended.iter().any(|(ended, _)| *ended == id)
    }

    /// Puts a new call into the table.
    fn insert(
        &mut self,
        cx: &mut Cx<'_>,
        id: CallId,
        make: impl FnOnce(&mut Cx<'_>, CallKey) -> Box<Call>,
    ) -> Option<CallKey> {
        let entry = self.slots.vacant_entry();
        let key = CallKey { index: u32::try_from(entry.key()).ok()?, id };
        entry.insert(make(cx, key));
        self.by_id.insert(id, key.index);
        cx.env.stats.calls = self.slots.len() as u64;
        Some(key)
    }
}

impl CallViews for CallTable {
    fn len(&self) -> usize {
        self.slots.len()
    }

    fn iter(&self) -> impl Iterator<Item = CallView<'_>> {
        self.slots.iter().map(|(_, call)| call.view())
    }

    fn get(&self, key: CallKey) -> Option<CallView<'_>> {
        self.slots.get(key.index as usize).filter(|c| c.key().id == key.id).map(|c| c.view())
    }

    fn key_of(&self, id: CallId) -> Option<CallKey> {
        self.by_id.get(&id).map(|&index| CallKey { index, id })
    }
}

impl Recordings for CallTable {
    fn with_recording(
        &mut self,
        cx: &mut Cx<'_>,
        call: CallKey,
        act: impl FnOnce(&mut Cx<'_>, &mut Recording, Scope),
    ) {
        self.with(cx, call, |call, cx| {
            let scope = Scope::of(call.view());
            if let Some(recording) = &mut call.recordings.current {
                act(cx, recording, scope);
            }
        });
    }
}
