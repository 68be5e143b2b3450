//! Encodes and decodes the recording of a call. Nodes of earlier releases leave it out.

use bytes::Bytes;
use sbc_contract::call_id::CallId;
use sbc_contract::routing::{RecordMode, RecordPolicy};
use sbc_contract::{
    Gap, Participant, RecordingFailure, RecordingFault, RecordingPart, RecordingState,
    RecordingTarget, ReplicatedRecorder, ReplicatedRecording,
};
use sbc_proto::record::v1 as wire;

use super::{RecordError, leg_in, leg_out, side_in, side_out};

pub(super) fn recording_out(recording: &ReplicatedRecording) -> wire::Recording {
    let policy = &recording.policy;
    wire::Recording {
        id: recording.id.0,
        began_ms: recording.began_ms,
        always: policy.mode != RecordMode::Offered,
        required: policy.mode == RecordMode::Required,
        to_file: policy.file,
        to_recorders: policy.recorders.iter().map(ToString::to_string).collect(),
        on: recording.state != RecordingState::Off,
        paused_ms: match recording.state {
            RecordingState::Paused { since_ms } => Some(since_ms),
            RecordingState::Off | RecordingState::On => None,
        },
        swapped: recording.is_swapped,
        participants: recording.participants.iter().map(participant_out).collect(),
        files: recording.files,
        parts: recording.parts.iter().map(part_out).collect(),
        recorders: recording.recorders.iter().map(recorder_out).collect(),
    }
}

pub(super) fn recording_in(recording: wire::Recording) -> Result<ReplicatedRecording, RecordError> {
    let mode = match (recording.required, recording.always) {
        (true, _) => RecordMode::Required,
        (false, true) => RecordMode::Always,
        (false, false) => RecordMode::Offered,
    };
    let recorders = recording.to_recorders.into_iter().map(Into::into).collect();
    Ok(ReplicatedRecording {
        id: CallId(recording.id),
        began_ms: recording.began_ms,
        policy: RecordPolicy { mode, file: recording.to_file, recorders },
        state: match (recording.on, recording.paused_ms) {
            (false, _) => RecordingState::Off,
            (true, None) => RecordingState::On,
            (true, Some(since_ms)) => RecordingState::Paused { since_ms },
        },
        is_swapped: recording.swapped,
        participants: recording.participants.into_iter().map(participant_in).collect(),
        files: recording.files,
        parts: recording.parts.into_iter().map(part_in).collect(),
        recorders: recording.recorders.into_iter().map(recorder_in).collect::<Result<_, _>>()?,
    })
}

fn participant_out(person: &Participant) -> wire::Participant {
    wire::Participant {
        number: person.number,
        uri: person.uri.to_string(),
        name: person.name.to_string(),
        private: person.is_private,
        from_ms: person.from_ms,
        to_ms: person.to_ms,
    }
}

fn participant_in(person: wire::Participant) -> Participant {
    Participant {
        number: person.number,
        uri: person.uri.into(),
        name: person.name.into(),
        is_private: person.private,
        from_ms: person.from_ms,
        to_ms: person.to_ms,
    }
}

fn part_out(part: &RecordingPart) -> wire::RecordingPart {
    let word =
        |failure: Option<RecordingFailure>| failure.map_or("", |own| own.as_str()).to_owned();
    let gap = |gap: &Gap| wire::RecordingGap {
        at_ms: gap.at_ms,
        duration_ms: gap.duration_ms,
        failure: word(gap.fault.map(RecordingFailure::from)),
    };
    let mut out = wire::RecordingPart {
        node: part.node.to_string(),
        from_ms: part.from_ms,
        to_ms: part.to_ms,
        gaps: part.gaps.iter().map(gap).collect(),
        digest: part.digest.map_or_else(Bytes::new, |digest| Bytes::copy_from_slice(&digest)),
        failure: word(part.failure),
        status: part.status.map_or(0, u32::from),
        ..wire::RecordingPart::default()
    };
    match &part.target {
        RecordingTarget::File(name) => out.file = name.to_string(),
        RecordingTarget::Recorder { name, trunk, call_id } => {
            out.recorder = name.to_string();
            out.trunk = trunk.to_string();
            out.call_id = call_id.to_string();
        }
        RecordingTarget::Nowhere => {}
    }
    out
}

/// A failure that only a later release knows is left out: it must not cost the call.
fn part_in(part: wire::RecordingPart) -> RecordingPart {
    let target = if !part.file.is_empty() {
        RecordingTarget::File(part.file.into())
    } else if !part.recorder.is_empty() {
        let name = part.recorder.into();
        RecordingTarget::Recorder { name, trunk: part.trunk.into(), call_id: part.call_id.into() }
    } else {
        RecordingTarget::Nowhere
    };
    let gap = |gap: wire::RecordingGap| Gap {
        at_ms: gap.at_ms,
        duration_ms: gap.duration_ms,
        fault: FAULTS
            .into_iter()
            .find(|fault| RecordingFailure::from(*fault).as_str() == gap.failure),
    };
    RecordingPart {
        target,
        node: part.node.into(),
        from_ms: part.from_ms,
        to_ms: part.to_ms,
        gaps: part.gaps.into_iter().map(gap).collect(),
        digest: <[u8; 32]>::try_from(&*part.digest).ok(),
        failure: RecordingFailure::named(&part.failure),
        status: u16::try_from(part.status).ok().filter(|status| *status != 0),
    }
}

const FAULTS: [RecordingFault; 5] = [
    RecordingFault::DiskFull,
    RecordingFault::TooSlow,
    RecordingFault::Unwritable,
    RecordingFault::Codec,
    RecordingFault::Takeover,
];

fn recorder_out(recorder: &ReplicatedRecorder) -> wire::Recorder {
    let [first, second] = recorder.streams.each_ref().map(|stream| Some(side_out(stream)));
    wire::Recorder {
        name: recorder.name.clone(),
        leg: Some(leg_out(&recorder.leg)),
        first,
        second,
        known: recorder.known,
    }
}

fn recorder_in(recorder: wire::Recorder) -> Result<ReplicatedRecorder, RecordError> {
    let [first, second] = [recorder.first, recorder.second]
        .map(|stream| side_in(stream.ok_or(RecordError::Missing("stream of a recorder"))?));
    Ok(ReplicatedRecorder {
        name: recorder.name,
        leg: leg_in(recorder.leg.ok_or(RecordError::Missing("dialog of a recorder"))?)?,
        streams: [first?, second?],
        known: recorder.known,
    })
}

#[cfg(test)]
pub(super) mod strategies {
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::super::tests::{leg, side};
    use super::*;

    fn target() -> impl Strategy<Value = RecordingTarget> {
        prop_oneof![
            Just(RecordingTarget::Nowhere),
            "[ -~]{1,30}".prop_map(|name| RecordingTarget::File(name.into())),
            ("[a-z]{1,8}", "[a-z]{0,8}", "[a-z]{0,8}").prop_map(|(name, trunk, call_id)| {
                RecordingTarget::Recorder {
                    name: name.into(),
                    trunk: trunk.into(),
                    call_id: call_id.into(),
                }
            }),
        ]
    }

    prop_compose! {
        fn part()(
            target in target(),
            (from_ms, to_ms, digest) in any::<(u64, Option<u64>, Option<[u8; 32]>)>(),
            gaps in vec((any::<[u64; 2]>(), option::of(select(FAULTS.to_vec()))), 0..3),
            failure in option::of(select(RecordingFailure::ALL.to_vec())),
            status in option::of(300..700_u16),
        ) -> RecordingPart {
            let gaps = gaps.into_iter().map(|([at_ms, duration_ms], fault)| Gap { at_ms, duration_ms, fault });
            RecordingPart { target, node: "n1".into(), from_ms, to_ms, gaps: gaps.collect(), digest, failure, status }
        }
    }

    prop_compose! {
        fn participant()(
            (number, is_private, from_ms, to_ms) in any::<(u32, bool, u64, Option<u64>)>(),
            [uri, name] in ["[ -~]{0,20}", "[ -~é]{0,20}"],
        ) -> Participant {
            Participant { number, uri: uri.into(), name: name.into(), is_private, from_ms, to_ms }
        }
    }

    prop_compose! {
        pub(in super::super) fn recording()(
            (id, began_ms, known, files, file, is_swapped) in any::<(u64, u64, u64, u32, bool, bool)>(),
            mode in select(vec![RecordMode::Offered, RecordMode::Always, RecordMode::Required]),
            state in select(vec![RecordingState::Off, RecordingState::On, RecordingState::Paused { since_ms: 7 }]),
            participants in vec(participant(), 0..4),
            parts in vec(part(), 0..3),
            recorders in vec((leg(), side(), side()), 0..2),
        ) -> ReplicatedRecording {
            let recorder = |(leg, a, b)| ReplicatedRecorder { name: "archive".into(), leg, streams: [a, b], known };
            ReplicatedRecording {
                id: CallId(id),
                policy: RecordPolicy { mode, file, recorders: vec!["archive".into()] },
                recorders: recorders.into_iter().map(recorder).collect(),
                began_ms, state, is_swapped, participants, files, parts,
            }
        }
    }
}
