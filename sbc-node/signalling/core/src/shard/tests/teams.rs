//! Microsoft Teams (Direct Routing) beside a PBX without encryption. The peer of these tests refuses
//! what Teams refuses.

use std::net::SocketAddr;

use super::basic::*;
use super::session::hang_up;
use super::world::*;
use crate::contract::Input;
use crate::media::Side;
use crate::net::{ConnId, Flow, Transport};
use crate::routing::{Hold, MediaSecurity, Peer, Transfers};
use crate::sdp::{Direction, Sdp};
use crate::sip::{HeaderName, Message, Method};

const NAME: &str = "sbc.example.com";
const KEY: &str = "d0RmdmcmVCspeEc3QGZiNWpVLFJhQX1cfHAwJSoj";

/// The settings of `platform = "teams"`.
fn settings() -> Settings {
    let mut settings = Settings::new();
    (settings.tls, settings.name) = (true, Some(NAME));
    settings.pbx.trusted = true;
    let teams = &mut settings.one;
    let host = |host: &str| Peer { host: host.into(), port: None, transport: Some(Transport::Tls) };
    teams.peers = vec![host("192.0.2.1"), host("192.0.2.2")];
    teams.trusted = true;
    teams.media_security = Some(MediaSecurity::Sdes);
    (teams.hold, teams.early_offer) = (Hold::Inactive, true);
    teams.transfers = Transfers::CarryOut;
    settings.two.peers = vec![peer("192.0.2.3")];
    settings
}

fn bypass() -> Settings {
    let mut settings = settings();
    settings.one.ice = true;
    settings
}

/// Checks everything that Teams has received.
fn accepts(w: &World) {
    let mut media = None;
    for data in w.seen.get(&Who::B).into_iter().flatten() {
        let message = crate::sip::parse(data.clone(), &Default::default()).unwrap();
        let text = String::from_utf8_lossy(data);
        if let Ok(Some(contact)) = message.contact() {
            let named = contact.uri_str.ends_with("@sbc.example.com:5061;transport=tls")
                || contact.uri_str == "sip:sbc.example.com:5061;transport=tls"
                || contact.uri_str == "sip:sbc.example.com;transport=tls";
            assert!(named, "403: the Contact is not a name: {}", contact.uri_str);
        }
        assert!(!message.has(HeaderName::Replaces), "refused: {text}");
        let invite = message.method() == Some(&Method::Invite);
        assert!(!invite || !message.body().is_empty(), "an INVITE without offer: {text}");
        let Ok(sdp) = Sdp::parse(message.body()) else { continue };
        let stream = sdp.stream(0).unwrap();
        let (direction, line) = (stream.direction, &sdp.media()[0]);
        assert!(matches!(direction, Direction::SendRecv | Direction::Inactive), "{text}");
        assert!(!text.contains("c=IN IP4 0.0.0.0"), "{text}");
        assert_eq!(line.protocol_str(), "RTP/SAVP", "{text}");
        let crypto = line.attribute("crypto").expect("a key");
        assert!(crypto.contains("AES_CM_128_HMAC_SHA1_80 inline:") && !crypto.contains(":4"));
        assert!(line.codecs().iter().any(|c| c.name.eq_ignore_ascii_case("telephone-event")));
        let at = stream.rtp.expect("an address");
        assert_eq!(*media.get_or_insert(at), at, "the media address has changed");
    }
}

/// An SDP of Teams, with ICE if `ufrag` is given.
fn teams_sdp(ufrag: Option<&str>) -> String {
    let ice = ufrag.map(|ufrag| {
        format!(
            "a=ice-ufrag:{ufrag}\na=ice-pwd:0123456789012345678901\na=rtcp-mux\n\
            a=candidate:1 1 UDP 2130706431 192.0.2.55 50000 typ host\n"
        )
    });
    format!(
        "v=0\no=- 1 1 IN IP4 192.0.2.55\ns=session\nc=IN IP4 192.0.2.55\nt=0 0\n\
        m=audio 50000 RTP/SAVP 104 8 0 101\n{}a=rtpmap:104 SILK/16000\n\
        a=rtpmap:101 telephone-event/8000\n\
        a=crypto:2 AES_CM_128_HMAC_SHA1_80 inline:{KEY}|2^31\n",
        ice.unwrap_or_default()
    )
}

/// The PBX calls a Teams user.
fn call(w: &mut World) -> UpCall {
    let invite = w.a_calls(&sdp(SDP_A));
    let answer = teams_sdp(None).replace("crypto:2", "crypto:1").replace("104 8 0", "8");
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(&answer));
    let ok = w.a_confirms();
    UpCall { invite, ok }
}

/// Teams sends a request by a connection of its own.
fn teams_says(w: &mut World, text: &str) {
    let flow = Who::B.flow();
    let local = SocketAddr::new(flow.local.ip(), 5061);
    let flow = Flow { transport: Transport::Tls, local, conn: Some(ConnId(7)), ..flow };
    w.input(Input::Message { flow, data: wire_form(text).into() });
}

/// A Teams user calls the PBX. Returns the INVITE as the PBX gets it.
fn called(w: &mut World, body: &str) -> Message {
    let branch = w.branch();
    let text = format!(
        "INVITE sip:+4930123@sbc.example.com:5061;user=phone;transport=tls SIP/2.0
Via: SIP/2.0/TLS 192.0.2.1:5061;branch={branch}
Max-Forwards: 70
From: <sip:+4989555@sip.pstnhub.microsoft.com:5061;user=phone>;tag=teamstag
To: <sip:+4930123@sbc.example.com:5061;user=phone>
Call-ID: teams-call-1
CSeq: 1 INVITE
Contact: <sip:192.0.2.1:5061;transport=tls>
{}",
        sdp(body)
    );
    teams_says(w, &text);
    w.expect(Who::A, "INVITE")
}

#[test]
fn the_pbx_needs_no_encryption() {
    let mut w = settings().begin();
    let call = call(&mut w);
    let answer = String::from_utf8_lossy(call.ok.body()).into_owned();
    assert!(answer.contains("RTP/AVP 8 101") && !answer.contains("crypto"), "{answer}");
    assert_ne!(w.anchor.side(0, Side::B).protection, Default::default());
    accepts(&w);
    hang_up(&mut w, &call);
}

#[test]
fn hold_is_inactive_and_the_media_address_stays() {
    let mut w = settings().begin();
    let call = call(&mut w);
    for (seq, direction) in (102..).zip(["sendonly", "sendrecv"]) {
        let offer = SDP_A.replace("sendrecv", direction).replace("40000", "40010");
        w.a_sends(&call.ok, "INVITE", seq, &sdp(&offer));
        let re = w.expect(Who::B, "INVITE");
        let answer = teams_sdp(None).replace("crypto:2", "crypto:1");
        let inactive = if direction == "sendonly" { "a=inactive\n" } else { "" };
        w.answer(Who::B, &re, 200, "", &sdp(&format!("{answer}{inactive}")));
        w.expect(Who::A, "200");
        w.a_sends(&call.ok, "ACK", seq, "");
        w.expect(Who::B, "ACK");
    }
    accepts(&w);
}

#[test]
fn every_invite_has_an_offer() {
    let mut w = settings().begin();
    w.a_calls("");
    accepts(&w);
}

#[test]
fn the_next_datacentre_is_tried_after_503_and_not_after_603() {
    for (status, next) in [(503, true), (603, false)] {
        let mut w = settings().begin();
        let invite = w.a_calls(&sdp(SDP_A));
        w.answer(Who::B, &invite, status, "bobtag", "Retry-After: 1\n");
        w.expect(Who::B, "ACK");
        match next {
            true => drop(w.expect(Who::C, "INVITE")),
            false => {
                w.expect(Who::A, "603");
                w.nothing(Who::C);
            }
        }
    }
}

#[test]
fn a_transfer_to_a_teams_user_goes_back_to_teams_with_its_parameters() {
    let mut w = settings().begin();
    let call = call(&mut w);
    let id = "8:orgid:fce2158f-0e99-4ff7-a0b3-5b6b87d16689";
    let long = "y".repeat(250);
    let rest = format!(
        "Refer-To: <sip:192.0.2.1:5061;transport=tls;x-m={id};x-t=2d88cb42;x-tt={long}>
Referred-By: <sip:192.0.2.1:5061;x-m={id};x-ti=9cfa2ad6>\n"
    );
    w.b_sends(&call.invite, "bobtag", "REFER", 7, &rest);
    w.expect(Who::B, "202");
    w.expect(Who::B, "NOTIFY");
    let invite = w.expect(Who::B, "INVITE");
    let uri = invite.request_uri_str();
    assert!(uri.contains(&format!(";x-m={id};x-t=2d88cb42;x-tt={long}")), "{uri}");
    let by = invite.header(HeaderName::ReferredBy).unwrap();
    assert!(by.contains(id) && by.contains("x-ti=9cfa2ad6"), "{by}");
    // The transferee is the user of the PBX.
    assert_eq!(invite.from().unwrap().uri().unwrap().user(), Some("+4989555"));
}

#[test]
fn media_bypass_has_one_candidate_and_the_same_credentials_in_183_and_200() {
    let mut w = bypass().begin();
    let invite = called(&mut w, &teams_sdp(Some("teams1")));
    let offer = String::from_utf8_lossy(invite.body()).into_owned();
    assert!(!offer.contains("a=ice") && !offer.contains("candidate"), "{offer}");
    let lines = |message: &Message, start: &str| -> Vec<String> {
        let body = String::from_utf8_lossy(message.body()).into_owned();
        body.lines().filter(|l| l.starts_with(start)).map(str::to_owned).collect()
    };
    w.answer(Who::A, &invite, 183, "pbxtag", &sdp(SDP_A));
    let early = w.expect(Who::B, "183");
    w.answer(Who::A, &invite, 200, "pbxtag", &sdp(SDP_A));
    let ok = w.expect(Who::B, "200");
    for answer in [&early, &ok] {
        assert_eq!(lines(answer, "a=candidate").len(), 1, "{:?}", lines(answer, "a="));
        assert_eq!(lines(answer, "a=ice-lite").len(), 1);
    }
    let credentials =
        |message: &Message| (lines(message, "a=ice-ufrag"), lines(message, "a=ice-pwd"));
    assert_eq!(credentials(&early), credentials(&ok));
    // The media address of Teams comes from a connectivity check, not from the SDP.
    let side = w.anchor.side(0, Side::A);
    assert_eq!(side.remote.unwrap().rtp, None);
    assert_eq!(&*side.protection.ice.unwrap().theirs[0].credentials.ufrag, "teams1");
    accepts(&w);

    // Teams moves the call to a client without bypass: ICE restarts.
    let ack = |w: &mut World, seq| in_dialog(w, &ok, "ACK", seq, "");
    let text = ack(&mut w, 1);
    teams_says(&mut w, &text);
    w.expect(Who::A, "ACK");
    let text = in_dialog(&mut w, &ok, "INVITE", 2, &sdp(&teams_sdp(Some("teams2"))));
    teams_says(&mut w, &text);
    let re = w.expect(Who::A, "INVITE");
    w.answer(Who::A, &re, 200, "", &sdp(SDP_A));
    let restarted = w.expect(Who::B, "200");
    assert_ne!(credentials(&restarted), credentials(&ok));
    accepts(&w);
}

/// A request of the Teams user that called.
fn in_dialog(w: &mut World, ok: &Message, method: &str, seq: u32, rest: &str) -> String {
    let (branch, target) = (w.branch(), ok.contact().unwrap().unwrap().uri_str.to_owned());
    let header = |name| ok.header(name).unwrap().to_owned();
    format!(
        "{method} {target} SIP/2.0
Via: SIP/2.0/TLS 192.0.2.1:5061;branch={branch}
Max-Forwards: 70
From: {}
To: {}
Call-ID: teams-call-1
CSeq: {seq} {method}
Contact: <sip:192.0.2.1:5061;transport=tls>
{rest}",
        header(HeaderName::From),
        header(HeaderName::To)
    )
}

#[test]
fn media_bypass_offers_ice_with_one_address() {
    let mut w = bypass().begin();
    let invite = w.a_calls(&sdp(SDP_A));
    let offer = String::from_utf8_lossy(invite.body()).into_owned();
    let candidates: Vec<&str> = offer.lines().filter(|l| l.starts_with("a=candidate")).collect();
    assert_eq!(candidates.len(), 2, "one for RTP, one for RTCP: {offer}");
    assert!(candidates.iter().all(|line| line.contains(" 203.0.113.9 ")), "{offer}");
    assert!(offer.contains("a=ice-lite") && offer.contains("a=rtcp-mux"), "{offer}");
    accepts(&w);
}
