//! Looks up users for the shards in an external system: a database or RADIUS servers.
//!
//! Shards ask through a bounded channel and get the answer as a command; they never wait. While the
//! system is down or slow, requests get the answer that the policy has for this case.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use sbc_core::contract::{Input, ResolveId};
use sbc_core::registrar::{AskUser, DirectoryReply};
use sbc_core::shard::Core;
use tokio::sync::mpsc;

use super::radius::{Radius, RadiusConfig, RadiusStats};
use super::sql::{Sql, SqlConfig};
use sbc_edge::shard::command::Command;
use sbc_edge::shard::queue::Handle;
use sbc_edge::telemetry::metrics::{Metrics, Sample, Source, samples};

/// Questions of shards that may wait.
const QUESTIONS_MAX: usize = 8_192;
/// Shortest time between two log lines about a failing system.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// The configuration of the external system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LookupConfig {
    Sql(SqlConfig),
    Radius(RadiusConfig),
}

/// A shard's question about a user.
#[derive(Debug)]
pub struct Question {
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
            /// Access-Requests sent, repeated ones too.
            counter "sbc_registrar_radius_sent" = &radius.sent;
            /// Datagrams that were not valid answers: forged, cut short, or without
            /// Message-Authenticator.
            counter "sbc_registrar_radius_dropped" = &radius.dropped;
            /// Times a RADIUS server was given up for the next one.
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
    logged: std::sync::Mutex<Option<Instant>>,
}

impl Lookup {
    /// Connects at the first question, not here.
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
        Ok(Lookup { system, stats, logged: std::sync::Mutex::default() })
    }

    /// Looks up a user; [`DirectoryReply::Unavailable`] when there is no answer in time.
    pub async fn find(&self, ask: &AskUser) -> DirectoryReply {
        let answer = match &self.system {
            System::Sql(sql) => tokio::time::timeout(sql.wait(), sql.find(ask)).await,
            System::Radius(radius) => Ok(radius.judge(ask).await),
        };
        let found = match answer {
            Ok(Ok(found)) => found,
            Ok(Err(error)) => {
                self.log_failure(&format!("{error:#}"));
                DirectoryReply::Unavailable
            }
            Err(_) => {
                self.log_failure("no answer in time");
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

    /// Logs a failure, at most once in [`LOG_EVERY`]. Wrong names and secrets in the configuration
    /// show only here, at the first query.
    fn log_failure(&self, error: &str) {
        let Ok(mut logged) = self.logged.lock() else { return };
        if logged.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
            *logged = Some(Instant::now());
            tracing::warn!(error, "users cannot be looked up");
        }
    }
}

/// Answers the shards' questions until all shards are gone.
pub async fn serve(
    lookup: Arc<Lookup>,
    mut questions: mpsc::Receiver<Question>,
    shards: Arc<[Handle<Core>]>,
) {
    while let Some(Question { shard, id, ask }) = questions.recv().await {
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

/// Starts the lookups on the current runtime; returns the channel for questions.
///
/// # Errors
/// The configuration is invalid.
pub fn start(
    config: &LookupConfig,
    shards: Vec<Handle<Core>>,
    metrics: &Metrics,
) -> anyhow::Result<mpsc::Sender<Question>> {
    let lookup = Arc::new(Lookup::new(config)?);
    metrics.register(Arc::clone(&lookup.stats));
    let (sender, questions) = mpsc::channel(QUESTIONS_MAX);
    tokio::spawn(serve(lookup, questions, Arc::from(shards)));
    Ok(sender)
}
