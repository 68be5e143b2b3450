//! Calls that pass through us more than once, or that a proxy in front of us has forked. Several
//! calls may then share Call-ID, From tag and CSeq.

use super::basic::*;
use super::world::*;
use crate::contract::{AdoptMode, Input};
use crate::sip::{HeaderName, Message};

/// A's INVITE as a proxy forks it to one of several users behind us.
fn forked(w: &mut World, user: &str, rest: &str) -> String {
    let text = invite_text(w, &format!("{rest}{}", sdp(SDP_A)));
    text.replacen("INVITE sip:+4930123@", &format!("INVITE sip:{user}@"), 1)
}

fn cancel_of(invite: &str) -> String {
    let lines = invite.lines().take_while(|l| !l.starts_with("Contact"));
    lines.map(|l| l.replace("INVITE", "CANCEL") + "\n").collect()
}

/// A message as a proxy forwards it: with its Via, one hop less, and possibly another Request-URI.
fn passed_on(from: Who, message: &Message, branch: &str, uri: Option<&str>) -> String {
    let text = String::from_utf8_lossy(message.as_bytes()).replace("\r\n", "\n");
    let hops = message.max_forwards().unwrap().unwrap();
    let text = text
        .replacen("Via:", &format!("Via: SIP/2.0/UDP {};branch={branch}\nVia:", from.addr()), 1)
        .replacen(&format!("Max-Forwards: {hops}"), &format!("Max-Forwards: {}", hops - 1), 1);
    let text = match uri {
        Some(uri) => text.replacen(message.request_uri_str(), uri, 1),
        None => text,
    };
    text.lines().filter(|l| !l.starts_with("Content-Length")).map(|l| format!("{l}\n")).collect()
}

/// A response on its way back through a proxy, without the proxy's Via.
fn passed_back(message: &Message) -> String {
    let text = String::from_utf8_lossy(message.as_bytes()).replace("\r\n", "\n");
    let mut vias = 0;
    let lines = text.lines().filter(|line| {
        vias += usize::from(line.starts_with("Via:"));
        let own = line.starts_with("Via:") && vias == 1;
        !(own || line.starts_with("Content-Length"))
    });
    lines.map(|line| format!("{line}\n")).collect()
}

#[test]
fn rfc3261_16_6_a_proxy_before_us_rings_two_phones_behind_us() {
    let mut w = World::new();
    let rel = "Supported: 100rel\n";
    let (one, two) = (forked(&mut w, "201", rel), forked(&mut w, "202", rel));
    w.says(Who::A, &one);
    let first = w.expect(Who::B, "INVITE sip:201@");
    w.says(Who::A, &two);
    let second = w.expect(Who::B, "INVITE sip:202@");
    assert_ne!(first.call_id(), second.call_id());
    let reliable = "Require: 100rel\nRSeq: 7\n";
    w.answer(Who::B, &first, 180, "onetag", reliable);
    let ring_one = w.expect(Who::A, "180");
    w.answer(Who::B, &second, 180, "twotag", reliable);
    let ring_two = w.expect(Who::A, "180");
    assert_ne!(ring_one.to_tag(), ring_two.to_tag());
    // PRACKs with the same CSeq reach their phones by the To tag.
    for (ring, tag) in [(&ring_two, "twotag"), (&ring_one, "onetag")] {
        w.a_sends(ring, "PRACK", 102, "RAck: 1 101 INVITE\n");
        let prack = w.expect(Who::B, "PRACK");
        assert_eq!(prack.to_tag(), Some(tag));
        w.answer(Who::B, &prack, 200, "", "");
        w.expect(Who::A, "200");
    }
    // User 202 answers, and the proxy cancels the call to 201.
    w.answer(Who::B, &second, 200, "twotag", &sdp(SDP_B));
    let ok = w.expect(Who::A, "200");
    assert_eq!(ok.to_tag(), ring_two.to_tag());
    w.says(Who::A, &cancel_of(&one));
    w.expect(Who::A, "200");
    let ended = w.expect(Who::A, "487");
    assert_eq!(ended.to_tag(), ring_one.to_tag());
    let cancel = w.expect(Who::B, "CANCEL");
    assert_eq!(cancel.call_id(), first.call_id());
    w.answer(Who::B, &cancel, 200, "onetag", "");
    w.answer(Who::B, &first, 487, "onetag", "");
    w.expect(Who::B, "ACK");
    a_acks(&mut w, &ok);
    assert_eq!(w.expect(Who::B, "ACK").call_id(), second.call_id());
    super::session::hang_up(&mut w, &UpCall { invite: second, ok });
}

#[test]
fn rfc3261_16_7_a_proxy_before_us_tries_voicemail_after_busy() {
    // The proxy's second INVITE may be for the very same address.
    for next in ["voicemail", "201"] {
        let mut w = World::new();
        let text = forked(&mut w, "201", "");
        w.says(Who::A, &text);
        let first = w.expect(Who::B, "INVITE");
        w.answer(Who::B, &first, 486, "busy", "");
        w.expect(Who::B, "ACK");
        w.expect(Who::A, "486");
        let text = forked(&mut w, next, "");
        w.says(Who::A, &text);
        let second = w.expect(Who::B, &format!("INVITE sip:{next}@"));
        w.answer(Who::B, &second, 200, "voice", &sdp(SDP_B));
        let ok = w.a_confirms();
        super::session::hang_up(&mut w, &UpCall { invite: second, ok });
    }
}

/// The call goes from A through us to B, a proxy, and through us to A's side again. B
/// stays in the path.
#[test]
fn rfc3261_16_3_a_spiral_is_a_call_of_its_own() {
    for uri in [None, Some("sip:+4930123@core.example;user=phone")] {
        let mut w = World::new();
        let out = w.a_calls(&sdp(SDP_A));
        let back = passed_on(Who::B, &out, "z9hG4bKcore1", uri).replacen(
            "Max-Forwards",
            "Record-Route: <sip:192.0.2.1;lr>\nMax-Forwards",
            1,
        );
        w.says(Who::B, &back);
        let far = w.expect(Who::A, "INVITE");
        let hops = |m: &Message| m.max_forwards().unwrap().unwrap();
        assert_eq!((hops(&out), hops(&far)), (69, 67), "one less at every pass");
        w.answer(Who::A, &far, 180, "fartag", "");
        let ringing = w.expect(Who::B, "180");
        w.says(Who::B, &passed_back(&ringing));
        w.expect(Who::A, "180");
        w.answer(Who::A, &far, 200, "fartag", &sdp(&SDP_B.replace("192.0.2.55", "10.0.0.88")));
        let ok = w.expect(Who::B, "200");
        w.says(Who::B, &passed_back(&ok));
        let ok = w.expect(Who::A, "200");
        a_acks(&mut w, &ok);
        // For the proxy both dialogs are the same, and both of their tags are ours.
        for method in ["ACK", "BYE"] {
            if method == "BYE" {
                w.a_sends(&ok, "BYE", 102, "");
                w.expect(Who::A, "200");
            }
            let through = w.expect(Who::B, method);
            w.says(Who::B, &passed_on(Who::B, &through, &format!("z9hG4bKcore{method}"), None));
            let there = w.expect(Who::A, method);
            assert_eq!(there.to_tag(), Some("fartag"));
            if method == "BYE" {
                let done = w.expect(Who::B, "200");
                w.says(Who::B, &passed_back(&done));
                w.answer(Who::A, &there, 200, "", "");
            }
        }
        w.assert_clean();
    }
}

/// Both sides send every INVITE back. The loop ends when Max-Forwards is used up.
#[test]
fn rfc3261_8_1_1_6_a_loop_ends_by_max_forwards() {
    let mut w = World::new();
    w.a_invites(&sdp(SDP_A));
    let (mut passes, mut at) = (0, Who::B);
    let refused = loop {
        let invite = w.expect(at, "INVITE");
        passes += 1;
        w.says(at, &passed_on(at, &invite, &format!("z9hG4bKloop{passes}"), None));
        if let Some(refused) = w.next(at) {
            break refused;
        }
        at = if at == Who::B { Who::A } else { Who::B };
    };
    assert_eq!((passes, refused.status()), (35, Some(483)), "each pass takes one, each proxy too");
}

/// Another node takes over two calls with the same Call-ID and From tag. They must not be mixed up.
#[test]
fn calls_that_share_a_call_id_are_carried_on_apart() {
    let mut w = World::new();
    let mut oks = Vec::new();
    for user in ["201", "202"] {
        let text = forked(&mut w, user, "");
        w.says(Who::A, &text);
        let invite = w.expect(Who::B, "INVITE");
        w.answer(Who::B, &invite, 200, user, &sdp(SDP_B));
        let ok = w.a_confirms();
        oks.push((invite, ok));
    }
    let records = std::mem::take(&mut w.records);
    assert_eq!(records[0].a.dialog.call_id, records[1].a.dialog.call_id);
    let mut w = Settings { seed: 2, ..Settings::new() }.begin();
    for record in records {
        w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
    }
    w.forget(Who::A);
    for (invite, ok) in oks.into_iter().rev() {
        w.a_sends(&ok, "BYE", 102, "");
        assert_eq!(w.expect(Who::A, "200").header(HeaderName::To), ok.header(HeaderName::To));
        let bye = w.expect(Who::B, "BYE");
        assert_eq!(bye.call_id(), invite.call_id());
        w.answer(Who::B, &bye, 200, "", "");
    }
    w.assert_clean();
}
