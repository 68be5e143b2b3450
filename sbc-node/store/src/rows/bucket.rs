//! The rows of numbers and blocked callers as items of the cluster.
//!
//! A table is hashed into [`BUCKETS`] items, so that a million rows burden neither the table of items
//! nor those who follow it. A bucket is text: one line for each row, in the order of the keys, with a
//! tab after the key. An empty bucket has no item. Logs and backups hold this form, so it must stay.

use std::collections::BTreeMap;
use std::sync::Arc;

use sbc_cluster::Tables;
use sha2::{Digest as _, Sha256};

use crate::journal::Subject;

pub const BUCKETS: usize = 4_096;
/// With this limit, a table cannot outgrow the 2,000,000 rows that the core takes.
const BUCKET_ROWS_MAX: usize = 488;
/// The largest value of an item.
const BUCKET_BYTES_MAX: usize = 64 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RowTable {
    /// The value is that of [`assignment`].
    Numbers,
    /// The value is a note.
    BlockedCallers,
}

impl RowTable {
    pub fn prefix(self) -> &'static [u8] {
        match self {
            RowTable::Numbers => sbc_table::item_kinds::NUMBERS.prefix.as_bytes(),
            RowTable::BlockedCallers => sbc_table::item_kinds::BLOCKED_CALLERS.prefix.as_bytes(),
        }
    }

    /// The name of a bucket's item.
    pub fn item(self, index: usize) -> Vec<u8> {
        [self.prefix(), format!("{index:03x}").as_bytes()].concat()
    }

    pub fn subject(self) -> Subject {
        match self {
            RowTable::Numbers => Subject::Number,
            RowTable::BlockedCallers => Subject::BlockedCaller,
        }
    }

    /// The table that has the rows of a subject, if any.
    pub fn of(subject: Subject) -> Option<RowTable> {
        [RowTable::Numbers, RowTable::BlockedCallers].into_iter().find(|it| it.subject() == subject)
    }

    /// The word for one row, in messages.
    pub fn noun(self) -> &'static str {
        self.subject().as_str()
    }
}

/// The value of a number.
pub fn assignment(to: &str, fallback: &str) -> String {
    format!("{to}\t{fallback}")
}

/// The first two fields of a value. A later release may add more.
pub fn fields(value: &str) -> (&str, &str) {
    let mut fields = value.split('\t');
    (fields.next().unwrap_or_default(), fields.next().unwrap_or_default())
}

/// A text that changes with the value of a row. It is never a decimal number, as a version is.
pub fn tag(value: &str) -> String {
    let digest = Sha256::digest(value);
    let hex: String = digest.iter().take(8).map(|byte| format!("{byte:02x}")).collect();
    format!("r{hex}")
}

/// The bucket of a key.
pub fn index_of(key: &str) -> usize {
    let digest = Sha256::digest(key);
    usize::from(u16::from_be_bytes([digest[0], digest[1]])) % BUCKETS
}

/// The content of one item; `None` if there is no item.
pub type Bucket = Option<Arc<[u8]>>;

/// The keys and values of a bucket.
pub fn rows(bucket: &Bucket) -> impl Iterator<Item = (&str, &str)> {
    let text = bucket.as_deref().and_then(|bytes| str::from_utf8(bytes).ok());
    text.unwrap_or_default().split_terminator('\n').filter_map(|line| line.split_once('\t'))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BucketFull;

/// The bucket with these rows.
///
/// # Errors
/// They do not fit.
pub fn encode(rows: &BTreeMap<&str, &str>) -> Result<Bucket, BucketFull> {
    let text: String = rows.iter().flat_map(|(key, value)| [*key, "\t", *value, "\n"]).collect();
    if rows.len() > BUCKET_ROWS_MAX || text.len() > BUCKET_BYTES_MAX {
        return Err(BucketFull);
    }
    Ok((!rows.is_empty()).then(|| text.as_bytes().into()))
}

/// One table at one moment. It shares its bytes with the cluster's tables.
#[derive(Clone, Debug)]
pub struct Snapshot(Vec<Bucket>);

impl Default for Snapshot {
    fn default() -> Snapshot {
        Snapshot(vec![None; BUCKETS])
    }
}

impl Snapshot {
    pub fn of(tables: &Tables, table: RowTable) -> Snapshot {
        let mut snapshot = Snapshot::default();
        for (name, item) in tables.items(table.prefix()) {
            let hex = name.strip_prefix(table.prefix()).and_then(|hex| str::from_utf8(hex).ok());
            if let Some(index) = hex.and_then(|hex| usize::from_str_radix(hex, 16).ok()) {
                snapshot.replace(index, Some(Arc::clone(&item.value)));
            }
        }
        snapshot
    }

    pub fn bucket(&self, index: usize) -> &Bucket {
        self.0.get(index).unwrap_or(&None)
    }

    pub fn replace(&mut self, index: usize, bucket: Bucket) {
        if let Some(slot) = self.0.get_mut(index) {
            *slot = bucket;
        }
    }

    /// All keys and values, in no useful order.
    pub fn rows(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().flat_map(rows)
    }

    /// The row with this key.
    pub fn get(&self, key: &str) -> Option<(&str, &str)> {
        rows(self.bucket(index_of(key))).find(|row| row.0 == key)
    }

    /// Calls `change` for each row that differs from `earlier`, with `None` for one that is gone.
    pub fn changes_since(&self, earlier: &Snapshot, mut change: impl FnMut(&str, Option<&str>)) {
        for (old, new) in earlier.0.iter().zip(&self.0) {
            differences(old, new, |key, _, value| change(key, value));
        }
    }
}

/// Calls `change` with the key, the old and the new value of each row in which two buckets differ.
pub fn differences(
    old: &Bucket,
    new: &Bucket,
    mut change: impl FnMut(&str, Option<&str>, Option<&str>),
) {
    if old.as_ref().map(Arc::as_ptr) == new.as_ref().map(Arc::as_ptr) {
        return;
    }
    let mut gone: BTreeMap<&str, &str> = rows(old).collect();
    let all = rows(new).map(|(key, value)| (key, gone.remove(key), value));
    let written: Vec<_> = all.filter(|(_, before, value)| *before != Some(*value)).collect();
    // Removals come first, so that they make room.
    gone.into_iter().for_each(|(key, before)| change(key, Some(before), None));
    written.into_iter().for_each(|(key, before, value)| change(key, before, Some(value)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_of_a_row_stays() {
        let value = assignment("acme", "+49170");
        let bucket = encode(&BTreeMap::from([("+4930555*", &*value), ("+4930", "x\t")])).unwrap();
        assert_eq!(bucket.as_deref(), Some(&b"+4930\tx\t\n+4930555*\tacme\t+49170\n"[..]));
        assert_eq!(RowTable::Numbers.item(index_of("+4930555*")), b"numbers/b/c3f");
        assert_eq!(fields("acme\t+49170\tof a later release"), ("acme", "+49170"));
    }

    #[test]
    fn a_bucket_has_limits_that_keep_a_table_within_those_of_the_core() {
        const { assert!(BUCKET_ROWS_MAX * BUCKETS <= sbc_contract::routing::ROWS_MAX) };
        let keys: Vec<String> = (0..=BUCKET_ROWS_MAX).map(|key| key.to_string()).collect();
        let mut rows: BTreeMap<&str, &str> = keys.iter().map(|key| (&**key, "")).collect();
        assert_eq!(encode(&rows), Err(BucketFull));
        rows.pop_last();
        assert!(encode(&rows).is_ok());
        let long = "x".repeat(BUCKET_BYTES_MAX);
        assert_eq!(encode(&BTreeMap::from([("1", &*long)])), Err(BucketFull));
        assert_eq!(encode(&BTreeMap::new()), Ok(None));
    }
}
