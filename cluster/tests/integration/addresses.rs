//! Members find each other after their addresses have changed.

use std::net::SocketAddr;
use std::time::Duration;

use sbc_cluster::{Config, Discovery, Handle, Origin};
use sbc_kit::until;

use crate::bootstrap::{self, SECRET, free_ports, start_all};
use crate::damage::await_port;
use crate::nodes::put;

const WAIT: Duration = Duration::from_secs(60);

fn await_connections(members: &[Handle], configs: &[Config]) {
    until("three connected voters", WAIT, || {
        members.iter().all(|member| {
            let status = member.status();
            let is_whole =
                status.core.voters.len() == 3 && status.peers.iter().all(|it| it.connected);
            let is_announced = |config: &Config| {
                let address = config.advertise.clone().or(config.listen.map(|it| it.to_string()));
                status.nodes.iter().any(|(_, row)| {
                    row.name == config.name && Some(&row.address) == address.as_ref()
                })
            };
            is_whole && status.lease_valid && configs.iter().all(is_announced)
        })
    });
}

fn set_seeds(config: &mut Config, seeds: &[SocketAddr]) {
    let seeds = Discovery::Static(seeds.iter().map(ToString::to_string).collect());
    config.origin = Origin::Bootstrap { begin: None, seeds };
}

/// Stops a cluster of three, lets `change` edit its files, which have no seeds, and starts it again.
fn restart_after(change: impl FnOnce(&mut [Config])) {
    let dir = tempfile::tempdir().expect("directory");
    let ports = free_ports(3);
    let member = |ordinal| bootstrap::config(dir.path(), ordinal, &ports, SECRET);
    let mut configs: Vec<Config> = (0..3).map(member).collect();
    configs[2].witness = true;
    let members = start_all(&configs);
    await_connections(&members, &configs);
    members.iter().for_each(Handle::stop);
    for config in &mut configs {
        await_port(config);
        set_seeds(config, &[]);
    }
    change(&mut configs);
    let members = start_all(&configs);
    await_connections(&members, &configs);
    put(&members[0], 1);
}

#[test]
fn two_nodes_that_have_swapped_their_addresses_find_each_other() {
    restart_after(|configs| {
        let first = configs[0].listen;
        configs[0].listen = std::mem::replace(&mut configs[1].listen, first);
    });
}

#[test]
fn two_nodes_with_new_addresses_find_each_other_through_the_witness() {
    restart_after(|configs| {
        for (config, port) in configs.iter_mut().zip(free_ports(2)) {
            config.listen = Some(port);
        }
    });
}

#[test]
fn one_seed_joins_members_whose_addresses_have_all_changed() {
    restart_after(|configs| {
        let ports = free_ports(3);
        for (config, port) in configs.iter_mut().zip(&ports) {
            config.listen = Some(*port);
        }
        set_seeds(&mut configs[1], &ports[..1]);
        set_seeds(&mut configs[2], &ports[..1]);
    });
}

#[test]
fn an_outdated_advertised_address_does_not_displace_one_from_the_seeds() {
    restart_after(|configs| {
        let ports = free_ports(3);
        for (config, port) in configs.iter_mut().zip(&ports) {
            config.advertise = config.listen.replace(*port).map(|former| former.to_string());
            set_seeds(config, &ports);
        }
    });
}
