//! Call control by applications, on calls that are up.

use super::basic::*;
use super::session::hang_up;
use super::world::*;
use crate::call_id::CallId;
use crate::contract::{Control, EndCause, EndedBy, Input, Obstacle, ShardCore};
use crate::media::{MediaId, Side};

fn up() -> (World, UpCall, CallId) {
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    let id = w.core.calls().next().unwrap().id;
    w.ladder.clear();
    (w, call, id)
}

fn connect(stays: Side, to: &str) -> Control {
    Control::Connect { stays, to: to.into() }
}

#[test]
fn a_held_call_is_silent_until_it_is_resumed() {
    let (mut w, call, id) = up();
    for (control, direction, version) in
        [(Control::Hold, "a=inactive", 1), (Control::Resume, "a=sendrecv", 2)]
    {
        assert_eq!(w.control(id, &control), Ok(()));
        assert_eq!(w.control(id, &control), Err(Obstacle::Busy));
        for (who, text) in [(Who::A, SDP_A), (Who::B, SDP_B)] {
            let again = w.expect(who, "INVITE");
            let body = String::from_utf8_lossy(again.body()).into_owned();
            assert!(body.contains(direction), "{body}");
            assert!(body.lines().nth(1).unwrap().contains(&format!(" {version} IN")), "{body}");
            let answer = text.replace("a=sendrecv", "").trim().to_owned();
            w.answer(who, &again, 200, "", &sdp(&format!("{answer}\n{direction}\n")));
            w.expect(who, "ACK");
        }
        // A call on hold has no media, so a media timeout does not end it.
        if control == Control::Hold {
            w.input(Input::MediaTimeout { session: MediaId(id.0) });
            assert_eq!(w.core.stats().media_timeouts, 0);
        }
        assert_eq!(w.control(id, &control), Ok(()), "it is so already");
        w.nothing(Who::A);
    }
    hang_up(&mut w, &call);
}

#[test]
fn another_party_takes_the_place_of_one_side_once_it_answers() {
    let (mut w, call, id) = up();
    assert_eq!(w.control(id, &connect(Side::A, "+4940777")), Ok(()));
    assert_eq!(w.control(id, &Control::Hold), Err(Obstacle::Busy));
    w.nothing(Who::A);
    let invite = w.expect(Who::B, "INVITE sip:+4940777@");
    let from = invite.from().unwrap().uri().unwrap();
    assert_eq!(from.user(), Some("+4989555"), "for the caller");
    w.answer(Who::B, &invite, 180, "caroltag", "");
    w.answer(Who::B, &invite, 200, "caroltag", &sdp(&SDP_B.replace("50000", "51000")));
    w.expect(Who::B, "ACK");
    let bye = w.expect(Who::B, "BYE");
    assert_eq!(bye.call_id().unwrap(), call.invite.call_id().unwrap());
    w.answer(Who::B, &bye, 200, "", "");
    let again = w.expect(Who::A, "INVITE");
    w.answer(Who::A, &again, 200, "", &sdp(SDP_A));
    w.expect(Who::A, "ACK");
    let first = w.cdrs.pop().unwrap();
    assert_eq!((first.call, first.ended_by), (id, EndedBy::Sbc(EndCause::Transferred)));
    let next = w.core.calls().next().unwrap();
    assert_eq!(next.b.unwrap().leg.trunk, first.b.unwrap().trunk);
    w.a_sends(&call.ok, "BYE", 102, "");
    w.expect(Who::A, "200");
    let bye = w.expect(Who::B, "BYE");
    w.answer(Who::B, &bye, 200, "", "");
    assert_eq!(w.cdrs.pop().unwrap().billing.transfer_of, Some(id));
    w.assert_clean();
}

#[test]
fn a_party_that_does_not_answer_changes_nothing() {
    let (mut w, call, id) = up();
    assert_eq!(w.control(id, &connect(Side::A, "+4940777")), Ok(()));
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 486, "caroltag", "");
    w.expect(Who::B, "ACK");
    assert_eq!(w.cdrs.pop().unwrap().billing.transfer_of, Some(id));
    w.nothing(Who::A);
    hang_up(&mut w, &call);
}

#[test]
fn a_target_is_a_number_or_a_uri_and_nothing_else() {
    let (mut w, call, id) = up();
    for to in ["", "1\r\nEvil: 1", "<sip:1@a>", "http://a/", "a b", "sip:"] {
        assert_eq!(w.control(id, &connect(Side::A, to)), Err(Obstacle::Target), "{to}");
    }
    assert_eq!(w.control(CallId(7), &Control::Hold), Err(Obstacle::Unknown));
    hang_up(&mut w, &call);
}
