//! Admission by bandwidth. G.711 takes 80 kbit/s, and G.729 takes 24.

use super::audio::*;
use super::basic::invite_text;
use super::negotiation::take_over;
use super::session::hang_up;
use super::world::*;
use crate::contract::ShardCore;

fn limited(max_kbps: u32) -> Settings {
    let mut settings = Settings::new();
    settings.one.max_kbps = Some(max_kbps);
    settings
}

fn used(w: &mut World, trunk: &str) -> u64 {
    w.core.routing().table().trunk_by_name(trunk).unwrap().bandwidth().here_kbps()
}

fn calls(w: &mut World, id: &str, rest: &str) {
    let invite = invite_text(w, rest).replace("inside-call-1", id);
    w.says(Who::A, &invite);
}

#[test]
fn an_offer_keeps_the_codecs_that_fit_and_fails_over_without_any() {
    let mut w = limited(110).begin();
    let invite = offer(&mut w, &audio(Who::A, "8 18", ""));
    assert_eq!((formats(&invite), used(&mut w, "one")), ("8 18".into(), 80));
    let call = answer(&mut w, invite, &audio(Who::B, "8", ""));

    calls(&mut w, "second", &audio(Who::A, "8 18 101", EVENTS));
    let second = w.expect(Who::B, "INVITE");
    assert_eq!((formats(&second), used(&mut w, "one")), ("18 101".into(), 104));

    calls(&mut w, "third", &audio(Who::A, "8 18", ""));
    w.nothing(Who::B);
    let third = w.expect(Who::C, "INVITE");
    assert_eq!(formats(&third), "8 18");
    for (who, invite) in [(Who::B, second), (Who::C, third)] {
        w.answer(who, &invite, 486, "busy", "");
        w.expect(who, "ACK");
        w.expect(Who::A, "486");
    }
    assert_eq!(used(&mut w, "one"), 80);
    w.a_sends(&call.ok, "BYE", 200, "");
    assert_eq!(used(&mut w, "one"), 0);
}

#[test]
fn a_call_keeps_only_its_agreed_codec_and_cannot_grow_beyond_the_limit() {
    let mut w = limited(100).begin();
    let invite = offer(&mut w, &audio(Who::A, "8 18", ""));
    let call = answer(&mut w, invite, &audio(Who::B, "18", ""));
    assert_eq!(used(&mut w, "one"), 24);
    assert_eq!(used(&mut take_over(limited(10), w.records.last().unwrap()), "one"), 24);

    let video = "m=video 40002 RTP/AVP 96\nb=AS:300\na=rtpmap:96 VP8/90000\n";
    w.a_sends(&call.ok, "INVITE", 102, &audio(Who::A, "18", video));
    let again = w.expect(Who::B, "INVITE");
    assert!(body(&again).contains("m=video 0 "));
    w.answer(Who::B, &again, 488, "", "");
    w.expect(Who::B, "ACK");
    w.expect(Who::A, "488");
    w.a_sends(&call.ok, "UPDATE", 103, &audio(Who::A, "96", "a=rtpmap:96 L16/16000\n"));
    w.expect(Who::A, "488");
    w.nothing(Who::B);
    assert_eq!(used(&mut w, "one"), 24);
}

#[test]
fn a_full_trunk_of_the_caller_refuses_all_but_emergency_calls() {
    let full = || {
        let mut settings = Settings::new();
        settings.pbx.max_kbps = Some(79);
        settings.begin()
    };
    let mut w = full();
    w.a_invites(&audio(Who::A, "8", ""));
    w.expect(Who::A, "503 Insufficient Bandwidth");
    let cause = format!("{:?}", w.cdrs[0].attempts[0].cause);
    assert!(cause.contains("max-kbps") && cause.contains("trunk pbx"), "{cause}");
    w.assert_clean();

    let mut w = full();
    let invite = invite_text(&mut w, &audio(Who::A, "8", ""));
    w.says(Who::A, &invite.replacen("sip:+4930123@10.0.0.9", "urn:service:sos", 1));
    let invite = w.expect(Who::B, "INVITE");
    let call = answer(&mut w, invite, &audio(Who::B, "8", ""));
    assert_eq!(used(&mut w, "pbx"), 80);
    hang_up(&mut w, &call);
}

#[test]
fn the_figure_in_an_answer_does_not_fill_the_trunk() {
    let video = |kbps| format!("m=video 40002 RTP/AVP 96\nb=AS:{kbps}\na=rtpmap:96 VP8/90000\n");
    let mut w = limited(1_000).begin();
    let invite = offer(&mut w, &audio(Who::A, "8", &video(100)));
    answer(&mut w, invite, &audio(Who::B, "8", &video(4_000_000)));
    assert_eq!(used(&mut w, "one"), 180);
}
