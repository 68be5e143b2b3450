//! Ends the handover of a trunk to another cell of the fleet, during which this cell keeps its share of the limits.

use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_config::Problem;

use super::Reloader;
use crate::prepare::on_own_thread;

/// The pause while a change awaits its confirmation, and after a failure.
const RETRY: Duration = Duration::from_secs(5);

impl Reloader {
    /// Builds the configuration in force again whenever a handover is over.
    pub(super) async fn end_handovers(self: Arc<Self>) {
        let mut changes = self.loader.running.changes();
        loop {
            let end = self.loader.running.load().core.routing.handover_end();
            match end {
                None => {
                    if changes.changed().await.is_err() {
                        return;
                    }
                }
                Some(end) if Instant::now() < end || self.awaits_confirmation() => {
                    let left = end.saturating_duration_since(Instant::now());
                    tokio::time::sleep(left.max(RETRY)).await;
                }
                Some(_) => {
                    if let Err(problems) = self.rebuild().await {
                        let cause = problems.first().map_or("", |first| &first.message);
                        tracing::warn!("cannot drop the limits of a trunk that has moved: {cause}");
                        tokio::time::sleep(RETRY).await;
                    }
                }
            }
        }
    }

    fn awaits_confirmation(&self) -> bool {
        let cluster = self.follower.followed_cluster();
        cluster.is_some_and(|cluster| cluster.versions.read().unconfirmed().is_some())
    }

    async fn rebuild(&self) -> Result<(), Vec<Problem>> {
        let _one_at_a_time = self.loader.running.lock().await;
        let running = self.loader.running.load_full();
        let sources = running.sources.clone();
        let config = running.config.clone();
        let loader = Arc::clone(&self.loader);
        let prepared = on_own_thread(move || loader.prepare(running, config)).await?;
        self.loader.activate(prepared, sources).await;
        Ok(())
    }
}
