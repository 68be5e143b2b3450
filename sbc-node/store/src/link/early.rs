//! Messages of peers to floating addresses that this node is about to put on its devices.
//!
//! The former holder passes such messages on as soon as its log has moved the address. This node would
//! adopt their calls at once, but without the address a call can neither send nor open a connection.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// The longest wait for an address, which needs a fresh confirmation of the lease.
const WAIT_MAX: Duration = Duration::from_millis(500);
/// Messages that wait for one address. A further one ends the wait of the oldest.
const WAITING_MAX: usize = 16_384;

/// The messages of each address, oldest first, each with the end of its wait.
pub(super) struct EarlyMessages<T>(BTreeMap<IpAddr, VecDeque<(Instant, T)>>);

impl<T> EarlyMessages<T> {
    pub(super) fn new() -> Self {
        EarlyMessages(BTreeMap::new())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn push(&mut self, now: Instant, address: IpAddr, message: T) {
        self.0.entry(address).or_default().push_back((now + WAIT_MAX, message));
    }

    /// Removes the messages whose address is no longer on its way, and those that have waited too long.
    pub(super) fn take_due(&mut self, now: Instant, is_coming: impl Fn(IpAddr) -> bool) -> Vec<T> {
        let mut due = Vec::new();
        self.0.retain(|address, waiting| {
            let count = if is_coming(*address) {
                let overdue = waiting.partition_point(|(until, _)| *until <= now);
                overdue.max(waiting.len().saturating_sub(WAITING_MAX))
            } else {
                waiting.len()
            };
            due.extend(waiting.drain(..count).map(|(_, message)| message));
            !waiting.is_empty()
        });
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_waits_only_for_its_own_address_and_within_the_limits() {
        let [up, coming] = [1, 2].map(|host| IpAddr::from([192, 0, 2, host]));
        let is_coming = |address| address == coming;
        let (mut early, start) = (EarlyMessages::new(), Instant::now());
        early.push(start, coming, 0);
        early.push(start, up, 1);
        assert_eq!(early.take_due(start, is_coming), [1]);

        let later = start + WAIT_MAX;
        early.push(later, coming, 2);
        assert_eq!(early.take_due(later, is_coming), [0]);
        (3..3 + WAITING_MAX).for_each(|number| early.push(later, coming, number));
        assert_eq!(early.take_due(later, is_coming), [2]);
        assert!(early.take_due(later, |_| false).into_iter().eq(3..3 + WAITING_MAX));
        assert!(early.is_empty());
    }
}
