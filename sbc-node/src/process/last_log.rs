//! Saves the latest events of the log when the node panics or fails, for `sbcctl support`.

use std::panic::PanicHookInfo;
use std::path::Path;
use std::sync::{Mutex, mpsc};
use std::time::{Duration, Instant, SystemTime};

use sbc_edge::telemetry::recent_log::RecentLog;
use sbc_files::time::{Utc, unix_ms};
use sbc_support::saved::{SavedFiles, SavedLog};
use serde_json::json;

/// The longest wait for the disk. Other nodes take over only when a failed process has ended.
const SAVE_TIME: Duration = Duration::from_secs(1);
/// The longest wait after a failed start, which delays no takeover.
const START_SAVE_TIME: Duration = Duration::from_secs(10);
/// The time between two checks for expired logs.
const EXPIRY_INTERVAL: Duration = Duration::from_hours(1);
/// A node survives most panics, and one bug may cause many. The first of them says the most.
const PANICS_APART: Duration = Duration::from_secs(60);
/// The part of a panic's message that is kept, so that its event fits into the log.
const MESSAGE_CHARS_MAX: usize = 1_000;

#[derive(Clone)]
pub(super) struct LastLog {
    files: SavedFiles,
    log: RecentLog,
}

impl LastLog {
    pub(super) fn new(socket: &Path, log: &RecentLog) -> LastLog {
        LastLog { files: SavedFiles::of_socket(socket), log: log.clone() }
    }

    /// Installs the process's panic hook. The usual message still goes to standard error.
    pub(super) fn save_at_panics(&self) {
        let (own, print) = (self.clone(), std::panic::take_hook());
        let saved_at: Mutex<Option<Instant>> = Mutex::new(None);
        std::panic::set_hook(Box::new(move |panic| {
            print(panic);
            own.log.push(&event(panic));
            if let Ok(mut saved_at) = saved_at.try_lock()
                && saved_at.is_none_or(|at| at.elapsed() >= PANICS_APART)
            {
                *saved_at = Some(Instant::now());
                own.save(SavedLog::Panic, SAVE_TIME);
            }
        }));
    }

    pub(super) fn save_failure(&self) {
        self.save(SavedLog::Failure, SAVE_TIME);
    }

    pub(super) fn save_failed_start(&self) {
        self.save(SavedLog::Failure, START_SAVE_TIME);
    }

    /// Writes on another thread, because the disk may be the cause of the failure.
    fn save(&self, kind: SavedLog, timeout: Duration) {
        let (own, (done, is_done)) = (self.clone(), mpsc::sync_channel(1));
        let writing = move || _ = done.send(own.files.save(kind, &own.log.text()));
        // The events have gone to standard error too, so a file that cannot be written loses nothing.
        if std::thread::Builder::new().name("last-log".to_owned()).spawn(writing).is_ok() {
            let _ = is_done.recv_timeout(timeout);
        }
    }
}

/// Deletes expired logs now, and then regularly for as long as the node runs.
pub(super) async fn delete_expired(files: SavedFiles) {
    loop {
        let files = files.clone();
        let deleting = tokio::task::spawn_blocking(move || files.delete_expired(SystemTime::now()));
        if let Ok(Err(error)) = deleting.await {
            tracing::warn!(%error, "cannot delete an expired saved log");
        }
        tokio::time::sleep(EXPIRY_INTERVAL).await;
    }
}

fn event(panic: &PanicHookInfo<'_>) -> String {
    let message = panic.payload_as_str().unwrap_or_default();
    // Only whole words are kept: half of a secret would not be recognised.
    let message = match message.char_indices().nth(MESSAGE_CHARS_MAX) {
        Some((end, _)) => message[..end].rsplit_once(' ').unwrap_or_default().0,
        None => message,
    };
    let event = json!({
        "timestamp": Utc(unix_ms()).to_string(),
        "level": "ERROR",
        "target": "panic",
        "message": message,
        "place": panic.location().map(ToString::to_string),
        "thread": std::thread::current().name(),
    });
    event.to_string()
}

#[cfg(test)]
mod tests {
    use sbc_kit::eventually;
    use sbc_proto::admin::v1 as pb;

    use super::*;

    #[test]
    fn a_panic_saves_the_log_with_its_message_and_its_place() {
        let folder = tempfile::tempdir().unwrap();
        let last_log = LastLog::new(&folder.path().join("admin.sock"), &RecentLog::default());
        last_log.log.push(r#"{"message":"before"}"#);
        last_log.save_at_panics();
        assert!(std::thread::spawn(|| panic!("a broken invariant")).join().is_err());
        let saved = eventually("the saved log", || {
            let mut evidence = pb::NodeEvidence::default();
            last_log.files.add_logs(&mut evidence);
            evidence.logs.pop()
        });
        assert_eq!(saved.name, "last-panic.txt");
        for text in ["before", "a broken invariant", "last_log.rs:"] {
            assert!(saved.text.contains(text), "{}", saved.text);
        }
    }
}
