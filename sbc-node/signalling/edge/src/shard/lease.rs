//! A shard's own view of the node's lease.
//!
//! The takeover task reports a lapse too, but a shard that wakes up from a stall may run first. It would then fire
//! the timers of calls that another node has taken over. So each turn begins with a look at the lease.

use std::time::{Duration, Instant};

/// The longest lapse that transactions wait out unless their call is paused. Later, a caller is better served by a
/// quick failure.
const LAPSE_MAX: Duration = Duration::from_secs(4);

#[derive(Debug, Default)]
pub(super) struct LeaseWatch {
    /// The term of the lease for which the machine knows which calls it owns.
    confirmed: Option<u64>,
    lapsed_since: Option<Instant>,
}

impl LeaseWatch {
    /// Takes the current term. Returns true once when the confirmed term is over.
    pub(super) fn follow(&mut self, now: Instant, term: Option<u64>) -> bool {
        if term.is_some() {
            self.lapsed_since = None;
        } else {
            self.lapsed_since.get_or_insert(now);
        }
        self.confirmed.take_if(|confirmed| Some(*confirmed) != term).is_some()
    }

    /// Notes that the machine has heard of all calls that the node lost before this term.
    pub(super) fn confirm(&mut self, term: u64) {
        self.confirmed = Some(term);
    }

    /// Whether a datagram that cannot leave its floating address counts as lost, so that its transaction repeats
    /// it. With a lease the address is in a planned move, and its next holder will send the repetition.
    pub(super) fn awaits_address(&self, now: Instant) -> bool {
        self.lapsed_since.is_none_or(|since| now <= since + LAPSE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lapse_is_noticed_once_even_if_the_lease_is_back() {
        for next in [None, Some(2)] {
            let (now, mut watch) = (Instant::now(), LeaseWatch::default());
            assert!(!watch.follow(now, None), "the node has had no lease yet");
            watch.confirm(1);
            assert!(!watch.follow(now, Some(1)));
            assert_eq!([watch.follow(now, next), watch.follow(now, next)], [true, false]);
        }
    }

    #[test]
    fn only_a_long_lapse_fails_transactions() {
        let (now, mut watch) = (Instant::now(), LeaseWatch::default());
        watch.follow(now, None);
        assert!(watch.awaits_address(now + LAPSE_MAX));
        let later = now + 2 * LAPSE_MAX;
        assert!(!watch.awaits_address(later));
        watch.follow(later, Some(1));
        assert!(watch.awaits_address(later));
    }
}
