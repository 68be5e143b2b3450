//! One row of a table. It remembers which columns were read, so that the others can be reported.

use std::cell::{Cell, RefCell};
use std::str::FromStr;

use crate::columns::{self, AddedCells};
use crate::report::{Finding, ImportOutcome, RowLocation};
use crate::source::Cells;
use crate::text;

/// The reason why a row is left out. It must not quote the row: the report adds the column's value,
/// and the summary counts equal reasons.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Skip {
    pub column: &'static str,
    pub reason: String,
}

impl Skip {
    /// `column` is empty if the reason concerns the whole row.
    pub fn new(column: &'static str, reason: impl Into<String>) -> Skip {
        Skip { column, reason: reason.into() }
    }
}

/// Columns are named in lower case. A column that the table lacks reads like NULL.
pub struct Row<'t> {
    table: &'static str,
    columns: &'t [String],
    /// From 1.
    position: u64,
    cells: Vec<String>,
    used: Vec<Cell<bool>>,
    notes: RefCell<Vec<Skip>>,
}

impl<'t> Row<'t> {
    pub(crate) fn new(
        table: &'static str,
        columns: &'t [String],
        position: u64,
        cells: Cells,
    ) -> Row<'t> {
        let cells = cells.into_iter().map(|cell| cell.map(text::decode).unwrap_or_default());
        let used = vec![Cell::new(false); columns.len()];
        Row { table, columns, position, cells: cells.collect(), used, notes: RefCell::default() }
    }

    /// Whether the table has this column.
    pub fn has(&self, column: &str) -> bool {
        self.index(column).is_some()
    }

    /// The text without blanks around it; empty for NULL.
    pub fn text(&self, column: &str) -> &str {
        self.exact(column).trim()
    }

    /// The text with its blanks, as a password or a regular expression needs it.
    pub fn exact(&self, column: &str) -> &str {
        self.ignore(&[column]);
        self.peek(column)
    }

    /// `None` for NULL and for an empty text.
    pub fn number<T: FromStr>(&self, column: &'static str) -> Result<Option<T>, Skip> {
        match self.text(column) {
            "" => Ok(None),
            text => match text.parse() {
                Ok(number) => Ok(Some(number)),
                Err(_) => Err(Skip::new(column, "not a number that this column can have")),
            },
        }
    }

    /// Keeps columns out of the report that change nothing, such as time stamps.
    pub fn ignore(&self, columns: &[&str]) {
        for index in columns.iter().filter_map(|column| self.index(column)) {
            self.used[index].set(true);
        }
    }

    /// Reports that the row is carried over without this column, or with another meaning of it.
    pub fn note(&self, column: &'static str, reason: impl Into<String>) {
        self.ignore(&[column]);
        self.notes.borrow_mut().push(Skip::new(column, reason));
    }

    /// The columns that the operator has added.
    pub fn added(&self) -> AddedCells {
        let all = self.columns.iter().zip(&self.cells);
        let added = all.filter(|(column, _)| columns::is_added(self.table, column));
        added.map(|(column, cell)| (column.clone(), cell.trim().to_owned())).collect()
    }

    /// The row's name in the report, for a finding that shows only after the table has been read.
    pub fn location(&self) -> RowLocation {
        let id = match self.id_column().map(|column| self.peek(column)) {
            None | Some("") => format!("row {}", self.position),
            Some(id) => id.to_owned(),
        };
        RowLocation { table: self.table, id }
    }

    /// The findings about the row, once its converter has returned `result`.
    pub(crate) fn findings(&self, result: Result<(), Skip>) -> Vec<Finding> {
        let finding = |outcome, skip: Skip| {
            self.location().finding(outcome, skip.column, self.peek(skip.column), skip.reason)
        };
        if let Err(skip) = result {
            return vec![finding(ImportOutcome::RowLeftOut, skip)];
        }
        let notes = self.notes.take().into_iter();
        let mut findings: Vec<_> =
            notes.map(|note| finding(ImportOutcome::Changed, note)).collect();
        for ((column, cell), used) in self.columns.iter().zip(&self.cells).zip(&self.used) {
            if used.get() || Some(column.as_str()) == self.id_column() {
                continue;
            }
            // In a standard column, these mean "none". In an added one, they may mean "off".
            let reason =
                match (matches!(cell.trim(), "" | "0"), columns::is_added(self.table, column)) {
                    (true, false) => continue,
                    (true, true) => {
                        "an added column is empty or 0: only the script knows what that means"
                    }
                    (false, _) => "the SBC has nothing that corresponds to this column",
                };
            // A column that no converter knows may hold a secret, so its value is not shown.
            findings.push(self.location().finding(ImportOutcome::Changed, column, "", reason));
        }
        findings
    }

    fn id_column(&self) -> Option<&'static str> {
        ["id", "ruleid", "gwid"].into_iter().find(|column| self.has(column))
    }

    fn index(&self, column: &str) -> Option<usize> {
        self.columns.iter().position(|own| own == column)
    }

    fn peek(&self, column: &str) -> &str {
        self.index(column).and_then(|index| self.cells.get(index)).map_or("", String::as_str)
    }
}
