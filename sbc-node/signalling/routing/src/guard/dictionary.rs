//! Dictionary attacks: counts failed authentications and different unknown users per source.
//!
//! Counts are kept for one period in a bounded table. If it is full, the source whose period
//! began first is replaced. A phone with an old password fails again and again with the same user,
//! so it counts by its failures only.

use std::hash::{BuildHasher, Hash};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use hashbrown::{DefaultHashBuilder, HashMap};
use smallvec::SmallVec;

use super::rechallenge::PendingChallenges;

/// Successful logins clear at most this many times the limit of failures in one period. That is enough for
/// an office with a few misconfigured phones, and stops a guesser that logs in to its own account in between.
const CLEARED_PER_LIMIT: u16 = 10;

/// The limits at which a source is taken for a dictionary attack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DictionaryConfig {
    /// Failed authentications in a period.
    pub failures: u16,
    /// Different users that do not exist in a period; at most 64.
    pub users: u8,
    pub period: Duration,
    /// Maximum number of sources in the table.
    pub max_sources: usize,
}

impl Default for DictionaryConfig {
    fn default() -> DictionaryConfig {
        DictionaryConfig {
            failures: 20,
            users: 8,
            period: Duration::from_secs(300),
            max_sources: 16_384,
        }
    }
}

#[derive(Debug)]
struct Record {
    since: Instant,
    failures: u16,
    /// The failures that successful logins have cleared in this period.
    cleared: u16,
    /// For each of `failures` that was a 403 to a call, the hash of its login.
    forbidden_calls: Vec<u64>,
    /// Hashes of the unknown users in its requests.
    users: SmallVec<u64, 8>,
    pending: PendingChallenges,
}

impl Record {
    /// Clears up to `count` failures, as far as the allowance of the period reaches.
    fn clear(&mut self, count: u16, config: &DictionaryConfig) {
        let allowance = config.failures.saturating_mul(CLEARED_PER_LIMIT);
        let cleared = count.min(self.failures).min(allowance.saturating_sub(self.cleared));
        self.failures -= cleared;
        self.cleared += cleared;
    }
}

/// See the module documentation.
#[derive(Debug)]
pub struct Dictionary {
    config: DictionaryConfig,
    sources: HashMap<IpAddr, Record>,
    hasher: DefaultHashBuilder,
}

impl Dictionary {
    pub fn new(config: DictionaryConfig) -> Dictionary {
        Dictionary { config, sources: HashMap::new(), hasher: DefaultHashBuilder::default() }
    }

    /// Counts an authentication with wrong credentials; true if the source reached its limit.
    pub fn auth_failed(&mut self, now: Instant, source: IpAddr) -> bool {
        let limit = self.config.failures;
        let record = self.record(now, source);
        record.failures = record.failures.saturating_add(1);
        let reached = record.failures >= limit;
        self.forget_if(reached, source)
    }

    /// Notes a challenge that may mean a wrong password; true if the source reached its limit.
    pub(super) fn challenged_again(&mut self, now: Instant, source: IpAddr, request: u64) -> bool {
        let limit = self.config.failures;
        let record = self.record(now, source);
        record.failures = record.failures.saturating_add(record.pending.add(now, request));
        let reached = record.failures >= limit;
        self.forget_if(reached, source)
    }

    pub(super) fn retry_accepted(&mut self, source: IpAddr, request: u64) {
        if let Some(record) = self.sources.get_mut(&source.to_canonical()) {
            record.pending.accept(request);
        }
    }

    /// Counts a request for a user that does not exist; true if the source reached its limit.
    pub fn unknown_user(&mut self, now: Instant, source: IpAddr, user: impl Hash) -> bool {
        let user = self.hasher.hash_one(user);
        let limit = usize::from(self.config.users.clamp(1, 64));
        let record = self.record(now, source);
        if record.users.len() < limit && !record.users.contains(&user) {
            record.users.push(user);
        }
        let reached = record.users.len() >= limit;
        self.forget_if(reached, source)
    }

    /// Clears the failures of a source after a good authentication, up to the allowance of its period.
    pub fn auth_succeeded(&mut self, source: IpAddr) {
        if let Some(record) = self.sources.get_mut(&source.to_canonical()) {
            record.forbidden_calls.clear();
            record.clear(record.failures, &self.config);
        }
    }

    /// Counts a 403 to a call with the credentials of `login`; true if the source reached its limit.
    pub(super) fn call_forbidden(&mut self, now: Instant, source: IpAddr, login: u64) -> bool {
        self.record(now, source).forbidden_calls.push(login);
        self.auth_failed(now, source)
    }

    /// Clears the 403s to the calls of `login`, and no other failure.
    pub(super) fn call_accepted(&mut self, source: IpAddr, login: u64) {
        if let Some(record) = self.sources.get_mut(&source.to_canonical()) {
            let own = record.forbidden_calls.extract_if(.., |it| *it == login).count();
            record.clear(u16::try_from(own).unwrap_or(u16::MAX), &self.config);
        }
    }

    /// The failed authentications of a source in its period so far.
    pub fn failures(&self, source: IpAddr) -> u16 {
        self.sources.get(&source.to_canonical()).map_or(0, |record| record.failures)
    }

    pub fn len(&self) -> usize {
        self.sources.len()
    }

    pub fn is_empty(&self) -> bool {
        self.sources.is_empty()
    }

    /// Forgets a source that reached its limit, so that it starts from zero after its ban.
    fn forget_if(&mut self, reached: bool, source: IpAddr) -> bool {
        if reached {
            self.sources.remove(&source.to_canonical());
        }
        reached
    }

    fn record(&mut self, now: Instant, source: IpAddr) -> &mut Record {
        let source = source.to_canonical();
        let period = self.config.period;
        let over = |r: &Record| now.saturating_duration_since(r.since) >= period;
        if self.sources.len() >= self.config.max_sources.max(1)
            && !self.sources.contains_key(&source)
        {
            self.sources.retain(|_, r| !over(r));
            if self.sources.len() >= self.config.max_sources.max(1) {
                let oldest = self.sources.iter().min_by_key(|(ip, r)| (r.since, **ip));
                if let Some(oldest) = oldest.map(|(ip, _)| *ip) {
                    self.sources.remove(&oldest);
                }
            }
        }
        let fresh = || Record {
            since: now,
            failures: 0,
            cleared: 0,
            forbidden_calls: Vec::new(),
            users: SmallVec::new(),
            pending: PendingChallenges::default(),
        };
        let record = self.sources.entry(source).or_insert_with(fresh);
        if over(record) {
            *record = fresh();
        }
        record
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(n: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, n])
    }

    #[test]
    fn failures_in_a_period_reach_the_limit_and_a_success_clears_them() {
        let t0 = Instant::now();
        let config = DictionaryConfig { failures: 3, ..DictionaryConfig::default() };
        let mut d = Dictionary::new(config);
        assert!(!d.auth_failed(t0, ip(1)) && !d.auth_failed(t0, ip(1)));
        d.auth_succeeded(ip(1));
        assert!(!d.auth_failed(t0, ip(1)) && !d.auth_failed(t0, ip(1)));
        let later = t0 + config.period;
        assert!(!d.auth_failed(later, ip(1)) && !d.auth_failed(later, ip(1)));
        assert!(d.auth_failed(later, ip(1)));
        assert!(d.is_empty());
    }

    #[test]
    fn logins_between_guesses_do_not_allow_unlimited_guessing() {
        let t0 = Instant::now();
        let mut d = Dictionary::new(DictionaryConfig::default());
        let banned_at = (1..1_000).find(|_| {
            d.auth_succeeded(ip(1));
            d.auth_failed(t0, ip(1))
        });
        assert_eq!(banned_at, Some(220));
    }

    #[test]
    fn only_different_unknown_users_count() {
        let t0 = Instant::now();
        let mut d = Dictionary::new(DictionaryConfig { users: 3, ..DictionaryConfig::default() });
        assert!((0..50).all(|_| !d.unknown_user(t0, ip(1), "100")));
        assert!(!d.unknown_user(t0, ip(1), "101"));
        assert!(!d.unknown_user(t0, ip(2), "102"));
        assert!(d.unknown_user(t0, ip(1), "102"));
    }

    #[test]
    fn sources_are_bounded() {
        let t0 = Instant::now();
        let mut d = Dictionary::new(DictionaryConfig {
            max_sources: 4,
            failures: 2,
            ..DictionaryConfig::default()
        });
        for n in 0..100 {
            assert!(!d.auth_failed(t0 + Duration::from_millis(u64::from(n)), ip(n)));
            assert!(d.len() <= 4);
        }
        assert!(d.auth_failed(t0 + Duration::from_secs(1), ip(99)));
    }
}
