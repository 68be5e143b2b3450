//! A third party in a call, with real phones in a cluster. Each phone sends a tone of its own, and the test checks
//! which tones its loudspeaker plays.

mod desk;

use std::path::Path;

use sbc_tests::baresip::Codec;
use sbc_tests::net::ip;
use sbc_tests::node::Node;
use sbc_tests::three::{Plan, Three};
use sbc_tests::{can_make_namespaces, wait_for};
use serde_json::Value;

use self::desk::Desk;
use crate::codecs::LONG;

const OFFICE: &str = r#"
[[trunk]]
name = "phones"
interface = "access"
transfers = "carry-out"
media-security = "SECURITY"

[registrar]
trunk = "phones"
domains = "example.com"
auth = false

[[route]]
source = "phones"
target = "phones"

[supervision]
code = "*55"

[[supervision.supervisor]]
user = "sue"
supervises = ["ann", "ben"]
mode = "join"
"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Listen,
    Whisper,
    Join,
}

/// A customer talks with one of two agents, and a supervisor is their third party.
struct Office {
    three: Three,
    customer: Desk,
    supervisor: Desk,
    /// The first one is in the call.
    agents: [(&'static str, Desk); 2],
    mode: Mode,
}

impl Office {
    fn begin(codec: Codec, has_srtp: bool) -> Office {
        let routes = OFFICE.replace("SECURITY", if has_srtp { "sdes" } else { "plain" }).leak();
        let edit = |_: &Path, config: String| format!("{config}\n[history]\n");
        let three = Three::with(Plan { routes, edit, failover: "address", ..Plan::default() });
        let out = three.net.ns("out");
        ip(&format!("-n {out} addr add 10.1.0.20/24 dev to-swo"));
        let params = if has_srtp { ";mediaenc=srtp-mand" } else { "" };
        let [customer, supervisor, ann, ben] = [(0, "cat"), (1, "sue"), (2, "ann"), (3, "ben")]
            .map(|user| Desk::start(&out, three.dir.path(), user, codec, params));
        let agents = [("ann", ann), ("ben", ben)];
        let office = Office { three, customer, supervisor, agents, mode: Mode::Listen };
        wait_for("four registrations", LONG, || {
            let listed = office.node().ctl_text("registrations list").1;
            ["cat", "sue", "ann", "ben"].iter().all(|user| listed.contains(user)).then_some(())
        });
        office.customer.command("dial", "sip:ann@example.com");
        office.customer.wait_hears(&[office.agent()], "at first");
        office.supervisor.command("dial", "sip:*55ann@example.com");
        office.check("after the feature code");
        office
    }

    fn node(&self) -> &Node {
        self.three.node(self.three.holder())
    }

    fn agent(&self) -> &Desk {
        &self.agents[0].1
    }

    /// The row of the third party's call.
    fn third_party(&self) -> Option<Value> {
        let calls = self.node().ctl("calls list")["calls"].as_array()?.clone();
        calls.into_iter().map(|call| call["third_party"].clone()).find(Value::is_object)
    }

    fn watched(&self) -> String {
        self.third_party().expect("a third party")["call"].as_str().expect("an id").to_owned()
    }

    /// Waits until each phone hears exactly those whom the mode lets it hear.
    #[track_caller]
    fn check(&self, when: &str) {
        let when = &format!("in the mode {:?} {when}", self.mode);
        let Office { customer, supervisor, .. } = self;
        let agent = self.agent();
        supervisor.wait_hears(&[customer, agent], when);
        match self.mode {
            Mode::Listen => agent.wait_hears(&[customer], when),
            Mode::Whisper | Mode::Join => agent.wait_hears(&[customer, supervisor], when),
        }
        match self.mode {
            Mode::Listen | Mode::Whisper => customer.wait_hears(&[agent], when),
            Mode::Join => customer.wait_hears(&[agent, supervisor], when),
        }
    }

    fn press_for(&mut self, mode: Mode) {
        let key = match mode {
            Mode::Listen => "4",
            Mode::Whisper => "5",
            Mode::Join => "6",
        };
        self.supervisor.command("sndcode", key);
        self.mode = mode;
        self.check("after its key");
    }

    fn holds(&self) {
        self.agent().command("hold", "");
        self.supervisor.wait_misses(&self.customer);
        self.agent().command("resume", "");
        self.check("after a hold");
    }

    fn loses_its_node(&mut self) {
        let killed = self.three.holder();
        self.node().wait_committed();
        self.three.kill(killed);
        self.three.wait_carried(&[self.three.survivor(killed)], 2);
        self.check("after a takeover");
        self.three.restart(killed);
        self.three.wait_up(3);
    }

    fn transfers(&mut self) {
        let (name, next) = &self.agents[1];
        let from = next.position();
        self.agent().command("transfer", &format!("sip:{name}@example.com"));
        self.agents.swap(0, 1);
        if self.mode == Mode::Whisper {
            self.mode = Mode::Listen;
        }
        self.check("after a transfer");
        if self.mode == Mode::Listen {
            self.assert_never_heard_supervisor(self.agent(), from);
        }
    }

    #[track_caller]
    fn assert_never_heard_supervisor(&self, desk: &Desk, since: usize) {
        let windows = desk.tones_since(since);
        let leak = windows.iter().position(|tones| tones.contains(&self.supervisor.hz));
        assert_eq!(leak, None, "the desk of {} Hz has heard {windows:?}", desk.hz);
    }

    /// Takes one mode through a hold, a takeover and a transfer.
    fn endure(&mut self, mode: Mode) {
        self.press_for(mode);
        let from = self.customer.position();
        self.holds();
        self.loses_its_node();
        self.transfers();
        if mode != Mode::Join {
            self.assert_never_heard_supervisor(&self.customer, from);
        }
    }
}

#[test]
fn a_whisper_reaches_only_the_agent_through_a_hold_a_takeover_and_a_transfer() {
    if !can_make_namespaces("a third party") {
        return;
    }
    let mut office = Office::begin(Codec::PCMA, true);
    office.endure(Mode::Whisper);
    office.assert_never_heard_supervisor(&office.customer, 0);

    let id = office.watched();
    office.node().order(&format!("calls mode {id} join"));
    office.mode = Mode::Join;
    office.check("after the command");
    office.node().order(&format!("calls dismiss {id}"));
    office.customer.wait_hears(&[office.agent()], "after the dismissal");
    wait_for("the end of the third party's call", LONG, || {
        office.third_party().is_none().then_some(())
    });
    office.node().order(&format!("calls invite {id} --to sue --mode whisper --side callee"));
    office.mode = Mode::Whisper;
    office.check("after an invitation");

    office.customer.command("hangup", "");
    let cdr = wait_for("the CDR of the watched call", LONG, || {
        office.node().cdrs().into_iter().find(|cdr| cdr["call"] == *id)
    });
    let steps = cdr["third_parties"].as_array().expect("the steps").iter();
    let steps: Vec<&Value> = steps.map(|step| &step["step"]).collect();
    assert_eq!(steps, ["listen", "join", "left", "invited", "whisper"]);
    wait_for("two CDRs of third parties", LONG, || {
        let cdrs = office.node().cdrs();
        (cdrs.iter().filter(|cdr| cdr["third_party_of"] == *id).count() == 2).then_some(())
    });
    wait_for("the audit entry of the join", LONG, || {
        office.node().ctl_text("audit").1.contains("third party: join").then_some(())
    });
}

/// `make test-all` runs these.
mod every_mode {
    use super::{Codec, Mode, Office, can_make_namespaces};

    fn endure_in_each_mode(codec: Codec, has_srtp: bool) {
        if !can_make_namespaces("a third party") {
            return;
        }
        let mut office = Office::begin(codec, has_srtp);
        for mode in [Mode::Listen, Mode::Whisper, Mode::Join] {
            office.endure(mode);
        }
    }

    #[test]
    fn with_g711() {
        endure_in_each_mode(Codec::PCMU, false);
    }

    #[test]
    fn with_opus() {
        endure_in_each_mode(Codec::OPUS, false);
    }

    #[test]
    fn with_srtp() {
        endure_in_each_mode(Codec::PCMA, true);
    }
}
