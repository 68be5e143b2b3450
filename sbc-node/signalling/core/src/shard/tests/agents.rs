//! The agents of queues: the callers that they refuse, their true states, their tiers and their logins.

use std::time::Duration;

use sbc_queue_types::{AgentOrder, Queue, Tier};
use sbc_queues::{AgentState, Pause};

use super::centre::*;
use super::hoster::*;
use crate::registrar::UserSettings;

const UNREACHABLE: AgentState = AgentState::Paused(Pause::Unreachable);

fn queue(agents: &[&str]) -> Queue {
    Queue { order: AgentOrder::Listed, ..Queue::new("music".into(), addresses(agents)) }
}

fn with(queues: Vec<(&'static str, Queue)>) -> Centre {
    Centre::begin(Services { queues, ..Services::default() })
}

fn set(c: &mut Centre, user: Phone, settings: UserSettings) {
    c.h.set(user, settings);
    c.wait_s(1);
}

/// Lets a phone refuse each call for this time. Returns the number of calls.
fn refuses_for(c: &mut Centre, phone: Phone, status: u16, seconds: u64) -> usize {
    let mut refused = 0;
    for _ in 0..seconds {
        while c.offers(phone) > refused {
            c.responds(phone, status);
            refused += 1;
        }
        c.wait_s(1);
    }
    refused
}

#[test]
fn an_agent_that_cannot_take_one_caller_gets_the_next_at_once() {
    for status in [433, 488, 607] {
        let mut c = with(vec![("600", queue(&["100"]))]);
        let [first, second] = ["600"; 2].map(|name| c.caller(name));
        // After a 488 the SBC offers further codecs once.
        let invites = if status == 488 { 2 } else { 1 };
        for _ in 0..invites {
            c.responds(A100, status);
        }
        c.takes(A100, &second);
        c.hangs_up(&second);
        c.wait_s(29);
        assert_eq!((c.offers(A100), c.state(A100)), (invites + 1, AgentState::Idle), "{status}");
        c.wait_s(2);
        c.takes(A100, &first);
    }
}

#[test]
fn a_caller_that_is_declined_twice_lets_one_other_go_first() {
    let mut c = with(vec![("600", queue(&["100"]))]);
    let [first, second, _third] = ["600"; 3].map(|name| c.caller(name));
    for _ in 0..2 {
        c.responds(A100, 603);
        c.wait_s(6);
    }
    c.takes(A100, &second);
    c.wait_s(5);
    c.hangs_up(&second);
    c.takes(A100, &first);
}

#[test]
fn a_greeting_holds_no_agent() {
    let greets = Queue { greeting: Some("welcome".into()), priority: 9, ..queue(&["100"]) };
    let mut c = with(vec![("600", queue(&["100"])), ("601", greets)]);
    let [_listens, ready] = ["601", "600"].map(|name| c.caller(name));
    c.takes(A100, &ready);
}

#[test]
fn refusals_back_off_until_the_agent_resumes() {
    // One caller comes after 0, 5, 15, 35 and 75 s. With many, the agent rests for 5, 5, 10, 20 and 40 s.
    for (callers, calls_max) in [(1, 5), (8, 9)] {
        let mut c = with(vec![("600", queue(&["100"]))]);
        let all: Vec<String> = (0..callers).map(|_| c.caller("600")).collect();
        let calls = refuses_for(&mut c, A100, 486, 110);
        assert!((5..=calls_max).contains(&calls), "{calls} calls for {callers} callers");
        assert_eq!(c.state(A100), AgentState::Declining);
        c.dials(A100, "%2346%23");
        c.wait_s(3);
        c.takes(A100, &all[0]);
    }
}

#[test]
fn a_phone_that_can_take_no_caller_is_shown_as_declining_and_rests() {
    let mut c = with(vec![("600", queue(&["100"]))]);
    for _ in 0..20 {
        c.caller("600");
    }
    assert_eq!(refuses_for(&mut c, A100, 433, 14), 10);
    assert_eq!(c.state(A100), AgentState::Declining);
}

#[test]
fn only_a_phone_that_rings_out_pauses_its_agent() {
    let no_answer = AgentState::Paused(Pause::NoAnswer);
    for (progress, end, wanted) in [
        (Some(180), Some(480), AgentState::WrapUp),
        (None, Some(480), AgentState::WrapUp),
        (Some(183), None, UNREACHABLE),
        (Some(180), None, no_answer),
    ] {
        let mut c = with(vec![("600", queue(&["100"]))]);
        c.caller("600");
        if let Some(status) = progress {
            c.responds(A100, status);
        }
        c.wait_s(if end.is_some() { 1 } else { 21 });
        if let Some(status) = end {
            c.responds(A100, status);
        }
        assert_eq!(c.state(A100), wanted, "{progress:?} {end:?}");
    }
}

#[test]
fn an_agent_without_a_phone_is_not_called_until_one_registers() {
    let mut c = with(vec![("600", queue(&["100"]))]);
    A100.sends(&mut c.h.w, "REGISTER", "sip:a.example", "Expires: 0\n");
    c.settle();
    assert_eq!(c.state(A100), UNREACHABLE);
    let caller = c.caller("600");
    c.wait_s(70);
    assert!(c.h.w.cdrs.is_empty(), "{:#?}", c.h.w.cdrs);
    A100.sends(&mut c.h.w, "REGISTER", "sip:a.example", "");
    c.settle();
    c.takes(A100, &caller);
}

#[test]
fn a_silent_phone_is_called_again_when_it_refreshes_its_binding() {
    let mut c = with(vec![("600", queue(&["100"]))]);
    let caller = c.caller("600");
    c.wait_s(40);
    assert_eq!((c.state(A100), c.offers(A100)), (UNREACHABLE, 1));
    A100.sends(&mut c.h.w, "REGISTER", "sip:a.example", "");
    c.settle();
    c.takes(A100, &caller);
}

#[test]
fn a_user_whose_calls_are_routed_to_a_trunk_needs_no_phone() {
    let mut settings = hoster();
    settings.routes.insert(0, route(prefixes(&["100"]), to("pbx")));
    let queues = vec![("600", queue(&["100"]))];
    let mut c = Centre::begin_with(settings, Services { queues, ..Services::default() });
    A100.sends(&mut c.h.w, "REGISTER", "sip:a.example", "Expires: 0\n");
    c.wait_s(2);
    assert_eq!(c.state(A100), AgentState::Idle);
    c.caller("600");
    assert!(c.h.carrier_got().unwrap().request_uri_str().starts_with("sip:100@"));
}

#[test]
fn do_not_disturb_and_a_forwarding_take_an_agent_out_without_a_call() {
    let forward = |to: &str| UserSettings { always: Some(to.into()), ..UserSettings::default() };
    let quiet = UserSettings { do_not_disturb: true, ..UserSettings::default() };
    for (away, state, back) in [
        (quiet, AgentState::DoNotDisturb, UserSettings::default()),
        (forward("101"), AgentState::Forwarded, forward("600")),
    ] {
        let mut c = with(vec![("600", queue(&["100"]))]);
        set(&mut c, A100, away);
        let caller = c.caller("600");
        c.wait_s(12);
        assert_eq!((c.state(A100), c.h.w.cdrs.len()), (state, 0));
        set(&mut c, A100, back);
        c.takes(A100, &caller);
    }
}

fn tiered(after_s: u64) -> Queue {
    let after = Duration::from_secs(after_s);
    let tiers = vec![Tier { first: 1, after: Duration::ZERO }, Tier { first: 2, after }];
    Queue { tiers, ..Queue::new("music".into(), addresses(&["102", "101", "100"])) }
}

#[test]
fn a_later_tier_gets_a_caller_if_the_earlier_ones_are_busy_and_its_time_has_come() {
    let mut c = with(vec![("600", tiered(10))]);
    // The first tier comes first also when it has been idle for the shortest time.
    for _ in 0..2 {
        let caller = c.caller("600");
        c.takes(A102, &caller);
        c.hangs_up(&caller);
    }
    let [first, second, third] = ["600"; 3].map(|name| c.caller(name));
    c.takes(A102, &first);
    c.takes(A101, &second);
    c.wait_s(9);
    assert_eq!(c.offers(A100), 0);
    c.wait_s(2);
    c.takes(A100, &third);
}

#[test]
fn nobody_waits_for_tiers_without_a_present_agent() {
    let mut c = with(vec![("600", tiered(600))]);
    c.dials(A102, "%2345%23");
    c.dials(A101, "*46%23");
    let caller = c.caller("600");
    c.takes(A100, &caller);
}

#[test]
fn a_caller_that_waits_for_its_tier_leaves_the_agent_to_another_queue() {
    let mut c = with(vec![("600", Queue { priority: 9, ..tiered(600) }), ("601", queue(&["100"]))]);
    let [_, _, _, other] = ["600", "600", "600", "601"].map(|name| c.caller(name));
    c.takes(A100, &other);
}

#[test]
fn agents_that_let_it_ring_do_not_keep_a_caller_from_the_next_tier() {
    let mut c = with(vec![("600", Queue { misses_max: 0, ..tiered(0) })]);
    let caller = c.caller("600");
    for agent in [A102, A101] {
        c.responds(agent, 180);
        c.wait_s(21);
    }
    c.takes(A100, &caller);
}

#[test]
fn an_agent_logs_out_of_one_queue_by_a_code_or_by_its_key() {
    let mut c =
        with(vec![("600", queue(&["100"])), ("601", queue(&["100"])), ("602", queue(&["101"]))]);
    c.watches(A100, "*45*100*600");
    for (code, state, is_lit) in [
        ("%2345*600%23", AgentState::Idle, false),
        ("%2345*601%23", AgentState::LoggedOut, false),
        ("*45*600%23", AgentState::Idle, true),
        ("*45%23", AgentState::Idle, true),
        ("*45*100*600", AgentState::Idle, false),
    ] {
        assert_eq!(c.dials(A100, code), Some(200), "{code}");
        c.wait_s(3);
        assert_eq!((c.shows("confirmed"), c.state(A100)), (is_lit, state), "{code}");
    }
    for code in
        ["*45*602%23", "%2345*602%23", "*45*101*602", "*46*600%23", "%2346*600%23", "%2345*"]
    {
        assert_eq!(c.dials(A100, code), Some(403), "{code}");
    }
    let [waits, served] = ["600", "601"].map(|name| c.caller(name));
    c.takes(A100, &served);
    c.hangs_up(&served);
    c.wait_s(1);
    assert_eq!(c.offers(A100), 1);
    c.dials(A100, "*45*100*600");
    c.wait_s(3);
    c.takes(A100, &waits);
}
