//! Encodes and decodes the recording of a call. Nodes of earlier releases leave it out.

use bytes::Bytes;
use sbc_contract::routing::{RecordMode, RecordPolicy};
use sbc_contract::{
    Gap, Participant, RecordingFailure, RecordingFault, RecordingPart, RecordingState,
    RecordingTarget, ReplicatedRecorder, ReplicatedRecording,
};
use sbc_proto::record::v1 as wire;

use super::{RecordError, Stored, fields};

fields! {
    ReplicatedRecording <=> wire::Recording {
        id,
        began_ms,
        is_swapped as swapped,
        participants,
        files,
        parts,
        recorders,
    }
    write(recording) {
        on: recording.state != RecordingState::Off,
        paused_ms: match recording.state {
            RecordingState::Paused { since_ms } => Some(since_ms),
            RecordingState::Off | RecordingState::On => None,
        },
        ..recording.policy.to_wire()
    }
    read(stored) {
        state: match (stored.on, stored.paused_ms) {
            (false, _) => RecordingState::Off,
            (true, None) => RecordingState::On,
            (true, Some(since_ms)) => RecordingState::Paused { since_ms },
        },
        policy: RecordPolicy::take_from(stored, "policy")?,
    }
}

fields! {
    RecordPolicy <=> wire::Recording { file as to_file, recorders as to_recorders }
    write(policy) {
        always: policy.mode != RecordMode::Offered,
        required: policy.mode == RecordMode::Required,
        ..Default::default()
    }
    read(stored) {
        mode: match (stored.required, stored.always) {
            (true, _) => RecordMode::Required,
            (false, true) => RecordMode::Always,
            (false, false) => RecordMode::Offered,
        },
    }
}

fields! {
    Participant <=> wire::Participant { number, uri, name, is_private as private, from_ms, to_ms }
}

fields! {
    ReplicatedRecorder <=> wire::Recorder { name, leg: "dialog of a recorder", known }
    write(recorder) {
        first: recorder.streams[0].to_wire(),
        second: recorder.streams[1].to_wire(),
    }
    read(stored) {
        streams: [
            Stored::take_from(&mut stored.first, "stream of a recorder")?,
            Stored::take_from(&mut stored.second, "stream of a recorder")?,
        ],
    }
}

// A failure that only a later release knows is left out: it must not cost the call.
fields! {
    RecordingPart <=> wire::RecordingPart { node, from_ms, to_ms, gaps }
    write(part) {
        digest: part.digest.map_or_else(Bytes::new, |digest| Bytes::copy_from_slice(&digest)),
        failure: failure_out(part.failure),
        status: part.status.map_or(0, u32::from),
        ..target_out(&part.target)
    }
    read(stored) {
        digest: <[u8; 32]>::try_from(&*stored.digest).ok(),
        failure: RecordingFailure::named(&stored.failure),
        status: u16::try_from(stored.status).ok().filter(|status| *status != 0),
        target: target_in(stored),
    }
}

fields! {
    Gap <=> wire::RecordingGap { at_ms, duration_ms }
    write(gap) { failure: failure_out(gap.fault.map(RecordingFailure::from)) }
    read(stored) {
        fault: FAULTS.into_iter().find(|it| RecordingFailure::from(*it).as_str() == stored.failure),
    }
}

const FAULTS: [RecordingFault; 5] = [
    RecordingFault::DiskFull,
    RecordingFault::TooSlow,
    RecordingFault::Unwritable,
    RecordingFault::Codec,
    RecordingFault::Takeover,
];

fn failure_out(failure: Option<RecordingFailure>) -> String {
    failure.map_or("", |failure| failure.as_str()).to_owned()
}

fn target_out(target: &RecordingTarget) -> wire::RecordingPart {
    let mut out = wire::RecordingPart::default();
    match target {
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

fn target_in(part: &wire::RecordingPart) -> RecordingTarget {
    if !part.file.is_empty() {
        RecordingTarget::File(part.file.as_str().into())
    } else if !part.recorder.is_empty() {
        RecordingTarget::Recorder {
            name: part.recorder.as_str().into(),
            trunk: part.trunk.as_str().into(),
            call_id: part.call_id.as_str().into(),
        }
    } else {
        RecordingTarget::Nowhere
    }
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
                id: sbc_contract::call_id::CallId(id),
                policy: RecordPolicy { mode, file, recorders: vec!["archive".into()] },
                recorders: recorders.into_iter().map(recorder).collect(),
                began_ms, state, is_swapped, participants, files, parts,
            }
        }
    }
}
