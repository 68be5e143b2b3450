//! Admits calls by the limits of the table: those of trunks, groups, callers and the node.

use std::sync::Arc;
use std::time::Instant;

use smallvec::SmallVec;

use super::{Group, Table};
use crate::routing::admission::{CallLimits, Counted, Gate, Pass, Permit};
use crate::routing::callers::CallerStatus;
use crate::routing::share::{Claimed, Claims, LimitKey, Purpose, Shortage};
use crate::routing::{Caller, Hop, Plan, Reject, RejectCause, Trunk};

impl Table {
    /// Declares that other nodes share the limits, so that calls need a share of them from now on.
    pub fn share_limits(&self) {
        self.sharing.turn_on();
    }

    /// See [`Routing::claim_call`](crate::routing::Routing::claim_call).
    pub(in crate::routing) fn claim_call(
        &self,
        now: Instant,
        caller: &Caller<'_>,
        plan: &Plan,
        claims: &mut Claims,
    ) -> Claimed {
        if plan.emergency || !self.sharing.is_on() {
            return Claimed::Decided;
        }
        match self.claim_caller(now, caller, claims) {
            Ok(()) => {}
            Err(Shortage::Waits(request)) => return Claimed::Waits(request),
            Err(Shortage::Full) => return Claimed::Decided,
        }
        match claim_targets(plan, self.ns(now), claims) {
            Err(Shortage::Waits(request)) => Claimed::Waits(request),
            Err(Shortage::Full) if claims.begin_detour() => Claimed::Detour,
            Ok(()) | Err(Shortage::Full) => Claimed::Decided,
        }
    }

    fn claim_caller(
        &self,
        now: Instant,
        caller: &Caller<'_>,
        claims: &mut Claims,
    ) -> Result<(), Shortage> {
        if let Some(source) = caller.trunk {
            self.claim_source(now, source, claims)?;
        }
        self.callers.claim(caller, self.ns(now), claims)
    }

    pub(in crate::routing) fn claim_source(
        &self,
        now: Instant,
        source: &Trunk,
        claims: &mut Claims,
    ) -> Result<(), Shortage> {
        claims.claim(&source.state.gate, &source.config.limits, Purpose::Caller, self.ns(now))
    }

    pub(in crate::routing) fn claim_hop(
        &self,
        now: Instant,
        plan: &Plan,
        (at, hop): (usize, &Hop),
        claims: &mut Claims,
    ) -> Result<(), Shortage> {
        if plan.emergency || !self.sharing.is_on() {
            return Ok(());
        }
        claim_target(plan, hop, Purpose::Target(at), self.ns(now), claims)
    }

    pub(in crate::routing) fn admit(
        &self,
        source: &Trunk,
        pass: &mut Pass<'_>,
    ) -> Result<Permit, Reject> {
        if !source.is_enabled() {
            return Err(Reject::new(503, "Service Unavailable", RejectCause::TrunkDisabled));
        }
        self.admit_by_limits(source, pass)
    }

    pub(in crate::routing) fn admit_by_limits(
        &self,
        source: &Trunk,
        pass: &mut Pass<'_>,
    ) -> Result<Permit, Reject> {
        let trunk = (Counted::Trunk(source.state.gate.clone()), source.config.limits);
        let node = (Counted::Node(self.node.clone()), self.limits);
        Permit::acquire([trunk, node], |gate| self.owner(gate, source), pass)
    }

    pub(in crate::routing) fn admit_caller(
        &self,
        caller: &Caller<'_>,
        pass: &mut Pass<'_>,
    ) -> Result<Permit, Reject> {
        self.callers.admit(caller, pass)
    }

    pub(in crate::routing) fn admit_hop(
        &self,
        plan: &Plan,
        hop: &Hop,
        pass: &mut Pass<'_>,
    ) -> Result<Permit, Reject> {
        let trunk = (Counted::Trunk(hop.trunk.state.gate.clone()), hop.trunk.config.limits);
        let (gate, limits) = plan.group_of(hop);
        let group = (Counted::Group(gate.clone()), *limits);
        Permit::acquire([trunk, group], |gate| self.owner(gate, &hop.trunk), pass)
    }

    /// Counts a text in the rates of its sender's trunk, its user and its number.
    ///
    /// # Errors
    /// One of them is used up.
    pub fn admit_text(&self, now: Instant, caller: &Caller<'_>) -> Result<(), Reject> {
        if let Some(source) = caller.trunk
            && !source.state.gate.takes_text(&source.config.limits, self.ns(now))
        {
            let owner = format!("trunk {}", source.config.name);
            let limit = source.config.limits.describe(RejectCause::MaxCps.into(), owner);
            let reject = Reject::limit(RejectCause::MaxCps, "trunk", limit);
            return Err(Reject { retry_after_s: None, ..reject });
        }
        self.callers.admit_text(caller, self.ns(now))
    }

    /// Counts a text in the rates of a hop's trunk and group; `false` if one is used up.
    pub fn takes_text(&self, now: Instant, plan: &Plan, hop: &Hop) -> bool {
        let (group, limits) = plan.group_of(hop);
        let now_ns = self.ns(now);
        plan.emergency
            || (hop.trunk.state.gate.takes_text(&hop.trunk.config.limits, now_ns)
                && group.takes_text(limits, now_ns))
    }

    /// Counts a call that another node admitted; never refuses. If the trunk is in several groups
    /// with limits, only the first one counts the call.
    pub(in crate::routing) fn carry_on(&self, now: Instant, trunk: &Trunk) -> Option<Permit> {
        let counted = (Counted::Trunk(trunk.state.gate.clone()), trunk.config.limits);
        let (gate, limits) = self.group_gate(trunk);
        let pass = &mut Pass { now_ns: self.ns(now), force: true, claims: &mut Claims::default() };
        Permit::acquire([counted, (Counted::Group(gate), limits)], |_| String::new(), pass).ok()
    }

    /// The section of the configuration that has the limits of a gate, for a call at `trunk`.
    fn owner(&self, counted: &Counted, trunk: &Trunk) -> String {
        match counted {
            Counted::Trunk(_) => format!("trunk {}", trunk.config.name),
            Counted::Group(gate) => {
                let group = self.limited_groups().find(|group| Arc::ptr_eq(&group.gate, gate));
                group.map_or("the group".to_owned(), |group| format!("group {}", group.name))
            }
            Counted::Node(_) | Counted::User(_) | Counted::Prefix(_) => "`[admission]`".to_owned(),
        }
    }

    fn limited_groups(&self) -> impl Iterator<Item = &Group> {
        self.limited.iter().filter_map(|id| self.groups.get(id.0))
    }

    /// The gate and limits of the first group with limits that has the trunk.
    fn group_gate(&self, trunk: &Trunk) -> (Arc<Gate>, CallLimits) {
        let group = self.limited_groups().find(|group| group.has(trunk));
        group.map(|group| (group.gate.clone(), group.limits)).unwrap_or_default()
    }

    /// Makes the limits of the trunk's group apply to a plan whose route leads to another group.
    pub(in crate::routing) fn count_in_group_of(&self, plan: &mut Plan, trunk: &Trunk) {
        let mut own = self.groups.iter().filter(|group| Arc::ptr_eq(&group.gate, &plan.gate));
        if !own.any(|group| group.has(trunk)) {
            (plan.gate, plan.group_limits) = self.group_gate(trunk);
        }
    }

    /// The limits of a gate; none if its owner was removed.
    pub fn limits_of(&self, gate: &Arc<Gate>) -> CallLimits {
        let found = match gate.key() {
            Some(LimitKey::Trunk(name)) => {
                self.trunk_by_name(name).map(|trunk| (&trunk.state.gate, trunk.config.limits))
            }
            Some(LimitKey::Group(name)) => {
                let group = self.group_names.get(name).and_then(|id| self.groups.get(id.0));
                group.map(|group| (&group.gate, group.limits))
            }
            Some(LimitKey::Prefix(name)) => self.callers.prefix(name),
            Some(LimitKey::User(key)) => self.callers.user_limits(&key.limit).map(|l| (gate, l)),
            None => None,
        };
        match found {
            Some((current, limits)) if Arc::ptr_eq(current, gate) => limits,
            Some(_) | None => CallLimits::default(),
        }
    }

    /// Whether a trunk, a group, a prefix or a user has a limit of calls.
    pub fn has_call_limits(&self) -> bool {
        self.trunks().any(|trunk| trunk.config.limits != CallLimits::default())
            || !self.limited.is_empty()
            || !self.callers.status().is_empty()
    }

    /// The gates that have calls and may have a limit for them.
    pub fn gates_in_use(&self) -> Vec<Arc<Gate>> {
        let trunks = self.trunks().filter(|trunk| trunk.config.limits.max_calls.is_some());
        let trunks = trunks.map(|trunk| &trunk.state.gate);
        let groups = self.limited_groups().map(|group| &group.gate);
        let in_use = trunks.chain(groups).filter(|gate| gate.calls() > 0);
        in_use.cloned().chain(self.callers.gates_in_use()).collect()
    }

    /// The gates that forced calls have taken beyond their share since the last call.
    pub fn take_overdrawn(&self) -> Vec<Arc<Gate>> {
        self.sharing.take_overdrawn()
    }

    /// Current figures of the limits by caller and by called number, and the number of calls that
    /// were not counted because the table of users was full.
    pub fn caller_status(&self) -> (SmallVec<CallerStatus, 4>, u64) {
        (self.callers.status(), self.callers.uncounted())
    }
}

/// Claims capacity for the first target. Later ones are claimed when their turn comes, unless a full
/// one must be known now: a 302 would name it, or it would take a place under `max-trunks`.
fn claim_targets(plan: &Plan, now_ns: u64, claims: &mut Claims) -> Result<(), Shortage> {
    let Some(first) = plan.targets.first() else { return Ok(()) };
    let probe = |hop: &Hop| claim_target(plan, hop, Purpose::Probe, now_ns, claims);
    if plan.redirect.is_some() {
        return plan.targets.iter().try_for_each(probe);
    }
    if plan.is_capped {
        plan.targets.iter().filter(|hop| hop.trunk.id != first.trunk.id).try_for_each(probe)?;
    }
    claim_target(plan, first, Purpose::Target(0), now_ns, claims)
}

fn claim_target(
    plan: &Plan,
    hop: &Hop,
    purpose: Purpose,
    now_ns: u64,
    claims: &mut Claims,
) -> Result<(), Shortage> {
    claims.claim(&hop.trunk.state.gate, &hop.trunk.config.limits, purpose, now_ns)?;
    let (gate, limits) = plan.group_of(hop);
    claims.claim(gate, limits, purpose, now_ns)
}
