//! Reads what is left in a damaged directory: the newest sound snapshot, and the entries that follow it
//! without a gap. Later entries are given up, because each may depend on all before it.
//!
//! The result may lack votes and acknowledged writes. So it only serves to begin another cluster.

use std::path::Path;

use raft::eraftpb::{Entry, HardState};

use super::lock::Lock;
use super::log::FORMER;
use super::redb_log::RedbLog;
use super::segments::{SegmentFiles, sound_batches};
use super::{Identity, LOG, LogState, REDB_LOG, Snapshots, StoreError};
use crate::raft_node::Recovered;
use crate::state::{FORMAT_VERSION, Position, Tables};

/// The damage in a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The fault that keeps the node from starting.
    pub cause: String,
    /// The index of the last write of which a trace is left. The damage may hide later ones.
    pub last_seen: u64,
}

/// The entries after a snapshot, collected from the sound parts of a log.
struct Chain {
    snapshot: Position,
    entries: Vec<Entry>,
    /// Whether a lost write may have replaced the last entries.
    is_doubtful: bool,
    hard_state: HardState,
    last_seen: u64,
}

impl Chain {
    fn new(snapshot: Position) -> Self {
        Chain {
            entries: Vec::new(),
            is_doubtful: false,
            hard_state: HardState { term: snapshot.term, ..HardState::default() },
            last_seen: snapshot.index,
            snapshot,
        }
    }

    fn last(&self) -> u64 {
        self.snapshot.index + self.entries.len() as u64
    }

    fn truncate(&mut self, last: u64) {
        let kept = last.saturating_sub(self.snapshot.index);
        self.entries.truncate(usize::try_from(kept).unwrap_or(usize::MAX));
    }

    fn add(&mut self, state: &LogState, entries: Vec<Entry>, follows_loss: bool) {
        self.is_doubtful |= follows_loss;
        for entry in entries {
            self.truncate(entry.index.saturating_sub(1));
            if self.is_continued_by(&entry) {
                self.entries.push(entry);
                self.is_doubtful = false;
            }
        }
        self.truncate(state.last);
        self.hard_state.term = self.hard_state.term.max(state.hard_state.term);
        self.hard_state.commit = state.hard_state.commit.max(self.snapshot.index).min(self.last());
        self.last_seen = state.last.max(self.snapshot.index);
    }

    fn is_continued_by(&self, entry: &Entry) -> bool {
        let has_fitting_term = match self.entries.last() {
            // The snapshot of a leader voids the entries of earlier terms.
            None => entry.term >= self.snapshot.term,
            // Raft §5.3: entries of one term come from one leader, so they belong to one log.
            Some(last) => !self.is_doubtful || entry.term == last.term,
        };
        has_fitting_term && entry.index == self.last() + 1
    }
}

/// Reads a directory that was refused with `cause`. Fails with that if nothing is left.
pub(super) fn salvage(
    dir: &Path,
    identity: &Identity,
    cause: StoreError,
) -> Result<(Recovered, Damage), StoreError> {
    let _lock = Lock::take(dir)?;
    let has_segments = dir.join(LOG).exists();
    // Only the operator knows which of two logs is the later one.
    if has_segments && dir.join(REDB_LOG).exists() {
        return Err(cause);
    }
    let (tables, snapshot) = newest_snapshot(dir, identity)?;
    let mut chain = Chain::new(snapshot);
    let redb = if has_segments { dir.join(LOG).join(FORMER) } else { dir.join(REDB_LOG) };
    match RedbLog::open(&redb) {
        Ok((log, entries)) => chain.add(log.state(), entries, false),
        Err(error) if error.is_damage() || !redb.exists() => {}
        Err(error) => return Err(error),
    }
    if has_segments {
        let add = |state: &LogState, entries, follows_loss| chain.add(state, entries, follows_loss);
        sound_batches(&SegmentFiles::new(dir.join(LOG)), &identity.cluster_id, add)?;
    }
    if chain.last() == 0 {
        return Err(cause);
    }
    let Chain { snapshot, entries, hard_state, last_seen, .. } = chain;
    let damage = Damage { cause: cause.to_string(), last_seen };
    Ok((Recovered { tables, snapshot, hard_state, entries }, damage))
}

/// The newest snapshot that is sound, or the empty tables from which a node that joins begins.
fn newest_snapshot(dir: &Path, identity: &Identity) -> Result<(Tables, Position), StoreError> {
    let snapshots = Snapshots::open(dir, FORMAT_VERSION)?;
    for index in snapshots.indexes()?.into_iter().rev() {
        match snapshots.load(index) {
            Ok((tables, _)) if tables.cluster_id() != identity.cluster_id => {
                return Err(StoreError::OtherCluster);
            }
            Err(error) if error.is_damage() => {}
            result => return result,
        }
    }
    Ok((Tables::new(&identity.cluster_id), Position::default()))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

    use std::ops::RangeInclusive;
    use std::os::unix::fs::FileExt as _;

    use super::super::tests::{entries, made_in};
    use super::super::{LogStore as _, read};
    use super::*;
    use crate::types::NodeId;

    /// Makes a directory whose log has one block for each write, from block 2 on.
    fn written(writes: &[(RangeInclusive<u64>, u64)], snapshot: Option<u64>) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let mut opened = made_in(dir.path(), FORMAT_VERSION);
        for (indexes, term) in writes {
            opened.log.write(&[entries(indexes.clone(), *term)]).unwrap();
        }
        if let Some(index) = snapshot {
            let position = Position { index, ..Position::genesis(&[NodeId(3)]) };
            opened.snapshots.save(&Tables::new(b"test").freeze(), &position).unwrap();
            opened.log.compact(index, index).unwrap();
        }
        dir
    }

    fn spoil(dir: &Path, block: u64) {
        let file = std::fs::File::options().write(true).open(dir.join(LOG).join("0000000000.seg"));
        file.unwrap().write_all_at(b"rot", block * 4_096 + 100).unwrap();
    }

    /// The index of the snapshot, those of the entries, and the last one seen.
    fn saved(dir: &Path) -> (u64, Vec<u64>, u64) {
        let (_, recovered, damage) = read(dir).unwrap().unwrap();
        let indexes = recovered.entries.iter().map(|entry| entry.index).collect();
        (recovered.snapshot.index, indexes, damage.unwrap().last_seen)
    }

    const THREE: [(RangeInclusive<u64>, u64); 3] = [(2..=3, 1), (4..=5, 1), (6..=7, 1)];

    #[test]
    fn the_entries_before_the_first_lost_one_are_saved() {
        for (block, last, seen) in [(0, 7, 7), (1, 7, 7), (2, 1, 7), (3, 3, 7), (4, 5, 5)] {
            let dir = written(&THREE, None);
            spoil(dir.path(), block);
            assert_eq!(saved(dir.path()), (1, (2..=last).collect(), seen), "block {block}");
        }
    }

    #[test]
    fn damage_that_the_snapshot_covers_costs_nothing() {
        let dir = written(&THREE, Some(5));
        spoil(dir.path(), 3);
        assert_eq!(saved(dir.path()), (5, vec![6, 7], 7));
    }

    #[test]
    fn an_entry_that_a_lost_write_may_have_replaced_is_not_continued() {
        let dir = written(&[(2..=3, 1), (3..=3, 2), (4..=4, 2)], None);
        spoil(dir.path(), 3);
        assert_eq!(saved(dir.path()), (1, vec![2, 3], 4));
    }

    #[test]
    fn a_damaged_snapshot_is_replaced_by_an_earlier_one_if_that_is_left() {
        let dir = written(&THREE, Some(5));
        let snapshots = Snapshots::open(dir.path(), FORMAT_VERSION).unwrap();
        std::fs::write(snapshots.path(5), "rot").unwrap();
        assert_eq!(saved(dir.path()), (1, (2..=7).collect(), 7));
        std::fs::remove_file(snapshots.path(1)).unwrap();
        assert!(matches!(read(dir.path()), Err(StoreError::Snapshot { index: 5, .. })));
    }

    #[test]
    fn the_snapshot_outlives_its_log() {
        let dir = written(&THREE, Some(5));
        std::fs::remove_dir_all(dir.path().join(LOG)).unwrap();
        assert_eq!(saved(dir.path()), (5, Vec::new(), 5));
    }
}
