//! Users of a cluster: added at one node, they may register at all, also after a restart of every node.

use nix::sys::signal::Signal;
use sbc_sip::digest::Algorithm;
use sbc_tests::node::Node;
use sbc_tests::{can_make_namespaces, wait_for};
use serde_json::Value;

use crate::shared::{LONG, PHONES, Shared};

/// A user as a node lists it.
fn listed(node: &Node, name: &str) -> Option<Value> {
    let reply = node.try_ctl(&format!("users list {name}"))?;
    reply["users"].as_array()?.first().cloned()
}

fn everywhere(shared: &Shared, what: &str, holds: impl Fn(&Node) -> bool) {
    wait_for(what, LONG, || shared.nodes.iter().all(&holds).then_some(()));
}

#[test]
fn users_and_their_settings_are_shared_and_survive_a_restart_of_all_nodes() {
    if !can_make_namespaces("users of a cluster") {
        return;
    }
    let ha1 = Algorithm::Md5.ha1("alice", "example.com", "secret");
    let phones = PHONES
        .replace("auth = false\n", "")
        .replace("name = \"alice\"\n", &format!("name = \"alice\"\nha1-md5 = \"{ha1}\"\n"));
    let mut shared = Shared::new(&phones);
    let table = shared.dir.path().join("users.csv");
    let first =
        "Name;Password;Aliases;Forward\r\ncarol;secret;+4930123;\r\ndave;x;;\r\nerin;x;;+49555\r\n";
    let more: String = (0..600).map(|n| format!("u{n};x;;\r\n")).collect();
    std::fs::write(&table, first.to_owned() + &more).expect("a table");
    let import = format!("users import {}", table.display());
    wait_for("a cluster that stores users", LONG, || shared.node(1).try_ctl(&import));
    everywhere(&shared, "all users at all nodes", |node| {
        let erin = listed(node, "erin");
        erin.is_some_and(|erin| erin["settings"]["forward"] == "+49555")
            && listed(node, "u599").is_some()
    });
    shared.node(3).ctl("users remove dave");
    shared.node(2).ctl("users set carol --forward-busy +4989777");
    wait_for("the setting in the export of another node", LONG, || {
        let export = String::from_utf8(shared.node(1).run_ctl("users export").stdout).ok()?;
        let carol = export.lines().find(|line| line.starts_with("carol,"))?;
        (carol.contains("+4989777") && export.lines().count() == 603).then_some(())
    });
    shared.node(1).ctl("users set carol --alias +4930124");
    let has_all = |node: &Node| {
        let carol = listed(node, "carol").unwrap_or_default();
        carol["settings"]["forward_busy"] == "+4989777"
            && carol["aliases"][0] == "+4930124@example.com"
            && listed(node, "dave").is_none()
    };
    everywhere(&shared, "the changes at all nodes", has_all);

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
    everywhere(&shared, "the users after the restart", has_all);
    let carol = listed(shared.node(2), "carol").expect("carol");
    assert_eq!(carol["algorithms"], serde_json::json!(["MD5"]), "with her password: {carol}");
}
