//! A cluster with plain files acts as one: reloads, the alarms about them, and switches of trunks.

use nix::sys::signal::Signal;
use sbc_tests::node::Node;
use sbc_tests::{can_make_namespaces, wait_for};
use serde_json::Value;

use crate::shared::{LONG, Shared};

const SPARE: &str = "[[trunk]]\nname = \"spare\"\ninterface = \"access\"\npeers = \"10.1.0.99\"\n";

fn edit(node: &Node, from: &str, to: &str) {
    let file = node.dir.join("sbc.toml");
    let text = std::fs::read_to_string(&file).expect("the configuration");
    assert!(text.contains(from), "{text}");
    std::fs::write(&file, text.replace(from, to)).expect("the configuration");
}

fn wait_alarm(node: &Node, text: &str, is_open: bool) {
    let has = || node.ctl("status")["alarms"].to_string().contains(text);
    wait_for(&format!("alarm {text}: {is_open}"), LONG, || (has() == is_open).then_some(()));
}

fn is_enabled(node: &Node) -> bool {
    let reply = node.ctl("trunks list");
    let spare = reply["trunks"].as_array().into_iter().flatten().find(|t| t["name"] == "spare");
    spare.expect("the trunk")["enabled"] == true
}

/// The nodes that a reload of the cluster has not reloaded.
fn not_reloaded(node: &Node) -> Vec<Value> {
    let out = node.run_ctl("config reload --cluster");
    let reply: Value = serde_json::from_slice(&out.stdout).expect("a reply");
    let mut nodes = reply["nodes"].as_array().expect("nodes").clone();
    assert_eq!(nodes.len(), 3, "{reply}");
    nodes.retain(|node| node["applied"] != true);
    assert_eq!(out.status.success(), nodes.is_empty(), "{reply}");
    nodes
}

fn kill_last(shared: &mut Shared) {
    let mut node = shared.nodes.pop().expect("a node");
    node.proc.signal(Signal::SIGKILL);
    node.proc.wait(LONG);
}

fn start_next(shared: &mut Shared) {
    let name = format!("n{}", shared.nodes.len() + 1);
    let config = std::fs::read_to_string(shared.dir.path().join(&name).join("sbc.toml"));
    let config = config.expect("its configuration");
    shared.nodes.push(Node::start(&shared.net.ns(&name), shared.dir.path(), &name, &config));
}

#[test]
fn reloads_and_switches_hold_on_all_nodes_or_say_where_they_do_not() {
    if !can_make_namespaces("a cluster acts as one") {
        return;
    }
    let mut shared = Shared::new(&format!("{}{SPARE}", crate::shared::PHONES));
    for node in &shared.nodes {
        edit(node, "10.1.0.99\"", "10.1.0.99\"\nmax-calls = 7");
    }
    edit(shared.node(2), "max-calls = 7", "max-cals = 7");
    let refused = wait_for("a reload that reaches all nodes", LONG, || {
        Some(not_reloaded(shared.node(1))).filter(|nodes| nodes.len() == 1)
    });
    assert_eq!(refused[0]["node"], "n2");
    wait_alarm(shared.node(2), "reload-refused", true);
    wait_alarm(shared.node(1), "configuration of node n2: differs in trunk", true);
    edit(shared.node(2), "max-cals", "max-calls");
    wait_for("a good reload", LONG, || not_reloaded(shared.node(3)).is_empty().then_some(()));
    for node in &shared.nodes {
        wait_alarm(node, "configuration", false);
    }

    kill_last(&mut shared);
    assert!(not_reloaded(shared.node(1)).iter().any(|node| node["node"] == "n3"));
    let reply = wait_for("a majority", LONG, || shared.node(1).try_ctl("trunks disable spare"));
    assert!(reply["note"].to_string().contains("Node n3"), "{reply}");
    start_next(&mut shared);
    let is_disabled = || shared.nodes.iter().all(|node| !is_enabled(node)).then_some(());
    wait_for("the switch on all nodes", LONG, is_disabled);

    kill_last(&mut shared);
    kill_last(&mut shared);
    let alone = shared.node(1).run_ctl("trunks enable spare");
    assert!(!alone.status.success() && is_enabled(shared.node(1)));
    assert!(String::from_utf8_lossy(&alone.stderr).contains("on this node only"));
}
