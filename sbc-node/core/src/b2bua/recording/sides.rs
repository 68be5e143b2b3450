//! The two sides of a recorded call: their formats, identities and preferences, and the recording
//! indication that they get.

use super::parts::Scope;
use crate::b2bua::answer::indicated;
use crate::b2bua::call::{Call, Leg, Recording, StreamState, Track, slot};
use crate::b2bua::env::Cx;
use crate::b2bua::wire;
use crate::contract::{Participant, RecordingAction, RecordingFailure, RecordingState};
use crate::media::{Encryption, Side, StreamKind};
use crate::routing::RecordMode;
use crate::sdp::{Codec, Media, Sdp};
use crate::sip::value::FromValue;
use crate::sip::{List, NameAddr};

/// Formats of a track that a recorder is offered at most.
const FORMATS_MAX: usize = 12;
/// The longest URI and name in the metadata.
const TEXT_MAX: usize = 256;

impl Call {
    /// The stream that can be recorded: the first one with audio.
    pub(super) fn recorded_stream(&self, cx: &Cx<'_>) -> Result<usize, RecordingFailure> {
        if !cx.env.config.calls.anchor_media {
            return Err(RecordingFailure::Unanchored);
        }
        let is_audio = |stream: &StreamState| {
            stream.kind == StreamKind::Audio
                && (stream.a.local.is_some() || stream.b.local.is_some())
        };
        let index =
            self.media.streams.iter().position(is_audio).ok_or(RecordingFailure::NoAudio)?;
        match self.encryptions().get(index) {
            Some([Encryption::EndToEnd(_), _] | [_, Encryption::EndToEnd(_)]) => {
                Err(RecordingFailure::Encrypted)
            }
            Some(_) | None => Ok(index),
        }
    }

    /// Reads the session in force.
    pub(super) fn read_sides(&self, cx: &Cx<'_>, recording: &mut Recording) {
        recording.audio = self.recorded_stream(cx);
        for side in Side::BOTH {
            self.read_participant(cx, recording, side);
            let Ok(index) = recording.audio else { continue };
            let (Some(leg), Some(stream)) = (self.leg(side), self.media.streams.get(index)) else {
                continue;
            };
            let remote = stream.of(side).remote;
            match track(leg, index, remote.is_none_or(|remote| remote.sends)) {
                Some(track) => recording.tracks[recording.track_of(side)] = track,
                None => recording.audio = Err(RecordingFailure::NoAudio),
            }
        }
    }

    /// Updates the participant of a side. A side that announces another URI becomes a new
    /// participant.
    fn read_participant(&self, cx: &Cx<'_>, recording: &mut Recording, side: Side) {
        let Some(leg) = self.leg(side) else { return };
        let identity = &self.identities[slot(side)];
        let asserted = if leg.trunk.config.trusted { identity.asserted.as_deref() } else { None };
        let asserted = asserted.and_then(|lines| List::new(lines.lines().next()?).next());
        let track = recording.track_of(side);
        let known = recording.participants[track].as_ref();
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
        let all = recording.participants.iter().chain([&recording.former]).flatten();
        let participant = Participant {
            number: all.map(|other| other.number.saturating_add(1)).max().unwrap_or(0),
            uri,
            name: shortened(name.as_deref().unwrap_or("")),
            is_private: self.is_private(side),
            from_ms: cx.unix_ms(),
            to_ms: None,
        };
        recording.remove_participant(cx, track);
        recording.participants[track] = Some(participant);
    }

    /// Follows what the sides ask for by `a=recordpref` (RFC 7866 §7.1.3), where recording is offered.
    pub(super) fn follow_preferences(&self, cx: &mut Cx<'_>, recording: &mut Recording) {
        let before = std::mem::replace(&mut recording.preferences, self.preferences());
        if recording.policy.mode != RecordMode::Offered {
            return;
        }
        // If both sides ask at once, the more restrictive request wins.
        for action in [RecordingAction::Stop, RecordingAction::Pause, RecordingAction::Start] {
            for (side, by) in [(Side::A, "caller"), (Side::B, "callee")] {
                let now = recording.preferences[slot(side)];
                if now == Some(action) && now != before[slot(side)] {
                    return recording.act(cx, Scope::of(self), action, by);
                }
            }
        }
    }

    pub(super) fn preferences(&self) -> [Option<RecordingAction>; 2] {
        Side::BOTH.map(|side| self.leg(side).and_then(preference))
    }

    /// Indicates the state to recording-aware sides by re-INVITE, unless their last SDP has it (RFC
    /// 7866 §7.1.2).
    pub(super) fn indicate(&mut self, cx: &mut Cx<'_>, state: RecordingState) {
        for side in Side::BOTH {
            if self.has_left(side) || self.pending_offer(side, true).is_some() {
                continue;
            }
            let other = self.leg(side.other()).and_then(|leg| leg.sdp.remote().map(|sdp| &sdp[..]));
            let state = indicated(state, other.unwrap_or_default());
            let Some(leg) = self.leg_mut(side).filter(|leg| leg.peer.record_aware) else {
                continue;
            };
            let Some(said) = leg.sdp.local().cloned() else { continue };
            let Ok(mut sdp) = Sdp::parse(&said) else { continue };
            let indicated = sdp.attribute("record").unwrap_or(RecordingState::Off.as_str());
            let address = sdp.origin().and_then(|origin| origin.address.parse().ok());
            let Some(address) = address.filter(|_| indicated != state.as_str()) else { continue };
            leg.sdp.version += 1;
            sdp.set_attribute("record", state.as_str());
            sdp.set_origin("-", leg.sdp.session(), leg.sdp.version(), address);
            leg.sdp.local = Some(sdp.to_bytes());
            // The re-INVITE is repeated until the peer knows the new SDP.
            leg.moved = true;
            self.retry_reinvite(cx, side);
        }
    }
}

impl Recording {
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

/// The formats that the peer of a leg may send: those in both its SDP and ours, under our payload
/// types (RFC 3264 §5.1). Until a late offer has its answer, there is only one SDP.
fn track(leg: &Leg, index: usize, is_active: bool) -> Option<Track> {
    let [ours, theirs] = [leg.sdp.local(), leg.sdp.remote()].map(|text| Sdp::parse(text?).ok());
    let media = ours.as_ref().or(theirs.as_ref())?.media().get(index)?;
    let known = theirs.as_ref().or(ours.as_ref())?.media().get(index)?.codecs();
    let is_agreed = |codec: &Codec<'_>| {
        let is_same =
            |other: &Codec<'_>| other.is_called(codec.name) && other.clock_hz == codec.clock_hz;
        !codec.name.is_empty() && known.iter().any(is_same)
    };
    let mut codecs: Vec<Codec<'_>> = media.codecs().into_iter().filter(is_agreed).collect();
    codecs.sort_by_key(Codec::is_auxiliary);
    if codecs.first()?.is_auxiliary() {
        return None;
    }
    let mut track = Track { is_active, ..Track::default() };
    for Codec { payload, name, clock_hz, channels } in codecs.into_iter().take(FORMATS_MAX) {
        let channels = if channels > 1 { format!("/{channels}") } else { String::new() };
        track.formats.push_str(&format!(" {payload}"));
        track.attributes.push_str(&format!("a=rtpmap:{payload} {name}/{clock_hz}{channels}\r\n"));
        track
            .attributes
            .extend(parameters(media, payload).map(|line| format!("a=fmtp:{line}\r\n")));
    }
    Some(track)
}

/// The value of the `a=fmtp` line of a payload type.
fn parameters<'m>(media: &'m Media<'_>, payload: u8) -> Option<&'m str> {
    let lines = media.lines().iter().filter(|line| line.is_attribute("fmtp"));
    let mut values = lines.filter_map(|line| Some(line.attribute()?.1));
    values.find(|value| value.split(' ').next().is_some_and(|first| first.parse() == Ok(payload)))
}
