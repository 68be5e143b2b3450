//! The order of targets: those of the plan one after the other, then redirections, and at last the
//! refusal. `attempt.rs` tries a single target.

use smallvec::SmallVec;

use super::failure::keep_best;
use crate::call::{Attempt, CallKey, Facts, Failure, FinalRefusal, Search, Setup, Stage, Trying};
use crate::contract::AttemptCause;
use crate::env::{Cx, NO_ATTEMPT, PendingAdmission};
use crate::message::ims;
use crate::net::NextHop;
use crate::parts::Dialer;
use crate::routing::{Claims, TrunkConfig};

/// The result of looking for the next redirection.
pub(crate) enum Next {
    Taken,
    /// The call waits for the script, an application, or capacity in a limit.
    Waits,
    /// No redirection is left.
    None,
}

/// The next step after the script has seen the failure of a target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The call goes on as usual.
    Usual,
    /// It goes on to targets that the script has chosen.
    Routed,
    /// They have another number, which has to pass the limits like the contact of a redirection.
    Diverted,
    /// It ends with this response. An empty reason stands for the usual phrase.
    Ends { status: u16, reason: Box<str> },
    /// The script looks something up.
    Waits,
}

impl Dialer<'_> {
    /// Starts with the next target of the plan, and with those that ring together with it. Without one,
    /// goes to a redirection's contact or gives the caller the best failure so far.
    pub(crate) fn try_next(&mut self, cx: &mut Cx<'_>) {
        let mut trying = Box::<Trying>::default();
        let mut begun: SmallVec<(u16, Option<NextHop>), 1> = SmallVec::new();
        loop {
            let search = &mut self.setup.search;
            search.skip_rung_targets();
            let is_last = search.has_used_all_attempts(cx);
            let is_over =
                begun.is_empty() && (is_last || search.next_hop >= search.plan.targets.len());
            if is_over {
                search.claims = Claims::default();
            }
            if is_over && search.fall_back(cx, self.account.facts) {
                return self.try_redirection(cx);
            }
            match (begun.is_empty(), search.plan.targets.get(search.next_hop)) {
                (true, _) if is_last => return self.give_up(cx),
                (true, None) => return self.try_redirection(cx),
                (true, Some(_)) => {
                    if search.waits_for_targets(cx, self.account.key) {
                        return;
                    }
                }
                (false, Some(hop)) if hop.together && !is_last => {}
                (false, _) => break,
            }
            begun.extend(search.begin_target(cx, &mut trying, self.account.facts));
        }
        self.setup.search.claims = Claims::default();
        self.setup.stage = Stage::Trying(trying);
        // All attempts exist before the first is started, so that only the last failure moves on.
        for (number, next_hop) in begun {
            match next_hop {
                None => self.locate(cx, number),
                Some(next_hop) => self.resolve(cx, number, next_hop),
            }
        }
    }

    /// The pause before the call to a transfer target is over.
    pub(crate) fn pause_timer(&mut self, cx: &mut Cx<'_>) {
        self.setup.stage = Stage::Routing;
        self.try_next(cx);
    }

    /// Once nothing rings any more, tries the user's next devices or the next target, or gives the
    /// caller the failure.
    pub(super) fn go_on(&mut self, cx: &mut Cx<'_>) {
        let Some(trying) = self.setup.trying() else { return cx.bug(NO_ATTEMPT) };
        if !trying.attempts.is_empty() {
            return;
        }
        if !trying.contacts.is_empty() {
            return self.next_contacts(cx);
        }
        let trunk = self.setup.current_hop().map(|hop| hop.trunk.name().clone());
        let Some(tried) = self.setup.take_trying() else { return };
        let search = &mut self.setup.search;
        search.forward_unreached(cx, &self.account, &tried);
        let verdict = match trunk {
            Some(trunk) => search.on_failure(cx, &mut self.account, &trunk, tried.over),
            None => Verdict::Usual,
        };
        let over = tried.over;
        // The next target may need the permit of this one, under the limit of a trunk or group.
        drop(tried);
        self.after_failure(cx, over, verdict);
    }

    /// Goes on after a target has failed, as the script wants it.
    pub(super) fn after_failure(&mut self, cx: &mut Cx<'_>, over: bool, verdict: Verdict) {
        // The script's further targets follow only a failure after which those of a route would.
        if verdict == Verdict::Usual && !over && !self.setup.search.redirections.is_diverting() {
            self.setup.search.redirections.drop_reroutes();
        }
        match verdict {
            Verdict::Usual if over => self.try_next(cx),
            Verdict::Routed => self.try_next(cx),
            Verdict::Diverted => self.try_redirection(cx),
            Verdict::Ends { status, reason } => {
                self.setup.refuse(FinalRefusal::own(status, reason.into_string().into()));
            }
            Verdict::Waits => {}
            // The next contact of a redirection is tried whatever the last one answered
            // (RFC 3261 §8.1.3.4).
            Verdict::Usual if self.setup.search.redirections.lead_on() => self.try_redirection(cx),
            Verdict::Usual => self.give_up(cx),
        }
    }

    /// Tries the next contact of a redirection, or gives the caller the best failure so far.
    pub fn try_redirection(&mut self, cx: &mut Cx<'_>) {
        let source = self.setup.flow.remote.ip();
        match self.setup.search.take_redirection(cx, &mut self.account, source) {
            Next::Taken => self.try_next(cx),
            Next::Waits => {}
            Next::None => self.give_up(cx),
        }
    }

    pub(super) fn give_up(&mut self, cx: &mut Cx<'_>) {
        if !self.setup.search.steerings.frames.is_empty() {
            return self.end_round(cx, false);
        }
        let refusal = self.setup.search.best_refusal(cx, &self.account.a.trunk.config);
        self.setup.refuse(refusal);
    }
}

impl Setup {
    pub(super) fn refuse(&mut self, refusal: FinalRefusal) {
        self.stage = Stage::Refused(Box::new(refusal));
    }
}

impl Search {
    /// Claims capacity for the next target and for those that ring together with it. Returns whether
    /// the call waits for some of it.
    fn waits_for_targets(&mut self, cx: &mut Cx<'_>, call: CallKey) -> bool {
        let left = self.plan.targets.iter().enumerate().skip(self.next_hop);
        for hop in left.take_while(|(at, hop)| *at == self.next_hop || hop.together) {
            while let Some(request) =
                cx.env.routing.claim_hop(cx.now, &self.plan, hop, &mut self.claims)
            {
                if cx.may_wait_for_capacity() {
                    cx.wait_for_capacity(request, PendingAdmission::Target(call));
                    return true;
                }
            }
        }
        false
    }

    /// Adds an attempt for the next target of the plan. Returns its number and its next hop; the
    /// hop is `None` for a registered user. Returns `None` if the target was skipped.
    fn begin_target(
        &mut self,
        cx: &mut Cx<'_>,
        trying: &mut Trying,
        facts: &mut Facts,
    ) -> Option<(u16, Option<NextHop>)> {
        let index = self.next_hop;
        let hop = self.plan.targets.get(index)?;
        self.next_hop += 1;
        self.targets += 1;
        let sips = self.invite.wants_tls();
        // A registered user is reached at its contacts.
        let next_hop = (!hop.trunk.config.users).then(|| ims::next_hop(hop, sips));
        let admitted = if matches!(next_hop, Some(NextHop::Unusable)) {
            self.insecure = true;
            Err((480, AttemptCause::Insecure))
        } else {
            let admitted = cx.env.routing.admit_hop(cx.now, &self.plan, hop, &mut self.claims);
            // Routing cannot see that other nodes fill a target, so a full one costs no attempt.
            self.targets -= usize::from(admitted.is_err());
            admitted.map_err(|reject| (reject.status, AttemptCause::full(reject.about.limit)))
        };
        let permit = match admitted {
            Ok(permit) => permit,
            Err((status, cause)) => {
                self.claims.drop_target(index);
                keep_best(&mut self.failure, Failure::own(status, cause.clone()));
                facts.target_skipped(hop.trunk.name().clone(), status, cause);
                return None;
            }
        };
        if self.attempts > 0 && !hop.together {
            cx.env.stats.failovers += 1;
        }
        facts.number_called(&hop.numbers.ruri);
        trying.hop = index;
        trying.permits.push((index, permit));
        Some((self.add_attempt(trying, Attempt { hop: index, ..Attempt::default() }), next_hop))
    }

    /// Numbers an attempt and adds it to those that are running.
    pub(super) fn add_attempt(&mut self, trying: &mut Trying, attempt: Attempt) -> u16 {
        self.attempts += 1;
        trying.attempts.push(Box::new(Attempt { number: self.attempts, ..attempt }));
        self.attempts
    }

    /// The refusal for a caller of the trunk `to` when no target is left.
    fn best_refusal(&mut self, cx: &Cx<'_>, to: &TrunkConfig) -> FinalRefusal {
        let failure = self.failure.get_or_insert_with(|| Failure::own(480, AttemptCause::Offline));
        FinalRefusal {
            status: failure.relayed_status(to),
            // We never pass on the target's own reason phrase, which may reveal its network.
            reason: failure.reason.into(),
            by: failure.ended_by(),
            retry_after_s: failure.retry.then_some(cx.env.config.calls.retry_after_s),
            message: failure.message.take(),
        }
    }
}
