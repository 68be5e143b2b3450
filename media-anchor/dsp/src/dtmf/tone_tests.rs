//! The detector against the limits of ITU-T Q.24 and against voices, and the removal of tones.

use std::f64::consts::{PI, TAU};

use media_types::Digit;

use super::keypad::frequencies_hz;
use super::{DtmfEvent, ToneFilter};
use crate::signal::testing::tone;
use crate::signal::{Noise, Rate, Sine, mix, to_sample};

/// The tones of a digit as a phone might send them.
#[derive(Clone, Copy, Debug)]
struct Press {
    code: u8,
    ms: usize,
    /// The relative errors of the low and the high frequency.
    errors: (f64, f64),
    dbm0: (f64, f64),
}

impl Press {
    fn all() -> impl Iterator<Item = Press> {
        (0..16).map(|code| Press { code, ms: 50, errors: (0.0, 0.0), dbm0: (-10.0, -10.0) })
    }

    fn samples(self) -> Vec<i16> {
        let (low, high) = frequencies_hz(self.code).unwrap();
        let low = Sine::new(low * (1.0 + self.errors.0), self.dbm0.0, Rate::Narrow);
        let high = Sine::new(high * (1.0 + self.errors.1), self.dbm0.1, Rate::Narrow);
        let mut samples = Vec::new();
        mix(&mut [low, high], Rate::Narrow.samples(self.ms), &mut samples);
        samples
    }
}

/// The digits in the samples, which are followed by silence.
fn keys(samples: &[i16]) -> Vec<Digit> {
    let mut filter = ToneFilter::detecting();
    let mut changes = Vec::new();
    for packet in samples.to_vec().chunks_mut(160) {
        filter.filter(Rate::Narrow, packet, |key| changes.push(key));
    }
    filter.silence(100, |key| changes.push(key));
    let press = |pair: &[DtmfEvent]| match *pair {
        [DtmfEvent::Down(down), DtmfEvent::Up(up)] if down.code == up.code => up,
        _ => panic!("not down and up: {changes:?}"),
    };
    changes.chunks(2).map(press).collect()
}

/// Asserts how often the digit is found, wherever the samples begin between two windows.
#[track_caller]
fn assert_found(press: Press, samples: &[i16], times: usize) {
    for offset in (0..40).step_by(3) {
        let found = keys(&[&vec![0; 200 + offset], samples].concat());
        let codes: Vec<u8> = found.iter().map(|digit| digit.code).collect();
        assert_eq!(codes, vec![press.code; times], "{press:?} at {offset}");
    }
}

#[track_caller]
fn assert_accepted(press: Press, accepted: bool) {
    assert_found(press, &press.samples(), usize::from(accepted));
}

#[test]
fn q24_a_digit_needs_40_ms_and_23_ms_are_too_short() {
    for press in Press::all() {
        assert_accepted(Press { ms: 40, ..press }, true);
        assert_accepted(Press { ms: 23, ..press }, false);
        for ms in [40, 100, 3_000] {
            let found = keys(&Press { ms, ..press }.samples());
            assert!(usize::from(found[0].duration_ms).abs_diff(ms) <= 10, "{found:?} for {ms}");
        }
    }
}

#[test]
fn q24_frequencies_may_be_wrong_by_1_5_but_not_by_3_5_percent() {
    for press in Press::all() {
        for sign in [-1.0, 1.0] {
            for errors in [(0.015 * sign, 0.015), (0.015 * sign, -0.015)] {
                assert_accepted(Press { errors, ms: 40, ..press }, true);
            }
            for errors in [(0.035 * sign, 0.0), (0.0, 0.035 * sign), (0.0, 0.05 * sign)] {
                assert_accepted(Press { errors, ms: 100, ..press }, false);
            }
        }
    }
}

#[test]
fn q24_levels_and_twist() {
    for press in Press::all() {
        for dbm0 in [(-3.0, -3.0), (-25.0, -25.0), (-10.0, -18.0), (-14.0, -10.0)] {
            assert_accepted(Press { dbm0, ms: 40, ..press }, true);
        }
        for dbm0 in [(-55.0, -55.0), (-10.0, -25.0), (-20.0, -10.0), (-10.0, -99.0)] {
            assert_accepted(Press { dbm0, ..press }, false);
        }
    }
}

#[test]
fn q24_a_pause_of_40_ms_divides_digits_and_one_of_10_ms_does_not() {
    for press in Press::all() {
        for (pause_ms, times) in [(10, 1), (40, 2)] {
            let samples = [press.samples(), vec![0; pause_ms * 8], press.samples()].concat();
            assert_found(press, &samples, times);
        }
    }
}

#[test]
fn digits_are_found_in_noise_15_db_below_them() {
    let mut noise = Noise::default();
    for press in Press::all() {
        let mut samples = Vec::new();
        // Two tones of -10 dBm0 have -13 dBov.
        noise.fill(-28.0, 800, &mut samples);
        samples[200..].iter_mut().zip(press.samples()).for_each(|(sum, tone)| *sum += tone);
        assert_found(press, &samples, 1);
    }
}

/// A vowel of 150 ms: the pulses of a voice, whose pitch glides, through three resonances.
fn vowel(pitch_hz: f64, glide: f64, formants_hz: [f64; 3]) -> Vec<i16> {
    let mut phase = 0.0;
    let voice = |n: u32| {
        let hz = pitch_hz * (1.0 + glide * f64::from(n) / 1_200.0);
        phase += TAU * hz / 8_000.0;
        let harmonics = (1..).map(f64::from).take_while(|k| k * hz < 3_800.0);
        harmonics.map(|k| (k * phase).cos() / k).sum()
    };
    let mut wave: Vec<f64> = (0..1_200).map(voice).collect();
    for hz in formants_hz {
        let radius = (-PI * 90.0 / 8_000.0).exp();
        let mut past = [0.0; 2];
        for value in &mut wave {
            *value +=
                2.0 * radius * (TAU * hz / 8_000.0).cos() * past[0] - radius * radius * past[1];
            past = [*value, past[0]];
        }
    }
    let peak = wave.iter().fold(0.0, |peak, value| value.abs().max(peak));
    wave.iter().map(|value| to_sample(value / peak * 12_000.0)).collect()
}

#[test]
fn vowels_of_men_women_and_children_are_not_digits() {
    let formants_hz = [
        [730.0, 1_090.0, 2_440.0],
        [850.0, 1_220.0, 2_810.0],
        [760.0, 1_400.0, 2_780.0],
        [660.0, 1_720.0, 2_410.0],
        [1_030.0, 1_370.0, 3_170.0],
        [500.0, 1_640.0, 1_960.0],
    ];
    for formants_hz in formants_hz {
        for pitch_hz in (90..280).step_by(3).map(f64::from) {
            for glide in [-0.1, 0.03] {
                let found = keys(&vowel(pitch_hz, glide, formants_hz));
                assert_eq!(found, [], "{pitch_hz} Hz, {glide}, {formants_hz:?}");
            }
        }
    }
}

#[test]
fn a_removed_digit_leaves_nothing_and_other_audio_is_40_ms_late() {
    for press in Press::all() {
        for offset in (0..40).step_by(7) {
            let before = [tone(440.0, Rate::Narrow, 100), vec![0; 200 + offset]].concat();
            let after = [vec![0; 400], tone(440.0, Rate::Narrow, 100)].concat();
            let mut samples = [&before[..], &press.samples(), &after].concat();
            let mut expected = [&[0; 320][..], &before, &[0; 400], &after].concat();
            expected.truncate(samples.len());
            let mut filter = ToneFilter::removing();
            samples.chunks_mut(160).for_each(|packet| filter.filter(Rate::Narrow, packet, drop));
            assert!(samples == expected, "{press:?} at {offset}");
        }
    }
}
