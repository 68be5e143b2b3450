//! Gives the shards the rows that other nodes write about users: subscriptions, calls, documents,
//! messages. When a node is gone, the others share its subscriptions.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use sbc_cluster::{Event, Handle, ItemKey, NodeId, Table, Tables};
use sbc_core::contract::Input;
use sbc_core::ids::HintKey;
use sbc_core::presence::{PresenceUpdate, Value, Written};

use super::binding::{Names, aor_key};
use super::delivery::Delivery;
use super::items::{ClusterItems, ItemChange};
use super::table_follower::FollowerStats;
use super::user_rows;

/// Rows about subscriptions and calls, which end with their node.
const WATCHED: &[u8] = b"watch/";
/// Rows that outlive their node.
const KEPT: [&[u8]; 2] = [b"pub/", b"msg/"];

/// Follows the rows for one node.
pub struct UserFollower {
    pub handle: Handle,
    pub items: ClusterItems,
    pub delivery: Arc<Delivery>,
    pub names: Arc<Names>,
    pub hints: HintKey,
    pub stats: Arc<FollowerStats>,
    pub live: Mutex<Live>,
}

/// The nodes that are up, and those that hold the floating addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Live {
    nodes: BTreeSet<NodeId>,
    holders: BTreeSet<NodeId>,
}

impl Live {
    fn of(tables: &Tables) -> Live {
        let nodes = tables.nodes().filter(|(_, n)| n.state.is_live()).map(|(id, _)| id).collect();
        let holders = tables.addresses().filter_map(|(_, address)| address.holder).collect();
        Live { nodes, holders }
    }

    /// The node that inherits a user from a node that is gone: the one to which the user's phones
    /// now send, or a live one chosen by the user's name.
    fn heir(&self, aor: &str) -> Option<NodeId> {
        let nodes = if self.holders.is_empty() { &self.nodes } else { &self.holders };
        let count = u128::try_from(nodes.len()).ok().filter(|count| *count > 0)?;
        let at = u128::from_be_bytes(aor_key(aor).0) % count;
        nodes.iter().nth(usize::try_from(at).ok()?).copied()
    }
}

impl UserFollower {
    /// Runs until the cluster node stops.
    pub async fn run(self) {
        let mut events = self.handle.subscribe();
        let follower = Arc::new(self);
        follower.note_live();
        for prefix in [WATCHED].into_iter().chain(KEPT) {
            let follower = Arc::clone(&follower);
            follower.items.clone().on_change(prefix, move |change| follower.changed(change));
        }
        while let Some(event) = events.next().await {
            let moved = matches!(
                event,
                Event::TableChanged(Table::Nodes | Table::Addresses) | Event::Reloaded
            );
            if moved && follower.note_live() {
                let rows = follower.items.list(WATCHED);
                rows.iter().for_each(|(name, value)| follower.give(name, value, true));
            }
        }
    }

    /// Notes which nodes are up; returns whether that has changed.
    fn note_live(&self) -> bool {
        let now = self.handle.read(Live::of);
        let mut live = self.live.lock().unwrap_or_else(|e| e.into_inner());
        let changed = *live != now;
        *live = now;
        changed
    }

    fn changed(&self, change: ItemChange) {
        match change {
            ItemChange::Put { name, value } => self.give(&name, &value, false),
            ItemChange::All(rows) => {
                rows.iter().for_each(|(name, value)| self.give(name, value, false));
            }
            // The end of a state was written as a row before, and the shards detect expiry
            // themselves.
            ItemChange::Removed { .. } => {}
        }
    }

    /// Gives a row to the shard that owns its user. With `of_gone`, it does so only if the row's
    /// writer is gone.
    fn give(&self, name: &ItemKey, value: &[u8], of_gone: bool) {
        let own = (self.handle.id(), self.handle.boot());
        let decoded = match user_rows::decode(value, &self.names) {
            Ok(decoded) => decoded,
            Err(error) => {
                self.stats.unreadable.fetch_add(1, Ordering::Relaxed);
                tracing::debug!(%error, "a row about a user cannot be used here");
                return;
            }
        };
        let writer = NodeId(decoded.node);
        if (writer, decoded.boot) == own {
            return;
        }
        let live = self.live.lock().unwrap_or_else(|e| e.into_inner()).clone();
        // An earlier run of this node is gone as well.
        let gone = writer == own.0 || !live.nodes.contains(&writer);
        if of_gone && !gone {
            return;
        }
        let aor = Arc::clone(&decoded.row.aor);
        let heir = writer == own.0 || live.heir(&aor) == Some(own.0);
        if gone && heir && matches!(decoded.row.value, Value::Calls(_)) {
            // No other node deletes this row. The shards keep its calls for a moment.
            self.items.delete(&name.0);
        }
        let written = Written { row: decoded.row, node: decoded.node, orphan: gone && heir, gone };
        let shard = self.delivery.shard_of(self.hints.hash(aor.to_ascii_lowercase().as_bytes()).0);
        let update = Box::new(PresenceUpdate::Written(Box::new(written)));
        self.delivery.deliver(shard, Input::PresenceUpdate { aor: (*aor).into(), update });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_live_node_looks_after_each_user() {
        let nodes = |ids: &[u64]| ids.iter().map(|id| NodeId(*id)).collect::<BTreeSet<_>>();
        let live = Live { nodes: nodes(&[1, 3]), holders: nodes(&[]) };
        let heirs: BTreeSet<_> =
            (0..20).filter_map(|n| live.heir(&format!("user{n}@example.com"))).collect();
        assert_eq!(heirs, nodes(&[1, 3]));
        let live = Live { holders: nodes(&[3]), ..live };
        assert_eq!(live.heir("user1@example.com"), Some(NodeId(3)));
        assert_eq!(Live::default().heir("user1@example.com"), None);
    }
}
