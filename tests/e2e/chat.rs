//! Chat rooms with real phones, in a cluster that loses a node.

use sbc_tests::baresip::{self, Baresip, Phone};
use sbc_tests::net::ip;
use sbc_tests::three::{Plan, Three};
use sbc_tests::{can_make_namespaces, wait_for};

use crate::codecs::LONG;

const OFFICE: &str = r#"
[[trunk]]
name = "phones"
interface = "access"

[registrar]
trunk = "phones"
domains = ["a.example", "b.example"]
tenants = true
auth = false

[[route]]
source = "phones"
target = "phones"

[presence]
[chat]
"#;

/// A baresip whose only contact is the room `chat-team` of its domain.
struct Member {
    baresip: Baresip,
    ns: String,
    control: String,
}

impl Member {
    fn start(three: &Three, index: usize, (user, domain): (&str, &str)) -> Member {
        let ns = three.net.ns("out");
        let control = format!("127.0.0.1:{}", 4_440 + index);
        let phone = Phone {
            user,
            listen: &format!("10.1.0.20:{}", 5_080 + 4 * index),
            transport: "udp",
            tone_hz: 440,
            params: "",
            dial: None,
            quit_after_s: 600,
        };
        let account = format!("<sip:{user}@{domain}>;outbound=\"sip:10.1.0.100\";regint=600");
        let config = format!("module ctrl_tcp.so\nctrl_tcp_listen {control}\n");
        let contact = format!("sip:chat-team@{domain}");
        let dir = three.dir.path();
        let baresip = Baresip::start_with_contact(&ns, dir, &phone, &account, &config, &contact);
        baresip::command(&ns, &control, "contact_next", "");
        Member { baresip, ns, control }
    }

    fn says(&self, text: &str) {
        baresip::command(&self.ns, &self.control, "message", text);
    }

    #[track_caller]
    fn reads(&self, text: &str) {
        self.baresip.proc.wait_output(text, LONG);
    }
}

#[test]
fn a_room_keeps_its_members_when_its_node_dies_and_stays_within_its_tenant() {
    if !can_make_namespaces("chat rooms") {
        return;
    }
    let mut three = Three::with(Plan { routes: OFFICE, failover: "address", ..Plan::default() });
    ip(&format!("-n {} addr add 10.1.0.20/24 dev to-swo", three.net.ns("out")));
    let ann = Member::start(&three, 0, ("ann", "a.example"));
    let ben = Member::start(&three, 1, ("ben", "a.example"));
    let stranger = Member::start(&three, 2, ("eve", "b.example"));
    let killed = three.holder();
    wait_for("three registrations", LONG, || {
        let listed = three.node(killed).ctl_text("registrations list").1;
        ["ann", "ben", "eve"].iter().all(|user| listed.contains(user)).then_some(())
    });

    ann.says("#create private");
    ann.reads("The room was created");
    ann.says("#invite ben");
    ben.reads("ann invites you");
    ben.says("#accept");
    ann.reads("ben has joined the room");
    stranger.says("#join");
    stranger.reads("The room was created");
    ann.says("lunch at noon?");
    ben.reads("ann: lunch at noon?");
    ben.reads("From: <sip:chat-team@a.example>");

    three.kill(killed);
    let next = three.survivor(killed);
    ben.says("yes, grüß Gott");
    ann.reads("ben: yes, grüß Gott");
    assert_eq!(three.node(next).sum("sbc_chat_rooms"), 2.0);
    stranger.says("#members");
    stranger.reads("eve (owner)");
    assert!(!stranger.baresip.proc.output().contains("lunch"));
}
