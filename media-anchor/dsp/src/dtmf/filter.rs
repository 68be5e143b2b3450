//! Reports in-band DTMF in a stream, and optionally removes it.

use std::collections::VecDeque;

use super::detector::{Detector, RELEASE_MS};
use super::keypad::DtmfEvent;
use crate::signal::Rate;

/// The time that the detector needs for a digit. Without this delay the beginning of each tone
/// would pass, and the receiver might count the digit twice.
const DELAY_MS: usize = 40;

pub(crate) struct ToneFilter {
    detector: Detector,
    /// The samples that are held back, if tones are removed.
    delayed: Option<VecDeque<i16>>,
}

impl ToneFilter {
    pub(crate) fn detecting() -> ToneFilter {
        ToneFilter { detector: Detector::new(), delayed: None }
    }

    pub(crate) fn removing() -> ToneFilter {
        ToneFilter { detector: Detector::new(), delayed: Some(VecDeque::new()) }
    }

    /// Looks for digits in the next samples. If it removes tones, it replaces the samples with
    /// those of 40 ms before.
    pub(crate) fn filter(
        &mut self,
        rate: Rate,
        samples: &mut [i16],
        mut out: impl FnMut(DtmfEvent),
    ) {
        let stride = rate.samples(1) / Rate::Narrow.samples(1);
        let mut rest = samples;
        while !rest.is_empty() {
            let len = rest.len().min(self.detector.wanted() * stride);
            let (piece, later) = rest.split_at_mut(len);
            rest = later;
            // The mean of two samples halves the rate well enough for tones below 1,700 Hz.
            let mean = |group: &[i16]| {
                group.iter().map(|sample| f32::from(*sample)).sum::<f32>() / stride as f32
            };
            match stride {
                1 => self.detector.push(piece.iter().copied().map(f32::from), &mut out),
                _ => self.detector.push(piece.chunks(stride).map(mean), &mut out),
            }
            if let Some(delayed) = &mut self.delayed {
                delayed.resize(rate.samples(DELAY_MS), 0);
                delayed.extend(piece.iter());
                if self.detector.is_key_down() {
                    delayed.iter_mut().for_each(|sample| *sample = 0);
                }
                for (slot, sample) in piece.iter_mut().zip(delayed.drain(..len)) {
                    *slot = sample;
                }
            }
        }
    }

    /// See [`Detector::take_trace`].
    pub(crate) fn take_trace(&mut self) -> Option<u8> {
        self.detector.take_trace()
    }

    /// Feeds the detector `ms` of silence for which the sender sent no samples.
    pub(crate) fn silence(&mut self, ms: u32, mut out: impl FnMut(DtmfEvent)) {
        let mut rest = Rate::Narrow.samples(ms.min(RELEASE_MS) as usize);
        while rest > 0 {
            let len = rest.min(self.detector.wanted());
            self.detector.push(std::iter::repeat_n(0.0, len), &mut out);
            rest -= len;
        }
    }
}
