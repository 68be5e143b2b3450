//! Tests of the takeover machine on virtual time. Every test also checks that no address is ever on
//! two nodes.

mod cloud;
mod conditions;
mod conflicts;
mod gateways;
mod last_resort;
mod world;

use std::time::{Duration, Instant};

use bytes::Bytes;
use proptest::prelude::*;
use sbc_cluster::{Admission, Change, Command, Event, NodeId, NodeState, Table, Timing};
use sbc_contract::call_id::CallId;
use sbc_contract::{Command as CoreCommand, GroupChange, ReplicatedEnd};
use sbc_edge::cluster::keys::dialog_key;
use sbc_edge::shard::delivery::EndElsewhere;
use sbc_versions::{Bundle, Packed};

use self::world::{List, UNIX_MS, World, ip};
use super::{AddressProblem, Input};

const ONE: List = &[(1, 1)];
const TWO_GROUPS: List = &[(1, 1), (2, 2)];
const ONE_GROUP: List = &[(1, 1), (2, 1)];
/// Two audits, each with its second census.
const REPAIR_MS: u64 = 5_000;

fn problems(w: &mut World, n: usize) -> Vec<String> {
    w.node(n).machine.status().address_problems.iter().map(ToString::to_string).collect()
}

#[test]
fn a_restarted_node_finds_its_addresses_and_calls_without_any_event() {
    let mut w = World::new(&[ONE]);
    let call = w.answer(1, 7, 1);
    w.node(1).is_stopped = true;
    w.run_ms(3_000);
    w.restart(1, ONE);
    w.node(1).is_deaf = true;
    w.run_ms(500);
    assert_eq!((w.holder(1), w.carriers(call)), (Some(1), vec![1]));
    assert_eq!(w.node(1).machine.status().repaired, 1);
}

#[test]
fn a_node_that_is_cut_off_releases_at_the_end_of_its_lease_and_another_takes_over() {
    let mut w = World::new(&[ONE, ONE]);
    let call = w.answer(1, 7, 1);
    w.node(1).is_cut_off = true;
    w.run_ms(1_030);
    assert_eq!(w.holder(1), Some(1));
    w.run_ms(40);
    assert_eq!(w.holder(1), None);
    assert_eq!(w.node(1).early_resets, [ip(1)]);
    w.run_ms(270);
    assert_eq!((w.holder(1), w.carriers(call)), (Some(2), vec![1, 2]));
    assert_eq!(w.node(2).machine.status().repaired, 0);
}

#[test]
fn calls_that_come_before_the_lease_wait_for_their_address() {
    let mut w = World::new(&[ONE, ONE]);
    let call = w.answer(1, 7, 1);
    w.node(1).is_stopped = true;
    w.run_ms(100);
    w.node(2).is_cut_off = true;
    for _ in 0..300 {
        if w.state(1) != NodeState::Down {
            w.run_ms(5);
        }
    }
    let (from, dialogs) = (NodeId(1), vec![dialog_key(call)]);
    w.give(2, Input::Event(Event::AdoptDialogs { from, dialogs }));
    assert_eq!((w.holder(1), w.carriers(call)), (None, vec![1]));
    w.node(2).is_cut_off = false;
    w.run_ms(200);
    assert_eq!((w.holder(1), w.carriers(call)), (Some(2), vec![1, 2]));
}

/// Returns when node 2 owns the call, and has not put up its address yet.
fn move_to_a_node_that_probes(w: &mut World, call: CallId) {
    w.restart(2, ONE);
    w.write(1, Command::move_addresses(1, NodeId(2)));
    let owner = |w: &World| w.log.tables().dialog(&dialog_key(call)).map(|row| row.owner);
    for _ in 0..200 {
        if owner(w) != Some(NodeId(2)) {
            w.run_ms(1);
        }
    }
    w.run_ms(10);
    assert_eq!((owner(w), w.holder(1)), (Some(NodeId(2)), None));
}

#[test]
fn a_group_that_moves_on_before_its_address_is_up_leaves_its_calls_to_the_next_holder() {
    let mut w = World::new(&[ONE, ONE, ONE]);
    let call = w.answer(1, 7, 1);
    move_to_a_node_that_probes(&mut w, call);
    w.write(2, Command::move_addresses(1, NodeId(3)));
    w.run_ms(500);
    assert_eq!((w.holder(1), w.carriers(call)), (Some(3), vec![3]));
    assert_eq!(w.node(2).machine.status().adopted, 0);
}

#[test]
fn a_node_that_drains_as_a_group_arrives_adopts_no_call_after_its_last_round() {
    for (wait_ms, is_undone) in (0..150).step_by(5).flat_map(|ms| [(ms, false), (ms, true)]) {
        let mut w = World::new(&[ONE, ONE, ONE]);
        let call = w.answer(1, 7, 1);
        move_to_a_node_that_probes(&mut w, call);
        w.run_ms(wait_ms);
        w.node(2).latency = Duration::from_millis(200);
        w.write(3, Command::drain(NodeId(2), false));
        w.run_ms(150);
        let node = w.node(2);
        assert_eq!(node.handed_over.as_ref(), Some(&node.calls), "after {wait_ms} ms");
        if is_undone {
            w.write(3, Command::drain(NodeId(2), true));
        }
        w.run_ms(1_000);
        let holder = w.holder(1).expect("a holder");
        assert_eq!((holder == 2, w.carriers(call)), (is_undone, vec![holder]), "{wait_ms} ms");
    }
}

#[test]
fn a_lease_that_returns_does_not_refresh_an_address_that_has_gone_elsewhere() {
    let mut w = World::new(&[TWO_GROUPS, ONE]);
    w.node(1).is_stopped = true;
    w.run_ms(3_000);
    w.node(1).is_stopped = false;
    w.run_ms(500);
    assert_eq!((w.holder(1), w.holder(2)), (Some(2), Some(1)));
}

/// Gives node 1 a confirmation that it has asked for 60 ms ago.
fn confirm_late(w: &mut World) {
    w.node(1).confirmed_at = w.now - Duration::from_millis(60);
    w.give(1, Input::Tick);
}

#[test]
fn a_confirmation_that_has_waited_through_an_outage_refreshes_no_address() {
    let mut w = World::new(&[ONE, ONE]);
    w.node(1).is_cut_off = true;
    w.run_ms(500);
    confirm_late(&mut w);
    w.run_ms(40);
    w.node(1).is_stopped = true;
    w.run_ms(2_000);
    assert_eq!((w.holder(1), w.node(1).machine.status().address_late), (Some(2), 0));
}

#[test]
fn a_node_whose_confirmations_are_all_old_keeps_its_address() {
    let mut w = World::new(&[ONE, ONE]);
    w.node(1).is_cut_off = true;
    for _ in 0..30 {
        w.run_ms(100);
        confirm_late(&mut w);
        assert_eq!(w.holder(1), Some(1));
    }
    assert_ne!(w.node(1).machine.status().address_late, 0);
}

#[test]
fn a_fence_closes_before_the_short_delay_has_passed_since_the_last_confirmation() {
    let mut w = World::new(&[ONE]);
    assert_eq!(w.node(1).permit, None, "the default delay needs no fence");
    w.set_handover(1, Duration::from_millis(300));
    w.run_ms(520);
    w.node(1).is_cut_off = true;
    let deadline = w.node(1).confirmed_at + Duration::from_millis(280);
    for _ in 0..8 {
        w.run_ms(100);
        assert_eq!(w.node(1).permit, Some(deadline));
    }
}

#[test]
fn the_shards_learn_of_the_majority_only_after_they_have_dropped_the_lost_calls() {
    let mut w = World::new(&[ONE, ONE]);
    let call = w.answer(1, 7, 1);
    w.node(1).is_cut_off = true;
    w.node(1).is_deaf = true;
    w.run_ms(3_000);
    assert!(w.node(1).is_draining);
    w.node(1).commands.clear();
    w.node(1).is_cut_off = false;
    w.run_ms(500);
    let expected = [
        CoreCommand::Forget(call),
        CoreCommand::MajorityBack { term: 1 },
        CoreCommand::Drain(false),
    ];
    assert_eq!(w.node(1).commands, expected);
}

#[test]
fn the_call_of_a_failed_node_was_last_served_before_that_failure_was_detected() {
    let mut w = World::new(&[ONE, ONE]);
    w.answer(1, 7, 1);
    w.node(1).is_stopped = true;
    w.run_ms(3_000);
    let served_ms = w.node(2).last_adopted.as_ref().unwrap().served_ms.unwrap();
    assert_eq!(u128::from(UNIX_MS - served_ms), Timing::DEFAULT.handover.as_millis());
}

#[test]
fn a_step_of_the_clock_before_the_turn_of_a_call_is_no_part_of_its_gap() {
    let mut w = World::new(&[ONE, ONE]);
    w.record.clock_offset_ms = Some(0);
    w.answer(1, 7, 1);
    w.node(1).is_stopped = true;
    // The call waits for its address, which needs a newer confirmation.
    for minutes in 0..600 {
        w.node(2).clock_offset_ms = Some(minutes * 60_000);
        w.run_ms(5);
    }
    let served_ms = w.node(2).last_adopted.as_ref().unwrap().served_ms.unwrap();
    assert_eq!(u128::from(UNIX_MS - served_ms), Timing::DEFAULT.handover.as_millis());
}

fn majority_lost_at(w: &mut World) -> Option<Instant> {
    w.node(1).commands.iter().find_map(|command| {
        if let CoreCommand::MajorityLost(at) = command { Some(*at) } else { None }
    })
}

#[test]
fn the_shards_learn_when_a_stall_began_that_has_cost_the_majority() {
    for is_stalled in [true, false] {
        let mut w = World::new(&[ONE]);
        let began = w.now;
        w.node(1).commands.clear();
        w.node(1).is_cut_off = true;
        w.node(1).is_stopped = is_stalled;
        w.run_ms(5_000);
        w.node(1).is_stopped = false;
        w.run_ms(100);
        assert_eq!(majority_lost_at(&mut w).map(|at| at <= began), Some(is_stalled));
    }
}

#[test]
fn a_node_that_starts_without_a_quorum_soon_acts_as_one_that_has_lost_it() {
    let mut w = World::new(&[ONE]);
    w.node(1).is_cut_off = true;
    w.run_ms(2_000);
    w.restart(1, ONE);
    w.node(1).is_cut_off = true;
    w.run_ms(2_900);
    assert_eq!(majority_lost_at(&mut w), None);
    w.run_ms(200);
    assert!(majority_lost_at(&mut w).is_some());
    assert!(w.node(1).is_draining);
    w.node(1).is_cut_off = false;
    w.run_ms(REPAIR_MS);
    assert!(w.node(1).commands.contains(&CoreCommand::MajorityBack { term: 1 }));
    assert!(!w.node(1).is_draining);
}

#[test]
fn a_regained_quorum_reopens_no_node_that_drains_or_stops() {
    for (drains, is_closed) in [(false, false), (true, false), (false, true)] {
        let mut w = World::new(&[ONE]);
        w.answer(1, 7, 1);
        if drains {
            w.write(1, Command::drain(NodeId(1), false));
        }
        w.node(1).admission = if is_closed { Admission::Closed } else { Admission::Open };
        w.lapse(1);
        assert!(w.node(1).commands.contains(&CoreCommand::Drain(true)));
        w.give(1, Input::Event(Event::QuorumRegained));
        w.run_ms(REPAIR_MS);
        assert_eq!(w.node(1).is_draining, drains || is_closed);
        assert_eq!(w.holder(1), Some(1));
    }
}

#[test]
fn the_shards_get_a_group_back_only_when_its_address_can_be_taken() {
    let mut w = World::new(&[ONE]);
    let held = CoreCommand::Group { group: 1, change: GroupChange::Held };
    w.node(1).commands.clear();
    w.node(1).confirmed_at -= Duration::from_millis(200);
    w.lapse(1);
    w.give(1, Input::Event(Event::QuorumRegained));
    assert_eq!(w.holder(1), None);
    assert!(!w.node(1).commands.contains(&held));
    w.run_ms(100);
    assert_eq!(w.holder(1), Some(1));
    assert!(w.node(1).commands.contains(&held));
}

#[test]
fn the_shards_get_a_released_group_back_only_with_its_address() {
    let held = CoreCommand::Group { group: 1, change: GroupChange::Held };
    for wait_ms in (100..200).step_by(10) {
        let mut w = World::new(&[ONE, ONE]);
        w.node(1).latency = Duration::from_secs(5);
        w.write(2, Command::move_addresses(1, NodeId(2)));
        w.run_ms(wait_ms);
        w.node(1).commands.clear();
        w.write(2, Command::move_addresses(1, NodeId(1)));
        for _ in 0..500 {
            w.run_ms(1);
            assert_eq!(w.node(1).commands.contains(&held), w.holder(1) == Some(1));
        }
        assert_eq!(w.holder(1), Some(1));
    }
}

#[test]
fn the_shards_get_a_group_that_returns_from_another_node_only_with_its_address() {
    let held = CoreCommand::Group { group: 1, change: GroupChange::Held };
    for wait_ms in (20..200).step_by(10) {
        let mut w = World::new(&[ONE, ONE]);
        w.write(2, Command::move_addresses(1, NodeId(2)));
        w.run_ms(wait_ms);
        w.node(1).commands.clear();
        w.write(2, Command::move_addresses(1, NodeId(1)));
        for _ in 0..200 {
            w.run_ms(1);
            let is_held = w.node(1).commands.contains(&held);
            assert!(!is_held || w.holder(1) == Some(1), "after {wait_ms} ms");
        }
        assert!(w.node(1).commands.contains(&held));
    }
}

#[test]
fn the_shards_learn_that_a_group_returns_if_no_other_node_could_take_it() {
    let mut w = World::new(&[ONE, ONE]);
    let call = w.answer(1, 7, 1);
    w.node(2).admission = Admission::Stopping;
    w.write(2, Command::drain(NodeId(2), false));
    w.node(1).is_cut_off = true;
    w.run_ms(3_000);
    w.node(1).commands.clear();
    w.node(1).is_cut_off = false;
    w.run_ms(500);
    let changes = w.node(1).commands.iter().filter_map(|command| match command {
        CoreCommand::Group { change, .. } => Some(change.clone()),
        _ => None,
    });
    let returned = GroupChange::Returned { calls: [call].into() };
    assert_eq!(Vec::from_iter(changes), [returned, GroupChange::Held]);
    assert_eq!(w.carriers(call), [1]);
}

#[test]
fn a_shard_that_refuses_calls_for_no_reason_is_reopened() {
    let mut w = World::new(&[ONE]);
    w.node(1).is_draining = true;
    w.run_ms(REPAIR_MS);
    assert!(!w.node(1).is_draining);
}

#[test]
fn a_move_and_a_drain_take_addresses_and_calls_along() {
    for command in [Command::move_addresses(1, NodeId(2)), Command::drain(NodeId(1), false)] {
        let mut w = World::new(&[ONE, ONE]);
        let call = w.answer(1, 7, 1);
        w.write(2, command);
        w.run_ms(200);
        assert_eq!((w.holder(1), w.carriers(call)), (Some(2), vec![2]));
        assert!(w.node(1).early_resets.is_empty());
    }
}

#[test]
fn a_slow_confirmation_does_not_delay_the_refresh_of_other_addresses() {
    let mut w = World::new(&[TWO_GROUPS, TWO_GROUPS]);
    w.node(1).latency = Duration::from_secs(3);
    w.write(2, Command::move_addresses(1, NodeId(2)));
    w.run_ms(2_500);
    assert_eq!((w.holder(1), w.holder(2)), (None, Some(1)));
}

#[test]
fn a_move_that_is_called_off_after_the_release_brings_the_address_back() {
    let mut w = World::new(&[ONE, ONE]);
    w.node(1).latency = Duration::from_millis(400);
    w.write(2, Command::move_addresses(1, NodeId(2)));
    w.run_ms(100);
    assert_eq!(w.holder(1), None);
    w.write(2, Command::move_addresses(1, NodeId(1)));
    w.run_ms(1_000);
    assert_eq!(w.holder(1), Some(1));
}

#[test]
fn an_address_stays_off_while_the_hand_over_of_a_drain_may_be_committed() {
    let mut w = World::new(&[ONE, ONE]);
    w.node(1).latency = Duration::from_millis(400);
    w.write(2, Command::drain(NodeId(1), false));
    w.run_ms(100);
    w.lapse(1);
    w.give(1, Input::Event(Event::QuorumRegained));
    w.run_ms(200);
    assert_eq!(w.holder(1), None);
    w.run_ms(400);
    assert_eq!((w.holder(1), w.state(1)), (Some(2), NodeState::Drained));
}

#[test]
fn the_last_node_keeps_its_addresses_in_a_drain_until_its_calls_end() {
    let mut w = World::new(&[ONE]);
    let call = w.answer(1, 7, 1);
    w.write(1, Command::drain(NodeId(1), false));
    w.run_ms(2_000);
    assert_eq!((w.holder(1), w.node(1).is_draining), (Some(1), true));
    w.node(1).calls.clear();
    w.write(1, Command::delete_dialog(dialog_key(call)));
    w.run_ms(200);
    assert_eq!((w.holder(1), w.state(1)), (None, NodeState::Drained));
}

#[test]
fn calls_that_no_node_took_in_a_drain_get_their_address_back() {
    let mut w = World::new(&[ONE, ONE]);
    let call = w.answer(1, 7, 1);
    w.node(1).latency = Duration::from_millis(200);
    w.write(1, Command::drain(NodeId(1), false));
    w.run_ms(100);
    w.write(2, Command::drain(NodeId(2), false));
    w.run_ms(1_000);
    assert_eq!((w.holder(1), w.carriers(call)), (Some(1), vec![1]));
    assert!(w.node(1).machine.status().is_stranded && w.node(1).is_draining);
    w.give(1, Input::DrainUndone);
    assert!(!w.node(1).machine.status().is_stranded && !w.node(1).is_draining);
}

#[test]
fn calls_that_a_drain_has_left_behind_follow_their_address_to_a_node_that_comes_up() {
    let mut w = World::new(&[ONE, ONE]);
    let call = w.answer(1, 7, 1);
    w.node(1).latency = Duration::from_millis(200);
    w.write(1, Command::drain(NodeId(1), false));
    w.run_ms(100);
    w.write(2, Command::drain(NodeId(2), false));
    w.run_ms(200);
    assert_eq!((w.state(1), w.holder(1)), (NodeState::Drained, None));
    w.write(2, Command::drain(NodeId(2), true));
    w.run_ms(2_000);
    assert_eq!((w.state(1), w.holder(1), w.carriers(call)), (NodeState::Drained, Some(2), vec![2]));
}

#[test]
fn a_restart_ends_a_drain() {
    let mut w = World::new(&[ONE, ONE]);
    w.write(1, Command::drain(NodeId(1), false));
    w.run_ms(200);
    w.restart(1, ONE);
    w.run_ms(200);
    assert_eq!((w.state(1), w.node(1).is_draining), (NodeState::Up, false));
}

#[test]
fn a_node_drains_while_its_link_is_lost_even_after_it_was_down() {
    let mut w = World::new(&[ONE, ONE]);
    w.node(1).has_carrier = false;
    w.run_ms(500);
    assert_eq!((w.holder(1), w.state(1)), (Some(2), NodeState::Drained));
    w.node(1).is_cut_off = true;
    w.run_ms(2_000);
    w.node(1).is_cut_off = false;
    w.run_ms(500);
    assert_eq!(w.state(1), NodeState::Drained);
    w.node(1).has_carrier = true;
    w.run_ms(2_500);
    assert_eq!((w.state(1), w.node(1).is_draining), (NodeState::Up, false));
}

#[test]
fn a_node_without_a_configuration_leaves_the_calls_to_others_until_it_has_one() {
    let mut w = World::new(&[ONE, ONE]);
    w.node(1).own_version = super::OwnVersion::Missing;
    w.run_ms(500);
    assert_eq!((w.holder(1), w.state(1)), (Some(2), NodeState::Drained));
    assert!(w.node(1).is_draining);
    w.node(1).own_version = super::OwnVersion::Tried(1);
    w.run_ms(500);
    assert_eq!((w.state(1), w.node(1).is_draining), (NodeState::Up, false));
}

fn commit_first_version(w: &mut World) {
    let versions = w.log.tables().versions().clone();
    let bundle = Bundle { document: "# first".to_owned(), ..Bundle::default() };
    let packed = Packed::new(&bundle, &versions).unwrap();
    for (command, _) in packed.commands(&versions, 0) {
        w.write(1, command);
    }
    let change = Change {
        parent: 0,
        manifest: packed.manifest,
        author: String::new(),
        message: String::new(),
        confirm_within: None,
        rows: Vec::new(),
        rows_seen: None,
    };
    w.write(1, Command::commit_configuration(change, 0));
    assert_eq!(w.log.tables().versions().number(), 1);
}

#[test]
fn a_node_that_returns_takes_no_address_and_no_call_before_it_runs_the_version_in_force() {
    let mut w = World::new(&[ONE, ONE]);
    let call = w.answer(1, 7, 1);
    (w.node(2).own_version, w.node(2).is_cut_off) = (super::OwnVersion::Tried(0), true);
    w.run_ms(2_000);
    commit_first_version(&mut w);
    w.node(2).is_cut_off = false;
    w.run_ms(500);
    w.node(1).is_stopped = true;
    w.run_ms(3_000);
    assert_eq!((w.holder(1), w.node(2).calls.contains(&call)), (None, false));
    assert!(w.nodes[1].machine.deadline() > w.now, "waiting calls keep the task busy");
    w.node(2).own_version = super::OwnVersion::Tried(1);
    w.run_ms(500);
    assert_eq!((w.holder(1), w.node(2).calls.contains(&call)), (Some(2), true));
    assert!(!w.node(2).is_draining);
}

#[test]
fn a_link_that_is_back_does_not_end_the_drain_of_an_operator() {
    let mut w = World::new(&[ONE, ONE]);
    // The leader never learns of the lost link.
    (w.node(1).has_carrier, w.node(1).is_cut_off) = (false, true);
    w.run_ms(2_000);
    w.node(1).has_carrier = true;
    w.run_ms(2_500);
    w.node(1).is_cut_off = false;
    w.run_ms(500);
    w.write(2, Command::drain(NodeId(1), false));
    w.run_ms(3_000);
    assert_eq!(w.state(1), NodeState::Drained);
}

#[test]
fn an_address_that_the_kernel_refuses_raises_an_alarm_until_it_is_back() {
    let mut w = World::new(&[ONE]);
    w.node(1).is_broken = true;
    w.run_ms(2_000);
    assert_eq!(problems(&mut w, 1), ["floating address 192.0.2.1 cannot be put on eth0"]);
    assert_eq!(w.node(1).machine.status().address_errors, 1);
    w.node(1).is_broken = false;
    w.run_ms(200);
    assert_eq!((w.holder(1), problems(&mut w, 1)), (Some(1), vec![]));
}

#[test]
fn the_calls_of_an_address_that_no_node_takes_are_not_paused_for_ever() {
    let mut w = World::new(&[ONE]);
    w.node(1).commands.clear();
    w.write(1, Command::drain(NodeId(1), false));
    let has_moved = |w: &mut World| {
        w.node(1)
            .commands
            .iter()
            .any(|it| matches!(it, CoreCommand::Group { change: GroupChange::Moved { .. }, .. }))
    };
    w.run_ms(29_000);
    assert_eq!((w.holder(1), has_moved(&mut w)), (None, false));
    w.run_ms(2_000);
    assert!(has_moved(&mut w));
}

#[test]
fn an_address_that_cannot_be_released_moves_once_the_kernel_has_removed_it() {
    let mut w = World::new(&[ONE, ONE]);
    w.node(1).is_broken = true;
    w.write(2, Command::move_addresses(1, NodeId(2)));
    w.run_ms(1_000);
    assert_eq!(w.holder(1), Some(1));
    w.run_ms(600);
    assert_eq!(w.holder(1), Some(2));
}

#[test]
fn a_call_that_has_ended_is_not_adopted_while_its_row_waits() {
    let mut w = World::new(&[ONE]);
    let call = w.answer(1, 7, 1);
    w.node(1).calls.clear();
    w.node(1).ended.insert(call);
    w.run_ms(2 * REPAIR_MS);
    assert!(w.carriers(call).is_empty());
    assert!(w.log.tables().dialog(&dialog_key(call)).is_some());
}

#[test]
fn a_last_record_gets_its_bye_although_its_cdr_was_settled_before_the_address_came() {
    for has_end in [true, false] {
        let mut w = World::new(&[ONE, ONE]);
        let call = w.answer(1, 7, 1);
        let end = ReplicatedEnd { at_ms: 1, cause: None };
        w.record.sides.iter_mut().for_each(|side| side.end = has_end.then_some(end));
        move_to_a_node_that_probes(&mut w, call);
        w.write(2, Command::delete_dialog(dialog_key(call)));
        w.run_ms(200);
        assert_eq!(w.carriers(call).contains(&2), has_end);
    }
}

#[test]
fn a_call_that_another_process_has_ended_gets_its_byes_when_the_address_comes() {
    for end in [EndElsewhere::Final, EndElsewhere::Tentative] {
        let mut w = World::new(&[ONE, ONE]);
        let call = w.answer(1, 7, 1);
        w.record.sides.iter_mut().for_each(|side| side.end = None);
        move_to_a_node_that_probes(&mut w, call);
        w.node(2).ended.insert(call);
        w.node(2).ends_elsewhere.insert(call, end);
        w.write(2, Command::delete_dialog(dialog_key(call)));
        w.run_ms(200);
        let has_byes = w.node(2).commands.contains(&CoreCommand::EndedElsewhere(call));
        assert_eq!(has_byes, end == EndElsewhere::Final);
        assert!(!w.carriers(call).contains(&2));
    }
}

#[test]
fn calls_that_no_shard_continues_get_one_cdr() {
    let mut w = World::new(&[ONE]);
    w.node(1).drops_calls = true;
    w.answer(1, 7, 1);
    w.node(1).calls.clear();
    w.write(1, Command::put_dialog(dialog_key(CallId(8)), 1, &[], Bytes::from_static(b"?")));
    w.run_ms(3 * REPAIR_MS);
    assert_eq!(w.node(1).ended, [CallId(7), CallId(8)].into());
    let status = w.node(1).machine.status();
    assert_eq!((status.adopted, status.unreadable), (1, 1));
}

#[test]
fn a_group_passes_a_node_that_lacks_its_address() {
    let mut w = World::new(&[TWO_GROUPS, ONE, TWO_GROUPS]);
    assert_eq!(
        problems(&mut w, 2),
        ["floating address 192.0.2.2 is configured on n1, but not here"]
    );
    let call = w.answer(1, 7, 2);
    w.write(1, Command::move_addresses(2, NodeId(2)));
    w.run_ms(300);
    assert_eq!((w.holder(2), w.carriers(call)), (Some(3), vec![3]));
    assert_eq!(w.node(2).machine.status().adopted, 0);
}

#[test]
fn an_address_is_served_from_the_first_restart_that_adds_it_to_the_last_that_removes_it() {
    let mut w = World::new(&[ONE, ONE, ONE]);
    for (n, list) in [(3, ONE_GROUP), (2, ONE_GROUP), (1, ONE_GROUP), (3, ONE), (2, ONE)] {
        w.restart(n, list);
        w.run_ms(3_000);
        assert!(w.holder(2).is_some() && w.holder(2) == w.holder(1), "after n{n}");
    }
    w.restart(1, ONE);
    w.run_ms(3_000);
    assert_eq!((w.holder(2), w.log.tables().len(Table::Addresses)), (None, 1));
    assert!(w.holder(1).is_some() && (1..=3).all(|n| problems(&mut w, n).is_empty()));
}

#[test]
fn an_address_changes_its_group_only_when_all_agree_and_no_call_is_up() {
    let mut w = World::new(&[ONE_GROUP, ONE_GROUP]);
    let call = w.answer(1, 7, 1);
    let conflict =
        AddressProblem::Regrouped { address: ip(2).to_string(), configured: 2, declared: 1 };
    for n in [2, 1] {
        w.restart(n, TWO_GROUPS);
        w.run_ms(3_000);
        assert_eq!(problems(&mut w, n), [conflict.to_string()]);
    }
    w.node(1).calls.clear();
    w.write(1, Command::delete_dialog(dialog_key(call)));
    w.run_ms(3_000);
    assert_eq!(w.log.tables().address("192.0.2.2").map(|row| row.group), Some(2));
    assert!(w.holder(2).is_some() && (1..=2).all(|n| problems(&mut w, n).is_empty()));
}

/// Causes or ends a fault on node `n`.
fn disturb(w: &mut World, n: usize, fault: u8) {
    let id = w.node(n).id;
    match fault {
        0 => w.node(n).is_cut_off ^= true,
        1 => w.node(n).is_stopped ^= true,
        2 => w.node(n).is_deaf ^= true,
        3 => w.node(n).has_carrier ^= true,
        4 => w.node(n).latency = Duration::from_millis(300),
        5 => w.restart(n, TWO_GROUPS),
        6 => w.write(n, Command::drain(id, false)),
        7 => w.write(n, Command::drain(id, true)),
        _ => w.write(n, Command::move_addresses(u32::from(fault % 2) + 1, id)),
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 40,
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn after_any_faults_each_address_and_each_call_is_on_the_node_that_the_tables_name(
        faults in prop::collection::vec((1..=3usize, 0..10u8, prop_oneof![0..60u64, 0..1_500u64]), 1..16),
    ) {
        let mut w = World::new(&[TWO_GROUPS; 3]);
        let calls = [w.answer(1, 1, 1), w.answer(1, 2, 2)];
        for (n, fault, pause_ms) in faults {
            disturb(&mut w, n, fault);
            w.run_ms(pause_ms);
        }
        for n in 1..=3 {
            let node = w.node(n);
            (node.is_cut_off, node.is_stopped, node.has_carrier) = (false, false, true);
        }
        w.run_ms(3_000);
        for n in 1..=3 {
            disturb(&mut w, n, 7);
            w.give(n, Input::DrainUndone);
        }
        w.run_ms(REPAIR_MS);
        let number = |id: NodeId| usize::try_from(id.0).expect("small");
        for (host, call) in (1..).zip(calls) {
            let tables = w.log.tables();
            let holder = tables.address(&ip(host).to_string()).and_then(|row| row.holder);
            let owner = tables.dialog(&dialog_key(call)).expect("the call is up").owner;
            prop_assert_eq!((w.holder(host), w.carriers(call)), (holder.map(number), vec![number(owner)]));
            prop_assert_eq!(holder, Some(owner));
        }
        prop_assert!(w.nodes.iter().all(|node| !node.is_draining));
    }
}

#[test]
fn a_cluster_with_many_calls_is_audited_less_often() {
    let mut w = World::new(&[ONE]);
    for call in 1..=75_000 {
        w.answer(1, call, 0);
    }
    w.run_ms(2_100);
    let call = w.answer(1, 75_001, 0);
    w.node(1).calls.remove(&call);
    w.run_ms(REPAIR_MS);
    assert!(w.carriers(call).is_empty());
    w.run_ms(REPAIR_MS);
    assert_eq!(w.carriers(call), [1]);
}
