//! Compares imported tables of OpenSIPS's drouting with a model of that module.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use proptest::prelude::*;
use sbc_contract::routing::RouteQuery;

use super::{Calls, MONDAY_S, table};
use crate::source::Memory;
use crate::testing::run;

const GATEWAYS: usize = 5;
const CARRIERS: usize = 3;

/// Recurrences, each with the test of a day (0 for Monday) and an hour.
type Time = (&'static str, fn(u64, u64) -> bool);
const TIMES: [Time; 5] = [
    ("", |_, _| true),
    ("", |_, _| true),
    ("|20040101T080000||PT10H|weekly|||MO,TU", |day, hour| day < 2 && (8..18).contains(&hour)),
    ("|20040101T220000||PT8H|daily", |_, hour| !(6..22).contains(&hour)),
    ("|20040101T000000|20050101T000000", |_, _| false),
];

#[derive(Clone, Debug)]
struct Gateway {
    strip: usize,
    is_disabled: bool,
}

/// Indexes of gateways and carriers.
#[derive(Clone, Debug)]
struct List {
    items: Vec<usize>,
    is_weighted: bool,
}

#[derive(Clone, Debug)]
struct Carrier {
    list: List,
    first_only: bool,
    is_disabled: bool,
}

#[derive(Clone, Debug)]
struct Rule {
    groups: &'static str,
    prefix: String,
    time: usize,
    priority: u8,
    /// Gateways, then carriers, then one that does not exist.
    list: List,
}

impl List {
    /// `gwlist` and `sort_alg`. Only the last item has a weight, so the order of two is certain.
    fn text(&self) -> String {
        let name = |item: &usize| match item.checked_sub(GATEWAYS) {
            None => format!("gw{item}"),
            Some(carrier) => format!("#c{carrier}"),
        };
        let names: Vec<String> = self.items.iter().map(name).collect();
        let weight = if names.is_empty() { "" } else { "=5" };
        format!("{}{weight} ¦ {}", names.join(", "), if self.is_weighted { "W" } else { "N" })
    }

    fn order(&self) -> Vec<usize> {
        let mut items = self.items.clone();
        if self.is_weighted {
            items.reverse();
        }
        items
    }
}

fn list(choices: usize) -> impl Strategy<Value = List> {
    let items = prop::sample::subsequence((0..choices).collect::<Vec<_>>(), 0..=4).prop_shuffle();
    (items, any::<bool>())
        .prop_map(|(items, weights)| List { is_weighted: weights && items.len() < 3, items })
}

#[derive(Clone, Debug)]
struct Model {
    gateways: Vec<Gateway>,
    carriers: Vec<Carrier>,
    rules: Vec<Rule>,
    fallback: bool,
}

fn model() -> impl Strategy<Value = Model> {
    let rarely = || prop::bool::weighted(0.2);
    let gateway =
        (0..3_usize, rarely()).prop_map(|(strip, is_disabled)| Gateway { strip, is_disabled });
    let carrier = (list(GATEWAYS), any::<bool>(), rarely())
        .prop_map(|(list, first_only, is_disabled)| Carrier { list, first_only, is_disabled });
    let groups = prop::sample::select(vec!["1", "2", "1,2", "1,2", "1,2", "1,2"]);
    let rule =
        (groups, "[01]{0,4}", 0..TIMES.len(), 0..3_u8, list(GATEWAYS + CARRIERS + 1)).prop_map(
            |(groups, prefix, time, priority, list)| Rule { groups, prefix, time, priority, list },
        );
    let gateways = prop::collection::vec(gateway, GATEWAYS);
    (
        gateways,
        prop::collection::vec(carrier, CARRIERS),
        prop::collection::vec(rule, 0..24),
        rarely(),
    )
        .prop_map(|(gateways, carriers, rules, fallback)| Model {
            gateways,
            carriers,
            rules,
            fallback,
        })
}

impl Model {
    fn tables(&self) -> Memory {
        let gateways =
            self.gateways.iter().enumerate().map(|(at, Gateway { strip, is_disabled })| {
                format!(
                    "{at} ¦ gw{at} ¦ sip:192.0.2.1{at} ¦ {strip} ¦ {at}* ¦ {}",
                    u8::from(*is_disabled)
                )
            });
        let carriers = self.carriers.iter().enumerate().map(|(at, carrier)| {
            let [flags, state] = [carrier.first_only, carrier.is_disabled].map(u8::from);
            format!("{at} ¦ c{at} ¦ {} ¦ {flags} ¦ {state}", carrier.list.text())
        });
        let rules = self.rules.iter().enumerate().map(|(at, rule)| {
            let Rule { groups, prefix, time, priority, list } = rule;
            format!(
                "{at} ¦ {groups} ¦ {prefix} ¦ {} ¦ {priority} ¦ {}",
                TIMES[*time].0,
                list.text()
            )
        });
        // The set must exist, whatever the other rules are.
        let rules = rules.chain(["99 ¦ 1 ¦ 9 ¦ ¦ 0 ¦ gw0 ¦ N".to_owned()]);
        let tables = Memory::default().table("address", "id|grp|ip|mask", &["1|1|10.0.0.1|32"]);
        let columns = "id|gwid|address|strip|pri_prefix|state";
        let tables = table(tables, "dr_gateways", columns, &gateways.collect::<Vec<_>>());
        let columns = "id|carrierid|gwlist|sort_alg|flags|state";
        let tables = table(tables, "dr_carriers", columns, &carriers.collect::<Vec<_>>());
        let columns = "ruleid|groupid|prefix|timerec|priority|gwlist|sort_alg";
        table(tables, "dr_rules", columns, &rules.collect::<Vec<_>>())
    }

    /// The targets of a call of group 1. Unlike OpenSIPS, the SBC tries no gateway twice.
    fn route(&self, number: &str, day: u64, hour: u64) -> Vec<String> {
        let mut rules: Vec<&Rule> =
            self.rules.iter().filter(|rule| rule.groups.contains('1')).collect();
        rules.retain(|rule| number.starts_with(&rule.prefix) && TIMES[rule.time].1(day, hour));
        rules.sort_by_key(|rule| Reverse((rule.prefix.len(), rule.priority)));
        rules.truncate(if self.fallback { usize::MAX } else { 1 });
        let mut tried = BTreeSet::new();
        let mut targets = Vec::new();
        for item in rules.iter().flat_map(|rule| rule.list.order()) {
            let (gateways, most) = match item.checked_sub(GATEWAYS).map(|at| self.carriers.get(at))
            {
                None => (vec![item], 1),
                Some(Some(carrier)) if !carrier.is_disabled => {
                    (carrier.list.order(), if carrier.first_only { 1 } else { GATEWAYS })
                }
                Some(_) => continue,
            };
            let usable = gateways.into_iter().filter(|at| !self.gateways[*at].is_disabled);
            for at in usable.filter(|at| tried.insert(*at)).take(most) {
                targets.push(format!("{at}*{}@1{at}", &number[self.gateways[at].strip..]));
            }
        }
        targets
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn calls_get_the_gateways_that_opensips_would_choose(model in model()) {
        let mut arguments = vec!["--route", "address-1=dr-1"];
        arguments.extend(model.fallback.then_some("--dr-fallback"));
        let mut calls = Calls::new(&run(model.tables(), &arguments));
        for number in (0..16).map(|bits| format!("{bits:04b}7")) {
            for (day, hour) in [(0, 3), (1, 8), (1, 18), (2, 12), (6, 23)] {
                let unix_s = MONDAY_S + day * 86_400 + hour * 3_600;
                let found = calls.ask(&RouteQuery { ruri_user: &number, unix_s, ..RouteQuery::default() });
                let wanted = model.route(&number, day, hour);
                prop_assert_eq!(found.unwrap_or_default(), wanted, "{} on day {} at {}", number, day, hour);
            }
        }
    }
}
