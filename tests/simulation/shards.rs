//! The shards of a node. They run their own loops, one turn at a time, whenever their pollers would wake
//! them.

use std::any::Any;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use media_sockets::Events;
use sbc_contract::call_id::CallId;
use sbc_contract::media::fake::FakeAnchor;
use sbc_contract::{self as contract, CallSummary, Config, DynCore, Input};
use sbc_core::shard::Core;
use sbc_edge::shard;
use sbc_edge::shard::command::Command;
use sbc_edge::shard::queue::{Handle, Mailbox};
use sbc_edge::shard::run::{self, Shard};
use sbc_node::anchor::MediaEvents;
use sbc_node::process::node_handle::ShardNodeHandle;
use sbc_runtime::Assembly;
use sbc_store::commit::Store;

use crate::clock::{self, Dice, ms, now};
use crate::relay::Relay;
use crate::sockets;

/// The parts of a node that its shards use.
pub(crate) struct Parts {
    pub(crate) handles: Vec<Handle<DynCore>>,
    pub(crate) mailboxes: Vec<Mailbox<DynCore>>,
    pub(crate) relay: Relay,
    pub(crate) dice: Dice,
}

pub(crate) struct Shards {
    loops: Vec<Loop>,
    /// `None` until the shards are opened.
    config: Option<Arc<Config>>,
    parts: Parts,
    events: Events,
}

struct Loop {
    shard: Shard<DynCore>,
    poller: i32,
    /// The time at which its wait ends without an event.
    due: Duration,
}

impl Shards {
    pub(crate) fn new(parts: Parts) -> Shards {
        Shards { loops: Vec::new(), config: None, parts, events: Events::new(64) }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.config.is_some()
    }

    /// Makes the cores, and opens their listeners.
    pub(crate) fn open(&mut self, node: &Assembly) {
        let Parts { handles, mailboxes, relay, dice } = &mut self.parts;
        let config: &Arc<Config> = &node.get().expect("a configuration");
        let store: Arc<dyn Store> = node.get().expect("a cluster");
        let count = u32::try_from(handles.len()).expect("a few shards");
        for (place, mailbox) in (0..count).zip(std::mem::take(mailboxes)) {
            let index = place as usize;
            let seed = std::array::from_fn(|_| dice.next().to_le_bytes()[0]);
            let mut machine = Core::new(Arc::clone(config), seed, store.clock(Instant::now()));
            machine.set_shard_index(place, count);
            let shard = Shard::new(run::Parts {
                index,
                machine: Box::new(machine) as DynCore,
                anchor: Box::new(relay.anchor(index)),
                node: Box::new(
                    ShardNodeHandle::new(node, index, MediaEvents::none()).expect("ports"),
                ),
                mailbox,
                shards: handles.clone(),
                interfaces: Arc::from(config.interfaces.clone()),
                // A shard that gathers messages would sleep in real time.
                settings: shard::Settings { gather: Duration::ZERO, ..shard::Settings::default() },
                transport: node.get().expect("settings"),
                stats: Arc::default(),
                seed: dice.next(),
            });
            let poller = sockets::with(|sockets| sockets.newest_poller);
            self.loops.push(Loop { shard: shard.expect("listeners"), poller, due: now() });
        }
        self.config = Some(Arc::clone(config));
    }

    pub(crate) fn config(&self) -> Option<&Config> {
        self.config.as_deref()
    }

    pub(crate) fn configure(&mut self, config: &Arc<Config>) {
        self.config = Some(Arc::clone(config));
        self.broadcast(|| Input::Configure(Arc::clone(config)));
    }

    pub(crate) fn broadcast(&self, input: impl Fn() -> Input) {
        for handle in &self.parts.handles {
            assert!(handle.command(Command::Input(input())).is_ok(), "the queue has room");
        }
    }

    pub(crate) fn relay(&self) -> &Relay {
        &self.parts.relay
    }

    pub(crate) fn anchors(&self) -> impl Iterator<Item = &FakeAnchor> {
        let anchors = self.loops.iter().map(|own| own.shard.anchor() as &dyn Any);
        anchors.map(|anchor| anchor.downcast_ref().expect("the anchor of `open`"))
    }

    /// Counts a packet that has arrived at a port of the relay.
    pub(crate) fn count_packet(&mut self, port: SocketAddr) {
        for own in &mut self.loops {
            let anchor = own.shard.anchor_mut() as &mut dyn Any;
            let anchor: &mut FakeAnchor = anchor.downcast_mut().expect("the anchor of `open`");
            let place = anchor.find(port).map(|(place, _)| place);
            if let Some(port) = place.and_then(|place| anchor.port_mut(place)) {
                port.tally.packets += 1;
            }
        }
    }

    pub(crate) fn calls(&self) -> impl Iterator<Item = CallSummary> {
        self.loops.iter().flat_map(|own| own.shard.machine().calls())
    }

    /// The count for whose end a stopping process waits. It includes calls on their way to another node.
    pub(crate) fn call_count(&self) -> u64 {
        self.loops.iter().map(|own| own.shard.machine().stats().calls).sum()
    }

    pub(crate) fn due(&self) -> Duration {
        self.loops.iter().map(|own| own.due).min().unwrap_or(Duration::MAX)
    }

    /// Gives a turn to each shard that has work. True if one had.
    pub(crate) fn run(&mut self) -> bool {
        let mut has_run = false;
        for Loop { shard, poller, due } in &mut self.loops {
            if *due > now() && !sockets::with(|sockets| sockets.is_ready(*poller)) {
                continue;
            }
            has_run = true;
            assert!(shard.turn(&mut self.events).expect("a poller").is_continue());
            // The poller counts whole milliseconds.
            let wait_ms =
                shard.timeout(Instant::now()).map(|wait| wait.as_nanos().div_ceil(1_000_000));
            let wait_ms = wait_ms.and_then(|wait_ms| u64::try_from(wait_ms).ok());
            *due = wait_ms.map_or(Duration::MAX, |wait_ms| now() + ms(wait_ms));
        }
        has_run
    }

    /// Reports the media timeout of the calls that were taken over, or else of `all`. A call on hold has
    /// none, so an operator ends it. The CDRs show both causes.
    pub(crate) fn time_media_out(&mut self, all: bool) {
        for (session, ports) in self.anchors().flat_map(|anchor| &anchor.sessions) {
            if all || ports.values().any(|port| port.is_rebound) {
                self.broadcast(|| Input::MediaTimeout { session: *session });
                self.broadcast(|| Input::Command(contract::Command::Hangup(CallId(session.0))));
            }
        }
    }

    /// Lets the cores' timers run out, with nothing else running. True if the cores are then empty.
    pub(crate) fn run_out(&mut self) -> bool {
        for _ in 0..2_000 {
            if self.loops.iter().all(|own| own.shard.machine().is_idle()) {
                return true;
            }
            if !self.run() {
                clock::set(self.due().min(now() + ms(3_600_000)));
            }
        }
        false
    }
}
