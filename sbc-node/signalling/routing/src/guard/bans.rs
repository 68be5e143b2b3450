//! The table of bans: each has a network, a reason, an author and an end. The allow list wins.
//!
//! The kernel's set follows this table by the events that [`Bans::poll`] returns. Packets that the
//! kernel drops never come here; without a kernel set, the look-up in this table drops them.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use sbc_base::cidr::{Cidr, Networks};

use super::nets::Nets;

/// The reason why a source is banned; the label of the metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum BanReason {
    Flood,
    Scanner,
    /// Failed authentications or unknown users, one after the other.
    Dictionary,
    Fraud,
    /// An operator or an imported list.
    Manual,
}

impl BanReason {
    /// A stable word for logs and labels.
    pub fn as_str(self) -> &'static str {
        match self {
            BanReason::Flood => "flood",
            BanReason::Scanner => "scanner",
            BanReason::Dictionary => "dictionary",
            BanReason::Fraud => "fraud",
            BanReason::Manual => "manual",
        }
    }
}

/// One ban.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ban {
    pub net: Cidr,
    pub reason: BanReason,
    /// The author: `pike`, `admin`, the name of a node or of a list.
    pub by: Arc<str>,
    /// `None` lasts until it is lifted.
    pub until: Option<Instant>,
    /// The ban came from the cluster, or is for this node alone. It is not proposed to the cluster.
    pub shared: bool,
}

/// A change that the kernel's set, the cluster and the log have to follow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BanEvent {
    Added(Ban),
    /// `shared` is set if the cluster lifted the ban, or if only this node evicted it. A removal
    /// with `shared` is not proposed to the cluster.
    Removed {
        net: Cidr,
        expired: bool,
        shared: bool,
    },
    /// The ban of this network has become partial, so the kernel must no longer enforce it.
    Partial(Cidr),
    /// The queue of events overflowed. The reader has to start again from the whole list.
    Lost,
}

/// The reason why a ban was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BanError {
    #[error("the network overlaps the allowed network {0}")]
    Allowed(Cidr),
    #[error("the table of bans is full")]
    Full,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub struct Bans {
    bans: Nets<Ban>,
    /// Bans with an end, soonest first.
    ends: BTreeSet<(Instant, Cidr)>,
    allow: Networks,
    max: usize,
    events: VecDeque<BanEvent>,
}

impl Bans {
    /// Holds at most `max` bans.
    pub fn new(max: usize) -> Bans {
        Bans { max, ..Bans::default() }
    }

    /// Replaces the allow list, and lifts bans that overlap it.
    pub fn set_allowed(&mut self, nets: &[Cidr]) {
        self.allow = Networks::new(nets.to_vec());
        let against: Vec<Cidr> =
            self.bans.iter().map(|(net, _)| *net).filter(|n| self.allowed(n).is_some()).collect();
        for net in against {
            self.remove(&net);
        }
    }

    /// Whether the source is on the allow list.
    pub fn is_allowed(&self, addr: IpAddr) -> bool {
        self.allowed(&Cidr::host(addr)).is_some()
    }

    /// Checks that a network may be banned.
    ///
    /// # Errors
    /// It overlaps the allow list.
    pub fn check(&self, net: &Cidr) -> Result<(), BanError> {
        self.allowed(net).map_or(Ok(()), |allowed| Err(BanError::Allowed(allowed)))
    }

    /// Adds a ban. It replaces a ban of the same network, unless the new one is automatic and would
    /// end sooner. If the table is full, this node evicts the ban that ends soonest, but never a
    /// permanent one.
    pub fn add(&mut self, ban: Ban) -> Result<(), BanError> {
        self.check(&ban.net)?;
        if let Some(old) = self.bans.get(&ban.net) {
            let outlives = match (old.until, ban.until) {
                (None, _) => true,
                (Some(_), None) => false,
                (Some(old), Some(new)) => old >= new,
            };
            if outlives && ban.reason != BanReason::Manual {
                return Ok(());
            }
            self.ends.retain_one(old.until, ban.net);
        } else if self.bans.len() >= self.max {
            let soonest = self.ends.first().copied();
            let gives_way = soonest.filter(|(end, _)| ban.until.is_none_or(|u| u >= *end));
            let (_, net) = gives_way.ok_or(BanError::Full)?;
            // Marked as shared, so that the other nodes keep the ban.
            self.take(&net, false, true);
        }
        if let Some(until) = ban.until {
            self.ends.insert((until, ban.net));
        }
        self.bans.insert(ban.net, ban.clone());
        self.event(BanEvent::Added(ban));
        Ok(())
    }

    /// Lifts a ban; false when there was none of that network.
    pub fn remove(&mut self, net: &Cidr) -> bool {
        self.take(net, false, false)
    }

    /// As [`Bans::remove`], for a ban that the cluster has lifted.
    pub fn remove_shared(&mut self, net: &Cidr) -> bool {
        self.take(net, false, true)
    }

    pub(super) fn note_partial(&mut self, net: Cidr) {
        self.event(BanEvent::Partial(net));
    }

    /// Lifts all bans and returns their number.
    pub fn flush(&mut self) -> usize {
        let nets: Vec<Cidr> = self.bans.iter().map(|(net, _)| *net).collect();
        nets.iter().filter(|net| self.take(net, false, false)).count()
    }

    /// The ban that `addr` is under, if any. The allow list wins. A manual ban goes before the automatic ban of a
    /// smaller network, which has exceptions.
    pub fn find(&self, now: Instant, addr: IpAddr) -> Option<&Ban> {
        let bans = self.bans.containing(addr).map(|(_, ban)| ban);
        let in_force = bans.filter(|ban| ban.until.is_none_or(|until| now < until));
        let ban = in_force.min_by_key(|ban| ban.reason != BanReason::Manual)?;
        if self.is_allowed(addr) { None } else { Some(ban) }
    }

    /// Removes at most `max` expired bans. If more have expired, the deadline stays in the past.
    pub fn expire(&mut self, now: Instant, max: usize) {
        for _ in 0..max {
            let Some(&(until, net)) = self.ends.first().filter(|(until, _)| *until <= now) else {
                return;
            };
            self.take(&net, true, false);
            self.ends.remove(&(until, net));
        }
    }

    /// The time at which [`Bans::expire`] has something to do.
    pub fn deadline(&self) -> Option<Instant> {
        self.ends.first().map(|(until, _)| *until)
    }

    /// Whether [`Bans::poll`] has something.
    pub fn has_event(&self) -> bool {
        !self.events.is_empty()
    }

    /// The next change to follow.
    pub fn poll(&mut self) -> Option<BanEvent> {
        self.events.pop_front()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Ban> {
        self.bans.iter().map(|(_, ban)| ban)
    }

    pub fn len(&self) -> usize {
        self.bans.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn take(&mut self, net: &Cidr, expired: bool, shared: bool) -> bool {
        let Some(ban) = self.bans.remove(net) else { return false };
        self.ends.retain_one(ban.until, *net);
        self.event(BanEvent::Removed { net: *net, expired, shared });
        true
    }

    /// The allowed network that overlaps `net`, if any.
    fn allowed(&self, net: &Cidr) -> Option<Cidr> {
        self.allow.overlapping(net)
    }

    /// Events may never be read, so their number is bounded: beyond twice the table, reading the
    /// whole list is cheaper.
    fn event(&mut self, event: BanEvent) {
        if self.events.len() >= self.max.saturating_mul(2).max(16) {
            self.events.clear();
            self.events.push_back(BanEvent::Lost);
            return;
        }
        self.events.push_back(event);
    }
}

/// Removes the expiry entry of a ban, if it has one.
trait RetainOne {
    fn retain_one(&mut self, until: Option<Instant>, net: Cidr);
}

impl RetainOne for BTreeSet<(Instant, Cidr)> {
    fn retain_one(&mut self, until: Option<Instant>, net: Cidr) {
        if let Some(until) = until {
            self.remove(&(until, net));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn ban(net: &str, until: Option<Instant>) -> Ban {
        Ban {
            net: net.parse().unwrap(),
            reason: BanReason::Flood,
            by: "pike".into(),
            until,
            shared: false,
        }
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn a_ban_holds_until_its_end_and_is_reported() {
        let t0 = Instant::now();
        let end = t0 + Duration::from_secs(60);
        let mut bans = Bans::new(10);
        bans.add(ban("192.0.2.0/24", Some(end))).unwrap();
        assert!(bans.find(t0, ip("192.0.2.77")).is_some());
        assert!(bans.find(end, ip("192.0.2.77")).is_none());
        assert_eq!(bans.deadline(), Some(end));
        bans.expire(end, 1);
        let net = "192.0.2.0/24".parse().unwrap();
        assert!(matches!(bans.poll(), Some(BanEvent::Added(_))));
        assert_eq!(bans.poll(), Some(BanEvent::Removed { net, expired: true, shared: false }));
        assert_eq!((bans.poll(), bans.len(), bans.deadline()), (None, 0, None));
    }

    #[test]
    fn the_allow_list_wins_in_every_direction() {
        let t0 = Instant::now();
        let mut bans = Bans::new(10);
        bans.add(ban("198.51.100.0/24", None)).unwrap();
        bans.set_allowed(&["198.51.100.7".parse().unwrap(), "10.0.0.0/8".parse().unwrap()]);
        assert!(bans.is_empty(), "a ban over an allowed address is lifted");
        let refused = |b: &mut Bans, net| b.add(ban(net, None)).is_err();
        assert!(refused(&mut bans, "10.1.2.3"));
        assert!(refused(&mut bans, "0.0.0.0/0"));
        assert!(!refused(&mut bans, "198.51.100.8"));
        assert!(bans.find(t0, ip("198.51.100.8")).is_some());
    }

    #[test]
    fn a_longer_ban_is_not_shortened_by_a_machine() {
        let t0 = Instant::now();
        let soon = t0 + Duration::from_secs(1);
        let late = t0 + Duration::from_secs(100);
        let mut bans = Bans::new(10);
        bans.add(ban("192.0.2.1", Some(late))).unwrap();
        bans.add(ban("192.0.2.1", Some(soon))).unwrap();
        assert_eq!(bans.deadline(), Some(late));
        let manual = Ban { reason: BanReason::Manual, ..ban("192.0.2.1", Some(soon)) };
        bans.add(manual).unwrap();
        assert_eq!((bans.deadline(), bans.len()), (Some(soon), 1));
        bans.add(ban("192.0.2.1", None)).unwrap();
        assert_eq!(bans.deadline(), None);
        assert_eq!(bans.flush(), 1);
    }

    #[test]
    fn a_full_table_gives_up_the_ban_that_ends_soonest() {
        let t0 = Instant::now();
        let at = |s| Some(t0 + Duration::from_secs(s));
        let mut bans = Bans::new(2);
        bans.add(ban("192.0.2.1", at(10))).unwrap();
        bans.add(ban("192.0.2.2", None)).unwrap();
        assert_eq!(bans.add(ban("192.0.2.3", at(5))), Err(BanError::Full));
        while bans.poll().is_some() {}
        bans.add(ban("192.0.2.3", at(20))).unwrap();
        // Marked so that the other nodes keep their ban.
        let net = "192.0.2.1".parse().unwrap();
        assert_eq!(bans.poll(), Some(BanEvent::Removed { net, expired: false, shared: true }));
        assert!(bans.find(t0, ip("192.0.2.1")).is_none());
        bans.add(ban("192.0.2.4", None)).unwrap();
        assert_eq!(bans.add(ban("192.0.2.5", None)), Err(BanError::Full));
        assert_eq!(bans.len(), 2);
    }
}
