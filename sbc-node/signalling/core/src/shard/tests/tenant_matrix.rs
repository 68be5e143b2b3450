//! Every feature with every way to name a user of another tenant. `matrix` crosses the features with all
//! other rules.

use std::sync::Arc;

use super::basic::{SDP_A, sdp};
use super::hoster::*;
use super::scripts::{self, Verdict, script};
use super::world::*;
use crate::consult::Decision;
use crate::contract::{AdoptMode, Dial, Input, NotDialled};
use crate::presence::Policy;
use crate::registrar::User;
use crate::routing::{Redirects, RouteMatch, Transfers};
use crate::script::Hook;
use crate::sip::{HeaderName, Message};
use crate::user_id::UserId;

/// Names that a user of `a.example` may try for 101 of `b.example`.
const FOREIGN: [&str; 11] = [
    "sip:101@b.example",
    "sip:101@B.Example:5060",
    "sip:101@b.example;rd=x",
    "sip:101@b.example;rd=a.example",
    "sip:300@a.example;rd=b.example",
    "sip:101%40b.example@a.example",
    "sip:300@b.example",
    "sip:300@a.example",
    "sip:300@203.0.113.9",
    "sip:300@elsewhere.example",
    "tel:300",
];

/// Requests other than calls, with their further lines.
const REQUESTS: [(&str, &str); 6] = [
    ("MESSAGE", "Content-Type: text/plain\n\nhello"),
    ("SUBSCRIBE", "Event: dialog\n"),
    ("SUBSCRIBE", "Event: presence\n"),
    ("SUBSCRIBE", "Event: as-feature-event\n"),
    ("REFER", "Refer-To: <sip:+1900555@a.example>\n"),
    ("NOTIFY", "Event: check-sync\nSubscription-State: active\n"),
];

/// A configuration and its name.
type Variant = (&'static str, fn() -> Settings);

/// The configurations in which the gate has to hold.
fn variants() -> [Variant; 3] {
    [("routes", open), ("presence", with_presence), ("script", scripted)]
}

fn open() -> Settings {
    let mut settings = hoster();
    settings.one.unsolicited_notify = true;
    settings
}

fn with_presence() -> Settings {
    Settings { presence: Some(Arc::new(Policy::default())), ..open() }
}

/// The script sends every request to the phones.
fn scripted() -> Settings {
    let act = script(|hook, _, _| match hook {
        Hook::Request | Hook::Other => scripts::to("one"),
        _ => Verdict::Go(Decision::None),
    });
    Settings { script: Some(act), ..open() }
}

#[test]
fn no_call_reaches_another_tenant_by_an_inside_name() {
    for (variant, settings) in variants() {
        for cause in Cause::ALL {
            for uri in FOREIGN {
                let mut h = Hoster::begin(settings());
                h.causes(A100, cause, uri);
                assert!(
                    received(&h.w, Who::C).is_empty(),
                    "{variant} {cause:?} {uri}\n{}",
                    h.w.ladder
                );
            }
        }
    }
}

#[test]
fn every_name_without_a_domain_means_the_own_tenant() {
    for (variant, settings) in variants() {
        for cause in Cause::ALL {
            for uri in ["sip:101@b.example", "sip:101@203.0.113.9", "tel:101", "tel:300"] {
                let mut h = Hoster::begin(settings());
                h.causes(B100, cause, uri);
                let invite = B101.got(&h.w);
                let invite =
                    invite.unwrap_or_else(|| panic!("{variant} {cause:?} {uri}\n{}", h.w.ladder));
                assert_eq!(invite.to().unwrap().uri().unwrap().host(), "b.example");
                assert!(received(&h.w, Who::B).is_empty(), "{variant} {cause:?} {uri}");
            }
        }
    }
}

#[test]
fn a_public_number_reaches_another_tenant_and_shows_no_extension() {
    for cause in Cause::ALL {
        for uri in ["sip:+4940222101@a.example", "sip:+4940222101@203.0.113.9", "tel:+4940222101"] {
            let mut h = Hoster::begin(hoster());
            h.causes(A100, cause, uri);
            let invite =
                B101.got(&h.w).unwrap_or_else(|| panic!("{cause:?} {uri}\n{}", h.w.ladder));
            let wanted = match cause {
                Cause::Dial | Cause::TransferByApi | Cause::ClickToDial => "+4930111100",
                Cause::DialAnonymously => "anonymous",
                Cause::Forward
                | Cause::ForwardBusy
                | Cause::Redirect
                | Cause::Transfer
                | Cause::Member
                | Cause::GroupFallback
                | Cause::Agent
                | Cause::QueueFallback => "+4989555",
            };
            assert_eq!(invite.from().unwrap().uri().unwrap().user(), Some(wanted), "{cause:?}");
        }
    }
}

#[test]
fn a_message_to_a_public_number_shows_no_extension() {
    let mut h = Hoster::begin(hoster());
    A100.sends(&mut h.w, "MESSAGE", "tel:+4940222101", REQUESTS[0].1);
    let message = B101.got(&h.w).unwrap();
    assert_eq!(message.from().unwrap().uri().unwrap().user(), Some("+4930111100"));
}

#[test]
fn a_user_without_a_caller_id_does_not_pass_as_a_colleague_in_another_tenant() {
    for (method, rest) in [("INVITE", &*sdp(SDP_A)), REQUESTS[0]] {
        for (from, shown) in [("102", "anonymous"), ("+4930111102", "+4930111102")] {
            let mut h = Hoster::begin(hoster());
            let from = format!("<sip:{from}@a.example>");
            A102.sends_as(&mut h.w, &from, method, "tel:+4940222101", rest);
            let request = B101.got(&h.w).unwrap();
            assert_eq!(request.from().unwrap().uri().unwrap().user(), Some(shown), "{method}");
        }
    }
}

#[test]
fn the_number_of_another_tenant_does_not_take_the_calls_to_a_colleague() {
    let mut settings = hoster();
    let users = Arc::make_mut(&mut settings.registrar.as_mut().unwrap().users);
    let colleague = User { aors: vec!["5551000@a.example".into()], ..User::default() };
    assert!(users.insert("5551000@a.example", colleague));
    assert!(users.alias("5551000@b.example", B101.0));
    let mut h = Hoster::begin(settings);
    A100.calls(&mut h.w, "sip:5551000@a.example");
    assert_eq!(A100.status(&h.w), Some(480));
    assert!(B101.got(&h.w).is_none());
}

#[test]
fn a_redirection_is_not_passed_to_the_phone_of_another_tenant() {
    for (contact, status) in
        [("sip:101@a.example", None), ("sip:+1900555@elsewhere.example", Some(480))]
    {
        let mut settings = hoster();
        settings.one.redirects = Redirects::Pass;
        let mut h = Hoster::begin(settings);
        B100.calls(&mut h.w, "sip:+4930111100@b.example");
        h.w.seen.remove(&Who::C);
        let invite = A100.got(&h.w).unwrap();
        h.w.answer(Who::B, &invite, 302, "phone", &format!("Contact: <{contact}>\n"));
        assert_eq!(B100.status(&h.w), status, "{}", h.w.ladder);
        assert_eq!(A101.got(&h.w).is_some(), status.is_none());
    }
}

#[test]
fn a_route_for_its_domain_opens_a_tenant() {
    for cause in Cause::ALL {
        let mut settings = hoster();
        let matches = RouteMatch { domains: vec!["b.example".into()], ..prefixes(&["1"]) };
        settings.routes.insert(0, route(matches, to("one")));
        let mut h = Hoster::begin(settings);
        h.causes(A100, cause, "sip:101@b.example");
        assert!(B101.got(&h.w).is_some(), "{cause:?}\n{}", h.w.ladder);
    }
}

#[test]
fn no_other_request_reaches_another_tenant() {
    for (variant, settings) in variants() {
        for (method, rest) in REQUESTS {
            // Messages follow the routes to public numbers, as calls do.
            let public = (method != "MESSAGE").then_some("sip:+4940222101@a.example");
            for uri in FOREIGN.into_iter().chain(public) {
                let mut h = Hoster::begin(settings());
                A100.sends(&mut h.w, method, uri, rest);
                h.w.ms(200);
                let what = format!("{variant} {method} {rest} {uri}\n{}", h.w.ladder);
                assert!(received(&h.w, Who::C).is_empty(), "{what}");
                assert!(A100.status(&h.w).is_some_and(|status| status >= 400), "{what}");
            }
            let mut h = Hoster::begin(settings());
            // The SBC shows the keys of a phone only to its own user.
            let sender = if rest.contains("as-feature-event") { B101 } else { B100 };
            sender.sends(&mut h.w, method, "tel:300", rest);
            let is_served = B100.status(&h.w) == Some(200);
            assert!(is_served || B101.got(&h.w).is_some(), "{variant} {method}\n{}", h.w.ladder);
        }
    }
}

#[test]
fn a_message_without_a_route_stays_in_its_tenant() {
    for (uri, status) in
        [("sip:101@a.example", 202), ("sip:101@b.example", 404), ("sip:+4940222101@a.example", 404)]
    {
        let mut settings = with_presence();
        settings.routes.clear();
        settings.one.realm = "phones".into();
        let mut h = Hoster::begin(settings);
        A100.sends(&mut h.w, "MESSAGE", uri, REQUESTS[0].1);
        assert_eq!(A100.status(&h.w), Some(status), "{uri}");
        assert!(received(&h.w, Who::C).is_empty(), "{uri}");
    }
}

fn replaces(invite: &Message) -> String {
    format!("{};to-tag={};from-tag=phone", invite.call_id().unwrap(), invite.from_tag())
}

#[test]
fn rfc3891_the_calls_of_another_tenant_cannot_be_replaced_or_picked_up() {
    for is_answered in [true, false] {
        for (phone, is_colleague) in [(A100, false), (B100, true)] {
            let mut h = Hoster::begin(hoster());
            if is_answered {
                h.talks(B101);
            } else {
                h.carrier_calls(B101, "");
                let invite = B101.got(&h.w).unwrap();
                h.w.answer(Who::C, &invite, 180, "phone", "");
            }
            let rest = format!("Replaces: {}\n{}", replaces(&B101.got(&h.w).unwrap()), sdp(SDP_A));
            let domain = UserId::new(phone.0).domain().to_owned();
            phone.sends(&mut h.w, "INVITE", &format!("sip:+4989555@{domain}"), &rest);
            let replacing = h.carrier_got().is_some_and(|invite| invite.has(HeaderName::Replaces));
            assert_eq!(replacing, is_colleague, "{phone:?}\n{}", h.w.ladder);
            assert_eq!(phone.status(&h.w) == Some(481), !is_colleague);
        }
    }
}

#[test]
fn no_pickup_gets_the_call_of_another_tenant() {
    let codes = ["*8", "**101", "**300", "**+4940222101", "**101%40b.example"];
    for (variant, settings) in variants() {
        for host in ["a.example", "b.example", "203.0.113.9", "a.example;rd=b.example"] {
            for user in codes.into_iter().chain(["+4989555"]) {
                let mut h = Hoster::begin(with_pickup(settings()));
                // The caller is a colleague of the picker.
                A101.calls(&mut h.w, "tel:+4940222101");
                let invite = B101.got(&h.w).unwrap();
                h.w.answer(Who::C, &invite, 180, "phone", "");
                let named = format!("Replaces: {}\n", replaces(&invite));
                let rest =
                    format!("{}{}", if codes.contains(&user) { "" } else { &named }, sdp(SDP_A));
                A100.sends(&mut h.w, "INVITE", &format!("sip:{user}@{host}"), &rest);
                pass_on(&mut h.w);
                let what = format!("{variant} {user}@{host}\n{}", h.w.ladder);
                assert!(matches!(A100.status(&h.w), Some(404 | 480 | 481)), "{what}");
                B100.calls(&mut h.w, "sip:**300@b.example");
                pass_on(&mut h.w);
                assert_eq!(B100.status(&h.w), Some(200), "{what}");
            }
        }
    }
}

#[test]
fn a_transfer_cannot_name_the_call_of_another_tenant() {
    let mut h = Hoster::begin(hoster());
    let theirs =
        replaces(&h.talks(B101)).replace(';', "%3B").replace('=', "%3D").replace('@', "%40");
    let own = h.talks(A100);
    A100.refers(&mut h.w, &own, &format!("sip:+4989555@a.example?Replaces={theirs}"));
    assert_eq!(A100.status(&h.w), Some(481));
}

#[test]
fn a_refer_is_not_passed_to_the_phone_of_another_tenant() {
    let mut settings = hoster();
    settings.one.transfers = Transfers::Pass;
    let mut h = Hoster::begin(settings);
    B100.calls(&mut h.w, "sip:+4930111100@b.example");
    let invite = A100.answers(&mut h.w);
    acknowledge(&mut h.w, Who::C);
    A100.refers(&mut h.w, &invite, "sip:101@a.example");
    assert!(A101.got(&h.w).is_some(), "{}", h.w.ladder);
    assert!(!received(&h.w, Who::C).iter().any(|m| m.has(HeaderName::ReferTo)));
}

#[test]
fn an_anonymous_phone_that_is_not_registered_must_name_its_domain() {
    let mut w = hoster().begin();
    B100.sends_as(&mut w, ANONYMOUS, "INVITE", "sip:101@203.0.113.9", &sdp(SDP_A));
    assert_eq!(B100.status(&w), Some(403));
    assert_eq!(received(&w, Who::C).len(), 1, "no challenge names the first tenant");
}

#[test]
fn click_to_dial_refuses_a_name_of_several_tenants() {
    let mut h = Hoster::begin(hoster());
    let dial = |user: &str| Dial { user: user.into(), to: "+4989777".into() };
    let Err(NotDialled::Ambiguous(why)) = h.w.dial(&dial("100")) else { panic!("not refused") };
    assert_eq!(why.to_string(), "name one of 100@a.example, 100@b.example");
    h.w.dial(&dial("300")).unwrap();
    assert!(B101.got(&h.w).is_some());
}

#[test]
fn a_call_keeps_its_users_at_a_takeover_also_from_an_earlier_release() {
    for is_earlier in [false, true] {
        let settings = || {
            let mut settings = hoster();
            settings.presence = Some(Arc::new(Policy::default()));
            settings.calls.commit_wait = Some(std::time::Duration::from_secs(1));
            settings
        };
        let mut h = Hoster::begin(settings());
        h.causes(B100, Cause::DialAnonymously, "sip:300@b.example");
        B101.answers(&mut h.w);
        let mut record = h.w.records.pop().unwrap();
        assert_eq!(record.a.user, Some(UserId::new(B100.0)));
        assert_eq!(record.b.user, Some(UserId::new(B101.0)));
        if is_earlier {
            (record.a.user, record.b.user) = (None, None);
            record.b.dialog.remote = "<sip:300@a.example>".into();
        }
        let mut successor = Hoster::begin(settings());
        successor.w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
        for (aor, is_busy) in [(B100.0, true), (B101.0, true), (A100.0, false), (A101.0, false)] {
            let watcher = if aor.ends_with("a.example") { A102 } else { B100 };
            let uri = format!("sip:{aor}");
            watcher.sends(&mut successor.w, "SUBSCRIBE", &uri, "Event: dialog\n");
            successor.w.ms(200);
            let is_about = |m: &Message| {
                m.from().unwrap().uri_str == uri && m.has(HeaderName::SubscriptionState)
            };
            let notify = received(&successor.w, watcher.who()).into_iter().rfind(is_about).unwrap();
            let shown = String::from_utf8_lossy(notify.body()).contains("confirmed");
            assert_eq!(shown, is_busy, "{aor}, earlier release: {is_earlier}");
        }
    }
}
