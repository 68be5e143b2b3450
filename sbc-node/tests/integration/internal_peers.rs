//! A node has calls with bots, a message centre and a queue, and all that it shows is searched for
//! their placeholders.

use std::net::{SocketAddr, TcpListener};

use sbc_console::{Role, accounts};
use sbc_kit::ports::free_local;
use sbc_kit::{eventually, http};
use sbc_record::peers::{WAITING_ROOM_TRUNK, without_addresses};
use serde_json::Value;

use crate::applications::ask;
use crate::process::browser::Browser;
use crate::process::{Node, Phone};

const PASSWORD: &str = "a-password-of-a-person";
const TOKEN: &str = "a-token-of-an-application";
const KEY: &str = "5ec2e7";

/// These routes come before those of the node's file. Nothing listens at `CLOSED`.
const ROUTES: &str = r#"[[route]]
ruri = "2"
target = "bots"
[[route]]
ruri = "3"
target = "survey"
[[route]]
ruri = "4"
target = "texts"
[[route]]
ruri = ["1", "6"]
target = "phones"
[[route]]"#;

const SECTIONS: &str = r#"
[[trunk]]
name = "survey"
bot = { url = "ws://CLOSED/survey?key=KEY" }
[[trunk]]
name = "assistant"
bot = { url = "ws://OPEN/assistant" }
[[group]]
name = "bots"
trunks = ["survey", "assistant"]
[[trunk]]
name = "texts"
smpp = { server = "CLOSED", system-id = "sbc", password = "KEY" }
[[trunk]]
name = "phones"
interface = "outside"
[registrar]
trunk = "phones"
domains = "example.com"
auth = false
[[sound]]
name = "music"
tones = "440/1000"
[[queue]]
name = "600"
agents = ["10", "11"]
music = "music"
[history]
ladders = 1.0
[control]
listen = "CONTROL"
token = "TOKEN"
[console]
listen = "CONSOLE"
accounts = "accounts"
"#;

/// A bot that takes one call, and says nothing.
fn silent_bot() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        let mut socket = tungstenite::accept(listener.accept().unwrap().0).unwrap();
        while socket.read().is_ok() {}
    });
    address
}

/// Calls a number, and returns the BYE if the call is answered.
fn call(node: &Node, pbx: &Phone, number: &str, status: &str) -> Option<String> {
    let invite = pbx.invite(node.inside, number).replace("4912345", number);
    pbx.send(node.inside, &invite);
    let response = pbx.receive(&format!("SIP/2.0 {status}"));
    if status != "200" {
        pbx.send(node.inside, &pbx.ack(&invite));
        return None;
    }
    let in_dialog = |method, cseq| {
        let request = pbx.in_dialog(method, &invite, &response, cseq);
        request.replace("z9hG4bK", &format!("z9hG4bK{number}"))
    };
    pbx.send(node.inside, &in_dialog("ACK", 1));
    Some(in_dialog("BYE", 2))
}

fn ids(reply: &Value) -> Vec<String> {
    let calls = reply["calls"].as_array().unwrap().iter();
    calls.map(|call| call["id"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn no_view_shows_the_placeholder_of_a_bot_a_centre_or_a_queue() {
    let [closed, control, console] = [free_local(), free_local(), free_local()];
    let open = silent_bot();
    let mut sections = SECTIONS.replace("KEY", KEY).replace("TOKEN", TOKEN);
    for (name, address) in
        [("CLOSED", closed), ("OPEN", open), ("CONTROL", control), ("CONSOLE", console)]
    {
        sections = sections.replace(name, &address.to_string());
    }
    let node = Node::start();
    accounts::add(&node.path("accounts"), "ada", Role::Administer, PASSWORD).unwrap();
    node.edit(|text| text.replacen("[[route]]", ROUTES, 1) + &sections);
    let pbx = Phone::at(node.pbx);
    let node = node.restarted();
    let browser = Browser::signed_in(console, PASSWORD);
    let mut views: Vec<(String, String)> = Vec::new();
    let run = |words: String| {
        let (code, text) = node.ctl_text(&words);
        assert_eq!(code, 0, "{words}");
        (words, text)
    };
    let get = |path: String| {
        let (status, body) = ask(control, TOKEN, &format!("GET {path}"), "");
        assert_eq!(status, 200, "{path}");
        (path, body.to_string())
    };
    let pages = |ids: &[String]| {
        let mut starts: Vec<String> = ids.iter().map(|id| format!("/calls/{id}")).collect();
        starts.push("/".to_owned());
        browser.all_pages(&Vec::from_iter(starts.iter().map(String::as_str)))
    };

    let calls = [("300", "5"), ("400", "4"), ("200", "200"), ("600", "200")];
    let byes = calls.map(|(number, status)| call(&node, &pbx, number, status));
    eventually("both agents to be tried", || {
        let agents = node.ctl_text("queues agents").1;
        (agents.matches("unreachable").count() == 2).then(|| assert!(!agents.contains("ago")))
    });
    eventually("the alarms", || {
        (node.ctl_text("trunks list").1.matches("failing").count() == 2).then_some(())
    });
    let live = ids(&node.ctl("calls list"));
    assert_eq!(live.len(), 2, "the bot's caller and the queue's");
    for id in &live {
        views.extend([run(format!("calls show {id}")), get(format!("/v1/calls/{id}"))]);
    }
    for words in
        ["calls list", "trunks list", "media list", "status", "alarms", "stats", "users list"]
    {
        views.extend([run(words.to_owned()), run(format!("--output json {words}"))]);
    }
    views.push(get("/v1/calls".to_owned()));
    views.extend(pages(&live));

    byes.iter().flatten().for_each(|bye| pbx.send(node.inside, bye));
    let past = eventually("the history", || {
        Some(ids(&node.ctl("calls search")))
            .filter(|ids| ids.len() >= calls.len() && live.iter().all(|id| ids.contains(id)))
    });
    for id in &past {
        views.push(run(format!("calls explain {id} --ladder --full")));
    }
    for number in ["200", "400", "600"] {
        views.push(run(format!("route explain {number} --from pbx")));
    }
    views.extend([run("calls search".to_owned()), get("/v1/history".to_owned())]);
    views.push(("metrics".to_owned(), http::get(node.metrics, "/metrics")));
    views.extend(pages(&past));
    // A packet needs an address.
    views.retain(|(name, _)| !name.ends_with("/pcap"));

    let survey = format!("ws://{closed}/survey?key=<secret>");
    for (name, text) in [
        ("trunks list", &*survey),
        ("trunks list", &format!("{closed} (down: ")),
        ("trunks list", &format!("ws://{open}/assistant (up)")),
        ("status", "in use for bots and queues"),
        ("calls list", "waiting"),
        ("calls show", &format!("ws://{open}/assistant")),
        ("calls show", "in queue 600@example.com"),
        ("users list", "(queue)"),
        ("calls explain", &format!("The bot of trunk survey ({survey}) did not take the call")),
        ("calls explain", "Connection refused"),
        ("calls explain", "takes only messages"),
        ("calls explain", "The caller gave up after it had waited"),
        ("calls explain", &format!("B ws://{open}/assistant")),
        ("route explain", "that is queue 600@example.com"),
        ("route explain", &survey),
        ("/trunks/survey", "Connection refused"),
        ("/calls/", "abandoned"),
        ("/v1/history", r#""outcome":"abandoned""#),
    ] {
        let mut named = views.iter().filter(|(own, _)| own.contains(name));
        assert!(named.any(|(_, view)| view.contains(text)), "{name} lacks {text}: {views:#?}");
    }
    for (name, view) in &views {
        let is_wrong = |line: &&str| {
            line.contains(WAITING_ROOM_TRUNK)
                || line.contains(KEY)
                || without_addresses(line) != *line
        };
        assert_eq!(view.lines().find(is_wrong), None, "{name}");
    }
    assert!(!node.ctl_text("trunks list").1.contains("example.com"), "phones have no peer");
    let (_, page) = views.iter().find(|(name, _)| name.starts_with("/trunks/survey")).unwrap();
    assert!(!page.contains("Send OPTIONS ping"));
    assert_ne!(node.ctl_text(&format!("trunks disable {WAITING_ROOM_TRUNK}")).0, 0);
}
