//! Builds the signalling shards and runs each in a thread of its own.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use anyhow::Context as _;
use media_anchor::MediaAnchor;
use rand::Rng;
use sbc_contract::net::Interface;
use sbc_contract::{Config, DynCore, WallClock};
use sbc_core::shard::Core;
use sbc_edge::shard::queue::Mailbox;
use sbc_edge::shard::run::{self, Shard};
use sbc_edge::telemetry::tap::Tap;
use sbc_edge::transport;
use sbc_files::time::unix_ms;
use sbc_runtime::Assembly;
use sbc_runtime::captures::Captures;
use sbc_store::registrants::PROBING_SHARD;
use tokio::sync::mpsc;

use super::node_handle::ShardNodeHandle;
use crate::anchor::ShardAnchor;

/// The thread of a shard has ended unexpectedly.
pub(super) struct ShardEnd {
    pub(super) shard: usize,
    pub(super) reason: String,
}

/// Builds a shard for each mailbox and opens its listeners.
///
/// # Errors
/// A listener that cannot be opened.
pub(super) fn open(
    node: &Assembly,
    mailboxes: Vec<Mailbox<DynCore>>,
) -> anyhow::Result<Vec<Shard<DynCore>>> {
    let interfaces: Arc<[_]> = Arc::from(node.get::<Arc<Config>>()?.interfaces.clone());
    let transport: transport::Settings = node.get()?;
    for listener in interfaces.iter().flat_map(Interface::sockets) {
        transport::sockopt::probe(listener.local, listener.transport, &transport)
            .with_context(|| format!("cannot open the listeners: {}", listener.local))?;
    }
    let relay: Arc<MediaAnchor> = node.get()?;
    let clock = WallClock::new(Instant::now(), unix_ms());
    let mut opened = Vec::new();
    for (index, mailbox) in mailboxes.into_iter().enumerate() {
        let waker = node.shards.handles.get(index).cloned().context("a shard without queues")?;
        let (anchor, media) = ShardAnchor::new(&relay, index, move || waker.wake());
        let shard = Shard::new(run::Parts {
            index,
            machine: machine(node, index, clock)?,
            anchor: Box::new(anchor.with_msrp(node.get()?)),
            node: Box::new(ShardNodeHandle::new(node, index, media)?),
            mailbox,
            shards: node.shards.handles.clone(),
            interfaces: Arc::clone(&interfaces),
            settings: sbc_edge::shard::Settings::default(),
            transport: transport.clone(),
            stats: node.shards.stats.get(index).cloned().unwrap_or_default(),
            seed: rand::rng().next_u64(),
        });
        opened.push(shard.context("cannot open the listeners")?);
    }
    Ok(opened)
}

fn machine(node: &Assembly, index: usize, clock: WallClock) -> anyhow::Result<DynCore> {
    let mut machine = Core::new(node.get()?, rand::random(), clock);
    machine.set_shard_index(u32::try_from(index)?, u32::try_from(node.shards.len())?);
    machine.start_script(clock.at);
    if index == PROBING_SHARD {
        machine.probe_trunks(clock.at, 0);
    }
    if let Some(tap) = node.find::<Tap>() {
        machine.sample(tap.share().below());
        machine.sample_proxied(tap.proxied_share().below());
    }
    if let Some(captures) = node.find::<Arc<Captures>>() {
        machine.set_captures(captures);
    }
    Ok(Box::new(machine))
}

/// Starts a thread per shard. A thread that ends unexpectedly sends a [`ShardEnd`].
pub(super) fn spawn(
    shards: Vec<Shard<DynCore>>,
) -> anyhow::Result<(Vec<JoinHandle<()>>, mpsc::Receiver<ShardEnd>)> {
    let (sender, ends) = mpsc::channel(shards.len().max(1));
    let mut threads = Vec::new();
    for (index, shard) in shards.into_iter().enumerate() {
        let sender = sender.clone();
        let body = move || {
            let ended = std::panic::catch_unwind(AssertUnwindSafe(|| shard.run()));
            let reason = match ended {
                Ok(Ok(())) => return,
                Ok(Err(error)) => error.to_string(),
                Err(panic) => panic_text(&*panic),
            };
            // The channel has a place for every shard, so this fails only while the process ends.
            let _ = sender.try_send(ShardEnd { shard: index, reason });
        };
        threads.push(std::thread::Builder::new().name(format!("shard-{index}")).spawn(body)?);
    }
    Ok((threads, ends))
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|s| (*s).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or("panic".to_owned())
}
