//! The versions of the cluster's configuration: reads them, stages contents, commits and confirms.
//!
//! A change reads [`ClusterVersions::read`], stages its bundle, and commits it on the version that it
//! read. After [`VersionError::Stale`] it takes all three steps again.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use sbc_cluster::{
    Change, Command, CommandResult, Handle, Manifest, PART_BYTES, ProposeError, Rejection,
    RowWrite, VERSIONS, Version, Versions,
};
use sbc_versions::{Bundle, BundleError, Packed};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

/// The time for which a write waits for its result.
const WRITE: Duration = Duration::from_secs(5);
/// The rate at which a node's contents enter the log, so that calls and leases do not wait for them.
const BYTES_PER_SECOND: u64 = 1024 * 1024;

/// The reason why the versions were not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VersionError {
    /// The names of the members that read only earlier formats.
    #[error(
        "update or remove these nodes first, whose release has no versions of the configuration: {}",
        .0.join(", ")
    )]
    Lagging(Vec<String>),
    /// Another change came first, or the staged contents have expired.
    #[error("the configuration was changed meanwhile")]
    Stale,
    #[error("another change waits for its confirmation: confirm it or roll it back first")]
    Unconfirmed,
    #[error("this version does not wait for a confirmation")]
    NothingToConfirm,
    #[error(transparent)]
    Bundle(#[from] BundleError),
    #[error("the cluster refused the change: {0}")]
    Refused(Rejection),
    /// The change may still be committed.
    #[error("the cluster did not answer: {0}")]
    Unanswered(ProposeError),
}

/// Reads and writes versions. Clones share the limit of the rate.
#[derive(Clone)]
pub struct ClusterVersions {
    pub(crate) handle: Handle,
    /// The time from which the next contents may be written.
    next_write: Arc<Mutex<Instant>>,
}

impl ClusterVersions {
    pub fn new(handle: Handle) -> ClusterVersions {
        ClusterVersions { handle, next_write: Arc::new(Mutex::new(Instant::now())) }
    }

    /// The versions as this node has applied them.
    pub fn read(&self) -> Versions {
        self.handle.read(|tables| tables.versions().clone())
    }

    /// Checks that all members can read versions, whether they are up or down.
    ///
    /// # Errors
    /// [`VersionError::Lagging`].
    pub fn check_format(&self) -> Result<(), VersionError> {
        let lagging: Vec<String> = self.handle.read(|tables| {
            let lagging = tables.nodes().filter(|(_, node)| node.format < VERSIONS);
            lagging.map(|(_, node)| node.name.clone()).collect()
        });
        if lagging.is_empty() { Ok(()) } else { Err(VersionError::Lagging(lagging)) }
    }

    /// Waits until the version in force, or the wait for a confirmation, differs from `known`. It
    /// never returns if the node has stopped.
    pub async fn changed(&self, known: &Versions) -> Versions {
        let mut events = self.handle.subscribe();
        loop {
            let now = self.read();
            if now.number() != known.number() || now.unconfirmed() != known.unconfirmed() {
                return now;
            }
            // The events do not end while the handle exists.
            events.next().await;
        }
    }

    /// Writes the contents of a bundle that the cluster lacks. Every node can then fetch the bundle by
    /// its manifest, for half an hour at least.
    ///
    /// # Errors
    /// The bundle is beyond a limit, a member lags, or the cluster does not answer.
    pub async fn stage(&self, bundle: &Bundle) -> Result<Manifest, VersionError> {
        self.check_format()?;
        let (bundle, versions) = (bundle.clone(), self.read());
        let packed = tokio::task::spawn_blocking(move || Packed::new(&bundle, &versions)).await;
        let packed = packed.map_err(|_| VersionError::Unanswered(ProposeError::Stopped))??;
        self.stage_packed(&packed).await?;
        Ok(packed.manifest)
    }

    /// Like [`ClusterVersions::stage`], for contents that are compressed already.
    ///
    /// # Errors
    /// A member lags, or the cluster does not answer.
    pub async fn stage_packed(&self, packed: &Packed) -> Result<(), VersionError> {
        let (versions, clock_ms) =
            self.handle.read(|tables| (tables.versions().clone(), tables.clock_ms()));
        let mut commands = packed.commands(&versions, clock_ms).into_iter().peekable();
        while commands.peek().is_some() {
            // Small files share one round trip, up to the size of a part.
            let (mut writes, mut bytes) = (Vec::new(), 0);
            while let Some((command, size)) =
                commands.next_if(|(_, size)| bytes + size <= PART_BYTES as usize)
            {
                writes.push(self.write(command));
                bytes += size;
            }
            self.pace(bytes).await;
            try_join_all(writes).await?;
        }
        Ok(())
    }

    /// Waits for the turn of `bytes`.
    pub(crate) async fn pace(&self, bytes: usize) {
        let mut next_write = self.next_write.lock().await;
        sleep_until(*next_write).await;
        let share = Duration::from_micros(bytes as u64 * 1_000_000 / BYTES_PER_SECOND);
        *next_write = Instant::now() + share;
    }

    /// Puts a staged manifest in force, and returns the number of its version. A manifest that is in
    /// force already makes no new version.
    ///
    /// # Errors
    /// Nothing has changed, except perhaps after [`VersionError::Unanswered`].
    pub async fn commit(&self, change: Change) -> Result<u64, VersionError> {
        let parent = change.parent;
        let time_ms = self.handle.unix_ms();
        let changed = self.write(Command::commit_configuration(change, time_ms)).await?;
        Ok(parent + u64::from(changed))
    }

    /// Keeps the change that [`Unconfirmed::version`](sbc_cluster::Unconfirmed::version) made.
    ///
    /// # Errors
    /// [`VersionError::NothingToConfirm`] if it was confirmed or taken back before.
    pub async fn confirm(&self, version: u64) -> Result<(), VersionError> {
        match self.write(Command::confirm_configuration(version)).await {
            Ok(_) => Ok(()),
            Err(VersionError::Stale) => Err(VersionError::NothingToConfirm),
            Err(error) => Err(error),
        }
    }

    /// Writes a version of a backup: see [`Command::restore_configuration`].
    ///
    /// # Errors
    /// As for [`ClusterVersions::commit`].
    pub async fn restore(&self, parent: u64, version: &Version) -> Result<(), VersionError> {
        self.write(Command::restore_configuration(parent, version)).await.map(drop)
    }

    /// Writes up to [`ROWS_MAX`](sbc_cluster::ROWS_MAX) items: all or none. Returns the index of
    /// their entry in the log.
    ///
    /// # Errors
    /// [`VersionError::Stale`] if `version` is given and is not in force.
    pub async fn write_rows(
        &self,
        version: Option<u64>,
        rows: Vec<RowWrite>,
    ) -> Result<u64, VersionError> {
        self.propose(Command::write_rows(version, rows)).await.map(|(_, index)| index)
    }

    /// Returns whether the command changed something.
    pub(crate) async fn write(&self, command: Command) -> Result<bool, VersionError> {
        self.propose(command).await.map(|(changed, _)| changed)
    }

    /// Returns whether the command changed something, and its index in the log.
    async fn propose(&self, command: Command) -> Result<(bool, u64), VersionError> {
        // A member of an earlier release must not even see the command.
        self.check_format()?;
        let committed = self.handle.propose_within(command, WRITE).await;
        let committed = committed.map_err(VersionError::Unanswered)?;
        match committed.outcome {
            CommandResult::Done { changed } => Ok((changed, committed.index)),
            CommandResult::Node(_) => Ok((true, committed.index)),
            CommandResult::Rejected(Rejection::Conflict | Rejection::NotFound) => {
                Err(VersionError::Stale)
            }
            CommandResult::Rejected(Rejection::Unconfirmed) => Err(VersionError::Unconfirmed),
            CommandResult::Rejected(why) => Err(VersionError::Refused(why)),
        }
    }
}

#[cfg(test)]
mod tests {
    use sbc_cluster::{Cluster, Config};

    use super::*;

    fn store(dir: &std::path::Path, format: u32) -> ClusterVersions {
        let config = Config { format, ..Config::new(dir, "n1") };
        ClusterVersions::new(Cluster::start(config).expect("starts"))
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_refusal_names_the_member_of_an_earlier_release() {
        let dir = tempfile::tempdir().expect("directory");
        let store = store(dir.path(), VERSIONS - 1);
        let lagging = Some(VersionError::Lagging(vec!["n1".to_owned()]));
        assert_eq!(store.stage(&Bundle::default()).await.err(), lagging);
        assert_eq!(store.write_rows(None, Vec::new()).await.err(), lagging);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn clones_share_the_rate_of_contents() {
        let dir = tempfile::tempdir().expect("directory");
        let (store, began) = (store(dir.path(), VERSIONS), Instant::now());
        store.clone().pace(256 * 1024).await;
        store.pace(1).await;
        assert!(began.elapsed() >= Duration::from_millis(250));
    }
}
