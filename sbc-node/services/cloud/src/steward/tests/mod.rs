//! The steward against a model of the log and of a slow cloud.

mod balancer;
mod world;

use std::time::Duration;

use balancer::Balancer;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use sbc_base::alarm::Alarm;
use world::{GROUPS, NODES, State, World};

use super::{Check, Delivery, Request};
use crate::provider::GroupLocation;

/// The silence of one planned move in the model: a packet, a report and a release.
const GAP_MS: u64 = 60;

fn gaps(times_ms: &[u64]) -> Vec<u64> {
    times_ms.windows(2).map(|pair| pair[1] - pair[0]).collect()
}

fn texts(alarms: Vec<Alarm>) -> Vec<String> {
    alarms.into_iter().map(|alarm| alarm.text).collect()
}

#[test]
fn after_a_death_the_next_holder_asks_at_once_and_all_nodes_know_when_the_group_arrives() {
    let mut w = World::new(5_000);
    w.kill(1);
    w.run(2_000);
    assert_eq!(w.report(3).groups[&1].delivery, Delivery::Arriving);
    assert!([2, 3].iter().all(|id| w.verdict(*id).undelivered == [1].into()));
    assert!(w.verdict(3).delivered.is_empty());
    w.run(5_000);
    assert_eq!(w.report(3).groups[&1].delivery, Delivery::Delivered);
    assert!([2, 3].iter().all(|id| w.verdict(*id).undelivered.is_empty()));
    assert!((6_200..6_400).contains(&w.silence_ms), "{}", w.silence_ms);
    assert_eq!(w.moves, [Duration::from_secs(5)]);
    assert_eq!(w.verdict(3).alarms, []);
}

#[test]
fn the_holder_reads_soon_after_a_move_and_then_every_minute() {
    let mut w = World::new(0);
    w.kill(1);
    w.run(160_000);
    let seconds: Vec<u64> =
        gaps(&w.times_of(3, Request::Locate(1))).iter().map(|ms| ms / 1_000).collect();
    assert_eq!(seconds, [2, 3, 5, 20, 60, 60]);
    assert_eq!(w.times_of(3, Request::Assign(1)).len(), 1);
}

#[test]
fn a_late_request_of_a_former_holder_is_corrected_and_raises_the_alarm() {
    let mut w = World::new(6_000);
    w.start(1);
    w.run(100);
    w.kill(1);
    w.delay_ms = 500;
    w.run(6_000);
    assert_eq!((w.holder(1), w.routes[&1]), (3, 1));
    w.run(3_000);
    assert_eq!(w.routes[&1], 3);
    let alarm = "address group 1 in the cloud: somebody else has moved it to n1";
    assert_eq!(texts(w.verdict(3).alarms), [alarm]);
    w.run(300_000);
    assert_eq!(w.verdict(3).alarms, []);
}

#[test]
fn a_stale_read_is_no_alarm_nor_are_several_while_the_packets_come() {
    for (stale_reads, has_traffic, is_alarm) in
        [(1, false, false), (2, false, true), (8, true, false), (12, true, true)]
    {
        let mut w = World::new(0);
        (w.stale_reads, w.has_traffic) = (stale_reads, has_traffic);
        for _ in 0..200 {
            w.run(100);
            assert!(is_alarm || w.verdict(2).undelivered.is_empty(), "{stale_reads}");
        }
        assert_eq!(w.stale_reads, 0);
        assert_eq!(!w.verdict(1).alarms.is_empty(), is_alarm, "{stale_reads}");
        assert_eq!(!w.times_of(1, Request::Assign(1)).is_empty(), is_alarm, "{stale_reads}");
    }
}

#[test]
fn a_group_with_calls_that_somebody_else_moves_is_fetched_back_within_five_seconds() {
    for offset_ms in (0..3_200).step_by(400) {
        let mut w = World::new(0);
        w.run(32_000 + offset_ms);
        w.routes.insert(1, 3);
        w.run(5_000);
        assert_eq!((w.routes[&1], w.verdict(1).alarms.len()), (1, 1), "{offset_ms}");
    }
}

#[test]
fn a_stale_read_does_not_hide_that_somebody_else_has_moved_a_group() {
    let mut w = World::new(0);
    w.run(32_000);
    w.routes.insert(1, 3);
    (w.stale_reads, w.stale_location) = (1, GroupLocation::Here);
    w.run(7_000);
    assert_eq!((w.stale_reads, w.routes[&1]), (0, 1));
}

#[test]
fn the_end_of_the_last_call_costs_five_reads_and_no_alarm() {
    let mut w = World::new(0);
    w.run(32_000);
    w.requests.clear();
    w.has_traffic = false;
    w.run(60_000);
    assert_eq!((w.times_of(1, Request::Locate(1)).len(), w.verdict(1).alarms), (5, Vec::new()));
}

#[test]
fn a_planned_move_behind_a_balancer_is_not_heard_whenever_its_probes_come() {
    for (interval_ms, threshold) in [(1_000, 1), (5_000, 1), (5_000, 2)] {
        for (fifth, to, has_new_flows) in (0..10).map(|n| (n % 5, 2 + n % 2, n % 3 == 0)) {
            let mut w = World::behind(Balancer::new(interval_ms, threshold));
            w.balancer.as_mut().unwrap().has_new_flows = has_new_flows;
            w.run(interval_ms * fifth / 5);
            w.request_move(1, to);
            w.run(30_000);
            let case = (interval_ms, threshold, fifth, to, has_new_flows, w.silence_ms);
            assert_eq!((w.holder(1), w.routes[&1]), (to, to), "{case:?}");
            assert!(w.silence_ms <= 100 + GAP_MS, "{case:?}");
            assert!(NODES.iter().all(|id| w.verdict(*id).alarms.is_empty()), "{case:?}");
        }
    }
}

#[test]
fn behind_a_balancer_the_death_of_a_successor_is_not_heard_and_a_drain_needs_no_traffic() {
    let mut w = World::behind(Balancer::new(5_000, 1));
    w.request_move(1, 3);
    w.run(8_000);
    w.kill(3);
    w.run(20_000);
    assert_eq!((w.holder(1), w.silence_ms), (1, 0));
    w.has_traffic = false;
    w.drain(1);
    w.run(25_000);
    assert_eq!((w.holder(1), w.routes[&1], w.node(1).state), (2, 2, State::Drained));
}

#[test]
fn failures_back_off_from_half_a_second_to_fifteen_and_raise_the_alarm_after_ten() {
    let mut w = World::new(0);
    w.is_api_down = true;
    w.kill(1);
    w.run(11_000);
    assert_eq!(w.verdict(3).alarms, []);
    w.run(1_000);
    let alarm = "address group 1 in the cloud: cannot be assigned: status 503";
    assert_eq!(texts(w.verdict(3).alarms), [alarm]);
    let report = &w.report(3).groups[&1];
    assert_eq!((report.delivery, report.answer.as_str()), (Delivery::Failing, "status 503"));
    // The check of node 2 fails too, so node 3 keeps the group, also when the API returns.
    w.run(50_000);
    let pauses = gaps(&w.times_of(3, Request::Assign(1)));
    assert!(pauses.len() >= 7 && w.holder(1) == 3, "{pauses:?}");
    for (pause, full) in pauses.iter().zip([500, 1_000, 2_000, 4_000, 8_000, 15_000, 15_000]) {
        assert!((full * 8 / 10..=full + 40).contains(pause), "{pauses:?}");
    }
    w.is_api_down = false;
    w.run(32_000);
    assert_eq!((w.routes[&1], w.verdict(3).alarms), (3, Vec::new()));
}

#[test]
fn a_rate_limit_slows_all_requests_of_a_node_together_and_drains_none() {
    let mut w = World::new(0);
    w.is_limited = true;
    w.kill(1);
    w.start(2);
    w.run(60_000);
    for id in [2, 3] {
        let own = w.requests.iter().filter(|(_, node, _)| *node == id);
        assert!(own.count() <= 10, "{:?}", w.requests);
        assert!(w.verdict(id).alarms[0].text.ends_with("status 429") && !w.verdict(id).is_refused);
    }
    w.is_limited = false;
    w.run(15_100);
    assert_eq!((w.holder(1), w.routes[&1]), (3, 3));
}

#[test]
fn a_limit_on_assignments_alone_is_not_ended_by_the_reads_that_pass() {
    let mut w = World::new(0);
    w.limits_assignments = true;
    w.kill(1);
    w.run(60_000);
    let asked = w.times_of(3, Request::Assign(1));
    assert!((5..=10).contains(&asked.len()), "{asked:?}");
}

#[test]
fn a_limit_on_the_checks_of_a_node_does_not_delay_its_takeover() {
    let mut w = World::new(0);
    w.is_limited = true;
    w.run(90_000);
    w.is_limited = false;
    w.kill(1);
    w.run(1_400);
    assert_eq!(w.routes[&1], 3);
}

#[test]
fn packets_prove_the_delivery_while_the_api_is_down() {
    let mut w = World::new(0);
    w.is_api_down = true;
    w.start(1);
    w.run(30_000);
    assert_eq!((w.holder(1), w.silence_ms), (1, 0));
    assert_eq!(w.verdict(1).delivered, [1].into());
    assert_eq!(w.report(1).groups[&1].delivery, Delivery::Failing);
}

#[test]
fn a_node_that_the_cloud_refuses_drains_itself_to_one_whose_check_has_passed() {
    let mut w = World::new(1_000);
    w.node(3).is_refused = true;
    w.kill(1);
    w.run(21_000);
    assert_eq!((w.holder(1), w.verdict(3).is_refused), (3, false));
    w.run(2_000);
    assert_eq!((w.holder(1), w.routes[&1], w.node(3).state), (2, 2, State::Drained));
    assert_eq!(w.report(3).check, Check::Failed("status 403".to_owned()));
    assert_eq!(
        texts(w.verdict(3).alarms),
        ["the cloud refuses this node, so it drains: status 403"]
    );
    w.run(60_000);
    assert!(!w.verdict(3).is_refused);
}

#[test]
fn a_cloud_that_takes_a_minute_raises_the_alarm_and_moves_nothing_else() {
    let mut w = World::new(60_000);
    w.kill(1);
    w.run(40_000);
    assert!(w.verdict(3).alarms[0].text.contains("was accepted, but"), "{:?}", w.verdict(3));
    w.run(30_000);
    assert_eq!((w.holder(1), w.routes[&1], w.verdict(3).alarms), (3, 3, Vec::new()));
}

#[test]
fn a_planned_move_is_not_heard_however_long_the_cloud_takes() {
    for (delay_ms, is_hasty) in [(0, false), (10_000, false), (10_000, true), (29_000, false)] {
        let mut w = World::new(delay_ms);
        w.is_hasty = is_hasty;
        w.request_move(1, 3);
        w.run(delay_ms + 200);
        assert_eq!(w.holder(1), 3);
        w.run(40_000);
        assert!(w.silence_ms <= GAP_MS, "{delay_ms} {is_hasty}: {}", w.silence_ms);
        assert_eq!(w.times_of(1, Request::Assign(1)), [0; 0], "the holder stops correcting");
        assert!(NODES.iter().all(|id| w.verdict(*id).alarms.is_empty()));
    }
}

#[test]
fn without_traffic_the_log_follows_two_seconds_after_the_confirmation() {
    let mut w = World::new(2_500);
    w.has_traffic = false;
    w.request_move(1, 3);
    w.run(5_000);
    assert_eq!(w.holder(1), 1);
    w.run(400);
    assert_eq!(w.holder(1), 3);
}

#[test]
fn a_rolling_update_is_not_heard() {
    let mut w = World::new(5_000);
    for id in NODES {
        w.drain(id);
        w.run(5_200);
        assert_eq!(w.node(id).state, State::Drained);
        w.start(id);
        w.run(100);
    }
    w.run(60_000);
    assert!(w.silence_ms <= GAP_MS * u64::try_from(w.moves.len()).unwrap(), "{}", w.silence_ms);
}

#[test]
fn the_holder_fetches_a_group_back_when_its_successor_dies() {
    let mut w = World::new(5_000);
    w.request_move(1, 3);
    w.run(1_000);
    w.kill(3);
    w.run(7_000);
    assert_eq!((w.holder(1), w.routes[&1]), (1, 1));
    assert!(w.silence_ms < 2_400, "{}", w.silence_ms);
}

#[test]
fn the_next_holder_gets_a_group_whose_holder_dies_during_a_move_to_a_third_node() {
    let mut w = World::new(5_000);
    w.request_move(1, 2);
    w.run(1_000);
    w.kill(1);
    w.run(7_000);
    assert_eq!((w.holder(1), w.routes[&1]), (3, 3));
    assert_eq!(w.verdict(2).wanted, [2].into());
}

#[test]
fn a_move_is_called_off_after_thirty_seconds_and_a_drain_tries_another_node() {
    let mut w = World::new(1_000);
    w.node(2).is_refused = true;
    w.request_move(1, 2);
    w.run(29_000);
    assert!(w.log[&1].planned.is_some());
    assert_eq!(w.report(2).groups[&1].answer, "status 403");
    w.run(2_000);
    assert_eq!((w.holder(1), w.log[&1].planned), (1, None));
    w.start(1);
    w.drain(1);
    w.run(32_000);
    assert_eq!((w.node(1).state, w.verdict(2).wanted), (State::Draining, [2].into()));
    w.run(5_000);
    assert_eq!((w.holder(1), w.node(1).state), (3, State::Drained));
    assert!(w.silence_ms <= GAP_MS, "{}", w.silence_ms);
}

#[test]
fn a_node_that_must_stop_waits_for_the_cloud_no_longer() {
    let mut w = World::new(20_000);
    w.drain(1);
    w.run(1_000);
    w.node(1).is_hurried = true;
    w.run(100);
    assert_eq!((w.holder(1), w.node(1).state), (2, State::Drained));
}

#[test]
fn members_without_a_provider_hold_up_no_move_and_are_the_last_choice_of_a_drain() {
    let mut w = World::new(5_000);
    w.downgrade(2);
    w.drain(1);
    w.run(5_200);
    assert_eq!(w.holder(1), 3);
    w.request_move(2, 3);
    w.run(5_200);
    assert_eq!((w.holder(2), w.routes[&2]), (3, 3));
    w.request_move(1, 2);
    w.run(100);
    assert_eq!(w.holder(1), 2);
    w.drain(3);
    w.run(100);
    assert_eq!((w.holder(2), w.node(3).state), (2, State::Drained));
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill(u64),
    Start(u64),
    CutOff(u64),
    Reconnect(u64),
    Drain(u64),
    Move(u32, u64),
    /// Somebody else moves a group.
    Displace(u32, u64),
    Refuse(u64),
    ApiDown(bool),
    /// Requests overtake each other when this falls.
    Delay(u64),
}

fn fault() -> impl Strategy<Value = Fault> {
    let (node, group) = (|| 1..=3_u64, || 1..=2_u32);
    prop_oneof![
        node().prop_map(Fault::Kill),
        node().prop_map(Fault::Start),
        node().prop_map(Fault::CutOff),
        node().prop_map(Fault::Reconnect),
        node().prop_map(Fault::Drain),
        (group(), node()).prop_map(|(group, to)| Fault::Move(group, to)),
        (group(), node()).prop_map(|(group, to)| Fault::Displace(group, to)),
        node().prop_map(Fault::Refuse),
        any::<bool>().prop_map(Fault::ApiDown),
        (0..25_000_u64).prop_map(Fault::Delay),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    /// The model also checks every request: its node has a lease, and is holder or successor.
    #[test]
    fn after_any_faults_the_cloud_delivers_each_group_to_its_holder(
        faults in prop::collection::vec((fault(), prop_oneof![0..200_u64, 0..9_000_u64]), 1..14),
        has_traffic: bool,
        is_hasty: bool,
    ) {
        let mut w = World::new(5_000);
        (w.has_traffic, w.is_hasty) = (has_traffic, is_hasty);
        for (fault, pause_ms) in faults {
            match fault {
                Fault::Kill(id) => w.kill(id),
                Fault::Start(id) => w.start(id),
                Fault::CutOff(id) => w.cut_off(id),
                Fault::Reconnect(id) => w.reconnect(id),
                Fault::Drain(id) => w.drain(id),
                Fault::Move(group, to) => w.request_move(group, to),
                Fault::Displace(group, to) => _ = w.routes.insert(group, to),
                Fault::Refuse(id) => w.node(id).is_refused = true,
                Fault::ApiDown(is_down) => w.is_api_down = is_down,
                Fault::Delay(delay_ms) => w.delay_ms = delay_ms,
            }
            w.run(pause_ms);
        }
        (w.is_api_down, w.delay_ms) = (false, 3_000);
        for id in NODES {
            w.reconnect(id);
            w.node(id).is_refused = false;
        }
        w.start(3);
        w.run(130_000);
        for group in GROUPS {
            let holder = w.holder(group);
            prop_assert_eq!((w.routes[&group], w.log[&group].planned), (holder, None));
            prop_assert_eq!(w.node(holder).state, State::Up);
            prop_assert_eq!(w.report(holder).groups[&group].delivery, Delivery::Delivered);
        }
        w.requests.clear();
        w.run(20_000);
        prop_assert!(!w.requests.iter().any(|(_, _, request)| matches!(request, Request::Assign(_))));
    }
}
