//! The CDRs of a cluster outlast the disks of its nodes.

use std::collections::BTreeSet;

use sbc_kit::command::try_run;
use sbc_tests::node::Node;
use sbc_tests::three::{LONG, Load, Plan, Three};
use sbc_tests::{can_make_namespaces, wait_for};
use serde_json::Value;

/// The calls in an export, which must not repeat, and its complaint if it has failed.
fn export(node: &Node) -> (BTreeSet<String>, Option<String>) {
    let out = try_run(&mut node.sbcctl("cdr export"));
    let mut calls = BTreeSet::new();
    for line in String::from_utf8_lossy(&out.stdout).lines() {
        let record: Value = serde_json::from_str(line).expect("a CDR is a JSON line");
        assert!(calls.insert(record["call"].to_string()), "twice: {line}");
    }
    (calls, (!out.status.success()).then(|| String::from_utf8_lossy(&out.stderr).into_owned()))
}

/// The size of a node's own CDRs and of its copies.
fn stored_bytes(node: &Node) -> u64 {
    let copies = std::fs::read_dir(node.dir.join("copies/cdr")).into_iter().flatten().flatten();
    let files = copies.map(|entry| entry.path()).chain([node.dir.join("cdr.jsonl")]);
    files.filter_map(|path| std::fs::metadata(path).ok()).map(|about| about.len()).sum()
}

#[test]
fn no_cdr_is_lost_when_both_disks_that_had_it_are_lost_in_turn() {
    if !can_make_namespaces("copies of CDRs") {
        return;
    }
    let mut three = Three::with(Plan { pods: true, failover: "reinvite", ..Plan::default() });
    Load::start_as(&three, "10.1.0.11", "audio", 3, 10).end(&three);
    let calls: BTreeSet<String> = three.answered_cdrs().into_keys().collect();
    // A stall of the machine may have moved the calls, so the files may be on any node.
    let size = |node: &Node| std::fs::metadata(node.dir.join("cdr.jsonl")).expect("CDRs").len();
    let bytes: u64 = three.nodes.iter().flatten().map(size).sum();
    let mut lost = Vec::new();
    for _ in 0..2 {
        wait_for("each CDR to be on two nodes", LONG, || {
            let nodes = || three.nodes.iter().flatten();
            let is_copied = nodes().all(|node| node.sum("sbc_cdr_uncopied_bytes") == 0.0);
            (is_copied && nodes().map(stored_bytes).sum::<u64>() >= 2 * bytes).then_some(())
        });
        let has_cdrs = |n: &usize| !lost.contains(n) && stored_bytes(three.node(*n)) > 0;
        let number = (1..=3).find(has_cdrs).expect("a node with CDRs");
        lost.push(number);
        let dir = three.node(number).dir.clone();
        let id = three.id(number);
        three.kill(number);
        std::fs::remove_dir_all(dir).expect("lose the disk");
        wait_for("an export that names the lost node", LONG, || {
            let (exported, complaint) = export(three.any());
            (exported == calls && complaint?.contains("may be incomplete")).then_some(())
        });
        three.restart(number);
        // The next loss would cost the majority while the former self still counts.
        wait_for("the former self to be removed", LONG, || {
            let status = three.any().try_ctl("cluster status")?;
            status["nodes"].as_array()?.iter().all(|node| node["id"] != id).then_some(())
        });
        three.wait_up(3);
    }
    for node in three.nodes.iter().flatten() {
        wait_for("a complete export", LONG, || {
            (export(node) == (calls.clone(), None)).then_some(())
        });
    }
}
