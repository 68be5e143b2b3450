//! Reloads the configuration of all nodes of a cluster: each reads its own files, and keeps the old
//! configuration if the new one is wrong.

use std::sync::Arc;
use std::time::Duration;

use sbc_cluster::{Command, Event, NodeId};
use sbc_files::time::unix_ms;

use super::audit::Via;
use super::context::Context;

/// The setting that changes when all nodes are to reload: `NODE TIME`, with the node that asks.
const RELOAD: &str = "reload";
const WITHIN: Duration = Duration::from_secs(5);

impl Context {
    /// Asks the other nodes to reload.
    ///
    /// # Errors
    /// If the node has no cluster, or the request was not committed.
    pub async fn reload_others(&self) -> Result<(), String> {
        let Some(cluster) = &self.cluster else { return Err("the node has no cluster".to_owned()) };
        let value = format!("{} {}", cluster.handle.id().0, unix_ms());
        let proposed =
            cluster.handle.propose_within(Command::put_setting(RELOAD, value.into()), WITHIN);
        proposed
            .await
            .map(drop)
            .map_err(|error| format!("the other nodes cannot be asked to reload: {error}"))
    }

    /// Reloads whenever another node asks for it, as long as the cluster node runs.
    pub(crate) async fn follow_reloads(self: Arc<Self>) {
        let Some(cluster) = &self.cluster else { return };
        let mut events = cluster.handle.subscribe();
        while let Some(event) = events.next().await {
            if event != Event::SettingChanged(RELOAD.to_owned()) {
                continue;
            }
            let asker = cluster.handle.read(|tables| {
                let value = str::from_utf8(tables.setting(RELOAD)?).ok()?;
                let id = NodeId(value.split(' ').next()?.parse().ok()?);
                Some((id, tables.node(id).map_or_else(|| id.to_string(), |row| row.name.clone())))
            });
            if let Some((id, name)) = asker
                && id != cluster.handle.id()
            {
                tracing::info!("another node asks for a reload");
                let result = self.reload().await;
                result.log();
                self.audit_reload(Via::Cluster, format!("node {name}"), &result);
            }
        }
    }
}
