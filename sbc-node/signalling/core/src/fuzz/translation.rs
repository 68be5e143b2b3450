//! A whole call between two trunks, with any offer and answer: the offer is translated for the callee,
//! and its answer for the caller.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use media_crypto::MasterKey;

use crate::contract::{Config, Input, Output, WallClock};
use crate::fixtures;
use crate::media::fake::FakeAnchor;
use crate::net::{Flow, InterfaceId, Transmit, Transport};
use crate::routing::{
    MediaSecurity, Peer, RouteMatch, RouteTarget, RoutingConfig, Table, TrunkConfig,
};
use crate::sdp::Sdp;
use crate::shard::Core;
use crate::sip::{self, HeaderName, Limits, Message};

const SBC: [[u8; 4]; 2] = [[10, 0, 0, 9], [203, 0, 113, 9]];
const PEERS: [[u8; 4]; 2] = [[10, 0, 0, 1], [192, 0, 2, 1]];

fn config(now: Instant, settings: [Option<MediaSecurity>; 2]) -> Config {
    let interface = |id: u16, name: &str| {
        let local = SocketAddr::from((SBC[usize::from(id)], 5060));
        fixtures::interface(id, name, vec![fixtures::listener(Transport::Udp, local)])
    };
    let trunk = |id: u16, name: &str| TrunkConfig {
        realm: name.into(),
        peers: vec![Peer {
            host: std::net::IpAddr::from(PEERS[usize::from(id)]).to_string().into(),
            port: Some(5060),
            transport: Some(Transport::Udp),
        }],
        media_security: settings[usize::from(id)],
        ..TrunkConfig::new(name, InterfaceId(id))
    };
    let routing = RoutingConfig {
        trunks: vec![trunk(0, "caller"), trunk(1, "callee")],
        routes: vec![fixtures::route(
            "out",
            RouteMatch { realms: vec!["caller".into()], ..RouteMatch::default() },
            RouteTarget::To("callee".into()),
        )],
        ..RoutingConfig::default()
    };
    let interfaces = vec![interface(0, "caller"), interface(1, "callee")];
    fixtures::config(
        interfaces,
        Arc::new(Table::build(routing, None, now).expect("a routing table")),
    )
}

/// A core between a caller (0) and a callee (1).
struct Call {
    core: Core,
    anchor: FakeAnchor,
    now: Instant,
}

impl Call {
    /// Feeds the core a message from one of the peers, and returns the messages that the core
    /// sends.
    fn feed(&mut self, from: usize, data: Vec<u8>) -> Vec<Message> {
        let flow = Flow {
            interface: InterfaceId(if from == 0 { 0 } else { 1 }),
            transport: Transport::Udp,
            local: SocketAddr::from((SBC[from], 5060)),
            remote: SocketAddr::from((PEERS[from], 5060)),
            conn: None,
        };
        let mut sent = Vec::new();
        let mut next = Some(Input::Message { flow, data: data.into() });
        while let Some(input) = next.take() {
            self.core.handle(self.now, input, &mut self.anchor);
            while let Some(output) = self.core.poll() {
                match output {
                    Output::Transmit(Transmit { data, .. }) => {
                        let message = sip::parse(data, &Limits::default());
                        sent.push(message.expect("the SBC's message parses"));
                    }
                    Output::Store { id, wait: Some(_), .. } => {
                        next = Some(Input::Stored { id, replicated: true });
                    }
                    _ => {}
                }
            }
        }
        sent
    }
}

fn invite(body: &[u8]) -> Vec<u8> {
    let head = format!(
        "INVITE sip:1@10.0.0.9 SIP/2.0\r\nVia: SIP/2.0/UDP 10.0.0.1:5060;branch=z9hG4bKa\r\n\
         From: <sip:a@10.0.0.1>;tag=a\r\nTo: <sip:1@10.0.0.9>\r\nCall-ID: a\r\nCSeq: 1 INVITE\r\n\
         Contact: <sip:a@10.0.0.1>\r\nMax-Forwards: 70\r\nContent-Type: application/sdp\r\n\
         Content-Length: {}\r\n\r\n",
        body.len()
    );
    [head.as_bytes(), body].concat()
}

fn answer(invite: &Message, body: &[u8]) -> Vec<u8> {
    let header = |name| invite.header(name).unwrap_or("");
    let head = format!(
        "SIP/2.0 200 OK\r\nVia: {}\r\nFrom: {}\r\nTo: {};tag=b\r\nCall-ID: {}\r\nCSeq: {}\r\n\
         Contact: <sip:192.0.2.1>\r\nContent-Type: application/sdp\r\nContent-Length: {}\r\n\r\n",
        header(HeaderName::Via),
        header(HeaderName::From),
        header(HeaderName::To),
        header(HeaderName::CallId),
        header(HeaderName::CSeq),
        body.len()
    );
    [head.as_bytes(), body].concat()
}

/// Checks an SDP that we wrote for a peer with this setting.
fn is_fit_for(setting: Option<MediaSecurity>, body: &Bytes, writer: &[u8]) {
    let sdp = Sdp::parse(body).expect("the SBC's SDP parses");
    let text = String::from_utf8_lossy(body);
    if matches!(setting, None | Some(MediaSecurity::EndToEnd)) {
        return;
    }
    for (index, media) in sdp.media().iter().enumerate() {
        let Some(security) = sdp.security(index) else { continue };
        if setting == Some(MediaSecurity::Plain) {
            let plain = !media.protocol().is_secure() && security.keys.is_empty();
            assert!(plain && security.ice.is_none(), "{text}");
        }
    }
    // No SRTP key of the writer is used again.
    let keys = |sdp: &Sdp<'_>| -> Vec<MasterKey> {
        let all = (0..sdp.media().len()).filter_map(|index| sdp.security(index));
        all.flat_map(|security| security.keys).map(|line| line.key).collect()
    };
    let theirs = Sdp::parse(writer).map_or(Vec::new(), |writer| keys(&writer));
    assert!(keys(&sdp).iter().all(|ours| !theirs.contains(ours)), "{text}");
}

/// An offer and an answer, separated by a zero byte. The first byte chooses what both trunks want. The
/// result does not depend on `now`.
pub fn fuzz_translation(now: Instant, data: &[u8]) {
    const SETTINGS: [Option<MediaSecurity>; 6] = [
        None,
        Some(MediaSecurity::Plain),
        Some(MediaSecurity::Sdes),
        Some(MediaSecurity::Dtls),
        Some(MediaSecurity::Optional),
        Some(MediaSecurity::EndToEnd),
    ];
    let Some((&choice, data)) = data.split_first() else { return };
    let settings = [choice % 6, choice / 6 % 6].map(|n| SETTINGS[usize::from(n)]);
    let mut parts = data.splitn(2, |byte| *byte == 0);
    let (offer, answered) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let clock = WallClock::new(now, 0);
    let core = Core::new(Arc::new(config(now, settings)), [1; 32], clock);
    let mut call = Call { core, anchor: FakeAnchor::stateless(Vec::new()), now };
    let sent = call.feed(0, invite(offer));
    let Some(asked) = sent.iter().find(|message| message.is_request()) else {
        assert!(sent.iter().any(|m| m.status().is_some_and(|status| status >= 400)));
        return;
    };
    if !asked.body().is_empty() {
        is_fit_for(settings[1], &Bytes::copy_from_slice(asked.body()), offer);
    }
    let sent = call.feed(1, answer(asked, answered));
    let Some(ok) = sent.iter().find(|message| message.status() == Some(200)) else { return };
    if ok.body().is_empty() {
        return;
    }
    let offered = Sdp::parse(offer).expect("only an SDP is answered");
    let body = Bytes::copy_from_slice(ok.body());
    let said = Sdp::parse(&body).expect("the SBC's SDP parses");
    assert!(said.check_answer(&offered).is_ok(), "{}", String::from_utf8_lossy(&body));
    is_fit_for(settings[0], &body, answered);
}
