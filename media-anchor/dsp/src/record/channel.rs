//! One side of a recording: where its packets belong on the time line, and their samples.

use media_types::AudioCodec;

use super::wav::FRAMES_PER_MS;
use crate::codec::{Decoder, Law};
use crate::packet::{Header, PayloadError, ticks_after};
use crate::signal::Rate;

/// A packet that is late by up to this time still gets its place.
pub(super) const LATE_MS_MAX: u64 = 1_000;
const LATE_FRAMES_MAX: i64 = (LATE_MS_MAX * FRAMES_PER_MS).cast_signed();
/// The most that the sender's clock may drift from the time of arrival: 200 ms.
const DRIFT_FRAMES_MAX: i64 = 200 * FRAMES_PER_MS.cast_signed();
/// A sequence number further back than this means that the sender began again (RFC 3550 §A.1).
const MISORDER_MAX: u16 = 100;

#[derive(Debug, Default)]
pub(super) struct Channel {
    anchor: Option<Anchor>,
    decoder: Option<Decoder>,
    /// The frame at which the last prompt in this channel ends.
    prompt_end: i64,
    prompt_decoder: Option<Decoder>,
}

/// Ties the timestamps of a source to frames of the file.
#[derive(Clone, Copy, Debug)]
struct Anchor {
    ssrc: u32,
    clock_hz: u32,
    timestamp: u32,
    frame: i64,
    highest_sequence: u16,
    /// The arrival time of the first packet in the current run of packets that are late by more
    /// than the allowed drift.
    late_since: Option<i64>,
}

impl Channel {
    /// The frame at which a packet begins, given that of its arrival. `None` for a duplicate, and
    /// for a packet that is too late.
    ///
    /// The place follows from the timestamp, so jitter leaves no trace. A source is anchored at the
    /// arrival of its first packet, and again when its clock has jumped or drifted.
    pub(super) fn place(&mut self, arrival: i64, codec: AudioCodec, header: Header) -> Option<i64> {
        let Header { ssrc, timestamp, sequence, .. } = header;
        let clock_hz = codec.clock_hz();
        match &mut self.anchor {
            Some(anchor) if anchor.ssrc == ssrc && anchor.clock_hz == clock_hz => {
                let frame = anchor.frame_of(timestamp);
                let late = arrival - frame;
                let behind = anchor.highest_sequence.wrapping_sub(sequence);
                if behind <= MISORDER_MAX {
                    let fits = (-DRIFT_FRAMES_MAX..=LATE_FRAMES_MAX).contains(&late);
                    return (fits && behind > 0).then_some(frame);
                }
                anchor.highest_sequence = sequence;
                if anchor.holds(arrival, late) {
                    return Some(frame);
                }
            }
            Some(_) | None => self.decoder = None,
        }
        self.anchor = Some(Anchor {
            ssrc,
            clock_hz,
            timestamp,
            frame: arrival,
            highest_sequence: sequence,
            late_since: None,
        });
        Some(arrival)
    }

    /// The samples of a payload in the law of the file.
    pub(super) fn samples(
        &mut self,
        codec: AudioCodec,
        payload: &[u8],
        law: Law,
        bytes: &mut Vec<u8>,
    ) -> Result<(), PayloadError> {
        in_law(&mut self.decoder, codec, payload, law, bytes)
    }

    /// The samples of a prompt's payload that begins at `frame`, in the law of the file.
    pub(super) fn prompt_samples(
        &mut self,
        frame: i64,
        codec: AudioCodec,
        payload: &[u8],
        law: Law,
        bytes: &mut Vec<u8>,
    ) -> Result<(), PayloadError> {
        in_law(&mut self.prompt_decoder, codec, payload, law, bytes)?;
        self.prompt_end = frame + bytes.len() as i64;
        Ok(())
    }

    /// Whether a prompt may be in the channel at this frame.
    pub(super) fn has_prompt_at(&self, frame: i64) -> bool {
        frame < self.prompt_end
    }
}

/// Replaces `bytes` by the samples of a payload. G.711 is copied; other codecs are decoded.
fn in_law(
    decoder: &mut Option<Decoder>,
    codec: AudioCodec,
    payload: &[u8],
    law: Law,
    bytes: &mut Vec<u8>,
) -> Result<(), PayloadError> {
    bytes.clear();
    if let Some(received) = Law::of(codec) {
        bytes.extend_from_slice(payload);
        received.change(law, bytes);
        return Ok(());
    }
    decoder.take_if(|decoder| decoder.codec() != codec);
    let decoder = decoder.get_or_insert_with(|| Decoder::new(codec, Rate::Narrow));
    let mut samples = Vec::new();
    decoder.decode(payload, &mut samples)?;
    law.encode(&samples, bytes);
    Ok(())
}

impl Anchor {
    fn frame_of(&self, timestamp: u32) -> i64 {
        let ticks_per_frame = i64::from(self.clock_hz / Rate::Narrow.hz());
        self.frame + ticks_after(timestamp, self.timestamp).div_euclid(ticks_per_frame)
    }

    /// Whether the anchor is still valid, given a new packet that is `late` by this many frames.
    fn holds(&mut self, arrival: i64, late: i64) -> bool {
        if late.abs() <= DRIFT_FRAMES_MAX {
            self.late_since = None;
            return true;
        }
        // Packets that the network held back catch up at once. A slow clock stays late.
        let since = *self.late_since.get_or_insert(arrival);
        (0..=LATE_FRAMES_MAX).contains(&late) && arrival - since <= LATE_FRAMES_MAX
    }
}
