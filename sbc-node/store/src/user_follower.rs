//! Gives the shards the rows that other nodes write about users: subscriptions, calls, documents,
//! messages. When a node is gone, the others share its subscriptions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use sbc_cluster::{Event, Handle, ItemKey, NodeId, Table, Tables};
use sbc_contract::Input;
use sbc_contract::ids::HintKey;
use sbc_contract::presence::{PresenceUpdate, Value, Written};
use sbc_edge::shard::delivery::Delivery;
use tokio::sync::Notify;

use crate::binding::{Names, aor_key};
use crate::item_kinds::{MESSAGES, PUBLICATIONS, WATCHERS};
use crate::items::{ClusterItems, ItemChange};
use crate::row_clock::RowClock;
use crate::table_follower::FollowerStats;
use crate::user_rows;

/// Rows about subscriptions and calls, which end with their node.
const WATCHED: &[u8] = WATCHERS.prefix.as_bytes();
/// Rows that outlive their node.
const KEPT: [&[u8]; 2] = [PUBLICATIONS.prefix.as_bytes(), MESSAGES.prefix.as_bytes()];
/// When all rows are read again, the follower gives way to other tasks after this many, and waits
/// while more inputs than this wait for full shard queues.
const BATCH: usize = 256;

/// Follows the rows for one node.
pub struct UserFollower {
    pub handle: Handle,
    pub items: ClusterItems,
    pub delivery: Arc<Delivery>,
    pub names: Arc<Names>,
    pub hints: HintKey,
    pub stats: Arc<FollowerStats>,
    pub live: Mutex<Live>,
    /// The rows whose calls the shards show, with their values. Such a row may be deleted before this node
    /// has noticed that its writer is gone.
    pub shown_calls: Mutex<BTreeMap<ItemKey, Arc<[u8]>>>,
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
    fn successor(&self, aor: &str) -> Option<NodeId> {
        let nodes = if self.holders.is_empty() { &self.nodes } else { &self.holders };
        let count = u128::try_from(nodes.len()).ok().filter(|count| *count > 0)?;
        let at = u128::from_be_bytes(aor_key(aor).0) % count;
        nodes.iter().nth(usize::try_from(at).ok()?).copied()
    }
}

/// The rows that have to be read again. There may be a million, so they reach the shards gradually.
#[derive(Default)]
struct Rereads {
    /// A later list of a prefix replaces an earlier one.
    lists: Mutex<BTreeMap<&'static [u8], (Scope, Listed)>>,
    added: Notify,
}

/// Rows with the values that they had when they were listed.
type Listed = Vec<(ItemKey, Arc<[u8]>)>;

/// The rows that are given to the shards.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    All,
    /// Those whose writer is gone.
    OfGone,
}

impl Rereads {
    fn add(&self, prefix: &'static [u8], scope: Scope, rows: Listed) {
        let mut lists = self.lists.lock();
        let is_all_due = lists.get(prefix).is_some_and(|(scope, _)| *scope == Scope::All);
        let scope = if is_all_due { Scope::All } else { scope };
        lists.insert(prefix, (scope, rows));
        self.added.notify_one();
    }

    async fn next(&self) -> (Scope, Listed) {
        loop {
            let first = self.lists.lock().pop_first();
            match first {
                Some((_, list)) => return list,
                None => self.added.notified().await,
            }
        }
    }
}

impl UserFollower {
    /// Runs until the cluster node stops.
    pub async fn run(self) {
        let mut events = self.handle.subscribe();
        let follower = Arc::new(self);
        follower.note_live();
        let rereads = Arc::new(Rereads::default());
        for prefix in [WATCHED].into_iter().chain(KEPT) {
            let (follower, rereads) = (Arc::clone(&follower), Arc::clone(&rereads));
            follower.items.clone().on_change(prefix, move |change| match change {
                ItemChange::Put { name, value } => follower.give(&name, &value, Scope::All),
                ItemChange::All(rows) => rereads.add(prefix, Scope::All, rows),
                ItemChange::Removed { name } => follower.removed(&name),
            });
        }
        let follow_nodes = async {
            while let Some(event) = events.next().await {
                let moved = matches!(
                    event,
                    Event::TableChanged(Table::Nodes | Table::Addresses) | Event::Reloaded
                );
                if moved && follower.note_live() {
                    rereads.add(WATCHED, Scope::OfGone, follower.items.list(WATCHED));
                }
            }
        };
        tokio::select! {
            biased;
            () = follow_nodes => {}
            () = follower.reread(&rereads) => {}
        }
    }

    /// Gives the shards the rows that have to be read again, as fast as they take them. Never returns.
    async fn reread(&self, rereads: &Rereads) {
        loop {
            let (scope, mut rows) = rereads.next().await;
            // A list does not tell which rows have been deleted.
            rows.extend(self.shown_calls.lock().clone());
            for batch in rows.chunks(BATCH) {
                for (name, listed) in batch {
                    self.give(name, listed, scope);
                }
                tokio::task::yield_now().await;
                while self.delivery.waiting() > BATCH {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                    self.delivery.flush();
                }
            }
        }
    }

    /// Notes which nodes are up; returns whether that has changed.
    fn note_live(&self) -> bool {
        let now = self.handle.read(Live::of);
        let mut live = self.live.lock();
        let changed = *live != now;
        *live = now;
        changed
    }

    /// Ends the calls of a deleted row. The end of any other state was written as a row before, and the shards
    /// detect expiry themselves.
    fn removed(&self, name: &ItemKey) {
        let shown = self.shown_calls.lock().get(name).cloned();
        if let Some(value) = shown {
            self.give(name, &value, Scope::All);
        }
    }

    /// Gives the present value of a row to the shard that owns its user. `earlier` is a value that it had.
    fn give(&self, name: &ItemKey, earlier: &[u8], scope: Scope) {
        // Two tasks call this. The lock keeps an older value of a row from passing a newer one.
        let live = self.live.lock();
        let present = self.items.get(&name.0);
        let own = (self.handle.id(), self.handle.boot());
        let value = present.as_deref().unwrap_or(earlier);
        let decoded = match user_rows::decode(value, &self.names, RowClock::of(&self.handle)) {
            Ok(decoded) => decoded,
            Err(error) => {
                self.stats.unreadable.fetch_add(1, Ordering::Relaxed);
                tracing::debug!(%error, "a row about a user cannot be used here");
                return;
            }
        };
        let writer = NodeId(decoded.node);
        if (writer, decoded.boot) == own {
            if let Value::Watcher { held: Some(held), .. } = decoded.row.value
                && present.is_some()
                && scope == Scope::All
            {
                self.deliver(&decoded.row.aor, PresenceUpdate::Stored(held));
            }
            return;
        }
        // An earlier run of this node is gone as well, and so is the writer of a row that a successor has deleted.
        let gone = writer == own.0 || !live.nodes.contains(&writer) || present.is_none();
        if scope == Scope::OfGone && !gone {
            return;
        }
        // The successor may have deleted the calls of a dead node already. The shards here still show them.
        let are_stale_calls = gone && matches!(decoded.row.value, Value::Calls(_));
        if present.is_none() && !are_stale_calls {
            return;
        }
        let aor = Arc::clone(&decoded.row.aor);
        let successor = writer == own.0 || live.successor(&aor) == Some(own.0);
        if are_stale_calls && successor && present.is_some() {
            // No other node deletes this row. The shards keep its calls for a moment.
            self.items.delete(&name.0);
        }
        if let Value::Calls(calls) = &decoded.row.value {
            let mut shown = self.shown_calls.lock();
            if gone || calls.is_empty() {
                shown.remove(name);
            } else {
                shown.insert(name.clone(), value.into());
            }
        }
        let written =
            Written { row: decoded.row, node: decoded.node, orphan: gone && successor, gone };
        self.deliver(&aor, PresenceUpdate::Written(Box::new(written)));
    }

    fn deliver(&self, aor: &str, update: PresenceUpdate) {
        let shard = self.delivery.shard_of(self.hints.hash(aor.to_ascii_lowercase().as_bytes()).0);
        let update = Box::new(update);
        self.delivery.deliver(shard, Input::PresenceUpdate { aor: aor.into(), update });
    }
}

#[cfg(test)]
mod tests {
    use sbc_contract::presence::{CallPhase, Row, UserCall};
    use sbc_edge::shard::command::Command;
    use sbc_edge::shard::queue::mailbox;

    use super::*;
    use crate::lone_member::LoneMember;

    async fn until(holds: impl Fn() -> bool) {
        let waiting = async {
            while !holds() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), waiting).await.expect("a commit");
    }

    /// The successor of a dead node deletes its row, and so does a node that has restarted at once.
    #[tokio::test(flavor = "multi_thread")]
    async fn calls_end_with_their_row_although_their_node_still_counts_as_up() {
        let member = LoneMember::start().await;
        let (shard, mailbox) = mailbox().unwrap();
        let live = Live { nodes: [member.handle.id(), NodeId(77)].into(), ..Live::default() };
        let follower = UserFollower {
            handle: member.handle.clone(),
            items: ClusterItems::new(member.handle.clone()),
            delivery: Arc::new(Delivery::new(vec![shard])),
            names: Arc::default(),
            hints: HintKey::new(7),
            stats: Arc::default(),
            live: Mutex::new(live),
            shown_calls: Mutex::default(),
        };
        let is_gone = || {
            let Command::Input(Input::PresenceUpdate { update, .. }) = mailbox.next_command()?
            else {
                panic!("another command");
            };
            let PresenceUpdate::Written(written) = *update else { panic!("another update") };
            Some(written.gone)
        };
        let call = UserCall {
            id: "1b".into(),
            phase: CallPhase::Confirmed,
            initiator: false,
            call_id: "c".into(),
            local_tag: "l".into(),
            remote_tag: "r".into(),
            party_name: "".into(),
            party: "".into(),
        };
        let row = Row { aor: "701@example.com".into(), value: Value::Calls(vec![call]), ttl: None };
        let row = user_rows::encode(&row, (77, 1), &follower.names, RowClock::of(&member.handle));
        let name = ItemKey(row.key.into());

        follower.items.put(&name.0, None, row.value.clone());
        until(|| follower.items.get(&name.0).is_some()).await;
        follower.give(&name, &row.value, Scope::All);
        assert_eq!(is_gone(), Some(false));

        follower.items.delete(&name.0);
        until(|| follower.items.get(&name.0).is_none()).await;
        follower.removed(&name);
        assert_eq!(is_gone(), Some(true));
        follower.removed(&name);
        assert_eq!(is_gone(), None);
    }

    #[test]
    fn one_live_node_looks_after_each_user() {
        let nodes = |ids: &[u64]| ids.iter().map(|id| NodeId(*id)).collect::<BTreeSet<_>>();
        let live = Live { nodes: nodes(&[1, 3]), holders: nodes(&[]) };
        let successors: BTreeSet<_> =
            (0..20).filter_map(|n| live.successor(&format!("user{n}@example.com"))).collect();
        assert_eq!(successors, nodes(&[1, 3]));
        let live = Live { holders: nodes(&[3]), ..live };
        assert_eq!(live.successor("user1@example.com"), Some(NodeId(3)));
        assert_eq!(Live::default().successor("user1@example.com"), None);
    }
}
