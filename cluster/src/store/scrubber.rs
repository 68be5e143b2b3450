//! The thread that reads the log and the snapshot again, to find damage before a start needs them.
//!
//! A running node reads entries only from memory, and memory is the sound copy. After a report the
//! driver takes a snapshot, and then has the log [rewritten](super::LogStore::rewrite). The next round
//! shows whether that has helped.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Weak;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use parking_lot::Mutex;

use super::direct::DirectReader;
use super::segments::{check_segment, segments_of};
use super::{Done, LOG, Log, Snapshots, StoreError};
use crate::priority::lower_priority;

/// The pause before each chunk, which keeps a round below 16 MiB a second.
const PAUSE: Duration = Duration::from_millis(16);
/// The most time between a round that has found damage and the next.
const AGAIN: Duration = Duration::from_secs(10);

/// The files that a start would need.
#[derive(Clone, Debug, Default)]
pub(super) struct Extent {
    /// The index of the snapshot, or 0.
    pub(super) snapshot: u64,
    /// The positions of the sectors. `None` while the log is a redb, which is not checked.
    pub(super) written: Option<Range<u64>>,
}

/// Handle of the thread. That ends when this or its log is dropped.
pub(crate) struct Scrubber(SyncSender<()>);

impl Scrubber {
    /// Checks the node in `dir` once in `every`, and reports [`Done::Damaged`].
    pub(crate) fn start(
        dir: &Path,
        log: &Log,
        snapshots: Snapshots,
        every: Duration,
        report: impl Fn(Done) + Send + 'static,
    ) -> io::Result<Self> {
        let (request, requests) = sync_channel(1);
        let files = NeededFiles { log: dir.join(LOG), snapshots, extent: log.extent() };
        let thread = std::thread::Builder::new().name("sbc-scrub".to_owned());
        thread.spawn(move || run(&files, every, &requests, report))?;
        Ok(Scrubber(request))
    }

    /// Begins a round now, or after the present one.
    pub(crate) fn hasten(&self) {
        // A request may be waiting already.
        let _ = self.0.try_send(());
    }
}

fn run(files: &NeededFiles, every: Duration, requests: &Receiver<()>, report: impl Fn(Done)) {
    lower_priority();
    let mut unrepaired: Option<String> = None;
    loop {
        let wait = if unrepaired.is_some() { every.min(AGAIN) } else { every };
        if requests.recv_timeout(wait) == Err(RecvTimeoutError::Disconnected) {
            return;
        }
        let result = files.check();
        if files.extent().is_none() {
            return;
        }
        match result {
            Ok(()) => {
                if unrepaired.take().is_some() {
                    tracing::info!("the cluster's log and its snapshot are sound again");
                }
            }
            Err((file, error)) if error.is_damage() => {
                let fault = error.to_string();
                let is_new = unrepaired.as_ref() != Some(&fault);
                if is_new {
                    let path = file.display();
                    tracing::error!(%path, %error, "the disk has lost data: it is written again");
                }
                unrepaired = Some(fault.clone());
                report(Done::Damaged { fault, is_new });
            }
            Err((file, error)) => {
                tracing::warn!(path = %file.display(), %error, "a file is not checked for damage");
            }
        }
    }
}

struct NeededFiles {
    log: PathBuf,
    snapshots: Snapshots,
    extent: Weak<Mutex<Extent>>,
}

impl NeededFiles {
    /// `None` once the log is closed.
    fn extent(&self) -> Option<Extent> {
        Some(self.extent.upgrade()?.lock().clone())
    }

    /// Returns the first fault, with its snapshot or the directory of its segment. A file that was
    /// given up during the round has no fault.
    fn check(&self) -> Result<(), (PathBuf, StoreError)> {
        let Extent { snapshot, written } = self.extent().unwrap_or_default();
        let open = |path: &Path| DirectReader::open(path, PAUSE);
        if snapshot > 0
            && let Err(error) = self.snapshots.check(snapshot, open)
            && self.extent().is_some_and(|now| now.snapshot == snapshot)
        {
            return Err((self.snapshots.path(snapshot), error));
        }
        let Some(written) = written else { return Ok(()) };
        for segment in segments_of(&written) {
            let result = check_segment(&self.log, segment, written.end, open);
            let Some(now) = self.extent().and_then(|now| now.written) else { break };
            if segments_of(&now).contains(&segment) {
                result.map_err(|error| (self.log.clone(), error))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

    use std::fs::{self, File};
    use std::os::unix::fs::FileExt as _;

    use super::super::tests::{entries, made_in, terms};
    use super::super::{LogStore as _, Opened, open};
    use super::*;
    use crate::state::FORMAT_VERSION;

    fn fault(dir: &Path, opened: &Opened) -> Option<String> {
        let (snapshots, extent) = (opened.snapshots.clone(), opened.log.extent());
        let (_, error) = NeededFiles { log: dir.join(LOG), snapshots, extent }.check().err()?;
        assert!(error.is_damage(), "{error}");
        Some(error.to_string())
    }

    #[test]
    fn every_changed_byte_of_a_snapshot_is_found() {
        let dir = tempfile::tempdir().unwrap();
        let opened = made_in(dir.path(), FORMAT_VERSION);
        assert_eq!(fault(dir.path(), &opened), None);
        let path = opened.snapshots.path(1);
        let sound = fs::read(&path).unwrap();
        for at in 0..sound.len() {
            let mut changed = sound.clone();
            changed[at] ^= 4;
            for bytes in [&changed[..], &sound[..at]] {
                assert!(opened.snapshots.check(1, |_| Ok(bytes)).unwrap_err().is_damage(), "{at}");
            }
        }
        fs::remove_file(path).unwrap();
        assert!(fault(dir.path(), &opened).unwrap().starts_with("snapshot 1 cannot be used"));
    }

    #[test]
    fn a_damaged_segment_is_named_and_a_rewrite_keeps_entries_and_vote() {
        type Accident<'a> = &'a dyn Fn(&Path);
        let writable = |path: &Path| File::options().write(true).open(path).unwrap();
        let accidents: [(Accident<'_>, &str); 3] = [
            (
                &|path| writable(path).write_all_at(b"rot", 8_200).unwrap(),
                "is unreadable at byte 8192",
            ),
            (&|path| writable(path).set_len(4_096).unwrap(), "has the wrong size"),
            (&|path| fs::remove_file(path).unwrap(), "is missing"),
        ];
        for (accident, text) in accidents {
            let dir = tempfile::tempdir().unwrap();
            let mut opened = made_in(dir.path(), FORMAT_VERSION);
            let mut write = entries(2..=3, 5);
            write.hard_state.vote = 9;
            opened.log.write(std::slice::from_ref(&write)).unwrap();
            accident(&dir.path().join(LOG).join("0000000000.seg"));
            let text = format!("the log is damaged: 0000000000.seg {text}");
            assert_eq!(fault(dir.path(), &opened), Some(text));
            opened.log.rewrite(write.entries).unwrap();
            assert_eq!(fault(dir.path(), &opened), None);
            drop(opened);
            let opened = open(dir.path(), FORMAT_VERSION).unwrap().unwrap();
            assert_eq!(terms(&opened), [(2, 5), (3, 5)]);
            assert_eq!(opened.recovered.hard_state, write.hard_state);
        }
    }
}
