//! Shared lines. The reference for their messages is the module `sca` of Kamailio.
//!
//! ```text
//! phones 10.1.0.20 ── 10.1.0.1 sbc, 10.1.0.2 kamailio
//! ```

mod clusters;
mod office;

use sbc_kit::dialog::Dialog;
use sbc_kit::message::{header, headers, status};
use sbc_tests::net::{Net, run, wait_listening};
use sbc_tests::node::Node;
use sbc_tests::{can_make_namespaces, root};

use self::office::{BACK, FRONT, OTHER, Office, PHONES, key};
use crate::upstream::kamailio;

const NODE: &str = r#"
[node]
shards = 3
drain-time = "1s"

[admin]
socket = "@DIR@/sbc.sock"

[[interface]]
name = "access"
listen = "udp://10.1.0.1:5060"
media = { ports = "20000-20999" }
"#;

/// The phones, and all that they have seen of their line.
struct Day {
    office: Office,
    seen: Vec<String>,
}

impl Day {
    #[track_caller]
    fn shows(&mut self, lights: &[&str]) {
        self.seen.push(self.office.shows(lights));
    }

    fn seizes(&mut self, phone: usize, call_info: &str) -> Dialog {
        let mut seizure = self.office.seizes(phone, call_info);
        let reply = self.office.result(phone, &mut seizure);
        self.seen.push(format!("{:?} {:?}", status(&reply), headers(&reply, "Expires").next()));
        seizure
    }

    /// Waits for the NOTIFY of a seizure that has this state.
    #[track_caller]
    fn is_notified(&mut self, seizure: &Dialog, state: &str) {
        let (notify, _) = self.office.gets(FRONT, state, |it| {
            it.starts_with("NOTIFY ")
                && header(it, "Call-ID") == seizure.call_id
                && header(it, "Subscription-State").starts_with(state)
        });
        self.seen.extend(
            ["Event", "Call-Info", "Content-Length"].map(|it| header(&notify, it).to_owned()),
        );
    }

    fn competes_for_a_key(&mut self) {
        self.seizes(FRONT, "");
        let mut seizure = self.seizes(FRONT, &key(2, ""));
        self.is_notified(&seizure, "active");
        self.shows(&["2 seized"]);
        self.seizes(BACK, &key(2, ""));
        self.office.releases(FRONT, &mut seizure, 2);
        self.is_notified(&seizure, "terminated");
        self.shows(&[]);
    }

    fn calls_holds_and_hands_over(&mut self) {
        let seizure = self.seizes(FRONT, &key(1, ""));
        self.shows(&["1 seized"]);
        let mut call = self.office.dialog(FRONT, "20");
        self.office.sends(FRONT, &mut call, "INVITE", &key(1, ""), Some("sendrecv"));
        let invite = self.office.rings(OTHER, "");
        self.is_notified(&seizure, "terminated;reason=noresource");
        self.shows(&["1 progressing"]);
        self.office.responds(OTHER, &invite, "200 OK", "");
        self.office.result(FRONT, &mut call);
        self.office.is_acknowledged(OTHER);
        self.shows(&["1 active"]);
        self.seizes(BACK, &key(1, ""));
        for (more, direction, light) in [
            (";appearance-state=held-private", "sendonly", "1 held-private"),
            ("", "sendrecv", "1 active"),
            ("", "sendonly", "1 held"),
        ] {
            self.office.offers(FRONT, &mut call, &key(1, more), direction);
            self.office.is_acknowledged(OTHER);
            self.shows(&[light]);
        }
        let mut taken = self.office.dialog(BACK, "10");
        let ok = self.office.offers(BACK, &mut taken, &key(1, ""), "sendrecv");
        assert!(header(&ok, "P-Asserted-Identity").contains("<sip:20@example.com>"), "{ok}");
        self.shows(&["1 active"]);
        self.office.succeeds(BACK, &mut taken, "BYE", &key(1, ""));
        self.shows(&[]);
    }

    fn is_called(&mut self) {
        self.office.forget_messages();
        let mut call = self.office.dialog(OTHER, "10");
        self.office.sends(OTHER, &mut call, "INVITE", "", Some("sendrecv"));
        let [front, back] = [FRONT, BACK].map(|phone| self.office.rings(phone, &key(1, "")));
        self.office.responds(BACK, &back, "486 Busy Here", "");
        let mut own = self.office.responds(FRONT, &front, "200 OK", &key(1, ""));
        self.office.result(OTHER, &mut call);
        self.office.is_acknowledged(FRONT);
        self.shows(&["1 active"]);
        self.office.succeeds(FRONT, &mut own, "BYE", &key(1, ""));
        self.shows(&[]);
    }
}

fn seen_at(ns: &str, server: &str) -> Vec<String> {
    let mut day = Day { office: Office::open(ns, [server; 3]), seen: Vec::new() };
    day.competes_for_a_key();
    day.calls_holds_and_hands_over();
    day.is_called();
    day.seen
}

#[test]
fn phones_see_the_same_of_a_shared_line_as_with_kamailio() {
    if !can_make_namespaces("shared lines") {
        return;
    }
    let net = Net::new(&["out", "sbc"]);
    net.link("out", "10.1.0.20/24", "sbc", "10.1.0.1/24 10.1.0.2/24");
    let dir = tempfile::tempdir().expect("temporary directory");
    let folder = dir.path().to_string_lossy();
    run("cp", &format!("-r /usr/share/kamailio/dbtext/kamailio {folder}/tables"));
    let config =
        std::fs::read_to_string(root().join("tests/peers/kamailio-sca.cfg")).expect("config");
    let reference = kamailio(&net.ns("sbc"), dir.path(), &config.replace("@DIR@", &folder));
    wait_listening(&net.ns("sbc"), 5060);
    let expected = seen_at(&net.ns("out"), "10.1.0.2");
    drop(reference);

    let node = Node::start(&net.ns("sbc"), dir.path(), "sbc", &format!("{NODE}{PHONES}"));
    assert_eq!(seen_at(&net.ns("out"), "10.1.0.1"), expected);
    node.stop();
}
