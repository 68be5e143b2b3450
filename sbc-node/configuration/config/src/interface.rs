//! Interfaces: listeners, advertised addresses and media ports; and the check for overlapping
//! sockets.

use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use media_anchor::config::{AddressPolicy, Dscp, Learning, MediaAddr, MediaInterface};
use sbc_contract::net::{Host, Interface, InterfaceId, Listener, Transport};
use toml::Spanned;

use super::convert::Context;
use super::value::{Advertise, Listen};
use super::{NodeConfig, floating, internal, raw};

/// Maximum number of interfaces of a node, including those that reloads have removed since its
/// start.
const INTERFACES_MAX: usize = 1_024;

/// An interface with the media side that belongs to it.
pub(super) struct InterfaceParts {
    pub(super) interface: Interface,
    /// One for each group of floating addresses.
    media: Vec<MediaInterface>,
}

/// Converts the interfaces in the order of their names, so that ids do not depend on the order of
/// the file. Names that the running node knows keep their ids; new ones come after them.
pub(super) fn convert(cx: &mut Context<'_>, file: &raw::File, node: &str) -> Vec<InterfaceParts> {
    if file.interface.is_empty() && !file.is_witness() {
        cx.dependent(0..0, "there is no [[interface]]");
    }
    let mut sorted: Vec<&raw::Interface> = file.interface.iter().map(Spanned::get_ref).collect();
    sorted.sort_by(|a, b| a.name.get_ref().cmp(b.name.get_ref()));
    for pair in sorted.windows(2) {
        if let [a, b] = pair
            && a.name.get_ref() == b.name.get_ref()
        {
            let message = format!("the interface name \"{}\" is taken", b.name.get_ref());
            cx.problem(b.name.span(), message);
        }
    }
    let known = cx.surroundings.interfaces;
    let mut next = known.len();
    let mut index_of = |wanted: &str| {
        known.iter().position(|name| **name == *wanted).unwrap_or_else(|| {
            next += 1;
            next - 1
        })
    };
    let mut interfaces = Vec::new();
    for raw in sorted {
        let index = index_of(raw.name.get_ref());
        if index >= INTERFACES_MAX {
            let message =
                format!("more than {INTERFACES_MAX} interfaces since the node was started");
            cx.problem(raw.name.span(), message);
        }
        interfaces.push(parts(cx, index, file, raw));
    }
    if internal::is_needed(file) {
        let id = InterfaceId(u16::try_from(index_of(internal::INTERFACE)).unwrap_or(u16::MAX));
        let (interface, media) = internal::interface(id, node);
        interfaces.push(InterfaceParts { interface, media: vec![media] });
    }
    interfaces
}

fn parts(
    cx: &mut Context<'_>,
    index: usize,
    file: &raw::File,
    raw: &raw::Interface,
) -> InterfaceParts {
    cx.name(&raw.name);
    let id = InterfaceId(u16::try_from(index).unwrap_or(u16::MAX));
    if raw.listen.is_empty() {
        cx.dependent(raw.name.span(), "the interface listens nowhere");
    }
    let has_sctp = raw.listen.iter().any(|listen| listen.get_ref().transport == Transport::Sctp);
    if !raw.sctp_addresses.is_empty() && !has_sctp {
        cx.dependent(raw.name.span(), "sctp-addresses needs a listener with sctp://");
    }
    check_advertise(cx, &raw.advertise);
    let listeners = raw.listen.iter().map(|l| listener(cx, l, file, raw)).collect();
    let name: std::sync::Arc<str> = raw.name.get_ref().as_str().into();
    let media = raw.media.as_ref().map_or_else(Vec::new, |m| media_sides(cx, id, m, file, raw));
    let interface = Interface {
        id,
        realm: raw.realm.as_deref().map_or_else(|| name.clone(), Into::into),
        name,
        mode: raw.mode,
        listeners,
        media: raw.media.is_some(),
        media_groups: media.iter().map(|side| side.group).collect(),
        elsewhere: Arc::default(),
        full_ice: raw.media.as_ref().is_some_and(|m| m.get_ref().ice == raw::Ice::Full),
        large_by_tcp: raw.large_requests == raw::LargeRequests::Tcp,
        aliases: raw
            .aliases
            .iter()
            .map(|it| (it.get_ref().host.clone(), it.get_ref().port))
            .collect(),
        proxy_cdrs: raw.proxy_cdrs,
    };
    floating::check_advertised(cx, &interface, raw);
    InterfaceParts { interface, media }
}

fn check_advertise(cx: &mut Context<'_>, advertise: &[Spanned<Advertise>]) {
    let family = |a: &Advertise| match a.host {
        Host::Ip(ip) => Some(ip.is_ipv4()),
        Host::Name(_) => None,
    };
    for (index, entry) in advertise.iter().enumerate() {
        let same = |e: &Spanned<Advertise>| family(e.get_ref()) == family(entry.get_ref());
        if advertise.iter().take(index).any(same) {
            cx.problem(entry.span(), "one address of each family, or one name, can be advertised");
        }
    }
}

/// The advertised host for a local address: the address of its family, or else the name.
fn advertised(raw: &raw::Interface, local: IpAddr) -> Option<&Advertise> {
    let all = || raw.advertise.iter().map(Spanned::get_ref);
    all()
        .find(|a| matches!(a.host, Host::Ip(ip) if ip.is_ipv4() == local.is_ipv4()))
        .or_else(|| all().find(|a| matches!(a.host, Host::Name(_))))
}

fn listener(
    cx: &mut Context<'_>,
    listen: &Spanned<Listen>,
    file: &raw::File,
    raw: &raw::Interface,
) -> Listener {
    let Listen { transport, local } = *listen.get_ref();
    let advertise = advertised(raw, local.ip());
    if advertise.is_none() && local.ip().is_unspecified() {
        cx.dependent(
            listen.span(),
            "it listens on all addresses of a family: say in advertise which one the peers use",
        );
    }
    if let Some(Advertise { port: Some(port), .. }) = advertise {
        let ports = raw.listen.iter().map(|l| l.get_ref().local.port());
        if ports.clone().any(|p| p != local.port()) {
            cx.problem(
                listen.span(),
                format!("advertise gives port {port} to listeners of different ports"),
            );
        }
    }
    let public = floating::public_address(file, local.ip());
    let advertise_host = match (advertise.map(|a| &a.host), public) {
        // A name stays, because peers compare it with the certificate.
        (Some(host @ Host::Name(_)), _) | (Some(host), None) => host.clone(),
        (Some(Host::Ip(_)) | None, Some(public)) => Host::Ip(public),
        (None, None) => Host::Ip(local.ip()),
    };
    Listener {
        transport,
        local,
        advertise_host,
        advertise_port: advertise.and_then(|a| a.port).unwrap_or(local.port()),
        retired: false,
        group: floating::group_of(file, local.ip(), advertise.map(|a| &a.host)),
    }
}

/// The media side of an interface, once for each address group.
fn media_sides(
    cx: &mut Context<'_>,
    id: InterfaceId,
    media: &Spanned<raw::InterfaceMedia>,
    file: &raw::File,
    raw: &raw::Interface,
) -> Vec<MediaInterface> {
    let addrs = media_addresses(cx, media, file, raw);
    if addrs.is_empty() {
        cx.dependent(media.span(), "the media side has no address: say media.address");
    }
    let mut sides: Vec<MediaInterface> = Vec::new();
    for (group, addr) in addrs {
        let (v4, v6) = if addr.local.is_ipv4() { (Some(addr), None) } else { (None, Some(addr)) };
        if let Some(side) = sides.iter_mut().find(|side| side.group == group) {
            (side.v4, side.v6) = (side.v4.or(v4), side.v6.or(v6));
            continue;
        }
        let ports = media.get_ref().ports.get_ref().0.clone();
        sides.push(MediaInterface { id, group, v4, v6, ports, dscp: Dscp::default() });
    }
    sides
}

/// The media addresses with their groups: the configured ones, or else those that the interface
/// listens on. Each address group has at most one of each family.
fn media_addresses(
    cx: &mut Context<'_>,
    media: &Spanned<raw::InterfaceMedia>,
    file: &raw::File,
    raw: &raw::Interface,
) -> Vec<(u32, MediaAddr)> {
    let group_of = |ip: IpAddr| floating::group_of(file, ip, None);
    let given = &media.get_ref().address;
    let mut locals: Vec<(IpAddr, Range<usize>)> =
        given.iter().map(|a| (*a.get_ref(), a.span())).collect();
    if locals.is_empty() {
        for listen in &raw.listen {
            let ip = listen.get_ref().local.ip();
            let family_and_group = (ip.is_ipv4(), group_of(ip));
            let is_new =
                locals.iter().all(|(l, _)| (l.is_ipv4(), group_of(*l)) != family_and_group);
            if !ip.is_unspecified() && is_new {
                locals.push((ip, media.span()));
            }
        }
    }
    let mut addrs: Vec<(u32, MediaAddr)> = Vec::new();
    for (local, span) in locals {
        if local.is_unspecified() || local.is_multicast() {
            cx.problem(span.clone(), format!("{local} is not an address of this machine"));
        }
        let group = group_of(local);
        if addrs.iter().any(|(g, a)| (*g, a.local.is_ipv4()) == (group, local.is_ipv4())) {
            cx.problem(span, "one media address of each family at most");
            continue;
        }
        let own = media.get_ref().advertise.iter().map(|a| *a.get_ref());
        let inherited = advertised(raw, local).and_then(|a| match a.host {
            Host::Ip(ip) => Some(ip),
            Host::Name(_) => None,
        });
        let advertise = own.clone().find(|a| a.is_ipv4() == local.is_ipv4()).or(inherited);
        let advertise = floating::public_address(file, local).or(advertise);
        addrs.push((group, MediaAddr { local, advertise: advertise.unwrap_or(local) }));
    }
    for advertise in &media.get_ref().advertise {
        let ip = *advertise.get_ref();
        let is_replaced = |a: &MediaAddr| {
            a.local.is_ipv4() == ip.is_ipv4() && floating::public_address(file, a.local).is_some()
        };
        if !addrs.iter().any(|(_, a)| a.advertise == ip || is_replaced(a)) {
            let message = format!("{} has no media address of its family", advertise.get_ref());
            cx.dependent(advertise.span(), message);
        }
    }
    addrs
}

/// The configuration of the media anchor.
pub(super) fn media(
    cx: &mut Context<'_>,
    file: &raw::File,
    interfaces: &[InterfaceParts],
    node: &NodeConfig,
) -> media_anchor::config::Config {
    let m = &file.media;
    let default = Dscp::default();
    let mut dscp = |value: &Option<Spanned<u8>>, default: Option<u8>| match value {
        None => default,
        Some(_) => Some(cx.bounded(value.as_ref(), 0, 0..=63)),
    };
    let dscp = Dscp {
        audio: dscp(&m.dscp_audio, default.audio),
        video: dscp(&m.dscp_video, default.video),
        other: dscp(&m.dscp_other, default.other),
    };
    let interfaces = interfaces.iter().flat_map(|d| d.media.clone());
    let interfaces = interfaces.map(|i| MediaInterface { dscp, ..i }).collect();
    let base = media_anchor::config::Config::new(interfaces);
    let learning = Learning::default();
    let cores = cx.surroundings.cores.max(1);
    media_anchor::config::Config {
        relay_threads: cx.bounded(m.relay_threads.as_ref(), cores, 1..=256),
        shards: node.shards,
        max_sessions: cx.bounded(m.max_sessions.as_ref(), base.max_sessions, 1..=1_000_000),
        workers: cx.bounded(m.codec_threads.as_ref(), cores, 1..=256),
        transcode_max: cx.bounded(m.transcode_max.as_ref(), 10_000, 0..=1_000_000),
        sounds: super::audio::sounds(cx, file),
        quarantine: m.quarantine.map_or(base.quarantine, |s| s.0),
        coalesce: coalesce(cx, file, base.coalesce),
        learning: Learning {
            packets: cx.bounded(m.learning_packets.as_ref(), learning.packets, 1..=100),
            grace: m.learning_grace.map_or(learning.grace, |s| s.0),
            window: m.learning_window.map_or(learning.window, |s| s.0),
        },
        policy: AddressPolicy {
            allow_local: m.allow_local,
            deny: m.deny.iter().map(|n| (n.0.addr(), n.0.prefix_len())).collect(),
            internal: internal::is_needed(file).then(|| internal::media_addresses(&node.name)),
        },
        recordings: super::recording::directory(cx, file),
        steer: m.sockets == raw::MediaSockets::Auto,
        bypass: m.bypass,
        ..base
    }
}

fn coalesce(cx: &mut Context<'_>, file: &raw::File, default: Duration) -> Duration {
    let Some(coalesce) = &file.media.coalesce else { return default };
    let value = coalesce.get_ref().0;
    if value > Duration::from_millis(10) {
        cx.problem(coalesce.span(), "coalesce adds latency to every packet: 10ms at most");
    }
    value
}

/// A socket that the file asks for.
struct Claim {
    what: String,
    span: Range<usize>,
    tcp: bool,
    ip: IpAddr,
    ports: std::ops::RangeInclusive<u16>,
    /// Interface and transport, if the socket is a SIP listener.
    listener: Option<(String, Transport)>,
}

impl Claim {
    /// SIP and WebSocket may share a port of one interface, both secured or neither.
    fn shares(&self, other: &Claim) -> bool {
        use Transport::{Tcp, Tls, Ws, Wss};
        let (Some((a, one)), Some((b, two))) = (&self.listener, &other.listener) else {
            return false;
        };
        let pair = matches!((one, two), (Tcp, Ws) | (Ws, Tcp) | (Tls, Wss) | (Wss, Tls));
        a == b && pair && self.ip == other.ip
    }

    fn clashes(&self, other: &Claim) -> bool {
        let same_ip = self.ip == other.ip
            || (self.ip.is_ipv4() == other.ip.is_ipv4()
                && (self.ip.is_unspecified() || other.ip.is_unspecified()));
        let is_sctp = |claim: &Claim| matches!(claim.listener, Some((_, Transport::Sctp)));
        self.tcp == other.tcp
            && is_sctp(self) == is_sctp(other)
            && same_ip
            && self.ports.start() <= other.ports.end()
            && other.ports.start() <= self.ports.end()
    }
}

/// Reports every two sockets of the file that cannot both be opened.
pub(super) fn check_overlaps(cx: &mut Context<'_>, file: &raw::File) {
    let mut claims: Vec<Claim> = Vec::new();
    for interface in file.interface.iter().map(Spanned::get_ref) {
        let name = interface.name.get_ref();
        for listen in &interface.listen {
            let Listen { transport, local } = *listen.get_ref();
            claims.push(Claim {
                what: format!("listener {transport}://{local} of interface \"{name}\""),
                span: listen.span(),
                tcp: transport != Transport::Udp,
                ip: local.ip(),
                ports: local.port()..=local.port(),
                listener: Some((name.clone(), transport)),
            });
        }
        let Some(media) = &interface.media else { continue };
        let mut quiet = Vec::new();
        let given = media.get_ref().address.iter().map(|a| *a.get_ref());
        let listens = interface.listen.iter().map(|l| l.get_ref().local.ip());
        quiet.extend(given);
        if quiet.is_empty() {
            quiet.extend(listens.filter(|ip| !ip.is_unspecified()));
            quiet.sort();
            quiet.dedup();
        }
        let ports = media.get_ref().ports.get_ref().0.clone();
        claims.extend(quiet.into_iter().map(|ip| Claim {
            what: format!("media ports {}-{} of interface \"{name}\"", ports.start(), ports.end()),
            span: media.get_ref().ports.span(),
            tcp: false,
            ip,
            ports: ports.clone(),
            listener: None,
        }));
    }
    let stun = file.stun.iter().flat_map(|stun| stun.get_ref().listen());
    for listen in stun {
        let (ip, port) = (listen.get_ref().ip(), listen.get_ref().port());
        let holds =
            |c: &&Claim| !c.tcp && c.listener.is_none() && c.ip == ip && c.ports.contains(&port);
        if let Some(media) = claims.iter().find(holds) {
            // A call may get this port, and its media would then go to the STUN server.
            cx.mistake(listen.span(), format!("{} is one of the {}", listen.get_ref(), media.what));
        }
    }
    let tcp = |what: &str, listen: &Spanned<SocketAddr>| Claim {
        what: format!("{what} on {}", listen.get_ref()),
        span: listen.span(),
        tcp: true,
        ip: listen.get_ref().ip(),
        ports: listen.get_ref().port()..=listen.get_ref().port(),
        listener: None,
    };
    claims.extend(file.metrics.listen.iter().map(|l| tcp("metrics", l)));
    claims.extend(file.admin.listen.iter().map(|l| tcp("admin", l)));
    let cluster = file.cluster.iter().filter_map(|c| c.get_ref().listen.as_ref());
    claims.extend(cluster.map(|l| tcp("cluster", l)));
    for (index, claim) in claims.iter().enumerate() {
        let clash =
            claims.iter().take(index).find(|other| claim.clashes(other) && !claim.shares(other));
        if let Some(other) = clash {
            cx.problem(claim.span.clone(), format!("{} overlaps {}", claim.what, other.what));
        }
    }
}
