//! Call park: into a slot by a transfer, and out of it by a call or by ringing back.

use std::time::Duration;

use sbc_queue_types::{Queue, QueueOutcome};

use super::centre::*;
use super::hoster::*;
use super::world::*;
use crate::guard::OverLimit;
use crate::routing::{CallLimits, CallerLimit, CallsBy};
use crate::sip::Message;

fn with_slot(fallback: Option<&str>) -> Centre {
    let slot = Queue { fallback: fallback.map(address), ..Queue::slot("music".into()) };
    Centre::begin(Services { queues: vec![("701", slot)], ..Services::default() })
}

/// A user takes a call and transfers it to the slot. Returns the caller, and the last NOTIFY's body.
fn parks(c: &mut Centre, phone: Phone) -> (String, String) {
    let caller = c.caller(phone.0.split_once('@').unwrap().0);
    let invite = c.takes(phone, &caller);
    phone.refers(&mut c.h.w, &invite, "sip:701@a.example");
    c.wait_s(1);
    let notify: Message = c.got(Who::B, invite.call_id().unwrap(), "NOTIFY").pop().unwrap();
    (caller, String::from_utf8_lossy(notify.body()).into_owned())
}

#[test]
fn a_parked_caller_hears_music_and_shows_in_blf_until_a_colleague_dials_the_slot() {
    let mut c = with_slot(None);
    c.watches(A102, "701");
    assert!(!c.shows("confirmed"));
    let (caller, result) = parks(&mut c, A100);
    assert!(result.contains(" 200 "), "{result}");
    c.assert_hears(&caller, Some("music"));
    assert!(c.shows("confirmed"));
    for uri in ["sip:701@a.example", "sip:701@b.example", "sip:+4930111701@b.example"] {
        B100.calls(&mut c.h.w, uri);
        c.wait_s(1);
        assert!(B100.status(&c.h.w) >= Some(400), "{uri}");
    }
    assert_eq!(c.dials(A101, "701"), Some(200), "{}", c.h.w.ladder);
    assert!(c.partner(&caller).is_some());
    c.assert_hears(&caller, None);
    assert!(!c.shows("confirmed"));
    assert_eq!(c.visit(&caller), (QueueOutcome::Retrieved, Some(A101.0.into()), 5));
    c.dials(A102, "701");
    c.wait_s(1);
    assert_eq!(A102.status(&c.h.w), Some(404));
    c.hangs_up(&caller);
    c.assert_empty();
}

#[test]
fn a_call_for_a_slot_that_is_taken_stays_with_its_user() {
    let mut c = with_slot(Some("102"));
    let (first, _) = parks(&mut c, A100);
    let (second, result) = parks(&mut c, A101);
    assert!(result.contains(" 486 "), "{result}");
    assert!(c.partner(&second).is_some());
    c.hangs_up(&first);
    assert_eq!(c.visit(&first).0, QueueOutcome::Abandoned);
    assert!(parks(&mut c, A100).1.contains(" 200 "));
}

#[test]
fn a_parked_call_rings_back_until_somebody_takes_it() {
    let mut c = with_slot(None);
    let (caller, _) = parks(&mut c, A100);
    c.wait_s(118);
    assert_eq!(c.offers(A100), 1);
    c.wait_s(2);
    c.responds(A100, 180);
    c.wait_s(130);
    assert_eq!(c.offers(A100), 2);
    c.assert_hears(&caller, Some("music"));
    c.wait_s(11);
    c.takes(A100, &caller);
    assert_eq!(c.visit(&caller).0, QueueOutcome::Returned);
}

#[test]
fn a_call_that_rings_back_can_still_be_retrieved() {
    let mut c = with_slot(None);
    let (caller, _) = parks(&mut c, A100);
    c.wait_s(120);
    let back = c.responds(A100, 180);
    assert_eq!(c.dials(A101, "701"), Some(200), "{}", c.h.w.ladder);
    assert_eq!(c.got(Who::B, back.call_id().unwrap(), "CANCEL").len(), 1);
    c.hangs_up(&caller);
    c.assert_empty();
}

#[test]
fn the_fallback_gets_a_call_that_its_parker_does_not_take() {
    let mut c = with_slot(Some("102"));
    let (caller, _) = parks(&mut c, A100);
    c.wait_s(120);
    c.responds(A100, 486);
    c.wait_s(1);
    c.takes(A102, &caller);
}

fn two_slots() -> Services {
    let queues = ["701", "702"].map(|name| (name, Queue::slot("music".into())));
    Services { queues: queues.into(), address_group: 1, ..Services::default() }
}

fn with_one_call_for(by: CallsBy) -> Centre {
    let mut settings = hoster();
    settings.admission.callers.push(CallerLimit {
        name: "each".into(),
        by,
        limits: CallLimits { max_calls: Some(1), max_cps: None },
        over: OverLimit::Forbidden,
        retry_after_s: 1,
    });
    Centre::begin_with(settings, two_slots())
}

#[test]
fn a_parked_call_counts_in_the_limit_of_its_tenant() {
    for is_moved in [false, true] {
        let mut c = with_one_call_for(CallsBy::Domain(Vec::new()));
        assert!(parks(&mut c, A100).1.contains(" 200 "));
        if is_moved {
            c.moves();
        }
        assert_eq!(c.dials(A101, "102"), Some(403));
    }
}

#[test]
fn a_ring_back_counts_for_the_parker_that_has_answered_it() {
    for is_moved in [false, true] {
        let mut c = with_one_call_for(CallsBy::User(Vec::new()));
        let (caller, _) = parks(&mut c, A100);
        c.wait_s(120);
        c.takes(A100, &caller);
        if is_moved {
            c.moves();
        }
        assert_eq!(c.dials(A100, "101"), Some(403));
    }
}

#[test]
fn parked_calls_do_not_count_in_the_limit_of_their_parker() {
    for is_moved in [false, true] {
        let mut c = with_one_call_for(CallsBy::User(Vec::new()));
        assert!(parks(&mut c, A100).1.contains(" 200 "));
        if is_moved {
            c.moves();
        }
        assert_eq!(c.dials(A100, "701"), Some(200), "{}", c.h.w.ladder);
        // The call that she has taken back counts.
        assert_eq!(c.dials(A100, "101"), Some(403));
    }
}

#[test]
fn max_duration_covers_the_whole_dialog_of_its_trunk() {
    for is_moved in [false, true] {
        let mut settings = hoster();
        settings.pbx.max_duration = Some(Duration::from_secs(60));
        let mut c = Centre::begin_with(settings, two_slots());
        let (caller, _) = parks(&mut c, A100);
        c.wait_s(20);
        if is_moved {
            c.moves();
        }
        assert_eq!(c.dials(A101, "701"), Some(200));
        let answered_ms = c.h.w.cdrs.iter().filter_map(|cdr| cdr.answered_ms).min().unwrap();
        c.wait_s((answered_ms + 59_000 - c.now_ms()) / 1_000);
        assert!(c.got(Who::A, &caller, "BYE").is_empty());
        c.wait_s(2);
        assert!(!c.got(Who::A, &caller, "BYE").is_empty(), "{}", c.h.w.ladder);
    }
}

#[test]
fn max_duration_of_a_trunk_does_not_count_the_time_of_another_leg() {
    let mut settings = hoster();
    settings.one.max_duration = Some(Duration::from_secs(60));
    let mut c = Centre::begin_with(settings, two_slots());
    let (caller, _) = parks(&mut c, A100);
    c.wait_s(40);
    assert_eq!(c.dials(A101, "701"), Some(200));
    c.wait_s(55);
    assert!(c.got(Who::A, &caller, "BYE").is_empty());
    c.wait_s(6);
    assert!(!c.got(Who::A, &caller, "BYE").is_empty());
}

#[test]
fn max_duration_ends_no_call_that_is_transferred_to_an_emergency_number() {
    for (emergency, is_cut) in [("101", false), ("112", true)] {
        let mut settings = hoster();
        settings.pbx.max_duration = Some(Duration::from_secs(60));
        settings.admission.emergency = vec![emergency.into()];
        let mut c = Centre::begin_with(settings, two_slots());
        let caller = c.caller("100");
        let invite = c.takes(A100, &caller);
        c.wait_s(45);
        A100.refers(&mut c.h.w, &invite, "sip:101@a.example");
        c.wait_s(1);
        c.takes(A101, &caller);
        c.wait_s(61);
        assert_eq!(!c.got(Who::A, &caller, "BYE").is_empty(), is_cut, "{}", c.h.w.ladder);
    }
}
