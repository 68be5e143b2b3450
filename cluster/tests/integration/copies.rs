//! Copies of a data directory: a clone beside its original, a disk that was set back, and a backup.

use std::path::Path;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use sbc_cluster::{
    Cluster, Command, Config, DialogKey, FORMAT_VERSION, Handle, StartError, StoreError, Table,
};

use crate::nodes::{config, joins, runtime};
use crate::ports::free_local;
use crate::until::until;

const WAIT: Duration = Duration::from_secs(60);

fn copy(from: &Path, to: &Path) {
    let status = std::process::Command::new("cp").arg("-a").args([from, to]).status();
    assert!(status.expect("cp").success());
}

fn put(node: &Handle, n: u8) {
    until(WAIT, "a call to be committed", || {
        let call = Command::put_dialog(DialogKey([n; 16]), 0, &[], Bytes::from_static(b"call"));
        // The write is refused while the node is not up.
        let _ = runtime().block_on(node.propose(call));
        node.read(|tables| tables.dialog(&DialogKey([n; 16])).is_some())
    });
}

/// Two members. The second one has stopped, and `copy` has its directory, name and address.
fn two_and_a_copy(dir: &Path) -> (Handle, Config, Config) {
    let a_config = config(dir, "a", FORMAT_VERSION);
    let a = Cluster::start(a_config.clone()).expect("a");
    put(&a, 1);
    let b_config = joins(config(dir, "b", FORMAT_VERSION), &a, &a_config);
    let b = Cluster::start(b_config.clone()).expect("b");
    until(WAIT, "two voters", || b.status().core.voters.len() == 2);
    put(&b, 2);
    until(WAIT, "a lease", || a.lease_valid());
    b.stop();
    let copied = Config { dir: dir.join("copy"), ..b_config.clone() };
    copy(&b_config.dir, &copied.dir);
    (a, b_config, copied)
}

fn failure(node: &Handle) -> String {
    let failure = async { tokio::time::timeout(WAIT, node.failure()).await };
    runtime().block_on(failure).expect("the node stops")
}

/// The reason why a node does not start, or stops soon after.
fn refusal(config: Config) -> String {
    match Cluster::start(config) {
        Ok(node) => failure(&node),
        Err(error) => error.to_string(),
    }
}

#[test]
fn a_clone_is_refused_while_its_original_runs() {
    let dir = tempfile::tempdir().expect("directory");
    let (a, b_config, mut clone) = two_and_a_copy(dir.path());
    let mut moved = b_config.clone();
    (moved.name, moved.listen) = ("renamed".to_owned(), Some(free_local()));
    let b = Cluster::start(moved.clone()).expect("a new name and address are no accident");
    put(&b, 3);
    let original = format!("node 2 runs at {} already", moved.listen.expect("listens"));

    // The clone has the address of its row, so only its peer can tell.
    let reason = refusal(clone.clone());
    assert!(reason.contains(&original), "{reason}");
    put(&b, 4);

    // Without a peer, the clone finds the original at the address of its row.
    b.stop();
    a.stop();
    let _b = Cluster::start(b_config.clone()).expect("b at its first address");
    (clone.name, clone.listen) = ("c".to_owned(), Some(free_local()));
    let original = format!("node 2 runs at {} already", b_config.listen.expect("listens"));
    until(WAIT, "the clone to be refused at its start", || {
        let refused = Cluster::start(clone.clone()).err();
        matches!(refused, Some(StartError::Copy(reason)) if reason.contains(&original))
    });
}

#[test]
fn a_directory_that_was_found_outdated_serves_only_for_a_recovery() {
    let dir = tempfile::tempdir().expect("directory");
    let config = Config::new(dir.path(), "a");
    let a = Cluster::start(config.clone()).expect("a");
    put(&a, 1);
    let boot = a.boot();
    a.stop();
    std::fs::write(dir.path().join("outdated"), "").expect("the mark");
    let refused = Cluster::start(config.clone()).err();
    assert!(matches!(refused, Some(StartError::Store(StoreError::Outdated))), "{refused:?}");
    sbc_cluster::recover(dir.path(), true).expect("recovered");
    assert!(Cluster::start(config).expect("a again").boot() > boot);
}

#[test]
fn a_backup_is_told_from_a_member_that_outlived_its_majority_and_loses_its_calls() {
    let dir = tempfile::tempdir().expect("directory");
    let (a, _, stopped) = two_and_a_copy(dir.path());
    let restored_at = SystemTime::now() + Duration::from_secs(3);
    let survivor = dir.path().join("a");
    until(WAIT, "a to note the loss", || !a.lease_valid() && survivor.join("no-majority").exists());
    a.stop();
    assert!(!sbc_cluster::inspect(&survivor).expect("readable").is_backup);

    until(WAIT, "a later time", || SystemTime::now() > restored_at);
    let restored = Config::new(dir.path().join("restored"), "b");
    copy(&stopped.dir, &restored.dir);
    // A stall may have cost the second member its lease just before it stopped.
    let _ = std::fs::remove_file(restored.dir.join("no-majority"));
    let found = sbc_cluster::inspect(&restored.dir).expect("readable");
    assert!(found.is_backup && found.dialogs == 2, "{found:?}");
    sbc_cluster::recover(&restored.dir, false).expect("recovered");
    let b = Cluster::start(restored).expect("b alone");
    assert_eq!(b.read(|tables| tables.len(Table::Dialogs)), 0);
    put(&b, 3);
}
