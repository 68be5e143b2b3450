//! The cost of a single fault in an otherwise calm run: which node holds an address, and how long
//! writes take.

use std::time::Duration;

use super::ADDRESSES;
use super::world::{SYNC_MS, World};
use crate::command::Command;
use crate::raft_node::{Input, RaftNode};
use crate::state::NodeState;
use crate::types::NodeId;

/// The cost of a fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Cost {
    /// The longest time in which no node held the first address.
    pub(super) unheld: Duration,
    /// The number of times that this address went to another node.
    pub(super) moves: u32,
    /// The longest time in which no write was acknowledged.
    pub(super) silent: Duration,
    /// The 95th percentile of the time that writes took on the other nodes.
    pub(super) slow: Duration,
}

impl World {
    pub(super) fn holder(&self) -> Option<NodeId> {
        let (address, _) = ADDRESSES[0];
        let holds = |id: &NodeId| {
            let host = &self.hosts[id];
            host.core.as_ref().is_some_and(|core| core.holds(host.local(self.now), address))
        };
        self.ids().into_iter().find(holds)
    }

    /// Lets the cluster settle, with the first address and the leadership on one node if `leads`,
    /// else on two. Returns the holder and the leader.
    pub(super) fn settle(&mut self, leads: bool) -> Result<(NodeId, NodeId), String> {
        self.run_until(Duration::from_secs(4), |_| false)?;
        let holder = self.holder().ok_or("nobody holds the address")?;
        let leader = self.leader().ok_or("there is no leader")?;
        let other = self.ids().into_iter().find(|id| *id != holder && !self.is_witness(*id));
        let other = other.ok_or("one node")?;
        let wanted = if leads { holder } else { other };
        if (leader == holder) != leads {
            self.give(leader, Input::TransferLeader(wanted))?;
        }
        // Wait until the change of leader has no more effect. The random part varies the phase of
        // the lease renewals.
        let settled = self.now + Duration::from_millis(2_000 + self.chance.below(100));
        self.run_until(settled, |_| false)?;
        match self.leader() {
            Some(leader) if (leader == holder) == leads && self.holder() == Some(holder) => {
                Ok((holder, leader))
            }
            _ => Err("the leadership did not settle as asked".to_owned()),
        }
    }

    /// Kills the node that holds the first address, which is the leader if `leads`. Returns the
    /// time until another node holds it.
    pub(super) fn kill_holder(&mut self, leads: bool) -> Result<Duration, String> {
        self.settle(leads)?;
        let died = self.now;
        let holder = self.holder().ok_or("nobody holds the address")?;
        self.crash(holder);
        self.run_until(died + Duration::from_secs(10), |world| world.holder().is_some())?;
        match self.holder() {
            Some(_) => Ok(self.now - died),
            None => Err("nobody took the address".to_owned()),
        }
    }

    /// For 8 s the disk of one node is slow, or hangs if `sync_ms` is `None`: the leader's if
    /// `of_leader`, else that of the address holder. Returns the cost.
    pub(super) fn spoil_disk(
        &mut self,
        leads: bool,
        of_leader: bool,
        sync_ms: Option<u64>,
    ) -> Result<Cost, String> {
        let (holder, leader) = self.settle(leads)?;
        let victim = if of_leader { leader } else { holder };
        match sync_ms {
            Some(ms) => self.host(victim).sync_ms_max = ms,
            None => self.host(victim).hangs = true,
        }
        let counts = |id| sync_ms.is_some() || id != victim;
        let cost = self.cost_of(Duration::from_secs(8), holder, counts)?;
        let host = self.host(victim);
        (host.sync_ms_max, host.hangs) = (SYNC_MS, false);
        Ok(cost)
    }

    /// Cuts off the holder of the first address in one direction for 5 s: inbound if `deaf`, else
    /// outbound. The holder is the leader if `leads`. Returns the cost.
    pub(super) fn cut_holder_one_way(&mut self, leads: bool, deaf: bool) -> Result<Cost, String> {
        let (holder, _) = self.settle(leads)?;
        self.cut_one_way(holder, deaf);
        self.cost_of(Duration::from_secs(5), holder, |id| id != holder)
    }

    /// Runs for some time after a fault, and returns what it cost. `holder` had the first address.
    /// Only writes on the nodes that `counts` selects are considered for [`Cost::slow`].
    pub(super) fn cost_of(
        &mut self,
        time: Duration,
        holder: NodeId,
        counts: impl Fn(NodeId) -> bool,
    ) -> Result<Cost, String> {
        let mut cost = Cost::default();
        let until = self.now + time;
        let (mut last, mut held, mut acked, mut counted) =
            (holder, self.now, self.now, self.acked());
        self.record.slow.clear();
        while self.now < until {
            let look = self.now + Duration::from_millis(5);
            self.run_until(look, |_| false)?;
            self.now = look;
            if let Some(holder) = self.holder() {
                cost.unheld = cost.unheld.max(self.now - held);
                cost.moves += u32::from(holder != last);
                (last, held) = (holder, self.now);
            }
            if self.acked() > counted {
                cost.silent = cost.silent.max(self.now - acked);
                (acked, counted) = (self.now, self.acked());
            }
        }
        cost.unheld = cost.unheld.max(self.now - held);
        cost.silent = cost.silent.max(self.now - acked);
        let mut took: Vec<Duration> = std::mem::take(&mut self.record.slow)
            .into_iter()
            .filter(|(id, _)| counts(*id))
            .map(|(_, took)| took)
            .collect();
        took.sort();
        cost.slow = took.get(took.len() * 19 / 20).copied().unwrap_or(Duration::MAX);
        Ok(cost)
    }

    /// In a cluster of two one node leaves, and is switched off at the moment that its removal is
    /// answered. Returns whether the other one goes on alone.
    pub(super) fn shrink_to_one(&mut self, leader_goes: bool) -> Result<bool, String> {
        let (_, leader) = self.settle(true)?;
        let other = self.ids().into_iter().find(|id| *id != leader).ok_or("one node")?;
        let (goes, stays) = if leader_goes { (leader, other) } else { (other, leader) };
        self.propose(goes, Command::drain(goes, false), None)?;
        let end = self.now + Duration::from_secs(5);
        let state = |world: &World| {
            let tables = world.hosts[&goes].core.as_ref().map(RaftNode::tables)?;
            let tables = tables.read();
            tables.node(goes).map(|row| row.state)
        };
        self.run_until(end, |world| state(world) == Some(NodeState::Drained))?;
        let removal = self.propose(goes, Command::remove_node(goes), None)?;
        self.run_until(end, |world| world.record.orders.contains(&removal))?;
        if !self.record.orders.contains(&removal) {
            return Err("the removal was not answered".to_owned());
        }
        self.remove_host(goes);
        // Wait until the last lease has run out.
        self.run_until(self.now + Duration::from_secs(3), |_| false)?;
        Ok(self.holder() == Some(stays) && self.leader() == Some(stays))
    }
}
