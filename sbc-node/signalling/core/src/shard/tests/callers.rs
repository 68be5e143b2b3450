//! The caller's identity: the authenticated user is asserted, limited and recorded, whatever From
//! says.

use std::sync::Arc;

use super::basic::*;
use super::users::{challenged, register, settings};
use super::world::*;
use crate::contract::Cdr;
use crate::digest::Algorithm;
use crate::guard::OverLimit;
use crate::registrar::{User, Users};
use crate::routing::{CallLimits, CallerLimit, CallsBy};
use crate::sip::{HeaderName, Message};

const NOBODY: &str = "\"Anonymous\" <sip:anonymous@anonymous.invalid>";

/// The phones of Bob, who also has a number, and of Carol.
fn phones(trusted: bool) -> Settings {
    let mut settings = settings(true);
    settings.pbx.trusted = trusted;
    let user = |name: &str| User {
        md5: Some(Algorithm::Md5.ha1(name, "example.com", "secret").into()),
        aors: vec![format!("{name}@example.com").into()],
        ..User::default()
    };
    let mut users = Users::default();
    assert!(users.insert("bob", user("bob")) && users.insert("carol", user("carol")));
    assert!(users.alias("+4930123@example.com", "bob@example.com"));
    settings.registrar.as_mut().unwrap().users = Arc::new(users);
    settings
}

/// A call of the phone at B to the PBX with the password of `user`. Returns the
/// response if it is refused.
fn calls(w: &mut World, n: u32, user: &str, from: &str, more: &str) -> Option<Message> {
    let invite = |w: &mut World, seq: u32, more: &str| {
        invite_text(w, &format!("{more}{}", sdp(SDP_A)))
            .replace("inside-call-1", &format!("phone-call-{n}"))
            .replace("\"Alice\" <sip:+4989555@pbx.inside.example>", from)
            .replace("10.0.0.1:5060", "192.0.2.1:5060")
            .replace("CSeq: 101", &format!("CSeq: {seq}"))
    };
    w.forget(Who::B);
    let text = invite(w, 101, more);
    w.says(Who::B, &text);
    let asked = w.expect(Who::B, "407");
    let mut answerer = challenged(&asked, HeaderName::ProxyAuthenticate, "secret");
    if user != "bob" {
        let account = crate::digest::Account {
            username: user.into(),
            realm: Some("example.com".into()),
            password: "secret".into(),
        };
        answerer =
            crate::digest::Answerer::choose(asked.values(HeaderName::ProxyAuthenticate), &account)
                .unwrap_or_else(|e| panic!("{e}"));
    }
    let value = answerer.authorize("INVITE", "sip:+4930123@10.0.0.9", b"", "cn");
    let text = invite(w, 102, &format!("{more}Proxy-Authorization: {value}\n"));
    w.says(Who::B, &text);
    w.next(Who::B).filter(|answer| answer.status().is_some_and(|status| status > 200))
}

/// RFC 3325 §5 and §7.
#[test]
fn a_phone_is_asserted_by_its_password_and_not_by_its_from() {
    let bob = "<sip:bob@10.0.0.9>";
    for (from, privacy, asserted, wanted) in [
        ("<sip:bob@example.com>", "", bob, None),
        ("<sip:+4930123@example.com>", "", "<sip:+4930123@10.0.0.9>", None),
        (NOBODY, "Privacy: id\n", bob, Some("id")),
        // Without Privacy, the next network would show the number.
        (NOBODY, "", bob, Some("id")),
        ("<sip:bob@example.com>", "Privacy: user;id\n", bob, Some("user;id")),
    ] {
        for trusted in [true, false] {
            let mut w = phones(trusted).begin();
            let own = "P-Asserted-Identity: <sip:chief@example.com>\n";
            assert!(calls(&mut w, 1, "bob", from, &format!("{own}{privacy}")).is_none());
            let invite = w.expect(Who::A, "INVITE");
            let found: Vec<&str> = invite.lines(HeaderName::PAssertedIdentity).collect();
            assert_eq!(found, if trusted { vec![asserted] } else { vec![] }, "{from} {privacy}");
            assert_eq!(invite.header(HeaderName::Privacy), wanted.filter(|_| trusted));
            let text = String::from_utf8_lossy(invite.as_bytes()).into_owned();
            assert!(trusted || wanted.is_none() || !text.contains("bob"), "{text}");
            assert!(!text.contains("chief") && !text.contains("Authorization"), "{text}");
        }
    }
}

/// RFC 3325 §9.3.
#[test]
fn a_number_that_moves_from_from_to_the_asserted_identity_stays_withheld() {
    let mut w = phones(true).begin();
    assert!(calls(&mut w, 1, "bob", "<sip:bob@example.com>", "Privacy: user\n").is_none());
    let invite = w.expect(Who::A, "INVITE");
    assert_eq!(invite.header(HeaderName::PAssertedIdentity), Some("<sip:bob@10.0.0.9>"));
    assert_eq!(invite.header(HeaderName::Privacy), Some("id;user"));
}

fn one_call_per_user() -> Vec<CallerLimit> {
    vec![CallerLimit {
        name: "users".into(),
        by: CallsBy::User(vec![]),
        limits: CallLimits { max_calls: Some(1), max_cps: None },
        over: OverLimit::Forbidden,
        retry_after_s: 7,
    }]
}

#[test]
fn a_limit_counts_the_user_whatever_name_it_calls_by() {
    let mut settings = phones(true);
    settings.admission.callers = one_call_per_user();
    let mut w = settings.begin();
    assert!(calls(&mut w, 1, "bob", NOBODY, "").is_none());
    for (n, from) in [(2, NOBODY), (3, "<sip:+4930123@example.com>"), (4, "<sip:bob@example.com>")]
    {
        let refused = calls(&mut w, n, "bob", from, "").unwrap();
        assert_eq!(refused.status(), Some(403), "{from}");
    }
    // Another anonymous caller has a limit of its own.
    assert!(calls(&mut w, 5, "carol", NOBODY, "").is_none());
}

/// Without authentication, anonymous callers are distinguished by their address.
#[test]
fn anonymous_callers_share_no_limit() {
    let mut settings = settings(false);
    settings.admission.callers = one_call_per_user();
    // C is a phone too.
    settings.two.sources = vec![crate::routing::Source {
        net: "203.0.113.77".parse().unwrap(),
        transport: None,
        port: None,
    }];
    let mut w = settings.begin();
    for (who, n, status) in [(Who::B, 1, None), (Who::B, 2, Some(403)), (Who::C, 3, None)] {
        let text = invite_text(&mut w, &sdp(SDP_A))
            .replace("inside-call-1", &format!("phone-call-{n}"))
            .replace("\"Alice\" <sip:+4989555@pbx.inside.example>", NOBODY)
            .replace("10.0.0.1:5060", &who.addr().to_string());
        w.says(who, &text);
        let refused = w.next(who).and_then(|answer| answer.status()).filter(|s| *s > 200);
        assert_eq!(refused, status, "{n}");
    }
}

#[test]
fn one_call_makes_one_record_with_its_user() {
    let owner = |cdr: &Cdr| cdr.billing.user.as_deref().map(str::to_owned);
    let mut settings = phones(true);
    settings.admission.callers = one_call_per_user();
    let mut w = settings.begin();
    register(&mut w, Who::B, 1, "");
    assert!(calls(&mut w, 1, "bob", NOBODY, "").is_none());
    assert!(w.cdrs.is_empty(), "a challenge is not a call");
    // The record of a refused call names the user too.
    assert!(calls(&mut w, 2, "bob", NOBODY, "").is_some());
    let refused = w.cdrs.pop().unwrap();
    assert_eq!((refused.status, owner(&refused).as_deref()), (403, Some("bob@example.com")));
    let invite = w.expect(Who::A, "INVITE");
    w.answer(Who::A, &invite, 486, "busy", "");
    w.expect(Who::A, "ACK");
    assert_eq!(w.cdrs.len(), 1);
    assert_eq!((w.cdrs[0].status, owner(&w.cdrs[0]).as_deref()), (486, Some("bob@example.com")));
}

/// RFC 4916: a phone may change its name within a call, but only to another one of its user.
#[test]
fn a_phone_takes_no_name_within_a_call_that_is_not_its_own() {
    for (from, is_announced) in
        [("<sip:+49110@example.com>", false), ("<sip:+4930123@example.com>", true), (NOBODY, true)]
    {
        let mut w = phones(false).begin();
        assert!(calls(&mut w, 1, "bob", "<sip:bob@example.com>", "").is_none());
        let invite = w.expect(Who::A, "INVITE");
        let can = "Allow: INVITE, ACK, BYE, UPDATE\nSupported: from-change\n";
        w.answer(Who::A, &invite, 200, "pbx", &format!("{can}{}", sdp(SDP_B)));
        let ok = w.expect(Who::B, "200");
        let ack = a_request(&mut w, &ok, "ACK", 102, "");
        w.says(Who::B, &ack);
        w.expect(Who::A, "ACK");
        let update = a_request(&mut w, &ok, "UPDATE", 103, "")
            .replace("<sip:bob@example.com>", from)
            .replace("10.0.0.1:5060", "192.0.2.1:5060");
        w.says(Who::B, &update);
        w.expect(Who::B, "200");
        let announcement = w.next(Who::A);
        assert_eq!(announcement.is_some(), is_announced, "{from}");
    }
}

#[test]
fn a_pbx_may_forward_calls_with_the_number_of_their_caller() {
    let caller = "<sip:+4940111@example.com>";
    let [asserted, diverted] = ["P-Asserted-Identity", "Diversion"]
        .map(|name| format!("{name}: <sip:+4930123@pbx.local>\n"));
    let foreign = "P-Asserted-Identity: <sip:+4989@example.com>\n";
    for (more, own) in [
        (&*asserted, "+4930123"),
        (&*diverted, "+4930123"),
        // A number that does not belong to the user.
        (foreign, "bob"),
        ("", "bob"),
    ] {
        for by_user in [false, true] {
            let mut settings = phones(true);
            settings.one.foreign_callers = !by_user;
            let registrar = settings.registrar.as_mut().unwrap();
            let mut users = Users::default();
            for (name, user) in registrar.users.iter() {
                let foreign_callers = by_user && name == "bob";
                assert!(users.insert(name, User { foreign_callers, ..user.clone() }));
            }
            assert!(users.alias("+4930123@example.com", "bob@example.com"));
            registrar.users = Arc::new(users);
            let mut w = settings.begin();
            assert!(calls(&mut w, 1, "bob", caller, more).is_none());
            let invite = w.expect(Who::A, "INVITE");
            assert!(invite.header(HeaderName::From).unwrap().starts_with("<sip:+4940111@"));
            let shown: Vec<&str> = invite.lines(HeaderName::PAssertedIdentity).collect();
            assert_eq!(shown, [format!("<sip:{own}@10.0.0.9>")], "{more}");
            // Carol may show a foreign number only if the whole trunk may.
            let refused = calls(&mut w, 2, "carol", caller, "").and_then(|answer| answer.status());
            assert_eq!(refused, by_user.then_some(403));
        }
    }
}

#[test]
fn a_pbx_has_a_block_of_numbers() {
    let mut settings = phones(false);
    let registrar = settings.registrar.as_mut().unwrap();
    let mut users = (*registrar.users).clone();
    assert!(users.alias("+4930555*@example.com", "bob@example.com"));
    assert!(!users.alias("+4930555*@example.com", "carol@example.com"), "taken");
    assert!(users.alias("+49305557@example.com", "carol@example.com"));
    registrar.users = Arc::new(users);
    let policy = &mut registrar.policy;
    *policy = Arc::new(crate::registrar::RegistrarPolicy { auth: None, ..(**policy).clone() });
    for (called, uri) in [
        ("+493055512", "sip:+493055512@192.0.2.1:5060;line=7"),
        // A number outside the block: the Request-URI is the registered contact.
        ("+4930123", "sip:bob@192.0.2.1:5060;line=7"),
    ] {
        let mut w = Settings { registrar: settings.registrar.clone(), ..phones(false) }.begin();
        register(&mut w, Who::B, 1, "Contact: <sip:bob@192.0.2.1:5060;line=7>\n");
        w.expect(Who::B, "200");
        let invite = invite_text(&mut w, &sdp(SDP_A)).replace("+4930123", called);
        w.says(Who::A, &invite);
        assert_eq!(w.expect(Who::B, "INVITE").request_uri_str(), uri);
    }
    let users = &settings.registrar.unwrap().users;
    for (number, real) in [
        ("+4930555", Some("bob@example.com")),
        ("+49305557", Some("carol@example.com")),
        ("+493055570", Some("bob@example.com")),
        ("+4930554", None),
        ("+4930555x", None),
    ] {
        let number = format!("{number}@example.com");
        assert_eq!(users.resolve(&number), real.unwrap_or(&number));
    }
}

#[test]
fn a_phone_that_demands_srtp_rings_beside_plain_ones() {
    let mut w = settings(false).begin();
    register(&mut w, Who::B, 1, "Contact: <sip:bob@192.0.2.1:5060>\n");
    w.expect(Who::B, "200");
    let plain = w.a_calls(&sdp(SDP_A));
    w.answer(Who::B, &plain, 488, "no", "");
    w.expect(Who::B, "ACK");
    let secure = w.expect(Who::B, "INVITE");
    let body = String::from_utf8_lossy(secure.body()).into_owned();
    assert!(body.contains("RTP/SAVP") && body.contains("a=crypto:1 "), "{body}");
    let key = "inline:d0RmdmcmVCspeEc3QGZiNWpVLFJhQX1cfHAwJSoj";
    let answer = SDP_B.replace("RTP/AVP", "RTP/SAVP");
    let answer = format!("{answer}a=crypto:1 AES_CM_128_HMAC_SHA1_80 {key}\n");
    w.answer(Who::B, &secure, 200, "yes", &sdp(&answer));
    let ok = w.expect(Who::A, "200");
    assert!(String::from_utf8_lossy(ok.body()).contains("RTP/AVP"));
    // A phone that refuses both is not asked a third time.
    let mut w = settings(false).begin();
    register(&mut w, Who::B, 1, "Contact: <sip:bob@192.0.2.1:5060>\n");
    w.expect(Who::B, "200");
    w.a_invites(&sdp(SDP_A));
    for _ in 0..2 {
        let offer = w.expect(Who::B, "INVITE");
        w.answer(Who::B, &offer, 488, "no", "");
        w.expect(Who::B, "ACK");
    }
    w.nothing(Who::B);
}
