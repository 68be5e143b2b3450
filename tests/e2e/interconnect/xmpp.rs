//! A PJSIP phone and a slixmpp user of Prosody write to each other and watch each other.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use sbc_kit::certificates::{Authority, for_names};
use sbc_tests::net::wait_listening;
use sbc_tests::proc::Proc;
use sbc_tests::three::{LONG, Plan, Three};
use sbc_tests::{root, wait_for};
use serde_json::{Value, json};

use super::{can_run, python_peer_in, reports, wait_alarm};

const PROSODY: &str = "/usr/bin/prosody";
const JULIET: &str = "sip:juliet*chat.example@10.1.0.100";

const XMPP: &str = r#"
[[trunk]]
name = "phones"
interface = "access"

[[trunk]]
name = "chat"
trusted = true
[trunk.xmpp]
server = "10.2.0.10:5348"
tls = true
ca = "@CA@"
component = "sip.chat.example"
secret = "hush"
domains = "chat.example"

[[trunk]]
name = "stranger"
xmpp = { server = "10.2.0.10:5347", component = "other.chat.example", secret = "guess", domains = "chat.example" }

[registrar]
trunk = "phones"
domains = "10.1.0.100"

[[user]]
name = "10"
ha1-md5 = "e7b5510d1fef283ac3a05c76d1a80d02"
caller-id = "+4930555"

[presence]

[[route]]
source = "phones"
ruri-regex = '\*chat\.example$'
target = "chat"

[[route]]
source = "chat"
target = "phones"
"#;

const SERVER: &str = r#"
run_as_root = true
data_path = "@DIR@"
certificates = "@DIR@"
log = { info = "*console" }
modules_enabled = { "roster", "saslauth", "disco", "net_multiplex" }
modules_disabled = { "s2s" }
authentication = "internal_plain"
c2s_require_encryption = false
interfaces = { "10.2.0.10" }
component_interfaces = { "10.2.0.10" }
component_conflict_resolve = "kick_old"
ssl_ports = { 5348 }
ssl = { certificate = "@DIR@/server.pem", key = "@DIR@/server.key" }
VirtualHost "chat.example"
Component "sip.chat.example"
    component_secret = "hush"
Component "other.chat.example"
    component_secret = "hush"
"#;

fn with_xmpp(dir: &Path, config: String) -> String {
    let ca = dir.join("xmpp-ca.pem");
    if !ca.exists() {
        let authority = Authority::named("chat");
        authority.write(&ca);
        authority.issue(&for_names(&["10.2.0.10"])).write(dir, "server");
    }
    config.replace("peers = \"10.1.0.10\"", "peers = \"10.1.0.9\"")
        + &XMPP.replace("@CA@", &ca.to_string_lossy())
}

fn start_prosody(three: &Three) -> Proc {
    let (ns, dir) = (three.net.ns("in"), three.dir.path());
    let accounts = dir.join("chat%2eexample/accounts");
    std::fs::create_dir_all(&accounts).expect("a folder");
    let account = "return { [\"password\"] = \"nurse\"; };\n";
    std::fs::write(accounts.join("juliet.dat"), account).expect("an account");
    let file = dir.join("prosody.cfg.lua");
    std::fs::write(&file, SERVER.replace("@DIR@", &dir.to_string_lossy())).expect("a file");
    let args = ["-F", "--config", &*file.to_string_lossy()].map(str::to_owned);
    let server = Proc::start(&ns, dir, "prosody", Path::new(PROSODY), &args);
    wait_listening(&ns, 5222);
    server
}

/// A script that follows the lines of a file.
struct Person {
    script: Proc,
    orders: PathBuf,
    /// The number of its reports before the last order to anybody.
    seen: usize,
}

impl Person {
    fn start(three: &Three, ns: &str, script: &str, args: &[&str]) -> Person {
        let orders = three.dir.path().join(script).with_extension("orders");
        std::fs::write(&orders, "").expect("a file");
        let path = orders.to_string_lossy();
        let args = [args, &[&*path]].concat();
        let script = python_peer_in(&three.net.ns(ns), three.dir.path(), script, &args);
        Person { script, orders, seen: 0 }
    }

    fn order(&self, line: &str) {
        let mut file = std::fs::File::options().append(true).open(&self.orders).expect("the file");
        file.write_all(format!("{line}\n").as_bytes()).expect("an order");
    }

    /// Waits for a report with these fields, behind the last one that was waited for.
    #[track_caller]
    fn learns(&mut self, fields: &Value) -> Value {
        let wanted = fields.as_object().expect("fields");
        let fits = |report: &Value| wanted.iter().all(|(name, value)| report[name] == *value);
        let (at, report) = wait_for(&format!("{fields}"), LONG, || {
            reports(&self.script).into_iter().enumerate().skip(self.seen).find(|(_, it)| fits(it))
        });
        self.seen = at + 1;
        report
    }
}

fn wait_connected(three: &Three) -> usize {
    wait_for("a connection to Prosody", LONG, || {
        let is_connected = |node: &sbc_tests::node::Node| node.sum("sbc_xmpp_connected") == 1.0;
        Some(three.nodes.iter().position(|node| node.as_ref().is_some_and(is_connected))? + 1)
    })
}

/// Each side sends a text and changes its presence, and the other side sees both.
fn converse(phone: &mut Person, juliet: &mut Person, round: &str) {
    let text = format!("<b>Grüße</b> & 😀 {round}");
    phone.order(&format!("write {JULIET} {text}"));
    juliet.learns(&json!({ "from": "10@sip.chat.example", "body": text }));
    phone.learns(&json!({ "kind": "status", "code": 200 }));

    let escaped = text.replace('&', "&amp;").replace('<', "&lt;");
    juliet.order(&format!("<message to='10@sip.chat.example'><body>{escaped}</body></message>"));
    let sender = phone.learns(&json!({ "body": text }))["sender"].to_string();
    assert!(sender.contains(JULIET), "{sender}");

    phone.order(&format!("away Lunch {round}"));
    let status = format!("Lunch {round}");
    juliet.learns(&json!({ "from": "10@sip.chat.example", "show": "away", "status": status }));
    juliet.order(&format!("<presence><show>dnd</show><status>Work {round}</status></presence>"));
    let note = format!("Work {round}");
    phone.learns(&json!({ "subscription": "active", "online": true, "busy": true, "note": note }));
}

#[test]
fn texts_and_presence_pass_in_both_directions_and_outlast_the_death_of_a_node() {
    let modules = ["pjsua2", "slixmpp"].map(|name| root().join("target/pypi").join(name));
    if !can_run(PROSODY) || !modules.iter().all(|it| can_run(&it.to_string_lossy())) {
        return;
    }
    let mut three = Three::with(Plan { edit: with_xmpp, ..Plan::default() });
    wait_alarm(three.any(), "XMPP server chat", "10.2.0.10:5348: Connection refused");
    let _prosody = start_prosody(&three);
    wait_connected(&three);
    wait_alarm(three.any(), "XMPP server stranger", "it ends the stream with not-authorized");
    let account = ["10.2.0.10", "juliet@chat.example/desk", "nurse"];
    let mut juliet = Person::start(&three, "in", "xmpp_user.py", &account);
    let account = ["10.1.0.10", "5070", "10", "a password of the phone", "10.1.0.100", JULIET];
    let mut phone = Person::start(&three, "out", "pjsua_chat.py", &account);

    phone.learns(&json!({ "subscription": "pending", "online": false }));
    juliet.learns(&json!({ "from": "10@sip.chat.example", "type": "subscribe" }));
    juliet.order("<presence to='10@sip.chat.example' type='subscribed'/>");
    phone.learns(&json!({ "subscription": "active", "online": true }));
    juliet.order("<presence to='10@sip.chat.example' type='subscribe'/>");
    juliet.learns(&json!({ "from": "10@sip.chat.example", "type": "subscribed" }));
    converse(&mut phone, &mut juliet, "at first");

    phone.order("write sip:nobody*chat.example@10.1.0.100 hello");
    phone.learns(&json!({ "kind": "status", "code": 403 }));
    juliet.order("<message to='99@sip.chat.example'><body>hello</body></message>");
    juliet.learns(&json!({ "from": "99@sip.chat.example", "error": "recipient-unavailable" }));

    // The connection and the phone's dialogs may be on two nodes, and each of them dies once.
    for (round, victim) in
        [("again", wait_connected as fn(&Three) -> usize), ("at last", Three::holder)]
    {
        let (victim, with_addresses) = (victim(&three), three.holder());
        three.kill(victim);
        if victim == with_addresses {
            three.survivor(victim);
        }
        wait_connected(&three);
        converse(&mut phone, &mut juliet, round);
        three.restart(victim);
    }

    juliet.order("<presence to='10@sip.chat.example' type='unsubscribed'/>");
    phone.learns(&json!({ "subscription": "terminated", "reason": "rejected" }));
    juliet.order("<presence to='10@sip.chat.example' type='unsubscribe'/>");
    wait_for("the end of both subscriptions", LONG, || {
        (three.any().sum("sbc_xmpp_subscriptions") == 0.0).then_some(())
    });
}
