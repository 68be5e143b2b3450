//! A cluster of one, without options or network. Committed writes are there after a restart.

use std::sync::{Arc, Barrier};
use std::time::Duration;

use bytes::Bytes;
use sbc_cluster::{Backlog, Cluster, Command, CommandResult, Config, DialogKey, Event};
use sbc_kit::until;

const WAIT: Duration = Duration::from_secs(10);

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime")
}

#[test]
fn the_backlog_has_each_write_until_it_is_committed() {
    let dir = tempfile::tempdir().expect("tempdir");
    let node = Cluster::start(Config::new(dir.path(), "a")).expect("start");
    let write = || Command::delete_dialog(DialogKey([7; 16]));
    // A reply runs on the node's thread, and holds it up.
    let turn = Arc::new(Barrier::new(2));
    let held = Arc::clone(&turn);
    node.submit(write(), WAIT, move |_| {
        held.wait();
        held.wait();
    });
    turn.wait();
    let before = node.backlog();
    (0..1_000).for_each(|_| node.submit(write(), WAIT, drop));
    let meanwhile = node.backlog();
    turn.wait();
    assert_eq!(meanwhile, Backlog { waiting: before.waiting + 1_000, ..before });
    until("an empty backlog", WAIT, || node.backlog() == Backlog { waiting: 0, committed: 1_001 });
}

#[test]
fn commits_and_keeps_over_a_restart() {
    let dir = tempfile::tempdir().expect("tempdir");
    let config = Config::new(dir.path(), "a");
    let key = DialogKey([7; 16]);
    runtime().block_on(async {
        let node = Cluster::start(config.clone()).expect("start");
        let mut events = node.subscribe();
        let put = Command::put_dialog(key, 0, &[11, 12], Bytes::from_static(b"call"));
        let committed = node.propose_within(put, WAIT).await.expect("commit");
        assert_eq!(committed.outcome, CommandResult::Done { changed: true });
        let found = node.read(|tables| tables.find_dialog(12).map(|(key, _)| key));
        assert_eq!(found, Some(key));

        let address = Command::put_address("192.0.2.1", 1, None);
        node.propose_within(address, WAIT).await.expect("commit");
        loop {
            if let Some(Event::OwnedAddresses { add, remove }) = events.next().await {
                assert_eq!((add, remove), (vec!["192.0.2.1".to_owned()], vec![]));
                break;
            }
        }
        assert!(node.lease_valid());
        assert_eq!(node.owned_addresses(), ["192.0.2.1"]);
        node.stop();
        assert!(!node.lease_valid());
    });
    runtime().block_on(async {
        let node = Cluster::start(config).expect("restart");
        // On a busy machine the node is at work long before its caller subscribes.
        let other = Command::delete_dialog(DialogKey([8; 16]));
        node.propose_within(other, WAIT).await.expect("commit");
        let mut events = node.subscribe_from_start();
        loop {
            if let Some(Event::AdoptDialogs { from, dialogs }) = events.next().await {
                assert_eq!((from, dialogs), (node.id(), vec![key]));
                break;
            }
        }
        let value = node.read(|tables| tables.dialog(&key).map(|dialog| dialog.value().to_vec()));
        assert_eq!(value.as_deref(), Some(b"call".as_slice()));
        let gone = node.propose_within(Command::delete_dialog(key), WAIT).await.expect("commit");
        assert_eq!(gone.outcome, CommandResult::Done { changed: true });
        let gone = node.propose_within(Command::delete_dialog(key), WAIT).await.expect("commit");
        assert_eq!(gone.outcome, CommandResult::Done { changed: false });
    });
}
