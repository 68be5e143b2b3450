//! The sides whose audio a CDR reports as missing. No test sends RTP, so only the SDPs and the time decide.

use super::basic::*;
use super::world::*;
use crate::contract::{Cdr, LegAudio};

/// The CDR of a call with these directions in its offer and answer.
fn cdr_after(ms: u64, offered: &str, answered: &str) -> Cdr {
    let mut w = World::new();
    let text = invite_text(&mut w, &sdp(&SDP_A.replace("sendrecv", offered)));
    w.says(Who::A, &text);
    let invite = w.expect(Who::B, "INVITE");
    let answer = format!("{SDP_B}a={answered}\n");
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(&answer));
    let ok = w.a_confirms();
    w.ms(ms);
    w.a_sends(&ok, "BYE", 102, "");
    w.cdrs.remove(0)
}

/// The trunks without audio.
fn missing(cdr: &Cdr) -> Vec<String> {
    let missing = cdr.audio().filter(|(_, audio)| *audio == LegAudio::Missing);
    missing.map(|(leg, _)| leg.trunk.to_string()).collect()
}

fn missing_after(ms: u64, offered: &str, answered: &str) -> Vec<String> {
    missing(&cdr_after(ms, offered, answered))
}

#[test]
fn counters_that_the_kernel_or_a_dead_node_may_hold_are_no_missing_audio() {
    let in_kernel = |ms| {
        let mut cdr = cdr_after(ms, "sendrecv", "sendrecv");
        cdr.media[0].a.backend = "kernel";
        missing(&cdr)
    };
    assert_eq!(in_kernel(5_000), ["one"]);
    assert_eq!(in_kernel(9_000), ["pbx", "one"]);
    let mut moved = cdr_after(5_000, "sendrecv", "sendrecv");
    moved.billing.takeovers.push(moved.ended_ms);
    assert_eq!(missing(&moved), [""; 0]);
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
fn a_call_that_is_on_hold_from_its_answer_has_no_missing_audio() {
    let mut w = World::new();
    let text = invite_text(&mut w, &sdp(SDP_A));
    w.says(Who::A, &text);
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    let ok = w.a_confirms();
    w.a_sends(&ok, "INVITE", 102, &sdp(&SDP_A.replace("sendrecv", "sendonly")));
    let hold = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &hold, 200, "bobtag", &sdp(&format!("{SDP_B}a=recvonly\n")));
    w.a_sends(&ok, "ACK", 102, "");
    w.ms(5_000);
    w.a_sends(&ok, "BYE", 103, "");
    assert_eq!(missing(&w.cdrs[0]), [""; 0]);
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
