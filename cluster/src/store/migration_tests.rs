//! The migration from `log.redb` to segments.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::fs;

use prost::Message as _;
use sbc_proto::cluster::v1 as pb;

use super::log::{FORMER, MIGRATING};
use super::tests::{entries, made_in, terms};
use super::*;
use crate::state::SEGMENTS;

fn entry_of_format(index: u64, term: u64, version: u32) -> Persist {
    let mut write = entries(index..=index, term);
    write.entries[0].data = pb::Proposal { version, ..Default::default() }.encode_to_vec().into();
    write
}

/// A directory of the former format with the entries 2 to 5.
fn former(dir: &Path) -> Opened {
    let mut opened = made_in(dir, SEGMENTS - 1);
    opened.log.write(&[entries(2..=4, 1), entry_of_format(5, 1, SEGMENTS - 1)]).unwrap();
    assert_eq!(logs(dir), [REDB_LOG], "the former release can still run");
    opened
}

/// The same after its migration, by an entry that has replaced entry 5.
fn migrated(dir: &Path) -> Opened {
    let mut opened = former(dir);
    opened.log.write(&[entry_of_format(5, 2, SEGMENTS)]).unwrap();
    assert_eq!(logs(dir), [LOG], "the former release finds no log");
    opened
}

const MIGRATED: [(u64, u64); 4] = [(2, 1), (3, 1), (4, 1), (5, 2)];

fn logs(dir: &Path) -> Vec<&'static str> {
    [REDB_LOG, MIGRATING, LOG].into_iter().filter(|name| dir.join(name).exists()).collect()
}

fn start(dir: &Path) -> Result<Opened, StoreError> {
    prepare(dir, FORMAT_VERSION)?;
    open(dir, FORMAT_VERSION).map(Option::unwrap)
}

#[test]
fn the_former_log_supplies_its_entries_until_a_snapshot_covers_them() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let running = migrated(dir);
    assert!(matches!(start(dir), Err(StoreError::InUse)));
    let boot = running.boot;
    drop(running);
    for (index, is_needed) in [(3, true), (4, false)] {
        let mut opened = start(dir).unwrap();
        assert!(opened.boot > boot);
        assert_eq!(opened.recovered.hard_state.term, 2);
        let snapshot = opened.recovered.snapshot.clone();
        let after: Vec<_> = MIGRATED.into_iter().filter(|(at, _)| *at > snapshot.index).collect();
        assert_eq!(terms(&opened), after);
        let position = Position { index, ..snapshot };
        opened.snapshots.save(&opened.recovered.tables.freeze(), &position).unwrap();
        opened.log.compact(index, index).unwrap();
        assert_eq!(dir.join(LOG).join(FORMER).exists(), is_needed);
    }
    assert_eq!(terms(&start(dir).unwrap()), [(5, 2)]);
}

#[test]
fn a_migration_that_a_crash_interrupted_is_finished_or_undone() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    drop(migrated(dir));
    // After the second step.
    fs::rename(dir.join(LOG), dir.join(MIGRATING)).unwrap();
    assert_eq!(terms(&start(dir).unwrap()), MIGRATED);
    assert_eq!(logs(dir), [LOG]);

    // After the first step.
    fs::rename(dir.join(LOG), dir.join(MIGRATING)).unwrap();
    fs::rename(dir.join(MIGRATING).join(FORMER), dir.join(REDB_LOG)).unwrap();
    assert_eq!(terms(&start(dir).unwrap()), [(2, 1), (3, 1), (4, 1), (5, 1)]);
    assert_eq!(logs(dir), [REDB_LOG]);
}

#[test]
fn an_interrupted_migration_is_not_undone_while_the_former_log_cannot_be_looked_up() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    fs::create_dir(dir.join(MIGRATING)).unwrap();
    // A link to itself stands for a read error.
    std::os::unix::fs::symlink(FORMER, dir.join(MIGRATING).join(FORMER)).unwrap();
    assert!(matches!(super::log::finish_migration(dir), Err(StoreError::Io { .. })));
    assert_eq!(logs(dir), [MIGRATING]);
}

#[test]
fn a_node_goes_on_with_the_former_log_until_the_segments_can_be_made() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let mut opened = former(dir);
    fs::write(dir.join(MIGRATING), "in the way").unwrap();
    opened.log.write(&[entry_of_format(5, 2, SEGMENTS)]).unwrap();
    fs::remove_file(dir.join(MIGRATING)).unwrap();
    assert_eq!(logs(dir), [REDB_LOG]);
    opened.log.write(&[entries(6..=6, 2)]).unwrap();
    assert_eq!(logs(dir), [LOG]);
    drop(opened);
    assert_eq!(terms(&start(dir).unwrap()), [&MIGRATED[..], &[(6, 2)]].concat());
}

#[test]
fn a_former_log_that_is_lost_or_put_back_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    drop(migrated(dir));
    let fault = || start(dir).err().unwrap().to_string();
    fs::rename(dir.join(LOG).join(FORMER), dir.join(REDB_LOG)).unwrap();
    assert_eq!(fault(), "the log is damaged: raft-log and log.redb are logs of different times");
    fs::remove_file(dir.join(REDB_LOG)).unwrap();
    assert_eq!(fault(), "the log is damaged: entry 2 is missing");
}

#[test]
fn a_process_of_an_earlier_release_keeps_this_one_out() {
    let dir = tempfile::tempdir().unwrap();
    drop(former(dir.path()));
    let _earlier = redb_log::RedbLog::open(&dir.path().join(REDB_LOG)).unwrap();
    assert!(matches!(start(dir.path()), Err(StoreError::InUse)));
    assert!(matches!(read(dir.path()), Err(StoreError::InUse)));
}
