//! A majority is restored from backups, and goes on without the members that have the latest state.

use std::collections::BTreeSet;
use std::time::Duration;

use super::small_mtu::MTU_SEEDS;
use super::world::World;
use super::{assert_seeds_pass, seeds};
use crate::raft_node::{Input, RaftNode};
use crate::types::NodeId;

impl World {
    /// Lets a random time of up to `seconds` pass, with some elections among the reachable members.
    fn pass_with_elections(&mut self, seconds: u64) -> Result<(), String> {
        for _ in 0..self.chance.below(seconds) {
            let successor = self.chance.pick(&self.ids());
            let can_lead = self.hosts[&successor].core.is_some() && !self.side.contains(&successor);
            if let Some(leader) = self.leader().filter(|_| can_lead && self.chance.percent(40)) {
                self.give(leader, Input::TransferLeader(successor))?;
            }
            self.pass(1)?;
        }
        self.pass(2)
    }

    /// Returns the members that keep the latest state. They are switched off or cut off.
    fn restore_majority(&mut self) -> Result<BTreeSet<NodeId>, String> {
        self.pass(3)?;
        let mut ids = self.ids();
        let first = self.chance.pick(&ids);
        ids.sort_by_key(|id| (*id < first, *id));
        let (restored, others) = ids.split_at(ids.len() / 2 + 1);
        let mut backups = Vec::new();
        for id in restored {
            backups.push((*id, self.host(*id).disk.copy()));
            let seconds = self.chance.below(2);
            self.pass(seconds)?;
        }
        self.pass_with_elections(6)?;
        self.side = others.iter().copied().collect();
        for id in &ids {
            if restored.contains(id) || self.chance.percent(50) {
                self.crash(*id);
            }
        }
        // A restore takes longer than a lease.
        self.pass(2)?;
        // The two branches share no record, and only the restored one is compared with it.
        self.record.forget();
        self.diverged = self.side.clone();
        for (id, mut backup) in backups {
            // The boot number follows the clock.
            backup.boot += 100;
            self.host(id).disk = backup;
            self.start_after(id, 10);
        }
        self.pass(2)?;
        self.pass_with_elections(10)?;
        Ok(self.side.clone())
    }

    fn has_lease(&self, id: NodeId) -> bool {
        let host = &self.hosts[&id];
        host.core.as_ref().is_some_and(|core| core.leased(host.local(self.now)))
    }

    /// No member may take another for diverged, unless a restore has forked the log between them.
    pub(super) fn check_divergence(&self, id: NodeId) -> Result<(), String> {
        let peers = self.hosts[&id].core.as_ref().map(RaftNode::diverged).unwrap_or_default();
        let is_forked = self.diverged.contains(&id);
        if let Some(peer) = peers.iter().find(|peer| self.diverged.contains(peer) == is_forked) {
            return Err(format!("{id} finds that its log differs at some index from {peer}'s"));
        }
        if is_forked && self.has_lease(id) {
            return Err(format!("{id} has a lease for its diverged log"));
        }
        Ok(())
    }
}

/// Each step also checks that no address has two holders.
fn play(seed: u64) -> Result<(), String> {
    let mut world = World::calm(seed, if seed.is_multiple_of(3) { 5 } else { 3 });
    let forked = world.restore_majority()?;
    let sound: BTreeSet<NodeId> =
        world.ids().into_iter().filter(|id| !forked.contains(id)).collect();
    world.pass(2)?;
    let leader = world.leader().ok_or("the restored majority has no leader")?;
    let holder = world.holder().ok_or("the restored majority serves no address")?;
    let term = world.status(leader).term;
    forked.iter().for_each(|id| world.start_after(*id, 0));
    world.side.clear();
    let cost = world.cost_of(Duration::from_secs(8), holder, |_| true)?;
    if cost.unheld > Duration::from_millis(400) || world.status(leader).term != term {
        return Err(format!("the majority was disturbed: {cost:?}, {:?}", world.status(leader)));
    }
    for id in world.ids() {
        let status = world.status(id);
        if status.diverged != *if forked.contains(&id) { &sound } else { &forked } {
            return Err(format!("{id} does not name the other branch: {status:?}"));
        }
    }
    // The operator stops the diverged members.
    forked.iter().for_each(|id| world.crash(*id));
    world.pass(6)?;
    match sound.iter().find(|id| !world.status(**id).diverged.is_empty()) {
        Some(id) => Err(format!("{id} still names a member that has stopped")),
        None => Ok(()),
    }
}

#[test]
fn invariants_hold_when_a_restored_majority_meets_the_members_with_the_latest_state() {
    assert_seeds_pass(seeds(MTU_SEEDS, 6), play);
}
