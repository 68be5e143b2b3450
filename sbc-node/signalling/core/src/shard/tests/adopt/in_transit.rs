//! Requests inside a call on a node that is losing the call's address.

use std::sync::Arc;

use super::in_flight::*;
use crate::contract::{
    AdoptMode, Command, GroupChange, HandOverRound, Input, SendError, ShardCore,
};
use crate::net::{ConnId, Flow, Transport};
use crate::shard::tests::basic::*;
use crate::shard::tests::world::*;
use crate::sip::{Message, parse};

fn group_is(w: &mut World, change: GroupChange) {
    w.input(Input::Command(Command::Group { group: FLOATING, change }));
}

fn lose_call(w: &mut World) {
    let id = w.records[0].id;
    w.input(Input::Command(Command::Forget(id)));
    group_is(w, GroupChange::Moved { calls: Arc::from([id]) });
}

fn call_in_cluster() -> (World, UpCall) {
    call_with(Settings { node: Some(1), ..settings(1) })
}

fn connection_of_b() -> Flow {
    Flow { transport: Transport::Tcp, conn: Some(ConnId(7)), ..Who::B.flow() }
}

fn b_says_over_tcp(w: &mut World, call: &UpCall, method: &str, rest: &str) {
    let flow = connection_of_b();
    let text = b_request(w, &call.invite, "bobtag", method, 1, rest);
    w.input(Input::Message { flow, data: wire_form(&text.replace("/UDP", "/TCP")).into() });
}

#[test]
fn a_hand_over_writes_the_cseq_of_an_open_reinvite_of_a_takeover() {
    let (mut old, call) = call_in_cluster();
    a_says(&mut old, &call, "INVITE", 102, &hold_offer());
    let mut w = take_over(&old);
    let seq = w.expect(Who::B, "INVITE").cseq().unwrap().number;
    w.core.hand_over(w.now, &mut w.anchor, &[FLOATING], HandOverRound::Patient);
    w.input(Input::Tick);
    assert_eq!(w.records.last().map(|record| record.b.dialog.local_seq), Some(seq));
}

#[test]
fn a_bye_that_fails_while_its_address_is_away_leaves_when_that_is_back() {
    let (mut w, call) = call_in_cluster();
    a_says(&mut w, &call, "BYE", 102, "");
    w.expect(Who::B, "BYE");
    group_is(&mut w, GroupChange::Lost);
    w.ms(60_000);
    w.forget(Who::B);
    group_is(&mut w, GroupChange::Held);
    let bye = w.expect(Who::B, "BYE");
    w.answer(Who::B, &bye, 200, "", "");
    assert_eq!(w.cdrs.len(), 1);
}

#[test]
fn a_request_over_a_connection_follows_its_call_to_the_next_node() {
    for is_planned in [true, false] {
        for (method, rest) in [("INVITE", hold_answer()), ("BYE", String::new())] {
            let (mut old, call) = call_in_cluster();
            if is_planned {
                old.core.hand_over(old.now, &mut old.anchor, &[FLOATING], HandOverRound::Last);
            } else {
                group_is(&mut old, GroupChange::Lost);
            }
            b_says_over_tcp(&mut old, &call, method, &rest);
            lose_call(&mut old);
            old.nothing(Who::A);
            old.nothing(Who::B);
            let (_, flow, data) = old.elsewhere.pop().unwrap();
            assert_eq!(flow.conn, None, "the response needs a new connection");
            assert!(old.records[0].expects(&parse(data.clone(), &Default::default()).unwrap()));
            let mut new = take_over(&old);
            new.input(Input::Here { flow, data });
            new.expect(Who::A, method);
            old.assert_clean();
            assert!(old.cdrs.is_empty());
        }
    }
}

#[test]
fn the_retransmission_of_an_answered_info_does_not_follow_its_call() {
    let (mut old, call) = call_in_cluster();
    let info = a_says(&mut old, &call, "INFO", 102, "");
    old.expect(Who::B, "INFO");
    old.core.hand_over(old.now, &mut old.anchor, &[FLOATING], HandOverRound::Last);
    old.says(Who::A, &info);
    old.expect(Who::A, "200");
    a_says(&mut old, &call, "INFO", 103, "");
    lose_call(&mut old);
    let seq = |data: &bytes::Bytes| {
        parse(data.clone(), &Default::default()).unwrap().cseq().unwrap().number
    };
    let passed_on: Vec<u32> = old.elsewhere.iter().map(|(_, _, data)| seq(data)).collect();
    assert_eq!(passed_on, [103]);
}

#[test]
fn after_a_reset_only_a_bye_waits_for_long_until_its_address_is_back() {
    for (method, is_reset, away_ms, is_passed_on) in [
        ("INFO", true, 1_000, true),
        ("INFO", true, 5_000, false),
        ("INFO", false, 5_000, true),
        ("INFO", false, 32_000, false),
        ("BYE", true, 5_000, true),
    ] {
        let (mut w, call) = call_in_cluster();
        group_is(&mut w, GroupChange::Lost);
        b_says_over_tcp(&mut w, &call, method, "");
        if is_reset {
            w.input(Input::ConnClosed { flow: connection_of_b() });
        }
        w.ms(away_ms);
        w.nothing(Who::A);
        group_is(&mut w, GroupChange::Held);
        assert_eq!(w.next(Who::A).is_some(), is_passed_on, "{method} after {away_ms} ms");
    }
}

/// A call whose re-INVITE has reached B by a connection, and has a 100. Its address is gone.
fn reinvite_over_tcp_in_transit() -> (World, Message) {
    let mut settings = Settings { node: Some(1), ..settings(1) };
    settings.one.symmetric = true;
    let mut w = settings.begin();
    let call = set_up(&mut w, "", "Contact: <sip:peer@192.0.2.1:5060;transport=tcp>\n");
    b_says_over_tcp(&mut w, &call, "INFO", "");
    let info = w.expect(Who::A, "INFO");
    w.answer(Who::A, &info, 200, "", "");
    w.forget(Who::B);
    a_says(&mut w, &call, "INVITE", 102, &hold_offer());
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 100, "", "");
    w.forget(Who::A);
    group_is(&mut w, GroupChange::Lost);
    (w, invite)
}

#[test]
fn a_request_is_not_repeated_by_a_connection_that_has_outlasted_the_loss_of_its_address() {
    let (mut w, invite) = reinvite_over_tcp_in_transit();
    group_is(&mut w, GroupChange::Held);
    w.nothing(Who::B);
    assert_eq!((&w.pinged[..], w.last_conn), (&[Who::B][..], Some(ConnId(7))));
    w.answer(Who::B, &invite, 200, "", &hold_answer());
    w.expect(Who::A, "200");
}

#[test]
fn a_request_is_repeated_if_its_connection_ends_without_its_address_or_by_the_probe() {
    for is_noticed in [true, false] {
        let (mut w, invite) = reinvite_over_tcp_in_transit();
        let closed = || Input::ConnClosed { flow: connection_of_b() };
        if is_noticed {
            w.input(closed());
            w.nothing(Who::B);
            group_is(&mut w, GroupChange::Held);
        } else {
            group_is(&mut w, GroupChange::Held);
            w.nothing(Who::B);
            w.input(closed());
        }
        assert_eq!(w.expect(Who::B, "INVITE").as_bytes(), invite.as_bytes());
        assert_eq!(w.last_conn, None, "it needs a new connection");
        w.answer(Who::B, &invite, 200, "", &hold_answer());
        w.expect(Who::A, "200");
    }
}

#[test]
fn an_offer_that_is_committed_in_transit_goes_on_when_the_address_is_back() {
    let (mut w, call) = call_in_cluster();
    w.hold_stores = true;
    a_says(&mut w, &call, "INVITE", 102, &hold_offer());
    group_is(&mut w, GroupChange::Lost);
    end_commit(&mut w, true);
    w.nothing(Who::B);
    take_over(&w).expect(Who::A, "491");
    group_is(&mut w, GroupChange::Held);
    w.expect(Who::B, "INVITE");
}

#[test]
fn a_request_that_was_refused_in_transit_is_answered_again_when_its_call_comes_back() {
    let (mut w, call) = call_in_cluster();
    w.hold_stores = true;
    a_says(&mut w, &call, "INVITE", 102, &hold_offer());
    let record = Box::new(w.records.last().unwrap().clone());
    group_is(&mut w, GroupChange::Lost);
    end_commit(&mut w, false);
    lose_call(&mut w);
    w.forget(Who::A);
    group_is(&mut w, GroupChange::Held);
    w.input(Input::Adopt { record, mode: AdoptMode::Address });
    w.expect(Who::A, "491");
}

#[test]
fn a_2xx_whose_commit_fails_in_transit_stays_in_the_record_until_the_address_is_back() {
    let (mut w, call) = call_in_cluster();
    a_says(&mut w, &call, "INVITE", 102, &hold_offer());
    let invite = w.expect(Who::B, "INVITE");
    w.hold_stores = true;
    w.answer(Who::B, &invite, 200, "", &hold_answer());
    group_is(&mut w, GroupChange::Lost);
    end_commit(&mut w, false);
    w.nothing(Who::A);
    take_over(&w).expect(Who::A, "200");
    group_is(&mut w, GroupChange::Held);
    end_commit(&mut w, true);
    w.expect(Who::A, "200");
}

#[test]
fn the_failure_of_an_invite_that_another_node_has_answered_is_not_repeated() {
    let (mut record, call) = super::lost_call();
    record.answered_ms = 1_000_000;
    let mut w = super::survivor();
    w.a_invites(&sdp(SDP_A));
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 486, "b", "");
    w.expect(Who::B, "ACK");
    w.expect(Who::A, "486");
    group_is(&mut w, GroupChange::Lost);
    group_is(&mut w, GroupChange::Held);
    w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
    w.expect(Who::A, "200");
    a_acks(&mut w, &call.ok);
    w.ms(40_000);
    w.nothing(Who::A);
    assert_eq!(w.core.calls().count(), 1);
}

#[test]
fn a_call_that_a_returned_address_has_left_behind_is_refused_unless_another_node_has_answered_it() {
    for is_answered in [false, true] {
        let (mut record, call) = super::lost_call();
        record.answered_ms = 1_000_000;
        let mut w = Settings { seed: 2, groups: [FLOATING; 2], ..Settings::new() }.begin();
        w.a_invites(&sdp(SDP_A));
        w.expect(Who::B, "INVITE");
        group_is(&mut w, GroupChange::Lost);
        group_is(&mut w, GroupChange::Returned { calls: Arc::from([]) });
        group_is(&mut w, GroupChange::Held);
        w.nothing(Who::A);
        if is_answered {
            w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
            w.expect(Who::A, "200");
            a_acks(&mut w, &call.ok);
            w.ms(5_000);
            w.nothing(Who::A);
        } else {
            w.ms(50);
            w.expect(Who::A, "503");
        }
    }
}

#[test]
fn a_final_response_without_an_ack_is_repeated_when_its_address_is_back() {
    for (status, rest, after_ms) in [(200, hold_answer(), 0), (488, String::new(), 50)] {
        let (mut w, call) = call_in_cluster();
        a_says(&mut w, &call, "INVITE", 102, &hold_offer());
        let invite = w.expect(Who::B, "INVITE");
        w.answer(Who::B, &invite, status, "", &rest);
        let first = w.expect(Who::A, &status.to_string());
        group_is(&mut w, GroupChange::Lost);
        w.ms(5_000);
        w.nothing(Who::A);
        group_is(&mut w, GroupChange::Held);
        w.ms(after_ms);
        assert_eq!(w.expect(Who::A, &status.to_string()).as_bytes(), first.as_bytes());
    }
}

#[test]
fn the_target_of_a_transfer_gets_its_ack_when_the_address_is_back() {
    let (mut w, call) = call_in_cluster();
    let invite = transfer(&mut w, &call);
    w.hold_stores = true;
    w.answer(Who::B, &invite, 200, "target", &sdp(SDP_B));
    group_is(&mut w, GroupChange::Lost);
    end_commit(&mut w, true);
    let answered_ms = w.records.last().unwrap().written_ms.unwrap();
    w.ms(2_000);
    w.nothing(Who::B);
    group_is(&mut w, GroupChange::Held);
    end_commit(&mut w, true);
    w.expect(Who::B, "ACK");
    assert_eq!(w.cdrs[0].ended_ms, answered_ms);
    assert!(w.records.iter().any(|record| record.answered_ms == answered_ms));
}

#[test]
fn rfc3261_12_2_2_a_node_that_has_lost_a_call_retransmits_none_of_its_requests() {
    let (mut w, call) = call_in_cluster();
    a_says(&mut w, &call, "INVITE", 102, &hold_offer());
    w.expect(Who::B, "INVITE");
    lose_call(&mut w);
    w.assert_clean();
    w.nothing(Who::B);
}

#[test]
fn the_200_to_a_bye_over_a_connection_waits_for_its_commit() {
    let (mut w, call) = call_in_cluster();
    w.hold_stores = true;
    b_says_over_tcp(&mut w, &call, "BYE", "");
    w.expect(Who::A, "BYE");
    w.nothing(Who::B);
    end_commit(&mut w, true);
    w.expect(Who::B, "200");
}

#[test]
fn the_probe_for_a_request_takes_the_connection_that_the_sbc_has_opened() {
    let mut w = settings(1).begin();
    let call = set_up(&mut w, "", "Contact: <sip:peer@192.0.2.1:5060;transport=tcp>\n");
    a_says(&mut w, &call, "INFO", 102, "");
    let first = w.expect(Who::B, "INFO");
    group_is(&mut w, GroupChange::Lost);
    group_is(&mut w, GroupChange::Held);
    w.nothing(Who::B);
    assert_eq!(w.pinged, [Who::B]);
    w.answer(Who::B, &first, 200, "", "");
    w.expect(Who::A, "200");
}

#[test]
fn a_request_is_repeated_if_the_connection_that_the_sbc_has_opened_ends_during_a_pause() {
    for has_response in [true, false] {
        let mut w = settings(1).begin();
        let call = set_up(&mut w, "", "Contact: <sip:peer@192.0.2.1:5060;transport=tcp>\n");
        a_says(&mut w, &call, "INVITE", 102, &hold_offer());
        let invite = w.expect(Who::B, "INVITE");
        if has_response {
            w.answer(Who::B, &invite, 100, "", "");
        }
        w.forget(Who::A);
        group_is(&mut w, GroupChange::Lost);
        w.input(Input::ConnClosed { flow: connection_of_b() });
        group_is(&mut w, GroupChange::Held);
        assert_eq!(w.expect(Who::B, "INVITE").as_bytes(), invite.as_bytes());
        w.answer(Who::B, &invite, 200, "", &hold_answer());
        w.expect(Who::A, "200");
    }
}

#[test]
fn an_ack_does_not_go_by_a_connection_that_a_leg_took_later_and_that_has_ended() {
    let mut settings = settings(1);
    settings.one.symmetric = true;
    let mut w = settings.begin();
    let call = set_up(&mut w, "", "Contact: <sip:peer@192.0.2.1:5060;transport=tcp>\n");
    b_says_over_tcp(&mut w, &call, "INFO", "");
    let info = w.expect(Who::A, "INFO");
    w.answer(Who::A, &info, 200, "", "");
    w.forget(Who::B);
    a_says(&mut w, &call, "INVITE", 102, &hold_offer());
    let invite = w.expect(Who::B, "INVITE");
    assert_eq!(w.last_conn, Some(ConnId(7)));
    w.answer(Who::B, &invite, 200, "", &hold_answer());
    let flow = Flow { transport: Transport::Tcp, conn: Some(ConnId(7)), ..Who::B.flow() };
    w.input(Input::ConnClosed { flow });
    a_says(&mut w, &call, "ACK", 102, "");
    w.expect(Who::B, "ACK");
    assert_eq!(w.last_conn, None);
}

#[test]
fn the_refusal_of_the_former_holder_is_sent_unless_this_node_has_the_invite() {
    let mut old = settings(1).begin();
    let invite = invite_text(&mut old, &sdp(SDP_A));
    old.says(Who::A, &invite);
    old.input(Input::Command(Command::HangupAll));
    let refusal = old.all(Who::A).pop().unwrap();
    for has_invite in [false, true] {
        let mut w = settings(2).begin();
        if has_invite {
            w.says(Who::A, &invite);
            w.forget(Who::A);
        }
        w.input(Input::Refusal { flow: Who::A.flow(), response: Box::new(refusal.clone()) });
        assert_eq!(w.next(Who::A).and_then(|sent| sent.status()), (!has_invite).then_some(503));
    }

    let mut w = settings(2).begin();
    w.input(Input::Refusal { flow: Who::A.flow(), response: Box::new(refusal) });
    w.expect(Who::A, "503");
    w.says(Who::A, &invite);
    w.expect(Who::A, "503");
    w.nothing(Who::B);
}

#[test]
fn our_bye_is_sent_again_if_its_connection_ends_without_a_response() {
    let mut w = settings(1).begin();
    let call = set_up(&mut w, "", "Contact: <sip:peer@192.0.2.1:5060;transport=tcp>\n");
    a_says(&mut w, &call, "BYE", 102, "");
    let first = w.expect(Who::B, "BYE");
    let flow = Flow { transport: Transport::Tcp, conn: Some(ConnId(7)), ..Who::B.flow() };
    w.input(Input::ConnClosed { flow });
    assert_eq!(w.expect(Who::B, "BYE").as_bytes(), first.as_bytes());
    w.send_error = Some(SendError::Closed);
    w.input(Input::ConnClosed { flow });
    w.assert_clean();
}
