//! The steps of an order, without I/O.
//!
//! The caller asks [`choose`] for an action, carries it out, passes its result to
//! [`Record::advance`], and commits the new record before it asks again. A crash between any two of
//! these only repeats an action.

#[cfg(test)]
mod tests;

use sbc_base::printable;

use crate::config::ChallengeKind;
use crate::fault::{Fault, FaultKind};
use crate::record::{
    Challenges, Failure, Issued, Order, Placed, PrivateKey, REASON_BYTES_MAX, Record, Stage,
    Suspended, Window,
};
use crate::schedule::{DAY_MS, PAUSE_MIN_MS, SECOND_MS};

/// The repetitions of a step of a placed order before its attempt fails.
const RETRIES_MAX: u32 = 2;
/// The attempts that continue one order. It may be the order itself that the authority cannot serve.
const SUSPENSIONS_MAX: u32 = 3;
const POLL_MIN_MS: u64 = 250;
const POLL_MAX_MS: u64 = 10 * SECOND_MS;
/// The longest `Retry-After` of an order under way. Some authorities ask for a day and need a minute.
const POLL_ASKED_MAX_MS: u64 = 60 * SECOND_MS;

/// The next thing to do for a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action<'a> {
    /// Results in [`StepResult::Key`].
    DrawKey,
    /// Continues a suspended order, and needs no I/O.
    Resume,
    /// Results in [`StepResult::Placed`].
    Place,
    /// Results in [`StepResult::Challenges`].
    ReadChallenges {
        url: &'a str,
    },
    Publish(&'a Challenges),
    /// Results in [`StepResult::NotYet`] or [`StepResult::Unconfirmed`] until all have the challenges.
    CheckSpread(&'a Challenges),
    ReportReady {
        url: &'a str,
    },
    /// Results in [`StepResult::NotYet`] until all names are validated.
    CheckValidation {
        url: &'a str,
        /// Half of the time for it is over.
        is_late: bool,
    },
    Finalize {
        url: &'a str,
        key: &'a PrivateKey,
    },
    /// Results in [`StepResult::NotYet`], and then in [`StepResult::Chain`].
    FetchChain {
        url: &'a str,
        key: &'a PrivateKey,
    },
    Withdraw(&'a Challenges),
    /// Results in [`StepResult::Window`].
    AskWindow {
        chain: &'a str,
    },
}

/// The result of an action that has not failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StepResult {
    Done,
    Key(PrivateKey),
    Placed {
        url: String,
    },
    /// Those of the names that are not validated yet.
    Challenges(Challenges),
    NotYet {
        reason: String,
        retry_after_ms: Option<u64>,
    },
    /// All name servers that answer have the challenges, but some are silent.
    Unconfirmed,
    /// A chain that fits the key and the names.
    Chain {
        chain: String,
        not_after_ms: u64,
    },
    Window {
        window: Window,
        retry_after_ms: u64,
        /// The URL of a page about the window.
        explanation: Option<String>,
    },
}

/// The circumstances of a result.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    pub(crate) now_ms: u64,
    pub(crate) random: u64,
    /// The last request of an operator to renew this certificate.
    pub(crate) request: Option<u64>,
    /// The result of [`patience_ms`].
    pub(crate) patience_ms: u64,
}

/// The longest wait in one stage. An order holds up all others, so the shortest life counts.
pub(crate) fn patience_ms(records: &[(&Record, Option<u64>)]) -> u64 {
    records.iter().map(|(record, _)| record.patience_ms()).min().unwrap_or(0)
}

/// The time until which the authority limits the account of these records.
pub(crate) fn limited_until_ms<'a>(records: impl Iterator<Item = &'a Record>) -> u64 {
    records.map(|record| record.limited_until_ms).max().unwrap_or(0)
}

/// The index of the certificate to work on, and its action. Each record comes with its
/// [`Moment::request`]. An order under way goes first, so there is only one at a time.
pub(crate) fn choose<'a>(
    records: &[(&'a Record, Option<u64>)],
    now_ms: u64,
) -> Option<(usize, Action<'a>)> {
    let patience_ms = patience_ms(records);
    let limited_until_ms = limited_until_ms(records.iter().map(|(record, _)| *record));
    let ready = records.iter().enumerate().filter_map(|(index, &(record, request))| {
        let rank = (record.order.is_none(), record.challenges.is_none(), record.due_ms());
        let action = match &record.order {
            Some(order) => record.action_of(order, record.waited_ms(now_ms) >= patience_ms / 2),
            None => record.action(request, limited_until_ms, now_ms)?,
        };
        Some((rank, index, action))
    });
    ready.min_by_key(|(rank, ..)| *rank).map(|(_, index, action)| (index, action))
}

impl Record {
    /// The action between two orders.
    fn action(
        &self,
        request: Option<u64>,
        limited_until_ms: u64,
        now_ms: u64,
    ) -> Option<Action<'_>> {
        if let Some(challenges) = &self.challenges {
            return Some(Action::Withdraw(challenges));
        }
        if self.is_requested(request) || now_ms >= self.due_with_limit_ms(limited_until_ms) {
            return Some(if self.suspended.is_some() { Action::Resume } else { Action::DrawKey });
        }
        let issued = self.issued.as_ref()?;
        // RFC 9773 §4.3: no queries about an expired certificate.
        let asks = (issued.ask_at_ms.max(limited_until_ms)..issued.not_after_ms).contains(&now_ms);
        asks.then_some(Action::AskWindow { chain: &issued.chain })
    }

    fn action_of<'a>(&'a self, order: &'a Order, is_late: bool) -> Action<'a> {
        let Some(Placed { url, stage, .. }) = &order.placed else { return Action::Place };
        let key = &order.key;
        match (stage, &self.challenges) {
            (Stage::Publish, Some(challenges)) => Action::Publish(challenges),
            (Stage::AwaitSpread, Some(challenges)) => Action::CheckSpread(challenges),
            (Stage::ReadChallenges, _) | (Stage::Publish | Stage::AwaitSpread, None) => {
                Action::ReadChallenges { url }
            }
            (Stage::ReportReady, _) => Action::ReportReady { url },
            (Stage::AwaitValidation, _) => Action::CheckValidation { url, is_late },
            (Stage::Finalize, _) => Action::Finalize { url, key },
            (Stage::AwaitChain, _) => Action::FetchChain { url, key },
        }
    }

    pub(crate) fn is_requested(&self, request: Option<u64>) -> bool {
        request.is_some() && request != self.request
    }

    /// The record after an action that [`choose`] has given, and the pause before the next one.
    pub(crate) fn advance(
        &self,
        action: Action<'_>,
        result: Result<StepResult, Fault>,
        moment: Moment,
    ) -> (Record, u64) {
        let mut next = Record { retries: 0, ..self.clone() };
        let pause_ms = match (action, result) {
            (Action::AskWindow { .. }, result) => {
                next.take_window(result, moment);
                0
            }
            (Action::Withdraw(_), Err(_)) if self.retries < RETRIES_MAX => next.retry(self.retries),
            // A record that stays in the DNS does no harm, so it must not hold up renewals.
            (Action::Withdraw(_), _) => {
                next.challenges = None;
                0
            }
            (_, Ok(outcome)) => next.take(outcome, moment),
            (_, Err(fault)) if self.may_retry(&fault) => next.retry(self.retries),
            (_, Err(fault)) => {
                next.fail(&fault, moment);
                0
            }
        };
        (next, pause_ms)
    }

    fn take(&mut self, outcome: StepResult, moment: Moment) -> u64 {
        let now_ms = moment.now_ms;
        match outcome {
            StepResult::Key(key) => self.begin(Order { key, placed: None, suspensions: 0 }, moment),
            StepResult::Placed { url } => {
                if let Some(order) = &mut self.order {
                    let stage = Stage::ReadChallenges;
                    order.placed = Some(Placed { url, stage, since_ms: now_ms });
                }
            }
            StepResult::Challenges(challenges) if challenges.tokens.is_empty() => {
                self.enter(Stage::AwaitValidation, now_ms);
            }
            StepResult::Challenges(challenges) => {
                // The commit of this record publishes HTTP challenges.
                let is_dns = challenges.kind == ChallengeKind::Dns;
                self.enter(if is_dns { Stage::Publish } else { Stage::AwaitSpread }, now_ms);
                self.challenges = Some(challenges);
            }
            StepResult::Done => self.finish_step(moment),
            // One dead name server must not let the certificate expire.
            StepResult::Unconfirmed if self.waited_ms(now_ms) >= moment.patience_ms / 10 => {
                self.finish_step(moment);
            }
            StepResult::Unconfirmed => return POLL_MIN_MS,
            StepResult::NotYet { reason, retry_after_ms } => {
                return self.wait(&reason, retry_after_ms, moment);
            }
            StepResult::Chain { chain, not_after_ms } => {
                if let Some(order) = self.end_order() {
                    self.issued = Some(Issued::new(chain, order.key, not_after_ms, now_ms));
                    self.failure = None;
                    self.request = moment.request;
                }
            }
            StepResult::Window { .. } => debug_assert!(false, "a window without a question"),
        }
        0
    }

    fn begin(&mut self, order: Order, moment: Moment) {
        self.order = Some(order);
        self.limited_until_ms = 0;
        self.request = moment.request;
    }

    fn finish_step(&mut self, moment: Moment) {
        if let Some(Suspended { key, url, suspensions }) = self.suspended.take() {
            let placed = Placed { url, stage: Stage::ReadChallenges, since_ms: moment.now_ms };
            return self.begin(Order { key, placed: Some(placed), suspensions }, moment);
        }
        let next = match self.placed().map(|placed| placed.stage) {
            Some(Stage::Publish) => Stage::AwaitSpread,
            Some(Stage::AwaitSpread) => Stage::ReportReady,
            Some(Stage::ReportReady) => Stage::AwaitValidation,
            Some(Stage::AwaitValidation) => Stage::Finalize,
            Some(Stage::Finalize) => Stage::AwaitChain,
            Some(Stage::ReadChallenges | Stage::AwaitChain) | None => {
                return debug_assert!(false, "this step has a result of its own");
            }
        };
        self.enter(next, moment.now_ms);
    }

    pub(crate) fn placed(&self) -> Option<&Placed> {
        self.order.as_ref()?.placed.as_ref()
    }

    /// Whether a leader works on the order. One that the leader's file lacks stays in its stage.
    pub(crate) fn is_advancing(&self, now_ms: u64) -> bool {
        self.placed().is_some() && self.waited_ms(now_ms) <= self.patience_ms()
    }

    fn enter(&mut self, stage: Stage, now_ms: u64) {
        if let Some(placed) = self.order.as_mut().and_then(|order| order.placed.as_mut()) {
            placed.stage = stage;
            placed.since_ms = now_ms;
        }
    }

    fn waited_ms(&self, now_ms: u64) -> u64 {
        self.placed().map_or(0, |placed| now_ms.saturating_sub(placed.since_ms))
    }

    fn wait(&mut self, reason: &str, retry_after_ms: Option<u64>, moment: Moment) -> u64 {
        let waited_ms = self.waited_ms(moment.now_ms);
        let left_ms = moment.patience_ms.saturating_sub(waited_ms);
        if left_ms == 0 {
            let fault = Fault::passing(format!("{reason} after {} s", waited_ms / SECOND_MS));
            self.fail(&fault, moment);
            return 0;
        }
        let own_ms = (waited_ms / 4).clamp(POLL_MIN_MS, POLL_MAX_MS);
        own_ms.max(retry_after_ms.unwrap_or(0).min(POLL_ASKED_MAX_MS)).min(left_ms)
    }

    /// One lost answer must not cost a placed order a whole back-off.
    fn may_retry(&self, fault: &Fault) -> bool {
        let is_glitch = fault.kind == FaultKind::Passing && fault.retry_after_ms.is_none();
        is_glitch && self.placed().is_some() && self.retries < RETRIES_MAX
    }

    fn retry(&mut self, retries: u32) -> u64 {
        self.retries = retries + 1;
        PAUSE_MIN_MS / 2 * u64::from(self.retries)
    }

    fn fail(&mut self, fault: &Fault, moment: Moment) {
        let is_final = fault.kind.is_final();
        match self.end_order() {
            Some(Order { key, placed: Some(placed), suspensions }) => {
                if is_final && suspensions > 0 && placed.stage == Stage::ReadChallenges {
                    // The order has lapsed during the back-off, which is no new failure.
                    self.order = Some(Order { key, placed: None, suspensions: 0 });
                    return;
                }
                if !is_final && suspensions < SUSPENSIONS_MAX {
                    let suspensions = suspensions + 1;
                    self.suspended = Some(Suspended { key, url: placed.url, suspensions });
                }
            }
            Some(Order { placed: None, .. }) => {}
            // No key could be drawn. The request must not cause one attempt after another.
            None => self.request = moment.request,
        }
        let count = self.failure.as_ref().map_or(0, |failure| failure.count).saturating_add(1);
        let retry_at_ms = moment.now_ms + self.backoff_ms(fault, count);
        if fault.kind == FaultKind::Limited {
            self.limited_until_ms = retry_at_ms;
        } else if let Some(asked_ms) = fault.retry_after_ms.filter(|_| !is_final) {
            self.limited_until_ms = retry_at_ms.min(moment.now_ms + asked_ms);
        }
        self.failure = Some(Failure {
            count,
            at_ms: moment.now_ms,
            reason: one_line(&fault.reason),
            retry_at_ms,
        });
    }

    /// HTTP challenges end with their order; those in the DNS have to be withdrawn.
    fn end_order(&mut self) -> Option<Order> {
        self.challenges.take_if(|challenges| challenges.kind == ChallengeKind::Http);
        self.order.take()
    }

    /// A failed query raises no alarm: the planned time stays.
    fn take_window(&mut self, result: Result<StepResult, Fault>, moment: Moment) {
        let Some(issued) = &mut self.issued else { return };
        match result {
            Ok(StepResult::Window { window, retry_after_ms, .. }) => {
                issued.set_window(window, moment.random);
                issued.ask_again(Some(retry_after_ms), moment.now_ms);
            }
            Ok(_) => issued.ask_again(None, moment.now_ms),
            Err(Fault { kind: FaultKind::Passing, retry_after_ms: None, .. }) => {
                issued.ask_again_soon(moment.now_ms);
            }
            Err(Fault { kind, retry_after_ms, .. }) => {
                issued.ask_again(retry_after_ms, moment.now_ms);
                if kind == FaultKind::Limited {
                    self.limited_until_ms = moment.now_ms + retry_after_ms.unwrap_or(0).min(DAY_MS);
                }
            }
        }
    }
}

/// Untrusted text as one printable line of bounded length.
pub(crate) fn one_line(text: &str) -> String {
    let line = printable::line(text);
    let mut line = line.split_whitespace().collect::<Vec<_>>().join(" ");
    if line.len() > REASON_BYTES_MAX {
        line.truncate(line.floor_char_boundary(REASON_BYTES_MAX));
        line.push('…');
    }
    line
}
