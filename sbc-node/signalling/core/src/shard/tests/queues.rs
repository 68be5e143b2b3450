//! Queues: the wait of callers, their ways out, and the states of agents.

use std::time::Duration;

use sbc_queue_types::{
    AgentOrder, CallRef, CallReport, PriorityRule, Queue, QueueOutcome, WaitingCaller,
};
use sbc_queues::{AgentState, Pause};

use super::basic::{SDP_B, sdp};
use super::captures::{Registry, capture};
use super::centre::*;
use super::hoster::*;
use super::world::*;
use crate::contract::{
    AdoptMode, CaptureContent, Command, EndCause, EndedBy, GroupChange, HandOverRound, Input,
    ShardCore,
};
use crate::media::{MediaId, Side};
use crate::routing::Schedule;
use crate::sip::HeaderName;

/// Its agents get calls as they are listed.
fn queue(agents: &[&str]) -> Queue {
    Queue { order: AgentOrder::Listed, ..Queue::new("music".into(), addresses(agents)) }
}

fn with(queue: Queue) -> Centre {
    Centre::begin(Services { queues: vec![("600", queue)], ..Services::default() })
}

#[test]
fn a_caller_hears_the_greeting_and_the_music_until_an_agent_answers() {
    let mut c = with(Queue { greeting: Some("welcome".into()), ..queue(&["100"]) });
    let caller = c.caller("600");
    c.assert_hears(&caller, Some("welcome"));
    c.wait_s(3);
    assert_eq!(c.offers(A100), 0);
    c.sound_ends(&caller);
    let invite = c.responds(A100, 180);
    assert!(invite.header(HeaderName::From).unwrap().contains("+4989555"));
    c.wait_s(4);
    c.assert_hears(&caller, Some("music"));
    assert_eq!(c.state(A100), AgentState::Ringing);
    c.takes(A100, &caller);
    c.assert_hears(&caller, None);
    assert_eq!(c.state(A100), AgentState::Talking);
    assert_eq!(c.visit(&caller), (QueueOutcome::Answered, Some(A100.0.into()), 7));
    c.hangs_up(&caller);
    assert_eq!(c.got(Who::B, invite.call_id().unwrap(), "BYE").len(), 1);
    assert_eq!(c.state(A100), AgentState::Idle);
    c.assert_empty();
    let texts = c.h.w.seen.values().flatten().map(|data| String::from_utf8_lossy(data));
    assert!(texts.into_iter().all(|text| !text.contains("127.")), "an inner address has left");
}

#[test]
fn the_capture_of_a_waiting_caller_follows_it_to_the_agent_that_answers() {
    let mut c = with(Queue { greeting: Some("welcome".into()), ..queue(&["100"]) });
    let registry = Registry::of(&mut c.h.w, None);
    let caller = c.caller("600");
    capture(&mut c.h.w, Some(CaptureContent::Audio)).unwrap();
    let [wait] = registry.captures().try_into().unwrap();
    c.sound_ends(&caller);
    c.responds(A100, 180);
    assert_eq!(registry.captures(), [wait]);
    c.takes(A100, &caller);
    let [(talk, content)] = registry.captures().try_into().unwrap();
    assert!(talk != wait.0 && content == CaptureContent::Audio);
    c.hangs_up(&caller);
    assert_eq!(registry.captures(), []);
}

#[test]
fn callers_are_served_by_priority_and_then_in_order_after_each_wrap_up() {
    let urgent = PriorityRule { callers: vec!["+4989".into()], dialled: Vec::new(), priority: 5 };
    let plain = Queue { wrap_up: Duration::from_secs(5), ..queue(&["100"]) };
    let queues = vec![("601", Queue { priorities: vec![urgent], ..plain.clone() }), ("600", plain)];
    let mut c = Centre::begin(Services { queues, ..Services::default() });
    let [first, second, third, urgent] = ["600", "600", "600", "601"].map(|name| c.caller(name));
    for (before, caller) in [first, urgent, second, third].iter().enumerate() {
        c.takes(A100, caller);
        c.wait_s(2);
        c.hangs_up(caller);
        c.wait_s(4);
        assert_eq!((c.state(A100), c.offers(A100)), (AgentState::WrapUp, before + 1));
        c.wait_s(1);
    }
    c.assert_empty();
}

#[test]
fn the_agent_that_is_idle_longest_gets_the_caller_and_own_calls_count() {
    let mut c = with(Queue::new("music".into(), addresses(&["100", "101"])));
    let own = c.caller("100");
    c.takes(A100, &own);
    let [first, second] = ["600"; 2].map(|name| c.caller(name));
    c.takes(A101, &first);
    c.wait_s(1);
    assert_eq!(c.offers(A100), 1);
    c.hangs_up(&own);
    c.takes(A100, &second);
    c.hangs_up(&first);
    c.wait_s(1);
    c.hangs_up(&second);
    let third = c.caller("600");
    c.takes(A101, &third);
}

#[test]
fn callers_hear_their_position() {
    let positions = vec!["next".into(), "later".into()];
    let mut c = with(Queue { positions, ..queue(&["100"]) });
    c.dials(A100, "*46%23");
    let callers = ["600"; 3].map(|name| c.caller(name));
    c.wait_s(2);
    for (caller, sound) in callers.iter().zip(["next", "later", "later"]) {
        c.assert_hears(caller, Some(sound));
        c.sound_ends(caller);
        c.assert_hears(caller, Some("music"));
    }
    c.hangs_up(&callers[0]);
    assert_eq!(c.visit(&callers[0]), (QueueOutcome::Abandoned, None, 2));
    c.wait_s(60);
    c.assert_hears(&callers[1], Some("next"));
}

#[test]
fn a_caller_hears_its_position_while_a_slow_agent_rings() {
    let positions = vec!["next".into(), "later".into()];
    let position_every = Duration::from_secs(5);
    let mut c = with(Queue { positions, position_every, ..queue(&["100"]) });
    let caller = c.caller("600");
    c.responds(A100, 180);
    c.wait_s(4);
    c.assert_hears(&caller, Some("music"));
    c.wait_s(2);
    c.assert_hears(&caller, Some("next"));
    c.sound_ends(&caller);
    c.wait_s(5);
    c.assert_hears(&caller, Some("next"));
    c.takes(A100, &caller);
    c.assert_hears(&caller, None);
}

#[test]
fn an_agent_that_is_off_or_does_not_answer_is_paused_and_the_next_gets_the_caller() {
    let mut c = with(queue(&["103", "100", "101", "102"]));
    let caller = c.caller("600");
    assert_eq!(c.state(Phone("103@a.example")), AgentState::Paused(Pause::Unreachable));
    c.responds(A100, 180);
    c.wait_s(21);
    assert_eq!(c.state(A100), AgentState::Paused(Pause::NoAnswer));
    // The phone of 101 is registered, but has lost its power.
    c.wait_s(5);
    assert_eq!(c.state(A101), AgentState::Paused(Pause::Unreachable));
    c.assert_hears(&caller, Some("music"));
    c.takes(A102, &caller);
    assert_eq!(c.offers(A100), 1);
}

#[test]
fn an_agent_that_declines_is_tried_again_after_a_rest() {
    let mut c = with(queue(&["100"]));
    let caller = c.caller("600");
    c.responds(A100, 603);
    c.wait_s(4);
    assert_eq!(c.offers(A100), 1);
    c.wait_s(2);
    c.takes(A100, &caller);
}

#[test]
fn an_outside_number_is_an_agent_with_one_call_at_a_time() {
    let mut c = with(queue(&["+4915112345"]));
    let [first, second] = ["600"; 2].map(|name| c.caller(name));
    for caller in [first, second] {
        let invite = c.h.carrier_got().unwrap();
        assert!(invite.request_uri_str().contains("+4915112345"));
        c.h.w.answer(Who::A, &invite, 200, "mobile", &sdp(SDP_B));
        c.wait_s(2);
        assert_eq!(c.partner(&caller).as_deref(), c.h.carrier_got().unwrap().call_id().ok());
        c.hangs_up(&caller);
    }
    c.assert_empty();
}

#[test]
fn a_caller_that_hangs_up_while_its_agent_answers_leaves_nothing() {
    for (has_rung, answers_first) in [(false, false), (true, false), (true, true)] {
        let mut c = with(queue(&["100"]));
        let [leaving, staying] = ["600"; 2].map(|name| c.caller(name));
        let invite = if has_rung { c.responds(A100, 180) } else { c.invite(A100) };
        let answer = |c: &mut Centre| c.h.w.answer(Who::B, &invite, 200, "phone", &sdp(SDP_B));
        if answers_first {
            answer(&mut c);
        }
        c.sends_bye(&leaving);
        if !answers_first {
            answer(&mut c);
        }
        c.wait_s(1);
        let byes = c.got(Who::B, invite.call_id().unwrap(), "BYE");
        assert_eq!(byes.len(), 1, "{}", c.h.w.ladder);
        c.takes(A100, &staying);
        c.hangs_up(&staying);
        c.assert_empty();
    }
}

#[test]
fn an_agent_gets_its_next_caller_when_its_phone_has_stopped_ringing_or_stays_silent() {
    for (has_rung, seconds) in [(true, 1), (false, 2)] {
        let mut c = with(queue(&["100"]));
        let [leaving, staying] = ["600"; 2].map(|name| c.caller(name));
        if has_rung {
            c.responds(A100, 180);
        }
        c.sends_bye(&leaving);
        // The first CANCEL is lost.
        assert_eq!(c.h.w.all(Who::B).len(), usize::from(has_rung));
        c.settle();
        assert_eq!((c.offers(A100), c.state(A100)), (1, AgentState::Ringing));
        c.wait_s(seconds);
        c.takes(A100, &staying);
    }
}

#[test]
fn an_invite_to_the_queue_that_replaces_a_served_call_goes_to_its_agent() {
    replace_served_call(with(queue(&["100"])));
}

#[test]
fn such_an_invite_finds_the_agent_of_the_queue_to_which_the_caller_was_sent_on() {
    let (wait_max, fallback) = (Duration::from_secs(3), Some(address("601")));
    let first = Queue { wait_max, fallback, ..queue(&["103"]) };
    let queues = vec![("600", first), ("601", queue(&["100"]))];
    replace_served_call(Centre::begin(Services { queues, ..Services::default() }));
}

fn replace_served_call(mut c: Centre) {
    let caller = c.caller("600");
    c.wait_s(4);
    let served = c.takes(A100, &caller);
    let dialog =
        format!("{};to-tag=phone;from-tag={}", served.call_id().unwrap(), served.from_tag());
    let rest = format!("Replaces: {dialog}\n{}", sdp(SDP_B));
    A101.sends(&mut c.h.w, "INVITE", "sip:600@a.example", &rest);
    c.settle();
    assert_eq!(c.invite(A100).header(HeaderName::Replaces), Some(&*dialog));
    assert!(c.stages().is_empty(), "{}", c.h.w.ladder);
}

#[test]
fn an_agent_is_freed_that_has_answered_a_transferor_whose_place_is_gone() {
    let mut c = with(queue(&["100"]));
    let [transferor, next] = ["600"; 2].map(|name| c.caller(name));
    c.takes(A100, &transferor);
    let wait = c.h.w.cdrs.iter().find(|cdr| cdr.a.call_id == transferor).unwrap().call;
    let successor = WaitingCaller {
        queue: address("600"),
        since_ms: c.now_ms(),
        caller: "1".into(),
        dialled: "600".into(),
        succeeds: Some(CallRef(wait.0)),
        parker: None,
        takeovers: 0,
        caller_request: None,
        is_free: false,
        failed: None,
    };
    // Its call is on another shard, and ends at once.
    for report in [CallReport::State(successor.into()), CallReport::Over] {
        c.h.w.for_queues.push(sbc_queues::Input::Calls(vec![(CallRef(1), report)]));
        c.wait_s(1);
    }
    assert_eq!(c.got(Who::A, &transferor, "BYE").len(), 1, "{}", c.h.w.ladder);
    c.takes(A100, &next);
}

#[test]
fn a_caller_that_leaves_the_reinvite_of_a_takeover_open_is_passed_over() {
    let mut c = with(queue(&["100"]));
    let [served, silent, next] = ["600"; 3].map(|name| c.caller(name));
    c.takes(A100, &served);
    let w = &mut c.h.w;
    let record = w.records.iter().rfind(|it| *it.a.dialog.call_id == *silent).unwrap().clone();
    w.input(Input::Command(Command::Forget(record.id)));
    w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Reinvite });
    let reinvite = w.expect(Who::A, "INVITE");
    w.answer(Who::A, &reinvite, 100, "", "");
    c.hangs_up(&served);
    c.wait_s(4);
    c.takes(A100, &next);
}

#[test]
fn the_dropped_audio_of_a_waiting_caller_shows_that_it_has_outlasted_a_takeover() {
    let mut c = with(queue(&["100"]));
    let [served, waiting] = ["600"; 2].map(|name| c.caller(name));
    c.takes(A100, &served);
    let w = &mut c.h.w;
    let record = w.records.iter().rfind(|it| *it.a.dialog.call_id == *waiting).unwrap().clone();
    let session = MediaId(record.id.0);
    w.input(Input::Command(Command::Forget(record.id)));
    w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
    let ports = w.anchor.sessions.get_mut(&session).unwrap();
    ports.get_mut(&(0, Side::A)).unwrap().tally.dropped += 50;
    w.ms(300);
    let reports = super::prepaid::reported(w);
    let unheard = Vec::from_iter(reports.iter().map(|(_, it)| it.unheard_since_ms.is_some()));
    assert!(unheard.ends_with(&[true, false]), "{reports:?}");
}

#[test]
fn no_agent_is_called_while_the_address_of_the_caller_moves() {
    let queues = vec![("600", queue(&["100"]))];
    let mut c = Centre::begin(Services { queues, address_group: 1, ..Services::default() });
    let caller = c.caller("600");
    c.responds(A100, 486);
    for round in [HandOverRound::Patient, HandOverRound::Last] {
        let w = &mut c.h.w;
        assert_eq!(w.core.hand_over(w.now, &mut w.anchor, &[1], round), 0);
        c.wait_s(6);
        assert_eq!(c.offers(A100), 1);
    }
    c.h.w.input(Input::Command(Command::Group { group: 1, change: GroupChange::Held }));
    c.wait_s(1);
    c.takes(A100, &caller);
}

#[test]
fn an_agent_whose_phone_a_move_stops_has_not_declined() {
    let queues = vec![("600", queue(&["100"]))];
    let mut c = Centre::begin(Services { queues, address_group: 1, ..Services::default() });
    let caller = c.caller("600");
    for moves in 1..=2 {
        c.responds(A100, 180);
        c.moves();
        c.wait_s(1);
        assert_eq!(c.offers(A100), moves + 1, "{}", c.h.w.ladder);
    }
    c.takes(A100, &caller);
}

#[test]
fn callers_that_may_not_wait_go_to_the_fallback_or_are_refused() {
    for fallback in [Some(address("102")), None] {
        let usual = || Queue { fallback: fallback.clone(), ..queue(&["103"]) };
        // The clock of the tests begins at 00:16.
        let open = vec![Schedule { days: Schedule::ALL_DAYS, from: 480, until: 1_080 }];
        for (queue, outcome, status) in [
            (Queue { open, ..usual() }, QueueOutcome::Closed, 480),
            (Queue { size: 1, ..usual() }, QueueOutcome::Full, 486),
            (Queue { wait_max: Duration::from_secs(3), ..usual() }, QueueOutcome::Timeout, 200),
        ] {
            let mut c = with(queue);
            if outcome == QueueOutcome::Full {
                c.caller("600");
            }
            let caller = c.caller("600");
            c.wait_s(4);
            if fallback.is_some() {
                c.takes(A102, &caller);
                c.hangs_up(&caller);
            } else {
                assert!(!c.got(Who::A, &caller, &status.to_string()).is_empty(), "{outcome:?}");
            }
            assert_eq!(c.visit(&caller).0, outcome);
            if fallback.is_none() && outcome == QueueOutcome::Timeout {
                assert_eq!(c.h.w.cdrs.last().unwrap().ended_by, EndedBy::Sbc(EndCause::NoAgent));
                c.assert_empty();
            }
        }
    }
}

#[test]
fn a_queue_may_be_the_fallback_of_a_queue() {
    let (wait_max, fallback) = (Duration::from_secs(3), Some(address("601")));
    let first = Queue { wait_max, fallback, ..queue(&["103"]) };
    let second = Queue { music: "other".into(), ..queue(&["100"]) };
    let queues = vec![("600", first), ("601", second)];
    let mut c = Centre::begin(Services { queues, ..Services::default() });
    let caller = c.caller("600");
    c.wait_s(4);
    c.assert_hears(&caller, Some("other"));
    c.takes(A100, &caller);
    c.hangs_up(&caller);
    c.assert_empty();
}

#[test]
fn an_agent_transfers_a_caller_back_into_the_queue() {
    let mut c = with(queue(&["101"]));
    let caller = c.caller("100");
    let invite = c.takes(A100, &caller);
    A100.refers(&mut c.h.w, &invite, "sip:600@a.example");
    c.wait_s(1);
    c.assert_hears(&caller, Some("music"));
    c.takes(A101, &caller);
}

#[test]
fn an_agent_logs_in_and_pauses_by_codes_and_by_its_key() {
    let mut c = with(queue(&["100"]));
    c.watches(A100, "*45*100");
    assert!(c.shows("confirmed"));
    for (code, state, is_lit) in [
        ("%2345%23", AgentState::LoggedOut, false),
        ("*45%23", AgentState::Idle, true),
        ("*46%23", AgentState::Paused(Pause::Wanted), true),
        ("*46*100", AgentState::Idle, true),
        ("*45*100", AgentState::LoggedOut, false),
    ] {
        assert_eq!(c.dials(A100, code), Some(200), "{code}");
        c.wait_s(3);
        assert_eq!((c.shows("confirmed"), c.state(A100)), (is_lit, state), "{code}");
    }
    let caller = c.caller("600");
    for (phone, code) in [(A101, "*45%23"), (A101, "*45*100"), (B100, "*45*100")] {
        assert!(c.dials(phone, code) >= Some(400), "{phone:?} {code}");
    }
    assert_eq!(c.offers(A100), 0);
    c.dials(A100, "*45*100");
    c.wait_s(3);
    c.takes(A100, &caller);
}

#[test]
fn another_tenant_reaches_a_queue_only_by_its_public_number() {
    let mut c = with(queue(&["100"]));
    for uri in ["sip:600@a.example", "sip:600@b.example"] {
        B100.calls(&mut c.h.w, uri);
        c.settle();
        assert!(B100.status(&c.h.w) >= Some(400) && c.offers(A100) == 0, "{uri}");
    }
    assert_eq!(c.dials(B100, "+4930111600"), Some(200));
    assert_eq!(c.invite(A100).from().unwrap().uri().unwrap().user(), Some("+4940222100"));
}
