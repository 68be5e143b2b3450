//! The mixer with tones, and its jitter buffer with packets whose samples tell their number.

use std::f64::consts::TAU;

use media_types::AudioCodec::{self, G722, G729, Opus, Pcma, Pcmu};

use super::{MixFormat, Mixer};
use crate::{Decoder, Encoder, Header, OpusSettings, Rate};

fn mixer(codec: AudioCodec, packet_ms: u16, tracks: usize) -> Mixer {
    Mixer::new(MixFormat { codec, packet_ms, opus: OpusSettings::default() }, tracks)
}

fn header(codec: AudioCodec, number: u32) -> Header {
    // The timestamps wrap around after a few packets.
    let timestamp = (number * codec.clock_hz() / 50).wrapping_sub(1_000);
    Header { timestamp, ssrc: 7, ..Header::default() }
}

/// One second of a tone, in payloads of 20 ms.
#[expect(clippy::cast_possible_truncation, reason = "the amplitude fits")]
fn tone(codec: AudioCodec, hz: f64, amplitude: f64) -> Vec<Vec<u8>> {
    let sample = |n: u32| (amplitude * (TAU * hz * f64::from(n) / 8_000.0).sin()) as i16;
    let samples: Vec<i16> = (0..8_000).map(sample).collect();
    let mut encoder = Encoder::new(codec, Rate::Narrow);
    let encode = |frame: &[i16]| {
        let mut payload = Vec::new();
        encoder.encode(frame, &mut payload);
        payload
    };
    samples.chunks(160).map(encode).collect()
}

/// The amplitude of a frequency in the second half of the samples.
fn amplitude(samples: &[i16], hz: f64) -> f64 {
    let half = &samples[samples.len() / 2..];
    let part = |wave: fn(f64) -> f64| -> f64 {
        let terms = (0_u32..).zip(half);
        terms.map(|(n, it)| f64::from(*it) * wave(TAU * hz * f64::from(n) / 8_000.0)).sum()
    };
    2.0 * part(f64::sin).hypot(part(f64::cos)) / half.len() as f64
}

/// The decoded mix of two tones in these codecs.
fn mix(inputs: [AudioCodec; 2], output: AudioCodec, packet_ms: u16, level: f64) -> Vec<i16> {
    let tones = [tone(inputs[0], 500.0, level), tone(inputs[1], 1_100.0, level)];
    let mut mixer = mixer(output, packet_ms, 2);
    let mut decoder = Decoder::new(output, Rate::Narrow);
    let mut samples = Vec::new();
    for ms in (0..1_000_u16).step_by(10) {
        if ms % 20 == 0 {
            for (track, codec) in inputs.into_iter().enumerate() {
                let payload = &tones[track][usize::from(ms / 20)];
                mixer.receive(track, codec, header(codec, (ms / 20).into()), payload);
            }
        }
        if ms % packet_ms == 0 {
            decoder.decode(&mixer.next_payload(), &mut samples).unwrap();
        }
    }
    samples
}

#[test]
fn two_tracks_are_both_heard_whatever_their_codecs_and_the_packet_time() {
    for (inputs, output, packet_ms) in [
        ([Pcmu, Pcma], Pcmu, 20),
        ([Opus, Pcmu], G722, 10),
        ([G722, Opus], Opus, 40),
        ([Pcma, G729], Pcma, 30),
    ] {
        let samples = mix(inputs, output, packet_ms, 6_000.0);
        for hz in [500.0, 1_100.0] {
            let heard = amplitude(&samples, hz);
            assert!(heard > 3_000.0, "{inputs:?} to {output:?}: {heard} at {hz} Hz");
        }
    }
}

#[test]
fn a_sum_that_is_too_loud_is_lowered_and_not_clipped() {
    let samples = mix([Pcma, Pcma], Pcma, 20, 30_000.0);
    assert!(amplitude(&samples, 500.0) > 14_000.0);
    // Clipping would add this intermodulation product: 2 × 1,100 Hz - 500 Hz.
    assert!(amplitude(&samples, 1_700.0) < 300.0);
}

/// Gives the mixer these packets before each frame, and returns the packet whose byte ends each frame. Frames of
/// silence or concealment end with no such byte, or repeat an earlier one.
fn played(arrivals: &[Vec<u8>]) -> Vec<u8> {
    const FIRST_BYTE: u8 = 0x80;
    let mut mixer = mixer(Pcmu, 20, 1);
    let mut numbers: Vec<u8> = Vec::new();
    for packets in arrivals {
        for number in packets {
            // These bytes are more than 4 apart, so that a faded copy of one is no later one.
            let byte = FIRST_BYTE + 60 - number * 5;
            mixer.receive(0, Pcmu, header(Pcmu, (*number).into()), &[byte; 160]);
        }
        let last = mixer.next_payload()[159];
        let number = (0..=12).find(|number| FIRST_BYTE + 60 - number * 5 == last);
        numbers.extend(number.filter(|number| !numbers.contains(number)));
    }
    numbers
}

#[test]
fn packets_are_played_once_and_in_their_order() {
    let arrivals = [vec![0], vec![2], vec![1, 1], vec![3], vec![4, 0], vec![]];
    assert_eq!(played(&arrivals), [0, 1, 2, 3, 4]);
}

#[test]
fn packets_that_the_network_holds_back_are_played_late_and_a_lost_one_is_passed_over() {
    let stalled = [vec![0], vec![1], vec![], vec![], vec![2, 3, 4], vec![5], vec![], vec![]];
    assert_eq!(played(&stalled), [0, 1, 2, 3, 4, 5]);
    assert_eq!(played(&[vec![0], vec![1], vec![], vec![3], vec![4], vec![]]), [0, 1, 3, 4]);
}

#[test]
fn the_delay_of_a_burst_is_bounded_and_then_shortened() {
    let mut mixer = mixer(Pcmu, 20, 1);
    let send = |mixer: &mut Mixer, number, byte| {
        mixer.receive(0, Pcmu, header(Pcmu, number), &[byte; 160]);
    };
    (0..40).for_each(|number| send(&mut mixer, number, 0xff));
    let mut delays = Vec::new();
    let mut sent_at = 0;
    for number in 40..1_000 {
        if number % 100 == 41 {
            sent_at = number;
        }
        send(&mut mixer, number, if number == sent_at { 0x90 } else { 0xff });
        if mixer.next_payload()[159] == 0x90 {
            delays.push(number - sent_at);
        }
    }
    assert!(delays[0] <= 12, "{delays:?}");
    assert_eq!(delays.last(), Some(&1), "{delays:?}");
}

#[test]
fn damaged_payloads_and_a_track_that_does_not_exist_give_silence() {
    let mut mixer = mixer(Pcmu, 20, 1);
    mixer.receive(1, Pcmu, header(Pcmu, 0), &[0x90; 160]);
    mixer.receive(0, G729, header(G729, 0), &[0x90; 7]);
    mixer.receive(0, Pcmu, header(Pcmu, 0), &[]);
    for _ in 0..3 {
        assert_eq!(mixer.next_payload(), [0xff; 160]);
    }
}
