//! A CPL script from its upload to its deletion with the user, on a node with and without a cluster.

use sbc_kit::http;
use sbc_kit::message::{is_final, status};
use sbc_kit::phone::Phone;
use sbc_tests::net::{Net, socket_in, stream_in};
use sbc_tests::node::Node;
use sbc_tests::three::LONG;
use sbc_tests::{can_make_namespaces, wait_for};

const TOKEN: &str = "calls-0123456789";

const CONFIG: &str = r#"
[node]
shards = 2

[admin]
socket = "@DIR@/sbc.sock"

[cdr]
file = "@DIR@/cdr.jsonl"

[control]
listen = "127.0.0.1:8088"
token = "calls-0123456789"

[[interface]]
name = "office"
listen = "udp://127.0.0.1:5060"
media = { ports = "20000-20999" }

[[trunk]]
name = "phones"
interface = "office"

[[trunk]]
name = "carrier"
interface = "office"
peers = "127.0.0.2"

[registrar]
trunk = "phones"
domains = "example.com"
users-file = "@DIR@/users"

[cpl]

[[route]]
target = "phones"
"#;

/// It rejects every call, and needs a time zone of the system for that.
fn script(reason: &str) -> String {
    format!(
        "<cpl><incoming><time-switch tzid='Europe/Berlin'>\r\n\
         <time dtstart='20200101T000000' duration='P1D' freq='daily'>\r\n\
         <reject status='busy' reason='{reason}'/></time></time-switch></incoming></cpl>"
    )
}

/// The first line of the final response to a carrier's call to bob.
fn call(carrier: &Phone, id: &str) -> String {
    let invite = format!(
        "INVITE sip:bob@example.com SIP/2.0\r\nVia: SIP/2.0/{}\r\nMax-Forwards: 70\r\n\
         From: <sip:+4989555@127.0.0.2>;tag=1\r\nTo: <sip:bob@example.com>\r\nCall-ID: {id}\r\n\
         CSeq: 1 INVITE\r\nContact: <sip:127.0.0.2>\r\nContent-Length: 0\r\n\r\n",
        carrier.via(id)
    );
    carrier.send("127.0.0.1:5060", &invite);
    let is_its = |message: &str| is_final(message) && message.contains(&format!("Call-ID: {id}\r"));
    carrier.wait("a final response", LONG, is_its).0.lines().next().expect("a line").to_owned()
}

/// Repeats a request while the node has no lease.
fn ask(node: &Node, request: &str, body: &str) -> (u16, String) {
    wait_for(request, LONG, || {
        let stream = stream_in(node.ns(), "127.0.0.1:8088");
        let reply = http::ask(stream, request, &[&http::bearer(TOKEN)], body).ok()?;
        (http::status(&reply) != 503).then(|| (http::status(&reply), http::body(&reply).to_owned()))
    })
}

fn play(more: &str) {
    let net = Net::new(&["one"]);
    let dir = tempfile::tempdir().expect("temporary directory");
    let write = |name: &str, bytes: &[u8]| {
        let path = dir.path().join(name);
        std::fs::write(&path, bytes).expect("a file");
        path.display().to_string()
    };
    std::fs::create_dir(dir.path().join("one")).expect("a folder");
    write("one/users", b"");
    let start = || Node::start(&net.ns("one"), dir.path(), "one", &format!("{CONFIG}{more}"));
    let add_bob = format!("users import {}", write("bob.csv", b"name,password\nbob,secret\n"));
    let carrier = Phone::new(socket_in(&net.ns("one"), "127.0.0.2:5060"));
    let mut node = start();
    wait_for("bob", LONG, || node.try_ctl(&add_bob));

    let utf16: Vec<u8> = script("Büro zu").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let put = format!("cpl put bob {}", write("bob.cpl", &utf16));
    wait_for("the script", LONG, || node.try_ctl(&put));
    assert_eq!(call(&carrier, "a"), "SIP/2.0 486 Büro zu");
    let (code, error) = ask(&node, "PUT /v1/users/bob/cpl", &script("x").replace("busy", "200"));
    assert!(code == 400 && error.contains("line 3: <reject>"), "{code} {error}");
    assert_eq!(ask(&node, "PUT /v1/users/nobody/cpl", &script("x")).0, 404);
    assert_eq!(ask(&node, "PUT /v1/users/bob/cpl", &script("Away")).0, 200);

    node.terminate();
    let node = start();
    assert_eq!(ask(&node, "GET /v1/users/bob/cpl", ""), (200, script("Away").replace('\r', "")));
    assert_eq!(call(&carrier, "b"), "SIP/2.0 486 Away");

    wait_for("the removal", LONG, || node.try_ctl("users remove bob"));
    wait_for("the next bob", LONG, || node.try_ctl(&add_bob));
    wait_for("the deletion", LONG, || {
        (ask(&node, "GET /v1/users/bob/cpl", "").0 == 404).then_some(())
    });
    assert_eq!(status(&call(&carrier, "c")), Some(480));
}

#[test]
fn a_script_outlasts_a_restart_and_is_deleted_with_its_user() {
    if !can_make_namespaces("CPL") {
        return;
    }
    std::thread::scope(|scope| {
        scope.spawn(|| play(""));
        play("[cluster]\ndata = \"@DIR@/raft\"\n");
    });
}
