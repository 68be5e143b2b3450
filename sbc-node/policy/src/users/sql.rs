//! Users from PostgreSQL: one query for one user.

use std::sync::Arc;
use std::time::Duration;

use sbc_core::registrar::{AskUser, DirectoryReply, User};
use tokio_postgres::Row;

use crate::database::{Database, DatabaseConfig};

/// `[registrar.sql]`; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SqlConfig {
    pub database: DatabaseConfig,
    /// `$1` is the name, `$2` the realm.
    pub query: String,
    /// Longest time for connecting and the answer together.
    pub wait: Duration,
}

/// A client of the database.
pub struct Sql {
    database: Database,
    query: String,
    wait: Duration,
}

impl Sql {
    /// Connects at the first question, not here.
    ///
    /// # Errors
    /// The connection string is invalid.
    pub fn new(config: &SqlConfig) -> anyhow::Result<Sql> {
        let database = Database::new(&config.database)?;
        Ok(Sql { database, query: config.query.clone(), wait: config.wait })
    }

    /// The time that an answer may take.
    pub fn wait(&self) -> Duration {
        self.wait
    }

    /// Looks up a user.
    ///
    /// # Errors
    /// The database has not answered. The caller bounds the time by [`Sql::wait`].
    pub async fn find(&self, ask: &AskUser) -> anyhow::Result<DirectoryReply> {
        let row = self.database.row(&self.query, &[&ask.name, &ask.realm]).await?;
        let user = row.map(|row| user(&row)).transpose()?;
        Ok(user.map_or(DirectoryReply::Nobody, |user| DirectoryReply::User(Arc::new(user))))
    }
}

/// Reads the columns `ha1_md5`, `ha1_sha256`, `addresses` (separated by commas) and `caller_id`. Each
/// may be missing or null.
fn user(row: &Row) -> anyhow::Result<User> {
    let text = |name: &str| -> anyhow::Result<Option<String>> {
        match row.columns().iter().position(|c| c.name() == name) {
            None => Ok(None),
            Some(at) => Ok(row.try_get::<_, Option<String>>(at)?),
        }
    };
    let ha1 = |name: &str| -> anyhow::Result<Option<Box<str>>> {
        Ok(text(name)?.map(|t| t.trim().to_ascii_lowercase().into()))
    };
    let addresses = text("addresses")?.unwrap_or_default();
    let aors = addresses.split(',').map(str::trim).filter(|a| a.contains('@'));
    Ok(User {
        md5: ha1("ha1_md5")?,
        sha256: ha1("ha1_sha256")?,
        aors: aors.map(Into::into).collect(),
        caller_id: text("caller_id")?.filter(|text| !text.is_empty()).map(Into::into),
        ..User::default()
    })
}
