//! The ban of an office behind NAT lets its emergency calls pass, and still stops floods and guessers.

use std::time::Duration;

use super::super::basic::{SDP_A, sdp};
use super::super::hoster::{acknowledge, last_status, received};
use super::super::world::Who;
use super::stage::Stage;
use super::{Mode, State};
use crate::contract::ShardCore;
use crate::guard::{Ban, BanEvent, BanReason};
use crate::net::Flow;

const EMERGENCY: &str = "sip:112@example.com";
const REGISTRAR: &str = "sip:example.com";

/// Another device behind the caller's NAT.
fn neighbour(s: &Stage, port: u16) -> Flow {
    Flow { remote: (s.flow.remote.ip(), port).into(), ..s.flow }
}

#[test]
fn the_emergency_call_of_a_banned_office_is_answered_and_acknowledged() {
    let mut s = Stage::new(Mode::Phone, State::Banned);
    s.caller_calls(EMERGENCY);
    let invite = s.carriers_invite().unwrap();
    s.w.answer(Who::A, &invite, 200, "carrier", &sdp(SDP_A));
    acknowledge(&mut s.w, Who::B);
    let has_ack = received(&s.w, Who::A).iter().any(|it| it.as_bytes().starts_with(b"ACK"));
    assert!(has_ack, "{}", s.w.ladder);
}

#[test]
fn a_ban_lets_only_the_registered_phone_refresh_until_it_sends_a_wrong_password() {
    let mut s = Stage::new(Mode::Phone, State::Banned);
    for (flow, password, status) in [
        (neighbour(&s, 40_000), "secret", None),
        (s.flow, "secret", Some(200)),
        (s.flow, "guessed", Some(401)),
        (s.flow, "secret", None),
    ] {
        s.w.seen.clear();
        s.sends(flow, "REGISTER", REGISTRAR, password);
        assert_eq!(last_status(&s.w, Who::B), status, "{flow:?} {password}");
    }
    s.caller_calls(EMERGENCY);
    assert!(s.is_carrier_reached());
}

#[test]
fn a_banned_neighbour_has_few_guesses_by_emergency_calls_and_cannot_stop_the_phone() {
    let mut s = Stage::new(Mode::Phone, State::Banned);
    for port in 40_000..40_020 {
        s.sends(neighbour(&s, port), "INVITE", EMERGENCY, "guessed");
    }
    s.sends(neighbour(&s, 40_020), "INVITE", EMERGENCY, "secret");
    assert!(!s.is_carrier_reached());
    let parsed = (0..10_000).filter(|_| s.w.core.accepts_data(s.w.now, &neighbour(&s, 41_000)));
    assert!(parsed.count() < 100);
    s.caller_calls(EMERGENCY);
    assert!(s.is_carrier_reached());
}

#[test]
fn a_locked_phone_with_its_right_password_earns_no_ban() {
    for (password, is_banned) in [("secret", false), ("guessed", true)] {
        let mut s = Stage::new(Mode::Phone, State::CallerLocked);
        for _ in 0..30 {
            s.w.now += Duration::from_secs(1);
            s.sends(s.flow, "REGISTER", REGISTRAR, password);
            assert_eq!(last_status(&s.w, Who::B), Some(401));
        }
        assert_eq!(s.guard().find(s.w.now, s.flow.remote.ip()).is_some(), is_banned);
        s.caller_calls(EMERGENCY);
        assert!(s.is_carrier_reached());
    }
}

#[test]
fn the_kernel_gets_the_bans_of_strangers_and_of_operators() {
    let s = Stage::new(Mode::Phone, State::Banned);
    let (guard, now) = (s.guard(), s.w.now);
    let [office, stranger] = [Who::B, Who::C].map(|who| guard.find(now, who.addr().ip()).unwrap());
    assert!(guard.is_partial(now, &office) && !guard.is_partial(now, &stranger));
    assert!(!s.w.core.accepts_data(now, &Who::C.flow()));

    let manual = Ban { reason: BanReason::Manual, ..office };
    assert!(!guard.is_partial(now, &manual));
    guard.ban(manual).unwrap();
    assert!(!s.w.core.accepts_data(now, &s.flow));

    // The registration that another node has accepted arrives after the ban.
    guard.note_known_host(now, Who::C.addr().ip());
    let last = std::iter::from_fn(|| guard.poll()).last();
    assert_eq!(last, Some(BanEvent::Partial(stranger.net)));
}
