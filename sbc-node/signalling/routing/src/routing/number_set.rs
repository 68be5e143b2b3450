//! Sets of numbers and blocks, from a few in a setting to a do-not-originate list of millions.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;

use super::telephone::{Dialled, Number, NumberPattern};

/// An immutable set. An entry takes 8 bytes, and is found by bisection.
///
/// A number matches in all its spellings, also if it or the entry has lost its `+`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct NumberSet {
    /// Sorted, each in the form of [`key`].
    numbers: Box<[Number]>,
    /// Sorted.
    blocks: Box<[Number]>,
    /// Bit n is set if a block has n digits.
    block_lengths: u32,
}

/// Collects the entries of a [`NumberSet`].
#[derive(Debug, Default)]
pub struct NumberSetBuilder {
    numbers: Vec<Number>,
    blocks: Vec<Number>,
}

/// One form for a number and its twin.
fn key(number: Number) -> Number {
    number.twin().map_or(number, |twin| twin.max(number))
}

fn sorted(mut numbers: Vec<Number>) -> Box<[Number]> {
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
        NumberSet { numbers: sorted(self.numbers), blocks: sorted(self.blocks), block_lengths }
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
        let is_listed = |number| self.numbers.binary_search(&key(number)).is_ok();
        dialled.number().is_some_and(is_listed)
            || self.has_block_of(dialled)
            || dialled.twin().is_some_and(|twin| self.has_block_of(twin))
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
