//! The session of a peer that takes no re-INVITE. Only that peer can change it.
//!
//! | otherwise a re-INVITE for | the SBC |
//! |---|---|
//! | an offer of the other side | answers it by itself, and the relay transcodes if the codecs differ |
//! | a transfer | keeps the peer's ports, keys and codecs |
//! | hold | has always agreed to both directions with the peer, so the relay alone holds and resumes |
//!
//! `Negotiation` ignores each revision of such a session, and `in_dialog/refresh.rs` sends no request.

use bytes::Bytes;

use super::answer::write;
use super::directions::answering;
use super::dtmf::Stream;
use super::encryption::{self, LegSdp};
use super::in_dialog::{Negotiator, keep_declined};
use super::media::Media;
use super::passing::{
    NO_ACCEPTABLE_MEDIA, NO_COMMON_CODEC, Refusal, Securities, apply_codecs, not_acceptable,
};
use super::streams::remote_of;
use super::transfer::{audio_position, set_codecs};
use super::{formats, msrp, payload_types, preconditions, stated_bandwidth, transcode};
use crate::call::{FormerSecurity, Leg, StreamState, fit_answer};
use crate::env::Cx;
use crate::media::{MAX_STREAMS, Remote, Side, StreamKind};
use crate::routing::Hold;
use crate::sdp::{self, Codec, Direction, Format, Sdp, Security};

/// The direction in which the peer of a leg has agreed to use a stream.
fn agreed_direction(leg: &LegSdp<'_>, index: usize) -> Option<Direction> {
    Some(answering(leg.their_direction(index)?, leg.our_direction(index)?))
}

impl Negotiator<'_> {
    /// The SDP of our 2xx to a re-INVITE or UPDATE from `side`, whose other side has a fixed session. Without
    /// `offer`, the result is an offer. A refusal leaves the session as it was.
    pub(crate) fn answer_for_fixed(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        offer: Option<&Bytes>,
    ) -> Result<Bytes, Refusal> {
        let Some((media, leg, fixed)) = self.sides(side).filter(|(media, ..)| media.open) else {
            return Err(not_acceptable(""));
        };
        let far = LegSdp::new(&fixed.sdp);
        let Some(offer) = offer else { return offer_again(leg, &far).ok_or(not_acceptable("")) };
        leg.sdp.remember();
        let before = leg.sdp.clone();
        leg.sdp.receive_offer(Bytes::copy_from_slice(offer));
        leg.sdp.remember();
        let answered = media.own_answer(cx, (side, leg), &[LegSdp::new(&before), far], offer);
        let (answer, remotes) = answered.inspect_err(|_| leg.sdp.roll_back())?;
        leg.sdp.send_answer(answer.clone());
        media.place_transport(cx, side, leg);
        for (index, _) in remotes.iter().enumerate().filter(|(_, remote)| remote.is_none()) {
            media.drop_stream(cx, index);
        }
        // Protection is set before the addresses, so that no packet passes unprotected.
        self.media.protect_again(cx, self.a, self.b.as_deref());
        for (index, remote) in remotes.into_iter().enumerate() {
            if remote.is_some_and(|it| self.media.set_remote(cx, index, side, it, true).is_err()) {
                cx.env.stats.media_errors += 1;
            }
        }
        Ok(answer)
    }

    /// Gives the relay the fixed session of a side, in place of one that its peer was to be offered.
    pub(crate) fn return_to_fixed(&mut self, cx: &mut Cx<'_>, side: Side) {
        self.media.protect_again(cx, self.a, self.b.as_deref());
        let Some((media, leg, _)) = self.sides(side) else { return };
        media.return_to_remotes(cx, side, leg);
    }
}

/// Our SDP in force as an offer, in the directions that the peer of the fixed session `far` has agreed to.
fn offer_again(leg: &mut Leg, far: &LegSdp<'_>) -> Option<Bytes> {
    let near = LegSdp::new(&leg.sdp);
    let mut offer = near.ours()?.clone();
    keep_declined(&mut offer, near.theirs()?);
    for (index, media) in offer.media_mut().iter_mut().enumerate() {
        let direction = if leg.sdp.is_fixed() { None } else { agreed_direction(far, index) };
        let direction = direction.unwrap_or(Direction::SendRecv);
        if media.port() != 0 && near.our_direction(index) != Some(direction) {
            media.set_direction(direction);
        }
    }
    if leg.trunk.config.hold == Hold::Inactive {
        offer.hold_as_inactive();
    }
    let offer = leg.sdp.redraft(&mut offer);
    leg.sdp.remember();
    leg.sdp.send_again(offer.clone());
    Some(offer)
}

impl Media {
    /// Whether the relay has other ports for the audio, or else the first stream, of a fixed session than its peer knows.
    pub(crate) fn has_left_fixed(&self, side: Side, leg: &Leg) -> bool {
        if !leg.sdp.is_fixed() || !self.open {
            return false;
        }
        let sdps = LegSdp::of(leg.sdp.in_force());
        let is_live = |index: &usize| {
            sdps.stream(*index).is_some_and(|(ours, theirs)| ours.port() != 0 && theirs.port() != 0)
        };
        let index = audio_position(&leg.sdp).or_else(|| (0..MAX_STREAMS).find(is_live));
        let Some(index) = index else { return false };
        let known = sdps.ours().and_then(|ours| ours.stream(index)?.rtp);
        let local = self.streams.get(index).and_then(|stream| stream.of(side).local);
        local.map(|local| local.rtp) != known
    }

    /// Writes the answer to the open offer of a leg, and takes only its bandwidth. `near` is that leg before
    /// the offer. Also returns the peer's address of each stream that goes on.
    fn own_answer(
        &mut self,
        cx: &mut Cx<'_>,
        (side, leg): (Side, &Leg),
        [near, far]: &[LegSdp<'_>; 2],
        offer: &[u8],
    ) -> Result<(Bytes, Vec<Option<Remote>>), Refusal> {
        let mut asked = Sdp::parse(offer).map_err(|_| not_acceptable("Bad Session Description"))?;
        apply_codecs(&mut asked, &leg.trunk.config.codecs);
        self.admit_offer(&mut asked, side, leg)
            .map_err(|refusal| not_acceptable(refusal.reason))?;
        let mut sdp = near.ours().ok_or(not_acceptable(""))?.clone();
        sdp.fit(&asked);
        let can_transcode = self.is_transcoded() || cx.anchor.can_transcode();
        let mut securities = Securities::new();
        let mut remotes = Vec::new();
        let streams = asked.streams().zip(asked.media());
        for (index, (media, (stream, offered))) in
            sdp.media_mut().iter_mut().zip(streams).enumerate()
        {
            let is_running = self.streams.get(index).is_some_and(StreamState::is_running);
            let goes_on = is_running && stream.active && media.port() != 0;
            // The fixed peer cannot be offered a new stream, so only running streams are accepted.
            let both = if goes_on { near.stream(index).zip(far.stream(index)) } else { None };
            let Some((own, other)) = both else {
                media.reject();
                securities.push(None);
                remotes.push(None);
                continue;
            };
            if formats::is_audio(offered) && formats::is_audio(other.0) {
                let may_convert = can_transcode && !encryption::is_end_to_end(near, far, index);
                let format = choose_codec(offered, own, other, may_convert);
                set_codecs(&leg.sdp, index, media, &[format.ok_or(NO_COMMON_CODEC)?]);
                transcode::answer_events(media, offered, leg.trunk.config.audio.dtmf);
                payload_types::keep_meanings(&leg.sdp, index, media, true);
            }
            // The direction is limited by what the fixed peer has agreed to, and by the offer.
            let direction = if leg.sdp.is_fixed() { None } else { agreed_direction(far, index) };
            let direction = answering(direction.unwrap_or(Direction::SendRecv), stream.direction);
            if near.our_direction(index) != Some(direction) {
                media.set_direction(direction);
            }
            let security = own_security(cx, leg, near, &asked, index)?;
            let by_checks = security.as_ref().is_some_and(|ours| ours.ice.is_some());
            let mut remote = remote_of(&stream, leg, by_checks);
            remote.rtcp_mux &= security.as_ref().is_some_and(|ours| ours.rtcp_mux);
            cx.anchor.check(self.id, &remote)?;
            securities.push(security);
            remotes.push(Some(remote));
        }
        // Reject an offer that would end the audio, such as one with only T.38.
        let loses = |(stream, remote): (&StreamState, &Option<Remote>)| {
            stream.is_running() && stream.kind == StreamKind::Audio && remote.is_none()
        };
        if self.streams.iter().zip(&remotes).any(loses) || !sdp.has_active_stream() {
            return Err(NO_ACCEPTABLE_MEDIA);
        }
        fit_answer(&mut sdp, &asked);
        msrp::as_answer(&mut sdp, &asked);
        preconditions::complete(&mut sdp, leg, &asked);
        stated_bandwidth::state(&mut sdp, leg.sdp.local().map(|it| &**it), leg, Some(offer));
        let rewrite = self.rewrite_in_place(side, leg, securities);
        Ok((write(&mut sdp, &rewrite, leg.trunk.config.hold, &leg.sdp), remotes))
    }
}

/// The codec that answers `offered`: if possible one of the fixed session, and one that the leg has in use.
fn choose_codec(
    offered: &sdp::Media<'_>,
    own: Stream<'_, '_>,
    fixed: Stream<'_, '_>,
    may_convert: bool,
) -> Option<Format> {
    let in_use = formats::arriving(own);
    let wanted = formats::arriving(fixed);
    let is_known = |codec: &Codec<'_>| codec.audio_codec().is_some();
    let may_convert = may_convert && wanted.iter().any(is_known);
    let codecs = offered.media_codecs();
    let usable = codecs.iter().filter(|c| formats::has(&wanted, c) || (may_convert && is_known(c)));
    let is_narrow = wanted.iter().filter_map(|codec| codec.audio_codec()).all(transcode::is_narrow);
    let best = usable.min_by_key(|c| {
        let is_converted = !formats::has(&wanted, c);
        let converted = if is_converted { c.audio_codec() } else { None };
        let cost = converted.map(|it| transcode::rank(it, is_narrow));
        (is_converted, !formats::has(&in_use, c), cost)
    })?;
    Some(match in_use.iter().find(|codec| codec.is_same(best)) {
        Some(codec) => own.0.format(codec),
        None => offered.format(best),
    })
}

/// Our answer to the protection of an offered stream, which must stay of its kind. `None` without RTP.
fn own_security(
    cx: &mut Cx<'_>,
    leg: &Leg,
    near: &LegSdp<'_>,
    asked: &Sdp<'_>,
    index: usize,
) -> Result<Option<Box<Security>>, Refusal> {
    let Some((offered, former)) = asked.security(index).zip(near.local(index)) else {
        return Ok(None);
    };
    encryption::check_offered(leg, &offered)?;
    let known = near.theirs().and_then(|theirs| theirs.security(index));
    if known.is_some_and(|known| known.scheme != offered.scheme) {
        return Err(not_acceptable("Encryption Cannot Change"));
    }
    let before = FormerSecurity::new(near, &offered, index);
    let mut ours = encryption::answered_by_us(cx, &offered, Some(&former), leg, before)?;
    ours.rtcp_mux |= former.rtcp_mux && offered.rtcp_mux;
    Ok(Some(Box::new(ours)))
}
