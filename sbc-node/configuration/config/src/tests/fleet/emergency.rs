//! Emergency calls through a front, while cells are drained, dead or on another version.

use sbc_contract::digest::{Account, Algorithm, Answerer};
use sbc_contract::net::Transport;
use sbc_contract::sip::HeaderName;
use sbc_contract::{Command, Input, ShardCore};

use super::lab::{FRONT, Lab, Party};
use super::*;

const CARRIER: Party = Party(Transport::Udp, "198.51.100.1:5060");
const PBX: Party = Party(Transport::Tcp, "198.51.100.2:5060");
const ANN: Party = Party(Transport::Udp, "203.0.113.1:40001");
const ORDINARY: &str = "+4989777777@a.example";
const EMERGENCY: &str = "112@a.example";

fn shared() -> String {
    format!("{SHARED}\n[admission]\nemergency = \"112\"\n")
}

/// Whether a call reaches the carrier within 10 s.
fn arrives(lab: &mut Lab, (caller, name): (Party, &str), called: &str) -> bool {
    lab.outside.clear();
    lab.request(caller, "INVITE", [name, called], "");
    lab.wait(10);
    lab.outside.iter().any(|it| it.1 == CARRIER.addr() && it.2.as_bytes().starts_with(b"INVITE"))
}

fn assert_only_emergency_arrives(lab: &mut Lab, caller: (Party, &str)) {
    assert!(!arrives(lab, caller, ORDINARY));
    assert!(arrives(lab, caller, EMERGENCY));
}

#[test]
fn a_cell_that_is_drained_at_the_front_takes_an_emergency_call() {
    let mut lab = Lab::new(&shared());
    for name in ["cell:a", "cell:b"] {
        lab.nodes[FRONT].core.routing().table().trunk_by_name(name).unwrap().set_enabled(false);
    }
    assert_only_emergency_arrives(&mut lab, (PBX, "10@pbx.example"));
}

#[test]
fn draining_nodes_take_an_emergency_call_though_they_fail_their_probes() {
    for nodes in [&[FRONT][..], &[1, 2]] {
        let mut lab = Lab::new(&shared());
        nodes.iter().for_each(|node| lab.feed(*node, Input::Command(Command::Drain(true))));
        lab.wait(8);
        assert_only_emergency_arrives(&mut lab, (PBX, "10@pbx.example"));
    }
}

#[test]
fn another_cell_takes_the_emergency_call_of_a_tenant_whose_cell_is_dead() {
    for probes_s in [0, 8] {
        let mut lab = Lab::new(&shared());
        lab.nodes[1].is_dead = true;
        lab.wait(probes_s);
        assert!(arrives(&mut lab, (ANN, "ann@a.example"), EMERGENCY));
        assert_eq!(lab.nodes[2].core.stats().attempts, 1);
    }
}

#[test]
fn a_tenant_that_moves_makes_emergency_calls_while_the_front_has_the_old_version() {
    let moved = shared()
        .replace("tenants = \"a.example\"\n", "")
        .replace("tenants = \"b.example\"", "tenants = [\"a.example\", \"b.example\"]");
    let mut lab = Lab::new(&shared());
    for number in [1, 2] {
        lab.reload(number, &cell(number, &moved));
        assert!(arrives(&mut lab, (ANN, "ann@a.example"), EMERGENCY));
    }
}

#[test]
fn another_cell_authenticates_an_anonymous_emergency_call() {
    let ha1 = Algorithm::Md5.ha1("ann", "a.example", "secret");
    let with_passwords = shared()
        .replace("auth = false", "")
        .replace("aliases", &format!("ha1-md5 = \"{ha1}\"\naliases"));
    let mut lab = Lab::new(&with_passwords);
    lab.nodes[1].is_dead = true;
    lab.wait(8);
    let account = Account { username: "ann".into(), realm: None, password: "secret".into() };
    let names = ["anonymous@anonymous.invalid", EMERGENCY];
    let named = "P-Preferred-Identity: <sip:ann@a.example>\r\n";
    lab.request(ANN, "INVITE", names, named);
    let challenge = lab.take(ANN, "SIP/2.0 407");
    let mut answerer =
        Answerer::choose(challenge.values(HeaderName::ProxyAuthenticate), &account).unwrap();
    let value = answerer.authorize("INVITE", &format!("sip:{EMERGENCY}"), b"", "cn");
    lab.request(ANN, "INVITE", names, &format!("{named}Proxy-Authorization: {value}\r\n"));
    lab.take(CARRIER, "INVITE");
}

#[test]
fn another_cell_challenges_a_stranger_like_the_cell_of_the_tenant() {
    let guarded = shared().replace("auth = false", "").replace("aliases", "locked = true\naliases");
    let mut lab = Lab::new(&guarded);
    lab.nodes[1].is_dead = true;
    lab.wait(8);
    assert!(!arrives(&mut lab, (ANN, "ann@a.example"), EMERGENCY));
    lab.take(ANN, "SIP/2.0 407");
}
