//! Takes a call that moved away as files, and erases it, through a node that never had the call.

use std::path::Path;
use std::process::Command;

use sbc_kit::command::stdout;
use sbc_tests::node::Node;
use sbc_tests::three::LONG;
use sbc_tests::wait_for;
use serde_json::Value;

use super::parts;

/// The number that was called.
const NUMBER: &str = "1234";

/// Repeats an export until it has saved the file `name`. Returns its content, and the exit code.
fn export(node: &Node, words: &str, name: &str) -> (Vec<u8>, Option<i32>) {
    wait_for(name, LONG, || {
        let folder = tempfile::tempdir().expect("a folder");
        let output = node.run_ctl(&format!("{words} --to {}", folder.path().display()));
        Some((std::fs::read(folder.path().join(name)).ok()?, output.status.code()))
    })
}

/// Exports the recording while only the part `file` can be had, which is at `path`.
fn exports_only(node: &Node, cdr: &Value, file: &Value, path: &Path) {
    let call = cdr["call"].as_str().expect("an id");
    let index = cdr["recordings"].as_array().expect("parts").iter().position(|part| part == file);
    let name = format!("call-{call}-{}.wav", index.expect("the part") + 1);
    let (content, code) = export(node, &format!("calls export {call} --format wav"), &name);
    assert!(content == std::fs::read(path).expect("the file"));
    assert_eq!(code, Some(1), "the other part is missing");
}

/// The first node of the call is dead. `path` is the file of the second one.
pub(super) fn export_and_erase_a_part(node: &Node, cdr: &Value, path: &Path) {
    let [first, second] = parts(cdr, "file")[..] else { panic!("{cdr}") };
    exports_only(node, cdr, second, path);
    let dead = first["node"].as_str().expect("a node");
    wait_for("the erasure on the living nodes", LONG, || {
        let output = node.run_ctl(&format!("erase {NUMBER}"));
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{said}");
        assert!(said.contains("incomplete") && said.contains(&format!("{dead}: ")), "{said}");
        (!path.exists()).then_some(())
    });
}

/// The first node of the call is back. `path` is the file that it has left and finished.
pub(super) fn export_and_erase_the_rest(node: &Node, cdr: &Value, path: &Path) {
    let call = cdr["call"].as_str().expect("an id");
    exports_only(node, cdr, parts(cdr, "file")[0], path);
    // The incomplete erasure has left the recorded call in the history.
    wait_for("the BYE in the capture", LONG, || {
        let (capture, _) =
            export(node, &format!("calls export {call}"), &format!("call-{call}.pcap"));
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, capture).expect("written");
        let words = ["-n", "-T", "fields", "-e", "sip.Method", "-r"];
        stdout(Command::new("tshark").args(words).arg(file.path())).contains("BYE").then_some(())
    });
    wait_for("the call in the CSV", LONG, || {
        let sheet = node.run_ctl(&format!("calls search {NUMBER} --csv")).stdout;
        String::from_utf8_lossy(&sheet).contains(call).then_some(())
    });

    let counted =
        wait_for("a dry run", LONG, || node.try_ctl(&format!("erase {NUMBER} --dry-run")));
    assert_eq!(counted["recordings"], parts(cdr, "file").len(), "{counted}");
    assert!(path.exists());
    wait_for("the erasure", LONG, || node.try_ctl(&format!("erase {NUMBER}")));
    assert!(!path.exists());
    let left = wait_for("a dry run", LONG, || node.try_ctl(&format!("erase {NUMBER} --dry-run")));
    for report in left["nodes"].as_array().expect("nodes") {
        assert!(["calls", "ladders", "files"].iter().all(|key| report[key] == 0), "{left}");
    }
}
