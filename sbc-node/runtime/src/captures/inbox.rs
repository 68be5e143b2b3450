//! The bounded queue from a relay thread to the file of one capture. Its lock is held only for one push or
//! one swap, and a packet wakes no thread.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use media_anchor::CapturedPacket;
use parking_lot::Mutex;
use sbc_contract::CaptureSink;
use sbc_proto::admin::v1 as pb;

/// The most memory for the waiting entries of one capture: about a minute of a call with G.711.
const BYTES_MAX: usize = 4 << 20;

pub(super) enum Entry {
    Packet(CapturedPacket),
    Note(String),
}

/// The entries that wait, each with the time at which it came.
#[derive(Default)]
pub(super) struct Backlog {
    pub(super) entries: Vec<(Instant, Entry)>,
    /// The number of later entries that found the inbox full.
    pub(super) missed: u64,
    /// No further entry will come.
    pub(super) is_last: bool,
    bytes: usize,
}

pub(super) struct Inbox {
    pub(super) head: pb::CapturePart,
    backlog: Mutex<Backlog>,
    is_closed: AtomicBool,
}

impl Inbox {
    pub(super) fn new(head: pb::CapturePart) -> Inbox {
        Inbox { head, backlog: Mutex::default(), is_closed: AtomicBool::new(false) }
    }

    pub(super) fn take(&self) -> Backlog {
        // Read first, so that the last backlog contains every entry from before the end.
        let is_last = self.is_closed();
        Backlog { is_last, ..std::mem::take(&mut *self.backlog.lock()) }
    }

    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    fn put(&self, entry: Entry, bytes: usize) {
        if self.is_closed() {
            return;
        }
        let now = Instant::now();
        let mut backlog = self.backlog.lock();
        if backlog.bytes >= BYTES_MAX {
            backlog.missed += 1;
            return;
        }
        backlog.bytes += bytes + size_of::<(Instant, Entry)>();
        backlog.entries.push((now, entry));
    }
}

/// The end of an inbox that the call and the relay share. The capture ends when both have dropped it.
pub(super) struct Sink(pub(super) Arc<Inbox>);

impl CaptureSink for Sink {
    fn packet(&self, packet: CapturedPacket) {
        let bytes = packet.data.len();
        self.0.put(Entry::Packet(packet), bytes);
    }

    fn note(&self, text: String) {
        let bytes = text.len();
        self.0.put(Entry::Note(text), bytes);
    }

    fn is_closed(&self) -> bool {
        self.0.is_closed()
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl fmt::Debug for Sink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Sink").field(&self.0.head.number).finish()
    }
}
