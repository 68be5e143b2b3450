//! The data that a release stored still opens, and its interfaces still exist: `tests/released` has
//! both for each release, written by its own binaries.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use sbc_tests::net::Net;
use sbc_tests::node::Node;
use sbc_tests::{binary, can_make_namespaces, root, wait_for};
use serde_json::Value;

fn releases() -> Vec<PathBuf> {
    let entries = std::fs::read_dir(root().join("tests/released")).expect("tests/released");
    let folders = entries.flatten().map(|entry| entry.path());
    let found: Vec<PathBuf> = folders.filter(|path| path.join("state").is_dir()).collect();
    assert!(!found.is_empty());
    found
}

fn lines(folder: &Path, name: &str) -> BTreeSet<String> {
    let text = std::fs::read_to_string(folder.join(name)).expect(name);
    text.lines().map(str::to_owned).collect()
}

/// Each command with its options.
fn commands(folder: &Path) -> BTreeMap<String, BTreeSet<String>> {
    let of_line = |line: String| {
        let (command, options) = line.split_once(':').expect("command: options");
        (command.to_owned(), options.split_whitespace().map(str::to_owned).collect())
    };
    lines(folder, "commands.txt").into_iter().map(of_line).collect()
}

#[test]
fn what_a_release_offered_is_still_there() {
    let now = tempfile::tempdir().expect("a directory");
    let binaries = binary("sbc-node").parent().expect("their directory").to_owned();
    let written = Command::new("python3")
        .args(["-B".as_ref(), root().join("tests/released/make.py").as_os_str()])
        .arg("offers")
        .args([root(), binaries, now.path().to_owned()])
        .status()
        .expect("python3");
    assert!(written.success());
    let offered = commands(now.path());
    for release in releases() {
        for name in ["keys.txt", "management.txt"] {
            let (then, now) = (lines(&release, name), lines(now.path(), name));
            let gone: Vec<_> = then.difference(&now).collect();
            assert!(gone.is_empty(), "{}: {name}: {gone:#?}", release.display());
        }
        for (command, options) in commands(&release) {
            let now = offered.get(&command).unwrap_or_else(|| panic!("{command} is gone"));
            let gone: Vec<_> = options.difference(now).collect();
            assert!(gone.is_empty(), "{command}: {gone:?}");
        }
    }
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for entry in std::fs::read_dir(from).expect("the state").flatten() {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).expect("a copy");
        }
    }
}

fn paths(value: &Value, path: &str, found: &mut BTreeSet<String>) {
    match value {
        Value::Object(fields) => {
            for (key, below) in fields {
                let path = format!("{path}.{key}");
                paths(below, path.trim_start_matches('.'), found);
            }
        }
        Value::Array(items) => items.iter().for_each(|item| paths(item, path, found)),
        _ => {
            found.insert(path.to_owned());
        }
    }
}

#[test]
fn what_a_release_stored_opens_whole() {
    if !can_make_namespaces("what_a_release_stored_opens_whole") {
        return;
    }
    let config = std::fs::read_to_string(root().join("tests/released/sbc.toml")).expect("config");
    for release in releases() {
        let net = Net::new(&["sbc"]);
        let dir = tempfile::tempdir().expect("a directory");
        copy(&release.join("state"), &dir.path().join("node"));
        let node = Node::start(&net.ns("sbc"), dir.path(), "node", &config);
        let ctl_output = |words: &str| node.ctl(words).to_string();
        let online = ctl_output("registrations list");
        for number in 0..20 {
            let user = format!("phone{number}@example.org");
            assert!(online.contains(&user), "{user} is not online: {online}");
        }
        let (users, bans) = (ctl_output("users list"), ctl_output("bans list"));
        assert!(users.contains("ada") && users.contains("grace"), "{users}");
        assert!(bans.contains("198.51.100.0/25") && bans.contains("192.0.2.66"), "{bans}");
        let calls = wait_for("the calls to be carried on", Duration::from_secs(20), || {
            let listed = node.ctl("calls list")["calls"].as_array()?.clone();
            (listed.len() == 3).then_some(listed)
        });
        for call in &calls {
            node.order(&format!("calls hangup {}", call["id"].as_str().expect("an id")));
        }
        let records = node.wait_cdrs(3);
        assert_eq!(records.len(), 3);
        let mut fields = BTreeSet::new();
        records.iter().for_each(|record| paths(record, "", &mut fields));
        let gone: Vec<_> = lines(&release, "records.txt").difference(&fields).cloned().collect();
        assert!(gone.is_empty(), "fields of CDRs: {gone:?}");
        let metrics = wait_for("all metrics", Duration::from_secs(20), || {
            let stats = node.try_ctl("stats")?;
            let rows = stats["stats"].as_array()?.clone();
            Some(rows.iter().filter_map(|row| Some(row["name"].as_str()?.to_owned())).collect())
        });
        let metrics: BTreeSet<String> = metrics;
        let gone: Vec<_> = lines(&release, "metrics.txt").difference(&metrics).cloned().collect();
        assert!(gone.is_empty(), "metrics: {gone:?}");
        node.stop();
    }
}
