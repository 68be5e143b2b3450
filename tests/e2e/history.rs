//! The history of a cluster outlives the node that made it.

use sbc_kit::http;
use sbc_tests::agent::{Agent, Direction};
use sbc_tests::net::stream_in;
use sbc_tests::node::Node;
use sbc_tests::three::{LONG, Plan, Three, until_new_calls};
use sbc_tests::{can_make_namespaces, wait_for};
use serde_json::Value;

const TOKEN: &str = "token-of-the-tenant";
/// Each tenant has a user without a phone.
const TENANTS: &str = r#"
[[trunk]]
name = "phones"
interface = "core"

[registrar]
trunk = "phones"
domains = ["a.example", "b.example"]
tenants = true

[[user]]
name = "100"
domain = "a.example"
aliases = "+4430111"
locked = true

[[user]]
name = "100"
domain = "b.example"
aliases = "+4440222"
locked = true

[control]
listen = "127.0.0.1:8088"
tenant-tokens = { "a.example" = "token-of-the-tenant" }

[[route]]
ruri = "+44"
target = "phones"

"#;

/// Waits until the ladder of a call has all of the `wanted` lines, in this order.
fn wait_ladder(node: &Node, call: &str, wanted: &[&str]) {
    let line = |event: &Value| {
        let text = |key: &str| event[key].as_str().unwrap_or_default();
        let way = if event["inbound"] == true { "from" } else { "to" };
        match text("note") {
            "" => format!("{} {way} {}", text("summary"), text("side")),
            note => note.to_owned(),
        }
    };
    let mut shown = Vec::new();
    wait_for(&format!("the ladder {wanted:?}"), LONG, || {
        let reply = node.try_ctl(&format!("calls explain {call} --ladder"))?;
        let lines: Vec<String> = reply["ladder"].as_array()?.iter().map(line).collect();
        if lines != shown {
            eprintln!("ladder of {call}: {lines:?}");
            shown = lines;
        }
        let mut rest = shown.iter();
        wanted.iter().all(|part| rest.any(|line| line.contains(part))).then_some(())
    });
}

/// Waits until a search finds a call; returns the reply.
fn wait_found(node: &Node, filter: &str) -> Value {
    wait_for(&format!("a call with {filter}"), LONG, || {
        let reply = node.try_ctl(&format!("calls search {filter}"))?;
        reply["calls"][0].is_object().then_some(reply)
    })
}

/// Asks a node that has not had the calls, with the token of `a.example`.
fn a_tenant_finds_only_its_own_call_on_another_node(three: &Three, asked: usize) {
    let address = |text: &str| text.parse().expect("an address");
    let [own, foreign] = [("+4430111", 5070), ("+4440222", 5071)].map(|(number, port)| {
        let (ns, at) = (three.net.ns("out"), format!("10.1.0.10:{port}"));
        let mut caller = Agent::new(&ns, "carol", &at, address("10.1.0.100:5060"));
        caller.invite(number, address("10.1.0.10:40002"));
        wait_found(three.node(asked), number)["calls"][0]["id"].clone()
    });
    let get = |path: &str| {
        let stream = stream_in(&three.ns(asked), "127.0.0.1:8088");
        http::ask(stream, &format!("GET {path}"), &[&http::bearer(TOKEN)], "").expect("a response")
    };
    let found = wait_for("the answers of all nodes", LONG, || {
        let found: Value = serde_json::from_str(http::body(&get("/v1/history"))).expect("JSON");
        found["coverage"]["missing"].as_array()?.is_empty().then_some(found)
    });
    let ids = found["calls"].as_array().expect("calls").iter().map(|call| &call["id"]);
    assert_eq!(ids.collect::<Vec<_>>(), [&own]);
    let export =
        |id: &Value| get(&format!("/v1/export/calls/{}/text", id.as_str().expect("an id")));
    assert_eq!([&own, &foreign].map(|id| http::status(&export(id))), [200, 404]);
}

#[test]
fn calls_of_a_node_that_is_gone_are_found_with_their_ladders() {
    if !can_make_namespaces("history of a cluster") {
        return;
    }
    let plan = Plan {
        routes: TENANTS,
        edit: |_, config| config + "[history]\nladders = 0.0\n",
        media_timeout_s: 300,
        ..Plan::default()
    };
    let mut three = Three::with(plan);
    let holder = three.holder();
    let holder_id = three.id(holder);
    let name = format!("n{holder}");

    // Calls to the number 9 end as busy, and another one stays up.
    until_new_calls(&three);
    let sbc = |address: &str| address.parse().expect("an address");
    let mut caller =
        Agent::new(&three.net.ns("out"), "alice", "10.1.0.10:5060", sbc("10.1.0.100:5060"));
    let mut callee =
        Agent::new(&three.net.ns("in"), "bob", "10.2.0.10:5060", sbc("10.2.0.100:5060"));
    caller.invite("1234", sbc("10.1.0.10:40000"));
    callee.answer(sbc("10.2.0.10:40000"), Direction::Both);
    caller.answered();
    let busy = wait_found(three.node(holder % 3 + 1), "9 --status 486")["calls"][0].clone();
    assert_eq!((&busy["node"], &busy["cause"]), (&name.as_str().into(), &"busy".into()));
    a_tenant_finds_only_its_own_call_on_another_node(&three, holder % 3 + 1);
    three.node(holder).wait_copied();

    three.kill(holder);
    let successor = three.survivor(holder);
    wait_for("the call to be carried on", LONG, || (three.calls(successor) > 0).then_some(()));
    let asked = three.node(successor);
    wait_for("the search to name the dead node", LONG, || {
        let missing = wait_found(asked, "9")["coverage"]["missing"].clone();
        (missing == serde_json::json!([{ "node": name, "reason": "is down" }])).then_some(())
    });
    std::thread::scope(|scope| {
        scope.spawn(|| callee.gone(LONG));
        caller.bye();
    });

    asked.order(&format!("cluster remove {holder_id}"));
    let busy = busy["id"].as_str().expect("an id");
    wait_ladder(
        asked,
        busy,
        &[
            "INVITE from A",
            "INVITE to B",
            "486 Busy Here (INVITE) from B",
            "486 Busy Here (INVITE) to A",
        ],
    );
    assert_eq!(asked.ctl(&format!("calls explain {busy}"))["status"], 486);
    // The ladder of the call that moved has the parts of both nodes.
    let moved = wait_found(asked, "1234");
    let took_over = format!("Node n{successor} took the call over from node {name}");
    let whole = [
        "INVITE (SDP) from A",
        "200 OK (INVITE, SDP) from B",
        &took_over,
        "BYE from A",
        "BYE to B",
    ];
    wait_ladder(asked, moved["calls"][0]["id"].as_str().expect("an id"), &whole);
}
