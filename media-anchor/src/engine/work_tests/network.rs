//! A network path that loses, delays and reorders packets, by a seed.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// The faults of a path.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Faults {
    pub(super) lost_percent: u64,
    /// These packets are overtaken by the next one.
    pub(super) reordered_percent: u64,
    /// Each other packet is delayed by up to this time.
    pub(super) jitter_ms: u64,
}

impl Faults {
    /// A path as bad as ordinary networks get.
    pub(super) const USUAL: Faults =
        Faults { lost_percent: 3, reordered_percent: 3, jitter_ms: 40 };
}

const REORDERED_MS: u64 = 30;

/// A packet with its source address.
pub(super) type Datagram = (SocketAddr, Vec<u8>);

#[derive(Default)]
pub(super) struct Network {
    pub(super) faults: Faults,
    /// The number of packets lost so far.
    pub(super) lost: usize,
    random: u64,
    /// The packets on their way, in the order of their arrival.
    travelling: Vec<(Instant, Datagram)>,
}

impl Network {
    pub(super) fn new(seed: u64, faults: Faults) -> Network {
        Network { faults, random: seed, ..Network::default() }
    }

    pub(super) fn send(&mut self, now: Instant, packet: Datagram) {
        if self.below(100) < self.faults.lost_percent {
            self.lost += 1;
            return;
        }
        let delay_ms = if self.below(100) < self.faults.reordered_percent {
            REORDERED_MS
        } else {
            self.below(self.faults.jitter_ms + 1)
        };
        let arrival = now + Duration::from_millis(delay_ms);
        let place = self.travelling.partition_point(|(at, _)| *at <= arrival);
        self.travelling.insert(place, (arrival, packet));
    }

    /// Takes the packets that have arrived.
    pub(super) fn arrived(&mut self, now: Instant) -> Vec<Datagram> {
        let count = self.travelling.partition_point(|(at, _)| *at <= now);
        self.travelling.drain(..count).map(|(_, packet)| packet).collect()
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) % bound
    }
}
