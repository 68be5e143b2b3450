//! Tests of the claims of calls that have several targets.

use std::num::NonZeroUsize;

use super::tests::{build, config, get, group, query, trunk};
use super::*;
use crate::net::InterfaceId;

const ONE_CALL: CallLimits = CallLimits { max_calls: Some(1), max_cps: None };

/// `carriers` has the trunks `one` to `four`, each with room for one call.
fn four_trunks() -> RoutingConfig {
    let mut c = config();
    c.trunks.push(trunk("three", InterfaceId(1), &["203.0.113.3"]));
    c.trunks.push(trunk("four", InterfaceId(1), &["203.0.113.4"]));
    c.trunks.iter_mut().skip(1).for_each(|trunk| trunk.limits = ONE_CALL);
    let members = ["one", "two", "three", "four"].map(|name| (name, 1));
    c.groups = vec![group("carriers", &members, Strategy::Ordered)];
    c
}

fn in_cluster(config: RoutingConfig) -> Routing {
    let routing = build(config);
    routing.table().share_limits();
    routing
}

/// The trunks of a call's plan once it has claimed capacity. `answer` plays the cluster.
fn targets(
    routing: &mut Routing,
    claims: &mut Claims,
    mut answer: impl FnMut(&Gate),
) -> Result<String, Reject> {
    let now = Instant::now();
    let redirecting = Redirecting::AsRouted;
    let pbx = get(routing, "pbx");
    let caller = Caller { trunk: Some(&pbx), number: "1", ..Caller::default() };
    loop {
        let query = RouteQuery { full: claims.full(), redirecting, ..query("1") };
        let plan = routing.route(now, &pbx, &query)?;
        match routing.claim_call(now, &caller, &plan, claims) {
            Claimed::Waits(request) => answer(&request.gate),
            Claimed::Detour => {}
            Claimed::Decided => {
                let first_peers = plan.targets.iter().filter(|hop| hop.peer == 0);
                let names: Vec<&str> = first_peers.map(|hop| &**hop.trunk.name()).collect();
                return Ok(names.join(" "));
            }
        }
    }
}

#[test]
fn a_call_waits_in_vain_twice_at_most() {
    let mut waits = 0;
    let refused = targets(&mut in_cluster(four_trunks()), &mut Claims::default(), |gate| {
        waits += 1;
        gate.deny_overdue(1, &ONE_CALL, u64::MAX);
    });
    assert_eq!((refused.unwrap_err().status, waits), (503, 2));
}

/// A cluster whose other nodes fill the trunk `two`.
fn all_but_two(gate: &Gate) {
    if gate.key() == Some(&LimitKey::Trunk("two".into())) {
        gate.deny(u64::MAX, RejectCause::MaxCalls, true);
    } else {
        gate.assign(Capacity::of(&ONE_CALL), 0, &ONE_CALL, 0);
    }
}

#[test]
fn a_trunk_that_other_nodes_fill_takes_no_place_under_max_trunks() {
    for (max, found) in [(2, "one three"), (4, "one two three four")] {
        let mut c = four_trunks();
        c.groups[0].max_trunks = NonZeroUsize::new(max);
        let plan = targets(&mut in_cluster(c), &mut Claims::default(), all_but_two);
        assert_eq!(plan.unwrap(), found);
    }
}

#[test]
fn a_302_names_no_trunk_that_other_nodes_fill_and_takes_no_capacity_from_the_next_one() {
    let mut c = four_trunks();
    c.routes[0].redirect = Some(RedirectWith::default());
    let mut routing = in_cluster(c);
    for claims in &mut [Claims::default(), Claims::default()] {
        assert_eq!(targets(&mut routing, claims, all_but_two).unwrap(), "one three four");
    }
}
