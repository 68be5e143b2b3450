//! Relay by the Request-URI, and the aliases that tell the proxy's own URIs from foreign ones.

use std::net::IpAddr;

use sbc_core::fixtures;
use sbc_core::net::{Host, InterfaceId, Target, Transport};
use sbc_core::routing::{RouteMatch, RouteQuery, RouteTarget};
use sbc_core::sip::HeaderName;

use crate::text::Text;
use crate::world::{APP1, CARRIER, OTHER, PHONE, World, udp};

/// The configuration would refuse the open trunk as a source. Here it shows that routing does so too.
fn world() -> World {
    World::with(|setup| {
        let matches =
            RouteMatch { trunks: vec!["app1".into(), "phones".into()], ..RouteMatch::default() };
        let mut relay = fixtures::route("relay", matches, RouteTarget::OwnUri);
        relay.proxy.relay = Some(InterfaceId(0));
        setup.routing.routes.insert(0, relay);
        setup.interfaces[1].aliases = vec![(Host::Name("proxy.example.com".into()), None)];
    })
}

fn invite(uri: &str) -> Text {
    Text::request("INVITE", APP1).to(uri)
}

#[test]
fn a_trusted_trunk_calls_any_host_and_both_parties_continue_the_dialog() {
    let mut w = world();
    let (caller, callee) = w.call(APP1, &invite("sip:bob@198.51.100.80:5080"));
    assert_eq!(callee.flow, udp([198, 51, 100, 80], 5080));
    assert_eq!(w.in_dialog(&caller, "ACK", 1).one("ACK>198.51.100.80").flow, callee.flow);
    w.in_dialog(&callee, "BYE", 1).is("BYE>app1");
}

#[test]
fn rfc3263_a_relay_tries_the_addresses_of_a_name_in_turn() {
    let mut w = world();
    let hosts = [81, 82].map(|n| Target::new(Transport::Udp, ([198, 51, 100, n], 5060).into()));
    w.names.insert("far.example", Ok(hosts.into()));
    let first = w.send(APP1, &invite("sip:bob@far.example")).one("INVITE>198.51.100.81");
    let second = w.reply(&first, 503).one("ACK>198.51.100.81 INVITE>198.51.100.82");
    assert_eq!(second.request_uri_str(), "sip:bob@far.example");
}

#[test]
fn a_relay_follows_the_next_route_and_cancels_after_a_takeover() {
    let mut w = world();
    let text =
        invite("sip:bob@far.example").with("Route: <sip:10.0.0.9;lr>, <sip:198.51.100.83;lr>");
    let sent = w.send(APP1, &text).one("INVITE>198.51.100.83");
    w.take_over();
    let cancel = w.send(APP1, &text.cancel()).one("200>app1 CANCEL>198.51.100.83");
    assert_eq!(cancel.branch(), sent.branch());
}

#[test]
fn the_explanation_of_a_relayed_call_names_no_redirection() {
    let w = world();
    let table = &w.config.routing;
    let source = table.trunk_by_name("app1").expect("a trunk");
    for (ruri_host, route) in [("far.example", "relay"), ("", "out")] {
        let query = RouteQuery { ruri_user: "bob", ruri_host, ..RouteQuery::default() };
        let explanation = table.explain(w.now, source, &query);
        assert_eq!((explanation.route.as_deref(), explanation.is_redirected), (Some(route), false));
    }
}

#[test]
fn nobody_else_is_relayed() {
    let mut w = world();
    let call = |flow| Text::request("INVITE", flow).to("sip:bob@198.51.100.80");
    w.send(PHONE, &call(PHONE)).is("INVITE>app1");
    w.send(CARRIER, &call(CARRIER)).is("INVITE>app1");
    w.send(OTHER, &call(OTHER)).is("404>other");
}

#[test]
fn a_relay_reaches_no_group_no_link_local_address_and_no_port_of_this_node() {
    let mut w = world();
    let hosts =
        ["224.0.1.75", "255.255.255.255", "0.0.0.0", "127.0.0.1", "169.254.0.7", "203.0.113.9:53"];
    for (n, host) in hosts.into_iter().enumerate() {
        w.send(APP1, &invite(&format!("sip:bob@{host}")).numbered(n)).is("500>app1");
    }
}

#[test]
fn a_relay_reaches_no_port_of_an_advertised_address_or_an_alias() {
    let mut w = world();
    let [advertised, alias] = [90, 91].map(|n| IpAddr::from([198, 51, 100, n]));
    w.reload(|setup| {
        setup.interfaces[0].listeners[0].advertise_host = Host::Ip(advertised);
        setup.interfaces[0].aliases = vec![(Host::Ip(alias), None)];
    });
    let own = [advertised, alias].map(|ip| Target::new(Transport::Udp, (ip, 53).into()));
    w.names.insert("far.example", Ok(own.into()));
    for (n, host) in ["198.51.100.90:53", "198.51.100.91:53", "far.example"].iter().enumerate() {
        w.send(APP1, &invite(&format!("sip:bob@{host}")).numbered(n)).is("500>app1");
    }
}

#[test]
fn a_uri_with_an_alias_is_for_the_proxy() {
    let mut w = world();
    let uris = [
        "sip:bob@PROXY.example.com",
        "sip:bob@proxy.example.com.:5060",
        "sip:bob@10.0.0.9",
        "tel:+4930",
    ];
    for (n, uri) in uris.into_iter().enumerate() {
        w.send(APP1, &invite(uri).numbered(n)).is("INVITE>carrier");
    }
    w.send(APP1, &Text::request("OPTIONS", APP1).to("sip:proxy.example.com")).is("200>app1");
}

#[test]
fn a_relay_reaches_no_other_node_of_the_cluster() {
    let mut w = world();
    w.config.elsewhere.set_members(vec![IpAddr::from([10, 0, 0, 77])]);
    w.send(APP1, &invite("sip:bob@10.0.0.77:7000")).is("500>app1");
}

#[test]
fn only_the_registrar_that_a_relay_has_reached_may_use_the_path() {
    let mut w = world();
    w.reload(|setup| {
        setup.routing.routes[0].proxy.path = true;
        setup.trunk("phones").sources[0].net = "192.0.2.128/25".parse().expect("a network");
    });
    let register = Text::request("REGISTER", APP1).to("sip:198.51.100.80");
    let sent = w.send(APP1, &register).one("REGISTER>198.51.100.80");
    let route = format!("Route: {}", sent.header(HeaderName::Path).expect("Path"));
    let call = |flow| Text::request("INVITE", flow).to("sip:alice@10.6.6.6").with(&route);
    let stranger = udp([198, 51, 100, 81], 5060);
    w.send(stranger, &call(stranger).numbered(1)).is("403>198.51.100.81");
    w.send(sent.flow, &call(sent.flow).numbered(2)).is("INVITE>app1");
}
