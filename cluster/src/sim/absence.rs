//! The admission of messages as the channel decides it, and a member that is switched off while the
//! others join, leave and are replaced.

use std::time::Duration;

use super::operator::Change;
use super::world::{FAULTS_UNTIL, World};
use super::{Plant, SEEDS_TO_FIND, assert_seeds_pass, run, seeds};
use crate::member_status::MemberStatus;
use crate::types::NodeId;

/// From this seed on, one member is away for most of the run.
pub(super) const ABSENT_SEEDS: u64 = 2_000_000_000;
const AWAY_FROM: Duration = Duration::from_secs(2);

impl World {
    pub(super) fn is_away(&self, id: NodeId) -> bool {
        self.absent == Some(id) && (AWAY_FROM..FAULTS_UNTIL).contains(&self.now)
    }

    /// Switches the absent member off. True if no other fault shall strike now: the operator needs quiet
    /// times to change several members.
    pub(super) fn keep_absence(&mut self) -> bool {
        let Some(id) = self.absent else { return false };
        if self.hosts.get(&id).is_some_and(|host| host.core.is_some()) {
            self.crash(id);
        }
        self.chance.percent(85)
    }

    /// Whether `to` takes a message of `from`. A refused sender has the proof of its removal, and stops.
    pub(super) fn admits(&mut self, to: NodeId, from: NodeId) -> Result<bool, String> {
        let Some(core) = &self.hosts[&to].core else { return Ok(true) };
        let (tables, leaving) = (core.tables(), core.leaving());
        let tables = tables.read();
        let is_refused = match MemberStatus::of(from, &tables, &leaving) {
            MemberStatus::Member => false,
            MemberStatus::Newer => self.plant == Plant::RefusesNewer && tables.node(to).is_some(),
            // The channel lets an open stream outlast a removal by seconds, and only faults break one.
            MemberStatus::Removed => !self.calm,
        };
        if !is_refused || !self.hosts.contains_key(&from) {
            return Ok(!is_refused);
        }
        match self.operator.change {
            Some(Change::Leave(id)) if id == from => {}
            // A join that was repeated has replaced the node's first id.
            Some(Change::Await { id, .. }) if id == from && tables.has_assigned(id) => {}
            Some(_) | None => return Err(format!("{to} has stopped the member {from}")),
        }
        self.remove_host(from);
        Ok(false)
    }
}

#[test]
fn invariants_hold_with_a_member_that_is_away() {
    assert_seeds_pass(seeds(ABSENT_SEEDS, 3), |seed| run(seed, Plant::None));
}

#[test]
fn finds_a_returning_member_that_refuses_newer_ones() {
    let mut seeds = ABSENT_SEEDS..ABSENT_SEEDS + SEEDS_TO_FIND;
    let reason = seeds.find_map(|seed| run(seed, Plant::RefusesNewer).err());
    assert!(reason.as_ref().is_some_and(|reason| reason.contains("has stopped")), "{reason:?}");
}
