//! Routes and scripts that answer with 302 (RFC 3261 §8.3).

use std::sync::Arc;

use regex::Regex;

use super::basic::*;
use super::hoster::{self, A100, Cause, Hoster, prefixes, route, to};
use super::screening::{numbers, rule};
use super::scripts::{Verdict, script};
use super::signatures::signing;
use super::world::*;
use crate::consult::{Consulting, Decision, Destination, Findings, RedirectTo, Reply};
use crate::contract::{EndCause, EndedBy, Input, ShardCore};
use crate::net::Transport;
use crate::routing::RedirectExtra::{ContactIdentity, Identity, RoutingNumber};
use crate::routing::{
    Peer, RedirectExtra, RedirectWith, RouteConfig, RouteMatch, RouteTarget, ScreenAction,
    ScreenConditions, Strategy, Translation,
};
use crate::sip::{HeaderName, Message};

fn redirecting(matches: RouteMatch, target: RouteTarget, with: &[RedirectExtra]) -> RouteConfig {
    RouteConfig { redirect: Some(RedirectWith::of(with)), ..route(matches, target) }
}

/// Makes the calls of A get a 302.
fn server(mut settings: Settings, target: RouteTarget, with: &[RedirectExtra]) -> Settings {
    let matches = RouteMatch { trunks: vec!["pbx".into()], ..RouteMatch::default() };
    settings.routes = vec![redirecting(matches, target, with)];
    settings
}

fn translation(pattern: &str, replace: &str) -> Vec<Translation> {
    let pattern = Regex::new(pattern).unwrap();
    vec![Translation { fields: Vec::new(), when: Vec::new(), pattern, replace: replace.into() }]
}

fn calls(w: &mut World, uri: &str, headers: &str) {
    let invite = invite_text(w, &format!("{headers}{}", sdp(SDP_A)));
    w.says(Who::A, &invite.replace("sip:+4930123@10.0.0.9", uri));
}

fn redirection(w: &mut World, uri: &str, headers: &str) -> Message {
    calls(w, uri, headers);
    w.expect(Who::A, "302")
}

fn contacts(response: &Message) -> Vec<&str> {
    response.lines(HeaderName::Contact).collect()
}

const DIALLED: &str = "sip:+4930123@10.0.0.9";

#[test]
fn rfc3261_8_3_the_caller_gets_the_targets_in_order_and_nothing_is_allocated() {
    let mut settings = server(Settings::new(), to("carriers"), &[]);
    settings.two.translate_out = translation(r"^\+49", "0");
    let named = Peer { host: "gw.example".into(), port: None, transport: Some(Transport::Tcp) };
    settings.two.peers = vec![named, peer("2001:db8::2")];
    let mut w = settings.begin();
    // A redirect server ignores what it does not understand.
    let invite = invite_text(&mut w, &format!("Require: sec-agree\n{}", sdp(SDP_A)));
    w.says(Who::A, &invite);
    let response = w.expect(Who::A, "302");
    assert_eq!(
        contacts(&response),
        [
            "<sip:+4930123@192.0.2.1:5060>;q=1.0",
            "<sip:030123@gw.example;transport=tcp>;q=0.9",
            "<sip:030123@[2001:db8::2]:5060>;q=0.8"
        ]
    );
    assert!(w.anchor.sessions.is_empty());

    // RFC 3261 §17.2.1: the response is repeated until its ACK.
    let sent =
        |w: &World| hoster::received(w, Who::A).iter().filter(|m| m.status() == Some(302)).count();
    w.says(Who::A, &invite);
    w.ms(600);
    assert_eq!(sent(&w), 3);
    let invite = crate::sip::parse(wire_form(&invite).into(), &Default::default()).unwrap();
    let to = response.header(HeaderName::To).unwrap();
    let ack = format!(
        "ACK {DIALLED} SIP/2.0\nVia: {}\nMax-Forwards: 70\nFrom: {}\nTo: {to}\nCall-ID: {}\nCSeq: 101 ACK\n",
        invite.header(HeaderName::Via).unwrap(),
        invite.header(HeaderName::From).unwrap(),
        invite.call_id().unwrap()
    );
    w.says(Who::A, &ack);
    w.assert_clean();
    assert_eq!(sent(&w), 3);
    w.nothing(Who::B);

    let [cdr] = &w.cdrs[..] else { panic!("{:?}", w.cdrs) };
    assert_eq!((cdr.status, cdr.ended_by), (302, EndedBy::Sbc(EndCause::Redirected)));
    assert_eq!(cdr.hangup(), "redirected to one, then two");
    assert_eq!(
        (&*cdr.billing.route, cdr.billing.contacts.len(), cdr.attempts.len()),
        ("route", 3, 0)
    );
    let stats = w.core.stats();
    assert_eq!([stats.redirected, stats.attempts, stats.refused, stats.failed], [1, 0, 0, 0]);
}

#[test]
fn only_the_limits_of_the_caller_count_and_unusable_trunks_are_left_out() {
    let mut settings = server(Settings::new(), to("carriers"), &[]);
    settings.one.enabled = false;
    settings.two.limits.max_calls = Some(1);
    settings.pbx.limits.max_calls = Some(1);
    let mut w = settings.begin();
    for call in ["first", "second"] {
        let invite = invite_text(&mut w, "").replace("inside-call-1", call);
        w.says(Who::A, &invite);
        assert_eq!(contacts(&w.expect(Who::A, "302")), ["<sip:+4930123@192.0.2.2:5060>;q=1.0"]);
    }
    for (off, status) in [("pbx", "503"), ("one", "500")] {
        let mut settings = server(Settings::new(), to("one"), &[]);
        settings.pbx.enabled = off != "pbx";
        settings.one.enabled = off != "one";
        let mut w = settings.begin();
        calls(&mut w, DIALLED, "");
        assert!(!w.expect(Who::A, status).has(HeaderName::Contact));
    }
}

#[test]
fn a_response_has_ten_targets_at_most_and_fits_a_datagram() {
    for (label, is_cut) in
        [("gw".to_owned(), false), (["a".repeat(60), "b".repeat(60)].join("."), true)]
    {
        let mut settings = server(Settings::new(), to("one"), &[]);
        settings.one.peers = (0..14).map(|n| peer(&format!("{label}{n}.example"))).collect();
        let mut w = settings.begin();
        let response = redirection(&mut w, DIALLED, "");
        let count = contacts(&response).len();
        assert!(response.as_bytes().len() <= 1_400);
        assert_eq!((count < 10, count > 10), (is_cut, false), "{count}");
        assert_eq!(w.cdrs[0].billing.contacts.len(), count);
    }
}

#[test]
fn rfc8224_the_signature_is_over_global_numbers_in_the_header_or_in_each_contact() {
    let ask = |with: RedirectExtra, headers: &str| {
        let mut settings = server(signing(), to("carriers"), &[with]);
        settings.one.trusted = true;
        settings.routes[0].strip = 1;
        settings.routes[0].prefix = "+49".into();
        settings.two.translate_out = translation(r"^\+49", "0");
        redirection(&mut settings.begin(), "sip:93012345@10.0.0.9", headers)
    };
    let response = ask(Identity, "");
    assert_eq!(response.header(HeaderName::Identity), Some("A 4989555 493012345"));
    assert!(response.has(HeaderName::Date) && !contacts(&response)[0].contains('?'));
    let response = ask(ContactIdentity, "");
    let embedded = "<sip:03012345@192.0.2.2:5060?Identity=A%204989555%20493012345>;q=0.9";
    assert_eq!((contacts(&response)[1], response.has(HeaderName::Identity)), (embedded, false));
    // RFC 3323: the untrusted trunk does not learn a withheld number.
    let response = ask(ContactIdentity, "Privacy: id\n");
    let signed: Vec<bool> = contacts(&response).iter().map(|one| one.contains('?')).collect();
    assert_eq!(signed, [true, false]);
    assert!(!ask(Identity, "Privacy: id\n").has(HeaderName::Identity));
    assert!(!ask(RoutingNumber, "").has(HeaderName::Identity));
}

#[test]
fn rfc8224_8_3_a_number_that_may_lack_its_country_code_is_not_signed() {
    let global = Some("A 12025550100 4930123");
    for (caller, signature) in [
        ("2025550100", global),
        ("+1-202-555-0100", global),
        ("202-555-0100", None),
        ("(202)555.0100", None),
        ("911", None),
    ] {
        let mut settings = server(signing(), RouteTarget::OwnUri, &[Identity]);
        settings.pbx.translate_in = translation("^([2-9][0-9]{9})$", "+1$1");
        let mut w = settings.begin();
        let invite = invite_text(&mut w, "");
        w.says(Who::A, &invite.replace("+4989555", caller));
        assert_eq!(w.expect(Who::A, "302").header(HeaderName::Identity), signature, "{caller}");
    }
}

#[test]
fn a_replacement_that_the_caller_will_not_present_is_not_signed() {
    let mut settings = server(signing(), RouteTarget::OwnUri, &[Identity]);
    settings.screening = vec![rule("all", ScreenConditions::default(), ScreenAction::Replace)];
    settings.pbx.caller_id = Some("+4940111222".into());
    assert!(!redirection(&mut settings.begin(), DIALLED, "").has(HeaderName::Identity));
}

#[test]
fn rfc8946_a_call_that_the_caller_forwards_from_its_own_number_gets_a_div() {
    let mut settings = server(signing(), RouteTarget::OwnUri, &[Identity]);
    settings.pbx.callers = Some(Arc::new(numbers(&["+4930999*"])));
    let headers = "Diversion: <sip:+4930999888@x>\nIdentity: A 4989555 4930999888\n";
    let response = redirection(&mut settings.begin(), DIALLED, headers);
    assert_eq!(response.header(HeaderName::Identity), Some("div 4989555 4930999888 4930123"));
}

#[test]
fn a_signing_service_returns_the_callers_own_uri_without_its_password() {
    let mut settings = server(signing(), RouteTarget::OwnUri, &[Identity]);
    settings.pbx.translate_in = translation("^0", "+49");
    let mut w = settings.begin();
    let response = redirection(&mut w, "sip:03012345:secret@10.0.0.9:5060;x=1", "");
    assert_eq!(contacts(&response), ["<sip:03012345@10.0.0.9:5060;x=1>;q=1.0"]);
    assert_eq!(response.header(HeaderName::Identity), Some("A 4989555 493012345"));
    assert_eq!(w.cdrs[0].hangup(), "redirected to its own URI");
}

#[test]
fn rfc4694_npdi_says_that_the_look_up_has_answered() {
    let ask = |target, with: &[RedirectExtra], uri: &str, found: Option<&str>, is_known: bool| {
        let mut settings = server(Settings::new(), target, with);
        let screened = ["pbx".into()].into_iter().collect();
        settings.consulting = Arc::new(Consulting { screened, ..Consulting::default() });
        let mut w = settings.begin();
        calls(&mut w, uri, "");
        let (id, _) = w.service_queries.pop_front().unwrap();
        let routing_number = found.map(Into::into);
        let findings =
            Findings { routing_number, is_portability_known: is_known, ..Findings::default() };
        w.input(Input::Answered { id, reply: Reply::Screened(findings) });
        w.expect(Who::A, "302");
        w.cdrs[0].billing.contacts[0].uri.clone()
    };
    let own =
        |uri, found, is_known| ask(RouteTarget::OwnUri, &[RoutingNumber], uri, found, is_known);
    let ported = Some("+4930999");
    assert_eq!(own(DIALLED, ported, true), "sip:+4930123;npdi;rn=+4930999@10.0.0.9;user=phone");
    assert_eq!(own(DIALLED, None, true), "sip:+4930123;npdi@10.0.0.9;user=phone");
    assert_eq!(own(DIALLED, None, false), DIALLED);
    assert_eq!(own("tel:+4930123;rn=+1", ported, true), "tel:+4930123;npdi;rn=+4930999");
    let at_one = |with: &[RedirectExtra]| ask(to("one"), with, DIALLED, ported, true);
    assert_eq!(at_one(&[RoutingNumber]), "sip:+4930123;npdi;rn=+4930999@192.0.2.1:5060;user=phone");
    assert_eq!(at_one(&[]), "sip:+4930123@192.0.2.1:5060");
}

#[test]
fn the_script_redirects_to_its_own_targets_or_to_those_of_the_routes() {
    let ask = |target: RedirectTo| {
        let mut settings = Settings::new();
        let decision = Decision::Redirect(target, RedirectWith::default());
        settings.script = Some(script(move |_, _, _| Verdict::Go(decision.clone())));
        let mut w = settings.begin();
        w.core.start_script(w.now);
        contacts(&redirection(&mut w, DIALLED, "")).join(" ")
    };
    let routed = "<sip:+4930123@192.0.2.1:5060>;q=1.0 <sip:+4930123@192.0.2.2:5060>;q=0.9";
    assert_eq!(ask(RedirectTo::Routed), routed);
    assert_eq!(ask(RedirectTo::OwnUri), "<sip:+4930123@10.0.0.9>;q=1.0");
    let headers = vec![("X-A".into(), "b>\r\n".into()), ("Via".into(), "x".into())];
    let chosen = vec![
        Destination { to: "two".into(), called: Some("77".into()), ..Destination::default() },
        Destination { to: "one".into(), together: true, headers, ..Destination::default() },
    ];
    let wanted = "<sip:77@192.0.2.2:5060>;q=1.0 <sip:+4930123@192.0.2.1:5060?X-A=b%3E%0D%0A>;q=1.0";
    assert_eq!(ask(RedirectTo::Chosen(chosen)), wanted);
}

#[test]
fn the_targets_of_an_application_are_redirected_to_as_well() {
    let mut settings = server(Settings::new(), to("one"), &[]);
    settings.routes[0].control = Some("app".into());
    let mut w = settings.begin();
    calls(&mut w, DIALLED, "");
    let (id, _) = w.service_queries.pop_front().unwrap();
    let chosen = vec![Destination { to: "two".into(), ..Destination::default() }];
    w.input(Input::Answered { id, reply: Reply::Controlled(Decision::Route(chosen)) });
    assert_eq!(contacts(&w.expect(Who::A, "302")), ["<sip:+4930123@192.0.2.2:5060>;q=1.0"]);
}

/// A hoster whose routes redirect calls to Paris, to the emergency number and to its phones.
fn redirecting_hoster(target: &RouteTarget) -> Hoster {
    let mut settings = hoster::hoster();
    settings.admission.emergency = vec!["112".into()];
    settings.routes[0].redirect = Some(RedirectWith::default());
    let outside = || prefixes(&["+331", "112"]);
    settings.routes.insert(0, route(outside(), to("pbx")));
    settings.routes.insert(0, redirecting(outside(), target.clone(), &[]));
    Hoster::begin(settings)
}

#[test]
fn a_call_that_nobody_could_follow_is_connected() {
    for target in [to("pbx"), RouteTarget::OwnUri] {
        for cause in Cause::ALL {
            let mut hoster = redirecting_hoster(&target);
            hoster.causes(A100, cause, "sip:+33123456@a.example");
            let is_dialled = matches!(cause, Cause::Dial | Cause::DialAnonymously);
            assert_eq!(
                hoster.carrier_got().is_none(),
                is_dialled,
                "{cause:?}\n{}",
                hoster.w.ladder
            );
            assert_eq!(hoster.w.core.stats().redirected, u64::from(is_dialled), "{cause:?}");
        }
        // A phone's emergency call does not depend on the phone following a 302.
        let mut hoster = redirecting_hoster(&target);
        A100.calls(&mut hoster.w, "sip:112@a.example");
        assert!(hoster.carrier_got().is_some(), "{}", hoster.w.ladder);
        hoster.carrier_dials("sip:112@10.0.0.9", "");
        assert_eq!(hoster::last_status(&hoster.w, Who::A), Some(302));
    }
}

#[test]
fn the_contact_of_a_registered_phone_stays_private() {
    let mut hoster = redirecting_hoster(&to("pbx"));
    hoster.carrier_calls(A100, "");
    assert!(A100.got(&hoster.w).is_some());
    assert_eq!(hoster.w.core.stats().redirected, 0);
}

#[test]
fn a_route_without_redirect_still_refuses_an_unknown_extension() {
    let mut settings = Settings::new();
    settings.routes = vec![redirecting(prefixes(&["+33"]), to("one"), &[])];
    let mut w = settings.begin();
    calls(&mut w, DIALLED, "Require: sec-agree\n");
    assert!(w.expect(Who::A, "420").has(HeaderName::Unsupported));
}

#[test]
fn a_422_takes_no_turn_of_a_group_if_its_caller_cannot_be_redirected() {
    let of_two = RouteMatch { trunks: vec!["two".into()], ..RouteMatch::default() };
    for routes in [Vec::new(), vec![redirecting(of_two, to("pbx"), &[])]] {
        let mut w = Settings { routes, strategy: Strategy::RoundRobin, ..Settings::new() }.begin();
        calls(&mut w, DIALLED, "Supported: timer\nSession-Expires: 60\n");
        w.expect(Who::A, "422");
        let invite = invite_text(&mut w, &sdp(SDP_A)).replace("inside-call-1", "again");
        w.says(Who::A, &invite);
        w.expect(Who::B, "INVITE sip:+4930123@192.0.2.1");
    }
}

#[test]
fn no_limit_refuses_a_translated_emergency_number_that_the_script_redirects() {
    let mut settings = Settings::new();
    settings.admission.emergency = vec!["112".into()];
    settings.pbx.translate_in = translation("^0", "");
    settings.pbx.limits.max_calls = Some(0);
    let decision = Decision::Redirect(RedirectTo::OwnUri, RedirectWith::default());
    settings.script = Some(script(move |_, _, _| Verdict::Go(decision.clone())));
    let mut w = settings.begin();
    w.core.start_script(w.now);
    redirection(&mut w, "sip:0112@10.0.0.9", "");
}
