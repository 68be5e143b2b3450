//! Looks something up in a service: with a cache, a budget, a deadline and a fallback.
//!
//! A slow, faulty or missing service delays a call by its deadline at most. Its first failure is
//! logged, and it shows as an alarm with its cause until it answers again.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use parking_lot::Mutex;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_edge::resolve::servers::Client;

use super::backend::{Backend, BackendConfig};
use crate::failures::Failures;

/// The time for which a failure is remembered, so that not every call waits for a dead service.
const FAILED_FOR: Duration = Duration::from_secs(1);
/// Characters of an answer that a log line shows.
const SHOWN_MAX: usize = 60;
/// Failures in a row that raise the alarm.
const ALARM_AFTER: u64 = 3;

/// `[[lookup]]`; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LookupConfig {
    pub name: Arc<str>,
    pub backend: BackendConfig,
    /// Longest time for one answer.
    pub deadline: Duration,
    /// The time for which an answer is cached, also a negative one.
    pub keep: Duration,
    pub entries_max: usize,
    /// Queries per second to the service.
    pub per_second: u32,
    /// The answer while the service fails.
    pub fallback: Option<Box<str>>,
}

/// The result, or why the service gave none.
pub type LookupResult = Result<Option<Box<str>>, Box<str>>;

/// Counts of the answers.
#[derive(Debug, Default)]
pub struct LookupStats {
    pub found: AtomicU64,
    pub nothing: AtomicU64,
    pub cached: AtomicU64,
    pub failed: AtomicU64,
    /// The budget of queries was used up.
    pub refused: AtomicU64,
    /// Failures since the last answer.
    failures: Failures,
    /// The answers in a row that did not have the form that their use needs.
    useless: Failures,
}

/// One configured lookup.
pub struct Lookup {
    pub config: LookupConfig,
    backend: Backend,
    state: Mutex<State>,
    pub stats: LookupStats,
}

#[derive(Default)]
struct State {
    cache: HashMap<Vec<Box<str>>, (Instant, LookupResult)>,
    /// The current second of the budget, and queries in it.
    second: Option<(Instant, u32)>,
}

impl Lookup {
    /// # Errors
    /// The configuration of the service is invalid.
    pub fn new(config: &LookupConfig, dns: &Arc<Client>) -> anyhow::Result<Lookup> {
        let backend = Backend::new(&config.backend, dns)?;
        let (state, stats) = (Mutex::default(), LookupStats::default());
        Ok(Lookup { config: config.clone(), backend, state, stats })
    }

    /// Looks up the arguments.
    pub async fn find(&self, arguments: &[Box<str>]) -> LookupResult {
        let now = Instant::now();
        if let Some(known) = self.known(now, arguments) {
            self.stats.cached.fetch_add(1, Ordering::Relaxed);
            return self.or_fallback(known);
        }
        if !self.may_ask(now) {
            self.stats.refused.fetch_add(1, Ordering::Relaxed);
            return self.or_fallback(Err("too many questions per second".into()));
        }
        let answer = tokio::time::timeout(self.config.deadline, self.backend.ask(arguments)).await;
        let found = match answer {
            Ok(Ok(found)) => Ok(found),
            Ok(Err(error)) => Err(format!("{error:#}").into()),
            Err(_) => Err("no answer in time".into()),
        };
        self.note(&found);
        let keep = if found.is_ok() { self.config.keep } else { FAILED_FOR.min(self.config.keep) };
        if !keep.is_zero() {
            self.keep(now + keep, arguments, found.clone());
        }
        self.or_fallback(found)
    }

    fn or_fallback(&self, found: LookupResult) -> LookupResult {
        match (&found, &self.config.fallback) {
            (Err(_), Some(fallback)) => Ok(Some(fallback.clone())),
            _ => found,
        }
    }

    fn known(&self, now: Instant, arguments: &[Box<str>]) -> Option<LookupResult> {
        let state = self.state.lock();
        let (until, found) = state.cache.get(arguments)?;
        (*until > now).then(|| found.clone())
    }

    fn may_ask(&self, now: Instant) -> bool {
        let mut state = self.state.lock();
        let (begun, queries) = match state.second {
            Some((begun, queries)) if now < begun + Duration::from_secs(1) => (begun, queries),
            Some(_) | None => (now, 0),
        };
        let may = queries < self.config.per_second;
        state.second = Some((begun, queries.saturating_add(1)));
        may
    }

    fn keep(&self, until: Instant, arguments: &[Box<str>], found: LookupResult) {
        let mut state = self.state.lock();
        if state.cache.len() >= self.config.entries_max {
            let now = Instant::now();
            state.cache.retain(|_, (until, _)| *until > now);
            if state.cache.len() >= self.config.entries_max {
                state.cache.clear();
            }
        }
        state.cache.insert(arguments.to_vec(), (until, found));
    }

    fn note(&self, found: &LookupResult) {
        let counter = match found {
            Ok(Some(_)) => &self.stats.found,
            Ok(None) => &self.stats.nothing,
            Err(_) => &self.stats.failed,
        };
        counter.fetch_add(1, Ordering::Relaxed);
        match found {
            Ok(_) => self.stats.failures.clear(),
            Err(error) => {
                if self.stats.failures.add(error) {
                    tracing::warn!(lookup = %self.config.name, %error, "a lookup fails");
                }
            }
        }
    }

    /// Notes whether an answer could be used for a call.
    pub fn note_use(&self, answer: &str, is_usable: bool) {
        if is_usable {
            return self.stats.useless.clear();
        }
        let answer: String = answer.chars().take(SHOWN_MAX).collect();
        if self.stats.useless.add(&answer) {
            tracing::warn!(lookup = %self.config.name, answer, "an answer has not the form that its use needs");
        }
    }

    /// Whether it has given an answer, and the latest one was usable.
    pub(super) fn is_working(&self) -> bool {
        let LookupStats { found, nothing, failures, useless, .. } = &self.stats;
        let answers = found.load(Ordering::Relaxed) + nothing.load(Ordering::Relaxed);
        answers > 0 && failures.is_empty() && useless.is_empty()
    }

    /// A reload has put this look-up in force, or has kept it.
    pub(super) fn note_reload(&self) {
        if let Backend::Ldap(directory) = &self.backend {
            directory.note_reload();
        }
    }

    /// The subject of its alarm.
    pub(super) fn subject(&self) -> String {
        format!("lookup {}", self.config.name)
    }

    pub fn alarm(&self) -> Option<Alarm> {
        let problem = if let Some((count, cause)) = self.stats.failures.at_least(ALARM_AFTER) {
            format!("the last {count} questions had no answer: {cause}")
        } else if let Some(servers) = self.backend.alarm() {
            servers
        } else {
            let (count, answer) = self.stats.useless.at_least(ALARM_AFTER)?;
            format!("the last {count} answers had not the form that its use needs: {answer}")
        };
        Some(Alarm::new(AlarmKind::Service, self.subject(), problem))
    }
}
