//! The order of a group's trunks, and its explanation.

use std::time::Duration;

use super::tests::{build, config, from, get, group, query, route, trunk};
use super::*;
use crate::net::{InterfaceId, Mode};

const OUTSIDE: InterfaceId = InterfaceId(1);

/// Four carriers of equal weight whose order is chosen in this way.
fn ordered(strategy: Strategy) -> Routing {
    let mut c = config();
    let names = ["a", "b", "c", "d"];
    let price = |cents: u64| Rate::always(Price::Millionths(cents * 10_000));
    for (name, cents) in names.into_iter().zip([3, 1, 1, 2]) {
        let mut carrier = trunk(name, OUTSIDE, &[&format!("203.0.113.{}", name.as_bytes()[0])]);
        let rates = [(1, "49", price(cents)), (2, "4977", Rate::always(Price::Blocked))];
        let rates = if name == "d" { rates[..1].to_vec() } else { rates.to_vec() };
        carrier.deck = Some(Arc::new(Deck::new(RateTable::from_lines(rates).unwrap())));
        c.trunks.push(carrier);
    }
    c.groups = vec![group("carriers", &names.map(|name| (name, 1)), strategy)];
    c.routes = vec![route("out", from("pbx"), "carriers")];
    build(c)
}

fn tried(routing: &mut Routing, caller: &str, number: &str) -> String {
    let pbx = get(routing, "pbx");
    let query = RouteQuery { from_user: caller, ..query(number) };
    let plan = routing.route(Instant::now(), &pbx, &query);
    plan.map_or_else(
        |reject| reject.status.to_string(),
        |plan| plan.targets.iter().map(|hop| hop.trunk.name().to_string()).collect(),
    )
}

#[test]
fn a_ported_number_has_the_price_of_its_routing_number() {
    let mut c = config();
    let price = |cents: u64| Rate::always(Price::Millionths(cents * 10_000));
    for (name, rates) in [
        ("a", [(1, "49", price(1)), (2, "1555", price(9))]),
        ("b", [(1, "49", price(5)), (2, "1555", price(2))]),
    ] {
        let mut carrier = trunk(name, OUTSIDE, &[&format!("203.0.113.{}", name.as_bytes()[0])]);
        carrier.deck = Some(Arc::new(Deck::new(RateTable::from_lines(rates).unwrap())));
        c.trunks.push(carrier);
    }
    c.groups = vec![group("carriers", &[("a", 1), ("b", 1)], Strategy::Price)];
    c.routes = vec![route("out", from("pbx"), "carriers")];
    c.trunks[0].translate_in = vec![Translation {
        fields: vec![],
        when: vec![],
        pattern: regex::Regex::new(r"^(\d{10})$").unwrap(),
        replace: "+1$1".into(),
    }];
    let mut routing = build(c);
    let pbx = get(&routing, "pbx");
    // Without a price for the routing number, that of the number itself counts.
    for (routing_number, first) in
        [(None, "a"), (Some("+15550100"), "b"), (Some("5550100999"), "b"), (Some("+33"), "a")]
    {
        let query = RouteQuery { routing_number, ..query("+4930123") };
        let plan = routing.route(Instant::now(), &pbx, &query).unwrap();
        assert_eq!(&**plan.targets[0].trunk.name(), first, "{routing_number:?}");
    }
}

#[test]
fn calls_take_turns() {
    let mut routing = ordered(Strategy::RoundRobin);
    let turns: Vec<_> = (0..5).map(|_| tried(&mut routing, "1", "+49")).collect();
    assert_eq!(turns, ["abcd", "bcda", "cdab", "dabc", "abcd"]);
}

#[test]
fn a_caller_keeps_its_trunk_when_another_one_fails() {
    let mut routing = ordered(Strategy::Caller);
    let callers: Vec<String> = (0..200).map(|n| n.to_string()).collect();
    let first = |routing: &mut Routing, caller: &str| tried(routing, caller, "+49").chars().next();
    let before: Vec<_> = callers.iter().map(|caller| first(&mut routing, caller)).collect();
    for name in "abcd".chars() {
        let share = before.iter().filter(|first| **first == Some(name)).count();
        assert!((25..=75).contains(&share), "{name} has {share} of 200");
    }
    get(&routing, "b").set_enabled(false);
    for (caller, before) in callers.iter().zip(before) {
        let after = first(&mut routing, caller);
        assert!(after == before || before == Some('b'), "{caller}: {before:?} became {after:?}");
    }
}

/// The names of the trunks that a request tries.
fn hashed(routing: &mut Routing, query: &RouteQuery<'_>) -> String {
    let pbx = get(routing, "pbx");
    let plan = routing.route(Instant::now(), &pbx, query).unwrap();
    plan.targets.iter().map(|hop| hop.trunk.name().to_string()).collect()
}

#[test]
fn every_hashing_order_gives_a_key_the_same_trunk_in_every_release() {
    for strategy in [Strategy::Caller, Strategy::CallId, Strategy::User, Strategy::Domain] {
        let mut routing = ordered(strategy);
        let mut firsts = String::new();
        for key in (0..24).map(|n| n.to_string()) {
            let query = match strategy {
                Strategy::Caller => RouteQuery { from_user: &key, ..query("x") },
                Strategy::CallId => RouteQuery { call_id: &key, ..query("x") },
                Strategy::User => query(&key),
                _ => RouteQuery { ruri_host: &key, ..query("x") },
            };
            firsts.push_str(&hashed(&mut routing, &query)[..1]);
        }
        let pbx = get(&routing, "pbx");
        let plan = routing.route(Instant::now(), &pbx, &query("x")).unwrap();
        assert_eq!(
            plan.targets[0].resolve_query().affinity.is_none(),
            strategy == Strategy::Caller
        );
        assert_eq!(firsts, "bbabdddbcadcacbdbdaaaada", "{strategy:?}");
    }
}

#[test]
fn a_call_finds_the_server_at_which_its_user_or_domain_registers() {
    let (mut by_user, mut by_domain) = (ordered(Strategy::User), ordered(Strategy::Domain));
    for n in 0..20 {
        let (user, domain) = (format!("10{n}"), format!("t{n}.example"));
        let method = Some(&Method::Register);
        let register = RouteQuery { method, to_user: &user, ruri_host: &domain, ..query("") };
        let forwarded = RouteQuery { to_user: "another", ..query(&user) };
        assert_eq!(hashed(&mut by_user, &register), hashed(&mut by_user, &forwarded));
        let spelled = format!("T{n}.Example.");
        let call = RouteQuery { ruri_host: &spelled, ..query("+49") };
        assert_eq!(hashed(&mut by_domain, &register), hashed(&mut by_domain, &call));
    }
}

#[test]
fn no_choice_of_a_target_joins_a_proxy_and_a_b2bua() {
    let mut c = config();
    c.trunks.push(TrunkConfig { mode: Mode::Proxy, ..trunk("farm", OUTSIDE, &["203.0.113.9"]) });
    c.groups.clear();
    c.routes = vec![route("out", from("pbx"), "farm"), route("in", from("farm"), "pbx")];
    let mut routing = build(c);
    for source in [get(&routing, "pbx"), get(&routing, "farm")] {
        let reject = routing.route(Instant::now(), &source, &query("1")).unwrap_err();
        assert_eq!(reject.status, 500);
        assert!(reject.about.to_string().contains("another mode"), "{}", reject.about);
    }
}

#[test]
fn the_least_busy_trunk_comes_first() {
    let mut routing = ordered(Strategy::LeastCalls);
    let (a, b) = (get(&routing, "a"), get(&routing, "b"));
    let permits = [&a, &a, &b].map(|trunk| routing.carry_on(Instant::now(), trunk));
    assert_eq!(tried(&mut routing, "1", "+49"), "cdba");
    drop(permits);
    assert_eq!(tried(&mut routing, "1", "+49"), "abcd");
}

#[test]
fn the_cheapest_trunk_comes_first_and_the_better_one_of_equals() {
    let mut routing = ordered(Strategy::Price);
    assert_eq!(tried(&mut routing, "1", "+4930"), "bcda");
    assert_eq!(tried(&mut routing, "1", "+4977"), "d", "the others block it");
    assert_eq!(tried(&mut routing, "1", "+33"), "500", "nobody has a price");
    for _ in 0..10 {
        get(&routing, "b").note_end(false);
    }
    assert_eq!(tried(&mut routing, "1", "+4930"), "cbda");
    assert_eq!(
        tried(&mut routing, "1", "urn:service:sos"),
        "abcd",
        "an emergency costs what it costs"
    );
}

#[test]
fn trunks_that_answer_get_more_calls() {
    let mut routing = ordered(Strategy::Quality);
    for name in ["a", "b", "c"] {
        let trunk = get(&routing, name);
        (0..1_000).for_each(|_| trunk.note_end(false));
    }
    get(&routing, "d").note_delay(Duration::from_secs(1));
    let firsts = (0..200).filter(|_| tried(&mut routing, "1", "+49").starts_with('d')).count();
    assert!(firsts > 180, "{firsts}");
}

#[test]
fn a_route_is_explained_step_by_step() {
    let routing = ordered(Strategy::Price);
    get(&routing, "c").set_enabled(false);
    let pbx = get(&routing, "pbx");
    let explanation = routing.table().explain(Instant::now(), &pbx, &query("+4977"));
    let steps: Vec<&str> = explanation.steps.iter().map(String::as_str).collect();
    assert_eq!(
        steps,
        [
            "route out leads to carriers, with +4977",
            "trunk a: left out, its rates block this number",
            "trunk b: left out, its rates block this number",
            "trunk c: left out, it is disabled",
            "trunk d: price 0.020000, 100 % answered, rings after 0.0 s",
        ]
    );
    let [target] = &explanation.targets[..] else { panic!("{:?}", explanation.targets) };
    assert_eq!((&**target.trunk.name(), &*target.numbers.ruri), ("d", "+4977"));
    let one = get(&routing, "one");
    let explanation = routing.table().explain(Instant::now(), &one, &query("+49"));
    assert_eq!(explanation.steps, ["route out: source does not fit"]);
    assert_eq!(explanation.refusal, Some((404, "Not Found".to_owned())));
}

/// Explains a call from the PBX, whose only rule applies to the numbers in `+4989*`.
fn screened(action: ScreenAction, query: &RouteQuery<'_>) -> Explanation {
    let mut c = config();
    c.trunks[0].caller_id = Some("+4930555100".into());
    c.admission.emergency = vec!["112".into()];
    let prefixes = Some(["+4989*".parse().unwrap()].into_iter().collect());
    let when = ScreenConditions { prefixes, ..ScreenConditions::default() };
    c.screening = vec![ScreenRule { name: "dno".into(), when, unless: None, action }];
    let routing = build(c);
    routing.table().explain(Instant::now(), &get(&routing, "pbx"), query)
}

#[test]
fn the_explanation_of_a_call_that_a_rule_stops_has_no_route() {
    let user = crate::user_id::UserId::new("101@a.example");
    let of_trunk = RouteQuery { from_user: "+4989123456", ..query("+4977") };
    let unlisted_user = RouteQuery { from_user: "101", user: Some(&user), ..of_trunk };
    let by_name = RouteQuery { user: Some(&user), ..of_trunk };
    let by_caller_id = RouteQuery { caller_id: Some("+4989123456"), ..unlisted_user };
    for call in [&of_trunk, &by_name, &by_caller_id] {
        let refused = screened(ScreenAction::Refuse, call);
        assert_eq!(refused.steps, ["screening rule dno refuses the call"]);
        assert_eq!((refused.route, refused.targets.len()), (None, 0));
        assert_eq!(refused.refusal, Some((403, "Forbidden".to_owned())));
        let blocked = screened(ScreenAction::Block("".into()), call);
        assert_eq!(blocked.refusal, Some((603, "Network Blocked".to_owned())));
    }
    let emergency = RouteQuery { ruri_user: "112", ..of_trunk };
    let transfer = RouteQuery { scope: Some("a.example"), ..of_trunk };
    for call in [&unlisted_user, &emergency, &transfer] {
        assert_eq!(screened(ScreenAction::Refuse, call).refusal, None);
    }
}

#[test]
fn an_explanation_goes_on_with_the_caller_that_a_rule_leaves() {
    let call = RouteQuery { from_user: "+4989123456", ..query("+4977") };
    let numbers = |action| screened(action, &call).targets.remove(0).numbers;
    assert_eq!(numbers(ScreenAction::Count).from, "+4989123456");
    assert_eq!(numbers(ScreenAction::Replace).from, "+4930555100");
    assert!(numbers(ScreenAction::Withhold).withheld);
}

#[test]
fn a_route_has_its_hours() {
    let mut c = config();
    let schedule = Some(Schedule { days: Schedule::ALL_DAYS, from: 8 * 60, until: 18 * 60 });
    let day = RouteMatch { schedule, ..from("pbx") };
    c.routes = vec![route("day", day, "one"), route("night", from("pbx"), "two")];
    c.groups.clear();
    let mut routing = build(c);
    let pbx = get(&routing, "pbx");
    for (hour, wanted) in [(7, "night"), (8, "day"), (17, "day"), (18, "night")] {
        let query = RouteQuery { unix_s: hour * 3_600, ..query("1") };
        let plan = routing.route(Instant::now(), &pbx, &query).unwrap();
        assert_eq!(&*plan.route, wanted, "{hour}");
    }
}
