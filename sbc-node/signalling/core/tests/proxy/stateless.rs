//! Stateless routes: RFC 3261 §16.11.

use sbc_core::contract::ShardCore;
use sbc_core::net::{Target, Transport};
use sbc_core::routing::Strategy;

use crate::text::Text;
use crate::world::{CARRIER, World, connected, invite, peer};

fn world() -> World {
    World::with(|setup| setup.options().stateless = true)
}

#[test]
fn every_message_passes_and_nothing_is_kept() {
    let mut w = world();
    let sent = w.send(CARRIER, &invite()).one("INVITE>app1");
    assert_eq!(w.send(CARRIER, &invite()).one("INVITE>app1").text().0, sent.text().0);
    w.reply(&sent, 100).is("100>carrier");
    let cancel = w.send(CARRIER, &invite().cancel()).one("CANCEL>app1");
    w.reply(&cancel, 200).is("200>carrier");
    let failure = w.reply(&sent, 503).one("503>carrier");
    let ack = w.send(CARRIER, &invite().ack(&failure)).one("ACK>app1");
    assert_eq!([cancel.branch(), ack.branch()], [sent.branch(); 2]);
    let (caller, callee) = w.call(CARRIER, &invite().numbered(1));
    w.in_dialog(&caller, "ACK", 1).is("ACK>app1");
    let bye = w.in_dialog(&callee, "BYE", 1).one("BYE>carrier");
    w.reply(&bye, 200).is("200>app1");
    assert!(w.core.is_idle());
    assert_eq!(w.core.stats().proxy.stateful_requests, 0);
}

#[test]
fn requests_without_a_magic_cookie_get_branches_of_their_own() {
    let mut w = world();
    let text = invite().replace(";branch=z9hG4bK1", "");
    let first = w.send(CARRIER, &text).one("INVITE>app1");
    assert_eq!(w.send(CARRIER, &text.cancel()).one("CANCEL>app1").branch(), first.branch());
    for other in
        [text.to("sip:carol@example.com"), text.with("CSeq: 2 INVITE"), text.with("Call-ID: c")]
    {
        assert_ne!(w.send(CARRIER, &other).one("INVITE>app1").branch(), first.branch());
    }
}

#[test]
fn a_cancel_follows_its_invite_also_when_the_target_is_at_its_limit() {
    let mut w = World::with(|setup| {
        setup.options().stateless = true;
        setup.routing.groups[0].strategy = Strategy::CallId;
        for name in ["app1", "app2", "app3"] {
            setup.trunk(name).limits.max_cps = Some(1.0);
        }
    });
    let mut targets = Vec::new();
    for n in 0..30 {
        let text = invite().numbered(n);
        let sent = w.send(CARRIER, &text).0.remove(0);
        if sent.status() != Some(503) {
            assert_eq!(w.send(CARRIER, &text.cancel()).0[0].flow, sent.flow);
            targets.push(sent.flow);
        }
    }
    assert_eq!(targets.len(), 3);
}

#[test]
fn rfc3261_16_1_a_request_between_udp_and_a_connection_gets_transactions() {
    let mut w = world();
    let flow = connected(CARRIER, Transport::Tcp);
    let sent = w.send(flow, &Text::request("INVITE", flow)).one("INVITE>app1");
    w.wait_ms(600).is("100>carrier INVITE>app1");
    w.reply(&sent, 503).is("ACK>app1 500>carrier");
    w.reload(|setup| setup.trunk("app1").peers = vec![peer("10.0.0.1", Transport::Tcp)]);
    w.send(CARRIER, &invite()).is("INVITE>app1");
    w.send(CARRIER, &invite()).is("");
}

#[test]
fn a_name_needs_no_transaction() {
    let mut w = world();
    w.reload(|setup| setup.trunk("app1").peers = vec![peer("pool.example", Transport::Udp)]);
    let pool = ["10.1.0.1:5060", "10.1.0.2:5060"];
    let pool = pool.map(|addr| Target::new(Transport::Udp, addr.parse().expect("an address")));
    w.names.insert("pool.example", Ok(pool.into()));
    w.send(CARRIER, &invite()).is("INVITE>10.1.0.1");
    assert!(w.core.is_idle());
}

#[test]
fn an_invite_with_the_same_branch_from_another_caller_is_no_retransmission() {
    let mut w = World::with(|setup| {
        setup.options().stateless = true;
        setup.trunk("carrier").limits.max_cps = Some(1.0);
    });
    w.send(CARRIER, &invite()).is("INVITE>app1");
    let other = invite().without("From").with("From: <sip:other@example.com>;tag=o");
    w.send(CARRIER, &other).is("503>carrier");
}

#[test]
fn a_retransmission_is_not_counted_as_a_new_call() {
    let mut w = World::with(|setup| {
        setup.options().stateless = true;
        setup.trunk("carrier").limits.max_cps = Some(1.0);
        setup.trunk("app1").limits.max_cps = Some(1.0);
    });
    for _ in 0..7 {
        w.send(CARRIER, &invite()).is("INVITE>app1");
    }
    w.send(CARRIER, &invite()).is("503>carrier");
}
