//! Shares on virtual time: chosen situations, and random calls from seeds.

#![expect(clippy::unwrap_used, reason = "tests")]

mod cluster;
mod idle;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::cluster::{Cluster, Fate, Kind, Limited};
use super::{Reservation, row};
use crate::routing::{CallLimits, Capacity, LimitKey};

const SEEDS: u64 = 150;

fn calls(max: u32) -> CallLimits {
    CallLimits { max_calls: Some(max), max_cps: None }
}

fn rate(cps: f64) -> CallLimits {
    CallLimits { max_calls: None, max_cps: Some(cps) }
}

fn three_nodes(kind: Kind, limits: CallLimits) -> Cluster {
    let mut cluster = Cluster::new(1, 3, vec![Limited { kind, limits }]);
    cluster.run(100);
    cluster
}

/// Random limits, nodes and calls. Some seeds have one limit, and some all kinds at once.
fn play(seed: u64, has_faults: bool) -> Cluster {
    let mut rng = StdRng::seed_from_u64(seed);
    let single = rng.random_bool(0.6).then(|| Kind::ALL[rng.random_range(0..Kind::ALL.len())]);
    let kinds = Kind::ALL.into_iter().filter(|kind| single.is_none_or(|single| single == *kind));
    let limited = kinds.map(|kind| {
        let max_calls = [1, 1, 2, 3, 5, 12, 40][rng.random_range(0..7)];
        let max_cps = [0.5, 1.0, 2.0, 3.5, 10.0, 30.0][rng.random_range(0..6)];
        let limits = match rng.random_range(0..3) {
            0 => calls(max_calls),
            1 => rate(max_cps),
            _ => CallLimits { max_calls: Some(max_calls), max_cps: Some(max_cps) },
        };
        Limited { kind, limits }
    });
    let limited = limited.collect();
    let mut cluster = Cluster::new(seed, rng.random_range(1..=4), limited);
    cluster.has_faults = has_faults;
    let pause_ms = [20, 200, 1_000][rng.random_range(0..3)];
    let hold_ms = [30, 500, 4_000][rng.random_range(0..3)];
    for step in 0..30 {
        if step == 15 {
            cluster.join();
        }
        let burst = if rng.random_bool(0.2) { rng.random_range(2..20) } else { 1 };
        let only = rng.random_bool(0.5).then(|| rng.random_range(0..cluster.nodes()));
        for _ in 0..burst {
            let node = only.unwrap_or_else(|| rng.random_range(0..cluster.nodes()));
            cluster.call(node, rng.random_range(1..=hold_ms));
        }
        cluster.run(rng.random_range(0..pause_ms));
    }
    cluster.has_faults = false;
    cluster.run(15_000);
    cluster
}

#[test]
fn random_calls_never_exceed_a_limit_and_are_refused_only_at_it() {
    for seed in 0..SEEDS {
        let cluster = play(seed, false);
        cluster.assert_never_above();
        cluster.assert_no_refusal_with_room();
    }
}

#[test]
fn lost_messages_lost_results_and_lapses_of_leases_never_exceed_a_limit() {
    for seed in 0..SEEDS {
        play(seed, true).assert_never_above();
    }
}

#[test]
fn a_single_channel_serves_every_node_as_soon_as_it_is_free() {
    for kind in Kind::ALL {
        let mut cluster = three_nodes(kind, calls(1));
        for node in [0, 1, 2, 1, 0] {
            let call = cluster.call(node, 1_000);
            cluster.run(200);
            assert!(cluster.is_admitted(call), "{kind:?} at {node}");
            cluster.hang_up(call);
        }
    }
}

#[test]
fn a_burst_at_one_node_gets_the_whole_limit_although_the_others_hold_spare_capacity() {
    for limits in [calls(60), rate(60.0)] {
        let mut cluster = three_nodes(Kind::Target, limits);
        cluster.call(1, 10);
        cluster.call(2, 10);
        cluster.run(2_000);
        assert!(cluster.held() > 0);
        let burst: Vec<usize> = (0..70).map(|_| cluster.call(0, 5_000)).collect();
        cluster.run(6_000);
        // A rate may admit more than 60, because it refills while the calls wait.
        assert!(burst[..60].iter().all(|call| cluster.is_admitted(*call)));
        cluster.assert_never_above();
    }
}

/// Calls for 20 s at `cps`, each up to 15 ms late, at `nodes` in turn. Returns how many are refused.
fn refused_at_steady_rate(cluster: &mut Cluster, cps: u64, nodes: usize) -> usize {
    let mut rng = StdRng::seed_from_u64(cps);
    let mut all = Vec::new();
    for (_, node) in (0..20 * cps).zip((0..nodes).cycle()) {
        let late_ms = rng.random_range(0..=15);
        cluster.run(late_ms);
        all.push(cluster.call(node, 10));
        cluster.run(1_000 / cps - late_ms);
    }
    cluster.run(1_000);
    cluster.assert_never_above();
    all.iter().filter(|call| !cluster.is_admitted(**call)).count()
}

#[test]
fn a_steady_rate_passes_whole_at_the_limit_or_just_below_a_small_one_that_nodes_share() {
    for (cps, max, nodes) in [(2_u8, 2_u8, 1), (5, 5, 1), (10, 10, 1), (10, 11, 3), (50, 50, 3)] {
        for kind in [Kind::Target, Kind::User] {
            let mut cluster = three_nodes(kind, rate(max.into()));
            let refused = refused_at_steady_rate(&mut cluster, cps.into(), nodes);
            assert_eq!(refused, 0, "{kind:?}: {cps} a second at {nodes} nodes");
        }
    }
}

#[test]
fn a_burst_gets_the_tokens_that_were_refilled_since_the_last_one_at_any_node() {
    for node in [0, 1] {
        let mut cluster = three_nodes(Kind::Source, rate(10.0));
        (0..10).for_each(|_| _ = cluster.call(0, 10));
        cluster.run(510);
        let burst: Vec<usize> = (0..10).map(|_| cluster.call(node, 10)).collect();
        cluster.run(500);
        assert_eq!(burst.iter().filter(|call| cluster.is_admitted(**call)).count(), 5, "{node}");
    }
}

#[test]
fn calls_that_the_share_covers_neither_wait_nor_write() {
    let mut cluster = three_nodes(Kind::Source, CallLimits { max_cps: Some(100.0), ..calls(100) });
    cluster.call(0, 10);
    cluster.run(200);
    let writes = cluster.writes;
    for _ in 0..50 {
        let call = cluster.call(0, 600);
        assert!(cluster.is_admitted(call));
        cluster.run(200);
    }
    assert_eq!((cluster.writes, cluster.messages), (writes, 0));
}

#[test]
fn a_storm_at_a_full_limit_writes_nothing_and_shares_its_recalls() {
    let mut cluster = three_nodes(Kind::Target, calls(2));
    cluster.call(0, 60_000);
    cluster.call(1, 60_000);
    cluster.run(200);
    let writes = cluster.writes;
    let mut storm = Vec::new();
    for _ in 0..1_000 {
        storm.extend([0, 1, 2, 2, 2].map(|node| cluster.call(node, 10)));
        cluster.run(1);
    }
    cluster.run(20);
    assert!(storm.iter().all(|call| matches!(cluster.fate(*call), Fate::Refused { .. })));
    assert!(storm.iter().all(|call| cluster.wait_ms(*call) <= 10));
    assert_eq!(cluster.writes, writes);
    // Four recalls and their answers in each pause.
    assert!(cluster.messages <= 8 * 205, "{}", cluster.messages);
}

#[test]
fn a_limit_without_recent_calls_has_no_state_and_no_share() {
    for kind in Kind::ALL {
        let mut cluster = three_nodes(kind, CallLimits { max_cps: Some(50.0), ..calls(50) });
        assert_eq!((cluster.writes, cluster.watched()), (0, 0));
        cluster.call(0, 10);
        cluster.run(61_000);
        assert_eq!((cluster.held(), cluster.watched()), (0, 0), "{kind:?}");
    }
}

#[test]
fn a_node_that_drains_gives_its_spare_capacity_back() {
    let mut cluster = three_nodes(Kind::Target, calls(50));
    cluster.call(0, 10);
    cluster.run(200);
    cluster.membership(0).is_draining = true;
    cluster.run(200);
    assert_eq!(cluster.held(), 0);
}

#[test]
fn a_new_limit_counts_the_calls_that_are_up_on_other_nodes() {
    let mut cluster = three_nodes(Kind::Target, CallLimits::default());
    cluster.call(0, 60_000);
    cluster.configure(vec![Limited { kind: Kind::Target, limits: calls(2) }]);
    cluster.run(200);
    let later = [1, 2].map(|node| cluster.call(node, 60_000));
    cluster.run(200);
    assert_eq!(later.iter().filter(|call| cluster.is_admitted(**call)).count(), 1);
}

#[test]
fn forced_calls_take_the_spare_capacity_of_other_nodes_away() {
    let mut cluster = three_nodes(Kind::Source, calls(12));
    cluster.call(1, 10);
    cluster.run(200);
    let _forced: Vec<_> = (0..12).map(|_| cluster.force(0)).collect();
    cluster.run(100);
    let call = cluster.call(1, 10);
    cluster.run(200);
    assert!(matches!(cluster.fate(call), Fate::Refused { .. }));
}

#[test]
fn the_share_of_an_earlier_run_is_given_back_on_a_recall() {
    let mut cluster = three_nodes(Kind::Target, calls(1));
    cluster.plant(1, "calls one", 1);
    let call = cluster.call(0, 10);
    cluster.run(200);
    assert!(cluster.is_admitted(call));
}

#[test]
fn the_share_of_an_earlier_release_is_respected_and_not_recalled() {
    let mut cluster = three_nodes(Kind::Target, calls(3));
    cluster.plant(9, "calls one", 2);
    let both = [0, 0].map(|node| cluster.call(node, 5_000));
    cluster.run(200);
    assert!(cluster.is_admitted(both[0]));
    let Fate::Refused { limit, .. } = cluster.fate(both[1]) else { panic!("not refused") };
    assert_eq!((limit.share.as_deref(), cluster.messages), (Some("1"), 0));
}

#[test]
fn a_fraction_of_a_rate_that_an_earlier_release_leaves_admits_calls_more_slowly() {
    let mut cluster = three_nodes(Kind::Target, rate(1.0));
    cluster.plant(9, "rate one", 500);
    let mut admitted = 0;
    for _ in 0..40 {
        let call = cluster.call(0, 10);
        cluster.run(300);
        admitted += usize::from(cluster.is_admitted(call));
    }
    assert_eq!(admitted, 6);
}

#[test]
fn calls_wait_for_an_election_and_then_get_an_even_part() {
    for (max, part) in [(0, 0), (1, 1), (7, 2)] {
        let mut cluster = three_nodes(Kind::Target, calls(max));
        cluster.membership(0).has_lease = false;
        let burst: Vec<usize> = (0..4).map(|_| cluster.call(0, 60_000)).collect();
        cluster.run(1_000);
        assert!(!burst.iter().any(|call| cluster.is_admitted(*call)));
        cluster.run(1_000);
        assert_eq!(burst.iter().filter(|call| cluster.is_admitted(**call)).count(), part);
        cluster.membership(0).has_lease = true;
        cluster.run(200);
        assert!(cluster.held() >= u64::try_from(part).unwrap());
    }
}

#[test]
fn an_election_with_a_split_vote_neither_exceeds_a_limit_nor_refuses_a_call_with_room() {
    for (lease_ms, election_ms) in [(1_050, 400), (4_000, 1_500), (1_050, 2_000)] {
        for kind in Kind::ALL {
            let mut cluster = three_nodes(kind, calls(2));
            cluster.set_timing(lease_ms, election_ms);
            cluster.run(100);
            cluster.lose_leader(3 * election_ms + 100, lease_ms);
            let all = [0, 1, 2].map(|node| cluster.call(node, 10_000));
            cluster.run(20_000);
            assert_eq!(all.iter().filter(|call| cluster.is_admitted(**call)).count(), 2);
            cluster.assert_no_refusal_with_room();
        }
    }
}

#[test]
fn a_call_that_arrives_when_the_majority_is_lost_gets_the_even_part() {
    let mut cluster = three_nodes(Kind::Target, calls(3));
    cluster.lose_leader(60_000, 1_050);
    let call = cluster.call(0, 10);
    cluster.run(3_000);
    assert!(cluster.is_admitted(call));
}

#[test]
fn rows_keep_their_names_and_units_over_releases() {
    let cluster = three_nodes(Kind::User, calls(1));
    let log = cluster.log(0);
    let named =
        |of: &str| ["calls", "rate"].map(|what| super::Log::key(&log, &format!("{of}{what} x")));
    assert_eq!(row::keys(&log, &LimitKey::Trunk("x".into())), named(""));
    assert_eq!(row::keys(&log, &LimitKey::Group("x".into())), named("group "));
    assert_eq!(row::keys(&log, &LimitKey::Prefix("x".into())), named("prefix "));
    assert_eq!(Capacity::of(&rate(2.5)).starts, 2);
    for (is_user, max, want) in [(false, 2_500, 1_250), (true, 2, 1)] {
        let ([_, row], window_ns) = row::read(&log, [1, 2], &rate(2.5), is_user, &[]);
        assert_eq!(row.reservation(1, 0), Reservation { row: 2, max, want, least: 0 });
        assert_eq!(window_ns, 800_000_000);
    }
}
