//! The connections of a look-up to one of its servers, and the state of that server.
//!
//! A connection carries one query at a time. If the query fails or is late, the connection is
//! closed, so that no later query can read its answer and the server stops working on it.
//!
//! Each query runs in a task of its own. It goes on until its deadline when another server has
//! answered first, and a panic of the client ends only that query.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use futures_util::FutureExt as _;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout};

/// Longest time to make a connection. One that is too late for its query serves later ones.
const CONNECT_TIME: Duration = Duration::from_secs(5);
/// Firewalls forget a connection that stays silent, and the next query on it would be lost.
const IDLE_TIME: Duration = Duration::from_secs(60);
/// The pause between two probes of a server that fails.
const PROBE_EVERY: Duration = Duration::from_secs(1);
/// Failures in a row that raise the alarm of a server.
const ALARM_AFTER: u64 = 3;
/// Characters of a cause that are kept: a part of it comes from the server.
const CAUSE_MAX: usize = 200;
/// Longest answer.
pub(super) const ANSWER_BYTES_MAX: usize = 16 * 1024;

/// The answer of a server that works: a value, nothing, or the reason why the value is useless.
pub(super) type LookupAnswer = anyhow::Result<Option<Box<str>>>;

/// The client of one server. An error means that the server or the connection has failed.
pub(super) trait Protocol: Send + Sync + 'static {
    type Connection: Send + 'static;
    type Query: Clone + Send + Sync + 'static;

    fn connect(&self) -> impl Future<Output = anyhow::Result<Self::Connection>> + Send;

    fn ask(
        &self,
        connection: &mut Self::Connection,
        query: &Self::Query,
    ) -> impl Future<Output = anyhow::Result<LookupAnswer>> + Send;
}

/// The limits of a pool.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) deadline: Duration,
    pub(super) connections: usize,
    /// The look-up has other servers. They hide the failures of this one, so it is probed, and has an
    /// alarm of its own.
    pub(super) has_others: bool,
}

pub(super) struct Pool<P: Protocol> {
    /// The address, for operators.
    name: Box<str>,
    protocol: P,
    limits: Limits,
    permits: Arc<Semaphore>,
    state: Mutex<State<P>>,
}

struct State<P: Protocol> {
    /// The one that was used last is at the end.
    idle: Vec<(Instant, P::Connection)>,
    fault: Option<Fault<P::Query>>,
    is_probed: bool,
}

struct Fault<Q> {
    cause: String,
    /// Failures in a row.
    count: u64,
    /// The latest query of the look-up, which the next probe asks.
    query: Q,
}

impl<P: Protocol> Pool<P> {
    /// Connects at the first query, not here.
    pub(super) fn new(name: &str, protocol: P, limits: Limits) -> Arc<Pool<P>> {
        let permits = Arc::new(Semaphore::new(limits.connections));
        let state = Mutex::new(State { idle: Vec::new(), fault: None, is_probed: false });
        Arc::new(Pool { name: name.into(), protocol, limits, permits, state })
    }

    /// Starts a query. The error names the server.
    pub(super) fn ask(
        self: &Arc<Self>,
        query: &P::Query,
    ) -> impl Future<Output = anyhow::Result<LookupAnswer>> + Send + use<P> {
        let pool = Arc::clone(self);
        let query = query.clone();
        let task = tokio::spawn(async move {
            let result = pool.attempt(&query).await;
            if pool.note(&result, query) {
                tokio::spawn(probe(Arc::downgrade(&pool)));
            }
            result.map_err(|cause| anyhow!("{}: {cause}", pool.name))
        });
        async move { task.await.context("the node stops")? }
    }

    /// The cause, if the last query to the server has failed. Its next probe asks `query`.
    pub(super) fn fault(&self, query: &P::Query) -> Option<String> {
        let mut state = self.lock();
        let fault = state.fault.as_mut()?;
        fault.query = query.clone();
        Some(format!("{}: {}", self.name, fault.cause))
    }

    pub(super) fn alarm(&self) -> Option<String> {
        let state = self.lock();
        let fault = state.fault.as_ref().filter(|fault| fault.count >= ALARM_AFTER)?;
        Some(format!("server {} fails: {}", self.name, fault.cause))
    }

    async fn attempt(self: &Arc<Self>, query: &P::Query) -> Result<LookupAnswer, String> {
        let result = timeout(self.limits.deadline, self.exchange(query)).await;
        let error = match result {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) => error,
            Err(_) => anyhow!("no answer in time"),
        };
        // The other connections may be dead too, and each would cost a call its answer.
        self.lock().idle.clear();
        Err(format!("{error:#}").chars().filter(|c| !c.is_control()).take(CAUSE_MAX).collect())
    }

    async fn exchange(self: &Arc<Self>, query: &P::Query) -> anyhow::Result<LookupAnswer> {
        let permit = Arc::clone(&self.permits).acquire_owned().await?;
        if let Some(mut connection) = self.take_idle() {
            // After an error the query is repeated: the server may have closed the connection.
            if let Ok(answer) = guarded(self.protocol.ask(&mut connection, query)).await {
                self.keep(connection);
                return Ok(answer);
            }
        }
        let (sender, receiver) = oneshot::channel();
        let pool = Arc::clone(self);
        tokio::spawn(async move {
            let made = timeout(CONNECT_TIME, guarded(pool.protocol.connect())).await;
            let made = made.unwrap_or_else(|_| Err(anyhow!("no connection in time")));
            if let Err((Ok(unused), _permit)) = sender.send((made, permit)) {
                pool.keep(unused);
            }
        });
        let (made, _permit) = receiver.await?;
        let mut connection = made?;
        let answer = guarded(self.protocol.ask(&mut connection, query)).await?;
        self.keep(connection);
        Ok(answer)
    }

    /// Notes the result of a query. Returns whether probes have to begin.
    fn note(&self, result: &Result<LookupAnswer, String>, query: P::Query) -> bool {
        if !self.limits.has_others {
            return false;
        }
        let mut state = self.lock();
        let count = state.fault.take().map_or(0, |fault| fault.count) + 1;
        let Err(cause) = result else { return false };
        if count == ALARM_AFTER {
            tracing::warn!(server = %self.name, cause = cause.as_str(), "a server of a lookup fails");
        }
        state.fault = Some(Fault { cause: cause.clone(), count, query });
        !std::mem::replace(&mut state.is_probed, true)
    }

    /// The query of the next probe; `None` ends the probes.
    fn next_probe(&self) -> Option<P::Query> {
        let mut state = self.lock();
        state.is_probed = state.fault.is_some();
        state.fault.as_ref().map(|fault| fault.query.clone())
    }

    fn take_idle(&self) -> Option<P::Connection> {
        let mut state = self.lock();
        state.idle.retain(|(since, _)| since.elapsed() < IDLE_TIME);
        state.idle.pop().map(|(_, connection)| connection)
    }

    fn keep(&self, connection: P::Connection) {
        self.lock().idle.push((Instant::now(), connection));
    }

    fn lock(&self) -> MutexGuard<'_, State<P>> {
        self.state.lock()
    }
}

/// Asks a server that fails until it answers, or a reload has removed it. No call waits for this.
async fn probe<P: Protocol>(pool: Weak<Pool<P>>) {
    loop {
        tokio::time::sleep(PROBE_EVERY).await;
        let Some(pool) = pool.upgrade() else { return };
        let Some(query) = pool.next_probe() else { return };
        let result = pool.attempt(&query).await;
        let latest = pool.lock().fault.as_ref().map(|fault| fault.query.clone());
        pool.note(&result, latest.unwrap_or(query));
    }
}

/// Turns a panic on an unforeseen answer into an error.
async fn guarded<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    match AssertUnwindSafe(work).catch_unwind().await {
        Ok(result) => result,
        Err(_) => bail!("its answer is malformed"),
    }
}

/// The alarms of the servers of a look-up, as one text.
pub(super) fn alarm<P: Protocol>(pools: &[Arc<Pool<P>>]) -> Option<String> {
    let alarms: Vec<String> = pools.iter().filter_map(|pool| pool.alarm()).collect();
    (!alarms.is_empty()).then(|| alarms.join("; "))
}

/// The time that a server has for an answer. It ends before the deadline of the look-up, so that the
/// error can name the server.
pub(super) fn time_within(deadline: Duration) -> Duration {
    deadline.saturating_sub(deadline / 20)
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// A deadline that no test reaches.
    pub(in crate::services) const NEVER: Duration = Duration::from_secs(86_400);

    /// A server that does as it was last set to.
    #[derive(Clone, Default)]
    pub(in crate::services) struct Fake {
        mode: Arc<Mutex<&'static str>>,
        connections: Arc<AtomicUsize>,
    }

    impl Fake {
        /// `"hangs"`, `"refuses"`, `"panics"`, `"misses"`, or the value of its answers.
        pub(in crate::services) fn set(&self, mode: &'static str) {
            *self.mode.lock() = mode;
        }

        pub(in crate::services) fn pool(
            mode: &'static str,
            deadline: Duration,
        ) -> (Fake, Arc<Pool<Fake>>) {
            let fake = Fake::default();
            fake.set(mode);
            let limits = Limits { deadline, connections: 8, has_others: true };
            (fake.clone(), Pool::new("fake", fake, limits))
        }
    }

    impl Protocol for Fake {
        type Connection = ();
        type Query = ();

        async fn connect(&self) -> anyhow::Result<()> {
            self.connections.fetch_add(1, Ordering::Relaxed);
            Ok(())
        }

        async fn ask(&self, (): &mut (), (): &()) -> anyhow::Result<LookupAnswer> {
            let mode = *self.mode.lock();
            match mode {
                "hangs" => std::future::pending().await,
                "refuses" => bail!("refused"),
                "panics" => panic!("malformed"),
                "misses" => Ok(Ok(None)),
                value => Ok(Ok(Some(value.into()))),
            }
        }
    }

    async fn ask(pool: &Arc<Pool<Fake>>) -> String {
        match pool.ask(&()).await {
            Ok(answer) => answer.unwrap().unwrap_or_default().into(),
            Err(error) => error.to_string(),
        }
    }

    #[tokio::test]
    async fn a_connection_is_used_again_unless_it_has_failed() {
        let (server, pool) = Fake::pool("one", NEVER);
        assert_eq!([ask(&pool).await, ask(&pool).await], ["one", "one"]);
        assert_eq!(server.connections.load(Ordering::Relaxed), 1);
        server.set("panics");
        for _ in 0..ALARM_AFTER {
            assert_eq!(ask(&pool).await, "fake: its answer is malformed");
            assert!(pool.take_idle().is_none());
        }
        assert_eq!(pool.alarm().as_deref(), Some("server fake fails: its answer is malformed"));
        server.set("two");
        assert_eq!(ask(&pool).await, "two");
        assert_eq!((pool.alarm(), pool.fault(&())), (None, None));
    }

    #[tokio::test]
    async fn a_connection_whose_answer_is_late_is_closed() {
        let (_, pool) = Fake::pool("hangs", Duration::from_millis(10));
        pool.keep(());
        assert_eq!(ask(&pool).await, "fake: no answer in time");
        assert!(pool.take_idle().is_none());
    }
}
