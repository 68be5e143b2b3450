//! The two promises to users of a release: its interfaces keep working, and its data still opens.
//!
//! `tests/released` has a fixture of each release. `make.py` there describes and writes them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use sbc_kit::command::{in_namespace, run};
use sbc_tests::net::Net;
use sbc_tests::node::Node;
use sbc_tests::{binary, can_make_namespaces, root, wait_for};
use serde_json::Value;
use tempfile::TempDir;

const LONG: Duration = Duration::from_secs(20);

/// The folders of all fixtures.
fn releases() -> Vec<PathBuf> {
    let entries = std::fs::read_dir(root().join("tests/released")).expect("tests/released");
    let folders = entries.flatten().map(|entry| entry.path());
    let found: Vec<PathBuf> = folders.filter(|path| path.join("stored.json").exists()).collect();
    assert!(found.len() >= 3, "{found:?}");
    found
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

fn lines(folder: &Path, name: &str) -> BTreeSet<String> {
    read(&folder.join(name)).lines().map(str::to_owned).collect()
}

/// Asserts that `now` has every line of one of the release's lists.
fn assert_still_offered(release: &Path, list: &str, now: &BTreeSet<String>) {
    let then = lines(release, list);
    assert!(!then.is_empty(), "{}: {list} is empty", release.display());
    let gone: Vec<_> = then.difference(now).collect();
    assert!(gone.is_empty(), "{}: gone from {list}: {gone:#?}", release.display());
}

/// A directory with the content of the release's archive.
fn unpack(release: &Path) -> TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    let mut tar = Command::new("tar");
    tar.arg("-xf").arg(release.join("files.tar.xz")).arg("-C").arg(dir.path());
    assert!(tar.status().expect("tar").success());
    dir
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
fn keys_commands_apis_and_chart_values_of_each_release_still_exist() {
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
        for list in ["keys.txt", "management.txt", "http.txt", "values.txt"] {
            assert_still_offered(&release, list, &lines(now.path(), list));
        }
        for (command, options) in commands(&release) {
            let now = offered.get(&command).unwrap_or_else(|| panic!("{command} is gone"));
            let gone: Vec<_> = options.difference(now).collect();
            assert!(gone.is_empty(), "{command}: {gone:?}");
        }
    }
}

fn files_below(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).expect("a folder").flatten() {
        if entry.path().is_dir() {
            found.extend(files_below(&entry.path()));
        } else {
            found.push(entry.path());
        }
    }
    found
}

/// Example configurations are accepted, and their scripts route the example calls as they did.
#[test]
fn the_examples_of_each_release_still_work() {
    if !can_make_namespaces("examples of releases") {
        return;
    }
    // `check` resolves the examples' host names, which must not reach a real DNS server.
    let net = Net::new(&["sbc"]);
    for release in releases() {
        let files = unpack(&release);
        let mut tried = 0;
        for file in files_below(&files.path().join("examples")) {
            let command = match file.extension().and_then(|extension| extension.to_str()) {
                Some("toml") => "check",
                Some("calls") => "test",
                _ => continue,
            };
            run(in_namespace(&net.ns("sbc"), binary("sbc-node"))
                .arg(command)
                .arg(&file)
                .envs([("NODE_NAME", "0"), ("NODE_IP", "10.0.0.1"), ("PUBLIC_IP", "203.0.113.1")])
                .envs([("SBC_SECRET", "s".repeat(32)), ("SBC_TOKEN", "t".repeat(32))]));
            tried += 1;
        }
        assert!(tried > 5, "{}", release.display());
    }
}

/// Collects the paths of all fields of a CDR.
fn paths(value: &Value, path: &str, found: &mut BTreeSet<String>) {
    found.insert(path.to_owned());
    match value {
        Value::Object(fields) => {
            for (key, below) in fields {
                let path = format!("{path}.{key}");
                paths(below, path.trim_start_matches('.'), found);
            }
        }
        Value::Array(items) => items.iter().for_each(|item| paths(item, path, found)),
        _ => {}
    }
}

fn texts(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().expect("a list").iter().map(|text| text.as_str().expect("a text"))
}

#[test]
fn the_state_of_each_release_opens_and_its_calls_get_the_same_cdr_fields_and_metrics() {
    if !can_make_namespaces("state of releases") {
        return;
    }
    for release in releases() {
        println!("{}", release.display());
        let stored: Value =
            serde_json::from_str(&read(&release.join("stored.json"))).expect("JSON");
        let files = unpack(&release);
        let earlier_cdrs = read(&files.path().join("state/cdr.jsonl")).lines().count();
        let config = read(&files.path().join("sbc.toml"));
        let net = Net::new(&["sbc"]);
        let node = Node::start(&net.ns("sbc"), files.path(), "state", &config);

        let count = usize::try_from(stored["calls"].as_u64().expect("a number")).expect("few");
        let calls = wait_for("the calls to be restored", LONG, || {
            let listed = node.ctl("calls list")["calls"].as_array()?.clone();
            (listed.len() == count).then_some(listed)
        });
        for kind in ["registrations", "users", "bans"] {
            for name in texts(&stored[kind]) {
                wait_for(&format!("{name} among the {kind}"), LONG, || {
                    node.ctl(&format!("{kind} list")).to_string().contains(name).then_some(())
                });
            }
        }
        for number in texts(&stored["history"]) {
            let found = node.ctl(&format!("calls search {number} --since 2026-01-01"));
            assert_eq!(found["calls"].as_array().map(Vec::len), Some(1), "{number}: {found}");
        }

        for call in &calls {
            node.order(&format!("calls hangup {}", call["id"].as_str().expect("an id")));
        }
        let cdrs = node.wait_cdrs(earlier_cdrs + count);
        assert_eq!(cdrs.len(), earlier_cdrs + count, "one CDR for each call");
        let mut fields = BTreeSet::new();
        cdrs[earlier_cdrs..].iter().for_each(|cdr| paths(cdr, "", &mut fields));
        assert_still_offered(&release, "records.txt", &fields);

        let metrics = wait_for("all metrics", LONG, || {
            let stats = node.try_ctl("stats")?;
            let rows = stats["stats"].as_array()?.clone();
            Some(rows.iter().filter_map(|row| Some(row["name"].as_str()?.to_owned())).collect())
        });
        assert_still_offered(&release, "metrics.txt", &metrics);
        node.stop();
    }
}
