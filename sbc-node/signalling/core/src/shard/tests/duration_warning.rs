//! The warning tone before `max-duration` ends a call.

use std::time::Duration;

use super::basic::*;
use super::centre::*;
use super::hoster::*;
use super::world::*;
use crate::contract::{
    AdoptMode, CallState, EndCause, EndedBy, Input, MediaReport, ReplicatedCall, ShardCore,
};
use crate::media::Side;
use crate::routing::TrunkConfig;

const NOBODY: [bool; 2] = [false, false];
const BOTH: [bool; 2] = [true, true];

/// The tone is due 50 s after the answer.
fn limit(trunk: &mut TrunkConfig) {
    trunk.max_duration = Some(Duration::from_secs(60));
    trunk.max_duration_warning = Some(Duration::from_secs(10));
}

fn world() -> World {
    let mut settings = Settings::new();
    limit(&mut settings.one);
    settings.begin()
}

/// Whether the relay plays the tone to sides A and B of the one call that is up. The tone then ends.
fn take_tones(w: &mut World) -> [bool; 2] {
    let session = w.core.calls().find(|call| call.state == CallState::Up).unwrap().media.unwrap();
    Side::BOTH.map(|side| {
        let play = w.anchor.port((session, 0, side)).unwrap().processing.play.clone();
        let Some(play) = play else { return false };
        assert_eq!((&*play.sound, play.repeat), (TrunkConfig::WARNING_TONE, false));
        let report = MediaReport::Played { side, began_ms: play.began_ms };
        w.input(Input::MediaReport { session, report });
        true
    })
}

#[test]
fn both_parties_hear_one_tone_before_the_limit() {
    let mut w = world();
    set_up(&mut w, "", "");
    w.ms(49_500);
    assert_eq!(take_tones(&mut w), NOBODY);
    w.ms(1_000);
    assert_eq!(take_tones(&mut w), BOTH);
    assert!(w.audio.is_empty(), "the end of the tone is no event for applications");
    w.ms(9_000);
    assert_eq!(take_tones(&mut w), NOBODY);
    w.ms(5_000);
    assert_eq!(w.cdrs[0].ended_by, EndedBy::Sbc(EndCause::DurationLimit));
}

#[test]
fn there_is_no_tone_without_the_key_or_without_a_limit() {
    for (max_s, warning_s) in [(Some(60), None), (None, Some(10))] {
        let mut settings = Settings::new();
        settings.one.max_duration = max_s.map(Duration::from_secs);
        settings.one.max_duration_warning = warning_s.map(Duration::from_secs);
        let mut w = settings.begin();
        set_up(&mut w, "", "");
        w.ms(59_000);
        assert_eq!(take_tones(&mut w), NOBODY);
    }
}

#[test]
fn a_call_that_ends_before_its_tone_leaves_no_timer() {
    let mut w = world();
    let call = set_up(&mut w, "", "");
    w.ms(1_000);
    super::session::hang_up(&mut w, &call);
    w.ms(40_000);
    assert!(w.core.is_idle());
}

#[test]
fn after_a_takeover_the_tone_comes_unless_the_former_node_has_played_it() {
    let mut first = world();
    set_up(&mut first, "", "");
    let [record] = &first.records[..] else { panic!("{:?}", first.records) };
    for (failed_s, adopted_s, at_once, later) in
        [(38, 40, NOBODY, BOTH), (48, 53, BOTH, NOBODY), (52, 53, NOBODY, NOBODY)]
    {
        let served_ms = Some(record.answered_ms + failed_s * 1_000);
        let record = Box::new(ReplicatedCall { served_ms, ..record.clone() });
        let mut w = world();
        w.ms(adopted_s * 1_000);
        w.input(Input::Adopt { record, mode: AdoptMode::Address });
        assert_eq!(take_tones(&mut w), at_once, "{failed_s}");
        w.ms((58 - adopted_s) * 1_000);
        assert_eq!(take_tones(&mut w), later, "{failed_s}");
    }
}

/// A carrier with the limit calls user 100, who transfers it to user 101 after `after_s`.
fn transferred(after_s: u64, before_transfer: [bool; 2]) -> Centre {
    let mut settings = hoster();
    limit(&mut settings.pbx);
    let mut c = Centre::begin_with(settings, Services::default());
    let caller = c.caller("100");
    let invite = c.takes(A100, &caller);
    c.wait_s(after_s);
    assert_eq!(take_tones(&mut c.h.w), before_transfer);
    A100.refers(&mut c.h.w, &invite, "sip:101@a.example");
    c.wait_s(1);
    c.takes(A101, &caller);
    c.wait_s(1);
    c
}

#[test]
fn the_time_before_a_transfer_counts_for_the_tone() {
    let mut c = transferred(30, NOBODY);
    c.wait_s(16);
    assert_eq!(take_tones(&mut c.h.w), NOBODY);
    c.wait_s(4);
    assert_eq!(take_tones(&mut c.h.w), BOTH);
}

#[test]
fn after_the_tone_only_the_target_of_a_transfer_hears_it() {
    let mut c = transferred(52, BOTH);
    assert_eq!(take_tones(&mut c.h.w), [false, true]);
    c.wait_s(3);
    assert_eq!(take_tones(&mut c.h.w), NOBODY);
}
