//! The limits that a peer's SDP sets for the audio that the relay encodes for it (RFC 8866 §5.8).

use media_types::{AudioCodec, AudioFormat, Processing};

use super::encryption::LegSdp;

/// RFC 7587 §6.1.
const OPUS_BIT_RATE_MIN: u32 = 6_000;

/// Lowers the modes of AMR and the bit rate of Opus that the relay encodes for the peer of `leg`. `to`
/// is that peer's processing, and `from` the other side's.
pub(super) fn obey(leg: &LegSdp<'_>, index: usize, to: &mut Processing, from: &mut Processing) {
    if to.formats.is_empty() {
        return;
    }
    let Some(theirs) = leg.theirs() else { return };
    let limit_bps = theirs.payload_limit_bps(index);
    let of_opus = theirs.media().get(index).and_then(|media| media.opus_limit_bps());
    if let Some(bps) = limit_bps.into_iter().chain(of_opus).min()
        && bps < to.opus_bit_rate.unwrap_or(Processing::OPUS_BIT_RATE)
    {
        to.opus_bit_rate = Some(bps.max(OPUS_BIT_RATE_MIN));
    }
    let Some(limit_bps) = limit_bps else { return };
    // Payloads that only get another number pass as their sender has made them.
    let encoded = from.convert.iter_mut().filter(|it| !it.from.codec.has_payloads_of(it.to.codec));
    for AudioFormat { codec, .. } in to.formats.iter_mut().chain(encoded.map(|it| &mut it.to)) {
        if let AudioCodec::Amr(format) = codec {
            *format = format.up_to(limit_bps);
        }
    }
}
