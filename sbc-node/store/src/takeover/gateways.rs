//! Checks that the configured gateways answer on the devices of the floating addresses. This finds a
//! port that has a carrier and leads nowhere, as one in the wrong VLAN.
//!
//! A gateway that fails or returns does so for all nodes, and that must move nothing. But the nodes
//! notice it at different moments, so a node reports three levels:
//!
//! | level | begins | effect |
//! |---|---|---|
//! | confirmed | after several answers in a row | the node may replace one that has lost a gateway |
//! | in doubt | at the start, with one missed answer, and with the first answer after a loss | none |
//! | lost | after several missed answers in a row | the node is impaired |
//!
//! Every node passes through the doubt, which lasts longer than the nodes differ. So one node is lost
//! and another one confirmed only if they really see different networks.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use sbc_cluster::{Impairment, Impairments};
use sbc_edge::floating::Gateway;

use super::contract::{Host, Output, Settings};
use super::step::Step;

const ASK_EVERY: Duration = Duration::from_millis(500);
/// Requests are counted rather than time, so that a process that has stalled blames no gateway.
const LOST_AFTER_MISSES: u32 = 6;
const CONFIRMED_AFTER_ANSWERS: u32 = 4;

struct Entry {
    gateway: Gateway,
    /// The latest requests that were all answered, or all unanswered. One of the two counts is 0.
    answers: u32,
    misses: u32,
}

impl Entry {
    fn is_lost(&self) -> bool {
        self.misses >= LOST_AFTER_MISSES
    }
}

pub(super) struct Gateways {
    entries: Vec<Entry>,
    ask_at: Instant,
}

impl Gateways {
    pub(super) fn new(settings: &Settings, now: Instant) -> Gateways {
        let configured = settings.addresses.iter().filter_map(|floating| {
            Some(Gateway { address: floating.gateway?, device: floating.device.clone() })
        });
        let distinct: BTreeSet<Gateway> = configured.collect();
        let entries = distinct.into_iter().map(|gateway| Entry { gateway, answers: 0, misses: 0 });
        Gateways { entries: entries.collect(), ask_at: now }
    }

    /// Asks the gateways when that is due, and notes the lost ones in the status.
    pub(super) fn step(&mut self, step: &mut Step<'_, impl Host>) {
        if step.now >= self.ask_at {
            self.ask_at = step.now + ASK_EVERY;
            for entry in &self.entries {
                step.push(Output::AskGateway(entry.gateway.clone()));
            }
        }
        let lost = self.entries.iter().filter(|entry| entry.is_lost());
        step.status.lost_gateways = lost.map(|entry| entry.gateway.clone()).collect();
    }

    pub(super) fn note_result(&mut self, gateway: &Gateway, has_answered: bool) {
        let Some(entry) = self.entries.iter_mut().find(|it| it.gateway == *gateway) else { return };
        let was_lost = entry.is_lost();
        if has_answered {
            entry.answers = entry.answers.saturating_add(1);
            entry.misses = 0;
        } else {
            entry.answers = 0;
            entry.misses = entry.misses.saturating_add(1);
        }
        let Gateway { address, device } = gateway;
        if entry.is_lost() && !was_lost {
            tracing::error!(%address, %device, "a gateway does not answer: a node that reaches it takes over");
        } else if was_lost && !entry.is_lost() {
            tracing::info!(%address, %device, "a gateway answers again");
        }
    }

    pub(super) fn report(&self, impairments: &mut Impairments) {
        for entry in &self.entries {
            if entry.is_lost() {
                impairments.insert(Impairment::GatewayLost);
            } else if entry.answers < CONFIRMED_AFTER_ANSWERS {
                impairments.insert(Impairment::GatewayInDoubt);
            }
        }
    }
}
