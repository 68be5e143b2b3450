//! G.722 at 64 kbit/s. Each byte contains one sample of the band below 4 kHz, and one of the band above.
//!
//! The two bands overlap: each contains a mirror image of the other's edge, 20 dB weaker at 3 and 5 kHz. A decoder
//! for 8 kHz computes only the lower band, because that image does not lower the PESQ of wideband speech. An encoder
//! always computes both bands: without the upper one, the wideband PESQ of telephone speech falls by 0.6.
//!
//! The crate `audio-codec` has the same codec, but is slower: `benches/codecs.rs` compares them.

mod band;
#[cfg(any(test, not(target_arch = "x86_64")))]
mod scalar;
#[cfg(target_arch = "x86_64")]
mod sse2;
#[cfg(test)]
mod tests;

use self::band::{LowerBand, UpperBand};
#[cfg(not(target_arch = "x86_64"))]
use self::scalar as inner;
#[cfg(target_arch = "x86_64")]
use self::sse2 as inner;
use crate::fir::{Scaling, filter_twice, with_history};
use crate::signal::Rate;

/// The code that lets a decoder in any state fade out. The codes of an encoder without input are silent only for a
/// decoder in the same state.
pub(super) const SILENCE: u8 = 0xff;

/// The first half of the symmetric filter that splits and joins the bands, with 13 fractional bits (G.722 §5.2).
const HALF_FILTER: [i16; TAPS / 2] = [3, -11, -11, 53, 12, -156, 32, 362, -210, -805, 951, 3_876];
const TAPS: usize = 24;
/// The samples at 16 kHz by which the filters of an encoder and a decoder together delay the audio.
const DELAY: usize = TAPS - 2;

/// The next sample of the lower and of the upper band.
#[inline(always)]
fn split(window: &[i16; TAPS]) -> [i16; 2] {
    let filters = &const { [filter([1, 1]), filter([-1, 1])] };
    filter_twice(window, filters, Scaling { fraction: 14, rounding: 0 })
}

/// The next two samples at 16 kHz, from the sums and differences of the bands.
#[inline(always)]
fn join(window: &[i16; TAPS]) -> [i16; 2] {
    let filters = &const { [filter([0, 1]), filter([1, 0])] };
    filter_twice(window, filters, Scaling { fraction: 11, rounding: 0 })
}

/// The filter, with its even and its odd taps multiplied by these factors.
const fn filter(factors: [i16; 2]) -> [i16; TAPS] {
    let mut taps = [0; TAPS];
    let mut tap = 0;
    while tap < TAPS {
        let mirrored = if tap < TAPS / 2 { tap } else { TAPS - 1 - tap };
        taps[tap] = HALF_FILTER[mirrored] * factors[tap % 2];
        tap += 1;
    }
    taps
}

#[expect(clippy::cast_possible_truncation, reason = "the callers' values fit")]
const fn to_i16(value: i32) -> i16 {
    value as i16
}

/// The state that only audio at 16 kHz needs.
#[derive(Default)]
struct Wide {
    upper: UpperBand,
    /// The last input of the filter.
    history: [i16; DELAY],
}

#[derive(Default)]
pub(super) struct Encoder {
    lower: LowerBand,
    wide: Wide,
}

impl Encoder {
    /// Appends the bytes of an even number of samples at 16 kHz.
    pub(super) fn encode(&mut self, samples: &[i16], payload: &mut Vec<u8>) {
        let input = with_history(&mut self.wide.history, samples);
        // Copies can stay in registers.
        let mut lower = self.lower;
        let mut upper = self.wide.upper;
        let start = payload.len();
        let windows = input.array_windows().step_by(2);
        payload.resize(start + windows.len(), 0);
        for (code, window) in payload[start..].iter_mut().zip(windows) {
            let [low, high] = split(window);
            *code = upper.encode(high) << 6 | lower.encode(low);
        }
        self.lower = lower;
        self.wide.upper = upper;
    }
}

pub(super) struct Decoder {
    lower: LowerBand,
    wide: Option<Wide>,
}

impl Decoder {
    pub(super) fn new(rate: Rate) -> Decoder {
        Decoder { lower: LowerBand::default(), wide: (rate == Rate::Wide).then(Wide::default) }
    }

    /// `samples` has exactly the room for the payload.
    pub(super) fn decode(&mut self, payload: &[u8], samples: &mut [i16]) {
        // A copy can stay in registers.
        let mut lower = self.lower;
        match &mut self.wide {
            None => {
                for (sample, code) in samples.iter_mut().zip(payload) {
                    *sample = to_i16(2 * lower.decode(*code));
                }
            }
            Some(wide) => {
                let mut upper = wide.upper;
                for (pair, code) in samples.as_chunks_mut().0.iter_mut().zip(payload) {
                    let low = lower.decode(*code);
                    let high = upper.decode(code >> 6);
                    *pair = [to_i16(low + high), to_i16(low - high)];
                }
                wide.upper = upper;
                let input = with_history(&mut wide.history, samples);
                let windows = input.array_windows().step_by(2);
                for (pair, window) in samples.as_chunks_mut().0.iter_mut().zip(windows) {
                    *pair = join(window);
                }
            }
        }
        self.lower = lower;
    }

    /// The samples that [`Decoder::resume_after`] needs beyond the end of a loss.
    pub(super) fn delay(&self) -> usize {
        if self.wide.is_some() { DELAY } else { 0 }
    }

    /// G.722 Appendix III: encoding the concealed audio brings the decoder near to the state that the sender's
    /// encoder has.
    pub(super) fn resume_after(&mut self, mut concealed: Vec<i16>) {
        if self.wide.is_none() {
            // An encoder and its decoder keep the same state for a band, so nothing needs to be decoded.
            self.lower = LowerBand::default();
            for sample in concealed {
                self.lower.encode(sample >> 1);
            }
            return;
        }
        let mut payload = Vec::new();
        Encoder::default().encode(&concealed, &mut payload);
        *self = Decoder::new(Rate::Wide);
        self.decode(&payload, &mut concealed);
    }
}
