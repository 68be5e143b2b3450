//! A machine outside the cluster answers for a floating address.

use sbc_cluster::{Command, NodeId};

use super::world::{World, ip};
use super::{ONE, TWO_GROUPS, problems};

const IN_USE: &str = "floating address 192.0.2.1 is in use by 02:00:00:00:00:09 on eth0";

/// Stops all nodes, and gives address 1 to another machine.
fn lose_address_in_an_outage(w: &mut World) {
    w.nodes.iter_mut().for_each(|node| node.is_stopped = true);
    w.run_ms(6_000);
    w.foreign.insert(ip(1));
}

#[test]
fn rfc5227_2_1_an_address_in_use_is_an_alarm_until_it_is_free_and_then_is_taken() {
    let mut w = World::new(&[TWO_GROUPS]);
    lose_address_in_an_outage(&mut w);
    w.restart(1, TWO_GROUPS);
    w.run_ms(10_000);
    assert_eq!((w.holder(1), w.holder(2)), (None, Some(1)));
    assert_eq!(problems(&mut w, 1), [IN_USE]);

    w.foreign.clear();
    w.run_ms(1_500);
    assert_eq!(w.holder(1), None, "another cluster is silent for so long in a takeover");
    w.run_ms(1_500);
    assert_eq!((w.holder(1), problems(&mut w, 1)), (Some(1), vec![]));
    assert_eq!(w.log.tables().settings("address-conflict/").count(), 0);
}

#[test]
fn a_node_that_was_without_a_majority_for_long_probes_again() {
    let mut w = World::new(&[ONE]);
    w.node(1).is_cut_off = true;
    w.run_ms(7_000);
    w.foreign.insert(ip(1));
    w.node(1).is_cut_off = false;
    w.run_ms(1_000);
    assert_eq!((w.holder(1), problems(&mut w, 1)), (None, vec![IN_USE.to_owned()]));
}

#[test]
fn neither_a_move_nor_a_takeover_gets_past_an_address_in_use() {
    for is_planned in [true, false] {
        let mut w = World::new(&[ONE, ONE]);
        lose_address_in_an_outage(&mut w);
        w.restart(1, ONE);
        w.run_ms(1_000);
        w.restart(2, ONE);
        w.run_ms(10_000);
        assert_eq!((problems(&mut w, 1), problems(&mut w, 2)), (vec![IN_USE.to_owned()], vec![]));
        if is_planned {
            w.write(1, Command::move_addresses(1, NodeId(2)));
        } else {
            w.node(1).is_stopped = true;
        }
        w.run_ms(3_000);
        assert_eq!((w.holder(1), problems(&mut w, 2)), (None, vec![IN_USE.to_owned()]));
    }
}

#[test]
fn a_takeover_of_an_address_that_the_cluster_serves_waits_for_no_probe() {
    let mut w = World::new(&[ONE, ONE]);
    w.run_ms(2_000);
    // A switch answers from its cache.
    w.foreign.insert(ip(1));
    w.node(1).is_stopped = true;
    w.run_ms(1_350);
    assert_eq!((w.holder(1), w.node(2).probes), (Some(2), 0));
}

#[test]
fn a_node_that_has_just_started_gets_a_served_address_without_a_probe() {
    for is_planned in [true, false] {
        let mut w = World::new(&[ONE, ONE]);
        w.restart(2, ONE);
        w.run_ms(400);
        w.foreign.insert(ip(1));
        if is_planned {
            w.write(1, Command::move_addresses(1, NodeId(2)));
        } else {
            w.node(1).is_stopped = true;
        }
        w.run_ms(1_350);
        assert_eq!((w.holder(1), w.node(2).probes), (Some(2), 0));
    }
}

#[test]
fn an_address_in_use_does_not_hold_up_the_takeover_of_another() {
    let mut w = World::new(&[TWO_GROUPS, TWO_GROUPS]);
    lose_address_in_an_outage(&mut w);
    w.restart(1, TWO_GROUPS);
    w.run_ms(1_000);
    w.restart(2, TWO_GROUPS);
    w.run_ms(5_000);
    assert_eq!((w.holder(1), w.holder(2)), (None, Some(1)));
    w.foreign.insert(ip(2));
    w.node(1).is_stopped = true;
    w.run_ms(1_350);
    assert_eq!((w.holder(1), w.holder(2)), (None, Some(2)));
}

#[test]
fn a_holder_that_did_not_outlive_an_outage_does_not_vouch_for_its_address() {
    let mut w = World::new(&[ONE, ONE]);
    lose_address_in_an_outage(&mut w);
    // The others count the holder's silence from their own start.
    w.node(1).confirmed_at = w.now;
    w.restart(2, ONE);
    w.run_ms(3_000);
    assert_eq!((w.holder(1), problems(&mut w, 2)), (None, vec![IN_USE.to_owned()]));
}

#[test]
fn a_move_from_before_an_outage_does_not_get_past_an_address_in_use() {
    for command in [Command::move_addresses(1, NodeId(2)), Command::drain(NodeId(1), false)] {
        let mut w = World::new(&[ONE, ONE]);
        w.write(1, command);
        lose_address_in_an_outage(&mut w);
        w.restart(2, ONE);
        w.run_ms(3_000);
        assert_eq!((w.holder(1), problems(&mut w, 2)), (None, vec![IN_USE.to_owned()]));
    }
}

#[test]
fn only_the_holder_announces_an_address_periodically() {
    let mut w = World::new(&[ONE, ONE]);
    w.run_ms(5_000);
    let before = w.node(1).announcements;
    w.run_ms(60_000);
    assert_eq!((w.node(1).announcements - before, w.node(2).announcements), (3, 0));
}

#[test]
fn rfc5227_2_4_the_holder_keeps_a_claimed_address_and_defends_it_once_in_10_s() {
    let mut w = World::new(&[ONE, ONE]);
    w.run_ms(5_000);
    let before = w.node(1).announcements;
    w.foreign.insert(ip(1));
    for (ms, defences) in [(1_500, 1), (8_000, 1), (3_000, 2)] {
        w.run_ms(ms);
        assert_eq!(w.node(1).announcements - before, defences);
    }
    let claimed = "floating address 192.0.2.1 is also claimed by 02:00:00:00:00:09 on eth0";
    assert_eq!((w.holder(1), problems(&mut w, 1)), (Some(1), vec![claimed.to_owned()]));
    assert!(problems(&mut w, 2).is_empty());

    w.foreign.clear();
    w.run_ms(290_000);
    assert_eq!(problems(&mut w, 1), [claimed]);
    w.run_ms(11_000);
    assert!(problems(&mut w, 1).is_empty());
}
