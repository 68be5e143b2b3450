//! Keeps the findings of the routing check for the active configuration, users and numbers.
//!
//! They are warnings and not alarms: a finding may be intended, and must neither page anybody nor stop the
//! rollout of a fleet.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sbc_base::supervisor::supervised;
use sbc_config::route_check::{self, Findings, Scope};
use sbc_store::rows::ClusterRows;
use sbc_store::rows::bucket::RowTable;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::assembly::Assembly;
use crate::component::Component;
use crate::in_force::InForce;
use crate::replication::Replication;

/// The pause after a check is this many times its duration, so that a stream of changes costs little CPU.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_millis(100);

/// Repeats the routing check after each change, and logs the new findings.
pub struct RouteCheck {
    running: Arc<InForce>,
    rows: Option<Arc<ClusterRows>>,
    numbers_changed: Arc<Notify>,
    warnings: Mutex<Vec<String>>,
}

pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let numbers_changed = Arc::new(Notify::new());
    if let Some(cluster) = node.find::<Arc<Replication>>() {
        let changed = Arc::clone(&numbers_changed);
        cluster.items.on_change(RowTable::Numbers.prefix(), move |_| changed.notify_one());
    }
    let warnings = Mutex::default();
    node.add(RouteCheck { running: node.get()?, rows: node.find(), numbers_changed, warnings });
    Ok(())
}

impl Component for RouteCheck {
    fn start(self: Arc<Self>) {
        tokio::spawn(supervised("routing check", self.follow()));
    }
}

impl RouteCheck {
    /// The warnings of the last check. Those of a large configuration may be some seconds old.
    pub fn warnings(&self) -> Vec<String> {
        self.warnings.lock().clone()
    }

    async fn follow(self: Arc<Self>) {
        let mut changes = self.running.changes();
        let mut known = Findings::default();
        loop {
            if let Some(rows) = &self.rows {
                rows.catch_up().await;
            }
            let began = Instant::now();
            let own = Arc::clone(&self);
            // A panic is logged by its hook, and the next change gets a new check.
            known =
                tokio::task::spawn_blocking(move || own.check(&known)).await.unwrap_or_default();
            sleep((began.elapsed() * PAUSE_FACTOR).max(PAUSE_MIN)).await;
            tokio::select! {
                _ = changes.changed() => {}
                () = self.numbers_changed.notified() => {}
            }
        }
    }

    fn check(&self, known: &Findings) -> Findings {
        let running = self.running.load_full();
        let rows = running.core.routing.rows();
        let findings = route_check::check(&running.config, Some(rows), Scope::Everything);
        *self.warnings.lock() = findings.messages();
        for warning in findings.clone().without(known).messages() {
            tracing::warn!("routing: {warning}");
        }
        findings
    }
}
