//! The SIP traffic of one day.

use std::collections::BTreeMap;

use sbc_kit::dialog::Dialog;
use sbc_kit::message::Head;
use sbc_kit::phone::Phone;
use sbc_tests::authority::Authority;
use sbc_tests::net::{ip, socket_in};

use crate::audio::Audio;
use crate::config::{self, ABSENT_USER, DOMAIN, OUTSIDE};
use crate::party::{Party, TAG, Transport};

const TRANSPORTS: [Transport; 3] = [Transport::Udp, Transport::Tcp, Transport::Tls];

/// The CDRs that each phone causes, by their status.
const CDRS_OF_PHONE: [(u64, u64); 4] = [(200, 2), (404, 1), (486, 1), (487, 1)];

/// The CDRs that the traffic of a day must leave, by their status.
pub(crate) fn expected_cdrs(phones: u64) -> BTreeMap<u64, u64> {
    BTreeMap::from(CDRS_OF_PHONE.map(|(status, count)| (status, count * phones)))
}

/// The number of a phone's recorded call. No number returns on a later day.
pub(crate) fn recorded_number(day: u64, phone: u64) -> String {
    format!("+4930{day:04}{phone:04}")
}

/// Plays the day, and returns its phones. They never unregister or unsubscribe, so their state must expire.
pub(crate) fn play(
    day: u64,
    count: u64,
    ns: &str,
    authority: &Authority,
    carrier: &mut Party,
) -> Vec<Party> {
    let mut phones = Vec::new();
    for (index, transport) in (0..count).zip(TRANSPORTS.into_iter().cycle()) {
        let mut phone = Party::phone(ns, &config::user(day, index), transport, authority);
        let number = recorded_number(day, index);
        register(&mut phone);
        subscribe(&mut phone);
        call_out(&mut phone, carrier, &number);
        call_in(&mut phone, carrier);
        call_busy(&mut phone, carrier, &format!("{number}1"));
        call_and_cancel(&mut phone, carrier, &format!("{number}2"));
        call_without_route(&mut phone, &number.replace("+49", "+44"));
        // The first NOTIFY, and at least one for the calls.
        phone.expect_notifications(2);
        phones.push(phone);
    }
    leave_message(&mut phones[0]);
    phones
}

/// Sends a request with the name of a known scanner, from an address that changes daily.
pub(crate) fn provoke_ban(day: u64, ns: &str) {
    let host = format!("10.1.0.{}", 128 + day % 120);
    ip(&format!("-n {ns} route replace local {host} dev lo"));
    let phone = Phone::new(socket_in(ns, &format!("{host}:0")));
    let uri = format!("sip:100@{DOMAIN}");
    let dialog = Dialog { seq: 1, ..Dialog::new(&format!("scan-{day}"), &uri, "scan", &uri) };
    let head = dialog.request("OPTIONS", &phone.via("scan"));
    phone.send((OUTSIDE, 5060), &head.header("User-Agent", "friendly-scanner").end());
}

fn register(phone: &mut Party) {
    let dialog = Dialog { target: format!("sip:{DOMAIN}"), ..phone.dialog_with(&phone.user) };
    let request = phone.send_authorized(dialog, "REGISTER", Head::end);
    phone.expect_response(&request, 200);
}

/// Subscribes to the BLF of the phone's own user.
fn subscribe(phone: &mut Party) {
    let finish = |head: Head| head.header("Event", "dialog").header("Expires", 3_600).end();
    let request = phone.send_authorized(phone.dialog_with(&phone.user), "SUBSCRIBE", finish);
    phone.expect_response(&request, 200);
    phone.expect_notifications(1);
}

fn leave_message(phone: &mut Party) {
    let finish = |head: Head| head.header("Content-Type", "text/plain").body("Please call me.");
    let request = phone.send_authorized(phone.dialog_with(ABSENT_USER), "MESSAGE", finish);
    phone.expect_response(&request, 202);
}

/// An answered call to the carrier, which the SBC records.
fn call_out(phone: &mut Party, carrier: &mut Party, number: &str) {
    let mut audio = phone.audio();
    let dialog = phone.dialog_with(number);
    let request = phone.send_authorized(dialog, "INVITE", |head| head.sdp(&audio.sdp()));
    phone.expect_trying(&request);
    let (invite, mut callee_audio) = answer(carrier, number);
    audio.follow(&phone.expect_response(&request, 200));
    carrier.expect_request("ACK", &invite);
    audio.talk_with(&mut callee_audio);
    hang_up(carrier, &invite, phone, &request.dialog);
}

/// An answered call from the carrier, whose audio the kernel may relay.
fn call_in(phone: &mut Party, carrier: &mut Party) {
    let mut audio = carrier.audio();
    let user = phone.user.clone();
    let dialog = carrier.dialog_with(&user);
    let request = carrier.send_request(dialog, "INVITE", |head| head.sdp(&audio.sdp()));
    carrier.expect_trying(&request);
    let (invite, mut callee_audio) = answer(phone, &user);
    audio.follow(&carrier.expect_response(&request, 200));
    phone.expect_request("ACK", &invite);
    audio.talk_with(&mut callee_audio);
    hang_up(phone, &invite, carrier, &request.dialog);
}

fn call_busy(phone: &mut Party, carrier: &mut Party, number: &str) {
    let offer = phone.audio().sdp();
    let request = phone.send_authorized(phone.dialog_with(number), "INVITE", |it| it.sdp(&offer));
    phone.expect_trying(&request);
    let invite = carrier.expect_invite(number);
    carrier.respond(&invite, "486 Busy Here", "");
    phone.expect_response(&request, 486);
}

fn call_and_cancel(phone: &mut Party, carrier: &mut Party, number: &str) {
    let offer = phone.audio().sdp();
    let request = phone.send_authorized(phone.dialog_with(number), "INVITE", |it| it.sdp(&offer));
    phone.expect_trying(&request);
    let invite = carrier.expect_invite(number);
    carrier.respond(&invite, "180 Ringing", "");
    phone.cancel(&request);
    let cancel = carrier.expect_request("CANCEL", &invite);
    carrier.respond(&cancel, "200 OK", "");
    carrier.respond(&invite, "487 Request Terminated", "");
    phone.expect_response(&request, 487);
}

fn call_without_route(phone: &mut Party, number: &str) {
    let offer = phone.audio().sdp();
    let request = phone.send_authorized(phone.dialog_with(number), "INVITE", |it| it.sdp(&offer));
    phone.expect_response(&request, 404);
}

/// Answers the call to `user`, and returns its INVITE.
fn answer(callee: &mut Party, user: &str) -> (String, Audio) {
    let invite = callee.expect_invite(user);
    let mut audio = callee.audio();
    audio.follow(&invite);
    callee.respond(&invite, "200 OK", &audio.sdp());
    (invite, audio)
}

fn hang_up(callee: &mut Party, invite: &str, caller: &mut Party, of_caller: &Dialog) {
    let bye = callee.send_request(Dialog::of_callee(invite, TAG), "BYE", Head::end);
    caller.expect_bye(of_caller);
    callee.expect_response(&bye, 200);
}
