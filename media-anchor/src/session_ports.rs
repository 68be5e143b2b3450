//! The ports of a session, as the signalling shard that opened them knows them.

use std::net::SocketAddr;
use std::sync::Arc;

use media_types::{Local, ProvedHosts, Remote, Side, SideSpec, StreamKind};

use crate::cells::StreamCell;
use crate::config::MAX_STREAMS;
use crate::ids::{Component, slot};
use crate::offload::Path;
use crate::stats::{SideStats, StreamStats};
use crate::steer::Row;

/// The ports of a session.
#[derive(Default)]
pub(crate) struct SessionPorts {
    /// The streams by `m=` line, followed by the streams to recorders.
    pub(crate) streams: Vec<Option<StreamPorts>>,
    /// Number of `m=` lines.
    lines: usize,
    /// Forks of the call may have DTLS keys of their own.
    pub(crate) may_fork: bool,
    /// An offer has had its final answer.
    pub(crate) is_answered: bool,
    /// For sides A and B.
    pub(crate) proved_hosts: [ProvedHosts; 2],
}

/// The ports of a stream.
pub(crate) struct StreamPorts {
    pub(crate) cell: Arc<StreamCell>,
    pub(crate) kind: StreamKind,
    pub(crate) sides: [Option<SidePorts>; 2],
    /// Port pairs with other specs that the sides have had since the last `settle`.
    pub(crate) spares: Vec<(Side, SidePorts)>,
    /// Whether the audio of sides A and B is transcoded.
    pub(crate) converted: [bool; 2],
    /// Whether sides A and B have a prompt.
    pub(crate) plays: [bool; 2],
}

/// A port pair of one side.
#[derive(Clone, Copy)]
pub(crate) struct SidePorts {
    pub(crate) spec: SideSpec,
    pub(crate) address: u16,
    /// The local address of the RTP port.
    pub(crate) rtp: SocketAddr,
    /// The port was allocated by another node, which had the call before.
    pub(crate) taken: bool,
    /// SDP names a port of another session of this node (`links.rs`).
    pub(crate) linked: bool,
    /// The row in the steering table; `None` if the ports have sockets or are internal.
    pub(crate) row: Option<Row>,
    /// The ports lead to a peer inside the process.
    pub(crate) is_in_process: bool,
    pub(crate) local: Local,
    /// The endpoint in SDP.
    pub(crate) remote: Option<Remote>,
}

/// One stream, for status commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamView {
    /// Index of its `m=` line.
    pub index: usize,
    pub a: Option<SideView>,
    pub b: Option<SideView>,
}

/// One side of a stream, for status commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SideView {
    pub kind: StreamKind,
    pub spec: SideSpec,
    pub local: Local,
    /// The RTP address of the last `remote`.
    pub signalled: Option<SocketAddr>,
    pub stats: SideStats,
    /// The path of RTP from this side, with its reason.
    pub rtp: Path,
    /// The path of RTCP from this side, with its reason.
    pub rtcp: Path,
}

impl SessionPorts {
    pub(crate) fn stream(&self, index: usize) -> Option<&StreamPorts> {
        self.streams.get(index)?.as_ref()
    }

    pub(crate) fn side(&self, index: usize, side: Side) -> Option<SidePorts> {
        *self.stream(index)?.sides.get(slot(side))?
    }

    pub(crate) fn stream_mut(&mut self, index: usize) -> Option<&mut StreamPorts> {
        self.streams.get_mut(index)?.as_mut()
    }

    pub(crate) fn side_mut(&mut self, index: usize, side: Side) -> Option<&mut SidePorts> {
        self.stream_mut(index)?.sides.get_mut(slot(side))?.as_mut()
    }

    /// A spare pair of a side that satisfies `wanted`.
    pub(crate) fn spare(
        &self,
        index: usize,
        side: Side,
        wanted: impl Fn(&SidePorts) -> bool,
    ) -> Option<SidePorts> {
        let spares = self.stream(index)?.spares.iter();
        let mut own = spares.filter(|(of, _)| *of == side).map(|(_, spare)| *spare);
        own.find(wanted)
    }

    pub(crate) fn set_side(
        &mut self,
        index: usize,
        side: Side,
        kind: StreamKind,
        cell: Arc<StreamCell>,
        new: SidePorts,
    ) {
        self.stream_or_insert(index, kind, cell).exchange(side, new);
    }

    pub(crate) fn stream_or_insert(
        &mut self,
        index: usize,
        kind: StreamKind,
        cell: Arc<StreamCell>,
    ) -> &mut StreamPorts {
        if self.streams.len() <= index {
            self.streams.resize_with(index + 1, || None);
        }
        if index < MAX_STREAMS {
            self.lines = self.lines.max(index + 1);
        }
        self.streams[index].get_or_insert_with(|| StreamPorts {
            cell,
            kind,
            sides: [None, None],
            spares: Vec::new(),
            converted: [false; 2],
            plays: [false; 2],
        })
    }

    /// The streams by `m=` line, without those of copies.
    pub(crate) fn lines(&self) -> impl Iterator<Item = &Option<StreamPorts>> {
        self.streams.iter().take(self.lines)
    }

    /// Whether any audio of the session is transcoded.
    pub(crate) fn converts(&self) -> bool {
        self.lines().flatten().any(|stream| stream.converted.contains(&true))
    }

    pub(crate) fn stats(&self) -> Vec<StreamStats> {
        let stats = |stream: &Option<StreamPorts>| {
            stream.as_ref().map(|stream| stream.cell.stats()).unwrap_or_default()
        };
        self.lines().map(stats).collect()
    }
}

impl StreamPorts {
    /// Makes `new` the pair that media is sent from. The former pair becomes a spare.
    pub(crate) fn exchange(&mut self, side: Side, new: SidePorts) {
        let Some(entry) = self.sides.get_mut(slot(side)) else { return };
        let former = entry.replace(new);
        if let Some(former) = former {
            if let Some(entry) = entry {
                (entry.remote, entry.linked) = (former.remote, former.linked);
            }
            self.spares.push((side, former));
        }
    }

    pub(crate) fn view(&self, index: usize) -> StreamView {
        let stats = self.cell.stats();
        let view = |side: Side| {
            let entry = (*self.sides.get(slot(side))?)?;
            let cell = self.cell.side(side);
            Some(SideView {
                kind: self.kind,
                spec: entry.spec,
                local: entry.local,
                signalled: entry.remote.and_then(|remote| remote.rtp),
                stats: *stats.side(side),
                rtp: cell.path(Component::Rtp),
                rtcp: cell.path(Component::Rtcp),
            })
        };
        StreamView { index, a: view(Side::A), b: view(Side::B) }
    }
}
