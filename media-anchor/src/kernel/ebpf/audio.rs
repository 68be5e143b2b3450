//! The layout of `struct audio` in `relay.bpf.c`, with which both kinds of values end.

use media_types::Renumbering;

use super::super::element::{Action, Counters};
use super::clock::KernelClock;
use crate::offload::LastPacket;

/// The size of the structure.
pub(super) const AUDIO: usize = 56;

/// The offsets of its fields.
const TIMESTAMP_NS: usize = 0;
const SSRC: usize = 8;
const TIMESTAMP: usize = 12;
const SEQUENCE: usize = 16;
const LOST: usize = 20;
const JITTER: usize = 24;
const FLAGS: usize = 27;
const TAP: usize = 28;
const FROM_SSRC: usize = 32;
const TO_SSRC: usize = 36;
const TIMESTAMP_OFFSET: usize = 40;
const SEQUENCE_OFFSET: usize = 44;
const DIGITS: usize = 52;

/// The bits of `flags`.
const RENUMBER: u8 = 1;
const LEAVE_RTCP: u8 = 2;

/// The structure of a new element.
pub(super) fn encode(action: &Action) -> [u8; AUDIO] {
    let mut audio = [0; AUDIO];
    let mut put = |at: usize, bytes: &[u8]| audio[at..at + bytes.len()].copy_from_slice(bytes);
    put(TAP, &action.tap.to_ne_bytes());
    let mut flags = if action.leaves_rtcp { LEAVE_RTCP } else { 0 };
    if let Some(renumbering) = action.renumbering {
        flags |= RENUMBER;
        put(FROM_SSRC, &renumbering.from_ssrc.to_ne_bytes());
        put(TO_SSRC, &renumbering.to_ssrc.to_ne_bytes());
        put(TIMESTAMP_OFFSET, &renumbering.timestamp.to_ne_bytes());
        put(SEQUENCE_OFFSET, &renumbering.sequence.to_ne_bytes());
    }
    put(FLAGS, &[flags]);
    audio
}

/// The counters that the structure has.
pub(super) fn counters(audio: &[u8; AUDIO]) -> Counters {
    let lost = u32::from_ne_bytes(field(audio, LOST)).into();
    let jitter_us = u32::from(u16::from_ne_bytes(field(audio, JITTER))) * 125 / 16;
    let digits = u32::from_ne_bytes(field(audio, DIGITS)).into();
    Counters { lost, digits, jitter_us, last: last(audio), ..Counters::default() }
}

fn last(audio: &[u8; AUDIO]) -> Option<LastPacket> {
    let ns = u64::from_ne_bytes(field(audio, TIMESTAMP_NS));
    if ns == 0 {
        return None;
    }
    let received = LastPacket {
        ssrc: u32::from_ne_bytes(field(audio, SSRC)),
        sequence: u16::from_ne_bytes(field(audio, SEQUENCE)),
        timestamp: u32::from_ne_bytes(field(audio, TIMESTAMP)),
        at: KernelClock::now()?.instant(ns),
    };
    if audio[FLAGS] & RENUMBER == 0 {
        return Some(received);
    }
    Some(received.renumbered(Renumbering {
        from_ssrc: received.ssrc,
        to_ssrc: u32::from_ne_bytes(field(audio, TO_SSRC)),
        sequence: u16::from_ne_bytes(field(audio, SEQUENCE_OFFSET)),
        timestamp: u32::from_ne_bytes(field(audio, TIMESTAMP_OFFSET)),
    }))
}

fn field<const N: usize>(audio: &[u8; AUDIO], at: usize) -> [u8; N] {
    std::array::from_fn(|n| audio[at + n])
}
