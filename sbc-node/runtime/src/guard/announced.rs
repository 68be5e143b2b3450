//! The bans that the node has announced in its log, events and counters.
//!
//! The guard takes the same ban several times: from its author, from the cluster's log, and again after each
//! reload. The cluster's copy has the remaining time by the cluster's clock, so its end differs a little each time.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use sbc_base::cidr::Cidr;
use sbc_contract::guard::{Ban, BanReason};

/// Two ends that are this close are the same one. The cluster's clock advances once a second, and a commit takes time.
const SAME_END: Duration = Duration::from_secs(2);

/// Has one entry for each ban of the guard, whose table is bounded.
#[derive(Default)]
pub(super) struct AnnouncedBans(HashMap<Cidr, (BanReason, Option<Instant>)>);

impl AnnouncedBans {
    /// Notes a ban. Returns `false` if it is a copy of one that was announced.
    pub(super) fn add(&mut self, ban: &Ban) -> bool {
        let is_copy = self
            .0
            .get(&ban.net)
            .is_some_and(|(reason, until)| *reason == ban.reason && is_same_end(*until, ban.until));
        if !is_copy {
            self.0.insert(ban.net, (ban.reason, ban.until));
        }
        !is_copy
    }

    /// Forgets a ban. Returns whether its time is up, which the cluster does not say when it deletes one.
    pub(super) fn remove(&mut self, now: Instant, net: &Cidr) -> bool {
        let until = self.0.remove(net).and_then(|(_, until)| until);
        until.is_some_and(|until| until <= now + SAME_END)
    }

    /// Starts again from the guard's bans, after changes were lost.
    pub(super) fn replace(&mut self, bans: &[Ban]) {
        self.0 = bans.iter().map(|ban| (ban.net, (ban.reason, ban.until))).collect();
    }
}

fn is_same_end(one: Option<Instant>, other: Option<Instant>) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => one.max(other) - one.min(other) <= SAME_END,
        (None, None) => true,
        (Some(_), None) | (None, Some(_)) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ban(reason: BanReason, until: Option<Instant>) -> Ban {
        Ban { net: "192.0.2.1".parse().unwrap(), reason, by: "test".into(), until, shared: true }
    }

    #[test]
    fn a_copy_of_a_ban_is_not_announced_but_a_change_is() {
        let now = Instant::now();
        let after_ms = |ms| Some(now + Duration::from_millis(ms));
        let mut announced = AnnouncedBans::default();
        for (reason, until, is_new) in [
            (BanReason::Flood, after_ms(60_000), true),
            (BanReason::Flood, after_ms(60_900), false),
            (BanReason::Flood, after_ms(59_500), false),
            (BanReason::Flood, after_ms(120_000), true),
            (BanReason::Manual, after_ms(120_000), true),
            (BanReason::Manual, None, true),
            (BanReason::Manual, None, false),
        ] {
            assert_eq!(announced.add(&ban(reason, until)), is_new, "{reason:?} {until:?}");
        }
        let lifted = ban(BanReason::Manual, None);
        assert!(!announced.remove(now, &lifted.net));
        assert!(announced.add(&lifted));
    }

    #[test]
    fn a_ban_that_the_cluster_deletes_at_its_end_has_expired() {
        let now = Instant::now();
        let minute = ban(BanReason::Manual, Some(now + Duration::from_secs(60)));
        let mut announced = AnnouncedBans::default();
        for (seconds, has_expired) in [(30, false), (59, true), (61, true)] {
            announced.add(&minute);
            let at = now + Duration::from_secs(seconds);
            assert_eq!(announced.remove(at, &minute.net), has_expired, "{seconds} s");
        }
    }
}
