//! Looks up users for the shards in an external system: a database or RADIUS servers.
//!
//! Shards ask through a bounded channel and get the answer as a command; they never wait. While the
//! system is down or slow, requests get the answer that the policy has for this case, and an
//! alarm gives the cause.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::metrics::{Sample, Source, samples};
use sbc_base::supervisor::supervised;
use sbc_contract::registrar::{AskUser, DirectoryReply};
use sbc_contract::{DynCore, Input, ResolveId};
use sbc_edge::shard::command::Command;
use sbc_edge::shard::queue::Handle;
use sbc_edge::telemetry::metrics::Metrics;
use tokio::sync::mpsc;

use super::account::AccountUser;
use super::radius::{Radius, RadiusConfig, RadiusStats};
use super::sql::{Sql, SqlConfig};
use crate::failures::Failures;

/// Queries of shards that may wait.
const QUERIES_MAX: usize = 8_192;
/// Shortest time between two log lines about a failing system.
const LOG_EVERY: Duration = Duration::from_secs(10);
/// The subject of the alarms.
const SUBJECT: &str = "user directory";
/// Faulty rows in a row that raise the alarm. A single one may be a user who is disabled that way.
const MISTAKES_MIN: u64 = 3;

/// The configuration of the external system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LookupConfig {
    Sql(SqlConfig),
    Radius(RadiusConfig),
}

/// A shard's query about a user.
#[derive(Debug)]
pub struct UserQuery {
    pub shard: usize,
    pub id: ResolveId,
    pub ask: Box<AskUser>,
}

/// Counts of the answers.
#[derive(Debug, Default)]
pub struct LookupStats {
    /// The user is known, or (RADIUS) has the right password.
    pub found: AtomicU64,
    pub nobody: AtomicU64,
    /// RADIUS: a wrong password or no such user.
    pub wrong: AtomicU64,
    pub unavailable: AtomicU64,
    /// RADIUS: challenges that the server has made.
    pub challenged: AtomicU64,
    /// Counts of the packets, if the system is RADIUS.
    pub radius: Option<Arc<RadiusStats>>,
}

impl Source for LookupStats {
    fn samples(&self, out: &mut Vec<Sample>) {
        for (result, count) in [
            ("found", &self.found),
            ("nobody", &self.nobody),
            ("wrong", &self.wrong),
            ("challenged", &self.challenged),
            ("unavailable", &self.unavailable),
        ] {
            samples! { out;
                /// Users looked up in the database or by RADIUS.
                counter "sbc_registrar_lookups" {result} = count;
            }
        }
        let Some(radius) = &self.radius else { return };
        samples! { out;
            /// Access-Requests sent, including retransmissions.
            counter "sbc_registrar_radius_sent" = &radius.sent;
            /// Datagrams that were not valid answers: forged, cut short, or without
            /// Message-Authenticator.
            counter "sbc_registrar_radius_dropped" = &radius.dropped;
            /// Failovers from an unresponsive RADIUS server.
            counter "sbc_registrar_radius_silent" = &radius.silent;
        }
    }
}

enum System {
    Sql(Sql),
    Radius(Radius),
}

/// A client of the external system.
pub struct Lookup {
    system: System,
    pub stats: Arc<LookupStats>,
    logged: parking_lot::Mutex<Option<Instant>>,
    failures: Failures,
    /// The users in a row whose credentials could not be used.
    mistakes: Failures,
}

impl Lookup {
    /// Connects at the first query, not here.
    ///
    /// # Errors
    /// The configuration is invalid.
    pub fn new(config: &LookupConfig) -> anyhow::Result<Lookup> {
        let system = match config {
            LookupConfig::Sql(config) => System::Sql(Sql::new(config)?),
            LookupConfig::Radius(config) => System::Radius(Radius::new(config)),
        };
        let radius = match &system {
            System::Sql(_) => None,
            System::Radius(radius) => Some(Arc::clone(&radius.stats)),
        };
        let stats = Arc::new(LookupStats { radius, ..LookupStats::default() });
        let (logged, failures, mistakes) = Default::default();
        Ok(Lookup { system, stats, logged, failures, mistakes })
    }

    /// Looks up a user; [`DirectoryReply::Unavailable`] when there is no answer in time.
    pub async fn find(&self, ask: &AskUser) -> DirectoryReply {
        let answer = match &self.system {
            System::Sql(sql) => {
                let answer = tokio::time::timeout(sql.wait(), sql.find(ask)).await;
                answer.map(|found| found.map(|found| self.reply(found)))
            }
            System::Radius(radius) => Ok(radius.judge(ask).await),
        };
        let found = match answer {
            Ok(Ok(found)) => {
                self.failures.clear();
                found
            }
            Ok(Err(error)) => {
                self.note_failure(&format!("{error:#}"));
                DirectoryReply::Unavailable
            }
            Err(_) => {
                self.note_failure("no answer in time");
                DirectoryReply::Unavailable
            }
        };
        let counter = match &found {
            DirectoryReply::User(_) | DirectoryReply::Right(_) => &self.stats.found,
            DirectoryReply::Nobody => &self.stats.nobody,
            DirectoryReply::Wrong => &self.stats.wrong,
            DirectoryReply::Challenge(_) => &self.stats.challenged,
            DirectoryReply::Unavailable => &self.stats.unavailable,
        };
        counter.fetch_add(1, Ordering::Relaxed);
        found
    }

    fn reply(&self, found: Option<AccountUser>) -> DirectoryReply {
        let Some(AccountUser { user, mistake }) = found else { return DirectoryReply::Nobody };
        match mistake {
            Some(mistake) if self.mistakes.add(&mistake) => {
                tracing::warn!(mistake, "a user of the database has unusable credentials");
            }
            Some(_) => {}
            None => self.mistakes.clear(),
        }
        DirectoryReply::User(Arc::new(user))
    }

    /// The alarm to raise, if any. The first failure counts, because it has refused a phone.
    pub fn alarm(&self) -> Option<Alarm> {
        if let Some((count, cause)) = self.failures.at_least(1) {
            return Some(Alarm::new(
                AlarmKind::Service,
                SUBJECT,
                format!("the last {count} questions had no answer: {cause}"),
            ));
        }
        let (count, mistake) = self.mistakes.at_least(MISTAKES_MIN)?;
        Some(Alarm::new(
            AlarmKind::Service,
            SUBJECT,
            format!("the last {count} users had unusable credentials: {mistake}"),
        ))
    }

    /// Whether an alarm with this subject is about the system, which has yet to show that it works.
    /// A restart clears its counters, but not its fault.
    pub fn is_unproven(&self, subject: &str) -> bool {
        let LookupStats { found, nobody, wrong, challenged, .. } = &*self.stats;
        let answers = [found, nobody, wrong, challenged].map(|n| n.load(Ordering::Relaxed));
        subject == SUBJECT && (answers == [0; 4] || !self.mistakes.is_empty())
    }

    /// Keeps a failure for the alarm, and logs it at most once in [`LOG_EVERY`]. Wrong names and
    /// secrets in the configuration show only here, at the first query.
    fn note_failure(&self, error: &str) {
        self.failures.add(error);
        let mut logged = self.logged.lock();
        if logged.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
            *logged = Some(Instant::now());
            tracing::warn!(error, "users cannot be looked up");
        }
    }
}

/// Answers the shards' queries until all shards are gone.
pub async fn serve(
    lookup: Arc<Lookup>,
    mut queries: mpsc::Receiver<UserQuery>,
    shards: Arc<[Handle<DynCore>]>,
) {
    while let Some(UserQuery { shard, id, ask }) = queries.recv().await {
        let (lookup, handle) = (Arc::clone(&lookup), shards.get(shard).cloned());
        tokio::spawn(async move {
            let found = lookup.find(&ask).await;
            if let Some(handle) = handle {
                // The request waits for this answer, so it must not be dropped.
                handle.put(Command::Input(Input::UserFound { id, found })).await;
            }
        });
    }
}

/// Starts the lookups on the current runtime; returns the channel for queries.
pub fn start(
    lookup: &Arc<Lookup>,
    shards: Vec<Handle<DynCore>>,
    metrics: &Metrics,
) -> mpsc::Sender<UserQuery> {
    metrics.register(Arc::clone(&lookup.stats));
    let (sender, queries) = mpsc::channel(QUERIES_MAX);
    tokio::spawn(supervised(
        "lookup of users",
        serve(Arc::clone(lookup), queries, Arc::from(shards)),
    ));
    sender
}
