//! The anchor's configuration: interfaces, port ranges, limits, address policy.
//!
//! `sbc-node` converts its configuration file into these types.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use media_crypto::dtls;
pub use media_dsp::Sound;
use media_types::{InterfaceId, StreamKind};
use serde::Deserialize;

/// Maximum number of streams (`m=` lines) in a session.
pub const MAX_STREAMS: usize = 8;

/// The prompts (announcements, music on hold, ringback tones) by name.
pub type Sounds = BTreeMap<Arc<str>, Sound>;

/// One media address of an interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MediaAddr {
    /// The address that ports are bound to.
    pub local: IpAddr,
    /// The address written into SDP. It differs from `local` behind a NAT.
    pub advertise: IpAddr,
}

/// The media settings of one interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MediaInterface {
    pub id: InterfaceId,
    /// The group of floating addresses that these belong to; 0 if they do not float. An interface has
    /// one entry for each group.
    pub group: u32,
    pub v4: Option<MediaAddr>,
    pub v6: Option<MediaAddr>,
    /// The port range. Pairs start at even ports (RFC 3550 §11): an odd first or an even last port
    /// is not used.
    pub ports: RangeInclusive<u16>,
    pub dscp: Dscp,
}

/// DSCP by stream kind, 0..=63. `None` leaves the socket's default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dscp {
    pub audio: Option<u8>,
    pub video: Option<u8>,
    pub other: Option<u8>,
}

impl Default for Dscp {
    /// EF for audio and AF41 for video (RFC 4594), nothing for the rest.
    fn default() -> Self {
        Dscp { audio: Some(46), video: Some(34), other: None }
    }
}

impl Dscp {
    /// The code point of a stream.
    pub fn of(&self, kind: StreamKind) -> Option<u8> {
        match kind {
            StreamKind::Audio => self.audio,
            StreamKind::Video => self.video,
            StreamKind::Image | StreamKind::Application => self.other,
        }
    }
}

/// The conditions for latching an unknown source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Learning {
    /// A source is consistent after this many packets with one SSRC and advancing sequence numbers.
    pub packets: u8,
    /// With `Latch::Auto`: how long a consistent source on another host waits for packets from the
    /// signalled address. After an offer/answer: how long the former source must have been silent.
    pub grace: Duration,
    /// After an offer/answer: for how long after its first packet the former source still gives way to a
    /// new one. After that only the signalled address or authentic SRTP changes the latch.
    pub window: Duration,
}

impl Default for Learning {
    fn default() -> Self {
        Learning { packets: 3, grace: Duration::from_millis(200), window: Duration::from_secs(3) }
    }
}

/// Restricts the addresses that SDP may send media to. `policy.rs` lists those that are always
/// refused.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddressPolicy {
    /// Allows loopback and our own addresses outside our port ranges, for tests and for media
    /// servers on the same host.
    pub allow_local: bool,
    /// Additional refused prefixes.
    pub deny: Vec<(IpAddr, u8)>,
    pub internal: Option<InternalMedia>,
}

impl AddressPolicy {
    /// Whether the ports of an interface lead to a peer inside the process.
    pub(crate) fn is_in_process(&self, interface: &MediaInterface) -> bool {
        self.internal.zip(interface.v4).is_some_and(|(internal, v4)| v4.local == internal.relay)
    }
}

/// The loopback addresses by which the SDPs of the relay and of a peer inside the process name their ports.
/// No socket has them. Only a side with ports at `relay` may name loopback without `allow_local`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InternalMedia {
    pub relay: IpAddr,
    pub peer: IpAddr,
}

/// The conditions for moving flows into the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffloadConfig {
    /// A flow is offered to the kernel after it was unchanged for this time.
    pub settle: Duration,
    /// Keeps RTCP in userspace, where its reports can be read.
    pub rtcp_in_userspace: bool,
    /// The period in which each flow's kernel counters are read once.
    pub counters_every: Duration,
    /// Time before a refused flow is tried again.
    pub retry_after: Duration,
}

impl Default for OffloadConfig {
    fn default() -> Self {
        OffloadConfig {
            settle: Duration::from_millis(300),
            rtcp_in_userspace: true,
            counters_every: Duration::from_secs(5),
            retry_after: Duration::from_secs(10),
        }
    }
}

/// The condition under which the packets of relay threads bypass the network stack, if the kernel can.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BypassMode {
    /// While no firewall rule must see each packet.
    #[default]
    Auto,
    /// Also if rules then see only one packet a second.
    Always,
    Off,
}

/// The complete configuration of the anchor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub interfaces: Vec<MediaInterface>,
    /// Number of relay threads; use one per core.
    pub relay_threads: usize,
    /// Number of signalling shards, each with its own [`crate::Handle`]. Port ranges are divided
    /// among them.
    pub shards: usize,
    pub max_sessions: usize,
    /// The time for which a released port pair rests before it is used again.
    pub quarantine: Duration,
    /// The shorter rest when a range would be exhausted otherwise; at least 100 ms. Such reuse is
    /// counted.
    pub quarantine_min: Duration,
    /// A relay thread rests for three quarters of this after it has served all waiting datagrams, so
    /// that a packet seldom waits longer than this. A lone one does not wait. Zero disables the rest.
    pub coalesce: Duration,
    pub learning: Learning,
    pub policy: AddressPolicy,
    pub offload: OffloadConfig,
    /// Allows binding to addresses that this machine does not hold yet (floating addresses on a
    /// standby node).
    pub free_bind: bool,
    /// Lets the kernel steer the datagrams of all media ports to one socket per relay thread, if it
    /// can. Otherwise every port has its own socket.
    pub steer: bool,
    pub bypass: BypassMode,
    /// Our certificate for DTLS-SRTP. All nodes of a cluster need the same one. Generated at the
    /// start if `None`.
    pub identity: Option<dtls::Identity>,
    /// Seeds the order of ports; must be random outside tests.
    pub seed: u64,
    pub sounds: Sounds,
    /// The directory of recordings. Without it no file is written.
    pub recordings: Option<PathBuf>,
    /// With this many transcoded sessions, [`crate::Handle::can_transcode`] is false.
    pub transcode_max: usize,
    /// Number of threads for codecs, and of threads that write recordings.
    pub workers: usize,
    /// The command line of a program that calls `media_fax::serve`. Each relay thread starts it with
    /// its first fax.
    pub fax_program: Option<Vec<OsString>>,
}

impl Config {
    /// Defaults for `interfaces`, with one relay thread, one shard and 50,000 sessions.
    pub fn new(interfaces: Vec<MediaInterface>) -> Self {
        Config {
            interfaces,
            relay_threads: 1,
            shards: 1,
            max_sessions: 50_000,
            quarantine: Duration::from_secs(10),
            quarantine_min: Duration::from_secs(1),
            coalesce: Duration::from_millis(2),
            learning: Learning::default(),
            policy: AddressPolicy::default(),
            offload: OffloadConfig::default(),
            free_bind: false,
            steer: true,
            bypass: BypassMode::Auto,
            identity: None,
            seed: 0,
            sounds: Sounds::new(),
            recordings: None,
            transcode_max: 50_000,
            workers: 1,
            fax_program: None,
        }
    }
}
