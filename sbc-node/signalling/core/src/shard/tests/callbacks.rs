//! The ways out of a queue: keys, callbacks, times without agents, and the last word.

use std::time::Duration;

use sbc_queue_types::{Acceptance, CallbackKey, LeaveKey, Queue, QueueOutcome, WithoutAgents};

use super::basic::{SDP_A, sdp};
use super::centre::*;
use super::hoster::*;
use super::world::*;
use crate::contract::{Cdr, Command, EndCause, EndedBy, Input, MediaReport, ShardCore};
use crate::guard::Zone;
use crate::media::{Digit, Side};
use crate::routing::RouteTarget;
use crate::sip::{HeaderName, Message, Method};

const CALLER: &str = "+4989555";

fn queue() -> Queue {
    let callback = CallbackKey {
        refused: Some("sorry".into()),
        attempts: 2,
        retry_after: Duration::from_secs(30),
        ..CallbackKey::new('1', "promise".into())
    };
    let leave = Some(LeaveKey { key: '0', to: address("101") });
    Queue { callback: Some(callback), leave, ..Queue::new("music".into(), addresses(&["100"])) }
}

/// The only agent pauses.
fn paused(settings: Settings, queue: Queue) -> Centre {
    let services = Services { queues: vec![("600", queue)], ..Services::default() };
    let mut c = Centre::begin_with(settings, services);
    c.dials(A100, "*46%23");
    c
}

/// The carrier calls the queue with this From.
fn call_from(c: &mut Centre, from: &str, headers: &str) -> String {
    let branch = c.h.w.branch();
    let text = format!(
        "INVITE sip:+4930111600@10.0.0.9 SIP/2.0\nVia: SIP/2.0/UDP 10.0.0.1:5060;branch={branch}\n\
         Max-Forwards: 70\nFrom: {from};tag=carrier\nTo: <sip:+4930111600@10.0.0.9>\nCall-ID: {branch}\n\
         CSeq: 1 INVITE\nContact: <sip:carrier@10.0.0.1>\n{headers}{}",
        sdp(SDP_A)
    );
    c.h.w.says(Who::A, &text);
    c.wait_s(1);
    branch
}

fn books(c: &mut Centre) -> String {
    let caller = c.caller("600");
    c.presses(&caller, '1');
    c.assert_hears(&caller, Some("promise"));
    c.sound_ends(&caller);
    let byes = c.got(Who::A, &caller, "BYE");
    assert_eq!(Vec::from_iter(byes.iter().map(|bye| bye.header(HeaderName::Reason))), [None]);
    let cdr = c.h.w.cdrs.iter().rfind(|cdr| cdr.a.call_id == caller).unwrap();
    assert_eq!(cdr.ended_by, EndedBy::Sbc(EndCause::Callback));
    assert_eq!(c.visit(&caller).0, QueueOutcome::Callback);
    caller
}

fn calls_back(c: &Centre) -> Vec<Message> {
    let mut all = received(&c.h.w, Who::A);
    all.retain(|it| it.is_request() && it.method() == Some(&Method::Invite));
    all.retain(|it| it.to_tag().is_none());
    all.dedup_by(|one, other| one.call_id() == other.call_id());
    all
}

fn caller_responds(c: &mut Centre, status: u16) -> Message {
    let invite = calls_back(c).pop().unwrap_or_else(|| panic!("no callback\n{}", c.h.w.ladder));
    let rest = if status == 200 { sdp(SDP_A) } else { String::new() };
    c.h.w.answer(Who::A, &invite, status, "caller", &rest);
    c.wait_s(1);
    invite
}

#[test]
fn a_callback_keeps_its_place_rings_the_agent_first_and_shows_the_number_of_the_queue() {
    let mut c = paused(hoster(), queue());
    books(&mut c);
    let later = call_from(&mut c, "<sip:+4989666@10.0.0.1>", "");
    c.dials(A100, "%2346%23");
    assert!(c.invite(A100).header(HeaderName::From).unwrap().contains(CALLER));
    assert_eq!(calls_back(&c).len(), 0);
    let agent = c.responds(A100, 200);
    let invite = caller_responds(&mut c, 200);
    assert!(invite.request_uri_str().contains(CALLER));
    assert!(invite.header(HeaderName::From).unwrap().contains("+4930111600"));
    let at_carrier = received(&c.h.w, Who::A);
    let mut texts = at_carrier.iter().map(|it| String::from_utf8_lossy(it.as_bytes()));
    assert!(texts.all(|text| !text.contains("100@")), "the agent shows\n{}", c.h.w.ladder);
    assert_eq!(c.partner(agent.call_id().unwrap()).as_deref(), invite.call_id().ok());
    c.wait_s(40);
    assert_eq!((c.offers(A100), calls_back(&c).len()), (1, 1));
    c.assert_hears(&later, Some("music"));
}

#[test]
fn a_caller_that_does_not_answer_is_tried_again_and_lets_others_go_meanwhile() {
    let mut c = paused(hoster(), queue());
    books(&mut c);
    let later = call_from(&mut c, "<sip:+4989666@10.0.0.1>", "");
    c.dials(A100, "%2346%23");
    // An agent that declines costs the caller no attempt.
    c.responds(A100, 603);
    c.hangs_up(&later);
    c.wait_s(6);
    c.responds(A100, 200);
    caller_responds(&mut c, 486);
    let other = call_from(&mut c, "<sip:+4989777@10.0.0.1>", "");
    c.takes(A100, &other);
    c.hangs_up(&other);
    c.wait_s(25);
    assert_eq!(c.offers(A100), 3);
    c.wait_s(5);
    c.responds(A100, 200);
    caller_responds(&mut c, 486);
    c.assert_empty();
    let visits = c.h.w.cdrs.iter().filter_map(Cdr::queue);
    assert_eq!(visits.filter(|(it, _)| it.outcome == QueueOutcome::CalledBack).count(), 2);
}

#[test]
fn the_mailbox_of_an_outside_agent_gets_no_callback() {
    let timeout = Duration::from_secs(5);
    let acceptance = Some(Acceptance { sound: "press".into(), key: '5', timeout });
    let agents = addresses(&["+4915112345"]);
    let mut c = paused(hoster(), Queue { agents, acceptance, ..queue() });
    books(&mut c);
    // The first offer, for the waiting caller, was cancelled.
    caller_responds(&mut c, 200);
    c.wait_s(12);
    assert!(calls_back(&c).iter().all(|it| !it.request_uri_str().contains(CALLER)));
    caller_responds(&mut c, 200);
    let session = c.h.w.core.calls().filter_map(|call| call.media).last().unwrap();
    let report = MediaReport::Digit { side: Side::B, digit: Digit::new('5', 120).unwrap() };
    c.h.w.input(Input::MediaReport { session, report });
    c.wait_s(1);
    let invite = calls_back(&c).pop().unwrap();
    assert!(invite.request_uri_str().contains(CALLER), "{}", c.h.w.ladder);
    assert!(!String::from_utf8_lossy(invite.as_bytes()).contains("+4915112345"));
}

#[test]
fn a_number_that_is_withheld_barred_or_not_public_gets_no_callback() {
    for (from, headers) in [
        (ANONYMOUS, ""),
        ("<sip:+4989555@10.0.0.1>", "Privacy: id\n"),
        ("<sip:+49900123@10.0.0.1>", ""),
        ("<sip:101@a.example>", ""),
        ("<sip:*21*+4989555%23@10.0.0.1>", ""),
        ("<sip:+4930111600@10.0.0.1>", ""),
        ("<sip:+4930112112@10.0.0.1>", ""),
    ] {
        let mut settings = hoster();
        settings.routes.insert(0, route(prefixes(&["+49900"]), RouteTarget::Reject(403)));
        settings.admission.emergency = vec!["+4930112112".into()];
        let mut c = paused(settings, queue());
        let caller = call_from(&mut c, from, headers);
        c.presses(&caller, '1');
        c.assert_hears(&caller, Some("sorry"));
        c.sound_ends(&caller);
        c.dials(A100, "%2346%23");
        c.takes(A100, &caller);
        c.hangs_up(&caller);
        c.assert_empty();
    }
}

#[test]
fn a_caller_that_calls_again_has_its_former_place_and_is_not_called_back() {
    let mut c = paused(hoster(), queue());
    books(&mut c);
    let later = call_from(&mut c, "<sip:+4989666@10.0.0.1>", "");
    let again = c.caller("600");
    c.dials(A100, "%2346%23");
    for caller in [again, later] {
        c.takes(A100, &caller);
        c.hangs_up(&caller);
    }
    c.assert_empty();
    assert_eq!(c.offers(A100), 2);
}

#[test]
fn a_caller_that_calls_again_during_an_attempt_ends_it() {
    for has_agent_answered in [false, true] {
        let mut c = paused(hoster(), queue());
        books(&mut c);
        c.dials(A100, "%2346%23");
        let first = c.responds(A100, if has_agent_answered { 200 } else { 180 });
        let ringing = has_agent_answered.then(|| caller_responds(&mut c, 180));
        let again = c.caller("600");
        c.wait_s(1);
        let end = if has_agent_answered { "BYE" } else { "CANCEL" };
        assert_eq!(c.got(Who::B, first.call_id().unwrap(), end).len(), 1, "{}", c.h.w.ladder);
        if let Some(ringing) = ringing {
            assert_eq!(c.got(Who::A, ringing.call_id().unwrap(), "CANCEL").len(), 1);
        }
        c.takes(A100, &again);
        c.hangs_up(&again);
        c.assert_empty();
        assert_eq!(calls_back(&c).len(), usize::from(has_agent_answered));
    }
}

#[test]
fn an_attempt_that_a_move_ends_is_repeated_at_once() {
    for has_agent_answered in [false, true] {
        let queues = vec![("600", queue())];
        let mut c = Centre::begin(Services { queues, address_group: 1, ..Services::default() });
        c.dials(A100, "*46%23");
        books(&mut c);
        c.dials(A100, "%2346%23");
        c.responds(A100, if has_agent_answered { 200 } else { 180 });
        if has_agent_answered {
            caller_responds(&mut c, 180);
        }
        c.moves();
        c.wait_s(2);
        assert_eq!(c.offers(A100), 2, "{}", c.h.w.ladder);
    }
}

#[test]
fn a_node_that_drains_serves_the_callers_behind_a_callback_and_makes_it_afterwards() {
    let mut c = paused(hoster(), queue());
    books(&mut c);
    let later = call_from(&mut c, "<sip:+4989666@10.0.0.1>", "");
    c.dials(A100, "%2346%23");
    c.responds(A100, 486);
    c.h.w.input(Input::Command(Command::Drain(true)));
    c.wait_s(6);
    c.takes(A100, &later);
    c.hangs_up(&later);
    c.wait_s(2);
    assert_eq!(c.offers(A100), 2);
    c.h.w.input(Input::Command(Command::Drain(false)));
    c.wait_s(2);
    assert!(c.invite(A100).header(HeaderName::From).unwrap().contains("Callback"));
}

#[test]
fn a_callback_that_waits_too_long_is_given_up() {
    let mut queue = queue();
    queue.callback.as_mut().unwrap().wait_max = Duration::from_secs(10);
    let mut c = paused(hoster(), queue);
    books(&mut c);
    c.assert_empty();
}

#[test]
fn the_key_to_leave_stops_a_ringing_agent_and_keeps_the_place_if_nobody_answers() {
    let mut c = paused(hoster(), queue());
    c.dials(A100, "%2346%23");
    let caller = c.caller("600");
    let offer = c.responds(A100, 180);
    c.presses(&caller, '7');
    assert_eq!(c.offers(A101), 0);
    c.presses(&caller, '0');
    assert_eq!(c.got(Who::B, offer.call_id().unwrap(), "CANCEL").len(), 1);
    c.responds(A101, 486);
    c.wait_s(1);
    c.responds(A100, 180);
    assert_eq!(c.offers(A100), 2);
    c.presses(&caller, '0');
    c.takes(A101, &caller);
    assert_eq!(c.visit(&caller).0, QueueOutcome::Left);
}

#[test]
fn a_caller_is_listed_while_its_fallback_rings_and_hears_a_word_if_that_is_busy() {
    for (goodbye, word) in [(Some("goodbye"), "goodbye"), (None, "busy")] {
        let mut settings = hoster();
        settings.pbx.audio.announce.by_status = vec![(486, "busy".into())];
        let queue = Queue {
            wait_max: Duration::from_secs(2),
            fallback: Some(address("101")),
            goodbye: goodbye.map(Into::into),
            ..queue()
        };
        let mut c = paused(settings, queue);
        let caller = c.caller("600");
        c.wait_s(3);
        assert_eq!(c.stages(), ["leaving"]);
        c.responds(A101, 486);
        c.wait_s(2);
        c.assert_hears(&caller, Some(word));
        // The relay's report of its end may be lost.
        if goodbye.is_some() {
            c.sound_ends(&caller)
        } else {
            c.wait_s(60)
        }
        assert_eq!(c.visit(&caller).0, QueueOutcome::Timeout);
        c.assert_empty();
    }
}

#[test]
fn callers_go_to_the_fallback_while_no_agent_is_present() {
    let fallback = Some(address("101"));
    let queue = Queue { without_agents: WithoutAgents::Fallback, fallback, ..queue() };
    let mut c = paused(hoster(), queue);
    c.wait_s(1);
    let first = c.caller("600");
    c.takes(A101, &first);
    c.hangs_up(&first);
    assert_eq!(c.visit(&first), (QueueOutcome::Unattended, None, 0));
    c.dials(A100, "%2346%23");
    c.wait_s(1);
    let second = c.caller("600");
    c.responds(A100, 180);
    c.wait_s(27);
    c.takes(A101, &second);
    assert_eq!(c.visit(&second).0, QueueOutcome::Unattended);
}

#[test]
fn holidays_are_days_of_the_queues_own_zone() {
    // 2026-12-23 23:30 UTC
    let now_s = 1_798_068_600;
    for (holiday, offset, days_later, is_open) in [
        ("12-24", None, 0, true),
        ("12-24", Some("+01:00"), 0, false),
        ("2026-12-24", Some("+01:00"), 365, true),
        ("12-24..01-01", None, 9, false),
        ("12-24..01-01", None, 10, true),
        ("2026-12-01..2027-01-31", None, 30, false),
    ] {
        let zone = offset.map(|text| Zone::offset(text).unwrap().unwrap());
        let queue = Queue { holidays: vec![holiday.parse().unwrap()], zone, ..queue() };
        let at_s = now_s + days_later * 86_400;
        assert_eq!(queue.is_open(&Zone::default(), at_s), is_open, "{holiday} {days_later}");
    }
}
