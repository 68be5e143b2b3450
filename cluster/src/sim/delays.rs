//! Short hand-over delays, alone and beside others. Each step of a run checks that no address has two
//! holders.

use std::time::Duration;

use super::world::{FAULTS_UNTIL, World};
use super::{Chance, Plant};
use crate::config::Timing;
use crate::types::NodeId;

const SHORT: Duration = Duration::from_millis(300);
/// The longest silence that [`SHORT`] is meant for.
const TARGET: Duration = Duration::from_millis(400);

/// The times of a process in a cluster whose operator keeps changing them.
pub(super) fn any_timing(chance: &mut Chance) -> Timing {
    let short = Timing::with_handover(SHORT);
    let long = Duration::from_secs(3);
    chance.pick(&[
        short,
        short,
        short,
        short.without_fence(),
        Timing::with_handover(Timing::HANDOVER_MIN),
        Timing::with_handover(2 * SHORT),
        Timing::DEFAULT,
        Timing { lease: long - SHORT, ..Timing::with_handover(long) },
    ])
}

/// Runs the faults of a seed, while each start of a process has other times.
pub(super) fn run_mixed(seed: u64) -> Result<(), String> {
    let mut world = World::new(seed, if seed.is_multiple_of(3) { 5 } else { 3 }, Plant::None);
    world.mixes_timings = true;
    world.run_until(FAULTS_UNTIL + Duration::from_secs(3), |_| false)
}

fn short_world(seed: u64, nodes: u64) -> World {
    let mut world = World::calm(seed, nodes);
    for id in world.ids() {
        world.host(id).timing = Timing::with_handover(SHORT);
    }
    world
}

impl World {
    fn lapses(&mut self, id: NodeId) -> u64 {
        self.host(id).core.as_ref().expect("it runs").counters().lease_lapses
    }

    /// The number of times that a node was declared down.
    fn epoch(&self, id: NodeId) -> u64 {
        let cores = self.hosts.values().filter_map(|host| host.core.as_ref());
        let epochs = cores.filter_map(|core| {
            let tables = core.tables();
            let tables = tables.read();
            tables.node(id).map(|node| node.epoch)
        });
        epochs.max().expect("a member")
    }

    /// The time until a node other than `former` holds the first address.
    fn until_successor_of(&mut self, former: NodeId) -> Result<Duration, String> {
        let began = self.now;
        let has_successor = |world: &World| world.holder().is_some_and(|holder| holder != former);
        self.run_until(began + Duration::from_secs(10), has_successor)?;
        Ok(self.now - began)
    }
}

#[test]
fn a_short_delay_is_kept_whether_the_holder_dies_sleeps_or_is_cut_off_and_whether_it_leads() {
    let faults: [fn(&mut World, NodeId); 3] = [
        |world, id| world.crash(id),
        |world, id| world.host(id).paused_until = world.now + Duration::from_secs(5),
        |world, id| world.side = [id].into(),
    ];
    for (seed, fault) in (0_u64..).step_by(2).zip(faults) {
        for (nodes, leads) in [(3, true), (3, false), (5, true)] {
            let mut world = short_world(seed, nodes);
            let (holder, _) = world.settle(leads).expect("settles");
            fault(&mut world, holder);
            let gap = world.until_successor_of(holder).expect("one holder");
            assert!(gap < TARGET, "seed {seed}, {nodes} nodes, leads {leads}: {gap:?}");
        }
    }
}

#[test]
fn a_short_delay_without_a_fence_gives_two_holders() {
    let mut world = short_world(0, 3);
    world.plant = Plant::NoFence;
    let reason = world.kill_holder(false).and_then(|_| world.pass(1)).expect_err("two holders");
    assert!(reason.contains("held by two kernels"), "{reason}");
}

#[test]
fn the_death_of_the_leader_costs_the_holder_no_short_lease() {
    for seed in [0, 2, 4] {
        let mut world = short_world(seed, 3);
        let (holder, leader) = world.settle(false).expect("settles");
        let before = world.lapses(holder);
        world.crash(leader);
        world.pass(2).expect("one holder");
        assert_eq!((world.holder(), world.lapses(holder)), (Some(holder), before), "seed {seed}");
    }
}

#[test]
fn each_node_is_waited_for_as_long_as_it_needs_by_a_leader_with_other_times() {
    let short = Timing::with_handover(SHORT);
    for (of_holder, of_others) in [(short, Timing::DEFAULT), (short.without_fence(), short)] {
        let mut world = World::calm(0, 3);
        for id in world.ids() {
            world.host(id).timing = of_others;
        }
        let (holder, _) = world.settle(false).expect("settles");
        world.host(holder).timing = of_holder;
        world.restart(holder).expect("one holder");
        world.pass(1).expect("one holder");
        assert_eq!(world.holder(), Some(holder));
        let epoch = world.epoch(holder);
        world.crash(holder);
        let gap = world.until_successor_of(holder).expect("one holder");
        let around = of_holder.lease - SHORT / 3..of_holder.handover + SHORT / 3;
        assert!(around.contains(&gap), "{gap:?} with {of_holder:?}");
        world.pass(2).expect("one holder");
        assert_eq!(world.epoch(holder), epoch + 1, "it stays down, with {of_holder:?}");
    }
}

/// The addresses of the previous process are on their devices for a second, without a fence.
#[test]
fn a_node_that_has_just_shortened_its_delay_is_waited_for_as_before() {
    let mut world = World::calm(0, 3);
    let (holder, _) = world.settle(false).expect("settles");
    world.host(holder).timing = Timing::with_handover(SHORT);
    world.crash(holder);
    world.start_after(holder, 10);
    let is_recorded = |world: &World| {
        let mut cores = world.hosts.values().filter_map(|host| host.core.as_ref());
        cores.any(|core| core.tables().read().handover_of(holder) == SHORT)
    };
    world.run_until(world.now + Duration::from_secs(1), is_recorded).expect("one holder");
    assert!(is_recorded(&world));
    world.crash(holder);
    let gap = world.until_successor_of(holder).expect("one holder");
    assert!(gap > Duration::from_secs(1), "{gap:?}");
}

/// As when all nodes share a host that stalls.
#[test]
fn a_pause_of_all_nodes_moves_no_address() {
    for leads in [true, false] {
        let mut world = short_world(2, 3);
        let (holder, _) = world.settle(leads).expect("settles");
        for id in world.ids() {
            world.host(id).paused_until = world.now + 2 * SHORT;
        }
        world.pass(2).expect("one holder");
        assert_eq!(world.holder(), Some(holder), "leads: {leads}");
    }
}
