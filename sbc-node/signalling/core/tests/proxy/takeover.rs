//! Another node with the same key continues ringing and answered calls.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use sbc_core::contract::ProxyKey;
use sbc_core::elsewhere::Elsewhere;
use sbc_core::net::{Host, Transport};
use sbc_core::servers::Server;
use sbc_core::sip::HeaderName;

use crate::text::{Dialog, Text};
use crate::world::{APP1, CARRIER, PHONE, World, connected, invite};

#[test]
fn a_ringing_call_is_answered_and_ended_through_further_nodes() {
    let mut w = World::new();
    let sent = w.send(CARRIER, &invite()).one("INVITE>app1");
    w.take_over();
    w.reply(&sent, 180).is("180>carrier");
    let ok = w.reply(&sent, 200).one("200>carrier");
    w.in_dialog(&Dialog::of_caller(&ok, CARRIER), "ACK", 1).is("ACK>app1");
    w.reload(|setup| setup.routing.trunks.reverse());
    w.take_over();
    let bye = w.in_dialog(&Dialog::of_callee(&sent, APP1), "BYE", 1).one("BYE>carrier");
    w.take_over();
    w.reply(&bye, 200).is("200>app1");
}

#[test]
fn a_repeated_invite_is_a_retransmission_for_its_target() {
    let mut w = World::new();
    let sent = w.send(CARRIER, &invite()).one("INVITE>app1");
    w.take_over();
    assert_eq!(w.send(CARRIER, &invite()).one("INVITE>app1").text().0, sent.text().0);
}

#[test]
fn a_cancel_and_the_ack_of_a_failure_find_the_target_that_rings() {
    let mut w = World::new();
    let first = w.send(CARRIER, &invite()).one("INVITE>app1");
    let second = w.reply(&first, 500).one("ACK>app1 INVITE>app2");
    w.reply(&second, 180).is("180>carrier");
    w.take_over();
    let step =
        w.send(CARRIER, &invite().cancel()).is("200>carrier CANCEL>app1 CANCEL>app2 CANCEL>app3");
    assert_eq!(step[2].branch(), second.branch());
    w.reply(&step[1], 481).is("");
    w.reply(&step[3], 481).is("");
    w.wait_ms(600).is("CANCEL>app2");
    w.reply(&step[2], 200).is("");
    let failure = w.reply(&second, 487).one("487>carrier");
    let acks = w.send(CARRIER, &invite().ack(&failure)).is("ACK>app1 ACK>app2 ACK>app3");
    assert_eq!(acks[1].branch(), second.branch());
}

#[test]
fn a_cancel_also_finds_a_target_that_would_get_no_new_call() {
    let mut w = World::with(|setup| setup.routing.groups[0].max_trunks = Some(NonZeroUsize::MIN));
    let sent = w.send(CARRIER, &invite()).one("INVITE>app1");
    w.take_over();
    w.config.routing.trunk_by_name("app1").expect("a trunk").set_enabled(false);
    let until = w.now + Duration::from_secs(60);
    w.config.routing.servers().close(w.now, Server::at(&sent.transmit.dest), until);
    let step =
        w.send(CARRIER, &invite().cancel()).is("200>carrier CANCEL>app2 CANCEL>app1 CANCEL>app3");
    assert_eq!(step[2].branch(), sent.branch());
}

#[test]
fn a_503_without_its_transaction_still_becomes_500() {
    let mut w = World::new();
    let sent = w.send(CARRIER, &invite()).one("INVITE>app1");
    w.take_over();
    let failure = w.send(APP1, &sent.response(503).with("Retry-After: 9")).one("500>carrier");
    assert!(!failure.has(HeaderName::RetryAfter));
}

#[test]
fn a_node_with_other_addresses_continues_a_dialog_and_one_with_another_key_does_not() {
    let mut w = World::new();
    let (caller, _) = w.call(CARRIER, &invite());
    w.reload(|setup| {
        for listener in &mut setup.interfaces[1].listeners {
            listener.local.set_ip([10, 0, 0, 8].into());
            listener.advertise_host = Host::Ip(listener.local.ip());
        }
    });
    w.take_over();
    let sent = w.in_dialog(&caller, "INFO", 2).one("INFO>app1");
    assert_eq!(sent.flow.local.to_string(), "10.0.0.8:5060");
    w.configure(|config| config.proxy_key = ProxyKey::new([8; 32]));
    w.in_dialog(&caller, "BYE", 3).is("403>carrier");
}

/// A world whose addresses float in group 1, and its record of the groups at other nodes.
fn floating() -> (World, Arc<Elsewhere>) {
    let elsewhere = Arc::<Elsewhere>::default();
    let w = World::with(|setup| {
        for interface in &mut setup.interfaces {
            interface.elsewhere = elsewhere.clone();
            interface.listeners.iter_mut().for_each(|listener| listener.group = 1);
        }
    });
    (w, elsewhere)
}

#[test]
fn a_node_whose_address_has_moved_neither_cancels_nor_fails_over() {
    let (mut w, elsewhere) = floating();
    for (n, status) in [100, 180].into_iter().enumerate() {
        let sent = w.send(CARRIER, &invite().numbered(n)).one("INVITE>app1");
        w.reply(&sent, status);
    }
    w.wait_ms(1_000);
    elsewhere.set(vec![1]);
    w.settle().is("");
}

#[test]
fn a_request_from_an_address_of_another_node_gets_no_transaction() {
    let (mut w, elsewhere) = floating();
    w.reload(|setup| setup.interfaces[1].listeners.iter_mut().for_each(|it| it.group = 2));
    elsewhere.set(vec![2]);
    w.send(CARRIER, &invite()).is("INVITE>app1");
    w.reload(|setup| setup.options().parallel = true);
    let forks = w.send(CARRIER, &invite().numbered(1)).is("INVITE>app1 INVITE>app2 INVITE>app3");
    assert!(w.core.is_idle());
    // The node that gets the responses would not see the caller's CANCEL.
    elsewhere.set(vec![1]);
    w.reply(&forks[0], 486).is("486>carrier");
    assert!(w.core.is_idle());
}

/// Peers hold these texts across an update, so no release may fail to read them or compute another branch.
#[test]
fn tokens_and_branches_never_change() {
    const VIA: &str = "SIP/2.0/UDP 10.0.0.9:5060;branch=z9hG4bK4edd33727fd01ea1954e6f05;rport;\
                       pxy=EAD3jwRZwAACARPEsNnKPbivo5WiLuih5FKBx0uHzgFniTioBmhs";
    const WITHOUT_SIBLINGS: &str = "EAD3jwRZwAACARPEsNnKPbivo5WiLuih5FJH_U6MToaXkg";
    const ROUTE: &str =
        "<sip:EAD3jwRZwAACARPESsMcjkF2AQDFlTBbCgAAARPEsNnKPbivAirV_YPreT33@10.0.0.9:5060;lr>";
    const PATH: &str =
        "<sip:EiL3j1D8xjNkB8NQAAAAAAAAAAcb92celqkAsNnKPbivUFQBuSjTCpE@10.0.0.9:5060;lr;ob>";
    let mut w = World::with(|setup| setup.options().path = true);
    let flow = connected(PHONE, Transport::Tls);
    let call = w.send(CARRIER, &invite()).one("INVITE>app1");
    let register = w.send(flow, &Text::request("REGISTER", flow)).one("REGISTER>app1");
    let texts = [
        call.header(HeaderName::Via),
        call.header(HeaderName::RecordRoute),
        register.header(HeaderName::Path),
    ];
    assert_eq!(texts.map(|text| text.expect("a header")), [VIA, ROUTE, PATH]);
    w.take_over();
    let token = call.via().expect("Via").params.get("pxy").expect("a token");
    w.send(APP1, &call.response(180).replace(token, WITHOUT_SIBLINGS)).is("180>carrier");
    w.reply(&call, 200).is("200>carrier");
    w.in_dialog(&Dialog::of_callee(&call, APP1), "BYE", 1).is("BYE>carrier");
    w.send(APP1, &Text::request("INVITE", APP1).with(&format!("Route: {PATH}"))).is("INVITE>phone");
}
