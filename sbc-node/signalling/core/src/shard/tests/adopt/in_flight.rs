//! Requests inside a call while its node fails, and changes that wait for their commit.

mod ends;

use std::time::Duration;

use crate::contract::{
    AdoptMode, Command, EndedBy, HandOverRound, Input, ReplicatedCall, SendError, ShardCore,
};
use crate::net::{ConnId, Flow, Transport};
use crate::routing::{DtmfMode, Transfers};
use crate::shard::tests::basic::*;
use crate::shard::tests::dtmf_services::b_dials_and_hangs_up;
use crate::shard::tests::session::hang_up;
use crate::shard::tests::world::*;
use crate::sip::{HeaderName, Message};

pub(super) const FLOATING: u32 = 1;
const REFER_TO: &str = "Refer-To: <sip:+4940777@10.0.0.9>\n";

pub(super) fn settings(seed: u8) -> Settings {
    let mut settings = Settings { seed, groups: [FLOATING; 2], tcp: true, ..Settings::new() };
    settings.pbx.transfers = Transfers::CarryOut;
    settings
}

pub(super) fn call_with(settings: Settings) -> (World, UpCall) {
    let mut w = settings.begin();
    let call = set_up(&mut w, "", "");
    (w, call)
}

/// The node that goes on from a record after `ms`.
fn successor(record: &ReplicatedCall, ms: u64) -> World {
    let mut w = settings(2).begin();
    w.ms(record.written_ms.unwrap() - 1_000_000 + ms);
    let record = Box::new(ReplicatedCall { answered_ms: 0, ..record.clone() });
    w.input(Input::Adopt { record, mode: AdoptMode::Address });
    w
}

pub(super) fn take_over(old: &World) -> World {
    successor(old.records.last().unwrap(), 1_300)
}

pub(super) fn hold_offer() -> String {
    sdp(&SDP_A.replace("sendrecv", "sendonly").replace("2353687637", "2353687638"))
}

pub(super) fn hold_answer() -> String {
    sdp(&format!("{}a=recvonly\n", SDP_B.replace("bob 1 1", "bob 1 2")))
}

pub(super) fn a_says(w: &mut World, call: &UpCall, method: &str, seq: u32, rest: &str) -> String {
    let text = a_request(w, &call.ok, method, seq, rest);
    w.says(Who::A, &text);
    text
}

pub(super) fn end_commit(w: &mut World, replicated: bool) {
    let id = w.held.pop_front().unwrap();
    w.input(Input::Stored { id, replicated });
}

fn is_hold(message: &Message) -> bool {
    String::from_utf8_lossy(message.body()).contains("a=sendonly")
}

fn seq(message: &Message) -> u32 {
    message.cseq().unwrap().number
}

#[test]
fn a_late_copy_of_the_invite_makes_no_second_call_at_the_next_node() {
    let (old, call) = call_with(settings(1));
    let mut w = take_over(&old);
    w.a_invites(&sdp(SDP_A));
    w.ms(1_000);
    w.nothing(Who::A);
    w.nothing(Who::B);
    hang_up(&mut w, &call);
}

#[test]
fn a_copy_of_the_invite_that_another_node_passes_on_has_its_call_adopted_first() {
    let (mut old, _) = call_with(settings(1));
    let copy = wire_form(&invite_text(&mut old, &sdp(SDP_A)));
    let is_expected = |text: String| {
        let invite = crate::sip::parse(text.into(), &Default::default()).unwrap();
        old.records[0].expects(&invite)
    };
    assert!(!is_expected(copy.replace(";tag=", ";tag=other")));
    assert!(is_expected(copy));
}

#[test]
fn a_node_without_a_majority_refuses_nothing_that_another_one_has_passed_on() {
    let (_, call) = call_with(settings(1));
    let mut w = settings(2).begin();
    w.input(Input::Command(Command::MajorityLost(w.now)));
    let data = wire_form(&a_request(&mut w, &call.ok, "BYE", 102, "")).into();
    w.input(Input::Here { flow: Who::A.flow(), data });
    w.ms(32_000);
    w.input(Input::Command(Command::MajorityBack { term: 1 }));
    w.nothing(Who::A);
    w.assert_clean();
}

#[test]
fn a_reinvite_whose_failure_may_be_lost_gets_one_from_each_next_node() {
    let (mut old, call) = call_with(settings(1));
    a_says(&mut old, &call, "INVITE", 102, &hold_offer());
    let invite = old.expect(Who::B, "INVITE");
    old.answer(Who::B, &invite, 488, "", "");
    let record = old.records.last().unwrap();
    successor(record, 32_000).nothing(Who::A);
    let mut second = successor(record, 1_300);
    assert_eq!(seq(&second.expect(Who::A, "491")), 102);
    second.input(Input::Command(Command::Hangup(record.id)));
    assert!(second.records.last().unwrap().sides[0].requests[0].is_answered);
}

#[test]
fn an_update_whose_2xx_was_lost_is_not_new_to_the_next_node() {
    let (mut old, call) = call_with(settings(1));
    let text = a_says(&mut old, &call, "UPDATE", 102, &hold_offer());
    let passed = old.got(Who::B);
    old.answer(Who::B, &passed, 200, "", &hold_answer());
    let ok = old.expect(Who::A, "200");
    old.ms(500);
    let mut w = take_over(&old);
    w.forget(Who::A);
    w.says(Who::A, &text);
    assert_eq!(w.expect(Who::A, "200").as_bytes(), ok.as_bytes());
    w.nothing(Who::B);
}

#[test]
fn an_offer_and_its_2xx_each_wait_for_a_commit() {
    let (mut w, call) = call_with(settings(1));
    w.hold_stores = true;
    a_says(&mut w, &call, "INVITE", 102, &hold_offer());
    w.ms(1_000);
    w.nothing(Who::A);
    w.nothing(Who::B);
    end_commit(&mut w, true);
    let invite = w.expect(Who::B, "INVITE");
    w.ms(200);
    w.expect(Who::A, "100");
    w.answer(Who::B, &invite, 200, "", &hold_answer());
    w.nothing(Who::A);
    w.b_sends(&call.invite, "bobtag", "INVITE", 1, &sdp(SDP_B));
    w.expect(Who::B, "491");
    end_commit(&mut w, true);
    w.expect(Who::A, "200");
    assert_eq!(w.core.stats().unreplicated, 0);
}

#[test]
fn a_refresh_that_changes_nothing_needs_no_write() {
    let (mut w, call) = call_with(settings(1));
    a_says(&mut w, &call, "INVITE", 102, &sdp(SDP_A));
    w.expect(Who::A, "200");
    a_says(&mut w, &call, "ACK", 102, "");
    a_says(&mut w, &call, "UPDATE", 103, "");
    w.expect(Who::A, "200");
    assert_eq!(w.records.len(), 1);
}

#[test]
fn an_offer_at_a_floating_address_is_answered_if_its_commit_fails() {
    let (mut w, call) = call_with(settings(1));
    w.hold_stores = true;
    a_says(&mut w, &call, "INVITE", 102, &hold_offer());
    end_commit(&mut w, false);
    w.expect(Who::A, "491");
    w.nothing(Who::B);
    assert!(!w.records.last().unwrap().is_changing());
}

#[test]
fn a_change_without_a_majority_is_counted_and_written_when_that_returns() {
    let (mut w, call) = call_with(Settings::new());
    w.hold_stores = true;
    w.input(Input::Command(Command::MajorityLost(w.now)));
    a_says(&mut w, &call, "INVITE", 102, &hold_offer());
    end_commit(&mut w, false);
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 200, "", &hold_answer());
    end_commit(&mut w, false);
    w.expect(Who::A, "200");
    a_says(&mut w, &call, "ACK", 102, "");
    assert_eq!(w.core.stats().unreplicated, 1);
    w.records.clear();
    w.input(Input::Command(Command::MajorityBack { term: 1 }));
    let [record] = &w.records[..] else { panic!("{:?}", w.records) };
    assert_eq!(record.b.sdp_local.as_deref(), Some(invite.body()));
}

#[test]
fn rfc3261_15_1_2_a_bye_completes_a_request_that_waits_for_a_commit() {
    for (is_accepted, status) in [(false, "487"), (true, "200")] {
        let (mut w, call) = call_with(settings(1));
        w.hold_stores = true;
        a_says(&mut w, &call, "INVITE", 102, &hold_offer());
        if is_accepted {
            end_commit(&mut w, true);
            let invite = w.expect(Who::B, "INVITE");
            w.answer(Who::B, &invite, 200, "", &hold_answer());
        }
        w.b_sends(&call.invite, "bobtag", "BYE", 1, "");
        assert_eq!(seq(&w.expect(Who::A, status)), 102);
        w.expect(Who::A, "BYE");
        end_commit(&mut w, true);
        end_commit(&mut w, true);
        w.nothing(Who::A);
        w.assert_clean();
    }
}

#[test]
fn rfc3261_9_2_a_cancel_ends_an_offer_that_waits_for_its_commit() {
    let (mut w, call) = call_with(settings(1));
    w.hold_stores = true;
    let invite = a_says(&mut w, &call, "INVITE", 102, &hold_offer());
    let (head, _) = invite.split_once("Contact").unwrap();
    w.says(Who::A, &head.replace("INVITE", "CANCEL"));
    let mut statuses: Vec<_> = w.all(Who::A).iter().filter_map(Message::status).collect();
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 487]);
    end_commit(&mut w, true);
    w.nothing(Who::B);
}

/// A node whose links lose large packets keeps its lease for up to 7 s. If it confirmed a hold before
/// that, the next node would undo it.
#[test]
fn the_answer_to_a_hold_waits_for_its_commit_longer_than_a_stalled_node_keeps_its_lease() {
    let (mut w, call) = call_with(settings(1));
    a_says(&mut w, &call, "INVITE", 102, &hold_offer());
    let offer = w.expect(Who::B, "INVITE");
    w.forget(Who::A);
    (w.hold_stores, w.last_wait) = (true, None);
    w.answer(Who::B, &offer, 200, "", &hold_answer());
    assert!(w.last_wait > Some(Duration::from_secs(7)), "{:?}", w.last_wait);
    w.nothing(Who::A);
    end_commit(&mut w, true);
    w.expect(Who::A, "200");
}

#[test]
fn an_interrupted_offer_gets_491_and_the_other_side_its_former_session() {
    for method in ["INVITE", "UPDATE"] {
        let (mut old, call) = call_with(settings(1));
        let request = a_says(&mut old, &call, method, 102, &hold_offer());
        let lost = old.expect(Who::B, "INVITE");
        let mut w = take_over(&old);
        assert_eq!(seq(&w.expect(Who::A, "491")), 102);
        w.says(Who::A, &request);
        w.expect(Who::A, "491");
        let again = w.expect(Who::B, "INVITE");
        assert!(is_hold(&lost) && !is_hold(&again) && seq(&again) > seq(&lost));

        w.answer(Who::B, &lost, 200, "", &hold_answer());
        assert_eq!(seq(&w.expect(Who::B, "ACK")), seq(&lost));
        w.answer(Who::B, &again, 200, "", &sdp(SDP_B));
        w.expect(Who::B, "ACK");
        w.nothing(Who::B);
        assert!(w.cdrs.is_empty() && !w.records.last().unwrap().is_changing());
    }
}

#[test]
fn rfc3261_17_1_1_3_the_refusal_of_a_dead_nodes_offer_gets_its_ack() {
    let (mut old, call) = call_with(settings(1));
    a_says(&mut old, &call, "INVITE", 102, &hold_offer());
    let lost = old.expect(Who::B, "INVITE");
    let mut w = take_over(&old);
    w.forget(Who::B);
    w.answer(Who::B, &lost, 488, "", "");
    let ack = w.expect(Who::B, "ACK");
    assert_eq!((ack.branch(), seq(&ack)), (lost.branch(), seq(&lost)));
}

#[test]
fn rfc3261_13_2_2_4_an_offer_in_the_2xx_to_a_dead_node_is_answered() {
    for refuses_ours in [true, false] {
        let (mut old, call) = call_with(settings(1));
        a_says(&mut old, &call, "INVITE", 102, "");
        let lost = old.expect(Who::B, "INVITE");
        let mut w = take_over(&old);
        let ours = w.expect(Who::B, "INVITE");
        w.answer(Who::B, &lost, 200, "", &sdp(SDP_B));
        w.nothing(Who::B);
        if refuses_ours {
            w.answer(Who::B, &ours, 491, "", "");
            w.expect(Who::B, "ACK");
        } else {
            w.answer(Who::B, &lost, 200, "", &sdp(SDP_B));
        }
        assert!(w.expect(Who::B, "ACK").body().starts_with(b"v=0"));
    }
}

/// The node before may be of a release that does not write its offers.
#[test]
fn a_2xx_to_an_offer_that_no_record_has_is_followed_by_our_own() {
    let (mut old, call) = call_with(settings(1));
    a_says(&mut old, &call, "INVITE", 102, &hold_offer());
    let lost = old.expect(Who::B, "INVITE");
    let mut w = successor(&old.records[0], 1_300);
    w.answer(Who::B, &lost, 200, "", &hold_answer());
    w.expect(Who::B, "ACK");
    assert!(!is_hold(&w.expect(Who::B, "INVITE")));
}

#[test]
fn a_committed_2xx_is_repeated_by_the_next_node_and_stays_in_force() {
    let (mut old, call) = call_with(settings(1));
    a_says(&mut old, &call, "INVITE", 102, &hold_offer());
    let invite = old.expect(Who::B, "INVITE");
    old.answer(Who::B, &invite, 200, "", &hold_answer());
    let ok = old.expect(Who::A, "200");
    let mut w = take_over(&old);
    assert_eq!(w.expect(Who::A, "200").as_bytes(), ok.as_bytes());
    w.answer(Who::B, &invite, 200, "", &hold_answer());
    w.expect(Who::B, "ACK");
    assert!(!w.anchor.side(0, crate::media::Side::B).remote.unwrap().sends);
    // The caller's ACK may have gone to the dead node, so its absence ends nothing.
    w.ms(40_000);
    w.nothing(Who::B);
    assert!(w.all(Who::A).iter().all(|message| message.status() == Some(200)));
    hang_up(&mut w, &call);
}

#[test]
fn rfc3261_18_2_2_a_request_whose_connection_has_died_is_answered_by_a_new_one() {
    let (mut old, call) = call_with(settings(1));
    let remote = "192.0.2.1:40123".parse().unwrap();
    let flow = Flow { transport: Transport::Tcp, conn: Some(ConnId(7)), remote, ..Who::B.flow() };
    let text = b_request(&mut old, &call.invite, "bobtag", "INVITE", 1, &hold_answer());
    let data = wire_form(&text.replace("/UDP", "/TCP")).into();
    old.input(Input::Message { flow, data });
    let mut w = take_over(&old);
    w.expect(Who::B, "491");
    assert_eq!(w.sent_by[0], (Who::B, Transport::Tcp));
}

#[test]
fn an_update_that_a_peer_repeats_by_another_connection_is_passed_on_once() {
    let (mut w, call) = call_with(settings(1));
    let text = b_request(&mut w, &call.invite, "bobtag", "UPDATE", 1, &hold_answer());
    let by = |conn| Input::Message {
        flow: Flow { transport: Transport::Tcp, conn: Some(ConnId(conn)), ..Who::B.flow() },
        data: wire_form(&text.replace("/UDP", "/TCP")).into(),
    };
    w.input(by(7));
    let passed = w.got(Who::A);
    w.answer(Who::A, &passed, 491, "", "");
    w.expect(Who::B, "491");
    w.forget(Who::A);
    w.ms(1_500);
    w.input(by(8));
    w.expect(Who::B, "491");
    w.nothing(Who::A);
}

#[test]
fn a_late_copy_of_an_offer_that_another_node_has_refused_changes_nothing() {
    let (mut old, call) = call_with(settings(1));
    let text = b_request(&mut old, &call.invite, "bobtag", "UPDATE", 1, &hold_answer());
    let by = |conn| Input::Message {
        flow: Flow { transport: Transport::Tcp, conn: Some(ConnId(conn)), ..Who::B.flow() },
        data: wire_form(&text.replace("/UDP", "/TCP")).into(),
    };
    old.input(by(7));
    let passed = old.got(Who::A);
    old.answer(Who::A, &passed, 491, "", "");
    let mut w = successor(old.records.last().unwrap(), 40_000);
    w.forget(Who::A);
    w.input(by(8));
    assert!(w.all(Who::B).iter().any(|message| message.status() == Some(491)));
    w.nothing(Who::A);
}

#[test]
fn two_nodes_that_restore_the_same_record_use_different_numbers() {
    let (old, call) = call_with(settings(1));
    let [first, second] = [1_300, 2_600].map(|ms| {
        let mut w = successor(&old.records[0], ms);
        a_says(&mut w, &call, "INVITE", 102, &hold_offer());
        let invite = w.expect(Who::B, "INVITE");
        let sdp = crate::sdp::Sdp::parse(invite.body()).unwrap();
        (seq(&invite), sdp.origin().unwrap().version.parse::<u64>().unwrap())
    });
    assert!(second.0 > first.0 && second.1 > first.1, "{first:?} {second:?}");
}

#[test]
fn a_send_error_at_a_floating_address_does_not_end_a_bye() {
    let (mut w, call) = call_with(settings(1));
    w.send_error = Some(SendError::Unreachable);
    a_says(&mut w, &call, "BYE", 102, "");
    w.ms(600);
    w.send_error = None;
    w.ms(1_000);
    w.expect(Who::B, "BYE");
}

#[test]
fn a_planned_move_waits_for_a_request_and_for_our_bye() {
    for method in ["INFO", "BYE"] {
        let (mut w, call) = call_with(settings(1));
        a_says(&mut w, &call, method, 102, "");
        let request = w.expect(Who::B, method);
        assert_eq!(w.hand_over(HandOverRound::Patient), 1);
        w.answer(Who::B, &request, 200, "", "");
        assert_eq!(w.hand_over(HandOverRound::Patient), 0);
    }
}

#[test]
fn a_planned_move_answers_an_info_or_message_that_the_other_side_has_probably_received() {
    let requests = [(102, "INFO"), (103, "INFO"), (104, "MESSAGE")];
    let answered = [(102, 200), (103, 200), (104, 202)];
    for (groups, last, expected) in [
        ([FLOATING; 2], HandOverRound::Last, &answered[..]),
        ([0, FLOATING], HandOverRound::Last, &answered[..]),
        ([FLOATING; 2], HandOverRound::CutOff, &[]),
    ] {
        let mut settings = Settings { groups, ..settings(1) };
        settings.calls.anchor_media = groups[0] != 0;
        let (mut w, call) = call_with(settings);
        for (seq, method) in requests {
            a_says(&mut w, &call, method, seq, "");
            w.expect(Who::B, method);
        }
        w.hand_over(HandOverRound::Patient);
        w.nothing(Who::A);
        w.hand_over(last);
        let received = crate::shard::tests::hoster::received(&w, Who::A);
        let mut answers: Vec<_> =
            received.iter().map(|it| (seq(it), it.status().unwrap())).collect();
        answers.retain(|(seq, _)| *seq > 101);
        answers.sort_unstable();
        assert_eq!(answers, expected, "{groups:?} {last:?}");
    }
}

#[test]
fn a_refer_that_was_passed_on_keeps_its_numbers_or_gets_its_answer() {
    let mut passing = settings(1);
    passing.pbx.transfers = Transfers::Pass;
    let (mut old, call) = call_with(passing);
    a_says(&mut old, &call, "REFER", 102, REFER_TO);
    let refer = old.expect(Who::B, "REFER");
    take_over(&old).expect(Who::A, "500");

    old.answer(Who::B, &refer, 202, "", "");
    let mut w = take_over(&old);
    let event = format!("Event: refer;id={}\nSubscription-State: terminated\n", seq(&refer));
    w.b_sends(&call.invite, "bobtag", "NOTIFY", 1, &event);
    assert_eq!(w.expect(Who::A, "NOTIFY").header(HeaderName::Event), Some("refer;id=102"));
}

/// A transfers B. Returns the INVITE to the target.
pub(super) fn transfer(w: &mut World, call: &UpCall) -> Message {
    a_says(w, call, "REFER", 102, REFER_TO);
    w.expect(Who::A, "202");
    let notify = w.expect(Who::A, "NOTIFY");
    w.answer(Who::A, &notify, 200, "", "");
    w.expect(Who::B, "INVITE")
}

#[test]
fn rfc3515_2_4_4_the_next_node_reports_the_failure_of_an_interrupted_transfer() {
    let (mut old, call) = call_with(settings(1));
    transfer(&mut old, &call);
    let mut w = take_over(&old);
    let notify = w.expect(Who::A, "NOTIFY");
    assert_eq!(notify.header(HeaderName::Event), Some("refer;id=102"));
    assert!(notify.body().starts_with(b"SIP/2.0 503"));
    w.answer(Who::A, &notify, 200, "", "");
    hang_up(&mut w, &call);
}

#[test]
fn a_refer_whose_202_was_lost_does_not_begin_its_failed_transfer_again() {
    let (mut old, call) = call_with(settings(1));
    transfer(&mut old, &call);
    let mut w = take_over(&old);
    let notify = w.expect(Who::A, "NOTIFY");
    w.answer(Who::A, &notify, 200, "", "");
    a_says(&mut w, &call, "REFER", 102, REFER_TO);
    w.expect(Who::A, "491");
    w.nothing(Who::B);
    a_says(&mut w, &call, "REFER", 103, REFER_TO);
    w.expect(Who::A, "202");
}

#[test]
fn a_refer_whose_202_was_lost_is_accepted_again_if_its_transfer_has_succeeded() {
    let (mut old, call) = call_with(settings(1));
    let invite = transfer(&mut old, &call);
    old.answer(Who::B, &invite, 200, "target", &sdp(SDP_B));
    let record = old.records.iter().rfind(|it| it.has_handed_over(crate::media::Side::B));
    let mut w = successor(record.unwrap(), 1_300);
    assert!(w.expect(Who::A, "NOTIFY").body().starts_with(b"SIP/2.0 200"));
    a_says(&mut w, &call, "REFER", 102, REFER_TO);
    let accepted = w.expect(Who::A, "202");
    assert_eq!(accepted.header(HeaderName::Contact), call.ok.header(HeaderName::Contact));
    a_says(&mut w, &call, "REFER", 103, REFER_TO);
    w.expect(Who::A, "481");
}

/// B accepts the re-INVITE that connects it with the target.
fn transferee_accepts(w: &mut World) {
    let mut sent = crate::shard::tests::hoster::received(w, Who::B).into_iter();
    let again = sent.rfind(|sent| sent.cseq().unwrap().method == "INVITE");
    w.answer(Who::B, &again.unwrap(), 200, "", &sdp(SDP_B));
}

#[test]
fn a_transfer_is_confirmed_only_after_a_commit() {
    for (replicated, status) in [(true, b"SIP/2.0 200"), (false, b"SIP/2.0 503")] {
        let (mut w, call) = call_with(settings(1));
        let invite = transfer(&mut w, &call);
        w.hold_stores = true;
        w.answer(Who::B, &invite, 200, "target", &sdp(SDP_B));
        w.nothing(Who::A);
        end_commit(&mut w, replicated);
        while !w.held.is_empty() {
            w.nothing(Who::A);
            end_commit(&mut w, true);
        }
        if replicated {
            transferee_accepts(&mut w);
        }
        let notify = w.expect(Who::A, "NOTIFY");
        assert!(notify.body().starts_with(status));
        w.answer(Who::A, &notify, 200, "", "");
        assert_eq!(w.next(Who::A).is_some(), replicated, "the BYE");
    }
}

#[test]
fn a_bye_that_waits_for_a_transfer_target_is_passed_on_by_the_next_node() {
    let (mut old, call) = call_with(settings(1));
    transfer(&mut old, &call);
    a_says(&mut old, &call, "BYE", 103, "");
    let mut w = take_over(&old);
    w.expect(Who::B, "BYE");
    w.nothing(Who::A);
    assert_eq!(w.cdrs[0].ended_by, EndedBy::Caller);
}

#[test]
fn a_bye_that_waits_for_dtmf_is_passed_on_by_the_next_node() {
    let mut translating = settings(1);
    translating.pbx.audio.dtmf = DtmfMode::Inband;
    translating.one.audio.dtmf = DtmfMode::Info;
    let (mut old, call) = call_with(translating);
    b_dials_and_hangs_up(&mut old, &call, "12345");
    let mut w = take_over(&old);
    w.expect(Who::A, "BYE");
    assert_eq!(w.cdrs[0].ended_by, EndedBy::Callee);
}

#[test]
fn a_call_from_before_the_first_lease_is_written_again_with_its_offset() {
    let (mut w, _) = call_with(settings(1));
    let before = w.records.len();
    assert_eq!(w.records[before - 1].clock_offset_ms, None);
    let unix_ms = w.records[before - 1].written_ms.expect("a time");
    w.core.follow_clock(crate::contract::WallClock { at: w.now, unix_ms, offset_ms: Some(7_000) });
    for _ in 0..2 {
        w.input(Input::Command(Command::FirstLease));
    }
    assert_eq!(w.records.len(), before + 1);
    assert!(w.records[before].clock_offset_ms.is_some());
}
