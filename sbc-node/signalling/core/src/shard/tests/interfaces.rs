//! Phones on several interfaces: each is called by the trunk of its own side and sees only addresses of
//! that side.

use std::sync::Arc;

use super::basic::{SDP_A, SDP_B, sdp};
use super::hoster;
use super::users::{register, settings};
use super::world::*;
use crate::contract::ShardCore;
use crate::registrar::UserSettings;
use crate::routing::{Field, Peer, RouteMatch, RouteTarget, Translation};
use crate::sip::{HeaderName, Message, Method};

/// Phones on both sides. C is a carrier, whose calls go to the trunk of the inner phones.
pub(super) fn both() -> Settings {
    let mut settings = settings(false);
    settings.pbx.users = true;
    settings.pbx.peers = vec![Peer { host: "example.com".into(), port: None, transport: None }];
    if let Some(registrar) = &mut settings.registrar {
        registrar.trunks = vec!["pbx".into(), "one".into()];
    }
    settings
}

pub(super) fn request(w: &mut World, method: &str, body: &str) -> String {
    let branch = w.branch();
    format!(
        "{method} sip:bob@example.com SIP/2.0
Via: SIP/2.0/UDP 192.0.2.2:5060;branch={branch}
Max-Forwards: 70
From: <sip:+49891@192.0.2.2>;tag=c
To: <sip:bob@example.com>
Call-ID: {method}-1
CSeq: 1 {method}
Contact: <sip:c@192.0.2.2>
{body}"
    )
}

fn text(message: &Message) -> String {
    String::from_utf8_lossy(message.as_bytes()).into_owned()
}

/// Registers the same user inside and outside.
fn register_both(w: &mut World) {
    for who in [Who::A, Who::B] {
        register(w, who, 1, &format!("Contact: <sip:bob@{}>;q=0.5\n", who.addr()));
        w.expect(who, "200");
    }
}

#[test]
fn phones_of_one_user_ring_on_both_sides_and_see_only_their_own() {
    let mut w = both().begin();
    register_both(&mut w);
    let invite = request(&mut w, "INVITE", &sdp(SDP_A));
    w.says(Who::C, &invite);
    let inner = w.expect(Who::A, "INVITE");
    let outer = w.expect(Who::B, "INVITE");
    assert_eq!(inner.request_uri_str(), "sip:bob@10.0.0.1:5060");
    assert_eq!(outer.request_uri_str(), "sip:bob@192.0.2.1:5060");
    for (message, own, others) in [
        (&inner, "10.0.0.9", ["203.0.113.9", "198.51.100.9", "192.0.2."]),
        (&outer, "203.0.113.9", ["198.51.100.9", "10.0.0.", "192.0.2.2"]),
    ] {
        let text = text(message);
        assert!(message.via().is_ok_and(|via| via.host == own), "{text}");
        assert!(message.header(HeaderName::Contact).is_some_and(|c| c.contains(own)), "{text}");
        assert!(others.iter().all(|other| !text.contains(other)), "{text}");
    }
    w.answer(Who::A, &inner, 180, "a", "");
    w.answer(Who::B, &outer, 200, "b", &sdp(SDP_B));
    w.expect(Who::A, "CANCEL");
    let ok = w.all(Who::C).into_iter().find(|m| m.status() == Some(200));
    assert!(!text(&ok.expect("an answer")).contains("10.0.0."));
    let calls = |w: &mut World, trunk: &str| {
        w.core.routing().table().trunk_by_name(trunk).map(|trunk| trunk.calls())
    };
    assert_eq!(
        (calls(&mut w, "pbx"), calls(&mut w, "one")),
        (Some(0), Some(1)),
        "the phone's own trunk"
    );
}

#[test]
fn the_rules_and_limits_of_the_phones_own_trunk_apply() {
    let mut settings = both();
    let rule = |to: &str| Translation {
        fields: vec![Field::From],
        when: vec![],
        pattern: regex::Regex::new("^.49(.*)$").unwrap(),
        replace: to.into(),
    };
    settings.pbx.translate_out = vec![rule("inner$1")];
    settings.one.translate_out = vec![rule("outer$1")];
    let mut w = settings.begin();
    register_both(&mut w);
    let invite = request(&mut w, "INVITE", &sdp(SDP_A));
    w.says(Who::C, &invite);
    for (who, name) in [(Who::A, "inner891"), (Who::B, "outer891")] {
        let invite = w.expect(who, "INVITE");
        assert!(invite.header(HeaderName::From).is_some_and(|from| from.contains(name)));
    }
    let mut settings = both();
    settings.one.limits.max_calls = Some(0);
    let mut w = settings.begin();
    register_both(&mut w);
    let invite = request(&mut w, "INVITE", &sdp(SDP_A));
    w.says(Who::C, &invite);
    w.expect(Who::A, "INVITE");
    w.nothing(Who::B);
}

#[test]
fn phones_of_a_disabled_trunk_are_not_called() {
    let mut settings = both();
    settings.one.enabled = false;
    let mut w = settings.begin();
    register(&mut w, Who::B, 1, "Contact: <sip:bob@192.0.2.1>\n");
    w.expect(Who::B, "200");
    let invite = request(&mut w, "INVITE", &sdp(SDP_A));
    w.says(Who::C, &invite);
    let refused = w.all(Who::C).into_iter().find_map(|m| m.status().filter(|s| *s >= 200));
    assert_eq!(refused, Some(480));
    w.nothing(Who::B);
}

#[test]
fn a_message_reaches_a_phone_on_another_interface() {
    let mut w = both().begin();
    register(&mut w, Who::B, 1, "Contact: <sip:bob@192.0.2.1>\n");
    w.expect(Who::B, "200");
    let message = request(&mut w, "MESSAGE", "Content-Type: text/plain\n\nhello");
    w.says(Who::C, &message);
    let message = w.expect(Who::B, Method::Message.as_str());
    assert!(message.via().is_ok_and(|via| via.host == "203.0.113.9"));
    w.nothing(Who::A);
}

#[test]
fn requests_of_phones_come_from_the_trunk_of_their_interface() {
    let mut w = both().begin();
    let config = both().config(w.now);
    assert_eq!(config.registrar.map(|r| r.trunks), Some(vec!["pbx".into(), Arc::from("one")]));
    register_both(&mut w);
    let invite = request(&mut w, "INVITE", &sdp(SDP_A)).replace("192.0.2.2", "10.0.0.1");
    w.says(Who::A, &invite);
    // The user is registered on both sides. The route of the inner side selects the trunk of the
    // outer phones.
    w.expect(Who::B, "INVITE");
    let cdr_trunk = w.core.calls().next().map(|call| call.a.leg.trunk.to_string());
    assert_eq!(cdr_trunk.as_deref(), Some("pbx"));
}

#[test]
fn a_forwarded_call_takes_the_routes_of_the_trunk_where_its_user_is() {
    for (who, is_barred) in [(Who::B, true), (Who::A, false)] {
        for by_phone in [false, true] {
            let mut settings = both();
            let premium = || hoster::prefixes(&["+1900"]);
            let at_home = RouteMatch { trunks: vec!["one".into()], ..premium() };
            settings.routes = vec![
                hoster::route(at_home, RouteTarget::Reject(403)),
                hoster::route(premium(), hoster::to("two")),
            ];
            let always = (!by_phone).then(|| "+1900555".into());
            let wanted = UserSettings { always, ..UserSettings::default() };
            settings
                .registrar
                .as_ref()
                .unwrap()
                .settings
                .set("bob@example.com", Some(wanted))
                .unwrap();
            let mut w = settings.begin();
            register(&mut w, who, 1, &format!("Contact: <sip:bob@{}>\n", who.addr()));
            w.expect(who, "200");
            let invite = request(&mut w, "INVITE", &sdp(SDP_A));
            w.says(Who::C, &invite);
            if by_phone {
                let invite = w.expect(who, "INVITE");
                w.answer(who, &invite, 302, "x", "Contact: <sip:+1900555@example.com>\n");
            }
            let is_forwarded = w.all(Who::C).iter().any(Message::is_request);
            assert_eq!(is_forwarded, !is_barred, "{who:?} {by_phone}\n{}", w.ladder);
        }
    }
}
