//! Audio that the SBC itself plays: announcements, ringback tone, music on hold, and the prompts of
//! applications.

use media_types::AudioCodec::{self, G722, Opus, Pcma, Pcmu};
use sbc_tests::{can_make_namespaces, wait_for};

use crate::codecs::LONG;
use crate::codecs::dtmf::{DIGITS, Form};
use crate::codecs::ear::FrameContent;
use crate::codecs::lines::{
    ANY_CODEC, CALLEE_HZ, CALLER_HZ, Lines, MUSIC_HZ, NOTICE_HZ, RINGING_HZ,
};
use crate::codecs::softphone::Softphone;

/// Asserts that a phone has received some of the announcement `notice`, and no more than its 1.5 s.
/// It may be less, because a stalled node skips late frames.
#[track_caller]
fn assert_notice(phone: &Softphone) {
    let count = || {
        phone.handset.frames().into_iter().filter(|f| *f == FrameContent::Tone(NOTICE_HZ)).count()
    };
    wait_for("the notice", LONG, || (count() >= 5).then_some(()));
    assert!(count() <= 75, "{:?}", phone.handset.frames());
}

#[test]
fn a_caller_hears_an_announcement_in_its_codec_and_then_gets_the_refusal() {
    if !can_make_namespaces("announcements") {
        return;
    }
    let announce = r#"announce = { unknown = "notice", busy = "notice" }"#;
    let lines = Lines::new(&[[announce, ""]; 6]);
    // No route has this number.
    let unrouted = AudioCodec::BUILT_IN.into_iter().enumerate().map(|(line, codec)| {
        let mut caller = lines.caller(line, codec);
        caller.call("999");
        caller.expect(183);
        caller
    });
    for mut caller in Vec::from_iter(unrouted) {
        caller.expect(404);
        assert_notice(&caller);
    }

    let mut call = lines.phones(5, [Pcma, Pcma]);
    call.caller.call("1234");
    call.callee.invited();
    call.callee.respond("486 Busy Here");
    call.caller.expect(183);
    call.caller.expect(486);
    assert_notice(&call.caller);
    let is_recorded = || lines.node().cdrs().into_iter().find(|record| record["status"] == 486);
    wait_for("the record of the refused call", LONG, is_recorded);
    lines.bed.finish();
}

#[test]
fn ringback_lasts_until_the_answer_and_music_while_the_call_is_held() {
    if !can_make_namespaces("ringback and music") {
        return;
    }
    let sounds = "ringback = \"ringing\"\nhold-music = \"music\"";
    let lines = Lines::new(&[[sounds, ""], [sounds, ANY_CODEC]]);
    for (line, codecs) in [[Pcmu, Pcmu], [Opus, G722]].into_iter().enumerate() {
        let mut call = lines.phones(line, codecs);
        call.caller.call("1234");
        call.callee.invited();
        call.callee.respond("180 Ringing");
        call.caller.expect(183);
        call.caller.handset.wait_hears(RINGING_HZ);
        call.callee.answer();
        call.caller.expect(200);
        call.callee.acknowledged();
        call.wait_both_hear();

        // The holding phone sends nothing, then music of its own, then silence.
        call.change_by_callee("sendonly");
        for (sent, heard) in [(None, MUSIC_HZ), (Some(CALLEE_HZ), CALLEE_HZ), (Some(0), MUSIC_HZ)] {
            call.callee.handset.state().tone_hz = sent;
            call.caller.handset.wait_hears(heard);
        }

        call.change_by_callee("sendrecv");
        call.callee.handset.state().tone_hz = Some(CALLEE_HZ);
        call.wait_both_hear();
        if codecs[0] == codecs[1] {
            lines.wait_in_kernel(line);
        }
        call.end();
    }
    lines.bed.finish();
}

#[test]
fn sbcctl_plays_gathers_and_sends_dtmf_and_the_stream_returns_to_the_kernel() {
    if !can_make_namespaces("prompts") {
        return;
    }
    let lines = Lines::new(&[["", ""]]);
    let node = lines.node();
    let mut call = lines.phones(0, [Pcma, Pcma]).connect();
    lines.wait_in_kernel(0);
    let id = lines.call_id(0);

    // An announcement ends by itself, and the other side is heard again.
    node.order(&format!("calls play {id} notice --side callee"));
    assert_notice(&call.callee);
    call.callee.handset.wait_hears(CALLER_HZ);
    assert_notice(&call.callee);
    lines.wait_in_kernel(0);

    node.order(&format!("calls play {id} music --repeat"));
    call.caller.handset.wait_hears(MUSIC_HZ);
    call.callee.handset.wait_hears(CALLER_HZ);
    node.order(&format!("calls stop {id}"));
    call.caller.handset.wait_hears(CALLEE_HZ);
    lines.wait_in_kernel(0);

    for form in [Form::Events, Form::Info] {
        let gathered = std::thread::scope(|scope| {
            let gather = format!("calls gather {id} --sound prompt --timeout 40");
            let gathering = scope.spawn(move || node.ctl(&gather));
            call.caller.handset.wait_hears(NOTICE_HZ);
            form.press(&mut call.caller, DIGITS);
            gathering.join().expect("sbcctl")
        });
        assert_eq!(gathered["keys"], DIGITS.trim_end_matches('#'), "{gathered}");
        call.wait_both_hear();
    }
    node.order(&format!("calls keys {id} {DIGITS}"));
    Form::Events.wait_dtmf(&mut call.caller);
    call.wait_both_hear();
    lines.wait_in_kernel(0);

    call.end();
    Form::Events.assert_dtmf(&call.caller, DIGITS);
    // The callee has got none of the collected DTMF digits.
    Form::Events.assert_dtmf(&call.callee, "");
    assert!(!node.proc.output().contains("1155#"));
    lines.bed.finish();
}
