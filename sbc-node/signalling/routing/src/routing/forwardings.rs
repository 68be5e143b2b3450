//! Counts the forwarded calls that ring outside, to end loops through networks that remove Diversion
//! and History-Info.
//!
//! Such a network brings the call back as a new one, while the former is still unanswered. The calls of
//! a switchboard look the same, so a user forwards a limited number of calls of one caller at a time. A
//! network that changes the caller's number gives each later round the same one. If it counts Max-Forwards
//! down, that shows the loop sooner. The table has an entry only while a call has, which bounds it.

use std::sync::Arc;

use hashbrown::HashMap;
use parking_lot::Mutex;

use crate::user_id::UserId;

/// Calls of one number, or without a number, that may be unanswered at a time.
const CALLS_MAX: usize = 10;
/// A call is a round of a loop if the calls before it had this many higher values of Max-Forwards.
const ROUNDS_MAX: usize = 3;

/// The user that forwards, and the caller's number.
type Key = (UserId, Option<Box<str>>);

/// The calls that the users of all shards forward, until they are answered. Each is listed with its
/// Max-Forwards.
#[derive(Debug, Default)]
pub struct Forwardings(Mutex<HashMap<Key, Vec<u8>>>);

/// Counts a call until it is dropped.
#[derive(Debug)]
pub struct Forwarding {
    all: Arc<Forwardings>,
    key: Key,
    max_forwards: u8,
}

impl Forwardings {
    /// Counts a call that `user` forwards. `None` if it is taken for a round of a loop.
    pub fn enter(
        self: &Arc<Self>,
        user: &UserId,
        caller: Option<&str>,
        max_forwards: u8,
    ) -> Option<Forwarding> {
        let key = (user.clone(), caller.map(Box::from));
        let mut all = self.0.lock();
        let calls = all.entry(key.clone()).or_default();
        let mut rounds: Vec<u8> = calls.iter().copied().filter(|n| *n > max_forwards).collect();
        rounds.sort_unstable();
        rounds.dedup();
        if calls.len() >= CALLS_MAX || rounds.len() >= ROUNDS_MAX {
            return None;
        }
        calls.push(max_forwards);
        Some(Forwarding { all: Arc::clone(self), key, max_forwards })
    }
}

impl Drop for Forwarding {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        let Some(calls) = all.get_mut(&self.key) else { return };
        if let Some(at) = calls.iter().position(|n| *n == self.max_forwards) {
            calls.swap_remove(at);
        }
        if calls.is_empty() {
            all.remove(&self.key);
        }
    }
}
