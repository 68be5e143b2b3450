//! Alarms about calls, and the load, on a node without history.

use std::time::Duration;

use sbc_kit::eventually;
use sbc_kit::http;
use serde_json::Value;

use crate::process::{Node, Phone};

const FAILING: &str = "calls/trunk pbx/calls-from";

fn alarm(node: &Node) -> Option<Value> {
    let reply = node.ctl("alarms");
    reply["alarms"].as_array()?.iter().find(|alarm| alarm["id"] == FAILING).cloned()
}

fn state_of_pbx(node: &Node) -> Value {
    let reply = node.ctl("trunks list");
    let pbx = reply["trunks"].as_array().unwrap().iter().find(|trunk| trunk["name"] == "pbx");
    pbx.unwrap()["state"].clone()
}

#[test]
fn failing_calls_are_an_alarm_that_outlasts_the_process() {
    let node = Node::start();
    node.ctl("trunks disable carrier");
    let caller = Phone::at(node.pbx);
    for call in 0..10 {
        caller.send(node.inside, &caller.invite(node.inside, &call.to_string()));
        node.wait_cdrs(call + 1);
    }
    // The alarm takes 10 s, which is too long for the patience and the busy loop of `eventually`.
    let raised = (0..400).find_map(|_| {
        std::thread::sleep(Duration::from_millis(250));
        alarm(&node)
    });
    let raised = raised.expect("the alarm");
    let text = raised["text"].as_str().unwrap();
    assert!(text.starts_with("trunk pbx: calls from it fail: 10 of the last 10"), "{text}");
    assert_eq!(node.ctl("status")["alarms"][0], text);
    assert_eq!(state_of_pbx(&node), "failing");
    let metrics = http::get(node.metrics, "/metrics");
    assert!(metrics.contains("sbc_named_alarms{kind=\"calls\",name=\"pbx\"} 1"), "{metrics}");

    eventually("the saved alarm", || {
        std::fs::read_to_string(node.path("alarms.json")).ok()?.contains(FAILING).then_some(())
    });
    let node = node.crashed_and_restarted();
    let carried = alarm(&node).unwrap();
    assert_eq!((&carried["began_ms"], &carried["ended_ms"]), (&raised["began_ms"], &0.into()));

    node.ctl("trunks disable pbx");
    let ended = eventually("its end", || alarm(&node).filter(|alarm| alarm["ended_ms"] != 0));
    assert_eq!(ended["began_ms"], raised["began_ms"]);
}

#[test]
fn a_switched_trunk_outlasts_the_process_and_a_ban_says_that_it_does_not() {
    let node = Node::start();
    assert!(node.ctl("trunks disable pbx")["note"].is_null());
    let note = node.ctl("bans add 203.0.113.7")["note"].to_string();
    assert!(note.contains("until the node stops"), "{note}");
    let node = node.crashed_and_restarted();
    assert_eq!(state_of_pbx(&node), "down");
    node.ctl("trunks enable pbx");
    assert_ne!(state_of_pbx(&node.crashed_and_restarted()), "down");
}

#[test]
fn a_refused_reload_is_an_alarm_until_a_good_one() {
    let node = Node::start();
    let has_alarm = || node.ctl("status")["alarms"].to_string().contains("reload-refused");
    node.edit(|text| text + "[mistake]\n");
    assert!(node.ctl_text("config reload").0 == 1 && has_alarm());
    node.edit(|text| text.replace("[mistake]\n", ""));
    assert!(node.ctl_text("config reload --cluster").0 == 0 && !has_alarm());
}

#[test]
fn a_crash_is_among_the_past_alarms_and_an_orderly_stop_is_not() {
    let crashes = |node: &Node| node.ctl("alarms").to_string().matches("after a crash").count();
    let node = Node::start();
    eventually("the file", || node.path("alarms.json").exists().then_some(()));
    let node = node.crashed_and_restarted();
    eventually("the alarm", || (crashes(&node) == 1).then_some(()));
    assert_eq!(crashes(&node.restarted()), 1);
}

#[test]
fn the_status_has_the_memory_disk_and_media_ports_of_the_node() {
    let node = Node::start();
    let load = eventually("the disks", || {
        Some(node.ctl("status")["load"].clone()).filter(|load| load["disks"][0].is_object())
    });
    assert_eq!(load["disks"][0]["contents"][0], "CDRs");
    for size in [&load["memory_bytes"], &load["cores"], &load["media_ports"][0]["pairs"]] {
        assert!(size.as_u64() > Some(0), "{load}");
    }
}
