//! The memory that a leg has of its earlier SDPs. It is replicated with the leg, and has no keys.

use crate::sdp::Format;

/// The facts from the earlier SDPs of a leg that its later ones need.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SdpHistory {
    /// Empty until the session changes for the first time.
    pub formats: Vec<KnownFormat>,
    /// Audio has been two-way, so a stream that is one-way now is on hold.
    pub was_two_way: bool,
    /// The places of two `m=` lines that the peer has in the opposite order to the leg's stored SDPs.
    pub swapped_lines: Option<[u8; 2]>,
    /// Set only in a record: our last SDP to the peer is not the one in force, as after a refused offer.
    pub has_other_sent: bool,
    /// An application holds the call. The peer takes no re-INVITE, so its SDPs do not show that.
    pub is_held_untold: bool,
}

/// An audio format in an SDP of a leg. The peer's formats are what it can do; ours keep their payload
/// types (RFC 3264 §8.3.2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownFormat {
    /// The number of its `m=` line, from 0.
    pub stream: u8,
    pub is_peers: bool,
    pub format: Format,
}
