//! Joins the RTP sources (`source/`) to the engine: their checkpoints go to signalling, and their
//! renumbering into the kernel's flows.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use media_types::{Side, SourceCheckpoint, StreamKind};

use super::session::Stream;
use super::source::rtcp::Relayed;
use super::{Engine, NO_SHARD, Output};
use crate::events::Event;
use crate::ids::SessionId;

/// A transfer continues a source within this time. A call that comes back later may have been on another node.
const ENDED_FOR: Duration = Duration::from_millis(200);
/// The most ended sources that are remembered. An older one is continued by an estimate.
const ENDED_MAX: usize = 64;

impl Engine {
    /// Continues the source that the endpoint of a side has heard from another session.
    pub(super) fn continue_source(
        &mut self,
        now: Instant,
        id: SessionId,
        (index, side): (u8, Side),
        checkpoint: Option<SourceCheckpoint>,
    ) {
        let (clock, is_dormant) = (self.clock, self.is_dormant(id));
        let ssrc = checkpoint.map(|checkpoint| checkpoint.ssrc);
        let mut ended = self.ended_sources.iter().rev().filter(|(at, _)| now < *at + ENDED_FOR);
        let packet = ended.find(|(_, packet)| Some(packet.ssrc) == ssrc).map(|(_, packet)| *packet);
        let Some(stream) = self.session_mut(id).and_then(|s| s.stream_mut(index)) else { return };
        let source = &mut stream.side_mut(side).source;
        source.restore(now, clock, checkpoint);
        if is_dormant {
            return;
        }
        if let Some(packet) = packet {
            source.follow(packet);
        }
        source.take_over(now);
    }

    /// Remembers the last packets of a session that ends. After a transfer another session continues them,
    /// and an estimate would leave a gap that the endpoint counts as loss.
    pub(super) fn end_sources(&mut self, now: Instant, id: SessionId) {
        let Some(session) = self.slot(id).and_then(|slot| self.sessions.get(slot as usize)) else {
            return;
        };
        let sides = session.indexed().flat_map(|(_, stream)| Side::BOTH.map(|it| stream.side(it)));
        for packet in sides.filter_map(|side| side.source.final_packet()) {
            if self.ended_sources.len() == ENDED_MAX {
                self.ended_sources.pop_front();
            }
            self.ended_sources.push_back((now, packet));
        }
    }

    /// Makes the audio of a peer inside the process ours from its start. That peer ends with its node, and
    /// the other endpoint must hear the next one as the same source.
    pub(super) fn claim_internal_source(
        &mut self,
        id: SessionId,
        (index, side): (u8, Side),
        peer: IpAddr,
    ) {
        if !peer.is_loopback() {
            return;
        }
        let addresses = self.addresses.clone();
        let Some(stream) = self.session_mut(id).and_then(|s| s.stream_mut(index)) else { return };
        let Some(bound) = stream.side(side).bound else { return };
        if addresses.is_internal(Some(bound.rtp.ip()), peer) {
            stream.side_mut(side.other()).source.claim();
        }
    }

    /// Acts on the changes of a stream's sources. Call it after anything that may have sent a packet.
    pub(super) fn review_sources(&mut self, now: Instant, slot: u32, index: u8) {
        let Some(session) = self.sessions.get_mut(slot as usize) else { return };
        let (id, shard) = (session.id, session.shard);
        if shard == NO_SHARD || session.closing {
            return;
        }
        let Some(stream) = session.stream_mut(index) else { return };
        let (mut affects_flows, mut is_due) = (false, false);
        for side in Side::BOTH {
            let source = &mut stream.side_mut(side).source;
            if !source.needs_review() {
                continue;
            }
            affects_flows |= source.take_flow_change();
            let checkpoint = source.checkpoint(now, self.clock);
            if stream.cell.side(side).try_set_source(checkpoint) {
                is_due |= stream.side_mut(side).source.take_report(now, checkpoint);
            }
        }
        if is_due {
            self.outputs
                .push_back(Output::Event { shard, event: Event::Renumbered { session: id } });
        }
        if affects_flows {
            self.changed(now, id);
        }
    }
}

impl Stream {
    /// Whether either endpoint gets other numbers than the other one sends.
    pub(super) fn is_renumbered(&self) -> bool {
        let is_renumbered = |side| self.side(side).source.is_renumbered();
        self.kind == StreamKind::Audio && Side::BOTH.into_iter().any(is_renumbered)
    }

    /// Changes the reports of an endpoint on the source that it hears into reports on the other
    /// endpoint's packets.
    pub(super) fn restore_reports(&self, from: Side, packet: &mut [u8]) {
        if self.is_renumbered() {
            let sender = Some(self.cell.side(from.other()).ssrc()).filter(|ssrc| *ssrc != 0);
            self.side(from).source.restore_reports(packet, sender);
        }
    }

    /// Changes the RTCP of an endpoint into that of the source which the other one hears. Returns
    /// its new length.
    pub(super) fn describe_source(&self, now: Instant, from: Side, packet: &mut [u8]) -> usize {
        if !self.is_renumbered() {
            return packet.len();
        }
        self.side(from.other()).source.describe(now, packet, self.relayed(from))
    }

    /// The packets of an endpoint that the other one has got.
    #[expect(clippy::cast_possible_truncation, reason = "the counts of RTCP wrap around")]
    pub(super) fn relayed(&self, from: Side) -> Relayed {
        let (packets, bytes) = self.cell.side(from).relayed();
        // RFC 3550 §6.4.1: the count of bytes leaves out the headers.
        let bytes = bytes.saturating_sub(packets * 12);
        Relayed { packets: packets as u32, bytes: bytes as u32 }
    }
}
