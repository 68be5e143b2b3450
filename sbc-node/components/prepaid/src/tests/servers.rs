//! Servers that are slow, fail and return, and the texts that they are asked for.

use sbc_diameter::CreditStep::{Debit, Refund};
use sbc_runtime::text_credit::TextCharge;

use super::*;

impl Bench {
    /// Ends the last request.
    fn end_request(&mut self, answer: Result<CreditAnswer, Failure>) {
        self.give([answer_to(self.requests.last().unwrap(), answer)]);
    }

    /// The peer, the Destination-Host and the time of each request.
    fn ways(&mut self) -> Vec<String> {
        let way = |it: CreditRequest| {
            format!("{}>{} {}", it.peer, it.server.unwrap_or_default(), it.used_s)
        };
        self.requests.drain(..).map(way).collect()
    }

    fn is_cut(&self) -> bool {
        self.for_core.contains(&Output::NoCredit(CallId(7)))
    }

    fn pay_for_text(&mut self) {
        let (id, trunk, called) = ("t".to_owned(), "phones".into(), "+49151".to_owned());
        let text = TextCharge { id, trunk, payer: Payer::default(), called, parts: 3 };
        self.give([Input::Debit(1, Box::new(text))]);
    }
}

#[test]
fn a_slow_answer_is_taken_and_nothing_is_repeated() {
    let mut b = Bench::new();
    let up = b.begin(7);
    let grant = b.answer.take().unwrap();
    b.wait(59_000);
    b.end_request(Ok(grant.clone()));
    b.wait(11_000);
    b.report(7, &b.ended(&up, false));
    b.wait(20_000);
    b.end_request(Ok(grant));
    assert_eq!(b.sent(), [(Initial, 0), (Update, 55), (Termination, 15)]);
    assert!(!b.is_cut() && b.charger.is_idle() && b.doubts == 0);
}

#[test]
fn a_renewal_that_fails_while_the_end_is_pending_gets_its_time_afterwards() {
    let mut b = Bench::new();
    let up = b.begin(7);
    let grant = b.answer.take().unwrap();
    b.wait(56_000);
    b.report(7, &ChargedCall { is_end_pending: true, ..up.clone() });
    b.end_request(Err(Failure::NotTaken(String::new())));
    b.wait(10_000);
    b.report(7, &up);
    b.wait(1_000);
    b.end_request(Ok(grant));
    b.wait(10_000);
    assert_eq!(b.sent(), [(Initial, 0), (Update, 55), (Update, 67)]);
    assert!(!b.is_cut());
}

#[test]
fn credit_that_is_granted_too_late_or_perhaps_is_given_back() {
    let grant = Bench::new().answer.unwrap();
    for late in [Ok(grant.clone()), Err(Failure::Lost(String::new()))] {
        let mut b = Bench { answer: None, ..Bench::new() };
        b.give([Input::Credit(ticket(7), charge(7), 0)]);
        b.wait(3_000);
        assert_eq!(b.for_core, [Output::Reply(ticket(7), Err(503))]);
        b.answer = Some(grant.clone());
        b.end_request(late);
        b.wait(1_000);
        assert_eq!(b.sent(), [(Initial, 0), (Termination, 0)]);
    }
}

#[test]
fn a_new_call_asks_the_next_server_if_the_first_is_slow() {
    let mut b = Bench::new();
    let grant = b.answer.take();
    b.give([peers([true, true]), Input::Credit(ticket(7), charge(7), 0)]);
    b.answer.clone_from(&grant);
    b.wait(3_000);
    assert_eq!(b.for_core, [Output::Reply(ticket(7), Ok(()))]);
    let up = b.answered(["a", "b"]);
    b.report(7, &up);
    b.wait(2_000);
    b.give([answer_to(&b.requests[0], Ok(grant.unwrap()))]);
    b.report(7, &b.ended(&up, false));
    assert_ne!(b.requests[0].session, b.requests[1].session);
    assert_eq!(b.ways(), ["one> 0", "two> 0", "one>one 0", "two>two 2"]);
}

#[test]
fn a_call_that_goes_on_without_a_server_is_reported_when_one_is_back() {
    let mut b = Bench::new();
    let config = PrepaidConfig { on_failure: OnFailure::Continue, ..config() };
    b.give([Input::Configure(Some(config)), peers([false, false])]);
    let up = b.begin(7);
    b.wait(100_000);
    b.report(7, &b.ended(&up, false));
    b.give([peers([false, true])]);
    assert_eq!(b.sent(), [(Initial, 0), (Termination, 100)]);
}

#[test]
fn rfc4006_5_7_a_session_follows_the_failover_and_the_failure_handling_of_its_server() {
    for (may_fail_over, continues, is_cut, ways) in [
        (None, None, true, &["one>one 60"][..]),
        (None, Some(true), false, &["one>one 61"]),
        (Some(true), None, false, &["two> 55", "two>two 6"]),
    ] {
        let mut b = Bench::new();
        b.answer = b.answer.take().map(|it| CreditAnswer { may_fail_over, continues, ..it });
        let up = b.begin(7);
        b.requests.clear();
        b.give([peers([false, true])]);
        b.wait(60_100);
        assert_eq!(b.is_cut(), is_cut);
        b.report(7, &b.ended(&up, false));
        b.give([peers([true, true])]);
        assert_eq!(b.ways(), ways);
    }
}

#[test]
fn a_renewal_that_is_slow_moves_on_without_its_time() {
    let mut b = Bench::new();
    let grant = b.answer.take().map(|it| CreditAnswer { may_fail_over: Some(true), ..it });
    b.answer.clone_from(&grant);
    b.give([peers([true, true])]);
    b.begin(7);
    b.answer = None;
    b.wait(56_000);
    b.answer = grant;
    b.wait(10_000);
    assert!(!b.is_cut());
    assert_eq!(b.ways(), ["one> 0", "one>one 55", "two> 3"]);
    assert_eq!(b.doubts, 1);
}

#[test]
fn a_call_does_not_outlast_its_grant_while_the_renewal_is_under_way() {
    let mut b = Bench::new();
    b.answer = b.answer.take().map(|it| CreditAnswer { granted_s: 4, ..it });
    b.begin(7);
    b.answer = None;
    b.wait(3_999);
    assert!(!b.is_cut());
    b.wait(1);
    assert!(b.is_cut());
}

#[test]
fn a_text_is_debited_by_one_event_and_refunded_by_another_when_the_server_is_back() {
    let mut b = Bench::new();
    b.pay_for_text();
    let Some(Output::Paid(1, Ok(Some(debit)))) = b.for_core.pop() else { panic!("a debit") };
    assert!(b.charger.is_idle());
    b.give([peers([false, true]), Input::Refund(2, debit)]);
    b.wait(60_000);
    assert_eq!(b.requests.len(), 1);
    b.give([peers([true, true])]);
    let events = b.requests.iter().map(|it| (it.step, it.requested, it.rating_group));
    assert_eq!(Vec::from_iter(events), [(Debit, 3, Some(9)), (Refund, 3, Some(9))]);
    assert!(b.charger.is_idle());
}

#[test]
fn a_text_without_credit_is_refused_and_a_late_debit_is_given_back() {
    for (result, reply) in [(4012, Err(402)), (5030, Err(403)), (4011, Ok(None))] {
        let answer = Some(CreditAnswer { result, ..CreditAnswer::default() });
        let mut b = Bench { answer, ..Bench::new() };
        b.pay_for_text();
        assert_eq!(b.for_core, [Output::Paid(1, reply)]);
    }
    let mut b = Bench::new();
    let grant = b.answer.take();
    b.give([peers([true, true])]);
    b.pay_for_text();
    b.wait(3_500);
    assert_eq!(b.for_core, [Output::Paid(1, Err(503))]);
    b.answer.clone_from(&grant);
    b.end_request(Ok(grant.unwrap()));
    assert_ne!(b.requests[0].session, b.requests[1].session);
    assert_eq!(b.sent(), [(Debit, 0), (Refund, 0)]);
    assert!(b.charger.is_idle());
}

#[test]
fn a_text_that_leaves_without_an_answer_is_debited_later_and_not_refunded() {
    for is_open in [true, false] {
        let mut b = Bench::new();
        let grant = b.answer.take();
        let config = PrepaidConfig { on_failure: OnFailure::Continue, ..config() };
        b.give([Input::Configure(Some(config)), peers([is_open, false])]);
        b.pay_for_text();
        b.wait(5_000);
        assert_eq!(b.for_core, [Output::Paid(1, Ok(None))]);
        b.give([peers([true, false])]);
        b.end_request(Ok(grant.unwrap()));
        assert_eq!(b.sent(), [(Debit, 0)]);
        assert!(b.charger.is_idle());
    }
}

#[test]
fn a_text_of_which_only_a_part_is_debited_is_refused_and_a_refused_refund_is_noted() {
    let mut b = Bench::new();
    let grant = b.answer.take().unwrap();
    b.pay_for_text();
    b.end_request(Ok(CreditAnswer { granted_parts: Some(1), ..grant.clone() }));
    assert_eq!(b.for_core, [Output::Paid(1, Err(402))]);
    assert_eq!((b.requests[1].step, b.requests[1].requested), (Refund, 1));
    b.end_request(Ok(CreditAnswer { result: 5012, ..grant }));
    assert!(b.charger.is_idle() && b.doubts == 1);
}

#[test]
fn rfc4006_5_1_2_a_session_whose_service_is_refused_or_free_is_closed() {
    for (result, reply) in [(4012, Err(402)), (4011, Ok(()))] {
        let answer = Some(CreditAnswer { result, is_of_service: true, ..CreditAnswer::default() });
        let mut b = Bench { answer, ..Bench::new() };
        b.begin(7);
        b.wait(5_000);
        assert_eq!(b.for_core, [Output::Reply(ticket(7), reply)]);
        assert_eq!(b.sent(), [(Initial, 0), (Termination, 0)]);
    }
}
