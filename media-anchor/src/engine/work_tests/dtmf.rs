//! DTMF interworking between RFC 4733 events, in-band tones and signalling.

use media_types::{DtmfForm, DtmfUse, PlayMode};

use super::*;

/// The tones of the digit 5.
pub(super) const FIVE_HZ: [f64; 2] = [770.0, 1_336.0];

pub(super) fn with(form: DtmfForm, dtmf_use: DtmfUse) -> Processing {
    let events = (form == DtmfForm::Events).then_some(EVENTS);
    Processing { dtmf_form: form, dtmf_use, events, ..speaking(PCMA) }
}

fn passing(form: DtmfForm) -> Processing {
    with(form, DtmfUse::Pass)
}

impl Call {
    /// The endpoint presses 5 for 100 ms, as events in place of its audio. The last `lost` of the
    /// seven packets do not arrive.
    pub(super) fn press_event(&mut self, side: Side, format: EventFormat, lost: u32) {
        let mut talker = self.talkers[slot(side)].take().unwrap();
        let timestamp = talker.header.timestamp;
        for nth in 1..=7 {
            let (marker, payload_type) = (nth == 1, format.payload_type);
            let header = Header { marker, payload_type, timestamp, ..talker.advance() };
            let duration = u16::try_from(nth.min(5) * format.clock_hz / 50).unwrap().to_be_bytes();
            let payload = [5, if nth >= 5 { 0x8a } else { 0x0a }, duration[0], duration[1]];
            if nth + lost <= 7 {
                self.transmit(side, rtp::build(header, &payload));
            }
            self.run(20);
        }
        self.talkers[slot(side)] = Some(talker);
    }

    /// The endpoint presses 5 for 100 ms, as tones.
    pub(super) fn press_tones(&mut self, side: Side) {
        let speech = std::mem::replace(&mut self.talker(side).hz, FIVE_HZ.into());
        self.run(100);
        self.talker(side).hz = speech;
    }

    pub(super) fn send_digit(&mut self, side: Side, key: char) {
        let digit = Digit::new(key, 100).unwrap();
        self.bench.command(Command::Digit { id: self.bench.id(), stream: 0, side, digit });
        self.collect();
    }

    pub(super) fn reported(&mut self) -> Vec<(Side, char)> {
        self.events(|event| match event {
            Event::Digit { side, digit, .. } => Some((*side, digit.key())),
            _ => None,
        })
    }
}

/// The code and the duration of each event in the packets that has ended.
pub(super) fn events(packets: &[Vec<u8>], format: EventFormat) -> Vec<(u8, u16)> {
    let mut ended = Vec::new();
    for (header, payload) in packets.iter().map(|packet| Header::split(packet).unwrap()) {
        if header.payload_type == format.payload_type && payload[1] & 0x80 != 0 {
            ended.push((
                header.timestamp,
                payload[0],
                u16::from_be_bytes([payload[2], payload[3]]),
            ));
        }
    }
    ended.dedup();
    ended.into_iter().map(|(_, code, duration)| (code, duration)).collect()
}

/// For how many milliseconds the packets have the tones of the digit 5, even faintly.
pub(super) fn five_ms(packets: &[Vec<u8>]) -> usize {
    let [low, high] = FIVE_HZ.map(|hz| shares(&decoded(packets, PCMA), hz));
    low.into_iter().zip(high).filter(|(low, high)| *low > 0.05 && *high > 0.05).count() * 20
}

/// Checks that the packets have one source, whose numbers and times never go back.
#[track_caller]
fn assert_one_source(packets: &[Vec<u8>], gap_max: u16) {
    for pair in headers(packets).windows(2) {
        assert_eq!(pair[0].ssrc, pair[1].ssrc);
        let step = pair[1].sequence.wrapping_sub(pair[0].sequence);
        assert!((1..=gap_max + 1).contains(&step), "{pair:?}");
        assert!(pair[1].timestamp >= pair[0].timestamp, "{pair:?}");
    }
}

#[test]
fn events_for_an_endpoint_with_sip_info_are_removed_and_reported_once() {
    let mut call = Call::talking(passing(DtmfForm::Events), passing(DtmfForm::Signalled));
    call.run(100);
    call.press_event(Side::A, EVENTS, 0);
    call.run(500);
    let digits = call.events(|event| match event {
        Event::Digit { side, digit, .. } => Some((*side, *digit)),
        _ => None,
    });
    assert_eq!(digits, [(Side::A, Digit::new('5', 100).unwrap())]);
    let heard = call.heard(Side::B);
    assert!(headers(&heard).iter().all(|header| header.payload_type == 8));
    assert_one_source(&heard, 0);
    assert!(call.stays(UserspaceReason::Dtmf));
    assert_eq!(call.services.totals().digits, 1);
}

#[test]
fn a_digit_whose_end_is_lost_is_reported_after_a_timeout() {
    let mut call = Call::talking(passing(DtmfForm::Events), passing(DtmfForm::Signalled));
    call.press_event(Side::A, EVENTS, 3);
    call.talkers = [None, None];
    assert_eq!(call.reported(), []);
    call.run(1_000);
    assert_eq!(call.reported(), [(Side::A, '5')]);
}

#[test]
fn rfc4733_2_1_digits_from_signalling_join_the_source_of_the_audio() {
    let mut call = Call::talking(passing(DtmfForm::Signalled), passing(DtmfForm::Events));
    call.run(100);
    "1#1".chars().for_each(|key| call.send_digit(Side::B, key));
    call.run(1_000);
    let heard = call.heard(Side::B);
    assert_eq!(events(&heard, EVENTS), [(1, 800), (11, 800), (1, 800)]);
    assert_one_source(&heard, 0);
    assert!(tone_ms(&heard, PCMA, 440.0) >= 560, "the audio goes on");
}

#[test]
fn a_stream_leaves_the_kernel_for_a_digit_and_returns() {
    let mut call = Call::talking(speaking(PCMA), speaking(PCMA));
    call.run(500);
    call.send_digit(Side::B, '9');
    assert!(call.kernel.iter().all(Option::is_none));
    call.run(1_000);
    assert!(call.is_in_kernel());
    let heard = call.heard(Side::B);
    assert_eq!(events(&heard, EVENTS), [(9, 800)]);
    assert_one_source(&heard, 0);
}

#[test]
fn a_source_whose_numbers_were_shifted_returns_to_the_kernel() {
    let mut call = Call::talking(speaking(PCMA), speaking(PCMA));
    call.run(100);
    call.send_digit(Side::B, '9');
    call.run(20);
    // The endpoint sends nothing during silence, so no packet of it makes room for the digit.
    let mut talker = call.talkers[0].take().unwrap();
    call.run(1_000);
    talker.header.timestamp += 8_000;
    call.talkers[0] = Some(talker);
    call.run(1_000);
    assert!(call.is_in_kernel());
    assert_one_source(&call.heard(Side::B), 0);
}

#[test]
fn a_digit_for_an_endpoint_that_hears_nobody_has_a_source_of_its_own() {
    let mut call = Call::new(KernelStats::Packets);
    call.process(Side::A, speaking(PCMA));
    call.send_digit(Side::A, '*');
    call.run(500);
    let heard = call.heard(Side::A);
    assert_eq!(events(&heard, EVENTS), [(10, 800)]);
    assert_one_source(&heard, 0);
}

#[test]
fn digits_beyond_the_queue_or_without_a_format_are_counted() {
    let mut call = Call::talking(passing(DtmfForm::Signalled), passing(DtmfForm::Events));
    call.run(20);
    (0..40).for_each(|_| call.send_digit(Side::B, '2'));
    call.send_digit(Side::A, '2');
    call.run(6_000);
    assert_eq!(events(&call.heard(Side::B), EVENTS).len(), 32);
    assert_eq!(call.services.totals().digits_dropped, 9);
}

#[test]
fn events_become_tones_and_tones_become_events() {
    let mut call = Call::talking(passing(DtmfForm::Events), passing(DtmfForm::Inband));
    call.run(100);
    call.press_event(Side::A, EVENTS, 0);
    call.run(300);
    let heard = call.heard(Side::B);
    assert!((80..=120).contains(&five_ms(&heard)), "{}", five_ms(&heard));
    assert!(headers(&heard).iter().all(|header| header.payload_type == 8));
    assert_one_source(&heard, 0);

    call.press_tones(Side::B);
    call.run(500);
    let heard = call.heard(Side::A);
    let [(5, duration)] = events(&heard, EVENTS)[..] else { panic!("one key") };
    assert!((640..=1_120).contains(&duration), "{duration}");
    assert_eq!(five_ms(&heard), 0, "the endpoint would count two keys");
    assert_one_source(&heard, 0);
    assert_eq!(call.reported(), []);
}

#[test]
fn tones_are_reported_for_sip_info_and_written_from_it() {
    let mut call = Call::talking(passing(DtmfForm::Inband), passing(DtmfForm::Signalled));
    call.run(100);
    call.press_tones(Side::A);
    call.send_digit(Side::A, '5');
    call.run(500);
    assert_eq!(call.reported(), [(Side::A, '5')]);
    assert_eq!(five_ms(&call.heard(Side::B)), 0);
    assert_eq!(five_ms(&call.heard(Side::A)), 100);
}

#[test]
fn reported_digits_reach_the_other_side_and_collected_ones_do_not() {
    for (dtmf_use, passes) in [(DtmfUse::Report, true), (DtmfUse::Collect, false)] {
        for form in [DtmfForm::Events, DtmfForm::Inband] {
            let mut call = Call::talking(with(form, dtmf_use), passing(form));
            call.run(100);
            match form {
                DtmfForm::Events => call.press_event(Side::A, EVENTS, 0),
                _ => call.press_tones(Side::A),
            }
            call.run(300);
            assert_eq!(call.reported(), [(Side::A, '5')], "{dtmf_use:?} {form:?}");
            let heard = call.heard(Side::B);
            let has_key = !events(&heard, EVENTS).is_empty() || five_ms(&heard) > 0;
            assert_eq!(has_key, passes, "{dtmf_use:?} {form:?}");
            call.process(Side::A, passing(form));
            call.run(1_500);
            assert!(call.is_in_kernel());
            assert_one_source(&[heard, call.heard(Side::B)].concat(), 0);
        }
    }
}

#[test]
fn the_rest_of_a_collected_digit_is_not_passed_on_when_collecting_ends() {
    let mut call = Call::talking(with(DtmfForm::Events, DtmfUse::Collect), speaking(PCMA));
    call.run(100);
    let timestamp = call.talker(Side::A).header.timestamp;
    let end = |call: &mut Call| {
        let header = Header { payload_type: 101, timestamp, ..call.talker(Side::A).advance() };
        call.send(Side::A, &rtp::build(header, &[5, 0x8a, 3, 0x20]));
    };
    end(&mut call);
    assert_eq!(call.reported(), [(Side::A, '5')]);
    // Signalling has its last digit before the endpoint has retransmitted that digit's end packet.
    call.process(Side::A, speaking(PCMA));
    end(&mut call);
    call.run(1_500);
    assert_eq!(events(&call.heard(Side::B), EVENTS), []);
    assert!(call.is_in_kernel());
}

#[test]
fn an_endpoint_that_sends_events_beside_sip_info_keeps_its_collected_digits_secret() {
    let both = Processing { events: Some(EVENTS), ..with(DtmfForm::Signalled, DtmfUse::Collect) };
    let mut call = Call::talking(both, passing(DtmfForm::Signalled));
    call.run(500);
    call.press_event(Side::A, EVENTS, 0);
    assert_eq!((events(&call.heard(Side::B), EVENTS), call.reported()), (vec![], vec![]));
}

#[test]
fn events_of_a_transcoded_stream_follow_the_clock_of_its_audio() {
    let mut call = Call::talking(transcoding(OPUS, PCMA), transcoding(PCMA, OPUS));
    let browser = speaking(OPUS).events.unwrap();
    call.run(100);
    call.press_event(Side::A, browser, 0);
    call.press_event(Side::B, EVENTS, 0);
    call.run(100);
    for (side, format, ticks) in [(Side::A, browser, 960), (Side::B, EVENTS, 160)] {
        let heard = call.heard(side);
        assert_eq!(events(&heard, format), [(5, ticks * 5)]);
        assert_one_source(&heard, 0);
        let headers = headers(&heard);
        let first = headers.iter().position(|h| h.payload_type == format.payload_type).unwrap();
        assert_continuous(&headers[..=first], ticks.into());
    }
}

#[test]
fn events_get_the_clock_and_payload_type_of_the_other_side_without_transcoding() {
    for format in [speaking(OPUS).events.unwrap(), EventFormat { payload_type: 96, ..EVENTS }] {
        let a = Processing { events: Some(format), ..speaking(OPUS) };
        let mut call = Call::talking(a, Processing { events: Some(EVENTS), ..speaking(OPUS) });
        call.run(500);
        call.press_event(Side::A, format, 0);
        call.press_event(Side::B, EVENTS, 0);
        assert_eq!(events(&call.heard(Side::B), EVENTS), [(5, 800)]);
        let ticks = u16::try_from(format.clock_hz / 10).unwrap();
        assert_eq!(events(&call.heard(Side::A), format), [(5, ticks)]);
        assert!(call.stays(UserspaceReason::Dtmf));
    }
}

#[test]
fn a_session_that_closes_ends_its_events_first() {
    let mut call = Call::talking(passing(DtmfForm::Signalled), passing(DtmfForm::Events));
    call.run(100);
    "77#".chars().for_each(|key| call.send_digit(Side::B, key));
    call.run(30);
    call.bench.command(Command::Close { id: call.bench.id() });
    call.collect();
    assert_eq!(events(&call.heard(Side::B), EVENTS), [(7, 800), (7, 800), (11, 800)]);
}

#[test]
fn a_digit_of_the_other_side_passes_beside_an_announcement() {
    let mut call = Call::talking(speaking(PCMA), speaking(PCMA));
    call.run(500);
    call.heard(Side::B);
    call.process(Side::B, call.playing(PCMA, "beep", PlayMode::Replace, false));
    call.run(100);
    call.press_event(Side::A, EVENTS, 0);
    call.run(300);
    let heard = call.heard(Side::B);
    assert_eq!((events(&heard, EVENTS), tone_ms(&heard, PCMA, 1_000.0)), (vec![(5, 800)], 400));
}

#[test]
fn digits_are_collected_from_a_caller_without_another_side() {
    let mut call = Call::unsignalled(KernelStats::Packets);
    call.bench.command(Command::Open { id: call.bench.id(), shard: 3, timeout: None });
    call.process(Side::A, with(DtmfForm::Events, DtmfUse::Collect));
    call.bench.bind_by(Side::A, tests::local(Side::A), 10);
    call.bench.signal(Side::A, &remote(endpoint(Side::A), Latch::Auto));
    call.talk(Side::A, PCMA);
    call.press_event(Side::A, EVENTS, 0);
    assert_eq!(call.reported(), [(Side::A, '5')]);
}

#[test]
fn a_digit_is_noticed_once_for_the_ladder_whether_it_passes_or_is_converted() {
    use DtmfForm::{Events, Inband, Signalled};
    for (from, to) in [(Events, Events), (Events, Signalled), (Events, Inband), (Inband, Events)] {
        let mut call = Call::talking(passing(from), passing(to));
        call.run(100);
        match from {
            Inband => call.press_tones(Side::A),
            Events | Signalled => call.press_event(Side::A, EVENTS, 0),
        }
        call.run(500);
        let seen = call.events(|event| match event {
            Event::DtmfSeen { side, .. } => Some(*side),
            _ => None,
        });
        assert_eq!(seen, [Side::A], "{from:?} to {to:?}");
    }
}
