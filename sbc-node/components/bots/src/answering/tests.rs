//! The verdicts for plain patterns of sound and silence.

use std::f32::consts::TAU;

use sbc_bot_types::AnsweredBy::{self, *};

use super::Detector;

/// The harmonics of a voice.
const VOICE: &[f32] = &[300.0, 450.0, 600.0, 750.0];

#[expect(clippy::cast_possible_truncation, reason = "the samples are in range")]
pub(super) fn tones(rate_hz: usize, all_hz: &[f32], milliseconds: usize) -> Vec<i16> {
    let sample = |at: usize| {
        let waves = all_hz.iter().map(|hz| (TAU * (hz * at as f32 / rate_hz as f32).fract()).sin());
        (5_000.0 * waves.sum::<f32>()) as i16
    };
    (0..milliseconds * rate_hz / 1_000).map(sample).collect()
}

/// Each verdict, with its time in milliseconds.
pub(super) fn verdicts(rate_hz: usize, samples: &[i16]) -> Vec<(AnsweredBy, usize)> {
    let mut detector = Detector::new();
    let frames = samples.chunks_exact(rate_hz / 50).zip(1..);
    frames.filter_map(|(frame, count)| Some((detector.hear(frame)?, 20 * count))).collect()
}

#[track_caller]
fn assert_hears(parts: &[(&[f32], usize)], expected: &[(AnsweredBy, usize)]) {
    for rate_hz in [8_000, 16_000] {
        let samples = Vec::from_iter(parts.iter().flat_map(|(hz, ms)| tones(rate_hz, hz, *ms)));
        assert_eq!(verdicts(rate_hz, &samples), expected, "at {rate_hz} Hz");
    }
}

#[test]
fn a_short_greeting_and_a_pause_are_a_person_whatever_is_said_later() {
    assert_hears(&[(&[], 500), (VOICE, 600), (&[], 1_500), (VOICE, 4_000)], &[(Human, 2_100)]);
}

#[test]
fn a_long_greeting_is_a_machine_whose_beep_is_reported_at_its_end() {
    for hz in [440.0, 857.0, 1_000.0, 1_413.0, 2_000.0] {
        assert_hears(
            &[(VOICE, 1_000), (&[], 600), (VOICE, 2_000), (&[], 400), (&[hz], 200), (&[], 4_000)],
            &[(MachineStart, 2_800), (MachineEndBeep, 4_220)],
        );
    }
}

#[test]
fn a_greeting_without_a_beep_ends_in_silence_or_is_given_up() {
    let start = (MachineStart, 2_800);
    assert_hears(&[(VOICE, 3_000), (&[], 4_000)], &[start, (MachineEndSilence, 6_000)]);
    assert_hears(&[(VOICE, 61_000)], &[start, (MachineEndOther, 60_000)]);
}

#[test]
fn a_beep_corrects_the_verdict_for_a_machine_that_greets_like_a_person() {
    assert_hears(
        &[(VOICE, 500), (&[], 2_000), (&[1_000.0], 300), (&[], 100)],
        &[(Human, 1_500), (MachineEndBeep, 2_820)],
    );
}

#[test]
fn neither_a_click_nor_a_key_nor_the_ringback_of_a_pbx_is_taken_for_something_else() {
    assert_hears(&[(VOICE, 40), (&[], 6_000)], &[(Unknown, 5_000)]);
    assert_hears(&[(&[697.0, 1_209.0], 200), (&[], 1_100)], &[(Human, 1_200)]);
    assert_hears(&[(&[425.0], 1_000), (&[], 4_000), (VOICE, 500), (&[], 1_100)], &[(Human, 6_500)]);
}

#[test]
fn v25_the_answer_tone_is_a_fax() {
    assert_hears(&[(&[], 200), (&[2_100.0], 3_000)], &[(Fax, 600)]);
}
