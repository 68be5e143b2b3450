//! Reliable provisional responses that wait for the PRACK of the one before: ringback, early media
//! and announcements (RFC 3262).

use super::audio::*;
use super::basic::*;
use super::session::hang_up;
use super::world::*;
use crate::contract::MediaReport;
use crate::media::{PlayMode, Side};
use crate::routing::{Announcements, AudioPolicy};
use crate::sip::{HeaderName, Message};

fn ringing() -> World {
    let of_a = AudioPolicy { ringback: Some("ring".into()), ..AudioPolicy::default() };
    with_audio(of_a, AudioPolicy::default()).begin()
}

/// The audio file that A hears.
fn heard(w: &World) -> Option<(String, PlayMode)> {
    processing(w, Side::A).play.map(|play| (play.sound.to_string(), play.mode))
}

/// Takes A's next response, which is reliable and has this RSeq, and sends its PRACK.
fn prack(w: &mut World, status: &str, rseq: u32, seq: u32) -> Message {
    let response = w.expect(Who::A, status);
    assert_eq!(response.number(HeaderName::RSeq), Ok(Some(rseq)));
    w.nothing(Who::A);
    let rack = format!("RAck: {rseq} 101 INVITE\n");
    w.a_sends(&response, "PRACK", seq, &rack);
    response
}

fn offer_requiring_100rel(w: &mut World) -> Message {
    offer(w, &format!("Require: 100rel\n{}", sdp(SDP_A)))
}

#[test]
fn rfc3262_3_ringback_follows_the_prack_of_the_180() {
    let mut w = ringing();
    let invite = offer_requiring_100rel(&mut w);
    w.answer(Who::B, &invite, 180, "bobtag", "");
    let ringing = prack(&mut w, "180", 1, 102);
    w.expect(Who::A, "200");
    let progress = prack(&mut w, "183", 2, 102);
    w.expect(Who::A, "200");
    assert!(body(&progress).contains("m=audio"));
    assert_eq!(heard(&w), Some(("ring".into(), PlayMode::Until)));

    // §4: the RSeq has no gap in the target's own early dialog.
    w.answer(Who::B, &invite, 183, "bobtag", &sdp(SDP_B));
    assert_eq!(prack(&mut w, "183", 2, 103).to_tag(), ringing.to_tag());
    w.expect(Who::A, "200");
    let call = answer(&mut w, invite, &sdp(SDP_B));
    assert_eq!(heard(&w), None);
    hang_up(&mut w, &call);
}

#[test]
fn rfc3262_3_ringback_follows_a_prack_that_goes_to_the_target() {
    for option in ["Require", "Supported"] {
        let mut w = ringing();
        let invite = offer(&mut w, &format!("{option}: 100rel\n{}", sdp(SDP_A)));
        w.answer(Who::B, &invite, 180, "bobtag", "Require: 100rel\nRSeq: 7\n");
        let ringing = w.expect(Who::A, "180");
        w.a_sends(&ringing, "PRACK", 102, "RAck: 1 101 INVITE\n");
        assert_eq!(w.expect(Who::B, "PRACK").header(HeaderName::RAck), Some("7 1 INVITE"));
        assert_eq!(w.expect(Who::A, "183").has(HeaderName::RSeq), option == "Require");
        assert_eq!(heard(&w), Some(("ring".into(), PlayMode::Until)));
    }
}

#[test]
fn rfc3262_3_an_answer_before_the_prack_takes_the_place_of_ringback() {
    let mut w = ringing();
    let invite = offer_requiring_100rel(&mut w);
    w.answer(Who::B, &invite, 180, "bobtag", "");
    let ringing = w.expect(Who::A, "180");
    let call = answer(&mut w, invite, &sdp(SDP_B));
    w.a_sends(&ringing, "PRACK", 102, "RAck: 1 101 INVITE\n");
    w.expect(Who::A, "200");
    w.ms(5_000);
    w.nothing(Who::A);
    assert_eq!(heard(&w), None);
    hang_up(&mut w, &call);
}

#[test]
fn rfc3262_3_early_media_and_an_announcement_wait_for_the_prack_before_them() {
    let announce = Announcements { by_status: vec![(486, "busy".into())], other: None };
    let of_a = AudioPolicy { announce, ..AudioPolicy::default() };
    let mut w = with_audio(of_a, AudioPolicy::default()).begin();
    let invite = offer_requiring_100rel(&mut w);
    w.answer(Who::B, &invite, 180, "bobtag", "");
    w.answer(Who::B, &invite, 183, "bobtag", &sdp(SDP_B));
    prack(&mut w, "180", 1, 102);
    w.expect(Who::A, "200");
    w.answer(Who::B, &invite, 486, "bobtag", "");
    let early = prack(&mut w, "183", 2, 103);
    w.expect(Who::A, "200");
    assert!(body(&early).contains("m=audio"));
    assert_ne!(prack(&mut w, "183", 3, 102).to_tag(), early.to_tag());
    w.expect(Who::A, "200");
    assert_eq!(heard(&w), Some(("busy".into(), PlayMode::Replace)));
    let began_ms = processing(&w, Side::A).play.unwrap().began_ms;
    report(&mut w, MediaReport::Played { side: Side::A, began_ms });
    w.expect(Who::A, "486");
}
