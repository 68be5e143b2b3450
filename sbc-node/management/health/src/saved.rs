//! The file in which a node's alarms and its judgement of trunks outlast a restart.
//!
//! Its modification time is the last time at which the node was known to run.

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};
use std::{fs, io};

use sbc_files::replace::{Access, replace_file};
use serde::{Deserialize, Serialize};

use crate::log::AlarmLog;
use crate::traffic::Traffic;

/// Fields are only added, with a default.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedHealth {
    pub node: String,
    /// False after an orderly stop.
    pub is_running: bool,
    pub log: AlarmLog,
    pub traffic: Traffic,
}

/// Notes that the node runs. Blocks.
pub fn touch(path: &Path) -> io::Result<()> {
    fs::OpenOptions::new().write(true).open(path)?.set_modified(SystemTime::now())
}

pub fn touched_ms(path: &Path) -> Option<u64> {
    let time = fs::metadata(path).ok()?.modified().ok()?;
    time.duration_since(UNIX_EPOCH).ok()?.as_millis().try_into().ok()
}

impl SavedHealth {
    /// A file that is missing, unreadable or of another node counts as empty.
    pub fn read(path: Option<&Path>, node: &str) -> SavedHealth {
        let empty = SavedHealth { node: node.to_owned(), ..SavedHealth::default() };
        let Some(bytes) = path.and_then(|path| fs::read(path).ok()) else { return empty };
        match serde_json::from_slice::<SavedHealth>(&bytes) {
            Ok(saved) if saved.node == node => saved,
            Ok(_) => empty,
            Err(error) => {
                tracing::warn!(%error, "the alarms from before the start cannot be read");
                empty
            }
        }
    }

    /// Replaces the file as a whole. Blocks.
    pub fn write(&self, path: &Path) -> io::Result<()> {
        replace_file(path, &serde_json::to_vec(self)?, Access::Group)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sbc_base::alarm::Alarm;

    #[test]
    fn only_an_intact_file_of_this_node_brings_alarms_back() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("alarms.json");
        let open = |node| SavedHealth::read(Some(&path), node).log.open().len();
        let mut saved = SavedHealth::read(Some(&path), "n1");
        saved.log.update(1, vec![Alarm::of_node("n3", "down")], |_| false);
        saved.write(&path).unwrap();
        assert_eq!((open("n1"), open("n2")), (1, 0));
        let whole = fs::read(&path).unwrap();
        for length in 0..whole.len() {
            fs::write(&path, &whole[..length]).unwrap();
            assert_eq!(open("n1"), 0);
        }
    }
}
