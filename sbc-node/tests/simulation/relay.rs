//! The stand-in for a node's media relay: it keeps the cores' orders, and says where a packet goes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use sbc_core::media::{
    Anchor, Fingerprint, Local, MediaError, MediaId, Processing, Protection, Remote, Side,
    SideSpec, StreamKind, StreamStats, Taken,
};

use crate::network::floating;
use crate::plan::Bug;

/// The ports of one start of a node. Each start has its own, so no port is ever used twice.
const PORTS: u16 = 1_000;

#[derive(Default)]
struct Port {
    local: Option<Local>,
    remote: Option<Remote>,
    /// See [`Bug::BlockedPorts`].
    is_blocked: bool,
}

/// Calls have one stream.
pub(crate) struct Relay {
    sessions: BTreeSet<MediaId>,
    ports: BTreeMap<(MediaId, Side), Port>,
    /// The sessions that have continued the ports of another node or call.
    pub(crate) continued: BTreeSet<MediaId>,
    next_port: u16,
    bug: Option<Bug>,
}

impl Relay {
    /// `start` counts the starts of all nodes in the run.
    pub(crate) fn new(start: u16, bug: Option<Bug>) -> Relay {
        let next_port = (start + 10) * PORTS;
        Relay {
            sessions: BTreeSet::new(),
            ports: BTreeMap::new(),
            continued: BTreeSet::new(),
            next_port,
            bug,
        }
    }

    pub(crate) fn sessions(&self) -> usize {
        self.sessions.len()
    }

    /// The source and destination with which a packet from `from` to `to` leaves, or the reason why
    /// it is dropped.
    pub(crate) fn forward(
        &self,
        from: SocketAddr,
        to: SocketAddr,
    ) -> Result<(SocketAddr, SocketAddr), &'static str> {
        let ((id, side), inlet) = self.find(to).ok_or("the relay has no such port")?;
        if inlet.is_blocked {
            return Err("the port is blocked");
        }
        let sender = inlet.remote.filter(|remote| remote.rtp == Some(from));
        if !sender.ok_or("the port expects another peer")?.sends {
            return Err("the relay takes the sender to be on hold");
        }
        let other = if *side == Side::A { Side::B } else { Side::A };
        let Some(Port { local: Some(local), remote: Some(receiver), .. }) =
            self.ports.get(&(*id, other))
        else {
            return Err("the stream has only one side");
        };
        if !receiver.receives {
            return Err("the relay takes the receiver to be on hold");
        }
        Ok((local.rtp, receiver.rtp.ok_or("the receiver has no address")?))
    }

    fn find(&self, address: SocketAddr) -> Option<(&(MediaId, Side), &Port)> {
        self.ports.iter().find(|(_, port)| port.local.is_some_and(|local| local.rtp == address))
    }

    fn port(&mut self, id: MediaId, side: Side) -> Result<&mut Port, MediaError> {
        if !self.sessions.contains(&id) {
            return Err(MediaError::Unknown);
        }
        Ok(self.ports.entry((id, side)).or_default())
    }
}

impl Anchor for Relay {
    fn open(&mut self, id: MediaId, _: Option<Duration>) -> Result<(), MediaError> {
        if self.sessions.insert(id) { Ok(()) } else { Err(MediaError::Unknown) }
    }

    fn bind(
        &mut self,
        id: MediaId,
        _: usize,
        _: StreamKind,
        side: Side,
        spec: SideSpec,
    ) -> Result<Local, MediaError> {
        let ip = floating(spec.interface, spec.group.max(1));
        if let Some(local) = self.port(id, side)?.local.filter(|local| local.rtp.ip() == ip) {
            return Ok(local);
        }
        self.next_port += 2;
        let [rtp, rtcp] = [0, 1].map(|offset| SocketAddr::new(ip, self.next_port + offset));
        Ok(*self.port(id, side)?.local.insert(Local { rtp, rtcp }))
    }

    fn rebind(
        &mut self,
        id: MediaId,
        _: usize,
        _: StreamKind,
        side: Side,
        taken: &Taken,
    ) -> Result<(), MediaError> {
        if self.find(taken.local.rtp).is_some_and(|(place, _)| *place != (id, side)) {
            return Err(MediaError::NoPorts);
        }
        let is_blocked = self.bug == Some(Bug::BlockedPorts);
        let port = self.port(id, side)?;
        port.local = Some(taken.local);
        port.is_blocked = is_blocked;
        self.continued.insert(id);
        Ok(())
    }

    fn remote(
        &mut self,
        id: MediaId,
        _: usize,
        side: Side,
        remote: &Remote,
        _: bool,
    ) -> Result<(), MediaError> {
        self.port(id, side)?.remote = Some(*remote);
        Ok(())
    }

    fn protect(
        &mut self,
        id: MediaId,
        _: usize,
        side: Side,
        _: &Protection,
    ) -> Result<(), MediaError> {
        self.port(id, side).map(drop)
    }

    fn process(
        &mut self,
        id: MediaId,
        _: usize,
        side: Side,
        _: &Processing,
    ) -> Result<(), MediaError> {
        self.port(id, side).map(drop)
    }

    fn fingerprint(&self) -> Option<Fingerprint> {
        None
    }

    fn drop_stream(&mut self, id: MediaId, _: usize) {
        self.ports.retain(|(session, _), _| *session != id);
    }

    fn stats(&mut self, id: MediaId) -> Vec<StreamStats> {
        let has_stream = self.ports.keys().any(|(session, _)| *session == id);
        vec![StreamStats::default(); usize::from(has_stream)]
    }

    fn close(&mut self, id: MediaId) -> Vec<StreamStats> {
        let stats = self.stats(id);
        self.drop_stream(id, 0);
        self.sessions.remove(&id);
        self.continued.remove(&id);
        stats
    }
}
