//! Failover by the progress of a target: the time that it has to ring and to answer, and a number that has
//! rung in vain.

use std::time::{Duration, Instant};

use super::script::end_alike;
use crate::call::{Attempt, CallKey, CallTimer, Failure, Search, Setup};
use crate::contract::AttemptCause;
use crate::env::Cx;
use crate::routing::Hop;

/// Some carriers send 180 before they have found a way to the number. A fault of the network within this time
/// shows that no phone has rung.
const FALSE_RINGING_MAX: Duration = Duration::from_secs(3);

impl Setup {
    /// Takes the status of a provisional response. The first one starts timer C, the time that a phone may
    /// ring. If that is a 100, the post-dial timer runs until another one comes.
    pub(super) fn proceeds(&mut self, cx: &mut Cx<'_>, key: CallKey, number: u16, status: u16) {
        let Some(trying) = self.stage.trying_mut() else { return };
        let of_user = if trying.users.len() == 1 { trying.ring } else { None };
        let Some(attempt) = trying.attempt_mut(number) else { return };
        if status == 180 {
            attempt.alerted_at.get_or_insert(cx.now);
        }
        if attempt.proceeding {
            if status > 100 && attempt.progress_until.take().is_some() {
                attempt.arm_ringing(cx, key);
            }
            return;
        }
        attempt.proceeding = true;
        let hop = self.search.plan.targets.get(attempt.hop);
        if let Some(health) = hop.and_then(Hop::health) {
            health.note_problem(None);
        }
        let chosen = hop.and_then(|hop| hop.chosen.as_ref()?.ring);
        let of_trunk = attempt.leg.as_ref().and_then(|leg| leg.trunk.config.ring_timeout);
        let after = self.search.redirections.member_ring.or(chosen).or(of_user).or(of_trunk);
        let after = after.unwrap_or(cx.env.config.calls.ring_timeout);
        let after = self.search.steerings.time_left(cx.now).map_or(after, |left| left.min(after));
        attempt.ring_until.get_or_insert(cx.now + after);
        if status == 100 {
            attempt.await_progress(cx.now, self.search.has_next_target(cx));
        }
        attempt.arm_ringing(cx, key);
    }
}

impl Attempt {
    /// Starts the post-dial timer, unless the ring time ends before it.
    pub(crate) fn await_progress(&mut self, now: Instant, has_next_target: bool) {
        let Some(trunk) = self.leg.as_ref().map(|leg| &leg.trunk.config) else { return };
        // A proxy may answer for an app that it has yet to wake.
        let limit = trunk.failover.no_progress.time(has_next_target && trunk.leads_to_network());
        let Some(limit) = limit else { return };
        let until = self.began.unwrap_or(now) + limit;
        if self.ring_until.is_none_or(|ring_until| until < ring_until) {
            self.progress_until = Some(until);
        }
    }

    /// Sets the timer of an attempt that has had a provisional response.
    pub(crate) fn arm_ringing(&mut self, cx: &mut Cx<'_>, key: CallKey) {
        cx.disarm(&mut self.timer);
        if let Some(until) = self.progress_until.or(self.ring_until) {
            self.timer = Some(cx.arm(until, key, CallTimer::Attempt(self.number)));
        }
    }

    /// Whether the called phone has rung before this failure, so that another carrier would only ring it
    /// again.
    pub(super) fn has_rung_in_vain(&self, now: Instant, hop: &Hop, failure: &Failure) -> bool {
        let trunk = &hop.trunk.config;
        // A script that gives each target its ring time hunts for somebody who answers.
        let hunts = hop.chosen.as_ref().is_some_and(|chosen| chosen.ring.is_some());
        if trunk.failover.after_ringing || hunts || !trunk.leads_to_network() {
            return false;
        }
        match (self.alerted_at, failure.status) {
            (_, 300..=399) => false,
            (Some(at), 500..=599) => now.saturating_duration_since(at) >= FALSE_RINGING_MAX,
            (Some(_), _) => true,
            // Early media may be ringback, or the announcement of a fault.
            (None, 408) => {
                let has_timed_out = matches!(failure.cause, None | Some(AttemptCause::NoAnswer));
                has_timed_out && !self.forks.is_empty()
            }
            (None, _) => false,
        }
    }
}

impl Search {
    pub(crate) fn has_next_target(&self, cx: &Cx<'_>) -> bool {
        let mut further = self.plan.targets.iter().skip(self.next_hop);
        let has_target =
            further.any(|hop| !self.would_ring_again(hop)) || self.redirections.lead_on();
        (has_target && !self.has_used_all_attempts(cx)) || self.plan.fallback.is_some()
    }

    pub(super) fn has_used_all_attempts(&self, cx: &Cx<'_>) -> bool {
        self.targets >= cx.env.config.calls.max_attempts + self.redirections.extra_targets()
    }

    fn would_ring_again(&self, hop: &Hop) -> bool {
        let is_same = |rung: &str| end_alike(&hop.numbers.ruri, rung);
        self.rung.as_deref().is_some_and(is_same) && hop.trunk.config.leads_to_network()
    }

    /// Passes over the next targets that would ring the same phone again.
    pub(super) fn skip_rung_targets(&mut self) {
        while self.plan.targets.get(self.next_hop).is_some_and(|hop| self.would_ring_again(hop)) {
            self.next_hop += 1;
        }
    }
}
