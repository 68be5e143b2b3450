//! A phone that is known only by its host may make an emergency call, and only in its own name.

use std::sync::Arc;

use super::super::basic::{SDP_A, sdp};
use super::super::hoster::{ANONYMOUS, last_status};
use super::super::world::Who;
use super::stage::{ORDINARY, Stage};
use super::{Mode, State};
use crate::contract::Input;
use crate::registrar::SpeedDials;
use crate::sip::HeaderName;

const EMERGENCY: &str = "sip:112@example.com";

#[test]
fn an_ims_phone_at_a_new_port_keeps_its_asserted_identity() {
    for from in ["<sip:bob@example.com>", "<sip:anonymous@example.com>"] {
        let mut s = Stage::new(Mode::ImsPhone, State::NewPort);
        s.from = from;
        s.caller_calls(EMERGENCY);
        let invite = s.carriers_invite().unwrap();
        assert_eq!(invite.header(HeaderName::PAssertedIdentity), Some("<sip:bob@example.com>"));
    }
}

#[test]
fn an_anonymous_ims_phone_at_a_new_port_is_known_by_its_contact() {
    let mut s = Stage::new(Mode::ImsPhone, State::NewPort);
    s.from = ANONYMOUS;
    s.caller_calls(EMERGENCY);
    let invite = s.carriers_invite().unwrap();
    assert_eq!(invite.header(HeaderName::PAssertedIdentity), Some("<sip:bob@example.com>"));
}

#[test]
fn another_name_at_the_host_of_a_phone_is_a_stranger() {
    for (mode, state, status) in [
        (Mode::ImsPhone, State::NewPort, 403),
        (Mode::CachedPhone, State::NewPort, 403),
        (Mode::DirectoryPhone, State::DirectoryDown, 503),
    ] {
        let mut s = Stage::new(mode, state);
        s.from = "<sip:eve@example.com>";
        s.caller_calls(EMERGENCY);
        assert_eq!(last_status(&s.w, Who::B), Some(status), "{mode:?}");
    }
}

#[test]
fn a_wrong_password_is_refused_while_the_directory_answers() {
    let mut s = Stage::new(Mode::DirectoryPhone, State::Healthy);
    s.sends(s.flow, "INVITE", EMERGENCY, "guessed");
    assert_eq!(last_status(&s.w, Who::B), Some(407));
}

#[test]
fn an_emergency_number_gives_no_right_to_replace_a_dialog() {
    for (mode, state, status) in [
        (Mode::ImsPhone, State::NewPort, 403),
        (Mode::CachedPhone, State::NewPort, 403),
        (Mode::DirectoryPhone, State::DirectoryDown, 503),
        (Mode::Phone, State::CallerLocked, 407),
    ] {
        let mut s = Stage::new(mode, state);
        s.headers = "Replaces: other;to-tag=a;from-tag=b\n";
        s.caller_calls(EMERGENCY);
        assert_eq!(last_status(&s.w, Who::B), Some(status), "{mode:?}");
    }
}

#[test]
fn a_phone_that_is_known_only_by_its_host_cannot_transfer_its_emergency_call() {
    for (mode, state, is_refused) in [
        (Mode::ImsPhone, State::NewPort, true),
        (Mode::CachedPhone, State::NewPort, true),
        (Mode::DirectoryPhone, State::DirectoryDown, true),
        (Mode::CachedPhone, State::Healthy, false),
    ] {
        let mut s = Stage::new(mode, state);
        s.caller_calls(EMERGENCY);
        let invite = s.carriers_invite().unwrap();
        s.w.answer(Who::A, &invite, 200, "centre", &sdp(SDP_A));
        let ok = s.w.all(Who::B).pop().unwrap();
        s.sends_in_dialog(&ok, "ACK", 0, "");
        s.sends_in_dialog(&ok, "REFER", 1, &format!("Refer-To: <{ORDINARY}>\n"));
        assert_eq!(last_status(&s.w, Who::B) == Some(403), is_refused, "{mode:?}\n{}", s.w.ladder);
    }
}

#[test]
fn no_speed_dial_turns_an_emergency_number_into_an_ordinary_call() {
    for (mode, state) in [
        (Mode::Phone, State::CallerLocked),
        (Mode::CachedPhone, State::NewPort),
        (Mode::DirectoryPhone, State::DirectoryDown),
    ] {
        let mut s = Stage::new(mode, state);
        let mut dials = SpeedDials::default();
        // `translate-in` makes 112 of this code.
        assert!(dials.insert("", "0112", "+4989777"));
        let registrar = Arc::make_mut(&mut s.w.config).registrar.as_mut().unwrap();
        Arc::make_mut(&mut registrar.policy).speed_dials = Arc::new(dials);
        s.w.input(Input::Configure(s.w.config.clone()));
        s.caller_calls("sip:0112@example.com");
        let invite = s.carriers_invite().unwrap();
        assert_eq!(invite.request_uri().unwrap().user(), Some("112"), "{mode:?}");
    }
}

#[test]
fn rfc3261_18_1_1_an_ordinary_ims_call_by_tcp_needs_a_phone_without_nat() {
    for (contact, is_reached) in [(None, true), (Some("192.168.1.5:5060"), false)] {
        let mut s = Stage::with_contact(Mode::ImsPhone, State::NewTransport, contact);
        s.caller_calls(ORDINARY);
        assert_eq!(s.is_carrier_reached(), is_reached, "{contact:?}");
    }
}
