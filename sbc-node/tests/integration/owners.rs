//! The settings and messages of a user outlast an accident with the users file, and never reach the
//! next owner of its name.

use crate::process::Node;
use crate::process::register::{add_registrar, ctl_with_input, registering};
use sbc_contract::digest::Algorithm;
use sbc_kit::{eventually, http};

const TARGET: &str = "+4915112345";

fn write_users(node: &Node, users: &[(&str, &str)]) {
    let line = |(name, password): &(&str, &str)| {
        format!("{name} example.com md5={}\n", Algorithm::Md5.ha1(name, "example.com", password))
    };
    std::fs::write(node.path("users"), users.iter().map(line).collect::<String>()).unwrap();
}

fn run(node: &Node, words: &str) -> String {
    let (code, out) = ctl_with_input(node, words, "secret\n");
    assert_eq!(code, 0, "{words}: {out}");
    out
}

fn reload_with(node: &Node, users: &[(&str, &str)]) {
    write_users(node, users);
    run(node, "config reload");
}

/// Waits until the cluster has applied all that the node has written so far.
pub(crate) fn sync(node: &Node) {
    eventually("a write", || {
        // An addition that has timed out may still be applied.
        ctl_with_input(node, "users add sync", "secret\n");
        (ctl_with_input(node, "users remove sync", "").0 == 0).then_some(())
    });
}

/// A cluster of one node, with alice and bob in its users file.
fn office() -> Node {
    let node = Node::start();
    add_registrar(&node, "[presence]\n[cluster]\ndata = \"raft\"\n");
    let users = [("alice", "a"), ("bob", "b")];
    write_users(&node, &users);
    let node = node.restarted();
    // Until the node has announced its format, users and settings go to the file.
    eventually("shared users", || {
        // A removal that the cluster has taken leaves the line of an earlier round in the file.
        write_users(&node, &users);
        let is_added = ctl_with_input(&node, "users add early", "secret\n").0 == 0;
        let is_in_file = std::fs::read_to_string(node.path("users")).unwrap().contains("early");
        ctl_with_input(&node, "users remove early", "");
        (is_added && !is_in_file).then_some(())
    });
    node
}

fn stored_messages(node: &Node) -> u64 {
    let metrics = http::get(node.metrics, "/metrics");
    let lines = metrics.lines().filter(|line| line.starts_with("sbc_kept_messages"));
    let values = lines.filter_map(|line| line.rsplit(' ').next());
    values.map(|value| value.trim_end_matches(".0").parse::<u64>().unwrap()).sum()
}

/// Gives bob a forwarding and a stored message.
fn furnish(node: &Node) {
    run(node, &format!("users set bob --forward {TARGET}"));
    assert_eq!(registering(node).message("alice", "a", "bob"), "202");
    bob_has(node, (true, 1));
}

/// Waits until bob has his forwarding or not, and this number of stored messages.
fn bob_has(node: &Node, expected: (bool, u64)) {
    eventually(&format!("bob's forwarding and messages to be {expected:?}"), || {
        let found = (run(node, "users set bob").contains(TARGET), stored_messages(node));
        (found == expected).then_some(())
    });
}

#[test]
fn a_truncated_users_file_loses_nothing_and_the_next_owner_inherits_nothing() {
    let node = office();
    furnish(&node);
    // A new password alone is not a new owner.
    reload_with(&node, &[("alice", "a"), ("bob", "c")]);
    reload_with(&node, &[("alice", "a")]);
    assert_eq!(registering(&node).register("bob", "c", 600), "401");
    reload_with(&node, &[]);
    reload_with(&node, &[("alice", "a"), ("bob", "c")]);
    bob_has(&node, (true, 1));

    reload_with(&node, &[("alice", "a")]);
    reload_with(&node, &[("alice", "a"), ("bob", "secret")]);
    bob_has(&node, (false, 0));

    // A removal by command is final, also for the same password.
    furnish(&node);
    run(&node, "users remove bob");
    run(&node, "users add bob");
    bob_has(&node, (false, 0));
    let plan = node.ctl("config diff");
    assert_eq!(plan["changes"], serde_json::json!([]), "no file removes a user of the cluster");

    run(&node, "users set bob --forward-no-answer 11 --ring-time 7");
    let off = node.ctl("users set bob --forward-no-answer off");
    assert_eq!(off["ring_s"], 0, "{off}");
    node.stop();
}

#[test]
fn a_user_who_left_while_the_node_was_stopped_comes_back_only_with_its_password() {
    let mut node = office();
    furnish(&node);
    for (password, expected) in [("b", (true, 1)), ("other", (false, 0))] {
        sync(&node);
        write_users(&node, &[("alice", "a")]);
        node = node.restarted();
        sync(&node);
        eventually("the stored message", || (stored_messages(&node) == 1).then_some(()));
        reload_with(&node, &[("alice", "a"), ("bob", password)]);
        bob_has(&node, expected);
    }
    node.stop();
}
