//! The sessions of one relay thread, sans-IO. Inputs are commands, packets and the time; outputs
//! are verdicts, events and flow changes. Sockets are represented by tokens of the thread.
//!
//! ```text
//! engine.command(now, command)            from signalling
//! engine.packet(now, at, src, buffer, len)  → Verdict
//! engine.outcome / counters               from the kernel driver
//! engine.done / fax                       from a worker, from a fax gateway
//! engine.set_clock(clock), tick(now)      every TICK
//! engine.pace(now)                        at engine.deadline()
//! while let Some(output) = engine.poll()  events, flow changes, ports to close
//! ```
//!
//! - `packet.rs`, `protection.rs`, `negotiate.rs`: datagrams; their encryption; those that agree on
//!   addresses and keys; `prefetch.rs`: the caches for a batch of them
//! - `rtcp.rs`, `feedback.rs`, `video.rs`: reports; the feedback in them; video and its key frames
//! - `bundle/`: the streams of a side that share one port
//! - `flows.rs`: the flows in the kernel; `standby.rs`: kernel flows for calls of other nodes
//! - `process.rs`, `work/`, `dtmf.rs`: transcoding, DTMF, playback and recording; `timers.rs`: their
//!   timers; `mos.rs`: MOS
//! - `sources.rs`, `source/`: the one RTP source that each endpoint hears
//! - `checks.rs`, `fax.rs`: the packets that the relay originates; `capture.rs`: copies of all packets
//! - `session.rs`: the state of sessions, made of `secure.rs`, `forks.rs`, `handshake.rs`, `srtp.rs`
//!   and `flow_state.rs`

mod bundle;
#[cfg(test)]
mod call_tests;
mod capture;
#[cfg(test)]
mod capture_tests;
mod checks;
mod dtmf;
mod event_counter;
mod fax;
mod feedback;
mod flow_state;
mod flows;
mod forks;
pub(crate) mod fuzz;
mod handshake;
mod inherited;
#[cfg(test)]
mod inherited_tests;
#[cfg(test)]
mod model_tests;
mod mos;
mod negotiate;
mod packet;
mod prefetch;
mod process;
mod protection;
mod rtcp;
mod secure;
#[cfg(test)]
mod secure_tests;
mod session;
mod source;
#[cfg(test)]
mod source_change_tests;
mod sources;
mod srtp;
mod standby;
#[cfg(test)]
mod tests;
mod timers;
mod video;
#[cfg(test)]
mod video_tests;
mod work;
#[cfg(test)]
mod work_tests;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hashbrown::{HashMap, HashSet};
use media_crypto::dtls::Identity;
use media_types::{
    Capture, Digit, Keys, OwnRtcp, Processing, Protection, ProvedHosts, Remote, Side,
    SourceCheckpoint, StreamKind,
};
use slab::Slab;

use crate::address::Addresses;
use crate::cells::StreamCell;
use crate::clock::Clock;
use crate::config::{Learning, OffloadConfig};
use crate::events::Event;
use crate::ids::{Component, SessionId};
use crate::offload::{FlowChange, LastPacket};
use crate::record::RecordCommand;
use crate::services::Services;
use crate::stats::DropReason;

pub(crate) use mos::KernelStats;
use session::{Session, SideState, Stream};
pub(crate) use standby::standby_flows;
pub use standby::{StandbySide, StandbyStream};
use timers::Timers;
pub(crate) use work::{Done, FaxCommand, FaxStep, Job};

/// The period in which `tick` must be called.
pub(crate) const TICK: Duration = Duration::from_millis(100);

/// Number of ticks in which all sessions are checked for silence once.
const SCAN_TICKS: usize = 10;

/// The shard number of a dormant session, which no shard owns yet (`dormant.rs`).
pub(crate) const NO_SHARD: usize = usize::MAX;

/// Identifies a port of the relay thread, with or without a socket.
pub(crate) type Token = u32;

/// The session side that a port belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct At {
    pub(crate) slot: u32,
    pub(crate) stream: u8,
    pub(crate) side: Side,
    pub(crate) component: Component,
}

/// A port pair that the handle has opened for a side.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bound {
    /// The local address of RTP. RTCP uses the next port.
    pub(crate) rtp: SocketAddr,
    pub(crate) dscp: Option<u8>,
    pub(crate) rtp_token: Token,
    pub(crate) rtcp_token: Option<Token>,
}

/// The protection of a side's packets.
#[derive(Debug)]
pub(crate) struct Protect {
    pub(crate) protection: Protection,
    /// Another node had the call before.
    pub(crate) taken: bool,
    /// A random number that gives our packets other SSRCs than those of a former sender.
    pub(crate) offset: u32,
}

/// The processing of a side's audio.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) processing: Processing,
    /// The kind and the counters of the stream, which may have no ports yet.
    pub(crate) kind: StreamKind,
    pub(crate) cell: Arc<StreamCell>,
    /// Another node had the call before.
    pub(crate) taken: bool,
    /// Random numbers for the RTP sources of our own packets to sides A and B.
    pub(crate) seed: [u64; 2],
}

/// A command from signalling, already validated by the handle.
#[derive(Debug)]
pub(crate) enum Command {
    Open {
        id: SessionId,
        shard: usize,
        timeout: Option<Duration>,
    },
    /// A shard takes over a dormant session.
    Adopt {
        id: SessionId,
        shard: usize,
        timeout: Option<Duration>,
    },
    Bind {
        id: SessionId,
        stream: u8,
        kind: StreamKind,
        side: Side,
        bound: Bound,
        cell: Arc<StreamCell>,
    },
    /// Changes the kind of a stream that keeps its ports.
    Kind {
        id: SessionId,
        stream: u8,
        kind: StreamKind,
        /// The new DSCP of sides A and B.
        dscp: [Option<u8>; 2],
    },
    /// Sends media of a side from one of its former port pairs again.
    Choose {
        id: SessionId,
        stream: u8,
        side: Side,
        rtp: SocketAddr,
        dscp: Option<u8>,
    },
    /// Closes a port pair that media is not sent from.
    Free {
        id: SessionId,
        stream: u8,
        side: Side,
        rtp: SocketAddr,
    },
    Remote {
        id: SessionId,
        stream: u8,
        side: Side,
        remote: Remote,
        /// The address is a media port of another session of this node.
        linked: bool,
        relearn: bool,
    },
    /// The stream comes from another node, so the kernel may have standby flows for it.
    Inherit {
        id: SessionId,
        stream: u8,
    },
    /// Restores the source that another node had latched. `Remote` follows.
    Restore {
        id: SessionId,
        stream: u8,
        side: Side,
        latched: SocketAddr,
    },
    /// Continues the RTP source that the endpoint of a side has heard from another session.
    Source {
        id: SessionId,
        stream: u8,
        side: Side,
        checkpoint: Option<SourceCheckpoint>,
    },
    Protect {
        id: SessionId,
        stream: u8,
        side: Side,
        protect: Box<Protect>,
    },
    Process {
        id: SessionId,
        stream: u8,
        side: Side,
        process: Box<Process>,
    },
    /// Writes a DTMF digit towards the endpoint of a side.
    Digit {
        id: SessionId,
        stream: u8,
        side: Side,
        digit: Digit,
    },
    /// The call is answered: no other fork of it can send media.
    Settle {
        id: SessionId,
    },
    /// The call is answered after early media, so the callee's source is learnt again.
    Answered {
        id: SessionId,
    },
    /// Keepalives from these hosts may latch the streams of a side.
    ProveHosts {
        id: SessionId,
        side: Side,
        hosts: ProvedHosts,
    },
    /// Two streams exchange the ports and keys of a side.
    SwapTransport {
        id: SessionId,
        streams: [u8; 2],
        side: Side,
    },
    /// Asks the endpoint of a side for a key frame.
    KeyFrame {
        id: SessionId,
        stream: u8,
        side: Side,
    },
    /// Begins, changes or ends the capture of a session.
    Capture {
        id: SessionId,
        capture: Option<Box<Capture>>,
    },
    DropStream {
        id: SessionId,
        stream: u8,
    },
    Close {
        id: SessionId,
    },
}

impl Command {
    /// Whether the command may start work that no incoming datagram triggers: a handshake, a
    /// prompt, a keepalive, reports, a file, a fax, a DTMF digit or a key frame request.
    pub(crate) fn begins(&self) -> bool {
        match self {
            Command::Protect { protect, .. } => {
                matches!(protect.protection.keys, Keys::Dtls { .. })
            }
            Command::Process { process, .. } => {
                let Processing { play, keepalive, rtcp, tap, t38, .. } = &process.processing;
                let has_timer = play.is_some() || keepalive.is_some() || *rtcp != OwnRtcp::Never;
                has_timer || tap.file.is_some() || t38.is_some()
            }
            Command::Digit { .. } | Command::KeyFrame { .. } => true,
            _ => false,
        }
    }
}

/// An action for the relay thread.
#[derive(Debug)]
pub(crate) enum Output {
    Event {
        shard: usize,
        event: Event,
    },
    Flow(FlowChange),
    /// Close a port.
    Release(Token),
    /// Change the DSCP of what leaves from a port.
    SetDscp(Token, Option<u8>),
    /// A port belongs to another stream of its session from now on.
    Reassign(Token, u8),
    /// Send a datagram that the engine has made.
    Send {
        by: Token,
        to: SocketAddr,
        data: Cow<'static, [u8]>,
    },
    /// Send the processed form of a packet that arrived at `at`.
    Relay {
        at: At,
        by: Token,
        to: SocketAddr,
        data: Vec<u8>,
    },
    /// Count a packet that the processing has dropped.
    Dropped(DropReason),
    /// Let a worker run a job, and give its result to [`Engine::done`].
    Job(Job),
    /// Pass a command to the writer of a recording.
    Record(RecordCommand),
    /// Pass a command to a fax gateway, and give the gateway's output to [`Engine::fax`].
    Fax(FaxCommand),
}

/// The decision on one datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Send the first `len` bytes of the buffer from port `by` to `to`.
    Relay {
        by: Token,
        to: SocketAddr,
        component: Component,
        len: usize,
    },
    /// Send the first `len` bytes of the buffer back to the sender, from the port where it arrived.
    Answer {
        len: usize,
    },
    /// The datagram was for us, or the processing has taken it.
    Consumed,
    Drop(DropReason),
}

/// The sessions of one relay thread.
pub(crate) struct Engine {
    sessions: Slab<Session>,
    by_id: HashMap<SessionId, u32>,
    /// Sessions that no shard has yet.
    dormant: usize,
    outputs: VecDeque<Output>,
    /// Sessions whose flows must be planned, by time. The delay is constant, so the queue is
    /// ordered.
    settling: VecDeque<(Instant, SessionId)>,
    /// Sessions with flows that the kernel refused, by the time of the next try.
    retrying: VecDeque<(Instant, SessionId)>,
    /// T.38 streams whose fax machines may wait for each other, by time.
    prompts: VecDeque<fax::Prompt>,
    /// Streams with prompts or DTMF, by the time of their next packet.
    timers: Timers,
    /// The last packets of our own sources in the sessions that have ended last, with the time of that end.
    ended_sources: VecDeque<(Instant, LastPacket)>,
    scan_at: usize,
    clock: Clock,
    services: Arc<Services>,
    /// Whether there is a kernel relay.
    kernel: bool,
    insight: KernelStats,
    learning: Learning,
    offload: OffloadConfig,
    addresses: Arc<Addresses>,
    identity: Option<Identity>,
    /// The sides that wait for keys from a DTLS handshake, or send connectivity checks.
    handshakes: HashSet<(SessionId, u8, Side)>,
    /// The sessions with a capture.
    captured: Vec<SessionId>,
    /// While a captured packet is judged: its decrypted form, once the relay has accepted it.
    decrypted: Option<Vec<u8>>,
}

impl Engine {
    pub(crate) fn new(
        addresses: Arc<Addresses>,
        learning: Learning,
        offload: OffloadConfig,
        kernel: bool,
    ) -> Engine {
        let clock = Clock::now();
        Engine {
            sessions: Slab::new(),
            by_id: HashMap::new(),
            dormant: 0,
            outputs: VecDeque::new(),
            settling: VecDeque::new(),
            retrying: VecDeque::new(),
            prompts: VecDeque::new(),
            timers: Timers::new(clock.at),
            ended_sources: VecDeque::new(),
            scan_at: 0,
            clock,
            services: Arc::default(),
            kernel,
            insight: KernelStats::Counts,
            learning,
            offload,
            addresses,
            identity: None,
            handshakes: HashSet::new(),
            captured: Vec::new(),
            decrypted: None,
        }
    }

    /// Sets our certificate. Without it there is no DTLS.
    pub(crate) fn with_identity(self, identity: Identity) -> Engine {
        Engine { identity: Some(identity), ..self }
    }

    /// Sets what the processing of audio needs: the shared prompts and counters, and what the
    /// kernel relay can do.
    pub(crate) fn with_services(self, services: Arc<Services>, insight: KernelStats) -> Engine {
        Engine { services, insight, ..self }
    }

    /// Sets the Unix time, which determines the position in prompts and the ends of MOS intervals.
    pub(crate) fn set_clock(&mut self, clock: Clock) {
        self.clock = clock;
    }

    /// The next action, oldest first.
    pub(crate) fn poll(&mut self) -> Option<Output> {
        if !self.captured.is_empty()
            && let Some(Output::Send { by, to, data }) = self.outputs.front()
        {
            self.capture_own(*by, *to, data);
        }
        self.outputs.pop_front()
    }

    /// Number of sessions, including closed ones that wait for their last kernel counters, but not
    /// those that no shard has yet.
    pub(crate) fn len(&self) -> usize {
        self.sessions.len() - self.dormant
    }

    /// Executes a command. For an unknown session it only frees the ports in the command.
    pub(crate) fn command(&mut self, now: Instant, command: Command) {
        match command {
            Command::Open { id, shard, timeout } => self.open(now, id, shard, timeout),
            Command::Adopt { id, shard, timeout } => self.adopt(now, id, shard, timeout),
            Command::Bind { id, stream, kind, side, bound, cell } => {
                self.bind(now, id, stream, kind, side, bound, cell);
            }
            Command::Kind { id, stream, kind, dscp } => {
                self.change_kind(now, id, stream, kind, dscp)
            }
            Command::Choose { id, stream, side, rtp, dscp } => {
                if let Some(stream) = self.session_mut(id).and_then(|s| s.stream_mut(stream)) {
                    let side = stream.side_mut(side);
                    side.choose(rtp);
                    let marks = side.mark(dscp);
                    self.outputs.extend(marks);
                }
                self.changed(now, id);
            }
            Command::Free { id, stream, side, rtp } => {
                let stream = self.session_mut(id).and_then(|s| s.stream_mut(stream));
                if let Some(spare) = stream.and_then(|s| s.side_mut(side).take_spare(rtp)) {
                    self.release(&spare);
                }
            }
            Command::Remote { id, stream, side, remote, linked, relearn } => {
                let change = |side: &mut SideState| side.signal(&remote, linked, relearn);
                self.remote(now, id, stream, side, change);
                if let Some(peer) = remote.rtp {
                    self.claim_internal_source(id, (stream, side), peer.ip());
                }
            }
            Command::Inherit { id, stream } => self.inherit(id, stream),
            Command::Restore { id, stream, side, latched } => {
                if let Some(stream) = self.session_mut(id).and_then(|s| s.stream_mut(stream)) {
                    stream.side_mut(side).restore(latched);
                    // The other endpoint has received what this one sent.
                    stream.side_mut(side.other()).unprompted = false;
                }
            }
            Command::Source { id, stream, side, checkpoint } => {
                self.continue_source(now, id, (stream, side), checkpoint);
            }
            Command::Protect { id, stream, side, mut protect } => {
                self.protect(now, id, stream, side, &mut protect);
            }
            Command::Process { id, stream, side, process } => {
                self.process(now, id, stream, side, *process);
            }
            Command::Digit { id, stream, side, digit } => self.press(now, id, stream, side, digit),
            Command::Settle { id } => {
                let streams = self.session_mut(id).into_iter().flat_map(Session::streams_mut);
                streams.for_each(Stream::settle);
            }
            Command::Answered { id } => self.end_early_media(now, id),
            Command::ProveHosts { id, side, hosts } => self.prove_hosts(now, id, side, hosts),
            Command::SwapTransport { id, streams, side } => self.swap_transport(id, streams, side),
            Command::KeyFrame { id, stream, side } => {
                if let Some(slot) = self.slot(id) {
                    self.request_key_frame(now, slot, stream, side);
                }
            }
            Command::Capture { id, capture } => self.capture(now, id, capture),
            Command::DropStream { id, stream } => self.drop_stream(now, id, stream),
            Command::Close { id } => self.close(now, id),
        }
    }

    /// The slot of a session, for the [`At`] of its ports.
    pub(crate) fn slot(&self, id: SessionId) -> Option<u32> {
        self.by_id.get(&id).copied()
    }

    /// Plans the flows that are due, and checks a part of the sessions for silence.
    pub(crate) fn tick(&mut self, now: Instant) {
        while let Some((_, id)) = self.settling.pop_front_if(|(at, _)| *at <= now) {
            self.plan(now, id, true);
        }
        while let Some((_, id)) = self.retrying.pop_front_if(|(at, _)| *at <= now) {
            self.plan(now, id, true);
        }
        self.prompt(now);
        self.continue_handshakes(now);
        self.review_captures(now);
        self.scan(now);
    }

    fn open(&mut self, now: Instant, id: SessionId, shard: usize, timeout: Option<Duration>) {
        // A call that comes back may still have a closed session, whose flows are leaving the kernel.
        // The kernel removes those flows before it installs any of the new session.
        self.remove(id);
        let entry = self.sessions.vacant_entry();
        let Ok(slot) = u32::try_from(entry.key()) else { return };
        entry.insert(Session::new(id, shard, timeout, now));
        self.by_id.insert(id, slot);
        self.dormant += usize::from(shard == NO_SHARD);
    }

    fn adopt(&mut self, now: Instant, id: SessionId, shard: usize, timeout: Option<Duration>) {
        let Some(session) = self.session_mut(id).filter(|session| session.shard == NO_SHARD) else {
            return;
        };
        session.adopt(shard, timeout, now);
        self.dormant -= 1;
        self.changed(now, id);
    }

    /// Whether no shard has the session yet.
    fn is_dormant(&self, id: SessionId) -> bool {
        let session = self.slot(id).and_then(|slot| self.sessions.get(slot as usize));
        session.is_some_and(|session| session.shard == NO_SHARD)
    }

    #[expect(clippy::too_many_arguments, reason = "the fields of one command")]
    fn bind(
        &mut self,
        now: Instant,
        id: SessionId,
        stream: u8,
        kind: StreamKind,
        side: Side,
        bound: Bound,
        cell: Arc<StreamCell>,
    ) {
        let Some(session) = self.session_mut(id) else {
            self.release(&bound);
            return;
        };
        let stream = session.stream_or_insert(stream, || Stream::new(kind, cell.clone()));
        stream.bind(kind, cell);
        stream.side_mut(side).bind(bound);
        self.changed(now, id);
    }

    fn change_kind(
        &mut self,
        now: Instant,
        id: SessionId,
        stream: u8,
        kind: StreamKind,
        dscp: [Option<u8>; 2],
    ) {
        let Some(stream) = self.session_mut(id).and_then(|s| s.stream_mut(stream)) else { return };
        stream.set_kind(kind);
        let [a, b] = dscp;
        let marks = [stream.side_mut(Side::A).mark(a), stream.side_mut(Side::B).mark(b)];
        self.outputs.extend(marks.into_iter().flatten());
        self.changed(now, id);
    }

    fn remote(
        &mut self,
        now: Instant,
        id: SessionId,
        index: u8,
        side: Side,
        change: impl FnOnce(&mut SideState),
    ) {
        let Some(session) = self.session_mut(id) else { return };
        session.signalled_at(now);
        let Some(stream) = session.stream_mut(index) else { return };
        change(stream.side_mut(side));
        stream.note_directions();
        let is_secure = stream.side(side).secure.is_some();
        session.publish_endpoint(index, side);
        if is_secure {
            self.continue_handshake(now, id, index, side);
        }
        self.watch_fax(now, id, index);
        self.changed(now, id);
    }

    fn end_early_media(&mut self, now: Instant, id: SessionId) {
        let Some(session) = self.session_mut(id) else { return };
        let [_, proved] = session.proved_hosts;
        session.streams_mut().for_each(|stream| stream.side_mut(Side::B).latch.answered(proved));
        self.changed(now, id);
    }

    fn drop_stream(&mut self, now: Instant, id: SessionId, index: u8) {
        self.end_work(now, id, Some(index));
        self.withdraw(id, Some(index));
        let Some(stream) = self.session_mut(id).and_then(|s| s.stream_mut(index)) else { return };
        stream.dropped = true;
        let bounds = stream.take_bounds();
        self.finish_streams(id);
        for bound in &bounds {
            self.release(bound);
        }
    }

    fn close(&mut self, now: Instant, id: SessionId) {
        self.end_work(now, id, None);
        self.withdraw(id, None);
        self.end_sources(now, id);
        let Some(session) = self.session_mut(id) else { return };
        session.closing = true;
        let bounds: Vec<Bound> = session.streams_mut().flat_map(Stream::take_bounds).collect();
        for bound in &bounds {
            self.release(bound);
        }
        self.finish(id);
    }

    /// Removes a closed session once none of its flows is in the kernel.
    fn finish(&mut self, id: SessionId) {
        if self.session_mut(id).is_some_and(|it| it.closing && !it.has_kernel_flows()) {
            self.remove(id);
        }
    }

    /// Forgets a closed session, and reports the kernel's counters that are known by now.
    fn remove(&mut self, id: SessionId) {
        let Some(slot) = self.by_id.remove(&id) else { return };
        let Some(session) = self.sessions.try_remove(slot as usize) else { return };
        if session.had_kernel_flows {
            let streams = session.stats();
            let event = Event::Final { session: id, streams };
            self.outputs.push_back(Output::Event { shard: session.shard, event });
        }
        self.dormant -= usize::from(session.shard == NO_SHARD);
    }

    /// Removes dropped streams once none of their flows is in the kernel.
    fn finish_streams(&mut self, id: SessionId) {
        if let Some(session) = self.session_mut(id) {
            session.forget_dropped();
        }
    }

    fn release(&mut self, bound: &Bound) {
        self.outputs.push_back(Output::Release(bound.rtp_token));
        self.outputs.extend(bound.rtcp_token.map(Output::Release));
    }

    /// Something that affects flows has changed. Removes outdated flows from the kernel now. New
    /// flows are planned when the session has settled. The same changes let an endpoint receive.
    fn changed(&mut self, now: Instant, id: SessionId) {
        if let Some(slot) = self.slot(id) {
            self.wake_players(now, slot);
        }
        if self.kernel {
            self.plan(now, id, false);
            self.settling.push_back((now + self.offload.settle, id));
        }
    }

    fn session_mut(&mut self, id: SessionId) -> Option<&mut Session> {
        let slot = *self.by_id.get(&id)?;
        self.sessions.get_mut(slot as usize)
    }

    /// Checks the next part of the sessions for silence and for the end of an interval, and reports
    /// both.
    fn scan(&mut self, now: Instant) {
        let capacity = self.sessions.capacity();
        let part = capacity.div_ceil(SCAN_TICKS).max(64);
        let from = if self.scan_at >= capacity { 0 } else { self.scan_at };
        self.scan_at = from + part;
        // A round of readings takes a little longer than planned.
        let unread = self.offload.counters_every * 7 / 5;
        let unix_ms = self.clock.unix_ms_at(now);
        for slot in from..(from + part).min(capacity) {
            let Some(session) = self.sessions.get_mut(slot) else { continue };
            session.score(now, unix_ms, &mut self.outputs);
            if let Some(silent) = session.silent(now, unread) {
                let event = Event::Timeout { session: session.id, silent };
                self.outputs.push_back(Output::Event { shard: session.shard, event });
            }
            // A change of a source that came too soon after another one is still unreported.
            for index in 0..session.lines() {
                self.review_sources(now, u32::try_from(slot).unwrap_or(u32::MAX), index);
            }
        }
    }
}
