//! The replay of a cell, whose peers are behind the front.

use super::*;

const CELL: &str = r#"
[node]
cell = "a"

[[interface]]
name = "fleet"
listen = "udp://10.0.1.1:5090"

[fleet]
key = "the key of this fleet"
address = "sip.example.com"
front = "10.0.0.1"
cell = [{ name = "a", peers = "10.0.1.1", tenants = "example.com" }, { name = "b", peers = "10.0.2.1" }]

[admission]"#;
const IN_FLEET: Edits<'static> = &[
    ("[admission]", CELL),
    ("name = \"pbx\"", "name = \"pbx\"\nthrough-front = true\nmax-calls = 20"),
    ("name = \"alpha\"", "name = \"alpha\"\nthrough-front = true"),
    ("name = \"beta\"", "name = \"beta\"\nthrough-front = true"),
];

fn in_cell(new: Edits<'_>, calls: &[pb::SampledCall]) -> pb::ReplayReport {
    Running::new(IN_FLEET).replay(&[IN_FLEET, new].concat(), calls)
}

#[test]
fn a_cell_sees_the_targets_and_the_callers_behind_its_front() {
    // The cell has no listener for TLS.
    let calls = [pb::SampledCall { transport: "tls".to_owned(), ..outbound("040222") }];
    let report = in_cell(&[("[\"alpha\", \"beta\"]", "[\"beta\"]")], &calls);
    let lines = lines(&report).join("\n");
    assert!(lines.starts_with("1 call would leave by beta instead of alpha"), "{lines}");
    assert!(
        report.losses[0].starts_with("emergency calls to 112 would be routed differently"),
        "{report:?}"
    );
}

#[test]
fn calls_that_move_to_another_cell_are_no_loss_unless_the_change_also_refuses_them() {
    let calls = [day(), vec![of_alice("040222")]].concat();
    let tenant = [
        (", tenants = \"example.com\"", ""),
        ("name = \"b\",", "name = \"b\", tenants = \"example.com\","),
    ];
    let trunk = [("max-calls = 20", "max-calls = 20\ncell = \"b\"")];
    for moved in [&tenant[..], &trunk] {
        let report = in_cell(moved, &calls);
        assert!(report.differences.is_empty() && report.losses.is_empty(), "{report:?}");
    }
    let unrouted = [("source = [\"pbx\", \"phones\"]", "source = \"pbx\"")];
    let losses = in_cell(&[&tenant[..], &unrouted].concat(), &calls).losses.join("\n");
    assert!(losses.contains("112 would be refused from trunk phones"), "{losses}");
}

#[test]
fn a_change_that_leaves_a_tenant_no_share_in_its_carriers_is_a_loss() {
    let pinned = |cell: &str| {
        ["alpha", "beta"].map(|name| {
            (
                format!("name = \"{name}\""),
                format!("name = \"{name}\"\nmax-calls = 20\ncell = \"{cell}\""),
            )
        })
    };
    let tenant = [
        (", tenants = \"example.com\"", ""),
        ("name = \"b\",", "name = \"b\", tenants = \"example.com\","),
    ];
    for (cell, more) in [("b", &tenant[..0]), ("a", &tenant[..])] {
        let carriers = pinned(cell);
        let mut edits: Vec<(&str, &str)> = more.to_vec();
        edits.extend(carriers.iter().map(|(from, to)| (from.as_str(), to.as_str())));
        let report = in_cell(&edits, &[of_alice("040222")]);
        assert!(
            report.losses.concat().contains("from trunk phones would be refused"),
            "{report:?}"
        );
    }
}

#[test]
fn so_is_one_that_moves_a_trunk_away_from_its_limited_carriers() {
    let edits = [
        ("max-calls = 20", "max-calls = 20\ncell = \"b\""),
        ("name = \"alpha\"", "name = \"alpha\"\nmax-calls = 20\ncell = \"a\""),
        ("name = \"beta\"", "name = \"beta\"\nmax-calls = 20\ncell = \"a\""),
    ];
    let report = in_cell(&edits, &[outbound("040222")]);
    assert!(report.losses.concat().contains("from trunk pbx would be refused"), "{report:?}");
}
