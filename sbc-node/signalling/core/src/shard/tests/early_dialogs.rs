//! Requests inside early dialogs: each gets its answer, before, during and after the 2xx.

use proptest::prelude::*;

use super::basic::*;
use super::session::hang_up;
use super::world::*;
use crate::contract::{Command, EndedBy, Input};
use crate::media::Side;
use crate::sip::{HeaderName, Message};

const REL: &str = "Supported: 100rel\nAllow: INVITE, ACK, BYE, CANCEL, PRACK, UPDATE, INFO\n";
const RELIABLE: &str =
    "Allow: INVITE, ACK, BYE, CANCEL, PRACK, UPDATE, INFO\nRequire: 100rel\nRSeq: 7\n";

fn begin(w: &mut World, rest: &str) -> Message {
    w.a_calls(&format!("{rest}{}", sdp(SDP_A)))
}

fn cancel_of(invite: &str) -> String {
    let lines = invite.lines().take_while(|l| !l.starts_with("Contact"));
    lines.map(|l| l.replace("INVITE", "CANCEL") + "\n").collect()
}

/// B answers in a reliable 183, which A acknowledges.
fn early_session(w: &mut World) -> (Message, Message) {
    let invite = begin(w, REL);
    w.answer(Who::B, &invite, 183, "bobtag", &format!("{RELIABLE}{}", sdp(SDP_B)));
    let early = w.expect(Who::A, "183");
    w.a_sends(&early, "PRACK", 102, "RAck: 1 101 INVITE\n");
    let prack = w.expect(Who::B, "PRACK");
    w.answer(Who::B, &prack, 200, "", "");
    w.expect(Who::A, "200");
    (invite, early)
}

fn answer_and_end(w: &mut World, invite: Message) -> Message {
    w.answer(Who::B, &invite, 200, "bobtag", "");
    let ok = w.a_confirms();
    hang_up(w, &UpCall { invite, ok: ok.clone() });
    ok
}

#[test]
fn rfc3311_the_callee_moves_its_media_before_it_answers() {
    let mut w = World::new();
    let (invite, early) = early_session(&mut w);
    let moved = SDP_B.replace("bob 1 1", "bob 1 2").replace("50000", "52000");
    w.b_sends(&invite, "bobtag", "UPDATE", 1, &sdp(&moved));
    let update = w.expect(Who::A, "UPDATE");
    assert_eq!(update.from_tag(), early.to_tag().unwrap(), "the early dialog that A knows");
    w.answer(Who::A, &update, 200, "", &sdp(SDP_A));
    assert!(w.expect(Who::B, "200").body().starts_with(b"v=0"));
    let port = |w: &World| w.anchor.side(0, Side::B).remote.unwrap().rtp.unwrap().port();
    assert_eq!(port(&w), 52000);
    // The 2xx repeats the first answer, as many phones do. That answer is outdated.
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    let ok = w.expect(Who::A, "200");
    assert_eq!((port(&w), ok.body().len()), (52000, 0));
    a_acks(&mut w, &ok);
    w.expect(Who::B, "ACK");
    hang_up(&mut w, &UpCall { invite, ok });
}

#[test]
fn the_answer_to_an_update_of_a_target_that_has_failed_leaves_the_next_target_ringing() {
    let mut w = World::new();
    let (invite, _) = early_session(&mut w);
    let moved = SDP_B.replace("bob 1 1", "bob 1 2").replace("50000", "52000");
    w.b_sends(&invite, "bobtag", "UPDATE", 1, &sdp(&moved));
    let update = w.expect(Who::A, "UPDATE");
    w.answer(Who::B, &invite, 503, "bobtag", "");
    w.expect(Who::B, "ACK");
    let second = w.expect(Who::C, "INVITE");
    w.answer(Who::A, &update, 200, "", &sdp(SDP_A));
    w.expect(Who::B, "481");
    w.nothing(Who::A);
    w.answer(Who::C, &second, 180, "caroltag", "");
    w.expect(Who::A, "180");
    w.answer(Who::C, &second, 486, "caroltag", "");
    w.expect(Who::A, "486");
    w.assert_clean();
}

/// The caller does not support UPDATE. It need not know where the callee receives media.
#[test]
fn the_callee_moves_its_media_although_the_caller_has_no_update() {
    let mut w = World::new();
    let invite = begin(&mut w, "Allow: INVITE, ACK, BYE, CANCEL\n");
    w.answer(Who::B, &invite, 183, "bobtag", &sdp(SDP_B));
    let early = w.expect(Who::A, "183");
    let update = |w: &mut World, seq, body: &str| {
        w.b_sends(&invite, "bobtag", "UPDATE", seq, &sdp(body));
        w.nothing(Who::A);
        w.got(Who::B)
    };
    let moved = SDP_B.replace("bob 1 1", "bob 1 2").replace("50000", "52000");
    let answer = update(&mut w, 1, &moved);
    assert_eq!(answer.status(), Some(200));
    let port = |sdp: &[u8]| {
        let text = String::from_utf8_lossy(sdp).into_owned();
        text.split("m=audio ").nth(1).unwrap().split(' ').next().unwrap().to_owned()
    };
    assert_eq!(port(answer.body()), port(invite.body()), "where we receive is as before");
    let remote = |w: &World| w.anchor.side(0, Side::B).remote.unwrap().rtp.unwrap().port();
    assert_eq!(remote(&w), 52000);
    // We cannot agree to another codec or stream without the caller.
    let other = moved.replace("8 101", "9 101").replace("8 PCMA", "9 G722");
    assert_eq!(update(&mut w, 2, &other).status(), Some(488));
    assert_eq!(update(&mut w, 3, &format!("{moved}m=video 5 RTP/AVP 96\n")).status(), Some(488));
    assert_eq!(remote(&w), 52000);
    let ok = answer_and_end(&mut w, invite.clone());
    assert_eq!(port(ok.body()), port(early.body()));
}

#[test]
fn rfc3311_5_2_an_update_before_the_first_answer_waits() {
    let mut w = World::new();
    let invite = begin(&mut w, REL);
    w.answer(Who::B, &invite, 180, "bobtag", "Allow: UPDATE\n");
    let ringing = w.expect(Who::A, "180");
    w.b_sends(&invite, "bobtag", "UPDATE", 1, &sdp(SDP_B));
    w.expect(Who::B, "491");
    w.a_sends(&ringing, "UPDATE", 102, &sdp(SDP_A));
    assert!(w.expect(Who::A, "500").has(HeaderName::RetryAfter));
}

#[test]
fn an_update_without_sdp_is_answered_before_the_2xx() {
    let mut w = World::new();
    let invite = begin(&mut w, "");
    w.answer(Who::B, &invite, 180, "bobtag", "");
    let ringing = w.expect(Who::A, "180");
    w.b_sends(&invite, "bobtag", "UPDATE", 1, "");
    w.expect(Who::B, "200");
    w.a_sends(&ringing, "UPDATE", 102, "");
    w.expect(Who::A, "200");
}

#[test]
fn info_crosses_both_ways_before_the_2xx() {
    let mut w = World::new();
    let (invite, early) = early_session(&mut w);
    let dtmf = "Content-Type: application/dtmf-relay\n\nSignal=5\n";
    w.b_sends(&invite, "bobtag", "INFO", 1, dtmf);
    let info = w.expect(Who::A, "INFO");
    assert_eq!((info.body(), info.from_tag()), (&b"Signal=5\r\n"[..], early.to_tag().unwrap()));
    w.answer(Who::A, &info, 200, "", "");
    w.expect(Who::B, "200");
    w.a_sends(&early, "INFO", 103, dtmf);
    let info = w.expect(Who::B, "INFO");
    assert_eq!(info.to_tag(), Some("bobtag"));
    w.answer(Who::B, &info, 200, "", "");
    w.expect(Who::A, "200");
    answer_and_end(&mut w, invite);
}

/// Each early dialog of A counts its requests from the INVITE's CSeq (RFC 3261 §12.1.2).
#[test]
fn rfc3261_12_2_2_each_fork_has_its_own_cseq() {
    let mut w = World::new();
    let invite = begin(&mut w, REL);
    let mut rings = Vec::new();
    for tag in ["one", "two"] {
        w.answer(Who::B, &invite, 180, tag, RELIABLE);
        let ring = w.expect(Who::A, "180");
        let rack = format!("RAck: {} 101 INVITE\n", ring.header(HeaderName::RSeq).unwrap());
        w.a_sends(&ring, "PRACK", 102, &rack);
        let prack = w.expect(Who::B, "PRACK");
        assert_eq!(prack.to_tag(), Some(tag));
        w.answer(Who::B, &prack, 200, "", "");
        w.expect(Who::A, "200");
        rings.push(ring);
    }
    for (seq, ring, tag) in [(103, 0, "one"), (104, 0, "one"), (103, 1, "two")] {
        w.a_sends(&rings[ring], "INFO", seq, "");
        let info = w.expect(Who::B, "INFO");
        assert_eq!(info.to_tag(), Some(tag));
        w.answer(Who::B, &info, 200, "", "");
        w.expect(Who::A, "200");
    }
}

#[test]
fn rfc3262_3_a_prack_that_crosses_the_2xx_gets_200() {
    for hold in [false, true] {
        let mut w = World::new();
        let invite = begin(&mut w, REL);
        w.hold_stores = hold;
        w.answer(Who::B, &invite, 180, "bobtag", RELIABLE);
        let ringing = w.expect(Who::A, "180");
        w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
        let prack = a_request(&mut w, &ringing, "PRACK", 102, "RAck: 1 101 INVITE\n");
        let ok = match hold {
            false => w.expect(Who::A, "200"),
            true => ringing,
        };
        w.says(Who::A, &prack);
        assert_eq!(w.expect(Who::A, "200").cseq().unwrap().method, "PRACK");
        let prack = w.expect(Who::B, "PRACK");
        assert_eq!(prack.header(HeaderName::RAck), Some("7 1 INVITE"));
        w.answer(Who::B, &prack, 481, "", "");
        // A repeated PRACK matches nothing.
        w.a_sends(&ok, "PRACK", 103, "RAck: 1 101 INVITE\n");
        w.expect(Who::A, "481");
        let ok = match w.held.pop_front() {
            Some(id) => {
                w.input(Input::Stored { id, replicated: true });
                w.expect(Who::A, "200")
            }
            None => ok,
        };
        a_acks(&mut w, &ok);
        w.expect(Who::B, "ACK");
        w.ms(40_000);
        w.nothing(Who::A);
        w.hold_stores = false;
        hang_up(&mut w, &UpCall { invite, ok });
    }
}

/// The node that sent the 180 and the 200 died before the PRACK came.
#[test]
fn rfc3262_3_a_prack_that_crosses_the_2xx_and_a_takeover_gets_200() {
    let mut w = World::new();
    let invite = begin(&mut w, REL);
    w.answer(Who::B, &invite, 180, "bobtag", RELIABLE);
    let ringing = w.expect(Who::A, "180");
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    let record = Box::new(w.records.last().unwrap().clone());
    let mut w = Settings { seed: 2, ..Settings::new() }.begin();
    w.input(Input::Adopt { record, mode: crate::contract::AdoptMode::Address });
    let ok = w.expect(Who::A, "200");
    w.a_sends(&ringing, "PRACK", 102, "RAck: 1 101 INVITE\n");
    assert_eq!(w.expect(Who::A, "200").cseq().unwrap().method, "PRACK");
    a_acks(&mut w, &ok);
    w.ms(40_000);
    w.nothing(Who::A);
    w.forget(Who::B);
    hang_up(&mut w, &UpCall { invite, ok });
}

#[test]
fn the_offer_of_a_late_prack_is_refused_while_that_of_a_reinvite_is_open() {
    let mut w = World::new();
    let invite = begin(&mut w, REL);
    w.answer(Who::B, &invite, 180, "bobtag", RELIABLE);
    let ringing = w.expect(Who::A, "180");
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    w.a_confirms();
    let moved = sdp(&SDP_B.replace("50000", "52000"));
    w.b_sends(&invite, "bobtag", "INVITE", 1, &moved);
    let reinvite = w.expect(Who::A, "INVITE");
    let rest = format!("RAck: 1 101 INVITE\n{}", sdp(SDP_A));
    w.a_sends(&ringing, "PRACK", 102, &rest);
    w.expect(Who::A, "491");
    assert!(w.expect(Who::B, "PRACK").body().is_empty());
    w.answer(Who::A, &reinvite, 200, "", &sdp(SDP_A));
    assert!(w.expect(Who::B, "200").body().starts_with(b"v=0"));
    assert_eq!(w.anchor.side(0, Side::B).remote.unwrap().rtp.unwrap().port(), 52_000);
}

/// The 18x came from a fork or target that has lost before the PRACK.
#[test]
fn rfc3262_3_a_prack_of_a_fork_that_lost_gets_200() {
    let mut w = World::new();
    let invite = begin(&mut w, REL);
    w.answer(Who::B, &invite, 180, "first", "");
    w.expect(Who::A, "180");
    w.answer(Who::B, &invite, 180, "loser", RELIABLE);
    let ringing = w.expect(Who::A, "180");
    w.answer(Who::B, &invite, 200, "first", &sdp(SDP_B));
    let ok = w.expect(Who::A, "200");
    assert_ne!(ok.to_tag(), ringing.to_tag());
    w.a_sends(&ringing, "PRACK", 102, "RAck: 1 101 INVITE\n");
    w.expect(Who::A, "200");
    w.nothing(Who::B);
    // A BYE in that early dialog does not end the call.
    w.a_sends(&ringing, "BYE", 103, "");
    w.expect(Who::A, "200");
    a_acks(&mut w, &ok);
    w.expect(Who::B, "ACK");
    hang_up(&mut w, &UpCall { invite, ok });

    let mut w = World::new();
    let invite = begin(&mut w, REL);
    w.answer(Who::B, &invite, 180, "down", RELIABLE);
    let ringing = w.expect(Who::A, "180");
    w.answer(Who::B, &invite, 503, "down", "");
    let second = w.expect(Who::C, "INVITE");
    w.a_sends(&ringing, "PRACK", 102, "RAck: 1 101 INVITE\n");
    w.expect(Who::A, "200");
    w.answer(Who::C, &second, 180, "caroltag", "");
    w.expect(Who::A, "180");
    w.ms(40_000);
    w.answer(Who::C, &second, 486, "caroltag", "");
    w.expect(Who::A, "486");
    w.assert_clean();
}

#[test]
fn rfc3261_13_2_1_an_answer_that_was_not_reliable_is_in_the_2xx() {
    for caller in ["", REL] {
        let mut w = World::new();
        let invite = begin(&mut w, caller);
        w.answer(Who::B, &invite, 183, "bobtag", &sdp(SDP_B));
        let early = w.expect(Who::A, "183");
        let ok = answer_and_end(&mut w, invite);
        assert_eq!(ok.body(), early.body());
    }
    // The 183 has another tag than the 2xx, as with some gateways.
    let mut w = World::new();
    let invite = begin(&mut w, "");
    w.answer(Who::B, &invite, 183, "gateway", &sdp(SDP_B));
    let early = w.expect(Who::A, "183");
    let ok = answer_and_end(&mut w, invite);
    assert_ne!(ok.to_tag(), early.to_tag());
    let media =
        |m: &Message| String::from_utf8_lossy(m.body()).split("m=").nth(1).map(str::to_owned);
    assert_eq!(media(&ok), media(&early));
    // The 183 is reliable on both sides and not acknowledged yet.
    let mut w = World::new();
    let invite = begin(&mut w, REL);
    w.answer(Who::B, &invite, 183, "bobtag", &format!("{RELIABLE}{}", sdp(SDP_B)));
    let early = w.expect(Who::A, "183");
    w.answer(Who::B, &invite, 200, "bobtag", "");
    assert_eq!(w.expect(Who::A, "200").body(), early.body());
}

/// An INVITE without an offer. The 183 has the offer, and its PRACK the answer.
#[test]
fn rfc3262_5_a_late_offer_is_settled_before_the_2xx() {
    let mut w = World::new();
    let invite = w.a_calls(REL);
    w.answer(Who::B, &invite, 183, "bobtag", &format!("{RELIABLE}{}", sdp(SDP_B)));
    let early = w.expect(Who::A, "183");
    let rack = format!("RAck: 1 101 INVITE\n{}", sdp(SDP_A));
    w.a_sends(&early, "PRACK", 102, &rack);
    let prack = w.expect(Who::B, "PRACK");
    assert!(prack.body().starts_with(b"v=0"));
    w.answer(Who::B, &prack, 200, "", "");
    w.expect(Who::A, "200");
    let ok = answer_and_end(&mut w, invite);
    assert!(ok.body().is_empty());
    assert_eq!(w.cdrs[0].ended_by, EndedBy::Caller);
}

#[test]
fn rfc3261_9_2_the_200_of_a_cancel_has_the_tag_of_the_487() {
    // Only a 100, then one phone, then two forks, of which the second has its own tag.
    for ringing in [&[][..], &["one"], &["one", "two"]] {
        for together in [false, true] {
            let mut w = World::new();
            let text = invite_text(&mut w, &sdp(SDP_A));
            if together && ringing.is_empty() {
                w.together(&[(Who::A, &text), (Who::A, &cancel_of(&text))]);
            } else {
                w.says(Who::A, &text);
                let invite = w.expect(Who::B, "INVITE");
                for tag in ringing {
                    w.answer(Who::B, &invite, 180, tag, "");
                    w.expect(Who::A, "180");
                }
                w.says(Who::A, &cancel_of(&text));
            }
            let (ok, ended) = (w.expect(Who::A, "200"), w.expect(Who::A, "487"));
            assert_eq!(ok.cseq().unwrap().method, "CANCEL");
            assert!(ended.to_tag().is_some());
            assert_eq!(ok.to_tag(), ended.to_tag(), "{ringing:?}");
        }
    }
}

#[test]
fn a_callee_that_hangs_up_before_it_answers_leaves_nobody_ringing() {
    let mut w = World::new();
    let invite = begin(&mut w, "");
    w.answer(Who::B, &invite, 180, "bobtag", "");
    w.expect(Who::A, "180");
    w.b_sends(&invite, "bobtag", "BYE", 1, "Reason: Q.850;cause=17\n");
    w.expect(Who::B, "200");
    let ended = w.expect(Who::A, "480");
    assert_eq!(ended.header(HeaderName::Reason), Some("Q.850;cause=17"));
    w.nothing(Who::C);
    let cancel = w.expect(Who::B, "CANCEL");
    w.answer(Who::B, &cancel, 481, "bobtag", "");
    w.ms(1000);
    assert_eq!((w.cdrs[0].status, w.cdrs[0].ended_by), (480, EndedBy::Callee));
    w.assert_clean();
}

/// A BYE ends only its own early dialog, whichever side sends it (RFC 3261 §15).
#[test]
fn a_bye_in_one_of_two_early_dialogs_leaves_the_other() {
    let mut w = World::new();
    let invite = begin(&mut w, "");
    let ring = |w: &mut World, tag| {
        w.answer(Who::B, &invite, 180, tag, "");
        w.expect(Who::A, "180")
    };
    let (_one, two) = (ring(&mut w, "one"), ring(&mut w, "two"));
    w.b_sends(&invite, "one", "BYE", 1, "");
    w.expect(Who::B, "200");
    w.nothing(Who::A);
    let three = ring(&mut w, "three");
    assert_ne!(three.to_tag(), two.to_tag());
    w.a_sends(&two, "BYE", 102, "");
    w.expect(Who::A, "200");
    let bye = w.expect(Who::B, "BYE");
    assert_eq!(bye.to_tag(), Some("two"));
    w.answer(Who::B, &bye, 200, "", "");
    w.answer(Who::B, &invite, 200, "three", &sdp(SDP_B));
    let ok = w.expect(Who::A, "200");
    assert_eq!(ok.to_tag(), three.to_tag());
    a_acks(&mut w, &ok);
    w.expect(Who::B, "ACK");
    hang_up(&mut w, &UpCall { invite, ok });
}

#[test]
fn an_early_dialog_that_the_caller_has_ended_does_not_ring_again() {
    let mut w = World::new();
    let invite = begin(&mut w, "");
    let ring = |w: &mut World, tag| {
        w.answer(Who::B, &invite, 180, tag, "");
        w.expect(Who::A, "180")
    };
    let one = ring(&mut w, "one");
    ring(&mut w, "two");
    w.a_sends(&one, "BYE", 102, "");
    w.expect(Who::A, "200");
    let bye = w.expect(Who::B, "BYE");
    w.answer(Who::B, &bye, 200, "", "");
    assert_ne!(ring(&mut w, "three").to_tag(), one.to_tag());
}

/// RFC 3262 §3: the PRACK acknowledges the 183 although its offer is refused.
#[test]
fn a_prack_with_an_offer_that_cannot_cross_still_reaches_the_callee() {
    let mut settings = Settings::new();
    settings.one.codecs.allow = vec!["PCMA".into()];
    let mut w = settings.begin();
    let invite = begin(&mut w, REL);
    w.answer(Who::B, &invite, 183, "bobtag", &format!("{RELIABLE}{}", sdp(SDP_B)));
    let early = w.expect(Who::A, "183");
    let foreign = SDP_A.replace("AVP 8 0 101", "AVP 18").replace(
        "a=rtpmap:8 PCMA/8000
",
        "",
    );
    let foreign = foreign.replace(
        "a=rtpmap:101 telephone-event/8000
",
        "",
    );
    let rack = "RAck: 1 101 INVITE
";
    w.a_sends(&early, "PRACK", 102, &format!("{rack}{}", sdp(&foreign)));
    w.expect(Who::A, "488");
    let prack = w.expect(Who::B, "PRACK");
    assert!(prack.body().is_empty());
    w.answer(Who::B, &prack, 200, "", "");
    w.a_sends(&early, "PRACK", 103, rack);
    w.expect(Who::A, "200");
    w.nothing(Who::B);
    answer_and_end(&mut w, invite);
}

/// The callee answers in a reliable 183, and its 2xx has no SDP.
#[test]
fn a_caller_without_100rel_gets_the_answer_also_without_the_relay() {
    for relayed in [true, false] {
        let mut settings = Settings::new();
        settings.calls.anchor_media = relayed;
        let mut w = settings.begin();
        let invite = begin(&mut w, "");
        w.answer(Who::B, &invite, 183, "bobtag", &format!("{RELIABLE}{}", sdp(SDP_B)));
        let prack = w.expect(Who::B, "PRACK");
        w.answer(Who::B, &prack, 200, "", "");
        let early = w.expect(Who::A, "183");
        let ok = answer_and_end(&mut w, invite);
        assert_eq!(ok.body(), early.body());
        assert!(!ok.body().is_empty());
    }
}

/// The next step of one of the peers.
#[derive(Clone, Copy, Debug)]
enum Step {
    Ask {
        from_a: bool,
        fork: u8,
        method: u8,
        described: bool,
    },
    Respond {
        fork: u8,
        status: u8,
        reliable: bool,
        described: bool,
    },
    /// Sends a final response to the last request that a peer received.
    Answer {
        by_a: bool,
        status: u8,
    },
    Wait(u16),
}

const METHODS: [&str; 10] = [
    "UPDATE", "INFO", "PRACK", "MESSAGE", "NOTIFY", "OPTIONS", "INVITE", "REFER", "BYE", "PUBLISH",
];
const STATUSES: [u16; 6] = [200, 200, 481, 488, 503, 100];

fn step() -> impl Strategy<Value = Step> {
    let ask = (any::<bool>(), 0..3u8, 0..10u8, any::<bool>());
    let respond = (0..3u8, 0..8u8, any::<bool>(), any::<bool>());
    prop_oneof![
        5 => ask.prop_map(|(from_a, fork, method, described)| {
            // BYE is rarer, because little can happen after it.
            let method = if method == 8 && fork > 0 { 0 } else { method };
            Step::Ask { from_a, fork, method, described }
        }),
        3 => respond.prop_map(|(fork, status, reliable, described)| {
            Step::Respond { fork, status, reliable, described }
        }),
        4 => (any::<bool>(), 0..6u8).prop_map(|(by_a, status)| Step::Answer { by_a, status }),
        1 => (0..20_000u16).prop_map(Step::Wait),
    ]
}

/// Two peers that send any request at any time.
struct Chaos {
    w: World,
    invite: Message,
    /// The last response to A in each early dialog.
    rings: Vec<Message>,
    a_seq: u32,
    b_seq: u32,
    /// Requests that a peer received and has not answered.
    got: [Vec<Message>; 2],
    /// Branches of the requests that each side sent, and of the final responses that it received.
    asked: [Vec<String>; 2],
    answered: [Vec<String>; 2],
    rseq: u32,
    over: bool,
}

impl Chaos {
    fn hear(&mut self) {
        for (slot, who) in [Who::A, Who::B].into_iter().enumerate() {
            for message in self.w.all(who) {
                match message.status() {
                    None if message.method().unwrap().as_str() == "ACK" => {}
                    None => self.got[slot].push(message),
                    Some(status) => {
                        let invite = message.cseq().unwrap().method == "INVITE";
                        if status >= 200 {
                            self.answered[slot].push(message.branch().to_owned());
                        }
                        if who == Who::A && invite && status < 300 && status > 100 {
                            if status >= 200 {
                                let seq = message.cseq().unwrap().number;
                                let ack = a_request(&mut self.w, &message, "ACK", seq, "");
                                self.w.says(Who::A, &ack);
                            }
                            self.rings.push(message);
                        }
                    }
                }
            }
        }
    }

    fn ask(&mut self, from_a: bool, fork: u8, method: &str, described: bool) {
        let ring = self.rings.iter().rev().nth(fork.into()).cloned();
        let body = if described { sdp(SDP_A) } else { String::new() };
        let text = match (from_a, ring) {
            (true, None) => return,
            (true, Some(ring)) => {
                self.a_seq += 1;
                let rseq = ring.header(HeaderName::RSeq).unwrap_or("1");
                let rack = format!("RAck: {rseq} 101 INVITE\nRefer-To: <sip:x@y>\n{body}");
                a_request(&mut self.w, &ring, method, self.a_seq, &rack)
            }
            (false, _) => {
                self.b_seq += 1;
                let (tag, rack) = (format!("t{fork}"), "RAck: 1 1 INVITE\nRefer-To: <sip:x@y>\n");
                let rest = format!("{rack}{body}");
                b_request(&mut self.w, &self.invite, &tag, method, self.b_seq, &rest)
            }
        };
        let branch = text.split("branch=").nth(1).unwrap().split(';').next().unwrap().to_owned();
        self.asked[usize::from(!from_a)].push(branch);
        self.w.says(if from_a { Who::A } else { Who::B }, &text);
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Ask { from_a, fork, method, described } => {
                self.ask(from_a, fork, METHODS[usize::from(method)], described);
            }
            Step::Respond { fork, status, reliable, described } if !self.over => {
                let status = [180, 183, 183, 180, 183, 200, 180, 486][usize::from(status)];
                self.over = status >= 200;
                let mut rest = String::from("Allow: UPDATE, INFO, PRACK\n");
                if reliable && status < 200 {
                    self.rseq += 1;
                    rest.push_str(&format!("Require: 100rel\nRSeq: {}\n", self.rseq));
                }
                if described && status < 300 {
                    rest.push_str(&sdp(SDP_B));
                }
                let invite = self.invite.clone();
                self.w.answer(Who::B, &invite, status, &format!("t{fork}"), &rest);
            }
            Step::Answer { by_a, status } => {
                let slot = usize::from(!by_a);
                if let Some(request) = self.got[slot].pop() {
                    let who = if by_a { Who::A } else { Who::B };
                    let status = STATUSES[usize::from(status)];
                    self.w.answer(who, &request, status, "x", "");
                    if status < 200 {
                        self.got[slot].push(request);
                    }
                }
            }
            Step::Respond { .. } => {}
            Step::Wait(ms) => self.w.ms(ms.into()),
        }
        self.hear();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    /// Holds in every phase, fork, method and side, whether or not the far end answers.
    #[test]
    fn every_request_inside_a_dialog_gets_one_final_response(
        steps in prop::collection::vec(step(), 1..40),
    ) {
        let mut w = World::new();
        let invite = begin(&mut w, REL);
        let lists = || [Vec::new(), Vec::new()];
        let mut chaos = Chaos {
            w, invite, rings: Vec::new(), a_seq: 101, b_seq: 0,
            got: [Vec::new(), Vec::new()], asked: lists(), answered: lists(), rseq: 6, over: false,
        };
        for step in steps {
            chaos.step(step);
        }
        // Every request has its answer within the time that its sender waits.
        chaos.w.ms(240_000);
        chaos.hear();
        for (asked, answered) in chaos.asked.iter().zip(&chaos.answered) {
            for branch in asked {
                let count = answered.iter().filter(|b| *b == branch).count();
                prop_assert!(count >= 1, "{branch} has {count} final responses\n{}", chaos.w.ladder);
            }
        }
        chaos.w.input(Input::Command(Command::HangupAll));
        chaos.w.assert_clean();
    }
}

#[test]
fn rfc3262_5_a_caller_without_an_offer_gets_no_reliable_response_without_one() {
    for of_caller in ["Require: 100rel\n", "Supported: 100rel\n"] {
        for of_callee in ["", "Require: 100rel\nRSeq: 1\n"] {
            let mut w = World::new();
            let invite = w.a_calls(of_caller);
            w.answer(Who::B, &invite, 180, "bobtag", of_callee);
            if !of_callee.is_empty() {
                w.expect(Who::B, "PRACK");
            }
            if of_caller.starts_with("Supported") {
                assert!(!w.expect(Who::A, "180").has(HeaderName::RSeq));
            }
            w.nothing(Who::A);
            w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
            assert!(!w.expect(Who::A, "200").body().is_empty());
        }
    }
}
