//! One registrar for phones in an office, at home and in a browser: they call each other, and each sees only
//! addresses of its own side.
//!
//! ```text
//! office 10.1.0.10 ── 10.1.0.1 ┐
//! home   10.2.0.10 ── 10.2.0.1 ├ sbc
//! web    10.3.0.10 ── 10.3.0.1 ┘
//! ```

use std::net::SocketAddr;
use std::time::Duration;

use sbc_kit::eventually;
use sbc_tests::agent::{Agent, Direction};
use sbc_tests::can_make_namespaces;
use sbc_tests::net::Net;
use sbc_tests::node::Node;

use crate::line::Phone;
use crate::shared::SDP;

const CONFIG: &str = r#"
[node]
name = "sides"
drain-time = "1s"

[admin]
socket = "@DIR@/sbc.sock"

[cdr]
file = "@DIR@/cdr.jsonl"

[[interface]]
name = "lan"
listen = "udp://10.1.0.1:5060"
media = { ports = "20000-20999" }

[[interface]]
name = "internet"
listen = "udp://10.2.0.1:5060"
media = { ports = "21000-21999" }

[[interface]]
name = "web"
listen = "ws://10.3.0.1:5060"
media = { ports = "22000-22999" }

[[trunk]]
name = "office"
interface = "lan"

[[trunk]]
name = "home"
interface = "internet"

[[trunk]]
name = "browsers"
interface = "web"

[registrar]
trunk = ["office", "home", "browsers"]
domains = "example.com"
auth = false

[[route]]
target = "office"
"#;

fn address(text: &str) -> SocketAddr {
    text.parse().expect("an address")
}

/// Both phones hear each other's packets. `a` and `b` are where the SBC wants their media.
fn hear(a: (&Agent, &str, SocketAddr), b: (&Agent, &str, SocketAddr)) {
    let ends = [a, b].map(|(phone, own, to)| {
        let mut audio = phone.audio(own);
        audio.to = to;
        audio
    });
    let [mut one, mut other] = ends;
    // The first packets teach the relay where the phones are.
    for _ in 0..20 {
        one.send();
        other.send();
    }
    for end in [one, other] {
        eventually("audio in both directions", || end.receive());
    }
}

#[test]
fn phones_of_three_networks_call_each_other() {
    if !can_make_namespaces("phones of three networks") {
        return;
    }
    let net = Net::new(&["office", "home", "web", "sbc"]);
    for (side, number) in [("office", 1), ("home", 2), ("web", 3)] {
        net.link(side, &format!("10.{number}.0.10/24"), "sbc", &format!("10.{number}.0.1/24"));
    }
    let dir = tempfile::tempdir().expect("temporary directory");
    let node = Node::start(&net.ns("sbc"), dir.path(), "sbc", CONFIG);
    let sip = |side: &str, name, at: &str, sbc: &str| {
        let mut phone = Agent::new(&net.ns(side), name, at, address(sbc));
        phone.register("example.com");
        phone
    };
    let mut anna = sip("office", "anna", "10.1.0.10:5060", "10.1.0.1:5060");
    let mut ben = sip("home", "ben", "10.2.0.10:5060", "10.2.0.1:5060");
    let mut browser = Phone::register_by_web(&net.ns("web"), "10.3.0.1");

    // From the office to the home.
    anna.invite("ben", address("10.1.0.10:4000"));
    let at_home = ben.answer(address("10.2.0.10:4000"), Direction::Both);
    let in_office = anna.answered();
    assert_eq!(at_home.ip(), address("10.2.0.1:1").ip());
    assert_eq!(in_office.ip(), address("10.1.0.1:1").ip());
    hear((&anna, "10.1.0.10:4000", in_office), (&ben, "10.2.0.10:4000", at_home));
    anna.bye();
    ben.gone(Duration::from_secs(10));
    // The next call may be on another shard, whose CDR must not come first.
    node.wait_cdrs(1);

    // From home to the browser.
    ben.invite("alice", address("10.2.0.10:4002"));
    let invite = browser.next();
    assert!(invite.starts_with("INVITE sip:alice@"), "{invite}");
    for hidden in ["10.1.0.", "10.2.0."] {
        assert!(!invite.contains(hidden), "{invite}");
    }
    assert!(invite.contains("c=IN IP4 10.3.0.1"), "{invite}");
    browser.answer(&invite, SDP);
    assert_eq!(ben.answered().ip(), address("10.2.0.1:1").ip());
    assert!(browser.next().starts_with("ACK "));
    ben.bye();
    let bye = browser.next();
    browser.answer(&bye, "");

    let cdrs = node.wait_cdrs(2);
    let trunks = |n: usize| (cdrs[n]["a"]["trunk"].clone(), cdrs[n]["b"]["trunk"].clone());
    assert_eq!(trunks(0), ("office".into(), "home".into()));
    assert_eq!(trunks(1), ("home".into(), "browsers".into()));
    node.stop();
}
