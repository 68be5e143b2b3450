//! Calls to phones behind connections, when the connection is lost with its node.

use std::collections::BTreeSet;

use nix::sys::signal::Signal;
use sbc_kit::dialog::Dialog;
use sbc_kit::message::{contact, cseq, header, response};
use sbc_kit::phone;
use sbc_tests::agent::{Agent, Direction};
use sbc_tests::net::socket_in;
use sbc_tests::{can_make_namespaces, wait_for};
use serde_json::Value;

use crate::line::{Over, Phone};
use crate::shared::{LONG, PHONES, SDP, Shared, TRUNKS};

/// Sets up a call through the first node, between a phone behind a connection and one on UDP.
fn call(shared: &Shared, over: Over) -> (Phone, Agent) {
    let mut phone = Phone::register_over(shared, "10.1.0.11", over, 1);
    let sbc = "10.2.0.11:5060".parse().expect("an address");
    let mut caller = Agent::new(&shared.net.ns("in"), "bob", "10.2.0.10:5060", sbc);
    caller.invite("alice", "10.2.0.10:4000".parse().expect("an address"));
    let invite = phone.next();
    phone.answer(&invite, SDP);
    caller.answered();
    let ack = phone.next();
    assert!(ack.starts_with("ACK "), "{ack}");
    (phone, caller)
}

/// Sets up such a call and kills the node, which closes the phone's connection. The caller accepts
/// its re-INVITE with audio in both directions.
fn orphaned(over: Over) -> (Shared, Agent) {
    let mut shared = if over == Over::Tcp { Shared::new(PHONES) } else { Shared::secure(PHONES) };
    let (gone, mut caller) = call(&shared, over);
    let mut first = shared.nodes.remove(0);
    first.wait_committed();
    first.proc.signal(Signal::SIGKILL);
    first.proc.wait(LONG);
    drop(gone);
    // The caller gets its re-INVITE without waiting for the phone.
    caller.answer("10.2.0.10:4000".parse().expect("an address"), Direction::Both);
    (shared, caller)
}

/// The next message, other than the ACK for the first INVITE. A node repeats that ACK after a takeover.
fn next_but_first_ack(phone: &mut Phone) -> String {
    let mut messages = std::iter::repeat_with(|| phone.next()).take(4);
    messages.find(|message| header(message, "CSeq") != "1 ACK").expect("another message")
}

fn sum(shared: &Shared, name: &str) -> f64 {
    shared.nodes.iter().map(|node| node.stat(name, "")).sum()
}

fn cdrs(shared: &Shared) -> Vec<Value> {
    shared.nodes.iter().flat_map(|node| node.cdrs()).collect()
}

/// The node with the connection and the call is killed, and the phone registers through another
/// one. It gets a re-INVITE on its new connection, whichever node has the call, and on the same
/// connection a new offer and the BYE from the other side.
fn goes_on_when_its_phone_registers_again(over: Over) {
    let (shared, mut caller) = orphaned(over);
    let mut phone = Phone::register_over(&shared, "10.1.0.12", over, 2);
    let to_it = |method: &str| format!("{method} {} SIP/2.0", over.contact());
    let invite = next_but_first_ack(&mut phone);
    assert!(invite.starts_with(&to_it("INVITE")), "{invite}");
    assert!(header(&invite, "To").contains("tag=phone"), "in the dialog: {invite}");
    assert!(!header(&invite, "Contact").contains("10.1.0.11"), "{invite}");
    phone.answer(&invite, SDP);
    let ack = next_but_first_ack(&mut phone);
    assert!(ack.starts_with(&to_it("ACK")), "{ack}");
    wait_for("both legs to be moved", LONG, || {
        (sum(&shared, "sbc_legs_moved_total") == 2.0).then_some(())
    });

    caller.reinvite("10.2.0.10:4002".parse().expect("an address"), Direction::Both);
    let again = phone.next();
    assert!(again.starts_with(&to_it("INVITE")), "{again}");
    phone.answer(&again, SDP);
    caller.answered();
    let ack = phone.next();
    assert!(ack.starts_with(&to_it("ACK")), "{ack}");

    caller.bye();
    let bye = phone.next();
    assert!(bye.starts_with(&to_it("BYE")), "{bye}");
    assert!(cseq(&again).0 > cseq(&invite).0 && cseq(&bye).0 > cseq(&again).0, "{bye}");
    phone.answer(&bye, "");
    // The new node may take over the call before it learns that the phone's flow was on the dead
    // node. Then it tries that flow first, which also counts as a rebind.
    let rebound = sum(&shared, "sbc_legs_rebound_total");
    assert!([1.0, 2.0].contains(&rebound), "{rebound}");
    let cdrs =
        wait_for("the call's record", LONG, || Some(cdrs(&shared)).filter(|c| !c.is_empty()));
    assert_eq!(cdrs.len(), 1, "{cdrs:?}");
    let cdr = &cdrs[0];
    assert_eq!((&cdr["status"], &cdr["ended_by"]), (&200.into(), &"caller".into()), "{cdr}");
    assert!(cdr["answered"].is_string() && cdr["b"].is_object(), "{cdr}");
}

#[test]
fn a_call_over_a_dead_connection_goes_on_when_its_phone_registers_again() {
    if can_make_namespaces("calls over connections") {
        goes_on_when_its_phone_registers_again(Over::Tcp);
    }
}

#[test]
fn a_call_over_a_dead_tls_connection_goes_on_when_its_phone_registers_again() {
    if can_make_namespaces("calls over TLS") {
        goes_on_when_its_phone_registers_again(Over::Tls);
    }
}

#[test]
fn a_call_over_a_dead_websocket_goes_on_when_its_phone_registers_again() {
    if can_make_namespaces("calls over WebSocket") {
        goes_on_when_its_phone_registers_again(Over::Ws);
    }
}

#[test]
fn a_call_over_a_dead_secure_websocket_goes_on_when_its_phone_registers_again() {
    if can_make_namespaces("calls over secure WebSocket") {
        goes_on_when_its_phone_registers_again(Over::Wss);
    }
}

/// The caller hangs up while the phone has no connection: the phone gets its
/// BYE when it registers again.
fn gets_its_bye_when_it_comes_back(over: Over) {
    let (shared, mut caller) = orphaned(over);
    caller.bye();
    wait_for("the call's record", LONG, || (cdrs(&shared).len() == 1).then_some(()));
    let mut phone = Phone::register_over(&shared, "10.1.0.13", over, 2);
    let bye = phone.next();
    assert!(bye.starts_with(&format!("BYE {} SIP/2.0", over.contact())), "{bye}");
    phone.answer(&bye, "");
    wait_for("the call to be forgotten", LONG, || (sum(&shared, "sbc_calls") == 0.0).then_some(()));
}

#[test]
fn a_bye_waits_for_the_phone_to_come_back() {
    if can_make_namespaces("a BYE that waits") {
        gets_its_bye_when_it_comes_back(Over::Tcp);
    }
}

#[test]
fn a_bye_waits_for_a_secure_websocket_to_come_back() {
    if can_make_namespaces("a BYE that waits for a browser") {
        gets_its_bye_when_it_comes_back(Over::Wss);
    }
}

/// The maximum number of calls that are made so that each shard gets one.
const CALLS_MAX: usize = 32;

/// A request from the trunk's peer, which does not listen. The tag in `to` identifies its dialog.
fn of_trunk(method: &str, uri: &str, number: usize, to: &str, body: &str) -> String {
    let first =
        Dialog::new(&format!("trunk-{number}"), "sip:peer@10.1.0.10", &format!("p{number}"), uri);
    let via = format!("TCP 10.1.0.10:5060;branch=z9hG4bK{method}{number};rport");
    let head = Dialog { remote: to.to_owned(), seq: 1, ..first }.request(method, &via);
    head.contact("sip:peer@10.1.0.10:5060;transport=tcp").sdp(body)
}

/// Answers a call on the inside; returns its INVITE.
fn taken(inside: &phone::Phone) -> String {
    let (invite, from) = inside.expect("INVITE ", LONG);
    inside.send(from, &response(&invite, "200 OK", "in").contact("sip:in@10.2.0.10:5060").sdp(SDP));
    invite
}

/// Hangs up on the inside on an answered call.
fn hang_up(inside: &phone::Phone, invite: &str, number: usize) {
    let dialog = Dialog { seq: 1, ..Dialog::of_callee(invite, "in") };
    let bye = dialog.request("BYE", &inside.via(&format!("bye{number}")));
    inside.send("10.2.0.11:5060", &bye.end());
}

/// The peer of a trunk loses its connection and opens another one. One OPTIONS on it reaches one
/// shard of the node, and the calls of all shards then use the connection.
#[test]
fn a_trunks_new_connection_is_used_by_the_calls_of_every_shard() {
    if !can_make_namespaces("a trunk that connects again") {
        return;
    }
    // Nothing listens at the address in its Contact.
    let trunks = TRUNKS.replacen("peers = ", "symmetric = true\npeers = ", 1);
    let shared = Shared::new(&trunks);
    let node = shared.node(1);
    let inside = phone::Phone::without_repeats(socket_in(&shared.net.ns("in"), "10.2.0.10:5060"));
    let mut peer = Phone::open(&shared, "10.1.0.11", Over::Tcp);
    let sbc = "sip:1234@10.1.0.11";
    let mut calls = Vec::new();
    let spread = || (0..2).all(|n| node.stat("sbc_calls", &format!("shard=\"{n}\"")) > 0.0);
    while !spread() {
        let number = calls.len();
        assert!(number < CALLS_MAX, "all of one shard");
        peer.send(&of_trunk("INVITE", sbc, number, &format!("<{sbc}>"), SDP));
        calls.push(taken(&inside));
        // The 200 of the call before is repeated if its ACK is late.
        let call_id = format!("trunk-{number}");
        let answer = std::iter::repeat_with(|| peer.next())
            .find(|m| !m.starts_with("SIP/2.0 1") && header(m, "Call-ID") == call_id);
        let answer = answer.expect("an answer");
        assert!(answer.starts_with("SIP/2.0 200 "), "{answer}");
        peer.send(&of_trunk("ACK", contact(&answer), number, header(&answer, "To"), ""));
    }
    drop(peer);
    let mut peer = Phone::open(&shared, "10.1.0.11", Over::Tcp);
    peer.send(&of_trunk("OPTIONS", sbc, CALLS_MAX, &format!("<{sbc}>"), ""));
    let answer = peer.next();
    assert!(answer.starts_with("SIP/2.0 200 "), "{answer}");

    for (number, invite) in calls.iter().enumerate() {
        hang_up(&inside, invite, number);
    }
    let mut ended = BTreeSet::new();
    for _ in &calls {
        let bye = peer.next();
        assert!(bye.starts_with("BYE sip:peer@10.1.0.10:5060;transport=tcp "), "{bye}");
        peer.answer(&bye, "");
        assert!(ended.insert(header(&bye, "Call-ID").to_owned()), "{bye}");
    }
    assert_eq!(ended, (0..calls.len()).map(|n| format!("trunk-{n}")).collect());
    wait_for("all calls to be forgotten", LONG, || {
        (node.stat("sbc_calls", "") == 0.0).then_some(())
    });
    let rebound = node.metric("sbc_legs_rebound_total", "");
    assert_eq!(usize::try_from(rebound).expect("a count"), calls.len());
    assert_eq!(node.wait_cdrs(calls.len()).len(), calls.len());
}
