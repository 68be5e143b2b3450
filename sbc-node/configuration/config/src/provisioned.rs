//! The trunks and groups that programs add by the API: JSON outside, TOML in a version.
//!
//! Their values are data. They cannot name a file or a variable of the node, because a portal could
//! otherwise send the node's secrets to any peer.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};

use sbc_base::redact::SECRET;
use serde_json::Value as Json;
use toml::de::{DeTable, DeValue};
use toml::{Spanned, Table, Value};

use crate::conceal::conceal;
use crate::convert::name_fault;
use crate::documents::{with_secrets, without_secrets};
use crate::parse::{self, Lines, Unfit};
use crate::schema::form::{Form, items};
use crate::variables::has_reference;
use crate::{Document, Problem, diff, raw};

/// The longest text of one trunk or group.
const ENTRY_BYTES_MAX: usize = 256 << 10;

/// The sections that can be provisioned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    Trunk,
    Group,
}

impl Kind {
    pub const ALL: [Kind; 2] = [Kind::Trunk, Kind::Group];

    /// The name of the section.
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Trunk => "trunk",
            Kind::Group => "group",
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The texts of the provisioned trunks and groups, with their secrets. `Display` joins them for a
/// version: equal contents give equal texts.
#[derive(Clone, Default, PartialEq)]
pub struct Provisioned(BTreeMap<(Kind, String), String>);

impl Provisioned {
    /// Reads the text of a version.
    pub fn parse(text: &str) -> Result<Provisioned, Vec<Problem>> {
        let lines = Lines::new(Document::Provisioned, text);
        let document = parse::document(text, &lines)?;
        let mut all = BTreeMap::new();
        for kind in Kind::ALL {
            for entry in document.get(kind.as_str()).map(items).unwrap_or_default() {
                let mut keys = entry.get_ref().as_table().map(diff::document).unwrap_or_default();
                let Some(Value::String(name)) = keys.remove("name") else {
                    let message = format!("a {kind} has no name");
                    return Err(vec![lines.problem(entry.span().start, message)]);
                };
                let written = text_of(kind, &name, &keys);
                all.insert((kind, name), written);
            }
        }
        Ok(Provisioned(all))
    }

    /// The names of one kind, sorted.
    pub fn names(&self, kind: Kind) -> impl Iterator<Item = &str> {
        self.0.keys().filter(move |(own, _)| *own == kind).map(|(_, name)| name.as_str())
    }

    pub fn contains(&self, kind: Kind, name: &str) -> bool {
        self.0.contains_key(&(kind, name.to_owned()))
    }

    /// The text of one entry, with its secrets.
    pub fn text(&self, kind: Kind, name: &str) -> Option<String> {
        self.0.get(&(kind, name.to_owned())).cloned()
    }

    /// One entry with its name, and with placeholders for its secrets.
    pub fn get(&self, kind: Kind, name: &str) -> Option<Json> {
        let shown = without_secrets(&self.text(kind, name)?);
        let lines = Lines::new(Document::Provisioned, &shown);
        let document = parse::document(&shown, &lines).ok()?;
        let entry = items(document.get(kind.as_str())?).first()?;
        serde_json::to_value(diff::document(entry.get_ref().as_table()?)).ok()
    }

    /// Adds or replaces an entry; returns whether it is new. Credentials without a password, and
    /// placeholders, keep the stored secrets.
    ///
    /// # Errors
    /// The faults that the entry has by itself. Loading the version finds the others.
    pub fn put(&mut self, kind: Kind, name: &str, json: &Json) -> Result<bool, Vec<String>> {
        if let Some(fault) = name_fault(name) {
            return Err(vec![fault]);
        }
        let Value::Table(mut keys) = from_json(kind.as_str(), json).map_err(|e| vec![e])? else {
            return Err(vec![format!("a {kind} is an object")]);
        };
        if keys.remove("name").is_some_and(|given| given.as_str() != Some(name)) {
            return Err(vec![format!("name is not \"{name}\": a {kind} cannot be renamed")]);
        }
        let text = text_of(kind, name, &keys);
        if text.len() > ENTRY_BYTES_MAX {
            return Err(vec![format!("the {kind} is larger than {ENTRY_BYTES_MAX} bytes")]);
        }
        let messages = |problems: Vec<Problem>| -> Vec<String> {
            problems.into_iter().map(|problem| problem.message).collect()
        };
        check(&text).map_err(messages)?;
        mark_missing_passwords(&mut keys);
        let stored = self.text(kind, name);
        let text = with_secrets(&text_of(kind, name, &keys), &stored.unwrap_or_default());
        let text = text.map_err(|_| {
            vec!["a password or another secret is missing, and none is stored for it".to_owned()]
        })?;
        let is_new = !self.contains(kind, name);
        self.0.extend(Provisioned::parse(&text).map_err(messages)?.0);
        Ok(is_new)
    }

    /// Puts a former [text](Provisioned::text) of an entry back.
    pub fn restore(&mut self, kind: Kind, name: &str, text: String) {
        self.0.insert((kind, name.to_owned()), text);
    }

    /// The entries that only one of two has, or that differ.
    pub fn differing<'a>(&'a self, other: &'a Provisioned) -> Vec<(Kind, &'a str)> {
        let changed = self.0.iter().filter(|(key, text)| other.0.get(key) != Some(text));
        let added = other.0.iter().filter(|(key, _)| !self.0.contains_key(key));
        changed.chain(added).map(|((kind, name), _)| (*kind, name.as_str())).collect()
    }

    /// Removes an entry; returns whether it existed.
    pub fn remove(&mut self, kind: Kind, name: &str) -> bool {
        self.0.remove(&(kind, name.to_owned())).is_some()
    }
}

impl fmt::Display for Provisioned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.values().try_for_each(|text| f.write_str(text))
    }
}

impl fmt::Debug for Provisioned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}

/// The JSON Schema of one entry. It has no references, and `name` is optional in it.
pub fn schema(kind: Kind) -> Json {
    crate::schema::of_data(kind.as_str())
}

fn text_of(kind: Kind, name: &str, keys: &Table) -> String {
    let mut text = format!("[[{kind}]]\nname = {}\n", Value::from(name));
    for (key, value) in keys {
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, "{} = {value}", toml_edit::Key::new(key.as_str()));
    }
    text + "\n"
}

pub(crate) fn from_json(key: &str, json: &Json) -> Result<Value, String> {
    Ok(match json {
        Json::Null => return Err(format!("{key} is null: leave the setting out")),
        Json::Bool(switch) => Value::Boolean(*switch),
        Json::String(text) => Value::String(text.clone()),
        // JSON does not tell 10.0 from 10.
        Json::Number(number) => match number.to_string().trim_end_matches(".0").parse() {
            Ok(whole) => Value::Integer(whole),
            Err(_) => Value::Float(number.as_f64().ok_or_else(|| format!("{key} is too large"))?),
        },
        Json::Array(items) => {
            Value::Array(items.iter().map(|item| from_json(key, item)).collect::<Result<_, _>>()?)
        }
        Json::Object(keys) => {
            let keys = keys.iter().map(|(key, value)| Ok((key.clone(), from_json(key, value)?)));
            Value::Table(keys.collect::<Result<_, String>>()?)
        }
    })
}

fn mark_missing_passwords(keys: &mut Table) {
    let credentials = match keys.get_mut("credentials") {
        Some(Value::Array(items)) => items.as_mut_slice(),
        Some(single) => std::slice::from_mut(single),
        None => return,
    };
    for credential in credentials.iter_mut().filter_map(Value::as_table_mut) {
        if !credential.contains_key("ha1-md5") {
            credential.entry("password").or_insert_with(|| SECRET.into());
        }
    }
}

/// Checks the keys and types of a provisioned text, and that it is data.
fn check(text: &str) -> Result<(), Vec<Problem>> {
    let lines = Lines::new(Document::Provisioned, text);
    let mut document = parse::document(text, &lines)?;
    let mut shown = document.clone();
    conceal(&mut shown, Vec::new());
    let unfit = refusals(&document);
    let mut problems = parse::remove_unfit(&mut document, unfit, &lines);
    Form::file().make_lists(&mut document);
    parse::typed::<raw::File>(document, &shown, &lines, &mut problems);
    if problems.is_empty() { Ok(()) } else { Err(problems) }
}

/// Whether a key is closed to the API. Besides paths these are the rates, whose database would be
/// reached with the rights of the node, and the bounds of a class.
pub(crate) fn is_refused(key: &str, form: &Form) -> bool {
    form.is_path() || (matches!(key, "rates" | "portal") && matches!(form, Form::Table(_)))
}

/// The entries of a provisioned text that are not data.
pub(crate) fn refusals(document: &DeTable<'_>) -> Vec<Unfit> {
    let mut found = Vec::new();
    for (section, value) in document {
        let name: &str = section.get_ref();
        match Kind::ALL.iter().any(|kind| kind.as_str() == name) {
            true => refuse(name, value, Form::file().key(name), &mut found),
            false => found.push((section.span(), format!("{name} cannot be provisioned"))),
        }
    }
    found
}

fn refuse(key: &str, value: &Spanned<DeValue<'_>>, form: Option<&Form>, found: &mut Vec<Unfit>) {
    match value.get_ref() {
        _ if form.is_some_and(|form| is_refused(key, form)) => {
            let why = if key == "portal" {
                "is a setting of a class"
            } else {
                "names a file or a database"
            };
            let message = format!("{key} cannot be provisioned: it {why}");
            found.push((value.span(), message));
        }
        DeValue::String(text) if has_reference(text) => {
            found.push((value.span(), format!("{key}: a provisioned value cannot have ${{…}}")));
        }
        DeValue::Array(items) => items.iter().for_each(|item| refuse(key, item, form, found)),
        DeValue::Table(table) => {
            for (key, value) in table {
                let key: &str = key.get_ref();
                refuse(key, value, form.and_then(|form| form.key(key)), found);
            }
        }
        _ => {}
    }
}
