//! The stand-in for a node's media relay: it says where the cores' orders send a packet.

use std::net::SocketAddr;

use sbc_core::media::MediaId;
use sbc_core::media::fake::{FakeAnchor, Port};

use crate::network::floating;
use crate::plan::Bug;

/// The ports of one start of a node. Each start has its own, so no port is ever used twice.
const PORTS: u16 = 1_000;

pub(crate) struct Relay {
    pub(crate) anchor: FakeAnchor,
    bug: Option<Bug>,
}

impl Relay {
    /// `start` counts the starts of all nodes in the run.
    pub(crate) fn new(start: u16, bug: Option<Bug>) -> Relay {
        let anchor = FakeAnchor {
            address: Box::new(|spec, _| floating(spec.interface, spec.group.max(1))),
            next_port: (start + 10) * PORTS + 2,
            can_transcode: false,
            can_record: false,
            ..FakeAnchor::default()
        };
        Relay { anchor, bug }
    }

    /// The sessions that have continued the ports of another node or call.
    pub(crate) fn continued(&self) -> Vec<MediaId> {
        let sessions = self.anchor.sessions.iter();
        let continued = sessions.filter(|(_, ports)| ports.values().any(|port| port.is_rebound));
        continued.map(|(id, _)| *id).collect()
    }

    /// The source and destination with which a packet from `from` to `to` leaves, or the reason why
    /// it is dropped.
    pub(crate) fn forward(
        &self,
        from: SocketAddr,
        to: SocketAddr,
    ) -> Result<(SocketAddr, SocketAddr), &'static str> {
        let ((id, index, side), inlet) =
            self.anchor.find(to).ok_or("the relay has no such port")?;
        if inlet.is_rebound && self.bug == Some(Bug::BlockedPorts) {
            return Err("the port is blocked");
        }
        let sender = inlet.remote.filter(|remote| remote.rtp == Some(from));
        if !sender.ok_or("the port expects another peer")?.sends {
            return Err("the relay takes the sender to be on hold");
        }
        let Some(Port { local: Some(local), remote: Some(receiver), .. }) =
            self.anchor.port((id, index, side.other()))
        else {
            return Err("the stream has only one side");
        };
        if !receiver.receives {
            return Err("the relay takes the receiver to be on hold");
        }
        Ok((local.rtp, receiver.rtp.ok_or("the receiver has no address")?))
    }
}
