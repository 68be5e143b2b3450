//! The interface between the relay and the kernel: flows, reasons to stay in userspace, and the
//! [`Offload`] trait.
//!
//! The relay decides *what* may leave userspace; an implementation under `kernel/` decides *how*.
//! This file contains no netlink, BPF or sockets.
//!
//! ```text
//! relay thread ── FlowChange ──▶ driver thread ── Offload::apply ──▶ kernel
//! relay thread ◀─ FlowOutcome ── driver thread ◀─ outcomes, counters ──┘
//! ```

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Instant;

use media_dsp::Header;
use media_types::{Renumbering, Side, StreamKind};

use crate::ids::{Component, SessionId};

/// Identifies one direction of one component of a stream: the packets *received from* `from`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct FlowId {
    pub session: SessionId,
    pub stream: u8,
    pub from: Side,
    pub component: Component,
}

/// Set in the stream index of standby flows, which belong to calls of other nodes. Real stream
/// indexes are far lower.
const STANDBY: u8 = 0x80;

impl FlowId {
    /// The id of this flow while another node has the call.
    pub fn standby(self) -> FlowId {
        FlowId { stream: self.stream | STANDBY, ..self }
    }

    /// Whether the flow belongs to a call of another node.
    pub fn is_standby(self) -> bool {
        self.stream & STANDBY != 0
    }
}

/// Source and destination of a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Tuple {
    pub src: SocketAddr,
    pub dst: SocketAddr,
}

/// One direction of a component whose packets need only new addresses and RTP numbers.
///
/// Both tuples have the same address family, and contain local addresses, never advertised ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Flow {
    pub id: FlowId,
    pub kind: StreamKind,
    /// The received packet: latched source → our local address.
    pub arrives: Tuple,
    /// The relayed packet: our local address on the other side → its endpoint.
    pub leaves: Tuple,
    /// DSCP of the relayed packet (0..=63); `None` stands for 0.
    pub dscp: Option<u8>,
    /// The flow is recorded: its RTP packets are copied under this number, which is not 0. Set only
    /// for a kernel relay that has [`Offload::copies`].
    pub tap: Option<u32>,
    /// The change of RTP headers. Packets of any other SSRC are left to userspace. Like the next
    /// field, it is set only for a kernel relay that has [`Offload::copies`].
    pub renumbering: Option<Renumbering>,
    /// RTCP on the port of RTP is left to userspace, which changes its numbers.
    pub leaves_rtcp: bool,
}

impl Flow {
    /// Whether the packets are RTP with audio.
    pub(crate) fn is_audio(&self) -> bool {
        self.kind == StreamKind::Audio && self.id.component == Component::Rtp
    }
}

/// The latest numbers of an RTP source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastPacket {
    pub ssrc: u32,
    /// The highest sequence number.
    pub sequence: u16,
    pub timestamp: u32,
    /// The time of the first packet with this timestamp.
    pub at: Instant,
}

impl LastPacket {
    pub(crate) fn of(header: Header, at: Instant) -> LastPacket {
        LastPacket { ssrc: header.ssrc, sequence: header.sequence, timestamp: header.timestamp, at }
    }

    pub(crate) fn renumbered(self, by: Renumbering) -> LastPacket {
        LastPacket {
            ssrc: by.to_ssrc,
            sequence: self.sequence.wrapping_add(by.sequence),
            timestamp: self.timestamp.wrapping_add(by.timestamp),
            at: self.at,
        }
    }
}

/// An RTP packet of a recorded flow.
#[derive(Clone, Copy, Debug)]
pub struct Copied<'a> {
    /// See [`Flow::tap`].
    pub tap: u32,
    /// The time of its arrival.
    pub at: Instant,
    /// The kernel had no room for the packet before it.
    pub follows_gap: bool,
    pub packet: &'a [u8],
}

/// The packets that a kernel relay has copied.
pub trait Copies: Send + Sync {
    /// Passes the waiting packets to `each`, oldest first.
    fn drain(&self, each: &mut dyn FnMut(Copied<'_>));
}

/// A ring into which a kernel relay puts packets for one relay thread, past the network stack. Its
/// descriptor is readable while a packet waits.
pub trait Intake: AsFd + Send {
    /// Takes the packets of a flow that arrive on a device, at most until then. It may end early, for
    /// example when the ring is full. All later packets then pass the stack.
    fn clear(&mut self, flow: Tuple, device: u32, until: Instant);

    /// Deletes a flow that was cleared.
    fn forget(&mut self, flow: Tuple, device: u32);

    /// Passes the oldest packet to `read`, if one waits. It begins with its IP header, and is not
    /// checked.
    fn take(&mut self, read: &mut dyn FnMut(&[u8]));
}

/// The media ports of one local address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MediaPorts {
    pub address: IpAddr,
    pub range: RangeInclusive<u16>,
}

/// The host's firewall, as far as it decides whether relay threads may bypass the network stack.
pub trait Firewall: Send + Sync {
    /// Sets the ports whose packets the verdict is about.
    fn set_media_ports(&self, ports: Vec<MediaPorts>);

    /// Whether the bypass is allowed now.
    fn allows(&self, now: Instant) -> bool;

    /// The same for a thread that has packets for the bypass. The rules are then read more often.
    fn ask(&self, now: Instant) -> bool;

    /// The rule that forbids the bypass, as a sentence for operators.
    fn obstacle(&self) -> Option<String>;
}

/// The reason why there is no [`Intake`] without eBPF.
pub(crate) const NO_INTAKE: &str = "the kernel relay is not eBPF";

/// A change that the relay requests. The changes of a batch are applied in order and, where the
/// kernel allows, in one transaction: both directions of a call are in one batch. The relay never
/// installs an id that is already installed: it changes a flow by `Remove` and then `Install`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlowChange {
    Install(Flow),
    Remove(FlowId),
}

/// The traffic that the kernel has relayed since the flow was installed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlowCounters {
    pub packets: u64,
    /// UDP payload bytes, without IP and UDP headers.
    pub bytes: u64,
    /// Gaps in the sequence numbers of audio. 0 unless the relay has [`Offload::copies`], like the
    /// jitter.
    pub lost: u64,
    /// DTMF digits (RFC 4733), if the relay looks into packets.
    pub digits: u64,
    /// The jitter now, if the clock is 8 kHz for static payload types and 48 kHz for dynamic ones.
    pub jitter_us: u32,
    /// The last packet of audio as it left, if the relay looks into packets.
    pub last: Option<LastPacket>,
}

/// The reason why a flow is relayed in userspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum UserspaceReason {
    /// There is no kernel relay (`kernel = "off"`, or a missing capability).
    Off,
    /// The source is not latched yet, or its learning window is open.
    NotLatched,
    /// The endpoint of the other side is unknown.
    NoPeer,
    /// The direction is off. Userspace drops and counts the packets.
    Direction,
    /// The sides have different address families.
    Family,
    /// RTCP stays in userspace by configuration, or RTP and RTCP leave from different ports because
    /// only one side uses rtcp-mux, or an endpoint gets our own reports.
    Rtcp,
    /// We encrypt or decrypt the packets, or answer connectivity checks (ICE).
    Transform,
    /// We transcode the audio to another codec.
    Transcode,
    /// We convert a fax between T.38 and G.711.
    Fax,
    /// An endpoint hears a prompt.
    Play,
    /// We read or write DTMF.
    Dtmf,
    /// We send copies to a recorder, or write a file and the kernel relay cannot copy packets.
    Tap,
    /// A third party hears an endpoint, or is heard by one.
    Mix,
    /// An operator captures the call's packets.
    Capture,
    /// The packets get other RTP numbers, and the kernel relay cannot change them, or the next
    /// packet has yet to show by how much.
    Renumber,
    /// An endpoint gets keepalives, and the kernel relay reports a pause too late.
    Keepalive,
    /// The other end is another session of this node, reached through the host's own network.
    Internal,
    /// One end is a bot or a queue. Its packets come by loopback, where the kernel relay does not see them.
    InProcess,
    /// The flow was requested, or will be when its session has settled.
    Pending,
    /// There is no route or no usable device.
    NoRoute,
    /// The path to the endpoint has a smaller MTU, and the kernel relay cannot check lengths.
    Mtu,
    /// A rule of the host's firewall acts on the packets.
    Firewall,
    /// The host translates the addresses.
    Nat,
    /// The kernel table is full.
    Full,
    /// The kernel refused (`EPERM`, `ENOBUFS`, …). It is tried again later.
    Refused,
}

impl UserspaceReason {
    /// The text that `sbcctl media list` shows.
    pub fn label(self) -> &'static str {
        match self {
            UserspaceReason::Off => "kernel relay off",
            UserspaceReason::NotLatched => "not latched",
            UserspaceReason::NoPeer => "peer unknown",
            UserspaceReason::Direction => "direction off",
            UserspaceReason::Family => "ipv4/ipv6",
            UserspaceReason::Rtcp => "rtcp",
            UserspaceReason::Transform => "srtp",
            UserspaceReason::Transcode => "transcoding",
            UserspaceReason::Fax => "fax gateway",
            UserspaceReason::Play => "sound",
            UserspaceReason::Dtmf => "digits",
            UserspaceReason::Tap => "recording",
            UserspaceReason::Mix => "mixing",
            UserspaceReason::Capture => "capture",
            UserspaceReason::Renumber => "renumbering",
            UserspaceReason::Keepalive => "keepalive",
            UserspaceReason::Internal => "another call here",
            UserspaceReason::InProcess => "bot or queue",
            UserspaceReason::Pending => "pending",
            UserspaceReason::NoRoute => "no route",
            UserspaceReason::Mtu => "path mtu",
            UserspaceReason::Firewall => "firewall rule",
            UserspaceReason::Nat => "nat on this host",
            UserspaceReason::Full => "kernel table full",
            UserspaceReason::Refused => "kernel refused",
        }
    }
}

/// The path of a flow: kernel or userspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Path {
    Userspace(UserspaceReason),
    Kernel,
}

impl Path {
    /// `kernel`, or the reason why not.
    pub fn label(self) -> &'static str {
        match self {
            Path::Kernel => "kernel",
            Path::Userspace(stay) => stay.label(),
        }
    }
}

impl Default for Path {
    /// The state of a new stream.
    fn default() -> Path {
        Path::Userspace(UserspaceReason::Off)
    }
}

/// The outcome of a change. Each change has exactly one; `Evicted` may also come without a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlowOutcome {
    Installed(FlowId),
    /// Not installed. The relay continues in userspace and tries again later.
    Refused(FlowId, UserspaceReason),
    /// Removed, with its last counters (zero if it was not installed).
    Removed(FlowId, FlowCounters),
    /// Removed without a request, because a route or device was lost or a rule applies. Contains the last counters.
    Evicted(FlowId, UserspaceReason, FlowCounters),
}

impl FlowOutcome {
    /// The flow that the outcome belongs to.
    pub fn id(&self) -> FlowId {
        match self {
            FlowOutcome::Installed(id)
            | FlowOutcome::Refused(id, _)
            | FlowOutcome::Removed(id, _)
            | FlowOutcome::Evicted(id, _, _) => *id,
        }
    }
}

/// A kernel relay. It runs on the driver thread and may block for a netlink round trip.
///
/// Dropping it removes all its flows from the kernel.
pub trait Offload: Send {
    /// The name shown in the status: `nftables` or `ebpf`.
    fn name(&self) -> &'static str;

    /// The copies of recorded flows, if the relay can look into packets. It then measures the loss
    /// and jitter of audio, too, and renumbers it.
    fn copies(&self) -> Option<Arc<dyn Copies>> {
        None
    }

    /// One [`Intake`] for each relay thread, or the reason why there is none. Called at most once.
    fn intakes(&mut self, _threads: usize) -> Result<Vec<Box<dyn Intake>>, String> {
        Err(NO_INTAKE.to_owned())
    }

    /// The firewall that the relay follows.
    fn firewall(&self) -> Option<Arc<dyn Firewall>> {
        None
    }

    /// Prepares the devices of these ports, before any call uses them.
    fn prepare(&mut self, _ports: &[MediaPorts]) {}

    /// Applies `changes` and appends one outcome for each, in order.
    fn apply(&mut self, changes: &[FlowChange], outcomes: &mut Vec<FlowOutcome>);

    /// Appends the counters of those `flows` that are installed, counted since their installation.
    fn counters(&mut self, flows: &[FlowId], out: &mut Vec<(FlowId, FlowCounters)>);

    /// Reads route, link and neighbour changes, repairs missing entries and reports evictions.
    /// Called at least every 100 ms.
    fn poll(&mut self, outcomes: &mut Vec<FlowOutcome>);
}
