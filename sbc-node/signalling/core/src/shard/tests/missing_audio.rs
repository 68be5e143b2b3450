//! The sides whose audio a CDR reports as missing. No test sends RTP, so only the SDPs and the time decide.

use super::basic::*;
use super::world::*;
use crate::contract::LegAudio;

/// The trunks without audio in a call with these directions in its offer and answer.
fn missing_after(ms: u64, offered: &str, answered: &str) -> Vec<String> {
    let mut w = World::new();
    let text = invite_text(&mut w, &sdp(&SDP_A.replace("sendrecv", offered)));
    w.says(Who::A, &text);
    let invite = w.expect(Who::B, "INVITE");
    let answer = format!("{SDP_B}a={answered}\n");
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(&answer));
    let ok = w.a_confirms();
    w.ms(ms);
    w.a_sends(&ok, "BYE", 102, "");
    let missing = w.cdrs[0].audio().filter(|(_, audio)| *audio == LegAudio::Missing);
    missing.map(|(leg, _)| leg.trunk.to_string()).collect()
}

#[test]
fn audio_is_missing_only_from_a_side_that_had_the_time_and_the_right_to_send() {
    assert_eq!(missing_after(5_000, "sendrecv", "sendrecv"), ["pbx", "one"]);
    assert_eq!(missing_after(2_000, "sendrecv", "sendrecv"), [""; 0]);
    assert_eq!(missing_after(5_000, "sendonly", "recvonly"), ["pbx"]);
    assert_eq!(missing_after(5_000, "sendrecv", "sendonly"), ["one"]);
    assert_eq!(missing_after(5_000, "sendrecv", "inactive"), [""; 0]);
}

#[test]
fn a_stream_that_the_answer_has_rejected_has_no_missing_audio() {
    let mut w = World::new();
    let (audio, fax) = ("m=audio 0 RTP/AVP 0\n", "m=image 4002 udptl t38\n");
    let text = invite_text(&mut w, &sdp(&format!("{SDP_A}{fax}")));
    w.says(Who::A, &text);
    let invite = w.expect(Who::B, "INVITE");
    let session = SDP_B.split_once("m=").unwrap().0;
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(&format!("{session}{audio}{fax}")));
    let ok = w.a_confirms();
    w.ms(5_000);
    w.a_sends(&ok, "BYE", 102, "");
    assert!(!w.cdrs[0].media.is_empty());
    assert_eq!(w.cdrs[0].audio().count(), 0);
}
