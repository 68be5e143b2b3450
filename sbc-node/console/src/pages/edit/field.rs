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
}

impl Input {
    pub(super) fn new(field: &'static Field, values: &Values) -> Input {
        let mut input = Input {
            field,
            value: values.get(field.name).to_owned(),
            hint: prose(field.hint),
            error: Inline::default(),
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

/// The field that a node's message is about: the first one whose key and value it names, or else
/// its value, or else its key. The name comes last, because most messages have it.
pub(super) fn blame(
    noun: &str,
    fields: &[Field],
    typed: &Values,
    message: &str,
) -> Option<&'static str> {
    let name = typed.get(NAME);
    let message = message.replace(&format!("{noun} \"{name}\": "), "");
    let names_value = |field: &Field| match field.kind {
        Kind::Text => {
            let mut items = typed.list(field.name).into_iter();
            items.any(|item| has_word(&message, &item))
        }
        Kind::Json => {
            let keys = serde_json::from_str::<serde_json::Map<_, _>>(typed.get(field.name));
            keys.iter().flat_map(|keys| keys.keys()).any(|key| has_word(&message, key))
        }
        Kind::Password | Kind::Checkbox => false,
    };
    let weight =
        |field: &Field| 2 * u8::from(names_value(field)) + u8::from(has_word(&message, field.name));
    let others = fields.iter().filter(|field| field.name != NAME && weight(field) > 0);
    let best = others.rev().max_by_key(|field| weight(field)).map(|field| field.name);
    best.or(has_word(&message, name).then_some(NAME))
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
            ("interface", "outside"),
            ("peers", "192.0.2.1, 192.0.2.300"),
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
            ("trunk \"acme\": \"192.0.2.300\" is not an address", Some("peers")),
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
