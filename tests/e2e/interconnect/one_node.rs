//! A prepaid call and an SMS through a node without a cluster. These are quick, so `make test` runs them.

use sbc_kit::certificates::{Authority, for_names};
use sbc_kit::message::{header, status};
use sbc_tests::bed::{Bed, V4};
use sbc_tests::proc::Proc;
use sbc_tests::three::LONG;
use sbc_tests::{root, wait_for};
use serde_json::json;

use super::peer::{Peer, audio, body, call};
use super::{can_run, python_peer_in, reports, with_keys};

/// The charging server knows only the name of the agent that stands before it in the other test.
pub(super) const PREPAID: &str = r#"
[prepaid.diameter]
peers = "10.2.0.10:3868"
origin-host = "agent.billing.example"
origin-realm = "billing.example"
destination-realm = "billing.example"
"#;

pub(super) const SMS: &str = r#"
[[trunk]]
name = "phones"
interface = "access"

[[trunk]]
name = "sms"
smpp = { server = "10.2.0.10:2775", system-id = "sbc", password = "secret" }

[registrar]
trunk = "phones"
domains = "203.0.113.5"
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

fn has_module(name: &str) -> bool {
    can_run(&root().join("target/pypi").join(name).to_string_lossy())
}

fn server(bed: &Bed, script: &str, args: &[&str]) -> Proc {
    python_peer_in(&bed.net.ns("in"), bed.dir.path(), script, args)
}

pub(super) fn outside(bed: &Bed, port: u16) -> Peer {
    Peer::new(&bed.net.ns("out"), &format!("10.1.0.10:{port}"), "203.0.113.5:5060")
}

#[test]
fn a_prepaid_call_ends_with_its_credit_and_the_next_one_gets_402() {
    if !has_module("diameter") {
        return;
    }
    let bed = Bed::prepared(V4, "udp", |_, config| {
        with_keys(&config, "outside", "prepaid = true\ntrusted = true") + PREPAID
    });
    let server = server(&bed, "charging.py", &["ocs", "10.2.0.10", "3868", "491=2"]);
    wait_for("the connection to the server", LONG, || {
        (!bed.node().ctl_text("status").1.contains("3868")).then_some(())
    });
    let mut caller = Peer { user: "+491", ..outside(&bed, 5060) };
    let mut callee = Peer::new(&bed.net.ns("in"), "10.2.0.10:5060", "10.2.0.1:5060");
    let (offer, answer) = (audio("10.1.0.10"), audio("10.2.0.10"));

    call((&mut caller, &offer), "1000", (&mut callee, &answer));
    assert!(caller.accept("BYE", "").contains("cause=402"));
    callee.accept("BYE", "");
    assert_eq!(bed.node().wait_cdrs(1)[0]["cause"], "no-credit");
    let last = wait_for("the last report", LONG, || {
        reports(&server).into_iter().find(|request| request["CC-Request-Type"] == 3)
    });
    assert_eq!([&last["used"], &last["left"]], [2, 0]);

    caller.invite("1000", "", &offer);
    assert_eq!(status(&caller.final_response("INVITE")), Some(402));
}

#[test]
fn a_text_reaches_the_message_centre_and_its_echo_the_phone() {
    if !has_module("smpp") {
        return;
    }
    // The trunk `outside` moves to another address, so that the phone is no peer of it.
    let bed = Bed::prepared(V4, "udp", |_, config| config.replace("10.1.0.10", "10.1.0.9") + SMS);
    let dir = bed.dir.path();
    Authority::named("centres").issue(&for_names(&["10.2.0.10"])).write(dir, "centre");
    let [pem, key] = ["pem", "key"].map(|kind| format!("{}/centre.{kind}", dir.display()));
    // The text leaves from another port, so that the wait for the 202 cannot swallow the echo.
    let mut sender = outside(&bed, 5070);
    let mut write = |to: &str, text: &str| {
        sender.address(to);
        let message = sender.request("MESSAGE").header("Content-Type", "text/plain").body(text);
        assert_eq!(status(&sender.ask(&message)), Some(202));
    };
    write("+491510002", "for a person who is then erased");
    assert!(dir.join("sbc/sms.redb").exists());
    bed.node().order("erase +491510002");
    let centre = server(&bed, "message_centre.py", &["10.2.0.10", "2775", "3550", &pem, &key]);

    let mut phone = outside(&bed, 5072);
    phone.address(phone.user);
    let register = phone.request("REGISTER").end();
    let register = register.replacen(&format!("sip:{}@", phone.user), "sip:", 1);
    assert_eq!(status(&phone.ask(&register)), Some(200));

    let text = "Grüße für 5 €";
    write("+491510001", text);

    let echo = phone.accept("MESSAGE", "");
    assert!(header(&echo, "From").contains("sip:+491510001@"), "{echo}");
    assert_eq!(body(&echo), text);
    let submitted = json!({ "to": "491510001", "text": text, "parts": 1, "ucs2": false });
    let texts = Vec::from_iter(reports(&centre).into_iter().filter(|it| it["bind"].is_null()));
    assert_eq!(texts, [submitted]);
    let cdr = &bed.node().wait_cdrs(1)[0];
    assert_eq!([&cdr["called_number"], &cdr["sms"]["fate"]], ["+491510001", "submitted"]);
}
