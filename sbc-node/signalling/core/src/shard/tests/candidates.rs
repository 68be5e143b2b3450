//! New calls that wait for services outside the node.

use std::sync::Arc;

use super::basic::*;
use super::world::*;
use crate::consult::*;
use crate::contract::{Command, Input, ShardCore};
use crate::routing::RejectCause;
use crate::sip::HeaderName;

fn screened_settings() -> Settings {
    let mut settings = Settings::new();
    let pbx = || ["pbx".into()].into_iter().collect();
    settings.consulting = Arc::new(Consulting { screened: pbx(), verified: pbx() });
    settings
}

fn screened() -> World {
    screened_settings().begin()
}

/// The query to outside services for which A's call waits.
fn asked(w: &mut World) -> (crate::contract::ResolveId, ServiceQuery) {
    let asked =
        w.service_queries.pop_front().unwrap_or_else(|| panic!("nobody was asked\n{}", w.ladder));
    w.nothing(Who::B);
    asked
}

fn reply(w: &mut World, id: crate::contract::ResolveId, reply: Reply) {
    w.input(Input::Answered { id, reply });
}

#[test]
fn what_services_find_out_reaches_the_other_side_and_not_the_caller() {
    let mut w = screened();
    w.a_invites(&sdp(SDP_A));
    let (id, query) = asked(&mut w);
    let ServiceQuery::Screen(subject) = query else { panic!("{query:?}") };
    assert_eq!((&*subject.trunk, &*subject.caller), ("pbx", "+4989555"));
    assert_eq!((&*subject.called, &*subject.caller_name), ("+4930123", "Alice"));
    let identity =
        Verified { verstat: "TN-Validation-Passed", attestation: Some('A'), ..Verified::default() };
    let findings = Findings {
        caller_name: Some("ACME \"Inc\"".into()),
        routing_number: Some("+4930999".into()),
        is_portability_known: true,
        uri: None,
        identity: Some(identity),
        answers: Vec::new(),
    };
    reply(&mut w, id, Reply::Screened(findings));
    let invite = w.expect(Who::B, "INVITE");
    let from = invite.header(HeaderName::From).unwrap();
    let wanted = "\"ACME \\\"Inc\\\"\" <sip:+4989555;verstat=TN-Validation-Passed@";
    assert!(from.starts_with(wanted), "{from}");
    assert!(invite.request_uri_str().starts_with("sip:+4930123;rn=+4930999;npdi@"), "{invite:?}");
    w.answer(Who::B, &invite, 200, "b", &sdp(SDP_B));
    let ok = w.expect(Who::A, "200");
    assert!(ok.header(HeaderName::From).unwrap().starts_with("\"Alice\" <sip:+4989555@"));
    assert_eq!(
        ok.header(HeaderName::To).unwrap().split(';').next(),
        Some("<sip:+4930123@10.0.0.9>")
    );
}

#[test]
fn the_result_of_a_signature_reaches_whichever_header_the_target_reads() {
    let seen = |caller: Option<&str>, from: bool, to: bool, headers: &str| {
        let mut settings = screened_settings();
        (settings.pbx.trusted, settings.one.trusted) = (from, to);
        settings.pbx.headers.accept = vec!["P-Attestation*".into()];
        settings.one.headers.pass = vec!["P-Attestation*".into()];
        let mut w = settings.begin();
        let invite = invite_text(&mut w, &format!("{headers}{}", sdp(SDP_A)));
        // A `verstat` from the caller itself is ignored.
        w.says(Who::A, &invite.replace("+4989555@", "+4989555;cpc=ordinary;verstat=Mine@"));
        let (id, _) = asked(&mut w);
        let identity = Verified {
            verstat: "TN-Validation-Passed",
            attestation: Some('B'),
            caller: caller.map(Into::into),
            refusal: None,
        };
        let findings = Findings { identity: Some(identity), ..Findings::default() };
        reply(&mut w, id, Reply::Screened(findings));
        let invite = w.expect(Who::B, "INVITE");
        for name in ["Attestation-Info", "P-Attestation-Indicator"] {
            let values: Vec<_> = invite.headers().filter(|h| h.name == name).collect();
            assert_eq!(values.iter().map(|h| h.value).collect::<Vec<_>>(), ["B"], "{name}");
        }
        let text = String::from_utf8(invite.as_bytes().to_vec()).unwrap();
        assert!(!text.contains("Mine"), "{text}");
        let of = |name| invite.header(name).unwrap_or("").to_owned();
        (of(HeaderName::From), of(HeaderName::PAssertedIdentity))
    };
    let passed = ";verstat=TN-Validation-Passed@";
    let same = "P-Attestation-Indicator: A
P-Asserted-Identity: <sip:+4989555@a;verstat=Mine>;verstat=Mine, <tel:+4989555;verstat=Mine>\n";
    for (from, to) in [(false, false), (false, true), (true, false), (true, true)] {
        let (name, asserted) = seen(Some("4989555"), from, to, same);
        assert!(name.contains(&format!("+4989555;cpc=ordinary{passed}")), "{name}");
        assert_eq!(asserted.contains(passed), from && to, "{asserted}");
    }
    // A signature for one number says nothing about another one.
    let other = "P-Asserted-Identity: <sip:+4989777@a>\n";
    let (name, asserted) = seen(Some("4989777"), true, true, other);
    assert!(name.contains(";verstat=No-TN-Validation@"), "{name}");
    assert!(asserted.contains(passed), "{asserted}");
}

#[test]
fn a_caller_without_a_number_stays_anonymous_when_it_is_verified() {
    let mut w = screened();
    let invite = invite_text(&mut w, &sdp(SDP_A));
    w.says(Who::A, &invite.replace("sip:+4989555@", "sip:anonymous@"));
    let (id, _) = asked(&mut w);
    let identity = Some(Verified { verstat: "No-TN-Validation", ..Verified::default() });
    reply(&mut w, id, Reply::Screened(Findings { identity, ..Findings::default() }));
    let from = w.expect(Who::B, "INVITE").header(HeaderName::From).unwrap().to_owned();
    assert!(from.starts_with("\"Anonymous\" <sip:anonymous@anonymous.invalid>"), "{from}");
}

#[test]
fn a_caller_that_does_not_prove_its_number_is_refused_as_the_policy_says() {
    let mut w = screened();
    w.a_invites(&sdp(SDP_A));
    let (id, _) = asked(&mut w);
    let refusal = Some((438, "Invalid Identity Header"));
    let identity =
        Some(Verified { verstat: "TN-Validation-Failed", refusal, ..Verified::default() });
    reply(&mut w, id, Reply::Screened(Findings { identity, ..Findings::default() }));
    w.expect(Who::A, "438 Invalid Identity Header");
    assert_eq!(w.cdrs[0].refused.as_ref().unwrap().cause, RejectCause::Identity);
    w.assert_clean();
}

#[test]
fn a_call_that_is_cancelled_while_it_waits_is_over() {
    let mut w = screened();
    let invite = invite_text(&mut w, &sdp(SDP_A));
    w.says(Who::A, &invite);
    let (id, _) = asked(&mut w);
    w.ms(250);
    w.expect(Who::A, "100");
    let cancel = invite.replace("INVITE sip", "CANCEL sip").replace("101 INVITE", "101 CANCEL");
    w.says(Who::A, cancel.split("Content-Type").next().unwrap());
    w.expect(Who::A, "200");
    w.expect(Who::A, "487");
    reply(&mut w, id, Reply::Screened(Findings::default()));
    w.nothing(Who::B);
    w.assert_clean();
}

#[test]
fn an_emergency_call_waits_for_nobody() {
    let mut w = screened();
    let invite = invite_text(&mut w, &sdp(SDP_A));
    w.says(Who::A, &invite.replacen("sip:+4930123@10.0.0.9", "urn:service:sos", 1));
    w.expect(Who::B, "INVITE");
    assert!(w.service_queries.is_empty());
}

#[test]
fn an_application_chooses_the_targets_of_a_route_or_leaves_the_route_as_it_is() {
    let controlled = || {
        let mut settings = Settings::new();
        settings.control = Some("crm".into());
        let mut w = settings.begin();
        w.a_invites(&sdp(SDP_A));
        let (id, query) = asked(&mut w);
        let ServiceQuery::Control { application, route, .. } = query else { panic!("{query:?}") };
        assert_eq!((&*application, &*route), ("crm", "out"));
        (w, id)
    };
    let (mut w, id) = controlled();
    reply(&mut w, id, Reply::Controlled(Decision::None));
    w.expect(Who::B, "INVITE sip:+4930123@");

    let (mut w, id) = controlled();
    let headers = vec![("X-Customer".into(), "7\r\nEvil: 1".into()), ("Via".into(), "x".into())];
    let destination = Destination {
        to: "two".into(),
        called: Some("+1".into()),
        caller: Some("+2".into()),
        headers,
        ..Destination::default()
    };
    reply(&mut w, id, Reply::Controlled(Decision::Route(vec![destination])));
    let invite = w.expect(Who::C, "INVITE sip:+1@");
    assert_eq!(invite.other("X-Customer"), Some("7  Evil: 1"));
    assert_eq!(invite.lines(HeaderName::Via).count(), 1);
    assert!(invite.header(HeaderName::From).unwrap().contains("<sip:+2@"));

    let (mut w, id) = controlled();
    let reject = Decision::Reject { status: 603, reason: "Not today".into() };
    reply(&mut w, id, Reply::Controlled(reject));
    w.expect(Who::A, "603 Not today");
    w.assert_clean();
}

#[test]
fn targets_ring_together_and_the_first_to_answer_has_the_call() {
    let mut settings = Settings::new();
    settings.control = Some("crm".into());
    let mut w = settings.begin();
    w.a_invites(&sdp(SDP_A));
    let (id, _) = asked(&mut w);
    let to = |trunk: &str, number: &str, together| Destination {
        to: trunk.into(),
        called: Some(number.into()),
        together,
        ..Destination::default()
    };
    let targets = vec![to("one", "+1", false), to("two", "+2", true), to("one", "+3", false)];
    reply(&mut w, id, Reply::Controlled(Decision::Route(targets)));
    let first = w.expect(Who::B, "INVITE sip:+1@");
    let second = w.expect(Who::C, "INVITE sip:+2@");
    w.answer(Who::B, &first, 180, "b", "");
    w.answer(Who::C, &second, 180, "c", "");
    // A busy target does not stop the other one from ringing.
    w.answer(Who::B, &first, 486, "b", "");
    w.expect(Who::B, "ACK");
    w.nothing(Who::B);
    w.answer(Who::C, &second, 200, "c", &sdp(SDP_B));
    w.all(Who::A);
    let call = w.core.calls().next().unwrap();
    assert_eq!(&*call.b.unwrap().leg.trunk, "two");
    w.input(Input::Command(Command::HangupAll));
    let billing = &w.cdrs[0].billing;
    assert_eq!(&*billing.number, "+2");
}

#[test]
fn the_other_targets_stop_ringing_when_one_answers() {
    let mut settings = Settings::new();
    settings.control = Some("crm".into());
    let mut w = settings.begin();
    w.a_invites(&sdp(SDP_A));
    let (id, _) = asked(&mut w);
    let to = |trunk: &str, together| Destination {
        to: trunk.into(),
        together,
        ..Destination::default()
    };
    let targets = vec![to("one", false), to("two", true)];
    reply(&mut w, id, Reply::Controlled(Decision::Route(targets)));
    let (first, second) = (w.expect(Who::B, "INVITE"), w.expect(Who::C, "INVITE"));
    w.answer(Who::C, &second, 180, "c", "");
    w.answer(Who::B, &first, 200, "b", &sdp(SDP_B));
    let cancel = w.expect(Who::C, "CANCEL");
    assert!(cancel.header(HeaderName::Reason).unwrap().contains("200"), "{cancel:?}");
}
