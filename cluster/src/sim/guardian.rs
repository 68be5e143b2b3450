//! Nodes with guardians, whose notices come at once, late, twice, or only to some members.

use std::collections::BTreeSet;
use std::time::Duration;

use sbc_proto::cluster::v1::DeathNotice;

use super::world::{Happening, World};
use super::{ADDRESSES, GUARDED_SEEDS, Plant, assert_seeds_pass, run, seeds};
use crate::config::Timing;
use crate::raft_node::Input;
use crate::types::NodeId;

impl World {
    /// Kills a process. Returns the notice of its guardian, which has removed the addresses.
    pub(super) fn die(&mut self, id: NodeId) -> Option<DeathNotice> {
        let known = self.host(id).edge.leader.take();
        self.crash(id);
        let (term, leader) = known?;
        let host = self.host(id);
        host.kernel.keep_only(&BTreeSet::new());
        let removed = ADDRESSES.iter().map(|(address, _)| (*address).to_owned()).collect();
        Some(DeathNotice { node: id.0, boot: host.disk.boot, term, led: leader == id, removed })
    }

    /// The process dies, and its supervisor may start it again before the guardian is done.
    pub(super) fn kill_process(&mut self, id: NodeId) {
        let notice = self.die(id);
        let longest = self.chance.pick(&[20, 300, 4_000]);
        let ms = self.chance.range(1, longest);
        self.start_after(id, ms);
        let Some(notice) = notice else { return };
        for to in self.ids() {
            for _ in 0..self.chance.pick(&[0, 1, 1, 1, 2]) {
                let longest = self.chance.pick(&[20, 20, 4_000]);
                let ms = self.chance.range(1, longest);
                self.after_ms(ms, Happening::Deliver(to, Input::Death(notice.clone())));
            }
        }
    }

    /// Kills the holder of the first address in a calm run. Returns its notice, which nobody has yet.
    fn kill_quietly(&mut self, leads: bool) -> DeathNotice {
        let (holder, _) = self.settle(leads).expect("a calm cluster");
        self.die(holder).expect("it knew a leader")
    }

    pub(super) fn tell(&mut self, notice: &DeathNotice, members: impl IntoIterator<Item = NodeId>) {
        for to in members {
            let ms = self.chance.range(1, 10);
            self.after_ms(ms, Happening::Deliver(to, Input::Death(notice.clone())));
        }
    }

    pub(super) fn wait(&mut self, ms: u64) {
        self.run_until(self.now + Duration::from_millis(ms), |_| false).expect("the invariants");
    }

    pub(super) fn time_until_held(&mut self) -> Duration {
        let since = self.now;
        let end = since + Duration::from_secs(5);
        self.run_until(end, |world| world.holder().is_some()).expect("the invariants");
        self.now - since
    }

    /// Whether a node is live, and its epoch, in the leader's tables.
    fn member_status(&self, id: NodeId) -> (bool, u64) {
        let leader = self.hosts[&self.leader().expect("a leader")].core.as_ref().expect("it runs");
        let tables = leader.tables();
        let tables = tables.read();
        tables.node(id).map(|row| (row.state.is_live(), row.epoch)).expect("a member")
    }
}

#[test]
fn invariants_hold_with_guardians() {
    assert_seeds_pass(seeds(GUARDED_SEEDS, 2), |seed| run(seed, Plant::None));
}

/// Messages and syncs take up to 8 ms each here.
#[test]
fn a_notice_ends_the_wait_and_one_survivor_of_a_leader_passes_it_on() {
    for seed in 0..12_u64 {
        let nodes = if seed.is_multiple_of(4) { 5 } else { 3 };
        let mut world = World::calm(seed, nodes);
        let notice = world.kill_quietly(!seed.is_multiple_of(3));
        let dead = NodeId(notice.node);
        let mut told: Vec<NodeId> = world.ids().into_iter().filter(|id| *id != dead).collect();
        if seed % 3 == 2 {
            told = vec![world.chance.pick(&told)];
        }
        world.tell(&notice, told);
        let gap = world.time_until_held();
        assert!(gap < Duration::from_millis(130), "seed {seed}: {gap:?}");
        world.wait(500);
        assert_eq!(world.member_status(dead), (false, 2), "seed {seed}: down once, and for good");
        for id in world.ids().into_iter().filter(|id| *id != dead) {
            assert_eq!(world.member_status(id), (true, 1), "seed {seed}: node {id}");
        }
    }
}

#[test]
fn the_lease_that_a_dead_leader_gave_to_another_node_is_respected() {
    let mut world = World::calm(1, 5);
    let (holder, leader) = world.settle(false).expect("a calm cluster");
    let notice = world.die(leader).expect("it led");
    world.side = [holder].into();
    world.tell(&notice, world.ids());
    world.wait(Timing::DEFAULT.lease.as_millis().try_into().expect("short"));
    assert_eq!([world.member_status(leader), world.member_status(holder)], [(false, 2), (true, 1)]);
}

#[test]
fn a_notice_that_lacks_an_address_of_its_node_has_no_effect() {
    let mut world = World::calm(1, 3);
    let mut notice = world.kill_quietly(false);
    notice.removed.remove(0);
    world.tell(&notice, world.ids());
    assert!(world.time_until_held() > Timing::DEFAULT.lease);
}

/// The last leader has never heard of the next run, which is cut off and has its lease from another.
#[test]
fn a_late_notice_does_not_hit_the_next_run() {
    for (leads, changes_leader) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut world = World::calm(2, 3);
        let notice = world.kill_quietly(leads);
        let node = NodeId(notice.node);
        world.start_after(node, 1);
        assert!(world.time_until_held() < Timing::DEFAULT.lease);
        world.wait(300);
        assert_eq!(world.holder(), Some(node));
        let others: Vec<NodeId> = world.ids().into_iter().filter(|id| *id != node).collect();
        if changes_leader {
            let leader = world.leader().expect("a leader");
            let next = others.iter().find(|id| **id != leader).expect("a third node");
            world.give(leader, Input::TransferLeader(*next)).expect("a transfer");
            world
                .run_until(world.now + Duration::from_secs(1), |w| w.leader() != Some(leader))
                .expect("the invariants");
            world.side = [node].into();
        }
        world.tell(&notice, others);
        world.wait(400);
        assert_eq!(world.member_status(node), (true, 1), "{leads}, {changes_leader}");
    }
}
