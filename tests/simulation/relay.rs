//! The stand-in for a node's media relay: it says where the cores' orders send a packet.

use std::net::{IpAddr, SocketAddr};

use sbc_contract::media::fake::{FakeAnchor, Port};

use crate::network::{INTERNAL, fixed, floating};
use crate::plan::Bug;

/// The ports of one shard in one start of a node. Each has its own, so no port is ever used twice.
const PORTS: u16 = 500;
const SHARDS_MAX: u16 = 2;

pub(crate) struct Relay {
    /// Counts the starts of all nodes in the run.
    pub(crate) start: u16,
    /// The node, if its addresses do not float.
    pub(crate) fixed: Option<usize>,
    /// Whether it plays sounds, which takes a transcoder.
    pub(crate) plays: bool,
    pub(crate) bug: Option<Bug>,
}

impl Relay {
    pub(crate) fn anchor(&self, shard: usize) -> FakeAnchor {
        let shard = u16::try_from(shard).expect("a few shards");
        let node = self.fixed;
        FakeAnchor {
            address: Box::new(move |spec, _| match node {
                _ if spec.interface == INTERNAL => IpAddr::from([127, 128, 0, 2]),
                Some(node) => fixed(spec.interface, node),
                None => floating(spec.interface, spec.group.max(1)),
            }),
            next_port: ((self.start + 10) * SHARDS_MAX + shard) * PORTS + 2,
            can_transcode: self.plays,
            can_record: false,
            ..FakeAnchor::default()
        }
    }

    /// The source and destination with which a packet from `from` to `to` leaves, or the reason why
    /// it is dropped.
    pub(crate) fn forward<'a>(
        &self,
        mut anchors: impl Iterator<Item = &'a FakeAnchor>,
        from: SocketAddr,
        to: SocketAddr,
    ) -> Result<(SocketAddr, SocketAddr), &'static str> {
        let found = anchors.find_map(|anchor| Some((anchor, anchor.find(to)?)));
        let (anchor, ((id, index, side), inlet)) = found.ok_or("the relay has no such port")?;
        if inlet.is_rebound && self.bug == Some(Bug::BlockedPorts) {
            return Err("the port is blocked");
        }
        let sender = inlet.remote.filter(|remote| remote.rtp == Some(from));
        if !sender.ok_or("the port expects another peer")?.sends {
            return Err("the relay takes the sender to be on hold");
        }
        let Some(Port { local: Some(local), remote: Some(receiver), .. }) =
            anchor.port((id, index, side.other()))
        else {
            return Err("the stream has only one side");
        };
        if !receiver.receives {
            return Err("the relay takes the receiver to be on hold");
        }
        Ok((local.rtp, receiver.rtp.ok_or("the receiver has no address")?))
    }
}
