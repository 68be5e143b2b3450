//! Describes the differences between two configurations, and which of them need a restart.
//!
//! It compares the documents as written, so that no key can be forgotten, and quotes values only
//! from the documents without secrets.

mod contents;
mod origins;
mod users;

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::Arc;

use sbc_contract::routing::{RouteConfig, RouteTarget};
use toml::de::{DeTable, DeValue};
use toml::{Table, Value};

use self::origins::Item;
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
        f.write_str(sbc_base::redact::SECRET)
    }
}

/// One difference.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key: `trunk "carrier" max-calls`.
    pub location: String,
    /// The change: `30 → 50`, `added`, `removed`, `changed`.
    pub what: String,
    /// The change takes effect only after a restart.
    pub restart: bool,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let restart = if self.restart { " (needs a restart)" } else { "" };
        write!(f, "{}: {}{restart}", self.location, self.what)
    }
}

/// Every difference from `old` to `new`, in the order of the keys.
pub fn diff(old: &Config, new: &Config) -> Vec<Change> {
    let mut changes = Vec::new();
    tables(&old.written.0, &new.written.0, "", "", &mut changes);
    let mut shown = Vec::new();
    tables(&old.document, &new.document, "", "", &mut shown);
    let shown: HashMap<_, _> =
        shown.into_iter().map(|change| (change.location, change.what)).collect();
    // Items without names that come and go may have one place.
    for change in changes.iter_mut().filter(|it| !matches!(&*it.what, "added" | "removed")) {
        // The documents without secrets are equal where only a secret has changed.
        change.what = shown.get(&change.location).map_or("changed", String::as_str).to_owned();
    }
    changes.extend(files(old, new));
    changes.extend(contents::changes(old, new));
    changes.extend(new.decks.changes_since(&old.decks));
    changes.extend(users::changes(old, new));
    changes
}

/// The names of the trunks and groups that `new` changes or removes.
pub fn changed_entries(old: &Config, new: &Config) -> BTreeSet<String> {
    fn entries<'c>(config: &'c Config, section: &str) -> HashMap<&'c str, &'c Value> {
        let all = config.written.0.get(section).map(as_list).unwrap_or_default().iter();
        all.filter_map(|entry| Some((entry.get("name")?.as_str()?, entry))).collect()
    }
    let mut names = BTreeSet::new();
    for section in ["trunk", "group"] {
        let (mut before, after) = (entries(old, section), entries(new, section));
        before.retain(|name, entry| after.get(name) != Some(&*entry));
        names.extend(before.into_keys().map(str::to_owned));
    }
    names
}

/// The items of a list, or the single value that stands for it.
fn as_list(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// The keys in which two documents differ.
pub(super) fn locations(old: &Table, new: &Table) -> Vec<String> {
    let mut changes = Vec::new();
    tables(old, new, "", "", &mut changes);
    changes.into_iter().map(|change| change.location).collect()
}

/// Differences that the documents do not show: prefix tables, sounds, credentials, and the users of
/// other systems.
fn files(old: &Config, new: &Config) -> Vec<Change> {
    let mut changes = Vec::new();
    let change =
        |location: String| Change { location, what: "content changed".to_owned(), restart: false };
    // Many routes may share one large table.
    let mut differs = HashMap::new();
    for (before, route) in continued_routes(old, new) {
        if let (RouteTarget::Table(a), RouteTarget::Table(b)) = (&before.target, &route.target)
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
    let mut lists: Vec<_> = old.ban_set.lists.iter().collect();
    for list in &new.ban_set.lists {
        // Lists in different folders may have one name.
        let Some(at) = lists.iter().position(|before| before.name == list.name) else { continue };
        if lists.remove(at).bans != list.bans {
            changes.push(change(format!("ban list \"{}\"", list.name)));
        }
    }
    if old.lookup != new.lookup {
        let radius = matches!(&new.lookup, Some(LookupConfig::Radius(_)));
        let (location, what) = match radius {
            true => ("registrar radius".to_owned(), "other servers or secrets".to_owned()),
            false => ("registrar sql".to_owned(), "another database or query".to_owned()),
        };
        changes.push(Change { location, what, restart: true });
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

/// Each route of `new` that continues one of `old`, after that one.
pub(super) fn continued_routes<'c>(
    old: &'c Config,
    new: &'c Config,
) -> impl Iterator<Item = (&'c RouteConfig, &'c RouteConfig)> {
    let [before, after] = [old, new].map(|config| named(config.written.0.get("route"), "route"));
    let routes = origins::of(&before, &after).into_iter().zip(&new.routing.routes);
    routes.filter_map(|(origin, route)| Some((old.routing.routes.get(origin?)?, route)))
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

/// Compares two tables. `path` is the dotted key path for `machine.rs`, `location` the same path in
/// words.
fn tables(old: &Table, new: &Table, path: &str, location: &str, changes: &mut Vec<Change>) {
    let keys: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    for key in keys {
        let path = machine::below(path, key);
        let location = if location.is_empty() { key.clone() } else { format!("{location} {key}") };
        values(old.get(key), new.get(key), &path, &location, changes);
    }
}

fn values(
    old: Option<&Value>,
    new: Option<&Value>,
    path: &str,
    location: &str,
    changes: &mut Vec<Change>,
) {
    let what = match (old, new) {
        (a, b) if a == b || is_list_of(a, b) || is_list_of(b, a) => return,
        (Some(Value::Table(a)), Some(Value::Table(b))) => {
            return tables(a, b, path, location, changes);
        }
        (a, b) if is_items(a) && is_items(b) => return items(a, b, path, location, changes),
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
    changes.push(Change { location: location.to_owned(), what, restart });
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

/// Compares each item with the one that it continues.
fn items(
    old: Option<&Value>,
    new: Option<&Value>,
    path: &str,
    location: &str,
    changes: &mut Vec<Change>,
) {
    let (old, new) = (named(old, path), named(new, path));
    let origins = origins::of(&old, &new);
    let kept: BTreeSet<usize> = origins.iter().flatten().copied().collect();
    for (_, item) in old.iter().enumerate().filter(|(index, _)| !kept.contains(index)) {
        values(Some(item.table), None, path, &format!("{location} {}", item.label), changes);
    }
    for (item, origin) in new.iter().zip(&origins) {
        let before = origin.and_then(|index| old.get(index)).map(|before| before.table);
        values(before, Some(item.table), path, &format!("{location} {}", item.label), changes);
    }
    // The first route, rule, limit or account that fits decides. Interfaces are sorted by name.
    if path != "interface" && !origins.iter().flatten().is_sorted() {
        let what = "order changed".to_owned();
        changes.push(Change { location: location.to_owned(), what, restart: false });
    }
}

/// The tables of a list, each with its name or its place. No two have the same.
fn named<'v>(list: Option<&'v Value>, path: &str) -> Vec<Item<'v>> {
    let mut seen: HashMap<String, usize> = HashMap::new();
    let mut named = Vec::new();
    for (index, table) in list.map(as_list).unwrap_or_default().iter().enumerate() {
        let text = |key| table.get(key).and_then(Value::as_str);
        let name = match (text("name"), text("domain")) {
            // Each tenant may have an entry of this name.
            (Some(name), Some(domain)) if matches!(path, "user" | "ring-group" | "queue") => {
                format!("\"{name}@{domain}\"")
            }
            (Some(name), _) => format!("\"{name}\""),
            (None, _) => format!("#{}", index + 1),
        };
        let count = seen.entry(name.clone()).or_default();
        *count += 1;
        let label = if *count == 1 { name } else { format!("{name} #{count}") };
        named.push(Item { label, has_name: text("name").is_some(), table });
    }
    named
}
