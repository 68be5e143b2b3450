//! Routes that answer with 302.

use sbc_contract::sip::Method;

use super::*;

fn with(keys: &str) -> String {
    MINIMAL.replacen("target = \"carrier\"", keys, 1)
}

#[test]
fn a_route_without_a_target_redirects_calls_to_their_own_uri() {
    let config = good(&with("redirect = true\nredirect-with = \"routing-number\""));
    let route = &config.routing.routes[0];
    assert!(matches!(route.target, RouteTarget::OwnUri));
    assert!(route.redirect.is_some_and(|with| with.routing_number && !with.signs()));
    assert_eq!(route.matches.methods, [Method::Invite]);
}

#[test]
fn a_redirection_that_cannot_work_is_refused() {
    for (keys, wanted) in [
        ("target = \"carrier\"\nredirect-with = \"routing-number\"", "needs redirect = true"),
        ("redirect = true\nredirect-with = \"identity\"", "needs key and certificate in [stir]"),
        ("redirect = true\nreject = 403", "cannot both reject and redirect"),
        ("redirect = true\nmethods = \"MESSAGE\"", "takes only calls"),
    ] {
        let problems = problems_in(&with(keys)).join("\n");
        assert!(problems.contains(wanted), "{keys}: {problems}");
    }
}
