//! Checks that the packets of each floating address leave by its own device.
//!
//! Linux chooses the device by the destination, unless a rule names the source. A cloud drops a packet
//! whose source does not belong to the network interface, so the peer would get no answer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use nix::net::if_::{InterfaceFlags, if_nametoindex};

use super::tables::{Egress, Tables};
use crate::provider::{Address, Failure, Group, Notes};

/// The known peers of each local address.
pub type Peers = BTreeMap<IpAddr, BTreeSet<IpAddr>>;

/// For each family its unspecified address, and one that stands for the Internet: nobody routes these
/// ranges for documentation by themselves (RFC 5737, RFC 3849). Nothing is sent to them.
const FAMILIES: [(IpAddr, IpAddr); 2] = [
    (IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V4(Ipv4Addr::new(203, 0, 113, 254))),
    (
        IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1)),
    ),
];

const UNTRIED_PEERS: &str = "not tried: phones, and peers with names";

/// The names of the machine's network interfaces in the cloud, by index. Tunnels, dummy devices and
/// loopback are not among them.
type Interfaces = BTreeMap<u32, String>;

/// Reads this machine's routes, and sends nothing.
///
/// # Errors
/// If a known peer would get no packet from an address, or the default route of a public address leaves
/// by another interface.
pub async fn check_return_paths(groups: &[Group], peers: &Peers) -> Result<Notes, Failure> {
    let interfaces = interfaces()?;
    let mut notes = Notes::new();
    for (any, internet) in FAMILIES {
        let addresses = groups.iter().flat_map(|group| &group.addresses);
        let addresses: Vec<&Address> =
            addresses.filter(|a| a.ip.is_ipv4() == any.is_ipv4()).collect();
        if addresses.is_empty() {
            continue;
        }
        let tables = match Tables::read(any).await {
            Ok(tables) => tables,
            Err(error) => {
                notes.push(format!("not tried: the routes of this machine: {error}"));
                continue;
            }
        };
        for address in addresses {
            let path = ReturnPath { address, tables: &tables, interfaces: &interfaces };
            for peer in peers.get(&address.ip).into_iter().flatten() {
                notes.extend(path.check_peer(*peer)?);
            }
            notes.extend(path.check_default(internet)?);
            if tables.is_made_local(address.ip) {
                notes.push(format!("another program has added a local route for {}, so a standby answers at it: turn that off", address.ip));
            }
        }
    }
    // Many peers have the same note.
    notes.dedup();
    Ok(notes)
}

struct ReturnPath<'a> {
    address: &'a Address,
    tables: &'a Tables,
    interfaces: &'a Interfaces,
}

impl ReturnPath<'_> {
    fn check_peer(&self, peer: IpAddr) -> Result<Option<String>, Failure> {
        let ip = self.address.ip;
        if peer.is_ipv4() != ip.is_ipv4() {
            return Ok(None);
        }
        let egress = self.tables.egress(ip, peer);
        if egress == Egress::Unreachable {
            return Err(Failure::new(format!("there is no route from {ip} to the peer {peer}")));
        }
        match self.detour(egress) {
            Some(detour) => {
                Err(Failure::new(format!("the route from {ip} to the peer {peer} {detour}")))
            }
            None => Ok(self.note_unknown(egress)),
        }
    }

    /// An address without a public one may have no peers beyond its own routes.
    fn check_default(&self, internet: IpAddr) -> Result<Option<String>, Failure> {
        let Address { ip, advertise, .. } = self.address;
        let egress = self.tables.egress(*ip, internet);
        if egress == Egress::Unreachable {
            return Ok(Some(format!("{UNTRIED_PEERS}. There is no default route from {ip}")));
        }
        let Some(detour) = self.detour(egress) else { return Ok(self.note_unknown(egress)) };
        match advertise {
            Some(_) => Err(Failure::new(format!("the default route from {ip} {detour}"))),
            None => Ok(Some(format!("{UNTRIED_PEERS}. The default route from {ip} {detour}"))),
        }
    }

    fn note_unknown(&self, egress: Egress) -> Option<String> {
        let ip = self.address.ip;
        (egress == Egress::Unknown).then(|| {
            format!("not tried: routes from {ip} with several next hops, or behind a goto")
        })
    }

    /// Describes a route by another network interface than that of the address.
    fn detour(&self, egress: Egress) -> Option<String> {
        let Egress::Device(index) = egress else { return None };
        let other = self.interfaces.get(&index)?;
        let own = &self.address.device;
        let is_interface = self.interfaces.values().any(|name| name == own);
        (is_interface && other != own).then(|| {
            format!("leaves by {other}, where the cloud drops it: add a routing rule for {own}")
        })
    }
}

fn interfaces() -> Result<Interfaces, Failure> {
    let virtual_flags =
        InterfaceFlags::IFF_LOOPBACK | InterfaceFlags::IFF_NOARP | InterfaceFlags::IFF_POINTOPOINT;
    let devices = nix::ifaddrs::getifaddrs().map_err(|error| Failure::of(&error))?;
    // The other entries are addresses, which may have labels in place of names.
    let links = devices.filter(|device| device.address.is_some_and(|a| a.as_link_addr().is_some()));
    let names =
        links.filter(|link| !link.flags.intersects(virtual_flags)).map(|link| link.interface_name);
    Ok(names.filter_map(|name| Some((if_nametoindex(name.as_str()).ok()?, name))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routing::namespace::{self, ip};

    const FLOATING: &str = "10.0.1.50";
    const PEER: &str = "198.51.100.7";

    /// The machine's first interface has the default route, and the floating address is on the second.
    fn two_interfaces() -> Group {
        ip("link add first up type veth peer name second");
        ip("link set second up");
        ip("address add 10.0.0.5/24 dev first");
        ip("address add 10.0.1.5/24 dev second");
        ip("route add default via 10.0.0.1 metric 100");
        ip("route add default via 10.0.1.1 metric 200");
        namespace::group(FLOATING, "second")
    }

    async fn check(group: &Group, peers: &[&str]) -> Result<String, String> {
        let peers = peers.iter().map(|peer| peer.parse().unwrap()).collect();
        let peers = [(group.addresses[0].ip, peers)].into();
        let result = check_return_paths(std::slice::from_ref(group), &peers).await;
        result.map(|notes| notes.join("\n")).map_err(|failure| failure.to_string())
    }

    #[test]
    fn the_way_to_a_peer_is_that_which_the_kernel_takes_once_the_address_is_there() {
        for (changes, is_right) in [
            ("", false),
            ("route add 198.51.100.0/24 via 10.0.1.1", true),
            ("rule add from 10.0.1.50 lookup 700", true),
            ("rule add from 10.0.1.0/24 iif lo lookup 700", true),
            ("rule add from 10.0.1.5 lookup 700", false),
            ("rule add to 198.51.100.7 lookup 700", true),
            ("rule add to 198.51.100.7 ipproto tcp dport 8086 lookup 700", false),
            ("rule add fwmark 1 lookup 700", false),
            ("rule add not fwmark 1 lookup 700", true),
            ("rule add lookup 700 suppress_prefixlength 0", false),
            ("rule add from 10.0.1.50 lookup 700, rule add lookup main", false),
            ("rule add from 10.0.1.50 lookup 700, rule add lookup 9", true),
            ("rule add lookup 700, route add throw 198.51.100.0/24 table 700", false),
            ("rule add lookup 700, route add unreachable 198.51.100.0/24 table 700", false),
            ("rule add lookup 700, rule add prohibit", false),
            ("route flush default", false),
        ] {
            namespace::run(async move || {
                let group = two_interfaces();
                ip("route add default via 10.0.1.1 table 700");
                changes.split_terminator(", ").for_each(|change| drop(ip(change)));
                let result = check(&group, &[PEER, "10.0.1.9", "2001:db8::1"]).await;
                ip(&format!("address add {FLOATING} dev second"));
                let kernel = namespace::try_ip(&format!("route get {PEER} from {FLOATING}"));
                assert_eq!(
                    kernel.is_ok_and(|egress| egress.contains("dev second")),
                    is_right,
                    "{changes}"
                );
                assert_eq!(result.is_ok(), is_right, "{changes}: {result:?}");
            });
        }
    }

    #[test]
    fn a_default_route_by_another_interface_fails_a_public_address_and_is_a_note_for_others() {
        namespace::run(async || {
            let mut group = two_interfaces();
            ip("route add 10.9.0.7 dev first");
            let note = check(&group, &["10.0.1.9", "10.0.0.5", "10.9.0.7"]).await.unwrap();
            assert!(note.starts_with("not tried: phones") && note.contains("by first"), "{note}");
            group.addresses[0].advertise = Some([203, 0, 113, 10].into());
            let failure = "the default route from 10.0.1.50 leaves by first, where the cloud drops it: \
                           add a routing rule for second";
            assert_eq!(check(&group, &[]).await, Err(failure.to_owned()));
            ip("link set first arp off");
            assert_eq!(check(&group, &[PEER]).await, Ok(String::new()), "a tunnel");
        });
    }

    #[test]
    fn a_way_that_the_check_cannot_follow_is_one_note() {
        for (change, words) in [
            ("route add default nexthop via 10.0.0.1 nexthop via 10.0.1.1", "several next hops"),
            ("rule add priority 7 goto 32766", "goto"),
            ("route add 198.51.100.0/24 via 10.0.1.1", "no default route"),
        ] {
            namespace::run(async move || {
                let group = two_interfaces();
                ip("route flush default");
                ip(change);
                let notes = check(&group, &[PEER, "198.51.100.8"]).await.unwrap();
                assert!(notes.starts_with("not tried") && notes.contains(words), "{notes}");
                assert_eq!(notes.lines().count(), 1, "{notes}");
            });
        }
    }

    #[test]
    fn ipv6_has_its_own_routes() {
        namespace::run(async || {
            two_interfaces();
            ip("route add 2001:db8:7::/48 dev first");
            ip("route add ::/0 dev second table 7");
            let group = namespace::group("2001:db8::50", "second");
            assert!(check(&group, &["2001:db8:7::1"]).await.unwrap_err().contains("by first"));
            ip("-6 rule add from 2001:db8::50 lookup 7");
            assert_eq!(check(&group, &["2001:db8:7::1"]).await, Ok(String::new()));
        });
    }

    #[test]
    fn the_local_route_of_a_guest_agent_is_named() {
        namespace::run(async || {
            two_interfaces();
            let group = namespace::group(FLOATING, "first");
            ip(&format!("address add {FLOATING} dev first"));
            assert_eq!(check(&group, &[PEER]).await, Ok(String::new()));
            ip(&format!("address del {FLOATING}/32 dev first"));
            ip(&format!("route add local {FLOATING} dev first proto 66"));
            assert!(check(&group, &[PEER]).await.unwrap().contains("a local route for 10.0.1.50"));
        });
    }
}
