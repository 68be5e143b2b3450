//! Media anchoring for RTP and RTCP: ports, sessions, latching, the userspace relay and the kernel
//! relay.
//!
//! The crate does not know SIP or SDP. A session consists of streams, and each stream has two
//! sides.
//!
//! Each module uses only those below it:
//!
//! ```text
//! anchor.rs      start and stop; totals
//! dormant.rs     sessions for encrypted calls of other nodes
//! handle.rs      the interface of a signalling shard; session_ports.rs, port_pair.rs: its ports
//! shared.rs      shared state of all handles: addresses, links, mailboxes
//! driver.rs      the thread that talks to the kernel
//! standby.rs     kernel flows for the calls of other nodes
//! relay/         the relay thread: epoll, sockets, the bypass of the network stack, clock
//! workers.rs     the threads that run codecs; worker_share.rs: the choice of one; load_meter.rs: their load
//! engine/        the sessions of a relay thread, sans-IO: latching, verdicts, flows, processing
//! record/        the threads that write recordings
//! capture_mask/  removes DTMF and audio from captured packets
//! services.rs    prompts, limits and counters of processing, for all threads
//! address.rs     the addresses on which media ports are opened, with their pools (ports.rs)
//! links.rs       sessions that are joined inside this node
//! steer/         one socket per relay thread for all media ports, if the kernel allows it
//! kernel/        kernel relays (nftables, TC eBPF); bans
//! events, stats, cells, quality   the anchor's events, counters and MOS
//! offload.rs     the interface to the kernel relay: flows and the Offload trait
//! port_socket.rs the sockets of ports that are not steered
//! config, ids, clock     settings, identifiers, Unix time
//! ```
//!
//! Entry points: `MediaAnchor::start`, then one `Handle` per signalling shard.

mod address;
mod anchor;
mod capture_mask;
mod cells;
mod clock;
pub mod config;
mod dormant;
mod driver;
mod engine;
mod events;
mod handle;
mod ids;
pub mod kernel;
mod latch;
mod links;
mod load_meter;
pub mod offload;
mod policy;
mod port_pair;
mod port_socket;
mod ports;
mod quality;
mod record;
mod relay;
mod rfc3550;
mod rtp;
mod services;
mod session_ports;
mod shared;
mod standby;
mod stats;
mod steer;
mod voices;
mod worker_share;
mod workers;

/// Entry points for fuzzing. The product does not use them.
pub mod fuzz {
    pub use crate::engine::fuzz::fuzz_ports;
    pub use crate::kernel::fuzz_rules;
    pub use crate::relay::fuzz_frame;
}

pub use address::TooManyAddresses;
pub use anchor::{MediaAnchor, StartError, Totals, UserspacePath};
pub use capture_mask::{CaptureMask, MaskedPacket, Removal};
pub use clock::follow_time;
pub use dormant::{Dormant, SecuredStream};
pub use engine::{StandbySide, StandbyStream};
pub use events::{Event, EventSink};
pub use handle::Handle;
pub use ids::{Component, SessionId};
pub use media_dsp::load_amr;
pub use media_types::{
    CapturedPacket, InterfaceId, Latch, Local, MediaError, PacketDirection, Processing, Protection,
    Remote, Side, SideSpec, SrtpKeys, StreamKind,
};
pub use ports::PortCounts;
pub use services::ServiceTotals;
pub use session_ports::{SideView, StreamView};
pub use standby::{Behind, Standby};
pub use stats::{DropReason, SideStats, StreamStats};
