//! One attempt at a target: its addresses, our INVITE on leg B, and its failure.
//!
//! Provisional responses are handled in `progress.rs`, the 2xx in `answered.rs`.

use bytes::Bytes;

use super::failure::{explanation, keep_best, problem_of};
use super::outgoing::{self, outgoing_dialog};
use super::parts::Invite;
use super::signature::SignedCall;
use super::{preconditions, queue_entry, users};
use crate::call::{
    Attempt, CallTimer, Facts, Failure, Leg, Negotiation, Peer, QueueStay, Recipient, Scripted,
};
use crate::contract::{AttemptCause, CdrAttempt, ResolveError};
use crate::env::{Cx, NO_ATTEMPT, Purpose, ResolveFor, Sent, TIMER_LEFT};
use crate::grounds::LimitReached;
use crate::media::Side;
use crate::message::auth::why_unanswered;
use crate::message::{body, charging_vector, ims, wire};
use crate::net::{NextHop, SendError, Target};
use crate::offer_answer::Media;
use crate::offer_answer::bandwidth::NO_BANDWIDTH;
use crate::offer_answer::demand::may_demand_srtp;
use crate::offer_answer::early_offer::{offers_early, our_offer};
use crate::offer_answer::passing::{Passing, Role};
use crate::offer_answer::preconditions::first_offer;
use crate::parts::Dialer;
use crate::routing::{Hop, MediaSecurity, TrunkConfig};
use crate::servers::{Precedence, Server};
use crate::service::{self, ServedLeg};
use crate::sip::{self, HeaderName, Lines, MAX_FORWARDS, Message, Method, UriRef};

/// Resolved addresses tried for each target at most.
const MAX_ADDRESSES: usize = 4;

impl Dialer<'_> {
    /// Finds the addresses of an attempt.
    pub(super) fn resolve(&mut self, cx: &mut Cx<'_>, number: u16, next_hop: NextHop) {
        match next_hop {
            NextHop::Address(target) => self.resolved(cx, number, Ok(vec![target])),
            NextHop::Name(query) => {
                cx.resolve(query, ResolveFor::Attempt { call: self.account.key, attempt: number });
            }
            NextHop::Unusable => self.attempt_failed(cx, number, 480, None),
        }
    }

    /// The addresses of a target are known, or its name does not resolve.
    pub(crate) fn resolved(
        &mut self,
        cx: &mut Cx<'_>,
        number: u16,
        result: Result<Vec<Target>, ResolveError>,
    ) {
        let attempt = self.setup.stage.trying_mut().and_then(|trying| trying.attempt_mut(number));
        let Some(attempt) = attempt.filter(|attempt| attempt.leg.is_none()) else { return };
        let Some(hop) = self.setup.search.plan.targets.get(attempt.hop) else {
            return cx.bug(NO_ATTEMPT);
        };
        let cause = match result {
            Ok(targets) if targets.is_empty() => AttemptCause::Unreachable,
            Ok(mut targets) => {
                if attempt.contact.is_none() {
                    let precedence = Precedence::of(true, self.setup.search.plan.emergency);
                    cx.env.routing.arrange(cx.now, hop, precedence, &mut targets);
                }
                attempt.addresses = targets.into_iter().take(MAX_ADDRESSES).rev().collect();
                if !attempt.addresses.is_empty() {
                    return;
                }
                AttemptCause::Closed
            }
            Err(_) => AttemptCause::Unresolved(match &attempt.contact {
                Some(contact) => UriRef::parse(&contact.uri).map_or("", |uri| uri.host()).into(),
                None => (*hop.peer().host).into(),
            }),
        };
        self.end_attempt(cx, number, Failure::own(503, cause));
    }

    /// The new leg of the next attempt that has an address and no INVITE yet. It must be passed to
    /// [`Dialer::invite`], or its attempt be ended.
    pub(crate) fn next_leg(&mut self, cx: &mut Cx<'_>) -> Option<(u16, Box<Leg>)> {
        if self.setup.awaits_service {
            return None;
        }
        loop {
            let attempts = self.setup.trying_mut()?.attempts.iter_mut();
            let mut unsent =
                attempts.filter(|a| a.leg.is_none() && !a.awaits_caller && !a.signing.is_pending());
            let (number, target) = unsent.find_map(|a| Some((a.number, a.addresses.pop()?)))?;
            match self.new_leg(cx, number, target) {
                Some(leg) => {
                    self.make_vector(cx, &leg);
                    return Some((number, leg));
                }
                None => self.attempt_failed(cx, number, 503, None),
            }
        }
    }

    /// Gives the call its P-Charging-Vector for the new leg `b`, before the query about its credit.
    fn make_vector(&mut self, cx: &Cx<'_>, b: &Leg) {
        if b.trunk.config.charging_vector.is_none() && self.account.facts.billing().vector.is_none()
        {
            return;
        }
        let call = self.account.key.id;
        // The call to a transfer target is a session of its own (3GPP TS 32.260 §5.1.2.2).
        let of_caller = match self.setup.referred {
            Some(_) => None,
            None => charging_vector::of_caller(cx, call, self.account.a, self.setup.invite()),
        };
        let vector = charging_vector::for_target(cx, call, of_caller, b);
        self.account.facts.vector_changed(vector);
    }

    /// Notes the network of the callee, as a response to the INVITE of an attempt names it.
    pub(crate) fn note_network(&mut self, cx: &Cx<'_>, number: u16, response: &Message) {
        if self.account.facts.billing().vector.is_none() || response.status() == Some(100) {
            return;
        }
        let Some(b) = self.setup.attempt(number).and_then(|it| it.leg.as_ref()) else { return };
        let trunk = b.trunk.clone();
        let is_other =
            self.setup.responding_trunk.replace(trunk.id).is_some_and(|id| id != trunk.id);
        let from = (&trunk.config, is_other);
        charging_vector::note_response(cx, self.account.facts, self.account.a, from, response);
    }

    /// The new dialog of an attempt, with our identifiers and the names that the trunk may see.
    pub(super) fn new_leg(&self, cx: &mut Cx<'_>, number: u16, target: Target) -> Option<Box<Leg>> {
        let setup = &*self.setup;
        let attempt = setup.attempt(number)?;
        let hop = setup.search.plan.targets.get(attempt.hop)?;
        let target = users::expected(target, attempt.contact.as_ref());
        let target = near(cx, &hop.trunk.config, target, self.account.a.group)?;
        let is_room = hop.trunk.config.is_waiting_room();
        let user = if is_room {
            let called = setup.trying()?.users.iter().find(|called| called.attempt == number);
            called.map(|queue| queue.user.clone())
        } else {
            users::callee(cx, setup.invite(), &setup.search.plan, hop)
        };
        let (mut dialog, mut route) =
            outgoing_dialog(cx, self.hint, setup.invite(), hop, user.as_ref(), target)?;
        if setup.referred.is_none() {
            ims::address_dialog(&mut dialog, setup.invite(), &self.account.a.trunk.config, hop);
        }
        // Messages for the waiting room do not leave the shard, so they need no TLS.
        dialog.secure &= !is_room;
        let group = match self.account.a.group {
            0 => cx.listener(&route)?.group,
            group => group,
        };
        let interface = cx.env.config.interfaces.get(usize::from(route.interface.0))?;
        // A caller whose address does not float may have reached a node that holds none for the target.
        let is_held_elsewhere =
            self.account.a.group == 0 && interface.elsewhere.has(interface.media_group(group));
        if cx.env.config.calls.anchor_media
            && (is_held_elsewhere || !interface.has_media_for(group))
        {
            // The target's media would reach another node.
            return None;
        }
        if let Some(contact) = &attempt.contact {
            let called = (user.as_ref(), &*hop.numbers.ruri);
            users::point(cx, contact, called, &mut dialog, &mut route);
        }
        if let Some(stand_in) = &attempt.stand_in {
            dialog.call_id = stand_in.dialog.call_id.clone();
        }
        if let Some(referred) = &setup.referred {
            referred.name_target(setup.invite(), hop, &mut dialog);
            queue_entry::show_queue(
                cx,
                self.account.facts.billing(),
                hop,
                user.as_ref(),
                &mut dialog,
            );
        }
        let is_member = setup.search.redirections.member_ring.is_some();
        let preconditions = preconditions::of_target(&hop.trunk.config, attempt, is_member);
        Some(Box::new(Leg {
            user,
            peer: Peer { preconditions, ..Peer::default() },
            sdp: Negotiation::new(cx.sdp_session()).with_peer_of(&hop.trunk.config),
            group,
            media_security: attempt.media_security,
            ..Leg::new(hop.trunk.clone(), dialog, route)
        }))
    }

    /// Sends the INVITE of an attempt with an offer that is already written. Also used to repeat it
    /// after a 401, 407 or 422: same dialog, next CSeq.
    pub(crate) fn invite(
        &mut self,
        cx: &mut Cx<'_>,
        number: u16,
        mut leg: Box<Leg>,
        offer: Option<Bytes>,
    ) {
        let silence_max = self.silence_max(cx, number);
        let setup = &mut *self.setup;
        let search = &setup.search;
        let key = self.account.key;
        let attempt = setup.stage.trying_mut().and_then(|trying| trying.attempt_mut(number));
        let Some(attempt) = attempt else { return cx.bug(NO_ATTEMPT) };
        let Some(hop) = search.plan.targets.get(attempt.hop) else { return cx.bug(NO_ATTEMPT) };
        cx.disarm(&mut attempt.timer);
        // A 100 before a challenge says nothing about the repeated INVITE.
        attempt.proceeding = false;
        attempt.progress_until = None;
        // Credentials name the Request-URI as the script has left it (RFC 3261 §22.4).
        let scripted_uri =
            attempt.scripted.as_ref().map(|_| leg.dialog.path().request_uri.to_owned());
        // The script sees the repeated INVITE as it saw the first one.
        if let Some(scripted) = attempt.scripted.take() {
            scripted.undo(&mut leg.dialog);
        }
        let seq = leg.dialog.next_seq();
        let forwards = search.invite.max_forwards().ok().flatten().unwrap_or(MAX_FORWARDS);
        let forwards = forwards.saturating_sub(1);
        let begun = wire::begin_request(
            cx,
            self.hint,
            &leg.dialog,
            (Some(&leg.trunk.config), &leg.hop),
            &Method::Invite,
            seq,
            forwards,
        );
        let Some((mut out, branch)) = begun else {
            return self.attempt_failed(cx, number, 503, None);
        };
        let line =
            (&Method::Invite, scripted_uri.as_deref().unwrap_or(leg.dialog.path().request_uri));
        attempt.retries.authorize(
            &mut out,
            line,
            offer.as_deref().unwrap_or_default(),
            cx.ids().rng(),
        );
        service::each_of_calls(cx, |it, cx| it.write_invite(cx, key, ServedLeg(&leg), &mut out));
        let to = &hop.trunk.config;
        let signed = SignedCall::new(&self.account, search, setup.referred.as_ref(), hop);
        let signatures = signed.signatures(cx, attempt.signing.passports());
        let written = Invite {
            message: &search.invite,
            from: match &setup.referred {
                Some(referred) => &referred.trunk.config,
                None => &self.account.a.trunk.config,
            },
            to: hop,
            peer_path: &leg.hop,
            emergency: search.plan.emergency,
            min_se: leg.dialog.min_se(),
            replaced: setup.replaced.as_ref(),
            diverted: &search.redirections.diverted,
            transferor: match (&setup.referred, &setup.bridged_dial) {
                (Some(referred), _) => referred.diverting(hop),
                (None, Some(dial)) if !hop.trunk.config.users => dial.transferor.as_ref(),
                (None, _) => None,
            },
            context: setup.stay.as_deref().map_or(&[][..], QueueStay::context),
            attestation: setup.attestation,
            signatures: &signatures,
            vector: self.account.facts.billing().vector.as_deref(),
            offer: offer.as_deref(),
            preconditions: leg.peer.preconditions,
            has_one_dialog: setup.has_one_dialog,
            returns: setup.referred.as_ref().is_some_and(|r| r.trunk.id == hop.trunk.id),
        };
        let mut data = outgoing::write_invite(cx, out, &written);
        match self.account.on_branch(cx, hop.trunk.name(), &data) {
            Ok(None) => {}
            Ok(Some(changed)) => {
                data = changed.as_bytes().clone();
                attempt.scripted = Scripted::rename(&mut leg.dialog, &changed);
                if let Some(called) = attempt.scripted.as_ref().and_then(|s| s.called.as_ref()) {
                    self.account.facts.number_called(called);
                }
            }
            Err(status) => return self.attempt_failed(cx, number, status, None),
        }
        if let Some(signature) = signatures.of_caller {
            self.account.facts.signature_sent(signature);
        }
        let dest = wire::destination(&leg.hop);
        let of_round = search.steerings.time_left(cx.now);
        let limits =
            [to.failover.no_answer, silence_max, search.redirections.member_ring, of_round];
        let timeout = limits.into_iter().flatten().min();
        let purpose = Purpose::Invite { call: key, attempt: attempt.number };
        let sent = Sent { method: Method::Invite, branch, dest, data, purpose, timeout: None };
        attempt.timer =
            timeout.map(|after| cx.arm(cx.now + after, key, CallTimer::Attempt(attempt.number)));
        cx.env.dialogs.begun(leg.dialog.local_tag.clone(), key, Side::B, 0);
        attempt.leg = Some(leg);
        attempt.began.get_or_insert(cx.now);
        attempt.client = cx.send(Recipient::trunk(&hop.trunk), sent);
        if attempt.client.is_none() {
            self.end_attempt(cx, number, Failure::overload());
        }
    }

    /// Repeats the INVITE of an attempt after a challenge or a 422. Returns `false` for other
    /// failures, and if the target would refuse it again.
    pub(crate) fn repeat(&mut self, cx: &mut Cx<'_>, number: u16, refusal: &Message) -> bool {
        let Some(attempt) = self.setup.attempt_mut(number) else { return false };
        let Some(leg) = &mut attempt.leg else { return false };
        if !attempt.retries.take(&mut leg.dialog, &leg.trunk, refusal) {
            return false;
        }
        let offer = leg.sdp.local().cloned();
        let leg = leg.clone();
        self.make_vector(cx, &leg);
        self.invite(cx, number, leg, offer);
        true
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
        let Some(attempt) = self.setup.attempt(number) else { return };
        let failure = match (message, status) {
            (Some(message), 300..=399) => self.redirected(cx, number, status, message),
            (Some(message), _) => Failure::answered(status, message),
            (None, 408) if attempt.progress_until.is_some() => {
                Failure::own(status, AttemptCause::NoProgress)
            }
            (None, 408) if attempt.proceeding => Failure::own(status, AttemptCause::NoAnswer),
            (None, 408) => Failure::own(status, AttemptCause::Silent),
            (None, 400..=499) => Failure::own(status, AttemptCause::Offline),
            (None, _) => Failure::own(status, AttemptCause::Unreachable),
        };
        self.end_attempt(cx, number, failure);
    }

    /// The INVITE of an attempt had no response, or could not be sent for the reason in `error`.
    pub(crate) fn attempt_lost(&mut self, cx: &mut Cx<'_>, number: u16, error: Option<SendError>) {
        if self.wake_silent(cx, number) {
            return self.give_up_invite(cx, number);
        }
        if error.is_some() && self.waits_for_app(cx, number) {
            return;
        }
        match error {
            None => self.attempt_failed(cx, number, 408, None),
            Some(SendError::Tls(fault)) => {
                self.end_attempt(cx, number, Failure::own(503, AttemptCause::Tls(fault)));
            }
            Some(_) => self.attempt_failed(cx, number, 503, None),
        }
    }

    /// An attempt had no provisional response in time, or rang for too long.
    pub(crate) fn attempt_timer(&mut self, cx: &mut Cx<'_>, number: u16) {
        let Some(attempt) = self.setup.attempt_mut(number) else { return cx.bug(TIMER_LEFT) };
        attempt.timer = None;
        if self.end_overdue_round(cx) {
            return;
        }
        let Some(attempt) = self.setup.attempt(number) else { return cx.bug(NO_ATTEMPT) };
        if attempt.signing.is_pending() {
            self.signing_failed(cx, number, "no answer in time".to_owned());
        } else if attempt.awaits_caller {
            // A further target would wait for the same reservation.
            self.setup.search.next_hop = self.setup.search.plan.targets.len();
            self.end_attempt(cx, number, Failure::own(580, AttemptCause::Media));
        } else if !self.wake_silent(cx, number) {
            self.cancel_attempt(cx, number, 408);
        }
    }

    /// Cancels an attempt, which then counts as failed with `status`.
    pub(crate) fn cancel_attempt(&mut self, cx: &mut Cx<'_>, number: u16, status: u16) {
        cx.cancel(self.setup.attempt(number).and_then(|attempt| attempt.client), Lines::default());
        self.attempt_failed(cx, number, status, None);
    }

    /// A callee sends a BYE before it has answered. RFC 3261 §15 forbids that, but some phones do
    /// it instead of a final response. The attempt ends here, so that the caller does not go on
    /// hearing it ring.
    pub(crate) fn fork_hangs_up(&mut self, cx: &mut Cx<'_>, fork: u8, bye: &Message) {
        let Some(attempt) = self.setup.trying_mut().and_then(|t| t.end_fork(cx, fork)) else {
            return;
        };
        if !attempt.forks.is_empty() {
            return;
        }
        let number = attempt.number;
        let invite = attempt.client.and_then(|client| cx.env.txn.request_of(client));
        cx.cancel(attempt.client, Lines::default());
        let limits = &cx.env.config.limits;
        let refusal =
            invite.and_then(|invite| sip::parse(invite, limits).ok()).and_then(|invite| {
                let mut out = sip::response(&invite, 480, "", Some(bye.from_tag()), None);
                out.copy(bye, HeaderName::Reason);
                sip::parse(out.finish(), limits).ok()
            });
        self.attempt_failed(cx, number, 480, refusal.as_ref());
    }

    /// Ends an attempt and goes on with the target's next address, the next target or the final
    /// failure. While other attempts still ring, the failure is only remembered (RFC 3261 §16.7).
    pub(crate) fn end_attempt(&mut self, cx: &mut Cx<'_>, number: u16, mut failure: Failure) {
        if self.stays_with_former(cx, number, &failure) {
            return;
        }
        // The event may belong to an attempt that is over.
        let Some(trying) = self.setup.stage.trying_mut() else { return };
        let Some(mut attempt) = trying.take_attempt(number) else { return };
        let search = &mut self.setup.search;
        let Some(hop) = search.plan.targets.get(attempt.hop) else { return cx.bug(NO_ATTEMPT) };
        attempt.forget(cx);
        // A ring group is not a target that has failed: its members are the attempts.
        if failure.followed && search.redirections.leads_to_member() {
            self.account.facts.group_called();
        } else {
            attempt.report(cx, self.account.facts, hop, &failure);
        }
        let is_member = search.redirections.member_ring.is_some();
        // A member declines only for itself.
        if is_member && failure.status >= 600 {
            if let (Some(referred), Some(response)) = (&self.setup.referred, &failure.message) {
                service::each_of_calls(cx, |it, cx| {
                    it.transfer_response(cx, referred.by, response)
                });
            }
            failure.status = 486;
            // The caller learns of a block if no other member takes the call.
            if !failure.is_network_block() {
                failure.reason = "";
            }
        }
        // Its ring time is not repeated by another trunk.
        if is_member && matches!(failure.cause, Some(AttemptCause::NoAnswer)) {
            search.next_hop = search.plan.targets.len();
        }
        let Failure { status, followed, .. } = failure;
        let fails_over = hop.trunk.config.failover.applies(status) && !failure.is_network_block();
        trying.hop = attempt.hop;
        trying.note_unreached(&failure, !attempt.forks.is_empty());
        trying.over |= fails_over || failure.message.is_none() || status == 503;
        failure.trunk = Some(hop.trunk.clone());
        let may_ring_again = is_member || search.plan.emergency;
        let has_rung = !may_ring_again && attempt.has_rung_in_vain(cx.now, hop, &failure);
        if has_rung {
            search.rung = Some(hop.numbers.ruri.as_str().into());
            // The faults of earlier carriers would make the caller try again.
            search.failure.take_if(|earlier| (500..600).contains(&earlier.status));
        }
        let successor = if has_rung { None } else { attempt.successor(&failure) };
        keep_best(&mut search.failure, failure);
        if let Some(successor) = successor {
            search.add_attempt(trying, successor);
            return;
        }
        if status >= 600 {
            trying.over = fails_over;
            if !fails_over {
                search.redirections.end();
            }
        }
        // A user declines on all its devices (RFC 3261 §21.6), and a phone forwards a call for its
        // user. So the user's other phones stop ringing.
        if status >= 600 || followed {
            trying.cancel(cx, self.account.facts, |_, _| Lines::default());
        }
        self.go_on(cx);
    }
}

impl Attempt {
    /// Records a failure in the CDR, and in the health of the target's peer, server and trunk.
    fn report(&self, cx: &Cx<'_>, facts: &mut Facts, hop: &Hop, failure: &Failure) {
        let status = failure.status;
        let cause = match &failure.message {
            Some(challenge) if matches!(status, 401 | 407) => {
                Some(AttemptCause::Password(why_unanswered(&hop.trunk, challenge).into()))
            }
            Some(_) | None => failure.cause.clone(),
        };
        let trunk = hop.trunk.config.name.clone();
        let peer = self.leg.as_ref().map(|leg| leg.hop.target.addr);
        let said = failure.message.as_ref().and_then(explanation);
        let member = facts.member(self.leg.as_deref(), &hop.numbers.ruri);
        let attempt = CdrAttempt { trunk, peer, status, cause, said, member };
        let is_agent_absent = facts.billing().is_offer() && attempt.has_missed_callee();
        facts.target_failed(attempt, self.leg.as_deref());
        if let Some(health) = hop.health() {
            health.note_problem(failure.cause.as_ref().and_then(problem_of));
        }
        let Some(leg) = &self.leg else { return };
        if self.contact.is_none() {
            note_server(cx, leg, failure);
        }
        if !failure.followed && !is_agent_absent {
            leg.trunk.note_end(false);
        }
    }

    /// The next attempt at the same contact or peer, if one may do better.
    fn successor(&mut self, failure: &Failure) -> Option<Attempt> {
        let is_refused = matches!(failure.status, 488 | 606) && failure.message.is_some();
        match &self.leg {
            // A phone that demands SRTP refuses plain media, whatever the others of its trunk do.
            Some(leg) if is_refused && may_demand_srtp(leg) => {
                self.media_security = Some(MediaSecurity::Sdes);
                self.addresses.push(leg.hop.target);
            }
            Some(_) | None if failure.is_of_address() && !self.addresses.is_empty() => {}
            Some(_) | None => return None,
        }
        Some(self.again())
    }
}

/// Writes the offer for the new leg `b`: that of the caller's INVITE, or our own.
pub(crate) fn offer(
    cx: &mut Cx<'_>,
    invite: &Message,
    media: &mut Media,
    a: &mut Leg,
    b: &mut Leg,
) -> Result<Option<Bytes>, Box<Failure>> {
    let (role, sdp) = match first_offer(invite, a, Some(b)) {
        Some(sdp) => (Role::Offer, media.offer_for_next(a, sdp)),
        None if offers_early(cx, b) => {
            (Role::OurOffer, our_offer([&a.trunk.config.codecs, &b.trunk.config.codecs]).into())
        }
        None => return Ok(None),
    };
    let passing = Passing { from: Side::A, role, sdp: &sdp, writer: a, reader: &mut *b };
    media.pass(cx, passing).map(Some).map_err(|refusal| {
        let mut failure = Box::new(Failure::from(refusal));
        if refusal == NO_BANDWIDTH {
            let full = if media.side_without_bandwidth() == Some(Side::A) { &a } else { &b };
            let TrunkConfig { name, max_kbps, .. } = &full.trunk.config;
            let limit = |max| LimitReached::new("max-kbps", max, format!("trunk {name}")).into();
            failure.cause = Some(AttemptCause::Full(max_kbps.map(limit)));
        }
        if let Some(AttemptCause::Codec(why)) = &mut failure.cause
            && refusal.is_about_codecs()
            && let Some(codecs) = codecs_in_conflict(invite, &b.trunk.config)
        {
            *why = codecs.into();
        }
        failure
    })
}

/// The codecs of the offer and those of a trunk, for the CDR. `None` if the trunk lets all codecs
/// pass.
fn codecs_in_conflict(invite: &Message, to: &TrunkConfig) -> Option<String> {
    let policy = Some(&to.codecs).filter(|policy| !policy.is_open())?;
    let sdp = body::sdp(invite)?;
    let media = crate::sdp::formats(&sdp);
    let mut offered: Vec<&str> = media.iter().flat_map(|m| m.codecs()).map(|c| c.name).collect();
    offered.dedup();
    let mut text = format!("no codec in common: offered {}", offered.join(", "));
    for (word, list) in [("allowed", &policy.allow), ("denied", &policy.deny)] {
        if !list.is_empty() {
            text.push_str(&format!("; {word} {}", list.join(", ")));
        }
    }
    Some(text)
}

/// Reports to all shards that the server of a leg does not answer, or has asked not to be sent
/// requests (RFC 3261 §21.5.4).
fn note_server(cx: &Cx<'_>, leg: &Leg, failure: &Failure) {
    let server = Server::new(leg.hop.interface, &leg.hop.target);
    let silent = matches!(
        failure.cause,
        Some(AttemptCause::Silent | AttemptCause::Unreachable | AttemptCause::Tls(_))
    );
    if silent {
        let group = cx.listener(&leg.hop).map_or(0, |listener| listener.group);
        cx.env.config.note_silence(cx.now, server, group);
    } else if let (503, Some(response)) = (failure.status, &failure.message) {
        cx.env.routing.servers().note_failure(cx.now, server, response);
    }
}

/// Chooses the source address for a target, normally from the caller's address group. A provider at
/// which we register expects our calls from the registered address; a connection can only begin at
/// an address of this node.
pub(super) fn near(cx: &Cx<'_>, trunk: &TrunkConfig, target: Target, group: u32) -> Option<Target> {
    let interface = cx.env.config.interfaces.get(usize::from(trunk.interface.0))?;
    Some(match trunk.register.is_empty() || target.transport.is_reliable() {
        true => interface.from_group(target, group),
        false => interface.from_first(target),
    })
}
