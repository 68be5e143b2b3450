//! The checks of a request and its copy: RFC 3261 §16.3 to §16.6.

use sbc_core::contract::{Command, Direction, Event, Input, ShardCore, TraceSide};
use sbc_core::net::{Mode, SendError, Target, Transport};
use sbc_core::routing::{Routing, Translation, UnknownSource};
use sbc_core::sip::HeaderName;

use crate::text::Text;
use crate::world::{
    APP1, APP2, CARRIER, OTHER, PHONE, UNKNOWN, World, connected, invite, peer, udp,
};

#[test]
fn rfc3261_16_6_a_copy_differs_only_in_via_record_route_and_max_forwards() {
    let mut w = World::new();
    let text = invite()
        .with("x-Odd  :\tkept ")
        .with("Require: nothing")
        .with("Expires: never")
        .with("Subject: one\r\nSubject: two")
        .with("Content-Length: 4");
    let text = Text(format!("{}body", text.0));
    let sent = w.send(CARRIER, &text).one("INVITE>app1");
    let own = sent.header(HeaderName::Via).expect("Via");
    assert!(own.starts_with("SIP/2.0/UDP 10.0.0.9:5060;branch=z9hG4bK"), "{own}");
    let rest = sent.text().without("Record-Route").replace(&format!("Via: {own}\r\n"), "");
    assert_eq!(rest.0, text.replace("Max-Forwards: 70", "Max-Forwards: 69").0);
    let response = sent.response(200).with("Server: one\r\nServer: two");
    let ok = w.send(APP1, &response).one("200>carrier");
    assert_eq!(ok.text().0, response.replace(&format!("Via: {own}\r\n"), "").0);
}

#[test]
fn rfc3261_16_6_max_forwards_and_content_length_are_added() {
    let mut w = World::new();
    let text = invite().without("Max-Forwards").without("Content-Length");
    let sent = w.send(CARRIER, &Text(format!("{}body", text.0))).one("INVITE>app1");
    assert_eq!((sent.max_forwards(), sent.content_length()), (Ok(Some(70)), Ok(Some(4))));
}

#[test]
fn rfc3261_16_3_a_refusal_leaves_no_state_and_its_ack_ends_here() {
    let mut w = World::new();
    for (text, status) in [
        (invite().with("Max-Forwards: 0"), 483),
        (invite().with("Proxy-Require: one, two"), 420),
        (invite().to("mailto:bob@example.com"), 416),
        (invite().to("urn:isbn:1"), 416),
        (invite().with("Route: <sip:203.0.113.9"), 400),
        (invite().without("From"), 400),
        (invite().with("Event: one\r\nEvent: two"), 400),
        (invite().to("sips:bob@example.com"), 480),
    ] {
        let refusal = w.send(CARRIER, &text).one(&format!("{status}>carrier"));
        assert_eq!(refusal.header(HeaderName::Unsupported), (status == 420).then_some("one, two"));
        let again = w.send(CARRIER, &text).one(&format!("{status}>carrier"));
        assert_eq!(again.to_tag(), refusal.to_tag());
        w.send(CARRIER, &text.ack(&refusal)).is("");
        assert!(w.core.is_idle());
    }
}

#[test]
fn only_a_trunk_with_a_route_gets_through() {
    let mut w = World::new();
    w.send(UNKNOWN, &Text::request("INVITE", UNKNOWN)).is("403>unknown");
    w.send(OTHER, &Text::request("INVITE", OTHER)).is("404>other");
    w.reload(|setup| setup.routing.unknown_source = UnknownSource::Silent);
    w.send(UNKNOWN, &Text::request("INVITE", UNKNOWN)).is("");
    w.send(UNKNOWN, &Text::request("OPTIONS", UNKNOWN).to("sip:10.0.0.9")).is("");
    w.send(CARRIER, &Text::request("FOO", CARRIER)).is("FOO>app1");
    w.send(CARRIER, &Text::request("invite", CARRIER)).is("400>carrier");
}

#[test]
fn rfc3261_16_4_a_route_to_the_proxy_is_removed_and_none_is_followed() {
    let mut w = World::new();
    for (n, (route, kept)) in [
        ("<sip:203.0.113.9;lr>", Some(0)),
        ("<sip:an-alias.example;lr>", Some(0)),
        ("<sip:203.0.113.9:5060;lr>, <sip:10.0.0.9;lr>", Some(0)),
        ("<sip:203.0.113.9;lr>, <sip:orig@10.0.0.1;lr>", Some(1)),
        ("<sip:10.6.6.6;lr>", None),
        ("<sip:+1900555@10.0.0.1>", None),
        ("<sip:10.0.0.1;lr>, <sip:10.6.6.6;lr>", None),
        ("<sip:10.0.0.1;lr;maddr=10.6.6.6>", None),
        ("<sip:10.0.0.1:6379;lr>", None),
        ("<sip:203.0.113.9;lr>, <sip:10.0.1.1;lr>", None),
        ("<sip:203.0.113.9;lr>, <sip:elsewhere.example;lr>", None),
    ]
    .into_iter()
    .enumerate()
    {
        let step = w.send(CARRIER, &invite().numbered(n).with(&format!("Route: {route}")));
        match kept {
            Some(count) => assert_eq!(step.one("INVITE>app1").all(HeaderName::Route).len(), count),
            None => _ = step.is("403>carrier"),
        }
    }
    let text = invite().to("sip:bob@example.com;maddr=10.6.6.6;x=y");
    assert_eq!(
        w.send(CARRIER, &text).one("INVITE>app1").request_uri_str(),
        "sip:bob@example.com;x=y"
    );
}

#[test]
fn only_the_request_uri_is_translated() {
    let rule = |pattern: &str, replace: &str| Translation {
        fields: Vec::new(),
        pattern: pattern.parse().expect("a pattern"),
        when: Vec::new(),
        replace: replace.into(),
    };
    let mut w = World::with(|setup| {
        setup.trunk("carrier").translate_in = vec![rule("^0(.*)", "+49$1")];
        setup.trunk("app2").translate_out = vec![rule("^\\+", "00")];
        setup.trunk("app2").domain = Some("two.example".into());
    });
    let text =
        invite().to("sip:030-1@host:5070;transport=udp;user=phone").with("To: <sip:0301@host>");
    let first = w.send(CARRIER, &text).one("INVITE>app1");
    assert_eq!(first.request_uri_str(), "sip:+49301@host:5070;transport=udp;user=phone");
    assert_eq!(first.header(HeaderName::To), Some("<sip:0301@host>"));
    let second = w.reply(&first, 500).one("ACK>app1 INVITE>app2");
    assert_eq!(second.request_uri_str(), "sip:0049301@two.example;user=phone");
    let tel = w.send(CARRIER, &invite().numbered(2).to("tel:0302")).one("INVITE>app1");
    assert_eq!(tel.request_uri_str(), "tel:+49302");
}

#[test]
fn rfc3581_responses_go_to_the_source_and_never_to_maddr_or_received() {
    for is_stateless in [false, true] {
        let mut w = World::with(|setup| setup.options().stateless = is_stateless);
        let flow = udp([192, 0, 2, 1], 40_000);
        let cases = [(";rport", 40_000), ("", 5062), (";maddr=10.6.6.6;received=10.6.6.6", 5062)];
        for (n, (params, port)) in cases.into_iter().enumerate() {
            let via = format!("Via: SIP/2.0/UDP 172.16.0.2:5062;branch=z9hG4bK{n}{params}");
            let text = Text::request("MESSAGE", flow).with(&via);
            let sent = w.send(flow, &text).one("MESSAGE>app1");
            assert!(sent.all(HeaderName::Via)[1].contains(";received=192.0.2.1"));
            assert_eq!(w.reply(&sent, 200).one("200>carrier").flow.remote.port(), port);
            let refused = text.replace("z9hG4bK", "z9hG4bK-").without("CSeq");
            assert_eq!(w.send(flow, &refused).one("400>carrier").flow.remote.port(), port);
        }
        // An open trunk is symmetric.
        let text = Text::request("MESSAGE", udp([172, 16, 0, 2], 5062)).numbered(9);
        let sent = w.send(PHONE, &text).one("MESSAGE>app1");
        assert_eq!(w.reply(&sent, 200).one("200>phone").flow.remote, PHONE.remote);
    }
}

#[test]
fn rfc3261_11_the_proxy_answers_options_for_itself_until_it_drains() {
    let mut w = World::new();
    let ping = Text::request("OPTIONS", CARRIER).to("sip:203.0.113.9").with("Max-Forwards: 0");
    w.send(CARRIER, &ping).is("200>carrier");
    w.send(CARRIER, &Text::request("OPTIONS", CARRIER)).is("OPTIONS>app1");
    w.send(APP1, &Text::request("OPTIONS", APP1).to("sip:carrier.example")).is("OPTIONS>carrier");
    w.send(PHONE, &Text::request("OPTIONS", PHONE).to("sip:example.com")).is("200>phone");
    let (caller, _) = w.call(CARRIER, &invite().numbered(1));
    w.input(Input::Command(Command::Drain(true)));
    w.send(CARRIER, &ping.numbered(2)).is("503>carrier");
    assert!(w.send(CARRIER, &invite().numbered(3)).one("503>carrier").has(HeaderName::RetryAfter));
    w.in_dialog(&caller, "BYE", 2).is("BYE>app1");
}

#[test]
fn rfc3261_18_1_1_a_large_request_goes_by_tcp_and_falls_back() {
    for is_stateless in [false, true] {
        let mut w = World::with(|setup| {
            setup.interfaces[1].large_by_tcp = true;
            setup.options().stateless = is_stateless;
        });
        let text = invite().with(&format!("Subject: {}", "x".repeat(1_000)));
        let sent = w.send(CARRIER, &text).one("INVITE>app1");
        assert_eq!(
            (sent.flow.transport, sent.via().expect("Via").transport),
            (Transport::Tcp, "TCP")
        );
        let again = w.fail(&sent, SendError::Unreachable).one("INVITE>app1");
        assert_eq!(again.flow.transport, Transport::Udp);
        w.reply(&again, 200).is("200>carrier");
    }
}

#[test]
fn rfc5630_a_sips_request_goes_on_only_over_tls() {
    let flow = connected(CARRIER, Transport::Tls);
    let text = Text::request("INVITE", flow).to("sips:bob@example.com");
    let mut w = World::new();
    w.send(flow, &text).is("480>carrier");
    w.reload(|setup| setup.trunk("app2").peers = vec![peer("10.0.0.2", Transport::Tls)]);
    let sent = w.send(flow, &text.numbered(1)).one("INVITE>app2");
    assert!(sent.all(HeaderName::RecordRoute).iter().all(|route| route.starts_with("<sips:")));
}

#[test]
fn all_messages_of_a_transaction_have_one_shard_whatever_their_tags_say() {
    let mut w = World::new();
    let sent = w.send(CARRIER, &invite()).one("INVITE>app1");
    // A B2BUA node behind the proxy writes a hint of its own into its tag.
    let busy = sent.response(486).replace("tag=b", "tag=0123456789abcdef0123");
    let failure = w.send(APP1, &busy).one("ACK>app1 486>carrier");
    let hint = w.core.hint_at(&CARRIER, invite().0.as_bytes());
    assert_eq!(w.core.hint_at(&APP1, busy.0.as_bytes()), hint);
    for text in [invite().ack(&failure), invite().cancel().replace("Call-ID: ", "i:")] {
        assert_eq!(w.core.hint_at(&CARRIER, text.0.as_bytes()), hint);
    }
}

#[test]
fn a_traced_ladder_has_every_message_and_the_outcome_is_reported_once() {
    let mut w = World::new();
    w.core.sample_proxied(u64::MAX);
    let sent = w.send(CARRIER, &invite()).one("INVITE>app1");
    w.reply(&sent, 200).is("200>carrier");
    w.reply(&sent, 200).is("200>carrier");
    let (mut ladder, mut outcomes) = (Vec::new(), Vec::new());
    for event in &w.events {
        match event {
            Event::ProxiedMessage(trace) => ladder.push((trace.call, trace.side, trace.direction)),
            Event::Proxied(it) => outcomes.push((&*it.source, it.target.as_deref(), it.status)),
            other => panic!("{other:?}"),
        }
    }
    let id = ladder[0].0;
    let down = [(id, TraceSide::A, Direction::Received), (id, TraceSide::B, Direction::Sent)];
    let up = [(id, TraceSide::B, Direction::Received), (id, TraceSide::A, Direction::Sent)];
    assert_eq!(ladder, [down, up, up].concat());
    assert_eq!(outcomes, [("carrier", Some("app1"), 200)]);
}

#[test]
fn a_reload_can_add_the_first_proxy_interface() {
    let set_mode = |setup: &mut crate::world::Setup, mode| {
        setup.interfaces.iter_mut().for_each(|interface| interface.mode = mode);
        setup.routing.trunks.iter_mut().for_each(|trunk| trunk.mode = mode);
    };
    let mut w = World::with(|setup| set_mode(setup, Mode::B2bua));
    w.reload(|setup| set_mode(setup, Mode::Proxy));
    assert_eq!(w.send(CARRIER, &invite()).one("INVITE>app1").call_id(), Ok("call"));
}

#[test]
fn only_the_next_hop_and_its_group_may_respond() {
    for is_taken_over in [false, true] {
        let mut w = World::new();
        let sent = w.send(CARRIER, &invite()).one("INVITE>app1");
        if is_taken_over {
            w.take_over();
        }
        for stranger in [PHONE, CARRIER, OTHER] {
            w.send(stranger, &sent.response(503).with("Retry-After: 3600")).is("");
        }
        assert_eq!(w.core.stats().proxy.forged_responses, 3);
        w.send(APP1, &sent.response(200).with("CSeq: 1 REGISTER")).is("");
        w.send(APP2, &sent.response(200)).is("200>carrier");
        w.send(CARRIER, &invite().numbered(1)).is("INVITE>app1");
    }
}

#[test]
fn rfc3261_18_2_2_a_2xx_reaches_a_caller_whose_connection_has_closed() {
    let mut w = World::new();
    let flow = connected(CARRIER, Transport::Tcp);
    let text = Text::request("INVITE", flow).replace(":50000", ":5060");
    let sent = w.send(flow, &text).one("INVITE>app1");
    let lost = w.reply(&sent, 200).one("200>carrier");
    w.fail(&lost, SendError::Closed).is("");
    assert_eq!(w.reply(&sent, 200).one("200>carrier").flow.remote.port(), 5060);
}

#[test]
fn an_open_trunk_does_not_hide_a_peer_with_a_name() {
    let mut w = World::with(|setup| {
        setup.trunk("carrier").peers = vec![peer("carrier.example", Transport::Udp)];
        setup.trunk("carrier").sources.clear();
        setup.routing.routes[0].matches.trunks.pop();
    });
    w.names.insert("carrier.example", Ok(vec![Target::new(Transport::Udp, CARRIER.remote)]));
    w.send(APP1, &Text::request("INVITE", APP1)).is("INVITE>carrier");
    let trunk = w.config.routing.trunk_by_name("carrier").expect("a trunk").clone();
    let routing = Routing::new(w.config.routing.clone(), 1);
    routing.learn(w.now, &trunk, 0, &[Target::new(Transport::Udp, CARRIER.remote)]);
    w.send(CARRIER, &invite().numbered(1)).is("INVITE>app1");
    w.send(PHONE, &Text::request("INVITE", PHONE)).is("404>phone");
}
