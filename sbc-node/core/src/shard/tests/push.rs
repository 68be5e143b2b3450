//! Phones that sleep until a push notification wakes them (RFC 8599).

use std::sync::Arc;
use std::time::Duration;

use super::basic::{SDP_A, SDP_B, invite_text, sdp};
use super::presence::{office, says};
use super::world::*;
use crate::consult::{Question, Reply, Wake};
use crate::contract::{Command, Input, ResolveId};
use crate::net::{ConnId, Flow, Transport};
use crate::presence::Policy;
use crate::registrar::PushPolicy;
use crate::sip::{HeaderName, Message};

const PUSH: &str = ";pn-provider=apns;pn-param=T.app;pn-prid=00fc13adff";

fn with_push() -> Settings {
    let mut settings = office(Policy::default());
    let registrar = settings.registrar.as_mut().unwrap();
    let providers = vec!["apns".into(), "fcm".into()];
    let push = Some(PushPolicy { providers, wait: Duration::from_secs(10) });
    let policy = (*registrar.policy).clone();
    registrar.policy = Arc::new(crate::registrar::RegistrarPolicy { push, ..policy });
    settings.tcp = true;
    settings
}

/// The phone's flow: each time that it wakes it opens another connection.
fn flow(conn: u64) -> Flow {
    let remote = format!("192.0.2.1:{}", 40_000 + conn).parse().unwrap();
    Flow { transport: Transport::Tcp, conn: Some(ConnId(conn)), remote, ..Who::B.flow() }
}

fn register(w: &mut World, conn: u64, params: &str) -> Message {
    let branch = w.branch();
    let text = format!(
        "REGISTER sip:example.com SIP/2.0
Via: SIP/2.0/TCP 10.9.9.9:5060;branch={branch};rport
Max-Forwards: 70
From: <sip:bob@example.com>;tag=r
To: <sip:bob@example.com>
Call-ID: reg
CSeq: {conn} REGISTER
Contact: <sip:bob@10.9.9.9:{conn};transport=tcp{params}>
"
    );
    w.input(Input::Message { flow: flow(conn), data: wire_form(&text).into() });
    w.got(Who::B)
}

/// The notification that the operator's server gets.
fn pushed(w: &mut World) -> (ResolveId, Wake) {
    match w.questions.pop_front() {
        Some((id, Question::Push(wake))) => (id, wake),
        other => panic!("{other:?}\n{}", w.ladder),
    }
}

/// Delivers the messages that the shard has sent to itself.
fn settle(w: &mut World) {
    while let Some((_, input)) = w.shards.pop() {
        w.input(input);
    }
}

fn call(w: &mut World) {
    let invite = invite_text(w, &sdp(SDP_A));
    w.says(Who::A, &invite);
    settle(w);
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
    w.expect(Who::A, "100");
    assert!(w.questions.is_empty());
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
        if !refused {
            w.ms(9_900);
            settle(&mut w);
            w.expect(Who::A, "100");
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
    w.ms(400_000);
    settle(&mut w);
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
    assert!(registrar.registrations(now, "pn-prid=00", 9).1.is_empty());
    let (_, found) = registrar.registrations(now, "pn-provider=apns", 9);
    let shown = crate::redact::uri(&found[0].contacts[0].uri);
    assert_eq!(registrar.remove(now, "bob@example.com", &shown), 1);
}
