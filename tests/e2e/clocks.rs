//! A node whose wall clock is two hours ahead carries calls, and leads.

use std::time::Instant;

use sbc_tests::three::{LONG, Load, Plan, Three};
use sbc_tests::{can_make_namespaces, skip, wait_for};

const TEST: &str = "a wrong clock";

/// The library of `faketime`, which changes the clock of one process.
fn faketime() -> Option<String> {
    let libraries = std::fs::read_dir("/usr/lib").ok()?.flatten();
    let mut paths = libraries.map(|entry| entry.path().join("faketime/libfaketimeMT.so.1"));
    Some(paths.find(|path| path.exists())?.display().to_string())
}

fn has_clock_alarm(three: &Three, number: usize) -> bool {
    three.node(number).ctl("status")["alarms"].to_string().contains("ahead of the cluster's time")
}

#[test]
fn a_wrong_clock_is_an_alarm_and_changes_no_duration_and_no_lifetime() {
    if !can_make_namespaces(TEST) {
        return;
    }
    let Some(library) = faketime() else { return skip(TEST, "no libfaketime here") };
    let mut three = Three::without_nodes(Plan::default());
    three.variables[2] = vec![
        format!("LD_PRELOAD={library}"),
        "FAKETIME=+2h".to_owned(),
        "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
    ];
    let three = three.with_nodes();
    wait_for("the alarm", LONG, || has_clock_alarm(&three, 3).then_some(()));
    assert!(!has_clock_alarm(&three, 1));
    let offset_s = three.node(3).metric("sbc_cluster_clock_offset_seconds", "");
    assert!(offset_s.abs_diff(7_200) <= 1, "{offset_s}");

    three.node(1).order("bans add 10.1.0.61 --for 1h");
    let began = Instant::now();
    let load = Load::start(&three, 3, 10);
    three.lead(3);
    assert_ne!(three.holder(), 3, "the first node has taken the addresses");
    three.node(1).order("cluster move 1 n3");
    three.wait_carried(&[3], 3);
    load.heard_again();
    load.end(&three);

    let cdrs = three.node(3).cdrs();
    assert_eq!(cdrs.len(), 3);
    for cdr in cdrs {
        let duration_ms = cdr["duration_ms"].as_u64().expect("a duration");
        assert!((1..=began.elapsed().as_millis()).contains(&duration_ms.into()), "{cdr}");
    }
    for number in 1..=3 {
        let bans = three.node(number).ctl("bans list").to_string();
        assert!(bans.contains("10.1.0.61"), "node {number}: {bans}");
    }
}
