//! A document's text without its literal secrets, and the way back.
//!
//! `conceal.rs` decides what is secret. Here its result is written into the text, so that comments
//! and layout stay.

use std::ops::Range;

use hashbrown::HashMap;
use sbc_base::redact::SECRET;
use toml::de::{DeTable, DeValue};
use toml::{Spanned, Value};

use crate::conceal::conceal;
use crate::machine::below;
use crate::parse::{self, Lines};
use crate::schema::form::{Form, text_at};
use crate::variables::is_reference;
use crate::{Document, Problem, diff};

/// A single value of a document.
struct Leaf {
    /// Names the value in a way that survives edits of other items: see [`identities`].
    location: String,
    span: Range<usize>,
    /// The value, if it is a text.
    written: Option<String>,
    /// The text that people see of it.
    shown: String,
}

impl Leaf {
    fn is_literal_secret(&self) -> bool {
        self.written.as_ref().is_none_or(|text| *text != self.shown && !is_reference(text))
    }
}

/// The text with placeholders for its literal secrets. A value that is one `${…}` stays. Of a text
/// that is not TOML, nothing is shown.
pub fn without_secrets(text: &str) -> String {
    let Ok(leaves) = leaves(text) else { return format!("{SECRET}\n") };
    let secrets = leaves.into_iter().filter(Leaf::is_literal_secret);
    spliced(text, secrets.map(|leaf| (leaf.span, Value::String(leaf.shown).to_string())).collect())
}

/// The text with the secrets of `stored` for its placeholders.
///
/// # Errors
/// The placeholders for which `stored` has no secret in the same item and key.
pub fn with_secrets(text: &str, stored: &str) -> Result<String, Vec<Problem>> {
    let known = leaves(stored).unwrap_or_default();
    let secrets = known.iter().filter(|leaf| leaf.is_literal_secret());
    let secrets: HashMap<&str, &Leaf> =
        secrets.map(|leaf| (leaf.location.as_str(), leaf)).collect();
    let lines = Lines::new(Document::Shared, text);
    let (mut restored, mut problems) = (Vec::new(), Vec::new());
    for leaf in leaves(text)? {
        let Some(written) = &leaf.written else { continue };
        match secrets.get(leaf.location.as_str()) {
            Some(secret) if secret.shown == *written => {
                restored.push((leaf.span, stored[secret.span.clone()].to_owned()));
            }
            Some(_) | None if written.contains(SECRET) => {
                let message = format!(
                    "no secret is stored for this {SECRET}, or its item has changed: write the secret"
                );
                problems.push(lines.problem(leaf.span.start, message));
            }
            Some(_) | None => {}
        }
    }
    problems.sort();
    if problems.is_empty() { Ok(spliced(text, restored)) } else { Err(problems) }
}

/// The text with other texts at these locations, which do not overlap.
pub(super) fn spliced(text: &str, mut changes: Vec<(Range<usize>, String)>) -> String {
    changes.sort_by_key(|(span, _)| span.start);
    let mut out = String::with_capacity(text.len());
    let mut done = 0;
    for (span, replacement) in changes {
        out.push_str(&text[done..span.start]);
        out.push_str(&replacement);
        done = span.end;
    }
    out + &text[done..]
}

/// The values of a document that people see as a text.
fn leaves(text: &str) -> Result<Vec<Leaf>, Vec<Problem>> {
    let mut written = parse::document(text, &Lines::new(Document::Shared, text))?;
    Form::file().make_lists(&mut written);
    let mut shown = written.clone();
    conceal(&mut shown, Vec::new());
    let mut found = Vec::new();
    walk_table("", &written, &shown, &mut found);
    Ok(found)
}

fn walk_table(location: &str, written: &DeTable<'_>, shown: &DeTable<'_>, found: &mut Vec<Leaf>) {
    for ((key, written), shown) in written.iter().zip(shown.values()) {
        walk(below(location, key.get_ref()), written, shown.get_ref(), found);
    }
}

fn walk(
    location: String,
    value: &Spanned<DeValue<'_>>,
    shown: &DeValue<'_>,
    found: &mut Vec<Leaf>,
) {
    match (value.get_ref(), shown) {
        (DeValue::Table(written), DeValue::Table(shown)) => {
            walk_table(&location, written, shown, found);
        }
        // A table in the place of a secret: all of its values are hidden.
        (DeValue::Table(written), shown) => {
            for (key, inner) in written {
                walk(below(&location, key.get_ref()), inner, shown, found);
            }
        }
        (DeValue::Array(written), DeValue::Array(shown)) => {
            let items = written.iter().zip(shown.iter());
            for ((item, shown), identity) in items.zip(identities(&location, shown)) {
                walk(format!("{location}[{identity}]"), item, shown.get_ref(), found);
            }
        }
        (written, DeValue::String(shown)) => found.push(Leaf {
            location,
            span: value.span(),
            written: written.as_str().map(str::to_owned),
            shown: shown.to_string(),
        }),
        (_, _) => {}
    }
}

/// The identity of each item of a list: its name, or else all that is not secret. Items that look
/// alike are counted, so that removing one of them gives its secret to no other.
fn identities(list: &str, shown: &[Spanned<DeValue<'_>>]) -> Vec<String> {
    let look = |item: &DeValue<'_>| match text_at(item, "name") {
        Some(name) if list == "user" => format!("{name:?} {:?}", text_at(item, "domain")),
        Some(name) => format!("{name:?}"),
        None => format!("{:?}", diff::plain(item)),
    };
    let looks: Vec<String> = shown.iter().map(|item| look(item.get_ref())).collect();
    let mut counts: HashMap<&str, usize> = HashMap::new();
    let mut ranks = Vec::new();
    for look in &looks {
        let count = counts.entry(look).or_default();
        *count += 1;
        ranks.push(*count);
    }
    let ranked = looks.iter().zip(ranks);
    ranked.map(|(look, rank)| format!("{look} {rank} of {}", counts[look.as_str()])).collect()
}
