//! Messages in both directions (RFC 7572), with their addresses and errors (RFC 7247).

use super::*;
use crate::deliveries::OF_CONTACT_MAX;
use crate::text::TEXT_BYTES_MAX;

/// The server answers the ping behind the last message, after these stanzas with the message's id.
fn pong(w: &mut World, before: &str) {
    let ping = w.stanzas.pop().unwrap();
    let (id, from) = (ping.attribute("id"), ping.attribute("to"));
    let answer = format!("{before}<iq from='{from}' id='ID' type='error'>{}</iq>", error("gone"));
    w.server_sends(&answer.replace("ID", id));
}

fn chat(from: &str, to: &str, content: &str) -> String {
    format!("<message from='{from}' to='{to}' id='7' type='chat'>{content}</message>")
}

#[test]
fn a_message_at_any_node_leaves_once_and_is_answered_when_the_server_has_it() {
    let mut w = World::new(2, Server::Up);
    let rest = format!("Subject: Hi\r\nContent-Language: de\r\n{}", plain("<b>\u{1}&"));
    let message = w.request("MESSAGE", JULIET, "", &rest);
    w.core_sends(1, message.clone());
    w.core_sends(1, message.clone());
    assert_eq!((w.sip.len(), w.stanzas.len()), (0, 2));
    pong(&mut w, "");
    assert_eq!(w.take_status(), 200);
    w.core_sends(1, message);
    assert_eq!(w.take_status(), 200);
    let stanza = "<message from='10@sip.example' to='juliet@chat.example' id='0000000000000-000001-1' \
        type='chat' xml:lang='de'><subject>Hi</subject><body>&lt;b&gt;\u{fffd}&amp;</body></message>";
    assert_eq!(w.take_stanzas(), [stanza]);
    assert_eq!((w.count_rows("xmpp/errand/"), w.status(1).counts.to_xmpp.passed), (0, 1));
}

#[test]
fn rfc7247_7_1_a_bounce_of_the_recipient_becomes_the_status() {
    let mut w = World::new(1, Server::Up);
    for (from, condition, status) in [
        ("juliet@chat.example", "service-unavailable", 403),
        ("juliet@chat.example/phone", "item-not-found", 604),
        ("chat.example", "remote-server-timeout", 504),
        ("tybalt@chat.example", "forbidden", 200),
    ] {
        let message = w.request("MESSAGE", JULIET, "", &plain("hi"));
        w.core_sends(0, message);
        pong(
            &mut w,
            &format!("<message from='{from}' id='ID' type='error'>{}</message>", error(condition)),
        );
        assert_eq!(w.take_status(), status, "{condition}");
    }
}

#[test]
fn the_next_holder_sends_an_unconfirmed_message_and_silence_ends_in_504() {
    let mut w = World::new(3, Server::Up);
    let message = w.request("MESSAGE", JULIET, "", &plain("hi"));
    w.core_sends(2, message);
    let first = w.take_stanzas();
    w.kill(0);
    assert_eq!(w.take_stanzas(), first);
    w.pass_ms(15_000);
    assert_eq!((w.take_status(), w.count_rows("xmpp/errand/")), (504, 0));
}

#[test]
fn a_request_is_refused_for_its_sender_its_recipient_or_its_body() {
    let mut w = World::new(1, Server::Up);
    let typed = |kind: &str| plain("x").replace("text/plain", kind);
    for (method, user, rest, status) in [
        ("MESSAGE", JULIET, plain("hi").replace("office", "other-tenant"), 403),
        ("MESSAGE", JULIET, format!("Privacy: id\r\n{}", plain("hi")), 403),
        ("MESSAGE", "juliet*elsewhere.example", plain("hi"), 404),
        ("MESSAGE", "*chat.example", plain("hi"), 404),
        ("MESSAGE", "a%00b", plain("hi"), 404),
        ("MESSAGE", JULIET, plain(&"x".repeat(TEXT_BYTES_MAX + 1)), 413),
        ("MESSAGE", JULIET, typed("text/html"), 415),
        ("MESSAGE", JULIET, typed("application/im-iscomposing+xml"), 200),
        ("SUBSCRIBE", JULIET, "Event: dialog\r\n\r\n".to_owned(), 489),
        ("SUBSCRIBE", JULIET, "Event: presence\r\nExpires: 5\r\n\r\n".to_owned(), 423),
        ("SUBSCRIBE", JULIET, "Event: presence\r\nAccept: text/plain\r\n\r\n".to_owned(), 406),
        ("INVITE", JULIET, "\r\n".to_owned(), 405),
    ] {
        let request = w.request(method, user, "", &rest);
        w.core_sends(0, request);
        assert_eq!(w.take_status(), status, "{user} {rest:.99}");
    }
    w.pass_ms(1_000);
    assert_eq!(w.take_stanzas(), [""; 0]);
}

#[test]
fn rfc7247_6_an_answer_finds_its_way_back_whatever_the_names() {
    let mut w = World::new(1, Server::Up);
    for (user, localpart, contact, jid) in [
        ("10", "10", JULIET, "juliet@chat.example"),
        ("Al", "\\41l", "d'artagnan*partner.example", "d\\27artagnan@partner.example"),
        ("m&m", "m\\26m", "10%3Ax*chat.example", "10\\3ax@chat.example"),
        ("ren%C3%A9", "rené", "a*b%5Cc*chat.example", "a*b\\c@chat.example"),
    ] {
        let rest = plain("hi").replace(":10%40", &format!(":{user}%40"));
        let message = w.request("MESSAGE", contact, "", &rest);
        w.core_sends(0, message);
        let sent = take(&mut w.stanzas).remove(0);
        let own = format!("{localpart}@sip.example");
        assert_eq!([sent.attribute("from"), sent.attribute("to")], [&*own, jid]);
        w.server_sends(&chat(&format!("{jid}/a"), &own, "<body>hi</body>"));
        let (_, answer) = w.take_sip();
        assert_eq!(answer.request_uri_str(), format!("sip:{user}@office.example"));
        assert_eq!(answer.from().unwrap().uri().unwrap().user(), Some(contact));
    }
}

#[test]
fn the_peer_of_a_trunk_writes_from_its_number_and_a_bare_name_is_in_the_first_domain() {
    let mut w = World::new(1, Server::Up);
    let cpim = "Content-Type: message/cpim\r\n\r\nFrom: <sip:x@y>\r\n\r\nContent-Type: text/plain\r\n\r\nhi";
    let message = w.request("MESSAGE", "Juliet", "", cpim);
    w.core_sends(0, message);
    let sent = &w.stanzas[0];
    let parts = [sent.attribute("from"), sent.attribute("to"), sent.text_of("body")];
    assert_eq!(parts, ["+4930555@sip.example", "juliet@chat.example", "hi"]);
}

#[test]
fn messages_for_a_user_keep_their_order_and_a_failure_comes_back_as_an_error() {
    let mut w = World::new(1, Server::Up);
    let first =
        "<subject>a&#10;Evil: 1</subject><body xmlns='other'>no</body><body>&lt;one&gt;</body>";
    let state = "<composing xmlns='http://jabber.org/protocol/chatstates'/>";
    let all = [first, state, "<body>two</body>"];
    w.server_sends(&all.map(|it| chat("juliet@chat.example/a", "10@sip.example/sip", it)).concat());
    let one = w.take_sip();
    assert_eq!((body(&one.1), one.1.header(HeaderName::Subject)), ("<one>", Some("a Evil: 1")));
    w.respond(&one, 202, 0);
    let two = w.take_sip();
    assert_eq!((body(&two.1), w.take_stanzas()), ("two", vec![]));
    w.respond(&two, 404, 0);
    let head = "<message from='10@sip.example/sip' to='juliet@chat.example/a' id='7' type='error'>";
    assert_eq!(w.take_stanzas(), [format!("{head}{}</message>", error("item-not-found"))]);
}

#[test]
fn a_stanza_is_refused_for_its_domain_its_address_its_size_or_its_senders_backlog() {
    let mut w = World::new(1, Server::Up);
    let text = |bytes| format!("<body>{}</body>", "x".repeat(bytes));
    w.server_sends(&chat("flood@chat.example", "10@sip.example", &text(1)).repeat(OF_CONTACT_MAX));
    w.take_sip();
    for (from, to, bytes, condition) in [
        ("juliet@elsewhere.example", "10@sip.example", 1, "forbidden"),
        ("a\\5cb@chat.example", "10@sip.example", 1, "jid-malformed"),
        ("10;x@chat.example", "10@sip.example", 1, "jid-malformed"),
        ("juliet@chat.example", "sip.example", 1, "item-not-found"),
        ("juliet@chat.example", "10@sip.example", TEXT_BYTES_MAX + 1, "policy-violation"),
        ("juliet@chat.example", "10@sip.example", 100_000, "policy-violation"),
        ("flood@chat.example", "11@sip.example", 1, "resource-constraint"),
    ] {
        w.server_sends(&chat(from, to, &text(bytes)));
        assert!(w.take_stanzas().concat().contains(condition), "{from} {bytes}");
    }
    assert_eq!((w.sip.len(), w.status(0).counts.refused), (0, 7));
    w.server_sends(&chat("juliet@chat.example", "10@sip.example", &text(1)));
    assert_eq!(body(&w.take_sip().1), "x");
}

#[test]
fn an_error_waits_for_the_next_connection_and_its_handshake() {
    let mut w = World::new(1, Server::Up);
    w.server_sends(&chat("juliet@chat.example/a", "10@sip.example", "<body>hi</body>"));
    let message = w.take_sip();
    w.server = Server::Silent;
    w.server_sends("</stream:stream>");
    w.pass_ms(1_000);
    w.respond(&message, 404, 0);
    assert_eq!(w.take_stanzas(), [""; 0]);
    w.node(0).inputs.push(Input::Connection(ConnectionEvent::Received(GREETING.into())));
    w.settle();
    assert!(w.take_stanzas().concat().contains("item-not-found"));
}
