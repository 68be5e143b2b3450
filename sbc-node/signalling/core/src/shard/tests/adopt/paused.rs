//! The gate: a call at a floating address does nothing while its node may have lost it.

use std::sync::Arc;

use super::in_flight::*;
use crate::contract::{AdoptMode, Command, GroupChange, Input, ShardCore};
use crate::media::MediaId;
use crate::shard::tests::world::*;

fn command(w: &mut World, command: Command) {
    w.input(Input::Command(command));
}

fn lose_majority(w: &mut World) {
    command(w, Command::MajorityLost(w.now));
}

fn regain_majority(w: &mut World) {
    command(w, Command::MajorityBack { term: 1 });
}

#[test]
fn a_paused_call_sends_writes_and_bills_nothing_and_is_dropped_in_silence() {
    let (mut w, call) = call_with(Settings { node: Some(1), ..settings(1) });
    a_says(&mut w, &call, "INFO", 102, "");
    w.expect(Who::B, "INFO");
    let (id, writes) = (w.records[0].id, w.records.len());

    lose_majority(&mut w);
    command(&mut w, Command::Hangup(id));
    w.input(Input::MediaTimeout { session: MediaId(id.0) });
    a_says(&mut w, &call, "BYE", 103, "");
    w.ms(100_000);
    assert_eq!(w.core.calls().count(), 1);

    command(&mut w, Command::Forget(id));
    let change = GroupChange::Moved { calls: Arc::from([id]) };
    command(&mut w, Command::Group { group: FLOATING, change });
    regain_majority(&mut w);
    w.assert_clean();
    w.nothing(Who::A);
    w.nothing(Who::B);
    assert_eq!((w.records.len(), w.cdrs.len()), (writes, 0));
}

#[test]
fn a_response_that_has_waited_comes_before_the_timeout_of_its_request() {
    let (mut w, call) = call_with(settings(1));
    a_says(&mut w, &call, "INFO", 102, "");
    let info = w.expect(Who::B, "INFO");
    lose_majority(&mut w);
    w.ms(20_000);
    w.answer(Who::B, &info, 200, "", "");
    w.ms(20_000);
    w.nothing(Who::A);
    regain_majority(&mut w);
    w.expect(Who::A, "200");
}

#[test]
fn a_hang_up_of_a_paused_call_takes_effect_when_both_majority_and_address_are_back() {
    let (mut w, _) = call_with(settings(1));
    lose_majority(&mut w);
    command(&mut w, Command::Group { group: FLOATING, change: GroupChange::Lost });
    let id = w.records[0].id;
    command(&mut w, Command::Hangup(id));
    regain_majority(&mut w);
    w.nothing(Who::A);
    command(&mut w, Command::Group { group: FLOATING, change: GroupChange::Held });
    w.expect(Who::A, "BYE");
    w.expect(Who::B, "BYE");
}

#[test]
fn a_call_that_comes_before_its_address_is_adopted_with_it_unless_it_has_moved_on() {
    for moves_on in [false, true] {
        let (old, _) = call_with(settings(1));
        let record = Box::new(old.records[0].clone());
        let id = record.id;
        let mut w = settings(2).begin();
        command(&mut w, Command::Group { group: FLOATING, change: GroupChange::Lost });
        w.input(Input::Adopt { record, mode: AdoptMode::Address });
        assert_eq!(w.core.calls().count(), 0);
        if moves_on {
            command(&mut w, Command::Forget(id));
        }
        command(&mut w, Command::Group { group: FLOATING, change: GroupChange::Held });
        assert_eq!(w.core.calls().count(), usize::from(!moves_on));
    }
}

#[test]
fn an_ack_that_has_waited_comes_before_the_deadline_of_its_dialog() {
    let (mut w, call) = call_with(settings(1));
    a_says(&mut w, &call, "INVITE", 102, &hold_offer());
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 200, "", &hold_answer());
    w.ms(31_500);
    lose_majority(&mut w);
    a_says(&mut w, &call, "ACK", 102, "");
    w.ms(800);
    regain_majority(&mut w);
    w.ms(1_000);
    assert_eq!((w.core.stats().no_ack, w.cdrs.len()), (0, 0));
}

#[test]
fn a_bye_outlasts_any_pause_and_its_wait_is_not_billed() {
    for pause_ms in [2_000, 20_000, 600_000] {
        let (mut w, call) = call_with(settings(1));
        w.ms(5_000);
        lose_majority(&mut w);
        a_says(&mut w, &call, "BYE", 102, "");
        w.ms(pause_ms);
        regain_majority(&mut w);
        let bye = w.expect(Who::B, "BYE");
        w.answer(Who::B, &bye, 200, "", "");
        let billed_ms = w.cdrs[0].answered_ms.map(|answered_ms| w.cdrs[0].ended_ms - answered_ms);
        assert_eq!(billed_ms, Some(5_000), "after {pause_ms} ms");
    }
}
