//! Converts between the keys of an entry of the configuration and the fields of its form.
//!
//! A key that no field can show exactly appears as JSON in the field "Other settings", so a form never drops
//! a key.

use serde_json::{Map, Value};

use super::Refusal;
use super::field::{Field, Kind, NAME, Values};

pub(crate) type Keys = Map<String, Value>;

pub(super) const MORE: &str = "more";

/// The keys whose value is a list of tables. Fields can show such a list if it has one table.
const LISTS_OF_TABLES: [&str; 2] = ["credentials", "register"];

/// Moves each key that its field can show into that field. Passwords are not shown at all.
pub(super) fn values_of(fields: &[Field], name: &str, keys: &Keys) -> Values {
    let mut rest = flattened(fields, keys.clone());
    let mut values = Values::default();
    values.set(NAME, name);
    for (field, key) in with_keys(fields) {
        if field.kind == Kind::Password {
            rest.remove(key);
        } else if let Some(text) = rest.get(key).and_then(|value| field.notation.show(value)) {
            rest.remove(key);
            values.set(field.name, text);
        }
    }
    if !rest.is_empty() {
        values.set(MORE, format!("{:#}", Value::Object(nested(rest))));
    }
    values
}

/// The keys that a form stands for, without its passwords. `stored` is empty for a new entry.
pub(super) fn keys_of(fields: &[Field], typed: &Values, stored: &Keys) -> Result<Keys, Refusal> {
    let mut flat = Keys::new();
    if !typed.get(MORE).is_empty() {
        let wrong = |error| Refusal::Field(MORE, format!("this is not a JSON object: {error}"));
        flat = flattened(fields, serde_json::from_str(typed.get(MORE)).map_err(wrong)?);
    }
    for (field, key) in with_keys(fields) {
        let text = typed.get(field.name);
        if text.is_empty() || field.kind == Kind::Password {
            continue;
        }
        let value = field.notation.read(text).map_err(|why| Refusal::Field(field.name, why))?;
        if let Some(twice) = [key, table_of(key)].into_iter().find(|key| flat.contains_key(*key)) {
            return Err(Refusal::Field(MORE, format!("`{twice}` is also given by a field above")));
        }
        flat.insert(key.to_owned(), value);
    }
    let stored = flattened(fields, stored.clone());
    for (_, key) in with_keys(fields).filter(|(field, _)| field.enables_table) {
        if stored.contains_key(key) && !flat.contains_key(key) {
            flat.retain(|other, _| other == table_of(key) || table_of(other) != table_of(key));
        }
    }
    Ok(nested(flat))
}

fn with_keys(fields: &[Field]) -> impl Iterator<Item = (&Field, &'static str)> {
    let fields = fields.iter().filter(|field| ![NAME, MORE].contains(&field.name));
    fields.filter_map(|field| Some((field, field.key?)))
}

/// `codecs` for `codecs.allow`. A key outside of tables is returned as it is.
fn table_of(key: &str) -> &str {
    key.split_once('.').map_or(key, |(table, _)| table)
}

/// The table in a value, also if it is the only item of a list.
pub(super) fn only_table(value: &Value) -> Option<&Keys> {
    match value.as_array().map(Vec::as_slice) {
        Some([only]) => only.as_object(),
        Some(_) | None => value.as_object(),
    }
}

/// The keys, with those of each table that has fields as `table.key`.
fn flattened(fields: &[Field], keys: Keys) -> Keys {
    let mut flat = Keys::new();
    for (key, value) in keys {
        let has_fields = with_keys(fields).any(|(_, own)| own != key && table_of(own) == key);
        match only_table(&value) {
            Some(table) if has_fields && !table.is_empty() => {
                flat.extend(table.iter().map(|(own, it)| (format!("{key}.{own}"), it.clone())));
            }
            Some(_) | None => _ = flat.insert(key, value),
        }
    }
    flat
}

fn nested(flat: Keys) -> Keys {
    let mut keys = Keys::new();
    for (key, value) in flat {
        let Some((table, own)) = key.split_once('.') else {
            keys.insert(key, value);
            continue;
        };
        if let Value::Object(inner) = keys.entry(table).or_insert_with(|| Keys::new().into()) {
            inner.insert(own.to_owned(), value);
        }
    }
    for key in LISTS_OF_TABLES {
        if let Some(table) = keys.get_mut(key).filter(|value| value.is_object()) {
            *table = Value::Array(vec![table.take()]);
        }
    }
    keys
}
