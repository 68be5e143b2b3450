//! NAT keepalives of the bindings: their times, and what their answers change.

use std::hash::BuildHasher;
use std::time::{Duration, Instant};

use hashbrown::DefaultHashBuilder;

use super::{Bindings, Due, Ping, SECONDS_MAX};
use crate::registrar::binding::Binding;
use crate::registrar::policy::{Keepalive, KeepaliveKind};

impl Bindings {
    /// Applies a new configuration of keepalives.
    pub(in crate::registrar) fn set_keepalive(&mut self, keepalive: Option<Keepalive>) {
        self.keepalive = keepalive;
        let seconds = |d: Duration| u32::try_from(d.as_secs()).unwrap_or(SECONDS_MAX);
        let longest = keepalive.and_then(|k| k.longest).map_or(0, seconds);
        self.learner.configure(self.ping_interval().unwrap_or(0), longest);
    }

    /// A keepalive was answered.
    pub fn ping_answered(&mut self, now: Instant, id: u64) {
        let (index, check) = open_ping(id);
        let now_s = self.seconds(now);
        self.stats.ping_answers += 1;
        let Some(entry) = self.aors.get_mut(index as usize) else { return };
        let named = |b: &&mut Binding| check_of(&self.hasher, b.contact()) == check;
        for b in entry.bindings.iter_mut().filter(named) {
            b.missed = 0;
            if b.ping_s != u32::MAX
                && let Some(gap_s) = self.learner.answered(b.remote.ip(), id, now_s)
            {
                b.ping_s = now_s + gap_s;
            }
        }
        self.settle(index, now_s);
    }

    /// A keepalive was not answered. The binding is dropped after as many in a row as the policy
    /// allows.
    pub fn ping_failed(&mut self, now: Instant, id: u64) {
        let (index, check) = open_ping(id);
        let misses = self.keepalive.map_or(0, |k| k.misses);
        self.stats.ping_misses += 1;
        let now_s = self.seconds(now);
        let Some(entry) = self.aors.get_mut(index as usize) else { return };
        let hasher = &self.hasher;
        let learner = &mut self.learner;
        let mut lost = Vec::new();
        let mut ended = Vec::new();
        entry.bindings.retain_mut(|b| {
            if check_of(hasher, b.contact()) != check {
                return true;
            }
            if b.missed == 0 && learner.missed(b.remote.ip(), id, now_s) {
                return true;
            }
            b.missed = b.missed.saturating_add(1);
            let stays = misses == 0 || b.missed < misses;
            if !stays {
                lost.push(b.gone());
                // Another host may get the address, and an IMS core would not challenge it.
                if b.upstream.as_ref().is_some_and(|upstream| upstream.ims.is_some()) {
                    let aor = entry.name.as_str().into();
                    self.due.push_back(Due::Left { aor, flow: b.flow() });
                }
                ended.extend(b.upstream.take().filter(|_| b.own).map(|u| *u));
            }
            stays
        });
        self.withdraw(index, ended);
        self.dropped(index, lost, now_s);
    }

    /// Sets when the next keepalive of each binding is due. First keepalives are spread evenly over
    /// the interval by the hash of the contact.
    pub(super) fn schedule_pings(&mut self, index: u32, new: &mut [Binding], now_s: u32) {
        let interval = self.ping_interval();
        let old = self.aors.get(index as usize).map_or(&[][..], |a| &a.bindings);
        for b in new {
            let wanted = interval.filter(|_| b.is_pinged());
            b.ping_s = match (wanted, old.iter().find(|o| o.contact() == b.contact())) {
                (None, _) => u32::MAX,
                (Some(_), Some(before)) if before.ping_s != u32::MAX => {
                    let ip = before.remote.ip();
                    let id = ping_id(&self.hasher, index, b.contact());
                    let again = b.refreshed_s > before.refreshed_s;
                    let moved = b.remote != before.remote;
                    let gap_s =
                        again.then(|| self.learner.refreshed(ip, id, moved, now_s)).flatten();
                    gap_s.map_or(before.ping_s, |gap_s| now_s + gap_s)
                }
                (Some(interval), _) => {
                    let phase = check_of(&self.hasher, b.contact()) % interval;
                    now_s + 1 + phase
                }
            };
        }
    }

    fn ping_interval(&self) -> Option<u32> {
        let interval = self.keepalive?.interval.as_secs();
        Some(u32::try_from(interval).unwrap_or(SECONDS_MAX).max(1))
    }

    pub(super) fn ping(&mut self, index: u32, now_s: u32) {
        let configured = self.ping_interval().zip(self.keepalive);
        let Some(entry) = self.aors.get_mut(index as usize) else { return };
        let due = entry.bindings.iter_mut().filter(|b| b.ping_s <= now_s);
        let Some((interval, policy)) = configured else {
            // Keepalives were switched off. A time in the past would make the timer fire for ever.
            due.for_each(|b| b.ping_s = u32::MAX);
            return;
        };
        for b in due {
            b.ping_s = now_s + self.learner.gap(b.remote.ip()).unwrap_or(interval);
            self.stats.pings += 1;
            self.due.push_back(Due::Ping(Ping {
                flow: b.flow(),
                uri: b.contact().into(),
                route: b.path().into(),
                // A front forwards only SIP.
                kind: if b.path().is_empty() { policy.kind } else { KeepaliveKind::Options },
                id: ping_id(&self.hasher, index, b.contact()),
            }));
        }
    }
}

pub(super) fn ping_id(hasher: &DefaultHashBuilder, index: u32, contact: &str) -> u64 {
    u64::from(index) << 31 | u64::from(check_of(hasher, contact))
}

fn open_ping(id: u64) -> (u32, u32) {
    let index = u32::try_from(id >> 31 & u64::from(u32::MAX)).unwrap_or(u32::MAX);
    (index, u32::try_from(id & CHECK).unwrap_or(0))
}

const CHECK: u64 = (1 << 31) - 1;

/// A 31-bit hash that distinguishes the contacts of one user.
fn check_of(hasher: &DefaultHashBuilder, contact: &str) -> u32 {
    u32::try_from(hasher.hash_one(contact) & CHECK).unwrap_or(0)
}
