//! A load balancer that probes each node by itself, and delivers nothing without a healthy one.

use std::collections::BTreeMap;

use super::world::{GROUPS, NODES};
use crate::provider::GroupLocation;

#[derive(Clone, Copy, Default)]
struct Health {
    is_healthy: bool,
    /// The answers in a row that contradict `is_healthy`.
    contrary: u32,
    accepted_since_ms: Option<u64>,
}

pub(super) struct Balancer {
    interval_ms: u64,
    /// The answers in a row that change a node's health.
    threshold: u32,
    /// Whether each healthy node gets packets of new flows. Those of calls stay with their node.
    pub(super) has_new_flows: bool,
    /// By node and group.
    health: BTreeMap<(u64, u32), Health>,
}

impl Balancer {
    pub(super) fn new(interval_ms: u64, threshold: u32) -> Balancer {
        let pairs = NODES.into_iter().flat_map(|id| GROUPS.map(|group| (id, group)));
        let health = pairs.map(|pair| (pair, Health::default())).collect();
        Balancer { interval_ms, threshold, has_new_flows: false, health }
    }

    /// The probes of the nodes are three tenths of the interval apart.
    pub(super) fn probe(&mut self, now_ms: u64, accepts: impl Fn(u64, u32) -> bool) {
        for ((id, group), health) in &mut self.health {
            if now_ms % self.interval_ms != self.interval_ms * id * 3 / 10 {
                continue;
            }
            let is_accepted = accepts(*id, *group);
            health.accepted_since_ms =
                is_accepted.then(|| health.accepted_since_ms.unwrap_or(now_ms));
            health.contrary =
                if is_accepted == health.is_healthy { 0 } else { health.contrary + 1 };
            if health.contrary == self.threshold {
                (health.is_healthy, health.contrary) = (is_accepted, 0);
            }
        }
    }

    pub(super) fn steer(&self, routes: &mut BTreeMap<u32, u64>) {
        routes.retain(|group, id| self.health[&(*id, *group)].is_healthy);
        for ((id, group), _) in self.health.iter().filter(|(_, health)| health.is_healthy) {
            routes.entry(*group).or_insert(*id);
        }
    }

    pub(super) fn sends_new_flows(&self, id: u64, group: u32) -> bool {
        self.has_new_flows && self.health[&(id, group)].is_healthy
    }

    /// The answer of the provider `probe`.
    pub(super) fn locate_group(&self, now_ms: u64, id: u64, group: u32) -> GroupLocation {
        match self.health[&(id, group)].accepted_since_ms {
            Some(since_ms) if now_ms >= since_ms + 10_000 => GroupLocation::Here,
            Some(_) | None => GroupLocation::elsewhere("the former machine"),
        }
    }
}
