//! Subscriptions follow their phones to other connections, NAT ports and nodes, and most refreshes need
//! no replicated write. C is carol's phone, behind NAT.

use std::sync::Arc;

use super::presence::{exchange, has, notified, office};
use super::presence_limits::replicate;
use super::world::*;
use crate::contract::{Input, ShardCore};
use crate::net::{ConnId, Flow, Transport};
use crate::presence::{Mwi, Policy, PresenceUpdate, Value};
use crate::sip::{HeaderName, Message};

/// A phone of carol, by its flow and the address in its Contact.
#[derive(Clone, Copy)]
struct Phone {
    flow: Flow,
    address: &'static str,
}

impl Phone {
    fn udp(port: u16) -> Phone {
        let mut flow = Who::C.flow();
        flow.remote.set_port(port);
        Phone { flow, address: "192.168.1.5:5060" }
    }

    fn tcp(port: u16) -> Phone {
        let phone = Phone::udp(port);
        let conn = Some(ConnId(port.into()));
        Phone { flow: Flow { transport: Transport::Tcp, conn, ..phone.flow }, ..phone }
    }

    fn sends(self, w: &mut World, method: &str, to: &str, dialog: (&str, u32), rest: &str) {
        let (call_id, seq) = dialog;
        let (branch, address) = (w.branch(), self.address);
        let transport = if self.flow.conn.is_some() { "TCP" } else { "UDP" };
        let text = format!(
            "{method} sip:carol@example.com SIP/2.0
Via: SIP/2.0/{transport} {address};branch={branch};rport
Max-Forwards: 70
From: <sip:carol@example.com>;tag=caroltag
To: {to}
Call-ID: {call_id}
CSeq: {seq} {method}
Contact: <sip:carol@{address}>
{rest}"
        );
        w.input(Input::Message { flow: self.flow, data: wire_form(&text).into() });
    }

    fn registers(self, w: &mut World, call_id: &str, seq: u32) {
        self.sends(w, "REGISTER", "<sip:carol@example.com>", (call_id, seq), "");
        w.expect(Who::C, "200");
    }

    /// Subscribes to carol's mailbox, or refreshes the subscription that `ok` has made.
    fn subscribes(self, w: &mut World, ok: Option<&Message>, seq: u32) -> Message {
        let to = ok.and_then(|ok| ok.header(HeaderName::To)).unwrap_or("<sip:carol@example.com>");
        self.sends(w, "SUBSCRIBE", to, ("mwi", seq), WATCH);
        let ok = w.expect(Who::C, "200");
        self.is_notified(w);
        ok
    }

    /// The next NOTIFY in the subscription, which has to come by this phone's flow.
    fn is_notified(self, w: &mut World) -> (Message, String) {
        loop {
            w.until(Who::C);
            let notify = w.expect(Who::C, "NOTIFY");
            assert_eq!((w.sent_to, w.last_conn), (Some(self.flow.remote), self.flow.conn));
            let ok = wire_form(&response_text(Who::C, &notify, 200, "t", ""));
            w.input(Input::Message { flow: self.flow, data: ok.into() });
            if notify.call_id() == Ok("mwi") {
                let body = String::from_utf8(notify.body().to_vec()).unwrap();
                return (notify, body);
            }
        }
    }
}

const WATCH: &str = "Event: message-summary\nExpires: 600\n";

fn settings(replicated: bool) -> Settings {
    let mut settings = office(Policy { replicated, ..Policy::default() });
    settings.tcp = true;
    settings.one.symmetric = true;
    let registrar = settings.registrar.as_mut().unwrap();
    let mut policy = (*registrar.policy).clone();
    policy.keepalive = None;
    registrar.policy = Arc::new(policy);
    settings
}

fn node(number: u8) -> World {
    Settings { node: Some(number.into()), seed: number, ..settings(true) }.begin()
}

fn messages_wait(w: &mut World, new: u32) {
    let update = Box::new(PresenceUpdate::Mwi(Mwi { new, old: 0 }));
    w.input(Input::PresenceUpdate { aor: "carol@example.com".into(), update });
}

#[test]
fn a_subscription_follows_its_phone_to_a_new_flow() {
    let port_in_contact = |phone| Phone { address: "192.168.1.5:51000", ..phone };
    for (before, after) in [
        (Phone::udp(40_000), Phone::udp(40_001)),
        (Phone::tcp(40_000), Phone::tcp(40_001)),
        (Phone::udp(40_000), Phone::tcp(40_001)),
        (Phone::tcp(40_000), port_in_contact(Phone::tcp(40_001))),
    ] {
        let mut w = settings(false).begin();
        before.registers(&mut w, "reg", 1);
        before.subscribes(&mut w, None, 1);
        w.input(Input::ConnClosed { flow: before.flow });
        after.registers(&mut w, "reg", 2);
        after.is_notified(&mut w);
        messages_wait(&mut w, 1);
        has(&after.is_notified(&mut w).1, &["Messages-Waiting: yes"]);

        // A plain refresh of the registration causes nothing.
        after.registers(&mut w, "reg", 3);
        w.ms(1_000);
        w.nothing(Who::C);
    }
}

#[test]
fn a_phone_that_was_away_gets_the_changes_that_it_missed() {
    for at in [Phone::udp, Phone::tcp] {
        let mut w = settings(false).begin();
        at(40_000).registers(&mut w, "reg", 1);
        at(40_000).subscribes(&mut w, None, 1);
        w.input(Input::ConnClosed { flow: at(40_000).flow });
        w.only_conn = Some(ConnId(40_001));
        messages_wait(&mut w, 2);
        w.ms(100_000);
        w.forget(Who::C);
        messages_wait(&mut w, 3);
        w.ms(100_000);
        assert!(w.all(Who::C).iter().all(|m| m.call_id() != Ok("mwi")), "no further tries");
        assert_eq!(w.core.presence_stats().subscriptions_lost, 1);
        at(40_001).registers(&mut w, "reg", 2);
        has(&at(40_001).is_notified(&mut w).1, &["Voice-Message: 3/0"]);
    }
}

#[test]
fn a_phone_that_never_returns_leaves_nothing_behind() {
    let mut w = settings(false).begin();
    Phone::tcp(40_000).subscribes(&mut w, None, 1);
    w.only_conn = Some(ConnId(1));
    messages_wait(&mut w, 1);
    w.ms(599_000);
    assert_eq!(w.core.presence_stats().subscriptions, 1);
    w.ms(1_000);
    assert_eq!(w.core.presence_stats().subscriptions, 0);
    w.nothing(Who::C);
}

#[test]
fn another_phone_of_the_user_behind_the_same_nat_does_not_get_the_subscription() {
    for address in ["192.168.1.6:5060", "192.168.1.5:5062"] {
        let mut w = settings(false).begin();
        let first = Phone::udp(40_000);
        first.registers(&mut w, "first", 1);
        let ok = first.subscribes(&mut w, None, 1);
        Phone { address, ..Phone::udp(40_001) }.registers(&mut w, "second", 1);
        w.ms(1_000);
        w.nothing(Who::C);

        // Nor does that phone's REGISTER undo a move by a refresh.
        Phone::udp(40_002).subscribes(&mut w, Some(&ok), 2);
        Phone { address, ..Phone::udp(40_003) }.registers(&mut w, "second", 2);
        w.ms(1_000);
        w.nothing(Who::C);
    }
}

#[test]
fn a_subscription_on_another_shard_than_its_subscriber_follows() {
    let mut shards: [World; 7] = settings(false).shards();
    let owner = |shards: &[World], aor| shards.iter().position(|w| w.core.owns_aor(aor)).unwrap();
    let (bob, carol) = (owner(&shards, "bob@example.com"), owner(&shards, "carol@example.com"));
    assert_ne!(bob, carol);
    let subscribe = "SUBSCRIBE sip:bob@example.com SIP/2.0
Via: SIP/2.0/UDP 192.168.1.5:5060;branch=z9hG4bKblf;rport
From: <sip:carol@example.com>;tag=caroltag
To: <sip:bob@example.com>
Call-ID: mwi
CSeq: 1 SUBSCRIBE
Contact: <sip:carol@192.168.1.5:5060>
Event: dialog
";
    shards[bob].says(Who::C, subscribe);
    shards[bob].expect(Who::C, "200");
    notified(&mut shards[bob], Who::C);
    Phone::udp(40_001).registers(&mut shards[carol], "reg", 1);
    exchange(&mut shards);
    has(&Phone::udp(40_001).is_notified(&mut shards[bob]).1, &["entity=\"sip:bob@example.com\""]);
}

#[test]
fn the_node_at_which_the_phone_registers_takes_its_subscription_over() {
    for has_died in [false, true] {
        let (mut first, mut second) = (node(1), node(2));
        Phone::tcp(40_000).subscribes(&mut first, None, 1);
        replicate(&mut first, &mut second, has_died);
        second.ms(5_000);
        second.nothing(Who::C);

        // The id of a connection means nothing on another node, even if all else is equal.
        Phone::tcp(40_000).registers(&mut second, "reg", 1);
        let (notify, _) = Phone::tcp(40_000).is_notified(&mut second);
        assert!(notify.cseq().unwrap().number > 1);
        replicate(&mut second, &mut first, false);
        assert_eq!(first.core.presence_stats().subscriptions, 0);
        assert_eq!(second.core.presence_stats().subscriptions, 1);
    }
}

#[test]
fn the_former_row_does_not_undo_a_takeover() {
    let (mut first, mut second) = (node(1), node(2));
    Phone::tcp(40_000).subscribes(&mut first, None, 1);
    let rows = first.rows.clone();
    replicate(&mut first, &mut second, false);
    Phone::tcp(40_001).registers(&mut second, "reg", 1);
    first.rows.clone_from(&rows);
    replicate(&mut first, &mut second, false);
    Phone::tcp(40_001).is_notified(&mut second);
    first.rows = rows;
    replicate(&mut first, &mut second, false);
    assert_eq!(second.core.presence_stats().subscriptions, 1);
}

#[test]
fn of_two_nodes_that_take_a_subscription_at_once_the_last_writer_keeps_it() {
    let (mut dead, mut successor, mut third) = (node(1), node(2), node(3));
    let phone = Phone::udp(40_000);
    let ok = phone.subscribes(&mut dead, None, 1);
    let rows = dead.rows.clone();
    replicate(&mut dead, &mut third, false);
    dead.rows = rows;
    replicate(&mut dead, &mut successor, true);
    let (of_successor, _) = phone.is_notified(&mut successor);
    // The phone refreshes at a node that does not have the successor's row yet.
    phone.subscribes(&mut third, Some(&ok), 2);
    let Value::Watcher { held: Some(held), .. } = third.rows[0].value.clone() else { panic!() };
    replicate(&mut successor, &mut third, false);
    replicate(&mut third, &mut successor, false);
    for _ in 0..2 {
        let update = Box::new(PresenceUpdate::Stored(held.clone()));
        third.input(Input::PresenceUpdate { aor: "carol@example.com".into(), update });
    }
    assert_eq!([&successor, &third].map(|w| w.core.presence_stats().subscriptions), [0, 1]);
    let (notify, _) = phone.is_notified(&mut third);
    assert!(notify.cseq().unwrap().number > of_successor.cseq().unwrap().number);
    messages_wait(&mut third, 4);
    has(&phone.is_notified(&mut third).1, &["4/0"]);
    assert!(third.rows.iter().all(|row| !matches!(row.value, Value::Watcher { .. })));
}

#[test]
fn the_successor_finds_a_phone_that_has_registered_before_it_learned_of_the_subscription() {
    let (mut first, mut second) = (node(1), node(2));
    Phone::tcp(40_000).subscribes(&mut first, None, 1);
    Phone::tcp(40_001).registers(&mut second, "reg", 1);
    second.ms(1_000);
    replicate(&mut first, &mut second, true);
    Phone::tcp(40_001).is_notified(&mut second);
}

#[test]
fn one_refresh_in_eight_is_written_unless_the_phone_moves_or_a_write_fails() {
    let mut w = node(1);
    let phone = Phone::udp(40_000);
    let ok = phone.subscribes(&mut w, None, 1);
    assert_eq!(w.rows.len(), 1);
    for seq in 2..18 {
        w.ms(590_000);
        phone.subscribes(&mut w, Some(&ok), seq);
    }
    assert_eq!(w.rows.len(), 3);
    Phone::udp(40_001).subscribes(&mut w, Some(&ok), 18);
    assert_eq!(w.rows.len(), 4);
    let update = Box::new(PresenceUpdate::Unstored { tag: ok.to_tag().unwrap().into() });
    w.input(Input::PresenceUpdate { aor: "carol@example.com".into(), update });
    Phone::udp(40_001).subscribes(&mut w, Some(&ok), 19);
    assert_eq!(w.rows.len(), 5);

    // The successor grants no more than the phone has asked for, although the row lasts longer.
    let mut successor = node(2);
    successor.advance(w.now - w.t0);
    w.rows.drain(..4);
    replicate(&mut w, &mut successor, true);
    let (notify, _) = Phone::udp(40_001).is_notified(&mut successor);
    assert_eq!(notify.header(HeaderName::SubscriptionState), Some("active;expires=599"));

    // The end is always written.
    w.ms(640_000);
    assert!(matches!(w.rows[0].value, Value::Watcher { held: None, .. }));
}

#[test]
fn the_subscriptions_of_a_dead_node_are_announced_gradually_but_changes_at_once() {
    let mut first = node(1);
    Phone::udp(40_000).subscribes(&mut first, None, 1);
    let row = first.rows.pop().unwrap();
    for n in 0..10_000 {
        let mut row = row.clone();
        let Value::Watcher { tag, held: Some(held) } = &mut row.value else { panic!("{row:?}") };
        *tag = format!("{}{n:04}", &tag[..tag.len() - 4]).into();
        held.dialog.local_tag = tag.clone();
        row.aor = format!("user{n}@example.com").into();
        first.rows.push(row);
    }
    first.rows.push(row);
    let mut successor = node(2);
    replicate(&mut first, &mut successor, true);
    assert_eq!(successor.core.presence_stats().subscriptions, 10_001);
    messages_wait(&mut successor, 4);
    successor.ms(1_100);
    let notifies = successor.all(Who::C);
    assert!((150..250).contains(&notifies.len()), "{}", notifies.len());
    assert!(notifies.iter().any(|notify| notify.body().ends_with(b"4/0 (0/0)\r\n")));
}
