//! Phones that watch extensions (BLF) through the SBC, and nodes that die meanwhile.

use std::path::Path;
use std::time::Duration;

use nix::sys::signal::Signal;
use sbc_kit::message::{contact, cseq, header, response};
use sbc_kit::phone::Phone;
use sbc_tests::net::{socket_in, wait_listening};
use sbc_tests::node::Node;
use sbc_tests::three::{LONG, Plan, Three};
use sbc_tests::{can_make_namespaces, skip, wait_for};

use crate::upstream::{CONFIG, kamailio, net_between};

/// The paths of Kamailio's empty tables and of its presence module in Debian.
const TABLES: &str = "/usr/share/kamailio/dbtext/kamailio";
const MODULE: &str = "/usr/lib/x86_64-linux-gnu/kamailio/modules/presence.so";

/// A phone or a PBX: a socket, and the SBC's address on its side.
struct End {
    sip: Phone,
    sbc: &'static str,
}

impl End {
    fn new(ns: &str, at: &'static str, sbc: &'static str) -> End {
        End { sip: Phone::new(socket_in(ns, at)), sbc }
    }

    fn says(&self, text: &str) {
        let text = format!("{}Content-Length: 0\n\n", text).replace('\n', "\r\n");
        self.sip.send(self.sbc, &text);
    }

    fn hears(&self, start: &str) -> String {
        self.sip.expect(start, LONG).0
    }

    fn answers(&self, request: &str, more: &str) {
        self.sip.send(self.sbc, &response(request, "200 OK", "pbx").lines(more).end());
    }

    /// Repeats a request until `other` gets a message that begins like this.
    fn asks(&self, request: &str, other: &End, start: &str) -> String {
        wait_for(start, LONG, || {
            self.says(request);
            Some(other.sip.find(Duration::from_millis(300), |text| text.starts_with(start))?.0)
        })
    }

    fn request(&self, method: &str, uri: &str, names: &str, seq: u32, more: &str) -> String {
        let at = self.sip.address;
        format!(
            "{method} {uri} SIP/2.0\nVia: SIP/2.0/UDP {at};branch=z9hG4bK{method}{seq}\n\
             Max-Forwards: 70\n{names}CSeq: {seq} {method}\nContact: <sip:{at}>\n{more}"
        )
    }
}

fn subscribe(phone: &End, event: &str, seq: u32, tag: &str) -> String {
    let names = format!(
        "From: <sip:bob@core.example>;tag=bob\nTo: <sip:201@core.example>{tag}\nCall-ID: watch\n"
    );
    let uri = format!("sip:201@{}", phone.sbc);
    phone.request("SUBSCRIBE", &uri, &names, seq, &format!("Event: {event}\nExpires: 600\n"))
}

fn tag_of(answer: &str) -> String {
    let (_, tag) = header(answer, "To").split_once(";tag=").expect("a tag");
    format!(";tag={tag}")
}

fn written(node: &Node) -> bool {
    node.metric("sbc_cluster_subscriptions_written_total", "") > 0
}

#[test]
fn a_watched_extension_still_shows_after_the_node_was_killed() {
    if !can_make_namespaces("subscriptions of a killed node") {
        return;
    }
    let mut three = Three::with(Plan::default());
    let phone = End::new(&three.net.ns("out"), "10.1.0.10:5060", "10.1.0.100:5060");
    let pbx = End::new(&three.net.ns("in"), "10.2.0.10:5060", "10.2.0.100:5060");
    let owner = three.holder();
    let asked = phone.asks(&subscribe(&phone, "dialog", 1, ""), &pbx, "SUBSCRIBE");
    let (to, from) = (header(&asked, "To").to_owned(), header(&asked, "From").to_owned());
    pbx.answers(&asked, "Contact: <sip:201@10.2.0.10:5060>\r\nExpires: 600\r\n");
    let tag = tag_of(&phone.hears("SIP/2.0 200"));
    let names = format!("From: {to};tag=pbx\nTo: {from}\nCall-ID: {}\n", header(&asked, "Call-ID"));
    let state = "Event: dialog\nSubscription-State: active;expires=600\n";
    let notify = |seq| pbx.request("NOTIFY", contact(&asked), &names, seq, state);
    let first = pbx.asks(&notify(1), &phone, "NOTIFY");
    phone.answers(&first, "");
    pbx.hears("SIP/2.0 200");
    wait_for("the subscription to be replicated", LONG, || {
        written(three.node(owner)).then_some(())
    });

    three.kill(owner);
    three.survivor(owner);
    // Skips retransmissions of the first NOTIFY, which a slow answer causes.
    phone.sip.find(Duration::ZERO, |_| false);
    let second = pbx.asks(&notify(2), &phone, "NOTIFY");
    assert!(cseq(&second).0 > cseq(&first).0, "{second}");
    phone.answers(&second, "");
    pbx.hears("SIP/2.0 200");
    let again = phone.asks(&subscribe(&phone, "dialog", 2, &tag), &pbx, "SUBSCRIBE");
    assert!(cseq(&again).0 > cseq(&asked).0, "{again}");
    pbx.answers(&again, "Expires: 600\r\n");
    phone.hears("SIP/2.0 200");
}

const TRUNKS: &str = r#"
[[trunk]]
name = "phones"
interface = "inside"
peers = "10.5.0.10"

[[trunk]]
name = "presence"
interface = "core"
peers = "10.4.0.10"

[[route]]
source = "phones"
events = "presence"
target = "presence"

[cluster]
data = "@DIR@/raft"
listen = "10.4.0.1:7000"
"#;

#[test]
fn a_phone_watches_a_presence_server_through_a_node_that_restarts() {
    let name = "a presence server behind the SBC";
    if !can_make_namespaces(name) {
        return;
    }
    if !Path::new(MODULE).exists() {
        return skip(name, "kamailio-presence-modules is not installed");
    }
    let net = net_between();
    let dir = tempfile::tempdir().expect("temporary directory");
    let config = format!("{CONFIG}{TRUNKS}");
    let start = || Node::start(&net.ns("sbc"), dir.path(), "sbc", &config);
    let mut node = start();
    let tables = dir.path().join("presence");
    sbc_tests::net::run("cp", &format!("-r {TABLES} {}", tables.display()));
    let server = include_str!("../peers/kamailio-presence.cfg");
    let server = server.replace("@DIR@", &dir.path().to_string_lossy());
    let _server = kamailio(&net.ns("core"), dir.path(), &server);
    wait_listening(&net.ns("core"), 5060);

    let phone = End::new(&net.ns("in"), "10.5.0.10:5060", "10.5.0.1:5060");
    let ok = phone.asks(&subscribe(&phone, "presence", 1, ""), &phone, "SIP/2.0 200");
    let first = phone.hears("NOTIFY");
    phone.answers(&first, "");
    wait_for("the subscription to be stored", LONG, || written(&node).then_some(()));
    node.proc.signal(Signal::SIGKILL);
    node.proc.wait(LONG);
    let node = start();

    // The extension comes online.
    let publisher = End::new(&net.ns("core"), "10.4.0.10:5090", "10.4.0.10:5060");
    let body = "<?xml version=\"1.0\"?><presence xmlns=\"urn:ietf:params:xml:ns:pidf\" \
                entity=\"sip:201@10.4.0.10\"><tuple id=\"a\"><status><basic>open</basic></status>\
                <contact>sip:201@10.4.0.77</contact></tuple></presence>";
    let names = "From: <sip:201@10.4.0.10>;tag=p\nTo: <sip:201@10.4.0.10>\nCall-ID: p\n";
    let more = format!(
        "Event: presence\nExpires: 600\nContent-Type: application/pidf+xml\nContent-Length: {}\n\n{body}",
        body.len()
    );
    let publish = publisher.request("PUBLISH", "sip:201@10.4.0.10", names, 1, &more);
    let publish = publish.replace('\n', "\r\n");
    publisher.sip.send(publisher.sbc, &publish);
    let mut notify = phone.hears("NOTIFY");
    // The server repeats the first state if the node was killed before it had passed the phone's 200 on.
    while header(&notify, "Content-Length") == header(&first, "Content-Length") {
        phone.answers(&notify, "");
        notify = phone.hears("NOTIFY");
    }
    assert!(cseq(&notify).0 > cseq(&first).0, "{notify}");
    assert!(notify.contains("<basic>open</basic>"), "{notify}");
    assert!(!notify.contains("10.4.0."), "the server's network stays hidden:\n{notify}");
    phone.answers(&notify, "");
    let renewal = subscribe(&phone, "presence", 2, &tag_of(&ok));
    phone.asks(&renewal, &phone, "SIP/2.0 200");
    assert_eq!(node.metric("sbc_subscriptions_adopted_total", ""), 1);
    node.stop();
}
