//! Phones behind the proxy: Path (RFC 3327), Outbound (RFC 5626) and the guard.

use std::time::Duration;

use sbc_core::contract::{Output, ShardCore};
use sbc_core::net::{Flow, SendError, Transport};
use sbc_core::sip::HeaderName;

use crate::text::Text;
use crate::world::{APP1, APP2, CARRIER, OTHER, PHONE, World, connected};

fn world() -> World {
    World::with(|setup| setup.options().path = true)
}

/// Registers a phone whose Contact is of no use. Returns the registrar's INVITE for it.
fn register(w: &mut World, flow: Flow) -> Text {
    let text = Text::request("REGISTER", flow).with("Contact: <sip:alice@10.6.6.6>");
    let sent = w.send(flow, &text).one("REGISTER>app1");
    let ok = sent.response(200).with("Contact: <sip:alice@10.6.6.6>;expires=900");
    w.send(APP1, &ok).is("200>phone");
    let route = format!("Route: {}", sent.header(HeaderName::Path).expect("Path"));
    Text::request("INVITE", APP1).to("sip:alice@10.6.6.6").with(&route)
}

#[test]
fn a_register_loses_its_maddr() {
    let text = Text::request("REGISTER", PHONE).to("sip:example.com;maddr=10.6.6.6");
    let sent = world().send(PHONE, &text).one("REGISTER>app1");
    assert_eq!(sent.request_uri_str(), "sip:example.com");
}

#[test]
fn rfc3327_a_register_gets_a_lasting_path_and_the_option_tag() {
    let mut w = world();
    let text = Text::request("REGISTER", PHONE);
    let first = w.send(PHONE, &text).one("REGISTER>app1");
    let path = first.header(HeaderName::Path).expect("Path");
    assert!(path.ends_with("@10.0.0.9:5060;lr;ob>"), "{path}");
    assert_eq!(
        (first.all(HeaderName::Supported), first.has(HeaderName::RecordRoute)),
        (vec!["path"], false)
    );
    let refresh =
        text.numbered(1).with("To: <sip:bob@example.com>;tag=b").with("Supported: outbound");
    let second = w.send(PHONE, &refresh).one("REGISTER>app1");
    assert_eq!(second.header(HeaderName::Path), Some(path));
    assert_eq!(second.header(HeaderName::Supported), Some("outbound, path"));
    w.reload(|setup| setup.options().path = false);
    assert!(!w.send(PHONE, &text.numbered(2)).one("REGISTER>app1").has(HeaderName::Path));
}

#[test]
fn rfc5626_5_1_only_the_first_hop_adds_ob() {
    let mut w = world();
    let text = Text::request("REGISTER", CARRIER)
        .replace("z9hG4bK1", "z9hG4bK1, SIP/2.0/UDP phone.invalid;branch=z9hG4bK2")
        .with("Path: <sip:192.0.2.2;lr;ob>");
    let sent = w.send(CARRIER, &text).one("REGISTER>app1");
    let path = sent.all(HeaderName::Path);
    assert!(path[0].ends_with(";lr>") && path[1] == "<sip:192.0.2.2;lr;ob>", "{path:?}");
    let call = Text::request("INVITE", APP1).with(&format!("Route: {}", path.join(", ")));
    assert_eq!(w.send(APP1, &call).one("INVITE>192.0.2.2").all(HeaderName::Route), [path[1]]);
}

#[test]
fn rfc5626_5_3_calls_and_their_dialogs_take_the_flow_whatever_the_contact_says() {
    for transport in Transport::ALL {
        let mut w = world();
        let flow = if transport.is_reliable() { connected(PHONE, transport) } else { PHONE };
        let call = register(&mut w, flow);
        let kept = w.outputs.pop().map(|output| match output {
            Output::KeepPhoneConnection { flow, until } => (flow, until - w.now),
            other => panic!("{other:?}"),
        });
        assert_eq!(kept, flow.conn.map(|_| (flow, Duration::from_secs(900))));
        let (caller, callee) = w.call(APP1, &call);
        assert_eq!(callee.flow, flow);
        let ack = caller.request("ACK", 1).to("sip:alice@198.51.100.7:1");
        assert_eq!(w.send(APP1, &ack).one("ACK>phone").flow, flow);
        w.in_dialog(&callee, "BYE", 1).is("BYE>app1");
    }
}

#[test]
fn rfc5626_5_3_a_closed_flow_gets_430_and_a_forged_token_403() {
    let mut w = world();
    let call = register(&mut w, connected(PHONE, Transport::Tls));
    let sent = w.send(APP1, &call).one("INVITE>phone");
    w.fail(&sent, SendError::Closed).is("430>app1");
    assert_eq!(w.core.stats().proxy.failed_flows, 1);
    w.send(APP1, &call.numbered(1).replace("Route: <sip:E", "Route: <sip:EA")).is("403>app1");
}

#[test]
fn only_the_group_of_the_registrar_may_use_a_path() {
    let mut w = world();
    let call = register(&mut w, PHONE);
    w.send(OTHER, &call).is("403>other");
    w.send(CARRIER, &call).is("403>carrier");
    w.send(PHONE, &call).is("403>phone");
    w.send(APP2, &call).is("INVITE>phone");
    w.config.routing.trunk_by_name("app1").expect("a trunk").set_enabled(false);
    w.send(APP1, &call.numbered(1)).is("INVITE>phone");
}

#[test]
fn rfc5626_5_3_2_a_caller_with_ob_keeps_its_flow() {
    let mut w = World::new();
    let text = Text::request("INVITE", CARRIER).with("Contact: <sip:192.0.2.2;ob>");
    let (_, callee) = w.call(CARRIER, &text);
    w.in_dialog(&callee, "BYE", 1).is("BYE>carrier");
}

#[test]
fn a_2xx_without_contact_grants_the_lifetime_of_the_request() {
    let (mut w, flow) = (world(), connected(PHONE, Transport::Tcp));
    let sent =
        w.send(flow, &Text::request("REGISTER", flow).with("Expires: 600")).one("REGISTER>app1");
    w.send(APP1, &sent.response(200).without("Contact")).is("200>phone");
    let Some(Output::KeepPhoneConnection { until, .. }) = w.outputs.pop() else {
        panic!("not kept")
    };
    assert_eq!(until - w.now, Duration::from_secs(600));
}
