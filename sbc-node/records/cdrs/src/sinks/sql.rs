//! Delivers CDRs into an SQL database.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use sbc_sql::{Database, DatabaseConfig, json_array};

use super::target::{Fault, Opening, Target, TargetConfig};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SqlConfig {
    pub database: DatabaseConfig,
    pub statement: Statement,
}

/// The statement by which records get into a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Statement {
    /// Into the table with this name.
    Table(String),
    /// By the operator's own statement, with `$1` for a JSON array of records.
    Own(String),
}

impl TargetConfig for SqlConfig {
    fn open(&self, _: Opening<'_>) -> anyhow::Result<Arc<dyn Target>> {
        let database = Database::new(&self.database)?;
        Ok(Arc::new(Sql { database, statement: self.statement.clone() }))
    }
}

struct Sql {
    database: Database,
    statement: Statement,
}

impl Target for Sql {
    fn deliver<'a>(&'a self, records: &'a mut Vec<String>) -> BoxFuture<'a, Result<(), Fault>> {
        Box::pin(async move {
            let delivery = match &self.statement {
                Statement::Table(table) => self.database.insert(table, records).await,
                Statement::Own(sql) => self.database.execute(sql, &[&json_array(records)]).await,
            };
            delivery.map_err(|error| match sbc_sql::is_about_data(&error) {
                true => Fault::Refused(sbc_sql::reason(&error)),
                false => Fault::Away(sbc_sql::reason(&error)),
            })?;
            records.clear();
            Ok(())
        })
    }
}
