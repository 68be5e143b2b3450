//! A rolling update during audio calls, to a release that reads a later format of the cluster's
//! log. The later release is this one with `SBC_TEST_FORMAT`, which makes it read one more
//! format (debug builds only).

use sbc_tests::three::{LONG, Load, Plan, Three, until_new_calls};
use sbc_tests::{can_make_namespaces, wait_for};

use crate::versions::{apply, change, file_of, read_file, trunk, turned_on, wait_all_run};

const CALLS: u64 = 10;

/// The format that the cluster writes, as a node reports it.
fn format(three: &Three, number: usize) -> Option<u64> {
    three.node(number).try_ctl("cluster status")?["format"].as_u64()
}

fn wait_format(three: &Three, wanted: u64) {
    for number in 1..=3 {
        wait_for(&format!("node {number} to write format {wanted}"), LONG, || {
            (format(three, number)? == wanted).then_some(())
        });
    }
}

/// Updates a node like an operator: drain, stop, and start as the later release.
fn update(three: &mut Three, load: &Load, number: usize, later: u64) {
    let carries = three.calls(number) > 0;
    let hook = three.node(number).ctl("node drain --wait --timeout 50");
    assert_eq!(hook["state"], "drained", "node {number}");
    let node = three.nodes[number - 1].take().expect("it runs");
    node.stop();
    let others: Vec<usize> = (1..=3).filter(|n| *n != number).collect();
    three.wait_carried(&others, CALLS);
    let gaps = load.heard_again();
    eprintln!(
        "node {number} updated{}: audio gap {:?}, longest {:?}",
        if carries { ", it had the calls" } else { "" },
        gaps.median,
        gaps.longest
    );
    three.variables[number - 1] = vec![format!("SBC_TEST_FORMAT={later}")];
    three.restart(number);
    load.heard_again();
    // Meanwhile, both releases accept new calls and replicate them to each other.
    until_new_calls(three);
    wait_for("the probes to be over", LONG, || {
        let sum: u64 = (1..=3).map(|n| three.calls(n)).sum();
        (sum == CALLS).then_some(())
    });
}

/// The updated cluster takes its configuration over by a reload, while the calls go on.
fn turn_versions_on(three: &Three) {
    for number in 1..=3 {
        let text = turned_on(&read_file(three, number));
        std::fs::write(file_of(three, number), text).expect("the node's file");
        three.node(number).ctl("config reload");
    }
    wait_all_run(three, 1);
    let text = read_file(three, 1) + &trunk("acme", 5001, "secret");
    assert_eq!(change(three, &apply(three, &text))["version"], 2);
}

#[test]
fn an_update_over_a_change_of_format_loses_no_call() {
    if !can_make_namespaces("update over a change of format") {
        return;
    }
    if std::env::var_os("SBC_BIN").is_some() {
        return sbc_tests::skip("update over a change of format", "SBC_BIN: needs debug builds");
    }
    let mut three = Three::with(Plan::default());
    let present = format(&three, 1).expect("status");
    let later = present + 1;
    wait_format(&three, present);
    let load = Load::start(&three, CALLS, CALLS);
    load.mark();
    let mut former = vec![1, 2, 3];
    while !former.is_empty() {
        for number in 1..=3 {
            let seen = format(&three, number).expect("status");
            assert_eq!(seen, present, "while one reads no more");
        }
        let holder = three.holder();
        let number = if former.contains(&holder) { holder } else { former[0] };
        former.retain(|n| *n != number);
        update(&mut three, &load, number, later);
    }
    wait_format(&three, later);
    turn_versions_on(&three);
    // Records written before the change of format must be usable after it: the
    // node that has the calls dies.
    let owner = three.holder();
    load.mark();
    three.kill(owner);
    let survivor = three.survivor(owner);
    three.wait_carried(&[survivor], CALLS);
    let gaps = load.heard_again();
    eprintln!(
        "owner killed after the update: audio gap {:?}, longest {:?}",
        gaps.median, gaps.longest
    );
    load.end(&three);
}
