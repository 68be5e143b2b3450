//! The SBC as the P-CSCF of an IMS core. B is the phone and C a stranger; A is the I-CSCF at port 5060, and
//! the S-CSCF at port 6060. The phone registers as `bob`, an identity that the core bars.

use std::sync::Arc;
use std::time::Instant;

use super::basic::{SDP_A, SDP_B, invite_text, sdp};
use super::cache::{CHALLENGE, cache_settings, resolve, state};
use super::pbx_lines::notify;
use super::users::register;
use super::world::*;
use crate::contract::{Input, ShardCore};
use crate::guard::{Guard, GuardConfig};
use crate::registrar::UpstreamMode;
use crate::routing::{CoreRegistrar, ImsPolicy, RouteMatch, RouteTarget, VectorPolicy};
use crate::sip::{HeaderName, Message};

const CONTACT: &str = "Contact: <sip:bob@192.0.2.1:5060>;+g.3gpp.smsip;audio;q=0.5\nExpires: 600\n";
const ROUTE: &str = "<sip:orig@10.0.0.1:6060;lr>";
const DEFAULT: &str = "<sip:+4930111@example.com>";
const IDENTITIES: &str = "<sip:+4930111@example.com>, <tel:+4930111>, <sip:work@b.example>";
/// Headers of the trust domain. Each value has the word that no message on the other side may have.
const OF_NETWORK: &str = "P-Charging-Vector: icid-value=inner
P-Charging-Function-Addresses: ccf=inner
P-Visited-Network-ID: inner
P-Access-Network-Info: 3GPP-E-UTRAN-FDD;inner;Network-Provided
P-Served-User: <sip:inner@example.com>
P-Asserted-Service: urn:inner
P-Associated-URI: <sip:inner@example.com>
Remote-Party-ID: <sip:inner@example.com>
";

/// Both trunks let through all that a policy can.
fn settings() -> Settings {
    let mut settings = cache_settings(UpstreamMode::Mirror, None);
    let ims = Some(ImsPolicy { visited_network: Some("Visited one".into()) });
    settings.pbx.core = Some(Arc::new(CoreRegistrar { domains: vec!["example.com".into()], ims }));
    let registrar = settings.registrar.as_mut().unwrap();
    Arc::make_mut(&mut registrar.policy).auth =
        super::users::settings(true).registrar.unwrap().policy.auth.clone();
    settings.pbx.trusted = true;
    settings.pbx.charging_vector = Some(VectorPolicy { ioi: Some("us".into()), transit_ioi: None });
    let all = || vec!["P-*".into(), "Remote-Party-ID".into(), "P-Preferred-Identity".into()];
    (settings.pbx.headers.accept, settings.pbx.headers.pass) = (all(), all());
    settings.one.headers.pass = all();
    let accepted = ["P-A*", "P-Charging-F*", "P-Ca*", "P-S*", "P-V*", "Remote-Party-ID"];
    settings.one.headers.accept = accepted.map(Into::into).into();
    settings
}

fn text(message: &Message) -> String {
    String::from_utf8_lossy(message.as_bytes()).into_owned()
}

fn values(message: &Message, name: HeaderName) -> Vec<&str> {
    message.values(name).collect()
}

fn asks_core(w: &mut World, who: Who, seq: u32, rest: &str) -> Message {
    register(w, who, seq, rest);
    resolve(w);
    w.expect(Who::A, "REGISTER")
}

/// Registers a phone. Returns our Contact at the core, and the phone's 200.
fn registers(w: &mut World, who: Who, seq: u32) -> (String, Message) {
    let request = asks_core(w, who, seq, CONTACT);
    let held = request.contact().unwrap().unwrap().uri_str.to_owned();
    let granted = format!(
        "Contact: <{held}>;expires=600\nService-Route: {ROUTE}\nP-Associated-URI: {IDENTITIES}\n\
         Path: <sip:term@10.0.0.9:5060;lr>\nP-Charging-Function-Addresses: ccf=10.0.0.7\n\
         Authentication-Info: nextnonce=\"n2\"\n"
    );
    w.answer(Who::A, &request, 200, "core", &granted);
    (held, w.expect(who, "200"))
}

fn registered() -> (World, String) {
    let mut w = settings().begin();
    let (held, _) = registers(&mut w, Who::B, 1);
    (w, held)
}

/// A phone's request outside dialogs.
fn sends(w: &mut World, who: Who, (method, to): (&str, &str), from: &str, more: &str) {
    let (branch, at) = (w.branch(), who.addr());
    let body = if method == "INVITE" { sdp(SDP_B) } else { String::new() };
    let text = format!(
        "{method} {to} SIP/2.0\nVia: SIP/2.0/UDP {at};branch={branch}\nMax-Forwards: 70\n\
         Route: <sip:chosen.example;lr>\nFrom: {from};tag=b\nTo: <{to}>\nCall-ID: {branch}\n\
         CSeq: 1 {method}\nContact: <sip:bob@{at}>\n{more}{body}"
    );
    w.says(who, &text);
}

/// Whether a phone's MESSAGE reaches the core, and is not refused.
fn is_let_in(w: &mut World, who: Who, from: &str) -> bool {
    sends(w, who, ("MESSAGE", "tel:+4940"), from, "");
    let Some(request) = w.next(Who::A) else {
        w.expect(who, "403");
        return false;
    };
    assert_eq!(values(&request, HeaderName::Route), [ROUTE]);
    w.answer(Who::A, &request, 200, "core", "");
    w.expect(who, "200");
    true
}

#[test]
fn ts24229_5_2_2_1_a_register_gets_path_and_the_headers_of_the_network_only_from_us() {
    let mut w = settings().begin();
    let access = "P-Access-Network-Info: IEEE-802.11\n";
    let request = asks_core(&mut w, Who::B, 1, &format!("{CONTACT}{access}{OF_NETWORK}"));
    assert_eq!(values(&request, HeaderName::Path), ["<sip:term@10.0.0.9:5060;lr>"]);
    assert_eq!(values(&request, HeaderName::Require), ["path"]);
    assert_eq!(values(&request, HeaderName::PVisitedNetworkId), ["\"Visited one\""]);
    assert_eq!(values(&request, HeaderName::PAccessNetworkInfo), ["IEEE-802.11"]);
    assert!(request.header(HeaderName::PChargingVector).unwrap().ends_with(";orig-ioi=us"));
    let contact = request.header(HeaderName::Contact).unwrap();
    assert!(contact.ends_with(">;expires=600;+g.3gpp.smsip;audio"), "{contact}");
    assert!(!text(&request).contains("inner"), "{}", text(&request));
}

#[test]
fn ts24229_5_2_2_3_a_phone_cannot_vouch_for_itself_and_gets_no_keys() {
    let first = "Digest username=\"001@example.com\", nonce=\"\", response=\"\"";
    let second = "Digest username=\"001@example.com\", nonce=\"n\", response=\"ab\"";
    let pending = format!("{second}, integrity-protected=\"ip-assoc-pending\"");
    let mut w = settings().begin();
    for (seq, (written, sent)) in (1..).zip([
        (format!("{first},Integrity-Protected = \"yes\""), Some(first)),
        (format!("{second}, integrity-protected=\"ip-assoc-yes\""), Some(&*pending)),
        (format!("{second}, a=<, integrity-protected=\"yes\", b=>"), None),
    ]) {
        let request =
            asks_core(&mut w, Who::B, seq, &format!("{CONTACT}Authorization: {written}\n"));
        assert_eq!(request.header(HeaderName::Authorization), sent);
        let challenge = "WWW-Authenticate: Digest realm=\"a,b\", ck=\"1\",IK=\"2\", nonce=\"n\"\n";
        w.answer(Who::A, &request, 401, "core", challenge);
        let shown = w.expect(Who::B, "401");
        let wanted = "Digest realm=\"a,b\", nonce=\"n\"";
        assert_eq!(shown.header(HeaderName::WwwAuthenticate), Some(wanted));
    }
}

#[test]
fn the_first_register_of_a_phone_counts_as_no_wrong_password() {
    for (response, is_wrong) in [("", false), ("ab", true)] {
        let mut settings = settings();
        settings.guard = Some(Arc::new(Guard::new(GuardConfig::default(), Instant::now())));
        let mut w = settings.begin();
        let credentials =
            format!("Authorization: Digest username=\"u\", response=\"{response}\"\n");
        let request = asks_core(&mut w, Who::B, 1, &format!("{CONTACT}{credentials}"));
        w.answer(Who::A, &request, 401, "core", CHALLENGE);
        w.expect(Who::B, "401");
        assert_eq!(w.refused.iter().any(|it| it.why.contains("password")), is_wrong);
    }
}

#[test]
fn rfc7315_4_1_a_phone_learns_its_identities_and_no_host_of_the_core() {
    let (_, ok) = registers(&mut settings().begin(), Who::B, 1);
    assert_eq!(ok.header(HeaderName::PAssociatedUri), Some(IDENTITIES));
    assert_eq!(ok.header(HeaderName::AuthenticationInfo), Some("nextnonce=\"n2\""));
    assert!(!text(&ok).contains("10.0.0."), "{}", text(&ok));
}

#[test]
fn rfc3608_requests_follow_the_service_route_with_their_uris_and_without_forged_headers() {
    for method in ["INVITE", "MESSAGE", "SUBSCRIBE"] {
        for (dialled, sent) in [
            ("tel:+49-40-1", "tel:+49401"),
            ("tel:123;phone-context=example.com", "tel:123;phone-context=example.com"),
            ("tel:*21%23;phone-context=example.com", "tel:*21%23;phone-context=example.com"),
            (
                "sip:*100#;phone-context=example.com@example.com;user=dialstring",
                "sip:*100%23;phone-context=example.com@example.com;user=dialstring",
            ),
            ("sip:carol@other.example", "sip:carol@other.example"),
            ("sip:+4940@203.0.113.9;user=phone", "sip:+4940@example.com;user=phone"),
        ] {
            let (mut w, _) = registered();
            let more = format!(
                "Event: reg\nP-Access-Network-Info: IEEE-802.11\nP-Called-Party-ID: <sip:inner@a>\n\
                 P-Asserted-Identity: <sip:inner@example.com>\n{OF_NETWORK}"
            );
            sends(&mut w, Who::B, (method, dialled), "\"Bob\" <tel:+4930111>", &more);
            let request = w.expect(Who::A, &format!("{method} {sent} SIP"));
            assert_eq!(values(&request, HeaderName::Route), [ROUTE]);
            assert_eq!(w.sent_to.unwrap().port(), 6060);
            assert_eq!(request.to().unwrap().uri_str, sent);
            assert!(text(&request).contains("From: \"Bob\" <tel:+4930111>;tag="));
            assert_eq!(values(&request, HeaderName::PAssertedIdentity), [DEFAULT]);
            assert_eq!(values(&request, HeaderName::PAccessNetworkInfo), ["IEEE-802.11"]);
            assert!(request.header(HeaderName::PChargingVector).unwrap().contains("orig-ioi=us"));
            assert!(!text(&request).contains("inner"), "{}", text(&request));
        }
    }
}

#[test]
fn ts24229_5_2_6_3_1_a_preferred_identity_is_asserted_if_it_is_registered() {
    let (mut w, _) = registered();
    for (preferred, asserted) in [
        ("<sip:work@B.example>", &["<sip:work@b.example>"][..]),
        ("<sip:+4930111@x.example;user=phone>", &["<tel:+4930111>"]),
        ("<tel:+49-30-111>, <sip:work@b.example>", &["<tel:+4930111>", "<sip:work@b.example>"]),
        ("<sip:work@b.example>, <sip:+4930111@example.com>", &["<sip:work@b.example>"]),
        ("<sip:work@example.com>", &[DEFAULT]),
        ("<sip:bob@example.com>", &[DEFAULT]),
    ] {
        for from in ["<sip:bob@example.com>", "<sip:anonymous@anonymous.invalid>"] {
            let more = format!("P-Preferred-Identity: {preferred}\n");
            sends(&mut w, Who::B, ("MESSAGE", "tel:+4940"), from, &more);
            let request = w.expect(Who::A, "MESSAGE");
            assert_eq!(values(&request, HeaderName::PAssertedIdentity), asserted, "{preferred}");
            assert!(!request.has(HeaderName::PPreferredIdentity));
        }
    }
}

#[test]
fn only_the_flow_of_a_registration_has_its_identities_and_only_while_it_lasts() {
    let (mut w, _) = registered();
    assert!(is_let_in(&mut w, Who::B, "<sip:work@b.example>"));
    assert!(!is_let_in(&mut w, Who::B, "<sip:+4930222@example.com>"));
    assert!(!is_let_in(&mut w, Who::B, "<tel:+4930222>"));
    assert!(!is_let_in(&mut w, Who::C, DEFAULT));
    // The wrong password of a stranger ends nothing.
    let request = asks_core(&mut w, Who::C, 2, CONTACT);
    w.answer(Who::A, &request, 403, "core", "");
    w.expect(Who::C, "403");
    assert!(is_let_in(&mut w, Who::B, DEFAULT));
    // The phone moves.
    registers(&mut w, Who::C, 3);
    assert!(!is_let_in(&mut w, Who::B, DEFAULT));
    assert!(is_let_in(&mut w, Who::C, DEFAULT));
    w.ms(601_000);
    w.forget(Who::A);
    w.forget(Who::C);
    assert!(!is_let_in(&mut w, Who::C, DEFAULT));
}

#[test]
fn another_node_has_the_route_and_the_identities() {
    let (one, _) = registered();
    let mut two = settings().begin();
    assert!(!is_let_in(&mut two, Who::B, DEFAULT));
    two.input(Input::Bindings(Box::new(state(&one))));
    assert!(is_let_in(&mut two, Who::B, "<tel:+4930111>"));
    // The replicated record may outlast the registration.
    let mut longer = state(&one);
    longer.bindings[0].record.good_until_ms += 600_000;
    two.input(Input::Bindings(Box::new(longer)));
    two.ms(601_000);
    two.forget(Who::B);
    sends(&mut two, Who::B, ("MESSAGE", "tel:+4940"), "<sip:anonymous@anonymous.invalid>", "");
    two.expect(Who::B, "407");
}

#[test]
fn ts24229_5_2_10_an_emergency_call_goes_to_the_peer_of_its_route() {
    let (mut w, _) = registered();
    sends(&mut w, Who::B, ("INVITE", "urn:service:sos"), DEFAULT, "");
    assert_eq!(resolve(&mut w), ["core-1"]);
    let invite = w.expect(Who::A, "INVITE urn:service:sos");
    assert!(!invite.has(HeaderName::Route));
    assert_eq!(values(&invite, HeaderName::PAssertedIdentity), [DEFAULT]);
}

/// The core calls the phone. Returns the INVITE that the phone gets.
fn is_called(w: &mut World, held: &str, more: &str) -> Message {
    let more = format!(
        "Route: <sip:term@10.0.0.9:5060;lr>\nP-Called-Party-ID: <tel:+4930111>\n\
         P-Asserted-Identity: <sip:+4989555@10.0.0.7>, <tel:+4989555>\n{OF_NETWORK}{more}{}",
        sdp(SDP_A)
    );
    let invite = invite_text(w, &more).replacen("sip:+4930123@10.0.0.9", held, 1);
    let invite = invite.replace("sip:+4930123@10.0.0.9", "tel:+4930111");
    w.says(Who::A, &invite.replace("pbx.inside.example", "other.example"));
    w.expect(Who::B, "INVITE sip:bob@192.0.2.1:5060")
}

#[test]
fn ts24229_5_2_6_4_a_called_phone_sees_both_identities_and_answers_as_the_called_one() {
    let (mut w, held) = registered();
    let invite = is_called(&mut w, &held, "P-Access-Network-Info: IEEE-802.11;inner\n");
    assert_eq!(invite.from().unwrap().uri_str, "sip:+4989555@other.example");
    assert_eq!(invite.to().unwrap().uri_str, "tel:+4930111");
    assert_eq!(values(&invite, HeaderName::PCalledPartyId), ["<tel:+4930111>"]);
    let caller = ["<sip:+4989555@example.com>", "<tel:+4989555>"];
    assert_eq!(values(&invite, HeaderName::PAssertedIdentity), caller);
    assert!(!text(&invite).contains("inner") && !text(&invite).contains("10.0.0."));
    let forged =
        format!("P-Asserted-Identity: <sip:inner@a>\n{}", OF_NETWORK.replace("inner", "forged"));
    for (status, body) in [(180, String::new()), (200, sdp(SDP_B))] {
        w.answer(Who::B, &invite, status, "b", &format!("{forged}{body}"));
        let response = w.all(Who::A).pop().unwrap();
        assert_eq!(response.status(), Some(status));
        assert_eq!(values(&response, HeaderName::PAssertedIdentity), ["<tel:+4930111>"]);
        assert!(!text(&response).contains("forged"), "{}", text(&response));
    }
}

#[test]
fn ts24341_5_3_a_report_names_the_call_id_that_the_sender_of_the_message_has_chosen() {
    let (mut w, held) = registered();
    let core_sends = |w: &mut World, call_id: &str, more: &str| {
        let message = invite_text(w, more).replace("INVITE", "MESSAGE");
        let message = message.replacen("sip:+4930123@10.0.0.9", &held, 1);
        w.says(Who::A, &message.replace("inside-call-1@10.0.0.1", call_id));
        let message = w.expect(Who::B, "MESSAGE");
        w.answer(Who::B, &message, 200, "b", "");
        w.expect(Who::A, "200");
        message
    };
    let in_reply_to = |message: &Message| format!("In-Reply-To: {}\n", message.call_id().unwrap());

    let delivered = core_sends(&mut w, "sms@10.0.0.1", "");
    assert!(!text(&delivered).contains("10.0.0."), "{}", text(&delivered));
    sends(&mut w, Who::B, ("MESSAGE", "tel:+4940"), DEFAULT, &in_reply_to(&delivered));
    let of_phone = w.expect(Who::A, "MESSAGE");
    assert_eq!(values(&of_phone, HeaderName::InReplyTo), ["sms@10.0.0.1"]);
    w.answer(Who::A, &of_phone, 200, "core", "");
    let ok = w.expect(Who::B, "200");

    let report = core_sends(&mut w, "report@10.0.0.1", &in_reply_to(&of_phone));
    assert_eq!(values(&report, HeaderName::InReplyTo), [ok.call_id().unwrap()]);
}

#[test]
fn rfc3325_7_a_phone_gets_no_identity_that_is_withheld() {
    let (mut w, held) = registered();
    let invite = is_called(&mut w, &held, "Privacy: id\n");
    assert!(!text(&invite).contains("4989555"), "{}", text(&invite));
}

#[test]
fn a_transfer_names_its_target_by_a_public_identity() {
    let (mut w, held) = registered();
    let invite = is_called(&mut w, &held, "");
    w.answer(Who::B, &invite, 200, "b", &sdp(SDP_B));
    let ok = w.all(Who::A).pop().unwrap();
    w.a_sends(&ok, "ACK", 101, "");
    w.b_sends(&invite, "b", "REFER", 1, "Refer-To: <sip:carol@other.example>\n");
    let refer = w.expect(Who::A, "REFER");
    assert_eq!(values(&refer, HeaderName::ReferTo), ["<sip:carol@other.example>"]);
}

/// The phone subscribes to its registration, and gets a document. Returns its body as the phone sees it.
fn is_notified(w: &mut World, kind: &str, registrations: &str) -> String {
    sends(w, Who::B, ("SUBSCRIBE", "sip:+4930111@example.com"), DEFAULT, "Event: reg\n");
    let subscribe = w.expect(Who::A, "SUBSCRIBE");
    w.answer(Who::A, &subscribe, 200, "core", "Expires: 600\n");
    w.expect(Who::B, "200");
    let rest = format!(
        "Event: reg\nSubscription-State: active\nContent-Type: application/reginfo+xml\n\n\
         <reginfo xmlns='urn:ietf:params:xml:ns:reginfo' state='{kind}'>{registrations}</reginfo>"
    );
    w.says(Who::A, &notify(&subscribe, 1, &rest));
    String::from_utf8_lossy(w.expect(Who::B, "NOTIFY").body()).into_owned()
}

fn registration(aor: &str, state: &str, contacts: &[(&str, &str)]) -> String {
    let contact = |(uri, state): &(&str, &str)| {
        format!("<contact state='{state}'><uri>{uri}</uri></contact>")
    };
    let contacts: String = contacts.iter().map(contact).collect();
    format!("<registration aor='{aor}' state='{state}'>{contacts}</registration>")
}

#[test]
fn rfc3680_a_phone_finds_its_own_contact_and_no_other_address() {
    let (mut w, held) = registered();
    let other = "sip:bob@10.0.0.9:5060;rd=example.com;rc=0000000000000001";
    let listed =
        |own, other| registration("tel:+4930111", "active", &[(own, "active"), (other, "active")]);
    let body = is_notified(&mut w, "full", &listed(&held, other));
    assert!(body.contains(&listed("sip:bob@192.0.2.1:5060", "sip:bob@203.0.113.9")), "{body}");
}

#[test]
fn ts24229_5_2_5_2_the_network_ends_a_registration_with_its_last_identity() {
    let (_, held) = registered();
    let other = "sip:bob@10.0.0.9:5060;rd=example.com;rc=0000000000000001";
    let tel = |state, contacts: &[(&str, &str)]| registration("tel:+4930111", state, contacts);
    let ended = |aor| registration(aor, "terminated", &[(&held, "terminated")]);
    let all =
        ["sip:+4930111@example.com", "tel:+4930111", "sip:work@b.example"].map(ended).concat();
    for (kind, registrations, stays) in [
        ("full", all.clone(), false),
        ("partial", all, false),
        ("full", tel("terminated", &[]), false),
        ("full", tel("active", &[(&held, "terminated"), (other, "active")]), false),
        ("full", tel("active", &[(&held, "active"), (other, "terminated")]), true),
        ("full", ended("sip:work@b.example") + &tel("active", &[(&held, "active")]), true),
        ("partial", ended("sip:work@b.example"), true),
        ("full", ended("sip:carol@example.com"), true),
        ("full", ended("tel:+4930111") + "<broken>", true),
    ] {
        let (mut w, _) = registered();
        is_notified(&mut w, kind, &registrations);
        // The core gets no REGISTER for a contact that it has removed.
        assert!(resolve(&mut w).is_empty());
        assert_eq!(is_let_in(&mut w, Who::B, DEFAULT), stays, "{kind} {registrations}");
        assert_eq!(w.core.registrar().unwrap().bindings().stats().bindings, usize::from(stays));
        assert_eq!(w.aors.last().unwrap().gone.is_empty(), stays);
    }
}

#[test]
fn a_deregistration_reaches_the_shard_that_has_the_binding() {
    let mut shards: [World; 2] = settings().shards();
    let binding = usize::from(shards[1].core.owns_aor("bob@example.com"));
    let other = 1 - binding;
    registers(&mut shards[binding], Who::B, 1);
    is_notified(&mut shards[other], "full", &registration("tel:+4930111", "terminated", &[]));
    assert!(is_let_in(&mut shards[other], Who::B, DEFAULT));
    for (shard, input) in std::mem::take(&mut shards[other].shards) {
        shards[shard as usize].input(input);
    }
    assert!(!is_let_in(&mut shards[other], Who::B, DEFAULT));
}

#[test]
fn the_core_gets_no_register_that_a_phone_has_not_sent_and_an_outage_keeps_the_identities() {
    let (mut w, _) = registered();
    sends(&mut w, Who::B, ("MESSAGE", "sip:bob@example.com"), DEFAULT, "");
    let request = w.expect(Who::A, "MESSAGE");
    w.answer(Who::A, &request, 403, "core", "");
    w.expect(Who::B, "403");
    w.ms(20_000);
    assert!(resolve(&mut w).is_empty());
    let mut request = asks_core(&mut w, Who::B, 2, CONTACT);
    w.answer(Who::A, &request, 503, "core", "");
    resolve(&mut w);
    request = w.expect(Who::A, "REGISTER");
    w.answer(Who::A, &request, 503, "core", "");
    assert_eq!(w.expect(Who::B, "200").header(HeaderName::PAssociatedUri), Some(IDENTITIES));
}

#[test]
fn ts24229_5_4_1_2_2a_the_answer_to_a_challenge_has_its_call_id_and_a_higher_cseq() {
    let mut w = settings().begin();
    let first = asks_core(&mut w, Who::B, 1, CONTACT);
    w.answer(Who::A, &first, 401, "core", CHALLENGE);
    let second = asks_core(&mut w, Who::B, 2, CONTACT);
    assert_eq!(first.call_id().unwrap(), second.call_id().unwrap());
    assert!(first.cseq().unwrap().number < second.cseq().unwrap().number);
}

#[test]
fn the_challenge_of_a_refresh_counts_as_no_wrong_password() {
    let mut settings = settings();
    settings.guard = Some(Arc::new(Guard::new(GuardConfig::default(), Instant::now())));
    let mut w = settings.begin();
    registers(&mut w, Who::B, 1);
    let refresh = format!("{CONTACT}Authorization: Digest username=\"u\", response=\"ab\"\n");
    let request = asks_core(&mut w, Who::B, 2, &refresh);
    w.answer(Who::A, &request, 401, "core", CHALLENGE);
    w.expect(Who::B, "401");
    assert!(w.refused.is_empty());
}

#[test]
fn a_sender_that_the_core_has_not_registered_does_not_reach_it_on_an_open_interface() {
    let mut settings = settings();
    Arc::make_mut(&mut settings.registrar.as_mut().unwrap().policy).auth = None;
    let mut w = settings.begin();
    for from in ["<tel:+4930111>", "<sip:+4930111@x.example>", "<sip:a@anonymous.invalid>"] {
        for method in ["INVITE", "MESSAGE"] {
            sends(&mut w, Who::C, (method, "tel:+4940"), from, "Privacy: id\n");
            assert_eq!(w.all(Who::C).pop().unwrap().status(), Some(403));
            assert!(resolve(&mut w).is_empty());
        }
    }
}

#[test]
fn an_e_cscf_behind_another_trunk_gets_the_identity_and_the_access_network() {
    let mut settings = settings();
    settings.two.trusted = true;
    let target = RouteTarget::To("two".into());
    settings.routes = vec![crate::fixtures::route("sos", RouteMatch::default(), target)];
    let mut w = settings.begin();
    registers(&mut w, Who::B, 1);
    let access = format!("P-Access-Network-Info: IEEE-802.11\n{OF_NETWORK}");
    sends(&mut w, Who::B, ("INVITE", "urn:service:sos"), DEFAULT, &access);
    let invite = w.expect(Who::C, "INVITE urn:service:sos");
    assert_eq!(values(&invite, HeaderName::PAssertedIdentity), [DEFAULT]);
    assert_eq!(values(&invite, HeaderName::PAccessNetworkInfo), ["IEEE-802.11"]);
}

/// The phone at B registers a Contact with a private address, or removes it.
fn registers_line(w: &mut World, (line, seq): (u8, u32), seconds: u32) {
    let contact = format!("Contact: <sip:bob@192.168.0.{line}>;expires={seconds}\n");
    let request = asks_core(w, Who::B, seq, &contact);
    let granted = format!("Service-Route: {ROUTE}\nP-Associated-URI: {IDENTITIES}\n");
    let held = request.header(HeaderName::Contact).unwrap();
    w.answer(Who::A, &request, 200, "core", &format!("Contact: {held}\n{granted}"));
    w.expect(Who::B, "200");
}

#[test]
fn a_flow_keeps_its_identities_until_its_last_contact_has_missed_its_keepalives() {
    let mut w = settings().begin();
    registers_line(&mut w, (1, 1), 3_600);
    registers_line(&mut w, (2, 2), 3_600);
    registers_line(&mut w, (2, 3), 0);
    assert!(is_let_in(&mut w, Who::B, DEFAULT));
    w.ms(300_000);
    assert_eq!(w.core.registrar().unwrap().bindings().stats().bindings, 0);
    assert!(resolve(&mut w).is_empty(), "the core gets no REGISTER without a password");
    w.forget(Who::B);
    assert!(!is_let_in(&mut w, Who::B, DEFAULT));
}

/// The identities that the core gets in a MESSAGE of the phone.
fn asserted(w: &mut World, preferred: &str) -> String {
    let more = format!("P-Preferred-Identity: {preferred}\n");
    sends(w, Who::B, ("MESSAGE", "tel:+4940"), "<sip:bob@example.com>", &more);
    values(&w.expect(Who::A, "MESSAGE"), HeaderName::PAssertedIdentity).join(", ")
}

#[test]
fn ts24229_5_2_4_no_node_asserts_an_identity_that_a_notify_has_ended_or_added() {
    for kind in ["full", "partial"] {
        let (mut one, held) = registered();
        let listed = |aor, state| registration(aor, state, &[(&held, state)]);
        let document = [
            listed("sip:+4930111@example.com", "terminated"),
            listed("tel:+4930111", "active"),
            listed("tel:+4930999", "active"),
        ];
        is_notified(&mut one, kind, &document.concat());
        let mut two = settings().begin();
        two.input(Input::Bindings(Box::new(state(&one))));
        for w in [&mut one, &mut two] {
            assert_eq!(asserted(w, DEFAULT), "<tel:+4930111>");
            assert_eq!(asserted(w, "<tel:+4930999>"), "<tel:+4930111>");
            assert_eq!(asserted(w, "<sip:work@b.example>"), "<sip:work@b.example>");
            assert!(!is_let_in(w, Who::B, DEFAULT));
        }
        registers(&mut one, Who::B, 2);
        assert_eq!(asserted(&mut one, DEFAULT), DEFAULT);
    }
}

#[test]
fn ts24229_7_6_a_phone_gets_the_instruction_in_a_refusal_of_its_core() {
    const BODY: &str = "<ims-3gpp version='1'><alternative-service/></ims-3gpp>";
    for (status, kind, crosses) in
        [(504, "3gpp-ims+xml", true), (380, "3gpp-ims+xml", true), (504, "isup", false)]
    {
        let (mut w, _) = registered();
        sends(&mut w, Who::B, ("INVITE", "tel:+4940"), DEFAULT, "");
        let invite = w.expect(Who::A, "INVITE");
        let rest = format!("Content-Type: application/{kind}\n\n{BODY}");
        w.answer(Who::A, &invite, status, "core", &rest);
        let refusal = w.all(Who::B).pop().unwrap();
        assert_eq!(refusal.status(), Some(status));
        assert_eq!(refusal.body() == BODY.as_bytes(), crosses, "{}", text(&refusal));
    }
}
