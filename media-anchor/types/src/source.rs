//! The one RTP source that an endpoint hears after the SBC has written to it.

/// The change that puts the packets of one source into another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Renumbering {
    /// The SSRC of the received packets. The offsets hold for no other one.
    pub from_ssrc: u32,
    pub to_ssrc: u32,
    /// Added to sequence numbers, modulo 2^16.
    pub sequence: u16,
    /// Added to timestamps, modulo 2^32.
    pub timestamp: u32,
}

impl Renumbering {
    /// Leaves the packets of a source as they are.
    pub fn identity(ssrc: u32) -> Renumbering {
        Renumbering { from_ssrc: ssrc, to_ssrc: ssrc, sequence: 0, timestamp: 0 }
    }

    pub fn is_identity(self) -> bool {
        self == Renumbering::identity(self.from_ssrc)
    }
}

/// The state of the source at one moment. Another session continues the source from it, after a
/// transfer or on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceCheckpoint {
    pub unix_ms: u64,
    pub ssrc: u32,
    /// The highest sequence number that was sent until `unix_ms`.
    pub sequence: u16,
    /// The timestamp that corresponds to `unix_ms`.
    pub timestamp: u32,
    pub clock_hz: u32,
    /// The length of one packet.
    pub packet_ticks: u32,
    /// `None` while the endpoint hears the SBC's own packets.
    pub renumbering: Option<Renumbering>,
}
