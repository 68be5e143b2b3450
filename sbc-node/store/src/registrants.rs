//! Decides which node registers with which trunk. All nodes compute the same answer from the
//! replicated tables, so exactly one registers. The binding at the trunk's registrar is stored in
//! the settings, where the next node finds it.
//!
//! With floating addresses, the node that holds the address of the trunk's interface registers,
//! because only that node is reachable there. Otherwise one of the nodes that are up does, chosen
//! by a hash of trunk and node, so that few registrations move when a node comes or goes. The holder
//! waits until the address is on its device, and in a cloud until it is delivered there.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use prost::Message as _;
use sbc_cluster::{Address, Command, Handle, NodeId, Tables};
use sbc_contract::net::Interface;
use sbc_contract::routing::{Table, Trunk};
use sbc_contract::{Duties, Duty, HeldRegistration, Input};
use sbc_edge::cluster::keys::lookup;
use sbc_edge::shard::delivery::Delivery;
use sbc_proto::record::v1 as wire;
use tokio::sync::Notify;

use crate::beat::Beat;
use crate::replicated_call::{Stored, VERSION};
use crate::row_clock::RowClock;
use crate::takeover::TakeoverHandle;

/// The shard of a node that probes trunks and registers with them.
pub const PROBING_SHARD: usize = 0;

/// The interval at which duties are computed: they depend on the tables and on the lease.
const TICK: Duration = Duration::from_millis(100);
/// Ticks between two looks at the registrations of other nodes.
const FOLLOW_TICKS: u32 = 10;
/// The time that a write may take; the next refresh writes again.
const WITHIN: Duration = Duration::from_secs(5);

/// Computes this node's registrations and gives them to the shard.
pub struct Registrants {
    pub handle: Handle,
    /// The routing in force.
    pub routing: Arc<ArcSwapOption<Table>>,
    pub interfaces: Arc<ArcSwap<Vec<Interface>>>,
    pub delivery: Arc<Delivery>,
    /// Signals each change of `routing`.
    pub reconfigured: Arc<Notify>,
    /// Set when this node stops: the shard gets no further duties.
    pub leaving: Arc<AtomicBool>,
    /// The source of the addresses on the devices, and of the steward's verdict.
    pub takeover: Arc<TakeoverHandle>,
    pub has_cloud: bool,
}

/// Trunk and address of record.
type Name = (Arc<str>, Arc<str>);

/// The node that makes each registration.
#[derive(Debug, Default, PartialEq, Eq)]
struct Map {
    /// The node that registers each name; names without a node are absent.
    successors: BTreeMap<Name, NodeId>,
    /// The names at an address that this node cannot use yet.
    unreachable: BTreeSet<Name>,
}

fn key(trunk: &str, aor: &str) -> String {
    format!("registration/{trunk}/{aor}")
}

/// Writes the binding that a registrar holds for this cluster; `None` deletes the row.
pub fn write(handle: &Handle, trunk: &str, aor: &str, held: Option<&HeldRegistration>) {
    let key = key(trunk, aor);
    let command = match held {
        Some(held) => Command::put_setting(&key, encode(held, RowClock::of(handle)).into()),
        None => Command::delete_setting(&key),
    };
    handle.submit(command, WITHIN, move |result| {
        if let Err(error) = result {
            tracing::debug!(%key, %error, "a registration was not written");
        }
    });
}

fn encode(held: &HeldRegistration, clock: RowClock) -> Vec<u8> {
    wire::Registration {
        version: VERSION,
        contact: held.contact.to_string(),
        call_id: held.call_id.to_string(),
        cseq: held.cseq,
        until_ms: held.until_ms,
        transport: held.server.map_or(0, |(transport, _)| transport.to_wire()),
        registrar: held.server.map_or_else(String::new, |(_, addr)| addr.to_string()),
        service_route: held.routes.iter().map(ToString::to_string).collect(),
        since_ms: 0,
        public_identities: Vec::new(),
        clock_offset_ms: clock.offset_ms,
    }
    .encode_to_vec()
}

/// `None` for a row of a later release or an unreadable one: the registration then starts afresh.
fn decode(value: &[u8], clock: RowClock) -> Option<HeldRegistration> {
    let mut held = wire::Registration::decode(value).ok()?;
    let known = (1..=VERSION).contains(&held.version) && !held.call_id.is_empty();
    known.then(|| HeldRegistration {
        contact: held.contact.into(),
        call_id: held.call_id.into(),
        cseq: held.cseq,
        until_ms: clock.read(held.until_ms, held.clock_offset_ms),
        server: Stored::take_from(&mut held.transport, "transport")
            .ok()
            .zip(held.registrar.parse().ok()),
        routes: held.service_route.into_iter().map(Into::into).collect(),
    })
}

impl Registrants {
    /// Runs until it is aborted with the runtime.
    pub async fn run(self, beat: Beat) {
        let mut tick = beat.every(TICK);
        let mut assigned: Option<Vec<Name>> = None;
        let mut ticks = 0_u32;
        loop {
            tick.tick().await;
            if self.leaving.load(Ordering::Relaxed) {
                return;
            }
            let Some(table) = self.routing.load_full() else { continue };
            ticks = ticks.wrapping_add(1);
            if ticks.is_multiple_of(FOLLOW_TICKS) {
                self.follow(&table, assigned.as_deref().unwrap_or_default());
            }
            let map = self.map(&table);
            let own = self.handle.id();
            let mine: Vec<Name> = match self.handle.lease_valid() {
                // Without a lease, another node may have taken over.
                false => Vec::new(),
                true => map
                    .successors
                    .iter()
                    .filter(|(name, successor)| {
                        **successor == own && !map.unreachable.contains(*name)
                    })
                    .map(|(name, _)| name.clone())
                    .collect(),
            };
            if assigned.as_ref() == Some(&mine) {
                if table.trunks().all(|trunk| trunk.registrations().next().is_none()) {
                    drop(table);
                    self.reconfigured.notified().await;
                }
                continue;
            }
            let withdraw = self.handle.lease_valid() && map.successors.is_empty();
            let all = mine.iter().map(|name| self.duty(name)).collect();
            self.delivery.deliver(PROBING_SHARD, Input::Duties(Duties { all, withdraw }));
            assigned = Some(mine);
        }
    }

    /// Updates this node's routing with the accounts that other nodes have registered, and their
    /// registrars. `own` is sorted.
    fn follow(&self, table: &Table, own: &[Name]) {
        let now_ms = self.handle.unix_ms();
        for trunk in table.trunks() {
            for (config, state) in trunk.registrations() {
                let name: Name = (Arc::clone(trunk.name()), Arc::clone(&config.aor));
                if own.binary_search(&name).is_ok() {
                    continue;
                }
                let key = key(trunk.name(), &config.aor);
                let held = self
                    .handle
                    .read(|tables| decode(tables.setting(&key)?, RowClock::of(&self.handle)));
                let held = held.filter(|held| held.until_ms > now_ms);
                let account = held.and_then(|held| held.account(trunk.config.interface));
                if state.account().as_deref() != account.as_ref() {
                    state.change(|status| status.account = account.map(Arc::new));
                }
            }
        }
    }

    fn map(&self, table: &Table) -> Map {
        let interfaces = self.interfaces.load();
        let cloud = self.has_cloud.then(|| self.takeover.cloud());
        let placed = self.takeover.status().placed;
        self.handle.read(|tables| {
            let up: Vec<NodeId> =
                tables.nodes().filter(|(_, n)| n.is_eligible()).map(|(id, _)| id).collect();
            let mut map = Map::default();
            for trunk in table.trunks() {
                for (config, _) in trunk.registrations() {
                    let name = (Arc::clone(trunk.name()), Arc::clone(&config.aor));
                    let successor = match floating(tables, &interfaces, trunk) {
                        None => ranked(&name, &up),
                        Some((ip, row)) => {
                            let is_delivered =
                                cloud.as_ref().is_none_or(|c| c.delivered.contains(&row.group));
                            if !is_delivered || !placed.contains(&ip) {
                                map.unreachable.insert(name.clone());
                            }
                            // In a cloud the holder serves for all the seconds of a planned move.
                            row.holder.filter(|holder| self.has_cloud || row.is_held_by(*holder))
                        }
                    };
                    map.successors.extend(successor.map(|successor| (name, successor)));
                }
            }
            map
        })
    }

    fn duty(&self, name: &Name) -> Duty {
        let (trunk, aor) = name.clone();
        let before = self
            .handle
            .read(|tables| decode(tables.setting(&key(&trunk, &aor))?, RowClock::of(&self.handle)));
        Duty { trunk, aor, before }
    }
}

/// The floating address of a trunk's interface with its row, if it has one.
fn floating(tables: &Tables, interfaces: &[Interface], trunk: &Trunk) -> Option<(IpAddr, Address)> {
    let interface = interfaces.iter().find(|i| i.id == trunk.config.interface)?;
    let mut addresses = interface.listeners.iter().map(|listener| listener.local.ip());
    addresses.find_map(|ip| Some((ip, *tables.address(&ip.to_string())?)))
}

/// Chooses one of the nodes; every node computes the same.
fn ranked(name: &Name, nodes: &[NodeId]) -> Option<NodeId> {
    let rank = |node: &NodeId| lookup(&format!("{} {} {node}", name.0, name.1));
    nodes.iter().copied().max_by_key(rank)
}

#[cfg(test)]
mod tests {
    use sbc_contract::net::Transport;

    use super::*;

    #[test]
    fn a_registration_is_decoded_as_it_was_encoded() {
        let held = HeldRegistration {
            contact: "sip:a@198.51.100.9:5060".into(),
            call_id: "c".into(),
            cseq: 7,
            until_ms: 1_000_000,
            server: Some((Transport::Tls, "192.0.2.1:5061".parse().unwrap())),
            routes: vec!["<sip:192.0.2.1;lr>".into(), "<sip:scscf.example;lr>".into()],
        };
        assert_eq!(
            decode(&encode(&held, RowClock::default()), RowClock::default()),
            Some(held.clone())
        );
        // Earlier releases write no registrar.
        let earlier = HeldRegistration { server: None, routes: Vec::new(), ..held };
        assert_eq!(
            decode(&encode(&earlier, RowClock::default()), RowClock::default()),
            Some(earlier)
        );
        assert_eq!(decode(b"\xff", RowClock::default()), None);
        let later = wire::Registration { version: VERSION + 1, ..Default::default() };
        assert_eq!(decode(&later.encode_to_vec(), RowClock::default()), None);
    }

    #[test]
    fn few_duties_move_when_a_node_goes() {
        let names: Vec<Name> = (0..300).map(|n| (format!("t{n}").into(), "a@b".into())).collect();
        let (all, left) = ([NodeId(1), NodeId(2), NodeId(3)], [NodeId(1), NodeId(3)]);
        let mut each = [0; 3];
        for name in &names {
            let successor = ranked(name, &all).unwrap();
            each[usize::try_from(successor.0).unwrap() - 1] += 1;
            if successor != NodeId(2) {
                assert_eq!(ranked(name, &left), Some(successor));
            }
        }
        assert!(each.iter().all(|n| (40..200).contains(n)), "{each:?}");
        assert_eq!(ranked(&names[0], &[]), None);
    }
}
