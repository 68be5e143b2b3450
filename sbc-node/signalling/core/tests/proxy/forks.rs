//! Responses, timers and CANCEL of a stateful request: RFC 3261 §16.7 to §16.10, RFC 6026 and RFC 4320.

use std::time::Duration;

use sbc_core::contract::{Input, Output, ResolveError, ShardCore};
use sbc_core::net::{SendError, Target, Transport};
use sbc_core::routing::ProbePolicy;
use sbc_core::sip::HeaderName;

use crate::text::Text;
use crate::world::{APP1, APP2, APP3, CARRIER, PHONE, Sent, World, connected, invite, peer};

/// An INVITE that rings at all three servers.
fn forked() -> (World, Vec<Sent>) {
    let mut w = World::with(|setup| setup.options().parallel = true);
    let forks = w.send(CARRIER, &invite()).is("INVITE>app1 INVITE>app2 INVITE>app3");
    for fork in &forks {
        w.reply(fork, 180).is("180>carrier");
    }
    (w, forks)
}

#[test]
fn rfc3261_16_7_a_100_is_hop_by_hop_and_retransmissions_end_here() {
    let mut w = World::new();
    let sent = w.send(CARRIER, &invite()).one("INVITE>app1");
    w.send(CARRIER, &invite()).is("");
    w.reply(&sent, 100).is("");
    w.wait_ms(1_000).is("100>carrier");
    w.reply(&sent, 183).is("183>carrier");
    w.send(CARRIER, &invite()).is("183>carrier");
    let busy = w.reply(&sent, 486).one("ACK>app1 486>carrier");
    w.reply(&sent, 486).is("ACK>app1");
    w.wait_ms(600).is("486>carrier");
    w.send(CARRIER, &invite().ack(&busy)).is("");
    w.settle().is("");
}

#[test]
fn rfc6026_every_2xx_passes_and_a_late_invite_does_not() {
    let (mut w, forks) = forked();
    let step = w.reply(&forks[1], 200).is("200>carrier CANCEL>app1 CANCEL>app3");
    assert!(step[1].header(HeaderName::Reason).is_some_and(|it| it.starts_with("SIP;cause=200")));
    w.reply(&forks[1], 200).is("200>carrier");
    w.reply(&forks[0], 200).is("200>carrier");
    w.reply(&forks[2], 183).is("");
    w.reply(&forks[2], 487).is("ACK>app3");
    w.reply(&step[1], 481).is("");
    w.reply(&step[2], 200).is("");
    w.send(CARRIER, &invite()).is("");
    w.settle().is("");
}

#[test]
fn rfc3261_16_7_the_best_response_is_chosen() {
    for (statuses, best) in [
        ([486, 302, 500], 302),
        ([500, 404, 503], 404),
        ([404, 484, 486], 484),
        ([503, 502, 503], 502),
        ([503, 503, 503], 500),
        ([302, 486, 603], 603),
    ] {
        let (mut w, forks) = forked();
        w.reply(&forks[0], statuses[0]).is("ACK>app1");
        w.reply(&forks[1], statuses[1]).is("ACK>app2");
        let text = forks[2].response(statuses[2]).with("Retry-After: 9");
        let sent = w.send(APP3, &text).one(&format!("ACK>app3 {best}>carrier"));
        assert!(best != 500 || !sent.has(HeaderName::RetryAfter));
    }
}

#[test]
fn rfc3261_16_7_a_6xx_cancels_the_others_but_waits_for_a_2xx() {
    for (last, ladder) in [(487, "ACK>app3 603>carrier"), (200, "200>carrier")] {
        let (mut w, forks) = forked();
        w.reply(&forks[0], 603).is("ACK>app1 CANCEL>app2 CANCEL>app3");
        w.reply(&forks[1], 487).is("ACK>app2");
        w.reply(&forks[2], last).is(ladder);
    }
}

#[test]
fn rfc3261_16_7_challenges_are_merged() {
    let (mut w, forks) = forked();
    w.send(APP1, &forks[0].response(401).with("WWW-Authenticate: Digest realm=\"1\""));
    w.send(APP2, &forks[1].response(407).with("Proxy-Authenticate: Digest realm=\"2\""));
    let last = forks[2].response(401).with("WWW-Authenticate: Digest realm=\"3\"");
    let sent = w.send(APP3, &last).one("ACK>app3 401>carrier");
    assert_eq!(sent.all(HeaderName::WwwAuthenticate), ["Digest realm=\"3\"", "Digest realm=\"1\""]);
    assert_eq!(sent.all(HeaderName::ProxyAuthenticate), ["Digest realm=\"2\""]);
}

#[test]
fn targets_are_tried_in_turn_by_the_failover_of_their_trunks() {
    let mut w = World::new();
    let first = w.send(CARRIER, &invite()).one("INVITE>app1");
    let second = w.reply(&first, 503).one("ACK>app1 INVITE>app2");
    assert_ne!(first.branch(), second.branch());
    w.reply(&second, 486).is("ACK>app2 486>carrier");
    let rung = w.send(CARRIER, &invite().numbered(1)).one("INVITE>app1");
    w.reply(&rung, 180).is("180>carrier");
    w.reply(&rung, 500).is("ACK>app1 500>carrier");
    assert_eq!(w.core.stats().proxy.failovers, 1);
}

#[test]
fn rfc3261_16_9_a_transport_error_counts_as_503() {
    let mut w = World::new();
    let first = w.send(CARRIER, &invite()).one("INVITE>app1");
    let second = w.fail(&first, SendError::Unreachable).one("INVITE>app2");
    let third = w.fail(&second, SendError::Unreachable).one("INVITE>app3");
    w.fail(&third, SendError::Unreachable).is("500>carrier");
}

#[test]
fn a_silent_target_may_answer_late_and_one_that_asks_for_a_pause_is_passed_over() {
    let mut w = World::new();
    let first = w.send(CARRIER, &invite()).one("INVITE>app1");
    let second = w.wait_ms(5_001).distinct().one("100>carrier INVITE>app1 INVITE>app2");
    let third =
        w.send(APP2, &second.response(503).with("Retry-After: 60")).one("ACK>app2 INVITE>app3");
    w.reply(&third, 180).is("180>carrier");
    let next = w.send(CARRIER, &invite().numbered(1)).one("INVITE>app1");
    w.reply(&next, 500).is("ACK>app1 INVITE>app3");
    // The first target wakes up too late.
    w.reply(&first, 180).is("CANCEL>app1");
    w.reply(&first, 200).is("200>carrier CANCEL>app3");
}

#[test]
fn a_branch_that_is_long_given_up_cannot_end_the_call() {
    let mut w = World::new();
    let first = w.send(CARRIER, &invite()).one("INVITE>app1");
    let second = w.wait_ms(5_001).0.pop().expect("an INVITE");
    w.reply(&second, 180).is("180>carrier");
    w.wait_ms(40_000);
    w.reply(&first, 486).is("");
    w.reply(&second, 200).is("200>carrier");
}

#[test]
fn rfc3261_16_8_timer_c_restarts_with_each_provisional_response() {
    let mut w = World::new();
    let sent = w.send(CARRIER, &invite()).one("INVITE>app1");
    w.reply(&sent, 180).is("180>carrier");
    w.wait_ms(170_000).is("");
    w.reply(&sent, 180).is("180>carrier");
    w.wait_ms(179_000).is("");
    w.wait_ms(1_100).is("CANCEL>app1 408>carrier");
    w.reply(&sent, 200).is("200>carrier");
}

#[test]
fn no_progress_and_ring_timeout_lead_to_the_next_target() {
    let mut w = World::with(|setup| {
        setup.trunk("app2").ring_timeout = Some(Duration::from_secs(10));
        setup.trunk("app2").failover.after_ringing = true;
    });
    let first = w.send(CARRIER, &invite()).one("INVITE>app1");
    w.reply(&first, 100).is("");
    let step = w.wait_ms(20_001).is("100>carrier CANCEL>app1 INVITE>app2");
    w.reply(&step[1], 200).is("");
    w.reply(&first, 487).is("ACK>app1");
    w.reply(&step[2], 180).is("180>carrier");
    w.wait_ms(10_002).is("CANCEL>app2 INVITE>app3");
}

#[test]
fn rfc3261_16_10_a_cancel_reaches_every_branch_once_it_has_answered() {
    let mut w = World::with(|setup| setup.options().parallel = true);
    let forks = w.send(CARRIER, &invite()).0;
    w.reply(&forks[0], 180).is("180>carrier");
    let cancel = invite().cancel().with("Reason: Q.850;cause=16");
    let step = w.send(CARRIER, &cancel).is("CANCEL>app1 200>carrier");
    assert_eq!(step[0].branch(), forks[0].branch());
    assert_eq!(step[0].header(HeaderName::Reason), Some("Q.850;cause=16"));
    w.send(CARRIER, &cancel).is("200>carrier");
    w.reply(&step[0], 200).is("");
    w.reply(&forks[0], 487).is("ACK>app1");
    let late = w.reply(&forks[1], 100).one("CANCEL>app2");
    w.reply(&late, 200).is("");
    w.reply(&forks[1], 487).is("ACK>app2");
    w.wait_ms(5_001).distinct().is("INVITE>app3 487>carrier");
}

#[test]
fn a_cancelled_call_tries_no_further_target() {
    let mut w = World::new();
    let sent = w.send(CARRIER, &invite()).one("INVITE>app1");
    w.send(CARRIER, &invite().cancel()).is("200>carrier");
    w.reply(&sent, 503).is("ACK>app1 500>carrier");
}

#[test]
fn rfc3261_16_7_a_failure_with_only_our_via_is_replaced() {
    let mut w = World::new();
    let sent = w.send(CARRIER, &invite()).one("INVITE>app1");
    w.reply(&sent, 180).is("180>carrier");
    let cancel = w.send(CARRIER, &invite().cancel()).is("CANCEL>app1 200>carrier").remove(0);
    let text = cancel.response(487).replace("CANCEL", "INVITE");
    assert_eq!(w.send(APP1, &text).one("ACK>app1 487>carrier").branch(), "z9hG4bK1");
}

#[test]
fn a_call_is_cancelled_when_its_browser_is_gone() {
    let flow = connected(PHONE, Transport::Wss);
    let mut w = World::new();
    let sent = w.send(flow, &Text::request("INVITE", flow)).one("INVITE>app1");
    let ringing = w.reply(&sent, 180).one("180>phone");
    w.fail(&ringing, SendError::Closed).is("CANCEL>app1");
}

#[test]
fn rfc4320_another_request_fails_over_and_gets_no_408() {
    let mut w = World::new();
    let text = Text::request("MESSAGE", CARRIER);
    w.send(CARRIER, &text).is("MESSAGE>app1");
    w.settle().distinct().is("MESSAGE>app1 100>carrier MESSAGE>app2 MESSAGE>app3");
    w.reload(|setup| setup.routing.groups[0].max_trunks = Some(1.try_into().expect("not zero")));
    let sent = w.send(CARRIER, &text.numbered(1)).one("MESSAGE>app1");
    w.reply(&sent, 180).is("");
    w.reply(&sent, 408).is("504>carrier");
    w.send(CARRIER, &text.numbered(1)).is("504>carrier");
}

#[test]
fn rfc3263_each_address_of_a_name_is_tried() {
    let mut w = World::with(|setup| {
        setup.trunk("app1").peers = vec![peer("pool.example", Transport::Udp)];
        setup.trunk("app2").peers = vec![peer("gone.example", Transport::Udp)];
    });
    let pool = ["10.1.0.1:5060", "10.1.0.2:5060"];
    let pool = pool.map(|addr| Target::new(Transport::Udp, addr.parse().expect("an address")));
    w.send(CARRIER, &invite()).is("");
    let Some(Output::Resolve { id, .. }) = w.outputs.pop() else { panic!("no question") };
    w.send(CARRIER, &invite().cancel()).is("200>carrier 487>carrier");
    w.input(Input::Resolved { id, result: Ok(pool.into()) }).is("");
    w.names.insert("pool.example", Ok(pool.into()));
    w.names.insert("gone.example", Err(ResolveError::NotFound));
    let first = w.send(CARRIER, &invite().numbered(1)).one("INVITE>10.1.0.1");
    let second = w.reply(&first, 503).one("ACK>10.1.0.1 INVITE>10.1.0.2");
    w.reply(&second, 503).is("ACK>10.1.0.2 INVITE>app3");
}

#[test]
fn probes_take_a_target_out() {
    let policy = ProbePolicy { down_after: 1, ..ProbePolicy::default() };
    let mut w = World::with(|setup| setup.trunk("app1").probe = Some(policy));
    for (name, flow) in [("10.0.0.1", APP1), ("10.0.0.2", APP2), ("10.0.0.3", APP3)] {
        w.names.insert(name, Ok(vec![Target::new(Transport::Udp, flow.remote)]));
    }
    w.core.probe_trunks(w.now, 0);
    let probe = (0..200).find_map(|_| w.wait_ms(100).0.pop()).expect("a probe");
    w.reply(&probe, 503).is("");
    w.send(CARRIER, &invite()).is("INVITE>app2");
    w.reload(|setup| setup.trunk("app1").probe = None);
}

#[test]
fn the_requests_of_one_call_id_ask_for_the_addresses_of_a_name_in_one_order() {
    let mut w =
        World::with(|setup| setup.trunk("app1").peers = vec![peer("pool.example", Transport::Udp)]);
    let again = invite().replace("z9hG4bK1", "z9hG4bK2").with("CSeq: 2 INVITE");
    let [first, second, other] = [invite(), again, invite().numbered(1)].map(|text| {
        w.send(CARRIER, &text).is("");
        let Some(Output::Resolve { id, query }) = w.outputs.pop() else { panic!("no question") };
        w.input(Input::Resolved { id, result: Err(ResolveError::NotFound) }).is("INVITE>app2");
        query.affinity.expect("a key")
    });
    assert!(first == second && first != other);
}
