//! Counts the short messages of each sender for `max-per-day`.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

const DAY: Duration = Duration::from_secs(24 * 3_600);
/// Beyond this number, the oldest day is forgotten.
const SENDERS_MAX: usize = 100_000;

/// The day of a sender begins with its first text.
#[derive(Default)]
pub(crate) struct Quota {
    used: BTreeMap<String, u32>,
    /// The beginnings of the days, the oldest first.
    days: VecDeque<(Instant, String)>,
}

impl Quota {
    /// Counts the parts of a text, unless they exceed `max`.
    pub(crate) fn take(&mut self, now: Instant, sender: &str, parts: u32, max: u32) -> bool {
        while let Some((began, oldest)) = self.days.front()
            && (*began + DAY <= now || self.days.len() > SENDERS_MAX)
        {
            self.used.remove(oldest);
            self.days.pop_front();
        }
        let used = self.used.entry(sender.to_owned()).or_insert_with(|| {
            self.days.push_back((now, sender.to_owned()));
            0
        });
        let has_room = used.saturating_add(parts) <= max;
        if has_room {
            *used = used.saturating_add(parts);
        }
        has_room
    }

    pub(crate) fn give_back(&mut self, sender: &str, parts: u32) {
        if let Some(used) = self.used.get_mut(sender) {
            *used = used.saturating_sub(parts);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_sender_has_its_parts_for_a_day() {
        let (mut quota, now) = (Quota::default(), Instant::now());
        let tries = [("a", 2), ("a", 2), ("b", 3), ("a", 1), ("a", 1)];
        assert_eq!(
            tries.map(|(by, n)| quota.take(now, by, n, 3)),
            [true, false, true, true, false]
        );
        quota.give_back("b", 1);
        assert!(quota.take(now, "b", 1, 3) && quota.take(now + DAY, "a", 3, 3));
    }
}
