//! The reader of the tables that `numbers`, `callers` and `users import` take.
//!
//! Each cell is used, named in a remark, or refused with its line. This file has the rules for rows
//! and columns, `sbc_lists::number` those for one number, and `notes.rs` those that compare the numbers of
//! a table. A message from here shows no cell of an entry but its key, because a cell may be a password.

mod notes;

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::io::Read as _;
use std::path::Path;

use sbc_files::tables::{self, Faults, Form, Row, Table, Text};

pub(crate) use self::notes::Notes;
use crate::Failure;
pub(crate) use sbc_lists::number::{is_entry, needs_mark};

/// The content of a file, or of standard input for `-`.
pub(crate) fn bytes(file: &Path) -> Result<Vec<u8>, String> {
    if file != Path::new("-") {
        return std::fs::read(file).map_err(|error| error.to_string());
    }
    let mut bytes = Vec::new();
    std::io::stdin().read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    Ok(bytes)
}

/// Reads a file, and names it in each of its faults.
pub(crate) fn parse<T>(
    file: &Path,
    read: impl FnOnce(Vec<u8>) -> Result<T, Faults>,
) -> Result<T, Failure> {
    bytes(file).map_err(Faults::whole).and_then(read).map_err(|faults| {
        let lines = faults.lines().map(|line| format!("{}: {line}", file.display()));
        Failure::Refused(lines.collect::<Vec<_>>().join("\n"))
    })
}

/// Reads a table, and prints the remarks about it.
pub(crate) fn load<T>(
    file: &Path,
    read: impl FnOnce(&Text) -> Result<Sheet<T>, Faults>,
) -> Result<Sheet<T>, Failure> {
    let sheet = parse(file, |bytes| read(&Text::of(bytes).map_err(Faults::whole)?))?;
    sheet.remarks.iter().for_each(|remark| eprintln!("sbcctl: {}: {remark}", file.display()));
    Ok(sheet)
}

/// One kind of table.
pub(crate) struct Layout {
    pub(crate) form: Form,
    /// The names that win if a header has several for one column.
    pub(crate) preferred: &'static [&'static str],
    /// The columns that a message about the header proposes.
    pub(crate) proposed: &'static [usize],
    /// The header must name each column that has a cell. Otherwise the order of the form counts.
    pub(crate) needs_header: bool,
}

impl Layout {
    /// Says which headers would work.
    pub(crate) fn advice(&self) -> String {
        let columns = self.proposed.iter().filter_map(|at| self.form.columns.get(*at));
        let columns = columns.filter_map(|names| match names {
            [] => None,
            [name] => Some((*name).to_owned()),
            [name, others @ ..] => Some(format!("{name} (or {})", others.join(", "))),
        });
        format!("name the columns in a header: {}", columns.collect::<Vec<_>>().join("; "))
    }
}

/// The entries of a table, and remarks for the operator.
#[derive(Debug)]
pub(crate) struct Sheet<T> {
    pub(crate) rows: Vec<T>,
    /// The line of each row.
    pub(crate) lines: Vec<u32>,
    pub(crate) remarks: Vec<String>,
}

/// Reads the rows by `entry`, which also returns their key. A row may be repeated, but not contradicted.
pub(crate) fn read<T: PartialEq>(
    text: &Text,
    layout: &Layout,
    mut entry: impl FnMut(&Row<'_>, &mut Notes) -> Result<(String, T), String>,
) -> Result<Sheet<T>, Faults> {
    let mut entries = Entries { rows: Vec::new(), lines: Vec::new(), positions: HashMap::new() };
    let mut columns = Columns { layout, named: HashSet::new(), is_first_row: true };
    let mut notes = Notes::default();
    let mut faults = Faults::default();
    let mut table = Table::new(text, &layout.form).preferring(layout.preferred);
    while let Some(row) = table.next_row() {
        let row = match row {
            Ok(row) => row,
            Err(fault) => {
                faults.add(fault.line, fault.message);
                continue;
            }
        };
        if let Some(message) = columns.unknown_header(&row) {
            // Without the meaning of the columns, the faults of the other lines say nothing.
            faults.add(0, message);
            return Err(faults);
        }
        notes.begin(row.line);
        let read = columns.check(&row, &mut notes).and_then(|()| entry(&row, &mut notes));
        if let Err(message) = read.and_then(|(key, entry)| entries.add(row.line, key, entry)) {
            faults.add(row.line, message);
        }
    }
    for line in table.doubtful_lines() {
        notes.begin(*line);
        notes.remark("this is read as a title, a header or a comment, and not as an entry");
    }
    let remarks = notes.settle(&mut faults);
    // The export of an empty table has a header. A file with nothing in it is a mistake.
    if entries.rows.is_empty() && faults.is_empty() && !text.text.lines().any(tables::is_entry) {
        faults.add(0, "the file is empty");
    }
    faults.or(Sheet { rows: entries.rows, lines: entries.lines, remarks })
}

/// The entries that have been read.
struct Entries<T> {
    rows: Vec<T>,
    lines: Vec<u32>,
    /// The line and the index of each key.
    positions: HashMap<String, (usize, usize)>,
}

impl<T: PartialEq> Entries<T> {
    fn add(&mut self, line: usize, key: String, entry: T) -> Result<(), String> {
        match self.positions.entry(key) {
            Entry::Vacant(vacant) => {
                vacant.insert((line, self.rows.len()));
                self.rows.push(entry);
                self.lines.push(u32::try_from(line).unwrap_or(u32::MAX));
                Ok(())
            }
            Entry::Occupied(vacant) if self.rows.get(vacant.get().1) == Some(&entry) => Ok(()),
            Entry::Occupied(vacant) => {
                Err(format!("line {} has {} too, with other values", vacant.get().0, vacant.key()))
            }
        }
    }
}

/// Checks that each cell has a column.
struct Columns<'l> {
    layout: &'l Layout,
    /// The columns that a remark has named.
    named: HashSet<String>,
    is_first_row: bool,
}

impl Columns<'_> {
    /// The message for a table whose header is needed and missing, or has no known names.
    fn unknown_header(&mut self, row: &Row<'_>) -> Option<String> {
        let is_first_row = std::mem::take(&mut self.is_first_row);
        if row.has_header() {
            return None;
        }
        if self.layout.needs_header {
            return Some(self.layout.advice());
        }
        let is_words = row.all().all(|cell| !(self.layout.form.is_entry)(cell))
            && row.get(0).starts_with(char::is_alphabetic);
        if is_first_row && is_words && row.name_at(0).is_none() {
            let advice = self.layout.advice();
            return Some(format!(
                "line {} is neither an entry nor a known header; {advice}",
                row.line
            ));
        }
        None
    }

    fn check(&mut self, row: &Row<'_>, notes: &mut Notes) -> Result<(), String> {
        if row.has_unnamed() {
            return Err(format!("the row has further columns; {}", self.layout.advice()));
        }
        if !row.has_header() {
            self.name_positions(row, notes);
        }
        for (position, cell) in row.unread() {
            match row.name_at(position) {
                None if self.layout.needs_header || (self.layout.form.is_entry)(cell) => {
                    let fix =
                        "name their columns, or put quotation marks around a cell with a separator";
                    return Err(format!("the row has more cells than the header: {fix}"));
                }
                None | Some("") => {
                    notes.remark(&format!("column {} has no name and is not used", position + 1));
                }
                Some(name) => self.name(name, "is not used", notes),
            }
        }
        Ok(())
    }

    /// Says what the columns count as that the header gives an unknown name.
    fn name_positions(&mut self, row: &Row<'_>, notes: &mut Notes) {
        for (position, names) in self.layout.form.columns.iter().enumerate().skip(1) {
            if let (Some(name), Some(meaning)) = (row.name_at(position), names.first())
                && !name.is_empty()
                && !row.get(position).is_empty()
            {
                self.name(name, &format!("is read as \"{meaning}\""), notes);
            }
        }
    }

    fn name(&mut self, name: &str, remark: &str, notes: &mut Notes) {
        if !self.named.contains(name) {
            self.named.insert(name.to_owned());
            notes.remark_on_table(format!("the column {name} {remark}"));
        }
    }
}
