//! BUNDLE (RFC 9143): several streams of one side share the port, the ICE session and the keys of one of them,
//! which is their *transport*. The other side keeps a port for each stream.
//!
//! The other streams of the group keep their own ports too, but nothing passes there.

mod mid;
mod reports;

use std::net::SocketAddr;

use media_types::{Bundle, Side};
use smallvec::SmallVec;

use super::session::{Session, SideState};
use super::{At, Engine, Output, Token};
use crate::ids::{Component, SessionId};
use crate::rtp::RtpHeader;
use crate::stats::DropReason;

/// The most sources that are learnt for a stream. The oldest one gives way.
const LEARNT_MAX: usize = 8;

/// One side of a stream in a BUNDLE group.
#[derive(Default)]
pub(super) struct Bundled {
    terms: Bundle,
    /// This stream is the group's transport.
    is_transport: bool,
    /// The sources that a MID or a payload type has shown to be of this stream.
    learnt: SmallVec<u32, LEARNT_MAX>,
}

impl Bundled {
    fn has_source(&self, ssrc: u32) -> bool {
        self.learnt.contains(&ssrc) || self.terms.ssrcs.contains(&ssrc)
    }

    fn learn(&mut self, ssrc: u32) {
        if self.learnt.len() == LEARNT_MAX {
            self.learnt.remove(0);
        }
        self.learnt.push(ssrc);
    }
}

impl SideState {
    /// Sets the group of this side of stream `index`.
    pub(super) fn set_bundle(&mut self, index: u8, terms: Option<&Bundle>) {
        let Some(terms) = terms else {
            self.bundle = None;
            return;
        };
        let bundled = self.bundle.get_or_insert_default();
        bundled.terms.clone_from(terms);
        bundled.is_transport = terms.transport == index;
    }

    /// The other stream whose transport this side uses; `None` if it uses its own.
    pub(super) fn shared_transport(&self) -> Option<u8> {
        let bundled = self.bundle.as_ref().filter(|bundled| !bundled.is_transport)?;
        Some(bundled.terms.transport)
    }
}

impl Session {
    /// The side that has the ports and keys for a side of stream `index`.
    pub(super) fn transport(&self, index: u8, side: Side) -> Option<&SideState> {
        let own = self.stream(index)?.side(side);
        match own.shared_transport() {
            Some(transport) => Some(self.stream(transport)?.side(side)),
            None => Some(own),
        }
    }

    /// The port that packets of a stream leave from, and their destination.
    pub(super) fn path(
        &self,
        index: u8,
        side: Side,
        component: Component,
    ) -> Option<(Token, SocketAddr)> {
        let transport = self.transport(index, side)?;
        let destination = match component {
            Component::Rtp => transport.destination(),
            Component::Rtcp => transport.rtcp_destination(),
        };
        Some((transport.sending_port(component)?.0, destination?))
    }

    /// Marks and encrypts the packet in `buffer[..len]` for the endpoint of a side. Returns its new length.
    pub(super) fn seal(
        &mut self,
        index: u8,
        side: Side,
        component: Component,
        buffer: &mut [u8],
        mut len: usize,
    ) -> Result<usize, DropReason> {
        if self.capture.is_some() {
            return self.seal_and_capture(index, side, component, buffer, len);
        }
        let own = self.stream_mut(index).ok_or(DropReason::NoPeer)?.side_mut(side);
        if let Some(Bundled { terms, .. }) = own.bundle.as_deref()
            && let Some(id) = terms.mid_extension
            && component == Component::Rtp
        {
            len = mid::insert(buffer, len, id, terms.mid.as_bytes()).unwrap_or(len);
        }
        let Some(transport) = own.shared_transport() else {
            return own.seal(index, component, buffer, len);
        };
        let transport = self.stream_mut(transport).ok_or(DropReason::NoPeer)?.side_mut(side);
        // A group is always encrypted, so a transport without keys is one that signalling has yet to set.
        if transport.sender().is_none() {
            return Err(DropReason::Keys);
        }
        transport.seal(index, component, buffer, len)
    }

    /// Shows the address of a side's endpoint in the counters of a stream, and of all that share its transport.
    pub(super) fn publish_endpoint(&self, index: u8, side: Side) {
        for (at, stream) in self.indexed() {
            if at == index || stream.side(side).shared_transport() == Some(index) {
                stream
                    .cell
                    .side(side)
                    .latched(self.transport(at, side).and_then(SideState::learnt));
            }
        }
    }

    /// The streams of a side's group.
    fn group(&self, side: Side) -> impl Iterator<Item = (u8, &Bundled)> {
        let streams = self.indexed().filter(|(_, stream)| !stream.dropped);
        streams
            .filter_map(move |(index, stream)| Some((index, stream.side(side).bundle.as_deref()?)))
    }

    /// Finds the stream of a decrypted packet (RFC 9143 §9.2), and removes its MID, which means nothing to the
    /// other side. Returns the stream and the packet's new length.
    pub(super) fn demultiplex(
        &mut self,
        side: Side,
        header: &RtpHeader,
        packet: &mut [u8],
    ) -> Option<(u8, usize)> {
        let id = self.group(side).find_map(|(_, it)| it.terms.mid_extension);
        let element = id.and_then(|id| mid::find(packet, id));
        let by_source = self.group(side).find(|(_, it)| it.learnt.contains(&header.ssrc));
        let by_source = by_source.map(|(index, _)| index);
        let index = match &element {
            Some(element) => {
                let mid = element.value(packet);
                self.group(side).find(|(_, it)| it.terms.mid.as_bytes() == mid)?.0
            }
            None => by_source.or_else(|| self.stream_without_mid(side, header))?,
        };
        if by_source != Some(index) {
            for (at, stream) in (0u8..).zip(self.slots_mut()) {
                let Some(bundled) = stream.and_then(|it| it.side_mut(side).bundle.as_mut()) else {
                    continue;
                };
                bundled.learnt.retain(|ssrc| *ssrc != header.ssrc);
                if at == index {
                    bundled.learn(header.ssrc);
                }
            }
        }
        Some((index, element.map_or(packet.len(), |element| element.remove(packet))))
    }

    /// The stream of a new source whose packet has no MID: the one for which SDP has announced the source,
    /// or else the only one with the packet's payload type.
    fn stream_without_mid(&self, side: Side, header: &RtpHeader) -> Option<u8> {
        if let Some((index, _)) = self.group(side).find(|(_, it)| it.has_source(header.ssrc)) {
            return Some(index);
        }
        let mut fitting = self
            .group(side)
            .filter(|(_, it)| it.terms.payload_types.contains(&header.payload_type));
        let (index, _) = fitting.next()?;
        fitting.next().is_none().then_some(index)
    }

    /// Divides a decrypted RTCP packet among the streams that it concerns. Empty if the whole packet belongs
    /// to the stream at whose port it has arrived.
    pub(super) fn split_rtcp(&self, at: At, packet: &[u8]) -> Vec<(u8, Vec<u8>)> {
        let Some(own) = self.transport(at.stream, at.side) else { return Vec::new() };
        if own.bundle.is_none() || self.group(at.side).count() < 2 {
            return Vec::new();
        }
        let share = |(index, bundled): (u8, &Bundled)| {
            let is_sent = |ssrc| bundled.has_source(ssrc);
            let is_received = |ssrc| own.sender().and_then(|it| it.stream_of(ssrc)) == Some(index);
            Some((index, reports::share(packet, is_sent, is_received)?))
        };
        self.group(at.side).filter_map(share).collect()
    }
}

impl Engine {
    /// Moves the transport of a side's group from the first of two streams to the second.
    pub(super) fn swap_transport(&mut self, id: SessionId, [from, to]: [u8; 2], side: Side) {
        let Some(session) = self.slot(id).and_then(|slot| self.sessions.get_mut(slot as usize))
        else {
            return;
        };
        let Some([former, next]) = session.stream_pair([from, to]) else { return };
        let (former, next) = (former.side_mut(side), next.side_mut(side));
        former.swap_transport(next);
        for (index, state) in [(from, former), (to, next)] {
            // Neither may pass packets without the group's keys until signalling protects it again.
            state.bundle.get_or_insert_default();
            let tokens = state.bound.iter().flat_map(|it| [Some(it.rtp_token), it.rtcp_token]);
            self.outputs.extend(tokens.flatten().map(|token| Output::Reassign(token, index)));
        }
        for (index, stream) in (0u8..).zip(session.slots_mut()) {
            if let Some(bundled) = stream.and_then(|it| it.side_mut(side).bundle.as_mut()) {
                bundled.terms.transport = to;
                bundled.is_transport = index == to;
            }
        }
    }
}
