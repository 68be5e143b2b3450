//! Builds the signalling shards and runs each in a thread of its own.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::thread::JoinHandle;

use anyhow::Context as _;
use media_anchor::MediaAnchor;
use rand::Rng;
use sbc_cdrs::pending::PendingCdrs;
use sbc_cdrs::writer::CdrSink;
use sbc_core::contract::WallClock;
use sbc_core::net::Interface;
use sbc_core::shard::Core;
use sbc_edge::resolve::Request;
use sbc_edge::shard::queue::{Handle, Mailbox};
use sbc_edge::shard::run::{self, Shard};
use sbc_edge::telemetry::events::EventHub;
use sbc_edge::telemetry::metrics::CallMetrics;
use sbc_edge::telemetry::refusals::Refusals;
use sbc_edge::telemetry::shard_stats::ShardStats;
use sbc_edge::telemetry::tap::Tap;
use sbc_edge::telemetry::trace::TraceHub;
use sbc_edge::transport;
use sbc_health::observation::Observer;
use sbc_policy::services::PendingQuestion;
use sbc_policy::users::lookup::Question;
use sbc_runtime::ChangedByUser;
use sbc_runtime::ports::Ports;
use sbc_store::commit::Store;
use sbc_store::registrants::PROBING_SHARD;
use tokio::sync::mpsc;

use super::node_handle::ShardNodeHandle;
use crate::anchor::ShardAnchor;

/// The thread of a shard has ended unexpectedly.
pub(super) struct ShardEnd {
    pub(super) shard: usize,
    pub(super) reason: String,
}

/// The parts that all shards share.
pub(super) struct ShardParts {
    pub(super) core: Arc<sbc_core::contract::Config>,
    pub(super) clock: WallClock,
    pub(super) transport: transport::Settings,
    pub(super) anchor: Arc<MediaAnchor>,
    pub(super) handles: Vec<Handle<Core>>,
    pub(super) stats: Vec<Arc<ShardStats>>,
    pub(super) store: Arc<dyn Store>,
    pub(super) cdrs: CdrSink,
    pub(super) calls: Arc<CallMetrics>,
    pub(super) observer: Observer,
    pub(super) traces: TraceHub,
    pub(super) events: EventHub,
    pub(super) refusals: Refusals,
    pub(super) tap: Option<Tap>,
    pub(super) resolver: mpsc::Sender<Request>,
    pub(super) users: Option<mpsc::Sender<Question>>,
    pub(super) services: mpsc::Sender<PendingQuestion>,
    pub(super) settings: mpsc::Sender<ChangedByUser>,
    pub(super) ports: Arc<Ports>,
}

impl ShardParts {
    /// Builds a shard for each mailbox and opens its listeners.
    ///
    /// # Errors
    /// A listener that cannot be opened.
    pub(super) fn build(&self, mailboxes: Vec<Mailbox<Core>>) -> anyhow::Result<Vec<Shard<Core>>> {
        let interfaces: Arc<[_]> = Arc::from(self.core.interfaces.clone());
        for listener in interfaces.iter().flat_map(Interface::sockets) {
            transport::sockopt::probe(listener.local, listener.transport, &self.transport)
                .with_context(|| format!("cannot open the listeners: {}", listener.local))?;
        }
        let mut built = Vec::new();
        for (index, mailbox) in mailboxes.into_iter().enumerate() {
            let waker = self.handles.get(index).cloned().context("a shard without queues")?;
            let (anchor, media) = ShardAnchor::new(&self.anchor, index, move || waker.wake());
            let anchor = anchor.with_msrp(Arc::clone(&self.ports));
            let node = ShardNodeHandle {
                shard: index,
                cdrs: self.cdrs.clone(),
                traces: self.traces.clone(),
                calls: Arc::clone(&self.calls),
                observer: self.observer.clone(),
                resolver: self.resolver.clone(),
                users: self.users.clone(),
                services: Some(self.services.clone()),
                settings: self.settings.clone(),
                store: Arc::clone(&self.store),
                media,
                pending: PendingCdrs::default(),
                events: self.events.clone(),
                refusals: self.refusals.clone(),
                tap: self.tap.clone(),
                ports: Arc::clone(&self.ports),
            };
            let shard = Shard::new(run::Parts {
                index,
                machine: self.machine(index)?,
                anchor: Box::new(anchor),
                node: Box::new(node),
                mailbox,
                shards: self.handles.clone(),
                interfaces: Arc::clone(&interfaces),
                settings: sbc_edge::shard::Settings::default(),
                transport: self.transport.clone(),
                stats: self.stats.get(index).cloned().unwrap_or_default(),
                seed: rand::rng().next_u64(),
            });
            built.push(shard.context("cannot open the listeners")?);
        }
        Ok(built)
    }

    fn machine(&self, index: usize) -> anyhow::Result<Core> {
        let mut machine = Core::new(Arc::clone(&self.core), rand::random(), self.clock);
        machine.set_place(u32::try_from(index)?, u32::try_from(self.handles.len())?);
        machine.start_script(self.clock.at);
        if index == PROBING_SHARD {
            machine.probe_trunks(self.clock.at, 0);
        }
        if let Some(tap) = &self.tap {
            machine.sample(tap.share().below());
        }
        Ok(machine)
    }
}

/// Starts a thread per shard. A thread that ends unexpectedly sends a [`ShardEnd`].
pub(super) fn spawn(
    shards: Vec<Shard<Core>>,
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
