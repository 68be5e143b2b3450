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
use sbc_base::supervisor::supervised;
use sbc_config::succession::same_socket;
use sbc_contract::Config;
use sbc_contract::net::{Interface, InterfaceId, Listener, Transport};
use sbc_edge::shard::listen::{self, Opened};
use sbc_edge::shard::shards::Shards;
use sbc_edge::transport::{self, sockopt};
use sbc_files::time::unix_ms;

use crate::assembly::Assembly;
use crate::component::Component;
use crate::in_force::{InForce, Retiring, Running};

/// The interval at which to check whether retired listeners are still in use.
const LOOK_EVERY: Duration = Duration::from_millis(500);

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
    let open_now =
        |l: &Listener| before.iter().flat_map(|i| &i.listeners).any(|b| same_socket(b, l));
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
        for listener in interface.sockets().filter(|l| !open_now(l) && !ours(l)) {
            let free = sockopt::probe(listener.local, listener.transport, settings);
            free.with_context(|| named(interface, listener))?;
        }
    }
    let mut opened: Vec<Vec<Opened>> = (0..shards).map(|_| Vec::new()).collect();
    for interface in after {
        for listener in interface.sockets().filter(|l| !open_now(l)) {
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
        sockopt::probe((local, 0).into(), Transport::Udp, settings)
            .with_context(|| format!("media cannot be relayed by {local}"))?;
    }
    Ok(())
}

/// Closes retired listeners once they are no longer used.
struct RetiredListeners {
    running: Arc<InForce>,
    shards: Arc<Shards>,
}

pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    node.add(RetiredListeners { running: node.get()?, shards: Arc::clone(&node.shards) });
    Ok(())
}

impl Component for RetiredListeners {
    fn start(self: Arc<Self>) {
        tokio::spawn(supervised("retired listeners", self.watch()));
    }
}

impl RetiredListeners {
    async fn watch(self: Arc<Self>) {
        let mut changes = self.running.changes();
        while changes.wait_for(|()| !self.running.load().retiring.is_empty()).await.is_ok() {
            tokio::time::sleep(LOOK_EVERY).await;
            self.close_unused().await;
        }
    }

    async fn close_unused(&self) {
        let _one_at_a_time = self.running.lock().await;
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
        self.running.give(&core, Vec::new()).await;
        self.running.store(Running { core, retiring: left, ..Running::clone(&running) });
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
