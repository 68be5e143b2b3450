//! Finds routes that no call reaches, and interfaces without the media ports that calls need.
//!
//! A route is compared with each single route before it. So a final `reject` for all calls is no
//! mistake, unless one route before it already takes everything.

use std::sync::Arc;

use sbc_core::routing::{
    PrefixTable, PrefixTarget, RouteConfig, RouteMatch, RouteTarget, RoutingConfig, UserMatch,
};
use sbc_core::sip::Method;

use super::convert::Context;
use super::interface::InterfaceParts;
use super::raw;
use super::route::{ROUTED, WITH_EVENT};

pub(super) fn check(
    cx: &mut Context<'_>,
    file: &raw::File,
    interfaces: &[InterfaceParts],
    routing: &RoutingConfig,
) {
    routes(cx, file, routing);
    media(cx, file, interfaces, routing);
}

fn routes(cx: &mut Context<'_>, file: &raw::File, routing: &RoutingConfig) {
    for (index, (route, raw)) in routing.routes.iter().zip(&file.route).enumerate() {
        let before = routing.routes.iter().take(index).position(|a| covers(a, route, routing));
        let Some(before) = before else { continue };
        let Some((earlier, place)) = routing.routes.get(before).zip(file.route.get(before)) else {
            continue;
        };
        let line = cx.line(&place.span());
        let (name, other) = (&route.name, &earlier.name);
        let message = if covers(route, earlier, routing) {
            format!(
                "route \"{name}\" is never reached: \"{other}\" in line {line} has the same conditions. \
                 To try one target after the other, make a [[group]] of them"
            )
        } else {
            format!(
                "route \"{name}\" is never reached: \"{other}\" in line {line} takes its calls. \
                 Put the narrower route first"
            )
        };
        cx.mistake(raw.span(), message);
    }
}

/// Whether `a`, which comes first, takes every call that `b` matches.
fn covers(a: &RouteConfig, b: &RouteConfig, routing: &RoutingConfig) -> bool {
    let (first, second) = (&a.matches, &b.matches);
    let hosts = |wide: &[Box<str>], narrow: &[Box<str>]| {
        let has = |host: &str| wide.iter().any(|w| w.eq_ignore_ascii_case(host));
        wide.is_empty() || (!narrow.is_empty() && narrow.iter().all(|host| has(host)))
    };
    sources(first, second, routing)
        && requests(first, second)
        && first.schedule.is_none_or(|hours| second.schedule == Some(hours))
        && users(first.ruri.as_ref(), second.ruri.as_ref())
        && users(first.from.as_ref(), second.from.as_ref())
        && users(first.to.as_ref(), second.to.as_ref())
        && hosts(&first.domains, &second.domains)
        && hosts(&first.from_domains, &second.from_domains)
        && hosts(&first.users, &second.users)
        && hosts(&first.tenants, &second.tenants)
        && match &a.target {
            RouteTarget::To(_) | RouteTarget::Reject(_) => true,
            RouteTarget::Table(table) => knows(table, b),
        }
}

/// Whether `wide` matches every source that `narrow` matches. Compares the names in the routes, not
/// the trunks of today: a trunk that is added later matches every route without names.
fn sources(wide: &RouteMatch, narrow: &RouteMatch, routing: &RoutingConfig) -> bool {
    let realm_of =
        |name: &Arc<str>| routing.trunks.iter().find(|t| t.name == *name).map(|t| &t.realm);
    let of_realm =
        |name: &Arc<str>| realm_of(name).is_some_and(|realm| wide.realms.contains(realm));
    if wide.trunks.is_empty() && wide.realms.is_empty() {
        return true;
    }
    if narrow.trunks.is_empty() {
        let all = narrow.realms.iter().all(|realm| wide.realms.contains(realm));
        return wide.trunks.is_empty() && !narrow.realms.is_empty() && all;
    }
    narrow.trunks.iter().all(|name| {
        (wide.trunks.is_empty() || wide.trunks.contains(name))
            && (wide.realms.is_empty() || of_realm(name))
    })
}

/// Whether `wide` matches every method and event that `narrow` matches.
fn requests(wide: &RouteMatch, narrow: &RouteMatch) -> bool {
    let methods: &[Method] = match (&*narrow.methods, &*narrow.events) {
        ([], []) => &ROUTED,
        ([], _) => &WITH_EVENT,
        (methods, _) => methods,
    };
    let has = |event: &str| wide.events.iter().any(|e| e.eq_ignore_ascii_case(event));
    let events = !narrow.events.is_empty() && narrow.events.iter().all(|event| has(event));
    methods.iter().all(|method| wide.takes(method)) && (wide.events.is_empty() || events)
}

/// Whether `wide` matches every user part that `narrow` matches.
fn users(wide: Option<&UserMatch>, narrow: Option<&UserMatch>) -> bool {
    let begins =
        |prefixes: &[Box<str>], text: &str| prefixes.iter().any(|p| text.starts_with(&**p));
    match (wide, narrow) {
        (None, _) => true,
        (Some(UserMatch::Prefix(wide)), None) => begins(wide, ""),
        (Some(UserMatch::Regex(wide)), None) => takes_all(wide.as_str()),
        (Some(UserMatch::Prefix(wide)), Some(UserMatch::Prefix(narrow))) => {
            narrow.iter().all(|text| begins(wide, text))
        }
        (Some(UserMatch::Prefix(wide)), Some(UserMatch::Regex(narrow))) => {
            begins(wide, &beginning(narrow.as_str()))
        }
        (Some(UserMatch::Regex(wide)), Some(UserMatch::Regex(narrow))) => {
            takes_all(wide.as_str()) || wide.as_str() == narrow.as_str()
        }
        (Some(UserMatch::Regex(wide)), Some(UserMatch::Prefix(_))) => takes_all(wide.as_str()),
    }
}

fn takes_all(pattern: &str) -> bool {
    matches!(pattern, "" | "^" | "$" | ".*" | "^.*" | ".*$" | "^.*$" | "(.*)" | "^(.*)$")
}

/// The text that every match of a pattern begins with; empty where that is not obvious.
fn beginning(pattern: &str) -> String {
    let Some(rest) = pattern.strip_prefix('^').filter(|rest| !rest.contains('|')) else {
        return String::new();
    };
    let mut text = String::new();
    let mut chars = rest.chars().peekable();
    while let Some(next) = chars.next() {
        let literal = match next {
            '\\' => chars.next().filter(char::is_ascii_punctuation),
            '+' | '*' | '?' | '{' | '.' | '[' | '(' | ')' | '$' | '^' => None,
            other => Some(other),
        };
        // An optional character may be missing, so it does not count.
        let optional = matches!(chars.peek(), Some('*' | '?' | '{'));
        match literal.filter(|_| !optional) {
            Some(literal) => text.push(literal),
            None => break,
        }
    }
    text
}

/// Whether `table` takes every number that `b` matches. Other numbers go on to the next route.
fn knows(table: &PrefixTable, b: &RouteConfig) -> bool {
    let listed = match &b.matches.ruri {
        Some(UserMatch::Prefix(prefixes)) => {
            prefixes.iter().all(|prefix| table.lookup(prefix).is_some())
        }
        Some(UserMatch::Regex(_)) | None => false,
    };
    listed || matches!(&b.target, RouteTarget::Table(other) if **other == *table)
}

/// Calls between two trunks need media ports on both of their interfaces.
fn media(
    cx: &mut Context<'_>,
    file: &raw::File,
    interfaces: &[InterfaceParts],
    routing: &RoutingConfig,
) {
    if file.calls.anchor_media == Some(false) {
        return;
    }
    for parts in interfaces.iter().filter(|parts| !parts.interface.media) {
        let of_door = |name: &str| {
            let trunk = routing.trunks.iter().find(|t| *t.name == *name);
            trunk.is_some_and(|t| t.interface == parts.interface.id)
        };
        let carries = |route: &&RouteConfig| {
            let ends_here = leads_to(route, routing, &of_door)
                || (!matches!(route.target, RouteTarget::Reject(_))
                    && comes_from(route, routing, parts));
            route.matches.takes_calls() && ends_here
        };
        let Some(route) = routing.routes.iter().find(carries) else { continue };
        let name = &*parts.interface.name;
        let raw = file.interface.iter().find(|i| i.get_ref().name.get_ref() == name);
        let span = raw.map_or(0..0, |i| i.get_ref().name.span());
        let message = format!(
            "interface \"{name}\" has no media ports, so calls by route \"{}\" fail: add \
             media = {{ ports = \"20000-29999\" }}, or set calls.anchor-media = false if media \
             goes around the SBC",
            route.name
        );
        cx.mistake(span, message);
    }
}

pub(super) fn comes_from(
    route: &RouteConfig,
    routing: &RoutingConfig,
    parts: &InterfaceParts,
) -> bool {
    let m = &route.matches;
    routing.trunks.iter().filter(|t| t.interface == parts.interface.id).any(|t| {
        (m.trunks.is_empty() || m.trunks.contains(&t.name))
            && (m.realms.is_empty() || m.realms.contains(&t.realm))
    })
}

pub(super) fn leads_to(
    route: &RouteConfig,
    routing: &RoutingConfig,
    of_door: &dyn Fn(&str) -> bool,
) -> bool {
    let target = |name: &str| match routing.groups.iter().find(|g| *g.name == *name) {
        Some(group) => group.members.iter().any(|m| of_door(&m.trunk)),
        None => of_door(name),
    };
    match &route.target {
        RouteTarget::To(name) => target(name),
        RouteTarget::Reject(_) => false,
        RouteTarget::Table(table) => table.entries().iter().any(|entry| match &entry.target {
            PrefixTarget::To(name) => target(name),
            PrefixTarget::Reject => false,
        }),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::{Surroundings, check_in};

    fn mistakes(routes: &str, rest: &str) -> Vec<String> {
        let interface = |name: &str, ip: &str| {
            format!(
                "[[interface]]\nname = \"{name}\"\nlisten = \"udp://{ip}\"\nmedia = {{ ports = \"20000-29999\" }}\n"
            )
        };
        let trunk = |name: &str, interface: &str, ip: &str| {
            format!("[[trunk]]\nname = \"{name}\"\ninterface = \"{interface}\"\npeers = \"{ip}\"\n")
        };
        let text = [
            interface("in", "10.0.0.1"),
            interface("out", "192.0.2.1"),
            trunk("pbx", "in", "10.0.0.2"),
            trunk("a", "out", "192.0.2.2"),
            trunk("b", "out", "192.0.2.3"),
            rest.to_owned(),
            routes
                .split('/')
                .map(|r| format!("[[route]]\n{}\n", r.trim().replace("; ", "\n")))
                .collect(),
        ]
        .concat();
        let around = Surroundings {
            base: Path::new("/"),
            env: &|_| None,
            hostname: "n",
            cores: 1,
            interfaces: &[],
        };
        let config = check_in(&text, &around).unwrap_or_else(|p| panic!("{p:?}\n{text}"));
        config.mistakes.into_iter().map(|m| m.message).collect()
    }

    #[test]
    fn a_route_behind_a_wider_one_is_never_reached() {
        for routes in [
            r#"source = "pbx"; target = "a" / source = "pbx"; ruri = "+49"; target = "b""#,
            r#"source = "pbx"; ruri = ["+4", "00"]; target = "a" / source = "pbx"; ruri = "+49"; target = "b""#,
            r#"source = "pbx"; ruri = "+49"; target = "a" / source = "pbx"; ruri-regex = '^\+4930\d+$'; target = "b""#,
            r#"realm = "out"; target = "pbx" / source = ["a", "b"]; reject = 403"#,
            r#"domain = ["X.example", "y"]; target = "a" / domain = "x.EXAMPLE"; from = "1"; target = "b""#,
            r#"ruri-regex = ".*"; target = "a" / source = "pbx"; target = "b""#,
            r#"events = "presence"; target = "a" / events = "Presence"; methods = "PUBLISH"; target = "b""#,
            r#"methods = ["SUBSCRIBE", "PUBLISH", "NOTIFY"]; target = "a" / events = "dialog"; target = "b""#,
        ] {
            let problems = mistakes(routes, "");
            assert!(
                problems.len() == 1 && problems[0].ends_with("Put the narrower route first"),
                "{routes}: {problems:?}"
            );
        }
        let problems = mistakes(
            r#"source = "pbx"; target = "a" / name = "two"; source = "pbx"; target = "b""#,
            "",
        );
        assert_eq!(
            problems,
            [
                "route \"two\" is never reached: \"route-1\" in line 21 has the same conditions. To try one \
              target after the other, make a [[group]] of them"
            ]
        );
    }

    #[test]
    fn usual_orders_are_no_mistake() {
        for routes in [
            r#"source = "pbx"; ruri = "+49"; target = "a" / source = "pbx"; target = "b""#,
            r#"source = "pbx"; target = "a" / source = ["a", "b"]; target = "pbx" / reject = 403"#,
            r#"source = "a"; target = "pbx" / realm = "out"; target = "pbx""#,
            r#"source = "pbx"; ruri-regex = '^\+49?1'; target = "a" / source = "pbx"; ruri = "+4"; target = "b""#,
            r#"source = "pbx"; ruri = "+49"; target = "a" / source = "pbx"; ruri-regex = '^\+4|^1'; target = "b""#,
            r#"source = "pbx"; from = "10"; target = "a" / source = "pbx"; ruri = "+49"; target = "b""#,
            r#"methods = "MESSAGE"; target = "a" / target = "b""#,
            r#"events = "dialog"; target = "a" / methods = "SUBSCRIBE"; target = "b""#,
            r#"source = "pbx"; hours = "08:00-18:00"; target = "a" / source = "pbx"; target = "b""#,
        ] {
            assert_eq!(mistakes(routes, ""), Vec::<String>::new(), "{routes}");
        }
    }

    #[test]
    fn calls_need_media_ports_on_both_interfaces() {
        let bare = "[[interface]]\nname = \"bare\"\nlisten = \"udp://192.0.2.9\"\n\
                    [[trunk]]\nname = \"c\"\ninterface = \"bare\"\npeers = \"192.0.2.4\"\n";
        for route in [r#"source = "pbx"; target = "c""#, r#"source = "c"; target = "pbx""#] {
            let problems = mistakes(route, bare);
            assert!(
                problems.len() == 1 && problems[0].contains("\"bare\" has no media ports"),
                "{problems:?}"
            );
            let around = format!("{bare}[calls]\nanchor-media = false\n");
            assert!(mistakes(route, &around).is_empty());
        }
        assert!(mistakes(r#"source = "pbx"; target = "a""#, bare).is_empty());
        let watched = r#"source = "pbx"; events = "presence"; target = "c""#;
        assert!(mistakes(watched, bare).is_empty(), "no call goes there");
    }
}
