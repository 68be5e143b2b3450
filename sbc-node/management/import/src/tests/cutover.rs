//! The results for the time in which both servers run: the bridge, aliases and registrations.

use std::fs;
use std::time::Instant;

use sbc_contract::net::{Flow, InterfaceId, Transport};
use sbc_contract::registrar::KnownUsers;
use sbc_contract::routing::{RouteQuery, Routing, Table};
use sbc_files::time::{Utc, unix_ms};
use serde_json::{Value, json};

use super::peers::{source, trunk};
use crate::source::Memory;
use crate::testing::{Imported, options, run};

const SUBSCRIBER: &str = "id|username|domain|password";

/// The old server is in the network of a customer, and on the host of a gateway.
pub(super) fn tables(subscribers: &[&str]) -> Memory {
    Memory::default()
        .table("subscriber", SUBSCRIBER, subscribers)
        .table("dispatcher", "id|setid|destination", &["1|1|sip:192.0.2.9:5080"])
        .table("address", "id|grp|ip_addr|mask", &["1|1|192.0.2.0|24"])
}

pub(super) const BRIDGED: [&str; 8] = [
    "--listen",
    "192.0.2.10",
    "--old-server",
    "192.0.2.9",
    "--route",
    "address-1=dispatcher-1",
    "--route",
    "dispatcher-1=dispatcher-1",
];

/// The targets of a call from an address, each with the domain of its trunk; or its refusal.
pub(super) fn way(imported: &Imported, from: &str, called: &str) -> String {
    let now = Instant::now();
    let table = Table::build(imported.config.routing.clone(), None, now).unwrap();
    let mut routing = Routing::new(table.into(), 1);
    let (local, remote) = ("192.0.2.10:5060".parse().unwrap(), from.parse().unwrap());
    let flow =
        Flow { interface: InterfaceId(0), transport: Transport::Udp, local, remote, conn: None };
    let source = routing.identify(&flow).unwrap().clone();
    let registrar = imported.config.registrar.as_ref().unwrap();
    let known_users = Some(KnownUsers { policy: &registrar.policy, users: &registrar.users });
    let (ruri_user, ruri_host) = called.split_once('@').unwrap();
    let query = RouteQuery { ruri_user, ruri_host, known_users, ..RouteQuery::default() };
    let plan = match routing.route(now, &source, &query) {
        Ok(plan) => plan,
        Err(reject) => return reject.status.to_string(),
    };
    let targets = plan.targets.iter().map(|hop| match &hop.trunk.config.domain {
        _ if hop.trunk.config.users => "phones".to_owned(),
        Some(domain) => format!("{} as {domain}", hop.peer().host),
        None => hop.peer().host.to_string(),
    });
    targets.collect::<Vec<_>>().join(", ")
}

#[test]
fn only_calls_for_users_cross_the_bridge_and_none_returns() {
    let imported = run(tables(&["1|bob|a.example|x"]), &BRIDGED);
    for (from, called, expected) in [
        ("192.0.2.77:5060", "bob@192.0.2.10", "phones, 192.0.2.9 as a.example"),
        ("192.0.2.77:5060", "+4930@a.example", "192.0.2.9"),
        ("192.0.2.9:5060", "bob@a.example", "phones"),
        ("192.0.2.9:5060", "+4930@a.example", "404"),
    ] {
        assert_eq!(way(&imported, from, called), expected, "{from} calls {called}");
    }
}

#[test]
fn no_row_gives_the_old_server_its_routes_or_its_dialplan() {
    let rule = ["1|1|1|^00|^00(.*)$|+\\1"];
    for rows in [
        &["1|1|192.0.2.9|32|5060|any"][..],
        &["1|1|192.0.2.9|32|5060|udp"],
        &["1|1|192.0.2.9|32|0|udp"],
        &["1|2|192.0.2.9|32|0|any", "2|1|192.0.2.0|24|5060|any"],
    ] {
        let tables = Memory::default()
            .table("subscriber", SUBSCRIBER, &["1|bob|a.example|x"])
            .table("dispatcher", "id|setid|destination", &["1|1|sip:192.0.2.9:5060"])
            .table("address", "id|grp|ip|mask|port|proto", rows)
            .table("dialplan", "id|dpid|match_op|match_exp|subst_exp|repl_exp", &rule);
        let imported = run(tables, &[&BRIDGED[..], &["--dialplan", "1"]].concat());
        assert_eq!(source(&imported, "192.0.2.9:5060").unwrap(), "old-server -", "{rows:?}");
        assert!(trunk(&imported, "old-server").translate_in.is_empty());
        assert!(imported.findings().contains(&"dispatcher 1 part".to_owned()));
    }
}

#[test]
fn the_old_server_gets_the_domain_of_the_called_user_if_it_knows_that() {
    let arguments = [&BRIDGED[..], &["--domain-alias", "c.example=b.example"]].concat();
    let imported = run(tables(&["1|bob|a.example|x", "2|bob|b.example|x"]), &arguments);
    for (host, domain) in [("a", "a"), ("b", "b"), ("c", "b")] {
        let way = way(&imported, "192.0.2.77:5060", &format!("bob@{host}.example"));
        assert_eq!(way, format!("phones, 192.0.2.9 as {domain}.example"));
    }
    let imported = run(tables(&["1|bob||x"]), &BRIDGED);
    assert_eq!(way(&imported, "192.0.2.77:5060", "bob@192.0.2.10"), "phones, 192.0.2.9");
}

#[test]
fn all_hosts_of_the_old_server_mean_its_only_domain() {
    let tables = || {
        let subscribers = ["1|alice|a.example|x", "2|bob|b.example|x"];
        tables(&subscribers).table("domain", "id|domain", &["1|C.example"])
    };
    let domains = |arguments: &[&str]| {
        let imported = run(tables(), &[&BRIDGED, arguments].concat());
        let aliases = &imported.config.registrar.as_ref().unwrap().policy.domain_aliases;
        let hosts = ["b.example", "c.example", "d.example", "192.0.2.9", "192.0.2.10"];
        hosts.map(|host| aliases.domain(host).to_owned())
    };
    assert_eq!(
        domains(&["--domain", "a.example", "--domain-alias", "D.example:5060"]),
        ["a.example"; 5]
    );
    assert_eq!(
        domains(&["--domain-alias", "d.example=b.example"]),
        ["b.example", "c.example", "b.example", "192.0.2.9", "192.0.2.10"]
    );
    for (alias, cause) in
        [("d.example", "d.example=DOMAIN"), ("b.example=a.example", "--domain puts")]
    {
        let dir = tempfile::tempdir().unwrap();
        let error = crate::convert(&mut tables(), &options(&["--domain-alias", alias]), dir.path());
        assert!(error.unwrap_err().to_string().contains(cause), "{alias}");
    }
}

fn registrations(columns: &str, rows: &[String]) -> (Vec<Value>, Vec<String>) {
    let rows: Vec<&str> = rows.iter().map(String::as_str).collect();
    let tables = Memory::default().table("subscriber", SUBSCRIBER, &["1|bob|a.example|x"]);
    let imported = run(tables.table("location", columns, &rows), &["--registrations"]);
    let file = fs::read_to_string(imported.dir.join("registrations.json")).unwrap();
    (file.lines().map(|line| serde_json::from_str(line).unwrap()).collect(), imported.findings())
}

#[test]
fn a_contact_keeps_its_nat_address_unless_it_is_on_a_connection() {
    let rows = [
        "1|Bob|NULL|sip:b@10.0.0.5|sip:198.51.100.1:4000|0.50|udp:192.0.2.9:5060|<urn:uuid:1>",
        "2|bob||sip:b@10.0.0.5|sip:198.51.100.1:4001;transport=tcp|-1||",
        "3|bob||sip:b@198.51.100.2||-1|tls:192.0.2.9:5061|",
        "4|nobody||sip:b@198.51.100.2||-1||",
        "5|bob||mailto:b||-1||",
    ];
    let rows = rows.map(|row| format!("{row}|{}", unix_ms() / 1_000 + 86_400));
    let columns = "id|username|domain|contact|received|q|socket|instance|expires";
    let (lines, findings) = registrations(columns, &rows);
    let contact = json!({
        "uri": "sip:b@10.0.0.5", "interface": "sip", "transport": "udp", "path": "", "q": 500,
        "remote": "198.51.100.1:4000", "natted": true, "instance": "urn:uuid:1", "reg_id": 0,
        "expires_s": 7_200,
    });
    assert_eq!(lines, [json!({ "aor": "bob@a.example", "contacts": [contact] })]);
    assert_eq!(
        findings,
        ["location 2 out", "location 3 out", "location 4 out username", "location 5 out"]
    );
}

#[test]
fn a_contact_has_its_time_left_in_every_time_zone() {
    let columns = "id|username|contact|last_modified|expires";
    for zone_s in [-8 * 3_600, 0, 5 * 3_600 + 1_800] {
        let now_s = (unix_ms() / 1_000).saturating_add_signed(zone_s);
        let at = |seconds: u64| Utc(seconds * 1_000).to_string()[..19].replace('T', " ");
        let rows = [
            format!("1|bob|sip:198.51.100.1|{}|{}", at(now_s - 100), at(now_s + 200)),
            format!("2|bob|sip:198.51.100.2|{}|{}", at(now_s), at(now_s + 300)),
            format!("3|bob|sip:198.51.100.3|{}|{}", at(now_s - 900), at(now_s - 1)),
            "4|bob|sip:198.51.100.4|2000-01-01 00:00:01|1970-01-01 01:00:00".to_owned(),
            // A day of 2023, as SQLite has it.
            "5|bob|sip:198.51.100.5||2460000.5".to_owned(),
        ];
        let (lines, findings) = registrations(columns, &rows);
        let left: Vec<_> = lines.iter().map(|line| &line["contacts"][0]["expires_s"]).collect();
        assert_eq!(json!(left), json!([200, 300, 7_200]));
        let expected = ["3 out", "4 part", "5 out"].map(|row| format!("location {row} expires"));
        assert_eq!(findings, expected);
    }
}
