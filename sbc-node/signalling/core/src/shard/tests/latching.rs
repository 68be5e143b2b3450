//! The endpoint that the relay is given for a peer, and the keepalives that a trunk asks for.

use std::time::Duration;

use super::audio::*;
use super::basic::*;
use super::world::*;
use crate::contract::{AdoptMode, Input};
use crate::media::{Latch, Side};
use crate::routing::AudioPolicy;

fn latching(latch: Latch) -> Settings {
    let mut settings = Settings::new();
    settings.pbx.latch = latch;
    settings.one.latch = latch;
    settings
}

/// An SDP of `who` with another host in `c=`.
fn at(who: Who, host: &str) -> String {
    let own = if who == Who::A { "10.0.0.77" } else { "192.0.2.55" };
    audio(who, "8", "").replace(&format!("c=IN IP4 {own}"), &format!("c=IN IP4 {host}"))
}

fn endpoints(w: &World) -> [(String, Latch); 2] {
    Side::BOTH.map(|side| {
        let remote = w.anchor.side(0, side).remote.unwrap();
        (remote.rtp.unwrap().to_string(), remote.latch)
    })
}

fn take_over(old: &World, settings: Settings) -> World {
    let mut w = Settings { seed: 2, ..settings }.begin();
    let record = Box::new(old.records.last().unwrap().clone());
    w.input(Input::Adopt { record, mode: AdoptMode::Address });
    w
}

#[test]
fn only_the_host_of_the_signalling_gets_media_before_it_has_sent_any() {
    for (hosts, latch) in [
        (["10.0.0.1", "192.0.2.1"], Latch::ForceOwnHost),
        (["10.0.0.2", "192.0.2.2"], Latch::Force),
    ] {
        let mut w = latching(Latch::Force).begin();
        let invite = offer(&mut w, &at(Who::A, hosts[0]));
        answer(&mut w, invite, &at(Who::B, hosts[1]));
        let expected = hosts.map(|host| (format!("{host}:40000"), latch));
        assert_eq!(endpoints(&w), expected);
        assert_eq!(endpoints(&take_over(&w, latching(Latch::Force))), expected);
    }
}

#[test]
fn rfc8866_5_7_a_host_name_stands_for_the_host_of_the_signalling() {
    for (latch, ordered) in [(Latch::Auto, Latch::Auto), (Latch::Force, Latch::ForceOwnHost)] {
        let mut w = latching(latch).begin();
        let invite = offer(&mut w, &at(Who::A, "pbx.example.com"));
        assert!(!body(&invite).contains("example.com"));
        answer(&mut w, invite, &at(Who::B, "gateway.example.com"));
        let expected = ["10.0.0.1:40000", "192.0.2.1:40000"].map(|to| (to.to_owned(), ordered));
        assert_eq!(endpoints(&w), expected);
    }
}

#[test]
fn without_latching_a_host_name_is_refused() {
    let mut w = latching(Latch::Off).begin();
    let invite = invite_text(&mut w, &at(Who::A, "pbx.example.com"));
    w.says(Who::A, &invite);
    assert_eq!(w.all(Who::A).last().unwrap().status(), Some(488));
    w.nothing(Who::B);
}

#[test]
fn keepalives_begin_with_the_answer_and_go_on_after_a_takeover() {
    let keepalive = Some(Duration::from_secs(5));
    let settings =
        || with_audio(AudioPolicy { keepalive, ..Default::default() }, Default::default());
    let keepalives = |w: &World| Side::BOTH.map(|side| processing(w, side).keepalive);
    let mut w = settings().begin();
    let invite = offer(&mut w, &audio(Who::A, "8", ""));
    w.answer(Who::B, &invite, 183, "bobtag", &audio(Who::B, "8", ""));
    w.expect(Who::A, "183");
    assert_eq!(keepalives(&w), [None, None]);
    answer(&mut w, invite, &audio(Who::B, "8", ""));
    assert_eq!(keepalives(&w), [keepalive, None]);
    assert_eq!(keepalives(&take_over(&w, settings())), [keepalive, None]);
}
