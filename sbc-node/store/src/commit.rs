//! The interface between a shard and the replicated state.
//!
//! A node without a cluster keeps its calls in memory only. Its writes are dropped, and a call that
//! waits for a commit learns at once that there will be none.

use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_cdrs::writer::CdrSink;
use sbc_contract::net::Flow;
use sbc_contract::routing::CapacityRequest;
use sbc_contract::{
    Cdr, DialogName, MessageOwner, PickupMessage, Record, Replaced, ResolveId, ShardAddress,
    StoreId, WallClock,
};
use sbc_edge::shard::run::Forwarding;
#[cfg(doc)]
use sbc_edge::shard::run::NodeHandle;

/// Handles a shard's replicated writes. The methods run on the shard and must not block.
pub trait Store: Send + Sync {
    /// Starts a write. With `wait`, the result goes to shard `shard` as `Input::Stored`. False if
    /// there will be no result: the call then continues unprotected.
    fn write(&self, shard: usize, id: StoreId, wait: Option<Duration>, record: Record) -> bool;

    /// See [`NodeHandle::forward`].
    fn forward(&self, _: &MessageOwner, _: &Flow, _: &Bytes) -> Forwarding {
        Forwarding::Local(None)
    }

    /// See [`NodeHandle::find_dialog`].
    fn find_dialog(&self, _: &DialogName) -> Option<Replaced> {
        None
    }

    /// See [`NodeHandle::send_pickup`].
    fn send_pickup(&self, _to: Option<ShardAddress>, _: &PickupMessage) {}

    /// See [`NodeHandle::send_on_remote_flow`].
    fn send_on_remote_flow(&self, _: &Flow, _: &Bytes) -> bool {
        false
    }

    /// See [`NodeHandle::send_by_holder`].
    fn send_by_holder(&self, _: &Flow, _: &Bytes) -> Option<bool> {
        None
    }

    /// See [`NodeHandle::request_capacity`].
    fn request_capacity(&self, _shard: usize, _: ResolveId, _: CapacityRequest) -> bool {
        false
    }

    /// See [`NodeHandle::lease_term`].
    fn lease_term(&self) -> Option<u64> {
        Some(0)
    }

    /// See [`NodeHandle::clock`].
    fn clock(&self, now: Instant) -> WallClock {
        WallClock::new(now, sbc_files::time::unix_ms())
    }

    /// A call was answered without a commit. `cdr` is written to `sink` if it dies with this process.
    fn answered_unprotected(&self, _cdr: &Cdr, _sink: &CdrSink) {}

    /// A call has ended, but its CDR may wait for the relay: [`Store::ended`] follows within seconds.
    fn ending(&self, _: &Cdr) {}

    /// A call attempt has ended: writes its CDR to `sink`, unless another node does.
    fn ended(&self, cdr: Box<Cdr>, sink: &CdrSink) {
        sink.push(&cdr);
    }
}

/// The store of a node without a cluster: nothing is replicated.
#[derive(Clone, Copy, Debug, Default)]
pub struct Standalone;

impl Store for Standalone {
    fn write(&self, _: usize, _: StoreId, _: Option<Duration>, _: Record) -> bool {
        false
    }
}
