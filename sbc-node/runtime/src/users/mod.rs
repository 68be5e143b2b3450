//! The users of a running node. They change at once, without a reload of the configuration.
//!
//! On a node without a cluster they are in the users file. The nodes of a cluster share them as items
//! (`sbc_store::users`), which take the place of users of the same name in each node's file.

mod change;
mod edit;
mod owners;
mod settings;
mod tables;

use std::sync::Arc;

use parking_lot::Mutex;
use sbc_base::supervisor::supervised;
use sbc_edge::shard::shards::Shards;
use tokio::sync::{Notify, mpsc};

pub use self::change::UserChange;
pub use self::edit::{UsersError, add_shared};
use self::owners::Absences;
pub use self::settings::ChangedByUser;
pub use self::tables::Replacement;
use crate::component::Component;
use crate::in_force::InForce;
use crate::replication::Replication;

/// Edits users and their settings, and follows those of the cluster.
pub struct Users {
    running: Arc<InForce>,
    cluster: Option<Arc<Replication>>,
    shards: Arc<Shards>,
    absences: Absences,
    /// The settings that users change by feature codes, until the start.
    changed_settings: Mutex<Option<mpsc::Receiver<ChangedByUser>>>,
    /// Signals each change of the settings in force, which BLF may have to show.
    settings_changed: Arc<Notify>,
}

impl Users {
    pub(crate) fn new(
        running: Arc<InForce>,
        cluster: Option<Arc<Replication>>,
        shards: Arc<Shards>,
        changed_settings: mpsc::Receiver<ChangedByUser>,
    ) -> Users {
        let changed_settings = Mutex::new(Some(changed_settings));
        Users {
            running,
            cluster,
            shards,
            absences: Absences::default(),
            changed_settings,
            settings_changed: Arc::default(),
        }
    }
}

impl Component for Users {
    fn start(self: Arc<Self>) {
        if let Some(changes) = self.changed_settings.lock().take() {
            tokio::spawn(supervised("user settings", Arc::clone(&self).follow_settings(changes)));
        }
        tokio::spawn(supervised("settings for BLF", Arc::clone(&self).announce_settings()));
        let Some(cluster) = self.cluster.clone() else { return };
        settings::follow_shared_settings(&cluster, Arc::clone(&self.settings_changed));
        let owners = Arc::clone(&self).follow_owners(Arc::clone(&cluster));
        tokio::spawn(supervised("owners of addresses", owners));
        tokio::spawn(supervised("users", self.follow_shared(cluster)));
    }
}
