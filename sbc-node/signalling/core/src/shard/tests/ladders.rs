//! Ladders beyond plain calls, which `tests/generated_calls` compares with the wire: messages before
//! a call and after it, and calls that are not traced.

use super::basic::*;
use super::world::*;
use crate::contract::{Command, Input, ShardCore};

fn ladder(w: &World) -> Vec<&str> {
    w.traces.iter().map(|line| line.split(" sip:").next().unwrap().trim()).collect()
}

#[test]
fn a_refusal_is_traced_with_its_retransmissions_and_both_acks() {
    let mut settings = Settings::new();
    settings.two.enabled = false;
    let mut w = settings.begin();
    w.core.sample(u64::MAX);
    let text = invite_text(&mut w, &sdp(SDP_A));
    w.says(Who::A, &text);
    let invite = w.expect(Who::B, "INVITE");
    w.ms(600);
    w.says(Who::A, &text);
    w.answer(Who::B, &invite, 486, "b", "");
    // The call is gone when its refusal is repeated and acknowledged.
    assert_eq!(w.core.calls().count(), 0);
    w.ms(600);
    w.answer(Who::B, &invite, 486, "b", "");
    w.says(Who::A, &text.replace("INVITE", "ACK"));
    let lines = ladder(&w);
    let count = |start: &str| lines.iter().filter(|line| line.starts_with(start)).count();
    let expected = [
        ("A Received INVITE", 2),
        ("A Sent SIP/2.0 100", 2),
        ("B Sent INVITE", 2),
        ("B Received SIP/2.0 486", 2),
        ("B Sent ACK", 2),
        ("A Sent SIP/2.0 486", 2),
        ("A Received ACK", 1),
    ];
    assert_eq!(expected.map(|(start, _)| (start, count(start))), expected, "{lines:#?}");
}

#[test]
fn a_watch_that_begins_while_a_call_rings_has_its_cancel_and_no_other_call() {
    let mut w = World::new();
    let text = invite_text(&mut w, &sdp(SDP_A));
    w.says(Who::A, &text);
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 180, "b", "");
    let call = w.core.calls().next().map(|call| call.id);
    w.input(Input::Command(Command::Trace { call, on: true }));
    let other = invite_text(&mut w, &sdp(SDP_A)).replace("inside-call-1", "inside-call-2");
    w.says(Who::A, &other);
    assert_eq!(ladder(&w), [""; 0]);
    w.says(Who::A, &text.replace("INVITE", "CANCEL"));
    let mut lines = ladder(&w);
    assert_eq!(lines[0], "A Received CANCEL");
    lines.sort_unstable();
    let sent = ["A Sent SIP/2.0 200 OK", "A Sent SIP/2.0 487 Request Terminated", "B Sent CANCEL"];
    assert_eq!(lines[1..], sent);
}

#[test]
fn the_end_of_a_watch_leaves_a_sampled_call_traced() {
    let mut w = World::new();
    w.core.sample(u64::MAX);
    let up = set_up(&mut w, "", "");
    let call = w.core.calls().next().map(|call| call.id);
    for on in [true, false] {
        w.input(Input::Command(Command::Trace { call, on }));
    }
    w.traces.clear();
    w.a_sends(&up.ok, "BYE", 102, "");
    assert_eq!(ladder(&w), ["A Received BYE", "A Sent SIP/2.0 200 OK", "B Sent BYE"]);
}
