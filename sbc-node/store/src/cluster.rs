//! Writes calls and users' contacts to the replicated tables, and finds the node that has a call.
//!
//! The methods are called on the shards and never block; answers arrive on the cluster's own
//! thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_cdrs::ended::EndedCalls;
use sbc_cdrs::sinks::NasAddress;
use sbc_cdrs::writer::CdrSink;
use sbc_cluster::{CommandResult, Dialog, Handle, NodeId, Tables};
use sbc_contract::net::Flow;
use sbc_contract::presence::{PresenceUpdate, Row, Value};
use sbc_contract::routing::CapacityRequest;
use sbc_contract::shares::{self, Requester};
use sbc_contract::sip::Method;
use sbc_contract::{
    AdoptMode, Cdr, DialogName, Input, MessageOwner, PickupMessage, Record, Replaced,
    ReplicatedCall, ResolveId, ShardAddress, StoreId, WallClock, Written,
};
use sbc_edge::cluster::config::FailoverMode;
use sbc_edge::cluster::keys::{call_of, dialog_key, lookup};
use sbc_edge::shard::delivery::Delivery;
use sbc_edge::shard::run::Forwarding;
use sbc_edge::transport::remote_flow;
use tokio::sync::mpsc;

use crate::binding::Names;
use crate::binding::writer::BindingWriter;
use crate::call_rows::{put, read_to_adopt};
use crate::commit::Store;
use crate::holders::{Holder, Holders};
use crate::items::ClusterItems;
use crate::link::{self, LinkStats};
use crate::moved_call::{self, CallOwner};
use crate::row_clock::RowClock;
use crate::stats::StoreStats;
use crate::takeover::TakeoverHandle;
use crate::{registrants, subscriptions, user_rows};

/// The time that a write may take when no request waits for it.
const BACKGROUND: Duration = Duration::from_secs(5);
/// The time for which a response waits for its commit while no majority confirms this node.
const NO_QUORUM: Duration = Duration::from_millis(20);
/// The time after the end of the lease in which answers still get all of `commit-wait`. The lease may be
/// back soon, and the log may go on without it.
const SHORT_LAPSE: Duration = Duration::from_secs(20);

/// Writes calls to the cluster.
pub struct ClusterStore {
    handle: Handle,
    delivery: Arc<Delivery>,
    holders: Arc<Holders>,
    takeover: Arc<TakeoverHandle>,
    names: Arc<Names>,
    mode: FailoverMode,
    linked: Arc<LinkStats>,
    reservations: mpsc::Sender<shares::Input>,
    ended: EndedCalls,
    nas: NasAddress,
    node_name: Arc<str>,
    items: ClusterItems,
    bindings: Arc<BindingWriter>,
    /// Whether all media is anchored at floating addresses.
    media_floats: AtomicBool,
    pub stats: Arc<StoreStats>,
}

/// The parts of a [`ClusterStore`].
pub struct Parts {
    pub handle: Handle,
    pub delivery: Arc<Delivery>,
    pub holders: Arc<Holders>,
    pub takeover: Arc<TakeoverHandle>,
    pub names: Arc<Names>,
    pub mode: FailoverMode,
    pub linked: Arc<LinkStats>,
    /// Takes requests for capacity in limits.
    pub reservations: mpsc::Sender<shares::Input>,
    pub ended: EndedCalls,
    /// The address of this node in RADIUS.
    pub nas: NasAddress,
    pub node_name: Arc<str>,
    /// Small records, such as users and subscriptions.
    pub items: ClusterItems,
    pub stats: Arc<StoreStats>,
}

impl ClusterStore {
    /// Must be called inside a tokio runtime.
    pub fn new(parts: Parts) -> ClusterStore {
        let Parts {
            handle,
            delivery,
            holders,
            takeover,
            names,
            mode,
            linked,
            reservations,
            ended,
            nas,
            node_name,
            items,
            stats,
        } = parts;
        let bindings = BindingWriter::start(
            handle.clone(),
            Arc::clone(&delivery),
            Arc::clone(&names),
            Arc::clone(&stats),
        );
        ClusterStore {
            handle,
            delivery,
            holders,
            takeover,
            names,
            mode,
            linked,
            reservations,
            ended,
            nas,
            node_name,
            items,
            bindings,
            media_floats: AtomicBool::new(false),
            stats,
        }
    }

    /// Writes a row about a user for the other nodes.
    fn write_user(&self, shard: usize, row: &Row) {
        let writer = (self.handle.id().0, self.handle.boot());
        let encoded = user_rows::encode(row, writer, &self.names, RowClock::of(&self.handle));
        let Value::Watcher { tag, held: Some(_) } = &row.value else {
            return self.items.put(&encoded.key, encoded.ttl, encoded.value);
        };
        // Most refreshes of a subscription write nothing, so its shard has to learn of a failure.
        let (delivery, aor, tag) = (Arc::clone(&self.delivery), row.aor.clone(), tag.clone());
        self.items.put_or_else(&encoded.key, encoded.ttl, encoded.value, move || {
            let update = Box::new(PresenceUpdate::Unstored { tag });
            delivery.deliver(shard, Input::PresenceUpdate { aor: (*aor).into(), update });
        });
    }

    /// Finds the node that has the dialog of a message. Several calls may share a Call-ID, so our
    /// tag in To is looked up first: it belongs to one call only.
    fn find(&self, call_id: &str, message: &Bytes) -> DialogLocation {
        let id = self.handle.id();
        let parsed =
            sbc_contract::sip::parse(message.clone(), &sbc_contract::sip::Limits::default()).ok();
        let tag = parsed.as_ref().and_then(|message| message.to_tag());
        let method = parsed.as_ref().and_then(|message| message.method());
        self.handle.read(|tables| {
            let by_tag = tag.and_then(|tag| tables.find_dialog(lookup(tag)));
            match by_tag.or_else(|| tables.find_dialog(lookup(call_id))) {
                Some((key, _)) if self.delivery.has_ended(call_of(key)) => DialogLocation::Nowhere,
                Some((_, dialog)) if dialog.owner == id => DialogLocation::Ours(dialog.clone()),
                Some((_, dialog)) if is_live(tables, dialog.owner) => {
                    DialogLocation::There(dialog.owner)
                }
                Some(_) => DialogLocation::Nowhere,
                // After a 481 the phone subscribes again, at the node that it now reaches.
                None if method == Some(&Method::Subscribe) => DialogLocation::Nowhere,
                None => {
                    let maker = tag.and_then(|tag| link::maker(tables, id, tag));
                    maker.map_or(DialogLocation::Nowhere, DialogLocation::Maker)
                }
            }
        })
    }

    /// Must be called with each new configuration.
    pub fn configured(&self, core: &sbc_contract::Config) {
        let floats = core.interfaces.iter().all(|i| !i.media_groups.contains(&0));
        self.media_floats.store(core.calls.anchor_media && floats, Ordering::Relaxed);
    }

    /// Whether a response received at a floating address of this node would establish a call on
    /// `node` that has no audio.
    fn would_be_silent(&self, node: NodeId, flow: &Flow, data: &Bytes) -> bool {
        self.media_floats.load(Ordering::Relaxed)
            && self.holders.of(flow.local.ip()) == Some(Holder::Here)
            && moved_call::is_left_behind(&self.handle, node, data)
    }

    /// Whether the tables are too old to say that a datagram belongs to no call: this process has had
    /// no lease yet, or has none for the floating address. The kernel keeps the addresses of a former
    /// process for a second.
    fn must_await_repetition(&self, flow: &Flow) -> bool {
        !flow.transport.is_reliable()
            && !self.handle.lease_valid()
            && (self.holders.of(flow.local.ip()).is_some() || !self.handle.has_had_lease())
    }

    /// Drops the message if the call cannot be adopted now.
    fn adopt_first(&self, record: Box<ReplicatedCall>, mode: AdoptMode) -> Forwarding {
        let adopt = self.takeover.adopt_out_of_turn(&self.handle, record, mode);
        adopt.map_or(Forwarding::Forwarded, |adopt| Forwarding::Local(Some(Box::new(adopt))))
    }

    /// The input that adopts the stored subscription of a message.
    fn subscription_of(&self, data: &Bytes) -> Option<Box<Input>> {
        subscriptions::find(&self.handle, data).map(Input::AdoptSubscription).map(Box::new)
    }

    fn pass_on(&self, to: NodeId, flow: &Flow, data: &Bytes) -> Forwarding {
        let message = link::received(flow, data, &self.names);
        self.linked.note(self.handle.relay(to, message));
        Forwarding::Forwarded
    }

    /// Whether a new call must wait for the first lease. Without the offset of its times, a node with
    /// another wall clock would bill the difference.
    fn is_too_early(&self, call: &ReplicatedCall) -> bool {
        call.clock_offset_ms.is_none()
            && !self.handle.has_had_lease()
            && self.handle.read(|tables| tables.dialog(&dialog_key(call.id)).is_none())
    }

    /// Has another node send a message on a flow of its own.
    fn send_by(&self, node: NodeId, flow: &Flow, data: &Bytes) -> bool {
        let message = link::transmit(flow, data, &self.names);
        self.linked.note(self.handle.relay(node, message))
    }
}

enum DialogLocation {
    There(NodeId),
    /// The dialog has no row, and this other node has made its tag. The row may be on its way, or the
    /// call may be one that is not written.
    Maker(NodeId),
    Ours(Dialog),
    Nowhere,
}

fn is_live(tables: &Tables, node: NodeId) -> bool {
    tables.node(node).is_some_and(|node| node.state.is_live())
}

impl Store for ClusterStore {
    fn write(&self, shard: usize, id: StoreId, wait: Option<Duration>, record: Record) -> bool {
        let is_last = matches!(&record, Record::Call(call) if call.end().is_some());
        let is_answer = matches!(&record, Record::Call(call) if call.is_made_at_answer());
        let command = match record {
            // The shard has yet to learn of that end. Its write could follow the delete of the dialog, and
            // the call would get a second CDR.
            Record::Call(call) if self.delivery.end_elsewhere(call.id).is_some() => return false,
            Record::Call(call) if self.is_too_early(&call) => return false,
            Record::Call(mut call) => {
                if call.early.is_none() && call.billing.nas.is_none() {
                    call.billing.nas = self.nas.load().as_deref().copied();
                }
                // A call that an earlier release has answered stays without a name.
                let is_own =
                    call.early.is_none() && !call.billing.has_moved_since(call.answered_ms);
                if is_own && call.billing.first_node.is_none() {
                    call.billing.first_node = Some(Arc::clone(&self.node_name));
                }
                let (command, bytes) = put(&self.handle, &call);
                let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
                self.stats.bytes.fetch_add(bytes, Ordering::Relaxed);
                command
            }
            // `ended` deletes the row: the node whose delete finds it writes the CDR.
            Record::CallEnded(call) => {
                self.ended.release(call);
                return true;
            }
            Record::EndOverruled(call) => {
                self.ended.overrule(call);
                return true;
            }
            Record::Subscription(subscription) => {
                let delivery = Arc::clone(&self.delivery);
                let tag = (*subscription.a.dialog.local_tag).into();
                let unstored = move || {
                    delivery.deliver(shard, Input::SubscriptionUnstored(tag));
                };
                subscriptions::put(&self.handle, &self.stats, &subscription, unstored);
                return true;
            }
            Record::SubscriptionEnded(name) => {
                subscriptions::delete(&self.handle, &self.stats, &name);
                return true;
            }
            Record::Aor(aor) => {
                self.bindings.write(shard, id, wait, *aor);
                return true;
            }
            Record::User(row) => {
                self.write_user(shard, &row);
                return true;
            }
            Record::Registration { trunk, aor, held } => {
                registrants::write(&self.handle, &trunk, &aor, held.as_deref());
                return true;
            }
        };
        let (delivery, stats) = (Arc::clone(&self.delivery), Arc::clone(&self.stats));
        // A write that is not waited for is still committed later.
        let may_commit =
            self.handle.lease_valid() || (is_answer && self.ended.lease_seen_ago() < SHORT_LAPSE);
        let patience = match may_commit {
            true => wait,
            false => wait.map(|wait| wait.min(NO_QUORUM)),
        };
        let ended = is_last.then(|| self.ended.clone());
        self.handle.submit(command, patience.unwrap_or(BACKGROUND), move |result| {
            let replicated = match result.map(|committed| committed.outcome) {
                Ok(CommandResult::Done { .. } | CommandResult::Node(_)) => {
                    stats.committed.fetch_add(1, Ordering::Relaxed);
                    true
                }
                Ok(CommandResult::Rejected(why)) => {
                    stats.fenced.fetch_add(1, Ordering::Relaxed);
                    tracing::warn!(%why, "a call was not written");
                    false
                }
                Err(error) => {
                    stats.failed.fetch_add(1, Ordering::Relaxed);
                    tracing::debug!(%error, "a call was not written");
                    false
                }
            };
            if !replicated && let Some(ended) = ended {
                ended.note_uncommitted();
            }
            if wait.is_some() {
                delivery.deliver(shard, Input::Stored { id, replicated });
            }
        });
        true
    }

    fn request_capacity(&self, shard: usize, id: ResolveId, request: CapacityRequest) -> bool {
        self.reservations.try_send(shares::Input::Request(request, Requester { shard, id })).is_ok()
    }

    fn forward(&self, wanted: &MessageOwner, flow: &Flow, data: &Bytes) -> Forwarding {
        // Another node may have the call, or its record may still come.
        if self.must_await_repetition(flow) {
            return Forwarding::Forwarded;
        }
        match wanted {
            MessageOwner::Dialog(call_id) => match self.find(call_id, data) {
                DialogLocation::There(owner) => self.pass_on(owner, flow, data),
                // This node owns the call but has not adopted it yet: adopt it now.
                DialogLocation::Ours(row) => {
                    let mode = match self.mode {
                        FailoverMode::Address => AdoptMode::Address,
                        FailoverMode::None | FailoverMode::Reinvite => AdoptMode::Reinvite,
                    };
                    let record = read_to_adopt(&self.handle, row.value()).map(Box::new);
                    record.map_or(Forwarding::Local(None), |record| self.adopt_first(record, mode))
                }
                DialogLocation::Maker(maker) => match self.subscription_of(data) {
                    // The link may lose this BYE, and its sender will not repeat it. So this node also answers 481.
                    None if flow.transport.is_reliable() && data.starts_with(b"BYE ") => {
                        self.pass_on(maker, flow, data);
                        Forwarding::Local(None)
                    }
                    None => self.pass_on(maker, flow, data),
                    adopt => Forwarding::Local(adopt),
                },
                DialogLocation::Nowhere => Forwarding::Local(self.subscription_of(data)),
            },
            MessageOwner::Node(number) => {
                match moved_call::owner(&self.handle, &self.delivery, data) {
                    Some(CallOwner::Here(record, mode)) => return self.adopt_first(record, mode),
                    Some(CallOwner::Other(owner)) => return self.pass_on(owner, flow, data),
                    None => {}
                }
                let own = self.handle.id();
                let there = self.handle.read(|tables| link::node(tables, *number));
                match there.filter(|node| *node != own) {
                    // The core ends this dialog, as it does for any 2xx without a call.
                    Some(node) if self.would_be_silent(node, flow, data) => Forwarding::Local(None),
                    Some(node) => self.pass_on(node, flow, data),
                    // A response that was parked during a move follows its address.
                    None => match self.holders.of(flow.local.ip()) {
                        Some(Holder::Other(holder)) => self.pass_on(holder, flow, data),
                        Some(Holder::Here | Holder::Nobody) | None => Forwarding::Local(None),
                    },
                }
            }
            MessageOwner::Holder => {
                if let Some(Holder::Other(holder)) = self.holders.of(flow.local.ip()) {
                    let message = link::postponed(flow, data, &self.names);
                    self.linked.note(self.handle.relay(holder, message));
                }
                Forwarding::Forwarded
            }
        }
    }

    fn send_pickup(&self, to: Option<ShardAddress>, message: &PickupMessage) {
        for (node, data) in link::pickups(&self.handle, to, message, &self.names) {
            self.linked.note(self.handle.relay(node, data));
        }
    }

    fn send_on_remote_flow(&self, flow: &Flow, data: &Bytes) -> bool {
        let Some((number, conn)) = flow.conn.and_then(remote_flow::split) else { return false };
        let flow = Flow { conn, ..*flow };
        // A connection ends with its node, but a floating address may have moved since.
        let holder = match conn {
            Some(_) => None,
            None => self.holders.of(flow.local.ip()),
        };
        let node = match holder {
            Some(Holder::Other(node)) => Some(node),
            Some(Holder::Here) => return self.delivery.transmit(flow, data.clone()),
            Some(Holder::Nobody) => None,
            None => self.handle.read(|tables| link::node(tables, number)),
        };
        node.is_some_and(|node| self.send_by(node, &flow, data))
    }

    fn send_by_holder(&self, flow: &Flow, data: &Bytes) -> Option<bool> {
        match self.holders.of(flow.local.ip())? {
            Holder::Other(node) => Some(self.send_by(node, flow, data)),
            Holder::Here | Holder::Nobody => None,
        }
    }

    fn lease_term(&self) -> Option<u64> {
        self.handle.lease_term()
    }

    fn clock(&self, now: Instant) -> WallClock {
        let time = self.handle.clock().now();
        WallClock { at: now, unix_ms: time.unix_ms, offset_ms: time.offset_ms }
    }

    fn answered_unprotected(&self, cdr: &Cdr, sink: &CdrSink) {
        self.ended.answered_unprotected(cdr, sink);
    }

    fn ending(&self, cdr: &Cdr) {
        self.ended.ending(cdr.call, cdr.written);
        if cdr.answered_ms.is_some() && cdr.written != Written::Never {
            self.ended.keep(cdr.call);
        }
    }

    fn ended(&self, cdr: Box<Cdr>, sink: &CdrSink) {
        self.ended.ended(cdr, sink);
    }

    fn find_dialog(&self, name: &DialogName) -> Option<Replaced> {
        link::find_dialog(&self.handle, name)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use sbc_cdrs::ended::{self, Settler};
    use sbc_cdrs::writer::{CdrWriter, Settings};
    use sbc_cluster::{Cluster, Config};
    use sbc_contract::call_id::CallId;
    use sbc_contract::net::{InterfaceId, Transport};
    use sbc_contract::routing::TrunkConfig;
    use sbc_contract::{InheritedPosition, QueueEntry, QueueOutcome};
    use sbc_edge::shard::delivery::EndElsewhere;
    use tokio::time::sleep;

    use super::*;
    use crate::replicated_call::tests::some_call;

    fn store_of(handle: &Handle, data: &Path, cdrs: &CdrWriter) -> ClusterStore {
        let delivery = Arc::new(Delivery::new(Vec::new()));
        let settler = Settler::new(ended::Parts {
            handle: handle.clone(),
            name: "n1",
            data,
            delivery: Arc::clone(&delivery),
            sink: cdrs.sink(),
            searches: mpsc::channel(1).0,
        });
        ClusterStore::new(Parts {
            handle: handle.clone(),
            delivery,
            holders: Arc::default(),
            takeover: Arc::default(),
            names: Arc::default(),
            mode: FailoverMode::Address,
            linked: Arc::default(),
            reservations: mpsc::channel(1).0,
            ended: settler.expect("a settler").0,
            nas: Arc::default(),
            node_name: "n1".into(),
            items: ClusterItems::new(handle.clone()),
            stats: Arc::default(),
        })
    }

    /// Tries for a minute to get a value.
    async fn until<T>(what: &str, mut value: impl FnMut() -> Option<T>) -> T {
        for _ in 0..3_000 {
            if let Some(value) = value() {
                return value;
            }
            sleep(Duration::from_millis(20)).await;
        }
        panic!("still waiting for {what}");
    }

    /// A cluster of one node, once its tables have an entry of the clock.
    async fn start(data: &Path) -> Handle {
        // A node that has just stopped may still have its files locked.
        let handle = until("the start", || Cluster::start(Config::new(data, "n1")).ok()).await;
        let is_ready = || handle.lease_valid() && handle.read(Tables::clock_ms) != 0;
        until("a lease and a clock", || is_ready().then_some(())).await;
        handle
    }

    #[tokio::test]
    async fn a_call_that_a_message_adopts_after_an_outage_is_silent() {
        let dir = tempfile::tempdir().expect("a directory");
        let cdrs = CdrWriter::start(Settings::default(), "n1").expect("a writer");
        let handle = start(dir.path()).await;
        let now = handle.clock().now();
        let mut call = ReplicatedCall { early: None, sides: Default::default(), ..some_call() };
        (call.written_ms, call.clock_offset_ms) = (Some(now.unix_ms), now.offset_ms);
        call.billing.silent_since_ms = None;
        let written = handle.propose_within(put(&handle, &call).0, Duration::from_secs(60));
        written.await.expect("written");
        handle.stop();
        drop(handle);
        sleep(Duration::from_millis(3_100)).await;

        let handle = start(dir.path()).await;
        let store = store_of(&handle, dir.path(), &cdrs);
        let address = ([192, 0, 2, 1], 5060).into();
        let (interface, transport) = (InterfaceId(0), Transport::Udp);
        let flow = Flow { interface, transport, local: address, remote: address, conn: None };
        let wanted = MessageOwner::Dialog((*call.a.dialog.call_id).into());
        let adopted = || match store.forward(&wanted, &flow, &Bytes::new()) {
            Forwarding::Local(adopt) => Some(adopt.expect("the call")),
            // The lease has lapsed.
            Forwarding::Forwarded => None,
        };
        let adopt = until("the adoption", adopted).await;
        let Input::Adopt { record, .. } = *adopt else { panic!("{adopt:?}") };
        assert!(record.billing.silent_since_ms >= call.written_ms, "{:?}", record.billing);
        handle.stop();
    }

    #[tokio::test]
    async fn a_wait_on_a_node_with_another_time_of_day_keeps_its_length() {
        const AHEAD_MS: u64 = 7_200_000;
        let dir = tempfile::tempdir().expect("a directory");
        let handle = start(dir.path()).await;
        let now = handle.clock().now();
        let mut call = ReplicatedCall { early: None, sides: Default::default(), ..some_call() };
        call.clock_offset_ms = now.offset_ms.map(|ms| ms + AHEAD_MS.cast_signed());
        call.answered_ms = now.unix_ms + AHEAD_MS;
        call.b.trunk = TrunkConfig::WAITING_ROOM.into();
        let name = DialogName {
            call_id: call.a.dialog.call_id.to_string(),
            to_tag: call.a.dialog.local_tag.to_string(),
            from_tag: call.a.dialog.remote_tag.to_string(),
            early_only: false,
        };
        let earlier = InheritedPosition { call: CallId(7), since_ms: call.answered_ms - 60_000 };
        for (inherited, waited_ms) in [(None, 0), (Some(earlier), 60_000)] {
            let entry = QueueEntry::new("600@example.com".into(), QueueOutcome::Other);
            call.billing.queue = Some(Box::new(QueueEntry { inherited, ..entry }));
            let written = handle.propose_within(put(&handle, &call).0, Duration::from_secs(60));
            written.await.expect("written");
            let found = link::find_dialog(&handle, &name).expect("the call");
            let (_, position) = *found.waits_in.expect("its place");
            // The node's offset may have been adjusted since it was read.
            assert!(
                position.since_ms.abs_diff(now.unix_ms - waited_ms) < 1_000,
                "{position:?}, {now:?}"
            );
        }
        handle.stop();
    }

    #[tokio::test]
    async fn a_call_that_another_process_has_ended_is_not_written_until_it_is_settled() {
        let dir = tempfile::tempdir().expect("a directory");
        let handle = Cluster::start(Config::new(dir.path(), "n1")).expect("starts");
        let cdrs = CdrWriter::start(Settings::default(), "n1").expect("a writer");
        let store = store_of(&handle, dir.path(), &cdrs);
        let delivery = &store.delivery;
        let call = Box::new(ReplicatedCall { clock_offset_ms: Some(0), ..some_call() });
        let is_written = || store.write(0, StoreId(1), None, Record::Call(call.clone()));

        delivery.note_end_elsewhere(call.id, EndElsewhere::Final);
        assert!(!is_written());
        assert_eq!(store.stats.bytes.load(Ordering::Relaxed), 0);
        delivery.note_settled(call.id);
        assert!(is_written());
        handle.stop();
    }
}
