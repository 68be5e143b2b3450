//! Keeps a consultation call with its caller's call when their node dies. A call without floating addresses goes
//! to the node that ranks highest for its id, so the consultation call gets an id for which the nodes rank alike.

use std::cmp::Reverse;

use sbc_cluster::{Handle, NodeId};
use sbc_contract::call_id::CallId;
use sbc_edge::cluster::keys::dialog_key;

/// With ten other nodes, all of these miss the first successor once in 10^11 times.
const CANDIDATES_MAX: usize = 256;

/// The other nodes, in the order in which they would take a call over.
pub(crate) struct Successors(Vec<NodeId>);

impl Successors {
    pub(crate) fn new(cluster: Option<&Handle>, call: CallId) -> Successors {
        let others = cluster.map(|cluster| {
            let mut all = cluster.read(|tables| Vec::from_iter(tables.nodes().map(|(id, _)| id)));
            all.retain(|id| *id != cluster.id());
            all
        });
        Successors::ranked(others.unwrap_or_default(), call)
    }

    fn ranked(mut nodes: Vec<NodeId>, call: CallId) -> Successors {
        nodes.sort_by_key(|node| Reverse(dialog_key(call).rank(*node)));
        Successors(nodes)
    }

    /// The candidate that has the most of the first successors in common with these.
    pub(crate) fn closest<T>(
        &self,
        next: impl FnMut() -> Option<T>,
        id: impl Fn(&T) -> CallId,
    ) -> Option<T> {
        let mut best: Option<(usize, T)> = None;
        for candidate in std::iter::from_fn(next).take(CANDIDATES_MAX) {
            let Successors(own) = Successors::ranked(self.0.clone(), id(&candidate));
            let shared = own.iter().zip(&self.0).take_while(|(one, other)| one == other).count();
            if shared == own.len() {
                return Some(candidate);
            }
            if best.as_ref().is_none_or(|(most, _)| shared > *most) {
                best = Some((shared, candidate));
            }
        }
        best.map(|(_, candidate)| candidate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_briefing_has_the_successors_of_its_call_and_in_a_large_cluster_the_first_one() {
        for (others, same) in [(0, 0), (2, 2), (4, 4), (10, 1)] {
            let nodes = Vec::from_iter((1..=others).map(NodeId));
            let mut ids = (1_000..).map(CallId);
            for call in (1..=20).map(CallId) {
                let successors = Successors::ranked(nodes.clone(), call);
                let consultation = successors.closest(|| ids.next(), |id| *id).unwrap();
                assert_eq!(
                    Successors::ranked(nodes.clone(), consultation).0[..same],
                    successors.0[..same]
                );
            }
        }
    }
}
