//! Confirms to the cluster that this node has dropped the addresses that others need.
//!
//! The other nodes wait for the confirmation, and a proposal may be lost or be stale when it
//! arrives. So a confirmation identifies the request that it answers, and is repeated until the
//! request is gone. This module only confirms; `takeover.rs` drops the addresses.

use std::collections::BTreeMap;

use sbc_cluster::{Address, Handle, NodeId, NodeState};

/// The cluster's request to release addresses of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ReleaseRequest {
    pub(super) group: u32,
    /// The log index of the latest request; the confirmation answers this one and all before.
    pub(super) at: u64,
    /// The addresses that must be off their devices before the confirmation.
    pub(super) addresses: Vec<String>,
}

/// The requests to a node in the rows of the addresses table.
pub(super) fn release_requests<'a>(
    rows: impl Iterator<Item = (&'a str, &'a Address)>,
    id: NodeId,
) -> Vec<ReleaseRequest> {
    let mut groups: BTreeMap<u32, ReleaseRequest> = BTreeMap::new();
    for (address, row) in rows {
        if let Some(at) = row.is_asked_of(id) {
            let none = ReleaseRequest { group: row.group, at, addresses: Vec::new() };
            let request = groups.entry(row.group).or_insert(none);
            request.at = request.at.max(at);
            request.addresses.push(address.to_owned());
        }
    }
    groups.into_values().collect()
}

/// A drain that this node has completed and the log does not yet show as done.
#[derive(Debug, Default)]
pub(super) struct DrainConfirmation {
    drain: Option<u64>,
}

impl DrainConfirmation {
    pub(super) fn begin(&mut self, drain: u64) {
        self.drain = Some(drain);
    }

    /// The drain to confirm. Forgets one that the cluster no longer waits for.
    fn due(&mut self, waits: impl Fn(u64) -> bool) -> Option<u64> {
        self.drain = self.drain.filter(|drain| waits(*drain));
        self.drain
    }

    /// Confirms the drain; keeps it for another try if that fails.
    pub(super) async fn send(&mut self, handle: &Handle) {
        let node = || handle.read(|tables| tables.node(handle.id()).map(|n| (n.state, n.drains)));
        let Some(drain) = self.due(|drain| node() == Some((NodeState::Draining, drain))) else {
            return;
        };
        match handle.hand_over(drain).await {
            Ok(_) => self.drain = None,
            Err(error) => {
                tracing::warn!(drain, %error, "the hand-over was not confirmed: trying again");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use sbc_cluster::Next;

    use super::*;

    #[test]
    fn a_drain_is_confirmed_while_the_cluster_waits_for_it() {
        let mut confirmation = DrainConfirmation::default();
        assert_eq!(confirmation.due(|_| true), None);
        confirmation.begin(3);
        assert_eq!((confirmation.due(|_| true), confirmation.due(|_| true)), (Some(3), Some(3)));
        // The drain was cancelled.
        assert_eq!(confirmation.due(|drain| drain != 3), None);
        assert_eq!(confirmation.due(|_| true), None);
    }

    #[test]
    fn a_release_request_names_all_addresses_of_its_group() {
        let us = NodeId(1);
        let row = |group, holder, next, asked| Address {
            group,
            holder: Some(NodeId(holder)),
            next,
            prefer: None,
            asked,
        };
        let to = Next::Move(NodeId(2));
        let rows = [
            ("a", row(1, 1, to, 7)),
            ("b", row(1, 1, Next::Delete, 9)),
            ("stays", row(1, 1, Next::Stay, 11)),
            ("other", row(2, 3, to, 12)),
            ("c", row(3, 1, to, 5)),
        ];
        let requests = release_requests(rows.iter().map(|(address, row)| (*address, row)), us);
        let expected = [(1, 9, vec!["a", "b"]), (3, 5, vec!["c"])].map(|(group, at, addresses)| {
            ReleaseRequest {
                group,
                at,
                addresses: addresses.into_iter().map(str::to_owned).collect(),
            }
        });
        assert_eq!(requests, expected);
    }
}
