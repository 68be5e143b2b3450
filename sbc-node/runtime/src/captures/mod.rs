//! Captures of the media of calls on this node.
//!
//! ```text
//! shard ── begins a capture ──▶ Captures ◀── orders.rs: standing orders, as rows of the cluster
//! relay thread ── packets ──▶ inbox.rs ──▶ part.rs: masks them, and writes one file ──▶ directory.rs
//! ```
//!
//! A call has one part for each node that has carried it. `sbc-export` merges the parts with the call's SIP
//! messages, which the history stores. Neither a shard nor a relay thread waits for the disk.

mod directory;
mod inbox;
mod orders;
mod part;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use sbc_base::metrics::{Sample, Source, samples};
use sbc_base::supervisor::supervised;
use sbc_contract::call_id::CallId;
use sbc_contract::{
    CaptureCandidate, CaptureContent, CaptureRefusal, CaptureRegistry, CaptureSink, redact,
};
use sbc_files::time::unix_ms;
use sbc_history::PersonalNumber;
use sbc_proto::admin::v1 as pb;
use sbc_store::lasting_rows::LastingRows;
use tokio::runtime::Runtime;
use tokio::sync::Notify;

use self::directory::Directory;
use self::inbox::{Inbox, Sink};
pub use self::orders::{OrderError, Orders};
pub use self::part::BYTES_MAX as PART_BYTES_MAX;
use self::part::Part;
use crate::assembly::Assembly;
use crate::component::Component;
use crate::history::History;

/// A node refuses a new capture while this many are running.
const CALLS_MAX: usize = 10;
/// The limit of all captures, including those that continue after a takeover or a transfer, and ended ones that
/// still wait for the disk.
const INBOXES_MAX: usize = 50;
/// The interval at which running captures are written. A crash loses about this much.
const WRITE_EVERY: Duration = Duration::from_millis(100);
const EXPIRE_EVERY: Duration = Duration::from_secs(600);
/// The bounds of the names in the head of a part.
const NAME_CHARS_MAX: usize = 200;
const PARTIES_MAX: usize = 16;

/// The captures of one node.
pub struct Captures {
    pub orders: Orders,
    node: String,
    history: Arc<dyn CaptureHistory>,
    directory: Directory,
    /// Shards take this lock, so it is never held during I/O.
    inboxes: Mutex<Vec<Arc<Inbox>>>,
    /// The open files by their numbers. The holder of this lock may wait for the disk.
    parts: Mutex<HashMap<u64, Part>>,
    wake: Notify,
    missed_packets: AtomicU64,
    errors: AtomicU64,
}

/// The services of the history that captures use. Neither method waits.
trait CaptureHistory: Send + Sync {
    /// Stores the SIP messages of a call when it ends, even if it has no fault.
    fn keep_ladder(&self, call: CallId);

    /// Whether the rest of the disk is reserved for the cluster's log.
    fn has_no_room(&self) -> bool;
}

impl CaptureHistory for History {
    fn keep_ladder(&self, call: CallId) {
        History::keep_ladder(self, call);
    }

    fn has_no_room(&self) -> bool {
        History::has_no_room(self)
    }
}

pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let Some((history, config)) = node.find::<History>().zip(node.config.history.as_ref()) else {
        return Ok(());
    };
    let file = node.config.state_file("capture-orders.redb");
    let rows = LastingRows::new(node.member.clone(), orders::KINDS, file);
    let directory = Directory::new(config.directory.join("captures"));
    let name = node.config.node.name.to_string();
    node.add_with_metrics::<Captures>(Captures::new(name, Arc::new(history), directory, rows));
    Ok(())
}

impl Captures {
    fn new(
        node: String,
        history: Arc<dyn CaptureHistory>,
        directory: Directory,
        rows: LastingRows,
    ) -> Captures {
        Captures {
            orders: Orders::new(rows),
            node,
            history,
            directory,
            inboxes: Mutex::default(),
            parts: Mutex::default(),
            wake: Notify::new(),
            missed_packets: AtomicU64::default(),
            errors: AtomicU64::default(),
        }
    }

    /// The parts of one call, or of all, the oldest first. Blocks.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn parts(&self, call: Option<CallId>) -> io::Result<Vec<pb::CapturePart>> {
        let mut open = self.parts.lock();
        self.write(&mut open);
        let mut parts = self.directory.list(call)?;
        for part in &mut parts {
            part.running = open.contains_key(&part.number);
        }
        Ok(parts)
    }

    /// The file of a part. Blocks.
    ///
    /// # Errors
    /// There is no such part, or it cannot be read.
    pub fn read(&self, call: CallId, number: u64) -> io::Result<Vec<u8>> {
        self.directory.read(call, number)
    }

    /// Deletes the parts of these calls and all others with the number, and ends them if they run. Returns
    /// their number. Blocks.
    ///
    /// # Errors
    /// A part may be left.
    pub fn erase(
        &self,
        number: &PersonalNumber,
        calls: &HashSet<String>,
        dry_run: bool,
    ) -> io::Result<u64> {
        let mut parts = self.parts(None)?;
        parts.retain(|part| {
            let mut parties = [&part.from, &part.dialled].into_iter().chain(&part.parties);
            calls.contains(&part.call) || parties.any(|party| number.is(party))
        });
        if !dry_run {
            let mut open = self.parts.lock();
            for part in &parts {
                self.inboxes.lock().retain(|inbox| {
                    let is_erased = inbox.head.number == part.number;
                    if is_erased {
                        inbox.close();
                    }
                    !is_erased
                });
                open.remove(&part.number);
                self.directory.delete(part)?;
            }
        }
        Ok(parts.len() as u64)
    }

    async fn write_regularly(self: Arc<Self>) {
        loop {
            let own = Arc::clone(&self);
            let round = move || {
                let mut open = own.parts.lock();
                own.write(&mut open);
                if open.is_empty() {
                    own.expire(&open);
                }
                open.is_empty()
            };
            let Ok(is_idle) = tokio::task::spawn_blocking(round).await else { return };
            if is_idle {
                // The timeout only means that old parts are due to be deleted.
                let _ = tokio::time::timeout(EXPIRE_EVERY, self.wake.notified()).await;
            } else {
                tokio::time::sleep(WRITE_EVERY).await;
            }
        }
    }

    /// Writes the waiting packets of all captures, and closes the files of those that have ended.
    fn write(&self, open: &mut HashMap<u64, Part>) {
        let inboxes = self.inboxes.lock().clone();
        for inbox in inboxes {
            let continues = self.write_part(open, &inbox).unwrap_or_else(|error| {
                self.errors.fetch_add(1, Ordering::Relaxed);
                tracing::error!(call = %inbox.head.call, %error, "a capture cannot be written");
                false
            });
            if !continues {
                inbox.close();
                open.remove(&inbox.head.number);
                self.inboxes.lock().retain(|other| !Arc::ptr_eq(other, &inbox));
            }
        }
    }

    /// Returns whether the capture continues.
    fn write_part(&self, open: &mut HashMap<u64, Part>, inbox: &Inbox) -> io::Result<bool> {
        let number = inbox.head.number;
        let mut part = match open.remove(&number) {
            Some(part) => part,
            None => {
                self.expire(open);
                Part::begin(self.directory.create(&inbox.head)?, &inbox.head)?
            }
        };
        let backlog = inbox.take();
        self.missed_packets.fetch_add(backlog.missed, Ordering::Relaxed);
        let continues = part.write(backlog, self.history.has_no_room())?;
        open.insert(number, part);
        Ok(continues)
    }

    fn expire(&self, open: &HashMap<u64, Part>) {
        if let Err(error) = self.directory.expire(unix_ms(), |number| open.contains_key(&number)) {
            self.errors.fetch_add(1, Ordering::Relaxed);
            tracing::error!(%error, "old captures cannot be deleted");
        }
    }

    fn head(&self, call: &CaptureCandidate<'_>, content: CaptureContent) -> pb::CapturePart {
        let name = |text: &str| redact::uri(text).chars().take(NAME_CHARS_MAX).collect();
        let parties = [call.number].into_iter().chain(call.users.iter().copied());
        pb::CapturePart {
            call: call.call.to_string(),
            node: self.node.clone(),
            began_ms: unix_ms(),
            audio: content == CaptureContent::Audio,
            from: name(call.from),
            dialled: name(call.dialled),
            parties: parties.filter(|it| !it.is_empty()).take(PARTIES_MAX).map(name).collect(),
            // Small enough for the numbers of JSON.
            number: rand::random::<u64>() >> 12,
            ..Default::default()
        }
    }
}

fn running(inboxes: &[Arc<Inbox>]) -> usize {
    inboxes.iter().filter(|inbox| !inbox.is_closed()).count()
}

impl CaptureRegistry for Captures {
    fn orders_since_ms(&self) -> u64 {
        self.orders.since_ms()
    }

    fn begin_if_ordered(
        &self,
        call: &CaptureCandidate<'_>,
    ) -> Option<(CaptureContent, Arc<dyn CaptureSink>)> {
        self.orders.claim(call, |content| Some((content, self.begin(call, content, false).ok()?)))
    }

    fn begin(
        &self,
        call: &CaptureCandidate<'_>,
        content: CaptureContent,
        continues: bool,
    ) -> Result<Arc<dyn CaptureSink>, CaptureRefusal> {
        if self.history.has_no_room() {
            return Err(CaptureRefusal::NoRoom);
        }
        let mut inboxes = self.inboxes.lock();
        let running = running(&inboxes);
        if inboxes.len() >= INBOXES_MAX || (running >= CALLS_MAX && !continues) {
            return Err(CaptureRefusal::TooMany(running));
        }
        let inbox = Arc::new(Inbox::new(self.head(call, content)));
        inboxes.push(Arc::clone(&inbox));
        drop(inboxes);
        self.history.keep_ladder(call.call);
        self.wake.notify_one();
        Ok(Arc::new(Sink(inbox)))
    }
}

impl Component for Captures {
    fn start(self: Arc<Self>) {
        let own = Arc::clone(&self);
        tokio::spawn(supervised("orders for captures", async move { own.orders.follow().await }));
        tokio::spawn(supervised("captures", self.write_regularly()));
    }

    fn stop(&self, _runtime: &Runtime) {
        self.inboxes.lock().iter().for_each(|inbox| inbox.close());
        // A disk that hangs must not keep the node from stopping.
        if let Some(mut open) = self.parts.try_lock_for(Duration::from_secs(1)) {
            self.write(&mut open);
        }
    }
}

impl Source for Captures {
    fn samples(&self, out: &mut Vec<Sample>) {
        let running = running(&self.inboxes.lock()) as u64;
        samples! { out;
            /// Calls whose media this node is capturing.
            gauge "sbc_capture_calls" = running;
            /// Packets that captures lack because the disk was too slow.
            counter "sbc_capture_missed_packets" = &self.missed_packets;
            /// Captures that could not be written, and failures to delete old captures.
            counter "sbc_capture_errors" = &self.errors;
        }
    }
}
