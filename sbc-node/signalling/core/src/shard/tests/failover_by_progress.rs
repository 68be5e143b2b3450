//! The post-dial timer, a number that has rung in vain, and the CDR of a target whose Contact leads nowhere.

use std::time::Duration;

use super::basic::*;
use super::world::*;
use crate::contract::{AdoptMode, AttemptCause, Input};
use crate::routing::{Field, PostDialLimit, Translation};
use crate::sip::Message;

/// A calls, and the first carrier sends these provisional responses. Returns its INVITE.
fn proceeds(w: &mut World, statuses: &[u16]) -> Message {
    let invite = w.a_calls(&sdp(SDP_A));
    for status in statuses {
        let rest = if *status == 183 { sdp(SDP_B) } else { String::new() };
        w.answer(Who::B, &invite, *status, if *status == 100 { "" } else { "bobtag" }, &rest);
    }
    invite
}

fn final_status(w: &mut World) -> Option<u16> {
    w.all(Who::A).iter().filter_map(Message::status).find(|status| *status >= 200)
}

#[test]
fn a_carrier_that_sends_100_and_nothing_else_is_left_for_the_next() {
    let mut w = World::new();
    let invite = proceeds(&mut w, &[100]);
    w.ms(19_000);
    w.answer(Who::B, &invite, 100, "", "");
    w.nothing(Who::C);
    w.ms(1_100);
    w.expect(Who::B, "CANCEL");
    let second = w.expect(Who::C, "INVITE");
    // The last target has the whole ring time.
    w.answer(Who::C, &second, 100, "", "");
    w.ms(170_000);
    w.nothing(Who::C);
    w.answer(Who::C, &second, 486, "ctag", "");
    assert_eq!(final_status(&mut w), Some(486));
    assert_eq!(w.cdrs[0].attempts[0].cause, Some(AttemptCause::NoProgress));
}

#[test]
fn the_post_dial_timer_ends_with_any_progress_and_can_be_set() {
    let short = PostDialLimit::Always(Duration::from_secs(3));
    for (limit, statuses, is_cancelled) in [
        (short, &[100][..], true),
        (short, &[100, 180], false),
        (short, &[100, 183], false),
        (short, &[182, 100], false),
        (PostDialLimit::Off, &[100], false),
    ] {
        let mut settings = Settings::new();
        settings.one.failover.no_progress = limit;
        settings.two.enabled = false;
        let mut w = settings.begin();
        proceeds(&mut w, statuses);
        w.ms(if is_cancelled { 3_100 } else { 170_000 });
        assert_eq!(final_status(&mut w), is_cancelled.then_some(408), "{limit:?} {statuses:?}");
    }
}

#[test]
fn the_timers_begin_again_for_an_invite_that_is_repeated_after_a_100() {
    let mut w = World::new();
    let first = proceeds(&mut w, &[100]);
    w.answer(Who::B, &first, 422, "bobtag", "Min-SE: 3600\n");
    w.expect(Who::B, "ACK");
    let second = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &second, 180, "bobtag", "");
    w.ms(170_000);
    w.nothing(Who::B);
    w.nothing(Who::C);
}

#[test]
fn a_number_that_has_rung_is_not_rung_again_by_the_next_carrier() {
    // A failure of `None` is the end of the ring time.
    for (progress, after_ms, failure, has_rung) in [
        (180, 181_000, None, true),
        (183, 181_000, None, true),
        (180, 100, Some(408), true),
        (183, 60_000, Some(408), true),
        (180, 100, Some(480), true),
        (180, 4_000, Some(503), true),
        (180, 100, Some(503), false),
        (183, 10_000, Some(503), false),
        (183, 10_000, Some(480), false),
        (100, 100, Some(408), false),
    ] {
        for after_ringing in [false, true] {
            let mut settings = Settings::new();
            settings.one.failover.codes.push(480);
            settings.one.failover.after_ringing = after_ringing;
            let mut w = settings.begin();
            let invite = proceeds(&mut w, &[progress]);
            w.ms(after_ms);
            if let Some(status) = failure {
                w.answer(Who::B, &invite, status, "bobtag", "");
            }
            let goes_on = after_ringing || !has_rung;
            assert_eq!(w.next(Who::C).is_some(), goes_on, "{}", w.ladder);
            assert_eq!(final_status(&mut w).is_none(), goes_on, "{}", w.ladder);
        }
    }
}

#[test]
fn a_trunk_that_translates_the_number_into_another_one_is_tried_after_the_ringing() {
    let any_number = regex::Regex::new("^.*$").unwrap();
    for (replace, is_other) in [("+49171555999", true), ("004930123", false)] {
        let mut settings = Settings::new();
        settings.two.translate_out = vec![Translation {
            fields: vec![Field::RequestUri],
            when: vec![],
            pattern: any_number.clone(),
            replace: replace.into(),
        }];
        let mut w = settings.begin();
        proceeds(&mut w, &[180]);
        w.ms(181_000);
        assert_eq!(w.next(Who::C).is_some(), is_other, "{}", w.ladder);
    }
}

#[test]
fn an_emergency_number_is_rung_again() {
    let mut settings = Settings::new();
    settings.admission.emergency = vec!["+4930123".into()];
    let mut w = settings.begin();
    let invite = proceeds(&mut w, &[180]);
    w.ms(4_000);
    w.answer(Who::B, &invite, 503, "bobtag", "");
    w.expect(Who::C, "INVITE");
}

#[test]
fn the_last_attempt_that_is_allowed_has_the_whole_ring_time() {
    let mut settings = Settings::new();
    settings.calls.max_attempts = 1;
    let mut w = settings.begin();
    proceeds(&mut w, &[100]);
    w.ms(170_000);
    assert_eq!(final_status(&mut w), None);
}

#[test]
fn the_next_node_knows_the_progress_of_a_target() {
    for (status, wait_ms, goes_on) in [(100, 21_000, true), (180, 181_000, false)] {
        let node = |number: u8| {
            let mut settings =
                Settings { seed: number, node: Some(number.into()), ..Settings::new() };
            settings.calls.early_records = true;
            settings.begin()
        };
        let mut w = node(1);
        let invite = proceeds(&mut w, &[status]);
        let record = Box::new(w.records.pop().unwrap());
        let mut w = node(2);
        w.input(Input::Adopt { record, mode: AdoptMode::Address });
        w.answer(Who::B, &invite, 100, "", "");
        w.ms(wait_ms);
        assert_eq!(w.next(Who::C).is_some(), goes_on, "{}", w.ladder);
    }
}

#[test]
fn the_cdr_names_the_address_that_was_tried_and_the_acks_that_did_not_arrive() {
    let mut w = World::new();
    let invite = w.a_calls(&sdp(SDP_A));
    let elsewhere = format!("Contact: <sip:{}>\n{}", Who::C.addr(), sdp(SDP_B));
    w.answer(Who::B, &invite, 200, "bobtag", &elsewhere);
    let ok = w.expect(Who::A, "200");
    a_acks(&mut w, &ok);
    for _ in 0..4 {
        w.answer(Who::B, &invite, 200, "bobtag", &elsewhere);
    }
    w.b_sends(&invite, "bobtag", "BYE", 1, "");
    let cdr = &w.cdrs[0];
    let b = cdr.b.as_ref().unwrap();
    assert_eq!(cdr.attempts[0].peer, Some(Who::B.addr()));
    assert_eq!((b.peer, b.repeated_answers), (Some(Who::C.addr()), 4));
    assert_eq!(cdr.a.repeated_answers, 0);
}
