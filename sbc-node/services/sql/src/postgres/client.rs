//! A small pool of connections to PostgreSQL. A query whose caller gives up is cancelled.
//!
//! Statements have no names: PgBouncer with transaction pooling gives each transaction another
//! connection to the server, which does not know what was prepared on the one before. Values go as
//! text, and the server reads them as the type that the query needs.

use std::error::Error as StdError;
use std::pin::pin;
use std::time::Duration;

use anyhow::anyhow;
use bytes::BytesMut;
use deadpool::Runtime;
use deadpool::managed::{Object, Pool, PoolError};
use futures_util::TryStreamExt as _;
use tokio_postgres::config::{Host, SslMode};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{Format, IsNull, ToSql, Type};

use super::session::{Connector, Session};
use super::text::Row;
use crate::config::{DatabaseConfig, Dialect};
use crate::{limits, placeholders};

/// Longest time to cancel a query whose caller has given up.
const CANCEL_WITHIN: Duration = Duration::from_secs(2);

/// A client of a database.
pub(crate) struct Client {
    pool: Pool<Connector>,
}

/// Checks a connection string. Returns whether it requires TLS (`sslmode=require`).
///
/// # Errors
/// The mistake in the string, without its contents.
pub(crate) fn check(address: &str) -> Result<bool, String> {
    let config = super::address::parse(address)?;
    let secure = config.get_ssl_mode() == SslMode::Require;
    let unix = config.get_hosts().iter().any(|host| matches!(host, Host::Unix(_)));
    match secure && unix {
        true => Err("sslmode=require needs a host, not a unix socket".to_owned()),
        false => Ok(secure),
    }
}

/// A value as text. The server reads it as the type that the query needs at its place.
#[derive(Debug)]
struct Text<'a>(&'a str);

impl ToSql for Text<'_> {
    fn to_sql(
        &self,
        _: &Type,
        out: &mut BytesMut,
    ) -> Result<IsNull, Box<dyn StdError + Sync + Send>> {
        out.extend_from_slice(self.0.as_bytes());
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn encode_format(&self, _: &Type) -> Format {
        Format::Text
    }

    tokio_postgres::types::to_sql_checked!();
}

/// The values of a query with their types. The type of one that the query does not use cannot be
/// inferred.
fn typed<'a>(query: &str, values: &'a [Text<'a>]) -> Vec<(&'a (dyn ToSql + Sync), Type)> {
    let used = placeholders::find(query, Dialect::Postgres);
    let is_used = |position: usize| used.iter().any(|found| found.number == Some(position));
    let kind = |position: usize| if is_used(position) { Type::UNKNOWN } else { Type::TEXT };
    let typed = |(at, value): (usize, &'a Text<'a>)| (value as &(dyn ToSql + Sync), kind(at + 1));
    values.iter().enumerate().map(typed).collect()
}

pub(crate) fn is_about_data(error: &anyhow::Error) -> bool {
    // Classes of SQLSTATE (PostgreSQL, appendix A). 57014: beyond `statement_timeout`.
    const CLASSES: [&str; 9] = ["09", "21", "22", "23", "38", "39", "44", "54", "P0"];
    let code = error.downcast_ref::<tokio_postgres::Error>().and_then(tokio_postgres::Error::code);
    code.is_some_and(|code| {
        code.code() == "57014" || CLASSES.iter().any(|class| code.code().starts_with(class))
    })
}

pub(crate) fn is_about_argument(error: &anyhow::Error) -> bool {
    let code = error.downcast_ref::<tokio_postgres::Error>().and_then(tokio_postgres::Error::code);
    let codes = [SqlState::INVALID_TEXT_REPRESENTATION, SqlState::NUMERIC_VALUE_OUT_OF_RANGE];
    code.is_some_and(|code| codes.contains(code))
}

/// The message of the server, without the values of rows; `None` for other errors.
pub(crate) fn answer(error: &anyhow::Error) -> Option<String> {
    let answer = error.downcast_ref::<tokio_postgres::Error>()?.as_db_error()?;
    let mut text = format!("{} (SQLSTATE {})", answer.message(), answer.code().code());
    if let Some(hint) = answer.hint() {
        text.push_str(": ");
        text.push_str(hint);
    }
    Some(text)
}

impl Client {
    pub(crate) fn new(config: &DatabaseConfig) -> anyhow::Result<Client> {
        let pool = Pool::builder(Connector::new(config)?)
            .max_size(config.connections)
            .runtime(Runtime::Tokio1)
            .wait_timeout(Some(config.wait))
            .build()?;
        Ok(Client { pool })
    }

    /// Runs a query and returns up to `max` rows.
    pub(crate) async fn rows(
        &self,
        query: &str,
        values: &[&str],
        max: usize,
    ) -> anyhow::Result<Vec<Row>> {
        let mut first = Vec::new();
        // The next user of the connection would have to wait for rows that are not read.
        let keep = |row, _: &Session| {
            if first.len() < max {
                first.push(row);
            }
            Ok(())
        };
        self.query(query, values, keep).await?;
        Ok(first)
    }

    pub(crate) async fn each_row(
        &self,
        query: &str,
        mut each: impl FnMut(Row) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let pass =
            |row, session: &Session| limits::note_row(&session.meter).and_then(|()| each(row));
        self.query(query, &[], pass).await
    }

    async fn query(
        &self,
        query: &str,
        values: &[&str],
        mut each: impl FnMut(Row, &Session) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let busy = self.busy().await?;
        let Some(session) = &busy.session else { return Ok(()) };
        let values: Vec<Text<'_>> = values.iter().map(|value| Text(value)).collect();
        let read = async {
            let mut rows =
                pin!(session.client.query_typed_raw(query, typed(query, &values)).await?);
            while let Some(row) = rows.try_next().await? {
                each(Row(row), session)?;
            }
            Ok(())
        };
        let read = read.await;
        busy.done(read)
    }

    pub(crate) async fn insert(&self, table: &str, records: &[String]) -> anyhow::Result<()> {
        super::table::insert(self, table, records).await
    }

    pub(crate) async fn execute(&self, statement: &str, values: &[&str]) -> anyhow::Result<()> {
        let busy = self.busy().await?;
        let Some(session) = &busy.session else { return Ok(()) };
        let values: Vec<Text<'_>> = values.iter().map(|value| Text(value)).collect();
        let rows = session.client.execute_typed(statement, &typed(statement, &values)).await;
        busy.done(rows.map(|_| ()).map_err(Into::into))
    }

    async fn busy(&self) -> anyhow::Result<Busy> {
        // Connect in a task, so that the next query gets the connection if this one is cancelled.
        let pool = self.pool.clone();
        let session = match tokio::spawn(async move { pool.get().await }).await? {
            Ok(session) => session,
            // As a text, because the SQLSTATE of a login says nothing about a statement.
            Err(PoolError::Backend(error)) => return Err(anyhow!("{error:#}")),
            Err(other) => return Err(anyhow!("{other}")),
        };
        session.meter.note_request();
        Ok(Busy { session: Some(session), pool: self.pool.clone() })
    }
}

/// A connection in use. If it is dropped before its answer came, the query is cancelled and the
/// connection closed: otherwise its next user would have to wait for that answer. PgBouncer refuses
/// `statement_timeout` at the start of a connection, and would pass one that is set later on to
/// other clients.
struct Busy {
    session: Option<Object<Connector>>,
    pool: Pool<Connector>,
}

impl Busy {
    /// The query is over, also if the server has refused it. A cancel request would then hit whatever
    /// runs next on that connection, which behind PgBouncer is the query of another client.
    fn done(mut self, result: anyhow::Result<()>) -> anyhow::Result<()> {
        match (result, &self.session) {
            (Err(error), Some(session)) if answer(&error).is_none() => {
                Err(session.meter.explain(error))
            }
            (answered, _) => {
                self.session = None;
                answered
            }
        }
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let Some(session) = self.session.take().map(Object::take) else { return };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let pool = self.pool.clone();
        runtime.spawn(async move {
            // A server that is gone has nothing to cancel.
            let _ = tokio::time::timeout(CANCEL_WITHIN, pool.manager().cancel(&session)).await;
        });
    }
}
