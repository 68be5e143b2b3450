//! The end of attempts, of their early dialogs, and of a set-up without an answer for the caller.

use bytes::Bytes;

use super::{failure, redirect};
use crate::call::{Attempt, Ending, Facts, Fork, Leg, Phase, Setup, Signing, Stage, Trying};
use crate::contract::PickupStep;
use crate::env::Cx;
use crate::message::hide::{self, Crossing};
use crate::message::{charging_vector, secure};
use crate::sip::{HeaderName, Lines, Message};

impl Fork {
    /// Marks the early dialog as over. Leg A may not know that yet.
    pub(super) fn end(&self, cx: &mut Cx<'_>) {
        cx.env.dialogs.fork_ended(&self.a_tag);
    }
}

impl Attempt {
    /// Removes the attempt's timer and dialogs from the shard's tables.
    pub(crate) fn forget(&mut self, cx: &mut Cx<'_>) {
        cx.disarm(&mut self.timer);
        if let Signing::Pending(request) = &self.signing {
            cx.cancel(request.client, Lines::default());
            self.signing = Signing::Unasked;
        }
        self.forks.iter().for_each(|fork| fork.end(cx));
        if let Some(leg) = &self.leg {
            cx.env.dialogs.ended(&leg.dialog.local_tag);
        }
    }
}

impl Trying {
    /// Cancels all attempts, each with the headers that `why` returns for its leg.
    pub(crate) fn cancel(
        &mut self,
        cx: &mut Cx<'_>,
        facts: &mut Facts,
        why: impl Fn(&Cx<'_>, &Leg) -> Lines,
    ) {
        self.contacts.clear();
        for mut attempt in std::mem::take(&mut self.attempts) {
            attempt.forget(cx);
            let Some(leg) = &attempt.leg else { continue };
            facts.target_cancelled(leg);
            let lines = why(cx, leg);
            cx.cancel(attempt.client, lines);
        }
    }

    /// Ends one early dialog. Returns its attempt.
    pub(super) fn end_fork(&mut self, cx: &mut Cx<'_>, fork: u8) -> Option<&Attempt> {
        self.attempts.iter_mut().find_map(|attempt| {
            let at = attempt.forks.iter().position(|f| f.number == fork)?;
            attempt.forks.remove(at).end(cx);
            Some(&**attempt)
        })
    }
}

impl Setup {
    /// The caller has ended one of several early dialogs (RFC 3261 §15). The others ring on.
    pub(crate) fn leave_fork(&mut self, cx: &mut Cx<'_>, fork: u8) {
        self.a_tag_spent |= self.fork(fork).is_some_and(|fork| fork.a_tag == self.a_tag);
        if let Some(trying) = self.trying_mut() {
            trying.end_fork(cx, fork);
        }
    }

    /// The final failure as the caller on leg `a` receives it.
    pub(crate) fn failure_text(
        &self,
        cx: &Cx<'_>,
        (a, facts): (&Leg, &Facts),
        (status, reason): (u16, &str),
        message: Option<&Message>,
        retry_after_s: Option<u32>,
    ) -> Bytes {
        let tag = &a.dialog.local_tag;
        let mut out = cx.response(&self.received, &self.flow, status, reason, Some(tag));
        if let Some(seconds) = retry_after_s {
            out.header(HeaderName::RetryAfter, seconds);
        }
        if self.search.insecure && status == 480 && message.is_none() {
            secure::warn(cx, &self.flow, &mut out);
        }
        if let (Some(message), Some(listener)) = (message, cx.listener(&a.hop)) {
            // The trunk of the best failure, not the last one tried, decides which headers may cross.
            let from = self.search.failure.as_ref().and_then(|failure| failure.trunk.as_ref());
            let from = from.unwrap_or(&a.trunk);
            let crossing = Crossing::new(&from.config, &a.trunk.config, &listener.advertise_host);
            let is_apart = self.search.plan.targets.iter().any(|hop| hop.numbers.is_apart);
            let crossing = Crossing { is_apart, ..crossing };
            hide::cross_but(&mut out, message, &crossing, failure::held_back(message));
            let domain = self.search.redirections.passed.as_deref();
            redirect::contacts(
                cx,
                &mut out,
                (status, message),
                listener,
                (from, domain),
                &crossing,
            );
        }
        for contact in self.search.steerings.contacts.iter().filter(|_| status < 400) {
            let q =
                if contact.q < 1_000 { format!(";q=0.{:03}", contact.q) } else { String::new() };
            out.header(HeaderName::Contact, &*format!("<{}>{q}", contact.uri));
        }
        charging_vector::write_response(&mut out, a, facts.billing());
        out.finish()
    }
}

impl Phase {
    /// Changes a call without a final response to the ending phase. Returns the state of the set-up,
    /// whose attempts and announcement the caller has yet to end.
    pub(crate) fn end_setup(&mut self, cx: &mut Cx<'_>) -> Option<Box<Setup>> {
        let Phase::Setup(setup) = self else { return None };
        cx.env.dialogs.ended(&setup.a_tag);
        let mut b = None;
        match setup.stage.take() {
            Stage::Routing | Stage::Refused(_) => {}
            Stage::Paused(timer) => cx.disarm(&mut Some(timer)),
            Stage::Answered(committing) => {
                if let Some(store) = committing.store() {
                    cx.env.waiters.write_ended(store);
                }
                if let Some(picker) = &committing.answered.picker {
                    cx.send_pickup(picker.shard, picker.id, PickupStep::Refusal(PickupStep::GONE));
                }
                b = Some(committing.b);
            }
            stage @ (Stage::Trying(_) | Stage::Announcing(_)) => setup.stage = stage,
        }
        let ending = Phase::Ending(Box::new(Ending { b, ..Ending::default() }));
        let Phase::Setup(setup) = std::mem::replace(self, ending) else { return None };
        Some(setup)
    }
}
