//! The leg that a transfer moves to another call: no INVITE may be open on it then (RFC 3261 §14.1).

use super::basic::*;
use super::world::*;
use crate::contract::{Control, ShardCore};
use crate::media::Side;
use crate::routing::Transfers;
use crate::sip::Message;

const HOLD: &str = "a=sendonly\n";

/// A call whose caller is being transferred away from B: the target rings.
fn transferring() -> (World, UpCall, Message) {
    let mut settings = Settings::new();
    settings.pbx.transfers = Transfers::CarryOut;
    let mut w = settings.begin();
    let call = set_up(&mut w, "", "");
    let rest = "Refer-To: <sip:+4940777@pbx.inside.example>\n";
    w.a_sends(&call.ok, "REFER", 102, rest);
    w.expect(Who::A, "202");
    let target = w.expect(Who::B, "INVITE");
    confirm_notifies(&mut w);
    (w, call, target)
}

fn confirm_notifies(w: &mut World) {
    while let Some(notify) = w.next(Who::A) {
        assert!(notify.as_bytes().starts_with(b"NOTIFY"), "{notify:?}");
        w.answer(Who::A, &notify, 200, "", "");
    }
}

/// The target answers, and is not connected while an INVITE is open on the other leg.
fn target_answers(w: &mut World, target: &Message) {
    w.answer(Who::B, target, 200, "caroltag", &sdp(SDP_B));
    w.nothing(Who::B);
}

/// The leg of B has moved: the target gets its ACK, and B a re-INVITE with the next CSeq.
fn connected(w: &mut World, call: &UpCall, target: &Message, seq: u32) {
    let ack = w.expect(Who::B, "ACK");
    assert_eq!(ack.call_id().unwrap(), target.call_id().unwrap());
    let again = w.expect(Who::B, "INVITE");
    assert_eq!(again.call_id().unwrap(), call.invite.call_id().unwrap());
    assert_eq!(again.cseq().unwrap().number, seq);
    w.answer(Who::B, &again, 200, "", &sdp(SDP_B));
    w.expect(Who::B, "ACK");
}

/// Both ends of the new call hang up.
fn ends(w: &mut World, call: &UpCall, seq: u32) {
    while let Some(request) = w.next(Who::A) {
        w.answer(Who::A, &request, 200, "", "");
    }
    w.b_sends(&call.invite, "bobtag", "BYE", seq, "");
    w.expect(Who::B, "200");
    let bye = w.expect(Who::B, "BYE");
    w.answer(Who::B, &bye, 200, "", "");
    w.assert_clean();
}

#[test]
fn rfc3261_14_1_a_leg_moves_after_the_open_reinvite_to_it() {
    for status in [200, 488] {
        let (mut w, call, target) = transferring();
        w.a_sends(&call.ok, "INVITE", 103, &sdp(&format!("{SDP_A}{HOLD}")));
        let open = w.expect(Who::B, "INVITE");
        target_answers(&mut w, &target);
        // No further offer begins.
        w.b_sends(&call.invite, "bobtag", "UPDATE", 6, &sdp(SDP_B));
        w.expect(Who::B, "491");
        let body = if status == 200 { sdp(SDP_B) } else { String::new() };
        w.answer(Who::B, &open, status, "", &body);
        w.expect(Who::A, &status.to_string());
        if status == 200 {
            w.nothing(Who::B);
        }
        w.a_sends(&call.ok, "ACK", 103, "");
        let ack = w.expect(Who::B, "ACK");
        assert_eq!(ack.call_id().unwrap(), call.invite.call_id().unwrap());
        connected(&mut w, &call, &target, 3);
        ends(&mut w, &call, 7);
    }
}

#[test]
fn rfc3261_14_1_a_leg_moves_after_the_open_reinvite_of_its_peer() {
    let (mut w, call, target) = transferring();
    let hold = sdp(&format!("{SDP_B}{HOLD}"));
    w.b_sends(&call.invite, "bobtag", "INVITE", 6, &hold);
    let open = w.expect(Who::A, "INVITE");
    target_answers(&mut w, &target);
    w.answer(Who::A, &open, 200, "", &sdp(SDP_A));
    w.expect(Who::B, "200");
    w.nothing(Who::B);
    w.b_sends(&call.invite, "bobtag", "ACK", 6, "");
    w.expect(Who::A, "ACK");
    connected(&mut w, &call, &target, 2);
    ends(&mut w, &call, 7);
}

#[test]
fn rfc3261_14_1_a_leg_that_an_application_connects_moves_after_its_reinvite() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    let id = w.core.calls().next().unwrap().id;
    let connect = Control::Connect { stays: Side::B, to: "+4930555".into() };
    assert_eq!(w.control(id, &connect), Ok(()));
    let target = w.expect(Who::A, "INVITE");
    w.a_sends(&call.ok, "INVITE", 102, &sdp(&format!("{SDP_A}{HOLD}")));
    let open = w.expect(Who::B, "INVITE");
    w.answer(Who::A, &target, 200, "davetag", &sdp(SDP_A));
    w.nothing(Who::A);
    w.nothing(Who::B);
    w.answer(Who::B, &open, 200, "", &sdp(SDP_B));
    w.expect(Who::A, "200");
    w.nothing(Who::B);
    w.a_sends(&call.ok, "ACK", 102, "");
    w.expect(Who::B, "ACK");
    assert_eq!(w.expect(Who::B, "INVITE").cseq().unwrap().number, 3);
}

#[test]
fn the_transferring_side_may_leave_its_reinvite_open() {
    for answered in [false, true] {
        let (mut w, call, target) = transferring();
        w.a_sends(&call.ok, "INVITE", 103, &sdp(&format!("{SDP_A}{HOLD}")));
        let open = w.expect(Who::B, "INVITE");
        if answered {
            w.answer(Who::B, &open, 200, "", &sdp(SDP_B));
            w.expect(Who::A, "200");
        }
        w.answer(Who::B, &target, 180, "caroltag", "");
        confirm_notifies(&mut w);
        w.a_sends(&call.ok, "BYE", 104, "");
        w.expect(Who::A, "200");
        if answered {
            w.expect(Who::B, "ACK");
        } else {
            w.expect(Who::A, "487");
            w.a_sends(&call.ok, "ACK", 103, "");
            target_answers(&mut w, &target);
            w.answer(Who::B, &open, 487, "", "");
            w.expect(Who::B, "ACK");
            connected(&mut w, &call, &target, 3);
            ends(&mut w, &call, 7);
            continue;
        }
        // The 2xx is repeated in vain, and that does not end the call.
        w.advance(std::time::Duration::from_secs(33));
        w.forget(Who::A);
        w.answer(Who::B, &target, 200, "caroltag", &sdp(SDP_B));
        connected(&mut w, &call, &target, 3);
        ends(&mut w, &call, 7);
    }
}

#[test]
fn a_party_that_leaves_during_the_wait_ends_the_transfer() {
    for target_leaves in [true, false] {
        let (mut w, call, target) = transferring();
        w.a_sends(&call.ok, "INVITE", 103, &sdp(&format!("{SDP_A}{HOLD}")));
        let open = w.expect(Who::B, "INVITE");
        target_answers(&mut w, &target);
        let (invite, tag) =
            if target_leaves { (&target, "caroltag") } else { (&call.invite, "bobtag") };
        w.b_sends(invite, tag, "BYE", 7, "");
        w.expect(Who::B, "200");
        if target_leaves {
            let notify = w.expect(Who::A, "NOTIFY");
            assert!(notify.body().starts_with(b"SIP/2.0 480"));
            w.answer(Who::A, &notify, 200, "", "");
            // The call goes on as it was.
            w.answer(Who::B, &open, 200, "", &sdp(SDP_B));
            w.expect(Who::A, "200");
        } else {
            w.expect(Who::A, "487");
            w.expect(Who::A, "BYE");
        }
    }
}

#[test]
fn a_repeated_2xx_of_a_leg_that_has_moved_gets_its_ack_again() {
    let (mut w, call, target) = transferring();
    w.answer(Who::B, &target, 200, "caroltag", &sdp(SDP_B));
    connected(&mut w, &call, &target, 2);
    while let Some(request) = w.next(Who::A) {
        w.answer(Who::A, &request, 200, "", "");
    }
    // The ACK of the first INVITE was lost. The call that sent it is over.
    w.answer(Who::B, &call.invite, 200, "bobtag", &sdp(SDP_B));
    let ack = w.expect(Who::B, "ACK");
    assert_eq!(ack.cseq().unwrap().number, 1);
    w.nothing(Who::B);
    ends(&mut w, &call, 7);
}

#[test]
fn requests_of_a_target_that_has_not_answered_reach_nobody() {
    let (mut w, call, target) = transferring();
    w.answer(Who::B, &target, 183, "caroltag", &sdp(SDP_B));
    confirm_notifies(&mut w);
    let json = "Content-Type: application/json\n\n{}";
    let moved = sdp(&SDP_B.replace("50000", "51000"));
    let renamed = "P-Asserted-Identity: <sip:+49555@192.0.2.1>\n";
    for (seq, method, rest, status) in [
        (1, "INFO", json, "491"),
        (2, "MESSAGE", json, "491"),
        (3, "UPDATE", "", "200"),
        (4, "UPDATE", renamed, "200"),
        (5, "UPDATE", &moved, "200"),
    ] {
        w.b_sends(&target, "caroltag", method, seq, rest);
        w.expect(Who::B, status);
        w.nothing(Who::B);
        w.nothing(Who::A);
    }
    w.answer(Who::B, &target, 200, "caroltag", &moved);
    connected(&mut w, &call, &target, 2);
    let remote = |side| w.anchor.side(0, side).remote.unwrap().rtp.unwrap().port();
    assert_eq!((remote(Side::A), remote(Side::B)), (50_000, 51_000));
    ends(&mut w, &call, 7);
}
