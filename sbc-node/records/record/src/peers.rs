//! The peers that the SBC plays itself: bots, SMSCs, XMPP servers, queues and park slots.
//!
//! Calls reach them at loopback addresses that no socket has, and queues by a trunk that no configuration
//! has. CDRs and ladders store these placeholders. Views get the names of this module instead.

use std::borrow::Cow;
use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use sha2::{Digest as _, Sha256};

/// The trunk of queues and slots in a CDR.
pub const WAITING_ROOM_TRUNK: &str = "(queues)";
/// Stands for the address of a queue or a slot.
pub const QUEUE_ADDRESS: &str = "queue";
/// Stands for any other address inside the process.
pub const INTERNAL_HOST: &str = "internal";

const OWN_IP: Ipv4Addr = Ipv4Addr::new(127, 83, 66, 67);
const WAITING_ROOM_IP: Ipv4Addr = Ipv4Addr::new(127, 83, 66, 68);
const SIP_PORT: u16 = 5060;

/// Whether an address may be that of the SIP or the media of an internal peer, or ours towards one.
pub fn is_internal(ip: IpAddr) -> bool {
    let IpAddr::V4(ip) = ip else { return false };
    matches!(ip.octets(), [127, 128..=254, _, _]) || ip == OWN_IP || ip == WAITING_ROOM_IP
}

/// A loopback address for a name, outside 127.0.0.0/9, in which other programs listen.
pub fn address_of(name: &str) -> [u8; 4] {
    let hash = Sha256::digest(name);
    [127, 128 + hash[0] % 127, hash[1], hash[2]]
}

/// The SIP address of a trunk's gateway. Every node derives the same one.
pub fn peer_of(trunk: &str) -> SocketAddr {
    (address_of(trunk), SIP_PORT).into()
}

/// Whether the peer of a leg is inside the process. A real peer may have a loopback address too.
pub fn is_internal_peer(trunk: &str, peer: SocketAddr) -> bool {
    trunk == WAITING_ROOM_TRUNK || (is_internal(peer.ip()) && peer == peer_of(trunk))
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
    Smsc,
    Xmpp,
    Queue,
    Slot,
    /// The caller of a third party. Its name is the id of the watched call.
    Mixer,
}

impl PeerKind {
    /// The word in the admin API and in sentences.
    pub fn as_str(self) -> &'static str {
        match self {
            PeerKind::Bot => "bot",
            PeerKind::Smsc => "message centre",
            PeerKind::Xmpp => "XMPP server",
            PeerKind::Queue => "queue",
            PeerKind::Slot => "slot",
            PeerKind::Mixer => "mixer",
        }
    }

    pub fn named(word: &str) -> Option<PeerKind> {
        let all = [
            PeerKind::Bot,
            PeerKind::Smsc,
            PeerKind::Xmpp,
            PeerKind::Queue,
            PeerKind::Slot,
            PeerKind::Mixer,
        ];
        all.into_iter().find(|kind| kind.as_str() == word)
    }

    /// Whether the peer has a trunk of the configuration.
    pub fn is_gateway(self) -> bool {
        matches!(self, PeerKind::Bot | PeerKind::Smsc | PeerKind::Xmpp)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InternalPeer {
    pub kind: PeerKind,
    /// The trunk of a bot or an SMSC; the address of a queue or a slot.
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
    pub fn add(&mut self, peer: InternalPeer) {
        if peer.kind.is_gateway() {
            self.trunks.insert(peer_of(&peer.name), peer.name.clone());
        }
        let all = if peer.kind.is_gateway() { &mut self.gateways } else { &mut self.rooms };
        all.insert(peer.name.clone(), peer);
    }

    /// The bot or the SMSC of a trunk.
    pub fn gateway(&self, trunk: &str) -> Option<&InternalPeer> {
        self.gateways.get(trunk)
    }

    /// The queue or the slot with this address. One that is no longer configured counts as a queue.
    pub fn room(&self, name: &str) -> InternalPeer {
        self.rooms.get(name).cloned().unwrap_or_else(|| InternalPeer::new(PeerKind::Queue, name))
    }

    /// The text that stands for the address of one of these peers; `None` for any other address.
    pub fn internal(&self, peer: SocketAddr) -> Option<&str> {
        if peer == SocketAddr::from((WAITING_ROOM_IP, SIP_PORT)) {
            return Some(QUEUE_ADDRESS);
        }
        self.gateway(self.trunks.get(&peer)?).map(InternalPeer::address)
    }

    /// The address of a leg's peer, as operators see it. The trunk may have been removed.
    pub fn address(&self, trunk: &str, peer: SocketAddr) -> String {
        match self.internal(peer) {
            Some(name) => name.to_owned(),
            None if is_internal_peer(trunk, peer) => INTERNAL_HOST.to_owned(),
            None => peer.to_string(),
        }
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
        assert!(is_internal(INTERNAL.ip()));
        assert_eq!(PeerNames::default().internal(WAITING_ROOM), Some(QUEUE_ADDRESS));
    }

    #[test]
    fn a_real_peer_on_loopback_keeps_its_address() {
        let names = PeerNames::default();
        assert_eq!(names.address("bot", peer_of("bot")), INTERNAL_HOST);
        assert_eq!(names.address("pbx", peer_of("bot")), peer_of("bot").to_string());
    }

    #[test]
    fn only_internal_addresses_leave_a_text() {
        let kept = "127.0.0.1 10.127.200.1 1127.200.0.1 127.200.0.1.5 127.127.127.127 127.";
        assert_eq!(without_addresses(kept), kept);
        let text = "<sip:7@127.130.31.42:5060> ü 127.83.66.67.";
        assert_eq!(without_addresses(text), "<sip:7@internal:5060> ü internal.");
    }
}
