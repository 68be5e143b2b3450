//! Writes the events of the node into files, from which a sink delivers them like CDRs.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use sbc_edge::telemetry::events::{LiveEvent, WITH_DTMF, WatchItem, Watcher};
use sbc_files::call_records::rotated;
use sbc_files::time::unix_ms;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::coop::unconstrained;

const FILE_BYTES: u64 = 4 << 20;
/// Beyond so many full files, the oldest one is removed although it was not delivered.
const FILES_MAX: usize = 64;
/// The events that are written together.
const WRITE_EVENTS_MAX: usize = 4_096;
const RETRY: Duration = Duration::from_secs(1);

/// An event in a file and in a message. The id comes first, because a file is known by its first bytes.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct StoredEvent {
    pub(super) id: String,
    at_ms: u64,
    node: String,
    pub(super) kind: String,
    subject: String,
    details: BTreeMap<String, String>,
}

impl StoredEvent {
    fn of(event: &LiveEvent, node: &str) -> StoredEvent {
        let details = event.details.iter().map(|(key, value)| ((*key).to_owned(), value.clone()));
        StoredEvent {
            id: event.id.clone(),
            at_ms: event.at_ms,
            node: node.to_owned(),
            kind: event.kind.to_owned(),
            subject: event.subject.clone(),
            details: details.collect(),
        }
    }

    /// Takes the place of events that came faster than the disk took them.
    fn missed(count: u64, node: &str) -> StoredEvent {
        let id = format!("{:016x}", rand::random::<u64>());
        let details = vec![("missed", count.to_string())];
        let event =
            LiveEvent { id, at_ms: unix_ms(), kind: "missed", subject: String::new(), details };
        StoredEvent::of(&event, node)
    }
}

/// The files of one sink.
pub(super) struct Spool {
    /// The file that is being written. Full ones are beside it.
    pub(super) file: PathBuf,
    /// The beginnings of the kinds that the sink wants.
    pub(super) kinds: Mutex<Vec<String>>,
    /// The reason why events cannot be written.
    pub(super) fault: Mutex<Option<String>>,
}

impl Spool {
    /// Makes the folder beside the file of CDRs.
    pub(super) fn open(cdrs: &Path, sink: &str) -> io::Result<Spool> {
        let mut folder = cdrs.as_os_str().to_owned();
        folder.push(format!(".events-{sink}"));
        fs::create_dir_all(&folder)?;
        let file = Path::new(&folder).join("events.jsonl");
        let spool = Spool { file, kinds: Mutex::default(), fault: Mutex::default() };
        spool.end_torn_line()?;
        Ok(spool)
    }

    /// Writes the events of a watcher as they come. Once `stop` is true, it returns when none is left.
    pub(super) async fn fill(
        self: Arc<Self>,
        mut watcher: Watcher,
        node: Arc<str>,
        mut stop: watch::Receiver<bool>,
    ) {
        loop {
            let first = tokio::select! {
                biased;
                item = unconstrained(watcher.next()) => item,
                _ = stop.wait_for(|stops| *stops) => None,
            };
            let Some(first) = first else { return };
            let further =
                std::iter::from_fn(|| unconstrained(watcher.next()).now_or_never().flatten());
            let mut lines = Vec::new();
            for item in std::iter::once(first).chain(further).take(WRITE_EVENTS_MAX) {
                let event = match item {
                    WatchItem::Event(event) if self.wants(event.kind) => {
                        StoredEvent::of(&event, &node)
                    }
                    WatchItem::Event(_) => continue,
                    WatchItem::Missed(count) => StoredEvent::missed(count, &node),
                };
                // Texts and numbers can always be written into memory.
                lines.extend(serde_json::to_vec(&event).unwrap_or_default());
                lines.push(b'\n');
            }
            if !lines.is_empty() {
                self.store(lines.into()).await;
            }
        }
    }

    fn wants(&self, kind: &str) -> bool {
        !WITH_DTMF.contains(&kind)
            && self.kinds.lock().iter().any(|start| kind.starts_with(start.as_str()))
    }

    /// Appends lines, as soon as the disk takes them.
    async fn store(self: &Arc<Self>, lines: Arc<[u8]>) {
        loop {
            let (spool, lines) = (Arc::clone(self), Arc::clone(&lines));
            let Ok(result) = tokio::task::spawn_blocking(move || spool.append(&lines)).await else {
                return;
            };
            *self.fault.lock() = result.as_ref().err().map(ToString::to_string);
            if result.is_ok() {
                return;
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    fn append(&self, lines: &[u8]) -> io::Result<()> {
        if self.fault.lock().is_some() {
            self.end_torn_line()?;
        }
        let mut file = self.open_file()?;
        file.write_all(lines)?;
        if file.metadata()?.len() < FILE_BYTES {
            return Ok(());
        }
        // `rotated` lists only names that go on with `.2`, as the years in rotated CDR files do.
        let full = format!("jsonl.2-{:016x}", rand::random::<u64>());
        fs::rename(&self.file, self.file.with_extension(full))?;
        rotated(&self.file)?.iter().rev().skip(FILES_MAX).try_for_each(fs::remove_file)
    }

    /// A crash or a full disk may have left half a line, which would spoil the next event.
    fn end_torn_line(&self) -> io::Result<()> {
        let mut file = self.open_file()?;
        if file.metadata()?.len() > 0 { file.write_all(b"\n") } else { Ok(()) }
    }

    fn open_file(&self) -> io::Result<File> {
        use std::os::unix::fs::OpenOptionsExt as _;
        File::options().create(true).append(true).mode(0o640).open(&self.file)
    }
}

#[cfg(test)]
mod tests {
    use sbc_edge::telemetry::events::EventHub;

    use super::*;
    use crate::sinks::Follower;

    /// One run of a node, which stops at once after these events.
    async fn run_node(cdrs: &Path, events: &[(&'static str, String)]) -> Arc<Spool> {
        let spool = Arc::new(Spool::open(cdrs, "x").unwrap());
        *spool.kinds.lock() = vec!["call".into(), "peer.down".into()];
        let hub = EventHub::default();
        let watcher = hub.watch("").unwrap();
        events
            .iter()
            .for_each(|(kind, subject)| hub.publish(kind, || (subject.clone(), Vec::new())));
        Arc::clone(&spool).fill(watcher, "n1".into(), watch::channel(true).1).await;
        spool
    }

    fn read_all(follower: &mut Follower) -> Vec<StoredEvent> {
        let mut events = Vec::new();
        while let Some(batch) = follower.next_batch().unwrap() {
            events.extend(
                batch.records.iter().map(|line| serde_json::from_str::<StoredEvent>(line).unwrap()),
            );
            follower.done().unwrap();
            follower.remove_read_files().unwrap();
        }
        events
    }

    #[tokio::test]
    async fn wanted_events_outlast_a_stop_and_a_torn_line_but_dtmf_is_never_stored() {
        let dir = tempfile::tempdir().unwrap();
        let cdrs = dir.path().join("cdr.jsonl");
        let spool = run_node(&cdrs, &[]).await;
        let mut follower = Follower::open(&spool.file, "x").unwrap();
        let kinds = ["call.ended", "call.digit", "call.gathered", "peer.up", "peer.down"];
        run_node(&cdrs, &kinds.map(|kind| (kind, String::new()))).await;
        spool.open_file().unwrap().write_all(b"{\"id\":\"torn").unwrap();
        run_node(&cdrs, &[("call.answered", String::new())]).await;
        let kinds = Vec::from_iter(read_all(&mut follower).into_iter().map(|event| event.kind));
        assert_eq!(kinds, ["call.ended", "peer.down", "call.answered"]);
    }

    #[tokio::test]
    async fn full_files_are_removed_once_they_are_read_and_a_flood_is_counted() {
        let dir = tempfile::tempdir().unwrap();
        let cdrs = dir.path().join("cdr.jsonl");
        let spool = run_node(&cdrs, &[]).await;
        let mut follower = Follower::open(&spool.file, "x").unwrap();
        run_node(&cdrs, &vec![("call.ended", "x".repeat(1_100)); 4_100]).await;
        run_node(&cdrs, &[("call.answered", String::new())]).await;
        assert_eq!(rotated(&spool.file).unwrap().len(), 1);
        let events = read_all(&mut follower);
        assert_eq!(
            (events[0].kind.as_str(), events[0].details["missed"].as_str()),
            ("missed", "4")
        );
        assert_eq!((events.len(), follower.lost_files), (1 + 4_096 + 1, 0));
        assert_eq!(rotated(&spool.file).unwrap().len(), 0);
    }
}
