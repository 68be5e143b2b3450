//! BLF, presence and stored messages at their limits, with bad input and after a takeover.

use super::basic::{SDP_A, sdp};
use super::hoster::{route, to};
use super::presence::{notified, office, register, says};
use super::world::*;
use crate::contract::{Input, ShardCore};
use crate::presence::{MessagePolicy, Package, Policy, PresenceUpdate, Value, Written};
use crate::routing::RouteMatch;
use crate::sip::HeaderName;

#[test]
fn after_a_power_cut_phones_that_are_refused_come_back_at_different_times() {
    let policy = Policy { subscriptions_per_s: 10, ..Policy::default() };
    let mut w = office(policy).begin();
    let mut waits = Vec::new();
    let mut accepted = 0;
    for _ in 0..40 {
        says(&mut w, Who::C, "SUBSCRIBE", "bob", "Event: dialog\n");
        let answer = w.got(Who::C);
        match answer.status() {
            Some(200) => accepted += 1,
            _ => waits.push(answer.number(HeaderName::RetryAfter).unwrap().unwrap()),
        }
    }
    assert_eq!((accepted, waits.len()), (11, 29));
    assert!(waits.iter().all(|s| (5..60).contains(s)), "{waits:?}");
    waits.sort_unstable();
    waits.dedup();
    assert!(waits.len() > 10, "{waits:?}");
    assert_eq!(w.core.presence_stats().subscriptions_refused, 29);
    w.ms(1_000);
    w.forget(Who::C);
    says(&mut w, Who::C, "SUBSCRIBE", "bob", "Event: dialog\n");
    w.expect(Who::C, "200");
}

#[test]
fn tables_have_limits() {
    let policy = Policy { watchers_max: 2, publications_max: 1, ..Policy::default() };
    let mut w = office(policy).begin();
    for status in ["200", "200", "503"] {
        says(&mut w, Who::C, "SUBSCRIBE", "bob", "Event: presence\n");
        w.expect(Who::C, status);
    }
    let document = "Event: presence\nContent-Type: application/pidf+xml\n\n<presence/>";
    for status in ["200", "403"] {
        says(&mut w, Who::B, "PUBLISH", "bob", document);
        w.expect(Who::B, status);
    }
}

#[test]
fn bad_input_gets_a_named_answer() {
    let mut w = office(Policy::default()).begin();
    let large = format!(
        "Content-Type: application/pidf+xml\n\n<presence>{}</presence>",
        "x".repeat(60_000)
    );
    for (method, to, rest, status) in [
        ("SUBSCRIBE", "nobody", "Event: dialog\n", "480"),
        ("SUBSCRIBE", "bob", "Event: dialog\nExpires: 5\n", "423"),
        ("SUBSCRIBE", "bob", "Event: dialog\nAccept: text/plain\n", "406"),
        (
            "PUBLISH",
            "carol",
            "Event: dialog\nContent-Type: application/dialog-info+xml\n\n<a/>",
            "489",
        ),
        ("PUBLISH", "carol", "Event: presence\n", "400"),
        ("PUBLISH", "carol", "Event: presence\nContent-Type: text/plain\n\nopen", "415"),
        (
            "PUBLISH",
            "carol",
            "Event: presence\nContent-Type: application/pidf+xml\n\n<presence>",
            "400",
        ),
        ("PUBLISH", "carol", &format!("Event: presence\n{large}"), "413"),
        ("PUBLISH", "carol", "Event: presence\nSIP-If-Match: x\n", "412"),
    ] {
        says(&mut w, Who::C, method, to, rest);
        w.expect(Who::C, status);
    }
    assert_eq!(w.core.presence_stats().publications_refused, 6);
    assert_eq!(w.core.presence_stats().subscriptions, 0);
}

#[test]
fn rfc6665_4_2_1_1_an_unknown_package_gets_489_and_reaches_no_phone() {
    let mut w = office(Policy::default()).begin();
    register(&mut w, Who::B);
    for (who, event) in [(Who::C, "Event: kpml\n"), (Who::B, "Event: ua-profile\n"), (Who::C, "")] {
        says(&mut w, who, "SUBSCRIBE", "bob", event);
        let refused = w.expect(who, "489");
        assert_eq!(refused.header(HeaderName::AllowEvents), Some(&*Package::allow_events()));
        w.nothing(Who::B);
    }
}

#[test]
fn an_unknown_package_follows_a_route_that_names_it_or_leads_to_a_server() {
    let mut settings = office(Policy::default());
    let named = RouteMatch { events: vec!["kpml".into()], ..RouteMatch::default() };
    settings.routes.insert(0, route(named, to("one")));
    let mut w = settings.begin();
    register(&mut w, Who::B);
    says(&mut w, Who::C, "SUBSCRIBE", "bob", "Event: kpml\n");
    w.expect(Who::B, "SUBSCRIBE");
    says(&mut w, Who::C, "SUBSCRIBE", "+4930123", "Event: ua-profile\n");
    w.expect(Who::A, "SUBSCRIBE");
}

#[test]
fn messages_to_a_user_who_never_comes_back_end() {
    let messages = MessagePolicy { count: 2, bytes: 1_000, ..MessagePolicy::default() };
    let mut w = office(Policy { messages, ..Policy::default() }).begin();
    let text = |length: usize| format!("Content-Type: text/plain\n\n{}", "x".repeat(length));
    for (length, status) in [(2_000, "413"), (10, "202"), (700, "480"), (10, "202"), (10, "480")] {
        says(&mut w, Who::C, "MESSAGE", "bob", &text(length));
        w.expect(Who::C, status);
    }
    let typing = "Content-Type: application/im-iscomposing+xml\n\n<isComposing/>";
    says(&mut w, Who::C, "MESSAGE", "carol", typing);
    w.expect(Who::C, "480");
    let stats = w.core.presence_stats();
    assert_eq!((stats.messages, stats.messages_refused), (2, 3));
    w.ms(8 * 24 * 3_600_000);
    let stats = w.core.presence_stats();
    assert_eq!((stats.messages, stats.messages_dropped), (0, 2));
    w.assert_clean();
}

#[test]
fn a_phone_that_never_renews_or_answers_is_forgotten() {
    let mut w = office(Policy::default()).begin();
    says(&mut w, Who::C, "SUBSCRIBE", "bob", "Event: dialog\nExpires: 60\n");
    w.expect(Who::C, "200");
    notified(&mut w, Who::C);
    w.ms(59_000);
    let (last, _) = notified(&mut w, Who::C);
    assert_eq!(last.header(HeaderName::SubscriptionState), Some("terminated;reason=timeout"));
    assert_eq!(w.core.presence_stats().subscriptions_expired, 1);
    says(&mut w, Who::C, "SUBSCRIBE", "bob", "Event: dialog\n");
    w.expect(Who::C, "200");
    w.ms(40_000);
    let stats = w.core.presence_stats();
    assert_eq!((stats.subscriptions, stats.subscriptions_lost), (0, 1));
    w.forget(Who::C);
    w.assert_clean();
}

/// Gives what one node has written to another.
pub(super) fn replicate(from: &mut World, to: &mut World, gone: bool) {
    for row in from.rows.drain(..) {
        let aor: Box<str> = (*row.aor).into();
        let written = Written { row, node: 1, orphan: gone, gone };
        let update = Box::new(PresenceUpdate::Written(Box::new(written)));
        to.input(Input::PresenceUpdate { aor, update });
    }
}

pub(super) fn node(number: u16) -> World {
    let mut settings = office(Policy { replicated: true, ..Policy::default() });
    settings.node = Some(number);
    settings.seed = u8::try_from(number).unwrap();
    settings.begin()
}

#[test]
fn blf_shows_calls_of_another_node_and_outlives_its_own() {
    let mut first = node(1);
    let mut second = node(2);
    says(&mut first, Who::C, "SUBSCRIBE", "bob", "Event: dialog\nExpires: 600\n");
    let ok = first.expect(Who::C, "200");
    notified(&mut first, Who::C);
    let rows = first.rows.clone();
    replicate(&mut first, &mut second, false);
    second.ms(100);
    second.nothing(Who::C);

    // The second node has a call of the user, and the first one notifies the phone.
    super::users::register(&mut second, Who::B, 1, "Contact: <sip:bob@192.0.2.1:5060>\n");
    second.expect(Who::B, "200");
    let invite = second.a_calls(&sdp(SDP_A));
    second.answer(Who::B, &invite, 180, "bobtag", "");
    let calls = |w: &World| w.rows.iter().filter(|r| matches!(r.value, Value::Calls(_))).count();
    assert_eq!(calls(&second), 1);
    replicate(&mut second, &mut first, false);
    let (before, body) = notified(&mut first, Who::C);
    assert!(body.contains("<state>early</state>"), "{body}");

    // The first node dies: the second one carries the subscription on.
    first.rows = rows;
    replicate(&mut first, &mut second, true);
    let (after, body) = notified(&mut second, Who::C);
    assert_eq!(after.call_id(), before.call_id());
    assert_eq!(Some(after.from_tag()), ok.to_tag());
    assert!(after.cseq().unwrap().number > before.cseq().unwrap().number);
    assert!(body.contains("state=\"full\"") && body.contains("<state>early</state>"), "{body}");
    assert_eq!(second.core.presence_stats().subscriptions_adopted, 1);
}

#[test]
fn blf_forgets_the_calls_of_a_dead_node_unless_another_carries_them_on() {
    let mut first = node(1);
    let mut second = node(2);
    says(&mut first, Who::C, "SUBSCRIBE", "bob", "Event: dialog\nExpires: 600\n");
    first.expect(Who::C, "200");
    notified(&mut first, Who::C);
    replicate(&mut first, &mut second, false);
    super::users::register(&mut second, Who::B, 1, "Contact: <sip:bob@192.0.2.1:5060>\n");
    second.a_invites(&sdp(SDP_A));
    second.expect(Who::B, "200");
    let invite = second.expect(Who::B, "INVITE");
    second.answer(Who::B, &invite, 180, "bobtag", "");
    let rows: Vec<_> = second.rows.clone();
    replicate(&mut second, &mut first, false);
    notified(&mut first, Who::C);
    second.rows = rows.into_iter().filter(|r| matches!(r.value, Value::Calls(_))).collect();
    replicate(&mut second, &mut first, true);
    first.ms(1_000);
    first.nothing(Who::C);
    first.ms(1_500);
    let (_, body) = notified(&mut first, Who::C);
    assert!(body.contains("<state>terminated</state>"), "{body}");
}

#[test]
fn without_presence_every_request_goes_its_way() {
    let mut settings = office(Policy::default());
    settings.presence = None;
    let mut w = settings.begin();
    says(&mut w, Who::C, "SUBSCRIBE", "bob", "Event: dialog\n");
    w.expect(Who::C, "480");
    says(&mut w, Who::C, "MESSAGE", "bob", "Content-Type: text/plain\n\nhi");
    w.expect(Who::C, "480");
}
