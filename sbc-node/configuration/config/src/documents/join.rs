//! Joins the documents of a configuration into one, in which each value still has its own location.

use std::fmt;
use std::sync::Arc;

use hashbrown::HashSet;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::{Version, files};
use crate::machine::{self, Owner, below};
use crate::parse::{self, Fill, Lines, Unfit};
use crate::provisioned::{self, Kind};
use crate::schema::form::{items, make_list, text_at};
use crate::{Document, Problem, diff};

/// The texts of a configuration, with their secrets.
///
/// Each text begins with as many blanks as the one before it has bytes. So the parser gives every
/// value an offset that also tells its document.
#[derive(Clone)]
pub(crate) struct Texts {
    file: Arc<str>,
    /// The shared document and the provisioned text.
    version: Option<[Arc<str>; 2]>,
}

/// One document, with `${…}` filled in.
pub(crate) struct Joined<'a> {
    pub(crate) document: DeTable<'a>,
    /// Entries that must not be read.
    pub(crate) unfit: Vec<Unfit>,
    /// The offsets of the paths whose files are in the version.
    pub(crate) travelling: HashSet<usize>,
}

impl Texts {
    pub(crate) fn new(file: &str, version: Option<&Version<'_>>) -> Texts {
        let after = |before: &str, text: &str| -> Arc<str> {
            (" ".repeat(before.len() + 1) + text.trim_start_matches('\u{feff}')).into()
        };
        let version = version.map(|version| {
            let shared = after(file, version.document);
            let provisioned = after(&shared, version.provisioned);
            [shared, provisioned]
        });
        Texts { file: file.into(), version }
    }

    pub(crate) fn lines(&self) -> Lines {
        let mut lines = Lines::new(Document::File, &self.file);
        if let Some([shared, provisioned]) = &self.version {
            lines.add(Document::Shared, self.file.len() + 1, shared);
            lines.add(Document::Provisioned, shared.len() + 1, provisioned);
        }
        lines
    }

    pub(crate) fn join(&self, lines: &Lines, fill: Fill<'_>) -> Result<Joined<'_>, Vec<Problem>> {
        let mut own = parse::document(&self.file, lines)?;
        let Some([shared, provisioned]) = &self.version else {
            let unfit = parse::fill_in(&mut own, fill);
            return Ok(Joined { document: own, unfit, travelling: HashSet::new() });
        };
        let mut document = shared_part(parse::document(shared, lines)?);
        let travelling = files::travelling(&document).into_iter().chain(files::decks(&document));
        let travelling = travelling.map(|(span, _)| span.start).collect();
        add_machine_part(&mut document, own);
        let mut unfit = parse::fill_in(&mut document, fill);
        // Provisioned values join only now, so that nothing in them is ever filled in.
        let provisioned = parse::document(provisioned, lines)?;
        unfit.extend(provisioned::refusals(&provisioned));
        unfit.extend(taken_names(&document, &provisioned));
        add_provisioned(&mut document, provisioned);
        Ok(Joined { document, unfit, travelling })
    }

    /// See [`crate::Config::shared_part`].
    pub(crate) fn shared_part(&self) -> toml::Table {
        let read = |text| DeTable::parse_recoverable(text).0.into_inner();
        let Some([shared, provisioned]) = &self.version else {
            return diff::document(&shared_part(read(&self.file)));
        };
        let mut document = shared_part(read(shared));
        add_provisioned(&mut document, read(provisioned));
        diff::document(&document)
    }

    /// Begins the message of each problem in the provisioned text with its trunk or group: nobody
    /// edits that text by lines.
    pub(crate) fn name_provisioned(&self, lines: &Lines, problems: &mut [Problem]) {
        let Some([_, provisioned]) = &self.version else { return };
        if problems.iter().all(|problem| problem.document != Document::Provisioned) {
            return;
        }
        let Ok(document) = parse::document(provisioned, lines) else { return };
        let mut entries: Vec<_> = entries(&document)
            .map(|(kind, entry, name)| (lines.line(entry.span().start), kind, name))
            .collect();
        entries.sort_by_key(|(line, _, _)| *line);
        for problem in problems.iter_mut().filter(|p| p.document == Document::Provisioned) {
            let before = &entries[..entries.partition_point(|(line, _, _)| *line <= problem.line)];
            if let Some((_, kind, name)) = before.last() {
                problem.message = format!("{kind} \"{name}\": {}", problem.message);
            }
        }
    }
}

impl fmt::Debug for Texts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(sbc_base::redact::SECRET)
    }
}

/// A document without the keys of the machine, and without sections that had no others.
pub(super) fn shared_part(document: DeTable<'_>) -> DeTable<'_> {
    let mut shared = DeTable::new();
    for (section, mut value) in document {
        match (machine::owner(section.get_ref()), value.get_mut()) {
            (Owner::Machine, _) => continue,
            (Owner::Both, DeValue::Table(table)) => {
                *table = keys_of(Owner::Cluster, section.get_ref(), std::mem::take(table));
                if table.is_empty() {
                    continue;
                }
            }
            (Owner::Both | Owner::Cluster, _) => {}
        }
        shared.insert(section, value);
    }
    shared
}

fn keys_of<'a>(owner: Owner, section: &str, table: DeTable<'a>) -> DeTable<'a> {
    let owned = |key: &str| machine::owner(&below(section, key)) == owner;
    table.into_iter().filter(|(key, _)| owned(key.get_ref())).collect()
}

fn add_machine_part<'a>(document: &mut DeTable<'a>, own: DeTable<'a>) {
    for (section, mut value) in own {
        let name: &str = section.get_ref();
        match (machine::owner(name), value.get_mut()) {
            (Owner::Machine, _) => {}
            (Owner::Both, DeValue::Table(table)) => {
                *table = keys_of(Owner::Machine, name, std::mem::take(table));
                match document.get_mut(name).map(Spanned::get_mut) {
                    Some(DeValue::Table(shared)) => {
                        shared.extend(std::mem::take(table));
                        continue;
                    }
                    // The shared value has a wrong type, which is reported when it is read.
                    Some(_) => continue,
                    // A database of users does not turn the registrar on.
                    None if table.is_empty() || name == "registrar" => continue,
                    None => {}
                }
            }
            (Owner::Both | Owner::Cluster, _) => continue,
        }
        document.insert(section, value);
    }
}

fn add_provisioned<'a>(document: &mut DeTable<'a>, mut provisioned: DeTable<'a>) {
    for kind in Kind::ALL {
        let Some((key, mut added)) = provisioned.remove_entry(kind.as_str()) else { continue };
        make_list(&mut added);
        let Some(own) = document.get_mut(kind.as_str()) else {
            document.insert(key, added);
            continue;
        };
        make_list(own);
        if let (DeValue::Array(own), DeValue::Array(added)) = (own.get_mut(), added.into_inner()) {
            added.into_iter().for_each(|entry| own.push(entry));
        }
    }
}

/// The trunks and groups of a document that have a name.
fn entries<'d, 'a>(
    document: &'d DeTable<'a>,
) -> impl Iterator<Item = (Kind, &'d Spanned<DeValue<'a>>, &'d str)> {
    Kind::ALL.into_iter().flat_map(|kind| {
        let entries = document.get(kind.as_str()).map(items).unwrap_or_default().iter();
        entries.filter_map(move |entry| Some((kind, entry, text_at(entry.get_ref(), "name")?)))
    })
}

/// The provisioned entries whose name the operator's document has too.
fn taken_names(document: &DeTable<'_>, provisioned: &DeTable<'_>) -> Vec<Unfit> {
    let taken: HashSet<&str> = entries(document).map(|(_, _, name)| name).collect();
    let message = "the operator's shared configuration already uses this name";
    let twice = entries(provisioned).filter(|(_, _, name)| taken.contains(name));
    twice.map(|(_, entry, _)| (entry.span(), message.to_owned())).collect()
}
