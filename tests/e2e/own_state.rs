//! The subscriptions to a user's own state, through a cluster and a kill: the DND and forwarding keys of its
//! phones, and the `reg` event with Kamailio's `pua_reginfo` as the watcher.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use sbc_kit::dialog::Dialog;
use sbc_kit::message::{cseq, headers, response, status};
use sbc_kit::phone::Phone;
use sbc_tests::agent::Agent;
use sbc_tests::net::{ip, run, socket_in, wait_listening};
use sbc_tests::three::{Plan, Three};
use sbc_tests::{can_make_namespaces, skip, wait_for};

use crate::upstream::kamailio;

const SOON: Duration = Duration::from_secs(20);
const TABLES: &str = "/usr/share/kamailio/dbtext/kamailio";
const MODULE: &str = "/usr/lib/x86_64-linux-gnu/kamailio/modules/pua_reginfo.so";
const BOB: &str = "sip:bob@example.com";

const OFFICE: &str = r#"
[[trunk]]
name = "phones"
interface = "access"

[registrar]
trunk = "phones"
domains = "example.com"
auth = false
feature-codes = { always = "21" }

[[user]]
name = "bob"
ha1-md5 = "11111111111111111111111111111111"

[presence]

[[route]]
source = "inside"
events = "reg"
target = "phones"

[[route]]
source = "phones"
target = "phones"

[[route]]"#;

fn with_office(_: &Path, config: String) -> String {
    let inside = "name = \"inside\"\n";
    let config = config.replacen(inside, &format!("{inside}trusted = true\n"), 1);
    config.replacen("[[route]]", OFFICE, 1)
}

fn node_at(number: u8) -> SocketAddr {
    SocketAddr::from(([10, 1, 0, 10 + number], 5060))
}

/// A phone of bob, which subscribes to its keys.
struct Desk {
    sip: Phone,
    node: SocketAddr,
    dialog: Dialog,
}

impl Desk {
    fn subscribed(ns: &str, port: u16, node: SocketAddr) -> Desk {
        let sip = Phone::new(socket_in(ns, &format!("10.1.0.20:{port}")));
        let dialog = Dialog::new(&format!("keys-{port}"), BOB, "keys", BOB);
        let mut desk = Desk { sip, node, dialog };
        desk.subscribe("");
        desk.shows("<doNotDisturbOn>false<");
        desk
    }

    fn subscribe(&mut self, body: &str) {
        self.dialog.seq += 1;
        let seq = self.dialog.seq;
        let via = self.sip.via(&format!("{}-{seq}", self.dialog.call_id));
        let head = self.dialog.request("SUBSCRIBE", &via);
        let head = head.contact(&format!("sip:bob@{}", self.sip.address));
        let head = head.header("Event", "as-feature-event");
        let head = head.header("Content-Type", "application/x-as-feature-event+xml");
        self.sip.send(self.node, &head.body(body));
        let is_answer = |text: &str| status(text).is_some() && cseq(text) == (seq, "SUBSCRIBE");
        let (answer, _) = self.sip.wait("the answer to SUBSCRIBE", SOON, is_answer);
        assert_eq!(status(&answer), Some(200), "{answer}");
        self.dialog.follow(&answer);
    }

    fn press_dnd(&mut self, is_on: bool) {
        self.subscribe(&format!(
            "<SetDoNotDisturb><doNotDisturbOn>{is_on}</doNotDisturbOn></SetDoNotDisturb>"
        ));
    }

    fn forward(&mut self, kind: &str, number: &str) {
        self.subscribe(&format!(
            "<SetForwarding><activateForward>true</activateForward><forwardingType>{kind}</forwardingType>\
             <forwardDN>{number}</forwardDN></SetForwarding>"
        ));
    }

    /// Accepts NOTIFYs until one has this text, and returns it.
    fn shows(&self, text: &str) -> String {
        loop {
            let (notify, from) = self.sip.wait(text, SOON, |it| it.starts_with("NOTIFY "));
            self.sip.send(from, &response(&notify, "200 OK", "").end());
            if notify.contains(text) {
                return notify;
            }
        }
    }
}

/// Waits until Kamailio has exactly the contacts of bob with these ports.
fn kamailio_has(asker: &mut Agent, ports: &[u16]) {
    let wanted: BTreeSet<String> = ports.iter().map(|p| format!("sip:bob@10.1.0.20:{p}")).collect();
    wait_for(&format!("Kamailio to have {wanted:?}"), SOON, || {
        let answer = asker.ask("OPTIONS", "bob", "example.com", "");
        let contacts = headers(&answer, "Contact").flat_map(|line| line.split('<').skip(1));
        let uris = contacts.filter_map(|contact| Some(contact.split_once('>')?.0.to_owned()));
        (uris.collect::<BTreeSet<_>>() == wanted).then_some(())
    });
}

#[test]
fn keys_and_contacts_of_a_user_reach_their_watchers_at_every_node_and_after_a_kill() {
    let name = "feature keys and the reg event";
    if !can_make_namespaces(name) {
        return;
    }
    if !Path::new(MODULE).exists() {
        return skip(name, "kamailio-presence-modules is not installed");
    }
    let mut three =
        Three::with(Plan { failover: "reinvite", edit: with_office, ..Plan::default() });
    let (out, inside) = (three.net.ns("out"), three.net.ns("in"));
    ip(&format!("-n {out} addr add 10.1.0.20/24 dev to-swo"));
    let dir = three.dir.path().to_owned();
    run("cp", &format!("-r {TABLES} {}", dir.join("tables").display()));
    let watcher = include_str!("../peers/kamailio-reginfo.cfg");
    let _watcher = kamailio(&inside, &dir, &watcher.replace("@DIR@", &dir.to_string_lossy()));
    wait_listening(&inside, 5060);
    let watcher = "10.2.0.10:5060".parse().expect("address");
    let mut asker = Agent::new(&inside, "test", "10.2.0.10:5090", watcher);

    let bob =
        |port: u16, node| Agent::new(&out, "bob", &format!("10.1.0.20:{port}"), node_at(node));
    let register = |phone: &mut Agent, expires: u32| {
        let answer = phone.ask("REGISTER", "bob", "example.com", &format!("Expires: {expires}"));
        assert_eq!(status(&answer), Some(200), "{answer}");
    };
    let [mut first, mut second, mut third] = [bob(5081, 1), bob(5082, 2), bob(5083, 3)];
    register(&mut first, 600);
    asker.ask("MESSAGE", "bob", "example.com", "");
    kamailio_has(&mut asker, &[5081]);
    register(&mut second, 600);
    register(&mut third, 600);
    kamailio_has(&mut asker, &[5081, 5082, 5083]);
    three.node(1).order("registrations remove bob@example.com --contact sip:bob@10.1.0.20:5083");
    kamailio_has(&mut asker, &[5081, 5082]);

    let mut desks =
        [Desk::subscribed(&out, 5091, node_at(1)), Desk::subscribed(&out, 5092, node_at(2))];
    let all_show =
        |desks: &[Desk], text: &str| desks.iter().for_each(|desk| drop(desk.shows(text)));
    desks[0].press_dnd(true);
    all_show(&desks, "<doNotDisturbOn>true<");
    second.ask("INVITE", "*21*11", "example.com", "");
    all_show(&desks, "<forwardTo>11<");
    three.node(3).order("users set bob --forward-busy 12");
    all_show(&desks, "<forwardTo>12<");

    // The first node has a subscription of each kind, and a contact.
    three.kill(1);
    desks[0].shows("<doNotDisturbOn>true<");
    three.wait_up(2);
    desks[0].node = node_at(3);
    desks[0].press_dnd(false);
    all_show(&desks, "<doNotDisturbOn>false<");
    third.ask("INVITE", "*21*21", "example.com", "");
    all_show(&desks, "<forwardTo>21<");
    three.node(2).order("users set bob --forward-busy 22");
    all_show(&desks, "<forwardTo>22<");

    // A phone saves its three forwardings in a row.
    let kinds = [("forwardImmediate", "31"), ("forwardBusy", "32"), ("forwardNoAns", "33")];
    for (kind, number) in kinds {
        desks[0].forward(kind, number);
    }
    desks[1].shows("<forwardTo>33<");
    desks[1].subscribe("");
    desks[1].shows("<doNotDisturbOn>");
    for (kind, number) in kinds {
        let key = desks[1].shows(kind);
        assert!(key.contains(&format!("<forwardTo>{number}<")), "{key}");
    }

    register(&mut third, 600);
    kamailio_has(&mut asker, &[5081, 5082, 5083]);
    register(&mut second, 0);
    kamailio_has(&mut asker, &[5081, 5083]);
    three.node(3).order("registrations remove bob@example.com");
    kamailio_has(&mut asker, &[]);
}
