//! A running node on a real file system that fills up.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command as Process;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_cluster::{
    Cluster, Command, CommandResult, Config, DialogKey, DiskFault, Event, Handle, ProposeError,
};
use sbc_kit::{noise, until};

const WAIT: Duration = Duration::from_secs(30);
fn mount(dir: &Path, size: &str) {
    let options = format!("size={size}");
    let dir = dir.to_str().expect("a plain path");
    let done = Process::new("mount").args(["-t", "tmpfs", "-o", &options, "tmpfs", dir]).status();
    assert!(done.expect("mount").success());
}

fn key(n: u64) -> DialogKey {
    DialogKey((u128::from(n) << 64).to_be_bytes())
}

#[test]
fn a_full_disk_ends_the_nodes_part_and_loses_nothing() {
    if !crate::own::inside("disk::a_full_disk_ends_the_nodes_part_and_loses_nothing") {
        return;
    }
    let dir = tempfile::tempdir().expect("directory");
    mount(dir.path(), "24m");
    let config = Config::new(dir.path().join("node"), "a");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("runtime");
    let acknowledged = runtime.block_on(async {
        let node = Cluster::start(config.clone()).expect("starts");
        let mut events = node.subscribe();
        let address = Command::put_address("192.0.2.1", 1, None);
        node.propose_within(address, WAIT).await.expect("commit");
        // Other files have left little room.
        std::fs::write(dir.path().join("filler"), vec![1; 16 * 1024 * 1024]).expect("room");
        let mut acknowledged = 0;
        let refused = loop {
            let value = Bytes::from(noise(acknowledged, 60_000));
            let put = Command::put_dialog(key(acknowledged), 0, &[], value);
            match node.propose_within(put, WAIT).await {
                Ok(committed) => {
                    assert_eq!(committed.outcome, CommandResult::Done { changed: true });
                    acknowledged += 1;
                }
                Err(error) => break error,
            }
        };
        assert_eq!(refused, ProposeError::Stopped);
        assert!(acknowledged > 10, "{acknowledged}");
        assert!(!node.lease_valid(), "it holds nothing any more");
        assert_eq!(node.owned_addresses(), Vec::<String>::new());
        let end = Instant::now() + WAIT;
        while !matches!(events.next().await, Some(Event::QuorumLost)) {
            assert!(Instant::now() < end);
        }
        node.stop();
        acknowledged
    });

    // The disk is still full: the node reports that instead of starting.
    std::fs::write(dir.path().join("more"), vec![1; 8 * 1024 * 1024]).ok();
    if let Err(error) = Cluster::start(config.clone()) {
        assert_eq!(error.to_string(), "the disk is full");
    }

    // There is room again, and every acknowledged write is there.
    std::fs::remove_file(dir.path().join("filler")).expect("removed");
    std::fs::remove_file(dir.path().join("more")).expect("removed");
    let node = Cluster::start(config).expect("starts again");
    let put = Command::put_dialog(key(u64::MAX), 0, &[], Bytes::from_static(b"x"));
    let again = runtime.block_on(node.propose_within(put, WAIT)).expect("commit");
    assert_eq!(again.outcome, CommandResult::Done { changed: true });
    // All earlier writes are applied by now, as the log keeps the order.
    let found =
        (0..acknowledged).filter(|n| node.read(|tables| tables.dialog(&key(*n)).is_some())).count();
    assert_eq!(found as u64, acknowledged);
}

#[test]
fn a_node_comes_back_by_itself_when_a_full_disk_has_room_again() {
    if !crate::own::inside("disk::a_node_comes_back_by_itself_when_a_full_disk_has_room_again") {
        return;
    }
    let dir = tempfile::tempdir().expect("directory");
    mount(dir.path(), "48m");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("runtime").block_on(async {
        let node = Cluster::start(Config::new(dir.path().join("node"), "a")).expect("starts");
        let mut events = node.subscribe();
        while !node.lease_valid() {
            events.next().await.expect("it runs");
        }
        let put = |n| Command::put_dialog(key(n), 0, &[], Bytes::from(noise(n, 60_000)));
        node.propose_within(put(0), WAIT).await.expect("commit");
        let mut events = node.subscribe();
        let filler = dir.path().join("filler");
        // Fill the file system completely.
        std::fs::write(&filler, vec![1; 64 * 1024 * 1024]).expect_err("it is full");
        let mut written = 1;
        while node.propose_within(put(written), WAIT).await.is_ok() {
            written += 1;
        }
        assert!(!node.lease_valid(), "it holds nothing");
        assert_eq!(node.disk_fault(), Some(DiskFault::Full));
        let segment = dir.path().join("node/raft-log/0000000000.seg");
        let log = || std::fs::metadata(&segment).expect("a log").ino();
        let failed = log();
        std::fs::remove_file(filler).expect("removed");
        let end = Instant::now() + WAIT;
        let mut reported = Vec::new();
        while !reported.ends_with(&[Event::QuorumRegained]) || reported.len() < 2 {
            assert!(Instant::now() < end, "{reported:?}");
            reported.extend(events.next().await);
        }
        let calls =
            |event: &Event| matches!(event, Event::AdoptDialogs { .. } | Event::DialogsLost { .. });
        assert_ne!(log(), failed, "what a failed write has left is written again");
        assert!(!reported.iter().any(calls), "its process carries them all the time: {reported:?}");
        for n in 0..written {
            assert!(node.read(|tables| tables.dialog(&key(n)).is_some()), "{n} of {written}");
        }
        node.propose_within(put(written), WAIT).await.expect("commit");
        assert_eq!(node.disk_fault(), None);
    });
}

/// Lets the log in `<dir>/node` grow by `mib` MiB, while the tables stay small.
fn churn(node: &Handle, dir: &Path, mib: u64) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("runtime").block_on(async {
        for n in 0..mib * 16 {
            let put = Command::put_dialog(key(0), 0, &[], Bytes::from(noise(n, 64_000)));
            node.propose_within(put, WAIT).await.expect("commit");
            // On a tmpfs and a busy machine, the log could outrun the thread of the snapshot.
            until("a short log", WAIT, || sbc_cluster::log_bytes(&dir.join("node")) <= 20 << 20);
        }
    });
}

/// Fills the volume of `dir` with another file.
fn fill(dir: &Path) {
    let volume = nix::sys::statvfs::statvfs(dir).expect("a volume");
    let bytes = volume.blocks_available() * volume.fragment_size();
    let filler = std::fs::File::create(dir.join("filler")).expect("a file");
    nix::fcntl::posix_fallocate(&filler, 0, bytes.try_into().expect("a size")).expect("room");
}

#[test]
fn a_log_that_is_short_of_room_takes_snapshots_in_time() {
    if !crate::own::inside("disk::a_log_that_is_short_of_room_takes_snapshots_in_time") {
        return;
    }
    let dir = tempfile::tempdir().expect("directory");
    mount(dir.path(), "32m");
    let node = Cluster::start(Config::new(dir.path().join("node"), "a")).expect("starts");
    churn(&node, dir.path(), 40);
}

#[test]
fn a_running_log_shrinks_on_a_volume_that_other_files_have_filled() {
    if !crate::own::inside("disk::a_running_log_shrinks_on_a_volume_that_other_files_have_filled") {
        return;
    }
    let dir = tempfile::tempdir().expect("directory");
    mount(dir.path(), "128m");
    let node = Cluster::start(Config::new(dir.path().join("node"), "a")).expect("starts");
    churn(&node, dir.path(), 13);
    fill(dir.path());
    churn(&node, dir.path(), 30);
}

#[test]
fn a_node_starts_on_a_volume_that_other_files_have_filled() {
    if !crate::own::inside("disk::a_node_starts_on_a_volume_that_other_files_have_filled") {
        return;
    }
    let dir = tempfile::tempdir().expect("directory");
    mount(dir.path(), "128m");
    let config = Config::new(dir.path().join("node"), "a");
    let node = Cluster::start(config.clone()).expect("starts");
    churn(&node, dir.path(), 13);
    node.stop();
    fill(dir.path());
    let node = Cluster::start(config.clone()).expect("starts again");
    churn(&node, dir.path(), 1);
    until("a shorter log", WAIT, || sbc_cluster::log_bytes(&config.dir) <= 8 << 20);
}
