//! The queue of a writer. Its lock is held only for one push or one swap, and a packet wakes no
//! thread.

use std::ops::Range;
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use parking_lot::{Condvar, Mutex};

use super::command::{FileId, RecordCommand, Step};

/// The most memory for waiting packets: 3 s of 1,000 calls with G.711.
pub(super) const BYTES_MAX: usize = 64 << 20;

/// A writer that does not take its commands for this long is considered hung.
const STALLED_AFTER: Duration = Duration::from_secs(5);

/// The commands that wait for a writer.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    pub(super) commands: Vec<RecordCommand>,
    /// For each file, the time in which its packets found the inbox full.
    pub(super) missed: HashMap<FileId, Range<Instant>>,
    /// No further command will come.
    pub(super) closed: bool,
    bytes: usize,
    /// The writer has no files, and waits for a new one.
    is_idle: bool,
    has_new_file: bool,
    /// The time of the oldest command that the writer should have taken.
    since: Option<Instant>,
}

#[derive(Debug, Default)]
pub(super) struct Inbox {
    waiting: Mutex<Backlog>,
    changed: Condvar,
}

impl Inbox {
    /// Queues a command. Only packets are ever dropped; signalling bounds the number of the others.
    /// Returns false if the writer hangs.
    pub(super) fn put(&self, command: RecordCommand) -> bool {
        let mut waiting = self.waiting.lock();
        let hangs = waiting.since.is_some_and(|since| command.at > since + STALLED_AFTER);
        match &command.step {
            Step::Tapped { packet, .. }
            | Step::Copied { packet, .. }
            | Step::Played { payload: packet, .. } => {
                if waiting.bytes >= BYTES_MAX {
                    waiting.missed.entry(command.file).or_insert(command.at..command.at).end =
                        command.at;
                    return !hangs;
                }
                waiting.bytes += packet.len() + size_of::<RecordCommand>();
            }
            Step::Open { .. } => {
                waiting.has_new_file = true;
                self.changed.notify_one();
            }
            Step::Formats { .. } | Step::Pause(_) | Step::Finish => {}
        }
        if waiting.has_new_file || !waiting.is_idle {
            waiting.since.get_or_insert(command.at);
        }
        waiting.commands.push(command);
        !hangs
    }

    pub(super) fn close(&self) {
        self.waiting.lock().closed = true;
        self.changed.notify_one();
    }

    /// Waits for `time`, or for a new file if `time` is `None`. Ends early when the inbox is
    /// closed.
    pub(super) fn wait(&self, time: Option<Duration>) {
        let mut waiting = self.waiting.lock();
        waiting.is_idle = time.is_none();
        if waiting.is_idle && !waiting.has_new_file {
            waiting.since = None;
        }
        match time {
            Some(time) => _ = self.changed.wait_while_for(&mut waiting, |w| !w.closed, time),
            None => self.changed.wait_while(&mut waiting, |w| !w.closed && !w.has_new_file),
        }
    }

    pub(super) fn take(&self) -> Backlog {
        let mut waiting = self.waiting.lock();
        // Reserve room for as many commands again: growing the vector would copy it under the lock.
        let commands = Vec::with_capacity(waiting.commands.len().min(8_192));
        let closed = waiting.closed;
        std::mem::replace(&mut waiting, Backlog { commands, closed, ..Backlog::default() })
    }
}
