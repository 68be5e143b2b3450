//! The sectors of a segment. A disk writes a sector completely or not at all, so each has a checksum
//! of its own: a power cut leaves sectors blank, and any other change is damage.
//!
//! ```text
//! checksum: u32 | number in its batch: u32 | sectors of its batch: u32 | 500 bytes of the batch
//! ```
//!
//! A *position* counts sectors from the start of segment 0. The checksum covers it, so a sector is
//! valid only in its own place.

use std::ops::Range;

use bytes::{Buf as _, BufMut as _};

pub(super) const SECTOR_BYTES: usize = 512;
/// A batch fills whole blocks. A disk with sectors of this size then never rewrites an earlier batch.
pub(super) const BLOCK_BYTES: usize = 4_096;
pub(super) const BLOCK_SECTORS: u64 = (BLOCK_BYTES / SECTOR_BYTES) as u64;
/// Each byte of an unwritten sector. It is not zero, because damage often leaves zeros.
pub(super) const BLANK: u8 = 0xb1;

const CHECKSUM_BYTES: usize = 4;
pub(super) const CONTENT_BYTES: usize = SECTOR_BYTES - 12;

pub(super) enum Sector<'a> {
    Blank,
    /// A part of the batch at the positions `batch`.
    Written {
        batch: Range<u64>,
        content: &'a [u8],
    },
    Damaged,
}

impl<'a> Sector<'a> {
    pub(super) fn parse(position: u64, bytes: &'a [u8]) -> Self {
        if bytes == [BLANK; SECTOR_BYTES] {
            return Sector::Blank;
        }
        Sector::written(position, bytes).unwrap_or(Sector::Damaged)
    }

    fn written(position: u64, mut bytes: &'a [u8]) -> Option<Self> {
        if bytes.try_get_u32_le().ok()? != checksum(position, bytes) {
            return None;
        }
        let number = u64::from(bytes.try_get_u32_le().ok()?);
        let count = u64::from(bytes.try_get_u32_le().ok()?);
        let start = position.checked_sub(number)?;
        let fits = number < count && count.is_multiple_of(BLOCK_SECTORS);
        fits.then_some(Sector::Written { batch: start..start + count, content: bytes })
    }
}

fn checksum(position: u64, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&position.to_le_bytes());
    hasher.update(bytes);
    hasher.finalize()
}

/// Memory that is aligned to a block, as direct I/O demands.
#[derive(Default)]
pub(in crate::store) struct Blocks(Vec<u8>);

impl Blocks {
    /// Returns `bytes` aligned bytes, whose content is arbitrary.
    pub(in crate::store) fn take(&mut self, bytes: usize) -> &mut [u8] {
        if self.0.len() < bytes + BLOCK_BYTES {
            self.0 = vec![0; bytes + BLOCK_BYTES];
        }
        let skipped = self.0.as_ptr().addr().wrapping_neg() % BLOCK_BYTES;
        &mut self.0[skipped..skipped + bytes]
    }

    /// Returns the sectors of a batch that begins at `position`.
    pub(super) fn frame(&mut self, position: u64, batch: &[u8]) -> &[u8] {
        let count = batch.len().div_ceil(CONTENT_BYTES).max(1);
        let sectors = self.take((count * SECTOR_BYTES).next_multiple_of(BLOCK_BYTES));
        // A batch is in memory, and 2^32 sectors are 2 TiB.
        let count = u32::try_from(sectors.len() / SECTOR_BYTES).unwrap_or(u32::MAX);
        let mut contents = batch.chunks(CONTENT_BYTES);
        for (number, sector) in (0..count).zip(sectors.as_chunks_mut::<SECTOR_BYTES>().0) {
            let (mut head, covered) = sector.split_at_mut(CHECKSUM_BYTES);
            let mut rest = &mut *covered;
            rest.put_u32_le(number);
            rest.put_u32_le(count);
            rest.put_slice(contents.next().unwrap_or_default());
            rest.fill(0);
            head.put_u32_le(checksum(position + u64::from(number), covered));
        }
        sectors
    }
}
