//! No part of a collected digit leaves, and no other digit is lost.

use media_types::{DtmfForm, DtmfUse, PayloadMapping, RecorderCopy, RecordingFile, Tap};

use super::dtmf::{FIVE_HZ, events};
use super::*;

/// A call whose side A goes to a file and a recorder, and has its digits collected.
struct Gathering {
    call: Call,
    format: AudioFormat,
    passing: Processing,
}

impl Gathering {
    fn new(format: AudioFormat, dtmf_form: DtmfForm) -> Gathering {
        let b = Processing { dtmf_form, ..speaking(format) };
        let same = PayloadMapping { from: format.payload_type, to: format.payload_type };
        let accepted = [same].into_iter().collect();
        let copy = RecorderCopy { stream: 8, accepted, transcode_to: None, events: b.events };
        let file = Some(RecordingFile { name: "a".into(), paused: false });
        let tap = Tap { file, copies: [copy].into_iter().collect() };
        let passing = Processing { tap, ..b.clone() };
        let mut call =
            Call::talking(Processing { dtmf_use: DtmfUse::Collect, ..passing.clone() }, b);
        call.add_recorder();
        Gathering { call, format, passing }
    }

    fn events(&self) -> EventFormat {
        self.passing.events.unwrap()
    }

    fn tones(&mut self, ms: u64) {
        let speech = std::mem::replace(&mut self.call.talker(Side::A).hz, FIVE_HZ.into());
        self.call.run(ms);
        self.call.talker(Side::A).hz = speech;
    }

    /// Sends one packet of the digit 5 beside the audio.
    fn report(&mut self, timestamp: u32, marker: bool, is_end: bool, ms: u32) {
        let EventFormat { payload_type, clock_hz } = self.events();
        let next = &mut self.call.talker(Side::A).header;
        let header = Header { marker, payload_type, timestamp, ..*next };
        next.sequence = next.sequence.wrapping_add(1);
        let [high, low] = u16::try_from(ms * clock_hz / 1_000).unwrap().to_be_bytes();
        let flags = if is_end { 0x8a } else { 0x0a };
        self.call.send(Side::A, &rtp::build(header, &[5, flags, high, low]));
    }

    fn stop(&mut self) {
        self.call.process(Side::A, self.passing.clone());
    }

    /// The packets of A that the other side, the recorder and the file have got.
    fn outputs(&mut self) -> [Vec<Vec<u8>>; 3] {
        [self.call.heard(Side::B), self.call.copies(), self.call.commands().1]
    }

    /// Checks that nothing has a trace of the digit, and everything has some speech.
    #[track_caller]
    fn assert_secret(&mut self, speech_ms: usize, case: &str) {
        for (nth, packets) in self.outputs().into_iter().enumerate() {
            let is_event = |header: &Header| header.payload_type == self.events().payload_type;
            assert!(!headers(&packets).iter().any(is_event), "{case}: an event in output {nth}");
            let samples = decoded(&packets, self.format);
            let [low, high] = FIVE_HZ.map(|hz| shares(&samples, hz));
            let has_tones = low.iter().zip(&high).any(|(low, high)| low.min(*high) > 0.05);
            assert!(!has_tones, "{case}: tones in output {nth}");
            let heard_ms = tone_ms(&packets, self.format, 440.0);
            assert!(heard_ms >= speech_ms, "{case}: {heard_ms} ms of speech in output {nth}");
        }
    }
}

#[test]
fn tones_before_and_after_events_are_secret_in_every_codec() {
    for format in [PCMU, G722, G729, OPUS] {
        for (before_ms, after_ms) in [(20, 0), (60, 20), (200, 100)] {
            let mut pin = Gathering::new(format, DtmfForm::Events);
            pin.call.run(400);
            pin.tones(before_ms);
            pin.call.press_event(Side::A, pin.events(), 0);
            pin.stop();
            pin.tones(after_ms);
            pin.call.run(400);
            assert_eq!(pin.call.reported(), [(Side::A, '5')]);
            pin.assert_secret(440, &format!("{format:?} {before_ms} {after_ms}"));
        }
    }
}

#[test]
fn digits_stay_secret_and_count_once_on_a_faulty_network() {
    for seed in 0..20 {
        for form in [DtmfForm::Events, DtmfForm::Inband] {
            let mut pin = Gathering::new(PCMA, form);
            pin.call = pin.call.on_usual_network(seed);
            for _ in 0..4 {
                pin.call.run(400);
                pin.tones(if form == DtmfForm::Events { 40 } else { 140 });
                if form == DtmfForm::Events {
                    pin.call.press_event(Side::A, EVENTS, 0);
                }
            }
            pin.call.run(400);
            assert_eq!(pin.call.reported(), [(Side::A, '5'); 4], "{form:?} {seed}");
            pin.assert_secret(1_200, &format!("{form:?} {seed}"));
        }
    }
}

#[test]
fn repeated_and_late_packets_of_the_last_digits_are_secret_after_the_collection() {
    let mut pin = Gathering::new(PCMA, DtmfForm::Events);
    pin.call.run(400);
    let first = pin.call.talker(Side::A).header.timestamp;
    pin.report(first, false, true, 60);
    pin.call.run(100);
    pin.report(first + 800, false, true, 60);
    pin.stop();
    for timestamp in [first + 800, first, first - 800, first + 800] {
        pin.call.run(400);
        pin.report(timestamp, false, true, 60);
    }
    assert_eq!(pin.call.reported().len(), 2);
    pin.assert_secret(1_500, "late");
}

#[test]
fn tones_and_events_that_follow_their_sip_info_are_secret() {
    let mut pin = Gathering::new(PCMA, DtmfForm::Signalled);
    pin.call.run(400);
    pin.stop();
    pin.call.run(40);
    pin.tones(300);
    pin.call.run(400);
    pin.assert_secret(600, "tones");
    let mut pin = Gathering::new(PCMA, DtmfForm::Signalled);
    pin.call.run(400);
    pin.stop();
    pin.call.press_event(Side::A, EVENTS, 0);
    pin.assert_secret(300, "events");
}

#[test]
fn the_digit_after_a_pin_passes_whole() {
    let mut pin = Gathering::new(PCMA, DtmfForm::Events);
    pin.call.press_event(Side::A, EVENTS, 0);
    pin.stop();
    pin.call.press_event(Side::A, EVENTS, 0);
    let [heard, copied, _] = pin.outputs();
    assert_eq!((heard.len(), events(&heard, EVENTS)), (7, vec![(5, 800)]));
    assert_eq!((copied.len(), pin.call.reported().len()), (7, 1));

    let mut pin = Gathering::new(PCMA, DtmfForm::Inband);
    pin.tones(100);
    pin.call.run(60);
    pin.stop();
    pin.tones(100);
    pin.call.run(100);
    assert_eq!((dtmf::five_ms(&pin.call.heard(Side::B)), pin.call.reported().len()), (100, 1));
}

#[test]
fn a_digit_that_went_down_before_the_collection_is_not_part_of_it() {
    let mut pin = Gathering::new(PCMA, DtmfForm::Events);
    let timestamp = pin.call.talker(Side::A).header.timestamp;
    for (is_end, ms) in [(false, 80), (true, 100), (true, 100), (true, 100)] {
        pin.report(timestamp, false, is_end, ms);
        pin.call.run(100);
    }
    assert_eq!(events(&pin.call.heard(Side::B), EVENTS), [(5, 800)]);
    assert_eq!(pin.call.reported(), []);
}

#[test]
fn a_tone_after_which_the_sender_is_silent_is_collected() {
    let mut pin = Gathering::new(PCMA, DtmfForm::Inband);
    pin.tones(100);
    pin.call.talkers[0] = None;
    pin.call.run(400);
    assert_eq!(pin.call.reported(), [(Side::A, '5')]);
}

#[test]
fn a_payload_that_the_sbc_cannot_read_is_secret() {
    let mut pin = Gathering::new(PCMA, DtmfForm::Events);
    let header = Header { payload_type: 97, ..pin.call.talker(Side::A).advance() };
    pin.call.send(Side::A, &rtp::build(header, &[5, 0x8a, 3, 0x20]));
    pin.call.run(200);
    assert!(headers(&pin.outputs().concat()).iter().all(|header| header.payload_type == 8));
}
