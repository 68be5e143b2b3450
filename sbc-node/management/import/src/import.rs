//! An import under way: hands the rows of a table to its converter, and reports what that leaves.

use std::path::Path;

use anyhow::Context as _;
use hashbrown::{HashMap, HashSet};

use crate::plan::Plan;
use crate::report::Report;
use crate::row::{Row, Skip};
pub use crate::server::Server;
use crate::source::{Source, Table};
use crate::{modules, server};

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
        server: Option<Server>,
        directory: &Path,
    ) -> anyhow::Result<Import<'s>> {
        let tables = source.tables()?.into_iter().map(|t| (t.name.to_lowercase(), t)).collect();
        let (plan, report) = (Plan::new(directory), Report::create(directory)?);
        let taken = HashSet::new();
        let mut import = Import { source, tables, taken, server: Server::Kamailio, plan, report };
        import.server = server.unwrap_or_else(|| Server::of(&import));
        Ok(import)
    }

    pub fn has_table(&self, table: &str) -> bool {
        self.tables.contains_key(table)
    }

    /// Whether a table is there and not known to be empty.
    pub fn has_rows(&mut self, table: &str) -> bool {
        self.tables.get(table).is_some_and(|table| self.source.has_rows(table).unwrap_or(true))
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

    /// Passes the rows of a table that describes the others, and reports nothing about them.
    pub fn look_at(
        &mut self,
        name: &'static str,
        mut each: impl FnMut(&Row<'_>),
    ) -> anyhow::Result<()> {
        let Some(table) = self.tables.get(name) else { return Ok(()) };
        self.taken.insert(name);
        let columns: Vec<String> = table.columns.iter().map(|c| c.to_lowercase()).collect();
        self.source.read(table, &mut |cells| each(&Row::new(name, &columns, 0, cells)))
    }

    /// Reports the tables with rows that no converter has asked for.
    pub fn report_other_tables(&mut self) {
        let mut others: Vec<_> =
            self.tables.iter().filter(|(name, _)| !self.taken.contains(name.as_str())).collect();
        others.sort_by_key(|(name, _)| *name);
        for (name, table) in others {
            match self.source.has_rows(table) {
                Ok(true) => self.report.skip_table(&table.name, why_not_converted(name)),
                Ok(false) => {}
                Err(error) => self.report.skip_table(&table.name, format!("{error:#}")),
            }
        }
    }
}

fn why_not_converted(table: &str) -> &'static str {
    if let Some(advice) = modules::of_table(table) {
        return advice;
    }
    match table {
        "location" => "phones register again with the SBC (see --registrations)",
        "location_attrs" => "phones register again with the SBC",
        "acc" | "acc_cdrs" | "missed_calls" | "cdrs" => "old CDRs stay in this database",
        "dialog" | "dialog_vars" => "calls in progress end on the old server",
        "trusted" => "not converted: add its addresses to the sources of a trunk",
        _ if server::tables().any(|known| table.ends_with(known)) => {
            "not converted: if the old server uses it, give --table or --table-prefix"
        }
        _ => "not converted: the migration guide names the feature for its module",
    }
}
