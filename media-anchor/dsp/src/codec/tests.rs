//! Each codec against known bytes, tones and damaged payloads.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::signal::Noise;
use crate::signal::testing::{assert_tone, tone};

const RATES: [Rate; 2] = [Rate::Narrow, Rate::Wide];

/// The payloads of 20 ms for the samples.
fn encoded(codec: AudioCodec, rate: Rate, samples: &[i16]) -> Vec<Vec<u8>> {
    let mut encoder = Encoder::new(codec, rate);
    let encode = |frame| {
        let mut payload = Vec::new();
        encoder.encode(frame, &mut payload);
        payload
    };
    samples.chunks(rate.samples(20)).map(encode).collect()
}

#[test]
fn a_tone_survives_each_codec_at_each_rate_in_packets_of_each_length() {
    for codec in AudioCodec::BUILT_IN {
        for (rate, ms) in RATES.into_iter().flat_map(|rate| [10, 20, 30, 120].map(|ms| (rate, ms)))
        {
            let mut encoder = Encoder::new(codec, rate);
            let mut decoder = Decoder::new(codec, rate);
            let mut heard = Vec::new();
            for frame in tone(440.0, rate, 600).chunks(rate.samples(ms)) {
                let mut payload = Vec::new();
                encoder.encode(frame, &mut payload);
                let ticks = rate.ticks_in(frame.len(), codec.clock_hz());
                assert_eq!(packet_ticks(codec, &payload), Ok(ticks));
                decoder.decode(&payload, &mut heard).unwrap();
            }
            assert_eq!(heard.len(), rate.samples(600));
            assert_tone(440.0, rate, &heard[rate.samples(200)..], (codec, rate, ms));
        }
    }
}

#[test]
fn g711_laws_are_changed_in_place_to_the_nearest_value() {
    // Both ends of the scale, and zero.
    let mut payload = [0xaa, 0x2a, 0xd5];
    assert!(change_law(AudioCodec::Pcma, AudioCodec::Pcmu, &mut payload));
    assert_eq!(payload, [0x80, 0x00, 0xfe]);
    assert!(!change_law(AudioCodec::Pcmu, AudioCodec::Pcmu, &mut payload));
    assert!(!change_law(AudioCodec::Pcmu, AudioCodec::G722, &mut payload));
    assert_eq!(payload, [0x80, 0x00, 0xfe]);
    for (from, to) in [(Law::A, Law::Mu), (Law::Mu, Law::A)] {
        for byte in 0..=u8::MAX {
            let (mut bytes, mut before, mut after) = ([byte], [0], [0]);
            from.decode(&bytes, &mut before);
            from.change(to, &mut bytes);
            to.decode(&bytes, &mut after);
            assert!((before[0] - after[0]).abs() <= 16 + before[0].abs() / 30, "{byte:#x}");
        }
    }
}

#[test]
fn rfc3551_4_5_6_a_g729_payload_may_end_with_comfort_noise() {
    let mut decoder = Decoder::new(AudioCodec::G729, Rate::Narrow);
    for (len, expected) in [(2, 80), (10, 80), (12, 160), (20, 160), (22, 240)] {
        let mut samples = Vec::new();
        decoder.decode(&vec![0x34; len], &mut samples).unwrap();
        assert_eq!(samples.len(), expected);
    }
}

#[test]
fn a_wrong_length_or_framing_is_named() {
    for codec in AudioCodec::BUILT_IN {
        assert_eq!(packet_ticks(codec, &[]), Err(PayloadError::Length));
    }
    assert_eq!(packet_ticks(AudioCodec::Pcma, &[0; 1_921]), Err(PayloadError::Length));
    assert_eq!(packet_ticks(AudioCodec::G729, &[0; 15]), Err(PayloadError::Length));
    assert_eq!(packet_ticks(AudioCodec::G729, &[0; 250]), Err(PayloadError::Length));
    // RFC 6716 §3.4: two frames of equal length in an odd number of bytes, and no frames at all.
    assert_eq!(packet_ticks(AudioCodec::Opus, &[0x09, 1, 2, 3]), Err(PayloadError::Damaged));
    assert_eq!(packet_ticks(AudioCodec::Opus, &[0x0b, 0]), Err(PayloadError::Damaged));
}

#[test]
fn rfc7587_3_3_opus_restores_a_lost_packet_from_the_next() {
    let samples = [vec![0; 1_600], tone(440.0, Rate::Narrow, 400)].concat();
    for fec in [true, false] {
        let settings = OpusSettings { bit_rate: None, fec };
        let mut encoder = Encoder::for_speech(AudioCodec::Opus, Rate::Narrow, settings);
        let mut payloads = vec![Vec::new(); 30];
        for (frame, payload) in samples.chunks(160).zip(&mut payloads) {
            encoder.encode(frame, payload);
        }
        let mut decoder = Decoder::new(AudioCodec::Opus, Rate::Narrow);
        for payload in &payloads[..10] {
            decoder.decode(payload, &mut Vec::new()).unwrap();
        }
        // The tone begins in the lost packets, so no concealment could guess it.
        let mut restored = Vec::new();
        decoder.conceal(1_920, &payloads[12], &mut restored).unwrap();
        assert_eq!(restored.len(), 320);
        let power = crate::signal::power(&restored[160..]);
        assert_eq!(power > 1e5, fec, "{power}");
    }
}

#[test]
fn silence_and_line_noise_are_distinguished_from_audio_in_each_codec() {
    let mut detector = SilenceDetector::new();
    for codec in AudioCodec::BUILT_IN {
        let mut samples = vec![0; 1_600];
        Noise::default().fill(-62.0, 1_600, &mut samples);
        samples.extend(tone(440.0, Rate::Narrow, 200).iter().map(|sample| sample / 10));
        let payloads = encoded(codec, Rate::Narrow, &samples);
        let silent: Vec<bool> = payloads.iter().map(|p| detector.is_silence(codec, p)).collect();
        assert_eq!(silent[..20], [true; 20], "{codec:?}");
        assert_eq!(silent[21..], [false; 9], "{codec:?}");
        assert!(detector.is_silence(codec, &[]));
    }
}

/// Any bytes, often with a length that G.729 accepts.
fn payload() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![0..300_usize, select(&[2, 10, 12, 20, 22][..])]
        .prop_flat_map(|len| vec(any::<u8>(), len))
}

proptest! {
    #[test]
    fn any_payload_gives_its_samples_or_an_error(
        codec in select(&AudioCodec::BUILT_IN[..]),
        rate in select(&RATES[..]),
        packets in vec((payload(), 0..2_000_u32), 1..20),
    ) {
        let mut decoder = Decoder::new(codec, rate);
        for (payload, lost_ticks) in packets {
            decoder.skip(lost_ticks.saturating_sub(1_500));
            decoder.conceal(lost_ticks % 1_000, &payload, &mut Vec::new()).ok();
            let mut samples = Vec::new();
            let ticks = match decoder.decode(&payload, &mut samples) {
                Ok(()) => packet_ticks(codec, &payload).unwrap(),
                Err(_) => 0,
            };
            prop_assert_eq!(samples.len(), rate.samples_in(ticks, codec.clock_hz()));
        }
    }

    #[test]
    fn any_samples_give_a_valid_payload(
        codec in select(&AudioCodec::BUILT_IN[..]),
        rate in select(&RATES[..]),
        period in vec(prop_oneof![any::<i16>(), select(&[i16::MIN, 0, i16::MAX][..])], 1..50),
        frames in 1..=12_usize,
    ) {
        let samples: Vec<i16> = period.into_iter().cycle().take(rate.samples(frames * 10)).collect();
        let mut payload = Vec::new();
        Encoder::new(codec, rate).encode(&samples, &mut payload);
        let ticks = rate.ticks_in(samples.len(), codec.clock_hz());
        prop_assert_eq!(packet_ticks(codec, &payload), Ok(ticks));
    }
}
