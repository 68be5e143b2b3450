//! The claim of the connection, and its faults.

use super::*;

#[test]
fn one_node_connects_and_another_follows_its_death_its_drain_and_its_stop() {
    let mut w = World::new(4, Server::Up);
    w.pass_ms(120_000);
    assert_eq!(w.connected(), [0]);
    w.kill(0);
    assert_eq!(w.connected(), [1]);
    w.node(1).is_draining = true;
    w.settle();
    assert_eq!(w.connected(), [2]);
    w.node(2).inputs.push(Input::Stop);
    w.pass_ms(5_000);
    assert_eq!(w.connected(), [3]);
    assert!(w.node(2).gateway.is_stopped());
    assert!([1, 2, 3].map(|node| w.status(node).fault).iter().all(Option::is_none));
}

#[test]
fn a_node_without_a_majority_closes_its_connection_and_refuses_requests() {
    let mut w = World::new(2, Server::Up);
    w.node(0).has_lease = false;
    let message = w.request("MESSAGE", JULIET, "", &plain("hi"));
    w.core_sends(0, message);
    assert_eq!((w.take_status(), w.connected()), (503, vec![]));
    assert!(w.node(0).stream.is_none());
    w.node(0).has_lease = true;
    w.pass_ms(2_000);
    assert_eq!(w.connected(), [0]);
}

#[test]
fn a_server_that_is_down_has_an_alarm_and_its_messages_are_soon_refused_at_once() {
    let mut w = World::new(2, Server::Down);
    assert_eq!(w.status(1).fault.as_deref(), Some("server.example:5347: refused"));
    w.pass_ms(10_000);
    let message = w.request("MESSAGE", JULIET, "", &plain("hi"));
    w.core_sends(1, message);
    assert_eq!(w.take_status(), 503);
    w.server = Server::Up;
    w.pass_ms(30_000);
    assert_eq!([w.status(0).fault, w.status(1).fault], [None, None]);
    assert_eq!((w.connected().len(), w.take_stanzas()), (1, vec![]));
}

#[test]
fn a_server_that_stops_answering_loses_its_connection() {
    let mut w = World::new(1, Server::Up);
    w.server = Server::Silent;
    w.pass_ms(30_000);
    assert_eq!(w.status(0).fault.as_deref(), Some("server.example:5347: no answer within 20s"));
    assert!(w.connected().is_empty());
}

#[test]
fn the_alarm_names_the_error_of_the_stream() {
    let conflict = "<stream:error><text xmlns='urn:ietf:params:xml:ns:xmpp-streams'>twice</text>\
        <conflict xmlns='urn:ietf:params:xml:ns:xmpp-streams'/></stream:error>";
    for (sent, said) in [
        (conflict, "it ends the stream with conflict"),
        ("</stream:stream>", "it has ended the stream"),
        ("<!DOCTYPE a>", "it does not speak XMPP"),
    ] {
        let mut w = World::new(1, Server::Up);
        w.server_sends(sent);
        assert!(w.status(0).fault.unwrap().contains(said), "{sent}");
        w.pass_ms(1_000);
        assert_eq!((w.connected(), w.status(0).fault), (vec![0], None));
    }
}

#[test]
fn rfc6120_8_2_3_every_query_gets_one_answer_and_no_answer_gets_one() {
    let mut w = World::new(1, Server::Up);
    for (kind, child, expected) in [
        ("get", "<ping xmlns='urn:xmpp:ping'/>", Some("type='result'/>")),
        ("get", "<query xmlns='http://jabber.org/protocol/disco#info'/>", Some("'gateway'")),
        ("get", "<vCard xmlns='vcard-temp'/>", Some("<service-unavailable")),
        ("set", "", Some("<service-unavailable")),
        ("result", "", None),
        ("error", "", None),
    ] {
        w.server_sends(&format!(
            "<iq from='juliet@chat.example/a' to='sip.example' id='1' type='{kind}'>{child}</iq>"
        ));
        let answers = w.take_stanzas();
        assert_eq!(answers.len(), usize::from(expected.is_some()), "{kind} {child}");
        assert!(answers.concat().contains(expected.unwrap_or("")), "{answers:?}");
    }
}

#[test]
fn a_draining_node_repeats_a_release_that_has_failed_and_no_holder_is_an_alarm() {
    let mut w = World::new(2, Server::Up);
    w.node(0).has_lease = false;
    w.node(0).is_draining = true;
    w.settle();
    w.pass_ms(5_000);
    assert!(w.connected().is_empty());
    w.node(0).has_lease = true;
    w.settle();
    assert_eq!(w.connected(), [1]);
    w.node(1).is_draining = true;
    w.settle();
    w.pass_ms(10_000);
    assert_eq!(w.status(1).fault.as_deref(), Some("no node has the connection"));
}
