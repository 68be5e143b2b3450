//! Tests a node whose cluster of two has lost its other member.

use std::time::Duration;

use sbc_kit::eventually;

use crate::operate::{cluster, stat};
use crate::process::{Node, Phone};

/// A node without a majority, and the dead member.
fn alone() -> [Node; 2] {
    let [first, mut second] = cluster();
    let nodes = |up: bool| {
        eventually("the members", || {
            let status = first.ctl("cluster status");
            let nodes = status["nodes"].as_array().unwrap();
            // A learner is not part of the majority yet.
            let both = nodes.len() == 2 && nodes.iter().all(|node| node["role"] != "learner");
            (both && status["quorum"] == up).then_some(())
        });
    };
    nodes(true);
    second.proc.kill();
    nodes(false);
    [first, second]
}

/// Outlasts the 20 s in which answers get all of `commit-wait`.
fn stay_alone() {
    std::thread::sleep(Duration::from_secs(21));
}

#[test]
fn an_answer_during_a_short_lapse_waits_for_its_commit() {
    let [first, second] = alone();
    let (caller, callee) = (Phone::at(first.pbx), Phone::at(first.carrier));
    caller.send(first.inside, &caller.invite(first.inside, "1"));
    callee.answer(&callee.receive("INVITE "), 200, "OK", true);
    let _second = second.crashed_and_restarted();
    caller.receive("SIP/2.0 200");
    assert_eq!(stat(&first, "sbc_calls_unprotected"), 0.0);
}

#[test]
fn a_call_that_dies_with_a_node_without_a_majority_has_a_cdr() {
    let [mut first, second] = alone();
    stay_alone();
    Phone::at(first.pbx).call(&Phone::at(first.carrier), first.inside);
    assert_eq!(stat(&first, "sbc_calls_unprotected"), 1.0);
    let notes = first.path("raft/unprotected");
    let stamps = || std::fs::read_to_string(&notes).unwrap_or_default().matches("\n@").count();
    eventually("two seconds of the call", || (stamps() >= 3).then_some(()));
    first.proc.kill();
    let _second = second.crashed_and_restarted();
    let first = first.crashed_and_restarted();
    let cdr = &first.wait_cdrs(1)[0];
    assert_eq!((&cdr["cause"], &cdr["status"]), (&"crash".into(), &200.into()));
    assert!(cdr["duration_ms"].as_u64().unwrap() >= 2_000, "{cdr}");
    eventually("the end of the notes", || (!notes.exists()).then_some(()));
}

#[test]
fn a_node_that_stays_without_a_majority_answers_calls_at_once_and_does_not_leave() {
    let [first, _second] = alone();
    stay_alone();
    // The phones do not wait for as long as `commit-wait`.
    let (caller, callee) = (Phone::at(first.pbx), Phone::at(first.carrier));
    caller.call(&callee, first.inside);
    let calls = first.ctl("calls list");
    let hangup = format!("calls hangup {}", calls["calls"][0]["id"].as_str().unwrap());
    let out = first.run_ctl(&hangup);
    let warns = String::from_utf8_lossy(&out.stderr).contains("this node has no majority");
    assert!(out.status.success() && warns, "{out:?}");
    for phone in [&caller, &callee] {
        phone.answer(&phone.receive("BYE "), 200, "OK", false);
    }
    for change in ["bans add 192.0.2.1", "bans remove 192.0.2.1", "bans flush"] {
        let note = first.ctl(change)["note"].to_string();
        assert!(note.contains("The node has no majority"), "{change}: {note}");
    }
    for leave in ["cluster leave", "node drain --wait --leave"] {
        let (code, out) = first.ctl_text(leave);
        assert!(code == 1 && !out.contains("drained"), "{leave}: {code} {out}");
    }
}
