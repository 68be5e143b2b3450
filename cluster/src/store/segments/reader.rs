//! Replays the segments, and tells a torn last batch from damage.
//!
//! A batch is written only after the one before it is on disk. So the first batch that is not whole
//! was never acknowledged if one of its sectors is still blank and no later batch exists. In every
//! other case the log is damaged.

use std::collections::VecDeque;
use std::ops::Range;

use raft::eraftpb::Entry;

use super::batch::{self, Batch};
use super::files::name;
use super::sector::{BLOCK_SECTORS, SECTOR_BYTES, Sector};
use super::{Retention, StoreError};
use crate::store::LogState;

/// Call [`Reader::segment`] for each segment in order, and then [`Reader::finish`].
pub(super) struct Reader {
    cluster: u32,
    segment_sectors: u64,
    /// The position of the first sector, and of the next one.
    seen: Range<u64>,
    /// The positions of the batch that is being read. It has one block until a sector says more.
    batch: Range<u64>,
    content: Vec<u8>,
    /// The first sector from the start of `batch` on that is blank or damaged.
    first_gap: Option<u64>,
    first_blank: Option<u64>,
    last_used: u64,
    state: Option<LogState>,
    entries: VecDeque<Entry>,
    retention: Retention,
    tail: Vec<u8>,
}

/// The result of all whole batches.
pub(crate) struct Replay {
    pub(crate) state: LogState,
    /// Consecutive entries after the snapshot, up to the last. The earliest ones may be missing.
    pub(crate) entries: Vec<Entry>,
    pub(crate) end: End,
}

/// The place at which a log is continued.
pub(crate) struct End {
    /// The segments that were read.
    pub(super) segments: Range<u64>,
    /// The position after the last whole batch.
    pub(super) position: u64,
    /// The segment in which that batch ends, up to `position`.
    pub(super) tail: Vec<u8>,
    /// The last sector that is not blank.
    pub(super) last_used: u64,
    pub(super) retention: Retention,
}

impl End {
    pub(crate) fn has_first_segment(&self) -> bool {
        self.segments.start == 0
    }
}

impl Reader {
    pub(super) fn new(cluster: u32, segment_sectors: u64, first_segment: u64) -> Self {
        let start = first_segment * segment_sectors;
        Reader {
            cluster,
            segment_sectors,
            seen: start..start,
            batch: start..start + BLOCK_SECTORS,
            content: Vec::new(),
            first_gap: None,
            first_blank: None,
            last_used: start,
            state: None,
            entries: VecDeque::new(),
            retention: Retention::default(),
            tail: Vec::new(),
        }
    }

    pub(super) fn segment(&mut self, mut bytes: Vec<u8>) -> Result<(), StoreError> {
        let start = self.seen.end;
        if bytes.len() as u64 != self.segment_sectors * SECTOR_BYTES as u64 {
            return Err(self.damaged(start, "has the wrong size"));
        }
        let mut whole_bytes = 0;
        for (number, sector) in bytes.as_chunks::<SECTOR_BYTES>().0.iter().enumerate() {
            self.sector(self.seen.end, sector)?;
            self.seen.end += 1;
            if self.batch.start == self.seen.end {
                whole_bytes = (number + 1) * SECTOR_BYTES;
            }
        }
        if whole_bytes > 0 {
            bytes.truncate(whole_bytes);
            self.tail = bytes;
        }
        Ok(())
    }

    fn sector(&mut self, position: u64, bytes: &[u8]) -> Result<(), StoreError> {
        if position < self.batch.start {
            return Ok(());
        }
        let (batch, content) = match Sector::parse(position, bytes) {
            Sector::Written { batch, content } => (batch, content),
            Sector::Blank => {
                self.first_gap.get_or_insert(position);
                self.first_blank.get_or_insert(position);
                return Ok(());
            }
            Sector::Damaged => {
                self.first_gap.get_or_insert(position);
                self.last_used = position;
                return Ok(());
            }
        };
        self.last_used = position;
        // The start of this batch was deleted with its segment, as a snapshot covers its entries.
        if batch.start < self.seen.start && self.batch.start == self.seen.start {
            self.begin_batch(batch.end);
            return Ok(());
        }
        if batch.start != self.batch.start {
            return Err(self.unreadable(self.first_gap.unwrap_or(position)));
        }
        self.batch.end = batch.end;
        if self.first_gap.is_some() {
            return Ok(());
        }
        self.content.extend_from_slice(content);
        if position + 1 == batch.end {
            let whole = batch::decode(&self.content).ok_or_else(|| self.unreadable(batch.start))?;
            self.apply(whole)?;
            self.begin_batch(batch.end);
        }
        Ok(())
    }

    fn begin_batch(&mut self, position: u64) {
        self.batch = position..position + BLOCK_SECTORS;
        self.content.clear();
        self.first_gap = None;
        self.first_blank = None;
    }

    fn apply(&mut self, Batch { cluster, state, entries }: Batch) -> Result<(), StoreError> {
        if cluster != self.cluster {
            return Err(StoreError::OtherCluster);
        }
        for entry in entries {
            while self.entries.pop_back_if(|last| last.index >= entry.index).is_some() {}
            // A leader's snapshot has replaced the log.
            if self.entries.back().is_some_and(|last| last.index + 1 != entry.index) {
                self.entries.clear();
            }
            self.entries.push_back(entry);
        }
        while self.entries.pop_back_if(|last| last.index > state.last).is_some() {}
        while self.entries.pop_front_if(|first| first.index <= state.snapshot).is_some() {}
        if self.entries.back().is_some_and(|last| last.index != state.last) {
            return Err(self.unreadable(self.batch.start));
        }
        self.retention.note(self.batch.start / self.segment_sectors, state.last);
        self.state = Some(state);
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<Replay, StoreError> {
        // The next segment is made before the last block of a segment is written.
        let Some(gap) = self.first_gap else {
            return Err(self.damaged(self.seen.end, "is missing"));
        };
        if self.first_blank.is_none_or(|blank| blank >= self.batch.end) {
            return Err(self.unreadable(gap));
        }
        let Some(state) = self.state.take() else {
            return Err(self.damaged(self.seen.start, "continues a segment that is missing"));
        };
        let end = End {
            segments: self.seen.start / self.segment_sectors..self.seen.end / self.segment_sectors,
            position: self.batch.start,
            tail: self.tail,
            last_used: self.last_used,
            retention: self.retention,
        };
        Ok(Replay { state, entries: self.entries.into(), end })
    }

    fn unreadable(&self, position: u64) -> StoreError {
        let offset = position % self.segment_sectors * SECTOR_BYTES as u64;
        self.damaged(position, &format!("is unreadable at byte {offset}"))
    }

    fn damaged(&self, position: u64, fault: &str) -> StoreError {
        StoreError::LogDamaged(format!("{} {fault}", name(position / self.segment_sectors)))
    }
}
