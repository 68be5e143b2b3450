//! Every call that a user causes passes that user's routes, script and application, and loops end.

use super::basic::{SDP_A, SDP_B, sdp};
use super::hoster::*;
use super::scripts::{Verdict, script};
use super::world::*;
use crate::consult::{Decision, Reply, ServiceQuery};
use crate::contract::{AdoptMode, Command, Dial, Input, ShardCore};
use crate::registrar::UserSettings;
use crate::routing::{RouteMatch, RouteTarget, Transfers, UserMatch};
use crate::rules::{Name, Part};
use crate::script::Hook;
use crate::sip::{HeaderName, Message};

const PREMIUM: &str = "sip:+1900555@b.example";

#[test]
fn a_barring_holds_however_its_user_causes_the_call() {
    let premium = || prefixes(&["+1900"]);
    let barrings = [
        (RouteMatch { users: vec![B100.0.into()], ..premium() }, B101),
        (RouteMatch { tenants: vec!["b.example".into()], ..premium() }, A100),
        (RouteMatch { from_domains: vec!["b.example".into()], ..premium() }, A100),
        (RouteMatch { domains: vec!["b.example".into()], ..premium() }, A100),
        (RouteMatch { from: Some(UserMatch::Prefix(vec!["100".into()])), ..premium() }, B101),
    ];
    for (matches, free) in barrings {
        for cause in Cause::ALL {
            for uri in ["sip:+1900555@203.0.113.9", "tel:+1900555"] {
                for (phone, is_barred) in [(B100, true), (free, false)] {
                    let mut settings = hoster();
                    settings.routes.insert(0, route(matches.clone(), RouteTarget::Reject(403)));
                    let mut h = Hoster::begin(settings);
                    h.causes(phone, cause, uri);
                    let what = format!("{phone:?} {cause:?} {uri} {matches:?}");
                    assert_eq!(h.carrier_got().is_none(), is_barred, "{what}\n{}", h.w.ladder);
                }
            }
        }
    }
}

#[test]
fn a_code_cannot_forward_to_a_barred_number() {
    let mut settings = hoster();
    settings.routes.insert(0, route(prefixes(&["+1900"]), RouteTarget::Reject(403)));
    let mut h = Hoster::begin(settings);
    B100.calls(&mut h.w, "sip:*21*+1900555%23@b.example");
    assert_eq!(B100.status(&h.w), Some(403));
    assert!(h.w.settings.is_empty());
}

#[test]
fn a_refer_to_a_barred_number_is_not_passed_to_the_carrier() {
    for (phone, is_barred) in [(B100, true), (B101, false)] {
        let mut settings = hoster();
        settings.one.transfers = Transfers::Pass;
        let matches = RouteMatch { users: vec![B100.0.into()], ..prefixes(&["+1900"]) };
        settings.routes.insert(0, route(matches, RouteTarget::Reject(403)));
        let mut h = Hoster::begin(settings);
        h.causes(phone, Cause::Transfer, PREMIUM);
        let is_passed = received(&h.w, Who::A).iter().any(|m| m.has(HeaderName::ReferTo));
        assert_eq!((is_passed, phone.status(&h.w)), (!is_barred, is_barred.then_some(403)));
    }
}

fn prepaid() -> Hoster {
    let mut settings = hoster();
    settings.routes[1].control = Some("credit".into());
    Hoster::begin(settings)
}

#[test]
fn the_application_of_the_route_decides_once_about_every_call_of_a_user() {
    let no_credit = Decision::Reject { status: 402, reason: "".into() };
    for cause in Cause::ALL {
        for decision in [Decision::None, no_credit.clone()] {
            let mut h = prepaid();
            h.causes(B100, cause, PREMIUM);
            assert!(h.carrier_got().is_none(), "{cause:?} does not wait");
            let Some((id, ServiceQuery::Control { subject, .. })) = h.w.service_queries.pop_front()
            else {
                panic!("{cause:?} asks nobody\n{}", h.w.ladder);
            };
            assert_eq!((subject.user.as_deref(), &*subject.called), (Some(B100.0), "+1900555"));
            let is_allowed = decision == Decision::None;
            h.w.input(Input::Answered { id, reply: Reply::Controlled(decision) });
            assert_eq!(h.carrier_got().is_some(), is_allowed, "{cause:?}\n{}", h.w.ladder);
            assert!(h.w.service_queries.is_empty());
        }
    }
}

#[test]
fn a_forwarded_call_that_ends_while_its_application_decides_is_not_made() {
    let mut h = prepaid();
    h.causes(B100, Cause::Forward, PREMIUM);
    let (id, _) = h.w.service_queries.pop_front().unwrap();
    let call = h.w.core.calls().next().unwrap().id;
    h.w.input(Input::Command(Command::Hangup(call)));
    h.w.input(Input::Answered { id, reply: Reply::Controlled(Decision::None) });
    assert!(h.carrier_got().is_none());
    h.w.assert_clean();
}

#[test]
fn the_script_may_look_up_and_refuse_every_call_of_a_user() {
    for cause in Cause::ALL {
        for credit in [Some("5"), None] {
            let act = script(|hook, scene, found| {
                let is_premium = Name::RequestUri.part(Part::User, &scene.draft) == "+1900555";
                if hook != Hook::Request || !is_premium {
                    return Verdict::Go(Decision::None);
                }
                assert_eq!((scene.user.as_deref(), &*scene.trunk), (Some(B100.0), "one"));
                match found {
                    None => Verdict::Ask("credit"),
                    Some(Ok(Some(_))) => Verdict::Go(Decision::None),
                    Some(_) => Verdict::Go(Decision::Reject { status: 402, reason: "".into() }),
                }
            });
            let mut h = Hoster::begin(Settings { script: Some(act), ..hoster() });
            h.causes(B100, cause, PREMIUM);
            let (id, _) =
                h.w.service_queries.pop_front().unwrap_or_else(|| panic!("{cause:?} asks nobody"));
            let reply = Reply::Found(Ok(credit.map(Into::into)));
            h.w.input(Input::Answered { id, reply });
            assert_eq!(h.carrier_got().is_some(), credit.is_some(), "{cause:?}\n{}", h.w.ladder);
        }
    }
}

#[test]
fn the_user_that_causes_a_call_pays_for_it() {
    for cause in Cause::ALL {
        let mut h = Hoster::begin(hoster());
        h.causes(B100, cause, PREMIUM);
        let invite = h.carrier_got().unwrap();
        h.w.answer(Who::A, &invite, 603, "carrier", "");
        let is_outgoing = |cdr: &&crate::contract::Cdr| &*cdr.billing.number == "+1900555";
        let cdr = h.w.cdrs.iter().find(is_outgoing).unwrap();
        assert_eq!(cdr.billing.user.as_deref(), Some(B100.0), "{cause:?}");
    }
}

#[test]
fn rfc5806_a_call_that_a_carrier_brings_back_is_not_forwarded_again() {
    let mobile = "sip:+4915112345@b.example";
    for (headers, is_loop) in [
        ("Diversion: <sip:+4917000@x>, <sip:+4940222100@10.0.0.9>\n", true),
        ("Diversion: <sip:+4917000@x>\nDiversion: <tel:040-222100>\n", true),
        ("Diversion: <sip:015112345@x>;reason=unconditional\n", true),
        (
            "History-Info: <sip:+4915112345@x>;index=1, <sip:+4940222100@x;cause=302>;index=1.1\n",
            true,
        ),
        // Another carrier hosts the user's number, and sends its calls here.
        ("Diversion: <sip:+4940222100@x>\n", false),
        ("Diversion: <sip:+4917000@x>, <sip:100@x>\n", false),
        ("History-Info: <sip:+4940222100@x>;index=1, <sip:+4940222100@y>;index=1.1\n", false),
    ] {
        for by_phone in [false, true] {
            let mut h = Hoster::begin(hoster());
            if !by_phone {
                h.set(
                    B100,
                    UserSettings { always: Some("+4915112345".into()), ..Default::default() },
                );
            }
            h.carrier_calls(B100, headers);
            if let Some(invite) = B100.got(&h.w) {
                h.w.answer(Who::C, &invite, 302, "phone", &format!("Contact: <{mobile}>\n"));
            }
            assert_eq!(h.carrier_got().is_none(), is_loop, "{headers}");
            assert_eq!(last_status(&h.w, Who::A), is_loop.then_some(480), "{headers}");
        }
    }
}

#[test]
fn a_loop_ends_although_the_carrier_removes_diversion_and_history_info() {
    for cause in [Cause::Forward, Cause::ForwardBusy, Cause::Redirect] {
        let mut h = Hoster::begin(hoster());
        let calls = |h: &Hoster| received(&h.w, Who::A).iter().filter(|m| m.is_request()).count();
        for round in 1..=11 {
            h.causes(B100, cause, "sip:+4915112345@b.example");
            assert_eq!(calls(&h), round.min(10), "{cause:?}\n{}", h.w.ladder);
        }
        assert!(last_status(&h.w, Who::A).is_some_and(|status| status >= 400), "{cause:?}");
        // Other users count for themselves, and so do calls that are answered.
        let last = h.carrier_got().unwrap();
        h.causes(B101, cause, "sip:+4915112345@b.example");
        assert_eq!(calls(&h), 11, "{cause:?}");
        h.w.answer(Who::A, &last, 200, "carrier", &sdp(SDP_B));
        h.causes(B100, cause, "sip:+4915112345@b.example");
        assert_eq!(calls(&h), 12, "{cause:?}");
    }
}

#[test]
fn rfc3261_22_3_the_credentials_of_no_tenant_reach_a_trunk_that_challenges_phones() {
    for phone in [A100, B100] {
        let mut settings = hoster();
        settings.pbx.pass_challenges = Some(["a.example".into(), "b.example".into()].into());
        let mut h = Hoster::begin(settings);
        let theirs = "Digest username=\"x\", realm=\"carrier\", nonce=\"n\", uri=\"tel:+4989777\", \
                      response=\"00000000000000000000000000000000\"";
        let rest = format!("Proxy-Authorization: {theirs}\n{}", sdp(SDP_A));
        phone.sends(&mut h.w, "INVITE", "tel:+4989777", &rest);
        let invite = h.carrier_got().unwrap();
        let passed: Vec<&str> = invite.lines(HeaderName::ProxyAuthorization).collect();
        assert_eq!(passed, [theirs], "{phone:?}");
    }
}

#[test]
fn naming_another_tenant_lifts_no_barring() {
    for cause in Cause::ALL {
        let mut settings = hoster();
        let barred = RouteMatch { tenants: vec!["a.example".into()], ..prefixes(&["+1900"]) };
        let open = RouteMatch { domains: vec!["b.example".into()], ..prefixes(&["+"]) };
        settings.routes.insert(0, route(barred, RouteTarget::Reject(403)));
        settings.routes.insert(2, route(open, to("pbx")));
        let mut h = Hoster::begin(settings);
        h.causes(A100, cause, PREMIUM);
        assert!(h.carrier_got().is_none(), "{cause:?}\n{}", h.w.ladder);
    }
}

#[test]
fn a_phone_cannot_hand_its_click_to_dial_to_somebody_else() {
    for contact in ["sip:+4940222101@a.example", "sip:+4915112345@a.example"] {
        let mut h = Hoster::begin(hoster());
        h.w.dial(&Dial { user: A100.0.into(), to: "+1900555".into() }).unwrap();
        let invite = A100.got(&h.w).unwrap();
        h.w.answer(Who::B, &invite, 302, "phone", &format!("Contact: <{contact}>\n"));
        assert!(B101.got(&h.w).is_none() && h.carrier_got().is_none(), "{}", h.w.ladder);
        assert_eq!(h.w.core.calls().count(), 0);
    }
}

#[test]
fn a_code_cannot_forward_to_a_number_that_only_other_phones_have_a_route_to() {
    let mut settings = hoster();
    settings.routes = vec![route(prefixes(&["10"]), to("one"))];
    settings.one.realm = "phones".into();
    settings.registrar.as_mut().unwrap().trunks.push("office".into());
    let mut h = Hoster::begin(settings);
    B100.calls(&mut h.w, "sip:*21*+1900555%23@b.example");
    assert_eq!(B100.status(&h.w), Some(404));
    B100.calls(&mut h.w, "sip:*21*101%23@b.example");
    assert_eq!(B100.status(&h.w), Some(200));
}

/// A node that has taken over a call of the carrier to user 100 of `b.example`, while it rang.
fn taken_over(settings: [fn() -> Settings; 2], wanted: UserSettings) -> (Hoster, Message) {
    let [mut first, mut successor] = [0u8, 1].map(|number| {
        let own = settings[usize::from(number)]();
        let mut settings = Settings { seed: number + 1, node: Some(number.into()), ..own };
        settings.calls.early_records = true;
        let h = Hoster::begin(settings);
        h.set(B100, wanted.clone());
        h
    });
    first.carrier_calls(B100, "");
    let (who, invite) = match B100.got(&first.w) {
        Some(invite) => (Who::C, invite),
        None => (Who::A, first.carrier_got().unwrap()),
    };
    first.w.answer(who, &invite, 180, "callee", "");
    let record = Box::new(first.w.records.pop().unwrap());
    successor.w.input(Input::Adopt { record, mode: AdoptMode::Address });
    (successor, invite)
}

#[test]
fn a_forwarded_call_keeps_its_user_at_a_takeover() {
    let with_backup = || {
        let mut settings = hoster();
        settings.two.enabled = true;
        settings.two.trusted = true;
        settings.two.interface = INSIDE;
        settings.two.peers = vec![peer("192.0.2.1")];
        let own = RouteMatch { users: vec![B100.0.into()], ..prefixes(&["+4915"]) };
        settings.routes.insert(0, route(own, to("two")));
        settings
    };
    // The first node has another route, so the successor has a further target for this user only.
    let always = UserSettings { always: Some("+4915112345".into()), ..Default::default() };
    let (mut h, invite) = taken_over([hoster, with_backup], always);
    h.w.answer(Who::A, &invite, 503, "callee", "");
    let next = received(&h.w, Who::B).pop().unwrap_or_else(|| panic!("{}", h.w.ladder));
    for header in [HeaderName::PAssertedIdentity, HeaderName::Diversion] {
        assert!(next.header(header).unwrap().contains("+4940222100"), "{header}");
    }
    h.w.answer(Who::B, &next, 603, "backup", "");
    assert_eq!(h.w.cdrs[0].billing.user.as_deref(), Some(B100.0));
}

#[test]
fn a_call_that_rings_at_a_takeover_is_forwarded_after_the_ring_time_of_its_user() {
    let no_answer = UserSettings { no_answer: Some("+4915112345".into()), ..Default::default() };
    let (mut h, _) = taken_over([hoster; 2], no_answer);
    h.w.ms(19_000);
    assert!(h.carrier_got().is_none());
    h.w.ms(2_000);
    assert!(h.carrier_got().unwrap().request_uri_str().contains("+4915112345"));
}

#[test]
fn a_route_for_users_leaves_other_numbers_to_the_next_route() {
    for (number, callee) in [
        ("101", Some(A101)),
        ("200", Some(A101)),
        ("+4940222101", Some(B101)),
        ("300", None),
        ("+4930111999", None),
    ] {
        let mut settings = hoster();
        settings.routes = vec![
            route(RouteMatch { for_users: true, ..RouteMatch::default() }, to("one")),
            route(RouteMatch::default(), to("pbx")),
        ];
        let mut h = Hoster::begin(settings);
        A100.calls(&mut h.w, &format!("sip:{number}@203.0.113.9"));
        assert_eq!(h.carrier_got().is_none(), callee.is_some(), "{number}\n{}", h.w.ladder);
        assert!(callee.is_none_or(|phone| phone.got(&h.w).is_some()), "{number}\n{}", h.w.ladder);
    }
}
