//! No accident gives a floating address a second holder.

use std::process::Command;

use sbc_kit::command::{in_namespace, run, text, try_run};
use sbc_tests::net::ip;
use sbc_tests::node::Node;
use sbc_tests::three::{LONG, Plan, Three};
use sbc_tests::{binary, can_make_namespaces, wait_for};

/// Runs a node with the file of node 1, and returns the words with which it has refused to start.
fn refusal(three: &Three) -> String {
    let mut node = in_namespace(&three.ns(1), "timeout");
    node.arg("60").arg(binary("sbc-node")).args(["run", "--config"]);
    let out = try_run(node.arg(three.dir.path().join("n1/sbc.toml")));
    let said = text(&out);
    assert_eq!(out.status.code(), Some(1), "{said}");
    said
}

fn alarms(node: &Node) -> String {
    node.ctl("status")["alarms"].to_string()
}

#[test]
fn the_first_node_returns_empty_and_takes_no_address_of_its_former_cluster() {
    if !can_make_namespaces("the first node returns empty") {
        return;
    }
    let mut three = Three::with(Plan::default());
    assert!(refusal(&three).contains("another process uses this directory"));
    three.kill(1);
    let holder = three.survivor(1);
    let data = three.dir.path().join("n1/raft");
    std::fs::remove_dir_all(&data).expect("removed");

    // No member can call it, so only the addresses show that the cluster exists.
    three.cut(1, "to-swc");
    let said = refusal(&three);
    assert!(said.contains("answers for the floating address 10.1.0.100"), "{said}");
    assert!(said.contains("add `join` to [cluster]"), "{said}");

    let init = ["cluster", "init", "--name", "n1", "--listen", "10.3.0.11:7000", "--data"];
    run(Command::new(binary("sbcctl")).args(init).arg(&data));
    let second = three.start_with(1, "");
    wait_for("an alarm for each address", LONG, || {
        (alarms(&second).matches("is in use by").count() == 2).then_some(())
    });
    assert!(!three.has_address(1, "10.1.0.100") && !three.has_address(1, "10.2.0.100"));
    assert!(three.has_addresses(holder));
}

#[test]
fn rfc4862_5_4_a_node_waits_until_another_machine_gives_up_its_ipv6_address() {
    if !can_make_namespaces("an IPv6 address is in use") {
        return;
    }
    let three = Three::without_nodes(Plan { ipv6: true, ..Plan::default() });
    three.start(1).stop();
    let (contested, free) = (three.say("10.1.0.100"), three.say("10.2.0.100"));
    let on_stranger = format!("{contested}/128 dev to-swo");
    ip(&format!("-n {} addr add {on_stranger} nodad", three.net.ns("out")));

    let node = three.start(1);
    let alarm = format!("floating address {contested} is in use by");
    wait_for("the alarm", LONG, || alarms(&node).contains(&alarm).then_some(()));
    wait_for("the free address", LONG, || three.has_address(1, &free).then_some(()));
    assert!(!three.has_address(1, &contested));

    ip(&format!("-n {} addr del {on_stranger}", three.net.ns("out")));
    wait_for("both addresses", LONG, || three.has_addresses(1).then_some(()));
    wait_for("the end of the alarm", LONG, || (!alarms(&node).contains(&alarm)).then_some(()));

    // With `ndisc_notify`, Linux advertises its addresses whenever a device's MAC address is set.
    let out = three.net.ns("out");
    ip(&format!("netns exec {out} sysctl -qw net.ipv6.conf.to-swo.ndisc_notify=1"));
    ip(&format!("-n {out} addr add {on_stranger} nodad"));
    let alarm = format!("floating address {contested} is also claimed by 02:00:00:00:00:09");
    wait_for("the alarm of the holder", LONG, || {
        ip(&format!("-n {out} link set to-swo address 02:00:00:00:00:09"));
        alarms(&node).contains(&alarm).then_some(())
    });
    assert!(three.has_addresses(1));
}

#[test]
fn a_router_that_answers_for_every_address_stops_no_node() {
    if !can_make_namespaces("a router answers for every address") {
        return;
    }
    // Without `listen`, the node founds its cluster itself and waits for no member.
    let edit = |_: &_, config: String| config.replace("listen = \"10.3.0.11:7000\"", "");
    let three = Three::without_nodes(Plan { edit, ..Plan::default() });
    ip(&format!("-n {} route add local default dev lo table local", three.net.ns("out")));
    let _node = three.start(1);
    wait_for("both addresses", LONG, || three.has_addresses(1).then_some(()));
}
