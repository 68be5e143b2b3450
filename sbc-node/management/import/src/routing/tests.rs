//! Imports tables, and routes calls by the result. `tests/e2e/imported_routes.rs` compares the
//! common forms with a real Kamailio.

mod model;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use sbc_contract::routing::{Field, RouteQuery, Routing, Table};

use crate::source::Memory;
use crate::testing::{Imported, run};

/// 2026-12-21, a Monday.
const MONDAY_S: u64 = 1_797_811_200;

/// Adds a table whose cells are separated by `¦`, because lists and patterns have `|` in them.
fn table<R: AsRef<str>>(tables: Memory, name: &str, columns: &str, rows: &[R]) -> Memory {
    let cells = |row: &R| row.as_ref().split('¦').map(|cell| Some(cell.trim().into())).collect();
    tables.cells(name, columns, rows.iter().map(cells).collect())
}

/// The caller `address-1`, and Kamailio's gateways 1 to 4.
fn kamailio() -> Memory {
    let gateways = ["1|192.0.2.1", "2|192.0.2.2", "3|192.0.2.3", "4|192.0.2.4;transport=sctp"];
    let tables = Memory::default().table("address", "id|grp|ip_addr|mask", &["1|1|10.0.0.1|32"]);
    tables.table("dr_gateways", "gwid|address", &gateways)
}

fn with_rules(tables: Memory, rules: &[&str]) -> Memory {
    table(tables, "dr_rules", "ruleid|groupid|prefix|timerec|priority|routeid|gwlist", rules)
}

struct Calls(Routing);

impl Calls {
    fn new(imported: &Imported) -> Calls {
        let table = Table::build(imported.config.routing.clone(), None, Instant::now()).unwrap();
        Calls(Routing::new(Arc::new(table), 1))
    }

    /// The targets of the only caller, each as the number and the last byte of the address; or the
    /// status of the refusal.
    fn ask(&mut self, query: &RouteQuery<'_>) -> Result<Vec<String>, u16> {
        let source = self.0.table().trunks().find(|t| t.config.peers.is_empty()).unwrap().clone();
        let query = RouteQuery { foreign: Field::ALL, ..*query };
        let plan = self.0.route(Instant::now(), &source, &query).map_err(|reject| reject.status)?;
        let targets = plan.targets.iter().map(|hop| {
            format!("{}@{}", hop.numbers.ruri, hop.peer().host.rsplit('.').next().unwrap())
        });
        Ok(targets.collect())
    }

    fn to(&mut self, ruri_user: &str) -> String {
        let found = self.ask(&RouteQuery { ruri_user, unix_s: MONDAY_S, ..RouteQuery::default() });
        found.map_or_else(|status| status.to_string(), |targets| targets.join(" "))
    }

    fn orders(&mut self, number: &str) -> Vec<String> {
        (0..200).map(|_| self.to(number)).collect::<BTreeSet<_>>().into_iter().collect()
    }
}

fn findings(imported: &Imported, table: &str) -> Vec<String> {
    let findings = imported.findings().into_iter();
    findings
        .filter_map(|line| Some(line.strip_prefix(table)?.strip_prefix(' ')?.to_owned()))
        .collect()
}

#[test]
fn each_rule_that_routes_differently_is_listed() {
    let rules = [
        "1 ¦ 1 ¦ ¦ ¦ 0 ¦ ¦ 1",
        "2 ¦ 1 ¦ 2 ¦ ¦ 0 ¦ ¦ 4",
        "3 ¦ 1 ¦ 3 ¦ ¦ 0 ¦ ¦ 4,2",
        "4 ¦ 1 ¦ 4 ¦ ¦ 0 ¦ ¦ 2,9",
        "5 ¦ 1 ¦ 5 ¦ 20040101T000000|PT1H|monthly ¦ 0 ¦ ¦ 2",
        "6 ¦ 1 ¦ 6 ¦ ¦ 0 ¦ fraud ¦ 2",
        "7 ¦ 1 ¦ 6 ¦ ¦ 0 ¦ ¦ 3",
        "8 ¦ ¦ 8 ¦ ¦ 0 ¦ ¦ 2",
        "9 ¦ 1 ¦ 9x ¦ ¦ 0 ¦ ¦ 2",
    ];
    let imported = run(with_rules(kamailio(), &rules), &["--route", "address-1=dr-1"]);
    assert_eq!(
        findings(&imported, "dr_rules").join(", "),
        "2 part gwlist, 3 part gwlist, 4 out gwlist, 5 out timerec, 6 part routeid, 8 out groupid, \
         9 out prefix, 7 out prefix"
    );
    let mut calls = Calls::new(&imported);
    // The numbers of a rule whose gateways are left out do not take the default rule.
    assert_eq!(["2", "3", "4", "5", "6"].map(|n| calls.to(n)), ["403", "3@2", "4@1", "5@1", "6@2"]);
}

#[test]
fn prefixes_that_look_like_comments_or_damaged_numbers_are_kept() {
    let prefixes = ["#", "#*", "*", "+", "+49", "4930", "0", "+49#"];
    let rules: Vec<String> = prefixes.iter().map(|p| format!("1 ¦ 1 ¦ {p} ¦ ¦ 0 ¦ ¦ 1")).collect();
    let rules: Vec<&str> = rules.iter().map(String::as_str).collect();
    let imported = run(with_rules(kamailio(), &rules), &["--route", "address-1=dr-1"]);
    let mut calls = Calls::new(&imported);
    assert_eq!(
        prefixes.map(|number| calls.to(number)),
        prefixes.map(|number| format!("{number}@1"))
    );
    assert_eq!(calls.to("49"), "404");
}

#[test]
fn sort_order_decides_what_semicolons_mean() {
    let orders = |sort_order: &str| {
        let tables = with_rules(kamailio(), &["1 ¦ 1 ¦ ¦ ¦ 0 ¦ ¦ 1,2;3"]);
        let arguments = ["--route", "address-1=dr-1", "--dr-sort-order", sort_order];
        Calls::new(&run(tables, &arguments)).orders("5")
    };
    assert_eq!(orders("0"), ["5@1 5@2 5@3"]);
    assert_eq!(orders("1"), ["5@1 5@2 5@3", "5@2 5@1 5@3"]);
    assert_eq!(orders("2"), ["5@1 5@3", "5@2 5@3"]);
}

#[test]
fn parts_beyond_the_most_groups_are_shuffled_and_listed() {
    let rules = [
        "1 ¦ 1 ¦ 1 ¦ ¦ 0 ¦ ¦ 1,2",
        "2 ¦ 1 ¦ 2 ¦ ¦ 0 ¦ ¦ 1,3",
        "3 ¦ 1 ¦ 3 ¦ ¦ 0 ¦ ¦ 2,3",
        "4 ¦ 1 ¦ 4 ¦ ¦ 0 ¦ ¦ 2,1",
    ];
    let arguments = ["--route", "address-1=dr-1", "--dr-sort-order", "2"];
    let imported = run(with_rules(kamailio(), &rules), &arguments);
    assert_eq!(findings(&imported, "dr_rules"), ["3 part gwlist"]);
    let mut calls = Calls::new(&imported);
    assert_eq!(calls.orders("3"), ["3@2 3@3", "3@3 3@2"]);
    assert_eq!(calls.orders("4"), ["4@1", "4@2"]);
}

#[test]
fn a_weighted_list_without_weights_keeps_its_order() {
    let tables = Memory::default()
        .table("address", "id|grp|ip|mask", &["1|1|10.0.0.1|32"])
        .table("dr_gateways", "id|gwid|address", &["1|a|192.0.2.1", "2|b|192.0.2.2"])
        .table("dr_carriers", "id|carrierid|gwlist|sort_alg", &["1|c|b,a|W"])
        .table("dr_rules", "ruleid|groupid|prefix|gwlist|sort_alg", &["1|1|1|b,a|W", "2|1|2|#c|N"]);
    let mut calls = Calls::new(&run(tables, &["--route", "address-1=dr-1"]));
    assert_eq!(calls.orders("1"), ["1@2 1@1"]);
    assert_eq!(calls.orders("2"), ["2@2 2@1"]);
}

#[test]
fn groups_share_the_file_of_a_common_plan() {
    let mut rules: Vec<String> =
        (10..30).map(|n| format!("{n} ¦ 1,2,3 ¦ {n} ¦ ¦ 0 ¦ ¦ 1")).collect();
    rules.extend(["1 ¦ 1 ¦ 1 ¦ ¦ 0 ¦ ¦ 2", "2 ¦ 1 ¦ ¦ ¦ 0 ¦ ¦ 3"].map(str::to_owned));
    let rules: Vec<&str> = rules.iter().map(String::as_str).collect();
    let imported = run(with_rules(kamailio(), &rules), &["--route", "address-1=dr-1"]);
    assert_eq!(imported.toml.matches("\"dr-common.csv\"").count(), 3, "{}", imported.toml);
    let mut calls = Calls::new(&imported);
    assert_eq!(["1", "12", "22", "32"].map(|n| calls.to(n)), ["1@2", "12@1", "22@1", "32@3"]);
}

#[test]
fn the_flags_of_carriers_before_sort_alg_begin_with_that_for_weights() {
    let gateways = ["1|a|192.0.2.1", "2|b|192.0.2.2"];
    let tables = Memory::default()
        .table("address", "id|grp|ip|mask", &["1|1|10.0.0.1|32"])
        .table("dr_gateways", "id|gwid|address", &gateways)
        .table(
            "dr_carriers",
            "id|carrierid|gwlist|flags",
            &["1|w|a=1,b=1|1", "2|f|b,a|2", "3|o|a|4"],
        );
    let rules = ["1 ¦ 1 ¦ 1 ¦ ¦ 0 ¦ ¦ #w", "2 ¦ 1 ¦ 2 ¦ ¦ 0 ¦ ¦ #o,#f"];
    let mut calls = Calls::new(&run(with_rules(tables, &rules), &["--route", "address-1=dr-1"]));
    assert_eq!(calls.orders("1"), ["1@1 1@2", "1@2 1@1"]);
    assert_eq!(calls.orders("2"), ["2@2"]);
}

#[test]
fn lcr_draws_gateways_of_equal_priority_and_lists_what_it_cannot_keep() {
    let gateways = ["1|1|192.0.2.11|NULL|NULL", "2|0|192.0.2.12|NULL|a", "3|1|NULL|NULL|NULL"];
    let rules = ["1|1|NULL|NULL|0", "2|1|1|NULL|0", "3|1|2|NULL|1", "4|1|3|^(?!sip:1)|1"];
    let targets = ["1|1|1|1|0|1", "2|1|1|2|0|3", "3|1|2|2|9|1", "4|1|2|3|0|1", "5|1|4|1|0|1"];
    let tables = kamailio()
        .table("lcr_gw", "id|lcr_id|ip_addr|port|tag", &gateways)
        .table("lcr_rule", "id|lcr_id|prefix|from_uri|stopper", &rules)
        .table("lcr_rule_target", "id|lcr_id|rule_id|gw_id|priority|weight", &targets);
    let imported = run(tables, &["--route", "address-1=lcr-1"]);
    assert_eq!(
        findings(&imported, "lcr_gw"),
        ["2 part tag", "3 out ip_addr", "1 part port", "2 part port"]
    );
    assert_eq!(findings(&imported, "lcr_rule"), ["4 out from_uri"]);
    assert_eq!(
        findings(&imported, "lcr_rule_target"),
        ["4 out gw_id", "5 out rule_id", "part priority", "part weight"]
    );
    let mut calls = Calls::new(&imported);
    assert_eq!(calls.orders("5"), ["5@11 5@12", "5@12 5@11"]);
    let to_heavier = (0..400).filter(|_| calls.to("5") == "5@12 5@11").count();
    assert!((250..350).contains(&to_heavier), "{to_heavier}");
    assert_eq!(calls.orders("1"), ["1@12 1@11"]);
    assert_eq!(calls.to("2"), "403");
}

#[test]
fn a_dialplan_for_all_also_translates_the_calls_of_callers_without_a_set() {
    let columns = "id|dpid|match_op|match_exp|subst_exp|repl_exp";
    let tables = table(kamailio(), "dialplan", columns, &[r"1 ¦ 1 ¦ 1 ¦ ^00 ¦ ^00(.*)$ ¦ +\1"]);
    let tables = with_rules(tables, &["1 ¦ 1 ¦ ¦ ¦ 0 ¦ ¦ 1"]);
    let translating = |choice: &str| {
        let imported = run(tables.clone(), &["--route", "address-1=dr-1", "--dialplan", choice]);
        imported.config.routing.trunks.iter().filter(|own| !own.translate_in.is_empty()).count()
    };
    assert_eq!((translating("1"), translating("dr-1=1")), (4, 1));
}

#[test]
fn the_rules_whose_numbers_users_take_are_listed_and_can_come_first() {
    let rules = ["1 ¦ 1 ¦ ¦ ¦ 0 ¦ ¦ 1", "2 ¦ 1 ¦ 4 ¦ ¦ 0 ¦ ¦ 1", "3 ¦ 1 ¦ 49 ¦ ¦ 0 ¦ ¦ 2"];
    let users = ["1|4930|a.example|pw", "2|alice|a.example|pw"];
    let tables =
        with_rules(kamailio(), &rules).table("subscriber", "id|username|domain|password", &users);
    let order = |imported: Imported| -> Vec<String> {
        assert_eq!(findings(&imported, "dr_rules"), ["3 part prefix"]);
        imported.config.routing.routes.iter().map(|route| route.name.to_string()).collect()
    };
    assert_eq!(order(run(tables.clone(), &[])), ["users", "dr-1"]);
    assert_eq!(order(run(tables, &["--before-users", "dr-1"])), ["dr-1", "users"]);
}

#[test]
fn the_default_group_is_only_for_callers_without_a_group() {
    let tables = with_rules(kamailio(), &["1 ¦ 1 ¦ 1 ¦ ¦ 0 ¦ ¦ 1", "2 ¦ 2 ¦ ¦ ¦ 0 ¦ ¦ 2"])
        .table("dr_groups", "id|username|groupid", &["1|ann|1", "2|bob|7", "3|cat|2"])
        .table("dr_partitions", "id|partition_name|db_url", &["1|b|mysql://u:hunter2@h/d"]);
    let imported = run(tables, &["--route", "address-1=dr-groups", "--dr-default-group", "2"]);
    assert_eq!(findings(&imported, "dr_partitions"), ["1 out partition_name"]);
    let mut calls = Calls::new(&imported);
    let found =
        [("ann", "1"), ("ann", "2"), ("bob", "2"), ("eve", "2")].map(|(from_user, ruri_user)| {
            calls
                .ask(&RouteQuery { from_user, ruri_user, ..RouteQuery::default() })
                .map(|to| to.concat())
        });
    assert_eq!(found, [Ok("1@1".to_owned()), Err(404), Err(404), Ok("2@2".to_owned())]);
}

#[test]
fn a_dialplan_rule_that_cannot_rewrite_keeps_later_rules_from_its_numbers() {
    let columns = "id|dpid|pr|match_op|match_exp|match_flags|subst_exp|repl_exp|timerec|disabled";
    let rules = [
        r"1 ¦ 1 ¦ 9 ¦ 1 ¦ . ¦ 0 ¦ ^(.*)$ ¦ 9\1 ¦ ¦ 0",
        r"2 ¦ 1 ¦ 1 ¦ 1 ¦ ^1 ¦ 0 ¦ ^(.*)$ ¦ $avp(area)\1 ¦ ¦ 0",
        r"3 ¦ 1 ¦ 1 ¦ 1 ¦ ^(?!0)2 ¦ 0 ¦ ¦ 2 ¦ ¦ 0",
        r"4 ¦ 1 ¦ 1 ¦ 0 ¦ Desk ¦ 1 ¦ ¦ 100 ¦ ¦ 0",
        r"5 ¦ 1 ¦ 1 ¦ 1 ¦ ^3 ¦ 0 ¦ ¦ 3 ¦ ¦ 1",
        r"6 ¦ 1 ¦ 1 ¦ 1 ¦ ^4 ¦ 0 ¦ ¦ 4 ¦ 20040101T080000|PT1H|daily ¦ 0",
        r"7 ¦ 1 ¦ 1 ¦ 1 ¦ ^5 ¦ 0 ¦ ^5 ¦ \1 ¦ ¦ 0",
        r"8 ¦ 1 ¦ 1 ¦ 1 ¦ ^6 ¦ 0 ¦ ¦ sip:6@example.com ¦ ¦ 0",
    ];
    let tables =
        table(with_rules(kamailio(), &["1 ¦ 1 ¦ ¦ ¦ 0 ¦ ¦ 1"]), "dialplan", columns, &rules);
    let arguments = ["--server", "kamailio", "--route", "address-1=dr-1", "--dialplan", "1"];
    let imported = run(tables, &arguments);
    assert_eq!(
        findings(&imported, "dialplan").join(", "),
        "2 part repl_exp, 3 out match_exp, 5 out disabled, 6 out timerec, 7 part repl_exp, 8 part repl_exp"
    );
    let mut calls = Calls::new(&imported);
    let found = ["11", "22", "dESK", "33", "55"].map(|number| calls.to(number));
    assert_eq!(found, ["11@1", "922@1", "100@1", "933@1", "55@1"]);
}
