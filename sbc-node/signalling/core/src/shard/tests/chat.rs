//! The shard's part of chat rooms: which MESSAGEs reach the component, and how its texts reach the phones.

use std::sync::Arc;

use super::hoster::*;
use super::world::*;
use crate::consult::{Reply, ServiceQuery};
use crate::contract::{
    ChatMessage, ChatPolicy, ChatReply, ComponentCommand, Input, ShardCore, TextToUser,
};
use crate::routing::RouteTarget;
use crate::sip::HeaderName;

const TEXT: &str = "Content-Type: text/plain\n\nhello";

fn settings() -> Settings {
    let mut settings = Settings { presence: Some(Arc::default()), ..hoster() };
    let policy = ChatPolicy { prefix: "chat-".into(), rooms_max: 10, members_max: 10 };
    settings.calls.chat = Some(Arc::new(policy));
    settings
}

#[test]
fn a_text_waits_for_the_room_and_names_its_authenticated_sender() {
    let mut h = Hoster::begin(settings());
    for (reply, status) in [(ChatReply::Done, 200), (ChatReply::NotAMember, 403)] {
        A101.sends(&mut h.w, "MESSAGE", "sip:Chat-X@a.example", TEXT);
        let (id, query) = h.w.service_queries.pop_front().unwrap();
        let ServiceQuery::Chat(message) = query else { panic!("{query:?}") };
        let wanted =
            ChatMessage { sender: A101.0.into(), room: message.room.clone(), text: "hello".into() };
        assert_eq!(message, wanted);
        assert!(message.room.eq_ignore_ascii_case("chat-x"));
        h.w.input(Input::Answered { id, reply: Reply::Chat(reply) });
        assert_eq!(A101.status(&h.w), Some(status));
    }
}

#[test]
fn other_bodies_other_tenants_and_barred_rooms_do_not_reach_the_component() {
    let mut settings = settings();
    let barred = RouteTarget::Reject(403);
    settings.routes.insert(0, route(prefixes(&["chat-b"]), barred));
    let mut h = Hoster::begin(settings);
    let long = format!("{TEXT}{}", "x".repeat(ChatMessage::TEXT_BYTES_MAX));
    for (uri, rest, status) in [
        ("sip:chat-x@a.example", "Content-Type: application/im-iscomposing+xml\n\n<x/>", 200),
        ("sip:chat-x@a.example", "Content-Type: image/png\n\nx", 415),
        ("sip:chat-x@a.example", &long, 413),
        ("sip:chat-barred@a.example", TEXT, 403),
    ] {
        A100.sends(&mut h.w, "MESSAGE", uri, rest);
        assert_eq!(A100.status(&h.w), Some(status), "{uri} {rest}");
    }
    B100.sends(&mut h.w, "MESSAGE", "sip:chat-x@a.example", TEXT);
    assert!(B100.status(&h.w).is_some_and(|status| status >= 400), "{}", h.w.ladder);
    assert!(h.w.service_queries.is_empty());
}

#[test]
fn a_text_of_a_room_reaches_a_phone_and_only_an_invitation_waits_for_an_absent_user() {
    let mut h = Hoster::begin(settings());
    let mut send = |to: &str, waits_for_user| {
        let from = "sip:chat-x@a.example".into();
        let text = TextToUser { to: to.into(), from, text: "ann: hi".into(), waits_for_user };
        h.w.order(ComponentCommand::Text(text));
        h.w.core.presence_stats().messages
    };
    assert_eq!(send("absent@a.example", false), 0);
    assert_eq!(send("absent@a.example", true), 1);
    send(A100.0, false);
    let message = received(&h.w, A100.who()).pop().unwrap();
    assert_eq!(message.body(), b"ann: hi");
    assert!(message.header(HeaderName::From).unwrap().starts_with("<sip:chat-x@a.example>;tag="));
}
