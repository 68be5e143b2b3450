//! A change is tried on a call that another node has carried, and on emergency calls by every path.

use sbc_tests::agent::{Agent, Direction};
use sbc_tests::three::{LONG, Plan, Three};
use sbc_tests::{can_make_namespaces, wait_for};
use serde_json::Value;

use crate::versions::{answer, apply, change, read_file, refused, turned_on, wait_all_run};

#[test]
fn a_change_that_would_lose_a_past_call_is_refused_unless_the_loss_is_accepted() {
    if !can_make_namespaces("replay") {
        return;
    }
    let edit = |_: &std::path::Path, config: String| {
        turned_on(&config) + "[history]\n[admission]\nemergency = [\"112\"]\n"
    };
    let three = Three::with(Plan { edit, media_timeout_s: 300, ..Plan::default() });
    wait_all_run(&three, 1);
    let asked = three.node(three.holder() % 3 + 1);
    let at = |address: &str| address.parse().expect("an address");
    let mut caller =
        Agent::new(&three.net.ns("out"), "alice", "10.1.0.10:5060", at("10.1.0.100:5060"));
    let mut callee =
        Agent::new(&three.net.ns("in"), "bob", "10.2.0.10:5060", at("10.2.0.100:5060"));
    caller.invite("1234", at("10.1.0.10:40000"));
    callee.answer(at("10.2.0.10:40000"), Direction::Both);
    caller.answered();
    std::thread::scope(|scope| {
        scope.spawn(|| callee.gone(LONG));
        caller.bye();
    });

    let moved = read_file(&three, 1).replace("\"10.1.0.10\"", "\"10.1.0.77\"");
    let barred = "[[route]]\nruri = \"112\"\nreject = 403\n\n[[route]]";
    let command = apply(&three, &moved.replacen("[[route]]", barred, 1));
    let plan = command.replace("apply", "plan").replace(" -m test", "");
    let report = |words: &str| {
        wait_for(&format!("the call in the replay of {words}"), LONG, || {
            let out = asked.run_ctl(words);
            let reply: Value = serde_json::from_slice(&out.stdout).ok()?;
            let report = &reply["replay"];
            let is_whole = report["calls"] == 1 && report["emergency_calls"] == 4;
            is_whole.then(|| (report.clone(), out.status.success()))
        })
    };
    let (planned, _) = report(&plan);
    let refused = &planned["differences"][1];
    let text = "answered call would be refused: 10.1.0.10 is no source of trunk outside any more";
    assert_eq!(refused["text"], text, "{planned}");
    assert_eq!(
        planned["losses"][0],
        "emergency calls to 112 would be refused from trunks inside, outside"
    );
    assert_eq!(planned["losses"][1], "all answered calls from trunk outside would be refused");
    let id = refused["example_call"].as_str().expect("an id");
    let cdr = wait_for("the example", LONG, || asked.try_ctl(&format!("calls explain {id}")));
    assert_eq!([&cdr["source"], &cdr["transport"]], ["10.1.0.10:5060", "udp"]);
    let (compared, is_success) = report(&plan.replace("plan", "diff"));
    assert!(is_success && compared["losses"] == planned["losses"], "{compared}");

    let (_, is_applied) = report(&command);
    assert!(!is_applied);
    assert_eq!(change(&three, &format!("{command} --accept-losses"))["version"], 2);
    let attempts: f64 =
        three.nodes.iter().flatten().map(|node| node.sum("sbc_call_attempts")).sum();
    assert_eq!(attempts, 1.0, "no replay is counted as a call");
    guards_rollback_and_provisioning(&three);
}

/// Version 2, which is in force, refuses 112.
fn guards_rollback_and_provisioning(three: &Three) {
    let class = "[[class]]\nname = \"customers\"\ninterface = \"core\"\n\
                 [[route]]\nsource = \"customers\"\ntarget = \"outside\"\n[[route]]";
    let document = read_file(three, 1).replacen("[[route]]", class, 1);
    change(three, &apply(three, &document));
    let undone = change(three, "config rollback 2");
    assert!(undone["replay"]["losses"][0].is_string(), "{undone}");
    change(three, &apply(three, &document));
    change(three, &apply(three, &document.replace("[\"112\"]", "[\"112\", \"110\"]")));

    let node = three.any();
    let is_done = |words: &str| answer(node, words).0;
    assert!(is_done("trunks set acme class=customers peers=10.2.0.99"));
    assert!(is_done("trunks set acme max-calls=1"));
    let astray = "trunks set acme translate-in.match=^1 translate-in.replace=+1";
    refused(node, astray, "calls to 112 would be routed differently from trunk acme");
    assert!(is_done(&format!("{astray} --accept-losses")));
    let file = three.dir.path().join("numbers.csv");
    std::fs::write(&file, "number,to\n+491,acne\n+492,acme\n+493,amce\n").expect("a table");
    let import = format!("numbers import {}", file.display());
    refused(node, &import, "line 2: \"acne\"");
    refused(node, &import, "line 4: \"amce\"");
    assert!(is_done("trunks remove acme"));

    refused(node, "config rollback 2", "calls to 112 would be refused");
    change(three, "config rollback 2 --accept-losses");
}
