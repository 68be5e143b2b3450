//! Connects the core's [`Shares`] of limits to the log, the other nodes and the shards.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use sbc_cluster::{Command, Handle, NodeId, NodeState, Timing};
use sbc_contract as contract;
use sbc_contract::guard::Guard;
use sbc_contract::routing::Table;
use sbc_contract::shares::{
    Holdings, Input, Log, Message, Output, Requester, Reservation, ShareMembership, Shares, TICK,
};
use sbc_edge::cluster::keys::lookup;
use sbc_edge::shard::delivery::Delivery;
use sbc_proto::record::v1 as wire;
use sbc_proto::record::v1::link::Body;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use crate::beat::Beat;
use crate::cdr_search::encode;

/// Requests of shards and messages of nodes that may wait. Beyond that, a call gets only what the
/// node's share has left.
pub const INPUTS_MAX: usize = 8_192;
/// The time after which a reservation counts as failed, and is made again.
const WITHIN: Duration = Duration::from_secs(2);

/// The results of the reservations that are under way.
type Writes = FuturesUnordered<BoxFuture<'static, Input>>;

/// Counters for metrics.
#[derive(Debug, Default)]
pub struct ShareStats {
    /// Shares changed in the log.
    pub written: AtomicU64,
    pub failed: AtomicU64,
}

/// The task that adjusts the shares.
pub struct ShareKeeper {
    pub handle: Handle,
    pub timing: Timing,
    /// The routing in force.
    pub routing: Arc<ArcSwapOption<Table>>,
    pub stats: Arc<ShareStats>,
    pub delivery: Arc<Delivery>,
    /// Gets the number of nodes that share the cluster's rates.
    pub guard: Option<Arc<Guard>>,
}

impl Log for ShareKeeper {
    fn key(&self, name: &str) -> u64 {
        lookup(name)
    }

    fn row(&self, key: u64) -> Holdings {
        let own = self.handle.id();
        self.handle.read(|tables| {
            let others = tables.nodes().filter(|(id, node)| *id != own && node.state.is_live());
            let others = others.map(|(id, _)| (id.0, tables.count_of(key, id)));
            let others = others.filter(|(_, share)| *share > 0).collect();
            Holdings { total: tables.count(key), own: tables.count_of(key, own), others }
        })
    }
}

impl ShareKeeper {
    /// Runs until it is aborted with the runtime.
    pub async fn run(self, mut inputs: mpsc::Receiver<Input>, beat: Beat) {
        let mut shares = Shares::new(self.timing.lease, self.timing.election);
        let mut tick = beat.every(TICK);
        let mut writes = Writes::new();
        let mut deadline: Option<Instant> = None;
        let mut batch = Vec::new();
        let mut events = self.handle.subscribe();
        let mut is_idle = false;
        loop {
            tokio::select! {
                biased;
                _ = tick.tick(), if !is_idle => batch.push(Input::Tick),
                // Each change of the membership comes with an event.
                Some(_) = events.next() => {}
                Some(result) = writes.next() => batch.push(result),
                Some(input) = inputs.recv() => batch.push(input),
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {}
            }
            batch.extend(std::iter::from_fn(|| writes.next().now_or_never()?));
            batch.extend(std::iter::from_fn(|| inputs.try_recv().ok()).take(INPUTS_MAX));
            // Read after the requests, so that it is as new as the table of their shards.
            let Some(table) = self.routing.load_full() else { return };
            let now = Instant::now().into_std();
            for input in batch.drain(..) {
                shares.handle(now, input, &table, &self);
            }
            let membership = self.membership();
            shares.work(now, membership, &table, &self);
            while let Some(output) = shares.poll() {
                self.carry_out(output, &mut writes);
            }
            is_idle = shares.is_idle(&table);
            deadline = shares.deadline(now, &table).map(Instant::from_std);
            // Without a quorum the last known number stays, so the rates stay divided.
            if let Some(guard) = &self.guard {
                guard.set_nodes(membership.nodes);
            }
        }
    }

    fn membership(&self) -> ShareMembership {
        let has_lease = self.handle.lease_valid();
        self.handle.read(|tables| {
            let live = tables.nodes().filter(|(_, node)| node.state.is_live()).count();
            let own = tables.node(self.handle.id());
            ShareMembership {
                has_lease,
                is_draining: own.is_some_and(|node| node.state != NodeState::Up),
                epoch: own.map_or(0, |node| node.epoch),
                nodes: u32::try_from(live).unwrap_or(1).max(1),
            }
        })
    }

    fn carry_out(&self, output: Output, writes: &mut Writes) {
        match output {
            Output::Answer(Requester { shard, id }) => {
                self.delivery.deliver(shard, contract::Input::CapacityAnswered { id });
            }
            Output::Reserve { id, reservation: Reservation { row, max, want, least } } => {
                let stats = Arc::clone(&self.stats);
                let (sender, receiver) = oneshot::channel();
                let command = Command::reserve(row, max, want, least);
                self.handle.submit(command, WITHIN, move |result| {
                    let is_committed = result.is_ok_and(|committed| committed.outcome.is_applied());
                    let counter = if is_committed { &stats.written } else { &stats.failed };
                    counter.fetch_add(1, Ordering::Relaxed);
                    // The task is gone if the node stops.
                    let _ = sender.send(is_committed);
                });
                let is_committed = receiver.map(|result| result.unwrap_or(false));
                writes.push(
                    is_committed
                        .map(move |is_committed| Input::Written { id, is_committed })
                        .boxed(),
                );
            }
            // A recall without an answer is repeated.
            Output::Send { to, message } => {
                _ = self.handle.relay(NodeId(to), encode(body(message)))
            }
        }
    }
}

fn body(message: Message) -> Body {
    match message {
        Message::Recall { id, rows: [calls_row, rate_row] } => {
            Body::ShareRecall(wire::ShareRecall { id, calls_row, rate_row })
        }
        Message::Kept { id, calls_row, amounts: [calls, rate] } => {
            Body::ShareKept(wire::ShareKept { id, calls_row, calls, rate })
        }
    }
}

pub(crate) fn recall_in(from: NodeId, recall: wire::ShareRecall) -> Input {
    let wire::ShareRecall { id, calls_row, rate_row } = recall;
    Input::Message { from: from.0, message: Message::Recall { id, rows: [calls_row, rate_row] } }
}

pub(crate) fn kept_in(from: NodeId, kept: wire::ShareKept) -> Input {
    let wire::ShareKept { id, calls_row, calls, rate } = kept;
    let message = Message::Kept { id, calls_row, amounts: [calls, rate] };
    Input::Message { from: from.0, message }
}
