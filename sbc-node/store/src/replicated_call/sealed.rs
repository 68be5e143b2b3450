//! Seals the parts of a replicated call that contain SRTP keys, as the log and the snapshots are on
//! disk.

use std::ops::Deref;

use bytes::Bytes;
use prost::Message as _;
use sbc_cluster::SealError;
use sbc_contract::sdp;
use sbc_proto::record::v1 as wire;

/// Moves the parts with SRTP keys into `call.sealed`; false if there are none, or if `seal` returns
/// `None` because a member of the cluster could not open them.
pub(super) fn seal(
    call: &mut wire::Call,
    seal: impl FnOnce(&[u8], Vec<u8>) -> Option<Vec<u8>>,
) -> bool {
    let context = context(call);
    let agreed =
        call.streams.iter().flat_map(|s| [&s.a, &s.b]).flatten().any(|side| side.agreed.is_some());
    let parts = parts(call);
    if !agreed && !parts.iter().any(|part| sdp::has_keys(part)) {
        return false;
    }
    let secrets = wire::Secrets { parts: parts.iter().map(|part| Bytes::clone(part)).collect() };
    let Some(sealed) = seal(&context, secrets.encode_to_vec()) else { return false };
    parts.into_iter().for_each(|part| *part = Bytes::new());
    call.sealed = sealed.into();
    true
}

/// Puts the parts that [`seal`] moved back. After an error the record has none of them.
pub(super) fn open<T: Deref<Target = Vec<u8>>>(
    call: &mut wire::Call,
    open: impl FnOnce(&[u8], &[u8]) -> Result<T, SealError>,
) -> Result<(), SealError> {
    let secrets = open(&context(call), &call.sealed).and_then(|opened| {
        wire::Secrets::decode(opened.as_slice()).map_err(|_| SealError::Damaged)
    });
    let slots = parts(call);
    let secrets = secrets.and_then(|secrets| match secrets.parts.len() == slots.len() {
        true => Ok(secrets.parts),
        false => Err(SealError::Damaged),
    });
    match secrets {
        Ok(parts) => {
            slots.into_iter().zip(parts).for_each(|(slot, part)| *slot = part);
            Ok(())
        }
        Err(error) => {
            for side in call.streams.iter_mut().flat_map(|s| [&mut s.a, &mut s.b]).flatten() {
                side.agreed = None;
            }
            for leg in [&mut call.a, &mut call.b].into_iter().flatten() {
                (leg.sdp_local, leg.sdp_remote) = (None, None);
            }
            Err(error)
        }
    }
}

/// Ties the sealed parts to their call.
fn context(call: &wire::Call) -> [u8; 8] {
    call.id.to_be_bytes()
}

/// The parts that may contain SRTP keys: SDP, messages, and the keys of DTLS handshakes. Their
/// order is stored, so new ones go last.
fn parts(call: &mut wire::Call) -> Vec<&mut Bytes> {
    let mut parts = Vec::with_capacity(8);
    for leg in [&mut call.a, &mut call.b].into_iter().flatten() {
        parts.extend(descriptions(leg));
    }
    for side in call.streams.iter_mut().flat_map(|s| [&mut s.a, &mut s.b]).flatten() {
        parts.extend(side.agreed.iter_mut().flat_map(|keys| [&mut keys.ours, &mut keys.theirs]));
    }
    let Some(early) = &mut call.early else { return parts };
    parts.extend([&mut early.invite, &mut early.provisional]);
    for attempt in &mut early.attempts {
        parts.push(&mut attempt.request);
        let forks = attempt.forks.iter_mut().map(|fork| &mut fork.leg);
        for leg in [&mut attempt.leg].into_iter().chain(forks).flatten() {
            parts.extend(descriptions(leg));
        }
    }
    parts
}

fn descriptions(leg: &mut wire::Leg) -> impl Iterator<Item = &mut Bytes> {
    [&mut leg.sdp_local, &mut leg.sdp_remote].into_iter().flatten()
}
