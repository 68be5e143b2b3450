//! Collects the conditions that nodes report with their lease requests, and proposes the drains that
//! follow from them (`state/eligibility.rs`).
//!
//! The leader decides only while its log has no unapplied entry that may change an owner or a
//! setting. Its commands have no session and are never sent again. So they are either applied to
//! exactly the state that they were derived from, or not at all.
//!
//! A leader of an earlier release does not read conditions. A follower then applies the same rules to
//! itself, and assumes that the other nodes are sound.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::GetEntriesContext;

use super::leadership::PROPOSE_AGAIN;
use super::renewal::may_change_owners;
use super::{RaftNode, Time};
use crate::command::Command;
use crate::condition::Condition;
use crate::state::Conditions;
use crate::types::NodeId;

/// The time for which the leader disregards a node that has just recovered. Nodes behind one switch
/// recover at almost the same moment, and the first of them must not take over from the others.
const RECOVERY_SETTLES: Duration = Duration::from_millis(300);

struct Report {
    condition: Condition,
    arrived_at: Time,
    counts_from: Time,
}

#[derive(Default)]
pub(super) struct Reports {
    /// On a leader: the latest report of each node.
    latest: BTreeMap<NodeId, Report>,
    /// The `owners_since` and the conditions that last needed no change. A review may visit every
    /// dialog, so it is repeated only when one of them differs.
    reviewed: Option<(u64, Conditions)>,
    /// Whether the leader has answered the latest lease request without reading its condition.
    is_ignored: bool,
    /// The earliest time at which this node, as a follower of such a leader, proposes again.
    propose_at: Time,
}

impl Reports {
    pub(super) fn note_answer(&mut self, is_ignored: bool) {
        self.is_ignored = is_ignored;
    }

    /// The mark of a drain has changed.
    pub(super) fn note_mark(&mut self) {
        self.reviewed = None;
    }
}

impl RaftNode {
    /// As a leader: notes the condition in a lease request.
    pub(super) fn note_condition(&mut self, node: NodeId, condition: Condition) {
        let first = Report { condition, arrived_at: self.now, counts_from: self.now };
        let report = self.reports.latest.entry(node).or_insert(first);
        report.arrived_at = self.now;
        if report.condition != condition {
            let has_recovered = report.condition.is_impaired() && !condition.is_impaired();
            report.counts_from = if has_recovered { self.now + RECOVERY_SETTLES } else { self.now };
            report.condition = condition;
            self.leadership.check_now(self.now);
        }
    }

    /// As a leader: the condition of a member that has asked for a lease lately.
    pub(super) fn recent_condition(&self, node: NodeId) -> Option<Condition> {
        let report = self.reports.latest.get(&node)?;
        (self.now <= report.arrived_at + self.config.lease).then_some(report.condition)
    }

    /// Whether the leader reads conditions. If this node leads, whether each successor would.
    pub(super) fn are_conditions_read(&self) -> bool {
        if !self.is_leader() {
            return self.leader.is_some() && !self.reports.is_ignored;
        }
        self.reports.latest.values().all(|report| report.condition != Condition::UNREPORTED)
    }

    /// As a leader: begins or ends the drain of one node.
    pub(super) fn review_conditions(&mut self) {
        let horizon = self.now.saturating_sub(self.config.lease);
        self.reports.latest.retain(|_, report| report.arrived_at >= horizon);
        let settled = self.reports.latest.iter().filter(|(_, it)| it.counts_from <= self.now);
        let conditions = settled.map(|(id, report)| (*id, report.condition));
        let inputs = (self.owners_since, conditions.collect());
        if self.reports.reviewed.as_ref() == Some(&inputs) {
            return;
        }
        let commands = self.tables.read().next_eligibility_change(&inputs.1);
        if commands.is_empty() {
            self.reports.reviewed = Some(inputs);
        } else if !self.has_unapplied_owner_change() {
            self.propose_in_order(commands);
        }
    }

    /// As a follower of a leader that ignores conditions: begins or ends this node's drain.
    pub(super) fn review_own_condition(&mut self) {
        let has_lease = self.now < self.lease.until();
        let is_ignored = self.reports.is_ignored && !self.is_leader();
        if !is_ignored || !has_lease || self.now < self.reports.propose_at {
            return;
        }
        let (id, tables) = (self.config.id, self.tables.read());
        let mut conditions: Conditions =
            tables.nodes().map(|(other, _)| (other, Condition::default())).collect();
        conditions.insert(id, self.lease.condition());
        let inputs = (self.owners_since, conditions);
        if self.reports.reviewed.as_ref() == Some(&inputs) {
            return;
        }
        let commands = tables.eligibility_change(id, &inputs.1);
        drop(tables);
        if commands.is_empty() {
            self.reports.reviewed = Some(inputs);
        } else {
            self.reports.propose_at = self.now + PROPOSE_AGAIN;
            self.propose_in_order(commands);
        }
    }

    /// As a new leader: forgets the reports and reviews of earlier terms.
    pub(super) fn begin_reviews(&mut self) {
        self.reports = Reports::default();
    }

    fn has_unapplied_owner_change(&self) -> bool {
        let log = &self.raft.raft.raft_log;
        let unapplied = log.entries(self.applied + 1, None, GetEntriesContext::empty(false));
        let Ok(entries) = unapplied else { return true };
        entries.iter().any(may_change_owners)
    }

    fn propose_in_order(&mut self, commands: Vec<Command>) {
        self.propose_system_batch(commands.into_iter().filter_map(|command| command.0.op));
    }
}
