//! A prepaid call, an SMS and XMPP through a node without a cluster. These are quick, so `make test` runs them.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use sbc_kit::certificates::{Authority, for_names};
use sbc_kit::message::{header, status};
use sbc_tests::bed::{Bed, V4};
use sbc_tests::net::inside;
use sbc_tests::node::Node;
use sbc_tests::proc::Proc;
use sbc_tests::three::LONG;
use sbc_tests::{root, wait_for};
use serde_json::json;

use super::peer::{Peer, audio, body, call};
use super::{can_run, python_peer_in, reports, wait_alarm, with_keys};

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

const XMPP: &str = r#"
[[trunk]]
name = "phones"
interface = "access"

[[trunk]]
name = "chat"
trusted = true
[trunk.xmpp]
server = "10.2.0.10:5347"
component = "sip.example"
secret = "hush"
domains = "chat.example"
sip-domain = "203.0.113.5"

[registrar]
trunk = "phones"
domains = ["other.example", "203.0.113.5"]
tenants = true
auth = false

[presence]

[[route]]
source = "phones"
ruri-regex = '\*chat\.example$'
target = "chat"

[[route]]
source = "chat"
target = "phones"
"#;

/// The server's side of a component's stream.
struct XmppServer {
    stream: TcpStream,
    unread: String,
}

impl XmppServer {
    fn accept(listener: &TcpListener) -> XmppServer {
        let (stream, _) = wait_for("the component", LONG, || listener.accept().ok());
        stream.set_read_timeout(Some(LONG)).expect("a timeout");
        let mut server = XmppServer { stream, unread: String::new() };
        server.read_to("to='sip.example'>");
        server.send("<stream:stream xmlns:stream='http://etherx.jabber.org/streams' id='1'>");
        server.read_to("</handshake>");
        server.send("<handshake/>");
        server
    }

    fn send(&mut self, xml: &str) {
        self.stream.write_all(xml.as_bytes()).expect("an open stream");
    }

    /// Returns all that comes before a text.
    fn read_to(&mut self, text: &str) -> String {
        loop {
            if let Some((before, rest)) = self.unread.clone().split_once(text) {
                rest.clone_into(&mut self.unread);
                return before.to_owned();
            }
            let mut buffer = [0; 4_096];
            let length = self.stream.read(&mut buffer).unwrap_or(0);
            assert!(length > 0, "no {text} in {}", self.unread);
            self.unread += &String::from_utf8_lossy(&buffer[..length]);
        }
    }
}

#[test]
fn an_xmpp_user_writes_to_one_tenant_and_still_watches_its_phone_after_a_restart() {
    if !sbc_tests::can_make_namespaces("the gateway to XMPP") {
        return;
    }
    let mut bed =
        Bed::prepared(V4, "udp", |_, config| config.replace("10.1.0.10", "10.1.0.9") + XMPP);
    wait_alarm(bed.node(), "XMPP server chat", "Connection refused");
    let listener =
        inside(&bed.net.ns("in"), || TcpListener::bind("10.2.0.10:5347").expect("a port"));
    listener.set_nonblocking(true).expect("a mode");
    let mut server = XmppServer::accept(&listener);
    let mut phone = outside(&bed, 5072);
    let register = |phone: &mut Peer| {
        phone.address(phone.user);
        let request = phone.request("REGISTER").end();
        let request = request.replacen(&format!("sip:{}@", phone.user), "sip:", 1);
        assert_eq!(status(&phone.ask(&request)), Some(200));
    };
    let (user, online) = ("+4989555@sip.example", "/sip\" to=\"juliet@chat.example\"/>");
    server.send(&format!("<presence from='juliet@chat.example' to='{user}' type='subscribe'/>"));
    assert!(server.read_to("type=\"unavailable\"").contains("type=\"subscribed\""));
    register(&mut phone);
    server.read_to(online);

    server.send(&format!(
        "<message from='juliet@chat.example/a' to='{user}'><body>1 &lt; 2</body></message>"
    ));
    let message = phone.accept("MESSAGE", "");
    assert!(header(&message, "From").contains("sip:juliet*chat.example@"), "{message}");
    assert_eq!(body(&message), "1 < 2");
    let write = |phone: &mut Peer| {
        phone.address("juliet*chat.example");
        phone.request("MESSAGE").header("Content-Type", "text/plain").body("2 > 1")
    };
    let of_other_tenant =
        write(&mut phone).replace("+4989555@203.0.113.5", "+4989555@other.example");
    let of_other_tenant = of_other_tenant.replace("example@203.0.113.5", "example@other.example");
    assert_eq!(status(&phone.ask(&of_other_tenant)), Some(403));
    let answer = write(&mut phone);
    phone.send(&answer);
    server.read_to(&format!("<message from=\"{user}\" to=\"juliet@chat.example\" id=\""));
    let id = server.read_to("\" type=\"chat\"><body>2 &gt; 1</body>");
    server.send(&format!("<iq from='juliet@chat.example' to='{user}' id='{id}' type='result'/>"));
    assert_eq!(status(&phone.final_response("MESSAGE")), Some(200));

    let config = std::fs::read_to_string(bed.dir.path().join("sbc/sbc.toml")).expect("the file");
    bed.node.take().expect("the node").stop();
    server.read_to("</stream:stream>");
    bed.node = Some(Node::start(&bed.net.ns("sbc"), bed.dir.path(), "sbc", &config));
    let mut server = XmppServer::accept(&listener);
    register(&mut phone);
    server.read_to(online);
}
