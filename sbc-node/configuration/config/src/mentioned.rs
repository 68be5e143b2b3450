//! Checks the surroundings that a file expects: names that resolve, addresses that this machine
//! has, a network that obeys ARP.
//!
//! Each may be true on another machine or in an hour, so `sbc-node check` only warns of them.

mod dmi;

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use sbc_base::cidr::is_private;
use sbc_contract::ResolveError;
use sbc_contract::net::{Host, Interface};
use sbc_contract::routing::RoutingConfig;
use sbc_contract::sdp::{AddressClass, address_class};
use sbc_edge::resolve::unresolved::why;
use sbc_edge::resolve::{Key, Usable, dns};
use toml::Spanned;

use super::convert::Context;
use super::interface::InterfaceParts;
use super::route_check::{self, Scope};
use super::{Config, Problem, raw};

/// The time that all names together may take.
const NAMES_WAIT: Duration = Duration::from_secs(4);

/// Names and own addresses of a file with their lines.
#[derive(Clone, Debug, Default)]
pub struct Mentioned {
    names: Vec<PeerName>,
    /// Each with the warning if this machine does not have it.
    addresses: Vec<(Problem, IpAddr)>,
    /// The location of the first floating address, if no provider tells a cloud of its moves.
    moved_by_arp: Option<Problem>,
    /// Warnings that depend on the file alone.
    pub(super) doubts: Vec<Problem>,
}

/// A peer that is given by its name.
#[derive(Clone, Debug)]
struct PeerName {
    /// Its location, without a message.
    at: Problem,
    key: Key,
    /// The warning if the name has a public address; see [`hidden`].
    hidden: Option<String>,
}

pub(super) fn all(
    cx: &mut Context<'_>,
    file: &raw::File,
    interfaces: &[InterfaceParts],
    routing: &RoutingConfig,
) -> Mentioned {
    let names = names(cx, file, interfaces, routing);
    let cluster = file.cluster.as_ref().map(Spanned::get_ref);
    let first = cluster.filter(|cluster| cluster.cloud.is_none()).and_then(|c| c.address.first());
    let moved_by_arp = first.map(|address| cx.at(&address.span(), String::new()));
    Mentioned { names, addresses: addresses(cx, file), moved_by_arp, doubts: cx.take_warnings() }
}

/// The peers of trunks that are names, as calls look them up.
fn names(
    cx: &mut Context<'_>,
    file: &raw::File,
    interfaces: &[InterfaceParts],
    routing: &RoutingConfig,
) -> Vec<PeerName> {
    let mut names = Vec::new();
    for (trunk, raw) in routing.trunks.iter().zip(&file.trunk).filter(|(trunk, _)| !trunk.users) {
        let parts = interfaces.iter().find(|d| d.interface.id == trunk.interface);
        let Some(parts) = parts else { continue };
        let hidden = hidden(&parts.interface, &trunk.name);
        for (peer, text) in trunk.peers.iter().zip(&raw.get_ref().peers) {
            match (peer.ip(), &hidden) {
                (Some(ip), Some(hidden)) if is_public(ip) => cx.warning(text.span(), hidden),
                (Some(_), _) => {}
                (None, _) => names.push(PeerName {
                    at: cx.at(&text.span(), ""),
                    key: Key {
                        host: peer.host.to_ascii_lowercase().into(),
                        port: peer.port,
                        transport: peer.transport,
                        sips: false,
                        usable: Usable::of(&parts.interface),
                    },
                    hidden: hidden.clone(),
                }),
            }
        }
    }
    names
}

/// The warning for a trunk whose peers would get a private address of the SBC, if theirs are
/// public: their calls and their audio would not arrive.
fn hidden(interface: &Interface, trunk: &str) -> Option<String> {
    let shown = interface.listeners.iter().find_map(|listener| match listener.advertise_host {
        Host::Ip(ip) if is_private(ip) => Some(ip),
        Host::Ip(_) | Host::Name(_) => None,
    })?;
    Some(format!(
        "trunk \"{trunk}\" has a public address and would be asked to send to {shown}, a private one: set \
         `advertise` of interface \"{}\" to the address that others see",
        interface.name
    ))
}

fn is_public(ip: IpAddr) -> bool {
    !is_private(ip) && address_class(ip) == AddressClass::Unicast
}

/// Addresses that sockets are bound to, without the floating ones, which come and go.
fn addresses(cx: &Context<'_>, file: &raw::File) -> Vec<(Problem, IpAddr)> {
    let mut found = Vec::new();
    for interface in file.interface.iter().map(Spanned::get_ref) {
        found.extend(interface.listen.iter().map(|l| (l.span(), l.get_ref().local.ip())));
        let media = interface.media.iter().flat_map(|m| &m.get_ref().address);
        found.extend(media.map(|a| (a.span(), *a.get_ref())));
    }
    let cluster = file.cluster.as_ref().map(Spanned::get_ref);
    let others = [&file.metrics.listen, &file.admin.listen];
    let others =
        others.into_iter().flatten().chain(cluster.iter().filter_map(|c| c.listen.as_ref()));
    found.extend(others.map(|l| (l.span(), l.get_ref().ip())));
    let floating =
        |ip: &IpAddr| cluster.is_some_and(|c| c.address.iter().any(|a| a.get_ref().address == *ip));
    found.retain(|(_, ip)| !ip.is_unspecified() && !ip.is_loopback() && !floating(ip));
    let missing = |ip| format!("this machine does not have the address {ip}");
    found.into_iter().map(|(span, ip)| (cx.at(&span, missing(ip)), ip)).collect()
}

/// Warns of names that do not resolve, addresses that this machine lacks, and floating addresses that
/// its cloud would not move. Blocks for up to some seconds, because it asks name servers.
pub fn warnings(config: &Config) -> Vec<Problem> {
    let mut warnings = config.mentioned.doubts.clone();
    warnings.extend(route_check::check(config, None, Scope::Everything).located(config));
    warnings.extend(missing_addresses(&config.mentioned));
    warnings.extend(ignored_arp(&config.mentioned, Path::new(dmi::FOLDER)));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    if let (Ok(runtime), false) = (runtime, config.mentioned.names.is_empty()) {
        warnings.extend(runtime.block_on(unresolved(config)));
    }
    warnings.sort();
    warnings.dedup();
    warnings
}

fn ignored_arp(mentioned: &Mentioned, tables: &Path) -> Option<Problem> {
    let at = mentioned.moved_by_arp.clone()?;
    let message = format!(
        "this machine runs in {}, which ignores ARP: after a takeover, packets still go to the former \
         holder. Add [cluster.cloud], unless BGP moves the address (docs/reference/cloud.md)",
        dmi::cloud(tables)?
    );
    Some(Problem { message, ..at })
}

fn missing_addresses(mentioned: &Mentioned) -> Vec<Problem> {
    let Ok(devices) = nix::ifaddrs::getifaddrs() else { return Vec::new() };
    let own: Vec<IpAddr> = devices
        .filter_map(|device| {
            let address = device.address?;
            let v4 = address.as_sockaddr_in().map(|a| IpAddr::V4(a.ip()));
            v4.or_else(|| address.as_sockaddr_in6().map(|a| IpAddr::V6(a.ip())))
        })
        .collect();
    let missing = mentioned.addresses.iter().filter(|(_, ip)| !own.contains(ip));
    missing.map(|(warning, _)| warning.clone()).collect()
}

async fn unresolved(config: &Config) -> Vec<Problem> {
    let Ok(client) = dns::client(&config.dns) else { return Vec::new() };
    let mut lookups = tokio::task::JoinSet::new();
    let client = std::sync::Arc::new(client);
    for PeerName { at, key, hidden } in config.mentioned.names.clone() {
        let client = std::sync::Arc::clone(&client);
        lookups.spawn(async move {
            let host = key.host.clone();
            let answer = tokio::time::timeout(NAMES_WAIT, dns::lookup(&client, key)).await;
            let problem = match answer.map(|answer| answer.result) {
                Ok(Ok(plan)) => {
                    let mut addresses = plan.candidates.iter().flat_map(|one| &one.addresses);
                    let message = hidden.filter(|_| addresses.any(|ip| is_public(*ip)))?;
                    return Some(Problem { message, ..at });
                }
                Ok(Err(error)) => why(error),
                Err(_) => why(ResolveError::Timeout),
            };
            Some(Problem { message: format!("the name {host} {problem}"), ..at })
        });
    }
    lookups.join_all().await.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLOATING: &str = "[[interface]]\nname = \"outside\"\nlisten = \"udp://10.0.1.50:5060\"\n\
        media = { ports = \"20000-29999\" }\n[cluster]\ndata = \"raft\"\nfailover = \"address\"\n\
        [[cluster.address]]\naddress = \"10.0.1.50\"\ndevice = \"ens5\"\n";

    fn warning(text: &str, vendor: &str) -> Option<Problem> {
        let tables = tempfile::tempdir().unwrap();
        std::fs::write(tables.path().join("sys_vendor"), vendor).unwrap();
        ignored_arp(&crate::check(text, tables.path()).unwrap().mentioned, tables.path())
    }

    #[test]
    fn floating_addresses_in_a_cloud_need_a_provider() {
        let found = warning(FLOATING, "Amazon EC2\n").unwrap();
        assert!(found.message.starts_with("this machine runs in AWS, which ignores ARP"));
        assert_eq!(found.line, 8);
        for vendor in ["Dell Inc.\n", "Microsoft Corporation\n", ""] {
            assert_eq!(warning(FLOATING, vendor), None);
        }
        let provider = "[cluster.cloud]\nprovider = \"probe\"\nlisten = \"127.0.0.1:8080\"\n";
        assert_eq!(warning(&format!("{FLOATING}{provider}"), "Amazon EC2\n"), None);
    }
}
