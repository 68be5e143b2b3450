//! The log on a disk that loses or tears writes that were not synced when the power failed.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use raft::eraftpb::{Entry, HardState};
use redb::{BackendError, Database, StorageBackend};

use super::redb_log::{RedbLog, write_again};
use super::{LogStore, REDB_LOG};
use crate::raft_node::Persist;

#[derive(Debug, Default)]
struct Platter {
    now: Vec<u8>,
    synced: Vec<u8>,
    /// Writes since the last sync.
    cached: Vec<(usize, Vec<u8>)>,
    /// The number of writes and syncs that succeed before the power fails.
    power: Option<u64>,
    /// The next sync fails.
    fails: bool,
}

impl Platter {
    fn draw(&mut self) -> io::Result<()> {
        match &mut self.power {
            None => Ok(()),
            Some(0) => Err(io::Error::other("no power")),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
        }
    }
}

#[derive(Clone, Debug, Default)]
struct Lossy(Arc<Mutex<Platter>>);

fn put(bytes: &mut Vec<u8>, offset: usize, data: &[u8]) {
    if bytes.len() < offset + data.len() {
        bytes.resize(offset + data.len(), 0);
    }
    bytes[offset..offset + data.len()].copy_from_slice(data);
}

impl StorageBackend for Lossy {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.lock().now.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let offset = usize::try_from(offset).unwrap();
        let platter = self.0.lock();
        let data = platter.now.get(offset..offset + out.len());
        out.copy_from_slice(data.ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        // The file's length is metadata, which journals keep. It counts as durable at once.
        let len = usize::try_from(len).unwrap();
        let mut platter = self.0.lock();
        platter.now.resize(len, 0);
        platter.synced.resize(len, 0);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let mut platter = self.0.lock();
        platter.draw()?;
        let cached = std::mem::take(&mut platter.cached);
        if std::mem::take(&mut platter.fails) {
            // As on Linux, no later sync writes the dropped data.
            return Err(io::Error::other("a path to the disk has failed").into());
        }
        for (offset, data) in cached {
            put(&mut platter.synced, offset, &data);
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let offset = usize::try_from(offset).unwrap();
        let mut platter = self.0.lock();
        platter.draw()?;
        put(&mut platter.now, offset, data);
        platter.cached.push((offset, data.to_vec()));
        Ok(())
    }
}

impl Lossy {
    /// The content after the power is back. Of each unsynced write all, nothing or a part has
    /// survived.
    fn after_power_cut(&self, mut chance: u64) -> Lossy {
        let platter = self.0.lock();
        let mut bytes = platter.synced.clone();
        for (offset, data) in &platter.cached {
            chance = chance.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695);
            let kept = match (chance >> 33) % 3 {
                0 => 0,
                1 => data.len(),
                _ => data.len() / 2,
            };
            put(&mut bytes, *offset, &data[..kept]);
        }
        Lossy(Arc::new(Mutex::new(Platter {
            now: bytes.clone(),
            synced: bytes,
            ..Platter::default()
        })))
    }
}

fn open(disk: &Lossy) -> (RedbLog, Vec<Entry>) {
    let db = Database::builder().create_with_backend(disk.clone()).unwrap();
    RedbLog::load(db).unwrap()
}

fn persist(index: u64) -> Persist {
    let entry = Entry { index, term: 1, data: vec![7; 700].into(), ..Entry::default() };
    let hard_state = HardState { term: 1, commit: index, ..HardState::default() };
    Persist { number: index, entries: vec![entry], hard_state, snapshot: None }
}

#[test]
fn acknowledged_entries_survive_torn_writes() {
    let mut torn = 0;
    for round in 0..60u64 {
        let disk = Lossy::default();
        let (mut log, _) = open(&disk);
        disk.0.lock().power = Some(round * 3);
        let mut acknowledged = 0;
        while log.write(&[persist(acknowledged + 1)]).is_ok() {
            acknowledged += 1;
        }
        torn += usize::from(!disk.0.lock().cached.is_empty());
        let cut = disk.after_power_cut(round * 7_919 + 1);
        drop(log);
        let (log, entries) = open(&cut);
        let last = entries.last().map_or(0, |entry| entry.index);
        assert!(last == acknowledged || last == acknowledged + 1, "round {round}: {last}");
        assert_eq!(entries.len() as u64, last, "without a gap");
        assert!(log.state().hard_state.commit <= last);
        assert!(entries.iter().all(|entry| entry.data == vec![7; 700]));
    }
    assert!(torn > 20, "{torn} rounds left something torn");
}

#[test]
fn data_that_a_failed_sync_left_in_memory_is_written_again() {
    let last = |entries: &[Entry]| entries.last().map(|entry| entry.index);
    let disk = Lossy::default();
    let (mut log, _) = open(&disk);
    log.write(&[persist(1)]).unwrap();
    disk.0.lock().fails = true;
    log.write(&[persist(2)]).unwrap_err();
    drop(log);
    let (_, entries) = open(&disk.after_power_cut(0));
    assert_eq!(last(&entries), Some(1), "the second entry is on no disk");

    let dir = tempfile::tempdir().unwrap();
    write_again(&disk, dir.path(), REDB_LOG).unwrap();
    let (_, entries) = RedbLog::open(&dir.path().join(REDB_LOG)).unwrap();
    assert_eq!(last(&entries), Some(2), "it can be read, and is in a file that was synced");
}
