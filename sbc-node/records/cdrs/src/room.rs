//! The room on a volume that CDRs, their copies, history and recordings may use.
//!
//! A full disk stops the node's part in the cluster, so these leave room for its log. As the volume
//! fills, copies of CDRs give way first, then history and recordings stop, and the node's own CDRs last.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The room for the growth of the log: the segments between two snapshots, and those that are written
/// during a snapshot.
const LOG_GROWTH_BYTES: u64 = 256 << 20;
/// The distance between the levels at which the users stop.
const STEP_BYTES: u64 = 64 << 20;

/// Room that the node's writers cannot fill in a few seconds.
const AMPLE_BYTES: u64 = 4 << 30;

/// A user of the volume. Its value is the number of steps that it leaves free beyond the log's room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeUser {
    Cdrs = 0,
    HistoryAndRecordings = 1,
    Copies = 2,
}

/// A file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Volume {
    bytes: u64,
    free_bytes: u64,
    /// The size of the cluster's data; `None` if that is on another volume.
    cluster_bytes: Option<u64>,
}

impl Volume {
    /// The volume that has `path`, or will have it. `None` if it reports no size.
    pub fn of(path: &Path, cluster_data: &Path) -> Option<Volume> {
        let path = std::path::absolute(path).ok()?;
        let existing = path.ancestors().find(|path| path.exists())?;
        let disk = nix::sys::statvfs::statvfs(existing).ok()?;
        let device = |path: &Path| fs::metadata(path).ok().map(|about| about.dev());
        let is_shared = device(existing) == device(cluster_data);
        let volume = Volume {
            bytes: disk.blocks().saturating_mul(disk.fragment_size()),
            free_bytes: disk.blocks_available().saturating_mul(disk.fragment_size()),
            cluster_bytes: is_shared.then(|| cluster_bytes(cluster_data)),
        };
        (volume.bytes > 0).then_some(volume)
    }

    /// Whether `user` would take room that the log needs.
    pub fn is_closed_to(&self, user: VolumeUser) -> bool {
        self.cluster_bytes.is_some() && self.free_bytes < self.reserved_from(user)
    }

    /// Whether the volume will stay open to all users for some seconds.
    pub fn is_ample(&self) -> bool {
        self.cluster_bytes.is_none() || self.allowance(VolumeUser::Copies, 0) >= AMPLE_BYTES
    }

    /// The size that the files of `user` may have, if they have `used_bytes` now.
    pub(crate) fn allowance(&self, user: VolumeUser, used_bytes: u64) -> u64 {
        self.free_bytes.saturating_add(used_bytes).saturating_sub(self.reserved_from(user))
    }

    /// The cluster needs its own size once more: it copies a part of its log at a start, and writes a
    /// snapshot before it deletes the former one.
    fn reserved_from(&self, user: VolumeUser) -> u64 {
        let log = self.cluster_bytes.map_or(0, |now| now + LOG_GROWTH_BYTES.min(self.bytes / 4));
        log + user as u64 * STEP_BYTES.min(self.bytes / 16)
    }
}

/// The size of the log and the snapshots. The directory may have other content, even the CDRs.
fn cluster_bytes(data: &Path) -> u64 {
    let snapshots = fs::read_dir(data.join("snapshots")).into_iter().flatten().flatten();
    let sizes = snapshots.filter_map(|entry| entry.metadata().ok()).map(|about| about.len());
    sizes.sum::<u64>() + sbc_cluster::log_bytes(data)
}

#[cfg(test)]
mod tests {
    use super::VolumeUser::{Cdrs, Copies, HistoryAndRecordings};
    use super::*;

    fn volume(mib: u64, free_mib: u64, cluster_mib: Option<u64>) -> Volume {
        let cluster_bytes = cluster_mib.map(|mib| mib << 20);
        Volume { bytes: mib << 20, free_bytes: free_mib << 20, cluster_bytes }
    }

    #[test]
    fn room_is_ample_far_above_the_reserve_and_on_another_volume() {
        assert!(volume(10_000, 4_580, Some(100)).is_ample());
        assert!(!volume(10_000, 4_579, Some(100)).is_ample());
        assert!(volume(10_000, 0, None).is_ample());
    }

    #[test]
    fn the_users_of_a_filling_volume_stop_one_after_the_other() {
        let closed = |free_mib| {
            let volume = volume(2_048, free_mib, Some(100));
            [Copies, HistoryAndRecordings, Cdrs].map(|user| volume.is_closed_to(user))
        };
        assert_eq!(closed(484), [false, false, false]);
        assert_eq!(closed(483), [true, false, false]);
        assert_eq!(closed(419), [true, true, false]);
        assert_eq!(closed(355), [true, true, true]);
    }

    #[test]
    fn a_small_volume_reserves_a_share_and_one_without_the_log_nothing() {
        assert!(!volume(64, 17, Some(1)).is_closed_to(Cdrs));
        assert!(volume(64, 16, Some(1)).is_closed_to(Cdrs));
        assert!(!volume(64, 0, None).is_closed_to(HistoryAndRecordings));
    }

    #[test]
    fn copies_shrink_when_others_need_their_room() {
        assert_eq!(volume(2_048, 400, Some(100)).allowance(Copies, 300 << 20), 216 << 20);
    }

    #[test]
    fn the_size_of_the_cluster_is_that_of_its_files() {
        let dir = tempfile::tempdir().unwrap();
        let handle = sbc_cluster::Cluster::start(sbc_cluster::Config::new(dir.path(), "n1"));
        handle.unwrap().stop();
        let volume = Volume::of(&dir.path().join("not/yet"), dir.path()).unwrap();
        assert!(volume.cluster_bytes > Some(0));
        assert!(dir.path().join("snapshots").is_dir());
    }
}
