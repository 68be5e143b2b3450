//! Values that signalling and the media relay exchange: sides, streams, addresses, and how each side
//! of a stream is protected and processed.
//!
//! The crate has no logic, so the SIP core can use it without sockets.

mod amr;
mod capture;
mod error;
mod mixing;
mod processing;
mod protection;
mod quality;
mod recording;
mod source;

use std::net::{IpAddr, SocketAddr};

use serde::Deserialize;

pub use amr::{AmrBand, AmrFormat};
pub use capture::{
    Capture, CaptureContent, CaptureSettings, CaptureSink, CapturedPacket, CapturedStream,
    PacketDirection,
};
pub use error::MediaError;
pub use mixing::{Mixing, VoiceId};
pub use processing::{
    AudioCodec, AudioFormat, Digit, DtmfForm, DtmfUse, OwnRtcp, PacketTime, Play, PlayMode,
    Processing, T38, Transcoding,
};
pub use protection::{
    Bundle, Dtmf, EventFormat, Feedback, Ice, Keys, Protection, SrtpKeys, VideoFormats,
};
pub use quality::{FaxReport, Interval, Mos, Quality, Tally};
pub use recording::{
    COPY_STREAMS, Gap, PayloadMapping, RecordedFile, RecorderCopy, RecordingFault, RecordingFile,
    Tap,
};
pub use source::{Renumbering, SourceCheckpoint};

/// Index of an interface in the running configuration. Stable across reloads for the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct InterfaceId(pub u16);

/// The two sides of a session: A is the caller's, B the callee's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Side {
    A,
    B,
}

impl Side {
    pub const BOTH: [Side; 2] = [Side::A, Side::B];

    /// The opposite side.
    pub fn other(self) -> Side {
        match self {
            Side::A => Side::B,
            Side::B => Side::A,
        }
    }
}

/// The kind of media in a stream. It determines RTCP, header checks and defaults (DSCP, timeouts).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum StreamKind {
    Audio,
    Video,
    /// T.38 over UDPTL (`m=image ... udptl`): no RTCP, no RTP header checks.
    Image,
    /// Other datagram media (`m=application`, `m=text`, …): no RTP header checks.
    Application,
}

impl StreamKind {
    /// Whether the packets of the first port must look like RTP (RFC 3550 §5.1).
    pub fn is_rtp(self) -> bool {
        match self {
            StreamKind::Audio | StreamKind::Video => true,
            StreamKind::Image | StreamKind::Application => false,
        }
    }
}

/// The interface, address family and address group of a side's ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SideSpec {
    pub interface: InterfaceId,
    pub ipv6: bool,
    /// The group of floating addresses that the call belongs to; 0 for none. If the interface has no
    /// address of this group, the ports are at one that does not float, or else at the first one.
    pub group: u32,
}

/// The latching mode of a side (symmetric RTP, RFC 4961).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Latch {
    /// Trust SDP: media goes to the signalled address and may come from any port of its host.
    Off,
    /// Learn once per offer/answer: use the signalled address if packets come from it, otherwise
    /// the first consistent source.
    #[default]
    Auto,
    /// The peer is behind NAT: ignore the signalled address, learn from packets.
    Force,
    /// As `Force`, for SDP that names the host of the peer's signalling. The peer owns that host, so
    /// it gets media at the signalled address until its source is learnt.
    #[serde(skip)]
    ForceOwnHost,
    /// As `Off`, for a peer inside the process, such as a queue or the gateway to bots. It is there
    /// whether or not the other side is, so only that side's packets keep the call from its timeout.
    #[serde(skip)]
    Internal,
}

/// One side of one stream as signalled by SDP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remote {
    /// Address from `c=` and port from `m=`. `None` while unknown (late offer, `c=0.0.0.0`).
    pub rtp: Option<SocketAddr>,
    /// `a=rtcp` if given (RFC 3605), otherwise the port after RTP. Ignored with `rtcp_mux`.
    pub rtcp: Option<SocketAddr>,
    /// RTP and RTCP share the RTP port of this side (RFC 5761).
    pub rtcp_mux: bool,
    /// Whether packets *from* this side may be relayed (`sendonly`/`sendrecv` of that side).
    pub sends: bool,
    /// Whether packets may be relayed *to* this side.
    pub receives: bool,
    pub latch: Latch,
}

/// The hosts that have exchanged SIP messages with us for a side, and may be the NAT of its endpoint.
pub type ProvedHosts = [Option<IpAddr>; 2];

/// The local addresses of one side of one stream, as advertised to the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Local {
    pub rtp: SocketAddr,
    pub rtcp: SocketAddr,
}
