//! The credit session of a call or a text, without I/O. It is also the row that another node continues.
//!
//! A request that is [opened](Session::open) ends in one of three ways: it has an [answer](Session::take_answer),
//! it is [withdrawn](Session::withdraw) because no server has taken it, or it is [lost](Session::lose).

use std::time::Duration;

use sbc_config::interconnect::{OnFailure, PrepaidConfig};
use sbc_contract::ChargedCall;
use sbc_contract::call_id::CallId;
use sbc_diameter::{
    CallInformation, Cause, CreditAnswer, CreditRequest, CreditStep, SUCCESS, UNKNOWN_SESSION_ID,
};
use sbc_runtime::text_credit::TextDebit;
use sbc_store::table::{JsonRow, Kind, item_kinds};
use serde::{Deserialize, Serialize};

use crate::parties::{Parties, Text, is_default};
use crate::route::{Home, Route};

/// The account need not pay for this call (RFC 4006 §9.1).
pub(crate) const NOT_APPLICABLE: u32 = 4011;
pub(crate) const CREDIT_LIMIT_REACHED: u32 = 4012;
/// Credit is renewed so long before it runs out, or after half of it.
const RENEW_BEFORE_S: u64 = 5;
/// The time that it may take to end a call without credit, or to ask a second server.
const ENDING_S: u64 = 2;
/// The times in a row that a server may have forgotten a session.
const FORGOTTEN_MAX: u8 = 3;

/// The key of the row of a Session-Id. The host is left out, because the name of an item is short, and so is
/// the count of restarts.
pub(crate) fn key_of(id: &str) -> &str {
    let rest = id.split_once(';').map_or(id, |(_, rest)| rest);
    rest.match_indices(';').nth(1).and_then(|(at, _)| rest.get(..at)).unwrap_or(rest)
}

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
    /// No further time is reported yet, because the call may have ended at this time, on its former node.
    #[serde(skip)]
    pub(crate) unheard_since_ms: Option<u64>,
    /// No further time is reported yet, because the call may still get an end that lies in the past.
    #[serde(skip)]
    pub(crate) is_end_pending: bool,
    /// The clock of these times minus the cluster's clock. Rows of earlier releases lack it.
    pub(crate) clock_offset_ms: Option<i64>,
    server: Option<String>,
    /// That of the last request.
    number: u32,
    /// The step and the used time of a request without an answer.
    open: Option<(Step, u64)>,
    /// These count from the answer of the call. The time of a lost request counts as reported.
    reported_s: u64,
    granted_s: u64,
    renew_s: u64,
    valid_until_ms: Option<u64>,
    is_final: bool,
    is_aborted: bool,
    /// The server has closed the session.
    is_closed: bool,
    /// No server has a session with this id.
    #[serde(skip_serializing_if = "is_default")]
    needs_initial: bool,
    /// The peer by which the server was reached.
    #[serde(skip_serializing_if = "is_default")]
    peer: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    may_fail_over: bool,
    /// The server's failure handling, which replaces `on-failure`.
    #[serde(skip_serializing_if = "is_default")]
    continues: Option<bool>,
    /// The requests that were opened, also the withdrawn ones. So a row never has the same bytes again.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) attempts: u32,
    #[serde(skip_serializing_if = "is_default")]
    restarts: u32,
    #[serde(skip_serializing_if = "is_default")]
    forgotten: u8,
    /// The talk time that the call is known to have had, while its end is not sure.
    #[serde(skip_serializing_if = "is_default")]
    lasted_ms: u64,
    /// The call is being ended because no further credit has come.
    #[serde(skip_serializing_if = "is_default")]
    is_cut: bool,
    /// The final response to a call that was not answered.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) status: u16,
    #[serde(skip_serializing_if = "is_default")]
    text: Option<Text>,
}

impl JsonRow for Session {
    const KIND: &'static Kind = &item_kinds::CREDIT_SESSIONS;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Step {
    Initial,
    Update,
    Termination,
    Debit,
    Refund,
}

impl Session {
    pub(crate) fn new(id: String, owner: u64, call: u64, parties: Parties) -> Session {
        Session { id, owner, call, parties, needs_initial: true, ..Session::default() }
    }

    /// A text has no call to follow, so its session has ended from the start.
    pub(crate) fn of_text(id: String, owner: u64, parties: Parties, parts: u32) -> Session {
        let text = Some(Text { parts, ..Text::default() });
        Session { id, owner, parties, text, ended_ms: Some(0), ..Session::default() }
    }

    pub(crate) fn of_refund(id: String, owner: u64, debit: TextDebit) -> Session {
        let session = Session::of_text(id, owner, Parties::of_debit(&debit), debit.parts);
        let TextDebit { parts, server, peer, refund_information, .. } = debit;
        let text = Some(Text { parts, is_paid: true, is_sent: false, refund_information });
        Session { text, server: Some(server), peer: Some(peer), ..session }
    }

    /// Lets a text leave. Its payment goes to the gateway, which then decides on a refund.
    pub(crate) fn release_text(&mut self) -> Option<TextDebit> {
        let text = self.text.as_mut()?;
        text.is_sent = true;
        let text = Some(text.clone()).filter(|text| text.is_paid)?;
        self.is_closed = true;
        let Parties { call, trunk, user, caller, called, .. } = self.parties.clone();
        Some(TextDebit {
            id: call,
            trunk,
            user,
            caller,
            called,
            parts: text.parts,
            server: self.server.clone().unwrap_or_default(),
            peer: self.peer.clone().unwrap_or_default(),
            refund_information: text.refund_information,
        })
    }

    /// The session for the rest of a call whose row another node has closed without knowing of the call.
    pub(crate) fn resumed(self, id: String) -> Session {
        let reported_s = self.reported_s.max(self.lasted_ms.div_ceil(1_000));
        Session {
            answered: self.answered,
            silent_since_ms: self.silent_since_ms,
            clock_offset_ms: self.clock_offset_ms,
            continues: self.continues,
            reported_s,
            granted_s: reported_s,
            renew_s: reported_s,
            ..Session::new(id, self.owner, self.call, self.parties)
        }
    }

    /// Takes the answer from a report of the call. If an answer was not committed, the call rings again at the
    /// next node, and its CDR begins with the next answer. The answer of a transfer target does not count.
    pub(crate) fn follow_answer(&mut self, report: &ChargedCall) {
        let is_outdated = |known_ms: u64| match &report.answered {
            Some((at_ms, _)) => known_ms < *at_ms,
            None => report.end.is_none_or(|end| end.status >= 300 && !end.may_go_on),
        };
        if self.answered.as_ref().is_some_and(|(known_ms, _)| is_outdated(*known_ms))
            && self.parties.call == CallId(self.call).to_string()
        {
            self.answered = None;
            self.lasted_ms = 0;
        }
        if let (None, Some((at_ms, [_, b]))) = (&self.answered, &report.answered) {
            self.answered = Some((*at_ms, b.to_string()));
            self.parties.describe(report.outgoing_trunk.as_deref(), report.vector.as_deref());
        }
    }

    /// The call has ended at this time. Later reports change nothing.
    pub(crate) fn end(&mut self, at_ms: u64) {
        self.ended_ms.get_or_insert(at_ms);
    }

    pub(crate) fn ended_ms(&self) -> Option<u64> {
        self.ended_ms
    }

    /// The call has lasted until this time at least.
    pub(crate) fn note_alive(&mut self, at_ms: u64) {
        self.lasted_ms = self.lasted_ms.max(self.talked_ms(at_ms));
    }

    /// The last time up to `at_ms` at which the call is known to have been up.
    pub(crate) fn heard_until_ms(&self, at_ms: u64) -> u64 {
        self.unheard_since_ms.into_iter().chain(self.silent_since_ms).fold(at_ms, u64::min)
    }

    /// No living node has seen the end of the call, so it costs only the time that it is known to have had.
    pub(crate) fn end_unseen(&mut self) {
        self.end(self.answered.as_ref().map_or(0, |(at, _)| at + self.lasted_ms));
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
            self.unheard_since_ms.as_mut(),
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

    /// The part of the talk time that may be reported while the call goes on. An unheard call may have ended
    /// before `unheard_since_ms`, if it has had another takeover shortly before.
    fn heard_ms(&self, now_ms: u64) -> u64 {
        if self.holds_reports() { 0 } else { self.talked_ms(now_ms) }
    }

    pub(crate) fn holds_reports(&self) -> bool {
        self.unheard_since_ms.is_some() || self.is_end_pending
    }

    /// The time that a call which has ended costs in all.
    fn billable_s(&self) -> u64 {
        let talked_s = self.talked_ms(0).div_ceil(1_000);
        // The call ends a moment after its last credit, which must not overdraw the account.
        let is_cut = (self.is_final || self.is_cut) && !self.is_aborted;
        if is_cut && talked_s <= self.granted_s + ENDING_S {
            return talked_s.min(self.granted_s);
        }
        talked_s
    }

    /// Whether the call goes on without credit while no server answers.
    pub(crate) fn continues(&self, config: &PrepaidConfig) -> bool {
        self.continues.unwrap_or(config.on_failure == OnFailure::Continue)
    }

    /// The time between the renewal of the credit and its end, if that renewal is due.
    pub(crate) fn renewal_margin(&self, now_ms: u64) -> Option<Duration> {
        let is_low = self.answered.is_some() && self.heard_ms(now_ms) >= self.renew_s * 1_000;
        let margin = Duration::from_secs(self.granted_s.saturating_sub(self.renew_s));
        (is_low && !self.is_final).then_some(margin)
    }

    /// Whether the call must end now, which it notes. With `gives_up`, no further credit is awaited.
    pub(crate) fn cut(&mut self, now_ms: u64, gives_up: bool) -> bool {
        let is_used_up = self.talked_ms(now_ms) >= self.granted_s * 1_000;
        let is_spent = is_used_up && (self.is_final || gives_up) && self.ended_ms.is_none();
        self.is_cut |= is_spent && gives_up;
        is_spent
    }

    /// Whether the server needs no further request.
    pub(crate) fn is_over(&self) -> bool {
        if self.is_closed {
            return self.ended_ms.is_some() || !self.is_final;
        }
        let has_nothing_to_settle = match &self.text {
            Some(text) => !text.is_paid && !text.is_sent,
            None => self.needs_initial && self.billable_s() <= self.reported_s,
        };
        has_nothing_to_settle && self.ended_ms.is_some() && self.open.is_none()
    }

    pub(crate) fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Whether a call waits for the credit that the open request renews.
    pub(crate) fn is_renewing(&self) -> bool {
        matches!(self.open, Some((Step::Update, _))) && self.ended_ms.is_none()
    }

    /// Whether this request is the open one.
    pub(crate) fn awaits(&self, id: &str, number: u32) -> bool {
        self.open.is_some() && self.id == id && self.number == number
    }

    /// Whether both would send the same request.
    pub(crate) fn has_request_of(&self, other: &Session) -> bool {
        (self.attempts, self.open) == (other.attempts, other.open)
    }

    /// The next time at which a request may be due, or the credit ends.
    pub(crate) fn due_ms(&self, now_ms: u64) -> Option<u64> {
        let at = |talked_s: u64| {
            let at_ms = self.answered.as_ref()?.0.saturating_add(talked_s * 1_000);
            self.silent_since_ms.is_none_or(|since_ms| at_ms <= since_ms).then_some(at_ms)
        };
        let times = [at(self.renew_s), self.valid_until_ms, at(self.granted_s)];
        let next_ms = times.into_iter().flatten().filter(|at_ms| *at_ms > now_ms).min();
        next_ms.filter(|_| self.ended_ms.is_none())
    }

    /// The request that is due, with the time of the call that it brings the reports up to.
    fn due_request(&self, now_ms: u64) -> Option<(Step, u64)> {
        if self.open.is_some() || self.is_closed {
            return None;
        }
        let has_expired = self.valid_until_ms.is_some_and(|until_ms| now_ms >= until_ms);
        match &self.text {
            Some(text) if text.is_paid => Some((Step::Refund, 0)),
            Some(_) => Some((Step::Debit, 0)),
            None if self.needs_initial => Some((Step::Initial, 0)),
            None if self.ended_ms.is_some() => Some((Step::Termination, self.billable_s())),
            None if has_expired || self.renewal_margin(now_ms).is_some() => {
                Some((Step::Update, self.heard_ms(now_ms) / 1_000))
            }
            None => None,
        }
    }

    pub(crate) fn has_due_request(&self, now_ms: u64) -> bool {
        self.due_request(now_ms).is_some()
    }

    pub(crate) fn home(&self) -> Home<'_> {
        // A session whose first request was lost only returns to that peer if it has nothing to report.
        let is_in_use = self.ended_ms.is_none() || self.answered.is_some();
        let is_unbound = self.needs_initial || (self.server.is_none() && is_in_use);
        // Another server may not have the books in which a text was debited.
        let is_unpaid_text = self.text.as_ref().is_some_and(|text| !text.is_paid);
        let may_move = self.may_fail_over || is_unbound || is_unpaid_text;
        Home { server: self.server.as_deref(), peer: self.peer.as_deref(), may_move }
    }

    /// Opens the request that is due.
    pub(crate) fn open(&mut self, now_ms: u64, route: &Route) {
        let Some((step, talked_s)) = self.due_request(now_ms) else { return };
        match step {
            Step::Initial => self.peer = Some(route.peer.clone()),
            Step::Update | Step::Termination => self.number += 1,
            Step::Debit | Step::Refund => {}
        }
        self.attempts += 1;
        self.open = Some((step, talked_s.saturating_sub(self.reported_s)));
    }

    /// The open request.
    pub(crate) fn request(&self, config: &PrepaidConfig, route: &Route) -> Option<CreditRequest> {
        let (step, used_s) = self.open?;
        let answered_ms = self.answered.as_ref().map(|(at, _)| *at);
        let ended_ms = self.ended_ms.filter(|_| step == Step::Termination);
        let cause = match (answered_ms, self.status) {
            (Some(_), _) => Cause::Status(200),
            (None, status @ 300..) => Cause::Status(status),
            (None, _) => Cause::NotSetUp,
        };
        let text = self.text.as_ref();
        Some(CreditRequest {
            session: self.id.clone(),
            step: match step {
                Step::Initial => CreditStep::Initial,
                Step::Update => CreditStep::Update,
                Step::Termination => CreditStep::Termination,
                Step::Debit => CreditStep::Debit,
                Step::Refund => CreditStep::Refund,
            },
            number: self.number,
            peer: route.peer.clone(),
            server: route.server.clone(),
            rating_group: text.map_or(config.rating_group, |_| config.text_rating_group),
            requested: text.map_or(config.quota_s, |text| text.parts),
            used_s,
            is_aborted: self.is_aborted,
            refund_information: text.map(|it| it.refund_information.clone()).unwrap_or_default(),
            call: CallInformation {
                times_ms: [None, answered_ms, answered_ms.and(ended_ms)],
                cause: ended_ms.map(|_| cause),
                ..self.parties.information()
            },
        })
    }

    /// No server has taken the open request, so a later one reports its time.
    pub(crate) fn withdraw(&mut self) {
        match self.open.take() {
            Some((Step::Initial, _)) => self.peer = None,
            Some((Step::Update | Step::Termination, _)) => self.number -= 1,
            Some((Step::Debit | Step::Refund, _)) | None => {}
        }
    }

    /// A server may have taken the open request, so its time is never reported again. A termination is still
    /// followed by another, which frees the credit.
    pub(crate) fn lose(&mut self) {
        let Some((step, used_s)) = self.open.take() else { return };
        self.reported_s += used_s;
        self.needs_initial = false;
        self.is_closed = matches!(step, Step::Debit | Step::Refund);
    }

    /// Continues the row of another process, whose open request may have been sent.
    pub(crate) fn take_over(&mut self, owner: u64) {
        self.owner = owner;
        self.lose();
        // A late write may have brought back the row of a text that is debited.
        self.is_closed |= self.owes_debit();
    }

    /// Whether a text has left, and has yet to be debited.
    pub(crate) fn owes_debit(&self) -> bool {
        !self.is_closed && self.text.as_ref().is_some_and(|text| text.is_sent)
    }

    /// Whether the open request moves money.
    pub(crate) fn has_stake(&self) -> bool {
        matches!(self.open, Some((Step::Debit | Step::Refund, _) | (_, 1..)))
    }

    /// Whether this answer to the open request leaves time or a text unpaid, or a refund undone.
    pub(crate) fn is_left_open_by(&self, answer: &CreditAnswer, now_ms: u64) -> bool {
        let is_settled = match self.open {
            None => true,
            Some((Step::Initial, _)) => {
                answer.is_of_service || self.talked_ms(now_ms) <= self.reported_s * 1_000
            }
            Some((Step::Debit, _)) => self.text.as_ref().is_none_or(|text| !text.is_sent),
            Some((Step::Refund, _)) => false,
            // RFC 4006 §7: a server debits the used time also if it grants no more.
            Some((Step::Update | Step::Termination, used_s)) => {
                let is_reported_again = answer.result == UNKNOWN_SESSION_ID && self.may_restart();
                used_s == 0 || answer.result == CREDIT_LIMIT_REACHED || is_reported_again
            }
        };
        !is_settled && !matches!(answer.result, SUCCESS | NOT_APPLICABLE)
    }

    fn may_restart(&self) -> bool {
        !self.is_aborted && self.forgotten < FORGOTTEN_MAX
    }

    /// The parts of a text.
    pub(crate) fn parts(&self) -> Option<u32> {
        self.text.as_ref().map(|text| text.parts)
    }

    /// Takes the answer to the open request, which has gone by this route.
    pub(crate) fn take_answer(
        &mut self,
        now_ms: u64,
        config: &PrepaidConfig,
        route: &Route,
        answer: &CreditAnswer,
    ) {
        let Some((step, used_s)) = self.open.take() else { return };
        // An error may come from an agent.
        let has_session = answer.result == SUCCESS || answer.is_of_service;
        if has_session {
            self.server = Some(answer.server.clone());
            self.peer = Some(route.peer.clone());
        }
        self.may_fail_over = answer.may_fail_over.unwrap_or(self.may_fail_over);
        self.continues = answer.continues.or(self.continues);
        if let Some(text) = &mut self.text {
            let debited = answer.granted_parts.and_then(|parts| u32::try_from(parts).ok());
            text.parts = text.parts.min(debited.unwrap_or(u32::MAX));
            let is_debited = step == Step::Debit && answer.result == SUCCESS && text.parts > 0;
            text.is_paid = is_debited && !text.is_sent;
            text.refund_information.clone_from(&answer.refund_information);
            self.is_closed = !text.is_paid;
            // RFC 4006 §6: each event is a session of its own.
            return self.rename(config);
        }
        // A server that has restarted has not charged this time, so a new session reports it.
        let is_forgotten = answer.result == UNKNOWN_SESSION_ID && step != Step::Initial;
        if is_forgotten && self.may_restart() {
            return self.restart(config);
        }
        self.reported_s += used_s;
        self.needs_initial = false;
        if step == Step::Update {
            self.forgotten = 0;
        }
        self.take_grant(now_ms, config, answer);
        // RFC 4006 §7: a server keeps no session whose first request has failed.
        self.is_closed = step == Step::Termination
            || (!has_session && (step == Step::Initial || answer.result == NOT_APPLICABLE));
        if answer.result == NOT_APPLICABLE && !self.is_closed {
            self.end_unseen();
        }
    }

    fn take_grant(&mut self, now_ms: u64, config: &PrepaidConfig, answer: &CreditAnswer) {
        let granted_s = if answer.result == SUCCESS { u64::from(answer.granted_s) } else { 0 };
        // RFC 4006 §5.3: a new grant replaces the rest of the former one.
        self.granted_s = self.reported_s + granted_s;
        let margin_s = RENEW_BEFORE_S.max(config.peers.timeout.as_secs().saturating_add(ENDING_S));
        self.renew_s = self.granted_s - margin_s.min(granted_s / 2);
        let validity_s = answer.validity_s.filter(|_| granted_s > 0);
        self.valid_until_ms = validity_s.map(|valid_s| now_ms + u64::from(valid_s.max(1)) * 1_000);
        self.is_final = answer.result != NOT_APPLICABLE && (answer.is_final || granted_s == 0);
        if self.is_aborted {
            self.abort();
        }
    }

    fn restart(&mut self, config: &PrepaidConfig) {
        self.rename(config);
        self.forgotten += 1;
        self.needs_initial = true;
        self.number = 0;
        self.server = None;
        self.peer = None;
    }

    /// Takes a new Session-Id for the same row.
    fn rename(&mut self, config: &PrepaidConfig) {
        self.restarts += 1;
        self.id = format!("{};{};{}", config.peers.origin_host, key_of(&self.id), self.restarts);
    }
}
