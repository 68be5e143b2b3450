//! The causes that an operator sees for requests and calls that fail.

use std::sync::Arc;
use std::time::Instant;

use sbc_base::secret::Secret;

use super::basic::*;
use super::users::{challenged, register, settings};
use super::world::*;
use crate::contract::{AttemptCause, Command, EndCause, EndedBy, Input, ShardCore};
use crate::guard::{Guard, GuardConfig};
use crate::net::{SendError, TlsFault};
use crate::routing::{Credential, PeerProblem};
use crate::sip::HeaderName;

fn guarded(mut settings: Settings) -> Settings {
    settings.guard = Some(Arc::new(Guard::new(GuardConfig::default(), Instant::now())));
    settings
}

/// A phone at B registers, and answers the challenge with `changed` credentials.
fn log_in(w: &mut World, password: &str, change: impl Fn(&str) -> String) {
    register(w, Who::B, 1, "Contact: <sip:bob@192.0.2.1:5060>\n");
    let challenge = w.expect(Who::B, "401");
    let mut answerer = challenged(&challenge, HeaderName::WwwAuthenticate, password);
    let value = answerer.authorize("REGISTER", "sip:example.com", b"", "cn");
    let branch = w.branch();
    let text = format!(
        "REGISTER sip:example.com SIP/2.0\nVia: SIP/2.0/UDP 192.0.2.1:5060;branch={branch};rport\n\
         Max-Forwards: 70\nFrom: <sip:bob@example.com>;tag=r\nTo: <sip:bob@example.com>\n\
         Call-ID: reg-1\nCSeq: 2 REGISTER\nContact: <sip:bob@192.0.2.1:5060>\nAuthorization: {value}\n"
    );
    w.says(Who::B, &change(&text));
}

#[test]
fn a_refused_registration_is_reported_with_its_cause() {
    let to = |new: &str| {
        let new = new.to_owned();
        move |text: &str| text.replace("To: <sip:bob@example.com>", &format!("To: <sip:{new}>"))
    };
    let same = |text: &str| text.to_owned();
    let name = |text: &str| text.replace("username=\"bob\"", "username=\"rob\"");
    let realm = |text: &str| text.replace("realm=\"example.com\"", "realm=\"other\"");
    let domain = |text: &str| text.replace("R sip:example.com", "R sip:192.0.2.9");
    type Change<'a> = &'a dyn Fn(&str) -> String;
    let cases: [(&str, Change<'_>, &str, u16, &str); 7] = [
        ("wrong", &same, "401", 401, "wrong password for the user bob"),
        ("secret", &name, "401", 401, "there is no user rob"),
        (
            "secret",
            &realm,
            "401",
            401,
            "the password is for the realm other, and ours is example.com",
        ),
        (
            "secret",
            &domain,
            "404",
            404,
            "the domain 192.0.2.9 is not served here, only example.com",
        ),
        (
            "secret",
            &to("bob@other.example"),
            "404",
            404,
            "the domain other.example is not served here, only example.com",
        ),
        (
            "secret",
            &to("eve@example.com"),
            "404",
            404,
            "the user bob may not register eve@example.com",
        ),
        (
            "secret",
            &to("+4930123@example.com"),
            "404",
            404,
            "+4930123@example.com is an alias: the phone has to register as bob@example.com",
        ),
    ];
    for (password, change, answer, status, why) in cases {
        let mut w = guarded(settings(true)).begin();
        w.input(Input::Command(Command::Trace { call: None, on: true }));
        log_in(&mut w, password, change);
        w.expect(Who::B, answer);
        let refused = w.refused.pop().unwrap_or_else(|| panic!("no report: {why}"));
        let counted = refused.why.strip_suffix(" (wrong password 1 of 20 from this address)");
        assert_eq!((counted.unwrap_or(&refused.why), refused.status), (why, status));
        assert!(counted.is_some() || password != "wrong", "{}", refused.why);
        assert_eq!((&*refused.method, &*refused.from), ("REGISTER", "bob@example.com"));
        assert_eq!(refused.source, Who::B.addr());
        assert!(w.refused.is_empty(), "the first challenge is not a refusal");
        assert_eq!(w.traces.len(), 2, "{:?}", w.traces);
        assert!(w.traces[0].contains("REGISTER") && w.traces[1].contains(answer), "{:?}", w.traces);
    }
}

#[test]
fn a_registration_that_succeeds_is_not_reported() {
    let mut w = guarded(settings(true)).begin();
    w.input(Input::Command(Command::Trace { call: None, on: true }));
    log_in(&mut w, "secret", str::to_owned);
    w.expect(Who::B, "200");
    assert!(w.refused.is_empty() && w.traces.is_empty(), "{:?} {:?}", w.refused, w.traces);
}

#[test]
fn a_carrier_that_is_taken_for_a_phone_is_reported_and_a_phone_is_not() {
    let call = |w: &mut World| {
        let invite = invite_text(w, &sdp(SDP_A)).replace("10.0.0.1:5060", "192.0.2.1:5060");
        w.says(Who::B, &invite);
        w.expect(Who::B, "407");
    };
    let mut w = guarded(settings(true)).begin();
    w.input(Input::Command(Command::Trace { call: None, on: true }));
    call(&mut w);
    let refused = w.refused.pop().unwrap();
    assert_eq!((&*refused.method, refused.status), ("INVITE", 407));
    assert!(refused.why.contains("as a phone of the trunk one"), "{}", refused.why);
    assert!(refused.why.contains("`sources`"), "{}", refused.why);
    assert_eq!(w.traces.len(), 2, "{:?}", w.traces);

    let mut w = guarded(settings(true)).begin();
    log_in(&mut w, "secret", str::to_owned);
    w.expect(Who::B, "200");
    call(&mut w);
    assert!(w.refused.is_empty(), "{:?}", w.refused);
}

#[test]
fn repeated_wrong_passwords_are_reported_once_and_all_counted() {
    let mut w = guarded(settings(true)).begin();
    for _ in 0..7 {
        log_in(&mut w, "wrong", str::to_owned);
        w.expect(Who::B, "401");
    }
    let [refused] = &w.refused[..] else { panic!("{:?}", w.refused) };
    let latest = refused.count.latest();
    assert_eq!(latest.times, 7);
    assert!(latest.why.ends_with("(wrong password 7 of 20 from this address)"), "{}", latest.why);
}

#[test]
fn a_phone_that_answers_its_challenge_counts_as_refused_only_if_it_is_forbidden() {
    for (user, registers_meanwhile, expected) in [
        ("bob", false, &[(407, 0)][..]),
        ("bob", true, &[(407, 0)][..]),
        ("eve", false, &[(407, 0), (403, 1)][..]),
    ] {
        let mut w = guarded(settings(true)).begin();
        let invite = |w: &mut World, cseq: u32, more: &str| {
            let branch = w.branch();
            let head = format!(
                "INVITE sip:4711@example.com SIP/2.0\nVia: SIP/2.0/UDP 192.0.2.1:5060;branch={branch}\n\
                 Max-Forwards: 70\nFrom: <sip:{user}@example.com>;tag=p\nTo: <sip:4711@example.com>\n\
                 Call-ID: phone-1\nCSeq: {cseq} INVITE\nContact: <sip:bob@192.0.2.1:5060>\n"
            );
            w.says(Who::B, &format!("{head}{more}{}", sdp(SDP_B)));
        };
        invite(&mut w, 1, "");
        let challenge = w.expect(Who::B, "407");
        if registers_meanwhile {
            log_in(&mut w, "secret", str::to_owned);
            w.expect(Who::B, "200");
        }
        let mut answerer = challenged(&challenge, HeaderName::ProxyAuthenticate, "secret");
        let value = answerer.authorize("INVITE", "sip:4711@example.com", b"", "cn");
        invite(&mut w, 2, &format!("Proxy-Authorization: {value}\n"));
        let counts: Vec<_> = w.refused.iter().map(|r| (r.status, r.count.latest().times)).collect();
        assert_eq!(counts, expected, "{:?}", w.refused);
    }
}

#[test]
fn a_call_from_a_source_that_no_trunk_has_is_reported() {
    let mut w = guarded(Settings::new()).begin();
    let invite = invite_text(&mut w, &sdp(SDP_A));
    let flow = crate::net::Flow { remote: "10.0.0.1:5060".parse().unwrap(), ..Who::B.flow() };
    w.input(Input::Message { flow, data: wire_form(&invite).into() });
    let refused = w.refused.pop().unwrap();
    assert!(refused.why.contains("no trunk of its interface has this source"), "{}", refused.why);
}

fn ladder(w: &World) -> Vec<&str> {
    w.traces.iter().map(|line| line.split(" sip:").next().unwrap().trim()).collect()
}

#[test]
fn options_of_trunks_are_in_the_ladder() {
    let mut w = Settings::new().begin();
    w.input(Input::Command(Command::Trace { call: None, on: true }));
    let options = invite_text(&mut w, "").replace("INVITE", "OPTIONS");
    w.says(Who::A, &options);
    w.expect(Who::A, "200");
    assert_eq!(ladder(&w), ["A Received OPTIONS", "A Sent SIP/2.0 200 OK"]);
    w.traces.clear();
    let call = set_up(&mut w, "", "");
    w.traces.clear();
    w.a_sends(&call.ok, "OPTIONS", 102, "");
    w.expect(Who::A, "200");
    assert_eq!(ladder(&w), ["A Received OPTIONS", "A Sent SIP/2.0 200 OK"], "only once");
}

#[test]
fn a_tls_failure_is_named_in_the_record_and_at_the_peer() {
    let mut settings = Settings::new();
    settings.two.enabled = false;
    let mut w = settings.begin();
    w.send_error = Some(SendError::Tls(TlsFault::Expired(Some(7))));
    w.a_invites(&sdp(SDP_A));
    let cdr = w.cdrs.pop().unwrap();
    assert_eq!(cdr.attempts[0].cause, Some(AttemptCause::Tls(TlsFault::Expired(Some(7)))));
    assert_eq!(cdr.ended_by, EndedBy::Sbc(EndCause::Unreachable));
    assert!(cdr.hangup().contains("certificate has expired"), "{}", cdr.hangup());
    let health = |w: &mut World| {
        let table = w.core.routing().table().clone();
        table.trunk_by_name("one").unwrap().peer_health(0).unwrap().problem()
    };
    assert_eq!(
        health(&mut w),
        Some(PeerProblem::Unsent(SendError::Tls(TlsFault::Expired(Some(7)))))
    );
    w.send_error = None;
    w.forget(Who::A);
    let invite = invite_text(&mut w, &sdp(SDP_A)).replace("inside-call-1", "inside-call-2");
    w.says(Who::A, &invite);
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 180, "b", "");
    assert_eq!(health(&mut w), None, "the peer answers again");
}

#[test]
fn the_realm_of_a_challenge_that_no_credentials_fit_is_named() {
    let challenge = "Proxy-Authenticate: Digest realm=\"carrier.example\", nonce=\"n\"\n";
    for (own, why) in [
        (None, "set `credentials` of the trunk"),
        (Some("other.example"), "the `credentials` of the trunk are for \"other.example\""),
        (Some("carrier.example"), "the peer refuses the user name or password"),
    ] {
        let mut settings = Settings::new();
        settings.two.enabled = false;
        settings.one.credentials.extend(own.map(|realm| Credential {
            realm: realm.into(),
            username: "me".into(),
            password: Secret::new("secret"),
            is_ha1: false,
        }));
        let mut w = settings.begin();
        let invite = invite_text(&mut w, &sdp(SDP_A));
        w.says(Who::A, &invite);
        while let Some(invite) = w.next(Who::B) {
            if invite.method() == Some(&crate::sip::Method::Invite) {
                w.answer(Who::B, &invite, 407, "b", challenge);
            }
        }
        w.expect(Who::A, "403");
        let cdr = w.cdrs.pop().unwrap();
        assert!(cdr.hangup().contains(why), "{}", cdr.hangup());
        assert!(cdr.hangup().contains("realm \"carrier.example\""), "{}", cdr.hangup());
        assert_eq!(cdr.ended_by, EndedBy::Callee);
    }
}

#[test]
fn a_cdr_has_the_media_addresses_of_both_sdps() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    w.a_sends(&call.ok, "BYE", 102, "");
    let a = w.cdrs.pop().unwrap().a;
    assert_eq!(a.media.unwrap().to_string(), "10.0.0.77");
    assert_eq!(a.our_media.unwrap().to_string(), "10.0.0.9");
}
