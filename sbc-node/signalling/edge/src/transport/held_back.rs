//! The transactions whose datagram could not leave its floating address, because the lease had lapsed.
//!
//! They repeat it, and go on if the address comes back soon. If another node has taken the address
//! over, they fail: that node has their calls, and may have answered the same request differently.

use std::time::{Duration, Instant};

use hashbrown::HashSet;
use sbc_contract::SendToken;

/// The most transactions of one shard that outlast a lapse. Further ones fail.
const TOKENS_MAX: usize = 262_144;
/// The longest lapse that transactions wait out. Later, a caller is better served by a quick failure.
const LAPSE_MAX: Duration = Duration::from_secs(4);
/// No transaction repeats a message after this time (64 × T1, RFC 3261 §17).
const REPEATS_FOR: Duration = Duration::from_secs(32);

#[derive(Default)]
pub struct HeldBack {
    tokens: HashSet<SendToken>,
    last_added: Option<Instant>,
    lapsed_since: Option<Instant>,
}

impl HeldBack {
    pub fn follow_lease(&mut self, now: Instant, has_lease: bool) {
        self.lapsed_since = if has_lease { None } else { self.lapsed_since.or(Some(now)) };
    }

    /// Notes a datagram that did not leave. True if it counts as lost, false if it has failed.
    pub fn add(&mut self, now: Instant, token: SendToken) -> bool {
        // With a lease, the address is in a planned move, and its next holder may repeat the datagram.
        let Some(since) = self.lapsed_since else { return true };
        if self.tokens.len() < TOKENS_MAX {
            self.last_added = Some(now);
            self.tokens.insert(token);
        }
        now <= since + LAPSE_MAX && self.tokens.contains(&token)
    }

    /// Whether a transaction may send its next datagram.
    pub fn may_send(
        &mut self,
        now: Instant,
        token: SendToken,
        is_held_elsewhere: impl FnOnce() -> bool,
    ) -> bool {
        if self.last_added.take_if(|at| now > *at + REPEATS_FOR).is_some() {
            self.tokens = HashSet::new();
        }
        // The token stays, because a response to an INVITE is repeated even after a failure.
        if self.tokens.contains(&token) && is_held_elsewhere() {
            return false;
        }
        self.tokens.remove(&token);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: SendToken = SendToken(1);

    fn lapsed() -> (Instant, HeldBack) {
        let (now, mut held) = (Instant::now(), HeldBack::default());
        held.follow_lease(now, false);
        (now, held)
    }

    #[test]
    fn a_transaction_that_was_held_back_never_sends_through_another_holder() {
        let (now, mut held) = lapsed();
        assert!(held.add(now, TOKEN));
        let end = now + REPEATS_FOR;
        assert_eq!([now, end].map(|at| held.may_send(at, TOKEN, || true)), [false, false]);
        assert!(held.may_send(now, SendToken(2), || true));
        assert!(held.may_send(end + LAPSE_MAX, TOKEN, || true) && held.tokens.is_empty());
    }

    #[test]
    fn a_planned_move_fails_no_transaction() {
        let (now, mut held) = lapsed();
        assert!(held.add(now, TOKEN));
        held.follow_lease(now, true);
        assert!(held.may_send(now, TOKEN, || false), "the address is back");
        assert!(held.add(now, TOKEN) && held.may_send(now, TOKEN, || true));
    }

    #[test]
    fn a_long_lapse_or_a_full_table_fails_a_transaction_at_once() {
        let (now, mut held) = lapsed();
        held.follow_lease(now + LAPSE_MAX, false);
        assert!(!held.add(now + 2 * LAPSE_MAX, TOKEN));
        assert!((0..TOKENS_MAX as u64).all(|token| held.add(now, SendToken(token))));
        assert!(!held.add(now, SendToken(u64::MAX)));
    }
}
