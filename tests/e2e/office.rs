//! An office without a PBX: its phones need nothing but the SBC.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use sbc_tests::agent::{Agent, Direction};
use sbc_tests::baresip::{Baresip, Phone};
use sbc_tests::net::{Net, ip};
use sbc_tests::node::Node;
use sbc_tests::three::{Plan, Three};
use sbc_tests::{can_make_namespaces, wait_for};

const SOON: Duration = Duration::from_secs(20);

const OFFICE: &str = r#"
[node]
shards = 3
drain-time = "1s"

[admin]
socket = "@DIR@/sbc.sock"

[[interface]]
name = "office"
listen = "udp://10.1.0.1:5060"
media = { ports = "20000-20999" }

[[trunk]]
name = "phones"
interface = "office"

[registrar]
trunk = "phones"
domains = "example.com"
auth = false

[presence]

[[route]]
source = "phones"
target = "phones"
"#;

/// A baresip that registers and publishes that it is online. Its module for mailboxes subscribes in an
/// endless loop (1.0.0), so it is left out.
fn baresip(ns: &str, dir: &Path, user: &str, listen: &str, dial: Option<&str>) -> Baresip {
    let phone =
        Phone { user, listen, transport: "udp", tone_hz: 440, params: "", dial, quit_after_s: 120 };
    let account =
        format!("<sip:{user}@example.com>;outbound=\"sip:10.1.0.1\";regint=60;pubint=600");
    let modules = "module_app contact.so\nmodule_app presence.so\n";
    Baresip::start_as(ns, dir, &phone, &account, modules)
}

#[test]
fn phones_of_an_office_see_call_and_write_to_each_other() {
    if !can_make_namespaces("an office") {
        return;
    }
    let net = Net::new(&["out", "sbc"]);
    net.link("out", "10.1.0.10/24 10.1.0.11/24 10.1.0.12/24", "sbc", "10.1.0.1/24");
    let dir = tempfile::tempdir().expect("temporary directory");
    let node = Node::start(&net.ns("sbc"), dir.path(), "sbc", OFFICE);
    let out = net.ns("out");
    let sbc: SocketAddr = "10.1.0.1:5060".parse().expect("address");
    let mut carol = Agent::new(&out, "carol", "10.1.0.10:5060", sbc);
    let ok = |answer: String, status: &str| assert!(answer.contains(status), "{answer}");
    ok(carol.ask("REGISTER", "carol", "example.com", ""), "200 OK");
    let message = "Content-Type: text/plain\r\n\r\nLunch at noon?";
    ok(carol.ask("MESSAGE", "bob", "example.com", message), "202 ");
    ok(carol.ask("SUBSCRIBE", "bob", "example.com", "Event: dialog\r\nExpires: 600"), "200 OK");
    carol.notified(&["state=\"full\"", "terminated"], SOON);
    ok(carol.ask("SUBSCRIBE", "bob", "example.com", "Event: presence\r\nExpires: 600"), "200 OK");
    carol.notified(&["<basic>closed</basic>"], SOON);

    // Bob's phone gets the stored message, and publishes its presence.
    let bob = baresip(&out, dir.path(), "bob", "10.1.0.11:5060", None);
    wait_for("the phone to take the message", SOON, || {
        (node.sum("sbc_messages_delivered") >= 1.0).then_some(())
    });
    carol.notified(&["<basic>open</basic>"], SOON);
    wait_for("baresip to publish", SOON, || {
        (node.sum("sbc_presence_publications") >= 1.0).then_some(())
    });
    let mailbox = "Event: message-summary\r\nExpires: 600";
    ok(carol.ask("SUBSCRIBE", "carol", "example.com", mailbox), "200 OK");
    carol.notified(&["Messages-Waiting: no"], SOON);
    node.order("registrations waiting carol 2 1");
    carol.notified(&["Voice-Message: 2/1"], SOON);

    // Alice calls Bob: Carol's BLF follows.
    let alice = baresip(&out, dir.path(), "alice", "10.1.0.12:5060", Some("sip:bob@example.com"));
    let call = carol.notified(&["<state>confirmed</state>", "direction=\"recipient\""], SOON);
    assert!(call.contains("sip:alice@"), "{call}");
    drop(alice);
    drop(bob);
    node.stop();
}

/// Adds phones at 10.1.0.20 to the three nodes.
fn with_phones(_: &Path, config: String) -> String {
    let phones = "[[trunk]]\nname = \"phones\"\ninterface = \"access\"\n\n\
        [registrar]\ntrunk = \"phones\"\ndomains = \"example.com\"\nauth = false\n\n[presence]\n\n\
        [[route]]\nsource = \"phones\"\ntarget = \"phones\"\n\n[[route]]";
    config.replacen("[[route]]", phones, 1)
}

#[test]
fn blf_is_right_five_seconds_after_its_node_died() {
    if !can_make_namespaces("BLF after a failover") {
        return;
    }
    let mut three = Three::with(Plan { edit: with_phones, ..Plan::default() });
    let out = three.net.ns("out");
    ip(&format!("-n {out} addr add 10.1.0.20/24 dev to-swo"));
    let first = three.holder();
    let sbc: SocketAddr = "10.1.0.100:5060".parse().expect("address");
    let phone = |name, port| Agent::new(&out, name, &format!("10.1.0.20:{port}"), sbc);
    let [mut alice, mut bob, mut carol, mut dave, mut erin] =
        [("alice", 5081), ("bob", 5082), ("carol", 5083), ("dave", 5084), ("erin", 5085)]
            .map(|(name, port)| phone(name, port));
    for (phone, user) in [(&mut bob, "bob"), (&mut dave, "dave")] {
        let answer = phone.ask("REGISTER", user, "example.com", "");
        assert!(answer.contains("200 OK"), "{answer}");
    }
    for user in ["bob", "dave"] {
        let answer = carol.ask("SUBSCRIBE", user, "example.com", "Event: dialog\r\nExpires: 600");
        assert!(answer.contains("200 OK"), "{answer}");
        carol.notified(&["state=\"full\""], SOON);
    }
    // Bob talks, and Dave's phone rings. Only Bob's call survives.
    let audio = [alice.audio("10.1.0.20:41000"), bob.audio("10.1.0.20:41002")];
    alice.invite("bob", audio[0].address());
    bob.answer(audio[1].address(), Direction::Both);
    alice.answered();
    carol.notified(&["sip:bob@", "<state>confirmed</state>"], SOON);
    erin.invite("dave", erin.audio("10.1.0.20:41004").address());
    dave.ring();
    carol.notified(&["sip:dave@", "<state>early</state>"], SOON);
    wait_for("every node to know the subscriptions", SOON, || {
        let knows = |node: &Node| node.sum("sbc_cluster_items") >= 2.0;
        three.nodes.iter().flatten().all(knows).then_some(())
    });
    three.node(first).wait_committed();

    let died = Instant::now();
    three.kill(first);
    let limit = Duration::from_secs(5);
    let mut left = vec!["sip:bob@", "sip:dave@"];
    while !left.is_empty() {
        let rest = limit.saturating_sub(died.elapsed());
        let notify = carol.notified(&["state=\"full\""], rest);
        let bob = notify.contains("entity=\"sip:bob@");
        let right = match bob {
            true => notify.contains("<state>confirmed</state>"),
            false => !notify.contains("<state>early</state>"),
        };
        if right {
            left.retain(|user| !notify.contains(&format!("entity=\"{user}")));
        }
    }
    // The new node goes on sending notifications.
    alice.bye();
    bob.gone(SOON);
    carol.notified(&["sip:bob@", "<state>terminated</state>"], SOON);
}
