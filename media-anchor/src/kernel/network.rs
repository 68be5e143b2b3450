//! Next hops, devices and local addresses, and notices of their changes.
//!
//! Route lookups ask the kernel (RTM_GETROUTE), which applies policy rules, metrics and multipath.
//! Neighbours are not read: both kernel relays resolve them for each packet, so a changed link
//! address is used at once. `mend.rs` handles the notices, and `review.rs` the changes without one.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use hashbrown::{HashMap, HashSet};

use super::backend::Device;
use super::ipsec::Policies;
use super::netlink::{
    Attrs, Bus, MsgBuf, NLM_F_REQUEST, NetlinkSocket, NlMsgView, RecvError, ne32,
};
use super::plan::{NextHop, Reason};
use crate::offload::Flow;

/// Changes since the last poll.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    /// IPsec policies, or devices or addresses in use have changed: all flows must be planned again.
    pub(crate) all: bool,
    /// Devices have appeared, disappeared or changed.
    pub(crate) devices: bool,
    /// Destinations whose routes may have changed.
    pub(crate) prefixes: Vec<Prefix>,
}

impl Changes {
    pub(crate) fn is_empty(&self) -> bool {
        !self.all && !self.devices && self.prefixes.is_empty()
    }

    /// Whether the route to `dst` may have changed.
    pub(crate) fn touch(&self, dst: IpAddr) -> bool {
        self.all || self.prefixes.iter().any(|p| p.contains(dst))
    }
}

/// A destination prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Prefix {
    pub(crate) addr: IpAddr,
    pub(crate) len: u8,
}

impl Prefix {
    pub(crate) fn contains(&self, ip: IpAddr) -> bool {
        match (self.addr, ip) {
            (IpAddr::V4(a), IpAddr::V4(b)) => {
                let differ = a.to_bits() ^ b.to_bits();
                differ.leading_zeros() >= u32::from(self.len)
            }
            (IpAddr::V6(a), IpAddr::V6(b)) => {
                let differ = a.to_bits() ^ b.to_bits();
                differ.leading_zeros() >= u32::from(self.len)
            }
            (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => false,
        }
    }
}

/// The fields of a datagram by which the stack chooses its route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Route {
    /// One of our addresses, or one that will be ours after a takeover.
    pub(crate) src: IpAddr,
    pub(crate) dst: IpAddr,
    pub(crate) dscp: u8,
}

impl Route {
    pub(crate) fn new(src: SocketAddr, dst: SocketAddr, dscp: Option<u8>) -> Route {
        let (src, dst) = (src.ip().to_canonical(), dst.ip().to_canonical());
        Route { src, dst, dscp: dscp.unwrap_or(0) & 0x3f }
    }
}

/// The network stack as the relay needs it. The tests have an implementation without a kernel.
pub(crate) trait Network: Send {
    /// The next hop of a datagram. The answer may come from a cache.
    fn next_hop(&mut self, route: Route) -> Result<NextHop, Reason>;

    /// Empties that cache, and the one of the settings of devices.
    fn forget_routes(&mut self);

    /// The device that holds a local address, with its MTU.
    fn device_of(&self, local: IpAddr) -> Option<(Device, u32)>;

    /// A device by index, with its MTU.
    fn device(&self, index: u32) -> Option<(Device, u32)>;

    /// A device by name, with its MTU.
    fn named(&self, name: &str) -> Option<(Device, u32)>;

    /// Whether a device drops IPv4 packets whose sender is behind another device (`rp_filter = 1`).
    fn has_strict_reverse_path(&mut self, device: &Device) -> bool;

    /// Whether IPsec must see the packets of a flow.
    fn has_policy(&self, flow: &Flow) -> bool;

    /// Reads the pending notices.
    fn poll(&mut self) -> Changes;
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Link {
    device: Device,
    up: bool,
    /// Its change is the only notice that the kernel now skips, or again uses, the link's routes.
    has_carrier: bool,
    loopback: bool,
    mtu: u32,
    /// For a VLAN device, the device below it.
    vlan_of: Option<u32>,
}

/// The network stack of the calling thread's network namespace.
pub(crate) struct Stack {
    requests: NetlinkSocket,
    notices: NetlinkSocket,
    buf: MsgBuf,
    links: HashMap<u32, Link>,
    /// Names of devices that are configured to have a wire.
    wires: Vec<String>,
    addrs: HashMap<IpAddr, u32>,
    hops: HashMap<Route, Result<NextHop, Reason>>,
    /// The answers of [`Network::has_strict_reverse_path`], by device.
    strict: HashMap<u32, bool>,
    /// The devices to which a lookup has led.
    used: HashSet<u32>,
    policies: Option<Policies>,
}

pub(super) const GROUPS: u32 = group(1) // links
    | group(5) | group(7) | group(8) // IPv4 addresses, routes, rules
    | group(9) | group(11) | group(19) // IPv6 addresses, routes, rules
    | group(32); // next hop objects

pub(super) const fn group(number: u32) -> u32 {
    1 << (number - 1)
}

/// Maximum number of cached lookups. The cache is cleared when it is full.
const HOPS_MAX: usize = 65_536;
/// Maximum number of changed prefixes. Beyond it, all flows are planned again.
const PREFIXES_MAX: usize = 64;
/// Maximum number of notices read in one poll. The next poll reads the rest.
const NOTICES_MAX: usize = 1_000;

const RTM_F_CLONED: u32 = 0x200;
const RTA_DST: u16 = 1;
const RTA_SRC: u16 = 2;
const RTA_OIF: u16 = 4;
const RTA_GATEWAY: u16 = 5;
const RTA_METRICS: u16 = 8;
const RTA_VIA: u16 = 18;
const RTA_IP_PROTO: u16 = 27;
const UDP: u8 = 17;
const RTAX_MTU: u16 = 2;
const RTMSG_LEN: usize = 12;
const IFINFO_LEN: usize = 16;
const IFADDR_LEN: usize = 8;

impl Stack {
    /// Opens the sockets and reads devices and addresses. The devices in `wires` are treated as
    /// having a wire.
    pub(crate) fn open(wires: &[String]) -> io::Result<Self> {
        let mut stack = Stack {
            requests: NetlinkSocket::open(Bus::Route, 0)?,
            notices: NetlinkSocket::open(Bus::Route, GROUPS)?,
            buf: MsgBuf::new(),
            links: HashMap::new(),
            wires: wires.to_vec(),
            addrs: HashMap::new(),
            hops: HashMap::new(),
            strict: HashMap::new(),
            used: HashSet::new(),
            policies: None,
        };
        stack.refresh()?;
        Ok(stack)
    }

    /// Follows the IPsec policies too.
    pub(crate) fn with_policies(self) -> io::Result<Self> {
        Ok(Stack { policies: Policies::open()?, ..self })
    }

    /// Reads devices and addresses again, and returns the changes. Changes of unused devices do not
    /// affect all flows, because container hosts add and remove devices all the time.
    fn refresh(&mut self) -> io::Result<Changes> {
        let mut links = HashMap::new();
        self.requests.dump(libc::RTM_GETLINK, &[0; IFINFO_LEN], &[], |message| {
            if let Some(link) = parse_link(message) {
                links.insert(link.device.index, link);
            }
        })?;
        for link in links.values_mut() {
            link.device.wire |= self.wires.contains(&link.device.name);
        }
        let parents: Vec<u32> = links.values().filter_map(|l: &Link| l.vlan_of).collect();
        for parent in parents {
            if let Some(link) = links.get_mut(&parent) {
                link.device.vlan_parent = true;
            }
        }
        let mut addrs = HashMap::new();
        self.requests.dump(libc::RTM_GETADDR, &[0; IFADDR_LEN], &[], |message| {
            if let Some((ip, index)) = parse_addr(message) {
                // Several devices may have the same link-local address, and media does not use
                // them.
                if !is_link_local(ip) {
                    addrs.entry(ip).or_insert(index);
                }
            }
        })?;
        let differs = |index: &u32| self.links.get(index) != links.get(index);
        let changed: Vec<u32> = self.links.keys().copied().filter(|i| differs(i)).collect();
        let came = links.keys().any(|index| !self.links.contains_key(index));
        let changes = Changes {
            all: addrs != self.addrs || changed.iter().any(|index| self.used.contains(index)),
            devices: came || !changed.is_empty(),
            prefixes: Vec::new(),
        };
        self.used.retain(|index| links.contains_key(index));
        self.links = links;
        self.addrs = addrs;
        Ok(changes)
    }

    fn look_up(&mut self, Route { src, dst, dscp }: Route) -> Result<NextHop, Reason> {
        // Policy rules may depend on the source. On a standby node the address is not ours yet, and
        // the kernel refuses a lookup with it.
        let src = self.addrs.contains_key(&src).then_some(src);
        self.buf.clear();
        let seq = self.requests.next_seq();
        let family = if dst.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
        let bits: u8 = if dst.is_ipv4() { 32 } else { 128 };
        let mut header = [0u8; RTMSG_LEN];
        header[0] = u8::try_from(family).unwrap_or(0);
        header[1] = bits;
        header[2] = if src.is_some() { bits } else { 0 };
        header[3] = dscp << 2;
        self.buf.message(libc::RTM_GETROUTE, NLM_F_REQUEST, seq, &header);
        self.buf.attr_ip(RTA_DST, dst);
        if let Some(src) = src {
            self.buf.attr_ip(RTA_SRC, src);
        }
        self.buf.attr(RTA_IP_PROTO, &[UDP]);
        self.buf.finish();
        let hop = self.requests.ask(&self.buf, seq, |reply| match reply.errno() {
            Some(libc::EACCES | libc::EINVAL) => Err(Reason::Blocked),
            Some(_) => Err(Reason::NoRoute),
            None => parse_hop(reply, dst),
        });
        let hop = hop.unwrap_or(Err(Reason::NoRoute))?;
        self.used.insert(hop.oif);
        let link = self.links.get(&hop.oif).filter(|l| l.up).ok_or(Reason::DeviceDown)?;
        if link.loopback {
            return Err(Reason::LocalDestination);
        }
        Ok(NextHop { mtu: hop.mtu.min(link.mtu), ..hop })
    }

    /// The Ethernet devices that are up.
    pub(crate) fn ethernet(&self) -> impl Iterator<Item = &Device> {
        let links = self.links.values().filter(|l| l.up && !l.loopback);
        links.map(|l| &l.device).filter(|d| d.ethernet)
    }

    fn shown(&self, index: u32) -> Option<(Device, u32)> {
        let link = self.links.get(&index).filter(|l| l.up)?;
        Some((link.device.clone(), link.mtu))
    }
}

impl Network for Stack {
    fn next_hop(&mut self, route: Route) -> Result<NextHop, Reason> {
        if let Some(known) = self.hops.get(&route) {
            return *known;
        }
        let found = self.look_up(route);
        if self.hops.len() >= HOPS_MAX {
            self.hops.clear();
        }
        self.hops.insert(route, found);
        found
    }

    fn forget_routes(&mut self) {
        self.hops.clear();
        self.strict.clear();
    }

    fn has_strict_reverse_path(&mut self, device: &Device) -> bool {
        *self.strict.entry(device.index).or_insert_with(|| {
            // The higher of both values applies: 0 is off, 1 strict and 2 loose.
            let modes = ["all", &device.name].map(|name| {
                let mode = std::fs::read(format!("/proc/sys/net/ipv4/conf/{name}/rp_filter"));
                mode.ok().and_then(|mode| mode.first().copied())
            });
            modes[0].max(modes[1]) == Some(b'1')
        })
    }

    fn device_of(&self, local: IpAddr) -> Option<(Device, u32)> {
        self.shown(*self.addrs.get(&local)?)
    }

    fn device(&self, index: u32) -> Option<(Device, u32)> {
        self.shown(index)
    }

    fn named(&self, name: &str) -> Option<(Device, u32)> {
        let link = self.links.values().find(|l| l.device.name == name)?;
        self.shown(link.device.index)
    }

    fn has_policy(&self, flow: &Flow) -> bool {
        self.policies.as_ref().is_some_and(|policies| policies.cover(flow))
    }

    fn poll(&mut self) -> Changes {
        let all = self.policies.as_mut().is_some_and(Policies::poll);
        let mut changes = Changes { all, ..Changes::default() };
        let mut look_again = false;
        for _ in 0..NOTICES_MAX {
            match self.notices.recv() {
                Ok(messages) => {
                    for message in messages {
                        match notice(&message, &self.addrs) {
                            Notice::Nothing => {}
                            Notice::Links => look_again = true,
                            Notice::Everything => changes.all = true,
                            Notice::Route(prefix) => changes.prefixes.push(prefix),
                        }
                    }
                }
                Err(RecvError::Empty) => break,
                Err(RecvError::Overrun) => {
                    look_again = true;
                    changes.all = true;
                }
                Err(RecvError::Errno(errno)) => {
                    tracing::warn!(%errno, "route notices can't be read");
                    break;
                }
            }
        }
        if look_again {
            match self.refresh() {
                Ok(seen) => {
                    changes.all |= seen.all;
                    changes.devices = seen.devices;
                }
                Err(error) => tracing::warn!(%error, "devices and addresses can't be read"),
            }
        }
        changes.all |= changes.prefixes.len() > PREFIXES_MAX;
        if !changes.is_empty() {
            self.hops.retain(|route, hop| hop.is_ok() && !changes.touch(route.dst));
        }
        changes
    }
}

fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

enum Notice {
    Nothing,
    Links,
    Everything,
    Route(Prefix),
}

/// `addrs` has the known local addresses, each with its device.
fn notice(message: &NlMsgView<'_>, addrs: &HashMap<IpAddr, u32>) -> Notice {
    // The lifetime of each floating address is renewed many times a second.
    if parse_addr(message).is_some_and(|(ip, index)| addrs.get(&ip) == Some(&index)) {
        return Notice::Nothing;
    }
    match message.kind {
        libc::RTM_NEWLINK | libc::RTM_DELLINK | libc::RTM_NEWADDR | libc::RTM_DELADDR => {
            Notice::Links
        }
        libc::RTM_NEWROUTE | libc::RTM_DELROUTE => parse_prefix(message),
        // A change of rules or next hop objects.
        _ => Notice::Everything,
    }
}

fn parse_prefix(message: &NlMsgView<'_>) -> Notice {
    let Some(header) = message.payload.get(..RTMSG_LEN) else { return Notice::Everything };
    if header.get(8..12).and_then(ne32).is_some_and(|flags| flags & RTM_F_CLONED != 0) {
        return Notice::Nothing;
    }
    let len = header[1];
    let dst = Attrs::new(message.after(RTMSG_LEN)).find(RTA_DST).and_then(parse_ip);
    let any = match i32::from(header[0]) {
        libc::AF_INET => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        libc::AF_INET6 => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        _ => return Notice::Nothing,
    };
    Notice::Route(Prefix { addr: dst.unwrap_or(any), len })
}

fn parse_hop(message: &NlMsgView<'_>, dst: IpAddr) -> Result<NextHop, Reason> {
    let kind = *message.payload.get(7).ok_or(Reason::NoRoute)?;
    match kind {
        libc::RTN_UNICAST => {}
        libc::RTN_LOCAL | libc::RTN_ANYCAST => return Err(Reason::LocalDestination),
        libc::RTN_BLACKHOLE | libc::RTN_UNREACHABLE | libc::RTN_PROHIBIT => {
            return Err(Reason::Blocked);
        }
        libc::RTN_BROADCAST | libc::RTN_MULTICAST => return Err(Reason::Address),
        _ => return Err(Reason::NoRoute),
    }
    let attrs = Attrs::new(message.after(RTMSG_LEN));
    if attrs.find(RTA_VIA).is_some() {
        return Err(Reason::GatewayFamily);
    }
    let oif = attrs.find(RTA_OIF).and_then(ne32).ok_or(Reason::NoRoute)?;
    let via = attrs.find(RTA_GATEWAY).and_then(parse_ip).unwrap_or(dst);
    let mtu = attrs.nested(RTA_METRICS).and_then(|m| m.find(RTAX_MTU)).and_then(ne32);
    Ok(NextHop { oif, via, mtu: mtu.filter(|m| *m > 0).unwrap_or(u32::MAX) })
}

fn parse_link(message: &NlMsgView<'_>) -> Option<Link> {
    const IFLA_IFNAME: u16 = 3;
    const IFLA_MTU: u16 = 4;
    const IFLA_LINK: u16 = 5;
    const IFLA_LINKINFO: u16 = 18;
    const IFLA_INFO_KIND: u16 = 1;
    const IFLA_PARENT_DEV_BUS_NAME: u16 = 57;
    if message.kind != libc::RTM_NEWLINK {
        return None;
    }
    let header = message.payload.get(..IFINFO_LEN)?;
    let hardware = u16::from_ne_bytes(header.get(2..4)?.try_into().ok()?);
    let index = header.get(4..8).and_then(ne32)?;
    let flags = header.get(8..12).and_then(ne32)?;
    let attrs = Attrs::new(message.after(IFINFO_LEN));
    let name = attrs.find(IFLA_IFNAME)?;
    let name = std::str::from_utf8(name.split(|b| *b == 0).next()?).ok()?.to_owned();
    let kind = attrs.nested(IFLA_LINKINFO).and_then(|i| i.find(IFLA_INFO_KIND));
    let is_vlan = kind.is_some_and(|k| k.starts_with(b"vlan"));
    let below = attrs.find(IFLA_LINK).and_then(ne32).filter(|_| is_vlan);
    let has = |flag: libc::c_int| flags & flag.unsigned_abs() != 0;
    Some(Link {
        device: Device {
            name,
            index,
            ethernet: hardware == libc::ARPHRD_ETHER,
            vlan_parent: false,
            // Devices on a hypervisor's bus do not count, because other guests may leave checksums
            // unfinished.
            wire: attrs.find(IFLA_PARENT_DEV_BUS_NAME).is_some_and(|bus| bus.starts_with(b"pci")),
        },
        up: has(libc::IFF_UP),
        has_carrier: has(libc::IFF_RUNNING),
        loopback: has(libc::IFF_LOOPBACK),
        mtu: attrs.find(IFLA_MTU).and_then(ne32)?,
        vlan_of: below,
    })
}

fn parse_addr(message: &NlMsgView<'_>) -> Option<(IpAddr, u32)> {
    const IFA_ADDRESS: u16 = 1;
    const IFA_LOCAL: u16 = 2;
    if message.kind != libc::RTM_NEWADDR {
        return None;
    }
    let index = message.payload.get(4..8).and_then(ne32)?;
    let attrs = Attrs::new(message.after(IFADDR_LEN));
    let ip = attrs.find(IFA_LOCAL).or_else(|| attrs.find(IFA_ADDRESS)).and_then(parse_ip)?;
    Some((ip, index))
}

fn parse_ip(raw: &[u8]) -> Option<IpAddr> {
    match raw.len() {
        4 => <[u8; 4]>::try_from(raw).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(raw).ok().map(IpAddr::from),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_renewal_of_a_known_address_on_its_device_is_ignored() {
        let known = HashMap::from([(IpAddr::from([192, 0, 2, 1]), 7)]);
        let is_ignored = |kind, host: u8, device: u32| {
            let header = [[2, 32, 0, 0], device.to_ne_bytes()];
            // IFA_LOCAL, with its length before it.
            let attribute = [8_u16, 2].map(u16::to_ne_bytes);
            let payload =
                [header.as_flattened(), attribute.as_flattened(), &[192, 0, 2, host]].concat();
            let message = NlMsgView { kind, flags: 0, seq: 0, payload: &payload };
            matches!(notice(&message, &known), Notice::Nothing)
        };
        assert!(is_ignored(libc::RTM_NEWADDR, 1, 7));
        assert!(!is_ignored(libc::RTM_NEWADDR, 2, 7));
        assert!(!is_ignored(libc::RTM_NEWADDR, 1, 8));
        assert!(!is_ignored(libc::RTM_DELADDR, 1, 7));
    }

    #[test]
    fn prefixes_contain_by_their_length() {
        let prefix = |s: &str, len| Prefix { addr: s.parse().expect("address"), len };
        let ip = |s: &str| s.parse::<IpAddr>().expect("address");
        for (p, addr, inside) in [
            (prefix("0.0.0.0", 0), "203.0.113.9", true),
            (prefix("192.0.2.0", 24), "192.0.2.255", true),
            (prefix("192.0.2.0", 24), "192.0.3.0", false),
            (prefix("192.0.2.1", 32), "192.0.2.1", true),
            (prefix("192.0.2.1", 32), "192.0.2.0", false),
            (prefix("0.0.0.0", 0), "2001:db8::1", false),
            (prefix("2001:db8::", 32), "2001:db8:ffff::1", true),
            (prefix("2001:db8::", 32), "2001:db9::1", false),
            (prefix("::", 0), "2001:db9::1", true),
        ] {
            assert_eq!(p.contains(ip(addr)), inside, "{p:?} {addr}");
        }
    }
}
