//! The media addresses of this node with their port pools, and the policy for the addresses of
//! peers.
//!
//! Handles and relay threads share this table and read it without a lock. Only
//! [`Addresses::update`] changes it. A *bind address* is one media address of one interface. Bind
//! addresses whose interface was removed or changed are closed: they give out no ports, but still
//! take theirs back.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use arc_swap::ArcSwap;
use media_types::{InterfaceId, Local, MediaError, SideSpec, StreamKind};

use crate::config::{Config, Dscp, MediaAddr};
use crate::ids::rtcp_of;
use crate::links::SideId;
use crate::policy::{Own, Policy};
use crate::ports::{PortCounts, PortPool};
use crate::steer::{Row, Steering};

/// Maximum number of bind addresses, including closed ones that calls still use.
const ADDRESSES_MAX: usize = 1_024;

/// The reload would need too many bind addresses, because calls still use the former ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("more than {ADDRESSES_MAX} media addresses with those that calls still use")]
pub struct TooManyAddresses;

/// One local address on which media ports are opened.
pub(crate) struct BindAddress {
    pub(crate) free_bind: bool,
    pub(crate) interface: InterfaceId,
    /// The address group, 0 for none.
    pub(crate) group: u32,
    pub(crate) addr: MediaAddr,
    pub(crate) dscp: Dscp,
    /// The port pool. All bind addresses with the same address and range share it, also closed
    /// ones.
    pub(crate) ports: Arc<PortPool>,
    /// The address's row in the steering table, if its ports can do without sockets.
    pub(crate) row: Option<Row>,
    /// Its ports lead to a peer inside the process.
    pub(crate) is_in_process: bool,
    /// The interface was removed or changed. Existing calls keep their ports.
    closed: bool,
}

impl BindAddress {
    /// The addresses to write into SDP for a port pair.
    pub(crate) fn advertised(&self, port: u16) -> Local {
        let rtp = SocketAddr::new(self.addr.advertise, port);
        Local { rtp, rtcp: rtcp_of(rtp) }
    }

    /// Whether the bind address is closed and all its ports are back.
    fn is_done(&self) -> bool {
        self.closed && self.ports.is_unused()
    }
}

/// All bind addresses and the address policy. A bind address keeps its index while any of its ports
/// is in use.
struct State {
    addresses: Vec<Arc<BindAddress>>,
    policy: Policy,
}

/// The current bind addresses and address policy.
pub(crate) struct Addresses {
    state: ArcSwap<State>,
    steering: Option<Arc<Steering>>,
}

impl Addresses {
    pub(crate) fn new(config: &Config, steering: Option<Arc<Steering>>) -> Addresses {
        let empty = State { addresses: Vec::new(), policy: Policy::new(config.policy.clone()) };
        let state = ArcSwap::from_pointee(empty.with(config, steering.as_deref()));
        Addresses { state, steering }
    }

    /// The table that steers datagrams to relay threads, if the kernel supports it.
    pub(crate) fn steering(&self) -> Option<&Steering> {
        self.steering.as_deref()
    }

    /// Whether [`Addresses::update`] would find space for the bind addresses of `config`.
    pub(crate) fn check(&self, config: &Config) -> Result<(), TooManyAddresses> {
        let state = self.state.load();
        let in_use: Vec<_> = state.addresses.iter().filter(|address| !address.is_done()).collect();
        let mut needed = in_use.len();
        for new in &config.interfaces {
            for addr in [new.v4, new.v6].into_iter().flatten() {
                let wanted = (new.id, new.group, addr, new.dscp, new.ports.clone());
                let is_same = |old: &&Arc<BindAddress>| {
                    (old.interface, old.group, old.addr, old.dscp, old.ports.range()) == wanted
                };
                needed += usize::from(!in_use.iter().any(is_same));
            }
        }
        if needed > ADDRESSES_MAX { Err(TooManyAddresses) } else { Ok(()) }
    }

    /// Applies a new configuration: opens new bind addresses, and closes those that were removed or
    /// changed. Ports in use stay open. Must not be called concurrently.
    ///
    /// # Errors
    /// If closed bind addresses in use leave too little space for the new ones. Nothing changes then.
    pub(crate) fn update(&self, config: &Config) -> Result<(), TooManyAddresses> {
        let after = self.state.load_full().with(config, self.steering());
        if after.addresses.len() > ADDRESSES_MAX {
            return Err(TooManyAddresses);
        }
        self.state.store(Arc::new(after));
        Ok(())
    }

    /// The open bind address for a spec, with its index.
    pub(crate) fn find(&self, spec: SideSpec) -> Result<(usize, Arc<BindAddress>), MediaError> {
        let state = self.state.load();
        let fits = |(_, address): &(usize, &Arc<BindAddress>)| {
            !address.closed
                && address.interface == spec.interface
                && address.addr.local.is_ipv6() == spec.ipv6
        };
        let rank = |(_, address): &(usize, &Arc<BindAddress>)| match address.group {
            group if group == spec.group => 0,
            0 => 1,
            _ => 2,
        };
        let found = state.addresses.iter().enumerate().filter(fits).min_by_key(rank);
        found.map(|(index, address)| (index, Arc::clone(address))).ok_or(MediaError::NoAddress)
    }

    /// Returns a port pair to all pools of its address, because pools of a former and the current
    /// range may overlap.
    pub(crate) fn release(&self, address: usize, port: u16, free_at: Instant) {
        let state = self.state.load();
        let Some(local) = state.addresses.get(address).map(|d| d.addr.local) else { return };
        for address in state.addresses.iter().filter(|d| d.addr.local == local) {
            address.ports.release(port, free_at);
        }
    }

    /// Names the side that uses a pair of ports.
    pub(crate) fn give_to(&self, address: usize, port: u16, owner: SideId) {
        let state = self.state.load();
        let Some(local) = state.addresses.get(address).map(|d| d.addr.local) else { return };
        for address in state.addresses.iter().filter(|d| d.addr.local == local) {
            address.ports.give_to(port, owner);
        }
    }

    /// Whether media may be sent to `addr`.
    pub(crate) fn usable(&self, addr: SocketAddr) -> bool {
        let state = self.state.load();
        state.policy.allows(addr, state.own(addr))
    }

    /// See [`Policy::is_internal`].
    pub(crate) fn is_internal(&self, from: Option<IpAddr>, to: IpAddr) -> bool {
        self.state.load().policy.is_internal(from, to)
    }

    /// If `addr` names one of our media ports, by its local or advertised address, returns the port
    /// with its local address. SDP cannot name an internal port: another program may have its number.
    pub(crate) fn media_port(&self, addr: SocketAddr) -> Option<SocketAddr> {
        let state = self.state.load();
        let ip = addr.ip().to_canonical();
        let here = |address: &&Arc<BindAddress>| {
            let named = address.addr.local == ip || address.addr.advertise == ip;
            let is_open = !address.is_done() && !address.is_in_process;
            named && is_open && address.ports.contains(addr.port())
        };
        let mut addresses = state.addresses.iter().filter(here);
        // Several interfaces may advertise the same address; prefer the one where the port is in
        // use.
        let taken = addresses.clone().find(|address| address.ports.owner(addr.port()).is_some());
        let address = taken.or_else(|| addresses.next())?;
        Some(SocketAddr::new(address.addr.local, addr.port()))
    }

    /// The session side that owns a port returned by [`Addresses::media_port`].
    pub(crate) fn owner(&self, port: SocketAddr) -> Option<SideId> {
        let state = self.state.load();
        let mut addresses =
            state.addresses.iter().filter(|address| address.addr.local == port.ip());
        addresses.find_map(|address| address.ports.owner(port.port()))
    }

    /// The DSCP of a bind address for a kind of stream.
    pub(crate) fn dscp(&self, address: usize, kind: StreamKind) -> Option<u8> {
        self.state.load().addresses.get(address)?.dscp.of(kind)
    }

    /// Port counts of each address in use.
    pub(crate) fn counts(&self) -> Vec<(InterfaceId, IpAddr, PortCounts)> {
        let state = self.state.load();
        let open = |d: &Arc<BindAddress>| {
            let mut addresses = state.addresses.iter().filter(|o| !o.closed);
            addresses.any(|o| Arc::ptr_eq(&o.ports, &d.ports))
        };
        let shown = state.addresses.iter().filter(|d| !d.closed || !(d.is_done() || open(d)));
        shown.map(|d| (d.interface, d.addr.local, d.ports.counts(Instant::now()))).collect()
    }
}

impl State {
    fn with(&self, config: &Config, steering: Option<&Steering>) -> State {
        let mut addresses: Vec<Arc<BindAddress>> =
            self.addresses.iter().map(|d| closed(d)).collect();
        let seed = config.seed.wrapping_add(self.addresses.len() as u64);
        let wanted = config.interfaces.iter().flat_map(|interface| {
            let addrs = [interface.v4, interface.v6].into_iter().flatten();
            addrs.map(move |addr| (interface, addr))
        });
        for (nth, (interface, addr)) in wanted.enumerate() {
            let here = self.addresses.iter().filter(|d| d.addr.local == addr.local);
            let kept = here.clone().find(|d| d.ports.range() == interface.ports);
            let ports = kept.map_or_else(
                || {
                    let seed = seed.wrapping_add(nth as u64);
                    Arc::new(PortPool::new(&interface.ports, config.shards, seed))
                },
                |address| Arc::clone(&address.ports),
            );
            // A reused pool does not know which ports the address's other pools have allocated
            // while it was closed.
            here.filter(|d| !Arc::ptr_eq(&d.ports, &ports))
                .for_each(|d| ports.claim_from(&d.ports));
            let is_in_process = config.policy.is_in_process(interface);
            let address = Arc::new(BindAddress {
                free_bind: config.free_bind,
                interface: interface.id,
                group: interface.group,
                addr,
                dscp: interface.dscp,
                ports,
                row: if is_in_process { None } else { steering.and_then(|it| it.row(addr.local)) },
                is_in_process,
                closed: false,
            });
            // Reuse the index of the same bind address if it was closed, else that of a bind
            // address that is done.
            let same = |d: &Arc<BindAddress>| {
                d.closed
                    && (d.interface, d.group, d.addr, d.dscp)
                        == (address.interface, address.group, address.addr, address.dscp)
                    && Arc::ptr_eq(&d.ports, &address.ports)
            };
            // Skip bind addresses that close just now: a shard may be taking a port from them at
            // this moment.
            let free =
                || self.addresses.iter().zip(&addresses).position(|(a, b)| a.is_done() && b.closed);
            let position = addresses.iter().position(same).or_else(free);
            match position.and_then(|position| addresses.get_mut(position)) {
                Some(position) => *position = address,
                None => addresses.push(address),
            }
        }
        State { addresses, policy: Policy::new(config.policy.clone()) }
    }

    fn own(&self, addr: SocketAddr) -> Own {
        let ip = addr.ip().to_canonical();
        self.addresses
            .iter()
            .filter(|address| !address.is_done())
            .filter(|address| address.addr.local == ip || address.addr.advertise == ip)
            .map(
                |address| {
                    if address.ports.contains(addr.port()) { Own::MediaPort } else { Own::Host }
                },
            )
            .fold(Own::No, |found, own| match (found, own) {
                (Own::MediaPort, _) | (_, Own::MediaPort) => Own::MediaPort,
                (Own::Host, _) | (_, Own::Host) => Own::Host,
                (Own::No, Own::No) => Own::No,
            })
    }
}

fn closed(address: &BindAddress) -> Arc<BindAddress> {
    Arc::new(BindAddress {
        free_bind: address.free_bind,
        interface: address.interface,
        group: address.group,
        addr: address.addr,
        dscp: address.dscp,
        ports: Arc::clone(&address.ports),
        row: address.row,
        is_in_process: address.is_in_process,
        closed: true,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::config::{AddressPolicy, MediaInterface};

    fn addresses(allow_local: bool) -> Addresses {
        let addr = MediaAddr {
            local: IpAddr::from([192, 0, 2, 1]),
            advertise: IpAddr::from([198, 51, 100, 1]),
        };
        let interface = MediaInterface {
            id: InterfaceId(3),
            group: 0,
            v4: Some(addr),
            v6: None,
            ports: 10_000..=10_099,
            dscp: Dscp::default(),
        };
        let mut config = Config::new(vec![interface]);
        config.policy = AddressPolicy { allow_local, ..AddressPolicy::default() };
        Addresses::new(&config, None)
    }

    fn config(interfaces: &[(u16, u8, std::ops::RangeInclusive<u16>)]) -> Config {
        let interface = |(id, host, ports): &(u16, u8, std::ops::RangeInclusive<u16>)| {
            let local = IpAddr::from([192, 0, 2, *host]);
            MediaInterface {
                id: InterfaceId(*id),
                group: 0,
                v4: Some(MediaAddr { local, advertise: local }),
                v6: None,
                ports: ports.clone(),
                dscp: Dscp::default(),
            }
        };
        Config::new(interfaces.iter().map(interface).collect())
    }

    #[test]
    fn the_ports_of_a_call_are_in_its_address_group() {
        let side = |group: u32, last: u8| MediaInterface {
            group,
            ..config(&[(0, last, 30_000..=30_099)]).interfaces[0].clone()
        };
        let found = |sides: Vec<MediaInterface>, group: u32| {
            let addresses = Addresses::new(&Config::new(sides), None);
            let spec = SideSpec { group, ..spec(0) };
            addresses.find(spec).unwrap().1.group
        };
        let all = || vec![side(1, 1), side(2, 2), side(0, 3)];
        assert_eq!([1, 2, 0, 7].map(|group| found(all(), group)), [1, 2, 0, 0]);
        assert_eq!(found(vec![side(1, 1), side(2, 2)], 7), 1, "no address that does not float");
    }

    fn spec(id: u16) -> SideSpec {
        SideSpec { interface: InterfaceId(id), ipv6: false, group: 0 }
    }

    #[test]
    fn an_interface_that_goes_takes_back_what_it_gave() {
        let now = Instant::now();
        let addresses =
            Addresses::new(&config(&[(0, 1, 10_000..=10_003), (1, 2, 20_000..=20_003)]), None);
        let (index, address) = addresses.find(spec(1)).unwrap();
        let port = address.ports.take(0, now).unwrap();
        addresses.update(&config(&[(0, 1, 10_000..=10_003), (2, 3, 30_000..=30_003)])).unwrap();
        assert_eq!(addresses.find(spec(1)).err(), Some(MediaError::NoAddress));
        assert!(addresses.find(spec(2)).is_ok());
        let counts = addresses.counts();
        let used: Vec<(u16, usize)> = counts.iter().map(|(i, _, c)| (i.0, c.used)).collect();
        assert_eq!(used, [(0, 0), (1, 1), (2, 0)], "the one that goes still has a port out");
        addresses.release(index, port, now);
        let left: Vec<u16> = addresses.counts().iter().map(|(i, _, _)| i.0).collect();
        assert_eq!(left, [0, 2]);
        // The index of the closed bind address is used again.
        addresses.update(&config(&[(0, 1, 10_000..=10_003), (3, 4, 30_000..=30_003)])).unwrap();
        assert_eq!(addresses.find(spec(3)).unwrap().0, index);
    }

    #[test]
    fn a_range_that_grows_does_not_give_out_what_is_in_use() {
        let now = Instant::now();
        let addresses = Addresses::new(&config(&[(0, 1, 10_000..=10_003)]), None);
        let (old, address) = addresses.find(spec(0)).unwrap();
        let (a, b) = (address.ports.take(0, now).unwrap(), address.ports.take(0, now).unwrap());
        addresses.update(&config(&[(0, 1, 10_000..=10_007)])).unwrap();
        let (_, address) = addresses.find(spec(0)).unwrap();
        let mut fresh =
            vec![address.ports.take(0, now).unwrap(), address.ports.take(0, now).unwrap()];
        fresh.sort_unstable();
        assert_eq!(fresh, [10_004, 10_006]);
        assert_eq!(address.ports.take(0, now), None);
        // The port becomes available in the new range when the old call ends.
        addresses.release(old, a, now);
        assert_eq!(address.ports.take(0, now), Some(a));
        addresses.release(old, b, now);
        assert_eq!(address.ports.take(0, now), Some(b));
    }

    #[test]
    fn a_range_that_returns_does_not_give_out_what_is_in_use() {
        let now = Instant::now();
        let (small, large) =
            (config(&[(0, 1, 10_000..=10_001)]), config(&[(0, 1, 10_000..=10_003)]));
        let addresses = Addresses::new(&small, None);
        addresses.update(&large).unwrap();
        let (index, address) = addresses.find(spec(0)).unwrap();
        let taken = [address.ports.take(0, now), address.ports.take(0, now)];
        assert!(taken.contains(&Some(10_000)));
        addresses.update(&small).unwrap();
        let (_, address) = addresses.find(spec(0)).unwrap();
        assert_eq!(address.ports.take(0, now), None);
        // The quarantine holds in both ranges, and the later one counts.
        let later = now + Duration::from_secs(10);
        addresses.release(index, 10_000, later);
        assert_eq!(address.ports.take(0, now), None);
        assert_eq!(address.ports.take(0, later), Some(10_000));
        addresses.release(index, 10_000, later + Duration::from_secs(10));
        addresses.update(&large).unwrap();
        addresses.update(&small).unwrap();
        assert_eq!(addresses.find(spec(0)).unwrap().1.ports.take(0, later), None);
    }

    #[test]
    fn another_advertised_address_shares_the_ports() {
        let now = Instant::now();
        let before = config(&[(0, 1, 10_000..=10_003)]);
        let addresses = Addresses::new(&before, None);
        let (_, address) = addresses.find(spec(0)).unwrap();
        let taken = address.ports.take(0, now).unwrap();
        let mut after = before.clone();
        let nat = IpAddr::from([198, 51, 100, 7]);
        if let Some(addr) = &mut after.interfaces[0].v4 {
            addr.advertise = nat;
        }
        addresses.update(&after).unwrap();
        let (_, address) = addresses.find(spec(0)).unwrap();
        assert_eq!(address.addr.advertise, nat);
        assert_ne!(address.ports.take(0, now), Some(taken));
        assert_eq!(address.ports.take(0, now), None);
        assert_eq!(addresses.counts().len(), 1, "counted once");
        // Switching back and forth adds no bind addresses.
        for _ in 0..10 {
            addresses.update(&before).unwrap();
            addresses.update(&after).unwrap();
        }
        assert!(addresses.find(spec(0)).unwrap().0 < 2);
    }

    #[test]
    fn our_media_ports_are_never_usable_by_either_name() {
        for allow_local in [false, true] {
            let addresses = addresses(allow_local);
            for ip in [[192, 0, 2, 1], [198, 51, 100, 1]] {
                assert!(!addresses.usable(SocketAddr::from((ip, 10_001))));
                assert_eq!(addresses.usable(SocketAddr::from((ip, 5_000))), allow_local);
            }
            assert!(addresses.usable(SocketAddr::from(([192, 0, 2, 2], 10_001))));
        }
    }

    #[test]
    fn a_door_is_found_by_interface_and_family() {
        let addresses = addresses(false);
        let spec = |id, ipv6| SideSpec { interface: InterfaceId(id), ipv6, group: 0 };
        assert!(addresses.find(spec(3, false)).is_ok());
        assert_eq!(addresses.find(spec(3, true)).err(), Some(MediaError::NoAddress));
        assert_eq!(addresses.find(spec(4, false)).err(), Some(MediaError::NoAddress));
    }
}
