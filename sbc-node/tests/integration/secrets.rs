//! A node runs with a mark in each secret, and all that it shows is searched for them.
//!
//! The schema's own test (`sbc-config`) finds every key that holds a secret.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

use sbc_console::{Role, accounts};
use sbc_contract::digest::{Account, Algorithm, Answerer};
use sbc_kit::ports::free_local;
use sbc_kit::{eventually, http};

use crate::applications::ask;
use crate::process::browser::Browser;
use crate::process::register::{ctl_with_input, registering};
use crate::process::{Node, Phone};

pub(crate) const MARK: &str = "5ec2e7a11";
const OTHER_MARK: &str = "0dd5ecb22";
pub(crate) const PASSWORD: &str = "5ec2e7a11-of-a-person";

/// `§` is the mark. All servers are at `SERVER`, which closes each connection.
pub(crate) const SECRETS: &str = r#"
[[route]]
source = "phones"
target = "pbx"

[[trunk]]
name = "phones"
interface = "outside"

[[rule]]
direction = "out"
set = { X-Auth-Token = "§" }
add = { X-Password = "a §" }
replace = [{ header = "X-Token", match = "old-§", with = "next-§" }]

[registrar]
trunk = "phones"
domains = "example.com"
users-file = "users"
ephemeral-secrets = ["old-§", "new-§"]
push = { url = "http://u:§@SERVER/", providers = "apns", secret = "§", token = "§" }

[[user]]
name = "alice"
ha1-md5 = "MD5"
ha1-sha256 = "SHA256"

[[lookup]]
name = "web"
url = "http://SERVER/who?number={1}&key=§"
secret = "§"
token = "§"

[[lookup]]
name = "sql"
sql = "SELECT 1"
database = "postgresql://u:§@SERVER/crm"

[[lookup]]
name = "redis"
redis = "GET {1}"
server = "redis://:§@SERVER"

[[application]]
name = "ivr"
url = "http://§@SERVER/"
secret = "§"
token = "§"

[[cdr.sink]]
name = "web"
url = "http://u:§@SERVER/?key=§"
secret = "§"
token = "§"

[[cdr.sink]]
name = "sql"
database = "postgresql://u:§@SERVER/bill"
table = "cdr"

[[cdr.sink]]
name = "mysql"
database = "mysql://u:§@SERVER/bill"
table = "cdr"

[recording]
directory = "recordings"
s3 = { url = "http://u:§@SERVER", bucket = "calls", access-key = "§", secret-key = "§" }

[trace]
endpoint = "http://u:§@SERVER"
sample = 1.0

[history]
ladders = 1.0

[control]
listen = "CONTROL"
token = "§-0123456789"

[console]
listen = "CONSOLE"
accounts = "accounts"
oidc = { issuer = "https://u:§@SERVER", client-id = "sbc", client-secret = "§", view = "noc" }
"#;

/// The secrets of the trunk `pbx`.
pub(crate) const TRUNK_SECRETS: &str = r#"credentials = { realm = "r", username = "u", password = "§" }
headers = { set = { X-Api-Key = "§" } }"#;

/// The value of `response` in the credentials of a request.
fn digest_of(request: &str) -> String {
    let (_, rest) = request.split_once("response=\"").expect("credentials");
    rest.split('"').next().unwrap().to_owned()
}

/// Alice calls with her password, and the trunk asks for the node's. Returns both digests.
fn authenticated_call(node: &Node, alice: &Phone, pbx: &Phone) -> [String; 2] {
    let invite = alice.invite(node.outside, "1");
    let invite = invite
        .replace(&format!("From: <sip:alice@{}", alice.address), "From: <sip:alice@example.com");
    alice.send(node.outside, &invite);
    let challenge = alice.receive("SIP/2.0 407");
    alice.send(node.outside, &alice.ack(&invite));
    let offers = challenge.lines().filter_map(|line| line.strip_prefix("Proxy-Authenticate: "));
    let account = Account { username: "alice".into(), realm: None, password: PASSWORD.into() };
    let uri = invite.split(' ').nth(1).unwrap();
    let value = Answerer::choose(offers, &account).unwrap().authorize("INVITE", uri, b"", "cn");
    let second = format!("CSeq: 2 INVITE\r\nProxy-Authorization: {value}");
    let invite = invite.replace("CSeq: 1 INVITE", &second).replace("z9hG4bK", "z9hG4bK2");
    alice.send(node.outside, &invite);

    let demand =
        "Proxy Authentication Required\r\nProxy-Authenticate: Digest realm=\"r\", nonce=\"n\"";
    pbx.answer(&pbx.receive("INVITE "), 407, demand, false);
    let with_credentials = pbx.receive("INVITE ");
    assert!(with_credentials.contains(&format!("X-Api-Key: {MARK}")), "{with_credentials}");
    pbx.answer(&with_credentials, 200, "OK", true);
    let answered = alice.receive("SIP/2.0 200");
    alice.send(node.outside, &alice.in_dialog("ACK", &invite, &answered, 2));
    pbx.receive("ACK ");
    [digest_of(&invite), digest_of(&with_credentials)]
}

/// The events of the node, until it ends.
fn follow_events(control: SocketAddr) -> std::thread::JoinHandle<String> {
    let mut stream = TcpStream::connect(control).unwrap();
    let authorization = format!("Authorization: Bearer {MARK}-0123456789");
    write!(stream, "GET /v1/events HTTP/1.1\r\nHost: sbc\r\n{authorization}\r\n\r\n").unwrap();
    // The head of the response comes once the node records its events.
    stream.read_exact(&mut [0]).unwrap();
    std::thread::spawn(move || {
        let mut events = Vec::new();
        // The end of the node may reset the connection.
        let _ = stream.read_to_end(&mut events);
        String::from_utf8_lossy(&events).into_owned()
    })
}

#[test]
fn no_output_of_a_running_node_shows_a_secret() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let (control, console) = (free_local(), free_local());
    let ha1 =
        [Algorithm::Md5, Algorithm::Sha256].map(|own| own.ha1("alice", "example.com", PASSWORD));
    let sections = SECRETS
        .replace('§', MARK)
        .replace("SERVER", &server.local_addr().unwrap().to_string())
        .replace("CONTROL", &control.to_string())
        .replace("CONSOLE", &console.to_string())
        .replace("MD5", &ha1[0])
        .replace("SHA256", &ha1[1]);
    std::thread::spawn(move || server.incoming().for_each(drop));
    let node = Node::start();
    std::fs::write(node.path("users"), "").unwrap();
    accounts::add(&node.path("accounts"), "ada", Role::Administer, PASSWORD).unwrap();
    node.edit(|text| text.replace("max-calls = 100", &TRUNK_SECRETS.replace('§', MARK)));
    node.edit(|text| text.replace("level = \"warn\"", "level = \"debug\"") + &sections);
    let pbx = Phone::at(node.pbx);
    let mut node = node.restarted();
    let events = follow_events(control);
    let browser = Browser::signed_in(console, PASSWORD);
    let mut outputs: Vec<(String, String)> = Vec::new();
    let mut run = |command: &str| {
        for format in ["table", "json"] {
            let words = format!("--output {format} {command}");
            let (_, text) = ctl_with_input(&node, &words, &format!("{PASSWORD}\n"));
            outputs.push((words, text));
        }
    };

    let mut phone = registering(&node);
    assert_ne!(phone.register("alice", &format!("{MARK}-wrong"), 600), "200");
    assert_eq!(phone.register("alice", PASSWORD, 600), "200");
    let digests = authenticated_call(&node, &phone.phone, &pbx);
    let id = node.ctl("calls list")["calls"][0]["id"].as_str().unwrap().to_owned();
    run(&format!("calls show {id}"));
    let mut pages = browser.all_pages(&[&format!("/calls/{id}"), "/login/sso"]);
    let transfer = format!("{{\"side\": \"caller\", \"to\": \"sip:u:{MARK}@example.com\"}}");
    let token = format!("{MARK}-0123456789");
    ask(control, &token, "POST /v1/calls/00000000000000ff/transfer", &transfer);
    run("users add bob");
    run(&format!("calls hangup {id}"));
    for side in [&phone.phone, &pbx] {
        side.answer(&side.receive("BYE "), 200, "OK", false);
    }
    let explain = format!("calls explain {id} --ladder --full");
    eventually("the ladder", || node.ctl_text(&explain).1.contains("BYE").then_some(()));
    eventually("the audit log", || node.ctl_text("audit").1.contains("calls.hangup").then_some(()));
    node.edit(|text| text.replace(MARK, OTHER_MARK));
    for command in [
        &explain,
        "config show",
        "config check",
        "config diff",
        "status",
        "alarms",
        "refusals",
        "trunks list",
        "users list",
        "registrations show alice",
        "calls search",
        "config reload",
        "audit",
    ] {
        run(command);
    }
    pages.extend(browser.all_pages(&["/", &format!("/calls/{id}")]));
    outputs.extend(pages);
    outputs.push(("metrics".to_owned(), http::get(node.metrics, "/metrics")));
    outputs.push(("CDRs".to_owned(), node.wait_cdrs(1)[0].to_string()));
    node.terminate();
    outputs.push(("log".to_owned(), node.proc.output()));
    outputs.push(("events".to_owned(), events.join().unwrap()));

    // The outputs are those that could show a secret.
    for (name, text) in [
        ("--ladder", "Proxy-Authorization: Digest"),
        ("--ladder", "X-Api-Key: xxx"),
        ("config show", "client-secret"),
        ("config diff", "control token: changed"),
        ("audit", "sip:u:xxx"),
        ("/calls/", "X-Api-Key: xxx"),
        ("/configuration", "client-secret"),
        ("/alarms", "users.put"),
        ("log", "users.put"),
        ("events", "call.answered"),
    ] {
        let mut named = outputs.iter().filter(|(own, _)| own.contains(name));
        assert!(named.any(|(_, output)| output.contains(text)), "{name} lacks {text}");
    }
    let bob =
        [Algorithm::Md5, Algorithm::Sha256].map(|own| own.ha1("bob", "example.com", PASSWORD));
    let derived = ha1.iter().chain(&bob).chain(&digests).map(String::as_str);
    for secret in derived.chain([MARK, OTHER_MARK]) {
        for (name, output) in &outputs {
            let line = output.lines().find(|line| line.contains(secret));
            assert_eq!(line, None, "{name} shows a secret");
        }
    }
}
