//! Provisional responses of leg B, and the early dialogs that they create (RFC 3261 §13.2.2.1).

use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::call::{Fork, Leg, OfferAnswer, Referred, ReliableMap, Step};
use crate::dialogs::UserAgent;
use crate::env::Cx;
use crate::inbound::tenancy;
use crate::invite_dialog::ResponsePath;
use crate::media::Side;
use crate::message::hide::{self, Crossing};
use crate::message::{body, charging_vector, early_media, ims, wire};
use crate::offer_answer::early_offer::offers_early;
use crate::offer_answer::passing::{Passing, Role};
use crate::parts::Responder;
use crate::service;
use crate::sip::{Builder, HeaderName, Message};

/// Tags of ended or further early dialogs that are kept for leg A, per call. Beyond that the oldest
/// are dropped.
const EARLY_TAGS_MAX: usize = 32;

/// A provisional response that the caller has yet to get.
pub(crate) struct Provisional {
    pub(crate) fork: u8,
    /// `None` unless it is reliable (RFC 3262).
    pub(crate) rseq: Option<u32>,
    /// Its SDP, rewritten for the caller.
    sdp: Option<Bytes>,
    /// The caller's PRACK will acknowledge it.
    pub(crate) is_for_prack: bool,
    /// The caller gets it reliably because the target has sent it so.
    is_reliable: bool,
    /// The caller does not get it, as when it would have to be reliable and lacks the offer for that.
    is_held: bool,
    /// It has changed something that another node needs to carry the call on.
    pub(crate) is_new: bool,
}

impl Responder<'_> {
    /// Takes a provisional response to the INVITE of attempt n. `None` if it is not for the caller.
    pub(crate) fn take_provisional(
        &mut self,
        cx: &mut Cx<'_>,
        number: u16,
        message: &Message,
    ) -> Option<Provisional> {
        let status = message.status()?;
        self.setup.proceeds(cx, self.key, number, status);
        if status == 100 {
            return None;
        }
        self.setup.attempt_mut(number)?.rings(cx.now);
        let known = self.setup.forks().count();
        let fork = self.fork_of(cx, number, message)?;
        let rseq = reliable_rseq(message);
        if let Some(got) = rseq
            && !self.setup.fork_mut(fork)?.leg.dialog.take_rseq(got)
        {
            return None;
        }
        // RFC 6228: the caller's one dialog outlasts the early dialog that has ended.
        if status == 199 && self.setup.has_one_dialog {
            return None;
        }
        if self.setup.offered && self.setup.search.redirections.member_ring.is_some() {
            return self.ringing_of_member(fork, rseq, message);
        }
        self.callee.learn(message);
        let sdp = self.early_sdp(cx, fork, message, rseq.is_some());
        let is_new = self.setup.forks().count() > known || sdp.is_some() || rseq.is_some();
        // RFC 3262 §5: the first reliable response to an INVITE without an offer must have one.
        let has_offer = self.setup.offered || self.setup.fork(fork)?.offer_answer.described;
        let is_reliable = self.a.peer.rel100 && has_offer && rseq.is_some();
        let is_for_prack = is_reliable && !(self.setup.has_one_dialog && self.setup.offered);
        let is_held = self.setup.requires_100rel && !has_offer;
        Some(Provisional { fork, rseq, sdp, is_for_prack, is_reliable, is_held, is_new })
    }

    /// The caller of a ring group gets one early dialog, and no member's early media: that may be an
    /// announcement of a mobile network, while the others ring.
    fn ringing_of_member(
        &mut self,
        fork: u8,
        rseq: Option<u32>,
        message: &Message,
    ) -> Option<Provisional> {
        let early = self.setup.fork_mut(fork)?;
        // The 2xx need not repeat the answer.
        if let Some(answer) = body::sdp(message) {
            early.leg.sdp.receive_answer(answer);
            early.offer_answer.described = true;
        }
        let is_held = self.facts.ringing_ms().is_some();
        Some(Provisional {
            fork,
            rseq,
            sdp: None,
            is_for_prack: false,
            is_reliable: false,
            is_held,
            is_new: true,
        })
    }

    /// The fork that a response belongs to, created if its To tag is new. `None` when the call
    /// already has as many forks as it may hold.
    pub(crate) fn fork_of(
        &mut self,
        cx: &mut Cx<'_>,
        attempt: u16,
        message: &Message,
    ) -> Option<u8> {
        let forks_max =
            cx.env.config.calls.max_forks * (1 + self.setup.search.redirections.members);
        let forks_max = u8::try_from(forks_max).unwrap_or(u8::MAX);
        let tag = message.to_tag().unwrap_or("");
        let setup = &mut *self.setup;
        let trying = setup.stage.trying_mut()?;
        let number = (0..forks_max).find(|n| trying.forks().all(|f| f.number != *n));
        let apart = trying.forks().all(|f| f.a_tag != setup.a_tag);
        let attempt = trying.attempt_mut(attempt)?;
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
        leg.dialog.establish(tag.into(), wire::route_set(message, true));
        wire::read_peer(message, &mut leg.peer);
        wire::refresh_target(message, &mut leg);
        let settled = wire::follow_target(cx, &mut leg).is_none();
        // A sees each fork as an early dialog with a tag of its own (RFC 3261 §13.2.2.4).
        let a_tag = if setup.has_one_dialog || (apart && !setup.a_tag_spent) {
            setup.a_tag.clone()
        } else {
            cx.ids().tag(self.hint).as_str().into()
        };
        cx.env.dialogs.begun(a_tag.clone(), self.key, Side::A, number);
        attempt.forks.push(Fork {
            number,
            a_tag: a_tag.clone(),
            leg,
            reliable: None,
            offer_answer: OfferAnswer::default(),
            a_seq: Some(setup.seq),
            settled,
        });
        if a_tag != setup.a_tag {
            keep_tag(cx, self.early_tags, a_tag);
        }
        Some(number)
    }

    /// Rewrites the SDP of a provisional response for A. If the INVITE had no offer, a reliable
    /// response may carry one (RFC 3262 §5); an unreliable one may not.
    fn early_sdp(
        &mut self,
        cx: &mut Cx<'_>,
        fork: u8,
        message: &Message,
        reliable: bool,
    ) -> Option<Bytes> {
        let sdp = body::sdp(message)?;
        let Responder { setup, media, a, .. } = self;
        let offered = setup.offered;
        let unchanged = setup.fork(fork).filter(|f| !f.offer_answer.changed)?;
        let first = if offered { media.first_answer(a) } else { None };
        media.restore_first_offer(cx, setup.invite(), a, &unchanged.leg);
        let fork = setup.stage.trying_mut()?.fork_mut(fork)?;
        if !offered && offers_early(cx, &fork.leg) {
            // The SDP answers our own offer. The caller gets an offer with the 2xx.
            fork.leg.sdp.receive_answer(sdp);
            return None;
        }
        if !offered && !reliable {
            return None;
        }
        let role = if offered { Role::Answer } else { Role::Offer };
        let passing = Passing { from: Side::B, role, sdp: &sdp, writer: &mut fork.leg, reader: a };
        let passed = media.pass(cx, passing);
        let kept =
            first.and_then(|first| media.keep_first_answer(cx, (&mut **a, &fork.leg), first));
        match passed {
            Ok(text) => {
                media.fork_described(fork.number);
                setup.a_tag_spent |= fork.a_tag == setup.a_tag && !setup.has_one_dialog;
                fork.offer_answer.described = true;
                Some(kept.unwrap_or(text))
            }
            // The caller gets the ringing without early media. The 2xx decides about the session.
            Err(_) => {
                cx.env.stats.media_errors += 1;
                None
            }
        }
    }

    /// Passes a provisional response on: to the caller, or to the call that has asked for this one.
    pub(crate) fn relay(&mut self, cx: &mut Cx<'_>, provisional: Provisional, message: &Message) {
        let Provisional { fork, rseq, sdp, is_for_prack, is_reliable, is_held, .. } = provisional;
        let is_of_member = sdp.is_none() && self.setup.search.redirections.member_ring.is_some();
        let status = if is_of_member { 180 } else { message.status().unwrap_or(180) };
        self.facts.rang(cx.unix_ms());
        if let Some(Referred { by, .. }) = self.setup.referred {
            service::each_of_calls(cx, |service, cx| service.transfer_response(cx, by, message));
            return cx.env.transfers.push_back(Step::Progress { by, status });
        }
        if is_held {
            return;
        }
        let reliably = is_reliable || (self.a.peer.rel100 && self.setup.requires_100rel);
        let Some(early) = self.setup.fork_mut(fork) else { return };
        if is_for_prack && self.a.dialog.awaited_prack().is_some() {
            // B repeats its response until our PRACK, so it need not wait here for its turn.
            return early.leg.dialog.return_rseq();
        }
        let Some(early) = self.setup.fork(fork) else { return };
        let tag = early.a_tag.clone();
        let mut out = self.begin_response(cx, status, &tag, &early.leg);
        if self.cross(cx, &mut out, message, &early.leg).is_none() {
            return;
        }
        let invite = self.setup.invite();
        let has_ringback = self.a.trunk.config.audio.ringback.is_some();
        if self.setup.is_emergency() && sdp.is_some() {
            early_media::authorise_emergency(&mut out, invite, self.a);
        } else if status == 180 && has_ringback && self.a.sdp.local().is_some() {
            early_media::authorise_own(&mut out, invite, self.a, Some(&early.leg));
        } else {
            early_media::authorise(&mut out, invite, self.a, &early.leg, message);
        }
        let a_rseq = self.respond(cx, status, out, sdp.as_deref(), reliably.then_some(&tag));
        if is_for_prack
            && let Some(a_rseq) = a_rseq
            && let Some(b_rseq) = rseq
            && let Some(fork) = self.setup.fork_mut(fork)
        {
            fork.reliable = Some(ReliableMap { a_rseq, b_rseq });
        }
    }

    /// Sends a provisional response to the caller; see [`UserAgent::progress`].
    pub(super) fn respond(
        &mut self,
        cx: &mut Cx<'_>,
        status: u16,
        mut out: Builder,
        sdp: Option<&[u8]>,
        reliable_in: Option<&Arc<str>>,
    ) -> Option<u32> {
        // The caller may have changed its session since that answer (RFC 3311).
        let sdp = if self.setup.has_reliable_answer { None } else { sdp };
        if self.setup.has_one_dialog && self.setup.offered {
            self.setup.has_reliable_answer |= reliable_in.is_some() && sdp.is_some();
        }
        // 3GPP TS 24.229 §5.1.3.1: without this tag, a phone takes the other side for one without them.
        let has_preconditions = |sdp| memchr::memmem::find(sdp, b"\na=des:").is_some();
        if reliable_in.is_some()
            && sdp.is_some_and(has_preconditions)
            && wire::has_preconditions(self.setup.invite())
        {
            out.header(HeaderName::Require, wire::PRECONDITION);
        }
        charging_vector::write_response(&mut out, self.a, self.facts.billing());
        let path = ResponsePath::Transaction(self.setup.server);
        let mut agent = UserAgent::of_call(self.a, self.hint, (self.key, Side::A));
        agent.progress(cx, (status, path), out, sdp, reliable_in)
    }

    /// Begins a response that creates a dialog with the caller, on behalf of leg `b`.
    pub(super) fn begin_response(&self, cx: &Cx<'_>, status: u16, tag: &str, b: &Leg) -> Builder {
        let setup = &*self.setup;
        let mut out = cx.response(&setup.received, &setup.flow, status, "", Some(tag));
        wire::write_dialog(cx, &mut out, setup.invite(), self.a);
        out.header(HeaderName::Allow, wire::Allow { to: &self.a.trunk.config, other: &b.peer });
        ims::assert_callee(&mut out, setup.invite(), (&self.a.trunk.config, &b.trunk.config));
        out
    }

    /// Adds the headers that cross from the `message` of leg `b`.
    pub(super) fn cross(
        &self,
        cx: &Cx<'_>,
        out: &mut Builder,
        message: &Message,
        b: &Leg,
    ) -> Option<()> {
        let host = &cx.listener(&self.a.hop)?.advertise_host;
        let crossing = Crossing {
            private: self.callee.is_private(Some(&*self.a)),
            is_apart: tenancy::are_apart(cx, self.a.user.as_ref(), b.user.as_ref()),
            ..Crossing::new(&b.trunk.config, &self.a.trunk.config, host)
        };
        hide::cross(out, message, &crossing);
        Some(())
    }
}

/// Keeps the tag of an early dialog in the table until the call is gone.
pub(crate) fn keep_tag(cx: &mut Cx<'_>, early_tags: &mut SmallVec<Arc<str>, 0>, tag: Arc<str>) {
    if early_tags.len() >= EARLY_TAGS_MAX {
        cx.env.dialogs.ended(&early_tags.remove(0));
    }
    early_tags.push(tag);
}

/// The RSeq of a response that has to be acknowledged by PRACK (RFC 3262 §3).
fn reliable_rseq(message: &Message) -> Option<u32> {
    if !message.lists(HeaderName::Require, "100rel") {
        return None;
    }
    message.number(HeaderName::RSeq).ok().flatten()
}
