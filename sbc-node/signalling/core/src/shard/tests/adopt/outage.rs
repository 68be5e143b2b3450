//! After an outage of the cluster, a call is billed only if it shows that it is still up.

use super::in_flight::{
    FLOATING, a_says, call_with, end_commit, hold_answer, hold_offer, settings, transfer,
};
use super::*;
use crate::contract::{
    CallEnd, Command, ComponentCommand, EndedBy, GroupChange, MissedTime, ShardCore, WallClock,
};
use crate::media::MediaId;

/// The time of day at which each world begins.
const BEGIN_MS: u64 = 1_000_000;
const ANSWERED_MS: u64 = BEGIN_MS + 1_020;
const OUTAGE_MS: u64 = ANSWERED_MS + 4_000;
const LASTS_MS: u64 = 3 * 3_600_000;

/// The record of a call that was up for 4 s when the outage began.
fn interrupted(first: &World) -> ReplicatedCall {
    let mut record = first.records.last().unwrap().clone();
    record.billing.silent_since_ms = Some(OUTAGE_MS);
    record
}

fn adopted(record: ReplicatedCall, mode: AdoptMode) -> World {
    let mut w = Settings { seed: 2, ..Settings::new() }.begin();
    w.ms(ANSWERED_MS - BEGIN_MS + LASTS_MS);
    w.input(Input::Adopt { record: Box::new(record), mode });
    w
}

fn after_outage(mode: AdoptMode) -> (World, UpCall) {
    let mut first = World::new();
    let call = set_up(&mut first, "", "");
    (adopted(interrupted(&first), mode), call)
}

fn send_media(w: &mut World, sides: &[Side]) {
    sides.iter().for_each(|side| w.anchor.side_mut(0, *side).tally.packets += 50);
}

fn command(w: &mut World, command: fn(crate::call_id::CallId) -> Command) {
    let id = w.core.calls().next().unwrap().id;
    w.input(Input::Command(command(id)));
}

fn time_out(w: &mut World) {
    let session = MediaId(w.core.calls().next().unwrap().id.0);
    w.input(Input::MediaTimeout { session });
}

/// The billed seconds, and whether the CDR names the outage.
fn billed(w: &World) -> (u64, bool) {
    let [cdr] = &w.cdrs[..] else { panic!("{:?}", w.cdrs) };
    (cdr.billable_s(), cdr.hangup().contains("outage"))
}

#[test]
fn a_silent_call_ends_at_the_outage_whatever_clears_it() {
    let ends: [fn(&mut World); 4] = [
        time_out,
        |w| command(w, Command::Hangup),
        |w| {
            let call = w.core.calls().next().unwrap().id;
            w.order(ComponentCommand::NoCredit(call));
        },
        |w| command(w, |_| Command::HangupAll),
    ];
    for end in ends {
        let (mut w, _) = after_outage(AdoptMode::Address);
        w.ms(20_000);
        end(&mut w);
        assert_eq!(billed(&w), (4, true));
        let reports = crate::shard::tests::prepaid::reported(&mut w);
        let [(_, came), (_, ended)] = &reports[..] else { panic!("{reports:?}") };
        assert_eq!((came.silent_since_ms, came.end), (Some(OUTAGE_MS), None));
        let CallEnd { at_ms, may_go_on, has_moved, .. } = ended.end.unwrap();
        assert_eq!((at_ms, may_go_on, has_moved), (OUTAGE_MS, false, false));
    }
}

#[test]
fn lost_keys_a_duration_limit_and_a_failed_reinvite_end_it_there_too() {
    assert_eq!(billed(&after_outage(AdoptMode::End).0), (4, true));

    let (mut w, _) = after_outage(AdoptMode::Reinvite);
    w.ms(40_000);
    assert_eq!(billed(&w), (4, true));

    let mut first = World::new();
    set_up(&mut first, "", "");
    let record = ReplicatedCall { ends_by_ms: Some(BEGIN_MS + 60_000), ..interrupted(&first) };
    let mut w = adopted(record, AdoptMode::Address);
    w.ms(1);
    assert_eq!(billed(&w), (4, true));
}

#[test]
fn media_of_both_sides_shows_that_the_call_was_up() {
    let (mut w, _) = after_outage(AdoptMode::Address);
    send_media(&mut w, &Side::BOTH);
    w.ms(1_000);
    assert_eq!(w.records.last().unwrap().billing.silent_since_ms, None);
    command(&mut w, Command::Hangup);
    assert_eq!(billed(&w), (LASTS_MS / 1_000 + 1, false));
}

#[test]
fn a_bye_shows_it_only_after_a_short_outage() {
    for (outage_ms, wanted) in [(20_000, (LASTS_MS / 1_000, false)), (LASTS_MS - 4_000, (4, true))]
    {
        let mut first = World::new();
        let call = set_up(&mut first, "", "");
        let mut record = interrupted(&first);
        record.billing.silent_since_ms = Some(ANSWERED_MS + LASTS_MS - outage_ms);
        let mut w = adopted(record, AdoptMode::Address);
        // A gateway may go on sending to a phone that is long gone.
        send_media(&mut w, &[Side::B]);
        a_says(&mut w, &call, "BYE", 102, "");
        assert_eq!(billed(&w), wanted);
    }
}

#[test]
fn a_refer_shows_it_as_a_bye_does() {
    for (outage_ms, is_silent) in [(20_000, false), (LASTS_MS - 4_000, true)] {
        let mut first = World::new();
        let call = set_up(&mut first, "", "");
        let mut record = interrupted(&first);
        record.billing.silent_since_ms = Some(ANSWERED_MS + LASTS_MS - outage_ms);
        let mut w = adopted(record, AdoptMode::Address);
        a_says(&mut w, &call, "REFER", 102, "Refer-To: <sip:300@example.com>\n");
        assert_eq!(w.core.calls().next().unwrap().is_silent, is_silent);
    }
}

#[test]
fn a_transfer_from_before_a_short_outage_shows_it_when_its_target_answers() {
    let (mut w, call) = call_with(settings(1));
    let group = w.records[0].group();
    let invite = transfer(&mut w, &call);
    w.answer(Who::B, &invite, 100, "", "");
    w.ms(4_000);
    w.input(Input::Command(Command::MajorityLost(w.now)));
    w.input(Input::Command(Command::Group { group, change: GroupChange::Lost }));
    w.ms(7_000);
    w.input(Input::Command(Command::MajorityBack { term: 1 }));
    w.input(Input::Command(Command::Group { group, change: GroupChange::Held }));
    assert!(w.core.calls().any(|call| call.is_silent));
    w.answer(Who::B, &invite, 200, "target", &sdp(SDP_B));
    assert_eq!(billed(&w), (11, false));
}

#[test]
fn a_side_that_stays_silent_while_the_other_sends_is_asked() {
    for (status, is_silent) in [(200, false), (481, true)] {
        let (mut w, _) = after_outage(AdoptMode::Address);
        send_media(&mut w, &[Side::A]);
        w.ms(5_100);
        let refresh = w.expect(Who::B, "INVITE");
        let body = if is_silent { String::new() } else { sdp(SDP_B) };
        w.answer(Who::B, &refresh, status, "", &body);
        w.input(Input::Command(Command::HangupAll));
        assert_eq!(billed(&w).1, is_silent);
    }
}

#[test]
fn rfc3261_17_1_2_2_a_silent_side_is_asked_only_after_it_could_have_repeated_a_bye() {
    let (first, _) = call_with(settings(1));
    // At floating addresses, the takeover itself sends no request.
    let mut w = settings(2).begin();
    w.ms(30_000);
    w.input(Input::Adopt { record: Box::new(interrupted(&first)), mode: AdoptMode::Address });
    send_media(&mut w, &[Side::A]);
    w.ms(4_500);
    w.nothing(Who::B);
    w.ms(600);
    w.expect(Who::B, "INVITE");
}

fn held_call() -> World {
    let mut first = World::new();
    let call = set_up(&mut first, "", "");
    a_says(&mut first, &call, "INVITE", 102, &hold_offer());
    let hold = first.expect(Who::B, "INVITE");
    first.answer(Who::B, &hold, 200, "", &hold_answer());
    first
}

#[test]
fn a_held_call_is_asked_at_once_because_it_has_no_media_timeout() {
    let mut w = adopted(interrupted(&held_call()), AdoptMode::Address);
    w.ms(40_000);
    assert_eq!(w.cdrs[0].ended_by, EndedBy::Sbc(EndCause::PeerGone));
    assert_eq!(billed(&w), (4, true));
}

#[test]
fn the_next_node_learns_of_the_silence_from_the_record() {
    let (w, _) = after_outage(AdoptMode::Address);
    let mut next = adopted(w.records.last().unwrap().clone(), AdoptMode::Address);
    time_out(&mut next);
    assert_eq!(billed(&next), (4, true));
}

#[test]
fn a_call_that_falls_silent_without_a_majority_is_not_billed_for_the_wait() {
    let mut w = World::new();
    set_up(&mut w, "", "");
    w.input(Input::Command(Command::MajorityLost(w.now)));
    w.ms(304_000);
    time_out(&mut w);
    w.ms(600_000);
    w.input(Input::Command(Command::MajorityBack { term: 1 }));
    time_out(&mut w);
    assert_eq!(billed(&w), (4, true));
}

#[test]
fn a_call_whose_address_was_away_without_a_majority_has_had_an_outage() {
    for (sides, wanted) in [(&[][..], (4, true)), (&Side::BOTH[..], (65, false))] {
        let (mut w, _) = call_with(settings(1));
        let group = w.records[0].group();
        w.ms(4_000);
        w.input(Input::Command(Command::MajorityLost(w.now)));
        w.input(Input::Command(Command::Group { group, change: GroupChange::Lost }));
        w.ms(60_000);
        w.input(Input::Command(Command::MajorityBack { term: 1 }));
        w.input(Input::Command(Command::Group { group, change: GroupChange::Held }));
        send_media(&mut w, sides);
        w.ms(1_000);
        command(&mut w, Command::Hangup);
        assert_eq!(billed(&w), wanted);
    }
}

#[test]
fn a_call_that_is_served_after_an_outage_of_the_cluster_gets_a_newer_record() {
    for (lost_ms, loses_address, writes) in
        [(900, true, 0), (2_800, true, 1), (60_000, false, 1), (60_000, true, 0)]
    {
        let groups = [u32::from(loses_address); 2];
        let (mut w, _) = call_with(Settings { groups, ..settings(1) });
        let (group, before) = (w.records[0].group(), w.records.len());
        w.input(Input::Command(Command::MajorityLost(w.now)));
        if loses_address {
            w.input(Input::Command(Command::Group { group, change: GroupChange::Lost }));
        }
        w.ms(lost_ms);
        w.input(Input::Command(Command::MajorityBack { term: 1 }));
        w.input(Input::Command(Command::Group { group, change: GroupChange::Held }));
        assert_eq!(w.records.len() - before, writes, "after {lost_ms} ms");
    }
}

#[test]
fn a_stall_counts_as_time_without_a_majority() {
    let (mut w, _) = call_with(settings(1));
    let group = w.records[0].group();
    w.ms(4_000);
    let began = w.now;
    w.ms(60_000);
    w.input(Input::Command(Command::MajorityLost(began)));
    w.input(Input::Command(Command::Group { group, change: GroupChange::Lost }));
    w.ms(700);
    w.input(Input::Command(Command::MajorityBack { term: 1 }));
    w.input(Input::Command(Command::Group { group, change: GroupChange::Held }));
    command(&mut w, Command::Hangup);
    assert_eq!(billed(&w), (4, true));
}

#[test]
fn a_call_whose_commit_was_open_at_the_loss_of_the_majority_must_show_media_afterwards() {
    for (sides, billed_s) in [(&[][..], 4), (&[Side::A], 34)] {
        let mut w = World::new();
        w.hold_stores = true;
        let invite = w.a_calls(&sdp(SDP_A));
        w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
        end_commit(&mut w, false);
        w.a_confirms();
        w.ms(4_000);
        w.input(Input::Command(Command::MajorityLost(w.now)));
        w.ms(10_000);
        w.input(Input::Command(Command::MajorityBack { term: 1 }));
        send_media(&mut w, sides);
        w.ms(20_000);
        time_out(&mut w);
        assert_eq!(billed(&w), (billed_s, false));
    }
}

#[test]
fn a_node_that_stops_without_its_majority_bills_an_uncommitted_call_until_it_lost_that() {
    let mut w = settings(1).begin();
    w.hold_stores = true;
    let invite = w.a_calls(&sdp(SDP_A));
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    end_commit(&mut w, false);
    w.a_confirms();
    w.ms(4_000);
    w.input(Input::Command(Command::MajorityLost(w.now)));
    w.input(Input::Command(Command::Group { group: FLOATING, change: GroupChange::Lost }));
    w.ms(600_000);
    w.input(Input::Command(Command::HangupAll));
    assert_eq!(billed(&w), (4, true));
}

#[test]
fn a_bye_that_waits_for_an_address_ends_the_billing_of_a_node_that_stops() {
    let (mut w, call) = call_with(settings(1));
    w.ms(4_000);
    w.input(Input::Command(Command::Group { group: FLOATING, change: GroupChange::Lost }));
    a_says(&mut w, &call, "BYE", 102, "");
    w.ms(10_000);
    w.input(Input::Command(Command::HangupAll));
    assert_eq!((billed(&w), w.cdrs[0].ended_by), ((4, false), EndedBy::Caller));
}

/// A call whose node was last seen 4 s after the answer, and 1 s before the takeover.
fn after_takeover() -> World {
    let mut first = World::new();
    set_up(&mut first, "", "");
    taken_from(&first)
}

fn taken_from(first: &World) -> World {
    let record = first.records.last().unwrap().clone();
    let record = Box::new(ReplicatedCall { served_ms: Some(OUTAGE_MS), ..record });
    let mut w = Settings { seed: 2, ..Settings::new() }.begin();
    w.ms(OUTAGE_MS - BEGIN_MS + 1_000);
    w.input(Input::Adopt { record, mode: AdoptMode::Address });
    w
}

/// The `unheard_since_ms` of each report to the charger, and the end in it.
fn charged(w: &mut World) -> Vec<(Option<u64>, Option<u64>)> {
    let reports = crate::shard::tests::prepaid::reported(w).into_iter();
    reports.map(|(_, it)| (it.unheard_since_ms, it.end.map(|end| end.at_ms))).collect()
}

#[test]
fn a_call_without_media_after_a_takeover_is_billed_and_charged_until_it_was_last_served() {
    let mut w = after_takeover();
    w.anchor.side_mut(0, Side::B).tally.packets += 5;
    w.anchor.side_mut(0, Side::A).tally.dropped += 500;
    w.ms(60_000);
    time_out(&mut w);
    assert_eq!(billed(&w), (4, false));
    assert_eq!(charged(&mut w), [(Some(OUTAGE_MS), None), (Some(OUTAGE_MS), Some(OUTAGE_MS))]);
}

#[test]
fn a_call_that_a_peer_disowns_after_a_takeover_is_billed_until_it_was_last_served_or_heard() {
    for (senders, billed_s) in [(&[][..], 4), (&[Side::A], 8)] {
        let mut first = World::new();
        let call = set_up(&mut first, "", "");
        let mut w = taken_from(&first);
        send_media(&mut w, senders);
        w.ms(3_000);
        a_says(&mut w, &call, "INVITE", 102, &hold_offer());
        let invite = w.expect(Who::B, "INVITE");
        w.answer(Who::B, &invite, 481, "", "");
        assert_eq!(billed(&w), (billed_s, false));
        assert_eq!(charged(&mut w).last().unwrap().1, Some(w.cdrs[0].ended_ms));
    }
}

#[test]
fn a_duration_limit_that_expires_during_a_takeover_ends_the_billing() {
    let mut first = World::new();
    set_up(&mut first, "", "");
    first.records.last_mut().unwrap().ends_by_ms = Some(OUTAGE_MS + 300);
    let mut w = taken_from(&first);
    w.ms(100);
    assert_eq!(w.cdrs[0].ended_ms, OUTAGE_MS + 300);
}

#[test]
fn media_of_either_side_shows_that_a_call_has_outlasted_its_takeover() {
    for side in Side::BOTH {
        let mut w = after_takeover();
        w.ms(20_000);
        send_media(&mut w, &[side]);
        w.ms(2_000);
        assert_eq!(charged(&mut w), [(Some(OUTAGE_MS), None), (None, None)]);
        w.ms(20_000);
        time_out(&mut w);
        assert_eq!(billed(&w), (47, false));
    }
}

#[test]
fn a_call_that_outlasts_its_media_timeout_after_a_takeover_is_charged() {
    let mut w = after_takeover();
    w.ms(306_000);
    assert_eq!(charged(&mut w), [(Some(OUTAGE_MS), None), (None, None)]);
}

#[test]
fn rfc3261_17_1_2_2_a_held_call_is_charged_only_after_a_bye_could_have_been_repeated() {
    let mut w = taken_from(&held_call());
    send_media(&mut w, &[Side::A]);
    w.ms(4_500);
    assert_eq!(charged(&mut w), [(Some(OUTAGE_MS), None)]);
    w.ms(600);
    assert_eq!(charged(&mut w).last(), Some(&(None, None)));
    command(&mut w, Command::Hangup);
    assert_eq!(billed(&w), (11, false));
}

#[test]
fn a_call_from_before_an_outage_keeps_its_times_when_that_turns_out_longer() {
    let (mut w, _) = after_outage(AdoptMode::Address);
    let missed = MissedTime { within_ms: BEGIN_MS + LASTS_MS / 2, ms: 7_200_000 };
    let unix_ms = ANSWERED_MS + LASTS_MS + missed.ms;
    w.core.follow_clock(WallClock { at: w.now, unix_ms, offset_ms: Some(7_200_000) });
    w.input(Input::Command(Command::MissedTime(missed)));
    time_out(&mut w);
    let cdr = &w.cdrs[0];
    assert_eq!((cdr.answered_ms, cdr.ended_ms), (Some(ANSWERED_MS), OUTAGE_MS));
    assert_eq!(cdr.billing.takeovers, [unix_ms]);
}
