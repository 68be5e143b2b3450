//! Keeps a node's vote for the founder of its cluster on the disk.

use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::ballot::{Ballot, SavedVote};
use crate::clock;
use crate::config::Config;
use crate::store::{FOUNDING_VOTE, StoreError, write_whole};

/// The node's ballot, and its saved vote as it is on the disk.
pub(super) struct Voter {
    dir: PathBuf,
    state: Mutex<(Ballot, SavedVote)>,
}

impl Voter {
    pub(super) fn open(config: &Config) -> Result<Voter, StoreError> {
        let path = config.dir.join(FOUNDING_VOTE);
        let saved = match std::fs::read(&path) {
            Ok(text) => SavedVote::parse(&String::from_utf8_lossy(&text)),
            Err(error) if error.kind() == ErrorKind::NotFound => SavedVote::Free,
            Err(error) => return Err(StoreError::io(&path, error)),
        };
        let process = u64::from_be_bytes(clock::entropy());
        let ballot = Ballot::new(config.name.clone(), process, config.witness, saved.clone());
        Ok(Voter { dir: config.dir.clone(), state: Mutex::new((ballot, saved)) })
    }

    pub(super) fn saved_vote(&self) -> SavedVote {
        self.state.lock().0.saved_vote().clone()
    }

    /// Returns the result of `change` once the saved vote is on the disk.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Ballot) -> T) -> Result<T, StoreError> {
        let (ballot, saved) = &mut *self.state.lock();
        let result = change(ballot);
        if ballot.saved_vote() != &*saved {
            save(&self.dir, ballot.saved_vote())?;
            saved.clone_from(ballot.saved_vote());
        }
        Ok(result)
    }
}

fn save(dir: &Path, saved_vote: &SavedVote) -> Result<(), StoreError> {
    std::fs::create_dir_all(dir).map_err(|error| StoreError::io(dir, error))?;
    write_whole(dir, FOUNDING_VOTE, |file| writeln!(file, "{saved_vote}"))
}
