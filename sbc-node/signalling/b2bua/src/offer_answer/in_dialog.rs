//! Offers and answers inside a dialog: the SDP of re-INVITE, UPDATE, PRACK and ACK.

use bytes::Bytes;

use super::align::{Answering, Former};
use super::early_offer::offers_early;
use super::encryption::LegSdp;
use super::media::Media;
use super::passing::{Passing, Refusal, Role, not_acceptable};
use super::{encryption, fax, formats};
use crate::call::{Leg, Revision, fit_answer};
use crate::env::Cx;
use crate::invite_dialog::DialogState;
use crate::media::Side;
use crate::message::body;
use crate::sdp::{Direction, Sdp};
use crate::sip::Message;

/// Takes the offers and answers in one dialog of a call. It sends no message, and changes only the
/// media and the legs.
pub(crate) struct Negotiator<'a> {
    pub(crate) media: &'a mut Media,
    pub(crate) a: &'a mut Leg,
    /// Leg B, or before the answer that of `fork`. `None` if that early dialog has ended.
    pub(crate) b: Option<&'a mut Leg>,
    pub(crate) fork: u8,
    pub(crate) state: DialogState,
}

impl Negotiator<'_> {
    /// The media, the leg of a side, and the other leg.
    pub(super) fn sides(&mut self, side: Side) -> Option<(&mut Media, &mut Leg, &mut Leg)> {
        let b = self.b.as_deref_mut()?;
        Some(match side {
            Side::A => (self.media, self.a, b),
            Side::B => (self.media, b, self.a),
        })
    }

    fn leg(&mut self, side: Side) -> Option<&mut Leg> {
        match side {
            Side::A => Some(self.a),
            Side::B => self.b.as_deref_mut(),
        }
    }

    /// Opens the offer of a re-INVITE or UPDATE, or its request for one. Returns the SDP for the
    /// other side. A refusal leaves the session as it was.
    pub(crate) fn begin_offer(
        &mut self,
        cx: &mut Cx<'_>,
        from: Side,
        offer: Option<Bytes>,
    ) -> Result<Option<Bytes>, Refusal> {
        self.media.begin_offer(self.a, self.b.as_deref_mut());
        let Some(offer) = offer.or_else(|| self.session_again(cx, from)) else {
            return Ok(None);
        };
        let sdp = self.cross_sdp(cx, from, Role::Offer, &offer);
        sdp.map(Some).inspect_err(|_| self.roll_back(cx))
    }

    /// Answers an offer with the other side's last SDP. `None` if that does not fit; the session
    /// then stays as it was.
    pub(crate) fn answer_with_known_sdp(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        offer: &Bytes,
    ) -> Option<Bytes> {
        // Without the relay, the other side would go on sending to the old address.
        if !cx.env.config.calls.anchor_media {
            return None;
        }
        let known = self.leg(side.other())?.sdp.remote().cloned()?;
        if !self.media.is_transcoded() && !shares_codecs(offer, &known) {
            return None;
        }
        let (media, leg, other) = self.sides(side)?;
        if drops_unreadable_codec(leg, other, offer) || (media.is_direct() && moves(leg, offer)) {
            return None;
        }
        let known = narrowed(&known, offer)?;
        self.media.begin_offer(self.a, self.b.as_deref_mut());
        let unasked = self.leg(side.other())?.sdp.clone();
        // Run the usual exchange without sending anything: pass the offer, then pass the known SDP back as if
        // the other side had answered with it.
        let answer = self.cross_sdp(cx, side, Role::Offer, offer).and_then(|crossed| {
            let known = encryption::fit_end_to_end(&known, [offer, &crossed], &unasked);
            let known = known.ok_or(not_acceptable("No Usable SRTP Key"))?;
            self.cross_sdp(cx, side.other(), Role::Answer, &known)
        });
        match answer {
            Ok(_) => self.media.settle(),
            Err(_) => self.roll_back(cx),
        }
        // The other side has got no offer. The relay absorbs what it does not know.
        self.leg(side.other())?.sdp = unasked;
        self.media.protect_again(cx, self.a, self.b.as_deref());
        answer.ok()
    }

    /// Whether the callee has answered our own offer, while the caller has seen no SDP yet.
    pub(crate) fn is_callee_ahead(&self, cx: &Cx<'_>) -> bool {
        let has_answered = |b: &Leg| offers_early(cx, b) && b.sdp.remote().is_some();
        matches!(self.a.sdp.in_force(), (None, None)) && self.b.as_deref().is_some_and(has_answered)
    }

    /// Answers an offer of such a callee with our own offer; `None` if they share no codec.
    pub(crate) fn answer_callee(&mut self, cx: &mut Cx<'_>, offer: &Bytes) -> Option<Bytes> {
        if !shares_codecs(self.leg(Side::B)?.sdp.local()?, offer) {
            return None;
        }
        self.answer_again(cx, Side::B, offer)
    }

    /// The offer for a side that needs one in every INVITE: the other side's last SDP, taken off
    /// hold.
    fn session_again(&mut self, cx: &Cx<'_>, from: Side) -> Option<Bytes> {
        let (_, writer, _) = self.sides(from).filter(|(_, _, reader)| offers_early(cx, reader))?;
        let mut sdp = Sdp::parse(writer.sdp.remote()?).ok()?;
        sdp.resume();
        Some(sdp.to_bytes())
    }

    /// An offer failed, so the session before it stays in force (RFC 3261 §14.1).
    pub(crate) fn roll_back(&mut self, cx: &mut Cx<'_>) {
        self.media.roll_back(cx, self.a, self.b.as_deref_mut());
    }

    /// Writes an SDP of one side for the other.
    pub(crate) fn cross_sdp(
        &mut self,
        cx: &mut Cx<'_>,
        from: Side,
        role: Role,
        sdp: &[u8],
    ) -> Result<Bytes, Refusal> {
        let lost = Refusal { status: 481, reason: "", retry: false };
        if self.state == DialogState::Terminated {
            return Err(lost);
        }
        let fork = self.fork;
        let (media, writer, reader) = self.sides(from).ok_or(lost)?;
        media.mixes_forks |= std::mem::replace(&mut media.fork, fork) != fork;
        media.pass(cx, Passing { from, role, sdp, writer, reader })
    }

    /// Takes the answer to our own offer. A leg whose SDP has to change then is sent a re-INVITE.
    pub(crate) fn take_answer(&mut self, cx: &mut Cx<'_>, side: Side, message: &Message) {
        let Some(sdp) = body::sdp(message) else { return };
        let Some((media, leg, other)) = self.sides(side) else { return };
        let mut legs = Answering { side, leg, other };
        if media.take_own_answer(cx, &mut legs, &sdp).is_err() {
            cx.env.stats.media_errors += 1;
        }
        announce_revisions(cx, legs);
    }

    /// Rewrites the SDP answer in an ACK (late offer) for the other leg.
    pub(crate) fn late_answer(
        &mut self,
        cx: &mut Cx<'_>,
        from: Side,
        sdp: &[u8],
    ) -> Result<Option<Bytes>, ()> {
        let (DialogState::Confirmed, Some((media, writer, reader))) =
            (self.state, self.sides(from))
        else {
            cx.bug("an ACK was taken by a call that is not up");
            return Err(());
        };
        if !offers_early(cx, reader) {
            let passing = Passing { from, role: Role::Answer, sdp, writer, reader };
            return media.pass(cx, passing).map(Some).map_err(|_| ());
        }
        // The reader has answered our own offer, so this answer does not reach it.
        let unasked = reader.sdp.clone();
        let mut legs = Answering { side: from, leg: writer, other: reader };
        let former = Former::of(media, &legs).resumed();
        let passing =
            Passing { from, role: Role::Answer, sdp, writer: legs.leg, reader: legs.other };
        media.pass(cx, passing).map_err(|_| ())?;
        legs.other.sdp = unasked;
        media.align(cx, &mut legs, &former);
        announce_revisions(cx, legs);
        Ok(None)
    }

    /// The SDP of our 2xx to a re-INVITE or UPDATE that does not concern the other leg; `None` if the
    /// request has to cross. Without `offer`, the result is an offer and the ACK has its answer.
    pub(crate) fn absorb_offer(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        offer: Option<&Bytes>,
    ) -> Option<Bytes> {
        let (media, leg, other) = self.sides(side)?;
        // A session refresh repeats the peer's last SDP. It must still cross if we have since revised our SDP
        // so that it cannot answer that offer.
        let is_refresh = offer.is_some() && offer == leg.sdp.remote() && !is_unanswerable(leg);
        // The waiting room keeps no session from which it could make an offer.
        let is_for_room = offer.is_none() && other.trunk.config.is_waiting_room();
        // Any other request stays on its leg only if it continues a fax through our gateway.
        if !is_refresh && !is_for_room {
            if !(media.open && (fax::lacks_t38(leg) || fax::lacks_t38(other))) {
                return None;
            }
            let offered = offer.map(|offer| Sdp::parse(offer)).transpose().ok()?;
            if !fax::absorbs(&LegSdp::new(&leg.sdp), &LegSdp::new(&other.sdp), offered.as_ref()) {
                return None;
            }
        }
        if is_refresh && let Some(offer) = offer {
            narrow_revision(leg, offer);
        }
        match offer {
            Some(offer) => self.answer_again(cx, side, offer),
            None => own_offer(leg),
        }
    }

    /// Takes the offer in the 2xx to an INVITE that the node before us has sent without SDP. The other
    /// side waits for no offer any more, so the answer for the ACK is our SDP in force, made to fit.
    pub(crate) fn absorb_inherited_offer(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        ok: &Message,
    ) -> Option<Bytes> {
        if self.state != DialogState::Confirmed {
            return None;
        }
        let (media, leg, _) = self.sides(side)?;
        if !leg.dialog.is_inherited_offer(ok.cseq().ok()?.number) || media.is_renegotiating() {
            return None;
        }
        let offer = body::sdp(ok)?;
        let offered = Sdp::parse(&offer).ok()?;
        let said = leg.sdp.local()?.clone();
        let mut ours = Sdp::parse(&said).ok()?;
        fit_answer(&mut ours, &offered);
        let fitted = leg.sdp.redraft(&mut ours);
        leg.sdp.revise(fitted, Revision::Own);
        self.answer_again(cx, side, &offer)
    }

    fn answer_again(&mut self, cx: &mut Cx<'_>, side: Side, offer: &Bytes) -> Option<Bytes> {
        self.media.answer_again(cx, side, (self.a, self.b.as_deref_mut()?), offer).ok()
    }
}

/// An earlier SDP with only the directions and codecs that an answer to `offer` may have (RFC 3264 §6.1).
pub(super) fn narrowed(known: &Bytes, offer: &[u8]) -> Option<Bytes> {
    let offer = Sdp::parse(offer).ok()?;
    let former = Sdp::parse(known).ok()?;
    let mut answer = former.clone();
    let streams = former.streams().zip(offer.streams()).zip(offer.media());
    for (media, ((had, asked), offered)) in answer.media_mut().iter_mut().zip(streams) {
        let sends = had.direction.sends() && asked.direction.receives();
        let direction = Direction::new(sends, had.direction.receives() && asked.direction.sends());
        if direction != had.direction {
            media.set_direction(direction);
        }
        if offered.events().is_empty() {
            media.remove_events();
        }
        let offered = offered.media_codecs();
        if !media.media_codecs().iter().all(|codec| formats::has(&offered, codec)) {
            formats::retain(media, &offered);
        }
    }
    Some(answer.to_bytes())
}

/// Narrows our revised SDP, which was written as an offer, so that it can answer `offer`.
fn narrow_revision(leg: &mut Leg, offer: &[u8]) -> Option<()> {
    let revision = leg.sdp.revised()?.clone();
    let ours = leg.sdp.local()?;
    let text = narrowed(ours, offer)?;
    let mut answer = Sdp::parse(&text).ok()?;
    fit_answer(&mut answer, &Sdp::parse(offer).ok()?);
    let answer = leg.sdp.redraft(&mut answer);
    leg.sdp.revise(answer, revision);
    Some(())
}

/// Whether `offer` lacks a codec that the peer of `other` may go on sending, in a stream that the relay
/// cannot decrypt.
fn drops_unreadable_codec(leg: &Leg, other: &Leg, offer: &[u8]) -> bool {
    let [near, far] = [leg, other].map(|leg| LegSdp::new(&leg.sdp));
    let Ok(offer) = Sdp::parse(offer) else { return false };
    offer.media().iter().enumerate().any(|(index, media)| {
        let offered = media.media_codecs();
        let sent = far.stream(index).map(formats::arriving).unwrap_or_default();
        encryption::is_end_to_end(&near, &far, index)
            && sent.iter().any(|codec| !formats::has(&offered, codec))
    })
}

/// Whether `offer` has another address for a stream than the peer of a leg had.
fn moves(leg: &Leg, offer: &[u8]) -> bool {
    let known = LegSdp::new(&leg.sdp);
    let (Some(known), Ok(offer)) = (known.theirs(), Sdp::parse(offer)) else { return false };
    let mut streams = known.streams().zip(offer.streams());
    streams.any(|(was, is)| was.active && is.active && was.rtp != is.rtp)
}

/// Whether our SDP cannot answer a repetition of the peer's last SDP: one of them is missing, or we have
/// revised ours and they no longer share a codec.
fn is_unanswerable(leg: &Leg) -> bool {
    let (Some(ours), Some(theirs)) = leg.sdp.in_force() else { return true };
    leg.sdp.revised().is_some() && !shares_codecs(ours, theirs)
}

/// The offer for our own re-INVITE on a leg, which is sent now: a trial, or else our SDP in force.
pub(crate) fn own_offer(leg: &mut Leg) -> Option<Bytes> {
    if let Some(offer) = leg.sdp.send_trial() {
        return Some(offer);
    }
    let sdps = LegSdp::new(&leg.sdp);
    let mut sdp = sdps.ours()?.clone();
    let is_anchored = leg.sdp.is_own(&sdp);
    if let Some(theirs) = sdps.theirs() {
        keep_declined(&mut sdp, theirs);
    }
    let offer = if is_anchored { leg.sdp.redraft(&mut sdp) } else { leg.sdp.local()?.clone() };
    leg.sdp.send_again(offer.clone());
    Some(offer)
}

/// Declines in our next offer the streams that the peer has declined. Their ports are free.
pub(super) fn keep_declined(offer: &mut Sdp<'_>, theirs: &Sdp<'_>) {
    for (media, theirs) in offer.media_mut().iter_mut().zip(theirs.media()) {
        if media.port() != 0 && theirs.port() == 0 && !theirs.is_bundle_only() {
            media.reject();
        }
    }
    offer.prune_groups();
}

/// Schedules a re-INVITE on each leg whose peer has not been sent our revised SDP.
fn announce_revisions(cx: &Cx<'_>, legs: Answering<'_>) {
    for leg in [legs.leg, legs.other] {
        if leg.sdp.revised().is_some() && !leg.sdp.is_sent() {
            leg.moved = true;
            leg.dialog.refresh_at(cx.now);
        }
    }
}

/// Whether two SDPs have the same streams, each with a codec in common unless it is declined.
fn shares_codecs(one: &[u8], other: &[u8]) -> bool {
    let one = crate::sdp::formats(one);
    let other = crate::sdp::formats(other);
    let fits = |(a, b): (&crate::sdp::Media<'_>, &crate::sdp::Media<'_>)| {
        if a.port() == 0 || b.port() == 0 {
            return true;
        }
        let a = a.codecs();
        let b = b.codecs();
        let same = |codec: &crate::sdp::Codec<'_>| {
            !codec.is_auxiliary() && b.iter().any(|b| b.is_called(codec.name))
        };
        a.iter().any(same)
    };
    one.len() == other.len() && one.iter().zip(&other).all(fits)
}
