//! The address groups that other nodes of the cluster currently hold. The edge sets them, and all
//! shards read them.
//!
//! Packets to an address of such a group reach the other node. That node forwards signalling to the
//! node of the call, but not media. So a call must not use the media addresses of these groups.
//!
//! In a public cloud a group may also be *undelivered*: the cloud still sends its packets to another
//! machine than its holder, and drops those from it. The silence of a peer proves nothing then.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;

/// Silence counts again once a group has been undelivered for this long. No BYE can arrive either, so
/// its calls would never end.
const UNDELIVERED_MAX: Duration = Duration::from_secs(300);

/// The last time in which a group was undelivered.
#[derive(Clone, Copy, Debug)]
enum Gap {
    Open { since: Instant },
    Ended { at: Instant },
}

impl Gap {
    fn is_within(self, now: Instant, time: Duration) -> bool {
        match self {
            Gap::Open { since } => now < since + UNDELIVERED_MAX,
            Gap::Ended { at } => now < at + time,
        }
    }
}

/// See the [module](self).
#[derive(Debug, Default)]
pub struct Elsewhere {
    groups: ArcSwap<Vec<u32>>,
    gaps: ArcSwap<BTreeMap<u32, Gap>>,
    members: ArcSwap<Vec<IpAddr>>,
}

impl PartialEq for Elsewhere {
    fn eq(&self, other: &Self) -> bool {
        *self.groups.load() == *other.groups.load()
    }
}

impl Eq for Elsewhere {}

impl Elsewhere {
    /// Must be called whenever a group has moved.
    pub fn set(&self, groups: Vec<u32>) {
        self.groups.store(groups.into());
    }

    /// Whether another node holds the group. Always false for group 0, the addresses that do not
    /// float.
    pub fn has(&self, group: u32) -> bool {
        group != 0 && self.groups.load().contains(&group)
    }

    /// Sets the addresses at which the members of the cluster reach each other.
    pub fn set_members(&self, addresses: Vec<IpAddr>) {
        self.members.store(addresses.into());
    }

    pub fn is_member(&self, address: IpAddr) -> bool {
        self.members.load().contains(&address)
    }

    /// Sets the groups that are undelivered. Only one task may call it.
    pub fn set_undelivered(&self, now: Instant, groups: Vec<u32>) {
        let mut gaps = BTreeMap::clone(&self.gaps.load());
        for (group, gap) in &mut gaps {
            match (*gap, groups.contains(group)) {
                (Gap::Open { .. }, false) => *gap = Gap::Ended { at: now },
                (Gap::Ended { .. }, true) => *gap = Gap::Open { since: now },
                (Gap::Open { .. }, true) | (Gap::Ended { .. }, false) => {}
            }
        }
        for group in groups {
            gaps.entry(group).or_insert(Gap::Open { since: now });
        }
        self.gaps.store(gaps.into());
    }

    /// Whether the group was undelivered at any moment of the last `time`.
    pub fn was_undelivered(&self, group: u32, now: Instant, time: Duration) -> bool {
        self.gaps.load().get(&group).is_some_and(|gap| gap.is_within(now, time))
    }

    pub fn was_any_undelivered(&self, now: Instant, time: Duration) -> bool {
        self.gaps.load().values().any(|gap| gap.is_within(now, time))
    }
}
