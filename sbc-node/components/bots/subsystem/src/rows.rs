//! Connects the gateway's rows of calls with the cluster's log, or with memory on a node alone.

use std::sync::Arc;
use std::time::Duration;

use sbc_bots::Gateway;
use sbc_cluster::{Handle, Tables};
use sbc_runtime::driver::TURN;
use sbc_store::feed::Feed;
use tokio::time::{MissedTickBehavior, interval, sleep};

/// A call without a node is reported after two sweeps.
const SWEEP_EVERY: Duration = Duration::from_secs(5);

pub(crate) async fn follow(gateway: Arc<Gateway>, mut feed: Feed) {
    let mut sweeps = interval(SWEEP_EVERY);
    sweeps.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        gateway.take_rows(&feed.updates());
        for write in gateway.ledger().writes() {
            feed.write(write);
        }
        let updates = async {
            // Every entry of the log ends the wait.
            sleep(TURN).await;
            feed.changed().await;
        };
        let is_sweep_due = tokio::select! {
            biased;
            _ = sweeps.tick() => true,
            () = gateway.ledger().has_writes() => false,
            () = updates => false,
        };
        if is_sweep_due && feed.has_lease() {
            gateway
                .sweep(&feed.live_nodes(), |call| call.parse().is_ok_and(|id| feed.has_call(id)));
        }
    }
}

/// A node that holds a floating address, if this one holds none and so cannot call.
pub(crate) fn caller(cluster: &Handle) -> Option<u64> {
    let holders =
        |tables: &Tables| Vec::from_iter(tables.addresses().filter_map(|(_, it)| it.holder));
    let holders = cluster.read(holders);
    if holders.contains(&cluster.id()) {
        return None;
    }
    holders.first().map(|node| node.0)
}
