//! Direct media between the peers of one zone, and between phones behind one NAT.

use super::audio::*;
use super::basic::{UpCall, a_acks};
use super::negotiation::take_over;
use super::session::hang_up;
use super::world::*;
use crate::contract::{AdoptMode, Control, Input};
use crate::media::{MediaId, Side};
use crate::sip::Message;

const OF_A: &str = "10.0.0.77:40000";
const OF_B: &str = "192.0.2.55:40000";

fn zoned(of_a: &str, of_b: &str) -> Settings {
    let mut settings = Settings::new();
    settings.pbx.direct_media.zone = Some(of_a.into());
    settings.one.direct_media.zone = Some(of_b.into());
    settings
}

/// The address to which the reader of a message sends its audio.
fn destination(message: &Message) -> String {
    crate::sdp::Sdp::parse(message.body()).unwrap().stream(0).unwrap().rtp.unwrap().to_string()
}

fn relay_port(w: &World, side: Side) -> String {
    w.anchor.side(0, side).local.unwrap().rtp.to_string()
}

fn direct_call(w: &mut World) -> UpCall {
    let invite = offer(w, &audio(Who::A, "8 101", EVENTS));
    let call = answer(w, invite, &audio(Who::B, "8 101", EVENTS));
    assert_eq!([destination(&call.invite), destination(&call.ok)], [OF_A, OF_B]);
    w.nothing(Who::A);
    w.nothing(Who::B);
    call
}

/// A peer accepts the SBC's re-INVITE with this SDP. Returns the address that it was offered.
fn accepts(w: &mut World, who: Who, sdp: &str) -> String {
    let invite = w.expect(who, "INVITE");
    w.answer(who, &invite, 200, "", sdp);
    w.expect(who, "ACK");
    destination(&invite)
}

/// Another node goes on with the call. It repeats the 2xx, because it knows of no ACK.
fn successor_of(w: &World, call: &UpCall, settings: Settings) -> World {
    let mut successor = take_over(settings, w.records.last().unwrap());
    successor.expect(Who::A, "200");
    a_acks(&mut successor, &call.ok);
    successor
}

fn both_accept(w: &mut World) -> [String; 2] {
    [Who::A, Who::B].map(|who| accepts(w, who, &audio(who, "8 101", EVENTS)))
}

#[test]
fn peers_of_one_zone_send_to_each_other_and_follow_each_change() {
    let mut w = zoned("lan", "lan").begin();
    let call = direct_call(&mut w);
    assert!(body(&call.ok).contains("o=- ") && !body(&call.ok).contains("o=x"));
    let moved = audio(Who::B, "8 101", EVENTS).replace("40000", "40010");
    let (offered, answered) = b_offers(&mut w, &call, 1, (&moved, &audio(Who::A, "8 101", EVENTS)));
    assert_eq!([destination(&offered), destination(&answered)], ["192.0.2.55:40010", OF_A]);

    // The relay gets no packets, which is no reason to end the call.
    w.input(Input::MediaTimeout { session: MediaId(w.records[0].id.0) });
    w.nothing(Who::A);
    hang_up(&mut w, &call);
    assert!(w.cdrs[0].media.is_empty());
}

#[test]
fn peers_of_different_zones_send_to_the_relay() {
    let mut w = zoned("lan", "wan").begin();
    let invite = offer(&mut w, &audio(Who::A, "8", ""));
    let call = answer(&mut w, invite, &audio(Who::B, "8", ""));
    assert_eq!(destination(&call.invite), relay_port(&w, Side::B));
    assert_eq!(destination(&call.ok), relay_port(&w, Side::A));
    w.nothing(Who::A);
}

#[test]
fn the_media_comes_back_for_an_application_also_after_a_takeover() {
    let mut w = zoned("lan", "lan").begin();
    let call = direct_call(&mut w);
    let id = w.records[0].id;
    let mut w = successor_of(&w, &call, zoned("lan", "lan"));
    w.nothing(Who::A);
    let prompt = crate::contract::Prompt::Listen;
    w.control(id, &Control::Prompt(Side::A, prompt)).unwrap();
    assert_eq!(both_accept(&mut w), Side::BOTH.map(|side| relay_port(&w, side)));
    w.nothing(Who::A);
}

#[test]
fn a_takeover_by_re_invite_keeps_the_media_direct_while_the_zone_lasts() {
    let mut w = zoned("lan", "lan").begin();
    let call = direct_call(&mut w);
    let record = Box::new(w.records.last().unwrap().clone());
    let mut successor = Settings { seed: 2, ..zoned("lan", "lan") }.begin();
    successor.input(Input::Adopt { record, mode: AdoptMode::Reinvite });
    assert_eq!(both_accept(&mut successor), [OF_B, OF_A]);
    successor.nothing(Who::A);

    let mut successor = successor_of(&w, &call, Settings::new());
    assert_eq!(both_accept(&mut successor), Side::BOTH.map(|side| relay_port(&successor, side)));
}
