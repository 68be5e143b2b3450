//! 3xx responses, and the final response to the caller when all targets failed.

use std::sync::Arc;
use std::time::Instant;

use super::basic::*;
use super::cache::{cache_settings, grant, resolve};
use super::hoster::{prefixes, route, to};
use super::users::{register, settings as with_phones};
use super::world::*;
use crate::contract::{AttemptCause, EndCause, EndedBy, Input, ResolveError, ShardCore};
use crate::guard::{FraudProfile, Guard, GuardConfig, OverLimit, Threshold};
use crate::net::{ConnId, Transport};
use crate::registrar::UpstreamMode;
use crate::routing::{CallLimits, CallerLimit, CallsBy, LimitKey, Peer, Redirects};
use crate::sip::{HeaderName, Message};

fn call(w: &mut World) -> Message {
    w.a_calls(&sdp(SDP_A))
}

fn redirect(w: &mut World, who: Who, invite: &Message, contacts: &str) {
    w.answer(who, invite, 302, "moved", &format!("Contact: {contacts}\n"));
    w.expect(who, "ACK");
}

/// `who` answers the call, and the caller hangs up.
fn talk(w: &mut World, who: Who, invite: &Message) {
    w.answer(who, invite, 200, "t", &sdp(SDP_B));
    let ok = w.expect(Who::A, "200");
    a_acks(w, &ok);
    w.expect(who, "ACK");
    w.a_sends(&ok, "BYE", 102, "");
    let bye = w.expect(who, "BYE");
    w.answer(who, &bye, 200, "", "");
    w.assert_clean();
}

#[test]
fn rfc3261_8_1_3_4_the_contacts_of_a_redirection_are_tried_by_their_q() {
    let mut w = World::new();
    let invite = call(&mut w);
    let contacts = "<sip:+4930777@192.0.2.2>;q=0.5, <sip:+4930888@192.0.2.2:5060;user=phone>;q=0.9, \
                    <sip:x@192.0.2.99>";
    redirect(&mut w, Who::B, &invite, contacts);
    let first = w.expect(Who::C, "INVITE sip:+4930888@192.0.2.2:5060");
    assert!(!String::from_utf8_lossy(first.as_bytes()).contains("192.0.2.1:"));
    // The next contact is tried whatever the first one answers.
    w.answer(Who::C, &first, 486, "busy", "");
    w.expect(Who::C, "ACK");
    let second = w.expect(Who::C, "INVITE sip:+4930777@192.0.2.2");
    w.nothing(Who::A);
    talk(&mut w, Who::C, &second);
    let statuses: Vec<u16> = w.cdrs[0].attempts.iter().map(|a| a.status).collect();
    assert_eq!(statuses, [302, 486, 200]);
}

#[test]
fn a_number_at_our_own_address_is_routed_as_the_caller_would_be() {
    let mut w = World::new();
    let invite = call(&mut w);
    redirect(&mut w, Who::B, &invite, "<sip:+4930777@203.0.113.9>");
    let again = w.expect(Who::B, "INVITE sip:+4930777@192.0.2.1");
    // The call is not sent to the same place twice.
    redirect(&mut w, Who::B, &again, "<sip:+4930123@10.0.0.9>, <sip:+4930777@203.0.113.9>");
    w.expect(Who::A, "480");
    w.nothing(Who::B);
    w.assert_clean();
}

#[test]
fn redirections_are_followed_a_bounded_number_of_times() {
    let mut w = World::new();
    let mut invite = call(&mut w);
    let mut followed = 0;
    loop {
        redirect(&mut w, Who::B, &invite, &format!("<tel:+49307{followed}>"));
        let Some(next) = w.next(Who::B) else { break };
        (invite, followed) = (next, followed + 1);
    }
    assert_eq!(followed, 5);
    w.expect(Who::A, "480");
    w.assert_clean();
}

#[test]
fn where_no_trunk_leads_a_redirection_is_a_failure() {
    for (policy, contact) in [
        (Redirects::Follow, "<sip:+4930777@secret.example>"),
        (Redirects::Follow, "<sip:+4930777@192.0.2.2:9999>"),
        (Redirects::Follow, "*"),
        (Redirects::Refuse, "<sip:+4930777@192.0.2.2>"),
    ] {
        let mut settings = Settings::new();
        settings.one.redirects = policy;
        let mut w = settings.begin();
        let invite = call(&mut w);
        redirect(&mut w, Who::B, &invite, contact);
        let no = w.expect(Who::A, "480");
        assert!(!no.has(HeaderName::Contact));
        w.nothing(Who::C);
        w.assert_clean();
    }
}

#[test]
fn a_redirection_that_is_passed_on_names_no_host_of_the_other_side() {
    let mut settings = Settings::new();
    settings.one.redirects = Redirects::Pass;
    let mut w = settings.begin();
    let invite = call(&mut w);
    let contacts = "<sip:+4930777@inside.carrier.example:5099;transport=tcp>;q=0.7, <tel:+4930888>";
    redirect(&mut w, Who::B, &invite, contacts);
    let moved = w.expect(Who::A, "302");
    let contacts: Vec<&str> = moved.values(HeaderName::Contact).collect();
    assert_eq!(contacts, ["<sip:+4930777@10.0.0.9>;q=0.7", "<tel:+4930888>"]);
    w.assert_clean();
}

const BOB: &str = "Contact: <sip:bob@192.0.2.1:5060;line=7>\n";

/// A call for Bob, whose phone forwards it to a number.
fn forwarded(w: &mut World, contact: &str) {
    register(w, Who::B, 1, BOB);
    w.expect(Who::B, "200");
    let invite = call(w);
    redirect(w, Who::B, &invite, contact);
}

#[test]
fn a_contact_in_the_registrars_domain_is_routed_although_a_trunk_has_that_domain() {
    for (has_own_domain, user, callee) in
        [(true, "bob", Who::B), (false, "bob", Who::B), (false, "+4940777", Who::C)]
    {
        let mut settings = with_phones(false);
        let sharing = if has_own_domain { &mut settings.two } else { &mut settings.pbx };
        sharing.domain = Some("example.com".into());
        settings.routes.push(route(prefixes(&["+49"]), to("two")));
        let mut w = settings.begin();
        register(&mut w, Who::B, 1, BOB);
        w.expect(Who::B, "200");
        super::users::call(&mut w);
        let invite = w.expect(Who::C, "INVITE");
        redirect(&mut w, Who::C, &invite, &format!("<sip:{user}@example.com>"));
        w.expect(callee, &format!("INVITE sip:{user}@"));
    }
}

#[test]
fn a_phone_that_forwards_calls_the_number_as_its_user() {
    for contact in
        ["<sip:+4940777@example.com>", "<sip:+4940777@203.0.113.9;user=phone>", "<tel:+4940777>"]
    {
        let mut settings = with_phones(false);
        settings.pbx.trusted = true;
        let mut w = settings.begin();
        forwarded(&mut w, contact);
        // The route of the phones leads to the PBX. The caller's own route would not.
        let invite = w.expect(Who::A, "INVITE sip:+4940777@10.0.0.1");
        let from = invite.header(HeaderName::From).unwrap();
        assert!(from.contains("+4989555"), "the caller is who called: {from}");
        let diversion = invite.header(HeaderName::Diversion).unwrap();
        assert!(diversion.starts_with("<sip:+4930123@10.0.0.9"), "{diversion}");
        assert!(diversion.contains(";reason=unconditional"), "{diversion}");
    }
}

/// Settings with a limit of calls for each user.
fn limited(calls: u32) -> Settings {
    let mut settings = with_phones(false);
    settings.two.enabled = false;
    let limits = CallLimits { max_calls: Some(calls), max_cps: None };
    let (name, by) = ("users".into(), CallsBy::User(vec![]));
    settings.admission.callers =
        vec![CallerLimit { name, by, limits, over: OverLimit::Forbidden, retry_after_s: 7 }];
    settings
}

#[test]
fn the_limits_of_a_user_hold_for_calls_that_its_phone_forwards() {
    let mut w = limited(0).begin();
    forwarded(&mut w, "<tel:+4940777>");
    w.expect(Who::A, "480");
    w.assert_clean();
    let mut w = limited(1).begin();
    forwarded(&mut w, "<tel:+4940777>");
    let invite = w.expect(Who::A, "INVITE");
    // The call counts for Bob only while it lasts.
    let calls = |w: &mut World| w.core.routing().table().caller_status().0[0].calls;
    assert_eq!(calls(&mut w), 1);
    w.answer(Who::A, &invite, 486, "busy", "");
    w.expect(Who::A, "ACK");
    w.expect(Who::A, "486");
    assert_eq!(calls(&mut w), 0);
    w.assert_clean();
}

#[test]
fn in_a_cluster_a_forwarded_call_waits_for_room_in_its_users_limit() {
    let mut w = limited(1).begin();
    w.core.routing().table().share_limits();
    forwarded(&mut w, "<tel:+4940777>");
    w.nothing(Who::A);
    assert!(matches!(w.grant_capacity(), LimitKey::User(key) if &*key.user == "bob@example.com"));
    w.expect(Who::A, "INVITE sip:+4940777");
}

#[test]
fn rfc3261_16_7_a_targets_503_does_not_say_that_we_are_unavailable() {
    let mut settings = Settings::new();
    settings.two.enabled = false;
    let mut w = settings.begin();
    let invite = call(&mut w);
    w.answer(Who::B, &invite, 503, "x", "Retry-After: 60\nReason: Q.850;cause=42\n");
    w.expect(Who::B, "ACK");
    let no = w.expect(Who::A, "500");
    assert!(!no.has(HeaderName::RetryAfter));
    assert_eq!(no.header(HeaderName::Reason), Some("Q.850;cause=42"));
    assert_eq!(w.cdrs[0].ended_by, EndedBy::Callee);
}

/// Other destinations may well be reachable through us.
#[test]
fn rfc3261_21_5_4_a_call_while_all_peers_are_down_is_500_without_retry_after() {
    let mut w = World::new();
    let invite = call(&mut w);
    for (who, invite) in [(Who::B, Some(invite)), (Who::C, None)] {
        let invite = invite.unwrap_or_else(|| w.expect(who, "INVITE"));
        w.answer(who, &invite, 503, "down", "Retry-After: 60\n");
        w.expect(who, "ACK");
    }
    assert!(!w.expect(Who::A, "500").has(HeaderName::RetryAfter));
    let text = invite_text(&mut w, &sdp(SDP_A)).replace("inside-call-1", "inside-call-2");
    w.says(Who::A, &text);
    assert!(!w.expect(Who::A, "500").has(HeaderName::RetryAfter));
    w.nothing(Who::B);
    w.nothing(Who::C);
}

#[test]
fn a_trunk_that_takes_no_connection_is_500_and_says_so_in_the_call_record() {
    let mut settings = Settings::new();
    settings.tcp = true;
    settings.two.enabled = false;
    settings.one.peers[0].transport = Some(Transport::Tcp);
    let mut w = settings.begin();
    w.only_conn = Some(ConnId(7));
    w.a_invites(&sdp(SDP_A));
    let no = w.expect(Who::A, "500");
    assert!(!no.has(HeaderName::RetryAfter));
    let cdr = &w.cdrs[0];
    assert_eq!(cdr.ended_by, EndedBy::Sbc(EndCause::Unreachable));
    assert_eq!(cdr.attempts[0].cause, Some(AttemptCause::Unreachable));
    w.assert_clean();
}

#[test]
fn a_full_table_on_this_node_is_503_with_retry_after() {
    let mut settings = Settings::new();
    settings.transactions.max_clients = 0;
    let mut w = settings.begin();
    w.a_invites(&sdp(SDP_A));
    assert!(w.expect(Who::A, "503").has(HeaderName::RetryAfter));
    w.assert_clean();
}

#[test]
fn a_name_that_does_not_resolve_is_in_the_call_record() {
    let mut settings = Settings::new();
    settings.two.enabled = false;
    settings.one.peers =
        vec![Peer { host: "sip.tyypo.example".into(), port: None, transport: None }];
    let mut w = settings.begin();
    w.a_invites(&sdp(SDP_A));
    let (id, _) = w.resolves.pop_front().unwrap();
    w.input(Input::Resolved { id, result: Err(ResolveError::NotFound) });
    // Without Retry-After, the 503 is about this call only (RFC 3261 §21.5.4).
    assert!(!w.expect(Who::A, "503").has(HeaderName::RetryAfter));
    let cdr = &w.cdrs[0];
    assert_eq!(cdr.ended_by, EndedBy::Sbc(EndCause::Unreachable));
    let name = AttemptCause::Unresolved("sip.tyypo.example".into());
    assert_eq!(cdr.attempts[0].cause, Some(name));
}

#[test]
fn a_trunk_whose_codecs_refuse_the_offer_is_passed_over() {
    let mut settings = Settings::new();
    settings.one.codecs.allow = vec!["G729".into()];
    let mut w = settings.begin();
    w.a_invites(&sdp(SDP_A));
    w.nothing(Who::B);
    let invite = w.expect(Who::C, "INVITE");
    talk(&mut w, Who::C, &invite);
    let why = w.cdrs[0].attempts[0].failure();
    assert_eq!(
        why.as_deref(),
        Some("no codec in common: offered PCMA, PCMU, telephone-event; allowed G729")
    );
    let mut settings = Settings::new();
    settings.one.codecs.allow = vec!["G729".into()];
    settings.two.codecs.allow = vec!["G729".into()];
    let mut w = settings.begin();
    w.a_invites(&sdp(SDP_A));
    w.expect(Who::A, "488");
    assert_eq!(w.cdrs[0].ended_by, EndedBy::Sbc(EndCause::Media));
    w.assert_clean();
}

#[test]
fn voicemail_gets_no_call_that_waits_for_room_to_be_forwarded() {
    let mut settings = limited(1);
    settings.two.enabled = true;
    let mut w = settings.begin();
    w.core.routing().table().share_limits();
    forwarded(&mut w, "<tel:+4940777>");
    w.nothing(Who::C);
    w.grant_capacity();
    w.expect(Who::A, "INVITE sip:+4940777");
    w.nothing(Who::C);
}

const TWO: &str = "Contact: <sip:desk@192.0.2.1>, <sip:cell@192.0.2.1>\n";

#[test]
fn a_forwarded_call_comes_before_the_rest_of_the_route_whatever_failed_before() {
    let mut w = with_phones(false).begin();
    register(&mut w, Who::B, 1, TWO);
    w.expect(Who::B, "200");
    let first = call(&mut w);
    let second = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &first, 503, "first", "");
    w.expect(Who::B, "ACK");
    redirect(&mut w, Who::B, &second, "<tel:+4940777>");
    w.nothing(Who::C);
    let forwarded = w.expect(Who::A, "INVITE sip:+4940777");
    w.answer(Who::A, &forwarded, 503, "down", "");
    w.expect(Who::A, "ACK");
    // Voicemail is called once.
    let last = w.expect(Who::C, "INVITE sip:+4930123");
    w.answer(Who::C, &last, 503, "down", "");
    w.expect(Who::C, "ACK");
    w.nothing(Who::C);
    w.expect(Who::A, "480");
    w.assert_clean();
}

#[test]
fn a_redirection_that_is_not_followed_leaves_the_other_phone_ringing() {
    let mut w = with_phones(false).begin();
    // Bob is offline, so voicemail gets the call and sends it back to him and to a number.
    w.a_invites(&sdp(SDP_A));
    let voicemail = w.expect(Who::C, "INVITE");
    register(&mut w, Who::B, 1, TWO);
    w.expect(Who::B, "200");
    let contacts = "<sip:bob@example.com>;q=0.9, <sip:+4930777@192.0.2.2>;q=0.5";
    redirect(&mut w, Who::C, &voicemail, contacts);
    let (one, _other) = (w.expect(Who::B, "INVITE"), w.expect(Who::B, "INVITE"));
    redirect(&mut w, Who::B, &one, "<sip:x@secret.example>");
    w.nothing(Who::B);
    w.nothing(Who::C);
}

#[test]
fn redirections_do_not_multiply_the_targets_of_a_call() {
    let mut settings = Settings::new();
    settings.calls.max_attempts = 2;
    let mut w = settings.begin();
    let invite = call(&mut w);
    let contacts: Vec<String> = (0..8).map(|n| format!("<tel:+49307{n}>")).collect();
    redirect(&mut w, Who::B, &invite, &contacts.join(", "));
    // The redirection raises the call's limit of attempts by one.
    for who in [Who::B, Who::C] {
        let invite = w.expect(who, "INVITE");
        w.answer(who, &invite, 503, "down", "");
        w.expect(who, "ACK");
    }
    w.expect(Who::A, "480");
    w.nothing(Who::B);
    w.assert_clean();
}

#[test]
fn the_record_names_the_route_and_the_user_of_the_target_that_took_the_call() {
    for taken in [true, false] {
        let mut w = with_phones(false).begin();
        forwarded(&mut w, "<tel:+4940777>");
        let invite = w.expect(Who::A, "INVITE sip:+4940777");
        let (who, invite, wanted) = if taken {
            (Who::A, invite, ("in", Some("bob@example.com"), "+4940777"))
        } else {
            w.answer(Who::A, &invite, 503, "down", "");
            w.expect(Who::A, "ACK");
            (Who::C, w.expect(Who::C, "INVITE"), ("out", None, "+4930123"))
        };
        w.answer(who, &invite, 200, "t", &sdp(SDP_B));
        let ok = w.expect(Who::A, "200");
        a_acks(&mut w, &ok);
        let billing = &w.records[0].billing;
        assert_eq!((&*billing.route, billing.user.as_deref(), &*billing.number), wanted);
    }
}

#[test]
fn a_server_that_redirects_a_forwarded_call_redirects_a_call_of_the_same_user() {
    let mut w = limited(1).begin();
    forwarded(&mut w, "<tel:+4940777>");
    let invite = w.expect(Who::A, "INVITE sip:+4940777");
    redirect(&mut w, Who::A, &invite, "<tel:+4940888>");
    // The user's routes apply: those of the PBX would not send the call back to the PBX.
    let invite = w.expect(Who::A, "INVITE sip:+4940888@10.0.0.1");
    assert_eq!(w.core.routing().table().caller_status().0[0].calls, 1);
    w.answer(Who::A, &invite, 486, "busy", "");
    w.expect(Who::A, "ACK");
    w.expect(Who::A, "486");
    assert_eq!(w.core.routing().table().caller_status().0[0].calls, 0);
    w.assert_clean();
}

#[test]
fn a_redirected_call_counts_for_the_prefix_of_its_new_number_alone() {
    let mut settings = Settings::new();
    let limit = |name: &str, prefix: &str| CallerLimit {
        name: name.into(),
        by: CallsBy::Prefix(vec![prefix.into()]),
        limits: CallLimits { max_calls: Some(1), max_cps: None },
        over: OverLimit::Forbidden,
        retry_after_s: 7,
    };
    settings.admission.callers = vec![limit("berlin", "+4930"), limit("hamburg", "+4940")];
    let mut w = settings.begin();
    let counts = |w: &mut World| {
        let status = w.core.routing().table().caller_status().0;
        (status[0].calls, status[1].calls)
    };
    let invite = call(&mut w);
    redirect(&mut w, Who::B, &invite, "<sip:+4930777@192.0.2.2>, <sip:+4940777@192.0.2.2>");
    for wanted in [(1, 0), (0, 1)] {
        let invite = w.expect(Who::C, "INVITE");
        assert_eq!(counts(&mut w), wanted);
        w.answer(Who::C, &invite, 503, "down", "");
        w.expect(Who::C, "ACK");
    }
    // The remaining targets of the route get the original number again.
    let invite = w.expect(Who::C, "INVITE sip:+4930123");
    assert_eq!(counts(&mut w), (1, 0));
    talk(&mut w, Who::C, &invite);
    assert_eq!(counts(&mut w), (0, 0));
}

#[test]
fn rfc3261_19_1_2_a_contact_leads_to_the_peer_at_its_port() {
    let at = |port| Peer { port: Some(port), ..peer("192.0.2.2") };
    for (contact, wanted) in [
        ("sip:+4930777@192.0.2.2", Some(5060)),
        ("sip:+4930777@192.0.2.2:5060", Some(5060)),
        ("sip:+4930777@192.0.2.2:5080", Some(5080)),
        ("sip:+4930777@two.example:5080", Some(5080)),
        ("sip:+4930777@two.example", Some(5060)),
        ("sip:+4930777@two.example:5099", None),
        // Another server on the host of the SBC.
        ("sip:+4930777@203.0.113.9:5099", None),
    ] {
        let mut settings = Settings::new();
        settings.two.peers = vec![at(5060), at(5080)];
        settings.two.domain = Some("two.example".into());
        let mut w = settings.begin();
        let invite = call(&mut w);
        redirect(&mut w, Who::B, &invite, &format!("<{contact}>"));
        let Some(port) = wanted else {
            w.expect(Who::A, "480");
            continue;
        };
        let invite = w.expect(Who::C, "INVITE sip:+4930777@");
        w.answer(Who::C, &invite, 486, "busy", "");
        w.expect(Who::A, "486");
        let sent_to = w.cdrs[0].attempts[1].peer.unwrap();
        assert_eq!(sent_to.port(), port, "{contact}");
    }
}

#[test]
fn a_contact_beside_a_forwarding_phone_is_called_for_the_caller() {
    let mut settings = with_phones(false);
    // Voicemail takes one call a second, so the call for Bob has no other target.
    settings.two.limits = CallLimits { max_calls: None, max_cps: Some(1.0) };
    let mut w = settings.begin();
    // Bob is offline, so voicemail gets the call.
    w.a_invites(&sdp(SDP_A));
    let voicemail = w.expect(Who::C, "INVITE");
    register(&mut w, Who::B, 1, BOB);
    w.expect(Who::B, "200");
    let contacts = "<sip:bob@example.com>;q=0.9, <sip:+4930777@192.0.2.2>;q=0.5";
    redirect(&mut w, Who::C, &voicemail, contacts);
    let phone = w.expect(Who::B, "INVITE");
    redirect(&mut w, Who::B, &phone, "<tel:+4940777>");
    let forwarded = w.expect(Who::A, "INVITE sip:+4940777");
    w.ms(1_000);
    w.answer(Who::A, &forwarded, 486, "busy", "");
    let last = w.expect(Who::C, "INVITE sip:+4930777");
    w.answer(Who::C, &last, 200, "t", &sdp(SDP_B));
    assert_eq!(w.records[0].billing.user, None);
}

#[test]
fn a_redirected_call_is_one_call_for_the_fraud_profiles() {
    let concurrent = Threshold { warning: None, critical: Some(2) };
    let all = FraudProfile { name: "all".into(), block: true, concurrent, ..Default::default() };
    let mut settings = Settings::new();
    let config = GuardConfig { fraud: vec![all], ..GuardConfig::default() };
    settings.guard = Some(Arc::new(Guard::new(config, Instant::now())));
    let mut w = settings.begin();
    // The second round shows that nothing is left of the first.
    for _ in 0..2 {
        let invite = call(&mut w);
        redirect(&mut w, Who::B, &invite, "<sip:+4930777@192.0.2.2>");
        let invite = w.expect(Who::C, "INVITE sip:+4930777");
        w.answer(Who::C, &invite, 503, "down", "");
        w.expect(Who::C, "ACK");
        let invite = w.expect(Who::C, "INVITE sip:+4930123");
        talk(&mut w, Who::C, &invite);
        w.forget(Who::A);
    }
}

/// RFC 3261 §16.7: the core registrar would challenge our own call in the phone's name.
#[test]
fn a_core_forwards_its_calls_itself_where_a_phone_redirects_them() {
    for (contact, passed) in [
        ("sip:carol@example.com;user=phone", "<sip:carol@example.com;user=phone>"),
        // The phone knows only the address of the SBC.
        ("sip:carol@198.51.100.9:5060", "<sip:carol@example.com>"),
        ("tel:+4930777", "<tel:+4930777>"),
        ("sip:x@elsewhere.example", "<sip:x@10.0.0.9>"),
    ] {
        let mut w = cache_settings(UpstreamMode::Contact, None).begin();
        let devices = [(Who::B, "192.0.2.1"), (Who::C, "192.0.2.2")];
        let mut uri = String::new();
        for (seq, (phone, host)) in (1..).zip(devices) {
            register(&mut w, phone, seq, &format!("Contact: <sip:bob@{host}>\nExpires: 60\n"));
            resolve(&mut w);
            let upstream = w.expect(Who::A, "REGISTER");
            grant(&mut w, &upstream, 3600);
            w.expect(phone, "200");
            uri = "sip:bob@10.0.0.9:5060;rd=example.com".to_owned();
        }
        let text = invite_text(&mut w, &sdp(SDP_A));
        w.says(Who::A, &text.replacen("sip:+4930123@10.0.0.9", &uri, 1));
        let (first, second) = (w.expect(Who::B, "INVITE"), w.expect(Who::C, "INVITE"));
        w.answer(Who::C, &second, 180, "c", "");
        w.expect(Who::A, "180");
        redirect(&mut w, Who::B, &first, &format!("<{contact}>"));
        // Bob's other phone stops ringing.
        w.expect(Who::C, "CANCEL");
        let moved = w.expect(Who::A, "302");
        assert_eq!(moved.header(HeaderName::Contact), Some(passed));
    }
}
