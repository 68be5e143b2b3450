//! The SDP that a leg has exchanged with its peer.

use bytes::Bytes;

/// The SDP of a leg in both directions, and the numbers in our `o=` line.
#[derive(Clone, Debug, Default)]
pub(crate) struct SdpState {
    pub(crate) session: u64,
    pub(crate) version: u64,
    /// The last SDP sent and received on the leg.
    pub(crate) local: Option<Bytes>,
    pub(crate) remote: Option<Bytes>,
    /// Whether the peer's last SDP used IPv6.
    pub(crate) ipv6: Option<bool>,
}
