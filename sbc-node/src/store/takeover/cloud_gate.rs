//! Holds a planned move back until the cloud has made it.
//!
//! The gate hides the log's request from the rest of the machine, which then serves the group as if
//! nothing were planned. The steward's verdict opens it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use sbc_cloud::steward::Verdict;
use sbc_cluster::{Next, NodeId};

use super::contract::Settings;
use super::step::Facts;

/// See the [module](self).
pub(super) struct CloudGate {
    configured: BTreeSet<IpAddr>,
    /// The addresses whose release this run of the node cannot have confirmed. No other request may be
    /// hidden: a confirmation may still be committed, and two nodes would then have the address.
    served: BTreeSet<IpAddr>,
}

impl CloudGate {
    /// `None` without a provider.
    pub(super) fn new(settings: &Settings) -> Option<CloudGate> {
        let configured = settings.addresses.iter().map(|floating| floating.address).collect();
        settings.has_cloud.then(|| CloudGate { configured, served: BTreeSet::new() })
    }

    /// Changes the facts by the verdict. The `passing` groups cannot be served here, so they do not wait.
    pub(super) fn apply(
        &mut self,
        id: NodeId,
        verdict: &Verdict,
        passing: &BTreeSet<u32>,
        facts: &mut Facts,
    ) {
        let has_lease = facts.has_lease();
        for (ip, row) in facts.addresses.iter_mut().filter(|(ip, _)| self.configured.contains(*ip))
        {
            if row.is_held_by(id) {
                self.served.extend(has_lease.then_some(*ip));
                continue;
            }
            let is_leaving = row.holder == Some(id) && matches!(row.next, Next::Move(_));
            let is_released = passing.contains(&row.group)
                || verdict.released.get(&row.group).is_some_and(|asked| *asked >= row.asked);
            if is_leaving && !is_released && self.served.contains(ip) {
                row.next = Next::Stay;
            } else {
                self.served.remove(ip);
            }
        }
        facts.has_cloud = true;
        facts.is_refused = verdict.is_refused;
        facts.awaits_cloud = !verdict.may_hand_over
            && facts.others_serve
            && facts.addresses.values().any(|row| row.holder == Some(id));
    }
}
