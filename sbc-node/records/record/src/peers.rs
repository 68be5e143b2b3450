//! The peers that the SBC plays itself: bots, message centres, queues and park slots.
//!
//! Calls reach them at loopback addresses that no socket has, and queues by a trunk that no configuration
//! has. CDRs and ladders store these placeholders. Views get the names of this module instead.

use std::borrow::Cow;
use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The trunk of queues and slots in a CDR.
pub const WAITING_ROOM_TRUNK: &str = "(queues)";
/// Stands for the address of a queue or a slot.
pub const QUEUE_ADDRESS: &str = "queue";
/// Stands for any other address inside the process.
pub const INTERNAL_HOST: &str = "internal";

const OWN_IP: Ipv4Addr = Ipv4Addr::new(127, 83, 66, 67);
const WAITING_ROOM_IP: Ipv4Addr = Ipv4Addr::new(127, 83, 66, 68);
const SIP_PORT: u16 = 5060;

/// Whether an address is that of the SIP or the media of an internal peer, or ours towards one.
pub fn is_internal(ip: IpAddr) -> bool {
    let IpAddr::V4(ip) = ip else { return false };
    matches!(ip.octets(), [127, 128..=255, _, _]) || ip == OWN_IP || ip == WAITING_ROOM_IP
}

/// Whether the peer of a leg is inside the process.
pub fn is_internal_peer(peer: SocketAddr) -> bool {
    is_internal(peer.ip()) && peer.port() == SIP_PORT
}

/// A URI, a sentence or a message with [`INTERNAL_HOST`] in place of each internal address.
pub fn without_addresses(text: &str) -> Cow<'_, str> {
    let is_of_address = |c: char| c.is_ascii_digit() || c == '.';
    let mut shown = String::new();
    let mut copied = 0;
    for (start, _) in text.match_indices("127.") {
        let (before, rest) = text.split_at(start);
        let address = rest.split(|c| !is_of_address(c)).next().unwrap_or_default();
        let address = address.trim_end_matches('.');
        if !before.ends_with(is_of_address) && address.parse().is_ok_and(is_internal) {
            shown.push_str(&text[copied..start]);
            shown.push_str(INTERNAL_HOST);
            copied = start + address.len();
        }
    }
    if copied == 0 {
        return Cow::Borrowed(text);
    }
    Cow::Owned(shown + &text[copied..])
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerKind {
    Bot,
    Centre,
    Queue,
    Slot,
}

impl PeerKind {
    /// The word in the admin API and in sentences.
    pub fn as_str(self) -> &'static str {
        match self {
            PeerKind::Bot => "bot",
            PeerKind::Centre => "message centre",
            PeerKind::Queue => "queue",
            PeerKind::Slot => "slot",
        }
    }

    pub fn named(word: &str) -> Option<PeerKind> {
        let all = [PeerKind::Bot, PeerKind::Centre, PeerKind::Queue, PeerKind::Slot];
        all.into_iter().find(|kind| kind.as_str() == word)
    }

    /// Whether the peer has a trunk of the configuration.
    pub fn is_gateway(self) -> bool {
        matches!(self, PeerKind::Bot | PeerKind::Centre)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InternalPeer {
    pub kind: PeerKind,
    /// The trunk of a bot or a centre; the address of a queue or a slot.
    pub name: String,
    /// The URL or the server, without secrets; empty if it is not known.
    pub server: String,
    /// The cause in its alarm at the time of a call; empty if there was none.
    pub problem: String,
}

impl InternalPeer {
    pub fn new(kind: PeerKind, name: &str) -> InternalPeer {
        InternalPeer { kind, name: name.to_owned(), server: String::new(), problem: String::new() }
    }

    /// `bot survey`, `queue 600@example.com`. It is also the subject of the peer's alarm.
    pub fn title(&self) -> String {
        format!("{} {}", self.kind.as_str(), self.name)
    }

    /// The text that stands where a SIP peer has its address.
    pub fn address(&self) -> &str {
        match &*self.server {
            _ if !self.kind.is_gateway() => QUEUE_ADDRESS,
            "" => INTERNAL_HOST,
            server => server,
        }
    }
}

/// The internal peers of a configuration, or those of one call.
#[derive(Clone, Debug, Default)]
pub struct PeerNames {
    /// By trunk.
    gateways: HashMap<String, InternalPeer>,
    trunks: HashMap<SocketAddr, String>,
    /// Queues and slots, by their addresses.
    rooms: HashMap<String, InternalPeer>,
}

impl PeerNames {
    /// `address` is the placeholder of a gateway, if the caller knows it.
    pub fn add(&mut self, peer: InternalPeer, address: Option<SocketAddr>) {
        self.trunks.extend(address.map(|address| (address, peer.name.clone())));
        let all = if peer.kind.is_gateway() { &mut self.gateways } else { &mut self.rooms };
        all.insert(peer.name.clone(), peer);
    }

    /// The bot or the centre of a trunk.
    pub fn gateway(&self, trunk: &str) -> Option<&InternalPeer> {
        self.gateways.get(trunk)
    }

    /// The queue or the slot with this address. One that is no longer configured counts as a queue.
    pub fn room(&self, name: &str) -> InternalPeer {
        self.rooms.get(name).cloned().unwrap_or_else(|| InternalPeer::new(PeerKind::Queue, name))
    }

    /// The address of any peer, as operators see it.
    pub fn address(&self, peer: SocketAddr) -> String {
        if !is_internal_peer(peer) {
            return peer.to_string();
        }
        if peer.ip() == WAITING_ROOM_IP {
            return QUEUE_ADDRESS.to_owned();
        }
        let gateway = self.trunks.get(&peer).and_then(|trunk| self.gateway(trunk));
        gateway.map_or(INTERNAL_HOST, InternalPeer::address).to_owned()
    }
}

#[cfg(test)]
mod tests {
    use sbc_routing::net::{INTERNAL, WAITING_ROOM};
    use sbc_routing::routing::TrunkConfig;

    use super::*;

    #[test]
    fn the_placeholders_are_those_of_the_core() {
        assert_eq!(WAITING_ROOM_TRUNK, TrunkConfig::WAITING_ROOM);
        let names = PeerNames::default();
        let shown = [INTERNAL, WAITING_ROOM].map(|peer| names.address(peer));
        assert_eq!(shown, [INTERNAL_HOST, QUEUE_ADDRESS]);
    }

    #[test]
    fn only_internal_addresses_leave_a_text() {
        let kept = "127.0.0.1 10.127.200.1 1127.200.0.1 127.200.0.1.5 127.127.127.127 127.";
        assert_eq!(without_addresses(kept), kept);
        let text = "<sip:7@127.130.31.42:5060> ü 127.83.66.67.";
        assert_eq!(without_addresses(text), "<sip:7@internal:5060> ü internal.");
    }
}
