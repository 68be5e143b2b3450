//! The counters that the anchor reports.

use std::net::SocketAddr;

use media_types::{FaxReport, Quality, Side, SourceCheckpoint};

use crate::offload::Path;

/// The reason why a datagram was not relayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DropReason {
    /// The source is neither the latched nor the signalled one.
    Source,
    /// The source is on probation while the side is learning.
    Learning,
    /// The direction is off (hold, `sendonly`, `inactive`).
    Direction,
    /// The endpoint of the other side is unknown.
    NoPeer,
    /// The header is neither RTP nor RTCP.
    Garbage,
    /// Longer than the relay's buffer.
    Oversize,
    /// The kernel refused to send the datagram (no route, full buffer, refused port), or a queue to
    /// or from a peer inside the process was full.
    Send,
    /// The packet is not authentic, or came before.
    Auth,
    /// A side has no SRTP keys yet.
    Keys,
    /// The audio cannot be transcoded: its type is unknown, or it is damaged.
    Payload,
    /// The worker that transcodes the stream is behind.
    Overload,
    /// The packet came after later ones had been transcoded.
    Late,
}

impl DropReason {
    /// All reasons, in the order of the counters.
    pub const ALL: [DropReason; DropReason::COUNT] = [
        DropReason::Source,
        DropReason::Learning,
        DropReason::Direction,
        DropReason::NoPeer,
        DropReason::Garbage,
        DropReason::Oversize,
        DropReason::Send,
        DropReason::Auth,
        DropReason::Keys,
        DropReason::Payload,
        DropReason::Overload,
        DropReason::Late,
    ];

    /// The number of reasons.
    pub const COUNT: usize = 12;

    /// The label in metrics.
    pub fn label(self) -> &'static str {
        match self {
            DropReason::Source => "source",
            DropReason::Learning => "learning",
            DropReason::Direction => "direction",
            DropReason::NoPeer => "no_peer",
            DropReason::Garbage => "garbage",
            DropReason::Oversize => "oversize",
            DropReason::Send => "send",
            DropReason::Auth => "auth",
            DropReason::Keys => "keys",
            DropReason::Payload => "payload",
            DropReason::Overload => "overload",
            DropReason::Late => "late",
        }
    }

    pub(crate) fn index(self) -> usize {
        match self {
            DropReason::Source => 0,
            DropReason::Learning => 1,
            DropReason::Direction => 2,
            DropReason::NoPeer => 3,
            DropReason::Garbage => 4,
            DropReason::Oversize => 5,
            DropReason::Send => 6,
            DropReason::Auth => 7,
            DropReason::Keys => 8,
            DropReason::Payload => 9,
            DropReason::Overload => 10,
            DropReason::Late => 11,
        }
    }
}

/// Counters of the packets *received from* one side of one stream.
///
/// Those of a [`media_types::Tally`] include what other nodes had counted before a takeover.
/// `packets`, `bytes` and `rtcp_packets` include what the kernel relayed. eBPF measures `lost`
/// and `jitter_us` of audio. While the kernel relays otherwise, both come from the other side's RTCP
/// reports about the last source that userspace saw. Without reports, `lost` of audio is an estimate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SideStats {
    /// RTP or raw datagrams that were received from the side and relayed.
    pub packets: u64,
    /// Their UDP payload bytes.
    pub bytes: u64,
    /// RTCP datagrams that were received from the side and relayed.
    pub rtcp_packets: u64,
    /// Dropped datagrams by reason, in the order of [`DropReason::ALL`].
    pub dropped: [u32; DropReason::COUNT],
    /// The datagrams that other nodes had dropped.
    pub dropped_earlier: u64,
    /// Packets expected minus packets received (RFC 3550 §A.3), at least 0.
    pub lost: u64,
    /// Interarrival jitter in microseconds (RFC 3550 §A.8). The clock rate of dynamic payload types
    /// is estimated.
    pub jitter_us: u32,
    pub ssrc: u32,
    /// The latched RTP source, if any.
    pub latched: Option<SocketAddr>,
    /// The RTP source that the side's endpoint hears, once the SBC has written to it.
    pub source: Option<SourceCheckpoint>,
    /// The part of `packets` that the kernel relayed.
    pub kernel_packets: u64,
    /// The path of RTP from this side, with its reason.
    pub path: Path,
    /// The MOS of the side's audio so far, including the interval that is not over yet.
    pub quality: Option<Quality>,
    /// The fax of a side that has T.38 while the relay is the gateway.
    pub fax: Option<FaxReport>,
}

impl SideStats {
    /// The sum over all reasons.
    pub fn dropped_total(&self) -> u64 {
        self.dropped.iter().map(|n| u64::from(*n)).fold(self.dropped_earlier, u64::saturating_add)
    }
}

/// Counters of one stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamStats {
    pub a: SideStats,
    pub b: SideStats,
    /// Whether the kernel relays RTP of the stream in at least one direction.
    pub kernel: bool,
}

impl StreamStats {
    /// The counters of `side`.
    pub fn side(&self, side: Side) -> &SideStats {
        match side {
            Side::A => &self.a,
            Side::B => &self.b,
        }
    }
}
