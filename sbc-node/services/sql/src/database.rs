//! The client of a database of either kind, its rows and its errors.

use std::panic::AssertUnwindSafe;

use anyhow::anyhow;
use futures_util::FutureExt as _;

use crate::config::{DatabaseConfig, Dialect};
use crate::{mysql, postgres};

/// Checks an address. Returns whether it requires TLS (`sslmode=require`).
///
/// # Errors
/// The mistake in the address, without its contents.
pub fn check(address: &str) -> Result<bool, String> {
    match Dialect::of(address) {
        Dialect::Postgres => postgres::check(address),
        Dialect::Mysql => mysql::check(address),
    }
}

/// Whether a statement fails on its values, so that it may succeed with others: by their types, by
/// a constraint, a missing partition or a trigger, or because they take too long. All other errors
/// concern the server, the table or the statement itself.
pub fn is_about_data(error: &anyhow::Error) -> bool {
    postgres::is_about_data(error) || mysql::is_about_data(error)
}

/// Whether the database cannot read a value of a query as the type of its column. MySQL has no such
/// error: the query has no rows.
pub fn is_about_argument(error: &anyhow::Error) -> bool {
    postgres::is_about_argument(error)
}

/// An error as one line for operators.
pub fn reason(error: &anyhow::Error) -> String {
    postgres::answer(error).unwrap_or_else(|| format!("{error:#}")).replace('\n', " ")
}

/// A small pool of connections. The caller bounds the time of each method by dropping its future;
/// the statement is then cancelled at the server, and its connection is never used again.
///
/// `$1`, `$2` … in a statement are the values, in any order and number. MySQL also takes `?` for
/// the next value.
pub struct Database(Driver);

enum Driver {
    Postgres(postgres::Client),
    Mysql(mysql::Client),
}

impl Database {
    /// Connects at the first query, not here.
    ///
    /// # Errors
    /// The address or the file of authorities is invalid.
    pub fn new(config: &DatabaseConfig) -> anyhow::Result<Database> {
        Ok(Database(match config.dialect() {
            Dialect::Postgres => Driver::Postgres(postgres::Client::new(config)?),
            Dialect::Mysql => Driver::Mysql(mysql::Client::new(config)?),
        }))
    }

    /// Runs a query and returns its first row.
    ///
    /// # Errors
    /// The database has not answered, or refuses the query.
    pub async fn row(&self, query: &str, values: &[&str]) -> anyhow::Result<Option<Row>> {
        Ok(self.first_rows(query, values, 1).await?.pop())
    }

    /// Runs a query without values, and passes each row on as it arrives.
    ///
    /// # Errors
    /// As for [`Database::row`], or the error of `each`.
    pub async fn each_row(
        &self,
        query: &str,
        mut each: impl FnMut(Row) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        match &self.0 {
            Driver::Postgres(client) => {
                guarded(client.each_row(query, |row| each(Row(Cells::Postgres(row))))).await
            }
            Driver::Mysql(client) => {
                guarded(client.each_row(query, |row| each(Row(Cells::Mysql(row))))).await
            }
        }
    }

    /// Runs a query and returns up to `max` rows.
    ///
    /// # Errors
    /// As for [`Database::row`].
    pub async fn first_rows(
        &self,
        query: &str,
        values: &[&str],
        max: usize,
    ) -> anyhow::Result<Vec<Row>> {
        Ok(match &self.0 {
            Driver::Postgres(client) => {
                let rows = guarded(client.rows(query, values, max)).await?;
                rows.into_iter().map(|row| Row(Cells::Postgres(row))).collect()
            }
            Driver::Mysql(client) => {
                let rows = guarded(client.rows(query, values, max)).await?;
                rows.into_iter().map(|row| Row(Cells::Mysql(row))).collect()
            }
        })
    }

    /// Narrows the rows that a query has `found` to those that it also finds if `$1` is compared
    /// byte by byte. The usual collations of MySQL ignore case, accents and trailing spaces.
    ///
    /// # Errors
    /// As for [`Database::row`].
    pub async fn exact_rows(
        &self,
        query: &str,
        values: &[&str],
        found: Vec<Row>,
    ) -> anyhow::Result<Vec<Row>> {
        let Driver::Mysql(client) = &self.0 else { return Ok(found) };
        let rows = guarded(client.exact_rows(query, values, found.len())).await?;
        Ok(rows.into_iter().map(|row| Row(Cells::Mysql(row))).collect())
    }

    /// Runs a statement, at most once.
    ///
    /// # Errors
    /// As for [`Database::row`].
    pub async fn execute(&self, statement: &str, values: &[&str]) -> anyhow::Result<()> {
        match &self.0 {
            Driver::Postgres(client) => guarded(client.execute(statement, values)).await,
            Driver::Mysql(client) => guarded(client.execute(statement, values)).await,
        }
    }

    /// Inserts the CDRs that a table does not have, by the names of its columns; other columns keep
    /// their defaults. The records are JSON objects. Those that have arrived are removed from
    /// `records`, also if another one fails. `table` has only letters, digits, `_` and `.`.
    ///
    /// # Errors
    /// As for [`Database::row`].
    pub async fn insert(&self, table: &str, records: &mut Vec<String>) -> anyhow::Result<()> {
        match &self.0 {
            Driver::Postgres(client) => guarded(client.insert(table, records)).await?,
            Driver::Mysql(client) => guarded(client.insert(table, records)).await?,
        }
        records.clear();
        Ok(())
    }
}

/// The drivers panic at some malformed answers, which must not end the task of a sink or a deck.
async fn guarded<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let result = AssertUnwindSafe(work).catch_unwind().await;
    result.unwrap_or_else(|_| Err(anyhow!("the answer is malformed")))
}

/// A row of an answer. No `Debug`: it may hold credentials.
pub struct Row(Cells);

enum Cells {
    Postgres(postgres::Row),
    Mysql(mysql::Row),
}

impl Row {
    /// The number of columns.
    pub fn width(&self) -> usize {
        match &self.0 {
            Cells::Postgres(row) => row.width(),
            Cells::Mysql(row) => row.width(),
        }
    }

    /// The position of the first column with this name.
    pub fn position(&self, name: &str) -> Option<usize> {
        match &self.0 {
            Cells::Postgres(row) => row.position(name),
            Cells::Mysql(row) => row.position(name),
        }
    }

    /// A column as text; `None` for NULL. Times are UTC in the form of RFC 3339.
    ///
    /// # Errors
    /// The column is missing, or has a type without an obvious text.
    pub fn text(&self, column: usize) -> anyhow::Result<Option<String>> {
        match &self.0 {
            Cells::Postgres(row) => row.text(column),
            Cells::Mysql(row) => row.text(column),
        }
    }
}
