//! The SRTP keys of encrypted calls: in the memory of the nodes, but neither on their disks nor in
//! their output. Another node carries such a call on; after a stop of all nodes it ends with its
//! CDR.

use std::path::Path;

use nix::sys::signal::Signal;
use sbc_tests::node::Node;
use sbc_tests::{can_make_namespaces, sipp, wait_for};
use serde_json::Value;

use crate::shared::{LONG, Shared, TRUNKS};

const KEY: &str = "WVNfX19zZW1jdGwgKCkgewkyMjA7fQp9CnVubGVz";
const SUITE: &str = "AES_CM_128_HMAC_SHA1_80";

/// Files below `place` that contain `text`.
fn files_with(text: &str, place: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(place).expect("a directory").flatten();
    let files = entries.flat_map(|entry| match entry.path() {
        path if path.is_dir() => files_with(text, &path),
        path => {
            let bytes = std::fs::read(&path).unwrap_or_default();
            let found = bytes.windows(text.len()).any(|part| part == text.as_bytes());
            found.then(|| path.display().to_string()).into_iter().collect()
        }
    });
    files.collect()
}

/// The call at a node, and how its two legs are encrypted.
fn encryptions(node: &Node) -> Option<[Value; 2]> {
    let id = node.try_ctl("calls list")?["calls"][0]["id"].as_str()?.to_owned();
    let shown = node.try_ctl(&format!("calls show {id}"))?;
    assert!(!shown.to_string().contains(KEY), "{shown}");
    let stream = &shown["streams"][0];
    Some(["a", "b"].map(|side| stream[side]["encryption"].clone()))
}

#[test]
fn srtp_keys_are_sealed_and_move_with_their_call() {
    if !can_make_namespaces("sealed keys") {
        return;
    }
    let outside = "name = \"outside\"\n";
    let trunks = TRUNKS.replace(outside, &format!("{outside}media-security = \"sdes\"\n"));
    let mut shared = Shared::new(&trunks);
    let line = format!("a=crypto:1 {SUITE} inline:{KEY}\na=ptime:20");
    let scenario = sipp::filled(shared.dir.path(), "uac-reinvited.xml", "a=ptime:20", &line);
    let _callee = shared.sipp("in", "callee", "uas-reinvited.xml", "-m 1");
    shared.wait_listening("in");
    let _caller = shared.sipp("out", "caller", &scenario, "-m 1 -s 1234 10.1.0.11:5060");
    let expected = [format!("sdes {SUITE}"), "none".to_owned()];
    wait_for("the call", LONG, || (encryptions(shared.node(1))? == expected).then_some(()));
    wait_for("its record in the cluster", LONG, || {
        (shared.metric(1, "sbc_cluster_writes_committed_total") >= 1).then_some(())
    });

    // The log is compressed, so only a snapshot is sure to show a record as it was written.
    for node in &shared.nodes {
        let has_record = || node.try_ctl("cluster status")?["dialogs"].as_u64().filter(|n| *n == 1);
        wait_for("the record at each node", LONG, has_record);
        node.ctl("cluster snapshot");
    }

    let mut first = shared.nodes.remove(0);
    first.proc.signal(Signal::SIGKILL);
    first.proc.wait(LONG);
    wait_for("another node to have the call", LONG, || {
        let moved = |node: &&Node| node.sum("sbc_legs_moved_total") == 2.0;
        let owner = shared.nodes.iter().find(moved)?;
        (encryptions(owner)? == expected).then_some(())
    });
    for name in ["n1", "n2", "n3"] {
        let place = shared.dir.path().join(name);
        let found = files_with(KEY, &place);
        assert!(found.is_empty(), "{found:?}");
        let record = files_with("sip:1234@10.1.0.11", &place.join("raft"));
        assert!(!record.is_empty(), "the rest of the call's record is readable");
    }

    for mut node in shared.nodes.drain(..) {
        node.proc.signal(Signal::SIGKILL);
        node.proc.wait(LONG);
    }
    for name in ["n1", "n2", "n3"] {
        let config = shared.dir.path().join(name).join("sbc.toml");
        let config = std::fs::read_to_string(config).expect("its configuration");
        let node = Node::start(&shared.net.ns(name), shared.dir.path(), name, &config);
        shared.nodes.push(node);
    }
    let record = wait_for("the call's record", LONG, || {
        shared.nodes.iter().find_map(|node| node.cdrs().first().cloned())
    });
    assert_eq!((&record["status"], &record["cause"]), (&200.into(), &"media-security".into()));
    assert!(record["answered"].is_string(), "{record}");
    let lost = wait_for("the lost keys to be counted", LONG, || {
        let lost: f64 = shared.nodes.iter().map(|n| n.sum("sbc_cluster_keys_lost_total")).sum();
        (lost > 0.0).then_some(lost)
    });
    assert_eq!(lost, 1.0);
}
