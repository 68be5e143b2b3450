//! The tables of the old server under their standard names, wherever it keeps them.

mod db_text;
mod dispatcher_list;
mod sql;
mod sqlite;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use sbc_files::tables::Text;

use self::db_text::DbText;
use self::dispatcher_list::DispatcherList;
use self::sql::Database;
use self::sqlite::Sqlite;
use crate::options::{TableName, TableOptions};
use crate::source::{Cells, Source, Table};

const FORMS: &str = "--database is a URL of mysql://, postgres://, sqlite:// or text://";

#[derive(Default)]
pub(crate) struct Installation {
    sources: Vec<Box<dyn Source>>,
    /// By the names under which the converters see them, in lower case.
    tables: BTreeMap<String, Stored>,
}

/// A table under its own name.
#[derive(Clone)]
struct Stored {
    /// The index of its source.
    source: usize,
    table: Table,
}

impl Installation {
    pub(crate) fn open(options: &TableOptions) -> anyhow::Result<Installation> {
        let mut installation = Installation::default();
        if let Some(url) = &options.database {
            installation.add(open_database(url.trim(), options)?)?;
            installation.rename(options.table_prefix.as_deref(), &options.table)?;
        }
        if let Some(path) = &options.dispatcher_list {
            let list = DispatcherList::of(&read_text(path)?);
            // A program may be rewriting the file.
            ensure!(!list.is_empty(), "--dispatcher-list: {} has no destination", path.display());
            installation.add(Box::new(list))?;
        }
        Ok(installation)
    }

    /// Adds the tables of a source, which replace those of the same names.
    fn add(&mut self, mut source: Box<dyn Source>) -> anyhow::Result<()> {
        for table in source.tables()? {
            let name = table.name.to_lowercase();
            self.tables.insert(name, Stored { source: self.sources.len(), table });
        }
        self.sources.push(source);
        Ok(())
    }

    /// Gives tables their standard names. They replace tables that have these names.
    fn rename(&mut self, prefix: Option<&str>, names: &[TableName]) -> anyhow::Result<()> {
        let mut renames: Vec<(String, String)> = Vec::new();
        if let Some(prefix) = prefix.map(str::to_lowercase) {
            let rename = |own: &String| Some((own.strip_prefix(&prefix)?.to_owned(), own.clone()));
            renames.extend(self.tables.keys().filter_map(rename));
            ensure!(!renames.is_empty(), "--table-prefix: no table begins with {prefix}");
        }
        for TableName { standard, own } in names {
            ensure!(self.tables.contains_key(own), "--table: the account sees no table {own}");
            renames.retain(|(_, other)| other != own);
            renames.push((standard.clone(), own.clone()));
        }
        // All tables leave their names first, because two may swap them.
        let take = |(standard, own): (String, String)| Some((standard, self.tables.remove(&own)?));
        let renamed: Vec<_> = renames.into_iter().filter_map(take).collect();
        self.tables.extend(renamed);
        Ok(())
    }

    fn find(&mut self, table: &Table) -> anyhow::Result<(&mut dyn Source, &Table)> {
        let stored = self.tables.get(&table.name).context("there is no such table")?;
        Ok((self.sources[stored.source].as_mut(), &stored.table))
    }
}

impl Source for Installation {
    fn tables(&mut self) -> anyhow::Result<Vec<Table>> {
        let shown = |(name, stored): (&String, &Stored)| Table {
            name: name.clone(),
            columns: stored.table.columns.clone(),
        };
        Ok(self.tables.iter().map(shown).collect())
    }

    fn read(&mut self, table: &Table, each: &mut dyn FnMut(Cells)) -> anyhow::Result<()> {
        let (source, table) = self.find(table)?;
        source.read(table, each)
    }

    fn has_rows(&mut self, table: &Table) -> anyhow::Result<bool> {
        let (source, table) = self.find(table)?;
        source.has_rows(table)
    }
}

/// Opens the database of a `db_url`, or of a bare path. No error quotes the URL of a server, which
/// may hold a password.
fn open_database(url: &str, options: &TableOptions) -> anyhow::Result<Box<dyn Source>> {
    let (scheme, path) = match url.split_once("://").filter(|(scheme, _)| !scheme.contains('=')) {
        Some((scheme, path)) => (scheme.to_ascii_lowercase(), path),
        None if Path::new(url).is_dir() => ("text".to_owned(), url),
        None if Path::new(url).exists() => ("sqlite".to_owned(), url),
        None if url.contains('=') => ("postgres".to_owned(), url),
        None => bail!("there is no such file: {FORMS}"),
    };
    let has_login = options.password_file.is_some() || options.ca.is_some();
    match &*scheme {
        "mysql" | "mariadb" | "postgres" | "postgresql" => {
            Ok(Box::new(Database::open(url, options)?))
        }
        "sqlite" | "text" if has_login => bail!("--password-file and --ca are for a server"),
        "sqlite" => Ok(Box::new(Sqlite::open(Path::new(path))?)),
        "text" => Ok(Box::new(DbText::open(Path::new(path))?)),
        _ => bail!(FORMS),
    }
}

/// Reads a file in any usual encoding.
pub(crate) fn read_text(path: &Path) -> anyhow::Result<String> {
    let text = std::fs::read(path).map_err(|error| error.to_string()).and_then(Text::of);
    let text = text.map_err(anyhow::Error::msg);
    Ok(text.with_context(|| format!("cannot read {}", path.display()))?.text)
}
