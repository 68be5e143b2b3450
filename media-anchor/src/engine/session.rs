//! The state of sessions, their streams and their sides.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use media_crypto::cache::prefetch;
use media_crypto::ice::Agent;
use media_types::{Capture, Feedback, Latch, ProvedHosts, Remote, Side, StreamKind};

use super::bundle::Bundled;
use super::event_counter::EventCounter;
use super::flow_state::FlowState;
use super::inherited::InheritedFlow;
use super::secure::Secure;
use super::source::Source;
use super::video::Video;
use super::work::Work;
use super::{At, Bound, Output, Token, Verdict};
use crate::cells::StreamCell;
use crate::config::MAX_STREAMS;
use crate::ids::{Component, SessionId, rtcp_of};
use crate::latch::{Mode, SideLatch};
use crate::quality::{Estimate, INTERVAL, RoundTrip};
use crate::rfc3550::Reception;
use crate::stats::{DropReason, StreamStats};

pub(super) struct Session {
    pub(super) id: SessionId,
    pub(super) shard: usize,
    timeout: Option<Duration>,
    /// The time of the last packet from any endpoint or of the last signalling.
    pub(super) active_at: Instant,
    reported_at: Option<Instant>,
    /// The end of the current MOS interval.
    pub(super) mos_at: Instant,
    /// Streams by `m=` line, followed by the streams to recorders; `None` if a stream was never
    /// bound or has ended.
    streams: Vec<Option<Box<Stream>>>,
    /// Number of `m=` lines.
    lines: u8,
    pub(super) closing: bool,
    pub(super) had_kernel_flows: bool,
    /// For sides A and B.
    pub(super) proved_hosts: [ProvedHosts; 2],
    pub(super) capture: Option<Box<Capture>>,
}

pub(super) struct Stream {
    pub(super) kind: StreamKind,
    sides: [SideState; 2],
    pub(super) cell: Arc<StreamCell>,
    /// The stream has ended and waits for its last kernel counters.
    pub(super) dropped: bool,
    /// The stream is in the queue of `fax.rs`.
    pub(super) prompting: bool,
    /// `None` if signalling has asked for no processing.
    pub(super) work: Option<Box<Work>>,
}

#[derive(Default)]
pub(super) struct SideState {
    pub(super) bound: Option<Bound>,
    /// Further port pairs that were offered for the side. They accept media, too.
    spares: Vec<Bound>,
    remote: Option<Remote>,
    /// SDP names a media port of another session of this node.
    linked: bool,
    pub(super) latch: SideLatch,
    /// `None` if packets pass unchanged.
    pub(super) secure: Option<Box<Secure>>,
    /// `None` unless the stream is in the endpoint's BUNDLE group.
    pub(super) bundle: Option<Box<Bundled>>,
    /// `None` unless the endpoint receives video that the relay can read.
    pub(super) video: Option<Box<Video>>,
    pub(super) feedback: Feedback,
    /// The audio that the endpoint hears.
    pub(super) source: Source,
    /// A fax endpoint that has received nothing since T.38 was signalled, and may be waiting for a
    /// packet.
    pub(super) unprompted: bool,
    /// The learnt RTCP source, always on the host of the endpoint.
    pub(super) rtcp_learnt: Option<SocketAddr>,
    pub(super) reception: Reception,
    pub(super) dtmf: EventCounter,
    /// The payload type of the endpoint's last packet in userspace.
    pub(super) payload_type: Option<u8>,
    /// `None` until the other side sends a sender report.
    pub(super) round_trip: Option<Box<RoundTrip>>,
    /// The endpoint's losses while a kernel relay only counts its packets.
    pub(super) estimate: Option<Box<Estimate>>,
    flows: [FlowState; 2],
    pub(super) inherited: InheritedFlow,
}

impl Session {
    pub(super) fn new(
        id: SessionId,
        shard: usize,
        timeout: Option<Duration>,
        now: Instant,
    ) -> Session {
        Session {
            id,
            shard,
            timeout,
            active_at: now,
            reported_at: None,
            mos_at: now + INTERVAL,
            streams: Vec::new(),
            lines: 0,
            closing: false,
            had_kernel_flows: false,
            proved_hosts: Default::default(),
            capture: None,
        }
    }

    /// A shard takes the session.
    pub(super) fn adopt(&mut self, shard: usize, timeout: Option<Duration>, now: Instant) {
        (self.shard, self.timeout) = (shard, timeout);
        self.signalled_at(now);
    }

    pub(super) fn stream(&self, index: u8) -> Option<&Stream> {
        self.streams.get(usize::from(index))?.as_deref()
    }

    pub(super) fn stream_mut(&mut self, index: u8) -> Option<&mut Stream> {
        self.streams.get_mut(usize::from(index))?.as_deref_mut()
    }

    /// Two different streams.
    pub(super) fn stream_pair(&mut self, indexes: [u8; 2]) -> Option<[&mut Stream; 2]> {
        let [one, other] = self.streams.get_disjoint_mut(indexes.map(usize::from)).ok()?;
        Some([one.as_deref_mut()?, other.as_deref_mut()?])
    }

    pub(super) fn stream_or_insert(
        &mut self,
        index: u8,
        make: impl FnOnce() -> Stream,
    ) -> &mut Stream {
        if usize::from(index) < MAX_STREAMS {
            self.lines = self.lines.max(index + 1);
        }
        let index = usize::from(index);
        if self.streams.len() <= index {
            self.streams.resize_with(index + 1, || None);
        }
        self.streams[index].get_or_insert_with(|| Box::new(make()))
    }

    /// Number of `m=` lines.
    pub(super) fn lines(&self) -> u8 {
        self.lines
    }

    pub(super) fn streams_mut(&mut self) -> impl Iterator<Item = &mut Stream> {
        self.streams.iter_mut().filter_map(|stream| stream.as_deref_mut())
    }

    /// Streams by `m=` line, including empty slots.
    pub(super) fn slots_mut(&mut self) -> impl Iterator<Item = Option<&mut Stream>> {
        self.streams.iter_mut().map(Option::as_deref_mut)
    }

    /// The streams with their indexes.
    pub(super) fn indexed(&self) -> impl Iterator<Item = (u8, &Stream)> {
        (0u8..).zip(&self.streams).filter_map(|(n, stream)| Some((n, stream.as_deref()?)))
    }

    pub(super) fn stats(&self) -> Vec<StreamStats> {
        self.streams
            .iter()
            .take(self.lines.into())
            .map(|stream| stream.as_ref().map_or_else(StreamStats::default, |s| s.cell.stats()))
            .collect()
    }

    pub(super) fn has_kernel_flows(&self) -> bool {
        self.indexed().any(|(_, stream)| stream.has_kernel_flows())
    }

    pub(super) fn forget_dropped(&mut self) {
        for stream in &mut self.streams {
            if stream.as_ref().is_some_and(|s| s.dropped && !s.has_kernel_flows()) {
                *stream = None;
            }
        }
    }

    /// Signalling restarts the measurement of silence.
    pub(super) fn signalled_at(&mut self, now: Instant) {
        self.active_at = now;
        self.reported_at = None;
    }

    /// The duration of the silence if it exceeds the timeout and media is expected. Returned once
    /// per timeout. Packets in the kernel may stay unnoticed for the time `unread`.
    pub(super) fn silent(&mut self, now: Instant, unread: Duration) -> Option<Duration> {
        let timeout =
            self.timeout?.max(if self.had_kernel_flows { unread } else { Duration::ZERO });
        let silent = now.saturating_duration_since(self.active_at);
        if self.closing || silent < timeout || !self.expects_media() {
            return None;
        }
        let due = self
            .reported_at
            .is_none_or(|at| at < self.active_at || now.saturating_duration_since(at) >= timeout);
        due.then(|| {
            self.reported_at = Some(now);
            silent
        })
    }

    /// Whether both endpoints of some stream are known and both directions are on. With one direction,
    /// the call is on hold, and the phone that holds it may send nothing.
    fn expects_media(&self) -> bool {
        self.indexed().any(|(_, stream)| {
            let [a, b] = &stream.sides;
            // A waiting room has no address.
            let is_known = (a.is_signalled() && (b.is_signalled() || b.is_in_process()))
                || (b.is_signalled() && a.is_in_process());
            is_known && a.sends_to(b) && b.sends_to(a)
        })
    }
}

impl Stream {
    pub(super) fn new(kind: StreamKind, cell: Arc<StreamCell>) -> Stream {
        let side = || SideState { unprompted: kind == StreamKind::Image, ..SideState::default() };
        Stream { kind, sides: [side(), side()], cell, dropped: false, prompting: false, work: None }
    }

    /// Loads the fields that a packet from a side needs into the processor's caches.
    pub(super) fn prefetch(&self, side: Side) {
        let (from, to) = (self.side(side), self.side(side.other()));
        prefetch(&self.kind);
        prefetch(&self.cell);
        for side in [from, to] {
            prefetch(&side.remote);
            prefetch(&side.latch);
            prefetch(&side.secure);
            prefetch(&side.bundle);
        }
        prefetch(&from.reception);
        prefetch(&from.payload_type);
        prefetch(from.flow(Component::Rtp));
        prefetch(&to.bound);
        prefetch(&to.source);
        prefetch(&to.unprompted);
    }

    /// The processing, unless the stream has changed to another kind than audio.
    pub(super) fn audio_work(&self) -> Option<&Work> {
        if self.kind == StreamKind::Audio { self.work.as_deref() } else { None }
    }

    /// Whether a packet of this side shows that the call is still wanted.
    pub(super) fn shows_life(&self, side: Side) -> bool {
        !self.side(side).is_in_process() || self.side(side.other()).is_in_process()
    }

    /// Whether the endpoint of a side sends UDPTL to a fax gateway.
    pub(super) fn has_t38(&self, side: Side) -> bool {
        self.audio_work().is_some_and(|work| work.has_t38(side))
    }

    /// Whether RTP packets in userspace go through the processing.
    pub(super) fn takes_packets(&self) -> bool {
        self.audio_work().is_some_and(Work::takes_packets)
    }

    /// Changes the kind. The endpoints of a new T.38 stream have received nothing yet.
    pub(super) fn set_kind(&mut self, kind: StreamKind) {
        if std::mem::replace(&mut self.kind, kind) != kind {
            for side in &mut self.sides {
                side.unprompted = kind == StreamKind::Image;
                side.source.interrupt();
            }
        }
    }

    /// Called when a side is bound. If the stream had been dropped but its flows are still leaving
    /// the kernel, it starts over and keeps only these flows.
    pub(super) fn bind(&mut self, kind: StreamKind, cell: Arc<StreamCell>) {
        if self.dropped {
            let fresh = Stream::new(kind, cell);
            let old = std::mem::replace(self, fresh);
            let cell = old.cell;
            for (side, old) in self.sides.iter_mut().zip(old.sides) {
                side.flows = old.flows.map(|flow| flow.hand_over(&cell));
            }
        }
        self.set_kind(kind);
    }

    pub(super) fn side(&self, side: Side) -> &SideState {
        let [a, b] = &self.sides;
        match side {
            Side::A => a,
            Side::B => b,
        }
    }

    /// Drops and counts a datagram from the endpoint of a side.
    pub(super) fn refuse(&self, at: At, reason: DropReason) -> Verdict {
        self.cell.side(at.side).drop(reason);
        Verdict::Drop(reason)
    }

    /// The call is answered.
    pub(super) fn settle(&mut self) {
        for side in Side::BOTH {
            self.side_mut(side).secure.iter_mut().for_each(|secure| secure.settle());
        }
    }

    pub(super) fn side_mut(&mut self, side: Side) -> &mut SideState {
        let [a, b] = &mut self.sides;
        match side {
            Side::A => a,
            Side::B => b,
        }
    }

    pub(super) fn take_bounds(&mut self) -> Vec<Bound> {
        let mut bounds = Vec::with_capacity(2);
        for side in &mut self.sides {
            bounds.extend(side.bound.take());
            bounds.append(&mut side.spares);
        }
        bounds
    }

    pub(super) fn has_kernel_flows(&self) -> bool {
        self.sides.iter().flat_map(|side| &side.flows).any(FlowState::is_in_kernel)
    }
}

impl SideState {
    /// Whether signalling has described the endpoint, with or without an address.
    pub(super) fn has_remote(&self) -> bool {
        self.remote.is_some()
    }

    /// Sends media from another port pair from now on. The former pair stays open.
    pub(super) fn bind(&mut self, bound: Bound) {
        self.spares.extend(self.bound.replace(bound));
    }

    /// Sends media from a spare pair again.
    pub(super) fn choose(&mut self, rtp: SocketAddr) {
        if let Some(at) = self.spares.iter().position(|spare| spare.rtp == rtp) {
            let spare = self.spares.swap_remove(at);
            self.bind(spare);
        }
    }

    /// Changes the DSCP of what leaves from the side's ports.
    pub(super) fn mark(&mut self, dscp: Option<u8>) -> impl Iterator<Item = Output> + use<> {
        let tokens = self.bound.as_mut().map(|bound| {
            bound.dscp = dscp;
            [Some(bound.rtp_token), bound.rtcp_token]
        });
        tokens.into_iter().flatten().flatten().map(move |token| Output::SetDscp(token, dscp))
    }

    /// Removes a spare pair, whose ports will be closed.
    pub(super) fn take_spare(&mut self, rtp: SocketAddr) -> Option<Bound> {
        let at = self.spares.iter().position(|spare| spare.rtp == rtp)?;
        Some(self.spares.swap_remove(at))
    }

    /// Whether the other end is another session of this node.
    pub(super) fn is_internal(&self) -> bool {
        self.linked
    }

    /// Whether the endpoint is a peer inside the process. Only internal ports have such a one.
    pub(super) fn is_in_process(&self) -> bool {
        self.remote.is_some_and(|remote| remote.latch == Latch::Internal)
    }

    pub(super) fn mode(&self) -> Option<Mode> {
        let latch = self.remote?.latch;
        Some(if self.linked { Mode::Exact } else { latch.into() })
    }

    /// Sets what SDP says about the side.
    pub(super) fn signal(&mut self, remote: &Remote, linked: bool, relearn: bool) {
        let before = self.latch.learnt();
        let mode = if linked { Mode::Exact } else { remote.latch.into() };
        self.linked = linked;
        self.latch.signal(remote.rtp, mode, relearn);
        self.latch.set_sending(remote.sends);
        if relearn || self.latch.learnt() != before {
            self.rtcp_learnt = None;
        }
        // Another address may be another fax machine.
        let known = self.remote.and_then(|known| known.rtp);
        let moved = known.zip(remote.rtp).is_some_and(|(known, new)| known != new);
        self.unprompted |= moved;
        if let Some(secure) = self.secure.as_mut().filter(|_| moved) {
            secure.moved(remote.rtp);
        }
        self.remote = Some(*remote);
    }

    /// Restores the source that another node had latched. `signal` must follow.
    pub(super) fn restore(&mut self, latched: SocketAddr) {
        self.latch.restore(latched);
        self.rtcp_learnt = None;
        self.resume();
    }

    /// With ICE, continues with the address that another node had found.
    pub(super) fn resume(&mut self) {
        if let (Some(secure), Some(known)) = (&mut self.secure, self.latch.learnt())
            && let Some(agent) = secure.rtp.agent.as_mut().filter(|a| a.target().is_none())
        {
            agent.resume(known);
        }
    }

    /// The ICE agent of a port.
    pub(super) fn agent(&self, component: Component) -> Option<&Agent> {
        self.secure.as_ref()?.port(component).agent.as_ref()
    }

    pub(super) fn is_signalled(&self) -> bool {
        self.shared_transport().is_some()
            || self.signalled().or_else(|| self.agent(Component::Rtp)?.target()).is_some()
    }

    /// Whether the relay encrypts, checks or demultiplexes the side's packets.
    pub(super) fn is_transformed(&self) -> bool {
        self.secure.is_some() || self.bundle.is_some()
    }

    /// Exchanges the ports of two sides, with all that is known about the endpoint behind them.
    pub(super) fn swap_transport(&mut self, other: &mut SideState) {
        std::mem::swap(&mut self.bound, &mut other.bound);
        std::mem::swap(&mut self.secure, &mut other.secure);
        std::mem::swap(&mut self.latch, &mut other.latch);
        std::mem::swap(&mut self.rtcp_learnt, &mut other.rtcp_learnt);
    }

    /// The RTP address in SDP.
    pub(super) fn signalled(&self) -> Option<SocketAddr> {
        self.remote?.rtp
    }

    /// The address that the endpoint was found at, by packets or by ICE.
    pub(super) fn learnt(&self) -> Option<SocketAddr> {
        match self.agent(Component::Rtp) {
            Some(agent) => agent.target(),
            None => self.latch.learnt(),
        }
    }

    /// The destination for media to this side.
    pub(super) fn destination(&self) -> Option<SocketAddr> {
        match self.agent(Component::Rtp) {
            Some(agent) => agent.target(),
            None => self.latch.destination(),
        }
    }

    /// Whether media from this side may be relayed to `other`.
    pub(super) fn sends_to(&self, other: &SideState) -> bool {
        self.sends() && other.receives()
    }

    pub(super) fn sends(&self) -> bool {
        self.remote.is_some_and(|remote| remote.sends)
    }

    pub(super) fn receives(&self) -> bool {
        self.remote.is_some_and(|remote| remote.receives)
    }

    /// Whether the endpoint receives, and has an address.
    pub(super) fn is_reachable(&self) -> bool {
        self.receives() && (self.destination().is_some() || self.shared_transport().is_some())
    }

    pub(super) fn rtcp_mux(&self) -> bool {
        self.remote.is_some_and(|remote| remote.rtcp_mux)
    }

    /// Whether `src` may send RTCP to the side's RTCP port: the signalled address, or the
    /// endpoint's host once that is known.
    pub(super) fn accepts_rtcp(&self, src: SocketAddr) -> bool {
        let Some(mode) = self.mode() else { return false };
        let signalled = self.signalled_rtcp();
        if self.is_trusted_rtcp(src) {
            return true;
        }
        if let Some(learnt) = self.rtcp_learnt {
            return learnt == src;
        }
        match mode {
            Mode::Exact => false,
            Mode::Off => signalled.is_some_and(|a| a.ip() == src.ip()),
            Mode::Auto | Mode::ForceOwnHost => {
                signalled == Some(src) || self.latch.learnt().is_some_and(|a| a.ip() == src.ip())
            }
            Mode::Force => self.latch.learnt().is_some_and(|a| a.ip() == src.ip()),
        }
    }

    /// Remembers an accepted source of RTCP. RTCP alone never latches a host.
    pub(super) fn learn_rtcp(&mut self, src: SocketAddr) {
        if !self.is_trusted_rtcp(src) {
            self.rtcp_learnt = Some(src);
        }
    }

    /// Whether `src` is the signalled RTCP address, and SDP is trusted.
    fn is_trusted_rtcp(&self, src: SocketAddr) -> bool {
        matches!(self.mode(), Some(Mode::Off | Mode::Exact)) && self.signalled_rtcp() == Some(src)
    }

    /// The destination for RTCP to this side. With rtcp-mux, that is the destination for RTP.
    /// Otherwise it is the signalled RTCP address if its host is the endpoint's, else the learnt
    /// source.
    pub(super) fn rtcp_destination(&self) -> Option<SocketAddr> {
        let remote = self.remote?;
        if remote.rtcp_mux {
            return self.destination();
        }
        if let Some(agent) = self.agent(Component::Rtcp) {
            return agent.target();
        }
        let host = self.latch.destination()?.ip();
        let signalled = self.signalled_rtcp();
        match self.mode()? {
            Mode::Off | Mode::Exact => signalled,
            Mode::Auto => signalled.filter(|rtcp| rtcp.ip() == host).or(self.rtcp_learnt),
            Mode::Force | Mode::ForceOwnHost => {
                self.rtcp_learnt.or(signalled.filter(|rtcp| rtcp.ip() == host))
            }
        }
        .or_else(|| signalled.filter(|_| self.latch.learnt().is_none()))
    }

    /// The port that a component leaves from, as token and address.
    pub(super) fn sending_port(&self, component: Component) -> Option<(Token, SocketAddr)> {
        let bound = self.bound?;
        match component {
            Component::Rtcp if !self.rtcp_mux() => Some((bound.rtcp_token?, rtcp_of(bound.rtp))),
            Component::Rtp | Component::Rtcp => Some((bound.rtp_token, bound.rtp)),
        }
    }

    pub(super) fn flow(&self, component: Component) -> &FlowState {
        let [rtp, rtcp] = &self.flows;
        match component {
            Component::Rtp => rtp,
            Component::Rtcp => rtcp,
        }
    }

    pub(super) fn flow_mut(&mut self, component: Component) -> &mut FlowState {
        let [rtp, rtcp] = &mut self.flows;
        match component {
            Component::Rtp => rtp,
            Component::Rtcp => rtcp,
        }
    }

    fn signalled_rtcp(&self) -> Option<SocketAddr> {
        let remote = self.remote?;
        remote.rtcp.or_else(|| remote.rtp.map(rtcp_of)).filter(|rtcp| rtcp.port() != 0)
    }
}
