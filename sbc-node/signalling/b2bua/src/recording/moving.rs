//! A recording goes on in the call that a transfer makes, or on the node that takes its call over.
//!
//! In both cases the open parts end and new ones begin, and the dialogs with recorders stay.

use std::sync::Arc;

use super::parts::{Failed, Scope};
use super::recorder::free_copy_slot;
use super::sdp::{copy_stream, demanded};
use super::sides::preferences;
use crate::call::{
    CallRecording, Leg, Recorder, RecorderSession, RecorderState, Recording, RecordingStage,
};
use crate::contract::{
    AdoptMode, RecordingFailure, ReplicatedLeg, ReplicatedRecorder, ReplicatedRecording,
    ReplicatedStreamSide,
};
use crate::env::Cx;
use crate::media::{Side, StreamKind};
use crate::restore::{bind_side, knows_our_contact, leg_record, restored_leg};
use crate::routing::Claims;
use crate::sdp::has_keys;
use crate::view::{CallView, Progress};

impl CallRecording {
    /// Takes the recording out of a call that a transfer ends. The side `stays` becomes side A of the next
    /// call. The parts so far remain for the record of this one.
    pub(crate) fn hand_over(&mut self, cx: &mut Cx<'_>, stays: Side) -> Option<Box<Recording>> {
        let old = self.current.as_mut().filter(|old| old.is_connected())?;
        let mut recorders = std::mem::take(&mut old.recorders);
        for recorder in &mut recorders {
            old.end_part(cx, &recorder.target());
            match &mut recorder.state {
                RecorderState::Session(session) => {
                    session.carried =
                        Some(Box::new((session.stream_records(cx), AdoptMode::Address)));
                    // The result of a write would go to the old call.
                    session.before_invite = None;
                }
                // The result of the DNS resolution would go to the old call.
                RecorderState::Resolving { .. } => {
                    recorder.tried.pop();
                    recorder.state = RecorderState::Idle;
                }
                RecorderState::Waiting(_) => {
                    recorder.claims = Claims::default();
                    recorder.state = RecorderState::Idle;
                }
                RecorderState::Idle | RecorderState::Failed { .. } => {}
            }
        }
        let mut new = Recording {
            began_ms: old.began_ms,
            state: old.state,
            is_swapped: old.track_of(stays) == 1,
            tracks: old.tracks.clone(),
            participants: old.participants.clone(),
            recorders,
            ..Recording::new(old.id, old.policy.clone())
        };
        new.preferences[0] = old.preferences[usize::from(stays == Side::B)];
        new.remove_participant(cx, new.track_of(Side::B));
        Some(Box::new(new))
    }

    /// Takes over the recording once the two sides of a transferred call are connected. The new
    /// call's policy includes that of the previous call.
    pub(crate) fn take_over(
        &mut self,
        cx: &mut Cx<'_>,
        call: CallView<'_>,
        carried: Option<Box<Recording>>,
    ) {
        let scope = Scope::of(call);
        let mut recording = match (carried, self.current.take()) {
            (Some(carried), Some(planned)) => {
                Box::new(Recording { policy: planned.policy, ..*carried })
            }
            (Some(recording), None) | (None, Some(recording)) => recording,
            (None, None) => return,
        };
        if call.progress() != Progress::Up {
            return recording.end_recorders(cx, scope);
        }
        recording.stage = RecordingStage::Answered;
        recording.go_on(cx, scope);
        self.current = Some(recording);
    }

    /// The state that another node needs to continue the recording.
    pub(crate) fn record(&self, cx: &Cx<'_>) -> Option<Box<ReplicatedRecording>> {
        let recording = self.live()?;
        let participants = recording.participants.iter().chain([&recording.former]);
        let recorder_record = |recorder: &Recorder| {
            let session = recorder.confirmed()?;
            let leg = leg_record(cx, &session.leg);
            // The SDP has the formats that the recorder takes. With SRTP it is agreed again.
            let sdp_remote = leg.sdp_remote.clone().filter(|sdp| !has_keys(sdp));
            // Our own SDP stays out of the record, so the history has to name its payload types.
            let mut sdp = session.leg.sdp.clone();
            sdp.remember();
            let sdp_history = Some(sdp.history().clone());
            Some(ReplicatedRecorder {
                name: recorder.name.to_string(),
                leg: ReplicatedLeg { sdp_local: None, sdp_remote, sdp_history, ..leg },
                streams: session.stream_records(cx),
                known: if session.before_invite.is_none() { session.known.unwrap_or(0) } else { 0 },
            })
        };
        Some(Box::new(ReplicatedRecording {
            id: recording.id,
            began_ms: recording.began_ms,
            policy: recording.policy.clone(),
            state: recording.state,
            is_swapped: recording.is_swapped,
            participants: participants.map_while(Clone::clone).collect(),
            files: recording.files,
            parts: recording.parts.clone(),
            recorders: recording.recorders.iter().filter_map(recorder_record).collect(),
        }))
    }

    /// Goes on with the recording of another node's call.
    pub(crate) fn restore(
        &mut self,
        cx: &mut Cx<'_>,
        call: CallView<'_>,
        record: &ReplicatedRecording,
        mode: AdoptMode,
    ) {
        let scope = Scope::of(call);
        let mut participants = record.participants.iter().cloned();
        let (stage, preferences) = if call.progress() == Progress::Calling {
            (RecordingStage::Early, [None; 2])
        } else {
            (RecordingStage::Connected, preferences(call))
        };
        let mut recording = Recording {
            began_ms: record.began_ms,
            stage,
            state: record.state,
            preferences,
            is_swapped: record.is_swapped,
            participants: [participants.next(), participants.next()],
            former: participants.next(),
            files: record.files,
            parts: record.parts.clone(),
            ..Recording::new(record.id, record.policy.clone())
        };
        // Only the other node knows where these parts end.
        for part in recording.parts.iter_mut().filter(|part| part.is_open() || part.awaits_file()) {
            part.failure = Some(RecordingFailure::Takeover);
        }
        for recorder in &record.recorders {
            // If its trunk is not configured here, the recorder gets a new dialog.
            let Some(session) = restored_session(cx, scope, recorder, mode) else { continue };
            let Some(copy_slot) = free_copy_slot(&recording.recorders) else { break };
            let state = RecorderState::Session(Box::new(session));
            recording.recorders.push(Recorder::new(Arc::from(&*recorder.name), copy_slot, state));
        }
        if mode != AdoptMode::End {
            recording.go_on(cx, scope);
        }
        self.current = Some(Box::new(recording));
    }

    /// Lets our CSeq and `o=` version jump by a further `step` in the restored dialogs with recorders.
    pub(crate) fn skip_numbers(&mut self, step: u32) {
        let recorders = self.current.iter_mut().flat_map(|recording| &mut recording.recorders);
        for session in recorders.filter_map(Recorder::session_mut) {
            session.leg.dialog.inherit(step, None, None);
            session.leg.sdp.skip_versions(step);
        }
    }

    /// Gives up the recording of a call that another node carries on, without a BYE.
    pub(crate) fn leave(&mut self, cx: &mut Cx<'_>) {
        let Some(mut recording) = self.current.take() else { return };
        recording.disarm(cx);
        for session in recording.recorders.iter().filter_map(Recorder::session) {
            cx.env.dialogs.recorder_ended(session.id);
            // The response to a pending request must not be treated as a stray one.
            if session.confirmed_at.is_some()
                && let Some(request) = &session.request
            {
                cx.env.txn.leave(request.sent.client());
            }
        }
    }
}

impl Recording {
    /// Attaches the dialogs with recorders to this call, and begins their next parts.
    fn go_on(&mut self, cx: &mut Cx<'_>, scope: Scope) {
        for session in self.recorders.iter().filter_map(Recorder::session) {
            cx.env.dialogs.recorder_begun(session.id, scope.call);
        }
        let confirmed = self.recorders.iter().filter(|recorder| recorder.confirmed().is_some());
        for target in confirmed.map(Recorder::target).collect::<Vec<_>>() {
            self.begin_part(cx, target);
        }
    }
}

/// Rebuilds the dialog with a recorder from its record; `None` if it cannot be continued on this node.
fn restored_session(
    cx: &mut Cx<'_>,
    scope: Scope,
    record: &ReplicatedRecorder,
    mode: AdoptMode,
) -> Option<RecorderSession> {
    let moved = mode != AdoptMode::Address || !knows_our_contact(cx, &record.leg);
    let leg = Leg { group: scope.group, moved, ..restored_leg(cx, &record.leg)? };
    let permit = cx.env.routing.carry_on(cx.now, &leg.trunk);
    let mut session = RecorderSession::new(cx, leg, permit)?;
    session.carried = Some(Box::new((record.streams.clone(), mode)));
    session.confirmed_at = Some(cx.now);
    session.known = Some(record.known);
    // The calls of a floating address arrive all at once, so their re-INVITEs are spread over time.
    if mode == AdoptMode::Address && (moved || demanded(&session.leg).is_some()) {
        session.leg.dialog.refresh_at(cx.move_turn());
    }
    Some(session)
}

impl RecorderSession {
    /// The ports and addresses of both tracks, in the form in which another call or node can bind them again.
    fn stream_records(&self, cx: &Cx<'_>) -> [ReplicatedStreamSide; 2] {
        if let Some(carried) = &self.carried {
            return carried.0.clone();
        }
        let interface = cx.env.config.interfaces.get(usize::from(self.leg.hop.interface.0));
        self.streams.each_ref().map(|stream| ReplicatedStreamSide {
            local: stream.local,
            interface: interface.map_or_else(String::new, |interface| interface.name.to_string()),
            ipv6: stream.spec.is_some_and(|spec| spec.ipv6),
            remote: stream.remote,
            ..ReplicatedStreamSide::default()
        })
    }

    /// Binds the ports that the dialog had before, or others. Plain copies flow at once; encrypted
    /// ones wait for new SRTP keys.
    pub(super) fn bind_carried(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        copy_slot: u8,
    ) -> Result<(), Failed> {
        let Some(carried) = self.carried.take() else { return Ok(()) };
        let (streams, mode) = *carried;
        let is_plain = demanded(&self.leg).is_none();
        for (track, old) in streams.iter().enumerate() {
            let index = copy_stream(copy_slot, track);
            let stream = (scope.media, index, StreamKind::Audio);
            let (mut bound, _) = bind_side(cx, stream, (Side::B, scope.group), old, mode);
            if bound.local.is_none() {
                return Err(RecordingFailure::NoPorts.into());
            }
            self.leg.moved |= !is_plain || bound.local != old.local;
            if !is_plain {
                bound.remote = None;
            }
            if let Some(remote) = &bound.remote {
                let set = cx.anchor.remote(scope.media, index, Side::B, remote, true);
                set.map_err(|_| RecordingFailure::RecorderMedia)?;
            }
            self.streams[track] = bound;
        }
        if let Some(offer) = self.request.as_mut().and_then(|request| request.offer.as_mut()) {
            offer.is_outdated = self.leg.moved;
        }
        Ok(())
    }
}
