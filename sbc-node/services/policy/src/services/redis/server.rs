//! The connections to one server of Redis.
//!
//! Connecting continues even if the query that needs the connection is cancelled. The next query
//! then uses it, however long the TLS handshake takes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};
use redis::{Cmd, ConnectionInfo, RedisResult};
use sbc_stream::Tls;
use tokio::sync::{Semaphore, oneshot};

use super::connection::{CONNECT_TIME, Connection, ended};
use super::sentinels::Sentinels;

/// Maximum number of idle connections, and of simultaneous connection attempts.
const CONNECTIONS_MAX: usize = 32;

pub(super) enum Source {
    Address(Box<ConnectionInfo>),
    Sentinels(Sentinels),
}

pub(super) struct Server {
    source: Source,
    tls: Tls,
    /// Connections that nobody uses now.
    idle: Mutex<Vec<Connection>>,
    connecting: Arc<Semaphore>,
    /// The last query has lost its connection, or was given up.
    is_failing: AtomicBool,
}

/// Notes the outcome of a query, also of one that is dropped.
struct QueryGuard<'a> {
    server: &'a Server,
    has_failed: bool,
}

impl Drop for QueryGuard<'_> {
    fn drop(&mut self) {
        self.server.is_failing.store(self.has_failed, Ordering::Relaxed);
    }
}

impl Server {
    pub(super) fn new(source: Source, tls: &Tls) -> Arc<Server> {
        Arc::new(Server {
            source,
            tls: tls.clone(),
            idle: Mutex::default(),
            connecting: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            is_failing: AtomicBool::new(false),
        })
    }

    pub(super) fn address(&self) -> Option<&ConnectionInfo> {
        match &self.source {
            Source::Address(address) => Some(address),
            Source::Sentinels(_) => None,
        }
    }

    pub(super) fn is_failing(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    /// Runs commands on one connection, and returns the last answer.
    pub(super) async fn ask(self: &Arc<Self>, commands: &[&Cmd]) -> RedisResult<Option<String>> {
        let mut guard = QueryGuard { server: self, has_failed: true };
        let answer = self.ask_any(commands).await;
        guard.has_failed = answer.as_ref().is_err_and(redis::RedisError::is_io_error);
        drop(guard);
        answer
    }

    async fn ask_any(self: &Arc<Self>, commands: &[&Cmd]) -> RedisResult<Option<String>> {
        let known = self.idle().pop();
        if let Some(connection) = known {
            let answer = self.ask_on(connection, commands).await;
            if is_regular(&answer) {
                return answer;
            }
            // The server may have closed all of them, or is no longer the master.
            self.idle().clear();
        }
        self.ask_on(self.connect().await?, commands).await
    }

    /// A connection whose query fails, or is given up, is not used again.
    async fn ask_on(
        &self,
        mut connection: Connection,
        commands: &[&Cmd],
    ) -> RedisResult<Option<String>> {
        let mut answer = Ok(None);
        for command in commands {
            answer = connection.ask(command).await;
        }
        if is_regular(&answer) {
            self.keep(connection);
        }
        answer
    }

    async fn connect(self: &Arc<Self>) -> RedisResult<Connection> {
        let permit = Arc::clone(&self.connecting).acquire_owned().await.map_err(ended)?;
        let (sender, receiver) = oneshot::channel();
        let server = Arc::clone(self);
        tokio::spawn(async move {
            let made = tokio::time::timeout(CONNECT_TIME, server.open()).await;
            drop(permit);
            let made = made.unwrap_or_else(|late| Err(std::io::Error::from(late).into()));
            if let Err(Ok(unused)) = sender.send(made) {
                server.keep(unused);
            }
        });
        receiver.await.map_err(ended)?
    }

    async fn open(&self) -> RedisResult<Connection> {
        match &self.source {
            Source::Address(address) => Connection::open(address, &self.tls).await,
            Source::Sentinels(sentinels) => sentinels.connect(&self.tls).await,
        }
    }

    fn keep(&self, connection: Connection) {
        let mut idle = self.idle();
        if idle.len() < CONNECTIONS_MAX {
            idle.push(connection);
        }
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.idle.lock()
    }
}

/// A value, or the name of the member of a Cluster that has it.
fn is_regular(answer: &RedisResult<Option<String>>) -> bool {
    answer.as_ref().err().is_none_or(|error| error.redirect_node().is_some())
}
