//! An import under way: hands the rows of a table to its converter, and reports what that leaves.

use std::path::Path;

use anyhow::Context as _;
use hashbrown::{HashMap, HashSet};

use crate::plan::Plan;
use crate::report::Report;
use crate::row::{Row, Skip};
use crate::source::{Source, Table};

/// The program that the database belongs to. Some columns of the same name differ in meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Server {
    Kamailio,
    #[value(name = "opensips")]
    OpenSips,
}

pub struct Import<'s> {
    source: &'s mut dyn Source,
    /// By their names in lower case.
    tables: HashMap<String, Table>,
    /// Tables that a converter has asked for.
    taken: HashSet<&'static str>,
    pub server: Server,
    pub plan: Plan,
    pub report: Report,
}

impl<'s> Import<'s> {
    /// Begins an import whose files go into `directory`.
    pub fn new(
        source: &'s mut dyn Source,
        server: Server,
        directory: &Path,
    ) -> anyhow::Result<Import<'s>> {
        let tables = source.tables()?.into_iter().map(|t| (t.name.to_lowercase(), t)).collect();
        let (plan, report) = (Plan::new(directory), Report::create(directory)?);
        Ok(Import { source, tables, taken: HashSet::new(), server, plan, report })
    }

    pub fn has_table(&self, table: &str) -> bool {
        self.tables.contains_key(table)
    }

    pub fn has_column(&self, table: &str, column: &str) -> bool {
        let columns = self.tables.get(table).map_or(&[][..], |table| &table.columns);
        columns.iter().any(|own| own.eq_ignore_ascii_case(column))
    }

    /// Converts each row of a table, if the database has it. A table that lacks one of the `needed`
    /// columns is reported and left out. An error is one of the database, and ends the import.
    pub fn read(
        &mut self,
        name: &'static str,
        needed: &[&str],
        mut convert: impl FnMut(&Row<'_>, &mut Plan) -> Result<(), Skip>,
    ) -> anyhow::Result<()> {
        let Some(table) = self.tables.get(name) else { return Ok(()) };
        self.taken.insert(name);
        let context = || format!("cannot read the table {name}");
        if let Some(missing) = needed.iter().find(|column| !self.has_column(name, column)) {
            if self.source.has_rows(table).with_context(context)? {
                self.report.skip_table(name, format!("it has no column {missing}"));
            }
            return Ok(());
        }
        let columns: Vec<String> = table.columns.iter().map(|c| c.to_lowercase()).collect();
        let mut rows = 0;
        let read = self.source.read(table, &mut |cells| {
            rows += 1;
            let row = Row::new(name, &columns, rows, cells);
            let result = convert(&row, &mut self.plan);
            row.findings(result).into_iter().for_each(|finding| self.report.add(finding));
        });
        self.report.count(name, rows);
        read.with_context(context)
    }
}
