//! A service that signs by 302 (`signed-by`). The trunk `two` is the service, and `one` the target.

use std::sync::atomic::Ordering::Relaxed;

use super::basic::*;
use super::hoster::{route, to};
use super::network_blocked::{REASON, blocks};
use super::signatures::{identities, token};
use super::world::*;
use crate::contract::{Input, ResolveError, ShardCore};
use crate::routing::RouteMatch;
use crate::sip::{HeaderName, Message};
use crate::stir::{Attestation, AttestationPolicy};

fn with_service() -> Settings {
    let mut settings = Settings::new();
    settings.pbx.attestation = AttestationPolicy::Fixed(Attestation::Partial);
    settings.one.signed = true;
    settings.one.signed_by = Some("two".into());
    settings.routes =
        vec![route(RouteMatch { trunks: vec!["pbx".into()], ..Default::default() }, to("one"))];
    settings
}

/// A calls. Returns the INVITE at the service, which the target has to wait for.
fn asked(settings: Settings) -> (World, Message) {
    let mut w = settings.begin();
    w.a_invites(&sdp(SDP_A));
    let request = w.expect(Who::C, "INVITE");
    w.nothing(Who::B);
    (w, request)
}

fn failures(w: &World) -> Option<(u64, String)> {
    w.core.env.routing.table().trunk_by_name("two").unwrap().signing_counts().failures()
}

#[test]
fn the_target_gets_the_identity_of_the_302_and_the_call_keeps_its_route() {
    let theirs = token('B', "service", "https://sti.example/c");
    let escaped =
        theirs.replace(';', "%3B").replace('=', "%3D").replace('<', "%3C").replace('>', "%3E");
    for rest in [
        format!("Contact: <sip:+4940777@192.0.2.2>\nIdentity: {theirs}\n"),
        format!("Contact: <sip:+4940777@192.0.2.2?Identity={escaped}&Identity=x%0D%0AEvil:%201>\n"),
    ] {
        let (mut w, request) = asked(with_service());
        assert!(
            request.request_uri_str().starts_with("sip:+4930123@") && request.body().is_empty()
        );
        assert!(
            request.header(HeaderName::PAssertedIdentity).unwrap().starts_with("<sip:+4989555@")
        );
        let text = String::from_utf8_lossy(request.as_bytes()).into_owned();
        assert!(
            text.contains("\nAttestation-Info: B\r") && text.contains("\nOrigination-Id: "),
            "{text}"
        );
        w.answer(Who::C, &request, 302, "c", &rest);
        w.expect(Who::C, "ACK");
        let invite = w.expect(Who::B, "INVITE sip:+4930123@");
        assert_eq!(identities(&invite), [theirs.as_str()]);
        assert!(invite.has(HeaderName::Date) && !invite.has(HeaderName::Diversion));
        w.answer(Who::B, &invite, 486, "b", "");
        w.assert_clean();
        let cdr = &w.cdrs[0];
        let sent = cdr.billing.identity.clone().unwrap().sent.unwrap();
        assert_eq!((sent.origid.as_deref(), cdr.attempts.len()), (Some("service"), 1));
        assert_eq!(failures(&w), None);
    }
}

#[test]
fn after_any_failure_of_the_service_the_call_goes_on_unsigned() {
    for (status, cause) in [
        (503, "it answered 503"),
        (302, "its 302 has no PASSporT"),
        (200, "it answered 200"),
        (100, "no answer in time"),
    ] {
        let (mut w, request) = asked(with_service());
        w.answer(Who::C, &request, status, "c", "");
        if status == 100 {
            w.ms(2_000);
            w.expect(Who::C, "CANCEL");
        }
        let invite = w.expect(Who::B, "INVITE");
        assert!(!invite.has(HeaderName::Identity), "{status}");
        assert_eq!(failures(&w), Some((1, cause.to_owned())));
        w.answer(Who::B, &invite, 486, "b", "");
        w.assert_clean();
    }
}

#[test]
fn the_next_peer_signs_if_the_name_of_the_first_does_not_resolve() {
    let mut settings = with_service();
    settings.two.peers.insert(0, peer("sti.example"));
    let mut w = settings.begin();
    w.resolves.clear();
    w.a_invites(&sdp(SDP_A));
    let (id, _) = w.resolves.pop_back().unwrap();
    w.input(Input::Resolved { id, result: Err(ResolveError::NotFound) });
    let request = w.expect(Who::C, "INVITE");
    w.answer(Who::C, &request, 302, "c", &format!("Identity: {}\n", token('B', "1", "u")));
    assert!(w.expect(Who::B, "INVITE").has(HeaderName::Identity));
    let table = w.core.routing().table();
    let counts = table.trunk_by_name("two").unwrap().signing_counts();
    assert_eq!((counts.signed.load(Relaxed), counts.failed.load(Relaxed)), (1, 0));
}

#[test]
fn a_603_of_the_service_ends_the_call() {
    let (mut w, request) = asked(with_service());
    blocks(&mut w, Who::C, &request, "Network Blocked");
    assert_eq!(w.expect(Who::A, "603 Network Blocked").header(HeaderName::Reason), Some(REASON));
    w.assert_clean();
    w.nothing(Who::B);
    assert_eq!(w.cdrs[0].last_trunk(), Some("two"));
}

#[test]
fn a_caller_that_gives_up_cancels_the_request_to_the_service() {
    let mut w = with_service().begin();
    let invite = invite_text(&mut w, "");
    w.says(Who::A, &invite);
    let request = w.expect(Who::C, "INVITE");
    w.answer(Who::C, &request, 100, "", "");
    w.says(Who::A, &invite.replace("INVITE", "CANCEL"));
    w.expect(Who::C, "CANCEL");
    w.answer(Who::C, &request, 302, "c", &format!("Identity: {}\n", token('B', "1", "u")));
    w.assert_clean();
    w.nothing(Who::B);
}

#[test]
fn the_service_gets_no_emergency_call_no_signed_call_and_no_short_code() {
    let signed = format!("Identity: {}\n", token('A', "theirs", "u"));
    for (number, replacement, headers) in
        [("+4930123", "112", ""), ("+4989555", "911", ""), ("@", "@", &*signed)]
    {
        let mut settings = with_service();
        settings.admission.emergency = vec!["112".into()];
        settings.pbx.attestation = AttestationPolicy::GATEWAY;
        settings.pbx.expects_signatures = true;
        let mut w = settings.begin();
        let invite = invite_text(&mut w, &format!("{headers}{}", sdp(SDP_A)));
        w.says(Who::A, &invite.replace(number, replacement));
        assert_eq!(w.expect(Who::B, "INVITE").has(HeaderName::Identity), !headers.is_empty());
        w.nothing(Who::C);
    }
}
