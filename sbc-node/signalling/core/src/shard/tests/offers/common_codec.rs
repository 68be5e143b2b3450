//! Two parties with a common codec talk without transcoding, and a call without one ends.

use crate::contract::{EndCause, EndedBy};
use crate::media::AudioCodec::{self, G729, Pcma};
use crate::media::Side;
use crate::routing::AudioPolicy;
use crate::shard::tests::audio::*;
use crate::shard::tests::basic::*;
use crate::shard::tests::session::hang_up;
use crate::shard::tests::world::*;
use crate::sip::{HeaderName, Message};

fn transcoding(codec: AudioCodec) -> World {
    let of_b = AudioPolicy { transcode: vec![codec], ..AudioPolicy::default() };
    with_audio(AudioPolicy::default(), of_b).begin()
}

/// `who` gets a re-INVITE with the formats `offered`. It answers with others, or refuses.
fn is_asked(w: &mut World, who: Who, offered: &str, answer: Option<&str>) {
    let invite = w.expect(who, "INVITE");
    assert_eq!(formats(&invite), offered, "{}", w.ladder);
    match answer {
        Some(formats) => w.answer(who, &invite, 200, "", &audio(who, formats, "")),
        None => w.answer(who, &invite, 488, "", ""),
    }
    w.expect(who, "ACK");
}

fn stays_quiet(w: &mut World) {
    w.ms(60_000);
    w.nothing(Who::A);
    w.nothing(Who::B);
}

#[test]
fn rfc3264_6_1_an_answer_without_an_offered_codec_fails_the_call() {
    for answered in ["0 101", "101", "13"] {
        let mut w = World::new();
        let invite = offer(&mut w, &audio(Who::A, "8 13 101", EVENTS));
        w.answer(Who::B, &invite, 200, "bobtag", &audio(Who::B, answered, EVENTS));
        assert!(w.expect(Who::A, "488").as_bytes().starts_with(b"SIP/2.0 488 No Common Codec"));
        w.expect(Who::B, "ACK");
        w.expect(Who::B, "BYE");
        assert_eq!(w.cdrs[0].ended_by, EndedBy::Sbc(EndCause::Media));
    }
}

#[test]
fn a_call_ends_if_the_answer_to_our_own_offer_has_no_codec_of_it() {
    let mut w = World::new();
    set_up(&mut w, "", "");
    assert_eq!(w.control(call_id(&w), &crate::contract::Control::Hold), Ok(()));
    for (who, formats) in [(Who::A, "8"), (Who::B, "9")] {
        let invite = w.expect(who, "INVITE");
        w.answer(who, &invite, 200, "", &audio(who, formats, ""));
        w.expect(who, "ACK");
    }
    assert!(w.expect(Who::A, "BYE").header(HeaderName::Reason).unwrap().contains("cause=488"));
    assert_eq!(w.cdrs[0].ended_by, EndedBy::Sbc(EndCause::Media));
}

#[test]
fn rfc3264_10_2_a_callee_that_answers_an_added_codec_too_is_asked_once_to_drop_it() {
    for (reply, left) in [(Some("0"), vec![]), (None, vec![(8, 0)])] {
        let mut w = transcoding(Pcma);
        let invite = offer(&mut w, &audio(Who::A, "0", ""));
        let call = answer(&mut w, invite, &audio(Who::B, "8 0", ""));
        w.ms(250);
        assert_eq!(transcodings(&w), [vec![], vec![(8, 0)]], "until the answer");
        is_asked(&mut w, Who::B, "0", reply);
        assert_eq!(transcodings(&w), [vec![], left]);
        stays_quiet(&mut w);
        hang_up(&mut w, &call);
    }
}

/// B answers with one codec in its 183, and with another in its 200.
fn answers_twice(w: &mut World, offered: &str, [first, second]: [&str; 2]) -> (Message, UpCall) {
    let invite = offer(w, &audio(Who::A, offered, OPUS));
    w.answer(Who::B, &invite, 183, "bobtag", &audio(Who::B, first, ""));
    (w.expect(Who::A, "183"), answer(w, invite, &audio(Who::B, second, "")))
}

#[test]
fn rfc3261_13_2_1_the_first_answer_holds_if_the_second_needs_transcoding() {
    let mut w = transcoding(Pcma);
    let (early, call) = answers_twice(&mut w, "96 0", ["0", "8"]);
    assert_eq!([formats(&early), formats(&call.ok)], ["0", "0"]);
    assert_eq!(transcodings(&w), [[(0, 8)], [(8, 0)]]);
    stays_quiet(&mut w);
}

#[test]
fn rfc3261_13_2_1_a_second_answer_is_offered_to_the_caller_again() {
    for reply in [Some("8"), None] {
        let mut w = World::new();
        answers_twice(&mut w, "0 8", ["0", "8"]);
        is_asked(&mut w, Who::A, "8", reply);
        assert_eq!(transcodings(&w), [[], []]);
        stays_quiet(&mut w);
    }
}

/// B has answered our early offer with PCMA, and A answers with PCMU in its ACK.
fn differ_after_early_offer() -> World {
    let mut settings = Settings::new();
    settings.one.early_offer = true;
    let mut w = settings.begin();
    let invite = offer(&mut w, "");
    w.answer(Who::B, &invite, 200, "bobtag", &audio(Who::B, "8", ""));
    let ok = w.expect(Who::A, "200");
    assert_eq!(formats(&ok), "8 0");
    w.a_sends(&ok, "ACK", 101, &audio(Who::A, "0", ""));
    w.expect(Who::B, "ACK");
    w
}

#[test]
fn after_an_early_offer_each_side_is_asked_for_the_codec_of_the_other() {
    let mut w = differ_after_early_offer();
    is_asked(&mut w, Who::B, "0 8 101", Some("0"));
    assert_eq!(transcodings(&w), [[], []]);
    stays_quiet(&mut w);

    // B prefers PCMA whenever it is offered.
    for (of_b, of_a) in [(Some("0"), None), (None, Some("8")), (Some("8"), Some("8")), (None, None)]
    {
        let mut w = differ_after_early_offer();
        is_asked(&mut w, Who::B, "0 8 101", Some("8"));
        is_asked(&mut w, Who::B, "0 101", of_b);
        if of_b != Some("0") {
            is_asked(&mut w, Who::A, "8", of_a);
        }
        let is_shared = of_b == Some("0") || of_a.is_some();
        assert_eq!(transcodings(&w)[0].is_empty(), is_shared, "{of_b:?} {of_a:?}");
        stays_quiet(&mut w);
    }
}

#[test]
fn after_a_fax_each_side_gets_its_codec_back() {
    let mut w = transcoding(G729);
    let invite = offer(&mut w, &audio(Who::A, "8", ""));
    let call = answer(&mut w, invite, &audio(Who::B, "18", ""));
    let fax = |who| audio(who, "t38", "").replace("audio 40000 RTP/AVP", "image 40000 udptl");
    b_offers(&mut w, &call, 1, (&fax(Who::B), &fax(Who::A)));
    let (invite, _) =
        b_offers(&mut w, &call, 2, (&audio(Who::B, "18", ""), &audio(Who::A, "8", "")));
    assert_eq!(formats(&invite), "18 8");
    assert_eq!(transcodings(&w), [[(8, 18)], [(18, 8)]]);
}

fn with_music() -> World {
    let of_a = AudioPolicy { hold_music: Some("music".into()), ..AudioPolicy::default() };
    with_audio(of_a, AudioPolicy::default()).begin()
}

#[test]
fn music_goes_on_after_an_offer_of_the_held_side() {
    let mut w = with_music();
    let call = set_up(&mut w, "", "");
    let hold = audio(Who::B, "8", "a=inactive\n");
    b_offers(&mut w, &call, 1, (&hold, &audio(Who::A, "8", "a=recvonly\n")));
    for (seq, offered, answered) in [(102, "sendrecv", "sendonly"), (103, "sendonly", "inactive")] {
        w.a_sends(&call.ok, "INVITE", seq, &audio(Who::A, "8", &format!("a={offered}\n")));
        let invite = w.expect(Who::B, "INVITE");
        w.answer(Who::B, &invite, 200, "", &hold);
        assert!(body(&w.expect(Who::A, "200")).contains(&format!("a={answered}")));
        w.a_sends(&call.ok, "ACK", seq, "");
        w.expect(Who::B, "ACK");
        assert_eq!(processing(&w, Side::A).play.is_some(), answered == "sendonly");
    }
}

#[test]
fn music_plays_in_the_audio_stream_that_is_in_use() {
    for unused in ["m=audio 0 RTP/AVP 8\n", "m=audio 30000 RTP/AVP 8\na=inactive\n"] {
        let second = |who, first: &str, way| {
            audio(who, "8", way).replace("m=audio", &format!("{first}m=audio"))
        };
        let mut w = with_music();
        let invite = offer(&mut w, &second(Who::A, "m=audio 30000 RTP/AVP 8\n", ""));
        let call = answer(&mut w, invite, &second(Who::B, unused, ""));
        let hold = second(Who::B, unused, "a=sendonly\n");
        b_offers(&mut w, &call, 1, (&hold, &second(Who::A, unused, "a=recvonly\n")));
        assert!(w.anchor.side(1, Side::A).processing.play.is_some(), "{unused}");
    }
}
