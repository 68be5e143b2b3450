//! Requests leave from the address at which their peer registered or called.

use super::basic::{SDP_A, SDP_B, a_acks, a_request, invite_text, sdp};
use super::users::settings;
use super::world::*;
use crate::contract::{AdoptMode, Input, ReplicatedCall};
use crate::net::{Flow, Target, Transport};
use crate::sip::{HeaderName, Message};

fn with_second_port() -> World {
    Settings { second_port: true, ..settings(false) }.begin()
}

/// B sends a message to our second port.
fn to_second(w: &mut World, text: &str) {
    let flow = Flow { local: SECOND.parse().unwrap(), ..Who::B.flow() };
    w.input(Input::Message { flow, data: wire_form(text).into() });
}

fn register(w: &mut World, contact: &str) {
    let branch = w.branch();
    let text = format!(
        "REGISTER sip:example.com SIP/2.0\nVia: SIP/2.0/UDP 192.0.2.1;branch={branch};rport\n\
         Max-Forwards: 70\nFrom: <sip:bob@example.com>;tag=r\nTo: <sip:bob@example.com>\n\
         Call-ID: reg-1\nCSeq: 1 REGISTER\nContact: <{contact}>\n"
    );
    to_second(w, &text);
    w.expect(Who::B, "200");
}

/// Checks that the message which B has just received came from `port`, and has that port in its
/// Contact and, for a request, in its Via.
fn came_from(w: &World, message: &Message, port: u16) {
    assert_eq!(w.sent_from.map(|from| from.port()), Some(port), "{}", w.ladder);
    let names = |header: Option<&str>| header.is_none_or(|h| h.contains(&format!(":{port}")));
    assert!(names(message.header(HeaderName::Contact)), "{message:?}");
    assert!(!message.is_request() || names(message.header(HeaderName::Via)), "{message:?}");
}

#[test]
fn a_phone_is_called_from_the_port_at_which_it_registered() {
    // The Contact has the phone's public address, a private address, or a host name.
    for contact in ["sip:bob@192.0.2.1:5060", "sip:bob@192.168.1.5", "sip:bob@phone.example"] {
        let mut w = with_second_port();
        register(&mut w, contact);
        w.a_invites(&sdp(SDP_A));
        while let Some((id, _)) = w.resolves.pop_front() {
            let result = Ok(vec![Target::new(Transport::Udp, Who::B.addr())]);
            w.input(Input::Resolved { id, result });
        }
        let invite = w.expect(Who::B, "INVITE");
        came_from(&w, &invite, 5080);
        w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
        let ok = w.expect(Who::A, "200");
        a_acks(&mut w, &ok);
        let ack = w.expect(Who::B, "ACK");
        came_from(&w, &ack, 5080);
        w.a_sends(&ok, "BYE", 102, "");
        let bye = w.expect(Who::B, "BYE");
        came_from(&w, &bye, 5080);
    }
}

/// B calls A by our second port. Returns the INVITE as A got it, and B's 2xx.
fn call_by_second(w: &mut World) -> (Message, Message) {
    let invite = invite_text(w, &sdp(SDP_B))
        .replace("10.0.0.1:5060", "192.0.2.1:5060")
        .replace("pbx.inside.example", "example.com");
    to_second(w, &invite);
    let invite = w.expect(Who::A, "INVITE");
    w.answer(Who::A, &invite, 200, "atag", &sdp(SDP_A));
    let ok = w.expect(Who::B, "200");
    (invite, ok)
}

/// A hangs up a call that it got.
fn hang_up(w: &mut World, invite: &Message) {
    let branch = w.branch();
    let to = invite.contact().unwrap().unwrap().uri_str;
    let header = |name| invite.header(name).unwrap();
    let (from, callee) = (header(HeaderName::From), header(HeaderName::To));
    let call_id = header(HeaderName::CallId);
    let text = format!(
        "BYE {to} SIP/2.0\nVia: SIP/2.0/UDP 10.0.0.1;branch={branch}\nMax-Forwards: 70\n\
         From: {callee};tag=atag\nTo: {from}\nCall-ID: {call_id}\nCSeq: 1 BYE\n"
    );
    w.says(Who::A, &text);
}

#[test]
fn the_call_of_a_phone_stays_at_the_port_that_it_chose() {
    let mut w = with_second_port();
    let (invite, ok) = call_by_second(&mut w);
    came_from(&w, &ok, 5080);
    let ack = a_request(&mut w, &ok, "ACK", 101, "").replace("10.0.0.1:5060", "192.0.2.1:5060");
    to_second(&mut w, &ack);
    hang_up(&mut w, &invite);
    let bye = w.expect(Who::B, "BYE");
    came_from(&w, &bye, 5080);
}

#[test]
fn another_node_carries_the_call_on_from_the_same_port_if_it_has_it() {
    let mut w = with_second_port();
    let (invite, _) = call_by_second(&mut w);
    let record = ReplicatedCall { answered_ms: 0, ..w.records[0].clone() };
    for (second_port, port) in [(true, 5080), (false, 5060)] {
        let mut w = Settings { second_port, seed: 2, ..settings(false) }.begin();
        let adopted = Box::new(record.clone());
        w.input(Input::Adopt { record: adopted, mode: AdoptMode::Address });
        w.forget(Who::B);
        hang_up(&mut w, &invite);
        let last = w.all(Who::B).pop();
        if second_port {
            assert_eq!(last.and_then(|m| m.method().cloned()), Some(crate::sip::Method::Bye));
        }
        assert_eq!(w.sent_from.map(|from| from.port()), Some(port), "{}", w.ladder);
    }
}

#[test]
fn a_node_with_another_address_uses_the_same_port() {
    let mut w = with_second_port();
    call_by_second(&mut w);
    let mut record = ReplicatedCall { answered_ms: 0, ..w.records[0].clone() };
    assert!(record.a.contact.contains("203.0.113.9:5080"), "{}", record.a.contact);
    record.a.contact = record.a.contact.replace("203.0.113.9", "203.0.113.8");
    let mut w = Settings { second_port: true, seed: 2, ..settings(false) }.begin();
    w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Reinvite });
    let invite = w.expect(Who::B, "INVITE");
    assert!(invite.header(HeaderName::Contact).unwrap().contains("203.0.113.9:5080"));
}
