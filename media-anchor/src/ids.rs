//! Identifies sessions, and the parts of their streams.

use std::net::SocketAddr;

use media_types::Side;

/// Identifies the media session of one call. The caller chooses it; it must be unique on the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SessionId(pub u64);

/// RTP or RTCP of a stream; UDPTL and other raw media count as [`Component::Rtp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Component {
    Rtp,
    Rtcp,
}

/// The position of a side in an array of both.
pub(crate) fn slot(side: Side) -> usize {
    match side {
        Side::A => 0,
        Side::B => 1,
    }
}

impl Component {
    pub(crate) fn index(self) -> usize {
        match self {
            Component::Rtp => 0,
            Component::Rtcp => 1,
        }
    }
}

/// The RTCP port that belongs to an RTP port: the next one (RFC 3550 §11), or 0 if there is none.
pub(crate) fn rtcp_of(rtp: SocketAddr) -> SocketAddr {
    SocketAddr::new(rtp.ip(), rtp.port().checked_add(1).unwrap_or(0))
}
