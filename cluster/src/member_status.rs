//! The membership of a node, as far as the committed state of this or another node proves it.
//!
//! The tables hold only committed entries, and an id is never given twice. So tables of any age prove
//! the removal of an id that they have assigned and no longer hold. They prove nothing about a higher
//! id: that node may have joined while this one was away, and may lead the cluster by now.

use std::collections::BTreeSet;

use crate::state::Tables;
use crate::types::NodeId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberStatus {
    /// The node has a row, or still counts in majorities.
    Member,
    /// The node's id is newer than these tables. Only its certificate shows that it was admitted.
    Newer,
    Removed,
}

impl MemberStatus {
    /// `leaving` has the nodes without a row that still count in majorities.
    pub(crate) fn of(node: NodeId, tables: &Tables, leaving: &BTreeSet<NodeId>) -> MemberStatus {
        if tables.node(node).is_some() || leaving.contains(&node) {
            MemberStatus::Member
        } else if tables.has_assigned(node) {
            MemberStatus::Removed
        } else {
            MemberStatus::Newer
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{FORMAT_VERSION, Node};

    #[test]
    fn only_an_id_that_was_assigned_can_have_been_removed() {
        let row = |id| (NodeId(id), Node::founder(format!("n{id}"), "a:1".into(), FORMAT_VERSION));
        let tables = Tables::genesis(b"test", &[row(1), row(4)]);
        let leaving = BTreeSet::from([NodeId(3)]);
        let found = [1, 2, 3, 4, 5].map(|id| MemberStatus::of(NodeId(id), &tables, &leaving));
        use MemberStatus::{Member, Newer, Removed};
        assert_eq!(found, [Member, Removed, Member, Member, Newer]);
        assert_eq!(MemberStatus::of(NodeId(1), &Tables::new(b"test"), &BTreeSet::new()), Newer);
    }
}
