//! The SDP of a transfer that the SBC carries out: it calls the target on behalf of the transferee.
//!
//! A stand-in for the transferee's leg offers what the transferee can do and takes the target's
//! answer. The real leg then gets that answer as an offer, and `align.rs` handles its answer.
//!
//! In an attended transfer both legs have a session already, and [`match_sessions`] revises ours.

use bytes::Bytes;

use super::encryption::{self, LegSdp};
use super::in_dialog::Negotiator;
use super::media::Media;
use super::offer::pad_to;
use super::passing::apply_codecs;
use super::streams::remote_of;
use super::{formats, payload_types};
use crate::call::{FormerSession, Leg, Negotiation, Revision};
use crate::contract::KnownFormat;
use crate::env::Cx;
use crate::media::{AudioCodec, Remote, Side, StreamKind};
use crate::sdp::{self, Codec, Direction, Format, Sdp};

/// The copy of the transferee's leg for the call to the target.
pub(crate) fn stand_in(cx: &mut Cx<'_>, transferee: &Leg, transferor: &Leg) -> Leg {
    let mut leg = Leg { sdp: transferee.sdp.stand_in(), ..transferee.clone() };
    if let Some(ours) = with_own_keys(cx, &leg, transferor) {
        leg.sdp.revise(ours, Revision::Own);
    }
    leg
}

/// Our SDP on a leg whose other side leaves the call. A key that passed end to end is that side's, so
/// ours takes its position.
pub(crate) fn with_own_keys(cx: &mut Cx<'_>, leg: &Leg, leaving: &Leg) -> Option<Bytes> {
    let legs = [leg, leaving].map(|leg| LegSdp::of(leg.sdp.in_force()));
    let mut ours = legs[0].ours()?.clone();
    for (index, media) in ours.media_mut().iter_mut().enumerate() {
        if encryption::is_end_to_end(&legs[0], &legs[1], index) {
            encryption::take_over_keys(cx, &legs[0], index, media);
        }
    }
    Some(ours.to_bytes())
}

/// The offer that the transferee would send to the target. It has the codecs of the transferee's last
/// SDP, then those of its earlier ones.
pub(crate) fn offer_of(transferee: &Leg) -> Option<Bytes> {
    let leg = transferee.sdp.stand_in();
    let mut offer = Sdp::parse(leg.remote()?).ok()?;
    // The transferor has usually put the transferee on hold before.
    offer.resume();
    let sdps = LegSdp::new(&leg);
    for (index, media) in offer.media_mut().iter_mut().enumerate() {
        // The preconditions belonged to the call that the transferee leaves, and it will not update them.
        media.remove_preconditions();
        // A stream that was declined has no ports that the leg could take along.
        match sdps.stream(index) {
            Some((ours, _)) if ours.is_placeholder() => media.make_placeholder(),
            Some((ours, _)) if ours.port() == 0 && !ours.is_bundle_only() => media.reject(),
            Some(_) | None => {}
        }
        if media.port() == 0 || media.kind() != StreamKind::Audio {
            continue;
        }
        let theirs = payload_types::known(&leg, index).filter(|known| known.is_peers);
        // Many phones answer with one codec, and nearly all have G.711. So the target is offered G.711
        // if the transferee was. The relay must be able to transcode, in case the phone lacks it.
        let has_g711 = theirs.clone().any(is_g711);
        // A peer with `early-offer` may never have made an offer, and have both laws.
        let may_have_more = !has_g711 || transferee.trunk.config.early_offer;
        let may_guess = may_have_more && !media.audio_codecs().is_empty();
        let guessed = payload_types::known(&leg, index).filter(|known| may_guess && is_g711(known));
        for known in theirs.chain(guessed) {
            let codec = known.format.codec();
            let is_wanted = !codec.is_auxiliary() || codec.is_called("telephone-event");
            if is_wanted && !media.codecs().iter().any(|offered| offered.is_same(&codec)) {
                payload_types::add(&leg, index, media, &known.format);
            }
        }
        // Any other codec than those of a fixed session would be transcoded.
        if leg.is_fixed()
            && let Some(stream) = sdps.stream(index)
        {
            let agreed = formats::arriving(stream);
            let others = media.media_codecs().into_iter().filter(|c| !formats::has(&agreed, c));
            let others: Vec<u8> = others.map(|codec| codec.payload).collect();
            for payload in others {
                media.demote_codec(payload);
            }
        }
    }
    leg.cover_codecs(&mut offer, leg.remote());
    Some(offer.to_bytes())
}

fn is_g711(known: &KnownFormat) -> bool {
    matches!(known.format.codec().audio_codec(), Some(AudioCodec::Pcma | AudioCodec::Pcmu))
}

/// Continues the transferee's negotiation with the session that its stand-in has with the target.
pub(crate) fn connect(transferee: &mut Negotiation, stand_in: Negotiation) {
    let mut known = transferee.clone();
    known.remember();
    transferee.succeed(stand_in);
    let Some(text) = transferee.local().cloned() else { return };
    let Ok(mut offer) = Sdp::parse(&text) else { return };
    let former = LegSdp::new(&known);
    // RFC 3264 §8: the transferee may have added a stream or a payload type while the target rang.
    if let Some(ours) = former.ours().filter(|ours| ours.media().len() > offer.media().len()) {
        pad_to(&mut offer, ours);
    }
    let is_anchored = known.is_own(&offer);
    for (index, media) in offer.media_mut().iter_mut().enumerate() {
        if is_anchored {
            payload_types::keep_meanings(&known, index, media, false);
        }
        let Some(in_force) = former.stream(index) else { continue };
        let is_known = |codec: &Codec<'_>| {
            let mut known = payload_types::known(transferee, index);
            known.any(|known| known.is_peers && known.format.codec().is_same(codec))
        };
        let is_guess = !media.media_codecs().iter().any(is_known);
        if media.port() == 0 || media.audio_codecs().is_empty() || !is_guess {
            continue;
        }
        // The transferee has never named the target's codec, so it may stay with its own.
        for codec in formats::arriving(in_force).iter().filter(|c| c.audio_codec().is_some()) {
            payload_types::add(transferee, index, media, &in_force.0.format(codec));
        }
    }
    let text = transferee.redraft(&mut offer);
    transferee.revise(text, Revision::Own);
}

/// The position of the audio stream that a leg uses.
pub(crate) fn audio_position(leg: &Negotiation) -> Option<usize> {
    let sdps = LegSdp::of(leg.in_force());
    let is_audio = |index: &usize| {
        live(&sdps, *index).is_some_and(|(ours, _)| ours.kind() == StreamKind::Audio)
    };
    (0..sdps.ours()?.media().len()).find(is_audio)
}

/// Both SDPs of a stream that neither end has declined.
fn live<'m, 's>(
    leg: &'m LegSdp<'s>,
    index: usize,
) -> Option<(&'m sdp::Media<'s>, &'m sdp::Media<'s>)> {
    leg.stream(index).filter(|(ours, theirs)| ours.port() != 0 && theirs.port() != 0)
}

/// Whether two legs have a stream that the relay can pass or transcode.
pub(crate) fn is_audible(a: &Negotiation, b: &Negotiation) -> bool {
    let [a, b] = [a, b].map(|leg| LegSdp::of(leg.in_force()));
    (0..a.ours().map_or(0, |sdp| sdp.media().len())).any(|index| {
        let (Some(a), Some(b)) = (live(&a, index), live(&b, index)) else { return false };
        let [near, far] = [a, b].map(formats::arriving);
        let is_known =
            |codecs: &[Codec<'_>]| codecs.iter().any(|codec| codec.audio_codec().is_some());
        let is_fax = !a.0.protocol().is_rtp() || !b.0.protocol().is_rtp();
        let is_shared = near.iter().any(|codec| far.iter().any(|other| other.is_same(codec)));
        is_fax || is_shared || (is_known(&near) && is_known(&far))
    })
}

/// Revises our SDPs on two legs from different calls, so that their peers talk to each other. Returns
/// the kind of each stream that goes on.
pub(crate) fn match_sessions(legs: [&mut Leg; 2], is_anchored: bool) -> Vec<Option<StreamKind>> {
    let offers = legs.each_ref().map(|leg| offer_of(leg).unwrap_or_default());
    // Without the relay, each peer is simply offered the other peer's SDP.
    if !is_anchored {
        for (leg, offer) in legs.into_iter().zip(offers.into_iter().rev()) {
            leg.sdp.revise(offer, Revision::Own);
        }
        return Vec::new();
    }
    let former = legs.each_ref().map(|leg| leg.sdp.clone());
    let sdps = former.each_ref().map(LegSdp::new);
    // The codecs that each peer has ever listed and its trunk allows. A fixed session has only its agreed
    // codecs.
    let named = [0, 1].map(|at| {
        let mut named = Sdp::parse(&offers[at]).ok()?;
        apply_codecs(&mut named, &legs[at].trunk.config.codecs);
        for (index, media) in named.media_mut().iter_mut().enumerate() {
            if former[at].is_fixed()
                && let Some(stream) = sdps[at].stream(index)
            {
                formats::retain(media, &formats::arriving(stream));
            }
        }
        Some(named)
    });
    let streams = sdps.iter().filter_map(|leg| Some(leg.ours()?.media().len())).max().unwrap_or(0);
    let choices: Vec<_> = (0..streams).map(|index| choose_codecs(&sdps, &named, index)).collect();
    for (at, leg) in legs.into_iter().enumerate() {
        let Some(mut ours) = sdps[at].ours().cloned() else { continue };
        for (index, (media, choice)) in ours.media_mut().iter_mut().zip(&choices).enumerate() {
            match choice {
                Some((_, codecs)) => set_codecs(&leg.sdp, index, media, &codecs[at]),
                None => media.reject(),
            }
        }
        apply_codecs(&mut ours, &leg.trunk.config.codecs);
        ours.resume();
        leg.sdp.note_two_way();
        // The other peer is offered a session off hold. If this one stays on hold, that is a change.
        if !leg.sdp.is_fixed()
            && let Some(mut theirs) = sdps[at].theirs().cloned()
        {
            theirs.resume();
            if Some(&theirs) != sdps[at].theirs() {
                leg.sdp.remember();
                leg.sdp.receive_answer(theirs.to_bytes());
            }
        }
        let text = leg.sdp.redraft(&mut ours);
        leg.sdp.revise(text, Revision::Own);
    }
    choices.into_iter().map(|choice| Some(choice?.0)).collect()
}

/// The kind of a stream that two legs can share, and the codecs to offer each. `named` has all codecs
/// that their peers have named.
fn choose_codecs(
    legs: &[LegSdp<'_>; 2],
    named: &[Option<Sdp<'_>>; 2],
    index: usize,
) -> Option<(StreamKind, [Vec<Format>; 2])> {
    let streams = [live(&legs[0], index)?, live(&legs[1], index)?];
    let kind = streams[0].0.kind();
    if kind != streams[1].0.kind() || !streams[0].0.protocol().is_rtp() {
        return None;
    }
    let [a, b] = streams.map(|stream| {
        formats::arriving(stream).iter().map(|codec| stream.0.format(codec)).collect::<Vec<_>>()
    });
    let format_on = |at: usize, codec: &Codec<'_>| {
        let named = named[at].as_ref()?.media().get(index).filter(|media| media.port() != 0)?;
        let own = *named.media_codecs().iter().find(|own| own.is_same(codec))?;
        let in_force = [&a, &b][at].iter().find(|format| format.codec().is_same(codec));
        Some(in_force.cloned().unwrap_or_else(|| named.format(&own)))
    };
    let of_a = named[0].as_ref()?.media().get(index)?.media_codecs();
    // Look for a codec that both peers have listed, first among the codecs in use.
    let mut candidates = b.iter().chain(&a).map(Format::codec).chain(of_a);
    let shared = candidates.find_map(|codec| {
        let both = [format_on(0, &codec)?, format_on(1, &codec)?];
        // The relay rewrites the payload types only of codecs that it knows.
        (codec.audio_codec().is_some() || both[0].payload == both[1].payload).then_some(both)
    });
    match shared {
        Some(both) => Some((kind, both.map(|format| vec![format]))),
        // Each peer may have the other's codec without having named it. If not, the relay transcodes.
        None if kind == StreamKind::Audio => {
            Some((kind, [[&*b, &*a].concat(), [&*a, &*b].concat()]))
        }
        None => None,
    }
}

/// Gives a stream of our SDP on a leg these codecs. Its telephone events and the like stay.
pub(super) fn set_codecs(
    leg: &Negotiation,
    index: usize,
    media: &mut sdp::Media<'_>,
    codecs: &[Format],
) {
    let before = media.clone();
    let known = before.codecs();
    if let [only] = codecs
        && known.iter().any(|codec| codec.is_same(&only.codec()))
    {
        return formats::retain(media, &[only.codec()]);
    }
    let auxiliary = known.iter().filter(|codec| codec.is_auxiliary()).map(|c| before.format(c));
    media.remove_formats();
    for format in codecs.iter().cloned().chain(auxiliary) {
        payload_types::add(leg, index, media, &format);
    }
    if media.media_codecs().is_empty() {
        *media = before;
    }
}

/// Revises our offer to a peer that has refused it: the audio has the codecs of its `former` session.
pub(crate) fn offer_former_codecs(leg: &mut Negotiation, former: &FormerSession) {
    let former = LegSdp::of((Some(&former.ours), Some(&former.theirs)));
    let Some(text) = leg.local().cloned() else { return };
    let Ok(mut offer) = Sdp::parse(&text) else { return };
    for (index, media) in offer.media_mut().iter_mut().enumerate() {
        let Some(stream) = live(&former, index) else { continue };
        if media.port() != 0 && media.kind() == StreamKind::Audio && stream.0.kind() == media.kind()
        {
            let codecs = formats::arriving(stream);
            let codecs: Vec<_> = codecs.iter().map(|codec| stream.0.format(codec)).collect();
            set_codecs(leg, index, media, &codecs);
        }
    }
    let text = leg.redraft(&mut offer);
    leg.revise(text, Revision::Own);
}

/// The position of the audio in a `former` session, if it flows both ways, at the ports and under the keys
/// of our new `offer`.
fn fitting_audio(former: &LegSdp<'_>, offer: &Sdp<'_>) -> Option<usize> {
    (0..offer.media().len()).find(|&index| {
        let (Some((ours, _)), Some(new)) = (live(former, index), offer.media().get(index)) else {
            return false;
        };
        let address = |sdp: Option<&Sdp<'_>>| sdp?.stream(index)?.rtp;
        let offered = offer.stream(index).map(|stream| stream.direction);
        let directions = [former.our_direction(index), former.their_direction(index), offered];
        [ours.kind(), new.kind()] == [StreamKind::Audio; 2]
            && directions == [Some(Direction::SendRecv); 3]
            && address(former.ours()) == address(Some(offer))
            && ours.attributes("crypto").eq(new.attributes("crypto"))
    })
}

/// Our `former` SDP, in which the streams are declined whose ports our new `offer` has given up. `None`
/// if there are none.
fn without_lost_streams(former: &LegSdp<'_>, offer: &Sdp<'_>) -> Option<Bytes> {
    let mut ours = former.ours()?.clone();
    for (media, offered) in ours.media_mut().iter_mut().zip(offer.media()) {
        if media.port() != 0 && media.port() != offered.port() {
            media.reject();
        }
    }
    (Some(&ours) != former.ours()).then(|| ours.to_bytes())
}

impl Negotiator<'_> {
    /// The peer of `side` has refused the offer of a transfer. Goes on with the session that it has, and
    /// returns `false` if that would leave it without audio.
    pub(crate) fn keep_former_session(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        former: &FormerSession,
    ) -> bool {
        let Some(b) = self.b.as_deref_mut() else { return false };
        let leg = if side == Side::A { &mut *self.a } else { &mut *b };
        // An offer of the peer has crossed ours, and has settled the session.
        if leg.sdp.revised().is_none() {
            leg.moved = false;
            return true;
        }
        let sdps = LegSdp::of((Some(&former.ours), Some(&former.theirs)));
        let Some(offer) = leg.sdp.local().cloned() else { return false };
        let Ok(offered) = Sdp::parse(&offer) else { return false };
        let Some(index) = fitting_audio(&sdps, &offered) else { return false };
        let ours = without_lost_streams(&sdps, &offered).unwrap_or_else(|| former.ours.clone());
        // Turn the refused offer into a proposal and withdraw it. That puts our former SDP back into force.
        leg.sdp.revise(offer.clone(), Revision::Proposal(ours));
        leg.sdp.withdraw();
        leg.sdp.receive_answer(former.theirs.clone());
        leg.moved = false;
        let stream = sdps.theirs().and_then(|theirs| theirs.stream(index));
        let remote = stream.map(|stream| remote_of(&stream, leg, sdps.has_checks(index)));
        self.media.protect_again(cx, self.a, Some(b));
        remote.is_some_and(|remote| self.media.set_remote(cx, index, side, remote, false).is_ok())
    }
}

impl Media {
    /// The transferee's leg has taken the place of its stand-in, to which the relay sends nothing.
    pub(crate) fn let_transferee_hear(&mut self, cx: &mut Cx<'_>) {
        for index in 0..self.streams.len() {
            let Some(remote) = self.streams.get(index).and_then(|stream| stream.a.remote) else {
                continue;
            };
            let remote = Remote { receives: true, ..remote };
            if self.set_remote(cx, index, Side::A, remote, false).is_err() {
                cx.env.stats.media_errors += 1;
            }
        }
    }
}
