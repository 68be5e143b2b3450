//! A copy of the kernel's routing rules and routes, and a look-up in it.
//!
//! The kernel's own look-up refuses a source address that the machine does not have, and a standby must
//! know its route before it gets the address.

use std::io;
use std::net::IpAddr;

use futures_util::{StreamExt as _, TryStreamExt as _};
use rtnetlink::Handle;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteMessage, RouteProtocol, RouteType,
};
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleFlags, RuleMessage};
use sbc_base::cidr::Cidr;

use super::with_netlink;

const ROUTES_MAX: usize = 16_384;
const LOCAL_TABLE: u32 = 255;

/// The handling of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Egress {
    /// It leaves by the device with this index.
    Device(u32),
    Unreachable,
    /// It stays on this machine, or goes to one of its containers.
    Local,
    /// Its route has several next hops, or a rule jumps to another one.
    Unknown,
}

#[derive(Debug)]
struct Route {
    table: u32,
    destination: Cidr,
    metric: u32,
    /// `None` for a route that sends the look-up on to the next rule.
    egress: Option<Egress>,
    /// Whether a program has made its destination local, without an address on a device.
    is_foreign_local: bool,
}

/// The rules, in the order of their priority, and the routes of one address family.
#[derive(Debug)]
pub(super) struct Tables {
    rules: Vec<RuleMessage>,
    routes: Vec<Route>,
}

impl Tables {
    /// Reads those of the family of `any`, which is its unspecified address.
    pub(super) async fn read(any: IpAddr) -> io::Result<Tables> {
        let tables = with_netlink(|netlink| Tables::dump(netlink, any)).await?;
        if tables.routes.len() >= ROUTES_MAX {
            return Err(io::Error::other("there are too many"));
        }
        Ok(tables)
    }

    async fn dump(netlink: Handle, any: IpAddr) -> Result<Tables, rtnetlink::Error> {
        let family = if any.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
        let rules = netlink.rule().dump().match_family(family).execute().try_collect().await?;
        let routes = netlink.route().dump().match_family(family).execute().take(ROUTES_MAX);
        let routes = routes.map_ok(move |message| route(&message, any)).try_collect().await?;
        Ok(Tables { rules, routes })
    }

    /// The path of an unmarked packet that this machine sends.
    pub(super) fn egress(&self, from: IpAddr, to: IpAddr) -> Egress {
        for rule in self.rules.iter().filter(|rule| selects(rule, from, to)) {
            let egress = match rule.header.action {
                RuleAction::ToTable => self.look_up(rule, to),
                RuleAction::BlackHole | RuleAction::Unreachable | RuleAction::Prohibit => {
                    Some(Egress::Unreachable)
                }
                RuleAction::Goto => Some(Egress::Unknown),
                _ => None,
            };
            if let Some(egress) = egress {
                return egress;
            }
        }
        Egress::Unreachable
    }

    fn look_up(&self, rule: &RuleMessage, to: IpAddr) -> Option<Egress> {
        let mut table = u32::from(rule.header.table);
        let mut suppressed = None;
        for attribute in &rule.attributes {
            match attribute {
                RuleAttribute::Table(id) => table = *id,
                // All bits are set if the rule suppresses nothing.
                RuleAttribute::SuppressPrefixLen(bits) => suppressed = u8::try_from(*bits).ok(),
                _ => {}
            }
        }
        let routes = self.routes.iter().filter(|r| r.table == table && r.destination.contains(to));
        let best =
            routes.min_by_key(|r| (std::cmp::Reverse(r.destination.prefix_len()), r.metric))?;
        if suppressed.is_some_and(|bits| best.destination.prefix_len() <= bits) {
            return None;
        }
        best.egress
    }

    /// Whether the machine accepts all packets for an address, although no device has it.
    pub(super) fn is_made_local(&self, ip: IpAddr) -> bool {
        self.routes.iter().any(|route| route.is_foreign_local && route.destination.contains(ip))
    }
}

fn selects(rule: &RuleMessage, from: IpAddr, to: IpAddr) -> bool {
    let is_met = |attribute: &RuleAttribute| match attribute {
        RuleAttribute::Source(net) => Cidr::new(*net, rule.header.src_len).contains(from),
        RuleAttribute::Destination(net) => Cidr::new(*net, rule.header.dst_len).contains(to),
        RuleAttribute::IifName(device) => device == "lo",
        RuleAttribute::FwMark(mark) => *mark == 0,
        // These select only some packets of a call, or none.
        RuleAttribute::OifName(_)
        | RuleAttribute::L3MDev
        | RuleAttribute::TunId(_)
        | RuleAttribute::UidRange(_)
        | RuleAttribute::IpProtocol(_)
        | RuleAttribute::SourcePortRange(_)
        | RuleAttribute::DestinationPortRange(_) => false,
        _ => true,
    };
    let is_selected = rule.header.tos == 0 && rule.attributes.iter().all(is_met);
    is_selected != rule.header.flags.contains(RuleFlags::Invert)
}

fn route(message: &RouteMessage, any: IpAddr) -> Route {
    let header = &message.header;
    let mut table = u32::from(header.table);
    let mut network = any;
    let mut metric = 0;
    let mut device = None;
    let mut has_gateway = false;
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Table(id) => table = *id,
            RouteAttribute::Destination(RouteAddress::Inet(ip)) => network = (*ip).into(),
            RouteAttribute::Destination(RouteAddress::Inet6(ip)) => network = (*ip).into(),
            RouteAttribute::Priority(value) => metric = *value,
            RouteAttribute::Oif(index) => device = Some(*index),
            RouteAttribute::Gateway(_) | RouteAttribute::Via(_) => has_gateway = true,
            _ => {}
        }
    }
    let destination = Cidr::new(network, header.destination_prefix_length);
    // Network plugins reach each pod of the machine by such a route.
    let is_container = !has_gateway && destination == Cidr::host(network);
    let egress = match header.kind {
        RouteType::Unicast if !is_container => Some(device.map_or(Egress::Unknown, Egress::Device)),
        RouteType::BlackHole | RouteType::Unreachable | RouteType::Prohibit => {
            Some(Egress::Unreachable)
        }
        RouteType::Throw => None,
        _ => Some(Egress::Local),
    };
    let is_foreign_local = table == LOCAL_TABLE
        && header.kind == RouteType::Local
        && header.protocol != RouteProtocol::Kernel;
    Route { table, destination, metric, egress, is_foreign_local }
}
