//! Stops CDRs, history and recordings before they take the room that the cluster's log needs.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Context;
use crate::room::{Volume, VolumeUser};

const MEASURE_EVERY: Duration = Duration::from_millis(250);

/// Runs as long as the runtime, on a node of a cluster.
pub(crate) async fn watch(context: Arc<Context>) {
    loop {
        let context = Arc::clone(&context);
        if !matches!(tokio::task::spawn_blocking(move || measure(&context)).await, Ok(Some(()))) {
            return;
        }
        tokio::time::sleep(MEASURE_EVERY).await;
    }
}

/// `None` without a cluster.
fn measure(context: &Context) -> Option<()> {
    let running = context.running.load_full();
    let config = &running.config;
    let data = &config.cluster.as_ref()?.data;
    let is_closed = |path: Option<&Path>, user| {
        let volume = path.and_then(|path| Volume::of(path, data));
        volume.is_some_and(|volume| volume.is_closed_to(user))
    };
    let cdrs = is_closed(context.cdrs.file().as_deref(), VolumeUser::Cdrs);
    context.cdrs.stats.no_room.store(cdrs, Ordering::Relaxed);
    if let Some(history) = &context.history {
        let directory = config.history.as_ref().map(|history| history.directory.as_path());
        history.set_no_room(is_closed(directory, VolumeUser::HistoryAndRecordings));
    }
    let directory = config.recordings.as_ref().map(|recordings| recordings.directory.as_path());
    context.anchor.set_no_room(is_closed(directory, VolumeUser::HistoryAndRecordings));
    Some(())
}
