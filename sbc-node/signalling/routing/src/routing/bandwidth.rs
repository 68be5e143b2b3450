//! Admission by bandwidth: the kbit/s that the calls of a trunk may take.
//!
//! A node counts its own calls exactly, and knows the use of the other nodes with a short delay.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The bandwidth in use on a trunk.
#[derive(Debug, Default)]
pub struct Bandwidth {
    here_kbps: AtomicU64,
    elsewhere_kbps: AtomicU64,
}

impl Bandwidth {
    /// The use by the calls of this node.
    pub fn here_kbps(&self) -> u64 {
        self.here_kbps.load(Ordering::Relaxed)
    }

    /// Sets the use by the calls of all other nodes.
    pub fn set_elsewhere(&self, kbps: u64) {
        self.elsewhere_kbps.store(kbps, Ordering::Relaxed);
    }

    /// The part of a limit that this node may fill.
    fn part_of(&self, max_kbps: u32) -> u64 {
        u64::from(max_kbps).saturating_sub(self.elsewhere_kbps.load(Ordering::Relaxed))
    }
}

/// The bandwidth of one leg. It counts until it is dropped.
#[derive(Debug)]
pub struct BandwidthUse {
    of_trunk: Arc<Bandwidth>,
    kbps: u32,
}

impl BandwidthUse {
    pub fn new(of_trunk: &Arc<Bandwidth>) -> BandwidthUse {
        BandwidthUse { of_trunk: of_trunk.clone(), kbps: 0 }
    }

    pub fn is_of(&self, of_trunk: &Arc<Bandwidth>) -> bool {
        Arc::ptr_eq(&self.of_trunk, of_trunk)
    }

    pub fn kbps(&self) -> u32 {
        self.kbps
    }

    /// The most that the leg can have under a limit. It may always keep its present use.
    pub fn room_kbps(&self, max_kbps: u32) -> u32 {
        let free = self.of_trunk.part_of(max_kbps).saturating_sub(self.of_trunk.here_kbps());
        self.kbps.saturating_add(u32::try_from(free).unwrap_or(u32::MAX))
    }

    /// Raises the use to at least `kbps`; `false` if the limit has no room for that.
    pub fn raise(&mut self, kbps: u32, max_kbps: u32) -> bool {
        let more = u64::from(kbps.saturating_sub(self.kbps));
        let part = self.of_trunk.part_of(max_kbps);
        let add = |used: u64| (more == 0 || used + more <= part).then_some(used + more);
        let here = &self.of_trunk.here_kbps;
        let has_room = here.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok();
        if has_room {
            self.kbps = self.kbps.max(kbps);
        }
        has_room
    }

    /// Sets the use, also above a limit.
    pub fn set(&mut self, kbps: u32) {
        let change = u64::from(kbps).wrapping_sub(self.kbps.into());
        self.of_trunk.here_kbps.fetch_add(change, Ordering::Relaxed);
        self.kbps = kbps;
    }
}

impl Drop for BandwidthUse {
    fn drop(&mut self) {
        self.set(0);
    }
}
