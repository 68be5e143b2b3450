//! Legs over connections: what happens when the connection is lost, and how they recover.

use super::adopt::lost_call;
use super::basic::*;
use super::users;
use super::world::*;
use crate::contract::{AdoptMode, Input, ReplicatedCall, ShardCore};
use crate::net::{ConnId, Flow, Transport};

/// A connection from B's host.
fn by(conn: u64) -> Flow {
    let port = 40_000 + u16::try_from(conn).unwrap();
    let remote = std::net::SocketAddr::new(Who::B.addr().ip(), port);
    Flow { transport: Transport::Tcp, remote, conn: Some(ConnId(conn)), ..Who::B.flow() }
}

const PHONE: &str = "sip:bob@192.168.1.5:5060;transport=tcp";

/// A call to a phone behind a connection to a node that dies.
fn lost_phone() -> (ReplicatedCall, UpCall) {
    let (mut record, call) = lost_call();
    record.b.dialog.remote = "<sip:bob@example.com>".into();
    record.b.dialog.target = PHONE.into();
    behind_connection(&mut record);
    (record, call)
}

fn behind_connection(record: &mut ReplicatedCall) {
    record.b.transport = Transport::Tcp;
    record.b.next_hop = Some(by(1).remote);
    record.b.connection = true;
}

fn survivor(phones: bool) -> World {
    let mut settings = if phones { users::settings(false) } else { Settings::new() };
    (settings.seed, settings.tcp) = (2, true);
    settings.one.symmetric = phones;
    settings.begin()
}

fn adopt(w: &mut World, record: &ReplicatedCall, mode: AdoptMode) {
    w.input(Input::Adopt { record: Box::new(record.clone()), mode });
}

fn says_by(w: &mut World, conn: u64, text: &str) {
    w.input(Input::Message { flow: by(conn), data: wire_form(text).into() });
}

fn register(w: &mut World, conn: u64, contact: &str) {
    let branch = w.branch();
    let text = format!(
        "REGISTER sip:example.com SIP/2.0
Via: SIP/2.0/TCP 192.168.1.5:5060;branch={branch};rport
Max-Forwards: 70
From: <sip:bob@example.com>;tag=r
To: <sip:bob@example.com>
Call-ID: reg-{conn}
CSeq: 1 REGISTER
Contact: <{contact}>
"
    );
    says_by(w, conn, &text);
    w.expect(Who::B, "200");
}

fn a_hangs_up(w: &mut World, call: &UpCall) {
    w.a_sends(&call.ok, "BYE", 102, "");
    w.expect(Who::A, "200");
}

/// Expects the BYE of a lost leg on this connection, and ends the call.
fn bye_by(w: &mut World, conn: u64) {
    let bye = w.expect(Who::B, "BYE");
    assert_eq!(w.last_conn, Some(ConnId(conn)));
    assert_eq!(bye.to_tag(), Some("bobtag"));
    assert!(bye.cseq().unwrap().number > 1_000, "beyond what the other node may have used");
    w.answer(Who::B, &bye, 200, "", "");
    assert_eq!((w.cdrs.len(), w.core.calls().count()), (1, 0));
}

#[test]
fn a_bye_waits_for_the_phone_to_register_again() {
    let (record, call) = lost_phone();
    let mut w = survivor(true);
    adopt(&mut w, &record, AdoptMode::Address);
    w.ms(3_000);
    a_hangs_up(&mut w, &call);
    assert_eq!(w.cdrs.len(), 1, "for the caller the call is over");
    w.ms(5_000);
    w.nothing(Who::B);
    register(&mut w, 7, PHONE);
    w.ms(1_100);
    bye_by(&mut w, 7);
    assert_eq!(w.core.stats().legs_rebound, 1);
}

#[test]
fn a_bye_waits_as_long_for_a_phone_that_was_lost_long_ago() {
    let (mut record, call) = lost_phone();
    record.a.session_timer = None;
    record.b.session_timer = None;
    let mut w = survivor(true);
    adopt(&mut w, &record, AdoptMode::Address);
    w.ms(600_000);
    a_hangs_up(&mut w, &call);
    w.ms(20_000);
    register(&mut w, 7, PHONE);
    w.ms(1_100);
    bye_by(&mut w, 7);
}

/// No answer to a BYE is awaited longer than timer F.
#[test]
fn a_bye_that_nobody_can_get_is_given_up_after_32_s() {
    let (record, call) = lost_phone();
    let mut w = survivor(true);
    adopt(&mut w, &record, AdoptMode::Address);
    a_hangs_up(&mut w, &call);
    w.ms(20_000);
    assert_eq!(w.core.calls().count(), 1);
    w.ms(15_000);
    w.nothing(Who::B);
    assert_eq!((w.core.calls().count(), w.core.stats().legs_rebound), (0, 0));
    w.assert_clean();
}

#[test]
fn a_phone_is_reinvited_once_it_registers_again() {
    let (record, call) = lost_phone();
    let mut w = survivor(true);
    adopt(&mut w, &record, AdoptMode::Reinvite);
    let to_a = w.expect(Who::A, "INVITE");
    w.answer(Who::A, &to_a, 200, "", &sdp(SDP_A));
    w.expect(Who::A, "ACK");
    w.ms(20_000);
    w.nothing(Who::B);
    // Another device of the same user is not part of the call.
    let elsewhere = Flow { remote: "192.0.2.77:40000".parse().unwrap(), ..by(6) };
    let text = "REGISTER sip:example.com SIP/2.0
Via: SIP/2.0/TCP 10.9.9.9:5060;branch=z9hG4bKother;rport
Max-Forwards: 70
From: <sip:bob@example.com>;tag=r
To: <sip:bob@example.com>
Call-ID: other
CSeq: 1 REGISTER
Contact: <sip:bob@192.0.2.77:5060;transport=tcp>
";
    w.only_conn = Some(ConnId(7));
    w.input(Input::Message { flow: elsewhere, data: wire_form(text).into() });
    w.ms(9_000);
    w.nothing(Who::B);
    // The same device has another contact now, as if a NAT had given it another port.
    register(&mut w, 7, "sip:bob@192.168.1.5:49200;transport=tcp");
    w.until(Who::B);
    let to_b = w.expect(Who::B, &format!("INVITE {PHONE}"));
    assert_eq!(w.last_conn, Some(ConnId(7)));
    assert!(to_b.via().unwrap().transport.eq_ignore_ascii_case("TCP"));
    w.answer(Who::B, &to_b, 200, "", &sdp(SDP_B));
    w.expect(Who::B, "ACK");
    assert_eq!((w.core.stats().legs_moved, w.core.stats().legs_rebound), (2, 1));
    assert!(w.records.last().unwrap().b.connection);
    a_hangs_up(&mut w, &call);
    bye_by(&mut w, 7);
}

/// RFC 3261 §12.2: the peer's own in-dialog request shows how to reach it, even if its Contact
/// would normally be used.
#[test]
fn a_request_in_the_dialog_by_a_new_connection_shows_the_way() {
    for phones in [false, true] {
        let (mut record, call) = lost_phone();
        if !phones {
            record.b.dialog.target = "sip:peer@192.0.2.1:5060;transport=tcp".into();
        }
        let mut w = survivor(phones);
        adopt(&mut w, &record, AdoptMode::Address);
        let info = b_request(&mut w, &call.invite, "bobtag", "INFO", 1, "");
        says_by(&mut w, 9, &info);
        let passed = w.expect(Who::A, "INFO");
        w.answer(Who::A, &passed, 200, "", "");
        w.expect(Who::B, "200");
        assert_eq!(w.core.stats().legs_rebound, 1, "phones: {phones}");
        w.only_conn = Some(ConnId(9));
        a_hangs_up(&mut w, &call);
        bye_by(&mut w, 9);
        w.assert_clean();
    }
}

#[test]
fn a_late_copy_from_the_former_node_is_refused_and_a_repetition_by_the_peer_is_not() {
    for is_passed_on in [true, false] {
        let (record, call) = lost_phone();
        let mut w = survivor(true);
        adopt(&mut w, &record, AdoptMode::Address);
        let info = b_request(&mut w, &call.invite, "bobtag", "INFO", 1, "");
        says_by(&mut w, 9, &info);
        let passed = w.expect(Who::A, "INFO");
        w.answer(Who::A, &passed, 200, "", "");
        w.expect(Who::B, "200");
        w.ms(3_000);
        if is_passed_on {
            w.input(Input::Here { flow: by(1), data: wire_form(&info).into() });
            w.expect(Who::B, "500");
            w.nothing(Who::A);
        } else {
            says_by(&mut w, 10, &info);
            w.expect(Who::A, "INFO");
        }
    }
}

#[test]
fn a_late_copy_of_a_request_that_an_earlier_node_has_answered_is_refused() {
    let (mut record, call) = lost_phone();
    record.b.dialog.remote_seq = Some(1);
    let mut w = survivor(true);
    adopt(&mut w, &record, AdoptMode::Address);
    let info = b_request(&mut w, &call.invite, "bobtag", "INFO", 1, "");
    w.input(Input::Here { flow: Flow { conn: None, ..by(1) }, data: wire_form(&info).into() });
    w.expect(Who::B, "500");
    w.nothing(Who::A);
}

/// The peer of this trunk only opens connections itself. Any request by a new one is enough.
#[test]
fn a_trunk_that_connects_again_gets_what_waited() {
    let (record, call) = lost_phone();
    let mut w = survivor(false);
    w.only_conn = Some(ConnId(9));
    adopt(&mut w, &record, AdoptMode::Address);
    a_hangs_up(&mut w, &call);
    w.ms(2_000);
    w.nothing(Who::B);
    options(&mut w, 9);
    w.until(Who::B);
    w.all(Who::B);
    w.ms(1_100);
    let bye = w.seen[&Who::B].iter().filter(|m| m.starts_with(b"BYE ")).count();
    assert_eq!((bye, w.core.stats().legs_rebound), (1, 1));
}

/// A node's own request comes as [`Input::Here`] too, if no other node has its call.
#[test]
fn a_lost_leg_takes_the_connection_of_an_earlier_request_only_if_it_is_at_this_node() {
    let (record, call) = lost_phone();
    for (conn, rebound) in [(1, 1), (ConnId::REMOTE | 1, 0)] {
        let mut w = survivor(false);
        let bye = b_request(&mut w, &call.invite, "bobtag", "BYE", 1, "");
        let flow = Flow { conn: Some(ConnId(conn)), ..by(1) };
        w.input(Input::Here { flow, data: wire_form(&bye).into() });
        w.expect(Who::B, "481");
        adopt(&mut w, &record, AdoptMode::Address);
        w.ms(2_000);
        assert_eq!(w.core.stats().legs_rebound, rebound);
    }
}

/// The connection breaks, but the node lives. Requests of the other side fail, and the
/// call goes on.
#[test]
fn a_broken_connection_ends_no_call() {
    let (record, call) = lost_phone();
    let mut w = survivor(true);
    adopt(&mut w, &record, AdoptMode::Address);
    register(&mut w, 7, PHONE);
    w.ms(8_100);
    assert_eq!(w.core.stats().legs_rebound, 1);
    // The connection is lost without a close.
    w.only_conn = Some(ConnId(8));
    let held = sdp(SDP_A).replace("sendrecv", "sendonly");
    let held = if held == sdp(SDP_A) { format!("{held}a=sendonly\n") } else { held };
    w.a_sends(&call.ok, "INVITE", 102, &held);
    w.expect(Who::A, "503");
    assert_eq!((w.core.calls().count(), w.cdrs.len()), (1, 0));
    register(&mut w, 8, PHONE);
    w.ms(8_100);
    w.a_sends(&call.ok, "INVITE", 103, &held);
    let passed = w.expect(Who::B, "INVITE");
    assert_eq!(w.last_conn, Some(ConnId(8)));
    w.answer(Who::B, &passed, 488, "", "");
    assert_eq!(w.core.stats().legs_rebound, 2);
}

/// An OPTIONS from B's host by a connection shows that the peer is there.
fn options(w: &mut World, conn: u64) {
    let branch = w.branch();
    let options = format!(
        "OPTIONS sip:sbc SIP/2.0
Via: SIP/2.0/TCP 192.0.2.1:5060;branch={branch};rport
Max-Forwards: 70
From: <sip:peer@192.0.2.1>;tag=o
To: <sip:sbc>
Call-ID: options-{conn}
CSeq: 1 OPTIONS
"
    );
    says_by(w, conn, &options);
}

/// Two shards of a node. The first has a call with a trunk whose peer only opens
/// connections itself.
fn two_shards(record: &ReplicatedCall) -> [World; 2] {
    let mut shards = [survivor(false), survivor(false)];
    for (place, w) in (0..).zip(&mut shards) {
        w.core.set_shard_index(place, 2);
        w.only_conn = Some(ConnId(9));
    }
    adopt(&mut shards[0], record, AdoptMode::Address);
    shards
}

/// Delivers the messages of one shard to the other.
fn hand_over(shards: &mut [World; 2], from: usize) -> Vec<Input> {
    let to = 1 - from;
    let mut all = Vec::new();
    for (shard, input) in std::mem::take(&mut shards[from].shards) {
        assert_eq!(usize::try_from(shard), Ok(to));
        all.push(input);
    }
    all
}

#[test]
fn a_trunk_that_connects_again_is_found_by_all_shards() {
    let (record, call) = lost_phone();
    let mut shards = two_shards(&record);
    a_hangs_up(&mut shards[0], &call);
    // The peer is not connected yet. The other shard is asked once a second and has no answer.
    for second in 0..3 {
        shards[0].ms(if second == 0 { 0 } else { 1_000 });
        let asked = hand_over(&mut shards, 0);
        assert_eq!(asked.len(), 1, "{asked:?}");
        for input in asked {
            let Input::FindPeer { from: 0, interface: OUTSIDE, host } = input else { panic!() };
            assert_eq!(host, Who::B.addr().ip());
            shards[1].input(input);
        }
        assert!(hand_over(&mut shards, 1).is_empty());
    }
    // Only the other shard receives the peer's request.
    options(&mut shards[1], 9);
    shards[1].expect(Who::B, "200");
    assert!(hand_over(&mut shards, 1).is_empty(), "nobody has asked");
    shards[0].ms(1_000);
    for input in hand_over(&mut shards, 0) {
        shards[1].input(input);
    }
    let delivered = hand_over(&mut shards, 1);
    assert!(matches!(*delivered, [Input::PeerFound { flow }] if flow == by(9)), "{delivered:?}");
    for input in delivered {
        shards[0].input(input);
    }
    bye_by(&mut shards[0], 9);
    assert_eq!(shards[0].core.stats().legs_rebound, 1);
    shards[0].assert_clean();
}

/// The request is sent again when its connection is closed, and fails when its time is up.
#[test]
fn a_request_that_fails_on_the_former_connection_leaves_the_leg_its_new_one() {
    for is_closed in [true, false] {
        let (record, call) = lost_phone();
        let mut w = survivor(true);
        adopt(&mut w, &record, AdoptMode::Address);
        let comes_by = |w: &mut World, conn: u64, seq: u32| {
            let info = b_request(w, &call.invite, "bobtag", "INFO", seq, "");
            says_by(w, conn, &info);
            let passed = w.expect(Who::A, "INFO");
            w.answer(Who::A, &passed, 200, "", "");
            w.expect(Who::B, "200");
        };
        comes_by(&mut w, 7, 1);
        w.a_sends(&call.ok, "INFO", 102, "");
        w.expect(Who::B, "INFO");
        comes_by(&mut w, 9, 2);
        match is_closed {
            true => {
                w.input(Input::ConnClosed { flow: by(7) });
                let again = w.expect(Who::B, "INFO");
                assert_eq!(w.last_conn, Some(ConnId(9)));
                w.answer(Who::B, &again, 200, "", "");
            }
            false => w.ms(33_000),
        }
        w.all(Who::A);
        w.a_sends(&call.ok, "BYE", 103, "");
        w.expect(Who::A, "200");
        bye_by(&mut w, 9);
    }
}

#[test]
fn a_bye_that_fails_at_the_contact_is_sent_by_the_connection_that_was_found_meanwhile() {
    let (mut record, call) = lost_phone();
    record.b.dialog.target = format!("sip:peer@{};transport=tcp", by(2).remote).into();
    let mut shards = two_shards(&record);
    options(&mut shards[1], 9);
    shards[0].only_conn = None;
    shards[0].ms(0);
    a_hangs_up(&mut shards[0], &call);
    shards[0].expect(Who::B, "BYE");
    assert_eq!(shards[0].last_conn, None, "the SBC opens a connection to the Contact");
    for from in [0, 1] {
        for input in hand_over(&mut shards, from) {
            shards[1 - from].input(input);
        }
    }
    shards[0].input(Input::ConnClosed { flow: by(2) });
    bye_by(&mut shards[0], 9);
    assert_eq!(shards[0].core.stats().legs_rebound, 1);
}

/// A shard does not report a connection that has been closed since.
#[test]
fn a_closed_connection_of_a_trunk_is_not_reported() {
    let (record, call) = lost_phone();
    let mut shards = two_shards(&record);
    options(&mut shards[1], 9);
    shards[1].expect(Who::B, "200");
    shards[1].input(Input::ConnClosed { flow: by(9) });
    a_hangs_up(&mut shards[0], &call);
    let asked = hand_over(&mut shards, 0);
    assert_eq!(asked.len(), 1, "{asked:?}");
    for input in asked {
        shards[1].input(input);
    }
    assert!(hand_over(&mut shards, 1).is_empty());
    // A shard that does not know of the close yet still reports the connection.
    shards[0].input(Input::ConnClosed { flow: by(9) });
    shards[0].input(Input::PeerFound { flow: by(9) });
    assert_eq!(shards[0].core.stats().legs_rebound, 0);
    shards[0].input(Input::PeerFound { flow: by(8) });
    assert_eq!(shards[0].core.stats().legs_rebound, 1);
}

#[test]
fn a_lost_leg_takes_no_connection_at_the_address_of_another_group() {
    let (record, call) = lost_phone();
    for (group, rebound) in [(0, 1), (2, 0)] {
        let mut settings = Settings::new();
        (settings.seed, settings.tcp, settings.second_group) = (2, true, true);
        let mut w = settings.begin();
        w.core.set_shard_index(0, 2);
        w.only_conn = Some(ConnId(9));
        adopt(&mut w, &record, AdoptMode::Address);
        a_hangs_up(&mut w, &call);
        let mut flow = by(9);
        if group == 2 {
            flow.local.set_ip(next(flow.local.ip()));
        }
        w.input(Input::PeerFound { flow });
        assert_eq!(w.core.stats().legs_rebound, rebound, "group {group}");
    }
}

#[test]
fn a_bye_is_given_up_if_the_registrar_keeps_naming_a_connection_that_fails() {
    let (record, call) = lost_phone();
    let mut w = survivor(true);
    adopt(&mut w, &record, AdoptMode::Address);
    register(&mut w, 7, PHONE);
    w.only_conn = Some(ConnId(8));
    a_hangs_up(&mut w, &call);
    w.ms(40_000);
    assert_eq!((w.cdrs.len(), w.core.calls().count()), (1, 0));
    assert!((2..=32).contains(&w.core.stats().legs_rebound), "once for each search");
}
