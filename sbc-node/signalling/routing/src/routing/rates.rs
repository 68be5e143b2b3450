//! Prices of a trunk by called prefix, for least-cost routing.
//!
//! A [`Deck`] is shared by all shards. The edge replaces its [`RateTable`] in the background, while
//! calls go on with the one before.

use std::sync::Arc;

use arc_swap::ArcSwap;
use hashbrown::HashMap;

use super::trie::{Key, NO_VALUE, Trie, pack};

/// The price of a minute in millionths, whatever the currency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Price {
    Millionths(u64),
    /// The trunk does not get calls to the prefix.
    Blocked,
}

/// A price and the time for which it holds, in Unix seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Rate {
    pub from_s: u64,
    pub until_s: u64,
    pub price: Price,
}

impl Rate {
    /// A price that holds at all times.
    pub fn always(price: Price) -> Rate {
        Rate { from_s: 0, until_s: u64::MAX, price }
    }
}

/// An invalid line of a deck.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RateError {
    pub line: usize,
    pub reason: &'static str,
}

/// Prices by prefix. Ten million prefixes take about 235 MB.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RateTable {
    trie: Trie,
    /// The distinct lists of rates, each ordered by start time. Many prefixes share one.
    rates: Vec<Box<[Rate]>>,
    len: usize,
}

impl RateTable {
    /// Builds a table from line number, prefix and rate. A prefix may have several rates for
    /// different times. A `+` at its beginning is ignored.
    ///
    /// # Errors
    /// All lines that cannot be used.
    pub fn from_lines<P: AsRef<str>>(
        lines: impl IntoIterator<Item = (usize, P, Rate)>,
    ) -> Result<RateTable, Vec<RateError>> {
        let (mut keys, mut errors): (Vec<Key>, Vec<RateError>) = (Vec::new(), Vec::new());
        let mut single: Vec<Rate> = Vec::new();
        let mut known: HashMap<Rate, u32> = HashMap::new();
        for (line, prefix, rate) in lines {
            let Some(key) = pack(international(prefix.as_ref())) else {
                errors.push(RateError { line, reason: "a prefix is 1 to 24 digits" });
                continue;
            };
            let next = u32::try_from(single.len()).unwrap_or(NO_VALUE - 1);
            let rate = *known.entry(rate).or_insert_with(|| {
                single.push(rate);
                next
            });
            keys.push((key, rate, u32::try_from(line).unwrap_or(u32::MAX)));
        }
        keys.sort_unstable();
        let mut lists = Lists::default();
        let (mut merged, mut at): (usize, usize) = (0, 0);
        while let Some(&(key, _, line)) = keys.get(at) {
            let same = keys.get(at..).map_or(0, |rest| rest.partition_point(|k| k.0 == key));
            let run = keys.get(at..at + same).unwrap_or_default();
            let mut rates: Vec<Rate> =
                run.iter().filter_map(|k| single.get(k.1 as usize).copied()).collect();
            rates.sort_unstable();
            // Carriers' rate sheets contain duplicate lines.
            rates.dedup();
            if rates.windows(2).any(|pair| matches!(pair, [a, b] if a.from_s == b.from_s)) {
                let line = run.iter().map(|k| k.2).max().unwrap_or(line) as usize;
                errors.push(RateError {
                    line,
                    reason: "the prefix has a price for this time already",
                });
            }
            let list = lists.position(rates);
            if let Some(slot) = keys.get_mut(merged) {
                *slot = (key, list, line);
            }
            merged += 1;
            at += same;
        }
        if !errors.is_empty() {
            errors.sort_by_key(|error| error.line);
            return Err(errors);
        }
        keys.truncate(merged);
        Ok(RateTable { trie: Trie::new(&keys), rates: lists.all, len: merged })
    }

    /// The price of a call. `None` if the longest prefix of the number has none now.
    pub fn price(&self, number: &str, unix_s: u64) -> Option<Price> {
        let dialled = || DIALLED.iter().find_map(|prefix| number.strip_prefix(prefix));
        let position = self.trie.lookup(international(number));
        let position = position.or_else(|| self.trie.lookup(dialled()?))?;
        let rates = self.rates.get(position)?;
        let valid = |rate: &&Rate| (rate.from_s..rate.until_s).contains(&unix_s);
        rates.iter().rev().find(valid).map(|rate| rate.price)
    }

    /// Number of prefixes.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn memory_bytes(&self) -> usize {
        let lists: usize = self.rates.iter().map(|list| size_of_val(&**list) + 16).sum();
        self.trie.memory_bytes() + lists
    }
}

/// The distinct lists of rates.
#[derive(Default)]
struct Lists {
    all: Vec<Box<[Rate]>>,
    positions: HashMap<Box<[Rate]>, u32>,
}

impl Lists {
    fn position(&mut self, rates: Vec<Rate>) -> u32 {
        if let Some(position) = self.positions.get(&*rates) {
            return *position;
        }
        let position = u32::try_from(self.all.len()).unwrap_or(NO_VALUE - 1);
        let rates: Box<[Rate]> = rates.into();
        self.all.push(rates.clone());
        self.positions.insert(rates, position);
        position
    }
}

/// International call prefixes, which remain in a number if no `translate-in` removes them.
const DIALLED: [&str; 2] = ["00", "011"];

/// Decks write numbers with and without `+`.
fn international(number: &str) -> &str {
    number.strip_prefix('+').unwrap_or(number)
}

/// The prices of one trunk.
#[derive(Debug, Default)]
pub struct Deck(ArcSwap<RateTable>);

impl Deck {
    pub fn new(table: RateTable) -> Deck {
        Deck(ArcSwap::from_pointee(table))
    }

    pub fn replace(&self, table: RateTable) {
        self.0.store(Arc::new(table));
    }

    pub fn price(&self, number: &str, unix_s: u64) -> Option<Price> {
        self.0.load().price(number, unix_s)
    }

    /// Number of prefixes, and the memory that they take.
    pub fn size(&self) -> (usize, usize) {
        let table = self.0.load();
        (table.len(), table.memory_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cents(price: u64) -> Price {
        Price::Millionths(price * 10_000)
    }

    #[test]
    fn the_longest_prefix_has_the_price_of_its_time() {
        let rate = |from_s, until_s, price| Rate { from_s, until_s, price: cents(price) };
        let table = RateTable::from_lines([
            (1, "49", Rate::always(cents(1))),
            (2, "+4930", rate(0, 100, 2)),
            (3, "4930", rate(100, u64::MAX, 3)),
            (4, "49900", Rate::always(Price::Blocked)),
            (5, "1", rate(200, 300, 4)),
        ])
        .unwrap();
        assert_eq!(table.len(), 4);
        assert_eq!(table.price("+4989", 50), Some(cents(1)));
        assert_eq!(table.price("4930123", 99), Some(cents(2)));
        assert_eq!(table.price("004930123", 99), Some(cents(2)));
        assert_eq!(table.price("0114930123", 99), Some(cents(2)));
        assert_eq!(table.price("+4930123", 100), Some(cents(3)));
        assert_eq!(table.price("+499001", 50), Some(Price::Blocked));
        assert_eq!(table.price("+1202", 199), None);
        assert_eq!(table.price("+1202", 299), Some(cents(4)));
        assert_eq!(table.price("+33", 50), None);
    }

    #[test]
    fn all_wrong_lines_are_reported() {
        let [one, two] = [1, 2].map(|price| Rate::always(cents(price)));
        let lines = [(1, "49", one), (2, "4x", one), (3, "49", one), (4, "49", two)];
        let errors = RateTable::from_lines(lines).unwrap_err();
        assert_eq!(errors.iter().map(|error| error.line).collect::<Vec<_>>(), [2, 4]);
    }
}
