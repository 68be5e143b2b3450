//! Phones that sleep until a push notification wakes them (RFC 8599).

mod roaming;
mod stored_messages;
mod waking;

use std::sync::Arc;
use std::time::Duration;

use super::basic::{SDP_A, SDP_B, invite_text, sdp};
use super::cache::{cache_settings, grant, resolve};
use super::presence::{office, says};
use super::world::*;
use crate::consult::{Reply, ServiceQuery, Wake, WakeReason};
use crate::contract::{Command, Input, ResolveId, ShardCore};
use crate::net::{ConnId, Flow, Transport};
use crate::presence::Policy;
use crate::registrar::{AorState, PushPolicy, ReplicatedBinding, UpstreamMode};
use crate::sip::{HeaderName, Message};

const PUSH: &str = ";pn-provider=apns;pn-param=T.app;pn-prid=00fc13adff";

fn with_push() -> Settings {
    add_push(office(Policy::default()))
}

fn add_push(mut settings: Settings) -> Settings {
    let registrar = settings.registrar.as_mut().unwrap();
    let providers = vec!["apns".into(), "fcm".into()];
    let push = Some(PushPolicy { providers, wait: Duration::from_secs(10) });
    let policy = (*registrar.policy).clone();
    registrar.policy = Arc::new(crate::registrar::RegistrarPolicy { push, ..policy });
    settings.tcp = true;
    settings
}

/// The phone's flow: each time that it wakes it opens another connection.
pub(super) fn flow(conn: u64) -> Flow {
    let remote = format!("192.0.2.1:{}", 40_000 + conn).parse().unwrap();
    Flow { transport: Transport::Tcp, conn: Some(ConnId(conn)), remote, ..Who::B.flow() }
}

fn register(w: &mut World, conn: u64, params: &str) -> Message {
    send_register(w, conn, params);
    w.got(Who::B)
}

fn send_register(w: &mut World, conn: u64, params: &str) {
    let contact = format!("<sip:bob@10.9.9.9:{conn};transport=tcp{params}>");
    send_register_by(w, flow(conn), conn, &contact);
}

fn send_register_by(w: &mut World, flow: Flow, seq: u64, contact: &str) {
    let transport = flow.transport.as_str();
    let branch = w.branch();
    let text = format!(
        "REGISTER sip:example.com SIP/2.0
Via: SIP/2.0/{transport} 10.9.9.9:5060;branch={branch};rport
Max-Forwards: 70
From: <sip:bob@example.com>;tag=r
To: <sip:bob@example.com>
Call-ID: reg
CSeq: {seq} REGISTER
Contact: {contact}
"
    );
    w.input(Input::Message { flow, data: wire_form(&text).into() });
}

/// The notification that the operator's server gets.
fn pushed(w: &mut World) -> (ResolveId, Wake) {
    match w.service_queries.pop_front() {
        Some((id, ServiceQuery::Push(wake))) => (id, wake),
        other => panic!("{other:?}\n{}", w.ladder),
    }
}

/// Delivers the messages that the shard has sent to itself.
fn settle(w: &mut World) {
    while let Some((_, input)) = w.shards.pop() {
        w.input(input);
    }
}

/// The caller has got our own 180, and nothing else but a 100.
fn expect_ringing(w: &mut World) {
    let statuses = w.all(Who::A).into_iter().filter_map(|m| m.status()).filter(|s| *s != 100);
    assert_eq!(statuses.collect::<Vec<_>>(), [180], "{}", w.ladder);
}

fn call(w: &mut World) {
    w.a_invites(&sdp(SDP_A));
    settle(w);
}

#[test]
fn the_timeout_of_a_cpl_script_runs_while_a_phone_wakes() {
    let script = "<incoming><lookup source='registration'><success><proxy timeout='4'><noanswer>\
                  <reject status='410'/></noanswer></proxy></success></lookup></incoming>";
    for wakes in [false, true] {
        let mut settings = with_push();
        settings.calls.cpl_zone = Some(Arc::default());
        let mut w = settings.begin();
        super::cpl::store(&mut w, &[(super::hoster::Phone("bob@example.com"), script.to_owned())]);
        register(&mut w, 1, PUSH);
        w.input(Input::ConnClosed { flow: flow(1) });
        call(&mut w);
        let (id, _) = pushed(&mut w);
        w.input(Input::Answered { id, reply: Reply::Pushed(true) });
        w.ms(3_000);
        expect_ringing(&mut w);
        if wakes {
            send_register(&mut w, 2, PUSH);
            settle(&mut w);
            assert!(w.all(Who::B).iter().any(Message::is_request), "{}", w.ladder);
        }
        w.ms(1_100);
        assert_eq!(w.got(Who::A).status(), Some(410), "{}", w.ladder);
        w.ms(60_000);
        settle(&mut w);
        assert!(w.core.calls().next().is_none());
    }
}

#[test]
fn rfc8599_a_call_wakes_a_phone_once_and_rings_when_it_registers() {
    let mut w = with_push().begin();
    let ok = register(&mut w, 1, PUSH);
    let caps: Vec<&str> = ok.values(HeaderName::FeatureCaps).collect();
    assert_eq!(caps, ["*;+sip.pns=\"apns\"", "*;+sip.pns=\"fcm\""]);
    w.input(Input::ConnClosed { flow: flow(1) });
    call(&mut w);
    w.nothing(Who::B);
    let (id, wake) = pushed(&mut w);
    assert_eq!(&*wake.user, "bob@example.com");
    assert_eq!((&*wake.target.provider, &*wake.target.device), ("apns", "00fc13adff"));
    w.input(Input::Answered { id, reply: Reply::Pushed(true) });
    w.ms(2_000);
    expect_ringing(&mut w);
    assert!(w.service_queries.is_empty());
    assert_eq!(register(&mut w, 2, PUSH).status(), Some(200));
    settle(&mut w);
    let invite = w.expect(Who::B, "INVITE sip:bob@10.9.9.9:2");
    assert_eq!(w.last_conn, Some(ConnId(2)));
    let answer = response_text(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    w.input(Input::Message { flow: flow(2), data: wire_form(&answer).into() });
    w.expect(Who::A, "200");
}

#[test]
fn a_phone_that_does_not_wake_leaves_the_call_to_the_next_target() {
    for refused in [true, false] {
        let mut w = with_push().begin();
        register(&mut w, 1, PUSH);
        w.input(Input::ConnClosed { flow: flow(1) });
        call(&mut w);
        let (id, _) = pushed(&mut w);
        w.input(Input::Answered { id, reply: Reply::Pushed(!refused) });
        expect_ringing(&mut w);
        if !refused {
            w.ms(9_900);
            settle(&mut w);
            w.nothing(Who::A);
            w.ms(200);
        }
        settle(&mut w);
        w.expect(Who::A, "480");
    }
}

#[test]
fn a_message_wakes_the_phone_and_waits_for_it() {
    let mut w = with_push().begin();
    register(&mut w, 1, PUSH);
    w.input(Input::ConnClosed { flow: flow(1) });
    says(&mut w, Who::C, "MESSAGE", "bob", "Content-Type: text/plain\n\nhi");
    w.expect(Who::C, "202");
    pushed(&mut w);
    register(&mut w, 2, PUSH);
    let message = w.expect(Who::B, "MESSAGE");
    assert_eq!(message.body(), b"hi");
}

#[test]
fn rfc8599_a_phone_with_an_unknown_push_service_gets_555() {
    let mut w = with_push().begin();
    let other = PUSH.replace("apns", "acme");
    assert_eq!(register(&mut w, 1, &other).status(), Some(555));
    // A phone asks which services there are before it has an identifier.
    let ok = register(&mut w, 2, ";pn-provider");
    assert_eq!(ok.values(HeaderName::FeatureCaps).count(), 2);
    // Without push notifications, the parameters mean nothing.
    let mut w = office(Policy::default());
    w.tcp = true;
    let mut w = w.begin();
    let ok = register(&mut w, 1, &other);
    assert_eq!((ok.status(), ok.has(HeaderName::FeatureCaps)), (Some(200), false));
    w.input(Input::ConnClosed { flow: flow(1) });
    call(&mut w);
    w.expect(Who::A, "480");
}

#[test]
fn a_push_token_or_the_password_of_a_uri_is_in_no_ladder_and_no_cdr() {
    let mut w = with_push().begin();
    w.input(Input::Command(Command::Trace { call: None, on: true }));
    register(&mut w, 1, PUSH);
    let invite = invite_text(&mut w, &sdp(SDP_A)).replace("@10.0.0.9", &format!("@10.0.0.9{PUSH}"));
    w.says(Who::A, &invite.replace("<sip:+4989555@", "<sip:+4989555:hunter2@"));
    settle(&mut w);
    // The silent phone is woken, and the call ends after its wait.
    for _ in 0..2 {
        w.ms(200_000);
        settle(&mut w);
    }
    let shown = format!("{:?} {:?}", w.traces, w.cdrs);
    assert!(shown.contains("pn-prid=xxxxxxxxxx") && !shown.contains("00fc13adff"), "{shown}");
    assert!(w.cdrs[0].from.contains(":xxxxxxx@") && !shown.contains("hunter2"), "{shown}");
    assert_eq!(w.cdrs[0].from_name, "Alice");
}

#[test]
fn operators_find_and_remove_a_contact_without_its_push_token() {
    let mut w = with_push().begin();
    register(&mut w, 1, PUSH);
    let now = w.now;
    let registrar = w.core.registrar().unwrap();
    assert!(registrar.registrations(now, |text| text.contains("pn-prid=00"), 9).1.is_empty());
    let (_, found) = registrar.registrations(now, |text| text.contains("pn-provider=apns"), 9);
    let shown = crate::redact::uri(&found[0].contacts[0].uri);
    assert_eq!(registrar.remove(now, "bob@example.com", &shown), 1);
}

#[test]
fn rfc8599_5_5_a_phone_is_woken_once_before_its_registration_ends() {
    let mut w = with_push().begin();
    for conn in [1, 2] {
        register(&mut w, conn, PUSH);
        w.input(Input::ConnClosed { flow: flow(conn) });
        w.ms(3_470_000);
        assert!(w.service_queries.is_empty());
        w.ms(10_000);
        let (id, wake) = pushed(&mut w);
        assert_eq!((wake.reason, &*wake.target.device), (WakeReason::Refresh, "00fc13adff"));
        w.input(Input::Answered { id, reply: Reply::Pushed(true) });
        w.ms(100_000);
        assert!(w.service_queries.is_empty());
    }
}

#[test]
fn a_notification_for_a_refresh_is_repeated_while_the_server_fails() {
    let mut w = with_push().begin();
    register(&mut w, 1, PUSH);
    w.ms(3_480_000);
    let mut sent = 0;
    while let Some((id, _)) = w.service_queries.pop_front() {
        sent += 1;
        w.input(Input::Answered { id, reply: Reply::Pushed(false) });
        w.ms(16_000);
    }
    assert_eq!(sent, 8, "until the registration ends");
}

#[test]
fn of_the_other_nodes_only_the_successor_wakes_a_phone_for_a_refresh() {
    let mut first = with_push().begin();
    register(&mut first, 1, PUSH);
    let record = &first.aors[0].bindings[0];
    for is_successor in [false, true] {
        let mut w = with_push().begin();
        // Each change in the cluster brings the record again.
        for round in 0..36 {
            let keeper = is_successor && round > 3;
            let bindings = vec![ReplicatedBinding { record: record.clone(), ours: false, keeper }];
            let state = AorState { aor: "bob@example.com".into(), bindings, deleted: Vec::new() };
            w.input(Input::Bindings(Box::new(state)));
            w.ms(100_000);
        }
        assert_eq!(w.service_queries.len(), usize::from(is_successor));
    }
}

/// A call to a phone whose connection is open. Returns its INVITE after the phone was woken.
fn call_silent_phone(w: &mut World) -> Message {
    register(w, 1, PUSH);
    call(w);
    let invite = w.expect(Who::B, "INVITE");
    w.ms(1_900);
    settle(w);
    assert!(w.service_queries.is_empty());
    w.ms(200);
    settle(w);
    let (id, wake) = pushed(w);
    assert_eq!(wake.reason, WakeReason::Call);
    w.input(Input::Answered { id, reply: Reply::Pushed(true) });
    expect_ringing(w);
    invite
}

fn phone_answers(w: &mut World, conn: u64, invite: &Message, status: u16, rest: &str) {
    let answer = response_text(Who::B, invite, status, "bobtag", rest);
    w.input(Input::Message { flow: flow(conn), data: wire_form(&answer).into() });
}

#[test]
fn rfc8599_5_6_2_a_silent_phone_is_woken_and_called_on_its_new_connection() {
    for is_closed in [false, true] {
        let mut w = with_push().begin();
        call_silent_phone(&mut w);
        if is_closed {
            w.input(Input::ConnClosed { flow: flow(1) });
        }
        // Another phone of the user does not end the wait.
        super::users::register(&mut w, Who::C, 1, "Contact: <sip:bob@192.0.2.2>\n");
        settle(&mut w);
        w.ms(6_000);
        w.nothing(Who::A);
        w.nothing(Who::B);
        register(&mut w, 2, PUSH);
        settle(&mut w);
        let invite = w.expect(Who::B, "INVITE sip:bob@10.9.9.9:2");
        phone_answers(&mut w, 2, &invite, 200, &sdp(SDP_B));
        w.expect(Who::A, "200");
    }
}

#[test]
fn a_woken_phone_that_reads_its_invite_is_not_called_again() {
    let mut w = with_push().begin();
    let invite = call_silent_phone(&mut w);
    phone_answers(&mut w, 1, &invite, 180, "");
    w.expect(Who::A, "180");
    send_register_by(&mut w, flow(1), 2, &format!("<sip:bob@10.9.9.9:1;transport=tcp{PUSH}>"));
    w.expect(Who::B, "200");
    w.ms(15_000);
    settle(&mut w);
    w.nothing(Who::B);
    phone_answers(&mut w, 1, &invite, 200, &sdp(SDP_B));
    w.expect(Who::A, "200");
}

#[test]
fn a_call_wakes_a_silent_phone_only_once() {
    for (registers, status) in [(false, "480"), (true, "408")] {
        let mut w = with_push().begin();
        call_silent_phone(&mut w);
        if registers {
            register(&mut w, 2, PUSH);
            settle(&mut w);
        }
        w.ms(10_100);
        settle(&mut w);
        w.expect(Who::A, status);
        assert!(w.service_queries.is_empty());
    }
}

#[test]
fn a_phone_behind_a_core_registrar_is_woken_for_a_refresh_and_for_a_call() {
    let mut w = add_push(cache_settings(UpstreamMode::Contact, None)).begin();
    let register = |w: &mut World, conn| {
        send_register(w, conn, PUSH);
        resolve(w);
        let upstream = w.expect(Who::A, "REGISTER");
        assert!(!String::from_utf8_lossy(upstream.as_bytes()).contains("00fc13adff"));
        grant(w, &upstream, 600);
        w.expect(Who::B, "200");
    };
    register(&mut w, 1);
    w.input(Input::ConnClosed { flow: flow(1) });
    w.ms(480_000);
    assert_eq!(pushed(&mut w).1.reason, WakeReason::Refresh);
    call(&mut w);
    assert_eq!(pushed(&mut w).1.reason, WakeReason::Call);
    w.forget(Who::A);
    register(&mut w, 2);
    settle(&mut w);
    w.expect(Who::B, "INVITE sip:bob@10.9.9.9:2");
}

#[test]
fn rfc8599_13_other_phones_and_watchers_do_not_get_a_push_token() {
    let mut w = with_push().begin();
    let own = register(&mut w, 1, PUSH);
    assert!(own.header(HeaderName::Contact).unwrap().contains(PUSH));
    super::users::register(&mut w, Who::C, 1, "Contact: <sip:bob@192.0.2.2>\n");
    let other = w.expect(Who::C, "200");
    let contacts: Vec<&str> = other.values(HeaderName::Contact).collect();
    assert!(contacts.len() == 2 && !contacts.concat().contains("pn-"), "{contacts:?}");
    let published = format!(
        "<presence xmlns='urn:ietf:params:xml:ns:pidf'><tuple id='a'>\
         <contact>sip:bob@example.com{PUSH}</contact></tuple></presence>"
    );
    let document = crate::presence::Document::read(published.as_bytes()).unwrap();
    assert_eq!(&*document.tuples[0].contact, "sip:bob@example.com");
}
