//! The file in which the switches of trunks outlast a restart. In a cluster it bridges the time
//! until the node has read the log.

use std::path::PathBuf;
use std::{fs, io};

use sbc_config::Config;
use sbc_files::replace::{Access, replace_file};
use serde::{Deserialize, Serialize};

use super::board::Positions;

/// Fields are only added, with a default.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Content {
    node: String,
    trunks: Positions,
}

pub(super) struct SwitchFile {
    path: PathBuf,
    /// As it is on disk.
    content: Content,
}

impl SwitchFile {
    /// `None` on a node that stores nothing. A file that is missing, unreadable or of another node
    /// counts as empty.
    pub(super) fn open(config: &Config) -> Option<SwitchFile> {
        let path = config.state_file("switches.json")?;
        let node = config.node.name.to_string();
        let trunks = match fs::read(&path).map(|bytes| serde_json::from_slice::<Content>(&bytes)) {
            Ok(Ok(content)) if content.node == node => content.trunks,
            Ok(Err(error)) => {
                tracing::warn!(%error, "the saved enabled state of the trunks cannot be read");
                Positions::new()
            }
            Ok(Ok(_)) | Err(_) => Positions::new(),
        };
        Some(SwitchFile { path, content: Content { node, trunks } })
    }

    pub(super) fn positions(&self) -> &Positions {
        &self.content.trunks
    }

    /// Replaces the file as a whole, if the positions have changed. Blocks.
    pub(super) fn write(&mut self, trunks: Positions) -> io::Result<()> {
        if trunks == self.content.trunks {
            return Ok(());
        }
        let content = Content { node: self.content.node.clone(), trunks };
        replace_file(&self.path, &serde_json::to_vec(&content)?, Access::Group)?;
        self.content = content;
        Ok(())
    }
}
