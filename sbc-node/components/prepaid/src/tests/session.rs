//! The time of one session, and its row.

use sbc_diameter::UNKNOWN_SESSION_ID;
use sbc_store::table::Row;

use super::*;
use crate::session::NOT_APPLICABLE;

fn new() -> Session {
    let mut session = Session::new("node;7;0".to_owned(), 1, 7, Parties::default());
    session.open(0, &route());
    session
}

fn take(session: &mut Session, now_ms: u64, answer: &CreditAnswer) {
    session.take_answer(now_ms, &config(), &route(), answer);
}

fn granting(granted_s: u32) -> CreditAnswer {
    CreditAnswer { result: SUCCESS, granted_s, ..CreditAnswer::default() }
}

/// A call that is answered at 10 s, after this first answer of the server.
fn answered(first: &CreditAnswer) -> Session {
    let mut session = new();
    take(&mut session, 0, first);
    session.answered = Some((10_000, "tag".to_owned()));
    session
}

fn due(session: &mut Session, now_ms: u64) -> Option<(CreditStep, u32, u64)> {
    session.open(now_ms, &route());
    session
        .request(&config(), &route())
        .map(|request| (request.step, request.number, request.used_s))
}

#[test]
fn the_time_after_a_first_answer_does_not_count_after_a_second_one() {
    let mut session = answered(&granting(60));
    session.parties.call = CallId(7).to_string();
    session.note_alive(14_000);
    let answered = Some((20_000, ["a".into(), "tag".into()]));
    session.follow_answer(&ChargedCall { answered, ..ChargedCall::default() });
    session.end_unseen();
    assert_eq!(due(&mut session, 30_000), Some((CreditStep::Termination, 1, 0)));
}

#[test]
fn the_reports_add_up_to_the_call() {
    let mut session = answered(&granting(60));
    assert_eq!(due(&mut session, 64_900), None);
    assert_eq!(due(&mut session, 65_200), Some((CreditStep::Update, 1, 55)));
    let mut session: Session = Row::decode(&session.encode()).unwrap();
    assert_eq!(due(&mut session, 71_000), Some((CreditStep::Update, 1, 55)));
    assert!(!session.cut(71_000, false) && session.clone().cut(71_000, true));
    take(&mut session, 71_000, &granting(60));
    session.end(80_100);
    assert_eq!(due(&mut session, 90_000), Some((CreditStep::Termination, 2, 16)));
    take(&mut session, 90_000, &granting(0));
    assert!(session.is_over());
}

#[test]
fn a_row_has_the_bytes_that_other_releases_read() {
    let row = r#"{"id":"id","owner":1,"call":7,"parties":{"call":"","trunk":"","user":"","caller":"","called":"","is_forwarder":false},"answered":[10000,"tag"],"ended_ms":null,"silent_since_ms":null,"clock_offset_ms":null,"server":"","number":1,"open":["Update",55],"reported_s":0,"granted_s":60,"renew_s":55,"valid_until_ms":null,"is_final":false,"is_aborted":false,"is_closed":false}"#;
    let session: Session = Row::decode(row.as_bytes()).unwrap();
    assert_eq!(session.encode(), row);
    assert_eq!(session.request(&config(), &route()).map(|request| request.used_s), Some(55));
}

#[test]
fn rfc4006_5_6_the_last_credit_is_used_up_and_not_overdrawn() {
    let mut session = answered(&CreditAnswer { is_final: true, ..granting(8) });
    assert_eq!(due(&mut session, 17_900), None);
    assert!(!session.cut(17_900, false) && session.cut(18_000, false));
    session.end(18_200);
    assert_eq!(due(&mut session, 19_000), Some((CreditStep::Termination, 1, 8)));
}

#[test]
fn a_refused_update_ends_the_call_and_a_free_one_ends_only_the_session() {
    for (result, is_spent) in [(4012, true), (5012, true), (NOT_APPLICABLE, false)] {
        let mut session = answered(&granting(10));
        due(&mut session, 15_000);
        take(&mut session, 15_000, &CreditAnswer { result, ..granting(60) });
        assert_eq!((session.cut(15_000, false), session.is_over()), (is_spent, !is_spent));
    }
}

#[test]
fn rfc4006_8_33_credit_is_renewed_when_its_validity_ends_also_while_the_call_rings() {
    let mut session = new();
    take(&mut session, 1_000, &CreditAnswer { validity_s: Some(20), ..granting(60) });
    assert_eq!(due(&mut session, 20_999), None);
    assert_eq!(due(&mut session, 21_000), Some((CreditStep::Update, 1, 0)));
}

#[test]
fn the_time_of_an_outage_is_reported_also_if_the_account_is_empty_then() {
    let mut session = answered(&granting(60));
    due(&mut session, 65_000);
    take(&mut session, 610_000, &CreditAnswer { result: 4012, ..granting(0) });
    session.end(610_000);
    assert_eq!(due(&mut session, 610_000), Some((CreditStep::Termination, 2, 545)));
}

#[test]
fn a_late_grant_does_not_undo_an_abort_and_a_jump_of_the_clock_costs_nothing() {
    let mut session = answered(&granting(60));
    due(&mut session, 65_000);
    session.abort();
    take(&mut session, 65_000, &granting(60));
    assert!(session.cut(65_000, false));
    session.shift(3_600_000);
    session.end(3_666_000);
    assert_eq!(due(&mut session, 3_666_000), Some((CreditStep::Termination, 2, 1)));
}

#[test]
fn a_call_that_is_silent_after_an_outage_is_reported_until_the_outage() {
    let mut session = answered(&granting(60));
    for now_ms in [3_600_000, 3_610_000] {
        session.note_silence(Some(14_000), now_ms);
        assert_eq!(due(&mut session, now_ms), None);
    }
    session.end(3_610_000);
    assert_eq!(due(&mut session, 3_611_000), Some((CreditStep::Termination, 1, 4)));
}

#[test]
fn rfc4006_5_3_a_call_that_outlasts_an_outage_has_used_no_more_than_its_grant() {
    for (back_ms, used_s) in [(30_000, None), (3_600_000, Some(60))] {
        let mut session = answered(&granting(60));
        session.note_silence(Some(14_000), back_ms);
        session.note_silence(None, back_ms);
        assert_eq!(due(&mut session, back_ms).map(|(.., used_s)| used_s), used_s);
        take(&mut session, back_ms, &granting(60));
        session.end(back_ms + 7_000);
        let rest_s = if used_s.is_some() { 7 } else { 27 };
        assert_eq!(due(&mut session, back_ms + 7_000).map(|(.., used_s)| used_s), Some(rest_s));
    }
}

#[test]
fn a_node_with_another_time_of_day_goes_on_with_the_same_talk_time() {
    let mut session = answered(&granting(60));
    session.take_clock(Some(-500));
    session.take_clock(Some(7_199_500));
    session.end(7_215_000);
    assert_eq!(due(&mut session, 7_215_000), Some((CreditStep::Termination, 1, 5)));
}

#[test]
fn a_call_that_nobody_saw_end_costs_only_the_time_that_it_is_known_to_have_had() {
    let mut session = answered(&granting(60));
    session.note_alive(17_500);
    session.end_unseen();
    assert_eq!(due(&mut session, 3_600_000), Some((CreditStep::Termination, 1, 8)));
}

#[test]
fn the_time_of_a_request_is_reported_again_only_if_no_server_has_taken_it() {
    let forget = |session: &mut Session| {
        take(session, 0, &CreditAnswer { result: UNKNOWN_SESSION_ID, ..granting(0) });
        assert_eq!((due(session, 66_000), &*session.id), (Some((Initial, 0, 0)), "node;7;0;1"));
        take(session, 66_000, &granting(60));
    };
    let ends: [(fn(&mut Session), _); 3] =
        [(Session::withdraw, (1, 57)), (forget, (1, 57)), (Session::lose, (2, 2))];
    for (end, (number, used_s)) in ends {
        let mut session = answered(&granting(60));
        due(&mut session, 65_000);
        end(&mut session);
        assert_eq!(due(&mut session, 67_000), Some((Update, number, used_s)));
    }
}
