//! The configuration in force, and the lock that lets one change at a time replace it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use arc_swap::{ArcSwap, Guard};
use sbc_config::{Config, Keys};
use sbc_contract::Input;
use sbc_contract::net::{Interface, InterfaceId};
use sbc_edge::shard::command::Command;
use sbc_edge::shard::listen::Opened;
use sbc_edge::shard::shards::Shards;
use tokio::sync::{Mutex, MutexGuard, watch};

use crate::sources::Sources;

/// A configuration that a node runs.
#[derive(Clone)]
pub struct Running {
    pub path: PathBuf,
    pub loaded_ms: u64,
    pub config: Config,
    /// The configuration of the shards.
    pub core: Arc<sbc_contract::Config>,
    /// These keys never change while the node runs.
    pub keys: Keys,
    /// Interfaces with listeners that are only open for existing calls.
    pub retiring: Vec<Retiring>,
    pub sources: Sources,
}

impl Running {
    /// The names of the interfaces by their ids, which a new configuration must keep.
    pub(crate) fn interface_names(&self) -> Vec<Arc<str>> {
        self.core.interfaces.iter().map(|interface| Arc::clone(&interface.name)).collect()
    }
}

/// An interface with retired listeners, and when the last of them retired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retiring {
    pub(crate) interface: InterfaceId,
    pub(crate) since: Instant,
    pub(crate) since_ms: u64,
}

/// The configuration in force. All components share it.
pub struct InForce {
    running: ArcSwap<Running>,
    changing: Mutex<()>,
    changed: watch::Sender<()>,
    shards: Arc<Shards>,
}

impl InForce {
    pub(crate) fn new(running: Running, shards: Arc<Shards>) -> InForce {
        InForce {
            running: ArcSwap::from_pointee(running),
            changing: Mutex::new(()),
            changed: watch::Sender::default(),
            shards,
        }
    }

    /// For a short look. Take [`InForce::load_full`] across an `await`.
    pub fn load(&self) -> Guard<Arc<Running>> {
        self.running.load()
    }

    pub fn load_full(&self) -> Arc<Running> {
        self.running.load_full()
    }

    pub fn node(&self) -> Arc<str> {
        Arc::clone(&self.load().config.node.name)
    }

    /// The name of the interface with this id.
    pub fn interface_name(&self, id: u16) -> String {
        let running = self.load();
        let found = running.core.interfaces.iter().find(|i| i.id.0 == id);
        found.map_or_else(|| id.to_string(), |i| i.name.to_string())
    }

    /// Two changes that start from the same configuration would undo each other. So each holds this
    /// lock from its first look at the configuration until its [`InForce::store`].
    pub(crate) async fn lock(&self) -> MutexGuard<'_, ()> {
        self.changing.lock().await
    }

    /// Signals each [`InForce::store`] from now on.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    pub(crate) fn is_changing(&self) -> bool {
        self.changing.try_lock().is_err()
    }

    /// Gives every shard a configuration with other listeners: first the new sockets, for
    /// sending; then the configuration; and only when every shard has it does any shard
    /// read from the new sockets.
    pub(crate) async fn give(
        &self,
        core: &Arc<sbc_contract::Config>,
        mut opened: Vec<Vec<Opened>>,
    ) {
        let interfaces: Arc<[Interface]> = Arc::from(core.interfaces.clone());
        opened.resize_with(self.shards.len(), Vec::new);
        for (handle, opened) in self.shards.handles.iter().zip(opened) {
            let interfaces = Arc::clone(&interfaces);
            self.shards.offer(handle, Command::Listeners { interfaces, opened }).await;
        }
        self.shards.broadcast(|| Input::Configure(Arc::clone(core))).await;
        // Commands are handled in order: after this answer, all shards have the configuration.
        self.shards.ask(|_, _, _| ()).await;
        for handle in &self.shards.handles {
            self.shards.offer(handle, Command::Watch).await;
        }
    }

    /// Call it when the shards have the configuration, by [`InForce::give`].
    pub(crate) fn store(&self, running: Running) {
        self.running.store(Arc::new(running));
        self.changed.send_replace(());
    }
}
