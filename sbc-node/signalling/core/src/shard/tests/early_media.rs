//! P-Early-Media (RFC 5009): its trust boundary, and the gate in the relay.

use super::audio::*;
use super::negotiation::take_over;
use super::world::*;
use crate::media::Side;
use crate::routing::EarlyMedia;
use crate::sip::{HeaderName, Message};

const RELIABLE: &str = "Supported: 100rel\nAllow: INVITE, UPDATE, PRACK\n";

fn header(value: &str) -> String {
    if value.is_empty() { String::new() } else { format!("P-Early-Media: {value}\n") }
}

fn request(message: &Message) -> String {
    message.values(HeaderName::PEarlyMedia).collect::<Vec<_>>().join(", ")
}

/// Whether the relay takes the packets of the caller, and those of the callee.
fn heard(w: &World) -> [bool; 2] {
    Side::BOTH.map(|side| w.anchor.side(0, side).remote.unwrap().sends)
}

fn settings(is_trusted: bool, early_media: EarlyMedia) -> Settings {
    let mut settings = Settings::new();
    settings.pbx.trusted = false;
    settings.one.trusted = is_trusted;
    settings.one.early_media = early_media;
    settings.calls.early_records = true;
    settings
}

#[test]
fn only_a_trusted_callee_lets_the_caller_talk_before_the_answer() {
    use EarlyMedia::{Gated, Pass};
    for (of_caller, (is_trusted, mode), of_callee, passed, flows) in [
        ("", (false, Pass), "", "", [true, true]),
        ("", (false, Pass), "sendrecv", "", [true, true]),
        ("supported", (false, Pass), "", "sendonly", [true, true]),
        ("supported", (false, Gated), "", "sendonly", [false, true]),
        ("supported", (false, Pass), "sendrecv", "sendonly", [false, true]),
        ("supported", (false, Pass), "recvonly, gated", "inactive", [false, false]),
        ("supported, sendrecv", (true, Gated), "sendonly", "sendonly", [false, true]),
        ("supported", (true, Pass), "SendRecv, gated", "SendRecv, gated", [true, true]),
        ("supported", (true, Pass), "inactive", "inactive", [false, false]),
        ("supported", (true, Gated), "", "", [false, true]),
        ("", (true, Gated), "", "", [false, true]),
        ("", (true, Gated), "inactive, sendrecv", "inactive, sendrecv", [true, true]),
        ("", (false, Gated), "sendrecv", "", [false, true]),
    ] {
        let case = format!("{of_caller} {is_trusted} {mode:?} {of_callee}");
        let mut w = settings(is_trusted, mode).begin();
        let invite = w.a_calls(&(header(of_caller) + &audio(Who::A, "8", "")));
        let is_offered = !of_caller.is_empty() || mode == Gated;
        assert_eq!(request(&invite), if is_offered { "supported" } else { "" }, "{case}");
        w.answer(Who::B, &invite, 183, "b", &(header(of_callee) + &audio(Who::B, "8", "")));
        assert_eq!((&*request(&w.expect(Who::A, "183")), heard(&w)), (passed, flows), "{case}");

        let mut successor = take_over(settings(is_trusted, mode), w.records.last().unwrap());
        for w in [&mut w, &mut successor] {
            assert_eq!(heard(w), flows, "{case}");
            w.answer(Who::B, &invite, 200, "b", &audio(Who::B, "8", ""));
            assert_eq!(heard(w), [true, true], "{case}");
        }
    }
}

#[test]
fn a_request_in_an_update_counts_only_from_the_trusted_callee() {
    let mut settings = settings(true, EarlyMedia::Pass);
    settings.pbx.early_media = EarlyMedia::Gated;
    let mut w = settings.begin();
    let invite = w.a_calls(&format!("{RELIABLE}{}{}", header("supported"), audio(Who::A, "8", "")));
    let reliable = format!("{RELIABLE}Require: 100rel\nRSeq: 1\n{}", header("inactive"));
    w.answer(Who::B, &invite, 183, "b", &(reliable + &audio(Who::B, "8", "")));
    let early = w.expect(Who::A, "183");
    w.a_sends(&early, "PRACK", 102, &format!("RAck: 1 101 INVITE\n{}", header("sendrecv")));
    let prack = w.expect(Who::B, "PRACK");
    assert_eq!((&*request(&prack), heard(&w)), ("", [false, false]));
    w.answer(Who::B, &prack, 200, "", &header("sendonly"));
    assert_eq!((&*request(&w.expect(Who::A, "200")), heard(&w)), ("sendonly", [false, true]));

    w.b_sends(&invite, "b", "UPDATE", 1, &header("sendrecv"));
    let update = w.expect(Who::A, "UPDATE");
    assert_eq!((&*request(&update), heard(&w)), ("sendrecv", [true, true]));
    w.answer(Who::A, &update, 200, "", "");
    w.expect(Who::B, "200");

    // The next target has authorised nothing.
    w.answer(Who::B, &invite, 503, "b", "");
    let next = w.expect(Who::C, "INVITE");
    w.answer(Who::C, &next, 183, "c", &audio(Who::B, "8", ""));
    assert_eq!((&*request(&w.expect(Who::A, "183")), heard(&w)), ("sendonly", [false, true]));
}

#[test]
fn an_untrusted_callee_begins_its_ringback_by_an_update() {
    for has_one_dialog in [false, true] {
        let mut settings = settings(false, EarlyMedia::Gated);
        settings.pbx.one_early_dialog = Some(has_one_dialog);
        let mut w = settings.begin();
        let offer = format!("{RELIABLE}{}{}", header("supported"), audio(Who::A, "8", ""));
        let invite = w.a_calls(&offer);
        let reliable = format!("{RELIABLE}Require: 100rel\nRSeq: 1\n{}", header("inactive"));
        w.answer(Who::B, &invite, 183, "b", &(reliable + &audio(Who::B, "8", "")));
        let early = w.expect(Who::A, "183");
        w.a_sends(&early, "PRACK", 102, "RAck: 1 101 INVITE\n");
        let prack = w.expect(Who::B, "PRACK");
        w.answer(Who::B, &prack, 200, "", "");
        w.all(Who::A);
        assert_eq!(heard(&w), [false, false]);

        w.b_sends(&invite, "b", "UPDATE", 1, &(header("sendrecv") + &audio(Who::B, "8", "")));
        assert_eq!(heard(&w), [false, true]);
        if !has_one_dialog {
            assert_eq!(request(&w.expect(Who::A, "UPDATE")), "sendonly");
        }
    }
}

#[test]
fn ringback_is_authorised_in_the_dialog_of_a_callee_that_sends_no_media() {
    let mut settings = settings(true, EarlyMedia::Gated);
    settings.pbx.audio.ringback = Some("ring".into());
    let mut w = settings.begin();
    let invite = w.a_calls(&(header("supported") + &audio(Who::A, "8", "")));
    w.answer(Who::B, &invite, 183, "b", &(header("inactive") + &audio(Who::B, "8", "")));
    assert_eq!(request(&w.expect(Who::A, "183")), "inactive");
    w.answer(Who::B, &invite, 180, "b", &header("inactive"));
    assert_eq!(request(&w.expect(Who::A, "180")), "sendonly");
    assert!(processing(&w, Side::A).play.is_some());
}

#[test]
fn an_emergency_call_is_heard_in_both_directions_before_the_answer() {
    let mut w = settings(false, EarlyMedia::Gated).begin();
    let invite =
        super::basic::invite_text(&mut w, &(header("supported") + &audio(Who::A, "8", "")));
    w.says(Who::A, &invite.replacen("sip:+4930123@10.0.0.9", "urn:service:sos", 1));
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 183, "b", &audio(Who::B, "8", ""));
    assert_eq!((&*request(&w.expect(Who::A, "183")), heard(&w)), ("sendrecv", [true, true]));
}
