//! Sets of numbers and blocks, from a few in a setting to a do-not-originate list of millions.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;

use super::telephone::{Dialled, Number, NumberPattern};

/// The mean number of keys in a bucket, which fill two cache lines.
const BUCKET_KEYS: usize = 16;

/// An immutable set. An entry takes little more than 8 bytes.
///
/// A number matches in all its spellings, also if it or the entry has lost its `+`.
#[derive(Clone, PartialEq, Eq)]
pub struct NumberSet {
    /// The [`key`] of each number, sorted.
    numbers: Box<[u64]>,
    /// The index in `numbers` at which each [`bucket`] begins, and then their end. A bisection of ten
    /// million keys would wait for memory at most of its steps.
    starts: Box<[usize]>,
    /// Sorted.
    blocks: Box<[Number]>,
    /// Bit n is set if a block has n digits.
    block_lengths: u32,
}

/// Collects the entries of a [`NumberSet`].
#[derive(Debug, Default)]
pub struct NumberSetBuilder {
    numbers: Vec<u64>,
    blocks: Vec<Number>,
}

/// One value for a number and its twin.
fn key(number: Number) -> u64 {
    number.twin().map_or(number, |twin| twin.max(number)).scrambled()
}

/// The bucket of a key, among `count` that divide all keys evenly and in their order.
fn bucket(key: u64, count: usize) -> usize {
    usize::try_from((u128::from(key) * count as u128) >> 64).unwrap_or(0)
}

fn sorted<T: Ord>(mut numbers: Vec<T>) -> Box<[T]> {
    numbers.sort_unstable();
    numbers.dedup();
    numbers.into()
}

impl NumberSetBuilder {
    pub fn add(&mut self, pattern: NumberPattern) {
        if pattern.is_block {
            self.blocks.push(pattern.number);
        } else {
            self.numbers.push(key(pattern.number));
        }
    }

    pub fn finish(self) -> NumberSet {
        let block_lengths = self.blocks.iter().fold(0, |bits, block| bits | (1 << block.digits()));
        let numbers = sorted(self.numbers);
        let count = numbers.len().div_ceil(BUCKET_KEYS);
        let mut starts = Vec::with_capacity(count + 1);
        for (at, key) in numbers.iter().enumerate() {
            starts.resize(bucket(*key, count) + 1, at);
        }
        starts.resize(count + 1, numbers.len());
        NumberSet { numbers, starts: starts.into(), blocks: sorted(self.blocks), block_lengths }
    }
}

impl Default for NumberSet {
    fn default() -> NumberSet {
        NumberSetBuilder::default().finish()
    }
}

impl FromIterator<NumberPattern> for NumberSet {
    fn from_iter<I: IntoIterator<Item = NumberPattern>>(patterns: I) -> NumberSet {
        let mut builder = NumberSetBuilder::default();
        patterns.into_iter().for_each(|pattern| builder.add(pattern));
        builder.finish()
    }
}

impl NumberSet {
    /// Whether a user part spells one of the numbers, or a number in one of the blocks.
    pub fn contains(&self, user: &str) -> bool {
        let Some(dialled) = Dialled::read(user) else { return false };
        dialled.number().is_some_and(|number| self.has_key(key(number)))
            || self.has_block_of(dialled)
            || dialled.twin().is_some_and(|twin| self.has_block_of(twin))
    }

    fn has_key(&self, key: u64) -> bool {
        let at = bucket(key, self.starts.len().saturating_sub(1));
        let Some(&[start, end]) = self.starts.get(at..at + 2) else { return false };
        self.numbers.get(start..end).is_some_and(|keys| keys.binary_search(&key).is_ok())
    }

    fn has_block_of(&self, dialled: Dialled) -> bool {
        let blocks = dialled.blocks().map(|block| block.number);
        let mut in_use = blocks.filter(|block| self.block_lengths & (1 << block.digits()) != 0);
        in_use.any(|block| self.blocks.binary_search(&block).is_ok())
    }

    /// The number of distinct entries.
    pub fn len(&self) -> usize {
        self.numbers.len() + self.blocks.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl fmt::Debug for NumberSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} numbers and {} blocks", self.numbers.len(), self.blocks.len())
    }
}

/// A set that is replaced while calls read it.
#[derive(Debug, Default)]
pub struct NumberList(ArcSwap<NumberSet>);

impl NumberList {
    pub fn new(set: NumberSet) -> NumberList {
        NumberList(ArcSwap::from_pointee(set))
    }

    pub fn replace(&self, set: NumberSet) {
        self.0.store(Arc::new(set));
    }

    pub fn contains(&self, user: &str) -> bool {
        self.0.load().contains(user)
    }

    pub fn entries(&self) -> usize {
        self.0.load().len()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn set(entries: &[impl AsRef<str>]) -> NumberSet {
        entries.iter().map(|entry| entry.as_ref().parse().unwrap()).collect()
    }

    #[test]
    fn an_entry_matches_in_every_spelling_and_a_number_is_no_prefix() {
        let set = set(&["+12025550100", "493012345678", "+49900*", "1900*", "911"]);
        for listed in [
            "12025550100",
            "001-202-555-0100",
            "%2B12025550100;verstat=x",
            "+493012345678",
            "49900123456",
            "+49900123456789012345678",
            "+19005550100",
            "911",
        ] {
            assert!(set.contains(listed), "{listed}");
        }
        for other in ["+120255501001", "+1202555010", "+4990", "9110", "+911", "alice", ""] {
            assert!(!set.contains(other), "{other}");
        }
    }

    #[test]
    fn a_large_set_finds_each_of_its_numbers_in_a_small_bucket() {
        let number = |n: u64| format!("+1{}", 2_025_000_000 + n);
        let set = set(&(0..20_000).map(|n| number(2 * n)).collect::<Vec<_>>());
        assert!((0..40_000).all(|n| set.contains(&number(n)) == (n % 2 == 0)));
        assert!(set.starts.windows(2).all(|pair| pair[1] - pair[0] <= 4 * BUCKET_KEYS));
        assert!(!NumberSet::default().contains(&number(0)));
    }

    proptest! {
        #[test]
        fn the_set_agrees_with_a_search_of_all_entries(
            entries in prop::collection::vec("\\+?[12]{1,4}\\*?", 0..30),
            caller in "\\+?[12]{1,6}",
        ) {
            let fits = |entry: &String| match entry.strip_suffix('*') {
                Some(block) => caller.starts_with(block),
                None => caller == *entry,
            };
            prop_assert_eq!(set(&entries).contains(&caller), entries.iter().any(fits));
        }
    }
}
