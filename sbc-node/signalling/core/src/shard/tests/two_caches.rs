//! Two registration caches in a row: the first has a connection for each of its shards, and the second
//! recognises them by the flow key in Via.

use std::sync::Arc;

use super::basic::{SDP_A, sdp};
use super::cache::{cache_settings, grant, resolve};
use super::push::flow;
use super::users;
use super::world::*;
use crate::contract::{Input, ShardCore};
use crate::net::{Flow, Listener, Target, Transport};
use crate::registrar::UpstreamMode;
use crate::sip::Message;

const KEY: &str = ";flow-key=0123456789abcdef";
const BOB: &str = "sip:bob@example.com";

fn cache() -> Settings {
    Settings { tcp: true, ..cache_settings(UpstreamMode::Contact, None) }
}

fn sends(w: &mut World, flow: Flow, method: &str, from: &str, key: &str, rest: &str) {
    let branch = w.branch();
    let (uri, to) = match method {
        "REGISTER" => ("sip:example.com", from),
        _ => ("sip:+4930123@example.com", "sip:+4930123@example.com"),
    };
    let text = format!(
        "{method} {uri} SIP/2.0\nVia: SIP/2.0/{} 192.0.2.1:5060;branch={branch};rport{key}\n\
         Max-Forwards: 70\nFrom: <{from}>;tag=t\nTo: <{to}>\nCall-ID: {branch}\nCSeq: 1 {method}\n\
         Contact: <sip:bob@192.0.2.1:5060>\n{rest}",
        flow.transport.via_token()
    );
    w.input(Input::Message { flow, data: wire_form(&text).into() });
}

fn registers(w: &mut World, seconds: u32) {
    sends(w, flow(1), "REGISTER", BOB, KEY, &format!("Expires: {seconds}\n"));
    resolve(w);
    let upstream = w.expect(Who::A, "REGISTER");
    assert_eq!(key_of(&upstream), None, "a key does not cross");
    grant(w, &upstream, seconds);
    w.expect(Who::B, "200");
}

fn may_call(w: &mut World, flow: Flow, from: &str, key: &str) -> bool {
    [Who::A, Who::B, Who::C].into_iter().for_each(|who| w.forget(who));
    sends(w, flow, "INVITE", from, key, &sdp(SDP_A));
    !resolve(w).is_empty()
}

fn key_of(request: &Message) -> Option<String> {
    request.via().unwrap().params.get("flow-key").map(str::to_owned)
}

#[test]
fn a_phone_calls_by_any_connection_that_shows_the_key_of_its_register() {
    let mut w = cache().begin();
    registers(&mut w, 600);
    assert!(may_call(&mut w, flow(2), BOB, KEY), "{}", w.ladder);
    let elsewhere = Flow { remote: Who::C.addr(), ..flow(3) };
    for (flow, from, key) in [
        (flow(3), BOB, ""),
        (flow(3), BOB, ";flow-key=0123456789abcdee"),
        (flow(3), BOB, ";flow-key=0"),
        (flow(3), "sip:carol@example.com", KEY),
        (elsewhere, BOB, KEY),
        (Who::B.flow(), BOB, KEY),
    ] {
        assert!(!may_call(&mut w, flow, from, key), "{flow:?} {from} {key}");
    }
}

#[test]
fn a_key_ends_with_the_registration() {
    let ends: [fn(&mut World); 3] = [
        |w| registers(w, 0),
        |w| w.ms(601_000),
        |w| {
            let now = w.now;
            assert_eq!(w.core.registrar().unwrap().remove(now, "bob@example.com", ""), 1);
            w.ms(1);
        },
    ];
    for end in ends {
        let settings = cache();
        let flows = settings.registrar.as_ref().unwrap().flows.clone();
        let mut w = settings.begin();
        registers(&mut w, 600);
        let request = super::hoster::received(&w, Who::B).pop().unwrap();
        let key = crate::registrar::FlowKey::of(&flow(2), &request).unwrap();
        assert!(flows.holds_keyed(&flow(2), key, None, w.now), "for anonymous calls");
        end(&mut w);
        resolve(&mut w);
        assert!(!flows.holds_keyed(&flow(2), key, None, w.now), "for anonymous calls");
        assert!(!may_call(&mut w, flow(2), BOB, KEY), "{}", w.ladder);
    }
}

#[test]
fn requests_to_a_core_registrar_show_one_key_on_connections_only() {
    for transport in [Transport::Tcp, Transport::Udp] {
        let mut w = cache().begin();
        let mut config = cache().config(w.now);
        let inside = &mut config.interfaces[0].listeners;
        inside.push(Listener { transport: Transport::Tcp, ..inside[0].clone() });
        w.input(Input::Configure(Arc::new(config)));
        let sent = |w: &mut World, method: &str| {
            let (id, _) = w.resolves.pop_front().unwrap();
            let result = Ok(vec![Target::new(transport, Who::A.addr())]);
            w.input(Input::Resolved { id, result });
            w.expect(Who::A, method)
        };
        users::register(&mut w, Who::B, 1, "Contact: <sip:bob@192.0.2.1:5060>\n");
        let register = sent(&mut w, "REGISTER");
        grant(&mut w, &register, 600);
        sends(&mut w, Who::B.flow(), "INVITE", BOB, "", &sdp(SDP_A));
        let invite = sent(&mut w, "INVITE");
        assert_eq!(key_of(&register).is_some(), transport == Transport::Tcp);
        assert_eq!(key_of(&invite), key_of(&register));
    }
}
