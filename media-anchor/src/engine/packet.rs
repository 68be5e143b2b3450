//! Decides whether a received datagram is relayed, consumed or dropped.

use std::net::SocketAddr;
use std::time::Instant;

use media_types::{COPY_STREAMS, StreamKind};

use super::feedback::without_feedback;
use super::mos::KernelStats;
use super::session::Stream;
use super::work::Work;
use super::{At, Engine, Output, Verdict};
use crate::events::Event;
use crate::ids::Component;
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
    /// needs [`media_crypto::srtp::GROWTH_MAX`] more bytes.
    pub(crate) fn packet(
        &mut self,
        now: Instant,
        at: At,
        src: SocketAddr,
        buffer: &mut [u8],
        len: usize,
    ) -> Verdict {
        let Some(session) = self.sessions.get_mut(at.slot as usize) else {
            return Verdict::Drop(DropReason::NoPeer);
        };
        let Some(stream) = session.stream_mut(at.stream) else {
            return Verdict::Drop(DropReason::NoPeer);
        };
        let data = buffer.get(..len).unwrap_or_default();
        if stream.side(at.side).negotiates(data) {
            return self.negotiate(now, at, src, buffer, len);
        }
        // A recorder's packets are not relayed, and do not count as activity of the call.
        if COPY_STREAMS.contains(&usize::from(at.stream)) {
            return Verdict::Consumed;
        }
        let content = match content(stream, at, data) {
            Some(content) => content,
            None => return stream.refuse(at, DropReason::Garbage),
        };
        let header = match content {
            Content::Rtcp => {
                let verdict = rtcp(stream, now, at, src, buffer, len, self.insight);
                // An endpoint that is muted or holds the call may send nothing but reports.
                // Those for a waiting room go nowhere.
                let is_heard =
                    matches!(verdict, Verdict::Relay { .. } | Verdict::Drop(DropReason::NoPeer));
                if is_heard && stream.shows_life(at.side) {
                    session.active_at = now;
                }
                return verdict;
            }
            Content::Media(header) => header,
        };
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
        let newly = match judgement {
            Judgement::Accept => false,
            Judgement::Latched => true,
            Judgement::Probation => return stream.refuse(at, DropReason::Learning),
            Judgement::Stranger => return stream.refuse(at, DropReason::Source),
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
        let verdict =
            if processed { Verdict::Consumed } else { media(stream, now, at, buffer, len) };
        if !audio && matches!(verdict, Verdict::Relay { .. }) {
            stream.side_mut(at.side.other()).unprompted = false;
        }
        if stream.shows_life(at.side) {
            session.active_at = now;
        }
        if is_new_digit {
            let event = Event::DtmfSeen { session: session.id, side: at.side };
            self.outputs.push_back(Output::Event { shard: session.shard, event });
        }
        if newly {
            self.latched(now, at, src);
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

    /// The endpoint of a side was found.
    pub(super) fn latched(&mut self, now: Instant, at: At, addr: SocketAddr) {
        let Some(session) = self.sessions.get_mut(at.slot as usize) else { return };
        let (id, shard) = (session.id, session.shard);
        let Some(stream) = session.stream_mut(at.stream) else { return };
        let side = stream.side_mut(at.side);
        side.rtcp_learnt = side.rtcp_learnt.filter(|rtcp| rtcp.ip() == addr.ip());
        stream.cell.side(at.side).latched(Some(addr));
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
    }

    /// Corrects the counters after a relayed datagram of `len` bytes could not be sent.
    pub(crate) fn unsent(&mut self, at: At, component: Component, len: usize) {
        if let Some(stream) = self.stream(at) {
            stream.cell.side(at.side).unsent(component, len);
        }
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

/// Relays media from the endpoint if the direction is on.
fn media(stream: &mut Stream, now: Instant, at: At, buffer: &mut [u8], len: usize) -> Verdict {
    let (from, to) = (stream.side(at.side), stream.side(at.side.other()));
    if !from.sends_to(to) {
        return stream.refuse(at, DropReason::Direction);
    }
    let (Some(addr), Some((by, _))) = (to.destination(), to.sending_port(Component::Rtp)) else {
        return stream.refuse(at, DropReason::NoPeer);
    };
    let packet = buffer.get_mut(..len).unwrap_or_default();
    if stream.kind == StreamKind::Audio
        && let Some((header, is_event)) = rtp::glance(packet)
    {
        match stream.side_mut(at.side.other()).source.relay(now, header, is_event) {
            Some(sent) => sent.write_to(packet),
            None => return Verdict::Consumed,
        }
    }
    match stream.side_mut(at.side.other()).seal(Component::Rtp, buffer, len) {
        Ok(len) => {
            stream.cell.side(at.side).media(len);
            Verdict::Relay { by, to: addr, component: Component::Rtp, len }
        }
        Err(reason) => stream.refuse(at, reason),
    }
}

/// Relays RTCP in both directions, even on hold (RFC 3264 §5.1). RTCP never latches a host.
fn rtcp(
    stream: &mut Stream,
    now: Instant,
    at: At,
    src: SocketAddr,
    buffer: &mut [u8],
    len: usize,
    insight: KernelStats,
) -> Verdict {
    let from = stream.side_mut(at.side);
    let accepted = match (from.agent(at.component), at.component) {
        (Some(agent), _) => agent.is_checked(src),
        (None, Component::Rtp) => from.latch.is_endpoint(src),
        (None, Component::Rtcp) => from.accepts_rtcp(src),
    };
    if !accepted {
        return stream.refuse(at, DropReason::Source);
    }
    let packet = buffer.get_mut(..len).unwrap_or_default();
    let mut len = match from.open_rtcp(packet) {
        Ok(len) => len,
        Err(reason) => return stream.refuse(at, reason),
    };
    if at.component == Component::Rtcp {
        from.learn_rtcp(src);
    }
    let feedback = from.feedback;
    let packet = buffer.get_mut(..len).unwrap_or_default();
    stream.restore_reports(at.side, packet);
    stream.read_rtcp(now, at.side, packet, insight);
    // T.38 has no RTCP.
    if stream.audio_work().is_some_and(Work::is_fax) {
        return Verdict::Consumed;
    }
    if let Some(work) = &mut stream.work {
        work.note_rtcp(now, at.side, packet);
        work.scale_reports(at.side, packet);
    }
    len = stream.describe_source(now, at.side, packet);
    let to = stream.side_mut(at.side.other());
    if feedback && !to.feedback {
        len = without_feedback(buffer.get_mut(..len).unwrap_or_default());
    }
    if len == 0 {
        return Verdict::Consumed;
    }
    let (Some(addr), Some((by, _))) = (to.rtcp_destination(), to.sending_port(Component::Rtcp))
    else {
        return stream.refuse(at, DropReason::NoPeer);
    };
    match to.seal(Component::Rtcp, buffer, len) {
        Ok(len) => {
            stream.cell.side(at.side).rtcp();
            Verdict::Relay { by, to: addr, component: Component::Rtcp, len }
        }
        Err(reason) => stream.refuse(at, reason),
    }
}
