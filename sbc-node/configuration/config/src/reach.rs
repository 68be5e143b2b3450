//! Finds routes that no call reaches, and interfaces without the media ports that calls need.
//!
//! A route is compared with each single route before it. So a final `reject` for all calls is no
//! mistake, unless one route before it already takes everything. These are certain mistakes, which
//! `check` refuses. `route_check/` warns of the calls that miss their aim in the whole table.

use hashbrown::HashMap;
use sbc_contract::net::Mode;
use sbc_contract::routing::{RouteTarget, RoutingConfig};

use super::convert::Context;
use super::directory::Directory;
use super::interface::InterfaceParts;
use super::overlap::{self, Overlap};
use super::raw;

pub(super) fn check(
    cx: &mut Context<'_>,
    file: &raw::File,
    interfaces: &[InterfaceParts],
    routing: &RoutingConfig,
) {
    let directory = Directory::new(routing);
    let takes_proxied = |at: usize| {
        let sources = directory.sources(&routing.routes[at]);
        let mut own = interfaces.iter().filter(|parts| sources.contains(&parts.interface.id));
        file.has_proxy_routes() && own.any(|parts| parts.interface.mode == Mode::Proxy)
    };
    for overlap in overlap::find(&routing.routes, &directory) {
        // A proxy routes more methods than any list can name.
        let methods = |at: usize| &routing.routes[at].matches.methods;
        let takes_more = methods(overlap.route).is_empty() && !methods(overlap.earlier).is_empty();
        if !(takes_more && takes_proxied(overlap.route)) {
            unreached(cx, file, routing, &overlap);
        }
    }
    media(cx, file, interfaces, routing, &directory);
}

fn unreached(cx: &mut Context<'_>, file: &raw::File, routing: &RoutingConfig, overlap: &Overlap) {
    let line = cx.line(&file.route[overlap.earlier].span());
    let name = &routing.routes[overlap.route].name;
    let other = &routing.routes[overlap.earlier].name;
    let message = if overlap.same {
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
    cx.mistake(file.route[overlap.route].span(), message);
}

/// Calls between two trunks need media ports on both of their interfaces.
fn media(
    cx: &mut Context<'_>,
    file: &raw::File,
    interfaces: &[InterfaceParts],
    routing: &RoutingConfig,
    directory: &Directory<'_>,
) {
    if file.calls.anchor_media == Some(false) || super::fleet::is_front(file) {
        return;
    }
    let mut first_routes = HashMap::new();
    for route in &routing.routes {
        let is_connected =
            route.redirect.is_none() && !matches!(route.target, RouteTarget::Reject(_));
        if !route.matches.takes_calls() || !is_connected {
            continue;
        }
        for interface in directory.sources(route).into_iter().chain(directory.targets(route)) {
            first_routes.entry(interface).or_insert(route);
        }
    }
    let anchoring = interfaces.iter().filter(|parts| parts.interface.mode == Mode::B2bua);
    for parts in anchoring.filter(|parts| !parts.interface.media) {
        let Some(route) = first_routes.get(&parts.interface.id) else { continue };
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
