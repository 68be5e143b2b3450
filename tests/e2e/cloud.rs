//! Failover in a cloud that ignores ARP, with two address groups behind 1:1 NAT.

use sbc_tests::{can_make_namespaces, wait_for};

use crate::fake_cloud::{FakeCloud, GROUPS, TOKEN, configured, wait_state};
use crate::groups::GroupCalls;
use crate::three::{LONG, Three, until_new_calls};

/// A stall must not cost a node its groups: the frozen cloud would not follow them.
const PATIENT: &str = "\n[cluster]\nlease = \"10s\"\n";

#[test]
fn calls_behind_nat_survive_a_drain_and_a_kill_while_the_cloud_takes_its_time() {
    if !can_make_namespaces("cloud") {
        return;
    }
    let (mut three, cloud) =
        FakeCloud::start(Some(3), |_, text| configured(&text).replace("\n[cluster]\n", PATIENT));
    let calls = GroupCalls::start(&three, GROUPS, 1);

    // The node goes on serving, new calls too, until the cloud has moved its group.
    cloud.behaviour().is_frozen = true;
    insist(&three, "cluster drain");
    three.node(1).order("node drain");
    wait_state(&three, 1, "successor", "arriving");
    until_new_calls(&three);
    calls.heard_again();
    assert_eq!(three.holder_of(1), 1);
    cloud.behaviour().is_frozen = false;
    insist(&three, "node drain --wait --timeout 60");
    assert_eq!(three.holder_of(1), 2, "the check of node 3 has failed");
    calls.heard_again();
    insist(&three, "node drain --undo");

    assert_refusal_is_reported(&three);
    cloud.behaviour().refuses = None;
    wait_for("all checks to pass", LONG, || three.any().try_ctl("cluster check-cloud"));

    cloud.behaviour().is_frozen = true;
    three.kill(2);
    (1..=GROUPS).for_each(|group| wait_state(&three, group, "holder", "arriving"));
    cloud.behaviour().is_frozen = false;
    (1..=GROUPS).for_each(|group| wait_state(&three, group, "holder", "delivered"));
    calls.heard_again();
    let holder = three.node(three.holder_of(2));
    assert!(holder.sum("sbc_cluster_cloud_move_seconds_count") >= 1.0);
    calls.end(&three);
}

/// Gives node 1 an order until it succeeds: after a stall the cluster may have no leader.
fn insist(three: &Three, order: &str) {
    wait_for(order, LONG, || three.node(1).run_ctl(order).status.success().then_some(()));
}

/// The cloud refuses node 3, and quotes the token.
fn assert_refusal_is_reported(three: &Three) {
    let words = "status 403 no rights for";
    wait_for("the check to name the node", LONG, || {
        let check = three.node(1).run_ctl("cluster check-cloud");
        let reply: serde_json::Value = serde_json::from_slice(&check.stdout).ok()?;
        let problems = reply["nodes"].as_array()?.iter().map(|node| node["problem"].as_str());
        let problems: Vec<&str> = problems.map(Option::unwrap_or_default).collect();
        let is_named = matches!(problems[..], ["", "", problem] if problem.starts_with(words));
        (is_named && !check.status.success()).then_some(())
    });
    let alarms = wait_for("the alarm", LONG, || {
        let alarms = three.node(3).try_ctl("status")?["alarms"].to_string();
        alarms.contains(words).then_some(alarms)
    });
    let log = std::fs::read_to_string(&three.node(3).proc.log).expect("the log");
    assert!(log.contains(words) && !log.contains(TOKEN) && !alarms.contains(TOKEN), "{log}");
}
