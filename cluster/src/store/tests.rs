//! Faults of a disk, each with its named error.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use raft::eraftpb::{Entry, HardState};

use super::*;
use crate::state::{Node, SEGMENTS, Tables};
use crate::types::NodeId;

/// The first segment of the log in `dir`.
fn segment(dir: &Path) -> PathBuf {
    dir.join(LOG).join("0000000000.seg")
}

fn made(dir: &Path) -> Opened {
    made_in(dir, FORMAT_VERSION)
}

/// Makes and opens the directory of a cluster that writes `format`.
pub(super) fn made_in(dir: &Path, format: u32) -> Opened {
    let identity = Identity { cluster_id: b"test".to_vec(), node: NodeId(3) };
    let position = Position::genesis(&[NodeId(3)]);
    let row = Node::founder("n3".to_owned(), "n3:1".to_owned(), format);
    let tables = Tables::genesis(b"test", &[(NodeId(3), row)]);
    create(dir, &identity, Some((&tables, &position))).unwrap();
    open(dir, FORMAT_VERSION).unwrap().unwrap()
}

pub(super) fn entries(indexes: std::ops::RangeInclusive<u64>, term: u64) -> Persist {
    let entries: Vec<Entry> = indexes
        .map(|index| Entry { index, term, data: vec![7; 100].into(), ..Entry::default() })
        .collect();
    let hard_state = HardState { term, commit: 1, ..HardState::default() };
    Persist { number: 1, entries, hard_state, snapshot: None }
}

pub(super) fn terms(opened: &Opened) -> Vec<(u64, u64)> {
    opened.recovered.entries.iter().map(|entry| (entry.index, entry.term)).collect()
}

#[test]
fn only_its_owner_may_read_a_new_log() {
    let mode = |path: PathBuf| path.metadata().unwrap().mode() & 0o777;
    let dir = tempfile::tempdir().unwrap();
    drop(made_in(dir.path(), SEGMENTS - 1));
    assert_eq!(mode(dir.path().join(REDB_LOG)), 0o600);
    drop(made(dir.path()));
    assert_eq!((mode(dir.path().join(LOG)), mode(segment(dir.path()))), (0o700, 0o600));
}

#[test]
fn an_empty_directory_holds_no_node() {
    let dir = tempfile::tempdir().unwrap();
    assert!(open(dir.path(), FORMAT_VERSION).unwrap().is_none());
}

#[test]
fn written_entries_are_read_back_and_a_conflict_replaces_the_tail() {
    write_replace_and_compact(SEGMENTS, &[(4, 2)]);
    write_replace_and_compact(SEGMENTS - 1, &[(3, 1), (4, 2)]);
}

fn write_replace_and_compact(format: u32, compacted: &[(u64, u64)]) {
    let dir = tempfile::tempdir().unwrap();
    let mut opened = made_in(dir.path(), format);
    assert_eq!((opened.identity.node, opened.recovered.snapshot.index), (NodeId(3), 1));
    opened.log.write(&[entries(2..=5, 1), entries(4..=4, 2)]).unwrap();
    let boot = opened.boot;
    drop(opened);
    let mut opened = open(dir.path(), FORMAT_VERSION).unwrap().unwrap();
    assert_eq!(terms(&opened), [(2, 1), (3, 1), (4, 2)]);
    assert_eq!(opened.recovered.hard_state.term, 2);
    assert!(opened.boot > boot);

    let position = Position { index: 3, term: 1, ..Position::genesis(&[NodeId(3)]) };
    opened.snapshots.save(&Tables::new(b"test").freeze(), &position).unwrap();
    opened.log.compact(3, 2).unwrap();
    drop(opened);
    let opened = open(dir.path(), FORMAT_VERSION).unwrap().unwrap();
    assert_eq!(opened.recovered.snapshot, position);
    assert_eq!(terms(&opened), compacted);
    assert!(!opened.snapshots.path(1).exists(), "the old snapshot is gone");
}

#[test]
fn a_missing_log_is_not_a_new_node() {
    let dir = tempfile::tempdir().unwrap();
    drop(made(dir.path()));
    std::fs::remove_dir_all(dir.path().join(LOG)).unwrap();
    assert!(matches!(open(dir.path(), FORMAT_VERSION), Err(StoreError::LogMissing(NodeId(3)))));
}

#[test]
fn a_damaged_log_or_snapshot_is_named() {
    let dir = tempfile::tempdir().unwrap();
    drop(made(dir.path()));
    let snapshot = dir.path().join("snapshots").join(format!("{:020}", 1));
    let bytes = std::fs::read(&snapshot).unwrap();
    std::fs::write(&snapshot, &bytes[..bytes.len() - 3]).unwrap();
    assert!(matches!(open(dir.path(), FORMAT_VERSION), Err(StoreError::Snapshot { index: 1, .. })));
    std::fs::write(&snapshot, &bytes).unwrap();
    std::fs::write(segment(dir.path()), b"not a segment at all").unwrap();
    let error = open(dir.path(), FORMAT_VERSION).err().unwrap();
    assert_eq!(error.to_string(), "the log is damaged: 0000000000.seg has the wrong size");
}

#[test]
fn a_half_made_node_is_no_node() {
    let dir = tempfile::tempdir().unwrap();
    drop(made(dir.path()));
    std::fs::remove_file(dir.path().join("identity")).unwrap();
    assert!(has_log(dir.path()).unwrap(), "it was finished, and has lost its identity");
    std::fs::write(dir.path().join(CREATING), "").unwrap();
    assert!(!has_log(dir.path()).unwrap());
    assert!(open(dir.path(), FORMAT_VERSION).unwrap().is_none());
    std::fs::write(dir.path().join("identity"), "zz 3").unwrap();
    assert!(matches!(open(dir.path(), FORMAT_VERSION), Err(StoreError::Identity)));
}

#[test]
fn a_full_disk_is_named() {
    let full = std::io::Error::from(std::io::ErrorKind::StorageFull);
    assert!(matches!(StoreError::io(Path::new("x"), full), StoreError::DiskFull));
}

#[test]
fn one_process_per_directory() {
    let dir = tempfile::tempdir().unwrap();
    let _first = made(dir.path());
    assert!(matches!(open(dir.path(), FORMAT_VERSION), Err(StoreError::InUse)));
}

#[test]
fn a_missing_snapshot_is_named() {
    let dir = tempfile::tempdir().unwrap();
    drop(made(dir.path()));
    std::fs::remove_file(dir.path().join("snapshots").join(format!("{:020}", 1))).unwrap();
    let Err(error) = open(dir.path(), FORMAT_VERSION) else { panic!("it opened") };
    assert!(matches!(error, StoreError::Snapshot { index: 1, .. }), "{error}");
    assert!(error.to_string().starts_with("snapshot 1 cannot be used: "), "{error}");
}

#[test]
fn files_of_two_clusters_are_named() {
    let dir = tempfile::tempdir().unwrap();
    drop(made(dir.path()));
    let other = Identity { cluster_id: b"other".to_vec(), node: NodeId(3) };
    other.write(dir.path()).unwrap();
    assert!(matches!(open(dir.path(), FORMAT_VERSION), Err(StoreError::OtherCluster)));
}

#[test]
fn a_snapshot_of_a_later_release_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let identity = Identity { cluster_id: b"test".to_vec(), node: NodeId(3) };
    let position = Position::genesis(&[NodeId(3)]);
    let row = Node::founder("n3".to_owned(), "n3:1".to_owned(), FORMAT_VERSION + 1);
    let tables = Tables::genesis(b"test", &[(NodeId(3), row)]);
    create(dir.path(), &identity, Some((&tables, &position))).unwrap();
    let Err(error) = open(dir.path(), FORMAT_VERSION) else { panic!("it opened") };
    let text = format!(
        "snapshot 1 cannot be used: snapshot of format version {}, this build reads up to {FORMAT_VERSION}",
        FORMAT_VERSION + 1
    );
    assert_eq!(error.to_string(), text);
    assert!(open(dir.path(), FORMAT_VERSION + 1).unwrap().is_some(), "the later release reads it");
}

/// After a byte of `log.redb` changes or the file loses its end, opening it returns exactly what was
/// written, or an error. It never panics and never returns other data.
#[test]
fn rot_and_a_torn_tail_are_found() {
    let dir = tempfile::tempdir().unwrap();
    let mut opened = made_in(dir.path(), SEGMENTS - 1);
    opened.log.write(&[entries(2..=40, 1)]).unwrap();
    drop(opened);
    let path = dir.path().join(REDB_LOG);
    let whole = std::fs::read(&path).unwrap();
    let before = terms(&open(dir.path(), FORMAT_VERSION).unwrap().unwrap());
    assert_eq!(before.len(), 39);
    let (mut found, mut harmless) = (0, 0);
    let mut look = |bytes: &[u8], what: &str| {
        std::fs::write(&path, bytes).unwrap();
        match open(dir.path(), FORMAT_VERSION) {
            Ok(Some(opened)) => {
                assert_eq!(terms(&opened), before, "{what}");
                assert!(opened.recovered.entries.iter().all(|e| *e.data == [7; 100]), "{what}");
                harmless += 1;
            }
            Ok(None) => panic!("{what}: no node"),
            Err(StoreError::LogDamaged(_) | StoreError::Io { .. }) => found += 1,
            Err(other) => panic!("{what}: {other}"),
        }
    };
    // Every few bytes where the entries are, and at wider intervals elsewhere.
    let in_use: Vec<usize> = (0..whole.len()).filter(|at| whole[*at] == 7).step_by(97).collect();
    assert!(in_use.len() > 20, "{}", in_use.len());
    for at in in_use.into_iter().chain((0..whole.len()).step_by(whole.len() / 150)) {
        let mut rotten = whole.clone();
        rotten[at] ^= 0x20;
        look(&rotten, &format!("byte {at}"));
    }
    for part in 1..20 {
        look(&whole[..whole.len() * part / 20], &format!("{part} twentieths"));
    }
    look(&[], "an empty file");
    println!("{found} found, {harmless} harmless");
    assert!(found > 30, "{found} found, {harmless} harmless");
}

/// After a failed fsync the old file may have pages that are in memory only, and are never written.
#[test]
fn a_log_is_written_to_a_new_file_before_a_node_runs_on_it() {
    for format in [SEGMENTS - 1, SEGMENTS] {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let path = if format < SEGMENTS { dir.join(REDB_LOG) } else { segment(dir) };
        let inode = || path.metadata().unwrap().ino();
        prepare(dir, FORMAT_VERSION).unwrap();
        let mut opened = made_in(dir, format);
        opened.log.write(&[entries(2..=900, 1)]).unwrap();
        let first = inode();
        assert!(matches!(prepare(dir, FORMAT_VERSION), Err(StoreError::InUse)));
        drop(opened);
        assert_eq!(read(dir).unwrap().unwrap().1.entries.len(), 899);
        assert_eq!(inode(), first, "no node has run");
        prepare(dir, FORMAT_VERSION).unwrap();
        let opened = open(dir, FORMAT_VERSION).unwrap().unwrap();
        assert_ne!(inode(), first);
        assert_eq!(terms(&opened).len(), 899);
    }
}

#[test]
fn a_log_goes_on_across_files_and_a_snapshot_deletes_them() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let mut opened = made(dir);
    for index in 2..=4 {
        let mut write = entries(index..=index, 1);
        write.entries[0].data = vec![7; 1_500_000].into();
        opened.log.write(&[write]).unwrap();
    }
    opened.log.write(&[entries(5..=5, 1)]).unwrap();
    drop(opened);
    assert_eq!(log_bytes(dir), 8 << 20);
    std::fs::write(dir.join(LOG).join("0000000002.seg.tmp"), "a part").unwrap();
    let mut opened = open(dir, FORMAT_VERSION).unwrap().unwrap();
    assert_eq!(terms(&opened), [(2, 1), (3, 1), (4, 1), (5, 1)]);
    let position = Position { index: 4, term: 1, ..Position::genesis(&[NodeId(3)]) };
    opened.snapshots.save(&Tables::new(b"test").freeze(), &position).unwrap();
    opened.log.compact(4, 4).unwrap();
    drop(opened);
    assert_eq!(log_bytes(dir), 4 << 20);
    assert_eq!(terms(&open(dir, FORMAT_VERSION).unwrap().unwrap()), [(5, 1)]);
}

#[test]
fn beside_a_large_snapshot_the_files_of_the_log_grow_further_before_they_ask_for_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut opened = made(dir.path());
    let large = std::fs::File::create(dir.path().join(files::SNAPSHOTS).join("large")).unwrap();
    large.set_len(36 << 20).unwrap();
    let mut write = |index| {
        let mut write = entries(index..=index, 1);
        write.entries[0].data = vec![7; 2 << 20].into();
        opened.log.write(&[write]).unwrap();
        opened.log.take_wants_snapshot()
    };
    assert!((2..100).any(&mut write));
    let mib = log_bytes(dir.path()) >> 20;
    assert!((109..=120).contains(&mib), "{mib} MiB");
}

#[test]
fn an_unfinished_file_does_not_stay_on_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let files = |dir: &Path| std::fs::read_dir(dir).unwrap().count();
    let full = write_whole(dir.path(), "x", |file| {
        file.write_all(&[7; 1_000_000])?;
        Err::<(), _>(std::io::ErrorKind::StorageFull.into())
    });
    assert!(matches!(full, Err(StoreError::DiskFull)));
    assert_eq!(files(dir.path()), 0);

    let opened = made(dir.path());
    let snapshots = dir.path().join("snapshots");
    let incoming = opened.snapshots.incoming(NodeId(2));
    std::fs::write(incoming.path(), "a part").unwrap();
    assert_eq!(files(&snapshots), 2);
    drop(incoming);
    assert_eq!(files(&snapshots), 1);

    // The process was killed meanwhile.
    std::fs::write(snapshots.join("00000000000000000009.tmp"), "a part").unwrap();
    std::fs::write(snapshots.join("from-2.tmp"), "a part").unwrap();
    drop(opened);
    prepare(dir.path(), FORMAT_VERSION).unwrap();
    assert_eq!(files(&snapshots), 1);
    assert!(open(dir.path(), FORMAT_VERSION).unwrap().is_some());
}
