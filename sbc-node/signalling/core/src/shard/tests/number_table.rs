//! The table of numbers with its fallbacks, and blocked callers. A is the carrier, B a customer.

use regex::Regex;

use super::basic::*;
use super::hoster::{self, route, to};
use super::world::*;
use crate::contract::ShardCore;
use crate::routing::{
    Assignment, Field, RejectCause, RouteMatch, RouteQuery, RouteTarget, Translation,
};
use crate::sip::HeaderName;

const MOBILE: &str = "+4917012345";

fn from(trunk: &str) -> RouteMatch {
    RouteMatch { trunks: vec![trunk.into()], ..RouteMatch::default() }
}

/// Numbers decide for all calls. Other calls of B go out by C, and those of A are refused.
fn provider() -> Settings {
    let mut settings = Settings::new();
    settings.two.trusted = true;
    settings.routes = vec![
        route(RouteMatch::default(), RouteTarget::Numbers),
        route(from("one"), to("two")),
        route(from("pbx"), RouteTarget::Reject(410)),
    ];
    settings
}

fn assign(w: &mut World, pattern: &str, to: &str, fallback: Option<&str>) {
    let row = Assignment { to: to.into(), fallback: fallback.map(|n| n.parse().unwrap()) };
    w.core.routing().table().rows().numbers.set(pattern.parse().unwrap(), row).unwrap();
}

/// A calls +4930123, with each text of `changes` replaced.
fn call(w: &mut World, changes: &[(&str, &str)]) {
    let call_id = w.branch();
    let mut text = invite_text(w, &sdp(SDP_A)).replace("inside-call-1", &call_id);
    for (old, new) in changes {
        text = text.replace(old, new);
    }
    w.says(Who::A, &text);
}

fn refuses(w: &mut World, who: Who, status: u16) {
    let invite = w.expect(who, "INVITE");
    w.answer(who, &invite, status, "tag", "");
    w.expect(who, "ACK");
}

/// The final status that A has got.
fn outcome(w: &mut World) -> Option<u16> {
    w.all(Who::A).iter().filter_map(|message| message.status()).find(|status| *status >= 200)
}

#[test]
fn the_longest_block_decides_and_an_unknown_number_goes_on() {
    let mut w = provider().begin();
    call(&mut w, &[]);
    assert_eq!(outcome(&mut w), Some(410));
    assign(&mut w, "+4930*", "one", None);
    call(&mut w, &[]);
    w.expect(Who::B, "INVITE sip:+4930123@");
    assign(&mut w, "0049301*", "two", None);
    call(&mut w, &[]);
    w.expect(Who::C, "INVITE sip:+4930123@");
    assign(&mut w, "+4930123", "carriers", None);
    call(&mut w, &[]);
    refuses(&mut w, Who::B, 503);
    w.expect(Who::C, "INVITE sip:+4930123@");
    w.forget(Who::A);
    assign(&mut w, "+4930123", "gone", None);
    call(&mut w, &[]);
    assert_eq!(outcome(&mut w), Some(500));
}

#[test]
fn no_row_takes_an_emergency_number() {
    let mut settings = provider();
    settings.admission.emergency = vec!["112".into()];
    settings.routes[2] = route(from("pbx"), to("two"));
    let mut w = settings.begin();
    assign(&mut w, "1*", "one", None);
    assign(&mut w, "112", "one", None);
    call(&mut w, &[("+4930123", "112")]);
    w.expect(Who::C, "INVITE sip:112@");
    call(&mut w, &[("+4930123", "113")]);
    w.expect(Who::B, "INVITE sip:113@");
}

#[test]
fn a_failed_target_falls_back_by_its_own_routes_and_a_busy_one_does_not() {
    let mut w = provider().begin();
    assign(&mut w, "+4930*", "one", Some(MOBILE));
    call(&mut w, &[]);
    refuses(&mut w, Who::B, 486);
    assert_eq!(outcome(&mut w), Some(486));
    w.nothing(Who::C);
    call(&mut w, &[]);
    refuses(&mut w, Who::B, 500);
    let invite = w.expect(Who::C, "INVITE sip:+4917012345@");
    let diversion = invite.header(HeaderName::Diversion).unwrap();
    assert!(diversion.contains("+4930123@") && diversion.contains("unavailable"), "{diversion}");
    w.answer(Who::C, &invite, 486, "tag", "");
    assert_eq!(outcome(&mut w), Some(486));
    let cdr = w.cdrs.last().unwrap();
    let attempts: Vec<_> = cdr.attempts.iter().map(|a| (&*a.trunk, a.status)).collect();
    assert_eq!(attempts, [("one", 500), ("two", 486)]);
}

#[test]
fn a_target_that_cannot_be_tried_falls_back_at_once() {
    let mut settings = provider();
    settings.one.enabled = false;
    settings.calls.max_attempts = 1;
    let mut w = settings.begin();
    assign(&mut w, "+4930*", "one", Some(MOBILE));
    let table = w.core.routing().table().clone();
    let query = RouteQuery { ruri_user: "+4930123", ..RouteQuery::default() };
    let steps = table.explain(w.now, table.trunk_by_name("pbx").unwrap(), &query).steps;
    assert_eq!(steps[0], "the number +4930* belongs to one");
    assert_eq!(steps[3], "so the fallback +4917012345 is called, by the routes of one");
    call(&mut w, &[]);
    refuses(&mut w, Who::C, 486);
    w.nothing(Who::B);
    assert_eq!(&*w.cdrs[0].attempts[0].trunk, "one");
}

#[test]
fn a_fallback_is_called_after_the_last_attempt_that_is_allowed() {
    let mut settings = provider();
    settings.calls.max_attempts = 1;
    let mut w = settings.begin();
    assign(&mut w, "+4930*", "carriers", Some(MOBILE));
    call(&mut w, &[]);
    refuses(&mut w, Who::B, 500);
    w.expect(Who::C, "INVITE sip:+4917012345@");
}

#[test]
fn a_fallback_does_not_reach_a_number_that_its_trunk_may_not_call() {
    let mut settings = provider();
    settings.routes.insert(1, route(from("one"), RouteTarget::Reject(403)));
    let mut w = settings.begin();
    assign(&mut w, "+4930*", "one", Some("+1900555"));
    call(&mut w, &[]);
    refuses(&mut w, Who::B, 500);
    assert_eq!(outcome(&mut w), Some(500));
    w.nothing(Who::C);
}

#[test]
fn numbers_that_fall_back_to_each_other_make_no_loop() {
    let mut w = provider().begin();
    assign(&mut w, "+4930123", "one", Some(MOBILE));
    assign(&mut w, MOBILE, "two", Some("+4930123"));
    call(&mut w, &[]);
    refuses(&mut w, Who::B, 500);
    refuses(&mut w, Who::C, 500);
    assert_eq!(outcome(&mut w), Some(500));
    w.nothing(Who::B);
}

#[test]
fn a_fallback_that_another_network_brings_back_ends() {
    let mut settings = provider();
    settings.one.enabled = false;
    settings.pbx.trusted = true;
    let mut w = settings.begin();
    assign(&mut w, "+4930*", "one", Some(MOBILE));
    call(&mut w, &[("Subject: hello", "Diversion: <sip:+4917012345@mobile.example>")]);
    assert_eq!(outcome(&mut w), Some(500));
    // Without Diversion, the rounds are counted.
    for _ in 0..10 {
        call(&mut w, &[]);
        w.expect(Who::C, "INVITE");
    }
    call(&mut w, &[]);
    w.nothing(Who::C);
}

#[test]
fn the_fallback_of_a_user_obeys_the_barrings_of_its_tenant() {
    for (number, is_barred) in [("+4930111100", true), ("+4940222100", false)] {
        let mut settings = hoster::hoster();
        let barred =
            RouteMatch { tenants: vec!["a.example".into()], ..hoster::prefixes(&["+49170"]) };
        settings.routes.insert(0, route(barred, RouteTarget::Reject(403)));
        settings.routes.insert(0, route(from("pbx"), RouteTarget::Numbers));
        let mut w = settings.begin();
        assign(&mut w, number, "one", Some(MOBILE));
        call(&mut w, &[("+4930123", number)]);
        hoster::pass_on(&mut w);
        let is_called = w.all(Who::A).iter().any(|m| m.request_uri_str().contains(MOBILE));
        assert_eq!(is_called, !is_barred, "{}", w.ladder);
    }
}

#[test]
fn a_blocked_number_is_refused_in_every_spelling_but_not_as_a_prefix() {
    let mut settings = Settings::new();
    settings.admission.emergency = vec!["112".into()];
    let pattern = Regex::new("^0([1-9].*)").unwrap();
    let national =
        Translation { fields: vec![Field::From], when: vec![], pattern, replace: "+49$1".into() };
    settings.pbx.translate_in = vec![national];
    let mut w = settings.begin();
    let blocked = w.core.routing().table().rows().blocked.clone();
    blocked.insert("+49891234567".parse().unwrap()).unwrap();
    let own = "sip:+4989555@pbx.inside.example";
    for uri in [
        "sip:+49891234567@a.example",
        "sip:0049891234567@a.example",
        "sip:49891234567@a.example",
        "sip:089-123.4567@a.example",
        "sip:%2B49(89)1234567;cpc=ordinary@a.example;user=phone",
        "tel:+49-89-1234567",
        "tel:1234567;phone-context=+49-89",
    ] {
        let asserted = format!("P-Asserted-Identity: <sip:bob@a.example>, <{uri}>");
        for change in [(own, uri), ("Subject: hello", asserted.as_str())] {
            call(&mut w, &[change]);
            assert_eq!(outcome(&mut w), Some(403), "{change:?}");
            let refused = w.cdrs.pop().unwrap().refused.unwrap();
            assert_eq!(refused.cause, RejectCause::BlockedCaller);
            assert_eq!(refused.about.notes, ["number +49891234567"]);
            call(&mut w, &[change, ("+4930123", "112")]);
            w.expect(Who::B, "INVITE sip:112@");
        }
    }
    for other in ["tel:+498912345678", "tel:+4989123456", "sip:1234567@a.example"] {
        call(&mut w, &[(own, other)]);
        w.expect(Who::B, "INVITE");
    }
    blocked.remove("0049891234567".parse().unwrap());
    call(&mut w, &[(own, "tel:+49891234567")]);
    w.expect(Who::B, "INVITE");
}
