//! The times of renewals and retries. They shrink with the life of a certificate, so that one that
//! lasts minutes is renewed in time too.

use std::time::Duration;

use sbc_base::backoff::Backoff;

use crate::fault::{Fault, FaultKind};
use crate::record::{Issued, PrivateKey, Record, Window};

pub(crate) const SECOND_MS: u64 = 1_000;
pub(crate) const MINUTE_MS: u64 = 60 * SECOND_MS;
pub(crate) const HOUR_MS: u64 = 60 * MINUTE_MS;
pub(crate) const DAY_MS: u64 = 24 * HOUR_MS;

/// No attempt follows another sooner, whatever the authority says or issues.
pub(crate) const PAUSE_MIN_MS: u64 = 2 * SECOND_MS;
/// Let's Encrypt allows five failed authorizations of a name in an hour.
const BACKOFF_FIRST_MS: u64 = 15 * MINUTE_MS;
const BACKOFF_MAX_MS: u64 = 6 * HOUR_MS;
/// The first back-off of a node without any certificate, after a fault that no limit counts.
const BACKOFF_URGENT_MS: u64 = 10 * SECOND_MS;
/// The back-off is at most this part of the life, so the last third has room for eight attempts.
const BACKOFF_DIVISOR: u64 = 24;
/// The quick repetitions of a query about the window.
const QUERY_RETRIES_MAX: u32 = 5;
/// In this last part of its life, a certificate does not wait for a limit that another one has met.
const LAST_PART_DIVISOR: u64 = 6;

impl Issued {
    /// A certificate that has just arrived. It is renewed after two thirds of its life, unless the
    /// authority names a window.
    pub(crate) fn new(chain: String, key: PrivateKey, not_after_ms: u64, now_ms: u64) -> Issued {
        let life_ms = not_after_ms.saturating_sub(now_ms);
        Issued {
            chain,
            key,
            received_ms: now_ms,
            not_after_ms,
            renew_at_ms: now_ms + (life_ms / 3 * 2).max(PAUSE_MIN_MS),
            window: None,
            ask_at_ms: now_ms,
            failed_queries: 0,
        }
    }

    pub(crate) fn life_ms(&self) -> u64 {
        self.not_after_ms.saturating_sub(self.received_ms)
    }

    /// Takes the authority's answer about the window (RFC 9773 §4.2). `random` chooses a time in it.
    pub(crate) fn set_window(&mut self, window: Window, random: u64) {
        if self.window == Some(window) || window.end_ms <= window.start_ms {
            return;
        }
        let chosen_ms = window.start_ms + random % (window.end_ms - window.start_ms);
        // An authority whose windows are always over must not cause one order after another, and a
        // late window must leave time for retries before the alarm of the last quarter.
        let earliest_ms = (self.life_ms() / 3).clamp(PAUSE_MIN_MS, HOUR_MS);
        let latest_ms = (self.life_ms() / 10 * 7).max(earliest_ms);
        let age_ms = chosen_ms.saturating_sub(self.received_ms).clamp(earliest_ms, latest_ms);
        self.renew_at_ms = self.received_ms + age_ms;
        self.window = Some(window);
    }

    /// Plans the next query about the window (RFC 9773 §4.3).
    pub(crate) fn ask_again(&mut self, retry_after_ms: Option<u64>, now_ms: u64) {
        self.ask_at_ms = now_ms + retry_after_ms.unwrap_or(6 * HOUR_MS).clamp(HOUR_MS, DAY_MS);
        self.failed_queries = 0;
    }

    /// Plans it after a passing fault: a back-off with few tries (RFC 9773 §4.3.3).
    pub(crate) fn ask_again_soon(&mut self, now_ms: u64) {
        if self.failed_queries >= QUERY_RETRIES_MAX {
            return self.ask_again(None, now_ms);
        }
        self.ask_at_ms = now_ms + (MINUTE_MS << self.failed_queries);
        self.failed_queries += 1;
    }
}

impl Record {
    /// The time of the next attempt; 0 for the first one.
    pub(crate) fn due_ms(&self) -> u64 {
        match (&self.failure, &self.issued) {
            (Some(failure), _) => failure.retry_at_ms,
            (None, Some(issued)) => issued.renew_at_ms,
            (None, None) => 0,
        }
    }

    /// The same while the account is limited until a time. The limit may be one for another
    /// certificate's names only, so it must not let this one expire.
    pub(crate) fn due_with_limit_ms(&self, limited_until_ms: u64) -> u64 {
        let latest_ms = self
            .issued
            .as_ref()
            .map_or(u64::MAX, |issued| issued.not_after_ms - issued.life_ms() / LAST_PART_DIVISOR);
        self.due_ms().max(limited_until_ms.min(latest_ms))
    }

    /// The pause after `count` failed attempts in a row.
    pub(crate) fn backoff_ms(&self, fault: &Fault, count: u32) -> u64 {
        let most_ms = self.part_of_life(BACKOFF_DIVISOR, PAUSE_MIN_MS, BACKOFF_MAX_MS);
        let doubled = |first_ms| {
            let backoff =
                Backoff::new(Duration::from_millis(first_ms), Duration::from_millis(most_ms));
            u64::try_from(backoff.nth(count.saturating_sub(1)).as_millis()).unwrap_or(most_ms)
        };
        if let Some(asked_ms) = fault.retry_after_ms {
            // An authority that always says "1" still gets ever fewer requests.
            return asked_ms.min(DAY_MS).max(doubled(PAUSE_MIN_MS));
        }
        let is_urgent = self.issued.is_none() && fault.kind == FaultKind::Passing;
        doubled(if is_urgent { BACKOFF_URGENT_MS } else { BACKOFF_FIRST_MS })
    }

    /// The longest wait in one stage of an order.
    pub(crate) fn patience_ms(&self) -> u64 {
        self.part_of_life(6, 30 * SECOND_MS, 10 * MINUTE_MS)
    }

    /// The longest wait for one answer of the authority.
    pub(crate) fn timeout_ms(&self) -> u64 {
        self.part_of_life(12, 5 * SECOND_MS, 20 * SECOND_MS)
    }

    /// Whether the certificate has ended, and the last attempt was made, 30 days ago or more. A
    /// record that the leader's configuration lacks is then deleted, with its key.
    pub(crate) fn is_abandoned(&self, now_ms: u64) -> bool {
        let times = [
            self.issued.as_ref().map(|issued| issued.not_after_ms),
            self.failure.as_ref().map(|failure| failure.at_ms),
            self.placed().map(|placed| placed.since_ms),
        ];
        now_ms.saturating_sub(times.into_iter().flatten().max().unwrap_or(0)) >= 30 * DAY_MS
    }

    fn part_of_life(&self, divisor: u64, least_ms: u64, most_ms: u64) -> u64 {
        let part_ms = self.issued.as_ref().map_or(most_ms, |issued| issued.life_ms() / divisor);
        part_ms.clamp(least_ms, most_ms)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NOW_MS: u64 = 1_900_000_000_000;

    fn issued(life_ms: u64) -> Issued {
        Issued::new(String::new(), PrivateKey(String::new()), NOW_MS + life_ms, NOW_MS)
    }

    fn backoffs(life_ms: Option<u64>, fault: &Fault) -> Vec<u64> {
        let record = Record { issued: life_ms.map(issued), ..Record::default() };
        [1, 2, 3, 6, 1_000].map(|count| record.backoff_ms(fault, count) / SECOND_MS).to_vec()
    }

    #[test]
    fn the_backoff_doubles_from_15_minutes_to_6_hours_and_never_outlasts_a_short_life() {
        let (refused, away) = (Fault::refused(""), Fault::passing(""));
        assert_eq!(backoffs(Some(64 * DAY_MS), &refused), [900, 1_800, 3_600, 21_600, 21_600]);
        assert_eq!(backoffs(Some(64 * DAY_MS), &away), backoffs(None, &refused));
        assert_eq!(backoffs(None, &away), [10, 20, 40, 320, 21_600]);
        assert_eq!(backoffs(Some(4 * MINUTE_MS), &refused), [10; 5]);
    }

    #[test]
    fn retry_after_is_obeyed_within_bounds() {
        let asking = |ms| Fault { retry_after_ms: Some(ms), ..Fault::passing("") };
        assert_eq!(backoffs(None, &asking(HOUR_MS)), [3_600, 3_600, 3_600, 3_600, 21_600]);
        assert_eq!(backoffs(None, &asking(0)), [2, 4, 8, 64, 21_600]);
        assert_eq!(backoffs(None, &asking(u64::MAX)), [86_400; 5]);
    }

    #[test]
    fn rfc9773_the_time_is_drawn_once_for_each_window() {
        let mut issued = issued(90 * DAY_MS);
        assert_eq!(issued.renew_at_ms, NOW_MS + 60 * DAY_MS);
        let window =
            |from, to| Window { start_ms: NOW_MS + from * DAY_MS, end_ms: NOW_MS + to * DAY_MS };
        issued.set_window(window(58, 60), 7);
        issued.set_window(window(58, 60), 8);
        issued.set_window(window(9, 8), 8);
        assert_eq!(issued.renew_at_ms, NOW_MS + 58 * DAY_MS + 7);
        issued.set_window(window(3, 4), 9);
        assert_eq!(issued.renew_at_ms, NOW_MS + 3 * DAY_MS + 9);
        for (asked_ms, waits_ms) in [(0, HOUR_MS), (2 * HOUR_MS, 2 * HOUR_MS), (u64::MAX, DAY_MS)] {
            issued.ask_again(Some(asked_ms), NOW_MS);
            assert_eq!(issued.ask_at_ms, NOW_MS + waits_ms);
        }
    }

    #[test]
    fn rfc9773_4_3_3_a_passing_fault_is_tried_again_soon_but_not_for_ever() {
        let mut issued = issued(90 * DAY_MS);
        let minutes = [(); 7].map(|()| {
            issued.ask_again_soon(NOW_MS);
            (issued.ask_at_ms - NOW_MS) / MINUTE_MS
        });
        assert_eq!(minutes, [1, 2, 4, 8, 16, 360, 1]);
    }

    proptest! {
        #[test]
        fn no_window_causes_a_loop_of_orders_or_an_expiry(
            life_ms in 10 * SECOND_MS..400 * DAY_MS,
            start_ms in prop_oneof![any::<u64>(), NOW_MS - DAY_MS..NOW_MS + 500 * DAY_MS],
            length_ms in 0..100 * DAY_MS,
            random: u64,
        ) {
            let mut issued = issued(life_ms);
            let end_ms = start_ms.saturating_add(length_ms);
            issued.set_window(Window { start_ms, end_ms }, random);
            let age_ms = issued.renew_at_ms - NOW_MS;
            prop_assert!(age_ms >= (life_ms / 3).min(HOUR_MS) && age_ms < life_ms / 4 * 3);
        }
    }
}
