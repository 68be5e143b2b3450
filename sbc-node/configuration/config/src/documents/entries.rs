//! Reads and changes single entries of a shared document, such as one trunk or one route. All else in it
//! stays as it is written, with its comments.

use hashbrown::HashMap;
use serde_json::{Map, Value as Json};
use toml_edit::{ArrayOfTables, DocumentMut, Item, Table, TableLike, Value};

use super::{with_secrets, without_secrets};
use crate::parse::{self, Lines};
use crate::provisioned::from_json;
use crate::schema::form::items;
use crate::variables::has_reference;
use crate::{Document, diff};

/// The keys of an entry, without those that make up its name.
pub type Keys = Map<String, Json>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    Queue,
    RingGroup,
    Sound,
    Class,
    Trunk,
    Group,
    Route,
}

impl Section {
    pub const ALL: [Section; 7] = [
        Section::Queue,
        Section::RingGroup,
        Section::Sound,
        Section::Class,
        Section::Trunk,
        Section::Group,
        Section::Route,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Section::Queue => "queue",
            Section::RingGroup => "ring-group",
            Section::Sound => "sound",
            Section::Class => "class",
            Section::Trunk => "trunk",
            Section::Group => "group",
            Section::Route => "route",
        }
    }

    /// The keys that make up the name of an entry, joined by `@`.
    fn name_keys(self) -> &'static [&'static str] {
        match self {
            Section::Queue | Section::RingGroup | Section::Sound => &["name", "domain"],
            Section::Class | Section::Trunk | Section::Group | Section::Route => &["name"],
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

/// The entries of a section in their order, with placeholders for their secrets.
///
/// A queue or ring group with the key `domain` is named `NAME@DOMAIN`. Routes need no unique names, so
/// one without a name is `route-N`, as in CDRs, and the second one with the same name is `NAME#2`.
pub fn read(document: &str, section: Section) -> Result<Vec<(String, Keys)>, EntryError> {
    let shown = without_secrets(document);
    let lines = Lines::new(Document::Shared, &shown);
    let parsed = parse::document(&shown, &lines).map_err(|_| EntryError::Unreadable)?;
    let mut all = Vec::new();
    let mut uses: HashMap<String, usize> = HashMap::new();
    for entry in parsed.get(section.as_str()).map(items).unwrap_or_default() {
        let table = entry.get_ref().as_table().ok_or(EntryError::Unreadable)?;
        let Ok(Json::Object(mut keys)) = serde_json::to_value(diff::document(table)) else {
            return Err(EntryError::Unreadable);
        };
        let parts: Vec<Json> =
            section.name_keys().iter().filter_map(|key| keys.remove(*key)).collect();
        let mut name = parts.iter().filter_map(Json::as_str).collect::<Vec<_>>().join("@");
        if name.is_empty() {
            name = default_name(section, all.len());
        }
        let count = uses.entry(name.clone()).or_default();
        *count += 1;
        if *count > 1 {
            name = format!("{name}#{count}");
        }
        all.push((name, keys));
    }
    Ok(all)
}

fn default_name(section: Section, index: usize) -> String {
    format!("{}-{}", section.as_str(), index + 1)
}

/// The document with these keys for an entry, or without the entry. A new entry comes last, and
/// placeholders keep the stored secrets. Loading the document finds the wrong keys.
pub fn write(
    document: &str,
    section: Section,
    name: &str,
    keys: Option<&Keys>,
) -> Result<String, EntryError> {
    if let Some(key) =
        section.name_keys().iter().find(|key| keys.is_some_and(|all| all.contains_key(**key)))
    {
        return Err(EntryError::Value(format!("{key}: it is a part of the entry's name")));
    }
    let entries = read(document, section)?;
    let known = entries.iter().enumerate().find(|(_, (own, _))| own == name);
    let mut text: DocumentMut = document.parse().map_err(|_| EntryError::Unreadable)?;
    let list = list_of(&mut text, section)?;
    match (known, keys) {
        (Some((index, (_, former))), Some(keys)) => {
            let entry = list.get_mut(index).and_then(Item::as_table_like_mut);
            change(entry.ok_or(EntryError::Unreadable)?, former, keys)?;
        }
        (None, Some(keys)) => insert(list, entries.len(), new_entry(section, name, keys)?)?,
        (Some((index, _)), None) => {
            keep_names(list, section, index + 1..entries.len());
            take(list, index)?;
        }
        (None, None) => {}
    }
    with_secrets(&text.to_string(), document).map_err(|problems| {
        EntryError::Value(problems.into_iter().next().map(|it| it.message).unwrap_or_default())
    })
}

/// The document with an entry moved in front of the entry `before`, or to the end.
pub fn reorder(
    document: &str,
    section: Section,
    name: &str,
    before: Option<&str>,
) -> Result<String, EntryError> {
    let entries = read(document, section)?;
    let index_of = |name: &str| {
        let index = entries.iter().position(|(own, _)| own == name);
        index.ok_or_else(|| EntryError::Value(format!("no {} {name:?}", section.as_str())))
    };
    let from = index_of(name)?;
    let next = before.map_or(Ok(entries.len()), index_of)?;
    let to = if next > from { next - 1 } else { next };
    if to == from {
        return Ok(document.to_owned());
    }
    let mut text: DocumentMut = document.parse().map_err(|_| EntryError::Unreadable)?;
    let list = list_of(&mut text, section)?;
    keep_names(list, section, from.min(to)..from.max(to) + 1);
    let entry = take(list, from)?;
    insert(list, to, entry)?;
    Ok(text.to_string())
}

fn list_of(text: &mut DocumentMut, section: Section) -> Result<&mut Item, EntryError> {
    let list = text.entry(section.as_str()).or_insert(Item::ArrayOfTables(ArrayOfTables::new()));
    // A single table stands for a list of one.
    if list.is_table_like() {
        let table = std::mem::take(list).into_table().map_err(|_| EntryError::Unreadable)?;
        *list = Item::ArrayOfTables(ArrayOfTables::from_iter([table]));
    }
    Ok(list)
}

/// Writes the default names of entries that are about to shift. CDRs would otherwise give the name
/// `route-3` to another route.
fn keep_names(list: &mut Item, section: Section, shifting: std::ops::Range<usize>) {
    for index in shifting {
        let entry = list.get_mut(index).and_then(Item::as_table_like_mut);
        if let Some(entry) = entry.filter(|entry| !entry.contains_key("name")) {
            entry.insert("name", toml_edit::value(default_name(section, index)));
        }
    }
}

fn new_entry(section: Section, name: &str, keys: &Keys) -> Result<Table, EntryError> {
    let mut table = Table::new();
    let name_keys = section.name_keys();
    for (key, part) in name_keys.iter().zip(name.splitn(name_keys.len(), '@')) {
        table.insert(key, Item::Value(value_of(key, &part.into())?));
    }
    change(&mut table, &Keys::new(), keys)?;
    Ok(table)
}

fn take(list: &mut Item, index: usize) -> Result<Table, EntryError> {
    match list {
        Item::ArrayOfTables(tables) => Ok(tables.remove(index)),
        Item::Value(Value::Array(values)) => {
            Item::Value(values.remove(index)).into_table().map_err(|_| EntryError::Unreadable)
        }
        Item::None | Item::Value(_) | Item::Table(_) => Err(EntryError::Unreadable),
    }
}

fn insert(list: &mut Item, index: usize, mut entry: Table) -> Result<(), EntryError> {
    match list {
        Item::ArrayOfTables(tables) => {
            // Tables are printed in the order of their positions in the old text. Those with equal
            // positions are printed in the order of their list.
            let mut last = None;
            for table in tables.iter_mut() {
                visit_tables(table, &mut |own| last = last.max(own.position()));
            }
            let position = tables.get(index).map_or(last, Table::position);
            visit_tables(&mut entry, &mut |own| own.set_position(position));
            tables.insert(index, entry);
        }
        Item::Value(Value::Array(values)) => values.insert(index, entry.into_inline_table()),
        Item::None | Item::Value(_) | Item::Table(_) => return Err(EntryError::Unreadable),
    }
    Ok(())
}

/// Calls `visit` for a table and for all tables below it.
fn visit_tables(table: &mut Table, visit: &mut dyn FnMut(&mut Table)) {
    visit(table);
    for (_, item) in table.iter_mut() {
        match item {
            Item::Table(inner) => visit_tables(inner, visit),
            Item::ArrayOfTables(all) => all.iter_mut().for_each(|inner| visit_tables(inner, visit)),
            Item::None | Item::Value(_) => {}
        }
    }
}

/// Writes only the values that differ, also inside of tables. So a new realm keeps the password beside
/// it, whether that is a literal secret or a `${…}`.
fn change(entry: &mut dyn TableLike, former: &Keys, keys: &Keys) -> Result<(), EntryError> {
    for key in former.keys().filter(|key| !keys.contains_key(*key)) {
        entry.remove(key);
    }
    for (key, json) in keys {
        let old = former.get(key).map(only_item);
        if old == Some(only_item(json)) {
            continue;
        }
        if let (Some(Json::Object(old)), Json::Object(new)) = (old, only_item(json))
            && let Some(table) = entry.get_mut(key).and_then(only_table)
        {
            change(table, old, new)?;
            continue;
        }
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

/// In a document, a list of one item and that item mean the same.
fn only_item(json: &Json) -> &Json {
    match json.as_array().map(Vec::as_slice) {
        Some([only]) => only,
        Some(_) | None => json,
    }
}

fn only_table(item: &mut Item) -> Option<&mut dyn TableLike> {
    if item.is_table_like() {
        item.as_table_like_mut()
    } else {
        item.get_mut(0)?.as_table_like_mut()
    }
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

    #[test]
    fn a_trunk_keeps_its_secrets_when_the_keys_beside_them_change() {
        for password in ["'hunter2'", "'${file:password}'"] {
            let document = format!(
                "[[trunk]]\nname = 'a'\ndomain = 'd'\npeers = '192.0.2.1'\n\
                 [[trunk.credentials]]\nrealm = \"old\" # why\nusername = 'u'\npassword = {password}\n"
            );
            let (name, mut keys) = read(&document, Section::Trunk).unwrap().remove(0);
            assert!(name == "a" && !Json::from(keys.clone()).to_string().contains("hunter2"));
            keys["credentials"][0]["realm"] = "new".into();
            keys["peers"] = json!(["192.0.2.1"]);
            let written = write(&document, Section::Trunk, "a", Some(&keys)).unwrap();
            assert_eq!(written, document.replace("old", "new"));
        }
        let copied = keys(&json!({ "credentials": { "password": "<secret>" } }));
        assert!(write("", Section::Trunk, "b", Some(&copied)).is_err());
    }

    #[test]
    fn a_route_moves_to_each_position_with_its_tables_and_all_routes_keep_their_names() {
        for document in [
            "[[route]]\nname = 'a'\n[route.announce]\nbusy = 'x'\n[sip]\n[[route]]\nstrip = 2\n\
             [[route]]\nname = 'c'\n[cdr]\n[route.proxy]\npath = true\n",
            "route = [{ name = 'a', announce = { busy = 'x' } }, { strip = 2 }, { name = 'c' }]\n",
        ] {
            let all = read(document, Section::Route).unwrap();
            for (from, to) in (0..3).flat_map(|from| (0..3).map(move |to| (from, to))) {
                let mut expected = all.clone();
                let moved = expected.remove(from);
                let before = expected.get(to).map(|(name, _)| name.as_str());
                let text = reorder(document, Section::Route, &moved.0, before).unwrap();
                expected.insert(to, moved);
                assert_eq!(read(&text, Section::Route).unwrap(), expected, "{text}");
            }
            let text = write(document, Section::Route, "a", None).unwrap();
            assert_eq!(read(&text, Section::Route).unwrap(), all[1..], "{text}");
        }
    }

    #[test]
    fn routes_with_one_name_are_told_apart() {
        let document = "[[route]]\nname = 'a'\nstrip = 1\n[[route]]\nname = 'a'\nstrip = 2\n";
        let text = write(document, Section::Route, "a#2", Some(&keys(&json!({ "strip": 3 }))));
        assert_eq!(text.unwrap(), document.replace('2', "3"));
    }
}
