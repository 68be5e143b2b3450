//! Routes a call by a prefix table whose rows have lists or terms.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Instant;

use rand::Rng;
use smallvec::SmallVec;

use super::{BuildErrorKind, Group, GroupId, Named, Table};
use crate::routing::group::{Choice, Seeker, Strategy, weighted_order};
use crate::routing::{
    CallLimits, Listed, Numbers, PrefixEntry, PrefixTable, PrefixTarget, RouteQuery, TargetList,
    Trunk,
};

impl Table {
    /// The group or trunk that a prefix table names.
    pub(super) fn listed_target(
        &mut self,
        table: &PrefixTable,
        name: &Arc<str>,
    ) -> Result<GroupId, BuildErrorKind> {
        let id = self.target(name)?;
        // A call counts in the limits of one group only.
        if table.joins_targets() && self.limited.contains(&id) {
            return Err(BuildErrorKind::LimitedInList(name.clone()));
        }
        Ok(id)
    }

    /// The first row that takes a call, and the targets of all rows that it continues to. There
    /// are none if that row refuses the call.
    pub(super) fn by_rows<'a>(
        &'a self,
        table: &'a PrefixTable,
        query: &RouteQuery<'_>,
        numbers: &Numbers,
    ) -> Option<(&'a PrefixEntry, Option<Named<'a>>)> {
        let takes = |entry: &&PrefixEntry| {
            entry.terms.as_ref().is_none_or(|terms| terms.hold(query, numbers, &self.zone))
        };
        let mut rows = table.rows(&numbers.ruri).filter(takes);
        let first = rows.next()?;
        if let PrefixTarget::To(name) = &first.target
            && !first.continues()
        {
            return Some((first, self.group_named(name)));
        }
        let mut lists = Vec::new();
        for row in std::iter::once(first).chain(rows) {
            match &row.target {
                PrefixTarget::To(name) => lists.push(TargetList::of(name.clone())),
                PrefixTarget::List(list) => lists.push(list.clone()),
                PrefixTarget::Reject => break,
            }
            if !row.continues() {
                break;
            }
        }
        Some((first, (!lists.is_empty()).then(|| Named::Made(Box::new(self.join(lists))))))
    }

    /// The group of one call, with each trunk of the lists as a member.
    fn join(&self, lists: Vec<TargetList>) -> Group {
        let groups = lists.iter().flat_map(TargetList::targets).filter_map(|t| self.listed(t));
        let mut members = Vec::new();
        for (_, id) in groups.flat_map(|group| &group.members) {
            if !members.contains(&(1, *id)) {
                members.push((1, *id));
            }
        }
        let texts: Vec<String> = lists.iter().map(ToString::to_string).collect();
        Group {
            name: texts.join(" ").into(),
            strategy: Strategy::Ordered,
            members,
            max_trunks: None,
            lists,
            limits: CallLimits::default(),
            gate: Arc::default(),
            turn: AtomicUsize::new(0),
        }
    }

    fn listed(&self, target: &Listed) -> Option<&Group> {
        self.groups.get(self.group_names.get(&target.name)?.0)
    }

    /// The strategy that has chosen a member of a group: that of the group, or of the first one in its lists.
    pub(super) fn strategy_for(&self, group: &Group, trunk: &Trunk) -> Strategy {
        if group.lists.is_empty() {
            return group.strategy;
        }
        let targets = group.lists.iter().flat_map(TargetList::targets);
        let mut groups = targets.filter_map(|target| self.listed(target));
        groups.find(|listed| listed.has(trunk)).unwrap_or(group).strategy
    }

    /// Whether a group, or one in its lists, has more members than its `max-trunks`.
    pub(super) fn is_capped(&self, group: &Group) -> bool {
        let targets = group.lists.iter().flat_map(TargetList::targets);
        let mut groups = targets.filter_map(|target| self.listed(target)).chain([group]);
        groups.any(|group| group.max_trunks.is_some_and(|max| max.get() < group.members.len()))
    }

    /// The usable trunks of some lists, in the order for one call. No trunk comes twice.
    pub(super) fn draw(
        &self,
        now: Instant,
        lists: &[TargetList],
        seeker: Seeker<'_>,
        numbers: &Numbers,
        rng: &mut impl Rng,
    ) -> SmallVec<&Arc<Trunk>, 4> {
        let mut trunks: SmallVec<&Arc<Trunk>, 4> = SmallVec::new();
        for step in lists.iter().flat_map(TargetList::steps) {
            let groups = step.iter().filter_map(|t| Some((t.weight, self.listed(t)?))).collect();
            for group in weighted_order(groups, rng) {
                let choice = Choice { seeker, numbers, turn: &group.turn };
                let next = self.usable(now, group, &choice, &trunks, rng);
                trunks.extend(next);
            }
        }
        trunks
    }
}
