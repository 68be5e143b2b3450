//! A cluster of one node, for tests.

use std::time::Duration;

use sbc_cluster::{Cluster, Config, Handle};

use crate::versions::VersionError;

pub(crate) struct LoneMember {
    pub(crate) handle: Handle,
    _dir: tempfile::TempDir,
}

impl LoneMember {
    pub(crate) async fn start() -> LoneMember {
        let dir = tempfile::tempdir().expect("directory");
        let handle = Cluster::start(Config::new(dir.path(), "n1")).expect("starts");
        // An item that is written before the first tick of the clock expires with that tick.
        while handle.read(|tables| tables.clock_ms()) == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        LoneMember { handle, _dir: dir }
    }
}

/// Repeats a write that a stalled machine has left without an answer.
pub(crate) async fn patiently<T>(write: impl AsyncFn() -> Result<T, VersionError>) {
    for _ in 0..20 {
        match write().await {
            Ok(_) => return,
            Err(VersionError::Unanswered(_) | VersionError::Stale) => {}
            Err(error) => panic!("{error}"),
        }
    }
    panic!("the cluster does not answer");
}
