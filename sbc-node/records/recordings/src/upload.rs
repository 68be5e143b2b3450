//! Moves the recordings of a directory to a bucket, the oldest first.
//!
//! A sweep tries each file once. It stops when many fail in a row, and goes on behind them after a
//! delay: so a server that is down gets few requests, and files that always fail block no others.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesOrdered;
use sbc_base::backoff::Backoff;
use tokio::task::spawn_blocking;

use crate::bucket::{Bucket, BucketError, Checksums};
use crate::directory::{Directory, FinishedRecording, PathError};
use crate::retention::Amount;

/// The files that are sent at the same time. A step also ends after this many failures in a row.
pub(crate) const PARALLEL: usize = 8;

/// The files of one step.
const BATCH: usize = 1_000;

/// The time between sweeps. After a step in which all failed, it doubles.
const DELAY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(60));

#[derive(Debug, thiserror::Error)]
enum UploadError {
    #[error(transparent)]
    Disk(#[from] PathError),
    #[error("{object}: {error}")]
    Bucket { object: String, error: BucketError },
    #[error(transparent)]
    Interrupted(#[from] tokio::task::JoinError),
}

/// The result of one step.
#[derive(Debug, Default)]
pub(crate) struct Step {
    pub(crate) moved: Amount,
    pub(crate) failures: u64,
    /// The time until the next step; zero while the sweep goes on well.
    pub(crate) delay: Duration,
}

pub(crate) struct Uploader {
    directory: Directory,
    bucket: Arc<Bucket>,
    /// The last name that this sweep has tried.
    after: String,
    has_sweep_failed: bool,
    /// The last failure, until a whole sweep has none.
    problem: Option<String>,
    delay: Duration,
}

impl Uploader {
    pub(crate) fn new(directory: Directory, bucket: Arc<Bucket>) -> Uploader {
        Uploader {
            directory,
            bucket,
            after: String::new(),
            has_sweep_failed: false,
            problem: None,
            delay: DELAY.first,
        }
    }

    pub(crate) fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    /// The next step begins with the oldest file.
    pub(crate) fn rewind(&mut self) {
        self.after.clear();
        self.has_sweep_failed = false;
    }

    /// Moves the next files.
    pub(crate) async fn step(&mut self) -> Step {
        let mut step = Step::default();
        let names = self.next_names().await.unwrap_or_else(|error| {
            self.fail(&error, &mut step);
            Vec::new()
        });
        let is_last = names.len() < BATCH;
        let last = names.last().cloned();
        let in_a_row = self.move_files(names, &mut step).await;
        if is_last && last.is_none_or(|last| last == self.after) {
            if !self.has_sweep_failed && self.problem.take().is_some() {
                tracing::info!("recordings are moved to their storage again");
            }
            self.rewind();
        }
        let is_down = step.failures > 0 && step.moved.files == 0;
        self.delay = if is_down { DELAY.after(self.delay) } else { DELAY.first };
        if is_last || in_a_row == PARALLEL {
            step.delay = self.delay;
        }
        step
    }

    async fn next_names(&self) -> Result<Vec<String>, UploadError> {
        let (directory, after) = (self.directory.clone(), self.after.clone());
        Ok(spawn_blocking(move || directory.oldest(&after, BATCH)).await??)
    }

    /// Returns the number of failures in a row at the end.
    async fn move_files(&mut self, names: Vec<String>, step: &mut Step) -> usize {
        let (mut names, mut moves) = (names.into_iter(), FuturesOrdered::new());
        let mut in_a_row = 0;
        loop {
            // Each failure in a row allows one parallel move less, so none is under way when the step
            // ends. A dropped move would still hold its file for a while, or delete it uncounted.
            for name in names.by_ref().take(PARALLEL - in_a_row - moves.len()) {
                let (directory, bucket) = (self.directory.clone(), self.bucket.clone());
                moves.push_back(async move { (move_file(directory, &bucket, &name).await, name) });
            }
            let Some((result, name)) = moves.next().await else { return in_a_row };
            self.after = name;
            match result {
                Ok(Some(bytes)) => {
                    step.moved.add(Amount { files: 1, bytes });
                    in_a_row = 0;
                }
                Ok(None) => {}
                Err(error) => {
                    self.fail(&error, step);
                    in_a_row += 1;
                }
            }
        }
    }

    fn fail(&mut self, error: &UploadError, step: &mut Step) {
        if step.failures == 0 {
            tracing::warn!(%error, "a recording cannot be moved to its storage");
        }
        step.failures += 1;
        self.has_sweep_failed = true;
        self.problem = Some(error.to_string());
    }
}

/// Returns the size of the file; `None` if there is nothing to move.
async fn move_file(
    directory: Directory,
    bucket: &Bucket,
    name: &str,
) -> Result<Option<u64>, UploadError> {
    let owned = name.to_owned();
    let read = spawn_blocking(move || read(&directory, &owned)).await??;
    let Some((recording, checksums)) = read else { return Ok(None) };
    let file = recording.file.try_clone().map_err(PathError::at(&recording.path))?;
    let (object, bytes) = (bucket.object(name), recording.bytes);
    if let Err(error) = bucket.store(name, file, bytes, &checksums).await {
        return Err(UploadError::Bucket { object, error });
    }
    // After a crash at this point, the next process stores the same object again.
    spawn_blocking(move || recording.delete()).await??;
    tracing::debug!(object, sha256 = checksums.sha256, "moved a recording");
    Ok(Some(bytes))
}

fn read(
    directory: &Directory,
    name: &str,
) -> Result<Option<(FinishedRecording, Checksums)>, PathError> {
    let Some(recording) = directory.open(name)?.filter(FinishedRecording::claim) else {
        return Ok(None);
    };
    let checksums = Checksums::of(&recording.file, recording.bytes);
    let checksums = checksums.map_err(PathError::at(&recording.path))?;
    Ok(Some((recording, checksums)))
}
