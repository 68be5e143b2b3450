//! The tables that change row by row while calls run: numbers, and blocked callers.
//!
//! All shards read them, and they outlive reloads. Each is cut into stripes with their own locks, so
//! that a call waits at most while one stripe of some thousand rows grows.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use hashbrown::HashMap;
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::telephone::{DIGITS_MAX, Dialled, Number, NumberPattern};

/// The maximum number of rows in each table.
pub const ROWS_MAX: usize = 2_000_000;

const STRIPES: u16 = 512;

/// Both tables. A clone shares them.
#[derive(Clone, Debug, Default)]
pub struct Rows {
    pub numbers: Arc<NumberTable>,
    pub blocked: Arc<BlockedCallers>,
}

/// The table has [`ROWS_MAX`] rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the table is full: it has {ROWS_MAX} rows")]
pub struct TableFull;

/// The destination of the calls to a number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// A trunk or a group.
    pub to: Arc<str>,
    /// The number that is called when `to` fails.
    pub fallback: Option<Number>,
}

/// A map from numbers in stripes.
struct Striped<V> {
    stripes: Box<[RwLock<HashMap<Number, V>>]>,
    len: AtomicUsize,
}

impl<V> Default for Striped<V> {
    fn default() -> Striped<V> {
        let stripes = (0..STRIPES).map(|_| RwLock::default()).collect();
        Striped { stripes, len: AtomicUsize::new(0) }
    }
}

impl<V> fmt::Debug for Striped<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} rows", self.len.load(Relaxed))
    }
}

impl<V: Clone> Striped<V> {
    fn stripe(&self, number: Number) -> &RwLock<HashMap<Number, V>> {
        &self.stripes[usize::try_from(number.spread() % u64::from(STRIPES)).unwrap_or(0)]
    }

    fn len(&self) -> usize {
        self.len.load(Relaxed)
    }

    fn get(&self, number: Number) -> Option<V> {
        if self.len() == 0 {
            return None;
        }
        read(self.stripe(number)).get(&number).cloned()
    }

    /// Returns the value that it replaces. Without `has_room`, only that is allowed.
    fn insert(&self, number: Number, value: V, has_room: bool) -> Result<Option<V>, TableFull> {
        let mut stripe = write(self.stripe(number));
        if !has_room && !stripe.contains_key(&number) {
            return Err(TableFull);
        }
        let old = stripe.insert(number, value);
        if old.is_none() {
            self.len.fetch_add(1, Relaxed);
        }
        Ok(old)
    }

    fn remove(&self, number: Number) -> Option<V> {
        let old = write(self.stripe(number)).remove(&number)?;
        self.len.fetch_sub(1, Relaxed);
        Some(old)
    }

    /// All numbers. No lock is held while the caller looks at one.
    fn numbers(&self) -> impl Iterator<Item = Number> {
        self.stripes.iter().flat_map(|stripe| read(stripe).keys().copied().collect::<Vec<_>>())
    }
}

fn read<T>(lock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    lock.read()
}

fn write<T>(lock: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    lock.write()
}

/// The trunk or group of each number and block.
#[derive(Debug, Default)]
pub struct NumberTable {
    numbers: Striped<Assignment>,
    blocks: Striped<Assignment>,
    /// The number of blocks of each length, so that a call looks only for lengths in use.
    block_lengths: [AtomicUsize; DIGITS_MAX + 1],
    /// The number of rows for each target. All rows share its name. Only changes take this lock.
    targets: Mutex<HashMap<Arc<str>, usize>>,
}

impl NumberTable {
    fn part(&self, pattern: NumberPattern) -> &Striped<Assignment> {
        if pattern.is_block { &self.blocks } else { &self.numbers }
    }

    fn counts(&self) -> MutexGuard<'_, HashMap<Arc<str>, usize>> {
        self.targets.lock()
    }

    /// Adds or replaces a row.
    pub fn set(&self, pattern: NumberPattern, mut row: Assignment) -> Result<(), TableFull> {
        let mut targets = self.counts();
        if let Some((name, _)) = targets.get_key_value(&row.to) {
            row.to = name.clone();
        }
        let to = row.to.clone();
        let old = self.part(pattern).insert(pattern.number, row, self.len() < ROWS_MAX)?;
        *targets.entry(to).or_default() += 1;
        match old {
            Some(old) => release(&mut targets, &old.to),
            None if pattern.is_block => {
                self.block_lengths[pattern.number.digits()].fetch_add(1, Relaxed);
            }
            None => {}
        }
        Ok(())
    }

    /// Removes a row; returns whether it existed.
    pub fn remove(&self, pattern: NumberPattern) -> bool {
        let mut targets = self.counts();
        let Some(old) = self.part(pattern).remove(pattern.number) else { return false };
        release(&mut targets, &old.to);
        if pattern.is_block {
            self.block_lengths[pattern.number.digits()].fetch_sub(1, Relaxed);
        }
        true
    }

    /// Removes the rows that `keep` does not want.
    pub fn retain(&self, mut keep: impl FnMut(NumberPattern) -> bool) {
        for pattern in self.patterns().filter(|pattern| !keep(*pattern)) {
            self.remove(pattern);
        }
    }

    /// The keys of all rows, in no particular order.
    pub fn patterns(&self) -> impl Iterator<Item = NumberPattern> {
        let numbers = self.numbers.numbers().map(NumberPattern::from);
        numbers.chain(self.blocks.numbers().map(|number| NumberPattern { number, is_block: true }))
    }

    /// The row with exactly this key.
    pub fn get(&self, pattern: NumberPattern) -> Option<Assignment> {
        self.part(pattern).get(pattern.number)
    }

    /// The row for a called user part: that of the number itself, or of its longest block.
    pub fn lookup(&self, user: &str) -> Option<(NumberPattern, Assignment)> {
        let dialled = Dialled::read(user)?;
        let in_use =
            |block: &NumberPattern| self.block_lengths[block.number.digits()].load(Relaxed) > 0;
        let exact = dialled.number().map(NumberPattern::from);
        let mut patterns = exact.into_iter().chain(dialled.blocks().filter(in_use));
        patterns.find_map(|pattern| Some((pattern, self.get(pattern)?)))
    }

    /// The rows whose numbers begin with the digits of `block`. It reads the whole table.
    pub fn within(&self, block: NumberPattern) -> impl Iterator<Item = Assignment> {
        [&self.numbers, &self.blocks].into_iter().flat_map(move |part| {
            let numbers = part.numbers().filter(move |number| number.begins_with(block.number));
            numbers.filter_map(move |number| part.get(number))
        })
    }

    /// The trunks and groups that rows name, sorted, each with the number of its rows.
    pub fn targets(&self) -> Vec<(Arc<str>, usize)> {
        let mut targets: Vec<_> = self.counts().iter().map(|(to, n)| (to.clone(), *n)).collect();
        targets.sort();
        targets
    }

    pub fn len(&self) -> usize {
        self.numbers.len() + self.blocks.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

fn release(targets: &mut HashMap<Arc<str>, usize>, name: &str) {
    match targets.get_mut(name) {
        Some(rows) if *rows > 1 => *rows -= 1,
        Some(_) | None => {
            targets.remove(name);
        }
    }
}

/// The numbers whose calls are refused.
#[derive(Debug, Default)]
pub struct BlockedCallers(Striped<()>);

impl BlockedCallers {
    pub fn insert(&self, number: Number) -> Result<(), TableFull> {
        self.0.insert(number, (), self.len() < ROWS_MAX).map(|_| ())
    }

    /// Removes a number; returns whether it was blocked.
    pub fn remove(&self, number: Number) -> bool {
        self.0.remove(number).is_some()
    }

    /// Removes the numbers that `keep` does not want.
    pub fn retain(&self, mut keep: impl FnMut(Number) -> bool) {
        for number in self.0.numbers().filter(|number| !keep(*number)) {
            self.remove(number);
        }
    }

    pub fn contains(&self, number: Number) -> bool {
        self.0.get(number).is_some()
    }

    /// The blocked number that a caller's user part spells, also if either has lost its `+`.
    pub fn find(&self, user: &str) -> Option<Number> {
        let number = Dialled::read(user)?.number()?;
        [Some(number), number.twin()].into_iter().flatten().find(|n| self.contains(*n))
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_table_agrees_with_a_search_of_all_rows(
            edits in prop::collection::vec(("\\+?[12]{1,4}\\*?", prop::option::of("[abc]")), 0..40),
            calls in prop::collection::vec("\\+?[12]{1,5}(1{15})?", 10),
        ) {
            let table = NumberTable::default();
            let mut rows = BTreeMap::new();
            for (key, to) in edits {
                let pattern = key.parse().unwrap();
                match to {
                    Some(to) => {
                        let row = Assignment { to: to.into(), fallback: None };
                        table.set(pattern, row.clone()).unwrap();
                        rows.insert(key, row);
                    }
                    None => prop_assert_eq!(table.remove(pattern), rows.remove(&key).is_some()),
                }
            }
            table.retain(|pattern| !pattern.to_string().starts_with("22"));
            rows.retain(|key, _| !key.starts_with("22"));
            for called in calls {
                let has = |key: &&String| key.strip_suffix('*').is_some_and(|b| called.starts_with(b));
                let block = rows.keys().filter(has).max_by_key(|key| key.len());
                let key = rows.contains_key(&called).then_some(&called).or(block);
                let found = table.lookup(&called).map(|(pattern, row)| (pattern.to_string(), row));
                prop_assert_eq!(found, key.map(|key| (key.clone(), rows[key].clone())));
            }
            let mut targets: BTreeMap<Arc<str>, usize> = BTreeMap::new();
            rows.values().for_each(|row| *targets.entry(row.to.clone()).or_default() += 1);
            prop_assert_eq!(table.targets(), targets.into_iter().collect::<Vec<_>>());
            prop_assert_eq!(table.len(), rows.len());
        }

        #[test]
        fn a_blocked_number_is_not_a_prefix(
            digits in "[1-9][0-9]{8,13}",
            more in "[0-9]",
            plus in "\\+?",
        ) {
            let blocked = BlockedCallers::default();
            let number: Number = format!("{plus}{digits}").parse().unwrap();
            blocked.insert(number).unwrap();
            for spelling in [format!("+{digits}"), format!("00{digits}"), digits.clone()] {
                prop_assert_eq!(blocked.find(&spelling), Some(number));
                prop_assert_eq!(blocked.find(&format!("{spelling}{more}")), None);
                prop_assert_eq!(blocked.find(&spelling[..spelling.len() - 1]), None);
            }
            prop_assert_eq!(blocked.find(&format!("0{digits}")), None);
        }
    }
}
