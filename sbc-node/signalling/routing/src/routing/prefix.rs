//! Tables of prefixes with the targets of their calls.
//!
//! `table.rs` resolves the names of targets; the caller reads the files.

use std::sync::Arc;

use hashbrown::{HashMap, HashSet};
use smallvec::SmallVec;

use super::list::TargetList;
use super::terms::RowTerms;
pub use super::trie::MAX_PREFIX_LEN;
use super::trie::{Key, NO_VALUE, Trie, pack};

/// Stands for the prefix that every number and name has.
pub const ANY_PREFIX: &str = "any";

/// The target of a prefix, and the changes to the number.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PrefixEntry {
    pub target: PrefixTarget,
    /// Number of characters to remove from the front of the R-URI user.
    pub strip: u8,
    /// Text to prepend afterwards.
    pub prefix: Box<str>,
    pub terms: Option<Arc<RowTerms>>,
}

impl PrefixEntry {
    /// Whether the targets of further rows follow its own.
    pub(super) fn continues(&self) -> bool {
        self.terms.as_ref().is_some_and(|terms| terms.continues)
    }

    fn has_condition(&self) -> bool {
        self.terms.as_ref().is_some_and(|terms| terms.has_condition())
    }

    fn joins_targets(&self) -> bool {
        self.continues() || matches!(self.target, PrefixTarget::List(_))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum PrefixTarget {
    /// Name of a group or trunk.
    To(Arc<str>),
    List(TargetList),
    /// Refused with 403 (`reject` in the file): blocked destinations.
    Reject,
}

/// An invalid line of a prefix table.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {reason}")]
pub struct PrefixError {
    pub line: usize,
    pub reason: PrefixErrorReason,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PrefixErrorReason {
    #[error("a prefix is 1 to {MAX_PREFIX_LEN} of 0-9 + * # a-f")]
    Prefix,
    #[error("the prefix was given before")]
    Duplicate,
}

/// An immutable table of prefixes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrefixTable {
    /// Leads to an entry, or to the first row of the prefix if there are `rows`.
    trie: Trie,
    entries: Vec<PrefixEntry>,
    /// The entry of each row, and whether the next row has the same prefix. Empty for a plain table.
    rows: Vec<(u32, bool)>,
    names: Vec<Arc<str>>,
    joins_targets: bool,
    len: usize,
}

impl PrefixTable {
    /// Builds a table from pairs of prefix and entry, for inline lists and tests.
    pub fn from_pairs<'a>(
        pairs: impl IntoIterator<Item = (&'a str, PrefixEntry)>,
    ) -> Result<PrefixTable, Vec<PrefixError>> {
        PrefixTable::from_lines(
            (1..).zip(pairs).map(|(line, (prefix, entry))| (line, prefix, entry)),
        )
    }

    /// Builds a table from the lines of a file: line number, prefix and entry. All errors are
    /// reported together, in the order of the lines.
    pub fn from_lines<P: AsRef<str>>(
        lines: impl IntoIterator<Item = (usize, P, PrefixEntry)>,
    ) -> Result<PrefixTable, Vec<PrefixError>> {
        let mut builder = Builder::default();
        let mut errors = Vec::new();
        for (line, prefix, entry) in lines {
            if let Err(reason) = builder.add(prefix.as_ref(), entry, line) {
                errors.push(PrefixError { line, reason });
            }
        }
        builder.finish(errors)
    }

    /// The entry of the longest prefix of `number`, as an index into [`PrefixTable::entries`].
    /// Visual separators (RFC 3966 §5.1.1) are ignored, and `%23` counts as `#`.
    /// Rows with a condition do not count.
    pub fn lookup(&self, number: &str) -> Option<usize> {
        if self.is_plain() {
            return self.trie.lookup(number);
        }
        let is_certain = |at: &usize| self.entries.get(*at).is_some_and(|e| !e.has_condition());
        self.row_entries(number).find(is_certain)
    }

    /// Whether no row has a list or terms.
    pub(super) fn is_plain(&self) -> bool {
        self.rows.is_empty()
    }

    /// Whether a call may get more than one target.
    pub fn joins_targets(&self) -> bool {
        self.joins_targets
    }

    /// The rows for `number` in a table that is not plain: the longest prefix first, and the rows
    /// of one prefix in their order.
    pub(super) fn rows<'t>(
        &'t self,
        number: &str,
    ) -> impl Iterator<Item = &'t PrefixEntry> + use<'t> {
        self.row_entries(number).filter_map(|at| self.entries.get(at))
    }

    fn row_entries<'t>(&'t self, number: &str) -> impl Iterator<Item = usize> + use<'t> {
        let mut firsts = SmallVec::<usize, 8>::new();
        self.trie.walk(number, |first| firsts.push(first));
        let rows = firsts.into_iter().rev().filter_map(|first| self.rows_from(first));
        rows.flatten().map(|row| row.0 as usize)
    }

    /// The rows of one prefix, by the index of its first row; `None` in a plain table.
    fn rows_from(&self, first: usize) -> Option<&[(u32, bool)]> {
        self.rows.get(first..)?.split_inclusive(|row| !row.1).next()
    }

    /// The groups and trunks that its rows name, each once.
    pub fn names(&self) -> &[Arc<str>] {
        &self.names
    }

    /// A prefix that gives `number` its entry. Of nested prefixes with that entry, it is the shortest.
    pub fn prefix_of<'n>(&self, number: &'n str) -> Option<&'n str> {
        let entry = self.lookup(number)?;
        let starts = (0..=number.len()).rev().filter_map(|end| number.get(..end));
        let prefix = starts.take_while(|start| self.lookup(start) == Some(entry)).last()?;
        (!prefix.is_empty()).then_some(prefix)
    }

    /// The prefixes that have a row with `reject`, sorted. [`ANY_PREFIX`] is the empty one.
    pub fn barred_prefixes(&self) -> Vec<String> {
        let rejects =
            |at: usize| self.entries.get(at).is_some_and(|it| it.target == PrefixTarget::Reject);
        let mut barred = Vec::new();
        if !(0..self.entries.len()).any(rejects) {
            return barred;
        }
        self.trie.for_each(|prefix, value| {
            let is_barred = match self.rows_from(value) {
                Some(rows) => rows.iter().any(|row| rejects(row.0 as usize)),
                None => rejects(value),
            };
            if is_barred {
                barred.push(prefix.to_owned());
            }
        });
        barred.sort_unstable();
        barred
    }

    /// Whether any prefix begins with `+`.
    pub fn has_plus(&self) -> bool {
        self.trie.has_plus()
    }

    /// The distinct entries. Many prefixes share one.
    pub fn entries(&self) -> &[PrefixEntry] {
        &self.entries
    }

    /// Number of rows.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Size of the trie without its entries.
    pub fn memory_bytes(&self) -> usize {
        self.trie.memory_bytes()
    }
}

#[derive(Default)]
struct Builder {
    /// Packed key, entry, line.
    keys: Vec<Key>,
    index_of: HashMap<PrefixEntry, u32>,
}

impl Builder {
    fn add(
        &mut self,
        prefix: &str,
        entry: PrefixEntry,
        line: usize,
    ) -> Result<(), PrefixErrorReason> {
        let entry = self.entry(entry);
        self.push(prefix, entry, line)
    }

    fn entry(&mut self, entry: PrefixEntry) -> u32 {
        let next = u32::try_from(self.index_of.len()).unwrap_or(NO_VALUE - 1);
        *self.index_of.entry(entry).or_insert(next)
    }

    fn push(&mut self, prefix: &str, entry: u32, line: usize) -> Result<(), PrefixErrorReason> {
        let key = if prefix.eq_ignore_ascii_case(ANY_PREFIX) { Some(0) } else { pack(prefix) };
        let key = key.ok_or(PrefixErrorReason::Prefix)?;
        self.keys.push((key, entry, u32::try_from(line).unwrap_or(u32::MAX)));
        Ok(())
    }

    fn finish(mut self, mut errors: Vec<PrefixError>) -> Result<PrefixTable, Vec<PrefixError>> {
        self.keys.sort_unstable_by_key(|&(key, _, line)| (key, line));
        let mut entries: Vec<_> = self.index_of.into_iter().collect();
        entries.sort_unstable_by_key(|(_, index)| *index);
        let entries: Vec<PrefixEntry> = entries.into_iter().map(|(entry, _)| entry).collect();
        for pair in self.keys.windows(2) {
            // Only a row with terms lets a call go on to the next row.
            if let [a, b] = pair
                && a.0 == b.0
                && entries.get(a.1 as usize).is_some_and(|entry| entry.terms.is_none())
            {
                let reason = PrefixErrorReason::Duplicate;
                errors.push(PrefixError { line: b.2 as usize, reason });
            }
        }
        if !errors.is_empty() {
            errors.sort_by_key(|e| e.line);
            return Err(errors);
        }
        let len = self.keys.len();
        let joins_targets = entries.iter().any(PrefixEntry::joins_targets);
        let is_plain = !joins_targets && entries.iter().all(|entry| entry.terms.is_none());
        let rows = if is_plain { Vec::new() } else { take_rows(&mut self.keys) };
        let trie = Trie::new(&self.keys);
        Ok(PrefixTable { trie, names: names(&entries), entries, rows, joins_targets, len })
    }
}

/// Returns the rows of sorted keys, and leaves one key for each prefix, with its first row.
fn take_rows(keys: &mut Vec<Key>) -> Vec<(u32, bool)> {
    let mut rows = Vec::with_capacity(keys.len());
    for same in keys.chunk_by(|a, b| a.0 == b.0) {
        rows.extend((1..).zip(same).map(|(count, key)| (key.1, count < same.len())));
    }
    for (row, key) in (0..).zip(keys.iter_mut()) {
        key.1 = row;
    }
    keys.dedup_by_key(|key| key.0);
    rows
}

fn names(entries: &[PrefixEntry]) -> Vec<Arc<str>> {
    let mut names: HashSet<&Arc<str>> = HashSet::new();
    for entry in entries {
        match &entry.target {
            PrefixTarget::To(name) => names.extend([name]),
            PrefixTarget::List(list) => names.extend(list.targets().iter().map(|t| &t.name)),
            PrefixTarget::Reject => {}
        }
    }
    let mut names: Vec<Arc<str>> = names.into_iter().cloned().collect();
    names.sort();
    names
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn to(name: &str) -> PrefixEntry {
        PrefixEntry {
            target: PrefixTarget::To(name.into()),
            strip: 0,
            prefix: "".into(),
            terms: None,
        }
    }

    fn found<'a>(table: &'a PrefixTable, number: &str) -> Option<&'a PrefixEntry> {
        table.lookup(number).map(|i| &table.entries()[i])
    }

    #[test]
    fn the_longest_prefix_wins() {
        let berlin = PrefixEntry { strip: 3, prefix: "0".into(), ..to("berlin") };
        let reject = PrefixEntry { target: PrefixTarget::Reject, ..to("") };
        let table = PrefixTable::from_pairs([
            ("+49", to("de")),
            ("+4930", berlin.clone()),
            ("00", to("intl")),
            ("+49900", reject),
            ("#9", to("hash")),
        ])
        .unwrap();
        assert_eq!(table.len(), 5);
        assert_eq!(found(&table, "+4989123"), Some(&to("de")));
        assert_eq!(found(&table, "+4930123"), Some(&berlin));
        assert_eq!(found(&table, "+49-30.123"), Some(&berlin));
        assert_eq!(found(&table, "+49900123").unwrap().target, PrefixTarget::Reject);
        assert_eq!(["+49900123", "+1"].map(|n| table.prefix_of(n)), [Some("+49900"), None]);
        assert_eq!(found(&table, "0033"), Some(&to("intl")));
        assert_eq!(found(&table, "%2391"), Some(&to("hash")));
        assert_eq!(found(&table, "+4"), None);
        assert_eq!(found(&table, ""), None);
        assert_eq!(found(&table, "alice"), None);
        assert!(table.has_plus());
        assert!(PrefixTable::from_pairs([("+49", to("de"))]).unwrap().has_plus());
        assert!(!PrefixTable::from_pairs([("49", to("de"))]).unwrap().has_plus());
    }

    #[test]
    fn all_wrong_lines_are_reported() {
        let lines = [(7, "+49"), (9, "4x"), (12, ""), (15, "+49")];
        let lines = lines.map(|(line, prefix)| (line, prefix, to("de")));
        let errors = PrefixTable::from_lines(lines).unwrap_err();
        let messages: Vec<String> = errors.iter().map(ToString::to_string).collect();
        assert_eq!(
            messages,
            [
                "line 9: a prefix is 1 to 24 of 0-9 + * # a-f",
                "line 12: a prefix is 1 to 24 of 0-9 + * # a-f",
                "line 15: the prefix was given before",
            ]
        );
    }

    #[test]
    fn the_longest_possible_prefix() {
        let long = "123456789012345678901234";
        let table = PrefixTable::from_pairs([("1", to("short")), (long, to("long"))]).unwrap();
        assert_eq!(found(&table, &format!("{long}5")), Some(&to("long")));
        assert_eq!(found(&table, &long[..23]), Some(&to("short")));
        assert!(PrefixTable::from_pairs([(format!("{long}5").as_str(), to("x"))]).is_err());
    }

    #[test]
    fn an_empty_table_finds_nothing() {
        let table = PrefixTable::from_pairs([]).unwrap();
        assert!(table.is_empty());
        assert_eq!(table.lookup("123"), None);
    }

    proptest! {
        #[test]
        fn agrees_with_a_linear_search(
            prefixes in prop::collection::btree_set("[0-1]{1,2}[0-3+]{0,14}", 0..60),
            tails in prop::collection::vec(("[0-3+]{0,9}", 0usize..60), 1..30),
        ) {
            let table = PrefixTable::from_pairs(
                prefixes.iter().map(|p| (p.as_str(), to(p))),
            ).unwrap();
            let some: Vec<&String> = prefixes.iter().collect();
            for (tail, at) in &tails {
                let head = some.get(*at).map_or("", |p| p.as_str());
                let number = &format!("{head}{tail}");
                let longest = prefixes.iter()
                    .filter(|p| number.starts_with(p.as_str()))
                    .max_by_key(|p| p.len());
                prop_assert_eq!(found(&table, number).cloned(), longest.map(|p| to(p)));
            }
        }
    }
}
