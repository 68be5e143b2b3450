//! A fleet whose link has names, as on Kubernetes: the DNS lags behind its nodes, or fails.

use sbc_contract::net::Transport;
use sbc_contract::{ResolveError, ShardCore};

use super::lab::{FRONT, Lab, Party};
use super::{SHARED, cell, front};

const CARRIER: Party = Party(Transport::Udp, "198.51.100.1:5060");
const PBX: Party = Party(Transport::Tcp, "198.51.100.2:5060");
const NUMBERS: [&str; 2] = ["+4940111@carrier.example", "+4940222@sip.example.com"];
const CALLS: u64 = 16;
const NAMES: [(&str, &str); 3] =
    [("front.test", "10.0.0.1"), ("a.test", "10.0.1.1"), ("b.test", "10.0.2.1")];

fn shared() -> String {
    NAMES.iter().fold(SHARED.to_owned(), |text, (name, address)| text.replace(address, name))
}

fn publish(lab: &mut Lab, name: &'static str, addresses: &[&str]) {
    lab.names.insert(name, Ok(addresses.iter().map(|it| it.parse().unwrap()).collect()));
}

/// The nodes start before the DNS has them.
fn lab() -> Lab {
    let mut lab = Lab::new(&shared());
    for (name, address) in NAMES {
        publish(&mut lab, name, &[address]);
    }
    lab.wait(4);
    lab
}

/// The numbers of new calls in the cells.
fn spread(lab: &mut Lab) -> [u64; 2] {
    let before = lab.calls();
    for _ in 0..CALLS {
        lab.call(CARRIER, NUMBERS, PBX);
    }
    [0, 1].map(|cell| lab.calls()[cell] - before[cell])
}

#[test]
fn calls_reach_both_cells_by_their_names_also_while_the_dns_is_silent() {
    let mut lab = lab();
    assert!(!spread(&mut lab).contains(&0));
    lab.names.values_mut().for_each(|answer| *answer = Err(ResolveError::Timeout));
    lab.wait(10);
    assert!(!spread(&mut lab).contains(&0));
}

#[test]
fn a_name_that_has_ceased_to_exist_stays_down_while_the_dns_is_silent() {
    let mut lab = lab();
    lab.names.remove("a.test");
    lab.wait(5);
    lab.names.insert("a.test", Err(ResolveError::Timeout));
    lab.wait(5);
    assert_eq!(spread(&mut lab), [0, CALLS]);
}

#[test]
fn a_node_works_before_the_dns_has_its_address_and_gets_calls_afterwards() {
    let mut lab = lab();
    lab.replace(FRONT, &front(&shared()).replace("10.0.0.1", "10.0.0.2"));
    lab.wait(8);
    assert!(!spread(&mut lab).contains(&0));

    publish(&mut lab, "front.test", &["10.0.0.2"]);
    lab.replace(1, &cell(1, &shared()).replace("10.0.1.1", "10.0.1.2"));
    lab.wait(8);
    assert_eq!(spread(&mut lab), [0, CALLS]);
    assert!(!lab.link.iter().any(|it| it.data.starts_with(b"SIP/2.0 403")));
    publish(&mut lab, "a.test", &["10.0.1.2"]);
    lab.wait(5);
    assert!(!spread(&mut lab).contains(&0));
}

#[test]
fn a_dialog_stays_in_its_cell_when_another_cell_gets_the_address_of_its_node() {
    let mut lab = lab();
    let calls: Vec<_> =
        (0..CALLS).map(|_| (lab.calls()[0], lab.call(CARRIER, NUMBERS, PBX).0)).collect();
    let in_first = lab.calls()[0];
    let (_, ok) = calls.iter().rfind(|(before, _)| *before < in_first).unwrap();
    lab.replace(1, &cell(1, &shared()).replace("10.0.1.1", "10.0.1.2"));
    lab.replace(2, &cell(2, &shared()).replace("10.0.2.1", "10.0.1.1"));
    publish(&mut lab, "a.test", &["10.0.1.2"]);
    publish(&mut lab, "b.test", &["10.0.1.1"]);
    lab.wait(5);
    lab.in_dialog(CARRIER, "BYE", ok);
    let bye = lab.link.iter().find(|it| it.data.starts_with(b"BYE")).unwrap();
    assert_eq!(bye.to.to_string(), "10.0.1.2:5090");
    assert!(!spread(&mut lab).contains(&0));
}

#[test]
fn a_call_tries_two_addresses_of_a_name_and_then_the_next_cell() {
    let mut lab = lab();
    publish(&mut lab, "b.test", &["10.0.2.7", "10.0.2.8", "10.0.2.9"]);
    lab.wait(2);
    for _ in 0..8 {
        lab.request(CARRIER, "INVITE", NUMBERS, "");
    }
    lab.wait(5);
    assert_eq!(lab.nodes[1].core.stats().attempts, 8);
}
