//! A small pool of connections to MySQL. A statement whose caller gives up is killed.
//!
//! The driver's pool knows one server only, and waits for the answer to an abandoned statement
//! before it frees the connection's permit.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, OptsBuilder, Value};
use parking_lot::{Mutex, MutexGuard};
use sbc_stream::{Meter, Tls};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::address::Address;
use super::error::{Refusal, explained};
use super::relay::Route;
use super::row::Row;
use super::session;
use crate::config::DatabaseConfig;
use crate::limits::{self, ANSWER_BYTES_MAX};

/// Shortest time that a server gets for a login, which takes more round trips than a query.
const LOGIN_MIN: Duration = Duration::from_secs(3);
/// Longest time to kill a statement whose caller has given up. That takes a login, and the server
/// is likely to be slow just then.
const KILL_WITHIN: Duration = Duration::from_secs(15);
/// The part of that time in which the statement keeps its permit of the pool. After it, the permit
/// may serve another server.
const PERMIT_KEPT: Duration = Duration::from_secs(2);
/// Prepared statements of a connection. The server has one limit for those of all its clients.
const PREPARED_MAX: usize = 8;
/// The rows that are read of a statement of this crate. A table has 4,096 columns at most.
const OWN_ROWS_MAX: usize = 4_096;

pub(super) struct Pool {
    servers: Vec<Route>,
    must_write: bool,
    /// The server that has answered last, and is tried first.
    current: AtomicUsize,
    idle: Mutex<Vec<Session>>,
    permits: Arc<Semaphore>,
    wait: Duration,
}

pub(super) struct Session {
    pub(super) connection: Conn,
    pub(super) meter: Meter,
    /// A unique comment at the beginning of its statements.
    mark: String,
    /// The position of its server in the address.
    server: usize,
    statement_bytes_max: usize,
}

impl Pool {
    pub(super) fn new(config: &DatabaseConfig) -> anyhow::Result<Pool> {
        let address = Address::parse(config.address.expose()).map_err(anyhow::Error::msg)?;
        let mut tls = None;
        if address.is_secure {
            tls = Some(Tls::new(config.authorities()?)?);
        }
        // There is no handler for LOCAL INFILE, so a server cannot ask for a file.
        let options = OptsBuilder::default()
            .user(Some(&address.user))
            .pass(Some(&address.password).filter(|password| !password.is_empty()))
            .db_name(Some(&address.database).filter(|name| !name.is_empty()))
            .prefer_socket(false)
            .max_allowed_packet(Some(ANSWER_BYTES_MAX))
            // Only the driver's own pool needs this value. Without it the driver would ask the server.
            .wait_timeout(Some(0))
            .stmt_cache_size(PREPARED_MAX);
        let route = |server| Route { server, tls: tls.clone(), options: options.clone() };
        Ok(Pool {
            servers: address.servers.into_iter().map(route).collect(),
            must_write: address.must_write,
            current: AtomicUsize::new(0),
            idle: Mutex::default(),
            permits: Arc::new(Semaphore::new(config.connections)),
            wait: config.wait,
        })
    }

    /// An idle connection, which the server may have closed meanwhile, or else a new one.
    pub(super) async fn lease(self: &Arc<Pool>) -> anyhow::Result<Lease> {
        let permit = timeout(self.wait, Arc::clone(&self.permits).acquire_owned()).await;
        let permit = permit.ok().context("no answer in time: all connections are in use")??;
        let session = self.idle().pop();
        let mut lease = Lease {
            pool: Arc::clone(self),
            is_reused: session.is_some(),
            session,
            permit: Some(permit),
            is_running: false,
        };
        if lease.is_reused {
            return Ok(lease);
        }
        // Connect in a task, so that the next query gets the connection if this one is cancelled.
        let connecting = tokio::spawn(async move {
            lease.session = Some(lease.pool.connect().await?);
            anyhow::Ok(lease)
        });
        connecting.await?
    }

    /// Connects to the first server that takes the login.
    pub(super) async fn connect(&self) -> anyhow::Result<Session> {
        let first = self.current.load(Ordering::Relaxed);
        let mut failures = Vec::new();
        for at in (first..self.servers.len()).chain(0..first) {
            let server = &self.servers[at].server;
            let login = timeout(self.wait.max(LOGIN_MIN), self.log_in(at)).await;
            match login.unwrap_or_else(|_| Err(anyhow!("no answer in time"))) {
                Ok(session) => {
                    self.current.store(at, Ordering::Relaxed);
                    return Ok(session);
                }
                Err(error) => failures.push(format!("{server}: {error:#}")),
            }
        }
        bail!("cannot connect to {}", failures.join("; "))
    }

    async fn log_in(&self, server: usize) -> anyhow::Result<Session> {
        let (mut connection, meter) = self.servers[server].connect().await?;
        let set_up = session::set_up(&mut connection, self.must_write).await;
        let statement_bytes_max = set_up.map_err(|error| explained(error, &meter))?;
        let mark = format!("/* sbc {:016x} */", RandomState::new().hash_one(connection.id()));
        Ok(Session { connection, meter, mark, server, statement_bytes_max })
    }

    pub(super) fn servers(&self) -> usize {
        self.servers.len()
    }

    /// Makes new connections begin with the server after this one, unless they do already.
    fn leave(&self, server: usize) {
        let next = (server + 1) % self.servers.len();
        let _ = self.current.compare_exchange(server, next, Ordering::Relaxed, Ordering::Relaxed);
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Session>> {
        self.idle.lock()
    }
}

/// A connection in use. It goes back to the pool only if its last answer was read to the end.
pub(super) struct Lease {
    pool: Arc<Pool>,
    /// `None` once the connection has failed.
    session: Option<Session>,
    permit: Option<OwnedSemaphorePermit>,
    is_reused: bool,
    is_running: bool,
}

impl Lease {
    /// Prepares and runs a statement with `?` for its values. Returns up to `max` rows.
    pub(super) async fn run(
        &mut self,
        statement: &str,
        values: Vec<Value>,
        max: usize,
    ) -> anyhow::Result<Vec<Row>> {
        // The server would close the connection at a statement that is too large, maybe before its
        // answer is read.
        let bytes = values.iter().map(Value::bin_len).sum::<u64>().max(statement.len() as u64);
        if self.session.as_ref().is_some_and(|own| bytes > own.statement_bytes_max as u64) {
            return Err(Refusal::too_large("the statement exceeds max_allowed_packet").into());
        }
        let (Session { connection, .. }, marked) = self.begin(statement)?;
        let answer = Row::first(connection.exec_iter(marked, values).await, max).await;
        self.end(answer)
    }

    /// Prepares and runs a query without values, and passes its rows on.
    pub(super) async fn run_each(
        &mut self,
        query: &str,
        mut each: impl FnMut(Row) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (Session { connection, meter, .. }, marked) = self.begin(query)?;
        let pass = |row| limits::note_row(meter).and_then(|()| each(row));
        let read = Row::each(connection.exec_iter(marked, ()).await, pass).await;
        self.end(read)
    }

    /// Runs a statement of this crate that has no values. Not all of these can be prepared.
    pub(super) async fn run_text(&mut self, statement: &str) -> anyhow::Result<Vec<Row>> {
        let (Session { connection, .. }, marked) = self.begin(statement)?;
        let answer = Row::first(connection.query_iter(marked).await, OWN_ROWS_MAX).await;
        self.end(answer)
    }

    /// Whether the last statement has caused warnings.
    pub(super) fn has_warnings(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.connection.get_warnings() > 0)
    }

    /// Whether this was an idle connection that has failed: after `wait_timeout`, or after a restart
    /// of the server.
    pub(super) fn was_stale(&self) -> bool {
        self.is_reused && self.session.is_none()
    }

    fn begin(&mut self, statement: &str) -> anyhow::Result<(&mut Session, String)> {
        let session = self.session.as_mut().context("the connection is closed")?;
        self.is_running = true;
        session.meter.note_request();
        let marked = format!("{} {statement}", session.mark);
        Ok((session, marked))
    }

    fn end<T>(&mut self, answer: anyhow::Result<T>) -> anyhow::Result<T> {
        self.is_running = false;
        let error = match answer {
            Err(error) if Refusal::of(&error).is_none_or(Refusal::ends_connection) => error,
            answer => return answer,
        };
        let Some(session) = self.session.take() else { return Err(error) };
        if Refusal::of(&error).is_some_and(Refusal::is_about_server) {
            self.pool.leave(session.server);
        }
        // The others are older, and lead to the same server.
        self.pool.idle().clear();
        Err(explained(error, &session.meter))
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let Some(session) = self.session.take() else { return };
        if !self.is_running {
            self.pool.idle().push(session);
            return;
        }
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        // Holding the permit bounds the number of connections that kill.
        let (Session { server, mark, .. }, permit) = (session, self.permit.take());
        let route = self.pool.servers[server].clone();
        // A server that is gone has nothing to kill.
        let killing = runtime.spawn(async move { timeout(KILL_WITHIN, kill(route, mark)).await });
        runtime.spawn(async move {
            let _ = timeout(PERMIT_KEPT, killing).await;
            drop(permit);
        });
    }
}

/// Ends the statement with this mark. The id of its connection would not do: after a restart, or
/// behind a load balancer, that may belong to another client with the same user.
async fn kill(route: Route, mark: String) -> anyhow::Result<()> {
    let (mut connection, _) = route.connect().await?;
    let query = format!("SELECT id FROM information_schema.processlist WHERE info LIKE '{mark}%'");
    for Row(row) in Row::first(connection.query_iter(query).await, OWN_ROWS_MAX).await? {
        if let Some(Ok(id)) = row.get_opt::<u64, _>(0) {
            connection.query_drop(format!("KILL {id}")).await?;
        }
    }
    Ok(connection.disconnect().await?)
}
