//! One configuration for a front and two cells: what each makes of it, and what is refused.

mod calls;
mod changes;
mod emergency;
mod identity;
mod lab;
mod names;

use super::*;

pub(super) const SHARED: &str = r#"
[fleet]
key = "the key of this fleet"
address = "sip.example.com"
front = "10.0.0.1"

[[fleet.cell]]
name = "a"
peers = "10.0.1.1"
tenants = "a.example"

[[fleet.cell]]
name = "b"
peers = ["10.0.2.1"]
weight = 2
tenants = "b.example"

[registrar]
trunk = "phones"
domains = ["a.example", "b.example"]
tenants = true
auth = false

[[user]]
name = "ann"
domain = "a.example"
aliases = "+4930111111"

[[user]]
name = "bob"
domain = "b.example"
aliases = "+4930222222"

[[trunk]]
name = "phones"
interface = "outside"

[[trunk]]
name = "carrier"
interface = "outside"
peers = "198.51.100.1"
through-front = true

[[trunk]]
name = "pbx"
interface = "outside"
peers = "tcp://198.51.100.2"
sources = "tcp://198.51.100.2"
through-front = true

[[route]]
for-users = true
target = "phones"

[[route]]
source = "carrier"
target = "pbx"

[[route]]
target = "carrier"
"#;

pub(super) fn front(shared: &str) -> String {
    format!(
        "[[interface]]\nname = \"outside\"\nmode = \"proxy\"\n\
         listen = [\"udp://192.0.2.1\", \"tcp://192.0.2.1\", \"ws://192.0.2.1\"]\n\
         [[interface]]\nname = \"fleet\"\nmode = \"proxy\"\nlisten = \"udp://10.0.0.1:5090\"\n{shared}"
    )
}

/// The file of the first or the second cell.
fn cell(number: usize, shared: &str) -> String {
    let name = ["a", "b"][number - 1];
    format!(
        "[node]\ncell = \"{name}\"\n\
         [[interface]]\nname = \"outside\"\nlisten = \"udp://192.0.2.1{number}\"\nmedia.ports = \"20000-29999\"\n\
         [[interface]]\nname = \"fleet\"\nlisten = \"udp://10.0.{number}.1:5090\"\n{shared}"
    )
}

/// The shared part with further keys of the carrier.
fn with_carrier(keys: &str) -> String {
    SHARED.replace("peers = \"198.51.100.1\"\n", &format!("peers = \"198.51.100.1\"\n{keys}\n"))
}

/// The carrier as the front and each cell have it.
fn carriers(shared: &str) -> [sbc_contract::routing::TrunkConfig; 3] {
    [front(shared), cell(1, shared), cell(2, shared)].map(|text| {
        let config = good(&text);
        assert_eq!(config.mistakes, []);
        config.routing.trunks[1].clone()
    })
}

#[test]
fn the_shares_of_a_limit_follow_the_weights_and_add_up() {
    let carriers = carriers(&with_carrier("max-calls = 100\nmax-cps = 30"));
    let limits = carriers.map(|trunk| (trunk.limits.max_calls, trunk.limits.max_cps));
    assert_eq!(limits, [(None, None), (Some(33), Some(10.0)), (Some(67), Some(20.0))]);
}

#[test]
fn the_cell_of_a_trunk_has_its_whole_limit_and_its_registration() {
    let keys = "cell = \"b\"\nmax-calls = 2\nregister = [{ aor = \"me@carrier.example\" }]";
    let carriers = carriers(&with_carrier(keys));
    let own = carriers.map(|trunk| (trunk.limits.max_calls, trunk.register.len()));
    assert_eq!(own, [(None, 0), (Some(0), 0), (Some(2), 1)]);
}

#[test]
fn front_and_cells_refuse_the_same_mistakes() {
    let changed = |from: &str, to: &str| SHARED.replace(from, to);
    let core = "[[registrar.upstream]]\ntrunk = \"carrier\"\n";
    for (shared, problem) in [
        (with_carrier("") + core, "serves only one cell: name it in cell"),
        (with_carrier("cell = \"a\"") + core, "but \"b.example\" lives in another"),
        (with_carrier("max-calls = 29"), "max-calls leaves a cell less than 10: raise it to 30"),
        (with_carrier("max-cps = 1"), "max-cps leaves a cell less than 10"),
        (with_carrier("cell = \"c\""), "there is no [[fleet.cell]] \"c\""),
        (with_carrier("register = [{ aor = \"me@carrier.example\" }]"), "name it in cell"),
        (changed("the key of this fleet", "short"), "16 characters or more"),
        (changed("key = \"the key of this fleet\"", "key = []"), "the fleet has no key"),
        (changed("tenants = \"b.example\"", ""), "\"b.example\" has no cell"),
        (changed("tenants = \"b.example\"", "tenants = \"a.example\""), "has a cell already"),
        (changed("\"10.0.2.1\"", "\"10.0.1.1:5090\""), "is in the fleet twice"),
        (changed("\"10.0.2.1\"", "\"tcp://10.0.2.1\""), "speak UDP"),
    ] {
        for text in [front(&shared), cell(1, &shared)] {
            let problems = problems_in(&text);
            assert!(problems.iter().any(|it| it.contains(problem)), "{problem}: {problems:?}");
        }
    }
}

#[test]
fn a_node_must_have_a_place_in_its_fleet() {
    for (text, problem) in [
        (cell(1, SHARED).replace("cell = \"a\"", ""), "needs node.cell"),
        (cell(1, SHARED).replace("cell = \"a\"", "cell = \"c\""), "there is no [[fleet.cell]]"),
        (cell(1, SHARED).replace("name = \"fleet\"", "name = \"link\""), "needs an interface"),
        (cell(1, SHARED).replace("udp://10.0.1.1", "tcp://10.0.1.1"), "only udp listeners"),
        (front(SHARED).replacen("mode = \"proxy\"", "", 1), "all interfaces of a front"),
    ] {
        let problems = problems_in(&text);
        assert!(problems.iter().any(|it| it.contains(problem)), "{problem}: {problems:?}");
    }
}

#[test]
fn a_registered_contact_names_the_front_at_the_interface_of_its_trunk() {
    let shared = with_carrier("cell = \"a\"\nregister = [{ aor = \"me@carrier.example\" }]")
        .replace("\"carrier\"\ninterface = \"outside\"", "\"carrier\"\ninterface = \"inside\"");
    let inside = "[[interface]]\nname = \"inside\"\nlisten = \"udp://192.0.2.1:5070\"\n";
    let of_front = |shared: &str| front(&format!("{inside}mode = \"proxy\"\n{shared}"));
    let problems = problems_in(&of_front(&shared));
    assert!(problems.concat().contains("to fleet.addresses"), "{problems:?}");

    let shared = shared.replace("[fleet]", "[fleet]\naddresses.inside = \"sip.example.com:5070\"");
    good(&of_front(&shared));
    let config = good(&cell(1, &format!("{inside}media.ports = \"30000-39999\"\n{shared}")));
    for (name, port) in [("outside", 5060), ("inside", 5070)] {
        let interface = config.interfaces.iter().find(|it| *it.name == *name).unwrap();
        let fronted = interface.listeners.iter().find(|it| it.transport.is_fronted()).unwrap();
        assert_eq!(fronted.advertise_port, port);
    }
}
