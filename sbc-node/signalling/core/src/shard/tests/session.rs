//! Inside a call that is up: re-INVITE, UPDATE, glare, session timers, requests that cross.

use super::basic::*;
use super::world::*;
use crate::contract::{EndCause, EndedBy, ShardCore};
use crate::media::Side;
use crate::sip::HeaderName;

fn hold(sdp: &str) -> String {
    let sdp = sdp.replace("a=sendrecv\n", "").replace("53655765 2353687637", "53655765 2353687638");
    format!("{sdp}a=sendonly\n")
}

#[test]
fn hold_reaches_the_other_side_and_the_anchor() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    w.ladder.clear();
    w.ms(1000);
    w.a_sends(&call.ok, "INVITE", 102, &sdp(&hold(SDP_A)));
    let re = w.expect(Who::B, "INVITE");
    let text = String::from_utf8_lossy(re.body()).into_owned();
    assert!(text.contains("a=sendonly\r\n"), "{text}");
    assert!(text.contains(" 1 IN IP4 203.0.113.9\r\n"), "the version counts up: {text}");
    assert_eq!(re.to_tag(), Some("bobtag"));
    assert_eq!(re.cseq().unwrap().number, 2);
    let answer = format!("{}a=recvonly\n", SDP_B.replace("bob 1 1", "bob 1 2"));
    w.answer(Who::B, &re, 200, "", &sdp(&answer));
    let ok = w.expect(Who::A, "200");
    assert!(String::from_utf8_lossy(ok.body()).contains("a=recvonly"));
    assert!(w.anchor.side(0, Side::A).remote.unwrap().sends);
    assert!(!w.anchor.side(0, Side::A).remote.unwrap().receives);
    assert!(!w.anchor.side(0, Side::B).remote.unwrap().sends);
    w.a_sends(&call.ok, "ACK", 102, "");
    w.expect(Who::B, "ACK");
    assert_eq!(
        w.ladder,
        "  2020 A -> INVITE sdp
  2020                           -> B INVITE sdp
  2020                           <- B 200 (INVITE) sdp
  2020 A <- 200 (INVITE) sdp
  2020 A -> ACK
  2020                           -> B ACK
"
    );
    assert_eq!(w.records.len(), 4, "written again with each step of the change");
    assert_eq!(w.records[2].a.sdp_version, 1);
    hang_up(&mut w, &call);
}

/// A hangs up, and nothing of the call is left.
pub(super) fn hang_up(w: &mut World, call: &UpCall) {
    w.a_sends(&call.ok, "BYE", 900, "");
    w.expect(Who::A, "200");
    let bye = w.expect(Who::B, "BYE");
    w.answer(Who::B, &bye, 200, "", "");
    w.assert_clean();
}

#[test]
fn a_refused_offer_leaves_everything_as_it_was() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    w.a_sends(&call.ok, "INVITE", 102, &sdp(&hold(SDP_A)));
    let re = w.expect(Who::B, "INVITE");
    assert!(w.anchor.side(0, Side::A).remote.unwrap().receives, "not before the answer");
    w.answer(Who::B, &re, 488, "", "");
    w.expect(Who::B, "ACK");
    w.expect(Who::A, "488");
    assert!(w.anchor.side(0, Side::A).remote.unwrap().receives);
    w.a_sends(&call.ok, "ACK", 102, "");
    hang_up(&mut w, &call);
}

#[test]
fn the_call_record_has_the_codec_of_an_answer_though_the_callee_offered_last() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    let offer = SDP_B.replace("RTP/AVP 8 101", "RTP/AVP 0 8 101").replace("bob 1 1", "bob 1 2");
    w.b_sends(&call.invite, "bobtag", "INVITE", 1, &sdp(&offer));
    let re = w.expect(Who::A, "INVITE");
    let answer = SDP_A.replace("RTP/AVP 8 0 101", "RTP/AVP 8 101");
    w.answer(Who::A, &re, 200, "", &sdp(&answer));
    w.expect(Who::B, "200");
    w.b_sends(&call.invite, "bobtag", "ACK", 1, "");
    w.expect(Who::A, "ACK");
    hang_up(&mut w, &call);
    assert_eq!(w.cdrs[0].codecs, ["PCMA"]);
}

#[test]
fn late_offer_crosses_in_the_2xx_and_the_ack() {
    let mut w = World::new();
    let invite = w.a_calls("");
    assert!(invite.body().is_empty());
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    let ok = w.expect(Who::A, "200");
    assert!(String::from_utf8_lossy(ok.body()).contains("c=IN IP4 10.0.0.9"));
    w.ms(700);
    w.expect(Who::A, "200");
    // B repeats its 2xx before A's ACK, so there is nothing to send yet.
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    w.nothing(Who::B);
    w.a_sends(&ok, "ACK", 101, &sdp(SDP_A));
    let ack = w.expect(Who::B, "ACK");
    let text = String::from_utf8_lossy(ack.body()).into_owned();
    assert!(text.contains("c=IN IP4 203.0.113.9"), "{text}");
    let remote = |side| w.anchor.side(0, side).remote.unwrap().rtp.unwrap().to_string();
    assert_eq!(
        (remote(Side::A).as_str(), remote(Side::B).as_str()),
        ("10.0.0.77:40000", "192.0.2.55:50000")
    );
    // The ACK was lost: B repeats its 2xx and gets the same ACK again.
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    let again = w.expect(Who::B, "ACK");
    assert_eq!(again.body(), ack.body());
    hang_up(&mut w, &UpCall { invite, ok });
}

#[test]
fn rfc3261_14_2_glare() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    let re = a_request(&mut w, &call.ok, "INVITE", 102, &sdp(&hold(SDP_A)));
    w.says(Who::A, &re);
    let to_b = w.expect(Who::B, "INVITE");
    // B's own re-INVITE crosses ours.
    let crossing = b_request(&mut w, &call.invite, "bobtag", "INVITE", 1, &sdp(SDP_B));
    w.says(Who::B, &crossing);
    w.expect(Who::B, "491");
    let ack = b_request(&mut w, &call.invite, "bobtag", "ACK", 1, "");
    w.says(Who::B, &ack.replace(&ack_branch(&ack), &ack_branch(&crossing)));
    // A sends a second offer while its first is open.
    let second = a_request(&mut w, &call.ok, "INVITE", 103, &sdp(SDP_A));
    w.says(Who::A, &second);
    let refused = w.expect(Who::A, "500");
    assert!(refused.has(HeaderName::RetryAfter));
    let ack = a_request(&mut w, &call.ok, "ACK", 103, "");
    w.says(Who::A, &ack.replace(&ack_branch(&ack), &ack_branch(&second)));
    // B's 491 reaches A, which decides when to try again.
    w.answer(Who::B, &to_b, 491, "", "");
    w.expect(Who::B, "ACK");
    w.expect(Who::A, "491");
    let ack = a_request(&mut w, &call.ok, "ACK", 102, "");
    w.says(Who::A, &ack.replace(&ack_branch(&ack), &ack_branch(&re)));
    hang_up(&mut w, &call);
}

/// The branch in a peer's message.
fn ack_branch(text: &str) -> String {
    let from = text.find("branch=").unwrap() + 7;
    text[from..].split(';').next().unwrap().to_owned()
}

#[test]
fn update_crosses_or_becomes_a_reinvite() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "Allow: INVITE, ACK, BYE, UPDATE\n");
    w.a_sends(&call.ok, "UPDATE", 102, &sdp(&hold(SDP_A)));
    let update = w.expect(Who::B, "UPDATE");
    w.answer(Who::B, &update, 200, "", &sdp(SDP_B));
    let ok = w.expect(Who::A, "200");
    assert!(ok.body().starts_with(b"v=0"));
    hang_up(&mut w, &call);

    let mut w = World::new();
    let call = set_up(&mut w, "", "Allow: INVITE, ACK, BYE\n");
    w.a_sends(&call.ok, "UPDATE", 102, &sdp(&hold(SDP_A)));
    let re = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &re, 200, "", &sdp(SDP_B));
    w.expect(Who::B, "ACK");
    let ok = w.expect(Who::A, "200");
    assert_eq!(ok.cseq().unwrap().method, "UPDATE");
    hang_up(&mut w, &call);
}

#[test]
fn rfc4028_we_refresh_where_neither_side_will() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    // Neither A nor B supports `timer`. After half of 1800 s, both get a re-INVITE with our last
    // SDP.
    w.ms(900_000);
    for who in [Who::A, Who::B] {
        let re = w.expect(who, "INVITE");
        assert!(re.header(HeaderName::SessionExpires).unwrap().starts_with("1800;refresher=uac"));
        let own = if who == Who::A { call.ok.body() } else { call.invite.body() };
        assert_eq!(re.body(), own, "{}", w.ladder);
        let (body, tag) = if who == Who::A { (SDP_A, "alicetag") } else { (SDP_B, "bobtag") };
        w.answer(who, &re, 200, tag, &sdp(body));
        w.expect(who, "ACK");
    }
    w.ms(899_000);
    w.nothing(Who::A);
    w.ms(2000);
    w.expect(Who::A, "INVITE");
    w.expect(Who::B, "INVITE");
}

#[test]
fn rfc4028_a_peer_that_does_not_refresh_loses_its_call() {
    let mut w = World::new();
    let timer = "Supported: timer\nSession-Expires: 600;refresher=uac\n";
    let call = set_up(&mut w, timer, "");
    assert_eq!(call.ok.header(HeaderName::SessionExpires), Some("600;refresher=uac"));
    assert!(call.ok.lists(HeaderName::Require, "timer"));
    // We answer A's refresh ourselves, and B gets nothing.
    w.ms(300_000);
    w.a_sends(&call.ok, "UPDATE", 102, timer);
    w.expect(Who::A, "200");
    w.nothing(Who::B);
    w.ms(567_000);
    w.nothing(Who::A);
    w.ms(2_000);
    let bye = w.expect(Who::A, "BYE");
    assert!(bye.header(HeaderName::Reason).unwrap().contains("cause=408"));
    let other = w.expect(Who::B, "BYE");
    w.answer(Who::A, &bye, 200, "", "");
    w.answer(Who::B, &other, 200, "", "");
    assert_eq!(w.cdrs[0].ended_by, EndedBy::Sbc(EndCause::SessionExpired));
    w.assert_clean();
}

#[test]
fn rfc4028_9_an_interval_too_small_gets_422() {
    let mut w = World::new();
    w.a_invites(&format!("Supported: timer\nSession-Expires: 60\n{}", sdp(SDP_A)));
    let refused = w.expect(Who::A, "422");
    assert_eq!(refused.header(HeaderName::MinSe), Some("90"));
}

#[test]
fn info_and_message_cross_both_ways() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    let dtmf = "Content-Type: application/dtmf-relay\n\nSignal=5\nDuration=160\n";
    w.a_sends(&call.ok, "INFO", 102, dtmf);
    let info = w.expect(Who::B, "INFO");
    assert_eq!(info.body(), b"Signal=5\r\nDuration=160\r\n");
    assert_eq!(info.header(HeaderName::ContentType), Some("application/dtmf-relay"));
    w.answer(Who::B, &info, 200, "", "");
    w.expect(Who::A, "200");
    w.b_sends(&call.invite, "bobtag", "MESSAGE", 1, "Content-Type: text/plain\n\nhi");
    let text = w.expect(Who::A, "MESSAGE");
    assert_eq!(text.body(), b"hi");
    w.answer(Who::A, &text, 415, "", "Accept: text/html\n");
    let refused = w.expect(Who::B, "415");
    assert_eq!(refused.header(HeaderName::Accept), Some("text/html"));
    hang_up(&mut w, &call);
}

#[test]
fn rfc3261_12_2_2_an_old_cseq_gets_500() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    w.a_sends(&call.ok, "INFO", 50, "");
    w.expect(Who::A, "500");
    w.nothing(Who::B);
    hang_up(&mut w, &call);
}

#[test]
fn rfc3261_12_2_2_an_offer_that_our_later_request_has_overtaken_is_sent_again() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "Allow: INVITE, ACK, BYE, UPDATE, INFO\n");
    w.a_sends(&call.ok, "UPDATE", 102, &sdp(&hold(SDP_A)));
    let lost = w.expect(Who::B, "UPDATE");
    w.a_sends(&call.ok, "INFO", 103, "");
    let info = w.expect(Who::B, "INFO");
    w.answer(Who::B, &info, 200, "", "");
    w.expect(Who::A, "200");
    w.answer(Who::B, &lost, 500, "", "");
    let again = w.expect(Who::B, "UPDATE");
    assert_eq!((again.cseq().unwrap().number, again.body()), (4, lost.body()));
    // Nothing has overtaken this one.
    w.answer(Who::B, &again, 500, "", "");
    w.expect(Who::A, "500");
    hang_up(&mut w, &call);
}

#[test]
fn a_side_that_forgot_the_dialog_ends_the_call() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    w.a_sends(&call.ok, "INFO", 102, "");
    let info = w.expect(Who::B, "INFO");
    w.answer(Who::B, &info, 481, "", "");
    w.expect(Who::A, "481");
    for (who, status) in [(Who::A, 200), (Who::B, 481)] {
        let bye = w.expect(who, "BYE");
        w.answer(who, &bye, status, "", "");
    }
    assert_eq!(w.core.calls().count(), 0);
    assert_eq!(w.cdrs[0].ended_by, EndedBy::Sbc(EndCause::PeerGone));
    w.assert_clean();
}

/// RFC 3261 §12.2.1.2 and §14.1, RFC 5057 §5.1: which failures end the call, and which
/// only the offer.
#[test]
fn a_refused_offer_ends_the_call_only_where_the_dialog_is_gone() {
    let statuses = [(400, false), (403, false), (500, false), (503, false), (600, false)];
    for (status, ends) in statuses.into_iter().chain([(408, true), (481, true)]) {
        for (method, from_a) in [("INVITE", true), ("INVITE", false), ("UPDATE", true)] {
            let mut w = World::new();
            let call = set_up(&mut w, "", "Allow: INVITE, ACK, BYE, UPDATE\n");
            let (asks, hears) = if from_a { (Who::A, Who::B) } else { (Who::B, Who::A) };
            let text = match from_a {
                true => a_request(&mut w, &call.ok, method, 102, &sdp(&hold(SDP_A))),
                false => {
                    let body = sdp(&hold(SDP_B));
                    b_request(&mut w, &call.invite, "bobtag", method, 1, &body)
                }
            };
            w.says(asks, &text);
            let offer = w.expect(hears, method);
            w.answer(hears, &offer, status, "", "");
            if method == "INVITE" {
                w.expect(hears, "ACK");
            }
            // An UPDATE never gets a 408 (RFC 4320 §4.2).
            let relayed = if (status, method) == (408, "UPDATE") { 504 } else { status };
            w.expect(asks, &relayed.to_string());
            if !ends {
                w.nothing(asks);
                w.nothing(hears);
                assert_eq!(w.core.calls().count(), 1);
                continue;
            }
            for who in [asks, hears] {
                let bye = w.expect(who, "BYE");
                w.answer(who, &bye, 200, "", "");
            }
            assert_eq!(w.core.calls().count(), 0, "{status} to {method}");
        }
    }
}

/// RFC 3261 §13.2.2.4: the 2xx needs an ACK even though the call is over.
#[test]
fn a_2xx_to_a_reinvite_that_crosses_our_bye_is_acked() {
    for from_a in [true, false] {
        let mut w = World::new();
        let call = set_up(&mut w, "", "");
        w.a_sends(&call.ok, "INVITE", 102, &sdp(&hold(SDP_A)));
        let re = w.expect(Who::B, "INVITE");
        w.answer(Who::B, &re, 100, "", "");
        if from_a {
            w.a_sends(&call.ok, "BYE", 103, "");
            w.expect(Who::A, "200");
        } else {
            w.b_sends(&call.invite, "bobtag", "BYE", 1, "");
            w.expect(Who::B, "200");
        }
        w.expect(Who::A, "487");
        if !from_a {
            let bye = w.expect(Who::A, "BYE");
            w.answer(Who::A, &bye, 200, "", "");
        }
        let cancel = w.expect(Who::B, "CANCEL");
        w.answer(Who::B, &cancel, 200, "", "");
        if from_a {
            let bye = w.expect(Who::B, "BYE");
            w.answer(Who::B, &bye, 200, "", "");
        }
        w.answer(Who::B, &re, 200, "", &sdp(SDP_B));
        assert_eq!(w.expect(Who::B, "ACK").cseq().unwrap().number, 2);
        w.nothing(Who::B);
        w.assert_clean();
    }
}

#[test]
fn rfc3261_13_3_1_4_a_2xx_is_repeated_after_the_bye_that_it_crossed() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    w.a_sends(&call.ok, "INVITE", 102, &hold(&sdp(SDP_A)));
    let passed = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &passed, 200, "", &sdp(SDP_B));
    // A has not received this 200 when it hangs up.
    w.expect(Who::A, "200");
    w.a_sends(&call.ok, "BYE", 103, "");
    w.expect(Who::A, "200");
    w.expect(Who::B, "ACK");
    let bye = w.expect(Who::B, "BYE");
    w.answer(Who::B, &bye, 200, "", "");
    assert_eq!(w.cdrs.len(), 1);
    w.ms(600);
    let again = w.expect(Who::A, "200");
    assert_eq!(again.cseq().unwrap().method, "INVITE");
    w.a_sends(&call.ok, "ACK", 102, "");
    assert_eq!(w.core.calls().count(), 0);
    w.nothing(Who::B);
    w.assert_clean();
}

/// RFC 3261 §9.2: the side that cancels gets its 487 at once, whatever the other side does.
#[test]
fn a_cancelled_reinvite_changes_nothing() {
    for crosses in [true, false] {
        let mut w = World::new();
        let call = set_up(&mut w, "", "");
        let text = a_request(&mut w, &call.ok, "INVITE", 102, &sdp(&hold(SDP_A)));
        w.says(Who::A, &text);
        let re = w.expect(Who::B, "INVITE");
        w.answer(Who::B, &re, 180, "", "");
        w.expect(Who::A, "180");
        let cancel = text.lines().take_while(|l| !l.starts_with("Contact"));
        let cancel: String = cancel.map(|l| l.replace("INVITE", "CANCEL") + "\n").collect();
        w.says(Who::A, &cancel);
        assert_eq!(w.expect(Who::A, "200").cseq().unwrap().method, "CANCEL");
        w.expect(Who::A, "487");
        let cancel = w.expect(Who::B, "CANCEL");
        w.answer(Who::B, &cancel, 200, "", "");
        if crosses {
            w.answer(Who::B, &re, 200, "", &sdp(&format!("{SDP_B}a=recvonly\n")));
            w.expect(Who::B, "ACK");
            // B has accepted the hold that A cancelled, so B gets the session without hold again.
            let back = w.expect(Who::B, "INVITE");
            assert!(!String::from_utf8_lossy(back.body()).contains("a=sendonly"));
            w.answer(Who::B, &back, 200, "", &sdp(SDP_B));
        } else {
            w.answer(Who::B, &re, 487, "", "");
        }
        w.expect(Who::B, "ACK");
        assert!(w.anchor.side(0, Side::A).remote.unwrap().receives);
        assert!(w.anchor.side(0, Side::B).remote.unwrap().sends);
        w.nothing(Who::A);
        hang_up(&mut w, &call);
    }
}

#[test]
fn options_inside_a_call_is_answered_by_us() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    w.a_sends(&call.ok, "OPTIONS", 102, "");
    w.expect(Who::A, "200");
    w.nothing(Who::B);
    hang_up(&mut w, &call);
}

#[test]
fn a_stream_added_and_removed() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    let two = format!("{SDP_A}m=video 40010 RTP/AVP 96\na=rtpmap:96 H264/90000\n");
    w.a_sends(&call.ok, "INVITE", 102, &sdp(&two));
    let re = w.expect(Who::B, "INVITE");
    let text = String::from_utf8_lossy(re.body()).into_owned();
    assert!(text.contains("m=video 30004 RTP/AVP 96"), "{text}");
    let refused = format!("{SDP_B}m=video 0 RTP/AVP 96\n");
    w.answer(Who::B, &re, 200, "", &sdp(&refused));
    let ok = w.expect(Who::A, "200");
    assert!(String::from_utf8_lossy(ok.body()).contains("m=video 0 RTP/AVP 96"));
    assert!(w.anchor.side(1, Side::B).local.is_none(), "the refused stream gave its ports back");
    w.a_sends(&call.ok, "ACK", 102, "");
    w.expect(Who::B, "ACK");
    hang_up(&mut w, &call);
}

#[test]
fn rfc4028_7_3_a_target_that_wants_longer_intervals_gets_them() {
    let mut w = World::new();
    let first = w.a_calls(&sdp(SDP_A));
    w.answer(Who::B, &first, 422, "bobtag", "Min-SE: 3600\n");
    w.expect(Who::B, "ACK");
    let second = w.expect(Who::B, "INVITE");
    assert_eq!(second.header(HeaderName::SessionExpires), Some("3600"));
    assert_eq!(second.header(HeaderName::MinSe), Some("3600"));
    assert_eq!(second.cseq().unwrap().number, 2);
    w.answer(Who::B, &second, 422, "bobtag", "Min-SE: 3600\n");
    w.expect(Who::B, "ACK");
    w.expect(Who::A, "500");
    let tried = w.cdrs[0].b.as_ref().unwrap();
    assert_eq!(tried.call_id, first.call_id().unwrap());
    w.assert_clean();
}

#[test]
fn t38_takes_the_place_of_audio() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    let fax = "v=0
o=bob 1 2 IN IP4 192.0.2.55
s=-
c=IN IP4 192.0.2.55
t=0 0
m=image 50010 udptl t38
a=T38FaxVersion:0
";
    w.b_sends(&call.invite, "bobtag", "INVITE", 1, &sdp(fax));
    let re = w.expect(Who::A, "INVITE");
    let text = String::from_utf8_lossy(re.body()).into_owned();
    assert!(text.contains("udptl t38\r\na=T38FaxVersion:0"), "{text}");
    assert!(text.contains("c=IN IP4 10.0.0.9"), "{text}");
    let answer = fax.replace("bob 1 2", "alice 53655765 2").replace("192.0.2.55", "10.0.0.77");
    w.answer(Who::A, &re, 200, "alicetag", &sdp(&answer));
    let ok = w.expect(Who::B, "200");
    assert!(String::from_utf8_lossy(ok.body()).contains("m=image"));
    let remote = w.anchor.side(0, Side::B).remote.unwrap();
    assert_eq!(remote.rtp.unwrap().to_string(), "192.0.2.55:50010");
    assert_eq!(remote.rtcp, None);
    w.b_sends(&call.invite, "bobtag", "ACK", 1, "");
    w.expect(Who::A, "ACK");
    hang_up(&mut w, &call);
}

const UPDATES: &str = "Allow: INVITE, ACK, BYE, UPDATE\n";

/// The PBX has transferred its end of the call to another person.
fn transferred(w: &mut World, call: &UpCall, seq: u32, method: &str, rest: &str) {
    w.a_sends(&call.ok, method, seq, rest);
    assert_eq!(w.expect(Who::A, "200").cseq().unwrap().number, seq, "at once");
    if method == "INVITE" {
        w.a_sends(&call.ok, "ACK", seq, "");
    }
}

#[test]
fn rfc4916_another_identity_reaches_the_other_side() {
    let carol = "P-Asserted-Identity: \"Carol\" <sip:+4989777@pbx.inside.example>\n";
    for (trusted, allow) in [(true, UPDATES), (true, ""), (false, UPDATES)] {
        for method in ["UPDATE", "INVITE"] {
            let mut settings = Settings::new();
            (settings.pbx.trusted, settings.one.trusted) = (true, trusted);
            let mut w = settings.begin();
            let call = set_up(&mut w, "", allow);
            let body = if method == "INVITE" { sdp(SDP_A) } else { String::new() };
            transferred(&mut w, &call, 102, method, &format!("{carol}{body}"));
            let relayed = w.expect(Who::B, if allow.is_empty() { "INVITE" } else { "UPDATE" });
            let asserted = relayed.header(HeaderName::PAssertedIdentity);
            assert_eq!(asserted.is_some_and(|v| v.contains("<sip:+4989777@203.0.113.9>")), trusted);
            // B does not accept another URI in From, so it gets the name as display name.
            let from = relayed.header(HeaderName::From).unwrap();
            assert!(from.starts_with("\"Carol\" <sip:+4989555@203.0.113.9>;tag="), "{from}");
            match allow.is_empty() {
                true => {
                    assert_eq!(relayed.body(), call.invite.body(), "what we said last");
                    w.answer(Who::B, &relayed, 200, "", &sdp(SDP_B));
                    w.expect(Who::B, "ACK");
                }
                false => w.answer(Who::B, &relayed, 200, "", ""),
            }
            // The same identity again is only a refresh.
            transferred(&mut w, &call, 103, method, &format!("{carol}{body}"));
            w.ms(20_000);
            w.nothing(Who::B);
            hang_up(&mut w, &call);
        }
    }
}

#[test]
fn rfc4916_4_4_another_from_goes_to_peers_that_accept_it() {
    for takes in [true, false] {
        let mut w = World::new();
        let supported = if takes { "Supported: from-change\n" } else { "" };
        let call = set_up(&mut w, "", &format!("{UPDATES}{supported}"));
        assert!(call.invite.lists(HeaderName::Supported, "from-change"));
        assert!(call.ok.lists(HeaderName::Supported, "from-change"));
        let update = a_request(&mut w, &call.ok, "UPDATE", 102, "");
        w.says(Who::A, &update.replace("\"Alice\" <sip:+4989555@", "<sip:+4989777@"));
        w.expect(Who::A, "200");
        let relayed = w.expect(Who::B, "UPDATE");
        let from = relayed.header(HeaderName::From).unwrap();
        let wanted = match takes {
            true => "<sip:+4989777@203.0.113.9>;tag=",
            false => "\"+4989777\" <sip:+4989555@203.0.113.9>;tag=",
        };
        assert!(from.starts_with(wanted), "{from}");
        // B refuses the new identity. We accept that and do not repeat it.
        w.answer(Who::B, &relayed, 488, "", "");
        w.ms(30_000);
        w.nothing(Who::B);
        hang_up(&mut w, &call);
    }
}

#[test]
fn the_number_of_another_identity_is_translated_as_in_a_new_call() {
    let extension = crate::routing::Translation {
        fields: vec![],
        when: vec![],
        pattern: regex::Regex::new("^(\\d{3})$").unwrap(),
        replace: "+4989555$1".into(),
    };
    for body in [String::new(), sdp(&hold(SDP_A))] {
        let mut settings = Settings::new();
        (settings.pbx.trusted, settings.one.trusted) = (true, true);
        settings.pbx.translate_in = vec![extension.clone()];
        let mut w = settings.begin();
        let call = set_up(&mut w, "", &format!("{UPDATES}Supported: from-change\n"));
        let carol = "P-Asserted-Identity: \"Carol\" <sip:123@pbx.inside.example>\n";
        w.a_sends(&call.ok, "UPDATE", 102, &format!("{carol}{body}"));
        let relayed = w.expect(Who::B, "UPDATE");
        for name in [HeaderName::From, HeaderName::PAssertedIdentity] {
            let value = relayed.header(name).unwrap();
            assert!(value.starts_with("\"Carol\" <sip:+4989555123@203.0.113.9>"), "{value}");
        }
    }
}

#[test]
fn a_name_that_follows_an_anonymous_one_has_our_host() {
    let mut w = World::new();
    let nobody = "\"Anonymous\" <sip:anonymous@anonymous.invalid>";
    let alice = "\"Alice\" <sip:+4989555@pbx.inside.example>";
    let text = invite_text(&mut w, &sdp(SDP_A)).replace(alice, nobody);
    w.says(Who::A, &text);
    let invite = w.expect(Who::B, "INVITE");
    let can = format!("{UPDATES}Supported: from-change\n{}", sdp(SDP_B));
    w.answer(Who::B, &invite, 200, "bobtag", &can);
    let ok = w.a_confirms();
    let update = a_request(&mut w, &ok, "UPDATE", 102, "").replace(nobody, alice);
    w.says(Who::A, &update);
    let relayed = w.expect(Who::B, "UPDATE");
    let from = relayed.header(HeaderName::From).unwrap();
    assert!(from.starts_with("\"Alice\" <sip:+4989555@203.0.113.9>;tag="), "{from}");
}

/// Asterisk announces the new identity before the call is answered.
#[test]
fn rfc4916_another_identity_before_the_answer() {
    for allow in [UPDATES, "Allow: INVITE, ACK, BYE\n"] {
        let mut settings = Settings::new();
        (settings.pbx.trusted, settings.one.trusted) = (true, true);
        let mut w = settings.begin();
        let invite = w.a_calls(&format!("{allow}{}", sdp(SDP_A)));
        w.answer(Who::B, &invite, 180, "bobtag", "");
        let ringing = w.expect(Who::A, "180");
        let carol = "P-Asserted-Identity: \"Carol\" <sip:+4930777@192.0.2.1>\n";
        w.b_sends(&invite, "bobtag", "UPDATE", 1, carol);
        w.expect(Who::B, "200");
        if allow == UPDATES {
            let relayed = w.expect(Who::A, "UPDATE");
            assert_eq!(relayed.from_tag(), ringing.to_tag().unwrap());
            w.answer(Who::A, &relayed, 200, "", "");
        }
        w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
        let ok = w.a_confirms();
        if allow != UPDATES {
            let relayed = w.expect(Who::A, "INVITE");
            assert!(relayed.header(HeaderName::PAssertedIdentity).unwrap().contains("+4930777"));
            w.answer(Who::A, &relayed, 200, "alicetag", &sdp(SDP_A));
            w.expect(Who::A, "ACK");
        }
        w.nothing(Who::A);
        hang_up(&mut w, &UpCall { invite, ok });
    }
}

/// Without a majority, a node leaves the end of committed calls to the node that may
/// have them by now.
#[test]
fn a_node_alone_ends_no_committed_call_by_itself() {
    use crate::contract::{Command, Input};
    let mut w = World::new();
    set_up(&mut w, "Supported: timer\nSession-Expires: 600;refresher=uac\n", "");
    w.input(Input::Command(Command::MajorityLost(w.now)));
    w.ms(700_000);
    w.nothing(Who::A);
    assert!(w.cdrs.is_empty());
    w.input(Input::Command(Command::MajorityBack { term: 1 }));
    for who in [Who::A, Who::B] {
        let bye = w.expect(who, "BYE");
        w.answer(who, &bye, 200, "", "");
    }
    assert_eq!(w.cdrs[0].ended_by, EndedBy::Sbc(EndCause::SessionExpired));
    w.assert_clean();
    // A BYE from a phone ends the call at once. A media timeout does not: the media may return
    // together with the majority.
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    let session = crate::media::MediaId(w.records[0].id.0);
    w.input(Input::Command(Command::MajorityLost(w.now)));
    w.input(Input::MediaTimeout { session });
    w.input(Input::Command(Command::MajorityBack { term: 1 }));
    w.nothing(Who::A);
    w.input(Input::Command(Command::MajorityLost(w.now)));
    hang_up(&mut w, &call);
}

/// RFC 3261 §20.33: a peer says when it may be asked again.
#[test]
fn a_failure_in_a_dialog_keeps_its_retry_after() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "Allow: INVITE, ACK, BYE, UPDATE, INFO\n");
    let mut seq = 101;
    for method in ["INVITE", "UPDATE", "INFO"] {
        for status in [413, 480, 486, 500, 503] {
            seq += 1;
            let body = if method == "INFO" { String::new() } else { sdp(&hold(SDP_A)) };
            let asked = a_request(&mut w, &call.ok, method, seq, &body);
            w.says(Who::A, &asked);
            let request = w.expect(Who::B, method);
            w.answer(Who::B, &request, status, "", "Retry-After: 7;duration=60\n");
            let failure = w.expect(Who::A, &status.to_string());
            let wait = failure.header(HeaderName::RetryAfter);
            assert_eq!(wait, Some("7;duration=60"), "{method} {status}");
            if method == "INVITE" {
                w.expect(Who::B, "ACK");
                let ack = a_request(&mut w, &call.ok, "ACK", seq, "");
                w.says(Who::A, &ack.replace(&ack_branch(&ack), &ack_branch(&asked)));
            }
        }
    }
    hang_up(&mut w, &call);
}
