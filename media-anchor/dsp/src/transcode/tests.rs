//! Streams through a transcoder: their audio, their headers, and faults.

use media_types::AudioCodec::{G722, G729, Opus, Pcma, Pcmu};
use media_types::{AudioCodec, AudioFormat, PacketTime};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::codec::OpusSettings;
use crate::signal::testing::{assert_tone, level_at, tone};
use crate::signal::{FULL_SCALE, Sine, mix, power};

type Packet = (Header, Vec<u8>);

const SSRC: u32 = 7;
const COMFORT_NOISE: u8 = 13;

fn format(codec: AudioCodec) -> AudioFormat {
    AudioFormat { payload_type: codec.static_payload_type().unwrap_or(111), codec }
}

fn transcodings(from: AudioCodec, to: AudioCodec) -> TranscodingPlan {
    let transcoding = Transcoding { from: format(from), to: format(to) };
    TranscodingPlan { formats: [transcoding].into(), ..TranscodingPlan::default() }
}

/// Packets of `ms` each for samples at 16 kHz. Their sequence numbers soon wrap around.
fn packets_from(
    mut encoder: Encoder,
    codec: AudioCodec,
    samples: &[i16],
    ms: usize,
) -> Vec<Packet> {
    let payload_type = format(codec).payload_type;
    let mut next =
        Header { marker: true, payload_type, sequence: 65_530, timestamp: 48_000, ssrc: SSRC };
    let packet = |frame: &[i16]| {
        let mut payload = Vec::new();
        encoder.encode(frame, &mut payload);
        let header = next;
        next.marker = false;
        next.sequence = next.sequence.wrapping_add(1);
        next.timestamp += Rate::Wide.ticks_in(frame.len(), codec.clock_hz());
        (header, payload)
    };
    samples.chunks_exact(Rate::Wide.samples(ms)).map(packet).collect()
}

fn packets(codec: AudioCodec, samples: &[i16], ms: usize) -> Vec<Packet> {
    packets_from(Encoder::new(codec, Rate::Wide), codec, samples, ms)
}

/// 600 ms of a tone of 440 Hz.
fn stream(codec: AudioCodec, ms: usize) -> Vec<Packet> {
    packets(codec, &tone(440.0, Rate::Wide, 600), ms)
}

fn run(transcoder: &mut Transcoder, packets: &[Packet]) -> (Vec<Packet>, Vec<DtmfEvent>) {
    let mut sent = Vec::new();
    let mut keys = Vec::new();
    for (header, payload) in packets {
        let out = |converted: Transcoded<'_>| match converted {
            Transcoded::Packet(header, payload) => sent.push((header, payload.to_vec())),
            Transcoded::Key(key) => keys.push(key),
        };
        transcoder.convert(*header, payload, out).unwrap();
    }
    (sent, keys)
}

fn converted(transcodings: TranscodingPlan, packets: &[Packet]) -> Vec<Packet> {
    run(&mut Transcoder::new(transcodings), packets).0
}

fn headers(packets: &[Packet]) -> Vec<Header> {
    packets.iter().map(|(header, _)| *header).collect()
}

fn heard(codec: AudioCodec, packets: &[Packet]) -> Vec<i16> {
    let mut decoder = Decoder::new(codec, Rate::Wide);
    let mut samples = Vec::new();
    packets.iter().for_each(|(_, payload)| decoder.decode(payload, &mut samples).unwrap());
    samples
}

/// Asserts that each packet follows the one before it, and lasts `ms`.
#[track_caller]
fn assert_even(codec: AudioCodec, packets: &[Packet], ms: u32) {
    let ticks = ms * codec.clock_hz() / 1_000;
    for pair in packets.windows(2) {
        let (before, after) = (pair[0].0, pair[1].0);
        let sequence = before.sequence.wrapping_add(1);
        let timestamp = before.timestamp.wrapping_add(ticks);
        assert_eq!(after, Header { marker: false, sequence, timestamp, ..before });
        assert_eq!(packet_ticks(codec, &pair[1].1), Ok(ticks));
    }
}

#[test]
fn each_pair_of_codecs_keeps_the_tone_and_the_headers() {
    for (from, to) in
        AudioCodec::BUILT_IN.into_iter().flat_map(|a| AudioCodec::BUILT_IN.map(|b| (a, b)))
    {
        for ms in [10, 20, 30, 60] {
            let received = stream(from, ms);
            let sent = converted(transcodings(from, to), &received);
            let expected = headers(&received).into_iter().map(|header| Header {
                payload_type: format(to).payload_type,
                timestamp: header.timestamp / (from.clock_hz() / 8_000) * (to.clock_hz() / 8_000),
                ..header
            });
            assert_eq!(headers(&sent), Vec::from_iter(expected));
            assert_tone(440.0, Rate::Wide, &heard(to, &sent)[3_200..], (from, to, ms));
        }
    }
}

#[test]
fn wideband_codecs_keep_what_is_above_4_khz() {
    for (from, to) in [(G722, Opus), (Opus, G722)] {
        let received = packets(from, &tone(5_000.0, Rate::Wide, 600), 20);
        let sent = converted(transcodings(from, to), &received);
        assert!(level_at(5_000.0, Rate::Wide, &heard(to, &sent)) > -16.0);
    }
}

#[test]
fn another_node_continues_the_stream_without_a_jump() {
    for (from, to) in [(Opus, Pcma), (G729, Opus)] {
        let received = stream(from, 20);
        let mut sent = converted(transcodings(from, to), &received[..13]);
        sent.extend(converted(transcodings(from, to), &received[13..]));
        assert_even(to, &sent, 20);
    }
}

/// 30 packets of 20 ms whose timestamps advance by `step`.
fn stream_with_step(codec: AudioCodec, step: u32) -> Vec<Packet> {
    let mut received = stream(codec, 20);
    for (nth, (header, _)) in (0_u32..).zip(&mut received) {
        header.timestamp = 48_000 + nth * step;
    }
    received
}

#[test]
fn timestamps_follow_the_audio_of_a_sender_with_a_wrong_clock_also_across_a_loss() {
    for (from, step) in [(Opus, 160), (Opus, 320), (Opus, 0), (G722, 320), (G729, 80)] {
        let mut received = stream_with_step(from, step);
        received.remove(15);
        let sent = converted(transcodings(from, Pcma), &received);
        assert_eq!(sent.len(), 30, "{step}");
        assert_even(Pcma, &sent[3..], 20);
    }
}

#[test]
fn a_pause_of_a_sender_with_a_slow_clock_keeps_its_length() {
    let mut received = stream_with_step(Opus, 160);
    received[10].0.marker = true;
    received[10..].iter_mut().for_each(|(header, _)| header.timestamp += 8_000);
    let sent = converted(transcodings(Opus, Pcma), &received);
    assert_eq!(sent[10].0.timestamp - sent[9].0.timestamp, 8_160);
    assert_even(Pcma, &sent[10..], 20);
}

#[test]
fn another_node_corrects_a_slow_clock_under_another_ssrc() {
    let received = stream_with_step(Opus, 160);
    let before = converted(transcodings(Opus, Pcma), &received[..13]);
    let after = converted(transcodings(Opus, Pcma), &received[13..]);
    assert!(after.iter().all(|(header, _)| header.ssrc != before[12].0.ssrc));
    assert_even(Pcma, &after[3..], 20);
}

#[test]
fn timestamps_go_on_evenly_across_a_wrap_around() {
    for (from, to) in [(Opus, Pcma), (Pcma, Opus)] {
        let mut received = stream(from, 20);
        for (header, _) in &mut received {
            header.timestamp = header.timestamp.wrapping_sub(50_001);
        }
        assert_even(to, &converted(transcodings(from, to), &received), 20);
    }
}

#[test]
fn packets_longer_than_the_receiver_accepts_are_divided() {
    for (from, to, ms) in [(Opus, Pcmu, 60), (Pcma, Pcmu, 30), (Pcma, Opus, 40), (G729, G729, 30)] {
        let limited = TranscodingPlan {
            packet_time: PacketTime::new(None, Some(25)),
            ..transcodings(from, to)
        };
        let received = stream(from, ms);
        let sent = converted(limited.clone(), &received);
        assert_eq!(sent.len(), 30);
        assert!(sent[0].0.marker);
        assert_even(to, &sent, 20);
        assert_tone(440.0, Rate::Wide, &heard(to, &sent)[3_200..], (from, to));
        // The next node cannot continue these sequence numbers, so it is another source.
        let next_node = converted(limited, &received[5..]);
        assert_ne!(next_node[0].0.ssrc, sent[0].0.ssrc);
    }
}

#[test]
fn rfc3264_6_1_the_receiver_gets_its_ptime() {
    let pairs =
        [(Pcmu, Pcma), (Opus, G729), (Pcma, Opus), (Opus, Opus), (G722, G722), (G729, G729)];
    for (from, to) in pairs {
        for (received_ms, ms) in [(30, 20), (20, 30), (10, 60), (60, 10), (20, 20)] {
            let packet_time = PacketTime::new(Some(ms), None);
            let received = stream(from, received_ms);
            let sent =
                converted(TranscodingPlan { packet_time, ..transcodings(from, to) }, &received);
            assert_eq!(sent.len(), usize::from(600 / ms), "{from:?} {to:?} {ms}");
            assert!(sent[0].0.marker);
            assert_even(to, &sent, ms.into());
            assert_tone(440.0, Rate::Wide, &heard(to, &sent)[3_200..], (from, to, ms));
            if from == to && from != Opus {
                let bytes = |all: &[Packet]| Vec::from_iter(all.iter().flat_map(|p| p.1.clone()));
                assert_eq!(bytes(&sent), bytes(&received), "no second encoding");
            }
        }
    }
}

#[test]
fn rfc3551_4_5_6_a_talkspurt_of_g729_ends_with_a_short_packet() {
    for (to, last_len) in [(G729, 12), (Pcma, 160)] {
        let mut received = stream(G729, 20)[..3].to_vec();
        received[2].1.truncate(12);
        let packet_time = PacketTime::new(Some(40), None);
        let sent = converted(TranscodingPlan { packet_time, ..transcodings(G729, to) }, &received);
        assert_eq!((sent.len(), sent[1].1.len()), (2, last_len));
    }
}

#[test]
fn opus_has_the_bit_rate_of_its_settings() {
    let mut samples = Vec::new();
    Noise::default().fill(-20.0, Rate::Wide.samples(1_000), &mut samples);
    let received = packets(G722, &samples, 20);
    for (bit_rate, expected) in [(None, 24_000), (Some(12_000), 12_000), (Some(40_000), 40_000)] {
        let opus = OpusSettings { bit_rate, fec: false };
        let sent = converted(TranscodingPlan { opus, ..transcodings(G722, Opus) }, &received);
        let bits: usize = sent.iter().map(|(_, payload)| payload.len() * 8).sum();
        assert!(bits.abs_diff(expected) < expected / 4, "{bits} for {expected}");
    }
}

#[test]
fn parts_of_a_frame_are_joined() {
    let sent = converted(transcodings(Pcma, G729), &stream(Pcma, 5));
    assert_eq!(sent.len(), 60);
    assert_eq!((sent[0].0.marker, sent[0].0.timestamp), (true, 48_000));
    assert_even(G729, &sent, 10);
    assert_tone(440.0, Rate::Wide, &heard(G729, &sent)[3_200..], "joined");
}

#[test]
fn events_get_their_place_among_divided_packets() {
    let mut transcoder = Transcoder::new(TranscodingPlan {
        packet_time: PacketTime::new(None, Some(20)),
        ..transcodings(Opus, Pcma)
    });
    let received = stream(Opus, 40);
    let (before, _) = run(&mut transcoder, &received[..1]);
    let event = transcoder.pass(Header { payload_type: 110, ..received[1].0 });
    let (after, _) = run(&mut transcoder, &received[2..3]);
    let ssrc = before[1].0.ssrc;
    assert_eq!(
        event,
        Header { marker: false, payload_type: 110, sequence: 65_532, timestamp: 8_320, ssrc }
    );
    assert_eq!((after[0].0.sequence, after[0].0.timestamp), (65_533, 8_640));
}

#[test]
fn lost_packets_are_concealed_under_their_numbers() {
    for (from, to) in [(Pcma, Opus), (Pcmu, G722), (G722, Pcma), (G729, Pcma), (Opus, G722)] {
        let mut received = stream(from, 20);
        let complete = converted(transcodings(from, to), &received);
        received.drain(24..27);
        received.remove(15);
        let sent = converted(transcodings(from, to), &received);
        assert_eq!(headers(&sent), headers(&complete));
        let around_loss = &heard(to, &sent)[Rate::Wide.samples(290)..][..Rate::Wide.samples(50)];
        let level = level_at(440.0, Rate::Wide, around_loss);
        assert!((-16.0..-7.0).contains(&level), "{from:?} {to:?}: {level}");
    }
}

#[test]
fn a_loss_does_not_disturb_the_packet_time() {
    let packet_time = PacketTime::new(Some(20), None);
    let mut received = stream(Pcmu, 30);
    received.remove(9);
    let sent = converted(TranscodingPlan { packet_time, ..transcodings(Pcmu, Pcma) }, &received);
    assert_eq!(sent.len(), 30);
    assert_even(Pcma, &sent, 20);
    assert_tone(440.0, Rate::Wide, &heard(Pcma, &sent)[4_000..4_800], "around the loss");
}

#[test]
fn a_long_loss_and_a_pause_of_the_sender_are_not_concealed() {
    let mut received = stream(G729, 20);
    received.drain(5..12);
    assert_eq!(converted(transcodings(G729, Pcma), &received).len(), received.len());
    // One packet is lost at the beginning of a pause of 80 ms.
    let mut received = stream(G729, 20);
    received.drain(5..9);
    received[5..]
        .iter_mut()
        .for_each(|(header, _)| header.sequence = header.sequence.wrapping_sub(3));
    assert_eq!(converted(transcodings(G729, Pcma), &received).len(), received.len());
}

#[test]
fn packets_that_need_no_encoder_pass_in_any_order_and_with_their_gaps() {
    let plan = transcodings(Pcma, Pcmu);
    let received = stream(Pcma, 20);
    assert!(!plan.needs_order(8, &received[0].1));
    let complete = converted(plan.clone(), &received);
    let order = [0, 1, 4, 6, 5, 7];
    let sent = converted(plan, &order.map(|index| received[index].clone()));
    assert_eq!(sent, order.map(|index| complete[index].clone()));
}

#[test]
fn rfc7587_3_3_a_lost_packet_that_opus_repeats_is_sent() {
    let encoder = Encoder::for_speech(Opus, Rate::Wide, OpusSettings { bit_rate: None, fec: true });
    let samples = [vec![0; 3_200], tone(440.0, Rate::Wide, 200)].concat();
    let mut received = packets_from(encoder, Opus, &samples, 20);
    received.remove(13);
    let sent = converted(transcodings(Opus, Pcma), &received);
    assert_eq!(sent.len(), 20);
    assert_even(Pcma, &sent, 20);
    assert!(power(&heard(Pcma, &sent[13..14])) > 1e6);
}

#[test]
fn a_new_source_or_a_jump_of_the_clock_starts_with_fresh_codecs() {
    let changes: [fn(&mut Header); 3] = [
        |header| header.ssrc += 1,
        |header| header.timestamp += 1_000_000,
        |header| header.sequence = header.sequence.wrapping_sub(5_000),
    ];
    for change in changes {
        let mut received = stream(G729, 20);
        received[10..].iter_mut().for_each(|(header, _)| change(header));
        let sent = converted(transcodings(G729, G722), &received);
        assert_eq!(sent[10..], converted(transcodings(G729, G722), &received[10..]));
    }
}

#[test]
fn rfc3389_comfort_noise_passes_or_becomes_noise_of_its_level() {
    let noise = Header { payload_type: COMFORT_NOISE, timestamp: 800, ..Header::default() };
    let received = [(noise, vec![50, 1, 2])];
    let one_side =
        TranscodingPlan { comfort_noise_from: Some(COMFORT_NOISE), ..transcodings(G729, Pcmu) };
    let sent = converted(one_side, &received);
    assert_eq!(headers(&sent), [Header { payload_type: 0, ..noise }]);
    let dbov = 10.0 * (power(&heard(Pcmu, &sent)) / FULL_SCALE.powi(2)).log10();
    assert!((dbov + 50.0).abs() < 2.0, "{dbov}");

    let both = TranscodingPlan {
        comfort_noise_from: Some(COMFORT_NOISE),
        comfort_noise_to: Some(105),
        ..transcodings(Pcmu, Opus)
    };
    let passed = Header { payload_type: 105, timestamp: 4_800, ..noise };
    assert_eq!(converted(both, &received), [(passed, vec![50, 1, 2])]);
}

#[test]
fn a_bad_packet_is_an_error_and_is_concealed() {
    let received = stream(G729, 20);
    let mut transcoder = Transcoder::new(transcodings(G729, Pcma));
    run(&mut transcoder, &received[..2]);
    let (header, payload) = &received[2];
    let mut convert =
        |header, payload: &[u8]| transcoder.convert(header, payload, |out| panic!("{out:?}"));
    assert_eq!(convert(*header, &payload[..7]), Err(PayloadError::Length));
    let unknown = Header { payload_type: 3, ..*header };
    assert_eq!(convert(unknown, payload), Err(PayloadError::UnknownType));
    let (sent, _) = run(&mut transcoder, &received[3..4]);
    assert_eq!([sent[0].0.sequence, sent[1].0.sequence], [2, 3].map(|n| received[n].0.sequence));
}

/// The DTMF digit 5 for 100 ms, between two tones of 200 ms.
fn key_between_tones() -> Vec<i16> {
    let mut samples = tone(440.0, Rate::Wide, 200);
    let mut waves = [770.0, 1_336.0].map(|hz| Sine::new(hz, -10.0, Rate::Wide));
    mix(&mut waves, 1_600, &mut samples);
    samples.extend(tone(440.0, Rate::Wide, 200));
    samples
}

#[test]
fn tones_of_digits_are_reported_once_and_removed_if_asked() {
    for (from, to) in [(Pcma, Pcma), (Pcmu, Pcma), (G722, G722), (G722, Pcmu), (Pcma, Opus)] {
        let received = packets(from, &key_between_tones(), 20);
        for tones in [Tones::Detect, Tones::Remove] {
            let mut transcoder =
                Transcoder::new(TranscodingPlan { tones, ..transcodings(from, to) });
            let (sent, keys) = run(&mut transcoder, &received);
            let [DtmfEvent::Down(down), DtmfEvent::Up(up)] = keys[..] else {
                panic!("{from:?}: {keys:?}")
            };
            assert_eq!((down.key(), up.key()), ('5', '5'));
            assert!(up.duration_ms.abs_diff(100) <= 10, "{up:?}");
            assert_even(to, &sent, 20);
            let level = level_at(1_336.0, Rate::Wide, &heard(to, &sent));
            assert_eq!(level < -45.0, tones == Tones::Remove, "{from:?} {to:?}: {level}");
            if tones == Tones::Detect && from == to {
                assert_eq!(sent, received);
            }
        }
    }
}

#[test]
fn a_lost_packet_does_not_divide_a_digit_but_suppressed_silence_does() {
    let detecting = TranscodingPlan { tones: Tones::Detect, ..transcodings(Pcma, Pcma) };
    let mut samples = Vec::new();
    mix(&mut [770.0, 1_336.0].map(|hz| Sine::new(hz, -10.0, Rate::Wide)), 4_800, &mut samples);
    let mut received = packets(Pcma, &samples, 20);
    received.drain(5..8);
    assert_eq!(run(&mut Transcoder::new(detecting.clone()), &received).1.len(), 1);
    for (sequence, (header, _)) in (0..).zip(&mut received) {
        header.sequence = sequence;
    }
    let (_, keys) = run(&mut Transcoder::new(detecting), &received);
    assert!(
        matches!(keys[..], [DtmfEvent::Down(_), DtmfEvent::Up(_), DtmfEvent::Down(_)]),
        "{keys:?}"
    );
}

proptest! {
    #[test]
    fn any_packets_give_valid_ones_or_an_error(
        from in select(&AudioCodec::BUILT_IN[..]),
        to in select(&AudioCodec::BUILT_IN[..]),
        tones in select(&[Tones::Pass, Tones::Detect, Tones::Remove][..]),
        packet_ms in proptest::option::of(0..200_u16),
        max_packet_ms in proptest::option::of(0..200_u16),
        steps in vec((
            prop_oneof![8 => Just(1), 2 => -3..4_i16, 1 => any::<i16>()],
            prop_oneof![Just(None), (0..5_000_u32).prop_map(Some), any::<u32>().prop_map(Some)],
            0..12_u8,
            prop_oneof![vec(any::<u8>(), 0..400), vec(any::<u8>(), 20), vec(any::<u8>(), 12)],
        ), 1..25),
    ) {
        let comfort_noise_from = Some(COMFORT_NOISE);
        let packet_time = PacketTime::new(packet_ms, max_packet_ms);
        let settings = TranscodingPlan { tones, packet_time, comfort_noise_from, ..transcodings(from, to) };
        let ticks_max = usize::from(packet_time.max_ms()) * to.clock_hz() as usize / 1_000;
        let mut transcoder = Transcoder::new(settings);
        let mut header = Header::default();
        for (ahead, jump, kind, payload) in steps {
            header.sequence = header.sequence.wrapping_add_signed(ahead);
            header.timestamp = header.timestamp.wrapping_add(jump.unwrap_or(0));
            header.payload_type = if kind == 0 { COMFORT_NOISE } else { format(from).payload_type };
            header.ssrc += u32::from(kind == 1);
            if kind == 2 {
                transcoder.pass(header);
                continue;
            }
            let check = |converted: Transcoded<'_>| {
                if let Transcoded::Packet(_, payload) = converted {
                    assert!(packet_ticks(to, payload).unwrap() as usize <= ticks_max);
                }
            };
            transcoder.convert(header, &payload, check).ok();
            header.timestamp = header.timestamp.wrapping_add(packet_ticks(from, &payload).unwrap_or(0));
        }
    }
}

#[test]
fn a_gap_between_tiny_packets_is_not_filled_with_hundreds_of_packets() {
    let packet = |nth: u16| {
        let sequence = 961 * nth;
        let header =
            Header { payload_type: 8, sequence, timestamp: sequence.into(), ..Header::default() };
        (header, vec![0xd5])
    };
    assert_eq!(converted(transcodings(Pcma, G722), &[0, 1, 2].map(packet)).len(), 3);
}
