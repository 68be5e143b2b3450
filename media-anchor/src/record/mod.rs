//! Writes recordings. Neither a relay thread nor the kernel ever waits for a disk.
//!
//! ```text
//! relay threads ── commands, packets ──▶ inbox ─▶ writer ─▶ finisher ─▶ Event::Recorded
//! kernel ───────── ring buffer ────────▶┘       (several)  (name, digest)
//! ```
//!
//! - `command.rs`, `inbox.rs`: what a writer is asked to do, and its bounded queue
//! - `writer.rs`, `file.rs`: the open files of one thread
//! - `finisher.rs`: complete files, files that a crash left, and the probe of the directory

mod command;
mod file;
mod finisher;
mod inbox;
#[cfg(test)]
mod tests;
mod writer;

use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use media_types::RecordingFault;

use crate::events::Event;
use crate::ids::SessionId;
use crate::offload::Copies;
use crate::services::Services;
pub(crate) use command::{FileId, RecordCommand, Step};
use finisher::Finisher;
pub(crate) use finisher::recover;
use inbox::Inbox;
use writer::Writer;

/// The interval at which a writer with open files reads its inbox and the kernel's ring.
const ROUND: Duration = Duration::from_millis(20);

/// Maximum number of files in the finisher's queue. Further ones wait in their writers.
const FINISHING_MAX: usize = 1_024;

/// Brings an event of a session to its shard.
pub(crate) type Notify = Arc<dyn Fn(SessionId, usize, Event) + Send + Sync>;

/// The body of a thread, with its name.
pub(crate) type Thread = (String, Box<dyn FnOnce() + Send>);

/// The inboxes of all writers.
pub(crate) struct Recorders {
    inboxes: Vec<Inbox>,
    kernel: Option<Arc<dyn Copies>>,
    services: Arc<Services>,
}

impl Recorders {
    pub(crate) fn new(
        writers: usize,
        kernel: Option<Arc<dyn Copies>>,
        services: Arc<Services>,
    ) -> Recorders {
        let inboxes = (0..writers.max(1)).map(|_| Inbox::default()).collect();
        Recorders { inboxes, kernel, services }
    }

    /// The threads that must run. They end after `stop`, when all files are finished.
    pub(crate) fn threads(self: &Arc<Self>, notify: &Notify) -> Vec<Thread> {
        let services = &self.services;
        let (finished, queue) = sync_channel(FINISHING_MAX);
        let finisher = Finisher::new(queue, services.clone(), notify.clone());
        let mut threads: Vec<Thread> = vec![("media-finish".into(), Box::new(|| finisher.run()))];
        for index in 0..self.inboxes.len() {
            let writer = Writer::new(services.clone(), notify.clone(), finished.clone());
            let recorders = self.clone();
            let run = move || recorders.run(index, writer);
            threads.push((format!("media-write-{index}"), Box::new(run)));
        }
        threads
    }

    /// Passes a command to the writer of its file. Never waits.
    pub(crate) fn command(&self, command: RecordCommand) {
        let inbox = &self.inboxes[command.file.number() % self.inboxes.len()];
        if !inbox.put(command) {
            self.services.fail(RecordingFault::TooSlow);
        }
    }

    pub(crate) fn stop(&self) {
        self.inboxes.iter().for_each(Inbox::close);
    }

    fn run(&self, index: usize, mut writer: Writer) {
        let Some(inbox) = self.inboxes.get(index) else { return };
        loop {
            inbox.wait((!writer.is_idle()).then_some(ROUND));
            // All audio from before this moment is in the inbox when that is read.
            let now = Instant::now();
            if !writer.is_idle() {
                self.drain_kernel();
            }
            let waiting = inbox.take();
            let closed = waiting.closed;
            writer.round(now, waiting);
            if closed {
                return writer.stop(now);
            }
        }
    }

    /// Passes the kernel's copies to their writers.
    fn drain_kernel(&self) {
        let Some(kernel) = &self.kernel else { return };
        kernel.drain(&mut |copied| {
            let (file, side) = FileId::of_tap(copied.tap);
            let (packet, follows_gap) = (copied.packet.to_vec(), copied.follows_gap);
            let step = Step::Copied { side, packet, follows_gap };
            self.command(RecordCommand { file, at: copied.at, step });
        });
    }
}
