//! The fields of a form, their values, and the field that a node's refusal is about.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::choices::{Choice, Choices};
use super::notation::{Notation, words};
use crate::show::inline::{Inline, code, prose, text};

/// The field that names the thing.
pub(super) const NAME: &str = "name";
pub(super) const PASSWORD: &str = "password";
/// With more choices than this, a field takes a list of names as text.
const CHECKBOXES_MAX: usize = 40;
const SPARE_ITEMS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Text,
    /// It is never sent back to the browser in clear text.
    Password,
    Json,
    Checkbox,
    Lines,
    /// One of the choices.
    Select(Choices),
    /// Any number of the choices.
    Several(Choices),
    /// Any number of the choices, in an order that matters.
    Sequence(Choices),
}

pub(crate) struct Field {
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    /// Backticks enclose examples.
    pub(super) hint: &'static str,
    pub(super) kind: Kind,
    /// The heading of the section that begins with this field; empty for all other fields.
    pub(super) section: &'static str,
    /// The key that it edits in an entry of the configuration, such as `codecs.allow`.
    pub(super) key: Option<&'static str>,
    pub(super) notation: Notation,
    /// Emptying the field removes the whole table that contains its key.
    pub(super) enables_table: bool,
}

impl Field {
    pub(super) const fn text(name: &'static str, label: &'static str, hint: &'static str) -> Field {
        Field {
            name,
            label,
            hint,
            kind: Kind::Text,
            section: "",
            key: Some(name),
            notation: Notation::Text,
            enables_table: false,
        }
    }

    pub(super) const fn of(self, kind: Kind) -> Field {
        Field { kind, ..self }
    }

    pub(super) const fn checkbox(self) -> Field {
        self.of(Kind::Checkbox).written_as(Notation::Switch)
    }

    pub(super) const fn select(self, choices: Choices) -> Field {
        self.of(Kind::Select(choices))
    }

    pub(super) const fn several(self, choices: Choices) -> Field {
        self.of(Kind::Several(choices)).written_as(Notation::Words)
    }

    pub(super) const fn begins(self, section: &'static str) -> Field {
        Field { section, ..self }
    }

    pub(super) const fn at(self, key: &'static str) -> Field {
        Field { key: Some(key), ..self }
    }

    pub(super) const fn without_key(self) -> Field {
        Field { key: None, ..self }
    }

    pub(super) const fn written_as(self, notation: Notation) -> Field {
        Field { notation, ..self }
    }

    pub(super) const fn enabling_table(self) -> Field {
        Field { enables_table: true, ..self }
    }
}

/// The texts of a form, by the names of their fields.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(from = "Vec<(String, String)>")]
pub(crate) struct Values(BTreeMap<String, String>);

/// The checkboxes or lists of one field share its name. Their values become one text.
impl From<Vec<(String, String)>> for Values {
    fn from(pairs: Vec<(String, String)>) -> Values {
        let mut values = BTreeMap::<String, String>::new();
        for (name, value) in pairs.into_iter().filter(|(_, value)| !value.is_empty()) {
            let text = values.entry(name).or_default();
            if !text.is_empty() {
                text.push_str(", ");
            }
            text.push_str(&value);
        }
        Values(values)
    }
}

impl Values {
    /// Without the spaces around it; empty if the field is missing.
    pub(super) fn get(&self, name: &str) -> &str {
        self.exact(name).trim()
    }

    pub(super) fn exact(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub(super) fn list(&self, name: &str) -> Vec<String> {
        words(self.get(name)).map(str::to_owned).collect()
    }

    /// The names and trimmed texts of the fields that are not empty.
    pub(super) fn filled(&self) -> impl Iterator<Item = (&str, &str)> {
        let all = self.0.iter().map(|(name, value)| (name.as_str(), value.trim()));
        all.filter(|(_, value)| !value.is_empty())
    }

    pub(super) fn set(&mut self, name: &str, value: impl Into<String>) {
        self.0.insert(name.to_owned(), value.into());
    }
}

/// The HTML element that shows a field.
pub(super) enum Control {
    Input,
    TextArea,
    Select,
    /// One `select` for each item.
    Selects,
    Checkboxes,
}

/// A field as a page shows it.
pub(super) struct Input {
    pub(super) field: &'static Field,
    pub(super) value: String,
    pub(super) hint: Inline,
    pub(super) error: Inline,
    pub(super) choices: Vec<Choice>,
    /// A password was typed, and the form has come back without it. An empty field would now keep the old one.
    pub(super) must_retype: bool,
}

impl Input {
    pub(super) fn new(field: &'static Field, values: &Values) -> Input {
        let mut input = Input {
            field,
            value: values.get(field.name).to_owned(),
            hint: prose(field.hint),
            error: Inline::default(),
            choices: Vec::new(),
            must_retype: false,
        };
        if field.kind == Kind::Password && !std::mem::take(&mut input.value).is_empty() {
            input.error = text("Type the password again: no page shows it.");
            input.must_retype = true;
        }
        input
    }

    /// Tells the person that the page carries the new password, so that this field may stay empty.
    pub(super) fn keep_password(&mut self) {
        self.hint = text("Leave empty to apply the password that you have typed.");
        self.error = Inline::default();
        self.must_retype = false;
    }

    /// Sets the choices. The present values are always among them, so that saving cannot lose one.
    pub(super) fn offer(&mut self, mut choices: Vec<Choice>) {
        let is_several = matches!(self.field.kind, Kind::Several(_));
        if choices.is_empty() || (is_several && choices.len() > CHECKBOXES_MAX) {
            return;
        }
        let present: Vec<&str> = match self.field.kind {
            Kind::Select(_) => vec![self.value.as_str()],
            _ => words(&self.value).collect(),
        };
        if !is_several && !choices.iter().any(|choice| choice.value.is_empty()) {
            choices.insert(0, Choice::new("", "(not set)"));
        }
        for value in &present {
            if !choices.iter().any(|choice| choice.value == *value) {
                choices.push(Choice::plain(value));
            }
        }
        if is_several {
            // A browser sends checkboxes in their order, which must not reorder the stored list.
            let rank = |choice: &Choice| present.iter().position(|value| *value == choice.value);
            if !choices.iter().filter_map(rank).is_sorted() {
                choices.sort_by_key(|choice| rank(choice).unwrap_or(usize::MAX));
            }
        }
        self.choices = choices;
    }

    pub(super) fn control(&self) -> Control {
        match self.field.kind {
            Kind::Json | Kind::Lines => Control::TextArea,
            _ if self.choices.is_empty() => Control::Input,
            Kind::Select(_) => Control::Select,
            Kind::Several(_) => Control::Checkboxes,
            Kind::Sequence(_) => Control::Selects,
            Kind::Text | Kind::Password | Kind::Checkbox => Control::Input,
        }
    }

    pub(super) fn is_ticked(&self, value: &str) -> bool {
        words(&self.value).any(|own| own == value)
    }

    /// The present items, and empty ones to add more.
    pub(super) fn sequence(&self) -> Vec<String> {
        words(&self.value).chain([""; SPARE_ITEMS]).map(str::to_owned).collect()
    }

    pub(super) fn rows(&self) -> usize {
        self.value.lines().count().clamp(3, 16)
    }

    /// Shows the stored value beside the typed one, if they differ.
    pub(super) fn compare(&mut self, stored: &Values) {
        let stored = stored.get(self.field.name);
        // Browsers send the lines of a text area with CRLF.
        if stored != self.value.replace("\r\n", "\n") {
            self.error = match stored {
                "" => text("Stored now: nothing."),
                value => text("Stored now: ") + code(value),
            };
        }
    }
}

/// The way in which a message names a field, the weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Mention {
    /// Its key is a word of the sentence, perhaps by chance.
    Key,
    /// The host of one of its addresses.
    Host,
    /// Its value in quotes, or its key in quotes or before a colon.
    Exact,
}

/// The first of the fields that a node's message names most clearly. The name comes last, because
/// most messages have it.
pub(super) fn blame(
    noun: &str,
    fields: &[Field],
    typed: &Values,
    message: &str,
) -> Option<&'static str> {
    let name = typed.get(NAME);
    let message = message.replace(&format!("{noun} \"{name}\": "), "");
    let others = fields.iter().filter(|field| field.name != NAME);
    let named = others.filter_map(|field| Some((mention(field, typed, &message)?, field.name)));
    let best = named.rev().max_by_key(|(mention, _)| *mention).map(|(_, field)| field);
    best.or(has_word(&message, name).then_some(NAME))
}

fn mention(field: &Field, typed: &Values, message: &str) -> Option<Mention> {
    let key = field.key.unwrap_or(field.name);
    let mut keys = vec![key.to_owned()];
    keys.extend(key.split_once('.').map(|(_, own)| own.to_owned()).filter(|own| own == field.name));
    let mut values = Vec::new();
    match field.kind {
        Kind::Text | Kind::Lines | Kind::Select(_) | Kind::Several(_) | Kind::Sequence(_) => {
            values = typed.list(field.name);
            values.push(typed.get(field.name).to_owned());
        }
        Kind::Json => {
            let json = serde_json::from_str::<serde_json::Map<_, _>>(typed.get(field.name));
            keys = json.into_iter().flatten().map(|(key, _)| key).collect();
        }
        Kind::Password | Kind::Checkbox => {}
    }
    // A node adds the domain to an alias.
    let is_quoted = |word: &String| {
        !word.is_empty() && ['"', '@'].iter().any(|end| message.contains(&format!("\"{word}{end}")))
    };
    let is_label = |key: &String| has_word(message, &format!("{key}:"));
    let hosts = values.iter().flat_map(|value| value.split([':', '/']));
    if values.iter().chain(&keys).any(is_quoted) || keys.iter().any(is_label) {
        Some(Mention::Exact)
    } else if hosts.filter(|host| host.contains('.')).any(|host| has_word(message, host)) {
        Some(Mention::Host)
    } else {
        keys.iter().any(|key| has_word(message, key)).then_some(Mention::Key)
    }
}

/// Whether `word` stands in the text, and is not a part of a longer word or address.
fn has_word(text: &str, word: &str) -> bool {
    let is_part = |c: char| c.is_alphanumeric() || "-+_.".contains(c);
    let mut positions = text.match_indices(word).filter(|_| !word.is_empty());
    positions.any(|(at, _)| {
        let (before, rest) = text.split_at(at);
        let after = rest.strip_prefix(word).unwrap_or_default();
        !before.ends_with(is_part) && !after.starts_with(is_part)
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::Subject as _;
    use super::super::trunk::Trunk;
    use super::*;

    fn blamed(message: &str) -> Option<&'static str> {
        let mut typed = Values::default();
        for (field, value) in [
            ("name", "acme"),
            ("class", "customers"),
            ("interface", "a"),
            ("peers", "192.0.2.1:5060, 192.0.2.300"),
            ("max-calls", "2"),
            ("more", r#"{"trustd": true}"#),
        ] {
            typed.set(field, value);
        }
        blame("trunk", Trunk::FIELDS, &typed, message)
    }

    #[test]
    fn a_message_is_about_the_field_whose_value_or_key_it_names() {
        for (message, field) in [
            ("trunk \"acme\": \"192.0.2.300\" is not a peer", Some("peers")),
            ("source 192.0.2.1 belongs to another trunk on the same interface", Some("peers")),
            ("trunk \"acme\": missing setting \"interface\"", Some("interface")),
            ("trunk \"acme\": sources: a value cannot have ${…}", Some("sources")),
            ("trunk \"acme\": a password is missing", Some("password")),
            ("trunk \"acme\": there is no class \"customers\"", Some("class")),
            ("trunk \"acme\": unknown setting \"trustd\"", Some("more")),
            ("trunk \"acme\": max-cps is at most 9", Some("max-cps")),
            ("\"acme\" belongs to the operator's shared configuration", Some("name")),
            ("trunk \"acme\": 192.0.2.10 is unreachable", None),
        ] {
            assert_eq!(blamed(message), field, "{message}");
        }
    }

    proptest! {
        #[test]
        fn a_word_is_found_between_quotes_and_not_inside_another(word in "\\PC{1,8}") {
            let quoted = format!("\"{word}\"");
            prop_assert!(word.contains('"') || has_word(&quoted, &word));
            let longer = format!("x{word}");
            prop_assert!(word.contains('x') || !has_word(&longer, &word));
        }
    }
}
