//! Phones in front of a PBX: they watch its extensions, pick up its calls, and their subscriptions survive
//! their node.

use super::basic::{SDP_A, sdp};
use super::users::settings;
use super::world::*;
use crate::contract::{Input, MessageOwner, ReplicatedSubscription, ShardCore};
use crate::net::{ConnId, Flow, Transport};
use crate::sip::{HeaderName, Message};

/// The phones are at B, the PBX is at A.
fn node(number: u16) -> World {
    let mut settings = settings(false);
    (settings.node, settings.seed) = (Some(number), u8::try_from(number).unwrap());
    settings.tcp = true;
    settings.one.symmetric = true;
    settings.begin()
}

/// A request of the phone. `to_tag` is empty outside dialogs.
fn phone_request(
    w: &mut World,
    method: &str,
    (user, call, seq): (&str, &str, u32),
    to_tag: &str,
    rest: &str,
) -> String {
    let branch = w.branch();
    format!(
        "{method} sip:201@203.0.113.9 SIP/2.0
Via: SIP/2.0/UDP 192.0.2.1:5060;branch={branch};rport
Max-Forwards: 70
From: <sip:{user}@example.com>;tag=phone
To: <sip:201@example.com>{to_tag}
Call-ID: {call}
CSeq: {seq} {method}
Contact: <sip:{user}@192.0.2.1:5060>
{rest}"
    )
}

/// A connection from the phone.
fn by(conn: u64) -> Flow {
    let remote = format!("192.0.2.1:4000{conn}").parse().unwrap();
    Flow { transport: Transport::Tcp, remote, conn: Some(ConnId(conn)), ..Who::B.flow() }
}

const WATCH: &str = "Event: dialog\nAccept: application/dialog-info+xml\nExpires: 600\n";

/// The phone watches an extension. Returns the SUBSCRIBE as the PBX got it, and our tag for the phone.
fn watch(w: &mut World) -> (Message, String) {
    let text = phone_request(w, "SUBSCRIBE", ("bob", "blf-1", 1), "", WATCH);
    w.says(Who::B, &text);
    let subscribe = w.expect(Who::A, "SUBSCRIBE");
    w.answer(Who::A, &subscribe, 200, "pbxtag", "Contact: <sip:201@10.0.0.1>\nExpires: 600\n");
    let ok = w.expect(Who::B, "200");
    (subscribe, format!(";tag={}", ok.to_tag().unwrap()))
}

/// The PBX sends a NOTIFY about the extension.
fn notify(w: &mut World, subscribe: &Message, seq: u32, rest: &str) {
    let branch = w.branch();
    let text = format!(
        "NOTIFY {} SIP/2.0
Via: SIP/2.0/UDP 10.0.0.1:5060;branch={branch};rport
Max-Forwards: 70
From: {};tag=pbxtag
To: {}
Call-ID: {}
CSeq: {seq} NOTIFY
Contact: <sip:201@10.0.0.1>
Event: dialog
Subscription-State: active;expires=500
{rest}",
        subscribe.contact().unwrap().unwrap().uri_str,
        subscribe.header(HeaderName::To).unwrap(),
        subscribe.header(HeaderName::From).unwrap(),
        subscribe.call_id().unwrap(),
    );
    w.says(Who::A, &text);
}

/// The node has no such dialog. The edge finds the record by our tag, as it does for every request.
fn find(w: &mut World, record: &ReplicatedSubscription) {
    let (wanted, flow, data) = w.elsewhere.pop().unwrap();
    assert!(matches!(wanted, MessageOwner::Dialog(_)));
    let request = crate::sip::parse(data.clone(), &Default::default()).unwrap();
    let name = ReplicatedSubscription::name_of(request.to_tag().unwrap());
    assert_eq!(name, Some(record.name()), "both tags lead to the row");
    w.input(Input::AdoptSubscription(Box::new(record.clone())));
    w.input(Input::Here { flow, data });
}

#[test]
fn a_subscription_goes_on_at_the_next_node_whoever_speaks_first() {
    for pbx_first in [true, false] {
        let mut w = node(1);
        let (subscribe, tag) = watch(&mut w);
        for seq in 1..4 {
            notify(&mut w, &subscribe, seq, "");
            let notification = w.expect(Who::B, "NOTIFY");
            w.answer(Who::B, &notification, 200, "", "Contact: <sip:bob@192.0.2.1:5060>\n");
            w.expect(Who::A, "200");
        }
        assert_eq!(w.subscriptions.len(), 1, "a NOTIFY is not written");
        let record = w.subscriptions.pop().unwrap();

        let mut next = node(2);
        next.ms(2_000);
        let notified = |next: &mut World| {
            notify(next, &subscribe, 4, "");
            if pbx_first {
                find(next, &record);
            }
            let notification = next.expect(Who::B, "NOTIFY sip:bob@192.0.2.1:5060 SIP/2.0");
            assert!(notification.cseq().unwrap().number > 3, "the phone has seen the first three");
            assert_eq!(
                (notification.call_id().unwrap(), notification.to_tag()),
                ("blf-1", Some("phone"))
            );
            next.answer(Who::B, &notification, 200, "", "");
            next.expect(Who::A, "200");
        };
        let renewed = |next: &mut World| {
            let text = phone_request(next, "SUBSCRIBE", ("bob", "blf-1", 2), &tag, WATCH);
            next.says(Who::B, &text);
            if !pbx_first {
                find(next, &record);
            }
            let again = next.expect(Who::A, "SUBSCRIBE sip:201@10.0.0.1 SIP/2.0");
            assert!(again.cseq().unwrap().number > subscribe.cseq().unwrap().number);
            assert_eq!(again.to_tag(), Some("pbxtag"));
            next.answer(Who::A, &again, 200, "", "Expires: 600\n");
            next.expect(Who::B, "200");
        };
        match pbx_first {
            true => [notified(&mut next), renewed(&mut next)],
            false => [renewed(&mut next), notified(&mut next)],
        };
        assert_eq!(next.core.stats().subscriptions_adopted, 1);
    }
}

#[test]
fn every_second_renewal_is_written_and_the_end_deletes_the_row() {
    let mut w = node(1);
    let (_, tag) = watch(&mut w);
    for seq in 2..6 {
        w.ms(500_000);
        assert_eq!(
            (w.core.stats().subscriptions, w.unsubscribed.len()),
            (0, 0),
            "only the row is left"
        );
        let text = phone_request(&mut w, "SUBSCRIBE", ("bob", "blf-1", seq), &tag, WATCH);
        w.says(Who::B, &text);
        let record = w.subscriptions.last().unwrap().clone();
        find(&mut w, &record);
        let again = w.expect(Who::A, "SUBSCRIBE");
        w.answer(Who::A, &again, 200, "", "Expires: 600\n");
        w.expect(Who::B, "200");
    }
    assert_eq!(w.subscriptions.len(), 3, "one for the beginning, two for four renewals");
    let ended = "Event: dialog\nExpires: 0\n";
    let text = phone_request(&mut w, "SUBSCRIBE", ("bob", "blf-1", 9), &tag, ended);
    w.says(Who::B, &text);
    let end = w.expect(Who::A, "SUBSCRIBE");
    w.answer(Who::A, &end, 481, "", "");
    w.expect(Who::B, "481");
    assert_eq!(w.unsubscribed, [w.subscriptions[0].name().into()]);
    w.assert_clean();
}

#[test]
fn a_subscription_without_a_row_stays_in_memory() {
    let mut w = node(1);
    let (subscribe, _) = watch(&mut w);
    let tag = (*w.subscriptions[0].a.dialog.local_tag).into();
    w.input(Input::SubscriptionUnstored(tag));
    w.ms(400_000);
    notify(&mut w, &subscribe, 1, "");
    w.expect(Who::B, "NOTIFY");
    assert!(w.elsewhere.is_empty());
    assert_eq!(w.subscriptions.len(), 2, "and is written again");
}

#[test]
fn a_notify_goes_to_the_nat_port_of_the_phones_latest_register_or_subscribe() {
    let mut w = node(1);
    let sends = |w: &mut World, port: u16, method: &str, seq: u32, tag: &str| {
        let text = phone_request(w, method, ("bob", method, seq), tag, WATCH);
        let mut text = text.replace("192.0.2.1:5060", "192.168.1.5:5060");
        if method == "REGISTER" {
            text = text.replace("201@203.0.113.9", "example.com").replace("201@", "bob@");
        }
        let mut flow = Who::B.flow();
        flow.remote.set_port(port);
        w.input(Input::Message { flow, data: wire_form(&text).into() });
    };
    let accepted = |w: &mut World| {
        let subscribe = w.expect(Who::A, "SUBSCRIBE");
        w.answer(Who::A, &subscribe, 200, "pbxtag", "Contact: <sip:201@10.0.0.1>\nExpires: 600\n");
        (subscribe, format!(";tag={}", w.expect(Who::B, "200").to_tag().unwrap()))
    };
    sends(&mut w, 40_000, "SUBSCRIBE", 1, "");
    let (subscribe, tag) = accepted(&mut w);
    let port_of_notify = |w: &mut World, seq: u32| {
        notify(w, &subscribe, seq, "");
        let notification = w.expect(Who::B, "NOTIFY");
        let port = w.sent_to.unwrap().port();
        w.answer(Who::B, &notification, 200, "", "Contact: <sip:bob@192.168.1.5:5060>\n");
        w.expect(Who::A, "200");
        port
    };
    sends(&mut w, 40_001, "REGISTER", 1, "");
    w.expect(Who::B, "200");
    assert_eq!(port_of_notify(&mut w, 1), 40_001);
    assert_eq!(w.subscriptions.last().unwrap().a.next_hop.unwrap().port(), 40_001);

    w.ms(3_000);
    w.forget(Who::B);
    sends(&mut w, 40_002, "SUBSCRIBE", 2, &tag);
    accepted(&mut w);
    assert_eq!(port_of_notify(&mut w, 2), 40_002);
}

#[test]
fn a_phone_that_came_back_by_another_connection_gets_its_notify_there() {
    let mut w = node(1);
    let (subscribe, _) = watch(&mut w);
    let mut record = w.subscriptions.pop().unwrap();
    record.a.transport = Transport::Tcp;
    record.a.next_hop = Some(by(1).remote);
    record.a.connection = true;

    let mut next = node(2);
    notify(&mut next, &subscribe, 1, "");
    find(&mut next, &record);
    let busy = next.expect(Who::A, "503");
    assert!(busy.has(HeaderName::RetryAfter), "the PBX keeps the subscription and tries again");
    let branch = next.branch();
    let register = format!(
        "REGISTER sip:example.com SIP/2.0
Via: SIP/2.0/TCP 192.0.2.1:5060;branch={branch};rport
Max-Forwards: 70
From: <sip:bob@example.com>;tag=r
To: <sip:bob@example.com>
Call-ID: reg-2
CSeq: 1 REGISTER
Contact: <sip:bob@192.0.2.1:5060;transport=tcp>
"
    );
    next.input(Input::Message { flow: by(2), data: wire_form(&register).into() });
    next.expect(Who::B, "200");
    notify(&mut next, &subscribe, 2, "");
    next.expect(Who::B, "NOTIFY");
    assert_eq!(next.last_conn, Some(ConnId(2)));
}

#[test]
fn a_notify_that_fails_on_the_former_connection_leaves_the_subscription_its_new_one() {
    let subscribes = |w: &mut World, conn: u32, tag: &str| {
        let text = phone_request(w, "SUBSCRIBE", ("bob", "blf-1", conn), tag, WATCH);
        let data = wire_form(&text.replace("/UDP", "/TCP")).into();
        w.input(Input::Message { flow: by(conn.into()), data });
        let subscribe = w.expect(Who::A, "SUBSCRIBE");
        w.answer(Who::A, &subscribe, 200, "pbxtag", "Contact: <sip:201@10.0.0.1>\nExpires: 600\n");
        (subscribe, format!(";tag={}", w.expect(Who::B, "200").to_tag().unwrap()))
    };
    for is_closed in [true, false] {
        let mut w = node(1);
        let (subscribe, tag) = subscribes(&mut w, 1, "");
        notify(&mut w, &subscribe, 1, "");
        w.expect(Who::B, "NOTIFY");
        subscribes(&mut w, 2, &tag);
        if is_closed {
            w.input(Input::ConnClosed { flow: by(1) });
        } else {
            w.ms(33_000);
            notify(&mut w, &subscribe, 2, "");
        }
        w.expect(Who::B, "NOTIFY");
        assert_eq!((w.last_conn, w.unsubscribed.len()), (Some(ConnId(2)), 0));
    }
}

const RINGING: &str = "Content-Type: application/dialog-info+xml\n\n\
    <dialog-info version=\"1\" state=\"full\" entity=\"sip:201@10.0.0.1\">\
    <dialog id=\"7\" call-id=\"77@10.0.0.1\" local-tag=\"l\" remote-tag=\"r\" direction=\"recipient\">\
    <state>early</state></dialog></dialog-info>";

#[test]
fn rfc4235_a_phone_picks_up_a_call_that_only_the_pbx_knows() {
    let mut w = node(1);
    let (subscribe, _) = watch(&mut w);
    notify(&mut w, &subscribe, 1, RINGING);
    let notification = w.expect(Who::B, "NOTIFY");
    w.answer(Who::B, &notification, 200, "", "");
    w.expect(Who::A, "200");
    let body = String::from_utf8_lossy(notification.body()).into_owned();
    assert!(body.contains("entity=\"sip:201@example.com\"") && !body.contains("10.0.0"), "{body}");
    let id = body.split("call-id=\"").nth(1).unwrap().split('"').next().unwrap();

    let replaces = format!("Replaces: {id};to-tag=l;from-tag=r;early-only\n{}", sdp(SDP_A));
    let text = phone_request(&mut w, "INVITE", ("bob", "pickup", 1), "", &replaces);
    w.says(Who::B, &text);
    // The other shards and nodes may have the call.
    if let Some((_, input)) = w.shards.pop() {
        w.input(input);
    }
    let invite = w.expect(Who::A, "INVITE");
    let named = invite.header(HeaderName::Replaces);
    assert_eq!(named, Some("77@10.0.0.1;to-tag=l;from-tag=r;early-only"));
    w.answer(Who::A, &invite, 481, "pbxtag", "");
    w.expect(Who::B, "481");
}

#[test]
fn a_power_cut_and_a_greedy_phone_meet_limits_and_calls_go_through() {
    let mut settings = settings(false);
    (settings.calls.max_subscriptions, settings.calls.max_user_subscriptions) = (100, 3);
    let mut w = settings.begin();
    let mut waits = std::collections::BTreeSet::new();
    let mut refused = 0;
    for n in 0..150 {
        let user = if n < 5 { "greedy".to_owned() } else { format!("user{n}") };
        let text = phone_request(&mut w, "SUBSCRIBE", (&user, &format!("c{n}"), 1), "", WATCH);
        w.says(Who::B, &text);
        if let Some(busy) = w.next(Who::B) {
            assert_eq!(busy.status(), Some(503));
            let wait = busy.header(HeaderName::RetryAfter).unwrap().parse::<u32>().unwrap();
            assert!((10..=60).contains(&wait));
            waits.insert(wait);
            refused += 1;
        }
    }
    assert_eq!((refused, w.core.stats().subscriptions_refused), (2 + 48, 50));
    assert!(waits.len() > 10, "they do not come back at once: {waits:?}");
    w.forget(Who::A);
    let text = phone_request(&mut w, "INVITE", ("bob", "call", 1), "", &sdp(SDP_A));
    w.says(Who::B, &text);
    w.expect(Who::A, "INVITE");
    // Nobody answers or renews: all are forgotten.
    w.ms(70_000);
    assert_eq!(w.core.stats().subscriptions, 0);
}

#[test]
fn a_notify_of_100_kb_is_refused_and_counted() {
    let mut w = node(1);
    let (subscribe, _) = watch(&mut w);
    let large = format!("Content-Type: text/plain\n\n{}", "x".repeat(100_000));
    notify(&mut w, &subscribe, 1, &large);
    w.expect(Who::A, "513");
    w.nothing(Who::B);
    assert_eq!(w.core.stats().malformed.iter().sum::<u64>(), 1);
    notify(&mut w, &subscribe, 2, "");
    w.expect(Who::B, "NOTIFY");
}
