//! Reading and writing DTMF, in virtual time.

use std::time::{Duration, Instant};

use media_types::{AudioCodec, AudioFormat, Digit, EventFormat};
use proptest::collection::vec;
use proptest::prelude::*;

use super::{DtmfEvent, DtmfWriter, EventReader, ToneFilter};
use crate::codec::{Decoder, Encoder};
use crate::packet::{Header, PayloadError};
use crate::signal::{Rate, Sine, mix};

const PHONE: EventFormat = EventFormat { payload_type: 101, clock_hz: 8_000 };
const BROWSER: EventFormat = EventFormat { payload_type: 110, clock_hz: 48_000 };

/// A packet and its time.
#[derive(Clone, Debug, PartialEq)]
struct Sent {
    at_ms: u32,
    marker: bool,
    timestamp: u32,
    payload: Vec<u8>,
}

fn ms(ms: u32) -> Duration {
    Duration::from_millis(ms.into())
}

fn digit(key: char, duration_ms: u16) -> Digit {
    Digit::new(key, duration_ms).unwrap()
}

/// The packets that a writer sends in a period after `start`.
fn drain(
    writer: &mut DtmfWriter,
    start: Instant,
    time: std::ops::Range<u32>,
    hz: u32,
) -> Vec<Sent> {
    let mut sent = Vec::new();
    for at_ms in time.step_by(10) {
        while let Some(packet) = writer.poll(start + ms(at_ms), at_ms * (hz / 1_000)) {
            let payload = packet.payload.to_vec();
            sent.push(Sent { at_ms, marker: packet.marker, timestamp: packet.timestamp, payload });
        }
        assert!(writer.deadline().is_none_or(|deadline| deadline > start + ms(at_ms)));
    }
    sent
}

fn written(mut writer: DtmfWriter, clock_hz: u32, digits: &[Digit]) -> Vec<Sent> {
    let start = Instant::now();
    digits.iter().for_each(|digit| assert!(writer.press(start, *digit)));
    let sent = drain(&mut writer, start, 0..20_000, clock_hz);
    assert_eq!((writer.is_busy(), writer.deadline()), (false, None));
    sent
}

fn events(format: EventFormat, digits: &[Digit]) -> Vec<Sent> {
    written(DtmfWriter::events(format), format.clock_hz, digits)
}

/// The presses that a reader finds. Each must go down before it goes up.
fn read_with(mut reader: EventReader, start: Instant, packets: &[Sent]) -> Vec<Digit> {
    let mut changes = Vec::new();
    for Sent { at_ms, marker, timestamp, payload } in packets {
        let now = start + ms(*at_ms);
        changes.extend(reader.expire(now));
        let header = Header { marker: *marker, timestamp: *timestamp, ..Header::default() };
        let result = reader.read(now, header, payload, |key| changes.push(key));
        assert_eq!(result.err(), (payload.len() < 4).then_some(PayloadError::Length));
    }
    changes.extend(reader.deadline().and_then(|deadline| reader.expire(deadline)));
    let press = |pair: &[DtmfEvent]| match *pair {
        [DtmfEvent::Down(down), DtmfEvent::Up(up)] if down.code == up.code => up,
        _ => panic!("not down and up: {changes:?}"),
    };
    changes.chunks(2).map(press).collect()
}

fn read(format: EventFormat, packets: &[Sent]) -> Vec<Digit> {
    read_with(EventReader::new(format.clock_hz), Instant::now(), packets)
}

fn labels(digits: &[Digit]) -> String {
    digits.iter().map(|digit| digit.key()).collect()
}

#[test]
fn rfc4733_2_5_1_a_digit_has_one_timestamp_growing_durations_and_three_ends() {
    let sent = events(PHONE, &[digit('#', 70), digit('1', 0)]);
    let packet = |at_ms, marker, timestamp, payload: [u8; 4]| Sent {
        at_ms,
        marker,
        timestamp,
        payload: payload.to_vec(),
    };
    let expected = [
        packet(0, true, 0, [11, 0x0a, 0, 160]),
        packet(20, false, 0, [11, 0x0a, 1, 64]),
        packet(40, false, 0, [11, 0x0a, 1, 224]),
        packet(60, false, 0, [11, 0x8a, 2, 48]),
        packet(80, false, 0, [11, 0x8a, 2, 48]),
        packet(100, false, 0, [11, 0x8a, 2, 48]),
        packet(140, true, 1_120, [1, 0x0a, 0, 160]),
    ];
    assert_eq!(sent[..7], expected);
    assert_eq!(read(PHONE, &sent), [digit('#', 70), digit('1', 60)]);
}

#[test]
fn rfc4733_2_5_1_3_a_long_digit_has_segments_and_is_one_digit() {
    let sent = events(BROWSER, &[digit('7', 3_000)]);
    let mut timestamps: Vec<u32> = sent.iter().map(|packet| packet.timestamp).collect();
    timestamps.dedup();
    assert_eq!(timestamps, [0, 65_535, 131_070]);
    assert_eq!(read(BROWSER, &sent), [digit('7', 3_000)]);
    for pair in sent.windows(2).filter(|pair| pair[0].timestamp != pair[1].timestamp) {
        assert_eq!(pair[0].payload[1..], [10, 0xff, 0xff], "the segments adjoin");
    }
    // The end is less than a packet beyond the first segment.
    assert_eq!(read(BROWSER, &events(BROWSER, &[digit('7', 1_370)])), [digit('7', 1_365)]);
}

#[test]
fn a_stream_that_ends_gets_the_ends_of_all_its_digits() {
    let start = Instant::now();
    let mut writer = DtmfWriter::events(PHONE);
    writer.press(start, digit('1', 160));
    writer.press(start, digit('1', 2_000));
    writer.follow(start, DtmfEvent::Down(digit('#', 20)));
    let mut sent = drain(&mut writer, start, 0..30, 8_000);
    assert!(writer.hurry());
    sent.extend(drain(&mut writer, start, 30..3_000, 8_000));
    assert_eq!(sent.len(), 2 + 3 * 3);
    assert_eq!(read(PHONE, &sent), [digit('1', 160), digit('1', 2_000), digit('#', 60)]);
}

#[test]
fn g722_tones_are_whole_for_a_decoder_that_has_adapted_to_other_audio() {
    let format = AudioFormat { payload_type: 9, codec: AudioCodec::G722 };
    for (hz, phase, key) in [300.0, 440.0, 700.0, 1_000.0, 3_000.0]
        .into_iter()
        .flat_map(|hz| (0..8).zip("15#90*2D".chars()).map(move |(phase, key)| (hz, phase * 4, key)))
    {
        let (mut former, mut payload, mut samples) = (Vec::new(), Vec::new(), Vec::new());
        mix(&mut [Sine::new(hz, -8.0, Rate::Wide)], 6_400 + phase, &mut former);
        let mut encoder = Encoder::new(format.codec, Rate::Wide);
        let mut decoder = Decoder::new(format.codec, Rate::Narrow);
        for frame in former[phase..].chunks(320) {
            payload.clear();
            encoder.encode(frame, &mut payload);
            decoder.decode(&payload, &mut samples).unwrap();
        }
        for packet in written(DtmfWriter::tones(format, 20), 8_000, &[digit(key, 100)]) {
            decoder.decode(&packet.payload, &mut samples).unwrap();
        }
        let mut found = Vec::new();
        ToneFilter::detecting().filter(Rate::Narrow, &mut samples, |key| found.push(key));
        let [_, DtmfEvent::Up(heard)] = found[..] else { panic!("{hz} {phase}: {found:?}") };
        assert!(heard.key() == key && heard.duration_ms >= 90, "{hz} {phase}: {heard:?}");
    }
}

#[test]
fn rfc4733_2_5_1_5_a_packet_may_have_several_events() {
    let payload = vec![1, 0x8a, 1, 64, 2, 0x8a, 1, 224, 0, 0, 0, 0];
    let packet = Sent { at_ms: 0, marker: true, timestamp: 5, payload };
    let again = Sent { at_ms: 20, marker: false, ..packet.clone() };
    assert_eq!(read(PHONE, &[packet, again]), [digit('1', 40), digit('2', 60)]);
}

#[test]
fn a_digit_without_marker_and_end_goes_up_by_itself() {
    let mut sent = events(PHONE, &[digit('5', 100), digit('5', 100)]);
    sent.retain(|packet| !packet.marker && packet.payload[1] & 0x80 == 0);
    assert_eq!(read(PHONE, &sent), [digit('5', 80); 2]);
}

#[test]
fn a_stall_of_the_network_does_not_repeat_a_digit() {
    let mut sent = events(PHONE, &[digit('5', 200)]);
    sent[3..].iter_mut().for_each(|packet| packet.at_ms += 2_000);
    assert_eq!(labels(&read(PHONE, &sent)), "5");
}

#[test]
fn a_sender_may_replay_a_digit_or_set_its_clock_back() {
    let once = events(PHONE, &[digit('5', 100)]);
    let later = |by_ms, timestamp| {
        once.iter().map(move |sent| Sent { at_ms: sent.at_ms + by_ms, timestamp, ..sent.clone() })
    };
    let sent: Vec<Sent> = later(0, 9_000).chain(later(600, 9_000)).chain(later(2_000, 1)).collect();
    assert_eq!(labels(&read(PHONE, &sent)), "555");
}

#[test]
fn a_digit_that_was_down_before_a_takeover_is_not_reported_again() {
    let start = Instant::now();
    let sent = events(PHONE, &[digit('1', 400), digit('2', 100)]);
    let reader = EventReader::after_takeover(8_000, start + ms(190));
    assert_eq!(labels(&read_with(reader, start, &sent[10..])), "2");
}

#[test]
fn events_other_than_digits_and_the_hook_flash_are_ignored() {
    let other = Sent { at_ms: 0, marker: true, timestamp: 0, payload: vec![17, 0x80, 1, 0] };
    assert_eq!(read(PHONE, &[other]), []);
    assert!(!DtmfWriter::events(PHONE).press(Instant::now(), Digit { code: 17, duration_ms: 80 }));
}

#[test]
fn a_hook_flash_is_an_event_but_never_a_tone() {
    let flash = Digit { code: Digit::FLASH, duration_ms: 200 };
    assert_eq!(read(PHONE, &events(PHONE, &[flash])), [flash]);
    let format = AudioFormat { payload_type: 8, codec: AudioCodec::Pcma };
    let mut tones = DtmfWriter::tones(format, 20);
    assert!(!tones.press(Instant::now(), flash));
    assert!(!tones.follow(Instant::now(), DtmfEvent::Down(flash)));
    assert!(!tones.is_busy());
}

#[test]
fn a_followed_digit_lasts_until_it_goes_up_or_for_10_s() {
    let start = Instant::now();
    let mut writer = DtmfWriter::events(PHONE);
    writer.follow(start, DtmfEvent::Down(digit('3', 20)));
    let mut sent = drain(&mut writer, start, 0..500, 8_000);
    writer.follow(start + ms(500), DtmfEvent::Up(digit('3', 530)));
    writer.follow(start + ms(500), DtmfEvent::Down(digit('4', 20)));
    sent.extend(drain(&mut writer, start, 500..12_000, 8_000));
    assert_eq!(read(PHONE, &sent), [digit('3', 530), digit('4', 10_000)]);
    assert!(!writer.is_busy());
}

#[test]
fn at_most_32_digits_wait() {
    let mut writer = DtmfWriter::events(PHONE);
    let taken = (0..40).filter(|_| writer.press(Instant::now(), digit('1', 80))).count();
    assert_eq!(taken, 32);
}

#[test]
fn written_tones_are_one_even_stream_in_which_each_digit_is_found() {
    let keys = "1123456789*0#ABCD";
    let digits: Vec<Digit> = keys.chars().map(|key| digit(key, 80)).collect();
    let codecs = [AudioCodec::Pcma, AudioCodec::Pcmu, AudioCodec::G722];
    for (codec, packet_ms) in
        codecs.into_iter().flat_map(|codec| [10, 20, 40].map(|ms| (codec, ms)))
    {
        let writer = DtmfWriter::tones(AudioFormat { payload_type: 9, codec }, packet_ms);
        let sent = written(writer, 8_000, &digits);
        assert!(sent.iter().all(|packet| packet.payload.len() == usize::from(packet_ms) * 8));
        let mut decoder = Decoder::new(codec, Rate::Narrow);
        let mut samples = Vec::new();
        for packet in &sent {
            assert_eq!(packet.timestamp as usize, samples.len());
            decoder.decode(&packet.payload, &mut samples).unwrap();
        }
        let mut found = Vec::new();
        ToneFilter::detecting().filter(Rate::Narrow, &mut samples, |key| {
            if let DtmfEvent::Up(digit) = key {
                found.push(digit);
            }
        });
        assert_eq!(labels(&found), keys, "{codec:?}");
    }
}

proptest! {
    #[test]
    fn each_digit_is_read_once_if_any_of_its_packets_arrives(
        codes in vec(0..3_u8, 1..6),
        fates in vec(0..4_u8, 42),
        base: u32,
    ) {
        let digits: Vec<Digit> = codes.iter().map(|&code| Digit { code, duration_ms: 100 }).collect();
        let mut arrived = Vec::new();
        for (index, (mut packet, fate)) in events(PHONE, &digits).into_iter().zip(fates).enumerate() {
            packet.timestamp = packet.timestamp.wrapping_add(base);
            // Of the seven packets of a digit, one is sure to arrive in time.
            if fate >= 2 || index % 7 == usize::from(codes[0]) * 3 {
                arrived.push(packet.clone());
            }
            if fate % 2 == 1 {
                arrived.push(Sent { at_ms: packet.at_ms + 90, ..packet });
            }
        }
        arrived.sort_by_key(|packet| packet.at_ms);
        prop_assert_eq!(labels(&read(PHONE, &arrived)), labels(&digits));
    }

    #[test]
    fn any_packets_give_whole_presses(
        packets in vec((0..500_u32, any::<bool>(), any::<u32>(), vec(any::<u8>(), 0..14)), 0..30),
        clock_hz: u32,
    ) {
        let mut at_ms = 0;
        let sent = packets.into_iter().map(|(after_ms, marker, timestamp, mut payload)| {
            at_ms += after_ms;
            payload.iter_mut().step_by(4).for_each(|code| *code %= 20);
            Sent { at_ms, marker, timestamp: timestamp >> (at_ms % 32), payload }
        });
        let digits = read(EventFormat { clock_hz, ..PHONE }, &Vec::from_iter(sent));
        // 16 is the hook flash.
        prop_assert!(digits.iter().all(|digit| digit.code <= 16));
    }
}

/// The packets of a digit of 100 ms, of which the last three are ends: marker, timestamp, payload.
fn seven_packets(code: u8, timestamp: impl Fn(u32) -> u32) -> Vec<(bool, u32, [u8; 4])> {
    let packet = |nth: u32| {
        let [high, low] = u16::try_from(nth.min(5) * 160).unwrap().to_be_bytes();
        (nth == 1, timestamp(nth - 1), [code, if nth < 5 { 0x0a } else { 0x8a }, high, low])
    };
    (1..=7).map(packet).collect()
}

/// The digits in numbered packets that arrive 20 ms apart, in the order of these indexes.
fn read_in_order(
    packets: &[(bool, u32, [u8; 4])],
    order: impl IntoIterator<Item = u16>,
) -> Vec<Digit> {
    let (mut reader, mut now, mut digits) = (EventReader::new(8_000), Instant::now(), Vec::new());
    for sequence in order {
        let (marker, timestamp, payload) = packets[usize::from(sequence)];
        let header = Header { marker, sequence, timestamp, ..Header::default() };
        now += ms(20);
        let note = |key| digits.extend(if let DtmfEvent::Up(up) = key { Some(up) } else { None });
        reader.read(now, header, &payload, note).unwrap();
    }
    digits
}

#[test]
fn a_timestamp_that_runs_on_within_a_digit_gives_one_digit_whichever_packet_is_lost() {
    let packets = [0, 1_600].map(|began| seven_packets(7, |nth| began + nth * 160)).concat();
    for lost in 0..=14 {
        let order = (0..14).filter(|index| *index != lost);
        assert_eq!(read_in_order(&packets, order), [digit('7', 100); 2], "{lost}");
    }
}

#[test]
fn digits_that_share_a_timestamp_are_read_once_each() {
    let packets = [4, 5, 5].map(|code| seven_packets(code, |_| 800)).concat();
    assert_eq!(labels(&read_in_order(&packets, 0..21)), "455");
    let late_end = (0..6).chain([7, 6]).chain(8..21);
    assert_eq!(labels(&read_in_order(&packets, late_end)), "455");
    let without_marker = (0..21).filter(|index| *index != 14);
    assert_eq!(labels(&read_in_order(&packets, without_marker)), "455");
}

#[test]
fn an_end_packet_alone_is_a_digit() {
    let packets = [0, 1_120].map(|began| seven_packets(1, |_| began)).concat();
    assert_eq!(labels(&read_in_order(&packets, [4, 11])), "11");
}
