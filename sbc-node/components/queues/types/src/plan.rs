//! The configured ring groups, pickup groups, queues and park slots.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use sbc_routing::routing::Schedule;
use sbc_routing::zone::Zone;
use serde::Deserialize;

use crate::{Address, CallbackKey, Holiday, LeaveKey};

/// All of them, by their addresses. The registrar also knows each address, as a user without a password.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueuePlan {
    groups: BTreeMap<Address, RingGroup>,
    queues: BTreeMap<Address, Queue>,
    /// The numbers of the pickup groups of each user that is in one.
    pickup_groups: BTreeMap<Address, Vec<usize>>,
    /// The queues of each agent.
    agents: BTreeMap<Address, Vec<Address>>,
    /// The members of groups that ring by longest idle.
    timed: BTreeSet<Address>,
    has_slots: bool,
}

/// The order in which a ring group calls its members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RingOrder {
    #[default]
    All,
    Listed,
    LongestIdle,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RingGroup {
    pub members: Vec<Address>,
    pub order: RingOrder,
    pub ring: Duration,
    pub fallback: Option<Address>,
}

/// The choice among the free agents of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AgentOrder {
    #[default]
    LongestIdle,
    Listed,
}

/// The handling of callers while no agent of their queue is present.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WithoutAgents {
    #[default]
    Wait,
    Fallback,
}

/// A queue, or a park slot, which is a queue for one caller without agents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Queue {
    pub is_slot: bool,
    /// Those of all tiers, from the first.
    pub agents: Vec<Address>,
    /// The tiers after the first.
    pub tiers: Vec<Tier>,
    pub order: AgentOrder,
    pub greeting: Option<Arc<str>>,
    pub music: Arc<str>,
    /// The sounds for the first positions. The last one is for all further positions.
    pub positions: Vec<Arc<str>>,
    pub position_every: Duration,
    pub ring: Duration,
    pub wrap_up: Duration,
    /// Unanswered calls in a row after which an agent is paused; 0 for never.
    pub misses_max: u32,
    /// `Duration::MAX` for no limit. For a slot, the time after which the call rings back.
    pub wait_max: Duration,
    pub size: usize,
    /// Empty if the queue is always open.
    pub open: Vec<Schedule>,
    pub holidays: Vec<Holiday>,
    /// The zone of `open` and `holidays`; `None` for that of the routes.
    pub zone: Option<Zone>,
    pub without_agents: WithoutAgents,
    /// The sound before the queue hangs a caller up.
    pub goodbye: Option<Arc<str>>,
    pub leave: Option<LeaveKey>,
    pub callback: Option<CallbackKey>,
    /// The longest wait of a caller that counts as served in time.
    pub service_level: Duration,
    pub fallback: Option<Address>,
    pub priority: u8,
    /// The first that matches takes the place of `priority`.
    pub priorities: Vec<PriorityRule>,
    /// The text before the caller's name on the phones of agents.
    pub label: Option<Box<str>>,
    pub acceptance: Option<Acceptance>,
}

/// The question to an agent at an outside number, which a mailbox cannot answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acceptance {
    pub sound: Arc<str>,
    /// The DTMF digit that takes the caller.
    pub key: char,
    pub timeout: Duration,
}

/// Agents that get a caller only if none of an earlier tier is free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tier {
    /// The index of its first agent in [`Queue::agents`].
    pub first: usize,
    /// The time for which a caller waits for the earlier tiers, if one of their agents is present.
    pub after: Duration,
}

/// A priority for the calls whose numbers have these prefixes. An empty list matches all calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PriorityRule {
    pub callers: Vec<Box<str>>,
    pub dialled: Vec<Box<str>>,
    pub priority: u8,
}

impl Queue {
    /// A queue with the defaults of `docs/reference/configuration.md`.
    pub fn new(music: Arc<str>, agents: Vec<Address>) -> Queue {
        Queue {
            is_slot: false,
            agents,
            tiers: Vec::new(),
            order: AgentOrder::default(),
            greeting: None,
            music,
            positions: Vec::new(),
            position_every: Duration::from_secs(60),
            ring: Duration::from_secs(20),
            wrap_up: Duration::ZERO,
            misses_max: 1,
            wait_max: Duration::from_secs(3_600),
            size: 100,
            open: Vec::new(),
            holidays: Vec::new(),
            zone: None,
            without_agents: WithoutAgents::default(),
            goodbye: None,
            leave: None,
            callback: None,
            service_level: Duration::from_secs(20),
            fallback: None,
            priority: 0,
            priorities: Vec::new(),
            label: None,
            acceptance: None,
        }
    }

    /// A park slot with the defaults of `docs/reference/configuration.md`.
    pub fn slot(music: Arc<str>) -> Queue {
        let wait_max = Duration::from_secs(120);
        Queue { is_slot: true, size: 1, wait_max, ..Queue::new(music, Vec::new()) }
    }

    pub fn is_open(&self, zone_of_routes: &Zone, unix_s: u64) -> bool {
        let zone = self.zone.as_ref().unwrap_or(zone_of_routes);
        let today = zone.date(unix_s);
        if self.holidays.iter().any(|holiday| holiday.holds(today)) {
            return false;
        }
        self.open.is_empty() || self.open.iter().any(|hours| hours.holds(zone, unix_s))
    }

    pub fn priority_of(&self, caller: &str, dialled: &str) -> u8 {
        let fits = |prefixes: &[Box<str>], number: &str| {
            prefixes.is_empty() || prefixes.iter().any(|prefix| number.starts_with(&**prefix))
        };
        let mut rules = self.priorities.iter();
        let rule = rules.find(|rule| fits(&rule.callers, caller) && fits(&rule.dialled, dialled));
        rule.map_or(self.priority, |rule| rule.priority)
    }
}

impl QueuePlan {
    pub fn new(
        groups: BTreeMap<Address, RingGroup>,
        queues: BTreeMap<Address, Queue>,
        pickup_groups: &[Vec<Address>],
    ) -> QueuePlan {
        let mut agents: BTreeMap<Address, Vec<Address>> = BTreeMap::new();
        for (name, queue) in &queues {
            for agent in &queue.agents {
                agents.entry(agent.clone()).or_default().push(name.clone());
            }
        }
        let by_idle = groups.values().filter(|group| group.order == RingOrder::LongestIdle);
        let timed = by_idle.flat_map(|group| &group.members).cloned().collect();
        let mut numbers: BTreeMap<Address, Vec<usize>> = BTreeMap::new();
        for (number, members) in pickup_groups.iter().enumerate() {
            for member in members {
                numbers.entry(member.clone()).or_default().push(number);
            }
        }
        let has_slots = queues.values().any(|queue| queue.is_slot);
        QueuePlan { groups, queues, pickup_groups: numbers, agents, timed, has_slots }
    }

    /// Without queues, slots and groups that ring by longest idle, no call is reported.
    pub fn needs_dispatcher(&self) -> bool {
        !self.queues.is_empty() || !self.timed.is_empty()
    }

    pub fn group(&self, address: &str) -> Option<&RingGroup> {
        self.groups.get(address)
    }

    /// A queue or a park slot.
    pub fn queue(&self, address: &str) -> Option<&Queue> {
        self.queues.get(address)
    }

    pub fn queues(&self) -> impl Iterator<Item = (&Address, &Queue)> {
        self.queues.iter()
    }

    /// The word for the thing at an address; `None` for a user.
    pub fn kind(&self, address: &str) -> Option<&'static str> {
        match self.queue(address) {
            Some(queue) => Some(if queue.is_slot { "slot" } else { "queue" }),
            None => self.group(address).map(|_| "ring group"),
        }
    }

    /// The queues and groups that call a user, as an agent, a member or a fallback.
    pub fn callers_of<'a>(&'a self, user: &'a str) -> impl Iterator<Item = &'a Address> {
        let groups = self.groups.iter().map(|(name, it)| (name, &it.members, &it.fallback));
        let queues = self.queues.iter().map(|(name, it)| (name, &it.agents, &it.fallback));
        groups.chain(queues).filter_map(move |(name, members, fallback)| {
            let by_key = self.queue(name).and_then(|queue| Some(&queue.leave.as_ref()?.to));
            members.iter().chain(fallback).chain(by_key).any(|own| **own == *user).then_some(name)
        })
    }

    pub fn has_slots(&self) -> bool {
        self.has_slots
    }

    pub fn is_slot(&self, address: &str) -> bool {
        self.queue(address).is_some_and(|queue| queue.is_slot)
    }

    /// Whether an address is that of a ring group, a queue or a park slot.
    pub fn serves(&self, address: &str) -> bool {
        self.groups.contains_key(address) || self.queues.contains_key(address)
    }

    pub fn agents(&self) -> impl Iterator<Item = &Address> {
        self.agents.keys()
    }

    pub fn agent(&self, address: &str) -> Option<&Address> {
        self.agents.get_key_value(address).map(|(agent, _)| agent)
    }

    pub fn queues_of(&self, agent: &str) -> &[Address] {
        self.agents.get(agent).map_or(&[], Vec::as_slice)
    }

    /// Whether a ring group needs the time since the last call of a member.
    pub fn is_timed(&self, address: &str) -> bool {
        self.timed.contains(address)
    }

    /// The agent or member with this address, if the dispatcher has to know its calls.
    pub fn watched(&self, address: &str) -> Option<&Address> {
        self.agent(address).or_else(|| self.timed.get(address))
    }

    /// Whether two users share a pickup group. The users without one are a group of their own.
    pub fn share_pickup_group(&self, one: &str, other: &str) -> bool {
        match (self.pickup_groups.get(one), self.pickup_groups.get(other)) {
            (Some(one), Some(other)) => one.iter().any(|number| other.contains(number)),
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => false,
        }
    }
}
