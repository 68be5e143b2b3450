//! Deletes the metrics of removed trunks. Otherwise every trunk that a node ever had would keep its series.

use std::sync::Arc;

use sbc_edge::telemetry::metrics::CallMetrics;

use crate::Assembly;
use crate::in_force::InForce;

/// The routing table remembers a removed trunk for at least a day, so its last calls are still scraped.
///
/// # Errors
/// An earlier subsystem is missing.
pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let calls: Arc<CallMetrics> = node.get()?;
    let running: Arc<InForce> = node.get()?;
    let mut changes = running.changes();
    node.spawn("metrics of removed trunks", async move {
        while changes.changed().await.is_ok() {
            let routing = &running.load_full().core.routing;
            calls.retain_trunks(|name| routing.trunk_of_call(name).is_some());
        }
    });
    Ok(())
}
