//! A call ends by a BYE or a transfer while its node fails.

use super::*;
use crate::contract::{ComponentCommand, EndCause, GroupChange, ShardCore};
use crate::media::Side;

fn version(message: &Message) -> u64 {
    crate::sdp::Sdp::parse(message.body()).unwrap().origin().unwrap().version.parse().unwrap()
}

fn group_changes(w: &mut World, change: GroupChange) {
    w.input(Input::Command(Command::Group { group: FLOATING, change }));
}

/// A has transferred B, and the target has answered. The two writes of the hand-over are open.
fn handed_over() -> World {
    let (mut w, call) = call_with(settings(1));
    let invite = transfer(&mut w, &call);
    w.hold_stores = true;
    w.answer(Who::B, &invite, 200, "target", &sdp(SDP_B));
    w.ms(1_500);
    end_commit(&mut w, true);
    w.nothing(Who::A);
    w
}

/// Like [`handed_over`], and both writes have failed with the lease.
fn handed_over_without_lease() -> World {
    let mut w = handed_over();
    group_changes(&mut w, GroupChange::Lost);
    while let Some(id) = w.held.pop_front() {
        w.input(Input::Stored { id, replicated: false });
    }
    w.nothing(Who::A);
    w.forget(Who::B);
    w
}

#[test]
fn the_200_to_a_bye_waits_for_its_commit_and_the_other_side_does_not() {
    for replicated in [true, false] {
        let (mut w, call) = call_with(settings(1));
        w.hold_stores = true;
        a_says(&mut w, &call, "BYE", 102, "");
        let bye = w.expect(Who::B, "BYE");
        w.answer(Who::B, &bye, 200, "", "");
        w.nothing(Who::A);
        assert_eq!(w.records.last().unwrap().end().unwrap().0, Side::A);
        end_commit(&mut w, replicated);
        w.expect(Who::A, "200");
        w.assert_clean();
    }
}

#[test]
fn a_bye_that_no_other_node_would_get_is_answered_at_once() {
    let (mut w, call) = call_with(Settings::new());
    w.hold_stores = true;
    a_says(&mut w, &call, "BYE", 102, "");
    w.expect(Who::A, "200");
}

#[test]
fn the_next_node_repeats_our_bye_and_bills_until_the_first_one() {
    let (mut old, call) = call_with(settings(1));
    old.ms(2_000);
    a_says(&mut old, &call, "BYE", 102, "");
    let lost = old.expect(Who::B, "BYE");
    assert_eq!(old.ended, 0, "the record stays");
    let mut w = take_over(&old);
    let bye = w.expect(Who::B, "BYE");
    assert!(seq(&bye) > seq(&lost));
    w.nothing(Who::A);
    assert_eq!((w.cdrs[0].ended_by, w.cdrs[0].ended_ms), (EndedBy::Caller, old.cdrs[0].ended_ms));
    w.answer(Who::B, &bye, 481, "", "");
    assert_eq!((w.records.len(), w.ended), (0, 1));
    w.assert_clean();
}

#[test]
fn the_next_node_completes_our_own_hang_up_with_its_cause() {
    for cause in [EndCause::Operator, EndCause::NoCredit] {
        let (mut old, _) = call_with(settings(1));
        old.ms(2_000);
        let call = old.records[0].id;
        match cause {
            EndCause::NoCredit => old.order(ComponentCommand::NoCredit(call)),
            _ => old.input(Input::Command(Command::Hangup(call))),
        }
        assert_eq!(old.ended, 0, "the record stays");
        let mut w = take_over(&old);
        for who in [Who::A, Who::B] {
            let bye = w.expect(who, "BYE");
            assert!(seq(&bye) > seq(&old.expect(who, "BYE")));
            w.answer(who, &bye, 200, "", "");
        }
        let by = EndedBy::Sbc(cause);
        assert_eq!((w.cdrs[0].ended_by, w.cdrs[0].ended_ms), (by, old.cdrs[0].ended_ms));
        assert_eq!((w.records.len(), w.ended), (0, 1));
        w.assert_clean();
    }
}

#[test]
fn the_bye_for_a_target_that_is_in_no_record_is_sent_twice() {
    let (mut w, call) = call_with(settings(1));
    let invite = transfer(&mut w, &call);
    w.hold_stores = true;
    w.answer(Who::B, &invite, 200, "target", &sdp(SDP_B));
    w.b_sends(&call.invite, "bobtag", "BYE", 1, "");
    let byes = w.all(Who::B).into_iter().filter(|sent| sent.to_tag() == Some("target"));
    let methods: Vec<_> = byes.map(|sent| sent.cseq().unwrap().method.to_owned()).collect();
    assert_eq!(methods, ["ACK", "BYE", "BYE"]);
}

#[test]
fn a_call_that_has_ended_on_a_cut_off_node_gets_its_byes_from_the_next_one_and_no_cdr() {
    let (old, _) = call_with(settings(1));
    let mut w = take_over(&old);
    w.input(Input::Command(Command::EndedElsewhere(old.records[0].id)));
    for who in [Who::A, Who::B] {
        let bye = w.expect(who, "BYE");
        w.answer(who, &bye, 200, "", "");
    }
    assert_eq!(w.cdrs.len(), 0);
    w.assert_clean();
}

#[test]
fn the_byes_of_an_ended_call_are_repeated_from_its_record_without_a_write() {
    let (old, _) = call_with(settings(1));
    let mut w = settings(2).begin();
    w.input(Input::RepeatByes(Box::new(old.records[0].clone())));
    for who in [Who::A, Who::B] {
        let bye = w.expect(who, "BYE");
        w.answer(who, &bye, 200, "", "");
    }
    assert_eq!((w.cdrs.len(), w.records.len()), (0, 0));
    w.assert_clean();
}

#[test]
fn rfc3261_12_2_2_a_bye_that_another_node_has_overtaken_is_sent_once_more_with_a_higher_cseq() {
    let (mut old, call) = call_with(settings(1));
    let mut next = successor(&old.records[0], 3_600_000);
    a_says(&mut next, &call, "INFO", 102, "");
    let overtaking = seq(&next.expect(Who::B, "INFO"));
    a_says(&mut old, &call, "BYE", 103, "");
    let bye = old.expect(Who::B, "BYE");
    old.answer(Who::B, &bye, 500, "", "");
    let again = old.expect(Who::B, "BYE");
    assert!(seq(&bye) < overtaking && overtaking < seq(&again));
    old.answer(Who::B, &again, 500, "", "");
    old.nothing(Who::B);
}

#[test]
fn an_overtaken_bye_of_the_sbc_itself_leaves_the_call_to_the_other_node() {
    let (mut old, _) = call_with(settings(1));
    old.order(ComponentCommand::NoCredit(old.records[0].id));
    for who in [Who::A, Who::B] {
        let bye = old.expect(who, "BYE");
        old.answer(who, &bye, 500, "", "");
        old.nothing(who);
    }
}

#[test]
fn two_takeovers_in_quick_succession_use_different_cseqs() {
    let (old, call) = call_with(settings(1));
    let [first, second] = [1_300, 1_320].map(|ms| {
        let mut w = successor(&old.records[0], ms);
        a_says(&mut w, &call, "INFO", 102, "");
        seq(&w.expect(Who::B, "INFO"))
    });
    assert!(first < second);
}

#[test]
fn rfc3264_8_an_offer_after_one_that_no_record_has_gets_a_higher_version() {
    let (mut old, call) = call_with(settings(1));
    a_says(&mut old, &call, "INVITE", 102, &hold_offer());
    let lost = old.expect(Who::B, "INVITE");
    let mut w = successor(&old.records[0], 1_300);
    w.answer(Who::B, &lost, 200, "", &hold_answer());
    w.expect(Who::B, "ACK");
    assert!(version(&w.expect(Who::B, "INVITE")) > version(&lost));
}

/// A learns that its transfer has succeeded. Returns the BYE that follows.
fn confirmed(w: &mut World) -> Message {
    let notify = w.expect(Who::A, "NOTIFY");
    assert!(notify.body().starts_with(b"SIP/2.0 200"));
    w.answer(Who::A, &notify, 200, "", "");
    w.expect(Who::A, "BYE")
}

#[test]
fn the_next_node_ends_a_transferred_call_whose_transferee_refuses_its_session() {
    let old = handed_over();
    let [.., new, _] = &old.records[..] else { panic!("{:?}", old.records) };
    let mut w = successor(new, 1_300);
    w.until(Who::B);
    let again = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &again, 488, "", "");
    for method in ["ACK", "BYE", "BYE"] {
        w.expect(Who::B, method);
    }
    w.assert_clean();
}

#[test]
fn the_cdrs_of_a_transfer_do_not_overlap() {
    let w = handed_over();
    let [.., new, old] = &w.records[..] else { panic!("{:?}", w.records) };
    assert_eq!(new.billing.transfer_of, Some(old.id));
    assert_eq!(new.answered_ms, w.cdrs[0].ended_ms);
}

#[test]
fn the_next_node_confirms_a_committed_transfer_and_leaves_the_transferee_alone() {
    let old = handed_over();
    let mut w = take_over(&old);
    let bye = confirmed(&mut w);
    w.answer(Who::A, &bye, 200, "", "");
    w.nothing(Who::B);
    let transferred = EndedBy::Sbc(EndCause::Transferred);
    assert_eq!((w.cdrs[0].ended_by, w.cdrs[0].ended_ms), (transferred, old.cdrs[0].ended_ms));
    w.assert_clean();
}

#[test]
fn a_transfer_whose_lease_returns_is_confirmed_then() {
    let mut w = handed_over_without_lease();
    group_changes(&mut w, GroupChange::Held);
    w.nothing(Who::A);
    transferee_accepts(&mut w);
    confirmed(&mut w);
}

#[test]
fn a_transfer_that_is_committed_while_its_address_is_away_is_confirmed_when_it_is_back() {
    let mut w = handed_over();
    transferee_accepts(&mut w);
    group_changes(&mut w, GroupChange::Lost);
    while !w.held.is_empty() {
        end_commit(&mut w, true);
    }
    w.ms(20_000);
    w.nothing(Who::A);
    group_changes(&mut w, GroupChange::Held);
    confirmed(&mut w);
}

#[test]
fn a_committed_transfer_is_confirmed_by_a_node_that_was_down_if_no_other_has_got_it() {
    for (has_moved, is_late) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut w = handed_over();
        if is_late {
            group_changes(&mut w, GroupChange::Lost);
        }
        while !w.held.is_empty() {
            end_commit(&mut w, true);
        }
        let mut calls: Vec<_> = w.records.iter().map(|record| record.id).collect();
        calls.sort_unstable();
        group_changes(&mut w, GroupChange::Lost);
        if has_moved {
            w.input(Input::Command(Command::Forget(w.cdrs[0].call)));
        }
        group_changes(&mut w, GroupChange::Returned { calls: calls.into() });
        group_changes(&mut w, GroupChange::Held);
        transferee_accepts(&mut w);
        if !has_moved {
            confirmed(&mut w);
        }
        w.nothing(Who::A);
    }
}

#[test]
fn a_committed_transfer_whose_record_has_gone_does_not_stay_behind_after_a_move() {
    let mut w = handed_over();
    while !w.held.is_empty() {
        end_commit(&mut w, true);
    }
    let [.., new, _] = &w.records[..] else { panic!("{:?}", w.records) };
    let new = new.id;
    group_changes(&mut w, GroupChange::Lost);
    w.input(Input::Command(Command::Forget(new)));
    group_changes(&mut w, GroupChange::Moved { calls: [new].into() });
    w.nothing(Who::A);
    w.assert_clean();
}

#[test]
fn a_transfer_whose_address_has_moved_without_it_ends_only_for_the_target() {
    let mut w = handed_over_without_lease();
    let calls = [w.cdrs[0].call].into();
    group_changes(&mut w, GroupChange::Moved { calls });
    w.nothing(Who::A);
    let byes = w.all(Who::B).into_iter().filter(|sent| sent.cseq().unwrap().method == "BYE");
    let byes: Vec<_> = byes.collect();
    assert_eq!(byes.iter().map(Message::to_tag).collect::<Vec<_>>(), [Some("target")]);
    assert_eq!(w.cdrs[1].answered_ms, None);
    w.assert_clean();
}

#[test]
fn a_call_whose_transfer_was_undone_can_come_back() {
    let mut w = handed_over_without_lease();
    let record = Box::new(w.records[0].clone());
    w.input(Input::Command(Command::Forget(record.id)));
    group_changes(&mut w, GroupChange::Moved { calls: [record.id].into() });
    group_changes(&mut w, GroupChange::Held);
    w.input(Input::Adopt { record, mode: AdoptMode::Address });
    assert_eq!(w.core.stats().adopted, 1);
}

#[test]
fn a_call_that_comes_back_before_its_address_ends_the_transfer_that_no_record_has() {
    let mut w = handed_over_without_lease();
    let record = Box::new(w.records[0].clone());
    w.input(Input::Command(Command::Forget(record.id)));
    assert_eq!(w.overruled, [record.id]);
    w.input(Input::Adopt { record, mode: AdoptMode::Address });
    group_changes(&mut w, GroupChange::Held);
    assert_eq!((w.core.stats().adopted, w.core.stats().calls_up), (1, 1));
    assert_eq!(w.cdrs[1].answered_ms, None);
}

#[test]
fn a_node_that_has_lost_a_call_sends_no_notify() {
    let (mut w, call) = call_with(settings(1));
    a_says(&mut w, &call, "REFER", 102, REFER_TO);
    w.forget(Who::A);
    w.input(Input::Command(Command::Forget(w.records[0].id)));
    w.assert_clean();
    w.nothing(Who::A);
}

/// The next node would continue the former call, with the session from before the offer.
#[test]
fn a_transferred_call_without_a_committed_record_refuses_a_change_that_it_cannot_commit() {
    let (mut w, call) = call_with(settings(1));
    let invite = transfer(&mut w, &call);
    w.hold_stores = true;
    w.answer(Who::B, &invite, 200, "target", &sdp(SDP_B));
    end_commit(&mut w, true);
    transferee_accepts(&mut w);
    w.forget(Who::B);
    w.last_wait = None;
    let offer = hold_answer().replace("recvonly", "sendonly");
    let hold = b_request(&mut w, &call.invite, "bobtag", "INVITE", 7, &offer);
    w.says(Who::B, &hold);
    assert_eq!(w.last_wait, Some(Duration::from_secs(4)));
    let id = w.held.pop_back().unwrap();
    w.input(Input::Stored { id, replicated: false });
    w.expect(Who::B, "491");
}
