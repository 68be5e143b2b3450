//! The credit session of a call, without I/O. It is also the row that another node continues.
//!
//! A request is opened in the row before it is sent. So the next node repeats it under the same number,
//! and the server counts no second twice.

use sbc_config::interconnect::PrepaidConfig;
use sbc_core::consult::Charge;
use sbc_core::sip::bare_user;
use sbc_diameter::{CallInformation, CreditAnswer, CreditRequest, CreditStep, SUCCESS};
use sbc_store::table::{JsonRow, Kind, item_kinds};
use serde::{Deserialize, Serialize};

/// The account need not pay for this call (RFC 4006 §9.1).
pub(crate) const NOT_APPLICABLE: u32 = 4011;
/// Credit is renewed so long before it runs out, or after half of it.
const RENEW_BEFORE_S: u64 = 5;
/// The time that it may take to end a call without credit.
const ENDING_S: u64 = 2;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Session {
    pub(crate) id: String,
    pub(crate) owner: u64,
    /// The call that has leg B now.
    pub(crate) call: u64,
    pub(crate) parties: Parties,
    /// The time of the answer, and our tag on leg B.
    pub(crate) answered: Option<(u64, String)>,
    ended_ms: Option<u64>,
    /// Time does not count from here on, unless the call shows that it has outlasted an outage.
    silent_since_ms: Option<u64>,
    /// The clock of these times minus the cluster's clock. Rows of earlier releases lack it.
    pub(crate) clock_offset_ms: Option<i64>,
    server: Option<String>,
    /// That of the last request.
    number: u32,
    /// The step and the used time of a request without an answer.
    open: Option<(Step, u64)>,
    /// These count from the answer of the call.
    reported_s: u64,
    granted_s: u64,
    renew_s: u64,
    valid_until_ms: Option<u64>,
    is_final: bool,
    is_aborted: bool,
    /// The server has closed the session.
    is_closed: bool,
}

impl JsonRow for Session {
    const KIND: &'static Kind = &item_kinds::CREDIT_SESSIONS;
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Parties {
    /// The id of the call that has asked for credit.
    pub(crate) call: String,
    pub(crate) trunk: String,
    pub(crate) user: String,
    /// The verified number of the party that pays.
    pub(crate) caller: String,
    pub(crate) called: String,
    /// A party may pay twice for a call that comes back to it, and that it forwards.
    pub(crate) is_forwarder: bool,
}

impl Parties {
    pub(crate) fn of(charge: &Charge) -> Parties {
        let number = |user: &str| bare_user(user, false).chars().take(128).collect::<String>();
        Parties {
            call: charge.id.to_string(),
            trunk: charge.trunk.to_string(),
            user: charge.payer.user.as_ref().map(ToString::to_string).unwrap_or_default(),
            caller: number(charge.payer.number.as_deref().unwrap_or("")),
            called: number(&charge.called),
            is_forwarder: charge.is_forwarder,
        }
    }

    /// Whether both are paid by one party for one call.
    pub(crate) fn has_payer_of(&self, other: &Parties) -> bool {
        (&self.call, &self.trunk, &self.user, self.is_forwarder)
            == (&other.call, &other.trunk, &other.user, other.is_forwarder)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Step {
    Initial,
    Update,
    Termination,
}

impl Session {
    /// A session whose initial request is open.
    pub(crate) fn new(id: String, owner: u64, call: u64, parties: Parties) -> Session {
        Session { id, owner, call, parties, open: Some((Step::Initial, 0)), ..Session::default() }
    }

    /// The call has ended at this time. Later reports change nothing.
    pub(crate) fn end(&mut self, at_ms: u64) {
        self.ended_ms.get_or_insert(at_ms);
    }

    pub(crate) fn ended_ms(&self) -> Option<u64> {
        self.ended_ms
    }

    /// The call has ended on a node that is gone: by now, and not later than its credit.
    pub(crate) fn end_unseen(&mut self, now_ms: u64) {
        let answered_ms = self.answered.as_ref().map_or(now_ms, |(at, _)| *at);
        self.end(now_ms.min(answered_ms + self.granted_s * 1_000));
    }

    /// Follows the call: it is silent since an outage that began at this time, or is not silent.
    pub(crate) fn note_silence(&mut self, since_ms: Option<u64>, now_ms: u64) {
        if let Some(known_ms) = self.silent_since_ms {
            self.waive(known_ms, since_ms.unwrap_or(now_ms));
        }
        self.silent_since_ms = since_ms.and(self.silent_since_ms.max(since_ms));
    }

    /// RFC 4006 §5.3: an outage uses at most the units that were granted. The rest counts as reported.
    fn waive(&mut self, from_ms: u64, to_ms: u64) {
        let Some((answered_ms, _)) = self.answered else { return };
        let unpaid_from_ms = from_ms.max(answered_ms + self.granted_s * 1_000);
        let waived_s =
            self.ended_ms.unwrap_or(to_ms).saturating_sub(unpaid_from_ms).div_ceil(1_000);
        self.reported_s += waived_s;
        self.granted_s += waived_s;
        self.renew_s += waived_s;
    }

    /// Converts the times of another node's row to a clock with this offset.
    pub(crate) fn take_clock(&mut self, offset_ms: Option<i64>) {
        if let (Some(from_ms), Some(to_ms)) = (self.clock_offset_ms, offset_ms) {
            self.shift(to_ms.saturating_sub(from_ms));
        }
        self.clock_offset_ms = offset_ms;
    }

    /// The server has withdrawn the credit (RFC 6733 §8.5).
    pub(crate) fn abort(&mut self) {
        self.granted_s = 0;
        self.is_final = true;
        self.is_aborted = true;
    }

    /// The clock of this node has jumped.
    pub(crate) fn shift(&mut self, by_ms: i64) {
        let answered_ms = self.answered.as_mut().map(|(at, _)| at);
        let times = [
            answered_ms,
            self.ended_ms.as_mut(),
            self.silent_since_ms.as_mut(),
            self.valid_until_ms.as_mut(),
        ];
        times.into_iter().flatten().for_each(|at| *at = at.saturating_add_signed(by_ms));
        self.clock_offset_ms =
            self.clock_offset_ms.map(|offset_ms| offset_ms.saturating_add(by_ms));
    }

    /// The server wants a report now (RFC 4006 §5.5).
    pub(crate) fn reauthorise(&mut self) {
        self.valid_until_ms = Some(0);
    }

    fn talked_ms(&self, now_ms: u64) -> u64 {
        let until_ms =
            self.ended_ms.unwrap_or(now_ms).min(self.silent_since_ms.unwrap_or(u64::MAX));
        self.answered.as_ref().map_or(0, |(at, _)| until_ms.saturating_sub(*at))
    }

    /// Whether the call must end. With `is_failing`, no further credit can be expected.
    pub(crate) fn is_spent(&self, now_ms: u64, is_failing: bool) -> bool {
        let is_used_up = self.talked_ms(now_ms) >= self.granted_s * 1_000;
        is_used_up && (self.is_final || is_failing) && self.ended_ms.is_none()
    }

    /// Whether the server needs no further request.
    pub(crate) fn is_over(&self) -> bool {
        self.is_closed && (self.ended_ms.is_some() || !self.is_final)
    }

    /// The number of the open request.
    pub(crate) fn open_number(&self) -> Option<u32> {
        self.open.map(|_| self.number)
    }

    /// Whether both would send the same request.
    pub(crate) fn has_request_of(&self, other: &Session) -> bool {
        (self.number, self.open) == (other.number, other.open)
    }

    /// The next time at which [`Session::advance`] or [`Session::is_spent`] has another result.
    pub(crate) fn due_ms(&self, is_failing: bool) -> Option<u64> {
        let at = |talked_s: u64| {
            let at_ms = self.answered.as_ref()?.0.saturating_add(talked_s * 1_000);
            self.silent_since_ms.is_none_or(|since_ms| at_ms <= since_ms).then_some(at_ms)
        };
        let may_ask = self.open.is_none() && !self.is_closed;
        let times = [
            at(self.renew_s).filter(|_| may_ask && !self.is_final),
            self.valid_until_ms.filter(|_| may_ask),
            at(self.granted_s).filter(|_| self.is_final || is_failing),
        ];
        times.into_iter().flatten().min().filter(|_| self.ended_ms.is_none())
    }

    /// Opens the request that is due, if none is open.
    pub(crate) fn advance(&mut self, now_ms: u64) {
        if self.open.is_some() || self.is_closed {
            return;
        }
        let talked_ms = self.talked_ms(now_ms);
        let is_low = self.answered.is_some() && talked_ms >= self.renew_s * 1_000 && !self.is_final;
        let (step, talked_s) = if self.ended_ms.is_some() {
            // The call ends a moment after its last credit, which must not overdraw the account.
            let talked_s = talked_ms.div_ceil(1_000);
            let is_cut = self.is_final && !self.is_aborted && talked_s <= self.granted_s + ENDING_S;
            (Step::Termination, if is_cut { talked_s.min(self.granted_s) } else { talked_s })
        } else if is_low || self.valid_until_ms.is_some_and(|until| now_ms >= until) {
            (Step::Update, talked_ms / 1_000)
        } else {
            return;
        };
        self.number += 1;
        self.open = Some((step, talked_s.saturating_sub(self.reported_s)));
    }

    /// The open request.
    pub(crate) fn request(
        &self,
        config: &PrepaidConfig,
        is_repeated: bool,
    ) -> Option<CreditRequest> {
        let (step, used_s) = self.open?;
        let Parties { call, trunk, user, caller, called, .. } = self.parties.clone();
        Some(CreditRequest {
            session: self.id.clone(),
            step: match step {
                Step::Initial => CreditStep::Initial,
                Step::Update => CreditStep::Update,
                Step::Termination => CreditStep::Termination,
            },
            number: self.number,
            is_repeated,
            server: self.server.clone(),
            rating_group: config.rating_group,
            requested_s: config.quota_s,
            used_s,
            call: CallInformation {
                call,
                user,
                caller,
                called,
                trunks: [trunk, String::new()],
                answered_s: self.answered.as_ref().map(|(at, _)| at / 1_000),
                ..CallInformation::default()
            },
        })
    }

    /// Takes the answer to the open request.
    pub(crate) fn take_answer(&mut self, now_ms: u64, answer: &CreditAnswer) {
        let Some((step, used_s)) = self.open.take() else { return };
        let granted_s = if answer.result == SUCCESS { u64::from(answer.granted_s) } else { 0 };
        self.server = Some(answer.server.clone());
        self.reported_s += used_s;
        // RFC 4006 §5.3: a new grant replaces the rest of the former one.
        self.granted_s = self.reported_s + granted_s;
        self.renew_s = self.granted_s - RENEW_BEFORE_S.min(granted_s / 2);
        let validity_s = answer.validity_s.filter(|_| granted_s > 0);
        self.valid_until_ms = validity_s.map(|valid_s| now_ms + u64::from(valid_s.max(1)) * 1_000);
        self.is_final = answer.result != NOT_APPLICABLE && (answer.is_final || granted_s == 0);
        // RFC 4006 §7: a server keeps no session whose first request has failed.
        self.is_closed = step == Step::Termination
            || answer.result == NOT_APPLICABLE
            || (step == Step::Initial && answer.result != SUCCESS);
        debug_assert!(self.reported_s <= self.renew_s && self.renew_s <= self.granted_s);
        if self.is_aborted {
            self.abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use sbc_store::table::Row;

    use super::*;

    fn granting(granted_s: u32) -> CreditAnswer {
        CreditAnswer { result: SUCCESS, granted_s, ..CreditAnswer::default() }
    }

    /// A call that is answered at 10 s, after this first answer of the server.
    fn answered(first: &CreditAnswer) -> Session {
        let mut session = Session::new("id".to_owned(), 1, 7, Parties::default());
        session.take_answer(0, first);
        session.answered = Some((10_000, "tag".to_owned()));
        session
    }

    fn due(session: &mut Session, now_ms: u64) -> Option<(CreditStep, u32, u64)> {
        session.advance(now_ms);
        session
            .request(&crate::tests::config(), false)
            .map(|request| (request.step, request.number, request.used_s))
    }

    #[test]
    fn the_reports_add_up_to_the_call_and_another_node_repeats_an_open_one() {
        let mut session = answered(&granting(60));
        assert_eq!(due(&mut session, 64_900), None);
        assert_eq!(due(&mut session, 65_200), Some((CreditStep::Update, 1, 55)));
        let mut session: Session = Row::decode(&session.encode()).unwrap();
        assert_eq!(due(&mut session, 71_000), Some((CreditStep::Update, 1, 55)));
        assert!(!session.is_spent(71_000, false) && session.is_spent(71_000, true));
        session.take_answer(71_000, &granting(60));
        session.end(80_100);
        assert_eq!(due(&mut session, 90_000), Some((CreditStep::Termination, 2, 16)));
        session.take_answer(90_000, &granting(0));
        assert!(session.is_over());
    }

    #[test]
    fn a_row_has_the_bytes_that_other_releases_read() {
        let row = r#"{"id":"id","owner":1,"call":7,"parties":{"call":"","trunk":"","user":"","caller":"","called":"","is_forwarder":false},"answered":[10000,"tag"],"ended_ms":null,"silent_since_ms":null,"clock_offset_ms":null,"server":"","number":1,"open":["Update",55],"reported_s":0,"granted_s":60,"renew_s":55,"valid_until_ms":null,"is_final":false,"is_aborted":false,"is_closed":false}"#;
        let mut session = answered(&granting(60));
        session.advance(65_000);
        assert_eq!(session.encode(), row);
    }

    #[test]
    fn rfc4006_5_6_the_last_credit_is_used_up_and_not_overdrawn() {
        let mut session = answered(&CreditAnswer { is_final: true, ..granting(8) });
        assert_eq!(due(&mut session, 17_900), None);
        assert!(!session.is_spent(17_900, false) && session.is_spent(18_000, false));
        session.end(18_200);
        assert_eq!(due(&mut session, 19_000), Some((CreditStep::Termination, 1, 8)));
    }

    #[test]
    fn a_refused_update_ends_the_call_and_a_free_one_ends_only_the_session() {
        for (result, is_spent) in [(4012, true), (5002, true), (NOT_APPLICABLE, false)] {
            let mut session = answered(&granting(10));
            due(&mut session, 15_000);
            session.take_answer(15_000, &CreditAnswer { result, ..granting(60) });
            assert_eq!((session.is_spent(15_000, false), session.is_over()), (is_spent, !is_spent));
        }
    }

    #[test]
    fn rfc4006_8_33_credit_is_renewed_when_its_validity_ends_also_while_the_call_rings() {
        let mut session = Session::new("id".to_owned(), 1, 7, Parties::default());
        session.take_answer(1_000, &CreditAnswer { validity_s: Some(20), ..granting(60) });
        assert_eq!(due(&mut session, 20_999), None);
        assert_eq!(due(&mut session, 21_000), Some((CreditStep::Update, 1, 0)));
    }

    #[test]
    fn the_time_of_an_outage_is_reported_also_if_the_account_is_empty_then() {
        let mut session = answered(&granting(60));
        due(&mut session, 65_000);
        session.take_answer(610_000, &CreditAnswer { result: 4012, ..granting(0) });
        session.end(610_000);
        assert_eq!(due(&mut session, 610_000), Some((CreditStep::Termination, 2, 545)));
    }

    #[test]
    fn a_late_grant_does_not_undo_an_abort_and_a_jump_of_the_clock_costs_nothing() {
        let mut session = answered(&granting(60));
        due(&mut session, 65_000);
        session.abort();
        session.take_answer(65_000, &granting(60));
        assert!(session.is_spent(65_000, false));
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
            session.take_answer(back_ms, &granting(60));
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
    fn a_call_that_nobody_saw_end_costs_at_most_its_credit() {
        let mut session = answered(&granting(60));
        session.end_unseen(3_600_000);
        assert_eq!(due(&mut session, 3_600_000), Some((CreditStep::Termination, 1, 60)));
    }
}
