//! The cluster keeps the configuration: changes reach all nodes or none while calls are up, take
//! themselves back, and outlast the majority.

use std::path::PathBuf;

use sbc_tests::node::Node;
use sbc_tests::three::{LONG, Load, Plan, Three};
use sbc_tests::{can_make_namespaces, wait_for};
use serde_json::Value;

/// The configuration with `configuration = "cluster"`.
pub(crate) fn turned_on(config: &str) -> String {
    config.replacen("[node]\n", "[node]\nconfiguration = \"cluster\"\n", 1)
}

pub(crate) fn file_of(three: &Three, number: usize) -> PathBuf {
    three.dir.path().join(format!("n{number}/sbc.toml"))
}

pub(crate) fn read_file(three: &Three, number: usize) -> String {
    std::fs::read_to_string(file_of(three, number)).expect("the node's file")
}

pub(crate) fn trunk(name: &str, port: u16, password: &str) -> String {
    format!(
        "\n[[trunk]]\nname = \"{name}\"\ninterface = \"core\"\npeers = \"10.2.0.99:{port}\"\n\
         sources = \"10.2.0.99:{port}\"\n\
         credentials = {{ realm = \"x\", username = \"sbc\", password = \"{password}\" }}\n"
    )
}

/// Writes the operator's file, and returns the command that applies it.
pub(crate) fn apply(three: &Three, text: &str) -> String {
    let file = three.dir.path().join("operator.toml");
    std::fs::write(&file, text).expect("the operator's file");
    format!("config apply {} -m test", file.display())
}

pub(crate) fn runs(node: &Node) -> Option<u64> {
    node.try_ctl("status")?["config_version"].as_u64()
}

fn version(reply: &Value) -> u64 {
    reply["version"].as_u64().expect("a version")
}

pub(crate) fn wait_all_run(three: &Three, version: u64) {
    wait_for(&format!("all nodes to run version {version}"), LONG, || {
        three.nodes.iter().flatten().all(|node| runs(node) == Some(version)).then_some(())
    });
}

/// Runs a command, again while the cluster cannot take it: a stalled machine costs it the majority.
/// Returns whether it succeeded, its reply, and its standard error.
pub(crate) fn answer(node: &Node, words: &str) -> (bool, Value, String) {
    wait_for(words, LONG, || {
        let out = node.run_ctl(words);
        let reply = serde_json::from_slice(&out.stdout).unwrap_or_default();
        let said = String::from_utf8_lossy(&out.stderr).into_owned();
        let is_open = out.status.code() == Some(3) || said.contains("not known to run");
        (!is_open).then_some((out.status.success(), reply, said))
    })
}

/// Makes a change, and checks that the nodes which it names as running it do so at once.
pub(crate) fn change(three: &Three, words: &str) -> Value {
    let (is_done, reply, said) = answer(three.any(), words);
    assert!(is_done, "{words}: {said}");
    for verdict in reply["nodes"].as_array().expect("verdicts") {
        if verdict["state"] != "down" {
            let number = verdict["node"].as_str().and_then(|name| name[1..].parse().ok());
            let own = runs(three.node(number.expect("a node")));
            assert!(own >= reply["version"].as_u64(), "{own:?}: {reply}");
        }
    }
    reply
}

pub(crate) fn refused(node: &Node, words: &str, cause: &str) -> Value {
    let (is_done, reply, said) = answer(node, words);
    assert!(!is_done && format!("{reply} {said}").contains(cause), "{words}: {reply} {said}");
    reply
}

fn has_trunk(node: &Node, name: &str) -> bool {
    let trunks = node.ctl("trunks list");
    trunks["trunks"].as_array().expect("trunks").iter().any(|trunk| trunk["name"] == name)
}

#[test]
fn changes_reach_all_nodes_or_none_and_are_taken_back_while_calls_are_up() {
    if !can_make_namespaces("versions of the configuration") {
        return;
    }
    let mut three = Three::with(Plan { edit: |_, config| turned_on(&config), ..Plan::default() });
    wait_all_run(&three, 1);
    let load = Load::start(&three, 2, 2);
    let second = applies_and_exports(&three);
    reloads_only_the_machine(&three);
    let third = is_refused_by_one_node(&three, &second);
    takes_an_unconfirmed_change_back(&mut three, &third, &load);
    load.end(&three);
    starts_without_a_majority(&mut three, &third);
}

/// Makes version 2, with a secret and a script, and returns its text.
fn applies_and_exports(three: &Three) -> String {
    let script = "function on_startup() end\n";
    std::fs::write(three.dir.path().join("route.lua"), script).expect("a script");
    std::fs::write(three.dir.path().join("bans.txt"), "198.51.100.9\n").expect("a list");
    let files =
        "\n[guard]\nban-lists = \"bans.txt\"\n\n# Our script\n[script]\nfile = \"route.lua\"\n";
    let added = trunk("acme", 5001, "hunter2") + files;
    let text = read_file(three, 1) + &added;
    let command = apply(three, &text);
    let plan = command.replace("apply", "plan").replace(" -m test", "");
    let (is_done, planned, said) = answer(three.node(2), &plan);
    assert!(is_done && planned["changed"] == true, "{planned} {said}");
    assert!(!has_trunk(three.node(2), "acme"), "a plan changes nothing");

    let applied = change(three, &command);
    assert_eq!(applied["version"], 2);
    assert!(applied["left_out"].as_array().expect("a list").contains(&"interface".into()));
    wait_all_run(three, 2);
    assert!((1..=3).all(|number| has_trunk(three.node(number), "acme")));
    assert_eq!(change(three, &command)["version"], 2, "an unchanged text makes no version");

    let difference = three.node(3).ctl("config diff 1 2").to_string();
    assert!(difference.contains("acme") && !difference.contains("hunter2"), "{difference}");
    let folder = three.dir.path().join("export");
    three.node(3).ctl(&format!("config export {}", folder.display()));
    let exported = std::fs::read_to_string(folder.join("shared.toml")).expect("the document");
    assert!(exported.contains("# Our script") && !exported.contains("hunter2"), "{exported}");
    assert_eq!(std::fs::read_to_string(folder.join("route.lua")).expect("the script"), script);
    let again = change(three, &format!("config apply {}/shared.toml", folder.display()));
    assert_eq!(again["version"], 2, "the secret has survived the export");
    text
}

fn reloads_only_the_machine(three: &Three) {
    let (node, own) = (three.node(2), read_file(three, 2));
    let reload = |text: String| {
        std::fs::write(file_of(three, 2), text).expect("the node's file");
        "config reload"
    };
    refused(node, reload(own.clone() + &trunk("local", 5002, "x")), "config apply");
    let reloaded = node.ctl(reload(own.replace("drain-time = \"2s\"", "drain-time = \"3s\"")));
    assert!(reloaded["changes"].to_string().contains("drain-time"), "{reloaded}");
    assert!(has_trunk(node, "acme") && !has_trunk(node, "local"));
}

/// Makes version 3, with a secret in a file of each node, and returns its text.
fn is_refused_by_one_node(three: &Three, before: &str) -> String {
    let text = before.to_owned() + &trunk("beta", 5003, "${file:beta.secret}");
    let give = |number| {
        std::fs::write(file_of(three, number).with_file_name("beta.secret"), "x")
            .expect("a secret");
    };
    give(1);
    give(2);
    // A node that a stalled machine has had declared down would not be asked.
    let command = apply(three, &text);
    let plan = command.replace("apply", "plan").replace(" -m test", "");
    let reply = wait_for("node 3 to refuse", LONG, || {
        let (is_done, reply, _) = answer(three.node(1), &plan);
        (!is_done).then_some(reply)
    });
    let refusing = reply["nodes"].as_array().expect("verdicts").iter();
    let refusing: Vec<_> = refusing.filter(|node| node["state"] == "refused").collect();
    assert!(refusing.len() == 1 && refusing[0]["node"] == "n3", "{reply}");
    let problem = &refusing[0]["problems"][0];
    assert_eq!(problem["document"], "shared");
    assert_eq!(problem["line"], text.lines().count(), "the line in the operator's file");
    refused(three.node(3), &command, "beta.secret");
    assert!((1..=3).all(|number| runs(three.node(number)) == Some(2)));

    give(3);
    let is_banned = || three.node(1).ctl("bans list").to_string().contains("198.51.100.9");
    assert!(is_banned(), "the list has come with version 2");
    three.node(1).ctl("bans remove 198.51.100.9");
    assert_eq!(change(three, &format!("{command} --confirm-within 1h"))["version"], 3);
    assert!(!is_banned(), "a version does not bring back a ban that was lifted");
    let other = apply(three, &(text.clone() + &trunk("early", 5004, "x")));
    refused(three.any(), &other, "waits for its confirmation");
    answer(three.any(), "config confirm");
    wait_for("the confirmation", LONG, || {
        (three.any().ctl("config versions")["versions"][0]["confirm_by_ms"] == 0).then_some(())
    });
    text
}

/// Makes three versions, or more if a stall repeats a command. The last has the document of version 2.
fn takes_an_unconfirmed_change_back(three: &mut Three, before: &str, load: &Load) {
    let command = apply(three, &(before.to_owned() + &trunk("wrong", 5005, "x")));
    let wrong = version(&change(three, &format!("{command} --confirm-within 3s")));
    let leader = three.leader(1);
    load.mark();
    three.kill(leader);
    wait_all_run(three, wrong + 1);
    assert!(!has_trunk(three.any(), "wrong") && has_trunk(three.any(), "beta"));
    refused(three.any(), "config confirm", "rolled back");
    load.heard_again();

    assert_eq!(change(three, "config rollback 2")["version"], wrong + 2);
    assert!(!has_trunk(three.any(), "beta") && has_trunk(three.any(), "acme"));
    three.restart(leader);
    wait_all_run(three, wrong + 2);
    load.heard_again();
}

/// `text` needs a secret. After a crash the tables may lack the last commit, so two versions need it.
fn starts_without_a_majority(three: &mut Three, text: &str) {
    let last = version(&change(three, "config rollback 3")) + 1;
    let command = apply(three, &(text.to_owned() + &trunk("last", 5006, "x")));
    assert_eq!(change(three, &command)["version"], last);
    let folder = three.dir.path().join("n1");
    let copies = folder.join("raft/configuration");
    wait_for("the copy of the last version alone", LONG, || {
        let count = std::fs::read_dir(&copies).ok()?.count();
        (count == 1 && copies.join(last.to_string()).exists()).then_some(())
    });
    let nonsense = read_file(three, 1) + "\n[[trunk]]\nname = 7\n";
    (1..=3).for_each(|number| three.kill(number));
    std::fs::remove_file(folder.join("beta.secret")).expect("the secret");

    let node = Node::start(&three.ns(1), three.dir.path(), "n1", &nonsense);
    wait_for("the alarm about the secret", LONG, || {
        let alarms = node.ctl("status")["alarms"].to_string();
        (alarms.contains("takes no calls") && alarms.contains("beta.secret")).then_some(())
    });
    assert!(three.probe(1, "/readyz").contains("no configuration"));
    assert!(!has_trunk(&node, "outside"), "the file seeds only the first version");
    drop(node);

    std::fs::write(folder.join("beta.secret"), "x").expect("the secret");
    let node = Node::start(&three.ns(1), three.dir.path(), "n1", &nonsense);
    assert_eq!(runs(&node), Some(last));
    assert!(has_trunk(&node, "last"));
    let out = node.run_ctl("config rollback 2");
    assert_eq!(out.status.code(), Some(3));
    assert!(String::from_utf8_lossy(&out.stderr).contains("no majority"));
}
