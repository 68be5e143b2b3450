//! The CDRs that share an item. They are much alike, so together they take a fraction of their size.
//!
//! A value is the number of CDRs, a head for each, and their lines as one LZ4 block. A head has the call, 1 for
//! a final end, and the length of the line. Numbers are little-endian. Other nodes read only the heads.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use sbc_contract::call_id::CallId;

const COUNT_BYTES: usize = size_of::<u16>();
pub(super) const HEAD_BYTES: usize = size_of::<u64>() + size_of::<u8>() + size_of::<u32>();
/// LZ4 cannot expand a block by more than this factor.
const EXPANSION_MAX: usize = 255;

/// The part of a CDR that needs no decompression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) call: CallId,
    pub(super) is_final: bool,
    /// The position of its line among all lines.
    start: usize,
    end: usize,
}

/// The value of an item with these CDRs: each has its call, whether its end is final, and its line.
pub(super) fn encode<'a>(cdrs: impl IntoIterator<Item = (CallId, bool, &'a [u8])>) -> Bytes {
    let (mut heads, mut lines) = (Vec::new(), Vec::new());
    for (call, is_final, line) in cdrs {
        heads.extend(call.0.to_le_bytes());
        heads.push(u8::from(is_final));
        heads.extend(u32::try_from(line.len()).unwrap_or(u32::MAX).to_le_bytes());
        lines.extend_from_slice(line);
    }
    let count = u16::try_from(heads.len() / HEAD_BYTES).unwrap_or(u16::MAX);
    [&count.to_le_bytes()[..], &heads, &lz4_flex::block::compress(&lines)].concat().into()
}

fn split(value: &[u8]) -> Option<(&[[u8; HEAD_BYTES]], &[u8])> {
    let (count, rest) = value.split_first_chunk::<COUNT_BYTES>()?;
    let (heads, block) =
        rest.split_at_checked(usize::from(u16::from_le_bytes(*count)) * HEAD_BYTES)?;
    Some((heads.as_chunks().0, block))
}

/// The heads in the value of an item.
pub(super) fn heads(value: &[u8]) -> impl Iterator<Item = Head> {
    let (heads, _) = split(value).unwrap_or_default();
    let mut end = 0usize;
    heads.iter().map(move |head| {
        let [call @ .., kind, l0, l1, l2, l3] = *head;
        let start = end;
        end = start.saturating_add(u32::from_le_bytes([l0, l1, l2, l3]) as usize);
        Head { call: CallId(u64::from_le_bytes(call)), is_final: kind == 1, start, end }
    })
}

/// The value of an item. It is decompressed when the first line is read.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Bundle {
    value: Arc<[u8]>,
    lines: OnceLock<Vec<u8>>,
}

impl Bundle {
    pub(super) fn new(value: &Arc<[u8]>) -> Bundle {
        Bundle { value: Arc::clone(value), lines: OnceLock::new() }
    }

    pub(super) fn heads(&self) -> impl Iterator<Item = Head> {
        heads(&self.value)
    }

    pub(super) fn line(&self, head: &Head) -> &[u8] {
        let lines = self.lines.get_or_init(|| self.decompress());
        lines.get(head.start..head.end).unwrap_or_default()
    }

    fn decompress(&self) -> Vec<u8> {
        let (_, block) = split(&self.value).unwrap_or_default();
        let size = self.heads().last().map_or(0, |head| head.end);
        let lines = lz4_flex::block::decompress(block, size.min(EXPANSION_MAX * block.len()));
        lines.unwrap_or_else(|error| {
            tracing::error!(%error, "CDRs in the cluster's tables cannot be read");
            Vec::new()
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(value: &[u8]) -> Vec<(u64, bool, Vec<u8>)> {
        let bundle = Bundle::new(&value.into());
        let cdr = |head: Head| (head.call.0, head.is_final, bundle.line(&head).to_vec());
        bundle.heads().map(cdr).collect()
    }

    #[test]
    fn the_stored_format_is_read() {
        let stored = b"\x02\0\x07\0\0\0\0\0\0\0\x01\x03\0\0\0\x09\0\0\0\0\0\0\0\0\0\0\0\0\x30{}\n";
        assert_eq!(read(stored), [(7, true, b"{}\n".to_vec()), (9, false, Vec::new())]);
    }

    proptest! {
        #[test]
        fn cdrs_are_read_as_they_were_written(cdrs: Vec<(u64, bool, Vec<u8>)>) {
            let value = encode(cdrs.iter().map(|(call, is_final, line)| (CallId(*call), *is_final, &**line)));
            prop_assert_eq!(read(&value), cdrs);
        }

        #[test]
        fn a_damaged_value_gives_no_more_than_it_can_hold(damage: Vec<(u8, u8)>, cut in 0..20usize) {
            let mut value = encode((1..4).map(|call| (CallId(call), true, &[b'x'; 90][..]))).to_vec();
            for (at, with) in damage.into_iter().take(3) {
                let at = usize::from(at) % value.len();
                value[at] ^= with;
            }
            value.truncate(value.len() - cut);
            let bytes: usize = read(&value).iter().map(|(.., line)| line.len()).sum();
            prop_assert!(bytes <= EXPANSION_MAX * value.len());
        }
    }
}
