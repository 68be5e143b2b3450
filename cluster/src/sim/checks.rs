//! The invariants: an acknowledged write is never lost, an address has one holder at a time, nodes
//! at the same index have the same tables, nothing grows without limit, and once all faults are
//! healed all nodes agree.

use std::collections::{BTreeMap, BTreeSet};

use super::ADDRESSES;
use super::client::value_of;
use super::world::World;
use crate::raft_node::RaftNode;
use crate::state::NodeState;
use crate::types::NodeId;

impl World {
    /// A term has only one leader.
    pub(super) fn check_leader(&mut self, id: NodeId) -> Result<(), String> {
        let Some(core) = &self.host(id).core else {
            return Ok(());
        };
        let Some(term) = core.leads_in_term() else {
            return Ok(());
        };
        let first = *self.record.leaders.entry(term).or_insert(id);
        if first != id {
            return Err(format!("term {term} has two leaders: {first} and {id}"));
        }
        Ok(())
    }

    /// At every instant at most one node has an address on its device and may answer for it: its
    /// process runs, and its lease is valid. A new lease does not revive an address that has fallen
    /// silent and is being removed, because the edge releases addresses before it refreshes any.
    pub(super) fn check_holders(&self) -> Result<(), String> {
        for (address, _) in ADDRESSES {
            let mut holder = None;
            for (id, host) in &self.hosts {
                let Some(core) = &host.core else {
                    continue;
                };
                let local = host.local(self.now);
                let is_alive =
                    host.edge.wanted.contains(address) || host.kernel.answers(local, address);
                let answers = core.leased(local) && host.edge.holds(address) && is_alive;
                if host.paused_until > self.now || !answers {
                    continue;
                }
                if let Some(other) = holder.replace(*id) {
                    return Err(format!(
                        "{address} is held by two at {:?}: {other} and {id}",
                        self.now
                    ));
                }
            }
        }
        Ok(())
    }

    pub(super) fn check_digest(&mut self, id: NodeId) -> Result<(), String> {
        if self.diverged.contains(&id) {
            return Ok(());
        }
        let Some(core) = &self.host(id).core else {
            return Ok(());
        };
        let index = core.applied();
        let digest = core.tables().read().digest();
        let known = *self.record.digests.entry(index).or_insert(digest);
        if known != digest {
            return Err(format!("node {id} differs at index {index}"));
        }
        Ok(())
    }

    pub(super) fn check_bounds(&mut self, id: NodeId) -> Result<(), String> {
        let Some(core) = &self.host(id).core else {
            return Ok(());
        };
        let (log_bytes, pending, waiting) = core.sizes();
        let rows = core.tables().read().members().count();
        if rows > 9 {
            return Err(format!("node {id} knows {rows} members"));
        }
        if log_bytes > 512 * 1024 || pending > 4_096 || waiting > 5_000 {
            return Err(format!("node {id} grows: {log_bytes}, {pending}, {waiting}"));
        }
        Ok(())
    }

    /// After all faults are healed all nodes are up and equal, and have everything that was
    /// acknowledged.
    pub(super) fn check_converged(&self) -> Result<(), String> {
        let mut first: Option<(u64, u128)> = None;
        let mut held: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
        for (id, host) in &self.hosts {
            let core = host.core.as_ref().ok_or(format!("node {id} does not run"))?;
            let status = core.progress();
            let tables = core.tables();
            let tables = tables.read();
            let here = (status.applied, tables.digest());
            let there = *first.get_or_insert(here);
            if here.0.abs_diff(there.0) > 50 || (here.0 == there.0 && here.1 != there.1) {
                return Err(format!("node {id} is at {}, another at {}", here.0, there.0));
            }
            let rows: BTreeSet<NodeId> = tables.members().map(|(id, _)| id).collect();
            let hosts: BTreeSet<NodeId> = self.hosts.keys().copied().collect();
            if rows != hosts || status.voters != hosts || !status.learners.is_empty() {
                let all = self.hosts.values().filter_map(|host| host.core.as_ref());
                let all: Vec<_> = all.map(RaftNode::progress).collect();
                return Err(format!("{id} has rows {rows:?}; there are {hosts:?}: {all:#?}"));
            }
            if tables.format() != self.lowest_format() {
                return Err(format!("{id} writes format {}", tables.format()));
            }
            for (other, node) in tables.members() {
                if node.state != NodeState::Up {
                    let status = self.hosts.get(&other).and_then(|host| host.core.as_ref());
                    let status = status.map(RaftNode::progress);
                    let ours = core.progress();
                    return Err(format!("{id} says that {other} is {node:?}: {status:?} {ours:?}"));
                }
            }
            for (address, _) in ADDRESSES {
                let by_core = core.holds(host.local(self.now), address);
                let by_edge = host.edge.holds(address);
                if by_core {
                    held.entry(address).or_default().push(*id);
                    if !by_edge {
                        return Err(format!("the edge of {id} does not know of {address}"));
                    }
                }
            }
            self.check_kept(*id, core)?;
        }
        for (address, _) in ADDRESSES {
            if held.get(address).map(Vec::len) != Some(1) {
                return Err(format!("{address} is held by {:?}", held.get(address)));
            }
        }
        Ok(())
    }

    fn check_kept(&self, id: NodeId, core: &RaftNode) -> Result<(), String> {
        let tables = core.tables();
        let tables = tables.read();
        for (key, version) in &self.record.acked {
            match tables.dialog(key) {
                Some(dialog) => {
                    let bytes = dialog.value().first_chunk().expect("a version");
                    let found = u64::from_be_bytes(*bytes);
                    if dialog.value() != value_of(*key, found) {
                        return Err(format!("{id} has a value of {key:?} that nobody wrote"));
                    }
                    if found < *version {
                        return Err(format!("{id} lost {key:?}: {found} instead of {version}"));
                    }
                }
                None if self.record.ending.contains(key) => {}
                None => return Err(format!("{id} lost {key:?}, version {version}")),
            }
        }
        let risen = self.record.acked_deletes.iter().find(|key| tables.dialog(key).is_some());
        match risen {
            Some(key) => Err(format!("{key:?} was deleted and is back on {id}")),
            None => Ok(()),
        }
    }
}
