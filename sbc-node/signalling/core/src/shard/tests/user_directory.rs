//! Users that another system knows: it is asked once, requests wait for it, and are
//! refused while it is away.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::users::{challenged, register, settings};
use super::world::*;
use crate::contract::{Input, ShardCore};
use crate::digest::Algorithm;
use crate::guard::{Guard, GuardConfig};
use crate::registrar::{DirectoryReply, RemotePolicy, User};
use crate::sip::HeaderName;

const CONTACT: &str = "Contact: <sip:zoe@192.0.2.1>\n";

pub(super) fn with(unavailable: u16) -> World {
    directory(unavailable, false)
}

fn directory(unavailable: u16, challenges: bool) -> World {
    let mut settings = settings(true);
    settings.guard = Some(Arc::new(Guard::new(GuardConfig::default(), Instant::now())));
    if let Some(registrar) = &mut settings.registrar {
        let mut policy = (*registrar.policy).clone();
        policy.auth.as_mut().unwrap().remote = Some(RemotePolicy {
            keep: Duration::from_secs(60),
            keep_unknown: Duration::from_secs(10),
            users_max: 100,
            waiting_max: 2,
            unavailable,
            challenges,
            describes: true,
        });
        registrar.policy = Arc::new(policy);
        // Bob is not configured here any more.
        registrar.users = Arc::default();
    }
    settings.begin()
}

/// Bob answers the challenge of a REGISTER with this password.
fn answered(w: &mut World, seq: u32, password: &str) {
    register(w, Who::B, seq, CONTACT);
    let challenge = w.expect(Who::B, "401");
    let mut answerer = challenged(&challenge, HeaderName::WwwAuthenticate, password);
    let value = answerer.authorize("REGISTER", "sip:example.com", b"", "cn");
    register(w, Who::B, seq + 1, &format!("Authorization: {value}\n{CONTACT}"));
}

pub(super) fn bob() -> Arc<User> {
    Arc::new(User {
        md5: Some(Algorithm::Md5.ha1("bob", "example.com", "secret").into()),
        ..User::default()
    })
}

#[test]
fn a_user_is_looked_up_once_and_authenticated_by_the_cached_answer() {
    let mut w = with(503);
    answered(&mut w, 1, "secret");
    w.nothing(Who::B);
    let (id, ask) = w.asked.remove(0);
    assert_eq!((&*ask.name, &*ask.realm, &*ask.method), ("bob", "example.com", "REGISTER"));
    assert!(!format!("{ask:?}").contains(&*ask.response), "not for logs");
    w.input(Input::UserFound { id, found: DirectoryReply::User(bob()) });
    w.expect(Who::B, "200");
    // The result is remembered, so the system is not asked again while it is fresh,
    // whatever the password.
    answered(&mut w, 3, "secret");
    w.expect(Who::B, "200");
    answered(&mut w, 5, "wrong");
    w.expect(Who::B, "401");
    assert!(w.asked.is_empty());
    w.ms(61_000);
    answered(&mut w, 7, "secret");
    assert_eq!(w.asked.len(), 1, "the cached answer is outdated");
}

#[test]
fn nobody_and_wrong_credentials_are_challenged_again() {
    for found in [DirectoryReply::Nobody, DirectoryReply::Wrong] {
        let mut w = with(503);
        answered(&mut w, 1, "secret");
        let (id, _) = w.asked.remove(0);
        w.input(Input::UserFound { id, found });
        w.expect(Who::B, "401");
        assert!(w.aors.is_empty());
    }
    // The other system checked the password. That is valid for this request only.
    let mut w = with(503);
    answered(&mut w, 1, "secret");
    let (id, _) = w.asked.remove(0);
    w.input(Input::UserFound { id, found: DirectoryReply::Right(Arc::default()) });
    w.expect(Who::B, "200");
    answered(&mut w, 3, "secret");
    assert_eq!(w.asked.len(), 1);
}

#[test]
fn without_an_answer_and_past_the_bound_the_policy_says_what_they_get() {
    for (status, retry) in [(503, Some("5")), (480, None)] {
        let mut w = with(status);
        answered(&mut w, 1, "secret");
        let (id, _) = w.asked.remove(0);
        w.input(Input::UserFound { id, found: DirectoryReply::Unavailable });
        let answer = w.expect(Who::B, &status.to_string());
        assert_eq!(answer.header(HeaderName::RetryAfter), retry);
        for n in 0..3 {
            answered(&mut w, 10 + 2 * n, "secret");
        }
        assert_eq!(w.asked.len(), 2, "two may wait");
        w.expect(Who::B, &status.to_string());
        assert_eq!(w.core.stats().unasked, 2);
        // None of these REGISTERs has left a binding.
        assert!(w.aors.is_empty());
    }
}

#[test]
fn foreign_credentials_cause_no_lookup() {
    let mut w = with(503);
    register(&mut w, Who::B, 1, CONTACT);
    let challenge = w.expect(Who::B, "401");
    let mut answerer = challenged(&challenge, HeaderName::WwwAuthenticate, "secret");
    let value = answerer.authorize("REGISTER", "sip:example.com", b"", "cn");
    let forged = value.replacen("nonce=\"0", "nonce=\"1", 1);
    register(&mut w, Who::B, 2, &format!("Authorization: {forged}\n{CONTACT}"));
    w.expect(Who::B, "401");
    w.ms(301_000);
    register(&mut w, Who::B, 3, &format!("Authorization: {value}\n{CONTACT}"));
    w.expect(Who::B, "401");
    assert!(w.asked.is_empty());
}

#[test]
fn rfc5090_2_1_the_directory_makes_the_nonces_and_judges_them() {
    let mut w = directory(503, true);
    register(&mut w, Who::B, 1, CONTACT);
    let (id, ask) = w.asked.remove(0);
    assert_eq!((&*ask.name, &*ask.aor, &*ask.nonce), ("bob", "bob@example.com", ""));
    assert_eq!((&*ask.method, &*ask.uri), ("REGISTER", "sip:example.com"));
    let theirs = "Digest realm=\"example.com\", nonce=\"n1\", opaque=\"o\", qop=\"auth\"";
    w.input(Input::UserFound { id, found: DirectoryReply::Challenge(vec![theirs.to_owned()]) });
    let challenge = w.expect(Who::B, "401");
    assert_eq!(challenge.header(HeaderName::WwwAuthenticate), Some(theirs));
    let mut answerer = challenged(&challenge, HeaderName::WwwAuthenticate, "secret");
    for (seq, found, status) in [
        (2, DirectoryReply::Right(Arc::default()), "200"),
        // The nonce is too old.
        (3, DirectoryReply::Challenge(vec![theirs.replace("n1", "n2")]), "401"),
        (4, DirectoryReply::Wrong, "401"),
    ] {
        let value = answerer.authorize("REGISTER", "sip:example.com", b"", "cn");
        register(&mut w, Who::B, seq, &format!("Authorization: {value}\n{CONTACT}"));
        let (id, ask) = w.asked.remove(0);
        assert_eq!((&*ask.name, &*ask.nonce, &*ask.opaque), ("bob", "n1", "o"));
        w.input(Input::UserFound { id, found });
        w.expect(Who::B, status);
    }
}

fn invite(branch: &str, seq: u32, rest: &str) -> String {
    format!(
        "INVITE sip:+4989555@example.com SIP/2.0
Via: SIP/2.0/UDP 192.0.2.1:5060;branch={branch};rport
Max-Forwards: 70
From: <sip:bob@example.com>;tag=p
To: <sip:+4989555@example.com>
Call-ID: out
CSeq: {seq} INVITE
{rest}Contact: <sip:bob@192.0.2.1>
"
    )
}

/// Bob calls and answers the challenge. Returns the branch of the INVITE that waits for his user.
fn calls(w: &mut World) -> String {
    let branch = w.branch();
    w.says(Who::B, &invite(&branch, 1, ""));
    let challenge = w.expect(Who::B, "407");
    w.says(Who::B, &invite(&branch, 1, "").replace("INVITE", "ACK"));
    let mut answerer = challenged(&challenge, HeaderName::ProxyAuthenticate, "secret");
    let value = answerer.authorize("INVITE", "sip:+4989555@example.com", b"", "cn");
    let branch = w.branch();
    w.says(Who::B, &invite(&branch, 2, &format!("Proxy-Authorization: {value}\n")));
    branch
}

#[test]
fn a_call_that_is_refused_for_its_user_leaves_a_record() {
    for (found, status, why) in [
        (DirectoryReply::Wrong, "407", "wrong user name or password"),
        (DirectoryReply::Unavailable, "503", "the user database or RADIUS server does not answer"),
    ] {
        let mut w = with(503);
        calls(&mut w);
        assert!(w.cdrs.is_empty(), "a challenge is not a refusal");
        let (id, _) = w.asked.remove(0);
        w.input(Input::UserFound { id, found });
        w.expect(Who::B, status);
        let hangup = w.cdrs[0].hangup();
        assert!(hangup.starts_with(&format!("refused here: {why}")), "{hangup}");
    }
}

#[test]
fn an_invite_that_waits_can_be_cancelled() {
    let mut w = with(503);
    let branch = calls(&mut w);
    let (id, _) = w.asked.remove(0);
    w.says(Who::B, &invite(&branch, 2, "").replace("INVITE", "CANCEL"));
    let answers: Vec<u16> =
        std::iter::from_fn(|| w.next(Who::B)).filter_map(|m| m.status()).collect();
    assert!(answers.contains(&200) && answers.contains(&487), "{answers:?}");
    w.input(Input::UserFound { id, found: DirectoryReply::User(bob()) });
    w.nothing(Who::A);
}

#[test]
fn a_directory_gives_nobody_the_address_of_a_locked_user() {
    for addresses in [["bob", "robert"], ["robert", "bob"]] {
        let mut w = with(503);
        let mut config = (*w.config).clone();
        let locked = User { aors: vec!["bob@example.com".into()], ..User::default() };
        assert!(Arc::make_mut(&mut config.registrar.as_mut().unwrap().users).insert("b", locked));
        w.input(Input::Configure(Arc::new(config)));
        answered(&mut w, 1, "secret");
        let (id, _) = w.asked.remove(0);
        let aors = addresses.map(|name| format!("{name}@example.com").into()).into();
        let found = DirectoryReply::Right(Arc::new(User { aors, ..User::default() }));
        w.input(Input::UserFound { id, found });
        w.expect(Who::B, if addresses[0] == "bob" { "401" } else { "403" });
    }
}
