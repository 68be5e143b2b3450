//! Call limits per user, and for all calls to a set of prefixes.
//!
//! The gates of the users are in `users.rs`, the limits of trunks, groups and the node in
//! `table/limits.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use smallvec::SmallVec;

use crate::grounds::Grounds;
use crate::guard::OverLimit;

use super::admission::{CallLimits, Counted, Denial, Gate, Pass, Permit};
use super::share::{Claims, LimitKey, Purpose, Sharing, Shortage};
use super::users::{UserGates, UserLimitKey};
use super::{Caller, CountedIn, Reject, RejectCause};

/// The calls that a limit counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallsBy {
    /// The calls of each registered user separately. A non-empty list restricts the limit to these
    /// addresses of record; `@domain` stands for all of a domain. Only the first limit that covers a
    /// user applies to it, be it by user or by domain.
    User(Vec<Box<str>>),
    /// The calls of all users of a domain together. A non-empty list restricts the limit to these
    /// domains, written as `@domain`.
    Domain(Vec<Box<str>>),
    /// All calls together to numbers that begin with one of these after translation.
    Prefix(Vec<Box<str>>),
}

impl CallsBy {
    /// Whether a caller at the limit can call no number at all.
    fn is_for_all_numbers(&self) -> bool {
        match self {
            CallsBy::User(_) | CallsBy::Domain(_) => true,
            CallsBy::Prefix(prefixes) => prefixes.iter().any(|prefix| prefix.is_empty()),
        }
    }
}

/// One limit as configured.
#[derive(Clone, Debug, PartialEq)]
pub struct CallerLimit {
    pub name: Arc<str>,
    pub by: CallsBy,
    pub limits: CallLimits,
    pub over: OverLimit,
    /// Retry-After of a 503. Only limits for all numbers send it: a caller that gets one sends no
    /// calls to other numbers either (RFC 3261 §21.5.4).
    pub retry_after_s: u32,
}

/// Current figures of a limit on this node, for metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallerStatus {
    pub name: Arc<str>,
    /// Calls in progress that the limit counts, for all its users together.
    pub calls: u64,
    pub refused: u64,
}

#[derive(Debug)]
struct Limit {
    config: CallerLimit,
    /// The gate of a limit by prefix.
    prefix: Option<Arc<Gate>>,
    refused: Arc<AtomicU64>,
}

/// The configured limits with their gates.
#[derive(Debug, Default)]
pub(super) struct Callers {
    limits: Vec<Limit>,
    /// Kept across reloads.
    users: Arc<UserGates>,
    uncounted: Arc<AtomicU64>,
    sharing: Arc<Sharing>,
}

impl Callers {
    /// Builds the limits of a configuration. Counts are taken over from `previous` by name.
    pub(super) fn new(
        limits: Vec<CallerLimit>,
        previous: Option<&Callers>,
        sharing: &Arc<Sharing>,
    ) -> Callers {
        let make = |config: CallerLimit| {
            let old = previous.and_then(|p| p.limits.iter().find(|l| l.config.name == config.name));
            let prefix = matches!(config.by, CallsBy::Prefix(_)).then(|| {
                let gate = old.and_then(|l| l.prefix.clone());
                gate.unwrap_or_else(|| Gate::shared(LimitKey::Prefix(config.name.clone()), sharing))
            });
            Limit { prefix, refused: old.map(|l| l.refused.clone()).unwrap_or_default(), config }
        };
        Callers {
            limits: limits.into_iter().map(make).collect(),
            users: previous.map(|p| p.users.clone()).unwrap_or_default(),
            uncounted: previous.map(|p| p.uncounted.clone()).unwrap_or_default(),
            sharing: sharing.clone(),
        }
    }

    /// Claims capacity in every limit that applies to a call.
    pub(super) fn claim(
        &self,
        caller: &Caller<'_>,
        now_ns: u64,
        claims: &mut Claims,
    ) -> Result<(), Shortage> {
        for (limit, counted) in self.applying(caller) {
            let Some(counted) = counted.filter(|it| !is_continued(caller, it)) else { continue };
            claims.claim(counted.gate(), &limit.config.limits, Purpose::Caller, now_ns)?;
        }
        Ok(())
    }

    /// Counts a call in every limit that applies to it, or refuses it if one of them is
    /// reached.
    pub(super) fn admit(&self, caller: &Caller<'_>, pass: &mut Pass<'_>) -> Result<Permit, Reject> {
        let mut permit = Permit::none();
        for (limit, counted) in self.applying(caller) {
            let Some(counted) = counted else {
                self.uncounted.fetch_add(1, Ordering::Relaxed);
                continue;
            };
            let force = pass.force || is_continued(caller, &counted);
            let pass = &mut Pass { now_ns: pass.now_ns, force, claims: pass.claims };
            if let Err(denial) = permit.enter((counted, limit.config.limits), pass) {
                limit.refused.fetch_add(1, Ordering::Relaxed);
                return Err(limit.config.reject(denial));
            }
        }
        Ok(permit)
    }

    /// Counts a text in the rate of every limit that applies to it.
    pub(super) fn admit_text(&self, caller: &Caller<'_>, now_ns: u64) -> Result<(), Reject> {
        for (limit, counted) in self.applying(caller) {
            if counted.is_some_and(|it| !it.gate().takes_text(&limit.config.limits, now_ns)) {
                limit.refused.fetch_add(1, Ordering::Relaxed);
                // A peer that gets Retry-After holds back its calls too (RFC 3261 §21.5.4).
                let reject = limit.config.reject(RejectCause::MaxCps.into());
                return Err(Reject { retry_after_s: None, ..reject });
            }
        }
        Ok(())
    }

    /// The limits that apply to a call, each with its gate. A user has none if their table is full.
    fn applying<'a>(
        &'a self,
        caller: &Caller<'a>,
    ) -> impl Iterator<Item = (&'a Limit, Option<Counted>)> + use<'a> {
        let mut user = self.locate(caller);
        let number = caller.number;
        self.limits.iter().enumerate().filter_map(move |(index, limit)| match &limit.config.by {
            CallsBy::User(_) | CallsBy::Domain(_) => {
                let (_, key) = user.take_if(|(at, _)| *at == index)?;
                Some((limit, self.users.gate(key, &self.sharing).map(Counted::User)))
            }
            CallsBy::Prefix(prefixes) => {
                let fits = prefixes.iter().any(|prefix| number.starts_with(&**prefix));
                fits.then(|| (limit, limit.prefix.clone().map(Counted::Prefix)))
            }
        })
    }

    /// The index of the limit that applies to a user, and the key of the user's gate in it.
    fn locate(&self, caller: &Caller<'_>) -> Option<(usize, UserLimitKey)> {
        let user = caller.user?;
        let domain = user.rfind('@').and_then(|at| user.get(at..)).unwrap_or(user);
        let about = |limit: &Limit| match &limit.config.by {
            CallsBy::User(only) if caller.is_service => {
                only.iter().any(|own| own.eq_ignore_ascii_case(user))
            }
            CallsBy::User(only) | CallsBy::Domain(only) => {
                let is =
                    |own: &str| own.eq_ignore_ascii_case(user) || own.eq_ignore_ascii_case(domain);
                only.is_empty() || only.iter().any(|own| is(own))
            }
            CallsBy::Prefix(_) => false,
        };
        let at = self.limits.iter().position(about)?;
        let config = &self.limits.get(at)?.config;
        let counted = match (matches!(config.by, CallsBy::Domain(_)), caller.counted_in) {
            (true, CountedIn::Any | CountedIn::Domain) => domain,
            (false, CountedIn::Any | CountedIn::User) => user,
            (true, CountedIn::User) | (false, CountedIn::Domain) => return None,
        };
        Some((at, UserLimitKey::new(&config.name, counted)))
    }

    /// The limits per user that are configured under a name.
    pub(super) fn user_limits(&self, name: &str) -> Option<CallLimits> {
        let by_user = |l: &&Limit| !matches!(l.config.by, CallsBy::Prefix(_));
        let mut by_user = self.limits.iter().filter(by_user);
        by_user.find(|l| *l.config.name == *name).map(|l| l.config.limits)
    }

    /// The gate and the limits of the limit by prefix with this name.
    pub(super) fn prefix(&self, name: &str) -> Option<(&Arc<Gate>, CallLimits)> {
        let limit = self.limits.iter().find(|limit| *limit.config.name == *name)?;
        Some((limit.prefix.as_ref()?, limit.config.limits))
    }

    /// The gates that have calls.
    pub(super) fn gates_in_use(&self) -> impl Iterator<Item = Arc<Gate>> {
        let prefixes = self.limits.iter().filter_map(|limit| limit.prefix.as_ref());
        prefixes.filter(|gate| gate.calls() > 0).cloned().chain(self.users.in_use())
    }

    /// Current figures of every limit.
    pub(super) fn status(&self) -> SmallVec<CallerStatus, 4> {
        let status = |l: &Limit| CallerStatus {
            name: l.config.name.clone(),
            calls: match &l.prefix {
                Some(gate) => u64::from(gate.calls()),
                None => self.users.calls(&l.config.name),
            },
            refused: l.refused.load(Ordering::Relaxed),
        };
        self.limits.iter().map(status).collect()
    }

    /// Calls that were not counted because the table of users was full.
    pub(super) fn uncounted(&self) -> u64 {
        self.uncounted.load(Ordering::Relaxed)
    }
}

/// Whether a gate has the call that this one continues.
fn is_continued(caller: &Caller<'_>, counted: &Counted) -> bool {
    caller.is_successor && matches!(counted, Counted::User(_))
}

impl CallerLimit {
    fn reject(&self, denial: Denial) -> Reject {
        let cause = denial.cause;
        let (status, reason, retry_after_s) = match self.over {
            OverLimit::Unavailable => {
                // A rate limit admits calls again within a second.
                let seconds = if cause == RejectCause::MaxCps { 1 } else { self.retry_after_s };
                (503, "Too Many Calls", self.by.is_for_all_numbers().then_some(seconds))
            }
            OverLimit::Forbidden | OverLimit::Silence => (403, "Forbidden", None),
        };
        let silent = self.over == OverLimit::Silence;
        let owner = format!("limit {}", self.name);
        let about = Grounds::of_limit(owner.clone(), self.limits.describe(denial, owner));
        Reject { status, reason, retry_after_s, silent, cause, about }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(name: &str, by: CallsBy, max_calls: u32, over: OverLimit) -> CallerLimit {
        let limits = CallLimits { max_calls: Some(max_calls), max_cps: None };
        CallerLimit { name: name.into(), by, limits, over, retry_after_s: 7 }
    }

    fn build(limits: Vec<CallerLimit>, previous: Option<&Callers>) -> Callers {
        Callers::new(limits, previous, &Arc::default())
    }

    fn admit(
        callers: &Callers,
        user: Option<&str>,
        number: &str,
        force: bool,
    ) -> Result<Permit, Reject> {
        let caller = Caller { user, number, ..Caller::default() };
        callers.admit(&caller, &mut Pass { now_ns: 0, force, claims: &mut Claims::default() })
    }

    #[test]
    fn each_user_has_its_own_count_and_named_ones_their_own_limit() {
        let limits = vec![
            limit("boss", CallsBy::User(vec!["boss@x".into()]), 3, OverLimit::Forbidden),
            limit("users", CallsBy::User(vec![]), 1, OverLimit::Unavailable),
        ];
        let callers = build(limits.clone(), None);
        let call = |callers: &Callers, user| admit(callers, user, "1", false);
        let first = call(&callers, Some("alice@x")).unwrap();
        let over = call(&callers, Some("Alice@X")).unwrap_err();
        assert_eq!((over.status, over.retry_after_s, over.silent), (503, Some(7), false));
        let _bob = call(&callers, Some("bob@x")).unwrap();
        let _boss = [(); 3].map(|()| call(&callers, Some("boss@x")).unwrap());
        assert_eq!(call(&callers, Some("boss@x")).unwrap_err().status, 403);
        // Calls of a trunk are not limited per user.
        let _trunk = [(); 5].map(|()| call(&callers, None).unwrap());
        let status =
            |c: &Callers| c.status().iter().map(|s| (s.calls, s.refused)).collect::<Vec<_>>();
        assert_eq!(status(&callers), [(3, 1), (2, 1)]);
        let reloaded = build(limits, Some(&callers));
        assert_eq!(status(&reloaded), [(3, 1), (2, 1)]);
        assert!(call(&reloaded, Some("alice@x")).is_err());
        drop(first);
        assert!(call(&reloaded, Some("alice@x")).is_ok());
    }

    #[test]
    fn prefixes_count_together_and_a_refusal_counts_nowhere() {
        let dear = CallsBy::Prefix(vec!["+882".into(), "+883".into()]);
        let callers = build(
            vec![
                limit("users", CallsBy::User(vec![]), 9, OverLimit::Forbidden),
                limit("dear", dear, 2, OverLimit::Silence),
            ],
            None,
        );
        let call = |number, force| admit(&callers, Some("a@x"), number, force);
        let _held = [call("+8821", false).unwrap(), call("+8839", false).unwrap()];
        let over = call("+88312", false).unwrap_err();
        assert!(over.silent && over.cause == RejectCause::MaxCalls);
        assert_eq!(callers.status()[0].calls, 2, "the refused call left the user's gate");
        let _else = call("+49", false).unwrap();
        let _emergency = call("+8821", true).unwrap();
        assert_eq!((callers.status()[0].calls, callers.status()[1].calls), (4, 3));
    }

    #[test]
    fn rfc3261_21_5_4_a_full_prefix_does_not_stop_calls_to_other_numbers() {
        for (prefix, retry_after_s) in [("+882", None), ("", Some(7))] {
            let by = CallsBy::Prefix(vec![prefix.into()]);
            let callers = build(vec![limit("l", by, 0, OverLimit::Unavailable)], None);
            let over = admit(&callers, None, "+8821", false).unwrap_err();
            assert_eq!((over.status, over.retry_after_s), (503, retry_after_s), "\"{prefix}\"");
        }
    }

    #[test]
    fn the_table_of_users_is_bounded_and_drops_idle_users() {
        let users = limit("users", CallsBy::User(vec![]), 1, OverLimit::Forbidden);
        let callers = build(vec![users], None);
        let _held = admit(&callers, Some("held@x"), "1", false).unwrap();
        let most = crate::routing::users::USERS_MAX;
        for n in 0..most + 10 {
            let _once = admit(&callers, Some(&format!("{n}@x")), "1", false).unwrap();
        }
        assert!(callers.users.len() <= most);
        assert_eq!(callers.uncounted(), 0);
        assert!(admit(&callers, Some("held@x"), "1", false).is_err(), "its count is kept");
    }
}
