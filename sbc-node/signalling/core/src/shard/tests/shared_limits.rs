//! Limits that a cluster shares: each step of a call that needs capacity waits for it.

use super::basic::*;
use super::hoster::{B100, Cause, Hoster, hoster};
use super::world::*;
use super::{interfaces, recorders, users};
use crate::consult::{Decision, Reply};
use crate::contract::{Input, ShardCore};
use crate::guard::OverLimit;
use crate::routing::{
    Announcements, CallLimits, CallerLimit, CallsBy, Destination, LimitKey, RecordMode,
    RejectCause, RouteMatch, RouteTarget, Strategy,
};

fn calls(max: u32) -> CallLimits {
    CallLimits { max_calls: Some(max), max_cps: None }
}

fn trunk(name: &str) -> LimitKey {
    LimitKey::Trunk(name.into())
}

fn in_cluster(settings: Settings) -> World {
    let mut w = settings.begin();
    w.core.routing().table().share_limits();
    w
}

/// A sends the INVITE of its call number `n`.
fn call(w: &mut World, n: u32) -> String {
    let text = invite_text(w, &sdp(SDP_A)).replace("inside-call-1", &format!("inside-call-{n}"));
    w.says(Who::A, &text);
    text
}

#[test]
fn a_call_waits_for_each_limit_and_the_next_one_uses_the_share() {
    let mut settings = Settings::new();
    settings.pbx.limits = calls(1);
    settings.one.limits = calls(1);
    let mut w = in_cluster(settings);
    call(&mut w, 1);
    assert_eq!(w.grant_capacity(), trunk("pbx"));
    w.nothing(Who::B);
    assert_eq!(w.grant_capacity(), trunk("one"));
    let invite = w.expect(Who::B, "INVITE");
    // This node's own call fills the limit, so the cluster is not asked.
    call(&mut w, 2);
    assert!(w.rooms.is_empty());
    assert_eq!(w.cdrs[0].refused.as_ref().unwrap().cause, RejectCause::MaxCalls);
    w.answer(Who::B, &invite, 486, "busy", "");
    w.expect(Who::B, "ACK");
    call(&mut w, 3);
    w.expect(Who::B, "INVITE");
}

#[test]
fn a_limit_that_other_nodes_fill_refuses_as_on_a_single_node() {
    for full in ["pbx", "one"] {
        let refusal = |is_shared: bool| {
            let mut settings = Settings::new();
            settings.two.enabled = false;
            let limited = if full == "pbx" { &mut settings.pbx } else { &mut settings.one };
            limited.limits = calls(1);
            let mut w = if is_shared { in_cluster(settings) } else { settings.begin() };
            call(&mut w, 1);
            if is_shared {
                assert_eq!(w.deny_capacity(), trunk(full));
            } else {
                call(&mut w, 2);
            }
            let refused = w.cdrs[0].refused.as_ref().unwrap();
            (w.cdrs[0].status, refused.cause, refused.about.clone())
        };
        assert_eq!(refusal(true), refusal(false), "{full}");
    }
}

#[test]
fn a_request_without_a_decision_refuses_the_call_and_names_the_share() {
    let mut settings = Settings::new();
    settings.pbx.limits = calls(2);
    let mut w = in_cluster(settings);
    call(&mut w, 1);
    let (id, _) = w.rooms.remove(0);
    w.input(Input::CapacityAnswered { id });
    let limit = w.cdrs[0].refused.as_ref().unwrap().about.limit.clone().unwrap();
    assert_eq!((limit.value.as_str(), limit.share.as_deref()), ("2", Some("0")));
}

#[test]
fn a_trunk_that_other_nodes_fill_does_not_use_up_the_attempts() {
    let mut settings = Settings::new();
    settings.one.limits = calls(1);
    settings.calls.max_attempts = 1;
    let mut w = in_cluster(settings);
    call(&mut w, 1);
    w.deny_capacity();
    w.expect(Who::C, "INVITE");
}

#[test]
fn a_wait_costs_a_round_robin_group_no_turn() {
    let mut settings = Settings::new();
    settings.strategy = Strategy::RoundRobin;
    settings.pbx.limits = calls(9);
    let mut w = in_cluster(settings);
    for (n, who) in [(1, Who::B), (2, Who::C), (3, Who::B)] {
        call(&mut w, n);
        w.grant_capacity();
        w.expect(who, "INVITE");
    }
}

#[test]
fn a_failover_waits_for_capacity_in_the_next_trunk() {
    for has_room in [true, false] {
        let mut settings = Settings::new();
        settings.two.limits = calls(1);
        let mut w = in_cluster(settings);
        call(&mut w, 1);
        let invite = w.expect(Who::B, "INVITE");
        w.answer(Who::B, &invite, 503, "down", "");
        w.nothing(Who::C);
        assert!(w.cdrs.is_empty());
        if has_room {
            assert_eq!(w.grant_capacity(), trunk("two"));
            w.expect(Who::C, "INVITE");
        } else {
            w.deny_capacity();
            w.nothing(Who::C);
            assert_eq!(w.cdrs.len(), 1);
        }
    }
}

#[test]
fn a_call_that_is_cancelled_while_it_waits_leaves_no_claim() {
    for is_failover in [false, true] {
        let mut settings = Settings::new();
        settings.one.enabled = is_failover;
        settings.two.limits = calls(1);
        let mut w = in_cluster(settings);
        let text = call(&mut w, 1);
        if is_failover {
            let invite = w.expect(Who::B, "INVITE");
            w.answer(Who::B, &invite, 503, "down", "");
        }
        let head = text.split("Content-Type").next().unwrap();
        w.says(Who::A, &head.replace("INVITE", "CANCEL"));
        let demand = w.rooms[0].1.gate.demand(&calls(1), 0);
        assert_eq!((demand.used.calls, demand.waiting), (0, 0));
        w.grant_capacity();
        w.nothing(Who::C);
        w.assert_clean();
    }
}

#[test]
fn targets_that_ring_together_each_wait_for_their_capacity() {
    let mut settings = Settings::new();
    settings.control = Some("crm".into());
    settings.one.limits = calls(2);
    settings.two.limits = calls(1);
    let mut w = in_cluster(settings);
    call(&mut w, 1);
    let (id, _) = w.service_queries.pop_front().unwrap();
    let to =
        |trunk: &str| Destination { to: trunk.into(), together: true, ..Destination::default() };
    let decision = Decision::Route(vec![to("one"), to("two"), to("one")]);
    w.input(Input::Answered { id, reply: Reply::Controlled(decision) });
    let asked = [w.grant_capacity(), w.deny_capacity(), w.grant_capacity()];
    assert_eq!(asked, [trunk("one"), trunk("two"), trunk("one")]);
    assert_eq!(w.all(Who::B).len(), 2);
    w.nothing(Who::C);
}

#[test]
fn every_call_that_a_user_causes_gets_as_far_as_on_a_single_node() {
    let limit = |name: &str, by, max| CallerLimit {
        name: name.into(),
        by,
        limits: calls(max),
        over: OverLimit::Unavailable,
        retry_after_s: 1,
    };
    for cause in Cause::ALL {
        let is_reached = |max, is_shared| {
            let mut settings = hoster();
            settings.pbx.limits = calls(max + 1);
            settings.one.limits = calls(max);
            settings.admission.callers = vec![
                limit("users", CallsBy::User(Vec::new()), max),
                limit("all", CallsBy::Prefix(vec!["".into()]), max),
            ];
            let mut h = Hoster::begin(settings);
            if is_shared {
                h.w.core.routing().table().share_limits();
                h.w.grants_capacity = true;
            }
            h.causes(B100, cause, "tel:+4989777");
            h.carrier_got().is_some()
        };
        assert_eq!(is_reached(1, true), is_reached(1, false), "{cause:?}");
        assert!(is_reached(2, true), "{cause:?}");
    }
}

#[test]
fn a_phone_on_another_trunk_than_that_of_the_route_waits_for_capacity() {
    let mut settings = interfaces::both();
    settings.one.limits = calls(1);
    let mut w = in_cluster(settings);
    users::register(&mut w, Who::B, 1, "Contact: <sip:bob@192.0.2.1:5060>\n");
    w.expect(Who::B, "200");
    let invite = interfaces::request(&mut w, "INVITE", &sdp(SDP_A));
    w.says(Who::C, &invite);
    w.nothing(Who::B);
    assert_eq!(w.grant_capacity(), trunk("one"));
    w.expect(Who::B, "INVITE");
}

#[test]
fn a_recorder_waits_for_capacity_in_its_trunk() {
    let mut settings = recorders::to_recorder(RecordMode::Always);
    settings.two.limits = calls(1);
    let mut w = in_cluster(settings);
    set_up(&mut w, "", "");
    w.nothing(Who::C);
    assert_eq!(w.grant_capacity(), trunk("two"));
    w.expect(Who::C, "INVITE");
}

#[test]
fn the_announcement_of_a_refusal_waits_for_capacity_in_the_trunk_of_its_caller() {
    let mut settings = Settings::new();
    settings.pbx.limits = calls(1);
    settings.routes = vec![super::hoster::route(RouteMatch::default(), RouteTarget::Reject(403))];
    let sounds = Announcements { by_status: Vec::new(), other: Some("barred".into()) };
    settings.calls.route_announcements = vec![("route".into(), sounds)];
    let mut w = in_cluster(settings);
    call(&mut w, 1);
    assert_eq!(w.grant_capacity(), trunk("pbx"));
    w.expect(Who::A, "183");
}
