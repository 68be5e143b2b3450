//! The internal interface, which leads to the peers inside the process: the gateways to bots, SMS and XMPP, and
//! the waiting room of queues.

use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;
use std::sync::Arc;

use media_anchor::config::{Dscp, InternalMedia, MediaAddr, MediaInterface};
use sbc_contract::net::{Host, INTERNAL, Interface, InterfaceId, Listener, Transport};
use sbc_contract::routing::TrunkConfig;
pub(super) use sbc_record::peers::peer_of;
use sbc_record::peers::{InternalPeer, PeerKind, PeerNames, address_of};

use super::{Config, raw};

/// Its name and its realm. No interface of the file can have them.
pub(super) const INTERFACE: &str = "(internal)";

fn has_waiting_room(file: &raw::File) -> bool {
    !file.queue.is_empty() || !file.park.is_empty() || file.supervision.is_some()
}

pub(super) fn is_needed(file: &raw::File) -> bool {
    has_waiting_room(file) || file.trunk.iter().any(|trunk| trunk.get_ref().is_inside())
}

/// The trunk of the waiting room, if callers may wait or third parties be called.
pub(super) fn waiting_room<'a>(
    file: &raw::File,
    mut interfaces: impl Iterator<Item = &'a Interface>,
) -> Option<TrunkConfig> {
    let internal =
        interfaces.find(|it| *it.name == *INTERFACE).filter(|_| has_waiting_room(file))?;
    Some(TrunkConfig { realm: internal.realm.clone(), ..TrunkConfig::waiting_room(internal.id) })
}

/// The problem of a gateway whose name gives it the address of an earlier one. It cannot take another
/// address: calls and messages that are stored find it by this one.
pub(super) fn name_clash(file: &raw::File, index: usize) -> Option<(Range<usize>, String)> {
    let trunk = Some(file.trunk.get(index)?.get_ref()).filter(|trunk| trunk.is_inside())?;
    let name = trunk.name.get_ref();
    let peer = peer_of(name);
    let earlier = file.trunk.iter().take(index).map(|other| other.get_ref());
    let mut others = earlier.filter(|other| other.is_inside()).map(|other| other.name.get_ref());
    let other = others.find(|other| *other != name && peer_of(other) == peer)?;
    let message = format!(
        "the names \"{name}\" and \"{other}\" have the same hash, by which the SBC tells bots and \
         SMSCs apart: rename the new trunk"
    );
    Some((trunk.name.span(), message))
}

/// The bots, SMSCs and slots as operators see them.
pub(super) fn names(config: &Config) -> PeerNames {
    let mut names = PeerNames::default();
    for bot in &config.bots {
        let server = sbc_base::redact::url(&bot.url);
        names.add(InternalPeer { server, ..InternalPeer::new(PeerKind::Bot, &bot.trunk) });
    }
    for smsc in &config.interconnect.smscs {
        let (host, port) = &smsc.server;
        let server = format!("{host}:{port}");
        let peer = InternalPeer { server, ..InternalPeer::new(PeerKind::Smsc, &smsc.trunk) };
        names.add(peer);
    }
    for gateway in &config.xmpp {
        let (host, port) = &gateway.server;
        let server = format!("{host}:{port}");
        names.add(InternalPeer { server, ..InternalPeer::new(PeerKind::Xmpp, &gateway.trunk) });
    }
    let queues = config.registrar.iter().flat_map(|registrar| registrar.queues.queues());
    for (name, _) in queues.filter(|(_, queue)| queue.is_slot) {
        names.add(InternalPeer::new(PeerKind::Slot, name));
    }
    names
}

/// The keys of a trunk that describe a SIP peer, or its media.
pub(super) fn keys_of_peers(
    file: &raw::File,
    trunk: &raw::Trunk,
) -> impl Iterator<Item = &'static str> {
    let codecs = &trunk.codecs;
    let keys = [
        ("interface", trunk.interface.is_some()),
        ("peers", !trunk.peers.is_empty()),
        ("sources", !trunk.sources.is_empty()),
        ("outbound-only", trunk.outbound_only),
        ("probe", trunk.probe.0.is_some()),
        ("register", !trunk.register.is_empty()),
        ("phones", super::registrar::domain(file, trunk.name.get_ref()).is_some()),
        ("media-security", trunk.media_security.is_some()),
        ("media-family", !matches!(trunk.media_family, raw::MediaFamily::Auto)),
        ("compression", trunk.compression.is_some()),
        ("dtmf", trunk.dtmf != sbc_contract::routing::DtmfMode::Auto),
        ("codecs", codecs.allow.len() + codecs.deny.len() + codecs.transcode.len() > 0),
    ];
    keys.into_iter().filter(|(_, is_set)| *is_set).map(|(key, _)| key)
}

/// The addresses of the relay and of the gateway. They differ between nodes that share a machine.
pub(super) fn media_addresses(node: &str) -> InternalMedia {
    let [a, b, c, d] = address_of(node);
    let address = |last: u8| IpAddr::from(Ipv4Addr::new(a, b, c, d & !1 | last));
    InternalMedia { relay: address(0), peer: address(1) }
}

pub(super) fn interface(id: InterfaceId, node: &str) -> (Interface, MediaInterface) {
    let listener = Listener {
        transport: Transport::Udp,
        local: INTERNAL,
        advertise_host: Host::Ip(INTERNAL.ip()),
        advertise_port: INTERNAL.port(),
        retired: false,
        group: 0,
    };
    let interface = Interface {
        id,
        name: INTERFACE.into(),
        realm: INTERFACE.into(),
        mode: sbc_contract::net::Mode::B2bua,
        listeners: vec![listener],
        media: true,
        media_groups: vec![0],
        elsewhere: Arc::default(),
        full_ice: false,
        large_by_tcp: false,
        aliases: Vec::new(),
        proxy_cdrs: false,
    };
    let local = media_addresses(node).relay;
    let v4 = Some(MediaAddr { local, advertise: local });
    // Nodes of earlier releases open sockets at these ports when they take a call over.
    let ports = 10_000..=31_999;
    (interface, MediaInterface { id, group: 0, v4, v6: None, ports, dscp: Dscp::default() })
}
