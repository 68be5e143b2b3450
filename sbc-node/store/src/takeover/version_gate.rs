//! Keeps addresses and calls from a node that lacks the cluster's configuration.
//!
//! While a change spreads, every node is behind for a moment and goes on serving. A node that has been
//! away may be behind by days: it would refuse the calls of new trunks, and adopt them without their
//! trunks' settings.

use std::time::{Duration, Instant};

/// The longest time for which a node that has returned waits for a version. After it, an earlier
/// version serves better than none.
const BEHIND_MAX: Duration = Duration::from_secs(10);

/// The progress of a node with the versions of the configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OwnVersion {
    /// The node does not follow the versions.
    #[default]
    Independent,
    /// The last version that the node has applied, or has failed at.
    Tried(u64),
    /// The node has no trunks and routes at all.
    Missing,
}

/// The effect of a node's configuration on its work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fitness {
    Fit,
    /// The node has returned and applies the version in force. Its lease does not count yet, and it
    /// adopts no call.
    Behind,
    /// The leader drains the node until it has a configuration.
    Unconfigured,
}

#[derive(Clone, Copy, Debug, Default)]
enum Presence {
    #[default]
    Away,
    Returned {
        at: Instant,
    },
    Present,
}

#[derive(Debug, Default)]
pub(super) struct VersionGate {
    presence: Presence,
}

impl VersionGate {
    /// `in_force` must be read after the lease, which brings the tables up to date.
    pub(super) fn judge(
        &mut self,
        now: Instant,
        own: OwnVersion,
        has_lease: bool,
        in_force: u64,
    ) -> Fitness {
        let is_behind = matches!(own, OwnVersion::Tried(tried) if tried < in_force);
        self.presence = match self.presence {
            _ if !has_lease => Presence::Away,
            Presence::Away if is_behind => Presence::Returned { at: now },
            Presence::Returned { at } if is_behind && now < at + BEHIND_MAX => self.presence,
            Presence::Away | Presence::Returned { .. } | Presence::Present => Presence::Present,
        };
        match (own, self.presence) {
            (OwnVersion::Missing, _) => Fitness::Unconfigured,
            (_, Presence::Returned { .. }) => Fitness::Behind,
            (_, Presence::Away | Presence::Present) => Fitness::Fit,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_has_been_away_waits_for_the_version_in_force() {
        let mut gate = VersionGate::default();
        let mut judge = |tried, has_lease, in_force| {
            gate.judge(Instant::now(), OwnVersion::Tried(tried), has_lease, in_force)
        };
        assert_eq!(judge(1, true, 1), Fitness::Fit);
        assert_eq!(judge(1, true, 2), Fitness::Fit, "a change spreads");
        assert_eq!(judge(1, false, 2), Fitness::Fit, "without a majority it runs its copy");
        assert_eq!(judge(1, true, 3), Fitness::Behind);
        assert_eq!(judge(3, true, 3), Fitness::Fit);
    }

    #[test]
    fn the_wait_for_a_version_is_bounded() {
        let (mut gate, now, own) = (VersionGate::default(), Instant::now(), OwnVersion::Tried(1));
        assert_eq!(gate.judge(now, own, true, 2), Fitness::Behind);
        assert_eq!(gate.judge(now + BEHIND_MAX / 2, own, true, 3), Fitness::Behind);
        assert_eq!(gate.judge(now + BEHIND_MAX, own, true, 3), Fitness::Fit);
    }

    #[test]
    fn a_node_with_its_own_file_never_waits() {
        let fitness =
            VersionGate::default().judge(Instant::now(), OwnVersion::Independent, true, 7);
        assert_eq!(fitness, Fitness::Fit);
    }
}
