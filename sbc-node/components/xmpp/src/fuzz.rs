//! The properties that hold for any bytes from a server or a phone.

use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_base::secret::Secret;
use sbc_config::xmpp::XmppConfig;
use sbc_contract::WallClock;
use sbc_contract::net::{INTERNAL, InterfaceId};
use sbc_contract::presence::Document;
use sbc_contract::sip::{Limits, parse, validate};
use sbc_runtime::ports::{Origin, flow_of};
use sbc_stream::ConnectionEvent;
use sbc_table::{Memory, NodeMembership};

use crate::availability::PIDF;
use crate::contract::{Input, Output, Turn};
use crate::gateway::Gateway;
use crate::reader::{Reader, STANZA_BYTES_MAX, StreamPart};

pub(crate) const GREETING: &str = "<?xml version='1.0'?><stream:stream id='3BF96D32' \
    xmlns='jabber:component:accept' xmlns:stream='http://etherx.jabber.org/streams'><handshake/>";

pub(crate) fn config() -> XmppConfig {
    XmppConfig {
        trunk: "chat".into(),
        peer: ([127, 130, 0, 1], INTERNAL.port()).into(),
        server: ("server.example".to_owned(), 5347),
        has_tls: false,
        ca: None,
        component: "sip.example".to_owned(),
        secret: Secret::new("hush"),
        domains: vec!["chat.example".to_owned(), "partner.example".to_owned()],
        sip_domain: "office.example".to_owned(),
    }
}

/// The bytes up to the first NUL are a request of the core, and the others come from the server. The gateway
/// does not panic, and writes only well-formed XML and valid SIP.
pub fn fuzz_xmpp(data: &[u8]) {
    let mut halves = data.splitn(2, |byte| *byte == 0).map(Bytes::copy_from_slice);
    let (request, stanzas) = (halves.next().unwrap_or_default(), halves.next().unwrap_or_default());
    let (config, began) = (config(), Instant::now());
    let origin = Origin { shard: 0, flow: flow_of(InterfaceId(0), config.peer) };
    let is_valid = parse(request.clone(), &Limits::default()).is_ok_and(|it| validate(&it).is_ok());
    let inputs = [
        None,
        Some(Input::Connection(ConnectionEvent::Connected)),
        Some(Input::Connection(ConnectionEvent::Received(GREETING.into()))),
        is_valid.then_some(Input::Sip(origin, request)),
        None,
        Some(Input::Connection(ConnectionEvent::Received(stanzas))),
        None,
        None,
        None,
    ];
    let mut gateway = Gateway::new(config.clone(), 0, began, 0);
    let (mut rows, mut server) = (Memory::default(), Reader::new());
    let membership = &NodeMembership { has_lease: true, live_nodes: Vec::new() };
    for (ms, input) in (0..).step_by(250).zip(inputs) {
        let now = WallClock::new(began + Duration::from_millis(ms), ms);
        gateway.handle(
            &Turn { now, membership, is_draining: false, updates: &rows.updates(ms) },
            input,
        );
        while let Some(output) = gateway.poll() {
            match output {
                Output::Write(write) => rows.write(ms, write),
                Output::Send(data) => {
                    let mut rest = &data[..];
                    while let Some(part) = server.read(&mut rest).expect("a stream") {
                        // An answer repeats the id, so it may be larger than its query.
                        let is_large = data.len() >= STANZA_BYTES_MAX;
                        assert!(is_large || !matches!(part, StreamPart::Unreadable(_)), "{data:?}");
                    }
                }
                Output::Request(request) => {
                    let message =
                        parse(request.encode(config.peer, "id"), &Limits::NONE).expect("SIP");
                    assert!(validate(&message).is_ok(), "{request:?}");
                    let has_document = matches!(request.body, Some((PIDF, _)));
                    assert!(!has_document || Document::read(message.body()).is_some());
                }
                Output::Response(..) | Output::Connect | Output::Close => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use sbc_kit::damaged;

    use super::*;

    const HEAD: &str = "Via: SIP/2.0/UDP h;branch=z9hG4bK1\r\nFrom: <sip:10@h>;tag=a\r\n\
        To: <sip:j@h>\r\nCall-ID: c\r\nMax-Forwards: 9\r\nReturn-Path: p:10:10%40office.example\r\n";
    const STANZAS: &str = "<presence from='j@chat.example' to='10@sip.example' type='subscribed'/>\
        <presence from='j@chat.example/a' to='10@sip.example'><show>dnd</show><status>&lt;&#233;</status>\
        <priority>5</priority></presence><presence from='k\\27@chat.example' to='\\41l@sip.example' \
        type='subscribe'/><message from='j@chat.example/a' to='10@sip.example' id='1' xml:lang='de'>\
        <subject>a&#10;b</subject><body><![CDATA[<hi>]]></body></message><iq from='j@chat.example' \
        to='sip.example' id='2' type='get'><ping xmlns='urn:xmpp:ping'/></iq>";

    #[test]
    fn no_control_character_in_a_request_makes_the_gateway_write_invalid_sip() {
        let request = format!(
            "SUBSCRIBE sip:j*chat.example@h SIP/2.0\r\n{HEAD}CSeq: 1 SUBSCRIBE\r\n\
             Contact: <sip:h>\r\nEvent: presence\r\n\r\n"
        );
        for at in 0..request.len() {
            for control in [0x01, 0x7f] {
                let mut data = format!("{request}\0").into_bytes();
                data[at] = control;
                fuzz_xmpp(&data);
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(500))]
        #[test]
        fn no_change_of_a_stream_or_a_request_panics(
            changes in prop::collection::vec((any::<u16>(), prop_oneof![any::<u8>(), 32..127_u8]), 0..4),
            cut in any::<Option<u16>>(),
        ) {
            for request in [
                format!("MESSAGE sip:j@h SIP/2.0\r\n{HEAD}CSeq: 1 MESSAGE\r\nSubject: s\r\n\
                    Content-Type: text/plain\r\n\r\n<a&b>"),
                format!("SUBSCRIBE sip:j*chat.example@h SIP/2.0\r\n{HEAD}CSeq: 1 SUBSCRIBE\r\n\
                    Contact: <sip:h>\r\nEvent: presence\r\n\r\n"),
            ] {
                fuzz_xmpp(&damaged(format!("{request}\0{STANZAS}").as_bytes(), &changes, cut));
            }
        }
    }
}
