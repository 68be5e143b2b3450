//! Parses the text into the raw form, and finds all problems at once, each with its line.
//!
//! serde stops at the first error. So the offending entry is taken out of the parsed document and
//! the rest is read again, until no error is left: unknown keys, wrong types and bad values of the
//! whole file are found together. `convert.rs` interprets the keys.

mod wrong_type;

use std::fmt;
use std::ops::Range;
use std::path::Path;

use sbc_base::printable;
use sbc_base::redact;
use serde::de::DeserializeOwned;
use toml::Spanned;
use toml::de::{DeArray, DeTable, DeValue};

use super::reader::{Finding, ReadError, Reader};
use super::value::no_socket_address;

/// Maximum number of problems that are reported at once.
const MAX_PROBLEMS: usize = 50;

/// Part of std's message about a text that is not an address with a port.
const NO_SOCKET_ADDRESS: &str = "invalid socket address syntax";

/// One of the texts that a configuration is read from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Document {
    /// The node's own file.
    #[default]
    File,
    /// The operator's document in a version.
    Shared,
    /// The provisioned trunks and groups in a version.
    Provisioned,
}

impl fmt::Display for Document {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Document::File => "file",
            Document::Shared => "shared document",
            Document::Provisioned => "provisioned",
        })
    }
}

/// One problem of a configuration.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[error("line {line}: {}", printable::line(message))]
pub struct Problem {
    pub document: Document,
    /// From 1; 0 where the problem has no line (the file itself).
    pub line: usize,
    pub message: String,
}

impl Problem {
    /// A problem without a line.
    pub fn general(message: impl Into<String>) -> Problem {
        Problem { document: Document::File, line: 0, message: message.into() }
    }

    /// `document:line: message`, or `document: message` for a problem without a line. `path` names
    /// the node's own file. The text is printable, although a message may quote any value.
    pub fn located(&self, path: &Path) -> String {
        let document = match self.document {
            Document::File => path.display().to_string(),
            other => other.to_string(),
        };
        let text = match self.line {
            0 => format!("{document}: {}", self.message),
            line => format!("{document}:{line}: {}", self.message),
        };
        printable::line(&text).into_owned()
    }
}

/// Turns byte offsets into documents and lines.
pub(super) struct Lines(Vec<LinesOf>);

struct LinesOf {
    document: Document,
    /// The first offset that belongs to it.
    start: usize,
    newlines: Vec<usize>,
}

impl Lines {
    pub(super) fn new(document: Document, text: &str) -> Lines {
        let mut lines = Lines(Vec::new());
        lines.add(document, 0, text);
        lines
    }

    /// Adds a document whose text has only blanks before `start`.
    pub(super) fn add(&mut self, document: Document, start: usize, text: &str) {
        let newlines = text.match_indices('\n').map(|(at, _)| at).collect();
        self.0.push(LinesOf { document, start, newlines });
    }

    fn of(&self, offset: usize) -> &LinesOf {
        &self.0[self.0.partition_point(|lines| lines.start <= offset) - 1]
    }

    pub(super) fn document(&self, offset: usize) -> Document {
        self.of(offset).document
    }

    pub(super) fn line(&self, offset: usize) -> usize {
        self.of(offset).newlines.partition_point(|&newline| newline < offset) + 1
    }

    pub(super) fn problem(&self, offset: usize, message: String) -> Problem {
        Problem { document: self.document(offset), line: self.line(offset), message }
    }

    fn problem_at(&self, span: Option<Range<usize>>, message: String) -> Problem {
        match span {
            Some(span) => self.problem(span.start, message),
            None => Problem::general(message),
        }
    }
}

/// Looks up the value for `${…}`; `None` leaves the text as it is.
pub(super) type Fill<'a> = &'a dyn Fn(&str) -> Option<Result<String, String>>;

/// An entry that must not be read, with the reason.
pub(super) type Unfit = (Range<usize>, String);

/// Parses a text, which must be TOML.
pub(super) fn document<'a>(text: &'a str, lines: &Lines) -> Result<DeTable<'a>, Vec<Problem>> {
    let (document, errors) = DeTable::parse_recoverable(text);
    if errors.is_empty() {
        return Ok(document.into_inner());
    }
    let errors = errors.iter().take(MAX_PROBLEMS);
    Err(errors.map(|e| lines.problem_at(e.span(), format!("not TOML: {}", e.message()))).collect())
}

/// Fills in `${…}` in every text; returns the texts for which that fails.
pub(super) fn fill_in(document: &mut DeTable<'_>, fill: Fill<'_>) -> Vec<Unfit> {
    let mut unfit = Vec::new();
    substitute_table(document, fill, &mut |span, message| unfit.push((span, message)));
    unfit
}

/// Takes entries out of a document; returns their problems.
pub(super) fn remove_unfit(
    document: &mut DeTable<'_>,
    unfit: Vec<Unfit>,
    lines: &Lines,
) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (span, message) in unfit.into_iter().take(MAX_PROBLEMS) {
        remove_from_table(document, &span);
        problems.push(lines.problem(span.start, message));
    }
    problems
}

/// Reads a document as `T`, without the wrong entries, which it adds to `problems`. `shown` is the
/// whole document without secrets: messages quote only that one.
pub(super) fn typed<T: DeserializeOwned>(
    mut document: DeTable<'_>,
    shown: &DeTable<'_>,
    lines: &Lines,
    problems: &mut Vec<Problem>,
) -> Option<T> {
    while problems.len() < MAX_PROBLEMS {
        let source = Spanned::new(0..0, DeValue::Table(document.clone()));
        let error = match T::deserialize(Reader::Value(&source)) {
            Ok(raw) => return Some(raw),
            Err(error) => error,
        };
        if !is_consequence(&error, shown) {
            let entry = error.span().and_then(|span| entry_at(shown, &span));
            problems.push(lines.problem_at(error.span(), message(&error.to_string(), entry)));
        }
        if !error.span().is_some_and(|span| remove_from_table(&mut document, &span)) {
            break;
        }
    }
    None
}

/// The message for an error of serde. `entry` is the key and the value that it concerns, from the
/// document without secrets. serde's own text may quote the value as it was written.
fn message(said: &str, entry: Option<(&str, &DeValue<'_>)>) -> String {
    let Some((key, value)) = entry else { return reword(said) };
    let message = match (wrong_type::message(said, key, value), value.as_str()) {
        (Some(message), _) => message,
        (None, Some(redact::SECRET)) => format!("{key} has a wrong value"),
        (None, Some(text)) if said.contains(NO_SOCKET_ADDRESS) => no_socket_address(text),
        (None, _) => reword(said),
    };
    // A URL with a password may stand where none belongs, such as among the peers.
    match value.as_str() {
        Some(text) if text.contains("://") => message.replace(text, &redact::url(text)),
        Some(_) | None => message,
    }
}

/// Whether a key is missing only because its wrong value was taken out before.
fn is_consequence(error: &ReadError, document: &DeTable<'_>) -> bool {
    match (error.finding(), error.span()) {
        (Finding::Missing(key), Some(span)) => table_has(document, &span, key).unwrap_or(false),
        _ => false,
    }
}

/// Whether the table at `span` has `key`; `None` when no table is there.
fn table_has(table: &DeTable<'_>, span: &Range<usize>, key: &str) -> Option<bool> {
    let inside = |value: &Spanned<DeValue<'_>>| match value.get_ref() {
        DeValue::Table(inner) if value.span() == *span => Some(inner.contains_key(key)),
        DeValue::Table(inner) => table_has(inner, span, key),
        _ => None,
    };
    table.values().find_map(|value| match value.get_ref() {
        DeValue::Array(items) => items.iter().find_map(inside),
        _ => inside(value),
    })
}

/// Every text of the document after its variables are filled in, with its location.
pub(super) fn texts<'t>(table: &'t DeTable<'_>, seen: &mut dyn FnMut(Range<usize>, &'t str)) {
    fn value<'t>(entry: &'t Spanned<DeValue<'_>>, seen: &mut dyn FnMut(Range<usize>, &'t str)) {
        match entry.get_ref() {
            DeValue::String(text) => seen(entry.span(), text),
            DeValue::Table(inner) => texts(inner, seen),
            DeValue::Array(items) => items.iter().for_each(|item| value(item, seen)),
            _ => {}
        }
    }
    table.values().for_each(|entry| value(entry, seen));
}

/// Rewrites serde's message about an unknown or a missing key. Suggests the nearest known key.
fn reword(message: &str) -> String {
    let message = message.trim();
    let Some((key, rest)) = message.strip_prefix("unknown field `").and_then(|m| m.split_once('`'))
    else {
        return message.replace("missing field", "missing setting").replace('`', "\"");
    };
    // Every second piece between backticks is a known key.
    let known: Vec<&str> = rest.split('`').skip(1).step_by(2).collect();
    let nearest = known.iter().map(|k| (strsim::levenshtein(key, k), *k)).min();
    match nearest {
        Some((distance, nearest)) if distance <= 1 + key.len() / 4 => {
            format!("unknown setting \"{key}\"; did you mean \"{nearest}\"?")
        }
        _ => format!("unknown setting \"{key}\"; known here: {}", known.join(", ")),
    }
}

fn covers(outer: &Range<usize>, inner: &Range<usize>) -> bool {
    outer.start <= inner.start && inner.end <= outer.end
}

/// Removes the innermost entry that the span belongs to; `false` when there is none.
fn remove_from_table(table: &mut DeTable<'_>, span: &Range<usize>) -> bool {
    let mut hit = None;
    for (key, value) in table.iter_mut() {
        let own = covers(&value.span(), span);
        let removed = match value.get_mut() {
            DeValue::Table(inner) => remove_from_table(inner, span),
            DeValue::Array(inner) => remove_from_array(inner, span),
            _ => false,
        };
        if removed {
            return true;
        }
        if own || covers(&key.span(), span) {
            hit = Some(key.clone());
        }
    }
    hit.is_some_and(|key| table.remove(&key).is_some())
}

fn remove_from_array(array: &mut DeArray<'_>, span: &Range<usize>) -> bool {
    let mut hit = None;
    let mut is_removed = false;
    for (index, value) in array.iter_mut().enumerate() {
        let own = covers(&value.span(), span);
        let removed = match value.get_mut() {
            DeValue::Table(inner) => remove_from_table(inner, span),
            DeValue::Array(inner) => remove_from_array(inner, span),
            _ => false,
        };
        // The value of a class stands in all of its trunks.
        is_removed |= removed;
        if own {
            hit = Some(index);
        }
    }
    if is_removed {
        return true;
    }
    let Some(hit) = hit else { return false };
    let mut kept = DeArray::new();
    for (index, value) in array.iter().enumerate() {
        if index != hit {
            kept.push(value.clone());
        }
    }
    *array = kept;
    true
}

/// The innermost value at `span`, with the key that it or its list has.
fn entry_at<'t, 'a>(
    table: &'t DeTable<'a>,
    span: &Range<usize>,
) -> Option<(&'t str, &'t DeValue<'a>)> {
    fn inside<'t, 'a>(
        key: &'t str,
        value: &'t Spanned<DeValue<'a>>,
        span: &Range<usize>,
    ) -> Option<(&'t str, &'t DeValue<'a>)> {
        match value.get_ref() {
            _ if value.span() == *span => Some((key, value.get_ref())),
            DeValue::Table(inner) => entry_at(inner, span),
            DeValue::Array(items) => items.iter().find_map(|item| inside(key, item, span)),
            _ => None,
        }
    }
    table.iter().find_map(|(key, value)| inside(key.get_ref(), value, span))
}

type OnProblem<'a> = &'a mut dyn FnMut(Range<usize>, String);

fn substitute_table(table: &mut DeTable<'_>, fill: Fill<'_>, problem: OnProblem<'_>) {
    for (_, value) in table.iter_mut() {
        substitute(value, fill, problem);
    }
}

/// Fills in `${NAME}` in every string below `value`.
fn substitute(value: &mut Spanned<DeValue<'_>>, fill: Fill<'_>, problem: OnProblem<'_>) {
    let span = value.span();
    match value.get_mut() {
        DeValue::Table(table) => substitute_table(table, fill, problem),
        DeValue::Array(array) => {
            for item in array.iter_mut() {
                substitute(item, fill, problem);
            }
        }
        DeValue::String(text) if text.contains("${") => match expand(text, fill) {
            Ok(expanded) => *text = expanded.into(),
            Err(message) => problem(span, message),
        },
        DeValue::String(_)
        | DeValue::Integer(_)
        | DeValue::Float(_)
        | DeValue::Boolean(_)
        | DeValue::Datetime(_) => {}
    }
}

pub(super) fn expand(text: &str, fill: Fill<'_>) -> Result<String, String> {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("${") {
        out.push_str(before);
        let filled = after.split_once('}').and_then(|(name, tail)| Some((fill(name)?, tail)));
        match filled {
            Some((value, tail)) => {
                out.push_str(&value?);
                rest = tail;
            }
            None => {
                out.push_str("${");
                rest = after;
            }
        }
    }
    out.push_str(rest);
    Ok(out)
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::super::{Surroundings, variables};
    use super::*;

    #[derive(Deserialize, Debug, Default)]
    #[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
    struct File {
        node: Node,
        item: Vec<Item>,
    }

    #[derive(Deserialize, Debug, Default)]
    #[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
    struct Node {
        name: String,
        max_calls: u32,
    }

    #[derive(Deserialize, Debug)]
    #[serde(deny_unknown_fields)]
    struct Item {
        id: u8,
        #[serde(default)]
        list: Vec<u8>,
    }

    fn problems(text: &str) -> Vec<String> {
        let lines = Lines::new(Document::File, text);
        let env = |name: &str| match name {
            "POD_IP" => Some("10.0.0.1".to_owned()),
            "EMPTY" => Some(String::new()),
            _ => None,
        };
        let base = std::path::Path::new(".");
        let around = Surroundings { base, env: &env, hostname: "node", cores: 1, interfaces: &[] };
        let fill = |name: &str| variables::value(name, &around);
        let mut document = match document(text, &lines) {
            Ok(document) => document,
            Err(problems) => return problems.iter().map(ToString::to_string).collect(),
        };
        let unfit = fill_in(&mut document, &fill);
        let shown = document.clone();
        let mut problems = remove_unfit(&mut document, unfit, &lines);
        let raw = typed::<File>(document, &shown, &lines, &mut problems);
        problems.sort();
        if let Some(file) = raw {
            assert!(file.node.max_calls < 9 && file.item.iter().all(|i| i.id < 9));
            assert!(file.item.iter().all(|i| i.list.iter().all(|n| *n < 9)));
        }
        problems.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn every_problem_is_found_with_its_line() {
        let text = "[node]\nname = 7\nmax-call = 3\nwhatever = 1\n\n[[item]]\nlist = [1, 300, 2, \"x\"]\nid = 1\n\n[[item]]\nlist = []\n[[item]]\nid = true\n";
        assert_eq!(
            problems(text),
            [
                "line 2: name is a text: write \"7\", not 7",
                "line 3: unknown setting \"max-call\"; did you mean \"max-calls\"?",
                "line 4: unknown setting \"whatever\"; known here: name, max-calls",
                "line 7: list is a whole number, not \"x\"",
                "line 7: list: 300 is too large",
                "line 10: missing setting \"id\"",
                "line 13: id is a whole number, not true",
            ]
        );
    }

    #[test]
    fn invalid_toml_is_reported_once_with_its_line() {
        let found = problems("[node]\nname = \"x\nmax-calls = 1\n");
        assert!(found[0].starts_with("line 2: not TOML: "), "{found:?}");
    }

    #[test]
    fn variables_are_filled_in_strictly() {
        let found = problems("[node]\nname = \"${POD_IP}:5060 ${1} ${x}\"\n");
        assert!(found.is_empty(), "{found:?}");
        assert_eq!(
            problems("[node]\nname = \"${NO_SUCH}\"\n[[item]]\nid=1\nlist=[]\n"),
            ["line 2: the environment variable NO_SUCH is not set"]
        );
        assert_eq!(
            problems("[node]\nname = \"${EMPTY}\"\n"),
            ["line 2: the environment variable EMPTY is empty"]
        );
        let fill = |name: &str| (name == "POD_IP").then(|| Ok("!".to_owned()));
        assert_eq!(expand("a${POD_IP}b${1}${", &fill).as_deref(), Ok("a!b${1}${"));
    }
}
