//! The work on recordings that waits for the disk: completing files, and probing the directory.

use std::fs::{self, DirBuilder};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use media_dsp::FinishedFile;
use media_types::RecordingFault;

use super::Notify;
use super::file::File;
use crate::events::Event;
use crate::services::Services;

/// The delay between a fault and the probe of the directory.
const PROBE_AFTER: Duration = Duration::from_secs(10);

/// The probe needs room for this much: four seconds of a call.
const PROBE_BYTES: usize = 64 << 10;

const TICK: Duration = Duration::from_secs(1);

/// The thread that completes files.
pub(super) struct Finisher {
    queue: Receiver<Box<File>>,
    services: Arc<Services>,
    notify: Notify,
    /// The directory that was probed last.
    probed: Option<Arc<PathBuf>>,
}

impl Finisher {
    pub(super) fn new(
        queue: Receiver<Box<File>>,
        services: Arc<Services>,
        notify: Notify,
    ) -> Finisher {
        Finisher { queue, services, notify, probed: None }
    }

    /// Runs until all writers are gone.
    pub(super) fn run(mut self) {
        loop {
            self.watch_directory();
            match self.queue.recv_timeout(TICK) {
                Ok(file) => self.finish(*file),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Probes a new directory, and one that had a fault a while ago.
    fn watch_directory(&mut self) {
        let directory = self.services.directory();
        let is_due =
            self.services.fault().as_ref().is_some_and(|seen| seen.at.elapsed() >= PROBE_AFTER);
        if is_due || directory != self.probed {
            self.probed = directory;
            probe(&self.services);
        }
    }

    fn finish(&self, file: File) {
        let (session, shard) = (file.session, file.shard);
        let file = Box::new(file.finish());
        let counts = &self.services.counts;
        match file.digest {
            Ok(_) => counts.recordings_finished.add(1),
            Err(fault) => counts.recording_failed(fault),
        }
        let dropped = file.gaps.iter().filter(|gap| gap.fault.is_some());
        counts.dropped_audio_ms.add(dropped.map(|gap| gap.duration_ms).sum());
        counts.recordings_open.subtract(1);
        (self.notify)(session, shard, Event::Recorded { session, file });
    }
}

/// Tries whether files can be written, and sets or clears the fault of recording accordingly.
pub(super) fn probe(services: &Services) {
    let result = services.directory().map_or(Ok(()), |directory| write_probe(&directory));
    match services.room.check().and(result) {
        Ok(()) => services.recover(),
        Err(error) => services.fail_by(&error),
    }
}

fn write_probe(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o750).create(directory)?;
    // Nodes may share the directory.
    let path = directory.join(format!(".probe-{:016x}", rand::random::<u64>()));
    let mut file = fs::File::create_new(&path)?;
    fs::remove_file(&path)?;
    file.write_all(&vec![0; PROBE_BYTES])
}

/// Finishes the files that a former process has left, and logs their digests.
pub(crate) fn recover(directory: &Path, services: &Services) {
    for name in media_dsp::left_files(directory) {
        let file = &*name;
        match media_dsp::finish_left_file(directory, file) {
            Ok(FinishedFile { from_ms, to_ms, digest }) => {
                let sha256: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
                tracing::info!(file, from_ms, to_ms, sha256, "finished a recording after a crash");
                services.counts.recordings_recovered.add(1);
            }
            Err(error) => {
                let path = directory.join(file);
                let path = path.display();
                tracing::warn!(%path, %error, "a recording that a crash left cannot be finished");
                services.counts.recording_failed(RecordingFault::from(&error));
            }
        }
    }
}
