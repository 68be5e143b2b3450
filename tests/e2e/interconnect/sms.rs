//! SMS through `tests/peers/message_centre.py`, which sends each text back, and through Jasmin in front of it.

use std::path::Path;

use sbc_kit::certificates::{Authority, for_names};
use sbc_kit::command::in_namespace;
use sbc_kit::message::{header, status};
use sbc_tests::bed::{Bed, V4};
use sbc_tests::proc::Proc;
use sbc_tests::three::{LONG, Plan, Three};
use sbc_tests::wait_for;
use serde_json::{Value, json};

use super::peer::{Peer, body};
use super::rabbitmq::{RABBITMQ, start_broker};
use super::{one_node, python_peer, python_peer_in, reports, wait_alarm};

const SMS: &str = r#"
[[trunk]]
name = "phones"
interface = "access"

[[trunk]]
name = "sms"
smpp = { server = "10.2.0.10:2775", system-id = "sbc", password = "secret" }

[[trunk]]
name = "stranger"
smpp = { server = "10.2.0.10:3550", tls = true, ca = "@CA@", system-id = "sbc", password = "guess" }

[registrar]
trunk = "phones"
domains = "10.1.0.100"
auth = false

[presence]

[[route]]
source = "phones"
methods = "MESSAGE"
target = "sms"

[[route]]
source = "sms"
target = "phones"
"#;

fn with_sms(dir: &Path, config: String) -> String {
    let ca = dir.join("smpp-ca.pem");
    if !ca.exists() {
        let authority = Authority::named("centres");
        authority.write(&ca);
        authority.issue(&for_names(&["10.2.0.10"])).write(dir, "centre");
    }
    config.replace("peers = \"10.1.0.10\"", "peers = \"10.1.0.9\"")
        + &SMS.replace("@CA@", &ca.to_string_lossy())
}

fn register(phone: &mut Peer) {
    phone.address(phone.user);
    let register = phone.request("REGISTER").end();
    let register = register.replacen(&format!("sip:{}@", phone.user), "sip:", 1);
    assert_eq!(status(&phone.ask(&register)), Some(200));
}

fn write(phone: &mut Peer, to: &str, text: &str) -> Option<u16> {
    phone.address(to);
    let message = phone.request("MESSAGE").header("Content-Type", "text/plain").body(text);
    status(&phone.ask(&message))
}

/// The number of the sender and the text of the next message.
fn read(phone: &mut Peer) -> (String, String) {
    let message = phone.accept("MESSAGE", "");
    let from = header(&message, "From").split([':', '@']).nth(1).expect("a sender");
    (from.to_owned(), body(&message).to_owned())
}

#[test]
fn texts_pass_in_both_directions_and_another_node_takes_the_bind_over() {
    if !super::can_run(&sbc_tests::root().join("target/pypi/smpp").to_string_lossy()) {
        return;
    }
    let mut three = Three::with(Plan { edit: with_sms, ..Plan::default() });
    // A phone sends from one port and takes its messages at another, so that neither hides the other.
    let mut sender = Peer::outside(&three, 5070);
    let mut phone = Peer::outside(&three, 5072);
    let long = "Grüße für 5 € {sofort}! ".repeat(15);
    assert_eq!(write(&mut sender, "+491510001", &long), Some(202));
    assert_eq!(write(&mut sender, "nobody", "hello"), Some(484));
    wait_alarm(three.any(), "message centre sms", "10.2.0.10:2775: Connection refused");

    // The message has waited for the centre, and its echo waits for the phone.
    let [pem, key] = ["pem", "key"].map(|it| format!("{}/centre.{it}", three.dir.path().display()));
    let centre =
        python_peer(&three, "message_centre.py", &["10.2.0.10", "2775", "3550", &pem, &key]);
    let received = |three: &Three| -> u64 {
        let nodes = three.nodes.iter().flatten();
        nodes.map(|node| node.metric("sbc_sms_messages", "result=\"received\"")).sum()
    };
    wait_for("the stored echo", LONG, || (received(&three) == 1).then_some(()));
    register(&mut phone);
    assert_eq!(read(&mut phone), ("+491510001".to_owned(), long.clone()));
    for (to, text) in [("+49151404", "unreachable"), ("+49151000", "refused")] {
        assert_eq!(write(&mut sender, to, text), Some(202));
        assert_eq!(read(&mut phone), (to.to_owned(), format!("Not delivered: {text}")));
    }
    wait_alarm(three.any(), "message centre stranger", "refuses the bind with EsmeRinvpaswd");

    let binds = || {
        Vec::from_iter(
            reports(&centre).iter().filter_map(|it| it["bind"].as_str().map(str::to_owned)),
        )
    };
    let [bound] = &binds()[..] else { panic!("{}", centre.output()) };
    let holder =
        (1..=3).find(|node| *bound == format!("10.2.0.1{node}")).unwrap_or_else(|| three.holder());
    wait_for("no message under way", LONG, || {
        (three.any().sum("sbc_sms_waiting") == 0.0).then_some(())
    });
    let has_addresses = holder == three.holder();
    three.kill(holder);
    if has_addresses {
        three.survivor(holder);
    }
    let cyrillic = "Привет 😀 ".repeat(12);
    assert_eq!(write(&mut sender, "+491510002", &cyrillic), Some(202));
    assert_eq!(read(&mut phone), ("+491510002".to_owned(), cyrillic.clone()));
    assert_eq!(binds().len(), 2);
    let texts: Vec<Value> =
        reports(&centre).into_iter().filter(|it| it["bind"].is_null()).collect();
    let submitted = [
        json!({ "to": "491510001", "text": long, "parts": 3, "ucs2": false }),
        json!({ "to": "49151404", "text": "unreachable", "parts": 1, "ucs2": false }),
        json!({ "to": "491510002", "text": cyrillic, "parts": 2, "ucs2": true }),
    ];
    assert_eq!(texts, submitted);
}

#[test]
fn jasmin_carries_texts_and_receipts_on_separate_binds() {
    let root = sbc_tests::root();
    let python = root.join("target/jasmin/bin/python");
    let redis = Path::new("/usr/bin/redis-server");
    let tools = [python.clone(), root.join("target/pypi/smpp"), redis.into(), RABBITMQ.into()];
    if !tools.iter().all(|tool| super::can_run(&tool.to_string_lossy())) {
        return;
    }
    let bed = Bed::prepared(V4, "udp", |_, config| {
        let keys = r#""secret", bind = "separate", receipts = "all", validity = "1h""#;
        config.replace("10.1.0.10", "10.1.0.9") + &one_node::SMS.replace("\"secret\"", keys)
    });
    let (ns, dir) = (bed.net.ns("in"), bed.dir.path());
    std::fs::write(dir.join("rabbitmq.conf"), "log.console = true\n").expect("rabbitmq.conf");
    let _redis = Proc::start(&ns, dir, "redis", redis, &["--save".to_owned(), String::new()]);
    let _broker = start_broker(&ns, dir);
    Authority::named("centres").issue(&for_names(&["10.2.0.10"])).write(dir, "centre");
    let [pem, key] = ["pem", "key"].map(|kind| format!("{}/centre.{kind}", dir.display()));
    let carrier =
        python_peer_in(&ns, dir, "message_centre.py", &["127.0.0.1", "2776", "3550", &pem, &key]);
    let mut command = in_namespace(&ns, &python);
    command.arg("-u").arg(root.join("tests/peers/jasmin_centre.py")).arg(dir);
    let jasmin = Proc::spawn(command.args(["127.0.0.1", "2776"]), dir, "jasmin");
    jasmin.wait_output("ready", LONG);
    wait_for("both binds", LONG, || (bed.node().sum("sbc_sms_bound") == 1.0).then_some(()));

    let mut sender = one_node::outside(&bed, 5070);
    let mut phone = one_node::outside(&bed, 5072);
    register(&mut phone);
    let text = "Grüße an info@example.com, 5 €";
    assert_eq!(write(&mut sender, "+491510001", text), Some(202));
    let mut bodies = [(); 2].map(|()| read(&mut phone).1);
    bodies.sort();
    assert_eq!(bodies, [format!("Delivered: {text}"), text.to_owned()]);
    assert_eq!(write(&mut sender, "+49151404", "unreachable"), Some(202));
    assert_eq!(read(&mut phone), ("+49151404".to_owned(), "Not delivered: unreachable".to_owned()));
    let long = "Привет 😀 ".repeat(12);
    assert_eq!(write(&mut sender, "+491510002", &long), Some(202));
    assert_eq!(read(&mut phone), ("+491510002".to_owned(), long.clone()));
    let whole = json!({ "to": "491510002", "text": long, "parts": 2, "ucs2": true });
    assert!(reports(&carrier).contains(&whole), "{}", carrier.output());

    let cdrs = bed.node().wait_cdrs(7);
    let fates = ["submitted", "delivered", "undelivered", "received"]
        .map(|fate| cdrs.iter().filter(|cdr| cdr["sms"]["fate"] == fate).count());
    assert_eq!(fates, [3, 1, 1, 2]);
}
