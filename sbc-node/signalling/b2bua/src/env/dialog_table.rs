//! Finds the call of a message: by our tag, by the dialog of a recorder, or by its connection.

use std::sync::Arc;
use std::time::Instant;

use hashbrown::HashMap;
use smallvec::SmallVec;

use super::tracer::{Known, Traced, Tracer};
use crate::call::{CallKey, DialogRef, FORK_OVER, RecorderBye, RecorderId};
use crate::call_id::CallId;
use crate::contract::TraceSide;
use crate::media::Side;
use crate::net::ConnId;

/// The dialogs of a shard's calls.
#[derive(Default)]
pub struct DialogTable {
    /// Every in-dialog request of a peer has one of these keys as its To tag.
    tags: HashMap<Arc<str>, DialogRef>,
    recorders: HashMap<RecorderId, CallKey>,
    /// Our BYEs that a recorder may challenge. Each has a client transaction, which bounds them.
    recorder_byes: HashMap<RecorderId, Box<RecorderBye>>,
    /// Calls with a leg on a peer's connection.
    conns: HashMap<ConnId, SmallVec<CallKey, 1>>,
    /// Retransmissions and the last responses of a dialog come after its end, so the tracer takes
    /// these over after each input.
    ended_tags: Vec<(Arc<str>, DialogRef)>,
    ended_recorders: Vec<(RecorderId, CallKey)>,
}

impl DialogTable {
    pub fn is_empty(&self) -> bool {
        self.tags.is_empty()
            && self.recorders.is_empty()
            && self.recorder_byes.is_empty()
            && self.conns.is_empty()
    }

    pub fn find(&self, tag: &str) -> Option<DialogRef> {
        self.tags.get(tag).copied()
    }

    /// Whether a leg or a recorder of a call has this local tag.
    pub fn knows(&self, tag: &str) -> bool {
        self.traced(tag).is_some()
    }

    /// The call of a leg or a recorder with this local tag.
    pub(crate) fn key_of(&self, tag: &str) -> Option<CallKey> {
        let of_leg = self.find(tag).map(|dialog| dialog.call);
        of_leg.or_else(|| self.call_of_recorder(RecorderId::of_tag(tag)?))
    }

    pub(crate) fn call_of(&self, tag: &str) -> Option<CallId> {
        self.traced(tag).map(|traced| traced.call)
    }

    pub(crate) fn begun(&mut self, tag: Arc<str>, call: CallKey, side: Side, fork: u8) {
        self.tags.insert(tag, DialogRef { call, side, fork });
    }

    /// An early dialog is over. Its tag stays, because leg A may not know that yet.
    pub(crate) fn fork_ended(&mut self, tag: &str) {
        if let Some(dialog) = self.tags.get_mut(tag) {
            dialog.fork = FORK_OVER;
        }
    }

    pub(crate) fn ended(&mut self, tag: &str) {
        self.ended_tags.extend(self.tags.remove_entry(tag));
    }

    /// Removes a tag if it still belongs to this call, which may have left and come back under another
    /// key.
    pub(crate) fn ended_in(&mut self, call: CallKey, tag: &str) {
        if self.find(tag).is_some_and(|dialog| dialog.call == call) {
            self.ended(tag);
        }
    }

    pub(crate) fn call_of_recorder(&self, id: RecorderId) -> Option<CallKey> {
        self.recorders.get(&id).copied()
    }

    pub(crate) fn recorder_begun(&mut self, id: RecorderId, call: CallKey) {
        self.recorders.insert(id, call);
    }

    pub(crate) fn recorder_ended(&mut self, id: RecorderId) {
        self.ended_recorders.extend(self.recorders.remove_entry(&id));
    }

    pub(crate) fn keep_bye(&mut self, id: RecorderId, bye: Box<RecorderBye>) {
        self.recorder_byes.insert(id, bye);
    }

    pub(crate) fn take_bye(&mut self, id: RecorderId) -> Option<Box<RecorderBye>> {
        self.recorder_byes.remove(&id)
    }

    pub(crate) fn calls_by(&self, conn: ConnId) -> SmallVec<CallKey, 1> {
        self.conns.get(&conn).cloned().unwrap_or_default()
    }

    pub(crate) fn call_uses(&mut self, conns: [Option<ConnId>; 2], call: CallKey) {
        for conn in conns.into_iter().flatten() {
            self.conns.entry(conn).or_default().push(call);
        }
    }

    pub(crate) fn call_left(&mut self, conns: [Option<ConnId>; 2], call: CallKey) {
        for conn in conns.into_iter().flatten() {
            let Some(calls) = self.conns.get_mut(&conn) else { continue };
            calls.retain(|key| *key != call);
            if calls.is_empty() {
                self.conns.remove(&conn);
            }
        }
    }

    /// The call and the side of a local tag.
    pub(super) fn traced(&self, tag: &str) -> Option<Traced> {
        if let Some(dialog) = self.find(tag) {
            return Some(Traced { call: dialog.call.id, side: dialog.side.into() });
        }
        let call = self.call_of_recorder(RecorderId::of_tag(tag)?)?.id;
        Some(Traced { call, side: TraceSide::Recorder })
    }

    /// The tags that this input has removed, and not entered again.
    pub(super) fn gone_legs(&self) -> impl Iterator<Item = &str> {
        self.ended_tags.iter().map(|(tag, _)| &**tag).filter(|tag| !self.tags.contains_key(*tag))
    }

    pub(super) fn gone_recorders(&self) -> impl Iterator<Item = RecorderId> {
        self.ended_recorders.iter().map(|(id, _)| *id).filter(|id| !self.recorders.contains_key(id))
    }

    pub(super) fn report_ended(&mut self, now: Instant, tracer: &mut Tracer) {
        if self.ended_tags.is_empty() && self.ended_recorders.is_empty() {
            return;
        }
        for (tag, dialog) in self.ended_tags.drain(..) {
            let traced = Traced { call: dialog.call.id, side: dialog.side.into() };
            tracer.dialog_ended(now, &Known::Tag(&tag), traced);
        }
        for (id, call) in self.ended_recorders.drain(..) {
            let traced = Traced { call: call.id, side: TraceSide::Recorder };
            tracer.dialog_ended(now, &Known::Recorder(id), traced);
        }
    }
}
