//! Takes the shared document out of a whole file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use hashbrown::HashMap;
use toml::Spanned;
use toml::de::{DeTable, DeValue};
use toml_edit::{DocumentMut, Item, Table};

use super::files::{decks, is_outside, stored_name, travelling};
use super::join::shared_part;
use super::secrets::spliced;
use crate::machine::{Owner, below, owner};
use crate::parse::{self, Lines};
use crate::{Document, Problem, diff};

/// The shared part of a file.
#[derive(Clone, PartialEq, Eq)]
pub struct Split {
    /// The shared document, with its comments, its secrets and its `${…}`.
    pub shared: String,
    /// The sections and keys of the machine that the file has: `node`, `sip.t1`.
    pub left_out: Vec<String>,
    /// The files that travel: their names in the version, and their paths as the file has them.
    pub files: BTreeMap<String, PathBuf>,
    /// The names of those that are rate decks. Without one, each node reads its own file.
    pub decks: BTreeSet<String>,
}

/// Takes the shared document out of a whole file, without reading any other file. A shared
/// document stays as it is.
///
/// A file from outside the document's directory gets a name inside, so that an exported version is
/// complete in its own directory.
pub fn split(whole: &str) -> Result<Split, Vec<Problem>> {
    let whole = whole.trim_start_matches('\u{feff}');
    let lines = Lines::new(Document::Shared, whole);
    let parsed = parse::document(whole, &lines)?;
    let mut files: BTreeMap<String, PathBuf> = BTreeMap::new();
    let mut renamed = Vec::new();
    for (span, written) in travelling(&parsed).into_iter().chain(decks(&parsed)) {
        let path: PathBuf =
            Path::new(written).components().filter(|part| *part != Component::CurDir).collect();
        let name = stored_name(&path);
        if name.is_empty() {
            return Err(vec![lines.problem(span.start, format!("\"{written}\" names no file"))]);
        }
        if *files.entry(name.clone()).or_insert_with(|| path.clone()) != path {
            let message = format!("two files would have the name {name} in the version");
            return Err(vec![lines.problem(span.start, message)]);
        }
        if is_outside(&path) {
            renamed.push((span, toml::Value::String(name).to_string()));
        }
    }
    let text = spliced(whole, renamed);
    let mut document: DocumentMut = text.parse().map_err(|error: toml_edit::TomlError| {
        let at = error.span().map_or(0, |span| span.start);
        vec![lines.problem(at, format!("not TOML: {}", error.message()))]
    })?;
    part_comments(&mut document);
    let left_out = remove_machine_keys(&mut document);
    let shared = match left_out.is_empty() {
        true => text,
        false => document.to_string().trim_start_matches(['\r', '\n']).to_owned(),
    };
    Ok(Split { shared, left_out, files, decks: deck_names(whole) })
}

/// The names that the rate decks of a document have in a version.
pub fn deck_names(document: &str) -> BTreeSet<String> {
    let document = DeTable::parse_recoverable(document).0.into_inner();
    decks(&document).into_iter().map(|(_, path)| stored_name(Path::new(path))).collect()
}

fn remove_machine_keys(document: &mut DocumentMut) -> Vec<String> {
    let mut left_out = Vec::new();
    document.retain(|section, item| {
        let keys = match (owner(section), item.as_table_like_mut()) {
            (Owner::Machine, _) => {
                left_out.push(section.to_owned());
                return false;
            }
            (Owner::Both, Some(keys)) => keys,
            (Owner::Both | Owner::Cluster, _) => return true,
        };
        let names: Vec<String> = keys.iter().map(|(key, _)| key.to_owned()).collect();
        for key in names.iter().filter(|key| owner(&below(section, key)) == Owner::Machine) {
            keys.remove(key);
            left_out.push(below(section, key));
        }
        true
    });
    left_out
}

/// Gives the comments between two tables to the right one, before those of the machine go. The
/// parser attaches all of them to the second table.
///
/// Lines that directly follow a table belong to it, and so do those directly above its header.
/// Paragraphs between them stay in the shared document.
fn part_comments(document: &mut DocumentMut) {
    let mut headers = BTreeMap::new();
    each_header(document, "", &mut |path, table| {
        let above = table.decor().prefix().and_then(|text| text.as_str()).unwrap_or_default();
        headers.insert(table.position(), (owner(path) != Owner::Machine, above.to_owned()));
    });
    let mut carried = String::new();
    let mut follows_shared = true;
    for (is_shared, above) in headers.values_mut() {
        let (tail, between, head) = paragraphs(above);
        if follows_shared {
            carried.push_str(tail);
        }
        carry(&mut carried, between);
        if *is_shared {
            *above = std::mem::take(&mut carried) + head;
        }
        follows_shared = *is_shared;
    }
    // The end of the file is like a header after an empty line.
    let trailing = format!("{}\n\n", document.trailing().as_str().unwrap_or_default().trim_end());
    let (tail, between, _) = paragraphs(&trailing);
    if follows_shared {
        carried.push_str(tail);
    }
    carry(&mut carried, between);
    document.set_trailing(match carried.trim_end() {
        "" => String::new(),
        comments => format!("{comments}\n"),
    });
    each_header(document, "", &mut |_, table| {
        if let Some((_, above)) = headers.get(&table.position()) {
            table.decor_mut().set_prefix(above.as_str());
        }
    });
}

/// Appends paragraphs, without doubling the empty line before them.
fn carry(carried: &mut String, between: &str) {
    let is_apart = carried.lines().last().is_some_and(|line| line.trim().is_empty());
    carried.push_str(if is_apart { between.trim_start() } else { between });
}

/// The lines before the first empty line, from there through the last one, and after it.
fn paragraphs(text: &str) -> (&str, &str, &str) {
    let mut empty: Option<(usize, usize)> = None;
    let mut at = 0;
    for line in text.split_inclusive('\n') {
        if line.ends_with('\n') && line.trim().is_empty() {
            empty = Some((empty.map_or(at, |(first, _)| first), at + line.len()));
        }
        at += line.len();
    }
    let (first, last) = empty.unwrap_or_default();
    (&text[..first], &text[first..last], &text[last..])
}

/// Visits every table below `table` that has a header, with its dotted path.
fn each_header(table: &mut Table, path: &str, visit: &mut dyn FnMut(&str, &mut Table)) {
    for (key, item) in table.iter_mut() {
        let tables: Vec<&mut Table> = match item {
            Item::Table(table) => vec![table],
            Item::ArrayOfTables(tables) => tables.iter_mut().collect(),
            Item::None | Item::Value(_) => continue,
        };
        let path = below(path, key.get());
        for table in tables {
            if !table.is_implicit() && !table.is_dotted() {
                visit(&path, table);
            }
            each_header(table, &path, visit);
        }
    }
}

/// Gives the problems of the shared document the lines of the whole file that it was taken from.
pub fn relocate(problems: &mut [Problem], shared: &str, whole: &str) {
    let whole = whole.trim_start_matches('\u{feff}');
    let (Ok(part), Ok(all)) = (DeTable::parse(shared), DeTable::parse(whole)) else { return };
    let mut offsets = Vec::new();
    pair_tables(part.get_ref(), all.get_ref(), &mut offsets);
    let from = Lines::new(Document::Shared, shared);
    let to = Lines::new(Document::Shared, whole);
    let moved: HashMap<usize, usize> =
        offsets.into_iter().map(|(part, all)| (from.line(part), to.line(all))).collect();
    for problem in problems.iter_mut().filter(|problem| problem.document == Document::Shared) {
        problem.line = moved.get(&problem.line).copied().unwrap_or(0);
        // A route that is never reached names the line of the route before it.
        if let Some((before, rest)) = problem.message.split_once("\" in line ")
            && let Some((line, after)) = rest.split_once(' ')
            && let Some(line) = line.parse::<usize>().ok().and_then(|line| moved.get(&line))
        {
            problem.message = format!("{before}\" in line {line} {after}");
        }
    }
}

/// Collects the offsets that each value of `part` has there and in `all`.
fn pair_tables(part: &DeTable<'_>, all: &DeTable<'_>, offsets: &mut Vec<(usize, usize)>) {
    for (key, value) in part {
        if let Some(other) = all.get(key.get_ref().as_ref()) {
            pair(value, other, offsets);
        }
    }
}

fn pair(part: &Spanned<DeValue<'_>>, all: &Spanned<DeValue<'_>>, to: &mut Vec<(usize, usize)>) {
    to.push((part.span().start, all.span().start));
    match (part.get_ref(), all.get_ref()) {
        (DeValue::Table(part), DeValue::Table(all)) => pair_tables(part, all, to),
        (DeValue::Array(part), DeValue::Array(all)) => {
            part.iter().zip(all.iter()).for_each(|(part, all)| pair(part, all, to));
        }
        (_, _) => {}
    }
}

/// The keys in which the shared parts of two files differ, as they are written. Comments do not
/// count.
pub fn shared_changes(old: &str, new: &str) -> Vec<String> {
    let read = |text| diff::document(&shared_part(DeTable::parse_recoverable(text).0.into_inner()));
    diff::locations(&read(old), &read(new))
}
