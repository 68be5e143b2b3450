//! The payloads and modes of AMR, with the machine's libraries.

use media_types::AmrBand::{self, Narrow, Wide};
use media_types::{AudioFormat, Transcoding};
use proptest::prelude::*;

use super::payload::{FRAME_BYTES_MAX, contents, unpack};
use super::*;
use crate::signal::{Rate, power, to_sample};
use crate::sound::Sound;
use crate::{Header, Transcoder, TranscodingPlan};

fn has_libraries() -> bool {
    load_amr();
    let is_installed = AmrBand::BOTH.into_iter().all(AmrBand::is_installed);
    if !is_installed {
        sbc_skip::skip("AMR", "its libraries are not installed: tests/scripts/deps.sh does it");
    }
    is_installed
}

fn formats() -> impl Iterator<Item = AmrFormat> {
    let efficient = AmrBand::BOTH.map(AmrFormat::new);
    efficient.into_iter().chain(efficient.map(AmrFormat::octet_aligned))
}

fn tone(format: AmrFormat, frames: usize) -> Vec<i16> {
    let step = std::f64::consts::TAU * 440.0 / f64::from(format.band.clock_hz());
    let samples = 0..frames * frame_samples(format);
    samples.map(|at| to_sample(8_000.0 * (step * at as f64).sin())).collect()
}

#[test]
fn rfc4867_4_3_and_4_4_the_parts_of_a_payload_follow_each_other_with_and_without_padding() {
    let noise = Frame { kind: 8, bits: [0xff; FRAME_BYTES_MAX] };
    let efficient = AmrFormat::new(Narrow);
    // 1111 | 1 1111 1 | 0 1000 1 | 39 ones
    let packed = [0xff, 0xd1, 0xff, 0xff, 0xff, 0xff, 0xfe];
    let padded = [0xf0, 0xfc, 0x44, 0xff, 0xff, 0xff, 0xff, 0xfe];
    for (format, wanted) in [(efficient, &packed[..]), (efficient.octet_aligned(), &padded)] {
        let mut payload = Vec::new();
        pack(format, &[Frame::NO_DATA, noise], &mut payload);
        assert_eq!(payload, wanted);
        assert_eq!(ticks(format, wanted), Ok(320));
        assert!(ends_with_noise(AudioCodec::Amr(format), wanted));
    }
    assert!(
        ticks(efficient, &padded).is_err() && ticks(efficient.octet_aligned(), &packed).is_err()
    );
}

#[test]
fn every_mode_of_every_format_carries_a_tone() {
    if !has_libraries() {
        return;
    }
    for format in formats() {
        for mode in format.allowed_modes() {
            let only = AmrFormat::parse(format.band, &format!("mode-set={mode}")).unwrap();
            let mut encoder = Encoder::new(format.within(only));
            let mut decoder = Decoder::new(format);
            let mut heard = vec![0; 2 * frame_samples(format)];
            let sent = tone(format, 16);
            for samples in sent.chunks(heard.len()) {
                let mut payload = Vec::new();
                encoder.encode(samples, &mut payload);
                assert!(contents(format, &payload).unwrap().iter().all(|it| it.kind == mode));
                decoder.decode(&payload, &mut heard).unwrap();
            }
            let ratio = power(&heard) / power(&sent);
            assert!((0.3..2.0).contains(&ratio), "{format:?}, mode {mode}: {ratio}");
        }
    }
}

#[test]
fn rfc4867_4_3_1_a_requested_mode_is_reached_by_neighbours_at_every_second_frame() {
    if !has_libraries() {
        return;
    }
    let format = AmrFormat::parse(Narrow, "mode-set=2,4,5,7").unwrap();
    let mut encoder = Encoder::new(format);
    let mut modes_after = |request| {
        encoder.request_mode(request);
        Vec::from_iter(encoder.frames(&tone(format, 6)).map(|frame| frame.kind))
    };
    assert_eq!(modes_after(4), [5, 5, 4, 4, 4, 4]);
    assert_eq!(modes_after(0), [2; 6]);
    assert_eq!(modes_after(6), [4, 4, 5, 5, 5, 5]);
    assert_eq!(modes_after(NO_DATA), [7; 6]);
    let request = |band, first| mode_request(AudioCodec::Amr(AmrFormat::new(band)), &[first, 0xc0]);
    assert_eq!([0x87, 0xf7].map(|first| request(Narrow, first)), [None, Some(NO_DATA)]);
    assert_eq!([0x87, 0x80].map(|first| request(Wide, first)), [Some(8), None]);
}

#[test]
fn speech_after_a_pause_is_dropped_only_if_noise_has_taken_its_place() {
    if !has_libraries() {
        return;
    }
    let format = AmrFormat::new(Narrow);
    let from = AudioFormat { payload_type: 0, codec: AudioCodec::Amr(format) };
    let to = AudioFormat { payload_type: 8, codec: AudioCodec::Pcma };
    // Noise fills the time from 50,000 to 50,320. The last sender's clock has stepped back.
    for (timestamp, wanted) in [(50_160, 0), (50_320, 1), (10_000, 1)] {
        let formats = [Transcoding { from, to }].into();
        let mut transcoder =
            Transcoder::new(TranscodingPlan { formats, ..TranscodingPlan::default() });
        let [noise, speech] = [8, 7].map(|kind| {
            let mut payload = Vec::new();
            pack(format, &[Frame { kind, ..Frame::NO_DATA }], &mut payload);
            payload
        });
        let first = Header { timestamp: 50_000, ..Header::default() };
        transcoder.convert(first, &noise, |_| {}).unwrap();
        transcoder.fill_pause(|_| {});
        let mut sent = 0;
        transcoder
            .convert(Header { sequence: 1, timestamp, ..first }, &speech, |_| sent += 1)
            .unwrap();
        assert_eq!(sent, wanted, "{timestamp}");
    }
}

#[test]
fn a_prompt_has_the_highest_mode_from_any_position() {
    if !has_libraries() {
        return;
    }
    let sound = Sound::from_tones("440/1010").unwrap();
    for format in formats().chain(AmrFormat::parse(Wide, "mode-set=0,1,2")) {
        let codec = AudioCodec::Amr(format);
        let mut decoder = crate::Decoder::new(codec, Rate::Narrow);
        let mut heard = Vec::new();
        for at_ms in (700..1_500).step_by(40) {
            let payload = sound.packet(codec, at_ms, 40, true).unwrap();
            let kinds = Vec::from_iter(unpack(format, &payload).unwrap().iter().map(|it| it.kind));
            assert_eq!(kinds, [format.highest_mode(); 2]);
            decoder.decode(&payload, &mut heard).unwrap();
        }
        assert!(heard[1_600..].chunks(800).all(|part| power(part) > 100_000.0), "{format:?}");
        assert!(sound.packet(codec, 1_000, 120, false).is_some());
        assert_eq!(sound.packet(codec, 1_020, 20, false), None);
    }
}

proptest! {
    #[test]
    fn frames_of_any_type_and_bits_are_unpacked_again_and_decoded(
        format in prop::sample::select(Vec::from_iter(formats())),
        frames in prop::collection::vec((0..16u8, any::<[u8; FRAME_BYTES_MAX]>()), 1..5),
        stray in prop::collection::vec(any::<u8>(), 0..70),
    ) {
        let frames = Vec::from_iter(frames.into_iter().map(|(kind, bits)| Frame { kind, bits }));
        let mut payload = Vec::new();
        pack(format, &frames, &mut payload);
        if let Ok(unpacked) = unpack(format, &payload) {
            let mut again = Vec::new();
            pack(format, &unpacked, &mut again);
            prop_assert_eq!(&again, &payload);
        }
        if !has_libraries() {
            return Ok(());
        }
        let mut decoder = crate::Decoder::new(AudioCodec::Amr(format), Rate::Wide);
        for payload in [&payload, &stray, &payload] {
            let mut samples = Vec::new();
            let is_decoded = decoder.decode(payload, &mut samples).is_ok();
            prop_assert_eq!(is_decoded, contents(format, payload).is_ok());
            prop_assert_eq!(is_decoded, !samples.is_empty());
        }
    }
}
