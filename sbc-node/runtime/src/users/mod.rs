//! The users of a running node. They change at once, without a reload of the configuration.
//!
//! On a node without a cluster they are in the users file. The nodes of a cluster share them as items
//! (`sbc_store::users`), which take the place of users of the same name in each node's file.

mod change;
mod cpl;
mod documents;
mod edit;
mod owners;
mod settings;
mod tables;

use std::sync::Arc;

use sbc_base::supervisor::supervised;
use sbc_contract::Event;
use sbc_edge::shard::shards::Shards;
use tokio::sync::{Notify, mpsc};

pub use self::change::UserChange;
pub use self::cpl::{CheckedScript, CplScripts};
pub use self::documents::LocalDocuments;
pub use self::edit::{UsersError, add_shared};
use self::owners::Absences;
pub use self::owners::{next_record, next_replicated_record};
use self::settings::Unstored;
pub use self::tables::Replacement;
use crate::assembly::Assembly;
use crate::component::Component;
use crate::in_force::InForce;
use crate::replication::Replication;

/// Users whose settings may wait to be stored.
const SETTINGS_MAX: usize = 1_024;

/// Edits users and their settings, and follows those of the cluster.
pub struct Users {
    running: Arc<InForce>,
    cluster: Option<Arc<Replication>>,
    shards: Arc<Shards>,
    absences: Absences,
    local_documents: Vec<Arc<dyn LocalDocuments>>,
    /// Signals each change of the settings in force, which BLF may have to show.
    settings_changed: Arc<Notify>,
    unstored: Arc<Unstored>,
}

pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let scripts = node.find::<Arc<dyn CplScripts>>().map(|it| it as Arc<dyn LocalDocuments>);
    let users: Arc<Users> = node.add(Users {
        running: node.get()?,
        cluster: Replication::for_components(node),
        shards: Arc::clone(&node.shards),
        absences: Absences::default(),
        local_documents: node.find().into_iter().chain(scripts).collect(),
        settings_changed: Arc::default(),
        unstored: Arc::default(),
    });
    let unstored = Arc::clone(&users.unstored);
    let settings_changed = Arc::clone(&users.settings_changed);
    let (changed, changes) = mpsc::channel(SETTINGS_MAX);
    node.spawn("user settings", users.follow_settings(changes));
    let table = sbc_config::changed_settings();
    node.on_event(move |event| {
        let Event::UserSettings { aor, settings } = event else { return };
        tracing::info!(user = %aor, "a user has changed its settings by a feature code or a phone button");
        settings_changed.notify_one();
        unstored.add(&table, aor, (**settings).clone(), || {
            let sent = changed.try_send(aor.clone());
            if let Err(error) = &sent {
                tracing::warn!(%error, "settings of a user are lost at the next restart");
            }
            sent.is_ok()
        });
    });
    Ok(())
}

impl Component for Users {
    fn start(self: Arc<Self>) {
        tokio::spawn(supervised("settings for BLF", Arc::clone(&self).announce_settings()));
        let Some(cluster) = self.cluster.clone() else { return };
        settings::follow_shared_settings(
            &cluster,
            Arc::clone(&self.unstored),
            Arc::clone(&self.settings_changed),
        );
        let owners = Arc::clone(&self).follow_owners(Arc::clone(&cluster));
        tokio::spawn(supervised("owners of addresses", owners));
        tokio::spawn(supervised("users", self.follow_shared(cluster)));
    }
}
