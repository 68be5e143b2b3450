//! Routing in a fleet: the front finds the cells of a request, and the trunk of a cell's request.
//!
//! The front has the routes of the cells, but only asks them whether a request belongs to one cell.
//! It refuses nothing that a cell would record.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use smallvec::SmallVec;

use super::{MAX_HOPS, Table};
use crate::affinity::{Affinity, claim_of_trunk};
use crate::fleet::{ADDRESSES_TRIED_MAX, FRONT_TRUNK, Fleet, Role, trunk_of_cell};
use crate::grounds::Grounds;
use crate::net::{DomainId, Flow, InterfaceId, Target};
use crate::routing::{
    Hop, Numbers, Plan, ProxyOptions, Reject, RejectCause, RouteQuery, Trunk, TrunkId,
};
use crate::servers::{Availability, Precedence, Server};
use crate::sip::percent_decode;

/// The name of the route in the events of a front.
const ROUTE: &str = "(fleet)";
/// The cells that one request may try. Each one that refuses a call writes a CDR.
const CELLS_TRIED_MAX: usize = 3;

/// The tables that only a front has.
#[derive(Debug)]
pub(super) struct FrontIndex {
    fleet: Arc<Fleet>,
    /// The trunk of each cell, in the order of [`Fleet::cells`].
    cells: Vec<TrunkId>,
    /// The trunk of the phones on each interface that has one.
    phones: HashMap<InterfaceId, TrunkId>,
    /// The peers that cells reach through the front, by their hosts.
    peers: HashMap<(InterfaceId, DomainId), Vec<(TrunkId, usize)>>,
    /// For each tenant that has moved, its former cell and the time of the move.
    former_cells: HashMap<Box<str>, (Arc<str>, Instant)>,
}

impl FrontIndex {
    /// `None` unless the table is that of a front.
    pub(super) fn of(table: &Table, previous: Option<&Table>, now: Instant) -> Option<FrontIndex> {
        let fleet = table.fleet.clone().filter(|fleet| fleet.role == Role::Front)?;
        let id_of = |name: &str| table.trunk_names.get(trunk_of_cell(name).as_str()).copied();
        let cells = fleet.cells.iter().map(|cell| id_of(&cell.name)).collect::<Option<_>>()?;
        let before = previous.and_then(|previous| previous.front.as_ref());
        let former_cells = before.map(|it| it.former_cells_after(&fleet, now)).unwrap_or_default();
        let mut index = FrontIndex {
            fleet,
            cells,
            phones: HashMap::new(),
            peers: HashMap::new(),
            former_cells,
        };
        for trunk in table.trunks() {
            let interface = trunk.config.interface;
            if trunk.config.users {
                index.phones.insert(interface, trunk.id);
            } else if trunk.config.through_front {
                for (at, peer) in trunk.config.peers.iter().enumerate() {
                    let host = peer.ip().map_or_else(|| peer.host.to_string(), |ip| ip.to_string());
                    let key = (interface, DomainId::of_fronted(&host));
                    index.peers.entry(key).or_default().push((trunk.id, at));
                }
            }
        }
        Some(index)
    }

    /// The former cells of the tenants once `next` has replaced this fleet.
    fn former_cells_after(
        &self,
        next: &Fleet,
        now: Instant,
    ) -> HashMap<Box<str>, (Arc<str>, Instant)> {
        let mut former_cells = self.former_cells.clone();
        former_cells.retain(|tenant, _| next.cell_of_tenant(tenant).is_some());
        for cell in &self.fleet.cells {
            for tenant in &cell.tenants {
                if next.cell_of_tenant(tenant).is_some_and(|home| *home != cell.name) {
                    former_cells.insert((**tenant).into(), (cell.name.clone(), now));
                }
            }
        }
        former_cells
    }

    /// The cell that a tenant has left, as long as registrations may remain there.
    fn former_cell(&self, now: Instant, tenant: &str, query: &RouteQuery<'_>) -> Option<&Arc<str>> {
        let (cell, moved) = self.former_cells.get(tenant.to_ascii_lowercase().as_str())?;
        let longest = Duration::from_secs(query.known_users?.policy.expires_max.into());
        (now < *moved + longest).then_some(cell)
    }
}

/// The only cell that can serve a request, if there is one.
#[derive(Default)]
struct Home<'a> {
    cell: Option<&'a Arc<str>>,
    /// Set if the request is a trunk's, and goes to that cell for a user of this tenant.
    called_tenant: Option<Box<str>>,
}

impl Table {
    /// Whether an interface is the link of a fleet.
    pub fn is_link(&self, interface: InterfaceId) -> bool {
        self.fleet.as_ref().is_some_and(|fleet| fleet.link == interface)
    }

    /// The trunk of a source that no trunk lists. A front leaves it to a cell, which authenticates it as a phone. On
    /// the link of a cell, its seal has proved it a node of the front, which the DNS may not have yet.
    pub(super) fn stranger_in_fleet(&self, flow: &Flow) -> Option<TrunkId> {
        if let Some(front) = &self.front {
            return front.phones.get(&flow.interface).copied();
        }
        if flow.transport.is_fronted() {
            return self.front_sources.find(flow);
        }
        if !self.is_link(flow.interface) {
            return None;
        }
        self.trunk_names.get(FRONT_TRUNK).copied()
    }

    /// The addresses that the name of a front or cell had at its last probe, so that a failure of the DNS stops no
    /// call. `None` for any other trunk, and for a name without addresses.
    pub fn known_on_link(&self, trunk: &Trunk, peer: usize) -> Option<Vec<Target>> {
        if !self.is_link(trunk.config.interface) {
            return None;
        }
        let servers = self.addresses.servers((trunk.id, peer)).filter(|it| !it.is_empty())?;
        Some(servers.iter().map(|server| Target::new(server.transport, server.addr)).collect())
    }

    /// Whether this is a front of which no cell takes new calls.
    pub fn lacks_cells(&self) -> bool {
        let is_up = |id: &TrunkId| self.trunk(*id).is_some_and(|cell| cell.is_up());
        self.front.as_ref().is_some_and(|front| !front.cells.iter().any(is_up))
    }

    /// The plan of a front for a request from outside.
    pub(super) fn route_to_cells(
        &self,
        now: Instant,
        front: &FrontIndex,
        source: &Trunk,
        query: &RouteQuery<'_>,
    ) -> Result<Plan, Reject> {
        if source.config.interface == front.fleet.link {
            return Err(Reject::new(403, "Forbidden", RejectCause::NoRoute));
        }
        let follows_invite = query.follows_invite;
        let Home { cell: home, called_tenant } = self.home(&front.fleet, source, query);
        let former = called_tenant.as_ref().and_then(|it| front.former_cell(now, it, query));
        let mut cells: SmallVec<(f64, &Arc<Trunk>), 8> = SmallVec::new();
        for (cell, id) in front.fleet.cells.iter().zip(&front.cells) {
            let Some(trunk) = self.trunk(*id) else { continue };
            // A cell that drains keeps the calls that no other one can take.
            if home.map_or(follows_invite || trunk.is_up(), |home| *home == cell.name) {
                cells.push((claim_of_trunk(query.call_id, &cell.name, cell.weight), trunk));
            } else if former == Some(&cell.name) {
                cells.push((f64::NEG_INFINITY, trunk));
            }
        }
        cells.sort_by(|one, other| other.0.total_cmp(&one.0));
        let mut hops: SmallVec<((Availability, usize), Hop), 4> = SmallVec::new();
        let numbers = Numbers::of(&RouteQuery { foreign: &[], ..*query }, &source.config);
        let per_cell =
            if cells.len() > 1 && !follows_invite { ADDRESSES_TRIED_MAX } else { MAX_HOPS };
        let mut tried = 0;
        for (_, trunk) in cells {
            if tried == CELLS_TRIED_MAX {
                break;
            }
            tried += usize::from(trunk.is_up());
            let mut peers = match follows_invite {
                true => (0..trunk.config.peers.len()).map(|at| (Availability::Open, at)).collect(),
                false => self.peers(now, trunk, Precedence::OrdinaryCall),
            };
            let claim =
                |peer: usize| claim_of_trunk(query.call_id, &format!("{}{peer}", trunk.name()), 1);
            peers.sort_by_cached_key(|(state, peer)| {
                (*state, std::cmp::Reverse(claim(*peer).to_bits()))
            });
            for (position, (state, peer)) in peers.into_iter().take(per_cell).enumerate() {
                hops.push(((state, position), hop(trunk, peer, numbers.clone(), query)));
            }
        }
        if query.seeks_dialog {
            for trunk in front.cells.iter().filter_map(|id| self.trunk(*id)) {
                if hops.iter().all(|(_, hop)| hop.trunk.id != trunk.id)
                    && let Some((state, peer)) =
                        self.peers(now, trunk, Precedence::OtherRequest).into_iter().min()
                {
                    hops.push(((state, 0), hop(trunk, peer, numbers.clone(), query)));
                }
            }
        }
        // The nodes of a cell share its limits, so the other cells come before its second address.
        hops.sort_by_key(|(state, _)| *state);
        let mut targets: SmallVec<Hop, 1> = hops.into_iter().map(|(_, hop)| hop).collect();
        // `query.emergency` is set for every CANCEL and ACK.
        let emergency =
            (query.emergency && !follows_invite) || self.is_emergency_from(source, query.ruri_user);
        if emergency {
            self.add_other_cells(now, front, query, &numbers, &mut targets);
        }
        if targets.is_empty() {
            let note =
                home.map_or("no cell is up".to_owned(), |home| format!("cell {home} is down"));
            let reject = Reject::new(503, "Service Unavailable", RejectCause::NoTrunk);
            return Err(Reject { about: Grounds::of_note(note), ..reject });
        }
        targets.truncate(MAX_HOPS);
        let proxy = ProxyOptions { path: true, ..ProxyOptions::default() };
        Ok(Plan {
            route: ROUTE.into(),
            targets,
            proxy,
            emergency,
            tenant: called_tenant,
            has_former_cell: former.is_some(),
            ..Plan::default()
        })
    }

    /// Adds the cells that an ordinary call would not try: those of other tenants and trunks, those that drain,
    /// and at last those that are down. Every cell has the users and routes to serve an emergency call.
    fn add_other_cells(
        &self,
        now: Instant,
        front: &FrontIndex,
        query: &RouteQuery<'_>,
        numbers: &Numbers,
        targets: &mut SmallVec<Hop, 1>,
    ) {
        let mut others = Vec::new();
        for trunk in front.cells.iter().filter_map(|id| self.trunk(*id)) {
            let mut peers = self.peers(now, trunk, Precedence::Emergency);
            peers.retain(|(_, peer)| {
                !targets.iter().any(|hop| hop.trunk.id == trunk.id && hop.peer == *peer)
            });
            peers.sort_unstable();
            for (position, (availability, peer)) in peers.into_iter().enumerate() {
                others.push(((availability, position, !trunk.is_enabled()), trunk, peer));
            }
        }
        others.sort_by_key(|(rank, ..)| *rank);
        others.truncate(MAX_HOPS);
        targets.extend(
            others.into_iter().map(|(_, trunk, peer)| hop(trunk, peer, numbers.clone(), query)),
        );
    }

    fn home<'a>(&'a self, fleet: &'a Fleet, source: &'a Trunk, query: &RouteQuery<'_>) -> Home<'a> {
        let of_domain = |host: &str| {
            fleet.cell_of_tenant(query.known_users?.policy.domain_aliases.domain(host))
        };
        let of_user = |user: &str, host: &str| {
            let user = percent_decode(user);
            let tenant = query.known_users?.domain_called(None, &user, host)?;
            let cell = fleet.cell_of_tenant(tenant)?;
            Some(Home { cell: Some(cell), called_tenant: Some(tenant.into()) })
        };
        if source.config.users {
            let cell = of_domain(query.from_host)
                .or_else(|| of_user(query.from_user, query.from_host)?.cell);
            return Home { cell, ..Home::default() };
        }
        let pinned = source.config.cell.as_ref();
        let of_trunk = |cell| Home { cell, ..Home::default() };
        let Some((trunks, called)) = self.led_to(source, query) else { return of_trunk(pinned) };
        // No other cell could reach a user, so its cell goes before that of the source.
        let mut targets = trunks.into_iter().filter_map(|id| self.trunk(id));
        let of_target = targets.find_map(|trunk| match trunk.config.users {
            true => of_user(&called, query.ruri_host),
            false => pinned.or(trunk.config.cell.as_ref()).map(|cell| of_trunk(Some(cell))),
        });
        of_target.unwrap_or_else(|| of_trunk(pinned))
    }

    /// Whether a request in a cell is for a user who lives in another one.
    pub(super) fn is_for_other_cell(&self, query: &RouteQuery<'_>, called: &str) -> bool {
        let (Some(fleet), Some(known), None) = (&self.fleet, query.known_users, &self.front) else {
            return false;
        };
        let tenant = query.tenant.or(query.scope);
        let called = percent_decode(called);
        let Some(domain) = known.domain_called(tenant, &called, query.ruri_host) else {
            return false;
        };
        // While a tenant moves, the front may send its phones and their callers to a cell that it has left.
        let mut served = [query.tenant, query.fronts_tenant].into_iter().flatten();
        !served.any(|served| served.eq_ignore_ascii_case(domain))
            && fleet.cell_of_tenant(domain).is_some_and(|cell| !fleet.is_in(cell))
    }

    /// The trunk with `through-front` that has the peer of a cell's request, and the index of that peer.
    pub fn through_front(
        &self,
        interface: InterfaceId,
        peer: &Target,
    ) -> Option<(&Arc<Trunk>, usize)> {
        let host = match peer.domain {
            DomainId(0) => DomainId::of_fronted(&peer.addr.ip().to_string()),
            domain => domain,
        };
        let named = self.front.as_ref().and_then(|front| front.peers.get(&(interface, host)));
        let named =
            named.into_iter().flatten().filter_map(|(id, at)| Some((self.trunk(*id)?, *at)));
        let differs = |(trunk, at): &(&Arc<Trunk>, usize)| {
            let own = &trunk.config.peers[*at];
            (
                own.transport.is_some_and(|it| it != peer.transport),
                own.port.is_some_and(|it| it != peer.addr.port()),
            )
        };
        // A redirection may name any source of its trunk.
        let by_source = || {
            let flow = Flow {
                interface,
                transport: peer.transport,
                local: peer.addr,
                remote: peer.addr,
                conn: None,
            };
            let trunk = self.trunk(self.identify(&flow)?)?;
            (trunk.config.through_front && !trunk.config.peers.is_empty()).then_some((trunk, 0))
        };
        named.min_by_key(differs).or_else(by_source)
    }

    /// An address of a front or cell that answers its probes: `wanted` if it does, else the one for `key`. Any
    /// node of a cluster continues the dialogs of the others. If none answers, all are as good.
    pub fn link_address(
        &self,
        now: Instant,
        trunk: &Trunk,
        wanted: Option<SocketAddr>,
        key: &str,
    ) -> Option<SocketAddr> {
        if let Some((fleet, addr)) = self.fleet.as_ref().zip(wanted)
            && fleet.has_heard(now, addr)
            // The address of a node that is gone may belong to another cell by now.
            && self.resolved_source(fleet.link, addr.ip()).is_none_or(|id| id == trunk.id)
        {
            return wanted;
        }
        let mut all: SmallVec<(bool, SocketAddr), 4> = SmallVec::new();
        for (at, health) in trunk.health.iter().enumerate() {
            let is_up = health.is_usable();
            let state = |server: &Server| {
                (is_up && self.servers.availability(now, server) == Availability::Open, server.addr)
            };
            match (trunk.literals[at], trunk.config.peers[at].port) {
                (Some(ip), Some(port)) => all.push((is_up, SocketAddr::new(ip, port))),
                _ => all.extend(
                    self.addresses
                        .servers((trunk.id, at))
                        .iter()
                        .flat_map(|it| it.iter())
                        .map(state),
                ),
            }
        }
        // A cell hears only its front, all of whose nodes may be newer than the answer of the DNS.
        if let Some(fleet) = self.fleet.as_ref().filter(|fleet| fleet.role != Role::Front)
            && all.iter().all(|(answers, _)| !answers)
        {
            all.extend(fleet.heard(now).into_iter().map(|addr| (true, addr)));
        }
        let any_answers = all.iter().any(|(answers, _)| *answers);
        all.retain(|(answers, _)| *answers || !any_answers);
        if all.iter().any(|(_, addr)| Some(*addr) == wanted) {
            return wanted;
        }
        let affinity = Affinity::of(key);
        let addresses = all.into_iter().map(|(_, addr)| addr);
        addresses.max_by(|one, other| affinity.claim(*one, 1).total_cmp(&affinity.claim(*other, 1)))
    }
}

fn hop(trunk: &Arc<Trunk>, peer: usize, numbers: Numbers, query: &RouteQuery<'_>) -> Hop {
    let affinity = Some(Affinity::of(query.call_id));
    Hop {
        trunk: trunk.clone(),
        peer,
        numbers,
        plain: None,
        chosen: None,
        together: false,
        affinity,
        ims: None,
        callee: None,
    }
}
