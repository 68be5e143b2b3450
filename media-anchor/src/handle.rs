//! The interface of a signalling shard to the anchor: sessions, ports and sockets.
//!
//! All calls are synchronous and short. Ports are allocated and sockets bound here, so that a
//! refusal is known at once. Everything else is posted to the session's relay thread.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use media_types::{
    COPY_STREAMS, Capture, Digit, Keys, Latch, Local, MediaError, Processing, Protection,
    ProvedHosts, Remote, Side, SideSpec, SourceCheckpoint, StreamKind, Tally,
};

use crate::config::MAX_STREAMS;
use crate::engine::{Command, NO_SHARD, Process, Protect};
use crate::ids::{SessionId, rtcp_of, slot};
use crate::links::{Change, SideId};
use crate::port_pair;
use crate::relay::{Message, NewSide, Sockets};
use crate::session_ports::{SessionPorts, SidePorts, StreamPorts, StreamView};
use crate::shared::Shared;
use crate::stats::StreamStats;

/// Maximum number of spare port pairs of a stream: open, but not used for sending. Parallel forks
/// need one for each interface and address family.
const SPARES: usize = 32;

/// The handle of one signalling shard.
pub struct Handle {
    shared: Arc<Shared>,
    shard: usize,
    sessions: HashMap<SessionId, SessionPorts>,
}

impl Handle {
    pub(crate) fn new(shared: Arc<Shared>, shard: usize) -> Handle {
        Handle { shared, shard, sessions: HashMap::new() }
    }

    /// Creates a session without streams. When all its endpoints are silent for `timeout`, this is
    /// reported. The time counts from the last packet or the last `remote`, once both endpoints of
    /// a stream are known and a direction is on. A call that has left this node and comes back
    /// may open its id again right after `close`.
    ///
    /// # Errors
    /// `Unknown` if the id is in use; `TooManySessions`.
    pub fn open(&mut self, id: SessionId, timeout: Option<Duration>) -> Result<(), MediaError> {
        if self.sessions.contains_key(&id) {
            return Err(MediaError::Unknown);
        }
        let count = self.shared.sessions.fetch_add(1, Ordering::Relaxed);
        // A dormant session exists if another node had the call.
        let dormant = self.shared.dormants.claim(id);
        let shard = self.shard;
        let command = match &dormant {
            Some(_) => Command::Adopt { id, shard, timeout },
            None => Command::Open { id, shard, timeout },
        };
        let posted = if count < self.shared.max_sessions {
            self.try_post(id, Message::Command(command))
        } else {
            Err(MediaError::TooManySessions)
        };
        if posted.is_err() {
            self.shared.sessions.fetch_sub(1, Ordering::Relaxed);
            self.shared.dormants.give_back(id, dormant);
            return posted;
        }
        let entry = dormant.unwrap_or_default();
        self.count_transcoded(false, entry.converts());
        self.sessions.insert(id, entry);
        Ok(())
    }

    /// Creates a dormant session, which no shard owns yet. It is not counted against the session
    /// limit.
    pub(crate) fn open_dormant(&mut self, id: SessionId) -> Result<(), MediaError> {
        let command = Command::Open { id, shard: self.shard, timeout: None };
        self.try_post(id, Message::Command(command))?;
        self.sessions.insert(id, SessionPorts::default());
        Ok(())
    }

    pub(crate) fn insert(&mut self, id: SessionId, entry: SessionPorts) {
        self.sessions.insert(id, entry);
    }

    pub(crate) fn remove(&mut self, id: SessionId) -> Option<SessionPorts> {
        self.sessions.remove(&id)
    }

    /// Gives one side of stream `index` its own port pair. A spec that the side has had since the
    /// last `settle` returns the same ports, whatever the kind. With another spec, media leaves
    /// from new ports, and the former ones still accept media. Streams in [`COPY_STREAMS`] have only
    /// side B.
    ///
    /// # Errors
    /// `Unknown`, `TooManySessions`, `NoAddress`, `NoPorts` (also for a stream with too many specs).
    pub fn bind(
        &mut self,
        id: SessionId,
        index: usize,
        kind: StreamKind,
        side: Side,
        spec: SideSpec,
    ) -> Result<Local, MediaError> {
        self.bind_with(id, index, kind, side, spec, None)
    }

    /// Like `bind`, at a given RTP port, for a call taken over from another node. Ignores the
    /// quarantine.
    ///
    /// # Errors
    /// As `bind`, and `NoPorts` if the port is in use or outside the interface's range.
    pub fn bind_at(
        &mut self,
        id: SessionId,
        index: usize,
        kind: StreamKind,
        side: Side,
        spec: SideSpec,
        rtp_port: u16,
    ) -> Result<Local, MediaError> {
        self.bind_with(id, index, kind, side, spec, Some(rtp_port))
    }

    fn bind_with(
        &mut self,
        id: SessionId,
        index: usize,
        kind: StreamKind,
        side: Side,
        spec: SideSpec,
        port: Option<u16>,
    ) -> Result<Local, MediaError> {
        let entry = self.sessions.get(&id).ok_or(MediaError::Unknown)?;
        let stream = u8::try_from(index)
            .ok()
            .filter(|_| index < MAX_STREAMS || (COPY_STREAMS.contains(&index) && side == Side::B))
            .ok_or(MediaError::TooManySessions)?;
        if entry.stream(index).is_some_and(|stream| stream.kind != kind) {
            self.change_kind(id, index, kind)?;
        }
        let entry = self.sessions.get(&id).ok_or(MediaError::Unknown)?;
        let old = entry.side(index, side);
        let same =
            |old: &SidePorts| old.spec == spec && port.is_none_or(|port| port == old.rtp.port());
        if let Some(old) = old.filter(same) {
            return Ok(old.local);
        }
        let side_id = SideId { session: id, stream, side };
        if let Some(spare) = entry.spare(index, side, same) {
            return self.choose(side_id, kind, spare);
        }
        if entry.stream(index).is_some_and(|stream| stream.spares.len() >= SPARES) {
            return Err(MediaError::NoPorts);
        }
        let cell = entry.stream(index).map_or_else(Arc::default, |stream| stream.cell.clone());
        let (address_index, address) = self.shared.addresses.find(spec)?;
        let pair = match port {
            Some(port) => port_pair::open_at(&self.shared, &address, kind, port)?,
            None => port_pair::open_free(&self.shared, &address, kind, self.shard)?,
        };
        let new = SidePorts {
            spec,
            address: u16::try_from(address_index).map_err(|_| MediaError::NoAddress)?,
            rtp: SocketAddr::new(address.addr.local, pair.port),
            taken: port.is_some(),
            linked: false,
            row: address.row.filter(|_| matches!(pair.sockets, Sockets::Steered)),
            is_in_process: address.is_in_process,
            local: address.advertised(pair.port),
            remote: None,
        };
        let message = Message::Bind(Box::new(NewSide {
            id,
            stream,
            kind,
            side,
            rtp: new.rtp,
            dscp: address.dscp.of(kind),
            taken: new.taken,
            sockets: pair.sockets,
            cell: cell.clone(),
        }));
        if let Err(error) = self.try_post(id, message) {
            self.release(&new);
            return Err(error);
        }
        // The port opens only now, so that the relay thread gets the message before any datagram.
        self.open_steered(id, &new);
        if new.is_in_process {
            self.shared.internal.assign(pair.port, self.shared.thread(id));
        }
        address.ports.give_to(pair.port, side_id);
        if let Some(entry) = self.sessions.get_mut(&id) {
            entry.set_side(index, side, kind, cell, new);
            entry.is_answered |= new.taken && side == Side::B;
        }
        Ok(new.local)
    }

    /// Sends media of a side from one of its former port pairs again.
    fn choose(
        &mut self,
        side_id: SideId,
        kind: StreamKind,
        spare: SidePorts,
    ) -> Result<Local, MediaError> {
        let SideId { session: id, stream, side } = side_id;
        let dscp = self.shared.addresses.dscp(spare.address.into(), kind);
        let chosen = Command::Choose { id, stream, side, rtp: spare.rtp, dscp };
        self.try_post(id, Message::Command(chosen))?;
        let stream = self.sessions.get_mut(&id).and_then(|e| e.stream_mut(stream.into()));
        if let Some(stream) = stream {
            stream.spares.retain(|(_, known)| known.rtp != spare.rtp);
            stream.exchange(side, spare);
        }
        Ok(spare.local)
    }

    fn free(&self, side_id: SideId, spare: &SidePorts) {
        let SideId { session: id, stream, side } = side_id;
        self.release(spare);
        self.post(id, Message::Command(Command::Free { id, stream, side, rtp: spare.rtp }), false);
    }

    /// Changes the kind of a stream that keeps its ports.
    fn change_kind(
        &mut self,
        id: SessionId,
        index: usize,
        kind: StreamKind,
    ) -> Result<(), MediaError> {
        let entry = self.sessions.get(&id).ok_or(MediaError::Unknown)?;
        let stream = u8::try_from(index).map_err(|_| MediaError::Unknown)?;
        let dscp = [Side::A, Side::B].map(|side| {
            let side = entry.side(index, side)?;
            self.shared.addresses.dscp(side.address.into(), kind)
        });
        self.try_post(id, Message::Command(Command::Kind { id, stream, kind, dscp }))?;
        if let Some(stream) = self.sessions.get_mut(&id).and_then(|e| e.stream_mut(index)) {
            stream.kind = kind;
        }
        Ok(())
    }

    /// Frees all port pairs except those that media is sent from, and the keys of forks that did
    /// not get the call. Call it when an offer was answered. After the first answer, the source of the
    /// callee's early media may give way to another one.
    pub fn settle(&mut self, id: SessionId) {
        let Some(entry) = self.sessions.get_mut(&id) else { return };
        let may_fork = std::mem::take(&mut entry.may_fork);
        let is_first = !std::mem::replace(&mut entry.is_answered, true);
        let ends_early_media =
            is_first && entry.lines().flatten().any(|stream| stream.cell.is_latched());
        let mut spares = Vec::new();
        for (stream, entry) in (0u8..).zip(&mut entry.streams) {
            let Some(entry) = entry.as_mut().filter(|entry| !entry.spares.is_empty()) else {
                continue;
            };
            let side_id = |side| SideId { session: id, stream, side };
            spares.extend(entry.spares.drain(..).map(|(side, spare)| (side_id(side), spare)));
        }
        for (side_id, spare) in &spares {
            self.free(*side_id, spare);
        }
        if may_fork {
            self.post(id, Message::Command(Command::Settle { id }), false);
        }
        if ends_early_media {
            self.post(id, Message::Command(Command::Answered { id }), true);
        }
    }

    /// Sets the hosts whose keepalives may latch the streams of a side.
    pub fn prove_hosts(&mut self, id: SessionId, side: Side, hosts: ProvedHosts) {
        let known = self.sessions.get_mut(&id).and_then(|it| it.proved_hosts.get_mut(slot(side)));
        if known.is_some_and(|known| std::mem::replace(known, hosts) != hosts) {
            self.post(id, Message::Command(Command::ProveHosts { id, side, hosts }), false);
        }
    }

    /// Lets two streams exchange the ports of a side, with their ICE session and keys. A BUNDLE group
    /// keeps its transport in this way when the stream that had it ends.
    ///
    /// # Errors
    /// `Unknown`, `TooManySessions`.
    pub fn swap_transport(
        &mut self,
        id: SessionId,
        [one, other]: [usize; 2],
        side: Side,
    ) -> Result<(), MediaError> {
        let entry = self.sessions.get(&id).ok_or(MediaError::Unknown)?;
        let (first, second) =
            entry.side(one, side).zip(entry.side(other, side)).ok_or(MediaError::Unknown)?;
        let streams = [line(one)?, line(other)?];
        self.try_post(id, Message::Command(Command::SwapTransport { id, streams, side }))?;
        for (stream, ports) in streams.into_iter().zip([second, first]) {
            let side_id = SideId { session: id, stream, side };
            self.shared.addresses.give_to(ports.address.into(), ports.rtp.port(), side_id);
            if let Some(own) =
                self.sessions.get_mut(&id).and_then(|e| e.side_mut(stream.into(), side))
            {
                *own = SidePorts { remote: own.remote, linked: own.linked, ..ports };
            }
        }
        Ok(())
    }

    /// Asks the endpoint of a side for a key frame, in the form of RTCP feedback that it understands.
    ///
    /// # Errors
    /// `Unknown`, `TooManySessions`.
    pub fn request_key_frame(
        &mut self,
        id: SessionId,
        index: usize,
        side: Side,
    ) -> Result<(), MediaError> {
        let stream = line(index)?;
        self.try_post(id, Message::Command(Command::KeyFrame { id, stream, side }))
    }

    /// Sets what SDP says about one side of a stream. The endpoint is learnt again if `relearn` is
    /// set or the RTP address has changed.
    ///
    /// # Errors
    /// `Unknown`; `Forbidden` if media may not be sent to the address (nothing changes then);
    /// `TooManySessions`.
    pub fn remote(
        &mut self,
        id: SessionId,
        index: usize,
        side: Side,
        remote: &Remote,
        relearn: bool,
    ) -> Result<(), MediaError> {
        let entry = self.sessions.get(&id).ok_or(MediaError::Unknown)?;
        let known = entry.side(index, side).ok_or(MediaError::Unknown)?;
        let stream = u8::try_from(index).map_err(|_| MediaError::Unknown)?;
        let (mut reached, linked) = self.reached(id, remote, Some(known))?;
        // A recorder sends nothing that its address could be learnt from.
        if COPY_STREAMS.contains(&index) {
            reached.latch = Latch::Off;
        }
        let side_id = SideId { session: id, stream, side };
        if linked || known.linked {
            if !self.join(side_id, known.remote, (reached, linked), relearn) {
                return Err(remote.rtp.map_or(MediaError::Unknown, MediaError::Forbidden));
            }
        } else {
            let remote = reached;
            let command = Command::Remote { id, stream, side, remote, linked, relearn };
            self.try_post(id, Message::Command(command))?;
        }
        if let Some(entry) = self.sessions.get_mut(&id).and_then(|e| e.side_mut(index, side)) {
            (entry.remote, entry.linked) = (Some(*remote), linked);
        }
        Ok(())
    }

    /// Sets the endpoint of a side whose SDP points, or pointed before, to a port of another
    /// session. That may also change the endpoint of the other session's side. `before` is the
    /// former endpoint. Returns false, and changes nothing, if the media would loop.
    fn join(
        &self,
        side_id: SideId,
        before: Option<Remote>,
        (remote, linked): (Remote, bool),
        relearn: bool,
    ) -> bool {
        let owner = |port| self.shared.addresses.owner(port);
        let mut links = self.shared.links.lock();
        let changes = if linked {
            links.connect(side_id, remote, before, owner)
        } else {
            let own = Change { side_id, remote, linked };
            Some(links.disconnect(side_id, owner).into_iter().chain([own]).collect())
        };
        let Some(changes) = changes else { return false };
        for change in changes {
            // A side that keeps its former endpoint has nothing to learn.
            let relearn = relearn && change.remote == remote;
            self.post(change.side_id.session, Message::Command(change.command(relearn)), true);
        }
        true
    }

    /// Checks whether media of a session may be sent to the addresses in SDP. The side need not be
    /// bound yet.
    ///
    /// # Errors
    /// `Forbidden` with the first refused address.
    pub fn check(&self, id: SessionId, remote: &Remote) -> Result<(), MediaError> {
        self.reached(id, remote, None).map(drop)
    }

    /// The actual destination for media that SDP wants at `remote`, and whether that is another
    /// session of this node. SDP may name one of our own
    /// media ports if another session owns it. If the `side` was taken over, the port may also be
    /// free, because the other call may still follow.
    fn reached(
        &self,
        id: SessionId,
        remote: &Remote,
        side: Option<SidePorts>,
    ) -> Result<(Remote, bool), MediaError> {
        let addresses = &self.shared.addresses;
        let taken = side.is_some_and(|side| side.taken);
        let from = side.map(|side| side.rtp.ip());
        if let Some((named, port)) = remote.rtp.and_then(|r| Some((r, addresses.media_port(r)?))) {
            let given = match addresses.owner(port) {
                Some(owner) => owner.session != id,
                None => taken && port.port() % 2 == 0,
            };
            let (rtp, rtcp) = (Some(port), Some(rtcp_of(port)));
            return match given {
                true => Ok((Remote { rtp, rtcp, ..*remote }, true)),
                false => Err(MediaError::Forbidden(named)),
            };
        }
        let rtcp = remote.rtcp.filter(|_| !remote.rtcp_mux);
        let mut named = [remote.rtp, rtcp].into_iter().flatten();
        match named.find(|addr| !addresses.usable(*addr) && !addresses.is_internal(from, addr.ip()))
        {
            Some(addr) => Err(MediaError::Forbidden(addr)),
            None => Ok((*remote, false)),
        }
    }

    /// Restores the source that another node had latched, for a call that was taken over. Call it
    /// after `bind_at` and before `remote`, which keeps the source unless `relearn` is set.
    ///
    /// # Errors
    /// `Unknown`; `Forbidden` if media may not be sent to the address; `TooManySessions`.
    pub fn restore(
        &mut self,
        id: SessionId,
        index: usize,
        side: Side,
        latched: SocketAddr,
    ) -> Result<(), MediaError> {
        let entry = self.sessions.get(&id).ok_or(MediaError::Unknown)?;
        entry.side(index, side).ok_or(MediaError::Unknown)?;
        let cell = entry.stream(index).map(|stream| stream.cell.clone());
        let stream = u8::try_from(index).map_err(|_| MediaError::Unknown)?;
        if !self.shared.addresses.usable(latched) {
            return Err(MediaError::Forbidden(latched));
        }
        self.try_post(id, Message::Command(Command::Restore { id, stream, side, latched }))?;
        // Set it now as well, so that a call record written before the relay thread has handled the
        // command already names the source.
        if let Some(cell) = cell {
            cell.side(side).latched(Some(latched));
        }
        Ok(())
    }

    /// Continues the RTP source that the endpoint of a side has heard from another session, here or
    /// on another node ([`crate::SideStats::source`]). Call it after `bind` and before `process`.
    ///
    /// # Errors
    /// `Unknown`, `TooManySessions`.
    pub fn continue_source(
        &mut self,
        id: SessionId,
        index: usize,
        side: Side,
        checkpoint: Option<SourceCheckpoint>,
    ) -> Result<(), MediaError> {
        let known = self.sessions.get(&id).and_then(|entry| entry.stream(index));
        let cell = known.ok_or(MediaError::Unknown)?.cell.clone();
        let stream = line(index)?;
        // A record that is written before the relay thread has the command must not lack it.
        cell.side(side).set_source(checkpoint);
        self.try_post(id, Message::Command(Command::Source { id, stream, side, checkpoint }))
    }

    /// Continues the counters that a side had on another node. Call it after `bind`; a stream that
    /// is unknown has no counters to continue.
    pub fn continue_tally(&mut self, id: SessionId, index: usize, side: Side, tally: Tally) {
        if let Some(stream) = self.sessions.get(&id).and_then(|entry| entry.stream(index)) {
            stream.cell.side(side).inherit(tally);
        }
    }

    /// Sets how the packets between us and the endpoint of a side are protected. Call it with every
    /// offer and answer: state lasts as long as its keys, credentials or fingerprints. Call it
    /// after `bind` and before `remote`, so that no packet passes unprotected in between.
    ///
    /// `Keys::Dtls { agreed }` only counts for a side that has had no DTLS keys here. With a peer
    /// that is a lite ICE agent use `Mode::Full` or no ICE: two lite agents would send no checks.
    ///
    /// # Errors
    /// `Unknown`, `TooManySessions`.
    pub fn protect(
        &mut self,
        id: SessionId,
        index: usize,
        side: Side,
        protection: &Protection,
    ) -> Result<(), MediaError> {
        let entry = self.sessions.get(&id).ok_or(MediaError::Unknown)?;
        let known = entry.side(index, side).ok_or(MediaError::Unknown)?;
        let stream = u8::try_from(index).map_err(|_| MediaError::Unknown)?;
        let protect = Protect {
            protection: protection.clone(),
            taken: known.taken,
            // Zero would keep the SSRCs.
            offset: rand::random::<u32>() | 1,
        };
        let command = Command::Protect { id, stream, side, protect: Box::new(protect) };
        self.try_post(id, Message::Command(command))?;
        if let (Keys::Dtls { .. }, Some(entry)) = (&protection.keys, self.sessions.get_mut(&id)) {
            entry.may_fork = true;
        }
        Ok(())
    }

    /// Sets the processing of a side's audio: transcoding, DTMF, playback and recording. Unchanged
    /// parts keep their state. Neither side needs ports yet. Call it before `remote`, so that no
    /// packet passes untranscoded in between.
    ///
    /// # Errors `Unknown`, `TooManySessions`.
    pub fn process(
        &mut self,
        id: SessionId,
        index: usize,
        side: Side,
        processing: &Processing,
    ) -> Result<(), MediaError> {
        let entry = self.sessions.get(&id).ok_or(MediaError::Unknown)?;
        let stream = line(index)?;
        let converted = entry.converts();
        let known = entry.stream(index);
        if known.is_none() && *processing == Processing::default() {
            return Ok(());
        }
        let kind = known.map_or(StreamKind::Audio, |known| known.kind);
        let cell = known.map_or_else(Arc::default, |known| known.cell.clone());
        let process = Box::new(Process {
            processing: processing.clone(),
            kind,
            cell: cell.clone(),
            taken: entry.side(index, side).is_some_and(|known| known.taken),
            seed: rand::random(),
        });
        self.try_post(id, Message::Command(Command::Process { id, stream, side, process }))?;
        let entry = self.sessions.get_mut(&id).ok_or(MediaError::Unknown)?;
        let ports = entry.stream_or_insert(index, kind, cell);
        ports.converted[slot(side)] = !processing.convert.is_empty();
        ports.plays[slot(side)] = processing.play.is_some();
        let converts = entry.converts();
        self.count_transcoded(converted, converts);
        Ok(())
    }

    /// Writes a DTMF digit towards the endpoint of a side, in the form that `process` has set.
    /// Digits leave in order; when too many wait, further ones are dropped and counted.
    ///
    /// # Errors `Unknown`, `TooManySessions`.
    pub fn send_digit(
        &mut self,
        id: SessionId,
        index: usize,
        side: Side,
        digit: Digit,
    ) -> Result<(), MediaError> {
        let entry = self.sessions.get(&id).ok_or(MediaError::Unknown)?;
        entry.side(index, side).ok_or(MediaError::Unknown)?;
        let stream = line(index)?;
        self.try_post(id, Message::Command(Command::Digit { id, stream, side, digit }))
    }

    /// Begins or changes the capture of a session's packets, or ends it for `None`.
    pub fn capture(&mut self, id: SessionId, capture: Option<Capture>) {
        if self.sessions.contains_key(&id) {
            let capture = capture.map(Box::new);
            self.post(id, Message::Command(Command::Capture { id, capture }), true);
        }
    }

    /// Whether another call may be transcoded: the workers and the relay threads were each busy for
    /// at most 80 % of the last second, and fewer than `transcode_max` sessions transcode.
    pub fn can_transcode(&self) -> bool {
        self.shared.services.can_transcode()
    }

    /// Whether a call can be recorded to a file: a directory is set, and writing does not fail.
    pub fn can_record(&self) -> bool {
        self.shared.services.can_record()
    }

    /// Whether a fax can be converted between T.38 and G.711: a program is set, and its library is
    /// installed.
    pub fn can_fax(&self) -> bool {
        self.shared.services.fax_program.is_some() && media_fax::is_installed()
    }

    /// Counts a session that has begun or ceased to transcode. Dormant sessions do not count.
    fn count_transcoded(&self, before: bool, after: bool) {
        if self.shard == NO_SHARD || before == after {
            return;
        }
        let count = &self.shared.services.counts.transcoded_sessions;
        if after { count.add(1) } else { count.subtract(1) }
    }

    /// Ends one stream (`m=` port 0) and frees its ports.
    pub fn drop_stream(&mut self, id: SessionId, index: usize) {
        let urgent = self.is_urgent(id);
        let Some(entry) = self.sessions.get_mut(&id) else { return };
        let converted = entry.converts();
        let stream = entry.streams.get_mut(index).and_then(Option::take);
        let converts = entry.converts();
        self.count_transcoded(converted, converts);
        let (Some(stream), Ok(index)) = (stream, u8::try_from(index)) else { return };
        self.release_stream(id, index, &stream);
        self.post(id, Message::Command(Command::DropStream { id, stream: index }), urgent);
    }

    /// Counters of every stream by `m=` line; empty if the session is unknown. Kernel counters may
    /// be `OffloadConfig::counters_every` old.
    pub fn stats(&self, id: SessionId) -> Vec<StreamStats> {
        self.sessions.get(&id).map(SessionPorts::stats).unwrap_or_default()
    }

    /// Ends the session, frees its ports and returns the counters. If a stream was in the kernel,
    /// the final counters follow as [`crate::Event::Final`].
    pub fn close(&mut self, id: SessionId) -> Vec<StreamStats> {
        if !self.sessions.contains_key(&id) {
            return Vec::new();
        }
        self.shared.sessions.fetch_sub(1, Ordering::Relaxed);
        let stats = self.end(id);
        // The id is given back last, so that the relay closes this session before it opens a dormant one.
        self.shared.dormants.give_back(id, None);
        stats
    }

    /// Ends a session, dormant or not, without changing the session count.
    pub(crate) fn end(&mut self, id: SessionId) -> Vec<StreamStats> {
        let urgent = self.is_urgent(id);
        let Some(entry) = self.sessions.remove(&id) else { return Vec::new() };
        self.count_transcoded(entry.converts(), false);
        let stats = entry.stats();
        for (index, stream) in (0u8..).zip(&entry.streams) {
            if let Some(stream) = stream {
                self.release_stream(id, index, stream);
            }
        }
        self.post(id, Message::Command(Command::Close { id }), urgent);
        stats
    }

    /// The streams of a session with addresses, counters and paths, for status commands.
    pub fn streams(&self, id: SessionId) -> Vec<StreamView> {
        let Some(entry) = self.sessions.get(&id) else { return Vec::new() };
        let indexed = entry.lines().enumerate();
        indexed.filter_map(|(index, stream)| Some(stream.as_ref()?.view(index))).collect()
    }

    /// Number of sessions of this shard.
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Whether the shard has no sessions.
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Opens the ports of a side that has no sockets of its own.
    fn open_steered(&self, id: SessionId, side: &SidePorts) {
        let Some((steering, row)) = self.shared.addresses.steering().zip(side.row) else { return };
        let thread = self.shared.thread(id);
        steering.open_port(row, side.rtp.port(), thread);
        steering.open_port(row, side.rtp.port() | 1, thread);
    }

    fn release_stream(&self, id: SessionId, index: u8, stream: &StreamPorts) {
        for (side, entry) in [Side::A, Side::B].into_iter().zip(&stream.sides) {
            let Some(entry) = entry else { continue };
            if entry.linked {
                self.part(SideId { session: id, stream: index, side });
            }
            self.release(entry);
        }
        stream.spares.iter().for_each(|(_, spare)| self.release(spare));
    }

    /// Unlinks a side from another session. That session's side returns to its former endpoint.
    fn part(&self, side_id: SideId) {
        let mut links = self.shared.links.lock();
        let partner = links.disconnect(side_id, |port| self.shared.addresses.owner(port));
        if let Some(change) = partner {
            self.post(change.side_id.session, Message::Command(change.command(false)), true);
        }
    }

    fn release(&self, side: &SidePorts) {
        // Close the ports before the pool can give them to another session.
        if let Some((steering, row)) = self.shared.addresses.steering().zip(side.row) {
            steering.close_port(row, side.rtp.port());
            steering.close_port(row, side.rtp.port() | 1);
        }
        let free_at = Instant::now() + self.shared.quarantine;
        self.shared.addresses.release(usize::from(side.address), side.rtp.port(), free_at);
    }

    /// Whether to wake the relay thread for a change: if the kernel may have flows of the session,
    /// if it has sockets of its own to watch, or if a prompt may wait for the change. Otherwise the
    /// thread reads the change before the next datagram, so that call set-up wakes no thread.
    fn is_urgent(&self, id: SessionId) -> bool {
        let urgent = |stream: &StreamPorts| {
            let own_sockets = |side: &SidePorts| side.row.is_none() && !side.is_in_process;
            stream.plays.contains(&true)
                || stream.cell.is_latched()
                || stream.sides.iter().flatten().any(own_sockets)
        };
        self.sessions.get(&id).is_some_and(|entry| entry.streams.iter().flatten().any(urgent))
    }

    fn post(&self, id: SessionId, message: Message, urgent: bool) {
        match self.shared.relay(id) {
            Some(relay) if urgent => relay.post(message),
            Some(relay) => relay.post_later(message),
            None => {}
        }
    }

    fn try_post(&self, id: SessionId, message: Message) -> Result<(), MediaError> {
        let relay = self.shared.relay(id).ok_or(MediaError::TooManySessions)?;
        let watched =
            matches!(&message, Message::Bind(new) if matches!(new.sockets, Sockets::Own { .. }));
        let begins = matches!(&message, Message::Command(command) if command.begins());
        let urgent = watched || begins || self.is_urgent(id);
        relay.try_post(message, urgent).map_err(|_| MediaError::TooManySessions)
    }
}

/// The index of an `m=` line, as commands have it.
fn line(index: usize) -> Result<u8, MediaError> {
    match u8::try_from(index) {
        Ok(line) if index < MAX_STREAMS => Ok(line),
        Ok(_) | Err(_) => Err(MediaError::Unknown),
    }
}

impl Change {
    fn command(self, relearn: bool) -> Command {
        let Change { side_id: SideId { session: id, stream, side }, remote, linked } = self;
        Command::Remote { id, stream, side, remote, linked, relearn }
    }
}

impl Drop for Handle {
    /// Closes all sessions of the shard.
    fn drop(&mut self) {
        let ids: Vec<SessionId> = self.sessions.keys().copied().collect();
        for id in ids {
            self.close(id);
        }
    }
}
