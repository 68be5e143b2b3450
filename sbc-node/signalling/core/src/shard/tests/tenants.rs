//! Domains that are tenants: users of one name with passwords of their own, and calls that stay inside.

use std::sync::Arc;

use super::basic::{SDP_A, invite_text, sdp};
use super::users::settings;
use super::world::*;
use crate::digest::{Account, Algorithm, Answerer};
use crate::registrar::{User, Users};
use crate::sip::{HeaderName, Message};

/// User 100 of two domains. That of `b.example` has a number.
fn tenants() -> Settings {
    let mut settings = settings(true);
    let registrar = settings.registrar.as_mut().unwrap();
    let mut policy = (*registrar.policy).clone();
    policy.domains = vec!["a.example".into(), "b.example".into()];
    policy.tenants = true;
    policy.auth.as_mut().unwrap().realm = "a.example".into();
    registrar.policy = Arc::new(policy);
    let mut users = Users::default();
    for domain in ["a.example", "b.example"] {
        let user = User {
            md5: Some(Algorithm::Md5.ha1("100", domain, &format!("of {domain}")).into()),
            aors: vec![format!("100@{domain}").into()],
            caller_id: (domain == "b.example").then(|| "+4930555100".into()),
            ..User::default()
        };
        assert!(users.insert(&format!("100@{domain}"), user));
    }
    assert!(users.alias("+4930555*@b.example", "100@b.example"));
    registrar.users = Arc::new(users);
    settings
}

/// A request of user 100 of a domain, with the password of another domain if one is given. Returns
/// the status of the final response, and the realm of the challenge.
fn asks(
    w: &mut World,
    (method, uri): (&str, &str),
    own: &str,
    password_of: &str,
) -> (Option<u16>, String) {
    let to = if method == "REGISTER" { format!("sip:100@{own}") } else { uri.to_owned() };
    let mut credentials = String::new();
    let mut realm = String::new();
    for seq in 1..3 {
        let branch = w.branch();
        let body = if method == "INVITE" { sdp(SDP_A) } else { String::new() };
        w.says(
            Who::B,
            &format!(
                "{method} {uri} SIP/2.0\nVia: SIP/2.0/UDP 192.0.2.1:5060;branch={branch};rport\n\
                 Max-Forwards: 70\nFrom: <sip:100@{own}>;tag=t\nTo: <{to}>\nCall-ID: {method}-{own}-{uri}\n\
                 CSeq: {seq} {method}\nContact: <sip:100@192.0.2.1>\n{credentials}{body}"
            ),
        );
        let is_final = |m: &Message| m.status().is_some_and(|status| status >= 200);
        let Some(answer) = w.all(Who::B).into_iter().find(is_final) else { return (None, realm) };
        let (challenge, name) = match answer.status() {
            Some(401) => (HeaderName::WwwAuthenticate, "Authorization"),
            Some(407) => (HeaderName::ProxyAuthenticate, "Proxy-Authorization"),
            status => return (status, realm),
        };
        if seq == 2 {
            return (answer.status(), realm);
        }
        realm = answer.header(challenge).unwrap().split('"').nth(1).unwrap().to_owned();
        let account = Account {
            username: "100".into(),
            realm: None,
            password: format!("of {password_of}").as_str().into(),
        };
        let mut answerer = Answerer::choose(answer.values(challenge), &account).unwrap();
        credentials = format!("{name}: {}\n", answerer.authorize(method, uri, b"", "cn"));
    }
    (None, realm)
}

#[test]
fn each_domain_has_its_own_realm_and_passwords() {
    let mut w = tenants().begin();
    for (own, other) in [("a.example", "b.example"), ("b.example", "a.example")] {
        let request = ("REGISTER", format!("sip:{own}"));
        let request = (request.0, &*request.1);
        assert_eq!(asks(&mut w, request, own, other), (Some(401), own.to_owned()));
        assert_eq!(asks(&mut w, request, own, own), (Some(200), own.to_owned()));
    }
}

#[test]
fn calls_of_users_stay_in_their_domain() {
    let mut w = tenants().begin();
    let (refused, _) = asks(&mut w, ("INVITE", "sip:100@a.example"), "b.example", "b.example");
    assert_eq!(refused, Some(404));
    w.nothing(Who::A);
    // The phone calls our address: that means its own domain.
    for uri in ["sip:200@b.example", "sip:200@203.0.113.9"] {
        asks(&mut w, ("INVITE", uri), "b.example", "b.example");
        let invite = w.expect(Who::A, "INVITE");
        assert_eq!(invite.request_uri().unwrap().user(), Some("200"));
        let from = invite.header(HeaderName::From).unwrap();
        assert!(from.contains("sip:+4930555100@"), "the number of the user: {from}");
        w.forget(Who::A);
    }
}

#[test]
fn a_number_leads_to_the_domain_that_has_it() {
    let mut w = tenants().begin();
    asks(&mut w, ("REGISTER", "sip:b.example"), "b.example", "b.example");
    let invite = invite_text(&mut w, &sdp(SDP_A)).replace("+4930123", "+493055517");
    w.says(Who::A, &invite);
    let invite = w.expect(Who::B, "INVITE");
    assert_eq!(invite.request_uri_str(), "sip:+493055517@192.0.2.1");
}
