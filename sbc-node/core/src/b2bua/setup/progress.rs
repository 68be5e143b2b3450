//! Provisional responses of leg B, and the early dialogs that they create (RFC 3261 §13.2.2.1).

use crate::b2bua::call::{
    Attempt, Call, CallTimer, DialogRef, FORK_OVER, Fork, OfferAnswer, Phase, Referred,
    ReliableMap, Step,
};
use crate::b2bua::early_offer::offers_early;
use crate::b2bua::env::Cx;
use crate::b2bua::hide::{self, Crossing};
use crate::b2bua::passing::{Passing, Role};
use crate::b2bua::{body, wire};
use crate::dialog::{Incoming, take_rseq};
use crate::media::Side;
use crate::sip::{HeaderName, Message};
use bytes::Bytes;
use std::sync::Arc;

/// Tags of ended or further early dialogs that are kept for leg A, per call. Beyond that the oldest
/// are dropped.
const EARLY_TAGS_MAX: usize = 32;
const NO_SETUP: &str = "a provisional response is relayed after the set-up";

impl Call {
    /// A provisional response to the INVITE of attempt n.
    pub(crate) fn progress(&mut self, cx: &mut Cx<'_>, number: u16, message: &Message) {
        self.attempt_proceeds(cx, number);
        let status = message.status().unwrap_or(100);
        let held = self.setup_mut().is_none_or(|s| s.committing.is_some());
        if status == 100 || held {
            return;
        }
        if let Some(attempt) = self.attempt_mut(number) {
            attempt.rings(cx.now);
        }
        let known = self.fork_count();
        let Some(fork) = self.fork_of(cx, number, message) else { return };
        let rseq = reliable_rseq(message);
        if let Some(got) = rseq {
            let Some(f) = self.fork_mut(fork) else { return cx.bug("a new fork is lost") };
            if take_rseq(&mut f.rseq, got) == Incoming::Drop {
                return;
            }
        }
        self.set_identity(Side::B, message);
        let answer = self.early_answer(cx, fork, message, rseq.is_some());
        let has_changed = self.fork_count() > known || answer.is_some() || rseq.is_some();
        self.relay_progress(cx, fork, message, answer, rseq);
        if status == 180 {
            self.ring_back(cx);
        }
        if has_changed {
            self.store_early(cx);
        }
    }

    /// The fork that a response belongs to, created if its To tag is new. `None` when the call
    /// already has as many forks as it may hold.
    pub(crate) fn fork_of(
        &mut self,
        cx: &mut Cx<'_>,
        attempt: u16,
        message: &Message,
    ) -> Option<u8> {
        let forks_max = u8::try_from(cx.env.config.calls.max_forks).unwrap_or(u8::MAX);
        let tag = message.to_tag().unwrap_or("");
        let Phase::Setup(setup) = &mut self.phase else { return None };
        let trying = setup.trying.as_mut()?;
        let number = (0..forks_max).find(|n| trying.forks().all(|f| f.number != *n));
        let apart = trying.forks().all(|f| f.a_tag != setup.a_tag);
        let attempt = trying.attempts.iter_mut().find(|a| a.number == attempt)?;
        if let Some(fork) = attempt.forks.iter_mut().find(|f| *f.leg.dialog.remote_tag == *tag) {
            let leg = &mut fork.leg;
            wire::read_peer(message, &mut leg.peer);
            if wire::refresh_target(message, leg) {
                fork.settled = wire::follow_target(cx, leg).is_none();
            }
            return Some(fork.number);
        }
        let number = number?;
        let mut leg = attempt.leg.clone()?;
        leg.dialog.remote_tag = tag.into();
        leg.dialog.routes = wire::route_set(message, true);
        wire::read_peer(message, &mut leg.peer);
        wire::refresh_target(message, &mut leg);
        let settled = wire::follow_target(cx, &mut leg).is_none();
        // A sees each fork as an early dialog with a tag of its own (RFC 3261 §13.2.2.4).
        let a_tag = if apart && !setup.a_tag_spent {
            setup.a_tag.clone()
        } else {
            cx.ids().tag(self.hint).as_str().into()
        };
        let by_tag = DialogRef { call: self.key, side: Side::A, fork: number };
        cx.env.tags.insert(a_tag.clone(), by_tag);
        attempt.forks.push(Fork {
            number,
            a_tag: a_tag.clone(),
            leg,
            rseq: None,
            reliable: None,
            offer_answer: OfferAnswer::default(),
            a_seq: Some(setup.seq),
            settled,
        });
        if a_tag != setup.a_tag {
            self.keep_tag(cx, a_tag);
        }
        Some(number)
    }

    /// Keeps the tag of an early dialog in the table until the call is gone.
    pub(crate) fn keep_tag(&mut self, cx: &mut Cx<'_>, tag: Arc<str>) {
        if self.early_tags.len() >= EARLY_TAGS_MAX {
            cx.env.tags.remove(&self.early_tags.remove(0));
        }
        self.early_tags.push(tag);
    }

    fn fork_count(&mut self) -> usize {
        self.setup_mut().and_then(|s| s.trying.as_ref()).map_or(0, |t| t.forks().count())
    }

    pub(crate) fn fork_mut(&mut self, fork: u8) -> Option<&mut Fork> {
        self.setup_mut()?.trying.as_mut()?.fork_mut(fork)
    }

    /// Rewrites the SDP of a provisional response for A. If the INVITE had no offer, a reliable
    /// response may carry one (RFC 3262 §5); an unreliable one may not.
    fn early_answer(
        &mut self,
        cx: &mut Cx<'_>,
        fork: u8,
        message: &Message,
        reliable: bool,
    ) -> Option<Bytes> {
        let sdp = body::sdp(message)?;
        let Call { phase: Phase::Setup(setup), media, a, .. } = self else { return None };
        let offered = setup.offered;
        let fork = setup.trying.as_mut()?.fork_mut(fork).filter(|f| !f.offer_answer.changed)?;
        if !offered && offers_early(cx, &fork.leg) {
            // The SDP answers our own offer. The caller gets an offer with the 2xx.
            fork.leg.sdp.remote = Some(sdp);
            return None;
        }
        if !offered && !reliable {
            return None;
        }
        let role = if offered { Role::Answer } else { Role::Offer };
        let passing = Passing { from: Side::B, role, sdp: &sdp, writer: &mut fork.leg, reader: a };
        match media.pass(cx, passing) {
            Ok(text) => {
                media.fork = fork.number;
                setup.a_tag_spent |= fork.a_tag == setup.a_tag;
                fork.offer_answer.described = true;
                Some(text)
            }
            // The caller gets the ringing without early media. The 2xx decides about the session.
            Err(_) => {
                cx.env.stats.media_errors += 1;
                None
            }
        }
    }

    fn relay_progress(
        &mut self,
        cx: &mut Cx<'_>,
        fork: u8,
        message: &Message,
        answer: Option<Bytes>,
        rseq: Option<u32>,
    ) {
        let a_reliable = self.a.peer.rel100;
        if let Some(rseq) = rseq.filter(|_| !a_reliable) {
            self.own_prack(cx, fork, rseq, message);
        }
        let Phase::Setup(setup) = &mut self.phase else { return cx.bug(NO_SETUP) };
        let must = setup.requires_100rel;
        if let Some(Referred { by, .. }) = setup.referred {
            let status = message.status().unwrap_or(180);
            cx.env.transfers.push_back(Step::Progress { by, status });
            let now_ms = cx.unix_ms();
            self.facts.ringing_ms.get_or_insert(now_ms);
            return;
        }
        let reliably = a_reliable && (rseq.is_some() || must);
        if reliably && setup.reliable.waiting.is_some() {
            // Only one reliable response may be outstanding (RFC 3262 §3). B retransmits a reliable
            // response until our PRACK, so its RSeq is treated as not seen. An unreliable one is
            // dropped; the next response replaces it.
            if let Some(rseq) = rseq
                && let Some(fork) = self.fork_mut(fork)
            {
                fork.rseq = rseq.checked_sub(1);
            }
            return;
        }
        let a_rseq = reliably.then(|| setup.reliable.next_rseq());
        let server = setup.server;
        let flow = setup.flow;
        let status = message.status().unwrap_or(180);
        let described = answer.is_some();
        let Some(data) = self.progress_text(cx, fork, message, answer, a_rseq) else { return };
        let now_ms = cx.unix_ms();
        self.facts.ringing_ms.get_or_insert(now_ms);
        if let Some(a_rseq) = a_rseq {
            let t1 = cx.env.txn.config().timers.t1;
            let timer = cx.arm(cx.now + t1, self.key, CallTimer::Reliable);
            let Phase::Setup(setup) = &mut self.phase else { return cx.bug(NO_SETUP) };
            setup.reliable.wait_for(a_rseq, status, (data.clone(), described), cx.now, t1);
            setup.reliable_timer = Some(timer);
            if let (Some(b_rseq), Some(f)) = (rseq, self.fork_mut(fork)) {
                f.reliable = Some(ReliableMap { a_rseq, b_rseq });
            }
        }
        cx.respond(self.recipient(Side::A), &flow, server, status, data);
    }

    /// The provisional response as A receives it.
    fn progress_text(
        &mut self,
        cx: &mut Cx<'_>,
        fork: u8,
        message: &Message,
        answer: Option<Bytes>,
        rseq: Option<u32>,
    ) -> Option<Bytes> {
        let Phase::Setup(setup) = &self.phase else { return None };
        let fork = setup.trying.as_ref()?.fork(fork)?;
        let status = message.status()?;
        let mut out = cx.response(&setup.received, &setup.flow, status, "", Some(&fork.a_tag));
        let listener = cx.listener(&self.a.hop)?;
        wire::write_dialog(cx, &mut out, &setup.invite, &self.a.hop, self.a.dialog.secure);
        let allow = wire::Allow { to: &self.a.trunk.config, other: &fork.leg.peer };
        out.header(HeaderName::Allow, allow);
        if let Some(rseq) = rseq {
            out.header(HeaderName::Require, "100rel").header(HeaderName::RSeq, rseq);
        }
        let from = &fork.leg.trunk.config;
        let way = Crossing {
            private: self.is_private(Side::B),
            ..Crossing::new(from, &self.a.trunk.config, &listener.advertise_host)
        };
        hide::cross(&mut out, message, &way);
        Some(match answer {
            Some(sdp) => out.finish_with("application/sdp", &sdp),
            None => out.finish(),
        })
    }
}

/// The RSeq of a response that has to be acknowledged by PRACK (RFC 3262 §3).
fn reliable_rseq(message: &Message) -> Option<u32> {
    if !message.lists(HeaderName::Require, "100rel") {
        return None;
    }
    message.number(HeaderName::RSeq).ok().flatten()
}

/// Marks the early dialogs of an attempt as over. Leg A may not know that yet.
pub(crate) fn end_forks(cx: &mut Cx<'_>, attempt: &Attempt) {
    attempt.forks.iter().for_each(|fork| end_fork(cx, fork));
}

/// Marks one early dialog as over.
pub(crate) fn end_fork(cx: &mut Cx<'_>, fork: &Fork) {
    if let Some(dialog) = cx.env.tags.get_mut(&fork.a_tag) {
        dialog.fork = FORK_OVER;
    }
}
