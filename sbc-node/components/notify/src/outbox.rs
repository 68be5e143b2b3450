//! The messages that wait for one receiver, and the decision when to send which. It has no I/O.
//!
//! Ask [`Outbox::next`] for a step, carry it out, and report its result to [`Outbox::sent`] or
//! [`Outbox::checked`] before asking again. Messages may be pushed at any time.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_base::backoff::Backoff;
use sbc_health::log::LoggedAlarm;

use crate::failure::DeliveryError;
use crate::message::{ALARM_RAISED, Class, MISSED, Message};

/// The bound of each of the three queues. A full queue drops its oldest message.
const QUEUED_MAX: usize = 5_000;
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// Fewer failures raise no alarm, so that a receiver may restart.
const FAILURES_FOR_ALARM: u32 = 3;
/// Alertmanager resolves an alert that is not repeated within `resolve_timeout`, by default 5 min.
const CHECK_EVERY: Duration = Duration::from_secs(60);
/// A queue that keeps overflowing reports that no more often.
const REPORT_MISSED_EVERY: Duration = Duration::from_secs(60);

/// The properties of a destination that decide the steps.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    pub(crate) batch_max: usize,
    /// Whether the receiver is contacted also while no message waits.
    pub(crate) has_checks: bool,
}

#[derive(Debug)]
pub(crate) enum Step {
    Send(Batch),
    /// Repeat these open alarms, or make sure that there is a connection.
    Check(Vec<LoggedAlarm>),
    /// Wait for a message, but no longer than this.
    Wait(Option<Instant>),
}

#[derive(Debug)]
pub(crate) struct Batch {
    class: Class,
    pub(crate) messages: Vec<Arc<Message>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) sent: u64,
    pub(crate) missed: u64,
    pub(crate) failures: u64,
}

#[derive(Debug)]
enum Health {
    Untried,
    Working,
    Failing { attempts: u32, reason: String, retry_at: Instant },
}

#[derive(Debug)]
pub(crate) struct Outbox {
    receiver: String,
    /// By [`Class`].
    queues: [VecDeque<Arc<Message>>; 3],
    /// The number of messages in the batch that is under way.
    sending: usize,
    /// The alarms that a check repeats.
    open: Vec<LoggedAlarm>,
    health: Health,
    check_at: Instant,
    /// The lost messages that the receiver has not been told of.
    unreported: u64,
    report_at: Instant,
    totals: Totals,
}

impl Outbox {
    pub(crate) fn new(receiver: &str, now: Instant) -> Outbox {
        Outbox {
            receiver: receiver.to_owned(),
            queues: Default::default(),
            sending: 0,
            open: Vec::new(),
            health: Health::Untried,
            check_at: now,
            unreported: 0,
            report_at: now,
            totals: Totals::default(),
        }
    }

    pub(crate) fn push(&mut self, message: Arc<Message>) {
        let class = Class::of(message.kind);
        self.queues[class as usize].push_back(message);
        self.trim(class);
    }

    /// Queues the beginnings of alarms that a new receiver has not seen, unless they wait already.
    pub(crate) fn introduce(&mut self, open: &[LoggedAlarm]) {
        for message in open.iter().map(Message::of_alarm) {
            let mut waiting = self.queues[Class::Alarm as usize].iter();
            if !waiting.any(|other| other.kind == ALARM_RAISED && other.key == message.key) {
                self.push(Arc::new(message));
            }
        }
    }

    pub(crate) fn set_open(&mut self, open: Vec<LoggedAlarm>) {
        self.open = open;
    }

    pub(crate) fn add_missed(&mut self, count: u64) {
        self.unreported += count;
        self.totals.missed += count;
    }

    fn trim(&mut self, class: Class) {
        let queue = &mut self.queues[class as usize];
        let excess = queue.len().saturating_sub(QUEUED_MAX);
        queue.drain(..excess);
        self.add_missed(excess as u64);
    }

    pub(crate) fn next(&mut self, now: Instant, now_ms: u64, pace: Pace) -> Step {
        let is_failing = match self.health {
            Health::Failing { retry_at, .. } if now < retry_at => {
                return Step::Wait(Some(retry_at));
            }
            Health::Failing { .. } => true,
            Health::Untried | Health::Working => false,
        };
        // The count is complete only when the receiver works again.
        let has_report = self.unreported > 0 && !is_failing;
        if has_report && now >= self.report_at {
            let count = std::mem::take(&mut self.unreported);
            let report = Arc::new(Message::missed(now_ms, &self.receiver, count));
            self.report_at = now + REPORT_MISSED_EVERY;
            self.sending = 1;
            return Step::Send(Batch { class: Class::Alarm, messages: vec![report] });
        }
        let classes = [Class::Alarm, Class::Audit, Class::Event];
        let waiting = classes.into_iter().find(|class| !self.queues[*class as usize].is_empty());
        let is_check_due = pace.has_checks && now >= self.check_at;
        // A check must not overtake an alarm's change. Nor may it hide that messages keep failing.
        match waiting {
            Some(class) if class == Class::Alarm || is_failing || !is_check_due => {
                Step::Send(self.take(class, pace.batch_max))
            }
            Some(_) | None if is_check_due => Step::Check(self.open.clone()),
            Some(_) | None => {
                let check_at = pace.has_checks.then_some(self.check_at);
                Step::Wait(check_at.into_iter().chain(has_report.then_some(self.report_at)).min())
            }
        }
    }

    fn take(&mut self, class: Class, batch_max: usize) -> Batch {
        let queue = &mut self.queues[class as usize];
        self.sending = queue.len().min(batch_max);
        Batch { class, messages: queue.drain(..self.sending).collect() }
    }

    pub(crate) fn sent(&mut self, now: Instant, batch: Batch, result: Result<(), DeliveryError>) {
        self.sending = 0;
        match &result {
            Ok(()) => self.totals.sent += batch.messages.len() as u64,
            Err(DeliveryError::Rejected(_)) => {
                // A rejected report must not cause another, or the receiver's alarm would keep returning.
                let lost = batch.messages.iter().filter(|message| message.kind != MISSED);
                self.add_missed(lost.count() as u64);
            }
            Err(DeliveryError::Unavailable(_)) => {
                let queue = &mut self.queues[batch.class as usize];
                batch.messages.into_iter().rev().for_each(|message| queue.push_front(message));
                self.trim(batch.class);
            }
        }
        self.note(now, result);
    }

    pub(crate) fn checked(&mut self, now: Instant, result: Result<(), DeliveryError>) {
        self.check_at = now + CHECK_EVERY;
        self.note(now, result);
    }

    fn note(&mut self, now: Instant, result: Result<(), DeliveryError>) {
        let Err(error) = result else { return self.has_answered() };
        self.totals.failures += 1;
        let earlier = match self.health {
            Health::Failing { attempts, .. } => attempts,
            Health::Untried | Health::Working => 0,
        };
        let mut attempts = earlier.saturating_add(1);
        match error {
            // The receiver may be restarting, and then forgets the open alarms.
            DeliveryError::Unavailable(_) => self.check_at = now,
            // Messages are lost, so the alarm does not wait.
            DeliveryError::Rejected(_) => attempts = attempts.max(FAILURES_FOR_ALARM),
        }
        let reason = error.reason().to_owned();
        self.health = Health::Failing { attempts, reason, retry_at: now + RETRY.nth(earlier) };
    }

    /// The receiver has taken a message, possibly a test that has bypassed the queues.
    pub(crate) fn has_answered(&mut self) {
        self.health = Health::Working;
    }

    /// The server has closed an idle connection. The pause paces a server that closes each one.
    pub(crate) fn disconnected(&mut self, now: Instant) {
        self.check_at = now + RETRY.first;
    }

    /// The receiver has new settings, which are tried at once.
    pub(crate) fn redirected(&mut self, now: Instant) {
        // The new destination gets the open alarms from `introduce`, and may not need their repetition.
        self.open.clear();
        self.check_at = now;
        if let Health::Failing { retry_at, .. } = &mut self.health {
            *retry_at = now;
        }
    }

    /// The reason for the receiver's alarm, if it has one.
    pub(crate) fn problem(&self) -> Option<&str> {
        match &self.health {
            Health::Failing { attempts, reason, .. } if *attempts >= FAILURES_FOR_ALARM => {
                Some(reason)
            }
            Health::Failing { .. } | Health::Untried | Health::Working => None,
        }
    }

    pub(crate) fn is_working(&self) -> bool {
        matches!(self.health, Health::Working)
    }

    pub(crate) fn queued(&self) -> usize {
        self.sending + self.queues.iter().map(VecDeque::len).sum::<usize>()
    }

    pub(crate) fn totals(&self) -> Totals {
        self.totals
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::samples::{alarm, refusal, trunk_down};

    const PLAIN: Pace = Pace { batch_max: 2, has_checks: false };
    const CHECKED: Pace = Pace { has_checks: true, ..PLAIN };

    fn down() -> Result<(), DeliveryError> {
        Err(DeliveryError::Unavailable("refused".to_owned()))
    }

    /// An outbox on virtual time.
    struct Run {
        outbox: Outbox,
        now: Instant,
        pace: Pace,
    }

    impl Run {
        fn new(pace: Pace) -> Run {
            let now = Instant::now();
            Run { outbox: Outbox::new("noc", now), now, pace }
        }

        fn push(&mut self, message: Message) {
            self.outbox.push(Arc::new(message));
        }

        /// Carries out the next step with this result, and describes the step.
        fn step(&mut self, result: Result<(), DeliveryError>) -> String {
            match self.outbox.next(self.now, 0, self.pace) {
                Step::Send(batch) => {
                    let subjects: Vec<_> =
                        batch.messages.iter().map(|it| it.subject.clone()).collect();
                    let line = format!("{} {}", batch.messages[0].kind, subjects.join(","));
                    self.outbox.sent(self.now, batch, result);
                    line
                }
                Step::Check(open) => {
                    self.outbox.checked(self.now, result);
                    format!("check {}", open.len())
                }
                Step::Wait(Some(until)) => {
                    let pause = until - std::mem::replace(&mut self.now, until);
                    format!("wait {}", pause.as_secs())
                }
                Step::Wait(None) => "idle".to_owned(),
            }
        }

        fn steps<const N: usize>(&mut self, result: &Result<(), DeliveryError>) -> [String; N] {
            std::array::from_fn(|_| self.step(result.clone()))
        }
    }

    #[test]
    fn alarms_overtake_events_and_each_queue_keeps_its_order() {
        let mut run = Run::new(PLAIN);
        ["a", "b", "c"].into_iter().for_each(|from| run.push(refusal(from)));
        assert_eq!(run.step(down()), "request.refused a,b");
        run.push(alarm("t", None));
        let expected =
            ["wait 1", "alarm.raised trunk t", "request.refused a,b", "request.refused c", "idle"];
        assert_eq!(run.steps(&Ok(())), expected);
        assert_eq!(run.outbox.totals(), Totals { sent: 4, missed: 0, failures: 1 });
    }

    #[test]
    fn the_third_failure_is_a_problem_and_the_pauses_grow_to_half_a_minute() {
        let mut run = Run::new(PLAIN);
        run.push(refusal("a"));
        for (attempt, pause) in (1..).zip([1, 2, 4, 8, 16, 30, 30]) {
            assert_eq!(run.steps(&down()), ["request.refused a", &format!("wait {pause}")]);
            assert_eq!(run.outbox.problem(), (attempt >= 3).then_some("refused"));
        }
        run.step(Ok(()));
        assert_eq!((run.outbox.problem(), run.outbox.queued()), (None, 0));
    }

    #[test]
    fn a_flood_of_events_drops_the_oldest_ones_and_no_alarm_and_is_reported_once() {
        let mut run = Run::new(PLAIN);
        run.push(alarm("t", None));
        run.step(down());
        (0..QUEUED_MAX + 7).for_each(|number| run.push(refusal(&number.to_string())));
        assert_eq!(run.outbox.queued(), QUEUED_MAX + 1);
        assert_eq!(run.steps(&Ok(())), ["wait 1", "alarm.raised trunk t"]);
        let Step::Send(report) = run.outbox.next(run.now, 0, PLAIN) else { panic!("no report") };
        assert_eq!(report.messages[0].details, [("missed", "7".to_owned())]);
        run.outbox.sent(run.now, report, Ok(()));
        run.push(refusal("more"));
        assert_eq!(run.step(Ok(())), "request.refused 8,9");
        run.now += REPORT_MISSED_EVERY;
        assert_eq!(run.step(Ok(())), "missed noc");
        assert_eq!(run.outbox.totals().missed, 8);
    }

    #[test]
    fn rejected_messages_do_not_block_later_ones() {
        let mut run = Run::new(PLAIN);
        ["a", "b", "c"].into_iter().for_each(|from| run.push(refusal(from)));
        run.step(Err(DeliveryError::Rejected("HTTP 400".to_owned())));
        assert_eq!(run.outbox.problem(), Some("HTTP 400"));
        assert_eq!(run.steps(&Ok(())), ["wait 1", "request.refused c", "missed noc", "idle"]);
    }

    #[test]
    fn a_rejected_report_of_missed_messages_causes_no_further_report() {
        let mut run = Run::new(PLAIN);
        run.outbox.add_missed(7);
        assert_eq!(run.step(Err(DeliveryError::Rejected("HTTP 400".to_owned()))), "missed noc");
        run.push(refusal("a"));
        assert_eq!(run.steps(&Ok(())), ["wait 1", "request.refused a", "idle"]);
        assert_eq!((run.outbox.problem(), run.outbox.totals().missed), (None, 7));
    }

    #[test]
    fn a_new_destination_gets_an_open_alarm_only_once() {
        let mut run = Run::new(CHECKED);
        run.outbox.set_open(vec![trunk_down("t", None)]);
        run.outbox.redirected(run.now);
        assert_eq!(run.step(Ok(())), "check 0");
        run.outbox.introduce(&[trunk_down("t", None)]);
        assert_eq!(run.steps(&Ok(())), ["alarm.raised trunk t", "wait 60"]);
    }

    #[test]
    fn open_alarms_are_repeated_each_minute_and_after_a_failure() {
        let mut run = Run::new(CHECKED);
        run.outbox.set_open(vec![trunk_down("t", None)]);
        assert_eq!(run.steps(&Ok(())), ["check 1", "wait 60", "check 1"]);
        ["a", "b", "c"].into_iter().for_each(|from| run.push(refusal(from)));
        assert_eq!(run.steps(&down()), ["request.refused a,b", "wait 1"]);
        let expected = ["request.refused a,b", "check 1", "request.refused c", "wait 60"];
        assert_eq!(run.steps(&Ok(())), expected);
    }

    #[test]
    fn a_receiver_without_messages_is_checked_until_it_answers() {
        let mut run = Run::new(CHECKED);
        assert_eq!(run.steps(&down()), ["check 0", "wait 1", "check 0", "wait 2", "check 0"]);
        assert_eq!(run.outbox.problem(), Some("refused"));
        run.outbox.redirected(run.now);
        assert_eq!(run.step(Ok(())), "check 0");
        assert!(run.outbox.is_working());
    }

    #[test]
    fn an_alarm_that_waits_is_not_introduced_again() {
        let mut run = Run::new(PLAIN);
        run.push(alarm("a", None));
        run.outbox.introduce(&[trunk_down("a", None), trunk_down("b", None)]);
        assert_eq!(run.steps(&Ok(())), ["alarm.raised trunk a,trunk b", "idle"]);
    }
}
