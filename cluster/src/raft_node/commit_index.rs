//! Brings the commit index to the disk when the log has become quiet.
//!
//! Each write of entries carries the index that was committed before them. So the last changes are not
//! known as committed on the disk, and a node that restarted without a majority could not apply them.

use std::time::Duration;

use super::{Output, Persist, RaftNode, Time};

/// The time without a write after which the index gets one of its own. A busy log never pays for it.
const QUIET: Duration = Duration::from_millis(200);

/// The latest write that was handed to the disk.
pub(super) struct LastWrite {
    number: u64,
    commit: u64,
    at: Time,
}

impl RaftNode {
    pub(super) fn write(&mut self, persist: Persist) {
        let (number, commit) = (persist.number, persist.hard_state.commit);
        self.last_write = Some(LastWrite { number, commit, at: self.now });
        self.outputs.push_back(Output::Persist(persist));
    }

    /// The write repeats the number of the last one, so its answer releases nothing new.
    pub(super) fn write_commit_index(&mut self) {
        let hard_state = &self.raft.store().hard_state;
        if let Some(last) = &self.last_write
            && last.commit < hard_state.commit
            && self.now >= last.at + QUIET
            && self.disk.pending() == 0
        {
            let (number, hard_state) = (last.number, hard_state.clone());
            self.write(Persist { number, entries: Vec::new(), hard_state, snapshot: None });
        }
    }
}
