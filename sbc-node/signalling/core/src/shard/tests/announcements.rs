//! Announcements, ringback tone, music on hold, and the prompts of applications.

use super::audio::*;
use super::basic::*;
use super::session::hang_up;
use super::world::*;
use crate::contract::{
    AdoptMode, AudioEventKind, Control, EndCause, EndedBy, Input, MediaReport, Prompt, ShardCore,
};
use crate::fixtures;
use crate::media::{Keys, PlayMode, Side, SourceCheckpoint};
use crate::routing::{Announcements, AudioPolicy, Hold, RejectCause, RouteMatch, RouteTarget};
use crate::sip::{HeaderName, Message};

fn announcing() -> Settings {
    let by_status = vec![(486, "busy".into())];
    let announce = Announcements { by_status, other: Some("sorry".into()) };
    with_audio(AudioPolicy { announce, ..AudioPolicy::default() }, AudioPolicy::default())
}

fn ringing() -> World {
    let of_a = AudioPolicy { ringback: Some("ring".into()), ..AudioPolicy::default() };
    with_audio(of_a, AudioPolicy::default()).begin()
}

fn with_music() -> Settings {
    let of_a = AudioPolicy { hold_music: Some("music".into()), ..AudioPolicy::default() };
    with_audio(of_a, AudioPolicy::default())
}

/// The audio file that A hears.
fn heard(w: &World) -> Option<(String, PlayMode)> {
    processing(w, Side::A).play.map(|play| (play.sound.to_string(), play.mode))
}

fn sound_ends(w: &mut World) {
    let began_ms = processing(w, Side::A).play.unwrap().began_ms;
    report(w, MediaReport::Played { side: Side::A, began_ms });
}

/// A calls with `rest`, and B is busy. Returns A's INVITE.
fn busy(w: &mut World, rest: &str) -> String {
    let text = invite_text(w, rest);
    w.says(Who::A, &text);
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 486, "bobtag", "");
    w.expect(Who::B, "ACK");
    text
}

/// A's request with the branch and the CSeq of its INVITE.
fn like(invite: &str, method: &str) -> String {
    let head = invite.split("Content-Type").next().unwrap();
    head.replace("INVITE", method)
}

fn ends_clean(w: &mut World, invite: &str, refusal: &Message) {
    let to = format!("To: {}", refusal.header(HeaderName::To).unwrap());
    w.says(Who::A, &like(invite, "ACK").replace("To: <sip:+4930123@10.0.0.9>", &to));
    w.assert_clean();
}

#[test]
fn a_refused_caller_hears_the_announcement_and_then_gets_the_refusal() {
    let mut w = announcing().begin();
    let invite = busy(&mut w, &format!("P-Early-Media: supported\n{}", sdp(SDP_A)));
    let progress = w.expect(Who::A, "183");
    assert_eq!(formats(&progress), "8 101");
    assert!(!body(&progress).contains("10.0.0.7"), "{}", body(&progress));
    assert_eq!(progress.header(HeaderName::PEarlyMedia), Some("sendonly"));
    assert_eq!(heard(&w), Some(("busy".into(), PlayMode::Replace)));
    w.ms(3_000);
    w.nothing(Who::A);
    sound_ends(&mut w);
    let refusal = w.expect(Who::A, "486");
    assert_eq!(refusal.to_tag(), progress.to_tag());
    assert_eq!((w.cdrs[0].status, w.cdrs[0].ended_by), (486, EndedBy::Callee));
    ends_clean(&mut w, &invite, &refusal);
}

#[test]
fn a_caller_that_hangs_up_meanwhile_is_recorded_as_refused() {
    let mut w = announcing().begin();
    let invite = busy(&mut w, &sdp(SDP_A));
    w.expect(Who::A, "183");
    w.says(Who::A, &like(&invite, "CANCEL"));
    w.expect(Who::A, "200");
    let refusal = w.expect(Who::A, "487");
    assert_eq!((w.cdrs[0].status, w.cdrs[0].ended_by), (486, EndedBy::Callee));
    ends_clean(&mut w, &invite, &refusal);
}

#[test]
fn an_announcement_whose_end_is_not_reported_ends_anyway() {
    let mut w = announcing().begin();
    busy(&mut w, &sdp(SDP_A));
    w.expect(Who::A, "183");
    w.ms(120_000);
    w.expect(Who::A, "486");
}

#[test]
fn callers_that_could_not_hear_it_get_the_refusal_at_once() {
    let ilbc = audio(Who::A, "97", "a=rtpmap:97 iLBC/8000\n");
    for rest in ["", &ilbc, &audio(Who::A, "8", "a=sendonly\n")] {
        let mut w = announcing().begin();
        let invite = busy(&mut w, rest);
        let refusal = w.expect(Who::A, "486");
        ends_clean(&mut w, &invite, &refusal);
    }
}

#[test]
fn rfc3262_an_announcement_is_reliable_if_the_caller_requires_it() {
    let mut w = announcing().begin();
    busy(&mut w, &format!("Require: 100rel\nSupported: 100rel\n{}", sdp(SDP_A)));
    let progress = w.expect(Who::A, "183");
    let rack = format!("RAck: {} 101 INVITE\n", progress.header(HeaderName::RSeq).unwrap());
    w.a_sends(&progress, "PRACK", 102, &rack);
    w.expect(Who::A, "200");
    w.ms(5_000);
    w.nothing(Who::A);
}

#[test]
fn an_announcement_after_early_media_has_its_own_dialog_and_srtp_keys() {
    let mut w = announcing().begin();
    let invite = offer(&mut w, &audio(Who::A, "8", KEY));
    let of_b = KEY.replace("d0Rm", "AAAA");
    w.answer(Who::B, &invite, 183, "bobtag", &audio(Who::B, "8", &of_b));
    let early = w.expect(Who::A, "183");
    w.answer(Who::B, &invite, 486, "bobtag", "");
    let ours = w.expect(Who::A, "183");
    assert_ne!(ours.to_tag(), early.to_tag());
    assert!(body(&ours).contains("a=crypto:1 ") && !body(&ours).contains(&of_b));
    assert!(matches!(w.anchor.side(0, Side::A).protection.keys, Keys::Sdes(_)));
    assert_eq!(heard(&w), Some(("busy".into(), PlayMode::Replace)));
}

#[test]
fn a_call_that_a_route_refuses_gets_the_announcement_of_the_route() {
    let mut settings = announcing();
    settings.routes =
        vec![fixtures::route("barred", RouteMatch::default(), RouteTarget::Reject(403))];
    let of_route = Announcements { by_status: Vec::new(), other: Some("barred".into()) };
    settings.calls.route_announcements = vec![("barred".into(), of_route)];
    let mut w = settings.begin();
    let invite = invite_text(&mut w, &sdp(SDP_A));
    w.says(Who::A, &invite);
    w.expect(Who::A, "183");
    assert_eq!(heard(&w), Some(("barred".into(), PlayMode::Replace)));
    assert_eq!(w.core.routing().table().trunk_by_name("pbx").unwrap().calls(), 1);
    sound_ends(&mut w);
    let refusal = w.expect(Who::A, "403");
    assert_eq!(w.cdrs[0].ended_by, EndedBy::Sbc(EndCause::Refused));
    assert_eq!(w.cdrs[0].refused.as_ref().unwrap().cause, RejectCause::Blocked);
    ends_clean(&mut w, &invite, &refusal);
}

#[test]
fn a_caller_beyond_the_limit_of_its_trunk_hears_nothing() {
    let mut settings = announcing();
    settings.pbx.limits.max_calls = Some(1);
    let mut w = settings.begin();
    set_up(&mut w, "", "");
    let second = invite_text(&mut w, &sdp(SDP_A)).replace("inside-call-1", "inside-call-2");
    w.says(Who::A, &second);
    w.expect(Who::A, "503");
}

#[test]
fn ringback_lasts_until_the_answer() {
    let mut w = ringing();
    let invite = offer(&mut w, &sdp(SDP_A));
    w.answer(Who::B, &invite, 180, "bobtag", "");
    let ringing = w.expect(Who::A, "180");
    let progress = w.expect(Who::A, "183");
    assert_ne!(progress.to_tag(), ringing.to_tag(), "the target's dialog gets its own answer");
    assert_eq!(heard(&w), Some(("ring".into(), PlayMode::Until)));
    w.answer(Who::B, &invite, 180, "bobtag", "");
    w.expect(Who::A, "180");
    w.nothing(Who::A);
    let call = answer(&mut w, invite, &sdp(SDP_B));
    assert_eq!(heard(&w), None);
    assert_eq!(w.records[0].services, Default::default());
    hang_up(&mut w, &call);
}

#[test]
fn ringback_uses_the_answer_of_a_target_and_gives_way_to_its_media() {
    let mut w = ringing();
    let invite = offer(&mut w, &sdp(SDP_A));
    w.answer(Who::B, &invite, 183, "bobtag", &sdp(SDP_B));
    w.expect(Who::A, "183");
    assert_eq!(heard(&w), None, "183 does not say that a phone rings");
    w.answer(Who::B, &invite, 180, "bobtag", "");
    w.expect(Who::A, "180");
    w.nothing(Who::A);
    assert_eq!(heard(&w), Some(("ring".into(), PlayMode::Until)));
}

#[test]
fn a_side_that_waits_for_a_transfer_hears_ringback() {
    let mut w = ringing();
    let invite = offer(&mut w, &sdp(SDP_A));
    answer(&mut w, invite, &sdp(SDP_B));
    let id = call_id(&w);
    let connect = Control::Connect { stays: Side::A, to: "+4940777".into() };
    assert_eq!(w.control(id, &connect), Ok(()));
    let invite = w.expect(Who::B, "INVITE");
    let play = |w: &World| {
        w.anchor.sessions[&crate::media::MediaId(id.0)][&(0, Side::A)].processing.play.clone()
    };
    w.answer(Who::B, &invite, 180, "caroltag", "");
    assert_eq!(&*play(&w).unwrap().sound, "ring");
    w.answer(Who::B, &invite, 486, "caroltag", "");
    assert_eq!(play(&w), None);
}

#[test]
fn a_held_side_hears_music_however_it_is_held() {
    let mut w = with_music().begin();
    let call = set_up(&mut w, "", "");
    assert_eq!(heard(&w), None);
    let listens = audio(Who::A, "8", "a=recvonly\n");
    for (seq, (held, answered)) in [(1, ("sendonly", "recvonly")), (3, ("inactive", "inactive"))] {
        let hold = audio(Who::B, "8", &format!("a={held}\n"));
        let (invite, ok) = b_offers(&mut w, &call, seq, (&hold, &listens));
        assert!(body(&invite).contains("a=sendonly"), "{}", body(&invite));
        assert!(body(&ok).contains(&format!("a={answered}")), "{}", body(&ok));
        assert_eq!(heard(&w), Some(("music".into(), PlayMode::Fill)));
        b_offers(&mut w, &call, seq + 1, (&sdp(SDP_B), &sdp(SDP_A)));
        assert_eq!(heard(&w), None);
    }
    hang_up(&mut w, &call);
}

#[test]
fn no_music_for_a_trunk_that_is_held_with_inactive_or_for_paging() {
    let mut settings = with_music();
    settings.pbx.hold = Hold::Inactive;
    let mut w = settings.begin();
    let call = set_up(&mut w, "", "");
    let hold = audio(Who::B, "8", "a=sendonly\n");
    b_offers(&mut w, &call, 1, (&hold, &audio(Who::A, "8", "a=inactive\n")));
    assert_eq!(heard(&w), None);

    let mut w = with_music().begin();
    let invite = offer(&mut w, &audio(Who::A, "8", "a=recvonly\n"));
    w.answer(Who::B, &invite, 183, "bobtag", &hold);
    w.expect(Who::A, "183");
    assert_eq!(heard(&w), None);
    answer(&mut w, invite, &hold);
    assert_eq!(heard(&w), None);
}

#[test]
fn the_hold_of_an_application_has_music_too() {
    let mut w = with_music().begin();
    set_up(&mut w, "", "");
    assert_eq!(w.control(call_id(&w), &Control::Hold), Ok(()));
    assert!(body(&w.expect(Who::A, "INVITE")).contains("a=sendonly"));
    assert!(body(&w.expect(Who::B, "INVITE")).contains("a=inactive"));
    assert_eq!(heard(&w), Some(("music".into(), PlayMode::Fill)));
}

const CHECKPOINT: SourceCheckpoint = SourceCheckpoint {
    unix_ms: 1,
    ssrc: 2,
    sequence: 3,
    timestamp: 4,
    clock_hz: 8_000,
    packet_ticks: 160,
    renumbering: None,
};

/// An answered call whose caller has heard ringback.
fn after_ringback() -> World {
    let mut w = ringing();
    let invite = offer(&mut w, &sdp(SDP_A));
    w.answer(Who::B, &invite, 180, "bobtag", "");
    w.expect(Who::A, "180");
    w.expect(Who::A, "183");
    w.anchor.side_mut(0, Side::A).source = Some(CHECKPOINT);
    answer(&mut w, invite, &sdp(SDP_B));
    w
}

#[test]
fn the_next_node_continues_the_rtp_source_of_ringback() {
    let record = after_ringback().records[0].clone();
    for mode in [AdoptMode::Address, AdoptMode::Reinvite] {
        let mut w = Settings { seed: 2, ..Settings::new() }.begin();
        w.input(Input::Adopt { record: Box::new(record.clone()), mode });
        assert_eq!(Side::BOTH.map(|side| w.anchor.side(0, side).source), [Some(CHECKPOINT), None]);
        assert!(!processing(&w, Side::A).formats.is_empty(), "the relay would end the source");
    }
}

#[test]
fn a_transferred_side_keeps_its_rtp_source() {
    let mut w = after_ringback();
    let connect = Control::Connect { stays: Side::A, to: "+4940777".into() };
    assert_eq!(w.control(call_id(&w), &connect), Ok(()));
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 200, "caroltag", &sdp(SDP_B));
    assert_eq!(w.anchor.sessions.len(), 1);
    assert_eq!(w.anchor.side(0, Side::A).source, Some(CHECKPOINT));
    assert!(!processing(&w, Side::A).formats.is_empty());
}

#[test]
fn the_prompt_of_an_application_goes_on_at_the_next_node() {
    let mut w = World::new();
    set_up(&mut w, "", "");
    let play = Prompt::Play { sound: "hello".into(), repeat: false };
    assert_eq!(w.control(call_id(&w), &Control::Prompt(Side::A, play)), Ok(()));
    let before = processing(&w, Side::A);
    let record = w.records.last().unwrap().clone();

    let mut w = Settings { seed: 2, ..Settings::new() }.begin();
    w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
    assert_eq!(processing(&w, Side::A), before);
    report(&mut w, MediaReport::Played { side: Side::A, began_ms: 5 });
    assert_eq!(w.audio, [], "that was another prompt");
    sound_ends(&mut w);
    assert_eq!(w.audio[0].what, AudioEventKind::Played("hello".into()));
    assert_eq!(heard(&w), None);
}

#[test]
fn rfc3960_3_2_the_next_180_begins_ringback_again_after_the_audio_of_the_target() {
    let mut w = ringing();
    let invite = offer(&mut w, &sdp(SDP_A));
    w.answer(Who::B, &invite, 180, "bobtag", "");
    w.answer(Who::B, &invite, 183, "bobtag", &sdp(SDP_B));
    assert_eq!(heard(&w), Some(("ring".into(), PlayMode::Until)), "an SDP alone does not end it");
    sound_ends(&mut w);
    assert_eq!(heard(&w), None);
    w.ms(5_000);
    w.answer(Who::B, &invite, 180, "bobtag", "");
    assert_eq!(heard(&w), Some(("ring".into(), PlayMode::Until)));
    assert_eq!(w.cdrs.len(), 0);
}
