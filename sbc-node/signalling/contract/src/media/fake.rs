//! A media anchor without sockets, for rehearsals, benchmarks and tests.
//!
//! `contract.rs` checks that it behaves like the relay.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use media_types::COPY_STREAMS;

use super::{
    Anchor, Digit, Fingerprint, Keys, Local, MediaError, MediaId, Processing, Protection,
    ProvedHosts, Remote, Side, SideSpec, SideStats, SourceCheckpoint, SrtpKeys, StreamKind,
    StreamStats, Taken, Tally,
};
use crate::sdp::{AddressClass, address_class};

/// The port that follows the highest one.
const LOWEST_PORT: u16 = 10_000;

/// A session, the index of a stream, and a side.
pub type StreamSide = (MediaId, usize, Side);

/// Gives out ports in turn, and keeps the core's settings for each.
pub struct FakeAnchor {
    /// The ports of each session, by stream and side.
    pub sessions: BTreeMap<MediaId, BTreeMap<(usize, Side), Port>>,
    /// Chooses the IP address of a port.
    pub address: Box<dyn Fn(SideSpec, Side) -> IpAddr + Send + Sync>,
    pub next_port: u16,
    pub has_free_ports: bool,
    /// Also decides whether the anchor has a fax gateway.
    pub can_transcode: bool,
    pub can_record: bool,
    /// The MSRP streams of each session that has some; `None` if the anchor relays none.
    pub msrp: Option<BTreeMap<MediaId, Vec<super::MsrpStream>>>,
    /// A line for each remote endpoint that was set.
    pub log: Vec<String>,
    /// The DTMF digits that were written into the audio.
    pub digits: Vec<(StreamSide, char)>,
    /// The last settings of each session that has been captured; `None` once that has been stopped.
    pub captures: BTreeMap<MediaId, Option<media_types::CaptureSettings>>,
    /// See [`FakeAnchor::stateless`].
    pub is_stateless: bool,
}

/// The settings for one side of a stream.
#[derive(Clone, Debug, Default)]
pub struct Port {
    pub kind: Option<StreamKind>,
    pub spec: Option<SideSpec>,
    pub local: Option<Local>,
    /// Ports of other interfaces or address families, open until the offer has its final answer.
    pub spares: Vec<(SideSpec, Local)>,
    /// Another node or call had the port before.
    pub is_rebound: bool,
    pub remote: Option<Remote>,
    pub protection: Protection,
    pub processing: Processing,
    /// The result of a DTLS handshake, which a test sets. A new association ends it.
    pub handshake: Option<SrtpKeys>,
    /// The RTP source that the endpoint hears.
    pub source: Option<SourceCheckpoint>,
    pub tally: Tally,
    /// The number of key frames that the endpoint was asked for.
    pub key_frame_requests: usize,
    pub proved_hosts: ProvedHosts,
}

impl Port {
    fn has(&self, address: SocketAddr) -> bool {
        self.local.is_some_and(|local| local.rtp == address)
    }

    fn stats(&self) -> SideStats {
        let Tally { packets, bytes, dropped, lost, quality, fax } = self.tally;
        let source = self.source;
        SideStats { packets, bytes, dropped, lost, quality, fax, source, ..SideStats::default() }
    }
}

/// A private or a public address, of the ranges that tests use.
fn example_address(is_private: bool, is_ipv6: bool) -> IpAddr {
    match (is_private, is_ipv6) {
        (true, false) => [10, 0, 0, 9].into(),
        (false, false) => [203, 0, 113, 9].into(),
        (true, true) => Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 9).into(),
        (false, true) => Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 9).into(),
    }
}

/// Interface 0 has private addresses, and all others have public ones.
impl Default for FakeAnchor {
    fn default() -> FakeAnchor {
        FakeAnchor {
            sessions: BTreeMap::new(),
            address: Box::new(|spec, _| example_address(spec.interface.0 == 0, spec.ipv6)),
            next_port: 30_000,
            has_free_ports: true,
            can_transcode: true,
            can_record: true,
            msrp: None,
            log: Vec::new(),
            digits: Vec::new(),
            captures: BTreeMap::new(),
            is_stateless: false,
        }
    }
}

impl FakeAnchor {
    /// An anchor that keeps no session, so that it adds nothing to the time and memory of a call. It
    /// accepts every remote address, has no media services, and gives a new port each time.
    /// `addresses` lists IP addresses; without an entry, side A has a private one and B a public one.
    pub fn stateless(addresses: Vec<(SideSpec, IpAddr)>) -> FakeAnchor {
        let address = move |spec, side| match addresses.iter().find(|(known, _)| *known == spec) {
            Some((_, ip)) => *ip,
            None => example_address(side == Side::A, false),
        };
        FakeAnchor {
            address: Box::new(address),
            next_port: LOWEST_PORT + 2,
            can_transcode: false,
            can_record: false,
            is_stateless: true,
            ..FakeAnchor::default()
        }
    }

    pub fn port(&self, (id, index, side): StreamSide) -> Option<&Port> {
        self.sessions.get(&id)?.get(&(index, side))
    }

    pub fn port_mut(&mut self, (id, index, side): StreamSide) -> Option<&mut Port> {
        self.sessions.get_mut(&id)?.get_mut(&(index, side))
    }

    /// The port that has this RTP address.
    pub fn find(&self, address: SocketAddr) -> Option<(StreamSide, &Port)> {
        self.sessions.iter().find_map(|(id, ports)| {
            let ((index, side), port) = ports.iter().find(|(_, port)| port.has(address))?;
            Some(((*id, *index, *side), port))
        })
    }

    /// The settings for a side, which need not be bound yet.
    fn entry(&mut self, (id, index, side): StreamSide) -> Result<&mut Port, MediaError> {
        let ports = self.sessions.get_mut(&id).ok_or(MediaError::Unknown)?;
        Ok(ports.entry((index, side)).or_default())
    }

    fn local(&self, spec: SideSpec, side: Side, port: u16) -> Local {
        let ip = (self.address)(spec, side);
        Local { rtp: SocketAddr::new(ip, port), rtcp: SocketAddr::new(ip, port + 1) }
    }

    fn next_local(&mut self, spec: SideSpec, side: Side) -> Local {
        let local = self.local(spec, side, self.next_port);
        self.next_port = self.next_port.checked_add(2).unwrap_or(LOWEST_PORT);
        local
    }

    /// Both sides of a stream have the same kind.
    fn set_kind(&mut self, id: MediaId, index: usize, kind: StreamKind) {
        for side in Side::BOTH {
            if let Some(port) = self.port_mut((id, index, side)) {
                port.kind = Some(kind);
            }
        }
    }
}

impl Anchor for FakeAnchor {
    fn capture(&mut self, id: MediaId, capture: Option<media_types::Capture>) {
        self.captures.insert(id, capture.map(|capture| (*capture.settings).clone()));
    }

    fn msrp_terms(&self) -> Option<super::MsrpTerms> {
        let fingerprint = super::Fingerprint::of(b"the certificate for MSRP");
        self.msrp.as_ref().map(|_| super::MsrpTerms {
            fingerprint,
            max_bytes: 65_536,
            has_room: true,
        })
    }

    fn relay_msrp(&mut self, id: MediaId, streams: &[super::MsrpStream]) {
        let sessions = self.msrp.get_or_insert_default();
        sessions.insert(id, streams.to_vec());
        sessions.retain(|_, streams| !streams.is_empty());
    }

    fn open(&mut self, id: MediaId, _timeout: Option<Duration>) -> Result<(), MediaError> {
        if !self.is_stateless {
            assert!(self.sessions.insert(id, BTreeMap::new()).is_none(), "opened twice");
        }
        Ok(())
    }

    fn bind(
        &mut self,
        id: MediaId,
        index: usize,
        kind: StreamKind,
        side: Side,
        spec: SideSpec,
    ) -> Result<Local, MediaError> {
        if !self.has_free_ports {
            return Err(MediaError::NoPorts);
        }
        if self.is_stateless {
            return Ok(self.next_local(spec, side));
        }
        let port = self.entry((id, index, side))?;
        port.spares.extend(port.spec.zip(port.local));
        let local = match port.spares.iter().position(|(known, _)| *known == spec) {
            Some(at) => port.spares.remove(at).1,
            None => self.next_local(spec, side),
        };
        let port = self.entry((id, index, side))?;
        port.spec = Some(spec);
        port.local = Some(local);
        self.set_kind(id, index, kind);
        Ok(local)
    }

    fn settle(&mut self, id: MediaId) {
        let ports = self.sessions.get_mut(&id).into_iter().flat_map(BTreeMap::values_mut);
        ports.for_each(|port| port.spares.clear());
    }

    fn rebind(
        &mut self,
        id: MediaId,
        index: usize,
        kind: StreamKind,
        side: Side,
        taken: &Taken,
    ) -> Result<(), MediaError> {
        if self.is_stateless {
            return Ok(());
        }
        let local = self.local(taken.spec, side, taken.local.rtp.port());
        if self.find(local.rtp).is_some_and(|(stream_side, _)| stream_side != (id, index, side)) {
            return Err(MediaError::NoPorts);
        }
        let port = self.entry((id, index, side))?;
        port.spec = Some(taken.spec);
        port.local = Some(local);
        port.is_rebound = true;
        self.set_kind(id, index, kind);
        Ok(())
    }

    fn continue_source(
        &mut self,
        id: MediaId,
        index: usize,
        side: Side,
        checkpoint: SourceCheckpoint,
    ) -> Result<(), MediaError> {
        if !self.is_stateless {
            self.port_mut((id, index, side)).ok_or(MediaError::Unknown)?.source = Some(checkpoint);
        }
        Ok(())
    }

    fn check(&mut self, id: MediaId, remote: &Remote) -> Result<(), MediaError> {
        let Some(address) = remote.rtp else { return Ok(()) };
        if self.is_stateless {
            return Ok(());
        }
        let mut ports = self.sessions.get(&id).into_iter().flat_map(BTreeMap::values);
        let is_loop = ports.any(|port| port.has(address));
        if is_loop || address.port() == 0 || address_class(address.ip()) != AddressClass::Unicast {
            return Err(MediaError::Forbidden(address));
        }
        Ok(())
    }

    fn remote(
        &mut self,
        id: MediaId,
        index: usize,
        side: Side,
        remote: &Remote,
        relearn: bool,
    ) -> Result<(), MediaError> {
        if self.is_stateless {
            return Ok(());
        }
        self.check(id, remote)?;
        self.entry((id, index, side))?.remote = Some(*remote);
        let Remote { rtp, sends, receives, .. } = remote;
        let rtp = rtp.map_or("-".to_owned(), |address| address.to_string());
        let learn = if relearn { " learn" } else { "" };
        self.log.push(format!("{side:?}{index} {rtp} sends={sends} receives={receives}{learn}"));
        Ok(())
    }

    fn protect(
        &mut self,
        id: MediaId,
        index: usize,
        side: Side,
        protection: &Protection,
    ) -> Result<(), MediaError> {
        if self.is_stateless {
            return Ok(());
        }
        let port = self.port_mut((id, index, side)).ok_or(MediaError::Unknown)?;
        let association = |keys: &Keys| match keys {
            Keys::Dtls { role, theirs, .. } => Some((*role, theirs.clone())),
            Keys::None | Keys::Sdes(_) => None,
        };
        if association(&port.protection.keys) != association(&protection.keys) {
            port.handshake = None;
        }
        port.protection = protection.clone();
        Ok(())
    }

    fn process(
        &mut self,
        id: MediaId,
        index: usize,
        side: Side,
        processing: &Processing,
    ) -> Result<(), MediaError> {
        self.entry((id, index, side))?.processing = processing.clone();
        Ok(())
    }

    fn send_digit(
        &mut self,
        id: MediaId,
        index: usize,
        side: Side,
        digit: Digit,
    ) -> Result<(), MediaError> {
        self.port((id, index, side)).ok_or(MediaError::Unknown)?;
        self.digits.push(((id, index, side), digit.key()));
        Ok(())
    }

    fn prove_hosts(&mut self, id: MediaId, side: Side, hosts: ProvedHosts) {
        let ports = self.sessions.get_mut(&id).into_iter().flatten();
        ports.filter(|((_, of), _)| *of == side).for_each(|(_, port)| port.proved_hosts = hosts);
    }

    fn swap_transport(
        &mut self,
        id: MediaId,
        [one, other]: [usize; 2],
        side: Side,
    ) -> Result<(), MediaError> {
        if self.is_stateless {
            return Ok(());
        }
        let ports = [one, other].map(|index| self.port((id, index, side)).cloned());
        let [Some(first), Some(second)] = ports else { return Err(MediaError::Unknown) };
        for (index, Port { spec, local, protection, handshake, .. }) in
            [(one, second), (other, first)]
        {
            let port = self.entry((id, index, side))?;
            (port.spec, port.local, port.protection, port.handshake) =
                (spec, local, protection, handshake);
        }
        Ok(())
    }

    fn request_key_frame(
        &mut self,
        id: MediaId,
        index: usize,
        side: Side,
    ) -> Result<(), MediaError> {
        self.port_mut((id, index, side)).ok_or(MediaError::Unknown)?.key_frame_requests += 1;
        Ok(())
    }

    fn can_transcode(&self) -> bool {
        self.can_transcode
    }

    fn can_fax(&self) -> bool {
        self.can_transcode
    }

    fn can_record(&self) -> bool {
        self.can_record
    }

    fn fingerprint(&self) -> Option<Fingerprint> {
        Some(Fingerprint::of(b"the certificate of the SBC"))
    }

    fn drop_stream(&mut self, id: MediaId, index: usize) {
        if let Some(ports) = self.sessions.get_mut(&id) {
            ports.retain(|(stream, _), _| *stream != index);
        }
    }

    fn continue_tally(&mut self, id: MediaId, index: usize, side: Side, tally: Tally) {
        if let Some(port) = self.port_mut((id, index, side)) {
            port.tally = tally;
        }
    }

    fn stats(&mut self, id: MediaId) -> Vec<StreamStats> {
        let Some(ports) = self.sessions.get(&id) else { return Vec::new() };
        let streams = ports.keys().map(|(index, _)| *index);
        let last = streams.filter(|index| !COPY_STREAMS.contains(index)).max();
        let side = |index, side| ports.get(&(index, side)).map(Port::stats).unwrap_or_default();
        let stream =
            |index| StreamStats { a: side(index, Side::A), b: side(index, Side::B), kernel: false };
        (0..last.map_or(0, |last| last + 1)).map(stream).collect()
    }

    fn close(&mut self, id: MediaId) -> Vec<StreamStats> {
        let stats = self.stats(id);
        self.sessions.remove(&id);
        stats
    }
}

/// Shortcuts for a test that has only one call.
impl FakeAnchor {
    pub fn side(&self, index: usize, side: Side) -> Port {
        let session = self.sessions.values().next().expect("one session");
        session.get(&(index, side)).cloned().unwrap_or_default()
    }

    pub fn side_mut(&mut self, index: usize, side: Side) -> &mut Port {
        let session = self.sessions.values_mut().next().expect("one session");
        session.get_mut(&(index, side)).expect("a port")
    }

    /// The DTMF digits that were written into the audio for each side.
    pub fn keys(&self) -> Vec<(Side, char)> {
        self.digits.iter().map(|((_, _, side), key)| (*side, *key)).collect()
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_fake_anchor_keeps_the_contract_of_the_relay() {
        crate::media::contract::keep(&mut super::FakeAnchor::default());
    }
}
