//! Tests programs beside the SBC: the two examples, the API for live calls, and a billing system.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;

use crate::process::register::ctl_with_input;
use crate::process::{Answered, Node, Phone};
use sbc_kit::eventually;
use sbc_kit::http;
use sbc_kit::ports::free_local;
use sbc_kit::proc::Proc;
use serde_json::{Value, json};

const TOKEN: &str = "0123456789abcdef";

/// Starts an example program with a table, and waits until it answers on `port`.
fn program(node: &Node, name: &str, table: &str, port: SocketAddr, control: SocketAddr) -> Proc {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/examples/applications");
    let file = node.path(&format!("{name}.csv"));
    std::fs::write(&file, table).unwrap();
    let mut python = Command::new("python3");
    python
        .args([folder.join(format!("{name}.py")), file])
        .env("PORT", port.port().to_string())
        .env("SBC_CONTROL", format!("http://{control}"))
        .env("SBC_SECRET", TOKEN)
        .env("SBC_TOKEN", TOKEN)
        .env("PYTHONDONTWRITEBYTECODE", "1");
    let program = Proc::spawn(&mut python, &node.dir, name);
    eventually("the application", || TcpStream::connect(port).ok());
    program
}

/// A node on which an application controls the calls from the PBX. Also returns the addresses of
/// the application and of the API.
fn controlled() -> (Node, SocketAddr, SocketAddr) {
    let (application, control) = (free_local(), free_local());
    let node = Node::start();
    node.edit(|text| {
        text.replacen("target = \"carrier\"\n", "target = \"carrier\"\ncontrol = \"app\"\n", 1)
            + &format!(
                "[[application]]\nname = \"app\"\nurl = \"http://{application}/\"\nsecret = \"{TOKEN}\"\n\
                 deadline = \"10s\"\n[control]\nlisten = \"{control}\"\ntoken = \"{TOKEN}\"\n"
            )
    });
    (node.restarted(), application, control)
}

#[test]
fn a_prepaid_call_ends_with_the_credit() {
    let (node, port, control) = controlled();
    let program = program(&node, "prepaid", "caller,seconds\nalice,1\n", port, control);
    let (caller, callee) = (Phone::at(node.pbx), Phone::at(node.carrier));
    caller.call(&callee, node.inside);
    for phone in [&caller, &callee] {
        let bye = phone.receive("BYE ");
        phone.answer(&bye, 200, "OK", false);
    }
    let cdr = node.wait_cdrs(1).remove(0);
    assert_eq!(cdr["cause"], "operator");
    assert!(cdr["duration_ms"].as_u64() >= Some(900), "{cdr}");
    eventually("the new credit", || program.output().contains("alice has").then_some(()));
    let invite = caller.invite(node.inside, "2");
    caller.send(node.inside, &invite);
    caller.receive("SIP/2.0 402 No Credit");
    caller.send(node.inside, &caller.ack(&invite));
}

#[test]
fn an_unwanted_caller_is_screened_out() {
    let (node, port, control) = controlled();
    let table = "caller,action\nalice,reject\n";
    let _program = program(&node, "screening", table, port, control);
    let caller = Phone::at(node.pbx);
    let invite = caller.invite(node.inside, "1");
    caller.send(node.inside, &invite);
    caller.receive("SIP/2.0 603 Unwanted");
    caller.send(node.inside, &caller.ack(&invite));
}

/// Sends a request to the API; returns the status and the body.
pub(crate) fn ask(control: SocketAddr, token: &str, request: &str, body: &str) -> (u16, Value) {
    let stream = TcpStream::connect(control).unwrap();
    let answer = http::ask(stream, request, &[&http::bearer(token)], body).unwrap();
    (http::status(&answer), serde_json::from_str(http::body(&answer)).unwrap_or_default())
}

/// The stream of events, from the one after `last` on.
struct Events(BufReader<TcpStream>);

impl Events {
    fn after(control: SocketAddr, last: &str) -> Events {
        let mut stream = TcpStream::connect(control).unwrap();
        write!(
            stream,
            "GET /v1/events?kinds=call HTTP/1.1\r\nHost: sbc\r\nAuthorization: Bearer {TOKEN}\r\n\
             Last-Event-ID: {last}\r\n\r\n"
        )
        .unwrap();
        let mut answer = BufReader::new(stream);
        // Once the response head has arrived, the stream misses no event.
        let mut line = String::new();
        while line != "\r\n" {
            line.clear();
            assert!(answer.read_line(&mut line).unwrap() > 0, "no answer");
        }
        Events(answer)
    }

    fn next(&mut self) -> Value {
        loop {
            let mut line = String::new();
            assert!(self.0.read_line(&mut line).unwrap() > 0, "the stream has ended");
            if let Some(data) = line.strip_prefix("data: ") {
                return serde_json::from_str(data).unwrap();
            }
        }
    }
}

#[test]
fn a_reload_replaces_the_token_of_the_api() {
    const NEW: &str = "fedcba9876543210";
    let (node, _, control) = controlled();
    let statuses = || [TOKEN, NEW].map(|token| ask(control, token, "GET /v1/calls", "").0);
    assert_eq!(statuses(), [200, 401]);
    node.edit(|text| text.replace(TOKEN, NEW));
    assert_eq!(node.ctl_text("config reload").0, 0);
    assert_eq!(statuses(), [401, 200]);
}

#[test]
fn applications_follow_and_change_live_calls() {
    let (node, _, control) = controlled();
    // Without a controlling application, calls follow their route.
    node.edit(|text| text.replace("control = \"app\"\n", ""));
    assert_eq!(node.ctl_text("config reload").0, 0);
    assert_eq!(ask(control, "wrong", "GET /v1/calls", "").0, 401);
    let mut events = Events::after(control, "");
    let (caller, callee) = (Phone::at(node.pbx), Phone::at(node.carrier));
    let Answered { .. } = caller.call_with(&callee, node.inside, "1");
    // The stream first lists the calls that are up, and that may include this one.
    let answered =
        std::iter::repeat_with(|| events.next()).find(|event| event["kind"] != "call.up");
    let answered = answered.unwrap();
    assert_eq!(
        (&answered["kind"], &answered["details"]["trunk-b"]),
        (&json!("call.answered"), &json!("carrier"))
    );
    let id = answered["subject"].as_str().unwrap().to_owned();
    let (status, shown) = ask(control, TOKEN, &format!("GET /v1/calls/{id}"), "");
    assert_eq!((status, &shown["summary"]["state"]), (200, &json!("up")));

    let post = |action: &str, body: &str| {
        ask(control, TOKEN, &format!("POST /v1/calls/{id}/{action}"), body)
    };
    for (action, direction) in [("hold", "a=inactive"), ("resume", "a=sendrecv")] {
        assert_eq!(post(action, "").0, 202);
        for phone in [&caller, &callee] {
            let again = phone.receive("INVITE ");
            assert!(again.contains(direction), "{again}");
            phone.answer(&again, 200, "OK", true);
            phone.receive("ACK ");
        }
    }
    assert_eq!(post("dance", r#"{"side": "caller"}"#).0, 400);
    let (status, error) = post("play", r#"{"side": "caller", "sound": "jazz"}"#);
    assert!(status == 400 && error.to_string().contains("no [[sound]]"), "{status} {error}");
    assert_eq!(post("gather", r#"{"side": "caller", "count": 33}"#).0, 400);
    assert_eq!(post("keys", r#"{"side": "callee", "keys": "x"}"#).0, 400);
    assert_eq!(post("stop", r#"{"side": "caller"}"#).0, 202);
    assert_eq!(post("transfer", r#"{"side": "caller", "to": "a b"}"#).0, 400);
    assert_eq!(ask(control, TOKEN, "POST /v1/calls/00000000000000ff/hold", "").0, 404);

    // Another party takes the place of the callee.
    drop(events);
    assert_eq!(post("replace", r#"{"side": "callee", "to": "+4930777"}"#).0, 202);
    let target = callee.receive("INVITE sip:+4930777@");
    callee.answer(&target, 200, "OK", true);
    callee.receive("ACK ");
    let bye = callee.receive("BYE ");
    callee.answer(&bye, 200, "OK", false);
    let again = caller.receive("INVITE ");
    caller.answer(&again, 200, "OK", true);
    caller.receive("ACK ");
    // The events in between are not lost.
    let mut events = Events::after(control, answered["id"].as_str().unwrap());
    let ended = events.next();
    assert_eq!((&ended["kind"], &ended["subject"]), (&json!("call.ended"), &json!(id)));
    // An id from another node's stream is unknown here.
    let mut other = Events::after(control, "ffffffff-7");
    assert_eq!(
        (other.next()["kind"].clone(), other.next()["kind"].clone()),
        (json!("resync"), json!("call.up"))
    );

    let (_, calls) = ask(control, TOKEN, "GET /v1/calls", "");
    let next = calls["calls"][0]["id"].as_str().unwrap();
    assert_eq!(ask(control, TOKEN, &format!("POST /v1/calls/{next}/hangup"), "").0, 202);
    for phone in [&caller, &callee] {
        let bye = phone.receive("BYE ");
        phone.answer(&bye, 200, "OK", false);
    }
    assert_eq!(node.wait_cdrs(2)[1]["transfer_of"], json!(id));
}

/// Reads one request; returns its key and its body.
pub(crate) fn delivery(stream: &mut TcpStream) -> (String, Value) {
    let mut reader = BufReader::new(stream);
    let (mut key, mut length) = (String::new(), 0);
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).unwrap();
        let (name, value) = line.trim_end().split_once(": ").unwrap_or_default();
        match name.to_ascii_lowercase().as_str() {
            "idempotency-key" => value.clone_into(&mut key),
            "content-length" => length = value.parse().unwrap(),
            _ if line == "\r\n" => break,
            _ => {}
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body).unwrap();
    (key, serde_json::from_slice(&body).unwrap())
}

#[test]
fn a_billing_system_gets_each_record_once_also_after_it_was_away() {
    let address = free_local();
    let node = Node::start();
    let sink = format!("[[cdr.sink]]\nname = \"billing\"\nurl = \"http://{address}/\"\n");
    node.edit(|text| text + &sink);
    let node = node.restarted();
    let (caller, callee) = (Phone::at(node.pbx), Phone::at(node.carrier));
    let inside = node.inside;
    let refused = |call: &str| {
        let invite = caller.invite(inside, call);
        caller.send(inside, &invite);
        let incoming = callee.receive("INVITE ");
        callee.answer(&incoming, 486, "Busy Here", false);
        caller.receive("SIP/2.0 486");
        caller.send(inside, &caller.ack(&invite));
    };
    refused("1");
    eventually("the alarm", || {
        node.ctl("status").to_string().contains("cdr sink billing").then_some(())
    });
    // The node is restarted while the system is away.
    let node = node.restarted();
    let server = TcpListener::bind(address).unwrap();
    let (mut stream, _) = server.accept().unwrap();
    let first = delivery(&mut stream);
    // It fails once more.
    stream.write_all(b"HTTP/1.1 503 x\r\nContent-Length: 0\r\nConnection: close\r\n\r\n").unwrap();
    drop(stream);
    let (mut stream, _) = server.accept().unwrap();
    assert_eq!(delivery(&mut stream), first);
    stream.write_all(b"HTTP/1.1 204 x\r\nConnection: close\r\n\r\n").unwrap();
    drop(stream);
    let records = first.1.as_array().unwrap();
    assert_eq!((records.len(), &records[0]["status"]), (1, &json!(486)));
    refused("2");
    let (mut stream, _) = server.accept().unwrap();
    let second = delivery(&mut stream);
    stream.write_all(b"HTTP/1.1 200 x\r\nContent-Length: 0\r\nConnection: close\r\n\r\n").unwrap();
    assert_ne!((second.1.as_array().unwrap().len(), &second.0), (2, &first.0));
    eventually("the count", || {
        let stats = node.ctl("stats sbc_cdr_sink_records");
        let all = stats["stats"].as_array().unwrap();
        all.iter().any(|s| s["value"] == 2.0).then_some(())
    });
}

#[test]
fn the_next_carrier_by_price_gets_a_call_that_the_cheapest_one_refuses() {
    let second = free_local();
    let node = Node::start();
    std::fs::write(node.path("cheap.csv"), "prefix,price\n49,0.01\n").unwrap();
    std::fs::write(node.path("dear.csv"), "prefix,price\n49,0.02\n").unwrap();
    std::fs::write(
        node.path("policy.lua"),
        "function on_startup() sbc.count('startup') end\n\
         function on_request(req) req.vars.id = 'v1' sbc.count('request') end\n\
         function on_branch(req) req:set('X-Var', req.vars.id .. req.trunk) end\n\
         function on_reply(req) sbc.count('reply') end\n\
         function on_failure(req) sbc.count('failure' .. req.failure) end\n\
         function on_event(name) sbc.count(name) end\n\
         function on_timer() sbc.count('timer') end\n",
    )
    .unwrap();
    node.edit(|text| {
        text.replacen("target = \"carrier\"\n", "target = \"carriers\"\n", 1)
            .replacen("name = \"carrier\"\n", "name = \"carrier\"\nrates = { file = \"dear.csv\" }\n", 1)
            + &format!(
                "[[trunk]]\nname = \"second\"\ninterface = \"outside\"\npeers = \"{second}\"\nsources = \"{second}\"\n\
                 rates = {{ file = \"cheap.csv\" }}\n\
                 [[group]]\nname = \"carriers\"\ntrunks = [\"carrier\", \"second\"]\norder = \"price\"\n\
                 [script]\nfile = \"policy.lua\"\ntimer = \"100ms\"\n"
            )
    });
    let (code, out) = ctl_with_input(&node, "config reload", "");
    assert_eq!(code, 0, "{out}");
    let (_, why) = node.ctl_text("route explain 4912345 --from pbx");
    assert!(why.find("second") < why.rfind("carrier"), "{why}");
    let (caller, cheap, dear) = (Phone::at(node.pbx), Phone::at(second), Phone::at(node.carrier));
    let invite = caller.invite(node.inside, "1");
    caller.send(node.inside, &invite);
    let incoming = cheap.receive("INVITE ");
    assert!(incoming.contains("X-Var: v1second\r\n"), "{incoming}");
    cheap.answer(&incoming, 503, "Full", false);
    let incoming = dear.receive("INVITE ");
    assert!(incoming.contains("X-Var: v1carrier\r\n"), "{incoming}");
    dear.answer(&incoming, 200, "OK", true);
    let answered = caller.receive("SIP/2.0 200");
    caller.send(node.inside, &caller.in_dialog("ACK", &invite, &answered, 1));
    dear.receive("ACK ");
    caller.send(node.inside, &caller.in_dialog("BYE", &invite, &answered, 2));
    let bye = dear.receive("BYE ");
    dear.answer(&bye, 200, "OK", false);
    caller.receive("SIP/2.0 200");
    for name in ["startup", "request", "reply", "failure503", "answered", "ended", "timer"] {
        eventually(name, || {
            let stats = node.ctl("stats sbc_script_counters").to_string();
            stats.contains(&format!("name=\\\"{name}\\\"")).then_some(())
        });
    }
}
