//! Calls while a change of the configuration reaches one cluster after the other.

use sbc_contract::ShardCore;
use sbc_contract::net::{DomainId, Transport};
use sbc_contract::sip::HeaderName;

use super::lab::{FRONT, Lab, Party};
use super::*;

const CARRIER: Party = Party(Transport::Udp, "198.51.100.1:5060");
const PBX: Party = Party(Transport::Tcp, "198.51.100.2:5060");
const NUMBERS: [&str; 2] = ["+4940123456@pbx.example", "+4930999999@sip.example.com"];

fn reload(lab: &mut Lab, node: usize, shared: &str) {
    let text = if node == FRONT { front(shared) } else { cell(node, shared) };
    lab.reload(node, &text);
}

#[test]
fn a_carrier_moves_without_a_lost_call_in_any_order_of_the_clusters() {
    let pinned = with_carrier("cell = \"a\"");
    for (peers, new) in [
        ("198.51.100.9", Party(Transport::Udp, "198.51.100.9:5060")),
        ("198.51.100.1:5080", Party(Transport::Udp, "198.51.100.1:5080")),
        ("tcp://198.51.100.9", Party(Transport::Tcp, "198.51.100.9:5060")),
    ] {
        let moved = pinned.replace("\"198.51.100.1\"", &format!("\"{peers}\""));
        for order in [[1, 2, FRONT], [FRONT, 2, 1]] {
            let mut lab = Lab::new(&pinned);
            let mut carrier = CARRIER;
            let mut calls = vec![(lab.call(PBX, NUMBERS, carrier).0, carrier)];
            for node in order {
                reload(&mut lab, node, &moved);
                if node == 1 {
                    carrier = new;
                }
                let (_, invite) = lab.call(PBX, NUMBERS, carrier);
                lab.hang_up(carrier, &invite, PBX);
                calls.push((lab.call(PBX, NUMBERS, carrier).0, carrier));
            }
            for (ok, carrier) in calls {
                lab.hang_up(PBX, &ok, carrier);
            }
            assert_eq!(lab.calls(), [0, 0]);
        }
    }
}

#[test]
fn a_cell_registers_with_a_new_provider_before_the_front_knows_it() {
    let added = format!(
        "{SHARED}\n[[trunk]]\nname = \"provider\"\ninterface = \"outside\"\npeers = \"198.51.100.9\"\n\
         through-front = true\ncell = \"a\"\nregister = [{{ aor = \"me@provider.example\" }}]\n"
    );
    let mut lab = Lab::new(SHARED);
    reload(&mut lab, 1, &added);
    lab.wait(5);
    lab.take(Party(Transport::Udp, "198.51.100.9:5060"), "REGISTER sip:provider.example ");
}

#[test]
fn a_trunk_calls_from_its_former_address_until_the_front_has_changed() {
    let moved = SHARED.replace("198.51.100.2", "198.51.100.8");
    let new = Party(Transport::Tcp, "198.51.100.8:5060");
    let mut lab = Lab::new(SHARED);
    for (node, caller) in [(1, PBX), (2, PBX), (FRONT, new)] {
        reload(&mut lab, node, &moved);
        for _ in 0..6 {
            let (ok, _) = lab.call(caller, NUMBERS, CARRIER);
            lab.hang_up(caller, &ok, CARRIER);
        }
    }
    let trunks = |lab: &mut Lab| -> Vec<_> {
        let cdrs = lab.nodes.iter_mut().flat_map(|node| node.cdrs.drain(..));
        cdrs.map(|cdr| cdr.a.trunk.to_string()).collect()
    };
    assert_eq!(trunks(&mut lab), ["pbx"; 18]);
    // The former address now counts as a phone, even if it names the trunk in its own Via.
    let first = lab.request(PBX, "OPTIONS", NUMBERS, "");
    for n in 0..6 {
        let text = first.replace("OPTIONS", "INVITE").replace("call-", &format!("call-{n}-"));
        lab.send(PBX, text.replace(";branch=z9hG4bK", &format!(";trunk=pbx;branch=z9hG4bK{n}-")));
        let invite = lab.take(CARRIER, "INVITE");
        lab.answer(CARRIER, &invite, 486);
    }
    assert_eq!(trunks(&mut lab), ["phones"; 6]);
}

#[test]
fn the_phones_of_a_tenant_that_moves_call_through_the_cell_that_the_front_chooses() {
    let moved = SHARED
        .replace("tenants = \"a.example\"\n", "")
        .replace("tenants = \"b.example\"", "tenants = [\"a.example\", \"b.example\"]");
    let ann = Party(Transport::Udp, "203.0.113.1:40001");
    for (order, calls) in [([1, 2, FRONT], [2, 1]), ([FRONT, 2, 1], [0, 3])] {
        let mut lab = Lab::new(SHARED);
        for node in order {
            reload(&mut lab, node, &moved);
            lab.call(ann, ["ann@a.example", "+4989777777@a.example"], CARRIER);
        }
        assert_eq!(lab.calls(), calls);
    }
}

#[test]
fn a_phone_of_a_tenant_that_moves_is_asked_to_register_again_until_the_front_has_changed() {
    let moved = SHARED
        .replace("tenants = \"a.example\"\n", "")
        .replace("tenants = \"b.example\"", "tenants = [\"a.example\", \"b.example\"]");
    let ann = Party(Transport::Udp, "203.0.113.1:40001");
    let mut lab = Lab::new(SHARED);
    reload(&mut lab, 1, &moved);
    reload(&mut lab, 2, &moved);
    lab.request(ann, "REGISTER", ["ann@a.example"; 2], "");
    assert_eq!(lab.take(ann, "SIP/2.0 500").header(HeaderName::RetryAfter), Some("15"));
    reload(&mut lab, FRONT, &moved);
    lab.request(ann, "REGISTER", ["ann@a.example"; 2], "");
    lab.take(ann, "SIP/2.0 200");
}

#[test]
fn calls_that_are_up_and_new_ones_outlast_each_kind_of_change() {
    let added =
        "\n[[trunk]]\nname = \"second\"\ninterface = \"outside\"\npeers = \"198.51.100.9\"\n";
    for changed in [
        format!("{SHARED}{added}"),
        with_carrier("max-calls = 100"),
        with_carrier("cell = \"b\""),
        SHARED.replace("weight = 2", "weight = 9"),
        SHARED
            .replace("name = \"carrier\"", "name = \"alpha\"")
            .replace("= \"carrier\"", "= \"alpha\""),
        SHARED.replace("+4930111111", "+4930111112"),
    ] {
        for order in [[1, 2, FRONT], [FRONT, 2, 1]] {
            let mut lab = Lab::new(SHARED);
            let mut calls = Vec::new();
            for node in order {
                for (caller, callee) in [(PBX, CARRIER), (CARRIER, PBX)] {
                    calls.push((lab.call(caller, NUMBERS, callee).1, callee, caller));
                }
                reload(&mut lab, node, &changed);
            }
            for (invite, callee, caller) in calls {
                lab.hang_up(callee, &invite, caller);
            }
            assert_eq!(lab.calls(), [0, 0]);
        }
    }
}

#[test]
fn a_tenant_that_moves_is_called_in_the_cell_where_its_phone_is_registered() {
    let moved = SHARED
        .replace("tenants = \"a.example\"\n", "")
        .replace("tenants = \"b.example\"", "tenants = [\"a.example\", \"b.example\"]");
    let ann = Party(Transport::Udp, "203.0.113.1:40001");
    let numbers = [NUMBERS[0], "+4930111111@sip.example.com"];
    for order in [[1, 2, FRONT], [FRONT, 2, 1]] {
        let mut lab = Lab::new(SHARED);
        lab.request(ann, "REGISTER", ["ann@a.example"; 2], "");
        for node in order {
            reload(&mut lab, node, &moved);
            lab.call(CARRIER, numbers, ann);
        }
        assert_eq!(lab.calls(), [3, 0]);
        lab.request(ann, "REGISTER", ["ann@a.example"; 2], "");
        lab.take(ann, "SIP/2.0 200");
        lab.call(CARRIER, numbers, ann);
        assert_eq!(lab.calls(), [3, 1]);
    }
    // Without any phone, each of the two cells is asked once.
    let mut lab = Lab::new(SHARED);
    [1, 2, FRONT].into_iter().for_each(|node| reload(&mut lab, node, &moved));
    lab.request(CARRIER, "INVITE", numbers, "");
    lab.take(CARRIER, "SIP/2.0 480");
    assert_eq!([1, 2].map(|cell| lab.nodes[cell].cdrs.len()), [1, 1]);
}

#[test]
fn the_front_checks_a_tls_peer_against_the_name_that_its_cell_has_called() {
    let folder = tempfile::tempdir().unwrap();
    let [chain, key_file] = ["a.pem", "a.key"].map(|name| folder.path().join(name));
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = rcgen::CertificateParams::default().self_signed(&key).unwrap();
    std::fs::write(&chain, certificate.pem()).unwrap();
    std::fs::write(&key_file, key.serialize_pem()).unwrap();
    let tls = format!(
        "\"tls://192.0.2.1\"]\ntls.certificates = [{{ chain = {chain:?}, key = {key_file:?} }}]"
    );
    let front_with_tls = |shared: &str| front(shared).replace("\"ws://192.0.2.1\"]", &tls);
    let named = |name: &str| {
        with_carrier("cell = \"a\"").replace("\"198.51.100.1\"", &format!("\"tls://{name}\""))
    };
    let old = Party(Transport::Tls, "198.51.100.1:5061");
    for new in [old, Party(Transport::Tls, "198.51.100.9:5061")] {
        let mut lab = Lab::new(SHARED);
        lab.names.insert("old.example", Ok(vec![old.addr().ip()]));
        lab.names.insert("new.example", Ok(vec![new.addr().ip()]));
        lab.replace(FRONT, &front_with_tls(&named("old.example")));
        lab.replace(1, &cell(1, &named("old.example")));
        lab.replace(2, &cell(2, &named("old.example")));
        lab.wait(40);
        let (first, _) = lab.call(PBX, NUMBERS, old);
        reload(&mut lab, 1, &named("new.example"));
        let (second, _) = lab.call(PBX, NUMBERS, new);
        assert_eq!(lab.last_domain, DomainId::of_fronted("new.example"));
        lab.reload(FRONT, &front_with_tls(&named("new.example")));
        for (ok, carrier, name) in [(first, old, "old.example"), (second, new, "new.example")] {
            lab.in_dialog(PBX, "INFO", &ok);
            lab.take(carrier, "INFO");
            assert_eq!(lab.last_domain, DomainId::of_fronted(name));
        }
    }
}

#[test]
fn a_trunk_with_limits_moves_to_another_cell_and_back_without_a_lost_call() {
    let group = "[[group]]\nname = \"all\"\ntrunks = [\"carrier\"]\nmax-calls = 40\n";
    let in_cell = |name: &str| {
        let shared = with_carrier(&format!("cell = \"{name}\"\nmax-calls = 40\nmax-cps = 100"));
        shared.replace("target = \"carrier\"", "target = \"all\"") + group
    };
    let mut lab = Lab::new(&in_cell("a"));
    for shared in [in_cell("b"), in_cell("a")] {
        for node in [1, 2, FRONT] {
            // Any further version keeps the former share too.
            for _ in 0..2 {
                reload(&mut lab, node, &shared);
                lab.call(PBX, NUMBERS, CARRIER);
                lab.call(CARRIER, NUMBERS, PBX);
            }
        }
    }
    let share = |lab: &mut Lab| {
        let table = lab.nodes[2].core.routing().table();
        let limits = table.trunk_by_name("carrier").unwrap().config.limits;
        (limits.max_calls, table.handover_end().is_some())
    };
    assert_eq!(share(&mut lab), (Some(40), true));
    lab.now = lab.nodes[2].core.routing().table().handover_end().unwrap();
    reload(&mut lab, 2, &in_cell("a"));
    assert_eq!(share(&mut lab), (Some(0), false));
}
