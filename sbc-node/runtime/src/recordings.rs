//! The node's keeper of recordings: its configuration and its metrics.

use std::sync::Arc;

use anyhow::Context as _;
use sbc_base::alarm::Alarm;
use sbc_base::metrics::{Sample, Source, samples};
use sbc_base::supervisor::supervised;
use sbc_cdrs::writer::CdrSink;
use sbc_config::Config;
use sbc_recordings::{Keeper, Prepared};

use crate::assembly::Assembly;
use crate::component::{Activation, Component};

/// Deletes and uploads the finished recordings.
pub struct Recordings {
    pub keeper: Arc<Keeper>,
    cdrs: CdrSink,
}

pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let recordings = Recordings { keeper: Arc::default(), cdrs: node.get()? };
    let recordings: Arc<Recordings> = node.add_with_metrics(recordings);
    recordings.prepare(&node.config, &node.config)?();
    Ok(())
}

pub(crate) fn open_storage(config: &Config) -> anyhow::Result<Option<Prepared>> {
    config.recordings.as_ref().map(Prepared::new).transpose().context("storage of recordings")
}

impl Component for Recordings {
    fn start(self: Arc<Self>) {
        tokio::spawn(supervised("recordings", Arc::clone(&self.keeper).run()));
    }

    fn prepare(self: Arc<Self>, _old: &Config, new: &Config) -> anyhow::Result<Activation> {
        let prepared = open_storage(new)?;
        let objects = new.recordings.as_ref().and_then(|config| config.objects());
        Ok(Box::new(move || {
            self.keeper.configure(prepared);
            self.cdrs.set_objects(objects);
        }))
    }

    fn alarms(&self) -> Vec<Alarm> {
        let mut alarms = self.keeper.alarms();
        alarms.extend(self.keeper.space_alarm());
        alarms
    }
}

impl Source for Recordings {
    fn samples(&self, out: &mut Vec<Sample>) {
        let totals = self.keeper.totals();
        samples! { out;
            /// Finished recordings in the directory. With `[recording.s3]`, they wait to be moved.
            gauge "sbc_recording_kept_files" = totals.kept.files;
            /// The size of the finished recordings in the directory.
            gauge "sbc_recording_kept_bytes" = totals.kept.bytes;
            /// Recordings that were moved to S3-compatible storage.
            counter "sbc_recording_uploads" = totals.moved.files;
            /// The size of the recordings that were moved.
            counter "sbc_recording_uploaded_bytes" = totals.moved.bytes;
            /// Attempts to move a recording that have failed. The file stays, and is tried again.
            counter "sbc_recording_upload_failures" = totals.upload_failures;
        }
        for (limit, count) in [("days", totals.expired), ("max-bytes", totals.displaced)] {
            samples! { out;
                /// Recordings that were deleted, by their limit: `days` or `max-bytes`.
                counter "sbc_recording_files_deleted" {limit} = count;
            }
        }
        if let Some(disk) = totals.disk {
            samples! { out;
                /// The size of the file system of the recordings.
                gauge "sbc_recording_disk_bytes" = disk.bytes;
                /// The space that is free on the file system of the recordings.
                gauge "sbc_recording_disk_free_bytes" = disk.free_bytes;
            }
        }
    }
}
