//! The `b=` lines of a leg (RFC 8866 §5.8): ours cover the codecs that we put into an SDP, and the peer's
//! limit the audio that we encode for it. Mobile networks size and police a bearer by them.

use media_types::{AudioCodec, AudioFormat, Processing};

use super::encryption::LegSdp;
use super::streams::side_spec;
use crate::b2bua::call::Leg;
use crate::sdp::{BandwidthBasis, Sdp};

/// RFC 7587 §6.1.
const OPUS_BIT_RATE_MIN: u32 = 6_000;

/// Writes the figures of an SDP for `reader`. `source` is the other side's SDP, of which it is a copy, and
/// `of_reader` the reader's last one.
pub(super) fn state(
    sdp: &mut Sdp<'_>,
    source: Option<&[u8]>,
    reader: &Leg,
    of_reader: Option<&[u8]>,
) {
    let is_demanded = reader.trunk.config.states_bandwidth;
    let of_reader = of_reader.filter(|text| memchr::memmem::find(text, b"\nb=").is_some());
    if !is_demanded && of_reader.is_none() && !sdp.has_bandwidth() {
        return;
    }
    let [source, of_reader] = [source, of_reader].map(|text| Sdp::parse(text?).ok());
    sdp.state_bandwidth(BandwidthBasis {
        source: source.as_ref(),
        of_reader: of_reader.as_ref(),
        is_demanded,
        is_ipv6: side_spec(reader).ipv6,
    });
}

/// Lowers the modes of AMR and the bit rate of Opus that the relay encodes for the peer of `leg`. `to`
/// is that peer's processing, and `from` the other side's.
pub(super) fn obey(leg: &LegSdp<'_>, index: usize, to: &mut Processing, from: &mut Processing) {
    let Some(theirs) = leg.theirs().filter(|_| !to.formats.is_empty()) else { return };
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
