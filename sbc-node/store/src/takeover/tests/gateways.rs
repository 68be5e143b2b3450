//! A node whose gateway does not answer gives way only to a node that the gateway answers.

use sbc_cluster::{Admission, Command, NodeId, NodeState};

use super::ONE;
use super::world::World;

/// A pair whose node 1 holds the address. Node 2 asks the gateway `offset_ms` later than node 1.
fn pair(offset_ms: u64) -> World {
    let mut w = World::new(&[ONE, ONE]);
    w.check_gateway(1);
    w.run_ms(offset_ms);
    w.check_gateway(2);
    w.run_ms(3_000);
    w
}

fn set_gateway(w: &mut World, answers: bool) {
    for n in [1, 2] {
        w.node(n).reaches_gateway = answers;
    }
}

fn drains(w: &World) -> u64 {
    w.log.tables().nodes().map(|(_, node)| node.drains).sum()
}

#[test]
fn a_holder_in_the_wrong_vlan_hands_its_calls_over() {
    let mut w = pair(0);
    let call = w.answer(1, 7, 1);
    w.node(1).reaches_gateway = false;
    w.run_ms(2_000);
    assert_eq!(w.holder(1), Some(1), "a few lost answers are ignored");
    w.run_ms(2_000);
    assert_eq!((w.holder(1), w.carriers(call)), (Some(2), vec![2]));
    assert_eq!(w.node(1).machine.status().lost_gateways.len(), 1);
    w.node(1).reaches_gateway = true;
    w.run_ms(1_000);
    assert_eq!(w.state(1), NodeState::Up);
    assert_eq!(w.node(1).machine.status().lost_gateways, []);
}

#[test]
fn a_gateway_that_fails_and_returns_for_all_nodes_moves_nothing() {
    for offset_ms in [0, 100, 250, 450] {
        for dead_ms in [2_600, 3_100, 10_000] {
            let mut w = pair(offset_ms);
            set_gateway(&mut w, false);
            w.run_ms(dead_ms);
            assert!(!w.node(1).is_draining);
            set_gateway(&mut w, true);
            w.run_ms(5_000);
            assert_eq!((w.holder(1), drains(&w)), (Some(1), 0), "{offset_ms} {dead_ms}");
        }
    }
}

#[test]
fn a_standby_that_starts_while_the_gateway_is_dead_takes_nothing() {
    let mut w = pair(0);
    set_gateway(&mut w, false);
    w.run_ms(5_000);
    w.check_gateway(2);
    w.run_ms(5_000);
    assert_eq!((w.holder(1), drains(&w)), (Some(1), 0));
}

#[test]
fn a_dead_gateway_does_not_call_on_a_drained_node() {
    let mut w = pair(250);
    w.node(2).admission = Admission::Closed;
    w.write(2, Command::drain(NodeId(2), false));
    for answers in [false, true] {
        set_gateway(&mut w, answers);
        w.run_ms(5_000);
        assert_eq!((w.holder(1), w.state(2), drains(&w)), (Some(1), NodeState::Drained, 1));
    }
}

#[test]
fn a_dead_gateway_does_not_prevent_the_failover_for_a_lost_link() {
    let mut w = pair(0);
    set_gateway(&mut w, false);
    w.run_ms(5_000);
    w.node(1).has_carrier = false;
    w.run_ms(1_000);
    assert_eq!(w.holder(1), Some(2));
}
