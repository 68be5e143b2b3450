//! Prompts from files as people save them, and from patterns.

use std::f64::consts::TAU;
use std::io::Cursor;

use hound::{SampleFormat, WavSpec, WavWriter};
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::codec::{Decoder, Law, packet_ticks};
use crate::signal::testing::{assert_tone, level_at, tone};
use crate::signal::{FULL_SCALE, amplitude, power, to_sample, to_single};

fn heard(sound: &Sound, codec: AudioCodec) -> Vec<i16> {
    let mut decoder = Decoder::new(codec, Rate::Narrow);
    let mut samples = Vec::new();
    for at_ms in (0..sound.duration_ms()).step_by(20) {
        decoder.decode(&sound.packet(codec, at_ms, 20, false).unwrap(), &mut samples).unwrap();
    }
    samples
}

/// Half a second of 440 Hz, written by another library. It chooses WAVE_FORMAT_EXTENSIBLE for more
/// than 16 bits or two channels.
fn saved(spec: WavSpec) -> Vec<u8> {
    let mut file = Cursor::new(Vec::new());
    let mut writer = WavWriter::new(&mut file, spec).unwrap();
    for n in 0..spec.sample_rate / 2 {
        let angle = TAU * 440.0 * f64::from(n) / f64::from(spec.sample_rate);
        let value = amplitude(-10.0) * angle.sin();
        let integer = i32::from(to_sample(value)) << 16 >> (32 - spec.bits_per_sample);
        for _ in 0..spec.channels {
            match spec.sample_format {
                SampleFormat::Int => writer.write_sample(integer).unwrap(),
                SampleFormat::Float => writer.write_sample(to_single(value / FULL_SCALE)).unwrap(),
            }
        }
    }
    writer.finalize().unwrap();
    file.into_inner()
}

fn chunk(name: &[u8; 4], content: &[u8]) -> Vec<u8> {
    let len = u32::try_from(content.len()).unwrap().to_le_bytes();
    [name, &len[..], content, &vec![0; content.len() % 2]].concat()
}

fn format_chunk(tag: u16, channels: u16, rate_hz: u32, bits: u16) -> Vec<u8> {
    let fields: [&[u8]; 5] = [
        &tag.to_le_bytes(),
        &channels.to_le_bytes(),
        &rate_hz.to_le_bytes(),
        &[0; 6],
        &bits.to_le_bytes(),
    ];
    chunk(b"fmt ", &fields.concat())
}

fn file(chunks: &[Vec<u8>]) -> Vec<u8> {
    [b"RIFF\xff\xff\xff\xffWAVE".to_vec(), chunks.concat()].concat()
}

#[test]
fn usual_rates_sizes_and_channels_sound_the_same_in_every_codec() {
    let specs = [
        (8_000, 8, 1, SampleFormat::Int),
        (11_025, 16, 1, SampleFormat::Int),
        (16_000, 16, 2, SampleFormat::Int),
        (44_100, 24, 2, SampleFormat::Int),
        (48_000, 32, 6, SampleFormat::Int),
        (96_000, 32, 2, SampleFormat::Float),
    ];
    for (sample_rate, bits_per_sample, channels, sample_format) in specs {
        let spec = WavSpec { channels, sample_rate, bits_per_sample, sample_format };
        let sound = Sound::from_wav(&saved(spec)).unwrap();
        assert_eq!(sound.duration_ms(), 500);
        for codec in AudioCodec::BUILT_IN {
            assert_tone(440.0, Rate::Narrow, &heard(&sound, codec)[800..], (spec, codec));
            assert_eq!(sound.packet(codec, 500, 20, false), None);
            assert_eq!(sound.packet(codec, u64::MAX, 20, false), None);
        }
    }
}

#[test]
fn g711_prompts_keep_their_bytes_among_other_chunks() {
    for (tag, law, codec) in [(6, Law::A, AudioCodec::Pcma), (7, Law::Mu, AudioCodec::Pcmu)] {
        let mut data = Vec::new();
        law.encode(&tone(440.0, Rate::Narrow, 30), &mut data);
        let chunks = [
            chunk(b"JUNK", b"odd"),
            format_chunk(tag, 1, 8_000, 8),
            chunk(b"LIST", b"INFOdata"),
            chunk(b"data", &data),
            chunk(b"id3 ", &[0x7f; 300]),
        ];
        let sound = Sound::from_wav(&file(&chunks)).unwrap();
        data.resize(320, law.silence());
        assert_eq!(sound.packet(codec, 0, 40, false).unwrap(), data);
        assert_eq!(sound.duration_ms(), 30);
    }
}

#[test]
fn listeners_share_the_bytes_of_a_payload_unless_it_spans_the_repeat() {
    let sound = Sound::from_tones("440/20,700/30").unwrap();
    for codec in [AudioCodec::Pcmu, AudioCodec::Pcma, AudioCodec::G722, AudioCodec::G729] {
        let packet = |at_ms, packet_ms| sound.packet(codec, at_ms, packet_ms, true).unwrap();
        assert_eq!(packet(30, 20).as_ptr(), packet(130, 20).as_ptr());
        assert_eq!(packet(30, 20), [packet(30, 10), packet(40, 10)].concat());
        assert_eq!(packet(90, 30), [packet(40, 10), packet(0, 20)].concat());
    }
}

#[test]
fn a_file_from_a_pipe_has_no_length_and_may_have_doubles() {
    let samples = tone(440.0, Rate::Narrow, 200);
    let data = samples.iter().flat_map(|sample| (f64::from(*sample) / FULL_SCALE).to_le_bytes());
    let chunks = [format_chunk(3, 1, 8_000, 64), b"data\xff\xff\xff\xff".to_vec(), data.collect()];
    let sound = Sound::from_wav(&file(&chunks)).unwrap();
    assert_tone(440.0, Rate::Narrow, &heard(&sound, AudioCodec::Pcma), "doubles");
}

#[test]
fn a_length_of_zero_means_the_rest_of_the_file_unless_chunks_follow() {
    let spec = WavSpec {
        channels: 1,
        sample_rate: 8_000,
        bits_per_sample: 16,
        sample_format: SampleFormat::Int,
    };
    let whole = saved(spec);
    let mut streamed = whole.clone();
    streamed[4..8].fill(0);
    streamed[40..44].fill(0);
    assert_eq!(Sound::from_wav(&streamed), Sound::from_wav(&whole));
    let format = format_chunk(1, 1, 8_000, 16);
    let silent = file(&[format.clone(), chunk(b"data", &[]), vec![0; 1_600]]);
    assert_eq!(Sound::from_wav(&silent).unwrap().duration_ms(), 100);
    let empty = file(&[format, chunk(b"data", &[]), chunk(b"LIST", b"INFOodd")]);
    assert_eq!(Sound::from_wav(&empty), Err(SoundError::Empty));
}

#[test]
fn a_raw_file_is_known_by_its_extension_in_any_letter_case() {
    let coded = |codec| {
        let mut bytes = Vec::new();
        let mut encoder = Encoder::new(codec, Rate::Narrow);
        tone(440.0, Rate::Narrow, 500)
            .chunks(160)
            .for_each(|frame| encoder.encode(frame, &mut bytes));
        bytes
    };
    let linear = |rate| Vec::from_iter(tone(440.0, rate, 500).iter().flat_map(|n| n.to_le_bytes()));
    let wav = file(&[format_chunk(1, 1, 16_000, 16), chunk(b"data", &linear(Rate::Wide))]);
    let files = [
        ("a.ulaw", coded(AudioCodec::Pcmu)),
        ("a.wav.ULAW", coded(AudioCodec::Pcmu)),
        ("a.Alaw", coded(AudioCodec::Pcma)),
        ("a.g722", coded(AudioCodec::G722)),
        ("a.g729", coded(AudioCodec::G729)),
        ("a.sln", linear(Rate::Narrow)),
        ("a.SLIN16", [linear(Rate::Wide), vec![7]].concat()),
        ("a.ulaw", wav.clone()),
        ("a.WAV", wav.clone()),
        ("a", wav),
    ];
    for (name, bytes) in files {
        let sound = Sound::from_file(Path::new(name), &bytes).unwrap();
        assert_eq!(sound.duration_ms(), 500, "{name}");
        assert_tone(440.0, Rate::Narrow, &heard(&sound, AudioCodec::Pcma)[800..], name);
    }
    let refused = |name, bytes: &[u8]| Sound::from_file(Path::new(name), bytes).unwrap_err();
    assert_eq!(refused("a.alaw", &[]), SoundError::Empty);
    assert_eq!(refused("a.gsm", &[0xd0; 33]), SoundError::OtherFormat("GSM 06.10"));
    assert_eq!(refused("a.wav", &[0x55; 160]), SoundError::NotWav);
    assert_eq!(refused("a.alaw", &vec![0xd5; 14_400_001]), SoundError::TooLong);
}

#[test]
fn packets_of_any_length_carry_the_prompt_also_where_it_repeats() {
    let sound = Sound::from_tones("500/250").unwrap();
    for codec in AudioCodec::BUILT_IN {
        for (ms, repeat) in [(10, false), (30, false), (120, false), (20, true), (60, true)] {
            let mut decoder = Decoder::new(codec, Rate::Narrow);
            let mut samples = Vec::new();
            let times = (0..600).step_by(ms.into());
            for payload in times.map_while(|at_ms| sound.packet(codec, at_ms, ms, repeat)) {
                let ticks = u32::from(ms) * codec.clock_hz() / 1_000;
                assert_eq!(packet_ticks(codec, &payload), Ok(ticks));
                decoder.decode(&payload, &mut samples).unwrap();
            }
            let heard_ms = if repeat { 600 } else { 250_usize.next_multiple_of(ms.into()) };
            assert_eq!(samples.len(), Rate::Narrow.samples(heard_ms));
            let level = level_at(500.0, Rate::Narrow, &samples[800..2_000]);
            assert!((level + 13.0).abs() < 4.0, "{codec:?} {ms}: {level}");
        }
    }
}

#[test]
fn a_file_that_cannot_be_played_is_refused_with_the_cause() {
    let with = |format: Vec<u8>| file(&[format, chunk(b"data", &[0; 100])]);
    let long = file(&[format_chunk(1, 1, 4_000, 8), chunk(b"data", &vec![0; 7_200_001])]);
    let cases = [
        (b"ID3\x04\0\0\0\0".to_vec(), "the file is MP3, not WAV"),
        (vec![0xff, 0xfb, 0x90, 0x64], "the file is MP3, not WAV"),
        (b"OggS\0\x02".to_vec(), "the file is Ogg, not WAV"),
        (b"\0\0\0\x20ftypM4A ".to_vec(), "MP4 (M4A)"),
        (Vec::new(), "does not begin with RIFF"),
        (with(format_chunk(0x55, 2, 44_100, 0)), "encoded as MP3"),
        (with(format_chunk(0x31, 1, 8_000, 0)), "encoded as GSM 06.10"),
        (with(format_chunk(0x1234, 1, 8_000, 8)), "format 0x1234"),
        (with(format_chunk(1, 1, 8_000, 4)), "samples of 4 bits"),
        (with(format_chunk(1, 0, 8_000, 16)), "no channels"),
        (with(format_chunk(1, 1, 0, 16)), "a rate of 0 Hz"),
        (with(format_chunk(0xfffe, 1, 8_000, 16)), "too short"),
        (file(&[format_chunk(1, 1, 8_000, 16)]), "no `data` chunk"),
        (file(&[format_chunk(1, 1, 8_000, 16), chunk(b"data", &[0])]), "no samples"),
        (long, "longer than 30 minutes"),
    ];
    for (bytes, cause) in cases {
        let message = Sound::from_wav(&bytes).unwrap_err().to_string();
        assert!(message.contains(cause), "{message}");
    }
}

#[test]
fn a_pattern_has_its_frequencies_and_pauses() {
    let sound = Sound::from_tones("440+480/2000, 0/4000").unwrap();
    assert_eq!(sound.duration_ms(), 6_000);
    assert!((150_000..=180_000).contains(&sound.size()), "{}", sound.size());
    let samples = heard(&sound, AudioCodec::Pcmu);
    for hz in [440.0, 480.0] {
        assert!((level_at(hz, Rate::Narrow, &samples[..16_000]) + 13.0).abs() < 0.5);
    }
    assert_eq!(power(&samples[16_100..]), 0.0);
    assert_eq!(Sound::from_tones("425/100"), Sound::from_tones(" 425 / 100"));
    assert_ne!(Sound::from_tones("425/100"), Sound::from_tones("450/100"));
}

#[test]
fn a_wrong_pattern_is_refused_with_its_part() {
    let cases = [
        ("", "`` in the tone pattern has no `/`"),
        ("425/1000,0", "`0` in the tone pattern has no `/`"),
        ("425/1s", "needs a duration"),
        ("425/0", "needs a duration"),
        ("4250/100", "needs frequencies"),
        ("425*25/100", "needs frequencies"),
        ("400+500+600+700/100", "more than three"),
        ("425/60000,0/10", "`0/10` in the tone pattern makes it longer than a minute"),
    ];
    for (pattern, cause) in cases {
        let message = Sound::from_tones(pattern).unwrap_err().to_string();
        assert!(message.contains(cause), "{message}");
    }
}

proptest! {
    #[test]
    fn a_damaged_file_is_read_or_refused(
        tag in prop::sample::select(&[1_u16, 3, 6, 7, 0xfffe][..]),
        bits in prop::sample::select(&[8_u16, 12, 16, 24, 32, 64][..]),
        data in vec(any::<u8>(), 0..200),
        damage in vec((0..50_usize, any::<u8>()), 0..3),
        len in 0..400_usize,
    ) {
        let mut bytes = file(&[format_chunk(tag, 2, 8_000, bits), chunk(b"data", &data)]);
        for (at, value) in damage {
            bytes.get_mut(at).into_iter().for_each(|byte| *byte = value);
        }
        bytes.truncate(len);
        if let Ok(sound) = Sound::from_wav(&bytes) {
            prop_assert!(AudioCodec::BUILT_IN.iter().all(|codec| sound.packet(*codec, 0, 20, false).is_some()));
        }
    }

    #[test]
    fn any_pattern_is_read_or_refused(pattern in "([0-9]{0,4}[+/, é-]?){0,6}") {
        if let Ok(samples) = pattern::samples(&pattern, Rate::Narrow) {
            prop_assert!((80..=480_000).contains(&samples.len()));
        }
    }
}
