//! Links that lose large packets, while heartbeats and leases pass.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::witness::WITNESS_SEEDS;
use super::world::World;
use super::{Plant, assert_seeds_pass, run, seeds};
use crate::command::Command;
use crate::raft_node::RaftNodeStatus;
use crate::state::NodeState;
use crate::types::NodeId;

/// From this seed on, links lose large packets too. Every other run has a witness.
pub(super) const MTU_SEEDS: u64 = 5_000_000_000;
/// The largest message that such a link passes.
pub(super) const MTU: usize = 1_300;

impl World {
    /// Gives the links of a node a small MTU, in both directions.
    fn narrow_links_of(&mut self, id: NodeId) {
        for other in self.ids() {
            self.narrow_links.extend([(id, other), (other, id)]);
        }
    }

    /// Changes which links have a small MTU.
    pub(super) fn change_mtu(&mut self, victim: NodeId) {
        self.narrow_links.clear();
        let leader = self.leader().unwrap_or(victim);
        match self.chance.below(6) {
            0 | 1 => self.narrow_links_of(leader),
            2 => self.narrow_links_of(victim),
            3 => self.narrow_links.extend([(leader, victim)]),
            4 => self.ids().into_iter().for_each(|id| self.narrow_links_of(id)),
            _ => {}
        }
    }

    /// A write that does not fit into a small packet, even when it is compressed.
    pub(super) fn write_large(&mut self, id: NodeId) -> Result<(), String> {
        let value: Bytes = (0..200).flat_map(|_| self.chance.next().to_le_bytes()).collect();
        let command = Command::put_item(b"sub/large", Some(Duration::from_secs(5)), value);
        self.propose(id, command, None).map(drop)
    }

    pub(super) fn status(&self, id: NodeId) -> RaftNodeStatus {
        self.hosts[&id].core.as_ref().expect("it runs").progress()
    }

    fn state_of(&self, id: NodeId) -> NodeState {
        let leader = self.leader().expect("a leader");
        let tables = self.hosts[&leader].core.as_ref().expect("it runs").tables();
        tables.read().node(id).expect("a member").state
    }

    /// Checks that for 10 s writes are committed, and neither the leader nor the holder changes.
    fn assert_steady(&mut self, case: &str) {
        let (leader, holder) = (self.leader().expect("a leader"), self.holder().expect("a holder"));
        let term = self.status(leader).term;
        let cost = self.cost_of(Duration::from_secs(10), holder, |_| true).expect("invariants");
        assert!(cost.moves == 0 && cost.unheld < Duration::from_millis(50), "{case}: {cost:?}");
        assert!(cost.silent < Duration::from_secs(1), "{case}: {cost:?}");
        assert_eq!((self.leader(), self.status(leader).term), (Some(leader), term), "{case}");
    }
}

/// Three nodes, five nodes, and a pair with a witness.
fn clusters() -> [(&'static str, World); 3] {
    let mut worlds = [
        ("three", World::calm(2, 3)),
        ("five", World::calm(0, 5)),
        ("pair", World::calm(WITNESS_SEEDS, 3)),
    ];
    worlds.iter_mut().for_each(|(_, world)| world.has_large_writes = true);
    worlds
}

#[test]
fn invariants_hold_with_links_that_lose_large_packets() {
    assert_seeds_pass(seeds(MTU_SEEDS, 4), |seed| run(seed, Plant::None));
}

#[test]
fn a_leader_or_holder_behind_a_small_mtu_steps_aside_once_and_returns_after_the_repair() {
    for (leads, holds) in [(true, false), (true, true), (false, true)] {
        for (name, mut world) in clusters() {
            let case = format!("{name}, leads {leads}, holds {holds}");
            let (holder, leader) = world.settle(leads && holds).expect("settles");
            let victim = if holds { holder } else { leader };
            world.narrow_links_of(victim);
            let cost = world.cost_of(Duration::from_secs(12), holder, |_| true).expect(&case);
            assert_eq!(cost.moves, u32::from(holds), "{case}");
            assert!(cost.unheld < Duration::from_millis(600), "{case}: {cost:?}");
            world.assert_steady(&case);

            let leader = world.leader().expect("a leader");
            assert!(leader != victim && !world.is_witness(leader), "{case}");
            assert_eq!(world.state_of(victim), NodeState::Down, "{case}");
            assert_eq!(world.status(leader).blocked, [victim].into(), "{case}");
            assert_eq!(world.status(victim).blocked, [leader].into(), "{case}");

            world.narrow_links.clear();
            world.pass(6).expect(&case);
            assert_eq!(world.state_of(victim), NodeState::Up, "{case}");
            assert_eq!(world.status(leader).blocked, BTreeSet::new(), "{case}");
        }
    }
}

#[test]
fn one_link_with_a_small_mtu_does_not_pass_the_leadership_back_and_forth() {
    for (name, mut world) in clusters() {
        let (holder, leader) = world.settle(false).expect("settles");
        world.narrow_links.extend([(holder, leader), (leader, holder)]);
        world.pass(8).expect(name);
        assert_eq!(world.leader(), Some(leader), "{name}");
        assert_ne!(world.holder(), Some(holder), "{name}");
        world.assert_steady(name);
    }
}

#[test]
fn the_holder_keeps_its_address_if_nobody_can_commit() {
    for has_slow_disks in [false, true] {
        for (name, mut world) in clusters() {
            let case = format!("{name}, slow disks {has_slow_disks}");
            let (holder, leader) = world.settle(false).expect("settles");
            for id in world.ids() {
                if has_slow_disks {
                    world.host(id).hangs = true;
                } else {
                    world.narrow_links_of(id);
                }
            }
            let cost = world.cost_of(Duration::from_secs(15), holder, |_| true).expect(&case);
            assert!(cost.moves == 0 && cost.unheld < Duration::from_millis(50), "{case}: {cost:?}");
            assert_eq!(world.leader(), Some(leader), "{case}");
            assert!(world.status(holder).is_log_stalled, "{case}");
        }
    }
}

/// A cluster, its leader and a follower. Large packets pass only from that follower to the leader, so the
/// leader appends the follower's large writes but cannot replicate them.
fn leader_that_cannot_commit() -> (World, NodeId, NodeId) {
    let mut world = World::calm(2, 3);
    let (_, leader) = world.settle(true).expect("settles");
    let follower = world.ids().into_iter().find(|id| *id != leader).expect("a follower");
    world.ids().into_iter().for_each(|id| world.narrow_links_of(id));
    world.narrow_links.remove(&(follower, leader));
    (world, leader, follower)
}

#[test]
fn a_follower_stops_repeating_its_writes_to_a_leader_that_cannot_commit() {
    let (mut world, leader, follower) = leader_that_cannot_commit();
    world.write_large(follower).expect("invariants");
    let resent =
        |world: &World| world.hosts[&follower].core.as_ref().expect("it runs").counters().resent;
    world.pass(4).expect("invariants");
    let before = resent(&world);
    world.pass(8).expect("invariants");
    assert!(world.status(follower).pending > 0);
    assert_eq!(resent(&world), before);

    let waiting = world.status(leader).last;
    world.narrow_links.clear();
    world.pass(6).expect("invariants");
    assert!(world.status(follower).applied > waiting);
}

#[test]
fn a_leader_that_cannot_commit_appends_a_repeated_write_only_once() {
    let (mut world, leader, follower) = leader_that_cannot_commit();
    let core = |world: &World, id| {
        let core = world.hosts[&id].core.as_ref().expect("it runs");
        (core.sizes().0, core.counters().resent)
    };
    let (bytes_before, _) = core(&world, leader);
    for _ in 0..50 {
        world.write_large(follower).expect("invariants");
    }
    world.pass(3).expect("invariants");
    assert!(core(&world, follower).1 >= 2, "the follower repeats its writes");
    let appended = core(&world, leader).0 - bytes_before;
    assert!((50 * 1_600..2 * 50 * 1_600).contains(&appended), "{appended} bytes");

    world.narrow_links.clear();
    // A write that had been dropped for good would stay pending for 30 s.
    let is_drained = (0..10).any(|_| {
        world.pass(1).expect("invariants");
        world.status(follower).pending == 0
    });
    assert!(is_drained, "the writes are committed after the repair");
}

/// These seeds once filled the log with copies.
#[test]
fn the_log_stays_bounded_through_long_stalls() {
    for seed in [5_001_700_033, 7_000_700_003] {
        assert_seeds_pass(seed..seed + 1, |seed| run(seed, Plant::None));
    }
}
