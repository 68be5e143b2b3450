//! Finds the recording that a message, a resolved name or a report of the relay belongs to.

use super::parts::{Failed, Scope};
use crate::call::{
    CallKey, PendingRequest, RecorderBye, RecorderId, RecorderSession, RecorderState, Recording,
};
use crate::call_id::CallId;
use crate::contract::{RecordedFile, RecordingFailure, RecordingFault, ResolveError, ResolveId};
use crate::dialogs::hang_up_stray;
use crate::env::Cx;
use crate::media::MediaId;
use crate::net::Target;
use crate::sip::Message;
use crate::view::CallViews;

/// A dialog with a recorder, while it handles an event.
pub struct RecorderDialog<'a> {
    recording: &'a mut Recording,
    scope: Scope,
    session: &'a mut RecorderSession,
    copy_slot: u8,
}

/// The recordings in the table of calls.
pub trait Recordings: CallViews {
    /// Runs `act` as an event of a call, if that is recorded.
    fn with_recording(
        &mut self,
        cx: &mut Cx<'_>,
        call: CallKey,
        act: impl FnOnce(&mut Cx<'_>, &mut Recording, Scope),
    );

    /// A response to a request to a recorder.
    fn recorder_response(&mut self, cx: &mut Cx<'_>, id: RecorderId, message: &Message) {
        if RecorderBye::response(cx, id, message) {
            return;
        }
        let is_found = self.with_recorder(
            cx,
            id,
            |cx, RecorderDialog { recording, scope, session, copy_slot }| {
                let mut message = message.clone();
                cx.apply_inbound_rules(&session.leg.trunk, &mut message);
                // After a takeover, the next node adds a fixed step to the recorded CSeq. Replicating at every
                // half step keeps that jump ahead of our keepalives.
                let half_step = cx.env.config.calls.adopt_cseq_step / 2;
                recording.is_changed |= session.leg.dialog.local_seq.is_multiple_of(half_step);
                recording.is_changed |= session.response(cx, scope, copy_slot, &message)?;
                Ok(())
            },
        );
        // The 2xx has crossed our CANCEL or BYE.
        let is_ok = message.status().is_some_and(|status| (200..300).contains(&status));
        if !is_found && is_ok && message.cseq().is_ok_and(|cseq| cseq.method == "INVITE") {
            hang_up_stray(cx, message, None);
        }
    }

    /// A 2xx to an INVITE whose transaction is over. Returns whether it is from a recorder.
    fn recorder_ok_again(&mut self, cx: &mut Cx<'_>, message: &Message) -> bool {
        let id = self.recorder_of(cx, message, message.from_tag(), message.to_tag().unwrap_or(""));
        let Some(id) = id else { return false };
        self.recorder_response(cx, id, message);
        true
    }

    /// A request to a recorder could not be sent, or its transaction timed out.
    fn recorder_unreached(&mut self, cx: &mut Cx<'_>, id: RecorderId, is_unsent: bool) {
        cx.env.dialogs.take_bye(id);
        self.with_recorder(cx, id, |_, _| match is_unsent {
            true => Err(RecordingFailure::RecorderUnreachable.into()),
            false => Err(RecordingFailure::RecorderSilent.into()),
        });
    }

    /// Answers a request if it is from a recorder, and returns whether it is.
    fn recorder_request(&mut self, cx: &mut Cx<'_>, pending: &PendingRequest) -> bool {
        let request = &pending.request;
        let id = self.recorder_of(cx, request, request.to_tag().unwrap_or(""), request.from_tag());
        let Some(id) = id else { return false };
        self.with_recorder(cx, id, |cx, RecorderDialog { recording, scope, session, copy_slot }| {
            let mut pending = pending.again();
            cx.apply_inbound_rules(&session.leg.trunk, &mut pending.request);
            let tracks = recording.snapshot(scope, false).tracks;
            let before = (session.streams.clone(), session.leg.dialog.target.clone());
            session.request(cx, scope, copy_slot, &pending, tracks)?;
            recording.is_changed |=
                before.0 != session.streams || before.1 != session.leg.dialog.target;
            Ok(())
        })
    }

    /// Handles an ACK if it is from a recorder, and returns whether it is.
    fn recorder_ack(&mut self, cx: &mut Cx<'_>, ack: &Message) -> bool {
        let id = self.recorder_of(cx, ack, ack.to_tag().unwrap_or(""), ack.from_tag());
        let Some(id) = id else { return false };
        self.with_recorder(cx, id, |cx, RecorderDialog { recording, scope, session, copy_slot }| {
            let before = session.streams.clone();
            session.ack(cx, scope, copy_slot, ack)?;
            recording.is_changed |= before != session.streams;
            Ok(())
        })
    }

    fn recorder_resolved(
        &mut self,
        cx: &mut Cx<'_>,
        call: CallKey,
        id: ResolveId,
        result: Result<Vec<Target>, ResolveError>,
    ) {
        self.with_recording(cx, call, |cx, recording, scope| {
            recording.recorder_resolved(cx, scope, id, result);
        });
    }

    /// The cluster has answered whether the trunk of a recorder has capacity.
    fn recorder_admitted(&mut self, cx: &mut Cx<'_>, call: CallKey, id: ResolveId) {
        self.with_recording(cx, call, |_, recording, _| recording.end_wait(id));
    }

    /// The relay has finished a file.
    fn recorded(&mut self, cx: &mut Cx<'_>, session: MediaId, file: &RecordedFile) {
        let Some(call) = self.key_of(CallId(session.0)) else { return };
        self.with_recording(cx, call, |cx, recording, _| recording.file_finished(cx, file));
    }

    /// Audio does not reach the file of a call.
    fn recording_lost(&mut self, cx: &mut Cx<'_>, session: MediaId, fault: RecordingFault) {
        let Some(call) = self.key_of(CallId(session.0)) else { return };
        self.with_recording(cx, call, |cx, recording, scope| recording.file_lost(cx, scope, fault));
    }

    /// The confirmed dialog with a recorder that a message with these tags belongs to.
    fn recorder_of(
        &self,
        cx: &Cx<'_>,
        message: &Message,
        ours: &str,
        theirs: &str,
    ) -> Option<RecorderId> {
        let id = RecorderId::of_tag(ours)?;
        let recording = self.get(cx.env.dialogs.call_of_recorder(id)?)?.recordings.live()?;
        let mut sessions = recording.recorders.iter().filter_map(|recorder| recorder.confirmed());
        let dialog = &sessions.find(|session| session.id == id)?.leg.dialog;
        (*dialog.local_tag == *ours && dialog.is(message.call_id().ok()?, theirs)).then_some(id)
    }

    /// Runs `act` on a dialog with a recorder, and ends the dialog if that fails. Returns `false` if there
    /// is no such dialog.
    fn with_recorder(
        &mut self,
        cx: &mut Cx<'_>,
        id: RecorderId,
        act: impl FnOnce(&mut Cx<'_>, RecorderDialog<'_>) -> Result<(), Failed>,
    ) -> bool {
        let Some(call) = cx.env.dialogs.call_of_recorder(id) else { return false };
        let mut is_found = false;
        self.with_recording(cx, call, |cx, recording, scope| {
            let mut sessions = recording.recorders.iter().map(|recorder| recorder.session());
            let Some(at) = sessions.position(|session| session.is_some_and(|s| s.id == id)) else {
                return;
            };
            is_found = true;
            // Take the recorder out of the list, so that `act` can borrow both it and the recording.
            let mut recorder = recording.recorders.remove(at);
            let was_confirmed = recorder.confirmed().is_some();
            let copy_slot = recorder.copy_slot;
            if let RecorderState::Session(session) = &mut recorder.state {
                match act(
                    cx,
                    RecorderDialog { recording: &mut *recording, scope, session, copy_slot },
                ) {
                    Err(failed) => recording.recorder_failed(cx, scope, &mut recorder, failed),
                    Ok(()) if !was_confirmed && recorder.confirmed().is_some() => {
                        cx.env.stats.recording.sessions += 1;
                        recording.begin_part(cx, recorder.target());
                    }
                    Ok(()) => {}
                }
            }
            recording.recorders.insert(at, recorder);
        });
        is_found
    }
}
