//! Keeps the meaning of payload types on a leg (RFC 3264 §8.3.2).
//!
//! The other leg may use a number for something else: after a transfer, or because the SBC has added
//! a format under it. The format then gets another number here, and the relay rewrites its packets.

use crate::call::Negotiation;
use crate::contract::KnownFormat;
use crate::media::StreamKind;
use crate::sdp::{Codec, Format, Media, Sdp};

/// The formats of stream `index` in the earlier SDPs of a leg.
pub(super) fn known(leg: &Negotiation, index: usize) -> impl Iterator<Item = &KnownFormat> + Clone {
    leg.history().formats.iter().filter(move |known| usize::from(known.stream) == index)
}

/// Whether `codec` needs another payload type: its own has had another meaning on a leg, in the SDP
/// of either end.
fn is_taken(leg: &Negotiation, index: usize, codec: &Codec<'_>) -> bool {
    let mut uses = known(leg, index).filter(|known| known.format.payload == codec.payload);
    uses.any(|known| !known.format.codec().is_same(codec)) && !is_in_force(leg, index, codec)
}

/// Whether our SDP in force has `codec` under its payload type. It may stay there although the peer
/// receives another codec under that number: each direction has its own numbers (RFC 3264 §5.1).
fn is_in_force(leg: &Negotiation, index: usize, codec: &Codec<'_>) -> bool {
    let (Some(text), _) = leg.in_force() else { return false };
    let Ok(ours) = Sdp::parse(text) else { return false };
    let Some(media) = ours.media().get(index) else { return false };
    let is_it = |own: &Codec<'_>| own.payload == codec.payload && own.is_same(codec);
    media.port() != 0 && media.codecs().iter().any(is_it)
}

/// Whether an answer has a payload type of its offer for another codec.
pub(super) fn contradicts(answer: &Sdp<'_>, offer: &Sdp<'_>) -> bool {
    answer.media().iter().zip(offer.media()).any(|(answered, offered)| {
        let offered = offered.codecs();
        let differs =
            |c: &Codec<'_>| offered.iter().any(|o| o.payload == c.payload && !o.is_same(c));
        answered.codecs().iter().any(differs)
    })
}

/// A payload type for `codec` that is free in `media`: one that the codec has had on the leg, or
/// else a dynamic one (RFC 3551 §6) that nothing has had.
fn number_for(leg: &Negotiation, index: usize, media: &Media<'_>, codec: &Codec<'_>) -> Option<u8> {
    let former = known(leg, index).filter(|known| known.format.codec().is_same(codec));
    let former = former.map(|known| known.format.payload);
    let unused = (96..=127).filter(|pt| known(leg, index).all(|known| known.format.payload != *pt));
    former.chain(unused).find(|payload| {
        !media.has_format(*payload) && !is_taken(leg, index, &Codec { payload: *payload, ..*codec })
    })
}

/// Adds a format to a stream of our SDP on a leg, under its own payload type if that is free.
pub(super) fn add(leg: &Negotiation, index: usize, media: &mut Media<'_>, format: &Format) {
    let codec = format.codec();
    if !media.has_format(codec.payload) && !is_taken(leg, index, &codec) {
        media.add_as(codec.payload, format);
    } else if is_rewritable(&codec)
        && let Some(payload) = number_for(leg, index, media, &codec)
    {
        media.add_as(payload, format);
    }
}

/// Renumbers the formats of a stream whose payload types have had another meaning on `leg`. The relay
/// must be able to read the stream. With `may_remove`, a format whose packets the relay cannot
/// rewrite is left out instead, unless it is the last codec.
pub(crate) fn keep_meanings(
    leg: &Negotiation,
    index: usize,
    media: &mut Media<'_>,
    may_remove: bool,
) {
    if leg.history().formats.is_empty() || media.port() == 0 || media.kind() != StreamKind::Audio {
        return;
    }
    let codecs = media.codecs().into_iter().filter(|codec| is_taken(leg, index, codec));
    let formats: Vec<Format> = codecs.map(|codec| media.format(&codec)).collect();
    for codec in formats.iter().map(Format::codec) {
        match number_for(leg, index, media, &codec) {
            Some(payload) if is_rewritable(&codec) => media.renumber(&[(codec.payload, payload)]),
            _ if may_remove && (codec.is_auxiliary() || media.media_codecs().len() > 1) => {
                media.remove_format(codec.payload);
            }
            _ => {}
        }
    }
}

fn is_rewritable(codec: &Codec<'_>) -> bool {
    codec.audio_codec().is_some() || codec.is_called("telephone-event")
}
