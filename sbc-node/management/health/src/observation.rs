//! Reduces a call to what it shows about its trunks.
//!
//! A call counts when it is answered or has failed, not when it ends. Otherwise the failures of a
//! morning would be counted minutes before its good calls.

use std::sync::Arc;

use sbc_contract::routing::RejectCause;
use sbc_contract::{AttemptCause, Cdr, CdrAttempt, EndCause, EndedBy, LegAudio};
use tokio::sync::mpsc;

/// Observations that may wait for the next judgement. Further ones are dropped: those that fit are
/// a large enough sample.
const QUEUED_MAX: usize = 100_000;
/// A caller who gives up later than this without any ringing has waited for the trunk in vain.
const PATIENCE_MS: u64 = 4_000;

/// The result of a call at one trunk. The texts are reasons for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrunkOutcome {
    Answered,
    /// The callee was busy, declined or did not answer, or the caller gave up while it rang.
    Missed,
    /// The call went on: the node took it from the trunk, or the trunk redirected it.
    Passed,
    /// Normal now and then, but not for every call: an unknown number, or a caller who gave up
    /// before it rang.
    Doubtful(String),
    Failed(String),
    /// It shows nothing about the trunk: policy refused it, or another trunk answered first.
    Irrelevant,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observation {
    CallTo(TrunkOutcome),
    CallFrom(TrunkOutcome),
    /// The audio from the trunk, in a call that has ended.
    Audio(LegAudio),
}

/// An observation with the name of its trunk.
pub type Observed = (Arc<str>, Observation);

/// The shards' end of the queue of observations. It never waits.
#[derive(Clone)]
pub struct Observer(mpsc::Sender<Observed>);

impl Observer {
    pub fn new() -> (Observer, mpsc::Receiver<Observed>) {
        let (sender, receiver) = mpsc::channel(QUEUED_MAX);
        (Observer(sender), receiver)
    }

    /// The trunk `to` has answered a call, after or beside the attempts at `others`.
    pub fn connected(&self, from: Option<&Arc<str>>, to: &Arc<str>, others: &[CdrAttempt]) {
        if let Some(from) = from {
            self.send(from, Observation::CallFrom(TrunkOutcome::Passed));
        }
        self.attempts(others, None);
        self.send(to, Observation::CallTo(TrunkOutcome::Answered));
    }

    pub fn ended(&self, cdr: &Cdr) {
        if cdr.answered_ms.is_none() {
            // The caller of a transfer, or of an offer to an agent, has been counted before.
            if cdr.billing.transfer_of.is_none() {
                self.send(&cdr.a.trunk, Observation::CallFrom(admission(cdr)));
            }
            return self.attempts(&cdr.attempts, Some(cdr));
        }
        for (leg, audio) in cdr.audio() {
            self.send(&leg.trunk, Observation::Audio(audio));
        }
    }

    /// A trunk counts a call once, however many of its peers were tried: the last one decides.
    fn attempts(&self, attempts: &[CdrAttempt], unanswered: Option<&Cdr>) {
        for (index, attempt) in attempts.iter().enumerate() {
            let is_last = attempts.iter().skip(index + 1).all(|later| later.trunk != attempt.trunk);
            if is_last && unanswered.is_none_or(|cdr| cdr.counts(attempt)) {
                self.send(&attempt.trunk, Observation::CallTo(trunk_outcome(attempt, unanswered)));
            }
        }
    }

    /// The call of a stranger has no trunk.
    fn send(&self, trunk: &Arc<str>, observation: Observation) {
        if !trunk.is_empty() {
            _ = self.0.try_send((Arc::clone(trunk), observation));
        }
    }
}

/// The node's own part in an unanswered call. A failure at a target counts for that target alone,
/// so that one broken carrier does not raise an alarm for each of its callers.
fn admission(cdr: &Cdr) -> TrunkOutcome {
    // The refusal of a forwarding or a transfer says nothing about the caller's trunk.
    let is_new = cdr.attempts.is_empty() && cdr.billing.transfer_of.is_none();
    if let Some(refused) = cdr.refused.as_ref().filter(|_| is_new) {
        return match refused.cause {
            RejectCause::NoRoute => TrunkOutcome::Doubtful(cdr.hangup()),
            RejectCause::NoTrunk
            | RejectCause::MaxCalls
            | RejectCause::MaxCps
            | RejectCause::NoUserDirectory
            | RejectCause::Overload => TrunkOutcome::Failed(cdr.hangup()),
            RejectCause::UnknownSource
            | RejectCause::TrunkDisabled
            | RejectCause::Blocked
            | RejectCause::BlockedCaller
            | RejectCause::WrongPassword
            | RejectCause::Access
            | RejectCause::RateLimit
            | RejectCause::Fraud
            | RejectCause::Script
            | RejectCause::Identity
            | RejectCause::Screening => TrunkOutcome::Irrelevant,
        };
    }
    let is_own_fault = matches!(
        cdr.ended_by,
        EndedBy::Sbc(EndCause::Media | EndCause::NotRecorded | EndCause::InternalError)
    );
    match cdr.attempts.last() {
        Some(last) if last.has_met_full_queue() => TrunkOutcome::Passed,
        Some(last) if matches!(last.cause, Some(AttemptCause::Full(_))) => {
            TrunkOutcome::Failed(reason(last))
        }
        Some(_) => TrunkOutcome::Passed,
        None if is_own_fault => TrunkOutcome::Failed(cdr.hangup()),
        None if cdr.ended_by == EndedBy::Sbc(EndCause::Redirected) => TrunkOutcome::Passed,
        None => TrunkOutcome::Irrelevant,
    }
}

/// The outcome of an attempt that did not answer. `unanswered` is its call, unless another one did.
fn trunk_outcome(attempt: &CdrAttempt, unanswered: Option<&Cdr>) -> TrunkOutcome {
    let has_rung = unanswered.is_some_and(|cdr| cdr.ringing_ms.is_some());
    let waited_ms = unanswered.map_or(0, |cdr| cdr.ended_ms.saturating_sub(cdr.started_ms));
    let Some(cause) = &attempt.cause else {
        return match attempt.status {
            200..=399 => TrunkOutcome::Passed,
            480 | 486 | 487 | 600 | 603 | 607 | 608 => TrunkOutcome::Missed,
            408 if has_rung => TrunkOutcome::Missed,
            404 | 410 | 484 | 485 | 604 => TrunkOutcome::Doubtful(reason(attempt)),
            // The challenge has gone to the caller, who tries again.
            401 | 407 if unanswered.is_some_and(|cdr| cdr.status == attempt.status) => {
                TrunkOutcome::Irrelevant
            }
            _ => TrunkOutcome::Failed(reason(attempt)),
        };
    };
    match cause {
        AttemptCause::NoAnswer
        | AttemptCause::DoNotDisturb
        | AttemptCause::LineBusy
        | AttemptCause::Offline => TrunkOutcome::Missed,
        AttemptCause::Cancelled if has_rung => TrunkOutcome::Missed,
        AttemptCause::Cancelled if waited_ms >= PATIENCE_MS => {
            TrunkOutcome::Doubtful("the caller gave up before it rang".to_owned())
        }
        AttemptCause::Cancelled | AttemptCause::Full(_) | AttemptCause::Forwarded => {
            TrunkOutcome::Irrelevant
        }
        AttemptCause::Unresolved(_)
        | AttemptCause::Unreachable
        | AttemptCause::Tls(_)
        | AttemptCause::Password(_)
        | AttemptCause::Silent
        | AttemptCause::NoProgress
        | AttemptCause::Closed
        | AttemptCause::Insecure
        | AttemptCause::Codec(_)
        | AttemptCause::Media
        | AttemptCause::NotRecorded(_) => TrunkOutcome::Failed(reason(attempt)),
    }
}

fn reason(attempt: &CdrAttempt) -> String {
    let failure = attempt.failure().unwrap_or_default();
    match &attempt.said {
        Some(said) => format!("{failure} ({said})"),
        None => failure,
    }
}

#[cfg(test)]
mod tests {
    use sbc_contract::call_id::CallId;
    use sbc_contract::{CdrLeg, Refused};

    use super::Observation::{CallFrom, CallTo};
    use super::*;

    fn leg(trunk: &str) -> CdrLeg {
        CdrLeg { trunk: trunk.into(), ..CdrLeg::default() }
    }

    /// An unanswered call from `pbx`.
    fn call(attempts: &[(&str, u16, Option<AttemptCause>)]) -> Cdr {
        let attempts = attempts.iter().cloned().map(|(trunk, status, cause)| CdrAttempt {
            trunk: trunk.into(),
            peer: None,
            status,
            cause,
            said: None,
            member: None,
        });
        Cdr {
            ended_ms: 10,
            a: leg("pbx"),
            attempts: attempts.collect(),
            status: 500,
            ..Cdr::new(CallId(1), 0, EndedBy::Callee)
        }
    }

    fn observed(report: impl FnOnce(&Observer)) -> Vec<Observed> {
        let (observer, mut queue) = Observer::new();
        report(&observer);
        std::iter::from_fn(|| queue.try_recv().ok()).collect()
    }

    #[test]
    fn a_call_that_fails_over_counts_once_at_each_trunk_when_it_is_answered() {
        let silent = Some(AttemptCause::Silent);
        let mut cdr = call(&[("alpha", 503, None), ("alpha", 408, silent)]);
        cdr.answered_ms = Some(5);
        let expected = [
            ("pbx".into(), CallFrom(TrunkOutcome::Passed)),
            ("alpha".into(), CallTo(TrunkOutcome::Failed("the peer did not answer".into()))),
            ("beta".into(), CallTo(TrunkOutcome::Answered)),
        ];
        assert_eq!(
            observed(|observer| observer.connected(
                Some(&cdr.a.trunk),
                &"beta".into(),
                &cdr.attempts
            )),
            expected
        );
        assert_eq!(observed(|observer| observer.ended(&cdr)), []);
    }

    #[test]
    fn callees_who_are_busy_absent_or_slow_are_not_failures() {
        let statuses = [480, 486, 600, 603].map(|status| (status, None));
        let causes = [AttemptCause::NoAnswer, AttemptCause::Offline, AttemptCause::Cancelled];
        let rang = causes.map(|cause| (487, Some(cause))).into_iter().chain([(408, None)]);
        for (status, cause) in rang.chain(statuses) {
            let cdr = Cdr { ringing_ms: Some(1), ..call(&[("alpha", status, cause)]) };
            assert_eq!(
                trunk_outcome(&cdr.attempts[0], Some(&cdr)),
                TrunkOutcome::Missed,
                "{cdr:?}"
            );
            assert_eq!(admission(&cdr), TrunkOutcome::Passed);
        }
    }

    #[test]
    fn absent_agents_and_full_queues_show_nothing_about_trunks_but_a_broken_carrier_does() {
        use sbc_contract::{QueueEntry, QueueOutcome};

        let offer = |attempt| {
            let mut cdr = call(&[attempt]);
            let entry = QueueEntry::new("6@x".into(), QueueOutcome::Offer);
            cdr.billing.queue = Some(Box::new(entry));
            cdr.billing.transfer_of = Some(CallId(2));
            observed(|observer| observer.ended(&cdr))
        };
        assert_eq!(offer(("phones", 480, Some(AttemptCause::Offline))), []);
        assert_eq!(offer(("alpha", 480, None)), []);
        assert!(matches!(&*offer(("alpha", 503, None)), [(_, CallTo(TrunkOutcome::Failed(_)))]));
        let full = call(&[("phones", 486, Some(AttemptCause::Full(None)))]);
        let expected = [("pbx".into(), CallFrom(TrunkOutcome::Passed))];
        assert_eq!(observed(|observer| observer.ended(&full)), expected);
    }

    #[test]
    fn a_caller_who_gives_up_before_it_rings_never_speaks_for_the_trunk() {
        let mut cdr = call(&[("alpha", 487, Some(AttemptCause::Cancelled))]);
        assert_eq!(trunk_outcome(&cdr.attempts[0], Some(&cdr)), TrunkOutcome::Irrelevant);
        cdr.ended_ms = PATIENCE_MS;
        assert!(matches!(trunk_outcome(&cdr.attempts[0], Some(&cdr)), TrunkOutcome::Doubtful(_)));
    }

    #[test]
    fn scanners_and_refusals_by_policy_are_not_failures_but_a_limit_is() {
        let refused = |trunk, cause| Cdr {
            a: leg(trunk),
            ended_by: EndedBy::Sbc(EndCause::Refused),
            refused: Some(Refused { cause, about: Box::default() }),
            ..call(&[])
        };
        let stranger = refused("", RejectCause::UnknownSource);
        assert_eq!(observed(|observer| observer.ended(&stranger)), []);
        for cause in [RejectCause::WrongPassword, RejectCause::Blocked, RejectCause::RateLimit] {
            assert_eq!(admission(&refused("pbx", cause)), TrunkOutcome::Irrelevant);
        }
        assert!(matches!(
            admission(&refused("pbx", RejectCause::MaxCalls)),
            TrunkOutcome::Failed(_)
        ));
    }
}
