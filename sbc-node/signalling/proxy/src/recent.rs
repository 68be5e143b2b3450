//! The little that the proxy remembers of requests without a transaction. It has a fixed size.

use std::time::{Duration, Instant};

/// A call replaces an earlier one with the same slot, whose retransmission then counts as a new call.
const CALLS: usize = 1 << 14;
/// The retransmissions of an INVITE and their time, with the default T1 (RFC 3261 §17.1.1.2).
const REPEATS: u8 = 6;
const REPEATS_FOR: Duration = Duration::from_secs(32);
/// A fingerprint replaces an earlier one with the same slot. The failure of that INVITE may then wait for other
/// branches.
const SETTLED: usize = 1 << 12;
const BROADCASTS_PER_SECOND: u32 = 100;

#[derive(Clone, Copy)]
struct AdmittedCall {
    fingerprint: u64,
    at: Instant,
    repeats_left: u8,
}

pub(super) struct Recent {
    /// Empty until the first stateless call.
    calls: Vec<AdmittedCall>,
    /// The short fingerprints of INVITEs whose CANCEL or final response has passed. Empty until the first one.
    settled: Vec<u32>,
    second_began: Instant,
    broadcasts: u32,
}

impl Recent {
    pub(super) fn new(now: Instant) -> Recent {
        Recent { calls: Vec::new(), settled: Vec::new(), second_began: now, broadcasts: 0 }
    }

    pub(super) fn has_calls(&self) -> bool {
        !self.calls.is_empty()
    }

    pub(super) fn note_call(&mut self, now: Instant, fingerprint: u64) {
        self.calls.resize(CALLS, AdmittedCall { fingerprint: 0, at: now, repeats_left: 0 });
        if let Some(call) = self.calls.get_mut(slot_of(fingerprint, CALLS)) {
            *call = AdmittedCall { fingerprint, at: now, repeats_left: REPEATS };
        }
    }

    /// Whether an INVITE repeats one that the limits have admitted. Each copy is counted.
    pub(super) fn admit_repeat(&mut self, now: Instant, fingerprint: u64) -> bool {
        let Some(call) = self.calls.get_mut(slot_of(fingerprint, CALLS)) else { return false };
        let is_repeat = call.fingerprint == fingerprint
            && call.repeats_left > 0
            && now <= call.at + REPEATS_FOR;
        call.repeats_left -= u8::from(is_repeat);
        is_repeat
    }

    pub(super) fn note_settled(&mut self, fingerprint: u32) {
        self.settled.resize(SETTLED, 0);
        if let Some(slot) = self.settled.get_mut(slot_of(fingerprint.into(), SETTLED)) {
            *slot = fingerprint;
        }
    }

    pub(super) fn is_settled(&self, fingerprint: u32) -> bool {
        self.settled.get(slot_of(fingerprint.into(), SETTLED)) == Some(&fingerprint)
    }

    /// Whether a further CANCEL or ACK of a stranger may go to all targets of its route.
    pub(super) fn admit_broadcast(&mut self, now: Instant) -> bool {
        if now >= self.second_began + Duration::from_secs(1) {
            self.second_began = now;
            self.broadcasts = 0;
        }
        self.broadcasts = self.broadcasts.saturating_add(1);
        self.broadcasts <= BROADCASTS_PER_SECOND
    }
}

pub(super) fn slot_of(fingerprint: u64, slots: usize) -> usize {
    usize::try_from(fingerprint % slots as u64).unwrap_or(0)
}
