//! The push notifications of one shard that somebody waits for. `served/push.rs` sends them.

use std::collections::VecDeque;
use std::time::Instant;

use hashbrown::HashMap;

use crate::contract::ResolveId;

/// Calls of one shard that may wait for phones; further ones go to their next target.
const SLEEPERS_MAX: usize = 4_096;
/// Unanswered notifications for a refresh of one shard; further ones are put off.
const REFRESHES_MAX: usize = 256;

#[derive(Default)]
pub struct Push {
    /// Calls that wait for phones to wake up, the oldest first.
    sleepers: VecDeque<Sleeper>,
    /// Push notifications for a refresh that the operator's server has not answered yet, each with
    /// the address of record and the token of its phone.
    refreshes: HashMap<ResolveId, (Box<str>, Box<str>)>,
}

/// A call that waits for a phone.
pub(crate) struct Sleeper {
    pub(crate) until: Instant,
    /// The shard of the call, and the id of its lookup.
    pub(crate) from: u32,
    pub(crate) id: ResolveId,
    /// The push notification; `None` if the call has woken the phone for another of its users.
    pub(crate) push: Option<ResolveId>,
    pub(crate) aor: String,
    /// The phone's identifier at its push service.
    pub(crate) device: Box<str>,
    /// The `register_mark` of the phone when the wait began.
    pub(crate) mark: u64,
}

impl Push {
    pub(crate) fn has_sleepers(&self) -> bool {
        !self.sleepers.is_empty()
    }

    pub(crate) fn has_room_for_call(&self) -> bool {
        self.sleepers.len() < SLEEPERS_MAX
    }

    pub(crate) fn has_room_for_refresh(&self) -> bool {
        self.refreshes.len() < REFRESHES_MAX
    }

    pub(crate) fn call_waits(&mut self, sleeper: Sleeper) {
        self.sleepers.push_back(sleeper);
    }

    pub(crate) fn take_sleepers(&mut self) -> Vec<Sleeper> {
        self.sleepers.drain(..).collect()
    }

    pub(crate) fn refresh_sent(&mut self, push: ResolveId, aor: Box<str>, token: Box<str>) {
        self.refreshes.insert(push, (aor, token));
    }

    /// Returns the address of record and the token, if the notification was for a refresh.
    pub(crate) fn answered(&mut self, push: ResolveId) -> Option<(Box<str>, Box<str>)> {
        self.refreshes.remove(&push)
    }

    /// The time at which the next call stops waiting for its phone.
    pub fn deadline(&self) -> Option<Instant> {
        self.sleepers.iter().map(|sleeper| sleeper.until).min()
    }
}
