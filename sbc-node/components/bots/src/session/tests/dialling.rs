//! Calls that the bot makes.

use media_types::InterfaceId;
use sbc_bot_types::OutgoingCall;

use super::*;
use crate::sbc::Path;

fn calling(to: &str, header: (&str, &str)) -> Result<World, NotCalled> {
    calling_from("+4930200", to, header)
}

fn calling_from(caller: &str, to: &str, (name, value): (&str, &str)) -> Result<World, NotCalled> {
    let mut setup = setup(Some("100"));
    setup.settings.numbers = Some(vec!["+4930200".into()]);
    setup.settings.sip_headers.insert("agent_id".to_owned(), "7".to_owned());
    let new = NewCall {
        path: Path { shard: 0, interface: InterfaceId(1), peer: setup.settings.peer },
        sbc: ([127, 0, 0, 9], 5_060).into(),
        call_id: "c".to_owned(),
        id: setup.call.clone(),
    };
    let call = OutgoingCall {
        trunk: "assistant".to_owned(),
        to: to.to_owned(),
        caller: caller.to_owned(),
        headers: [(name.to_owned(), value.to_owned())].into(),
        parameters: [("prompt".to_owned(), "Hi".to_owned())].into(),
    };
    let now = Instant::now();
    Ok(World::of(now, Session::calling(now, setup, &new, call)?))
}

/// The call once the probe has reached the bot, and its INVITE.
fn connected() -> (World, Message) {
    let mut w = calling("+4940777", ("X-Case", "17")).expect("a session");
    assert!(w.sip.is_empty() && matches!(w.commands[..], [LinkCommand::Probe(_)]));
    w.link(LinkEvent::Reached);
    let invite = w.sip.pop().expect("an INVITE");
    (w, invite)
}

pub(super) fn respond(w: &mut World, invite: &Message, status: u16) {
    let mut response = sip::response(invite, status, "", (status > 100).then_some("core"), None);
    response.header(HeaderName::Contact, "<sip:core@127.0.0.9>");
    let response = response.finish_with("application/sdp", OFFER.as_bytes());
    w.handle(Input::Sip(Box::new(parse(response))));
}

fn methods(w: &mut World) -> Vec<String> {
    w.sip.drain(..).map(|sent| sent.method().expect("a request").as_str().to_owned()).collect()
}

fn branch(message: &Message) -> &str {
    message.via().expect("a Via").branch()
}

#[test]
fn the_bot_is_probed_first_and_is_connected_and_started_at_the_answer() {
    let (mut w, invite) = connected();
    assert_eq!(invite.request_uri_str(), "sip:+4940777@127.0.0.9");
    assert_eq!(invite.other("X-Case"), Some("17"));
    respond(&mut w, &invite, 183);
    w.frames(1_000);
    assert_eq!((w.commands.len(), w.sip.len(), w.packets.len()), (1, 0, 0));
    respond(&mut w, &invite, 200);
    respond(&mut w, &invite, 200);
    assert_ne!(branch(&w.sip[0]), branch(&invite));
    assert_eq!((methods(&mut w), &w.begun[..]), (vec!["ACK".to_owned(); 2], &[Ok(())][..]));
    assert_eq!(w.handshake().url, "ws://bot/");
    w.link(LinkEvent::Opened);
    assert_eq!([&w.texts[0]["event"], &w.texts[1]["event"]], ["connected", "start"]);
    let parameters = json!({
        "from_number": "+4930200", "to_number": "+4940777", "X-Case": "17", "agent_id": "7", "prompt": "Hi",
    });
    assert_eq!(w.events("start")[0]["customParameters"], parameters);

    w.says(&[1; 160]);
    w.link(LinkEvent::HungUp);
    w.frames(20);
    assert_eq!(runs(&w.played())[1], (1, 160));
    let bye = w.responds("BYE", 200);
    assert_eq!((bye.request_uri_str(), bye.to_tag()), ("sip:core@127.0.0.9", Some("core")));
    assert!(w.is_over());
}

#[test]
fn a_bot_that_is_down_and_a_refusal_of_the_core_are_errors() {
    let mut w = calling("1", ("X-A", "")).expect("a session");
    w.link(LinkEvent::Failed(ConnectError::Unreachable));
    assert_eq!(w.begun, [Err(NotCalled::Unavailable("Bot Cannot Be Reached".to_owned()))]);
    assert!(w.is_over() && w.sip.is_empty());

    let (mut w, invite) = connected();
    respond(&mut w, &invite, 404);
    let [Err(why)] = &w.begun[..] else { panic!("one error") };
    assert_eq!(why.to_string(), "call c0ffee is refused with 404 Not Found");
    assert_eq!(branch(&w.sip[0]), branch(&invite));
    assert_eq!(w.commands.last(), Some(&LinkCommand::Close(CloseCode::Normal)));
    assert!(w.is_over() && w.events("stop").is_empty());
}

#[test]
fn a_call_from_a_number_that_is_not_the_bots_does_not_begin() {
    assert_eq!(calling_from("100", "1", ("X-A", "")).err(), Some(NotCalled::ForeignCaller));
}

#[test]
fn no_number_or_header_adds_a_line_to_the_invite() {
    let long = "x".repeat(1_000);
    for header in [("Route", "<sip:x>"), ("X-A", "1\r\nRoute: x"), ("X-A:", ""), ("X-A", &long)] {
        assert_eq!(calling("1", header).err(), Some(NotCalled::Headers));
    }
    assert_eq!(calling("", ("X-A", "")).err(), Some(NotCalled::Number));
    let mut w = calling("1@x>\r\nA: b", ("X-A", "")).expect("a session");
    w.link(LinkEvent::Reached);
    assert_eq!(w.sip[0].request_uri().expect("a URI").host(), "127.0.0.9");
}

#[test]
fn a_call_that_rings_too_long_is_cancelled_and_an_answer_that_crosses_is_hung_up_rfc3261_9_1() {
    for status in [487, 200] {
        let (mut w, invite) = connected();
        respond(&mut w, &invite, 180);
        w.frames(50 * 300);
        assert_eq!(branch(&w.responds("CANCEL", 200)), branch(&invite));
        respond(&mut w, &invite, status);
        assert_eq!(methods(&mut w), ["ACK", "BYE"][..if status == 200 { 2 } else { 1 }]);
    }
}

#[test]
fn a_bot_that_refuses_at_the_answer_is_tried_again_as_for_a_new_call_until_on_loss() {
    for accepts in [true, false] {
        let (mut w, invite) = connected();
        respond(&mut w, &invite, 200);
        for wait in [0, 50, 100] {
            w.link(LinkEvent::Failed(ConnectError::Refused(503)));
            w.frames(wait);
        }
        w.link(if accepts { LinkEvent::Opened } else { LinkEvent::Failed(ConnectError::Timeout) });
        w.frames(1);
        assert_eq!(methods(&mut w), ["ACK", "REFER"][..if accepts { 1 } else { 2 }]);
        assert!(w.events("start").iter().all(|it| it["customParameters"]["resumed"].is_null()));
    }
}

#[test]
fn a_slow_bot_gets_the_first_words_of_its_callee_as_far_as_they_are_kept() {
    let (mut w, invite) = connected();
    respond(&mut w, &invite, 200);
    for number in 0..100 {
        w.caller(0, number, u32::from(number) * 160, &[if number < 20 { SILENCE } else { 1 }; 160]);
        w.frames(1);
    }
    w.link(LinkEvent::Opened);
    w.frames(5);
    assert_eq!(runs(&w.heard()), [(1, 75 * 160)]);
    assert_eq!(w.reports.last().map(|report| report.dropped_ms), Some(100));
}

#[test]
fn a_call_that_the_core_forgets_comes_to_an_end() {
    for rings in [false, true] {
        let (mut w, invite) = connected();
        if rings {
            respond(&mut w, &invite, 180);
        }
        w.frames(50 * 333);
        assert!(w.is_over() && w.begun.len() == 1);
    }
}
