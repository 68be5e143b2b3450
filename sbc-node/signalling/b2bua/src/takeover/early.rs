//! Unanswered calls as records, and their restoration: the caller gets its answer from another node.
//!
//! A call is written before its address group moves (`hand_over.rs`). With `early-dialogs` it is also
//! written when our INVITE leaves, and when a provisional response or a request in an early dialog
//! changes what another node would need. Nothing waits for the write. The record has the same key as
//! that of the answered call, and is deleted when the call ends.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::call::{
    Attempt, CallAccount, CallKey, CallTimer, Fork, Leg, OfferAnswer, Phase, ReliableMap, Setup,
    Stage, Trying,
};
use crate::contract::{
    CdrAttempt, Destination, ReplicatedAttempt, ReplicatedCall, ReplicatedFailure, ReplicatedFork,
    ReplicatedLeg, ReplicatedSetup, Written,
};
use crate::dialog::Dialog;
use crate::env::{Cx, Purpose};
use crate::ids::Branch;
use crate::inbound::tenancy::user_in_record;
use crate::invite_dialog::Retries;
use crate::media::Side;
use crate::message::{body, numbers, wire};
use crate::net::{Flow, Target, Transport};
use crate::parts::{Dialer, Replicator};
use crate::replica::is_writable;
use crate::restore::{leg_record, restored_leg};
use crate::routing::{Field, Plan, TrunkConfig};
use crate::sip::{self, Builder, HeaderName, Message, Method};
use crate::transaction::{ClientRequest, Large, ServerId};

/// Limit for the messages and SDPs in one record; a larger call is not written.
const BYTES_MAX: usize = 24 * 1024;
/// The maximum number of writes of one call before its answer; later changes are not written.
const WRITES_MAX: u8 = 16;

impl Replicator<'_> {
    /// The next record of a call without a final response, if that is configured.
    pub(crate) fn due_early_record(&mut self, cx: &mut Cx<'_>) -> Option<Box<ReplicatedCall>> {
        let Phase::Setup(setup) = self.call.phase else { return None };
        let policy = &cx.env.config.calls;
        // A call that has moved has a record in any case, which must not become outdated.
        let has_record = self.call.facts.written() != Written::Never;
        let wanted = (policy.early_records || has_record) && policy.commit_wait.is_some();
        if !wanted || setup.early_writes >= WRITES_MAX || setup.referred.is_some() {
            return None;
        }
        // An uncommitted call ends if another node gets its address, because the peers may have met that
        // node. A first commit during that time would keep the call alive here.
        self.replica.is_unconfirmed =
            self.call.facts.written() != Written::Committed && !is_writable(self.call, cx);
        if self.replica.is_unconfirmed {
            return None;
        }
        let record = self.early_record(cx)?;
        if record.early.as_ref().is_some_and(|early| bytes_of(&record, early) > BYTES_MAX) {
            cx.env.stats.early_too_large += 1;
            return None;
        }
        Some(record)
    }

    /// The record of a ringing call: the caller's INVITE, our last provisional response, and each open attempt.
    /// `None` if no INVITE to a target is open.
    pub(crate) fn early_record(&mut self, cx: &mut Cx<'_>) -> Option<Box<ReplicatedCall>> {
        let call = self.call;
        let Phase::Setup(setup) = call.phase else { return None };
        let trying = setup.trying()?;
        let received = body::sdp(setup.invite());
        let provisional = cx.env.txn.last_response(setup.server);
        let waits = call.a.dialog.awaited_prack();
        // Of several forks, the next node sets the media of the winner again. A lone one counts as having it.
        let is_forked = setup.forks().filter(|fork| fork.offer_answer.described).count() > 1;
        let is_traceable = |fork| is_forked || call.media.is_wholly_of(fork);
        let attempts: Vec<_> = trying
            .attempts
            .iter()
            .filter_map(|attempt| attempt_record(cx, attempt, is_traceable))
            .collect();
        let b = attempts.first()?.leg.clone();
        let early = ReplicatedSetup {
            invite: setup.received.as_bytes().clone(),
            changed: changes(&setup.received, setup.invite()),
            transport: setup.flow.transport,
            local: setup.flow.local,
            remote: setup.flow.remote,
            unacknowledged: waits.is_some(),
            provisional: waits.map_or(provisional, |response| response.data.clone()),
            rseq: call.a.dialog.last_rseq(),
            ringing_ms: call.facts.ringing_ms(),
            failed: call.facts.attempts().iter().map(failed_record).collect(),
            attempts,
            group: setup.group_progress(cx),
            members: u32::try_from(setup.search.redirections.members).unwrap_or(u32::MAX),
        };
        let a = lean(leg_record(cx, call.a), received.as_ref(), None);
        let mut record = self.basic_record(cx, a, b);
        record.early = Some(Box::new(early));
        Some(record)
    }
}

/// Start line and headers of the INVITE after its changes; empty if nothing has changed. The body,
/// which may have SRTP keys, is only in the INVITE as it came.
fn changes(received: &Message, invite: &Message) -> Bytes {
    if received.as_bytes() == invite.as_bytes() {
        return Bytes::new();
    }
    let whole = if received.body() == invite.body() {
        invite.as_bytes().clone()
    } else {
        let mut out = Builder::request(&Method::Invite, invite.request_uri_str());
        let of_body = |id| matches!(id, HeaderName::ContentType | HeaderName::ContentLength);
        for line in invite.headers().filter(|line| !of_body(line.id)) {
            out.line(line);
        }
        let kind = received.header(HeaderName::ContentType).unwrap_or("application/sdp");
        out.finish_with(kind, received.body())
    };
    whole.slice(..whole.len() - received.body().len())
}

/// Rebuilds the changed INVITE from a record. `head` is empty if nothing has changed, or if an
/// older node wrote the record. Older nodes did not translate the numbers, so that is done here.
fn changed(cx: &Cx<'_>, received: &Message, head: &Bytes, trunk: &TrunkConfig) -> Option<Message> {
    if head.is_empty() {
        let mut invite = received.clone();
        numbers::internationalise(&mut invite, trunk, Field::ALL);
        return Some(invite);
    }
    let whole = [&**head, received.body()].concat();
    sip::parse(whole.into(), &cx.env.config.limits).ok()
}

/// Leaves out SDPs that are also in a message of the record.
fn lean(mut leg: ReplicatedLeg, received: Option<&Bytes>, sent: Option<&Bytes>) -> ReplicatedLeg {
    leg.sdp_remote = leg.sdp_remote.filter(|sdp| Some(sdp) != received);
    leg.sdp_local = leg.sdp_local.filter(|sdp| Some(sdp) != sent);
    leg
}

/// `None` if nothing has been sent yet, or the final response has come.
fn attempt_record(
    cx: &mut Cx<'_>,
    attempt: &Attempt,
    is_traceable: impl Fn(u8) -> bool,
) -> Option<ReplicatedAttempt> {
    let leg = attempt.leg.as_deref()?;
    let request = cx.env.txn.request_of(attempt.client?)?;
    let sent = sip::parse(request.clone(), &cx.env.config.limits).ok()?;
    let sent = body::sdp(&sent);
    let fork = |fork: &Fork| ReplicatedFork {
        number: fork.number,
        a_tag: str::to_owned(&fork.a_tag),
        leg: lean(leg_record(cx, &fork.leg), None, sent.as_ref()),
        rseq: fork.leg.dialog.remote_rseq(),
        reliable: fork.reliable.map(|r| (r.a_rseq, r.b_rseq)),
        described: fork.offer_answer.described,
        changed: fork.offer_answer.changed && is_traceable(fork.number),
        is_caller_unaware: fork.offer_answer.is_caller_unaware,
        is_callee_unaware: fork.offer_answer.is_callee_unaware,
    };
    Some(ReplicatedAttempt {
        leg: lean(leg_record(cx, leg), None, sent.as_ref()),
        request,
        proceeding: attempt.proceeding,
        challenges: attempt.retries.challenges(),
        min_se: leg.dialog.min_se(),
        forks: attempt.forks.iter().map(fork).collect(),
    })
}

fn failed_record(failed: &CdrAttempt) -> ReplicatedFailure {
    let CdrAttempt { trunk, peer, status, cause: _, said: _, member } = failed;
    let member = member.as_deref().map(str::to_owned);
    ReplicatedFailure { trunk: str::to_owned(trunk), peer: *peer, status: *status, member }
}

/// The size of everything in a record that may be large.
fn bytes_of(record: &ReplicatedCall, early: &ReplicatedSetup) -> usize {
    let leg = |leg: &ReplicatedLeg| {
        [&leg.sdp_local, &leg.sdp_remote].into_iter().flatten().map(Bytes::len).sum::<usize>()
            + leg.dialog.routes.iter().map(|route| route.len()).sum::<usize>()
    };
    let attempt = |a: &ReplicatedAttempt| {
        a.request.len() + leg(&a.leg) + a.forks.iter().map(|f| leg(&f.leg)).sum::<usize>()
    };
    early.invite.len()
        + early.changed.len()
        + early.provisional.len()
        + leg(&record.a)
        + early.attempts.iter().map(attempt).sum::<usize>()
}

/// The parts of a record, parsed and usable on this node.
pub(crate) struct ParsedRecord {
    pub(crate) received: Message,
    pub(crate) invite: Message,
    pub(crate) flow: Flow,
    pub(crate) a: Leg,
    pub(crate) targets: Vec<ParsedTarget>,
}

/// One contact or peer being tried.
pub(crate) struct ParsedTarget {
    pub(crate) branch: Branch,
    /// The INVITE went by TCP only because it is too large for UDP.
    pub(crate) by_tcp: bool,
    /// The dialog as our INVITE began it, with that INVITE's CSeq.
    pub(crate) leg: Leg,
    forks: Vec<Leg>,
}

impl ParsedRecord {
    pub(crate) fn read(
        cx: &Cx<'_>,
        record: &ReplicatedCall,
        early: &ReplicatedSetup,
    ) -> Option<ParsedRecord> {
        let received = sip::parse(early.invite.clone(), &cx.env.config.limits).ok()?;
        let trunk = restored_leg(cx, &record.a)?.trunk;
        let invite = changed(cx, &received, &early.changed, &trunk.config)?;
        let mut a = early_leg(cx, &record.a, body::sdp(&invite).as_ref(), None)?;
        a.user = user_in_record(cx, record, Side::A, &a);
        let flow = Flow {
            interface: a.hop.interface,
            transport: early.transport,
            local: early.local,
            remote: early.remote,
            conn: None,
        };
        let targets = early.attempts.iter().map(|attempt| ParsedTarget::read(cx, attempt));
        let targets: Vec<ParsedTarget> = targets.collect::<Option<_>>()?;
        (!targets.is_empty()).then_some(ParsedRecord { targets, received, invite, flow, a })
    }
}

impl ParsedTarget {
    fn read(cx: &Cx<'_>, record: &ReplicatedAttempt) -> Option<ParsedTarget> {
        let request = sip::parse(record.request.clone(), &cx.env.config.limits).ok()?;
        let via = request.via().ok()?;
        let sent = body::sdp(&request);
        let mut leg = early_leg(cx, &record.leg, None, sent.as_ref())?;
        leg.dialog = Dialog { remote_seq: None, ..record.leg.dialog.clone() }.into();
        leg.dialog.raise_min_se(record.min_se);
        let forks = record.forks.iter().map(|fork| {
            let mut leg = early_leg(cx, &fork.leg, None, sent.as_ref())?;
            leg.dialog.raise_min_se(record.min_se);
            if let Some(rseq) = fork.rseq {
                leg.dialog.take_rseq(rseq);
            }
            Some(leg)
        });
        Some(ParsedTarget {
            branch: Branch::parse(via.branch().as_bytes())?,
            by_tcp: leg.hop.target.transport == Transport::Udp
                && via.transport.eq_ignore_ascii_case("TCP"),
            forks: forks.collect::<Option<_>>()?,
            leg,
        })
    }
}

/// Restores a leg. SDPs that its record left out are taken from the messages.
fn early_leg(
    cx: &Cx<'_>,
    record: &ReplicatedLeg,
    received: Option<&Bytes>,
    sent: Option<&Bytes>,
) -> Option<Leg> {
    let mut leg = restored_leg(cx, record)?;
    leg.sdp.complete(received, sent);
    // No 2xx has come yet, so no ACK can be due.
    leg.dialog = Dialog::clone(&leg.dialog).into();
    leg.origin = record.next_hop.map(|addr| addr.ip());
    Some(leg)
}

/// Rebuilds the set-up of a ringing call from its record, with its attempts and early dialogs, and registers
/// their tags so that later messages find the call.
pub(crate) fn restored_setup(
    cx: &mut Cx<'_>,
    key: CallKey,
    record: &ReplicatedCall,
    early: &ReplicatedSetup,
    (server, plan): (ServerId, Plan),
    found: &ParsedRecord,
) -> Box<Setup> {
    let a_tag: Arc<str> = record.a.dialog.local_tag.clone();
    cx.env.dialogs.begun(a_tag.clone(), key, Side::A, 0);
    let offered = body::sdp(&found.invite).is_some();
    let mut attempts = SmallVec::new();
    for ((number, record), parsed) in (1..).zip(&early.attempts).zip(&found.targets) {
        cx.env.dialogs.begun(parsed.leg.dialog.local_tag.clone(), key, Side::B, 0);
        let mut forks = SmallVec::new();
        for (fork, leg) in record.forks.iter().zip(&parsed.forks) {
            let tag: Arc<str> = fork.a_tag.as_str().into();
            cx.env.dialogs.begun(tag.clone(), key, Side::A, fork.number);
            forks.push(Fork {
                number: fork.number,
                a_tag: tag,
                leg: Box::new(leg.clone()),
                reliable: fork.reliable.map(|(a_rseq, b_rseq)| ReliableMap { a_rseq, b_rseq }),
                // The record does not say whether A has acknowledged an SDP, so the 2xx repeats it.
                offer_answer: OfferAnswer {
                    described: fork.described,
                    acknowledged: false,
                    changed: fork.changed && offered,
                    is_callee_unaware: fork.is_callee_unaware,
                    is_caller_unaware: fork.is_caller_unaware,
                },
                a_seq: None,
                settled: false,
            });
        }
        attempts.push(Box::new(Attempt {
            number,
            leg: Some(Box::new(parsed.leg.clone())),
            forks,
            proceeding: record.proceeding,
            retries: Retries::restored(record.challenges),
            ..Attempt::default()
        }));
    }
    let permit = found.targets.first().and_then(|p| cx.env.routing.carry_on(cx.now, &p.leg.trunk));
    let permits = permit.into_iter().map(|permit| (0, permit)).collect();
    let forks = || early.attempts.iter().flat_map(|a| &a.forks);
    let a_tag_spent = forks().any(|f| f.described && *f.a_tag == *a_tag);
    let count = u16::try_from(attempts.len()).unwrap_or(u16::MAX);
    let mut setup = Setup::new(server, found.invite.clone(), offered, found.flow, a_tag, plan);
    setup.stage = Stage::Trying(Box::new(Trying { permits, attempts, ..Trying::default() }));
    setup.a_tag_spent = a_tag_spent;
    setup.received = found.received.clone();
    setup.search.next_hop = 1;
    setup.search.targets = 1;
    setup.search.attempts = count;
    setup
}

impl Dialer<'_> {
    /// Continues with our INVITE where the other node left it, for the rest of the ringing time.
    pub(crate) fn resume_attempt(
        &mut self,
        cx: &mut Cx<'_>,
        number: u16,
        record: &ReplicatedAttempt,
        branch: Branch,
        by_tcp: bool,
    ) {
        let CallAccount { key, ref facts, .. } = self.account;
        let ring_default = cx.env.config.calls.ring_timeout;
        let started_ms = facts.ringing_ms().unwrap_or(facts.started_ms());
        let has_next_target = self.setup.search.has_next_target(cx);
        let ring_of_user = self.setup.trying().and_then(|trying| trying.ring);
        let ring_of_member = self.setup.search.redirections.member_ring;
        let Some(attempt) = self.setup.attempt_mut(number) else { return };
        let Some(leg) = &attempt.leg else { return };
        let dest = match wire::destination(&leg.hop) {
            Destination::Target { interface, target } if by_tcp => Destination::Target {
                interface,
                target: Target { transport: Transport::Tcp, ..target },
            },
            dest => dest,
        };
        // A target that has responded keeps the rest of its ring time. For a silent target, the failover timer
        // starts again.
        if record.proceeding {
            let all = ring_of_user.or(leg.trunk.config.ring_timeout).unwrap_or(ring_default);
            let rung = Duration::from_millis(cx.unix_ms().saturating_sub(started_ms));
            // A member has the rest of its own ring time already.
            attempt.ring_until.get_or_insert(cx.now + all.saturating_sub(rung));
            if attempt.forks.is_empty() {
                attempt.await_progress(cx.now, has_next_target);
            }
            // The record has no statuses, but an early dialog without SDP nearly always begins with 180.
            if attempt.forks.iter().any(|fork| !fork.offer_answer.described) {
                attempt.alerted_at = Some(cx.now.checked_sub(rung).unwrap_or(cx.now));
            }
            attempt.arm_ringing(cx, key);
        } else if let Some(left) =
            leg.trunk.config.failover.no_answer.into_iter().chain(ring_of_member).min()
        {
            attempt.timer = Some(cx.arm(cx.now + left, key, CallTimer::Attempt(number)));
        }
        let request = ClientRequest {
            owner: Purpose::Invite { call: key, attempt: number },
            branch,
            method: Method::Invite,
            dest,
            data: record.request.clone(),
            timeout: None,
            large: Large::Udp,
        };
        match cx.env.txn.adopt_client(cx.now, request, record.proceeding) {
            Ok(client) => attempt.client = Some(client),
            Err(_) => self.attempt_failed(cx, number, 503, None),
        }
    }
}
