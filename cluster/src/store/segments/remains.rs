//! Finds the whole batches of a damaged log, before and after the damage.

use raft::eraftpb::Entry;

use super::sector::{SECTOR_BYTES, Sector};
use super::{Disk, batch};
use crate::store::{LogState, StoreError};

/// Calls `visit` for each whole batch, in order, with its state and entries, and with whether batches
/// may be missing just before it.
pub(in crate::store) fn sound_batches(
    disk: &impl Disk,
    cluster_id: &[u8],
    mut visit: impl FnMut(&LogState, Vec<Entry>, bool),
) -> Result<(), StoreError> {
    let mut segments = disk.list()?;
    segments.sort_unstable();
    let mut content = Vec::new();
    // The position that continues `content`, and that after the last whole batch.
    let mut expected = None;
    let mut whole_until = 0;
    for segment in segments {
        let bytes = match disk.read(segment) {
            Err(error) if error.is_damage() => continue,
            bytes => bytes?,
        };
        let positions = segment * disk.segment_sectors()..;
        for (position, sector) in positions.zip(bytes.as_chunks::<SECTOR_BYTES>().0) {
            let Sector::Written { batch, content: part } = Sector::parse(position, sector) else {
                continue;
            };
            if position == batch.start {
                content.clear();
            } else if expected != Some(position) {
                continue;
            }
            content.extend_from_slice(part);
            expected = Some(position + 1);
            if position + 1 < batch.end {
                continue;
            }
            let Some(whole) = batch::decode(&content) else { continue };
            if whole.cluster != crc32fast::hash(cluster_id) {
                return Err(StoreError::OtherCluster);
            }
            visit(&whole.state, whole.entries, batch.start != whole_until);
            whole_until = batch.end;
        }
    }
    Ok(())
}
