//! Trunks that an operator has enabled or disabled: on all nodes, and over restarts.
//!
//! A cluster has an item for each switch, which every node follows. `board.rs` has the rules, and
//! `file.rs` a node's own copy.

mod board;
mod file;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use sbc_cluster::Command;
use sbc_core::routing::{Table, Trunk};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::member_client::MemberClient;
use sbc_proto::admin::v1::trunks_client::TrunksClient;
use tokio::sync::Notify;
use tonic::Code;
use tonic::transport::Channel;

use super::context::Context;
use super::member_requests::{as_administrator, ask};
use super::owners::catch_up;
use super::reload::Running;
use super::replication::Replication;
use crate::store::items::{ClusterItems, ItemChange, ItemError};
use crate::store::members::{self, Member};
use board::{Board, Positions};
use file::SwitchFile;

/// The names of the items begin with this, and go on with the name of the trunk.
const TRUNKS: &[u8] = b"switch/trunk/";
const ENABLED: &[u8] = b"enabled";
const DISABLED: &[u8] = b"disabled";
/// Ends a switch. Unlike a deletion, it also reaches a node that has a switch of its own.
const AS_CONFIGURED: &[u8] = b"as configured";
/// The time that another node has to apply a switch.
const FOLLOW_WITHIN: Duration = Duration::from_secs(3);
/// The pause of a starting node between two attempts to read the whole log.
const RETRY: Duration = Duration::from_millis(100);

/// The switches of one node.
pub(super) struct Switches {
    board: Mutex<Board>,
    /// `None` on a node that stores nothing.
    file: Option<Mutex<SwitchFile>>,
    /// `None` on a node without a cluster.
    items: Option<ClusterItems>,
    /// Whether the tables have had the whole log since the start.
    is_caught_up: AtomicBool,
    unsaved: Notify,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn item_name(trunk: &str) -> Vec<u8> {
    [TRUNKS, trunk.as_bytes()].concat()
}

fn trunk_of(item: &[u8]) -> Option<&str> {
    str::from_utf8(item.strip_prefix(TRUNKS)?).ok()
}

fn position_of(value: &[u8]) -> Option<bool> {
    match value {
        ENABLED => Some(true),
        DISABLED => Some(false),
        _ => None,
    }
}

fn value_of(position: Option<bool>) -> Bytes {
    Bytes::from_static(match position {
        Some(true) => ENABLED,
        Some(false) => DISABLED,
        None => AS_CONFIGURED,
    })
}

impl Switches {
    /// Applies the switches that the previous process of this node has left.
    pub(super) fn new(running: &Running, cluster: Option<&Replication>) -> Switches {
        let file = SwitchFile::open(&running.config);
        let positions = file.as_ref().map(|file| file.positions().clone()).unwrap_or_default();
        let switches = Switches {
            board: Mutex::new(Board::new(Arc::clone(&running.core.routing), positions)),
            file: file.map(Mutex::new),
            items: cluster.map(|cluster| cluster.items.clone()),
            is_caught_up: AtomicBool::new(false),
            unsaved: Notify::new(),
        };
        switches.change(|_| ());
        switches
    }

    /// Must be called with each new routing table, before the shards get it.
    pub(super) fn configured(&self, routing: &Arc<Table>) {
        let ended = self.change(|board| board.configure(Arc::clone(routing)));
        let Some(items) = &self.items else { return };
        for trunk in ended {
            items.put(&item_name(&trunk), None, value_of(None));
        }
    }

    /// The trunks whose item changes nothing in this node's configuration.
    pub(super) fn needless(&self) -> Vec<String> {
        let board = lock(&self.board);
        let mut shared = self.shared();
        shared.retain(|(trunk, position)| board.is_needless(trunk, *position));
        shared.into_iter().map(|(trunk, _)| trunk).collect()
    }

    fn shared(&self) -> Vec<(String, Option<bool>)> {
        let items = self.items.as_ref().map(|items| items.list(TRUNKS)).unwrap_or_default();
        let read = items
            .iter()
            .filter_map(|(name, value)| Some((trunk_of(&name.0)?.to_owned(), position_of(value))));
        read.collect()
    }

    fn change<T>(&self, change: impl FnOnce(&mut Board) -> T) -> T {
        let mut board = lock(&self.board);
        let result = change(&mut board);
        if self.items.is_none() {
            board.prune();
        }
        self.unsaved.notify_one();
        result
    }

    /// Takes one switch from the tables. They are read under the lock, so that an older position
    /// never replaces a newer one.
    fn take(&self, trunk: &str) {
        let Some(items) = &self.items else { return };
        self.change(|board| {
            let position = items.get(&item_name(trunk)).and_then(|value| position_of(&value));
            // The tables of a starting node pass through old states, which must enable no trunk.
            if position == Some(false) || self.is_caught_up.load(Ordering::Relaxed) {
                board.set(trunk, position);
            }
        });
    }

    fn take_all(&self) {
        if !self.is_caught_up.load(Ordering::Relaxed) {
            return self.shared().iter().for_each(|(trunk, _)| self.take(trunk));
        }
        self.change(|board| {
            let set = self.shared().into_iter().filter_map(|(trunk, to)| Some((trunk, to?)));
            board.set_all(set.collect::<Positions>());
        });
    }

    /// Call it when a write of this node has passed: the tables then have the whole log.
    fn note_caught_up(&self) {
        if !self.is_caught_up.swap(true, Ordering::Relaxed) {
            self.take_all();
        }
    }

    /// Blocks.
    fn save(&self) -> Result<(), String> {
        let file = self.file.as_ref().ok_or("it has no [cluster], [history] or CDR file")?;
        let mut file = lock(file);
        let positions = lock(&self.board).positions().clone();
        file.write(positions).map_err(|error| format!("it cannot write switches.json: {error}"))
    }
}

impl Context {
    /// Enables or disables a trunk on all nodes. Returns the limits of the change, as sentences.
    ///
    /// # Errors
    /// The cluster has not confirmed the switch. It is in force on this node nevertheless.
    pub(crate) async fn switch_trunk(
        self: &Arc<Self>,
        trunk: &Trunk,
        enabled: bool,
    ) -> Result<Vec<String>, ItemError> {
        let name = &**trunk.name();
        let position = self.switches.change(|board| board.switch(trunk, enabled));
        let Some(cluster) = &self.cluster else {
            let unsaved = self.save_switches().await.err();
            let note = unsaved.map(|why| format!("This lasts only until the node stops: {why}."));
            return Ok(note.into_iter().collect());
        };
        cluster.items.write(Command::put_item(&item_name(name), None, value_of(position))).await?;
        self.switches.note_caught_up();
        self.switches.take(name);
        let (asker, others) = (self.node(), members::others(&cluster.handle));
        let notes = join_all(others.iter().map(|member| pass_on(member, &asker, name, enabled)));
        Ok(notes.await.into_iter().flatten().collect())
    }

    /// Applies the latest switch of a trunk; false if this node cannot read the whole log now.
    pub(crate) async fn follow_switch(&self, trunk: &str) -> bool {
        let Some(cluster) = &self.cluster else { return false };
        if !catch_up(cluster).await {
            return false;
        }
        self.switches.note_caught_up();
        self.switches.take(trunk);
        true
    }

    /// Deletes the items of these trunks, if they are still needless. A switch that an operator
    /// makes meanwhile stays.
    pub(super) fn forget_switches(&self, cluster: &Replication, trunks: &[String]) {
        if !self.switches.is_caught_up.load(Ordering::Relaxed) {
            return;
        }
        for trunk in trunks {
            let name = item_name(trunk);
            let Some(value) = cluster.items.get(&name) else { continue };
            let is_needless = lock(&self.switches.board).is_needless(trunk, position_of(&value));
            if is_needless {
                cluster.items.delete_if(&name, &value);
            }
        }
    }

    /// Follows the switches of the cluster, and keeps the file up to date. Call it inside the
    /// runtime, before the shards run.
    pub(crate) fn follow_switches(self: &Arc<Self>) {
        tokio::spawn(Arc::clone(self).keep_switches_saved());
        let Some(cluster) = self.cluster.clone() else { return };
        let context = Arc::downgrade(self);
        cluster.items.on_change(TRUNKS, move |change| {
            let Some(context) = context.upgrade() else { return };
            match change {
                ItemChange::Put { name, .. } | ItemChange::Removed { name } => {
                    trunk_of(&name.0).into_iter().for_each(|trunk| context.switches.take(trunk));
                }
                ItemChange::All(_) => context.switches.take_all(),
            }
        });
        let context = Arc::clone(self);
        tokio::spawn(async move {
            while !catch_up(&cluster).await {
                tokio::time::sleep(RETRY).await;
            }
            context.switches.note_caught_up();
        });
    }

    async fn keep_switches_saved(self: Arc<Self>) {
        while self.switches.file.is_some() {
            self.switches.unsaved.notified().await;
            if let Err(why) = self.save_switches().await {
                tracing::warn!("the node may start with old switches of trunks: {why}");
            }
        }
    }

    async fn save_switches(self: &Arc<Self>) -> Result<(), String> {
        let context = Arc::clone(self);
        let saved = tokio::task::spawn_blocking(move || context.switches.save()).await;
        saved.map_err(|error| error.to_string())?
    }
}

/// Waits until another node has applied a switch. Returns a sentence if it has not, or not for good.
async fn pass_on(member: &Member, asker: &str, trunk: &str, enabled: bool) -> Option<String> {
    let node = &member.name;
    let request = || pb::TrunkRequest { name: trunk.to_owned() };
    let follow =
        |channel: Channel| async { MemberClient::new(channel).follow_switch(request()).await };
    let status = ask(member, FOLLOW_WITHIN, follow).await.err()?;
    if status.code() != Code::Unimplemented {
        let why = status.message();
        return Some(format!("Node {node} {why}: it follows when it is back in the cluster."));
    }
    let switch = |channel: Channel| async {
        let (mut client, request) =
            (TrunksClient::new(channel), as_administrator(asker, request()));
        if enabled { client.enable(request).await } else { client.disable(request).await }
    };
    Some(match ask(member, FOLLOW_WITHIN, switch).await {
        Ok(_) => format!("Node {node} runs an earlier release, which forgets this at a restart."),
        Err(status) => {
            let why = members::why_unanswered(&status);
            format!("Node {node} runs an earlier release, and has not followed: {why}.")
        }
    })
}
