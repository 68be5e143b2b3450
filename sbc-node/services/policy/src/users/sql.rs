//! Users from PostgreSQL, MySQL or MariaDB: one query for one user.

use std::time::Duration;

use anyhow::Context as _;
use sbc_contract::registrar::AskUser;
use sbc_sql::{Database, DatabaseConfig, Row};

use super::account::{self, Account, AccountUser, Login};

/// The queries for the table of Kamailio and OpenSIPS, whose columns differ between versions.
const SUBSCRIBER: &str = "SELECT * FROM subscriber WHERE username = $1";
const SUBSCRIBER_OF_TENANT: &str =
    "SELECT * FROM subscriber WHERE username = $1 AND lower(domain) = $2";
/// The columns that can prove a user.
const CREDENTIALS: [&str; 5] = ["ha1_md5", "ha1_sha256", "password", "ha1", "ha1b"];
/// Rows of one name that are looked at, one for each domain.
const ROWS_MAX: usize = 256;

/// `[registrar.sql]`; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SqlConfig {
    pub database: DatabaseConfig,
    /// `$1` is the name, `$2` the realm. `None` reads the table `subscriber`.
    pub query: Option<String>,
    /// Longest time for connecting and the answer together.
    pub wait: Duration,
}

/// A client of the database.
pub(super) struct Sql {
    database: Database,
    query: Option<String>,
    wait: Duration,
}

impl Sql {
    /// Connects at the first query, not here.
    ///
    /// # Errors
    /// The connection string is invalid.
    pub(super) fn new(config: &SqlConfig) -> anyhow::Result<Sql> {
        let database = Database::new(&config.database)?;
        Ok(Sql { database, query: config.query.clone(), wait: config.wait })
    }

    /// The time that an answer may take.
    pub(super) fn wait(&self) -> Duration {
        self.wait
    }

    /// Looks up a user.
    ///
    /// # Errors
    /// The database has not answered. The caller bounds the time by [`Sql::wait`].
    pub(super) async fn find(&self, ask: &AskUser) -> anyhow::Result<Option<AccountUser>> {
        let found = self.find_as(ask, Login { name: &ask.name, domain: None }).await?;
        match (found, ask.name.rsplit_once('@')) {
            (None, Some((name, domain))) => {
                self.find_as(ask, Login { name, domain: Some(domain) }).await
            }
            (found, _) => Ok(found),
        }
    }

    async fn find_as(
        &self,
        ask: &AskUser,
        login: Login<'_>,
    ) -> anyhow::Result<Option<AccountUser>> {
        let default = if ask.is_tenant { SUBSCRIBER_OF_TENANT } else { SUBSCRIBER };
        let (query, values) = (self.query.as_deref().unwrap_or(default), [login.name, &ask.realm]);
        let mut rows = self.database.first_rows(query, &values, ROWS_MAX).await?;
        let Some(first) = rows.first() else { return Ok(None) };
        let has_credentials = CREDENTIALS.iter().any(|name| first.position(name).is_some());
        // The row does not say whose it is, so the database has to compare the name exactly.
        if read(first)?.username.is_none() {
            rows = self.database.exact_rows(query, &values, rows).await?;
        }
        let accounts = rows.iter().map(read).collect::<anyhow::Result<Vec<_>>>()?;
        let mut found = account::choose(&accounts, ask, login);
        if let Some(found) = &mut found
            && !has_credentials
        {
            found.mistake =
                Some(format!("there is none of the columns {}", CREDENTIALS.join(", ")));
        }
        Ok(found)
    }
}

fn read(row: &Row) -> anyhow::Result<Account> {
    Account::read(|name| {
        let Some(at) = row.position(name) else { return Ok(None) };
        Ok(Some(row.text(at).with_context(|| name.to_owned())?.unwrap_or_default()))
    })
}
