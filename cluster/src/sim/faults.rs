//! The faults, and how they are healed at the end.

use std::time::Duration;

use super::world::{SLOW_MS, SYNC_MS, World};
use crate::raft_node::Input;
use crate::types::NodeId;

/// The longest sync of a disk that is stuck.
const STUCK_MS: u64 = 4_000;

impl World {
    pub(super) fn strike(&mut self) -> Result<(), String> {
        if self.keep_absence() {
            return Ok(());
        }
        self.faults += 1;
        let ids = self.ids();
        let victim = self.chance.pick(&ids);
        if self.has_large_writes && self.chance.percent(70) {
            // A small MTU needs several quiet seconds to show.
            if self.narrow_links.is_empty() || self.chance.percent(15) {
                self.change_mtu(victim);
            }
            return Ok(());
        }
        if self.has_guardians && self.chance.percent(40) {
            let leader = self.leader().filter(|_| self.chance.percent(50));
            self.kill_process(leader.unwrap_or(victim));
            return Ok(());
        }
        match self.chance.below(14) {
            0 | 1 => crash(self, victim),
            2 => power_cut(self, &ids),
            3 | 4 => {
                let ms = self.chance.range(200, 5_000);
                let until = self.now + Duration::from_millis(ms);
                self.host(victim).paused_until = until;
            }
            5 => split(self, &ids),
            6 => {
                // Cut off one node, usually the leader.
                self.side = [self.leader().unwrap_or(victim)].into();
            }
            7 => self.side = [victim].into(),
            8 => {
                self.side.clear();
                self.one_way.clear();
            }
            9 => {
                // Slow for a long time, or stuck for seconds.
                let stuck = self.chance.percent(30);
                let host = self.host(victim);
                host.sync_ms_max = match host.sync_ms_max {
                    SYNC_MS if stuck => STUCK_MS,
                    SYNC_MS => SLOW_MS,
                    _ => SYNC_MS,
                };
            }
            10 => {
                if let Some(leader) = self.leader() {
                    self.give(leader, Input::TransferLeader(victim))?;
                }
            }
            11 => {
                let host = self.host(victim);
                host.hangs = !host.hangs;
            }
            12 => self.loss_percent = self.chance.below(25),
            _ => {
                let to_it = self.chance.percent(50);
                self.cut_one_way(victim, to_it);
            }
        }
        Ok(())
    }

    pub(super) fn heal(&mut self) {
        self.side.clear();
        self.one_way.clear();
        self.narrow_links.clear();
        self.loss_percent = 0;
        for id in self.ids() {
            self.host(id).sync_ms_max = SYNC_MS;
            self.host(id).hangs = false;
            if self.host(id).core.is_none() {
                self.start_after(id, 10);
            }
        }
    }
}

fn crash(world: &mut World, id: NodeId) {
    world.crash(id);
    let ms = world.chance.range(50, 4_000);
    world.start_after(id, ms);
}

/// A majority of the nodes, or all of them, lose power at the same moment.
fn power_cut(world: &mut World, ids: &[NodeId]) {
    let all = world.chance.percent(50);
    for (n, id) in ids.iter().enumerate() {
        if all || n <= ids.len() / 2 {
            crash(world, *id);
        }
    }
}

fn split(world: &mut World, ids: &[NodeId]) {
    world.side.clear();
    for id in ids {
        if world.chance.percent(50) {
            world.side.insert(*id);
        }
    }
}
