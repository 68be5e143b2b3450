//! The call settings of users: forwarding, do not disturb, and the ring timeout.
//!
//! A user changes them on the phone or through the API. Until then the settings of the
//! configuration or the users file apply. All shards share one table in stripes, each with its own
//! lock.

use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use hashbrown::{DefaultHashBuilder, HashMap, HashSet};
use parking_lot::{Mutex, RwLock};

/// Longest number or address that calls are forwarded to.
const TARGET_MAX: usize = 128;
/// The time for which a user's phones ring before an unanswered call is forwarded, unless the user
/// sets another.
const RING: Duration = Duration::from_secs(20);
const STRIPES: usize = 64;

/// The reason why a phone of a user did not take a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unreached {
    /// No phone is registered, or none can be reached.
    Offline,
    NoAnswer,
    /// A phone is busy or declines, or the user does not want to be disturbed.
    Busy,
}

/// A user's settings for calls to it. The targets are numbers, users or `user@domain`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserSettings {
    /// The target of unconditional forwarding.
    pub always: Option<Box<str>>,
    pub busy: Option<Box<str>>,
    pub no_answer: Option<Box<str>>,
    pub offline: Option<Box<str>>,
    /// The phones do not ring. Calls are treated as if the user were busy.
    pub do_not_disturb: bool,
    /// The ring timeout of the phones.
    pub ring: Option<Duration>,
}

impl UserSettings {
    /// The target of a call that the phones did not take.
    pub fn target(&self, why: Unreached) -> Option<&str> {
        let target = match why {
            Unreached::Offline => &self.offline,
            Unreached::NoAnswer => &self.no_answer,
            Unreached::Busy => &self.busy,
        };
        target.as_deref()
    }

    /// The ring timeout of the phones; `None` if their trunk decides.
    pub fn ring(&self) -> Option<Duration> {
        self.ring.or_else(|| self.no_answer.as_ref().map(|_| RING))
    }

    /// Resets the ring timeout if forwarding on no answer was turned off since `before`. A timeout
    /// that the operator configured without such forwarding is restored.
    pub fn end_ring_with_forwarding(&mut self, before: &UserSettings, configured: &UserSettings) {
        if before.no_answer.is_some() && self.no_answer.is_none() {
            self.ring = if configured.no_answer.is_none() { configured.ring } else { None };
        }
    }

    /// Whether calls can be forwarded to a text: a number, a user, or a user with its domain.
    pub fn is_target(text: &str) -> bool {
        let is_plain = |c: char| c.is_alphanumeric() || "+*#._-@".contains(c);
        let (user, domain) = text.split_once('@').unwrap_or((text, "-"));
        !user.is_empty()
            && !domain.is_empty()
            && !domain.contains('@')
            && text.len() <= TARGET_MAX
            && text.chars().all(is_plain)
    }
}

/// The table of settings is full and cannot take another user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too many users have settings of their own")]
pub struct SettingsFull;

/// The settings that users have changed, by address of record.
#[derive(Debug)]
pub struct ChangedSettings {
    stripes: Vec<Mutex<HashMap<Box<str>, Arc<UserSettings>>>>,
    hasher: DefaultHashBuilder,
    /// Maximum number of users in one stripe.
    max: usize,
    /// Addresses whose user is missing. Their settings are kept for its return, but not applied.
    absent: RwLock<HashSet<Box<str>>>,
}

impl ChangedSettings {
    /// Holds about `max` users.
    pub fn new(max: usize) -> ChangedSettings {
        let stripes = (0..STRIPES).map(|_| Mutex::default()).collect();
        ChangedSettings {
            stripes,
            hasher: DefaultHashBuilder::default(),
            max: max.div_ceil(STRIPES),
            absent: RwLock::default(),
        }
    }

    /// Notes that the user of an address is missing, or that its absence has ended.
    pub fn set_absent(&self, aor: &str, is_absent: bool) {
        let mut absent = self.absent.write();
        if is_absent {
            absent.insert(aor.into());
        } else {
            absent.remove(aor);
        }
    }

    pub fn is_absent(&self, aor: &str) -> bool {
        self.absent.read().contains(aor)
    }

    fn with<R: Default>(
        &self,
        aor: &str,
        act: impl FnOnce(&mut HashMap<Box<str>, Arc<UserSettings>>) -> R,
    ) -> R {
        let at = usize::try_from(self.hasher.hash_one(aor) % STRIPES as u64).unwrap_or(0);
        let Some(stripe) = self.stripes.get(at) else { return R::default() };
        act(&mut stripe.lock())
    }

    pub fn get(&self, aor: &str) -> Option<Arc<UserSettings>> {
        self.with(aor, |stripe| stripe.get(aor).cloned())
    }

    /// Replaces the settings of a user; `None` brings back those of the configuration.
    ///
    /// # Errors
    /// The table is full.
    pub fn set(&self, aor: &str, settings: Option<UserSettings>) -> Result<(), SettingsFull> {
        let set = self.with(aor, |stripe| {
            let Some(settings) = settings else {
                stripe.remove(aor);
                return Some(());
            };
            if stripe.len() >= self.max && !stripe.contains_key(aor) {
                return None;
            }
            stripe.insert(aor.into(), Arc::new(settings));
            Some(())
        });
        set.ok_or(SettingsFull)
    }

    /// The users that have changed their settings, in no particular order.
    pub fn users(&self) -> Vec<Box<str>> {
        let of = |stripe: &Mutex<HashMap<Box<str>, Arc<UserSettings>>>| {
            let stripe = stripe.lock();
            stripe.keys().cloned().collect::<Vec<_>>()
        };
        self.stripes.iter().flat_map(of).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_keeps_what_it_has() {
        let table = ChangedSettings::new(STRIPES);
        let quiet = || Some(UserSettings { do_not_disturb: true, ..UserSettings::default() });
        let taken = (0..1_000).filter(|n| table.set(&format!("{n}@x"), quiet()).is_ok()).count();
        assert_eq!((taken, table.users().len()), (STRIPES, STRIPES));
        let known = table.users().remove(0);
        assert_eq!(table.set(&known, quiet()), Ok(()));
        assert_eq!(table.set(&known, None), Ok(()));
        assert_eq!(table.get(&known), None);
    }

    #[test]
    fn a_target_is_a_number_or_a_user() {
        for good in ["+4930123", "100", "alice@b.example", "jürgen", "*98"] {
            assert!(UserSettings::is_target(good), "{good}");
        }
        let long = "1".repeat(TARGET_MAX + 1);
        for bad in ["", "@b.example", "alice@", "a@b@c", "1 2", "sip:alice", "a>", &long] {
            assert!(!UserSettings::is_target(bad), "{bad}");
        }
    }
}
