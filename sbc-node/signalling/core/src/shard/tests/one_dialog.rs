//! A caller that gets one early dialog, and one answer in it.

use super::audio::*;
use super::basic::*;
use super::world::*;
use crate::contract::{AdoptMode, Input};
use crate::media::Side;
use crate::sip::Message;

fn settings() -> Settings {
    let mut settings = Settings::new();
    settings.pbx.one_early_dialog = Some(true);
    settings
}

/// The first carrier plays early media in PCMA, and fails. Returns the caller's 183, and the next INVITE.
fn fails_after_early_media(w: &mut World) -> (Message, Message) {
    let first = w.a_calls(&sdp(SDP_A));
    w.answer(Who::B, &first, 183, "bobtag", &audio(Who::B, "8", ""));
    let progress = w.expect(Who::A, "183");
    w.answer(Who::B, &first, 199, "bobtag", "");
    w.answer(Who::B, &first, 503, "bobtag", "");
    w.nothing(Who::A);
    (progress, w.expect(Who::C, "INVITE"))
}

/// The next response repeats the tag and the answer of `progress`.
fn expect_same(w: &mut World, status: &str, progress: &Message) -> Message {
    let response = w.expect(Who::A, status);
    assert_eq!((response.to_tag(), body(&response)), (progress.to_tag(), body(progress)));
    response
}

#[test]
fn the_relay_converts_until_the_caller_has_accepted_the_codec_of_the_second_carrier() {
    for (status, converted) in [(200, vec![]), (488, vec![(8, 0)])] {
        let mut w = settings().begin();
        let (progress, second) = fails_after_early_media(&mut w);
        w.answer(Who::C, &second, 183, "ctag", &audio(Who::C, "0", ""));
        expect_same(&mut w, "183", &progress);
        assert_eq!(transcodings(&w), [[(8, 0)], [(0, 8)]]);
        w.answer(Who::C, &second, 200, "ctag", &audio(Who::C, "0", ""));
        let ok = expect_same(&mut w, "200", &progress);
        assert_eq!(transcodings(&w), [[(8, 0)], [(0, 8)]]);
        a_acks(&mut w, &ok);
        w.ms(10);
        let offer = w.expect(Who::A, "INVITE");
        assert_eq!(formats(&offer), "0");
        let answer = if status == 200 { audio(Who::A, "0", "") } else { String::new() };
        w.answer(Who::A, &offer, status, "", &answer);
        w.expect(Who::A, "ACK");
        w.ms(20_000);
        w.nothing(Who::A);
        assert_eq!(transcodings(&w)[0], converted);
    }
}

#[test]
fn a_second_carrier_with_the_same_codec_needs_no_further_offer() {
    let mut w = settings().begin();
    let (progress, second) = fails_after_early_media(&mut w);
    w.answer(Who::C, &second, 200, "ctag", &audio(Who::C, "8", ""));
    let ok = expect_same(&mut w, "200", &progress);
    a_acks(&mut w, &ok);
    w.ms(5_000);
    w.nothing(Who::A);
}

#[test]
fn requests_in_the_one_dialog_go_to_the_target_that_rings_now() {
    let mut w = settings().begin();
    let (progress, second) = fails_after_early_media(&mut w);
    w.answer(Who::C, &second, 180, "ctag", "");
    w.answer(Who::C, &second, 180, "other", "");
    w.a_sends(&progress, "INFO", 102, "");
    w.expect(Who::C, "INFO");
    w.a_sends(&progress, "BYE", 103, "");
    w.expect(Who::C, "CANCEL");
}

#[test]
fn an_announcement_plays_in_the_session_of_the_first_answer() {
    let mut settings = settings();
    settings.pbx.audio.announce.other = Some("sorry".into());
    let mut w = settings.begin();
    let (progress, second) = fails_after_early_media(&mut w);
    w.answer(Who::C, &second, 404, "ctag", "");
    expect_same(&mut w, "183", &progress);
    assert!(processing(&w, Side::A).play.is_some());
}

#[test]
fn local_ringback_does_not_cost_the_caller_its_video() {
    let mut settings = settings();
    settings.pbx.audio.ringback = Some("ring".into());
    let mut w = settings.begin();
    let video = "m=video 40002 RTP/AVP 96\na=rtpmap:96 VP8/90000\n";
    let invite = w.a_calls(&audio(Who::A, "8", video));
    w.answer(Who::B, &invite, 180, "bobtag", "");
    w.expect(Who::A, "180");
    w.answer(Who::B, &invite, 200, "bobtag", &audio(Who::B, "8", video));
    assert!(!body(&w.expect(Who::A, "200")).contains("m=video 0"));
}

#[test]
fn the_next_node_keeps_the_dialog_and_the_answer_of_local_ringback() {
    let node = |number: u8| {
        let mut settings = Settings { seed: number, node: Some(number.into()), ..settings() };
        settings.pbx.audio.ringback = Some("ring".into());
        settings.calls.early_records = true;
        settings.begin()
    };
    let mut w = node(1);
    let invite = w.a_calls(&sdp(SDP_A));
    w.answer(Who::B, &invite, 181, "bobtag", "");
    w.answer(Who::B, &invite, 180, "bobtag", "");
    let progress = w.all(Who::A).pop().unwrap();
    assert_eq!(formats(&progress), "8 101");
    let record = Box::new(w.records.pop().unwrap());
    let mut w = node(2);
    w.input(Input::Adopt { record, mode: AdoptMode::Address });
    w.forget(Who::A);
    w.answer(Who::B, &invite, 200, "other", &audio(Who::B, "0", ""));
    expect_same(&mut w, "200", &progress);
    assert_eq!(transcodings(&w)[1], [(0, 8)]);
}

#[test]
fn the_next_node_offers_the_direction_that_the_first_answer_lacks() {
    let mut w = settings().begin();
    let invite = w.a_calls(&sdp(SDP_A));
    w.answer(Who::B, &invite, 183, "bobtag", &audio(Who::B, "8", "a=sendonly\n"));
    let progress = w.expect(Who::A, "183");
    w.answer(Who::B, &invite, 200, "other", &audio(Who::B, "8", ""));
    let ok = expect_same(&mut w, "200", &progress);
    let record = Box::new(w.records.pop().unwrap());
    let mut w = Settings { seed: 2, ..settings() }.begin();
    w.input(Input::Adopt { record, mode: AdoptMode::Address });
    a_acks(&mut w, &ok);
    w.ms(5_000);
    let offer = w.all(Who::A).into_iter().find(Message::is_request).unwrap();
    assert!(!body(&offer).is_empty() && !body(&offer).contains("sendonly"), "{}", w.ladder);
}

#[test]
fn the_early_update_of_a_target_is_answered_in_the_session_of_that_target() {
    let mut w = settings().begin();
    let invite = w.a_calls(&sdp(SDP_A));
    let reliable = format!("Require: 100rel\nRSeq: 1\n{}", sdp(SDP_B));
    w.answer(Who::B, &invite, 183, "bobtag", &reliable);
    let prack = w.expect(Who::B, "PRACK");
    w.answer(Who::B, &prack, 200, "", "");
    w.expect(Who::A, "183");
    w.b_sends(&invite, "bobtag", "UPDATE", 1, &sdp(SDP_B));
    let port = |message: &Message| {
        let text = body(message);
        text.split("m=audio ").nth(1).unwrap().split(' ').next().unwrap().to_owned()
    };
    assert_eq!(port(&w.expect(Who::B, "200")), port(&invite));
    w.nothing(Who::A);
}
