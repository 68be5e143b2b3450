//! Phones behind NAT whose registrar does not support Path, and their NAT pings.

use sbc_core::contract::{Event, ShardCore};
use sbc_core::net::{Flow, SendError, Transport};
use sbc_core::sip::HeaderName;

use crate::text::Text;
use crate::world::{APP1, CARRIER, PHONE, World, connected};

const CONTACT: &str = "<sip:alice@192.168.1.6:5060;line=1>";

fn world() -> World {
    World::with(|setup| setup.options().rewrite_contact = true)
}

/// Returns the URI that the registrar stores.
fn register(w: &mut World, flow: Flow, cseq: u32, expires: u32) -> String {
    let contact = format!("{CONTACT};expires={expires}");
    let text = Text::request("REGISTER", flow)
        .replace("z9hG4bK1", &format!("z9hG4bK{cseq}"))
        .with(&format!("CSeq: {cseq} REGISTER"))
        .with(&format!("Contact: {contact}"));
    let sent = w.send(flow, &text).one("REGISTER>app1");
    let stored = format!("Contact: {}", sent.header(HeaderName::Contact).expect("Contact"));
    let ok = w.send(APP1, &sent.response(200).with(&stored)).one("200>phone");
    assert_eq!(ok.all(HeaderName::Contact), [contact]);
    sent.contact().expect("Contact").expect("one").uri_str.to_owned()
}

#[test]
fn the_registrar_calls_a_rewritten_contact_at_any_node() {
    for stateless in [false, true] {
        let mut w = world();
        w.reload(|setup| setup.options().stateless = stateless);
        let uri = register(&mut w, PHONE, 1, 600);
        assert!(uri.contains("@10.0.0.9:5060;"), "{uri}");
        assert_eq!(register(&mut w, PHONE, 2, 600), uri);
        w.take_over();
        let call = Text::request("INVITE", APP1).to(&uri);
        let by_outbound_proxy = call.numbered(1).with("Route: <sip:proxy.example.com;lr>");
        for text in [&call, &by_outbound_proxy] {
            let sent = w.send(APP1, text).one("INVITE>phone");
            assert_eq!(
                (sent.flow, sent.request_uri_str()),
                (PHONE, CONTACT.trim_matches(['<', '>']))
            );
            assert!(!sent.has(HeaderName::Route));
        }
    }
}

#[test]
fn the_cdr_of_a_call_to_a_rewritten_contact_names_the_phone() {
    let mut w = world();
    w.reload(|setup| setup.interfaces.iter_mut().for_each(|it| it.proxy_cdrs = true));
    let uri = register(&mut w, PHONE, 1, 600);
    let sent = w.send(APP1, &Text::request("INVITE", APP1).to(&uri)).one("INVITE>phone");
    w.reply(&sent, 486);
    let dialled = w.events.iter().find_map(|event| match event {
        Event::Cdr(cdr) => Some(cdr.dialled.as_str()),
        _ => None,
    });
    assert_eq!(dialled, Some(CONTACT.trim_matches(['<', '>'])));
}

#[test]
fn only_the_registrar_may_use_a_rewritten_contact_and_only_unchanged() {
    let mut w = world();
    let uri = register(&mut w, connected(PHONE, Transport::Tcp), 1, 600);
    w.send(CARRIER, &Text::request("INVITE", CARRIER).to(&uri)).is("403>carrier");
    w.send(PHONE, &Text::request("INVITE", PHONE).to(&uri)).is("403>phone");
    let call = Text::request("INVITE", APP1).to(&uri);
    w.send(APP1, &call.replace("INVITE sip:E", "INVITE sip:EA")).is("403>app1");
    // The parameter has "sip:a@b\r\nX: 1".
    let (head, _) = uri.split_once(";pxc=").expect("the parameter");
    let sent =
        w.send(APP1, &call.to(&format!("{head};pxc=c2lwOmFAYg0KWDogMQ"))).one("INVITE>phone");
    assert_eq!((sent.request_uri_str(), sent.other("X")), ("sip:bob@example.com", None));
    w.fail(&sent, SendError::Closed).is("430>app1");
}

#[test]
fn a_path_in_the_request_uri_reaches_the_phone() {
    let mut w = World::with(|setup| setup.options().path = true);
    let sent = w.send(PHONE, &Text::request("REGISTER", PHONE)).one("REGISTER>app1");
    let path = sent.header(HeaderName::Path).expect("Path").trim_matches(['<', '>']);
    w.send(CARRIER, &Text::request("MESSAGE", CARRIER).to(path)).is("403>carrier");
    let message = w.send(APP1, &Text::request("MESSAGE", APP1).to(path)).one("MESSAGE>phone");
    assert_eq!(message.request_uri_str(), "sip:bob@example.com");
}

#[test]
fn a_phone_on_udp_is_pinged_while_it_is_registered() {
    let mut w = world();
    w.reload(|setup| setup.options().nat_ping_s = 20);
    register(&mut w, connected(PHONE, Transport::Tcp), 1, 600);
    register(&mut w, PHONE, 2, 50);
    let ping = w.wait_ms(20_000).one("OPTIONS>phone");
    assert_eq!(ping.flow, PHONE);
    w.reply(&ping, 200).is("");
    assert_eq!(w.core.stats().proxy.forged_responses, 0);
    w.wait_ms(600_000).is("OPTIONS>phone");
    register(&mut w, PHONE, 3, 600);
    w.wait_ms(20_000).is("OPTIONS>phone");
    register(&mut w, PHONE, 4, 0);
    w.wait_ms(600_000).is("");
}

#[test]
fn a_flow_that_never_responds_gets_three_pings_for_each_register() {
    let mut w = world();
    w.reload(|setup| setup.options().nat_ping_s = 20);
    register(&mut w, PHONE, 1, 3_600);
    let ping = w.wait_ms(20_000).one("OPTIONS>phone");
    // Whoever has forged the source of the REGISTER does not see the ping.
    w.send(PHONE, &ping.response(200).replace(ping.from_tag(), "0123456789abcdef")).is("");
    w.wait_ms(600_000).is("OPTIONS>phone OPTIONS>phone");

    register(&mut w, PHONE, 2, 3_600);
    let ping = w.wait_ms(20_000).one("OPTIONS>phone");
    let refusal = ping.response(405);
    let register = Text::request("REGISTER", PHONE);
    assert_eq!(
        w.core.hint_at(&PHONE, refusal.0.as_bytes()),
        w.core.hint_at(&PHONE, register.0.as_bytes())
    );
    w.send(PHONE, &refusal).is("");
    assert_eq!(w.wait_ms(200_000).0.len(), 10);
}

#[test]
fn rfc3261_19_1_1_the_headers_of_a_contact_stay_out_of_the_request_uri() {
    let mut w = world();
    let text = Text::request("REGISTER", PHONE).with("Contact: <sip:alice@192.168.1.6?Subject=x>");
    let sent = w.send(PHONE, &text).one("REGISTER>app1");
    let uri = sent.contact().expect("Contact").expect("one").uri_str;
    let invite = w.send(APP1, &Text::request("INVITE", APP1).to(uri)).one("INVITE>phone");
    assert_eq!(invite.request_uri_str(), "sip:alice@192.168.1.6");
}

#[test]
fn a_refused_register_starts_no_pings() {
    let mut w = World::with(|setup| setup.options().nat_ping_s = 20);
    let sent = w.send(PHONE, &Text::request("REGISTER", PHONE)).one("REGISTER>app1");
    w.reply(&sent, 401).is("401>phone");
    w.wait_ms(60_000).is("");
}

#[test]
fn a_cancel_with_the_public_address_in_its_via_ends_the_call_of_its_own_flow() {
    let mut w = World::new();
    let public = Text::request("INVITE", PHONE);
    let private = public.replace("UDP 198.51.100.7:40000", "UDP 192.168.1.6:5060");
    let invite = w.send(PHONE, &private).one("INVITE>app1");
    w.reply(&invite, 180).is("180>phone");
    let neighbour = Flow { remote: (PHONE.remote.ip(), 40_001).into(), ..PHONE };
    let others = w.send(neighbour, &public.cancel()).0;
    assert!(others.iter().all(|sent| sent.branch() != invite.branch()));
    let cancel = w.send(PHONE, &public.cancel()).one("200>phone CANCEL>app1");
    assert_eq!(cancel.branch(), invite.branch());
    w.reply(&invite, 487).is("ACK>app1 487>phone");
}
