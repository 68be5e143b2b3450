//! The SDP of a pickup. Caller and picker have both made an offer, so the SBC answers both: with one
//! audio stream and one codec. It terminates the SRTP of both sides.
//!
//! Each side is answered with the payload types of the other (RFC 3264 §5.1), so the packets pass
//! unchanged. A caller without an offer gets one from us.

use bytes::Bytes;

use super::early_offer::our_offer;
use super::media::Media;
use super::own_answer::OwnAnswer;
use super::passing::{NO_COMMON_CODEC, Passing, Refusal, Role, not_acceptable};
use super::streams::remote_of;
use super::{encryption, formats, payload_types, transcode};
use crate::call::{FormerSecurity, Leg, Review, swap_sections};
use crate::env::Cx;
use crate::media::{Remote, Side};
use crate::sdp::{self, Direction, Sdp};

/// The offers of caller and picker, with their audio in the same position.
pub(crate) struct Offers {
    of_caller: Bytes,
    of_picker: Bytes,
    position: u8,
    /// Otherwise `of_caller` is our own.
    has_caller_offered: bool,
    /// The side whose `m=` lines were swapped for that, and their positions.
    swapped: Option<(Side, [u8; 2])>,
}

impl Offers {
    pub(crate) fn new(
        (a, of_caller): (&Leg, Option<Bytes>),
        (b, of_picker): (&Leg, Bytes),
    ) -> Result<Offers, Refusal> {
        let has_caller_offered = of_caller.is_some();
        let of_caller = match of_caller {
            Some(offer) => offer,
            None => offer_for_caller(a, (b, &of_picker))?,
        };
        let position = |offer: &Bytes, leg: &Leg| {
            let index = OwnAnswer::without_formats(offer, leg, |_, _| true)?.index;
            u8::try_from(index).map_err(|_| not_acceptable(""))
        };
        let of_a = if has_caller_offered { position(&of_caller, a)? } else { 0 };
        let positions = [of_a, position(&of_picker, b)?];
        let offers =
            Offers { of_caller, of_picker, position: of_a, has_caller_offered, swapped: None };
        // The relay pairs streams by their `m=` index. If the audio is at different indexes, reorder the
        // picker's lines, or else the caller's.
        if positions[0] == positions[1] {
            return Ok(offers);
        }
        if let Some(of_picker) = swap_sections(&offers.of_picker, positions) {
            return Ok(Offers { of_picker, swapped: Some((Side::B, positions)), ..offers });
        }
        // A transferee and a fixed session keep their ports, which belong to the positions of their streams.
        let keeps_ports = a.sdp.is_stand_in() || (a.sdp.is_fixed() && a.sdp.is_agreed());
        match swap_sections(&offers.of_caller, positions) {
            Some(of_caller) if !keeps_ports => Ok(Offers {
                of_caller,
                position: positions[1],
                swapped: Some((Side::A, positions)),
                ..offers
            }),
            Some(_) | None => Err(not_acceptable("")),
        }
    }
}

/// Our own offer on behalf of a caller, with the further codecs of the picker.
fn offer_for_caller(a: &Leg, (b, of_picker): (&Leg, &Bytes)) -> Result<Bytes, Refusal> {
    let picker = OwnAnswer::without_formats(of_picker, b, |_, _| true)?;
    let ours = our_offer([&a.trunk.config.codecs, &b.trunk.config.codecs]);
    let mut offer = Sdp::parse(ours.as_bytes()).map_err(|_| not_acceptable(""))?;
    if let Some((media, named)) =
        offer.media_mut().first_mut().zip(picker.asked.media().get(picker.index))
    {
        add_codecs(a, 0, media, named);
    }
    Ok(offer.to_bytes())
}

/// Adds the codecs of `from` that stream `index` for a leg lacks.
fn add_codecs(leg: &Leg, index: usize, media: &mut sdp::Media<'_>, from: &sdp::Media<'_>) {
    for codec in from.media_codecs() {
        if !formats::has(&media.codecs(), &codec) {
            payload_types::add(&leg.sdp, index, media, &from.format(&codec));
        }
    }
}

/// The answers for the caller and the picker, before they are in force.
pub(crate) struct Answers<'s> {
    offers: &'s Offers,
    caller: OwnAnswer<'s>,
    picker: OwnAnswer<'s>,
}

impl Media {
    /// Finds the session that a caller and a picker can share. It changes nothing, so after a refusal
    /// the call rings on.
    pub(crate) fn match_offers<'s>(
        &self,
        cx: &mut Cx<'_>,
        (a, b): (&Leg, &Leg),
        offers: &'s Offers,
    ) -> Result<Answers<'s>, Refusal> {
        let mut caller = OwnAnswer::at(&offers.of_caller, a, offers.position)?;
        let mut picker = OwnAnswer::at(&offers.of_picker, b, offers.position)?;
        if !cx.env.config.calls.anchor_media {
            return Err(not_acceptable(""));
        }
        let (Some(stream), Some(offered)) =
            (picker.asked.stream(picker.index), picker.asked.security(picker.index))
        else {
            return Err(not_acceptable(""));
        };
        let ours = encryption::answered_by_us(cx, &offered, None, b, FormerSecurity::default())?;
        if self.open {
            let by_checks = encryption::protection(&ours, Some(&offered)).ice.is_some();
            cx.anchor.check(self.id, &remote_of(&stream, b, by_checks))?;
        }
        let transcodes = transcode::may_transcode(a, b) && cx.anchor.can_transcode();
        let asked = [caller.asked.clone(), picker.asked.clone()];
        fill(&mut caller, a, &asked, &asked[1], transcodes).ok_or(NO_COMMON_CODEC)?;
        fill(&mut picker, b, &asked, &asked[0], transcodes).ok_or(NO_COMMON_CODEC)?;
        // A caller without an offer may lack the codec that the picker is answered with.
        if !offers.has_caller_offered
            && let Some(media) = caller.sdp.media_mut().get_mut(caller.index)
            && let Some(named) = picker.asked.media().get(picker.index)
        {
            add_codecs(a, caller.index, media, named);
        }
        Ok(Answers { offers, caller, picker })
    }

    /// Puts the answers into force. Returns the SDPs for the caller and for the picker. Unless the
    /// caller has made an offer, its SDP is an offer.
    pub(crate) fn join_picker(
        &mut self,
        cx: &mut Cx<'_>,
        (a, b): (&mut Leg, &mut Leg),
        Answers { offers, caller, picker }: Answers<'_>,
    ) -> Result<[Bytes; 2], Refusal> {
        // `first_answer` also records the leg's payload types, so it runs in either case.
        let first = self.first_answer(a);
        let mut first = if offers.has_caller_offered { first } else { None };
        match offers.swapped {
            Some((Side::A, positions)) => {
                a.sdp.swap_lines(positions);
                if let Some(first) = &mut first {
                    first.swap_lines(positions);
                }
            }
            Some((Side::B, positions)) => b.sdp.swap_lines(positions),
            None => {}
        }
        let index = picker.index;
        for other in (0..self.streams.len()).filter(|other| *other != index) {
            self.drop_stream(cx, other);
        }
        let for_caller = if offers.has_caller_offered {
            self.put_in_force(cx, Side::A, a, caller)?
        } else {
            self.offer_to_caller(cx, (&mut *a, &*b), caller)?
        };
        let for_picker = self.put_in_force(cx, Side::B, b, picker)?;
        // A review may offer the picker further codecs, whose payload types must be free.
        b.sdp.remember();
        self.protect_all(cx, a, b)?;
        self.codecs = None;
        // The answers of the phones that rang do not count any more.
        let guess = Review { has_guessed: true, ..Review::default() };
        self.review = (!offers.has_caller_offered).then_some(guess);
        let kept = first.and_then(|first| self.confirm_first_answer(cx, (&mut *a, &*b), first));
        self.settle();
        self.free_spares(cx);
        Ok([kept.unwrap_or(for_caller), for_picker])
    }

    /// Offers the caller the formats of the picker. The ACK has the answer.
    fn offer_to_caller(
        &mut self,
        cx: &mut Cx<'_>,
        (a, b): (&mut Leg, &Leg),
        OwnAnswer { mut sdp, index, .. }: OwnAnswer<'_>,
    ) -> Result<Bytes, Refusal> {
        // As in `our_offer`: without ICE, the unspecified address would mean hold.
        sdp.media_mut().iter_mut().for_each(|media| media.push_attribute("ice-ufrag", "none"));
        let sdp = sdp.to_bytes();
        a.sdp.leave_early_dialog();
        let writer = &mut b.clone();
        let passing = Passing { from: Side::B, role: Role::OurOffer, sdp: &sdp, writer, reader: a };
        let offer = self.pass(cx, passing)?;
        // The answer to our own offer changes only streams that have both of their sides.
        if self.streams.get(index).is_some_and(|stream| stream.a.remote.is_none()) {
            let latch = a.trunk.config.latch;
            let unknown = Remote {
                rtp: None,
                rtcp: None,
                rtcp_mux: false,
                sends: true,
                receives: true,
                latch,
            };
            self.set_remote(cx, index, Side::A, unknown, false)?;
        }
        Ok(offer)
    }
}

/// Gives the answer for a leg its formats and its direction. `offers` are those of caller and picker,
/// and `other` is the one of the other leg. `None` if they have no codec for each other.
fn fill(
    answer: &mut OwnAnswer<'_>,
    leg: &Leg,
    offers: &[Sdp<'_>; 2],
    other: &Sdp<'_>,
    transcodes: bool,
) -> Option<()> {
    let index = answer.index;
    let own = answer.asked.media().get(index)?;
    let theirs = other.media().get(index)?;
    let media = answer.sdp.media_mut().get_mut(index)?;
    match shared_codec(offers, index) {
        Some(shared) => {
            let codecs = theirs.media_codecs();
            let codec = codecs.iter().find(|codec| codec.is_same(&shared))?;
            media.remove_formats();
            media.add_as(codec.payload, &theirs.format(codec));
        }
        None if transcodes => {
            let is_narrow = theirs.audio_codecs().into_iter().all(transcode::is_narrow);
            let fits = |codec: &sdp::Codec<'_>| answer.asked.has_room_for(index, codec);
            let policy = &leg.trunk.config.codecs;
            transcode::answer_with_cheapest(media, own, is_narrow, policy, fits).then_some(())?;
        }
        None => return None,
    }
    for event in theirs.events() {
        let is_offered = own.events().iter().any(|own| own.clock_hz == event.clock_hz);
        if is_offered && !media.has_format(event.payload_type) {
            media.add_answered_events(event, own);
        }
    }
    transcode::answer_events(media, own, leg.trunk.config.audio.dtmf);
    // RFC 3264 §8.3.2: the offer may use a payload type of the other side for another codec.
    let mut asking = leg.sdp.clone();
    asking.receive_offer(answer.asked.to_bytes());
    asking.remember();
    payload_types::keep_meanings(&asking, index, media, false);
    let own = answer.asked.stream(index)?.direction;
    // Nothing could take a restriction of a fixed session back (`directions.rs`).
    let theirs =
        if leg.sdp.is_fixed() { Direction::SendRecv } else { other.stream(index)?.direction };
    let sends = own.receives() && theirs.sends();
    media.set_direction(Direction::new(sends, own.sends() && theirs.receives()));
    Some(())
}

/// The caller's first codec that the picker has too.
fn shared_codec<'m>([caller, picker]: &'m [Sdp<'_>; 2], index: usize) -> Option<sdp::Codec<'m>> {
    let known = picker.media().get(index)?.media_codecs();
    let mut offered = caller.media().get(index)?.media_codecs().into_iter();
    offered.find(|codec| known.iter().any(|known| known.is_same(codec)))
}
