//! Generated lists of routes, judged by the router that calls use.

use std::sync::Arc;
use std::time::Instant;

use proptest::prelude::*;
use proptest::sample::select;
use sbc_contract::registrar::KnownUsers;
use sbc_contract::routing::{Field, RouteQuery, Routing, Table};
use sbc_contract::user_id::UserId;

use super::*;

const TRUNKS: [&str; 4] = ["pbx", "boss", "phones", "carrier"];

/// The trunk that gets a call; `None` if it is refused.
fn destination(config: &Config, source: &str, number: &str) -> Option<String> {
    let table = Arc::new(Table::build(config.routing.clone(), None, Instant::now()).unwrap());
    let registrar = config.registrar.as_ref().unwrap();
    let user = UserId::new("7@a.example");
    let query = RouteQuery {
        ruri_user: number,
        to_user: number,
        ruri_host: "a.example",
        user: (source == "phones").then_some(&user),
        known_users: Some(KnownUsers { policy: &registrar.policy, users: &registrar.users }),
        foreign: Field::ALL,
        ..RouteQuery::default()
    };
    let source = table.trunk_by_name(source).unwrap();
    let plan = Routing::new(Arc::clone(&table), 0).route(Instant::now(), source, &query).ok()?;
    Some(plan.targets[0].trunk.name().to_string())
}

/// None of these routes is more specific than a rule for +53.
fn routes() -> impl Strategy<Value = Vec<String>> {
    let source = select(
        &["", "source = 'pbx'; ", "source = ['boss', 'phones']; ", "source = 'carrier'; "][..],
    );
    let called = select(
        &[
            "",
            "ruri = '+'; ",
            "ruri = ['+5', '1']; ",
            "ruri = '+49'; ",
            "ruri-regex = '^\\d{3}$'; ",
            "ruri = '2'; ",
        ][..],
    );
    let target = select(&["target = 'carrier'", "target = 'pbx'", "target = 'phones'"][..]);
    let route = (source, called, target)
        .prop_map(|(source, called, target)| [source, called, target].concat());
    prop::collection::vec(route, 1..12)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn barring_is_reported_if_the_router_lets_its_calls_out(mut routes in routes(), place in 0..12_usize) {
        routes.insert(place.min(routes.len()), "source = 'pbx'; ruri = '+53'; reject = 403".to_owned());
        let config = office(NORMALISED, &routes.join(" / "), "");
        let found = warnings(&config);
        match destination(&config, "pbx", "005371234567").as_deref() {
            Some(_) => prop_assert!(found[0].contains("to +53 from trunk \"pbx\""), "{found:?}"),
            None => prop_assert!(found.is_empty(), "{found:?}"),
        }
    }

    #[test]
    fn a_user_is_reported_if_the_router_takes_no_call_to_it(routes in routes()) {
        let config = office(NORMALISED, &routes.join(" / "), &user("201", ""));
        let rings = |source: &&str| destination(&config, source, "201").as_deref() == Some("phones");
        let found = warnings(&config);
        prop_assert_eq!(found.is_empty(), TRUNKS.iter().any(rings), "{:?}", found);
    }

    #[test]
    fn an_emergency_number_is_reported_if_only_ordinary_calls_leave(routes in routes()) {
        let config = office(NORMALISED, &routes.join(" / "), "[admission]\nemergency = '112'\n");
        let target = |source, number| destination(&config, source, number).filter(|it| it != "phones");
        let found = warnings(&config);
        let leaves = |number| target("pbx", number).as_deref() == Some("carrier");
        if leaves("+4930123456") && !leaves("112") {
            prop_assert!(!found.is_empty());
        }
        if leaves("112") && TRUNKS.iter().all(|source| target(source, "112").is_some()) {
            prop_assert!(found.is_empty(), "{found:?}");
        }
    }
}
