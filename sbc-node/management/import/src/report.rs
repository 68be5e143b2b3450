//! Lists what was not carried over: every finding in a file, and a summary for the terminal.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::path::Path;

use sbc_base::printable;
use sbc_export::sheet::{self, Cell};

use crate::private::create_private;
use crate::secret;

pub const FILE: &str = "report.csv";
/// Kinds of findings that the summary shows for one table.
const KINDS_MAX: usize = 8;
/// Characters of a value that the report shows.
const VALUE_MAX: usize = 200;

/// A row of a table.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RowLocation {
    pub table: &'static str,
    pub id: String,
}

impl RowLocation {
    pub fn finding(
        &self,
        outcome: ImportOutcome,
        column: &str,
        value: &str,
        reason: impl Into<String>,
    ) -> Finding {
        Finding {
            table: self.table.to_owned(),
            id: self.id.clone(),
            outcome,
            column: column.to_owned(),
            value: value.to_owned(),
            reason: reason.into(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ImportOutcome {
    TableLeftOut,
    RowLeftOut,
    /// The row is carried over without the column, or with another meaning of it.
    Changed,
}

impl ImportOutcome {
    fn as_str(self) -> &'static str {
        match self {
            ImportOutcome::TableLeftOut => "table left out",
            ImportOutcome::RowLeftOut => "row left out",
            ImportOutcome::Changed => "carried over in part",
        }
    }
}

/// One line of the report.
#[derive(Clone, Debug)]
pub struct Finding {
    pub table: String,
    pub id: String,
    pub outcome: ImportOutcome,
    pub column: String,
    pub value: String,
    pub reason: String,
}

#[derive(Default)]
struct Counts {
    version: Option<u32>,
    rows: u64,
    left_out: u64,
    /// By outcome, column and reason.
    kinds: BTreeMap<(ImportOutcome, String, String), u64>,
    /// Findings of further kinds.
    others: u64,
}

pub struct Report {
    file: BufWriter<File>,
    /// The first failure to write.
    written: io::Result<()>,
    tables: BTreeMap<String, Counts>,
}

impl Report {
    pub fn create(directory: &Path) -> io::Result<Report> {
        let mut file = BufWriter::new(create_private(&directory.join(FILE))?);
        writeln!(file, "{}table,id,outcome,column,value,reason", sheet::BYTE_ORDER_MARK)?;
        Ok(Report { file, written: Ok(()), tables: BTreeMap::new() })
    }

    /// Notes the number of rows that were read from a table.
    pub(crate) fn count(&mut self, table: &str, rows: u64) {
        self.tables.entry(table.to_owned()).or_default().rows = rows;
    }

    /// Notes the version of a table, for the summary.
    pub(crate) fn version(&mut self, table: &str, version: u32) {
        self.tables.entry(table.to_owned()).or_default().version = Some(version);
    }

    /// Whether a row of this table was read.
    pub(crate) fn has_rows(&self, table: &str) -> bool {
        self.tables.get(table).is_some_and(|counts| counts.rows > 0)
    }

    /// Reports a row that was read and cannot be carried over after all.
    pub fn skip(
        &mut self,
        location: &RowLocation,
        column: &str,
        value: &str,
        reason: impl Into<String>,
    ) {
        self.add(location.finding(ImportOutcome::RowLeftOut, column, value, reason));
    }

    /// Reports a column of a row that is carried over without it, or with another meaning.
    pub fn note(
        &mut self,
        location: &RowLocation,
        column: &str,
        value: &str,
        reason: impl Into<String>,
    ) {
        self.add(location.finding(ImportOutcome::Changed, column, value, reason));
    }

    pub fn skip_table(&mut self, table: &str, reason: impl Into<String>) {
        let nowhere = RowLocation { table: "", id: String::new() };
        let finding = nowhere.finding(ImportOutcome::TableLeftOut, "", "", reason);
        self.add(Finding { table: table.to_owned(), ..finding });
    }

    pub fn add(&mut self, finding: Finding) {
        let Finding { table, id, outcome, column, value, reason } = finding;
        let value: String =
            secret::shown(&table, &column, &value).chars().take(VALUE_MAX).collect();
        let cells = [&*table, &id, outcome.as_str(), &column, &value, &reason].map(Cell::text);
        if self.written.is_ok() {
            self.written = self.file.write_all(sheet::lines([cells]).as_bytes());
        }
        let counts = self.tables.entry(table).or_default();
        counts.left_out += u64::from(outcome == ImportOutcome::RowLeftOut);
        let kind = (outcome, column, reason);
        if counts.kinds.len() < KINDS_MAX || counts.kinds.contains_key(&kind) {
            *counts.kinds.entry(kind).or_default() += 1;
        } else {
            counts.others += 1;
        }
    }

    /// Completes the file, and returns the summary.
    pub fn finish(mut self) -> io::Result<String> {
        self.written?;
        self.file.flush()?;
        let mut summary = String::new();
        let (read, unread): (Vec<_>, Vec<_>) = self.tables.iter().partition(|(_, c)| c.rows > 0);
        for (table, counts) in read.into_iter().chain(unread) {
            for line in counts.lines(table) {
                let _ = writeln!(summary, "{}", printable::line(&line));
            }
        }
        Ok(summary)
    }
}

impl Counts {
    fn lines(&self, table: &str) -> Vec<String> {
        let mut lines = Vec::new();
        if self.rows > 0 {
            let carried = self.rows.saturating_sub(self.left_out);
            let version = self.version.map_or(String::new(), |v| format!(" (version {v})"));
            lines.push(format!("{table}{version}: {carried} of {} rows carried over", self.rows));
        }
        for ((outcome, column, reason), count) in &self.kinds {
            let column = if column.is_empty() { String::new() } else { format!(" ({column})") };
            lines.push(match outcome {
                ImportOutcome::TableLeftOut => format!("{table}: left out: {reason}"),
                ImportOutcome::RowLeftOut => format!("  {count} left out{column}: {reason}"),
                ImportOutcome::Changed => format!("  {count} in part{column}: {reason}"),
            });
        }
        if self.others > 0 {
            lines.push(format!("  {} further findings", self.others));
        }
        lines
    }
}
