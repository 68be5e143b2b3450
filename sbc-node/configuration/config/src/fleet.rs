//! `[fleet]`: turns the one configuration of a fleet into that of its front, or of one of its cells.

mod limits;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use sbc_base::cidr::Cidr;
use sbc_contract::fleet::{Cell, FRONT_TRUNK, Fleet, Keys, Role, trunk_of_cell};
use sbc_contract::net::{Host, Interface, Listener, Mode, Transport};
use sbc_contract::routing::{
    FailoverPolicy, Peer, PostDialLimit, ProbePolicy, Source, TrunkConfig,
};
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::secret::SecretText;
use super::value::{Advertise, PeerText};
use super::{Config, internal, raw, registrar};

/// The name of the interface between front and cells.
const LINK: &str = "fleet";
const KEY_BYTES_MIN: usize = 16;
const CELLS_MAX: usize = 256;
const PROBE: ProbePolicy = ProbePolicy {
    interval: Duration::from_secs(1),
    timeout: Duration::from_secs(1),
    up_after: 2,
    down_after: 3,
};
/// The front's wait for any response of a cell, if another address is left.
const NO_ANSWER: Duration = Duration::from_secs(2);
/// The front's timer C. It only frees the state of a cell that has died.
const RING_TIME: Duration = Duration::from_secs(3 * 3_600);
const ATTEMPTS: usize = 16;
const ONE_CORE: &str = "an upstream registrar with through-front serves only one cell";

/// `[fleet]`
///
/// Several site clusters (cells) behind one edge proxy (front); see
/// [fleet.md](fleet.md). All their nodes need this same section, and an interface named
/// `fleet`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct FleetText {
    /// Secret that authenticates messages between the edge proxy and the site clusters; at least 16
    /// characters. In a list, the first is used for sending and all are accepted.
    key: Vec<Spanned<SecretText>>,
    /// The edge proxy's public `HOST[:PORT]`, which the site clusters put into Contact and From.
    address: Spanned<Advertise>,
    /// Overrides `address` for individual interfaces: `{ inside = "10.0.0.10:5070" }`.
    #[serde(default)]
    addresses: BTreeMap<String, Spanned<Advertise>>,
    /// Addresses or DNS name of the edge proxy's `fleet` interface. The port defaults to this
    /// node's `fleet` port.
    front: Vec<Spanned<PeerText>>,
    /// The site clusters.
    cell: Vec<Spanned<CellText>>,
}

impl FleetText {
    fn address_at(&self, interface: &str) -> &Spanned<Advertise> {
        self.addresses.get(interface).unwrap_or(&self.address)
    }
}

/// `[[fleet.cell]]`
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct CellText {
    /// The name that its nodes set in `node.cell`.
    name: Spanned<String>,
    /// Addresses of its `fleet` interface, in the format of `fleet.front`.
    peers: Vec<Spanned<PeerText>>,
    /// Its share of the calls and of the limits, 1 to 1000. Default: `1`.
    weight: Option<Spanned<u32>>,
    /// The `[registrar]` domains whose users this site cluster serves. Default: none.
    #[serde(default)]
    tenants: Vec<Spanned<String>>,
}

fn link(file: &raw::File) -> Option<&raw::Interface> {
    file.interface.iter().map(Spanned::get_ref).find(|it| it.name.get_ref() == LINK)
}

/// Whether the node belongs to the front of a fleet. Its trunks and routes are then those of the cells.
pub(super) fn is_front(file: &raw::File) -> bool {
    file.fleet.is_some() && link(file).is_some_and(|link| link.mode == Mode::Proxy)
}

/// Whether the node belongs to a cell, whose front has the connections of its peers.
pub(super) fn is_cell(file: &raw::File) -> bool {
    file.fleet.is_some() && !is_front(file)
}

/// The addresses of the front and the cells, which the guard never bans.
pub(super) fn addresses(file: &raw::File) -> Vec<Cidr> {
    let Some(fleet) = file.fleet.as_ref().map(Spanned::get_ref) else { return Vec::new() };
    let peers = fleet.front.iter().chain(fleet.cell.iter().flat_map(|cell| &cell.get_ref().peers));
    peers.filter_map(|peer| peer.get_ref().host.parse().ok()).map(Cidr::host).collect()
}

/// Checks the fleet, and changes a complete configuration for this node's role in it.
pub(super) fn apply(cx: &mut Context<'_>, file: &raw::File, config: &mut Config) {
    check_trunks(cx, file);
    let Some(section) = file.fleet.as_ref().filter(|_| !file.is_witness()) else { return };
    let raw = section.get_ref();
    let Some(link) = config.interfaces.iter().find(|it| *it.name == *LINK).cloned() else {
        return cx.dependent(
            section.span(),
            format!("[fleet] needs an interface with the name \"{LINK}\""),
        );
    };
    check_link(cx, file, &link);
    let cells = cells(cx, section);
    check_tenants(cx, section, config, &cells);
    let keys = keys(cx, section);
    let front = link_trunk(cx, FRONT_TRUNK, (&raw.front, section.span()), &link);
    let of_cells: Vec<TrunkConfig> = raw
        .cell
        .iter()
        .map(|cell| {
            let name = trunk_of_cell(cell.get_ref().name.get_ref());
            link_trunk(cx, &name, (&cell.get_ref().peers, cell.span()), &link)
        })
        .collect();
    check_addresses(cx, section, &link);
    let Some(role) = role(cx, file, section, &cells) else { return };
    check_contacts(cx, file, raw, config, &role);
    let fleet = Fleet::new(role, link.id, keys, cells);
    limits::divide(cx, file, &fleet, &mut config.routing);
    leave_to_home(&fleet, config);
    if fleet.role == Role::Front {
        // The cells probe their peers.
        config.routing.trunks.iter_mut().for_each(|trunk| trunk.probe = None);
        config.routing.trunks.extend(of_cells);
        // The limits of the file are for the cells and their peers.
        config.calls.ring_timeout = RING_TIME;
        config.calls.max_attempts = ATTEMPTS;
    } else {
        put_behind_front(config, &link, raw);
        config.routing.trunks.push(front);
        if let Some(registrar) = &mut config.registrar {
            let others = fleet.cells.iter().filter(|cell| !fleet.is_in(&cell.name));
            Arc::make_mut(&mut registrar.policy).of_other_cells =
                others.flat_map(|cell| cell.tenants.clone()).collect();
        }
    }
    config.routing.fleet = Some(Arc::new(fleet));
}

fn role(
    cx: &mut Context<'_>,
    file: &raw::File,
    section: &Spanned<FleetText>,
    cells: &[Cell],
) -> Option<Role> {
    let is_front = is_front(file);
    for interface in file.interface.iter().map(Spanned::get_ref) {
        if is_front != (interface.mode == Mode::Proxy) {
            let message = "all interfaces of a front have mode = \"proxy\", and none of a cell";
            cx.problem(interface.name.span(), message);
        }
    }
    match (&file.node.cell, is_front) {
        (None, true) => return Some(Role::Front),
        (Some(name), true) => cx.problem(name.span(), "the front belongs to no cell"),
        (None, false) => cx.dependent(
            section.span(),
            "a node of a fleet needs node.cell, unless its interfaces are proxies",
        ),
        (Some(name), false) => match cells.iter().find(|cell| *cell.name == **name.get_ref()) {
            Some(cell) => return Some(Role::Cell(cell.name.clone())),
            None => cx.dependent(name.span(), format!("there is no [[fleet.cell]] \"{name}\"")),
        },
    }
    None
}

/// A seal names the socket of its receiver, so no NAT may lie between front and cells.
fn check_link(cx: &mut Context<'_>, file: &raw::File, interface: &Interface) {
    let Some(raw) = link(file) else { return };
    let is_plain = |it: &Listener| {
        it.transport == Transport::Udp
            && it.advertise_host == Host::Ip(it.local.ip())
            && it.advertise_port == it.local.port()
    };
    if !interface.listeners.iter().all(is_plain) || raw.media.is_some() {
        let message = format!(
            "the interface \"{LINK}\" has only udp listeners at single addresses, and neither advertise nor media"
        );
        cx.problem(raw.name.span(), message);
    }
    for trunk in file.trunk.iter().map(Spanned::get_ref).filter(|it| it.interface_name() == LINK) {
        cx.problem(
            trunk.name.span(),
            format!("the interface \"{LINK}\" is only for the front and its cells"),
        );
    }
}

fn keys(cx: &mut Context<'_>, section: &Spanned<FleetText>) -> Keys {
    let keys = &section.get_ref().key;
    if keys.is_empty() {
        cx.problem(section.span(), "the fleet has no key");
    }
    for key in keys.iter().filter(|key| key.get_ref().expose().len() < KEY_BYTES_MIN) {
        cx.problem(
            key.span(),
            format!("the key of a fleet has {KEY_BYTES_MIN} characters or more"),
        );
    }
    Keys::new(keys.iter().map(|key| key.get_ref().expose()))
}

fn cells(cx: &mut Context<'_>, section: &Spanned<FleetText>) -> Vec<Cell> {
    let raw = &section.get_ref().cell;
    if !(1..=CELLS_MAX).contains(&raw.len()) {
        cx.dependent(section.span(), format!("a fleet has 1 to {CELLS_MAX} cells"));
    }
    let mut cells: Vec<Cell> = Vec::new();
    for CellText { name, weight, tenants, .. } in raw.iter().map(Spanned::get_ref) {
        cx.name(name);
        if cells.iter().any(|cell| *cell.name == **name.get_ref()) {
            cx.problem(name.span(), format!("the cell name \"{name}\" is taken"));
        }
        cells.push(Cell {
            name: name.get_ref().as_str().into(),
            weight: cx.bounded(weight.as_ref(), 1, 1..=1_000).clamp(1, 1_000),
            tenants: tenants.iter().map(|it| it.get_ref().to_ascii_lowercase().into()).collect(),
        });
    }
    cells
}

/// Each served domain lives in exactly one cell.
fn check_tenants(
    cx: &mut Context<'_>,
    section: &Spanned<FleetText>,
    config: &Config,
    cells: &[Cell],
) {
    let policy = config.registrar.as_ref().map(|registrar| &registrar.policy);
    let mut seen = hashbrown::HashSet::new();
    for domain in section.get_ref().cell.iter().flat_map(|cell| &cell.get_ref().tenants) {
        if !policy.is_some_and(|policy| policy.serves(domain.get_ref())) {
            cx.dependent(domain.span(), format!("the domain \"{domain}\" is not served"));
        } else if !seen.insert(domain.get_ref().to_ascii_lowercase()) {
            cx.problem(domain.span(), format!("the domain \"{domain}\" has a cell already"));
        }
    }
    let Some(policy) = policy else { return };
    for domain in policy.domains.iter().filter(|it| !seen.contains(&it.to_ascii_lowercase())) {
        let message = format!(
            "the domain \"{domain}\" has no cell: add it to the tenants of a [[fleet.cell]]"
        );
        cx.dependent(section.span(), message);
    }
    if !policy.tenants && cells.iter().filter(|cell| !cell.tenants.is_empty()).count() > 1 {
        cx.problem(section.span(), "without registrar.tenants, all domains live in one cell");
    }
}

fn check_addresses(cx: &mut Context<'_>, section: &Spanned<FleetText>, link: &Interface) {
    let fleet = section.get_ref();
    let mut seen = hashbrown::HashSet::new();
    for peer in fleet.front.iter().chain(fleet.cell.iter().flat_map(|cell| &cell.get_ref().peers)) {
        let PeerText { host, port, transport } = peer.get_ref();
        if transport.is_some_and(|it| it != Transport::Udp) {
            cx.problem(peer.span(), "front and cells speak UDP with each other");
        }
        if !seen.insert((host, port.or(port_of(link)))) {
            cx.problem(peer.span(), format!("\"{host}\" is in the fleet twice"));
        }
    }
}

/// Checks `cell` and `through-front`.
fn check_trunks(cx: &mut Context<'_>, file: &raw::File) {
    for trunk in file.trunk.iter().map(Spanned::get_ref) {
        let span = trunk.name.span();
        let Some(fleet) = file.fleet.as_ref().map(Spanned::get_ref) else {
            if trunk.cell.is_some() || trunk.through_front {
                cx.dependent(span, "cell and through-front need a [fleet]");
            }
            continue;
        };
        let name = trunk.name.get_ref();
        let is_of_phones = registrar::domain(file, name).is_some();
        if trunk.through_front && (is_of_phones || trunk.is_inside()) {
            cx.problem(span.clone(), "through-front is for a trunk with peers");
        }
        let is_core = trunk.through_front && registrar::is_upstream(file, name);
        match &trunk.cell {
            Some(cell) if is_of_phones => {
                cx.problem(
                    cell.span(),
                    "phones live in the cell of their domain: see tenants of [[fleet.cell]]",
                );
            }
            Some(cell)
                if fleet.cell.iter().all(|it| it.get_ref().name.get_ref() != cell.get_ref()) =>
            {
                cx.dependent(cell.span(), format!("there is no [[fleet.cell]] \"{cell}\""));
            }
            Some(cell) if is_core => check_core(cx, file, fleet, name, cell),
            None if is_core => cx.problem(span, format!("{ONE_CORE}: name it in cell")),
            None if !trunk.register.is_empty() || trunk.smpp.is_some() || trunk.xmpp.is_some() => {
                cx.problem(
                    span,
                    "only one cell can register or bind at this trunk: name it in cell",
                );
            }
            Some(_) | None => {}
        }
    }
}

/// The front gives all calls of a core registrar to the cell of its trunk, which must have their phones.
fn check_core(
    cx: &mut Context<'_>,
    file: &raw::File,
    fleet: &FleetText,
    trunk: &str,
    cell: &Spanned<String>,
) {
    let others =
        fleet.cell.iter().map(Spanned::get_ref).filter(|it| it.name.get_ref() != cell.get_ref());
    let mut domains = others.flat_map(|it| &it.tenants).map(Spanned::get_ref);
    if let Some(domain) = domains.find(|domain| registrar::is_upstream_of(file, trunk, domain)) {
        cx.problem(cell.span(), format!("{ONE_CORE}, but \"{domain}\" lives in another"));
    }
}

/// A server calls the Contact that a cell has registered. Only the front knows at which interface that arrives.
fn check_contacts(
    cx: &mut Context<'_>,
    file: &raw::File,
    fleet: &FleetText,
    config: &Config,
    role: &Role,
) {
    for (name, address) in &fleet.addresses {
        if config.interfaces.iter().all(|it| *it.name != **name) {
            cx.dependent(address.span(), format!("there is no interface \"{name}\""));
        }
    }
    if *role != Role::Front {
        return;
    }
    for trunk in config.routing.trunks.iter().filter(|trunk| trunk.through_front) {
        if trunk.register.is_empty() && !registrar::is_upstream(file, &trunk.name) {
            continue;
        }
        let Some(own) = config.interfaces.iter().find(|it| it.id == trunk.interface) else {
            continue;
        };
        let address = fleet.address_at(&own.name);
        let Advertise { host, port } = address.get_ref();
        let transport =
            trunk.peers.first().and_then(|peer| peer.transport).unwrap_or(Transport::Udp);
        let port = port.unwrap_or(transport.default_port());
        // A name may lead to any host of the front.
        let is_named = |it: &Listener| {
            (it.transport, it.advertise_port) == (transport, port)
                && (it.advertise_host == *host || matches!(host, Host::Name(_)))
        };
        let is_there = |interface: &&Interface| interface.listeners.iter().any(is_named);
        if !is_there(&own)
            && let Some(other) = config.interfaces.iter().find(is_there)
        {
            let message = format!(
                "trunk \"{}\" would call its registered Contact at the interface \"{}\": add \"{}\" to fleet.addresses",
                trunk.name, other.name, own.name
            );
            cx.problem(address.span(), message);
        }
    }
}

/// The port of the addresses that have none.
fn port_of(link: &Interface) -> Option<u16> {
    link.listeners.first().map(|listener| listener.local.port())
}

/// The trunk of the front or of a cell.
fn link_trunk(
    cx: &mut Context<'_>,
    name: &str,
    (peers, span): (&[Spanned<PeerText>], std::ops::Range<usize>),
    link: &Interface,
) -> TrunkConfig {
    if peers.is_empty() {
        cx.dependent(span, "the front and each cell need an address");
    }
    let peer = |text: &Spanned<PeerText>| {
        let PeerText { host, port, .. } = text.get_ref();
        Peer {
            host: (**host).into(),
            port: port.or(port_of(link)),
            transport: Some(Transport::Udp),
        }
    };
    let peers: Vec<Peer> = peers.iter().map(peer).collect();
    // Clusters may share a machine. The addresses of names become sources only if no source is set.
    let source = |peer: &Peer| {
        Some(Source { net: Cidr::host(peer.ip()?), transport: None, port: peer.port })
    };
    TrunkConfig {
        mode: link.mode,
        realm: link.realm.clone(),
        sources: peers.iter().map(source).collect::<Option<_>>().unwrap_or_default(),
        peers,
        probe: Some(PROBE),
        trusted: true,
        // Any other failure is the outcome of the call, and the next cell would call the same peer again.
        failover: FailoverPolicy {
            codes: vec![503],
            no_answer: Some(NO_ANSWER),
            no_progress: PostDialLimit::Off,
            after_ringing: false,
        },
        ..TrunkConfig::new(name, link.id)
    }
}

/// Only the cell of a trunk registers there, or binds to its SMSC.
fn leave_to_home(fleet: &Fleet, config: &mut Config) {
    let mut sources = Vec::new();
    for trunk in &mut config.routing.trunks {
        let is_elsewhere = trunk.cell.as_ref().is_some_and(|cell| !fleet.is_in(cell));
        if trunk.register.iter().any(|it| it.match_contact)
            && trunk.sources.is_empty()
            && is_elsewhere
        {
            // Of two accounts with one carrier, only the registered Contact tells the second.
            let mut own = trunk.effective_sources().into_iter();
            trunk.outbound_only |= own.any(|source| sources.contains(&(trunk.interface, source)));
        }
        sources.extend(trunk.effective_sources().into_iter().map(|it| (trunk.interface, it)));
        if is_elsewhere {
            trunk.register.clear();
            let before = config.interconnect.smscs.len();
            config.interconnect.smscs.retain(|smsc| *smsc.trunk != *trunk.name);
            trunk.enabled &= config.interconnect.smscs.len() == before;
            let before = config.xmpp.len();
            config.xmpp.retain(|gateway| *gateway.trunk != *trunk.name);
            trunk.enabled &= config.xmpp.len() == before;
        }
    }
}

/// Gives each interface of a cell the listeners for peers behind the front. They have the addresses of the
/// link, and advertise that of the front.
fn put_behind_front(config: &mut Config, link: &Interface, fleet: &FleetText) {
    for interface in config.interfaces.iter_mut().filter(|it| *it.name != *internal::INTERFACE) {
        let address = fleet.address_at(&interface.name).get_ref();
        for transport in Transport::FRONTED {
            interface.listeners.extend(link.listeners.iter().map(|socket| Listener {
                transport,
                advertise_host: address.host.clone(),
                advertise_port: address.port.unwrap_or(transport.default_port()),
                ..socket.clone()
            }));
        }
    }
    let through_front = config.routing.trunks.iter_mut().filter(|trunk| trunk.through_front);
    for peer in through_front.flat_map(|trunk| &mut trunk.peers) {
        peer.transport = Some(peer.transport.unwrap_or(Transport::Udp).fronted());
    }
}
