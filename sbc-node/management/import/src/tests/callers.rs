//! The rights of sources and accounts. `tests/e2e/imported_callers` compares those of Kamailio's
//! tables with a real Kamailio.

use std::sync::Arc;
use std::time::Instant;

use proptest::prelude::*;
use sbc_base::cidr::Cidr;
use sbc_contract::net::{Flow, InterfaceId, Transport};
use sbc_contract::routing::{Routing, Table};

use super::peers::{source, trunk};
use crate::source::Memory;
use crate::testing::{Imported, options, run};

const ACCOUNT: &str = "id|r_username|r_domain|auth_password|auth_proxy";

fn dispatcher(rows: &[&str]) -> Memory {
    Memory::default().table("dispatcher", "id|setid|destination|flags", rows)
}

fn class<'i>(imported: &'i Imported, name: &str) -> Option<&'i str> {
    trunk(imported, name).class.as_deref()
}

#[test]
fn each_port_of_a_host_has_the_routes_of_its_own_rows() {
    let tables = dispatcher(&["1|1|sip:192.0.2.1:5060|0", "2|2|sip:192.0.2.1:5072|0"]);
    let imported = run(tables.clone(), &["--route", "dispatcher-2=dispatcher-1"]);
    let sources =
        |imported| [5060, 5072, 6200].map(|p| source(imported, &format!("192.0.2.1:{p}")));
    let [first, second] = ["gw-192.0.2.1 -", "gw-192.0.2.1-2 via-dispatcher-1"].map(String::from);
    assert_eq!(sources(&imported), [Some(first.clone()), Some(second.clone()), None]);
    assert_eq!(
        std::fs::read_to_string(imported.dir.join("callers.csv")).unwrap(),
        "\u{feff}source,rows,callers,set\n192.0.2.1:5060,dispatcher 1,dispatcher-1,\n\
         192.0.2.1:5072,dispatcher 2,dispatcher-2,dispatcher-1\n"
    );
    assert!(imported.summary.contains("dispatcher-2 may use dispatcher-1: 192.0.2.1:5072\n"));
    let wider =
        run(tables, &["--route", "dispatcher-2=dispatcher-1", "--any-port", "dispatcher-1"]);
    assert_eq!(sources(&wider), [Some(first.clone()), Some(second), Some(first)]);
}

#[test]
fn a_gateway_that_is_disabled_or_has_a_capacity_calls_by_another_trunk() {
    let tables = Memory::default()
        .table("dr_gateways", "id|gwid|address|state", &["1|off|192.0.2.1|1"])
        .table("dispatcher", "id|setid|destination|state|weight", &["1|1|sip:gw.example|1|1"])
        .table("load_balancer", "id|group_id|dst_uri|resources", &["1|1|sip:192.0.2.2|pstn=1"]);
    let imported = run(tables, &[]);
    assert_eq!(source(&imported, "192.0.2.1:5060").unwrap(), "off-in -");
    assert_eq!(source(&imported, "192.0.2.2:5060").unwrap(), "gw-192.0.2.2-pstn-in -");
    // OpenSIPS gives an address without a port that of its transport.
    assert_eq!(source(&imported, "192.0.2.1:5070"), None);
    let named = trunk(&imported, "gw.example-in");
    assert!(named.enabled && !named.outbound_only && &*named.peers[0].host == "gw.example");
    assert!(!trunk(&imported, "off").enabled && trunk(&imported, "gw.example").outbound_only);
}

#[test]
fn a_name_gets_no_routes_that_only_one_of_its_ports_had() {
    let rows = ["1|1|sip:a.example:5071|0", "2|2|sip:a.example:5072|0", "3|1|sip:b.example:5071|0"];
    let imported = run(dispatcher(&rows), &["--route", "dispatcher-1=dispatcher-2"]);
    let classes = ["a.example", "a.example-2", "b.example"].map(|name| class(&imported, name));
    assert_eq!(classes, [None, None, Some("via-dispatcher-2")]);
    assert_eq!(imported.findings(), [1, 2, 3].map(|id| format!("dispatcher {id} part")));
}

#[test]
fn rows_that_let_nobody_in_become_no_source() {
    let addresses = ["1|1|branch.example|1", "2|1|192.0.2.5|0", "3|0|192.0.2.6|1"];
    let gateways = ["1|1|NULL|gw.example|5060|1", "2|1|192.0.2.3|NULL|5060|1"];
    let tables = dispatcher(&["1|1|sip:a.example|16"])
        .table("address", "id|grp|ip|enabled", &addresses)
        .table("dr_gateways", "gwid|address|tenant", &["7|192.0.2.2|4"])
        .table("uacreg", "id|r_username|r_domain|enabled", &["1|a|192.0.2.4|0"])
        .table("lcr_gw", "id|lcr_id|ip_addr|hostname|port|transport", &gateways);
    let imported = run(tables, &["--server", "opensips", "--route", "address-1=dispatcher-1"]);
    let callers = imported.config.routing.trunks.iter().filter(|trunk| !trunk.outbound_only);
    assert_eq!(callers.map(|trunk| &*trunk.name).collect::<Vec<_>>(), ["address-0"]);
    assert!(class(&imported, "address-0").is_none() && !trunk(&imported, "uacreg-1").enabled);
    assert!(trunk(&imported, "uacreg-1").register.is_empty());
    for finding in [
        "address 1 out ip",
        "address 2 out enabled",
        "address 3 part grp",
        "dr_gateways 7 part tenant",
        "lcr_gw 1 part ip_addr",
    ] {
        assert!(imported.findings().iter().any(|own| own == finding), "{finding}");
    }
}

#[test]
fn a_gateway_of_lcr_needs_its_port_and_transport_unless_the_script_ignored_them() {
    let rows = [
        "1|1|192.0.2.1|5060|1",
        "2|1|192.0.2.2|NULL|1",
        "3|1|192.0.2.3|5060|NULL",
        "4|1|192.0.2.3|5060|1",
    ];
    let tables = Memory::default().table("lcr_gw", "id|lcr_id|ip_addr|port|transport", &rows);
    let known =
        |imported| [1, 2, 3].map(|n| source(imported, &format!("192.0.2.{n}:5060")).is_some());
    let (exact, any) = (run(tables.clone(), &[]), run(tables, &["--any-port", "lcr-gateways"]));
    assert_eq!((known(&exact), known(&any)), ([true, false, false], [true; 3]));
    let lines = ["lcr_gw 2 part port", "lcr_gw 3 part transport", "lcr_gw 4 part transport"];
    assert_eq!((exact.findings(), any.findings()), (lines.map(String::from).to_vec(), vec![]));
}

#[test]
fn a_misspelt_option_about_callers_ends_the_import() {
    for arguments in [
        ["--require", "dispatcher.enabld=1"],
        ["--require", "dispatcher.flags=0"],
        ["--any-port", "dispatcher-2"],
        ["--before-users", "dr-1"],
    ] {
        let (mut tables, dir) =
            (dispatcher(&["1|1|sip:192.0.2.1|0"]), tempfile::tempdir().unwrap());
        let result = crate::convert(&mut tables, &options(&arguments), &dir.path().join("result"));
        assert!(result.unwrap_err().to_string().starts_with(arguments[0]));
    }
}

#[test]
fn the_routes_of_an_account_pass_to_no_other_account_or_row_of_its_server() {
    let accounts = ["1|a|c.example|pw|sip:192.0.2.1", "2|b|c.example|pw|sip:192.0.2.1"];
    let tables = dispatcher(&["1|1|sip:192.0.2.1:5060|0"]).table("uacreg", ACCOUNT, &accounts);
    let imported = run(tables.clone(), &["--route", "uacreg-2=dispatcher-1"]);
    let trunks = imported.config.routing.trunks.iter().filter(|trunk| trunk.class.is_some());
    assert_eq!(trunks.map(|trunk| &*trunk.name).collect::<Vec<_>>(), ["uacreg-2"]);
    assert!(trunk(&imported, "uacreg-2").outbound_only);
    // A call to a Contact still comes from the gateway.
    let imported = run(tables, &["--route", "dispatcher-1=uacreg-2"]);
    assert_eq!(class(&imported, "uacreg-1"), Some("via-uacreg-2"));
    assert_eq!(source(&imported, "192.0.2.1:6200").unwrap(), "uacreg-1-in -");
    let account = ["1|a|c.example|pw|sip:192.0.2.1:5060"];
    let imported = run(Memory::default().table("uacreg", ACCOUNT, &account), &[]);
    assert_eq!(source(&imported, "192.0.2.1:6200"), None);
}

#[test]
fn a_gateway_gets_the_only_account_of_its_host_and_port() {
    let hosts = ["192.0.2.1:5060", "192.0.2.1:5070", "b.example", "192.0.2.3"];
    let rows: Vec<_> = (1..).zip(hosts).map(|(id, host)| format!("{id}|{host}")).collect();
    let accounts = [
        "1|a|a.example|pw|sip:192.0.2.1",
        "2|b|b.example|pw|sip:192.0.2.2",
        "3|c|192.0.2.3|pw|",
        "4|d|192.0.2.3|pw|",
        "5|e|e.example|pw|",
    ];
    let tables = Memory::default()
        .table("dr_gateways", "gwid|address", &rows.iter().map(|row| &**row).collect::<Vec<_>>())
        .table("uacreg", ACCOUNT, &accounts);
    let imported = run(tables, &[]);
    let user =
        |id| trunk(&imported, &format!("dr-gw-{id}")).credentials.first().map(|c| &*c.username);
    assert_eq!([1, 2, 3, 4].map(user), [Some("a"), None, Some("b"), None]);
    assert_eq!(imported.findings(), [1, 2, 3, 4].map(|id| format!("uacreg {id} part")));
    assert!(imported.summary.contains("no gateway has: 1."), "{}", imported.summary);
}

#[test]
fn secrets_in_attributes_uris_and_descriptions_reach_no_report_and_no_name() {
    let rows = [
        "1|1|sip:192.0.2.1|x=hunter2|Carrier, Password: hunter2",
        "2|1|sipuser:hunter2@192.0.2.2||",
        "3|1|sip:192.0.2.3;key=hunter2||",
        "4|1|sip:192.0.2.4?auth=hunter2||",
        "5|1|192.0.2.5 pw hunter2||",
    ];
    let tables = Memory::default()
        .table("dispatcher", "id|setid|destination|attrs|description", &rows)
        .table("dr_gateways", "gwid|address|pri_prefix|attrs", &["1|192.0.2.6|hunter2#|hunter2"]);
    let imported = run(tables, &[]);
    assert_eq!(imported.findings().len(), 7, "{}", imported.report);
    let callers = std::fs::read_to_string(imported.dir.join("callers.csv")).unwrap();
    let names = imported.config.routing.trunks.iter().map(|trunk| &*trunk.name);
    let shown = names.chain([&*imported.report, &imported.summary, &callers]).collect::<String>();
    assert!(!shown.contains("hunter2"), "{shown}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_request_follows_the_first_route_option_whose_list_has_it(
        rows in prop::collection::vec(
            (
                prop::sample::select(vec![("10.0.0.0", 24), ("10.0.0.0", 30), ("10.0.0.1", 32)]),
                prop::sample::select(vec![0_u16, 5060, 5070]),
                prop::sample::select(vec!["any", "udp", "tcp"]),
            ),
            1..6,
        ),
    ) {
        let mut texts = [Vec::new(), Vec::new(), Vec::new()];
        for (id, ((ip, mask), port, proto)) in (1..).zip(&rows) {
            texts[0].push(format!("{id}|{id}|{ip}|{mask}|{port}|{proto}"));
            texts[1].push(format!("{id}|{id}|sip:192.0.2.1|0"));
            texts[2].push(format!("--route=address-{id}=dispatcher-{id}"));
        }
        let [addresses, sets, arguments] =
            texts.each_ref().map(|list| list.iter().map(String::as_str).collect::<Vec<_>>());
        let tables = dispatcher(&sets).table("address", "id|grp|ip|mask|port|proto", &addresses);
        let config = run(tables, &arguments).config.routing;
        let routing = Routing::new(Arc::new(Table::build(config, None, Instant::now()).unwrap()), 0);
        for remote in ["1:5060", "1:5070", "1:6200", "2:5060", "2:6200", "9:5070", "9:6200"] {
            for transport in [Transport::Udp, Transport::Tcp] {
                let remote: std::net::SocketAddr = format!("10.0.0.{remote}").parse().unwrap();
                let first = rows.iter().position(|((ip, mask), port, proto)| {
                    Cidr::new(ip.parse().unwrap(), *mask).contains(remote.ip())
                        && [0, remote.port()].contains(port)
                        && ["any", transport.as_str()].contains(proto)
                });
                let local = "127.0.0.1:5060".parse().unwrap();
                let flow = Flow { interface: InterfaceId(0), transport, local, remote, conn: None };
                let class = routing.identify(&flow).map(|trunk| trunk.config.class.clone());
                let wanted = first.map(|at| Some(format!("via-dispatcher-{}", at + 1).into()));
                prop_assert_eq!(class, wanted, "{} by {}", remote, transport);
            }
        }
    }
}
