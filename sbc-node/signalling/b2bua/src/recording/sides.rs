//! The two sides of a recorded call: their formats, identities and preferences.

use super::parts::Scope;
use crate::call::{Leg, Recording, StreamState, slot};
use crate::contract::{Participant, RecordingAction, RecordingFailure};
use crate::env::Cx;
use crate::media::{Encryption, Side, StreamKind};
use crate::message::wire;
use crate::offer_answer::encryption::LegSdp;
use crate::routing::RecordMode;
use crate::sdp::{Direction, Sdp};
use crate::sip::value::FromValue;
use crate::sip::{List, NameAddr};
use crate::siprec::Track;
use crate::view::CallView;

/// The longest URI and name in the metadata.
const TEXT_MAX: usize = 256;

/// The stream that can be recorded: the audio that is in use.
pub(super) fn recorded_stream(cx: &Cx<'_>, call: CallView<'_>) -> Result<usize, RecordingFailure> {
    if !cx.env.config.calls.anchor_media {
        return Err(RecordingFailure::Unanchored);
    }
    let is_audio = |stream: &StreamState| {
        stream.kind == StreamKind::Audio && (stream.a.local.is_some() || stream.b.local.is_some())
    };
    let audio = call.media.streams().iter().enumerate().filter(|(_, stream)| is_audio(stream));
    let in_use = audio.min_by_key(|(_, stream)| (!stream.is_running(), stream.inactive_peers()));
    let (index, _) = in_use.ok_or(RecordingFailure::NoAudio)?;
    match call.encryptions().get(index) {
        Some([Encryption::EndToEnd(_), _] | [_, Encryption::EndToEnd(_)]) => {
            Err(RecordingFailure::Encrypted)
        }
        Some(_) | None => Ok(index),
    }
}

impl Recording {
    /// Reads the session in force.
    pub(super) fn read_sides(&mut self, cx: &Cx<'_>, call: CallView<'_>) {
        self.audio = recorded_stream(cx, call);
        for side in Side::BOTH {
            self.read_participant(cx, call, side);
            let Ok(index) = self.audio else { continue };
            let Some((leg, stream)) = call.leg(side).zip(call.media.streams().get(index)) else {
                continue;
            };
            let sdps = leg.sdp.in_force();
            // RFC 3264 §6.1: a peer sends only if our answer lets it.
            let ours = LegSdp::of(sdps).our_direction(index);
            let sends = stream.of(side).remote.is_none_or(|remote| remote.sends)
                && ours.is_none_or(Direction::receives);
            match Track::of(sdps.into(), index, sends) {
                Some(track) => self.tracks[self.track_of(side)] = track,
                None => self.audio = Err(RecordingFailure::NoAudio),
            }
        }
    }

    /// Updates the participant of a side. A side that announces another URI becomes a new
    /// participant.
    fn read_participant(&mut self, cx: &Cx<'_>, call: CallView<'_>, side: Side) {
        let Some(leg) = call.leg(side) else { return };
        let identity = call.identity(side);
        let asserted = if leg.trunk.config.trusted { identity.asserted.as_deref() } else { None };
        let asserted = asserted.and_then(|lines| List::new(lines.lines().next()?).next());
        let track = self.track_of(side);
        self.call_ids[track] = leg.dialog.call_id.clone();
        let known = self.participants[track].as_ref();
        let text = match (asserted.or(identity.from.as_deref()), known) {
            (Some(text), _) => text,
            // After a takeover or a transfer the call lacks the announced identity, so the
            // recording keeps its own.
            (None, Some(_)) => return,
            (None, None) => &leg.dialog.remote,
        };
        let uri = shortened(wire::uri_of(text));
        if known.is_some_and(|known| known.uri == uri) {
            return;
        }
        let name = NameAddr::from_value(text).map(|name| name.display_name());
        let all = self.participants.iter().chain([&self.former]).flatten();
        let participant = Participant {
            number: all.map(|other| other.number.saturating_add(1)).max().unwrap_or(0),
            uri,
            name: shortened(name.as_deref().unwrap_or("")),
            is_private: call.is_private(side),
            from_ms: cx.unix_ms(),
            to_ms: None,
        };
        self.remove_participant(cx, track);
        self.participants[track] = Some(participant);
    }

    /// Follows what the sides ask for by `a=recordpref` (RFC 7866 §7.1.3), where recording is offered.
    pub(super) fn follow_preferences(&mut self, cx: &mut Cx<'_>, call: CallView<'_>) {
        let before = std::mem::replace(&mut self.preferences, preferences(call));
        if self.policy.mode != RecordMode::Offered {
            return;
        }
        // If both sides ask at once, the more restrictive request wins.
        for action in [RecordingAction::Stop, RecordingAction::Pause, RecordingAction::Start] {
            for (side, by) in [(Side::A, "caller"), (Side::B, "callee")] {
                let now = self.preferences[slot(side)];
                if now == Some(action) && now != before[slot(side)] {
                    return self.act(cx, Scope::of(call), action, by);
                }
            }
        }
    }

    /// The sender of a track has left the call.
    pub(super) fn remove_participant(&mut self, cx: &Cx<'_>, track: usize) {
        if let Some(former) = self.participants[track].take() {
            self.former = Some(Participant { to_ms: Some(cx.unix_ms()), ..former });
        }
    }
}

fn shortened(text: &str) -> Box<str> {
    text.get(..text.floor_char_boundary(TEXT_MAX)).unwrap_or("").into()
}

pub(super) fn preferences(call: CallView<'_>) -> [Option<RecordingAction>; 2] {
    Side::BOTH.map(|side| call.leg(side).and_then(preference))
}

/// The recording preference in the last SDP of a leg's peer.
pub(super) fn preference(leg: &Leg) -> Option<RecordingAction> {
    let text = leg.sdp.remote()?;
    memchr::memmem::find(text, b"a=recordpref")?;
    let sdp = Sdp::parse(text).ok()?;
    let of_stream = sdp.media().iter().find_map(|media| media.attribute("recordpref"));
    match of_stream.or(sdp.attribute("recordpref"))?.trim() {
        "on" => Some(RecordingAction::Start),
        "pause" => Some(RecordingAction::Pause),
        "off" => Some(RecordingAction::Stop),
        _ => None,
    }
}
