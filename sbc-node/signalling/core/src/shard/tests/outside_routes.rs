//! Routing of requests outside calls: by method and event, and to every device of a user.

use super::basic::{SDP_A, invite_text, sdp};
use super::users::{register, settings};
use super::world::*;
use crate::fixtures;
use crate::routing::{RouteConfig, RouteMatch, RouteTarget};
use crate::sip::Method;

fn route(target: &str, methods: &[Method], events: &[&str]) -> RouteConfig {
    let matches = RouteMatch {
        methods: methods.to_vec(),
        events: events.iter().map(|&event| event.into()).collect(),
        realms: vec!["core".into()],
        ..RouteMatch::default()
    };
    fixtures::route(target, matches, RouteTarget::To(target.into()))
}

/// A request of A outside any dialog, in a transaction and dialog of its own.
fn says(w: &mut World, method: &str, rest: &str) {
    let id = w.branch();
    let text = invite_text(w, rest).replace("INVITE", method).replace("inside-call-1", &id);
    w.says(Who::A, &text);
}

#[test]
fn method_and_event_choose_the_route() {
    let mut settings = Settings::new();
    let presence = [Method::Subscribe, Method::Publish];
    settings.routes = vec![
        route("two", &[], &["message-summary"]),
        route("two", &presence, &["presence"]),
        route("two", &[Method::Message], &[]),
    ];
    let mut w = settings.begin();
    for (method, rest, to) in [
        ("SUBSCRIBE", "Event: message-summary\nExpires: 60\n", Who::C),
        ("SUBSCRIBE", "o: Message-Summary;id=7\nExpires: 60\n", Who::C),
        ("SUBSCRIBE", "Event: presence.winfo\nExpires: 60\n", Who::B),
        ("SUBSCRIBE", "Event: presence\nExpires: 60\n", Who::C),
        ("PUBLISH", "Event: presence\n", Who::C),
        ("PUBLISH", "Event: dialog\n", Who::B),
        ("MESSAGE", "", Who::C),
        ("INVITE", &sdp(SDP_A), Who::B),
    ] {
        says(&mut w, method, rest);
        let request = w.expect(to, method);
        w.answer(to, &request, 486, "tag", "");
        w.forget(Who::A);
        w.forget(Who::B);
        w.forget(Who::C);
    }
}

const TWO: &str = "Contact: <sip:desk@192.0.2.1>;q=1.0, <sip:mobile@192.0.2.1>;q=0.5\n";

#[test]
fn rfc3428_a_message_reaches_every_device_and_one_2xx_answers_it() {
    let mut w = settings(false).begin();
    register(&mut w, Who::B, 1, TWO);
    w.expect(Who::B, "200");
    says(&mut w, "MESSAGE", "Content-Type: text/plain\n\nhello");
    let first = w.expect(Who::B, "MESSAGE");
    let second = w.expect(Who::B, "MESSAGE");
    let mut devices = [first.request_uri_str(), second.request_uri_str()];
    devices.sort_unstable();
    assert_eq!(devices, ["sip:desk@192.0.2.1", "sip:mobile@192.0.2.1"]);
    assert_eq!(second.body(), b"hello");
    w.answer(Who::B, &first, 486, "t1", "");
    w.nothing(Who::A);
    w.answer(Who::B, &second, 200, "t2", "");
    w.expect(Who::A, "200");
    w.nothing(Who::C);
    w.assert_clean();
}

#[test]
fn a_message_that_no_device_takes_goes_to_the_next_target() {
    let mut w = settings(false).begin();
    register(&mut w, Who::B, 1, TWO);
    w.expect(Who::B, "200");
    for (status, answer) in [(503, "200"), (415, "415")] {
        says(&mut w, "MESSAGE", "");
        for tag in ["t1", "t2"] {
            let message = w.expect(Who::B, "MESSAGE");
            w.answer(Who::B, &message, status, tag, "");
        }
        let message = w.expect(Who::C, "MESSAGE");
        w.answer(Who::C, &message, if answer == "200" { 200 } else { 415 }, "t3", "");
        w.expect(Who::A, answer);
    }
    w.assert_clean();
}
