//! The view of session and engine that the processing of a stream has.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Instant;

use media_dsp::Header;
use media_types::{Side, StreamKind};

use super::super::session::{Session, Stream};
use super::super::source::Source;
use super::super::{At, Output, Token};
use crate::clock::Clock;
use crate::events::Event;
use crate::ids::{Component, SessionId};
use crate::rtp;
use crate::rtp::GROWTH_MAX;
use crate::services::Services;
use crate::stats::DropReason;

/// One stream at one moment.
pub(in crate::engine) struct StreamContext<'a> {
    pub(in crate::engine) now: Instant,
    pub(in crate::engine) clock: Clock,
    /// The slot of the session in the engine.
    pub(in crate::engine) slot: u32,
    pub(in crate::engine) session: &'a mut Session,
    /// The index of the stream.
    pub(in crate::engine) index: u8,
    pub(in crate::engine) outputs: &'a mut VecDeque<Output>,
    pub(in crate::engine) services: &'a Services,
}

impl StreamContext<'_> {
    pub(super) fn stream(&mut self) -> Option<&mut Stream> {
        self.session.stream_mut(self.index)
    }

    /// The RTP source that the endpoint of a side hears.
    pub(super) fn source(&mut self, side: Side) -> Option<&mut Source> {
        Some(&mut self.stream()?.side_mut(side).source)
    }

    /// Shows signalling the last packet of a source, from which a transfer continues it.
    pub(super) fn publish_source(&mut self, side: Side) {
        let (now, clock) = (self.now, self.clock);
        if let Some(stream) = self.stream() {
            stream.cell.side(side).try_set_source(stream.side(side).source.checkpoint(now, clock));
        }
    }

    /// Makes the source that an endpoint hears ours, and splices the next packet into it.
    pub(super) fn take_source(&mut self, side: Side) {
        if let Some(source) = self.source(side) {
            source.claim();
            source.interrupt();
        }
    }

    /// Leaves out a packet from the endpoint of a side, without a gap for the other endpoint.
    pub(super) fn skip(&mut self, from: Side, header: Header) {
        let now = self.now;
        if let Some(source) = self.source(from.other()) {
            source.skip(now, header);
        }
    }

    /// Sends our own audio or event in the source that an endpoint hears, which gives the header its
    /// SSRC and sequence number. The packet is due at `at`, and lasts `ticks`. Returns false if the
    /// endpoint does not receive now.
    pub(super) fn write(
        &mut self,
        to: Side,
        (at, ticks): (Instant, u32),
        header: Header,
        payload: &[u8],
    ) -> bool {
        let Some(side) = self.stream().map(|stream| stream.side_mut(to)) else { return false };
        // A packet that is not sent must leave no gap.
        if !side.is_reachable() {
            return false;
        }
        let header = side.source.write(at, header, ticks, payload.len());
        self.send(self.index, to, rtp::build(header, payload))
    }

    /// Whether the endpoint of a side receives, and has an address.
    pub(super) fn reaches(&mut self, side: Side) -> bool {
        self.stream().is_some_and(|stream| stream.side(side).is_reachable())
    }

    /// Whether SDP lets the endpoint of a side send.
    pub(super) fn sends(&mut self, side: Side) -> bool {
        self.stream().is_some_and(|stream| stream.side(side).sends())
    }

    /// Whether SDP lets media of a side reach the other one.
    pub(super) fn relays(&mut self, from: Side) -> bool {
        self.stream().is_some_and(|stream| stream.side(from).sends_to(stream.side(from.other())))
    }

    /// Reports an event, which is made from the ids of session and stream.
    pub(super) fn report(&mut self, event: impl FnOnce(SessionId, usize) -> Event) {
        let event = event(self.session.id, self.index.into());
        self.outputs.push_back(Output::Event { shard: self.session.shard, event });
    }

    /// Counts a dropped packet from the endpoint of a side.
    pub(super) fn refuse(&mut self, from: Side, reason: DropReason) {
        if let Some(stream) = self.stream() {
            stream.cell.side(from).drop(reason);
        }
        self.session.capture_drop(from, reason);
        self.outputs.push_back(Output::Dropped(reason));
    }

    /// Counts a packet from the endpoint of a side that goes into a mix, like one that is relayed.
    pub(super) fn count_mixed(&mut self, from: Side, len: usize) {
        if let Some(stream) = self.stream() {
            stream.cell.side(from).media(len);
        }
    }

    /// Sends a packet from the endpoint of a side to the other endpoint, and counts it.
    pub(super) fn relay(&mut self, from: Side, mut data: Vec<u8>) {
        let (by, to) = match self.seal(self.index, from.other(), &mut data) {
            Ok(path) => path,
            Err(reason) => return self.refuse(from, reason),
        };
        if let Some(stream) = self.stream() {
            stream.cell.side(from).media(data.len());
        }
        let at = At { slot: self.slot, stream: self.index, side: from, component: Component::Rtp };
        self.outputs.push_back(Output::Relay { at, by, to, data });
    }

    /// Sends a packet of our own on any stream of the session. Returns false if its endpoint does
    /// not receive now.
    pub(super) fn send(&mut self, index: u8, to: Side, mut data: Vec<u8>) -> bool {
        let Ok((by, to)) = self.seal(index, to, &mut data) else { return false };
        self.outputs.push_back(Output::Send { by, to, data: data.into() });
        true
    }

    /// Sends RTCP of our own. It flows on hold too (RFC 3264 §5.1).
    pub(super) fn send_rtcp(&mut self, to: Side, data: Vec<u8>) -> Option<()> {
        self.outputs.push_back(self.session.own_rtcp(self.index, to, data)?);
        Some(())
    }

    /// Encrypts a packet for an endpoint. Returns the port that it leaves from, and its destination.
    fn seal(
        &mut self,
        index: u8,
        to: Side,
        data: &mut Vec<u8>,
    ) -> Result<(Token, SocketAddr), DropReason> {
        let stream = self.session.stream_mut(index).ok_or(DropReason::NoPeer)?;
        // The stream may have changed to fax.
        if stream.kind != StreamKind::Audio || !stream.side(to).receives() {
            return Err(DropReason::Direction);
        }
        let (by, destination) =
            self.session.path(index, to, Component::Rtp).ok_or(DropReason::NoPeer)?;
        let len = data.len();
        data.resize(len + GROWTH_MAX, 0);
        let len = self.session.seal(index, to, Component::Rtp, data, len)?;
        data.truncate(len);
        Ok((by, destination))
    }
}
