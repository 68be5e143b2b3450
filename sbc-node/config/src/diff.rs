//! Describes the differences between two configurations, and which of them need a restart.
//!
//! It compares the documents as written, so that no key can be forgotten, and quotes values only
//! from the documents without secrets.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::Arc;

use toml::de::{DeTable, DeValue};
use toml::{Table, Value};

use super::{Config, machine};
use sbc_policy::users::lookup::LookupConfig;

/// A document with its secrets. Nothing outside this file can read it.
#[derive(Clone)]
pub(super) struct Written(Table);

impl Written {
    pub(super) fn new(table: &DeTable<'_>) -> Written {
        Written(document(table))
    }
}

impl fmt::Debug for Written {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(sbc_core::redact::SECRET)
    }
}

/// One difference.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key: `trunk "carrier" max-calls`.
    pub place: String,
    /// The change: `30 → 50`, `added`, `removed`, `changed`.
    pub what: String,
    /// The change takes effect only after a restart.
    pub restart: bool,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let restart = if self.restart { " (needs a restart)" } else { "" };
        write!(f, "{}: {}{restart}", self.place, self.what)
    }
}

/// Every difference from `old` to `new`, in the order of the keys.
pub fn diff(old: &Config, new: &Config) -> Vec<Change> {
    let mut changes = Vec::new();
    tables(&old.written.0, &new.written.0, "", "", &mut changes);
    let mut shown = Vec::new();
    tables(&old.document, &new.document, "", "", &mut shown);
    let shown: HashMap<_, _> =
        shown.into_iter().map(|change| (change.place, change.what)).collect();
    for change in &mut changes {
        // The documents without secrets are equal where only a secret has changed.
        change.what = shown.get(&change.place).map_or("changed", String::as_str).to_owned();
    }
    changes.extend(files(old, new));
    changes
}

/// The keys in which two documents differ.
pub(super) fn places(old: &Table, new: &Table) -> Vec<String> {
    let mut changes = Vec::new();
    tables(old, new, "", "", &mut changes);
    changes.into_iter().map(|change| change.place).collect()
}

/// Differences that the documents do not show: the contents of files, and the users of other systems.
fn files(old: &Config, new: &Config) -> Vec<Change> {
    use sbc_core::routing::RouteTarget;
    let mut changes = Vec::new();
    let change =
        |place: String| Change { place, what: "content changed".to_owned(), restart: false };
    let routes = by_name(&old.routing.routes, |route| &route.name);
    // Many routes may share one large table.
    let mut differs = HashMap::new();
    for route in &new.routing.routes {
        let before = routes.get(&*route.name);
        if let (Some(RouteTarget::Table(a)), RouteTarget::Table(b)) =
            (before.map(|r| &r.target), &route.target)
            && *differs.entry((Arc::as_ptr(a), Arc::as_ptr(b))).or_insert_with(|| a != b)
        {
            changes.push(change(format!("prefixes of route \"{}\"", route.name)));
        }
    }
    for (name, sound) in &new.media.sounds {
        if old.media.sounds.get(name).is_some_and(|before| before != sound) {
            changes.push(change(format!("sound \"{name}\"")));
        }
    }
    for list in &new.ban_set.lists {
        let before = old.ban_set.lists.iter().find(|l| l.name == list.name);
        if before.is_some_and(|before| before.bans != list.bans) {
            changes.push(change(format!("ban list \"{}\"", list.name)));
        }
    }
    let of = |c: &Config| c.registrar.as_ref().map(|r| r.users.clone());
    if let (Some(before), Some(after)) = (of(old), of(new))
        && old.users.as_ref().map(|u| &u.file) == new.users.as_ref().map(|u| &u.file)
        && before != after
        && (new.users.as_ref().is_some_and(|u| u.file.is_some())
            || old.written.0.get("user") == new.written.0.get("user"))
    {
        changes.push(change("users".to_owned()));
    }
    if old.lookup != new.lookup {
        let radius = matches!(&new.lookup, Some(LookupConfig::Radius(_)));
        let (place, what) = match radius {
            true => ("registrar radius".to_owned(), "other servers or secrets".to_owned()),
            false => ("registrar sql".to_owned(), "another database or query".to_owned()),
        };
        changes.push(Change { place, what, restart: true });
    }
    let trunks = by_name(&old.routing.trunks, |trunk| &trunk.name);
    for trunk in &new.routing.trunks {
        let before = trunks.get(&*trunk.name);
        if before.is_some_and(|t| t.credentials != trunk.credentials) {
            changes.push(change(format!("credentials of trunk \"{}\"", trunk.name)));
        }
    }
    changes
}

/// The first item of each name.
pub(super) fn by_name<T>(items: &[T], name: impl Fn(&T) -> &str) -> HashMap<&str, &T> {
    items.iter().rev().map(|item| (name(item), item)).collect()
}

/// The document as plain values.
pub(super) fn document(table: &DeTable<'_>) -> Table {
    table.iter().map(|(key, value)| (key.get_ref().to_string(), plain(value.get_ref()))).collect()
}

pub(super) fn plain(value: &DeValue<'_>) -> Value {
    match value {
        DeValue::String(s) => Value::String(s.to_string()),
        DeValue::Integer(i) => i64::from_str_radix(i.as_str(), i.radix())
            .map_or_else(|_| Value::String(i.to_string()), Value::Integer),
        DeValue::Float(x) => {
            x.as_str().parse().map_or_else(|_| Value::String(x.to_string()), Value::Float)
        }
        DeValue::Boolean(b) => Value::Boolean(*b),
        DeValue::Datetime(d) => Value::Datetime(*d),
        DeValue::Array(items) => Value::Array(items.iter().map(|i| plain(i.get_ref())).collect()),
        DeValue::Table(table) => Value::Table(document(table)),
    }
}

/// Compares two tables. `path` is the dotted key path for `machine.rs`, `place` the same path in
/// words.
fn tables(old: &Table, new: &Table, path: &str, place: &str, changes: &mut Vec<Change>) {
    let keys: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    for key in keys {
        let path = machine::below(path, key);
        let place = if place.is_empty() { key.clone() } else { format!("{place} {key}") };
        values(old.get(key), new.get(key), &path, &place, changes);
    }
}

fn values(
    old: Option<&Value>,
    new: Option<&Value>,
    path: &str,
    place: &str,
    changes: &mut Vec<Change>,
) {
    let what = match (old, new) {
        (a, b) if a == b || is_list_of(a, b) || is_list_of(b, a) => return,
        (Some(Value::Table(a)), Some(Value::Table(b))) => {
            return tables(a, b, path, place, changes);
        }
        (a, b) if is_items(a) && is_items(b) => return items(a, b, path, place, changes),
        (None, Some(Value::Table(_))) => "added".to_owned(),
        (Some(Value::Table(_)), None) => "removed".to_owned(),
        (None, Some(b)) => format!("set to {b}"),
        (Some(a), None) => format!("no longer set (was {a})"),
        (Some(a), Some(b)) => format!("{a} → {b}"),
        (None, None) => return,
    };
    // A section that comes or goes may hold a key that needs a restart.
    let mut inner = old.or(new).and_then(Value::as_table).into_iter().flat_map(Table::keys);
    let restart = machine::needs_restart(path)
        || inner.any(|key| machine::needs_restart(&machine::below(path, key)));
    changes.push(Change { place: place.to_owned(), what, restart });
}

/// Whether `list` holds just the value `one`: the file may have either form.
fn is_list_of(list: Option<&Value>, one: Option<&Value>) -> bool {
    matches!(list, Some(Value::Array(items)) if items.len() == 1 && items.first() == one)
}

/// An array of tables, or nothing at all.
fn is_items(value: Option<&Value>) -> bool {
    match value {
        None => true,
        Some(Value::Array(items)) => items.iter().all(Value::is_table),
        Some(_) => false,
    }
}

/// Named items are compared by name, others by place in the list.
fn items(
    old: Option<&Value>,
    new: Option<&Value>,
    path: &str,
    place: &str,
    changes: &mut Vec<Change>,
) {
    let (old, new) = (named(old), named(new));
    let olds = by_name(&old, |item| &item.0);
    let news = by_name(&new, |item| &item.0);
    for (name, table) in old.iter().filter(|(name, _)| !news.contains_key(name.as_str())) {
        values(Some(*table), None, path, &format!("{place} {name}"), changes);
    }
    for (name, table) in &new {
        let before = olds.get(name.as_str()).map(|item| item.1);
        values(before, Some(*table), path, &format!("{place} {name}"), changes);
    }
    let old_order = old.iter().map(|item| item.0.as_str()).filter(|n| news.contains_key(*n));
    let new_order = new.iter().map(|item| item.0.as_str()).filter(|n| olds.contains_key(*n));
    if path == "route" && !old_order.eq(new_order) {
        let what = "order changed".to_owned();
        changes.push(Change { place: place.to_owned(), what, restart: false });
    }
}

/// The tables of a list, each with its name or its place.
fn named(list: Option<&Value>) -> Vec<(String, &Value)> {
    let tables = list.and_then(Value::as_array).into_iter().flatten().enumerate();
    let with_names = tables.map(|(index, table)| match table.get("name").and_then(Value::as_str) {
        Some(name) => (format!("\"{name}\""), table),
        None => (format!("#{}", index + 1), table),
    });
    with_names.collect()
}
