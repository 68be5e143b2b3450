//! The location of a component's rows that outlast a restart: the cluster's log, or a file of a node alone.

use std::path::PathBuf;

use parking_lot::Mutex;
use sbc_cluster::Handle;
use sbc_table::Kind;

use crate::feed::Feed;
use crate::local_rows::LocalRows;

pub struct LastingRows {
    cluster: Option<Handle>,
    kinds: &'static [&'static Kind],
    /// The file of a node without a cluster; `None` if it has no folder for one.
    file: Option<PathBuf>,
    /// The rows of such a node, once it has needed them.
    local: Mutex<Option<LocalRows>>,
}

impl LastingRows {
    pub fn new(
        cluster: Option<Handle>,
        kinds: &'static [&'static Kind],
        file: Option<PathBuf>,
    ) -> LastingRows {
        LastingRows { cluster, kinds, file, local: Mutex::default() }
    }

    /// `content` names the rows in the warning of a node that can keep them only in memory.
    ///
    /// # Errors
    /// The thread for the file cannot be started.
    pub fn feed(&self, content: &str) -> std::io::Result<Feed> {
        if self.cluster.is_some() {
            return Ok(Feed::new(self.cluster.clone(), self.kinds));
        }
        let mut local = self.local.lock();
        if let Some(rows) = local.clone() {
            return Ok(Feed::local(rows));
        }
        if self.file.is_none() {
            tracing::warn!(
                "a restart loses {content}: the node has no [history], [cluster] or CDR file"
            );
        }
        Ok(Feed::local(local.insert(LocalRows::start(self.file.clone())?).clone()))
    }

    /// Whether there may be rows. Asking this creates no file.
    pub fn may_exist(&self) -> bool {
        let has_file = self.file.as_ref().is_some_and(|file| file.exists());
        self.cluster.is_some() || has_file || self.local.lock().is_some()
    }

    /// The reason why the last use of the file has failed.
    pub fn fault(&self) -> Option<String> {
        self.local.lock().as_ref().and_then(LocalRows::fault)
    }
}
