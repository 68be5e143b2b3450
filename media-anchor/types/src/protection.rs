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
    /// Whether the endpoint understands RTCP feedback (RFC 4585: AVPF, SAVPF).
    pub feedback: bool,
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
    pub theirs: SmallVec<[Peer; 1]>,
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
        theirs: SmallVec<[Fingerprint; 1]>,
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
}
