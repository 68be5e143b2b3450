//! A ringing call reaches a node that has had its address before.

use super::*;
use crate::shard::tests::hoster::received;

#[test]
fn a_caller_that_is_not_reached_in_transit_is_left_to_the_next_holder() {
    let (mut old, invite) = ringing_over_tcp(false);
    let mut new = node_with(2, Settings { tcp: true, ..Settings::new() });
    new.only_conn = Some(ConnId(99));
    assert_eq!([old.hand_over(Last), new.hand_over(Last)], [0, 0]);
    finish_move(&mut old, &mut new);
    new.nothing(Who::A);
    new.only_conn = None;
    new.group_is(GroupChange::Held);
    new.expect(Who::B, "180");
    new.answer(Who::A, &invite, 200, "pbx", &sdp(SDP_A));
    new.expect(Who::B, "200");
}

#[test]
fn a_ringing_call_that_comes_back_replaces_the_refused_copy_of_its_invite() {
    let mut other = node(1);
    let invite = ringing(&mut other);
    other.hand_over(Last);
    let record = other.records.last().unwrap().clone();
    let mut w = node(2);
    w.a_invites(&sdp(SDP_A));
    w.expect(Who::B, "INVITE");
    w.group_is(GroupChange::Lost);
    w.group_is(GroupChange::Returned { calls: [record.id].into() });
    w.group_is(GroupChange::Held);
    w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
    w.ms(100);
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    let statuses = Vec::from_iter(received(&w, Who::A).iter().filter_map(Message::status));
    assert!(statuses.contains(&200) && !statuses.contains(&503), "{}", w.ladder);
}

#[test]
fn another_nodes_refusal_does_not_reach_the_caller_of_a_suspended_call() {
    let (mut other, mut w) = (node(1), node(2));
    ringing(&mut other);
    other.input(Input::Command(Command::HangupAll));
    let refusal = other.expect(Who::A, "503");
    let invite = ringing(&mut w);
    w.hand_over(Last);
    w.input(Input::Refusal { flow: Who::A.flow(), response: Box::new(refusal) });
    w.nothing(Who::A);
    w.group_is(GroupChange::Held);
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    let statuses = Vec::from_iter(received(&w, Who::A).iter().filter_map(Message::status));
    assert!(statuses.contains(&200) && !statuses.contains(&503), "{}", w.ladder);
}
