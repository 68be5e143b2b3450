//! The protection of packets between the SBC and one endpoint.

use media_crypto::ice::{Credentials, Mode, Peer};
use media_crypto::{Fingerprint, MasterKey, Role};
use smallvec::SmallVec;

/// The protection of one side of a stream. `Default` stands for packets that pass unchanged: plain
/// RTP, or SRTP whose keys the endpoints know from each other.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Protection {
    /// With ICE, the address that passes a connectivity check is the endpoint.
    pub ice: Option<Ice>,
    pub keys: Keys,
    pub feedback: Feedback,
    /// `None` unless the stream is in the endpoint's BUNDLE group.
    pub bundle: Option<Box<Bundle>>,
    /// `None` unless the stream is video whose packets may have to be changed for the endpoint.
    pub video: Option<Box<VideoFormats>>,
}

/// The kinds of RTCP feedback (RFC 4585) that an endpoint understands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Feedback {
    /// Requests for lost packets.
    pub nack: bool,
    /// Key frame requests in the form of a Picture Loss Indication.
    pub pli: bool,
    /// Key frame requests in the form of a Full Intra Request (RFC 5104).
    pub fir: bool,
    /// All further kinds, such as congestion control.
    pub other: bool,
}

impl Feedback {
    pub const NONE: Feedback = Feedback { nack: false, pli: false, fir: false, other: false };
    pub const ALL: Feedback = Feedback { nack: true, pli: true, fir: true, other: true };

    pub fn has_key_frame_requests(self) -> bool {
        self.pli || self.fir
    }
}

/// One stream of a BUNDLE group (RFC 9143), and the marks of its packets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bundle {
    /// The stream whose ports, ICE session and keys the whole group uses.
    pub transport: u8,
    /// The value of `a=mid`.
    pub mid: Box<str>,
    /// The ID of the RTP header extension that carries the MID, if both ends have agreed on one.
    pub mid_extension: Option<u8>,
    /// The payload types that the endpoint may send in this stream.
    pub payload_types: SmallVec<u8, 16>,
    /// The sources that the endpoint has announced in `a=ssrc`.
    pub ssrcs: SmallVec<u32, 4>,
}

/// The payload types of the video that an endpoint receives.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VideoFormats {
    /// Pairs of a payload type that the other side sends, and this endpoint's number for the same format.
    pub renumbered: SmallVec<(u8, u8), 4>,
    /// This endpoint's payload types for retransmissions (RFC 4588).
    pub retransmissions: SmallVec<u8, 16>,
}

/// The translation of telephone-event packets (RFC 4733) for the other side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dtmf {
    pub from: EventFormat,
    pub to: EventFormat,
}

/// The payload type and clock rate of `telephone-event` in an SDP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventFormat {
    pub payload_type: u8,
    pub clock_hz: u32,
}

/// Credentials for connectivity checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ice {
    pub ours: Credentials,
    /// The endpoint's ICE attributes, one for each fork of a call; empty before the answer.
    pub theirs: SmallVec<Peer, 1>,
    pub mode: Mode,
}

/// The source of the SRTP keys, if the SBC encrypts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Keys {
    /// The SBC does not change packets.
    #[default]
    None,
    /// Keys from `a=crypto` (RFC 4568).
    Sdes(SrtpKeys),
    /// Keys from a DTLS handshake (RFC 5764).
    Dtls {
        role: Role,
        /// Fingerprints of the endpoint's certificate; empty before the answer.
        theirs: SmallVec<Fingerprint, 1>,
        /// The result of a handshake with another node that had the call before.
        agreed: Option<Box<SrtpKeys>>,
    },
}

/// The SRTP keys of both directions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SrtpKeys {
    /// Protects what the SBC sends to the endpoint.
    pub ours: MasterKey,
    /// Protects what the endpoint sends.
    pub theirs: MasterKey,
    /// Length of the master key identifier in the endpoint's packets.
    pub mki_len: usize,
    /// RTCP is only authenticated, not encrypted (RFC 4568 §6.3.2).
    pub has_plain_rtcp: bool,
}
