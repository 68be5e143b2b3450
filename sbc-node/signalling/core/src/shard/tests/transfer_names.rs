//! The names that the parties of a transfer see afterwards (RFC 4916).

use super::basic::*;
use super::hoster::*;
use super::world::*;
use crate::contract::{AdoptMode, Input, ReplicatedCall};
use crate::routing::Transfers;
use crate::sip::{HeaderName, Message, Method};

const FROM_CHANGE: &str = "Supported: from-change\n";

/// A transfers B to a target whose 200 has further headers. Returns the first call, and the re-INVITE
/// that B gets.
fn transfer(w: &mut World, of_b: &str, of_target: &str) -> (UpCall, Message) {
    let call = set_up(w, "", of_b);
    let again = transfer_of(w, &call, of_target);
    (call, again)
}

fn transfer_of(w: &mut World, call: &UpCall, of_target: &str) -> Message {
    w.a_sends(&call.ok, "REFER", 102, "Refer-To: <sip:+4940777@10.0.0.9>\n");
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 200, "caroltag", &format!("{of_target}{}", sdp(SDP_B)));
    w.expect(Who::B, "ACK");
    w.expect(Who::B, "INVITE")
}

fn world(is_trusted: bool) -> World {
    carrying_out(is_trusted).begin()
}

fn carrying_out(is_trusted: bool) -> Settings {
    let mut settings = Settings::new();
    settings.pbx.transfers = Transfers::CarryOut;
    settings.one.transfers = Transfers::CarryOut;
    settings.one.trusted = is_trusted;
    settings
}

/// Display name and user part of From.
fn from(request: &Message) -> (&str, &str) {
    let from = request.from().unwrap();
    (from.display_raw, from.uri().unwrap().user().unwrap())
}

#[test]
fn rfc4916_4_4_only_a_peer_with_from_change_gets_another_uri() {
    for (supported, shown) in [(FROM_CHANGE, ("", "+4940777")), ("", ("\"+4940777\"", "+4989555"))]
    {
        let (call, again) = transfer(&mut world(false), supported, "");
        assert_eq!(from(&again), shown);
        assert_eq!(again.from_tag(), call.invite.from_tag());
        assert!(!again.has(HeaderName::PAssertedIdentity));
    }
}

#[test]
fn the_next_node_knows_which_peer_has_from_change() {
    for (supported, shown) in [(FROM_CHANGE, "+4940777"), ("", "+4989555")] {
        let mut first = world(false);
        let call = set_up(&mut first, "", supported);
        // The answer is too old for its 2xx to be repeated.
        let record = ReplicatedCall { answered_ms: 0, ..first.records.last().unwrap().clone() };
        let mut w = Settings { seed: 2, ..carrying_out(false) }.begin();
        w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
        assert_eq!(from(&transfer_of(&mut w, &call, "")).1, shown);
    }
}

#[test]
fn rfc3325_the_identity_of_the_target_counts_and_crosses_only_between_trusted_peers() {
    let asserted = "P-Asserted-Identity: \"Carol\" <sip:+4940888@carrier.example>\n";
    let (_, again) = transfer(&mut world(true), FROM_CHANGE, asserted);
    assert_eq!(from(&again), ("\"Carol\"", "+4940888"));
    assert_eq!(again.header(HeaderName::PAssertedIdentity), Some("<sip:+4940888@203.0.113.9>"));
    let (_, again) = transfer(&mut world(false), FROM_CHANGE, asserted);
    assert_eq!(from(&again), ("", "+4940777"));
}

#[test]
fn rfc3323_a_target_that_withholds_its_name_is_known_only_to_trusted_peers() {
    let (_, again) = transfer(&mut world(false), FROM_CHANGE, "Privacy: id\n");
    assert_eq!(from(&again).1, "anonymous");
    assert!(!String::from_utf8_lossy(again.as_bytes()).contains("4940777"));
    let (_, again) = transfer(&mut world(true), FROM_CHANGE, "Privacy: id\n");
    assert_eq!(from(&again).1, "anonymous");
    assert_eq!(again.header(HeaderName::Privacy), Some("id"));
    assert_eq!(again.header(HeaderName::PAssertedIdentity), Some("<sip:+4940777@203.0.113.9>"));
}

#[test]
fn the_target_of_a_second_transfer_sees_the_target_of_the_first() {
    let mut w = world(false);
    let (call, again) = transfer(&mut w, "", "");
    w.answer(Who::B, &again, 200, "", &sdp(SDP_B));
    w.forget(Who::A);
    let rest = "Refer-To: <sip:+4930555@203.0.113.9>\n";
    w.b_sends(&call.invite, "bobtag", "REFER", 7, rest);
    assert_eq!(from(&w.expect(Who::A, "INVITE sip:+4930555@")).1, "+4940777");
}

fn last_invite(w: &World, who: Who) -> Message {
    received(w, who).into_iter().rfind(|m| m.method() == Some(&Method::Invite)).unwrap()
}

#[test]
fn an_extension_is_shown_only_within_its_tenant() {
    for (caller, target, uri, shown) in [
        (A102, A101, "sip:101@a.example", "101"),
        (B100, A101, "sip:101@a.example", "+4930111101"),
        (B100, A102, "sip:102@a.example", "anonymous"),
    ] {
        let mut h = Hoster::begin(hoster());
        let rest = format!("{FROM_CHANGE}{}", sdp(SDP_A));
        caller.sends(&mut h.w, "INVITE", "tel:+4930111100", &rest);
        let invite = A100.answers(&mut h.w);
        acknowledge(&mut h.w, caller.who());
        A100.refers(&mut h.w, &invite, uri);
        target.answers(&mut h.w);
        assert_eq!(from(&last_invite(&h.w, caller.who())).1, shown, "{}", h.w.ladder);
    }
}

#[test]
fn a_carrier_is_told_the_caller_id_of_the_target() {
    let mut h = Hoster::begin(hoster());
    h.causes(A100, Cause::Transfer, "sip:101@a.example");
    A101.answers(&mut h.w);
    let again = last_invite(&h.w, Who::A);
    assert_eq!(again.header(HeaderName::PAssertedIdentity), Some("<sip:+4930111101@10.0.0.9>"));
}
