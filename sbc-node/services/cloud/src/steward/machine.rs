//! One step of the steward: which groups to claim, drains, the check, and the report.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use sbc_base::alarm::{Alarm, AlarmKind};

use super::claim::{Claim, Role};
use super::contract::{Facts, Output, Placement, PlannedMove, Reply, Request, Steering, Verdict};
use super::departure::{Departure, Phase};
use super::report::{Check, Delivery, GroupReport, Report, TEXTS_MAX};
use super::retry::{Outbox, Retry};
use crate::provider::{Failure, Group};

const CHECK_EVERY: Duration = Duration::from_secs(60);
/// The pause before a write is repeated that the facts do not show.
const WRITE_AGAIN: Duration = Duration::from_millis(250);
/// The interval at which an unchanged report is written, because it expires.
const RENEW_EVERY: Duration = Duration::from_secs(20);
/// The pause of a drain after a move that has taken too long.
const DRAIN_PAUSE: Duration = Duration::from_secs(5);
/// The shortest time for which a node that the cloud has refused stays drained. Its check may pass
/// all the while, because a check moves nothing.
const REFUSED_FOR: Duration = Duration::from_secs(60);

/// This node's part in one address group.
struct GroupState {
    group: Group,
    claim: Option<Claim>,
    departure: Option<Departure>,
    /// The successor of the last move that was given up. A drain prefers others.
    failed_successor: Option<u64>,
    /// The earliest time for the next proposal of a move.
    propose_at: Instant,
}

/// The state machine of a node's dealings with the cloud.
///
/// Give it replies and packets, call [`Steward::step`], drain [`Steward::poll`], then read
/// [`Steward::verdict`]. Step again when the tables change, and at least every 100 ms.
pub struct Steward {
    id: u64,
    steering: Steering,
    groups: BTreeMap<u32, GroupState>,
    check: Retry,
    has_checked: bool,
    /// Whether another node has reported a failing group at the last step.
    is_other_failing: bool,
    /// The time since which the check of some other node has counted as passed.
    others_pass_since: Option<Instant>,
    /// The time at which the cloud's refusal made this node drain, and that refusal.
    refused: Option<(Instant, Failure)>,
    published: Option<(Instant, Report)>,
    outbox: Outbox,
    verdict: Verdict,
}

impl Steward {
    /// `seed` feeds the jitter of retries.
    pub fn new(id: u64, groups: &[Group], steering: Steering, now: Instant, seed: u64) -> Steward {
        let state = |group: &Group| GroupState {
            group: group.clone(),
            claim: None,
            departure: None,
            failed_successor: None,
            propose_at: now,
        };
        Steward {
            id,
            steering,
            groups: groups.iter().map(|group| (group.number, state(group))).collect(),
            check: Retry::new(Request::Check, now),
            has_checked: false,
            is_other_failing: false,
            others_pass_since: None,
            refused: None,
            published: None,
            outbox: Outbox::new(seed),
            verdict: Verdict::default(),
        }
    }

    /// Whether the reply to a request still matters. The node has no right to make any other.
    pub fn awaits(&self, id: u64) -> bool {
        self.check.awaits(id) || self.claims().any(|claim| claim.awaits(id))
    }

    pub fn note_reply(&mut self, now: Instant, id: u64, reply: Reply) {
        if reply.is_ok() {
            self.outbox.end_limit();
        }
        if self.check.awaits(id) {
            self.has_checked = true;
            return match reply {
                Ok(_) => self.check.succeed(Some(now + CHECK_EVERY)),
                Err(failure) => self.check.fail(now, failure, &mut self.outbox),
            };
        }
        let mut claims = self.groups.values_mut().filter_map(|state| state.claim.as_mut());
        if let Some(claim) = claims.find(|claim| claim.awaits(id)) {
            claim.note_reply(now, id, reply, &mut self.outbox);
        }
    }

    /// A packet for a [watched](Verdict::watched) address has reached this machine since the last step.
    pub fn note_packet(&mut self, now: Instant, ip: IpAddr) {
        let has = |state: &&mut GroupState| state.group.addresses.iter().any(|a| a.ip == ip);
        let Some(state) = self.groups.values_mut().find(has) else { return };
        if let Some(claim) = &mut state.claim {
            claim.note_packet(now, ip, &mut self.outbox);
        }
        if let Some(departure) = &mut state.departure {
            departure.note_packet(now);
        }
    }

    /// Takes a step towards what the facts demand.
    pub fn step(&mut self, now: Instant, facts: &Facts) {
        self.follow_check(now, facts);
        for state in self.groups.values_mut() {
            state.follow_departure(now, self.id, self.steering, facts);
            state.follow_claim(now, self.id, facts, &mut self.outbox);
            state.propose(now, self.id, facts, &mut self.outbox);
        }
        self.follow_refusal(now, facts);
        self.publish(now, facts);
        self.verdict = self.judge(now, facts);
    }

    pub fn poll(&mut self) -> Option<Output> {
        self.outbox.outputs.pop_front()
    }

    pub fn verdict(&self) -> &Verdict {
        &self.verdict
    }

    fn claims(&self) -> impl Iterator<Item = &Claim> {
        self.groups.values().filter_map(|state| state.claim.as_ref())
    }

    /// A node whose requests fail decides by this node's check whether to drain. It must not go by one
    /// from before an outage of the whole API.
    fn follow_check(&mut self, now: Instant, facts: &Facts) {
        let others = facts.members.iter().filter(|(id, other)| **id != self.id && other.is_up);
        let reports = others.filter_map(|(_, other)| other.report.as_ref());
        let mut groups = reports.flat_map(|report| report.groups.values());
        let is_failing = groups.any(|group| group.delivery == Delivery::Failing);
        if is_failing && !self.is_other_failing {
            self.check.hasten(now);
        }
        self.is_other_failing = is_failing;
        self.check.step(now, &mut self.outbox);
    }

    fn follow_refusal(&mut self, now: Instant, facts: &Facts) {
        if self.check.failure().is_none() {
            self.refused.take_if(|(since, _)| now >= *since + REFUSED_FOR);
        }
        let mut others = facts.members.iter().filter(|(id, other)| **id != self.id && other.is_up);
        if !others.any(|(id, _)| has_passed(facts, *id)) {
            self.others_pass_since = None;
            return;
        }
        // At the end of an outage, another node's check may pass before this node has tried again.
        let since = *self.others_pass_since.get_or_insert(now);
        if self.refused.is_some() {
            return;
        }
        let refusal = self.claims().find_map(|claim| claim.refusal(now, since)).cloned();
        if let Some(failure) = refusal {
            tracing::error!(%failure, "the cloud refuses this node: other nodes take over");
            self.refused = Some((now, failure));
        }
    }

    fn report(&self, now: Instant) -> Report {
        let failure = self.refused.as_ref().map(|(_, failure)| failure).or(self.check.failure());
        let check = match failure {
            Some(failure) => Check::Failed(failure.to_string()),
            None if self.has_checked => Check::Passed,
            None => Check::Pending,
        };
        let groups = self.groups.iter().filter_map(|(n, state)| Some((*n, state.report(now)?)));
        let mut groups: BTreeMap<u32, GroupReport> = groups.collect();
        groups.values_mut().skip(TEXTS_MAX).for_each(|group| group.answer.clear());
        Report { check, groups }
    }

    fn publish(&mut self, now: Instant, facts: &Facts) {
        let report = self.report(now);
        let is_known = report_of(facts, self.id) == Some(&report);
        let is_due = match &self.published {
            Some((at, last)) if *last == report => {
                now >= *at + if is_known { RENEW_EVERY } else { WRITE_AGAIN }
            }
            Some(_) | None => true,
        };
        if is_due && facts.has_lease {
            self.outbox.outputs.push_back(Output::Publish(report.clone()));
            self.published = Some((now, report));
        }
    }

    fn judge(&self, now: Instant, facts: &Facts) -> Verdict {
        let mut verdict = Verdict {
            may_hand_over: facts.is_draining,
            is_refused: self.refused.is_some(),
            ..Verdict::default()
        };
        for state in self.groups.values() {
            state.judge(now, self.id, facts, &mut verdict);
        }
        if let Some((_, failure)) = &self.refused {
            verdict.alarms.push(Alarm::new(
                AlarmKind::Cloud,
                "the cloud refuses this node, so it drains",
                failure,
            ));
        }
        if let Some(failure) = self.check.alarm(now) {
            verdict.alarms.push(Alarm::new(
                AlarmKind::Cloud,
                "this node could not take over in the cloud",
                failure,
            ));
        }
        verdict
    }
}

impl GroupState {
    /// The group's place in the log, if this node holds it.
    fn held<'a>(&self, id: u64, facts: &'a Facts) -> Option<&'a Placement> {
        facts.groups.get(&self.group.number).filter(|placement| placement.holder == id)
    }

    fn is_flowing(&self) -> bool {
        match (&self.claim, &self.departure) {
            (Some(claim), _) => claim.is_flowing(),
            (None, Some(departure)) => departure.is_flowing,
            (None, None) => false,
        }
    }

    fn follow_departure(&mut self, now: Instant, id: u64, steering: Steering, facts: &Facts) {
        let Some(planned) = self.held(id, facts).and_then(|placement| placement.planned) else {
            self.departure = None;
            return;
        };
        let is_flowing = self.is_flowing();
        self.departure.take_if(|departure| departure.planned != planned);
        // The tables of a node without a lease may be old.
        if !facts.has_lease {
            return;
        }
        let departure = self
            .departure
            .get_or_insert_with(|| Departure::new(now, planned, steering, is_flowing));
        departure.step(now, self.group.number, facts);
        if departure.is_abandoned() {
            self.failed_successor = Some(planned.to);
        }
    }

    /// The rule that lets one node at a time ask for a group.
    fn role(&self, id: u64, facts: &Facts) -> Option<Role> {
        let number = self.group.number;
        let placement = facts.groups.get(&number).filter(|_| facts.has_lease)?;
        if placement.holder == id {
            return self
                .departure
                .as_ref()
                .is_none_or(Departure::is_abandoned)
                .then_some(Role::Holder);
        }
        let PlannedMove { asked, .. } = placement.planned.filter(|planned| planned.to == id)?;
        let holders = report_of(facts, placement.holder).and_then(|r| r.groups.get(&number));
        let is_abandoned = holders.is_some_and(|report| report.abandoned == Some(asked));
        (is_up(facts, id) && !is_abandoned).then_some(Role::Successor(asked))
    }

    fn follow_claim(&mut self, now: Instant, id: u64, facts: &Facts, outbox: &mut Outbox) {
        let Some(role) = self.role(id, facts) else {
            self.claim = None;
            return;
        };
        self.claim.take_if(|claim| !claim.goes_on_as(role));
        self.claim.get_or_insert_with(|| Claim::new(now, &self.group, role)).step(now, outbox);
    }

    /// The node to which a drain moves the group. One without a provider could not ask for it.
    fn successor(&self, placement: &Placement, facts: &Facts) -> Option<u64> {
        let successors = placement.successors.iter().copied();
        let able = successors.filter(|id| is_up(facts, *id) && report_of(facts, *id).is_some());
        able.min_by_key(|id| (!has_passed(facts, *id), self.failed_successor == Some(*id)))
    }

    /// Begins the moves of a drain, and calls off those that were given up.
    fn propose(&mut self, now: Instant, id: u64, facts: &Facts, outbox: &mut Outbox) {
        let Some(placement) = self.held(id, facts) else { return };
        if !facts.has_lease || facts.is_hurried || now < self.propose_at {
            return;
        }
        let to = match self.departure.as_ref().map(|departure| (departure.phase, departure.planned))
        {
            Some((Phase::Overlapping | Phase::Serving { .. } | Phase::Released, _)) => None,
            None if !facts.is_draining => None,
            Some((Phase::Abandoned { .. }, _)) if !facts.is_draining => Some(id),
            Some((Phase::Abandoned { at }, planned))
                if now < at + DRAIN_PAUSE && is_up(facts, planned.to) =>
            {
                None
            }
            Some((Phase::Abandoned { .. }, _)) | None => self.successor(placement, facts),
        };
        if let Some(to) = to {
            self.propose_at = now + WRITE_AGAIN;
            outbox.outputs.push_back(Output::Move { group: self.group.number, to });
        }
    }

    fn report(&self, now: Instant) -> Option<GroupReport> {
        let mut report = match (&self.claim, &self.departure) {
            (Some(claim), _) => claim.report(now),
            (None, Some(Departure { is_flowing: true, .. })) => GroupReport {
                delivery: Delivery::Delivered,
                is_flowing: true,
                ..GroupReport::default()
            },
            (None, Some(_)) => GroupReport::default(),
            (None, None) => return None,
        };
        let abandoned = self.departure.as_ref().filter(|departure| departure.is_abandoned());
        report.abandoned = abandoned.map(|departure| departure.planned.asked);
        Some(report)
    }

    fn judge(&self, now: Instant, id: u64, facts: &Facts, verdict: &mut Verdict) {
        let number = self.group.number;
        if let Some(claim) = &self.claim {
            verdict.wanted.insert(number);
            verdict.watched.extend(claim.watched());
            verdict.alarms.extend(claim.alarm(now));
            verdict.is_moving |= claim.role() != Role::Holder;
        }
        if let Some(departure) = &self.departure {
            verdict.is_moving |= !departure.is_abandoned();
            match departure.phase {
                Phase::Released => _ = verdict.released.insert(number, departure.planned.asked),
                Phase::Overlapping => _ = verdict.wanted.insert(number),
                Phase::Serving { .. } | Phase::Abandoned { .. } => {}
            }
            if departure.awaits_packets() {
                verdict.watched.extend(self.group.addresses.iter().map(|address| address.ip));
            }
        }
        let Some(placement) = facts.groups.get(&number) else { return };
        let is_flowing = if placement.holder == id {
            verdict.may_hand_over &= facts.is_hurried || self.successor(placement, facts).is_none();
            self.is_flowing()
        } else {
            let is_flowing =
                |report: &Report| report.groups.get(&number).is_some_and(|g| g.is_flowing);
            report_of(facts, placement.holder).is_none_or(is_flowing)
        };
        if is_flowing && placement.holder == id {
            verdict.delivered.insert(number);
        } else if !is_flowing && facts.has_lease {
            verdict.undelivered.insert(number);
        }
    }
}

fn report_of(facts: &Facts, node: u64) -> Option<&Report> {
    facts.members.get(&node)?.report.as_ref()
}

fn is_up(facts: &Facts, node: u64) -> bool {
    facts.members.get(&node).is_some_and(|member| member.is_up)
}

fn has_passed(facts: &Facts, node: u64) -> bool {
    report_of(facts, node).is_some_and(|report| report.check == Check::Passed)
}
