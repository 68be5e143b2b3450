//! Checks a segment of a log that is being written.

use std::io::{self, ErrorKind, Read};
use std::ops::{Range, RangeInclusive};
use std::path::Path;

use super::files::{SEGMENT_BYTES, name};
use super::sector::{SECTOR_BYTES, Sector};
use crate::store::StoreError;

const SEGMENT_SECTORS: u64 = (SEGMENT_BYTES / SECTOR_BYTES) as u64;

/// The segments of the positions `written`, and that of the next batch.
pub(in crate::store) fn segments_of(written: &Range<u64>) -> RangeInclusive<u64> {
    written.start / SEGMENT_SECTORS..=written.end / SEGMENT_SECTORS
}

/// Checks the size of a segment in `dir`, and its sectors before the position `written_until`. Later
/// ones may change meanwhile.
pub(in crate::store) fn check_segment<R: Read>(
    dir: &Path,
    segment: u64,
    written_until: u64,
    open: impl FnOnce(&Path) -> io::Result<R>,
) -> Result<(), StoreError> {
    let path = dir.join(name(segment));
    let damaged = |fault: &str| StoreError::LogDamaged(format!("{} {fault}", name(segment)));
    let failed = |error: io::Error| match error.kind() {
        ErrorKind::NotFound => damaged("is missing"),
        _ => StoreError::io(&path, error),
    };
    if path.metadata().map_err(failed)?.len() != SEGMENT_BYTES as u64 {
        return Err(damaged("has the wrong size"));
    }
    let mut file = open(&path).map_err(failed)?;
    let start = segment * SEGMENT_SECTORS;
    let mut bytes = [0; SECTOR_BYTES];
    for position in start..written_until.min(start + SEGMENT_SECTORS) {
        file.read_exact(&mut bytes).map_err(failed)?;
        if !matches!(Sector::parse(position, &bytes), Sector::Written { .. }) {
            let offset = (position - start) * SECTOR_BYTES as u64;
            return Err(damaged(&format!("is unreadable at byte {offset}")));
        }
    }
    Ok(())
}
