//! The fields of a form, their values, and the field that a node's refusal is about.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::show::inline::{Inline, code, prose, text};

/// The field that names the thing.
pub(super) const NAME: &str = "name";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Text,
    /// It is never sent back to the browser.
    Password,
    Json,
    Checkbox,
    /// Text, for which the browser suggests the classes that trunks have.
    Class,
    /// Text, for which the browser suggests the names of trunks.
    Trunk,
    /// Text, for which the browser suggests the names of sounds.
    Sound,
    /// Text, for which the browser suggests these words.
    Choice(&'static [&'static str]),
    Lines,
}

pub(crate) struct Field {
    /// Also the key by which a node's messages name it.
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    /// Backticks enclose examples.
    pub(super) hint: &'static str,
    pub(super) kind: Kind,
}

impl Field {
    pub(super) const fn text(name: &'static str, label: &'static str, hint: &'static str) -> Field {
        Field { name, label, hint, kind: Kind::Text }
    }

    pub(super) const fn of(self, kind: Kind) -> Field {
        Field { kind, ..self }
    }
}

/// The texts of a form, by the names of their fields.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(transparent)]
pub(crate) struct Values(BTreeMap<String, String>);

impl Values {
    /// Without the spaces around it; empty if the field is missing.
    pub(super) fn get(&self, name: &str) -> &str {
        self.exact(name).trim()
    }

    pub(super) fn exact(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// The items of a field, which commas or spaces separate.
    pub(super) fn list(&self, name: &str) -> Vec<String> {
        let items = self.get(name).split(|c: char| c == ',' || c.is_whitespace());
        items.filter(|item| !item.is_empty()).map(str::to_owned).collect()
    }

    pub(super) fn set(&mut self, name: &str, value: impl Into<String>) {
        self.0.insert(name.to_owned(), value.into());
    }
}

/// A field as a page shows it.
pub(super) struct Input {
    pub(super) field: &'static Field,
    pub(super) value: String,
    pub(super) hint: Inline,
    pub(super) error: Inline,
    pub(super) suggestions: Vec<String>,
}

impl Input {
    pub(super) fn new(field: &'static Field, values: &Values) -> Input {
        let mut input = Input {
            field,
            value: values.get(field.name).to_owned(),
            hint: prose(field.hint),
            error: Inline::default(),
            suggestions: Vec::new(),
        };
        if field.kind == Kind::Password && !std::mem::take(&mut input.value).is_empty() {
            input.error = text("Type the password again: no page shows it.");
        }
        input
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
    let mut keys = vec![field.name.to_owned()];
    let mut values = Vec::new();
    match field.kind {
        Kind::Text | Kind::Class | Kind::Trunk | Kind::Sound | Kind::Choice(_) | Kind::Lines => {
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
    let mut places = text.match_indices(word).filter(|_| !word.is_empty());
    places.any(|(at, _)| {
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
            ("trunk \"acme\": missing key \"interface\"", Some("interface")),
            ("trunk \"acme\": sources: a value cannot have ${…}", Some("sources")),
            ("trunk \"acme\": a password is missing", Some("password")),
            ("trunk \"acme\": there is no class \"customers\"", Some("class")),
            ("trunk \"acme\": unknown key \"trustd\"", Some("more")),
            ("trunk \"acme\": max-cps is at most 9", Some("max-cps")),
            ("\"acme\" belongs to the operator's document", Some("name")),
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
