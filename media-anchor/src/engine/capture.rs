//! Copies the datagrams of a captured session to its sink, in the clear.
//!
//! A session without a capture only pays for the checks in [`Engine::packet`], [`Engine::poll`] and
//! [`Session::seal`]. The sink's owner removes DTMF and audio (`capture_mask/`), because that needs codecs.

use std::net::SocketAddr;
use std::time::Instant;

use media_dsp::Header;
use media_types::{COPY_STREAMS, Capture, CapturedPacket, PacketDirection, Side, StreamKind};

use super::fax::NO_SIGNAL;
use super::session::{Session, SideState};
use super::{At, Engine, Token, Verdict};
use crate::ids::{Component, SessionId, rtcp_of};
use crate::stats::DropReason;

impl Engine {
    /// Begins, changes or ends the capture of a session.
    pub(super) fn capture(&mut self, now: Instant, id: SessionId, capture: Option<Box<Capture>>) {
        let Some(session) = self.session_mut(id) else { return };
        let capture = capture.filter(|capture| !capture.sink.is_closed());
        let was_captured = session.capture.is_some();
        let is_captured = capture.is_some();
        session.capture = capture;
        if is_captured == was_captured {
            return;
        }
        session.note_counters();
        self.captured.retain(|other| *other != id);
        if is_captured {
            self.captured.push(id);
        }
        self.changed(now, id);
    }

    /// Forgets the captures of ended sessions, and ends those whose sink is closed.
    pub(super) fn review_captures(&mut self, now: Instant) {
        for id in std::mem::take(&mut self.captured) {
            match self.session_mut(id).and_then(|session| session.capture.as_ref()) {
                Some(capture) if capture.sink.is_closed() => self.capture(now, id, None),
                Some(_) => self.captured.push(id),
                None => {}
            }
        }
    }

    /// [`Engine::packet`] on a thread that captures any session.
    #[cold]
    pub(super) fn capture_packet(
        &mut self,
        now: Instant,
        position: &mut At,
        src: SocketAddr,
        buffer: &mut [u8],
        len: usize,
    ) -> Verdict {
        let port = *position;
        if self.captured_session(port).is_none() {
            return self.judge(now, position, src, buffer, len);
        }
        let wire = buffer.get(..len).unwrap_or_default().to_vec();
        self.decrypted = Some(Vec::new());
        let verdict = self.judge(now, position, src, buffer, len);
        let decrypted = self.decrypted.take().filter(|packet| !packet.is_empty());
        let Some(session) = self.captured_session(port) else { return verdict };
        let Some(side) = session.stream(port.stream).map(|it| it.side(port.side)) else {
            return verdict;
        };
        let Some(local) = side.port_address(port.component) else { return verdict };

        // Media is captured where it is sealed. These two verdicts send a datagram without that step.
        let sent = |len| buffer.get(..len).unwrap_or_default();
        match verdict {
            Verdict::Answer { len } => {
                session.capture_sent(port.stream, port.side, (local, src), sent(len).to_vec());
            }
            Verdict::Relay { by, to, len, .. } if decrypted.is_none() => {
                session.capture_unsealed(by, to, sent(len), |_| true);
            }
            Verdict::Relay { .. } | Verdict::Consumed | Verdict::Drop(_) => {}
        }
        let dropped = match verdict {
            Verdict::Drop(reason) => Some(reason.label()),
            Verdict::Relay { .. } | Verdict::Answer { .. } | Verdict::Consumed => None,
        };
        let is_encrypted = decrypted.is_none() && side.has_keys();
        // With BUNDLE, the packet may belong to another stream than its port.
        let index = position.stream;
        let is_unexpected = session.stream(index).is_none_or(|it| !it.side(port.side).sends());
        let data = decrypted.unwrap_or(wire);
        if let Some((capture, packet)) = session.captured(index, port.side, (local, src), data) {
            let direction = PacketDirection::Received { at: now, dropped };
            capture.sink.packet(CapturedPacket {
                direction,
                is_encrypted,
                is_unexpected,
                ..packet
            });
        }
        verdict
    }

    /// Captures a connectivity check, a DTLS record or a prompt for a fax machine. All other datagrams of
    /// the engine were captured when they were sealed.
    #[cold]
    pub(super) fn capture_own(&self, by: Token, to: SocketAddr, data: &[u8]) {
        let slots = self.captured.iter().filter_map(|id| self.slot(*id));
        for session in slots.filter_map(|slot| self.sessions.get(slot as usize)) {
            session
                .capture_unsealed(by, to, data, |side| side.negotiates(data) || data == NO_SIGNAL);
        }
    }

    /// Notes a drop that the verdict on a packet does not show.
    pub(super) fn capture_drop(&self, at: At, reason: DropReason) {
        if let Some(session) = self.captured_session(at) {
            session.capture_drop(at.side, reason);
        }
    }

    /// A recorder's streams are not part of the call.
    fn captured_session(&self, at: At) -> Option<&Session> {
        let session = self.sessions.get(at.slot as usize)?;
        let is_of_call = !COPY_STREAMS.contains(&usize::from(at.stream));
        (is_of_call && session.capture.is_some()).then_some(session)
    }
}

impl Session {
    /// [`Session::seal`] for a captured session.
    #[cold]
    pub(super) fn seal_and_capture(
        &mut self,
        index: u8,
        side: Side,
        component: Component,
        buffer: &mut [u8],
        len: usize,
    ) -> Result<usize, DropReason> {
        let mut plain = buffer.get(..len).unwrap_or_default().to_vec();
        let capture = self.capture.take();
        let sealed = self.seal(index, side, component, buffer, len);
        self.capture = capture;
        let sealed_len = sealed?;
        let Some(transport) = self.transport(index, side) else { return sealed };
        // The endpoint receives other SSRCs and sequence numbers than the plain packet has, and a MID.
        match (transport.sender(), component) {
            (None, _) => {}
            (Some(sender), Component::Rtcp) => sender.rename(index, &mut plain),
            (Some(_), Component::Rtp) => {
                let sealed = buffer.get(..sealed_len).unwrap_or_default();
                let header = Header::length_in(sealed).and_then(|len| sealed.get(..len));
                let payload = Header::length_in(&plain).and_then(|len| plain.get(len..));
                plain = [header.unwrap_or_default(), payload.unwrap_or_default()].concat();
            }
        }
        let port = transport.sending_port(component);
        if let Some(((_, local), (_, remote))) = port.zip(self.path(index, side, component))
            && !COPY_STREAMS.contains(&usize::from(index))
        {
            self.capture_sent(index, side, (local, remote), plain);
        }
        sealed
    }

    pub(super) fn capture_drop(&self, from: Side, reason: DropReason) {
        if let Some(capture) = &self.capture {
            let reason = reason.label();
            capture
                .sink
                .note(format!("An earlier packet from side {from:?} was dropped: {reason}"));
        }
    }

    /// Captures a datagram if port `by` belongs to this session, and `is_unsealed` holds for its side.
    fn capture_unsealed(
        &self,
        by: Token,
        to: SocketAddr,
        data: &[u8],
        is_unsealed: impl Fn(&SideState) -> bool,
    ) {
        for (index, stream) in self.indexed().filter(|(index, _)| *index < self.lines()) {
            for side in Side::BOTH {
                let state = stream.side(side);
                let ports = [Component::Rtp, Component::Rtcp].map(|it| state.sending_port(it));
                let port = ports.into_iter().flatten().find(|(token, _)| *token == by);
                if let Some((_, local)) = port
                    && is_unsealed(state)
                {
                    return self.capture_sent(index, side, (local, to), data.to_vec());
                }
            }
        }
    }

    fn capture_sent(&self, index: u8, side: Side, ends: (SocketAddr, SocketAddr), data: Vec<u8>) {
        if let Some((capture, packet)) = self.captured(index, side, ends, data) {
            capture.sink.packet(packet);
        }
    }

    /// The session's capture, and a datagram that leaves for the endpoint of a side.
    fn captured(
        &self,
        index: u8,
        side: Side,
        (local, remote): (SocketAddr, SocketAddr),
        data: Vec<u8>,
    ) -> Option<(&Capture, CapturedPacket)> {
        let capture = self.capture.as_deref()?;
        let stream = self.stream(index)?;
        let packet = CapturedPacket {
            settings: capture.settings.clone(),
            stream: index,
            kind: if stream.has_t38(side) { StreamKind::Image } else { stream.kind },
            side,
            direction: PacketDirection::Sent,
            local,
            remote,
            data,
            is_encrypted: false,
            is_unexpected: false,
        };
        Some((capture, packet))
    }

    /// A capture takes its streams out of the kernel, which can hide a fault of that path. So it begins with
    /// the path and the counters that each stream had before.
    fn note_counters(&self) {
        let Some(capture) = &self.capture else { return };
        for (index, stream) in self.stats().iter().enumerate() {
            for side in Side::BOTH {
                let stats = stream.side(side);
                let (packets, lost, dropped) = (stats.packets, stats.lost, stats.dropped_total());
                if packets + dropped == 0 {
                    continue;
                }
                let path = stats.path.label();
                capture.sink.note(format!(
                    "Before the capture, stream {index} from side {side:?}: path \"{path}\", \
                     {packets} packets relayed, {lost} lost, {dropped} dropped"
                ));
            }
        }
    }
}

impl SideState {
    fn has_keys(&self) -> bool {
        self.secure.as_ref().is_some_and(|secure| secure.has_keys())
    }

    /// The address of the port at which a component arrives.
    fn port_address(&self, component: Component) -> Option<SocketAddr> {
        let rtp = self.bound?.rtp;
        Some(match component {
            Component::Rtp => rtp,
            Component::Rtcp => rtcp_of(rtp),
        })
    }
}
