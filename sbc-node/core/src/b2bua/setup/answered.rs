//! The 2xx of leg B: one fork wins, the dialog is committed, and the caller gets the answer.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::progress::end_forks;
use crate::b2bua::call::{
    Answered, Attempt, Call, CallKey, CallTimer, Committing, DialogRef, Established, FORK_OVER,
    Fork, Leg, OfferAnswer, OkWait, OwedPrack, Phase, Setup, Step,
};
use crate::b2bua::early_offer::offers_early;
use crate::b2bua::env::Cx;
use crate::b2bua::hide::{self, Crossing};
use crate::b2bua::passing::{Passing, Refusal, Role};
use crate::b2bua::reason::EndHeaders;
use crate::b2bua::restore::{answer_record, leg_record};
use crate::b2bua::stray::hang_up_stray;
use crate::b2bua::{body, wire};
use crate::contract::{CdrAttempt, EndCause, EndedBy, Record, Written};
use crate::dialog::{self, Dialog, SessionTimer, Wish};
use crate::media::Side;
use crate::routing::{SessionTimerMode, SessionTimerPolicy};
use crate::sip::{Builder, HeaderName, Message};
use crate::transaction::OkRetransmit;

impl Call {
    /// A 2xx to the INVITE of an attempt. The caller has no final response yet.
    pub(crate) fn answered(&mut self, cx: &mut Cx<'_>, number: u16, message: &Message) {
        let Phase::Setup(setup) = &self.phase else { return };
        if let Some(committing) = &setup.committing {
            if !is_answer_in(&committing.b.dialog, message) {
                hang_up_stray(cx, message, None);
            }
            return;
        }
        if let Err(refusal) = self.win(cx, number, message) {
            // The call fails because of us. B has answered, so it gets an ACK and a BYE.
            hang_up_stray(cx, message, None);
            self.forget_tag(cx, message.from_tag());
            self.abandon(cx, EndHeaders::default());
            let retry = refusal.retry.then_some(cx.env.config.calls.retry_after_s);
            let by = EndedBy::Sbc(EndCause::Media);
            self.fail(cx, refusal.status, refusal.reason, None, retry, by);
        }
    }

    /// Makes the fork that answered leg B, and writes the 2xx for A.
    fn win(&mut self, cx: &mut Cx<'_>, number: u16, message: &Message) -> Result<(), Refusal> {
        let mut winner = self.settle_on(cx, number, message)?;
        self.set_identity(Side::B, message);
        self.stop_ringback();
        self.plan_recording(cx, &winner.leg);
        let sdp = self.final_sdp(cx, &mut winner, message)?;
        self.start_session_timers(cx, message, &mut winner.leg);
        let Winner { leg, offer_answer, offered } = winner;
        let mut answered = Answered {
            status: message.status().unwrap_or(200),
            ok: Bytes::new(),
            client_seq: message.cseq().map_or(1, |c| c.number),
            offer_in_ok: false,
        };
        if let Some(by) = self.referred_by() {
            self.target_answered(cx, by, leg, answered);
            return Ok(());
        }
        answered.ok = self.ok_text(cx, message, &leg, sdp).ok_or(LOST)?;
        // Without an offer in the INVITE, the first reliable response carries it (RFC 3261 §13.2.1).
        answered.offer_in_ok = !offered && !offer_answer.acknowledged;
        match (&self.recording, &mut self.phase) {
            // The recording begins first, and then commits the answer (`recording/update.rs`).
            (Some(_), Phase::Setup(setup)) => {
                setup.committing = Some(Committing { store: None, b: leg, answered });
            }
            (_, _) => self.commit(cx, leg, answered),
        }
        Ok(())
    }

    /// The SDP of the 2xx, rewritten for A; `None` if A needs none in its 2xx.
    fn final_sdp(
        &mut self,
        cx: &mut Cx<'_>,
        winner: &mut Winner,
        message: &Message,
    ) -> Result<Option<Bytes>, Refusal> {
        let Winner { leg, offer_answer, offered } = winner;
        // A session agreed on before the 2xx stays in force, even if the 2xx repeats an older SDP.
        let agreed = offer_answer.changed || (offer_answer.acknowledged && !*offered);
        let fresh = if agreed { None } else { body::sdp(message) };
        // A has an SDP already if it acknowledged one by PRACK. Otherwise the 2xx repeats it (RFC
        // 3261 §13.2.1).
        let needed = fresh.is_some() || !offer_answer.acknowledged;
        // A 2xx without an SDP confirms the one of an earlier response. It is applied again,
        // because other forks may have taken over the media since.
        let confirms = if *offered { offer_answer.described } else { offers_early(cx, leg) };
        let known = if confirms { leg.sdp.remote.clone() } else { None };
        let Some(sdp) = fresh.or(known) else { return Ok(None) };
        let role = if *offered { Role::Answer } else { Role::Offer };
        let passing = Passing { from: Side::B, role, sdp: &sdp, writer: leg, reader: &mut self.a };
        let written = self.media.pass(cx, passing)?;
        Ok(needed.then_some(written))
    }

    /// The call that asked for this one by REFER.
    fn referred_by(&self) -> Option<CallKey> {
        let Phase::Setup(setup) = &self.phase else { return None };
        setup.referred.as_ref().map(|referred| referred.by)
    }

    /// Keeps the 2xx of a transfer target until the leg that it will be connected to is free.
    fn target_answered(&mut self, cx: &mut Cx<'_>, by: CallKey, b: Leg, answered: Answered) {
        self.facts.answered_ms = Some(cx.unix_ms());
        if let Phase::Setup(setup) = &mut self.phase {
            setup.committing = Some(Committing { store: None, b, answered });
        }
        cx.env.transfers.push_back(Step::Answered { by, call: self.key });
    }

    /// Accepts the 2xx of a transfer target, which is connected now.
    pub(crate) fn accept_target(&mut self, cx: &mut Cx<'_>) {
        let committing = self.setup_mut().and_then(|setup| setup.committing.take());
        let Some(Committing { b, answered, .. }) = committing else { return };
        self.has_answered(cx, b, answered.status);
        self.send_ack(cx, Side::B, answered.client_seq, None);
        self.media.settle();
        self.media.free_spares(cx);
        self.arm_session(cx, Side::B);
        self.arm_duration(cx);
    }

    /// Chooses the fork that becomes leg B and ends all others.
    fn settle_on(
        &mut self,
        cx: &mut Cx<'_>,
        number: u16,
        message: &Message,
    ) -> Result<Winner, Refusal> {
        let fork_number = self.fork_of(cx, number, message).ok_or(LOST)?;
        let Some(mut attempt) = self.take_attempt(number) else {
            cx.bug("the fork that answered has no attempt");
            return Err(LOST);
        };
        cx.disarm(&mut attempt.timer);
        attempt.rings(cx.now);
        if let Some(leg) = &attempt.leg {
            leg.trunk.note_end(true);
        }
        self.leave_attempts(cx, EndHeaders::reason(ELSEWHERE));
        self.refuse_pending(cx, |exchange| exchange.fork != fork_number);
        end_forks(cx, &attempt);
        let Some(mut fork) = take_fork(&mut attempt, fork_number) else {
            cx.bug("the fork that answered is in another attempt");
            return Err(LOST);
        };
        let Phase::Setup(setup) = &mut self.phase else { return Err(LOST) };
        let trying = setup.trying.take();
        let offered = setup.offered;
        if let Some(target) = setup.plan.targets.get(attempt.hop) {
            let scripted =
                attempt.scripted.as_ref().and_then(|scripted| scripted.called.as_deref());
            let called = scripted.unwrap_or(&target.numbers.ruri);
            if *called != *self.facts.billing.number {
                self.facts.billing.number = called.into();
            }
        }
        let routes = wire::route_set(message, true);
        setup.settled = fork.settled && routes == fork.leg.dialog.routes;
        fork.leg.dialog.routes = routes;
        cx.disarm(&mut setup.reliable_timer);
        self.owed_prack = owed_prack(setup, &fork, message);
        self.take_tag(cx, fork.a_tag);
        self.a.dialog.remote_seq = fork.a_seq;
        // The call keeps the permit of the target that answered.
        let mut permits = trying.into_iter().flat_map(|trying| trying.permits);
        let permit = permits.find(|(hop, _)| *hop == attempt.hop);
        self.permits.extend(permit.map(|(_, permit)| permit));
        self.facts.attempts.push(CdrAttempt {
            trunk: fork.leg.trunk.config.name.clone(),
            peer: Some(fork.leg.hop.target.addr),
            status: message.status().unwrap_or(200),
            cause: None,
            said: None,
        });
        Ok(Winner { leg: fork.leg, offer_answer: fork.offer_answer, offered })
    }

    /// Makes the tag by which A knows the winning fork the local tag of leg A. A may go on using
    /// the tag of the first early dialog for a while.
    fn take_tag(&mut self, cx: &mut Cx<'_>, tag: Arc<str>) {
        let dialog = DialogRef { call: self.key, side: Side::A, fork: 0 };
        cx.env.tags.insert(tag.clone(), dialog);
        let first = std::mem::replace(&mut self.a.dialog.local_tag, tag);
        if first == self.a.dialog.local_tag {
            return;
        }
        if let Some(dialog) = cx.env.tags.get_mut(&first) {
            dialog.fork = FORK_OVER;
        }
        self.keep_tag(cx, first);
    }

    /// Negotiates the session timer of each leg on its own (RFC 4028).
    fn start_session_timers(&mut self, cx: &mut Cx<'_>, message: &Message, b: &mut Leg) {
        let Phase::Setup(setup) = &self.phase else { return };
        b.timer = wish(&b.trunk.config.session_timer)
            .and_then(|wish| SessionTimer::of_uac(wish, wire::session_expires(message), cx.now));
        if let Some(wish) = wish(&self.a.trunk.config.session_timer) {
            let min = setup.invite.number(HeaderName::MinSe).ok().flatten();
            let asked = wire::session_expires(&setup.invite);
            // An interval that is too small was refused when the INVITE came.
            let sent = dialog::answer(wish, self.a.peer.timer, asked, min).unwrap_or(None);
            self.a.timer = SessionTimer::of_uas(sent, cx.now);
        }
    }

    /// The 2xx as A receives it.
    fn ok_text(
        &self,
        cx: &Cx<'_>,
        message: &Message,
        b: &Leg,
        sdp: Option<Bytes>,
    ) -> Option<Bytes> {
        let Phase::Setup(setup) = &self.phase else { return None };
        let status = message.status()?;
        let tag = &self.a.dialog.local_tag;
        let mut out = cx.response(&setup.received, &setup.flow, status, "", Some(tag));
        let listener = cx.listener(&self.a.hop)?;
        wire::write_dialog(cx, &mut out, &setup.invite, &self.a.hop, self.a.dialog.secure);
        out.header(HeaderName::Allow, wire::Allow { to: &self.a.trunk.config, other: &b.peer });
        self.supported(&mut out, b);
        write_session_expires(&mut out, self.a.timer.as_ref(), self.a.peer.timer);
        let way = Crossing {
            private: self.is_private(Side::B),
            ..Crossing::new(&b.trunk.config, &self.a.trunk.config, &listener.advertise_host)
        };
        hide::cross(&mut out, message, &way);
        Some(match sdp {
            Some(sdp) => out.finish_with("application/sdp", &sdp),
            None => out.finish(),
        })
    }

    /// Writes Supported: our own extensions, and those that the other leg supports.
    fn supported(&self, out: &mut Builder, other: &Leg) {
        let mut tags: smallvec::SmallVec<[&str; 4]> = smallvec::SmallVec::new();
        tags.extend(["timer", "from-change"]);
        if other.peer.rel100 {
            tags.push("100rel");
        }
        if other.peer.replaces {
            tags.push("replaces");
        }
        out.header(HeaderName::Supported, wire::Tags(&tags));
    }

    /// Holds the 2xx back until the dialog is replicated, if that is configured.
    pub(crate) fn commit(&mut self, cx: &mut Cx<'_>, b: Leg, answered: Answered) {
        let now_ms = cx.unix_ms();
        self.facts.answered_ms = Some(now_ms);
        let Some(wait) = cx.env.config.calls.commit_wait else {
            self.facts.replicated = false;
            self.relay_ok(cx, b, answered);
            return self.report_answered(cx);
        };
        let leg = leg_record(cx, &b);
        let mut record = self.record(cx, leg);
        if let Phase::Setup(setup) = &self.phase {
            let body = self.a.sdp.local.as_deref().unwrap_or_default();
            record.answer =
                answer_record(&answered.ok, body, &setup.flow, setup.offered, setup.seq);
        }
        if self.facts.written == Written::Never {
            self.facts.written = Written::Unsure;
        }
        let store = cx.store(self.key, Record::Call(Box::new(record)), Some(wait));
        if let Phase::Setup(setup) = &mut self.phase {
            setup.committing = Some(Committing { store: Some(store), b, answered });
        }
    }

    /// The dialog is committed, or the wait for it ran out.
    pub(crate) fn stored(
        &mut self,
        cx: &mut Cx<'_>,
        store: crate::contract::StoreId,
        replicated: bool,
    ) {
        if replicated {
            self.facts.written = Written::Committed;
        }
        let Phase::Setup(setup) = &mut self.phase else {
            // After the answer, the only write that is awaited is the first one of a transferred
            // call.
            self.facts.replicated |= replicated && self.facts.billing.transfer_of.is_some();
            return;
        };
        let committing = setup.committing.take_if(|committing| committing.store == Some(store));
        let Some(Committing { b, answered, .. }) = committing else { return };
        self.facts.replicated = replicated;
        if !replicated {
            cx.env.stats.unreplicated += 1;
        }
        self.relay_ok(cx, b, answered);
    }

    /// Sends the 2xx to the caller and drops the state of the set-up.
    pub(super) fn relay_ok(&mut self, cx: &mut Cx<'_>, b: Leg, answered: Answered) {
        let Answered { status, ok, client_seq, offer_in_ok } = answered;
        let Some(setup) = self.has_answered(cx, b, status) else {
            return cx.bug("the caller gets a second final response");
        };
        cx.respond(self.recipient(Side::A), &setup.flow, setup.server, status, ok.clone());
        let schedule = OkRetransmit::new(cx.now, &cx.env.txn.config().timers);
        let timer = cx.arm(schedule.deadline(), self.key, CallTimer::Ok);
        let wait = OkWait {
            side: Side::A,
            server: setup.server,
            flow: setup.flow,
            status,
            server_seq: setup.seq,
            client_seq: Some(client_seq),
            ok,
            schedule,
            timer,
            offer_in_ok,
            in_dialog: false,
        };
        if let Some(up) = self.up_mut() {
            up.ok_wait = Some(Box::new(wait));
        }
        self.follow(cx, Side::A, 0);
        if !setup.settled {
            self.follow(cx, Side::B, 0);
        }
        self.arm_session(cx, Side::A);
        self.arm_session(cx, Side::B);
        self.arm_duration(cx);
    }

    /// Ends the set-up. Returns its state.
    fn has_answered(&mut self, cx: &mut Cx<'_>, b: Leg, status: u16) -> Option<Box<Setup>> {
        let up = Phase::Up(Box::new(Established::new(b)));
        let Phase::Setup(setup) = std::mem::replace(&mut self.phase, up) else { return None };
        self.facts.status = status;
        self.facts.reason = crate::sip::reason_phrase(status).into();
        self.media.stale = true;
        cx.env.stats.answered += 1;
        cx.env.stats.calls_up += 1;
        cx.script_answered(self);
        Some(setup)
    }

    /// The call duration limit: the least of the node's and both trunks'.
    fn arm_duration(&mut self, cx: &mut Cx<'_>) {
        let Phase::Up(up) = &mut self.phase else { return };
        let limits = [
            cx.env.config.calls.max_duration,
            self.a.trunk.config.max_duration,
            up.b.trunk.config.max_duration,
        ];
        let Some(limit) = limits.into_iter().flatten().min() else { return };
        let ms = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
        self.facts.ends_by_ms = Some(cx.unix_ms().saturating_add(ms));
        up.timers.duration = Some(cx.arm(cx.now + limit, self.key, CallTimer::Duration));
    }

    /// A retransmitted 2xx of leg B: its ACK was lost, or A has not sent one yet.
    pub(crate) fn ok_again(&mut self, cx: &mut Cx<'_>, side: Side, message: &Message) {
        let Some(leg) = self.leg(side) else { return hang_up_stray(cx, message, None) };
        if !is_answer_in(&leg.dialog, message) {
            return hang_up_stray(cx, message, None);
        }
        let seq = message.cseq().map_or(0, |c| c.number);
        // Before A's first ACK there is nothing to repeat.
        let Some((acked, with_body)) = leg.acked else { return };
        if seq > acked {
            return;
        }
        // Only the ACK of the latest INVITE can still have its body.
        let sdp = if with_body && acked == seq { leg.sdp.local.clone() } else { None };
        self.send_ack(cx, side, seq, sdp);
    }
}

/// The fork that answered.
struct Winner {
    leg: Leg,
    /// The state of offer/answer with it.
    offer_answer: OfferAnswer,
    /// The INVITE had an offer.
    offered: bool,
}

/// The refusal used if a 2xx arrives after its call has lost the set-up state.
const LOST: Refusal = Refusal { status: 500, reason: "", retry: false };

/// Takes a fork out of the attempt that it belongs to.
fn take_fork(attempt: &mut Attempt, number: u8) -> Option<Fork> {
    let at = attempt.forks.iter().position(|fork| fork.number == number)?;
    let mut fork = attempt.forks.swap_remove(at);
    // Some gateways answer in a 183 with one tag, and send a 2xx without an SDP with another.
    if !fork.offer_answer.described
        && let Some(described) = attempt.forks.iter().find(|f| f.offer_answer.described)
    {
        fork.offer_answer.described = true;
        fork.leg.sdp.remote = described.leg.sdp.remote.clone();
    }
    Some(fork)
}

/// The PRACK that A still owes when the INVITE is answered (RFC 3262 §3).
fn owed_prack(setup: &mut Setup, fork: &Fork, message: &Message) -> Option<OwedPrack> {
    let waiting = setup.reliable.waiting.take()?;
    let a = (waiting.rseq, setup.seq);
    let invite = message.cseq().map_or(1, |c| c.number);
    // B's response was reliable too if its RSeq maps to the one that A got.
    let reliable = fork.reliable.filter(|map| map.a_rseq == waiting.rseq);
    let b = reliable.map(|map| (map.b_rseq, invite));
    Some(OwedPrack { a, b, offered: setup.offered })
}

/// The Reason for the other phones of a user to stop ringing (RFC 3326).
const ELSEWHERE: &str = "SIP;cause=200;text=\"Call completed elsewhere\"";

/// Whether a response belongs to this dialog. The tag alone is not enough: two phones may choose
/// the same tag.
fn is_answer_in(dialog: &Dialog, message: &Message) -> bool {
    dialog.is(message.call_id().unwrap_or(""), message.to_tag().unwrap_or(""))
}

/// The session timer settings of a trunk; `None` if it does not use them.
pub(crate) fn wish(policy: &SessionTimerPolicy) -> Option<Wish> {
    let seconds = |d: Duration| u32::try_from(d.as_secs()).unwrap_or(u32::MAX);
    let always = match policy.mode {
        SessionTimerMode::Off => return None,
        SessionTimerMode::Accept => false,
        SessionTimerMode::Require => true,
    };
    Some(Wish { always, expires_s: seconds(policy.expires), min_s: seconds(policy.min_se) })
}

/// Writes Session-Expires of our 2xx, and Require if the peer has to refresh (RFC 4028 §9).
pub(crate) fn write_session_expires(
    out: &mut Builder,
    timer: Option<&SessionTimer>,
    peer_knows: bool,
) {
    let Some(timer) = timer else { return };
    let refresher = if timer.we_refresh { "uas" } else { "uac" };
    // A peer without support would not understand the header.
    if peer_knows {
        if !timer.we_refresh {
            out.header(HeaderName::Require, "timer");
        }
        out.header(HeaderName::SessionExpires, (timer.expires_s, ";refresher=", refresher));
    }
}
