//! The effect of `[[cluster.address]]` on the interfaces.

use std::collections::BTreeSet;
use std::net::IpAddr;

use sbc_contract::net::{Host, Interface};
use sbc_contract::routing::RoutingConfig;
use toml::Spanned;

use super::convert::Context;
use super::directory::Directory;
use super::interface::InterfaceParts;
use super::raw;

/// The address group that a listener belongs to; 0 if its address does not float. One that listens on
/// all addresses belongs to the group of the address that it advertises, or of the first one.
pub(super) fn group_of(file: &raw::File, local: IpAddr, advertised: Option<&Host>) -> u32 {
    let row = match advertised {
        _ if !local.is_unspecified() => rows(file).find(|row| row.address == local),
        Some(Host::Ip(ip)) => {
            let named = rows(file).find(|row| row.address == *ip || public(row) == Some(*ip));
            named.or_else(|| rows(file).next())
        }
        Some(Host::Name(_)) | None => rows(file).next(),
    };
    row.map_or(0, |row| row.group)
}

fn rows(file: &raw::File) -> impl Iterator<Item = &raw::FloatingAddress> {
    file.cluster.iter().flat_map(|cluster| &cluster.get_ref().address).map(Spanned::get_ref)
}

fn public(row: &raw::FloatingAddress) -> Option<IpAddr> {
    row.advertise.as_ref().map(|public| *public.get_ref())
}

/// The public address of a floating one, if it has its own.
pub(super) fn public_address(file: &raw::File, local: IpAddr) -> Option<IpAddr> {
    rows(file).find(|row| row.address == local).and_then(public)
}

/// Reports public addresses that 1:1 NAT cannot map to their floating addresses.
pub(super) fn check_public_addresses(cx: &mut Context<'_>, rows: &[Spanned<raw::FloatingAddress>]) {
    for (index, row) in rows.iter().map(Spanned::get_ref).enumerate() {
        let Some(advertise) = &row.advertise else { continue };
        let (ip, local) = (*advertise.get_ref(), row.address);
        if ip.is_unspecified() || ip.is_multicast() || ip.is_ipv4() != local.is_ipv4() {
            cx.problem(advertise.span(), format!("{ip} cannot stand for {local}"));
        }
        if rows.iter().take(index).any(|other| public(other.get_ref()) == Some(ip)) {
            cx.problem(advertise.span(), format!("{ip} is advertised for two floating addresses"));
        }
    }
}

/// Reports gateways that are not the address of a neighbour.
pub(super) fn check_gateways(cx: &mut Context<'_>, rows: &[Spanned<raw::FloatingAddress>]) {
    for gateway in rows.iter().filter_map(|row| row.get_ref().gateway.as_ref()) {
        let ip = *gateway.get_ref();
        let floats = rows.iter().any(|row| row.get_ref().address == ip);
        if floats || ip.is_unspecified() || ip.is_multicast() || ip.is_loopback() {
            cx.problem(
                gateway.span(),
                format!("{ip} cannot be a gateway: name a router on the device's network"),
            );
        }
    }
}

/// Reports addresses of one group that prefer different nodes.
pub(super) fn check_preferences(cx: &mut Context<'_>, rows: &[Spanned<raw::FloatingAddress>]) {
    for (index, row) in rows.iter().enumerate() {
        let raw::FloatingAddress { group, prefer: Some(wanted), .. } = row.get_ref() else {
            continue;
        };
        let before = rows.iter().take(index).map(Spanned::get_ref).filter(|a| a.group == *group);
        let mut others = before.filter_map(|address| address.prefer.as_ref());
        if others.any(|other| other.get_ref() != wanted.get_ref()) {
            cx.problem(wanted.span(), format!("address group {group} prefers two nodes"));
        }
    }
}

/// The groups of the floating addresses at which an interface listens.
fn groups_of(interface: &Interface) -> BTreeSet<u32> {
    interface.listeners.iter().map(|listener| listener.group).filter(|group| *group != 0).collect()
}

/// Reports an advertised address that stands for addresses of several groups, which may be at
/// different nodes.
pub(super) fn check_advertised(cx: &mut Context<'_>, interface: &Interface, raw: &raw::Interface) {
    for address in raw.advertise.iter().filter(|a| matches!(a.get_ref().host, Host::Ip(_))) {
        let shown =
            interface.listeners.iter().filter(|l| l.advertise_host == address.get_ref().host);
        let groups: BTreeSet<u32> = shown.map(|l| l.group).filter(|group| *group != 0).collect();
        if groups.len() > 1 {
            let message = "one address is advertised for several address groups, but calls to it reach \
                           one node: give each floating address its own advertise, make an interface \
                           for each group, or advertise a name";
            cx.mistake(address.span(), message);
        }
    }
}

/// Reports routes whose calls would need a media address that another node may hold.
pub(super) fn check_routes(
    cx: &mut Context<'_>,
    file: &raw::File,
    interfaces: &[InterfaceParts],
    routing: &RoutingConfig,
) {
    if file.calls.anchor_media == Some(false) {
        return;
    }
    let directory = Directory::new(routing);
    for (route, raw) in routing.routes.iter().zip(&file.route) {
        if !route.matches.takes_calls() {
            continue;
        }
        let sources = directory.sources(route);
        let sources = interfaces.iter().filter(|parts| sources.contains(&parts.interface.id));
        let sources: BTreeSet<u32> = sources.flat_map(|p| groups_of(&p.interface)).collect();
        let targets = directory.targets(route);
        for parts in interfaces.iter().filter(|parts| targets.contains(&parts.interface.id)) {
            let groups = &parts.interface.media_groups;
            let lacks = |group: &&u32| !groups.contains(group) && !groups.contains(&0);
            if let Some(group) = sources.iter().find(lacks).filter(|_| !groups.is_empty()) {
                let message = format!(
                    "route \"{}\" fails for calls to address group {group} while another node has the \
                     addresses of interface \"{}\": give it an address of that group, or one that does \
                     not float",
                    route.name, parts.interface.name
                );
                cx.mistake(raw.span(), message);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::{Config, Surroundings, check_in};

    fn checked(interfaces: &str) -> Config {
        checked_with(interfaces, ["", ""])
    }

    /// The two floating addresses have these further keys.
    fn checked_with(interfaces: &str, [first, second]: [&str; 2]) -> Config {
        let text = format!(
            "{interfaces}\n[cluster]\ndata = \"raft\"\nfailover = \"address\"\n\
             [[cluster.address]]\naddress = \"192.0.2.1\"\ndevice = \"eth0\"\nprefer = \"n1\"\n{first}\n\
             [[cluster.address]]\naddress = \"192.0.2.2\"\ndevice = \"eth0\"\ngroup = 2\n{second}\n"
        );
        let base = Path::new("/");
        let around =
            Surroundings { base, env: &|_| None, hostname: "n", cores: 1, interfaces: &[] };
        let config = check_in(&text, &around);
        config.unwrap_or_else(|problems| panic!("{problems:?}\n{text}"))
    }

    #[test]
    fn a_gateway_is_the_address_of_a_neighbour() {
        let base = Path::new("/");
        let around =
            Surroundings { base, env: &|_| None, hostname: "n", cores: 1, interfaces: &[] };
        let gateway_of = |gateway: &str| {
            let text = format!(
                "[[interface]]\nname = \"in\"\nlisten = \"udp://192.0.2.1:5060\"\n\
                 [cluster]\ndata = \"raft\"\nfailover = \"address\"\n[[cluster.address]]\n\
                 address = \"192.0.2.1\"\ndevice = \"eth0\"\ngateway = \"{gateway}\"\n"
            );
            check_in(&text, &around).ok()?.cluster?.addresses[0].gateway
        };
        for good in ["192.0.2.254", "fe80::1"] {
            assert_eq!(gateway_of(good), good.parse().ok());
        }
        for bad in ["192.0.2.1", "0.0.0.0", "127.0.0.1", "ff02::2"] {
            assert_eq!(gateway_of(bad), None, "{bad}");
        }
    }

    /// The groups of the listeners of one interface.
    fn groups(listen: &str, more: &str) -> Vec<u32> {
        let config =
            checked(&format!("[[interface]]\nname = \"in\"\nlisten = [{listen}]\n{more}\n"));
        config.interfaces[0].listeners.iter().map(|listener| listener.group).collect()
    }

    #[test]
    fn a_listener_belongs_to_the_group_of_its_address() {
        let all = "\"udp://192.0.2.1:5060\", \"udp://192.0.2.2:5060\", \"udp://192.0.2.3:5060\"";
        assert_eq!(groups(all, ""), [1, 2, 0]);
        let everywhere = "\"udp://0.0.0.0:5060\"";
        assert_eq!(groups(everywhere, "advertise = \"192.0.2.2\""), [2]);
        assert_eq!(groups(everywhere, "advertise = \"203.0.113.9\""), [1], "behind NAT");
    }

    /// An interface, its trunk `t-NAME`, and a route from there to the trunk `t-in`.
    fn door(name: &str, listen: &str, more: &str) -> String {
        let ports = if name == "in" { "20000-29999" } else { "30000-39999" };
        format!(
            "[[interface]]\nname = \"{name}\"\nlisten = [{listen}]\nmedia = {{ ports = \"{ports}\" }}\n\
             {more}[[trunk]]\nname = \"t-{name}\"\ninterface = \"{name}\"\npeers = \"198.51.100.1\"\n\
             [[route]]\nsource = \"t-{name}\"\ntarget = \"t-in\"\n"
        )
    }

    #[test]
    fn an_interface_has_media_in_each_group_that_it_listens_in() {
        let both = "\"udp://192.0.2.1:5060\", \"tcp://192.0.2.1:5060\", \"udp://192.0.2.2:5060\"";
        let config = checked(&door("in", both, ""));
        assert_eq!(config.interfaces[0].media_groups, [1, 2]);
        let sides = config.media.interfaces.iter().map(|side| (side.group, side.v4.unwrap().local));
        let sides: Vec<_> = sides.map(|(group, ip)| (group, ip.to_string())).collect();
        assert_eq!(sides, [(1, "192.0.2.1".to_owned()), (2, "192.0.2.2".to_owned())]);
        assert!(config.mistakes.is_empty(), "{:?}", config.mistakes);
        let preferred: Vec<_> =
            config.cluster.unwrap().addresses.into_iter().map(|a| a.prefer).collect();
        assert_eq!(preferred, [Some("n1".to_owned()), None]);
        // Calls to two nodes cannot use one address.
        let config = checked(&door("in", both, "advertise = \"203.0.113.9\"\n"));
        assert!(config.mistakes[0].message.contains("make an interface for each group"));
    }

    #[test]
    fn each_floating_address_advertises_its_own_public_address() {
        let public = ["advertise = \"203.0.113.1\"", "advertise = \"203.0.113.2\""];
        let all = "\"udp://192.0.2.1:5060\", \"tcp://192.0.2.2:5060\", \"udp://192.0.2.3:5060\"";
        let name = "sbc.example";
        for (more, sip, own_media) in [
            ("", ["203.0.113.1", "203.0.113.2", "192.0.2.3"], "192.0.2.3"),
            ("203.0.113.9", ["203.0.113.1", "203.0.113.2", "203.0.113.9"], "203.0.113.9"),
            (name, [name; 3], "192.0.2.3"),
        ] {
            let more =
                if more.is_empty() { String::new() } else { format!("advertise = \"{more}\"\n") };
            let config = checked_with(&door("in", all, &more), public);
            let listeners = config.interfaces[0].listeners.iter();
            assert_eq!(listeners.map(|l| l.advertise_host.to_string()).collect::<Vec<_>>(), sip);
            let media = config.media.interfaces.iter().map(|m| m.v4.unwrap().advertise.to_string());
            assert_eq!(media.collect::<Vec<_>>(), ["203.0.113.1", "203.0.113.2", own_media]);
            assert!(config.mistakes.is_empty(), "{:?}", config.mistakes);
        }
        let everywhere = "[[interface]]\nname = \"in\"\nlisten = \"udp://0.0.0.0:5060\"\n\
                          advertise = \"203.0.113.2\"\n";
        assert_eq!(checked_with(everywhere, public).interfaces[0].listeners[0].group, 2);
    }

    #[test]
    fn a_route_to_an_interface_without_the_callers_group_is_reported() {
        let (one, two) = ("\"udp://192.0.2.1:5060\"", "\"udp://192.0.2.2:5060\"");
        let own = "\"udp://192.0.2.9:5060\"";
        for (inside, works) in [(one, false), (two, true), (own, true)] {
            let interfaces = [door("in", inside, ""), door("out", "\"udp://192.0.2.2:5070\"", "")];
            let mistakes = checked(&interfaces.concat()).mistakes;
            assert_eq!(mistakes.is_empty(), works, "{mistakes:?}");
            let about = "fails for calls to address group 2";
            assert!(mistakes.iter().all(|mistake| mistake.message.contains(about)), "{mistakes:?}");
        }
    }
}
