//! Media of calls whose node dies: the kernel of the node that takes them over has the flows in
//! advance and relays them at once.

use sbc_tests::three::{LONG, Load, Three, until_new_calls};
use sbc_tests::{can_make_namespaces, wait_for};

const CALLS: u64 = 20;
/// RTP in both directions of every call.
const FLOWS: u64 = 2 * CALLS;

/// A field of a node's status; `None` if a busy node did not answer.
fn of_status(three: &Three, node: usize, field: &str) -> Option<u64> {
    three.node(node).try_ctl("status").and_then(|s| s[field].as_u64())
}

fn until(three: &Three, node: usize, field: &str, wanted: u64) {
    wait_for(&format!("{field} of node {node} to be {wanted}"), LONG, || {
        (of_status(three, node, field) == Some(wanted)).then_some(())
    });
}

#[test]
fn media_is_in_the_kernel_of_the_survivor_before_the_node_dies() {
    if !can_make_namespaces("standby in the kernel") {
        return;
    }
    let mut three = Three::with(sbc_tests::three::Plan::default());
    let owner = three.holder();
    if !three.node(owner).has_kernel_relay() {
        return;
    }
    let load = Load::start(&three, CALLS, CALLS);
    until(&three, owner, "kernel_flows", FLOWS);
    let others: Vec<usize> = (1..=3).filter(|n| *n != owner).collect();
    let successor = wait_for("the node that would get the calls to prepare them", LONG, || {
        let prepared = |n: &usize| of_status(&three, *n, "kernel_standby_flows") == Some(FLOWS);
        others.iter().copied().find(prepared)
    });
    until(&three, successor, "kernel_flows", FLOWS);
    let third = others.iter().copied().find(|n| *n != successor).expect("three nodes");
    until(&three, third, "kernel_flows", 0);
    let relayed =
        |three: &Three, node| three.node(node).metric("sbc_media_relayed_datagrams_total", "");
    assert!(others.iter().all(|n| relayed(&three, *n) == 0), "a standby relays nothing");

    load.mark();
    three.kill(owner);
    let new_calls = until_new_calls(&three);
    let survivor = three.survivor(owner);
    assert_eq!(survivor, successor);
    three.wait_carried(&[survivor], CALLS);
    let gaps = load.heard_again();
    eprintln!(
        "audio gap {:?} (longest {:?}), new calls after {new_calls:?}",
        gaps.median, gaps.longest
    );
    wait_for("the sessions to have their flows", LONG, || {
        let promoted = three.node(survivor).metric("sbc_kernel_flow_changes_total", "promoted");
        (promoted == FLOWS).then_some(())
    });
    until(&three, survivor, "kernel_standby_flows", 0);
    // Userspace would relay a flow that is missing in the kernel: it relayed none.
    assert_eq!(relayed(&three, survivor), 0, "no packet of these calls was relayed in userspace");
    // The third node is now the standby for these calls.
    until(&three, third, "kernel_standby_flows", FLOWS);

    load.end(&three);
    for node in [survivor, third] {
        until(&three, node, "kernel_flows", 0);
    }
}
