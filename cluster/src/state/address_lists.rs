//! The floating addresses that each member is configured with.
//!
//! The members' files differ for a while when an operator adds or removes an address. So each member
//! publishes its list as a setting, and the members compare the lists with the addresses table. No
//! command's result depends on them, because members of earlier releases publish and read none.

use std::collections::{BTreeMap, BTreeSet};

use super::record::Next;
use super::tables::Tables;
use crate::command::Command;
use crate::types::NodeId;

/// The prefix of the settings; the member's id follows it.
const PREFIX: &str = "floating/";

/// The floating addresses of one member, each with its group.
pub type AddressList = BTreeMap<String, u32>;

impl Command {
    /// Publishes the floating addresses of a member.
    pub fn put_address_list(node: NodeId, list: &AddressList) -> Self {
        let lines = list.iter().map(|(address, group)| format!("{group} {address}\n"));
        Command::put_setting(&key(node), lines.collect::<String>().into())
    }

    pub fn delete_address_list(node: NodeId) -> Self {
        Command::delete_setting(&key(node))
    }
}

impl Tables {
    /// The floating addresses of a member; `None` if it has published none.
    pub fn address_list(&self, node: NodeId) -> Option<AddressList> {
        parse(self.setting(&key(node))?)
    }

    /// A former member whose list is still in the tables.
    pub fn stale_address_list(&self) -> Option<NodeId> {
        let ids = self.settings(PREFIX).filter_map(|(key, _)| key[PREFIX.len()..].parse().ok());
        ids.map(NodeId).find(|id| self.node(*id).is_none())
    }

    /// The addresses of a group that a member lacks, or has in another group. A member without a
    /// list lacks none.
    pub fn addresses_lacked(&self, node: NodeId, group: u32) -> BTreeSet<&str> {
        let Some(list) = self.address_list(node) else { return BTreeSet::new() };
        self.addresses()
            .filter(|(_, row)| row.group == group && row.next != Next::Delete)
            .filter(|(address, _)| list.get(*address) != Some(&group))
            .map(|(address, _)| address)
            .collect()
    }

    /// An eligible member that has every address of a group that `holder` has, and more. Each such
    /// move is a gain, so a group does not move in a circle.
    pub fn better_holder(&self, group: u32, holder: NodeId) -> Option<NodeId> {
        let lacked = self.addresses_lacked(holder, group);
        if lacked.is_empty() {
            return None;
        }
        self.held_groups()
            .into_iter()
            .filter(|(id, _)| self.setting(&key(*id)).is_some())
            .map(|(id, groups)| (self.addresses_lacked(id, group), groups.len(), id))
            .filter(|(theirs, ..)| theirs.len() < lacked.len() && theirs.is_subset(&lacked))
            .min_by_key(|(theirs, groups, id)| (theirs.len(), *groups, *id))
            .map(|(.., id)| id)
    }

    /// Whether all members that have published a list have the same one.
    pub(super) fn address_lists_agree(&self) -> bool {
        let mut lists = self.nodes().filter_map(|(id, _)| self.setting(&key(id)));
        let first = lists.next();
        lists.all(|list| Some(list) == first)
    }
}

fn key(node: NodeId) -> String {
    format!("{PREFIX}{}", node.0)
}

fn parse(value: &[u8]) -> Option<AddressList> {
    let entry = |line: &str| {
        let (group, address) = line.split_once(' ')?;
        Some((address.to_owned(), group.parse().ok()?))
    };
    std::str::from_utf8(value).ok()?.lines().map(entry).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::state::TestTables;

    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    /// Three members with the addresses `a`, `b` and `c` in group 1. Each publishes those that its
    /// text names.
    fn with_lists(lists: [Option<&str>; 3]) -> TestTables {
        let mut log = TestTables::new(3);
        for address in ["a", "b", "c"] {
            log.write(NODES[0], Command::put_address(address, 1, Some(NODES[0])));
        }
        for (node, names) in NODES.into_iter().zip(lists) {
            let Some(names) = names else { continue };
            let list = names.chars().map(|name| (name.to_string(), 1)).collect();
            log.write(node, Command::put_address_list(node, &list));
        }
        log
    }

    #[test]
    fn a_group_moves_only_to_a_member_that_has_more_of_its_addresses() {
        for (lists, better) in [
            ([Some("a"), Some("ab"), Some("abc")], Some(NODES[2])),
            ([Some("a"), Some("ab"), None], Some(NODES[1])),
            ([Some("a"), Some("bc"), Some("a")], None),
            ([Some("abc"), Some("abc"), Some("abc")], None),
            ([None, Some("abc"), Some("abc")], None),
        ] {
            assert_eq!(with_lists(lists).tables().better_holder(1, NODES[0]), better, "{lists:?}");
        }
    }

    #[test]
    fn no_group_is_balanced_while_the_lists_differ() {
        for (third, balanced) in [("abc", Some((1, NODES[2]))), ("ab", None)] {
            let mut log = with_lists([Some("abc"), None, Some(third)]);
            log.write(NODES[0], Command::put_address("a", 1, Some(NODES[2])));
            assert_eq!(log.tables().next_to_balance(), balanced);
        }
    }

    proptest! {
        #[test]
        fn a_list_is_read_as_it_was_published(
            list in prop::collection::btree_map("[0-9a-f.:]{1,39}", any::<u32>(), 0..8),
        ) {
            let mut log = TestTables::new(1);
            log.write(NODES[0], Command::put_address_list(NODES[0], &list));
            prop_assert_eq!(log.tables().address_list(NODES[0]), Some(list));
        }

        #[test]
        fn other_bytes_are_no_list(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            prop_assert_eq!(parse(&[b"x", &bytes[..]].concat()), None);
        }
    }
}
