//! Calls that a bot makes, and the CDR of a bot that misbehaves.

use std::path::Path;

use data_encoding::BASE64;
use media_types::AudioCodec::Pcma;
use sbc_kit::http;
use sbc_tests::net::stream_in;
use sbc_tests::three::{Plan, Three};
use sbc_tests::{can_make_namespaces, wait_for};
use serde_json::{Value, json};

use super::server::Server;
use super::{SERVER, wait_echo};
use crate::codecs::LONG;
use crate::codecs::lines::CALLEE_HZ;
use crate::codecs::softphone::Softphone;

const TOKEN: &str = "a-token-for-the-calls-of-bots";
const BOT: &str = r#"
[[trunk]]
name = "assistant"
max-calls = 1
bot = { url = "ws://10.2.0.10:8080/", reconnect = true }

[[trunk]]
name = "down"
bot = { url = "ws://10.2.0.10:8081/" }

[[trunk]]
name = "closed"
bot = { url = "ws://10.2.0.10:8080/closed" }

[[trunk]]
name = "by-rest"
bot = { url = "ws://10.2.0.10:8080/", account-sid = "AC11111111111111111111111111111111", secret = "the secret of a bot" }

[[route]]
source = "by-rest"
target = "customer"

[[trunk]]
name = "customer"
interface = "access"
peers = "10.1.0.10:5070"
sources = "10.1.0.10:5070"
headers = { pass = "X-Case" }

[[route]]
source = ["assistant", "closed"]
ruri = "4"
target = "customer"
"#;

/// Asks a node for a call, and returns the status and the body of its response.
fn post(three: &Three, node: usize, call: &Value) -> (u16, Value) {
    let stream = stream_in(&three.ns(node), "127.0.0.1:8088");
    stream.set_read_timeout(Some(LONG)).expect("a timeout");
    let response = http::ask(stream, "POST /v1/calls", &[&http::bearer(TOKEN)], &call.to_string());
    let response = response.expect("a response");
    (http::status(&response), serde_json::from_str(http::body(&response)).expect("JSON"))
}

/// A request with the credentials of the trunk `by-rest`.
fn ask_as_bot(three: &Three, node: usize, request: &str, form: &str) -> (u16, Value) {
    const ACCOUNT: &str = "AC11111111111111111111111111111111";
    let stream = stream_in(&three.ns(node), "127.0.0.1:8088");
    stream.set_read_timeout(Some(LONG)).expect("a timeout");
    let credentials = BASE64.encode(format!("{ACCOUNT}:the secret of a bot").as_bytes());
    let request = request.replace("/Calls", &format!("/2010-04-01/Accounts/{ACCOUNT}/Calls"));
    let response =
        http::ask(stream, &request, &[&format!("Authorization: Basic {credentials}")], form);
    let response = response.expect("a response");
    (http::status(&response), serde_json::from_str(http::body(&response)).expect("JSON"))
}

#[test]
fn a_bot_calls_by_its_routes_and_limits_outlives_its_node_and_has_its_faults_in_the_cdr() {
    if !can_make_namespaces("calls of bots") {
        return;
    }
    let edit = |_: &Path, config: String| {
        format!("{config}\n[control]\nlisten = \"127.0.0.1:8088\"\ntoken = \"{TOKEN}\"\n")
    };
    let mut three = Three::with(Plan { routes: BOT, edit, ..Plan::default() });
    let server = Server::start(&three.net.ns("in"), SERVER);
    let [own, sbc] =
        ["10.1.0.10:5070", "10.1.0.100:5060"].map(|it| it.parse().expect("an address"));
    let mut callee = Softphone::new(&three.net.ns("out"), own, sbc, Pcma, CALLEE_HZ);
    let holder = three.holder();
    let call = json!({
        "trunk": "assistant", "to": "4777", "caller": "2000",
        "headers": { "X-Case": "17" }, "parameters": { "prompt": "Be brief" },
    });

    let (status, reply) = post(&three, holder % 3 + 1, &call);
    assert_eq!(status, 503, "a node without the addresses: {reply}");

    let [second, third] = [holder % 3 + 1, (holder + 1) % 3 + 1];
    let (status, created) = ask_as_bot(&three, second, "POST /Calls.json", "To=4777&From=2000");
    assert_eq!(status, 201, "{created}");
    callee.invited();
    callee.answer();
    assert_eq!(server.next().first("start")["callSid"], created["sid"]);
    let update = format!("POST /Calls/{}.json", created["sid"].as_str().expect("a sid"));
    assert_eq!(ask_as_bot(&three, third, &update, "Status=completed").1["status"], "completed");
    callee.gone();
    assert_eq!(ask_as_bot(&three, holder, "GET /v1/calls", "").0, 401);

    // Only the first callee of a bot that refuses its WebSocket is disturbed.
    let closed = json!({ "trunk": "closed", "to": "4777", "caller": "2000" });
    assert_eq!(post(&three, holder, &closed).0, 202);
    callee.invited();
    callee.answer();
    callee.gone();
    let (status, reply) = post(&three, holder, &closed);
    assert!(status == 503 && reply.to_string().contains("HTTP 403"), "{status} {reply}");

    drop(callee);
    let mut callee = Softphone::new(&three.net.ns("out"), own, sbc, Pcma, CALLEE_HZ);
    let (status, reply) = post(&three, holder, &call);
    assert_eq!(status, 202, "{reply}");
    let invite = callee.invited();
    assert!(invite.contains("\r\nX-Case: 17\r\n") && invite.contains("<sip:2000@"), "{invite}");
    assert!(!invite.contains("127.") && !invite.contains("Be brief"), "{invite}");
    callee.answer();
    assert_eq!(server.next().first("start")["callSid"], reply["id"]);
    wait_echo(&callee, CALLEE_HZ);

    for (key, value, status, words) in [
        ("trunk", "customer", 404, "no trunk of this name has a bot"),
        ("trunk", "down", 503, "Cannot Be Reached"),
        ("caller", "", 400, "numbers of 1 to 64"),
        ("from", "10", 400, "a call takes from and to"),
        ("to", "5", 409, "is refused with 404"),
        ("to", "4778", 503, "is refused with 503"),
    ] {
        let mut call = call.clone();
        call[key] = value.into();
        let (got, reply) = post(&three, holder, &call);
        assert!(got == status && reply.to_string().contains(words), "{call}: {got} {reply}");
    }

    three.node(holder).wait_committed();
    three.kill(holder);
    let bot = server.next();
    let parameters = json!({
        "from_number": "2000", "to_number": "4777", "X-Case": "17", "prompt": "Be brief", "resumed": "true",
    });
    assert_eq!(bot.first("start")["customParameters"], parameters);
    wait_echo(&callee, 600);

    bot.send(&json!({ "event": "media", "media": { "payload": BASE64.encode(b"RIFF") } }));
    bot.send(&json!({ "event": "mark", "mark": { "name": "read" } }));
    bot.first("mark");
    drop(server);
    callee.gone();
    let survivor = three.node(three.survivor(holder));
    let record = wait_for("the CDR", LONG, || {
        survivor.cdrs().into_iter().find(|record| record["call"] == reply["id"])
    });
    assert_eq!([&record["cause"], &record["bot"]["side"]], ["bot-lost", "a"], "{record}");
    let (_, story) =
        survivor.ctl_text(&format!("calls explain {}", reply["id"].as_str().expect("an id")));
    assert!(story.contains("code 1006") && story.contains("WAV header"), "{story}");
}
