//! A stored message arrives as it would have at once, and at every phone of its user.

use std::sync::Arc;

use super::{PUSH, flow, pushed, register, settle, with_push};
use crate::consult::WakeReason;
use crate::contract::{Input, ShardCore};
use crate::presence::{MessagePolicy, Policy, PresenceUpdate, Written};
use crate::shard::tests::hoster::*;
use crate::shard::tests::presence::says;
use crate::shard::tests::users;
use crate::shard::tests::world::*;
use crate::sip::{HeaderName, Message};

const TEXT: &str = "Content-Type: text/plain\n\nhi";
const B102: Phone = Phone("102@b.example");

fn hoster_with_inbox() -> Settings {
    Settings { presence: Some(Arc::new(Policy::default())), ..hoster() }
}

/// The stored message of 102@b.example.
fn fetch(h: &mut Hoster) -> Message {
    B102.sends(&mut h.w, "REGISTER", "sip:b.example", "");
    let last = received(&h.w, Who::C).into_iter().rfind(Message::is_request);
    last.unwrap_or_else(|| panic!("no message\n{}", h.w.ladder))
}

/// Registers the desk phone C of bob.
fn desk_registers(w: &mut World, seq: u32) {
    users::register(w, Who::C, seq, &format!("Contact: <sip:bob@{}>\n", Who::C.addr()));
    w.expect(Who::C, "200");
}

fn app_takes(w: &mut World, conn: u64) -> Message {
    let message = w.expect(Who::B, "MESSAGE");
    let answer = response_text(Who::B, &message, 200, "app", "");
    w.input(Input::Message { flow: flow(conn), data: wire_form(&answer).into() });
    message
}

/// An office in which bob has an app that sleeps.
fn sleeping_app(policy: Policy) -> World {
    let mut w = Settings { presence: Some(Arc::new(policy)), ..with_push() }.begin();
    register(&mut w, 1, PUSH);
    w.input(Input::ConnClosed { flow: flow(1) });
    w
}

/// Carol sends a message to bob, which his desk phone takes.
fn desk_takes(w: &mut World, text: &str) {
    says(w, Who::C, "MESSAGE", "bob", &format!("Content-Type: text/plain\n\n{text}"));
    let live = w.expect(Who::C, "MESSAGE");
    w.answer(Who::C, &live, 200, "desk", "");
    w.expect(Who::C, "200");
    settle(w);
    w.ms(5);
}

#[test]
fn the_sender_is_shown_as_in_a_message_that_arrives_at_once() {
    for (sender, number, headers, from) in [
        (B100, "102", "", "sip:100@b.example"),
        (B100, "102", "Privacy: id\n", "sip:anonymous@anonymous.invalid"),
        (A100, "+4940222102", "", "sip:+4930111100@b.example"),
        (A102, "+4940222102", "", "sip:anonymous@anonymous.invalid"),
    ] {
        let mut h = Hoster::begin(hoster_with_inbox());
        let uri = format!("sip:{number}@{}", sender.0.split_once('@').unwrap().1);
        sender.sends(&mut h.w, "MESSAGE", &uri, &format!("{headers}{TEXT}"));
        assert_eq!(sender.status(&h.w), Some(202));
        let message = fetch(&mut h);
        assert_eq!(message.from().unwrap().uri_str, from);
        let text = String::from_utf8_lossy(message.as_bytes());
        assert!(!text.contains("a.example") && !text.contains("Authorization"), "{text}");
        assert!(!message.has(HeaderName::PAssertedIdentity), "{text}");
    }
}

#[test]
fn rfc6140_a_message_keeps_its_encoding_and_the_number_of_a_block() {
    let mut settings = hoster_with_inbox();
    let users = &mut settings.registrar.as_mut().unwrap().users;
    assert!(Arc::make_mut(users).alias("+49402229*@b.example", B102.0));
    let mut h = Hoster::begin(settings);
    let rest = format!("Content-Encoding: deflate\nContent-Language: de\n{TEXT}");
    B100.sends(&mut h.w, "MESSAGE", "sip:+4940222977@b.example", &rest);
    let message = fetch(&mut h);
    assert_eq!(message.request_uri().unwrap().user(), Some("+4940222977"));
    assert_eq!(message.header(HeaderName::ContentEncoding), Some("deflate"));
    assert_eq!(message.header(HeaderName::ContentLanguage), Some("de"));
    assert_eq!(message.body(), b"hi");
}

#[test]
fn a_message_that_one_phone_fetches_stays_for_the_phone_that_sleeps() {
    let mut w = sleeping_app(Policy::default());
    says(&mut w, Who::C, "MESSAGE", "bob", TEXT);
    w.expect(Who::C, "202");
    desk_registers(&mut w, 1);
    let first = w.expect(Who::C, "MESSAGE");
    w.answer(Who::C, &first, 200, "desk", "");
    desk_registers(&mut w, 2);
    w.nothing(Who::C);
    register(&mut w, 2, PUSH);
    app_takes(&mut w, 2);
    assert_eq!(w.core.presence_stats().messages, 0);
}

#[test]
fn a_sleeping_phone_gets_the_last_messages_that_another_phone_has_taken() {
    let messages = MessagePolicy { count: 2, ..MessagePolicy::default() };
    let mut w = sleeping_app(Policy { messages, ..Policy::default() });
    desk_registers(&mut w, 1);
    for text in ["one", "two", "three"] {
        desk_takes(&mut w, text);
        assert_eq!(pushed(&mut w).1.reason, WakeReason::Message);
    }
    register(&mut w, 2, PUSH);
    assert_eq!(app_takes(&mut w, 2).body(), b"two");
    assert_eq!(app_takes(&mut w, 2).body(), b"three");
    w.nothing(Who::C);
    assert_eq!(w.core.presence_stats().messages, 0);
}

#[test]
fn another_node_delivers_a_copy_only_to_the_phone_that_lacks_it() {
    let policy = Policy { replicated: true, ..Policy::default() };
    let mut first = sleeping_app(policy.clone());
    desk_registers(&mut first, 1);
    desk_takes(&mut first, "hi");
    let mut w = sleeping_app(policy);
    for row in first.rows {
        let aor = (*row.aor).into();
        let written = Box::new(Written { row, node: 1, orphan: false, gone: false });
        w.input(Input::PresenceUpdate { aor, update: Box::new(PresenceUpdate::Written(written)) });
    }
    desk_registers(&mut w, 1);
    w.nothing(Who::C);
    register(&mut w, 2, PUSH);
    assert_eq!(app_takes(&mut w, 2).body(), b"hi");
}

#[test]
fn rfc8599_a_phone_that_does_not_answer_a_message_is_woken() {
    let mut w = with_push().begin();
    register(&mut w, 1, PUSH);
    says(&mut w, Who::C, "MESSAGE", "bob", TEXT);
    w.ms(45_000);
    assert_eq!(last_status(&w, Who::C), Some(202));
    assert_eq!(pushed(&mut w).1.reason, WakeReason::Message);
    w.forget(Who::B);
    register(&mut w, 2, PUSH);
    assert_eq!(app_takes(&mut w, 2).body(), b"hi");
}
