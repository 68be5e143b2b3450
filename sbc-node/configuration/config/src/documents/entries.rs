//! Reads and changes single queues, ring groups and sounds of a shared document. All else in it stays as it
//! is written, with its comments.

use serde_json::{Map, Value as Json};
use toml_edit::{ArrayOfTables, DocumentMut, InlineTable, Item, Table, TableLike, Value};

use crate::parse::{self, Lines};
use crate::place::has_reference;
use crate::provisioned::from_json;
use crate::schema::form::items;
use crate::{Document, diff};

/// The keys of an entry, without `name` and `domain`.
pub type Keys = Map<String, Json>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    Queue,
    RingGroup,
    Sound,
}

impl Section {
    pub const ALL: [Section; 3] = [Section::Queue, Section::RingGroup, Section::Sound];

    pub fn as_str(self) -> &'static str {
        match self {
            Section::Queue => "queue",
            Section::RingGroup => "ring-group",
            Section::Sound => "sound",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    #[error("the document cannot be read")]
    Unreadable,
    #[error("{0}")]
    Value(String),
}

/// The entries of a section in their order. The name of one with the key `domain` is `NAME@DOMAIN`.
pub fn read(document: &str, section: Section) -> Result<Vec<(String, Keys)>, EntryError> {
    let lines = Lines::new(Document::Shared, document);
    let parsed = parse::document(document, &lines).map_err(|_| EntryError::Unreadable)?;
    let mut all = Vec::new();
    for entry in parsed.get(section.as_str()).map(items).unwrap_or_default() {
        let table = entry.get_ref().as_table().ok_or(EntryError::Unreadable)?;
        let Ok(Json::Object(mut keys)) = serde_json::to_value(diff::document(table)) else {
            return Err(EntryError::Unreadable);
        };
        let parts = ["name", "domain"].map(|key| keys.remove(key));
        let parts: Vec<&str> = parts.iter().flatten().filter_map(Json::as_str).collect();
        all.push((parts.join("@"), keys));
    }
    Ok(all)
}

/// The document with these keys for an entry, or without the entry. Loading it finds the wrong keys.
pub fn write(
    document: &str,
    section: Section,
    name: &str,
    keys: Option<&Keys>,
) -> Result<String, EntryError> {
    let entries = read(document, section)?;
    let known = entries.iter().enumerate().find(|(_, (own, _))| own == name);
    let mut text: DocumentMut = document.parse().map_err(|_| EntryError::Unreadable)?;
    let list = text.entry(section.as_str()).or_insert(Item::ArrayOfTables(ArrayOfTables::new()));
    // A single table stands for a list of one.
    if list.is_table_like() {
        let table = std::mem::take(list).into_table().map_err(|_| EntryError::Unreadable)?;
        *list = Item::ArrayOfTables(ArrayOfTables::from_iter([table]));
    }
    match (known, keys) {
        (Some((index, (_, former))), Some(keys)) => {
            let entry = list.get_mut(index).and_then(Item::as_table_like_mut);
            change(entry.ok_or(EntryError::Unreadable)?, former, keys)?;
        }
        (None, Some(keys)) => add(list, name, keys)?,
        (Some((index, _)), None) => match list {
            Item::ArrayOfTables(tables) => _ = tables.remove(index),
            Item::Value(Value::Array(values)) => _ = values.remove(index),
            Item::None | Item::Value(_) | Item::Table(_) => return Err(EntryError::Unreadable),
        },
        (None, None) => {}
    }
    Ok(text.to_string())
}

fn add(list: &mut Item, name: &str, keys: &Keys) -> Result<(), EntryError> {
    let mut table = Table::new();
    for (key, part) in ["name", "domain"].into_iter().zip(name.splitn(2, '@')) {
        table.insert(key, Item::Value(value_of(key, &part.into())?));
    }
    change(&mut table, &Keys::new(), keys)?;
    match list {
        Item::ArrayOfTables(tables) => tables.push(table),
        Item::Value(Value::Array(values)) => values.push::<InlineTable>(table.into_inline_table()),
        Item::None | Item::Value(_) | Item::Table(_) => return Err(EntryError::Unreadable),
    }
    Ok(())
}

fn change(entry: &mut dyn TableLike, former: &Keys, keys: &Keys) -> Result<(), EntryError> {
    if let Some(key) = ["name", "domain"].into_iter().find(|key| keys.contains_key(*key)) {
        return Err(EntryError::Value(format!("{key}: it is a part of the entry's name")));
    }
    for key in former.keys().filter(|key| !keys.contains_key(*key)) {
        entry.remove(key);
    }
    for (key, json) in keys.iter().filter(|(key, json)| former.get(*key) != Some(json)) {
        let mut value = value_of(key, json)?;
        if let Some(old) = entry.get_mut(key).and_then(Item::as_value_mut) {
            *value.decor_mut() = old.decor().clone();
            *old = value;
        } else {
            // The key of a former table has the blanks of its heading.
            entry.remove(key);
            entry.insert(key, Item::Value(value));
        }
    }
    Ok(())
}

/// A value is data. With a reference, a form could make the node show its secrets.
fn value_of(key: &str, json: &Json) -> Result<Value, EntryError> {
    let text = from_json(key, json).map_err(EntryError::Value)?.to_string();
    if refers(json) {
        return Err(EntryError::Value(format!("{key}: a new value cannot have ${{…}}")));
    }
    text.parse().map_err(|_| EntryError::Value(format!("{key}: this is no value of TOML")))
}

fn refers(json: &Json) -> bool {
    match json {
        Json::String(text) => has_reference(text),
        Json::Array(all) => all.iter().any(refers),
        Json::Object(keys) => keys.values().any(refers),
        Json::Null | Json::Bool(_) | Json::Number(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn keys(json: &Json) -> Keys {
        json.as_object().cloned().unwrap()
    }

    #[test]
    fn a_change_keeps_the_comments_and_references_of_all_that_stays() {
        let document = "# Sales\n[[queue]]\nname = '6'\nsize = 5 # lines\nfallback = '${MOBILE}'\n\
                        wrap-up = '1s'\n\n[[route]]\ntarget = 'x'\n";
        let new = keys(&json!({ "size": 7, "fallback": "${MOBILE}" }));
        let written = write(document, Section::Queue, "6", Some(&new)).unwrap();
        assert_eq!(written, document.replace("5 #", "7 #").replace("wrap-up = '1s'\n", ""));
        for bad in [json!({ "label": "${HOME}" }), json!({ "name": "7" }), json!({ "size": null })]
        {
            assert!(write(document, Section::Queue, "6", Some(&keys(&bad))).is_err(), "{bad}");
        }
    }

    #[test]
    fn entries_are_added_changed_and_removed_in_each_form_of_a_list() {
        for document in [
            "[[queue]]\nname = '6'\nleave.key = '0'\n[[queue.open]]\ndays = 'mon'\n[sip]\n",
            "[queue]\nname = '6'\n[queue.leave]\nkey = '0'\n",
            "queue = [{ name = '6', leave = { key = '0' } }]\n",
            "queue = { name = '6' }\n[sip]\n",
        ] {
            let new = keys(&json!({ "leave": { "key": "#" }, "open": [{ "hours": "a\"\n]" }] }));
            let put = |text: &str, name, keys| write(text, Section::Queue, name, keys).unwrap();
            let text = put(&put(document, "6", Some(&new)), "6@b.example", Some(&new));
            let both = ["6", "6@b.example"].map(|name| (name.to_owned(), new.clone()));
            assert_eq!(read(&text, Section::Queue).unwrap(), both, "{text}");
            assert_eq!(read(&put(&text, "6", None), Section::Queue).unwrap(), both[1..], "{text}");
        }
    }
}
