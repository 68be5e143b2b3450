//! A snapshot in the order of its OIDs, so that a request costs one binary search.

use std::time::{Duration, Instant};

use crate::objects::{
    self, ALARMS, CALLS, CLUSTER, ENTRY_ARC, Group, LOCAL, NODES, REGISTRAR, TRUNKS,
};
use crate::pdu::{Oid, SearchRange, Value};
use crate::snapshot::{LocalNode, Snapshot};

/// A view serves this many times as long as it took to make, so that no poller can keep a core busy.
const AGE_FACTOR: u32 = 20;
const AGE_MIN: Duration = Duration::from_millis(100);
const AGE_MAX: Duration = Duration::from_secs(5);

/// The values of all objects at one moment.
#[derive(Debug, Default)]
pub struct View {
    /// In the order of their OIDs.
    tables: Vec<Table>,
}

/// A scalar is a table of one column, and one row whose index is 0.
#[derive(Debug)]
struct Table {
    /// The OIDs of the columns, in order.
    columns: Vec<Oid>,
    /// In the order of their indexes.
    rows: Vec<Row>,
}

/// An index, and a value for each column.
type Row = (Oid, Vec<Value>);

impl View {
    /// The time that this takes grows with the number of trunks.
    pub fn new(root: &[u32], snapshot: &Snapshot) -> View {
        let mut tables = Vec::new();
        for group in [&LOCAL, &CALLS, &REGISTRAR, &CLUSTER] {
            tables.extend(scalars(root, group, &snapshot.local));
        }
        tables.extend([
            table(root, &TRUNKS, &snapshot.trunks, |trunk| (&trunk.name, &trunk.figures)),
            table(root, &NODES, &snapshot.nodes, |node| (&node.name, &[])),
            table(root, &ALARMS, &snapshot.alarms, |alarm| (&alarm.id, &[])),
        ]);
        View { tables }
    }

    /// Each column's OID, its position in a row, and the rows.
    fn columns(&self) -> impl Iterator<Item = (&[u32], usize, &[Row])> {
        self.tables.iter().flat_map(|table| {
            let columns = table.columns.iter().enumerate();
            columns.map(|(position, oid)| (oid.as_slice(), position, table.rows.as_slice()))
        })
    }

    /// RFC 2741 §7.2.3.1.
    pub(crate) fn get(&self, oid: &[u32]) -> &Value {
        for (column, position, rows) in self.columns() {
            let Some(wanted) = oid.strip_prefix(column) else { continue };
            return match rows.binary_search_by(|(index, _)| index.as_slice().cmp(wanted)) {
                Ok(row) => &rows[row].1[position],
                Err(_) => &Value::NoSuchInstance,
            };
        }
        &Value::NoSuchObject
    }

    /// The first instance within `range` (RFC 2741 §7.2.3.2).
    pub(crate) fn next(&self, range: &SearchRange) -> Option<(Oid, &Value)> {
        let start = range.start.as_slice();
        let (oid, value) = self.columns().find_map(|(column, position, rows)| {
            let skipped = match start.strip_prefix(column) {
                Some(from) if range.includes_start => rows.partition_point(|row| *row.0 < *from),
                Some(from) => rows.partition_point(|row| *row.0 <= *from),
                None if start < column => 0,
                None => return None,
            };
            let (index, values) = rows.get(skipped)?;
            Some(([column, index].concat(), &values[position]))
        })?;
        (range.end.is_empty() || oid < range.end).then_some((oid, value))
    }
}

fn scalars(root: &[u32], group: &Group<LocalNode>, node: &LocalNode) -> Vec<Table> {
    let mut tables = Vec::new();
    for (arc, object) in group.objects {
        let is_measured = |metric| node.figures.iter().any(|(name, _)| *name == metric);
        let mut rows = Vec::new();
        if object.metric().is_none_or(is_measured) {
            rows.push((vec![0], vec![object.value(node, &node.figures)]));
        }
        tables.push(Table { columns: vec![[root, &[group.arc, *arc]].concat()], rows });
    }
    tables
}

/// The name of a row, and its metrics.
type NameAndFigures<'a> = (&'a str, &'a [(&'static str, f64)]);

fn table<R>(
    root: &[u32],
    group: &Group<R>,
    items: &[R],
    describe: fn(&R) -> NameAndFigures<'_>,
) -> Table {
    let mut rows = Vec::with_capacity(items.len());
    for item in items {
        let (name, figures) = describe(item);
        let values = group.objects.iter().map(|(_, object)| object.value(item, figures));
        rows.push((objects::index(name), values.collect()));
    }
    rows.sort_by(|(a, _), (b, _)| a.cmp(b));
    // A manager ends its walk at an OID that does not increase.
    rows.dedup_by(|(a, _), (b, _)| a == b);
    let column = |(arc, _): &(u32, _)| [root, &[group.arc, ENTRY_ARC, *arc]].concat();
    Table { columns: group.objects.iter().map(column).collect(), rows }
}

/// The latest view. A walk is one request for each value, and must not make a view for each.
#[derive(Debug)]
pub(crate) struct ViewCache {
    view: View,
    until: Instant,
}

impl ViewCache {
    pub(crate) fn new(now: Instant) -> ViewCache {
        ViewCache { view: View::default(), until: now }
    }

    pub(crate) fn is_outdated(&self, now: Instant) -> bool {
        now >= self.until
    }

    /// `began` is the time at which the making of `view` began.
    pub(crate) fn replace(&mut self, view: View, began: Instant, now: Instant) {
        self.view = view;
        self.until = now + ((now - began) * AGE_FACTOR).clamp(AGE_MIN, AGE_MAX);
    }

    pub(crate) fn view(&self) -> &View {
        &self.view
    }
}
