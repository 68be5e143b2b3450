//! The 2xx of leg B: one fork wins, and the 2xx for the caller is written.

use std::sync::Arc;

use bytes::Bytes;

use super::progress::keep_tag;
use crate::call::{
    Answered, Attempt, ConnectedIdentity, Fork, Leg, OfferAnswer, OwedPrack, PickerAnswer, Setup,
};
use crate::dialog::Dialog;
use crate::env::Cx;
use crate::media::Side;
use crate::message::{body, charging_vector, wire};
use crate::offer_answer::early_change::agreed_answer;
use crate::offer_answer::early_offer::offers_early;
use crate::offer_answer::first_answer::FirstAnswer;
use crate::offer_answer::passing::{Passing, Refusal, Role};
use crate::parts::Responder;
use crate::routing::Permit;
use crate::sip::{Builder, HeaderName, Lines, Message};

/// The fork that answered.
pub(crate) struct Winner {
    pub(crate) leg: Box<Leg>,
    /// The permit of its target, which the call keeps.
    pub(crate) permit: Option<Permit>,
    fork: u8,
    offer_answer: OfferAnswer,
    settled: bool,
}

impl Responder<'_> {
    /// Makes a fork of attempt n leg B, and ends all others.
    pub(crate) fn settle_on(
        &mut self,
        cx: &mut Cx<'_>,
        number: u16,
        fork: u8,
        message: &Message,
    ) -> Option<Winner> {
        let mut trying = self.setup.take_trying()?;
        let attempt = trying.take_attempt(number);
        trying.cancel(cx, self.facts, |_, _| Lines::reason(ELSEWHERE));
        let mut attempt = attempt?;
        cx.disarm(&mut attempt.timer);
        attempt.rings(cx.now);
        attempt.forks.iter().for_each(|fork| fork.end(cx));
        let mut fork = take_fork(&mut attempt, fork, message)?;
        fork.leg.trunk.note_end(true);
        if let Some(target) = self.setup.search.plan.targets.get(attempt.hop) {
            let scripted =
                attempt.scripted.as_ref().and_then(|scripted| scripted.called.as_deref());
            self.facts.number_called(scripted.unwrap_or(&target.numbers.ruri));
        }
        // RFC 3261 §13.2.2.4: the 2xx sets the route set again.
        let routes = wire::route_set(message, true);
        let settled = fork.settled && routes == fork.leg.dialog.routes;
        fork.leg.dialog.establish(fork.leg.dialog.remote_tag.clone(), routes);
        let awaited = self.a.dialog.end_provisionals();
        // A may still repeat a PRACK whose offer was refused.
        let refused = self.owed_prack.map(|owed| OwedPrack { b: None, ..owed });
        *self.owed_prack =
            awaited.map(|rseq| owed_prack(self.setup, rseq, &fork, message)).or(refused);
        self.take_tag(cx, fork.a_tag, fork.a_seq);
        self.callee.learn(message);
        let invited = attempt.leg.as_ref().unwrap_or(&fork.leg);
        self.facts.target_answered(invited, message.status().unwrap_or(200));
        let permit = trying.permits.drain(..).find(|(hop, _)| *hop == attempt.hop);
        let permit = permit.map(|(_, permit)| permit);
        Some(Winner {
            fork: fork.number,
            leg: fork.leg,
            permit,
            offer_answer: fork.offer_answer,
            settled,
        })
    }

    /// Writes the 2xx for A.
    pub(crate) fn answer(
        &mut self,
        cx: &mut Cx<'_>,
        winner: &mut Winner,
        message: &Message,
    ) -> Result<Answered, Refusal> {
        let has_offer =
            self.setup.is_click_to_dial() && !self.setup.offered && !offers_early(cx, &winner.leg);
        let sdp = if has_offer {
            let offer = body::sdp(message).unwrap_or_default();
            // RFC 3725 §4.3: the phone has no other party yet.
            self.media.answer_any_audio(cx, Side::B, &mut winner.leg, &offer, None)?;
            None
        } else {
            self.final_sdp(cx, winner, message)?
        };
        // Each leg negotiates its own session timer (RFC 4028).
        winner.leg.refreshed_by_us(message, cx.now);
        self.a.refreshed_by_peer(self.setup.invite(), cx.now);
        let mut answered = Answered {
            status: message.status().unwrap_or(200),
            ok: Bytes::new(),
            client_seq: message.cseq().map_or(1, |c| c.number),
            settled: winner.settled,
            offer_in_ok: has_offer,
            picker: None,
        };
        if self.setup.referred.is_some() {
            return Ok(answered);
        }
        let b = &winner.leg;
        let mut out = self.begin_ok(cx, answered.status, b);
        self.cross(cx, &mut out, message, b).ok_or(LOST)?;
        answered.ok = self.finish_ok(out, sdp.as_deref());
        // Without an offer in the INVITE, the first reliable response carries it (RFC 3261 §13.2.1).
        answered.offer_in_ok = !self.setup.offered && !winner.offer_answer.acknowledged;
        Ok(answered)
    }

    /// Ends all attempts, because the phone on leg `b` has picked up the call.
    pub(crate) fn settle_on_picker(&mut self, cx: &mut Cx<'_>, b: &Leg) {
        let Some(mut trying) = self.setup.take_trying() else { return };
        // An early dialog has only one answer (RFC 3261 §13.2.1), and counts its own CSeq.
        let first = self.setup.a_tag.clone();
        let a_seq = trying.forks().find(|fork| fork.a_tag == first).and_then(|fork| fork.a_seq);
        let (tag, a_seq) = if self.setup.a_tag_spent {
            (cx.ids().tag(self.hint).as_str().into(), None)
        } else {
            (first, a_seq)
        };
        trying.cancel(cx, self.facts, |_, _| Lines::reason(ELSEWHERE));
        let awaited = self.a.dialog.end_provisionals();
        self.take_tag(cx, tag, a_seq.or(Some(self.setup.seq)));
        *self.callee = ConnectedIdentity::default();
        self.facts.number_called(b.user.as_ref().map_or("", |user| user.name()));
        self.facts.target_answered(b, 200);
        let Setup { seq, offered, .. } = *self.setup;
        *self.owed_prack = awaited.map(|rseq| OwedPrack { a: (rseq, seq), b: None, offered });
    }

    /// Writes the 2xx for A of a call that is picked up.
    pub(crate) fn answer_by_picker(
        &mut self,
        cx: &Cx<'_>,
        b: &Leg,
        sdp: &[u8],
        picker: PickerAnswer,
    ) -> Answered {
        self.a.refreshed_by_peer(self.setup.invite(), cx.now);
        let ok = self.finish_ok(self.begin_ok(cx, 200, b), self.repeats_answer().then_some(sdp));
        Answered { picker: Some(Box::new(picker)), ..Answered::own(ok, !self.setup.offered) }
    }

    fn begin_ok(&self, cx: &Cx<'_>, status: u16, b: &Leg) -> Builder {
        let mut out = self.begin_response(cx, status, &self.a.dialog.local_tag, b);
        write_supported(&mut out, b);
        self.a.dialog.write_session_response(&mut out, self.a.peer.timer);
        out
    }

    fn finish_ok(&self, mut out: Builder, sdp: Option<&[u8]>) -> Bytes {
        charging_vector::write_response(&mut out, self.a, self.facts.billing());
        body::finish(out, sdp)
    }

    /// The SDP of the 2xx, rewritten for A; `None` if A needs none in its 2xx.
    fn final_sdp(
        &mut self,
        cx: &mut Cx<'_>,
        winner: &mut Winner,
        message: &Message,
    ) -> Result<Option<Bytes>, Refusal> {
        let Winner { leg, fork, offer_answer, .. } = winner;
        let offered = self.setup.offered;
        let first = if offered { self.media.first_answer(self.a) } else { None };
        if !offer_answer.changed {
            self.media.restore_first_offer(cx, self.setup.invite(), self.a, leg);
        }
        // A callee that knows only the first offer may still change its answer.
        let is_new = |sdp: Bytes| leg.sdp.remote() != Some(&sdp);
        if offer_answer.is_callee_unaware && body::sdp(message).is_some_and(is_new) {
            offer_answer.changed = false;
        }
        // The 2xx may overtake the answer to a PRACK or UPDATE.
        offer_answer.changed |= self.media.is_renegotiating() && offer_answer.acknowledged;
        let is_heard = self.media.fork() == *fork;
        let has_session =
            if offered { offer_answer.described } else { offer_answer.acknowledged && is_heard };
        if offer_answer.changed && has_session {
            return self.changed_sdp(cx, winner, first);
        }
        // A session agreed on before the 2xx stays in force, even if the 2xx repeats an older SDP.
        let agreed = offer_answer.changed || (offer_answer.acknowledged && !offered);
        let fresh = if agreed { None } else { body::sdp(message) };
        // A has an SDP already if it acknowledged one by PRACK. Otherwise the 2xx repeats it (RFC
        // 3261 §13.2.1).
        let needed = fresh.is_some() || !offer_answer.acknowledged;
        // A 2xx without an SDP confirms the one of an earlier response. It is applied again,
        // because other forks may have taken over the media since.
        let confirms = if offered { offer_answer.described } else { offers_early(cx, leg) };
        let known = if confirms { leg.sdp.remote().cloned() } else { None };
        let Some(sdp) = fresh.or(known) else { return Ok(None) };
        // A second answer to our own offer replaces that of a provisional response.
        if !offered && offers_early(cx, leg) && leg.sdp.remote().is_some() {
            leg.sdp.receive_answer(sdp.clone());
        }
        if !offered {
            self.a.sdp.leave_early_dialog();
        }
        let role = if offered { Role::Answer } else { Role::Offer };
        let passing = Passing { from: Side::B, role, sdp: &sdp, writer: leg, reader: self.a };
        let written = self.media.pass(cx, passing)?;
        let Some(first) = first else { return Ok(needed.then_some(written)) };
        let kept = self.media.confirm_first_answer(cx, (&mut *self.a, &*leg), first);
        Ok(if self.repeats_answer() { kept } else { None })
    }

    /// Like [`Responder::final_sdp`] for an early dialog in which an UPDATE or PRACK has changed the
    /// session. An SDP in the callee's 2xx is outdated then. `first` is that of a caller with one dialog.
    fn changed_sdp(
        &mut self,
        cx: &mut Cx<'_>,
        Winner { leg, fork, offer_answer, .. }: &mut Winner,
        mut first: Option<FirstAnswer>,
    ) -> Result<Option<Bytes>, Refusal> {
        let is_needed = !offer_answer.acknowledged && self.repeats_answer();
        // Neither a transferee nor the caller of a group gets the early SDP of a target.
        let is_member = self.setup.offered && self.setup.search.redirections.member_ring.is_some();
        let has_early_sdp = !self.a.sdp.is_stand_in() && !is_member;
        // RFC 3261 §13.2.1: the 2xx brings no SDP that is new to the caller.
        let is_in_force = !self.setup.offered || self.media.is_wholly_of(*fork);
        if first.is_none() && has_early_sdp && is_in_force {
            if !offer_answer.is_caller_unaware || self.media.is_renegotiating() {
                return Ok(if is_needed { self.a.sdp.in_force().0.cloned() } else { None });
            }
            first = Some(FirstAnswer::of(self.a));
        }
        let written = self.media.pass_changed_session(cx, (&mut *self.a, &mut *leg))?;
        if let Some(first) = first {
            let kept = self.media.confirm_first_answer(cx, (&mut *self.a, &*leg), first);
            return Ok(if is_needed { kept } else { None });
        }
        // Another fork has had the media since, so leg A has lost the session of this dialog.
        if has_early_sdp {
            self.media.answer_replaced();
        }
        Ok(is_needed.then_some(written))
    }

    /// Whether the 2xx has the answer that a caller with one dialog may have got before.
    fn repeats_answer(&self) -> bool {
        !self.setup.has_reliable_answer || self.owed_prack.is_some()
    }

    /// Makes the tag by which A knows the winning fork the local tag of leg A. A may go on using
    /// the tag of the first early dialog for a while.
    fn take_tag(&mut self, cx: &mut Cx<'_>, tag: Arc<str>, remote_seq: Option<u32>) {
        cx.env.dialogs.begun(tag.clone(), self.key, Side::A, 0);
        let first = self.a.dialog.choose_early(tag, remote_seq);
        if first == self.a.dialog.local_tag {
            return;
        }
        cx.env.dialogs.fork_ended(&first);
        keep_tag(cx, self.early_tags, first);
    }
}

impl Answered {
    /// A 200 that does not pass on a response to our INVITE.
    pub(super) fn own(ok: Bytes, offer_in_ok: bool) -> Answered {
        Answered { status: 200, ok, client_seq: 0, settled: true, offer_in_ok, picker: None }
    }
}

/// Writes Supported: our own extensions, and those that the other leg supports.
pub(crate) fn write_supported(out: &mut Builder, other: &Leg) {
    let mut tags: smallvec::SmallVec<&str, 4> = smallvec::SmallVec::new();
    tags.extend(["timer", "from-change"]);
    if other.peer.rel100 {
        tags.push("100rel");
    }
    if other.peer.replaces {
        tags.push("replaces");
    }
    out.header(HeaderName::Supported, wire::Tags(&tags));
}

/// The refusal used if a 2xx arrives after its call has lost the set-up state.
pub(crate) const LOST: Refusal = Refusal { status: 500, reason: "", retry: false };

/// Takes a fork out of the attempt that it belongs to.
fn take_fork(attempt: &mut Attempt, number: u8, ok: &Message) -> Option<Fork> {
    let at = attempt.forks.iter().position(|fork| fork.number == number)?;
    let mut fork = attempt.forks.swap_remove(at);
    // Some gateways answer in a 183 with one tag, and send a 2xx without an SDP with another.
    if !fork.offer_answer.described
        && let Some(described) = attempt.forks.iter().find(|f| f.offer_answer.described)
        && body::sdp(ok).is_none()
    {
        fork.offer_answer.described = true;
        let answer = match described.offer_answer.changed {
            true => agreed_answer(&described.leg),
            false => described.leg.sdp.remote().cloned(),
        };
        if let Some(answer) = answer {
            fork.leg.sdp.receive_answer(answer);
        }
    }
    Some(fork)
}

/// The PRACK that A still owes when the INVITE is answered (RFC 3262 §3).
fn owed_prack(setup: &Setup, rseq: u32, fork: &Fork, message: &Message) -> OwedPrack {
    let a = (rseq, setup.seq);
    let invite = message.cseq().map_or(1, |c| c.number);
    // B's response was reliable too if its RSeq maps to the one that A got.
    let reliable = fork.reliable.filter(|map| map.a_rseq == rseq);
    let b = reliable.map(|map| (map.b_rseq, invite));
    OwedPrack { a, b, offered: setup.offered }
}

/// The Reason for the other phones of a user to stop ringing (RFC 3326).
pub(crate) const ELSEWHERE: &str = "SIP;cause=200;text=\"Call completed elsewhere\"";

/// Whether a response belongs to this dialog. The tag alone is not enough: two phones may choose
/// the same tag.
pub(crate) fn is_answer_in(dialog: &Dialog, message: &Message) -> bool {
    dialog.is(message.call_id().unwrap_or(""), message.to_tag().unwrap_or(""))
}
