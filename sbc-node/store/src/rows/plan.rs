//! Turns edits and imports of rows into writes of buckets, without I/O.

use std::collections::BTreeMap;

use tonic::Status;

use super::bucket::{self, BUCKETS, Bucket, BucketFull, RowTable, Snapshot};
use crate::journal::Step;

/// The state that a row, a trunk or a group must have for an edit to be made.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Precondition {
    #[default]
    Any,
    Absent,
    Present,
    /// The row has one of these [tags](bucket::tag).
    Tagged(Vec<String>),
}

impl Precondition {
    /// The condition that only this value meets.
    pub fn of_value(value: Option<&str>) -> Precondition {
        value.map_or(Precondition::Absent, |value| Precondition::Tagged(vec![bucket::tag(value)]))
    }

    /// The reason why the condition does not hold for a row with this value.
    pub fn failure(&self, value: Option<&str>) -> Option<&'static str> {
        let is_tagged = matches!(self, Precondition::Tagged(_));
        self.failure_by_tag(value.map(|it| if is_tagged { bucket::tag(it) } else { String::new() }))
    }

    /// The same for a thing with this tag.
    pub fn failure_by_tag(&self, tag: Option<String>) -> Option<&'static str> {
        match (self, tag) {
            (Precondition::Any, _) | (Precondition::Absent, None) => None,
            (Precondition::Absent, Some(_)) => Some("exists already"),
            (Precondition::Present | Precondition::Tagged(_), None) => Some("does not exist"),
            (Precondition::Present, Some(_)) => None,
            (Precondition::Tagged(tags), Some(tag)) => {
                (!tags.contains(&tag)).then_some("has changed meanwhile")
            }
        }
    }
}

/// Sets or removes one row. Key and value are canonical, and have no line end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowEdit {
    pub table: RowTable,
    pub key: String,
    /// `None` removes the row.
    pub value: Option<String>,
    pub precondition: Precondition,
}

impl RowEdit {
    /// The edit that takes a step back, unless its row has changed since. `None` for another subject.
    pub fn undoing(step: &Step) -> Option<RowEdit> {
        Some(RowEdit {
            table: RowTable::of(step.subject)?,
            key: step.key.clone(),
            value: step.old_text().map(str::to_owned),
            precondition: Precondition::of_value(step.new_text()),
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RowError {
    #[error("there is no {} {key}", table.noun())]
    Missing { table: RowTable, key: String },
    #[error("the {} {key} {reason}", table.noun())]
    Precondition { table: RowTable, key: String, reason: &'static str },
    #[error("{0} is listed twice, with different values")]
    Contradiction(String),
    #[error("there is no room for another {}: a table holds about 1,500,000", .0.noun())]
    Full(RowTable),
}

impl From<RowError> for Status {
    fn from(error: RowError) -> Status {
        let message = error.to_string();
        match error {
            RowError::Missing { .. } => Status::not_found(message),
            RowError::Precondition { .. } => Status::aborted(message),
            RowError::Contradiction(_) => Status::invalid_argument(message),
            RowError::Full(_) => Status::failed_precondition(message),
        }
    }
}

/// The effects of a change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub added: u64,
    pub changed: u64,
    pub removed: u64,
    pub unchanged: u64,
}

impl Counts {
    /// Counts one row, trunk or group by its value before and after.
    pub fn note<T: PartialEq>(&mut self, old: Option<T>, new: Option<T>) {
        match (old, new) {
            (None, Some(_)) => self.added += 1,
            (Some(_), None) => self.removed += 1,
            (old, new) if old == new => self.unchanged += 1,
            (_, _) => self.changed += 1,
        }
    }
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Counts) {
        self.added += other.added;
        self.changed += other.changed;
        self.removed += other.removed;
        self.unchanged += other.unchanged;
    }
}

/// Replaces a bucket, if it still is `old`.
#[derive(Clone, Debug)]
pub struct BucketWrite {
    pub table: RowTable,
    pub index: usize,
    pub old: Bucket,
    pub new: Bucket,
}

/// The writes of one command.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    pub writes: Vec<BucketWrite>,
    pub counts: Counts,
}

impl Plan {
    /// The writes for edits, which are made in their order. A bucket that stays as it is gets one too,
    /// so that the log compares it.
    ///
    /// # Errors
    /// The first edit that cannot be made.
    pub fn of(
        edits: &[RowEdit],
        read: impl Fn(RowTable, usize) -> Bucket,
    ) -> Result<Plan, RowError> {
        let mut grouped: BTreeMap<(RowTable, usize), Vec<&RowEdit>> = BTreeMap::new();
        for edit in edits {
            grouped.entry((edit.table, bucket::index_of(&edit.key))).or_default().push(edit);
        }
        let mut plan = Plan::default();
        for ((table, index), edits) in grouped {
            let old = read(table, index);
            let mut rows: BTreeMap<&str, &str> = bucket::rows(&old).collect();
            for edit in edits {
                let before = rows.get(&*edit.key).copied();
                if let Some(reason) = edit.precondition.failure(before) {
                    return Err(RowError::Precondition { table, key: edit.key.clone(), reason });
                }
                match &edit.value {
                    Some(value) => rows.insert(&edit.key, value),
                    None if before.is_some() => rows.remove(&*edit.key),
                    None => return Err(RowError::Missing { table, key: edit.key.clone() }),
                };
                plan.counts.note(before, edit.value.as_deref());
            }
            let new = bucket::encode(&rows).map_err(|BucketFull| RowError::Full(table))?;
            plan.writes.push(BucketWrite { table, index, old, new });
        }
        Ok(plan)
    }

    /// The rows that it changes.
    pub fn steps(&self) -> Vec<Step> {
        let mut steps = Vec::new();
        for write in &self.writes {
            bucket::differences(&write.old, &write.new, |key, old, new| {
                steps.extend(Step::of(write.table.subject(), key, old, new));
            });
        }
        steps
    }

    /// Makes the writes to `table` in its snapshot.
    pub fn apply(&self, table: RowTable, snapshot: &mut Snapshot) {
        for write in self.writes.iter().filter(|write| write.table == table) {
            snapshot.replace(write.index, write.new.clone());
        }
    }
}

/// Many rows of one table, by bucket.
pub struct Import {
    table: RowTable,
    buckets: Vec<BTreeMap<String, String>>,
    /// All other rows are removed.
    replace: bool,
}

impl Import {
    pub fn new(table: RowTable, replace: bool) -> Import {
        Import { table, buckets: vec![BTreeMap::new(); BUCKETS], replace }
    }

    /// # Errors
    /// The import has another value for the key.
    pub fn add(&mut self, key: String, value: String) -> Result<(), RowError> {
        let rows = &mut self.buckets[bucket::index_of(&key)];
        if rows.get(&key).is_some_and(|earlier| *earlier != value) {
            return Err(RowError::Contradiction(key));
        }
        rows.insert(key, value);
        Ok(())
    }

    /// The writes for the buckets from `first` on, until those have about `bytes_max`, and the next
    /// bucket. One that stays as it is counts too, which bounds the work, but is not written.
    ///
    /// # Errors
    /// The table is full.
    pub fn batch(
        &self,
        first: usize,
        bytes_max: usize,
        read: impl Fn(RowTable, usize) -> Bucket,
    ) -> Result<(Plan, usize), RowError> {
        /// The least weight of a bucket. It keeps a batch within the log's limit of rows.
        const OVERHEAD: usize = 160;
        let (table, mut plan, mut bytes) = (self.table, Plan::default(), 0);
        for (index, imported) in self.buckets.iter().enumerate().skip(first) {
            if bytes >= bytes_max {
                return Ok((plan, index));
            }
            if imported.is_empty() && !self.replace {
                continue;
            }
            let old = read(table, index);
            let mut rows: BTreeMap<&str, &str> = bucket::rows(&old).collect();
            if self.replace {
                for (_, value) in rows.extract_if(.., |key, _| !imported.contains_key(*key)) {
                    plan.counts.note(Some(value), None);
                }
            }
            for (key, value) in imported {
                plan.counts.note(rows.insert(key, value), Some(value.as_str()));
            }
            let new = bucket::encode(&rows).map_err(|BucketFull| RowError::Full(table))?;
            bytes += OVERHEAD + new.as_ref().map_or(0, |new| new.len());
            if new != old {
                plan.writes.push(BucketWrite { table, index, old, new });
            }
        }
        Ok((plan, BUCKETS))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;

    const TABLE: RowTable = RowTable::Numbers;
    type Model = BTreeMap<String, String>;

    #[derive(Clone, Debug)]
    enum Step {
        Edits(Vec<(String, Option<String>)>),
        Import(Model, bool),
    }

    /// Few keys that share two buckets, so that steps meet.
    fn keys() -> Vec<String> {
        let keys = (0..).map(|n| format!("+49{n}")).filter(|key| bucket::index_of(key) < 2);
        keys.take(6).collect()
    }

    fn step() -> impl Strategy<Value = Step> {
        let key = prop::sample::select(keys());
        prop_oneof![
            vec((key.clone(), prop::option::weighted(0.8, "[ab]\t")), 1..4).prop_map(Step::Edits),
            (btree_map(key, "[ab]\t", 0..5), any::<bool>()).prop_map(|(a, b)| Step::Import(a, b)),
        ]
    }

    fn edit(key: &str, value: Option<&str>, precondition: Precondition) -> RowEdit {
        RowEdit { table: TABLE, key: key.into(), value: value.map(Into::into), precondition }
    }

    fn make(snapshot: &mut Snapshot, edits: &[RowEdit]) -> Result<Counts, RowError> {
        let plan = Plan::of(edits, |_, index| snapshot.bucket(index).clone())?;
        plan.apply(TABLE, snapshot);
        Ok(plan.counts)
    }

    /// Takes a step in the table and in its model.
    fn take(step: Step, snapshot: &mut Snapshot, model: &mut Model) {
        match step {
            Step::Edits(edits) => {
                let mut after = model.clone();
                let possible = edits.iter().all(|(key, value)| match value {
                    Some(value) => {
                        after.insert(key.clone(), value.clone());
                        true
                    }
                    None => after.remove(key).is_some(),
                });
                let edits = edits.iter().map(|(k, v)| edit(k, v.as_deref(), Precondition::Any));
                assert_eq!(make(snapshot, &edits.collect::<Vec<_>>()).is_ok(), possible);
                if possible {
                    *model = after;
                }
            }
            Step::Import(rows, replace) => {
                let mut import = Import::new(TABLE, replace);
                rows.iter().for_each(|(k, v)| import.add(k.clone(), v.clone()).unwrap());
                let (mut next, mut counts) = (0, Counts::default());
                while next < BUCKETS {
                    let read = |_, index| snapshot.bucket(index).clone();
                    let (plan, following) =
                        import.batch(next, if next < 2 { 1 } else { usize::MAX }, read).unwrap();
                    plan.apply(TABLE, snapshot);
                    counts += plan.counts;
                    next = following;
                }
                let before = model.len() as u64;
                assert_eq!(counts.added + counts.changed + counts.unchanged, rows.len() as u64);
                model.retain(|_, _| !replace);
                model.extend(rows);
                assert_eq!(before + counts.added - counts.removed, model.len() as u64);
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn a_table_and_its_follower_hold_what_was_written(
            steps in vec((step(), any::<bool>()), 1..10),
        ) {
            let (mut snapshot, mut model) = (Snapshot::default(), Model::new());
            let (mut followed, mut follower) = (Snapshot::default(), Model::new());
            for (step, is_followed) in steps {
                take(step, &mut snapshot, &mut model);
                let rows: Model = snapshot.rows().map(|(k, v)| (k.into(), v.into())).collect();
                prop_assert_eq!(&rows, &model);
                if !is_followed {
                    continue;
                }
                snapshot.changes_since(&followed, |key, value| {
                    let before = match value {
                        Some(value) => follower.insert(key.into(), value.into()),
                        None => follower.remove(key),
                    };
                    assert_ne!(before.as_deref(), value, "only changes are reported");
                });
                followed = snapshot.clone();
                prop_assert_eq!(&follower, &model);
            }
        }
    }

    #[test]
    fn an_edit_is_made_only_if_its_precondition_holds() {
        let mut table = Snapshot::default();
        let mut holds = |value, precondition| {
            make(&mut table, &[edit("+4930", Some(value), precondition)]).is_ok()
        };
        let tagged = |value| Precondition::Tagged(vec!["other".into(), bucket::tag(value)]);
        assert!(!holds("a", Precondition::Present) && !holds("a", tagged("a")));
        assert!(holds("a", Precondition::Absent) && !holds("b", Precondition::Absent));
        assert!(holds("b", tagged("a")) && !holds("c", tagged("a")));
        assert!(holds("c", Precondition::Present));
    }

    #[test]
    fn an_import_may_repeat_a_row_but_not_contradict_it() {
        let mut import = Import::new(TABLE, false);
        let mut add = |value: &str| import.add("+4930".into(), value.into());
        assert_eq!((add("a"), add("a")), (Ok(()), Ok(())));
        assert_eq!(add("b"), Err(RowError::Contradiction("+4930".into())));
    }
}
