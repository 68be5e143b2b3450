//! Behaviour of a call between its legs where one rule covers many cases: statuses, failover by
//! code, glare of our own requests, subscriptions inside a call, several streams, identities.

use super::basic::*;
use super::session::hang_up;
use super::world::*;
use crate::contract::{EndCause, EndedBy};
use crate::media::Side;
use crate::sip::HeaderName;

/// The status that the caller gets for each final status of the only target left.
#[test]
fn rfc3261_16_7_each_final_status_as_the_caller_gets_it() {
    for (from_target, to_caller) in [
        (300, 480),
        (302, 480),
        (305, 480),
        (380, 480),
        (400, 400),
        (401, 403),
        (402, 402),
        (403, 403),
        (404, 404),
        (407, 403),
        (410, 410),
        (415, 415),
        (420, 500),
        (421, 500),
        (480, 480),
        (482, 482),
        (483, 483),
        (484, 484),
        (486, 486),
        (487, 487),
        (488, 488),
        (493, 493),
        (501, 501),
        (513, 513),
        (600, 600),
        (603, 603),
        (604, 604),
        (606, 606),
    ] {
        let mut w = World::new();
        let invite = w.a_calls(&sdp(SDP_A));
        w.answer(Who::B, &invite, from_target, "bobtag", "Server: secret\n");
        w.expect(Who::B, "ACK");
        let reported = w.expect(Who::A, &to_caller.to_string());
        assert!(!reported.has(HeaderName::Server));
        w.nothing(Who::C);
        w.assert_clean();
    }
}

#[test]
fn failover_goes_by_the_codes_of_the_trunk() {
    for (codes, status, goes_on) in [
        (vec![486, 503], 486, true),
        (vec![486, 503], 503, true),
        (vec![486, 503], 500, false),
        // A 503 always leads to the next target (RFC 3263 §4.3).
        (vec![404], 503, true),
        (vec![404], 500, false),
        (vec![603], 603, true),
    ] {
        let mut settings = Settings::new();
        settings.one.failover.codes = codes;
        let mut w = settings.begin();
        let invite = w.a_calls(&sdp(SDP_A));
        w.answer(Who::B, &invite, status, "bobtag", "");
        w.expect(Who::B, "ACK");
        if goes_on {
            let invite = w.expect(Who::C, "INVITE");
            w.nothing(Who::A);
            w.answer(Who::C, &invite, 404, "caroltag", "");
            w.expect(Who::C, "ACK");
        } else {
            w.expect(Who::A, &status.to_string());
        }
        w.nothing(Who::C);
        w.ms(40_000);
        w.assert_clean();
    }
}

/// Our own refresh meets an offer of the peer and is repeated later (§14.1): after up to 2 s
/// towards A, which chose the Call-ID, and after 2.1 to 4 s towards B, where we did.
#[test]
fn rfc3261_14_1_our_own_offer_waits_after_a_491() {
    let mut w = World::new();
    let _call = set_up(&mut w, "", "");
    w.ms(900_000);
    for who in [Who::A, Who::B] {
        let re = w.expect(who, "INVITE");
        w.answer(who, &re, 491, if who == Who::A { "alicetag" } else { "bobtag" }, "");
        w.expect(who, "ACK");
    }
    for (who, tag, body, least, most) in
        [(Who::A, "alicetag", SDP_A, 0, 2050), (Who::B, "bobtag", SDP_B, 2100, 4050)]
    {
        w.until(who);
        let again = w.expect(who, "INVITE");
        let waited = (w.now - w.t0).as_millis() - 901_020;
        assert!((least..=most).contains(&waited), "{who:?}: {waited} ms");
        w.answer(who, &again, 200, tag, &sdp(body));
        w.expect(who, "ACK");
    }
}

#[test]
fn subscribe_and_notify_cross_inside_a_call() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    w.a_sends(&call.ok, "SUBSCRIBE", 102, "Event: kpml\nExpires: 60\n");
    let subscribe = w.expect(Who::B, "SUBSCRIBE");
    assert_eq!(subscribe.to_tag(), Some("bobtag"));
    assert_eq!(subscribe.header(HeaderName::Event), Some("kpml"));
    assert_eq!(subscribe.header(HeaderName::Contact), Some("<sip:203.0.113.9:5060>"));
    w.answer(Who::B, &subscribe, 202, "", "Expires: 30\n");
    assert_eq!(w.expect(Who::A, "202").header(HeaderName::Expires), Some("30"));
    let rest = "Event: kpml\nSubscription-State: terminated;reason=noresource\n";
    w.b_sends(&call.invite, "bobtag", "NOTIFY", 1, rest);
    let notify = w.expect(Who::A, "NOTIFY");
    let state = notify.header(HeaderName::SubscriptionState);
    assert_eq!(state, Some("terminated;reason=noresource"));
    w.answer(Who::A, &notify, 200, "", "");
    w.expect(Who::B, "200");
    hang_up(&mut w, &call);
}

#[test]
fn rfc3264_5_each_stream_of_an_sdp_is_anchored_or_left_off() {
    let mut w = World::new();
    let offer = "v=0
o=alice 1 1 IN IP4 10.0.0.77
s=Secret
c=IN IP4 10.0.0.77
b=AS:512
t=0 0
m=audio 40000 RTP/AVP 8
b=AS:64
a=rtcp-mux
m=video 40002 RTP/AVP 96
c=IN IP4 10.0.0.78
b=TIAS:256000
a=rtpmap:96 H264/90000
a=inactive
m=application 0 TCP/BFCP *
m=application 40006 udp wb
a=orient:portrait
";
    let invite = w.a_calls(&sdp(offer));
    let body = String::from_utf8_lossy(invite.body()).into_owned();
    for line in [
        "b=AS:512",
        "m=audio 30000 RTP/AVP 8",
        "b=AS:64",
        "a=rtcp-mux",
        "m=video 30002 RTP/AVP 96",
        "b=TIAS:256000",
        "a=inactive",
        "m=application 0 TCP/BFCP *",
        "m=application 30004 udp wb",
        "a=orient:portrait",
    ] {
        assert!(body.lines().any(|l| l == line), "{line} in\n{body}");
    }
    assert!(!body.contains("10.0.0.") && !body.contains("Secret"), "{body}");
    let answer = "v=0
o=bob 1 1 IN IP4 192.0.2.55
s=-
c=IN IP4 192.0.2.55
t=0 0
m=audio 50000 RTP/AVP 8
a=rtcp-mux
m=video 0 RTP/AVP 96
m=application 0 TCP/BFCP *
m=application 50006 udp wb
";
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(answer));
    let ok = w.expect(Who::A, "200");
    let body = String::from_utf8_lossy(ok.body()).into_owned();
    assert_eq!(body.matches("\r\nm=").count(), 4, "{body}");
    assert!(body.contains("m=video 0 ") && body.contains("m=application 0 TCP/BFCP"), "{body}");
    let remote = |stream, side| w.anchor.side(stream, side).remote;
    assert_eq!(remote(3, Side::B).unwrap().rtp.unwrap().to_string(), "192.0.2.55:50006");
    assert!(remote(0, Side::A).unwrap().rtcp_mux);
    assert!(remote(1, Side::A).is_none() && remote(2, Side::A).is_none(), "they are gone");
    a_acks(&mut w, &ok);
    w.expect(Who::B, "ACK");
    hang_up(&mut w, &UpCall { invite, ok });
}

/// Every way to put a stream on hold. The anchor stops the right direction, and the other side gets
/// the attribute of RFC 3264.
#[test]
fn rfc3264_8_4_every_hold_stops_its_direction() {
    for (said, shown, sends, receives) in [
        ("a=sendonly", "a=sendonly", true, false),
        ("a=recvonly", "a=recvonly", false, true),
        ("a=inactive", "a=inactive", false, false),
        ("c=IN IP4 0.0.0.0", "a=sendonly", true, false),
    ] {
        let mut w = World::new();
        let call = set_up(&mut w, "", "");
        let held = match said {
            said if said.starts_with("c=") => SDP_A.replace("c=IN IP4 10.0.0.77", said),
            said => SDP_A.replace("a=sendrecv", said),
        };
        let held = held.replace("2353687637", "2353687638");
        w.a_sends(&call.ok, "INVITE", 102, &sdp(&held));
        let re = w.expect(Who::B, "INVITE");
        let body = String::from_utf8_lossy(re.body()).into_owned();
        assert!(body.contains(shown), "{said}: {body}");
        w.answer(Who::B, &re, 200, "", &sdp(SDP_B));
        w.expect(Who::A, "200");
        let side = w.anchor.side(0, Side::A).remote.unwrap();
        assert_eq!((side.sends, side.receives), (sends, receives), "{said}");
        w.a_sends(&call.ok, "ACK", 102, "");
        w.expect(Who::B, "ACK");
        hang_up(&mut w, &call);
    }
}

#[test]
fn rfc3325_every_identity_header_crosses_by_trust_with_our_host() {
    let identities = [
        (HeaderName::PAssertedIdentity, "\"A\" <sip:+491@pbx.inside.example>"),
        (HeaderName::PPreferredIdentity, "<sip:+492@pbx.inside.example>"),
        (HeaderName::RemotePartyId, "<sip:+493@pbx.inside.example>;party=calling"),
        (HeaderName::Diversion, "<sip:+494@pbx.inside.example>;reason=no-answer"),
        (HeaderName::HistoryInfo, "<sip:+495@pbx.inside.example>;index=1"),
    ];
    for trusted in [true, false] {
        let mut settings = Settings::new();
        settings.pbx.trusted = trusted;
        settings.one.trusted = true;
        let mut w = settings.begin();
        let lines = identities.map(|(name, value)| format!("{name}: {value}\n")).concat();
        let invite = w.a_calls(&format!("{lines}{}", sdp(SDP_A)));
        for (name, value) in identities {
            let shown = value.replace("pbx.inside.example", "203.0.113.9");
            let expected = trusted.then_some(shown.as_str());
            assert_eq!(invite.header(name), expected, "{name}, trusted: {trusted}");
        }
    }
}

/// No other node knows the calls of a single node. The CDR to use after a crash is therefore
/// reported with the answer.
#[test]
fn a_standalone_node_reports_the_cdr_to_use_after_a_crash() {
    let mut settings = Settings::new();
    settings.calls.commit_wait = None;
    let mut w = settings.begin();
    let call = set_up(&mut w, "", "");
    let reported = w.answered.pop().unwrap();
    assert!(w.answered.is_empty() && w.cdrs.is_empty());
    assert_eq!(reported.ended_by, EndedBy::Sbc(EndCause::Crash));
    hang_up(&mut w, &call);
    let cdr = w.cdrs.pop().unwrap();
    assert_eq!(
        (reported.call, reported.status, reported.answered_ms),
        (cdr.call, 200, cdr.answered_ms)
    );
    assert_eq!((&reported.a, &reported.b, &reported.attempts), (&cdr.a, &cdr.b, &cdr.attempts));
    assert_eq!((reported.from, reported.to, reported.codecs), (cdr.from, cdr.to, cdr.codecs));
    // In a cluster, the call's record serves this purpose.
    let mut w = World::new();
    set_up(&mut w, "", "");
    assert!(w.answered.is_empty());
}
