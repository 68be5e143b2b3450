//! Audio of bots and callers whose networks delay it, and of calls on hold.

use super::*;

/// The holes between the first and the last sound, in frames.
fn holes(audio: &[u8]) -> Vec<usize> {
    let runs = runs(audio);
    let inner = runs.iter().take(runs.len() - 1).skip(1);
    inner.filter(|(sample, _)| *sample == SILENCE).map(|(_, length)| length / 160).collect()
}

/// Two seconds of sound in real time, in which the network holds the messages back for `stall` frames, twice.
/// Returns that and the next second as the caller hears it.
fn utterance(w: &mut World, stall: u32) -> Vec<u8> {
    let mut held = 0;
    for frame in 0..100 {
        held += 1;
        if !(20..20 + stall).contains(&(frame % 50)) {
            (0..std::mem::take(&mut held)).for_each(|_| w.says(&[1; 160]));
        }
        w.frames(1);
    }
    w.frames(50);
    let played = w.played();
    assert_eq!(played.iter().filter(|sample| **sample == 1).count(), 16_000);
    played
}

#[test]
fn the_lead_grows_with_the_jitter_of_a_bot_in_real_time_and_shrinks_without_it() {
    let mut w = World::up(None);
    assert_eq!(holes(&utterance(&mut w, 10)).len(), 1);
    for _ in 0..3 {
        assert_eq!(holes(&utterance(&mut w, 10)), [0; 0]);
    }
    w.says(&[2; 8_000]);
    w.frames(80);
    assert_eq!(runs(&w.played())[0], (2, 8_000), "a bot that sends ahead does not wait");
    for _ in 0..20 {
        assert_eq!(holes(&utterance(&mut w, 0)), [0; 0]);
    }
    assert_eq!(runs(&utterance(&mut w, 0))[0], (SILENCE, 160));
}

#[test]
fn the_pauses_of_a_bot_that_sends_ahead_keep_their_length() {
    let mut w = World::up(None);
    w.says(&[[1; 8_000], [SILENCE; 8_000]].concat().repeat(3));
    w.frames(300);
    assert_eq!(runs(&w.played()), [(1, 8_000), (SILENCE, 8_000)].repeat(3));
}

#[test]
fn a_gap_between_sentences_that_were_sent_ahead_does_not_lengthen_the_lead() {
    let mut w = World::up(None);
    w.says(&[1; 8_000]);
    w.frames(65);
    w.says(&[1; 8_000]);
    w.frames(90);
    w.played();
    w.says(&[2; 160]);
    w.frames(10);
    assert_eq!(runs(&w.played())[0], LEAD);
}

fn hold(w: &mut World, seq: u32, direction: &str) {
    w.core("INVITE", seq, &format!("{OFFER}a={direction}\r\n"));
    w.core("ACK", seq, "");
}

#[test]
fn audio_and_marks_wait_for_the_end_of_a_hold_and_the_bot_learns_of_both() {
    let mut w = World::up(None);
    hold(&mut w, 2, "sendonly");
    w.says(&[1; 16_000]);
    w.marks("heard");
    w.frames(200);
    assert!(w.packets.is_empty() && w.events("mark").is_empty());
    hold(&mut w, 3, "sendrecv");
    w.frames(100);
    assert_eq!((runs(&w.played()), w.events("mark").len()), (vec![(1, 16_000)], 1));
    assert_eq!(w.events("hold"), [&json!({ "held": true }), &json!({ "held": false })]);

    hold(&mut w, 4, "inactive");
    w.says(&[1; 8_000]);
    w.link(LinkEvent::HungUp);
    w.frames(12);
    w.responds("BYE", 200);
    assert_eq!(w.reports.last().map(|report| report.dropped_ms), Some(1_000));
}

#[test]
fn a_bot_that_sends_silence_during_a_hold_is_not_late_afterwards() {
    let mut w = World::up(None);
    let talk = |w: &mut World, sample, frames| {
        for _ in 0..frames {
            w.says(&[sample; 160]);
            w.frames(1);
        }
    };
    hold(&mut w, 2, "sendonly");
    talk(&mut w, SILENCE, 500);
    hold(&mut w, 3, "sendrecv");
    talk(&mut w, SILENCE, 110);
    w.played();
    talk(&mut w, 1, FIRST_LEAD + 2);
    assert!(w.played().contains(&1));
}

/// Each track sends 200 frames, whose samples are their numbers. The first track stalls for 400 ms, three times.
fn stall(w: &mut World, tracks: usize) {
    let packet = |number: u8| {
        let (sequence, timestamp) = (number.into(), u32::from(number) * 160);
        Header { sequence, timestamp, ..Header::default() }.packet(&[number; 160], 0)
    };
    let mut held = Vec::new();
    for number in 0..200 {
        held.push(packet(number));
        if !(30..50).contains(&(number % 60)) {
            held.drain(..).for_each(|packet| w.handle(Input::Rtp(0, &packet)));
        }
        (1..tracks).for_each(|track| w.handle(Input::Rtp(track, &packet(number))));
        w.frames(1);
    }
}

#[test]
fn a_stall_of_the_caller_adds_no_delay_and_its_lost_audio_is_counted() {
    let mut w = World::up(None);
    stall(&mut w, 1);
    let heard = w.heard();
    assert_eq!((heard.len(), heard.last()), (200 * 160, Some(&199)));
    let missing = heard.iter().filter(|sample| **sample == SILENCE).count();
    assert_eq!(w.reports.last().map(|report| report.dropped_ms as usize), Some(missing / 8));
}

#[test]
fn a_listeners_tracks_stay_together_and_lose_nothing_in_a_stall() {
    let mut w = listening(setup(None)).connected();
    stall(&mut w, 2);
    let track = |name: &str| {
        let frames = w.events("media").into_iter().filter(|media| media["track"] == name);
        Vec::from_iter(frames.map(|media| (&media["timestamp"], &media["payload"])))
    };
    assert_eq!(track("inbound").len(), 200);
    assert_eq!(track("inbound"), track("outbound"));
}

#[test]
fn a_packet_of_20_ms_is_one_frame_whenever_the_first_one_comes() {
    let mut w = World::up(None);
    w.frames(2);
    w.now += Duration::from_millis(7);
    w.caller(0, 1, 160, &[1; 160]);
    w.frames(1);
    assert_eq!(runs(&w.heard()), [(SILENCE, 160), (1, 160)]);
}
