//! Google Voice, Zoom, Webex, Twilio and Telnyx beside a PBX without encryption. The peer of these tests
//! refuses what they refuse. Teams has `teams.rs`.

use std::net::SocketAddr;

use super::basic::*;
use super::session::hang_up;
use super::world::*;
use crate::contract::Input;
use crate::net::{ConnId, Flow, Transport};
use crate::routing::{MediaSecurity, Peer};
use crate::sip::{HeaderName, Message, Method};

const NAME: &str = "sbc.example.com";
const KEY: &str = "d0RmdmcmVCspeEc3QGZiNWpVLFJhQX1cfHAwJSoj";

/// The settings of `platform = "…"`, as far as platforms differ.
struct Platform {
    name: &'static str,
    early_offer: bool,
    rel100: bool,
}

const ALL: [Platform; 5] = [
    Platform { name: "google-voice", early_offer: true, rel100: true },
    Platform { name: "zoom", early_offer: true, rel100: true },
    Platform { name: "webex", early_offer: true, rel100: false },
    Platform { name: "twilio", early_offer: false, rel100: true },
    Platform { name: "telnyx", early_offer: false, rel100: true },
];

fn world(platform: &Platform) -> World {
    let mut settings = Settings::new();
    (settings.tls, settings.name) = (true, Some(NAME));
    settings.pbx.trusted = true;
    let trunk = &mut settings.one;
    let host = "192.0.2.1".into();
    trunk.peers = vec![Peer { host, port: None, transport: Some(Transport::Tls) }];
    trunk.media_security = Some(MediaSecurity::Sdes);
    (trunk.early_offer, trunk.rel100) = (platform.early_offer, platform.rel100);
    settings.begin()
}

/// Checks everything that the platform has received.
fn accepts(w: &World, Platform { name, rel100, .. }: &Platform) {
    for data in w.seen.get(&Who::B).into_iter().flatten() {
        let message = crate::sip::parse(data.clone(), &Default::default()).unwrap();
        let text = String::from_utf8_lossy(data);
        if message.method() == Some(&Method::Invite) {
            assert!(text.contains("\r\nVia: SIP/2.0/TLS "), "{name}: {text}");
            let called = message.request_uri().unwrap().user().unwrap().to_owned();
            assert!(called.starts_with('+'), "{name} takes E.164 only: {called}");
            let supported = message.header(HeaderName::Supported).unwrap_or("");
            assert!(*rel100 || !supported.contains("100rel"), "{name}: {supported}");
        }
        if message.body().is_empty() {
            continue;
        }
        assert!(text.contains(" RTP/SAVP "), "{name}: {text}");
        assert!(text.contains("a=rtpmap:101 telephone-event/8000"), "{name}: {text}");
        let keys: Vec<&str> = text.lines().filter(|line| line.starts_with("a=crypto:")).collect();
        assert!(keys[0].contains("AES_CM_128_HMAC_SHA1_"), "{name}: {text}");
        assert!(keys.iter().all(|key| !key.contains('|')), "{name} takes no MKI: {text}");
    }
}

fn answer(suite: &str) -> String {
    SDP_A.replace("RTP/AVP", "RTP/SAVP") + &format!("a=crypto:1 {suite} inline:{KEY}\n")
}

/// The platform sends a request by a connection of its own.
fn says(w: &mut World, method: &str, body: &str) {
    let flow = Who::B.flow();
    let local = SocketAddr::new(flow.local.ip(), 5061);
    let flow = Flow { transport: Transport::Tls, local, conn: Some(ConnId(7)), ..flow };
    let branch = w.branch();
    let text = format!(
        "{method} sip:+4930123@{NAME}:5061;transport=tls SIP/2.0
Via: SIP/2.0/TLS 192.0.2.1:5061;branch={branch}
Max-Forwards: 70
From: <sip:+4989555@platform.example>;tag=theirs
To: <sip:+4930123@{NAME}>
Call-ID: theirs-{method}
CSeq: 1 {method}
Contact: <sip:192.0.2.1:5061;transport=tls>
{body}"
    );
    w.input(Input::Message { flow, data: wire_form(&text).into() });
}

#[test]
fn a_call_to_each_platform_is_as_it_demands() {
    for platform in &ALL {
        let mut w = world(platform);
        let invite = w.a_calls(&sdp(SDP_A));
        w.answer(Who::B, &invite, 200, "bobtag", &sdp(&answer("AES_CM_128_HMAC_SHA1_80")));
        let ok = w.expect(Who::A, "200");
        let plain = String::from_utf8_lossy(ok.body()).into_owned();
        assert!(plain.contains(" RTP/AVP ") && !plain.contains("crypto"), "{plain}");
        a_acks(&mut w, &ok);
        w.expect(Who::B, "ACK");
        accepts(&w, platform);
        hang_up(&mut w, &UpCall { invite, ok });
    }
}

#[test]
fn an_invite_has_an_offer_where_the_platform_wants_one() {
    for platform in &ALL {
        let mut w = world(platform);
        w.a_invites("");
        let invite: Message = w.expect(Who::B, "INVITE");
        assert_eq!(invite.body().is_empty(), !platform.early_offer, "{}", platform.name);
        accepts(&w, platform);
    }
}

#[test]
fn a_call_from_each_platform_may_use_the_short_tag_and_options_are_answered() {
    for platform in &ALL {
        let mut w = world(platform);
        says(&mut w, "OPTIONS", "");
        w.expect(Who::B, "200");
        says(&mut w, "INVITE", &sdp(&answer("AES_CM_128_HMAC_SHA1_32")));
        let invite = w.expect(Who::A, "INVITE");
        assert!(!String::from_utf8_lossy(invite.body()).contains("crypto"));
        w.answer(Who::A, &invite, 200, "pbxtag", &sdp(SDP_A));
        let ok = String::from_utf8_lossy(w.expect(Who::B, "200").body()).into_owned();
        assert!(ok.contains("a=crypto:1 AES_CM_128_HMAC_SHA1_32 inline:"), "{ok}");
        accepts(&w, platform);
    }
}
