//! Hosts that stand for a served domain: one user, whichever of them a phone or a caller writes.

use std::sync::Arc;

use super::basic::{SDP_A, sdp};
use super::users::settings;
use super::world::*;
use crate::digest::{Account, Algorithm, Answerer};
use crate::fixtures;
use crate::registrar::{DomainAliases, User, Users};
use crate::routing::{RouteMatch, RouteTarget};
use crate::sip::HeaderName;

/// Bob of `example.com` and, among tenants, another Bob of `other.example`.
fn aliased(auth: bool, tenants: bool) -> Settings {
    let mut settings = settings(auth);
    let registrar = settings.registrar.as_mut().unwrap();
    let mut aliases = DomainAliases::default();
    assert!(aliases.insert("SIP.example.com", "example.com"));
    assert!(aliases.insert("198.51.100.9", "example.com"));
    assert!(aliases.insert("sip.other.example", "other.example"));
    let mut policy = (*registrar.policy).clone();
    // An unknown host means the first domain, so that one must not be Bob's.
    policy.domains = vec!["other.example".into(), "example.com".into()];
    policy.domain_aliases = Arc::new(aliases);
    policy.tenants = tenants;
    if tenants {
        let mut users = Users::default();
        for domain in &policy.domains {
            let md5 = Some(Algorithm::Md5.ha1("bob", domain, "secret").into());
            let aor = format!("bob@{domain}");
            let user = User { md5, aors: vec![aor.as_str().into()], ..User::default() };
            assert!(users.insert(&aor, user));
        }
        registrar.users = Arc::new(users);
    }
    registrar.policy = Arc::new(policy);
    settings
}

fn request(w: &mut World, who: Who, (method, uri): (&str, &str), own: &str, more: &str) -> String {
    let to = if method == "REGISTER" { format!("sip:bob@{own}") } else { uri.to_owned() };
    let body = if method == "INVITE" { sdp(SDP_A) } else { String::new() };
    let (branch, at) = (w.branch(), who.addr());
    format!(
        "{method} {uri} SIP/2.0\nVia: SIP/2.0/UDP {at};branch={branch};rport\nMax-Forwards: 70\n\
         From: <sip:bob@{own}>;tag=t\nTo: <{to}>\nCall-ID: {branch}\nCSeq: 1 {method}\n\
         Contact: <sip:bob@{at}>\n{more}{body}"
    )
}

/// The final status of a request of Bob's phone, which answers a challenge.
fn asks(w: &mut World, line: (&str, &str), own: &str) -> Option<u16> {
    let mut credentials = String::new();
    for _ in 0..2 {
        let text = request(w, Who::B, line, own, &credentials);
        w.says(Who::B, &text);
        let answer = w.all(Who::B).into_iter().find(|m| m.status() >= Some(200))?;
        let (challenge, name) = match answer.status() {
            Some(401) => (HeaderName::WwwAuthenticate, "Authorization"),
            Some(407) => (HeaderName::ProxyAuthenticate, "Proxy-Authorization"),
            status => return status,
        };
        let account = Account { username: "bob".into(), realm: None, password: "secret".into() };
        let mut answerer = Answerer::choose(answer.values(challenge), &account).unwrap();
        credentials = format!("{name}: {}\n", answerer.authorize(line.0, line.1, b"", "cn"));
    }
    Some(401)
}

#[test]
fn a_phone_registers_at_any_host_of_its_domain_and_is_called_at_any() {
    let hosts = ["example.com", "sip.EXAMPLE.com", "198.51.100.9:5060"];
    for tenants in [false, true] {
        for (own, called) in hosts.iter().flat_map(|own| hosts.map(|called| (own, called))) {
            let mut w = aliased(true, tenants).begin();
            assert_eq!(asks(&mut w, ("REGISTER", &format!("sip:{own}")), own), Some(200), "{own}");
            assert_eq!(w.aors.last().map(|record| &*record.aor), Some("bob@example.com"));
            let uri = format!("sip:bob@{called}");
            let invite = request(&mut w, Who::A, ("INVITE", &uri), "pbx.example", "");
            w.says(Who::A, &invite);
            w.expect(Who::B, "INVITE");
        }
    }
    let mut w = aliased(true, false).begin();
    assert_eq!(asks(&mut w, ("REGISTER", "sip:example.com"), "no.example.com"), Some(404));
}

#[test]
fn a_register_for_an_alias_goes_to_the_shard_of_the_domain() {
    let mut w = aliased(true, false).begin();
    let [direct, aliased] = ["example.com", "Sip.example.com"].map(|own| {
        let text = request(&mut w, Who::B, ("REGISTER", "sip:example.com"), own, "");
        w.core.hint(wire_form(&text).as_bytes())
    });
    assert_eq!(direct, aliased);
}

#[test]
fn an_alias_in_from_gets_past_no_barring() {
    let by_user = RouteMatch { users: vec!["bob@example.com".into()], ..RouteMatch::default() };
    let by_from = RouteMatch { from_domains: vec!["example.com".into()], ..RouteMatch::default() };
    for (auth, matches) in [(true, &by_user), (false, &by_user), (true, &by_from)] {
        let mut settings = aliased(auth, false);
        settings.routes.push(fixtures::route("barred", matches.clone(), RouteTarget::Reject(603)));
        let call = ("INVITE", "sip:900@sip.example.com");
        assert_eq!(asks(&mut settings.begin(), call, "sip.example.com"), Some(603));
    }
}

#[test]
fn an_alias_of_another_tenant_is_as_closed_as_its_domain() {
    let mut w = aliased(true, true).begin();
    assert_eq!(asks(&mut w, ("INVITE", "sip:200@sip.other.example"), "sip.example.com"), Some(404));
    w.nothing(Who::A);
    assert_eq!(asks(&mut w, ("INVITE", "sip:200@sip.example.com"), "sip.example.com"), None);
    w.expect(Who::A, "INVITE");
}
