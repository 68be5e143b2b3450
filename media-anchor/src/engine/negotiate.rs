//! Handles the datagrams that agree on addresses and keys: connectivity checks (ICE) and DTLS
//! records.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::time::Instant;

use media_crypto::Role;
use media_crypto::dtls::{self, Error};
use media_crypto::ice::{Agent, CheckResult};
use media_types::{Keys, Side, SrtpKeys};

use super::handshake::{Early, Handshake};
use super::secure::Port;
use super::session::SideState;
use super::{At, Engine, Output, Verdict};
use crate::events::Event;
use crate::ids::{Component, SessionId};
use crate::latch::{Judgement, Mode, NO_PROBATION};
use crate::stats::DropReason;

/// A placeholder for the peer's address in a handshake over ICE, because the real address may
/// change before the handshake ends.
const ICE_PEER: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0));

impl SideState {
    /// Whether DTLS records from `src` are read.
    fn admits_record(&self, at: Component, src: SocketAddr, usable: bool) -> bool {
        match self.agent(at) {
            Some(agent) => agent.is_checked(src),
            None => {
                let known = match at {
                    Component::Rtp => self.latch.is_known(src),
                    Component::Rtcp => self.accepts_rtcp(src),
                };
                known || (usable && self.mode().is_some_and(Mode::is_forced))
            }
        }
    }

    /// The address with which a client begins a handshake.
    fn handshake_peer(&self, component: Component) -> Option<SocketAddr> {
        match (self.agent(component), component) {
            (Some(agent), _) => agent.target().map(|_| ICE_PEER),
            (None, Component::Rtp) => self.latch.destination().or(self.signalled()),
            (None, Component::Rtcp) => self.rtcp_destination(),
        }
    }

    /// The record that arrived before the peer's fingerprint, now that it is known.
    fn take_early(&mut self, component: Component) -> Option<Early> {
        match self.secure.as_mut()?.handshake(component) {
            (Keys::Dtls { theirs, .. }, Port { handshake: Handshake::Waiting { early }, .. })
                if !theirs.is_empty() =>
            {
                early.take()
            }
            _ => None,
        }
    }

    /// Whether a handshake or connectivity checks must be continued from time to time.
    fn has_timer(&self) -> bool {
        let Some(secure) = &self.secure else { return false };
        if self.agent(Component::Rtp).is_some_and(Agent::is_full) {
            return true;
        }
        let Keys::Dtls { role, .. } = secure.protection.keys else { return false };
        let rtcp = !self.rtcp_mux() && secure.rtcp.handshake.has_timer(role);
        rtcp || secure.rtp.handshake.has_timer(role)
    }
}

impl Engine {
    /// Handles a datagram that negotiates addresses or keys.
    pub(super) fn negotiate(
        &mut self,
        now: Instant,
        at: At,
        src: SocketAddr,
        buffer: &mut [u8],
        len: usize,
    ) -> Verdict {
        let data = buffer.get(..len).unwrap_or_default();
        if dtls::is_dtls(data) {
            return self.record(now, at, src, data);
        }
        let (answer, moved) = match self.check(now, at, src, data) {
            CheckResult::Answer { data, moved } => (data, moved),
            CheckResult::Checked { moved } => (Vec::new(), moved),
            CheckResult::Ignored => return self.refuse(at, DropReason::Garbage),
        };
        if moved {
            self.note_target(now, at);
        }
        if answer.is_empty() {
            return Verdict::Consumed;
        }
        match buffer.get_mut(..answer.len()) {
            Some(slot) => {
                slot.copy_from_slice(&answer);
                Verdict::Answer { len: answer.len() }
            }
            None => Verdict::Drop(DropReason::Oversize),
        }
    }

    /// Handles a connectivity check, or the answer to one.
    fn check(&mut self, now: Instant, at: At, src: SocketAddr, data: &[u8]) -> CheckResult {
        let usable = self.addresses.usable(src);
        let secure = self.stream(at).and_then(|stream| stream.side_mut(at.side).secure.as_mut());
        let agent = secure.and_then(|secure| secure.port_mut(at.component).agent.as_mut());
        match agent.filter(|_| usable) {
            Some(agent) => agent.handle(now, src, data),
            None => CheckResult::Ignored,
        }
    }

    /// ICE has found another address of the peer.
    pub(super) fn note_target(&mut self, now: Instant, at: At) {
        let Some(session) = self.sessions.get_mut(at.slot as usize) else { return };
        let (id, shard) = (session.id, session.shard);
        let Some(stream) = session.stream_mut(at.stream) else { return };
        let target = stream.side(at.side).learnt();
        if at.component == Component::Rtp {
            session.publish_endpoint(at.stream, at.side);
        }
        if let (Some(addr), Component::Rtp) = (target, at.component) {
            let stream = usize::from(at.stream);
            let event = Event::Latched { session: id, stream, side: at.side, addr };
            self.outputs.push_back(Output::Event { shard, event });
        }
        self.continue_handshake(now, id, at.stream, at.side);
        self.wake_players(now, at.slot);
    }

    /// Handles a DTLS record.
    fn record(&mut self, now: Instant, at: At, src: SocketAddr, data: &[u8]) -> Verdict {
        let usable = self.addresses.usable(src);
        let Some(session) = self.sessions.get_mut(at.slot as usize) else {
            return Verdict::Drop(DropReason::NoPeer);
        };
        let (id, shard) = (session.id, session.shard);
        let Some(stream) = session.stream_mut(at.stream) else {
            return Verdict::Drop(DropReason::NoPeer);
        };
        let side = stream.side_mut(at.side);
        if at.component == Component::Rtcp && side.rtcp_mux() {
            return stream.refuse(at, DropReason::Garbage);
        }
        if !side.admits_record(at.component, src, usable) {
            return stream.refuse(at, DropReason::Source);
        }
        let peer = if side.agent(at.component).is_some() { ICE_PEER } else { src };
        let is_endpoint = peer == ICE_PEER || side.latch.is_known(src);
        let from = side.sending_port(at.component);
        let (Some(secure), Some(identity), Some((by, local))) =
            (&mut side.secure, &self.identity, from)
        else {
            return stream.refuse(at, DropReason::Keys);
        };
        let (keys, port) = secure.handshake(at.component);
        port.renew(keys, data);
        let handshake = &mut port.handshake;
        let Some(association) = handshake.association(keys, identity, local) else {
            if let Handshake::Waiting { early } = handshake {
                *early = Some((src, data.into()));
            }
            return stream.refuse(at, DropReason::Keys);
        };
        let outcome = association.handle(now, peer, data);
        if !association.is_done() {
            self.handshakes.insert((id, at.stream, at.side));
        }
        let datagrams = std::iter::from_fn(|| association.poll()).map(|(to, data)| {
            let to = if to == ICE_PEER { src } else { to };
            Output::Send { by, to, data: data.into() }
        });
        self.outputs.extend(datagrams);
        let session = id;
        match outcome {
            Ok(None) => Verdict::Consumed,
            Ok(Some(keys)) => {
                let keys = SrtpKeys {
                    ours: keys.ours,
                    theirs: keys.theirs,
                    mki_len: 0,
                    has_plain_rtcp: false,
                };
                secure.agree(at.component, &keys);
                if at.component == Component::Rtp {
                    let index = usize::from(at.stream);
                    let keys = Box::new(keys);
                    let event = Event::Secured { session, stream: index, side: at.side, keys };
                    self.outputs.push_back(Output::Event { shard, event });
                    self.latch_authentic(now, at, src);
                }
                Verdict::Consumed
            }
            Err(error) => {
                let reason = match error {
                    Error::Fingerprint => "the certificate is not the signalled one",
                    Error::Profile => "no common SRTP profile",
                    Error::Library(error) => {
                        tracing::debug!(%error, "a DTLS record was refused");
                        return stream.refuse(at, DropReason::Garbage);
                    }
                };
                // It may be the certificate of another fork, which answers later.
                let is_wrong = is_endpoint && secure.forks.is_alone();
                if is_wrong && !std::mem::replace(&mut secure.reported, true) {
                    let stream = usize::from(at.stream);
                    let event = Event::Insecure { session, stream, side: at.side, reason };
                    self.outputs.push_back(Output::Event { shard, event });
                }
                stream.refuse(at, DropReason::Auth)
            }
        }
    }

    /// The endpoint at `src` has shown its certificate.
    fn latch_authentic(&mut self, now: Instant, at: At, src: SocketAddr) {
        let addresses = self.addresses.clone();
        let Some(stream) = self.stream(at) else { return };
        let side = stream.side_mut(at.side);
        if side.agent(at.component).is_some() {
            return;
        }
        let usable = |addr| addresses.usable(addr);
        if side.latch.packet(now, src, None, &NO_PROBATION, usable) == Judgement::Latched {
            self.latched(now, at, src);
        }
    }

    /// Registers a side that may need keys from a handshake. With `begins` the handshake starts
    /// now; otherwise once the endpoint's address is set, or with the next tick.
    pub(super) fn await_keys(
        &mut self,
        now: Instant,
        id: SessionId,
        index: u8,
        side: Side,
        begins: bool,
    ) {
        let Some(slot) = self.slot(id) else { return };
        for component in [Component::Rtp, Component::Rtcp] {
            let stream = self.session_mut(id).and_then(|s| s.stream_mut(index));
            let early = stream.and_then(|stream| stream.side_mut(side).take_early(component));
            if let Some((src, data)) = early {
                self.record(now, At { slot, stream: index, side, component }, src, &data);
            }
        }
        let stream = self.session_mut(id).and_then(|s| s.stream_mut(index));
        if stream.is_some_and(|stream| stream.side(side).has_timer()) {
            self.handshakes.insert((id, index, side));
            if begins {
                self.continue_handshake(now, id, index, side);
            }
        }
    }

    /// Begins the handshakes of a side in which we are the client, and repeats what was lost.
    pub(super) fn continue_handshake(
        &mut self,
        now: Instant,
        id: SessionId,
        index: u8,
        side: Side,
    ) {
        if self.is_dormant(id) {
            return;
        }
        let Some(slot) = self.slot(id) else { return };
        let session = self.sessions.get_mut(slot as usize);
        let Some(stream) = session.and_then(|s| s.stream_mut(index)) else { return };
        let side = stream.side_mut(side);
        for component in [Component::Rtp, Component::Rtcp] {
            if component == Component::Rtcp && side.rtcp_mux() {
                continue;
            }
            let (peer, from) = (side.handshake_peer(component), side.sending_port(component));
            let target = side.agent(component).and_then(|agent| agent.target());
            let (Some(secure), Some(identity), Some((by, local))) =
                (&mut side.secure, &self.identity, from)
            else {
                return;
            };
            let (keys, port) = secure.handshake(component);
            let is_client = matches!(keys, Keys::Dtls { role: Role::Client, .. });
            let association = match (&mut port.handshake, peer.filter(|_| is_client)) {
                (Handshake::Running(association), _) => Some(&mut **association),
                (handshake, Some(_)) => handshake.association(keys, identity, local),
                (Handshake::Off | Handshake::Waiting { .. }, None) => None,
            };
            let Some(association) = association else { continue };
            let begun = peer.map_or(Ok(()), |peer| association.connect(now, peer));
            let due = association.deadline().is_some_and(|at| at <= now);
            let repeated = if due { association.tick(now) } else { Ok(()) };
            if let Err(error) = begun.and(repeated) {
                tracing::debug!(%error, "a DTLS handshake has failed");
            }
            let datagrams = std::iter::from_fn(|| association.poll()).filter_map(|(to, data)| {
                let to = if to == ICE_PEER { target? } else { to };
                Some(Output::Send { by, to, data: data.into() })
            });
            self.outputs.extend(datagrams);
        }
    }

    /// Continues all handshakes.
    pub(super) fn continue_handshakes(&mut self, now: Instant) {
        let mut running = std::mem::take(&mut self.handshakes);
        running.retain(|&(id, index, side)| {
            if self.is_dormant(id) {
                return true;
            }
            self.send_checks(now, id, index, side);
            self.continue_handshake(now, id, index, side);
            let stream = self.session_mut(id).and_then(|s| s.stream_mut(index));
            stream.is_some_and(|stream| stream.side(side).has_timer())
        });
        self.handshakes = running;
    }
}
