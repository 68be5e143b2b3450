//! Generated audio that costs a codec as much as speech does.

use std::f64::consts::TAU;

use media_dsp::{Encoder, Rate};
use media_types::AudioCodec;

pub(crate) const PACKETS: usize = 100;

/// Two seconds of the voice in a codec, in payloads of 20 ms.
pub(crate) fn payloads(codec: AudioCodec) -> Vec<Vec<u8>> {
    let mut encoder = Encoder::new(codec, Rate::Narrow);
    let encode = |samples: &[i16]| {
        let mut payload = Vec::new();
        encoder.encode(samples, &mut payload);
        payload
    };
    voice().chunks(160).map(encode).collect()
}

/// A voice without pauses: harmonics of a gliding pitch, in syllables, with a little noise.
#[expect(clippy::cast_possible_truncation, reason = "the amplitude fits")]
pub(crate) fn voice() -> Vec<i16> {
    let (mut phase, mut noise) = (0.0, 1u32);
    let sample = |n: u32| {
        let second = f64::from(n) / 8_000.0;
        phase += TAU * (140.0 + 40.0 * (TAU * second).sin()) / 8_000.0;
        noise = noise.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        let harmonics: f64 = (1..18).map(f64::from).map(|nth| (nth * phase).sin() / nth).sum();
        let syllable = 0.6 + 0.4 * (TAU * 4.0 * second).sin();
        (5_000.0 * syllable * harmonics + f64::from(noise >> 23) - 256.0) as i16
    };
    (0..).take(PACKETS * 160).map(sample).collect()
}
