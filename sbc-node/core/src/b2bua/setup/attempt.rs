//! Trying targets one after the other: resolution, our INVITE on leg B, failover.
//!
//! The responses are handled in `progress.rs` and `answered.rs`.

use bytes::Bytes;
use smallvec::{SmallVec, smallvec};

use super::failure::explanation;
use super::failure::{keep_best, problem_of, retry_after};
use super::forward::unreached;
use super::outgoing::{self, outgoing_dialog};
use super::parts::Invite;
use super::progress::end_forks;
use super::redirect::Next;
use crate::b2bua::auth::why_unanswered;
use crate::b2bua::call::{
    Attempt, Call, CallTimer, DialogRef, Failure, FinalRefusal, Leg, Peer, Phase, Scripted,
    SdpState,
};
use crate::b2bua::demand::may_demand_srtp;
use crate::b2bua::early_offer::{offers_early, our_offer};
use crate::b2bua::env::{Cx, NO_ATTEMPT, Purpose, ResolveFor, Sent, TIMER_LEFT};
use crate::b2bua::hooks::Verdict;
use crate::b2bua::passing::{Passing, Refusal, Role};
use crate::b2bua::reason::EndHeaders;
use crate::b2bua::wire::{self, NextHop};
use crate::b2bua::{body, secure};
use crate::contract::{AttemptCause, CdrAttempt, CdrLeg, EndCause, EndedBy, ResolveError};
use crate::media::Side;
use crate::net::{SendError, Target};
use crate::routing::{Hop, MediaSecurity, Numbers, TrunkConfig};
use crate::servers::Server;
use crate::sip::{HeaderName, Lines, MAX_FORWARDS, Message, Method, UriRef};

/// Resolved addresses tried for each target at most.
const MAX_ADDRESSES: usize = 4;

impl Call {
    /// Starts with the next target of the plan, and with those that ring together with it. Without one,
    /// goes to a redirection's contact or gives the caller the best failure so far.
    pub(crate) fn try_next(&mut self, cx: &mut Cx<'_>) {
        let mut begun: SmallVec<[(u16, Option<NextHop>); 1]> = SmallVec::new();
        loop {
            let Phase::Setup(setup) = &mut self.phase else { return };
            let attempts_max = cx.env.config.calls.max_attempts;
            let is_last = setup.targets >= attempts_max + setup.redirections.extra_targets();
            let next = setup.plan.targets.get(setup.next_hop);
            match (begun.is_empty(), next) {
                (true, _) if is_last => return self.give_up(cx),
                (true, None) => return self.try_redirection(cx),
                (true, Some(_)) => {}
                (false, Some(hop)) if hop.together && !is_last => {}
                (false, _) => break,
            }
            begun.extend(self.begin_target(cx));
        }
        // All attempts exist before the first is started, so that only the last failure moves on.
        for (number, next_hop) in begun {
            match next_hop {
                None => self.locate(cx, number),
                Some(NextHop::Address(target)) => self.resolved(cx, number, Ok(vec![target])),
                Some(NextHop::Name(query)) => {
                    cx.resolve(query, ResolveFor::Attempt { call: self.key, attempt: number });
                }
                Some(NextHop::Unusable) => self.attempt_failed(cx, number, 480, None),
            }
        }
    }

    /// Adds an attempt for the next target of the plan. Returns its number and its next hop; the
    /// hop is `None` for a registered user. Returns `None` if the target was skipped.
    fn begin_target(&mut self, cx: &mut Cx<'_>) -> Option<(u16, Option<NextHop>)> {
        let setup = self.setup_mut()?;
        let index = setup.next_hop;
        let hop = setup.plan.targets.get(index)?;
        setup.next_hop += 1;
        setup.targets += 1;
        let sips = secure::wants_tls(&setup.invite);
        // A registered user is reached at its contacts.
        let next_hop = (!hop.trunk.config.users).then(|| secure::next_hop(hop, sips));
        if matches!(next_hop, Some(NextHop::Unusable)) {
            setup.insecure = true;
            self.pass_over(index, Failure::own(480, AttemptCause::Insecure));
            return None;
        }
        let permit = match cx.env.routing.admit_hop(cx.now, &setup.plan, hop) {
            Ok(permit) => permit,
            Err(reject) => {
                self.pass_over(index, Failure::own(reject.status, AttemptCause::Full));
                return None;
            }
        };
        setup.attempts += 1;
        if setup.attempts > 1 && !hop.together {
            cx.env.stats.failovers += 1;
        }
        let number = setup.attempts;
        let called = hop.numbers.ruri.as_str().into();
        let trying = setup.trying.get_or_insert_default();
        trying.hop = index;
        trying.permits.push((index, permit));
        trying.attempts.push(Box::new(Attempt { number, hop: index, ..Attempt::default() }));
        self.facts.billing.number = called;
        Some((number, next_hop))
    }

    /// Records a target that is left out without being tried.
    fn pass_over(&mut self, index: usize, failure: Failure) {
        let Phase::Setup(setup) = &mut self.phase else { return };
        if let Some(hop) = setup.plan.targets.get(index) {
            let trunk = hop.trunk.config.name.clone();
            let status = failure.status;
            let cause = failure.cause.clone();
            let skipped = CdrAttempt { trunk, peer: None, status, cause, said: None };
            self.facts.attempts.push(skipped);
        }
        keep_best(&mut setup.failure, failure);
    }

    /// The addresses of a target are known, or its name does not resolve.
    pub(crate) fn resolved(
        &mut self,
        cx: &mut Cx<'_>,
        number: u16,
        result: Result<Vec<Target>, ResolveError>,
    ) {
        let Some(attempt) = self.attempt_mut(number).filter(|a| a.leg.is_none()) else { return };
        let index = attempt.hop;
        let to_phone = attempt.contact.is_some();
        match result {
            Ok(mut targets) => {
                let Phase::Setup(setup) = &self.phase else { return cx.bug(NO_ATTEMPT) };
                let to_trunk = !to_phone && !targets.is_empty();
                if let Some(hop) = setup.plan.targets.get(index).filter(|_| to_trunk) {
                    cx.env.routing.arrange(cx.now, hop, &mut targets);
                    if targets.is_empty() {
                        let closed = Failure::own(503, AttemptCause::Closed);
                        return self.end_attempt(cx, number, closed);
                    }
                }
                let Some(attempt) = self.attempt_mut(number) else { return cx.bug(NO_ATTEMPT) };
                attempt.addresses = targets.into_iter().take(MAX_ADDRESSES).rev().collect();
                self.next_address(cx, number);
            }
            Err(_) => {
                let cause = AttemptCause::Unresolved(self.host_of(number).into());
                self.end_attempt(cx, number, Failure::own(503, cause));
            }
        }
    }

    /// The host name that was resolved for an attempt.
    fn host_of(&self, number: u16) -> &str {
        let Phase::Setup(setup) = &self.phase else { return "" };
        let Some(trying) = &setup.trying else { return "" };
        let attempt = trying.attempt(number);
        match attempt.and_then(|a| a.contact.as_ref()) {
            Some(contact) => UriRef::parse(&contact.uri).map_or("", |uri| uri.host()),
            None => {
                let hop = attempt.and_then(|attempt| setup.plan.targets.get(attempt.hop));
                hop.map_or("", |hop| &hop.peer().host)
            }
        }
    }

    /// Sends the INVITE to the next address of an attempt, or ends it.
    fn next_address(&mut self, cx: &mut Cx<'_>, number: u16) {
        let Some(attempt) = self.attempt_mut(number) else { return };
        let Some(target) = attempt.addresses.pop() else {
            return self.attempt_failed(cx, number, 503, None);
        };
        let Some(leg) = self.new_b_leg(cx, number, target) else {
            return self.attempt_failed(cx, number, 503, None);
        };
        if let Err(failure) = self.prepare_recording(cx, &leg) {
            return self.end_attempt(cx, number, *failure);
        }
        match self.send_invite(cx, number, leg) {
            Ok(()) => {}
            Err(refusal) => {
                let mut failure = Failure::from(refusal);
                if let (Some(AttemptCause::Codec(why)), Some(codecs)) =
                    (&mut failure.cause, self.codecs_in_conflict(number))
                {
                    *why = codecs.into();
                }
                self.end_attempt(cx, number, failure);
            }
        }
    }

    /// The codecs of the offer and those of the trunk of an attempt, for the CDR. `None` if the trunk
    /// lets all codecs pass.
    fn codecs_in_conflict(&self, number: u16) -> Option<String> {
        let Phase::Setup(setup) = &self.phase else { return None };
        let hop = setup.plan.targets.get(setup.trying.as_ref()?.attempt(number)?.hop)?;
        let policy = Some(&hop.trunk.config.codecs).filter(|policy| !policy.is_open())?;
        let sdp = body::sdp(&setup.invite)?;
        let media = crate::sdp::formats(&sdp);
        let mut offered: Vec<&str> =
            media.iter().flat_map(|m| m.codecs()).map(|c| c.name).collect();
        offered.dedup();
        let mut text = format!("no codec in common: offered {}", offered.join(", "));
        for (word, list) in [("allowed", &policy.allow), ("denied", &policy.deny)] {
            if !list.is_empty() {
                text.push_str(&format!("; {word} {}", list.join(", ")));
            }
        }
        Some(text)
    }

    /// The new dialog of an attempt, with our identifiers and the names that the trunk may see.
    fn new_b_leg(&mut self, cx: &mut Cx<'_>, number: u16, target: Target) -> Option<Leg> {
        let hint = self.hint;
        let Phase::Setup(setup) = &mut self.phase else { return None };
        let attempt = setup.trying.as_ref()?.attempt(number)?;
        let hop = setup.plan.targets.get(attempt.hop)?;
        let target = super::users::expected(target, attempt.contact.as_ref());
        let target = near(cx, &hop.trunk.config, target, self.a.group)?;
        let user = super::users::callee(cx, &setup.invite, &setup.plan, hop);
        let (mut dialog, mut route) =
            outgoing_dialog(cx, hint, &setup.invite, hop, user.as_ref(), target)?;
        let group = match self.a.group {
            0 => cx.listener(&route)?.group,
            group => group,
        };
        let interface = cx.env.config.interfaces.get(usize::from(route.interface.0))?;
        if cx.env.config.calls.anchor_media && !interface.has_media_for(group) {
            // The target's media would reach another node.
            return None;
        }
        if let Some(contact) = &attempt.contact {
            let called = (user.as_ref(), &*hop.numbers.ruri);
            super::users::point(cx, contact, called, &mut dialog, &mut route);
        }
        if let Some(referred) = &setup.referred {
            referred.name_target(&setup.invite, hop, &mut dialog);
        }
        Some(Leg {
            trunk: hop.trunk.clone(),
            user,
            dialog,
            origin: Some(route.target.addr.ip()),
            hop: route,
            peer: Peer::default(),
            timer: None,
            sdp: SdpState { session: cx.sdp_session(), ..SdpState::default() },
            acked: None,
            moved: false,
            group,
            media_security: attempt.media_security,
        })
    }

    /// Writes the offer for the target and sends the INVITE.
    fn send_invite(&mut self, cx: &mut Cx<'_>, number: u16, mut leg: Leg) -> Result<(), Refusal> {
        let Phase::Setup(setup) = &mut self.phase else { return Ok(()) };
        let ours = offers_early(cx, &leg)
            .then(|| our_offer([&self.a.trunk.config.codecs, &leg.trunk.config.codecs]).into());
        let offer = match body::sdp(&setup.invite) {
            Some(sdp) => Some((Role::Offer, sdp)),
            None => ours.map(|sdp: Bytes| (Role::OurOffer, sdp)),
        };
        let offer = match offer {
            None => None,
            Some((role, sdp)) => {
                let writer = &mut self.a;
                let reader = &mut leg;
                let passing = Passing { from: Side::A, role, sdp: &sdp, writer, reader };
                Some(self.media.pass(cx, passing)?)
            }
        };
        self.launch_invite(cx, number, leg, offer, None);
        Ok(())
    }

    /// Sends the INVITE of an attempt with an offer that is already written. Also used to repeat it
    /// after a 401, 407 or 422: same dialog, next CSeq.
    pub(crate) fn launch_invite(
        &mut self,
        cx: &mut Cx<'_>,
        number: u16,
        mut leg: Leg,
        offer: Option<Bytes>,
        authorization: Option<(HeaderName, String)>,
    ) {
        let Phase::Setup(setup) = &mut self.phase else { return cx.bug(NO_ATTEMPT) };
        let invite = setup.invite.clone();
        let attempts = setup.trying.iter_mut().flat_map(|trying| &mut trying.attempts);
        let attempt = attempts.into_iter().find(|attempt| attempt.number == number);
        let Some(attempt) = attempt else { return cx.bug(NO_ATTEMPT) };
        let Some(hop) = setup.plan.targets.get(attempt.hop) else { return cx.bug(NO_ATTEMPT) };
        // The script sees the repeated INVITE as it saw the first one.
        if let Some(scripted) = attempt.scripted.take() {
            scripted.undo(&mut leg.dialog);
        }
        let seq = leg.dialog.next_seq();
        let forwards = invite.max_forwards().ok().flatten().unwrap_or(MAX_FORWARDS);
        let forwards = forwards.saturating_sub(1);
        let begun = wire::begin_request(
            cx,
            self.hint,
            &leg.dialog,
            &leg.hop,
            &Method::Invite,
            seq,
            forwards,
        );
        let Some((mut out, branch)) = begun else {
            return self.attempt_failed(cx, number, 503, None);
        };
        if let Some((name, value)) = &authorization {
            out.header(*name, value);
        }
        let to = &hop.trunk.config;
        let written = Invite {
            message: &invite,
            from: match &setup.referred {
                Some(referred) => &referred.trunk.config,
                None => &self.a.trunk.config,
            },
            to: hop,
            way: &leg.hop,
            emergency: setup.plan.emergency,
            min_se: attempt.min_se,
            replaced: setup.replaced.as_ref(),
            diverted: &setup.redirections.diverted,
            attestation: setup.attestation,
            offer: offer.as_deref(),
            returns: setup.referred.as_ref().is_some_and(|r| r.trunk.id == hop.trunk.id),
        };
        let mut data = outgoing::write_invite(cx, out, &written);
        let known = (&mut self.vars, &mut *self.facts);
        match Call::on_branch(known, cx, hop.trunk.name(), &data) {
            Ok(None) => {}
            Ok(Some(changed)) => {
                data = changed.as_bytes().clone();
                attempt.scripted = Scripted::rename(&mut leg.dialog, &changed);
                if let Some(called) = attempt.scripted.as_ref().and_then(|s| s.called.as_ref()) {
                    self.facts.billing.number = called.clone();
                }
            }
            Err(status) => return self.attempt_failed(cx, number, status, None),
        }
        let dest = wire::destination(&leg.hop);
        let timeout = to.failover.no_answer;
        let purpose = Purpose::Invite { call: self.key, attempt: attempt.number };
        let sent = Sent { method: Method::Invite, branch, dest, data, purpose, timeout: None };
        attempt.timer = timeout
            .map(|after| cx.arm(cx.now + after, self.key, CallTimer::Attempt(attempt.number)));
        let by_tag = DialogRef { call: self.key, side: Side::B, fork: 0 };
        cx.env.tags.insert(leg.dialog.local_tag.clone(), by_tag);
        attempt.leg = Some(leg);
        attempt.began.get_or_insert(cx.now);
        let client = cx.send(self.recipient(Side::B), sent);
        if let Some(attempt) = self.attempt_mut(number) {
            attempt.client = client;
        }
        match client {
            Some(_) => self.store_early(cx),
            None => self.end_attempt(cx, number, Failure::overload()),
        }
    }

    /// An attempt failed. Without `message` there was no final response in time, or the INVITE
    /// could not be sent.
    pub(crate) fn attempt_failed(
        &mut self,
        cx: &mut Cx<'_>,
        number: u16,
        status: u16,
        message: Option<&Message>,
    ) {
        let proceeding = self.attempt_mut(number).is_some_and(|a| a.proceeding);
        let followed = message.is_some_and(|message| self.redirected(cx, number, message));
        let passed = followed && self.setup_mut().is_some_and(|s| s.redirections.passed.is_some());
        let failure = match (message, status) {
            (Some(message), 300..=399) if self.confines_redirection(cx, number) => {
                Failure { followed, ..Failure::answered(480, message) }
            }
            (Some(message), _) => {
                Failure { followed, passed, ..Failure::answered(status, message) }
            }
            (None, 408) if proceeding => Failure::own(status, AttemptCause::NoAnswer),
            (None, 408) => Failure::own(status, AttemptCause::Silent),
            (None, 400..=499) => Failure::own(status, AttemptCause::Offline),
            (None, _) => Failure::own(status, AttemptCause::Unreachable),
        };
        self.end_attempt(cx, number, failure);
    }

    /// The INVITE of an attempt could not be sent.
    pub(crate) fn attempt_unsent(&mut self, cx: &mut Cx<'_>, number: u16, error: SendError) {
        match error {
            SendError::Tls(fault) => {
                self.end_attempt(cx, number, Failure::own(503, AttemptCause::Tls(fault)));
            }
            _ => self.attempt_failed(cx, number, 503, None),
        }
    }

    /// Ends an attempt and goes on with the target's next address, the next target or the final
    /// failure. While other attempts still ring, the failure is only remembered (RFC 3261 §16.7).
    pub(super) fn end_attempt(&mut self, cx: &mut Cx<'_>, number: u16, mut failure: Failure) {
        // An event of an attempt that is over.
        let Some(mut attempt) = self.take_attempt(number) else { return };
        let Phase::Setup(setup) = &mut self.phase else { return cx.bug(NO_ATTEMPT) };
        let Some(trying) = &mut setup.trying else { return cx.bug(NO_ATTEMPT) };
        cx.disarm(&mut attempt.timer);
        let status = failure.status;
        trying.hop = attempt.hop;
        let hop = setup.plan.targets.get(trying.hop);
        let peer = attempt.leg.as_ref().map(|l| l.hop.target.addr);
        if let Some(hop) = hop {
            let trunk = hop.trunk.config.name.clone();
            let challenge = failure.message.as_ref().filter(|_| matches!(status, 401 | 407));
            let cause = match challenge {
                Some(challenge) => {
                    Some(AttemptCause::Password(why_unanswered(&hop.trunk, challenge).into()))
                }
                None => failure.cause.clone(),
            };
            if let Some(health) = hop.trunk.peer_health(hop.peer) {
                health.note_problem(failure.cause.as_ref().and_then(problem_of));
            }
            let said = failure.message.as_ref().and_then(explanation);
            self.facts.attempts.push(CdrAttempt { trunk, peer, status, cause, said });
            failure.trunk = Some(hop.trunk.clone());
        }
        self.facts.tried = attempt.leg.as_ref().map(CdrLeg::of).or(self.facts.tried.take());
        forget_attempt(cx, &attempt);
        end_forks(cx, &attempt);
        let rang = !attempt.forks.is_empty();
        trying.unreached = trying.unreached.max(unreached(&failure, rang));
        trying.over |= failure.message.is_none()
            || hop.is_some_and(|h| h.trunk.config.failover.applies(status))
            || status == 503;
        if attempt.contact.is_none()
            && let Some(leg) = &attempt.leg
        {
            note_server(cx, leg, &failure);
        }
        let mut next = !attempt.addresses.is_empty() && failure.is_of_address();
        // A phone that demands SRTP refuses plain media, whatever the others of its trunk do.
        if matches!(status, 488 | 606)
            && failure.message.is_some()
            && let Some(leg) = attempt.leg.as_ref().filter(|leg| may_demand_srtp(leg))
        {
            attempt.media_security = Some(MediaSecurity::Sdes);
            attempt.addresses.push(leg.hop.target);
            next = true;
        }
        let followed = failure.followed;
        if let Some(leg) = attempt.leg.as_ref().filter(|_| !followed) {
            leg.trunk.note_end(false);
        }
        keep_best(&mut setup.failure, failure);
        if next {
            setup.attempts += 1;
            let number = setup.attempts;
            let addresses = attempt.addresses;
            let contact = attempt.contact;
            let hop = attempt.hop;
            let media_security = attempt.media_security;
            let next =
                Attempt { number, hop, addresses, contact, media_security, ..Attempt::default() };
            trying.attempts.push(Box::new(next));
            return self.next_address(cx, number);
        }
        if status >= 600 {
            // The user declined on all its devices (RFC 3261 §21.6).
            trying.over = hop.is_some_and(|h| h.trunk.config.failover.applies(status));
            if !trying.over {
                setup.redirections.end();
            }
            self.leave_attempts(cx, EndHeaders::default());
        } else if followed {
            // A phone that forwards the call does so for its user, so the user's other
            // phones stop ringing.
            self.leave_attempts(cx, EndHeaders::default());
        }
        self.go_on(cx);
    }

    /// Once nothing rings any more, tries the user's next devices or the next target, or gives the
    /// caller the failure.
    fn go_on(&mut self, cx: &mut Cx<'_>) {
        let Phase::Setup(setup) = &mut self.phase else { return cx.bug(NO_ATTEMPT) };
        let Some(trying) = &setup.trying else { return cx.bug(NO_ATTEMPT) };
        match (trying.attempts.is_empty(), trying.contacts.is_empty()) {
            (false, _) => {}
            (true, false) => self.next_contacts(cx),
            (true, true) => {
                let over = trying.over;
                let hop = trying.hop;
                let users = trying.users.clone();
                let unreached = trying.unreached;
                setup.trying = None;
                let trunk = setup.plan.targets.get(hop).map(|hop| hop.trunk.name().clone());
                self.forward_unreached(cx, &users, unreached);
                let verdict =
                    trunk.map_or(Verdict::Usual, |trunk| self.on_failure(cx, &trunk, over));
                self.after_failure(cx, over, verdict);
            }
        }
    }

    /// Goes on after a target has failed, as the script wants it.
    pub(crate) fn after_failure(&mut self, cx: &mut Cx<'_>, over: bool, verdict: Verdict) {
        match verdict {
            Verdict::Usual if over => self.try_next(cx),
            Verdict::Routed => self.try_next(cx),
            Verdict::Ends(status) => {
                let by = EndedBy::Sbc(EndCause::Refused);
                let reason = "".into();
                let refusal =
                    FinalRefusal { status, reason, message: None, retry_after_s: None, by };
                self.refuse(cx, refusal);
            }
            Verdict::Waits => {}
            // The next contact of a redirection is tried whatever the last one answered
            // (RFC 3261 §8.1.3.4).
            Verdict::Usual => {
                match self.setup_mut().is_some_and(|setup| setup.redirections.lead_on()) {
                    true => self.try_redirection(cx),
                    false => self.give_up(cx),
                }
            }
        }
    }

    /// Tries the next contact of a redirection, or gives the caller the best failure so far.
    pub(crate) fn try_redirection(&mut self, cx: &mut Cx<'_>) {
        match self.take_redirection(cx) {
            Next::Taken => self.try_next(cx),
            Next::Waits => {}
            Next::None => self.give_up(cx),
        }
    }

    pub(crate) fn note_failure(&mut self, failure: Failure) {
        if let Some(setup) = self.setup_mut() {
            keep_best(&mut setup.failure, failure);
        }
    }

    /// Removes an attempt from those that are running.
    pub(crate) fn take_attempt(&mut self, number: u16) -> Option<Box<Attempt>> {
        let attempts = &mut self.setup_mut()?.trying.as_mut()?.attempts;
        let at = attempts.iter().position(|a| a.number == number)?;
        Some(attempts.remove(at))
    }

    /// No target is left: the caller gets the best failure.
    fn give_up(&mut self, cx: &mut Cx<'_>) {
        let Phase::Setup(setup) = &mut self.phase else { return };
        let offline = || Failure::own(480, AttemptCause::Offline);
        let failure = setup.failure.take().unwrap_or_else(offline);
        let status = failure.relayed_status(&self.a.trunk.config);
        let by = failure.ended_by();
        if let Some(trunk) = &failure.trunk {
            // This failure's trunk, not the last one tried, decides which headers may cross.
            let hop = Hop {
                trunk: trunk.clone(),
                peer: 0,
                numbers: Numbers::default(),
                plain: None,
                chosen: None,
                together: false,
            };
            setup.plan.targets = smallvec![hop];
            setup.next_hop = 1;
        }
        let retry_after_s = failure.retry.then_some(cx.env.config.calls.retry_after_s);
        // We never pass on the target's own reason phrase, which may reveal its network.
        let reason = failure.reason.into();
        self.refuse(
            cx,
            FinalRefusal { status, reason, message: failure.message, retry_after_s, by },
        );
    }

    /// Answers a 422 by sending the INVITE again with the interval that the target insists on
    /// (RFC 4028 §7.3). Returns `false` if the target did not name one or has had it already.
    pub(crate) fn lengthen_interval(
        &mut self,
        cx: &mut Cx<'_>,
        number: u16,
        message: &Message,
    ) -> bool {
        let min = message.number(HeaderName::MinSe).ok().flatten();
        let Some(attempt) = self.attempt_mut(number) else { return false };
        let (Some(min), None, Some(leg)) = (min, attempt.min_se, attempt.leg.clone()) else {
            return false;
        };
        attempt.min_se = Some(min);
        let mut timer = attempt.timer.take();
        cx.disarm(&mut timer);
        let offer = leg.sdp.local.clone();
        self.launch_invite(cx, number, leg, offer, None);
        true
    }

    /// The target that is being tried.
    pub(crate) fn current_hop(&self) -> Option<&Hop> {
        let Phase::Setup(setup) = &self.phase else { return None };
        setup.plan.targets.get(setup.trying.as_ref()?.hop)
    }

    pub(crate) fn attempt_mut(&mut self, number: u16) -> Option<&mut Attempt> {
        let attempts = &mut self.setup_mut()?.trying.as_mut()?.attempts;
        attempts.iter_mut().map(|a| &mut **a).find(|a| a.number == number)
    }

    /// An attempt had no provisional response in time, or rang for too long.
    pub(crate) fn attempt_timer(&mut self, cx: &mut Cx<'_>, number: u16) {
        let Some(attempt) = self.attempt_mut(number) else { return cx.bug(TIMER_LEFT) };
        attempt.timer = None;
        let client = attempt.client;
        cx.cancel(client, Lines::default());
        self.attempt_failed(cx, number, 408, None);
    }

    /// Starts timer C, the time that a phone may ring, at the first provisional response.
    pub(crate) fn attempt_proceeds(&mut self, cx: &mut Cx<'_>, number: u16) {
        let ring_default = cx.env.config.calls.ring_timeout;
        let key = self.key;
        let Phase::Setup(setup) = &mut self.phase else { return };
        let of_user = setup.trying.as_ref().filter(|trying| trying.users.len() == 1);
        let of_user = of_user.and_then(|trying| trying.ring);
        let attempts = setup.trying.iter_mut().flat_map(|trying| &mut trying.attempts);
        let attempt = attempts.map(|attempt| &mut **attempt).find(|a| a.number == number);
        let Some(attempt) = attempt.filter(|a| !a.proceeding) else { return };
        attempt.proceeding = true;
        let hop = setup.plan.targets.get(attempt.hop);
        if let Some(health) = hop.and_then(|hop| hop.trunk.peer_health(hop.peer)) {
            health.note_problem(None);
        }
        let chosen = hop.and_then(|hop| hop.chosen.as_ref()?.ring);
        let ring = attempt.leg.as_ref().and_then(|l| l.trunk.config.ring_timeout);
        let ring = chosen.or(of_user).or(ring);
        cx.disarm(&mut attempt.timer);
        let after = ring.unwrap_or(ring_default);
        attempt.timer = Some(cx.arm(cx.now + after, key, CallTimer::Attempt(number)));
    }
}

/// Reports to all shards that the server of a leg does not answer, or has asked not to be sent
/// requests (RFC 3261 §21.5.4).
fn note_server(cx: &Cx<'_>, leg: &Leg, failure: &Failure) {
    let servers = cx.env.routing.servers();
    let server = Server::new(leg.hop.interface, &leg.hop.target);
    let silent = matches!(
        failure.cause,
        Some(AttemptCause::Silent | AttemptCause::Unreachable | AttemptCause::Tls(_))
    );
    if silent {
        servers.note_silence(cx.now, server);
    } else if failure.status == 503
        && let Some(wait) = retry_after(failure.message.as_ref())
    {
        servers.close(cx.now, server, cx.now + wait);
    }
}

/// Removes the dialog of an attempt from the table of tags.
pub(crate) fn forget_attempt(cx: &mut Cx<'_>, attempt: &Attempt) {
    if let Some(leg) = &attempt.leg {
        cx.env.tags.remove(&leg.dialog.local_tag);
    }
}

/// Chooses the source address for a target, normally from the caller's address group. A provider at
/// which we register expects our calls from the registered address; a connection can only begin at
/// an address of this node.
fn near(cx: &Cx<'_>, trunk: &TrunkConfig, target: Target, group: u32) -> Option<Target> {
    let interface = cx.env.config.interfaces.get(usize::from(trunk.interface.0))?;
    Some(match trunk.register.is_empty() || target.transport.is_reliable() {
        true => interface.from_group(target, group),
        false => interface.from_first(target),
    })
}
