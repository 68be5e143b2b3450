//! The capture of a session's packets: the settings that signalling gives the relay, and the relay's output.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use smallvec::SmallVec;

use crate::processing::AudioFormat;
use crate::protection::SrtpKeys;
use crate::{Side, StreamKind};

/// The part of each media packet that a capture stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CaptureContent {
    Headers,
    /// The headers, and the payload of audio and fax.
    Audio,
}

/// The capture of a session.
#[derive(Clone, Debug)]
pub struct Capture {
    pub sink: Arc<dyn CaptureSink>,
    pub settings: Arc<CaptureSettings>,
}

/// The state of the call that decides which payloads may be stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CaptureSettings {
    pub content: CaptureContent,
    /// The call's recording is paused, so no payload is stored.
    pub is_paused: bool,
    /// By `m=` line.
    pub streams: Vec<CapturedStream>,
}

/// The SDP of one stream, as far as a capture needs it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CapturedStream {
    /// The formats of sides A and B that the SBC can decode.
    pub formats: [SmallVec<AudioFormat, 2>; 2],
    /// The relay passes the SRTP of the endpoints on without decrypting it.
    pub is_end_to_end: bool,
    /// The SDES keys of sides A and B in such a stream. DTLS keeps its keys from the SBC.
    pub keys: [Option<SrtpKeys>; 2],
}

/// The receiver of a session's packets. Relay threads call it, so no method may wait.
pub trait CaptureSink: Debug + Send + Sync {
    fn packet(&self, packet: CapturedPacket);

    /// Stores a sentence about the capture or about a packet that it lacks.
    fn note(&self, text: String);

    /// Whether the sink takes no more packets. The session's streams may then return to the kernel.
    fn is_closed(&self) -> bool;
}

/// One datagram between the relay and an endpoint. It still contains DTMF and all audio.
pub struct CapturedPacket {
    pub settings: Arc<CaptureSettings>,
    pub stream: u8,
    /// [`StreamKind::Image`] also for the T.38 side of a fax gateway.
    pub kind: StreamKind,
    pub side: Side,
    pub direction: PacketDirection,
    pub local: SocketAddr,
    pub remote: SocketAddr,
    /// Decrypted, unless the relay has dropped it before that or does not terminate SRTP.
    pub data: Vec<u8>,
    /// The relay terminates SRTP on this side, and has not decrypted the packet.
    pub is_encrypted: bool,
    /// SDP does not let the endpoint send media now.
    pub is_unexpected: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PacketDirection {
    Received {
        at: Instant,
        /// The label of the reason, if the relay has dropped the packet.
        dropped: Option<&'static str>,
    },
    /// The packet leaves now.
    Sent,
}
