//! A member whose majority is lost for ever goes on alone, and no member of the former cluster
//! comes back.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use sbc_cluster::{Cluster, Command, Config, DialogKey, Discovery, NodeId, Origin, StartError};
use sbc_kit::ports::free_local;
use sbc_kit::until;

const WAIT: Duration = Duration::from_secs(30);

fn config(dir: &Path, name: &str) -> Config {
    let mut config = Config::new(dir.join(name), name);
    config.listen = Some(free_local());
    config
}

#[test]
fn the_last_member_goes_on_alone_with_all_calls() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("runtime").block_on(async {
        let dir = tempfile::tempdir().expect("tempdir");
        let a_config = config(dir.path(), "a");
        let a = Cluster::start(a_config.clone()).expect("a");
        let join = |token| {
            let seeds = Discovery::Static(vec![a_config.listen.expect("listens").to_string()]);
            Origin::Join { token, seeds }
        };
        let mut b_config = config(dir.path(), "b");
        b_config.origin = join(a.create_join_token(WAIT).await.expect("token"));
        let b = Cluster::start(b_config.clone()).expect("b");
        until("two voters", WAIT, || a.status().core.voters.len() == 2 && b.lease_valid());
        for (n, node) in [(1, &a), (2, &b)] {
            let put = Command::put_dialog(DialogKey([n; 16]), 0, &[], Bytes::from_static(b"call"));
            node.propose_within(put, WAIT).await.expect("commit");
        }
        until("a has both", WAIT, || a.read(|t| t.dialog(&DialogKey([2; 16])).is_some()));
        b.stop();
        let used = sbc_cluster::recover(&a_config.dir, true).expect_err("the node runs");
        assert!(matches!(used, StartError::Store(sbc_cluster::StoreError::InUse)), "{used}");
        a.stop();

        let found = sbc_cluster::inspect(&a_config.dir).expect("readable");
        assert_eq!((found.node, found.dialogs, found.others.len()), (NodeId(1), 2, 1));
        let kept = sbc_cluster::recover(&a_config.dir, true).expect("recovered");
        assert!(kept.join("raft-log").exists());
        let a = Cluster::start(a_config.clone()).expect("a again");
        until("a majority of one", WAIT, || a.lease_valid());
        assert_eq!(
            a.read(|tables| tables.dialogs_of(NodeId(1)).count()),
            2,
            "all calls are its own"
        );
        let put = Command::put_dialog(DialogKey([3; 16]), 0, &[], Bytes::from_static(b"call"));
        a.propose_within(put, WAIT).await.expect("commit");

        // The other node is not a member with its old data, and can join without it.
        let b = Cluster::start(b_config.clone()).expect("b on its old data");
        let token = a.create_join_token(WAIT).await.expect("token");
        let mut c_config = config(dir.path(), "c");
        c_config.origin = join(token);
        let c = Cluster::start(c_config).expect("c");
        until("c votes", WAIT, || a.status().core.voters.len() == 2);
        assert!(!b.lease_valid() && a.status().nodes.len() == 2);
        until("c has all calls", WAIT, || c.read(|t| t.dialog(&DialogKey([3; 16])).is_some()));
    });
}

#[test]
fn a_damaged_log_names_the_recovery_which_saves_the_writes_before_the_damage() {
    let dir = tempfile::tempdir().expect("tempdir");
    let config = Config::new(dir.path(), "a");
    let node = Cluster::start(config.clone()).expect("starts");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("runtime");
    let mut indexes = Vec::new();
    for (n, value) in [(1, "before"), (2, "this one rots"), (3, "after")] {
        let put = Command::put_dialog(DialogKey([n; 16]), 0, &[], Bytes::from(value));
        indexes.push(runtime.block_on(node.propose_within(put, WAIT)).expect("commit").index);
    }
    node.stop();
    let segment = dir.path().join("raft-log/0000000000.seg");
    let mut bytes = std::fs::read(&segment).expect("a log");
    let at = bytes.windows(13).position(|bytes| bytes == b"this one rots").expect("the write");
    bytes[at] ^= 1;
    std::fs::write(&segment, bytes).expect("written");

    let refusal = Cluster::start(config.clone()).err().expect("no start").to_string();
    assert!(refusal.starts_with("the log is damaged") && refusal.contains("cluster recover"));
    let found = sbc_cluster::inspect(dir.path()).expect("readable in part");
    assert!((indexes[0]..indexes[1]).contains(&found.last) && found.is_backup, "{found:?}");
    assert!(found.damage.is_some_and(|damage| damage.last_seen >= indexes[2]));
    sbc_cluster::recover(dir.path(), true).expect("recovered");
    let node = Cluster::start(config).expect("starts again");
    let has = |n| node.read(|tables| tables.dialog(&DialogKey([n; 16])).is_some());
    assert_eq!([1, 2, 3].map(has), [true, false, false]);
}
