//! Tests the standard installation that `init` writes: its commands, edits of its file, and its growth.

use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;

use sbc_kit::command::outcome;
use sbc_kit::eventually;
use sbc_kit::node::{self, Node};
use sbc_kit::ports::free_local;

use super::init;

/// Writes the template `office` into `dir`, and returns its text.
fn office(dir: &Path) -> String {
    let answers = ["office", "127.0.0.1", "", "", "127.0.0.2", "127.0.0.3", "4930555100", "pw", ""];
    let (code, out) = init(&dir.join("first.toml"), &[&answers[..], &[""]].concat());
    assert!(code == 0 && out.contains("emergency numbers are 112, 911"), "{out}");
    let file = dir.join("first.toml");
    let text = std::fs::read_to_string(file).unwrap();
    let table: toml::Table = text.parse().unwrap();
    assert!(table["cluster"].get("listen").is_none(), "a single node opens the cluster's port");
    text
}

/// Starts a node with its own name, ports and folder, as another machine would have them.
fn start(dir: &Path, name: &str, text: &str, cluster: SocketAddr) -> Node {
    let text = text.replace("# listen = ", "listen = ");
    let mut text = text.replace("127.0.0.1:7000", &cluster.to_string());
    for port in [5060, 5070, 8080] {
        text = text.replace(&format!("127.0.0.1:{port}"), &free_local().to_string());
    }
    let text = text
        .replace("/var/lib/sbc", "@DIR@")
        .replace("[node]\n", &format!("[node]\nname = \"{name}\"\n"))
        .replace(
            "[cluster]\n",
            "[admin]\nsocket = \"@DIR@/sbc.sock\"\n[cluster]\nhandover = \"3s\"\n",
        );
    let dir = dir.join(name);
    std::fs::create_dir(&dir).unwrap();
    node::write_config(&dir, &text);
    started(&dir)
}

fn started(dir: &Path) -> Node {
    let mut node = Node::spawn(dir);
    node.wait_ready();
    node
}

/// The exit code of a command, and all that it has printed.
fn ctl(node: &Node, words: &str) -> (i32, String) {
    let password = node.dir.join("password");
    std::fs::write(&password, "a long password\n").unwrap();
    let mut command = node.sbcctl(words);
    command.current_dir(&node.dir).stdin(File::open(password).unwrap());
    let (code, out, errors) = outcome(&mut command);
    (code, out + &errors)
}

fn succeeds(node: &Node, words: &str) -> String {
    let (code, said) = ctl(node, words);
    assert_eq!(code, 0, "{words}: {said}");
    said
}

fn edit(node: &Node, from: &str, to: &str) {
    let file = node.dir.join("sbc.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    assert!(text.contains(from), "{from} is missing: {text}");
    std::fs::write(file, text.replace(from, to)).unwrap();
}

fn shows(node: &Node, text: &str) -> bool {
    ctl(node, "config show").1.contains(text)
}

/// The first node of an installation, once it has made the first version.
fn first_node(dir: &Path, cluster: SocketAddr) -> Node {
    let node = start(dir, "first", &office(dir), cluster);
    eventually("the first version", || {
        node.dir.join("cluster/file-sections").exists().then_some(())
    });
    node
}

#[test]
fn its_commands_work_at_once_and_an_edit_of_its_file_becomes_a_version() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = first_node(dir.path(), free_local());
    for words in [
        "calls search 4567",
        "audit",
        "queues report",
        "callers block +4989123456",
        "numbers set +4930555123 --to pbx",
        "cluster backup backup.sbc",
        "config apply sbc.toml",
    ] {
        succeeds(&node, words);
    }

    assert!(!succeeds(&node, "alarms --current").contains("task"));

    edit(&node, "max-calls = 10 ", "max-calls = 11 ");
    assert!(succeeds(&node, "config diff").contains("max-calls"));
    assert!(succeeds(&node, "config reload").contains("version 2 is active"));
    assert!(shows(&node, "max-calls = 11"));

    // A file with a key that needs a restart changes nothing.
    edit(&node, "max-calls = 11 ", "max-calls = 12 ");
    edit(&node, "days = 30", "days = 31");
    assert!(ctl(&node, "config reload").0 == 1 && shows(&node, "max-calls = 11"));
    node.terminate();
    node = started(&node.dir);
    eventually("the edit after a restart", || shows(&node, "max-calls = 12").then_some(()));

    // The placeholder of an export does not replace a secret.
    edit(&node, "password = \"pw\"", "password = \"<secret>\"");
    let (code, said) = ctl(&node, "config reload");
    assert!(code == 1 && said.contains("placeholders"), "{said}");
    edit(&node, "password = \"<secret>\"", "password = \"pw\"");

    // A trunk comes and goes together with its interface.
    let added = format!(
        "[[interface]]\nname = \"lab\"\nlisten = \"udp://{}\"\n[[trunk]]\nname = \"lab\"\n\
         interface = \"lab\"\npeers = \"127.0.0.9\"\n[history]\n",
        free_local()
    );
    for (from, to, is_there) in [("[history]\n", &*added, true), (&*added, "[history]\n", false)] {
        edit(&node, from, to);
        succeeds(&node, "config reload");
        assert_eq!(succeeds(&node, "trunks list").contains("lab"), is_there);
    }

    // An unchanged file does not undo a later version, and an edited one does not overwrite it.
    succeeds(&node, "config rollback 1");
    succeeds(&node, "config reload");
    edit(&node, "max-calls = 12 ", "max-calls = 13 ");
    let (code, said) = ctl(&node, "config reload");
    assert!(
        code == 1 && said.contains("made elsewhere") && shows(&node, "max-calls = 10"),
        "{said}"
    );
    succeeds(&node, "config apply sbc.toml");
    edit(&node, "max-calls = 13 ", "max-calls = 14 ");
    succeeds(&node, "config reload");
    assert!(shows(&node, "max-calls = 14"));
}

#[test]
fn its_phones_can_be_edited_and_a_later_edit_of_their_entries_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = first_node(dir.path(), free_local());
    let before = succeeds(&node, "users export");
    succeeds(&node, "users passwd 101");
    assert_ne!(succeeds(&node, "users export"), before);
    succeeds(&node, "users remove 102");
    let after = succeeds(&node, "users export");
    assert!(after.contains("\n101,") && !after.contains("\n102,"), "{after}");

    edit(&node, "name = \"101\"\n", "name = \"101\"\ncaller-id = \"+4930555101\"\n");
    let said = succeeds(&node, "config reload");
    assert!(said.contains("this edit has no effect"), "{said}");
    node.terminate();
    node = started(&node.dir);
    eventually("the edited users", || (ctl(&node, "users export").1 == after).then_some(()));

    // A lock in the configuration has precedence.
    edit(&node, "name = \"101\"\n", "name = \"101\"\nlocked = true\n");
    succeeds(&node, "config reload");
    assert!(succeeds(&node, "users list").contains("configuration"));

    // The reply names each effect of an edit once.
    let barring = "[[route]]\nruri = \"+53\"\nreject = 403\n\n[cdr]";
    edit(&node, "[cdr]", barring);
    edit(&node, "domains = [", "domains = [\"new.example\", ");
    let said = succeeds(&node, "config reload");
    assert!(said.contains("do not work in \"new.example\""), "{said}");
    assert_eq!(said.matches("does not bar calls to +53 from trunk \"pbx\"").count(), 1, "{said}");
}

#[test]
fn it_grows_into_a_pair_that_outlives_its_first_node() {
    let dir = tempfile::tempdir().unwrap();
    let seed = free_local();
    let mut first = first_node(dir.path(), seed);
    succeeds(&first, "users add 4711");
    succeeds(&first, "accounts add ada --role administer --random");
    succeeds(&first, "numbers set +4930555123 --to pbx");
    edit(&first, "max-calls = 10 ", "max-calls = 11 ");
    succeeds(&first, "config reload");

    let join =
        || format!("join = {{ token = \"{}\", seeds = [\"{seed}\"] }}\n", first.join_token());
    // The copy of the file is outdated, which must not matter.
    let copy = std::fs::read_to_string(dir.path().join("first.toml")).unwrap();
    let second = start(dir.path(), "second", &(copy + &join()), free_local());
    let witness = "[node]\n[cluster]\nwitness = true\ndata = \"/var/lib/sbc/cluster\"\n\
                   listen = \"127.0.0.1:7000\"\n";
    let _witness = start(dir.path(), "witness", &(witness.to_owned() + &join()), free_local());
    eventually("three voters", || {
        let status = second.try_ctl("cluster status")?;
        let voters = status["nodes"].as_array()?.iter().filter(|it| it["role"] != "learner");
        (voters.count() == 3).then_some(())
    });

    first.terminate();
    eventually("the version", || shows(&second, "max-calls = 11").then_some(()));
    for (words, entry) in
        [("users list", "4711"), ("accounts list", "ada"), ("numbers list", "+4930555123")]
    {
        eventually(words, || {
            let (code, said) = ctl(&second, words);
            (code == 0 && said.contains(entry)).then_some(())
        });
    }
    eventually("a change without the first node", || {
        (ctl(&second, "numbers set +4930555124 --to pbx").0 == 0).then_some(())
    });
}

#[test]
fn a_command_that_lacks_a_section_shows_the_lines_that_make_it_work() {
    let node = crate::process::Node::start();
    let commands = [
        ("calls search 4567", "[history]"),
        ("audit", "[history]"),
        ("queues report", "[history]"),
        ("calls explain 0123456789abcdef --ladder", "[history]"),
        ("users add 4711", "[registrar]"),
        ("accounts add ada --role view --random", "[cluster]"),
        ("callers block +4989123456", "[cluster]"),
        ("numbers set +4930555123 --to pbx", "[cluster]"),
        ("cluster backup backup.sbc", "[cluster]"),
        ("cluster token", "[cluster]"),
        ("config apply sbc.toml", "configuration = \"cluster\""),
        ("config versions", "configuration = \"cluster\""),
        ("config rollback", "[cluster]"),
    ];
    for (words, line) in commands {
        let (code, said) = ctl(&node, words);
        let lines = said.split_once(":\n\n").map_or("", |(_, lines)| lines);
        assert!(code == 1 && lines.lines().any(|it| it == line), "{words}: {said}");
        lines.parse::<toml::Table>().expect(&said);
    }
}
