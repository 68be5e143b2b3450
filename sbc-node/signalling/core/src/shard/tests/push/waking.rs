//! The content of a push notification, and the call while its phone wakes.

use super::*;
use crate::registrar::UserSettings;
use crate::shard::tests::hoster::with_pickup;
use crate::shard::tests::presence::{has, notified};

const INSTANCE: &str = ";+sip.instance=\"<urn:uuid:1>\"";

fn asleep(settings: Settings) -> World {
    let mut w = settings.begin();
    register(&mut w, 1, PUSH);
    w.input(Input::ConnClosed { flow: flow(1) });
    w
}

#[test]
fn a_push_names_the_caller_and_the_call_id_of_the_invite() {
    for is_silent in [false, true] {
        let mut w = with_push().begin();
        register(&mut w, 1, PUSH);
        if !is_silent {
            w.input(Input::ConnClosed { flow: flow(1) });
        }
        call(&mut w);
        w.ms(2_100);
        settle(&mut w);
        let named = pushed(&mut w).1.call.unwrap();
        assert_eq!((&*named.caller, &*named.caller_name), ("+4989555", "Alice"));
        w.forget(Who::B);
        register(&mut w, 2, PUSH);
        settle(&mut w);
        assert_eq!(w.expect(Who::B, "INVITE").call_id().unwrap(), &*named.call_id);
        w.nothing(Who::B);
    }
}

#[test]
fn rfc3323_a_push_does_not_name_a_caller_that_withholds_its_number() {
    let mut w = asleep(with_push());
    w.a_invites(&format!("Privacy: id;user\n{}", sdp(SDP_A)));
    settle(&mut w);
    let named = pushed(&mut w).1.call.unwrap();
    assert_eq!((&*named.caller, &*named.caller_name), ("anonymous", "Anonymous"));
}

#[test]
fn a_device_gets_one_push_for_each_call_however_it_has_registered() {
    let renewed = PUSH.replace("00fc", "11fc");
    let outbound = format!("{INSTANCE};reg-id=1\nSupported: outbound");
    for contacts in [
        [(PUSH, INSTANCE), (&*renewed, INSTANCE)],
        [(PUSH, &*outbound), (&*renewed, INSTANCE)],
        [(PUSH, &*outbound), (PUSH, "")],
    ] {
        let mut w = with_push().begin();
        for (conn, (token, params)) in (1..).zip(contacts) {
            let contact = format!("<sip:bob@10.9.9.9:{conn};transport=tcp{token}>{params}");
            send_register_by(&mut w, flow(conn), conn, &contact);
            w.expect(Who::B, "200");
            w.input(Input::ConnClosed { flow: flow(conn) });
        }
        for call_id in ["first", "second"] {
            let invite = invite_text(&mut w, &sdp(SDP_A)).replace("inside-call-1", call_id);
            w.says(Who::A, &invite);
            settle(&mut w);
            assert!(contacts[1].0.ends_with(&*pushed(&mut w).1.target.device));
            assert!(w.service_queries.is_empty(), "{contacts:?}");
        }
    }
}

#[test]
fn the_caller_hears_ringback_while_the_app_wakes() {
    let mut settings = with_push();
    settings.pbx.audio.ringback = Some("ring".into());
    let mut w = asleep(settings);
    call(&mut w);
    let early: Vec<_> = w.all(Who::A).iter().map(|m| (m.status(), m.body().is_empty())).collect();
    assert!(early.ends_with(&[(Some(180), true), (Some(183), false)]), "{early:?}");
    register(&mut w, 2, PUSH);
    settle(&mut w);
    let invite = w.expect(Who::B, "INVITE");
    phone_answers(&mut w, 2, &invite, 200, &sdp(SDP_B));
    assert!(!w.expect(Who::A, "200").body().is_empty());
}

#[test]
fn a_call_is_picked_up_while_the_app_wakes() {
    for (by_blf, ringback) in [(false, None), (true, None), (false, Some("ring".into()))] {
        let mut settings = with_pickup(with_push());
        settings.pbx.audio.ringback = ringback;
        let mut w = asleep(settings);
        says(&mut w, Who::C, "SUBSCRIBE", "bob", "Event: dialog\nExpires: 600\n");
        w.expect(Who::C, "200");
        notified(&mut w, Who::C);
        call(&mut w);
        let (_, blf) = notified(&mut w, Who::C);
        has(&blf, &["<state>early</state>"]);
        let [call_id, to_tag, from_tag] = [" call-id=", " remote-tag=", " local-tag="]
            .map(|name| blf.split(name).nth(1).unwrap().split('"').nth(1).unwrap());
        let replaces = format!("Replaces: {call_id};to-tag={to_tag};from-tag={from_tag}\n");
        let (to, headers) = if by_blf { ("bob", &*replaces) } else { ("**bob", "") };
        says(&mut w, Who::C, "INVITE", to, &format!("{headers}{}", sdp(SDP_B)));
        settle(&mut w);
        for who in [Who::A, Who::C] {
            assert!(w.all(who).iter().any(|m| m.status() == Some(200)), "{who:?}\n{}", w.ladder);
        }
        register(&mut w, 2, PUSH);
        settle(&mut w);
        w.nothing(Who::B);
    }
}

#[test]
fn a_call_whose_app_does_not_wake_is_forwarded_as_offline_or_else_as_not_answered() {
    for (offline, number) in [(Some("+491".into()), "+491"), (None, "+492")] {
        let settings = with_push();
        let wanted = UserSettings { offline, no_answer: Some("+492".into()), ..Default::default() };
        settings.registrar.as_ref().unwrap().settings.set("bob@example.com", Some(wanted)).unwrap();
        let mut w = asleep(settings);
        call(&mut w);
        expect_ringing(&mut w);
        w.ms(10_100);
        settle(&mut w);
        w.expect(Who::A, &format!("INVITE sip:{number}@"));
    }
}
