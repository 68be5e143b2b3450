//! Finds prefixes that are empty, and so match every number.
//!
//! Leaving the key out says "every number", so an empty one is a field that somebody has not filled
//! in. It is a mistake and not a problem, because a node must start with what an earlier release ran.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::Problem;
use super::convert::Context;
use super::schema::form::{items, text_at};

/// The sections that select numbers, each with its keys that do.
const KEYS: [(&[&str], &[&str]); 3] = [
    (&["route"], &["ruri", "from", "to", "ruri-regex", "from-regex", "to-regex"]),
    (&["admission", "limit"], &["prefixes"]),
    (&["guard", "fraud"], &["prefixes"]),
];

/// One mistake for each key with an empty prefix. Its message names the entry, so that it differs from
/// those of other entries.
pub(super) fn find(cx: &Context<'_>, document: &DeTable<'_>) -> Vec<Problem> {
    let mut mistakes = Vec::new();
    for (path, keys) in KEYS {
        let section = path.join(".");
        for (index, entry) in entries(document, path).unwrap_or_default().iter().enumerate() {
            let entry = entry.get_ref();
            // Only a limit by prefix reads its prefixes.
            if text_at(entry, "by").is_some_and(|by| by != "prefix") {
                continue;
            }
            for key in keys {
                let Some(empty) = entry.get(*key).and_then(empty_in) else { continue };
                let name = text_at(entry, "name");
                let name = name.map_or_else(|| format!("#{}", index + 1), |n| format!("\"{n}\""));
                let message = format!(
                    "{section} {name}: an empty value of {key} would match every number. Fill it in, \
                     or leave it out"
                );
                mistakes.push(cx.at(&empty.span(), message));
            }
        }
    }
    mistakes
}

fn entries<'d, 'a>(table: &'d DeTable<'a>, path: &[&str]) -> Option<&'d [Spanned<DeValue<'a>>]> {
    match path {
        [] => None,
        [last] => table.get(*last).map(items),
        [first, rest @ ..] => entries(table.get(*first)?.get_ref().as_table()?, rest),
    }
}

/// The empty text of a value, or the value itself if it is an empty list.
fn empty_in<'d, 'a>(value: &'d Spanned<DeValue<'a>>) -> Option<&'d Spanned<DeValue<'a>>> {
    match items(value) {
        [] => Some(value),
        texts => texts.iter().find(|text| text.get_ref().as_str() == Some("")),
    }
}
