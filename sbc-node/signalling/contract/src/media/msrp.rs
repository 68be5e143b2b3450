//! The settings for the relay of MSRP.

use std::net::SocketAddr;

use media_crypto::Fingerprint;
use media_types::SideSpec;

/// The facts about the relay that the SBC's SDP needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MsrpTerms {
    /// That of its certificate for TLS.
    pub fingerprint: Fingerprint,
    /// The size of the largest message.
    pub max_bytes: usize,
    /// Whether it takes a further call.
    pub has_room: bool,
}

/// One `m=` line with MSRP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MsrpStream {
    pub index: usize,
    /// Sides A and B; `None` for one that has no SDP of the SBC yet.
    pub sides: [Option<MsrpSide>; 2],
}

/// The SBC's end of the session with one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MsrpSide {
    pub spec: SideSpec,
    pub port: u16,
    pub uri: String,
    pub is_tls: bool,
    /// The peer's messages do not cross, because it may send no early media.
    pub is_muted: bool,
    /// `None` until the peer has answered.
    pub peer: Option<MsrpPeer>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MsrpPeer {
    /// The To-Path of requests to it.
    pub path: String,
    pub fingerprint: Option<Fingerprint>,
    /// `None` if the peer connects, or names an address that the SBC must not connect to.
    pub connect_to: Option<SocketAddr>,
}
