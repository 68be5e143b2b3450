//! The `b=` lines of our SDP (RFC 8866 §5.8) cover the codecs that we put into it. Mobile networks size and
//! police a bearer by them.

use super::streams::side_spec;
use crate::call::Leg;
use crate::sdp::{BandwidthBasis, Sdp};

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
