//! One step of the takeover machine, and the order of its parts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use sbc_cluster::{
    Admission, Command, CommandResult, Condition, Event, Impairment, Impairments, NodeId,
    NodeState, ProposeError, Table,
};
use sbc_contract::{Census, Command as CoreCommand};
use sbc_edge::cluster::config::OnQuorumLoss;
use sbc_edge::cluster::keys::call_of;

use super::addresses::{Addresses, Goal};
use super::adoptions::Adoptions;
use super::audit::Audit;
use super::cloud_gate::CloudGate;
use super::conflicts::Conflicts;
use super::contract::{Host, Input, Output, Purpose, Settings, Status};
use super::declarations::Declarations;
use super::defence::Defence;
use super::drain::{Drain, Holding};
use super::gateways::Gateways;
use super::groups::Groups;
use super::links::Links;
use super::step::{Facts, Outbox, Step};
use super::version_gate::{Fitness, VersionGate};

/// The longest time between two steps.
const TICK: Duration = Duration::from_millis(50);
/// The time between two steps while calls are silent: they wait for an address, or for their re-INVITE.
const HURRY: Duration = Duration::from_millis(2);
/// The time after its start for which a node counts on its first lease.
const FIRST_LEASE_WITHIN: Duration = Duration::from_secs(3);

/// The state machine that takes over and gives up addresses and calls.
///
/// Call [`Takeover::handle`], then drain [`Takeover::poll`], then ask [`Takeover::deadline`]. Each
/// confirmation of the lease needs an [`Input::Tick`] too, because only a fresh one keeps the addresses.
pub struct Takeover {
    id: NodeId,
    /// The term of the lease at the last step; `None` if that step had no lease.
    term: Option<u64>,
    gate: Option<CloudGate>,
    versions: VersionGate,
    parts: Parts,
    outbox: Outbox,
    status: Status,
    deadline: Instant,
}

/// The majority of the cluster, as the shards know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Quorum {
    /// This run of the node has had no lease yet.
    Awaited {
        until: Instant,
    },
    /// It has had none in time. No other node can have the calls of this run.
    Missed,
    Held,
    /// The shards pause the calls that another node may have taken over. That lasts beyond the return
    /// of the lease, until they have dropped the lost calls.
    Lost,
}

struct Parts {
    quorum: Quorum,
    /// The time of the last step with a lease.
    lease_seen_at: Instant,
    /// The shards have heard of all calls that this node lost before this epoch.
    known_epoch: u64,
    on_quorum_loss: OnQuorumLoss,
    drain: Drain,
    links: Links,
    gateways: Gateways,
    groups: Groups,
    addresses: Addresses,
    conflicts: Conflicts,
    defence: Defence,
    adoptions: Adoptions,
    audit: Audit,
    declarations: Declarations,
    /// Whether this machine has told the shards to refuse new calls.
    refuses_calls: bool,
    /// The last known state of each node, for the log.
    states: BTreeMap<NodeId, NodeState>,
    tick_at: Instant,
}

impl Takeover {
    pub fn new(id: NodeId, settings: &Settings, now: Instant) -> Takeover {
        let parts = Parts {
            quorum: Quorum::Awaited { until: now + FIRST_LEASE_WITHIN },
            lease_seen_at: now,
            known_epoch: 0,
            on_quorum_loss: settings.on_quorum_loss,
            drain: Drain::new(),
            links: Links::new(settings.addresses.iter().map(|floating| floating.device.clone())),
            gateways: Gateways::new(settings, now),
            groups: Groups::new(settings, now),
            addresses: Addresses::new(settings, now),
            conflicts: Conflicts::new(settings),
            defence: Defence::new(settings),
            adoptions: Adoptions::new(settings),
            audit: Audit::new(now),
            declarations: Declarations::new(settings, now),
            refuses_calls: false,
            states: BTreeMap::new(),
            tick_at: now,
        };
        Takeover {
            id,
            term: None,
            gate: CloudGate::new(settings),
            versions: VersionGate::default(),
            parts,
            outbox: Outbox::default(),
            status: Status::default(),
            deadline: now,
        }
    }

    /// Takes an input, and then a step towards what the tables and the lease demand.
    pub fn handle(&mut self, now: Instant, host: &impl Host, input: Input) {
        let mut facts = Facts::read(self.id, host);
        // Each lapse gets a step without a lease, even if the lease is back already.
        let has_lapsed = self.term.is_some_and(|term| term != facts.term);
        if has_lapsed || matches!(input, Input::Event(Event::Stopped { .. })) {
            facts.lease_age = None;
        }
        self.term = facts.lease_age.map(|_| facts.term);
        facts.fitness =
            self.versions.judge(now, host.own_version(), facts.has_lease(), facts.version);
        self.status.is_behind = facts.fitness == Fitness::Behind;
        if self.status.is_behind {
            facts.lease_age = None;
        }
        if let Some(gate) = &mut self.gate {
            gate.apply(self.id, &host.cloud(), self.parts.declarations.passing(), &mut facts);
        }
        let mut step = Step {
            now,
            id: self.id,
            host,
            facts: &facts,
            outbox: &mut self.outbox,
            status: &mut self.status,
        };
        self.parts.adoptions.follow_corrections(&mut step);
        self.parts.take(&mut step, input);
        self.parts.converge(&mut step);
        self.status.outage = self.parts.adoptions.outage_progress();
        self.deadline = self.parts.deadline(now, &facts);
    }

    pub fn poll(&mut self) -> Option<Output> {
        self.outbox.poll()
    }

    /// The time for the next [`Input::Tick`]. It has passed already while calls wait to be adopted.
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    pub fn status(&self) -> &Status {
        &self.status
    }
}

impl Parts {
    fn take(&mut self, step: &mut Step<'_, impl Host>, input: Input) {
        match input {
            Input::Tick => {}
            Input::Event(event) => self.note_event(step, event),
            Input::Device(report) => self.addresses.note(step, &report),
            Input::InUse(ip, mac) => self.conflicts.note_answer(step.now, ip, mac),
            Input::Claimed(ip, mac) => {
                if self.defence.note_claim(step.now, ip, mac) {
                    self.addresses.announce_now(step.now);
                }
            }
            Input::Gateway(gateway, has_answered) => {
                self.gateways.note_result(&gateway, has_answered)
            }
            Input::Proposed(purpose, result) => self.note_answer(step, purpose, result),
            Input::Answered { step, waiting } => self.groups.note_answer(step, waiting),
            Input::Census(shards) => self.note_census(step, shards.as_deref()),
            Input::DrainUndone => self.drain.undo(),
        }
    }

    fn note_event(&mut self, step: &mut Step<'_, impl Host>, event: Event) {
        match event {
            Event::AdoptDialogs { from, dialogs } => {
                let calls = dialogs.len();
                tracing::warn!(from = from.0, calls, "taking over calls of another node");
                self.adoptions.add(step, from, dialogs);
                self.declarations.hurry(step.now);
            }
            Event::Died(node) => {
                tracing::info!(node = node.0, "the process of a node has ended");
                self.adoptions.note_death(step, node);
            }
            Event::DialogsLost { to, dialogs } => {
                let calls = dialogs.len();
                tracing::warn!(to = to.0, calls, "another node has taken over calls of this node");
                step.status.lost += u64::try_from(calls).unwrap_or(0);
                // All shards get the command, as only they know which of them has a call.
                for key in dialogs {
                    step.broadcast(CoreCommand::Forget(call_of(key)));
                }
            }
            // The events about the calls that have moved to other nodes come before this one.
            Event::QuorumRegained => self.known_epoch = step.facts.epoch,
            Event::Reloaded => {
                self.audit.hurry(step.now);
                self.declarations.hurry(step.now);
            }
            Event::TableChanged(Table::Nodes | Table::Addresses) | Event::SettingChanged(_) => {
                self.declarations.hurry(step.now);
            }
            Event::LeaderChanged { leader, term } => {
                tracing::info!(leader = leader.map(|l| l.0), term, "cluster leader");
            }
            Event::OwnedAddresses { .. }
            | Event::QuorumLost
            | Event::DrainRequested { .. }
            | Event::TableChanged(_)
            | Event::BanChanged { .. }
            | Event::BindingChanged { .. }
            | Event::MembersChanged
            | Event::Removed => {}
            // The lease ends with the cluster node, and that is no loss of the quorum to log.
            Event::Stopped { .. } => {
                self.quorum = Quorum::Lost;
                step.broadcast(CoreCommand::MajorityLost(step.now));
            }
        }
    }

    fn note_answer(
        &mut self,
        step: &mut Step<'_, impl Host>,
        purpose: Purpose,
        result: Result<CommandResult, ProposeError>,
    ) {
        step.outbox.note_answer(step.now, purpose);
        match result {
            Ok(CommandResult::Done { .. } | CommandResult::Node(_)) => {}
            Ok(CommandResult::Rejected(why)) => {
                tracing::debug!(?purpose, %why, "a command was rejected")
            }
            Err(error) => {
                tracing::warn!(?purpose, %error, "a command was not committed: trying again")
            }
        }
        let is_applied = result.is_ok_and(CommandResult::is_applied);
        match purpose {
            Purpose::Drain if is_applied => self.drain.note_applied(),
            Purpose::Barrier if result.is_ok() => {
                self.audit.note_barrier(step, &mut self.adoptions)
            }
            Purpose::Declaration => self.declarations.note_answer(step.now, is_applied),
            Purpose::Drain
            | Purpose::Barrier
            | Purpose::HandOver
            | Purpose::Release(_)
            | Purpose::Conflict => {}
        }
    }

    fn note_census(&mut self, step: &mut Step<'_, impl Host>, shards: Option<&[Census]>) {
        if self.audit.note_census(step, self.declarations.passing(), shards) {
            self.known_epoch = step.facts.epoch;
        }
        // The admin service also opens and closes the shards, and the two commands may have crossed.
        self.drain.follow(step);
        let refuses = self.must_refuse_calls(step.facts);
        if shards.unwrap_or_default().iter().any(|shard| shard.is_draining != refuses) {
            self.refuse_calls(step, refuses);
        }
    }

    fn converge(&mut self, step: &mut Step<'_, impl Host>) {
        let is_tick = step.now >= self.tick_at;
        if is_tick {
            self.tick_at = step.now + TICK;
            self.links.look(step);
        }
        self.gateways.step(step);
        self.log_states(step);
        self.follow_quorum(step);
        self.drain.follow(step);
        step.status.condition = condition(step, &self.gateways);
        self.follow_addresses(step);
        // This comes after the groups, so that no call at an address that is about to move is refused.
        if self.refuses_calls != self.must_refuse_calls(step.facts) {
            self.refuse_calls(step, !self.refuses_calls);
        }
        self.confirm_releases(step);
        self.declarations.step(step);
        if self.adoptions.has_batch() && self.may_adopt_batch(step.facts) {
            let passing = self.passing(step);
            self.adoptions.adopt_batch(step, &passing);
        }
        // The re-INVITEs of this node would cross those of the next one, and no record would have them.
        let is_leaving =
            matches!(self.drain.holding(step), Holding::HandingOver | Holding::HandedOver);
        if may_adopt(step.facts) && !is_leaving {
            self.adoptions.adopt_paced(step, self.declarations.passing());
        }
        self.audit.step(step, &self.adoptions);
        step.status.is_stranded = self.drain.is_stranded();
        step.status.placed = self.addresses.placed().collect();
        self.defence.step(step);
        let of_others = self.conflicts.problems().chain(self.defence.problems());
        let on_devices = self.addresses.problems().chain(of_others);
        step.status.address_problems = on_devices.chain(self.declarations.problems()).collect();
    }

    /// Calls are adopted only after the addresses are taken: thousands of adoptions keep every
    /// processor busy, and no message can reach the calls without the addresses.
    fn may_adopt_batch(&self, facts: &Facts) -> bool {
        // No round would write and pause a ringing call that is adopted now. This node might then refuse it,
        // while the next holder continues it from its record.
        let is_too_late = self.groups.is_closing() || self.drain.is_released();
        self.addresses.is_settled() && may_adopt(facts) && !is_too_late
    }

    /// The groups whose calls are left for their next holder. One that is asked away before this node
    /// has put up its addresses is among them, because nothing that its calls send could leave.
    fn passing(&self, step: &Step<'_, impl Host>) -> BTreeSet<u32> {
        let untaken = step.facts.addresses.iter().filter(|(ip, row)| {
            row.is_asked_of(step.id).is_some() && self.addresses.is_off(step.now, **ip)
        });
        untaken
            .map(|(_, row)| row.group)
            .chain(self.declarations.passing().iter().copied())
            .collect()
    }

    fn deadline(&self, now: Instant, facts: &Facts) -> Instant {
        if self.adoptions.has_batch() && self.may_adopt_batch(facts) {
            return now;
        }
        let is_pacing = self.adoptions.has_paced() && may_adopt(facts);
        if is_pacing || !self.addresses.is_settled() {
            return now + HURRY;
        }
        self.groups.deadline(now).map_or(self.tick_at, |at| at.min(self.tick_at))
    }

    fn log_states(&mut self, step: &Step<'_, impl Host>) {
        let mut states = step.host.member_states();
        step.host.read(|tables| states.retain(|id, _| !tables.is_witness(*id)));
        log_changes(&self.states, &states);
        self.states = states;
    }

    fn follow_quorum(&mut self, step: &mut Step<'_, impl Host>) {
        if step.facts.has_lease() {
            self.lease_seen_at = step.now;
        }
        let confirmation = CoreCommand::MajorityBack { term: step.facts.term };
        match (self.quorum, step.facts.has_lease()) {
            (Quorum::Awaited { .. } | Quorum::Missed, true) => {
                self.quorum = Quorum::Held;
                step.broadcast(confirmation);
                step.broadcast(CoreCommand::FirstLease);
            }
            (Quorum::Awaited { until }, false) if step.now >= until => {
                self.quorum = Quorum::Missed;
                tracing::warn!("no quorum since the start: calls are unprotected");
                step.broadcast(CoreCommand::MajorityLost(step.now));
            }
            (Quorum::Held, false) => {
                self.quorum = Quorum::Lost;
                tracing::error!("no quorum: calls are unprotected from here on");
                // The process may have stood still since its last step.
                step.broadcast(CoreCommand::MajorityLost(self.lease_seen_at));
            }
            // A node loses calls only with its epoch.
            (Quorum::Lost, true) if step.facts.epoch == self.known_epoch => {
                self.quorum = Quorum::Held;
                tracing::info!("quorum regained");
                step.broadcast(confirmation);
            }
            (Quorum::Awaited { .. } | Quorum::Missed, false)
            | (Quorum::Held, true)
            | (Quorum::Lost, _) => {}
        }
        if self.quorum == Quorum::Held {
            self.known_epoch = step.facts.epoch;
        }
    }

    fn must_refuse_calls(&self, facts: &Facts) -> bool {
        let lacks_quorum = matches!(self.quorum, Quorum::Missed | Quorum::Lost);
        let rejects = lacks_quorum && self.on_quorum_loss == OnQuorumLoss::Reject;
        rejects || facts.fitness != Fitness::Fit || self.drain.refuses_calls(facts)
    }

    fn refuse_calls(&mut self, step: &mut Step<'_, impl Host>, refuses: bool) {
        self.refuses_calls = refuses;
        let may_open = match step.host.admission() {
            Admission::Open | Admission::Unreported => true,
            Admission::Closed => step.facts.is_last_resort,
            Admission::Stopping => false,
        };
        if refuses || may_open {
            step.broadcast(CoreCommand::Drain(refuses));
        }
    }

    /// Informs the shards of their address groups, and then changes the devices.
    fn follow_addresses(&mut self, step: &mut Step<'_, impl Host>) {
        let mut holding = self.drain.holding(step);
        self.conflicts.step(step);
        self.groups.step(step, holding, &self.addresses, &self.conflicts);
        if holding == Holding::HandingOver && self.groups.may_release_all() {
            self.drain.release();
            holding = Holding::HandedOver;
        }
        let goal_of = |ip| match goal(step, holding, &self.groups, ip) {
            Goal::On => self.conflicts.goal(ip),
            other => other,
        };
        if self.addresses.aim(step.now, goal_of) {
            step.broadcast(CoreCommand::TakeOver);
        }
        self.addresses.step(step);
    }

    /// Confirms that addresses are off their devices, so that their next holder may take them. A
    /// confirmation names the request that it answers, and a late one releases nothing.
    fn confirm_releases(&self, step: &mut Step<'_, impl Host>) {
        // For each group: the latest request, and whether all requested addresses are gone.
        let mut requests: BTreeMap<u32, (u64, bool)> = BTreeMap::new();
        for (ip, row) in &step.facts.addresses {
            let Some(at) = row.is_asked_of(step.id) else { continue };
            let (asked, is_gone) = requests.entry(row.group).or_insert((at, true));
            *asked = at.max(*asked);
            *is_gone &= self.groups.may_release(*ip) && self.addresses.is_off(step.now, *ip);
        }
        for (group, (asked, is_gone)) in requests {
            if is_gone {
                let release = Command::release_addresses(group, step.id, asked);
                step.propose(Purpose::Release(group), release);
            }
        }
        let mut held = step.facts.addresses.iter().filter(|(_, row)| row.holder == Some(step.id));
        if held.all(|(ip, _)| self.addresses.is_off(step.now, *ip)) {
            self.drain.confirm(step);
        }
    }
}

/// The condition that this node reports to the leader, which drains it while it is impaired.
fn condition(step: &Step<'_, impl Host>, gateways: &Gateways) -> Condition {
    let mut impairments = Impairments::default();
    gateways.report(&mut impairments);
    if step.status.is_link_lost {
        impairments.insert(Impairment::LinkLost);
    }
    if step.facts.is_refused {
        impairments.insert(Impairment::CloudRefuses);
    }
    if step.facts.fitness == Fitness::Unconfigured {
        impairments.insert(Impairment::Unconfigured);
    }
    Condition { impairments, admission: step.host.admission() }
}

/// Without a lease this node may be reading an old log, whose calls have moved on, and its re-INVITEs
/// would take them from their owner. It lacks its addresses too, so no response to an inherited request
/// could leave.
fn may_adopt(facts: &Facts) -> bool {
    facts.has_lease() && facts.fitness != Fitness::Behind
}

/// The rule that keeps an address on one node: it is on a device only while the tables give it to
/// this node under a running lease, and never once its release may have been confirmed.
fn goal(step: &Step<'_, impl Host>, holding: Holding, groups: &Groups, ip: IpAddr) -> Goal {
    let Some(row) = step.facts.addresses.get(&ip) else { return Goal::Off };
    match holding {
        Holding::Barred | Holding::HandedOver => Goal::Off,
        Holding::Serving | Holding::HandingOver if row.is_held_by(step.id) => Goal::On,
        Holding::Serving | Holding::HandingOver => {
            let is_leaving = row.holder == Some(step.id) && !groups.may_release(ip);
            if is_leaving { Goal::Unchanged } else { Goal::Off }
        }
    }
}

/// Logs the members whose state has changed. Only the loss of a member is a warning.
fn log_changes(old: &BTreeMap<NodeId, NodeState>, new: &BTreeMap<NodeId, NodeState>) {
    for (id, state) in new.iter().filter(|(id, state)| old.get(id) != Some(*state)) {
        let before = old.get(id).map(|state| state.as_str());
        match state {
            NodeState::Down => tracing::warn!(node = id.0, before, "a node is down"),
            NodeState::Joining | NodeState::Up | NodeState::Draining | NodeState::Drained => {
                tracing::info!(node = id.0, before, "a node is {}", state.as_str());
            }
        }
    }
    for id in old.keys().filter(|id| !new.contains_key(id)) {
        tracing::warn!(node = id.0, "a node was removed");
    }
}
