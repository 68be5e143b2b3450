//! Tests of the bounds of a portal.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use sbc_contract::registrar::{User, Users};
use sbc_contract::routing::{Assignment, Table};
use serde_json::json;

use super::*;
use crate::Config;
use crate::documents::{Version, load};

const NODE: &str = r#"
interface = [{ name = "out", listen = "udp://192.0.2.1" }, { name = "in", listen = "udp://10.0.0.1" }]
control = { listen = "127.0.0.1:8088", provision-token = "sixteen characters" }
"#;
const OPEN: &str = r#"
admission.emergency = "112"
trunk = { name = "pbx", interface = "in", peers = "10.0.0.2" }
[[class]]
name = "customers"
interface = "out"
max-calls = 10
"#;
const BOUNDS: &str = r#"
[class.portal]
keys = ["peers", "sources", "max-calls", "attestation"]
max-calls = 50
values = { attestation = ["B", "C"] }
networks = "198.51.0.0/16"
numbers = "+4930555"
fallbacks = ["+4917", "11"]
[[class]]
name = "small"
interface = "out"
portal = {}
"#;

fn loaded(document: &str, provisioned: &str) -> Result<Config, Vec<crate::Problem>> {
    let version = Version { document, provisioned, files: &BTreeMap::new() };
    load(NODE, Path::new("/"), &version, &[])
}

fn customer(name: &str, sources: &str) -> String {
    format!(
        "[[trunk]]\nname = '{name}'\nclass = 'customers'\npeers = '198.51.100.1'\nsources = '{sources}'\n"
    )
}

fn bounded() -> std::sync::Arc<Portal> {
    let groups = "[[group]]\nname = 'own'\ntrunks = 'acme'\n[[group]]\nname = 'mixed'\ntrunks = ['acme', 'pbx']\n";
    loaded(&format!("{OPEN}{BOUNDS}"), &(customer("acme", "198.51.100.1") + groups)).unwrap().portal
}

#[test]
fn check_warns_of_a_class_without_bounds_and_refuses_bounds_that_mean_nothing() {
    let warnings = |document: &str| loaded(document, "").unwrap().mentioned.doubts;
    assert!(warnings(OPEN)[0].message.contains("class \"customers\" has no [class.portal]"));
    assert_eq!(warnings(&format!("{OPEN}{BOUNDS}")), []);
    for (keys, fault) in [
        ("keys = 'max-cals'", "not a setting"),
        ("keys = 'rates'", "not a setting"),
        ("max-calls = 5", "not listed in its `keys`"),
        ("networks = 'anywhere'", "not a network"),
        ("numbers = ''", "not the beginning"),
    ] {
        let problems = loaded(&format!("{OPEN}[class.portal]\n{keys}"), "").unwrap_err();
        assert!(problems[0].message.contains(fault), "{keys}: {problems:?}");
    }
    let own = loaded(OPEN, &(customer("acme", "198.51.100.1") + "portal = {}\n"));
    assert!(own.unwrap_err()[0].message.contains("portal"));
}

#[test]
fn a_portal_sets_only_the_keys_of_its_class_within_their_bounds() {
    let portal = bounded();
    let admit = |key: &str, value: Json| {
        portal.admit_trunk(None, json!({ "class": "customers", key: value })).map(drop)
    };
    for (key, within, beyond) in [
        ("max-calls", json!(50), json!(51)),
        ("attestation", json!("B"), json!("A")),
        ("peers", json!("tcp://198.51.100.7:5070"), json!(["198.51.100.7", "203.0.113.7"])),
        ("peers", json!([]), json!("sip.example.net")),
        ("sources", json!("198.51.100.0/24"), json!(["198.51.100.0/24", "198.51.101.1"])),
        ("sources", json!("198.51.100.7:5070"), json!("128.0.0.0/1")),
        ("class", json!("small"), json!("gold")),
    ] {
        assert_eq!(admit(key, within), Ok(()), "{key}");
        assert!(admit(key, beyond).is_err(), "{key}");
    }
    for (key, value) in [("trusted", json!(true)), ("interface", json!("in"))] {
        assert!(admit(key, value).unwrap_err().contains(key));
    }
    assert!(portal.admit_trunk(None, json!({ "interface": "out" })).is_err());
}

#[test]
fn the_keys_of_an_operator_outlast_the_changes_of_a_portal() {
    let portal = bounded();
    let old = json!({ "class": "customers", "enabled": false, "max-calls": 500 });
    let admit = |wanted| portal.admit_trunk(Some(&old), wanted);
    assert_eq!(admit(old.clone()), Ok(old.clone()));
    for class in ["customers", "small"] {
        assert_eq!(
            admit(json!({ "class": class })),
            Ok(json!({ "class": class, "enabled": false }))
        );
    }
    assert!(admit(json!({ "class": "customers", "enabled": true })).is_err());
    assert!(admit(json!({ "class": "small", "max-calls": 500 })).is_err());
    let operators = json!({ "interface": "in" });
    assert!(portal.admit_trunk(Some(&operators), json!({ "class": "customers" })).is_err());
}

#[test]
fn a_portal_gives_numbers_of_its_ranges_to_its_own_trunks_and_groups() {
    let portal = bounded();
    for target in ["acme", "own"] {
        assert_eq!(portal.check_number("+4930555*", target, "+49170"), Ok(()));
        assert_eq!(portal.check_former_target("+4930555*", target), Ok(()));
    }
    for (number, target, fallback) in [
        ("+493055*", "acme", ""),
        ("+49305551", "pbx", ""),
        ("+49305551", "mixed", ""),
        ("+49305551", "acme", "+49900"),
        ("+49305551", "acme", "112"),
    ] {
        assert!(
            portal.check_number(number, target, fallback).is_err(),
            "{number} {target} {fallback}"
        );
    }
    assert!(portal.check_former_target("+49305551", "pbx").is_err());
}

#[test]
fn only_a_new_source_that_wins_over_a_neighbour_takes_its_calls() {
    let takes = |theirs, ours| {
        let old = loaded(OPEN, &customer("acme", theirs)).unwrap();
        let new = loaded(OPEN, &(customer("acme", theirs) + &customer("other", ours))).unwrap();
        assert_eq!(taken_sources(&new, &new), [""; 0]);
        taken_sources(&old, &new).iter().any(|text| text.contains("calls of trunk \"acme\""))
    };
    assert!(takes("198.51.100.4", "198.51.100.4:5060"));
    assert!(takes("198.51.100.4", "tcp://198.51.100.4"));
    assert!(takes("198.51.100.0/24:5060", "198.51.100.4"));
    assert!(!takes("198.51.100.4:5062", "198.51.100.4:5060"));
    assert!(!takes("198.51.100.4:5060", "198.51.100.4"));
    assert!(!takes("0.0.0.0/0", "198.51.100.4"));
}

/// The refusal of a name for a user of `a.example`, as an address and as a caller ID.
fn refusals(portal: &Portal, name: &str) -> [Option<UserRefusal>; 2] {
    let mut users = Users::default();
    let caller_id = Some("+4930555800".into());
    users.insert(
        "100@b.example",
        User { aors: vec!["100@b.example".into()], caller_id, ..User::default() },
    );
    for alias in
        ["+4930555200@b.example", "+49305553*@b.example", "1*@b.example", "+4930555100@a.example"]
    {
        users.alias(alias, "100@b.example");
    }
    let table = Table::build(loaded(OPEN, "").unwrap().routing, None, Instant::now()).unwrap();
    let row = Assignment { to: "pbx".into(), fallback: None };
    for number in ["+49305559*", "+4930555610", "+493055571*"] {
        table.rows().numbers.set(number.parse().unwrap(), row.clone()).unwrap();
    }
    let tenant = Some("a.example");
    [
        NewNames { tenant, addresses: vec![name], caller_id: None },
        NewNames { tenant, addresses: Vec::new(), caller_id: Some(name) },
    ]
    .map(|new| portal.check_user(&new, &users, &table).err())
}

#[test]
fn a_portal_gives_a_user_no_number_beyond_its_bounds_or_of_another_party_in_any_spelling() {
    let document = format!("{OPEN}[class.portal]\nnumbers = '+4930555'\n");
    let portal = loaded(&document, "").unwrap().portal;
    for name in ["200", "001", "alice", "+4930555100", "004930555101", "4930555102", "+49305554*"] {
        assert_eq!(refusals(&portal, name), [None, None], "{name}");
    }
    let refused = |portal: &Portal, names: &str, refusal: fn(String) -> UserRefusal| {
        for name in names.split(' ') {
            let wanted = Some(refusal(name.to_owned()));
            assert_eq!(refusals(portal, name), [wanted.clone(), wanted], "{name}");
        }
    };
    let beyond = "+4940222100 004940222100 4940222100 040222100 +49-40-222100@a.example %2B4940222100 \
                  tel:+4940222100 +4940222100x +494022210000000000000 +493055* 4* 0*";
    refused(&portal, beyond, UserRefusal::BeyondBounds);
    assert!(refusals(&portal, "*31#4940222100")[1].is_some());
    let of_operator = "+4930555900 4930555900 +49305556* 49305556* 0049305557*";
    refused(&portal, of_operator, UserRefusal::OfOperator);
    let foreign =
        "+4930555200 004930555200 4930555200 +49.30.555200 +4930555301 +49305552* +493055531*";
    refused(&portal, &format!("{foreign} +4930555800"), UserRefusal::OfTenant);
    refused(&Portal::default(), &format!("{foreign} 4* 00* +4930555200x"), UserRefusal::OfTenant);
    assert_eq!(refusals(&Portal::default(), "+12025550100"), [None, None]);
}
