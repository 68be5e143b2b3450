//! Reads and erases single recordings, in the directory and in the bucket of this node.

use std::collections::HashSet;
use std::fmt;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use tokio::task::spawn_blocking;

use crate::bucket::{Bucket, BucketError};
use crate::directory::{self, Directory, PathError};
use crate::upload::PARALLEL;

/// The most bytes of one read.
pub const PIECE_BYTES_MAX: u32 = 1 << 20;
/// An erasure waits this often for a file that is being moved or written.
const LOCK_ATTEMPTS: usize = 100;
const LOCK_PAUSE: Duration = Duration::from_millis(100);

/// `YYYY/MM/DD/HHMMSS-CALL-N.wav`. Only such a name reaches the file system or the bucket, and it
/// leads nowhere else.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RecordingName(String);

#[derive(Debug, thiserror::Error)]
#[error("this is not the name of a recording")]
pub struct NotARecording;

impl FromStr for RecordingName {
    type Err = NotARecording;

    fn from_str(text: &str) -> Result<RecordingName, NotARecording> {
        if directory::is_whole_name(text) {
            Ok(RecordingName(text.to_owned()))
        } else {
            Err(NotARecording)
        }
    }
}

impl fmt::Display for RecordingName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A part of a file.
#[derive(Debug, PartialEq, Eq)]
pub struct Piece {
    pub data: Bytes,
    pub file_bytes: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("{0}")]
    Disk(String),
    #[error("{object}: {error}")]
    Bucket { object: String, error: BucketError },
    #[error(transparent)]
    Interrupted(#[from] tokio::task::JoinError),
}

impl From<PathError> for StoreError {
    fn from(error: PathError) -> StoreError {
        StoreError::Disk(error.to_string())
    }
}

/// The numbers of files and objects that an erasure has deleted, and the reason why it has stopped.
#[derive(Debug, Default)]
pub struct Erased {
    pub files: u64,
    /// A bucket does not say whether it had an object.
    pub objects: u64,
    pub error: Option<StoreError>,
}

/// The locations in which this node keeps recordings.
#[derive(Clone)]
pub struct Store {
    pub(crate) directory: Directory,
    pub(crate) bucket: Option<Arc<Bucket>>,
}

impl Store {
    /// The beginning of the URIs of the objects in the bucket.
    pub fn objects(&self) -> Option<String> {
        self.bucket.as_ref().map(|bucket| bucket.object(""))
    }

    /// Reads from 1 to [`PIECE_BYTES_MAX`] bytes of a finished recording; `None` if there is none.
    ///
    /// # Errors
    /// The directory or the bucket cannot be read.
    pub async fn read(
        &self,
        name: &RecordingName,
        offset: u64,
        length: u32,
    ) -> Result<Option<Piece>, StoreError> {
        let length = length.clamp(1, PIECE_BYTES_MAX);
        let (directory, owned) = (self.directory.clone(), name.clone());
        // A file leaves the directory only after the bucket has it, so the directory comes first.
        let piece = spawn_blocking(move || read_file(&directory, &owned, offset, length)).await??;
        let (None, Some(bucket)) = (&piece, &self.bucket) else { return Ok(piece) };
        let read = bucket.read(&name.0, offset, length).await;
        read.map_err(|error| StoreError::Bucket { object: bucket.object(&name.0), error })
    }

    /// Deletes all files of `calls` from the directory, also unfinished ones. Then deletes their
    /// objects, and those of the `named` recordings. A dry run only counts.
    pub async fn erase(
        &self,
        calls: HashSet<String>,
        named: HashSet<RecordingName>,
        is_dry_run: bool,
    ) -> Erased {
        let mut erased = Erased::default();
        erased.error = self.try_erase(calls, named, is_dry_run, &mut erased).await.err();
        erased
    }

    async fn try_erase(
        &self,
        calls: HashSet<String>,
        mut names: HashSet<RecordingName>,
        is_dry_run: bool,
        erased: &mut Erased,
    ) -> Result<(), StoreError> {
        let directory = self.directory.clone();
        for file in spawn_blocking(move || directory.files_of_calls(&calls)).await?? {
            names.extend(file.parse::<RecordingName>());
            if !is_dry_run {
                let path = self.directory.0.join(file);
                spawn_blocking(move || delete_file(&path).map_err(PathError::at(&path))).await??;
            }
            erased.files += 1;
        }
        let Some(bucket) = self.bucket.clone() else { return Ok(()) };
        if is_dry_run {
            erased.objects = names.len() as u64;
            return Ok(());
        }
        let deletions = stream::iter(names).map(move |RecordingName(name)| {
            let bucket = Arc::clone(&bucket);
            async move {
                let deleted = bucket.delete(&name).await;
                deleted.map_err(|error| StoreError::Bucket { object: bucket.object(&name), error })
            }
        });
        let mut deletions = deletions.buffer_unordered(PARALLEL);
        while let Some(deleted) = deletions.next().await {
            deleted?;
            erased.objects += 1;
        }
        Ok(())
    }
}

fn read_file(
    directory: &Directory,
    name: &RecordingName,
    offset: u64,
    length: u32,
) -> Result<Option<Piece>, PathError> {
    let Some(recording) = directory.open(&name.0)? else { return Ok(None) };
    let left = u32::try_from(recording.bytes.saturating_sub(offset)).unwrap_or(u32::MAX);
    let mut data = vec![0; left.min(length) as usize];
    recording.file.read_exact_at(&mut data, offset).map_err(PathError::at(&recording.path))?;
    Ok(Some(Piece { data: data.into(), file_bytes: recording.bytes }))
}

/// An upload holds the lock of its file. Without waiting for it, the object could appear after its
/// deletion.
fn delete_file(path: &std::path::Path) -> io::Result<()> {
    let deleted = File::open(path).and_then(|file| {
        for _ in 0..LOCK_ATTEMPTS {
            if !matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
                return fs::remove_file(path);
            }
            std::thread::sleep(LOCK_PAUSE);
        }
        Err(io::Error::other("the file is still being written or moved"))
    });
    match deleted {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        deleted => deleted,
    }
}
