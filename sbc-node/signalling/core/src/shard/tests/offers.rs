//! Offers and answers as transactions (RFC 3264): the session after a refused offer, answers that
//! do not fit, and streams that cannot be relayed.

mod common_codec;
mod early_update;
mod prack;

use super::basic::*;
use super::session::hang_up;
use super::world::*;
use crate::contract::Input;
use crate::media::{Side, StreamKind};
use crate::sip::Message;

const HEAD_A: &str = "v=0\no=alice 1 1 IN IP4 10.0.0.77\ns=-\nc=IN IP4 10.0.0.77\nt=0 0\n";
const HEAD_B: &str = "v=0\no=bob 1 9 IN IP4 192.0.2.55\ns=-\nc=IN IP4 192.0.2.55\nt=0 0\n";
const AUDIO: &str = "m=audio 40000 RTP/AVP 8\n";
const FAX: &str = "m=image 50000 udptl t38\na=T38FaxVersion:0\n";

fn body(message: &Message) -> String {
    String::from_utf8_lossy(message.body()).replace('\r', "")
}

fn lines<'b>(body: &'b str, start: &str) -> Vec<&'b str> {
    body.lines().filter(|l| l.starts_with(start)).collect()
}

/// The state of the relay.
fn running(w: &World) -> String {
    format!("{:?}", w.anchor.sessions)
}

/// B sends an offer in a call. Returns the offer as A receives it.
fn b_offers(w: &mut World, call: &UpCall, seq: u32, offer: &str) -> Message {
    w.b_sends(&call.invite, "bobtag", "INVITE", seq, &sdp(offer));
    w.expect(Who::A, "INVITE")
}

#[test]
fn rfc3261_14_1_a_refused_offer_leaves_ports_kinds_and_endpoints_alone() {
    let video = "m=video 50002 RTP/AVP 96\na=rtpmap:96 H264/90000\n";
    let moved = SDP_B.replace("192.0.2.55", "192.0.2.77");
    for offer in [
        format!("{HEAD_B}{FAX}"),
        format!("{HEAD_B}m=audio 0 RTP/AVP 8\n{FAX}"),
        format!("{SDP_B}{video}"),
        format!("{moved}a=sendonly\n"),
        format!("{HEAD_B}m=audio 0 RTP/AVP 8\n"),
    ] {
        let mut w = World::new();
        let call = set_up(&mut w, "", "");
        let before = running(&w);
        let log_len = w.anchor.log.len();
        let re = b_offers(&mut w, &call, 1, &offer);
        w.answer(Who::A, &re, 488, "", "");
        w.expect(Who::A, "ACK");
        w.expect(Who::B, "488");
        assert_eq!(running(&w), before, "{offer}");
        let moves =
            w.anchor.log[log_len..].iter().filter(|l| l.starts_with("A0") || l.starts_with("B0"));
        assert_eq!(moves.count(), 0, "no endpoint is latched again: {:?}", w.anchor.log);
        w.b_sends(&call.invite, "bobtag", "ACK", 1, "");
        hang_up(&mut w, &call);
    }
}

#[test]
fn a_2xx_without_the_answer_leaves_the_session_as_it_was() {
    let moved = format!("{}a=sendonly\n", SDP_B.replace("192.0.2.55", "192.0.2.77"));
    for offer in [format!("{HEAD_B}{FAX}"), moved] {
        let mut w = World::new();
        let call = set_up(&mut w, "", "");
        let before = running(&w);
        // The second offer is no refresh of the session in force, so it crosses too.
        for seq in 1..=2 {
            let re = b_offers(&mut w, &call, seq, &offer);
            w.answer(Who::A, &re, 200, "", "");
            assert!(w.expect(Who::B, "200").body().is_empty());
            w.b_sends(&call.invite, "bobtag", "ACK", seq, "");
            w.expect(Who::A, "ACK");
            assert_eq!(running(&w), before, "{offer}");
        }
        hang_up(&mut w, &call);
    }
}

#[test]
fn fax_takes_over_the_ports_of_audio_once_it_is_accepted() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    let ports = |w: &World| [Side::A, Side::B].map(|side| w.anchor.side(0, side).local);
    let before = ports(&w);
    let re = b_offers(&mut w, &call, 1, &format!("{HEAD_B}{FAX}"));
    assert_eq!(w.anchor.side(0, Side::A).kind, Some(StreamKind::Audio), "audio goes on");
    w.answer(Who::A, &re, 200, "", &sdp(&format!("{HEAD_A}m=image 40000 udptl t38\n")));
    let ok = w.expect(Who::B, "200");
    assert_eq!(lines(&body(&ok), "m="), ["m=image 30000 udptl t38"]);
    assert_eq!(w.anchor.side(0, Side::A).kind, Some(StreamKind::Image));
    assert_eq!(ports(&w), before);
    w.b_sends(&call.invite, "bobtag", "ACK", 1, "");
    w.expect(Who::A, "ACK");
    hang_up(&mut w, &call);
}

#[test]
fn rfc4103_real_time_text_is_anchored_beside_audio_with_its_formats() {
    let formats = "RTP/AVP 100 98\na=rtpmap:100 red/1000\na=fmtp:100 98/98/98\n\
                   a=rtpmap:98 t140/1000\na=fmtp:98 cps=30\n";
    let mut w = World::new();
    let text = invite_text(&mut w, &sdp(&format!("{HEAD_A}{AUDIO}m=text 40002 {formats}")));
    w.says(Who::A, &text);
    let invite = w.expect(Who::B, "INVITE");
    let answer = format!("{HEAD_B}m=audio 50000 RTP/AVP 8\nm=text 50002 {formats}");
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(&answer));
    let ok = w.expect(Who::A, "200");
    for (side, message, peer_port) in [(Side::A, &ok, 40_002), (Side::B, &invite, 50_002)] {
        let state = w.anchor.side(1, side);
        let port = state.local.unwrap().rtp.port();
        assert!(body(message).contains(&format!("m=text {port} {formats}")), "{}", body(message));
        assert_eq!(state.remote.unwrap().rtp.unwrap().port(), peer_port);
    }
    a_acks(&mut w, &ok);
    w.expect(Who::B, "ACK");
    hang_up(&mut w, &UpCall { invite, ok });
}

/// Our answer to the caller has the lines of the offer, whatever the callee wrote.
#[test]
fn rfc3264_6_an_answer_gets_the_lines_of_its_offer() {
    let offer = format!(
        "{HEAD_A}{AUDIO}m=video 40002 RTP/AVP 96\na=rtpmap:96 H264/90000\nm=text 0 RTP/AVP 98\n"
    );
    let b = |rest: &str| format!("{HEAD_B}m=audio 50000 RTP/AVP 8\n{rest}");
    for (answer, video) in [
        (b(""), 0),
        (b("m=video 0 RTP/AVP 96\n"), 0),
        (b("m=video 50002 RTP/AVP 96\n"), 30006),
        (b("m=image 50002 udptl t38\n"), 0),
        (b("m=video 50002 RTP/AVP 96\nm=text 50004 RTP/AVP 98\n"), 30006),
        (b("m=video 0 RTP/AVP 96\nm=text 0 RTP/AVP 98\nm=audio 50006 RTP/AVP 8\n"), 0),
    ] {
        let mut w = World::new();
        let text = invite_text(&mut w, &sdp(&offer));
        w.says(Who::A, &text);
        let invite = w.expect(Who::B, "INVITE");
        w.answer(Who::B, &invite, 200, "bobtag", &sdp(&answer));
        let ok = w.expect(Who::A, "200");
        let video = format!("m=video {video} RTP/AVP 96");
        assert_eq!(
            lines(&body(&ok), "m="),
            ["m=audio 30004 RTP/AVP 8", &video, "m=text 0 RTP/AVP 98"],
            "{answer}"
        );
        a_acks(&mut w, &ok);
        w.expect(Who::B, "ACK");
        hang_up(&mut w, &UpCall { invite, ok });
    }
}

#[test]
fn an_answer_of_nothing_that_was_offered_ends_the_attempt() {
    let mut w = World::new();
    let invite = w.a_calls(&sdp(SDP_A));
    let answer = format!("{HEAD_B}m=video 50002 RTP/AVP 96\n");
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(&answer));
    w.expect(Who::A, "488");
    w.expect(Who::B, "ACK");
    let bye = w.expect(Who::B, "BYE");
    w.answer(Who::B, &bye, 200, "", "");
    w.assert_clean();
}

/// RFC 3264 §8: the relay and the SDPs in force stay as they were.
#[test]
fn a_reinvite_that_nothing_may_pass_of_is_488_and_the_call_goes_on() {
    let tcp = "m=message 40002 TCP/MSRP *\n";
    let dtls = "m=audio 40000 UDP/TLS/RTP/SAVPF 8\na=fingerprint:sha-256 AA\na=setup:actpass\n";
    for lines in [
        "m=audio 40000 RTP/AVP 9\n".to_owned(),
        format!("m=audio 40000 RTP/AVP 9\n{tcp}"),
        "m=audio 40000 RTP/AVP 9\nm=video 40002 RTP/AVP 96\na=rtpmap:96 H264/90000\n".to_owned(),
        dtls.to_owned(),
        AUDIO.repeat(9),
    ] {
        let mut settings = Settings::new();
        settings.one.codecs.deny = vec!["G722".into()];
        let mut w = settings.begin();
        let call = set_up(&mut w, "", "");
        let before = running(&w);
        w.a_sends(&call.ok, "INVITE", 102, &sdp(&format!("{HEAD_A}{lines}")));
        w.expect(Who::A, "488");
        w.nothing(Who::B);
        assert_eq!(running(&w), before, "{lines}");
        w.a_sends(&call.ok, "ACK", 102, "");
        hang_up(&mut w, &call);
    }
}

#[test]
fn streams_that_cannot_be_relayed_are_declined_and_the_others_go_on() {
    let fingerprint = "a=fingerprint:sha-256 AA:BB\na=setup:actpass\n";
    let crypto = "a=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:abc\n";
    let dtls = format!("m=audio 40000 UDP/TLS/RTP/SAVP 8\n{fingerprint}");
    for (offered, passed) in [
        (
            format!("{AUDIO}m=message 40002 TCP/MSRP *\na=path:x\n"),
            vec!["audio 30000", "message 0"],
        ),
        (
            format!("{AUDIO}m=application 40002 TCP/TLS/BFCP *\n"),
            vec!["audio 30000", "application 0"],
        ),
        (
            format!("{AUDIO}m=application 40002 UDP/BFCP *\n"),
            vec!["audio 30000", "application 30002"],
        ),
        // No stream is left that we can relay. Without a complete fingerprint, the peer of the DTLS
        // handshake cannot be verified.
        ("m=message 40002 TCP/MSRP *\n".to_owned(), vec![]),
        (dtls.clone(), vec![]),
        (dtls.replace("SAVP", "SAVPF"), vec![]),
        (format!("m=audio 40000 RTP/SAVPF 8\n{fingerprint}"), vec![]),
        (
            format!("{dtls}m=application 9 UDP/DTLS/SCTP webrtc-datachannel\na=ice-ufrag:x\n"),
            vec![],
        ),
        ("a=fingerprint:sha-256 AA\nm=audio 40000 RTP/SAVP 8\n".to_owned(), vec![]),
        // SDES keys pass. A peer that also offers DTLS can do without it (RFC 8643).
        (format!("m=audio 40000 RTP/SAVP 8\n{crypto}{fingerprint}"), vec!["audio 30000"]),
        (format!("{AUDIO}{fingerprint}"), vec!["audio 30000"]),
    ] {
        let mut w = World::new();
        w.a_invites(&sdp(&format!("{HEAD_A}{offered}")));
        if passed.is_empty() {
            w.expect(Who::A, "488");
            w.nothing(Who::B);
            continue;
        }
        let text = body(&w.expect(Who::B, "INVITE"));
        let streams: Vec<String> = lines(&text, "m=")
            .iter()
            .map(|l| l[2..].split(' ').take(2).collect::<Vec<_>>().join(" "))
            .collect();
        assert_eq!(streams, passed, "{offered}");
        assert!(!text.contains("fingerprint") && !text.contains("setup"), "{text}");
        assert_eq!(text.contains(crypto), offered.contains(crypto), "{text}");
    }
}

#[test]
fn rfc9143_a_bundle_only_stream_is_offered_and_goes_by_its_group() {
    let group = "a=group:BUNDLE 0 1 2\n";
    let audio = "a=mid:0\na=rtcp-mux\n";
    let video = "m=video 0 RTP/AVP 96\na=rtpmap:96 H264/90000\na=mid:1\na=bundle-only\n";
    let offer =
        format!("{HEAD_A}{group}{AUDIO}{audio}{video}m=message 40004 TCP/MSRP *\na=mid:2\n");
    for (answer, shown) in [
        (
            "a=group:BUNDLE 0 1\nm=audio 50000 RTP/AVP 8\na=mid:0\nm=video 50000 RTP/AVP 96\na=mid:1\n",
            ["m=audio 30002 RTP/AVP 8", "m=video 30002 RTP/AVP 96", "a=group:BUNDLE 0 1"],
        ),
        // A callee that does not support a stream declines it.
        (
            "m=audio 50000 RTP/AVP 8\nm=video 0 RTP/AVP 96\n",
            ["m=audio 30002 RTP/AVP 8", "m=video 0 RTP/AVP 96", ""],
        ),
    ] {
        let mut w = World::new();
        let invite = w.a_calls(&sdp(&offer));
        let text = body(&invite);
        assert!(text.contains("a=group:BUNDLE 0 1\n"), "the declined one has left: {text}");
        assert!(text.contains(video), "{text}");
        assert!(text.contains("m=message 0 TCP/MSRP *\n"), "{text}");
        w.answer(Who::B, &invite, 200, "bobtag", &sdp(&format!("{HEAD_B}{answer}")));
        let text = body(&w.expect(Who::A, "200"));
        for line in shown {
            assert!(text.contains(line), "{line}: {text}");
        }
        assert_eq!(lines(&text, "m=").len(), 3);
        assert!(w.anchor.side(1, Side::B).local.is_none(), "it has no ports of its own");
    }
}

/// The phone's router has given it another port, and the phone repeats the same address.
#[test]
fn a_reinvite_latches_the_peers_endpoint_again() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    w.anchor.log.clear();
    let again = SDP_A.replace("2353687637", "2353687638");
    w.a_sends(&call.ok, "INVITE", 102, &sdp(&again));
    let re = w.expect(Who::B, "INVITE");
    assert!(w.anchor.log.is_empty(), "nothing before the answer: {:?}", w.anchor.log);
    w.answer(Who::B, &re, 200, "", &sdp(SDP_B));
    w.expect(Who::A, "200");
    assert_eq!(
        w.anchor.log,
        [
            "A0 10.0.0.77:40000 sends=true receives=true learn",
            "B0 192.0.2.55:50000 sends=true receives=true learn"
        ]
    );
    w.a_sends(&call.ok, "ACK", 102, "");
    w.expect(Who::B, "ACK");
    hang_up(&mut w, &call);
}

/// The relay lets the next keepalive of such a device show its new port, but learns from no media.
#[test]
fn a_repeated_offer_of_a_device_that_only_receives_is_reported_to_the_relay() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    let with = |body: &str, direction| sdp(&(body.replace("a=sendrecv\n", "") + direction));
    let offer = with(SDP_A, "a=recvonly\n");
    w.a_sends(&call.ok, "INVITE", 102, &offer);
    let re = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &re, 200, "", &with(SDP_B, "a=sendonly\n"));
    w.expect(Who::A, "200");
    w.a_sends(&call.ok, "ACK", 102, "");
    w.expect(Who::B, "ACK");
    w.anchor.log.clear();
    w.a_sends(&call.ok, "INVITE", 103, &offer);
    w.expect(Who::A, "200");
    w.a_sends(&call.ok, "ACK", 103, "");
    assert_eq!(w.anchor.log, ["A0 10.0.0.77:40000 sends=false receives=true"]);
    hang_up(&mut w, &call);
}

/// Phones of one user ring together on IPv4 and IPv6. The one that answers has media at the ports
/// that it was offered.
#[test]
fn phones_of_both_families_that_ring_together_keep_their_ports() {
    for winner in [Who::B, Who::C] {
        let mut settings = super::users::settings(false);
        settings.ipv6 = true;
        let mut w = settings.begin();
        super::users::register(&mut w, Who::B, 1, "Contact: <sip:bob@192.0.2.1:5060>\n");
        w.expect(Who::B, "200");
        let register = "REGISTER sip:example.com SIP/2.0
Via: SIP/2.0/UDP [2001:db8::2]:5060;branch=z9hG4bKsix;rport
Max-Forwards: 70
From: <sip:bob@example.com>;tag=r6
To: <sip:bob@example.com>
Call-ID: reg-6
CSeq: 1 REGISTER
Contact: <sip:bob@[2001:db8::2]:5060>
";
        let data = wire_form(register).into();
        w.input(Input::Message { flow: Who::C.flow6(), data });
        w.expect(Who::C, "200");
        super::users::call(&mut w);
        let invites = [Who::B, Who::C].map(|who| w.expect(who, "INVITE"));
        let offered = invites.each_ref().map(body);
        assert!(offered[0].contains("c=IN IP4 203.0.113.9"), "{}", offered[0]);
        assert!(offered[1].contains("c=IN IP6 2001:db8::9"), "{}", offered[1]);
        let at = usize::from(winner == Who::C);
        let answer = match winner {
            Who::C => SDP_B.replace("IP4 192.0.2.55", "IP6 2001:db8::55"),
            _ => SDP_B.to_owned(),
        };
        w.answer(winner, &invites[at], 200, "t", &sdp(&answer));
        let ok = w.expect(Who::A, "200");
        let local = w.anchor.side(0, Side::B).local.unwrap().rtp;
        assert!(offered[at].contains(&format!("m=audio {} ", local.port())), "{local}");
        assert_eq!(local.is_ipv6(), winner == Who::C);
        assert_eq!(w.anchor.side(0, Side::B).spares.len(), 1, "until nobody else can answer");
        a_acks(&mut w, &ok);
        assert!(w.anchor.side(0, Side::B).spares.is_empty());
    }
}
