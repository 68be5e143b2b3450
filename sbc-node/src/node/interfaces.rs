//! Adds, changes and removes interfaces while the node runs.
//!
//! An interface keeps its id for the life of the process. A removed interface, and a listener
//! that was removed from its interface, *retire*: they stay open until the calls and
//! subscriptions of that time have ended and their last transactions have expired, and then
//! close. Retired listeners get no new calls, because no trunk uses a removed interface, and
//! subscriptions there are not renewed.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use sbc_core::contract::{Config, Input};
use sbc_core::net::{Interface, InterfaceId, Listener, Transport};
use sbc_files::time::unix_ms;

use super::context::Context;
use super::reload::Running;
use sbc_edge::shard::command::Command;
use sbc_edge::shard::listen::{self, Opened};
use sbc_edge::transport::{self, sockopt};

/// The interval at which to check whether retired listeners are still in use.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// An interface with retired listeners, and when the last of them retired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retiring {
    pub interface: InterfaceId,
    pub since: Instant,
    pub since_ms: u64,
}

/// Merges the interfaces in force with the new ones; their position is their id. Interfaces and
/// listeners that only `before` has are kept as retired.
pub(crate) fn merge(before: &[Interface], new: &[Interface]) -> Vec<Interface> {
    let find = |list: &[Interface], id: InterfaceId| list.iter().find(|i| i.id == id).cloned();
    let ids = before.iter().chain(new).map(|i| i.id.0).max();
    (0..=ids.unwrap_or(0))
        .map(InterfaceId)
        .filter_map(|id| {
            let (old, new) = (find(before, id), find(new, id));
            let gone = new.is_none();
            let mut merged = new.or_else(|| old.clone())?;
            if gone {
                merged.listeners.clear();
                merged.media = false;
            }
            for listener in old.into_iter().flat_map(|o| o.listeners) {
                if !merged.listeners.iter().any(|l| same(l, &listener)) {
                    merged.listeners.push(Listener { retired: true, ..listener });
                }
            }
            Some(merged)
        })
        .collect()
}

fn same(a: &Listener, b: &Listener) -> bool {
    (a.transport, a.local) == (b.transport, b.local)
}

/// The interfaces with retired listeners in `after`. An interface keeps its retirement time from
/// `before` unless more of its listeners have retired since.
pub(crate) fn retiring(after: &[Interface], before: &Running) -> Vec<Retiring> {
    let (since, since_ms) = (Instant::now(), unix_ms());
    let retired = |interfaces: &[Interface], id: InterfaceId| {
        let found = interfaces.iter().find(|i| i.id == id);
        found.map_or(0, |i| i.listeners.iter().filter(|l| l.retired).count())
    };
    let after_ids = after.iter().filter(|i| i.listeners.iter().any(|l| l.retired)).map(|i| i.id);
    after_ids
        .map(|id| {
            let known = before.retiring.iter().find(|r| r.interface == id);
            match known {
                Some(known) if retired(after, id) <= retired(&before.core.interfaces, id) => *known,
                Some(_) | None => Retiring { interface: id, since, since_ms },
            }
        })
        .collect()
}

/// Opens, for every shard, the listeners that are in `after` but not in `before`.
///
/// # Errors
/// The first listener that cannot be opened; nothing is open then.
pub(crate) fn open_new(
    before: &[Interface],
    after: &[Interface],
    shards: usize,
    settings: &transport::Settings,
) -> anyhow::Result<Vec<Vec<Opened>>> {
    let open_now = |l: &Listener| before.iter().flat_map(|i| &i.listeners).any(|b| same(b, l));
    // SIP and WebSocket may share a port, so a port that this node already has is not probed.
    let ours = |l: &Listener| {
        let streams = l.transport != Transport::Udp;
        let same = |b: &Listener| b.local == l.local && b.transport != Transport::Udp;
        streams && before.iter().flat_map(|i| &i.listeners).any(same)
    };
    let named = |interface: &Interface, listener: &Listener| {
        let (transport, local) = (listener.transport, listener.local);
        format!("interface {}: cannot listen on {transport}://{local}", interface.name)
    };
    for interface in after {
        for listener in interface.listeners.iter().filter(|l| !open_now(l) && !ours(l)) {
            let datagram = listener.transport == Transport::Udp;
            let free = sockopt::probe(listener.local, datagram, settings);
            free.with_context(|| named(interface, listener))?;
        }
    }
    let mut opened: Vec<Vec<Opened>> = (0..shards).map(|_| Vec::new()).collect();
    for interface in after {
        for listener in interface.listeners.iter().filter(|l| !open_now(l)) {
            let named = || named(interface, listener);
            for shard in &mut opened {
                shard.push(listen::open(interface.id, listener, settings).with_context(named)?);
            }
        }
    }
    Ok(opened)
}

/// Checks that this machine has the new media addresses.
///
/// # Errors
/// The first address that cannot be bound.
pub(crate) fn probe_media(
    before: &media_anchor::config::Config,
    after: &media_anchor::config::Config,
    settings: &transport::Settings,
) -> anyhow::Result<()> {
    let locals = |config: &media_anchor::config::Config| {
        let addrs = config.interfaces.iter().flat_map(|i| [i.v4, i.v6]);
        addrs.flatten().map(|a| a.local).collect::<Vec<_>>()
    };
    let known = locals(before);
    for local in locals(after).into_iter().filter(|l| !known.contains(l)) {
        sockopt::probe((local, 0).into(), true, settings)
            .with_context(|| format!("media cannot be relayed by {local}"))?;
    }
    Ok(())
}

impl Context {
    /// Gives every shard a configuration with other listeners: first the new sockets, for
    /// sending; then the configuration; and only when every shard has it does any shard
    /// read from the new sockets.
    pub(crate) async fn give(&self, core: &Arc<Config>, mut opened: Vec<Vec<Opened>>) {
        let interfaces: Arc<[Interface]> = Arc::from(core.interfaces.clone());
        opened.resize_with(self.shards.len(), Vec::new);
        for (handle, opened) in self.shards.handles.iter().zip(opened) {
            let interfaces = Arc::clone(&interfaces);
            self.shards.offer(handle, Command::Listeners { interfaces, opened }).await;
        }
        self.shards.broadcast(|| Input::Configure(Arc::clone(core))).await;
        // Commands are handled in order: after this answer, all shards have the configuration.
        self.shards.ask(|_, _, _| ()).await;
        for handle in &self.shards.handles {
            self.shards.offer(handle, Command::Watch).await;
        }
    }

    /// Closes retired listeners once they are no longer used. Runs as long as the node.
    pub(crate) async fn close_retired(self: Arc<Self>) {
        let mut every = tokio::time::interval(LOOK_EVERY);
        loop {
            every.tick().await;
            if !self.running.load().retiring.is_empty() {
                self.close_unused().await;
            }
        }
    }

    async fn close_unused(&self) {
        let _one_at_a_time = self.reloading.lock().await;
        let running = self.running.load_full();
        let mut left = Vec::new();
        for retiring in &running.retiring {
            // Wait for 64 T1, so that retransmissions can still be answered.
            let quiet = running.core.transactions.timers.t1 * 64;
            let used = retiring.since.elapsed() < quiet || self.in_use(*retiring).await;
            if used {
                left.push(*retiring);
            }
        }
        if left.len() == running.retiring.len() {
            return;
        }
        let mut core = Config::clone(&running.core);
        for interface in &mut core.interfaces {
            if !left.iter().any(|r| r.interface == interface.id) {
                for listener in interface.listeners.iter().filter(|l| l.retired) {
                    let Listener { transport, local, .. } = listener;
                    tracing::info!(interface = %interface.name, %transport, %local, "closed");
                }
                interface.listeners.retain(|l| !l.retired);
            }
        }
        let core = Arc::new(core);
        self.give(&core, Vec::new()).await;
        self.running.store(Arc::new(Running { core, retiring: left, ..Running::clone(&running) }));
    }

    /// Whether the interface still has a call or subscription from before it retired.
    async fn in_use(&self, retiring: Retiring) -> bool {
        let Retiring { interface, since_ms, .. } = retiring;
        let answers =
            self.shards.ask(move |core, _, _| core.interface_used(interface, since_ms)).await;
        // A shard that does not answer may have one.
        answers.len() < self.shards.len() || answers.iter().any(|(_, used)| *used)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sbc_core::net::Host;

    fn listener(port: u16) -> Listener {
        let local = std::net::SocketAddr::from(([192, 0, 2, 1], port));
        Listener {
            transport: Transport::Udp,
            local,
            advertise_host: Host::Ip(local.ip()),
            advertise_port: port,
            retired: false,
            group: 0,
        }
    }

    fn interface(id: u16, name: &str, ports: &[u16]) -> Interface {
        Interface {
            id: InterfaceId(id),
            name: name.into(),
            realm: name.into(),
            listeners: ports.iter().map(|p| listener(*p)).collect(),
            media: true,
            media_groups: Vec::new(),
            elsewhere: Arc::default(),
            full_ice: false,
            large_by_tcp: true,
        }
    }

    fn shown(interfaces: &[Interface]) -> Vec<(u16, Vec<(u16, bool)>)> {
        let ports = |i: &Interface| {
            i.listeners.iter().map(|l| (l.local.port(), l.retired)).collect::<Vec<_>>()
        };
        interfaces.iter().map(|i| (i.id.0, ports(i))).collect()
    }

    #[test]
    fn removed_interfaces_keep_their_index_and_retire() {
        let before = [interface(0, "a", &[1, 2]), interface(1, "b", &[3])];
        let after = merge(&before, &[interface(0, "a", &[2, 4]), interface(2, "c", &[5])]);
        let wanted = vec![
            (0, vec![(2, false), (4, false), (1, true)]),
            (1, vec![(3, true)]),
            (2, vec![(5, false)]),
        ];
        assert_eq!(shown(&after), wanted);
        assert!(!after[1].media);
        // The interface is added again, so none of its listeners stays retired.
        let again = merge(&after, &before);
        let wanted = vec![
            (0, vec![(1, false), (2, false), (4, true)]),
            (1, vec![(3, false)]),
            (2, vec![(5, true)]),
        ];
        assert_eq!(shown(&again), wanted);
    }
}
