//! The effect of `[[cluster.address]]` on the interfaces.

use std::collections::BTreeSet;
use std::net::IpAddr;

use sbc_core::net::{Host, Interface};
use sbc_core::routing::RoutingConfig;
use toml::Spanned;

use super::convert::Context;
use super::directory::Directory;
use super::interface::InterfaceParts;
use super::raw;

/// The address group that a listener belongs to; 0 if its address does not float. One that listens on
/// all addresses belongs to the group of the address that it advertises, or of the first one.
pub(super) fn group_of(file: &raw::File, local: IpAddr, advertised: Option<&Host>) -> u32 {
    let rows = file.cluster.iter().flat_map(|cluster| &cluster.get_ref().address);
    let mut rows = rows.map(|row| row.get_ref());
    let group = |ip: IpAddr| rows.clone().find(|row| row.address == ip).map(|row| row.group);
    let named = match advertised {
        Some(Host::Ip(ip)) if local.is_unspecified() => group(*ip),
        Some(_) | None => group(local),
    };
    let first = named.or_else(|| rows.next().filter(|_| local.is_unspecified()).map(|r| r.group));
    first.unwrap_or(0)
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
    let address = raw.advertise.iter().find(|a| matches!(a.get_ref().host, Host::Ip(_)));
    if let Some(address) = address.filter(|_| groups_of(interface).len() > 1) {
        let message = "one address is advertised for several address groups, but calls to it reach one \
                       node: make an interface for each group, or advertise a name";
        cx.mistake(address.span(), message);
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
        let text = format!(
            "{interfaces}\n[cluster]\ndata = \"raft\"\nfailover = \"address\"\n\
             [[cluster.address]]\naddress = \"192.0.2.1\"\ndevice = \"eth0\"\nprefer = \"n1\"\n\
             [[cluster.address]]\naddress = \"192.0.2.2\"\ndevice = \"eth0\"\ngroup = 2\n"
        );
        let base = Path::new("/");
        let around =
            Surroundings { base, env: &|_| None, hostname: "n", cores: 1, interfaces: &[] };
        let config = check_in(&text, &around);
        config.unwrap_or_else(|problems| panic!("{problems:?}\n{text}"))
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
