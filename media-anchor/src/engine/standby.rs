//! Determines the flows of a standby call by the same rules as for our own calls.

use std::net::SocketAddr;
use std::sync::Arc;

use media_types::{Remote, Side, SideSpec, SourceCheckpoint, StreamKind};

use super::flows::wanted;
use super::session::Stream;
use super::{Bound, KernelStats};
use crate::address::Addresses;
use crate::cells::StreamCell;
use crate::clock::Clock;
use crate::config::{MAX_STREAMS, OffloadConfig};
use crate::ids::{Component, SessionId};
use crate::offload::{Flow, FlowId};

/// One side of a stream, from the record of its call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StandbySide {
    /// The local interface and address family. Interfaces have the same names on every node.
    pub spec: SideSpec,
    /// The RTP port that was advertised to the peer.
    pub port: u16,
    pub remote: Option<Remote>,
    /// The latched RTP source, if any.
    pub latched: Option<SocketAddr>,
    /// The RTP source that the endpoint hears, if the SBC has written to it.
    pub source: Option<SourceCheckpoint>,
}

/// One stream, from the record of its call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StandbyStream {
    pub kind: StreamKind,
    pub a: StandbySide,
    pub b: StandbySide,
}

/// The flows that the kernel can hold for a standby call: RTP with a latched source whose packets
/// need only new addresses and numbers. RTCP is relayed only after a takeover.
pub(crate) fn standby_flows(
    call: SessionId,
    streams: &[Option<StandbyStream>],
    addresses: &Addresses,
    config: &OffloadConfig,
    insight: KernelStats,
) -> Vec<Flow> {
    let clock = Clock::now();
    let now = clock.at;
    let mut flows = Vec::new();
    for (index, stream) in (0u8..).zip(streams.iter().take(MAX_STREAMS)) {
        let Some(stream) = stream else { continue };
        let mut state = Stream::new(stream.kind, Arc::new(StreamCell::default()));
        for (side, recorded) in [(Side::A, &stream.a), (Side::B, &stream.b)] {
            let state = state.side_mut(side);
            state.bound = bound(stream, recorded, addresses);
            state.source.restore(now, clock, recorded.source);
            if let Some(latched) = recorded.latched.filter(|l| addresses.usable(*l)) {
                state.restore(latched);
            }
            let usable = |r: &Remote| r.rtp.is_none_or(|rtp| addresses.usable(rtp));
            if let Some(remote) = recorded.remote.as_ref().filter(|r| usable(r)) {
                state.signal(remote, false, false);
            }
        }
        for from in [Side::A, Side::B] {
            let id = FlowId { session: call, stream: index, from, component: Component::Rtp };
            flows.extend(wanted(&state, id.standby(), config, insight).ok());
        }
    }
    flows
}

fn bound(stream: &StandbyStream, side: &StandbySide, addresses: &Addresses) -> Option<Bound> {
    let (_, address) = addresses.find(side.spec).ok()?;
    // The kernel cannot reach a peer inside the process.
    if address.is_in_process {
        return None;
    }
    Some(Bound {
        rtp: SocketAddr::new(address.addr.local, side.port),
        dscp: address.dscp.of(stream.kind),
        rtp_token: 0,
        rtcp_token: None,
    })
}
