//! Queues, ring groups and call park with real phones, a browser and a bot, and in a cluster that loses nodes.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use media_types::AudioCodec::Pcma;
use sbc_kit::command::text;
use sbc_kit::http;
use sbc_tests::baresip::{Baresip, Phone};
use sbc_tests::net::{ip, stream_in};
use sbc_tests::node::Node;
use sbc_tests::three::{Plan, Three};
use sbc_tests::{can_make_namespaces, wait_for};
use serde_json::{Value, json};

use crate::bots::server::Server;
use crate::codecs::LONG;
use crate::codecs::lines::{CALLEE_HZ, CALLER_HZ};
use crate::codecs::softphone::Softphone;
use crate::edge::{Edge, chromium, tone};
use crate::versions;

const MUSIC_HZ: u32 = 600;
const BROWSER_HZ: u32 = 2_000;
const TOKEN: &str = "a-token-for-the-supervisors-of-queues";
const SOUNDS: &str = r#"
[[sound]]
name = "music"
tones = "600/1000"

[[sound]]
name = "welcome"
tones = "300/300"
"#;

const CARRIER: &str = r#"
[[trunk]]
name = "carrier"
interface = "access"
peers = "10.1.0.10"

[[route]]
source = "carrier"
target = "phones"

[[queue]]
name = "600"
agents = ["alice", "bob"]
order = "listed"
greeting = "welcome"
music = "music"
"#;

const OFFICE: &str = r#"
[[trunk]]
name = "phones"
interface = "access"

[[trunk]]
name = "assistant"
bot = { url = "ws://10.2.0.10:8080/" }

[registrar]
trunk = "phones"
domains = "example.com"
auth = false
feature-codes = { agent-login = "45" }

[[route]]
ruri = "2"
target = "assistant"

[[route]]
ruri = ["5", "6", "7", "ann", "ben"]
target = "phones"

[[queue]]
name = "600"
agents = ["ann"]
music = "music"

[[queue]]
name = "601"
agents = ["2000"]
music = "music"

[[ring-group]]
name = "500"
members = ["ann", "ben"]

[[park]]
slots = ["701-702"]
music = "music"
"#;

fn softphone(ns: &str, address: &str, sbc: &str, tone_hz: u32) -> Softphone {
    let [own, sbc] = [address, &format!("{sbc}:5060")].map(|it| it.parse().expect("an address"));
    Softphone::new(ns, own, sbc, Pcma, tone_hz)
}

/// A caller of the carrier that waits in queue 600. Its number is its port.
fn waiting(ns: &str, port: u16, sbc: &str) -> Softphone {
    let mut caller = softphone(ns, &format!("10.1.0.10:{port}"), sbc, CALLER_HZ);
    caller.user = Some(format!("{port}@carrier.example"));
    caller.call("600");
    caller.expect(200);
    caller.handset.wait_hears(MUSIC_HZ);
    caller
}

#[test]
fn a_browser_and_baresip_take_the_callers_of_a_queue() {
    if !can_make_namespaces("agents") {
        return;
    }
    let Some(place) = chromium() else { return };
    let edge = Edge::with("masquerade", &format!("{SOUNDS}{CARRIER}"));
    let out = edge.net.ns("out");
    let mut first = waiting(&out, 5100, "10.1.0.1");
    wait_for("both agents to be paused", LONG, || {
        (states(&edge.node) == ["unreachable"; 2]).then_some(())
    });

    let tone = format!("PHONE_TONE={}", tone(edge.dir.path(), BROWSER_HZ));
    let alice = edge.browser(&place, "home", "alice", &[&tone], &["alice", "secret"]);
    alice.wait_output("registered", Duration::from_secs(90));
    first.follow_until_it_hears(BROWSER_HZ);
    alice.wait_output(&format!("hears {CALLER_HZ} Hz"), LONG);

    let mut second = waiting(&out, 5104, "10.1.0.1");
    let (listen, transport) = ("192.168.7.10:5062", "udp");
    let phone = Phone {
        user: "bob",
        listen,
        transport,
        tone_hz: CALLEE_HZ,
        params: "",
        dial: None,
        quit_after_s: 300,
    };
    let account = "<sip:bob@example.com>;outbound=\"sip:10.1.0.1\";auth_pass=secret;regint=60";
    let bob = Baresip::start_as(&edge.net.ns("home"), edge.dir.path(), &phone, account, "");
    second.follow_until_it_hears(CALLEE_HZ);
    bob.wait_hears(1, LONG);
    wait_for("both agents to talk", LONG, || (states(&edge.node) == ["talking"; 2]).then_some(()));

    for caller in [&mut first, &mut second] {
        caller.hang_up();
        caller.hung_up();
    }
    alice.wait_output("call ended", LONG);
    wait_for("both agents to be free", LONG, || (states(&edge.node) == ["idle"; 2]).then_some(()));
    edge.node.stop();
}

fn states(node: &Node) -> Vec<String> {
    let all = node.ctl("queues show 600");
    let agents = all["agents"].as_array().expect("agents").iter();
    agents.map(|agent| agent["state"].as_str().expect("a state").to_owned()).collect()
}

/// Three nodes with an office, whose phones are at 10.1.0.20.
fn cluster(failover: &'static str) -> Three {
    let edit = |_: &Path, config: String| {
        let config = versions::turned_on(&config);
        format!(
            "{config}{SOUNDS}\n[history]\n[control]\nlisten = \"127.0.0.1:8088\"\ntoken = \"{TOKEN}\"\n"
        )
    };
    let plan = Plan { routes: OFFICE, edit, failover, media_timeout_s: 5, ..Plan::default() };
    let three = Three::with(plan);
    ip(&format!("-n {} addr add 10.1.0.20/24 dev to-swo", three.net.ns("out")));
    three
}

fn colleague(three: &Three, name: &str, port: u16, sbc: &str) -> Softphone {
    let mut phone = softphone(&three.net.ns("out"), &format!("10.1.0.20:{port}"), sbc, CALLEE_HZ);
    phone.user = Some(format!("{name}@example.com"));
    phone.register();
    phone
}

fn ask(three: &Three, node: usize, request: &str, body: &Value) -> (u16, Value) {
    let stream = stream_in(&three.ns(node), "127.0.0.1:8088");
    stream.set_read_timeout(Some(LONG)).expect("a timeout");
    let response = http::ask(stream, request, &[&http::bearer(TOKEN)], &body.to_string());
    let response = response.expect("a response");
    (http::status(&response), serde_json::from_str(http::body(&response)).expect("JSON"))
}

/// Waits until a node shows these callers in a queue or a slot.
#[track_caller]
fn wait_listed(node: &Node, name: &str, wanted: &[&str]) {
    wait_for(&format!("{wanted:?} in {name}"), LONG, || {
        let all = node.ctl(&format!("queues show {name}"));
        let queue = all["queues"].get(0).or(all["slots"].get(0))?;
        let callers = queue["callers"].as_array()?.iter().map(|caller| &caller["caller"]);
        callers.eq(wanted).then_some(())
    });
}

/// An agent takes the caller with this number, and hangs up when both have heard each other.
fn serves(agent: &mut Softphone, caller: &mut Softphone, number: &str) {
    let invite = agent.invited();
    assert!(invite.contains(&format!("<sip:{number}@")), "{invite}");
    agent.answer();
    caller.follow_until_it_hears(CALLEE_HZ);
    agent.handset.change_call();
    agent.follow_until_it_hears(CALLER_HZ);
    agent.hang_up();
    caller.gone();
}

#[test]
fn callers_keep_their_places_and_slots_through_a_kill_a_drain_and_a_restart() {
    if !can_make_namespaces("queues in a cluster") {
        return;
    }
    let (mut three, sbc) = (cluster("address"), "10.1.0.100");
    let out = three.net.ns("out");
    let [mut ann, mut ben] =
        [("ann", 5080), ("ben", 5084)].map(|(name, port)| colleague(&three, name, port, sbc));

    // A call to the ring group, which Ben parks. He is silent, because a handset accepts only one RTP source.
    ben.handset.state().tone_hz = None;
    let mut parked = softphone(&out, "10.1.0.10:5120", sbc, CALLER_HZ);
    parked.call("500");
    ann.invited();
    ben.invited();
    ben.answer();
    parked.expect(200);
    ben.acknowledged();
    ann.respond("487 Request Terminated");
    ben.refer("701");
    parked.follow_until_it_hears(MUSIC_HZ);
    ben.gone();

    ann.call("%2345%23");
    ann.expect(200);
    ann.gone();
    let killed = three.holder();
    let other = three.node(killed % 3 + 1);
    wait_for("the logout", LONG, || (states(other) == ["logged-out"]).then_some(()));
    let numbers = ["5100", "5104", "5108"];
    let mut callers = [5100, 5104, 5108].map(|port| waiting(&out, port, sbc));
    let is_kept = |three: &Three, node| {
        three.wait_carried(&[node], 4);
        callers.iter().chain([&parked]).for_each(|caller| caller.handset.wait_hears(MUSIC_HZ));
        wait_listed(three.node(node), "600", &numbers);
        wait_listed(three.node(node), "701", &["phone"]);
    };
    wait_listed(other, "600", &numbers);
    assert_eq!((other.metric("sbc_queue_callers", "600"), other.sum("sbc_parked_calls")), (3, 1.0));
    three.kill(killed);
    let drained = three.survivor(killed);
    is_kept(&three, drained);
    three.restart(killed);
    three.node(drained).order("node drain --wait --timeout 30");
    let stopped = three.holder_by(killed, Some(drained));
    is_kept(&three, stopped);
    three.nodes[stopped - 1].take().expect("it runs").stop();
    let last = 6 - drained - stopped;
    is_kept(&three, last);

    let mut events = three.node(last).sbcctl_json("events queue.left --count 1");
    let events = events.stdout(Stdio::piped()).spawn().expect("sbcctl");
    assert_eq!(ask(&three, drained, "POST /v1/agents/nobody", &json!({})).0, 404);
    let (status, agent) =
        ask(&three, drained, "POST /v1/agents/ann", &json!({ "logged-in": true }));
    assert_eq!((status, &agent["name"]), (200, &json!("ann@example.com")));
    for (caller, number) in callers.iter_mut().zip(numbers) {
        serves(&mut ann, caller, number);
    }

    ann.call("701");
    ann.expect(200);
    parked.follow_until_it_hears(CALLEE_HZ);
    ann.handset.change_call();
    ann.follow_until_it_hears(CALLER_HZ);
    ann.hang_up();
    parked.gone();

    // The bot echoes its caller.
    let server = Server::start(&three.net.ns("in"), "10.2.0.10:8080");
    let mut caller = softphone(&out, "10.1.0.10:5124", sbc, CALLER_HZ);
    caller.call("601");
    caller.expect(200);
    caller.follow_until_it_hears(CALLER_HZ);
    server.next().hang_up();
    caller.gone();

    let event = events.wait_with_output().expect("an event").stdout;
    assert!(String::from_utf8_lossy(&event).contains("outcome"));
    let node = three.node(last);
    let visits = wait_for("the CDRs", LONG, || {
        let mut all: Vec<Value> = node.cdrs().iter().map(|cdr| cdr["queue"].clone()).collect();
        all.retain(|visit| visit.is_object() && visit["outcome"] != "offer");
        (all.len() == 5).then_some(all)
    });
    let outcomes: Vec<&Value> = visits.iter().map(|visit| &visit["outcome"]).collect();
    assert_eq!(outcomes, ["answered", "answered", "answered", "retrieved", "answered"]);
    assert!(visits[0]["agent"] == "ann@example.com" && visits[0]["wait_ms"].as_u64() > Some(0));
    assert_eq!(node.metric("sbc_queue_calls_total", "600"), 3);
    let (_, all) = ask(&three, drained, "GET /v1/queues?name=600", &json!({}));
    assert_eq!(all["queues"][0]["waiting"], 0, "{all}");
}

#[test]
fn callers_at_different_nodes_wait_in_one_line_also_without_floating_addresses() {
    if !can_make_namespaces("one queue") {
        return;
    }
    let mut three = cluster("reinvite");
    let out = three.net.ns("out");
    let mut ann = colleague(&three, "ann", 5080, "10.1.0.13");
    three.node(1).order("queues pause ann");
    let numbers = ["5100", "5104", "5108"];
    let mut callers = [(5100, "10.1.0.12"), (5104, "10.1.0.11"), (5108, "10.1.0.12")]
        .map(|(port, node)| waiting(&out, port, node));
    wait_listed(three.node(3), "600", &numbers);
    three.kill(1);
    callers[1].follow_until_it_hears(MUSIC_HZ);
    wait_listed(three.node(3), "600", &numbers);
    three.node(2).order("queues resume ann");
    for (caller, number) in callers.iter_mut().zip(numbers) {
        serves(&mut ann, caller, number);
    }
    wait_listed(three.node(3), "600", &[]);
    follows_new_versions(&three);
    reports_all_callers(three.node(2));
}

fn reports_all_callers(node: &Node) {
    let report = wait_for("the history to have all callers", LONG, || {
        let report = node.try_ctl("queues report")?;
        (report["queues"][0]["calls"] == 5).then_some(report)
    });
    let queue = &report["queues"][0];
    assert_eq!([&queue["answered"], &queue["closed"]], [4, 1], "{report}");
    let csv = text(&node.run_ctl("queues report --agents --csv"));
    for row in ["ann@example.com,600@example.com,3,3,0", "ben@example.com,600@example.com,1,1,0"] {
        assert!(csv.contains(row), "{csv}");
    }
}

/// A version gives a waiting caller another agent. The next one removes the queue, and ends the wait of its caller.
fn follows_new_versions(three: &Three) {
    let out = three.net.ns("out");
    three.node(2).order("queues pause ann");
    let mut ben = colleague(three, "ben", 5084, "10.1.0.12");
    let mut first = waiting(&out, 5112, "10.1.0.13");
    let folder = three.dir.path().join("export");
    three.node(2).ctl(&format!("config export {}", folder.display()));
    let exported = std::fs::read_to_string(folder.join("shared.toml")).expect("the document");
    let mut shared: toml::Table = exported.parse().expect("the shared sections");
    shared["queue"][0]["agents"] = vec!["ann", "ben"].into();
    versions::change(three, &versions::apply(three, &shared.to_string()));
    serves(&mut ben, &mut first, "5112");

    three.node(2).order("queues pause ben");
    let mut second = waiting(&out, 5116, "10.1.0.13");
    shared.remove("queue");
    versions::change(three, &versions::apply(three, &shared.to_string()));
    second.gone();
    wait_for("the CDR of the caller", LONG, || {
        three.node(3).cdrs().iter().any(|cdr| cdr["queue"]["outcome"] == "closed").then_some(())
    });
}
