//! Offers and answers inside a dialog: the SDP of re-INVITE, UPDATE, PRACK and ACK.

use bytes::Bytes;

use crate::b2bua::body;
use crate::b2bua::call::{Call, Leg, Phase};
use crate::b2bua::early_offer::offers_early;
use crate::b2bua::env::Cx;
use crate::b2bua::passing::{Passing, Refusal, Role};
use crate::media::Side;
use crate::sdp::Sdp;
use crate::sip::Message;

impl Call {
    /// Opens the offer of a re-INVITE or UPDATE, or its request for one. Returns the SDP for the
    /// other side. A refusal leaves the session as it was.
    pub(crate) fn begin_offer(
        &mut self,
        cx: &mut Cx<'_>,
        from: Side,
        fork: u8,
        offer: Option<Bytes>,
    ) -> Result<Option<Bytes>, Refusal> {
        self.media.begin_offer(&self.a, self.phase.b_at(fork));
        let Some(offer) = offer.or_else(|| self.session_again(cx, from, fork)) else {
            return Ok(None);
        };
        let sdp = self.cross_sdp(cx, from, fork, Role::Offer, &offer);
        sdp.map(Some).inspect_err(|_| self.roll_back(cx, fork))
    }

    /// Answers an offer with the other side's last SDP. `None` if that does not fit; the session
    /// then stays as it was.
    pub(crate) fn answer_with_known_sdp(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        fork: u8,
        offer: &Bytes,
    ) -> Option<Bytes> {
        // Without the relay, the other side would go on sending to the old address.
        if !cx.env.config.calls.anchor_media {
            return None;
        }
        let known = self.leg_at(side.other(), fork)?.sdp.remote.clone()?;
        if !self.media.is_transcoded() && !shares_codecs(offer, &known) {
            return None;
        }
        self.media.begin_offer(&self.a, self.phase.b_at(fork));
        let answer = self
            .cross_sdp(cx, side, fork, Role::Offer, offer)
            .and_then(|_| self.cross_sdp(cx, side.other(), fork, Role::Answer, &known));
        match answer {
            Ok(_) => self.media.settle(),
            Err(_) => self.roll_back(cx, fork),
        }
        answer.ok()
    }

    /// Whether a re-INVITE only repeats the SDP in force.
    pub(crate) fn is_refresh(&self, side: Side, offer: Option<&Bytes>) -> bool {
        let known = self.leg(side).and_then(|l| l.sdp.remote.as_ref());
        offer.is_some() && offer == known
    }

    /// The offer for a side that needs one in every INVITE: the other side's last SDP, taken off
    /// hold.
    fn session_again(&self, cx: &Cx<'_>, from: Side, fork: u8) -> Option<Bytes> {
        self.leg_at(from.other(), fork).filter(|reader| offers_early(cx, reader))?;
        let said = self.leg_at(from, fork)?.sdp.remote.as_ref()?;
        let mut sdp = Sdp::parse(said).ok()?;
        sdp.resume();
        Some(sdp.to_bytes())
    }

    /// An offer failed, so the session before it stays in force (RFC 3261 §14.1).
    pub(crate) fn roll_back(&mut self, cx: &mut Cx<'_>, fork: u8) {
        self.media.roll_back(cx, &mut self.a, self.phase.b_at_mut(fork));
    }

    /// Writes an SDP of one side for the other.
    pub(crate) fn cross_sdp(
        &mut self,
        cx: &mut Cx<'_>,
        from: Side,
        fork: u8,
        role: Role,
        sdp: &[u8],
    ) -> Result<Bytes, Refusal> {
        let lost = Refusal { status: 481, reason: "", retry: false };
        let Call { phase, a, media, .. } = self;
        if matches!(phase, Phase::Ending(_)) {
            return Err(lost);
        }
        let b = phase.b_at_mut(fork).ok_or(lost)?;
        let (writer, reader) = match from {
            Side::A => (a, b),
            Side::B => (b, a),
        };
        media.fork = fork;
        media.pass(cx, Passing { from, role, sdp, writer, reader })
    }

    /// Takes the answer to our repeated offer, because the peer may have moved its media.
    pub(crate) fn take_answer(&mut self, cx: &mut Cx<'_>, side: Side, message: &Message) {
        let Some(sdp) = body::sdp(message) else { return };
        let Call { a, phase, media, .. } = self;
        let Some(b) = phase.b_mut() else { return };
        let known = match side {
            Side::A => &a.sdp.remote,
            Side::B => &b.sdp.remote,
        };
        if known.as_ref() != Some(&sdp) && media.note(cx, side, (a, b), &sdp).is_err() {
            cx.env.stats.media_errors += 1;
        }
    }

    /// Rewrites the SDP answer in an ACK (late offer) for the other leg.
    pub(crate) fn late_answer(
        &mut self,
        cx: &mut Cx<'_>,
        from: Side,
        sdp: &[u8],
    ) -> Result<Option<Bytes>, ()> {
        let Call { a, phase: Phase::Up(up), media, .. } = self else {
            cx.bug("an ACK was taken by a call that is not up");
            return Err(());
        };
        let b = &mut up.b;
        let (writer, reader) = match from {
            Side::A => (a, b),
            Side::B => (b, a),
        };
        let before = offers_early(cx, reader).then(|| reader.sdp.clone());
        let passing = Passing { from, role: Role::Answer, sdp, writer, reader: &mut *reader };
        let answer = media.pass(cx, passing).map_err(|_| ())?;
        Ok(match before {
            // This side has answered our own offer and needs no further SDP.
            Some(before) => {
                reader.sdp = before;
                None
            }
            None => Some(answer),
        })
    }

    /// The SDP in a PRACK, written for B: the answer to an offer in the 18x, or a new offer.
    pub(crate) fn prack_body(
        &mut self,
        cx: &mut Cx<'_>,
        fork: u8,
        offered: bool,
        request: &Message,
    ) -> Result<Option<Bytes>, u16> {
        let Some(sdp) = body::sdp(request) else { return Ok(None) };
        let role = if offered { Role::Offer } else { Role::Answer };
        self.cross_sdp(cx, Side::A, fork, role, &sdp).map(Some).map_err(|r| r.status)
    }
}

/// The SDP of our 2xx to a re-INVITE or UPDATE that does not concern the other leg; `None` if the
/// request has to cross. Without `offer`, the result is an offer and the ACK has its answer.
pub(crate) fn absorb_offer(
    call: &mut Call,
    cx: &mut Cx<'_>,
    side: Side,
    offer: Option<&Bytes>,
) -> Option<Bytes> {
    if !call.is_refresh(side, offer) {
        return None;
    }
    // The peer may have a new NAT binding.
    call.media.relearn(cx, side);
    call.media.repeated(cx, call.leg(side)?)
}

/// The offer for our own re-INVITE on a leg, which is sent now.
pub(crate) fn own_offer(leg: &mut Leg) -> Option<Bytes> {
    leg.sdp.local().cloned()
}

/// Whether two SDPs have the same streams, each with a codec in common.
fn shares_codecs(one: &[u8], other: &[u8]) -> bool {
    let one = crate::sdp::formats(one);
    let other = crate::sdp::formats(other);
    let fits = |(a, b): (&crate::sdp::Media<'_>, &crate::sdp::Media<'_>)| {
        let a = a.codecs();
        let b = b.codecs();
        let same = |codec: &crate::sdp::Codec<'_>| {
            !codec.is_auxiliary() && b.iter().any(|b| b.is_called(codec.name))
        };
        a.iter().any(same)
    };
    one.len() == other.len() && one.iter().zip(&other).all(fits)
}
