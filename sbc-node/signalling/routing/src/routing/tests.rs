//! Tests of routing as a whole: identification, selection, admission, reload.

use std::time::Duration;

use regex::Regex;

use super::*;
use crate::grounds::{Barred, Unusable};
use crate::net::{InterfaceId, Transport};
use crate::servers::Server;

const INSIDE: InterfaceId = InterfaceId(0);
const OUTSIDE: InterfaceId = InterfaceId(1);

fn peer(host: &str) -> Peer {
    Peer { host: host.into(), port: Some(5060), transport: Some(Transport::Udp) }
}

pub(super) fn trunk(name: &str, interface: InterfaceId, peers: &[&str]) -> TrunkConfig {
    TrunkConfig {
        realm: if interface == INSIDE { "core" } else { "public" }.into(),
        peers: peers.iter().map(|p| peer(p)).collect(),
        ..TrunkConfig::new(name, interface)
    }
}

pub(super) fn group(name: &str, members: &[(&str, u32)], strategy: Strategy) -> GroupConfig {
    GroupConfig {
        name: name.into(),
        strategy,
        max_trunks: None,
        members: members.iter().map(|(t, w)| Member { trunk: (*t).into(), weight: *w }).collect(),
        limits: CallLimits::default(),
    }
}

pub(super) fn route(name: &str, matches: RouteMatch, target: &str) -> RouteConfig {
    RouteConfig {
        name: name.into(),
        matches,
        target: RouteTarget::To(target.into()),
        strip: 0,
        prefix: "".into(),
        control: None,
        redirect: None,
        proxy: ProxyOptions::default(),
    }
}

pub(super) fn from(trunk: &str) -> RouteMatch {
    RouteMatch { trunks: vec![trunk.into()], ..RouteMatch::default() }
}

/// One PBX inside, two carriers outside as a group.
pub(super) fn config() -> RoutingConfig {
    RoutingConfig {
        trunks: vec![
            trunk("pbx", INSIDE, &["10.0.0.1"]),
            trunk("one", OUTSIDE, &["192.0.2.1", "192.0.2.2"]),
            trunk("two", OUTSIDE, &["198.51.100.1"]),
        ],
        groups: vec![group("carriers", &[("one", 1), ("two", 1)], Strategy::Ordered)],
        routes: vec![
            route("out", from("pbx"), "carriers"),
            route(
                "in",
                RouteMatch { realms: vec!["public".into()], ..RouteMatch::default() },
                "pbx",
            ),
        ],
        ..RoutingConfig::default()
    }
}

pub(super) fn build(config: RoutingConfig) -> Routing {
    Routing::new(Arc::new(Table::build(config, None, Instant::now()).unwrap()), 1)
}

pub(super) fn get(routing: &Routing, name: &str) -> Arc<Trunk> {
    routing.table().trunk_by_name(name).unwrap().clone()
}

pub(super) fn query(ruri_user: &str) -> RouteQuery<'_> {
    RouteQuery {
        ruri_user,
        ruri_host: "sbc.example",
        from_user: "100",
        to_user: ruri_user,
        ..RouteQuery::default()
    }
}

fn hosts(plan: &Plan) -> Vec<String> {
    plan.targets.iter().map(|h| h.peer().host.to_string()).collect()
}

fn flow(interface: InterfaceId, remote: &str) -> Flow {
    Flow {
        interface,
        transport: Transport::Udp,
        local: "10.0.0.254:5060".parse().unwrap(),
        remote: remote.parse().unwrap(),
        conn: None,
    }
}

#[test]
fn peers_are_sources_and_unknown_sources_get_the_policy() {
    let routing = build(config());
    let name = |f| routing.identify(&f).map(|t| t.name().to_string());
    assert_eq!(name(flow(INSIDE, "10.0.0.1:33000")).as_deref(), Some("pbx"));
    assert_eq!(name(flow(OUTSIDE, "192.0.2.2:5060")).as_deref(), Some("one"));
    assert_eq!(name(flow(OUTSIDE, "10.0.0.1:5060")), None);
    let reject = routing.unknown_source();
    assert_eq!((reject.status, reject.silent), (403, false));
    let silent = build(RoutingConfig { unknown_source: UnknownSource::Silent, ..config() });
    assert!(silent.unknown_source().silent);
}

#[test]
fn names_are_sources_once_resolved() {
    let mut c = config();
    c.trunks.push(trunk("named", OUTSIDE, &["sip.example.net"]));
    let mut routing = build(c);
    let stranger = flow(OUTSIDE, "203.0.113.5:5060");
    assert!(routing.identify(&stranger).is_none());
    let named = get(&routing, "named");
    let now = Instant::now();
    let target = |last| Target::new(Transport::Udp, ([203, 0, 113, last], 5060).into());
    let other_shard = Routing::new(routing.table().clone(), 2);
    routing.learn(now, &named, 0, &[target(5)]);
    for shard in [&routing, &other_shard] {
        assert_eq!(&**shard.identify(&stranger).unwrap().name(), "named");
    }
    let one = get(&routing, "one");
    routing.learn(now, &one, 0, &[target(6)]);
    let literal = flow(OUTSIDE, "203.0.113.6:5060");
    assert!(routing.identify(&literal).is_none(), "its peers are addresses");
    // The name lists another server now. The old one still sends requests for a while.
    routing.learn(now + Duration::from_secs(60), &named, 0, &[target(7)]);
    assert!(routing.identify(&stranger).is_some());
    routing.learn(now + Duration::from_secs(660), &named, 0, &[target(7)]);
    assert!(routing.identify(&stranger).is_none());
    routing.learn(now, &named, 0, &[target(5)]);
    let table = Table::build(config(), Some(routing.table()), Instant::now()).unwrap();
    routing.reload(Arc::new(table));
    assert!(routing.identify(&stranger).is_none());
}

#[test]
fn the_first_route_that_holds_decides_and_none_is_404() {
    let mut routing = build(config());
    let (now, pbx, one) = (Instant::now(), get(&routing, "pbx"), get(&routing, "one"));
    let plan = routing.route(now, &pbx, &query("123")).unwrap();
    assert_eq!(&*plan.route, "out");
    assert_eq!(hosts(&plan), ["192.0.2.1", "192.0.2.2", "198.51.100.1"]);
    assert_eq!(hosts(&routing.route(now, &one, &query("123")).unwrap()), ["10.0.0.1"]);
    let mut c = config();
    c.routes.pop();
    let mut routing = build(c);
    let reject = routing.route(now, &one, &query("123")).unwrap_err();
    assert_eq!((reject.status, reject.cause), (404, RejectCause::NoRoute));
}

#[test]
fn conditions_on_users_and_domains() {
    let mut c = config();
    c.routes = vec![
        route(
            "service",
            RouteMatch {
                ruri: Some(UserMatch::Regex(Regex::new("^1[0-9]{2}$").unwrap())),
                domains: vec!["SBC.example".into()],
                ..RouteMatch::default()
            },
            "pbx",
        ),
        route(
            "prefix",
            RouteMatch {
                ruri: Some(UserMatch::Prefix(vec!["+1".into(), "001".into()])),
                from: Some(UserMatch::Prefix(vec!["10".into()])),
                ..RouteMatch::default()
            },
            "carriers",
        ),
    ];
    let mut routing = build(c);
    let (now, pbx) = (Instant::now(), get(&routing, "pbx"));
    let mut by = |q: RouteQuery<'_>| routing.route(now, &pbx, &q).map(|p| p.route.to_string());
    assert_eq!(by(query("112")).as_deref(), Ok("service"));
    assert_eq!(by(RouteQuery { ruri_host: "other", ..query("112") }).unwrap_err().status, 404);
    assert_eq!(by(query("0012125551234")).as_deref(), Ok("prefix"));
    assert_eq!(by(RouteQuery { from_user: "2", ..query("+1212") }).unwrap_err().status, 404);
}

#[test]
fn a_blocking_route_says_whether_it_bars_the_caller() {
    let any = RouteMatch::default;
    let prefix = |digits: &str| Some(UserMatch::Prefix(vec![digits.into()]));
    for (matches, barred) in [
        (RouteMatch { from: prefix("10"), ..any() }, Some(Barred::Caller)),
        (
            RouteMatch { from: prefix("10"), ruri: prefix("9"), ..any() },
            Some(Barred::CallerAndNumber),
        ),
        (
            RouteMatch { from: prefix("10"), to: prefix("9"), ..any() },
            Some(Barred::CallerAndNumber),
        ),
        (RouteMatch { ruri: prefix("9"), ..any() }, None),
        (RouteMatch { to: prefix("9"), ..from("pbx") }, None),
    ] {
        let barring = RouteConfig { target: RouteTarget::Reject(603), ..route("r", matches, "") };
        let mut c = config();
        c.routes.insert(0, barring);
        let mut routing = build(c);
        let pbx = get(&routing, "pbx");
        let reject = routing.route(Instant::now(), &pbx, &query("900")).unwrap_err();
        assert_eq!((reject.cause, reject.about.barred), (RejectCause::Blocked, barred));
    }
}

#[test]
fn the_trunks_of_a_full_group_are_named_as_full() {
    let mut c = config();
    c.groups[0].limits.max_calls = Some(0);
    let mut routing = build(c);
    let pbx = get(&routing, "pbx");
    let reject = routing.route(Instant::now(), &pbx, &query("900")).unwrap_err();
    let full = ["one", "two"].map(|trunk| (trunk.into(), Unusable::Full));
    assert_eq!(reject.about.unusable_trunks, full);
}

#[test]
fn a_prefix_table_chooses_strips_and_blocks() {
    let entry = |target, strip, prefix: &str| PrefixEntry {
        target,
        strip,
        prefix: prefix.into(),
        terms: None,
    };
    let table = PrefixTable::from_pairs([
        ("+49", entry(PrefixTarget::To("carriers".into()), 0, "")),
        ("+4930", entry(PrefixTarget::To("one".into()), 1, "00")),
        ("+4990", entry(PrefixTarget::Reject, 0, "")),
    ]);
    let mut c = config();
    c.routes = vec![
        RouteConfig {
            target: RouteTarget::Table(Arc::new(table.unwrap())),
            ..route("lcr", from("pbx"), "")
        },
        route("rest", from("pbx"), "two"),
    ];
    let mut routing = build(c);
    let (now, pbx) = (Instant::now(), get(&routing, "pbx"));
    let plan = routing.route(now, &pbx, &query("+493012")).unwrap();
    assert_eq!(hosts(&plan), ["192.0.2.1", "192.0.2.2"]);
    let numbers = &plan.targets[0].numbers;
    assert_eq!((numbers.ruri.as_str(), numbers.to.as_str()), ("00493012", "00493012"));
    assert_eq!(routing.route(now, &pbx, &query("+498912")).unwrap().targets.len(), 3);
    let blocked = routing.route(now, &pbx, &query("+499012")).unwrap_err();
    assert_eq!((blocked.status, blocked.cause), (403, RejectCause::Blocked));
    assert_eq!(&*routing.route(now, &pbx, &query("777")).unwrap().route, "rest");
}

#[test]
fn numbers_are_translated_in_then_matched_then_translated_out() {
    let mut c = config();
    let rule = |pattern, replace: &str| Translation {
        fields: vec![],
        when: vec![],
        pattern: Regex::new(pattern).unwrap(),
        replace: replace.into(),
    };
    c.trunks[0].translate_in = vec![rule("^0([1-9].*)$", "+49$1")];
    c.trunks[1].translate_out = vec![rule(r"^\+(.*)$", "00$1")];
    c.routes[0].matches.ruri = Some(UserMatch::Prefix(vec!["+49".into()]));
    let mut routing = build(c);
    let (now, pbx) = (Instant::now(), get(&routing, "pbx"));
    let q = RouteQuery { pai_user: Some("030100"), foreign: Field::ALL, ..query("030123") };
    let plan = routing.route(now, &pbx, &q).unwrap();
    let one = &plan.targets[0].numbers;
    assert_eq!((one.ruri.as_str(), one.pai.as_deref()), ("004930123", Some("004930100")));
    assert_eq!(plan.targets[2].numbers.ruri, "+4930123");
    assert_eq!(plan.targets[2].numbers.from, "100");
}

#[test]
fn peers_that_are_down_disabled_held_or_full_are_skipped() {
    let mut c = config();
    c.trunks[2].limits.max_calls = Some(1);
    let mut routing = build(c);
    let (now, pbx) = (Instant::now(), get(&routing, "pbx"));
    let (one, two) = (get(&routing, "one"), get(&routing, "two"));
    let policy = ProbePolicy { down_after: 1, ..ProbePolicy::default() };
    one.peer_health(0).unwrap().probed(&policy, false);
    let plan = routing.route(now, &pbx, &query("1")).unwrap();
    assert_eq!(hosts(&plan), ["192.0.2.2", "198.51.100.1"]);
    let permit = routing.admit_hop(now, &plan, &plan.targets[1], &mut Claims::default()).unwrap();
    assert_eq!(two.calls(), 1);
    let full = routing.admit_hop(now, &plan, &plan.targets[1], &mut Claims::default()).unwrap_err();
    assert_eq!(full.cause, RejectCause::MaxCalls);
    assert_eq!(hosts(&routing.route(now, &pbx, &query("1")).unwrap()), ["192.0.2.2"]);
    let server = Target::new(Transport::Udp, "192.0.2.2:5060".parse().unwrap());
    routing.learn(now, &one, 1, &[server]);
    let until = now + Duration::from_secs(3);
    routing.servers().close(now, Server::new(one.config.interface, &server), until);
    let none = routing.route(now, &pbx, &query("1")).unwrap_err();
    assert_eq!((none.status, none.cause), (503, RejectCause::NoTrunk));
    assert!(
        none.about.to_string().ends_with(", trunk one is down, trunk two is full"),
        "{}",
        none.about
    );
    drop(permit);
    assert_eq!(hosts(&routing.route(now, &pbx, &query("1")).unwrap()), ["198.51.100.1"]);
    two.set_enabled(false);
    let none = routing.route(now, &pbx, &query("1")).unwrap_err();
    assert!(
        none.about.to_string().ends_with(", trunk one is down, trunk two is disabled"),
        "{}",
        none.about
    );
    let later = now + Duration::from_secs(3);
    assert_eq!(hosts(&routing.route(later, &pbx, &query("1")).unwrap()), ["192.0.2.2"]);
}

#[test]
fn emergency_calls_pass_every_limit_and_are_counted() {
    let mut c = config();
    c.trunks[0].limits.max_calls = Some(0);
    c.trunks[1].limits.max_calls = Some(0);
    c.groups[0].limits.max_cps = Some(0.0);
    c.admission.node.max_calls = Some(0);
    c.admission.emergency = vec!["112".into()];
    let mut routing = build(c);
    let (now, pbx) = (Instant::now(), get(&routing, "pbx"));
    assert_eq!(routing.route(now, &pbx, &query("113")).unwrap_err().status, 503);
    assert_eq!(routing.admit(now, &pbx, false).unwrap_err().cause, RejectCause::MaxCalls);
    let plan = routing.route(now, &pbx, &query("112")).unwrap();
    assert!(plan.emergency);
    assert_eq!(plan.targets.len(), 3);
    let a = routing.admit(now, &pbx, plan.emergency).unwrap();
    let b = routing.admit_hop(now, &plan, &plan.targets[0], &mut Claims::default()).unwrap();
    assert_eq!((routing.table().calls(), pbx.calls(), plan.targets[0].trunk.calls()), (1, 1, 1));
    drop((a, b));
    assert_eq!((routing.table().calls(), pbx.calls()), (0, 0));
}

#[test]
fn a_peer_that_is_down_gets_calls_again_once_it_is_no_longer_probed() {
    let policy = ProbePolicy { down_after: 1, ..ProbePolicy::default() };
    let mut probing = config();
    probing.trunks.iter_mut().for_each(|trunk| trunk.probe = Some(policy));
    let mut routing = build(probing);
    get(&routing, "one").peer_health(0).unwrap().probed(&policy, false);
    let table = Table::build(config(), Some(routing.table()), Instant::now()).unwrap();
    routing.reload(Arc::new(table));
    assert_eq!(get(&routing, "one").peer_health(0).unwrap().state(), PeerHealth::Unknown);
}

#[test]
fn a_reload_keeps_counters_health_and_ids_by_name() {
    let mut routing = build(config());
    let (now, pbx, one) = (Instant::now(), get(&routing, "pbx"), get(&routing, "one"));
    let policy = ProbePolicy { down_after: 1, ..ProbePolicy::default() };
    one.peer_health(1).unwrap().probed(&policy, false);
    let permit = routing.admit(now, &pbx, false).unwrap();
    get(&routing, "two").set_enabled(false);

    let mut next = config();
    next.trunks.remove(0);
    next.trunks.insert(0, trunk("new", INSIDE, &["10.0.0.9"]));
    next.trunks.push(trunk("pbx", INSIDE, &["10.0.0.1"]));
    next.trunks[1].peers.remove(0);
    next.routes.push(route("new", RouteMatch::default(), "new"));
    let table = Table::build(next, Some(routing.table()), now).unwrap();
    routing.reload(Arc::new(table));

    assert_eq!(get(&routing, "pbx").id, pbx.id);
    assert_ne!(get(&routing, "new").id, pbx.id);
    assert_eq!(get(&routing, "pbx").calls(), 1);
    let one = get(&routing, "one");
    assert_eq!(one.peer_health(0).unwrap().state(), PeerHealth::Down);
    assert!(!get(&routing, "two").is_enabled());
    drop(permit);
    assert_eq!((get(&routing, "pbx").calls(), routing.table().calls()), (0, 0));
}

#[test]
fn all_errors_are_reported_at_once_and_the_old_table_stays() {
    let running = build(config());
    let mut c = config();
    c.trunks[0].enabled = false;
    c.trunks.push(trunk("one", OUTSIDE, &[]));
    c.trunks.push(trunk("thief", OUTSIDE, &["192.0.2.1"]));
    c.trunks.push(trunk("mute", INSIDE, &[]));
    c.groups.push(group("lost", &[("nobody", 0)], Strategy::Weighted));
    c.groups.push(group("two", &[], Strategy::Ordered));
    c.routes.push(route("bad", from("ghost"), "nowhere"));
    c.routes.push(route("mute", RouteMatch::default(), "mute"));
    let errors = Table::build(c, Some(running.table()), Instant::now()).unwrap_err();
    let messages: Vec<_> = errors.iter().map(|e| (e.item, e.to_string())).collect();
    let want = [
        (Item::Trunk(3), "the name \"one\" is taken; trunks and groups share one space of names"),
        (Item::Trunk(4), "source 192.0.2.1 belongs to trunk \"one\" on the same interface already"),
        (Item::Group(1), "all weights are 0"),
        (Item::Group(1), "there is no trunk \"nobody\""),
        (Item::Group(2), "the name \"two\" is taken; trunks and groups share one space of names"),
        (Item::Group(2), "the group has no trunks"),
        (Item::Route(2), "there is no trunk \"ghost\""),
        (Item::Route(2), "there is no group or trunk \"nowhere\""),
        (Item::Route(3), "trunk \"mute\" has no peers, so that nothing can be sent to it"),
        (Item::Group(1), "no route leads to group \"lost\""),
        (Item::Group(2), "no route leads to group \"two\""),
    ];
    assert_eq!(messages, want.map(|(item, text)| (item, text.to_owned())));
    assert!(get(&running, "pbx").is_enabled());
}

#[test]
fn a_table_switches_running_trunks_only_when_it_comes_into_force() {
    let running = build(config());
    let mut next = config();
    next.trunks[0].enabled = false;
    let table = Table::build(next, Some(running.table()), Instant::now()).unwrap();
    assert!(get(&running, "pbx").is_enabled());
    table.succeed(running.table());
    assert!(!get(&running, "pbx").is_enabled());
}

#[test]
fn a_route_refuses_with_the_phrase_of_its_status() {
    let mut c = config();
    c.routes[0].target = RouteTarget::Reject(480);
    c.groups.clear();
    let mut routing = build(c);
    let pbx = get(&routing, "pbx");
    let refused = routing.route(Instant::now(), &pbx, &query("1")).unwrap_err();
    assert_eq!((refused.status, refused.reason), (480, "Temporarily Unavailable"));
}

#[test]
fn an_outbound_only_trunk_shares_a_peer_and_takes_none_of_its_requests() {
    let mut config = config();
    let twin = trunk("twin", OUTSIDE, &["192.0.2.1", "192.0.2.9"]);
    config.trunks.insert(0, TrunkConfig { outbound_only: true, ..twin });
    let routing = build(config);
    let source = |remote| routing.identify(&flow(OUTSIDE, remote)).map(|t| t.name().to_string());
    assert_eq!((source("192.0.2.1:5060"), source("192.0.2.9:5060")), (Some("one".into()), None));
}
