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
        let released = self.released(id, verdict, facts);
        for (ip, row) in facts.addresses.iter_mut().filter(|(ip, _)| self.configured.contains(*ip))
        {
            if row.is_held_by(id) {
                self.served.extend(has_lease.then_some(*ip));
                continue;
            }
            let is_leaving = row.holder == Some(id) && matches!(row.next, Next::Move(_));
            if is_leaving && !passing.contains(&row.group) && !released.contains(&row.group) {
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

    /// The groups with a request that must be shown. Its confirmation also answers the earlier requests
    /// for the group's other addresses, so those cannot stay hidden.
    fn released(&self, id: NodeId, verdict: &Verdict, facts: &Facts) -> BTreeSet<u32> {
        let shown = facts.addresses.iter().filter_map(|(ip, row)| {
            let asked = row.is_asked_of(id)?;
            let may_wait = matches!(row.next, Next::Move(_))
                && self.served.contains(ip)
                && verdict.released.get(&row.group).is_none_or(|released| *released < asked);
            (!may_wait).then_some(row.group)
        });
        shown.collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use sbc_cluster::Address;

    use super::super::version_gate::Fitness;
    use super::*;

    #[test]
    fn a_move_is_not_hidden_while_the_release_of_another_address_would_confirm_it() {
        let (own, other) = (IpAddr::from([192, 0, 2, 1]), IpAddr::from([192, 0, 2, 2]));
        let (id, moves) = (NodeId(1), Next::Move(NodeId(2)));
        for (next, shown) in [(Next::Stay, Next::Stay), (Next::Delete, moves), (moves, moves)] {
            let row = |next| Address { group: 1, holder: Some(id), next, prefer: None, asked: 5 };
            let mut facts = Facts {
                lease_age: Some(Duration::ZERO),
                term: 0,
                state: None,
                epoch: 0,
                drains: 0,
                is_last_resort: false,
                is_drain_automatic: false,
                others_serve: true,
                addresses: [(own, row(moves)), (other, row(next))].into(),
                version: 0,
                fitness: Fitness::Fit,
                has_cloud: false,
                awaits_cloud: false,
                is_refused: false,
            };
            let mut gate = CloudGate { configured: [own].into(), served: [own].into() };
            gate.apply(id, &Verdict::default(), &BTreeSet::new(), &mut facts);
            assert_eq!(facts.addresses[&own].next, shown, "{next:?}");
        }
    }
}
