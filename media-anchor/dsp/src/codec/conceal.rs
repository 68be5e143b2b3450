//! Packet loss concealment for codecs that have none of their own: G.711 and G.722.
//!
//! As in G.711 Appendix I, the last pitch period is repeated and fades. If the audio behind the gap
//! is known, its first period is repeated backwards too, and one signal fades into the other.

use crate::signal::{Rate, to_sample};

/// The audio that is kept: the window of the search for the pitch, and the longest period.
const HISTORY_MS: usize = 36;
const WINDOW_MS: usize = 20;
/// A repeated period is heard as a buzz after a while, so it fades between these times.
const FADE_FROM_MS: usize = 10;
const FADE_TO_MS: usize = 60;
/// The time in which concealed audio fades into the received audio behind it.
const BLEND_MS: usize = 4;

pub(super) struct Concealer {
    rate: Rate,
    history: Vec<i16>,
    /// The continuation of concealed audio, which the next received samples are blended with.
    tail: Vec<i16>,
}

impl Concealer {
    pub(super) fn new(rate: Rate) -> Concealer {
        Concealer { rate, history: Vec::new(), tail: Vec::new() }
    }

    /// Takes received samples, and smooths their beginning if they follow a loss.
    pub(super) fn receive(&mut self, samples: &mut [i16]) {
        let len = self.tail.len();
        for (index, (sample, former)) in samples.iter_mut().zip(self.tail.drain(..)).enumerate() {
            *sample = blend(former, *sample, index, len);
        }
        self.remember(samples);
    }

    /// Fills a gap. `next` is the audio behind it; empty if that is unknown.
    pub(super) fn conceal(&mut self, gap: &mut [i16], next: &[i16]) {
        let len = gap.len();
        let mut forward = extend(self.rate, &self.history, len + self.rate.samples(BLEND_MS));
        let tail = forward.split_off(len);
        if next.is_empty() {
            gap.copy_from_slice(&forward);
            self.tail = tail;
        } else {
            let reversed = Vec::from_iter(next.iter().rev().copied());
            let backward = extend(self.rate, &reversed, len);
            for (index, (from, to)) in
                forward.into_iter().zip(backward.into_iter().rev()).enumerate()
            {
                gap[index] = blend(from, to, index, len);
            }
        }
        self.remember(gap);
    }

    /// The last audio, followed by `more` samples of the concealed audio's continuation.
    pub(super) fn recent(&self, more: usize) -> Vec<i16> {
        self.history.iter().chain(self.tail.iter().take(more)).copied().collect()
    }

    fn remember(&mut self, samples: &[i16]) {
        let len_max = self.rate.samples(HISTORY_MS);
        let samples = &samples[samples.len().saturating_sub(len_max)..];
        self.history.drain(..(self.history.len() + samples.len()).saturating_sub(len_max));
        self.history.extend_from_slice(samples);
    }
}

/// The sample at `index` of a linear cross-fade of `len` samples.
fn blend(from: i16, to: i16, index: usize, len: usize) -> i16 {
    let share = (index + 1) as f64 / (len + 1) as f64;
    to_sample(f64::from(from) * (1.0 - share) + f64::from(to) * share)
}

/// The `count` samples that continue a signal; silence if it is too short to have a pitch.
fn extend(rate: Rate, signal: &[i16], count: usize) -> Vec<i16> {
    let Some(pitch) = pitch(rate, signal) else { return vec![0; count] };
    let (before, period) = signal.split_at(signal.len() - pitch);
    // The step between the end of the period and its beginning would be heard as a click.
    let last = |samples: &[i16]| f64::from(samples.last().copied().unwrap_or(0));
    let step = last(period) - last(before);
    let seam = (pitch / 4) as f64;
    let fade_to = rate.samples(FADE_TO_MS) as f64;
    let fade = rate.samples(FADE_TO_MS - FADE_FROM_MS) as f64;
    let sample = |index: usize| {
        let phase = index % pitch;
        let smoothed = f64::from(period[phase]) + step * (1.0 - (phase + 1) as f64 / seam).max(0.0);
        to_sample(smoothed * ((fade_to - index as f64) / fade).clamp(0.0, 1.0))
    };
    (0..count).map(sample).collect()
}

/// The period, from 5 to 15 ms, after which the end of a signal resembles itself most.
fn pitch(rate: Rate, signal: &[i16]) -> Option<usize> {
    let longest = rate.samples(15).min(signal.len() * 3 / 4);
    let window = rate.samples(WINDOW_MS).min(signal.len() - longest);
    let ending = |lag: usize| &signal[signal.len() - lag - window..][..window];
    let product = |left: &[i16], right: &[i16]| {
        left.iter().zip(right).map(|(a, b)| i64::from(*a) * i64::from(*b)).sum::<i64>() as f64
    };
    let likeness =
        |lag| product(ending(0), ending(lag)) / (product(ending(lag), ending(lag)) + 1.0).sqrt();
    let lags = (rate.samples(5)..=longest).map(|lag| (lag, likeness(lag)));
    lags.max_by(|a, b| a.1.total_cmp(&b.1)).map(|(lag, _)| lag)
}
