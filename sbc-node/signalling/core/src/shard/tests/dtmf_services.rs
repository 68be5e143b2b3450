//! DTMF between RFC 4733 events, SIP INFO, in-band tones and applications.

use std::time::Duration;

use media_types::{DtmfForm, DtmfUse};

use super::audio::*;
use super::basic::*;
use super::prepaid::{pending_ends, readopt};
use super::session::hang_up;
use super::world::*;
use crate::contract::{
    AdoptMode, AudioEventKind, Control, DtmfDigits, EndedBy, GatherEnd, Input, MediaReport,
    Obstacle, Prompt, ShardCore,
};
use crate::media::{Digit, Side};
use crate::routing::{AudioPolicy, DtmfMode};

/// A call whose sides offer and answer telephone-event if they can.
fn up(of_a: DtmfMode, of_b: DtmfMode) -> (World, UpCall) {
    let policy = |dtmf| AudioPolicy { dtmf, ..AudioPolicy::default() };
    let mut w = with_audio(policy(of_a), policy(of_b)).begin();
    let invite = offer(&mut w, &audio(Who::A, "8 101", EVENTS));
    let answered = audio(Who::B, &formats(&invite), EVENTS);
    let call = answer(&mut w, invite, &answered);
    (w, call)
}

fn forms(w: &World) -> [DtmfForm; 2] {
    Side::BOTH.map(|side| processing(w, side).dtmf_form)
}

fn press(w: &mut World, side: Side, keys: &str) {
    for key in keys.chars() {
        report(w, MediaReport::Digit { side, digit: Digit::new(key, 120).unwrap() });
    }
}

fn info(key: char) -> String {
    format!("Content-Type: application/dtmf-relay\n\nSignal={key}\nDuration=200\n")
}

fn prompt(w: &mut World, prompt: Prompt) -> Result<(), Obstacle> {
    w.control(call_id(w), &Control::Prompt(Side::A, prompt))
}

fn gather(count: usize, sound: Option<&str>) -> Prompt {
    let timeout = Duration::from_secs(5);
    Prompt::Gather { sound: sound.map(Into::into), count, end_key: Some('#'), timeout }
}

fn gathered(w: &mut World) -> Vec<(String, GatherEnd)> {
    let results = w.audio.drain(..).filter_map(|event| match event.what {
        AudioEventKind::Gathered { keys, end } => Some((keys.0, end)),
        _ => None,
    });
    results.collect()
}

#[test]
fn each_side_gets_the_form_of_its_trunk() {
    use DtmfForm::{Events, Inband, Signalled};
    let modes = [
        (DtmfMode::Auto, Events),
        (DtmfMode::Rfc4733, Events),
        (DtmfMode::Info, Signalled),
        (DtmfMode::Inband, Inband),
    ];
    for ((of_a, a), (of_b, b)) in modes.into_iter().flat_map(|a| modes.map(|b| (a, b))) {
        let (w, call) = up(of_a, of_b);
        assert_eq!(forms(&w), [a, b], "{of_a:?} to {of_b:?}");
        assert_eq!(formats(&call.invite), if b == Events { "8 101" } else { "8" });
        assert_eq!(formats(&call.ok), if a == Events { "8 101" } else { "8" });
    }
}

#[test]
fn a_trunk_that_wants_events_gets_them_from_a_caller_without() {
    let of_b = AudioPolicy { dtmf: DtmfMode::Rfc4733, ..AudioPolicy::default() };
    for (codec, form) in [("8", DtmfForm::Inband), ("18", DtmfForm::Signalled)] {
        let mut w = with_audio(AudioPolicy::default(), of_b.clone()).begin();
        let invite = offer(&mut w, &audio(Who::A, codec, ""));
        assert_eq!(formats(&invite), format!("{codec} 101"));
        let call = answer(&mut w, invite, &audio(Who::B, &format!("{codec} 101"), EVENTS));
        assert_eq!(formats(&call.ok), codec);
        assert_eq!(forms(&w), [form, DtmfForm::Events]);
        w.a_sends(&call.ok, "INFO", 102, &info('7'));
        w.expect(Who::A, "200");
        assert_eq!(w.anchor.keys(), [(Side::B, '7')]);
    }
}

#[test]
fn events_become_one_info_after_the_other_and_info_becomes_events() {
    let (mut w, call) = up(DtmfMode::Auto, DtmfMode::Info);
    press(&mut w, Side::A, "1#");
    for key in ['1', '#'] {
        let request = w.expect(Who::B, "INFO");
        assert_eq!(body(&request), format!("Signal={key}\nDuration=120\n"));
        w.nothing(Who::B);
        w.answer(Who::B, &request, 200, "", "");
    }
    w.b_sends(&call.invite, "bobtag", "INFO", 1, &info('*'));
    w.expect(Who::B, "200");
    w.nothing(Who::A);
    assert_eq!(w.anchor.keys(), [(Side::A, '*')]);
    assert_eq!(w.audio, [], "no application has asked for DTMF");
    hang_up(&mut w, &call);
}

#[test]
fn a_dtmf_digit_in_two_forms_counts_once_and_a_repeated_digit_twice() {
    let (mut w, call) = up(DtmfMode::Auto, DtmfMode::Info);
    for seq in [102, 103] {
        press(&mut w, Side::A, "5");
        let request = w.expect(Who::B, "INFO");
        w.answer(Who::B, &request, 200, "", "");
        w.a_sends(&call.ok, "INFO", seq, &info('5'));
        w.expect(Who::A, "200");
        w.nothing(Who::B);
    }
}

#[test]
fn without_a_setting_info_crosses_as_it_is() {
    let (mut w, call) = up(DtmfMode::Auto, DtmfMode::Auto);
    w.a_sends(&call.ok, "INFO", 102, &info('5'));
    assert_eq!(body(&w.expect(Who::B, "INFO")), "Signal=5\nDuration=200\n");
    assert_eq!(w.anchor.keys(), []);
}

#[test]
fn dtmf_for_a_side_that_does_not_answer_is_bounded() {
    let (mut w, _) = up(DtmfMode::Auto, DtmfMode::Info);
    press(&mut w, Side::A, &"1".repeat(100));
    assert_eq!(w.core.stats().digits_dropped, 35);
}

#[test]
fn gathered_dtmf_reaches_the_application_alone() {
    let (mut w, call) = up(DtmfMode::Auto, DtmfMode::Info);
    assert_eq!(prompt(&mut w, gather(4, Some("pin"))), Ok(()));
    assert_eq!(processing(&w, Side::A).dtmf_use, DtmfUse::Collect);
    w.ms(20_000);
    assert_eq!(gathered(&mut w), [], "the time does not run during the prompt");
    press(&mut w, Side::A, "12");
    assert_eq!(processing(&w, Side::A).play, None, "a digit ends the prompt");
    w.a_sends(&call.ok, "INFO", 102, &info('3'));
    w.expect(Who::A, "200");
    press(&mut w, Side::A, "4");
    assert!(!format!("{:?}", w.audio).contains("1234"));
    assert_eq!(gathered(&mut w), [("1234".into(), GatherEnd::Complete)]);
    w.nothing(Who::B);
    assert_eq!(processing(&w, Side::A).dtmf_use, DtmfUse::Pass);
    hang_up(&mut w, &call);
}

#[test]
fn every_collection_has_one_end() {
    let (mut w, call) = up(DtmfMode::Auto, DtmfMode::Auto);
    assert_eq!(prompt(&mut w, gather(4, None)), Ok(()));
    press(&mut w, Side::A, "1#");
    assert_eq!(prompt(&mut w, gather(4, Some("pin"))), Ok(()));
    let began_ms = processing(&w, Side::A).play.unwrap().began_ms;
    report(&mut w, MediaReport::Played { side: Side::A, began_ms });
    w.ms(5_000);
    assert_eq!(prompt(&mut w, gather(4, None)), Ok(()));
    assert_eq!(prompt(&mut w, Prompt::Stop), Ok(()));
    assert_eq!(prompt(&mut w, gather(4, None)), Ok(()));
    press(&mut w, Side::A, "9");
    hang_up(&mut w, &call);
    let ends = [
        ("1".into(), GatherEnd::EndKey),
        (String::new(), GatherEnd::Timeout),
        (String::new(), GatherEnd::Stopped),
        ("9".into(), GatherEnd::Interrupted),
    ];
    assert_eq!(gathered(&mut w), ends);
}

#[test]
fn an_application_listens_and_sends_also_on_the_next_node() {
    let (mut w, _) = up(DtmfMode::Auto, DtmfMode::Auto);
    assert_eq!(prompt(&mut w, Prompt::Listen), Ok(()));
    assert_eq!(prompt(&mut w, gather(4, None)), Ok(()));
    let record = w.records.last().unwrap().clone();
    let mut w = Settings { seed: 2, ..Settings::new() }.begin();
    w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
    assert_eq!(gathered(&mut w), [(String::new(), GatherEnd::Interrupted)]);
    assert_eq!(processing(&w, Side::A).dtmf_use, DtmfUse::Report);
    press(&mut w, Side::A, "8");
    assert_eq!(w.audio[0].what, AudioEventKind::Digit(Digit::new('8', 120).unwrap()));
    assert_eq!(prompt(&mut w, Prompt::Send(DtmfDigits("1x".into()))), Err(Obstacle::Keys));
    assert_eq!(prompt(&mut w, Prompt::Send(DtmfDigits("1a".into()))), Ok(()));
    assert_eq!(w.anchor.keys(), [(Side::A, '1'), (Side::A, 'A')]);
}

#[test]
fn audio_that_the_sbc_cannot_read_is_named() {
    let ilbc = "a=rtpmap:97 iLBC/8000\n";
    for (formats, of_a, of_b) in [("97", ilbc, ilbc), ("8", KEY, &KEY.replace("d0Rm", "AAAA"))] {
        let mut w = World::new();
        let invite = offer(&mut w, &audio(Who::A, formats, of_a));
        answer(&mut w, invite, &audio(Who::B, formats, of_b));
        assert_eq!(prompt(&mut w, Prompt::Listen), Err(Obstacle::Unreadable));
    }
}

/// B sends DTMF digits by INFO and hangs up at once.
pub(super) fn b_dials_and_hangs_up(w: &mut World, call: &UpCall, keys: &str) {
    for (seq, key) in (1..).zip(keys.chars()) {
        w.b_sends(&call.invite, "bobtag", "INFO", seq, &info(key));
        w.expect(Who::B, "200");
    }
    w.b_sends(&call.invite, "bobtag", "BYE", 100, "Reason: Q.850;cause=16\n");
    w.expect(Who::B, "200");
}

#[test]
fn a_bye_waits_until_the_relay_has_written_the_digits_before_it() {
    for form in [DtmfMode::Rfc4733, DtmfMode::Inband] {
        let (mut w, call) = up(form, DtmfMode::Info);
        b_dials_and_hangs_up(&mut w, &call, "12345");
        w.ms(1_300);
        w.nothing(Who::A);
        assert_eq!((w.anchor.keys().len(), w.anchor.sessions.len()), (5, 1));
        assert_eq!(prompt(&mut w, Prompt::Listen), Err(Obstacle::NotUp));
        w.until(Who::A);
        let bye = w.expect(Who::A, "BYE");
        assert_eq!(bye.header(crate::sip::HeaderName::Reason), Some("Q.850;cause=16"));
        w.answer(Who::A, &bye, 200, "", "");
        w.nothing(Who::B);
        assert_eq!(w.cdrs[0].ended_by, EndedBy::Callee);
        assert_eq!(Some(w.cdrs[0].ended_ms), w.cdrs[0].answered_ms, "the wait is not billed");
        w.assert_clean();
    }
}

#[test]
fn the_end_of_a_call_is_pending_for_its_charging_while_its_bye_waits() {
    let (mut w, call) = up(DtmfMode::Rfc4733, DtmfMode::Info);
    let id = readopt(&mut w, call.ok.call_id().unwrap());
    b_dials_and_hangs_up(&mut w, &call, "12345");
    assert_eq!(pending_ends(&mut w, id), [true]);
}

#[test]
fn a_bye_waits_for_the_infos_before_it_but_not_for_ever() {
    for answers in [true, false] {
        let (mut w, call) = up(DtmfMode::Auto, DtmfMode::Info);
        press(&mut w, Side::A, "123");
        w.a_sends(&call.ok, "BYE", 102, "");
        w.expect(Who::A, "200");
        if answers {
            for key in ['1', '2', '3'] {
                let request = w.expect(Who::B, "INFO");
                assert!(body(&request).starts_with(&format!("Signal={key}")));
                w.nothing(Who::B);
                w.answer(Who::B, &request, 200, "", "");
            }
            w.expect(Who::B, "BYE");
        } else {
            w.ms(10_100);
        }
        assert_eq!(w.cdrs[0].ended_by, EndedBy::Caller);
    }
}

#[test]
fn a_request_of_the_other_side_ends_the_wait_for_digits() {
    for (method, status) in [("BYE", "200"), ("INVITE", "481")] {
        let (mut w, call) = up(DtmfMode::Auto, DtmfMode::Info);
        b_dials_and_hangs_up(&mut w, &call, "1");
        w.a_sends(&call.ok, method, 102, "");
        w.expect(Who::A, "BYE");
        w.expect(Who::A, status);
        w.nothing(Who::B);
        assert_eq!(w.cdrs[0].ended_by, EndedBy::Callee);
    }
}
