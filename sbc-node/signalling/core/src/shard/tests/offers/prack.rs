//! Offers in a PRACK (RFC 3262 §5).

use crate::media::Side;
use crate::routing::AudioPolicy;
use crate::shard::tests::audio::*;
use crate::shard::tests::session::hang_up;
use crate::shard::tests::world::*;
use crate::sip::{HeaderName, Message};

const RACK: &str = "RAck: 1 101 INVITE\n";

fn port(w: &World, side: Side) -> u16 {
    w.anchor.side(0, side).remote.unwrap().rtp.unwrap().port()
}

/// A PRACK whose offer has another port, and these formats and attributes.
fn moving(formats: &str, attributes: &str) -> String {
    format!("{RACK}{}", audio(Who::A, formats, attributes).replace("40000", "40002"))
}

/// B sends early media, reliably or not. Returns B's INVITE and A's reliable 183.
fn early_media(w: &mut World, is_reliable: bool) -> (Message, Message) {
    let invite = offer(w, &format!("Require: 100rel\n{}", audio(Who::A, "8 0", "")));
    let headers = if is_reliable { "Require: 100rel\nRSeq: 7\n" } else { "" };
    w.answer(Who::B, &invite, 183, "bobtag", &format!("{headers}{}", audio(Who::B, "8 0", "")));
    (invite, w.expect(Who::A, "183"))
}

#[test]
fn rfc6337_2_3_a_refused_offer_changes_nothing_and_the_prack_is_sent_again() {
    let mut w = World::new();
    let (invite, early) = early_media(&mut w, true);
    w.a_sends(&early, "PRACK", 102, &moving("0", ""));
    let prack = w.expect(Who::B, "PRACK");
    w.answer(Who::B, &prack, 488, "", "");
    w.expect(Who::A, "488");
    assert_eq!(port(&w, Side::A), 40_000);

    w.a_sends(&early, "PRACK", 103, RACK);
    w.expect(Who::A, "200");
    let prack = w.expect(Who::B, "PRACK");
    assert_eq!(prack.header(HeaderName::RAck), Some("7 1 INVITE"));
    w.answer(Who::B, &prack, 200, "", "");
    let call = answer(&mut w, invite, "");
    b_offers(&mut w, &call, 1, (&audio(Who::B, "8", ""), &audio(Who::A, "8", "")));
    hang_up(&mut w, &call);
}

#[test]
fn the_2xx_and_its_ack_may_overtake_the_answer() {
    let mut w = World::new();
    let (invite, early) = early_media(&mut w, true);
    w.a_sends(&early, "PRACK", 102, &moving("0", ""));
    let prack = w.expect(Who::B, "PRACK");
    let call = answer(&mut w, invite, &audio(Who::B, "8 0", ""));
    assert_eq!((body(&call.ok), port(&w, Side::A)), (String::new(), 40_000));
    w.answer(Who::B, &prack, 200, "", &audio(Who::B, "0", ""));
    assert_eq!(formats(&w.expect(Who::A, "200")), "0");
    assert_eq!(port(&w, Side::A), 40_002);
}

#[test]
fn the_sbc_answers_if_the_callee_expects_no_prack_or_ignores_the_offer() {
    for is_reliable in [false, true] {
        let mut w = World::new();
        let (invite, early) = early_media(&mut w, is_reliable);
        w.a_sends(&early, "PRACK", 102, &moving("0", "a=recvonly\n"));
        if is_reliable {
            let prack = w.expect(Who::B, "PRACK");
            w.answer(Who::B, &prack, 200, "", "");
        }
        let ok = w.expect(Who::A, "200");
        assert_eq!((formats(&ok), port(&w, Side::A)), ("0".into(), 40_002));
        assert!(body(&ok).contains("a=sendonly"));
        assert_eq!(transcodings(&w), [vec![], vec![(8, 0)]]);
        answer(&mut w, invite, &audio(Who::B, "8 0", ""));
        assert_eq!(port(&w, Side::A), 40_002);
    }
}

#[test]
fn a_callee_that_has_not_seen_the_offer_may_still_move_its_media() {
    let mut w = World::new();
    let (invite, early) = early_media(&mut w, false);
    w.a_sends(&early, "PRACK", 102, &moving("8 0", ""));
    w.expect(Who::A, "200");
    answer(&mut w, invite, &audio(Who::B, "8 0", "").replace("40000", "50000"));
    assert_eq!([port(&w, Side::A), port(&w, Side::B)], [40_002, 50_000]);
}

#[test]
fn an_offer_that_only_the_callee_could_answer_is_refused() {
    let mut w = World::new();
    let (_, early) = early_media(&mut w, false);
    w.a_sends(&early, "PRACK", 102, &moving("9", ""));
    w.expect(Who::A, "488");
    assert_eq!(port(&w, Side::A), 40_000);
    w.a_sends(&early, "PRACK", 103, RACK);
    w.expect(Who::A, "200");
}

#[test]
fn rfc3264_4_an_offer_before_the_first_answer_is_refused_and_one_to_ringback_answered() {
    let of_a = AudioPolicy { ringback: Some("ring".into()), ..AudioPolicy::default() };
    let mut w = with_audio(of_a, AudioPolicy::default()).begin();
    let invite = offer(&mut w, &format!("Require: 100rel\n{}", audio(Who::A, "8 0", "")));
    w.answer(Who::B, &invite, 180, "bobtag", "");
    let ringing = w.expect(Who::A, "180");
    w.a_sends(&ringing, "PRACK", 102, &moving("0", ""));
    w.expect(Who::A, "491");
    let ringback = w.expect(Who::A, "183");
    w.a_sends(&ringback, "PRACK", 102, &moving("0", "").replace("RAck: 1", "RAck: 2"));
    assert_eq!(formats(&w.expect(Who::A, "200")), "0");
    assert_eq!(port(&w, Side::A), 40_002);
}

#[test]
fn after_the_answer_in_a_prack_the_next_one_has_an_offer() {
    let mut w = World::new();
    let invite = offer(&mut w, "Supported: 100rel\n");
    let with_offer = format!("Require: 100rel\nRSeq: 7\n{}", audio(Who::B, "8 0", ""));
    w.answer(Who::B, &invite, 183, "bobtag", &with_offer);
    let early = w.expect(Who::A, "183");
    w.a_sends(&early, "PRACK", 102, &format!("{RACK}{}", audio(Who::A, "8", "")));
    let prack = w.expect(Who::B, "PRACK");
    w.answer(Who::B, &prack, 200, "", "");
    w.expect(Who::A, "200");
    w.answer(Who::B, &invite, 180, "bobtag", "Require: 100rel\nRSeq: 8\n");
    w.expect(Who::A, "180");
    w.a_sends(&early, "PRACK", 103, &moving("0", "").replace("RAck: 1", "RAck: 2"));
    let prack = w.expect(Who::B, "PRACK");
    w.answer(Who::B, &prack, 200, "", &audio(Who::B, "0", ""));
    assert_eq!(formats(&w.expect(Who::A, "200")), "0");
    assert_eq!(port(&w, Side::A), 40_002);
}
