//! Decides whether a received datagram is relayed, consumed or dropped.

use std::net::SocketAddr;
use std::time::Instant;

use media_types::{COPY_STREAMS, ProvedHosts, Side, StreamKind};

use super::session::{Session, Stream};
use super::{At, Engine, Output, Verdict};
use crate::events::Event;
use crate::ids::{Component, SessionId, slot};
use crate::latch::{Ident, Judgement};
use crate::rtp::{self, Packet, RtpHeader, classify};
use crate::stats::DropReason;

/// The content of a datagram, given the kind of its stream.
enum Content {
    Media(Option<RtpHeader>),
    Rtcp,
}

impl Engine {
    /// Judges and counts one datagram received on a port: the first `len` bytes of `buffer`, which
    /// needs [`rtp::GROWTH_MAX`] more bytes. On the port of a BUNDLE group, `position` becomes the stream
    /// that the datagram belongs to.
    pub(crate) fn packet(
        &mut self,
        now: Instant,
        position: &mut At,
        src: SocketAddr,
        buffer: &mut [u8],
        len: usize,
    ) -> Verdict {
        if self.captured.is_empty() {
            self.judge(now, position, src, buffer, len)
        } else {
            self.capture_packet(now, position, src, buffer, len)
        }
    }

    /// [`Engine::packet`] without the capture.
    pub(super) fn judge(
        &mut self,
        now: Instant,
        position: &mut At,
        src: SocketAddr,
        buffer: &mut [u8],
        len: usize,
    ) -> Verdict {
        let at = *position;
        let Some(stream) = self.stream(at) else { return Verdict::Drop(DropReason::NoPeer) };
        let data = buffer.get(..len).unwrap_or_default();
        if stream.side(at.side).negotiates(data) {
            return self.negotiate(now, at, src, buffer, len);
        }
        // A recorder's packets are not relayed, and do not count as activity of the call.
        if COPY_STREAMS.contains(&usize::from(at.stream)) {
            return Verdict::Consumed;
        }
        // Nothing that arrives at the unused port of a bundled stream is authenticated.
        if stream.side(at.side).shared_transport().is_some() {
            return stream.refuse(at, DropReason::Source);
        }
        match content(stream, at, data) {
            Some(Content::Media(header)) => self.media(now, position, src, header, buffer, len),
            Some(Content::Rtcp) => {
                self.learn_from_keepalive(now, at, src);
                self.rtcp(now, at, src, buffer, len)
            }
            None => {
                self.learn_from_keepalive(now, at, src);
                self.foreign(at, src, data)
            }
        }
    }

    fn media(
        &mut self,
        now: Instant,
        position: &mut At,
        src: SocketAddr,
        header: Option<RtpHeader>,
        buffer: &mut [u8],
        len: usize,
    ) -> Verdict {
        let at = *position;
        let Some(session) = self.sessions.get_mut(at.slot as usize) else {
            return Verdict::Drop(DropReason::NoPeer);
        };
        let Some(stream) = session.stream_mut(at.stream) else {
            return Verdict::Drop(DropReason::NoPeer);
        };
        let data = buffer.get(..len).unwrap_or_default();
        let ident: Ident = header.map(|h| (h.ssrc, h.sequence));
        // The sender may continue with audio until it receives the answer. No fax endpoint is
        // learnt from such packets.
        let is_fax = stream.kind == StreamKind::Image || stream.has_t38(at.side);
        let audio = is_fax && classify(data) != Packet::Other;
        if audio && !stream.side(at.side).latch.is_known(src) {
            return stream.refuse(at, DropReason::Learning);
        }
        let addresses = &self.addresses;
        let usable = |addr| addresses.usable(addr);
        let packet = buffer.get_mut(..len).unwrap_or_default();
        let side = stream.side_mut(at.side);
        let opened = side.open_media(now, src, ident, packet, &self.learning, usable);
        let (len, judgement) = match opened {
            Ok(opened) => opened,
            Err(reason) => return stream.refuse(at, reason),
        };
        let is_bundled = stream.side(at.side).bundle.is_some();
        match judgement {
            Judgement::Accept => {}
            Judgement::Latched => self.latched(now, at, src),
            Judgement::Probation => return stream.refuse(at, DropReason::Learning),
            Judgement::Stranger => return stream.refuse(at, DropReason::Source),
        }
        if let Some(decrypted) = &mut self.decrypted {
            decrypted.extend(buffer.iter().take(len));
        }
        let Some(header) = header.filter(|_| is_bundled) else {
            return self.accepted(now, at, (header, audio), buffer, len);
        };
        let packet = buffer.get_mut(..len).unwrap_or_default();
        let session = self.sessions.get_mut(at.slot as usize);
        let Some((index, len)) = session.and_then(|it| it.demultiplex(at.side, &header, packet))
        else {
            return self.refuse(at, DropReason::Garbage);
        };
        position.stream = index;
        self.accepted(now, *position, (Some(header), false), buffer, len)
    }

    /// Counts a decrypted packet of the endpoint, and relays or processes it. `is_audio_in_fax` is set for
    /// RTP that still arrives after a change to T.38.
    fn accepted(
        &mut self,
        now: Instant,
        at: At,
        (header, is_audio_in_fax): (Option<RtpHeader>, bool),
        buffer: &mut [u8],
        len: usize,
    ) -> Verdict {
        let Some(session) = self.sessions.get_mut(at.slot as usize) else {
            return Verdict::Drop(DropReason::NoPeer);
        };
        let Some(stream) = session.stream_mut(at.stream) else {
            return Verdict::Drop(DropReason::NoPeer);
        };
        // The time of the last tick is exact enough for the end of an interval.
        let jumped =
            header.is_some_and(|h| stream.receive(now, self.clock.unix_ms, at.side, &h, len));
        if !stream.side(at.side).sends_to(stream.side(at.side.other())) {
            // Packets that are dropped on hold leave no gap in a source that is ours.
            stream.side_mut(at.side.other()).source.interrupt();
        }
        let is_new_digit = is_new_digit(stream, now, at, buffer.get(..len).unwrap_or_default());
        let processed = stream.takes_packets();
        let is_reviewed = stream.side(at.side.other()).source.needs_review();
        if stream.shows_life(at.side) {
            session.active_at = now;
        }
        let relayed =
            if processed { Ok(Verdict::Consumed) } else { relay(session, now, at, buffer, len) };
        let Some(stream) = session.stream_mut(at.stream) else {
            return Verdict::Drop(DropReason::NoPeer);
        };
        let verdict = relayed.unwrap_or_else(|reason| stream.refuse(at, reason));
        if let Verdict::Relay { len, .. } = verdict {
            stream.cell.side(at.side).media(len);
            stream.side_mut(at.side.other()).unprompted &= is_audio_in_fax;
        }
        if is_new_digit {
            let event = Event::DtmfSeen { session: session.id, side: at.side };
            self.outputs.push_back(Output::Event { shard: session.shard, event });
        }
        if processed {
            if jumped {
                self.services.counts.clock_jumps.add(1);
            }
            self.process_packet(now, at, buffer.get(..len).unwrap_or_default());
        } else if is_reviewed {
            self.review_sources(now, at.slot, at.stream);
        }
        verdict
    }

    /// Handles a datagram that is neither RTP nor RTCP, such as ZRTP or a keepalive.
    ///
    /// The kernel relays do not look into datagrams. So userspace relays them too where the kernel could,
    /// and a call behaves alike on every path.
    fn foreign(&mut self, at: At, src: SocketAddr, data: &[u8]) -> Verdict {
        let Some(stream) = self.stream(at) else { return Verdict::Drop(DropReason::NoPeer) };
        let (from, to) = (stream.side(at.side), stream.side(at.side.other()));
        let is_plain =
            [from, to].iter().all(|side| !side.is_transformed() && !side.is_in_process());
        // A ZRTP handshake may begin before the first packet of audio.
        let is_endpoint =
            from.latch.settled() == Some(src) || (rtp::is_zrtp(data) && from.latch.is_known(src));
        let passes = at.component == Component::Rtp
            && is_plain
            && is_endpoint
            && from.sends_to(to)
            && !stream.takes_packets();
        let (true, Some(addr), Some((by, _))) =
            (passes, to.destination(), to.sending_port(Component::Rtp))
        else {
            return stream.refuse(at, DropReason::Garbage);
        };
        stream.cell.side(at.side).media(data.len());
        Verdict::Relay { by, to: addr, component: Component::Rtp, len: data.len() }
    }

    pub(super) fn prove_hosts(
        &mut self,
        now: Instant,
        id: SessionId,
        side: Side,
        hosts: ProvedHosts,
    ) {
        let Some(session) = self.session_mut(id) else { return };
        let Some(known) = session.proved_hosts.get_mut(slot(side)) else { return };
        if std::mem::replace(known, hosts) != ProvedHosts::default() {
            session.streams_mut().for_each(|stream| stream.side_mut(side).latch.forget_keepalive());
            self.changed(now, id);
        }
    }

    /// Latches the source of a datagram that is not media, if it comes from the IP address of the SIP peer.
    fn learn_from_keepalive(&mut self, now: Instant, at: At, src: SocketAddr) {
        let Some(session) = self.sessions.get_mut(at.slot as usize) else { return };
        let hosts = session.proved_hosts.get(slot(at.side));
        if at.component != Component::Rtp || !hosts.is_some_and(|it| it.contains(&Some(src.ip()))) {
            return;
        }
        let Some(side) = session.stream_mut(at.stream).map(|it| it.side_mut(at.side)) else {
            return;
        };
        if side.agent(Component::Rtp).is_none()
            && self.addresses.usable(src)
            && side.latch.keepalive(now, src)
        {
            // The NAT binding of RTCP is probably new as well.
            side.rtcp_learnt = None;
            self.latched(now, at, src);
        }
    }

    /// The endpoint of a side was found.
    pub(super) fn latched(&mut self, now: Instant, at: At, addr: SocketAddr) {
        let Some(session) = self.sessions.get_mut(at.slot as usize) else { return };
        let (id, shard) = (session.id, session.shard);
        let Some(stream) = session.stream_mut(at.stream) else { return };
        let side = stream.side_mut(at.side);
        side.rtcp_learnt = side.rtcp_learnt.filter(|rtcp| rtcp.ip() == addr.ip());
        session.publish_endpoint(at.stream, at.side);
        let stream = usize::from(at.stream);
        let event = Event::Latched { session: id, stream, side: at.side, addr };
        self.outputs.push_back(Output::Event { shard, event });
        self.changed(now, id);
    }

    /// Drops and counts a datagram.
    pub(super) fn refuse(&mut self, at: At, reason: DropReason) -> Verdict {
        match self.stream(at) {
            Some(stream) => stream.refuse(at, reason),
            None => Verdict::Drop(reason),
        }
    }

    /// Counts a datagram that was longer than the buffer.
    pub(crate) fn oversize(&mut self, at: At) {
        if let Some(stream) = self.stream(at) {
            stream.refuse(at, DropReason::Oversize);
        }
        self.capture_drop(at, DropReason::Oversize);
    }

    /// Corrects the counters after a relayed datagram of `len` bytes could not be sent.
    pub(crate) fn unsent(&mut self, at: At, component: Component, len: usize) {
        if let Some(stream) = self.stream(at) {
            stream.cell.side(at.side).unsent(component, len);
        }
        self.capture_drop(at, DropReason::Send);
    }

    pub(super) fn stream(&mut self, at: At) -> Option<&mut Stream> {
        self.sessions.get_mut(at.slot as usize)?.stream_mut(at.stream)
    }
}

/// The content of a datagram; `None` if it does not fit the stream's kind.
fn content(stream: &Stream, at: At, data: &[u8]) -> Option<Content> {
    if at.component == Component::Rtp && stream.has_t38(at.side) {
        return media_fax::is_udptl(data).then_some(Content::Media(None));
    }
    if !stream.kind.is_rtp() {
        return Some(match at.component {
            Component::Rtp => Content::Media(None),
            Component::Rtcp => Content::Rtcp,
        });
    }
    match (classify(data), at.component) {
        (Packet::Rtp(header), Component::Rtp) => Some(Content::Media(Some(header))),
        (Packet::Rtcp, Component::Rtcp) => Some(Content::Rtcp),
        (Packet::Rtcp, Component::Rtp) if stream.side(at.side).rtcp_mux() => Some(Content::Rtcp),
        (Packet::Rtcp, Component::Rtp)
        | (Packet::Rtp(_), Component::Rtcp)
        | (Packet::Other, Component::Rtp | Component::Rtcp) => None,
    }
}

/// Whether a packet shows that the endpoint has begun another DTMF digit.
fn is_new_digit(stream: &mut Stream, now: Instant, at: At, packet: &[u8]) -> bool {
    let Some((header, true)) = rtp::glance(packet) else { return false };
    stream.kind == StreamKind::Audio
        && stream.side_mut(at.side).dtmf.is_new_digit(now, header.timestamp)
}

/// Prepares media from the endpoint for the other one, if the direction is on.
fn relay(
    session: &mut Session,
    now: Instant,
    at: At,
    buffer: &mut [u8],
    len: usize,
) -> Result<Verdict, DropReason> {
    let to = at.side.other();
    let path = session.path(at.stream, to, Component::Rtp);
    let stream = session.stream_mut(at.stream).ok_or(DropReason::NoPeer)?;
    if !stream.side(at.side).sends_to(stream.side(to)) {
        return Err(DropReason::Direction);
    }
    let (by, addr) = path.ok_or(DropReason::NoPeer)?;
    let packet = buffer.get_mut(..len).unwrap_or_default();
    if stream.kind == StreamKind::Video {
        session.adapt_video(at.stream, to, packet);
    } else if stream.kind == StreamKind::Audio
        && let Some((header, is_event)) = rtp::glance(packet)
    {
        match stream.side_mut(to).source.relay(now, header, is_event) {
            Some(sent) => sent.write_to(packet),
            None => return Ok(Verdict::Consumed),
        }
    }
    let len = session.seal(at.stream, to, Component::Rtp, buffer, len)?;
    Ok(Verdict::Relay { by, to: addr, component: Component::Rtp, len })
}
