//! The drains that the leader derives from the conditions of the nodes.

use proptest::prelude::*;
use sbc_cluster::{Admission, Command, NodeId, NodeState};

use super::world::World;
use super::{Duration, ONE, REPAIR_MS, TWO_GROUPS, disturb};

/// The time after which a link that is back counts, and the node serves again.
const BACK_MS: u64 = 2_500;

#[test]
fn no_node_is_drained_while_all_have_lost_their_link() {
    let mut w = World::new(&[ONE, ONE]);
    let call = w.answer(1, 7, 1);
    (w.node(1).has_carrier, w.node(2).has_carrier) = (false, false);
    w.run_ms(1_000);
    assert_eq!((w.state(1), w.state(2), w.holder(1)), (NodeState::Up, NodeState::Up, Some(1)));
    w.node(2).has_carrier = true;
    w.run_ms(BACK_MS);
    assert_eq!((w.state(1), w.holder(1), w.carriers(call)), (NodeState::Drained, Some(2), vec![2]));
}

#[test]
fn the_device_of_a_lost_link_is_named_until_the_link_counts_as_back() {
    let mut w = World::new(&[ONE]);
    for has_carrier in [false, true] {
        w.node(1).has_carrier = has_carrier;
        w.run_ms(1_000);
        let status = w.node(1).machine.status();
        let faults = Vec::from_iter(status.link_faults.iter().map(ToString::to_string));
        assert!(status.is_link_lost);
        assert_eq!(faults, ["a device of floating addresses has no carrier: eth0"]);
    }
}

#[test]
fn an_impaired_node_serves_while_it_is_the_only_one() {
    let mut w = World::new(&[ONE, ONE]);
    let call = w.answer(1, 7, 1);
    w.node(2).has_carrier = false;
    w.run_ms(500);
    assert_eq!(w.state(2), NodeState::Drained);
    w.node(1).is_stopped = true;
    w.run_ms(2_000);
    assert_eq!((w.holder(1), w.node(2).calls.contains(&call)), (Some(2), true));
    w.restart(1, ONE);
    w.run_ms(1_000);
    assert_eq!((w.state(2), w.holder(1), w.carriers(call)), (NodeState::Drained, Some(1), vec![1]));
}

#[test]
fn a_drain_that_an_operator_has_confirmed_outlasts_the_lost_link() {
    for is_closed in [true, false] {
        let mut w = World::new(&[ONE, ONE]);
        w.node(1).has_carrier = false;
        w.run_ms(500);
        if is_closed {
            w.node(1).admission = Admission::Closed;
        } else {
            w.write(2, Command::unmark_drain(NodeId(1)));
        }
        w.node(1).has_carrier = true;
        w.run_ms(BACK_MS);
        assert_eq!(w.state(1), NodeState::Drained);
    }
}

#[test]
fn calls_stay_with_their_address_if_the_successor_of_an_automatic_drain_dies() {
    for wait_ms in (200..1_600).step_by(100) {
        let mut w = World::new(&[ONE, ONE]);
        let call = w.answer(1, 7, 1);
        w.node(1).latency = Duration::from_millis(1_400);
        w.node(1).has_carrier = false;
        w.run_ms(wait_ms);
        w.node(2).is_stopped = true;
        w.node(1).has_carrier = true;
        w.run_ms(REPAIR_MS);
        assert_eq!((w.holder(1), w.carriers(call)), (Some(1), vec![1]), "after {wait_ms} ms");
        assert!(!w.node(1).is_draining, "after {wait_ms} ms");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 60,
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn after_any_loss_of_links_all_nodes_serve_again_without_an_operator(
        faults in prop::collection::vec(
            (1..=3usize, prop::sample::select(vec![0, 1, 3, 3, 3, 4, 5]), 0..2_500u64),
            1..12,
        ),
    ) {
        let mut w = World::new(&[TWO_GROUPS; 3]);
        let calls = [w.answer(1, 1, 1), w.answer(1, 2, 2)];
        for (n, fault, pause_ms) in faults {
            disturb(&mut w, n, fault);
            w.run_ms(pause_ms);
        }
        for node in &mut w.nodes {
            (node.is_cut_off, node.is_stopped, node.has_carrier) = (false, false, true);
        }
        w.run_ms(BACK_MS + REPAIR_MS);
        for n in 1..=3 {
            prop_assert_eq!((w.state(n), w.node(n).is_draining), (NodeState::Up, false));
            let id = w.node(n).id;
            prop_assert_eq!(w.log.tables().automatic_drain(id), None);
        }
        for (host, call) in (1..).zip(calls) {
            prop_assert_eq!(w.carriers(call), Vec::from_iter(w.holder(host)));
            prop_assert!(w.holder(host).is_some());
        }
    }
}
