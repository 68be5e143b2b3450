//! A node that an operator has drained serves while the other nodes have failed.

use sbc_cluster::{Admission, Command, NodeId, NodeState};
use sbc_contract::call_id::CallId;

use super::world::World;
use super::{ONE, REPAIR_MS};

/// A pair whose node 1 has a call, and whose node 2 is drained.
fn with_drained_standby(admission: Admission) -> (World, CallId) {
    let mut w = World::new(&[ONE, ONE]);
    let call = w.answer(1, 7, 1);
    w.node(2).admission = admission;
    w.write(2, Command::drain(NodeId(2), false));
    w.run_ms(200);
    assert_eq!((w.state(2), w.node(2).is_draining), (NodeState::Drained, true));
    (w, call)
}

fn kill_active_node(w: &mut World) {
    w.node(1).is_stopped = true;
    w.node(1).calls.clear();
    w.run_ms(2_000);
}

#[test]
fn a_drained_node_serves_until_the_dead_node_is_back() {
    for admission in [Admission::Open, Admission::Closed] {
        let (mut w, call) = with_drained_standby(admission);
        kill_active_node(&mut w);
        assert_eq!((w.holder(1), w.carriers(call)), (Some(2), vec![2]));
        assert!(!w.node(2).is_draining, "it takes new calls");
        w.restart(1, ONE);
        w.run_ms(1_000);
        assert_eq!((w.holder(1), w.carriers(call)), (Some(1), vec![1]));
        assert_eq!((w.state(2), w.node(2).is_draining), (NodeState::Drained, true));
        assert!(!w.log.tables().is_last_resort(NodeId(2)));
    }
}

#[test]
fn a_drained_node_serves_while_the_other_has_no_link() {
    let (mut w, call) = with_drained_standby(Admission::Closed);
    w.node(1).has_carrier = false;
    w.run_ms(1_000);
    assert_eq!((w.holder(1), w.carriers(call)), (Some(2), vec![2]));
    w.node(1).has_carrier = true;
    w.run_ms(3_000);
    assert_eq!((w.holder(1), w.carriers(call)), (Some(1), vec![1]));
    assert_eq!((w.state(1), w.state(2)), (NodeState::Up, NodeState::Drained));
}

#[test]
fn a_drained_node_does_not_replace_one_that_is_no_worse_off() {
    let (mut w, _) = with_drained_standby(Admission::Closed);
    (w.node(1).has_carrier, w.node(2).has_carrier) = (false, false);
    w.run_ms(1_000);
    assert_eq!((w.holder(1), w.state(2)), (Some(1), NodeState::Drained));
}

#[test]
fn a_node_that_stops_is_no_last_resort() {
    let (mut w, _) = with_drained_standby(Admission::Stopping);
    kill_active_node(&mut w);
    assert_eq!((w.holder(1), w.state(2)), (None, NodeState::Drained));
}

#[test]
fn a_cluster_whose_nodes_were_all_drained_stays_drained() {
    let mut w = World::new(&[ONE, ONE]);
    for n in [2, 1] {
        w.write(1, Command::drain(NodeId(n), false));
        w.run_ms(REPAIR_MS);
    }
    assert_eq!((w.state(1), w.state(2)), (NodeState::Drained, NodeState::Drained));
}

#[test]
fn a_restart_ends_a_suspended_drain() {
    let (mut w, _) = with_drained_standby(Admission::Closed);
    kill_active_node(&mut w);
    w.restart(2, ONE);
    w.run_ms(1_000);
    w.restart(1, ONE);
    w.run_ms(1_000);
    assert_eq!((w.holder(1), w.state(2)), (Some(2), NodeState::Up));
}

#[test]
fn a_drained_node_takes_the_calls_of_a_node_that_stops() {
    let (mut w, call) = with_drained_standby(Admission::Closed);
    w.node(1).admission = Admission::Stopping;
    w.run_ms(200);
    assert_eq!(w.state(2), NodeState::Up);
    w.write(1, Command::drain(NodeId(1), false));
    w.run_ms(1_000);
    assert_eq!((w.holder(1), w.carriers(call)), (Some(2), vec![2]));
    assert!(!w.node(2).is_draining, "it takes new calls");
}

fn cut_off_standby(w: &mut World) {
    w.node(2).is_cut_off = true;
    w.run_ms(3_000);
    assert_eq!(w.state(2), NodeState::Down);
    w.node(2).is_cut_off = false;
    w.run_ms(3_000);
}

#[test]
fn an_operators_drain_outlasts_a_time_in_which_the_node_is_down() {
    for admission in [Admission::Open, Admission::Closed] {
        let (mut w, _) = with_drained_standby(admission);
        cut_off_standby(&mut w);
        assert_eq!((w.state(2), w.node(2).is_draining), (NodeState::Drained, true));

        w.node(2).admission = Admission::Open;
        w.write(1, Command::drain(NodeId(2), true));
        w.run_ms(200);
        cut_off_standby(&mut w);
        assert_eq!(w.state(2), NodeState::Up, "the drain was ended");
    }
}

#[test]
fn a_node_that_was_only_closed_returns_drained() {
    let mut w = World::new(&[ONE, ONE]);
    w.node(2).admission = Admission::Closed;
    cut_off_standby(&mut w);
    assert_eq!(w.state(2), NodeState::Drained);
}

#[test]
fn a_suspended_drain_outlasts_a_time_in_which_the_last_resort_is_down() {
    let (mut w, _) = with_drained_standby(Admission::Open);
    kill_active_node(&mut w);
    cut_off_standby(&mut w);
    assert_eq!(w.holder(1), Some(2));
    w.restart(1, ONE);
    w.run_ms(1_000);
    assert_eq!((w.holder(1), w.state(2)), (Some(1), NodeState::Drained));
}
