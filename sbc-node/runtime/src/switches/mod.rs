//! Trunks that an operator has enabled or disabled: on all nodes, and over restarts.
//!
//! A cluster has an item for each switch, which every node follows. `board.rs` has the rules, and
//! `file.rs` a node's own copy.

mod board;
mod file;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use board::{Board, Positions};
use bytes::Bytes;
use file::SwitchFile;
use futures_util::future::join_all;
use parking_lot::Mutex;
use sbc_base::supervisor::supervised;
use sbc_config::portal::Portal;
use sbc_contract::routing::{Table, Trunk};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::member_client::MemberClient;
use sbc_proto::admin::v1::trunks_client::TrunksClient;
use sbc_store::item_kinds::SWITCHES;
use sbc_store::items::{ClusterItems, ItemChange, ItemError};
use sbc_store::members::{self, Member};
use sbc_store::table::{Kind, Row};
use tokio::sync::Notify;
use tonic::Code;
use tonic::transport::Channel;

use crate::assembly::Assembly;
use crate::component::Component;
use crate::in_force::{InForce, Running};
use crate::member_requests::{as_administrator, ask};
use crate::replication::Replication;

/// The time that another node has to apply a switch.
const FOLLOW_WITHIN: Duration = Duration::from_secs(3);
/// The pause of a starting node between two attempts to read the whole log.
const RETRY: Duration = Duration::from_millis(100);

/// The switches of one node.
pub struct Switches {
    board: Mutex<Board>,
    /// `None` on a node that stores nothing.
    file: Option<Mutex<SwitchFile>>,
    node: Arc<str>,
    cluster: Option<Arc<Replication>>,
    /// Whether the tables have had the whole log since the start.
    is_caught_up: AtomicBool,
    unsaved: Notify,
}

/// The row of a trunk: whether it is enabled. `None` ends a switch. Unlike a deletion, that also reaches a
/// node that has a switch of its own.
struct Position(Option<bool>);

impl Row for Position {
    const KIND: &'static Kind = &SWITCHES;

    fn encode(&self) -> Bytes {
        Bytes::from_static(match self.0 {
            Some(true) => b"enabled",
            Some(false) => b"disabled",
            None => b"as configured",
        })
    }

    fn decode(value: &[u8]) -> Option<Position> {
        Some(Position([true, false].into_iter().find(|it| Position(Some(*it)).encode() == value)))
    }
}

pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let running = node.get::<Arc<InForce>>()?.load_full();
    node.add(Switches::new(&running, Replication::for_components(node)));
    Ok(())
}

impl Switches {
    /// Applies the switches that the previous process of this node has left.
    fn new(running: &Running, cluster: Option<Arc<Replication>>) -> Switches {
        let file = SwitchFile::open(&running.config);
        let positions = file.as_ref().map(|file| file.positions().clone()).unwrap_or_default();
        let switches = Switches {
            board: Mutex::new(Board::new(Arc::clone(&running.core.routing), positions)),
            file: file.map(Mutex::new),
            node: Arc::clone(&running.config.node.name),
            cluster,
            is_caught_up: AtomicBool::new(false),
            unsaved: Notify::new(),
        };
        switches.change(|_| ());
        switches
    }

    fn items(&self) -> Option<&ClusterItems> {
        self.cluster.as_ref().map(|cluster| &cluster.items)
    }

    /// Must be called with each new routing table, before the shards get it.
    pub(crate) fn configured(&self, routing: &Arc<Table>) {
        let ended = self.change(|board| board.configure(Arc::clone(routing)));
        let Some(items) = self.items() else { return };
        for trunk in ended {
            items.put(SWITCHES.name(&trunk).as_bytes(), None, Position(None).encode());
        }
    }

    /// The trunks whose item changes nothing in this node's configuration.
    pub(crate) fn needless(&self, portal: &Portal) -> Vec<String> {
        let board = self.board.lock();
        let mut shared = self.shared();
        shared.retain(|(trunk, position)| board.is_needless(trunk, *position));
        // A portal could otherwise end an operator's switch by setting `enabled` twice.
        shared
            .retain(|(trunk, position)| *position != Some(false) || !portal.is_provisioned(trunk));
        shared.into_iter().map(|(trunk, _)| trunk).collect()
    }

    /// Whether an operator has disabled a trunk.
    pub fn is_off(&self, trunk: &str) -> bool {
        self.board.lock().positions().get(trunk) == Some(&false)
    }

    fn shared(&self) -> Vec<(String, Option<bool>)> {
        let rows = self.items().map(ClusterItems::rows).unwrap_or_default();
        rows.into_iter().map(|(trunk, Position(position))| (trunk, position)).collect()
    }

    fn change<T>(&self, change: impl FnOnce(&mut Board) -> T) -> T {
        let mut board = self.board.lock();
        let result = change(&mut board);
        if self.cluster.is_none() {
            board.prune();
        }
        self.unsaved.notify_one();
        result
    }

    /// Takes one switch from the tables. They are read under the lock, so that an older position
    /// never replaces a newer one.
    fn take(&self, trunk: &str) {
        let Some(items) = self.items() else { return };
        self.change(|board| {
            let position = items.row(trunk).and_then(|Position(position)| position);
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
        let mut file = file.lock();
        let positions = self.board.lock().positions().clone();
        file.write(positions).map_err(|error| format!("it cannot write switches.json: {error}"))
    }

    /// Enables or disables a trunk on all nodes. Returns the limits of the change, as sentences.
    ///
    /// # Errors
    /// The cluster has not confirmed the switch. It is in force on this node nevertheless.
    pub async fn switch(
        self: &Arc<Self>,
        trunk: &Trunk,
        enabled: bool,
    ) -> Result<Vec<String>, ItemError> {
        let name = &**trunk.name();
        let position = self.change(|board| board.switch(trunk, enabled));
        let Some(cluster) = &self.cluster else {
            let unsaved = self.save_aside().await.err();
            let note = unsaved.map(|why| format!("This lasts only until the node stops: {why}."));
            return Ok(note.into_iter().collect());
        };
        cluster.items.put_row(name, &Position(position), None).await?;
        self.note_caught_up();
        self.take(name);
        let others = members::others(&cluster.handle);
        let notes =
            join_all(others.iter().map(|member| pass_on(member, &self.node, name, enabled)));
        Ok(notes.await.into_iter().flatten().collect())
    }

    /// Applies the latest switch of a trunk; false if this node cannot read the whole log now.
    pub async fn follow(&self, trunk: &str) -> bool {
        let Some(cluster) = &self.cluster else { return false };
        if !cluster.catch_up().await {
            return false;
        }
        self.note_caught_up();
        self.take(trunk);
        true
    }

    /// Deletes the items of these trunks, if they are still needless. A switch that an operator
    /// makes meanwhile stays.
    pub(crate) fn forget(&self, cluster: &Replication, trunks: &[String]) {
        if !self.is_caught_up.load(Ordering::Relaxed) {
            return;
        }
        for trunk in trunks {
            let Some(position) = cluster.items.row::<Position>(trunk) else { continue };
            let is_needless = self.board.lock().is_needless(trunk, position.0);
            if is_needless {
                cluster.items.delete_if(trunk, &position);
            }
        }
    }

    async fn keep_saved(self: Arc<Self>) {
        loop {
            self.unsaved.notified().await;
            if let Err(why) = self.save_aside().await {
                tracing::warn!(
                    "the node may start with an outdated enabled state of the trunks: {why}"
                );
            }
        }
    }

    async fn save_aside(self: &Arc<Self>) -> Result<(), String> {
        let switches = Arc::clone(self);
        let saved = tokio::task::spawn_blocking(move || switches.save()).await;
        saved.map_err(|error| error.to_string())?
    }
}

impl Component for Switches {
    /// Follows the switches of the cluster, and keeps the file up to date.
    fn start(self: Arc<Self>) {
        if self.file.is_some() {
            tokio::spawn(supervised("file of switches", Arc::clone(&self).keep_saved()));
        }
        let Some(cluster) = self.cluster.clone() else { return };
        let switches = Arc::downgrade(&self);
        cluster.items.on_change(SWITCHES.prefix.as_bytes(), move |change| {
            let Some(switches) = switches.upgrade() else { return };
            match change {
                ItemChange::Put { name, .. } | ItemChange::Removed { name } => {
                    SWITCHES.key(&name.0).into_iter().for_each(|trunk| switches.take(trunk));
                }
                ItemChange::All(_) => switches.take_all(),
            }
        });
        tokio::spawn(async move {
            while !cluster.catch_up().await {
                tokio::time::sleep(RETRY).await;
            }
            self.note_caught_up();
        });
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_switch_has_the_bytes_that_releases_have_stored() {
        for (position, word) in
            [(Some(true), "enabled"), (Some(false), "disabled"), (None, "as configured")]
        {
            assert_eq!(Position(position).encode(), word);
            assert_eq!(Position::decode(word.as_bytes()).map(|it| it.0), Some(position));
        }
    }
}
