//! Brings one address group to this machine, and keeps it there.
//!
//! ```text
//!           the cloud says "here"
//! Arriving ───────────────────────▶ Confirmed
//!     ▲── it names another machine twice ┘
//! ```
//!
//! The claim asks until the cloud accepts, and reads on its own schedule: a late request of a former
//! holder may land after ours. Packets prove a delivery too, also while the cloud's API is down.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use sbc_base::alarm::{Alarm, AlarmKind};

use super::contract::{Output, Reply, Request};
use super::report::{Delivery, GroupReport};
use super::retry::{Outbox, Retry};
use super::traffic::Traffic;
use crate::provider::{Failure, Group, GroupLocation};

/// The interval of reads while a group arrives, and once it is overdue.
const READ_EVERY: Duration = Duration::from_secs(1);
const READ_OVERDUE_EVERY: Duration = Duration::from_secs(5);
/// The seconds after the cloud's confirmation, or after the end of steady traffic, at which it is read
/// again, and the interval after them.
const READ_AGAIN_S: [u64; 4] = [2, 5, 10, 30];
const READ_SETTLED_EVERY: Duration = Duration::from_secs(60);
/// The seconds between a holder's requests while the cloud names another machine.
const ASK_AGAIN_S: [u64; 3] = [2, 3, 5];
/// The same later on, and for a successor: nobody hears that one wait, and its repeated requests could
/// land after the move was given up.
const ASK_SLOWLY_EVERY: Duration = Duration::from_secs(15);
/// A group that has not arrived after this time raises the alarm.
const OVERDUE: Duration = Duration::from_secs(30);
/// The time for which a cloud may name the former machine although the packets come here.
const READS_LAG: Duration = Duration::from_secs(10);
/// The time for which the alarm stays after somebody else has moved the group.
const DISPLACED_FOR: Duration = Duration::from_secs(300);
/// A node that the cloud refuses for this long leaves the group to another one.
const REFUSED_AFTER: Duration = Duration::from_secs(20);

/// This node's right to ask for a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Holder,
    /// In the planned move with this index.
    Successor(u64),
}

#[derive(Debug)]
enum Stage {
    Arriving(Arrival),
    Confirmed { at: Instant, doubt: Option<Doubt>, traffic: Traffic },
}

/// The last read has named another machine. It may be stale: EC2 is eventually consistent.
#[derive(Debug)]
struct Doubt {
    /// The time of the first such read in a row.
    since: Instant,
    /// The addresses for which no packet has come since the last one.
    unseen: BTreeSet<IpAddr>,
}

impl Doubt {
    /// Whether the packets have come all the same, for as long as reads may lag.
    fn is_refuted(&self, now: Instant) -> bool {
        self.unseen.is_empty() && now < self.since + READS_LAG
    }
}

#[derive(Debug)]
struct Arrival {
    since: Instant,
    /// The number of requests that the cloud has accepted, and the time of the last one.
    accepted: usize,
    accepted_at: Instant,
    /// The addresses for which no packet has come.
    unseen: BTreeSet<IpAddr>,
    /// The time at which the last of them got its packet.
    seen_at: Option<Instant>,
    /// Whether the duration of this move was reported.
    is_timed: bool,
}

impl Arrival {
    fn new(now: Instant, addresses: &BTreeSet<IpAddr>) -> Arrival {
        let unseen = addresses.clone();
        Arrival {
            since: now,
            accepted: 0,
            accepted_at: now,
            unseen,
            seen_at: None,
            is_timed: false,
        }
    }

    fn time(&mut self, now: Instant, group: u32, outbox: &mut Outbox) {
        if !std::mem::replace(&mut self.is_timed, true) {
            let took = now.saturating_duration_since(self.since);
            tracing::info!(group, ?took, "the cloud delivers an address group to this node");
            outbox.outputs.push_back(Output::Moved(took));
        }
    }

    fn ask_again_at(&self, role: Role) -> Instant {
        let quick =
            ASK_AGAIN_S.get(self.accepted.saturating_sub(1)).filter(|_| role == Role::Holder);
        self.accepted_at + quick.copied().map_or(ASK_SLOWLY_EVERY, Duration::from_secs)
    }
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Claim {
    group: u32,
    addresses: BTreeSet<IpAddr>,
    role: Role,
    stage: Stage,
    ask: Retry,
    read: Retry,
    /// Whether a packet for any of the addresses has come.
    has_packet: bool,
    /// The last answer that was not a failure.
    answer: String,
    /// The last time that the group was found at another machine after it had been here.
    displaced: Option<(Instant, String)>,
}

impl Claim {
    pub(super) fn new(now: Instant, group: &Group, role: Role) -> Claim {
        let addresses = group.addresses.iter().map(|address| address.ip).collect();
        Claim {
            group: group.number,
            stage: Stage::Arriving(Arrival::new(now, &addresses)),
            addresses,
            role,
            ask: Retry::new(Request::Assign(group.number), now),
            read: Retry::new(Request::Locate(group.number), now + READ_EVERY),
            has_packet: false,
            answer: String::new(),
            displaced: None,
        }
    }

    /// Takes on a role, unless all that this claim knows is from before another node's requests. Only
    /// a successor's claim goes on, when it becomes the holder.
    pub(super) fn goes_on_as(&mut self, role: Role) -> bool {
        let goes_on = role == self.role || role == Role::Holder;
        self.role = role;
        goes_on
    }

    pub(super) fn role(&self) -> Role {
        self.role
    }

    pub(super) fn step(&mut self, now: Instant, outbox: &mut Outbox) {
        if let Stage::Confirmed { at, traffic, .. } = &mut self.stage
            && traffic.step(now)
        {
            // A read so soon after a stranger's move may be stale, so more follow.
            *at = now;
            self.read.hasten(now);
        }
        self.ask.step(now, outbox);
        self.read.step(now, outbox);
    }

    pub(super) fn awaits(&self, id: u64) -> bool {
        self.ask.awaits(id) || self.read.awaits(id)
    }

    /// Takes the reply to a request that it [awaits](Claim::awaits).
    pub(super) fn note_reply(&mut self, now: Instant, id: u64, reply: Reply, outbox: &mut Outbox) {
        match reply {
            Err(failure) if self.ask.awaits(id) => self.ask.fail(now, failure, outbox),
            Err(failure) => self.read.fail(now, failure, outbox),
            Ok(None) => self.note_accepted(now),
            Ok(Some(location)) => {
                match location {
                    GroupLocation::Here => self.note_here(now, outbox),
                    GroupLocation::Elsewhere(machine) => self.note_elsewhere(now, machine),
                }
                self.read.succeed(Some(self.next_read(now)));
            }
        }
    }

    fn note_accepted(&mut self, now: Instant) {
        self.ask.succeed(None);
        if let Stage::Arriving(arrival) = &mut self.stage {
            arrival.accepted += 1;
            arrival.accepted_at = now;
            self.answer = "accepted".to_owned();
        }
    }

    fn note_here(&mut self, now: Instant, outbox: &mut Outbox) {
        self.answer = "at this node".to_owned();
        match &mut self.stage {
            Stage::Arriving(arrival) => {
                arrival.time(now, self.group, outbox);
                let traffic = Traffic::new(now, &self.addresses);
                self.stage = Stage::Confirmed { at: now, doubt: None, traffic };
            }
            Stage::Confirmed { doubt, .. } => *doubt = None,
        }
    }

    fn note_elsewhere(&mut self, now: Instant, machine: String) {
        self.answer = format!("at {machine}");
        let must_ask = match &mut self.stage {
            Stage::Confirmed { doubt, .. }
                if doubt.as_ref().is_none_or(|doubt| doubt.is_refuted(now)) =>
            {
                let since = doubt.as_ref().map_or(now, |doubt| doubt.since);
                *doubt = Some(Doubt { since, unseen: self.addresses.clone() });
                false
            }
            Stage::Confirmed { .. } => {
                tracing::error!(group = self.group, %machine, "the cloud has given an address group to another machine: fetching it back");
                self.stage = Stage::Arriving(Arrival::new(now, &self.addresses));
                self.displaced = Some((now, machine));
                true
            }
            Stage::Arriving(arrival) => {
                if arrival.seen_at.take_if(|at| now >= *at + READS_LAG).is_some() {
                    arrival.unseen.clone_from(&self.addresses);
                }
                now >= arrival.ask_again_at(self.role)
            }
        };
        if must_ask {
            self.ask.repeat(now);
        }
    }

    fn next_read(&self, now: Instant) -> Instant {
        match &self.stage {
            Stage::Arriving(arrival) if now < arrival.since + OVERDUE => now + READ_EVERY,
            Stage::Arriving(_) => now + READ_OVERDUE_EVERY,
            Stage::Confirmed { doubt: Some(_), .. } => now + READ_EVERY,
            Stage::Confirmed { at, doubt: None, .. } => {
                let mut times = READ_AGAIN_S.iter().map(|s| *at + Duration::from_secs(*s));
                times.find(|time| *time > now).unwrap_or(now + READ_SETTLED_EVERY)
            }
        }
    }

    pub(super) fn note_packet(&mut self, now: Instant, ip: IpAddr, outbox: &mut Outbox) {
        self.has_packet |= self.addresses.contains(&ip);
        match &mut self.stage {
            Stage::Arriving(arrival) => {
                if arrival.unseen.remove(&ip) && arrival.unseen.is_empty() {
                    arrival.seen_at = Some(now);
                    arrival.time(now, self.group, outbox);
                }
            }
            Stage::Confirmed { doubt, traffic, .. } => {
                traffic.note_packet(ip);
                if let Some(doubt) = doubt {
                    doubt.unseen.remove(&ip);
                }
            }
        }
    }

    /// The addresses at which a packet would prove something.
    pub(super) fn watched(&self) -> BTreeSet<IpAddr> {
        match &self.stage {
            Stage::Arriving(arrival) => arrival.unseen.clone(),
            Stage::Confirmed { .. } if self.role != Role::Holder && !self.has_packet => {
                self.addresses.clone()
            }
            Stage::Confirmed { doubt, traffic, .. } => {
                let doubted = doubt.iter().flat_map(|doubt| &doubt.unseen);
                doubted.chain(traffic.watched()).copied().collect()
            }
        }
    }

    pub(super) fn is_flowing(&self) -> bool {
        match &self.stage {
            Stage::Arriving(arrival) => arrival.seen_at.is_some(),
            Stage::Confirmed { .. } => true,
        }
    }

    /// The failure, if it has kept the group from its holder for long, and has come again `after` a time.
    pub(super) fn refusal(&self, now: Instant, after: Instant) -> Option<&Failure> {
        let is_missed =
            self.role == Role::Holder && !self.is_flowing() && self.ask.has_failed_after(after);
        // A rate limit would meet any other node too.
        self.ask.failing_for(now, REFUSED_AFTER).filter(|failure| is_missed && !failure.is_limit)
    }

    /// The reason why the group counts as failing.
    fn problem(&self, now: Instant) -> Option<String> {
        if let Some(failure) = self.ask.alarm(now) {
            return Some(format!("cannot be assigned: {failure}"));
        }
        if let Some(failure) = self.read.alarm(now) {
            return Some(format!("cannot be located: {failure}"));
        }
        let is_overdue = matches!(&self.stage, Stage::Arriving(a) if now >= a.since + OVERDUE);
        is_overdue.then(|| format!("was accepted, but is still {}", self.answer))
    }

    pub(super) fn alarm(&self, now: Instant) -> Option<Alarm> {
        let displaced = self.displaced.as_ref().filter(|(at, _)| now < *at + DISPLACED_FOR);
        let displaced =
            displaced.map(|(_, machine)| format!("somebody else has moved it to {machine}"));
        let what = self.problem(now).or(displaced)?;
        let subject = format!("address group {} in the cloud", self.group);
        Some(Alarm::new(AlarmKind::Cloud, subject, what))
    }

    pub(super) fn report(&self, now: Instant) -> GroupReport {
        let delivery = match self.problem(now) {
            Some(_) => Delivery::Failing,
            None if self.is_flowing() => Delivery::Delivered,
            None => Delivery::Arriving,
        };
        let failure = self.ask.failure().or(self.read.failure());
        let answer = failure.map_or_else(|| self.answer.clone(), ToString::to_string);
        let mut report = GroupReport {
            delivery,
            answer,
            is_flowing: self.is_flowing(),
            ..GroupReport::default()
        };
        if let Role::Successor(asked) = self.role {
            report.seen = self.has_packet.then_some(asked);
            report.confirmed = matches!(self.stage, Stage::Confirmed { .. }).then_some(asked);
        }
        report
    }
}
