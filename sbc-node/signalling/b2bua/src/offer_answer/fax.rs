//! T.38 for a side whose other side has only G.711 (`fax = "g711"`).
//!
//! A T.38 offer is passed on as an audio offer, and its answer is returned as T.38. For the relay
//! the stream stays audio, and one side of it has [`T38`].

use media_types::T38;

use super::dtmf::Stream;
use super::encryption::LegSdp;
use super::formats;
use super::passing::{Passing, Refusal, not_acceptable};
use crate::call::Leg;
use crate::media::{AudioCodec, StreamKind};
use crate::routing::FaxMode;
use crate::sdp::{Media, Protocol, Sdp};

/// The rate of V.29. With V.17, the gateway loses pages on a noisy line.
const BIT_RATE_MAX: u16 = 9_600;
/// The longest packet that we accept, and the one that we assume where a peer names none.
const DATAGRAM_MAX: u16 = 400;

fn is_t38(media: &Media<'_>) -> bool {
    media.port() != 0 && media.protocol() == Protocol::Udptl && !media.is_raw_dtls()
}

fn is_g711(codec: &AudioCodec) -> bool {
    matches!(codec, AudioCodec::Pcma | AudioCodec::Pcmu)
}

pub(super) fn lacks_t38(leg: &Leg) -> bool {
    leg.trunk.config.audio.fax == FaxMode::G711
}

/// Offers G.711 in the place of T.38. T.38 is declined instead if the offer has audio too, or if the
/// call `is_encrypted`: the fax would not be.
pub(super) fn replace_t38(sdp: &mut Sdp<'_>, is_encrypted: bool) {
    let has_audio = sdp.streams().any(|stream| stream.active && stream.kind == StreamKind::Audio);
    let mut streams = sdp.media_mut().iter_mut().filter(|media| is_t38(media));
    if has_audio || is_encrypted {
        return streams.for_each(Media::reject);
    }
    let Some(media) = streams.next() else { return };
    media.change_to("audio", "RTP/AVP");
    media.add_codec(8, AudioCodec::Pcma, None);
    media.add_codec(0, AudioCodec::Pcmu, None);
    // Silence suppression would break the fax (RFC 3108 §5.6.3.2).
    media.push_attribute("silenceSupp", "off - - - -");
}

/// Answers T.38 where the reader has offered that and the writer has answered with audio.
pub(super) fn answer_as_t38(sdp: &mut Sdp<'_>, p: &Passing<'_>) -> Result<(), Refusal> {
    if !lacks_t38(p.writer) {
        return Ok(());
    }
    let Some(Ok(asked)) = p.reader.sdp.remote().map(|text| Sdp::parse(text)) else { return Ok(()) };
    for (media, asked) in sdp.media_mut().iter_mut().zip(asked.media()) {
        if !is_t38(asked) || media.kind() != StreamKind::Audio {
            continue;
        }
        if media.port() != 0 && !media.audio_codecs().first().is_some_and(is_g711) {
            return Err(not_acceptable("Fax Needs G.711"));
        }
        media.change_to("image", "udptl");
        media.add_format("t38");
        if media.port() == 0 {
            continue;
        }
        media.push_attribute("T38FaxVersion", "0");
        media.push_attribute("T38MaxBitRate", &bit_rate(asked).to_string());
        media.push_attribute("T38FaxRateManagement", "transferredTCF");
        media.push_attribute("T38FaxMaxDatagram", &DATAGRAM_MAX.to_string());
        media.push_attribute("T38FaxUdpEC", "t38UDPRedundancy");
    }
    Ok(())
}

/// The parameters of a stream that is T.38 on one leg and audio on the other.
pub(super) fn gateway(of_t38: Stream<'_, '_>, of_audio: Stream<'_, '_>) -> Option<T38> {
    let (ours, theirs) = of_t38;
    let is_audio = |media: &Media<'_>| media.port() != 0 && media.kind() == StreamKind::Audio;
    if !(is_t38(ours) && is_t38(theirs) && is_audio(of_audio.0) && is_audio(of_audio.1)) {
        return None;
    }
    let max_datagram = number(theirs, "T38FaxMaxDatagram").unwrap_or(DATAGRAM_MAX);
    Some(T38 { max_bit_rate: bit_rate(theirs), max_datagram })
}

/// Whether we answer a request from `leg` ourselves, without involving the other leg. That is so if the only
/// stream goes through the fax gateway, and the request continues the fax or has no `offer`.
pub(super) fn absorbs(leg: &LegSdp<'_>, other: &LegSdp<'_>, offer: Option<&Sdp<'_>>) -> bool {
    let Some(index) = leg.ours().and_then(only_stream) else { return false };
    let (Some(near), Some(far)) = (leg.stream(index), other.stream(index)) else { return false };
    let Some(t38) = gateway(near, far).or(gateway(far, near)) else { return false };
    let Some(offer) = offer else { return true };
    let has_same_lines = leg.ours().is_some_and(|ours| ours.media().len() == offer.media().len());
    let is_alone = has_same_lines && only_stream(offer) == Some(index);
    if !is_alone {
        return false;
    }
    let Some(media) = offer.media().get(index) else { return false };
    // The offer must keep what the gateway uses: the bit rate on the T.38 leg, the codec on the audio leg.
    if is_t38(near.0) {
        return is_t38(media) && bit_rate(media) == t38.max_bit_rate;
    }
    let offered = media.codecs();
    let in_use = formats::arriving(near).first().copied();
    !media.may_be_secured() && in_use.is_some_and(|used| offered.iter().any(|c| c.is_same(&used)))
}

fn only_stream(sdp: &Sdp<'_>) -> Option<usize> {
    let mut active = sdp.media().iter().enumerate().filter(|(_, media)| media.port() != 0);
    let (index, _) = active.next()?;
    active.next().is_none().then_some(index)
}

fn bit_rate(media: &Media<'_>) -> u16 {
    // Some gateways give the rate in units of 100 bit/s.
    let rate = number(media, "T38MaxBitRate").filter(|rate| *rate >= 2_400);
    rate.unwrap_or(BIT_RATE_MAX).min(BIT_RATE_MAX)
}

fn number(media: &Media<'_>, attribute: &str) -> Option<u16> {
    media.attribute(attribute)?.trim().parse().ok()
}
