//! Relays RTCP in both directions, even on hold (RFC 3264 §5.1).

use std::net::SocketAddr;
use std::time::Instant;

use media_types::{Side, StreamKind};

use super::session::{Session, SideState};
use super::work::Work;
use super::{At, Engine, Output, Verdict, feedback};
use crate::ids::Component;
use crate::rtp::GROWTH_MAX;
use crate::stats::DropReason;

impl Engine {
    /// Judges, decrypts and relays an RTCP packet.
    pub(super) fn rtcp(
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
        let packet = buffer.get_mut(..len).unwrap_or_default();
        let len = match stream.side_mut(at.side).admit_rtcp(at.component, src, packet) {
            Ok(len) => len,
            Err(reason) => return stream.refuse(at, reason),
        };
        if let Some(decrypted) = &mut self.decrypted {
            decrypted.extend(buffer.iter().take(len));
        }
        // An endpoint that is muted or holds the call may send nothing but reports.
        if stream.shows_life(at.side) {
            session.active_at = now;
        }
        let shares = session.split_rtcp(at, buffer.get(..len).unwrap_or_default());
        if shares.is_empty() {
            let relayed = self.relay_rtcp(now, at, buffer, len);
            return relayed.unwrap_or_else(|reason| self.refuse(at, reason));
        }
        for (stream, mut data) in shares {
            let at = At { stream, ..at };
            let len = data.len();
            data.resize(len + GROWTH_MAX, 0);
            match self.relay_rtcp(now, at, &mut data, len) {
                Ok(Verdict::Relay { by, to, len, .. }) => {
                    data.truncate(len);
                    self.outputs.push_back(Output::Send { by, to, data: data.into() });
                }
                Ok(Verdict::Answer { .. } | Verdict::Consumed | Verdict::Drop(_)) => {}
                Err(reason) => {
                    self.refuse(at, reason);
                    self.outputs.push_back(Output::Dropped(reason));
                }
            }
        }
        Verdict::Consumed
    }

    /// Reads decrypted RTCP that concerns one stream, and prepares it for the other endpoint.
    fn relay_rtcp(
        &mut self,
        now: Instant,
        at: At,
        buffer: &mut [u8],
        len: usize,
    ) -> Result<Verdict, DropReason> {
        let to = at.side.other();
        let session = self.sessions.get_mut(at.slot as usize).ok_or(DropReason::NoPeer)?;
        let packet = buffer.get_mut(..len).unwrap_or_default();
        if let Some(sender) = session.transport(at.stream, at.side).and_then(SideState::sender) {
            sender.restore_reported(packet);
        }
        let stream = session.stream_mut(at.stream).ok_or(DropReason::NoPeer)?;
        stream.restore_reports(at.side, packet);
        stream.read_rtcp(now, at.side, packet, self.insight);
        // T.38 has no RTCP.
        if stream.audio_work().is_some_and(Work::is_fax) {
            return Ok(Verdict::Consumed);
        }
        if let Some(work) = &mut stream.work {
            work.note_rtcp(now, at.side, packet);
            work.scale_reports(at.side, packet);
        }
        let mut len = stream.describe_source(now, at.side, packet);
        if feedback::is_filtered(stream.side(at.side), stream.side(to)) {
            let packet = buffer.get_mut(..len).unwrap_or_default();
            let kept = feedback::keep_understood(packet, stream.side(to).feedback);
            len = kept.len;
            if kept.lacks_key_frame_request && stream.kind == StreamKind::Video {
                self.request_key_frame(now, at.slot, at.stream, to);
            }
        }
        if len == 0 {
            return Ok(Verdict::Consumed);
        }
        let session = self.sessions.get_mut(at.slot as usize).ok_or(DropReason::NoPeer)?;
        let (by, addr) = session.path(at.stream, to, Component::Rtcp).ok_or(DropReason::NoPeer)?;
        let len = session.seal(at.stream, to, Component::Rtcp, buffer, len)?;
        if let Some(stream) = session.stream(at.stream) {
            stream.cell.side(at.side).rtcp();
        }
        Ok(Verdict::Relay { by, to: addr, component: Component::Rtcp, len })
    }
}

impl Session {
    /// Addresses and encrypts RTCP that the relay has made; `None` if the endpoint is not ready for it.
    pub(super) fn own_rtcp(&mut self, index: u8, side: Side, mut data: Vec<u8>) -> Option<Output> {
        let (by, to) = self.path(index, side, Component::Rtcp)?;
        let len = data.len();
        data.resize(len + GROWTH_MAX, 0);
        let len = self.seal(index, side, Component::Rtcp, &mut data, len).ok()?;
        data.truncate(len);
        Some(Output::Send { by, to, data: data.into() })
    }
}

impl SideState {
    /// Judges the source of an RTCP packet, and decrypts it. Returns its new length.
    fn admit_rtcp(
        &mut self,
        component: Component,
        src: SocketAddr,
        packet: &mut [u8],
    ) -> Result<usize, DropReason> {
        let is_accepted = match (self.agent(component), component) {
            (Some(agent), _) => agent.is_checked(src),
            (None, Component::Rtp) => self.latch.is_endpoint(src),
            (None, Component::Rtcp) => self.accepts_rtcp(src),
        };
        if !is_accepted {
            return Err(DropReason::Source);
        }
        let len = self.open_rtcp(packet)?;
        if component == Component::Rtcp {
            self.learn_rtcp(src);
        }
        Ok(len)
    }
}
