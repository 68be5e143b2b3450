//! Stops CDRs, history and recordings before they take the room that the cluster's log needs.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use media_anchor::MediaAnchor;
use sbc_base::supervisor::supervised;
use sbc_cdrs::room::{Volume, VolumeUser};
use sbc_cdrs::writer::CdrSink;
use sbc_store::beat::Beat;

use crate::assembly::Assembly;
use crate::component::Component;
use crate::history::History;
use crate::in_force::InForce;

const MEASURE_EVERY: Duration = Duration::from_millis(250);
/// The interval while the volume has ample room.
const AMPLE_EVERY: Duration = Duration::from_secs(2);

/// Measures the volume of the cluster's log, and closes it to the other writers.
struct RoomWatch {
    running: Arc<InForce>,
    cdrs: CdrSink,
    history: Option<History>,
    anchor: Arc<MediaAnchor>,
    beat: Beat,
}

pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    node.add(RoomWatch {
        running: node.get()?,
        cdrs: node.get()?,
        history: node.find(),
        anchor: node.get()?,
        beat: node.beat,
    });
    Ok(())
}

impl Component for RoomWatch {
    fn start(self: Arc<Self>) {
        if self.running.load().config.cluster.is_some() {
            tokio::spawn(supervised("room for the log", self.watch()));
        }
    }
}

impl RoomWatch {
    async fn watch(self: Arc<Self>) {
        loop {
            let own = Arc::clone(&self);
            let Ok(pause) = tokio::task::spawn_blocking(move || own.measure()).await else {
                return;
            };
            self.beat.next(pause).await;
        }
    }

    /// Returns the time until the next measurement.
    fn measure(&self) -> Duration {
        let running = self.running.load_full();
        let config = &running.config;
        let Some(cluster) = &config.cluster else { return AMPLE_EVERY };
        let mut is_ample = true;
        let mut is_closed = |path: Option<&Path>, user| {
            let volume = path.and_then(|path| Volume::of(path, &cluster.data));
            is_ample &= volume.is_none_or(|volume| volume.is_ample());
            volume.is_some_and(|volume| volume.is_closed_to(user))
        };
        let cdrs = is_closed(self.cdrs.file().as_deref(), VolumeUser::Cdrs);
        self.cdrs.stats.no_room.store(cdrs, Ordering::Relaxed);
        if let Some(history) = &self.history {
            let directory = config.history.as_ref().map(|history| history.directory.as_path());
            history.set_no_room(is_closed(directory, VolumeUser::HistoryAndRecordings));
        }
        let directory = config.recordings.as_ref().map(|recordings| recordings.directory.as_path());
        self.anchor.set_no_room(is_closed(directory, VolumeUser::HistoryAndRecordings));
        if is_ample { AMPLE_EVERY } else { MEASURE_EVERY }
    }
}
