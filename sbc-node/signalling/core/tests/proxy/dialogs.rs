//! Requests inside dialogs: Record-Route (RFC 5658), strict routers, transports and next hops.

use sbc_core::contract::{Destination, Input, ShardCore};
use sbc_core::net::{ConnId, DomainId, Flow, SendError, Target, Transport};
use sbc_core::routing::RouteTarget;
use sbc_core::sip::HeaderName;

use crate::text::{Dialog, Text};
use crate::world::{APP1, APP2, CARRIER, OTHER, PHONE, World, connected, invite, peer, udp};

#[test]
fn rfc5658_both_sides_reach_each_other_over_every_pair_of_transports() {
    for inner in [Transport::Udp, Transport::Tcp, Transport::Tls, Transport::Sctp] {
        for outer in Transport::ALL {
            let mut w =
                World::with(|setup| setup.trunk("app1").peers = vec![peer("10.0.0.1", inner)]);
            let flow = if outer.is_reliable() { connected(CARRIER, outer) } else { CARRIER };
            let (caller, callee) = w.call(flow, &Text::request("INVITE", flow));
            for (dialog, transport) in [(&caller, outer), (&callee, inner)] {
                let param = transport.uri_param().map(|name| format!(";transport={name}"));
                let end = format!("@{}{};lr>", dialog.flow.local, param.unwrap_or_default());
                assert_eq!(dialog.routes.len(), 2);
                assert!(dialog.routes[0].ends_with(&end), "{:?}", dialog.routes);
            }
            let ack = w.in_dialog(&caller, "ACK", 1).one("ACK>app1");
            assert_eq!((ack.flow, ack.has(HeaderName::Route)), (callee.flow, false));
            let bye = w.in_dialog(&callee, "BYE", 1).one("BYE>carrier");
            assert_eq!((bye.flow, bye.has(HeaderName::RecordRoute)), (flow, false));
            assert_eq!(w.reply(&bye, 200).one("200>app1").flow, callee.flow);
        }
    }
}

#[test]
fn one_listener_needs_one_record_route_and_a_route_may_want_none() {
    let mut w =
        World::with(|setup| setup.routing.routes[1].target = RouteTarget::To("other".into()));
    let (caller, callee) = w.call(APP1, &Text::request("INVITE", APP1));
    assert_eq!(caller.routes.len(), 1);
    w.in_dialog(&caller, "INFO", 2).is("INFO>other");
    w.in_dialog(&callee, "INFO", 1).is("INFO>app1");
    w.reload(|setup| setup.options().record_route = false);
    assert!(!w.send(CARRIER, &invite()).one("INVITE>app1").has(HeaderName::RecordRoute));
}

#[test]
fn a_uri_chooses_only_among_the_addresses_of_the_trunk() {
    let mut w = World::new();
    let (caller, callee) = w.call(CARRIER, &invite());
    let cases = [
        (&callee, "sip:a@192.0.2.2:5061", "192.0.2.2:5061"),
        (&caller, "sip:b@10.0.0.1:6379;transport=tcp", "10.0.0.1:5060"),
        (&callee, "sip:a@192.0.2.99", "192.0.2.1:5060"),
        (&callee, "sip:a@172.16.0.2", "192.0.2.1:5060"),
        (&callee, "sip:a@a-name.example", "192.0.2.1:5060"),
        (&callee, "sip:a@192.0.2.1;maddr=192.0.2.99", "192.0.2.1:5060"),
        (&callee, "tel:+49301", "192.0.2.1:5060"),
        (&caller, "sip:b@10.0.0.2", "10.0.0.2:5060"),
        (&caller, "sip:b@10.0.1.1", "10.0.0.1:5060"),
    ];
    for (cseq, (dialog, uri, address)) in (2..).zip(cases) {
        let sent = w.send(dialog.flow, &dialog.request("INFO", cseq).to(uri)).0.remove(0);
        assert_eq!(
            (sent.flow.remote.to_string(), sent.request_uri_str()),
            (address.to_owned(), uri)
        );
    }
    w.reload(|setup| setup.trunk("carrier").symmetric = true);
    w.send(APP1, &callee.request("BYE", 20).to("sip:a@192.0.2.2")).is("BYE>carrier");
}

#[test]
fn only_the_other_party_may_use_a_token_and_only_in_its_dialog() {
    let mut w = World::new();
    let (caller, callee) = w.call(CARRIER, &invite());
    let bye = caller.request("BYE", 2);
    w.send(PHONE, &bye).is("403>phone");
    w.send(OTHER, &callee.request("BYE", 1)).is("403>other");
    w.send(CARRIER, &callee.request("BYE", 1)).is("403>carrier");
    for forged in [
        bye.with("Call-ID: another"),
        bye.replace("tag=a", "tag=c"),
        bye.replace(";tag=b", ""),
        bye.replace("BYE", "REGISTER"),
        bye.without("Route"),
    ] {
        w.send(CARRIER, &forged).is("403>carrier");
    }
    assert_eq!(w.core.stats().proxy.forged_routes, 7);
    w.send(udp([192, 0, 2, 2], 5060), &bye).is("BYE>app1");
    w.send(APP2, &callee.request("BYE", 1)).is("BYE>carrier");
}

#[test]
fn a_callee_may_copy_the_tag_of_its_caller() {
    let mut w = World::new();
    let (caller, callee) = w.call(CARRIER, &invite().replace("tag=a", "tag=b"));
    w.in_dialog(&caller, "INFO", 2).is("INFO>app1");
    w.in_dialog(&callee, "INFO", 1).is("INFO>carrier");
}

#[test]
fn a_dialog_outlives_a_switch_and_the_removal_of_its_trunk() {
    let mut w = World::new();
    let (caller, callee) = w.call(CARRIER, &invite());
    w.config.routing.trunk_by_name("app1").expect("a trunk").set_enabled(false);
    w.send(CARRIER, &invite().numbered(1)).is("INVITE>app2");
    w.send(APP1, &Text::request("INVITE", APP1)).is("503>app1");
    w.in_dialog(&callee, "INFO", 1).is("INFO>carrier");
    w.reload(|setup| {
        setup.routing.trunks.retain(|trunk| *trunk.name != *"app1");
        setup.routing.groups[0].members.remove(0);
        setup.routing.routes[1].matches.trunks.remove(0);
        setup.interfaces[1].name = "renamed".into();
    });
    w.in_dialog(&caller, "INFO", 2).is("INFO>app1");
    w.in_dialog(&callee, "BYE", 2).is("BYE>carrier");
}

#[test]
fn rfc3261_16_4_and_16_6_strict_routers_on_either_side() {
    let mut w = World::new();
    let (caller, callee) = w.call(CARRIER, &invite().with("Record-Route: <sip:192.0.2.2;x>"));
    let sent = w.in_dialog(&callee, "INFO", 1).one("INFO>192.0.2.2");
    assert_eq!(sent.request_uri_str(), "sip:192.0.2.2;x");
    assert_eq!(sent.all(HeaderName::Route), ["<sip:alice@192.0.2.1:5060>"]);
    let own = caller.routes[1].trim_matches(['<', '>']);
    let route = format!("Route: {}, <sip:bob@10.0.0.1:5060>", caller.routes[2]);
    let sent = w.send(CARRIER, &caller.request("BYE", 2).to(own).with(&route)).one("BYE>app1");
    assert_eq!(
        (sent.request_uri_str(), sent.has(HeaderName::Route)),
        ("sip:bob@10.0.0.1:5060", false)
    );
}

#[test]
fn an_outbound_proxy_before_the_token_is_removed_with_it() {
    let mut w = World::new();
    let (mut caller, _) = w.call(CARRIER, &invite());
    caller.routes.insert(0, "<sip:proxy.example;lr>".to_owned());
    caller.routes.push("<sip:10.0.0.1;lr;did=1>".to_owned());
    let bye = w.in_dialog(&caller, "BYE", 2).one("BYE>app1");
    assert_eq!(bye.all(HeaderName::Route), ["<sip:10.0.0.1;lr;did=1>"]);
}

#[test]
fn rfc6665_a_notify_gives_its_subscriber_a_route_set() {
    let mut w = World::new();
    let subscribe = w.send(PHONE, &Text::request("SUBSCRIBE", PHONE)).one("SUBSCRIBE>app1");
    let notifier = Dialog::of_callee(&subscribe, APP1);
    let notify = w.in_dialog(&notifier, "NOTIFY", 1).one("NOTIFY>phone");
    let subscriber = Dialog::of_callee(&notify, PHONE);
    let refresh = subscriber.request("SUBSCRIBE", 2).replace("tag=a;tag=b", "tag=a");
    w.send(PHONE, &refresh).is("SUBSCRIBE>app1");
}

#[test]
fn a_reinvite_has_its_cancel_and_the_ack_of_its_failure() {
    let mut w = World::new();
    let (caller, _) = w.call(CARRIER, &invite());
    let text = caller.request("INVITE", 2);
    let sent = w.send(CARRIER, &text).one("INVITE>app1");
    w.reply(&sent, 100).is("");
    w.send(CARRIER, &text.cancel().replace("CANCEL-2", "INVITE-2")).is("CANCEL>app1 200>carrier");
    let failure = w.reply(&sent, 487).one("ACK>app1 487>carrier");
    w.send(CARRIER, &text.ack(&failure).replace("ACK-2", "INVITE-2")).is("");
    let busy = w.in_dialog(&caller, "UPDATE", 3).one("UPDATE>app1");
    w.reply(&busy, 503).is("500>carrier");
}

#[test]
fn a_trunk_whose_connection_has_closed_gets_a_new_one_also_for_an_ack() {
    let flow = connected(CARRIER, Transport::Tcp);
    let cases = [("192.0.2.1", "carrier"), ("edge.example", "192.0.2.3")];
    for (host, name) in cases {
        let mut w = World::new();
        let found = ["192.0.2.99:5060", "192.0.2.3:5060"];
        let found =
            found.map(|addr| Target::new(Transport::Tcp, addr.parse().expect("an address")));
        w.names.insert("edge.example", Ok(found.into()));
        let text = Text::request("INVITE", flow).with(&format!("Contact: <sip:{host}>"));
        let (_, callee) = w.call(flow, &text);
        w.input(Input::ConnClosed { flow }).is("");
        for method in ["INVITE", "ACK"] {
            let first = w.in_dialog(&callee, method, 1).one(&format!("{method}>carrier"));
            let second = w.fail(&first, SendError::Closed).one(&format!("{method}>{name}"));
            assert_eq!((second.flow.transport, second.flow.remote.port()), (Transport::Tcp, 5060));
        }
    }
}

#[test]
fn rfc5922_a_dialog_keeps_tls_and_the_name_of_its_peer() {
    let mut w =
        World::with(|setup| setup.trunk("app1").peers = vec![peer("app.example", Transport::Tls)]);
    let at = |addr: &str| {
        let target = Target::new(Transport::Tls, addr.parse().expect("an address"));
        Ok(vec![Target { domain: DomainId(3), ..target }])
    };
    w.names.insert("app.example", at("10.0.0.1:5061"));
    let (caller, _) = w.call(CARRIER, &invite());
    w.names.insert("app.example", at("10.1.0.1:5061"));
    for (method, uri) in [("ACK", "sip:10.0.0.1:5061;transport=udp"), ("BYE", "sip:app.example")] {
        let sent =
            w.send(CARRIER, &caller.request(method, 2).to(uri)).one(&format!("{method}>app1"));
        let Destination::Target { target, .. } = sent.transmit.dest else { panic!("a flow") };
        assert_eq!((target.transport, target.domain), (Transport::Tls, DomainId(3)));
    }
}

#[test]
fn ipv6_and_ipv4_are_joined() {
    let local = "[2001:db8::9]:5060".parse().expect("an address");
    let mut w = World::with(|setup| {
        setup.interfaces[0].listeners.push(sbc_core::fixtures::listener(Transport::Udp, local));
        setup.trunk("phones").sources[0].net = "::/0".parse().expect("a network");
    });
    let flow = Flow { local, remote: "[2001:db8::7]:5062".parse().expect("an address"), ..PHONE };
    let (caller, callee) = w.call(flow, &Text::request("INVITE", flow));
    assert!(caller.routes[0].ends_with("@[2001:db8::9]:5060;lr>"));
    assert_eq!(w.in_dialog(&callee, "BYE", 1).one("BYE>2001:db8::7").flow, flow);
}

#[test]
fn a_party_with_tls_cannot_change_its_session_in_the_clear() {
    let mut w = World::new();
    let flow = connected(CARRIER, Transport::Tls);
    let (mut caller, _) = w.call(flow, &Text::request("INVITE", flow));
    caller.flow = CARRIER;
    w.in_dialog(&caller, "INVITE", 2).is("403>carrier");
    w.in_dialog(&caller, "BYE", 3).is("BYE>app1");
}

#[test]
fn a_caller_is_reached_at_the_port_that_it_has_named_itself_and_at_no_other() {
    let behind_another =
        "Via: SIP/2.0/TCP 192.0.2.1:5080;branch=z9hG4bK1, SIP/2.0/UDP x;branch=z9hG4bK2";
    let flow = connected(CARRIER, Transport::Tcp);
    let text = Text::request("INVITE", flow);
    let foreign = text.with(behind_another).with("Contact: <sip:192.0.2.1:6379>");
    for text in [text.with("Contact: <sip:192.0.2.1:5080>"), foreign] {
        let mut w = World::new();
        let (_, callee) = w.call(flow, &text);
        w.take_over();
        for (cseq, address) in (1..).zip(["192.0.2.1:6379", "192.0.2.2:5080"]) {
            let info = callee.request("INFO", cseq).to(&format!("sip:{address};transport=tcp"));
            let lost = w.send(APP1, &info).one("INFO>carrier");
            w.fail(&lost, SendError::Closed).is("500>app1");
        }
        let bye = callee.request("BYE", 3).to("sip:192.0.2.1:5080;transport=tcp");
        let lost = w.send(APP1, &bye).one("BYE>carrier");
        assert_eq!(w.fail(&lost, SendError::Closed).one("BYE>carrier").flow.remote.port(), 5080);
    }
    let (mut w, flow) = (World::new(), udp([192, 0, 2, 1], 40_000));
    let (_, callee) = w.call(flow, &Text::request("INVITE", flow).replace(":40000", ":5080"));
    assert_eq!(w.in_dialog(&callee, "BYE", 1).one("BYE>carrier").flow.remote.port(), 5080);
}

#[test]
fn a_dialog_follows_a_party_that_is_bound_to_its_flow() {
    let (tcp, tls) = (connected(PHONE, Transport::Tcp), connected(PHONE, Transport::Tls));
    let reconnected = |flow| Flow { conn: Some(ConnId(8)), ..flow };
    let elsewhere = udp([198, 51, 100, 8], 5060);
    for (first, next, follows) in [
        (PHONE, udp([198, 51, 100, 7], 40_002), true),
        (PHONE, elsewhere, false),
        (PHONE, tcp, true),
        (tls, reconnected(tls), true),
        (tls, PHONE, false),
        (CARRIER, udp([192, 0, 2, 2], 5060), false),
    ] {
        for is_stateless in [false, true] {
            let mut w = World::with(|setup| setup.options().stateless = is_stateless);
            let (mut caller, callee) = w.call(first, &Text::request("INVITE", first));
            let (_, other) = w.call(first, &Text::request("INVITE", first).numbered(1));
            caller.flow = next;
            w.in_dialog(&caller, "UPDATE", 2).is("UPDATE>app1");
            let expected = if follows { next } else { first };
            assert_eq!(w.in_dialog(&callee, "INFO", 1).0[0].flow, expected);
            assert_eq!(w.in_dialog(&other, "INFO", 2).0[0].flow, first);
            caller.flow = first;
            w.in_dialog(&caller, "UPDATE", 3).is("UPDATE>app1");
            assert_eq!(w.in_dialog(&callee, "BYE", 3).0[0].flow, first);
        }
    }
}

#[test]
fn nobody_moves_a_party_without_both_tags_of_its_dialog() {
    let mut w = World::new();
    let (caller, callee) = w.call(PHONE, &Text::request("INVITE", PHONE));
    let guess = caller.request("ACK", 1).replace("tag=b", "tag=guess");
    w.send(udp([198, 51, 100, 7], 5060), &guess).is("ACK>app1");
    assert_eq!(w.in_dialog(&callee, "BYE", 1).one("BYE>phone").flow, PHONE);
}
