//! The append-only log: a row of *batches* across *segments*, which are files of one size. A batch is
//! one atomic write. It may go on in the next segment.
//!
//! - `batch.rs`: the content of a batch
//! - `sector.rs`: its form on the disk
//! - `reader.rs`: the replay at a start
//! - `check.rs`: the search for damage while the log is written
//! - `remains.rs`: the sound batches of a damaged log
//! - `files.rs`: the files
//!
//! No sector is written twice, and no file is used again, so there are no stale records.

mod batch;
mod check;
mod files;
pub(crate) mod fuzz;
mod reader;
mod remains;
mod sector;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::ops::Range;

use raft::eraftpb::Entry;

pub(super) use check::{check_segment, segments_of};
pub(super) use files::{SegmentFiles, open_direct};
use reader::Reader;
pub(super) use reader::{End, Replay};
pub(super) use remains::sound_batches;
pub(super) use sector::Blocks;
use sector::{CONTENT_BYTES, SECTOR_BYTES};

use super::{LogState, StoreError};
use crate::raft_node::Persist;

/// The number of segments from which on the log asks for a snapshot. A small batch takes a whole
/// block, so the size of the entries does not bound that of the files.
const SEGMENTS_MAX: u64 = 24;
/// Buffers that a larger batch has needed are freed.
const BUFFER_BYTES_MAX: usize = 1 << 20;

/// The location of the segments. A change is durable when its call returns, except a deletion.
pub(super) trait Disk {
    /// The size of each segment, in whole blocks.
    fn segment_bytes(&self) -> usize;

    /// The numbers of the segments, in any order.
    fn list(&self) -> Result<Vec<u64>, StoreError>;

    fn read(&self, segment: u64) -> Result<Vec<u8>, StoreError>;

    /// Atomically makes a segment consist of `start` and blank sectors.
    fn replace(&mut self, segment: u64, start: &[u8]) -> Result<(), StoreError>;

    /// Announces the next call of [`Disk::add`].
    fn prepare(&mut self, segment: u64);

    /// Adds a blank segment.
    fn add(&mut self, segment: u64) -> Result<(), StoreError>;

    fn write(&mut self, segment: u64, offset: u64, blocks: &[u8]) -> Result<(), StoreError>;

    /// Deletes earlier segments. A crash may bring back any of them.
    fn delete_before(&mut self, segment: u64);

    fn segment_sectors(&self) -> u64 {
        (self.segment_bytes() / SECTOR_BYTES) as u64
    }
}

/// The segments in which batches begin, each with the highest index that these batches leave.
#[derive(Default)]
struct Retention(VecDeque<(u64, u64)>);

impl Retention {
    fn note(&mut self, segment: u64, last: u64) {
        match self.0.back_mut() {
            Some((newest, highest)) if *newest == segment => *highest = last.max(*highest),
            Some(_) | None => self.0.push_back((segment, last)),
        }
    }

    /// Forgets the segments that `snapshot` covers, except that of the last batch. Returns the first
    /// one that is needed.
    fn release(&mut self, snapshot: u64) -> u64 {
        while self.0.len() > 1 && self.0.front().is_some_and(|(_, highest)| *highest <= snapshot) {
            self.0.pop_front();
        }
        self.0.front().map_or(0, |(segment, _)| *segment)
    }
}

/// Reads a log without changing it.
pub(super) fn replay(disk: &impl Disk, cluster_id: &[u8]) -> Result<Replay, StoreError> {
    let mut segments = disk.list()?;
    segments.sort_unstable();
    // Segments before a gap were being deleted. If they are needed, entries are found missing.
    let Some(run @ [first, ..]) = segments.chunk_by(|a, b| a + 1 == *b).next_back() else {
        return Err(StoreError::LogDamaged("it has no segment".to_owned()));
    };
    let mut reader = Reader::new(crc32fast::hash(cluster_id), disk.segment_sectors(), *first);
    for segment in run {
        reader.segment(disk.read(*segment)?)?;
    }
    reader.finish()
}

/// A log that is being written. After an error it must be replayed and resumed.
pub(super) struct SegmentLog<D> {
    disk: D,
    cluster: u32,
    state: LogState,
    /// The position of the next batch.
    position: u64,
    /// The first segment that is needed, and the last that exists.
    oldest: u64,
    newest: u64,
    retention: Retention,
    wants_snapshot: bool,
    content: Vec<u8>,
    blocks: Blocks,
}

impl<D: Disk> SegmentLog<D> {
    /// Begins a log without entries on an empty disk.
    pub(super) fn create(disk: D, cluster_id: &[u8], state: LogState) -> Result<Self, StoreError> {
        let mut log = SegmentLog::new(disk, cluster_id, state);
        log.disk.add(0)?;
        log.append(&[])?;
        Ok(log)
    }

    /// Continues a log that [`replay`] has read, and writes `state`.
    ///
    /// The last batch is first written to a new file. After a failed sync, Linux marks the pages that
    /// it could not write as clean, so they may be readable without being on the disk. This also
    /// removes what there is of a torn batch.
    pub(super) fn resume(
        disk: D,
        cluster_id: &[u8],
        state: LogState,
        end: End,
    ) -> Result<Self, StoreError> {
        let mut log = SegmentLog::new(disk, cluster_id, state);
        let sectors = log.disk.segment_sectors();
        let tail = (end.position - 1) / sectors;
        for torn in (tail + 1..=end.last_used / sectors).rev() {
            log.disk.replace(torn, &[])?;
        }
        log.disk.replace(tail, &end.tail)?;
        log.position = end.position;
        log.newest = end.segments.end - 1;
        log.retention = end.retention;
        log.append(&[])?;
        Ok(log)
    }

    fn new(disk: D, cluster_id: &[u8], state: LogState) -> Self {
        SegmentLog {
            disk,
            cluster: crc32fast::hash(cluster_id),
            state,
            position: 0,
            oldest: 0,
            newest: 0,
            retention: Retention::default(),
            wants_snapshot: false,
            content: Vec::new(),
            blocks: Blocks::default(),
        }
    }

    /// Goes on in another location, to which the segments have been moved.
    pub(super) fn moved_to(self, disk: D) -> Self {
        SegmentLog { disk, ..self }
    }

    pub(super) fn state(&self) -> &LogState {
        &self.state
    }

    pub(super) fn write(&mut self, writes: &[Persist]) -> Result<(), StoreError> {
        for write in writes {
            self.state.advance(write);
        }
        self.append(writes)
    }

    /// Notes that the snapshot at this index is on disk, and deletes the segments that it covers.
    pub(super) fn compact(&mut self, snapshot: u64) -> Result<(), StoreError> {
        // A newer snapshot of a leader may have been installed meanwhile.
        if snapshot <= self.state.snapshot {
            return Ok(());
        }
        self.state.snapshot = snapshot;
        self.append(&[])
    }

    /// Goes on in a new segment, with `entries` as all after the snapshot, and deletes the earlier ones.
    /// Both steps are ordinary batches, so a crash leaves the log no worse than it was.
    pub(super) fn rewrite(&mut self, entries: Vec<Entry>) -> Result<(), StoreError> {
        self.state.check(&entries)?;
        // A reader takes blank sectors before a later batch for damage, so padding fills the segment.
        let sectors = self.disk.segment_sectors();
        let left = usize::try_from(sectors - self.position % sectors).unwrap_or_default();
        batch::encode(self.cluster, &self.state, &[], &mut self.content);
        self.content.resize(left * CONTENT_BYTES, 0);
        self.write_content()?;
        self.retention = Retention::default();
        let hard_state = self.state.hard_state.clone();
        self.append(&[Persist { number: 0, entries, hard_state, snapshot: None }])
    }

    /// The positions from the first segment that is needed to the end of the last batch.
    pub(super) fn written(&self) -> Range<u64> {
        self.oldest * self.disk.segment_sectors()..self.position
    }

    /// Whether the log has grown by a segment beyond [`SEGMENTS_MAX`] since the last call.
    pub(super) fn take_wants_snapshot(&mut self) -> bool {
        std::mem::take(&mut self.wants_snapshot)
    }

    /// The bytes of all batches since the log began, including the deleted ones.
    pub(super) fn written_bytes(&self) -> u64 {
        self.position * SECTOR_BYTES as u64
    }

    /// Whether a snapshot could free a segment.
    pub(super) fn has_full_segment(&self) -> bool {
        self.position / self.disk.segment_sectors() > self.oldest
    }

    fn append(&mut self, writes: &[Persist]) -> Result<(), StoreError> {
        let sectors = self.disk.segment_sectors();
        let first = self.position / sectors;
        batch::encode(self.cluster, &self.state, writes, &mut self.content);
        self.write_content()?;
        if self.content.len() > BUFFER_BYTES_MAX {
            self.content = Vec::new();
            self.blocks = Blocks::default();
        }

        self.retention.note(first, self.state.last);
        let needed = self.retention.release(self.state.snapshot);
        if needed > self.oldest {
            self.oldest = needed;
            self.disk.delete_before(needed);
        }
        let current = self.position / sectors;
        if current == self.newest && self.position % sectors >= sectors / 2 {
            self.disk.prepare(current + 1);
        }
        self.wants_snapshot |= current > first && current - self.oldest >= SEGMENTS_MAX;
        Ok(())
    }

    fn write_content(&mut self) -> Result<(), StoreError> {
        let sectors = self.disk.segment_sectors();
        let mut rest = self.blocks.frame(self.position, &self.content);
        while !rest.is_empty() {
            let segment = self.position / sectors;
            let offset = self.position % sectors * SECTOR_BYTES as u64;
            let room = self.disk.segment_bytes() - usize::try_from(offset).unwrap_or_default();
            // A full segment always has a successor, so that the loss of the last file shows.
            if rest.len() >= room && segment == self.newest {
                self.disk.add(segment + 1)?;
                self.newest += 1;
            }
            let (part, later) = rest.split_at(rest.len().min(room));
            self.disk.write(segment, offset, part)?;
            self.position += (part.len() / SECTOR_BYTES) as u64;
            rest = later;
        }
        Ok(())
    }
}
