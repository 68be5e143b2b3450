//! Addresses, dispatcher sets, the load balancer and registrations.

use std::sync::Arc;
use std::time::Instant;

use sbc_contract::net::{Flow, InterfaceId, Transport};
use sbc_contract::routing::{Routing, Strategy, Table, TrunkConfig};

use crate::source::Memory;
use crate::testing::{Imported, run};

const KAMAILIO: &str = "id|setid|destination|flags|priority|attrs|description";
const OPENSIPS: &str = "id|setid|destination|socket|state|probe_mode|weight|priority|attrs";

pub(super) fn trunk<'i>(imported: &'i Imported, name: &str) -> &'i TrunkConfig {
    let found = imported.config.routing.trunks.iter().find(|trunk| &*trunk.name == name);
    found.unwrap_or_else(|| panic!("no {name} in\n{}", imported.toml))
}

/// The order of a group, and its trunks with their weights.
fn group(imported: &Imported, name: &str) -> (Strategy, String) {
    let group = imported.config.routing.groups.iter().find(|group| &*group.name == name).unwrap();
    let members = group.members.iter().map(|member| format!("{}={}", member.trunk, member.weight));
    (group.strategy, members.collect::<Vec<_>>().join(" "))
}

/// The trunk that gets the requests from an address, with its class.
pub(super) fn source(imported: &Imported, remote: &str) -> Option<String> {
    let table = Table::build(imported.config.routing.clone(), None, Instant::now()).unwrap();
    let (local, remote) = ("127.0.0.1:5060".parse().unwrap(), remote.parse().unwrap());
    let (interface, transport) = (InterfaceId(0), Transport::Udp);
    let routing = Routing::new(Arc::new(table), 0);
    let trunk = routing.identify(&Flow { interface, transport, local, remote, conn: None })?;
    Some(format!("{} {}", trunk.name(), trunk.config.class.as_deref().unwrap_or("-")))
}

#[test]
fn the_columns_of_a_kamailio_set_choose_its_order() {
    let rows = [
        "1|1|sip:192.0.2.1|0|0||a",
        "2|1|sip:192.0.2.2|9|5||b",
        "3|1|sip:192.0.2.3|1|0||c",
        "4|1|sip:192.0.2.1:5060|0|0||again",
        "5|2|sip:192.0.2.1|8|0|weight=70;duid=x|",
        "6|2|sip:192.0.2.2|0|0|weight=30;socket=udp:10.0.0.1|",
        "7|3|sip:192.0.2.4|0|0|maxload=20|d",
        "8|4|sip:192.0.2.1|NULL|NULL|NULL|NULL",
        "9|4|192.0.2.999|0|0||",
    ];
    let imported = run(Memory::default().table("dispatcher", KAMAILIO, &rows), &[]);
    assert_eq!(group(&imported, "dispatcher-1"), (Strategy::Ordered, "b=1 a=1 c=1".into()));
    assert_eq!(group(&imported, "dispatcher-2"), (Strategy::Weighted, "b=30 a=70".into()));
    assert_eq!(group(&imported, "dispatcher-3").0, Strategy::LeastCalls);
    assert_eq!(group(&imported, "dispatcher-4"), (Strategy::RoundRobin, "a=1".into()));
    assert!(trunk(&imported, "b").enabled && trunk(&imported, "b").probe.is_some());
    assert!(!trunk(&imported, "c").enabled);
    assert_eq!(
        imported.findings(),
        [
            "dispatcher 2 part flags",
            "dispatcher 3 part flags",
            "dispatcher 4 part destination",
            "dispatcher 6 part attrs",
            "dispatcher 9 out destination"
        ]
    );
}

#[test]
fn weights_that_kamailio_read_in_another_way_are_reported() {
    for (first, second, reported) in [
        ("0|0|weight=30", "0|0|weight=70", &[][..]),
        ("0|0|weight=1", "0|0|weight=3", &[1, 2]),
        ("4|0|weight=30", "0|0|weight=70", &[1]),
        ("0|0|rweight=200", "4|0|rweight=1", &[1]),
        ("0|1|rweight=5", "0|0|rweight=5", &[1, 2]),
    ] {
        let rows =
            [&*format!("1|1|sip:192.0.2.1|{first}|"), &format!("2|1|sip:192.0.2.2|{second}|")];
        let mut findings =
            run(Memory::default().table("dispatcher", KAMAILIO, &rows), &[]).findings();
        findings.sort();
        let lines: Vec<_> =
            reported.iter().map(|id| format!("dispatcher {id} part attrs")).collect();
        assert_eq!(findings, lines, "{first} {second}");
    }
}

#[test]
fn opensips_has_states_and_weights_in_columns() {
    let rows = [
        "1|1|sip:a.example|NULL|0|1|3|0|NULL",
        "2|1|sip:b.example;transport=tcp|udp:10.0.0.1|1|0|fs://:pw@b.example|0|x",
    ];
    let imported = run(Memory::default().table("dispatcher", OPENSIPS, &rows), &[]);
    let members = "a.example=3 b.example=1".into();
    assert_eq!(group(&imported, "dispatcher-1"), (Strategy::Weighted, members));
    assert!(
        trunk(&imported, "a.example").probe.is_some() && !trunk(&imported, "b.example").enabled
    );
    assert_eq!(
        imported.findings(),
        ["dispatcher 2 part socket", "dispatcher 2 part weight", "dispatcher 2 part attrs"]
    );
    assert!(!imported.report.contains(":pw@"), "{}", imported.report);
}

#[test]
fn each_resource_of_the_load_balancer_has_its_own_limits() {
    let rows = [
        "1|1|sip:192.0.2.1|pstn=30; vm/s=30|2|a",
        "2|1|sip:192.0.2.2|pstn=10;x=0|0|b",
        "3|1|sip:c||0|",
    ];
    let columns = "id|group_id|dst_uri|resources|probe_mode|description";
    let imported = run(Memory::default().table("load_balancer", columns, &rows), &[]);
    assert_eq!(group(&imported, "lb-1-pstn"), (Strategy::LeastCalls, "a-pstn=30 b-pstn=10".into()));
    assert_eq!(group(&imported, "lb-1-vm").1, "a-vm=30");
    assert!(trunk(&imported, "a-vm").probe.is_some() && imported.toml.contains("max-calls = 10"));
    assert_eq!(
        imported.findings(),
        ["load_balancer 2 part resources", "load_balancer 3 out resources"]
    );
}

#[test]
fn a_source_has_one_trunk_and_only_the_routes_that_it_was_given() {
    let tables = Memory::default()
        .table(
            "dispatcher",
            KAMAILIO,
            &[
                "1|1|sip:192.0.2.1|0|0||a",
                "2|1|sip:192.0.2.1:5070|0|0||b",
                "3|1|sip:10.1.0.9|0|0||inside",
                "4|2|sip:192.0.2.7|4|0||off",
            ],
        )
        .table(
            "address",
            "id|grp|ip|mask|port|proto|pattern|context_info",
            &[
                "1|1|192.0.2.1|32|0|any|NULL|",
                "2|2|10.1.2.3|16|0|any|NULL|lan",
                "3|1|192.0.2.7|32|0|any|NULL|",
                "4|1|192.0.2.8|32|5080|udp|NULL|",
                "5|2|0.0.0.0|0|0|any|NULL|",
                "6|2|192.0.2.9|32|0|any|^sip:1|",
                "7|9|192.0.2.66|32|0|any|NULL|",
            ],
        );
    let closed = run(tables.clone(), &[]);
    assert!(closed.config.routing.trunks.iter().all(|trunk| trunk.class.is_none()));
    let arguments = ["--route", "address-2=dispatcher-1", "--skip-address-group", "9"];
    let imported = run(tables, &arguments);
    for (remote, trunk) in [
        ("192.0.2.1:5060", Some("a -")),
        ("192.0.2.1:5070", Some("b -")),
        ("10.1.0.9:5060", Some("inside via-dispatcher-1")),
        ("10.1.200.1:5060", Some("address-2-lan via-dispatcher-1")),
        ("192.0.2.7:5060", Some("address-1-2 -")),
        ("192.0.2.8:5080", Some("address-1 -")),
        ("192.0.2.8:5060", None),
        ("192.0.2.9:5060", None),
        ("192.0.2.66:5060", None),
    ] {
        assert_eq!(source(&imported, remote).as_deref(), trunk, "{remote}\n{}", imported.toml);
    }
    assert_eq!(
        imported.findings(),
        ["address 5 out mask", "address 6 out pattern", "address 7 out grp"]
    );
}

#[test]
fn accounts_at_one_carrier_become_trunks_that_register() {
    let hash = "0123456789abcdef0123456789abcdef";
    let columns =
        "id|registrar|proxy|aor|username|password|binding_URI|binding_params|expiry|state";
    let rows = [
        "1|sip:c.example|sip:192.0.2.1|sip:100@c.example|u100|pw|sip:alice@10.0.0.1|;x=1|5|0",
        &format!(
            "2|sip:r.example|sip:192.0.2.1|sip:101@c.example|NULL|0x{hash}|sip:10.0.0.1|NULL|NULL|0"
        ),
        "3|sip:c.example|NULL|sip:102@c.example|NULL|NULL|sip:102@10.0.0.1|NULL|NULL|1",
    ];
    let imported = run(Memory::default().table("registrant", columns, &rows), &[]);
    let (one, two) = (trunk(&imported, "registrant-1"), trunk(&imported, "registrant-2"));
    let first = &one.register[0];
    assert_eq!(
        (&*first.aor, &*first.contact_user, first.expires.as_secs()),
        ("100@c.example", "alice", 10)
    );
    assert!(one.credentials[0].is_for("any") && &*one.credentials[0].username == "u100");
    assert_eq!((&*two.register[0].registrar, &*two.register[0].contact_user), ("r.example", "101"));
    assert!(two.credentials[0].is_ha1 && two.register[0].match_contact);
    assert_eq!(
        imported.findings(),
        ["registrant 1 part expiry", "registrant 1 part binding_params", "registrant 3 out state"]
    );
}

#[test]
fn the_contact_of_an_account_names_the_user_of_one_tenant() {
    let subscribers = ["1|100|a.example|pw", "2|100|b.example|pw"];
    let account = ["1|100|b.example|700|c.example"];
    let tables = Memory::default()
        .table("subscriber", "id|username|domain|password", &subscribers)
        .table("uacreg", "id|l_username|l_domain|r_username|r_domain", &account);
    let imported = run(tables, &[]);
    let contact = &trunk(&imported, "uacreg-1").register[0].contact_user;
    let users = &imported.config.registrar.as_ref().unwrap().users;
    assert_eq!(users.domain_of(contact), Some("b.example"));
    assert_eq!(users.resolve(&format!("{contact}@b.example")), "100@b.example");
}

#[test]
fn peers_with_tls_or_ipv6_get_listeners_that_are_marked() {
    let rows = ["1|1|sips:[2001:db8::1]|0|0||"];
    let imported = run(Memory::default().table("dispatcher", KAMAILIO, &rows), &[]);
    assert!(imported.toml.contains("\"tls://[::1]:5061\""), "{}", imported.toml);
    for task in ["replace ::1 by --listen", "replace self-signed.pem"] {
        assert!(imported.toml.contains(task) && imported.summary.contains(task), "{task}");
    }
}

#[test]
fn the_listener_for_tls_takes_no_port_of_the_options() {
    let tables = Memory::default().table("dispatcher", KAMAILIO, &["1|1|sips:192.0.2.1|0|0||"]);
    let imported = run(tables, &["--listen", "192.0.2.10:5060", "--listen", "192.0.2.10:5061"]);
    assert!(imported.toml.contains("\"tls://192.0.2.10:5062\""), "{}", imported.toml);
}

#[test]
fn an_address_that_is_the_domain_of_the_phones_is_not_their_source() {
    let rows = ["1|alice|192.0.2.1|pw"];
    let tables = Memory::default().table("subscriber", "id|username|domain|password", &rows);
    assert_eq!(source(&run(tables, &[]), "192.0.2.1:5060"), None);
}

#[test]
fn half_of_the_internet_is_no_source() {
    let rows = ["1|128.0.0.0|1", "2|2000::|3", "3|10.0.0.0|8", "4|fd00::|8"];
    let imported = run(Memory::default().table("address", "id|ip_addr|mask", &rows), &[]);
    assert_eq!(imported.findings(), ["address 1 out mask", "address 2 out mask"]);
}

#[test]
fn a_balancer_without_a_media_relay_is_offered_a_proxy_and_becomes_one() {
    let rows = ["1|1|sip:192.0.2.1|0|0|maxload=20|a", "2|1|sip:192.0.2.2|0|0||b"];
    let tables = || Memory::default().table("dispatcher", KAMAILIO, &rows);
    assert!(run(tables(), &[]).summary.contains("--proxy"));
    let with_relay = tables().table("rtpengine", "id|url", &["1|udp:127.0.0.1:2223"]);
    assert!(!run(with_relay, &[]).summary.contains("--proxy"));
    let with_users =
        tables().table("subscriber", "id|username|domain|password", &["1|a|a.example|x"]);
    assert!(!run(with_users, &[]).summary.contains("--proxy"));

    let imported = run(tables(), &["--proxy", "--route", "dispatcher-1=dispatcher-1"]);
    assert!(imported.config.has_proxy());
    assert_eq!(group(&imported, "dispatcher-1"), (Strategy::Weighted, "b=1 a=1".into()));
    assert_eq!(imported.findings(), ["dispatcher 1 part attrs"]);
    let imported = run(tables(), &["--proxy", "--dispatcher-hash", "call-id"]);
    assert_eq!(group(&imported, "dispatcher-1").0, Strategy::CallId);
    assert_eq!(trunk(&imported, "a").domain, None);

    let routed = Memory::default()
        .table("dr_gateways", "gwid|address|description", &["1|192.0.2.9:5070|gw"])
        .table("dr_rules", "ruleid|groupid|prefix|gwlist", &["1|0|49|1"]);
    let imported = run(routed, &["--proxy"]);
    let mut domains = imported.config.routing.trunks.iter().map(|trunk| trunk.domain.as_deref());
    assert!(domains.any(|domain| domain == Some("192.0.2.9")), "{}", imported.toml);
}
