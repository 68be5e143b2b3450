//! Transfers that the SBC carries out (`transfers = "carry-out"`).

use super::basic::*;
use super::session::hang_up;
use super::world::*;
use crate::contract::{ComponentCommand, EndCause, EndedBy, WatchReport};
use crate::media::Side;
use crate::routing::Transfers;
use crate::sip::{HeaderName, Message};

const TARGET: &str = "Refer-To: <sip:+4940777@pbx.inside.example>\n";
const BUSY: u16 = 486;

fn world() -> World {
    let mut settings = Settings::new();
    settings.pbx.transfers = Transfers::CarryOut;
    settings.begin()
}

/// A transfers its call. Returns the INVITE to the target, which B gets.
fn refer(w: &mut World, call: &UpCall, rest: &str) -> Message {
    w.a_sends(&call.ok, "REFER", 102, rest);
    w.expect(Who::A, "202");
    notified(w, "active;expires=300", "100 Trying");
    w.expect(Who::B, "INVITE")
}

/// A is notified of the progress of its transfer.
fn notified(w: &mut World, state: &str, line: &str) {
    let notify = w.expect(Who::A, "NOTIFY");
    assert_eq!(notify.header(HeaderName::Event), Some("refer;id=102"));
    assert_eq!(notify.header(HeaderName::SubscriptionState), Some(state));
    assert_eq!(notify.body(), format!("SIP/2.0 {line}\r\n").as_bytes());
    w.answer(Who::A, &notify, 200, "", "");
}

/// A gets the last NOTIFY of a transfer that has ended its call, and then the BYE.
fn released(w: &mut World, line: &str) {
    notified(w, "terminated;reason=noresource", line);
    let bye = w.expect(Who::A, "BYE");
    w.answer(Who::A, &bye, 200, "", "");
}

/// B takes the re-INVITE that connects it with the target.
fn reconnected(w: &mut World, call: &UpCall) -> Message {
    let again = w.expect(Who::B, "INVITE");
    assert_eq!(again.call_id().unwrap(), call.invite.call_id().unwrap());
    w.answer(Who::B, &again, 200, "", &sdp(SDP_B));
    w.expect(Who::B, "ACK");
    again
}

#[test]
fn rfc5589_6_a_transfer_is_a_new_call_that_takes_over_the_leg() {
    let mut w = world();
    let call = set_up(&mut w, "", "");
    let port = w.anchor.side(0, Side::B).local.unwrap().rtp.port();
    w.ladder.clear();
    let invite = refer(&mut w, &call, TARGET);
    assert_eq!(invite.request_uri_str(), "sip:+4940777@192.0.2.1:5060");
    let from = invite.from().unwrap().uri().unwrap();
    assert_eq!((from.user(), from.host()), (Some("+4930123"), "203.0.113.9"));
    w.answer(Who::B, &invite, 180, "caroltag", "");
    notified(&mut w, "active;expires=300", "180 Ringing");
    let answer = SDP_B.replace("50000", "51000");
    w.answer(Who::B, &invite, 200, "caroltag", &sdp(&answer));
    w.expect(Who::B, "ACK");
    let again = reconnected(&mut w, &call);
    released(&mut w, "200 OK");
    let body = String::from_utf8_lossy(again.body()).into_owned();
    assert!(body.contains(&format!("m=audio {port} RTP/AVP 8 101")), "the port stays: {body}");
    assert_eq!(
        w.ladder,
        "  1020 A -> REFER
  1020 A <- 202 (REFER)
  1020 A <- NOTIFY
  1020                           -> B INVITE sdp
  1020 A -> 200 (NOTIFY)
  1020                           <- B 180 (INVITE)
  1020 A <- NOTIFY
  1020 A -> 200 (NOTIFY)
  1020                           <- B 200 (INVITE) sdp
  1020                           -> B ACK
  1020                           -> B INVITE sdp
  1020                           <- B 200 (INVITE) sdp
  1020                           -> B ACK
  1020 A <- NOTIFY
  1020 A -> 200 (NOTIFY)
  1020 A <- BYE
  1020 A -> 200 (BYE)
"
    );
    let first = w.cdrs.pop().unwrap();
    assert_eq!(first.ended_by, EndedBy::Sbc(EndCause::Transferred));

    // Both hear each other, and either may hang up.
    let remote = |side| w.anchor.side(0, side).remote.unwrap().rtp.unwrap().port();
    assert_eq!((remote(Side::A), remote(Side::B)), (50_000, 51_000));
    w.b_sends(&call.invite, "bobtag", "BYE", 7, "");
    w.expect(Who::B, "200");
    let bye = w.expect(Who::B, "BYE");
    assert_eq!(bye.call_id().unwrap(), invite.call_id().unwrap());
    w.answer(Who::B, &bye, 200, "", "");
    let second = w.cdrs.pop().unwrap();
    assert_eq!(second.billing.transfer_of, Some(first.call));
    assert_eq!((second.status, second.ended_by), (200, EndedBy::Caller));
    assert_eq!(second.dialled, "sip:+4940777@pbx.inside.example");
    assert!(second.replicated);
    w.assert_clean();
}

/// The last two reports of a watched dialog name two calls.
pub(super) fn assert_reported_in_another_call(w: &World, tag: &str) {
    let calls = Vec::from_iter(w.watched.iter().filter_map(|report| match report {
        WatchReport::Dialog(watched, call) if **watched == *tag => Some(*call),
        _ => None,
    }));
    assert!(matches!(calls[..], [.., Some(first), Some(next)] if first != next), "{calls:?}");
}

#[test]
fn the_watch_of_the_transferee_learns_the_id_of_the_new_call() {
    let mut w = world();
    let call = set_up(&mut w, "", "");
    w.order(ComponentCommand::WatchDialog(call.invite.from_tag().into()));
    target_answers(&mut w, &call, 102, SDP_B);
    assert_reported_in_another_call(&w, call.invite.from_tag());
}

#[test]
fn a_transfer_that_fails_leaves_the_call_as_it_was() {
    let mut w = world();
    let call = set_up(&mut w, "", "");
    let before = w.anchor.sessions.clone();
    let invite = refer(&mut w, &call, TARGET);
    w.answer(Who::B, &invite, BUSY, "caroltag", "");
    w.expect(Who::B, "ACK");
    notified(&mut w, "terminated;reason=noresource", "486 Busy Here");
    assert_eq!(format!("{:?}", w.anchor.sessions), format!("{before:?}"));
    assert_eq!(w.cdrs.pop().unwrap().status, BUSY);
    // After a failed transfer, another REFER is accepted.
    w.a_sends(&call.ok, "REFER", 103, TARGET);
    w.expect(Who::A, "202");
    w.all(Who::A);
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 404, "caroltag", "");
    w.expect(Who::B, "ACK");
    w.all(Who::A);
    hang_up(&mut w, &call);
}

#[test]
fn the_transferring_side_may_hang_up_before_the_target_answers() {
    for answered in [true, false] {
        let mut w = world();
        let call = set_up(&mut w, "", "");
        let invite = refer(&mut w, &call, TARGET);
        w.a_sends(&call.ok, "BYE", 103, "");
        w.expect(Who::A, "200");
        w.nothing(Who::B);
        // The other side cannot change the session now.
        w.b_sends(&call.invite, "bobtag", "INVITE", 7, &sdp(&hold(SDP_B)));
        w.expect(Who::B, "491");
        if answered {
            w.answer(Who::B, &invite, 200, "caroltag", &sdp(SDP_B));
            w.expect(Who::B, "ACK");
            reconnected(&mut w, &call);
            w.b_sends(&call.invite, "bobtag", "BYE", 8, "");
            w.expect(Who::B, "200");
        } else {
            w.answer(Who::B, &invite, BUSY, "caroltag", "");
            w.expect(Who::B, "ACK");
        }
        let bye = w.expect(Who::B, "BYE");
        w.answer(Who::B, &bye, 200, "", "");
        w.nothing(Who::A);
        w.assert_clean();
    }
}

fn hold(sdp: &str) -> String {
    format!("{sdp}a=sendonly\n")
}

#[test]
fn the_target_stops_ringing_when_the_other_side_hangs_up() {
    let mut w = world();
    let call = set_up(&mut w, "", "");
    let invite = refer(&mut w, &call, TARGET);
    w.answer(Who::B, &invite, 180, "caroltag", "");
    w.all(Who::A);
    w.b_sends(&call.invite, "bobtag", "BYE", 7, "");
    w.expect(Who::B, "200");
    let cancel = w.expect(Who::B, "CANCEL");
    w.answer(Who::B, &cancel, 200, "", "");
    w.answer(Who::B, &invite, 487, "caroltag", "");
    let bye = w.expect(Who::A, "BYE");
    w.nothing(Who::A);
    w.answer(Who::A, &bye, 200, "", "");
    w.assert_clean();
}

#[test]
fn a_transfer_is_refused_with_a_reason() {
    let mut w = world();
    let call = set_up(&mut w, "", "");
    for (seq, rest, status) in [
        (102, "Refer-To: <sip:+49@b;method=BYE>\n", "403"),
        (103, "Refer-To: <sip:x@b?Replaces=nowhere%3Bto-tag%3D1%3Bfrom-tag%3D2>\n", "481"),
        (104, "X-Nothing: 1\n", "400"),
    ] {
        w.a_sends(&call.ok, "REFER", seq, rest);
        w.expect(Who::A, status);
    }
    w.nothing(Who::B);
    // A call has only one transfer at a time.
    w.a_sends(&call.ok, "REFER", 105, TARGET);
    w.expect(Who::A, "202");
    w.expect(Who::A, "NOTIFY");
    w.a_sends(&call.ok, "REFER", 106, TARGET);
    w.expect(Who::A, "491");
}

#[test]
fn the_callee_may_transfer_too() {
    let mut settings = Settings::new();
    settings.one.transfers = Transfers::CarryOut;
    let mut w = settings.begin();
    let call = set_up(&mut w, "", "");
    // B wants no NOTIFYs (RFC 4488), and its Refer-To tries to inject a Via.
    w.b_sends(&call.invite,
        "bobtag",
        "REFER",
        7,
        "Refer-To: <sip:+4930555@203.0.113.9?User-to-User=56a390%0D%0AVia%3A%20x>\nRefer-Sub: false\n",
    );
    let accepted = w.expect(Who::B, "202");
    assert_eq!(accepted.header(HeaderName::ReferSub), Some("false"));
    let invite = w.expect(Who::A, "INVITE sip:+4930555@10.0.0.1");
    assert_eq!(invite.lines(HeaderName::Via).count(), 1);
    assert_eq!(invite.from().unwrap().uri().unwrap().user(), Some("+4989555"));
    w.answer(Who::A, &invite, 200, "davetag", &sdp(SDP_A));
    w.expect(Who::A, "ACK");
    let again = w.expect(Who::A, "INVITE");
    assert_eq!(again.call_id().unwrap(), call.ok.call_id().unwrap());
    let bye = w.expect(Who::B, "BYE");
    w.answer(Who::B, &bye, 200, "", "");
    w.nothing(Who::B);
}

/// A transfers its call, and the target answers with this SDP. Returns the re-INVITE to B.
pub(super) fn target_answers(w: &mut World, call: &UpCall, seq: u32, answer: &str) -> Message {
    w.a_sends(&call.ok, "REFER", seq, TARGET);
    w.expect(Who::A, "202");
    let notify = w.expect(Who::A, "NOTIFY");
    w.answer(Who::A, &notify, 200, "", "");
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 200, "caroltag", &sdp(answer));
    w.expect(Who::B, "ACK");
    w.expect(Who::B, "INVITE")
}

#[test]
fn rfc5589_6_1_the_bye_waits_until_the_last_notify_is_over() {
    for hangs_up in [false, true] {
        let mut w = world();
        let call = set_up(&mut w, "", "");
        let again = target_answers(&mut w, &call, 102, SDP_B);
        w.nothing(Who::A);
        w.answer(Who::B, &again, 200, "", &sdp(SDP_B));
        w.ms(2_000);
        let is_bye = |message: &Message| message.cseq().unwrap().method == "BYE";
        assert!(!w.all(Who::A).iter().any(is_bye), "{}", w.ladder);
        if hangs_up {
            w.a_sends(&call.ok, "BYE", 103, "");
            w.expect(Who::A, "200");
        }
        w.ms(31_000);
        assert_eq!(w.all(Who::A).iter().any(is_bye), !hangs_up, "{}", w.ladder);
    }
}

#[test]
fn the_transferee_hears_nothing_of_the_target_before_its_leg_has_moved() {
    let mut w = world();
    let call = set_up(&mut w, "", "");
    let invite = refer(&mut w, &call, TARGET);
    let target = SDP_B.replace("50000", "51000");
    let senders = |w: &World| {
        let ports = w.anchor.sessions.values().flat_map(|session| session.values());
        let remotes = ports.filter_map(|port| port.remote);
        remotes.filter(|remote| remote.receives && remote.rtp.unwrap().port() == 50_000).count()
    };
    w.answer(Who::B, &invite, 183, "caroltag", &sdp(&target));
    assert_eq!(senders(&w), 1);
    w.answer(Who::B, &invite, 200, "caroltag", &sdp(&target));
    assert_eq!((senders(&w), w.anchor.sessions.len()), (1, 1));
}

/// The target is offered PCMU on a guess, although B has answered only with PCMA.
fn guessing() -> World {
    let mut settings = Settings::new();
    settings.pbx.transfers = Transfers::CarryOut;
    settings.one.early_offer = true;
    settings.begin()
}

fn pcmu(sdp: &str) -> String {
    sdp.replace("AVP 8", "AVP 0").replace("8 PCMA", "0 PCMU")
}

#[test]
fn a_transferee_that_refuses_the_reinvite_keeps_its_session_and_is_transcoded() {
    let mut w = guessing();
    let call = set_up(&mut w, "", "");
    let again = target_answers(&mut w, &call, 102, &pcmu(SDP_B));
    w.answer(Who::B, &again, 488, "", "");
    w.expect(Who::B, "ACK");
    released(&mut w, "200 OK");
    for side in Side::BOTH {
        let port = w.anchor.side(0, side);
        assert!(port.remote.unwrap().receives && !port.processing.convert.is_empty());
    }
}

#[test]
fn a_held_transferee_is_offered_its_former_codec_before_the_transfer_fails() {
    for accepts in [true, false] {
        let mut w = guessing();
        let call = set_up(&mut w, "", "");
        w.a_sends(&call.ok, "INVITE", 102, &sdp(&SDP_A.replace("sendrecv", "sendonly")));
        let held = w.expect(Who::B, "INVITE");
        w.answer(Who::B, &held, 200, "", &sdp(&format!("{SDP_B}a=recvonly\n")));
        w.expect(Who::A, "200");
        w.a_sends(&call.ok, "ACK", 102, "");
        w.expect(Who::B, "ACK");
        let again = target_answers(&mut w, &call, 103, &pcmu(SDP_B));
        w.answer(Who::B, &again, 488, "", "");
        w.expect(Who::B, "ACK");
        let last = w.expect(Who::B, "INVITE");
        let offer = String::from_utf8_lossy(last.body()).into_owned();
        assert!(offer.contains("RTP/AVP 8 101") && !offer.contains("sendonly"), "{offer}");
        w.nothing(Who::A);
        match accepts {
            true => w.answer(Who::B, &last, 200, "", &sdp(SDP_B)),
            false => w.answer(Who::B, &last, 488, "", ""),
        }
        let notify = w.expect(Who::A, "NOTIFY");
        assert!(notify.body().starts_with(if accepts { b"SIP/2.0 200" } else { b"SIP/2.0 488" }));
        let byes = w.all(Who::B).iter().filter(|m| m.cseq().unwrap().method == "BYE").count();
        assert_eq!(byes, if accepts { 0 } else { 2 }, "{}", w.ladder);
    }
}

#[test]
fn a_transferee_that_never_stops_saying_491_fails_the_transfer() {
    let mut w = world();
    let call = set_up(&mut w, "", "");
    let mut next = target_answers(&mut w, &call, 102, SDP_B);
    while next.cseq().unwrap().method == "INVITE" {
        w.answer(Who::B, &next, 491, "", "");
        w.expect(Who::B, "ACK");
        w.until(Who::B);
        next = w.got(Who::B);
    }
    released(&mut w, "408 Request Timeout");
    w.assert_clean();
}

#[test]
fn the_target_gets_the_context_of_the_refer_and_the_number_of_the_transferor() {
    for (privacy, diversion) in [("", true), ("Privacy: id\n", false)] {
        let mut settings = Settings::new();
        settings.pbx.transfers = Transfers::CarryOut;
        settings.pbx.headers.accept = vec!["X-*".into()];
        settings.one.headers.pass = vec!["X-Case".into(), "X-Summary".into()];
        settings.one.trusted = true;
        let mut w = settings.begin();
        let call = set_up(&mut w, privacy, "");
        let rest =
            "Refer-To: <sip:+4940777@10.0.0.9?X-Case=7>\nX-Case: 6\nX-Summary: refund\nX-Own: 1\n";
        let invite = refer(&mut w, &call, rest);
        let context = ["X-Case", "X-Summary", "X-Own"].map(|name| invite.other(name));
        assert_eq!(context, [Some("7"), Some("refund"), None]);
        let wanted = "<sip:+4989555@203.0.113.9>;reason=unknown;counter=1";
        assert_eq!(invite.header(HeaderName::Diversion), diversion.then_some(wanted));
    }
}

#[test]
fn an_anonymous_party_stays_anonymous_for_the_target() {
    let mut settings = Settings::new();
    settings.one.transfers = Transfers::CarryOut;
    settings.pbx.trusted = true;
    let mut w = settings.begin();
    let call = set_up(&mut w, "Privacy: id\n", "");
    w.b_sends(&call.invite, "bobtag", "REFER", 7, "Refer-To: <sip:+4930555@203.0.113.9>\n");
    w.expect(Who::B, "202");
    let invite = w.expect(Who::A, "INVITE");
    // The target is trusted, so it gets the number in P-Asserted-Identity, and nowhere else (RFC 3325 §7).
    assert_eq!(invite.header(HeaderName::Privacy), Some("id"));
    let text = String::from_utf8_lossy(invite.as_bytes()).into_owned();
    let with_number: Vec<&str> = text.lines().filter(|line| line.contains("+4989555")).collect();
    assert!(matches!(with_number[..], [line] if line.starts_with("P-Asserted-Identity")), "{text}");
    assert_eq!(invite.from().unwrap().uri_str, "sip:anonymous@anonymous.invalid");
}

#[test]
fn a_target_without_a_number_is_at_the_trunk_that_names_it() {
    let mut settings = Settings::new();
    settings.pbx.transfers = Transfers::CarryOut;
    let mut w = settings.begin();
    let call = set_up(&mut w, "", "");
    let rest = "Refer-To: <sip:10.0.0.1:5060;transport=udp;x-m=8:orgid:1-2;x-t=3>
Referred-By: <sip:10.0.0.1;x-m=8:orgid:4;x-ti=5>\n";
    w.a_sends(&call.ok, "REFER", 102, rest);
    w.expect(Who::A, "202");
    w.expect(Who::A, "NOTIFY");
    let invite = w.expect(Who::A, "INVITE sip:10.0.0.1:5060;x-m=8:orgid:1-2;x-t=3 ");
    assert_eq!(invite.header(HeaderName::ReferredBy), Some("<sip:10.0.0.1;x-m=8:orgid:4;x-ti=5>"));
    w.nothing(Who::B);
}

#[test]
fn an_encrypted_leg_keeps_its_srtp_keys_in_the_new_call() {
    const KEYS: [&str; 2] =
        ["d0RmdmcmVCspeEc3QGZiNWpVLFJhQX1cfHAwJSoj", "WVNfX19zZW1jdGwgKCkgewkyMjA7fQp9CnVubGVz"];
    let sdes = |key: &str| {
        let crypto = format!("a=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:{key}\n");
        sdp(&format!("{}{crypto}", SDP_B.replace("RTP/AVP", "RTP/SAVP")))
    };
    let key_line = |message: &Message| {
        let body = String::from_utf8_lossy(message.body()).into_owned();
        body.lines().find(|l| l.contains("HMAC_SHA1_80")).unwrap().to_owned()
    };
    let mut settings = Settings::new();
    settings.pbx.transfers = Transfers::CarryOut;
    settings.one.media_security = Some(crate::routing::MediaSecurity::Sdes);
    let mut w = settings.begin();
    let invite = w.a_calls(&sdp(SDP_A));
    let ours = key_line(&invite);
    w.answer(Who::B, &invite, 200, "bobtag", &sdes(KEYS[0]));
    let ok = w.a_confirms();
    let call = UpCall { invite, ok };
    let target = refer(&mut w, &call, TARGET);
    assert_ne!(key_line(&target), ours, "the target gets a key of its own");
    w.answer(Who::B, &target, 200, "caroltag", &sdes(KEYS[1]));
    w.expect(Who::B, "ACK");
    let again = w.expect(Who::B, "INVITE");
    assert_eq!(key_line(&again), ours);
    for (side, key) in [(Side::A, KEYS[0]), (Side::B, KEYS[1])] {
        let media_types::Keys::Sdes(keys) = w.anchor.side(0, side).protection.keys else {
            panic!("no keys")
        };
        assert_eq!(data_encoding::BASE64.encode(keys.theirs.expose()), key, "{side:?}");
    }
}

#[test]
fn a_refer_that_overtakes_the_answer_to_a_hold_is_carried_out() {
    let mut w = world();
    let call = set_up(&mut w, "", "");
    let hold =
        SDP_A.replace("a=sendrecv\n", "").replace("2353687637", "2353687638") + "a=sendonly\n";
    w.a_sends(&call.ok, "INVITE", 102, &sdp(&hold));
    let held = w.expect(Who::B, "INVITE");
    w.a_sends(&call.ok, "REFER", 103, TARGET);
    w.expect(Who::A, "202");
    let notify = w.expect(Who::A, "NOTIFY");
    w.answer(Who::A, &notify, 200, "", "");
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 200, "caroltag", &sdp(SDP_B));
    w.nothing(Who::B);

    w.answer(Who::B, &held, 200, "", &sdp(&format!("{SDP_B}a=recvonly\n")));
    w.expect(Who::A, "200");
    w.a_sends(&call.ok, "ACK", 102, "");
    assert_eq!(w.expect(Who::B, "ACK").to_tag(), Some("bobtag"));
    assert_eq!(w.expect(Who::B, "ACK").to_tag(), Some("caroltag"));
    let again = reconnected(&mut w, &call);
    assert!(!String::from_utf8_lossy(again.body()).contains("only"), "the hold is over");
    assert_eq!(w.expect(Who::A, "NOTIFY").body(), b"SIP/2.0 200 OK\r\n");
}
