//! Takes a call that moved away as files, and erases it, through a node that never had the call.

use std::path::Path;
use std::process::Command;

use sbc_tests::node::Node;
use sbc_tests::wait_for;
use serde_json::Value;

use super::parts;
use crate::three::LONG;

/// The number that was called.
const NUMBER: &str = "1234";

/// Waits until `node` finds the call, and then fails to erase it, because the node `dead` is silent.
pub(super) fn erasure_fails_without(node: &Node, dead: &str) {
    wait_for("the call in the history", LONG, || is_found(node)?.then_some(()));
    let output = node.run_ctl(&format!("erase {NUMBER}"));
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("incomplete") && said.contains(&format!("{dead}: ")), "{said}");
}

fn is_found(node: &Node) -> Option<bool> {
    Some(node.try_ctl(&format!("calls search {NUMBER}"))?["calls"][0].is_object())
}

/// Repeats an export until it is complete, and returns its folder.
fn export(node: &Node, words: &str) -> tempfile::TempDir {
    wait_for(words, LONG, || {
        let folder = tempfile::tempdir().expect("a folder");
        let output = node.run_ctl(&format!("{words} --to {}", folder.path().display()));
        output.status.success().then_some(folder)
    })
}

/// `file` is the path of the call's first recording, which the dead node has left and finished.
pub(super) fn export_and_erase(node: &Node, cdr: &Value, file: &Path) {
    let call = cdr["call"].as_str().expect("an id");
    let first =
        cdr["recordings"].as_array().expect("parts").iter().position(|p| p["file"].is_string());
    let folder = export(node, &format!("calls export {call} --format wav"));
    let name = format!("call-{call}-{}.wav", first.expect("a file") + 1);
    assert!(std::fs::read(folder.path().join(name)).ok() == std::fs::read(file).ok());

    wait_for("the BYE in the capture", LONG, || {
        let folder = export(node, &format!("calls export {call}"));
        let mut tshark = Command::new("tshark");
        tshark.args(["-n", "-T", "fields", "-e", "sip.Method", "-r"]);
        let output = tshark.arg(folder.path().join(format!("call-{call}.pcap"))).output();
        String::from_utf8_lossy(&output.expect("tshark").stdout).contains("BYE").then_some(())
    });
    let sheet = node.run_ctl(&format!("calls search {NUMBER} --csv")).stdout;
    assert!(String::from_utf8_lossy(&sheet).contains(call));

    let counted =
        wait_for("a dry run", LONG, || node.try_ctl(&format!("erase {NUMBER} --dry-run")));
    assert_eq!(counted["recordings"], parts(cdr, "file").len(), "{counted}");
    assert!(file.exists());
    wait_for("the erasure", LONG, || node.try_ctl(&format!("erase {NUMBER}")));
    assert!(!file.exists());
    let left = wait_for("a dry run", LONG, || node.try_ctl(&format!("erase {NUMBER} --dry-run")));
    for report in left["nodes"].as_array().expect("nodes") {
        assert!(["calls", "ladders", "files"].iter().all(|key| report[key] == 0), "{left}");
    }
}
