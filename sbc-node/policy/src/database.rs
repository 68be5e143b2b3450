//! A small pool of connections to PostgreSQL. A query whose caller gives up is cancelled.
//!
//! Statements have no names: PgBouncer with transaction pooling gives each transaction another
//! connection to the server, which does not know what was prepared on the one before. Values go as
//! text, and the server reads them as the type that the query needs.

mod text;

use std::error::Error as StdError;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::BytesMut;
use deadpool_postgres::{Manager, ManagerConfig, Object, Pool, RecyclingMethod, Runtime};
use futures_util::TryStreamExt as _;
use rustls::{ClientConfig, RootCertStore};
use sbc_core::routing::Secret;
use tokio_postgres::Row;
use tokio_postgres::config::{Host, SslMode};
use tokio_postgres::types::{Format, IsNull, ToSql, Type};
use tokio_postgres_rustls::MakeRustlsConnect;

pub use text::text_at;

/// Longest time to cancel a query whose caller has given up.
const CANCEL_WITHIN: Duration = Duration::from_secs(2);
/// The idle time after which a connection is probed. Firewalls forget connections silently.
const PROBE_AFTER: Duration = Duration::from_secs(60);

/// The address of a database and its TLS settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseConfig {
    /// A connection string or `postgresql://` URL.
    pub address: Secret,
    /// CA certificates for the server's certificate; `None` for the system's. Used with
    /// `sslmode=require`.
    pub ca: Option<PathBuf>,
    pub connections: usize,
    /// Longest time for connecting.
    pub wait: Duration,
}

/// A client of a database.
pub struct Database {
    pool: Pool,
    /// `None` for connections without TLS.
    tls: Option<MakeRustlsConnect>,
}

/// Checks a connection string. Returns whether it requires TLS (`sslmode=require`).
///
/// # Errors
/// The mistake in the string, without its contents.
pub fn check(address: &str) -> Result<bool, String> {
    let config: tokio_postgres::Config = address.parse().map_err(|e| mistake(&e))?;
    let secure = config.get_ssl_mode() == SslMode::Require;
    let unix = config.get_hosts().iter().any(|host| matches!(host, Host::Unix(_)));
    match secure && unix {
        true => Err("sslmode=require needs a host, not a unix socket".to_owned()),
        false => Ok(secure),
    }
}

/// The mistake in a connection string. After a password with a space, the parser takes the rest of the
/// password for an option and quotes it. So only the messages about real options are passed on.
fn mistake(error: &tokio_postgres::Error) -> String {
    let why = cause(error);
    if why.contains("invalid value for option") || why.contains("unknown option `ssl") {
        return why;
    }
    "invalid connection string: an option is unknown, or a value with spaces lacks its '…'"
        .to_owned()
}

fn cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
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
    let kind = |place: usize| if uses(query, place) { Type::UNKNOWN } else { Type::TEXT };
    let typed = |(at, value): (usize, &'a Text<'a>)| (value as &(dyn ToSql + Sync), kind(at + 1));
    values.iter().enumerate().map(typed).collect()
}

/// Whether a query has the parameter `$place`.
fn uses(query: &str, place: usize) -> bool {
    let name = format!("${place}");
    let ends = |at: usize| !query[at + name.len()..].starts_with(|c: char| c.is_ascii_digit());
    query.match_indices(&name).any(|(at, _)| ends(at))
}

/// TLS to the database. Its certificate must chain to these authorities and name the host.
fn tls(roots: RootCertStore) -> Result<MakeRustlsConnect, rustls::Error> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(MakeRustlsConnect::new(config))
}

/// Whether a statement fails on its values, so that it may succeed with others: by their types, by
/// a constraint, a missing partition or a trigger, or because they take too long. All other errors
/// concern the server, the table or the statement itself.
pub fn is_about_data(error: &anyhow::Error) -> bool {
    // Classes of SQLSTATE (PostgreSQL, appendix A). 57014: beyond `statement_timeout`.
    const CLASSES: [&str; 9] = ["09", "21", "22", "23", "38", "39", "44", "54", "P0"];
    let code = error.downcast_ref::<tokio_postgres::Error>().and_then(tokio_postgres::Error::code);
    code.is_some_and(|code| {
        code.code() == "57014" || CLASSES.iter().any(|class| code.code().starts_with(class))
    })
}

/// An error as one line for operators: what the server says, without the values of rows.
pub fn reason(error: &anyhow::Error) -> String {
    let answer = error.downcast_ref::<tokio_postgres::Error>().and_then(|e| e.as_db_error());
    let Some(answer) = answer else { return format!("{error:#}") };
    let mut text = format!("{} (SQLSTATE {})", answer.message(), answer.code().code());
    if let Some(hint) = answer.hint() {
        text.push_str(": ");
        text.push_str(hint);
    }
    text.replace('\n', " ")
}

impl Database {
    /// Connects at the first query, not here.
    ///
    /// # Errors
    /// The connection string is invalid.
    pub fn new(config: &DatabaseConfig) -> anyhow::Result<Database> {
        let mut address: tokio_postgres::Config =
            config.address.expose().parse().context("the address of the database")?;
        address.connect_timeout(config.wait).application_name("sbc");
        address.keepalives_idle(address.get_keepalives_idle().min(PROBE_AFTER));
        let tls = match address.get_ssl_mode() {
            SslMode::Require => Some(tls(sbc_edge::transport::tls::roots(config.ca.as_deref())?)?),
            _ => None,
        };
        let recycling = ManagerConfig { recycling_method: RecyclingMethod::Fast };
        let manager = match &tls {
            Some(tls) => Manager::from_config(address, tls.clone(), recycling),
            None => Manager::from_config(address, tokio_postgres::NoTls, recycling),
        };
        let pool = Pool::builder(manager)
            .max_size(config.connections)
            .runtime(Runtime::Tokio1)
            .wait_timeout(Some(config.wait))
            .build()?;
        Ok(Database { pool, tls })
    }

    /// Runs a query and returns its first row. `$1`, `$2` … are the values; the query need not use
    /// all of them.
    ///
    /// # Errors
    /// The database has not answered, or refuses the query. The caller bounds the time.
    pub async fn row(&self, query: &str, values: &[&str]) -> anyhow::Result<Option<Row>> {
        let client = self.busy().await?;
        let Some(connection) = &client.client else { return Ok(None) };
        let values: Vec<Text<'_>> = values.iter().map(|value| Text(value)).collect();
        let first = async {
            let mut rows = pin!(connection.query_typed_raw(query, typed(query, &values)).await?);
            let first = rows.try_next().await?;
            // The next user of the connection would have to wait for the other rows. A stream that
            // has ended must not be polled.
            while first.is_some() && rows.try_next().await?.is_some() {}
            Ok(first)
        };
        let first = first.await;
        client.done(first)
    }

    /// Runs a query and returns all rows.
    ///
    /// # Errors
    /// The database has not answered, or refuses the query.
    pub async fn rows(&self, query: &str, values: &[&str]) -> anyhow::Result<Vec<Row>> {
        let client = self.busy().await?;
        let Some(connection) = &client.client else { return Ok(Vec::new()) };
        let values: Vec<Text<'_>> = values.iter().map(|value| Text(value)).collect();
        let rows = connection.query_typed(query, &typed(query, &values)).await;
        client.done(rows)
    }

    /// Runs a statement. Returns the number of rows that it has changed.
    ///
    /// # Errors
    /// As for [`Database::row`].
    pub async fn execute(&self, statement: &str, values: &[&str]) -> anyhow::Result<u64> {
        let client = self.busy().await?;
        let Some(connection) = &client.client else { return Ok(0) };
        let values: Vec<Text<'_>> = values.iter().map(|value| Text(value)).collect();
        let rows = connection.execute_typed(statement, &typed(statement, &values)).await;
        client.done(rows)
    }

    async fn busy(&self) -> anyhow::Result<Busy> {
        // Connect in a task, so that the next query gets the connection if this one is cancelled.
        let pool = self.pool.clone();
        let client = tokio::spawn(async move { pool.get().await }).await??;
        Ok(Busy { client: Some(client), tls: self.tls.clone() })
    }
}

/// A connection in use. If it is dropped before its answer came, the query is cancelled and the
/// connection closed: otherwise its next user would have to wait for that answer. PgBouncer refuses
/// `statement_timeout` at the start of a connection, and would pass one that is set later on to
/// other clients.
struct Busy {
    client: Option<Object>,
    tls: Option<MakeRustlsConnect>,
}

impl Busy {
    /// The query is over, also if the server has refused it. A cancel request would then hit whatever
    /// runs next on that connection, which behind PgBouncer is the query of another client.
    fn done<T>(mut self, result: Result<T, tokio_postgres::Error>) -> anyhow::Result<T> {
        let is_answered = result.as_ref().err().is_none_or(|error| error.as_db_error().is_some());
        if is_answered {
            self.client = None;
        }
        Ok(result?)
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let Some(client) = self.client.take().map(Object::take) else { return };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let (token, tls) = (client.cancel_token(), self.tls.take());
        runtime.spawn(async move {
            let cancelled = async {
                match tls {
                    Some(tls) => token.cancel_query(tls).await,
                    None => token.cancel_query(tokio_postgres::NoTls).await,
                }
            };
            // A server that is gone has nothing to cancel.
            let _ = tokio::time::timeout(CANCEL_WITHIN, cancelled).await;
            drop(client);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parameter_is_not_the_beginning_of_another_one() {
        assert!(uses("select $1", 1) && uses("select $10, $1::int", 1));
        assert!(!uses("select $10, $12", 1) && !uses("", 1));
    }
}
